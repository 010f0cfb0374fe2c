//! A resync whose source has a bad block, with no good copy in reach. The resync still completes.
//! Reads of the block fail until a node with a good copy returns.

use super::invalidate::{is_inconsistent, without_room};
use super::*;

/// A block that C lacks and that is corrupt on A.
const CORRUPT: u64 = 30;

/// Returns a cluster in which C resyncs from A, in place or through the stage. `CORRUPT` is corrupt
/// on A, and B, which has the only good copy, is down.
fn resync_with_lost_block(seed: u64, in_place: bool) -> Cluster {
    let mut c = without_room(seed);
    c.nodes[C].io.stage_full = in_place;
    c.crash(B, POWER);
    c.nodes[A].disks.stores[0].flip_bit(CORRUPT, 77);
    assert!(c.run_until(10 * SECOND, |c| c.nodes[C].resync.active));
    c
}

/// Waits until C has finished its resync and counts for commits.
fn until_c_counts(c: &mut Cluster) {
    let waits = c.write(A, 0, 400, 1);
    assert_eq!(c.outcome(waits, 20 * SECOND), Some(Outcome::Done));
    c.until_follows(A, C);
    assert!(!is_inconsistent(c, C));
}

fn read_outcome(c: &mut Cluster, node: usize, block: u64) -> Option<Outcome> {
    let read = c.read(node, 0, block, 1);
    c.outcome(read, 20 * SECOND)
}

#[test]
fn a_resync_skips_a_lost_block_which_is_repaired_when_a_copy_returns() {
    for (seed, in_place) in [(0, true), (1, false), (2, true), (3, false)] {
        let mut c = resync_with_lost_block(seed, in_place);
        until_c_counts(&mut c);

        assert_eq!(read_outcome(&mut c, A, CORRUPT), Some(Outcome::Error));
        c.restart(B);
        c.until_follows(A, B);
        c.run_for(2 * SECOND);
        assert_eq!(read_outcome(&mut c, A, CORRUPT), Some(Outcome::Done));
        c.must_demote(A);
        c.finish_on(C);
    }
}

#[test]
fn a_promoted_target_fails_only_reads_of_the_lost_block() {
    for (seed, in_place) in [(4, true), (5, false)] {
        let mut c = resync_with_lost_block(seed, in_place);
        until_c_counts(&mut c);
        c.must_demote(A);
        c.must_promote(C);

        assert_eq!(read_outcome(&mut c, C, CORRUPT), Some(Outcome::Error));
        assert_eq!(read_outcome(&mut c, C, 430), Some(Outcome::Done));
        c.restart(B);
        c.until_follows(C, B);
        c.run_for(2 * SECOND);
        assert_eq!(read_outcome(&mut c, C, CORRUPT), Some(Outcome::Done));
        c.read_all(C);
        c.conclude();
    }
}

/// A failing disk has more bad blocks than a node repairs at once.
#[test]
fn many_lost_blocks_do_not_slow_a_resync_down() {
    for (seed, in_place) in [(6, true), (7, false)] {
        let mut c = resync_with_lost_block(seed, in_place);
        for block in 0..200 {
            c.nodes[A].disks.stores[0].flip_bit(block, 77);
        }
        let waits = c.write(A, 0, 400, 1);
        // The search for the first 12 blocks may wait 5 s for B, which has just lost power.
        assert_eq!(c.outcome(waits, 8 * SECOND), Some(Outcome::Done));
        until_c_counts(&mut c);
        c.restart(B);
        c.until_follows(A, B);
        c.read_all(A);
        c.conclude();
    }
}
