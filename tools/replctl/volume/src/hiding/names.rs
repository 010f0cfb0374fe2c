//! Tells whether a serial number or a WWN follows its disk into another slot.
//!
//! A rule with the name of a slot would hide whichever disk gets that slot next.

use super::devices::{Device, Devices};

pub(super) const SERIAL: &str = "ENV{ID_SERIAL}";
pub(super) const SHORT_SERIAL: &str = "ENV{ID_SERIAL_SHORT}";
pub(super) const WWN: &str = "ENV{ID_WWN}";

/// Parts of the serial numbers that name a slot, or that many disks share.
const NOT_OF_A_DISK: [&str; 11] = [
    // QEMU without a set serial number: SCSI under Proxmox and libvirt, and SATA.
    "drive-scsi",
    "QM000",
    // VMware numbers the ports of SATA and IDE, and the controllers of NVMe.
    "VMware_Virtual_",
    "VMware NVME_",
    // VirtualBox's NVMe controller.
    "VB1234-56789",
    // Google Cloud reports the name of the attachment, or that of its NVMe controller.
    "Google_PersistentDisk",
    "Google_EphemeralDisk",
    "nvme_card",
    // Areca's RAID controllers number their volumes.
    "2001b4d2",
    // Bridges and cheap disks.
    "0123456789AB",
    "123456789012",
];

/// Whether the device's value for this key of a rule is the disk's own. `device` may have only the
/// values that a rule has recorded.
pub(super) fn follows_disk(key: &str, device: &Device, all: &Devices) -> bool {
    // The name of a USB bridge stays with the enclosure. A disk that answers itself has the bus "ata".
    let is_bridge = device.property("ID_BUS") == "usb" || device.value(SERIAL).ends_with("-0:0");
    let has_serial = !is_bridge && has_own_serial(device) && !shares_serial(device, all);
    match key {
        SERIAL | SHORT_SERIAL => has_serial,
        // For an NVMe disk without a WWN, the kernel makes one from the serial number.
        WWN if device.value(WWN).starts_with("nvme.") => has_serial,
        WWN => !is_bridge && !is_placeholder(device.value(WWN)),
        _ => true,
    }
}

fn has_own_serial(device: &Device) -> bool {
    let (long, short) = (device.value(SERIAL), device.value(SHORT_SERIAL));
    // Without a serial number, the long one has only the vendor and the model.
    let is_model = short.is_empty() && !device.property("ID_MODEL").is_empty();
    let is_listed = |part: &&str| long.contains(part) || short.contains(part);
    !is_model
        && !is_placeholder(short)
        && !NOT_OF_A_DISK.iter().any(is_listed)
        && (device.property("ID_BUS") != "scsi" || has_scsi_name(device))
}

/// Whether the serial number is that of an NVMe controller with several disks, which differ only in
/// their slots.
fn shares_serial(device: &Device, all: &Devices) -> bool {
    let is_disk = |other: &&Device| {
        other.property("DEVTYPE") == "disk" && other.property("DEVNAME").starts_with("/dev/nvme")
    };
    let has_serial = |other: &&Device| other.value(SHORT_SERIAL) == device.value(SHORT_SERIAL);
    all.0.iter().filter(is_disk).filter(has_serial).count() > 1
}

/// udev takes any identifier of a SCSI disk as its serial number, also one that a hypervisor or a
/// controller has made from the slot. So it must be a registered one, or agree with the serial number
/// that the disk reports separately.
fn has_scsi_name(device: &Device) -> bool {
    let short = device.value(SHORT_SERIAL);
    // The first digit is the identifier's type: 2 for an EUI-64, and 3 for an NAA.
    let is_registered = device.value(SERIAL).starts_with(['2', '3']);
    let agrees = |name| {
        let own = device.property(name);
        !own.is_empty() && (short.contains(own) || own.starts_with(short))
    };
    is_registered || agrees("ID_SCSI_SERIAL") || agrees("SCSI_IDENT_SERIAL")
}

/// Whether a long number is nearly all zeroes, such as `0x5000000000000001`.
fn is_placeholder(name: &str) -> bool {
    let digits = name.rsplit(['x', '.']).next().unwrap_or(name);
    digits.len() >= 12 && digits.chars().filter(|digit| *digit != '0').count() <= 2
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns `S` if the serial number is the disk's own, and `W` if the WWN is.
    fn own(properties: &str) -> String {
        let all = Devices::sample(&[&format!("sdb {properties}")]);
        let device = &all.0[0];
        let is_own = |key| !device.value(key).is_empty() && follows_disk(key, device, &all);
        let keys = [(SERIAL, 'S'), (WWN, 'W')].into_iter();
        String::from_iter(keys.filter(|(key, _)| is_own(key)).map(|(_, mark)| mark))
    }

    #[test]
    fn the_name_of_a_slot_or_of_a_bridge_is_not_the_disk_s_own() {
        for properties in [
            "ID_SERIAL=0QEMU_QEMU_HARDDISK_drive-scsi1",
            "ID_BUS=scsi ID_SERIAL=0QEMU_QEMU_HARDDISK_disk1 ID_SERIAL_SHORT=disk1",
            "ID_BUS=scsi ID_SERIAL=0QEMU_QEMU_HARDDISK_d1 ID_SERIAL_SHORT=d1 ID_SCSI_SERIAL=own",
            "ID_BUS=ata ID_SERIAL=QEMU_HARDDISK_QM00003 ID_SERIAL_SHORT=QM00003",
            "ID_SERIAL=VMware_Virtual_IDE_Hard_Drive_11000000000000000001",
            "ID_BUS=scsi ID_SERIAL=1IET_00010001 ID_SERIAL_SHORT=IET_00010001 ID_SCSI_SERIAL=beaf11",
            "ID_BUS=scsi ID_SERIAL=2001b4d2304c38806 ID_SERIAL_SHORT=001b4d2304c38806",
            "ID_SERIAL=Google_PersistentDisk_data ID_SERIAL_SHORT=data ID_WWN=nvme.1ae0-6e-00000002",
            "ID_BUS=usb ID_SERIAL=ASMT_2115_A7F3 ID_SERIAL_SHORT=A7F3 ID_WWN=0x3001237923792379",
            "ID_SERIAL=JMicron_Generic_DD564198838B9-0:0",
            "ID_SERIAL=SSD_000000000000 ID_SERIAL_SHORT=000000000000 ID_WWN=0x5000000000000001",
        ] {
            assert_eq!(own(properties), "", "{properties}");
        }
    }

    #[test]
    fn a_set_serial_number_and_a_registered_name_are_the_disk_s_own() {
        for (properties, expected) in [
            ("ID_SERIAL=1", "S"),
            (
                "ID_BUS=ata ID_SERIAL=QEMU_HARDDISK_a ID_SERIAL_SHORT=a",
                "S",
            ),
            (
                "ID_BUS=scsi ID_SERIAL=0HC_Volume_7 ID_SERIAL_SHORT=7 ID_SCSI_SERIAL=7",
                "S",
            ),
            (
                "ID_BUS=scsi ID_SERIAL=0Q_ab ID_SERIAL_SHORT=ab SCSI_IDENT_SERIAL=abc",
                "S",
            ),
            (
                "ID_BUS=scsi ID_SERIAL=36d0946 ID_SERIAL_SHORT=6d0946 ID_WWN=0x6d0946",
                "SW",
            ),
            (
                "ID_SERIAL=EBS_vol0a1 ID_SERIAL_SHORT=vol0a1 ID_WWN=nvme.1d0f-76-00000001",
                "SW",
            ),
            (
                "ID_SERIAL=VMware_Virtual_SATA_Hard_Drive_03 ID_WWN=0x5000c295b2303f66",
                "W",
            ),
        ] {
            assert_eq!(own(properties), expected, "{properties}");
        }
    }
}
