//! Identifies a file by its device, and its path from the root of that file system.
//!
//! That is the same in every mount namespace, and also below a mount that covers the file. It needs
//! only the mount tables, while `stat` would wait for a hung file system.

use std::path::{Path, PathBuf};

use repl_base::system::{mounts, processes};
use repl_cluster::host::mount_table::{self, Mount};
use repl_cluster::manager::config::service::ServiceConfig;

use super::super::record::Record;
pub(super) use crate::files::class::is_scratch;
use crate::systems::roots;

fn rebase(path: &Path, from: &Path, to: &Path) -> Option<PathBuf> {
    Some(to.iter().chain(path.strip_prefix(from).ok()?).collect())
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Place {
    device: String,
    path: PathBuf,
    pub(super) is_on_disk: bool,
}

impl Place {
    /// Returns the place of a path at or below the mount's point.
    pub(super) fn new(mount: &Mount, path: &Path) -> Option<Self> {
        Some(Self {
            device: mount.device.clone(),
            path: rebase(path, &mount.point, &mount.root)?,
            is_on_disk: mounts::is_on_disk(mount),
        })
    }

    fn below(&self, outer: &Self, outer_path: &Path) -> Option<PathBuf> {
        rebase(&self.path, &outer.path, outer_path).filter(|_| self.device == outer.device)
    }
}

/// The mounts of one namespace.
#[derive(Debug, Clone, Default)]
pub(super) struct Table(pub(super) Vec<Mount>);

impl Table {
    pub(super) fn read(process: impl std::fmt::Display) -> std::io::Result<Self> {
        Ok(Self(mount_table::parse(&processes::read(
            process,
            "mountinfo",
        )?)))
    }

    pub(super) fn may_hang(&self, path: &Path) -> bool {
        mounts::may_hang(&self.0, path)
    }

    pub(super) fn real(&self, path: &Path) -> PathBuf {
        mounts::real(&self.0, path)
    }

    /// Returns the place to which a path without symbolic links leads.
    pub(super) fn resolve(&self, path: &Path) -> Option<Place> {
        Place::new(mounts::holding(&self.0, path)?, path)
    }
}

/// Where a place is, from the service's point of view.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Side {
    Volume,
    /// In this host's own copy of a directory, at this path.
    LocalCopy(PathBuf),
    Elsewhere,
}

/// The volumes of this host, and its own copies of the service's directories.
pub(super) struct Layout {
    pub(super) table: Table,
    volumes: Vec<String>,
    /// Each directory or mount point, and the place that its mount covers or would cover.
    pub(super) copies: Vec<(PathBuf, Place)>,
}

impl Layout {
    pub(super) fn new(table: Table, declared: &ServiceConfig, devices: &[PathBuf]) -> Self {
        // An operator or `protect` may also have mounted a volume.
        let is_volume = |mount: &&Mount| {
            devices.contains(&mount.source)
                || (mount.root == Path::new("/")
                    && declared.mounts.iter().any(|own| own.point == mount.point))
        };
        let volumes = Vec::from_iter(
            table
                .0
                .iter()
                .filter(is_volume)
                .map(|mount| mount.device.clone()),
        );
        let mut own = table.clone();
        own.0.retain(|mount| !volumes.contains(&mount.device));
        let copies = roots(declared)
            .map(|path| mounts::point_for(&table.0, path))
            .filter_map(|path| Some((path.clone(), own.resolve(&path)?)));
        Self {
            copies: copies.collect(),
            table,
            volumes,
        }
    }

    pub(super) fn side(&self, place: &Place) -> Side {
        if self.volumes.contains(&place.device) {
            return Side::Volume;
        }
        let path = self
            .copies
            .iter()
            .find_map(|(path, copy)| place.below(copy, path));
        path.map_or(Side::Elsewhere, Side::LocalCopy)
    }

    /// Returns a path of this host that leads to the place.
    pub(super) fn path_of(&self, place: &Place) -> Option<PathBuf> {
        self.table
            .0
            .iter()
            .find_map(|mount| place.below(&Place::new(mount, &mount.point)?, &mount.point))
    }
}

/// Whether the service is known to have no place on this host, so that its servers may be killed. A
/// volume can be mounted without a record, as for a repair or after `run_dir` was emptied.
pub(super) fn is_standby(declared: &ServiceConfig, run_dir: &Path) -> bool {
    let is_volume = |mount: &Mount| declared.mounts.iter().any(|own| own.point == mount.point);
    matches!(Record::load(run_dir), Ok(None))
        && mounts::read().is_ok_and(|table| !table.iter().any(is_volume))
}
