//! Dumps the journal: its label, the log as `repld` would read it, the reason why the log ends, and
//! any batches past the end.

use std::collections::BTreeMap;
use std::ops::Range;

use repl_base::Failure;
use repl_cluster::admin::next_steps::start_error;
use replicator::journal::batch::labels::{bookmark_of, time_of};
use replicator::journal::batch::{self, BATCH_BLOCKS_MAX, BatchFault, Header, Kind};
use replicator::journal::log::INFLIGHT_BLOCKS_MAX;
use replicator::journal::scan::{Decision, Seen, scan, scan_applied};
use replicator::meta::label;
use replicator::meta::superblock::Superblock;
use replicator::recover::BlockRead;
use replicator::types::{BLOCK_BYTES, BLOCK_BYTES_U64};

use super::line::{self, Line};
use super::meta::id;
use super::{Disk, Out, describe_read_error};

/// A buffered reader of the journal's ring of blocks.
struct Ring<'a> {
    disk: &'a mut Disk,
    blocks: u64,
    /// The buffered blocks: the index of the first, and their bytes. The range never wraps around.
    part: (u64, Vec<u8>),
    /// A range in which a large read failed. Its blocks are read one at a time.
    singly: Range<u64>,
}

/// The number of blocks in one read.
const PART_BLOCKS: u64 = 1024;

impl Ring<'_> {
    fn offset(&self, position: u64) -> u64 {
        (1 + position % self.blocks) * BLOCK_BYTES_U64
    }

    /// Returns the block at a log position, or the reason why it cannot be read.
    fn block(&mut self, position: u64) -> Result<&[u8], String> {
        let at = position % self.blocks;
        let (from, bytes) = &self.part;
        let is_buffered = at >= *from && (at - from) * BLOCK_BYTES_U64 < bytes.len() as u64;
        if !is_buffered {
            let count = PART_BLOCKS.min(self.blocks - at);
            if !self.singly.contains(&at) && self.fill(at, count).is_err() {
                self.singly = at..at + count;
            }
            if self.singly.contains(&at) {
                self.fill(at, 1)?;
            }
        }
        let begin =
            usize::try_from((at - self.part.0) * BLOCK_BYTES_U64).map_err(|e| e.to_string())?;
        Ok(&self.part.1[begin..begin + BLOCK_BYTES])
    }

    fn fill(&mut self, at: u64, count: u64) -> Result<(), String> {
        let length = usize::try_from(count * BLOCK_BYTES_U64).map_err(|e| e.to_string())?;
        let mut bytes = std::mem::take(&mut self.part.1);
        bytes.resize(length, 0);
        let offset = self.offset(at);
        let result = self
            .disk
            .read(offset, &mut bytes)
            .map_err(describe_read_error);
        self.part = match result {
            Ok(()) => (at, bytes),
            Err(_) => (0, Vec::new()),
        };
        result
    }

    /// Reads the batch at a log position. Returns its header, its bytes, and its fault, if any.
    fn batch(&mut self, position: u64) -> Result<(Header, Vec<u8>, Option<BatchFault>), String> {
        let mut bytes = self.block(position)?.to_vec();
        let header = batch::read_header(&bytes).map_err(|fault| fault.to_string())?;
        for block in 1..u64::from(header.blocks().min(BATCH_BLOCKS_MAX)) {
            let next = self.block(position + block)?.to_vec();
            bytes.extend(next);
        }
        let fault = batch::verify(&bytes).err();
        Ok((header, bytes, fault))
    }
}

pub(super) fn dump(
    disk: &mut Disk,
    superblock: Option<&Superblock>,
    out: &mut Out,
) -> Result<(), Failure> {
    let path = disk.path.display().to_string();
    out.file("journal", disk)?;
    let mut block = [0; BLOCK_BYTES];
    let label = disk.read(0, &mut block).map_err(describe_read_error);
    let label = label.and_then(|()| match superblock {
        Some(superblock) => label::check(superblock, &block).map_err(start_error),
        None => Ok(()),
    });
    match label {
        Ok(()) => {
            let state = match superblock {
                Some(_) => "intact, belongs to this node",
                None => "owner not checked: the metadata is missing",
            };
            let state = state.to_owned();
            out.line(Line::Label { state })?;
        }
        Err(text) => {
            let state = "wrong".to_owned();
            out.line(Line::Label { state })?;
            out.damage(&path, 0, text)?;
        }
    }
    let bytes = superblock.map_or(disk.bytes, |s| s.journal_bytes);
    if bytes > disk.bytes {
        let text = format!("the journal is truncated: it should have {bytes} bytes");
        out.damage(&path, disk.bytes, text)?;
    }
    let blocks = (bytes / BLOCK_BYTES_U64).saturating_sub(1);
    if blocks == 0 {
        return Ok(());
    }
    let scanned = superblock.map(|superblock| {
        let mut scanned = scan(superblock, disk);
        scan_applied(superblock, disk, &mut scanned.parts);
        (superblock, scanned)
    });
    let mut ring = Ring {
        disk,
        blocks,
        part: (0, Vec::new()),
        singly: 0..0,
    };
    let Some((superblock, scanned)) = scanned else {
        return list_in_file_order(&mut ring, out);
    };
    let names: Vec<String> = superblock
        .volumes
        .slots()
        .map(|v| v.name.to_string())
        .collect();
    let parts = &scanned.parts;
    let (start, last) = (&parts.start, parts.entries.last());
    let end = last.map_or(start.position, |e| e.end());
    if start.id == label::IMAGE && start.checksum == 0 {
        out.note("the log begins after the adopted data, which only the stores have")?;
    } else if start.blocks > 0 {
        explain_log_start(&mut ring, start.position, start.blocks, end, out)?;
    }
    for (number, entry) in parts.entries.iter().enumerate() {
        let applied = number < parts.applied_entries;
        match ring.batch(entry.position) {
            Ok((header, bytes, None)) => {
                let offset = ring.offset(entry.position);
                out.line(Line::Batch(shown(&header, &bytes, offset, applied, &names)))?;
            }
            Ok((_, _, Some(fault))) => {
                out.damage(&path, ring.offset(entry.position), fault.to_string())?;
            }
            Err(text) => out.damage(&path, ring.offset(entry.position), text)?,
        }
        if out.is_closed {
            return Ok(());
        }
    }
    let tail = last.map_or(start.id, |e| e.id());
    let offset = ring.offset(end);
    let (found, meaning) = (seen(scanned.seen), describe_decision(scanned.end.decision));
    if scanned.end.decision == Decision::Damaged {
        let why = match ring.batch(end) {
            Ok((_, _, Some(fault))) => fault.to_string(),
            Ok(_) => "the batch is out of sequence".to_owned(),
            Err(text) => text,
        };
        let text = format!(
            "the record after {} is missing, although records up to {} were acknowledged: {why}",
            id(tail),
            id(scanned.damaged_until.max(superblock.acked))
        );
        out.damage(&path, offset, text)?;
    }
    out.line(Line::End {
        offset,
        after: id(tail),
        row: scanned.end.label,
        found,
        meaning,
    })?;
    list_past_the_end(&mut ring, superblock, end, tail.seq.0, &names, out)
}

/// Explains why the log has no older batches. Usually the ring has overwritten them.
fn explain_log_start(
    ring: &mut Ring<'_>,
    position: u64,
    blocks: u32,
    end: u64,
    out: &mut Out,
) -> Result<(), Failure> {
    let Some(before) = position.checked_sub(u64::from(blocks)) else {
        return Ok(());
    };
    let offset = ring.offset(before);
    // A resync continues the log after the node's last batch, and skips the records in between.
    let ends_here = |at: u64| {
        let batch = ring.batch(at);
        batch.is_ok_and(|(header, _, fault)| {
            fault.is_none() && at + u64::from(header.blocks()) == position
        })
    };
    if (position.saturating_sub(u64::from(BATCH_BLOCKS_MAX))..position).any(ends_here) {
        let text = format!("{offset:>10} the log begins after a resync; the stores have its data");
        return out.note(text);
    }
    let why = match ring.batch(before) {
        Ok((_, _, Some(fault))) => fault.to_string(),
        Ok((_, _, None)) => "another batch is in its place".into(),
        Err(text) => text,
    };
    // Only writes up to `in_flight` blocks past the end can have overwritten the older batch. If
    // they cannot reach it, it is damaged.
    let in_flight = INFLIGHT_BLOCKS_MAX + u64::from(BATCH_BLOCKS_MAX);
    if end + in_flight <= before + ring.blocks {
        let path = ring.disk.path.display().to_string();
        let text = format!(
            "{why}; the stores have this data, but a peer that needs this or an older batch must \
             resync"
        );
        return out.damage(&path, offset, text);
    }
    out.note(format!(
        "{offset:>10} older batches are overwritten ({why}); the stores have their \
             data"
    ))
}

/// Lists this log's batches that lie past its end, and unreadable blocks. Recovery ignores such
/// batches, but they show which records existed.
fn list_past_the_end(
    ring: &mut Ring<'_>,
    superblock: &Superblock,
    end: u64,
    tail: u64,
    names: &[String],
    out: &mut Out,
) -> Result<(), Failure> {
    let mut later = 0;
    let mut unreadable = BTreeMap::<String, (u64, u64)>::new();
    for position in end..end + ring.blocks {
        let offset = ring.offset(position);
        let header = match ring.block(position) {
            Ok(block) => batch::read_header(block),
            Err(text) => {
                unreadable.entry(text).or_insert((offset, 0)).1 += 1;
                continue;
            }
        };
        let Ok(header) = header else { continue };
        let ours = header.uuid == superblock.uuid && header.history == superblock.history;
        if !ours || header.first.0 <= tail {
            continue;
        }
        later += 1;
        if later > 20 {
            continue;
        }
        let state = match ring.batch(position) {
            Ok((_, _, Some(fault))) => fault.to_string(),
            Ok((_, bytes, None)) => {
                let batch = shown(&header, &bytes, offset, false, names);
                Line::Batch(batch).to_string().trim().to_owned()
            }
            Err(text) => text,
        };
        out.note(format!(
            "past the end, at byte {offset}: records {}.{}..{}: {state}",
            header.epoch,
            header.first,
            header.last()
        ))?;
    }
    if later > 20 {
        out.note(format!("and {} more batches past the end", later - 20))?;
    }
    for (text, (first, count)) in unreadable {
        let path = ring.disk.path.display().to_string();
        let text = format!("{count} blocks from this offset cannot be read: {text}");
        out.damage(&path, first, text)?;
    }
    Ok(())
}

/// Lists all batches in file order. Without metadata, the start of the log is unknown.
fn list_in_file_order(ring: &mut Ring<'_>, out: &mut Out) -> Result<(), Failure> {
    out.note(
        "without metadata the start of the log is unknown: listing all batches in file order",
    )?;
    let mut position = 0;
    let mut unreadable = None;
    while position < ring.blocks && !out.is_closed {
        match ring.batch(position) {
            Ok((header, bytes, fault)) => {
                let offset = ring.offset(position);
                let mut batch = shown(&header, &bytes, offset, false, &[]);
                if fault.is_none() {
                    position += u64::from(header.blocks());
                } else {
                    batch.records.clear();
                    batch.mark = None;
                    position += 1;
                }
                out.line(Line::Batch(batch))?;
                if let Some(fault) = fault {
                    let text = format!("{:>12} its payload is overwritten or damaged: {fault}", "");
                    out.note(text)?;
                }
            }
            Err(text) => {
                if ring.block(position).is_err() {
                    unreadable.get_or_insert((ring.offset(position), text));
                }
                position += 1;
            }
        }
    }
    if let Some((offset, text)) = unreadable {
        let path = ring.disk.path.display().to_string();
        out.damage(&path, offset, text)?;
    }
    Ok(())
}

fn shown(
    header: &Header,
    bytes: &[u8],
    offset: u64,
    applied: bool,
    names: &[String],
) -> line::Batch {
    let records = batch::descriptors(bytes, header).flatten().map(|record| {
        let (kind, about) = match record.kind {
            Kind::Write => ("write", true),
            Kind::Zero {
                may_deallocate: true,
            } => ("trim", true),
            Kind::Zero { .. } => ("zero", true),
            Kind::Epoch => ("epoch", false),
            Kind::Membership => ("membership", false),
            Kind::Demote => ("demote", false),
            Kind::Volumes if record.is_write_leases() => ("write-leases", false),
            Kind::Volumes if record.is_bookmark() => ("mark", false),
            Kind::Volumes => ("volumes", false),
        };
        let volume = usize::from(record.volume.0);
        let name = || {
            names
                .get(volume)
                .cloned()
                .unwrap_or(format!("volume {volume}"))
        };
        line::Record {
            kind,
            volume: about.then(name),
            offset: record.block * BLOCK_BYTES_U64,
            bytes: u64::from(record.blocks) * BLOCK_BYTES_U64,
        }
    });
    line::Batch {
        offset,
        bytes: u64::from(header.blocks()) * BLOCK_BYTES_U64,
        epoch: header.epoch.0,
        first: header.first.0,
        last: header.last().0,
        committed: header.committed.0,
        applied,
        records: records.collect(),
        time_ms: time_of(bytes).map(|time| time.0),
        mark: (header.blocks() > 1)
            .then(|| bookmark_of(bytes))
            .flatten()
            .map(|name| name.to_string()),
    }
}

fn seen(seen: Seen) -> &'static str {
    match seen {
        Seen::Next => "the next batch is there",
        Seen::NextTorn => "the next batch's header is there, its payload does not verify",
        Seen::Blank => "zeroes, never written",
        Seen::Stale => "old data from an earlier pass or a truncated tail",
        Seen::Garbage => "neither zeroes nor a batch",
        Seen::Unreadable => "the block cannot be read",
    }
}

fn describe_decision(decision: Decision) -> &'static str {
    match decision {
        Decision::Accept => "the log continues",
        Decision::End => "nothing was lost",
        Decision::Cut => "an unacknowledged write was torn and is discarded",
        Decision::Damaged => {
            "acknowledged records are missing: repld starts, but the node does not count until \
             it has caught up"
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ring_wraps_around_after_the_label_and_reads_the_blocks_before_a_fault() {
        let site = repl_testing::Site::new("a");
        std::fs::write(
            site.path("journal"),
            [0, 1, 2, 3].map(|byte| [byte; BLOCK_BYTES]).concat(),
        )
        .unwrap();
        let disk = &mut Disk::open(&site.path("journal")).unwrap();
        let mut ring = Ring {
            disk,
            blocks: 4,
            part: (0, Vec::new()),
            singly: 0..0,
        };
        let read = [1, 2, 3, 4, 5].map(|position| ring.block(position).ok().map(|block| block[0]));
        assert_eq!(read, [Some(2), Some(3), None, Some(1), Some(2)]);
    }
}
