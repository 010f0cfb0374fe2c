//! Gives the main loop one interface to both kinds of service.

use std::io;
use std::process::Command;

use nbd_server::admin::service::ServiceReport;
use nbd_server::admin::{Role, Status, Suspended};
use nbd_server::config::{Config, Failover, Node};

use super::declared::{self, DeclaredService, Situation};
use super::service::{Passed, Service};
use super::{KILL_SHARE, Keeper, Moment, supervisor};

/// The service that `auto-failover` runs. [`Service`] describes the common methods.
pub(super) enum Managed {
    /// The `unit` or `command` of `[failover]`.
    Scripted(Box<Service>),
    /// The service of `[service]`.
    Declared(Box<DeclaredService>),
}

macro_rules! either {
    ($managed:expr, $($call:tt)*) => {
        match $managed {
            Managed::Scripted(service) => service.$($call)*,
            Managed::Declared(service) => service.$($call)*,
        }
    };
}

impl Managed {
    /// `passed` is the state from the program that this one has replaced.
    pub(super) fn new(
        config: &Config,
        node: &Node,
        failover: &Failover,
        passed: Option<Passed>,
    ) -> Result<Self, String> {
        if let Some(declared) = &config.service {
            return Ok(Self::Declared(
                DeclaredService::new(config, node, declared)?.into(),
            ));
        }
        let environment = [
            ("REPLICATOR_RESOURCE", config.resource.clone()),
            ("REPLICATOR_NODE", node.name.clone()),
            ("REPLICATOR_CONFIG", config.file.display().to_string()),
            (
                "REPLICATOR_NBD_SOCKET",
                node.nbd_socket().display().to_string(),
            ),
            ("REPLICATOR_RUN_DIR", node.run_dir.display().to_string()),
        ];
        let service = match passed {
            Some(passed) => Service::resume(passed, &failover.service, &environment)
                .map_err(|error| format!("cannot resume the service: {error}"))?,
            None => Service::new(&failover.service, &environment),
        };
        Ok(Self::Scripted(service.into()))
    }

    pub(super) fn is_wanted(&self) -> bool {
        either!(self, is_wanted())
    }

    pub(super) fn has_started(&self) -> bool {
        either!(self, has_started())
    }

    pub(super) fn is_stopped(&self) -> bool {
        either!(self, is_stopped())
    }

    pub(super) fn start(&mut self) -> Result<(), String> {
        either!(self, start())
    }

    pub(super) fn stop(&mut self, kill_at: Moment) {
        either!(self, stop(kill_at));
    }

    pub(super) fn kill_at(&mut self, at: Moment) {
        either!(self, kill_at(at));
    }

    pub(super) fn look(&mut self, now: Moment) -> Option<String> {
        either!(self, look(now))
    }

    pub(super) fn pass(&self) -> Option<Passed> {
        either!(self, pass())
    }

    pub(super) fn pass_socket(&self, successor: &mut Command) -> io::Result<()> {
        match self {
            Self::Scripted(service) => service.pass_socket(successor),
            Self::Declared(_) => Ok(()),
        }
    }

    pub(super) fn start_early(&mut self, since_ms: u64) -> Result<(), String> {
        match self {
            Self::Scripted(service) => service.start_early(since_ms),
            Self::Declared(_) => unreachable!("[service] excludes early"),
        }
    }

    pub(super) fn tell(&mut self) {
        if let Self::Scripted(service) = self {
            service.tell();
        }
    }

    /// Adds what only a declared service can report.
    pub(super) fn add_to(&self, report: &mut ServiceReport) {
        if let Self::Declared(service) = self {
            service.add_to(report);
        }
    }
}

impl Keeper<'_> {
    /// Applies the lease to the addresses of a declared service. `holds` is whether enough of a
    /// lease or reservation is left. Returns whether the units and mounts may stay without one.
    pub(super) fn follow_lease(
        &mut self,
        status: Option<&Status>,
        holds: bool,
        now: Moment,
    ) -> bool {
        let in_maintenance = self.in_maintenance();
        // A fence can override a reservation, so the guard never gets more than one lease.
        let until = self
            .end_of_lease(now)
            .min(now.after(self.lease - self.lease / KILL_SHARE));
        let Managed::Declared(service) = &mut self.service else {
            return false;
        };
        let io_waits = status.is_none_or(|status| status.suspended != Suspended::No);
        service.follow(Situation {
            until: holds.then_some(until),
            is_excused: in_maintenance || io_waits || self.reservation.is_known(),
        });
        // In maintenance no host takes over by itself, and a kill could interrupt an upgrade.
        let may_be_primary = status.is_none_or(|status| status.role == Role::Primary);
        in_maintenance && may_be_primary && service.is_wanted() && !self.giving_up
    }
}

/// Runs one of the processes that `auto-failover` relies on, if this one was started as such.
/// Returns its exit code.
pub(crate) fn run_helper_if_asked() -> Option<u8> {
    supervisor::run_if_asked().or_else(declared::run_helper_if_asked)
}
