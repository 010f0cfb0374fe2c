//! Writes out the files of databases in a new copy, which has holes in place of zeroes.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use repl_base::Failure;
use repl_base::procedure::check_interrupt;
use repl_base::system::tree::{self, cannot};
use repl_service::holes::{self, EmptyPages};

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Kind {
    /// A commit into a hole, or into space that is only reserved, also changes the file system's
    /// journal, and so needs further round trips to the standby.
    Logs,
    /// The other files in a database's directory, in which a hole can tear a page.
    Tables,
}

/// Writes out the files below `draft`, which no other process may use. The caller syncs them.
pub(super) fn write_out(draft: &Path, kinds: &[Kind]) -> Result<(), Failure> {
    kinds
        .iter()
        .try_for_each(|&kind| write_out_within(draft, kind, holes::half_free_bytes(draft)?))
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
    // Empty pages are written only for speed.
    let empty = match hole_bytes <= room_bytes {
        true => EmptyPages::Write,
        false => EmptyPages::Skip,
    };
    for (path, _) in files {
        check_interrupt()?;
        let whole = std::iter::once(0..u64::MAX);
        holes::rewrite_zeroes(&path, whole, empty).map_err(cannot("write out", &path))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::unix::fs::FileExt;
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
            // The page with the record is whole, even without room for the empty ones.
            let has_page = |path: &PathBuf| path.metadata().unwrap().blocks() * 512 >= 64 << 10;
            assert_eq!(paths[1..3].iter().all(has_page), kind == Kind::Tables);
        }
        for path in &paths {
            assert!(std::fs::read(path).unwrap() == std::fs::read(&paths[3]).unwrap());
            assert_eq!(path.metadata().unwrap().modified().unwrap(), UNIX_EPOCH);
        }
    }
}
