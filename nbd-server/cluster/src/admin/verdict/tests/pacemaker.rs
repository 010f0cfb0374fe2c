//! The verdict on a service that Pacemaker runs.

use crate::admin::Problem;
use crate::admin::facts::pacemaker::{AfterStop, Kind, NoView, Obstacle, View};
use crate::admin::{Advice, Code, Health, Stopping};
use crate::fixtures::scene::Scene;

const LATE: &str = "Pacemaker does not answer in time";

/// Returns the view while `a` serves. Each obstacle is a host, or "" for all, with its kind.
pub(super) fn view(heir: Option<&str>, obstacles: &[(&str, Kind)]) -> View {
    let after = |host: Option<&str>| host.map_or(AfterStop::Ends, |h| AfterStop::RunsOn(h.into()));
    let obstacle = |&(host, kind): &(&str, Kind)| Obstacle {
        host: Some(host.to_owned()).filter(|host| !host.is_empty()),
        kind,
        text: format!("{host} is barred"),
        step: Advice::run("a", "end that", format!("free {host}")),
    };
    let stops = [("a", heir), ("b", Some("a")), ("c", Some("a"))];
    View {
        has_quorum: true,
        promoted: Some("a".into()),
        stops: stops.map(|(host, heir)| (host.into(), after(heir))).into(),
        obstacles: obstacles.iter().map(obstacle).collect(),
        ..View::default()
    }
}

pub(super) fn tell(scene: &mut Scene, host: &str, view: Result<View, NoView>) {
    scene
        .report(host)
        .facts
        .get_or_insert_default()
        .set_pacemaker_view(view);
}

fn scene(view: View) -> Scene {
    let mut scene = Scene::new("abc");
    tell(&mut scene, "b", Ok(view));
    scene
}

#[test]
fn a_pacemaker_that_runs_without_the_others_is_not_started_again() {
    let mut scene = scene(view(None, &[("c", Kind::Passing)]));
    assert_eq!(scene.commands(), ["a# free c"]);
    tell(&mut scene, "c", Ok(View::default()));
    assert_eq!(scene.commands(), ["c# corosync-cfgtool -s"]);
}

#[test]
fn a_stop_waits_only_for_an_obstacle_that_passes_by_itself() {
    use Kind::{Failure, NoFence, Order, Passing};
    for (heir, obstacles, health, stop) in [
        (Some("c"), &[("b", Order)][..], Health::Ok, "Safe"),
        (Some("c"), &[("", NoFence)], Health::Degraded, "Safe"),
        (
            None,
            &[("b", Order), ("c", Failure)],
            Health::Degraded,
            "Never",
        ),
        (
            None,
            &[("b", Order), ("c", Passing)],
            Health::Degraded,
            "NotYet",
        ),
        (
            None,
            &[("c", Order), ("c", Passing)],
            Health::Degraded,
            "Never",
        ),
        (
            None,
            &[("", Order), ("c", Passing)],
            Health::Degraded,
            "Never",
        ),
        (None, &[], Health::Degraded, "Never"),
    ] {
        let verdict = scene(view(heir, obstacles)).verdict();
        assert_eq!(verdict.health, health, "{obstacles:?}");
        assert!(
            format!("{:?}", verdict.stop_of("a")).starts_with(stop),
            "{obstacles:?}"
        );
        assert_eq!(verdict.may_stop.len(), 2 + usize::from(heir.is_some()));
        assert_eq!(verdict.summary.contains("would move"), health == Health::Ok);
        for (host, _) in obstacles {
            assert!(
                verdict.text.contains(&format!("free {host}")),
                "{}",
                verdict.text
            );
        }
    }
}

#[test]
fn a_missing_resource_is_down_unless_it_starts_or_was_stopped() {
    for (is_starting, obstacles, health) in [
        (false, &[][..], Health::Down),
        (true, &[], Health::Degraded),
        (false, &[("", Kind::Stopped)], Health::Degraded),
        (
            false,
            &[("", Kind::Stopped), ("a", Kind::Failure)],
            Health::Down,
        ),
    ] {
        let (missing, stops) = (vec!["asterisk".into()], [].into());
        let verdict = scene(View {
            missing,
            is_starting,
            stops,
            ..view(None, obstacles)
        })
        .verdict();
        assert_eq!(verdict.health, health);
        assert!(verdict.summary.contains("asterisk") && verdict.may_stop.len() == 3);
    }
}

#[test]
fn the_newest_view_with_quorum_counts() {
    for (has_quorum, health) in [(true, Health::Degraded), (false, Health::Ok)] {
        let mut scene = scene(view(Some("b"), &[]));
        tell(
            &mut scene,
            "a",
            Ok(View {
                has_quorum,
                version: [0, 0, 1],
                ..view(None, &[])
            }),
        );
        tell(&mut scene, "c", Err(NoView::Late));
        assert_eq!(scene.verdict().health, health);
    }
}

#[test]
fn without_an_answer_of_pacemaker_nothing_is_ok_and_only_a_stopped_one_saves_the_wait() {
    for (why, health, stops) in [
        (NoView::Late, Health::Degraded, ["NotYet", "NotYet"]),
        (NoView::Stopped, Health::Degraded, ["Never", "Degrades"]),
        (NoView::NoResource, Health::Ok, ["Degrades", "Degrades"]),
    ] {
        let mut scene = Scene::new("abc");
        for host in ["a", "b", "c"] {
            tell(&mut scene, host, Err(why.clone()));
        }
        let verdict = scene.verdict();
        assert_eq!(verdict.health, health, "{why}");
        assert!(verdict.text.starts_with("a serves the disk;"));
        assert!(verdict.text.contains(&why.to_string()));
        for (host, stop) in ["a", "b"].into_iter().zip(stops) {
            let found = format!("{:?}", verdict.stop_of(host));
            assert!(found.starts_with(stop), "{why} on {host}: {found}");
        }
    }
}

#[test]
fn a_service_that_runs_by_hand_after_a_forced_promotion_is_not_down() {
    let mut scene = Scene::new("ab");
    let stale = View {
        missing: vec!["asterisk".into()],
        promoted: None,
        ..view(None, &[])
    };
    tell(&mut scene, "a", Err(NoView::Stopped));
    tell(&mut scene, "b", Ok(stale));
    let steps = |scene: &Scene| {
        let verdict = scene.verdict();
        assert_eq!(verdict.health, Health::Degraded);
        let mut causes = verdict.causes.into_iter();
        let cause = causes.find(|cause| cause.is(Code::PacemakerUnknown));
        Vec::from_iter(
            cause
                .unwrap()
                .advice
                .into_iter()
                .filter_map(|step| step.command),
        )
    };
    assert_eq!(steps(&scene), ["systemctl enable --now corosync pacemaker"]);
    scene.resync("b", crate::admin::Membership::Joining);
    assert_eq!(steps(&scene), [""; 0]);
    scene.cut("a", "b");
    scene
        .diagnosis("a")
        .set_outsider("b", replicator::status::ailment::Ailment::OtherHistory);
    assert_eq!(steps(&scene), ["systemctl disable --now pacemaker"]);
}

#[test]
fn a_restart_in_place_does_not_depend_on_the_view() {
    let mut view = view(None, &[]);
    view.stops.insert("b".into(), AfterStop::NoQuorum);
    let verdict = scene(view).verdict();
    assert!(!verdict.stop_of("b").is_allowed() && verdict.restart_of("b").is_allowed());
}

#[test]
fn the_chosen_host_must_be_fit_and_its_repair_goes_through_a_standby() {
    let mut scene = Scene::new("abc");
    tell(&mut scene, "a", Ok(view(Some("b"), &[])));
    let restart = Advice::run("b", "restart repld", "systemctl restart repld@pbx")
        .doing(crate::admin::advice::Action::StopNode);
    scene.finds(
        "b",
        Problem::warning(Code::DiskFull, "full")
            .fix("act")
            .with([restart]),
    );
    assert!(matches!(scene.verdict().stop_of("a"), Stopping::NotYet(_)));
    let commands = scene.commands();
    for (index, part) in ["crm_standby -v on", "systemctl restart", "crm_standby -D"]
        .iter()
        .enumerate()
    {
        assert!(commands[index].contains(part), "{commands:?}");
    }
}

#[test]
fn a_resource_on_another_host_is_an_outage() {
    let verdict = scene(View {
        missing: vec!["address".into()],
        elsewhere: vec!["address".into()],
        ..view(Some("b"), &[])
    })
    .verdict();
    assert_eq!(verdict.health, Health::Down);
    assert!(verdict.summary.contains("runs address on another host"));
}

#[test]
fn without_a_primary_only_a_passing_state_is_awaited() {
    for (has_quorum, obstacles, step) in [
        (true, &[("b", Kind::Passing)][..], "wait for Pacemaker"),
        (
            true,
            &[("b", Kind::Passing), ("", Kind::Order)],
            "see the resources",
        ),
        (true, &[], "look for a negative score"),
        (false, &[], "find the missing vote"),
    ] {
        let mut scene = scene(View {
            has_quorum,
            promoted: None,
            ..view(None, obstacles)
        });
        scene.kill("a");
        let causes = scene.verdict().causes;
        let cause = causes
            .iter()
            .find(|cause| cause.is(Code::NoPrimary))
            .unwrap();
        assert!(cause.advice[0].text.starts_with(step), "{cause:?}");
    }
}

#[test]
fn a_view_and_its_absence_keep_their_released_form() {
    let late = format!(r#"{{"Err":"{LATE}"}}"#);
    let seen: Result<View, NoView> = serde_json::from_str(&late).unwrap();
    assert_eq!(seen, Err(NoView::Late));
    assert_eq!(serde_json::to_string(&seen).unwrap(), late);
    let view = r#"{"has_quorum":false,"version":[0,0,0],"promoted":null,"missing":[],
        "is_starting":false,"stops":{},"obstacles":[]}"#;
    assert_eq!(serde_json::from_str::<View>(view).unwrap(), View::default());
}

#[test]
fn a_maintenance_is_not_ended_while_pacemaker_is_stopped_on_the_active_host() {
    let mut scene = scene(view(None, &[("", Kind::Order)]));
    tell(&mut scene, "a", Err(NoView::Stopped));
    let start = "a# systemctl enable --now corosync pacemaker";
    assert_eq!(scene.commands(), [start]);
    assert!(scene.verdict().stop_of("b").is_allowed());
}
