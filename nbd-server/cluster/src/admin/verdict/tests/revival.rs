//! The command that brings the phones back comes first, whatever else is wrong.

use super::*;
use crate::manager::admin::placement::{Access, Route, Routing};
use crate::manager::admin::provider;
use crate::manager::admin::service::Phase;

/// Changes a cluster, whose last node is given.
type Fault = fn(&mut Scene, &str);

fn stopped(scene: &mut Scene, name: &str, finding: Problem, phase: Option<Phase>) {
    scene.finds(name, finding);
    scene.report(name).service.get_or_insert_default().phase = phase;
}

fn unsupervised(scene: &mut Scene, name: &str) {
    stopped(
        scene,
        name,
        faults::no_auto_failover(Severity::Degraded, "pbx", name, name == "a"),
        None,
    );
}

/// Returns each layout with each kind of `[service]` that the guides describe.
fn setups(layouts: &'static [&str]) -> impl Iterator<Item = (Scene, &'static str)> {
    let kinds = [
        "address = '192.0.2.10/24'\nunits = ['asterisk']",
        "units = ['replicator-docker@pbx']",
        "provider = '/usr/local/sbin/route'",
    ];
    layouts.iter().flat_map(move |names| {
        let section = |keys| format!("[service]\nmount = {{ db = '/srv/pbx' }}\n{keys}\n");
        kinds.map(|keys| {
            (
                Scene::with(names, &section(keys)),
                &names[names.len() - 1..],
            )
        })
    })
}

#[track_caller]
fn assert_first(scene: &Scene, words: &str) {
    let verdict = scene.verdict();
    let step = verdict
        .causes
        .iter()
        .flat_map(|cause| &cause.advice)
        .next()
        .unwrap();
    assert!(
        step.command
            .as_ref()
            .is_some_and(|line| line.contains(words)),
        "{words}: {verdict:#?}"
    );
}

#[test]
fn with_a_primary() {
    let outages: [(Fault, _); 4] = [
        (
            |s, _| {
                stopped(
                    s,
                    "a",
                    faults::maintenance(&s.config, "a"),
                    Some(Phase::Stopped),
                );
                let order = faults::service_stopped(&s.config, "a");
                s.report("a").findings.push(order);
            },
            "service start",
        ),
        (
            |s, _| {
                stopped(
                    s,
                    "a",
                    faults::service_stopped(&s.config, "a"),
                    Some(Phase::Stopped),
                )
            },
            "service start",
        ),
        (
            |s, _| {
                stopped(
                    s,
                    "a",
                    faults::maintenance(&s.config, "a"),
                    Some(Phase::Stopped),
                )
            },
            "maintenance off",
        ),
        (|s, _| unsupervised(s, "a"), "restart replicator-failover"),
    ];
    let others: [Fault; 6] = [
        |s, _| s.kill("b"),
        |s, last| s.kill(last),
        |s, last| s.cut("a", last),
        |s, _| s.finds("b", fault(Code::DiskFull)),
        |s, _| s.peer("a", "b").fenced = Some(true),
        |s, _| {
            let routing = Routing {
                route: Route::Unused,
                access: Access::Fails("refused".into()),
            };
            provider::findings(&s.config, "b", &routing)
                .into_iter()
                .for_each(|found| s.finds("b", found));
        },
    ];
    for ((outage, words), other) in outages
        .into_iter()
        .flat_map(|one| others.map(|other| (one, other)))
    {
        for (mut scene, last) in setups(&["abx", "abw", "abc", "ab"]) {
            outage(&mut scene, last);
            other(&mut scene, last);
            assert_first(&scene, words);
        }
    }
}

#[test]
fn a_service_that_fails_on_its_host_needs_the_standby() {
    let obstacles: [(Fault, _); 3] = [
        (|s, _| s.kill("b"), "start repld"),
        (|s, _| unsupervised(s, "b"), "restart replicator-failover"),
        (|s, _| s.peer("a", "b").fenced = Some(true), "unfence b"),
    ];
    for (obstacle, words) in obstacles {
        for (mut scene, last) in setups(&["abx", "abw"]) {
            let failure = faults::service_retried(&scene.config, "a", "it hangs", 20);
            stopped(&mut scene, "a", failure, Some(Phase::Stopped));
            obstacle(&mut scene, last);
            assert_first(&scene, words);
        }
    }
}

#[test]
fn after_the_loss_of_the_active_host() {
    let obstacles: [(Fault, _); 3] = [
        (
            |s, last| {
                ["b", last]
                    .into_iter()
                    .filter(|name| *name < "w")
                    .for_each(|name| unsupervised(s, name))
            },
            "restart replicator-failover",
        ),
        (
            |s, last| {
                ["b", last]
                    .into_iter()
                    .filter(|name| *name < "w")
                    .for_each(|name| s.report(name).fenced = Some(true))
            },
            "unfence b",
        ),
        (
            |s, last| {
                s.kill(last);
                s.ails("b", Health::Down, Ailment::NoMajority, "no majority");
            },
            "systemctl start",
        ),
    ];
    for (obstacle, words) in obstacles {
        for (mut scene, last) in setups(&["abx", "abw", "abc"]) {
            scene.kill("a");
            scene.silence("a", SilenceKind::NoAnswer);
            obstacle(&mut scene, last);
            assert_first(&scene, words);
        }
    }
}

#[test]
fn a_service_that_cannot_get_its_address_is_moved_to_it() {
    for (layout, route, without_access, dead, moves) in [
        ("abw", Route::Elsewhere, "ab", None, "b"),
        ("abc", Route::Elsewhere, "abc", None, "bc"),
        ("abc", Route::Elsewhere, "ab", None, "c"),
        ("abw", Route::Elsewhere, "ab", Some("b"), ""),
        ("abw", Route::Elsewhere, "", None, ""),
        ("abw", Route::Unconfirmed, "a", None, ""),
        ("abw", Route::Here, "ab", None, ""),
    ] {
        let mut scene = Scene::with_failover(layout);
        let hosts = [("a", route), ("b", Route::Unused), ("c", Route::Unused)];
        for (name, route) in hosts.into_iter().filter(|(name, _)| layout.contains(name)) {
            let access = match without_access.contains(name) {
                true => Access::Fails("no answer".into()),
                false => Access::Works,
            };
            let found = provider::findings(&scene.config, name, &Routing { route, access });
            if let Some(first) = found.first() {
                scene.finds(name, first.clone());
            }
            let report = scene.report(name);
            report.findings = found;
            report.service.get_or_insert_default().down = route == Route::Elsewhere;
        }
        if let Some(name) = dead {
            scene.kill(name);
        }
        let verdict = scene.verdict();
        let steps = verdict.causes.iter().flat_map(|cause| &cause.advice);
        let targets = steps.filter_map(|step| Some(step.command.as_ref()?.split_once(" move ")?.1));
        assert_eq!(String::from_iter(targets), moves, "{verdict:#?}");
        if !moves.is_empty() {
            assert_first(&scene, " move ");
        }
    }
}
