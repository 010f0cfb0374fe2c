//! Maintenance, a stopped service, a lost gateway, and a service that fails everywhere.

use super::*;
use crate::admin::finding::ServiceState;
use crate::manager::admin::impairment::impaired;
use crate::manager::admin::networks;
use crate::manager::admin::placement::Attachment;
use crate::manager::admin::service::{Phase, ServiceReport, ServiceView};

/// Returns two hosts that both have this finding, and a witness.
fn ordered(finding: fn(&Config, &str) -> Problem, phase: Phase) -> Scene {
    let mut scene = Scene::with_failover("abw");
    for name in ["a", "b"] {
        scene.finds(name, finding(&scene.config, name));
        scene.report(name).service.get_or_insert_default().phase = Some(phase);
    }
    scene
}

#[test]
fn in_maintenance_nobody_takes_over() {
    let mut scene = ordered(faults::maintenance, Phase::Running);
    let summary = "a serves; no other node can take over now: b is in maintenance";
    scene.is(Health::Degraded, 1, summary);
    assert_eq!(scene.commands(), ["a# replctl maintenance off"]);
    assert_eq!(scene.verdict().may_stop, ["b", "w"]);
    assert!(matches!(scene.verdict().stop_of("a"), Stopping::Never(_)));

    scene.kill("a");
    assert_eq!(scene.commands()[0], "b# replctl maintenance off");
    assert!(!scene.verdict().text.contains("not promoted a node yet"));
}

#[test]
fn the_start_of_a_stopped_service_is_advised_only_with_a_primary() {
    let mut scene = ordered(faults::service_stopped, Phase::Stopped);
    let summary =
        "a serves the disk, but the service is stopped; the disk survives the loss of any one node";
    scene.is(Health::Degraded, 1, summary);
    assert_eq!(scene.commands(), ["a# replctl service start"]);
    scene.kill("a");
    assert!(scene.codes().contains(&"service-stopped".to_owned()));
    assert!(!scene.commands().concat().contains("service start"));
}

#[test]
fn a_host_without_the_gateway_is_no_successor_unless_the_primary_lacks_it_too() {
    let mut scene = Scene::with_failover("abw");
    for (name, may_stop) in [("b", false), ("a", true)] {
        scene.finds(name, faults::no_gateway(&scene.config, name));
        scene
            .report(name)
            .service
            .get_or_insert_default()
            .gateway_lost = true;
        assert_eq!(scene.verdict().stop_of("a").is_allowed(), may_stop);
    }
}

/// Lets a host lose the links of these networks.
fn lose(scene: &mut Scene, name: &str, lost: &[&str], awaited_move: Option<&str>) {
    let attachment = Attachment {
        link_fault: Some("eth3 has no carrier".to_owned()),
        ..Attachment::default()
    };
    let entry = |network: &&str| ((*network).to_owned(), attachment.clone());
    let report = ServiceReport {
        phase: if name == "a" {
            Phase::Running
        } else {
            Phase::Stopped
        },
        networks: lost.iter().map(entry).collect(),
        awaited_move: awaited_move.map(str::to_owned),
        ..ServiceReport::default()
    };
    for finding in networks::findings(&scene.config, name, &report) {
        scene.finds(name, finding);
    }
    scene.report(name).service = Some(ServiceState::from(&ServiceView {
        report: Some(report),
        ..ServiceView::default()
    }));
}

#[test]
fn a_lost_network_bars_only_a_host_that_would_take_it_from_the_service() {
    let cases: [(&[&str], &[&str], _); 5] = [
        (&["trunk"], &["trunk"], true),
        (&["trunk"], &[], true),
        (&["trunk", "lab"], &["lab"], true),
        (&[], &["trunk"], false),
        (&["lab"], &["trunk"], false),
    ];
    for (of_active, of_standby, is_fit) in cases {
        let mut scene = Scene::with_failover("abw");
        lose(&mut scene, "a", of_active, None);
        lose(&mut scene, "b", of_standby, None);
        let verdict = scene.verdict();
        assert_eq!(verdict.health, Health::Degraded);
        assert_eq!(
            verdict.stop_of("a").is_allowed(),
            is_fit,
            "{}",
            verdict.text
        );
        assert_eq!(verdict.move_to("b").is_ok(), is_fit, "{}", verdict.text);
        assert!(!verdict.causes.iter().any(|cause| cause.fails_drill()));
        // The phones' network counts for more than any other.
        let active = scene.report("a").service.get_or_insert_default();
        active.gateway_lost = true;
        assert!(scene.verdict().move_to("b").is_ok());
    }
}

#[test]
fn a_move_that_waits_for_the_calls_is_offered_as_a_command() {
    let mut scene = Scene::with_failover("abw");
    lose(&mut scene, "a", &["trunk"], Some("b"));
    assert_eq!(scene.commands().last().unwrap(), "a# replctl move b");
}

#[test]
fn a_service_that_waits_for_its_next_attempt_is_down() {
    let mut scene = Scene::with_failover("abw");
    scene.finds(
        "a",
        faults::service_retried(&scene.config, "a", "it hangs", 20),
    );
    scene.report("a").service.get_or_insert_default().down = true;
    let summary = "a serves the disk, but the service does not answer; the disk survives the loss of any one node";
    scene.is(Health::Down, 1, summary);
    assert_eq!(scene.commands().last().unwrap(), "a# replctl service start");
    scene.kill("w");
    assert!(
        !scene.verdict().stop_of("b").is_allowed(),
        "the disk still needs its majority"
    );
}

#[test]
fn an_impairment_is_named_beside_a_dead_host_and_bars_nothing() {
    let mut scene = Scene::with_failover("abw");
    for name in ["b", "a"] {
        scene.finds(
            name,
            faults::service_impaired(&scene.config, name, impaired("apache2 has stopped")),
        );
        scene.is(
            Health::Degraded,
            1,
            "a serves; the cluster survives the loss of any one node",
        );
        assert!(scene.verdict().move_to("b").is_ok() && fitness::is_ready(scene.report("b")));
    }
    scene.kill("b");
    assert!(scene.verdict().text.contains("on a, apache2 has stopped"));
}

#[test]
fn the_calls_of_a_silenced_service_are_guarded_until_another_host_serves() {
    let mut scene = Scene::with_failover("abw");
    scene.finds("b", faults::service_silenced("b"));
    assert!(scene.verdict().stop_of("b").is_allowed());
    scene.kill("a");
    scene.kill("w");
    scene.ails("b", Health::Down, Ailment::NoMajority, "no majority");
    let verdict = scene.verdict();
    assert!(verdict.causes[0].is(Code::ServiceSilenced) && !verdict.stop_of("b").is_allowed());
    let steps = verdict.causes.iter().flat_map(|cause| &cause.advice);
    let commands = Vec::from_iter(steps.filter(|step| step.host == "b" && step.command.is_some()));
    assert_eq!(commands.len(), 1);
    assert!(
        commands[0]
            .loses
            .as_ref()
            .unwrap()
            .ends_with("the calls that wait on b")
    );
}

#[test]
fn the_verdict_a_move_and_the_placement_agree_on_a_fault_of_the_standby() {
    for (code, is_fit) in [
        (Code::DiskFull, false),
        (Code::DiskHangs, false),
        (Code::DeadMount, false),
        (Code::NoRestart, true),
    ] {
        let mut scene = Scene::with_failover("abw");
        scene.finds("b", fault(code));
        let verdict = scene.verdict();
        let answers = [
            verdict.stop_of("a").is_allowed(),
            verdict.move_to("b").is_ok(),
            fitness::is_ready(scene.report("b")),
        ];
        assert_eq!(answers, [is_fit; 3], "{code:?}");
    }
}

#[test]
fn a_move_may_retry_a_host_or_keep_a_fault_but_needs_a_host_that_can_start() {
    for (code, hosts, is_ok) in [
        (Code::ServiceFailed, &["b"][..], true),
        (Code::DiskFull, &["a", "b"], true),
        (Code::ServiceUnfit, &["a", "b"], false),
    ] {
        let mut scene = Scene::with_failover("abw");
        scene.cut("b", "w");
        hosts.iter().for_each(|name| scene.finds(name, fault(code)));
        assert_eq!(scene.verdict().move_to("b").is_ok(), is_ok, "{code:?}");
    }
}

#[test]
fn a_declared_service_is_down_while_its_host_lacks_auto_failover() {
    for (name, health) in [("a", Health::Down), ("b", Health::Degraded)] {
        let mut scene = Scene::with("abw", "[service]\nmount = { db = '/srv/pbx' }\n");
        scene.finds(
            name,
            faults::no_auto_failover(Severity::Degraded, "pbx", name, name == "a"),
        );
        assert_eq!(scene.verdict().health, health);
    }
}

#[test]
fn a_working_service_stays_unless_the_standby_has_access_to_the_provider() {
    use crate::manager::admin::placement::{Access, Route, Routing};
    let fails = || Access::Fails("refused".to_owned());
    for (route, accesses, health, may_stop, may_move) in [
        (
            Route::Here,
            [Access::Works, Access::Works],
            Health::Ok,
            true,
            true,
        ),
        (
            Route::Here,
            [Access::Works, Access::Untested],
            Health::Ok,
            false,
            true,
        ),
        (
            Route::Here,
            [Access::Works, fails()],
            Health::Degraded,
            false,
            false,
        ),
        (
            Route::Here,
            [fails(), Access::Works],
            Health::Degraded,
            true,
            true,
        ),
        (
            Route::Here,
            [fails(), fails()],
            Health::Degraded,
            false,
            false,
        ),
        (
            Route::Unconfirmed,
            [Access::Works, Access::Works],
            Health::Degraded,
            true,
            true,
        ),
        (
            Route::Elsewhere,
            [fails(), fails()],
            Health::Down,
            false,
            true,
        ),
    ] {
        let mut scene = Scene::with_failover("abw");
        for ((name, route), access) in [("a", route), ("b", Route::Unused)]
            .into_iter()
            .zip(accesses)
        {
            for finding in crate::manager::admin::provider::findings(
                &scene.config,
                name,
                &Routing { route, access },
            ) {
                scene.finds(name, finding);
            }
            scene.report(name).service.get_or_insert_default().down = route == Route::Elsewhere;
        }
        let verdict = scene.verdict();
        let found = (
            verdict.health,
            verdict.stop_of("a").is_allowed(),
            verdict.move_to("b").is_ok(),
        );
        assert_eq!(found, (health, may_stop, may_move), "{}", verdict.text);
    }
}
