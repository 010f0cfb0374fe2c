//! Opens the files that serve as locks. Any account that can read such a file can hold its lock.

use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::Path;

/// Opens or creates a file that only the owner of its directory can open. Does not lock it.
///
/// # Errors
/// Returns any I/O error, and fails for a symbolic link.
pub fn open(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.append(true).create(true).mode(0o600);
    let file = options.custom_flags(nix::libc::O_NOFOLLOW).open(path)?;
    let (facts, dir) = (file.metadata()?, path.with_file_name(".").metadata()?);
    // Earlier versions have made some of these files readable for all.
    if facts.mode() & 0o077 != 0 {
        file.set_permissions(Permissions::from_mode(0o600))?;
    }
    // A `repld` with an account of its own tests the locks of root's commands.
    if facts.uid() == 0 && dir.uid() != 0 && facts.nlink() == 1 {
        fchown(&file, Some(dir.uid()), None)?;
    }
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_lock_file_becomes_private_and_a_link_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let [lock, link] = ["lock", "link"].map(|name| dir.path().join(name));
        let old = File::create(&lock).unwrap();
        old.set_permissions(Permissions::from_mode(0o644)).unwrap();
        std::os::unix::fs::symlink(&lock, &link).unwrap();
        assert!(open(&link).is_err());
        open(&lock).unwrap();
        assert_eq!(old.metadata().unwrap().mode() & 0o777, 0o600);
    }
}
