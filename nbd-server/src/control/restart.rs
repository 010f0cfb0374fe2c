//! The control thread's two halves of a restart in place (see [`repl_cluster::restart`]).
//!
//! The old program starts the standby, gets the reservation, writes `RUN_DIR/restart`, and drains.
//! A failure before the drain changes nothing. The new program finds the file, promotes itself,
//! removes the file, and releases the reservation. So does any `repld` that starts while the file
//! is valid, for example after the new program has crashed.

use std::cell::{Cell, RefCell};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use data_path::channel::{Snapshot, ToData};
use data_path::reactor::exec::FatalSignals;
use repl_cluster::admin::{AdminError, ExitCode, RestartStatus};
use repl_cluster::config::{Config, OnNoQuorum};
use repl_cluster::host::clock::now_ms;
use repl_cluster::node::attached::devices_without_holder;
use repl_cluster::restart::{
    self, Handover, Process, RESERVATION_MS_MAX, Readiness, Restart, Restarted, Standby,
};
use replicator::io::AdminCommand;
use replicator::reservation::ReservationView;
use replicator::types::Time;
use replicator::view::{Role, Suspended};
use tokio::sync::{Notify, watch};

use crate::control::common::deadlines::{deadline_in, time_until};
use crate::control::common::{ANSWER_TIMEOUT, Context, next_start, stopping};
use crate::control::runtime;

/// The shortest reservation. A restart needs about a second.
const RESERVATION_MS_MIN: u32 = 1000;
/// How long the voters may take to store a reservation. Half a lease is added for the round trip.
const RESERVE_TIMEOUT_MS: u64 = 10_000;
/// How often, and at what interval, the snapshot is checked for a reservation that was granted.
const SNAPSHOT_ATTEMPTS: u32 = 25;
const SNAPSHOT_PAUSE: Duration = Duration::from_millis(20);
/// The pause between checks for a state that the data thread is about to publish.
const POLL: Duration = Duration::from_millis(2);

/// The state of the restart that started this program, and of the one that will end it.
#[derive(Debug)]
pub(super) struct Restarts {
    cx: Rc<Context>,
    /// When this program started, on the clock of [`now_ms`].
    pub(super) started_ms: u64,
    /// The program to execute; `None` if the caller of the control thread cannot do that.
    program: Option<PathBuf>,
    /// Whether a restart is being prepared, or is not complete yet.
    is_busy: Cell<bool>,
    /// The contents of `RUN_DIR/restart`, while that file exists.
    announced: RefCell<Option<Restart>>,
    /// The new program, once nothing but a signal can stop the restart.
    prepared: RefCell<Option<(Standby, Readiness)>>,
    /// Signalled when the node is to drain for the restart.
    due: Notify,
    /// The result of the restart that started this program; `None` until it is known.
    outcome: watch::Sender<Option<Result<Restarted, AdminError>>>,
}

impl Restarts {
    pub(super) fn new(cx: &Rc<Context>, process: Option<&Process>) -> Self {
        Self {
            cx: Rc::clone(cx),
            started_ms: now_ms(),
            program: process.map(|process| process.program.clone()),
            is_busy: Cell::new(true),
            announced: RefCell::default(),
            prepared: RefCell::default(),
            due: Notify::new(),
            outcome: watch::Sender::new(None),
        }
    }

    /// Completes when the node is to drain for the restart.
    pub(super) async fn due(&self) {
        self.due.notified().await;
    }

    /// Lets a prepared restart begin. Call this after its request has been answered.
    pub(super) fn begin_if_prepared(&self) {
        if self.prepared.borrow().is_some() {
            self.due.notify_one();
        }
    }

    /// Continues the restart that `RUN_DIR/restart` announces, if there is one. `promote` makes
    /// this node Primary within a time-out in milliseconds.
    pub(super) fn resume(
        self: Rc<Self>,
        process: Option<Process>,
        promote: impl AsyncFnOnce(u64) -> Result<(), AdminError> + 'static,
    ) {
        let restart = restart::unfinished(&self.cx.node().run_dir);
        self.announced.replace(restart.clone());
        runtime::spawn(async move {
            while self.cx.volumes().is_none() {
                tokio::time::sleep(POLL).await;
            }
            runtime::spawn(Rc::clone(&self).watch_reservation());
            let failure = process.as_ref().and_then(|p| p.failure.as_deref());
            let outcome = match &restart {
                Some(restart) => self.complete(restart, failure, promote).await,
                None => Err(failed(
                    "repld has started as a Secondary, because its reservation ran out or the node was \
                 fenced; run replctl status --all",
                )),
            };
            // An expired reservation is released too: the voters count it from their own start.
            self.end();
            match &outcome {
                Ok(restarted) => tracing::info!("restarted after {} ms", restarted.pause_ms),
                Err(error) if restart.is_some() => tracing::error!("{error}"),
                Err(_) => {}
            }
            self.outcome.send_replace(Some(outcome));
            // The standby keeps the program's pages in memory until here.
            drop(process);
        });
    }

    /// Removes the file when a fence has overridden the reservation.
    async fn watch_reservation(self: Rc<Self>) {
        let mut changed = self.cx.changes.subscribe();
        loop {
            if self.is_reserved() && self.own_reservation().is_none() {
                tracing::warn!("the reservation for the restart has ended");
                self.withdraw_announcement();
            }
            if changed.changed().await.is_err() {
                return;
            }
        }
    }

    /// Prepares a restart. After a success, the caller must call [`Restarts::begin_if_prepared`].
    pub(super) async fn prepare(&self, reservation_ms: u32, force: bool) -> Result<(), AdminError> {
        if !(RESERVATION_MS_MIN..=RESERVATION_MS_MAX).contains(&reservation_ms) {
            let (least, most) = (RESERVATION_MS_MIN / 1000, RESERVATION_MS_MAX / 1000);
            let text = format!("a reservation lasts from {least} to {most} s");
            return Err(AdminError::new(ExitCode::Usage, text));
        }
        self.cx.await_first_snapshot().await;
        if self.is_busy.replace(true) {
            return Err(failed("repld is starting or restarting; try again"));
        }
        match self.try_to_prepare(reservation_ms, force).await {
            Ok((standby, readiness)) => {
                tracing::info!("restarting in place as version {}", readiness.version);
                self.prepared.replace(Some((standby, readiness)));
                Ok(())
            }
            Err(error) => {
                self.end();
                let text = format!("{}; repld was not restarted", error.message);
                Err(AdminError::new(error.code, text))
            }
        }
    }

    async fn try_to_prepare(
        &self,
        reservation_ms: u32,
        force: bool,
    ) -> Result<(Standby, Readiness), AdminError> {
        self.check_restart(force)?;
        if !force {
            self.check_devices().await?;
        }
        let successor = self.start_standby().await?;
        let is_primary = self.check_restart(force)?;
        let until_ms = if is_primary {
            self.reserve(reservation_ms).await?.0 / 1_000_000
        } else {
            now_ms() + u64::from(reservation_ms)
        };
        // Nothing is awaited between this check and the announcement.
        if self.check_restart(force)? != is_primary {
            return Err(failed("the role of this node has just changed; try again"));
        }
        let (epoch, run_dir) = (self.cx.snapshot().view.epoch, self.cx.node().run_dir);
        let (pid, lease_ms) = (std::process::id(), self.cx.config().policy.lease_ms);
        let restart = Restart::new(until_ms, is_primary, epoch.0, pid.cast_signed(), lease_ms);
        restart
            .write(&run_dir)
            .map_err(|error| failed(format!("cannot write to {}: {error}", run_dir.display())))?;
        self.announced.replace(Some(restart));
        Ok(successor)
    }

    /// Refuses a restart that would harm clients or could not end. Returns whether this node is
    /// Primary.
    fn check_restart(&self, force: bool) -> Result<bool, AdminError> {
        let snapshot = self.cx.snapshot();
        let (view, is_primary) = (&snapshot.view, snapshot.view.role == Role::Primary);
        self.cx.refuse_if_stopping()?;
        if let Some(silence) = &snapshot.trouble.silence {
            return Err(failed(format!("{silence}; check that device first")));
        }
        if view.suspended == Suspended::User {
            return Err(failed(
                "writes are held for a copy of the stores; wait for it, or run replctl resume-io",
            ));
        }
        if !is_primary && !force {
            self.check_primary_can_wait(&snapshot)?;
        }
        for (id, volume) in snapshot.volumes.iter().filter(|_| !force) {
            let slot = usize::from(id.0);
            let owner = snapshot.write_leases[slot].is_some_and(|l| l.is_connected);
            if snapshot.nbd_clients[slot] > u32::from(owner) {
                let text = format!(
                    "in use: an NBD client of {} cannot reconnect; detach it, or add --force to \
                     disconnect it",
                    volume.name
                );
                return Err(AdminError::new(ExitCode::InUse, text));
            }
        }
        Ok(is_primary)
    }

    /// Refuses if the Primary needs this node for its majority, and would not just wait for it.
    fn check_primary_can_wait(&self, snapshot: &Snapshot) -> Result<(), AdminError> {
        let config = self.cx.config();
        let setting = if config.fence_peer.is_some() {
            "run the [fencing] handler"
        } else if config.policy.on_no_quorum == OnNoQuorum::IoError {
            "fail its clients' requests (on_no_quorum)"
        } else if config.policy.disconnect_clients_after_ms > 0 {
            "disconnect its clients (disconnect_clients_after_ms)"
        } else if config.watchdog.is_some() {
            "stop feeding its [watchdog]"
        } else {
            return Ok(());
        };
        let quorum = self.cx.quorum(snapshot);
        let is_needed = quorum.needs_votes_of(|node| node == self.cx.own_id());
        let Some(primary) = snapshot.view.primary.filter(|_| is_needed) else {
            return Ok(());
        };
        let (me, primary) = (self.cx.node().name, self.cx.name_of(primary));
        let text = format!(
            "without {me}, {primary} has no majority, and may {setting}; run replctl drop {me} \
             there first and replctl return {me} afterwards, or add --force"
        );
        Err(AdminError::new(ExitCode::NoQuorum, text))
    }

    /// Refuses if a device has a write lease but no holder, as with nbdfuse.
    async fn check_devices(&self) -> Result<(), AdminError> {
        if self.cx.snapshot().nbd_clients.iter().all(|n| *n == 0) {
            return Ok(());
        }
        let node = self.cx.node();
        let devices = runtime::unblocked(move || devices_without_holder(&node)).await;
        devices.iter().flatten().next().map_or(Ok(()), |device| {
            let text = format!(
                "in use: {} cannot reconnect; detach it, or add --force to make it fail",
                device.display()
            );
            Err(AdminError::new(ExitCode::InUse, text))
        })
    }

    /// Checks the config file, and starts the new program as the standby.
    async fn start_standby(&self) -> Result<(Standby, Readiness), AdminError> {
        let program = self.program.clone();
        let program = program.ok_or_else(|| failed("this program cannot restart in place"))?;
        let (file, node) = (self.cx.config().file.clone(), self.cx.node());
        // The file may have settings that only the new program knows. That program checks it too.
        if let (Ok(config), Some(volumes)) = (Config::load(&file), self.cx.volumes()) {
            next_start::check(&self.cx, config.clone(), volumes).await?;
            next_start::check_points(&self.cx, &config)?;
        }
        let name = node.name.clone();
        let started = runtime::unblocked(move || Standby::start(&program, &file, &name)).await;
        let (standby, readiness) = started.ok_or_else(stopping)?.map_err(failed)?;
        let level = self.cx.snapshot().view.level;
        if readiness.feature_level < level {
            return Err(failed(format!(
                "the installed repld {} does not support feature level {level}; install a later \
                 version",
                readiness.version
            )));
        }
        if readiness.run_dir != node.run_dir {
            return Err(failed(
                "run_dir has changed, so clients would not find the new sockets; restore it, or \
                 restart repld with systemctl",
            ));
        }
        Ok((standby, readiness))
    }

    /// Gets a reservation, and returns its end.
    async fn reserve(&self, duration_ms: u32) -> Result<Time, AdminError> {
        let timeout_ms = RESERVE_TIMEOUT_MS + u64::from(self.cx.config().policy.lease_ms / 2);
        let deadline = deadline_in(timeout_ms);
        let command = AdminCommand::Reserve {
            duration_ms,
            deadline,
        };
        self.cx
            .run(command, time_until(deadline) + ANSWER_TIMEOUT)
            .await?;
        // The data thread never waits to publish its snapshot, so the answer may come first.
        for _ in 0..SNAPSHOT_ATTEMPTS {
            if let Some(until) = self.own_reservation().and_then(|own| own.granted_until) {
                return Ok(until);
            }
            tokio::time::sleep(SNAPSHOT_PAUSE).await;
        }
        Err(failed(
            "the reservation ended at once; run replctl status --all",
        ))
    }

    fn own_reservation(&self) -> Option<ReservationView> {
        self.cx.snapshot().reservation_of(self.cx.me)
    }

    /// Removes `RUN_DIR/restart`. Returns whether the file is gone.
    fn withdraw_announcement(&self) -> bool {
        self.announced.take();
        let run_dir = self.cx.node().run_dir;
        let removed = restart::remove(&run_dir).inspect_err(|error| {
            let run_dir = run_dir.display();
            tracing::error!("cannot remove the file `restart` in {run_dir}: {error}");
        });
        removed.is_ok()
    }

    /// Completes or cancels a restart.
    pub(super) fn end(&self) {
        self.prepared.take();
        self.is_busy.set(false);
        // Readers rely on the reservation for as long as the file exists.
        if self.withdraw_announcement() {
            self.cx.data.send(ToData::EndReservation);
        }
    }

    /// Whether the prepared restart leaves the watchdog armed. The service keeps running, so a new
    /// program that hangs must still reset the host.
    pub(super) fn keeps_watchdog(&self) -> bool {
        let device = self.cx.config().watchdog.as_ref().map(|w| w.device.clone());
        let prepared = self.prepared.borrow();
        self.is_reserved()
            && prepared
                .as_ref()
                .is_some_and(|(_, new)| new.watchdog == device)
    }

    fn is_reserved(&self) -> bool {
        self.announced.borrow().as_ref().is_some_and(|r| r.reserved)
    }

    /// Returns the last step of the prepared restart, after the data thread has ended.
    pub(super) fn finish(&self, signals: FatalSignals) -> Option<Handover> {
        let (standby, _) = self.prepared.take()?;
        Some(Handover {
            program: self.program.clone()?,
            standby,
            _signals: signals,
        })
    }

    async fn complete(
        &self,
        restart: &Restart,
        failure: Option<&str>,
        promote: impl AsyncFnOnce(u64) -> Result<(), AdminError>,
    ) -> Result<Restarted, AdminError> {
        if restart.reserved {
            let timeout_ms = restart.until_ms.saturating_sub(now_ms());
            promote(timeout_ms).await.map_err(|error| {
                let text = format!("repld has restarted, but is not Primary again: {error}");
                AdminError::new(error.code, text)
            })?;
        }
        if let Some(failure) = failure {
            return Err(failed(format!("{failure}; the old program runs again")));
        }
        Ok(Restarted {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            is_primary: restart.reserved,
            pause_ms: now_ms().saturating_sub(restart.since_ms),
        })
    }

    /// Returns the result of the restart that started this program. Never returns in a program that
    /// is about to be replaced.
    pub(super) async fn outcome(&self) -> Result<Restarted, AdminError> {
        if self.cx.is_stopping() || self.prepared.borrow().is_some() {
            std::future::pending::<()>().await;
        }
        let mut outcome = self.outcome.subscribe();
        let known = outcome.wait_for(Option::is_some).await.ok();
        let outcome = known.and_then(|outcome| outcome.clone());
        outcome.ok_or_else(stopping)?
    }

    /// Returns the reservation for the status.
    pub(super) fn status(&self, snapshot: &Snapshot) -> Option<RestartStatus> {
        let reservation = snapshot.reservation.filter(|r| !r.is_ending)?;
        let left_ms = u64::try_from(time_until(reservation.until).as_millis()).ok();
        Some(RestartStatus {
            node: self.cx.name_of(reservation.holder?),
            left_ms: left_ms.filter(|ms| *ms > 0)?,
        })
    }
}

fn failed(text: impl Into<String>) -> AdminError {
    AdminError::new(ExitCode::Failed, text)
}

#[cfg(test)]
mod tests;
