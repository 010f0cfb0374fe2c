//! A store changes while its node reads blocks from it for a peer. The reply must describe one
//! state of those blocks, and the change must not be mistaken for corruption.

use super::resync::past_the_journal;
use super::*;
use crate::model::disk_queue::{Flight, STORE};

fn reads_the_store(flight: &Flight) -> bool {
    flight.reads_from(STORE)
}

/// Writes to volume 0. A large write to the other volume then makes the apply begin soon.
fn write(c: &mut Cluster, block: u64, blocks: u64) {
    c.must_write(A, 0, block, blocks);
    c.must_write(A, 1, 0, 40);
}

fn until_applied(c: &mut Cluster, node: usize) {
    let written = c.nodes[A].view.admitted;
    assert!(c.run_until(SECOND, |c| c.nodes[node].view.applied >= written));
}

/// Returns the number of connections that A and C have had so far.
fn connections_to_c(c: &Cluster) -> usize {
    c.net.conns.iter().filter(|n| n.nodes == [A, C]).count()
}

/// Returns the number of blocks that A has sent to C in replies so far.
fn replied_to_c(c: &Cluster) -> u64 {
    *c.net.reply_blocks.get(&(A, C)).unwrap_or(&0)
}

/// Asserts that no node has reported a bad block.
fn assert_no_bad_blocks(c: &Cluster) {
    for node in [A, B, C] {
        assert_eq!(c.nodes[node].view.integrity.bad_blocks, 0, "node {node}");
    }
}

#[test]
fn a_resync_reply_is_rebuilt_each_time_its_blocks_change() {
    // The first request covers blocks 16 to 271. The writes hit its first, a middle and its last
    // group.
    for (seed, blocks) in (0..).zip([[20, 20], [150, 271], [271, 20], [150, 150]]) {
        // The read ends after the apply job, or while that job flushes. In the second case the
        // checksums have already changed, but the job has not ended.
        for during_flush in [false, true] {
            let mut c = past_the_journal(seed, Options::default());
            c.restart(C);
            let mut read = c.pause_disk(A, reads_the_store);
            let connections = connections_to_c(&c);
            for block in blocks {
                write(&mut c, block, 1);
                let flush = during_flush.then(|| c.pause_disk(A, |f| f.flushes(STORE)));
                if !during_flush {
                    until_applied(&mut c, A);
                }
                let sent = replied_to_c(&c);
                c.resume_disk(read);
                read = c.pause_disk(A, reads_the_store);
                assert_eq!(replied_to_c(&c), sent, "the outdated reply was sent");
                if let Some(flush) = flush {
                    c.resume_disk(flush);
                    until_applied(&mut c, A);
                }
            }
            let sent = replied_to_c(&c);
            c.resume_disk(read);
            c.assert_same_data(A, C);
            assert!(replied_to_c(&c) > sent, "the final reply was not counted");
            assert_eq!(connections_to_c(&c), connections, "C rejected a reply");
            assert_eq!(c.resyncs, 1);
            assert_no_bad_blocks(&c);
            c.conclude();
        }
    }
}

#[test]
fn a_repair_reply_is_rebuilt_each_time_its_group_changes() {
    for seed in 0..4 {
        let mut c = at_rest(seed, Options::default());
        // Only B has a good copy.
        for node in [A, C] {
            c.nodes[node].disks.stores[0].flip_bit(3, 20_000);
        }
        let request = c.read(A, 0, 3, 1);
        let mut read = c.pause_disk(B, reads_the_store);
        for neighbour in [2, 4] {
            write(&mut c, neighbour, 1);
            until_applied(&mut c, B);
            c.resume_disk(read);
            read = c.pause_disk(B, reads_the_store);
            assert_eq!(c.outcome(request, MS), None);
        }
        c.resume_disk(read);
        assert_eq!(c.outcome(request, SECOND), Some(Outcome::Done));
        let integrity = &c.nodes[A].view.integrity;
        assert_eq!((integrity.bad_blocks, integrity.lost_blocks), (1, 0));
        assert_eq!(c.nodes[B].view.integrity.bad_blocks, 0);
        c.conclude();
    }
}

#[test]
fn a_client_read_that_two_writes_overtake_reports_no_bad_block() {
    for seed in 0..6 {
        let mut c = at_rest(seed, Options::default());
        let request = c.read(A, 0, 0, 8);
        let read = c.pause_disk(A, reads_the_store);
        for block in [3, 5] {
            write(&mut c, block, 2);
            until_applied(&mut c, A);
        }
        c.resume_disk(read);
        assert_eq!(c.outcome(request, SECOND), Some(Outcome::Done));
        assert_no_bad_blocks(&c);
        c.conclude();
    }
}

#[test]
fn a_resync_survives_two_shrinks_of_the_blocks_being_read_for_it() {
    for seed in 0..3 {
        let mut c = past_the_journal(seed, Options::default());
        assert_eq!(c.drop_node(A, C), Ok(()));
        c.restart(C);
        let (deadline, peer) = (c.deadline(A, 30 * SECOND), node_id(C));
        let returned = c.admin(A, AdminCommand::Return { peer, deadline });
        for blocks in [200, 90] {
            let read = c.pause_disk(A, reads_the_store);
            assert_eq!(c.resize_and_wait(A, blocks), Ok(()));
            c.resume_disk(read);
        }
        assert_eq!(c.await_result(returned), Ok(()));
        c.assert_same_data(A, C);
        assert_eq!((c.blocks_at(C, 0), c.resyncs), (90, 1));
        assert_no_bad_blocks(&c);
        c.conclude();
    }
}

#[test]
fn a_scan_reads_no_further_piece_past_the_end_of_a_store_that_has_shrunk() {
    for seed in 0..3 {
        let mut c = past_the_journal(seed, Options::default());
        assert_eq!(c.drop_node(A, C), Ok(()));
        // After a pause, a scan begins with small pieces.
        c.run_for(WRITE_BACK);
        c.restart(C);
        let (deadline, peer) = (c.deadline(A, 30 * SECOND), node_id(C));
        let returned = c.admin(A, AdminCommand::Return { peer, deadline });
        let read = c.pause_disk(A, reads_the_store);
        assert_eq!(c.resize_and_wait(A, 50), Ok(()));
        c.run_for(SECOND);
        c.resume_disk(read);
        assert_eq!(c.await_result(returned), Ok(()));
        c.assert_same_data(A, C);
        assert_no_bad_blocks(&c);
        c.conclude();
    }
}
