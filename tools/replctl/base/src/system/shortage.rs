//! Recognises the errors that say nothing about the object of a call: this process has run out of
//! descriptors or memory. An observer must report them as "unknown".

use std::io;

use nix::libc::{EMFILE, ENFILE, ENOMEM};
use procfs::{ProcError, ProcResult};

pub fn explains(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(EMFILE | ENFILE | ENOMEM))
}

/// Fails in a shortage. Any other error in `/proc` gives `None`: a process can end at any moment,
/// and a healthy host can hide one even from root.
pub fn or_gone<T>(result: ProcResult<T>) -> io::Result<Option<T>> {
    match result {
        Err(ProcError::Io(error, _)) if explains(&error) => Err(error),
        other => Ok(other.ok()),
    }
}

/// Like [`or_gone`], for a file in `/proc` or in a control group that was read directly.
pub fn or_absent<T>(result: Result<T, impl Into<io::Error>>) -> io::Result<Option<T>> {
    match result.map_err(Into::into) {
        Err(error) if explains(&error) => Err(error),
        other => Ok(other.ok()),
    }
}
