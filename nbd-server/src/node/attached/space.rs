//! Measures the file systems that are mounted from a node's volumes.
//!
//! A mount is busy while a `statfs` on it runs, and a volume's I/O can wait indefinitely. So only
//! file systems that answer from memory are asked, and no descriptor is kept open.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

use nix::sys::statvfs::statvfs;

use super::{Origin, Recorded, mount_again, mounts_under, read_trimmed, show, unmount};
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
pub(crate) struct Mounted {
    /// The export's name. The empty name refers to the only volume.
    export: String,
    /// The volume's device.
    pub(crate) device: PathBuf,
    /// Whether `nbd-client` has connected that device.
    is_plain: bool,
    /// The directory in `/sys` of the file system's own device, which may lie above the volume's.
    block: PathBuf,
    mount: Mount,
    /// All mounts of the file system.
    mounts: Vec<Mount>,
    /// Whether `replctl resize --grow` can enlarge the file system.
    pub(crate) can_grow: bool,
}

impl Mounted {
    /// Whether the file system takes writes. The sandbox of `repld` may see a read-only mount of it.
    pub(crate) fn is_writable(&self) -> bool {
        self.mount.options.starts_with("rw")
    }

    /// Whether the file system has met an error, and refuses writes since. The kernel has no event
    /// for that, so the kept list does not show it.
    pub(crate) fn is_broken(&self, root: &Path) -> io::Result<bool> {
        super::stopped::is_stopped(root, &self.block, &self.mount)
    }

    /// Returns the way to mount the file system again. `volume` is the name of its volume.
    pub(crate) fn mounter(&self, config: &Config, node: &Node, volume: &str) -> Mounter {
        if config.service_may_use(volume) {
            return Mounter::AutoFailover;
        }
        // Pacemaker's agent attaches only with `replctl`.
        if !self.is_plain && pacemaker::manages(node) {
            return Mounter::Pacemaker;
        }
        let source = &self.mount.source;
        let mut commands = unmount(self.mounts.iter().map(|mount| &mount.point));
        // XFS recovers when it is mounted. The code 1 means that all errors were corrected.
        if self.mount.kind != "xfs" {
            commands.push(format!("{{ e2fsck -p {} || [ $? = 1 ]; }}", show(source)));
        }
        commands.extend(mount_again(source, &self.mounts));
        Mounter::Operator(commands.join(" && "))
    }
}

/// Measures repeatedly. Finding the file systems costs far more than that, so their list is kept.
pub(crate) struct Meter {
    mounts: PathWatch,
    listed: Option<(Instant, Vec<Mounted>)>,
}

impl Meter {
    pub(crate) fn new() -> Self {
        Self {
            mounts: PathWatch::of_mounts(),
            listed: None,
        }
    }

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
    pub(crate) fn measure(
        &mut self,
        node: &Node,
        only_volume: &str,
    ) -> io::Result<Vec<(Mounted, FileSystem)>> {
        let measure = |mounted: Mounted| {
            let found = statvfs(&mounted.mount.point).ok()?;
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
            };
            Some((mounted, file_system))
        };
        let mut measured = Vec::from_iter(self.mounted(node)?.iter().cloned().filter_map(measure));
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
    let table = mounts_under(root)?;
    let mut all = Vec::new();
    for device in devices {
        let is_plain = matches!(device.origin, Origin::Plain(_));
        for block in stacked_on(&device.block) {
            let mount = mount_of(&table, &block).filter(|m| KINDS.contains(&m.kind.as_str()));
            let Some(mount) = mount else {
                continue;
            };
            let is_kernel_nbd = block == device.block && !block.join("loop").exists();
            all.push(Mounted {
                export: device.volume.clone(),
                device: device.path.clone(),
                is_plain,
                block,
                mount: mount.clone(),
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
    let (table, devices) = (
        mounts_under(root).unwrap_or_default(),
        Recorded::all(root, node),
    );
    let blocks = devices.iter().flat_map(|device| stacked_on(&device.block));
    let mounts = blocks.filter_map(|block| mount_of(&table, &block));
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

/// Returns one mount of a device: that of its root directory, in preference to a bind mount.
fn mount_of<'a>(table: &'a [Mount], block: &Path) -> Option<&'a Mount> {
    let number = read_trimmed(&block.join("dev"))?;
    let source = match read_trimmed(&block.join("dm/name")) {
        Some(name) => Path::new("/dev/mapper").join(name),
        None => Path::new("/dev").join(block.file_name()?),
    };
    // Btrfs shows a device number of its own.
    let is_on_device = |m: &&Mount| m.device == number || m.kind == "btrfs" && m.source == source;
    let mounts = table.iter().filter(is_on_device);
    mounts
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
