//! Replaces a file atomically: after a crash it has either the old or the new contents.

use std::fs::{DirBuilder, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

/// Writes `text` to `file` atomically and durably, creating missing directories. An existing file
/// is replaced only if `overwrite` is set.
///
/// # Errors
/// Returns [`io::ErrorKind::AlreadyExists`] if the file exists and `overwrite` is not set, and any
/// I/O error. The file is never left partly written.
pub fn write(file: &Path, text: &str, mode: u32, overwrite: bool) -> io::Result<()> {
    // Write to the target of a symbolic link, so that the link is preserved.
    let target = file.canonicalize().unwrap_or_else(|_| file.to_owned());
    let dir = target.parent().unwrap_or(Path::new("/"));
    let dir = if dir.as_os_str().is_empty() {
        Path::new(".")
    } else {
        dir
    };
    DirBuilder::new().recursive(true).mode(0o755).create(dir)?;
    let mut new = tempfile::Builder::new()
        .permissions(Permissions::from_mode(mode))
        .tempfile_in(dir)?;
    new.write_all(text.as_bytes())?;
    new.as_file().sync_all()?;
    let persisted = if overwrite {
        new.persist(&target)
    } else {
        new.persist_noclobber(&target)
    };
    persisted.map_err(|error| error.error)?;
    File::open(dir)?.sync_all()
}
