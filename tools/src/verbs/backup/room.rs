//! Frees space on full storage. restic deletes nothing before it has written a lock and an index, so
//! a repository in a directory has a reserve file.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use crate::Failure;
use crate::service::backups::restic::Repository;
use crate::service::backups::snapshot::Snapshot;
use crate::system::watched::Stop;

const RESERVE: &str = "replctl-reserve";
const RESERVE_STEP_BYTES: u64 = 1 << 20;
/// How file systems, SFTP, REST and object stores report that they are full, without the spaces.
const FULL: [&str; 7] = [
    "nospaceleft",
    "quota",
    "ssh_fx_failure",
    "insufficientstorage",
    "storagefull",
    "minimumfree",
    "capexceeded",
];

pub(super) fn is_full(why: &Failure) -> bool {
    let text = why.line().to_lowercase().replace(' ', "");
    FULL.iter().any(|words| text.contains(words))
}

/// Creates or enlarges the reserve, as far as the storage allows.
pub(super) fn reserve(repository: &Repository) {
    let write = |dir: &Path| -> io::Result<()> {
        let index = dir.join("index").read_dir()?.flatten();
        let index_bytes: u64 = index
            .filter_map(|file| Some(file.metadata().ok()?.len()))
            .sum();
        let bytes = (2 * index_bytes + 1).next_multiple_of(RESERVE_STEP_BYTES);
        let path = dir.join(RESERVE);
        if path
            .symlink_metadata()
            .is_ok_and(|file| file.len() >= bytes)
        {
            return Ok(());
        }
        let _ = fs::remove_file(&path);
        let mut file = File::create_new(path)?;
        // Zeroes would take no room on storage that compresses.
        io::copy(&mut File::open("/dev/urandom")?.take(bytes), &mut file)?;
        file.sync_all()
    };
    let _ = repository.directory().map(write);
}

/// Runs `work` with the room of the reserve.
pub(super) fn with_reserve<T>(repository: &Repository, work: impl FnOnce() -> T) -> T {
    let _ = repository
        .directory()
        .map(|dir| fs::remove_file(dir.join(RESERVE)));
    let result = work();
    reserve(repository);
    result
}

/// Deletes the `expired` backups and all unused data, also if the storage is full.
pub(super) fn free(
    repository: &Repository,
    expired: &[&Snapshot],
    stop: Stop<'_>,
) -> Result<(), Failure> {
    with_reserve(repository, || repository.forget(expired, stop))?;
    // The first round may make the room for the copies of the second.
    for _ in 0..2 {
        match repository.prune(stop) {
            Err(why) if is_full(&why) => {
                with_reserve(repository, || repository.prune_whole_files(stop))?
            }
            result => return result,
        }
    }
    Ok(())
}
