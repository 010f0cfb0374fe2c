//! Two data nodes and a witness whose vote must not count: after a forced promotion (D6), when it
//! runs twice (X1, X2), and when it remembers records that no data node has (X3).

use replicator::status::ailment::Ailment;
use replicator::view::votes::Votes;
use replicator::view::{Health, Membership};

use super::forced_promotion::force_and_wait;
use super::resync::fill_the_journal;
use super::*;
use crate::model::disk_queue::{META, STAGE};

const W: usize = C;

fn pair(seed: u64) -> Cluster {
    let options = Options {
        witnesses: 1,
        drop_after_ms: 1000,
        // `votes` returns the core's own node numbers.
        shuffled_numbers: false,
        ..of_nodes(2)
    };
    let mut c = serving(seed, options);
    c.must_write(A, 0, 3, 2);
    c
}

fn votes(c: &Cluster, node: usize) -> Votes {
    let replica = c.nodes[node].replica.as_ref().expect("the node runs");
    replica.diagnosis().votes
}

fn until_dropped(c: &mut Cluster) {
    let id = c.write(A, 0, 5, 2);
    assert_eq!(c.outcome(id, 20 * SECOND), Some(Outcome::Done));
    assert_eq!(c.peer_view(A, B).membership, Membership::Dropped);
}

/// Returns a pair in which A went on alone and lost power, and B was then forced.
fn forced_pair(seed: u64) -> Cluster {
    let mut c = pair(seed);
    c.crash(B, POWER);
    until_dropped(&mut c);
    c.crash(A, POWER);
    c.restart(B);
    assert_eq!(force_and_wait(&mut c, B), Ok(()));
    c
}

fn answer_of(c: &mut Cluster, id: u64) -> AdminResult {
    c.answer(id, 10 * SECOND).expect("an answer")
}

fn counts(c: &Cluster, node: usize) -> bool {
    let witness = c.peer_view(node, W);
    witness.membership == Membership::Full && witness.connection == ConnectionState::Connected
}

#[test]
fn the_old_host_and_the_witness_are_no_majority_after_a_forced_promotion() {
    for seed in in_shard(0..30) {
        let mut c = forced_pair(seed);
        assert!(c.nodes[W].withholds_vote(), "before the answer");
        assert_eq!(votes(&c, B).withheld[..], [(node_id(W), node_id(B))]);
        // The witness must remember the fork without the forced node.
        c.isolate(B);
        c.crash(W, POWER);
        c.restart(W);
        c.restart(A);
        assert!(is_no_quorum(&c.promote(A, 5 * SECOND)));
        assert!(!c.nodes[A].view.quorum && c.nodes[W].view.health == Health::Down);
        assert_eq!(votes(&c, A).withheld[..], [(node_id(W), node_id(B))]);
        c.must_write(B, 0, 7, 2);
        c.conclude();
    }
}

#[test]
fn a_forced_node_serves_only_after_a_slow_witness_has_stored_the_fork() {
    let mut c = pair(1);
    c.crash(A, POWER);
    c.run_for(2 * SECOND);
    c.nodes[W].io.hung_until[META] = c.now + 2 * SECOND;
    let id = c.force(B, 8 * SECOND);
    assert_eq!(c.answer(id, 1900 * MS), None);
    assert!(c.is_forked(B) && !c.nodes[B].view.serving);
    assert_eq!(answer_of(&mut c, id), Ok(()));
    assert!(c.nodes[W].withholds_vote());
}

#[test]
fn a_witness_that_never_confirms_does_not_prevent_a_forced_promotion() {
    let mut c = pair(2);
    c.crash(A, POWER);
    c.run_for(2 * SECOND);
    c.nodes[W].io.hung_until[META] = c.now + 60 * SECOND;
    assert_eq!(force_and_wait(&mut c, B), Ok(()));
    assert!(votes(&c, B).withheld.is_empty());
}

#[test]
fn an_old_primary_stops_when_its_witness_learns_of_the_fork() {
    let mut c = pair(3);
    c.isolate(B);
    until_dropped(&mut c);
    assert_eq!(force_and_wait(&mut c, B), Ok(()));
    c.heal_link(B, W);
    assert!(c.run_until(5 * SECOND, |c| !c.nodes[A].view.quorum));
    let id = c.write(A, 0, 9, 2);
    assert_eq!(c.outcome(id, 5 * SECOND), None);
    // The operator keeps the old history. That needs the forced node to stop first.
    let refused = c.restore_vote(W);
    assert!(is_other_primary(&answer_of(&mut c, refused)));
    c.must_demote(B);
    c.run_for(100 * MS);
    let restored = c.restore_vote(W);
    assert_eq!(answer_of(&mut c, restored), Ok(()));
    assert_eq!(c.outcome(id, 5 * SECOND), Some(Outcome::Done));
    // The same fork does not take the vote away again.
    c.crash(W, POWER);
    c.restart(W);
    c.run_for(3 * SECOND);
    assert!(!c.nodes[W].withholds_vote());
    c.must_write(A, 0, 9, 2);
    // B needs no vote, but it sees that A serves.
    c.heal();
    c.run_for(3 * SECOND);
    assert!(is_other_primary(&c.promote(B, 5 * SECOND)));
}

#[test]
fn the_vote_is_not_restored_for_a_history_that_no_host_has() {
    let mut c = forced_pair(5);
    c.restart(A);
    c.run_for(SECOND);
    assert_eq!(c.invalidate(A, true), Ok(()));
    c.must_demote(B);
    c.run_for(SECOND);
    let id = c.restore_vote(W);
    assert!(matches!(answer_of(&mut c, id), Err(AdminError::NoData(_))));
    assert!(c.nodes[W].withholds_vote());
}

#[test]
fn no_promotion_is_possible_while_the_witness_receives_heartbeats() {
    for seed in in_shard(0..30) {
        let mut c = pair(seed);
        c.cut_both(A, B);
        if seed % 2 == 0 {
            until_dropped(&mut c);
        }
        for refused in [force_and_wait(&mut c, B), c.promote(B, 5 * SECOND)] {
            let says_so = |why: &str| why.starts_with("ann is still Primary");
            assert!(
                matches!(&refused, Err(AdminError::OtherPrimary(why)) if says_so(&why.text)),
                "{seed}: {refused:?}"
            );
        }
        assert!(!c.is_forked(B));
        c.must_write(A, 0, 7, 2);
        c.crash(A, POWER);
        assert_eq!(force_and_wait(&mut c, B), Ok(()));
        c.conclude();
    }
}

#[test]
fn an_old_host_stays_outdated_without_the_forced_node() {
    // Two data nodes alone: A continued without B, so it needs no other vote.
    let mut c = serving(4, of_nodes(2));
    c.crash(B, POWER);
    c.run_for(4 * SECOND);
    let peer = node_id(B);
    assert_eq!(c.command(A, AdminCommand::ConfirmStopped { peer }), Ok(()));
    c.must_write(A, 0, 3, 2);
    c.crash(A, POWER);
    c.restart(B);
    assert_eq!(force_and_wait(&mut c, B), Ok(()));
    c.restart(A);
    c.run_for(SECOND);
    c.isolate(A);
    c.crash(A, POWER);
    c.restart(A);
    c.run_for(2 * SECOND);
    assert_eq!(c.nodes[A].view.disk_state, DiskState::Outdated);
    // A second forced promotion would add a Primary.
    c.heal();
    c.run_for(SECOND);
    assert!(is_other_primary(&force_and_wait(&mut c, A)));
}

#[test]
fn a_copied_witness_counts_again_only_after_replace() {
    for seed in in_shard(0..30) {
        let mut c = pair(seed);
        c.copy_witness(W, [A, B][usize::from(seed % 2 == 0)]);
        let is_out = |c: &Cluster| [A, B].map(|n| c.peer_view(n, W).membership);
        assert!(c.run_until(SECOND, |c| is_out(c) == [Membership::Out; 2]));
        c.must_write(A, 0, 5, 2);
        assert!(is_failure(&c.replace_node(A, W), "two copies"));
        let witness = c.nodes[W].config.nodes[usize::from(c.nodes[W].config.me.0)];
        assert!(advises(&c.return_node(A, W), NextStep::Replace(witness)));
        c.net.copies.clear();
        c.reset(W, A);
        c.reset(W, B);
        c.run_for(SECOND);
        assert!(!counts(&c, A));
        assert_eq!(c.replace_node(A, W), Ok(()));
        c.run_for(SECOND);
        assert!(counts(&c, A) && counts(&c, B));
        c.crash(A, POWER);
        c.finish_on(B);
    }
}

#[test]
fn a_copied_witness_is_distrusted_durably_without_a_primary() {
    let mut c = pair(5);
    c.must_demote(A);
    c.copy_witness(W, B);
    c.run_for(SECOND);
    c.cut_both(A, B);
    for node in [A, B] {
        c.crash(node, POWER);
        c.restart(node);
        assert!(is_no_quorum(&c.promote(node, 3 * SECOND)));
    }
    c.heal();
    c.finish_on(A);
}

#[test]
fn a_host_without_a_vote_that_reaches_a_copy_does_not_stop_the_primary() {
    let mut c = pair(8);
    c.crash(B, POWER);
    until_dropped(&mut c);
    c.wipe(B);
    c.copy_witness(W, B);
    c.restart(B);
    c.run_for(4 * SECOND);
    assert!(votes(&c, A).copied.is_some() && counts(&c, A));
    c.must_write(A, 0, 5, 2);
    // Once both hosts vote, the copies are a danger.
    assert_eq!(c.replace_node(A, B), Ok(()));
    assert!(c.run_until(SECOND, |c| c.peer_view(A, W).membership == Membership::Out));
    c.must_write(A, 0, 7, 2);
}

#[test]
fn writes_go_on_while_the_host_that_has_found_a_copy_is_in_a_resync() {
    let mut c = pair(9);
    c.crash(B, POWER);
    until_dropped(&mut c);
    fill_the_journal(&mut c, A);
    c.copy_witness(W, B);
    c.restart(B);
    c.nodes[B].io.hung_until[STAGE] = c.now + 3 * SECOND;
    assert!(c.run_until(SECOND, |c| votes(c, A).distrusted.is_some()));
    c.run_for(500 * MS);
    let id = c.write(A, 0, 5, 2);
    assert_eq!(c.outcome(id, SECOND), Some(Outcome::Done));
    assert!(c.run_until(20 * SECOND, |c| c.peer_view(A, W).membership
        == Membership::Out));
}

#[test]
fn a_stopped_copy_is_forgotten_in_any_order_of_the_sessions() {
    for seed in in_shard(0..60) {
        let mut c = pair(seed);
        c.copy_witness(W, B);
        assert!(c.run_until(SECOND, |c| c.peer_view(A, W).membership == Membership::Out));
        c.net.copies.clear();
        c.net.slow.insert((W, A), 100);
        c.reset(W, B);
        c.run_for(2 * SECOND);
        assert_eq!([A, B].map(|n| votes(&c, n).copied), [None; 2], "{seed}");
    }
}

#[test]
fn a_third_host_learns_of_a_fork_while_it_follows_a_demoted_primary() {
    let mut c = serving(10, of_nodes(3));
    c.must_write(A, 0, 3, 2);
    c.must_demote(A);
    assert_eq!(force_and_wait(&mut c, B), Ok(()));
    c.run_for(SECOND);
    assert_eq!(c.nodes[C].view.disk_state, DiskState::Outdated);
}

#[test]
fn a_restarted_witness_is_no_copy() {
    for seed in in_shard(0..30) {
        let mut c = pair(seed);
        // A keeps its connection to the former process, while B reaches the new one.
        c.cut_both(A, W);
        c.crash(W, POWER);
        c.restart(W);
        c.run_for(2 * SECOND);
        c.heal();
        c.run_for(4 * SECOND);
        assert!(counts(&c, A) && counts(&c, B));
    }
}

/// Returns a pair whose hosts are both back at an earlier state, while the witness is not.
fn rolled_back_pair(seed: u64, restarts_witness: bool) -> Cluster {
    let mut c = pair(seed);
    c.run_for(SECOND);
    let snapshots = [A, B].map(|node| {
        c.crash(node, POWER);
        c.snapshot(node)
    });
    for node in [A, B] {
        c.restart(node);
    }
    c.must_promote(B);
    c.must_write(B, 0, 7, 2);
    c.reset(A, W);
    c.reset(B, W);
    c.run_for(SECOND);
    c.stop_checking();
    for (node, snapshot) in [A, B].into_iter().zip(snapshots) {
        c.crash(node, POWER);
        c.roll_back(node, snapshot);
    }
    if restarts_witness {
        c.crash(W, POWER);
        c.restart(W);
    }
    c.restart(A);
    c.run_for(2 * SECOND);
    c
}

#[test]
fn both_hosts_together_can_overrule_a_witness_that_is_ahead() {
    for seed in in_shard(0..30) {
        let mut c = rolled_back_pair(seed, seed % 2 == 0);
        let alone = c.overrule_witness(A);
        assert!(is_no_quorum(&answer_of(&mut c, alone)));
        c.restart(B);
        c.run_for(2 * SECOND);
        // A restarted witness has forgotten the logs' ends, and remembers only its config.
        assert!(seed % 2 == 0 || c.promote(A, 3 * SECOND).is_err(), "{seed}");
        let ahead = votes(&c, B).ahead.expect("the witness is ahead");
        assert!(ahead.remembered > ahead.kept);
        let together = c.overrule_witness(B);
        assert_eq!(answer_of(&mut c, together), Ok(()));
        c.must_promote(A);
        c.run_for(SECOND);
        assert_eq!(c.replace_node(A, W), Ok(()));
        c.run_for(SECOND);
        assert!(
            (0..3).all(|n| c.nodes[n].view.health == Health::Ok),
            "{seed}"
        );
        c.crash(A, POWER);
        c.must_promote(B);
    }
}

#[test]
fn an_overruling_lasts_if_only_the_secondary_has_seen_the_copies_epochs() {
    let mut c = pair(11);
    c.run_for(SECOND);
    c.crash(W, POWER);
    let snapshots = [A, B].map(|node| {
        c.crash(node, POWER);
        c.snapshot(node)
    });
    c.restart(A);
    c.restart(B);
    for _ in 0..5 {
        c.must_promote(A);
        c.must_demote(A);
    }
    // The witness meets only the copy of B, and promises nothing.
    c.crash(A, POWER);
    c.restart(W);
    c.run_for(SECOND);
    c.stop_checking();
    c.crash(B, POWER);
    for (node, snapshot) in [A, B].into_iter().zip(snapshots) {
        c.roll_back(node, snapshot);
    }
    c.restart(A);
    c.must_promote(A);
    c.restart(B);
    c.run_for(2 * SECOND);
    let id = c.overrule_witness(B);
    assert_eq!(answer_of(&mut c, id), Ok(()));
    c.run_for(3 * SECOND);
    assert_eq!(c.replace_node(A, W), Ok(()));
    c.run_for(SECOND);
    assert!((0..3).all(|n| c.nodes[n].view.health == Health::Ok));
}

#[test]
fn writes_that_a_restored_witness_has_forgotten_are_never_overwritten() {
    for wraps_journal in [false, true] {
        let mut c = pair(12);
        c.run_for(SECOND);
        c.crash(W, POWER);
        let snapshot = c.snapshot(W);
        c.restart(W);
        c.crash(B, POWER);
        until_dropped(&mut c);
        c.run_for(10 * SECOND);
        c.stop_checking();
        c.crash(A, POWER);
        c.crash(W, POWER);
        c.roll_back(W, snapshot);
        c.restart(W);
        c.restart(B);
        c.must_promote(B);
        c.must_write(B, 0, 9, 2);
        if wraps_journal {
            fill_the_journal(&mut c, B);
        }
        let applied = |c: &Cluster| c.nodes[A].superblock().expect("intact").applied.id;
        let before = applied(&c);
        c.restart(A);
        c.run_for(10 * SECOND);
        let replica = c.nodes[A].replica.as_ref().expect("the node runs");
        let ailment = replica.diagnosis().ailment;
        assert_eq!(ailment, Some(Ailment::Conflict), "{wraps_journal}");
        assert_eq!(applied(&c), before, "{wraps_journal}");
    }
}

#[test]
fn a_witness_cannot_be_overruled_in_a_healthy_pair() {
    let mut c = pair(6);
    for node in [A, B, W] {
        let id = c.overrule_witness(node);
        assert!(matches!(answer_of(&mut c, id), Err(AdminError::Failed(_))));
    }
    assert!(counts(&c, A));
}

#[test]
fn a_rollback_that_the_other_host_has_seen_is_not_given_up() {
    let mut c = pair(7);
    c.crash(B, POWER);
    let snapshot = c.snapshot(B);
    c.restart_and_catch_up(A, B);
    c.must_write(A, 0, 7, 2);
    c.must_demote(A);
    c.reset(B, W);
    c.run_for(SECOND);
    c.crash(B, POWER);
    c.roll_back(B, snapshot);
    c.restart(B);
    c.run_for(2 * SECOND);
    assert_eq!(votes(&c, B).ahead, None);
    let cautions = c.nodes[B].superblock().expect("intact").cautions;
    assert!(!cautions.is_rollback_unconfirmed && c.nodes[B].view.health == Health::Down);
    c.finish_on(A);
}
