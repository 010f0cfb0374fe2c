//! A node that stops cleanly has the Primary drop it first, so that no write waits for it (M7).

use replicator::view::Membership;

use super::*;
use crate::model::disk_queue::{META, STORE};

/// The longest time that a write may take around a clean stop.
const PAUSE: u64 = 50 * MS;

/// Writes on `primary` until the command `id` is answered. No write may take longer than [`PAUSE`].
fn write_until_answered(c: &mut Cluster, primary: usize, id: u64) {
    let deadline = c.now + 500 * MS;
    while !c.admin_results.contains_key(&id) {
        assert!(c.now < deadline, "the node does not stop");
        assert_writes_at_once(c, primary);
    }
    assert_eq!(c.admin_results[&id], Ok(()));
}

fn assert_writes_at_once(c: &mut Cluster, primary: usize) {
    let write = c.write(primary, 0, 0, 1);
    assert_eq!(c.outcome(write, PAUSE), Some(Outcome::Done));
}

/// Stops `node` cleanly, and asserts that this takes less than `time`.
fn stop_within(c: &mut Cluster, node: usize, time: u64) {
    let stop = c.shut_down(node);
    assert_eq!(c.answer(stop, time), Some(Ok(())));
    c.crash(node, KILL);
}

#[test]
fn no_write_waits_for_a_secondary_that_stops_cleanly() {
    for (distance, sync) in [(0, 0), (150 * MS, 2 * SECOND)] {
        let mut c = serving(1, pair());
        c.net.far.insert(W, distance);
        c.nodes[W].io.device.latency_ns = sync;
        let stop = c.shut_down(B);
        write_until_answered(&mut c, A, stop);
        c.crash(B, KILL);
        assert_writes_at_once(&mut c, A);
        assert_eq!(c.peer_view(A, B).membership, Membership::Dropped);
        c.restart_and_catch_up(A, B);
        // B has kept its vote, and is a member again.
        c.crash(A, POWER);
        assert_eq!(c.promote(B, 30 * SECOND), Ok(()));
        c.read_all(B);
    }
}

#[test]
fn a_node_is_not_readmitted_while_it_is_stopping() {
    let mut c = serving(2, pair());
    c.must_write(A, 0, 0, 8);
    c.nodes[B].io.hung_until[STORE] = c.now + 5 * SECOND;
    c.shut_down(B);
    let is_member = |c: &Cluster| c.peer_view(A, B).membership == Membership::Full;
    assert!(c.run_until(PAUSE, |c| !is_member(c)));
    assert!(!c.run_until(2 * SECOND, is_member));
    c.reset(A, B);
    assert!(!c.run_until(2 * SECOND, is_member));
    assert!(c.is_connected(A, B));
    assert_writes_at_once(&mut c, A);
    c.conclude();
}

#[test]
fn a_node_that_stops_while_it_returns_pauses_no_write() {
    for after in 0..40 {
        let mut c = serving(3, pair());
        stop_within(&mut c, B, SECOND);
        c.restart(B);
        assert!(c.run_until(SECOND, |c| c.nodes[B].view.primary.is_some()));
        c.run_for(after * 250 * US);
        let stop = c.shut_down(B);
        write_until_answered(&mut c, A, stop);
        c.crash(B, KILL);
        assert_writes_at_once(&mut c, A);
    }
}

#[test]
fn a_stopping_node_stays_a_member_if_a_drop_has_no_use_or_is_forbidden() {
    let with = |options, drop_after_ms| Options {
        drop_after_ms,
        ..options
    };
    for options in [
        with(of_nodes(3), 3000),
        with(of_nodes(2), 3000),
        with(pair(), 0),
    ] {
        let mut c = serving(4, options);
        stop_within(&mut c, B, PAUSE);
        c.run_for(SECOND);
        assert_eq!(c.peer_view(A, B).membership, Membership::Full);
    }
    // The policy of the Primary decides.
    let mut c = serving(4, pair());
    c.nodes[A].config.drop_after_ms = 0;
    c.post(A, NodeEvent::Config);
    stop_within(&mut c, B, PAUSE);
    assert_eq!(c.peer_view(A, B).membership, Membership::Full);
}

#[test]
fn without_the_witness_a_stopping_node_stays_a_member_and_can_take_over_later() {
    for (power, absence) in [(KILL, 10 * MS), (POWER, LEASE)] {
        let mut c = serving(5, pair());
        c.must_write(A, 0, 0, 8);
        c.crash(W, power);
        c.run_for(absence);
        stop_within(&mut c, B, PAUSE);
        c.crash(A, POWER);
        c.restart(B);
        c.restart(W);
        c.finish_on(B);
    }
}

#[test]
fn a_stop_is_bounded_if_the_primary_does_not_answer() {
    let lease_ms = 10_000;
    let mut c = serving(6, Options { lease_ms, ..pair() });
    c.freeze(A, 60 * SECOND);
    stop_within(&mut c, B, 3 * SECOND + PAUSE);

    let mut c = serving(6, Options { lease_ms, ..pair() });
    c.nodes[A].io.hung_until[META] = u64::MAX;
    stop_within(&mut c, B, 3 * SECOND + PAUSE);
}

#[test]
fn the_successor_serves_at_once_whenever_the_former_primary_stops() {
    // The stop comes before, in and after the successor's promotion.
    for after in 0..40 {
        let mut c = serving(8, pair());
        c.must_write(A, 0, 0, 8);
        c.must_demote(A);
        let promotion = c.begin_promote(B, 30 * SECOND);
        c.run_for(after * 200 * US);
        stop_within(&mut c, A, 2 * PAUSE);
        assert_eq!(c.answer(promotion, 200 * MS), Some(Ok(())), "{after}");
        assert_writes_at_once(&mut c, B);
    }
}

#[test]
fn both_hosts_may_stop_at_the_same_time() {
    let mut c = serving(9, pair());
    c.must_write(A, 0, 0, 8);
    for stop in [c.shut_down(A), c.shut_down(B)] {
        assert_eq!(c.answer(stop, 2 * PAUSE), Some(Ok(())));
    }
    for node in [A, B] {
        c.crash(node, KILL);
    }
    c.restart(B);
    c.finish_on(B);
}
