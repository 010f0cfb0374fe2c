//! The state that the main loop shares with the threads of a run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::thread::Thread;
use std::time::{Duration, Instant};

use repl_base::system::mutex::lock;
use repl_cluster::admin::Problem;
use repl_cluster::manager::admin::service::CallShare;
use supervisor::{Check, Claim, Moment, Run};

/// A younger forecast is renewed only for another number of calls, because that reads the store.
const FORECAST_LIFETIME: Duration = Duration::from_secs(1);

/// The main loop's order to a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    Continue,
    /// See [`supervisor::Action::Stop`].
    Stop {
        kill_at: Moment,
        is_sick: bool,
    },
    /// See [`supervisor::Action::Discard`].
    Discard,
}

pub(super) struct Shared {
    // The main loop sets these.
    pub(super) order: Order,
    /// Whether the service has its addresses and the network, or why not.
    pub(super) addresses: Result<(), String>,

    // The run sets these.
    /// The progress before an order to stop.
    pub(super) reached: Run,
    pub(super) needs_addresses: bool,
    pub(super) claims: Vec<Claim>,
    /// The newest check that the main loop has not taken.
    pub(super) check: Option<Check>,
    /// Why the start has failed.
    pub(super) failure: Option<String>,
    /// Why fail2ban may not see the service's logs.
    pub(super) watcher_fault: Option<Problem>,
    /// Why the latest checks have had no result.
    pub(super) check_fault: Option<Problem>,
    /// The faults that the last check has found, and for which nothing is restarted.
    pub(super) impairments: Vec<Problem>,
    /// Whether one of those is a unit whose server answers before the end of its start.
    pub(super) is_still_starting: bool,
    /// The units that did not work at the last check.
    pub(super) failed_check: BTreeSet<String>,
    /// The calls that would return, or why none is stored. `None` without `recover_calls`.
    pub(super) call_store: Option<Result<CallShare, Problem>>,
    /// When the forecast in `call_store` was made. `None` while it is being renewed.
    pub(super) forecast_at: Option<Instant>,
    /// Requests that renewal.
    pub(super) forecaster: Weak<Sender<()>>,
    /// When the probe last passed.
    pub(super) answered_at: Option<Instant>,
    /// The units that a thread is starting, each with the value of `restarts` that names the thread.
    pub(super) restarting: BTreeMap<String, u64>,
    /// Counts the changes of `restarting`. A check that overlaps one is dropped.
    pub(super) restarts: u64,
    /// The units whose last start has failed. systemd shows some of those as merely inactive.
    pub(super) unstarted: BTreeSet<String>,
}

impl Shared {
    /// Has the forecast renewed, unless it says that all of the `calls` just counted would return.
    pub(super) fn follow_count(&mut self, calls: u32) {
        if let Some(Ok(share)) = self.call_store
            && (share.count, share.total) != (calls, calls)
            && self
                .forecast_at
                .is_some_and(|at| share.total != calls || at.elapsed() >= FORECAST_LIFETIME)
            && self
                .forecaster
                .upgrade()
                .is_some_and(|requests| requests.send(()).is_ok())
        {
            self.forecast_at = None;
        }
    }

    pub(super) fn forecast(&self) -> Option<CallShare> {
        self.forecast_at.and(self.call_store.clone()?.ok())
    }

    pub(super) fn faulty_units(&self) -> BTreeSet<String> {
        &self.failed_check | &self.unstarted
    }

    pub(super) fn progress(&self) -> Run {
        if self.order == Order::Continue {
            self.reached
        } else {
            Run::Stopping
        }
    }
}

#[derive(Clone)]
pub(super) struct Exchange {
    shared: Arc<Mutex<Shared>>,
    main_loop: Thread,
}

impl Exchange {
    /// Call this from the main loop.
    pub(super) fn new(reached: Run, claims: Vec<Claim>) -> Self {
        let shared = Shared {
            order: match reached {
                // Units that run on this host's own files need no lease, and get their full time.
                Run::Stopping => Order::Stop {
                    kill_at: Moment(Duration::MAX),
                    is_sick: false,
                },
                _ => Order::Continue,
            },
            addresses: Err("the addresses are not added yet".to_owned()),
            reached,
            needs_addresses: reached == Run::Started,
            claims,
            check: None,
            failure: None,
            watcher_fault: None,
            check_fault: None,
            impairments: Vec::new(),
            is_still_starting: false,
            failed_check: BTreeSet::new(),
            call_store: None,
            forecast_at: None,
            forecaster: Weak::new(),
            answered_at: None,
            restarting: BTreeMap::new(),
            restarts: 0,
            unstarted: BTreeSet::new(),
        };
        Self {
            shared: Arc::new(Mutex::new(shared)),
            main_loop: std::thread::current(),
        }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Shared> {
        lock(&self.shared)
    }

    /// Makes a change, and wakes the main loop.
    pub(super) fn tell(&self, change: impl FnOnce(&mut Shared)) {
        change(&mut self.lock());
        self.main_loop.unpark();
    }

    pub(super) fn order(&self) -> Order {
        self.lock().order
    }

    pub(super) fn is_cancelled(&self) -> bool {
        self.order() != Order::Continue
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forecast_that_the_count_puts_in_doubt_is_withheld_and_renewed_once() {
        for (count, calls, lifetimes, is_renewed) in
            [(1, 1, 1, false), (1, 2, 0, true), (0, 1, 1, true)]
        {
            let (sender, requests) = std::sync::mpsc::channel();
            let (sender, exchange) = (Arc::new(sender), Exchange::new(Run::Started, Vec::new()));
            let mut shared = exchange.lock();
            shared.call_store = Some(Ok(CallShare { count, total: 1 }));
            shared.forecast_at = Some(Instant::now() - FORECAST_LIFETIME * lifetimes);
            shared.forecaster = Arc::downgrade(&sender);
            shared.follow_count(calls);
            shared.follow_count(calls);
            assert_eq!(requests.try_iter().count(), usize::from(is_renewed));
            assert_eq!(shared.forecast().is_none(), is_renewed);
        }
    }
}
