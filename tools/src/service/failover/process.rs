//! Detects with certainty that the `repld` process has exited. It can then answer no more clients,
//! so the other nodes need not wait for its lease to expire.

use std::io;
use std::os::fd::{AsFd, OwnedFd};

use nbd_server::admin::client::Client;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use rustix::process::{Pid, PidfdFlags, pidfd_open};

/// A handle to a process. Unlike a PID, it never comes to refer to a different process.
#[derive(Debug)]
pub(super) struct Process(OwnedFd);

impl Process {
    /// Opens the process that `client` is connected to. An answer received after this call proves
    /// that the handle refers to the right process.
    pub(super) fn of(client: &Client) -> io::Result<Self> {
        let pid = Pid::from_raw(client.process()?).ok_or(io::ErrorKind::NotFound)?;
        Ok(Self(pidfd_open(pid, PidfdFlags::empty())?))
    }

    /// Whether all threads of the process have exited.
    pub(super) fn has_ended(&self) -> bool {
        let mut polled = [PollFd::new(self.0.as_fd(), PollFlags::POLLIN)];
        matches!(poll(&mut polled, PollTimeout::ZERO), Ok(1))
    }
}
