//! Facts about this host that several verbs need, with their messages.

use std::path::Path;

use nix::errno::Errno;
use nix::unistd::{AccessFlags, access};

use crate::Failure;

/// Returns the host name, which is the default node name.
pub(crate) fn host_name() -> Result<String, Failure> {
    nbd_server::internal::host::name().map_err(|errno| {
        Failure::Usage(format!(
            "cannot read the host name ({errno}): add --node NAME"
        ))
    })
}

/// Returns the message for a `path` that the user may not read. A missing file is another fault.
pub(crate) fn denial(path: &Path) -> Option<String> {
    (access(path, AccessFlags::R_OK) == Err(Errno::EACCES)).then(|| {
        let path = path.display();
        format!("permission denied on {path}: run this as root, for example with sudo")
    })
}
