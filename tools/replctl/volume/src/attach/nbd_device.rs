//! Reads and opens one of the kernel's NBD devices.

use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use repl_cluster::host::bounded;

use super::netlink::Nbd;

/// The beginning of the identifier of each device that a holder has connected.
pub(super) const IDENTIFIER_PREFIX: &str = "replicator:";

/// Returns the path of one of the device's files in sysfs.
pub(super) fn attribute(device: &Path, name: &str) -> PathBuf {
    let block = device.file_name().unwrap_or_default();
    Path::new("/sys/block").join(block).join(name)
}

/// Returns the identifier that the device was connected with, if any.
pub(super) fn identifier(device: &Path) -> Option<String> {
    let text = bounded::text(attribute(device, "backend")).ok()?;
    Some(text.trim_end().to_owned()).filter(|text| !text.is_empty())
}

/// Opens the netlink interface for a device.
pub(super) fn netlink(device: &Path, identifier: Option<String>) -> io::Result<Nbd> {
    let name = device.file_name().and_then(OsStr::to_str).unwrap_or("");
    let index = name.strip_prefix("nbd").and_then(|n| n.parse().ok());
    Nbd::open(index.ok_or(ErrorKind::InvalidInput)?, identifier)
}

/// Returns the pid of the process that attached the device, or `None` if it is not attached. The
/// process may have exited since.
pub(super) fn attaching_pid(device: &Path) -> Option<String> {
    let pid = bounded::text(attribute(device, "pid")).ok()?;
    Some(pid.trim().to_owned())
}
