//! Nodes with different histories stay apart (D2). Both sides report the fork, whichever detects it
//! first.

use replicator::view::Health;

use super::forced_promotion::{force_and_wait, forced_alone, two_histories, until_stand_alone};
use super::*;

/// The links between the forced node A and the nodes of the old history, in both directions.
const ALL: [(usize, usize); 4] = [(A, B), (A, C), (B, A), (C, A)];

/// Asserts that in each pair the node shows its peer as StandAlone, and keeps doing so.
fn assert_stay_apart(c: &mut Cluster, seed: u64, pairs: &[(usize, usize)]) {
    let apart = |c: &Cluster| {
        pairs.iter().all(|&(node, peer)| {
            c.peer_view(node, peer).connection == ConnectionState::StandAlone
                && c.nodes[node].view.health != Health::Ok
        })
    };
    let shown = c.run_until(5 * SECOND, apart) && !c.run_until(2 * SECOND, |c| !apart(c));
    let of = |&(node, peer): &(usize, usize)| (node, peer, c.peer_view(node, peer).connection);
    assert!(
        shown,
        "{seed}: {:?}",
        pairs.iter().map(of).collect::<Vec<_>>()
    );
}

#[test]
fn both_sides_detect_a_fork_although_one_report_is_lost() {
    for (late, first) in [(A, B), (B, A)] {
        let mut c = forced_alone(1);
        c.hold(first, late, REPORT);
        c.restart(B);
        c.until_intercepted();
        until_stand_alone(&mut c, first, late);
        c.reset(A, B);
        c.heal();
        assert_stay_apart(&mut c, 1, &[(A, B), (B, A)]);
        c.conclude();
    }
}

#[test]
fn a_restarted_node_detects_the_fork_again() {
    for seed in in_shard(0..60) {
        for node in [A, B] {
            let mut c = forced_alone(seed);
            c.restart(B);
            c.restart(C);
            assert_stay_apart(&mut c, seed, &ALL);
            c.crash(node, if seed % 2 == 0 { KILL } else { POWER });
            c.restart(node);
            assert_stay_apart(&mut c, seed, &ALL);
            c.conclude();
        }
    }
}

#[test]
fn a_continued_history_stays_up_to_date_when_the_forced_node_reconnects() {
    let mut c = forced_alone(2);
    c.restart(B);
    c.restart(C);
    c.must_promote(B);
    assert_stay_apart(&mut c, 2, &ALL);
    c.must_demote(B);
    c.crash(A, KILL);
    c.restart(A);
    assert_stay_apart(&mut c, 2, &ALL);
    for node in [B, C] {
        assert_eq!(c.nodes[node].view.disk_state, DiskState::UpToDate);
    }
    c.conclude();
}

#[test]
fn a_witness_stays_in_the_old_history() {
    for seed in in_shard(0..60) {
        let witnesses = 1;
        let mut c = serving(
            seed,
            Options {
                witnesses,
                ..of_nodes(2)
            },
        );
        c.must_write(A, 0, 3, 2);
        c.crash(B, POWER);
        c.crash(C, POWER);
        c.run_for(4 * SECOND);
        assert_eq!(force_and_wait(&mut c, A), Ok(()));
        c.restart(B);
        c.restart(C);
        assert_stay_apart(&mut c, seed, &ALL);
        c.conclude();
    }
}

#[test]
fn a_fork_is_detected_after_the_forced_node_was_dropped() {
    for seed in in_shard(0..60) {
        let mut c = forced_alone(seed);
        c.isolate(A);
        c.restart(B);
        c.restart(C);
        c.must_promote(B);
        let (deadline, peer) = (c.deadline(B, 8 * SECOND), node_id(A));
        let drop = AdminCommand::Drop { peer, deadline };
        assert_eq!(c.command(B, drop), Ok(()));
        c.heal();
        assert_stay_apart(&mut c, seed, &ALL);
        c.conclude();
    }
}

#[test]
fn two_forced_nodes_detect_each_others_history() {
    for seed in in_shard(0..60) {
        let mut c = forced_alone(seed);
        c.restart(B);
        c.isolate(A);
        c.run_for(4 * SECOND);
        assert_eq!(force_and_wait(&mut c, B), Ok(()));
        c.restart(C);
        c.heal();
        assert_stay_apart(&mut c, seed, &ALL);
        assert_stay_apart(&mut c, seed, &[(B, C), (C, B)]);
        c.conclude();
    }
}

#[test]
fn joining_one_history_disconnects_a_node_from_the_other() {
    for seed in in_shard(0..60) {
        let mut c = two_histories(seed, |_| ());
        c.restart(E);
        let met = |c: &Cluster| c.is_connected(E, A) && c.is_connected(E, B);
        assert!(c.run_until(10 * SECOND, met));
        c.run_for(SECOND);
        let (deadline, peer) = (c.deadline(B, 5 * SECOND), node_id(E));
        let replace = AdminCommand::Replace { peer, deadline };
        assert_eq!(c.command(B, replace), Ok(()));
        c.until_follows(B, E);
        assert_stay_apart(&mut c, seed, &[(A, E), (E, A)]);
        c.conclude();
    }
}

#[test]
fn an_invalidated_node_connects_to_both_histories() {
    for seed in in_shard(0..60) {
        let mut c = forced_alone(seed);
        c.restart(B);
        c.restart(C);
        assert_stay_apart(&mut c, seed, &ALL);
        let (deadline, insists) = (c.deadline(B, SECOND), true);
        let invalidated = c.command(B, AdminCommand::Invalidate { deadline, insists });
        assert_eq!(invalidated, Ok(()));
        let met = |c: &Cluster| {
            [(A, B), (B, A), (B, C), (C, B)]
                .iter()
                .all(|&(n, p)| c.is_connected(n, p))
        };
        assert!(c.run_until(5 * SECOND, met), "{seed}");
        // When B goes down, A tries to reconnect as for any other peer.
        c.crash(B, KILL);
        let sought = |c: &Cluster| c.peer_view(A, B).connection == ConnectionState::Connecting;
        assert!(c.run_until(5 * SECOND, sought), "{seed}");
    }
}
