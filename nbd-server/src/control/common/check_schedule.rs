//! Times the checks whose result changes only with the status, a watched path or the mounts.

use std::io::{self, PipeWriter};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use repl_cluster::host::alarms::alarm;
use repl_cluster::host::path_watch::PathWatch;
use repl_cluster::host::threads::spawn;
use repl_cluster::host::ticks::tick;
use tokio::sync::watch::Receiver;

use super::changes::Changes;

/// The period of a check while nothing changes. A lost event delays a finding this long.
const IDLE_PERIOD: Duration = Duration::from_secs(10);
/// How long a check keeps its own period after a change. An event can precede its effect, and some
/// faults count only after 5 s.
const ALERT_TIME: Duration = Duration::from_secs(8);
/// The least time between two reports of the kernel's events.
const REST: Duration = Duration::from_millis(200);

/// The changes of this host's files and mounts.
#[derive(Debug)]
pub(crate) struct HostWatch {
    /// Each check adds its own paths, from a thread that may block.
    pub(crate) paths: Arc<PathWatch>,
    changes: Changes,
    /// Ends the listener when it is dropped. Without a listener, the checks keep their own periods.
    listener: Option<PipeWriter>,
}

impl HostWatch {
    pub(super) fn start() -> Self {
        let (paths, changes) = (Arc::new(PathWatch::with_mounts()), Changes::default());
        let (watched, announced) = (Arc::downgrade(&paths), changes.clone());
        let listener = io::pipe().and_then(|(ended, owner)| {
            let listen = move || {
                while let Some(paths) = watched.upgrade() {
                    if paths.wait(Duration::from_secs(3600), Some(ended.as_fd())) {
                        announced.announce();
                    }
                    std::thread::sleep(REST);
                }
            };
            spawn("paths", listen).map(|_| owner)
        });
        Self {
            paths,
            changes,
            listener: listener.ok(),
        }
    }

    /// Returns the schedule for a check that needs `period` after a change.
    pub(super) fn check_schedule(&self, status: &Changes, period: Duration) -> CheckSchedule {
        CheckSchedule {
            period,
            idle_period: if self.listener.is_some() {
                IDLE_PERIOD
            } else {
                period
            },
            status: status.subscribe(),
            host: self.changes.subscribe(),
            changed_at: Instant::now(),
        }
    }
}

/// The schedule of one check.
pub(crate) struct CheckSchedule {
    period: Duration,
    idle_period: Duration,
    status: Receiver<u64>,
    host: Receiver<u64>,
    changed_at: Instant,
}

impl CheckSchedule {
    /// Waits until the next look is due. A check that `has_fault` keeps its own period.
    pub(crate) async fn next(&mut self, has_fault: bool) {
        let is_alert = has_fault || self.changed_at.elapsed() < ALERT_TIME;
        let own = tick(self.period);
        tokio::select! {
            biased;
            _ = self.status.changed() => {}
            _ = self.host.changed() => {}
            () = tick(if is_alert { self.period } else { self.idle_period }) => return,
        }
        self.changed_at = Instant::now();
        // The program that makes a change gets time to complete it.
        if is_alert {
            own
        } else {
            alarm(Instant::now() + REST)
        }
        .await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_idle_check_runs_only_after_a_change_or_with_a_fault() {
        let (host, status) = (HostWatch::start(), Changes::default());
        let runs = async |has_fault, limit_ms, change: &dyn Fn()| {
            let mut schedule = host.check_schedule(&status, Duration::from_millis(1));
            schedule.idle_period = Duration::from_secs(1 << 20);
            schedule.changed_at -= ALERT_TIME;
            change();
            tokio::time::timeout(Duration::from_millis(limit_ms), schedule.next(has_fault))
                .await
                .is_ok()
        };
        let file = tempfile::NamedTempFile::new().unwrap();
        host.paths.add_file(file.path());
        assert!(!runs(false, 20, &|| ()).await);
        assert!(runs(true, 30_000, &|| ()).await);
        assert!(runs(false, 30_000, &|| status.announce()).await);
        assert!(runs(false, 30_000, &|| std::fs::remove_file(&file).unwrap()).await);
    }
}
