//! Lets the service reach other hosts exactly as long as the main loop allows it.
//!
//! The main loop only writes a deadline into the [`filter`] and sends it to the [`silencer`]. The
//! [`worker`] thread makes the calls that can wait for a lock of the kernel: it attaches the filter
//! to the control [`groups`] of the units and their members, and keeps the [`addresses`].
//! The worker sleeps until the goal changes, or the kernel reports [`changes`].

mod addresses;
pub mod announce;
mod changes;
pub mod interfaces;
mod silencer;
pub mod source;
mod strays;
mod worker;

use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, LazyLock, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use repl_base::system::mutex::lock;
use repl_base::system::step;
use repl_base::text::{self, Priority};
use repl_cluster::admin::Problem;
use repl_cluster::admin::hardware::HardwareAddress;
use repl_cluster::config::{Config, Node};
use repl_cluster::manager::admin::placement::Attachments;
use repl_cluster::manager::config::service::ServiceConfig;
use repl_service::filter::Filter;
use repl_service::{Clock, groups, processes};
use supervisor::Moment;

use changes::Changes;
pub use silencer::run_silencer;
use silencer::{Order, Silencer, Stage};
use worker::Worker;

/// The most lines that wait for a blocked log.
const LOG_LINES_MAX: usize = 64;

/// How far the service may use the network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Exposure {
    /// This host has no run. The sockets of the last run stay silent for good.
    Absent,
    /// The service may reach other hosts, and is silenced at `until`.
    Open { until: Moment, with_addresses: bool },
    /// The addresses go, and packets are dropped. Failing that, the silencer kills the units at `by`.
    Silent { by: Moment },
}

impl Exposure {
    /// Applies a deadline that has passed.
    fn at(self, now: Moment) -> Self {
        match self {
            Self::Open { until, .. } if until <= now => Self::Silent { by: until },
            other => other,
        }
    }

    /// Whether the two differ at most in their deadlines.
    fn is_like(self, other: Self) -> bool {
        std::mem::discriminant(&self) == std::mem::discriminant(&other)
            && self.has_addresses() == other.has_addresses()
    }

    fn has_addresses(self) -> bool {
        matches!(self, Self::Open { with_addresses, .. } if with_addresses)
    }
}

/// How far the latest [`Exposure`] is in force.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Seen {
    /// Whether the addresses are gone and the filter is confirmed, or why silencing has failed.
    pub(super) silence: Result<bool, String>,
    /// Succeeds if the silencer runs, the filter is open, and the phones' addresses are on this host.
    pub(super) addresses: Result<(), String>,
    /// Succeeds if each of the phones' addresses has an interface with a carrier.
    pub(super) link: Result<(), String>,
    /// That result for each other network.
    pub(super) other_links: Attachments,
    /// A fault that does not stop the service, with its remedy.
    pub(super) impairment: Option<Problem>,
    /// See [`interfaces::hardware`].
    pub(super) hardware: Vec<HardwareAddress>,
}

fn not_added() -> Result<(), String> {
    Err("the addresses are not added yet".to_owned())
}

/// What the main loop asks of the worker.
#[derive(Clone)]
struct Goal {
    declared: Arc<ServiceConfig>,
    exposure: Exposure,
    lease: Duration,
    is_guarded: bool,
    /// Grows with each change that outdates the worker's findings. It is 0 until the first goal.
    version: u64,
    /// The number of runs that have ended. The worker may never see the gap between two runs.
    ended_runs: u64,
}

/// The state that the main loop and the worker share. Neither blocks while it holds the lock.
struct Shared {
    goal: Goal,
    is_ending: bool,
    seen: Seen,
    /// The filter of the current run.
    filter: Option<Arc<Filter>>,
    /// The units that belong to the listed ones.
    members: Vec<String>,
}

impl Shared {
    /// Gives the filter the goal's deadline.
    fn set_filter(&self) -> Result<(), String> {
        match (&self.filter, self.goal.exposure) {
            (Some(filter), Exposure::Open { until, .. }) => filter.open_until(until),
            (Some(filter), _) => filter.close(),
            (None, _) => Ok(()),
        }
    }

    fn units(&self) -> Vec<String> {
        [&self.goal.declared.units[..], &self.members].concat()
    }
}

/// Gives the current exposure to a thread that may have slept through the deadline.
#[derive(Clone)]
struct Permit(Arc<Mutex<Shared>>);

impl Permit {
    fn exposure(&self) -> Exposure {
        lock(&self.0).goal.exposure.at(Moment::now())
    }
}

/// The network of the service on this host, for the whole life of `auto-failover`.
pub(super) struct Network {
    shared: Arc<Mutex<Shared>>,
    /// `None` only during the drop.
    worker: Option<JoinHandle<()>>,
    silencer: Silencer,
}

impl Network {
    /// Changes nothing that an earlier process has left. The calling thread is unparked whenever
    /// [`Self::follow`] has a new result, or the silencer needs an order.
    pub(super) fn new(
        config: &Config,
        node: &Node,
        declared: &ServiceConfig,
    ) -> Result<Self, String> {
        let changes =
            Changes::open().map_err(|error| format!("cannot watch the interfaces: {error}"))?;
        let shared = Arc::new(Mutex::new(Shared {
            goal: Goal {
                declared: Arc::new(declared.clone()),
                exposure: Exposure::Absent,
                lease: Duration::from_millis(config.policy.lease_ms.into()),
                is_guarded: false,
                version: 0,
                ended_runs: 0,
            },
            is_ending: false,
            seen: Seen {
                silence: Ok(false),
                addresses: not_added(),
                link: interfaces::check_links(&declared.phone_addresses(), declared),
                other_links: interfaces::other_links(declared),
                impairment: None,
                hardware: interfaces::hardware(declared),
            },
            filter: Filter::find(&node.run_dir).map(Arc::new),
            members: Vec::new(),
        }));
        let (silencer, watched) = (Silencer::new(node)?, Arc::downgrade(&changes));
        let worker = Worker::new(node, Arc::clone(&shared), changes);
        let worker = step::spawn("network", move || worker.run())?;
        let thread = worker.thread().clone();
        step::spawn("links", move || Changes::listen(&watched, &thread))?;
        Ok(Self {
            silencer,
            worker: Some(worker),
            shared,
        })
    }

    /// Applies `exposure` to the service. Call this in each turn, and about once a second or more
    /// often while the service runs. It never blocks.
    pub(super) fn follow(
        &mut self,
        declared: &ServiceConfig,
        exposure: Exposure,
        lease: Duration,
    ) -> Seen {
        let mut shared = lock(&self.shared);
        let now = Moment::now();
        let (exposure, goal) = (exposure.at(now), &mut shared.goal);
        // After a pause of this process, the silencer or the worker may have silenced the service.
        let is_unchanged =
            exposure.is_like(goal.exposure) && exposure.is_like(goal.exposure.at(now));
        let is_new = goal.version == 0 || !is_unchanged || *goal.declared != *declared;
        (goal.exposure, goal.lease) = (exposure, lease);
        if is_new {
            goal.version += 1;
            goal.ended_runs += u64::from(exposure == Exposure::Absent);
            goal.declared = Arc::new(declared.clone());
            (shared.seen.silence, shared.seen.addresses) = (Ok(false), not_added());
        }
        let (set, mut seen) = (shared.set_filter(), shared.seen.clone());
        if let Exposure::Open { .. } = exposure {
            (seen.silence, seen.addresses) = (Ok(false), set.and(seen.addresses));
        } else {
            seen.silence = set.and(seen.silence);
        }
        let is_silent = seen.silence == Ok(true);
        let mut order = |stage, until| {
            self.silencer
                .order(Order::new(&shared, stage, until), lease)
        };
        let guarded = match exposure {
            Exposure::Open { until, .. } => order(Stage::Open, until),
            Exposure::Silent { by } if is_silent => order(Stage::Silent, by),
            Exposure::Silent { by } => order(Stage::Silencing, by),
            Exposure::Absent => {
                (shared.filter, shared.members) = (None, Vec::new());
                if seen.silence != Ok(false) {
                    self.silencer.release();
                }
                not_added()
            }
        };
        let was_guarded = std::mem::replace(&mut shared.goal.is_guarded, guarded.is_ok());
        drop(shared);
        if (is_new || was_guarded != guarded.is_ok())
            && let Some(worker) = &self.worker
        {
            worker.thread().unpark();
        }
        seen.addresses = guarded.and(seen.addresses);
        seen
    }

    /// Sends SIGKILL to all processes of the units, without the help of systemd.
    pub(super) fn kill_units(&mut self) {
        let units = lock(&self.shared).units();
        if let Err(why) = processes::kill(&units) {
            log_fault(why);
        }
    }
}

impl Drop for Network {
    /// Waits until the worker has carried out the last goal.
    fn drop(&mut self) {
        lock(&self.shared).is_ending = true;
        if let Some(worker) = self.worker.take() {
            worker.thread().unpark();
            let _ = worker.join();
        }
        let goal = &lock(&self.shared).goal;
        if goal.version > 0 && goal.exposure == Exposure::Absent {
            self.silencer.release();
        }
    }
}

/// The queue of [`log`]. Its first use starts the thread that prints it.
static LINES: LazyLock<SyncSender<(Priority, String)>> = LazyLock::new(|| {
    let (sender, lines) = sync_channel(LOG_LINES_MAX);
    let print = |(priority, line): (_, String)| text::log(priority, &line);
    let _ = step::spawn("log", move || lines.iter().for_each(print));
    sender
});

/// Logs a line from another thread, because a full log must not delay the silence.
fn log(line: String) {
    let _ = LINES.try_send((Priority::Info, line));
}

/// Like [`log`], for a line that is a warning in systemd's journal.
fn log_fault(line: String) {
    let _ = LINES.try_send((Priority::Warning, line));
}

/// Attaches the filter to the units. Fails if one of their processes runs without it.
fn cover(filter: Result<&Filter, &str>, units: &[String]) -> Result<(), String> {
    let mut result = Ok(());
    for group in processes::groups_of(units)? {
        let attached = filter.map_err(str::to_owned).and_then(|filter| {
            // A unit that restarts just now replaces its group.
            let attached = filter.attach(&group).or_else(|_| filter.attach(&group));
            attached.map_err(|error| format!("cannot filter {}: {error}", group.display()))
        });
        if attached.is_err() && groups::is_populated(&group) {
            result = attached;
        }
    }
    result
}
