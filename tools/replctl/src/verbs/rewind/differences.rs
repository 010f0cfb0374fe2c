//! Finds the blocks in which the volumes differ from their points, and the space that they need.

use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::sys::statvfs::statvfs;
use repl_base::Failure;
use repl_base::nodes::room::{Data, Survey};
use repl_base::ui::bar;
use repl_base::ui::output::counted;
use repl_cluster::config::size;
use repl_volume::undo::reader::{PointReader, ReadError};
use replicator::types::{BLOCK_BYTES, BLOCK_BYTES_U64};
use replicator::undo::point::Point;

use super::file::{CHANGE_BYTES_MAX, Change, FRAME_BYTES};
use super::plan::Part;
use super::site::Site;

/// The space that the rewind file leaves free for the node and the rest of the host.
const RESERVE_BYTES: u64 = 16 << 20;
const WINDOW_BLOCKS: u64 = (CHANGE_BYTES_MAX / BLOCK_BYTES) as u64;
/// Unchanged blocks between two ranges are read too, up to this many. Each read has a fixed cost.
const BRIDGE_BLOCKS: u64 = 16;
/// The windows that are read at once. They share one look at the undo file's header, which costs
/// more than a small window.
const BATCH_BYTES: usize = 2 * CHANGE_BYTES_MAX;

struct Pair<'a> {
    part: &'a Part,
    then: PointReader,
    now: PointReader,
    windows: Vec<Range<u64>>,
}

impl Pair<'_> {
    fn bytes_max(&self) -> u64 {
        self.windows.iter().map(|w| bytes_of(w) as u64).sum()
    }
}

pub(super) struct Differences<'a> {
    site: &'a Site<'a>,
    pairs: Vec<Pair<'a>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Block {
    Same,
    Zeroes,
    /// With whether the store has zeroes there now, and so may lack the space.
    Data(bool),
}

impl<'a> Differences<'a> {
    /// Compares the targets with `present`, or with the newest point.
    pub(super) fn open(
        site: &'a Site<'a>,
        parts: &'a [Part],
        present: Option<&Point>,
    ) -> Result<Self, Failure> {
        let (files, catalogue) = site.points()?;
        let mut pairs = Vec::new();
        for part in parts {
            let Some(target) = &part.target else { continue };
            let open = |at| {
                PointReader::open(site.node, files.clone(), at, (part.id, &part.name))
                    .map_err(|e| unreadable(part, &e))
            };
            let present = present.or(catalogue.points.last()).unwrap_or(target);
            let (mut then, now) = (open(target)?, open(present)?);
            if site.zeroes_lost {
                then.zero_lost();
            } else {
                require_whole(part, &then)?;
            }
            let windows = windows(then.image().overwritten());
            pairs.push(Pair {
                part,
                then,
                now,
                windows,
            });
        }
        Ok(Self { site, pairs })
    }

    fn bytes_max(&self) -> u64 {
        self.pairs.iter().map(Pair::bytes_max).sum()
    }

    /// Fails unless the rewind file fits. Reads all differences if that is in doubt, or if
    /// `is_thorough`.
    pub(super) fn check_space(&mut self, is_thorough: bool) -> Result<(), Failure> {
        let site = self.site;
        let dir = site.names.ready.parent().unwrap_or(Path::new("."));
        let found = statvfs(dir).map_err(|errno| site.file_failure(errno.into()))?;
        let replaced = site.names.ready.metadata().map_or(0, |file| file.len());
        let free = found
            .blocks_available()
            .saturating_mul(found.fragment_size())
            + replaced;
        if !is_thorough && free >= RESERVE_BYTES + 3 * self.bytes_max() {
            return Ok(());
        }
        let device = |path: &Path| path.metadata().ok().map(|file| file.dev());
        let mut stores = site.config.volumes.iter().map(|v| site.node.store_path(v));
        let holds_store = stores.any(|store| device(&store) == device(dir));
        let mut needed = RESERVE_BYTES;
        self.for_each("checking", |change, fills_hole| {
            let copies = u64::from(change.data.is_some()) + u64::from(fills_hole && holds_store);
            needed += FRAME_BYTES + copies * u64::from(change.bytes);
            Ok(())
        })?;
        if needed <= free {
            return Ok(());
        }
        let (needed, free) = size::texts(needed, free);
        Err(failed!(
            "the rewind needs {needed} in {}, but only {free} is free: make room there, or rewind \
             fewer volumes",
            dir.display()
        ))
    }

    /// Fails unless the stores of every host have the room for the changes. Reads all differences if
    /// that is in doubt.
    pub(super) fn check_hosts(&mut self) -> Result<(), Failure> {
        let site = self.site;
        let parts = Vec::from_iter(self.pairs.iter().map(|pair| pair.part));
        // For each part, the bytes that are written, and those of them that may fill holes.
        let survey = |amounts: &[(u64, u64)]| {
            let data = parts.iter().zip(amounts);
            let data = data.map(|(part, &(bytes, new_bytes))| {
                (part.name.clone(), Data::Writes { bytes, new_bytes })
            });
            Survey::for_data(site.config, site.node, &data.collect())
        };
        let most = self.pairs.iter().map(Pair::bytes_max);
        let mut found = survey(&Vec::from_iter(most.map(|bytes| (bytes, bytes))));
        if found.refusal().is_some() {
            let mut exact = vec![(0, 0); parts.len()];
            self.for_each("checking", |change, fills_hole| {
                let own = parts.iter().zip(&mut exact);
                for (_, (bytes, new_bytes)) in own.filter(|(part, _)| part.id.0 == change.slot) {
                    *bytes += u64::from(change.bytes);
                    *new_bytes += u64::from(fills_hole) * u64::from(change.bytes);
                }
                Ok(())
            })?;
            found = survey(&exact);
        }
        found.require_room()
    }

    /// Calls `each` with every change, and with whether it may fill a hole of the store.
    pub(super) fn for_each(
        &mut self,
        activity: &str,
        mut each: impl FnMut(Change<'_>, bool) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let bar = bar::bytes(self.bytes_max(), activity);
        let (mut old, mut new) = (Vec::new(), Vec::new());
        for pair in &mut self.pairs {
            let part = pair.part;
            for batch in batches(&pair.windows) {
                let has_old = read_together(&mut pair.then, batch, &mut old);
                let has_new = read_together(&mut pair.now, batch, &mut new);
                let mut at = 0;
                for window in batch {
                    let bytes = at..at + bytes_of(window);
                    at = bytes.end;
                    let (old, new) = (&mut old[bytes.clone()], &mut new[bytes]);
                    if !has_old {
                        read(&mut pair.then, window, old).map_err(|e| unreadable(part, &e))?;
                    }
                    // Present blocks that cannot be read are overwritten.
                    let is_known = has_new || read(&mut pair.now, window, new).is_ok();
                    list_changes(part, window, old, is_known.then_some(new), &mut each)?;
                }
                bar.inc(at as u64);
            }
        }
        bar.finish_and_clear();
        Ok(())
    }
}

/// Calls `each` with the changes that turn the `new` contents of a window into the `old` ones.
fn list_changes(
    part: &Part,
    window: &Range<u64>,
    old: &[u8],
    new: Option<&[u8]>,
    each: &mut impl FnMut(Change<'_>, bool) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut new = new.map(|new| new.chunks_exact(BLOCK_BYTES));
    let blocks = old.chunks_exact(BLOCK_BYTES);
    let blocks =
        Vec::from_iter(blocks.map(|old| compare(old, new.as_mut().and_then(Iterator::next))));
    let mut at = 0;
    for run in blocks.chunk_by(Block::eq) {
        let data = &old[at..][..run.len() * BLOCK_BYTES];
        let change = Change {
            slot: part.id.0,
            offset: window.start * BLOCK_BYTES_U64 + at as u64,
            bytes: u32::try_from(data.len()).expect("at most one window"),
            data: (run[0] != Block::Zeroes).then_some(data),
        };
        if run[0] != Block::Same {
            each(change, run[0] == Block::Data(true))?;
        }
        at += data.len();
    }
    Ok(())
}

fn compare(old: &[u8], new: Option<&[u8]>) -> Block {
    let is_zero = |block: &[u8]| block == [0; BLOCK_BYTES];
    if new == Some(old) {
        Block::Same
    } else if is_zero(old) {
        Block::Zeroes
    } else {
        Block::Data(new.is_none_or(is_zero))
    }
}

fn bytes_of(blocks: &Range<u64>) -> usize {
    (blocks.end - blocks.start) as usize * BLOCK_BYTES
}

/// Gives `buffer` the size of all `windows`, and tries to read them at once. After `false`, each
/// window needs its own [`read`], which also has bad blocks repaired.
fn read_together(reader: &mut PointReader, windows: &[Range<u64>], buffer: &mut Vec<u8>) -> bool {
    buffer.resize(windows.iter().map(bytes_of).sum(), 0);
    let end = reader.image().bytes() / BLOCK_BYTES_U64;
    windows.iter().all(|window| window.end <= end) && reader.try_ranges(windows, buffer).is_ok()
}

/// Reads `blocks`. Those past the image's end are zeroes, as they were when the volume grew.
fn read(reader: &mut PointReader, blocks: &Range<u64>, buffer: &mut [u8]) -> Result<(), ReadError> {
    let bytes_until = |end: u64| end.saturating_sub(blocks.start) as usize * BLOCK_BYTES;
    let end = blocks.end.min(reader.image().bytes() / BLOCK_BYTES_U64);
    let (inside, outside) = buffer.split_at_mut(bytes_until(end));
    outside.fill(0);
    if inside.is_empty() {
        return Ok(());
    }
    reader.read(blocks.start, inside)
}

/// Covers ascending ranges with windows of at most [`WINDOW_BLOCKS`].
fn windows(ranges: impl Iterator<Item = Range<u64>>) -> Vec<Range<u64>> {
    let mut all: Vec<Range<u64>> = Vec::new();
    for mut range in ranges {
        while !range.is_empty() {
            let near = all.pop_if(|last| {
                range.start - last.end <= BRIDGE_BLOCKS && range.start - last.start < WINDOW_BLOCKS
            });
            let start = near.map_or(range.start, |last| last.start);
            range.start = range.end.min(start + WINDOW_BLOCKS);
            all.push(start..range.start);
        }
    }
    all
}

/// Groups the windows, so that each group has at most [`BATCH_BYTES`].
fn batches(windows: &[Range<u64>]) -> impl Iterator<Item = &[Range<u64>]> {
    let mut bytes = 0;
    windows.chunk_by(move |last, next| {
        bytes += bytes_of(last);
        let fits = bytes + bytes_of(next) <= BATCH_BYTES;
        if !fits {
            bytes = 0;
        }
        fits
    })
}

fn require_whole(part: &Part, point: &PointReader) -> Result<(), Failure> {
    let mut lost = point.image().lost();
    let Some(first) = lost.next() else {
        return Ok(());
    };
    bail!(
        "the point lacks {} of {}, from block {first} on, which this node could not read at that \
         time. Use a later point, or another node. If no node had a good copy, add --zero-lost to \
         rewind the rest",
        counted(1 + lost.count() as u64, "block"),
        part.name
    );
}

fn unreadable(part: &Part, error: &ReadError) -> Failure {
    failed!(
        "{} cannot be rewound: {error}; replctl points lists the other points and nodes",
        part.name
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn windows_join_near_ranges_and_split_long_ones() {
        let ranges = [0..1, 1..2, 18..19, 36..600, 601..602];
        assert_eq!(
            windows(ranges.into_iter()),
            [0..19, 36..292, 292..548, 548..602]
        );
    }

    #[test]
    fn batches_have_all_windows_and_a_bounded_size() {
        let all = [0..256, 256..511, 600..601, 700..701, 800..1056, 1056..1312];
        assert_eq!(
            Vec::from_iter(batches(&all)),
            [&all[..3], &all[3..5], &all[5..]]
        );
    }
}
