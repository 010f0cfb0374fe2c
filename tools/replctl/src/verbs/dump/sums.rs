//! Dumps the checksum tables, and compares the stores with them.

use std::ops::Range;

use repl_base::Failure;
use repl_cluster::config::{self, Config, Node};
use replicator::journal::scan::{Decision, scan};
use replicator::meta::superblock::Superblock;
use replicator::recover::BlockRead;
use replicator::store::recognition::Unapplied;
use replicator::store::sums::{BlockSum, Found, PageRead, SumTable, Table, file_bytes};
use replicator::types::{BLOCK_BYTES, BLOCK_BYTES_U64, Seq, VolumeId};

use super::line::{self, Line};
use super::{Disk, Out, describe_read_error};

/// The number of blocks in one read.
const CHUNK_BLOCKS: u64 = 256;

/// The maximum number of damaged block ranges that are printed for one volume.
const RANGES_MAX: usize = 100;

/// One volume of the checksum tables.
struct Volume {
    id: VolumeId,
    name: String,
    bytes: u64,
}

/// The checksum tables of a node's stores and of its stage.
pub(super) struct Tables {
    volumes: Vec<Volume>,
    stores: SumTable,
    staged: SumTable,
}

/// Loads both tables and prints their state. Volume sizes come from the superblock, or from the
/// config if there is none.
pub(super) fn dump(
    disk: &mut Disk,
    config: &Config,
    superblock: Option<&Superblock>,
    out: &mut Out,
) -> Result<Tables, Failure> {
    let path = disk.path.display().to_string();
    out.file("checksums", disk)?;
    let named: Vec<(String, u64)> = match superblock {
        Some(superblock) => {
            let volumes = superblock.volumes.slots();
            volumes.map(|v| (v.name.to_string(), v.bytes)).collect()
        }
        None => {
            let volumes = config.volumes.iter();
            volumes.map(|v| (v.name.clone(), v.size_bytes)).collect()
        }
    };
    let volumes: Vec<Volume> = (0..)
        .map(VolumeId)
        .zip(named)
        .map(|(id, (name, bytes))| Volume { id, name, bytes })
        .collect();
    let needed = file_bytes(volumes.iter().map(|v| v.bytes));
    if disk.bytes < needed {
        let text = format!("the file is truncated: it should have {needed} bytes");
        out.damage(&path, disk.bytes, text)?;
    }
    let applied = superblock.map_or(Seq(0), |s| s.applied.id.seq);
    let mut load = |table| {
        let mut pages = Vec::new();
        let sizes = volumes.iter().map(|v| v.bytes);
        let loaded = SumTable::load_each(table, sizes, disk, applied, |page| pages.push(page));
        (loaded, pages)
    };
    let (stores, pages) = load(Table::Stores);
    show(false, &volumes, &stores, &pages, &path, out)?;
    let resync = superblock.and_then(|s| s.resync);
    let (mut staged, pages) = load(resync.map_or(Table::Staged, |r| r.table()));
    let is_stage_stale = |s: &Superblock| {
        let sizes = s.volumes.sizes().chain(std::iter::repeat(0));
        s.resync
            .is_none_or(|r| !sizes.take(r.sizes.len()).eq(r.sizes))
    };
    if superblock.is_some_and(is_stage_stale) {
        // No resync is running for these volume sizes, so the staged table is stale.
        let sizes = volumes.iter().map(|v| v.bytes);
        staged = SumTable::new(Table::Staged, sizes);
    } else if pages.iter().any(|page| page.found != Found::default()) {
        show(true, &volumes, &staged, &pages, &path, out)?;
    }
    Ok(Tables {
        volumes,
        stores,
        staged,
    })
}

fn show(
    is_staged: bool,
    volumes: &[Volume],
    loaded: &SumTable,
    pages: &[PageRead],
    path: &str,
    out: &mut Out,
) -> Result<(), Failure> {
    for volume in volumes.iter().filter(|v| v.bytes > 0) {
        let mut found = Found::default();
        let of_volume = || pages.iter().filter(|page| page.volume == volume.id);
        for page in of_volume() {
            found += page.found;
        }
        let groups = loaded.groups(volume.id);
        let (mut written, mut newest) = (0, Seq(0));
        for (run, seq) in loaded.changes(volume.id) {
            (written, newest) = (written + run.end - run.start, newest.max(seq));
        }
        out.line(Line::Checksums(line::Checksums {
            table: if is_staged { "staged" } else { "stores" },
            volume: volume.name.clone(),
            pages: of_volume().count(),
            whole: found.whole,
            torn: found.doubtful,
            lost: found.lost,
            groups,
            groups_never_written: groups - written,
            newest: newest.0,
        }))?;
        for page in of_volume().filter(|page| page.found.lost > 0) {
            let text = format!(
                "both copies of a checksum page of volume {} are damaged (the second is at byte \
                 {}): its blocks cannot be checked until they are rewritten",
                volume.name, page.slots[1]
            );
            // A crash can leave a lost page in the staged table. That is not damage, because the
            // resync fetches the data again.
            match is_staged {
                false => out.damage(path, page.slots[0], text)?,
                true => out.note(format!("{path} at byte {}: {text}", page.slots[0]))?,
            }
        }
    }
    Ok(())
}

/// Returns the blocks that unapplied records change. The stores may have either version of them.
fn unapplied(
    superblock: &Superblock,
    journal: &mut Disk,
    out: &mut Out,
) -> Result<Unapplied, Failure> {
    let scanned = scan(superblock, journal);
    if scanned.end.decision == Decision::Damaged {
        let text = "the journal is damaged: its missing records may explain blocks that differ";
        out.note(text)?;
    }
    Ok(Unapplied::of(&scanned.parts.descriptors))
}

/// Compares each block of the stores with its checksum. Skips blocks with newer contents in the
/// journal or the stage.
pub(super) fn verify(
    tables: &Tables,
    node: &Node,
    superblock: &Superblock,
    journal: &mut Disk,
    out: &mut Out,
) -> Result<(), Failure> {
    let unapplied = unapplied(superblock, journal, out)?;
    for volume in tables.volumes.iter().filter(|v| v.bytes > 0) {
        let path = node.store_path(&config::Volume::named(&volume.name, volume.bytes));
        let mut store = Disk::open(&path)?;
        verify_volume(tables, volume, &unapplied, &mut store, out)?;
        if out.is_closed {
            return Ok(());
        }
    }
    Ok(())
}

fn verify_volume(
    tables: &Tables,
    volume: &Volume,
    unapplied: &Unapplied,
    store: &mut Disk,
    out: &mut Out,
) -> Result<(), Failure> {
    let path = store.path.display().to_string();
    out.file("store", store)?;
    let blocks = volume.bytes / BLOCK_BYTES_U64;
    let mut counts = line::Verified {
        volume: volume.name.clone(),
        blocks,
        ..Default::default()
    };
    let mut faults = Faults::new(path);
    let mut chunk = Vec::new();
    for first in (0..blocks).step_by(CHUNK_BLOCKS as usize) {
        let count = CHUNK_BLOCKS.min(blocks - first);
        chunk.resize(count as usize * BLOCK_BYTES, 0);
        let whole = store.read(first * BLOCK_BYTES_U64, &mut chunk).is_ok();
        for (block, bytes) in (first..).zip(chunk.chunks_exact_mut(BLOCK_BYTES)) {
            let sum = tables.stores.sum(volume.id, block);
            let staged = tables.staged.sum(volume.id, block) != BlockSum::UNKNOWN;
            let skipped = staged || unapplied.has(volume.id, block);
            let offset = block * BLOCK_BYTES_U64;
            let read = if whole {
                Ok(())
            } else {
                store.read(offset, bytes).map_err(describe_read_error)
            };
            match read {
                Err(text) => {
                    counts.unreadable += 1;
                    faults.add(block, format!("cannot be read: {text}"), out)?;
                }
                Ok(()) if skipped => counts.skipped += 1,
                Ok(()) if sum == BlockSum::UNKNOWN => counts.unknown += 1,
                Ok(()) if sum.admits(volume.id, block, bytes) => counts.same += 1,
                Ok(()) => {
                    counts.differ += 1;
                    let text = "the data does not match its checksum".to_owned();
                    faults.add(block, text, out)?;
                }
            }
        }
        if out.is_closed {
            return Ok(());
        }
    }
    faults.end(out)?;
    out.line(Line::Verified(counts))
}

/// Merges a store's adjacent faulty blocks into ranges, and prints them.
struct Faults {
    path: String,
    last: Option<(Range<u64>, String)>,
    ranges: usize,
}

impl Faults {
    fn new(path: String) -> Self {
        Self {
            path,
            last: None,
            ranges: 0,
        }
    }

    fn add(&mut self, block: u64, text: String, out: &mut Out) -> Result<(), Failure> {
        match &mut self.last {
            Some((range, same)) if range.end == block && *same == text => range.end += 1,
            _ => {
                self.flush(out)?;
                self.last = Some((block..block + 1, text));
            }
        }
        Ok(())
    }

    fn flush(&mut self, out: &mut Out) -> Result<(), Failure> {
        let Some((range, text)) = self.last.take() else {
            return Ok(());
        };
        self.ranges += 1;
        if self.ranges > RANGES_MAX {
            return Ok(());
        }
        let blocks = match range.end - range.start {
            1 => format!("block {}", range.start),
            count => format!("{count} blocks from block {}", range.start),
        };
        let text = format!("{blocks}: {text}");
        out.damage(&self.path, range.start * BLOCK_BYTES_U64, text)
    }

    fn end(mut self, out: &mut Out) -> Result<(), Failure> {
        self.flush(out)?;
        match self.ranges.checked_sub(RANGES_MAX) {
            None | Some(0) => Ok(()),
            Some(more) => out.note(format!("and {more} more block ranges of {}", self.path)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of reported ranges, and the text of the first.
    fn reported(blocks: impl IntoIterator<Item = (u64, &'static str)>) -> (usize, String) {
        let (mut faults, mut out) = (Faults::new("db".into()), Out::new(false));
        out.silent = true;
        for (block, text) in blocks {
            faults.add(block, text.into(), &mut out).unwrap();
        }
        faults.end(&mut out).unwrap();
        let (count, first) = out.damage.unwrap();
        (count, first.to_string())
    }

    #[test]
    fn only_adjacent_blocks_with_the_same_fault_form_a_range() {
        assert_eq!(
            reported([(3, "x"), (4, "x"), (5, "y"), (7, "y")]),
            (3, "db at byte 12288: 2 blocks from block 3: x".into())
        );
    }

    #[test]
    fn the_number_of_ranges_is_bounded() {
        assert_eq!(reported((0..200).map(|n| (2 * n, "x"))).0, RANGES_MAX);
    }
}
