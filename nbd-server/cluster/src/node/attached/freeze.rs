//! Finds out whether a file system is frozen. The kernel shows that only by blocking a writer.
//!
//! The writer is a child process, because no signal ends its wait. As a thread it would keep `repld`
//! from exiting or restarting, although the thaw needs `repld`. It removes a name that is too long to
//! exist: the kernel waits for a thaw before it looks at the name, also on a read-only mount. So the
//! probe changes nothing, and causes no I/O.

use std::io;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::host::child;
use crate::host::runner::Runner;

/// With [`HARMLESS_TIME`], a freeze shows within a minute. Each probe costs the start of a process.
const PERIOD: Duration = Duration::from_secs(24);
/// A shorter freeze is that of a snapshot or a backup.
const HARMLESS_TIME: Duration = Duration::from_secs(30);
/// How long a look waits for a new probe, so that none is left over for a restart in place.
const ANSWER_TIME: Duration = Duration::from_millis(200);
/// One more than Linux allows.
const NAME_BYTES: usize = 256;

/// The probe of one file system.
#[derive(Debug, Default)]
pub struct Probe {
    started_at: Option<Instant>,
    /// A child that waits, and since when only a freeze explains that.
    waiting: Option<(Child, Instant)>,
}

impl Probe {
    /// Returns whether the file system of `dir` has been frozen for [`HARMLESS_TIME`]. `is_writing` is
    /// whether its device has a write in flight, for which the probe may wait too.
    pub fn look(
        &mut self,
        dir: &Path,
        is_writing: impl FnOnce() -> bool,
        now: Instant,
    ) -> io::Result<bool> {
        if self.waiting.is_none() && self.started_at.is_none_or(|at| now >= at + PERIOD) {
            let mut command = Command::new("rmdir");
            // With a locale, the error's text would cost dozens of opened files.
            command
                .arg(dir.join("x".repeat(NAME_BYTES)))
                .env("LC_ALL", "C");
            let started = command.stdin(Stdio::null()).stderr(Stdio::null()).spawn();
            let started = started.map_err(|why| io::Error::other(format!("rmdir fails: {why}")))?;
            if !child::exits_within(&started, ANSWER_TIME) {
                leave_unit(started.id());
            }
            (self.started_at, self.waiting) = (Some(now), Some((started, now)));
        }
        let Some((probe, since)) = &mut self.waiting else {
            return Ok(false);
        };
        if probe.try_wait()?.is_some() {
            self.waiting = None;
            return Ok(false);
        } else if is_writing() {
            *since = now;
        }
        Ok(now >= *since + HARMLESS_TIME)
    }
}

/// Moves a probe into a scope of its own. systemd would wait for it at each stop or restart of `repld`.
fn leave_unit(pid: u32) {
    if std::env::var_os("INVOCATION_ID").is_none() {
        return;
    }
    let call = format!(
        "call org.freedesktop.systemd1 /org/freedesktop/systemd1 org.freedesktop.systemd1.Manager \
         StartTransientUnit ssa(sv)a(sa(sv)) replicator-probe-{pid}.scope fail 3 PIDs au 1 {pid} \
         DefaultDependencies b false CollectMode s inactive-or-failed 0"
    );
    let mut busctl = Command::new("busctl");
    // After a failure, only a stop during the freeze is slower.
    let _ = Runner::within(PERIOD).finish(busctl.args(call.split(' ')).stdin(Stdio::null()));
}

impl Drop for Probe {
    fn drop(&mut self) {
        // A lazy unmount leaves the file system frozen.
        if let Some((mut probe, _)) = self.waiting.take() {
            let _ = std::thread::Builder::new().spawn(move || probe.wait());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_wait_without_a_write_in_flight_is_a_freeze() {
        let (dir, start) = (tempfile::tempdir().unwrap(), Instant::now());
        let blocked = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        let mut probe = Probe {
            started_at: Some(start),
            waiting: Some((blocked, start)),
        };
        let at = |seconds| start + Duration::from_secs(seconds);
        for (seconds, is_writing, is_frozen) in [
            (29, false, false),
            (30, false, true),
            (40, true, false),
            (69, false, false),
            (70, false, true),
        ] {
            let found = probe.look(dir.path(), || is_writing, at(seconds)).unwrap();
            assert_eq!(found, is_frozen, "{seconds}");
        }
        probe.waiting.as_mut().unwrap().0.wait().unwrap();
        assert!(!probe.look(dir.path(), || false, at(71)).unwrap());
        assert!(!probe.look(dir.path(), || false, at(72)).unwrap());
        assert_eq!(probe.started_at, Some(at(72)));
        assert_eq!(dir.path().read_dir().unwrap().count(), 0);
    }
}
