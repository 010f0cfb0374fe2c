//! Finds and fills the holes that can tear a page of a database.
//!
//! A sparse copy has a hole in place of the free space of each page. A full or stopped file system
//! refuses only those parts of a write that meet a hole. That tears the page, and MariaDB may then not
//! start again. A hole of whole pages is harmless, and a database can make such a hole itself.

use std::ffi::OsStr;
use std::fs::{self, File, FileTimes};
use std::io;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use fiemap::Fiemap;
use nix::sys::statvfs::statvfs;
use repl_base::Failure;
use repl_base::system::anchor::Anchor;
use repl_base::system::step::Cancel;
use repl_base::system::tree::{self, cannot};
use repl_cluster::config::size;
use repl_cluster::manager::config::service::VolumeMount;
use rustix::fs::XattrFlags;

/// No file system has a smaller block.
const SECTOR: [u8; 512] = [0; 512];
/// No database has a larger page.
const PIECE_BYTES: usize = 64 << 10;
/// Each page that is larger than a block of the file system is a multiple of this size.
const PAGE_UNIT_BYTES: u64 = 8 << 10;
/// The attribute of a volume's root that lists its databases, so that a failover searches nothing.
/// It has their paths on the volume, with zero bytes between them. Only root can change it.
const ATTRIBUTE: &str = "trusted.replicator.databases";
const ATTRIBUTE_BYTES_MAX: usize = 4096;

/// The treatment of zeroes that may be whole pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EmptyPages {
    Write,
    Skip,
}

/// Writes the zeroes within `ranges` again, in a file that no other process uses. Keeps the contents
/// and the times, and returns the file unsynced.
pub fn rewrite_zeroes(
    path: &Path,
    ranges: impl IntoIterator<Item = Range<u64>>,
    empty: EmptyPages,
) -> io::Result<File> {
    let anchor = Anchor::open(path)?;
    let file = File::options().read(true).write(true).open(anchor.path())?;
    let (before, mut buffer) = (anchor.facts(), vec![0; PIECE_BYTES]);
    for range in ranges {
        let end = range.end.min(before.len());
        for at in (range.start..end).step_by(PIECE_BYTES) {
            let bytes = usize::try_from(end - at).map_or(PIECE_BYTES, |n| n.min(PIECE_BYTES));
            let piece = &mut buffer[..bytes];
            file.read_exact_at(piece, at)?;
            let sectors = piece.chunks(SECTOR.len());
            let (all, zero) = (sectors.len(), sectors.filter(|s| SECTOR.starts_with(s)));
            let zero = zero.count();
            if zero > 0 && (zero < all || empty == EmptyPages::Write) {
                file.write_all_at(piece, at)?;
            }
        }
    }
    let times = FileTimes::new().set_accessed(before.accessed()?);
    file.set_times(times.set_modified(before.modified()?))?;
    Ok(file)
}

/// The holes that end inside a page, in the files of one database.
#[derive(Debug, Default)]
pub struct Holes(Vec<(PathBuf, Vec<Range<u64>>)>);

impl Holes {
    /// Reads only the files' maps, so the database may be running.
    pub fn of(database: &Path) -> Result<Self, Failure> {
        let mut holes = Self::default();
        tree::walk(database, |path, file| {
            // A log has no pages.
            if file.is_file() && !servers::is_commit_log(&path.to_string_lossy()) {
                let found = inside_pages(path)?;
                holes
                    .0
                    .extend((!found.is_empty()).then(|| (path.to_owned(), found)));
            }
            Ok(())
        })?;
        Ok(holes)
    }

    pub fn bytes(&self) -> u64 {
        let ranges = self.0.iter().flat_map(|(_, ranges)| ranges);
        ranges.map(|range| range.end - range.start).sum()
    }

    /// Returns whether filling the holes leaves the file system of `place` as much as they take.
    pub fn fit(&self, place: &Path) -> Result<bool, Failure> {
        Ok(self.bytes() <= half_free_bytes(place)?)
    }
}

/// Returns the room that holes may take. A full volume would do more harm than they do.
pub fn half_free_bytes(place: &Path) -> Result<u64, Failure> {
    let room = statvfs(place).map_err(|errno| cannot("measure", place)(errno.into()))?;
    Ok(room.blocks_available() * room.fragment_size() / 2)
}

/// `SEEK_HOLE` would also report reserved space, depending on the page cache.
fn inside_pages(path: &Path) -> io::Result<Vec<Range<u64>>> {
    let (mut found, mut mapped_to) = (Vec::new(), 0);
    for extent in Fiemap::new(Anchor::open(path)?.reader()?) {
        let extent = extent?;
        if extent.fe_logical > mapped_to && extent.fe_logical % PAGE_UNIT_BYTES != 0 {
            found.push(mapped_to..extent.fe_logical);
        }
        mapped_to = extent.fe_logical + extent.fe_length;
    }
    Ok(found)
}

/// Searches a mounted volume for databases with large pages, and records them for the next start.
/// Calls `rest` before each directory.
pub fn find_databases(mount: &VolumeMount, rest: &dyn Fn()) -> Result<Vec<PathBuf>, Failure> {
    let root = Anchor::open(&mount.point).map_err(cannot("open", &mount.point))?;
    let (mut found, mut open) = (Vec::new(), vec![PathBuf::new()]);
    while let Some(name) = open.pop() {
        rest();
        let dir = root.path().join(&name);
        let mut visit = || {
            let facts = fs::metadata(&dir)?;
            if facts.dev() != root.facts().dev() {
                return Ok(());
            } else if servers::large_page_marks().any(|mark| dir.join(mark).is_file()) {
                found.push(name.clone());
            // A directory with two links has no subdirectory, but may have a million recordings.
            } else if facts.nlink() != 2 {
                for entry in fs::read_dir(&dir)? {
                    let entry = entry?;
                    if entry.file_type()?.is_dir() {
                        open.push(name.join(entry.file_name()));
                    }
                }
            }
            io::Result::Ok(())
        };
        match visit() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            visited => visited.map_err(cannot("search", &mount.point.join(&name)))?,
        }
    }
    // A copy that was set aside is not in use.
    let bound = Vec::from_iter(mount.directories.iter().map(|dir| mount.source_of(dir)));
    found.retain(|name| {
        let dir = mount.point.join(name);
        bound.is_empty() || bound.iter().any(|top| dir.starts_with(top))
    });
    found.sort();
    let paths = Vec::from_iter(found.iter().map(|name| mount.point.join(name)));
    if recorded(mount).as_ref() != Some(&paths) {
        let names = found.iter().map(|name| Path::new(".").join(name));
        let list = Vec::from_iter(names.map(|name| name.as_os_str().as_bytes().to_vec()));
        // Without the record, the next start only searches again.
        let _ = rustix::fs::setxattr(root.path(), ATTRIBUTE, &list.join(&0), XattrFlags::empty());
    }
    Ok(paths)
}

fn recorded(mount: &VolumeMount) -> Option<Vec<PathBuf>> {
    let mut list = [0; ATTRIBUTE_BYTES_MAX];
    let bytes = rustix::fs::getxattr(&mount.point, ATTRIBUTE, &mut list[..]).ok()?;
    let names = list[..bytes].split(|byte| *byte == 0);
    let paths = names
        .filter(|name| !name.is_empty())
        .map(|name| mount.point.join(OsStr::from_bytes(name)));
    Some(Vec::from_iter(
        paths.map(|path| PathBuf::from_iter(path.components())),
    ))
}

/// Fills the holes in the databases of a mounted volume, as far as they fit. Call this before the
/// service starts. The audit reports the holes that stay.
pub fn fill(mount: &VolumeMount, cancel: Cancel<'_>) -> Result<(), Failure> {
    for database in recorded(mount).map_or_else(|| find_databases(mount, &|| ()), Ok)? {
        let holes = Holes::of(&database)?;
        if holes.bytes() == 0 || !holes.fit(&mount.point)? {
            continue;
        }
        let (bytes, shown) = (size::text(holes.bytes()), database.display());
        crate::say(&format!("filling {bytes} of holes in the files of {shown}"));
        for (path, ranges) in holes.0.into_iter().take_while(|_| !cancel()) {
            let file = rewrite_zeroes(&path, ranges, EmptyPages::Write);
            let synced = file.and_then(|file| file.sync_data());
            synced.map_err(cannot("write out", &path))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE_BYTES: u64 = 16 << 10;

    /// Writes a file with these blocks of 4 KiB, and holes between them.
    fn sparse(path: &Path, blocks: &[u64]) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        let file = File::create(path).unwrap();
        for block in blocks {
            file.write_all_at(&[7; 4096], block * 4096).unwrap();
        }
        file.set_len(16 * PAGE_BYTES).unwrap();
        file.sync_all().unwrap();
    }

    #[test]
    fn a_start_fills_only_the_holes_inside_the_pages_of_a_database_in_use() {
        // Not in /tmp, because a tmpfs has no maps.
        let dir = tempfile::tempdir_in("/var/tmp").unwrap();
        let mount = VolumeMount {
            volume: "data".into(),
            point: dir.path().into(),
            directories: vec!["/srv".into()],
        };
        let copied = [0, 3, 4, 5, 7, 32, 35];
        let files = [
            ("srv/a/b/mysql/ibdata1", &copied[..], 5),
            ("srv/a/b/mysql/cdr/cdr.ibd", &copied, 5),
            ("srv/a/b/mysql/cdr/compressed.ibd", &[0, 1, 2, 3, 4, 8], 0),
            ("srv/a/b/mysql/ib_logfile0", &copied, 0),
            ("srv/recording.wav", &copied, 0),
            ("srv.old/ibdata1", &copied, 0),
        ];
        let contents = |name| {
            let path = dir.path().join(name);
            let facts = path.metadata().unwrap();
            let kept = (fs::read(path).unwrap(), facts.modified().unwrap());
            (kept, facts.blocks() / 8)
        };
        // The second start uses the record of the first one.
        for _ in 0..2 {
            for (name, blocks, _) in files {
                sparse(&dir.path().join(name), blocks);
            }
            let before = files.map(|(name, ..)| contents(name));
            let database = dir.path().join("srv/a/b/mysql");
            assert_eq!(Holes::of(&database).unwrap().bytes(), 2 * 5 * 4096);

            fill(&mount, &|| false).unwrap();
            assert_eq!(Holes::of(&database).unwrap().bytes(), 0);
            for ((name, _, filled), (kept, blocks)) in files.into_iter().zip(before) {
                let (now, blocks_now) = contents(name);
                // The file's map can take or free one block.
                assert!(
                    now == kept && blocks_now.abs_diff(blocks + filled) <= 1,
                    "{name}"
                );
            }
            assert_eq!(find_databases(&mount, &|| ()).unwrap(), [database]);
        }
    }
}
