//! The only member continues without votes (O1), until one of the endings of O2.

use replicator::view::Membership;

use super::forced_promotion::force_and_wait;
use super::*;

fn options() -> Options {
    Options {
        continues_alone: true,
        ..pair()
    }
}

fn stop(c: &mut Cluster, node: usize) {
    let id = c.shut_down(node);
    assert_eq!(c.answer(id, SECOND), Some(Ok(())));
    c.crash(node, KILL);
}

fn lose_witness_and_stop_standby(c: &mut Cluster) {
    c.isolate(W);
    c.run_for(4 * LEASE);
    stop(c, B);
}

/// Returns a pair in which A serves alone. B is stopped, and the witness has missed its drop.
fn alone(seed: u64) -> Cluster {
    let mut c = serving(seed, options());
    lose_witness_and_stop_standby(&mut c);
    assert_keeps_lease(&mut c, 75);
    c
}

/// Asserts that A has this share of a lease left at all times, and then commits a write.
fn assert_keeps_lease(c: &mut Cluster, percent: u64) {
    let is_short = |c: &Cluster| {
        let view = &c.nodes[A].view;
        !view.quorum || view.lease_until < c.deadline(A, LEASE * percent / 100)
    };
    assert!(!c.run_until(5 * LEASE, is_short), "{:?}", c.nodes[A].view);
    c.must_write(A, 0, 0, 8);
}

/// Asserts that the lease of A ends within `time`, and does not return.
fn assert_loses_lease(c: &mut Cluster, time: u64) {
    c.run_for(time);
    assert!(!c.nodes[A].view.quorum);
    assert!(!c.run_until(5 * LEASE, |c| c.nodes[A].view.quorum));
}

fn is_member(c: &Cluster) -> bool {
    c.peer_view(A, B).membership == Membership::Full
}

#[test]
fn the_term_outlasts_a_reboot_of_the_standby_without_the_witness() {
    let mut c = alone(1);
    let epoch = c.nodes[A].view.epoch;
    c.freeze(A, 3 * LEASE);
    c.run_for(3 * LEASE + MS);
    assert_keeps_lease(&mut c, 75);
    c.must_promote(A);
    c.restart(B);
    assert_keeps_lease(&mut c, 75);
    assert!(is_member(&c) && c.nodes[A].view.epoch == epoch);
    c.crash(A, POWER);
    c.heal();
    c.finish_on(B);
}

#[test]
fn the_survivor_of_a_failover_needs_the_witness_only_for_its_promotion() {
    let mut c = serving(2, options());
    c.crash(A, POWER);
    c.must_promote(B);
    c.crash(W, POWER);
    c.run_for(5 * LEASE);
    c.must_write(B, 0, 0, 8);
    c.conclude();
}

#[test]
fn the_standby_and_a_witness_that_missed_the_drop_neither_promote_nor_fence() {
    let mut c = alone(3);
    c.heal();
    c.isolate(A);
    c.restart(B);
    assert!(c.promote(B, 5 * SECOND).is_err());
    assert!(c.fence(W, A, 5 * SECOND).is_err());
    assert_keeps_lease(&mut c, 75);
    c.conclude();
}

#[test]
fn a_drop_that_is_not_committed_gives_no_exemption() {
    let drop_after_ms = 500;
    let mut c = serving(
        4,
        Options {
            drop_after_ms,
            ..options()
        },
    );
    c.isolate(A);
    c.write(A, 0, 0, 1);
    assert_loses_lease(&mut c, LEASE);
    assert!(c.nodes[A].view.changing);
    c.finish_on(B);
}

#[test]
fn a_standby_that_has_its_addition_is_promoted_only_after_the_own_lease() {
    let mut promoted = 0;
    for step in 0..8 {
        let mut c = alone(5);
        c.restart(B);
        assert!(c.run_until(5 * SECOND, is_member));
        c.run_for(step * 250 * US);
        c.heal();
        c.isolate(A);
        promoted += u32::from(c.promote(B, 5 * SECOND).is_ok());
        assert_loses_lease(&mut c, 0);
    }
    assert!(promoted > 0);
}

#[test]
fn an_addition_waits_for_an_own_lease_that_no_voter_knows_of() {
    let mut c = alone(6);
    for lease_ms in [10_000, 1000] {
        c.nodes[A].config.lease_ms = lease_ms;
        c.post(A, NodeEvent::Config);
        c.run_for(100 * MS);
    }
    c.heal();
    c.restart(B);
    assert!(c.run_until(20 * SECOND, |c| is_member(c) && !c.nodes[A].view.changing));
    c.isolate(A);
    c.finish_on(B);
}

#[test]
fn the_answers_of_a_far_witness_overtake_the_own_lease() {
    let mut c = alone(7);
    c.net.far.insert(W, LEASE / 6);
    c.heal();
    c.run_for(5 * LEASE);
    let (peer, deadline) = (node_id(B), c.deadline(A, 5 * SECOND));
    let id = c.admin(A, AdminCommand::Drop { peer, deadline });
    assert_keeps_lease(&mut c, 35);
    assert_eq!(c.answer(id, 0), Some(Ok(())));
}

#[test]
fn no_change_is_begun_that_the_voters_cannot_commit() {
    let mut c = serving(8, options());
    assert_eq!(c.drop_node(A, B), Ok(()));
    c.isolate(W);
    c.run_for(MS + LEASE / 5);
    assert!(is_no_quorum(&c.return_node(A, B)));
    assert_keeps_lease(&mut c, 75);
}

#[test]
fn a_restart_ends_the_exemption() {
    let mut c = alone(9);
    c.crash(A, POWER);
    c.heal();
    c.isolate(A);
    c.restart(B);
    assert_eq!(force_and_wait(&mut c, B), Ok(()));
    c.restart(A);
    assert!(is_no_quorum(&c.promote(A, 5 * SECOND)));
}

/// Forces B while A is cut off, and then lets A meet `messenger` for a moment.
fn learn_of_force_from(messenger: usize) {
    let mut c = alone(10);
    c.heal();
    c.isolate(A);
    c.restart(B);
    c.run_for(2 * SECOND);
    assert_eq!(force_and_wait(&mut c, B), Ok(()));
    // This is the price of the exemption: both hosts serve.
    assert_keeps_lease(&mut c, 75);
    c.heal_link(A, messenger);
    assert!(c.run_until(5 * SECOND, |c| c.peer_view(A, messenger).apart.is_some()));
    c.isolate(A);
    assert_loses_lease(&mut c, 0);
}

#[test]
fn a_fork_ends_the_own_lease_at_once() {
    learn_of_force_from(B);
}

#[test]
fn a_withheld_vote_ends_the_own_lease_at_once_and_for_good() {
    learn_of_force_from(W);
}

#[test]
fn a_fenced_primary_renews_no_lease_while_its_demotion_waits() {
    let mut c = alone(11);
    c.heal();
    c.run_for(3 * SECOND);
    c.nodes[A].io.hung_until[JOURNAL] = c.now + 10 * LEASE;
    c.begin_fence(W, A, 5 * SECOND);
    assert!(c.run_until(SECOND, |c| c.nodes[A].view.fenced));
    c.isolate(A);
    let end = c.deadline(A, LEASE);
    assert!(!c.run_until(3 * LEASE, |c| c.nodes[A].view.lease_until > end));
}

#[test]
fn a_higher_promise_ends_the_exemption() {
    let mut c = serving(12, options());
    c.crash(B, POWER);
    let old = c.snapshot(B);
    c.restart_and_catch_up(A, B);
    lose_witness_and_stop_standby(&mut c);
    // A restored standby has forgotten its drop, which no rule can prevent (S3).
    c.roll_back(B, old);
    c.stop_checking();
    c.heal();
    c.isolate(A);
    c.restart(B);
    c.must_promote(B);
    c.heal_link(A, W);
    assert!(c.run_until(5 * SECOND, |c| c.is_connected(A, W)));
    c.run_for(2 * LEASE);
    assert!(c.nodes[A].view.lease_until < c.deadline(A, 0));
}

#[test]
fn the_exemption_needs_the_setting_on_both_hosts() {
    for lacking in [A, B] {
        let mut c = Cluster::new(13, options());
        c.post(lacking, NodeEvent::ContinueAlone(false));
        c.run_for(SECOND);
        c.must_promote(A);
        c.until_caught_up(A);
        stop(&mut c, B);
        c.isolate(W);
        assert_loses_lease(&mut c, LEASE);
        c.heal();
        c.restart(B);
        c.post(B, NodeEvent::ContinueAlone(lacking != B));
        c.run_for(5 * SECOND);
        lose_witness_and_stop_standby(&mut c);
        assert!(is_member(&c));
    }
}

#[test]
fn a_reload_ends_the_exemption_but_begins_none_without_votes() {
    let mut c = alone(14);
    for is_wanted in [false, true] {
        c.post(A, NodeEvent::ContinueAlone(is_wanted));
        assert_loses_lease(&mut c, LEASE);
    }
    c.heal();
    c.run_for(3 * SECOND);
    c.isolate(A);
    assert_keeps_lease(&mut c, 75);
}

/// The planted bugs of the exemption, each with the scenario that finds it.
#[cfg(feature = "planted")]
pub(super) const BUGS: [(replicator::Bug, fn()); 9] = {
    use replicator::Bug::*;
    [
        (
            ExemptBeforeCommit,
            a_drop_that_is_not_committed_gives_no_exemption,
        ),
        (
            ExemptDuringAddition,
            a_standby_that_has_its_addition_is_promoted_only_after_the_own_lease,
        ),
        (
            AdditionWithinOwnLease,
            an_addition_waits_for_an_own_lease_that_no_voter_knows_of,
        ),
        (ExemptAfterRestart, a_restart_ends_the_exemption),
        (ExemptDespiteFork, a_fork_ends_the_own_lease_at_once),
        (
            ExemptDespiteWithheld,
            a_withheld_vote_ends_the_own_lease_at_once_and_for_good,
        ),
        (
            ExemptAgainWithoutVotes,
            a_withheld_vote_ends_the_own_lease_at_once_and_for_good,
        ),
        (
            ExemptDespiteFence,
            a_fenced_primary_renews_no_lease_while_its_demotion_waits,
        ),
        (ExemptDespitePromise, a_higher_promise_ends_the_exemption),
    ]
};

#[cfg(feature = "planted")]
#[test]
fn each_planted_bug_fails_its_scenario() {
    for (bug, scenario) in BUGS {
        replicator::plant(Some(bug));
        let result = std::panic::catch_unwind(scenario);
        replicator::plant(None);
        assert!(result.is_err(), "{bug:?}");
    }
}
