//! Looks up blocks in the records that the log has and the stores still lack.
//!
//! The checksum table remembers the last record that changed each *group* of 16 blocks, so answers
//! about the last change cover the groups around the blocks in question.

use std::ops::Range;

use arrayvec::ArrayVec;

use super::peer::Peer;
use super::role::RoleView;
use crate::disk::{Disk, extent_of};
use crate::journal::log::TableAt;
use crate::memory::Memory;
use crate::store::extents::{Extent, Source};
use crate::store::sums::GROUP_BLOCKS;
use crate::types::*;
use crate::wire::frame::ASKED_BLOCKS_MAX;

/// For each block of a range, the record that has its newest contents, or `None` if the store has
/// them.
pub(crate) type Sources = ArrayVec<Option<Source>, ASKED_BLOCKS_MAX>;

/// The extents of all unapplied records, in log order.
pub(crate) fn extents<M: Memory>(disk: &Disk<M>) -> impl Iterator<Item = Extent> {
    let records = disk.log().unapplied_records(disk.log().next_number());
    records.filter_map(|(number, seq, record)| extent_of(record, number, seq))
}

/// The number of the first log entry that a peer may not see yet. A peer in resync sees only
/// committed records. So nothing that it stages is ever revoked, and it can finish even if the next
/// commit needs its vote.
pub(crate) fn visible_end<M: Memory>(disk: &Disk<M>, peer: &Peer) -> u64 {
    if peer.is_staging() && !planted!(ResyncUncommitted) {
        disk.committed_number(disk.committed())
    } else {
        disk.log().next_number()
    }
}

/// Whether an unapplied record overwrites or removes a block. The contents of the store then do not
/// matter.
pub(crate) fn is_superseded<M: Memory>(
    disk: &Disk<M>,
    role: RoleView,
    volume: VolumeId,
    block: u64,
) -> bool {
    if is_removed(disk, volume, block) {
        return true;
    }
    // Only a Primary maintains the overlay, which also covers its open batch.
    if role.is_leader() {
        return disk
            .overlay()
            .first_overlap(volume, block, block + 1)
            .is_some();
    }
    extents(disk).any(|e| e.volume == volume && (e.start..e.end()).contains(&block))
}

/// Whether an unapplied record shrinks the volume to end before `block`, or gives its slot to
/// another volume.
fn is_removed<M: Memory>(disk: &Disk<M>, volume: VolumeId, block: u64) -> bool {
    let log = disk.log();
    let next = log.unapplied_volumes().iter().map(|t| &t.volumes);
    let before = std::iter::once(log.applied_volumes()).chain(next.clone());
    let mut kept = before.zip(next).map(|(a, b)| a.common_bytes(b, volume));
    kept.any(|bytes| block >= bytes / BLOCK_BYTES_U64)
}

/// The last applied record that changed the groups of `blocks`.
pub(crate) fn last_applied_change<M: Memory>(
    disk: &Disk<M>,
    volume: VolumeId,
    blocks: &Range<u64>,
) -> Seq {
    let sums = disk.sums();
    let end = blocks.end.min(sums.blocks(volume));
    let groups = blocks.start / GROUP_BLOCKS..end.div_ceil(GROUP_BLOCKS);
    groups
        .map(|group| sums.changed(volume, group))
        .max()
        .unwrap_or_default()
}

/// The last record, applied or not, that changed the groups of `blocks`.
pub(crate) fn last_change<M: Memory>(disk: &Disk<M>, volume: VolumeId, blocks: Range<u64>) -> Seq {
    locate(disk, volume, blocks, disk.log().next_number()).1
}

/// Finds the newest contents of `blocks`, considering the log entries before number `end`. Also
/// returns the last record that changed their groups.
pub(crate) fn locate<M: Memory>(
    disk: &Disk<M>,
    volume: VolumeId,
    blocks: Range<u64>,
    end: u64,
) -> (Sources, Seq) {
    let log = disk.log();
    let mut sources: Sources = blocks.clone().map(|_| None).collect();
    let index = |block: u64| usize::try_from(block - blocks.start).expect("at most 256 blocks");
    let groups =
        blocks.start / GROUP_BLOCKS * GROUP_BLOCKS..blocks.end.next_multiple_of(GROUP_BLOCKS);
    let mut changed = last_applied_change(disk, volume, &blocks);
    let mut tables = log.unapplied_volumes().iter();
    let mut table = log.applied_volumes();
    for (number, seq, record) in log.unapplied_records(end) {
        if record.is_volume_table()
            && let Some(TableAt { volumes, .. }) = tables.next()
        {
            // Blocks past the common end read as zeroes, although the store may still hold old data
            // there (V4).
            let kept = table.common_bytes(volumes, volume) / BLOCK_BYTES_U64;
            for block in kept.max(blocks.start)..blocks.end {
                sources[index(block)] = Some(Source::Zero {
                    may_deallocate: true,
                });
            }
            let regrows = volumes.shrunk && kept < volumes.blocks(volume);
            if kept < blocks.end || regrows && kept < groups.end {
                changed = changed.max(seq);
            }
            table = volumes;
        }
        let touches =
            |e: &Extent| e.volume == volume && e.start < groups.end && groups.start < e.end();
        let Some(extent) = extent_of(record, number, seq).filter(touches) else {
            continue;
        };
        changed = changed.max(seq);
        for block in extent.start.max(blocks.start)..extent.end().min(blocks.end) {
            sources[index(block)] = Some(extent.within(block, block + 1).source);
        }
    }
    (sources, changed)
}
