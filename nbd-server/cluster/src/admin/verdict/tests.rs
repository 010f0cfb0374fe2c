//! The verdict's predictions for each typical state of a cluster.

mod advice;
mod facts;
mod first_line;
mod last_host;
mod memberships;
mod mounts;
mod needs;
mod pacemaker;
mod pair;
mod placement;
mod revival;
mod scene;
mod silent_primary;
mod unused;
mod uses;
mod votes;

use crate::admin::Problem;
use replicator::status::ailment::Ailment;

use super::*;
use crate::admin::{
    Advice, Connection, Diagnosis, DiskState, Membership, Replication, Role, Severity, SilenceKind,
    Suspended, UnlistedNode, faults,
};
use crate::fixtures::scene::Scene;

/// The summary of sound nodes without `auto-failover` and without facts.
const SURVIVES_ONE: &str = "a serves; the disk survives the loss of any one node; failover needs replctl promote or Pacemaker";

fn fault(code: Code) -> Problem {
    Problem::warning(code, "a fault").fix("repair it")
}

#[test]
fn of_three_data_nodes_one_may_fail() {
    let mut scene = Scene::new("abc");
    scene.is(Health::Ok, 1, SURVIVES_ONE);
    scene.kill("c");
    let text = "a serves; if another node fails now, I/O stops: c is down";
    scene.is(Health::Degraded, 0, text);
}

#[test]
fn a_node_in_a_resync_adds_no_redundancy() {
    let mut scene = Scene::new("abc");
    scene.resync("c", Membership::Member);
    let text = "a serves; if a or b fails now, I/O stops: c is in a resync";
    scene.is(Health::Degraded, 0, text);
    scene.resync("c", Membership::Joining);
    scene.peer("a", "c").replication = Replication::Behind;
    let text = "a serves; if a or b fails now, I/O stops: c is still joining";
    scene.is(Health::Degraded, 0, text);
}

#[test]
fn two_data_nodes_and_a_witness_tolerate_any_one_failure() {
    let mut scene = Scene::new("abw");
    scene.is(Health::Ok, 1, SURVIVES_ONE);
    let config = scene.config.clone();
    scene.config.policy.drop_after_ms = 0;
    let text = "a serves; if a or b fails, I/O stops: there is no majority without it";
    scene.is(Health::Ok, 0, text);
    scene.config = config;
    // b was dropped, has come back, and is being resynced.
    scene.resync("b", Membership::Dropped);
    let text = "a serves; no other node can take over now: b is in a resync";
    scene.is(Health::Degraded, 1, text);
    scene.kill("b");
    let text = "a serves; if another node fails now, I/O stops: b is down";
    scene.is(Health::Degraded, 0, text);
}

#[test]
fn two_data_nodes_alone_need_each_other() {
    let mut scene = Scene::new("ab");
    let text = "a serves; if either node fails, I/O stops until it is confirmed to be off: add a \
                witness, or a power fence under Pacemaker";
    scene.is(Health::Ok, 0, text);
    // An operator has confirmed that b is off.
    scene.kill("b");
    scene.peer("a", "b").membership = Some(Membership::Dropped);
    let text = "a serves; no other node can take over now: b is down";
    scene.is(Health::Degraded, 0, text);
    let mut back = Scene::new("ab");
    back.resync("b", Membership::Dropped);
    let text = "a serves; no other node can take over now: b is in a resync";
    back.is(Health::Degraded, 1, text);
}

#[test]
fn of_five_data_nodes_two_may_fail() {
    let mut scene = Scene::new("abcde");
    scene.is(Health::Ok, 2, "a serves; the disk survives the loss of any 2 nodes; failover needs replctl promote or Pacemaker");
    scene.kill("e");
    scene.is(
        Health::Degraded,
        1,
        "a serves; the disk survives the loss of any one node, although e is down; failover needs replctl promote or Pacemaker",
    );
    scene.kill("d");
    let text = "a serves; if another node fails now, I/O stops: d and e are down";
    scene.is(Health::Degraded, 0, text);
}

#[test]
fn a_host_may_stop_only_while_the_others_can_serve_without_it() {
    use Stopping::*;
    for names in ["abc", "abw"] {
        let third = &names[2..];
        let mut scene = Scene::new(names);
        for node in ["a", "b", third] {
            assert!(
                matches!(scene.verdict().stop_of(node), Safe(_)),
                "{node} of {names}"
            );
        }
        scene.resync("b", Membership::Member);
        let text = "no other node can take over from a: b is in a resync";
        assert_eq!(scene.verdict().stop_of("a"), NotYet(text.into()));
        assert!(matches!(scene.verdict().stop_of("b"), Degrades(_)));
        scene.kill("b");
        let text = format!("I/O on a stops without {third}: b is down");
        assert_eq!(scene.verdict().stop_of(third), NotYet(text));
        assert!(matches!(scene.verdict().stop_of("a"), NotYet(_)));
        assert!(matches!(scene.verdict().stop_of("b"), Safe(_)));
    }
    assert!(matches!(Scene::new("ab").verdict().stop_of("b"), Never(_)));
}

#[test]
fn a_node_that_hangs_does_not_count_while_its_connections_are_still_open() {
    for names in ["abc", "abw", "abx"] {
        let (mut scene, third) = (Scene::new(names), &names[2..]);
        scene.silence(third, SilenceKind::NoAnswer);
        let verdict = scene.verdict();
        assert_eq!(verdict.may_fail, Some(0), "{names}");
        for node in ["a", "b"] {
            let stop = verdict.stop_of(node);
            assert!(matches!(stop, Stopping::NotYet(_)), "{node} of {names}");
        }
    }
}

#[test]
fn a_node_counts_if_only_the_asking_host_has_lost_it() {
    for names in ["abc", "abw", "abx"] {
        let (mut scene, third) = (Scene::new(names), &names[2..]);
        scene.cut("b", third);
        let everywhere = scene.verdict();
        scene.hide(third, "b");
        let on_b = scene.verdict();
        assert_eq!(
            (on_b.may_fail, on_b.may_stop),
            (Some(1), everywhere.may_stop),
            "{names}"
        );
        scene.hide(third, "a");
        assert!(!scene.verdict().stop_of("b").is_allowed(), "it hangs");
    }
    let mut scene = Scene::new("abx");
    scene.cut("b", "x");
    scene.hide("x", "b");
    scene.finds("a", faults::reported_witness_disk("x", "it is full"));
    assert!(!scene.verdict().stop_of("b").is_allowed());
}

#[test]
fn a_host_that_is_about_to_stop_counts_as_gone() {
    let may_stop = |names, leaving: &[&str]| {
        let mut scene = Scene::with_failover(names);
        for node in leaving {
            scene.finds(node, Problem::notice(Code::Stopping, "it stops"));
        }
        scene.verdict().may_stop.concat()
    };
    for names in ["abc", "abw"] {
        for node in ["a", "b", &names[2..]] {
            assert_eq!(may_stop(names, &[node]), node);
        }
    }
    assert_eq!(may_stop("abc", &["a", "b"]), "");
    assert_eq!(may_stop("abcde", &["a"]), "abcde");
    assert_eq!(may_stop("abcde", &["a", "b"]), "ab");
}

#[test]
fn without_a_primary_the_stop_of_the_last_data_node_gets_a_warning() {
    let mut scene = Scene::new("abw");
    scene.kill("a");
    assert!(matches!(
        scene.verdict().stop_of("b"),
        Stopping::Degrades(_)
    ));
    assert!(matches!(scene.verdict().stop_of("w"), Stopping::Safe(_)));
    let mut scene = Scene::new("abc");
    scene.kill("a");
    assert!(matches!(scene.verdict().stop_of("b"), Stopping::Safe(_)));
}

#[test]
fn a_copy_on_a_hung_disk_does_not_count() {
    let hangs = |names: &str, node: &str| {
        let mut scene = Scene::new(names);
        scene.finds(node, fault(Code::DiskHangs));
        scene
    };
    let text = "a serves; if another node fails now, I/O stops: a is waiting for its disk";
    hangs("abc", "a").is(Health::Degraded, 0, text);
    let text = "a serves; if a or c fails now, I/O stops: b is waiting for its disk";
    hangs("abc", "b").is(Health::Degraded, 0, text);
    assert_eq!(hangs("abcde", "a").verdict().may_fail, Some(1));
    let mut without_third = hangs("abc", "b");
    without_third.kill("c");
    for scene in [hangs("abw", "a"), without_third] {
        let verdict = scene.verdict();
        assert!(verdict.summary.contains("writes wait"), "{verdict:#?}");
        assert_eq!(verdict.health, Health::Down);
    }
}

#[test]
fn a_host_without_its_secret_does_not_blame_the_others() {
    let mut scene = Scene::new("abc");
    scene.finds(
        "c",
        crate::admin::catalogue::faults::bad_identity("c", "no secret"),
    );
    for name in ["a", "b"] {
        scene.replies[scene.config.node(name).unwrap().0] = Err(Silence {
            lacks_identity: true,
            asked_by: Some("c".into()),
            ..Silence::new(SilenceKind::Refused, "no secret".into())
        });
    }
    let verdict = scene.verdict();
    assert_eq!(
        Vec::from_iter(verdict.causes.iter().map(|cause| cause.code)),
        [Code::NoRestart]
    );
    assert!(
        verdict.summary.starts_with("a serves; c cannot ask"),
        "{verdict:#?}"
    );
}

#[test]
fn a_lost_cable_is_the_fault_of_the_host_that_has_lost_all_its_paths() {
    use crate::admin::paths::{PathState, PathStatus};
    let mut scene = Scene::new("abc");
    for (name, peers) in [("a", "c"), ("b", "c"), ("c", "ab")] {
        let path = |peer: char| PathStatus {
            peer: peer.into(),
            address: String::new(),
            in_use: false,
            state: PathState::NoAnswer,
            has_worked: true,
            reason: None,
        };
        scene.report(name).paths = peers.chars().map(path).collect();
        scene.finds(
            name,
            Problem::warning(Code::PathLost, name)
                .on(name)
                .fix("check the cable"),
        );
    }
    let causes = scene.verdict().causes;
    assert_eq!(
        Vec::from_iter(causes.iter().map(|cause| &*cause.text)),
        ["c"]
    );
}

#[test]
fn a_lost_address_explains_the_lost_connection() {
    let mut scene = Scene::new("abc");
    scene.cut("a", "b");
    let address = [10, 0, 0, 2].into();
    scene.finds(
        "b",
        crate::admin::catalogue::faults::address_lost("b", address, "/f".as_ref()),
    );
    let causes = scene.verdict().causes;
    assert_eq!(
        Vec::from_iter(causes.iter().map(|cause| cause.code)),
        [Code::BadAddress]
    );
}

#[test]
fn a_node_that_left_the_config_file_without_drop_counts_as_down() {
    let mut scene = Scene::new("abc");
    scene.report("a").unlisted_nodes.push(UnlistedNode {
        name: "d".into(),
        votes: true,
        holds_data: true,
    });
    let text = "a serves; if another node fails now, I/O stops: d is missing from the config file, but still counted";
    scene.is(Health::Degraded, 0, text);
}

#[test]
fn the_primary_may_stop_only_if_another_node_would_run_the_service() {
    let absent = |severity| faults::no_auto_failover(severity, "pbx", "b", false);
    let mut later = fault(Code::NodeFault);
    later.later_code = Some("from-a-later-version".into());
    let codes = [
        Code::ServiceFailed,
        Code::DeadMount,
        Code::DiskFull,
        Code::SocketLost,
    ];
    let others = [absent(Severity::Notice), absent(Severity::Degraded), later];
    for finding in codes.map(fault).into_iter().chain(others) {
        let mut pair = Scene::with_failover("abx");
        pair.finds("b", finding.clone());
        let verdict = pair.verdict();
        assert_eq!(verdict.may_stop, ["b", "x"], "{finding}");
        assert!(
            verdict
                .summary
                .starts_with("a serves; no other node can take over now: b is ")
        );
        assert!(matches!(verdict.stop_of("a"), Stopping::NotYet(_)));
        assert_eq!(pair.codes(), [finding.code_name()]);

        let mut three = Scene::with_failover("abc");
        three.finds("b", finding);
        assert_eq!(three.verdict().may_stop, ["a", "b", "c"]);
    }
    let notify = faults::no_program("b", "[notify] command", "it is missing");
    for harmless in [fault(Code::CertificateEnds), notify] {
        let mut pair = Scene::with_failover("abx");
        pair.finds("b", harmless);
        assert_eq!(pair.verdict().may_stop, ["a", "b", "x"]);
    }
}

#[test]
fn a_successor_needs_its_own_connections_and_no_fence() {
    let mut scene = Scene::new("abx");
    scene.cut("b", "x");
    let text = "a serves; no other node can take over now: b is cut off from x";
    scene.is(Health::Degraded, 1, text);
    assert_eq!(scene.verdict().may_stop, ["b", "x"]);

    let mut scene = Scene::new("abc");
    for name in ["b", "c"] {
        scene.peer("a", name).fenced = Some(true);
    }
    let text = "a serves; no other node can take over now: b and c are fenced";
    scene.is(Health::Degraded, 1, text);

    let mut scene = Scene::new("abw");
    scene.config.policy.drop_after_ms = 0;
    assert_eq!(scene.verdict().may_stop, ["w"], "b cannot commit alone");
}

#[test]
fn a_witness_that_cannot_store_a_vote_does_not_count() {
    let mut scene = Scene::new("abx");
    scene.finds("x", fault(Code::DiskFailed));
    assert_eq!(scene.verdict().may_stop, ["x"]);
    let mut scene = Scene::new("abx");
    scene.ails("x", Health::Down, Ailment::RolledBack, "rolled back");
    scene.is(
        Health::Degraded,
        0,
        "a serves; if a or b fails now, I/O stops: x is unable to vote",
    );
}

#[test]
fn no_node_may_stop_that_a_running_failover_needs() {
    let mut scene = Scene::with_failover("abx");
    scene.kill("a");
    assert_eq!(scene.verdict().may_stop, [""; 0]);
    scene.finds("b", fault(Code::ServiceFailed));
    assert_eq!(scene.verdict().may_stop, ["b", "x"]);
}

#[test]
fn a_host_that_is_cut_off_vouches_for_no_other_node() {
    let mut scene = Scene::new("abc");
    for name in ["a", "b"] {
        scene.kill(name);
        scene.silence(name, SilenceKind::NoAnswer);
    }
    scene.ails("c", Health::Down, Ailment::NoMajority, "no majority");
    assert_eq!(scene.verdict().may_stop, ["c"]);
    assert_eq!(scene.codes()[0], "not-connected");
}

#[test]
fn without_a_primary_the_verdict_is_down_with_the_reason() {
    let mut scene = Scene::new("abc");
    scene.kill("a");
    scene.nobody("nobody serves: no node is Primary");
    scene.kill("b");
    scene.ails("c", Health::Down, Ailment::NoMajority, "no majority");
    scene.nobody("nobody serves: no node has quorum: a and b are down");
    scene.report("c").epoch = 0;
    scene.nobody("nobody serves: the first promotion needs all nodes: a and b are down");
    scene.kill("c");
    scene.nobody("nobody serves: no node answers");
}

#[test]
fn a_primary_without_a_majority_does_not_serve() {
    let mut scene = Scene::new("abc");
    scene.kill("b");
    scene.kill("c");
    scene.ails("a", Health::Down, Ailment::NoMajority, "no majority");
    scene.report("a").suspended = Suspended::Quorum;
    scene.nobody("nobody serves: a is Primary, but cannot serve without quorum: b and c are down");
}

#[test]
fn of_two_primaries_the_newer_epoch_counts_unless_they_have_forked() {
    let mut scene = Scene::new("abc");
    // b was frozen as Primary, and has not noticed its successor yet.
    let old = scene.report("b");
    (old.role, old.epoch) = (Role::Primary, 2);
    old.primary = Some("b".into());
    scene.is(Health::Ok, 1, SURVIVES_ONE);
    scene.peer("b", "a").connection = Connection::StandAlone;
    let text = "a and b both serve, with different data since a forced promotion";
    scene.is(Health::Degraded, 0, text);
    assert!(scene.verdict().is_split());
    assert!(scene.commands().iter().all(|line| line.starts_with('!')));
}

#[test]
fn an_unreachable_primary_serves_if_the_others_are_connected_to_it() {
    let mut scene = Scene::new("abc");
    scene.silence("a", SilenceKind::NoAnswer);
    let text = SURVIVES_ONE.replace("serves", "serves, unless it has just failed");
    scene.is(Health::Degraded, 1, &text);
    assert_eq!(scene.codes(), ["unreachable"]);
    // The peers of a host without power also count it as connected, until a time-out.
    let text = &scene.verdict().causes[0].text;
    assert!(text.starts_with("a has just gone down, or"), "{text}");
    scene.kill("b");
    let text =
        "a serves, unless it has just failed; if another node fails now, I/O stops: b is down";
    scene.is(Health::Degraded, 0, text);
}

#[test]
fn a_peer_that_refuses_the_query_is_a_fault() {
    let mut scene = Scene::new("abc");
    scene.silence("c", SilenceKind::Refused);
    assert_eq!(scene.verdict().health, Health::Degraded);
}

#[test]
fn no_host_may_stop_while_a_copy_waits_for_its_place_on_the_witness() {
    let mut scene = Scene::new("abw");
    scene.finds("w", faults::host_copied("w", "b"));
    let verdict = scene.verdict();
    assert!(verdict.causes[0].is(Code::HostCopied), "{verdict:?}");
    assert_eq!(
        (verdict.health, verdict.may_fail),
        (Health::Degraded, Some(0))
    );
    assert_eq!(verdict.may_stop, ["w"]);
}

#[test]
fn a_reservation_bars_a_successor_until_it_is_released() {
    for (holder, left_ms, may_stop) in [("a", 2001, false), ("a", 2000, true), ("b", 2001, true)] {
        let mut scene = Scene::new("abw");
        scene.report("b").limits.lease_ms = 1000;
        scene.report("b").restart = Some(crate::admin::RestartStatus {
            node: holder.into(),
            left_ms,
        });
        assert_eq!(
            scene.verdict().stop_of("a").is_allowed(),
            may_stop,
            "{holder}, {left_ms}"
        );
    }
}

#[test]
fn a_primary_that_holds_writes_still_serves() {
    let mut scene = Scene::new("abc");
    scene.report("a").suspended = Suspended::User;
    let text = "a serves, with writes held until replctl resume-io; the disk survives the loss of any one node; failover needs replctl promote or Pacemaker";
    scene.is(Health::Ok, 1, text);
}

#[test]
fn of_two_primaries_the_one_that_excludes_the_other_is_named_first() {
    let mut scene = Scene::new("abc");
    let forced = scene.report("b");
    (forced.role, forced.epoch, forced.primary) = (Role::Primary, 2, Some("b".into()));
    scene.peer("b", "a").membership = Some(Membership::Out);
    assert!(scene.verdict().summary.starts_with("b and a both serve"));
}

#[test]
fn each_harmless_finding_leaves_a_successor_fit() {
    for code in [Code::CertificateEnds, Code::NotInConfig, Code::NoRestart] {
        let mut scene = Scene::new("abw");
        scene.finds("b", fault(code));
        assert_eq!(scene.verdict().may_stop, ["a", "b", "w"], "{code:?}");
    }
}
