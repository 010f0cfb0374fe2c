//! The volumes that the admin has mounted, and whose files the units use in place. Such a mount stays
//! until its units have stopped, and returns before they start without `auto-failover`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use repl_base::Failure;
use repl_base::system::programs::ask;
use repl_cluster::manager::config::service::VolumeMount;
use repl_volume::attach::{self, helper};

use super::job::Job;
use super::volume;

fn is_mounted(job: &Job<'_>, mount: &VolumeMount) -> bool {
    volume::attached(job, mount).is_some_and(|found| {
        let mut points = found.mounted.iter();
        attach::works(found.device.as_ref()) && points.any(|point| mount.point == Path::new(point))
    })
}

/// Returns the options of the mount point's line in fstab, if that is for the mount helper.
fn listed_options(mount: &VolumeMount) -> Option<String> {
    let point = mount.point.to_str()?;
    let words = [
        "--fstab",
        "-nft",
        "replicator",
        "-o",
        "OPTIONS",
        "-M",
        point,
    ];
    Some(ask("findmnt", &words).ok()?.trim().to_owned())
}

/// Returns each volume's first mount point on this host.
pub(super) fn points(job: &Job<'_>) -> Vec<(String, PathBuf)> {
    let devices = attach::with_plain(job.node).into_iter();
    let point = |found: attach::Attached| Some((found.volume, found.mounted.first()?.into()));
    devices.filter_map(point).collect()
}

/// Returns these volumes before a first `protect`.
pub(super) fn before_protect(job: &Job<'_>) -> BTreeSet<String> {
    let mounts = job.service.mounts.iter();
    let found = mounts.filter(|mount| is_mounted(job, mount));
    found.map(|mount| mount.volume.clone()).collect()
}

/// Returns these volumes before a revert. The host may have joined later, and so have no record of them.
pub(super) fn before_revert(job: &Job<'_>) -> BTreeSet<String> {
    let is_own = |mount: &&VolumeMount| {
        has(job, mount)
            || listed_options(mount).is_some()
            || job.directories().is_empty() && is_mounted(job, mount)
    };
    let found = job.service.mounts.iter().filter(is_own);
    found.map(|mount| mount.volume.clone()).collect()
}

pub(super) fn has(job: &Job<'_>, mount: &VolumeMount) -> bool {
    job.record.by_hand.contains(&mount.volume)
}

/// Mounts the volume as `mount` would, unless it is mounted.
pub(super) fn mount(job: &Job<'_>, mount: &VolumeMount) -> Result<(), Failure> {
    if is_mounted(job, mount) {
        return Ok(());
    }
    volume::release(job, mount)?;
    let options = listed_options(mount).unwrap_or_default();
    helper::mount_for(job.config, job.node, &mount.volume, &mount.point, &options)
}

pub(super) fn mount_all(job: &Job<'_>) -> Result<(), Failure> {
    let mut own = job.service.mounts.iter().filter(|own| has(job, own));
    own.try_for_each(|own| mount(job, own))
}
