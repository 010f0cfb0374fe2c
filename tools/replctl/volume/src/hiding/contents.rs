//! Reads the signature that a scan finds on a store. udev's database no longer has it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use repl_base::Failure;
use repl_base::system::{blkid, programs};

/// How long a device may take to answer.
const LIMIT: Duration = Duration::from_secs(10);

pub(super) const LVM: &str = "LVM2_member";
pub(super) const RAID: &str = "linux_raid_member";
/// The contents that a boot activates by itself. A new partition table may hold them too: the kernel
/// shows its partitions only after `repld` has stopped.
pub(super) const ASSEMBLED: [&str; 5] = [LVM, RAID, "bcache", "gpt", "dos"];

#[derive(Clone, Debug, Default)]
pub struct Contents {
    /// The file or device that was read.
    pub path: PathBuf,
    /// The type, such as `ext4`, `LVM2_member` or `gpt`. It is empty if there is none.
    pub(super) kind: String,
    pub(super) uuid: String,
    /// The links that udev would derive from the contents.
    pub links: Vec<PathBuf>,
    /// The message if `blkid` has failed. The other facts about the store are still of use then.
    pub failure: Option<String>,
}

impl Contents {
    pub fn of(path: &Path) -> Result<Self, Failure> {
        let output = programs::ended(&mut blkid::command(&["-p", "-o", "udev"], path), LIMIT)?;
        let text = String::from_utf8_lossy(&output.stdout);
        let value = |key: &str| {
            text.lines()
                .find_map(|line| line.strip_prefix(key)?.strip_prefix('='))
        };
        let link = |(dir, key)| Some(PathBuf::from(format!("/dev/disk/by-{dir}/{}", value(key)?)));
        let keys = [
            ("uuid", "ID_FS_UUID_ENC"),
            ("label", "ID_FS_LABEL_ENC"),
            ("partuuid", "ID_PART_ENTRY_UUID"),
            ("partlabel", "ID_PART_ENTRY_NAME"),
        ];
        Ok(Self {
            path: path.to_owned(),
            kind: value("ID_FS_TYPE")
                .or(value("ID_PART_TABLE_TYPE"))
                .unwrap_or_default()
                .to_owned(),
            uuid: value("ID_FS_UUID_ENC").unwrap_or_default().to_owned(),
            links: keys.into_iter().filter_map(link).collect(),
            failure: blkid::failure_in(&output, path),
        })
    }

    /// Whether a boot may make further devices from these contents.
    pub(super) fn may_hold_devices(&self) -> bool {
        self.failure.is_some() || ASSEMBLED.contains(&self.kind.as_str())
    }
}
