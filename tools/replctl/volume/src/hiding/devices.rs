//! The block devices of this host, as udev's rules see them.

use std::collections::BTreeMap;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use nix::sys::stat::{major, minor};
use repl_base::Failure;
use repl_base::system::paths::{paths_in, real};
use repl_base::system::programs;
use repl_cluster::host::lossy;

use super::identity::ZVOL_LINK;

pub(super) fn has_udev() -> bool {
    Path::new("/run/udev/control").exists()
}

/// Returns `MAJOR:MINOR`, if the path leads to a block device.
pub(super) fn number_at(path: &Path) -> Option<String> {
    let file = path
        .metadata()
        .ok()
        .filter(|file| file.file_type().is_block_device())?;
    Some(format!("{}:{}", major(file.rdev()), minor(file.rdev())))
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Device {
    /// The values by their keys in a rule, such as `ENV{ID_SERIAL}`.
    values: BTreeMap<String, String>,
}

impl Device {
    /// Returns a device that has only these values.
    pub(super) fn with(values: BTreeMap<String, String>) -> Self {
        Self { values }
    }

    /// Returns the value that a rule compares with this key. A missing value is empty.
    pub(super) fn value(&self, key: &str) -> &str {
        self.values.get(key).map_or("", String::as_str)
    }

    pub(super) fn property(&self, name: &str) -> &str {
        self.value(&format!("ENV{{{name}}}"))
    }

    /// Returns the kernel's name in `/dev`.
    pub(super) fn node(&self) -> &Path {
        self.property("DEVNAME").as_ref()
    }

    /// Whether the rules of any resource have matched the device.
    pub(super) fn is_marked(&self) -> bool {
        !self.property(super::rules::MARK).is_empty()
    }

    /// Whether this is a volume of ours or of DRBD, by its name.
    pub(super) fn is_replicated(&self) -> bool {
        ["/dev/nbd", "/dev/drbd"]
            .iter()
            .any(|start| self.property("DEVNAME").starts_with(start))
    }

    pub(super) fn number(&self) -> String {
        format!("{}:{}", self.property("MAJOR"), self.property("MINOR"))
    }

    pub(super) fn sys(&self) -> PathBuf {
        format!("/sys{}", self.property("DEVPATH")).into()
    }

    pub(super) fn links(&self) -> impl Iterator<Item = &str> {
        self.property("DEVLINKS").split_ascii_whitespace()
    }
}

/// The devices, with each disk before its partitions.
#[derive(Debug, Default)]
pub(super) struct Devices(pub(super) Vec<Device>);

impl Devices {
    /// Reads udev's database. A host without udev has no entries.
    pub(super) fn read() -> Result<Self, Failure> {
        if !has_udev() {
            return Ok(Self::default());
        }
        let mut all = Self::parse(&programs::ask("udevadm", &["info", "--export-db"])?);
        for device in &mut all.0 {
            for name in ["partition", "loop/backing_file"] {
                let text = lossy::read(device.sys().join(name)).unwrap_or_default();
                let text = text.strip_suffix('\n').unwrap_or(&text);
                device
                    .values
                    .insert(format!("ATTR{{{name}}}"), text.to_owned());
            }
        }
        Ok(all)
    }

    fn parse(database: &str) -> Self {
        let value = |line: &str| {
            let (name, value) = line.strip_prefix("E: ")?.split_once('=')?;
            Some((format!("ENV{{{name}}}"), value.to_owned()))
        };
        let device = |text: &str| {
            let mut device = Device::with(text.lines().filter_map(value).collect());
            let zvol = device.links().find(|link| link.starts_with("/dev/zvol/"));
            let zvol = zvol.map(|link| (ZVOL_LINK.to_owned(), link["/dev/".len()..].to_owned()));
            device.values.extend(zvol);
            device
        };
        let mut all = Vec::from_iter(database.split("\n\n").map(device));
        // The single paths to an NVMe disk have no node.
        all.retain(|d| d.property("SUBSYSTEM") == "block" && d.node().is_absolute());
        all.sort_by_cached_key(Device::sys);
        Self(all)
    }

    pub(super) fn numbered(&self, number: &str) -> Option<&Device> {
        self.0.iter().find(|device| device.number() == number)
    }

    pub(super) fn at(&self, path: &Path) -> Option<&Device> {
        self.numbered(&number_at(path)?)
    }

    /// Returns a device, followed by its partitions.
    pub(super) fn with_partitions(&self, device: &Device) -> Vec<&Device> {
        let sys = device.sys();
        Vec::from_iter(self.0.iter().filter(|part| part.sys().starts_with(&sys)))
    }

    /// Returns a device with its partitions, and all devices that are built on them.
    pub(super) fn stack(&self, device: &Device) -> Vec<&Device> {
        let mut all = self.with_partitions(device);
        let holders = all
            .iter()
            .flat_map(|part| paths_in(part.sys().join("holders")));
        let holders = Vec::from_iter(holders.map(|link| real(&link)));
        let above = self.0.iter().filter(|other| holders.contains(&other.sys()));
        all.extend(above.flat_map(|holder| self.stack(holder)));
        all
    }

    /// Builds devices from lines such as `sda/sda1 ID_SERIAL=x`. Line N gets the number `8:N`.
    #[cfg(test)]
    pub(super) fn sample(lines: &[&str]) -> Self {
        let entry = |(minor, line): (usize, &&str)| {
            let (place, rest) = line.split_once(' ').unwrap_or((line, ""));
            let (kind, name) = place
                .split_once('/')
                .map_or(("disk", place), |(_, name)| ("partition", name));
            let words = format!(
                "SUBSYSTEM=block DEVPATH=/{place} DEVNAME=/dev/{name} DEVTYPE={kind} MAJOR=8 \
                 MINOR={minor} USEC_INITIALIZED=1 {rest}"
            );
            format!("P: /{place}\nE: {}\n\n", words.replace(' ', "\nE: "))
        };
        Self::parse(&String::from_iter(lines.iter().enumerate().map(entry)))
    }
}
