//! The checks of this host that come before the first change.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nbd_server::config::size;
use nbd_server::internal::config::full_unit_name;
use nbd_server::internal::host::mount_table;

use super::job::Job;
use super::{units, volume};
use crate::Failure;
use crate::nodes::survey;
use crate::service::failover::watchers;
use crate::service::systems;
use crate::service::transports;
use crate::system::programs;
use crate::system::tree::{Survey, cannot};

/// The most symbolic links that get a warning.
const LINKS_MAX: usize = 5;

/// Refuses unless this host has the programs, and the unit of `auto-failover`.
pub(super) fn programs(job: &Job<'_>, names: &[&str]) -> Result<(), Failure> {
    programs::require(names)?;
    let unit = &job.failover_unit;
    if units::find(&full_unit_name(unit))?.is_empty() {
        return Err(Failure::Failed(format!(
            "systemd cannot load {unit}: see `systemctl status {unit}`"
        )));
    }
    Ok(())
}

/// Refuses while an operator's order keeps `auto-failover` from starting or stopping the service.
pub(super) fn orders(job: &Job<'_>) -> Result<(), Failure> {
    let (state, verb) = match survey::service_view(job.node).and_then(|view| view.orders) {
        Some(orders) if orders.maintenance.is_on => ("in maintenance", "maintenance off"),
        Some(orders) if orders.stopped.is_on => ("stopped", "service start"),
        _ => return Ok(()),
    };
    Err(Failure::Failed(format!(
        "the service is {state}: run `{}` first",
        job.command(verb)
    )))
}

/// Refuses directories that a bind mount cannot replace.
pub(super) fn directories(job: &Job<'_>) -> Result<(), Failure> {
    let table = mount_table::read().map_err(cannot("read", "/proc/self/mountinfo".as_ref()))?;
    let mounts = mount_table::parse(&table);
    for dir in job.directories() {
        let inner = mounts
            .iter()
            .find(|mount| mount.point != dir && mount.point.starts_with(&dir));
        let problem = match (dir.canonicalize(), inner) {
            (Ok(real), _) if real != dir => {
                format!(
                    "leads to {real:?} on this host: name that path in [service], or replace the link"
                )
            }
            (Ok(real), _) if !real.is_dir() => "is not a directory: leave it out".to_owned(),
            (_, Some(inner)) => format!(
                "would hide the file system at {:?}: mount that elsewhere, and link to it",
                inner.point
            ),
            _ => continue,
        };
        return Err(Failure::Failed(format!("{dir:?} {problem}")));
    }
    Ok(())
}

/// Refuses volumes that are too small or have another use, and mount points that would hide files.
pub(super) fn volumes(job: &Job<'_>) -> Result<(), Failure> {
    for mount in &job.service.mounts {
        let (name, point) = (&mount.volume, &mount.point);
        let needed = Survey::of(&mount.directories)?.bytes;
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

/// Refuses unless the local file systems have room for the directories of the mounted volumes.
pub(super) fn local_room(job: &Job<'_>) -> Result<(), Failure> {
    let mut by_device = BTreeMap::<u64, (&Path, Vec<PathBuf>)>::new();
    for mount in &job.service.mounts {
        for dir in &mount.directories {
            let mut parents = dir.ancestors().skip(1);
            if let Some((device, parent)) =
                parents.find_map(|p| Some((p.metadata().ok()?.dev(), p)))
            {
                by_device
                    .entry(device)
                    .or_insert((parent, Vec::new()))
                    .1
                    .push(mount.source_of(dir));
            }
        }
    }
    by_device.into_values().try_for_each(|(place, sources)| {
        Survey::of(sources)?.check_room(
            place,
            &Survey::default(),
            "free some space or inodes there",
        )
    })
}

/// Returns the settings and the files that would not follow the service to another host.
pub(super) fn warnings(job: &Job<'_>, survey: &Survey) -> Vec<String> {
    let addresses = Vec::from_iter(job.service.addresses.iter().map(|address| address.ip));
    let mut warnings = watchers::warnings(&job.service);
    for system in systems::of_units(&job.service.units) {
        warnings.extend(
            system.asterisk.iter().flat_map(|dir| {
                transports::warnings(dir, &addresses, job.service.sends_from_address)
            }),
        );
        warnings.extend(system.notes);
    }
    warnings.extend(crate::service::local::nat_warnings(&job.service));
    // Packages install the same files on every host.
    let mut shared = job.directories();
    shared.extend(["/usr/share", "/usr/lib"].map(PathBuf::from));
    let outside = survey
        .links
        .iter()
        .filter(|(_, to)| !shared.iter().any(|dir| to.starts_with(dir)));
    warnings.extend(outside.take(LINKS_MAX).map(|(link, to)| {
        format!("{link:?} is a link to {to:?}, which is not replicated. Add that with --directory.")
    }));
    warnings.extend(job.record.addresses.iter().map(|(address, interface)| {
        format!(
            "{interface} of this host has {address} now. Remove it from the network settings, or \
             two hosts can have it after a reboot."
        )
    }));
    warnings
}
