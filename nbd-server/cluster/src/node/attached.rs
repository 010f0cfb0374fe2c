//! Finds block devices that are in use but have lost their connection to `repld`.
//!
//! A device without a holder does not reconnect after `repld` was restarted or dropped its clients,
//! and its file system then returns I/O errors. The same holds for a device that its holder has
//! failed. This module reads the records of `replctl attach` and of [`plain`], `/sys` and `/proc`.
//! It never opens a device, so it cannot block on one.

pub mod freeze;
pub mod holder;
pub mod plain;
pub mod space;
pub mod stopped;
mod views;
pub mod waiting;

use std::iter::once;
use std::path::{Path, PathBuf};
use std::{fs, io};

use self::plain::Start;
pub use self::plain::{Candidate, candidates};
use crate::admin::advice::Action;
use crate::admin::facts::Seen;
use crate::admin::facts::needs::Client;
use crate::admin::remount::Remount;
use crate::admin::{Advice, Problem, Status, faults, repairs};
use crate::config::{Config, Node};
pub use crate::host::clock::now_ms;
use crate::host::mount_table::Mount;
pub use crate::host::nbd_client::Setup;
use crate::host::path_watch::PathWatch;
use crate::host::shell::quoted;
use crate::host::{lossy, nbd_client};
use crate::node::pacemaker;
use crate::tls::identity::replctl;

/// The directory in which `replctl attach` keeps one directory per device.
pub const ROOT: &str = "/run/replicator-attached";

/// The file in a record that holds the time of the attachment, as returned by [`now_ms`].
pub const SINCE_FILE: &str = "since";

/// The file that a record has while a holder reconnects the device.
pub const HOLDER_FILE: &str = "holder";

/// The file that the record of an adopted device of `nbd-client` has.
pub const ADOPTED_FILE: &str = "adopted";

/// The file that a record has once the holder has failed the device for good.
pub const FAILED_FILE: &str = "failed";

/// The file that keeps the volume and the socket of a device that was detached by force.
pub const FORMER_FILE: &str = "was";

/// The file that `RUN_DIR` has while a mount has made the node Primary.
pub const MOUNT_ROLE_FILE: &str = "promoted-by-mount";

/// The file in a record that has the command with which the mount helper has mounted the device.
pub const MOUNT_LINE_FILE: &str = "mount-line";

/// Decodes the name of a record's directory into the device's path.
#[must_use]
pub fn device_of(name: &str) -> PathBuf {
    let name = name
        .replace('-', "/")
        .replace("%2d", "-")
        .replace("%25", "%");
    Path::new("/").join(name)
}

/// A device of one of a node's volumes that is mounted or otherwise in use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UsedDevice {
    path: PathBuf,
    volume: String,
    /// The time of the attachment. `None` for records of version 0.1, which lack it.
    since_ms: Option<u64>,
    /// The device's mount points. Empty if it is in use without a mount that this process can see.
    mounts: Vec<PathBuf>,
    /// The `replctl attach` options that recreate the device.
    options: String,
    is_read_only: bool,
    holder: Holder,
    /// The commands that mount the file systems of a new device as they are mounted now.
    mount_commands: Vec<String>,
    /// The text of [`MOUNT_LINE_FILE`].
    helper_line: Option<String>,
    /// Whether something is mounted or built on the device. Only [`watched_devices`] lists others.
    is_used: bool,
    /// How to connect the device again.
    start: Start,
    /// `None` for a device of `replctl attach`, and for an adopted one.
    plain: Option<Plain>,
}

/// The state of a device of plain `nbd-client`.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Plain {
    /// Whether this process has the other end of the device's connection.
    is_connected: bool,
}

/// The state of the process that reconnects a device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Holder {
    Absent,
    Reconnects,
    HasFailedDevice,
}

impl Holder {
    fn of(record: &Path) -> Self {
        if record.join(FAILED_FILE).exists() || is_detached(record) {
            Self::HasFailedDevice
        } else if record.join(HOLDER_FILE).exists() {
            Self::Reconnects
        } else {
            Self::Absent
        }
    }
}

/// Returns the devices that `replctl attach` or `nbd-client` created for the node's volumes and that
/// are in use. The list is empty if the mount table cannot be read.
#[must_use]
pub fn used_devices(node: &Node) -> Vec<UsedDevice> {
    observe_used(node).unwrap_or_default()
}

/// Like [`used_devices`], for an observer, which must tell a failure from an empty list.
pub(super) fn observe_used(node: &Node) -> Seen<Vec<UsedDevice>> {
    let mut devices = watched_devices(node).map_err(|e| format!("cannot read the mounts: {e}"))?;
    devices.retain(|device| device.is_used);
    Ok(devices)
}

/// Like [`used_devices`], but with the unused devices of `nbd-client`, which cannot connect a dead
/// device again until it is detached.
pub fn watched_devices(node: &Node) -> io::Result<Vec<UsedDevice>> {
    devices_under(Path::new("/"), node)
}

/// Returns the node's devices of `replctl attach` that are in use and would fail if `repld`
/// restarted.
#[must_use]
pub fn devices_without_holder(node: &Node) -> Vec<PathBuf> {
    let devices = used_devices(node).into_iter();
    let exposed =
        devices.filter(|device| device.holder == Holder::Absent && device.plain.is_none());
    exposed.map(|device| device.path).collect()
}

/// Makes `watch` report a new or removed device, and a change or the exit of a holder.
pub fn watch_records(watch: &PathWatch) {
    watch.add_listing(ROOT.as_ref());
    for record in records(Path::new("/")) {
        for file in [
            HOLDER_FILE,
            FAILED_FILE,
            FORMER_FILE,
            holder::LOCK_FILE,
            holder::REPORT_FILE,
        ] {
            watch.add_file(&record.join(file));
        }
    }
}

fn devices_under(root: &Path, node: &Node) -> io::Result<Vec<UsedDevice>> {
    let recorded = Recorded::all(root, node);
    if recorded.is_empty() {
        return Ok(Vec::new());
    }
    let table = views::merged(root)?;
    let observe = |device| UsedDevice::observe(root, device, &table);
    let mut devices = Vec::from_iter(recorded.into_iter().filter_map(observe));
    devices.retain(|device| device.is_used || device.plain.is_some());
    devices.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(devices)
}

fn records(root: &Path) -> impl Iterator<Item = PathBuf> {
    let records = fs::read_dir(root.join(ROOT.trim_start_matches('/')));
    records
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
}

/// Whether the record's device was detached by force. Otherwise the file `what` has two lines.
fn is_detached(record: &Path) -> bool {
    read_trimmed(&record.join("what")).is_some_and(|what| !what.contains('\n'))
}

fn read_trimmed(file: &Path) -> Option<String> {
    Some(lossy::read(file).ok()?.trim().to_owned())
}

/// A device that is recorded for a node.
struct Recorded {
    path: PathBuf,
    volume: String,
    /// The device's directory in `/sys`.
    block: PathBuf,
    origin: Origin,
    start: Start,
}

/// The record of the program that has connected a device.
enum Origin {
    Attach(PathBuf),
    Plain(plain::Record),
}

impl Recorded {
    /// Returns the node's devices.
    fn all(root: &Path, node: &Node) -> Vec<Self> {
        let mut all = Vec::from_iter(records(root).filter_map(|dir| Self::read(root, &dir, node)));
        for (record, block) in plain::current(root, node) {
            // `replctl attach` also runs `nbd-client`, for a device without a holder.
            if let Some(device) = all.iter_mut().find(|device| device.block == block) {
                if matches!(&device.origin, Origin::Attach(dir) if dir.join(ADOPTED_FILE).exists())
                {
                    device.start = record.start;
                }
            } else {
                all.push(Self {
                    start: record.start.clone(),
                    path: Path::new("/dev").join(&record.setup.name),
                    volume: record.volume.clone(),
                    block,
                    origin: Origin::Plain(record),
                });
            }
        }
        all
    }

    fn read(root: &Path, record: &Path, node: &Node) -> Option<Self> {
        let texts = ["what", FORMER_FILE].map(|file| read_trimmed(&record.join(file)));
        let (volume, socket) = texts.iter().flatten().find_map(|t| t.split_once('\n'))?;
        let real = |path: &Path| fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        let (socket, own) = (Path::new(socket), node.nbd_socket());
        if socket != own && real(socket) != real(&own) {
            return None;
        }
        let path = device_of(record.file_name()?.to_str()?);
        let kernel_path =
            read_trimmed(&record.join("loop")).map_or_else(|| path.clone(), PathBuf::from);
        let name = kernel_path.file_name()?;
        let block = root.join("sys/block").join(name);
        // Another program may have reused the device number since the record was written.
        for (recorded, current) in [("seq", "diskseq"), ("pid", "pid")] {
            let both = read_trimmed(&record.join(recorded)).zip(read_trimmed(&block.join(current)));
            if both.is_some_and(|(recorded, current)| recorded != current) {
                return None;
            }
        }
        Some(Self {
            path,
            volume: volume.to_owned(),
            block,
            origin: Origin::Attach(record.to_owned()),
            start: Start::Attach,
        })
    }
}

/// Returns the start of a `replctl` command for the node, to be typed on its host.
fn replctl_on(config: &Config, node: &Node) -> String {
    if crate::host::name().is_ok_and(|host| host == node.name) {
        return replctl(config);
    }
    format!("{} --node {}", replctl(config), node.name)
}

impl UsedDevice {
    /// Reads the kernel's facts about a device. Returns `None` if it has just been removed.
    fn observe(root: &Path, device: Recorded, table: &[Mount]) -> Option<Self> {
        let (path, block) = (device.path, &device.block);
        let entries = fs::read_dir(block).ok()?.flatten();
        let partitions = entries
            .filter(|e| !e.file_type().is_ok_and(|kind| kind.is_file()))
            .map(|e| e.path());
        let partitions = partitions.filter(|dir| dir.join("partition").exists());
        let parts: Vec<_> = partitions.chain([block.to_owned()]).collect();
        let mounts = mounts_of(table, &parts);
        let is_used = !mounts.is_empty() || parts.iter().any(|part| is_claimed(root, part));
        let mounted_partition = |part: &PathBuf| {
            let name = part.file_name()?.to_str()?;
            let mounts = mounts_of(table, std::slice::from_ref(part));
            (part != block && name.starts_with("nbd") && !mounts.is_empty())
                .then(|| (Path::new("/dev").join(name), mounts))
        };
        let mut partitions = Vec::from_iter(parts.iter().filter_map(mounted_partition));
        partitions.sort_by(|a, b| a.1[0].point.cmp(&b.1[0].point));
        let mut mount_commands = match partitions.as_slice() {
            [] => mount_again(&path, &mounts),
            // The partitions appear when udev opens the device.
            _ => vec!["udevadm settle".to_owned()],
        };
        for (source, mounts) in &partitions {
            mount_commands.extend(mount_again(source, mounts));
        }
        let mut options = String::new();
        if read_trimmed(&block.join("queue/logical_block_size"))
            .is_some_and(|bytes| bytes != "4096")
        {
            options += " --block-size 512";
        }
        let is_read_only = read_trimmed(&block.join("ro")).is_some_and(|ro| ro != "0");
        if is_read_only {
            options += " --read-only";
        }
        let helper_line = match &device.origin {
            Origin::Attach(record) => read_trimmed(&record.join(MOUNT_LINE_FILE)),
            Origin::Plain(_) => None,
        };
        let (since_ms, holder, plain) = match device.origin {
            // A lazy unmount or a container may hold such a device for long, and serves nobody.
            Origin::Attach(record) if mounts.is_empty() && is_detached(&record) => return None,
            Origin::Attach(record) => {
                let since = read_trimmed(&record.join(SINCE_FILE));
                (
                    since.and_then(|ms| ms.parse().ok()),
                    Holder::of(&record),
                    None,
                )
            }
            Origin::Plain(plain::Record { socket, .. }) => {
                let own = nbd_client::sockets_of("self");
                let is_connected = own.map_or(true, |own| own.contains(&socket));
                (None, Holder::Absent, Some(Plain { is_connected }))
            }
        };
        Some(Self {
            path,
            volume: device.volume,
            since_ms,
            mounts: mounts.into_iter().map(|mount| mount.point).collect(),
            options,
            is_read_only,
            holder,
            mount_commands,
            helper_line,
            is_used,
            start: device.start,
            plain,
        })
    }

    /// The path of the device.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The name of the export.
    #[must_use]
    pub fn volume(&self) -> &str {
        &self.volume
    }

    /// The first mount point, or else the device.
    #[must_use]
    pub fn place(&self) -> &Path {
        self.mounts.first().unwrap_or(&self.path)
    }

    /// Returns the client of the device, unless that is read-only and so carries no service.
    pub(crate) fn writing_client(&self) -> Option<Client> {
        (!self.is_read_only).then(|| Client::of(&self.path))
    }

    /// Whether a holder keeps the device alive while `repld` is away.
    #[must_use]
    pub fn reconnects(&self) -> bool {
        self.holder == Holder::Reconnects
    }

    /// Whether the device has no connection to the `repld` that started at `started_ms`.
    ///
    /// The client count is not enough, because another client such as a backup may be connected to
    /// the volume. So a device that is older than `repld` also counts as dead. A device with a
    /// holder is dead only if the holder has failed it: until then it waits, or uses another node.
    pub fn is_dead(&self, status: &Status, started_ms: u64) -> bool {
        if let Some(plain) = &self.plain {
            return !plain.is_connected;
        }
        if self.holder != Holder::Absent {
            return self.holder == Holder::HasFailedDevice;
        }
        let volume = status.export(&self.volume);
        volume.is_none_or(|volume| volume.nbd_clients == Some(0))
            || self.since_ms.is_some_and(|since| since < started_ms)
    }

    /// Builds the finding for a dead device, with the commands that restore it. `status` is `None`
    /// if `repld` is not running.
    #[must_use]
    pub fn finding(&self, config: &Config, node: &Node, status: Option<&Status>) -> Problem {
        let (name, device, volume) = (&node.name, show(&self.path), quoted(&self.volume));
        let primary = status.and_then(|status| status.primary.as_ref());
        let is_here = primary.is_none_or(|primary| primary == name);
        let remount = self.remount(config, node);
        // These steps are for `check`. The verdict plans its own.
        let mut commands = vec![remount.remove.clone()];
        if status.is_none() {
            commands.push(format!("systemctl start repld@{}", config.resource));
        }
        let mut action = Action::Other;
        if primary.is_none() {
            commands.push(format!("{} promote", replctl_on(config, node)));
            action = Action::Promote;
        }
        // The service must run on the Primary, so any other node only unmounts and detaches.
        commands.extend(is_here.then(|| remount.restore.clone()));
        let user = match self.mounts.first() {
            Some(mount_point) => format!("the mount at {}", mount_point.display()),
            None => format!("the user of {device}"),
        };
        let mut finding = match self.is_used {
            true => faults::dead_mount(name, &user, &device, &volume, &commands, action),
            false => faults::dead_device(name, &device, &volume, &commands),
        };
        if let Some(command) = remount.disconnect.clone() {
            finding.advice.insert(0, repairs::disconnect(name, command));
        } else if is_here && pacemaker::manages(node) {
            // Pacemaker's agent attaches only with `replctl`.
            finding = with_pacemaker_first(finding, name);
        }
        finding.remount = self.is_used.then(|| Box::new(remount));
        finding
    }

    pub(super) fn remount(&self, config: &Config, node: &Node) -> Remount {
        let (device, volume) = (show(&self.path), quoted(&self.volume));
        let attach = |replctl| format!("{replctl} attach{} {volume} {device}", self.options);
        let mut remove = unmount(self.mounts.iter());
        remove.push(format!("replctl detach {device}"));
        let connect = match &self.start {
            Start::Unit(unit) => {
                remove.push(format!("systemctl stop {unit}"));
                format!("systemctl start {unit}")
            }
            Start::Command(line) => line.clone(),
            Start::Attach => attach(replctl_on(config, node)),
        };
        let mut prepare =
            Vec::from_iter(self.mounts.first().map(|p| format!("mkdir -p {}", show(p))));
        if Client::of(&self.path) == Client::Kernel {
            prepare.push("modprobe nbd".to_owned());
        }
        prepare.push(attach(replctl(config)));
        let then_mount = |first: &[String]| [first, &self.mount_commands].concat().join(" && ");
        if let Some(line) = self.helper_line.as_ref().filter(|_| self.mounts.len() == 1) {
            let mount = format!("{} && {line}", prepare[0]);
            return Remount {
                volume: self.volume.clone(),
                disconnect: None,
                remove: remove[0].clone(),
                restore: mount.clone(),
                elsewhere: mount,
                promotes: true,
            };
        }
        Remount {
            volume: self.volume.clone(),
            disconnect: (self.plain.is_some()).then(|| format!("replctl detach --force {device}")),
            remove: remove.join(" && "),
            restore: then_mount(&[connect]),
            elsewhere: then_mount(&prepare),
            promotes: false,
        }
    }
}

/// Returns the commands that remove mounts, which are given in the order of the mount table.
fn unmount<'a>(points: impl DoubleEndedIterator<Item = &'a PathBuf>) -> Vec<String> {
    Vec::from_iter(points.rev().map(|point| format!("umount {}", show(point))))
}

/// Returns the commands that restore the `mounts` of one file system, with its bind mounts.
fn mount_again(source: &Path, mounts: &[Mount]) -> Vec<String> {
    let Some(top) = mounts.iter().min_by_key(|m| m.root.as_os_str().len()) else {
        return Vec::new();
    };
    let on_error = top.options.split(',').filter(|o| o.starts_with("errors="));
    let options = Vec::from_iter(once("_netdev").chain(on_error)).join(",");
    let bind = |mount: &Mount| {
        let inner = top.point.join(mount.root.strip_prefix(&top.root).ok()?);
        (mount.root != top.root)
            .then(|| format!("mount --bind {} {}", show(&inner), show(&mount.point)))
    };
    let first = format!("mount -o {options} {} {}", show(source), show(&top.point));
    once(first).chain(mounts.iter().filter_map(bind)).collect()
}

/// Puts Pacemaker's recovery before the steps of `finding`. Those remain for a device that is not
/// one of its resources, and for a fault that its monitor tolerates. Not for a leftover beside
/// another Primary: Pacemaker would find the mount twice, and restart the healthy service.
fn with_pacemaker_first(mut finding: Problem, node: &str) -> Problem {
    let mut steps = vec![
        Advice::run(
            node,
            "let Pacemaker check and recover its resources",
            "crm_resource --refresh",
        )
        .doing(Action::AskPacemaker),
        Advice::run(
            node,
            "if the fault stays, look for failed actions",
            "crm_mon -1rf",
        ),
    ];
    if let Some(first) = finding
        .advice
        .first_mut()
        .filter(|step| step.command.is_some())
    {
        first
            .text
            .insert_str(0, "only if Pacemaker does not recover the device, ");
    }
    steps.append(&mut finding.advice);
    finding.with(steps)
}

fn show(path: &Path) -> String {
    quoted(&path.display().to_string())
}

/// Returns the mounts of a device and its partitions, given their directories in `/sys`.
fn mounts_of(table: &[Mount], parts: &[PathBuf]) -> Vec<Mount> {
    let numbers: Vec<_> = parts
        .iter()
        .filter_map(|p| read_trimmed(&p.join("dev")))
        .collect();
    table
        .iter()
        .filter(|m| numbers.contains(&m.device))
        .cloned()
        .collect()
}

/// Whether LVM, RAID, or a file system in another mount namespace uses a device.
fn is_claimed(root: &Path, part: &Path) -> bool {
    fs::read_dir(part.join("holders")).is_ok_and(|mut holders| holders.next().is_some())
        || has_live_file_system(root, part)
}

/// Whether the kernel has a file system of the device mounted, in whichever namespace.
fn has_live_file_system(root: &Path, part: &Path) -> bool {
    let name = part.file_name().unwrap_or_default();
    let mounted = |kind: &&str| root.join("sys/fs").join(kind).join(name).exists();
    ["ext4", "xfs"].iter().any(mounted)
}

#[cfg(test)]
mod tests;
