//! The owner of a write lease returns to a cluster that was restored from a snapshot (W3).

use replicator::write_lease::{Claim, ClaimRefusal};

use super::write_leases::{IF_FREE, attached};
use super::*;
use crate::model::disks::Disks;
use crate::model::writers::State;

const ROLLED_BACK: State = State::Refused(ClaimRefusal::RolledBack);
const NODES: [usize; 3] = [A, B, C];

fn stop_all(c: &mut Cluster) {
    c.run_for(SECOND);
    NODES.into_iter().for_each(|node| c.crash(node, KILL));
}

fn start_all(c: &mut Cluster) {
    NODES.into_iter().for_each(|node| c.restart(node));
    c.must_promote(A);
}

/// Stops all nodes, copies their disks, and promotes A again.
fn take_snapshot(c: &mut Cluster) -> [Disks; 3] {
    stop_all(c);
    let snapshot = NODES.map(|node| c.snapshot(node));
    start_all(c);
    snapshot
}

fn restore(c: &mut Cluster, snapshot: [Disks; 3]) {
    stop_all(c);
    c.forget_history();
    for (node, disks) in NODES.into_iter().zip(snapshot) {
        c.roll_back(node, disks);
    }
    start_all(c);
}

/// Writes to another volume, which leaves the lease alone, until the log is longer than the owner
/// knows it.
fn write_past_known_record(c: &mut Cluster, claim: Claim) {
    while c.nodes[A].view.committed <= c.writers.known[&claim].seq {
        c.must_write(A, 1, 0, 1);
    }
}

#[test]
fn a_restored_cluster_refuses_the_owner_even_after_it_has_written_past_the_known_record() {
    let (mut c, claim, _) = attached(1, Options::default());
    let snapshot = take_snapshot(&mut c);
    c.reconnect_and_write(A, claim);
    restore(&mut c, snapshot);
    assert_eq!(c.present(A, claim), ROLLED_BACK);
    write_past_known_record(&mut c, claim);
    // The log has a record with the very same id again.
    assert_eq!(c.nodes[A].view.epoch, c.writers.known[&claim].epoch);
    assert_eq!(c.present(A, claim), ROLLED_BACK);
    c.attach(A, IF_FREE);
}

#[test]
fn a_later_term_of_a_restored_cluster_notices_another_epoch_at_the_known_record() {
    let (mut c, claim, _) = attached(2, Options::default());
    let snapshot = take_snapshot(&mut c);
    take_snapshot(&mut c);
    c.reconnect_and_write(A, claim);
    restore(&mut c, snapshot);
    write_past_known_record(&mut c, claim);
    c.must_demote(A);
    c.must_promote(B);
    assert_eq!(c.present(B, claim), ROLLED_BACK);
}

#[test]
fn a_restore_that_loses_no_known_record_keeps_the_owner() {
    let (mut c, claim, _) = attached(3, Options::default());
    let snapshot = take_snapshot(&mut c);
    c.must_write(A, 1, 0, 1);
    restore(&mut c, snapshot);
    assert_eq!(c.present(A, claim), State::Open);
}

#[test]
fn a_term_reports_no_record_before_it_has_accepted_the_claim() {
    let (mut c, claim, _) = attached(4, Options::default());
    c.must_demote(A);
    let known = c.writers.known[&claim];
    c.must_promote(B);
    c.must_write(B, 1, 0, 1);
    assert_eq!(c.writers.known[&claim], known);
    let connection = c.reconnect_and_write(B, claim);
    assert!(c.writers.known[&claim] > known);
    c.hang_up_now(connection);
    c.reconnect_and_write(B, claim);
    c.conclude();
}
