//! Mounts the service's volumes for a copy, and makes a file system on a blank one.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use nix::unistd::{Whence, lseek};
use repl_base::Failure;
use repl_base::system::blkid;
use repl_base::system::paths::real;
use repl_base::system::programs::{UNLIMITED, make_change, within};
use repl_base::system::tree::cannot;
use repl_cluster::admin::client::Client;
use repl_cluster::admin::hold;
use repl_cluster::manager::config::service::VolumeMount;
use repl_volume::{attach, mount};

use super::by_hand;
use super::facts::Milestone;
use super::job::{Job, say};

/// The time limit for applying the journal to the stores.
const DRAIN_TIMEOUT_MS: u64 = 60_000;
/// How long writes stay held if this process is killed.
const HOLD_LIMIT_MS: u64 = 5000;
const READ_BYTES: usize = 1 << 20;
/// How long a busy mount is tried again. Monitors use it for an instant.
const UNMOUNT_WAIT: Duration = Duration::from_secs(5);
/// Returns the volume's attachment on this host.
pub(super) fn attached(job: &Job<'_>, mount: &VolumeMount) -> Option<attach::Attached> {
    attach::with_plain(job.node)
        .into_iter()
        .find(|found| found.volume == mount.volume)
}

/// Whether all volumes are mounted, and all directories are bound from them.
pub(super) fn is_all_bound(job: &Job<'_>) -> bool {
    let id = |path: &Path| path.metadata().ok().map(|dir| (dir.dev(), dir.ino()));
    job.service.mounts.iter().all(|mount| {
        let is_bound = |dir: &PathBuf| id(dir).is_some() && id(dir) == id(&mount.source_of(dir));
        attached(job, mount).is_some() && mount.directories.iter().all(is_bound)
    })
}

/// Mounts a volume, and formats it first if it is blank and `may_format` is set. Returns whether
/// it has a file system.
pub(super) fn mount(
    job: &mut Job<'_>,
    mount: &VolumeMount,
    may_format: bool,
) -> Result<bool, Failure> {
    if by_hand::has(job, mount) {
        return by_hand::mount(job, mount).map(|()| true);
    }
    // The lease of a host that has failed with the service is still there.
    let device = attach_afresh(job, mount, job.record.was_supervised)?;
    if blkid::kind(&device)?.is_none() {
        let volume = &mount.volume;
        if job.record.formatting.as_ref() != Some(volume) && !is_blank(job, volume)? {
            bail!(
                "the volume {volume} has data, but no known file system: repair it, choose \
                 another one with --volume, or attach it and destroy the data with mkfs.ext4"
            );
        } else if !may_format {
            return Ok(false);
        }
        job.record.formatting = Some(volume.clone());
        job.save()?;
        say(&format!(
            "      {volume} is blank: making an ext4 file system"
        ));
        // The volume reads as zeroes already. Inodes of this size keep nanoseconds.
        let options = "-q -b 4096 -I 256 -m 1 -E nodiscard,lazy_journal_init=1";
        let mut mkfs = Command::new("mkfs.ext4");
        make_change(mkfs.args(options.split(' ')).arg(&device), UNLIMITED)?;
    }
    if job
        .record
        .formatting
        .take_if(|name| *name == mount.volume)
        .is_some()
    {
        job.save()?;
    }
    mount::mount_on(&["-o", "_netdev"], &real(&device), &mount.point)?;
    repl_service::manifest::refuse_half_restored(&mount.volume, &mount.point)
        .map_err(Failure::Failed)?;
    Ok(true)
}

/// Attaches a volume, and returns its device. That of an interrupted run may have lost its server.
pub(super) fn attach_afresh(
    job: &Job<'_>,
    mount: &VolumeMount,
    takes_over: bool,
) -> Result<PathBuf, Failure> {
    release(job, mount)?;
    let device = attach::device_for(job.node, &mount.volume);
    let mut args = vec![OsStr::new("--local")];
    args.extend(takes_over.then_some(OsStr::new("--take-over")));
    args.extend([OsStr::new(&mount.volume), device.as_os_str()]);
    mount::attach(job.config, job.node, &args)?;
    Ok(device)
}

/// Unmounts and detaches the volumes of the service, except those that the local units use again.
pub(super) fn release_all(job: &Job<'_>) -> Result<(), Failure> {
    let stays = |mount| job.record.milestone == Milestone::Back && by_hand::has(job, mount);
    let mut mounts = job.service.mounts.iter().filter(|mount| !stays(mount));
    mounts.try_for_each(|mount| release(job, mount))
}

pub(super) fn release(job: &Job<'_>, mount: &VolumeMount) -> Result<(), Failure> {
    let Some(found) = attached(job, mount) else {
        return Ok(());
    };
    attach::helper::keep_role(job.node);
    for point in found.mounted.iter().rev() {
        within(UNMOUNT_WAIT, || mount::unmount(point))?;
    }
    // The mount helper has detached its own device.
    match attach::works(found.device.as_ref()) || attached(job, mount).is_some() {
        true => mount::detach(job.config, job.node, &found.device),
        false => Ok(()),
    }
}

/// Whether every byte of the volume is zero. The store is read, because it shows its holes.
fn is_blank(job: &Job<'_>, name: &str) -> Result<bool, Failure> {
    let mut client = Client::connect_to(job.node)?;
    // A hold begins once the stores have all writes. It may have ended by itself already.
    let (id, _) = hold::begin(&mut client, DRAIN_TIMEOUT_MS, HOLD_LIMIT_MS)??;
    let _ = hold::end(&mut client, id)?;
    let volume = job.config.volumes.iter().find(|volume| volume.name == name);
    let store = job
        .node
        .store_path(volume.expect("the parser has checked the name"));
    is_zero(
        &store,
        size_bytes(job, name)?,
        &repl_base::procedure::check_interrupt,
    )
}

/// Returns the present size of a volume.
pub(super) fn size_bytes(job: &Job<'_>, name: &str) -> Result<u64, Failure> {
    let volumes = repl_cluster::admin::client::status_of(job.node)?.volumes;
    let size = volumes
        .iter()
        .find(|volume| volume.name == name)
        .map(|volume| volume.size);
    size.ok_or_else(|| failed!("the volume {name} does not exist yet: run replctl adjust"))
}

fn is_zero(
    path: &Path,
    bytes: u64,
    check_interrupt: &dyn Fn() -> Result<(), Failure>,
) -> Result<bool, Failure> {
    let failed = cannot("read", path);
    let file = File::open(path).map_err(&failed)?;
    // Cached pages make an unwritten range look like data, and read-ahead would add more of them.
    for advice in [
        PosixFadviseAdvice::POSIX_FADV_DONTNEED,
        PosixFadviseAdvice::POSIX_FADV_RANDOM,
    ] {
        let _ = posix_fadvise(&file, 0, 0, advice);
    }
    let (mut buffer, zeroes, mut at) = (vec![0; READ_BYTES], vec![0; READ_BYTES], 0);
    while at < bytes {
        check_interrupt()?;
        at = match lseek(&file, at.cast_signed(), Whence::SeekData) {
            Ok(data) => data.cast_unsigned().min(bytes),
            Err(Errno::ENXIO) => break,
            // A block device has no holes.
            Err(Errno::EINVAL) => at,
            Err(errno) => return Err(failed(io::Error::from(errno))),
        };
        let length = usize::try_from(bytes - at).map_or(READ_BYTES, |left| left.min(READ_BYTES));
        file.read_exact_at(&mut buffer[..length], at)
            .map_err(&failed)?;
        if buffer != zeroes {
            return Ok(false);
        }
        at += length as u64;
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_byte_anywhere_in_the_volume_is_data() {
        const BYTES: u64 = (8 << 20) + 4096;
        for (at, byte, is_blank) in [
            (0, 0, true),
            (5 << 20, 1, false),
            (BYTES - 1, 1, false),
            (BYTES, 1, true),
        ] {
            let store = tempfile::NamedTempFile::new().unwrap();
            store.as_file().set_len(BYTES).unwrap();
            store.as_file().write_all_at(&[byte], at).unwrap();
            assert_eq!(
                is_zero(store.path(), BYTES, &|| Ok(())).unwrap(),
                is_blank,
                "{at}"
            );
        }
    }
}
