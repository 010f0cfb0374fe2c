//! Fuzzes recovery, which reads a data node's metadata, journal and checksums.
//!
//! The first piece of an input is a list of edits to a valid superblock. Each edit has an offset (2
//! bytes) and a value (8 bytes). Every further piece describes one batch of the journal.

use replicator::journal::batch::{Draft, Kind, Place, write_config, write_volumes};
use replicator::journal::log::{Log, Tail};
use replicator::meta::config::Name;
use replicator::meta::label;
use replicator::meta::superblock::{Superblock, copy_offset};
use replicator::recover::{Recovered, recover};
use replicator::types::*;
use replicator::{AckPolicy, OnNoQuorum, ReplicaConfig, WithoutRoom};

use crate::sums::Disk;
use crate::superblock;

/// Flag: the batch starts a new epoch.
const NEXT_EPOCH: u8 = 1;
/// Flag: the batch's last block is missing from the disk.
const TORN: u8 = 2;
/// Flag: the batch belongs to another history.
const FOREIGN: u8 = 4;
/// Flag: the batch has the wrong checksum of its predecessor.
const UNCHAINED: u8 = 8;
/// Flag: the batch marks all earlier records as committed.
const COMMITTED: u8 = 16;

fn config() -> ReplicaConfig {
    ReplicaConfig {
        resource: crate::name("pbx"),
        nodes: ["a", "b"].map(crate::name).to_vec(),
        witnesses: Vec::new(),
        me: NodeId(0),
        lease_ms: 1000,
        on_no_quorum: OnNoQuorum::SuspendIo,
        ack: AckPolicy::Majority,
        requests_max: 16,
        drop_after_ms: 0,
        without_room: WithoutRoom::Wait,
        level_min: replicator::wire::hello::LEVEL_MIN,
    }
}

fn used_node() -> Superblock {
    Superblock {
        uuid: ResourceUuid(1),
        history: HistoryId(1),
        promised: Epoch(1),
        promised_to: Name::from("a").expect("a short name"),
        ..superblock::new_node()
    }
}

/// Adds records to a batch. Each record is three input bytes: kind, first block and length.
fn fill(draft: &mut Draft, records: &[u8], bytes: &mut Vec<u8>) {
    for &[kind, block, blocks] in records.as_chunks().0 {
        let mut payload = [0; BLOCK_BYTES];
        let (kind, blocks, payload_blocks) = match kind % 8 {
            0..=2 => (Kind::Write, u32::from(blocks % 8) + 1, blocks % 8 + 1),
            3 => {
                let may_deallocate = blocks % 2 == 1;
                (Kind::Zero { may_deallocate }, u32::from(blocks) + 1, 0)
            }
            4 => (Kind::Epoch, 1, 1),
            5 => (Kind::Membership, 1, 1),
            6 => (Kind::Demote, 0, 0),
            _ => (Kind::Volumes, 1, 1),
        };
        match kind {
            Kind::Epoch | Kind::Membership => write_config(&crate::membership(), &mut payload),
            Kind::Volumes => write_volumes(&crate::volumes(), &mut payload),
            Kind::Write | Kind::Zero { .. } | Kind::Demote => {}
        }
        let alone = !matches!(kind, Kind::Write | Kind::Zero { .. });
        if !draft.fits(payload_blocks.into()) || alone && !draft.is_empty() {
            return;
        }
        let payload = payload.repeat(payload_blocks.into());
        let block = if alone { 0 } else { u64::from(block) };
        draft.push(kind, VolumeId(0), block, blocks, &payload);
        bytes.extend(payload);
        if alone {
            return;
        }
    }
}

/// Writes the batch that `piece` describes at the journal's tail, or a few blocks after it.
fn put(piece: &[u8], tail: &mut Tail, superblock: &Superblock, journal: &mut Disk) {
    let &[how, gap, ref records @ ..] = piece else {
        return;
    };
    let is = |bit: u8| u64::from(how & bit != 0);
    let mut draft = Draft::default();
    let mut bytes = vec![0; BLOCK_BYTES];
    fill(&mut draft, records, &mut bytes);
    if draft.is_empty() {
        return;
    }
    let place = Place {
        uuid: superblock.uuid,
        history: HistoryId(superblock.history.0 ^ u128::from(is(FOREIGN))),
        epoch: Epoch(tail.id.epoch.0.max(1) + is(NEXT_EPOCH)),
        prev: tail.id,
        prev_blocks: tail.blocks,
        prev_checksum: tail.checksum ^ u32::from(how & UNCHAINED),
        committed: Seq(tail.id.seq.0 * is(COMMITTED)),
    };
    let header = draft.write_header(&place, &mut bytes[..BLOCK_BYTES]);
    let position = tail.position + u64::from(gap);
    let kept = bytes.len() / BLOCK_BYTES - usize::from(how & TORN != 0);
    let ring_blocks = label::JOURNAL_BYTES_MIN / BLOCK_BYTES_U64 - label::LABEL_BLOCKS;
    for (block, at) in bytes.chunks(BLOCK_BYTES).take(kept).zip(position..) {
        let at = label::LABEL_BLOCKS + at % ring_blocks;
        journal.0.insert(at * BLOCK_BYTES_U64, crate::block(block));
    }
    *tail = Tail {
        id: header.last_id(),
        position: position + u64::from(header.blocks()),
        blocks: header.blocks(),
        checksum: header.checksum,
    };
}

/// Checks the invariants of a recovered log that startup relies on.
fn judge(recovered: Recovered) {
    let scanned = recovered.scanned;
    let mut end = scanned.parts.start;
    for entry in &scanned.parts.entries {
        assert_eq!(
            (entry.position, entry.first),
            (end.position, end.id.seq.next())
        );
        assert!(entry.epoch >= end.id.epoch && entry.last >= entry.first);
        end.position = entry.end();
        end.id = entry.id();
    }
    assert!(scanned.committed <= end.id.seq);
    let log: Log<()> = Log::new(scanned.parts, 1024);
    assert_eq!((log.tail().id, log.tail().position), (end.id, end.position));
    assert!(log.used_bytes() <= log.ring_bytes());
    let _ = log.has_room(1, 1, 0);
}

/// Builds a node's disks from the input, and runs recovery on them.
pub fn check(input: &[u8]) {
    let mut pieces = crate::pieces(input);
    let mut block = [0; BLOCK_BYTES];
    used_node().encode(0, &mut block);
    for edit in pieces.next().unwrap_or_default().chunks_exact(10) {
        let (offset, value) = edit.split_at(2);
        let offset = usize::from(u16::from_le_bytes([offset[0], offset[1]]));
        block[offset % (BLOCK_BYTES - value.len())..][..value.len()].copy_from_slice(value);
    }
    let (mut meta, mut journal) = (Disk::default(), Disk::default());
    for (block, copy) in superblock::copies(block).into_iter().zip(0..) {
        meta.0.insert(copy_offset(copy), block);
    }
    let Ok(Some(superblock)) = Superblock::decode(0, &meta.0[&0]) else {
        return;
    };
    // Write a matching label, so that recovery accepts the journal and goes on to parse it.
    let mut first = [0; BLOCK_BYTES];
    label::encode(superblock.incarnation, superblock.journal_bytes, &mut first);
    journal.0.insert(0, first);
    let mut tail = superblock.applied;
    for piece in pieces.take(32) {
        put(piece, &mut tail, &superblock, &mut journal);
    }
    match recover(&mut meta, &mut journal, &mut Disk::default(), &config()) {
        Ok(recovered) => judge(recovered),
        Err(error) => crate::assert_readable(&error.to_string()),
    }
}

/// Returns an empty journal, a valid log, a log with a gap, and a log with a torn end.
pub fn seeds() -> Vec<Vec<u8>> {
    let epoch = [NEXT_EPOCH, 0, 4, 0, 0];
    let write = [COMMITTED, 0, 0, 1, 2, 3, 40, 2];
    let volumes = [COMMITTED, 0, 7, 0, 0];
    let late = [0, 3, 0, 9, 0];
    let torn = [TORN, 0, 0, 5, 3];
    let demote = [COMMITTED, 0, 6, 0, 0];
    vec![
        crate::joined(&[&[]]),
        crate::joined(&[&[], &epoch, &write, &volumes, &write, &demote]),
        crate::joined(&[&[], &epoch, &write, &late, &write]),
        crate::joined(&[&[], &epoch, &write, &torn]),
    ]
}
