//! Measures the file systems that are mounted from a node's volumes.
//!
//! A mount is busy while a `statfs` on it runs, and a volume's I/O can wait indefinitely. So only
//! file systems that answer from memory are asked, and no descriptor is kept open.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

use nix::libc;
use nix::sys::statvfs::{Statvfs, statvfs};

use super::views::{self, View};
use super::{Origin, Recorded, has_live_file_system, mount_again, read_trimmed, show, unmount};
use crate::admin::catalogue::mounts::Mounter;
use crate::admin::file_system::FileSystem;
use crate::config::{Config, Node};
use crate::host::mount_table::Mount;
use crate::host::path_watch::PathWatch;
use crate::node::pacemaker;

/// The file systems whose `statfs` does no I/O. FAT may scan its table, and FUSE asks a process.
const KINDS: [&str; 5] = ["ext2", "ext3", "ext4", "xfs", "btrfs"];
/// The most file systems in a report, which must fit into one line of the admin protocol.
const MOUNTS_MAX: usize = 24;
/// A longer mount point is cut in the report.
const POINT_CHARS_MAX: usize = 128;
/// How long the list of file systems is kept while the mount table does not change.
const LIST_LIFETIME: Duration = Duration::from_secs(30);

/// A file system on a volume.
#[derive(Debug, Clone)]
pub struct Mounted {
    /// The export's name. The empty name refers to the only volume.
    export: String,
    /// The volume's device.
    pub device: PathBuf,
    /// Whether `nbd-client` has connected that device.
    is_plain: bool,
    /// The directory in `/sys` of the file system's own device, which may lie above the volume's.
    block: PathBuf,
    mount: Mount,
    /// The path by which this process reaches that mount.
    pub path: PathBuf,
    /// All mounts of the file system.
    mounts: Vec<Mount>,
    /// Whether `replctl resize --grow` can enlarge the file system.
    pub can_grow: bool,
}

impl Mounted {
    /// Whether the file system takes writes. The sandbox of `repld` may see a read-only mount of it.
    pub fn is_writable(&self) -> bool {
        self.mount.options.starts_with("rw")
    }

    /// Whether the file system has met an error, and refuses writes since. The kernel has no event
    /// for that, so the kept list does not show it.
    pub fn is_broken(&self, root: &Path) -> io::Result<bool> {
        // An error makes btrfs read-only, but none of its mounts. An operator's command does both.
        if self.mount.kind == "btrfs" {
            return Ok(!self.is_writable() && self.mounts.iter().all(|mount| mount.is_writable));
        }
        let reached = Mount {
            point: self.path.clone(),
            ..self.mount.clone()
        };
        super::stopped::is_stopped(root, &self.block, &reached)
    }

    /// Whether the device has a write in flight.
    pub fn is_writing(&self) -> bool {
        let counts = read_trimmed(&self.block.join("inflight")).unwrap_or_default();
        counts.split_whitespace().nth(1).is_some_and(|n| n != "0")
    }

    /// Fails also if the path now leads to another file system, as it does after an unmount.
    fn usage(&self) -> io::Result<Statvfs> {
        let found = statvfs(&self.path)?;
        let number = |dev| format!("{}:{}", libc::major(dev), libc::minor(dev));
        // Each subvolume of btrfs has its own number, and a stopped XFS shows none.
        match fs::metadata(&self.path) {
            Ok(top) if self.mount.kind != "btrfs" && number(top.dev()) != self.mount.device => {
                Err(io::Error::other("another file system is there"))
            }
            _ => Ok(found),
        }
    }

    /// Returns the way to mount the file system again. `volume` is the name of its volume.
    pub fn mounter(&self, config: &Config, node: &Node, volume: &str) -> Mounter {
        if config.service_may_use(volume) {
            return Mounter::AutoFailover;
        }
        // Pacemaker's agent attaches only with `replctl`.
        if !self.is_plain && pacemaker::manages(node) {
            return Mounter::Pacemaker;
        }
        let source = &self.mount.source;
        let mut commands = unmount(self.mounts.iter().map(|mount| &mount.point));
        // XFS and btrfs recover when they are mounted. The code 1 means that all errors were corrected.
        if self.mount.kind.starts_with("ext") {
            commands.push(format!("{{ e2fsck -p {} || [ $? = 1 ]; }}", show(source)));
        }
        commands.extend(mount_again(source, &self.mounts));
        Mounter::Operator(commands.join(" && "))
    }
}

/// Measures repeatedly. Listing the file systems costs far more than that, so their list is kept.
pub struct Meter {
    mounts: PathWatch,
    listed: Option<(Instant, Vec<Mounted>)>,
}

impl Default for Meter {
    fn default() -> Self {
        Self {
            mounts: PathWatch::of_mounts(),
            listed: None,
        }
    }
}

impl Meter {
    fn mounted(&mut self, node: &Node) -> io::Result<&[Mounted]> {
        let has_changed = self.mounts.wait(Duration::ZERO, None);
        let is_current = |(at, _): &(Instant, _)| !has_changed && at.elapsed() < LIST_LIFETIME;
        let listed = match self.listed.take().filter(is_current) {
            Some(listed) => listed,
            None => (Instant::now(), mounted_under(Path::new("/"), node)?),
        };
        Ok(&self.listed.insert(listed).1)
    }

    /// Returns the node's mounted file systems with their use. `only_volume` names the default export.
    pub fn measure(
        &mut self,
        node: &Node,
        only_volume: &str,
    ) -> io::Result<Vec<(Mounted, FileSystem)>> {
        // The kernel reports no change of a mount that the sandbox hides, so the list may be old.
        self.measure_listed(node, only_volume).or_else(|_| {
            self.listed = None;
            self.measure_listed(node, only_volume)
        })
    }

    fn measure_listed(
        &mut self,
        node: &Node,
        only_volume: &str,
    ) -> io::Result<Vec<(Mounted, FileSystem)>> {
        let measure = |mounted: Mounted| {
            let found = mounted.usage().map_err(|why| {
                io::Error::other(format!("{}: {why}", show(&mounted.mount.point)))
            })?;
            let bytes = |blocks: u64| blocks.saturating_mul(found.fragment_size());
            let point = mounted
                .mount
                .point
                .to_string_lossy()
                .replace(char::is_control, " ");
            let volume = if mounted.export.is_empty() {
                only_volume
            } else {
                &mounted.export
            };
            let file_system = FileSystem {
                volume: volume.to_owned(),
                mount_point: point.chars().take(POINT_CHARS_MAX).collect(),
                used_bytes: bytes(found.blocks().saturating_sub(found.blocks_free())),
                available_bytes: bytes(found.blocks_available()),
                used_inodes: found.files().saturating_sub(found.files_free()),
                available_inodes: found.files_free(),
                read_only: !mounted.is_writable(),
            };
            Ok((mounted, file_system))
        };
        let listed = self.mounted(node)?.iter().cloned();
        let mut measured: Vec<_> = listed.map(measure).collect::<io::Result<_>>()?;
        if !measured.is_empty() {
            // After an unmount, the path has led to the file system below the mount point.
            let still = self.mounted(node)?;
            measured.retain(|(before, _)| still.iter().any(|now| now.mount.id == before.mount.id));
        }
        Ok(measured)
    }
}

pub(super) fn mounted_under(root: &Path, node: &Node) -> io::Result<Vec<Mounted>> {
    let devices = Recorded::all(root, node);
    if devices.is_empty() {
        return Ok(Vec::new());
    }
    let usual = views::usual(root)?;
    let mut all = Vec::new();
    for device in devices {
        let is_plain = matches!(device.origin, Origin::Plain(_));
        for block in stacked_on(&device.block) {
            let has_it = |view: &View| !mounts_of(&view.table, &block).is_empty();
            let private;
            let view = match usual.iter().find(|view| has_it(view)) {
                None if has_live_file_system(root, &block) => {
                    private = views::all(root).find(has_it);
                    private.as_ref()
                }
                found => found,
            };
            let Some(View { root: top, table }) = view else {
                continue;
            };
            let first = mounts_of(table, &block)[0];
            if !KINDS.contains(&first.kind.as_str()) {
                continue;
            }
            let mount = mount_of(table, &block).ok_or_else(|| {
                io::Error::other(format!("another mount hides {}", show(&first.point)))
            })?;
            let is_kernel_nbd = block == device.block && !block.join("loop").exists();
            all.push(Mounted {
                export: device.volume.clone(),
                device: device.path.clone(),
                is_plain,
                block,
                mount: mount.clone(),
                path: top.join(mount.point.strip_prefix("/").unwrap_or(&mount.point)),
                mounts: Vec::from_iter(table.iter().filter(|m| m.device == mount.device).cloned()),
                can_grow: is_kernel_nbd
                    && !is_plain
                    && ["ext4", "xfs"].contains(&mount.kind.as_str()),
            });
        }
    }
    all.sort_by_key(|m| (m.export.clone(), m.mount.point.clone()));
    all.dedup_by(|a, b| a.export == b.export && a.mount.id == b.mount.id);
    all.truncate(MOUNTS_MAX);
    Ok(all)
}

/// Returns one mount point of each file system on the node's volumes, of any kind.
#[must_use]
pub fn mount_points(node: &Node) -> Vec<PathBuf> {
    let root = Path::new("/");
    let (views, devices) = (
        views::usual(root).unwrap_or_default(),
        Recorded::all(root, node),
    );
    let own = views.last().map_or(&[][..], |own| &own.table);
    let blocks = devices.iter().flat_map(|device| stacked_on(&device.block));
    let mounts = blocks.filter_map(|block| mount_of(own, &block));
    mounts.map(|mount| mount.point.clone()).collect()
}

/// Returns the directories in `/sys` of a device, its partitions, and LVM or LUKS on top of them.
fn stacked_on(block: &Path) -> Vec<PathBuf> {
    let entries = |dir: &Path| {
        fs::read_dir(dir)
            .into_iter()
            .flatten()
            .flatten()
            .map(|e| e.path())
    };
    let partitions = entries(block).filter(|dir| dir.join("partition").exists());
    let above = partitions.chain(entries(&block.join("holders")));
    above
        .flat_map(|dir| stacked_on(&dir))
        .chain([block.to_owned()])
        .collect()
}

/// Returns the mounts of the device with the directory `block` in `/sys`.
fn mounts_of<'a>(table: &'a [Mount], block: &Path) -> Vec<&'a Mount> {
    let number = read_trimmed(&block.join("dev")).unwrap_or_default();
    let source = match read_trimmed(&block.join("dm/name")) {
        Some(name) => Path::new("/dev/mapper").join(name),
        None => Path::new("/dev").join(block.file_name().unwrap_or_default()),
    };
    // Btrfs shows a device number of its own.
    let is_on_device = |m: &&Mount| m.device == number || m.kind == "btrfs" && m.source == source;
    table.iter().filter(is_on_device).collect()
}

/// Returns one visible mount of a device: that of its root directory, in preference to a bind mount.
fn mount_of<'a>(table: &'a [Mount], block: &Path) -> Option<&'a Mount> {
    mounts_of(table, block)
        .into_iter()
        .filter(|m| !is_covered(table, m))
        .min_by_key(|m| m.root.as_os_str().len())
}

/// Whether the path of a mount point leads into another mount, as `ProtectHome` arranges it.
fn is_covered(table: &[Mount], mount: &Mount) -> bool {
    let parent = |child: &&Mount| table.iter().find(|m| m.id == child.parent);
    let chain = Vec::from_iter(std::iter::successors(Some(mount), parent).take(table.len()));
    let is_on_top = |other: &Mount| other.parent == mount.id && other.point == mount.point;
    let is_in_the_way = |other: &Mount| {
        let covers = |m: &&Mount| {
            other.parent == m.parent && other.point != m.point && m.point.starts_with(&other.point)
        };
        other.id != other.parent && chain.iter().any(covers)
    };
    table
        .iter()
        .any(|other| is_on_top(other) || is_in_the_way(other))
}
