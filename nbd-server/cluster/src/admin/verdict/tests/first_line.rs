//! The first line promises only the failover that the layout has, and only a service that runs.

use super::*;
use crate::admin::facts::topics::PACEMAKER;
use crate::manager::admin::service::Phase;

const FENCE: &str = "[fencing]\nhandler = '/fence'\n";

fn set_phase(scene: &mut Scene, name: &str, phase: Option<Phase>) {
    scene.report(name).service.get_or_insert_default().phase = phase;
}

#[test]
fn the_line_says_who_fails_over() {
    const FENCED: &str = "either node if the power fence works";
    const BY_HAND: &str = "; failover needs replctl promote";
    const MANAGED: &str = "; for the service and its failover, see crm_mon -1";
    for (names, more, is_supervised, has_pacemaker, loss, failover) in [
        ("abc", "", true, false, "any one node", ""),
        ("abx", "", true, false, "any one node", ""),
        ("abx", "", false, false, "any one node", BY_HAND),
        ("abw", "", false, true, "any one node", MANAGED),
        (
            "abc",
            "[failover]\nunit = 'a.target'",
            false,
            true,
            "any one node",
            MANAGED,
        ),
        ("ab", FENCE, true, false, FENCED, BY_HAND),
        ("ab", FENCE, false, true, FENCED, MANAGED),
    ] {
        let mut scene = Scene::with(names, more);
        set_phase(&mut scene, "b", is_supervised.then_some(Phase::Stopped));
        scene
            .report("b")
            .facts
            .get_or_insert_default()
            .set(&PACEMAKER, Ok(has_pacemaker));
        let head = match has_pacemaker {
            true => "a serves the disk; the disk",
            false if is_supervised => "a serves; the cluster",
            false => "a serves; the disk",
        };
        let expected = format!("{head} survives the loss of {loss}{failover}");
        assert_eq!(scene.verdict().summary, expected);
    }
}

#[test]
fn no_advice_promotes_a_node_that_pacemaker_manages() {
    for (has_pacemaker, command) in [(false, "replctl promote"), (true, "crm_mon")] {
        let mut scene = Scene::new("abc");
        scene.kill("a");
        let facts = scene.report("b").facts.get_or_insert_default();
        facts.set(&PACEMAKER, Ok(has_pacemaker));
        let commands = scene.commands();
        assert!(commands[0].contains(command), "{commands:?}");
    }
}

#[test]
fn unfit_standbys_limit_the_promise() {
    let mut scene = Scene::with_failover("abcde");
    for (name, loss) in [
        ("e", "any 2 nodes"),
        ("d", "any 2 nodes"),
        ("c", "any one node"),
    ] {
        scene.finds(name, fault(Code::DiskFull));
        let verdict = scene.verdict();
        assert!(verdict.summary.contains(loss), "{}", verdict.summary);
        assert_eq!(verdict.may_fail, Some(2));
    }
    let mut pair = Scene::with("ab", FENCE);
    pair.finds("b", fault(Code::DiskFull));
    assert!(pair.verdict().outlook.starts_with("no other node can take"));
}

#[test]
fn only_a_running_service_is_ok() {
    for (phase, health, words) in [
        (Phase::Stopped, Health::Degraded, "has not started yet"),
        (Phase::Starting, Health::Degraded, "has not started yet"),
        (Phase::Stopping, Health::Degraded, "is stopping"),
        (Phase::Running, Health::Ok, "a serves; "),
    ] {
        let mut scene = Scene::with_failover("abw");
        set_phase(&mut scene, "a", Some(phase));
        let verdict = scene.verdict();
        assert!(verdict.summary.contains(words), "{}", verdict.summary);
        assert_eq!(verdict.health, health);
    }
}

#[test]
fn an_unfinished_protect_serves_only_the_disk() {
    let mut scene = Scene::new("abw");
    scene.finds("a", fault(Code::Unprotected));
    let summary = scene.verdict().summary;
    assert!(
        summary.starts_with("a serves the disk, but the service may be stopped"),
        "{summary}"
    );
}

#[test]
fn a_host_that_is_cut_off_does_not_speak_for_the_others() {
    for (kind, head, stop) in [
        (SilenceKind::NoAnswer, "no reachable node", "cannot tell"),
        (SilenceKind::NotListening, "nobody", "nothing is"),
    ] {
        let mut scene = Scene::new("abc");
        for name in ["a", "c"] {
            scene.kill(name);
            scene.silence(name, kind);
        }
        scene.ails("b", Health::Down, Ailment::NoMajority, "no majority");
        let verdict = scene.verdict();
        assert!(verdict.summary.starts_with(head), "{}", verdict.summary);
        assert!(matches!(verdict.stop_of("b"), Stopping::Degrades(text) if text.contains(stop)));
    }
}
