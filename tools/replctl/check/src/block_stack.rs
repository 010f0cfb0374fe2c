//! Follows a path down through its file system and block devices, to find out whether dm-crypt lies
//! between the path and the disks.

use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use nix::sys::stat::{major, minor};
use repl_base::system::paths::paths_in;
use repl_cluster::host::mount_table::{self, Mount};
use repl_cluster::node::mounts;

/// The types of cryptsetup's mappings that encrypt. `VERITY`, `INTEGRITY` and `SUBDEV` do not.
const CIPHER_TYPES: [&str; 6] = ["LUKS1", "LUKS2", "PLAIN", "LOOPAES", "TCRYPT", "BITLK"];
/// The deepest stack that is followed. A loop device that is mounted over its own file looks like
/// an endless stack.
const LAYERS_MAX: u8 = 16;

/// The end of one way down a stack. RAID, LVM and btrfs can have several.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Medium {
    Encrypted,
    Plain,
    /// The data reaches no disk, except through swap.
    Memory,
    /// The stack cannot be followed, as on ZFS or NFS.
    Unknown,
}

/// The mounts and block devices of a host.
pub(super) struct Stacks {
    /// The mount point of sysfs.
    pub(super) sys: PathBuf,
    /// The text of the mount table.
    pub(super) mounts: String,
}

impl Stacks {
    /// Returns the media below a device, or below a file that need not exist yet.
    pub(super) fn media(&self, path: &Path) -> Vec<Medium> {
        self.below_path(path, 0)
    }

    fn below_path(&self, path: &Path, depth: u8) -> Vec<Medium> {
        let devices = match self.device_at(path) {
            Some(device) => vec![device],
            None => match mount_table::holding(&self.mounts, &mounts::real(path)) {
                Some(mount) if matches!(&*mount.kind, "tmpfs" | "ramfs") => {
                    return vec![Medium::Memory];
                }
                Some(mount) if mount.kind == "btrfs" => self.btrfs(&mount).unwrap_or_default(),
                Some(mount) => vec![self.sys.join("dev/block").join(mount.device)],
                None => Vec::new(),
            },
        };
        if devices.is_empty() {
            return vec![Medium::Unknown];
        }
        self.below_all(&devices, depth)
    }

    /// Returns the place in sysfs of the device at `path`, or `None` for a file.
    fn device_at(&self, path: &Path) -> Option<PathBuf> {
        match fs::metadata(path) {
            Ok(file) if file.file_type().is_block_device() => {
                let number = format!("{}:{}", major(file.rdev()), minor(file.rdev()));
                Some(self.sys.join("dev/block").join(number))
            }
            _ if mounts::is_for_devices(path) => {
                let real = mounts::real(path);
                Some(self.sys.join("class/block").join(real.file_name()?))
            }
            _ => None,
        }
    }

    /// Returns all devices of a btrfs. The mount table names only one of them.
    fn btrfs(&self, mount: &Mount) -> Option<Vec<PathBuf>> {
        let source = self.device_at(&mount.source)?.canonicalize().ok()?;
        let name = source.file_name()?;
        let all = entries(&self.sys.join("fs/btrfs")).into_iter();
        let mut lists = all.map(|file_system| file_system.join("devices"));
        Some(entries(&lists.find(|list| list.join(name).exists())?))
    }

    fn below_all(&self, devices: &[PathBuf], depth: u8) -> Vec<Medium> {
        let below = |device: &PathBuf| self.below_device(device, depth + 1);
        devices.iter().flat_map(below).collect()
    }

    fn below_device(&self, device: &Path, depth: u8) -> Vec<Medium> {
        if depth > LAYERS_MAX || !device.exists() {
            return vec![Medium::Unknown];
        }
        let read = |name: &str| {
            let text = repl_cluster::host::lossy::read(device.join(name)).ok()?;
            Some(text.trim_end_matches('\n').to_owned())
        };
        if read("dm/uuid").is_some_and(|uuid| is_cipher(&uuid)) {
            return vec![Medium::Encrypted];
        }
        if device.join("partition").exists() {
            return self.below_device(&device.join(".."), depth + 1);
        }
        if let Some(file) = read("loop/backing_file") {
            return self.below_path(Path::new(&file), depth);
        }
        // Only zram has this attribute. It can write idle pages to another device.
        if device.join("comp_algorithm").exists() {
            return match read("backing_dev").filter(|name| name != "none") {
                Some(name) => self.below_path(Path::new(&name), depth),
                None => vec![Medium::Memory],
            };
        }
        match entries(&device.join("slaves")).as_slice() {
            [] => vec![Medium::Plain],
            lower => self.below_all(lower, depth),
        }
    }
}

/// Whether a mapping encrypts. cryptsetup gives its mappings the UUID `CRYPT-TYPE-...`.
fn is_cipher(uuid: &str) -> bool {
    let mut words = uuid.split('-');
    words.next() == Some("CRYPT") && words.next().is_some_and(|t| CIPHER_TYPES.contains(&t))
}

/// Returns the sorted entries of a directory, or none if it cannot be read.
fn entries(dir: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<_> = paths_in(dir).collect();
    paths.sort();
    paths
}

#[cfg(test)]
mod tests {
    use super::Medium::{Encrypted, Memory, Plain, Unknown};
    use super::*;

    impl Stacks {
        /// Builds a sysfs in `sys`, with the root on the disk `plain`, and the LUKS device `luks`.
        pub(crate) fn sample(sys: PathBuf) -> Self {
            let mounts = String::new();
            let mut stacks = Self { sys, mounts };
            stacks.add("plain", ("size", "1"), &[]);
            stacks.add("plain/plain1", ("partition", "1"), &[]);
            stacks.add("luks", ("dm/uuid", "CRYPT-LUKS2-0123-x"), &["plain1"]);
            stacks.mount("plain", "ext4", Path::new("/"));
            stacks
        }

        /// Mounts a device. Its name stands for its number too.
        pub(crate) fn mount(&mut self, device: &str, kind: &str, point: &Path) {
            let point = mounts::real(point).display().to_string();
            let line = format!("1 1 {device} / {point} rw - {kind} /dev/{device} rw\n");
            self.mounts.push_str(&line);
        }

        fn add(&self, place: &str, (attribute, value): (&str, &str), lower: &[&str]) {
            let device = self.sys.join("devices").join(place);
            fs::create_dir_all(device.join(attribute).parent().unwrap()).unwrap();
            fs::write(device.join(attribute), format!("{value}\n")).unwrap();
            for list in ["class/block", "dev/block"] {
                link(&device, &self.sys.join(list));
            }
            self.list(lower, &device.join("slaves"));
        }

        fn list(&self, names: &[&str], dir: &Path) {
            for name in names {
                link(&self.sys.join("class/block").join(name), dir);
            }
        }
    }

    fn link(device: &Path, dir: &Path) {
        fs::create_dir_all(dir).unwrap();
        std::os::unix::fs::symlink(device, dir.join(device.file_name().unwrap())).unwrap();
    }

    #[test]
    fn each_kind_of_device_is_followed_to_all_its_media() {
        let dir = tempfile::tempdir().unwrap();
        let mut stacks = Stacks::sample(dir.path().into());
        stacks.mount("lv", "xfs", Path::new("/safe"));
        stacks.mount("circle", "ext4", Path::new("/circle"));
        let (dm, file) = (|uuid| ("dm/uuid", uuid), |path| ("loop/backing_file", path));
        let raid = ("md/level", "raid1");
        for (place, attribute, lower, media) in [
            ("lv", dm("LVM-LUKS2"), &["luks"][..], &[Encrypted][..]),
            ("open", dm("LVM-1"), &["plain1"], &[Plain]),
            ("swap", dm("CRYPT-PLAIN-swap"), &["open"], &[Encrypted]),
            ("sums", dm("CRYPT-INTEGRITY-x"), &["plain"], &[Plain]),
            ("half", raid, &["luks", "plain1"], &[Encrypted, Plain]),
            ("whole", raid, &["lv", "swap"], &[Encrypted; 2]),
            ("whole/part", ("partition", "1"), &[], &[Encrypted; 2]),
            ("inner", file("/safe/a b"), &[], &[Encrypted]),
            ("outer", file("/safer/a"), &[], &[Plain]),
            ("direct", file("/dev/luks"), &[], &[Encrypted]),
            ("circle", file("/circle/a"), &[], &[Unknown]),
            ("packed", ("comp_algorithm", "lz4"), &[], &[Memory]),
        ] {
            stacks.add(place, attribute, lower);
            let device = Path::new("/dev").join(place);
            assert_eq!(stacks.media(&device), media, "{place}");
        }
        fs::write(dir.path().join("devices/packed/backing_dev"), "/dev/open\n").unwrap();
        assert_eq!(stacks.media(Path::new("/dev/packed")), [Plain]);
        assert_eq!(stacks.media(Path::new("/dev/mapper/locked")), [Unknown]);
    }

    #[test]
    fn a_file_has_the_media_of_its_file_system() {
        let dir = tempfile::tempdir().unwrap();
        let mut stacks = Stacks::sample(dir.path().into());
        stacks.list(&["plain"], &dir.path().join("fs/btrfs/1/devices"));
        stacks.list(&["luks", "plain1"], &dir.path().join("fs/btrfs/2/devices"));
        link(Path::new("/place/file"), dir.path());
        for (device, kind, media) in [
            ("luks", "ext4", &[Encrypted][..]),
            ("luks", "btrfs", &[Encrypted, Plain]),
            ("gone", "btrfs", &[Unknown]),
            ("0:30", "tmpfs", &[Memory]),
            ("0:31", "zfs", &[Unknown]),
        ] {
            stacks.mount(device, kind, Path::new("/place"));
            assert_eq!(stacks.media(&dir.path().join("file")), media, "{kind}");
        }
    }
}
