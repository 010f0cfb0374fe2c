//! The ways out of an interrupted restore. None of them needs the repository.

use repl_base::Failure;
use repl_cluster::admin::{Code, Problem, warnings};
use repl_cluster::manager::admin::inventory::Step as Stage;

use super::{Goal, Plan, end, is_supervised, refuse, start_and_end, take_volumes, texts};
use crate::protect::restore::args::Request;
use crate::protect::restore::facts::{Facts, Mark, User, aside};
use crate::protect::restore::progress::{Progress, State};
use crate::protect::restore::step::{Action, Steps};

const COMPLETE: &str = "The restore is complete. replctl check names any steps that are left.";

/// The process that takes the way back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::protect::restore) enum Caller {
    /// The command itself, which reports its failure.
    Command,
    /// Nobody reads the output of the rescue. So the restore stays in the status, and keeps its
    /// backup and its download for the next attempt.
    Rescue,
}

/// Plans the return of the service: on the old data before the first write, and on the backup's
/// after the last one. Only a supervisor starts the service, so no second one can run.
pub(in crate::protect::restore) fn way_back(facts: &Facts, caller: Caller) -> Plan {
    let progress = match &facts.progress {
        None => return Plan::new(Vec::new(), "Nothing was changed"),
        Some(progress) if facts.stage == Stage::Restoring => progress,
        Some(_) => {
            return Plan::new(
                Vec::new(),
                format!("See `{}`", facts.command("status --all")),
            );
        }
    };
    let mut steps = Steps::default();
    let held = progress
        .volumes
        .iter()
        .filter(|v| facts.user(v) == User::Restore);
    steps.add(held.cloned().map(Action::Release));
    let state = match progress.state {
        State::Writing => "The volumes are half restored, so the service cannot start",
        _ if facts.is_rewinding => "A rewind is unfinished, so the service cannot start",
        _ if facts.orders.maintenance.is_on => "The service is in maintenance, and stays as it is",
        State::Untouched => {
            let state = "The volumes have their old data";
            lift(&mut steps, facts, progress);
            if caller == Caller::Command {
                end(&mut steps, facts, progress);
                return Plan::new(steps.list, state);
            }
            state
        }
        // Only the rescue has read the config after the section was written.
        State::Written
            if caller == Caller::Rescue && progress.is_installed && !facts.has_section =>
        {
            "The volumes are restored, but the config has lost its [service] since"
        }
        State::Written => {
            go_forward(&mut steps, facts, progress);
            "The volumes are restored"
        }
    };
    let restore = facts.command("restore");
    let outcome = format!("{state}. Fix that, and run `{restore}` to continue, or add --abandon");
    Plan::new(steps.list, outcome)
}

fn lift(steps: &mut Steps, facts: &Facts, progress: &Progress) {
    if let Some(own) = progress.stop_to_lift(facts.orders.stopped) {
        steps.line("start the service").add([Action::Lift(own)]);
    }
}

/// Starts the service on the restored volumes, unless this host's own units still run.
fn go_forward(steps: &mut Steps, facts: &Facts, progress: &Progress) {
    if !progress.installs {
        steps.add([Action::HandOver]);
        lift(steps, facts, progress);
    } else if facts.phase.is_none() && (progress.is_switching || progress.is_handed_over) {
        steps.line(format!(
            "finish the setup, and enable {}",
            facts.failover_unit
        ));
        if !progress.is_handed_over && !progress.is_installed {
            steps.add([
                Action::StopSupervisor,
                Action::RetireUnits,
                Action::InstallStaged,
                Action::WriteSection,
            ]);
        }
        if !progress.is_handed_over {
            steps.add([Action::ReloadRepld, Action::HandOver]);
        }
        steps.add([Action::EnableSupervisor]);
    }
}

fn short_plan(summary: &str, risk: &str, steps: Steps, outcome: &str) -> Plan {
    Plan {
        summary: summary.to_owned(),
        risks: vec![risk.to_owned()],
        ..Plan::new(steps.list, outcome)
    }
}

/// Plans the rest of a restore whose volumes the service may be using.
pub(super) fn start_only(facts: &Facts, progress: &Progress) -> Plan {
    let mut steps = Steps::default();
    start_and_end(&mut steps, facts, progress);
    short_plan(
        "A restore was interrupted here after it had written all data.",
        "the interrupted restore is finished, and no data changes",
        steps,
        progress.outcome.as_deref().unwrap_or(COMPLETE),
    )
}

/// Plans the end of a restore whose service runs again on `host`.
pub(super) fn tidy(facts: &Facts, progress: &Progress, host: &str, goal: &Goal) -> Plan {
    const NOTHING: &str =
        "This run has restored nothing. If you still need the backup, run replctl restore again.";
    const TOO_LATE: &str = "it is too late to abandon the restore, because the service has run \
        since. Only replctl rewind returns to the former data, and loses all later changes.";
    let mut steps = Steps::default();
    end(steps.line(texts::ENDING), facts, progress);
    let own = progress.outcome.as_deref().filter(|_| host == facts.me);
    let complete = own.unwrap_or(COMPLETE);
    let (outcome, warning) = match (progress.state, goal) {
        (State::Written, Goal::Abandon) => (complete, Some(TOO_LATE.to_owned())),
        (State::Written, Goal::Restore(given)) if progress.is_repeated_by(given) => {
            (complete, None)
        }
        _ => (NOTHING, None),
    };
    let summary = format!("A restore was interrupted here, but the service runs on {host} by now.");
    let risk = "that restore is closed, and no data changes";
    Plan {
        warnings: warnings(Code::Restore, warning),
        ..short_plan(&summary, risk, steps, outcome)
    }
}

pub(super) fn abandon(facts: &Facts, earlier: Option<&Progress>) -> Result<Plan, Failure> {
    let Some(progress) = earlier else {
        return Ok(nothing_to_abandon(facts));
    };
    let (mut steps, names) = (Steps::default(), progress.volumes.join(", "));
    let stopped = facts.orders.stopped;
    let mut starts = progress.stop_to_lift(stopped).is_some();
    let effect = match (progress.state, &progress.mark) {
        (State::Untouched, _) => "the volumes keep their old data",
        (_, Some(mark)) => {
            steps.line(format!("rewind {names} to the mark before the restore"));
            if !facts.is_rewinding {
                check_mark(facts, mark)?;
                take_volumes(&mut steps, facts, progress);
                steps.each(&progress.volumes, Action::Release);
                starts |= is_supervised(facts, progress) && !stopped.is_on;
            }
            let (mark, volumes) = (mark.clone(), progress.volumes.clone());
            steps.add([
                Action::Reach(State::Writing),
                Action::Rewind { mark, volumes },
                Action::Reach(State::Untouched),
            ]);
            "the volumes get the data from before the restore"
        }
        (State::Written, None) => "the volumes keep the backup's data, because there is no mark",
        (State::Writing, None) => {
            starts = false;
            "the volumes stay unusable until another restore, because there is no mark"
        }
    };
    steps.line("release the volumes to the service, and delete the download");
    let unused = progress
        .volumes
        .iter()
        .filter(|v| facts.user(v) != User::Mount);
    steps.add(unused.cloned().map(Action::Release));
    steps.add(starts.then_some(Action::Start));
    end(&mut steps, facts, progress);
    let summary = format!("The restore of {names} was interrupted.");
    let outcome = format!("The restore is abandoned: {effect}.");
    let mut plan = short_plan(&summary, effect, steps, &outcome);
    if stopped.is_on && !starts {
        let start = facts.command("service start");
        let text = format!("the service stays stopped until you run `{start}`.");
        plan.warnings
            .push(Problem::warning(Code::ServiceStopped, text));
    }
    if progress.is_switching {
        let text = format!(
            "this host's own units stay disabled, and the changes to its config and its local \
             settings stay. {} has the original settings.",
            aside(&facts.config_file).display()
        );
        plan.warnings.push(Problem::warning(Code::Restore, text));
    }
    Ok(plan)
}

fn check_mark(facts: &Facts, mark: &str) -> Result<(), Failure> {
    if facts.marks.iter().any(|known| known.record == mark) {
        return Ok(());
    }
    refuse(format!(
        "this node no longer has the mark before the restore: run `{}` to finish it, or `{}` on a \
         host that has the mark",
        facts.command("restore"),
        facts.command(&format!("rewind --to {mark}"))
    ))
}

/// A command that is killed during its download leaves no record, but some files.
fn nothing_to_abandon(facts: &Facts) -> Plan {
    let mut steps = Steps::default();
    steps.add([Action::DeleteDownload(
        facts.download_dir(&Request::default()),
    )]);
    let mut text = "No restore is unfinished on this host.".to_owned();
    if facts.orders.stopped.is_on {
        text += &format!(
            "\nA restore whose host was lost before its mark has written nothing. Then run `{}`.",
            facts.command("service start")
        );
    }
    if let Some(Mark { record, name }) = facts.marks.last() {
        text += &format!(
            "\nThe last mark of a restore is {name:?}. This returns to the data of that time, and \
             loses all later changes:\n  {}",
            facts.command(&format!("rewind --to {record}"))
        );
    }
    Plan::new(steps.list, text)
}
