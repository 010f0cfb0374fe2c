//! The plans of `--revert`. The way back of a first `protect` has the same steps.

use std::path::PathBuf;

use repl_base::Failure;
use repl_cluster::admin::{Code, warnings};
use repl_cluster::manager::admin::inventory::Step as Stage;

use super::{
    Plan, Route, begin, begin_on_standby, check_orders, has_been_supervised, is_declared_elsewhere,
    is_shared, refuse, server,
};
use crate::protect::facts::{Facts, Progress};
use crate::protect::step::{Change, Steps};

/// The most paths that a warning names.
const PATHS_MAX: usize = 20;
const UNLOAD: [Change; 2] = [
    Change::RemoveDropIns,
    Change::ReloadRepld { is_required: false },
];

pub(super) fn route(facts: &Facts) -> Result<Route, Failure> {
    let may_have_served = facts.progress.was_supervised || facts.has_section && facts.has_published;
    Ok(match facts.progress.stage {
        Stage::Idle | Stage::Protected if !facts.has_section => Route::NothingToRevert,
        // The local units would be a second phone system.
        Stage::Copying | Stage::Returned if server(facts).is_some() => Route::Leave,
        Stage::Copying if !may_have_served => Route::Abandon,
        Stage::Returned => Route::FinishReturn,
        Stage::Joining | Stage::Leaving if !facts.has_section => Route::Leave,
        _ if facts.has_missed_revert => Route::Leave,
        _ if !is_declared_elsewhere(facts) => {
            facts.unfinished.clone().map_or(Ok(()), refuse)?;
            if !facts.has_quorum {
                return refuse(format!(
                    "the volumes cannot be read without a quorum: `{}` names the remedy",
                    facts.command("status --all")
                ));
            }
            check_orders(facts)?;
            Route::Return
        }
        _ if facts.is_primary => {
            return refuse(format!(
                "the active host is reverted last, and keeps the service: run `{}` on {} \
                 first, or move the service to the host that shall keep it",
                facts.command("protect --revert"),
                declaring(facts)
            ));
        }
        _ => Route::Leave,
    })
}

fn declaring(facts: &Facts) -> String {
    let peers = facts.peers.iter().filter(|peer| peer.has_section);
    Vec::from_iter(peers.map(|peer| peer.name.as_str())).join(" and ")
}

pub(super) fn nothing(facts: &Facts) -> Plan {
    let me = &facts.me;
    let mut text = format!("{me} has no protected service, so there is nothing to undo here.");
    if is_declared_elsewhere(facts) {
        text += &format!("\nRun this on {}.", declaring(facts));
    }
    Plan::new(Vec::new(), text)
}

pub(super) fn leave(facts: &Facts) -> Plan {
    let (me, mut steps) = (&facts.me, begin_on_standby(facts, Stage::Leaving));
    steps.line(
        format!("disable {}", facts.supervisor.unit),
        Change::DisableSupervisor,
    );
    let line = "remove [service] from the config, and reload repld";
    steps
        .line(line, Change::RemoveSection)
        .then(UNLOAD)
        .then([Change::Forget]);
    let mut outcome =
        format!("The units of {me} stay disabled, because it lacks the current files.");
    if !facts.has_missed_revert {
        outcome +=
            " Repeat this command on the other hosts, and last on the one that runs the service.";
    }
    Plan {
        summary: format!("{me} leaves the service to the other hosts."),
        risks: vec![format!("{me} can no longer take over the service")],
        ..Plan::new(steps.0, outcome)
    }
}

pub(super) fn abandon(facts: &Facts) -> Plan {
    let mut steps = begin(facts, facts.progress);
    add_abandon(facts, &mut steps);
    to_local(facts, steps)
}

pub(super) fn finish(facts: &Facts) -> Plan {
    let mut steps = begin(facts, facts.progress);
    add_finish(facts, &mut steps);
    to_local(facts, steps)
}

pub(super) fn take_data(facts: &Facts) -> Plan {
    let mut progress = Progress {
        is_shared: !facts.silent.is_empty(),
        ..facts.progress
    };
    if !matches!(
        progress.stage,
        Stage::Copying | Stage::Starting | Stage::Returning
    ) {
        progress.was_supervised = has_been_supervised(facts);
    }
    let mut steps = begin(facts, progress);
    add_return(facts, progress, &mut steps);
    let mut plan = to_local(facts, steps);
    let left_behind = match &facts.survey.left_behind {
        Some(paths) => left_behind_text(paths),
        None => Some(
            "files outside the directories of [service] stay on the volumes. The copy names them, \
             because the volumes are not mounted now."
                .to_owned(),
        ),
    };
    plan.warnings = warnings(Code::NotReplicated, left_behind);
    let later = |why| format!("{why}. Run this command there later.");
    plan.warnings
        .extend(warnings(Code::Unprotected, facts.silent.iter().map(later)));
    plan
}

/// Returns the warning about the files that a revert does not copy.
pub(in crate::protect) fn left_behind_text(paths: &[PathBuf]) -> Option<String> {
    let mut names = Vec::from_iter(paths.iter().take(PATHS_MAX).map(|path| format!("{path:?}")));
    if paths.len() > PATHS_MAX {
        names.push(format!("and {} more", paths.len() - PATHS_MAX));
    }
    (!names.is_empty()).then(|| {
        format!(
            "these paths are in no directory of [service], so they stay on the detached volume, and \
             links to them break: {}. Move them into such a directory first, or attach and mount the \
             volume later.",
            names.join(", ")
        )
    })
}

fn to_local(facts: &Facts, steps: Steps) -> Plan {
    let me = &facts.me;
    if facts.survey.has_only_mounts {
        let outcome = format!("No host takes over the service from {me} by itself any more.");
        return Plan {
            summary: format!(
                "The service returns to the units of {me}. Its files stay on the volumes."
            ),
            risks: vec![
                "the service is restarted, and has no automatic failover afterwards".to_owned(),
            ],
            ..Plan::new(steps.0, outcome)
        };
    }
    let outcome = format!("{me} no longer uses the replicated disk for the service.");
    Plan {
        summary: format!(
            "The service returns to local directories on {me}, with its newest data.\n\
             Replaced files stay in DIRECTORY.before-protect. Each volume keeps a copy of its \
             files in its folder .protect, until the next replctl protect deletes it."
        ),
        risks: vec!["the service is stopped for the copy, and is no longer replicated".to_owned()],
        ..Plan::new(steps.0, outcome)
    }
}

/// Ends a run whose copies no service has used. The units start first, and need neither `repld` nor
/// the volumes.
pub(super) fn add_abandon(facts: &Facts, steps: &mut Steps) {
    let removes_section = facts.progress.adds_section;
    steps.line(
        "restore the units",
        Change::RestoreUnits { removes_section },
    );
    add_withdrawal_of_unused(facts, steps);
}

fn add_withdrawal_of_unused(facts: &Facts, steps: &mut Steps) {
    steps.line("release the volumes", Change::Unmount);
    if facts.has_published {
        steps.then([
            Change::Promote,
            Change::MountAll,
            Change::WithdrawUnused,
            Change::Unmount,
        ]);
    }
    add_end(
        facts,
        facts.progress.adds_section && (facts.has_published || facts.has_section),
        steps,
    );
}

/// Moves the service from the volumes to local directories.
pub(super) fn add_return(facts: &Facts, progress: Progress, steps: &mut Steps) {
    let line = format!("disable {}, and stop the service", facts.supervisor.unit);
    steps.line(line, Change::AwaitIdle).then([
        Change::Record(Progress {
            stage: Stage::Returning,
            ..progress
        }),
        Change::HangUp,
        Change::DisableSupervisor,
        Change::StopUnits,
    ]);
    add_return_after_stop(facts, progress.is_shared, steps);
}

pub(super) fn add_return_after_stop(facts: &Facts, is_shared: bool, steps: &mut Steps) {
    add_copy(facts, steps);
    add_local_start(facts, is_shared, steps);
}

/// Continues after the start of the local units.
pub(super) fn add_clean_up(facts: &Facts, steps: &mut Steps) {
    match facts.progress.stage {
        Stage::Copying => add_withdrawal_of_unused(facts, steps),
        _ => add_release(facts, false, steps),
    }
}

/// Continues after the copy. The local units have not run while the config has the section, but
/// another host may have.
pub(super) fn add_finish(facts: &Facts, steps: &mut Steps) {
    let is_shared = facts.has_section && is_shared(facts);
    if is_shared {
        add_copy(facts, steps);
    }
    add_local_start(facts, is_shared, steps);
}

fn add_copy(facts: &Facts, steps: &mut Steps) {
    let line = match facts.survey.has_only_mounts {
        true => "mount the volumes",
        false => "set the original directories aside, and copy the data back",
    };
    let is_unknown = facts.survey.left_behind.is_none();
    steps
        .line(line, Change::Promote)
        .then([Change::MountAll])
        .then(is_unknown.then_some(Change::NameLeftBehind))
        .then([Change::CopyBack]);
}

/// The units start first, and so need no quorum, unless another host could start on the volumes.
fn add_local_start(facts: &Facts, is_shared: bool, steps: &mut Steps) {
    if is_shared {
        steps.line(withdrawal(facts), Change::WithdrawAll);
    }
    let line = "remove [service] from the config, and start the units";
    steps
        .line(line, Change::RemoveSection)
        .then([Change::StartLocally]);
    add_release(facts, is_shared, steps);
}

/// Returns the words for [`Change::WithdrawAll`].
fn withdrawal(facts: &Facts) -> &'static str {
    match facts.survey.has_only_mounts {
        true => "note on the volumes that the service is no longer protected",
        false => "mark the data on the volumes as old",
    }
}

fn add_release(facts: &Facts, is_withdrawn: bool, steps: &mut Steps) {
    if is_withdrawn {
        steps.line("release the volumes, and reload repld", Change::Unmount);
    } else {
        let line = format!("{}, and reload repld", withdrawal(facts));
        steps.line(line, Change::Promote).then([
            Change::MountAll,
            Change::WithdrawAll,
            Change::Unmount,
        ]);
    }
    add_end(facts, true, steps);
}

/// Lets any host begin anew.
fn add_end(facts: &Facts, has_config_changed: bool, steps: &mut Steps) {
    steps.then((!facts.progress.was_primary).then_some(Change::Demote));
    if has_config_changed {
        steps.then(UNLOAD);
    }
    steps.then([Change::Forget]);
}
