//! Decides which NBD clients belong to a failover command that was started early (protocol E5, E6).
//!
//! The supervisor of such a command holds a [`Claim`]: a lock on a file in `run_dir` that names the
//! early phase. The supervisor is a subreaper, so every process of the command stays its
//! descendant. `repld` asks the kernel which process connected and which process holds the lock,
//! and follows the parents from the first to the second.
//!
//! The command needs no token and no special socket. The claim ends with its process, and it
//! survives a restart of `repld`.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::Path;

use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};

use crate::host::lossy;

/// The name of the locked file in `run_dir`.
const CLAIM_FILE: &str = "early-start";
/// The maximum length of that file's text: a `u64` in decimal.
const CLAIM_BYTES_MAX: u64 = 20;
/// The maximum number of parent links that are followed from a client to the supervisor.
const STEPS_MAX: usize = 1024;

/// Marks this process and its descendants as the clients of one early phase, until it is dropped.
#[derive(Debug)]
pub struct Claim(#[expect(dead_code, reason = "closing the file releases the lock")] File);

impl Claim {
    /// Claims the phase that the status of the node in `run_dir` reports as `early.since_ms`.
    ///
    /// # Errors
    /// Fails if the file cannot be created or locked.
    pub fn take(run_dir: &Path, since_ms: u64) -> io::Result<Self> {
        let path = run_dir.join(CLAIM_FILE);
        // Each claim has a new file, so a lock never covers the text of another claim.
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let mut options = File::options();
        let mut file = options
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path)?;
        write!(file, "{since_ms}")?;
        fcntl(&file, FcntlArg::F_SETLK(&whole_file(libc::F_WRLCK)))?;
        // repld may run as another user. Before the lock, any reader could have taken it.
        file.set_permissions(fs::Permissions::from_mode(0o644))?;
        Ok(Self(file))
    }
}

fn whole_file(kind: libc::c_int) -> libc::flock {
    libc::flock {
        l_type: libc::c_short::try_from(kind).expect("lock types are small numbers"),
        l_whence: 0,
        l_start: 0,
        l_len: 0,
        l_pid: 0,
    }
}

/// Returns the phase that the client at the other end belongs to, as `early.since_ms` of the
/// status. Returns `None` for an ordinary client.
pub fn phase_of(stream: &UnixStream, run_dir: &Path) -> Option<u64> {
    let file = File::options()
        .read(true)
        .custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK)
        .open(run_dir.join(CLAIM_FILE))
        .ok()?;
    let mut lock = whole_file(libc::F_RDLCK);
    fcntl(&file, FcntlArg::F_GETLK(&mut lock)).ok()?;
    // The holder is 0 if there is no lock, or if its process is outside this PID namespace.
    let holder = Some(lock.l_pid).filter(|pid| *pid > 0)?;
    let mut text = String::new();
    file.take(CLAIM_BYTES_MAX).read_to_string(&mut text).ok()?;
    let since_ms = text.parse().ok()?;
    let client = getsockopt(stream, PeerCredentials).ok()?.pid();
    descends_from(client, holder).then_some(since_ms)
}

/// Whether `process` is `ancestor` or one of its descendants.
fn descends_from(process: i32, ancestor: i32) -> bool {
    let mut current = process;
    for _ in 0..STEPS_MAX {
        if current == ancestor {
            return true;
        }
        current = match parent_of(current) {
            Some(0) => return false,
            Some(parent) => parent,
            None if current == process => return false,
            // A parent exited during the walk, and its children have a new parent now.
            None => process,
        };
    }
    false
}

/// Returns the parent of a process, or `None` if the process is gone.
#[must_use]
pub fn parent_of(process: i32) -> Option<i32> {
    // Reading `stat` or `cmdline` can wait for a process that is blocked on an NBD device.
    let status = lossy::read(format!("/proc/{process}/status")).ok()?;
    let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"))?;
    parent.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_descends_from_itself_and_its_parent_but_not_from_its_child() {
        let mut child = std::process::Command::new("true").spawn().unwrap();
        let (own, other) = (std::process::id().cast_signed(), child.id().cast_signed());
        let found = [(own, own), (other, own), (own, other), (i32::MAX, own)];
        let found = found.map(|(process, ancestor)| descends_from(process, ancestor));
        child.wait().unwrap();
        assert_eq!(found, [true, true, false, false]);
    }

    #[test]
    fn a_claim_replaces_the_earlier_one_and_names_no_phase_without_its_lock() {
        let dir = tempfile::tempdir().unwrap();
        for since_ms in [1234, 7] {
            drop(Claim::take(dir.path(), since_ms).unwrap());
        }
        assert_eq!(fs::read(dir.path().join(CLAIM_FILE)).unwrap(), b"7");
        let (client, _server) = UnixStream::pair().unwrap();
        assert_eq!(phase_of(&client, dir.path()), None);
    }
}
