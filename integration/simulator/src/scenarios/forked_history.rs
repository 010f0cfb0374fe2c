//! Nodes with different histories stay apart (D2). Both sides report the fork, whichever detects it
//! first.

use replicator::view::Health;

use super::forced_promotion::{alone, forced, two_worlds, until_apart};
use super::*;

/// The links between the forced node A and the nodes of the old history, in both directions.
const ALL: [(usize, usize); 4] = [(A, B), (A, C), (B, A), (C, A)];

/// Asserts that in each pair the node shows its peer as StandAlone, and keeps doing so.
fn stay_apart(c: &mut Cluster, seed: u64, pairs: &[(usize, usize)]) {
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
fn who_hears_first_of_another_history_does_not_keep_that_from_the_other() {
    for (late, first) in [(A, B), (B, A)] {
        let mut c = alone(1);
        c.hold(first, late, REPORT);
        c.restart(B);
        c.until_snagged();
        until_apart(&mut c, first, late);
        c.reset(A, B);
        c.heal();
        stay_apart(&mut c, 1, &[(A, B), (B, A)]);
        c.conclude();
    }
}

#[test]
fn who_was_restarted_learns_again_who_has_another_history() {
    for seed in in_turn(0..60) {
        for node in [A, B] {
            let mut c = alone(seed);
            c.restart(B);
            c.restart(C);
            stay_apart(&mut c, seed, &ALL);
            c.crash(node, if seed % 2 == 0 { KILL } else { POWER });
            c.restart(node);
            stay_apart(&mut c, seed, &ALL);
            c.conclude();
        }
    }
}

#[test]
fn a_history_that_went_on_is_not_called_into_question_when_the_forced_node_is_met_again() {
    let mut c = alone(2);
    c.restart(B);
    c.restart(C);
    c.must_promote(B);
    stay_apart(&mut c, 2, &ALL);
    c.must_demote(B);
    c.crash(A, KILL);
    c.restart(A);
    stay_apart(&mut c, 2, &ALL);
    for node in [B, C] {
        assert_eq!(c.nodes[node].view.disk_state, DiskState::UpToDate);
    }
    c.conclude();
}

#[test]
fn a_witness_is_left_behind_like_any_other() {
    for seed in in_turn(0..60) {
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
        assert_eq!(forced(&mut c, A), Ok(()));
        c.restart(B);
        c.restart(C);
        stay_apart(&mut c, seed, &ALL);
        c.conclude();
    }
}

#[test]
fn who_was_dropped_by_the_others_is_known_to_have_another_history() {
    for seed in in_turn(0..60) {
        let mut c = alone(seed);
        c.isolate(A);
        c.restart(B);
        c.restart(C);
        c.must_promote(B);
        let (deadline, peer) = (c.deadline(B, 8 * SECOND), node_id(A));
        let drop = AdminCommand::Drop { peer, deadline };
        assert_eq!(c.command(B, drop), Ok(()));
        c.heal();
        stay_apart(&mut c, seed, &ALL);
        c.conclude();
    }
}

#[test]
fn two_that_were_forced_know_it_of_each_other() {
    for seed in in_turn(0..60) {
        let mut c = alone(seed);
        c.restart(B);
        c.isolate(A);
        c.run_for(4 * SECOND);
        assert_eq!(forced(&mut c, B), Ok(()));
        c.restart(C);
        c.heal();
        stay_apart(&mut c, seed, &ALL);
        stay_apart(&mut c, seed, &[(B, C), (C, B)]);
        c.conclude();
    }
}

#[test]
fn who_joins_one_history_leaves_those_of_the_other_that_it_had_met() {
    for seed in in_turn(0..60) {
        let mut c = two_worlds(seed, |_| ());
        c.restart(E);
        let met = |c: &Cluster| c.connected(E, A) && c.connected(E, B);
        assert!(c.run_until(10 * SECOND, met));
        c.run_for(SECOND);
        let (deadline, peer) = (c.deadline(B, 5 * SECOND), node_id(E));
        let replace = AdminCommand::Replace { peer, deadline };
        assert_eq!(c.command(B, replace), Ok(()));
        c.until_follows(B, E);
        stay_apart(&mut c, seed, &[(A, E), (E, A)]);
        c.conclude();
    }
}

#[test]
fn who_gave_its_data_up_is_met_again_by_all() {
    for seed in in_turn(0..60) {
        let mut c = alone(seed);
        c.restart(B);
        c.restart(C);
        stay_apart(&mut c, seed, &ALL);
        let (deadline, insists) = (c.deadline(B, SECOND), true);
        let given_up = c.command(B, AdminCommand::Invalidate { deadline, insists });
        assert_eq!(given_up, Ok(()));
        let met = |c: &Cluster| {
            [(A, B), (B, A), (B, C), (C, B)]
                .iter()
                .all(|&(n, p)| c.connected(n, p))
        };
        assert!(c.run_until(5 * SECOND, met), "{seed}");
        // When B goes down, A tries to reconnect as for any other peer.
        c.crash(B, KILL);
        let sought = |c: &Cluster| c.peer_view(A, B).connection == ConnectionState::Connecting;
        assert!(c.run_until(5 * SECOND, sought), "{seed}");
    }
}
