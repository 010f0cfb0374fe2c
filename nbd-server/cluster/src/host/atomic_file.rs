//! Replaces a file atomically: after a crash it has either the old or the new contents.

use std::io;
use std::path::Path;

/// Writes `text` to `file` atomically and durably, creating missing directories. An existing file
/// is replaced only if `overwrite` is set.
///
/// # Errors
/// Returns [`io::ErrorKind::AlreadyExists`] if the file exists and `overwrite` is not set, and any
/// I/O error. The file is never left partly written.
pub fn write(file: &Path, text: &str, mode: u32, overwrite: bool) -> io::Result<()> {
    super::durable::write(file, text.as_bytes(), mode, overwrite)
}
