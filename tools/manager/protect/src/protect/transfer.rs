//! Moves the directories to the mounted volumes, and back.
//!
//! A copy grows in a draft directory on its volume, and is renamed when it is complete and durable.
//! So `auto-failover` never finds half a copy, and rsync never writes to protected data.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use repl_base::Failure;
use repl_base::nodes::room::{Data, Survey};
use repl_base::procedure::check_interrupt;
use repl_base::system::anchor::{Anchor, Entry};
use repl_base::system::paths::below;
use repl_base::system::tree::{self, TreeStats, cannot};
use repl_base::system::{confined, mounts};
use repl_cluster::manager::config::service::VolumeMount;
use repl_service::files::edits::hidden;
use repl_service::manifest::{self, PROTECT_DRAFTS as DRAFTS};

use super::args::Keep;
use super::database_files::Kind::{Logs, Tables};
use super::job::{Job, say};
use super::local_dirs::Return;
use super::{database_files, volume};

/// File times come from a coarse clock, and some file systems round them.
const CLOCK_SLACK_SECONDS: i64 = 2;

pub(super) fn draft_of(mount: &VolumeMount, dir: &Path) -> PathBuf {
    below(&mount.point.join(DRAFTS), dir)
}

/// Returns the draft of `path`, if this run copies it.
pub(super) fn pending_draft(job: &Job<'_>, path: &Path) -> Option<PathBuf> {
    let has_path = |mount: &&VolumeMount| mount.directories.iter().any(|dir| path.starts_with(dir));
    job.pending
        .iter()
        .find(has_path)
        .map(|mount| draft_of(mount, path))
}

/// Creates the draft directory, which lacks the protection of each original's parents. Returns its
/// path without links.
fn private_drafts(mount: &VolumeMount) -> Result<PathBuf, Failure> {
    let dir = mount.point.join(DRAFTS);
    let close = |drafts: Anchor| {
        chown(drafts.path(), Some(0), Some(0))?;
        fs::set_permissions(drafts.path(), PermissionsExt::from_mode(0o700))?;
        Ok(drafts.real().to_owned())
    };
    Anchor::claim(&dir, 0o700, &say)
        .and_then(close)
        .map_err(cannot("create", &dir))
}

/// Returns an argument for `rsync --relative`, which recreates the part of the path after the dot.
fn relative(root: &Path, dir: &Path) -> PathBuf {
    below(&confined::path(root).join("."), dir)
}

/// Returns the directories that the volumes have, each with its mount.
fn present(mounts: &[VolumeMount]) -> Result<Vec<(&VolumeMount, &PathBuf)>, Failure> {
    let mut found = Vec::new();
    for mount in mounts {
        for dir in &mount.directories {
            found.extend(tree::exists(&mount.source_of(dir))?.then_some((mount, dir)));
        }
    }
    Ok(found)
}

/// Whether the volumes have any of their directories.
pub(super) fn has_any(mounts: &[VolumeMount]) -> Result<bool, Failure> {
    Ok(!present(mounts)?.is_empty())
}

/// Whether this host made the copy of `dir`, and nothing has written to it since.
fn is_untouched(job: &Job<'_>, mount: &VolumeMount, dir: &Path) -> Result<bool, Failure> {
    match job.record.copies.get(dir) {
        Some(recorded) => Ok(*recorded == tree::fingerprint(&mount.source_of(dir))?),
        None => Ok(false),
    }
}

/// Turns a directory on the volume into a draft, on which no service can start.
pub(super) fn withdraw(mount: &VolumeMount, dir: &Path) -> Result<(), Failure> {
    private_drafts(mount)?;
    tree::remove(&draft_of(mount, dir))?;
    tree::relocate(&mount.source_of(dir), &draft_of(mount, dir))?;
    tree::sync(&mount.point)
}

/// Withdraws all directories, after the local ones have got their data.
pub(super) fn withdraw_all(mounts: &[VolumeMount]) -> Result<(), Failure> {
    present(mounts)?
        .into_iter()
        .try_for_each(|(mount, dir)| withdraw(mount, dir))
}

/// Withdraws the copies of an interrupted run, unless the service has written to one. The service
/// may have gone on with the local directories.
pub(super) fn withdraw_unused(job: &Job<'_>) -> Result<(), Failure> {
    let mut own = present(&job.service.mounts)?;
    own.retain(|(_, dir)| job.record.copies.contains_key(*dir));
    for (mount, dir) in &own {
        if !is_untouched(job, mount, dir)? {
            return Ok(());
        }
    }
    own.into_iter()
        .try_for_each(|(mount, dir)| withdraw(mount, dir))
}

/// Refuses unless the directories exist, and fit on their mounted volumes and in the stores of all
/// hosts.
fn check_copies(job: &Job<'_>, mounts: &[VolumeMount]) -> Result<(), Failure> {
    let mut data = BTreeMap::new();
    for mount in mounts {
        if let Some(dir) = mount.directories.iter().find(|dir| !dir.is_dir()) {
            bail!("neither this host nor the volume has the directory {dir:?}: create it");
        }
        let drafts = TreeStats::of(mount.directories.iter().map(|dir| draft_of(mount, dir)))?;
        let remedy = "attach and mount the volume, and enlarge it with replctl resize --grow";
        let trees = TreeStats::of(&mount.directories)?;
        trees.check_room(&mount.point, &drafts, remedy)?;
        let bytes = trees.bytes.saturating_sub(drafts.bytes);
        let new_bytes = bytes;
        data.insert(mount.volume.clone(), Data::Writes { bytes, new_bytes });
    }
    if mounts.iter().all(|mount| mount.directories.is_empty()) {
        return Ok(());
    }
    Survey::for_data(job.config, job.node, &data).require_room()
}

/// Notes the parts of the section without which the service runs now, and checks their copy.
pub(super) fn note_uncopied(job: &mut Job<'_>) -> Result<(), Failure> {
    if !repl_failover::is_set_up(job.node) {
        return Ok(());
    }
    let attached = repl_volume::attach::attached(job.node).into_iter();
    let bound = Vec::from_iter(attached.flat_map(|found| found.mounted).map(PathBuf::from));
    for mut mount in job.service.mounts.clone() {
        // The local files below a bound directory are old, whichever volume has it.
        mount
            .directories
            .retain(|dir| !bound.iter().any(|point| dir.starts_with(point)));
        job.record
            .uncopied
            .directories
            .extend(mount.directories.clone());
        if volume::attached(job, &mount).is_none() {
            job.record.uncopied.volumes.insert(mount.volume);
        } else if bound.contains(&mount.point) {
            let mut lacking = mount.clone();
            lacking
                .directories
                .retain(|dir| !mount.source_of(dir).exists());
            check_copies(job, &[lacking])?;
        }
    }
    Ok(())
}

/// Chooses the directories to copy, and checks that they fit.
pub(super) fn choose(job: &mut Job<'_>, keep: Option<Keep>) -> Result<(), Failure> {
    if keep == Some(Keep::Volume) && !job.record.was_supervised {
        super::kept::check_owners(job)?;
    }
    let mut kept = Vec::new();
    for (mount, dir) in present(&job.service.mounts)? {
        let (source, shown, volume) = (mount.source_of(dir), dir.display(), &mount.volume);
        match keep {
            // A protected service uses these directories already, so a short screen omits them.
            Some(Keep::Volume)
                if job.record.was_supervised && repl_base::ui::output::is_brief() =>
            {
                kept.push(dir)
            }
            Some(Keep::Volume) => {
                say(&format!(
                    "      {shown} is not copied: {volume} has it already"
                ));
                kept.push(dir);
            }
            Some(Keep::Local) => {
                let aside = tree::aside(&source);
                tree::relocate(&source, &aside)?;
                say(&format!(
                    "      the volume's {shown} is kept as {}",
                    aside.display()
                ));
            }
            None => {
                bail!(
                    "the volume {volume} already has a copy of {shown}: add --keep volume to run \
                     on that copy, or --keep local to set it aside"
                );
            }
        }
    }
    job.pending = job.service.mounts.clone();
    for mount in &mut job.pending {
        if keep != Some(Keep::Volume) {
            // The list of an earlier service would bring its directories back.
            tree::remove(&manifest::path(mount))?;
            super::carried::withdraw(mount)?;
            tree::sync(&mount.point)?;
        }
        mount.directories.retain(|dir| !kept.contains(&dir));
    }
    check_copies(job, &job.pending)?;
    job.pending.retain(|mount| !mount.directories.is_empty());
    Ok(())
}

/// Brings the drafts up to date, durably. `is_live` is whether the service still runs.
pub(super) fn pass(job: &mut Job<'_>, is_live: bool) -> Result<(), Failure> {
    let began = UNIX_EPOCH
        .elapsed()
        .map_or(0, |time| time.as_secs().cast_signed());
    for mount in &job.pending {
        check_interrupt()?;
        let (mut rsync, drafts) = (tree::rsync(), mount.point.join(DRAFTS));
        if job.copied_seconds.is_none() && tree::exists(&drafts)? {
            // The drafts of an earlier run may be from another host, or torn by a power cut.
            rsync.arg("--checksum");
        }
        for dir in &mount.directories {
            if is_live {
                // A write through a memory map sets the file's times only if its page was clean.
                tree::sync(dir)?;
            }
            if let Some(since) = job.copied_seconds {
                tree::drop_changed(dir, &draft_of(mount, dir), since)?;
            }
        }
        let drafts = private_drafts(mount)?;
        // One rsync for all directories keeps the hard links between them.
        rsync.arg("--relative");
        rsync.args(
            mount
                .directories
                .iter()
                .map(|dir| relative("/".as_ref(), dir)),
        );
        rsync.arg(confined::path(&drafts).join(""));
        let paths = [&mount.directories[..], std::slice::from_ref(&drafts)].concat();
        tree::copy(&mut rsync, &paths, job.lock.file(), is_live)?;
        // A database changes its log when it stops, so the last pass copies that again.
        database_files::write_out(&drafts, if is_live { &[Tables] } else { &[Logs, Tables] })?;
        tree::sync(&mount.point)?;
    }
    job.copied_seconds = Some(began - CLOCK_SLACK_SECONDS);
    check_interrupt()
}

/// Gives the complete drafts their final names, durably.
pub(super) fn publish(job: &mut Job<'_>) -> Result<(), Failure> {
    for mount in &job.pending {
        for dir in &mount.directories {
            job.record
                .copies
                .insert(dir.clone(), tree::fingerprint(&draft_of(mount, dir))?);
        }
    }
    job.save()?;
    // A standby with the old section would leave the new copy unused, which then becomes stale.
    if job.record.was_supervised && !job.pending.is_empty() {
        for mount in &job.service.mounts {
            manifest::extend(mount, &job.service.mounts).map_err(Failure::Failed)?;
        }
    }
    for mount in &job.pending {
        hidden::forget(job.node, &mount.directories)
            .map_err(cannot("write to", &job.node.data_dir))?;
        for dir in &mount.directories {
            create_parents(mount, dir)
                .map_err(cannot("create the parents of", &mount.source_of(dir)))?;
            tree::relocate(&draft_of(mount, dir), &mount.source_of(dir))?;
        }
        tree::remove(&mount.point.join(DRAFTS))?;
        tree::sync(&mount.point)?;
    }
    Ok(())
}

/// Creates the parents of `dir` on the volume with their local modes, which may keep users out.
fn create_parents(mount: &VolumeMount, dir: &Path) -> std::io::Result<()> {
    for parent in Vec::from_iter(dir.ancestors().skip(1)).into_iter().rev() {
        let mode = std::os::unix::fs::MetadataExt::mode(&parent.metadata()?);
        Anchor::create(&mount.source_of(parent), mode & 0o755)?;
    }
    Ok(())
}

/// Copies the volumes' directories to their local places, and keeps the originals beside them.
pub(super) fn bring_back(job: &mut Job<'_>) -> Result<(), Failure> {
    for mount in job.pending.clone() {
        let mut directories = Vec::new();
        for (_, dir) in present(std::slice::from_ref(&mount))? {
            directories.extend((!is_untouched(job, &mount, dir)?).then_some(dir));
        }
        let (table, mut own) = (mounts::read().map_err(Failure::Failed)?, Vec::new());
        for &dir in &directories {
            check_interrupt()?;
            match Return::of(&table, dir) {
                Return::Merge => merge(job, &mount, dir)?,
                way => {
                    keep_original(job, dir, way)?;
                    own.push(dir.clone());
                }
            }
        }
        if !own.is_empty() {
            copy_back(job, &mount, own)?;
        }
        for dir in directories {
            database_files::write_out(dir, &[Logs, Tables])?;
            tree::sync(dir)?;
        }
    }
    Ok(())
}

fn copy_back(job: &Job<'_>, mount: &VolumeMount, mut dirs: Vec<PathBuf>) -> Result<(), Failure> {
    let volume = Anchor::open(&mount.point).map_err(cannot("open", &mount.point))?;
    let mut rsync = tree::rsync();
    rsync.args(["--checksum", "--relative", "--no-implied-dirs"]);
    rsync.args(dirs.iter().map(|dir| relative(volume.real(), dir)));
    rsync.arg(confined::path("/".as_ref()));
    dirs.push(volume.real().to_owned());
    tree::copy(&mut rsync, &dirs, job.lock.file(), false)
}

/// Adds the service's files to a directory on a share, and keeps each replaced file beside it.
fn merge(job: &Job<'_>, mount: &VolumeMount, dir: &Path) -> Result<(), Failure> {
    // Each attempt needs a new name, or it would overwrite the originals that an earlier one kept.
    let (source, aside) = (mount.source_of(dir), tree::aside(dir));
    let source = Anchor::open(&source).map_err(cannot("open", &source))?;
    Anchor::create(&aside, 0o700).map_err(cannot("create", &aside))?;
    let paths = [&aside, source.real(), dir].map(Path::to_owned);
    let mut rsync = tree::rsync_without_deleting();
    rsync.args(["--checksum", "--update", "--backup", "--backup-dir"]);
    rsync.args(paths.iter().map(|path| confined::path(path).join("")));
    tree::copy(&mut rsync, &paths, job.lock.file(), false)?;
    say(&format!(
        "      replaced files are kept in {}",
        aside.display()
    ));
    tree::sync(&aside)
}

/// Makes sure that the original contents of `dir` exist durably under another name.
fn keep_original(job: &mut Job<'_>, dir: &Path, way: Return) -> Result<(), Failure> {
    let aside = job.record.asides.entry(dir.to_owned());
    let aside = &aside.or_insert_with(|| tree::aside(dir)).clone();
    job.save()?;
    if !tree::exists(aside)? {
        match (way == Return::Rename).then(|| tree::rename(dir, aside)) {
            Some(Err(error)) if error.kind() == ErrorKind::NotFound => return Ok(()),
            // overlayfs cannot rename a directory of a lower layer.
            Some(Err(error)) if error.kind() == ErrorKind::CrossesDevices => {
                copy_aside(job, dir, aside)?
            }
            Some(renamed) => renamed.map_err(cannot("rename", dir))?,
            None => copy_aside(job, dir, aside)?,
        }
    }
    say(&format!(
        "      the original is kept as {}",
        aside.display()
    ));
    let synced = Entry::of(aside).and_then(|entry| entry.dir.sync());
    synced.map_err(cannot("sync", aside))
}

fn copy_aside(job: &Job<'_>, dir: &Path, aside: &Path) -> Result<(), Failure> {
    let (mut rsync, part) = (tree::rsync(), aside.with_extension("before-protect-part"));
    rsync
        .arg("--checksum")
        .arg(confined::path(dir).join(""))
        .arg(confined::path(&part));
    tree::copy(&mut rsync, &[dir.to_owned()], job.lock.file(), false)?;
    database_files::write_out(&part, &[Tables])?;
    tree::sync(&part)?;
    tree::relocate(&part, aside)
}
