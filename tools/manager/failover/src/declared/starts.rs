//! Starts and restarts the units in their order.
//!
//! A start can hang after its server has come up, as FreePBX's does in the hook of a module. The
//! probe then decides that the service is up, and the checks begin beside the remaining starts.

use std::sync::mpsc::{Receiver, RecvTimeoutError, TryRecvError, channel};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use repl_base::system::programs::wait_until;
use repl_base::system::step::{self, Cancel};
use repl_cluster::manager::config::service::ServiceConfig;
use repl_service::{say, units, warn};
use supervisor::Probe;

use super::exchange::Exchange;
use super::probe;

/// The pause between two probes during the first start.
const PROBE_PERIOD: Duration = Duration::from_secs(2);
/// How long the checks wait for the remaining starts, once the probe has passed.
const CHECKS_PATIENCE: Duration = Duration::from_secs(5);
/// How long the later units wait for a start, if the probe has passed.
const ORDER_PATIENCE: Duration = Duration::from_secs(60);

/// Starts the units of a new run, each after `prepare`. Returns when the checks should begin.
pub(super) fn start_all(
    declared: &ServiceConfig,
    exchange: &Exchange,
    prepare: impl Fn() -> Result<(), String>,
) -> Result<(), String> {
    let began = Instant::now();
    let (_starting, ended) = channel();
    let (probed, shared) = (declared.clone(), exchange.clone());
    step::spawn("probe", move || await_answer(&probed, &shared, &ended))?;
    for (index, unit) in declared.units.iter().enumerate() {
        prepare()?;
        let rest = &declared.units[index..];
        let is_needed = rest.iter().any(|unit| declared.is_essential(unit));
        let is_up = || {
            !is_needed
                && exchange
                    .lock()
                    .answered_at
                    .is_some_and(|at| at.elapsed() >= CHECKS_PATIENCE)
        };
        match start(unit, exchange, &is_up) {
            Err(why) if exchange.is_cancelled() || declared.is_essential(unit) => return Err(why),
            Err(_) if is_up() => {
                say(&format!(
                    "the probe passes, although {unit} is still starting"
                ));
                Job::list(rest.to_vec(), exchange, &thread::current())
                    .spawn(move |job| job.start_each(began));
                break;
            }
            Err(why) => warn(&why),
            Ok(()) => {}
        }
    }
    Ok(())
}

/// Repeats the probe until it passes, or the sender of `ended` is dropped.
fn await_answer(declared: &ServiceConfig, exchange: &Exchange, ended: &Receiver<()>) {
    let has_ended = || ended.try_recv() != Err(TryRecvError::Empty);
    while let Some(configured) = &declared.probe
        && ended.recv_timeout(PROBE_PERIOD) == Err(RecvTimeoutError::Timeout)
    {
        if probe::run(configured, &has_ended) == Ok(Probe::Passes) {
            exchange.lock().answered_at = Some(Instant::now());
            return;
        }
    }
}

/// Starts a unit. Once `gives_up` holds, leaves the start to systemd and fails.
fn start(unit: &String, exchange: &Exchange, gives_up: Cancel<'_>) -> Result<(), String> {
    let result = units::start(unit, &|| exchange.is_cancelled() || gives_up());
    if result.is_err() && !gives_up() {
        exchange.lock().unstarted.insert(unit.clone());
    }
    result
}

/// Restarts units on a thread, so that a slow start delays no remedy for another unit. Wakes the
/// thread of the `run` afterwards.
pub(super) fn restart(names: Vec<String>, exchange: &Exchange, run: &Thread) {
    Job::list(names, exchange, run).spawn(|job| {
        units::stop(&job.units, units::FAILED_GRACE, &|| {
            job.exchange.is_cancelled()
        });
        job.start_each(Instant::now());
    });
}

/// The units that one thread starts. A later job takes a unit over.
struct Job {
    number: u64,
    units: Vec<String>,
    exchange: Exchange,
    run: Thread,
}

impl Job {
    fn list(units: Vec<String>, exchange: &Exchange, run: &Thread) -> Self {
        let mut shared = exchange.lock();
        let number = shared.restarts + 1;
        shared
            .restarting
            .extend(units.iter().map(|unit| (unit.clone(), number)));
        (shared.restarts, shared.check) = (number, None);
        Self {
            number,
            units,
            exchange: exchange.clone(),
            run: run.clone(),
        }
    }

    fn spawn(self, work: impl FnOnce(&Self) + Send + 'static) {
        if let Err(why) = step::spawn("restart", move || work(&self)) {
            warn(&why);
        }
    }

    /// An answer to the probe counts if it is later than `since`.
    fn start_each(&self, since: Instant) {
        for unit in &self.units {
            // A server that starts without its address stays deaf.
            wait_until(ORDER_PATIENCE, || {
                self.exchange.is_cancelled() || self.exchange.lock().addresses.is_ok()
            });
            let began = Instant::now();
            let gives_up = || {
                let shared = self.exchange.lock();
                shared.restarting.get(unit) != Some(&self.number)
                    || (shared.answered_at > Some(since) && began.elapsed() >= ORDER_PATIENCE)
            };
            if let Err(why) = start(unit, &self.exchange, &gives_up)
                && !gives_up()
            {
                warn(&why);
            }
            self.release(|name| name == unit);
        }
    }

    /// Gives units back to the checks, which then see their crashes.
    fn release(&self, is_done: impl Fn(&String) -> bool) {
        let mut shared = self.exchange.lock();
        shared
            .restarting
            .retain(|unit, job| *job != self.number || !is_done(unit));
        shared.restarts += 1;
        drop(shared);
        self.run.unpark();
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        self.release(|_| true);
    }
}
