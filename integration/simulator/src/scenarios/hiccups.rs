//! An answered heartbeat counts until the lease rules end it, whatever happens to the connection or
//! to the voter's process (L1, L2).

use replicator::OnNoQuorum;

use super::*;

/// Runs for `time`, and asserts that A always has a quarter of its lease left. With less,
/// `auto-failover` stops the service.
fn assert_keeps_lease(c: &mut Cluster, time: u64) {
    let is_short = |c: &Cluster| {
        let view = &c.nodes[A].view;
        !view.quorum || view.lease_until < c.deadline(A, LEASE / 4)
    };
    assert!(!c.run_until(time, is_short), "{:?}", c.nodes[A].view);
}

#[test]
fn a_reset_of_all_connections_costs_neither_the_lease_nor_a_request() {
    for options in [of_nodes(3), of_nodes(2), pair()] {
        let on_no_quorum = OnNoQuorum::IoError;
        let mut c = serving(
            1,
            Options {
                on_no_quorum,
                ..options
            },
        );
        for peer in 1..c.nodes.len() {
            c.reset(A, peer);
        }
        assert_keeps_lease(&mut c, 6 * MS);
        assert!(!c.is_connected(A, B));
        c.isolate(A);
        let (write, read) = (c.write(A, 0, 0, 1), c.read(A, 0, 9, 1));
        assert_eq!(c.outcome(read, 10 * MS), Some(Outcome::Done));
        assert_keeps_lease(&mut c, 400 * MS);
        c.heal();
        assert_keeps_lease(&mut c, 2 * LEASE);
        assert_eq!(c.outcome(write, 0), Some(Outcome::Done));
        c.conclude();
    }
}

#[test]
fn the_witness_may_restart_while_a_host_is_off() {
    let mut c = serving(2, pair());
    c.crash(B, POWER);
    c.must_write(A, 0, 0, 1);
    c.crash(W, KILL);
    let write = c.write(A, 0, 1, 1);
    assert_keeps_lease(&mut c, 400 * MS);
    assert_eq!(c.outcome(write, 0), Some(Outcome::Done));
    c.restart(W);
    assert_keeps_lease(&mut c, 2 * LEASE);
    c.conclude();
}

#[test]
fn restarted_voters_promote_nobody_before_the_lease_that_they_supported_is_over() {
    let mut c = serving(3, pair());
    for node in [B, W] {
        c.crash(node, KILL);
    }
    c.run_for(6 * MS);
    c.isolate(A);
    for node in [B, W] {
        c.restart(node);
    }
    c.begin_promote(B, 5 * SECOND);
    assert_keeps_lease(&mut c, 400 * MS);
    assert!(c.run_until(LEASE, |c| !c.nodes[A].view.quorum));
    assert!(!c.nodes[B].view.serving);
    c.finish_on(B);
}

#[test]
fn a_wiped_witness_does_not_renew_the_support_of_its_former_incarnation() {
    let mut c = serving(4, pair());
    c.crash(B, POWER);
    c.must_write(A, 0, 0, 1);
    c.crash(W, KILL);
    c.wipe(W);
    c.restart(W);
    assert!(c.run_until(LEASE, |c| !c.nodes[A].view.quorum));
    assert!(!c.run_until(3 * LEASE, |c| c.nodes[A].view.quorum));
    assert!(c.is_connected(A, W));
}

#[test]
fn a_primary_keeps_its_lease_while_it_moves_to_a_higher_epoch() {
    let mut c = serving(5, of_nodes(3));
    // C takes an epoch while A is cut off, and its requests for promises are lost.
    c.isolate(A);
    c.hold(C, B, PROMISE);
    c.begin_promote(C, 5 * SECOND);
    c.until_intercepted();
    c.crash(C, POWER);
    c.heal_link(A, B);
    c.run_for(4 * LEASE);
    let epoch = c.nodes[A].view.epoch;
    c.heal();
    c.restart(C);
    assert_keeps_lease(&mut c, 3 * LEASE);
    assert!(c.nodes[A].view.epoch > epoch);
    c.conclude();
}

#[test]
fn a_primary_without_peers_is_forced_although_its_lease_still_runs() {
    let mut c = serving(6, of_nodes(3));
    for node in [B, C] {
        c.crash(node, KILL);
    }
    assert_keeps_lease(&mut c, 10 * MS);
    let force = c.force(A, 5 * SECOND);
    assert_eq!(c.answer(force, 5 * SECOND), Some(Ok(())));
    c.run_for(2 * LEASE);
    c.must_write(A, 0, 0, 1);
}
