//! Finds writable loop devices on top of a node's files, as `mount -o loop data.img` makes them.
//!
//! The loop driver ignores locks and `O_EXCL` on its backing file, and root ignores the file's
//! mode, so such a device cannot be prevented. It is found in `/sys` instead.

use std::fmt;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::host::file_id::FileId;
use crate::host::lossy;

/// A loop device that can write to a file or device of this node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WritableLoop {
    /// The loop device, such as `/dev/loop3`.
    pub device: PathBuf,
    /// The node's file or device.
    pub backing: PathBuf,
}

impl WritableLoop {
    /// The commands that remove the loop device.
    #[must_use]
    pub fn remedy(&self) -> String {
        let device = self.device.display();
        format!("umount {device} (if it is not mounted: losetup -d {device})")
    }
}

impl fmt::Display for WritableLoop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} is attached read-write to {}; writes through that device are not replicated and \
             damage this copy",
            self.backing.display(),
            self.device.display()
        )
    }
}

/// The first writable loop device on top of `path`. Read-only loop devices are allowed.
#[must_use]
pub fn writable_loop(path: &Path) -> Option<WritableLoop> {
    find(Path::new("/sys/block"), path)
}

fn find(sys_block: &Path, path: &Path) -> Option<WritableLoop> {
    let (real, own) = (path.canonicalize().ok()?, fs::metadata(path).ok()?);
    let is_same = |backing: &Path| {
        // Unrelated backing files are not examined: they may be on a file system that hangs.
        let has_name = backing.file_name() == real.file_name();
        (has_name || own.nlink() > 1 || backing.starts_with("/dev"))
            && FileId::at(backing) == Some(FileId::of(&own))
    };
    let is_on_path = |device: &fs::DirEntry| {
        let read = |name: &str| lossy::read(device.path().join(name)).ok();
        read("loop/backing_file").is_some_and(|file| is_same(file.trim_end_matches('\n').as_ref()))
            && read("ro").is_some_and(|flag| flag.trim() == "0")
    };
    let device = fs::read_dir(sys_block).ok()?.flatten().find(is_on_path)?;
    Some(WritableLoop {
        device: Path::new("/dev").join(device.file_name()),
        backing: path.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_writable_loop_device_on_the_same_file_is_found() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        let attach = |device: &str, backing: &str, read_only: u8| {
            let device = at("sys").join(device);
            fs::create_dir_all(device.join("loop")).unwrap();
            fs::write(device.join("ro"), format!("{read_only}\n")).unwrap();
            let line = format!("{}\n", at(backing).display());
            fs::write(device.join("loop/backing_file"), line).unwrap();
        };
        fs::create_dir(at("other")).unwrap();
        for file in ["db.img", "other/db.img"] {
            fs::write(at(file), "x").unwrap();
        }
        let found = || find(&at("sys"), &at("db.img")).map(|found| found.device);
        attach("loop0", "db.img", 1);
        attach("loop1", "other/db.img", 0);
        assert_eq!(found(), None);
        fs::hard_link(at("db.img"), at("second name")).unwrap();
        attach("loop2", "second name", 0);
        assert_eq!(found(), Some("/dev/loop2".into()));
    }
}
