//! Separates the host's permanent disks from those that a backup script mounts for a while.

use std::path::{Path, PathBuf};

use repl_base::system::mounts;
use repl_base::system::paths::settings_text;
use repl_cluster::host::fstab;
use repl_cluster::host::mount_table::{Mount, unescape};
use repl_cluster::manager::config::service::ServiceConfig;

use crate::files::class::is_below;

/// ZFS and mount units need no line in fstab. These directories, and those above them, stay mounted.
const SYSTEM_DIRS: [&str; 12] = [
    "/etc",
    "/home",
    "/opt",
    "/root",
    "/srv",
    "/usr/local",
    "/usr/share",
    "/var/cache",
    "/var/lib",
    "/var/log",
    "/var/spool",
    "/var/www",
];
const REMOVABLE_DIRS: [&str; 2] = ["/media", "/mnt"];
const REMOVABLE_OPTIONS: [&str; 2] = ["noauto", "x-systemd.automount"];

pub(super) struct Disks {
    pub(super) table: Vec<Mount>,
    /// The mounts at and above these paths are permanent.
    permanent: Vec<PathBuf>,
}

impl Disks {
    pub(super) fn read(service: &ServiceConfig) -> Self {
        Self::new(mounts::last_known(), &settings_text("/etc/fstab"), service)
    }

    fn new(table: Vec<Mount>, fstab_text: &str, service: &ServiceConfig) -> Self {
        let point = |line: fstab::Line<'_>| {
            let (point, mut options) = (unescape(line.point), line.options.split(','));
            let is_removable = is_below(&point, REMOVABLE_DIRS)
                || options.any(|option| REMOVABLE_OPTIONS.contains(&option));
            (!is_removable).then_some(point)
        };
        let mut permanent = Vec::from_iter(fstab::lines(fstab_text).filter_map(point));
        permanent.extend(SYSTEM_DIRS.map(PathBuf::from));
        permanent.extend(service.carry.iter().chain(&service.compare).cloned());
        Self { table, permanent }
    }

    pub(super) fn is_temporary(&self, mount: &Mount) -> bool {
        mounts::is_on_disk(mount)
            && !self
                .permanent
                .iter()
                .any(|path| path.starts_with(&mount.point))
    }

    /// Whether a path without links is on a temporary disk. A volume counts as one.
    pub(super) fn may_vanish(&self, path: &Path) -> bool {
        mounts::holding(&self.table, path).is_some_and(|mount| self.is_temporary(mount))
    }
}

#[cfg(test)]
mod tests {
    use repl_cluster::host::mount_table::parse;

    use super::*;

    #[test]
    fn only_a_disk_of_the_system_of_fstab_or_of_the_config_is_permanent() {
        let fstab = "a /data ext4 nofail\nb /usb ext4 ro,noauto\nc /mnt/x ext4 rw\n#d /old ext4 rw";
        let service = ServiceConfig {
            compare: vec!["/mnt/listed/file".into()],
            ..ServiceConfig::default()
        };
        let disks = Disks::new(Vec::new(), fstab, &service);
        let is_temporary =
            |point| disks.is_temporary(&parse(&format!("2 1 8:1 / {point} rw - ext4 a rw"))[0]);
        assert_eq!(
            ["/", "/var", "/data", "/mnt/listed"].map(is_temporary),
            [false; 4]
        );
        assert_eq!(
            ["/usb", "/mnt/x", "/old", "/srv/snapshot"].map(is_temporary),
            [true; 4]
        );
    }
}
