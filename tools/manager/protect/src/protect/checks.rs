//! The checks of this host that come before the first change.

use std::path::{Path, PathBuf};

use repl_base::Failure;
use repl_base::system::tree::TreeStats;
use repl_base::system::{anchor, mounts, programs};
use repl_check::Plan;
use repl_cluster::admin::{Code, Problem};
use repl_cluster::config::size;
use repl_cluster::manager::config::service::{VirtualAddress, full_unit_name};
use repl_service::{shares, systems};

use super::job::Job;
use super::{units, volume};

/// The most symbolic links that get a warning.
const LINKS_MAX: usize = 5;

/// Refuses unless this host has the programs, and the unit of `auto-failover`.
pub(super) fn programs(job: &Job<'_>, names: &[&str]) -> Result<(), Failure> {
    programs::require(names)?;
    let unit = &job.failover_unit;
    if units::find(&full_unit_name(unit))?.is_empty() {
        bail!("systemd cannot load {unit}: see `systemctl status {unit}`");
    }
    Ok(())
}

/// Returns those of the paths that not even root can rename or replace.
pub(super) fn immutable(paths: impl IntoIterator<Item = impl AsRef<Path>>) -> Vec<PathBuf> {
    paths
        .into_iter()
        .map(|path| path.as_ref().to_owned())
        .filter(|path| super::obstacles::is_locked(path))
        .collect()
}

/// Refuses directories that a bind mount cannot replace.
pub(super) fn directories(job: &Job<'_>) -> Result<(), Failure> {
    let table = mounts::read().map_err(Failure::Failed)?;
    let mut inside = shares::inside(&table, &job.service).into_iter();
    if let Some(inner) = inside.find(|mount| !shares::stays(mount, &job.service)) {
        bail!(
            "the volume would hide the file system at {:?}: {}",
            inner.point,
            shares::remedy(inner)
        );
    }
    if let Some(path) = systems::roots(&job.service).find_map(|dir| anchor::obstacle(dir)) {
        bail!(
            "{path:?} is a link or a file that another account can change: put a directory there"
        );
    }
    for dir in job.directories() {
        let problem = match dir.canonicalize() {
            Ok(real) if real != dir => format!(
                "leads to {real:?} on this host: name that path in [service], or replace the link"
            ),
            Ok(real) if !real.is_dir() => "is not a directory: leave it out".to_owned(),
            _ => continue,
        };
        bail!("{dir:?} {problem}");
    }
    Ok(())
}

/// Refuses volumes that are too small or have another use, and mount points that would hide files.
pub(super) fn volumes(job: &Job<'_>) -> Result<(), Failure> {
    for mount in &job.service.mounts {
        let (name, point) = (&mount.volume, &mount.point);
        let needed = TreeStats::of(&mount.directories)?.bytes;
        let bytes = volume::size_bytes(job, name)?;
        let mounted = volume::attached(job, mount).map_or(Vec::new(), |found| found.mounted);
        let problem = if let Some(other) = mounted.iter().find(|other| Path::new(other) != point) {
            format!("the volume {name} is mounted on {other:?}: unmount it, or use --volume")
        } else if mounted.is_empty() && point.read_dir().is_ok_and(|mut dir| dir.next().is_some()) {
            format!("the mount point {point:?} is not empty: move its files away, or use --mount")
        } else if needed > bytes {
            let (needed, size) = size::texts(needed, bytes);
            format!(
                "the directories have {needed}, but the volume {name} has only {size}: run replctl \
                 promote, and enlarge it with replctl resize"
            )
        } else {
            continue;
        };
        return Err(Failure::Failed(problem));
    }
    Ok(())
}

/// Runs the rows of `protect` in the table of observers. A standby never `has_data`.
pub(super) fn observe(job: &Job<'_>, has_data: bool) -> Vec<Problem> {
    let plan = Plan {
        service: &job.service,
        spares: &Vec::from_iter(job.record.spares.values().flatten().copied()),
        has_data,
    };
    repl_check::before_protecting(job.config, job.node, plan, &repl_service_check::rows())
}

/// Returns the settings and the files that would not follow the service to another host.
pub(super) fn warnings(job: &Job<'_>, stats: &TreeStats) -> Vec<Problem> {
    let mut warnings = observe(job, true);
    // Packages install the same files on every host.
    let mut shared = job.directories();
    shared.extend(["/usr/share", "/usr/lib"].map(PathBuf::from));
    shared.extend(servers::licence_directories().map(PathBuf::from));
    let outside = stats
        .links
        .iter()
        .filter(|(_, to)| !shared.iter().any(|dir| to.starts_with(dir)));
    warnings.extend(outside.take(LINKS_MAX).map(|(link, to)| {
        let text = format!("{link:?} is a link to {to:?}, which is not replicated");
        Problem::warning(Code::NotReplicated, text).fix("add that with --directory")
    }));
    warnings
}

/// Returns each virtual address that this host still has as its own, with its interface. The record
/// of a protected service keeps them only for a revert.
pub(super) fn held_addresses<'a>(
    job: &'a Job<'_>,
) -> impl Iterator<Item = &'a (VirtualAddress, String)> {
    let all = job.record.addresses.iter();
    all.filter(|_| !job.record.was_supervised)
}

/// Returns a warning for each of the [`held_addresses`].
pub(super) fn own_addresses(job: &Job<'_>) -> impl Iterator<Item = String> {
    held_addresses(job).map(|(address, interface)| {
        format!(
            "{interface} of this host has {address} now. Remove it from the network settings, or \
             two hosts can have it after a reboot."
        )
    })
}
