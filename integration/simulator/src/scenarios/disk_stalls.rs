//! A Primary whose disks hang demotes itself only for a peer whose disks answer (D7).

use replicator::event::Stall;
use replicator::view::Membership;

use super::*;
use crate::model::disk_queue::STORE;
use crate::model::node::NodeEvent;

const STALL: u64 = 20 * SECOND;

fn stall(c: &mut Cluster, node: usize, time: u64) {
    c.nodes[node].io.hung_until.fill(c.now + time);
}

/// Lets the disk timeout of A run out, before any peer reports its own disks.
fn time_out(c: &mut Cluster) {
    c.run_for(200 * MS);
    c.post(A, NodeEvent::DiskStall(Stall::BlocksClients));
}

fn assert_undisturbed(c: &mut Cluster, time: u64) {
    let is_disturbed = |c: &Cluster| {
        let view = &c.nodes[A].view;
        !view.serving
            || view.lease_until < c.deadline(A, LEASE / 2)
            || c.peer_view(A, B).membership != Membership::Full
    };
    assert!(!c.run_until(time, is_disturbed), "{:?}", c.nodes[A].view);
}

#[test]
fn a_shared_disk_that_stalls_costs_no_term_member_or_request() {
    for is_read in [false, true] {
        for (options, sharing) in [(of_nodes(3), 3), (of_nodes(3), 2), (pair(), 2)] {
            let mut c = serving(1, options);
            c.must_write(A, 0, 0, 12);
            c.run_for(10 * SECOND);
            // The peers' disks recover a little earlier. During a read they are idle.
            stall(&mut c, A, STALL);
            for node in 1..sharing {
                stall(&mut c, node, STALL - 500 * MS);
            }
            let request = if is_read {
                c.read(A, 0, 0, 1)
            } else {
                c.write(A, 0, 0, 1)
            };
            time_out(&mut c);
            assert_undisturbed(&mut c, STALL - 200 * MS);
            c.post(A, NodeEvent::DiskStall(Stall::None));
            assert_undisturbed(&mut c, 2 * SECOND);
            assert_eq!(c.outcome(request, 0), Some(Outcome::Done));
            c.conclude();
        }
    }
}

#[test]
fn a_peer_whose_journal_or_store_hangs_too_is_no_successor() {
    for which in [JOURNAL, STORE] {
        let mut c = serving(2, pair());
        for node in [A, B] {
            c.nodes[node].io.hung_until[which] = c.now + STALL;
        }
        c.write(A, 0, 0, 12);
        time_out(&mut c);
        assert_undisturbed(&mut c, STALL / 2);
    }
}

#[test]
fn the_primary_gives_way_once_the_disks_of_a_peer_answer() {
    for options in [of_nodes(3), pair()] {
        let mut c = serving(3, options);
        c.run_for(SECOND);
        stall(&mut c, A, 3 * STALL);
        stall(&mut c, B, STALL);
        c.write(A, 0, 0, 12);
        time_out(&mut c);
        assert_undisturbed(&mut c, STALL);
        assert!(c.run_until(5 * SECOND, |c| !c.nodes[A].view.serving));
        c.run_for(2 * LEASE);
        c.must_promote(B);
        c.read_all(B);
    }
}

#[test]
fn a_standby_whose_disks_alone_stall_is_dropped() {
    let mut c = serving(4, pair());
    stall(&mut c, B, STALL);
    let write = c.write(A, 0, 0, 1);
    assert_eq!(c.outcome(write, 4 * SECOND), Some(Outcome::Done));
    c.run_for(STALL);
    c.until_follows(A, B);
    c.conclude();
}
