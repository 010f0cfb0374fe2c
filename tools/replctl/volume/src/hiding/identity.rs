//! Names one disk for a udev rule, by values that depend on neither its contents nor its port.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::devices::{Device, Devices};
use super::names::{SERIAL, SHORT_SERIAL, WWN, follows_disk};

/// The key with which the admin names a disk that has no lasting name.
pub(super) const GIVEN_NAME: &str = "ENV{REPLICATOR_DISK}";
/// The key of a zvol's link, which ZFS's own rule sets before ours. A zvol has no other lasting name.
pub(super) const ZVOL_LINK: &str = "SYMLINK";
const TYPE: &str = "ENV{DEVTYPE}";
const NUMBER: &str = "ATTR{partition}";
const MAPPING: &str = "ENV{DM_UUID}";
const PARTITION: &str = "ENV{ID_PART_ENTRY_UUID}";

/// The sets of keys that can name a disk, best first. Cheap disks share a WWN, and the `ID_SERIAL`
/// of NVMe disks has changed between versions of udev.
const NAMES: [&[&str]; 8] = [
    &[GIVEN_NAME],
    &[MAPPING],
    &["ENV{MD_UUID}"],
    &[ZVOL_LINK],
    &["ATTR{loop/backing_file}"],
    &[WWN, SHORT_SERIAL],
    &[SERIAL],
    &[WWN],
];

/// The values that a device must have, by their keys in a rule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Identity(BTreeMap<String, String>);

impl Identity {
    /// Returns the names that follow the disk and match no other of `all`, best first.
    pub(super) fn candidates(device: &Device, all: &Devices) -> Vec<Self> {
        let (place, alone): (&[&str], Option<&[&str]>) =
            match (device.value(TYPE), device.value(PARTITION)) {
                ("partition", "") => (&[TYPE, NUMBER], None),
                ("partition", _) => (&[TYPE, PARTITION], Some(&[])),
                _ => (&[TYPE], None),
            };
        let value = |key: &&str| {
            let value = device.value(key);
            let is_name = can_match(value) && follows_disk(key, device, all);
            is_name.then(|| ((*key).to_owned(), value.to_owned()))
        };
        let identity = |name: &[&str]| {
            name.iter()
                .chain(place)
                .map(value)
                .collect::<Option<_>>()
                .map(Self)
        };
        let candidates = NAMES.into_iter().chain(alone).filter_map(identity);
        candidates.filter(|found| found.is_unique(all)).collect()
    }

    /// Returns what remains of a recorded identity without the names of slots, which version 0.6.0
    /// accepted. Returns `None` if that could be another disk, or a clone has appeared.
    pub(super) fn corrected(&self, all: &Devices) -> Option<Self> {
        let recorded = Device::with(self.0.clone());
        let device = self.device_in(all).unwrap_or(&recorded);
        let mut rest = self.clone();
        rest.0.retain(|key, _| follows_disk(key, device, all));
        let has_name = rest.0.keys().any(|key| key != TYPE && key != NUMBER);
        Some(rest).filter(|rest| has_name && rest.is_unique(all))
    }

    /// Whether no other disk can have this identity.
    pub(super) fn is_safe(&self, all: &Devices) -> bool {
        self.corrected(all).as_ref() == Some(self)
    }

    pub(super) fn device_in<'a>(&self, all: &'a Devices) -> Option<&'a Device> {
        all.0.iter().find(|device| self.matches(device))
    }

    fn is_unique(&self, all: &Devices) -> bool {
        all.0.iter().filter(|device| self.matches(device)).count() <= 1
    }

    /// Returns the identity of the single paths, if this is a multipath disk.
    pub(super) fn of_paths(&self) -> Option<Self> {
        let wwid = self.0.get(MAPPING)?.strip_prefix("mpath-")?;
        let values = [
            (TYPE, "disk"),
            (SERIAL, wwid),
            ("ENV{DM_MULTIPATH_DEVICE_PATH}", "1"),
        ];
        Some(Self(
            values
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .into(),
        ))
    }

    pub(super) fn matches(&self, device: &Device) -> bool {
        self.0.iter().all(|(key, value)| device.value(key) == value)
    }

    /// Returns the conditions of a rule.
    pub(super) fn conditions(&self) -> String {
        Vec::from_iter(self.0.iter().map(|(key, value)| condition(key, value))).join(", ")
    }
}

/// udev has no escape for `|`, and its treatment of a backslash depends on the rest of the pattern.
fn can_match(value: &str) -> bool {
    let is_special =
        |c: char| c.is_control() || ['|', '\\', char::REPLACEMENT_CHARACTER].contains(&c);
    !value.is_empty() && !value.contains(is_special)
}

/// Returns a condition that only this value meets.
pub(super) fn condition(key: &str, value: &str) -> String {
    let literal = |c| match c {
        '*' | '?' | '[' => format!("[{c}]"),
        '"' => "\\\"".to_owned(),
        _ => c.to_string(),
    };
    format!(
        "{key}==\"{}\"",
        String::from_iter(value.chars().map(literal))
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the conditions for the first device, without `ENV` and the braces.
    fn named(lines: &[&str]) -> Option<String> {
        let all = Devices::sample(lines);
        let identity = Identity::candidates(all.numbered("8:0").unwrap(), &all)
            .into_iter()
            .next()?;
        Some(identity.conditions().replace("ENV{", "").replace('}', ""))
    }

    #[test]
    fn a_zvol_is_named_by_its_link_and_never_by_its_number() {
        let conditions = named(&["zd16 DEVLINKS=/dev/zvol/tank/pbx"]).unwrap();
        assert_eq!(conditions, r#"DEVTYPE=="disk", SYMLINK=="zvol/tank/pbx""#);
    }

    #[test]
    fn a_port_a_model_the_contents_or_a_shared_serial_number_is_no_name() {
        for lines in [
            &["vdb ID_PATH=pci-1 ID_FS_UUID=1 ID_PART_TABLE_UUID=2"][..],
            &["sdb ID_SERIAL=Flash_Disk-0:0 ID_MODEL=Disk"],
            &["vdb ID_SERIAL=a", "vdc ID_SERIAL=a"],
            &[
                "vdb/vdb1 ID_PART_ENTRY_UUID=p",
                "vdc/vdc1 ID_PART_ENTRY_UUID=p",
            ],
            &["sdb ID_SERIAL=0QEMU_QEMU_HARDDISK_drive-scsi1 ID_SERIAL_SHORT=drive-scsi1"],
            &[
                "nvme0n1 ID_SERIAL=m_s_1 ID_SERIAL_SHORT=s ID_WWN=nvme.73-1",
                "nvme0n2 ID_SERIAL_SHORT=s",
            ],
            &["vdb ID_SERIAL=a|b"],
            &["vdb ID_SERIAL=a\\"],
        ] {
            assert_eq!(named(lines), None, "{lines:?}");
        }
    }

    #[test]
    fn a_name_matches_one_device_literally() {
        for (lines, expected) in [
            (
                &["vdb ID_SERIAL=a", "vdb/vdb1 ID_SERIAL=a"][..],
                r#"DEVTYPE=="disk", ID_SERIAL=="a""#,
            ),
            (
                &["vdb ID_SERIAL=*\"[?"],
                r#"DEVTYPE=="disk", ID_SERIAL=="[*]\"[[][?]""#,
            ),
            (&["md0 MD_UUID=1:2"], r#"DEVTYPE=="disk", MD_UUID=="1:2""#),
            (
                &["nvme0n1 ID_WWN=w ID_SERIAL=m_s_1 ID_SERIAL_SHORT=s"],
                r#"DEVTYPE=="disk", ID_SERIAL_SHORT=="s", ID_WWN=="w""#,
            ),
            (
                &["vdb/vdb1 ID_PART_ENTRY_UUID=p"],
                r#"DEVTYPE=="partition", ID_PART_ENTRY_UUID=="p""#,
            ),
            (
                &["vdb/vdb1 ID_PART_ENTRY_UUID=p ID_SERIAL=a"],
                r#"DEVTYPE=="partition", ID_PART_ENTRY_UUID=="p", ID_SERIAL=="a""#,
            ),
        ] {
            assert_eq!(named(lines).as_deref(), Some(expected));
        }
    }
}
