//! The conditions under which `repld` starts. The daemon checks them at its start. `adjust` and
//! `check` apply the same functions to a changed config, so that the next reboot does not fail.

mod changes;
mod undo;

use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

use nix::sys::stat::{major, minor};
use nix::unistd::{AccessFlags, access};
use procfs::process::{LimitValue, Limits};
use procfs::{Meminfo, ProcessCGroups};
use replicator::meta::config::Name;
use replicator::meta::superblock::Superblock;
use replicator::meta::volumes::{VolumeRecord, Volumes};
use replicator::recover::{RecoverError, identified, read_superblock};
use replicator::types::ResourceUuid;

pub use self::changes::{Daemon, check_changes};
pub use self::undo::keeping_points;
use data_path::reactor::data_path_bytes;

use crate::admin::next_steps::start_error;
use crate::config::{Config, Node, NodeRole, Volume, size};
use crate::host::cached::CachedFile;
use crate::host::lossy;

/// The lowest limit on open files with which the daemon starts. It covers the disks, the rings and
/// a few connections of each kind.
pub const FILES_MIN: u64 = 256;

/// The superblock in a node's `data_dir`, if one can be read.
#[must_use]
pub fn superblock(node: &Node) -> Option<Superblock> {
    let mut meta = CachedFile::open(&node.meta_path()).ok()?;
    Some(read_superblock(&mut meta).ok()?.superblock)
}

/// Returns the volumes that the config file lists, as a new node would record them.
#[must_use]
pub fn configured_volumes(config: &Config) -> Volumes {
    let record = |v: &Volume| VolumeRecord {
        // The config parser has already rejected names that are too long.
        name: Name::from(&v.name).unwrap_or_default(),
        bytes: v.size_bytes,
    };
    config.volumes.iter().map(record).collect()
}

/// Checks that the node was created with the role that the config gives it.
///
/// # Errors
/// Returns a description of the mismatch and a remedy.
pub fn check_role(config: &Config, node: &Node) -> Result<(), String> {
    let (me, _) = config.node(&node.name).map_err(|error| error.to_string())?;
    let replica = config.replica(me)?;
    let found = CachedFile::open(&node.meta_path()).map(|mut meta| identified(&mut meta, &replica));
    match found {
        Ok(Err(error @ RecoverError::Kind { .. })) => Err(start_error(error)),
        _ => Ok(()),
    }
}

/// Checks that a node which has not joined a resource yet still has the volumes it was created
/// with.
///
/// # Errors
/// Returns a description of the mismatch and a remedy.
pub fn check_unused_volumes(config: &Config, superblock: &Superblock) -> Result<(), String> {
    let in_file = configured_volumes(config);
    let is_unused =
        superblock.fresh() && superblock.uuid == ResourceUuid(0) && superblock.resync.is_none();
    if !is_unused || superblock.volumes.has_same_places(&in_file) {
        return Ok(());
    }
    let created = superblock.volumes.iter();
    let created: Vec<_> = created
        .map(|(_, v)| format!("{} {}", v.name, size::text(v.bytes)))
        .collect();
    Err(format!(
        "the volumes in {} differ from those that this node was created with ({}), and the node holds no data yet: to destroy the contents of the stores in that file and create the node again, run replctl create --wipe",
        config.file.display(),
        created.join(", "),
    ))
}

/// Checks that the data path fits into the host and into the control group of process `pid`.
/// `repld` touches all of that memory at its start, so too much would invoke the OOM killer.
///
/// # Errors
/// Returns the required and the available amount, and a remedy.
pub fn check_memory(config: &Config, pid: i32) -> Result<(), String> {
    let meminfo = lossy::parse::<Meminfo>("/proc/meminfo");
    let swap_bytes = meminfo.as_ref().map_or(0, |host| host.swap_total);
    let with_swap = |bytes: u64| bytes.saturating_add(swap_bytes);
    let process = lossy::parse::<Limits>(format!("/proc/{pid}/limits"));
    let address_bytes = match process.map(|limits| limits.max_address_space.soft_limit) {
        Some(LimitValue::Value(bytes)) => Some(bytes),
        _ => None,
    };
    let limits = [
        (
            meminfo.map(|host| with_swap(host.mem_total)),
            "this host has",
        ),
        (cgroup_limit_bytes(pid).map(with_swap), "MemoryMax allows"),
        (address_bytes, "ulimit -v allows"),
    ];
    let check = |(limit, what): (Option<u64>, _)| memory_fits(config, limit, what);
    limits.into_iter().try_for_each(check)
}

fn memory_fits(config: &Config, limit_bytes: Option<u64>, what: &str) -> Result<(), String> {
    let needed = data_path_bytes(config.policy.memory_bytes);
    match limit_bytes {
        Some(limit) if limit < needed => Err(format!(
            "[policy] memory = \"{}\" needs {} at the start, and {what} {}: make [policy] memory \
             smaller",
            size::format(config.policy.memory_bytes),
            size::text(needed),
            size::text(limit)
        )),
        _ => Ok(()),
    }
}

fn number_after(table: &str, key: &str) -> Option<u64> {
    let rest = table.lines().find_map(|line| line.strip_prefix(key))?;
    rest.split_whitespace().next()?.parse().ok()
}

/// The lowest `memory.max` of a process's control group and its parents.
fn cgroup_limit_bytes(pid: i32) -> Option<u64> {
    lowest_of_cgroups(pid, |_, limit| limit)
}

/// How much more memory the control groups of a process can get by dropping their page cache.
pub(crate) fn cgroup_room_bytes(pid: i32) -> Option<u64> {
    lowest_of_cgroups(pid, |dir, limit| {
        let read = |name| lossy::read(dir.join(name)).unwrap_or_default();
        let (used, stat) = (
            number_after(&read("memory.current"), ""),
            read("memory.stat"),
        );
        let cached = ["active_file ", "inactive_file "].map(|key| number_after(&stat, key));
        let room = limit.saturating_add(cached.into_iter().flatten().sum());
        room.saturating_sub(used.unwrap_or(0))
    })
}

/// Applies `value` to the directory and `memory.max` of each limited control group of a process.
fn lowest_of_cgroups(pid: i32, value: impl Fn(&Path, u64) -> u64) -> Option<u64> {
    let groups: ProcessCGroups = lossy::parse(format!("/proc/{pid}/cgroup"))?;
    let unified = groups.0.iter().find(|group| group.hierarchy == 0)?;
    let group = unified.pathname.strip_prefix('/')?;
    let limit = |group: &Path| {
        let dir = Path::new("/sys/fs/cgroup").join(group);
        let limit = lossy::read(dir.join("memory.max")).ok()?;
        Some(value(&dir, limit.trim().parse().ok()?))
    };
    Path::new(group).ancestors().filter_map(limit).min()
}

/// Checks that a watchdog device can be opened for writing. Opening it would arm it, so this only
/// inspects the device. `must_be_free` is false if the running `repld` already holds a watchdog.
///
/// # Errors
/// Returns the cause and a remedy.
pub fn check_watchdog(device: &Path, must_be_free: bool) -> Result<(), String> {
    let no_driver = "load its driver, for example softdog, or remove [watchdog]";
    let fault = match std::fs::metadata(device) {
        Err(error) => format!("{error}; {no_driver}"),
        Ok(file) if !file.is_file() && !file.file_type().is_char_device() => {
            "it is not a watchdog device; name one, such as /dev/watchdog".to_owned()
        }
        Ok(file) => match access(device, AccessFlags::W_OK) {
            Err(errno) => format!("{errno}; repld needs write access"),
            Ok(()) if must_be_free && is_armed(file.rdev()) => {
                "another program uses it, for example systemd (RuntimeWatchdogSec) or sbd; stop \
                 that, or name another device"
                    .to_owned()
            }
            Ok(()) => return Ok(()),
        },
    };
    Err(format!(
        "[watchdog] device {} cannot be opened: {fault}",
        device.display()
    ))
}

fn is_armed(device: u64) -> bool {
    let state = match (major(device), minor(device)) {
        // /dev/watchdog is the old name of the first watchdog.
        (10, 130) => "/sys/class/watchdog/watchdog0/state".to_owned(),
        (major, minor) => format!("/sys/dev/char/{major}:{minor}/state"),
    };
    lossy::read(state).is_ok_and(|state| state.trim() == "active")
}

/// Explains how to apply a journal size that differs from `has_bytes`, which the node was created
/// with. The node starts either way.
#[must_use]
pub fn journal_size_advice(config: &Config, node: &Node, has_bytes: u64) -> Option<String> {
    let (name, wanted) = (&node.name, config.journal.size_bytes);
    (node.role == NodeRole::Data && has_bytes != wanted).then(|| {
        format!(
            "the journal has {0}, and {1} in the file: only replctl create sets its size, so a \
             restart keeps {0}. Set size = \"{0}\" under [journal], or create {name} again. That \
             discards its journal, so do it on one Secondary at a time while all nodes are ok: \
             stop repld, replctl create --wipe --seed, start repld, then replctl replace {name} \
             on the Primary",
            size::format(has_bytes),
            size::format(wanted),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::Site;

    #[test]
    fn a_data_node_gets_advice_for_a_journal_that_is_smaller_or_larger() {
        let config = Site::new("aw").config;
        let advice =
            |node: usize, mib: u64| journal_size_advice(&config, &config.nodes[node], mib << 20);
        assert_eq!((advice(0, 16), advice(1, 32)), (None, None));
        for mib in [8, 32] {
            let start = format!("the journal has {mib}MiB, and 16MiB in the file");
            assert!(advice(0, mib).unwrap().starts_with(&start));
        }
    }

    #[test]
    fn a_watchdog_must_exist_and_be_no_directory() {
        let site = Site::new("a");
        std::fs::write(site.path("file"), "").unwrap();
        let check = |name| check_watchdog(&site.path(name), true);
        assert_eq!(check("file"), Ok(()));
        assert!(check("missing").unwrap_err().contains("load its driver"));
        assert!(check("a").unwrap_err().contains("not a watchdog device"));
    }

    #[test]
    fn a_number_belongs_to_the_line_that_begins_with_its_key() {
        let table = "inactive_file 7\nactive_file 9 kB\nanon max 5\n";
        let keys = ["active_file ", "inactive_file ", "anon "];
        assert_eq!(
            keys.map(|key| number_after(table, key)),
            [Some(9), Some(7), None]
        );
    }
}
