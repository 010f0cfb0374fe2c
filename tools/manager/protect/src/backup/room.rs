//! Frees space on full storage. restic deletes nothing before it has written a lock and an index, so
//! a repository in a directory has reserve files.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use nix::sys::statvfs::statvfs;
use repl_base::Failure;
use repl_base::system::watched::Stop;
use repl_service::backups::cause::Cause;
use repl_service::backups::restic::Repository;
use repl_service::backups::snapshot::Snapshot;

/// Copies of partly used files get only the room of the first, so that a clean-up stays possible.
const RESERVES: [&str; 2] = ["replctl-reserve-1", "replctl-reserve-2"];
const RESERVE_STEP_BYTES: u64 = 1 << 19;
/// The room for two of restic's data files.
const COPY_BYTES: u64 = 32 << 20;
/// The limits of the rounds on full storage. Each round makes room for the copies of the next.
const ROUNDS_BYTES: [u64; 3] = [COPY_BYTES, 8 * COPY_BYTES, 64 * COPY_BYTES];

pub(super) fn is_full(why: &Failure) -> bool {
    Cause::Full.is_in(&why.line())
}

/// Creates or enlarges the reserve, as far as the storage allows.
pub(super) fn reserve(repository: &Repository) {
    let write = |dir: &Path, name| -> io::Result<()> {
        let index = dir.join("index").read_dir()?.flatten();
        let index_bytes: u64 = index
            .filter_map(|file| Some(file.metadata().ok()?.len()))
            .sum();
        let storage = statvfs(dir)?;
        let copy_bytes = COPY_BYTES.min(storage.blocks() / 100 * storage.fragment_size());
        let bytes = (2 * index_bytes + copy_bytes + 1).next_multiple_of(RESERVE_STEP_BYTES);
        let path = dir.join(name);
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
    for name in RESERVES.iter().rev() {
        let _ = repository.directory().map(|dir| write(dir, name));
    }
}

fn with_room_of<T>(names: &[&str], repository: &Repository, work: impl FnOnce() -> T) -> T {
    for name in names {
        let _ = repository
            .directory()
            .map(|dir| fs::remove_file(dir.join(name)));
    }
    let result = work();
    reserve(repository);
    result
}

/// Runs `work` with the room of the whole reserve.
pub(super) fn with_reserve<T>(repository: &Repository, work: impl FnOnce() -> T) -> T {
    with_room_of(&RESERVES, repository, work)
}

/// Deletes the wholly unused files, such as those of a failed backup.
pub(super) fn clean_up(repository: &Repository, stop: Stop<'_>) -> Result<(), Failure> {
    with_reserve(repository, || repository.prune_within(0, stop))
}

/// Deletes the `expired` backups and the unused data, also if the storage is full.
pub(super) fn free(
    repository: &Repository,
    expired: &[&Snapshot],
    stop: Stop<'_>,
) -> Result<(), Failure> {
    let forget = || repository.forget(expired, stop);
    match forget() {
        Err(why) if is_full(&why) => with_reserve(repository, forget)?,
        result => result?,
    }
    match repository.prune(stop) {
        Err(why) if is_full(&why) => clean_up(repository, stop)?,
        result => return result,
    }
    let round = |bytes| {
        with_room_of(&RESERVES[..1], repository, || {
            repository.prune_within(bytes, stop)
        })
    };
    match ROUNDS_BYTES.into_iter().try_for_each(round) {
        Err(why) if is_full(&why) => clean_up(repository, stop),
        result => result,
    }
}
