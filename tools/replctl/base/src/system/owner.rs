//! Finds the subreaper of the failover command that a process belongs to.

use repl_cluster::host::lossy;

/// The subreaper's process name. It differs from `replctl`, so `pkill replctl` leaves the
/// subreaper alive to end the service.
pub const SUBREAPER_NAME: &std::ffi::CStr = c"repl-supervisor";

/// The subreaper of a command, as other processes see it.
#[derive(Clone, Copy)]
pub struct Owner(i32);

impl Owner {
    /// Returns the subreaper that this process descends from. Unlike a variable of the
    /// environment, descent survives `sudo` and `env -i`.
    pub fn of_this_process() -> Option<Self> {
        let first = nix::unistd::getppid().as_raw();
        let ancestors = std::iter::successors(Some(first), |pid| parent_of(*pid));
        ancestors.map(Self).find(|owner| owner.runs_its_command())
    }

    pub fn with_pid(pid: i32) -> Self {
        Self(pid)
    }

    pub fn pid(self) -> i32 {
        self.0
    }

    /// Whether the process is a subreaper that has not killed its command yet.
    pub fn runs_its_command(self) -> bool {
        let status = super::processes::read(self.0, "status").unwrap_or_default();
        let field = |key| status.lines().find_map(|line| line.strip_prefix(key));
        field("Name:\t") == SUBREAPER_NAME.to_str().ok()
            && field("State:\t").is_some_and(|state| !state.starts_with('Z'))
    }
}

/// Returns the parent of a process, or `None` if the process is gone.
pub(super) fn parent_of(process: i32) -> Option<i32> {
    // Reading `stat` or `cmdline` can wait for a process that is blocked on an NBD device.
    let status = lossy::read(format!("/proc/{process}/status")).ok()?;
    let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"))?;
    parent.trim().parse().ok()
}
