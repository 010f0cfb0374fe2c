//! Compares the free space of file systems with the room that a node's files can take.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::sys::statvfs::statvfs;

use crate::host::{mounts, size};

/// A file system that has less free space than some files on it can take.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Shortage {
    /// The files.
    pub files: Vec<PathBuf>,
    /// How much the files can still grow.
    pub needed_bytes: u64,
    /// The free space.
    pub free_bytes: u64,
}

impl Shortage {
    fn text(&self, need: &str) -> String {
        let files = self.files.iter().map(|file| file.display().to_string());
        format!(
            "the file system of {} has {} free, and {need} {} more",
            files.collect::<Vec<_>>().join(", "),
            rounded(self.free_bytes),
            rounded(self.needed_bytes),
        )
    }

    /// The message for data that a command is about to write.
    #[must_use]
    pub fn refusal(&self) -> String {
        self.text("the data needs") + ": make the file system larger, or free some space"
    }

    /// The warning for a shortage of sparse stores.
    #[must_use]
    pub fn warning(&self) -> String {
        self.text("full stores need")
            + ": the node fails when the space is used up; make the file system larger, or free \
               some space"
    }
}

/// A size for people, in whole MiB if it is that large.
#[must_use]
pub fn rounded(bytes: u64) -> String {
    size::text(if bytes >> 20 > 0 {
        bytes >> 20 << 20
    } else {
        bytes
    })
}

/// The file systems that cannot hold these files, each filled to its size in bytes. A file need
/// not exist yet. Devices are skipped.
pub fn shortages(files: impl IntoIterator<Item = (PathBuf, u64)>) -> Vec<Shortage> {
    let mut by_file_system = BTreeMap::new();
    for (path, bytes) in files {
        let Some((id, free_bytes)) = file_system(&path) else {
            continue;
        };
        let entry = by_file_system.entry(id).or_insert(Shortage {
            files: Vec::new(),
            needed_bytes: 0,
            free_bytes,
        });
        let growth = bytes.saturating_sub(allocated_bytes(&path));
        entry.needed_bytes = entry.needed_bytes.saturating_add(growth);
        entry.files.push(path);
    }
    let all = by_file_system.into_values();
    all.filter(|s| s.needed_bytes > s.free_bytes).collect()
}

/// The device number and free bytes of the file system that holds a file, or will hold it. `None`
/// for a device, and for a file system that does not report its size.
#[must_use]
pub fn file_system(path: &Path) -> Option<(u64, u64)> {
    let path = mounts::real(path);
    if mounts::is_for_devices(&path) || fs::metadata(&path).is_ok_and(|m| !m.is_file()) {
        return None;
    }
    let nearest = path.ancestors().find(|place| place.exists())?;
    let stat = statvfs(nearest).ok().filter(|stat| stat.blocks() > 0)?;
    let free = stat.blocks_available().saturating_mul(stat.fragment_size());
    Some((fs::metadata(nearest).ok()?.dev(), free))
}

/// The space that a file takes now; 0 if it does not exist.
#[must_use]
pub fn allocated_bytes(path: &Path) -> u64 {
    fs::metadata(path).map_or(0, |file| file.blocks() * 512)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stores_on_one_file_system_share_its_free_space() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str| dir.path().join("not/made/yet").join(name);
        let (_, free) = file_system(&file("a")).unwrap();
        let bytes = free / 4 * 3;
        assert_eq!(shortages([(file("a"), bytes)]), []);
        let found = shortages([(file("a"), bytes), (file("b"), bytes)]);
        assert_eq!(found[0].files, [file("a"), file("b")]);
        assert_eq!(found[0].needed_bytes, 2 * bytes);
        assert_eq!(shortages([("/dev/vg0/db".into(), u64::MAX)]), []);
    }

    #[test]
    fn a_file_needs_only_the_space_that_it_does_not_have_yet() {
        let dir = tempfile::tempdir().unwrap();
        let (path, bytes) = (dir.path().join("store"), 1 << 62);
        fs::write(&path, [1; 8192]).unwrap();
        fs::File::open(&path).unwrap().sync_all().unwrap();
        let has = fs::metadata(&path).unwrap().blocks() * 512;
        assert_eq!(shortages([(path, bytes)])[0].needed_bytes, bytes - has);
        assert_eq!([1536, (2 << 20) - 1].map(rounded), ["1.5 KiB", "1 MiB"]);
    }
}
