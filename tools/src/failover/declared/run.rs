//! One run of the service, on a thread of its own: start, watch, and stop.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{Thread, park_timeout};
use std::time::{Duration, Instant};

use nbd_server::config::{Config, Node};

use super::health::{Check, Health, Verdict};
use super::record::Record;
use super::storage::{self, Syncer};
use super::units::{self, Activity};
use super::{gate, probe};
use crate::failover::{Moment, say};

/// The pause between two checks of a working service.
const CHECK_PERIOD: Duration = Duration::from_secs(2);
/// The pause after a failed check.
const RECHECK_PERIOD: Duration = Duration::from_millis(500);
/// How long each unit of a failed service may take to stop. A hung server never does.
const FAILED_GRACE: Duration = Duration::from_secs(5);
/// How long killed units may take to end once their devices have failed.
const KILLED_TIMEOUT: Duration = Duration::from_secs(20);
/// How long the main loop may try to add the addresses. An interface can appear late at boot.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(15);

/// The step with which a run begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Entry {
    Start,
    /// An earlier `auto-failover` has started the service.
    Watch,
    /// An earlier `auto-failover` may have left parts of it.
    Stop,
}

/// The state that the main loop and the run share.
pub(super) struct Shared {
    // The main loop sets these.
    pub(super) is_wanted: bool,
    /// The time at which the units are killed, after an order to stop.
    pub(super) kill_at: Option<Moment>,
    pub(super) has_lease: bool,
    pub(super) is_excused: bool,
    /// Whether the addresses are on this host, or why not.
    pub(super) addresses: Result<(), String>,

    // The run sets these.
    pub(super) needs_addresses: bool,
    /// Whether a check has ended the last start of the units.
    pub(super) has_started: bool,
    /// Why the service does not work, while it stays on this host.
    pub(super) trouble: Option<String>,
    /// Why the run ends without an order.
    pub(super) failure: Option<String>,
}

impl Shared {
    /// Orders the stop. Never postpones an earlier deadline.
    pub(super) fn stop_by(&mut self, at: Moment) {
        self.is_wanted = false;
        self.kill_at = Some(self.kill_at.map_or(at, |earlier| earlier.min(at)));
    }
}

#[derive(Clone)]
pub(super) struct Exchange(Arc<Mutex<Shared>>);

impl Exchange {
    pub(super) fn new(entry: Entry) -> Self {
        Self(Arc::new(Mutex::new(Shared {
            is_wanted: entry != Entry::Stop,
            kill_at: None,
            has_lease: true,
            is_excused: false,
            addresses: Err("the addresses are not added yet".to_owned()),
            needs_addresses: entry == Entry::Watch,
            has_started: entry == Entry::Watch,
            trouble: (entry == Entry::Start).then(|| "it is starting".to_owned()),
            failure: None,
        })))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Shared> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_cancelled(&self) -> bool {
        !self.lock().is_wanted
    }
}

pub(super) struct Run {
    config: Config,
    node: Node,
    record: Record,
    exchange: Exchange,
    main_loop: Thread,
    health: Health,
    /// The id of each unit's start at the last check.
    invocations: Vec<String>,
}

impl Run {
    /// Call this from the main loop, which the run wakes when it needs the addresses changed.
    pub(super) fn new(config: &Config, node: &Node, record: Record, exchange: Exchange) -> Self {
        Self {
            config: config.clone(),
            node: node.clone(),
            record,
            exchange,
            main_loop: std::thread::current(),
            health: Health::new(),
            invocations: Vec::new(),
        }
    }

    pub(super) fn carry_out(mut self, entry: Entry) {
        if let Err(why) = gate::install(&self.config, &self.node) {
            say(&format!(
                "warning: nothing keeps the units from starting on a Secondary: {why}"
            ));
        }
        let result = match entry {
            Entry::Start => self.start().and_then(|()| self.watch()),
            Entry::Watch => self.watch(),
            Entry::Stop => Ok(()),
        };
        // A step that was cancelled has not failed.
        let failure = result.err().filter(|_| !self.exchange.is_cancelled());
        let is_sick = failure.is_some() || self.exchange.lock().trouble.is_some();
        let has_lost_storage = storage::fault(&self.record).is_some();
        self.tell(|shared| (shared.failure, shared.trouble) = (failure, None));
        // The main loop answers a failure with the order to stop, and with its deadline.
        self.pause(Duration::MAX, |_| false);
        self.stop(if is_sick || has_lost_storage {
            FAILED_GRACE
        } else {
            self.stop_timeout()
        });
        self.main_loop.unpark();
    }

    fn stop_timeout(&self) -> Duration {
        let failover = self.config.failover.as_ref();
        failover.expect("[service] implies [failover]").stop_timeout
    }

    fn tell(&self, change: impl FnOnce(&mut Shared)) {
        change(&mut self.exchange.lock());
        self.main_loop.unpark();
    }

    /// Waits until `is_over` holds, the run is cancelled, or `limit` has passed.
    fn pause(&self, limit: Duration, is_over: impl Fn(&Shared) -> bool) {
        let began = Instant::now();
        while !self.exchange.is_cancelled()
            && !is_over(&self.exchange.lock())
            && let Some(left) = limit.checked_sub(began.elapsed())
        {
            park_timeout(left.min(CHECK_PERIOD));
        }
    }

    fn start(&mut self) -> Result<(), String> {
        // A unit that runs already has this host's own files open.
        self.stop_units(FAILED_GRACE)?;
        say("attaching and mounting the volumes");
        let cancel = || self.exchange.is_cancelled();
        storage::set_up(&self.config.file, &self.node, &mut self.record, &cancel)?;
        self.tell(|shared| shared.needs_addresses = true);
        self.pause(ADDRESS_TIMEOUT, |shared| shared.addresses.is_ok());
        self.exchange.lock().addresses.clone()?;
        self.record.is_ready = true;
        self.record.save(&self.node.run_dir)?;
        self.start_units()?;
        self.record.is_running = true;
        self.record.save(&self.node.run_dir)
    }

    fn start_units(&mut self) -> Result<(), String> {
        match units::start(&self.record.declared.units, &|| {
            self.exchange.is_cancelled()
        }) {
            // Maintenance has begun meanwhile, and the operator needs the mounts.
            Err(why) if self.exchange.lock().is_excused => say(&why),
            result => result?,
        }
        self.health.started(Moment::now());
        Ok(())
    }

    fn stop_units(&self, grace: Duration) -> Result<(), String> {
        let cancel = || self.exchange.is_cancelled();
        let have_stopped = units::stop(&self.record.declared.units, grace, &cancel);
        have_stopped
            .then_some(())
            .ok_or_else(|| "systemd does not stop the units".to_owned())
    }

    /// Checks the service until the run is cancelled, or the service has failed.
    fn watch(&mut self) -> Result<(), String> {
        let syncer = Syncer::start(&self.record.declared.mounts)?;
        loop {
            let (check, why) = self
                .check(&syncer)
                .err()
                .unwrap_or((Check::Passed, String::new()));
            if self.exchange.is_cancelled() {
                return Ok(());
            }
            let is_excused = self.exchange.lock().is_excused;
            match self.health.judge(check, is_excused, Moment::now()) {
                Verdict::Works => {
                    let is_news = |shared: &Shared| !shared.has_started || shared.trouble.is_some();
                    if is_news(&self.exchange.lock()) {
                        say("the service is up");
                    }
                    self.tell(|shared| (shared.has_started, shared.trouble) = (true, None));
                    self.pause(CHECK_PERIOD, |_| false);
                    continue;
                }
                Verdict::Doubtful => say(&why),
                Verdict::Starts | Verdict::Excused => {
                    self.tell(|shared| shared.trouble = Some(why))
                }
                Verdict::Failed => return Err(why),
                Verdict::Restart => {
                    let why = format!("{why}; restarting the units on this host");
                    say(&why);
                    self.tell(|shared| (shared.has_started, shared.trouble) = (false, Some(why)));
                    self.stop_units(FAILED_GRACE)?;
                    self.start_units()?;
                }
            }
            self.pause(RECHECK_PERIOD, |_| false);
        }
    }

    /// Checks each part, from the bottom up. A failure has its kind and its description.
    fn check(&mut self, syncer: &Syncer) -> Result<(), (Check, String)> {
        if let Some(why) = storage::fault(&self.record).or_else(|| syncer.failure()) {
            return Err((Check::NoStorage, why));
        }
        let (declared, cancel) = (&self.record.declared, || self.exchange.is_cancelled());
        let mut is_new_start = false;
        // A systemd that does not answer is no reason to stop the service.
        if let Some(states) = units::query(&declared.units, &cancel) {
            for (activity, check, words) in [
                (Activity::Stopped, Check::Down, "has stopped"),
                (
                    Activity::Changing,
                    Check::Starting,
                    "is starting or stopping",
                ),
            ] {
                if let Some(at) = states.iter().position(|unit| unit.activity == activity) {
                    return Err((check, format!("{} {words}", declared.units[at])));
                }
            }
            let invocations = Vec::from_iter(states.into_iter().map(|unit| unit.invocation));
            is_new_start = invocations != self.invocations;
            self.invocations = invocations;
        }
        self.exchange
            .lock()
            .addresses
            .clone()
            .map_err(|why| (Check::Down, why))?;
        match declared
            .probe
            .as_ref()
            .map(|probe| probe::run(probe, &cancel))
        {
            // Somebody has restarted a unit, so it gets the time of a start.
            Some(Err((_, why))) if is_new_start => Err((Check::Starting, why)),
            result => result.unwrap_or(Ok(())),
        }
    }

    /// Undoes the start, in reverse. Each unit gets `grace` to stop by itself.
    fn stop(&mut self, grace: Duration) {
        if self.record.is_ready {
            (self.record.is_ready, self.record.is_running) = (false, false);
            // The gate also checks the mounts, so it closes in any case.
            let _ = self.record.save(&self.node.run_dir);
        }
        let units = &self.record.declared.units;
        let is_late = || {
            self.exchange
                .lock()
                .kill_at
                .is_some_and(|at| Moment::now() >= at)
        };
        let have_stopped = units::stop(units, grace, &is_late) || {
            say("killing the units");
            units::kill(units, Duration::ZERO, &|| false)
        };
        self.tell(|shared| shared.needs_addresses = false);
        // Held writes must not keep the service from moving for ever.
        let deadline = Moment::now().after(self.stop_timeout().max(KILLED_TIMEOUT));
        let cannot_write = || !self.exchange.lock().has_lease || Moment::now() >= deadline;
        storage::take_down(&self.node, &self.record, &cannot_write);
        // A process that waits for a device ends only now.
        if !have_stopped && !units::kill(units, KILLED_TIMEOUT, &|| false) {
            say("the units have not stopped, but have neither the volumes nor the addresses");
        }
        Record::remove(&self.node.run_dir);
    }
}
