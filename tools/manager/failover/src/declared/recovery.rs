//! Decides whether FreeSWITCH's stored calls are still in progress.
//!
//! The volume cannot tell: after a rewind or a restore, it has calls that ended long ago. So a host
//! recovers them only if it has just seen the service work, here or on a peer, and no operator has
//! stopped it since. A rewind and a restore include such a stop. The rule compares no clocks of two hosts.
//!
//! systemd restarts the server too, so the steps themselves are [`hooks`] of its unit.

pub(super) mod follow;
pub(super) mod hooks;
pub(super) mod watch;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use repl_base::system::mutex::lock;
use repl_base::system::paths;
use repl_cluster::host::bounded;
use repl_cluster::manager::admin::placement::Switch;
use repl_cluster::manager::admin::service::ServiceReport;
use repl_cluster::manager::config::service::ServiceConfig;
use repl_service::say;
use serde::{Deserialize, Serialize};
use supervisor::Moment;

/// After a longer silence, the callers have hung up.
const SILENCE_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
struct Seen {
    /// The order of `replctl service stop`.
    stopped: Switch,
    /// When the service last worked on any host, unless that order has changed since.
    worked_at: Option<Moment>,
}

/// The main loop's observations and the runs' results, which they share.
#[derive(Clone, Default)]
pub(super) struct Continuity {
    seen: Arc<Mutex<Seen>>,
    pub(super) results: follow::Results,
}

impl Continuity {
    pub(super) fn note_order(&self, stopped: Switch) {
        let mut seen = lock(&self.seen);
        if seen.stopped != stopped {
            (seen.stopped, seen.worked_at) = (stopped, None);
        }
    }

    /// Takes the report of any host, as it was `at` that time.
    pub(super) fn note_report(&self, report: &ServiceReport, at: Moment) {
        let mut seen = lock(&self.seen);
        if report.works() && !report.is_silenced && !seen.stopped.is_on {
            seen.worked_at = seen.worked_at.max(Some(at));
        }
    }

    fn brief(&self, declared: &ServiceConfig, is_leaving: bool) -> Brief {
        Brief {
            addresses: declared
                .addresses
                .iter()
                .map(|address| address.ip)
                .collect(),
            recovers_calls: declared.recovers_calls,
            worked_at: lock(&self.seen).worked_at,
            is_leaving,
        }
    }

    /// Informs the hooks. `is_leaving` is whether the run is about to stop its units.
    pub(super) fn publish(&self, declared: &ServiceConfig, run_dir: &Path, is_leaving: bool) {
        let file = Brief::path(run_dir);
        let write = || {
            paths::replace(
                &file,
                serde_json::to_vec(&self.brief(declared, is_leaving))?,
            )
        };
        if servers::recovering_unit(&declared.units).is_some()
            && let Err(error) = write()
        {
            say(&format!("warning: cannot write {file:?}: {error}"));
        }
    }

    /// Turns the hooks off, before the unit can see this host's own files again.
    pub(super) fn withdraw(run_dir: &Path) {
        let _ = std::fs::remove_file(Brief::path(run_dir));
        follow::Start::remove(run_dir);
    }
}

/// The file that the hooks read. It exists only during a run, and later versions must accept it.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Brief {
    addresses: Vec<IpAddr>,
    recovers_calls: bool,
    worked_at: Option<Moment>,
    is_leaving: bool,
}

impl Brief {
    fn path(run_dir: &Path) -> PathBuf {
        run_dir.join("freeswitch.json")
    }

    fn load(run_dir: &Path) -> Option<Self> {
        serde_json::from_slice(&bounded::read(Self::path(run_dir)).ok()?).ok()
    }

    fn keeps_calls(&self, now: Moment) -> bool {
        self.recovers_calls
            && self
                .worked_at
                .is_some_and(|at| now.since(at) <= SILENCE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use repl_cluster::manager::admin::service::Phase;

    use super::*;

    #[test]
    fn calls_are_kept_only_soon_after_the_service_has_worked_without_a_stop() {
        let (seen, at) = (Continuity::default(), |s| Moment(Duration::from_secs(s)));
        let declared = ServiceConfig {
            recovers_calls: true,
            ..ServiceConfig::default()
        };
        let keeps = |seconds| seen.brief(&declared, false).keeps_calls(at(seconds));
        let mut working = ServiceReport::default();
        seen.note_report(&working, at(1));
        assert!(!keeps(1), "a host that has just booted has seen no call");
        working.phase = Phase::Running;
        seen.note_report(&working, at(10));
        assert!(
            !seen
                .brief(&ServiceConfig::default(), false)
                .keeps_calls(at(10))
        );
        let (mut silenced, mut down) = (working.clone(), working.clone());
        (silenced.is_silenced, down.trouble) = (true, Some("no answer".into()));
        seen.note_report(&silenced, at(50));
        seen.note_report(&down, at(50));
        seen.note_order(Switch::default());
        assert!(keeps(70) && !keeps(71));

        let stop = Switch::default().set(true, 0);
        seen.note_order(stop);
        seen.note_report(&working, at(11));
        assert!(!keeps(11));
        seen.note_order(stop.set(false, 0));
        seen.note_report(&working, at(12));
        assert!(keeps(12));
        seen.note_order(stop.set(false, 9));
        assert!(!keeps(12), "this host may have missed a stop");
    }
}
