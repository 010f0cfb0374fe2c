//! Lets restic skip only the files that are proven unchanged since the parent backup.
//!
//! restic skips a file that has the same inode, size and times as in the parent. That proves
//! nothing: a point can have a file's new data and its old times, and clocks are set back. A file is
//! *proven unchanged* if all of these hold:
//!
//! - It has the same size and the same extents at both points.
//! - The undo file lists none of those blocks as overwritten since the parent's point (U1).
//! - The recovery of the file system has written none of them, at either point.
//!
//! Any other file that restic might skip gets a new ctime in the point's scratch file, so restic
//! reads it. No restore sets a ctime. If a file cannot get one, the backup has no parent.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, Metadata};
use std::io;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use fiemap::{Fiemap, FiemapExtentFlags as Flags};
use repl_base::Failure;
use repl_base::system::anchor::{open_plain, path_of};
use repl_base::system::tree::{self, cannot};
use repl_cluster::config::{Config, Node};
use repl_service::backups::description::Volume;
use repl_service::backups::snapshot::Snapshot;
use repl_volume::undo::local;
use rustix::fs::{CWD, ResolveFlags};
use sha2::{Digest as _, Sha256};

use super::baseline::{Baseline, Digest};
use super::processes::say;
use super::workspace::Served;

/// An earlier backup, with the changes since its point.
pub(super) struct Parent {
    baseline: Baseline,
    /// The overwritten bytes of each volume that existed then.
    overwritten: BTreeMap<String, Ranges>,
}

impl Parent {
    /// Returns this host's last good backup if it is among `all`, or the reason why there is none.
    pub(super) fn find(config: &Config, node: &Node, all: &[Snapshot]) -> Result<Self, String> {
        let baseline = Baseline::take(node)
            .ok_or("this is the first backup of this host, or its last one did not finish")?;
        let snapshot = all.iter().find(|s| s.id == baseline.snapshot);
        let snapshot = snapshot.ok_or("the repository lacks the last backup of this host")?;
        let (_, catalogue) = local::open_marks(config, node).map_err(|why| why.line())?;
        let mut points = catalogue.points.iter();
        let point = points.find(|point| {
            point.record.to_string() == baseline.record
                && point
                    .bookmark
                    .is_some_and(|m| snapshot.has_mark(m.as_str()))
        });
        let point = point.ok_or("the undo file no longer has the mark of the last backup")?;
        let mut overwritten = BTreeMap::new();
        for (id, volume) in catalogue.volumes.iter() {
            if point.sizes[usize::from(id.0)] > 0 {
                let bytes = local::overwritten_bytes(config, node, point, id);
                let bytes = Ranges(bytes.map_err(|why| why.line())?);
                overwritten.insert(volume.name.to_string(), bytes);
            }
        }
        Ok(Self {
            baseline,
            overwritten,
        })
    }

    fn has(&self, digest: &Digest) -> bool {
        self.baseline.digests.contains(digest)
    }

    fn proves_unchanged(&self, volume: &str, layout: &Layout) -> bool {
        let overwritten = self.overwritten.get(volume);
        self.has(&layout.digest) && overwritten.is_some_and(|bytes| !layout.overlaps(bytes))
    }
}

/// The result of [`prepare`].
pub(super) struct Prepared {
    /// The id of the backup that restic may take unchanged files from.
    pub(super) parent: Option<String>,
    /// The [`look`] of each file as restic will see it, and the [`Layout`] of those that have one.
    pub(super) digests: BTreeSet<Digest>,
}

/// Makes each served file look changed that may differ from the `parent`.
pub(super) fn prepare(
    served: &Served<'_>,
    volumes: &[Volume],
    parent: Result<Parent, String>,
) -> Result<Prepared, Failure> {
    let mounted = volumes.iter().filter(|volume| volume.file_system.is_some());
    let (known, mut digests, mut stuck) = (parent.as_ref().ok(), BTreeSet::new(), None);
    // `None` stands for the images and the description, which have no blocks on a volume.
    for volume in mounted.map(|volume| Some(&*volume.name)).chain([None]) {
        let doubtful = survey(served, volume, known, &mut digests)?;
        if let Some(volume) = volume.filter(|_| !doubtful.is_empty()) {
            served.while_writable(volume, || {
                for path in &doubtful {
                    // The next loop finds a failure, as for an immutable file.
                    let _ = renew_ctime(path);
                }
            })?;
        }
        for path in doubtful {
            let file = path.symlink_metadata().map_err(cannot("access", &path))?;
            let look = look(volume, &file);
            digests.insert(look);
            if known.is_some_and(|parent| parent.has(&look)) {
                stuck = Some(path);
            }
        }
    }
    let parent = match stuck {
        None => parent.map(|parent| parent.baseline.snapshot),
        Some(path) => Err(format!(
            "{:?} may have changed, but restic would skip it",
            path.strip_prefix(served.files()).unwrap_or(&path)
        )),
    };
    let parent = parent.map_err(|why| say(&format!("reading all files, because {why}")));
    Ok(Prepared {
        parent: parent.ok(),
        digests,
    })
}

/// Returns the files that restic might skip without a proof. Adds all others to `digests`.
fn survey(
    served: &Served<'_>,
    volume: Option<&str>,
    parent: Option<&Parent>,
    digests: &mut BTreeSet<Digest>,
) -> Result<Vec<PathBuf>, Failure> {
    let recovered = volume.map(|volume| Ranges(served.changed_bytes(volume)));
    let mut doubtful = Vec::new();
    let root = served.files().join(volume.unwrap_or_default());
    tree::walk(&root, |path, file| {
        if !file.is_file() {
            return Ok(());
        }
        let look = look(volume, file);
        let layout = recovered.as_ref().and_then(|recovered| {
            Layout::of(path, look, file.len()).filter(|layout| !layout.overlaps(recovered))
        });
        let is_proven = |parent: &Parent| {
            let found = volume.zip(layout.as_ref());
            found.is_some_and(|(volume, layout)| parent.proves_unchanged(volume, layout))
        };
        if parent.is_some_and(|parent| parent.has(&look) && !is_proven(parent)) {
            doubtful.push(path.to_owned());
        } else {
            digests.insert(look);
            digests.extend(layout.map(|layout| layout.digest));
        }
        Ok(())
    })?;
    Ok(doubtful)
}

fn digest(start: &[u8], numbers: impl IntoIterator<Item = u64>) -> Digest {
    let mut hash = Sha256::new_with_prefix(start);
    for number in numbers {
        hash.update(number.to_le_bytes());
    }
    *hash.finalize().first_chunk().expect("SHA-256 is longer")
}

/// Covers facts that restic compares. It reads each file whose look is not in the parent.
fn look(volume: Option<&str>, file: &Metadata) -> Digest {
    let [seconds, nanoseconds] = [file.ctime(), file.ctime_nsec()].map(i64::cast_unsigned);
    let name = volume.unwrap_or_default().as_bytes();
    digest(name, [file.ino(), seconds, nanoseconds])
}

fn open(path: &Path) -> io::Result<File> {
    File::open(path_of(&open_plain(CWD, path, ResolveFlags::empty())?))
}

fn renew_ctime(path: &Path) -> io::Result<()> {
    let file = open(path)?;
    file.set_modified(file.metadata()?.modified()?)
}

/// Ranges of a volume's bytes, in order and without overlaps.
struct Ranges(Vec<Range<u64>>);

impl Ranges {
    fn overlaps(&self, bytes: &Range<u64>) -> bool {
        let next = self.0.partition_point(|range| range.end <= bytes.start);
        self.0.get(next).is_some_and(|next| next.start < bytes.end)
    }
}

/// Where a file's contents are on its volume.
struct Layout {
    extents: Vec<Extent>,
    /// Covers the file's look, its size and its extents.
    digest: Digest,
}

struct Extent {
    offset_in_file: u64,
    on_volume: Range<u64>,
    /// Whether the file has zeroes here, whatever the blocks hold.
    is_unwritten: bool,
}

impl Layout {
    /// Returns `None` unless plain blocks hold all contents. Inline data, for one, is in the inode.
    fn of(path: &Path, look: Digest, size_bytes: u64) -> Option<Self> {
        let plain = Flags::LAST | Flags::UNWRITTEN | Flags::MERGED | Flags::SHARED;
        let mut extents = Vec::new();
        for found in Fiemap::new(open(path).ok()?) {
            let found = found.ok().filter(|found| plain.contains(found.fe_flags))?;
            extents.push(Extent {
                offset_in_file: found.fe_logical,
                on_volume: found.fe_physical..found.fe_physical.checked_add(found.fe_length)?,
                is_unwritten: found.fe_flags.contains(Flags::UNWRITTEN),
            });
        }
        let numbers = extents.iter().flat_map(|extent| {
            let Range { start, end } = extent.on_volume;
            [
                extent.offset_in_file,
                start,
                end,
                extent.is_unwritten.into(),
            ]
        });
        let digest = digest(&look, numbers.chain([size_bytes]));
        Some(Self { extents, digest })
    }

    fn overlaps(&self, bytes: &Ranges) -> bool {
        self.extents.iter().any(|e| bytes.overlaps(&e.on_volume))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_overlap_exactly_if_they_share_a_byte() {
        let ranges = Ranges(vec![1..2, 2..3, 6..8]);
        for start in 0..10 {
            for end in start + 1..=10 {
                let shares = (start..end).any(|at| ranges.0.iter().any(|r| r.contains(&at)));
                assert_eq!(ranges.overlaps(&(start..end)), shares, "{start}..{end}");
            }
        }
    }
}
