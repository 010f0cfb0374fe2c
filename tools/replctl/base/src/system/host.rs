//! Facts about this host that several verbs need, with their messages.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::unistd::{AccessFlags, access};

use crate::Failure;

/// Returns the host name, which is the default node name.
pub fn host_name() -> Result<String, Failure> {
    repl_cluster::host::name()
        .map_err(|errno| usage!("cannot read the host name ({errno}): add --node NAME"))
}

/// Returns the message for a `path` that the user may not read. A missing file is another fault.
pub fn denial(path: &Path) -> Option<String> {
    (access(path, AccessFlags::R_OK) == Err(Errno::EACCES)).then(|| {
        let path = path.display();
        format!("permission denied on {path}: run this as root, for example with sudo")
    })
}

#[repr(align(4096))]
struct Page([u8; 4096]);

static PAGE: Page = Page([0; 4096]);

/// Checks that files in `dir` can be written with O_DIRECT.
pub fn probe_direct_io(dir: &Path) -> io::Result<()> {
    let path = dir.join(format!(".direct-io-probe-{}", std::process::id()));
    let result = OpenOptions::new()
        .write(true)
        .create_new(true)
        .custom_flags(OFlag::O_DIRECT.bits())
        .open(&path)
        .and_then(|mut file| file.write_all(&PAGE.0));
    // Report the result of the probe, not of the cleanup.
    let _ = std::fs::remove_file(&path);
    result
}

/// Returns the IP addresses of all interfaces.
pub fn addresses() -> nix::Result<impl Iterator<Item = IpAddr>> {
    Ok(nix::ifaddrs::getifaddrs()?.filter_map(|interface| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(|a| IpAddr::from(a.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|a| a.ip().into()))
    }))
}
