//! One run of the service, on a thread of its own: start, check, and stop.

use std::sync::Arc;
use std::thread::park_timeout;
use std::time::{Duration, Instant};

use repl_base::system::systemd::bus;
use repl_cluster::config::{Config, Node};
use repl_cluster::host::ticks;
use repl_service::audit::watch::{Watch, sweep};
use repl_service::record::Record;
use repl_service::units::{self, FAILED_GRACE};
use repl_service::{Clock, say, warn};
use repl_volume::attach;
use supervisor::{Moment, Probe};

use super::checks::Checks;
use super::exchange::{Exchange, Order, Shared};
use super::files::Files;
use super::inner_mounts::InnerMounts;
use super::recovery::Continuity;
use super::recovery::follow::Follower;
use super::recovery::watch::StoreWatch;
use super::{gate, starts, storage, watchers};

/// The pause between two checks.
const CHECK_PERIOD: Duration = Duration::from_secs(2);
/// The pause after a check that the probe or the storage has failed, or if systemd announces a change.
const RECHECK_PERIOD: Duration = Duration::from_millis(500);
/// How long killed units may take to end once their devices have failed.
const KILLED_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a start waits for the addresses. An interface can appear late at boot.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) struct Run {
    pub(super) config: Config,
    pub(super) node: Node,
    pub(super) record: Record,
    pub(super) exchange: Exchange,
    pub(super) audits: Watch,
    pub(super) files: Arc<Files>,
    pub(super) continuity: Continuity,
}

impl Run {
    /// Takes all steps from `progress` on.
    pub(super) fn carry_out(mut self, progress: supervisor::Run) {
        if let Err(why) = gate::install(&self.config, &self.node) {
            say(&format!(
                "warning: nothing keeps the units from starting on a Secondary: {why}"
            ));
        }
        let serves = matches!(
            progress,
            supervisor::Run::Starting | supervisor::Run::Started
        );
        let opens = serves.then(|| self.files.observe(&self.record.declared.units));
        let result = match progress {
            supervisor::Run::Starting => self.start().and_then(|()| self.watch()),
            supervisor::Run::Started => self.watch(),
            _ => Ok(()),
        };
        // A step that was cancelled has not failed.
        let failure = result.err().filter(|_| !self.exchange.is_cancelled());
        self.exchange.tell(|shared| shared.failure = failure);
        self.pause(Duration::MAX, |_| false);
        drop(opens);
        self.stop();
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

    fn inform_hooks(&self, is_leaving: bool) {
        self.continuity
            .publish(&self.record.declared, &self.node.run_dir, is_leaving);
    }

    /// Starts to compare the calls with their store. The verdict needs the first result.
    fn watch_calls(&self) -> Result<Option<StoreWatch>, String> {
        if !self.record.declared.recovers_calls {
            return Ok(None);
        }
        self.inform_hooks(false);
        let watch = StoreWatch::start(&self.exchange)?;
        self.pause(CHECK_PERIOD, |shared| shared.call_store.is_some());
        Ok(Some(watch))
    }

    fn await_addresses(&self) -> Result<(), String> {
        self.pause(ADDRESS_TIMEOUT, |shared| shared.addresses.is_ok());
        self.exchange.lock().addresses.clone()
    }

    fn start(&mut self) -> Result<(), String> {
        let cancel = || self.exchange.is_cancelled();
        // A unit that runs already has this host's own files open.
        if !units::stop(&self.record.declared.units, FAILED_GRACE, &cancel) {
            return Err("systemd does not stop the units".to_owned());
        }
        say("attaching and mounting the volumes");
        storage::set_up(&self.config.file, &self.node, &mut self.record, &cancel)?;
        self.record.mounted_at = repl_service::view::processes::uptime();
        // This follows the mounts, so a process that is started again finds the volumes.
        sweep(&self.record, Duration::ZERO, &cancel);
        for mount in &self.record.declared.mounts {
            // The audit reports the holes that stay, and they are no reason to keep the phones down.
            if let Err(why) = repl_service::holes::fill(mount, &cancel) {
                say(&format!("warning: {why}"));
            }
        }
        let claims = storage::claims(&self.record);
        self.exchange
            .tell(|shared| (shared.claims, shared.needs_addresses) = (claims, true));
        self.files.install(&self.record, &cancel);
        for warning in watchers::prepare(&self.record.declared, &cancel) {
            say(&format!("warning: {warning}"));
        }
        self.await_addresses()?;
        self.inform_hooks(false);
        self.record.is_ready = true;
        self.record.save(&self.node.run_dir)?;
        // A server that starts without its address stays deaf.
        starts::start_all(&self.record.declared, &self.exchange, || {
            self.await_addresses()
        })?;
        self.record.is_running = true;
        self.record.save(&self.node.run_dir)?;
        self.audits.await_first(&cancel);
        self.exchange
            .tell(|shared| shared.reached = supervisor::Run::Started);
        Ok(())
    }

    /// Checks the service until the run is cancelled.
    fn watch(&self) -> Result<(), String> {
        let watchers = watchers::Watchers::follow_start(&self.record.declared, &self.exchange);
        let mut checks = Checks::start(&self.record, &self.exchange)?;
        let mut follower = Follower::default();
        follower.poll(&self.node.run_dir, &self.continuity.results);
        let _calls = self.watch_calls()?;
        let _subscription = bus::subscribe();
        // An adopted run has its addresses, but the main loop has yet to confirm that.
        self.pause(CHECK_PERIOD, |shared| shared.addresses.is_ok());
        while !self.exchange.is_cancelled() {
            let restarts = self.exchange.lock().restarts;
            let (stamp, Some(check)) = (bus::Stamp::now(), checks.run()) else {
                self.pause(CHECK_PERIOD, |_| false);
                self.inform_hooks(false);
                continue;
            };
            follower.poll(&self.node.run_dir, &self.continuity.results);
            let passes =
                check.storage_fault.is_none() && matches!(check.probe, None | Some(Probe::Passes));
            if !passes {
                watchers.note_failed_check();
            }
            self.exchange
                .tell(|shared| shared.check = (shared.restarts == restarts).then_some(check));
            let (checked, is_restarted) = (Instant::now(), |shared: &Shared| {
                shared.restarts != restarts
            });
            if passes {
                self.pause(ticks::until_next(CHECK_PERIOD), |shared| {
                    is_restarted(shared) || stamp.is_outdated()
                });
            }
            self.pause(
                RECHECK_PERIOD.saturating_sub(checked.elapsed()),
                is_restarted,
            );
            self.inform_hooks(false);
        }
        Ok(())
    }

    /// Undoes the start, in reverse.
    fn stop(&mut self) {
        let was_ready = self.record.is_ready;
        if was_ready {
            self.inform_hooks(true);
            (self.record.is_ready, self.record.is_running) = (false, false);
            // The gate also checks the mounts, so it closes in any case.
            let _ = self.record.save(&self.node.run_dir);
        }
        let failover = self.config.failover.as_ref();
        let timeout = failover.expect("[service] implies [failover]").stop_timeout;
        let grace = match self.exchange.order() {
            Order::Stop { is_sick: false, .. } => timeout,
            _ => FAILED_GRACE,
        };
        let is_late = || !matches!(self.exchange.order(), Order::Stop { kill_at, .. } if Moment::now() < kill_at);
        let is_discarded = || self.exchange.order() == Order::Discard;
        let fail_devices_if_discarded = || {
            for device in self.record.devices.iter().filter(|_| is_discarded()) {
                attach::fail(
                    &self.node.nbd_socket(),
                    device,
                    "auto-failover has given the service up",
                );
            }
        };
        let units = &self.record.declared.units;
        let have_stopped = (!is_late() && units::stop(units, grace, &is_late)) || {
            // A process that waits for a device cannot die, and its last writes must not arrive.
            fail_devices_if_discarded();
            warn("killing the units");
            units::kill(units, Duration::ZERO, &|| false)
        };
        fail_devices_if_discarded();
        Continuity::withdraw(&self.node.run_dir);
        if was_ready && self.record.declared.recovers_calls {
            // systemd takes the hook's kill for a failure.
            let killed = servers::recovering_unit(&self.record.declared.units).cloned();
            units::reset_failed(killed.as_slice(), &is_late);
        }
        sweep(&self.record, grace, &is_late);
        self.exchange.tell(|shared| shared.needs_addresses = false);
        if was_ready {
            self.files.hand_back(&self.record, &is_late);
        }
        // Held writes must not keep the service from moving for ever.
        let deadline = Moment::now().after(timeout.max(KILLED_TIMEOUT));
        let shares = InnerMounts::before_stop(&self.record);
        storage::unmount(&self.record, &|| {
            is_discarded() || Moment::now() >= deadline
        });
        fail_devices_if_discarded();
        storage::detach(&self.node, &self.record);
        drop(shares);
        // A process that waits for a device ends only now.
        if !have_stopped && !units::kill(units, KILLED_TIMEOUT, &|| false) {
            warn("the units have not stopped, but have neither the volumes nor the network");
        }
        if !self.record.points.is_empty() {
            watchers::follow_stop(&self.record.declared);
        }
        Record::remove(&self.node.run_dir);
    }
}
