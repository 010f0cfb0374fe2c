//! Writes out the files of databases in a new copy, which has holes in place of zeroes.

use std::fs::{File, FileTimes};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use nbd_server::config::size;
use nix::sys::statvfs::statvfs;
use repl_base::Failure;
use repl_base::procedure::check_interrupt;
use repl_base::system::anchor::Anchor;
use repl_base::system::tree::{self, cannot};

use super::job::say;

/// No file system has a smaller block.
const SECTOR: [u8; 512] = [0; 512];
const PIECE_BYTES: usize = 64 << 10;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Kind {
    /// A commit into a hole, or into space that is only reserved, also changes the file system's
    /// journal, and so needs further round trips to the standby.
    Logs,
    /// The other files in a database's directory. A full or stopped file system refuses only those
    /// parts of a write that meet a hole. That tears the page, and MariaDB may then not start again.
    Tables,
}

/// Writes out the files below `draft`, which no other process may use. The caller syncs them.
pub(super) fn write_out(draft: &Path, kinds: &[Kind]) -> Result<(), Failure> {
    for &kind in kinds {
        let room = statvfs(draft).map_err(|errno| cannot("measure", draft)(errno.into()))?;
        // A full volume would do more harm than the holes.
        let room_bytes = room.blocks_available() * room.fragment_size() / 2;
        write_out_within(draft, kind, room_bytes)?;
    }
    Ok(())
}

/// Returns the files of one kind that need writing, each with the size of its holes.
fn find(draft: &Path, kind: Kind) -> Result<Vec<(PathBuf, u64)>, Failure> {
    let (mut found, mut databases) = (Vec::new(), Vec::new());
    tree::walk(draft, |path, file| {
        if !file.is_file() {
            return Ok(());
        }
        if servers::database_marks().any(|mark| path.ends_with(mark)) {
            databases.extend(path.parent().map(Path::to_owned));
        }
        let hole_bytes = file.len().saturating_sub(file.blocks() * 512);
        let is_log = servers::is_commit_log(&path.to_string_lossy());
        let is_wanted = match kind {
            Kind::Logs => is_log,
            Kind::Tables => !is_log && hole_bytes > 0,
        };
        found.extend(is_wanted.then(|| (path.to_owned(), hole_bytes)));
        Ok(())
    })?;
    found.retain(|(path, _)| {
        kind == Kind::Logs || databases.iter().any(|dir| path.starts_with(dir))
    });
    Ok(found)
}

fn write_out_within(draft: &Path, kind: Kind, room_bytes: u64) -> Result<(), Failure> {
    let files = find(draft, kind)?;
    let holes = files.iter().map(|(_, hole_bytes)| *hole_bytes);
    let hole_bytes = holes.fold(0, u64::saturating_add);
    if hole_bytes > room_bytes {
        let what = match kind {
            Kind::Logs => "log",
            Kind::Tables => "tables",
        };
        say(&format!(
            "      warning: the database's {what} will take {} more, which is over half of the \
             volume's free space: enlarge the volume with replctl resize --grow",
            size::text(hole_bytes)
        ));
        return Ok(());
    }
    for (path, _) in files {
        check_interrupt()?;
        rewrite_zeroes(&path).map_err(cannot("write out", &path))?;
    }
    Ok(())
}

/// Keeps the contents and the times. `SEEK_HOLE` would miss reserved space that is in the page cache.
fn rewrite_zeroes(path: &Path) -> io::Result<()> {
    let anchor = Anchor::open(path)?;
    let file = File::options().read(true).write(true).open(anchor.path())?;
    let (before, mut piece) = (anchor.facts(), vec![0; PIECE_BYTES]);
    for at in (0..before.len()).step_by(PIECE_BYTES) {
        piece.truncate(usize::try_from(before.len() - at).unwrap_or(PIECE_BYTES));
        file.read_exact_at(&mut piece, at)?;
        if piece
            .chunks(SECTOR.len())
            .any(|part| SECTOR.starts_with(part))
        {
            file.write_all_at(&piece, at)?;
        }
    }
    let times = FileTimes::new().set_accessed(before.accessed()?);
    file.set_times(times.set_modified(before.modified()?))
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    #[test]
    fn only_a_databases_files_that_fit_lose_their_holes_and_nothing_else_changes() {
        const BYTES: u64 = (1 << 20) + 100;
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("db/cdr")).unwrap();
        let names = ["ib_logfile0", "db/ibdata1", "db/cdr/cdr.ibd", "db.img"];
        let paths = names.map(|name| {
            let path = dir.path().join(name);
            let file = File::create(&path).unwrap();
            file.write_all_at(b"record", 70_000).unwrap();
            file.set_len(BYTES).unwrap();
            file.set_modified(UNIX_EPOCH).unwrap();
            path
        });
        for link in ["ib_logfile1", "db/link.ibd"] {
            std::os::unix::fs::symlink(&paths[3], dir.path().join(link)).unwrap();
        }
        let is_sparse = |path: &PathBuf| path.metadata().unwrap().blocks() * 512 < BYTES;

        for (kind, room_bytes, sparse) in [
            (Kind::Logs, BYTES / 2, [true; 4]),
            (Kind::Logs, BYTES, [false, true, true, true]),
            (Kind::Tables, BYTES, [false, true, true, true]),
            (Kind::Tables, 2 * BYTES, [false, false, false, true]),
        ] {
            write_out_within(dir.path(), kind, room_bytes).unwrap();
            assert_eq!(paths.each_ref().map(is_sparse), sparse);
        }
        for path in &paths {
            assert!(std::fs::read(path).unwrap() == std::fs::read(&paths[3]).unwrap());
            assert_eq!(path.metadata().unwrap().modified().unwrap(), UNIX_EPOCH);
        }
    }
}
