//! Waits for a child process within a time limit.

use std::io;
use std::process::{Child, ExitStatus};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, killpg};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use nix::unistd::Pid;

/// The pauses between two looks at a child. They double, so that a quick program costs no delay.
const PAUSE_MIN: Duration = Duration::from_micros(500);
const PAUSE_MAX: Duration = Duration::from_millis(10);

/// Why a wait has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Waited {
    /// The child has exited.
    Exited,
    /// The caller's condition holds.
    Done,
    /// The time limit has passed.
    TimedOut,
}

/// Waits until `is_done` holds, the child exits, or `limit` has passed. Neither kills nor reaps the
/// child, so its id cannot be reused yet.
pub fn wait(child: &Child, limit: Duration, is_done: impl FnMut() -> bool) -> Waited {
    wait_for_all(std::slice::from_ref(child), limit, is_done)
}

/// Like [`wait`], for children that run at the same time. [`Waited::Exited`] means all of them.
pub fn wait_for_all(
    children: &[Child],
    limit: Duration,
    mut is_done: impl FnMut() -> bool,
) -> Waited {
    let (began, mut pause) = (Instant::now(), PAUSE_MIN);
    loop {
        let is_late = began.elapsed() >= limit;
        if is_done() {
            return Waited::Done;
        } else if children.iter().all(has_ended) {
            return Waited::Exited;
        } else if is_late {
            return Waited::TimedOut;
        }
        std::thread::sleep(pause);
        pause = PAUSE_MAX.min(2 * pause);
    }
}

/// Whether the child exits within `limit`. Neither kills nor reaps it.
#[must_use]
pub fn exits_within(child: &Child, limit: Duration) -> bool {
    wait(child, limit, || false) == Waited::Exited
}

/// Returns the child's exit status. Kills the child if it is still running after `limit`, or once
/// `gives_up` holds.
///
/// # Errors
/// Fails if the child cannot be killed or reaped.
pub fn finish(
    child: &mut Child,
    limit: Duration,
    gives_up: impl FnMut() -> bool,
) -> io::Result<ExitStatus> {
    if wait(child, limit, gives_up) != Waited::Exited {
        child.kill()?;
    }
    child.wait()
}

/// Sends a signal to the child's process group.
///
/// The child must not have been reaped, because its id could then belong to another process.
pub fn signal_group(child: &Child, signal: Signal) {
    if let Ok(group) = i32::try_from(child.id()) {
        // An error means that the group has already exited.
        let _ = killpg(Pid::from_raw(group), signal);
    }
}

/// Returns whether the child has exited. Does not reap it, so its id cannot be reused yet.
#[must_use]
pub fn has_ended(child: &Child) -> bool {
    !matches!(peek(child), Some(WaitStatus::StillAlive))
}

/// Returns whether the child has exited with code 0. Does not reap it.
#[must_use]
pub fn has_succeeded(child: &Child) -> bool {
    matches!(peek(child), Some(WaitStatus::Exited(_, 0)))
}

fn peek(child: &Child) -> Option<WaitStatus> {
    let pid = Pid::from_raw(i32::try_from(child.id()).ok()?);
    let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
    waitid(Id::Pid(pid), flags).ok()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn a_child_is_killed_only_if_it_is_late_or_unwanted() {
        let code = |line, limit_ms, gives_up| {
            let mut child = Command::new("sh").args(["-c", line]).spawn().unwrap();
            finish(&mut child, Duration::from_millis(limit_ms), || gives_up)
                .unwrap()
                .code()
        };
        assert_eq!(code("exit 3", 600_000, false), Some(3));
        assert_eq!(code("exec sleep 600", 1, false), None);
        assert_eq!(code("exec sleep 600", 600_000, true), None);
    }

    #[test]
    fn a_wait_for_several_children_lasts_until_the_last_one_has_exited() {
        let start = |line| Command::new("sh").args(["-c", line]).spawn().unwrap();
        let (mut children, long) = (
            ["exit 0", "exit 1", "exec sleep 600"].map(start),
            Duration::from_secs(600),
        );
        let first_two = wait_for_all(&children[..2], long, || false);
        let all = wait_for_all(&children, Duration::ZERO, || false);
        let succeeded = children.each_ref().map(has_succeeded);
        for child in &mut children {
            finish(child, Duration::ZERO, || true).unwrap();
        }
        assert_eq!((first_two, all), (Waited::Exited, Waited::TimedOut));
        assert_eq!(succeeded, [true, false, false]);
    }
}
