//! Measures, copies and removes directory trees, which may belong to other accounts.

use std::collections::BTreeSet;
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::sys::statvfs::statvfs;
use repl_cluster::config::size;
use repl_cluster::host::durable;
use repl_cluster::host::runner::Runner;
use repl_cluster::manager::admin::inventory::Kind;
use rustix::fs::ResolveFlags;
use rustix::io::Errno;

use super::anchor::{self, Anchor, Entry, open_plain, path_of};
use super::{confined, mounts};
use crate::Failure;

/// The exit code of rsync if files were deleted while it ran.
const RSYNC_VANISHED: i32 = 24;
/// rsync can print an error for each of a million files.
const ERROR_BYTES_MAX: u64 = 64 << 10;
/// The number of rsync's error lines that a message repeats.
const ERROR_LINES_MAX: usize = 3;

/// Returns the conversion of an error in doing `what` to `path`.
pub fn cannot(what: &str, path: &Path) -> impl Fn(io::Error) -> Failure + use<> {
    let text = format!("cannot {what} {}", path.display());
    move |error| failed!("{text}: {error}")
}

/// Turns the error for a missing file into `None`. A running service deletes files at any time.
fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        result => result.map(Some),
    }
}

/// Like [`Path::exists`], but an I/O error does not count as a missing file.
pub fn exists(path: &Path) -> Result<bool, Failure> {
    Ok(if_present(Entry::of(path).and_then(fs::symlink_metadata))
        .map_err(cannot("read", path))?
        .is_some())
}

/// Visits `root` and all below it. Follows no symbolic link, and enters no mounted directory. The
/// paths are only names: a visitor that opens or changes a file needs an [`Anchor`] or an [`Entry`].
pub fn walk(
    root: &Path,
    mut visit: impl FnMut(&Path, &Metadata) -> io::Result<()>,
) -> Result<(), Failure> {
    let top = if_present(Anchor::open(root).and_then(|top| top.reader()));
    let Some(top) = top.map_err(cannot("access", root))? else {
        return Ok(());
    };
    let mut open = vec![PathBuf::from(".")];
    while let Some(name) = open.pop() {
        let path = PathBuf::from_iter(root.join(&name).components());
        let mut step = || {
            let dir = match open_plain(&top, &name, ResolveFlags::NO_XDEV) {
                Err(e) if matches!(Errno::from_io_error(&e), Some(Errno::XDEV | Errno::LOOP)) => {
                    return Ok(());
                }
                opened => opened?,
            };
            visit(&path, &dir.metadata()?)?;
            for entry in fs::read_dir(path_of(&dir))? {
                let entry = entry?;
                if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                    open.push(name.join(entry.file_name()));
                } else {
                    let file = path.join(entry.file_name());
                    if_present(entry.metadata().and_then(|facts| visit(&file, &facts)))?;
                }
            }
            Ok(())
        };
        if_present(step()).map_err(cannot("access", &path))?;
    }
    Ok(())
}

/// The size and the owners of some trees.
#[derive(Debug, Default)]
pub struct TreeStats {
    pub bytes: u64,
    pub files: u64,
    pub owners: BTreeSet<(Kind, u32)>,
    /// Each symbolic link to a directory, with that directory.
    pub links: Vec<(PathBuf, PathBuf)>,
}

impl TreeStats {
    pub fn of(roots: impl IntoIterator<Item = impl AsRef<Path>>) -> Result<Self, Failure> {
        let (mut stats, mut linked) = (Self::default(), BTreeSet::new());
        for root in roots {
            walk(root.as_ref(), |path, file| {
                if file.nlink() == 1 || linked.insert((file.dev(), file.ino())) {
                    stats.bytes += file.blocks() * 512;
                    stats.files += 1;
                }
                stats
                    .owners
                    .extend([(Kind::User, file.uid()), (Kind::Group, file.gid())]);
                if file.is_symlink() && path.is_dir() {
                    stats.links.push((path.to_owned(), path.canonicalize()?));
                }
                Ok(())
            })?;
        }
        Ok(stats)
    }

    /// Refuses unless these trees fit on the file system of `place`, where they replace `old`.
    pub fn check_room(&self, place: &Path, old: &Self, remedy: &str) -> Result<(), Failure> {
        let room = statvfs(place).map_err(|errno| cannot("measure", place)(errno.into()))?;
        let bytes = room.blocks_available() * room.fragment_size() + old.bytes;
        let files = room.files_available() + old.files;
        let (needed, free) = if self.bytes > bytes {
            size::texts(self.bytes, bytes)
        } else if room.files() > 0 && self.files > files {
            (format!("{} inodes", self.files), files.to_string())
        } else {
            return Ok(());
        };
        let place = place.display();
        Err(failed!(
            "the copy needs {needed}, but {place} has {free} free: {remedy}"
        ))
    }
}

/// Returns a number that changes with any write below `root`, but not if `root` is renamed.
pub fn fingerprint(root: &Path) -> Result<u64, Failure> {
    let mut sum = 0_u64;
    walk(root, |path, file| {
        let time = match path == root {
            true => [file.mtime(), file.mtime_nsec()],
            false => [file.ctime(), file.ctime_nsec()],
        };
        let facts = [
            time[0],
            time[1],
            file.ino().cast_signed(),
            file.size().cast_signed(),
        ];
        sum = sum.wrapping_add(crc32fast::hash(facts.map(i64::to_le_bytes).as_flattened()).into());
        Ok(())
    })?;
    Ok(sum)
}

/// Deletes each file in `copy` whose original has changed since a Unix time. rsync compares only
/// sizes and modification times, which a write can leave as they were.
pub fn drop_changed(original: &Path, copy: &Path, since_seconds: i64) -> Result<(), Failure> {
    walk(copy, |path, file| {
        if let (true, Ok(name)) = (file.is_file(), path.strip_prefix(copy))
            && fs::symlink_metadata(original.join(name))?.ctime() >= since_seconds
        {
            fs::remove_file(Entry::of(path)?)?;
        }
        Ok(())
    })
}

/// Returns an rsync command that makes an exact copy.
pub fn rsync() -> Command {
    let mut rsync = rsync_without_deleting();
    rsync.arg("--delete");
    rsync
}

pub fn rsync_without_deleting() -> Command {
    let mut rsync = Command::new("rsync");
    rsync.args([
        "--archive",
        "--hard-links",
        "--acls",
        "--xattrs",
        "--sparse",
        "--numeric-ids",
    ]);
    // A negative window compares nanoseconds.
    rsync.arg("--modify-window=-1");
    rsync
}

/// Runs rsync [`confined`] to `paths`. It inherits `lock`, so that no new run begins beside the
/// rsync of a killed one.
pub fn copy(
    rsync: &mut Command,
    paths: &[PathBuf],
    lock: &File,
    is_live: bool,
) -> Result<(), Failure> {
    confined::run(paths, || run_rsync(rsync, lock, is_live))
}

fn run_rsync(rsync: &mut Command, lock: &File, is_live: bool) -> Result<(), Failure> {
    let runner = Runner {
        output_bytes_max: ERROR_BYTES_MAX,
        ..Runner::within(std::time::Duration::MAX)
    };
    let ended = (lock.try_clone()).and_then(|lock| runner.finish(rsync.stdin(lock)));
    let ended = ended.map_err(cannot("run", "rsync".as_ref()))?;
    if ended.status.success() || is_live && ended.status.code() == Some(RSYNC_VANISHED) {
        return Ok(());
    }
    let errors = String::from_utf8_lossy(&ended.stderr);
    let errors = Vec::from_iter(errors.lines().take(ERROR_LINES_MAX)).join("; ");
    Err(failed!("rsync failed ({}): {errors}", ended.status))
}

/// Makes all writes to the file system of `path` durable.
pub fn sync(path: &Path) -> Result<(), Failure> {
    sync_file_system(path).map_err(cannot("sync", path))
}

pub fn sync_file_system(path: &Path) -> io::Result<()> {
    Ok(nix::unistd::syncfs(Anchor::open(path)?.reader()?)?)
}

/// Removes a file, a link or a whole directory. Refuses one that has a mount in it.
pub fn remove(path: &Path) -> Result<(), Failure> {
    let remove = || {
        let entry = Entry::of(path)?;
        if !fs::symlink_metadata(&entry)?.is_dir() {
            return fs::remove_file(&entry);
        }
        let real = entry.dir.real().join(path.file_name().unwrap_or_default());
        let table = mounts::read().map_err(io::Error::other)?;
        match table.iter().find(|m| m.point.starts_with(&real)) {
            Some(mount) => Err(io::Error::other(format!(
                "a file system is mounted on {:?}: unmount it",
                mount.point
            ))),
            // This function works with descriptors too.
            None => fs::remove_dir_all(&entry),
        }
    };
    if_present(remove())
        .map(drop)
        .map_err(cannot("remove", path))
}

/// Renames a directory durably, and creates the parents of its new place.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    let parent = Anchor::create(to.parent().unwrap_or(to), 0o755)?;
    fs::rename(Entry::of(from)?, Entry::of(to)?)?;
    parent.sync()
}

pub fn relocate(from: &Path, to: &Path) -> Result<(), Failure> {
    rename(from, to).map_err(cannot("rename", from))
}

/// Returns an unused name beside `dir`, under which its present contents can be kept.
pub fn aside(dir: &Path) -> PathBuf {
    anchor::unused_name(dir, ".before-protect")
}

/// Replaces the contents of a file durably, and keeps its owner and mode.
pub fn rewrite(file: &Path, bytes: &[u8]) -> std::io::Result<()> {
    let (before, real) = (file.metadata()?, file.canonicalize()?);
    let mut draft = tempfile::NamedTempFile::new_in(real.with_file_name(""))?;
    std::io::Write::write_all(&mut draft, bytes)?;
    // After a kill, a config with another owner could keep `repld` from starting.
    std::os::unix::fs::fchown(&draft, Some(before.uid()), Some(before.gid()))?;
    draft.as_file().set_permissions(before.permissions())?;
    draft.as_file().sync_all()?;
    draft.persist(&real)?;
    durable::sync_name(&real)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fingerprint_follows_writes_but_not_a_rename() {
        let dir = tempfile::tempdir().unwrap();
        let (old, new) = (dir.path().join("old"), dir.path().join("a/new"));
        durable::write(&old.join("in/file"), b"1", 0o600, false).unwrap();
        let before = fingerprint(&old).unwrap();
        relocate(&old, &new).unwrap();
        assert_eq!(fingerprint(&new).unwrap(), before);
        fs::write(new.join("in/file"), "22").unwrap();
        assert_ne!(fingerprint(&new).unwrap(), before);
    }

    #[test]
    fn only_changed_files_are_dropped_and_no_link_is_followed() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name| dir.path().join(name);
        for name in ["from/file", "from/in/file", "to/file"] {
            durable::write(&path(name), b"", 0o600, false).unwrap();
        }
        std::os::unix::fs::symlink(path("from/in"), path("to/in")).unwrap();
        let changed = fs::metadata(path("from/file")).unwrap().ctime();
        for (since, stays) in [(changed + 1, true), (changed, false)] {
            drop_changed(&path("from"), &path("to"), since).unwrap();
            assert_eq!(path("to/file").exists(), stays);
        }
        assert!(path("from/in/file").exists());
    }

    #[test]
    fn trees_that_do_not_fit_are_refused_unless_they_replace_as_much() {
        let huge = TreeStats {
            bytes: 1 << 62,
            ..TreeStats::default()
        };
        assert!(
            huge.check_room("/".as_ref(), &TreeStats::default(), "")
                .is_err()
        );
        assert!(huge.check_room("/".as_ref(), &huge, "").is_ok());
    }
}
