//! The predictions for a Primary with `continue_alone`.

use super::*;
use crate::admin::last_host::LastHost;

fn pair(is_exempt: bool) -> Scene {
    let mut scene = Scene::new("abw");
    scene.config.continues_alone = true;
    scene.diagnosis("a").last_host = Some(LastHost {
        is_wanted: true,
        is_available: true,
        is_exempt,
    });
    scene
}

fn may_stop(scene: &Scene, node: &str) -> bool {
    scene.verdict().stop_of(node).is_allowed()
}

#[test]
fn without_the_witness_the_standby_may_stop_but_not_fail() {
    let mut scene = pair(false);
    scene.kill("w");
    let text = "a serves; if another node fails now, I/O stops: w is down";
    scene.is(Health::Degraded, 0, text);
    assert!(may_stop(&scene, "b") && !may_stop(&scene, "a"));
    scene.config.policy.drop_after_ms = 0;
    assert!(!may_stop(&scene, "b"));
}

#[test]
fn the_only_member_needs_no_witness() {
    let mut scene = pair(true);
    scene.resync("b", Membership::Dropped);
    scene.kill("b");
    let text = "a serves; no other node can take over now: b is down";
    scene.is(Health::Degraded, 1, text);
    assert!(may_stop(&scene, "w") && !may_stop(&scene, "a"));
}

#[test]
fn a_last_host_is_forced_before_it_admits_a_node_if_no_other_vote_can_return() {
    let admit = "a# echo b | replctl replace b";
    let force = "!a# echo pbx | replctl promote --force";
    for (recreated, steps) in [("b", &[admit][..]), ("bw", &[force, admit])] {
        let mut scene = pair(true);
        let names = |letters: &str| Vec::from_iter(letters.chars().map(String::from));
        for name in names(recreated) {
            scene.exclude(&name, Ailment::NotAdmitted);
        }
        let diagnosis = scene.diagnosis("a");
        (diagnosis.voters, diagnosis.members) = (names("abw"), names("a"));
        diagnosis.recreated = names(recreated);
        assert_eq!(scene.commands(), steps, "{recreated}");
    }
}

#[test]
fn the_advice_to_force_confirms_that_the_other_host_is_off() {
    let mut scene = pair(false);
    scene.kill("a");
    scene.kill("w");
    scene.ails("b", Health::Down, Ailment::NoMajority, "no majority");
    let force = r"!b# printf '%s\n' pbx a | replctl promote --force".to_owned();
    assert!(scene.commands().contains(&force), "{:?}", scene.commands());
}

#[test]
fn a_dropped_standby_does_not_claim_that_nobody_serves() {
    let mut scene = pair(true);
    scene.resync("b", Membership::Dropped);
    scene.kill("a");
    let summary = scene.verdict().summary;
    assert!(summary.contains("a may serve alone"), "{summary}");
}

#[test]
fn a_standby_that_reaches_no_node_does_not_claim_that_nobody_serves() {
    let mut scene = pair(false);
    scene.kill("a");
    scene.kill("w");
    scene.ails("b", Health::Down, Ailment::NoMajority, "no majority");
    let summary = scene.verdict().summary;
    assert!(summary.contains("a may serve alone"), "{summary}");
}
