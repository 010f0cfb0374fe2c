//! The lock that shows whether a command or one of its children still runs.

use std::fs::{File, TryLockError};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use repl_cluster::host::lock_file;

use crate::Failure;
use crate::system::programs::{self, PAUSE, poll};
use crate::system::tree::cannot;
use crate::ui::output::say;

/// How long to wait for the lock. `repld` and an idle rescue take it for an instant.
const WAIT: Duration = Duration::from_secs(2);

/// Keeps a second command and the rescue out. Each child that changes the host holds it too.
pub struct Lock(Arc<File>);

impl Lock {
    /// Takes the lock at `path`, and waits for a rescue that has it. `busy` is the refusal if
    /// another command has it.
    pub fn take(path: &Path, busy: &str) -> Result<Self, Failure> {
        Self::try_take(path)?.ok_or_else(|| Failure::Failed(busy.into()))
    }

    /// Like [`Self::take`], but returns `None` if another command has the lock.
    pub fn try_take(path: &Path) -> Result<Option<Self>, Failure> {
        let file = lock_file::open(path).map_err(cannot("write", path))?;
        let file = Arc::new(inherited(&file).unwrap_or(file));
        let attempt = || poll(WAIT, PAUSE, || file.try_lock(), Result::is_ok).is_ok();
        let is_taken = attempt() || {
            await_rescue(path);
            attempt()
        };
        if is_taken {
            programs::share_with_changes(&file);
        }
        Ok(is_taken.then_some(Self(file)))
    }

    /// Returns a descriptor with which `program` holds the lock as its stdin.
    pub fn for_child(&self, program: &str) -> Result<File, Failure> {
        self.0.try_clone().map_err(cannot("run", program.as_ref()))
    }

    /// Returns the locked file, for the stdin of a child.
    pub fn file(&self) -> &File {
        &self.0
    }
}

/// Returns the file that is locked while the rescue holds `lock`.
pub(super) fn rescue_lock(lock: &Path) -> PathBuf {
    lock.with_extension("rescue-lock")
}

fn await_rescue(lock: &Path) {
    if let Ok(file) = File::open(rescue_lock(lock))
        && let Err(TryLockError::WouldBlock) = file.try_lock_shared()
    {
        say("An interrupted command is being taken back. Waiting for that.");
        // After an error, the caller finds the lock busy.
        let _ = file.lock_shared();
    }
}

/// Returns the lock that the rescue has passed on stdin. No daemon must inherit it from there.
fn inherited(file: &File) -> Option<File> {
    let input = File::from(std::io::stdin().as_fd().try_clone_to_owned().ok()?);
    let id = |file: &File| file.metadata().ok().map(|meta| (meta.dev(), meta.ino()));
    if id(&input)? != id(file)? {
        return None;
    }
    nix::unistd::dup2_stdin(File::open("/dev/null").ok()?).ok()?;
    Some(input)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_child_that_changes_the_host_holds_the_lock_and_a_question_does_not() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock");
        let holds = ["-c", "[ /dev/stdin -ef $0 ]", path.to_str().unwrap()];
        let lock = Lock::take(&path, "busy").unwrap();
        assert!(File::open(&path).unwrap().try_lock().is_err());
        assert!(programs::change("sh", &holds).is_ok());
        assert!(programs::ask("sh", &holds).is_err());
        drop(lock);
        assert!(programs::change("sh", &holds).is_err());
    }
}
