//! Scans the ring at startup, to find the batches, the end of the log, and the reason for that end.
//!
//! A break in the chain of batches is either the true end, a write torn by a crash, or damage to an
//! acknowledged record. [`decide`] distinguishes these cases. Records are cut only if they cannot
//! have been acknowledged. If a damaged record may have been acknowledged, the node does not count
//! until its log reaches that record again.

use crate::io::disk::BlockRead;
use crate::io::disk::DiskError;
use crate::journal::batch::{self, BATCH_BLOCKS_MAX, BatchFault, Header};
use crate::journal::log::{
    Entry, INFLIGHT_BATCHES_MAX, INFLIGHT_BLOCKS_MAX, LogParts, TableAt, Tail, epoch_of,
    note_epoch, ring_parts,
};
use crate::journal::walk::{Walk, belongs_to_log};
use crate::meta::config::ConfigAt;
use crate::meta::label::LABEL_BLOCKS;
use crate::meta::superblock::Superblock;
use crate::meta::write_leases::WriteLeasesAt;
use crate::types::*;

/// The contents of the position where the next batch would begin.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Seen {
    /// The next batch, intact.
    Next,
    /// The next batch's header, with a payload that does not verify.
    NextTorn,
    /// Zeroes: never written.
    Blank,
    /// A valid header that does not follow the tail: from an earlier lap, a cut tail or a
    /// misdirected write.
    Stale,
    /// Neither zeroes nor a valid header.
    Garbage,
    /// The read failed.
    Unreadable,
}

/// The scan's action at a position.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Decision {
    /// Accept the batch and continue.
    Accept,
    /// The log ends here; nothing was lost.
    End,
    /// The log ends here. An unacknowledged write was torn.
    Cut,
    /// The log ends here, and a record that may have been acknowledged is damaged. The node does
    /// not count until it has caught up.
    Damaged,
}

/// One row of the decision table in [`decide`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Case {
    /// The row's name, for logs and tests.
    pub label: char,
    /// The action to take.
    pub decision: Decision,
}

/// The decision table of the scan. Its inputs are:
///
/// - `seen`: the contents of the position.
/// - `acknowledged`: whether a record at or after the position is known to have been acknowledged
///   or committed.
/// - `survivors`: whether a later batch of this log was found nearby.
#[must_use]
pub fn decide(seen: Seen, acknowledged: bool, survivors: bool) -> Case {
    let (label, decision) = match (seen, acknowledged, survivors) {
        // The next batch verifies.
        (Seen::Next, _, _) => ('A', Decision::Accept),
        // The batch is missing, but it or a later one was acknowledged: corruption, or a lost or
        // misdirected write.
        (_, true, _) => ('B', Decision::Damaged),
        // The read failed, so the contents are unknown.
        (Seen::Unreadable, false, _) => ('C', Decision::Damaged),
        // Never written, and nothing follows.
        (Seen::Blank, false, false) => ('D', Decision::End),
        // A leftover from an earlier lap or a cut tail, and nothing follows.
        (Seen::Stale, false, false) => ('E', Decision::End),
        // The header is there and the payload is torn.
        (Seen::NextTorn, false, false) => ('F', Decision::Cut),
        // The header is torn.
        (Seen::Garbage, false, false) => ('G', Decision::Cut),
        // Several writes were in flight, and a later one reached the disk. None of them was
        // acknowledged.
        (Seen::Blank, false, true) => ('H', Decision::Cut),
        (Seen::Stale, false, true) => ('I', Decision::Cut),
        (Seen::NextTorn | Seen::Garbage, false, true) => ('J', Decision::Cut),
    };
    Case { label, decision }
}

/// The result of a scan.
#[derive(Debug)]
pub struct Scanned {
    /// The log.
    pub parts: LogParts,
    /// The committed floor, according to the log and the superblock.
    pub committed: Seq,
    /// The node is damaged until its log reaches this record. [`RecordId::NONE`] if it is not
    /// damaged.
    pub damaged_until: RecordId,
    /// The row of the decision table that ended the scan.
    pub end: Case,
    /// The contents of the position after the log's end.
    pub seen: Seen,
    /// Whether the newest epoch's Primary is known to have committed its demote record.
    pub demoted: bool,
}

impl Scanned {
    /// Returns the state that the superblock alone gives, for a node that has no log or has not
    /// read it yet.
    pub(crate) fn no_log(superblock: &Superblock) -> Self {
        Self {
            parts: LogParts {
                ring_blocks: ring_blocks(superblock.journal_bytes),
                start: superblock.applied,
                entries: Vec::new(),
                applied_entries: 0,
                ring_floor: Seq(1),
                applied: superblock.applied,
                descriptors: Vec::new(),
                epochs: superblock.epochs.clone(),
                configs: superblock.config.iter().cloned().collect(),
                tables: vec![TableAt {
                    at: superblock.volumes_at,
                    volumes: superblock.volumes.clone(),
                }],
                leases: vec![WriteLeasesAt::as_of(
                    superblock.applied.id.seq,
                    superblock.write_leases,
                )],
            },
            committed: superblock.committed,
            damaged_until: superblock.damaged_until,
            end: decide(Seen::Blank, false, false),
            seen: Seen::Blank,
            demoted: false,
        }
    }
}

/// Returns the size of a journal's ring in blocks, or 0 if there is no journal.
#[must_use]
pub fn ring_blocks(journal_bytes: u64) -> u64 {
    (journal_bytes / BLOCK_BYTES_U64).saturating_sub(LABEL_BLOCKS)
}

/// A read-ahead buffer over the ring, filled by large reads.
struct Window<'a, R> {
    disk: &'a mut R,
    ring_blocks: u64,
    from: u64,
    /// The number of valid blocks in `bytes`.
    blocks: u32,
    bytes: Vec<u8>,
    /// The size of the next read in blocks. It starts small, because the log may end soon, and then
    /// doubles.
    ahead: u32,
    /// The limit of `ahead`. A read error halves it, so that a fault further on does not hide the
    /// blocks before it. It never grows again, because each failed read is slow.
    ahead_max: u32,
}

const WINDOW_BLOCKS_FIRST: u32 = 32;
const WINDOW_BLOCKS_MAX: u32 = 512;

impl<'a, R: BlockRead> Window<'a, R> {
    fn new(disk: &'a mut R, ring_blocks: u64) -> Self {
        Self {
            disk,
            ring_blocks,
            from: 0,
            blocks: 0,
            bytes: Vec::new(),
            ahead: WINDOW_BLOCKS_FIRST,
            ahead_max: WINDOW_BLOCKS_MAX,
        }
    }

    fn has(&self, position: u64, blocks: u32) -> bool {
        let end = self.from + u64::from(self.blocks);
        position >= self.from && position + u64::from(blocks) <= end
    }

    /// Returns the first position in `position..end` that may hold data. A new ring is mostly
    /// holes, which need not be read.
    fn next_data(&mut self, position: u64, end: u64) -> Option<u64> {
        if position < end && self.has(position, 1) {
            return Some(position);
        }
        let mut from = position;
        while from < end {
            let at = from % self.ring_blocks;
            let lap_ends = end.min(from + self.ring_blocks - at);
            let offset = (LABEL_BLOCKS + at) * BLOCK_BYTES_U64;
            let next = self.disk.next_data(offset);
            let next = next.map(|next| from + next.saturating_sub(offset) / BLOCK_BYTES_U64);
            if let Some(next) = next.filter(|next| *next < lap_ends) {
                return Some(next);
            }
            from = lap_ends;
        }
        None
    }

    fn get(&mut self, position: u64, blocks: u32) -> Result<&[u8], DiskError> {
        if !self.has(position, blocks) {
            while let Err(error) = self.fill(position, self.ahead.max(blocks)) {
                if self.ahead <= blocks {
                    return Err(error);
                }
                self.ahead /= 2;
                self.ahead_max = self.ahead;
            }
            self.ahead = (self.ahead * 2).min(self.ahead_max);
        }
        let at = (position - self.from) as usize * BLOCK_BYTES;
        Ok(&self.bytes[at..at + blocks as usize * BLOCK_BYTES])
    }

    /// Reads these blocks, and none ahead.
    fn exactly(&mut self, position: u64, blocks: u32) -> Result<&[u8], DiskError> {
        self.fill(position, blocks)?;
        Ok(&self.bytes[..blocks as usize * BLOCK_BYTES])
    }

    fn fill(&mut self, position: u64, blocks: u32) -> Result<(), DiskError> {
        self.blocks = 0;
        let length = blocks as usize * BLOCK_BYTES;
        if self.bytes.len() < length {
            // The old contents are not needed, so allocate instead of resizing, which would copy
            // them.
            self.bytes = vec![0; length];
        }
        for (offset, first, blocks) in ring_parts(self.ring_blocks, position, blocks) {
            let part = &mut self.bytes[first as usize * BLOCK_BYTES..];
            self.disk
                .read(offset, &mut part[..blocks as usize * BLOCK_BYTES])?;
        }
        (self.from, self.blocks) = (position, blocks);
        Ok(())
    }
}

/// Classifies the position after `tail`. Also returns the header if the next batch is there and
/// intact.
fn classify_next<R: BlockRead>(
    window: &mut Window<'_, R>,
    superblock: &Superblock,
    tail: &Tail,
) -> (Seen, Option<Header>) {
    let next = window.next_data(tail.position, tail.position + 1);
    if next.is_none() {
        return (Seen::Blank, None);
    }
    let block = match window.get(tail.position, 1) {
        Ok(block) => block,
        Err(_) => return (Seen::Unreadable, None),
    };
    let header = match batch::read_header(block) {
        Ok(header) => header,
        Err(_) if block.iter().all(|&b| b == 0) => return (Seen::Blank, None),
        Err(BatchFault::Magic | BatchFault::HeaderChecksum) => return (Seen::Garbage, None),
        Err(_) => return (Seen::Stale, None),
    };
    // A real batch never overwrites the start of recovery. Reject one that would, even if its
    // checksums are valid.
    let ring_end = superblock.applied.position + window.ring_blocks;
    if !belongs_to_log(&header, superblock)
        || header.prev_id() != tail.id
        || header.prev_checksum != tail.checksum
        || tail.position + u64::from(header.blocks()) > ring_end
    {
        return (Seen::Stale, None);
    }
    match window
        .get(tail.position, header.blocks())
        .map(batch::verify)
    {
        Ok(Err(_)) if planted!(ScanTrustsPayload) => (Seen::Next, Some(header)),
        Ok(Ok(verified)) => (Seen::Next, Some(verified)),
        Ok(Err(_)) => (Seen::NextTorn, None),
        Err(_) => (Seen::Unreadable, None),
    }
}

/// The batches past the end that was found. *Survivors* can only have been written after that end.
#[derive(Clone, Copy, Default)]
struct Survivors {
    /// Whether any survivor was found.
    found: bool,
    /// The last record that the survivors prove to have been committed, or durable on this node.
    proven: Seq,
    /// The newest record among the survivors.
    last: RecordId,
    /// The first record of the oldest applied batch. The ring overwrites its oldest batches, so
    /// they lie directly past the end.
    oldest_applied: Option<Seq>,
}

/// The number of unreadable blocks after which the search for survivors stops.
const FAULTS_MAX: u32 = 64;

/// Whether a batch was applied. A batch of a cut tail has the wrong epoch for its records.
fn is_applied(header: &Header, superblock: &Superblock) -> bool {
    header.last() <= superblock.applied.id.seq
        && epoch_of(&superblock.epochs, header.first).is_none_or(|epoch| epoch == header.epoch)
}

/// Looks for survivors in the `reach` blocks past the end.
fn find_survivors<R: BlockRead>(
    window: &mut Window<'_, R>,
    superblock: &Superblock,
    tail: &Tail,
    reach: u64,
) -> Survivors {
    let next = tail.id.seq.next();
    let mut survivors = Survivors::default();
    let mut batches = 0;
    let mut faults = 0;
    let end = tail.position + reach.min(window.ring_blocks);
    let mut from = tail.position;
    while let Some(position) = window.next_data(from, end) {
        from = position + 1;
        let Ok(block) = window.get(position, 1) else {
            faults += 1;
            if faults == FAULTS_MAX {
                break;
            }
            continue;
        };
        let header = batch::read_header(block).ok();
        let Some(header) = header.filter(|header| belongs_to_log(header, superblock)) else {
            continue;
        };
        if is_applied(&header, superblock) {
            let oldest = survivors.oldest_applied.get_or_insert(header.first);
            *oldest = header.first.min(*oldest);
        } else if position > tail.position && header.epoch >= tail.id.epoch && header.first > next {
            survivors.found = true;
            survivors.last = survivors.last.max(header.last_id());
            // A batch from before the promised epoch may belong to a cut tail, and proves nothing
            // about the batches that replaced it.
            if header.epoch < superblock.promised {
                continue;
            }
            batches += 1;
            let too_far = position >= tail.position + INFLIGHT_BLOCKS_MAX;
            if too_far || batches >= INFLIGHT_BATCHES_MAX {
                // This batch lies beyond the in-flight limit, in blocks or in batches, so its write
                // began only after the missing batch was durable. A nearer batch proves nothing:
                // the peers alone may have advanced its committed floor.
                survivors.proven = survivors.proven.max(header.committed).max(next);
            }
        }
    }
    survivors
}

/// Reads the log of a node, from its applied floor on.
pub fn scan<R: BlockRead>(superblock: &Superblock, journal: &mut R) -> Scanned {
    let empty = Scanned::no_log(superblock);
    // The ring of an invalidated node holds batches of its former incarnation. (A node that became
    // Inconsistent and kept its log has recorded its tail in `acked`.)
    let in_place = superblock.resync.is_some_and(|r| r.in_place);
    let applied = superblock.applied.id;
    if in_place && applied == RecordId::NONE && superblock.acked == RecordId::NONE {
        return empty;
    }
    let mut parts = empty.parts;
    let mut window = Window::new(journal, parts.ring_blocks);
    let mut tail = parts.start;
    // The committed floor according to the log alone.
    let mut committed = applied.seq;
    let (end, seen, proven) = loop {
        let (seen, header) = classify_next(&mut window, superblock, &tail);
        let Some(header) = header else {
            let reach = INFLIGHT_BLOCKS_MAX + u64::from(BATCH_BLOCKS_MAX);
            let survivors = find_survivors(&mut window, superblock, &tail, reach);
            let mut proven = superblock
                .acked
                .seq
                .max(superblock.committed)
                .max(survivors.proven);
            if planted!(CutAcknowledged) {
                proven = survivors.proven;
            }
            // Compare the epoch too. An older epoch's tail that was cut for the acknowledged record
            // may still be on disk, and may be equally long.
            let forgotten = superblock.acked > tail.id && !planted!(CutAcknowledged);
            let acknowledged = proven >= tail.id.seq.next() || forgotten;
            let case = decide(seen, acknowledged, survivors.found);
            parts.ring_floor = survivors.oldest_applied.unwrap_or(parts.ring_floor);
            break (case, seen, proven);
        };
        let bytes = window
            .get(tail.position, header.blocks())
            .expect("the batch is still in the window");
        parts
            .descriptors
            .extend(batch::descriptors(bytes, &header).flatten());
        if let Some(config) = batch::config_of(bytes, &header) {
            parts.configs.push(ConfigAt {
                at: header.last_id(),
                config,
            });
        }
        if let Some(volumes) = batch::volumes_of(bytes, &header) {
            parts.tables.push(TableAt {
                at: header.last(),
                volumes,
            });
        }
        if let Some(leases) = batch::write_leases_of(bytes, &header) {
            let at = header.last();
            parts.leases.push(WriteLeasesAt { at, leases });
        }
        // The config of a forced promotion is stored in the superblock, not in a record (protocol
        // D2).
        if superblock.fork.is_some_and(|f| f.at == header.last_id()) {
            parts.configs.push(ConfigAt {
                at: header.last_id(),
                config: superblock.alone_after(parts.configs.last()),
            });
            committed = committed.max(header.last());
        }
        note_epoch(&mut parts.epochs, &header);
        committed = committed.max(header.committed);
        let entry = Entry::new(&header, tail.position, None);
        tail = entry.tail();
        parts.entries.push(entry);
    };
    let damaged_until = if end.decision == Decision::Damaged {
        // Any surviving batch after the damage may have been acknowledged too.
        let reach = parts.applied.position + parts.ring_blocks - tail.position;
        let lost = find_survivors(&mut window, superblock, &tail, reach).last;
        let least = if superblock.acked > tail.id && proven <= tail.id.seq {
            superblock.acked
        } else {
            RecordId {
                epoch: tail.id.epoch.max(superblock.acked.epoch),
                seq: proven.max(tail.id.seq.next()),
            }
        };
        least.max(lost).max(superblock.damaged_until)
    } else if tail.id >= superblock.damaged_until {
        RecordId::NONE
    } else {
        superblock.damaged_until
    };
    // The superblock's committed floor applies only to the log that it was written for. If that log
    // had reached a newer epoch, the scanned log may end with a tail that was cut. Those records
    // were never committed: other records with the same numbers were.
    let same_log = superblock.acked.epoch <= tail.id.epoch;
    let known = if same_log {
        superblock.committed
    } else {
        Seq(0)
    };
    let committed = committed.max(known).min(tail.id.seq);
    let demoted = committed == tail.id.seq && ends_with_demotion(&mut window, &tail);
    Scanned {
        parts,
        committed,
        damaged_until,
        end,
        seen,
        demoted,
    }
}

/// Whether the batch before `tail` ends its epoch.
fn ends_with_demotion<R: BlockRead>(window: &mut Window<'_, R>, tail: &Tail) -> bool {
    // A demote record has no payload, and is alone in its batch.
    let position = tail.position.checked_sub(1).filter(|_| tail.blocks == 1);
    let Some(Ok(block)) = position.map(|position| window.exactly(position, 1)) else {
        return false;
    };
    batch::read_header(block).is_ok_and(|header| {
        let mut records = batch::descriptors(block, &header).flatten();
        header.checksum == tail.checksum && records.any(|r| r.kind == batch::Kind::Demote)
    })
}

/// Adds all applied batches that the ring still holds to the result of a [`scan`]. That can read
/// the whole journal.
pub fn scan_applied<R: BlockRead>(superblock: &Superblock, journal: &mut R, parts: &mut LogParts) {
    let end = parts.entries.last();
    let end = end.map_or(parts.start.position, Entry::end);
    let mut walk = Walk::new(parts.ring_blocks, end);
    let (mut window, mut applied) = (Window::new(journal, parts.ring_blocks), Vec::new());
    while let Some(range) = walk.next_read(parts.start, WINDOW_BLOCKS_MAX.into()) {
        let blocks = u32::try_from(range.end - range.start).expect("a read has few blocks");
        let Ok(bytes) = window.exactly(range.start, blocks) else {
            walk.on_read_failed();
            continue;
        };
        let step = || walk.step(&mut parts.start, range.start, bytes, superblock);
        applied.extend(std::iter::from_fn(step));
    }
    parts.applied_entries += applied.len();
    parts.entries.splice(..0, applied.into_iter().rev());
}

#[cfg(test)]
mod tests;
