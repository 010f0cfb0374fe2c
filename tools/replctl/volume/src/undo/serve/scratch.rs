//! The changes that clients make to a served point. They are in a sparse file without a name, so
//! the kernel frees it however the process ends.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use nix::fcntl::{FallocateFlags, fallocate};
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use repl_base::Failure;
use repl_cluster::config::{Node, Volume};
use repl_cluster::node::stores::space;
use replicator::meta::volumes::Volumes;

/// Room for the recovery of a file system, even where sparse stores could need all free space.
const RECOVERY_BYTES: u64 = 256 << 20;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Change {
    /// The data is at the same offset in the file.
    Written,
    Zeroed,
}

/// An overlay on a point.
pub(super) struct Scratch {
    file: File,
    place: Place,
    /// The end and the kind of each changed byte range, by its start. Ranges do not overlap.
    changes: BTreeMap<u64, (u64, Change)>,
}

/// A directory for the file.
struct Place {
    dir: PathBuf,
    /// How much the sparse stores on the same file system can still grow.
    promised_bytes: u64,
}

impl Place {
    fn new(dir: &Path, node: &Node, volumes: &Volumes) -> Self {
        let device = |path: &Path| space::file_system(path).map(|(device, _)| device);
        let here = std::fs::metadata(dir).ok().map(|dir| dir.dev());
        let growth = volumes.iter().filter_map(|(_, volume)| {
            let store = node.store_path(&Volume::named(&volume.name, volume.bytes));
            let left = volume.bytes.saturating_sub(space::allocated_bytes(&store));
            (device(&store) == here).then_some(left)
        });
        Self {
            dir: dir.to_owned(),
            promised_bytes: growth.sum(),
        }
    }

    /// Returns how large a file of `used_bytes` may become now.
    fn limit_bytes(&self, used_bytes: u64) -> u64 {
        let stat = nix::sys::statvfs::statvfs(&self.dir);
        let free = stat.map_or(0, |s| {
            s.blocks_available().saturating_mul(s.fragment_size())
        });
        share(free.saturating_add(used_bytes), self.promised_bytes)
    }
}

/// Returns the scratch file's share of the room. A full disk would fail the node.
fn share(room_bytes: u64, promised_bytes: u64) -> u64 {
    let spare = room_bytes.saturating_sub(promised_bytes);
    (spare / 2).max(RECOVERY_BYTES.min(room_bytes / 10))
}

impl Scratch {
    /// Creates the file beside the node's own. Those are never on a replicated volume, and are
    /// encrypted if the data must be.
    pub(super) fn create(node: &Node, volumes: &Volumes) -> Result<Self, Failure> {
        let undo = node.undo_path_in_use();
        let is_on_disk =
            |dir: &&Path| statfs(*dir).is_ok_and(|s| s.filesystem_type() != TMPFS_MAGIC);
        let own = undo.parent().into_iter().chain([node.data_dir.as_path()]);
        let mut dirs: Vec<_> = own.filter(is_on_disk).collect();
        if dirs.is_empty() {
            dirs.extend(Some(Path::new("/var/tmp")).filter(is_on_disk));
        }
        let mut places = Vec::from_iter(dirs.iter().map(|dir| Place::new(dir, node, volumes)));
        places.sort_by_cached_key(|place| Reverse(place.limit_bytes(0)));
        let mut problem = "data_dir and /var/tmp are in memory".to_owned();
        for place in places {
            let dir = place.dir.clone();
            match Self::at(place) {
                Ok(scratch) => return Ok(scratch),
                Err(error) => problem = format!("{}: {error}", dir.display()),
            }
        }
        Err(failed!(
            "cannot create the point's scratch file ({problem}); attach --read-only needs none"
        ))
    }

    fn at(place: Place) -> io::Result<Self> {
        Ok(Self {
            file: tempfile::tempfile_in(&place.dir)?,
            place,
            changes: BTreeMap::new(),
        })
    }

    /// Fills `buffer`, and calls `original` for the parts that are unchanged.
    pub(super) fn read(
        &self,
        mut offset: u64,
        mut buffer: &mut [u8],
        mut original: impl FnMut(u64, &mut [u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        while !buffer.is_empty() {
            let (end, change) = self.run_at(offset);
            let bytes = (end - offset).min(buffer.len() as u64);
            let (part, rest) = buffer.split_at_mut(bytes as usize);
            match change {
                Some(Change::Written) => self.file.read_exact_at(part, offset)?,
                Some(Change::Zeroed) => part.fill(0),
                None => original(offset, part)?,
            }
            (offset, buffer) = (offset + bytes, rest);
        }
        Ok(())
    }

    /// Stores `data`, unless the file would outgrow its share of the disk.
    pub(super) fn write(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        let range = offset..offset + data.len() as u64;
        if !matches!(self.run_at(offset), (end, Some(Change::Written)) if end >= range.end) {
            let used_bytes = self.file.metadata()?.blocks() * 512;
            if used_bytes + data.len() as u64 > self.place.limit_bytes(used_bytes) {
                return Err(io::Error::other(format!(
                    "the scratch file is full at {}, because the node needs the remaining space \
                     in {}; free some space there",
                    space::rounded(used_bytes),
                    self.place.dir.display()
                )));
            }
        }
        self.file.write_all_at(data, offset)?;
        self.set(range, Change::Written);
        Ok(())
    }

    /// Makes a range read as zeroes.
    pub(super) fn zero(&mut self, range: Range<u64>) {
        // The hole only returns space, so a file system need not support it.
        let hole = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
        let bytes = range.end - range.start;
        let _ = fallocate(
            &self.file,
            hole,
            range.start.cast_signed(),
            bytes.cast_signed(),
        );
        self.set(range, Change::Zeroed);
    }

    /// Returns the change at `offset`, if any, and where that state ends.
    pub(super) fn run_at(&self, offset: u64) -> (u64, Option<Change>) {
        match self.changes.range(..=offset).next_back() {
            Some((_, &(end, change))) if offset < end => (end, Some(change)),
            _ => {
                let next = self.changes.range(offset..).next();
                (next.map_or(u64::MAX, |(start, _)| *start), None)
            }
        }
    }

    /// Returns the changed bytes, in order.
    pub(super) fn ranges(&self) -> impl Iterator<Item = Range<u64>> {
        self.changes.iter().map(|(start, (end, _))| *start..*end)
    }

    /// Records a change. It merges with neighbours of its kind, and cuts the others.
    fn set(&mut self, mut range: Range<u64>, change: Change) {
        let before_end = self.changes.range(..=range.end).rev();
        let touching = before_end.take_while(|(_, (end, _))| *end >= range.start);
        for (start, (end, old)) in Vec::from_iter(touching.map(|(start, run)| (*start, *run))) {
            self.changes.remove(&start);
            if old == change {
                range = range.start.min(start)..range.end.max(end);
                continue;
            }
            for kept in [start..range.start, range.end..end] {
                if !kept.is_empty() {
                    self.changes.insert(kept.start, (kept.end, old));
                }
            }
        }
        self.changes.insert(range.start, (range.end, change));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scratch(dir: &tempfile::TempDir) -> Scratch {
        Scratch::at(Place {
            dir: dir.path().to_owned(),
            promised_bytes: 0,
        })
        .unwrap()
    }

    #[test]
    fn any_three_changes_read_back_over_the_original() {
        const BYTES: usize = 5;
        let dir = tempfile::tempdir().unwrap();
        let mut scratch = scratch(&dir);
        let ranges = (0..BYTES).flat_map(|start| (start + 1..=BYTES).map(move |end| start..end));
        let steps = Vec::from_iter(ranges.flat_map(|r| [(r.clone(), true), (r, false)]));
        for case in 0..steps.len().pow(3) {
            scratch.changes.clear();
            let mut expected = [9; BYTES];
            for round in 0..3 {
                let (range, writes) = steps[case / steps.len().pow(round) % steps.len()].clone();
                expected[range.clone()].fill(if writes { round as u8 + 1 } else { 0 });
                if writes {
                    scratch.write(range.start as u64, &expected[range]).unwrap();
                } else {
                    scratch.set(range.start as u64..range.end as u64, Change::Zeroed);
                }
            }
            let mut found = [7; BYTES];
            let original = |_, part: &mut [u8]| {
                part.fill(9);
                Ok(())
            };
            scratch.read(0, &mut found, original).unwrap();
            assert_eq!(found, expected, "case {case}");
        }
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn without_room_only_overwrites_succeed() {
        let dir = tempfile::tempdir().unwrap();
        let mut scratch = scratch(&dir);
        scratch.write(0, b"ab").unwrap();
        scratch.write(2, b"cd").unwrap();
        scratch.place.dir.push("reports no free space");
        scratch.write(1, b"xy").unwrap();
        let error = scratch.write(3, b"xy").unwrap_err();
        assert!(
            error.to_string().contains("scratch file is full"),
            "{error}"
        );
    }

    #[test]
    fn the_share_leaves_room_for_the_stores() {
        assert_eq!(share(100 << 30, 60 << 30), 20 << 30);
        assert_eq!(share(100 << 30, 200 << 30), RECOVERY_BYTES);
        assert_eq!(share(100 << 20, 200 << 30), 10 << 20);
    }
}
