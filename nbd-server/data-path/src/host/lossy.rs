//! Reads system files that list names, such as mount tables. A name can contain any bytes, and one
//! name that is not UTF-8 must not make the rest unreadable.

use std::io;
use std::path::Path;

use crate::host::bounded;

/// Reads a file as text, replacing invalid UTF-8 with U+FFFD.
///
/// # Errors
/// Fails if the file cannot be read.
pub fn read(file: impl AsRef<Path>) -> io::Result<String> {
    let bytes = bounded::read(file)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Reads a file of `/proc` as one of the types of `procfs`, whose own readers have no size limit.
pub fn parse<T: procfs::FromRead>(file: impl AsRef<Path>) -> Option<T> {
    T::from_read(read(file).ok()?.as_bytes()).ok()
}
