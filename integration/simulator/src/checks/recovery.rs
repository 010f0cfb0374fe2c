//! Checks the state that a node recovers from its disks when it starts.

use replicator::recover::Recovered;
use replicator::store::recognition::{Expected, Likeness, Strange, Unapplied};
use replicator::store::sums::{BlockSum, GROUP_BLOCKS, SumTable, Table};
use replicator::types::*;

use super::log::{Batch, LogChecker, Proven};
use crate::model::disk::Reading;
use crate::model::image::Image;
use crate::model::node::Node;

/// Checks that a start from a summary counts the same checksum writes as a start from all pages.
pub(crate) fn check_summary(node: &Node, recovered: &Recovered) {
    if node.damage.sums {
        return;
    }
    let (superblock, sums) = (&recovered.superblock, &mut Reading(&node.disks.sums));
    let (volumes, applied) = (superblock.volumes.sizes(), superblock.applied.id.seq);
    let (mut all, _) = SumTable::load(Table::Stores, volumes, sums, applied);
    all.outnumber(superblock.sums_written);
    assert_eq!(
        recovered.sums.written(),
        all.written(),
        "the summary disagrees with the pages"
    );
}

/// Returns the foreign stores, found as the driver finds them, and checks that the node recognizes
/// its own stores after a crash or the loss of a block or two.
///
/// More bad blocks excuse the node, because these volumes are small. Even two can be all the
/// evidence there is, if the other blocks are zeroes, unapplied, or in the same groups.
pub(crate) fn find_foreign_stores(n: &Node, recovered: &Recovered, log: &LogChecker) -> Strange {
    let node = n.index;
    let expected = Expected::new(recovered);
    let (sums, unapplied) = (
        &recovered.sums,
        Unapplied::of(&recovered.scanned.parts.descriptors),
    );
    let is_evidence = |id, block| {
        let sum = sums.sum_for_sure(id, block);
        let is_data = !matches!(sum, BlockSum::ZERO | BlockSum::UNKNOWN);
        let changed = sums.changed(id, block / GROUP_BLOCKS);
        let is_applied = changed <= recovered.superblock.applied.id.seq;
        is_data && is_applied && !unapplied.has(id, block)
    };
    let mut foreign = Strange::default();
    for (id, _) in recovered.superblock.volumes.iter() {
        let store = &mut Reading(&n.disks.stores[usize::from(id.0)]);
        if expected.compare(id, store) == Likeness::Other {
            let replaced = n.damage.replaced_stores >> id.0 & 1 == 1;
            let corrupt: Vec<u64> = n.disks.stores[usize::from(id.0)].corrupt_blocks().collect();
            // A group with a bad block is no evidence.
            let is_sound = |block| {
                let of_group = |b: &u64| b / GROUP_BLOCKS == block / GROUP_BLOCKS;
                !corrupt.iter().any(of_group)
            };
            let known = (0..sums.blocks(id)).any(|b| is_evidence(id, b) && is_sound(b));
            let too_corrupt = corrupt.len() > if known { 2 } else { 1 };
            assert!(
                replaced || too_corrupt || log.excuses(n),
                "node {node} does not recognize its store of volume {id:?}"
            );
            foreign.other |= u16::from(replaced) << id.0;
        }
    }
    foreign
}

/// Checks that recovery reports damage only if the disks have suffered some.
pub(crate) fn check_reported_damage(n: &Node, recovered: &Recovered, log: &LogChecker) {
    let (node, superblock, scanned) = (n.index, &recovered.superblock, &recovered.scanned);
    assert!(
        scanned.damaged_until == RecordId::NONE || log.excuses(n),
        "node {node} reports damage that it does not have: {:?} {:?} acked {} committed {} tail {:?}",
        scanned.seen,
        scanned.end,
        superblock.acked,
        superblock.committed,
        scanned.parts.entries.last().map(|e| e.id()),
    );
    assert!(
        !recovered.sums_forgotten || n.damage.sums || log.excuses(n),
        "node {node} misses checksums that its disk has"
    );
}

/// Reports the recovered log to the log checker, and checks the node's image against that log.
pub(crate) fn check_log_and_image(n: &Node, recovered: &Recovered, log: &mut LogChecker) {
    let (node, superblock, scanned) = (n.index, &recovered.superblock, &recovered.scanned);
    let batches = scanned
        .parts
        .entries
        .iter()
        .map(|e| Batch {
            first: e.first.0,
            last: e.last.0,
            epoch: e.epoch.0,
            checksum: e.checksum,
        })
        .collect();
    let applied = superblock.applied.id.seq.0;
    let damaged = scanned.damaged_until != RecordId::NONE;
    if !n.is_witness() {
        let proven = Proven {
            acked: (superblock.acked.epoch.0, superblock.acked.seq.0),
            committed: superblock.committed.0,
        };
        let proven = n.damage.severe.then_some(proven);
        log.on_recovery(node, batches, scanned.committed.0, applied, proven, damaged);
    } else if damaged {
        log.on_wipe(node);
    }
    let replayed = if n.damage.severe {
        u64::MAX
    } else {
        scanned.committed.0
    };
    if superblock.resync.is_some_and(|r| r.in_place && !r.merging) {
        return;
    }
    for volume in (0..n.disks.stores.len()).filter(|v| n.damage.replaced_stores >> v & 1 == 0) {
        let image = Image::of(
            &n.disks,
            volume,
            recovered.staged.as_ref(),
            &superblock.volumes,
        );
        log.check_store(node, volume, &image, applied, replayed);
    }
}
