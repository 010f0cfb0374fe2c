//! Finds the smallest remedy for a `[service]` from a series of checks (A9 to A11).
//!
//! The probe decides whether the service works. A unit whose failure the probe does not show is
//! started again by itself, and never causes a stop of the others.

#[cfg(test)]
mod tests;
mod units;

use std::time::Duration;

use crate::Impairment;
use crate::{Check, Moment, Outage, Probe, Sign, Unit, UnitState};
use units::Units;

/// How long a server may be silent without a second sign. Asterisk ignores requests while it is
/// overloaded, and keeps its calls. A start gets the same time.
const SILENT_MAX: Duration = Duration::from_secs(120);
/// How long a server may be frozen, as by a debugger or for a snapshot.
const FROZEN_MAX: Duration = Duration::from_secs(15);
/// How long a port may be closed, as while a server restarts itself.
const REFUSED_MAX: Duration = Duration::from_secs(10);
/// A probe that has not passed this long after a start may be wrong, so the calls are counted.
const PROBE_DOUBTED: Duration = Duration::from_secs(30);
/// A count that stays the same for this long may be left over from the previous host.
const COUNT_BELIEVED: Duration = Duration::from_secs(1800);
/// A shorter silence does not show in the status.
const SILENT_SHOWN: Duration = Duration::from_secs(4);
/// The most that one check adds to a silence, so that a pause of the host does not count.
const CHECK_MAX: Duration = Duration::from_secs(3);
/// The checks in a row that must find a failed device or mount.
const STORAGE_FAULTS_MAX: u32 = 3;
/// A second failure within this time shows that a restart in place does not help.
const RESTART_WINDOW: Duration = Duration::from_secs(600);

/// The facts outside a check that decide about its consequence.
#[derive(Default)]
pub(crate) struct Context<'a> {
    /// Whether nothing may be restarted, as in maintenance or while writes are held.
    pub(crate) is_excused: bool,
    /// A missing address or link, which no restart repairs.
    pub(crate) network_fault: Option<&'a str>,
    /// Whether an operator has just ended maintenance.
    pub(crate) is_urged: bool,
    pub(crate) has_better_host: bool,
    /// Whether an earlier run has failed on this host.
    pub(crate) has_failed: bool,
    /// The result of the latest count of calls.
    pub(crate) calls: Option<u32>,
}

/// A consequence of a check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Start a unit that calls may not need. The text is the cause.
    Revive(String, String),
    /// Restart these units, without which the service is down.
    Restart(Vec<String>, String),
    /// Reload these units, which have started without an earlier one.
    Reload(Vec<String>),
    /// No restart of units helps on this host.
    Failed(String),
    /// A unit runs again after a restart that was not a [`Self::Restart`].
    Returned(Outage),
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Stage {
    /// The run has not passed a check yet.
    #[default]
    Starting,
    /// No check has passed since a [`Verdict::Restart`].
    Restarting,
    /// Somebody else has restarted the server, which has not answered since.
    Returning,
    Up,
}

#[derive(Clone, Default)]
pub(crate) struct Health {
    stage: Stage,
    units: Units,
    /// A check that began earlier is out of date.
    valid_from: Moment,
    checked_at: Option<Moment>,
    silent_for: Duration,
    /// The second sign of the last check, and for how long the checks have shown it.
    sign: Option<(Sign, Duration)>,
    storage_faults: u32,
    /// The units of the last [`Verdict::Restart`], and its time.
    restarted: Option<(Vec<String>, Moment)>,
    /// Whether the last check has passed.
    passes: bool,
    /// Whether any check of this run has passed.
    has_passed: bool,
    /// Whether the probe has been silent for long, and has never passed in this run.
    doubts_probe: bool,
    /// The number of calls while the probe is in doubt, and since when it has been the same.
    calls: Option<(u32, Moment)>,
    trouble: Option<String>,
    impairments: Vec<Impairment>,
}

impl Health {
    /// Returns the state for a run that an earlier supervisor has started.
    pub(crate) fn adopted() -> Self {
        Self {
            stage: Stage::Up,
            ..Self::default()
        }
    }

    pub(crate) fn has_started(&self) -> bool {
        matches!(self.stage, Stage::Up | Stage::Returning)
    }

    pub(crate) fn doubts_probe(&self) -> bool {
        self.doubts_probe
    }

    pub(crate) fn passes(&self) -> bool {
        self.passes
    }

    pub(crate) fn trouble(&self) -> Option<&str> {
        self.trouble
            .as_deref()
            .or((!self.has_started()).then_some("it is starting"))
    }

    pub(crate) fn impairments(&self) -> &[Impairment] {
        &self.impairments
    }

    /// Forgets the failed checks so far, because the service was silenced or is being restarted.
    pub(crate) fn begin_anew(&mut self, now: Moment) {
        (self.valid_from, self.checked_at) = (now, None);
        (self.silent_for, self.sign) = (Duration::ZERO, None);
    }

    pub(crate) fn judge(
        &mut self,
        check: &Check,
        context: &Context<'_>,
        now: Moment,
    ) -> Vec<Verdict> {
        if check.at < self.valid_from {
            return Vec::new();
        }
        let last = self.checked_at.replace(now);
        let elapsed = now.since(last.unwrap_or(now)).min(CHECK_MAX);
        if let Some(why) = &check.storage_fault {
            (self.passes, self.trouble) = (false, Some(why.clone()));
            self.storage_faults += u32::from(!context.is_excused);
            let is_final = self.storage_faults >= STORAGE_FAULTS_MAX;
            return Vec::from_iter(is_final.then(|| Verdict::Failed(why.clone())));
        }
        self.storage_faults = 0;
        let mut verdicts = self.follow_units(check, now);
        if self.stage == Stage::Returning && context.network_fault.is_some() {
            // A server that has started without its address will not open its port later.
            self.stage = Stage::Up;
        }
        let is_excused = context.is_excused || context.network_fault.is_some();
        self.follow_probe(check, is_excused, elapsed);
        self.describe(check, context);
        self.has_passed |= self.has_started();
        self.doubts_probe =
            !self.has_passed && (self.doubts_probe || self.silent_for >= PROBE_DOUBTED);
        let is_frozen = matches!(self.sign, Some((Sign::Frozen, _)));
        if self.doubts_probe && !is_frozen && self.has_calls(context.calls, now) {
            // The phones reach the server, so a restart would only end their calls.
            (self.silent_for, self.sign) = (Duration::ZERO, None);
        }
        if !is_excused || (planted!(RestartWithoutAddress) && !context.is_excused) {
            verdicts.extend(self.remedy(check, context, now));
        }
        verdicts
    }

    fn has_calls(&mut self, count: Option<u32>, now: Moment) -> bool {
        let Some(count) = count else {
            return false;
        };
        self.calls.take_if(|(known, _)| *known != count);
        let (_, since) = *self.calls.get_or_insert((count, now));
        count > 0 && now.since(since) < COUNT_BELIEVED
    }

    /// Whether the supervisor has restarted this unit, and the service has not worked since.
    fn awaits(&self, unit: &Unit) -> bool {
        let restarted = self
            .restarted
            .as_ref()
            .filter(|_| self.stage == Stage::Restarting);
        restarted.is_some_and(|(units, _)| units.contains(&unit.name))
    }

    /// Whether the service is known to be down without this unit.
    fn needs(&self, check: &Check, unit: &Unit) -> bool {
        let is_silent = matches!(check.probe, Some(Probe::Silent(..)));
        let is_server = check.server.as_ref() == Some(&unit.name);
        let is_last = check.units().all(|unit| unit.state != UnitState::Active);
        unit.is_essential
            || planted!(EveryUnitEssential)
            || (is_silent && (is_server || is_last))
            || (self.awaits(unit) && unit.state == UnitState::Restarting)
    }

    fn follow_units(&mut self, check: &Check, now: Moment) -> Vec<Verdict> {
        let mut verdicts = Vec::new();
        for (at, unit) in check.units().enumerate() {
            // Asterisk stores no call records if it has started without its database.
            let later = check
                .units()
                .skip(at + 1)
                .filter(|unit| unit.state == UnitState::Active);
            let later = Vec::from_iter(later.map(|unit| unit.name.clone()));
            if self.units.comes_late(unit) && !later.is_empty() {
                verdicts.push(Verdict::Reload(later));
            }
            let Some(outage) = self
                .units
                .follow(unit, check.upgrades, now)
                .filter(|_| !self.awaits(unit))
            else {
                continue;
            };
            verdicts.push(Verdict::Returned(outage));
            if self.stage == Stage::Up && check.server.as_ref().is_none_or(|s| *s == unit.name) {
                (self.stage, self.silent_for) = (Stage::Returning, Duration::ZERO);
            }
        }
        verdicts
    }

    /// Measures the silence that nothing explains.
    fn follow_probe(&mut self, check: &Check, is_excused: bool, elapsed: Duration) {
        let Some(Probe::Silent(_, sign)) = check.probe else {
            (self.silent_for, self.sign) = (Duration::ZERO, None);
            return;
        };
        let lacks_unit = check.down_units().any(|unit| {
            // A server can wait for a database that is being upgraded.
            let may_be_cause = sign.is_none() || check.server.is_none();
            self.needs(check, unit) || (may_be_cause && self.units.is_left_alone(unit))
        });
        if is_excused || lacks_unit || (check.io_waits && sign != Some(Sign::Frozen)) {
            return;
        }
        self.silent_for += elapsed;
        let same = self.sign.filter(|(known, _)| Some(*known) == sign);
        self.sign = sign.map(|sign| {
            (
                sign,
                same.map_or(Duration::ZERO, |(_, time)| time + elapsed),
            )
        });
    }

    fn describe(&mut self, check: &Check, context: &Context<'_>) {
        let needed = check.down_units().find(|unit| self.needs(check, unit));
        let fault = context
            .network_fault
            .map(str::to_owned)
            .or(needed.map(units::describe));
        let (silence, overload) = match &check.probe {
            Some(Probe::Busy(why)) if self.stage == Stage::Up => (None, Some(why)),
            Some(Probe::Silent(why, _) | Probe::Busy(why)) => (Some(why), None),
            Some(Probe::Passes) | None => (None, None),
        };
        let has_failed_before = !self.passes;
        self.passes = fault.is_none() && silence.is_none();
        if self.passes {
            self.stage = Stage::Up;
        }
        // An excused silence is not measured, and shows from its second check on.
        let is_unmeasured = has_failed_before && self.silent_for.is_zero();
        let is_shown = self.stage != Stage::Up || is_unmeasured || self.silent_for >= SILENT_SHOWN;
        self.trouble = fault.or(silence.filter(|_| is_shown).cloned());
        if check.units.is_some() {
            let others = check.down_units().filter(|unit| !self.needs(check, unit));
            let of_units = others.map(|unit| (Some(unit.name.clone()), units::describe(unit)));
            let all = of_units.chain(overload.map(|why| (None, why.clone())));
            self.impairments = all.map(|(unit, text)| Impairment { unit, text }).collect();
        }
    }

    fn remedy(&mut self, check: &Check, context: &Context<'_>, now: Moment) -> Option<Verdict> {
        let is_due = |unit: &&Unit| {
            let is_urgent = self.needs(check, unit) || check.blames_any_unit();
            self.units
                .is_due(unit, is_urgent, check.upgrades, context.is_urged, now)
        };
        let due = Vec::from_iter(check.down_units().filter(is_due));
        let needed = Vec::from_iter(due.iter().copied().filter(|unit| self.needs(check, unit)));
        if let Some(first) = needed.first() {
            // An operator who forgets to start a unit says nothing about this host.
            let may_move = context.has_better_host && first.state != UnitState::Stopped;
            return Some(self.restart(&needed, units::describe(first), may_move, now));
        }
        // This comes before another attempt, or a unit that fails slowly would always get one.
        if let Some(unit) = self.culprit(check, context) {
            return Some(Verdict::Failed(format!("{} did not start", unit.name)));
        }
        if let Some(unit) = due
            .into_iter()
            .find(|unit| self.units.try_start(unit, context.is_urged, now))
        {
            self.valid_from = now;
            return Some(Verdict::Revive(unit.name.clone(), units::describe(unit)));
        }
        self.remedy_silence(check, context, now)
    }

    /// Returns a failed unit that is probably the server, if that has never opened its port. The
    /// next run waits longer, in case the server is only slow.
    fn culprit<'a>(&self, check: &'a Check, context: &Context<'_>) -> Option<&'a Unit> {
        let is_closed = matches!(self.sign, Some((Sign::Refuses, time)) if time >= REFUSED_MAX);
        let is_due = (is_closed && !context.has_failed) || self.silent_for >= SILENT_MAX;
        let failed = check.units().filter(|unit| unit.state == UnitState::Failed);
        failed
            .last()
            .filter(|_| is_due && self.stage == Stage::Starting && check.blames_any_unit())
    }

    fn remedy_silence(
        &mut self,
        check: &Check,
        context: &Context<'_>,
        now: Moment,
    ) -> Option<Verdict> {
        let (Some(Probe::Silent(why, _)), Some(_)) = (&check.probe, &check.units) else {
            return None;
        };
        let why = match self.sign {
            Some((Sign::Frozen, time)) if time >= FROZEN_MAX => {
                format!("{why}, and the server is frozen")
            }
            Some((Sign::Refuses, time)) if time >= REFUSED_MAX && self.stage == Stage::Up => {
                why.clone()
            }
            None if planted!(SilenceIsDeath) && self.silent_for >= FROZEN_MAX => why.clone(),
            _ if self.silent_for >= SILENT_MAX => format!("{why} for {} s", SILENT_MAX.as_secs()),
            _ => return None,
        };
        let is_server = |unit: &&Unit| check.server.as_ref().is_none_or(|name| *name == unit.name);
        let units = Vec::from_iter(check.units().filter(is_server));
        Some(self.restart(&units, why, context.has_better_host, now))
    }

    /// Restarts the units, unless that has not helped before.
    fn restart(&mut self, units: &[&Unit], why: String, may_move: bool, now: Moment) -> Verdict {
        let mut names = Vec::from_iter(units.iter().map(|unit| unit.name.clone()));
        let earlier = self.restarted.take();
        let (tried, at) = earlier.unwrap_or_default();
        let is_repeated = names.iter().all(|name| tried.contains(name));
        let was_useless = self.stage == Stage::Restarting;
        if is_repeated && (was_useless || (may_move && now.since(at) < RESTART_WINDOW)) {
            return Verdict::Failed(why);
        }
        self.trouble = Some(format!(
            "{why}; restarting {} on this host",
            names.join(", ")
        ));
        let verdict = Verdict::Restart(names.clone(), why);
        names.extend(tried.into_iter().filter(|_| was_useless));
        (self.stage, self.restarted) = (Stage::Restarting, Some((names, now)));
        self.begin_anew(now);
        verdict
    }
}

impl Check {
    fn units(&self) -> impl Iterator<Item = &Unit> {
        self.units.iter().flatten()
    }

    fn down_units(&self) -> impl Iterator<Item = &Unit> {
        self.units().filter(|unit| unit.state != UnitState::Active)
    }

    /// Whether the service is down for certain, and any unit may be its server.
    fn blames_any_unit(&self) -> bool {
        self.server.is_none() && matches!(self.probe, Some(Probe::Silent(_, Some(Sign::Refuses))))
    }
}
