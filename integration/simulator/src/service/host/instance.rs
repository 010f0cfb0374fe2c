//! One run of the service on a host, from its start to the end of its stop.

use supervisor::{Action, Check, End, Kind, ObservedService, Probe, Run, UnitState};

use super::Context;
use super::device::Device;
use super::network::Network;
use super::units::{SERVER, UNITS, Units, unit_named};
use crate::rng::Rng;
use crate::service::setup::STOP_TIMEOUT_NS;
use crate::world::{Cluster, MS, SECOND};

/// How long a start waits for the address.
const ADDRESS_TIMEOUT_NS: u64 = 15 * SECOND;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stage {
    Mounting,
    /// This unit is next, and has waited for the address since this time.
    Awaiting(usize, u64),
    Launching(usize),
    /// The start has failed, or a `unit` or `command` has ended by itself.
    Failed,
    Started,
    Abandoned,
    /// The processes end at this time.
    Stopping(u64),
    /// The file system has been writing its cache since this time.
    Flushing(u64),
    Ended,
}

#[derive(Debug)]
pub(crate) struct Instance {
    /// The time of the start, which identifies the run.
    pub(crate) began: u64,
    epoch: u64,
    pub(crate) stage: Stage,
    pub(crate) device: Device,
    pub(crate) units: Units,
    pub(super) needs_address: bool,
    /// Whether a check has found the unit that has the probe's port.
    pub(crate) knows_server: bool,
    end: Option<End>,
    /// The check in progress, which completes at `check_at`. Without one, the next begins then.
    check: Option<Check>,
    check_at: u64,
    io_at: u64,
}

impl Instance {
    pub(super) fn start(c: &mut Cluster, cx: &Context, epoch: u64) -> Self {
        Self {
            began: c.now,
            epoch,
            stage: Stage::Mounting,
            device: Device::attach(c, cx.me, cx.setup.client),
            units: Units::new(),
            needs_address: false,
            knows_server: false,
            end: None,
            check: None,
            check_at: 0,
            io_at: 0,
        }
    }

    pub(crate) fn is_stopping(&self) -> bool {
        matches!(
            self.stage,
            Stage::Stopping(_) | Stage::Flushing(_) | Stage::Ended
        )
    }

    /// Hands a `[service]` to a new supervisor.
    pub(super) fn adopt(&mut self, now: u64) {
        (self.end, self.check, self.check_at, self.knows_server) =
            (None, None, now + SECOND / 2, false);
        if self.stage != Stage::Started || self.device.has_failed() {
            (self.stage, self.needs_address) = (Stage::Abandoned, false);
        }
    }

    /// Takes the steps of the service's own processes.
    pub(super) fn live(&mut self, c: &mut Cluster, cx: &Context, network: &Network, rng: &mut Rng) {
        let now = c.now;
        if !self.is_stopping() {
            // Without a probe nothing finds a deaf server, so that one binds to any address.
            self.units.advance(
                now,
                &cx.troubles,
                network.has_address(now) || !cx.setup.has_probe,
            );
        }
        if self.units.have_processes() && now >= self.io_at {
            self.io_at = now + rng.below(8 * SECOND);
            if rng.chance(50) {
                self.device.write(now)
            } else {
                self.device.read(now)
            }
        }
        self.device.advance(c, rng);
    }

    /// Takes the next step of the start or the stop.
    pub(super) fn advance(
        &mut self,
        c: &mut Cluster,
        cx: &Context,
        network: &Network,
        rng: &mut Rng,
    ) {
        let (now, is_declared) = (c.now, cx.setup.is_declared());
        self.stage = match self.stage {
            Stage::Mounting if self.device.has_failed() => self.fail("the mount has failed"),
            Stage::Mounting if self.device.written_at.is_some() => {
                self.needs_address = true;
                Stage::Awaiting(0, now)
            }
            Stage::Awaiting(unit, _) if unit == UNITS.len() => Stage::Started,
            Stage::Awaiting(unit, _) if !is_declared || network.is_ready(now) => {
                self.units.interrupt(
                    unit,
                    UnitState::Changing,
                    now,
                    Some(now + rng.below(400 * MS)),
                );
                Stage::Launching(unit)
            }
            Stage::Awaiting(_, since) if now >= since + ADDRESS_TIMEOUT_NS => {
                self.fail("the address is missing")
            }
            Stage::Launching(unit) => match self.units.all[unit].state {
                UnitState::Changing => self.stage,
                UnitState::Failed if !cx.setup.has_probe => self.fail("a unit does not start"),
                _ => Stage::Awaiting(unit + 1, now),
            },
            Stage::Started
                if !is_declared && (self.device.has_failed() || !self.units.is_active(SERVER)) =>
            {
                self.fail("the service has exited")
            }
            Stage::Stopping(at) if now >= at => {
                self.units.kill(now);
                self.needs_address = false;
                Stage::Flushing(now)
            }
            Stage::Flushing(since) => {
                self.device.write(now);
                let is_over = self.device.written_at >= Some(since) || self.device.has_failed();
                if is_over || !is_declared || now >= since + STOP_TIMEOUT_NS {
                    Stage::Ended
                } else {
                    self.stage
                }
            }
            stage => stage,
        };
        if self.stage == Stage::Ended || (self.stage == Stage::Failed && !is_declared) {
            self.units.kill(now);
            self.device.detach(c);
        }
    }

    fn fail(&mut self, how: &str) -> Stage {
        self.end = Some(End {
            how: how.to_owned(),
            had_started: self.stage == Stage::Started,
        });
        Stage::Failed
    }

    pub(super) fn act(&mut self, c: &mut Cluster, cx: &Context, action: &Action, rng: &mut Rng) {
        let now = c.now;
        match *action {
            Action::Restart(ref names) => {
                for name in names {
                    let starts_at = Some(now + rng.below(2 * SECOND));
                    self.units
                        .interrupt(unit_named(name), UnitState::Restarting, now, starts_at);
                }
                self.check = None;
            }
            Action::Stop { .. } if cx.setup.kind == Kind::Unit => {
                self.stop_by(now + rng.below(cx.setup.start_delay_ns / 2))
            }
            Action::KillAt(_) if cx.setup.kind == Kind::Unit => {}
            Action::Stop { kill_at, .. } => {
                let longest = rng.pick(&[200 * MS, SECOND, 8 * SECOND]);
                self.stop_by(cx.global(c, kill_at).min(now + rng.below(longest)));
            }
            Action::KillAt(at) => self.stop_by(cx.global(c, at)),
            Action::FailWaitingDevices if self.device.is_connected(c) => {}
            Action::FailWaitingDevices => self.device.fail(c),
            Action::Kill => self.units.kill(now),
            Action::Discard(_) => {
                self.device.fail(c);
                self.stop_by(now + rng.below(SECOND));
            }
            _ => panic!("the model does not handle {action:?}"),
        }
    }

    fn stop_by(&mut self, at: u64) {
        self.stage = match self.stage {
            Stage::Stopping(earlier) => Stage::Stopping(at.min(earlier)),
            Stage::Flushing(_) | Stage::Ended => self.stage,
            _ => Stage::Stopping(at),
        };
    }

    pub(super) fn observe(
        &mut self,
        c: &Cluster,
        cx: &Context,
        network: &Network,
        rng: &mut Rng,
    ) -> ObservedService {
        let run = match self.stage {
            Stage::Failed if cx.setup.kind == Kind::Command => {
                self.stage = Stage::Ended;
                Run::Stopped
            }
            _ if self.is_stopping() => Run::Stopping,
            Stage::Started => Run::Started,
            Stage::Abandoned => Run::Abandoned,
            _ => Run::Starting,
        };
        let mut view = ObservedService {
            run,
            end: self.end.take(),
            ..ObservedService::default()
        };
        if cx.setup.is_declared() {
            (view.start_epoch, view.can_count) = (Some(self.epoch), true);
            view.claims
                .extend(self.device.written_at.map(|_| self.device.claim()));
            if run == Run::Started && c.now >= self.check_at {
                view.check = self.advance_check(c, cx, network, rng);
            }
        } else if self.stage == Stage::Failed && c.now >= self.check_at {
            // systemd is asked every second, and shows an inactive unit each time.
            self.check_at = c.now + SECOND;
            view.end = Some(End {
                how: "the unit is inactive".to_owned(),
                had_started: true,
            });
        }
        view
    }

    /// Begins a check, or returns the one that was in progress.
    fn advance_check(
        &mut self,
        c: &Cluster,
        cx: &Context,
        network: &Network,
        rng: &mut Rng,
    ) -> Option<Check> {
        let now = c.now;
        if let Some(check) = self.check.take() {
            let passes =
                check.storage_fault.is_none() && matches!(check.probe, None | Some(Probe::Passes));
            self.check_at = now + if passes { 2 * SECOND } else { SECOND / 2 };
            return Some(check);
        }
        let check = self.check.insert(Check {
            at: cx.moment(c),
            ..Check::default()
        });
        if self.device.has_failed() {
            check.storage_fault = Some("the device has failed".to_owned());
            return None;
        }
        let units = UNITS
            .iter()
            .zip(self.units.all)
            .map(|(name, unit)| supervisor::Unit {
                name: (*name).to_owned(),
                state: unit.state,
                invocation: unit.invocation.to_string(),
                is_essential: !cx.setup.has_probe,
            });
        check.units = (now >= cx.troubles.no_systemd).then(|| units.collect());
        (check.io_waits, check.upgrades) = (self.device.waits(now), now < self.units.upgrade_until);
        if cx.setup.has_probe {
            self.knows_server |= check.units.is_some() && self.units.has_open_port(now);
            check.server = self.knows_server.then(|| UNITS[SERVER].to_owned());
            check.probe = Some(
                self.units
                    .probe(now, check.io_waits || !network.has_address(now)),
            );
        }
        if let Some(Probe::Silent(..)) = check.probe {
            self.check_at = now + rng.below(2 * SECOND);
        }
        None
    }
}
