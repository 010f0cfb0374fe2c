//! Maintenance, a stopped service, a lost gateway, and a service that fails everywhere.

use super::*;
use crate::admin::placement::ServiceStatus;
use crate::admin::service::Phase;

/// Returns two hosts that both have this finding, and a witness.
fn ordered(finding: fn(&Config, &str) -> Finding, phase: Phase) -> Scene {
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
    let summary = "a serves the disk, but the service is stopped; any one of the others may fail";
    scene.is(Health::Degraded, 1, summary);
    assert_eq!(scene.commands(), ["a# replctl service start"]);
    scene.kill("a");
    assert!(scene.codes().contains(&"service-stopped".to_owned()));
    assert!(!scene.commands().concat().contains("service start"));
}

#[test]
fn a_host_that_is_too_old_for_an_order_is_named() {
    let mut scene = ordered(faults::maintenance, Phase::Running);
    assert!(!scene.verdict().text.contains("too old"));
    let old_supervisor = ServiceStatus {
        ignores_orders: true,
        ..ServiceStatus::default()
    };
    for service in [None, Some(old_supervisor)] {
        scene.report("b").service = service;
        assert!(scene.verdict().text.contains("but b is too old"));
    }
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

#[test]
fn a_service_that_waits_for_its_next_attempt_is_down() {
    let mut scene = Scene::with_failover("abw");
    scene.finds(
        "a",
        faults::service_retried(&scene.config, "a", "it hangs", 20),
    );
    scene.report("a").service.get_or_insert_default().down = true;
    let summary =
        "a serves the disk, but the service does not answer; any one of the others may fail";
    scene.is(Health::Down, 1, summary);
    assert_eq!(scene.commands().last().unwrap(), "a# replctl service start");
    scene.kill("w");
    assert!(
        !scene.verdict().stop_of("b").is_allowed(),
        "the disk still needs its majority"
    );
}
