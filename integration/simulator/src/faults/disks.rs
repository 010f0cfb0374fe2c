//! Faults of complete disks, of journals and of superblocks.

use replicator::io::DiskError;
use replicator::meta::superblock::copy_offset;
use replicator::types::BLOCK_BYTES_U64;

use super::targets::*;
use crate::model::disk::{EIO, ENOSPC, Fate};
use crate::model::disk_queue::{JOURNAL, KINDS, META, STAGE, STORE, SUMS, UNDO};
use crate::rng::Rng;
use crate::world::Cluster;

/// Returns a random journal block that a record was written to.
fn some_journal_block(c: &Cluster, node: usize, rng: &mut Rng) -> Option<u64> {
    let journal = &c.nodes[node].disks.journal;
    let count = journal
        .written()
        .count()
        .checked_sub(1)
        .filter(|&c| c > 0)?;
    // Skip the label, which scenarios cover.
    journal.written().nth(1 + rng.index(count)).map(|(b, _)| b)
}

pub(super) fn slow_disk(c: &mut Cluster, rng: &mut Rng) -> bool {
    let node = node(c, rng);
    c.nodes[node].io.slow[rng.index(UNDO)] = rng.between(1, 60);
    true
}

pub(super) fn hang_disk(c: &mut Cluster, rng: &mut Rng) -> bool {
    let node = node(c, rng);
    let time = rng.below(6 * lease(c));
    c.nodes[node].io.hung_until[rng.index(UNDO)] = c.now + time;
    true
}

pub(super) fn restore_speeds(c: &mut Cluster, _rng: &mut Rng) -> bool {
    for node in &mut c.nodes {
        node.io.slow = [1; KINDS];
    }
    c.net.slow.clear();
    false
}

pub(super) fn failing_write(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some(node) = running(c, rng) else {
        return false;
    };
    let error = rng.pick(&[DiskError::Os(EIO), DiskError::Os(ENOSPC), DiskError::Short]);
    let kind = rng.pick(&[JOURNAL, STORE, META, SUMS]);
    c.nodes[node].io.next_fate[kind] = Some(Fate::Fails(error));
    true
}

/// Fails the next write to the stage of a resync target for lack of space.
pub(super) fn fill_stage(c: &mut Cluster, rng: &mut Rng) -> bool {
    let node = rng.index(c.options.nodes);
    if !c.up(node) || !c.nodes[node].resync.active {
        return false;
    }
    c.nodes[node].io.stage_full = true;
    true
}

/// Fails the next flush of a resync target's stage or stores for lack of space.
pub(super) fn fail_resync_flush(c: &mut Cluster, rng: &mut Rng) -> bool {
    let node = rng.index(c.options.nodes);
    let kind = rng.pick(&[STAGE, STORE]);
    if !c.up(node) || !c.nodes[node].resync.active {
        return false;
    }
    c.nodes[node].io.next_flush[kind] = Some(DiskError::Os(ENOSPC));
    true
}

/// Fails the next flush of a store, the checksums or the stage for lack of space.
pub(super) fn fail_flush(c: &mut Cluster, rng: &mut Rng) -> bool {
    let node = rng.index(c.options.nodes);
    let kind = rng.pick(&[STORE, SUMS, STAGE]);
    if !c.up(node) {
        return false;
    }
    c.nodes[node].io.next_flush[kind] = Some(DiskError::Os(ENOSPC));
    true
}

/// Fails a flush in the next merge of each data node for lack of space, so the merge must restart.
pub(super) fn fail_merge_flush(c: &mut Cluster, rng: &mut Rng) -> bool {
    for node in &mut c.nodes[..c.options.nodes] {
        node.io.merge_flush_failure = Some(rng.pick(&[STORE, STORE, SUMS]));
    }
    true
}

/// Corrupts one of the four superblock copies while the node is down. This must have no effect.
pub(super) fn corrupt_superblock_copy(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some(node) = running(c, rng) else {
        return false;
    };
    // A copy left behind by an interrupted update is a fault too, and only one fault is tolerated.
    if !c.superblock_is_settled(node) || c.nodes[node].damage.severe {
        return false;
    }
    let power = rng.chance(50);
    c.crash(node, power);
    let block = copy_offset(rng.index(4)) / BLOCK_BYTES_U64;
    let bit = rng.index(4096 * 8);
    c.nodes[node].disks.meta.flip_bit(block, bit);
    c.restart(node);
    true
}

pub(super) fn corrupt_journal(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some(node) = victim(c, rng) else {
        return false;
    };
    let Some(block) = some_journal_block(c, node, rng) else {
        return false;
    };
    let restart = rng.chance(50);
    if restart {
        let power = rng.chance(50);
        c.crash(node, power);
    }
    let n = &mut c.nodes[node];
    (n.damage.severe, n.damage.may_fail) = (true, true);
    n.disks.journal.flip_bit(block, rng.index(4096 * 8));
    if restart {
        c.restart(node);
    }
    true
}

pub(super) fn make_journal_unreadable(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some(node) = victim(c, rng) else {
        return false;
    };
    let Some(block) = some_journal_block(c, node, rng) else {
        return false;
    };
    let n = &mut c.nodes[node];
    (n.damage.severe, n.damage.may_fail) = (true, true);
    n.disks.journal.make_unreadable(block);
    true
}

pub(super) fn lost_write(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some(node) = victim(c, rng) else {
        return false;
    };
    let kind = rng.pick(&[JOURNAL, META]);
    c.nodes[node].io.next_fate[kind] = Some(Fate::Lost);
    true
}

pub(super) fn stray_write(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some(node) = victim(c, rng) else {
        return false;
    };
    let by = rng.between(1, 300);
    c.nodes[node].io.next_fate[JOURNAL] = Some(Fate::Stray(by));
    true
}

pub(super) fn lie_about_durability(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some(node) = victim(c, rng) else {
        return false;
    };
    c.nodes[node].damage.severe = true;
    c.nodes[node].disks.journal.lies = true;
    true
}

pub(super) fn wipe(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some(node) = victim(c, rng) else {
        return false;
    };
    c.crash(node, true);
    if rng.chance(50) {
        c.wipe_and_seed(node, rng);
    } else {
        c.wipe(node);
    }
    let within = lease(c);
    restart_later(c, rng, node, within);
    true
}

pub(super) fn roll_back(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some(node) = victim(c, rng) else {
        return false;
    };
    c.crash(node, false);
    match c.nodes[node].snapshot.take() {
        // The first injection takes a snapshot, and the next one restores it.
        None => c.nodes[node].snapshot = Some(c.snapshot(node)),
        Some(snapshot) => c.roll_back(node, snapshot),
    }
    let within = lease(c);
    restart_later(c, rng, node, within);
    true
}

pub(super) fn corrupt_superblock(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some(node) = victim(c, rng) else {
        return false;
    };
    c.crash(node, true);
    c.nodes[node].damage.severe = true;
    for copy in 0..4 {
        if rng.chance(80) {
            let block = copy_offset(copy) / BLOCK_BYTES_U64;
            c.nodes[node]
                .disks
                .meta
                .flip_bit(block, rng.index(4096 * 8));
        }
    }
    c.restart(node);
    true
}
