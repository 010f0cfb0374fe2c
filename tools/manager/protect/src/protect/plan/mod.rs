//! Decides the work of `protect`, without I/O.
//!
//! [`route`] needs only the state of the hosts, and selects the slow checks. [`plan`] also has their
//! results.

mod forward;
#[cfg(test)]
mod model;
mod revert;
#[cfg(test)]
mod tests;
mod way_back;

use repl_base::{Failure, procedure};
use repl_cluster::admin::{Code, warnings};
use repl_cluster::manager::admin::inventory::Step as Stage;

use super::args::Keep;
use super::facts::{Facts, Order, Peer, Progress, Service};
use super::step::{Change, Step, Steps};
pub(super) use forward::{first_progress, has_joined, is_repeated};
pub(super) use revert::left_behind_text;
pub(super) use way_back::way_back;

pub(super) type Plan = procedure::Plan<Step>;

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Request {
    pub(super) reverts: bool,
    pub(super) recovers_calls: bool,
    pub(super) keep: Option<Keep>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Route {
    /// This host copies its data to the volumes.
    First,
    /// The service runs here on the volumes already.
    Settle,
    RecoverCalls,
    /// This host takes the section of the peer with this index.
    Join(usize),
    NothingToRevert,
    /// This host leaves the service to the others.
    Leave,
    /// Ends a run whose copies no service has used.
    Abandon,
    /// This host takes the data back.
    Return,
    /// This host has taken the data back, and was interrupted then.
    FinishReturn,
}

pub(super) fn route(facts: &Facts, request: &Request) -> Result<Route, Failure> {
    match facts.progress.stage {
        Stage::Restoring => refuse(format!(
            "`{}` has not finished: repeat it first, or add --abandon",
            facts.command("restore")
        )),
        _ if request.reverts => revert::route(facts),
        _ if facts.has_missed_revert => refuse(format!(
            "the service is back in the local directories of another host, and the files here are \
             old: run `{}` here",
            facts.command("protect --revert")
        )),
        Stage::Returned => refuse(format!(
            "`{}` has not finished: repeat it first",
            facts.command("protect --revert")
        )),
        _ => forward::route(facts, request),
    }
}

pub(super) fn plan(facts: &Facts, request: &Request) -> Result<Plan, Failure> {
    let mut plan = match route(facts, request)? {
        Route::First => forward::first(facts, request),
        Route::Settle => forward::settle(facts),
        Route::RecoverCalls => forward::recover_calls(facts)?,
        Route::Join(index) => forward::join(facts, &facts.peers[index])?,
        Route::NothingToRevert => revert::nothing(facts),
        Route::Leave => revert::leave(facts),
        Route::Abandon => revert::abandon(facts),
        Route::Return => revert::take_data(facts),
        Route::FinishReturn => revert::finish(facts),
    };
    plan.warnings.extend_from_slice(&facts.survey.warnings);
    if let Some(path) = facts.survey.immutable.first() {
        return refuse(format!(
            "{path:?} has to change, but is immutable or append-only: run `chattr -ia` on it"
        ));
    }
    if plan
        .steps
        .iter()
        .any(|step| matches!(step.change, Change::ReloadRepld { .. }))
    {
        plan.warnings
            .extend(warnings(Code::StaleConfig, check_reload(facts)?));
    }
    Ok(plan)
}

/// Refuses a reload that destroys undo points. Returns the warning about other edits.
fn check_reload(facts: &Facts) -> Result<Option<String>, Failure> {
    let reload = &facts.survey.reload;
    if reload.loses_points {
        return refuse_edit(facts, "destroys undo points");
    }
    Ok((!reload.edits.is_empty()).then(|| {
        format!(
            "the reload of repld also applies these edits of {}: {}.",
            facts.config_file.display(),
            reload.edits.join("; ")
        )
    }))
}

fn refuse<T>(why: String) -> Result<T, Failure> {
    Err(Failure::Failed(why))
}

fn refuse_edit<T>(facts: &Facts, effect: &str) -> Result<T, Failure> {
    refuse(format!(
        "{} has an edit that repld has not loaded, and that {effect}: take it back, or first apply \
         it by itself with `{}`",
        facts.config_file.display(),
        facts.command("adjust")
    ))
}

/// Refuses while an operator's order forbids a start or a stop of the service.
fn check_orders(facts: &Facts) -> Result<(), Failure> {
    let (state, verb) = match facts.order {
        Some(Order::Maintenance) => ("in maintenance", "maintenance off"),
        Some(Order::Stop) => ("stopped", "service start"),
        None => return Ok(()),
    };
    refuse(format!(
        "the service is {state}: run `{}` first",
        facts.command(verb)
    ))
}

/// Returns the other host that runs or starts the service.
fn server(facts: &Facts) -> Option<&Peer> {
    facts
        .peers
        .iter()
        .find(|peer| matches!(peer.service, Service::Starting | Service::Running))
}

fn is_declared_elsewhere(facts: &Facts) -> bool {
    facts.peers.iter().any(|peer| peer.has_section)
}

/// Whether another host could start the service on the volumes' data.
fn is_shared(facts: &Facts) -> bool {
    facts.progress.is_shared || is_declared_elsewhere(facts)
}

/// Whether `auto-failover` has had the service, so that the local data may be old.
fn has_been_supervised(facts: &Facts) -> bool {
    facts.has_section && (facts.progress.stage != Stage::Idle || facts.supervisor.is_in_use)
}

fn begin(facts: &Facts, progress: Progress) -> Steps {
    let mut steps = Steps::default();
    steps.then([Change::Begin {
        progress,
        additions: facts.survey.additions.clone(),
        digest: facts.survey.reload.digest.clone(),
    }]);
    steps
}

/// Begins a join or a leave, and records whether the way back has a standby to restore.
fn begin_on_standby(facts: &Facts, stage: Stage) -> Steps {
    let old = facts.progress;
    let was_supervised = facts.supervisor.is_in_use || old.stage == stage && old.was_supervised;
    begin(
        facts,
        Progress {
            stage,
            was_supervised,
            ..old
        },
    )
}
