//! Finds and kills the descendants of this process, which has to be a subreaper.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::owner::parent_of;
use nix::errno::Errno;
use nix::sys::signal::{self, Signal};
use nix::sys::wait::{Id, WaitPidFlag, waitid, waitpid};
use nix::unistd::{Pid, getpid};

use super::processes;

/// How long killed processes get to disappear. A process that waits for a device stays longer, but
/// SIGKILL is pending and it runs no more code of its own.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between two searches.
const PAUSE: Duration = Duration::from_millis(2);

/// Lists the descendants, parents first, without the `spared` processes and their descendants.
pub fn list(spared: &[Pid]) -> Vec<Pid> {
    // The search reads all of /proc, which is not needed if there are no children.
    let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
    if waitid(Id::All, flags) == Err(Errno::ECHILD) {
        return Vec::new();
    }
    let me = getpid();
    // The numbers in the /proc of another PID namespace would name unrelated processes.
    if !fs::read_link(processes::dir("self")).is_ok_and(|link| link.as_os_str() == &*me.to_string())
    {
        return Vec::new();
    }
    let mut children = BTreeMap::<Pid, Vec<Pid>>::new();
    for pid in processes::all() {
        if let Some(parent) = parent_of(pid)
            && !spared.contains(&Pid::from_raw(pid))
        {
            let siblings = children.entry(Pid::from_raw(parent)).or_default();
            siblings.push(Pid::from_raw(pid));
        }
    }
    let mut found = children.remove(&me).unwrap_or_default();
    let mut next = 0;
    while let Some(parent) = found.get(next) {
        found.extend(children.remove(parent).unwrap_or_default());
        next += 1;
    }
    found
}

/// Kills the descendants that [`list`] finds, and repeats that until no new one appears.
pub fn kill(spared: &[Pid]) {
    let mut killed = BTreeSet::new();
    let mut last_new = Instant::now();
    loop {
        // Children are reaped only after a search has found them. So a child that forks and exits
        // during a search always causes another search.
        let left = list(spared);
        if left.is_empty() {
            return;
        }
        let mut refused = Vec::new();
        for &pid in &left {
            if signal::kill(pid, Signal::SIGKILL) == Err(Errno::EPERM) {
                refused.push(pid.to_string());
            } else if killed.insert(pid) {
                last_new = Instant::now();
            }
        }
        if last_new.elapsed() >= EXIT_TIMEOUT {
            if !refused.is_empty() {
                let pids = refused.join(" ");
                let text = format!(
                    "cannot kill processes of the service that belong to another user; \
                     they may still run when another host starts the service. Run sudo kill \
                     -KILL {pids}, and run auto-failover as root"
                );
                crate::text::log(crate::text::Priority::Error, &text);
            }
            return;
        }
        sleep(PAUSE);
        for pid in left {
            // This fails for processes that are not children yet.
            let _ = waitpid(pid, Some(WaitPidFlag::WNOHANG));
        }
    }
}
