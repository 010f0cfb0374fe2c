//! Serializes `attach` and `detach` for one device or volume.
//!
//! The lock is an abstract Unix socket address. The kernel releases it when the process exits, and
//! it leaves no file behind.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::path::Path;
use std::thread::sleep;
use std::time::Instant;

use super::PAUSE;

/// An exclusive lock, released when it is dropped.
#[derive(Debug)]
pub(super) struct Lock(#[expect(dead_code, reason = "it is held")] Option<UnixListener>);

impl Lock {
    /// Waits for the lock on `device`. Returns `None` if another process still holds it at `until`.
    pub(super) fn take(device: &Path, until: Instant) -> Option<Self> {
        let name = format!("replctl-attach:{}", device.display());
        // No process can lock a name that is too long for a socket address, so continue unlocked.
        let Ok(address) = SocketAddr::from_abstract_name(name) else {
            return Some(Self(None));
        };
        loop {
            if let Ok(held) = UnixListener::bind_addr(&address) {
                return Some(Self(Some(held)));
            }
            if Instant::now() + PAUSE >= until {
                return None;
            }
            sleep(PAUSE);
        }
    }
}
