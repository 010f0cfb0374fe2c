//! Runs the service of `[service]`.
//!
//! The steps that can block belong to a [`run`], which has a thread of its own: [`storage`], then
//! the [`units`], and then the [`probe`], whose results [`health`] judges. The addresses of the [`network`] belong
//! to the main loop, because their removal must wait for nothing. The guard process removes them
//! if that loop dies or hangs.
//!
//! A [`record`] in `run_dir` lists what a run has set up. The next `auto-failover` continues or
//! undoes that run, and the [`gate`] lets units start only while its directories are mounted.

mod gate;
mod health;
mod network;
mod probe;
mod readiness;
mod record;
mod run;
mod step;
mod storage;
mod units;

use std::thread::JoinHandle;
use std::time::Duration;

use nbd_server::admin::service::ServiceReport;
use nbd_server::config::{Config, Node};
use nbd_server::internal::config::Declared;

use super::service::Passed;
use super::{Moment, say};
pub(crate) use gate::install as update_drop_ins;
pub(crate) use network::interfaces;
use network::{Exposure, Network};
use readiness::Readiness;
pub(crate) use readiness::obstacles;
use record::Record;
use run::{Entry, Exchange, Run};

/// The node's state, as far as it concerns the service.
#[derive(Debug, Clone, Copy)]
pub(super) struct Situation {
    /// The time by which the addresses must be gone. `None` without a lease or reservation.
    pub(super) until: Option<Moment>,
    /// Whether a failure has no consequence, as in maintenance or while writes are held.
    pub(super) is_excused: bool,
}

/// The declared service on this host.
pub(super) struct DeclaredService {
    config: Config,
    node: Node,
    declared: Declared,
    readiness: Readiness,
    network: Network,
    current: Option<Current>,
}

/// A run that has not ended.
struct Current {
    thread: JoinHandle<()>,
    exchange: Exchange,
    declared: Declared,
    is_silent: bool,
}

impl DeclaredService {
    /// Continues with a service that an earlier `auto-failover` has left intact. Otherwise removes
    /// its remains, and stops units that run on this host's own files.
    pub(super) fn new(config: &Config, node: &Node, declared: &Declared) -> Result<Self, String> {
        if !nix::unistd::geteuid().is_root() {
            return Err("[service] needs root for its mounts: run this with sudo".to_owned());
        }
        network::resist_starvation();
        let mut service = Self {
            network: Network::new(config, node, declared)?,
            config: config.clone(),
            node: node.clone(),
            declared: declared.clone(),
            readiness: Readiness::watch(declared)?,
            current: None,
        };
        let mut record = Record::load(&node.run_dir).unwrap_or_else(|| Record::new(declared));
        if record.is_running && storage::fault(&record).is_none() {
            say("continuing with the service that runs here");
            record.adopt(declared);
            service.spawn(record, Entry::Watch)?;
        } else {
            let had_volumes = !record.devices.is_empty();
            service.spawn(record, Entry::Stop)?;
            if had_volumes {
                say("removing what the last auto-failover has left of the service");
                service.stop(Moment::now());
            }
        }
        Ok(service)
    }

    fn spawn(&mut self, record: Record, entry: Entry) -> Result<(), String> {
        let declared = record.declared.clone();
        let exchange = Exchange::new(entry);
        let run = Run::new(&self.config, &self.node, record, exchange.clone());
        self.current = Some(Current {
            thread: step::spawn("service", move || run.carry_out(entry))?,
            exchange,
            declared,
            is_silent: false,
        });
        Ok(())
    }

    pub(super) fn start(&mut self) -> Result<(), String> {
        assert!(self.is_stopped(), "one run at a time");
        self.spawn(Record::new(&self.declared), Entry::Start)
    }

    pub(super) fn stop(&mut self, kill_at: Moment) {
        if let Some(current) = &self.current {
            current.exchange.lock().stop_by(kill_at);
            current.thread.thread().unpark();
        }
    }

    pub(super) fn kill_at(&mut self, at: Moment) {
        // Units that run on this host's own files need no lease, and get their full time.
        let is_ordered = |current: &Current| current.exchange.lock().kill_at.is_some();
        if self.current.as_ref().is_some_and(is_ordered) {
            self.stop(at);
        }
    }

    pub(super) fn is_wanted(&self) -> bool {
        let current = self.current.as_ref();
        current.is_some_and(|current| current.exchange.lock().is_wanted)
    }

    pub(super) fn has_started(&self) -> bool {
        let current = self.current.as_ref();
        self.is_wanted() && current.is_some_and(|current| current.exchange.lock().has_started)
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.current.is_none()
    }

    /// The next program finds its state in the record, so it only needs a steady moment.
    pub(super) fn pass(&self) -> Option<Passed> {
        (self.is_stopped() || self.has_started()).then_some(Passed::Stopped)
    }

    pub(super) fn add_to(&self, report: &mut ServiceReport) {
        let current = self.current.as_ref();
        report.trouble = current.and_then(|current| current.exchange.lock().trouble.clone());
        report.storage_digest = Some(self.declared.storage_digest());
        report.obstacle = self.readiness.first_obstacle();
    }

    /// Notices the end of a run. Returns a message, once, if the service has failed.
    pub(super) fn look(&mut self, _: Moment) -> Option<String> {
        let current = self.current.as_ref()?;
        let has_ended = current.thread.is_finished() && current.is_silent;
        let failure = current.exchange.lock().failure.take();
        if has_ended {
            self.current = None;
        }
        failure
    }

    /// Adds, renews or removes the addresses, and passes the situation on to the run.
    pub(super) fn follow(&mut self, situation: Situation) {
        let lease = Duration::from_millis(self.config.policy.lease_ms.into());
        let Some(current) = &mut self.current else {
            self.network.follow(&self.declared, Exposure::Absent, lease);
            return;
        };
        let with_addresses = current.exchange.lock().needs_addresses;
        let exposure = match situation.until {
            _ if current.thread.is_finished() => Exposure::Absent,
            Some(until) => Exposure::Open {
                until,
                with_addresses,
            },
            None => Exposure::Silent {
                by: Moment::now().after(lease / 8),
            },
        };
        let seen = self.network.follow(&current.declared, exposure, lease);
        if seen.silence.is_err() {
            self.network.kill_units();
        }
        current.is_silent = seen.silence == Ok(true);
        let result = seen.addresses;
        let mut shared = current.exchange.lock();
        shared.has_lease = situation.until.is_some();
        shared.is_excused = situation.is_excused;
        if shared.addresses != result {
            shared.addresses = result;
            current.thread.thread().unpark();
        }
    }
}

/// Runs the guard or the gate if this process was started as one, and returns its exit code.
pub(super) fn run_helper_if_asked() -> Option<u8> {
    network::run_guard_if_asked().or_else(gate::run_if_asked)
}
