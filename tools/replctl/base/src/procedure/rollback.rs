//! Undoes the file changes of a command that fails after it has begun to write.

use std::path::Path;
use std::{fs, io};

use repl_cluster::host::atomic_file;

/// The steps that undo a command's changes. Dropping it runs them, the newest first.
///
/// Call [`Self::commit`] when the command has succeeded. A killed process is not rolled back.
#[derive(Default)]
pub struct Rollback {
    steps: Vec<Box<dyn FnOnce() -> io::Result<()>>>,
}

impl Rollback {
    /// Adds an undo step.
    pub fn on_failure(&mut self, undo: impl FnOnce() -> io::Result<()> + 'static) {
        self.steps.push(Box::new(undo));
    }

    /// Removes the file at `path` on failure.
    pub fn track_file(&mut self, path: &Path) {
        let path = path.to_owned();
        self.on_failure(move || fs::remove_file(path));
    }

    /// Removes, on failure, the directories above `path` that do not exist yet.
    ///
    /// Call this before creating them. A directory that is not empty by then stays.
    pub fn track_missing_parents(&mut self, path: &Path) {
        let parents = path.ancestors().skip(1);
        let missing: Vec<_> = parents.take_while(|dir| is_missing(dir)).collect();
        for dir in missing.into_iter().rev().map(Path::to_owned) {
            self.on_failure(move || fs::remove_dir(dir));
        }
    }

    /// Writes a file with [`atomic_file::write`], and restores the previous state on failure.
    pub fn write_file(
        &mut self,
        path: &Path,
        text: &str,
        mode: u32,
        overwrite: bool,
    ) -> io::Result<()> {
        let is_new = is_missing(path);
        self.track_missing_parents(path);
        if overwrite && path.is_file() {
            self.back_up(path)?;
        }
        atomic_file::write(path, text, mode, overwrite)?;
        if is_new {
            self.track_file(path);
        }
        Ok(())
    }

    /// Keeps a file under a temporary name beside it, so that restoring it needs no free space.
    fn back_up(&mut self, path: &Path) -> io::Result<()> {
        let target = path.canonicalize()?;
        let dir = target.parent().unwrap_or(Path::new("/"));
        let names = tempfile::Builder::new();
        let backup = match names.make_in(dir, |name| fs::hard_link(&target, name)) {
            Ok(link) => link.into_temp_path(),
            // Some file systems, such as FAT, have no hard links.
            Err(_) => {
                let copy = names.tempfile_in(dir)?;
                fs::copy(&target, copy.path())?;
                copy.as_file().sync_all()?;
                copy.into_temp_path()
            }
        };
        // Dropping `backup` removes its name. That is needed even after the rename, which does
        // nothing if the file was never replaced and both names are links to it.
        self.on_failure(move || fs::rename(&backup, target));
        Ok(())
    }

    /// Keeps all changes.
    pub fn commit(mut self) {
        self.steps.clear();
    }
}

impl Drop for Rollback {
    fn drop(&mut self) {
        while let Some(undo) = self.steps.pop() {
            // The command reports the error that caused the rollback, not a later one.
            let _ = undo();
        }
    }
}

fn is_missing(path: &Path) -> bool {
    fs::symlink_metadata(path).is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
}

#[cfg(test)]
mod tests {
    use super::*;
    use repl_testing::Site;

    #[test]
    fn a_failure_restores_every_file_and_a_success_leaves_no_backup() {
        for succeeds in [false, true] {
            let (site, mut rollback) = (Site::new("a"), Rollback::default());
            fs::write(site.path("a/key"), "old").unwrap();
            for (name, text) in [("a/key", "newer"), ("a/key", "new"), ("a/x/y/cert", "new")] {
                rollback
                    .write_file(&site.path(name), text, 0o600, true)
                    .unwrap();
            }
            rollback.on_failure(|| Err(io::Error::other("this must not end the rollback")));
            if succeeds {
                rollback.commit();
            } else {
                drop(rollback);
            }
            let (text, names) = if succeeds {
                ("new", &["key", "x"][..])
            } else {
                ("old", &["key"][..])
            };
            assert_eq!(fs::read_to_string(site.path("a/key")).unwrap(), text);
            assert_eq!(site.names_in("a"), names);
        }
    }

    #[test]
    fn a_failure_removes_nothing_that_the_command_has_not_made() {
        let (site, mut rollback) = (Site::new("ab"), Rollback::default());
        fs::write(site.path("a/key"), "old").unwrap();
        assert!(
            rollback
                .write_file(&site.path("a/key"), "new", 0o600, false)
                .is_err()
        );
        for name in ["a/x/cert", "b/cert"] {
            rollback
                .write_file(&site.path(name), "new", 0o600, false)
                .unwrap();
        }
        fs::write(site.path("a/x/theirs"), "").unwrap();
        drop(rollback);
        assert_eq!(fs::read(site.path("a/key")).unwrap(), b"old");
        assert_eq!(site.names_in("a/x"), ["theirs"]);
        assert!(site.names_in("b").is_empty());
    }
}
