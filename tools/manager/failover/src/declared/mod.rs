//! The driver for `[service]`.
//!
//! The steps that can block belong to a [`run`], which has a thread of its own: [`storage`], the
//! carried [`files`], the [`units`], and then the [`checks`]. The main loop sets the service's access
//! to the [`network`], because silencing must wait for none of those steps.
//!
//! A [`Record`] in `run_dir` lists what a run has set up. The next `auto-failover` continues or
//! undoes that run, and the [`gate`] lets units start only while its directories are mounted.

mod checks;
mod counter;
mod exchange;
mod files;
mod gate;
mod inner_mounts;
mod offer;
mod probe;
mod readiness;
mod recovery;
mod run;
mod starts;
mod storage;
mod syncer;
pub mod watchers;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use repl_base::system::step;
use repl_cluster::config::{Config, Node};
use repl_cluster::manager::admin::impairment::Causes;
use repl_cluster::manager::admin::offer::Task as OfferTask;
use repl_cluster::manager::admin::placement::Attachments;
use repl_cluster::manager::admin::service::{Phase, ServiceReport};
use repl_cluster::manager::config::service::ServiceConfig;
use repl_service::audit::watch::Watch;
use repl_service::record::Record;
use repl_service::{Clock, say, units, warn};
use supervisor::{Action, Cleanup, End, Exposure, Moment, ObservedService, Silence};

use super::service::Passed;
use super::wake::Task;
use crate::network::{self, Network, Seen};
use counter::Counting;
pub use counter::count_calls;
use exchange::{Exchange, Order};
use files::Files;
pub use files::is_set_up;
pub use gate::install as update_drop_ins;
pub use gate::run_gate;
use offer::OfferWatch;
use readiness::Readiness;
pub use readiness::{missing_links, obstacles};
use recovery::Continuity;
pub use recovery::hooks::{HOOK_VARIABLE_OF_0_7_0, HOOK_VERB, run_hook};
use run::Run;

/// The declared service on this host.
pub(super) struct DeclaredService {
    config: Config,
    node: Node,
    declared: ServiceConfig,
    storage_digest: u32,
    probe_digest: u32,
    readiness: Readiness,
    audits: Watch,
    files: Arc<Files>,
    offer: OfferWatch,
    counting: Option<Counting>,
    continuity: Continuity,
    network: Network,
    /// The last exposure, and its result.
    exposed: Option<(Exposure, Seen)>,
    current: Option<Current>,
    /// The units that did not work when the last run ended.
    last_faulty_units: BTreeSet<String>,
}

/// A run that has not ended.
struct Current {
    /// The service as it was started. The config file may have changed since.
    declared: ServiceConfig,
    start_epoch: Option<u64>,
    thread: Task,
    exchange: Exchange,
}

impl DeclaredService {
    /// Continues with a service that an earlier `auto-failover` has left. Without one, stops the
    /// units that run on this host's own files.
    pub(super) fn new(
        config: &Config,
        node: &Node,
        declared: &ServiceConfig,
    ) -> Result<Self, String> {
        if !nix::unistd::geteuid().is_root() {
            return Err("[service] needs root for its mounts: run this with sudo".to_owned());
        }
        let mut service = Self {
            config: config.clone(),
            node: node.clone(),
            declared: declared.clone(),
            storage_digest: declared.storage_digest(),
            probe_digest: declared.probe_digest(),
            readiness: Readiness::watch(declared, &node.run_dir)?,
            audits: Watch::start(config, node, declared)?,
            files: Files::start(config, node, declared)?,
            offer: OfferWatch::start(config, node, declared)?,
            network: Network::new(config, node, declared)?,
            counting: declared.calls.clone().map(Counting::start).transpose()?,
            continuity: Continuity::default(),
            exposed: None,
            current: None,
            last_faulty_units: BTreeSet::new(),
        };
        let record = match Record::load(&node.run_dir) {
            // No later attempt could continue with that run, and only the clean-up removes the file.
            Err(error) if error.kind() == std::io::ErrorKind::InvalidData => {
                say(&format!("warning: {error}"));
                None
            }
            loaded => loaded.map_err(|error| error.to_string())?,
        };
        let mut record = record.unwrap_or_else(|| Record::new(declared, None));
        let progress = if record.is_running && !matches!(storage::fault(&record), Ok(Some(_))) {
            say("continuing with the service that runs here");
            record.adopt(declared);
            supervisor::Run::Started
        } else if record.devices.is_empty() {
            supervisor::Run::Stopping
        } else {
            say("removing what the last auto-failover has left of the service");
            supervisor::Run::Abandoned
        };
        service.spawn(record, progress)?;
        Ok(service)
    }

    fn spawn(&mut self, record: Record, progress: supervisor::Run) -> Result<(), String> {
        assert!(self.current.is_none(), "one run at a time");
        let exchange = Exchange::new(progress, storage::claims(&record));
        let (declared, start_epoch) = (record.declared.clone(), record.epoch);
        let run = Run {
            config: self.config.clone(),
            node: self.node.clone(),
            record,
            exchange: exchange.clone(),
            audits: self.audits.clone(),
            files: Arc::clone(&self.files),
            continuity: self.continuity.clone(),
        };
        let thread = Task::spawn("service", move || run.carry_out(progress))?;
        self.current = Some(Current {
            declared,
            start_epoch,
            thread,
            exchange,
        });
        Ok(())
    }

    /// Begins a count. One that `is_awaited` may permit a stop.
    pub(super) fn count_calls(&self, is_awaited: bool) {
        self.counting
            .as_ref()
            .expect("the service can count")
            .begin(is_awaited);
    }

    /// Carries out an action. Fails if a start cannot begin.
    pub(super) fn act(&mut self, action: Action) -> Result<(), String> {
        match (action, &self.current) {
            (Action::Start(epoch), _) => {
                return self.spawn(
                    Record::new(&self.declared, Some(epoch)),
                    supervisor::Run::Starting,
                );
            }
            (Action::Reload(names), _) => {
                if let Err(why) = step::spawn("reload", move || units::reload_each(&names)) {
                    warn(&why);
                }
            }
            (Action::Kill, _) => self.network.kill_units(),
            (Action::Restart(units), Some(current)) => {
                starts::restart(units, &current.exchange, current.thread.thread())
            }
            (
                Action::Stop {
                    kill_at, is_sick, ..
                },
                Some(current),
            ) => current.order(Order::Stop { kill_at, is_sick }),
            (Action::Discard(_), Some(current)) => current.order(Order::Discard),
            (Action::Stop { .. }, None) => {}
            (action, _) => unreachable!("{action:?} does not apply to this [service]"),
        }
        Ok(())
    }

    pub(super) fn observe(&mut self) -> ObservedService {
        if let Some(ended) = self.current.take_if(|current| current.thread.is_finished()) {
            self.last_faulty_units = ended.exchange.lock().faulty_units();
        }
        let mut view = ObservedService {
            has_obstacle: self.readiness.first_obstacle().is_some(),
            can_count: self.declared.calls.is_some(),
            count: self.counting.as_ref().and_then(Counting::result),
            ..ObservedService::default()
        };
        if let Some((exposure, seen)) = &self.exposed {
            view.silence = match &seen.silence {
                Ok(true) => Silence::Confirmed,
                Ok(false) => Silence::Unconfirmed,
                Err(why) => Silence::Failed(why.clone()),
            };
            (view.address_fault, view.link_fault) =
                (seen.addresses.clone().err(), seen.link.clone().err());
            // A run has ended only when nothing of it is on the network (A6).
            if self.current.is_none()
                && (*exposure != Exposure::Absent || seen.silence == Ok(false))
            {
                view.cleanup = Cleanup::Flushes;
            }
        }
        if let Some(current) = &self.current {
            let mut shared = current.exchange.lock();
            if let Some(Ok(calls)) = view.count {
                shared.follow_count(calls);
            }
            (view.run, view.start_epoch) = (shared.progress(), current.start_epoch);
            (view.claims, view.check) = (shared.claims.clone(), shared.check.take());
            view.end = shared.failure.take().map(|how| End {
                how,
                had_started: false,
            });
        }
        view
    }

    /// Adds, renews or ends the service's access to the network.
    pub(super) fn expose(&mut self, exposure: Exposure, lease: Duration) {
        let current = self.current.as_ref();
        let wanted = match exposure {
            Exposure::Absent => network::Exposure::Absent,
            Exposure::Silent(by) => network::Exposure::Silent { by },
            Exposure::Open(until) => network::Exposure::Open {
                until,
                with_addresses: current.is_some_and(|run| run.exchange.lock().needs_addresses),
            },
        };
        let seen = self.network.follow(
            current.map_or(&self.declared, |run| &run.declared),
            wanted,
            lease,
        );
        if let Some(current) = current {
            let before = std::mem::replace(
                &mut current.exchange.lock().addresses,
                seen.addresses.clone(),
            );
            if before != seen.addresses {
                current.thread.thread().unpark();
            }
        }
        if self.exposed.as_ref().is_none_or(|(_, old)| *old != seen) {
            // The state machine has yet to observe this result.
            std::thread::current().unpark();
        }
        self.exposed = Some((exposure, seen));
    }

    /// The next program finds its state in the record, which lacks the restart of a unit.
    pub(super) fn pass(&self) -> Option<Passed> {
        let is_steady = |current: &Current| current.exchange.lock().restarting.is_empty();
        self.current
            .as_ref()
            .is_none_or(is_steady)
            .then_some(Passed::Stopped)
    }

    pub(super) fn follow(&self, answers: &super::peers::Answers, task: Option<OfferTask>) {
        let reports = &answers.reports;
        self.offer.follow(reports, task);
        self.continuity.note_order(answers.orders.stopped);
        for peer in reports.values() {
            self.continuity.note_report(&peer.report, peer.at);
        }
        let stamps = reports
            .iter()
            .filter_map(|(name, peer)| Some((name.clone(), peer.report.files.stamp?)));
        let active = reports
            .iter()
            .find(|(_, peer)| peer.report.phase == Phase::Running);
        self.files
            .follow(stamps.collect(), active.map(|(name, _)| name));
    }

    pub(super) fn links(&self) -> Attachments {
        let links = self.exposed.as_ref().map(|(_, seen)| &seen.other_links);
        links.cloned().unwrap_or_default()
    }

    pub(super) fn add_to(&self, report: &mut ServiceReport) {
        self.continuity.note_report(report, Moment::now());
        let running = self.current.as_ref().filter(|_| report.works());
        let call_store = running.and_then(|run| run.exchange.lock().call_store.clone());
        report.recovers_calls = running
            .filter(|run| servers::recovering_unit(&run.declared.units).is_some())
            .map(|_| matches!(call_store, Some(Ok(_))));
        report.returning_calls = running.and_then(|run| run.exchange.lock().forecast());
        let results = &self.continuity.results;
        results.add_to(&mut report.outages, Moment::now());
        let mut causes = Causes {
            has_recovery_fault: matches!(call_store, Some(Err(_))),
            ..Causes::default()
        };
        if let Some(run) = &self.current {
            let shared = run.exchange.lock();
            causes.is_still_starting = shared.is_still_starting;
            causes.faulty_units = shared.faulty_units();
        }
        if report.failure.is_some() {
            causes.faulty_units.extend(self.last_faulty_units.clone());
        }
        report.causes = Some(causes);
        report.files = self.files.report();
        self.audits.add_to(report);
        let seen = self.exposed.as_ref().map(|(_, seen)| seen);
        report.hardware = seen.map(|seen| seen.hardware.clone()).unwrap_or_default();
        report.storage_digest = Some(self.storage_digest);
        report.probe_digest = Some(self.probe_digest);
        let link = seen.and_then(|seen| seen.link.clone().err());
        report.add((link.map(readiness::no_link)).or_else(|| self.readiness.first_obstacle()));
        report.add(seen.and_then(|seen| seen.impairment.clone()));
        if let Some(run) = &self.current {
            let shared = run.exchange.lock();
            report.add(shared.impairments.clone());
            report.add(shared.watcher_fault.clone());
            report.add(shared.check_fault.clone());
        }
        report.add(call_store.and_then(Result::err));
        report.offer = Some(self.offer.exchange(report));
    }
}

impl Current {
    fn order(&self, order: Order) {
        self.exchange.lock().order = order;
        self.thread.thread().unpark();
    }
}

/// Whether the service runs on this host, and gets the section `new` only at its next start.
pub fn awaits_next_start(node: &Node, new: &ServiceConfig) -> bool {
    matches!(Record::load(&node.run_dir), Ok(Some(run)) if run.needs_start_for(new))
}

/// Returns why the probe of `new` fails, if that section would apply to a service that runs here.
pub fn probe_fault(node: &Node, new: &ServiceConfig) -> Option<String> {
    // A service that may be running must not get an untested probe.
    if let Ok(run) = Record::load(&node.run_dir) {
        run.filter(|run| run.is_running && !run.needs_start_for(new))?;
    }
    match probe::run(new.probe.as_ref()?, &|| false) {
        Ok(supervisor::Probe::Passes) => None,
        Ok(supervisor::Probe::Busy(why) | supervisor::Probe::Silent(why, _)) | Err(why) => {
            Some(why)
        }
    }
}
