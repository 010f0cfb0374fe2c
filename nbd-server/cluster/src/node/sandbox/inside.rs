//! Recognizes, from inside a unit, that its sandbox has made `repld` fail.
//!
//! The kernel reports a read-only or missing file, although the operator's shell shows neither.

use std::path::Path;

use procfs::ProcessCGroups;

use super::{Sandbox, may_hide, word, written};
use crate::config::Config;
use crate::host::mounts::is_for_devices;
use crate::host::{lossy, mount_table};

/// Returns the message for a path of the node `name` that the unit of this process denies. `file`
/// is the config file.
#[must_use]
pub fn likely_cause(file: &Path, name: &str) -> Option<String> {
    // systemd sets this variable for every service.
    std::env::var_os("INVOCATION_ID")?;
    let groups = lossy::parse::<ProcessCGroups>("/proc/self/cgroup");
    let mut units = groups
        .iter()
        .flatten()
        .filter_map(|group| group.pathname.rsplit('/').next());
    let unit = units.find(|unit| unit.starts_with("repld") && unit.ends_with(".service"));
    if let Some(unit) = unit.filter(|_| may_hide(file) && !file.exists()) {
        return Some(format!(
            "the sandbox of the unit {unit} hides {} (ProtectHome, PrivateTmp); move it to \
             /etc/replicator",
            file.display()
        ));
    }
    let config = Config::load(file).ok()?;
    let (_, node) = config.node(name).ok()?;
    if let Some(sandbox) = unit.and_then(|_| Sandbox::of(&config))
        && let Some(conflict) = sandbox.conflicts(&config, node).into_iter().next()
    {
        return Some(conflict);
    }
    // The unit may have another name, or may have been edited since its start.
    let table = mount_table::read().ok()?;
    let (key, path, dir) = written(&config, node)
        .into_iter()
        .find(|(_, path, dir)| !is_for_devices(path) && is_read_only_view(&table, dir))?;
    let unit = unit.map_or_else(|| format!("repld@{}", config.resource), str::to_owned);
    Some(format!(
        "{key} {} is on a writable file system, but read-only in the sandbox of the unit; run \
         `systemctl edit {unit}`, add `ReadWritePaths={}` under [Service], and restart the unit",
        path.display(),
        word(&dir)
    ))
}

/// Whether `dir` is on a read-only mount of a writable file system. After a disk error the file
/// system itself is read-only.
fn is_read_only_view(mountinfo: &str, dir: &Path) -> bool {
    mount_table::holding(mountinfo, dir)
        .is_some_and(|m| !m.is_writable && m.options.starts_with("rw"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_system_that_is_read_only_itself_is_not_blamed_on_the_unit() {
        let table = "\
22 1 8:1 / / ro,relatime - ext4 /dev/sda1 rw
23 22 8:1 /var/lib /var/lib rw - ext4 /dev/sda1 rw
24 22 8:2 / /worn ro - ext4 /dev/sda2 ro,errors=remount-ro
";
        let found = ["/srv/pbx", "/var/lib/pbx", "/worn/pbx"]
            .map(|dir| is_read_only_view(table, Path::new(dir)));
        assert_eq!(found, [true, false, false]);
    }
}
