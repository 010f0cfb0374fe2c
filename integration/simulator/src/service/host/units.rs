//! The units of a phone system, and the answers of its server to the probe.

use supervisor::{Probe, Sign, UnitState};

use super::Troubles;
use crate::world::SECOND;

pub(crate) const UNITS: [&str; 3] = ["database", "server", "web"];
pub(crate) const DATABASE: usize = 0;
pub(crate) const SERVER: usize = 1;
pub(crate) const WEB: usize = 2;

/// The time from the server's start until its port is open.
const WARM_UP_NS: u64 = SECOND;

pub(crate) fn unit_named(name: &str) -> usize {
    UNITS
        .iter()
        .position(|unit| *unit == name)
        .expect("the name of a unit")
}

/// Why a server that runs does not pass the probe.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Ailment {
    /// The server has started without its address.
    Deaf,
    Frozen,
    Deadlocked,
    /// The server keeps its calls, and ignores the probe.
    Overloaded,
    /// The server keeps its calls, and rejects the probe.
    Busy,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Unit {
    pub(crate) state: UnitState,
    pub(crate) since: u64,
    /// The time at which a start by anybody completes.
    starts_at: Option<u64>,
    /// The number of completed starts.
    pub(crate) invocation: u64,
}

#[derive(Debug)]
pub(crate) struct Units {
    pub(crate) all: [Unit; UNITS.len()],
    /// The server's ailment, and the time until which it lasts without a restart.
    pub(crate) ailment: Option<(Ailment, u64)>,
    /// A package manager runs until this time.
    pub(crate) upgrade_until: u64,
}

impl Units {
    pub(super) fn new() -> Self {
        let unit = Unit {
            state: UnitState::Stopped,
            since: 0,
            starts_at: None,
            invocation: 0,
        };
        Self {
            all: [unit; UNITS.len()],
            ailment: None,
            upgrade_until: 0,
        }
    }

    pub(crate) fn is_active(&self, unit: usize) -> bool {
        self.all[unit].state == UnitState::Active
    }

    pub(crate) fn have_processes(&self) -> bool {
        self.all
            .iter()
            .any(|unit| !matches!(unit.state, UnitState::Stopped | UnitState::Failed))
    }

    /// Puts a unit into a state in which it does not work, until `starts_at`.
    pub(crate) fn interrupt(
        &mut self,
        unit: usize,
        state: UnitState,
        now: u64,
        starts_at: Option<u64>,
    ) {
        self.all[unit] = Unit {
            state,
            since: now,
            starts_at,
            ..self.all[unit]
        };
        self.ailment.take_if(|_| unit == SERVER);
    }

    pub(super) fn kill(&mut self, now: u64) {
        for unit in 0..UNITS.len() {
            self.interrupt(unit, UnitState::Failed, now, None);
        }
    }

    pub(super) fn advance(&mut self, now: u64, troubles: &Troubles, can_bind: bool) {
        self.ailment.take_if(|(_, until)| now >= *until);
        for (index, unit) in self.all.iter_mut().enumerate() {
            if unit.starts_at.take_if(|at| now >= *at).is_none() {
                continue;
            }
            unit.since = now;
            if now < troubles.broken_unit[index] {
                unit.state = UnitState::Failed;
                continue;
            }
            (unit.state, unit.invocation) = (UnitState::Active, unit.invocation + 1);
            if index == SERVER && !can_bind {
                self.ailment = Some((Ailment::Deaf, u64::MAX));
            }
        }
    }

    pub(crate) fn has_open_port(&self, now: u64) -> bool {
        self.is_active(SERVER)
            && now >= self.all[SERVER].since + WARM_UP_NS
            && !matches!(self.ailment, Some((Ailment::Deaf, _)))
    }

    /// `is_blocked` means that the server lacks its address or waits for its disk.
    pub(super) fn probe(&self, now: u64, is_blocked: bool) -> Probe {
        let silent = |sign| Probe::Silent("the server does not answer".to_owned(), sign);
        match self.ailment {
            _ if !self.has_open_port(now) => silent(Some(Sign::Refuses)),
            Some((Ailment::Frozen, _)) => silent(Some(Sign::Frozen)),
            Some((Ailment::Busy, _)) if !is_blocked => Probe::Busy("the server is busy".to_owned()),
            None if !is_blocked => Probe::Passes,
            _ => silent(None),
        }
    }
}
