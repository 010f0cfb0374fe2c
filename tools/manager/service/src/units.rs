//! Starts, stops and queries the service's units.

use std::process::Command;
use std::slice::from_ref;
use std::time::{Duration, Instant};

use repl_base::system::programs::UNLIMITED;
use repl_base::system::step::{self, Cancel};
use repl_base::system::systemd::Property::{
    ActiveState, ControlGroup, InvocationID, LoadState, SubState,
};
use repl_base::system::systemd::{self, Properties};
use repl_cluster::admin::Problem;
use repl_cluster::host::shell::quoted;
use repl_cluster::manager::admin::impairment::unfit;
use supervisor::UnitState;

use super::{containers, lingering};
use crate::view::ServiceUnits;
use crate::view::units::show;
use crate::{groups, say, warn};

/// How long systemd may take to answer, or stay unreachable as during `daemon-reexec`.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// How long each unit of a failed service may take to stop. A hung server never does.
pub const FAILED_GRACE: Duration = Duration::from_secs(5);
/// How long killed units may take to stop before they are killed again. A stop command that hangs
/// is a new process.
const KILL_PERIOD: Duration = Duration::from_millis(500);
/// How long the state of a healthy unit counts while systemd announces no change.
pub const FULL_LOOK: Duration = Duration::from_secs(20);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The state of one unit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unit {
    pub state: UnitState,
    /// The control group of the unit, or an empty text.
    pub group: String,
    /// Changes with each start.
    pub invocation: String,
    /// Whether a start command of the unit is running.
    pub is_starting: bool,
}

impl Unit {
    fn of(shown: &Properties) -> Option<Self> {
        Some(Self {
            state: match shown.all(ActiveState).next()? {
                "active" | "reloading" | "refreshing" => UnitState::Active,
                "inactive" => UnitState::Stopped,
                "failed" => UnitState::Failed,
                _ => UnitState::Changing,
            },
            group: shown.text(ControlGroup).to_owned(),
            invocation: shown.text(InvocationID).to_owned(),
            is_starting: matches!(shown.text(SubState), "start" | "start-post"),
        })
    }

    fn is_stopped(&self) -> bool {
        matches!(self.state, UnitState::Stopped | UnitState::Failed)
    }
}

/// Makes systemd read changed drop-ins.
pub fn reload() -> Result<(), String> {
    let mut command = Command::new(systemd::SYSTEMCTL);
    step::run(command.arg("daemon-reload"), ANSWER_TIMEOUT, &|| false)
        .result()
        .map(drop)
}

/// Has running units read their settings again. Not every unit can do that.
pub fn reload_each(units: &[String]) {
    if let Err(why) = systemd::run(&["reload"], units, ANSWER_TIMEOUT, &|| false) {
        warn(&why);
    }
}

/// Returns the state of each unit, or `None` if systemd does not answer.
pub fn query(units: &[String], cancel: Cancel<'_>) -> Option<Vec<Unit>> {
    let properties = [ActiveState, SubState, InvocationID, ControlGroup];
    let shown = systemd::show(&properties, units, ANSWER_TIMEOUT, cancel).ok()?;
    let states = Vec::from_iter(shown.iter().filter_map(Unit::of));
    (states.len() == units.len()).then_some(states)
}

/// Describes each unit that systemd could not start at all.
pub fn unusable(units: &[String]) -> Result<Vec<Problem>, Problem> {
    let silent = |_| {
        unfit("systemd does not answer, and the units of [service] need it")
            .run("see its state", "systemctl status --no-pager")
    };
    let shown = show(&[LoadState], units).map_err(silent)?;
    let problem = |(name, state): (&String, &str)| match state {
        "loaded" => None,
        "not-found" => Some(
            unfit(format!("{name} is not installed"))
                .fix("install its package, or correct units under [service]"),
        ),
        "masked" => Some(
            unfit(format!("{name} is masked"))
                .run("unmask it", format!("systemctl unmask {}", quoted(name))),
        ),
        _ => Some(unfit(format!("{name} has an error")).run(
            "see it",
            format!("systemctl status --no-pager {}", quoted(name)),
        )),
    };
    let states = shown.iter().flat_map(|unit| unit.all(LoadState));
    Ok(units.iter().zip(states).filter_map(problem).collect())
}

pub fn reset_failed(units: &[String], cancel: Cancel<'_>) {
    let _ = systemd::run(&["reset-failed"], units, ANSWER_TIMEOUT, cancel);
}

/// Starts a unit. Only its own `TimeoutStartSec=` limits that.
pub fn start(name: &String, cancel: Cancel<'_>) -> Result<(), String> {
    let (unit, began) = (from_ref(name), Instant::now());
    // Starts that the gate has refused count against systemd's start limit.
    reset_failed(unit, cancel);
    say(&format!("starting {name}"));
    while let Err(why) = systemd::run(&["start"], unit, UNLIMITED, cancel) {
        if cancel() {
            return Err(why);
        }
        // `systemctl` also fails if it loses systemd, and the unit may still be starting.
        let is_stopped = are_stopped(unit, cancel);
        if is_stopped || began.elapsed() > ANSWER_TIMEOUT {
            warn(&why);
            let cause = is_stopped.then(|| unusable(unit).ok()?.pop()).flatten();
            return Err(cause.map_or_else(|| format!("{name} did not start"), |cause| cause.text));
        }
        std::thread::sleep(RETRY_PAUSE);
    }
    Ok(())
}

fn are_stopped(units: &[String], cancel: Cancel<'_>) -> bool {
    let states = query(units, cancel);
    states.is_some_and(|states| states.iter().all(Unit::is_stopped))
}

/// Stops the units in reverse order, and kills each one that takes longer than `grace`. Returns
/// whether all had stopped before `cancel` held.
pub fn stop(units: &[String], grace: Duration, cancel: Cancel<'_>) -> bool {
    are_stopped(units, cancel)
        || units
            .iter()
            .rev()
            .all(|unit| stop_with_members(unit, grace, cancel))
}

fn stop_with_members(name: &String, grace: Duration, cancel: Cancel<'_>) -> bool {
    say(&format!("stopping {name}"));
    let stop = |units: &[String]| {
        systemd::run(&["stop"], units, grace, cancel).is_ok() || kill(units, ANSWER_TIMEOUT, cancel)
    };
    let mut stopped = vec![name.clone()];
    if !stop(&stopped) {
        return false;
    }
    // The earlier units need the rest of the time.
    let limit = grace / 2;
    let found = ServiceUnits::find(&stopped, |names, units| {
        systemd::show(names, units, limit, cancel)
    });
    // If systemd does not answer, the audit's sweep ends the members.
    if let Ok(members @ [_, ..]) = found.as_ref().map(ServiceUnits::members) {
        // `systemctl stop` does not wait for the members' jobs.
        let jobs = systemd::run(
            &["list-jobs", "--no-legend", "--full"],
            members,
            limit,
            cancel,
        );
        if !stop(&with_stop_job(&jobs.unwrap_or_default())) {
            return false;
        }
        let states = members
            .iter()
            .zip(query(members, cancel).unwrap_or_default());
        stopped.extend(
            states
                .filter(|(_, unit)| unit.is_stopped())
                .map(|(name, _)| name.clone()),
        );
    }
    lingering::await_end(&stopped, limit, cancel, say);
    true
}

fn with_stop_job(jobs: &str) -> Vec<String> {
    let unit = |line: &str| match Vec::from_iter(line.split_whitespace())[..] {
        [_, unit, "stop", _] => Some(unit.to_owned()),
        _ => None,
    };
    jobs.lines().filter_map(unit).collect()
}

/// Kills the units. Returns whether they stop within `limit`.
pub fn kill(units: &[String], limit: Duration, cancel: Cancel<'_>) -> bool {
    let began = Instant::now();
    loop {
        // The stop job comes first, or `Restart=` would start a killed unit again.
        let _ = systemd::run(&["stop", "--no-block"], units, ANSWER_TIMEOUT, cancel);
        let _ = groups::kill_each(containers::unit::groups(units));
        let _ = systemd::run(&["kill", "--signal=SIGKILL"], units, ANSWER_TIMEOUT, cancel);
        if systemd::run(&["stop"], units, KILL_PERIOD, cancel).is_ok() || are_stopped(units, cancel)
        {
            return true;
        }
        if cancel() || began.elapsed() >= limit {
            return false;
        }
        std::thread::sleep(RETRY_PAUSE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_block_of_systemctl_show_is_one_unit() {
        let block = |state| format!("LoadState=loaded\nActiveState={state}\nInvocationID=7\n");
        let shown = ["active", "failed", "activating", "inactive"].map(block);
        let state = |block: &str| Some(Unit::of(&Properties::parse(block))?.state);
        let states = Vec::from_iter(shown.iter().filter_map(|block| state(block)));
        use UnitState::{Active, Changing, Failed, Stopped};
        assert_eq!(states, [Active, Failed, Changing, Stopped]);
        assert_eq!(state(""), None);
    }
}
