//! Files that are written as a whole or not at all.

use std::fs::{DirBuilder, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

/// Writes a file, and its directory if there is none. Without `over` a file that is there is left as it is, which is an error
/// ([`io::ErrorKind::AlreadyExists`]).
///
/// # Errors
/// The system's. What was there is there still.
pub fn write(file: &Path, text: &str, mode: u32, over: bool) -> io::Result<()> {
    // A link stays one.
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
    let made = if over {
        new.persist(&target)
    } else {
        new.persist_noclobber(&target)
    };
    made.map_err(|error| error.error)?;
    File::open(dir)?.sync_all()
}
