//! Writes out the logs of databases in a new copy.
//!
//! A copy has holes in place of zeroes. A commit into a hole, or into space that is only reserved,
//! also changes the file system's journal, and so needs further round trips to the standby.

use std::fs::{File, FileTimes};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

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

/// Writes out the logs below `draft`, which no other process may use. The caller syncs them.
pub(super) fn write_out(draft: &Path) -> Result<(), Failure> {
    let room = statvfs(draft).map_err(|errno| cannot("measure", draft)(errno.into()))?;
    // Faster commits are not worth a full volume.
    write_out_within(draft, room.blocks_available() * room.fragment_size() / 2)
}

fn write_out_within(draft: &Path, room_bytes: u64) -> Result<(), Failure> {
    let (mut logs, mut hole_bytes) = (Vec::new(), 0_u64);
    tree::walk(draft, |path, file| {
        if file.is_file() && servers::is_commit_log(&path.to_string_lossy()) {
            hole_bytes = hole_bytes.saturating_add(file.len().saturating_sub(file.blocks() * 512));
            logs.push(path.to_owned());
        }
        Ok(())
    })?;
    if hole_bytes > room_bytes {
        say(&format!(
            "      warning: the database's log will take {} more, which is over half of the \
             volume's free space: enlarge the volume with replctl resize --grow",
            size::text(hole_bytes)
        ));
        return Ok(());
    }
    for log in logs {
        check_interrupt()?;
        rewrite_zeroes(&log).map_err(cannot("write out", &log))?;
    }
    Ok(())
}

/// Keeps the contents and the times. `SEEK_HOLE` would miss reserved space that is in the page cache.
fn rewrite_zeroes(path: &Path) -> io::Result<()> {
    let log = Anchor::open(path)?;
    let file = File::options().read(true).write(true).open(log.path())?;
    let (before, mut piece) = (log.facts(), vec![0; PIECE_BYTES]);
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
    fn only_logs_that_fit_lose_their_holes_and_nothing_else_changes() {
        const BYTES: u64 = (1 << 20) + 100;
        let dir = tempfile::tempdir().unwrap();
        let [log, table] = ["ib_logfile0", "table.ibd"].map(|name| {
            let path = dir.path().join(name);
            let file = File::create(&path).unwrap();
            file.write_all_at(b"record", 70_000).unwrap();
            file.set_len(BYTES).unwrap();
            file.set_modified(UNIX_EPOCH).unwrap();
            path
        });
        std::os::unix::fs::symlink(&table, dir.path().join("ib_logfile1")).unwrap();
        let is_sparse = |path: &Path| path.metadata().unwrap().blocks() * 512 < BYTES;

        write_out_within(dir.path(), BYTES / 2).unwrap();
        assert!(is_sparse(&log));
        write_out_within(dir.path(), BYTES).unwrap();
        assert!(!is_sparse(&log) && is_sparse(&table));
        assert!(std::fs::read(&log).unwrap() == std::fs::read(&table).unwrap());
        assert_eq!(log.metadata().unwrap().modified().unwrap(), UNIX_EPOCH);
    }
}
