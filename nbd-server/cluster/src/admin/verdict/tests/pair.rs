//! Two voters under Pacemaker, with and without a power fence.

use super::pacemaker::{tell, view};
use super::*;
use crate::admin::Stopping;
use crate::admin::facts::pacemaker::View;

/// Returns two hosts under Pacemaker, of which those in `fenced` have a power fence.
fn scene(fenced: &str) -> Scene {
    let mut scene = Scene::new("ab");
    let name = |host: char| (host.to_string(), format!("{host}.lan"));
    for host in ["a", "b"] {
        let power_fences = fenced.chars().map(name).collect();
        let view = View {
            power_fences,
            ..view(Some("b"), &[])
        };
        tell(&mut scene, host, Ok(view));
        scene.report(host).started_ms = Some(1);
        let diagnosis = scene.diagnosis(host);
        (diagnosis.partner_connections, diagnosis.can_succeed_alone) = (Some(1), true);
    }
    scene
}

fn may_stop(scene: &Scene) -> [bool; 2] {
    ["a", "b"].map(|host| scene.verdict().stop_of(host).is_allowed())
}

#[test]
fn a_failover_is_promised_only_with_a_power_fence_for_each_host() {
    let text = "a serves; the disk survives the loss of either node if the power fence works; \
                Pacemaker would move the service to b";
    scene("ab").is(Health::Ok, 0, text);
    for fenced in ["", "a", "b"] {
        let summary = scene(fenced).verdict().summary;
        let remedies = "to be off: add a witness, or a power fence under Pacemaker";
        assert!(summary.contains(remedies), "{summary}");
        assert_eq!(summary.contains("would move"), fenced == "a", "{summary}");
    }
}

#[test]
fn either_host_may_stop_if_it_can_hand_over_its_vote() {
    for fenced in ["", "ab"] {
        assert_eq!(may_stop(&scene(fenced)), [true, true]);
    }
    let mut without_drops = scene("ab");
    without_drops.config.policy.drop_after_ms = 0;
    assert_eq!(may_stop(&without_drops), [false, false]);
    // The standby has just restarted, and has not heard that its membership is the newest.
    let mut unsure = scene("ab");
    unsure.diagnosis("b").can_succeed_alone = false;
    assert_eq!(may_stop(&unsure), [false, true]);
    assert!(!unsure.verdict().summary.contains("survives"));
}

#[test]
fn the_survivor_waits_for_the_fence_and_a_confirmation_reaches_pacemaker_too() {
    for (survivor, lost) in [("a", "b"), ("b", "a")] {
        let mut scene = scene("ab");
        scene.kill(lost);
        scene.ails(survivor, Health::Down, Ailment::NoMajority, "no majority");
        let steps = [
            format!("{survivor}# stonith_admin --history {lost}.lan --verbose"),
            format!(
                "!{survivor}# echo {lost} | replctl confirm-stopped {lost} && stonith_admin \
                 --confirm {lost}.lan"
            ),
        ];
        let commands = scene.commands();
        assert!(commands.ends_with(&steps), "{commands:?}");
    }
}

#[test]
fn a_host_that_has_booted_alone_is_told_to_wait_for_the_other() {
    let mut scene = scene("ab");
    scene.kill("a");
    scene.ails("b", Health::Down, Ailment::NoMajority, "no majority");
    scene.diagnosis("b").can_succeed_alone = false;
    scene.nobody(
        "nobody serves: no node has quorum: a is down and may have newer data, so b stays down \
         until it is back",
    );
    assert!(!scene.commands().concat().contains("stonith_admin"));
}

#[test]
fn a_disconnected_standby_is_needed_and_no_fence_is_awaited() {
    let mut scene = scene("ab");
    scene.cut("a", "b");
    scene.peer("a", "b").connection = Connection::StandAlone;
    // The lease outlasts the connection for a moment.
    assert!(!may_stop(&scene)[1]);
    for host in ["a", "b"] {
        scene.ails(host, Health::Down, Ailment::NoMajority, "no majority");
    }
    assert!(!may_stop(&scene)[1]);
    assert!(!scene.commands().concat().contains("stonith_admin"));
}

#[test]
fn the_only_voter_is_not_told_that_others_may_run_without_it() {
    let mut scene = scene("ab");
    scene.kill("b");
    scene.silence("b", SilenceKind::NoAnswer);
    scene.peer("a", "b").membership = Some(Membership::Dropped);
    let codes = scene.codes().join(" ");
    assert!(
        codes.contains("node-down") && !codes.contains("not-connected"),
        "{codes}"
    );
}

#[test]
fn no_force_is_offered_while_pacemaker_shows_the_service_on_the_unreachable_host() {
    let mut scene = scene("ab");
    scene.kill("a");
    scene.hide("a", "b");
    scene.ails("b", Health::Down, Ailment::NoMajority, "no majority");
    scene.diagnosis("b").can_succeed_alone = false;
    scene.nobody(
        "no reachable node serves: Pacemaker shows the service on a, whose node does not answer \
         here",
    );
    let commands = scene.commands();
    assert!(!commands.concat().contains("--force"), "{commands:?}");
}

#[test]
fn the_stop_of_a_host_whose_node_hangs_is_not_called_harmless() {
    for (hung, other) in [("a", "b"), ("b", "a")] {
        let mut scene = scene("ab");
        scene.kill(hung);
        scene.silence(hung, SilenceKind::NoAnswer);
        scene.ails(other, Health::Down, Ailment::NoMajority, "no majority");
        let stop = scene.verdict().stop_of(hung);
        assert!(!matches!(stop, Stopping::Safe(_)), "{hung}: {stop:?}");
        assert_eq!(stop.is_allowed(), hung == "b", "{hung}: {stop:?}");
    }
}
