//! Finds the files that even root cannot replace.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::sys::statvfs::{FsFlags, statvfs};
use repl_base::system::anchor::Anchor;
use repl_base::system::tree;
use repl_base::text;
use repl_cluster::host::shell::quoted;
use repl_service::files::store::ON_VOLUME;
use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};

/// Whether `chattr` has made the file immutable or append-only.
pub(super) fn is_locked(path: &Path) -> bool {
    has(path, StatxAttributes::IMMUTABLE | StatxAttributes::APPEND)
}

fn has(path: &Path, attributes: StatxAttributes) -> bool {
    let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT;
    statx(CWD, path, flags, StatxFlags::empty())
        .is_ok_and(|file| file.stx_attributes.intersects(attributes))
}

/// Returns the names below a volume's `root` that `chattr` has locked.
pub(super) fn locked_below(root: &Path) -> Vec<String> {
    let mut names = Vec::new();
    // A damaged file system ends the walk, and is no obstacle: the restore makes a new one.
    let _ = tree::walk(root, |path, file| {
        let name = path.strip_prefix(root).unwrap_or(path);
        // The restore unlocks the store of the carried files itself.
        let is_store = name == Path::new(ON_VOLUME) && file.is_dir() && file.uid() == 0;
        if !is_store && is_locked(path) {
            names.push(text::line(name.display()));
        }
        Ok(())
    });
    names.sort();
    names
}

/// Returns the reason why no new file can be renamed to `path`, with the remedy.
pub(super) fn of_file(path: &Path) -> Option<String> {
    let old = Anchor::open(path).ok();
    let real = old.as_ref().map_or(path, Anchor::real);
    let mut parents = real.ancestors().skip(1);
    let why = match Anchor::open(parents.find(|dir| dir.symlink_metadata().is_ok())?) {
        Err(error) => error.to_string(),
        Ok(dir) if !dir.facts().is_dir() => format!("{:?} is not a directory: move it", dir.real()),
        Ok(_) if old.as_ref().is_some_and(|old| old.facts().is_dir()) => {
            "it is a directory: move it".to_owned()
        }
        Ok(dir) => in_directory(real, dir.real())?,
    };
    Some(format!("{path:?} cannot be written, because {why}"))
}

fn in_directory(file: &Path, dir: &Path) -> Option<String> {
    if let Some(locked) = [file, dir].into_iter().find(|path| is_locked(path)) {
        let name = quoted(&text::line(locked.display()));
        Some(format!("chattr has locked it: run `chattr -ia {name}`"))
    } else if has(file, StatxAttributes::MOUNT_ROOT) {
        Some("it is a mount point: unmount it".to_owned())
    } else {
        let is_read_only = statvfs(dir).ok()?.flags().contains(FsFlags::ST_RDONLY);
        is_read_only.then(|| "its file system is read-only: remount that for writing".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_entry_of_the_wrong_kind_is_in_the_way() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("file"), "").unwrap();
        let obstacle = |name| of_file(&dir.path().join(name));
        assert_eq!((obstacle("file"), obstacle("new/file")), (None, None));
        assert!(obstacle("").unwrap().contains("it is a directory"));
        assert!(obstacle("file/a/b").unwrap().contains("not a directory"));
    }
}
