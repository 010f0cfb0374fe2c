//! Decides which NBD clients belong to a failover command that was started early (protocol E5, E6).
//!
//! The supervisor of such a command holds a [`Claim`]: a lock on a file in `run_dir` that names the
//! early phase. The supervisor is a subreaper, so every process of the command stays its
//! descendant. `repld` asks the kernel which process connected and which process holds the lock,
//! and follows the parents from the first to the second.
//!
//! The command needs no token and no special socket. The claim ends with its process, and it
//! survives a restart of `repld`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use replicator::view::View;

use crate::handle::Stream;
use crate::lossy;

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
        let mut file = File::create_new(&path)?;
        // repld may run as another user.
        file.set_permissions(fs::Permissions::from_mode(0o644))?;
        write!(file, "{since_ms}")?;
        fcntl(&file, FcntlArg::F_SETLK(&whole_file(libc::F_WRLCK)))?;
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

/// The early phase for which a client's command was started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EarlyStart {
    since_ms: u64,
}

/// The early starts of connections that are being passed to the data thread, by file descriptor.
/// `ToData::Client` is a released type, so it cannot get a field for this.
static IN_TRANSIT: Mutex<BTreeMap<RawFd, EarlyStart>> = Mutex::new(BTreeMap::new());

impl EarlyStart {
    /// Returns the early start that a connection belongs to, or `None` for an ordinary client.
    pub(crate) fn of(stream: &Stream, run_dir: &Path) -> Option<Self> {
        let Stream::Unix(stream) = stream else {
            return None;
        };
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
        descends_from(client, holder).then_some(Self { since_ms })
    }

    /// Records the start of a connection before the control thread sends it to the data thread.
    pub(crate) fn hand_over(start: Option<Self>, stream: &Stream) {
        let Stream::Unix(stream) = stream else { return };
        let mut starts = IN_TRANSIT.lock().unwrap_or_else(PoisonError::into_inner);
        match start {
            Some(start) => starts.insert(stream.as_raw_fd(), start),
            None => starts.remove(&stream.as_raw_fd()),
        };
    }

    /// Takes the start that [`Self::hand_over`] recorded. The data thread checks it again, because
    /// the phase may have ended since the control thread's snapshot.
    pub(crate) fn take_over(stream: &Stream) -> Option<Self> {
        let Stream::Unix(stream) = stream else {
            return None;
        };
        let mut starts = IN_TRANSIT.lock().unwrap_or_else(PoisonError::into_inner);
        starts.remove(&stream.as_raw_fd())
    }

    /// Whether this start's phase is still running or was committed.
    pub(crate) fn is_current(self, view: &View) -> bool {
        view.early
            .is_some_and(|early| early.since.0 / 1_000_000 == self.since_ms)
    }
}

/// Whether a client may open an export. A client of an early start is only served in its own phase
/// and in the term that committed that phase. All other clients need a Primary that serves.
pub(crate) fn may_serve(view: &View, start: Option<EarlyStart>) -> bool {
    match start {
        Some(start) => start.is_current(view) && (view.serves_early() || view.serving),
        None => view.serving,
    }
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
    use std::os::unix::net::UnixStream;

    use replicator::types::Time;
    use replicator::view::EarlyView;

    use super::*;

    #[test]
    fn a_start_is_served_in_its_own_phase_only_and_other_clients_on_a_primary_only() {
        let start = Some(EarlyStart { since_ms: 7 });
        // Columns: the phase and whether it is committed, whether the node serves, whether the
        // early client is served, and whether an ordinary client is served.
        for (early, serving, own, other) in [
            (None, false, false, false),
            (Some((7, false)), false, true, false),
            (Some((7, true)), true, true, true),
            (Some((7, true)), false, false, false),
            (Some((8, false)), false, false, false),
            (Some((8, true)), true, false, true),
            (None, true, false, true),
        ] {
            let early = early.map(|(ms, committed): (u64, bool)| EarlyView {
                since: Time(ms * 1_000_000 + 5),
                committed,
            });
            let view = View {
                early,
                serving,
                ..View::default()
            };
            let served = (may_serve(&view, start), may_serve(&view, None));
            assert_eq!(served, (own, other), "{early:?}, serving: {serving}");
        }
    }

    #[test]
    fn a_connection_does_not_inherit_the_start_of_an_earlier_one_with_its_descriptor() {
        let stream = Stream::Unix(UnixStream::pair().unwrap().0);
        let start = Some(EarlyStart { since_ms: 7 });
        EarlyStart::hand_over(start, &stream);
        assert_eq!(EarlyStart::take_over(&stream), start);
        EarlyStart::hand_over(start, &stream);
        EarlyStart::hand_over(None, &stream);
        assert_eq!(EarlyStart::take_over(&stream), None);
    }
}
