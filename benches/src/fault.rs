//! Injects a fault into a node during a job: the node hangs, is slow, or has a slow disk.

use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::error::{BenchError, io_error};

/// A fault of one node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// The process is stopped.
    Hangs,
    /// The process runs a tenth of the time, as on an overloaded host.
    Slow,
    /// The node's disk writes are limited to the rate of an old hard disk.
    Throttled,
}

/// A slow node alternates between running and being stopped for these durations.
const RUN_TIME: Duration = Duration::from_millis(10);
const STOP_TIME: Duration = Duration::from_millis(90);

/// The writes per second of a throttled disk.
const DISK_WRITES: u32 = 100;

/// A fault that lasts until this value is dropped.
#[derive(Debug)]
pub struct InjectedFault {
    pid: Pid,
    /// For a slow node, the thread that stops and continues it. Dropping the sender ends the
    /// thread.
    turns: Option<(Sender<()>, JoinHandle<()>)>,
    /// For a throttled node, its control group.
    throttle: Option<Throttle>,
}

impl InjectedFault {
    /// Injects the fault into process `pid`. `device` is the disk that it writes to, such as
    /// "254:0".
    ///
    /// # Errors
    /// Fails if the process cannot be signalled, or this machine cannot throttle the disk.
    pub fn new(fault: Fault, pid: u32, device: Option<&str>) -> Result<Self, BenchError> {
        let pid = Pid::from_raw(pid.cast_signed());
        let mut injected = Self {
            pid,
            turns: None,
            throttle: None,
        };
        match fault {
            Fault::Hangs => signal(pid, Signal::SIGSTOP)?,
            Fault::Slow => {
                signal(pid, Signal::SIGSTOP)?;
                let (end, ended) = channel::<()>();
                let should_continue =
                    move |pause| ended.recv_timeout(pause) == Err(RecvTimeoutError::Timeout);
                let turns = std::thread::spawn(move || {
                    while should_continue(STOP_TIME) && signal(pid, Signal::SIGCONT).is_ok() {
                        if !should_continue(RUN_TIME) || signal(pid, Signal::SIGSTOP).is_err() {
                            break;
                        }
                    }
                });
                injected.turns = Some((end, turns));
            }
            Fault::Throttled => {
                let device =
                    device.ok_or_else(|| unusable("this is no disk that can be throttled"))?;
                injected.throttle = Some(Throttle::new(pid, device)?);
            }
        }
        Ok(injected)
    }
}

impl Drop for InjectedFault {
    fn drop(&mut self) {
        if let Some((end, turns)) = self.turns.take() {
            drop(end);
            // The thread does not panic.
            let _ = turns.join();
        }
        // The process may have exited already.
        let _ = kill(self.pid, Signal::SIGCONT);
    }
}

fn signal(pid: Pid, signal: Signal) -> Result<(), BenchError> {
    kill(pid, signal).map_err(|errno| BenchError::Os {
        what: "can not stop a node for a while",
        source: errno.into(),
    })
}

fn unusable(why: &str) -> BenchError {
    BenchError::Unusable(why.to_owned())
}

/// A control group that limits the disk writes of one process. Works with cgroup v1 and v2.
#[derive(Debug)]
struct Throttle {
    group: PathBuf,
    pid: Pid,
    /// The file that holds the limit, and the text that removes the limit.
    limit: PathBuf,
    none: String,
}

impl Throttle {
    fn new(pid: Pid, device: &str) -> Result<Self, BenchError> {
        let root = Path::new("/sys/fs/cgroup");
        let (parent, file, key, none) = if root.join("cgroup.controllers").exists() {
            (root.to_owned(), "io.max", "wiops=", "max")
        } else {
            let parent = root.join("blkio");
            (parent, "blkio.throttle.write_iops_device", "", "0")
        };
        let group = parent.join(format!("side-by-side-{pid}"));
        std::fs::create_dir(&group)
            .map_err(|error| unusable(&format!("no control group for disks: {error}")))?;
        let throttle = Self {
            pid,
            limit: group.join(file),
            none: format!("{device} {key}{none}"),
            group,
        };
        let limit = format!("{device} {key}{DISK_WRITES}");
        std::fs::write(&throttle.limit, limit)
            .map_err(|error| unusable(&format!("disk writes can not be limited: {error}")))?;
        let members = throttle.group.join("cgroup.procs");
        std::fs::write(&members, pid.to_string())
            .map_err(|source| io_error("write", &members, source))?;
        Ok(throttle)
    }
}

impl Drop for Throttle {
    fn drop(&mut self) {
        // Removing the limit releases the queued writes. The group must be empty before it can be
        // deleted.
        let _ = std::fs::write(&self.limit, &self.none);
        if let Some(parent) = self.group.parent() {
            let _ = std::fs::write(parent.join("cgroup.procs"), self.pid.to_string());
        }
        let _ = std::fs::remove_dir(&self.group);
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn a_process_resumes_when_its_fault_is_dropped() {
        let mut child = Command::new("sleep").arg("60").spawn().unwrap();
        let stat = format!("/proc/{}/stat", child.id());
        let is_stopped = || std::fs::read_to_string(&stat).unwrap().contains(") T ");
        for fault in [Fault::Hangs, Fault::Slow] {
            let injected = InjectedFault::new(fault, child.id(), None).unwrap();
            std::thread::sleep(STOP_TIME + RUN_TIME);
            drop(injected);
            assert!(!is_stopped(), "{fault:?}");
        }
        child.kill().unwrap();
        child.wait().unwrap();
    }
}
