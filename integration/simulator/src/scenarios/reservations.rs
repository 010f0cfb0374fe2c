//! Reservations (R1 to R6): no other node is promoted while the Primary replaces its process.

use super::write_leases::attached;
use super::*;

const RESERVED_MS: u32 = 8000;
const RESERVED: u64 = RESERVED_MS as u64 * MS;

impl Cluster {
    fn reserve(&mut self, node: usize) -> AdminResult {
        let id = self.begin_reserve(node, RESERVED_MS);
        self.await_result(id)
    }

    /// Demotes and drains a Primary, ends its process, and reports that to the other nodes.
    fn stop_cleanly(&mut self, node: usize) {
        let (peer, epoch) = (node_id(node), self.nodes[node].view.epoch);
        self.must_demote(node);
        assert_eq!(self.command(node, AdminCommand::Drain), Ok(()));
        self.crash(node, KILL);
        for other in (0..self.nodes.len()).filter(|&n| n != node) {
            self.admin(other, AdminCommand::TermEnded { peer, epoch });
        }
    }

    /// Promotes a node as soon as the voters allow it, and returns the time that this took.
    fn time_promotion(&mut self, node: usize) -> u64 {
        let began = self.now;
        while self.promote(node, LEASE).is_err() {
            assert!(
                self.now < began + 3 * RESERVED,
                "node {node} is never promoted"
            );
            self.run_for(10 * MS);
        }
        self.now - began
    }
}

/// Returns a cluster in which A is Primary and all voters have its reservation.
fn reserved(seed: u64, options: Options) -> Cluster {
    let mut c = serving(seed, options);
    assert_eq!(c.reserve(A), Ok(()));
    c.run_for(50 * MS);
    c
}

#[test]
fn the_holder_returns_after_several_leases_and_its_owner_reconnects() {
    let (mut c, claim, _) = attached(1, Options::default());
    assert_eq!(c.reserve(A), Ok(()));
    c.stop_cleanly(A);
    assert!(c.promote(B, 3 * LEASE).is_err());
    c.run_for(LEASE);
    c.restart(A);
    assert!(c.time_promotion(A) < LEASE / 2);
    c.release_reservation(A);
    c.reconnect_and_write(A, claim);
    c.finish_on(A);
}

#[test]
fn a_reservation_runs_out_if_the_holder_never_returns() {
    let mut c = reserved(3, Options::default());
    c.stop_cleanly(A);
    let waited = c.time_promotion(B);
    assert!(
        (RESERVED - LEASE / 2..RESERVED + LEASE).contains(&waited),
        "{waited}"
    );
    c.finish_on(B);
}

#[test]
fn voters_and_witnesses_keep_a_reservation_across_a_power_cut() {
    let with_witness = Options {
        witnesses: 1,
        drop_after_ms: 500,
        ..of_nodes(2)
    };
    for options in [Options::default(), with_witness] {
        // B misses the request, so only the third node keeps it from being promoted.
        let mut c = serving(4, options);
        c.cut_both(A, B);
        assert_eq!(c.reserve(A), Ok(()));
        c.crash(A, POWER);
        c.crash(C, POWER);
        c.restart(C);
        assert!(c.time_promotion(B) >= RESERVED);
        c.finish_on(B);
    }
}

#[test]
fn a_reservation_needs_a_majority_and_a_failed_one_is_released() {
    let mut c = serving(5, of_nodes(5));
    [C, D, E].into_iter().for_each(|node| c.isolate(node));
    assert!(is_no_quorum(&c.reserve(A)));
    c.heal();
    c.run_for(LEASE);
    c.crash(A, POWER);
    assert!(c.time_promotion(B) < 2 * LEASE);
    c.finish_on(B);
}

#[test]
fn a_fence_overrides_a_reservation() {
    let mut c = reserved(6, Options::default());
    let began = c.now;
    c.stop_cleanly(A);
    assert_eq!(c.fence(B, A, 3 * LEASE), Ok(()));
    c.must_promote(B);
    assert!(c.now - began < 3 * LEASE);
    c.restart(A);
    assert!(c.promote(A, 2 * LEASE).is_err());
    c.finish_on(B);
}

#[test]
fn a_confirmed_stop_overrides_a_reservation() {
    let mut c = reserved(7, of_nodes(2));
    c.run_for(LEASE);
    c.crash(A, KILL);
    c.run_for(2 * LEASE);
    let peer = node_id(A);
    assert_eq!(c.command(B, AdminCommand::ConfirmStopped { peer }), Ok(()));
    assert!(c.time_promotion(B) < LEASE);
    c.conclude();
}

#[test]
fn voters_wait_one_lease_after_the_release_of_a_new_process() {
    let mut c = reserved(8, Options::default());
    c.stop_cleanly(A);
    c.restart(A);
    c.run_for(2 * LEASE);
    c.release_reservation(A);
    let waited = c.time_promotion(B);
    assert!((LEASE..2 * LEASE).contains(&waited), "{waited}");
    c.finish_on(B);
}

#[test]
fn a_reservation_outlasts_the_promotion_of_its_holder() {
    let mut c = reserved(9, Options::default());
    c.stop_cleanly(A);
    c.restart(A);
    c.must_promote(A);
    c.crash(A, KILL);
    assert!(c.time_promotion(B) > RESERVED / 2);
    c.finish_on(B);
}

#[test]
fn a_voter_that_missed_the_release_learns_of_it_when_it_reconnects() {
    let mut c = reserved(10, Options::default());
    c.crash(C, POWER);
    c.release_reservation(A);
    c.restart_and_catch_up(A, C);
    c.run_for(LEASE / 10);
    c.crash(A, POWER);
    assert!(c.time_promotion(B) < 2 * LEASE);
    c.finish_on(B);
}

#[test]
fn a_late_release_spares_a_newer_reservation() {
    let mut c = reserved(11, Options::default());
    c.release_reservation(A);
    assert_eq!(c.reserve(A), Ok(()));
    c.run_for(50 * MS);
    assert!(c.repeat_release(A, B) && c.repeat_release(A, C));
    c.stop_cleanly(A);
    assert!(c.time_promotion(B) > RESERVED - LEASE);
    c.finish_on(B);
}

#[test]
fn the_voters_change_only_after_the_reservation() {
    let mut c = reserved(12, Options::default());
    let (peer, deadline) = (node_id(C), c.deadline(A, LEASE));
    assert!(c.command(A, AdminCommand::Drop { peer, deadline }).is_err());
    c.release_reservation(A);
    c.run_for(2 * LEASE);
    assert_eq!(c.drop_node(A, C), Ok(()));
    c.finish_on(A);
}

#[test]
fn only_the_primary_reserves_and_only_for_a_bounded_time() {
    let mut c = serving(13, Options::default());
    assert!(c.reserve(B).is_err());
    let id = c.begin_reserve(A, 120_001);
    assert!(is_failure(&c.await_result(id), "120000 ms"));
    assert_eq!(c.reserve(A), Ok(()));
    c.finish_on(A);
}
