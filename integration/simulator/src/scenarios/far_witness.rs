//! A ballot waits for the answers that it needs from a far or slow witness, and not for those of a
//! hung peer (T7).

use super::*;
use crate::model::disk_queue::STORE;

/// The lease in milliseconds, the round trip to the witness, and the time of each of its syncs.
const WITNESSES: [(u32, u64, u64); 6] = [
    (200, 66 * MS, 3 * SECOND),
    (1000, 0, 5 * SECOND),
    (3000, SECOND, 0),
    (3000, SECOND, 2 * SECOND),
    (15_000, 5 * SECOND, 0),
    (60_000, 20 * SECOND, SECOND),
];

/// Returns a pair whose first promotion is done, and a time in which any command must succeed.
fn far_pair((lease_ms, round_trip, sync): (u32, u64, u64)) -> (Cluster, u64) {
    let mut c = Cluster::new(1, Options { lease_ms, ..pair() });
    c.net.far.insert(W, round_trip / 2);
    c.nodes[W].io.device.latency_ns = sync;
    c.run_for(SECOND + round_trip);
    // A promise and a config take two syncs each. There is no time to store a second promise.
    let time = 2 * u64::from(lease_ms) * MS + 5 * round_trip + 5 * sync + SECOND;
    let promotion = c.begin_promote(A, time);
    assert_eq!(c.answer(promotion, time), Some(Ok(())));
    assert!(c.run_until(time, |c| c.fed(A)));
    c.run_for(time);
    c.must_write(A, 0, 0, 4);
    (c, time)
}

fn assert_writes(c: &mut Cluster, node: usize, time: u64) {
    let write = c.write(node, 0, 4, 4);
    assert_eq!(c.outcome(write, time), Some(Outcome::Done));
}

#[test]
fn a_far_or_slow_witness_gives_a_first_promotion_and_a_failover() {
    for (witness, power) in WITNESSES.into_iter().flat_map(|w| [(w, POWER), (w, KILL)]) {
        let (mut c, time) = far_pair(witness);
        c.crash(A, power);
        let promotion = c.begin_promote(B, time);
        assert_eq!(c.answer(promotion, time), Some(Ok(())), "{witness:?}");
        assert_writes(&mut c, B, SECOND);
        assert_eq!(c.nodes[B].view.epoch.0, 2, "{witness:?}");
    }
}

#[test]
fn a_far_or_slow_witness_gives_a_drop() {
    for witness in WITNESSES {
        let (mut c, time) = far_pair(witness);
        c.crash(B, POWER);
        assert_writes(&mut c, A, 3 * SECOND + time);
    }
}

#[test]
fn a_far_or_slow_witness_gives_a_fence_and_a_failover() {
    for witness in WITNESSES {
        let (mut c, time) = far_pair(witness);
        c.crash(A, POWER);
        let deadline = c.deadline(B, 2 * time);
        let failover = c.admin(B, AdminCommand::Failover { deadline });
        assert_eq!(c.answer(failover, 2 * time), Some(Ok(())), "{witness:?}");
        assert_writes(&mut c, B, SECOND);
    }
}

#[test]
fn a_slow_witness_is_waited_for_although_a_stopping_host_refuses() {
    let (mut c, _) = far_pair((1000, 0, 2 * SECOND));
    // The drain of A never ends, so A stays connected.
    c.nodes[A].io.hung_until[STORE] = u64::MAX;
    c.shut_down(A);
    assert!(c.run_until(SECOND, |c| c.nodes[B].view.primary.is_none()));
    assert_eq!(c.promote(B, 20 * SECOND), Ok(()));
    assert!(c.is_connected(B, A));
}

#[test]
fn a_primary_moves_to_a_higher_epoch_with_the_vote_of_a_slow_witness() {
    let lease_ms = 200;
    let mut c = serving(4, Options { lease_ms, ..pair() });
    c.crash(B, POWER);
    c.must_write(A, 0, 0, 1);
    // A promotion without a lease takes an epoch, and times out before the witness has stored it.
    c.nodes[W].io.device.latency_ns = 3 * SECOND;
    c.isolate(A);
    c.run_for(SECOND);
    let short = c.begin_promote(A, SECOND);
    c.heal();
    assert!(c.answer(short, 2 * SECOND).is_some());
    let has_moved = |c: &Cluster| c.nodes[A].view.serving && c.nodes[A].view.epoch.0 > 1;
    assert!(c.run_until(30 * SECOND, has_moved));
    c.must_write(A, 0, 0, 1);
}

#[test]
fn each_operator_of_a_promotion_is_answered_at_their_own_deadline() {
    let mut c = serving(5, pair());
    c.nodes[W].io.device.latency_ns = 2 * SECOND;
    c.crash(A, KILL);
    let patient = c.begin_promote(B, 60 * SECOND);
    let short = c.begin_promote(B, 2 * SECOND);
    assert!(c.answer(short, 2100 * MS).is_some_and(|r| is_no_quorum(&r)));
    assert_eq!(c.answer(patient, 10 * SECOND), Some(Ok(())));
}

#[test]
fn a_forced_promotion_is_refused_while_a_far_witness_hears_the_primary() {
    let (mut c, time) = far_pair((3000, SECOND, 0));
    c.cut_both(A, B);
    c.run_for(time);
    let force = c.force(B, time);
    assert!(c.answer(force, time).is_some_and(|r| is_other_primary(&r)));
}

#[test]
fn a_hung_primary_delays_a_failover_by_less_than_half_a_second() {
    for (options, delay) in [(of_nodes(3), 100 * MS), (pair(), 500 * MS)] {
        let lease_ms = 10_000;
        let mut c = serving(
            2,
            Options {
                lease_ms,
                ..options
            },
        );
        c.freeze(A, 60 * SECOND);
        assert_eq!(c.promote(B, 10_100 * MS + delay), Ok(()));
        assert!(c.is_connected(B, A));
    }
}

#[test]
fn a_promotion_drops_a_member_that_is_lost_after_its_grant() {
    for (power, time) in [(KILL, 500 * MS), (POWER, 4 * SECOND)] {
        let mut c = serving(3, pair());
        c.must_demote(A);
        c.hold(B, A, APPEND);
        let promotion = c.begin_promote(B, 30 * SECOND);
        c.until_intercepted();
        c.heal();
        c.crash(A, power);
        assert_eq!(c.answer(promotion, time), Some(Ok(())));
        c.finish_on(B);
    }
}
