//! Serializes `attach` and `detach` for one device or volume.
//!
//! Each lock is one byte of a file that only root can open. Versions up to 0.3.0 use an abstract
//! Unix socket instead, so that is taken too. Any account can bind such a name, so it counts only
//! while root has it.

use std::fs::File;
use std::io::{self, Read};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use repl_base::system::programs::poll;
use repl_cluster::host::lock_file;
use sha2::{Digest, Sha256};
use socket2::{Domain, SockAddr, Socket, Type};

use super::PAUSE;

const FILE: &str = "/run/replicator-attach.lock";
/// How long an older program may take between binding its socket and listening.
const LISTEN_WAIT: Duration = Duration::from_millis(200);

/// The lock on one name in the file. It lasts while any process has this descriptor.
#[derive(Debug)]
pub(super) struct Byte(pub(super) Option<File>);

impl Byte {
    /// Returns `None` if the lock is held. An account that cannot open the file continues unlocked.
    pub(super) fn try_take(name: &str) -> Option<Self> {
        let Ok(file) = lock_file::open(FILE.as_ref()) else {
            return Some(Self(None));
        };
        // Containers may share /run, and use the same names for different devices.
        let network = std::fs::read_link("/proc/self/ns/net").unwrap_or_default();
        let hash = Sha256::digest(format!("{}{name}", network.display()));
        let byte = libc::flock {
            l_type: libc::F_WRLCK as _,
            l_whence: 0,
            l_start: hash[..7].iter().fold(0, |at, b| at << 8 | i64::from(*b)),
            l_len: 1,
            l_pid: 0,
        };
        fcntl(&file, FcntlArg::F_OFD_SETLK(&byte)).ok()?;
        Some(Self(Some(file)))
    }
}

/// An exclusive lock, released when it is dropped.
#[derive(Debug)]
pub(super) struct Lock {
    _socket: Option<UnixListener>,
    _byte: Byte,
}

impl Lock {
    /// Waits for the lock on `device`. Returns `None` if another process still holds it at `until`.
    pub(super) fn take(device: &Path, until: Instant) -> Option<Self> {
        let name = format!("replctl-attach:{}", device.display());
        let pause = || (Instant::now() + PAUSE < until).then(|| sleep(PAUSE));
        let _byte = loop {
            match Byte::try_take(&name) {
                Some(byte) => break byte,
                None => pause()?,
            }
        };
        let _socket = loop {
            match poll(LISTEN_WAIT, LISTEN_WAIT / 20, || bind(&name), Result::is_ok) {
                Ok(Holder::Me(socket)) => break Some(socket),
                Ok(Holder::Irrelevant) | Err(_) => break None,
                // The holder accepts no connection, so further ones would fill its queue.
                Ok(Holder::Older(mut connection)) => {
                    let is_open = |error: io::Error| error.kind() == io::ErrorKind::WouldBlock;
                    pause()?;
                    while connection.read(&mut [0]).is_err_and(is_open) {
                        pause()?;
                    }
                }
            }
        };
        Some(Self { _socket, _byte })
    }
}

/// The process that has an abstract socket.
enum Holder {
    Me(UnixListener),
    /// An older `replctl`. The connection breaks when it releases the lock.
    Older(Socket),
    /// Another account has the name, or it is too long for any process.
    Irrelevant,
}

fn bind(name: &str) -> io::Result<Holder> {
    let Ok(address) = SocketAddr::from_abstract_name(name) else {
        return Ok(Holder::Irrelevant);
    };
    if let Ok(socket) = UnixListener::bind_addr(&address) {
        return Ok(Holder::Me(socket));
    }
    let connection = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    connection.set_nonblocking(true)?;
    connection.connect(&SockAddr::unix(format!("\0{name}"))?)?;
    let holder = getsockopt(&connection, PeerCredentials)?.uid();
    Ok(
        match [0, nix::unistd::geteuid().as_raw()].contains(&holder) {
            true => Holder::Older(connection),
            false => Holder::Irrelevant,
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_and_new_programs_exclude_each_other() {
        let dir = tempfile::tempdir().unwrap();
        let name = format!("replctl-attach:{}", dir.path().display());
        let old = || UnixListener::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap());
        let held = old().unwrap();
        assert!(Lock::take(dir.path(), Instant::now() + 3 * PAUSE).is_none());
        let new = std::thread::scope(|scope| {
            let until = Instant::now() + Duration::from_secs(60);
            let device = dir.path();
            let waiting = scope.spawn(move || Lock::take(device, until));
            // The first connection is that of the attempt above.
            let _connections = [held.accept().unwrap(), held.accept().unwrap()];
            drop((held, _connections));
            waiting.join().unwrap()
        });
        assert!(new.is_some() && old().is_err());
    }
}
