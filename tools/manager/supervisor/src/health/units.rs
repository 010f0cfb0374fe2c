//! Decides how long a unit that does not run is left alone (A9).

use std::collections::BTreeMap;
use std::time::Duration;

use crate::permission::next_pause;
use crate::{Moment, Outage, Remedy, Unit, UnitState};

/// How long an operator may keep a unit stopped while the service is down.
const URGENT_PATIENCE: Duration = Duration::from_secs(20);
/// How long an operator may keep another unit stopped, and how long a start or stop may take.
const PATIENCE: Duration = Duration::from_secs(120);
/// How long a package manager may keep a unit stopped.
const UPGRADE_PATIENCE: Duration = Duration::from_secs(1800);
/// A unit that has needed no start for this long is started without a pause again.
const STABLE: Duration = Duration::from_secs(600);

#[derive(Clone, Default)]
pub(super) struct Units(BTreeMap<String, History>);

#[derive(Clone, Default)]
struct History {
    /// The invocation with which the unit was last seen active, and the time of that check.
    active: Option<(String, Moment)>,
    /// The state of a unit that is down, and since when it has that state.
    down: Option<(UnitState, Moment)>,
    /// Whether a package manager has run since the unit was last active.
    was_upgraded: bool,
    /// Why the supervisor has started the unit since it was last active.
    cause: Option<String>,
    /// The time of the supervisor's last start, and the pause before its next one.
    started: Option<(Moment, Duration)>,
}

pub(super) fn describe(unit: &Unit) -> String {
    let words = match unit.state {
        UnitState::Active => "runs",
        UnitState::Restarting => "is being started",
        UnitState::Changing => "is starting or stopping",
        UnitState::Stopped => "has stopped",
        UnitState::Failed => "has failed",
    };
    format!("{} {words}", unit.name)
}

impl Units {
    /// Records a unit's state. Returns its outage if it has started anew.
    pub(super) fn follow(&mut self, unit: &Unit, upgrades: bool, now: Moment) -> Option<Outage> {
        let history = self.0.entry(unit.name.clone()).or_default();
        if unit.state != UnitState::Active {
            let same = history.down.filter(|(state, _)| *state == unit.state);
            history.down = same.or(Some((unit.state, now)));
            history.was_upgraded |= upgrades;
            return None;
        }
        (history.down, history.was_upgraded) = (None, false);
        let cause = history.cause.take();
        let (invocation, at) = history.active.replace((unit.invocation.clone(), now))?;
        (invocation != unit.invocation).then(|| Outage {
            ended: now,
            is_planned: false,
            length: now.since(at),
            remedy: Remedy::Restarted(vec![unit.name.clone()]),
            cause: cause.unwrap_or_else(|| {
                format!("systemd, a package or an operator restarted {}", unit.name)
            }),
        })
    }

    /// Whether the unit runs now, and was down in every earlier check.
    pub(super) fn comes_late(&self, unit: &Unit) -> bool {
        let history = self.0.get(&unit.name);
        unit.state == UnitState::Active && history.is_some_and(|history| history.active.is_none())
    }

    /// Whether somebody else has stopped the unit, and is still expected to start it.
    pub(super) fn is_left_alone(&self, unit: &Unit) -> bool {
        unit.state == UnitState::Stopped && self.0[&unit.name].cause.is_none()
    }

    /// Whether the unit has been down for too long. `is_urgent` means that the service is down too.
    pub(super) fn is_due(
        &self,
        unit: &Unit,
        is_urgent: bool,
        upgrades: bool,
        is_urged: bool,
        now: Moment,
    ) -> bool {
        use UnitState::{Active, Changing, Failed, Restarting, Stopped};
        let patience = match unit.state {
            Active | Restarting => return false,
            Changing if !is_urgent => return false,
            Stopped | Failed if is_urged => Duration::ZERO,
            Failed if !upgrades => Duration::ZERO,
            // The stop of a package can end with an error, but so does a crash beside any upgrade.
            Failed if is_urgent => URGENT_PATIENCE,
            _ if upgrades => UPGRADE_PATIENCE,
            // A package does not start a disabled unit, and `protect` disables them all.
            Stopped if self.0[&unit.name].was_upgraded => Duration::ZERO,
            Stopped if is_urgent => URGENT_PATIENCE,
            _ => PATIENCE,
        };
        self.0[&unit.name]
            .down
            .is_some_and(|(_, since)| now.since(since) >= patience)
    }

    /// Records a start, unless the pause after the previous one is not over.
    pub(super) fn try_start(&mut self, unit: &Unit, is_urged: bool, now: Moment) -> bool {
        let history = self.0.entry(unit.name.clone()).or_default();
        let last = history.started.filter(|(at, _)| now.since(*at) < STABLE);
        let last = last.map(|(at, pause)| (at, if is_urged { next_pause(None) } else { pause }));
        if last.is_some_and(|(at, pause)| now.since(at) < pause) {
            return false;
        }
        history.started = Some((now, next_pause(last.map(|(_, pause)| pause))));
        history.cause.get_or_insert_with(|| describe(unit));
        true
    }
}
