//! The thread that brings the addresses and the filter's attachments in line with the goal.
//!
//! A full pass follows each change of the inputs or the host. Otherwise the thread only renews the
//! addresses.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::thread::{Thread, park_timeout};
use std::time::{Duration, Instant};

use data_path::reactor::priority;
use repl_cluster::admin::Problem;
use repl_cluster::config::Node;
use repl_cluster::manager::admin::impairment::impaired;
use repl_service::filter::Filter;
use repl_service::view::units::Watch;

use super::addresses::{self, Addresses};
use super::changes::Changes;
use super::source::{self, Source};
use super::strays::Strays;
use super::{Exposure, Goal, Permit, Seen, Shared, interfaces, lock, log_fault, not_added};

/// The pause between two passes while nothing changes. A lost event delays a pass this long.
const IDLE_PAUSE: Duration = Duration::from_secs(30);
/// The pause after a pass that has found a fault.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

pub(super) struct Worker {
    shared: Arc<Mutex<Shared>>,
    changes: Arc<Changes>,
    main_loop: Thread,
    run_dir: PathBuf,
    ended_runs: u64,
    run: Option<Run>,
    strays: Strays,
    source: Source,
    /// The result of the last attempt to create a filter.
    support: Result<(), String>,
}

/// The worker's state for one run of the service.
struct Run {
    units: Watch,
    addresses: Addresses,
}

/// The values of other threads that a pass depends on.
#[derive(PartialEq)]
struct Inputs {
    version: u64,
    lease: Duration,
    is_guarded: bool,
    members: Option<Vec<String>>,
    conflict: Option<Problem>,
}

impl Worker {
    /// Call this from the main loop.
    pub(super) fn new(node: &Node, shared: Arc<Mutex<Shared>>, changes: Arc<Changes>) -> Self {
        Self {
            changes,
            shared,
            main_loop: std::thread::current(),
            run_dir: node.run_dir.clone(),
            ended_runs: 0,
            run: None,
            strays: Strays::new(node.addresses().map(|own| own.ip()).collect()),
            source: Source::new(&node.run_dir),
            support: Filter::create(&node.run_dir, None).map(drop),
        }
    }

    pub(super) fn run(mut self) {
        priority::raise_thread();
        let (mut last_inputs, mut pass_at) = (None, Instant::now());
        loop {
            let (goal, is_ending) = {
                let shared = lock(&self.shared);
                (shared.goal.clone(), shared.is_ending)
            };
            let inputs = Some(self.inputs(&goal));
            let is_due = self.changes.take() || inputs != last_inputs || Instant::now() >= pass_at;
            if is_due || is_ending || !self.renew() {
                (last_inputs, pass_at) = (inputs, self.pass(&goal));
            }
            if is_ending {
                return;
            }
            let pause = pass_at.saturating_duration_since(Instant::now());
            park_timeout(if self.run.is_some() {
                pause.min(addresses::RENEWAL)
            } else {
                pause
            });
        }
    }

    fn inputs(&self, goal: &Goal) -> Inputs {
        Inputs {
            version: goal.version,
            lease: goal.lease,
            is_guarded: goal.is_guarded,
            members: self
                .run
                .as_ref()
                .map(|run| run.units.current().members().to_vec()),
            conflict: self.run.as_ref().and_then(|run| run.addresses.conflict()),
        }
    }

    fn renew(&mut self) -> bool {
        let permit = Permit(Arc::clone(&self.shared));
        self.run
            .as_mut()
            .is_none_or(|run| run.addresses.renew(&permit))
    }

    /// Returns the time of the next pass.
    fn pass(&mut self, goal: &Goal) -> Instant {
        let mut has_fault = false;
        if goal.version > 0 {
            let seen = self.pursue(goal);
            has_fault = seen.silence.is_err()
                || seen.link.is_err()
                || seen.impairment.is_some()
                || (goal.exposure.has_addresses()
                    && (seen.addresses.is_err() || self.source.has_failed()));
            self.publish(goal, seen);
        }
        Instant::now() + if has_fault { RETRY_PAUSE } else { IDLE_PAUSE }
    }

    fn publish(&self, goal: &Goal, seen: Seen) {
        let mut shared = lock(&self.shared);
        if shared.goal.version != goal.version || shared.seen == seen {
            return;
        }
        if let Some(why) = &seen.impairment
            && seen.impairment != shared.seen.impairment
        {
            log_fault(format!("warning: {why}"));
        }
        shared.seen = seen;
        drop(shared);
        self.main_loop.unpark();
    }

    fn pursue(&mut self, goal: &Goal) -> Seen {
        let mut seen = Seen {
            silence: Ok(false),
            addresses: not_added(),
            link: interfaces::check_links(&goal.declared.phone_addresses(), &goal.declared),
            other_links: interfaces::other_links(&goal.declared),
            impairment: None,
            hardware: interfaces::hardware(&goal.declared),
        };
        if let Err(why) = self.end_run(goal) {
            (seen.silence, seen.addresses) = (Err(why.clone()), Err(why));
            return seen;
        }
        let filtered = if goal.exposure == Exposure::Absent {
            seen.silence = Ok(true);
            seen.impairment = self.strays.remove(&goal.declared);
            self.support.clone()
        } else {
            self.follow_run(goal, &mut seen)
        };
        seen.impairment = seen.impairment.or(filtered.err().map(|why| {
            impaired(format!(
                "a lost lease would kill the service on this host ({why})"
            ))
            .fix("use Linux 6.1 or later with cgroup v2 and CONFIG_CGROUP_BPF, outside a container")
        }));
        seen
    }

    /// Cleans up after a run that has ended. The config may list other addresses than that run had.
    fn end_run(&mut self, goal: &Goal) -> Result<(), String> {
        if self.ended_runs != goal.ended_runs {
            Filter::withdraw(&self.run_dir);
            if let Some(run) = &mut self.run {
                run.addresses.remove()?;
            }
            self.source.remove();
            self.strays.forget();
            (self.run, self.ended_runs) = (None, goal.ended_runs);
        }
        Ok(())
    }

    /// Returns whether the filter works.
    fn follow_run(&mut self, goal: &Goal, seen: &mut Seen) -> Result<(), String> {
        let filter = self.filter(goal);
        let worker = std::thread::current();
        let run = self.run.get_or_insert_with(|| Run {
            units: Watch::start(&goal.declared.units, log_fault, move |_| worker.unpark()),
            addresses: Addresses::default(),
        });
        let members = run.units.current().members().to_vec();
        let units = [&goal.declared.units[..], &members].concat();
        if std::mem::replace(&mut lock(&self.shared).members, members.clone()) != members {
            // The silencer needs the new list.
            self.main_loop.unpark();
        }
        self.changes.add_groups(&units);
        if goal.declared.sends_from_address {
            self.changes.add_routes();
        }
        let covered = super::cover(filter.as_deref().map_err(String::as_str), &units);
        // The calls above may have taken long, so the deadline is read again.
        let permit = Permit(Arc::clone(&self.shared));
        let exposure = permit.exposure();
        if exposure.has_addresses() {
            let held = run.addresses.hold(goal, &permit);
            seen.addresses = held.clone().map(drop);
            let misrouted = seen
                .addresses
                .is_ok()
                .then(|| self.source.hold(&goal.declared));
            let missing = held.ok().flatten().map(impaired);
            seen.impairment = run.addresses.conflict().or(missing).or(misrouted.flatten());
        } else {
            let held = run.addresses.remove();
            let removed = held.and(addresses::remove(&addresses::of(&goal.declared)));
            if let Exposure::Silent { .. } = exposure {
                seen.silence = covered.clone().and(removed).map(|()| true);
            }
        }
        filter.and(covered)
    }

    /// Returns the filter of the run, which the first call creates.
    fn filter(&mut self, goal: &Goal) -> Result<Arc<Filter>, String> {
        if let Some(filter) = &lock(&self.shared).filter {
            return Ok(Arc::clone(filter));
        }
        let created = Filter::create(&self.run_dir, source::mark(&goal.declared)).map(Arc::new);
        self.support = created.clone().map(drop);
        let filter = created?;
        filter.publish(&self.run_dir)?;
        let mut shared = lock(&self.shared);
        if shared.goal.ended_runs == goal.ended_runs {
            // A running service must lose no packet, so the filter opens before it is attached.
            shared.filter = Some(Arc::clone(&filter));
            shared.set_filter()?;
            self.main_loop.unpark();
        }
        Ok(filter)
    }
}
