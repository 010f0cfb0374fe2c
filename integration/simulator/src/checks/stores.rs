//! Checks that a node's image is the replay of a prefix of the log at every instant (P3), also
//! during a resync (C2), and that disk operations stay within their files.

use std::collections::BTreeMap;

use replicator::io::{DiskOp, SideFile};
use replicator::memory::Buffer;
use replicator::meta::superblock::Superblock;
use replicator::store::sums::{BlockSum, Table};
use replicator::types::*;

use super::log::LogChecker;
use crate::model::block::Block;
use crate::model::content::stamps_of_block;
use crate::model::ids::volume_id;
use crate::model::image::Image;
use crate::model::memory::SimBuffer;
use crate::model::node::Node;

/// Checks the image of a resync target each time that its superblock changes.
#[derive(Default)]
pub(crate) struct Images {
    /// The superblock version at which each node's image was last checked.
    checked: BTreeMap<usize, u64>,
    /// The applied record of each node whose superblock refers to staged data.
    staged_for: BTreeMap<usize, Seq>,
}

impl Images {
    pub(crate) fn on_disks_replaced(&mut self, node: usize) {
        self.staged_for.remove(&node);
    }

    /// Checks the image that a node would find if it started now. Returns the superblock if the
    /// image was compared with the log.
    pub(crate) fn check(&mut self, n: &Node, log: &LogChecker) -> Option<std::rc::Rc<Superblock>> {
        let node = n.index;
        if n.is_witness() || log.excuses(n) {
            return None;
        }
        let checked = self.checked.get(&node).copied().unwrap_or(0);
        let superblock = n.superblock().filter(|s| s.version != checked)?;
        check_volume_table(n, &superblock, log);
        let (applied, resync) = (superblock.applied.id.seq, superblock.resync);
        if resync.is_some_and(|r| !r.merging && !r.in_place && r.staged != RecordId::NONE) {
            let before = self.staged_for.insert(node, applied);
            assert!(
                before.is_none_or(|before| before == applied),
                "node {node} advances its stores to {applied}, but keeps data staged for {before:?}"
            );
        } else {
            self.staged_for.remove(&node);
        }
        if resync.is_some_and(|r| r.in_place && !r.merging) {
            return None; // The superblock marks the stores as inconsistent.
        }
        let merging = resync.filter(|r| r.merging);
        let staged = merging.map(|_| n.load_sums(Table::Image, &superblock.volumes));
        let replayed = n.view.committed.max(superblock.committed);
        for volume in 0..n.disks.stores.len() {
            let image = Image::of(&n.disks, volume, staged.as_ref(), &superblock.volumes);
            log.check_store(node, volume, &image, applied.0, replayed.0);
        }
        self.checked.insert(node, superblock.version);
        Some(superblock)
    }
}

/// Checks that a superblock lists the volumes that the log has at its applied record.
pub(crate) fn check_volume_table(node: &Node, superblock: &Superblock, log: &LogChecker) {
    let applied = superblock.applied.id;
    if node.is_witness() || log.excuses(node) || applied == RecordId::NONE {
        return;
    }
    assert_eq!(
        superblock.volumes,
        *log.volumes_at(applied.seq.0),
        "the volumes of node {} at record {applied} differ from those in the log",
        node.index
    );
}

/// Checks that an operation stays within the file of its own volume, and that it discards no staged
/// data that a restart would use.
pub(crate) fn check_disk_op(n: &Node, op: &DiskOp<SimBuffer>) {
    let (node, disks) = (n.index, &n.disks);
    let bytes_of = |buffer: &SimBuffer| u64::from(buffer.blocks()) * BLOCK_BYTES_U64;
    let writes = matches!(op, DiskOp::StoreWrite { .. });
    let (volume, offset, bytes) = match op {
        DiskOp::StoreWrite {
            volume,
            offset,
            parts,
        } => (*volume, *offset, parts.iter().map(bytes_of).sum()),
        DiskOp::StoreZero {
            volume,
            offset,
            length,
            ..
        } => (*volume, *offset, *length),
        // The repetition of a failed read may come after a shrink, and then only fails again.
        DiskOp::StoreRead { volume, .. }
            if (disks.stores.get(usize::from(volume.0))).is_some_and(|s| s.corruptions() > 0) =>
        {
            return;
        }
        DiskOp::StoreRead {
            volume,
            offset,
            buffer,
        } => (*volume, *offset, bytes_of(buffer)),
        DiskOp::SideDiscard {
            file: SideFile::Stage,
            offset,
            length,
        } => {
            let end = (offset + length).div_ceil(BLOCK_BYTES_U64);
            assert!(
                disks.stage_reaches(end),
                "node {node}: the stage ends before block {end}"
            );
            let mark = n.superblock().and_then(|s| s.resync);
            assert!(
                mark.is_none_or(|m| m.staged == RecordId::NONE),
                "node {node} discards the stage while its superblock refers to it: {mark:?}"
            );
            return;
        }
        _ => return,
    };
    let end = (offset + bytes).div_ceil(BLOCK_BYTES_U64);
    assert!(
        disks.reaches(volume, end),
        "node {node}: store {volume} ends before block {end}"
    );
    let own = n.volumes();
    if let Some(own) = own.get(volume) {
        assert!(
            disks.belongs_to(volume, &own.name),
            "node {node}: store {volume} is not that of {}",
            own.name
        );
        // A restart would take the data for a foreign store.
        let superblock = disks.meta.superblock().filter(|_| writes);
        let known = superblock.is_none_or(|s| s.volumes.find(&own.name).is_some());
        assert!(
            known,
            "node {node}: {} is written before the superblock lists it",
            own.name
        );
    }
}

/// Checks that each block written to a store had those contents at some record between the
/// superblock's applied record and the node's last committed record.
///
/// Resyncs are exempt, because they deliver newer blocks.
pub(crate) fn check_store_write(
    n: &Node,
    volume: usize,
    first: u64,
    data: &[Block],
    log: &LogChecker,
) {
    if n.resync.active || n.damage.replaced_stores != 0 || log.excuses(n) {
        return;
    }
    let Some(superblock) = n.superblock() else {
        return;
    };
    let (from, through) = (superblock.applied.id.seq.0, n.committed);
    for (block, bytes) in (first..).zip(data) {
        let crc = bytes.crc(volume_id(volume), block);
        assert!(
            log.had_crc(volume, block, crc, from, through),
            "P3: node {} writes contents to block {block} of volume {volume} that it had at no record from {from} to {through}",
            n.index
        );
    }
}

/// Checks that the table of staged blocks lists no data that is still unflushed in the stage, when
/// a flush of the checksums starts.
///
/// The two files reach stable media independently. If they were flushed together, a power cut could
/// keep the table and lose the data, and the resync would not request those blocks again.
pub(crate) fn check_stage_precedes_table(n: &Node, log: &LogChecker) {
    let stage = &n.disks.stage;
    if !n.resync.active || log.excuses(n) || stage.unflushed_before(u64::MAX).next().is_none() {
        return;
    }
    let volumes = n.volumes();
    let table = n.load_sums(Table::Image, &volumes);
    let mut base = 0;
    for (id, _) in volumes.iter() {
        let end = base + volumes.blocks(id);
        for at in stage
            .unflushed_before(end)
            .filter(|&at| at >= base && !stage.was_corrupted(at))
        {
            let block = at - base;
            let sum = table.sum(id, block);
            let is_listed =
                |bytes: &Block| !bytes.is_zero() && sum == BlockSum::of(id, block, bytes);
            assert!(
                !stage.block(at).is_some_and(is_listed)
                    || stage.durable_block(at).is_some_and(is_listed),
                "C2: node {} flushes the table entry of staged block {block} of volume {id} before the block is durable",
                n.index
            );
        }
        base = end;
    }
}

/// Checks that a drained node's stores equal the committed log, except for corrupt blocks (P10).
pub(crate) fn check_final_stores(n: &Node, log: &LogChecker) {
    let (node, end, volumes) = (n.index, log.committed_end(), n.volumes());
    assert_eq!(volumes, *log.volumes_at(end), "node {node}");
    for (id, _) in volumes.iter() {
        let volume = usize::from(id.0);
        let store = &n.disks.stores[volume];
        let image = Image::of(&n.disks, volume, None, &volumes);
        log.check_store(node, volume, &image, end, end);
        for block in (0..volumes.blocks(id)).filter(|&b| !store.is_corrupt(b)) {
            let zeroes = [0; BLOCK_BYTES];
            let bytes = store.block(block).map_or(zeroes.as_slice(), |b| b);
            stamps_of_block(bytes, block)
                .unwrap_or_else(|e| panic!("node {node} volume {volume}: {e}"));
        }
    }
}
