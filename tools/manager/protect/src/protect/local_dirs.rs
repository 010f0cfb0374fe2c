//! Examines this host's own directories, which the volumes cover or will cover.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::sys::statvfs::{FsFlags, statvfs};
use repl_base::Failure;
use repl_base::system::confined;
use repl_base::system::mounts::{self, Mounted};
use repl_base::system::tree::{self, TreeStats, cannot};
use repl_cluster::admin::{self, Code, Problem};
use repl_cluster::host::mount_table::Mount;
use repl_service::shares;

use super::job::Job;
use super::{checks, volume};

/// How a revert makes room for the newest files in a local directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Return {
    /// The original is renamed.
    Rename,
    /// The original is copied, and then replaced. A rename fails for a mount point, and would take
    /// the mounts inside the directory along.
    Replace,
    /// Other machines have files there, so nothing is deleted.
    Merge,
}

impl Return {
    pub(super) fn of(table: &[Mount], dir: &Path) -> Self {
        if shares::under(table, dir).is_some() {
            Self::Merge
        } else if table.iter().any(|mount| mount.point.starts_with(dir)) {
            Self::Replace
        } else {
            Self::Rename
        }
    }
}

/// Runs `look` as if no directory were bound. The service is not affected.
fn uncovered<T: Send>(
    job: &Job<'_>,
    look: impl FnOnce(&[Mount]) -> Result<T, Failure> + Send,
) -> Result<T, Failure> {
    let attached = job.service.mounts.iter();
    let attached = attached.filter_map(|mount| volume::attached(job, mount));
    let mut bound = Vec::from_iter(attached.flat_map(|found| found.mounted).map(PathBuf::from));
    bound.retain(|point| job.directories().contains(point));
    confined::with_own_mounts(|| {
        for dir in &bound {
            Mounted::at(dir)
                .and_then(Mounted::detach)
                .map_err(cannot("look below", dir))?;
        }
        look(&mounts::read().map_err(Failure::Failed)?)
    })
}

fn name(mount: &Mount) -> String {
    format!("{:?} ({})", mount.source, mount.kind)
}

/// Describes all that the volumes will hide or weaken on this host, and the mounts that stay.
pub(super) fn warnings(job: &Job<'_>) -> Result<Vec<Problem>, Failure> {
    let stays = |mount: &Mount| {
        format!(
            "{} stays mounted on {:?}, and is neither replicated nor in the backups. Mount it on \
             every host.",
            name(mount),
            mount.point
        )
    };
    let table = mounts::read().map_err(Failure::Failed)?;
    let mut warnings = Vec::from_iter(shares::inside(&table, &job.service).into_iter().map(stays));
    warnings.sort();
    warnings.dedup();
    for mount in &job.service.mounts {
        if volume::attached(job, mount).is_none() {
            warnings.extend(hidden_files(&mount.point));
        }
    }
    uncovered(job, |table| {
        for dir in job.directories() {
            warnings.extend(hidden(table, &dir));
            warnings.extend(weakened(job, &dir));
        }
        Ok(admin::warnings(Code::NotReplicated, warnings))
    })
}

fn hidden_files(point: &Path) -> Option<String> {
    match point.read_dir() {
        Ok(mut all) => all
            .next()
            .map(|_| format!("the volume will hide the files in {point:?}.")),
        Err(error) => unchecked(point, &error),
    }
}

/// Returns the warning for a directory that could not be examined. A missing one needs none.
fn unchecked(dir: &Path, error: &io::Error) -> Option<String> {
    (error.kind() != io::ErrorKind::NotFound)
        .then(|| format!("{}.", Problem::unchecked(&format!("{dir:?}"), error)))
}

fn hidden(table: &[Mount], dir: &Path) -> Option<String> {
    if let Some(share) = shares::under(table, dir) {
        return Some(format!(
            "{dir:?} is on the share {}. The volume will hide it there, so the service and other \
             machines no longer see each other's files. To keep using the share, leave that \
             directory out, with --omit or in [service].",
            name(share)
        ));
    }
    let own = mounts::holding(table, dir).filter(|mount| mount.point == dir)?;
    Some(format!(
        "{dir:?} is the mount point of {}. The volume will hide that file system, and needs the \
         room for its new files.",
        name(own)
    ))
}

/// Refuses to copy the files of an encrypted directory to a store that is not encrypted.
pub(super) fn refuse_plain_copy(job: &Job<'_>) -> Result<(), Failure> {
    let loses = |dir: &&PathBuf| {
        repl_check::loses_encryption(job.config, job.node, dir).is_ok_and(|loses| loses)
    };
    match job.directories().iter().find(loses) {
        Some(dir) => Err(failed!(
            "{dir:?} is encrypted, but this host's copy of the volume is not: encrypt that as in \
             {}/guides/luks.md, or add --allow-unencrypted",
            repl_base::ui::help::MANUAL_DIR
        )),
        None => Ok(()),
    }
}

fn weakened(job: &Job<'_>, dir: &Path) -> Option<String> {
    let flags = match statvfs(dir) {
        Ok(found) => found.flags(),
        Err(errno) => return unchecked(dir, &errno.into()),
    };
    let loses_encryption = match repl_check::loses_encryption(job.config, job.node, dir) {
        Ok(loses) => loses,
        Err(unchecked) => return Some(unchecked.to_string()),
    };
    let traits = [
        (flags.contains(FsFlags::ST_RDONLY), "read-only"),
        (flags.contains(FsFlags::ST_NOEXEC), "noexec"),
        (flags.contains(FsFlags::ST_NOSUID), "nosuid"),
        (flags.contains(FsFlags::ST_NODEV), "nodev"),
        (loses_encryption, "encrypted"),
    ];
    let lost = Vec::from_iter(traits.iter().filter(|(has, _)| *has).map(|(_, name)| *name));
    let lost = Some(lost.join(", ")).filter(|text| !text.is_empty())?;
    Some(format!(
        "the file system of {dir:?} is {lost}, but the volume is not."
    ))
}

/// Refuses a revert whose copy cannot succeed. Describes its effect on shares.
pub(super) fn check_return(job: &Job<'_>) -> Result<Vec<Problem>, Failure> {
    let can_measure = volume::is_all_bound(job) && job.record.asides.is_empty();
    uncovered(job, |table| {
        let mut warnings = Vec::new();
        for dir in job.directories() {
            let places = dir.ancestors().take(2);
            let mut holders = places.filter_map(|place| mounts::holding(table, place));
            if let Some(mount) = holders.find(|m| !m.is_writable || m.options.starts_with("ro")) {
                bail!(
                    "{dir:?} cannot get its files back, because this host's own file system on \
                     {:?} is read-only: remount it for writing",
                    mount.point
                );
            }
            warnings.extend(shares::under(table, &dir).map(|share| {
                format!(
                    "{dir:?} is on the share {}, so nothing is deleted there, and newer files \
                     stay. Files that the service has deleted appear again. Replaced files go to \
                     {:?}.",
                    name(share),
                    tree::aside(&dir)
                )
            }));
        }
        if can_measure {
            check_room(job, table)?;
        }
        Ok(admin::warnings(Code::NotReplicated, warnings))
    })
}

/// Returns the local paths that a revert has to rename or replace, but cannot.
pub(super) fn immutable(job: &Job<'_>) -> Result<Vec<PathBuf>, Failure> {
    uncovered(job, |table| {
        let mut found = Vec::new();
        for dir in job.directories() {
            found.extend(checks::immutable(dir.ancestors().take(2)));
            if Return::of(table, &dir) == Return::Replace {
                tree::walk(&dir, |path, _| {
                    found.extend(checks::immutable([path]));
                    Ok(())
                })?;
            }
        }
        Ok(found)
    })
}

/// The trees that a revert writes to one file system, and those that they replace.
#[derive(Default)]
struct Demand {
    place: PathBuf,
    new: Vec<PathBuf>,
    old: Vec<PathBuf>,
}

fn check_room(job: &Job<'_>, table: &[Mount]) -> Result<(), Failure> {
    let mut by_device = BTreeMap::<u64, Demand>::new();
    let mut add = |place: &Path, new: PathBuf, old: Option<&PathBuf>| {
        let mut around = place.ancestors();
        if let Some((device, place)) = around.find_map(|p| Some((p.metadata().ok()?.dev(), p))) {
            let demand = by_device.entry(device).or_default();
            demand.place = place.to_owned();
            demand.new.push(new);
            demand.old.extend(old.cloned());
        }
    };
    for mount in &job.service.mounts {
        for dir in &mount.directories {
            let (parent, way) = (dir.parent().unwrap_or(dir), Return::of(table, dir));
            match way {
                Return::Rename => add(parent, mount.source_of(dir), None),
                Return::Replace | Return::Merge => add(dir, mount.source_of(dir), Some(dir)),
            }
            if way == Return::Replace {
                add(parent, dir.clone(), None);
            }
        }
    }
    by_device.into_values().try_for_each(|demand| {
        let remedy = "free some space or inodes there";
        TreeStats::of(demand.new)?.check_room(&demand.place, &TreeStats::of(demand.old)?, remedy)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_point_passes_only_if_it_is_empty_or_missing() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        assert_eq!([dir.path(), &file].map(hidden_files), [None, None]);
        std::fs::write(&file, "").unwrap();
        assert!(hidden_files(dir.path()).unwrap().contains("will hide"));
        assert!(hidden_files(&file).unwrap().contains("cannot check"));
    }
}
