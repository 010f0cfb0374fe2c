//! Controls a child process that leads its own process group.

use std::process::Child;

use nix::sys::signal::{Signal, killpg};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use nix::unistd::Pid;

/// Sends a signal to the child's process group.
///
/// The child must not have been reaped, because its id could then belong to another process.
pub(crate) fn signal(child: &Child, signal: Signal) {
    if let Ok(group) = i32::try_from(child.id()) {
        // An error means that the group has already exited.
        let _ = killpg(Pid::from_raw(group), signal);
    }
}

/// Returns whether the child has exited. Does not reap it, so its id cannot be reused yet.
pub(crate) fn has_ended(child: &Child) -> bool {
    let Ok(pid) = i32::try_from(child.id()) else {
        return true;
    };
    let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
    !matches!(
        waitid(Id::Pid(Pid::from_raw(pid)), flags),
        Ok(WaitStatus::StillAlive)
    )
}
