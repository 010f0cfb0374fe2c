//! Silent corruption of blocks and checksum pages at rest (P6).
//!
//! Only one node is corrupted at a time, so a good copy exists somewhere. A node's stores and its
//! checksums are never both corrupted, because the node alone could not tell which one is right.

use replicator::store::sums::{self, Table};
use replicator::types::*;

use crate::model::disk::Fate;
use crate::model::disk_queue::{STORE, SUMS};
use crate::model::ids::volume_id;
use crate::rng::Rng;
use crate::world::{Cluster, MS, SECOND};

/// Most corruption hits this many blocks at the start of a volume, because most requests go there.
const NEAR_BLOCKS: u64 = 12;

/// Chooses the data node to corrupt.
///
/// A node that already has corruption is chosen again. Otherwise the Primary and absent nodes are
/// preferred. An absent node may find a bad block when its peers have only newer contents.
fn target(c: &Cluster, rng: &mut Rng) -> Option<usize> {
    let primary = c.primary().filter(|_| rng.chance(40));
    let away = (0..c.options.nodes).find(|&n| !c.up(n) && rng.chance(70));
    let node = primary
        .or(away)
        .unwrap_or_else(|| rng.index(c.options.nodes));
    let node = (0..c.options.nodes)
        .find(|&n| c.nodes[n].has_corruption())
        .unwrap_or(node);
    let n = &c.nodes[node];
    // Other faults cover nodes that have lost more than single blocks.
    (!n.damage.severe && !n.damage.fatal).then_some(node)
}

/// Corrupts some blocks of a store, or loses or misdirects the next write to a store.
pub(super) fn corrupt_store(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some(node) = target(c, rng).filter(|&n| !c.nodes[n].damage.sums) else {
        return false;
    };
    match rng.below(8) {
        0 => c.nodes[node].io.next_fate[STORE] = Some(Fate::Lost),
        1 => c.nodes[node].io.next_fate[STORE] = Some(Fate::Stray(rng.between(1, 40))),
        _ => {
            for _ in 0..rng.between(1, 6) {
                corrupt_block(c, rng, node);
            }
        }
    }
    true
}

/// Writes to bad blocks of the Primary during their read repair, which a hanging disk prolongs.
pub(super) fn write_during_repair(c: &mut Cluster, rng: &mut Rng) -> bool {
    let node = target(c, rng).filter(|&n| !c.nodes[n].damage.sums && c.primary() == Some(n));
    let Some(node) = node else {
        return false;
    };
    let hangs = rng.pick(&[STORE, SUMS]);
    c.nodes[node].io.hung_until[hangs] = c.now + rng.below(SECOND);
    let first = rng.below(NEAR_BLOCKS);
    for block in [first, first + 2] {
        let bit = rng.index(BLOCK_BYTES * 8);
        c.nodes[node].disks.stores[0].flip_bit(block, bit);
        c.read(node, 0, block, 1);
        // This write gives the node another record to apply in the meantime.
        c.write(node, 0, 20 + block, 1);
        c.run_for(rng.below(400 * MS));
        if c.primary() != Some(node) {
            return true;
        }
        if rng.chance(70) {
            c.write(node, 0, block, 1);
        }
    }
    true
}

fn corrupt_block(c: &mut Cluster, rng: &mut Rng, node: usize) {
    let volume = rng.index(c.options.volumes.len());
    let blocks = c.blocks_at(node, volume);
    let block = if rng.chance(60) {
        rng.below(NEAR_BLOCKS.min(blocks))
    } else {
        rng.below(blocks)
    };
    let volumes = c.volumes_at(node);
    let n = &mut c.nodes[node];
    // The stage is corrupted too.
    if n.resync.active && rng.chance(60) {
        let base: u64 = (0..volume).map(|v| volumes.blocks(volume_id(v))).sum();
        let (block, stage) = (base + block, &mut n.disks.stage);
        match rng.below(3) {
            0 => stage.flip_bit(block, rng.index(BLOCK_BYTES * 8)),
            1 => stage.revert(block),
            _ => stage.make_unreadable(block),
        }
        return;
    }
    let store = &mut n.disks.stores[volume];
    match rng.below(6) {
        0 | 1 => store.flip_bit(block, rng.index(BLOCK_BYTES * 8)),
        2 => store.misdirect(rng.below(blocks), block),
        3 => store.revert(block),
        4 => store.make_unreadable(block),
        _ => store.wear_out(block),
    }
}

/// Corrupts a checksum page, or loses the next write of one.
pub(super) fn corrupt_sums(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some(node) = target(c, rng) else {
        return false;
    };
    if c.nodes[node].has_corrupt_stores() {
        return false;
    }
    // No write is lost during a resync, because the table of a merge has no second copy.
    let n = &mut c.nodes[node];
    if rng.chance(20) && !n.resync.active {
        n.io.next_fate[SUMS] = Some(Fate::Lost);
        n.damage.sums = true;
        return true;
    }
    let volumes = c.volumes_at(node);
    let areas: Vec<_> = sums::areas(Table::Stores, volumes.sizes()).collect();
    let sums = &mut c.nodes[node].disks.sums;
    let of_stores = |(b, _): &(u64, _)| {
        let at = b * BLOCK_BYTES_U64;
        areas
            .iter()
            .any(|(from, bytes)| (*from..from + bytes).contains(&at))
    };
    let count = sums.written().filter(of_stores).count();
    if count == 0 {
        return false;
    }
    let nth = rng.index(count);
    let page = sums
        .written()
        .filter(of_stores)
        .nth(nth)
        .map_or(0, |(b, _)| b);
    sums.flip_bit(page, rng.index(BLOCK_BYTES * 8));
    c.nodes[node].damage.sums = true;
    true
}
