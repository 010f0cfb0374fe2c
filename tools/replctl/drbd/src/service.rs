//! The service on the volumes: its units, its mounts and its devices.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use repl_base::Failure;
use repl_base::system::drbd::{drbdadm, sector_bytes};
use repl_base::system::paths::{entries_in, real};
use repl_base::system::programs::{ANSWER, ask, ended};
use repl_base::system::systemd::{self, Property};
use repl_base::system::{blkid, processes};
use repl_cluster::admin::{Code, Problem};
use repl_volume::{attach, mount};
use serde::Deserialize;

use super::Disk;
use super::migration::{Actions, Migration};
use super::record::{Mount, Service};

/// The number of devices that `modprobe nbd` creates by default.
const NBD_DEVICES: u32 = 16;

/// The owner of the disks, whose devices the service uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Drbd,
    Replicator,
}

/// Returns the name and the device of each volume.
pub(super) fn devices(migration: &Migration<'_>, side: Side) -> Vec<(String, String)> {
    match side {
        Side::Replicator => Vec::from_iter(migration.record.service.devices.clone()),
        Side::Drbd => {
            let volumes = migration.volumes.iter();
            Vec::from_iter(volumes.map(|(name, disk)| (name.clone(), disk.device())))
        }
    }
}

fn all_mounts() -> Result<Vec<Mount>, Failure> {
    #[derive(Deserialize)]
    struct Table {
        filesystems: Vec<Mount>,
    }
    let columns = "TARGET,FSTYPE,OPTIONS,FSROOT,SOURCE";
    let json = ask(
        "findmnt",
        &["--json", "--list", "--nofsroot", "-o", columns],
    )?;
    let table: Table = serde_json::from_str(&json)
        .map_err(|error| failed!("cannot read findmnt's output: {error}"))?;
    Ok(table.filesystems)
}

fn is_same(path: &str, other: &str) -> bool {
    path.starts_with('/') && real(path.as_ref()) == real(other.as_ref())
}

/// Returns the present mounts of the devices of `side`.
pub(super) fn mounts(migration: &Migration<'_>, side: Side) -> Result<Vec<Mount>, Failure> {
    let devices = devices(migration, side);
    let of_volume = |mount: Mount| {
        let (volume, _) = devices.iter().find(|(_, d)| is_same(&mount.source, d))?;
        let volume = volume.clone();
        Some(Mount { volume, ..mount })
    };
    Ok(all_mounts()?.into_iter().filter_map(of_volume).collect())
}

/// Adds `units` and the present mounts to the record, without saving it. The recorded mounts stay
/// if `is_repeated`, or if nothing is mounted, because an earlier run or a reboot has ended them.
pub(super) fn note(
    migration: &mut Migration<'_>,
    side: Side,
    units: &[String],
    is_repeated: bool,
) -> Result<(), Failure> {
    units.iter().try_for_each(|unit| check_unit(unit))?;
    for unit in units.iter().filter(|unit| starts_at_boot(unit)) {
        eprintln!(
            "replctl: warning: {unit} starts at boot, when its volume is not mounted: run \
             `systemctl disable {unit}` on every host"
        );
    }
    let present = mounts(migration, side)?;
    let service = &mut migration.record.service;
    if !is_repeated && !present.is_empty() {
        service.mounts.clear();
    }
    for mount in present {
        if service.mounts.iter().all(|old| old.target != mount.target) {
            service.mounts.push(mount);
        }
    }
    if !units.is_empty() {
        service.units = units.to_vec();
        if service.mounts.is_empty() {
            eprintln!(
                "replctl: warning: no volume is mounted, so {} would be started without a mount. \
                 If the service needs one, mount it first",
                units.join(", ")
            );
        }
    }
    Ok(())
}

/// `is-enabled` also succeeds for a static unit, so its output decides.
fn starts_at_boot(unit: &str) -> bool {
    systemd::ask(&["is-enabled", "--"], unit).is_ok_and(|state| state.trim() == "enabled")
}

/// Refuses a unit that systemd does not know.
pub(super) fn check_unit(unit: &str) -> Result<(), Failure> {
    let state = systemd::value(Property::LoadState, unit);
    match state.as_deref() {
        Ok(state @ ("not-found" | "masked" | "bad-setting")) => Err(failed!(
            "systemd's unit {unit} is {state}: `systemctl status {unit}` shows why"
        )),
        _ => Ok(()),
    }
}

/// Chooses a device for each volume that has none. `given` are the operator's choices, and
/// `is_taken` tells whether a device is reserved for something else.
pub(super) fn choose_devices(
    migration: &mut Migration<'_>,
    given: &[PathBuf],
    is_taken: &dyn Fn(&str) -> bool,
) -> Result<(), Failure> {
    let count = migration.volumes.len();
    let distinct = BTreeSet::from_iter(given.iter().filter(|path| path.is_absolute())).len();
    if !given.is_empty() && (given.len(), distinct) != (count, count) {
        return Err(usage!(
            "give --device once for each of the {count} volumes, with different absolute paths"
        ));
    }
    // Another DRBD resource gets its own minors when it moves.
    let others = drbdadm(&["sh-minor"], "all").unwrap_or_default();
    let is_minor = |number: &u32| others.lines().any(|line| line == number.to_string());
    let attached = attach::attached(migration.node);
    let mut chosen = migration.record.service.devices.clone();
    for (index, (volume, disk)) in migration.volumes.iter().enumerate() {
        if let Some(attached) = attached.iter().find(|a| a.volume == *volume) {
            chosen.insert(volume.clone(), attached.device.clone());
            continue;
        }
        let numbers = [disk.minor].into_iter().filter(|n| *n < NBD_DEVICES);
        let numbers = numbers.chain((0..NBD_DEVICES).filter(|n| !is_minor(n)));
        let is_free = |device: &String| {
            !chosen.values().any(|other| other == device)
                && !is_taken(device)
                && !Path::new(&device.replace("/dev/", "/sys/block/"))
                    .join("pid")
                    .exists()
        };
        let device = given.get(index).map(|path| path.display().to_string());
        let device = device
            .or_else(|| chosen.get(volume).cloned())
            .or_else(|| numbers.map(|n| format!("/dev/nbd{n}")).find(is_free));
        let none = || failed!("all NBD devices are in use: name one with --device");
        let device = device.ok_or_else(none)?;
        attach::check_free(Path::new(&device))?;
        chosen.insert(volume.clone(), device);
    }
    migration.record.service.devices = chosen;
    Ok(())
}

/// The texts by which a line of fstab or a Pacemaker resource can name one of the volumes.
pub(super) struct Sources<'a> {
    resource: &'a str,
    disks: Vec<&'a Disk>,
    /// The UUIDs and labels of the file systems, in each of their spellings.
    tags: Vec<String>,
}

impl<'a> Sources<'a> {
    pub(super) fn of(migration: &'a Migration<'a>) -> Self {
        Self::new(
            migration.name(),
            migration.volumes.iter().map(|(_, disk)| disk),
        )
    }

    pub(super) fn new(resource: &'a str, disks: impl IntoIterator<Item = &'a Disk>) -> Self {
        let (disks, mut tags) = (Vec::from_iter(disks), Vec::new());
        for disk in &disks {
            for (tag, dir) in [("UUID", "by-uuid"), ("LABEL", "by-label")] {
                // Without `--usages`, `blkid` reports DRBD's metadata instead.
                let options = ["--probe", "--usages", "filesystem"];
                if let Some(value) = blkid::tag(&options, tag, &disk.path) {
                    tags.extend([format!("{tag}={value}"), format!("/dev/disk/{dir}/{value}")]);
                }
            }
        }
        Self {
            resource,
            disks,
            tags,
        }
    }

    pub(super) fn contains(&self, text: &str) -> bool {
        self.disks
            .iter()
            .any(|disk| disk.is_named_by(text, self.resource))
            || self.tags.contains(&text.replace('"', ""))
    }
}

/// Returns what would keep the devices of `side` busy after the recorded units have stopped.
pub(super) fn obstacle(migration: &Migration<'_>, side: Side) -> Result<Option<Problem>, Failure> {
    let busy = |text, step| Some(Problem::failure(Code::DrbdMove, text).fix(step));
    for (_, device) in devices(migration, side) {
        let real = std::fs::canonicalize(&device).unwrap_or_default();
        let block = Path::new("/sys/class/block").join(real.file_name().unwrap_or_default());
        let mut holders = entries_in(block.join("holders"));
        if let Some(holder) = holders.next() {
            return Ok(busy(
                format!("{device} is in use by {}", holder.file_name().display()),
                "unmount and close that LVM, LUKS or RAID device first",
            ));
        }
    }
    let own = mounts(migration, side)?;
    let is_below = |path: &Path| own.iter().any(|mount| path.starts_with(&mount.target));
    let all = all_mounts()?;
    let first = all
        .iter()
        .position(|m| own.iter().any(|o| o.source == m.source));
    for mount in &all[first.unwrap_or(all.len())..] {
        if is_below(mount.target.as_ref()) && own.iter().all(|o| o.source != mount.source) {
            return Ok(busy(
                format!("{} is mounted", mount.target),
                "unmount it first",
            ));
        }
    }
    let users = users(&is_below, &migration.record.service.units);
    let text = format!("the file system is in use by {}", users.join(", "));
    Ok(busy(text, "stop them, or name their units with --service").filter(|_| !users.is_empty()))
}

/// Describes the processes outside `units` that have a file or directory of the service open.
fn users(is_below: &dyn Fn(&Path) -> bool, units: &[String]) -> Vec<String> {
    /// The most processes that a message names.
    const SHOWN_MAX: usize = 5;
    let is_unit = |group: &str| {
        let mut units = units.iter();
        units.any(|unit| group == unit || group.strip_suffix(".service") == Some(unit))
    };
    let groups = units.iter().filter_map(|unit| {
        // This also resolves an alias, such as mysql for mariadb.
        let group = systemd::value(Property::ControlGroup, unit).ok()?;
        (!group.is_empty()).then_some(group)
    });
    let groups = Vec::from_iter(groups);
    let user = |pid| {
        let dir = processes::dir(pid);
        let open = entries_in(dir.join("fd"));
        let links = ["cwd", "root", "exe"].map(|name| dir.join(name));
        let mut links = links.into_iter().chain(open.map(|file| file.path()));
        let path = links.find_map(|l| std::fs::read_link(l).ok().filter(|path| is_below(path)))?;
        let group = processes::read(pid, "cgroup").unwrap_or_default();
        let is_stopped = group.split(['/', '\n']).any(is_unit)
            || groups.iter().any(|own| group.contains(own.as_str()));
        let name = processes::name(pid).filter(|_| !is_stopped)?;
        Some(format!("{name} (pid {pid}, {})", path.display()))
    };
    processes::all().filter_map(user).take(SHOWN_MAX).collect()
}

/// Adds the actions that stop the service, up to the release of the devices of `side`.
pub(super) fn stop(actions: &mut Actions, migration: &Migration<'_>, side: Side) {
    let Service { units, mounts, .. } = &migration.record.service;
    if !units.is_empty() {
        let text = format!("stop {}", units.join(", "));
        actions.add(text, |m| {
            systemd::order(&["stop", "--"], &m.record.service.units)
        });
    }
    if !mounts.is_empty() {
        actions.add(format!("unmount {}", targets(mounts)), move |m| {
            let mut mounts = self::mounts(m, side)?.into_iter().rev();
            // Unmounting one may have unmounted another, if their parent is shared.
            mounts.try_for_each(|mount| match is_mounted(m, side, &mount.target)? {
                true => mount::unmount(&mount.target),
                false => Ok(()),
            })
        });
    }
    if side == Side::Replicator {
        actions.add("detach the volumes", |m| {
            let mut attached = attach::attached(m.node).into_iter();
            attached.try_for_each(|attached| mount::detach(m.config, m.node, &attached.device))
        });
    }
}

/// Adds the actions that start the service on the devices of `side`.
pub(super) fn start(actions: &mut Actions, migration: &Migration<'_>, side: Side) {
    let Service { units, mounts, .. } = &migration.record.service;
    if side == Side::Replicator {
        for (volume, device) in devices(migration, side) {
            actions.add(format!("attach {volume} as {device}"), move |m| {
                let (_, disk) = m
                    .volumes
                    .iter()
                    .find(|(v, _)| *v == volume)
                    .expect("paired");
                // DRBD passes its disk's sector size on, so the file system was made for it.
                let size = sector_bytes(&disk.path).to_string();
                let args: [&str; 6] = [&volume, &device, "--block-size", &size, "--timeout", "60"];
                mount::attach(m.config, m.node, &args)
            });
        }
    }
    if !mounts.is_empty() {
        actions.add(format!("mount {}", targets(mounts)), move |m| {
            let Service { units, mounts, .. } = &m.record.service;
            let present = self::mounts(m, side)?;
            let is_missing = |wanted: &Mount| present.iter().all(|p| p.target != wanted.target);
            // A boot may have started the units on the empty directories. They would keep writing
            // to the files below the mount.
            if !units.is_empty() && mounts.iter().any(is_missing) {
                systemd::order(&["stop", "--"], units)?;
            }
            mounts
                .iter()
                .try_for_each(|recorded| mount(m, side, recorded))
        });
    }
    if !units.is_empty() {
        let text = format!("start {}", units.join(", "));
        actions.add(text, |m| {
            systemd::order(&["start", "--"], &m.record.service.units)
        });
    }
}

fn targets(mounts: &[Mount]) -> String {
    Vec::from_iter(mounts.iter().map(|mount| mount.target.as_str())).join(", ")
}

fn is_mounted(migration: &Migration<'_>, side: Side, target: &str) -> Result<bool, Failure> {
    Ok(mounts(migration, side)?.iter().any(|m| m.target == target))
}

fn mount(migration: &Migration<'_>, side: Side, mount: &Mount) -> Result<(), Failure> {
    if is_mounted(migration, side, &mount.target)? {
        return Ok(());
    }
    let recorded = &migration.record.service.mounts;
    let earlier = recorded.iter().take_while(|other| *other != mount);
    let whole = earlier.filter(|m| m.volume == mount.volume).find_map(|m| {
        let part = Path::new(&mount.fsroot).strip_prefix(&m.fsroot).ok()?;
        Some(Path::new(&m.target).join(part))
    });
    let target = Path::new(&mount.target);
    if let Some(source) = whole {
        let is_read_only = mount.options.split(',').any(|option| option == "ro");
        let options = ["-o", if is_read_only { "bind,ro" } else { "bind" }];
        return mount::mount_on(&options, &source, target);
    }
    let devices = BTreeMap::from_iter(devices(migration, side));
    let options = mount.options.split(',').filter(|o| *o != "_netdev");
    let netdev = (side == Side::Replicator).then_some("_netdev");
    let options = Vec::from_iter(options.chain(netdev)).join(",");
    let device = Path::new(&devices[&mount.volume]);
    mount::mount_on(&["-t", &mount.fstype, "-o", &options], device, target)
}

/// Refuses a mount that could not be repeated: a bind mount whose file system is mounted nowhere
/// else. A subvolume of Btrfs is named by its options.
pub(super) fn check_mounts(migration: &Migration<'_>) -> Result<(), Failure> {
    let mounts = &migration.record.service.mounts;
    for (index, mount) in mounts.iter().enumerate() {
        let contains =
            |m: &Mount| m.volume == mount.volume && Path::new(&mount.fsroot).starts_with(&m.fsroot);
        if mount.fsroot != "/" && mount.fstype != "btrfs" && !mounts[..index].iter().any(contains) {
            bail!(
                "{} is a bind mount of a part of {}: unmount it first, and mount it again \
                 afterwards",
                mount.target,
                mount.source
            );
        }
    }
    ended(&mut mount::command(&["--version"], &[]), ANSWER).map(drop)
}

/// Refuses while a volume is attached: its cache may hold writes that the disks lack.
pub(super) fn refuse_attached(migration: &Migration<'_>) -> Result<(), Failure> {
    let Some(attached) = attach::attached(migration.node).into_iter().next() else {
        return attach::in_use(migration.node).map_or(Ok(()), |(device, user)| {
            Err(failed!(
                "{0} has lost its server, and is still in use by {user}. Writes that it has \
                 cached are not on the disks: copy the newest files from it. Then unmount, and \
                 run `replctl detach {0}`",
                device.display()
            ))
        });
    };
    let mounted = attached.mounted.first();
    let mounted = mounted.map_or_else(String::new, |dir| format!(" and mounted at {dir}"));
    Err(failed!(
        "{0} is still attached{mounted}, and may hold writes that the disks lack. If repld is \
         stopped, start it and run replctl promote. Then unmount, and run `replctl detach {0}`",
        attached.device
    ))
}

#[cfg(test)]
mod tests;
