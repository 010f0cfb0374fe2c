//! One unreadable sector costs one block, although the disk fails adjacent reads together. A block
//! that no node has counts against none of them.

use replicator::types::VolumeId;
use replicator::undo::driver::{UndoTimes, UndoView};
use replicator::view::LostRun;

use super::invalidate::without_room;
use super::verify::{REPAIR, run_verification};
use super::*;
use crate::model::undo::UndoConfig;

const BAD: u64 = 30;

const COMPARE: AdminCommand = AdminCommand::Verify {
    repair: false,
    bytes_per_second: 0,
};

/// Reads the blocks around [`BAD`] all at once, `length` in each request. Returns the first block of
/// each request that fails.
fn failing_reads(c: &mut Cluster, node: usize, length: u64) -> Vec<u64> {
    let firsts = (20..40).step_by(length as usize);
    let reads = Vec::from_iter(firsts.map(|first| (first, c.read(node, 0, first, length))));
    let has_failed = |(first, id)| match c.outcome(id, 20 * SECOND).expect("an answer") {
        Outcome::Done => None,
        _ => Some(first),
    };
    reads.into_iter().filter_map(has_failed).collect()
}

#[test]
fn clients_lose_only_the_block_of_the_sector() {
    for (seed, length) in (0..).zip([1, 2, 5, 10]) {
        let mut c = at_rest(seed, of_nodes(1));
        c.nodes[A].disks.stores[0].make_unreadable(BAD);
        assert_eq!(failing_reads(&mut c, A, length), [BAD]);
        let integrity = c.nodes[A].view.integrity;
        assert_eq!((integrity.bad_blocks, integrity.lost_blocks), (1, 1));
    }
}

#[test]
fn the_target_of_a_resync_lacks_only_the_block_of_the_sector() {
    for (seed, in_place) in [(0, true), (1, false)] {
        let mut c = without_room(seed);
        // A later write-back would cure the sector.
        c.crash(C, POWER);
        c.run_for(WRITE_BACK);
        c.crash(B, POWER);
        c.nodes[A].disks.stores[0].make_unreadable(BAD);
        c.nodes[C].io.stage_full = in_place;
        c.restart(C);
        let write = c.write(A, 0, 400, 1);
        assert_eq!(c.outcome(write, 30 * SECOND), Some(Outcome::Done));
        c.until_follows(A, C);
        // The resync does not wait for the end of the search for a copy.
        c.run_for(7 * SECOND);
        assert_eq!(c.nodes[A].view.integrity.lost_blocks, 1);
        c.must_demote(A);
        c.must_promote(C);
        // A would supply any block that the resync has left out.
        assert_eq!(failing_reads(&mut c, C, 1), [BAD]);
        assert_eq!(c.nodes[C].view.integrity.bad_blocks, 1);
    }
}

#[test]
fn a_verification_finds_only_the_block_of_the_sector() {
    let mut c = at_rest(0, Options::default());
    c.nodes[B].disks.stores[0].make_unreadable(BAD);
    let verified = run_verification(&mut c, A, COMPARE);
    assert_eq!((verified.bad, verified.lost), (1, 0));
    assert_eq!(verified.damaged, 1 << B);
}

#[test]
fn undo_saves_all_old_blocks_but_that_of_the_sector() {
    let times = UndoTimes {
        keep_ms: 86_400_000,
        hour_ms: 86_400_000,
        hang_ms: 3000,
    };
    let bytes = 8 << 20;
    let undo = vec![Some(UndoConfig { bytes, times })];
    let mut c = at_rest(
        0,
        Options {
            undo,
            ..of_nodes(1)
        },
    );
    c.nodes[A].disks.stores[0].make_unreadable(BAD);
    assert_eq!(run_verification(&mut c, A, REPAIR).lost, 1);
    c.must_write(A, 0, 0, 40);
    c.run_for(2 * WRITE_BACK);
    let unsaved = |c: &Cluster| match c.nodes[A].undo_view() {
        UndoView::Saving(saving) => saving.lost_blocks,
        other => panic!("{other:?}"),
    };
    assert_eq!(unsaved(&c), 1);
    // The loss was known, so its notice ends with its alarm.
    assert!(run_verification(&mut c, A, REPAIR).is_clean());
    assert_eq!(unsaved(&c), 0);
}

#[test]
fn a_block_that_no_node_has_is_counted_once_and_against_no_node() {
    // An answer names at most 8 bad blocks.
    for (seed, blocks) in (0..).zip([1, 8, 20]) {
        let mut c = at_rest(seed, Options::default());
        for node in [A, B, C] {
            (10..10 + blocks).for_each(|block| c.nodes[node].disks.stores[0].flip_bit(block, 7));
        }
        for command in [COMPARE, REPAIR, REPAIR] {
            run_verification(&mut c, A, command);
            for node in [A, B, C] {
                let (_, seen) = c.nodes[node].view.verify.last.expect("a result");
                assert_eq!((u64::from(seen.lost), seen.damaged), (blocks, 0));
            }
            let (volume, block) = (VolumeId(0), 10);
            let runs = c.nodes[A].view.verify.lost.as_deref();
            assert_eq!(
                runs,
                Some(
                    &[LostRun {
                        volume,
                        block,
                        blocks
                    }][..]
                )
            );
        }
        for node in [A, B, C] {
            let integrity = c.nodes[node].view.integrity;
            assert_eq!(
                (integrity.bad_blocks, integrity.lost_blocks),
                (blocks, blocks)
            );
        }

        c.nodes[B].disks.stores[0].flip_bit(35, 7);
        assert_eq!(run_verification(&mut c, A, COMPARE).damaged, 1 << B);

        c.must_write(A, 0, 10, blocks);
        assert!(run_verification(&mut c, A, REPAIR).is_clean());
        for node in [A, B, C] {
            assert_eq!(c.nodes[node].view.integrity.lost_blocks, 0);
        }
        c.conclude();
    }
}

#[test]
fn a_block_is_not_lost_while_some_node_may_have_it() {
    let mut c = at_rest(0, Options::default());
    for (node, block) in [(A, 3), (B, 3), (C, 4)] {
        c.nodes[node].disks.stores[0].flip_bit(block, 7);
    }
    let verified = run_verification(&mut c, A, COMPARE);
    assert_eq!((verified.lost, verified.damaged), (0, 0b111));
    c.crash(C, POWER);
    let verified = run_verification(&mut c, A, REPAIR);
    assert_eq!((verified.lost, verified.damaged), (0, 1 << A | 1 << B));
}
