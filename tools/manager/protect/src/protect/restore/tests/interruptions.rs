//! Interrupts each kind of restore at each step.

use repl_cluster::manager::admin::inventory::Step as Stage;
use repl_testing::model::{self, Accident, interrupt_everywhere};

use super::Scene;
use super::model::Host;
use crate::protect::restore::facts::{Facts, User};
use crate::protect::restore::plan::{Caller, way_back};
use crate::protect::restore::progress::State;
use crate::protect::restore::step::Action;

fn stop(facts: &mut Facts) {
    facts.orders.stopped = facts.orders.stopped.set(true, facts.unix_ms + 1);
}

#[test]
fn a_restore_survives_every_accident() {
    let alone = Scene::new_host().with(|s| {
        s.request.alone = true;
        s.facts.silent.push("pbx-b is off".into());
    });
    let stopped = Scene::living().with(|s| stop(&mut s.facts));
    for scene in [
        Scene::living(),
        stopped,
        Scene::new_host(),
        alone,
        Scene::plain(),
    ] {
        interrupt_everywhere(&Host::new(scene.with(Scene::add_volume)));
    }
}

#[test]
fn an_abandon_survives_every_accident() {
    let stopped = Scene::living().with(|s| stop(&mut s.facts));
    for scene in [Scene::living(), stopped, Scene::plain()] {
        let mut host = Host::killed_before(scene, &Action::Fill("data".into()));
        host.scene.abandons = true;
        interrupt_everywhere(&host);
    }
    for action in [Action::NoteStop, Action::Stop, Action::Mark, Action::Start] {
        let mut host = Host::killed_before(Scene::living(), &action);
        host.scene.abandons = true;
        model::complete(&mut host);
    }
}

#[test]
fn the_rescue_obeys_the_operator_and_waits_for_a_rewind() {
    let changes: [fn(&mut Facts); 3] = [
        stop,
        |facts| facts.orders.maintenance.is_on = true,
        |facts| facts.is_rewinding = true,
    ];
    for action in [Action::Mark, Action::Start] {
        let killed = Host::killed_before(Scene::living(), &action);
        let stopped_before = Scene::living().with(|s| stop(&mut s.facts));
        let changed = changes.map(|change| {
            let mut host = killed.clone();
            change(&mut host.scene.facts);
            host
        });
        for mut host in changed
            .into_iter()
            .chain([Host::killed_before(stopped_before, &action)])
        {
            host.rescue();
            assert!(!host.has_phones());
            assert_eq!(host.scene.facts.stage, Stage::Restoring);
        }
    }
}

#[test]
fn only_a_command_that_can_report_its_failure_closes_the_restore() {
    let failed = model::interrupted(&Host::new(Scene::living()), Accident::Failure, 5).unwrap();
    assert_eq!(failed.scene.facts.stage, Stage::Protected);
    let mut killed = Host::killed_before(Scene::living(), &Action::Mark);
    killed.rescue();
    assert!(killed.has_phones() && killed.scene.facts.stage == Stage::Restoring);
}

#[test]
fn the_rescue_leaves_a_running_system_and_its_attachments_alone() {
    let mut taken = Host::killed_before(Scene::plain(), &Action::Mark);
    taken.scene.facts.volumes[0].user = User::Device;
    let new = |action| Host::killed_before(Scene::new_host(), &action);
    let ended = Host::killed_before(Scene::living(), &Action::Forget);
    for host in [
        taken,
        ended,
        new(Action::NoteSwitch),
        new(Action::AwaitService),
    ] {
        assert_eq!(way_back(&host.scene.facts, Caller::Rescue).steps, []);
    }
}

#[test]
fn a_record_of_an_earlier_version_is_continued_or_abandoned() {
    let record = r#"{"request": {"network": {"gateway": null}}, "snapshot": "0123456789",
        "volumes": ["data"], "state": "writing", "mark": "1.7", "installs": false,
        "was_stopped": false, "step_before": "protected", "outcome": null, "ended_ms": null}"#;
    for abandons in [false, true] {
        let mut host = Host::killed_before(Scene::living(), &Action::Reach(State::Written));
        host.scene.facts.progress = serde_json::from_str(record).unwrap();
        host.scene.abandons = abandons;
        model::complete(&mut host);
    }
}
