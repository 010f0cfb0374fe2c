//! Detects with certainty that a process has exited. A `repld` can then answer no more clients, so
//! the other nodes need not wait for its lease to expire.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use repl_cluster::admin::client::Client;
use rustix::process::{Pid, PidfdFlags, pidfd_open};

/// A handle to a process. Unlike a PID, it never comes to refer to a different process.
#[derive(Debug)]
pub struct Process(OwnedFd);

impl Process {
    /// Opens the process that `client` is connected to. An answer received after this call proves
    /// that the handle refers to the right process.
    pub fn of(client: &Client) -> io::Result<Self> {
        Self::open(client.process()?)
    }

    pub(crate) fn open(pid: i32) -> io::Result<Self> {
        let pid = Pid::from_raw(pid).ok_or(io::ErrorKind::NotFound)?;
        Ok(Self(pidfd_open(pid, PidfdFlags::empty())?))
    }

    /// Whether all threads of the process have exited.
    pub fn has_ended(&self) -> bool {
        self.ends_within(Duration::ZERO)
    }

    /// Waits for the exit. A signal can end the wait early.
    pub fn ends_within(&self, limit: Duration) -> bool {
        let limit = PollTimeout::try_from(limit).unwrap_or(PollTimeout::MAX);
        let mut polled = [PollFd::new(self.0.as_fd(), PollFlags::POLLIN)];
        matches!(poll(&mut polled, limit), Ok(1))
    }
}
