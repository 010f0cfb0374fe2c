//! The plans that protect a service: on the host with the data, and on each further host.

use repl_base::Failure;
use repl_cluster::manager::admin::inventory::Step as Stage;

use super::{
    Plan, Request, Route, begin, begin_on_standby, check_orders, has_been_supervised,
    is_declared_elsewhere, refuse, refuse_edit,
};
use crate::protect::args::Keep;
use crate::protect::facts::{Facts, Peer, Progress, Service};
use crate::protect::step::{Change, Steps};

const RELOAD: Change = Change::ReloadRepld { is_required: true };

pub(super) fn route(facts: &Facts, request: &Request) -> Result<Route, Failure> {
    facts.unfinished.clone().map_or(Ok(()), refuse)?;
    Ok(if let Some(index) = model(facts) {
        Route::Join(index)
    } else if !facts.supervisor.serves_all {
        check_others(facts)?;
        check_orders(facts)?;
        Route::First
    } else if request.recovers_calls && !facts.supervisor.recovers_calls {
        Route::RecoverCalls
    } else {
        Route::Settle
    })
}

/// Returns the index of the host whose section this one has to take, if there is one.
fn model(facts: &Facts) -> Option<usize> {
    let stage = facts.progress.stage;
    let is_new = !facts.has_section || stage == Stage::Joining;
    // A protected standby has nothing to copy, also while the service is stopped.
    let is_followed =
        |peer: &Peer| peer.is_primary && stage == Stage::Protected && peer.has_same_section;
    let find = |fits: &dyn Fn(&Peer) -> bool| {
        facts
            .peers
            .iter()
            .position(|peer| peer.has_section && fits(peer))
    };
    find(&|peer| peer.service == Service::Running).or(find(&|peer| {
        peer.stage == Stage::Protected && (is_new || is_followed(peer))
    }))
}

/// Refuses unless all other hosts answer, and leave the volumes to this one.
fn check_others(facts: &Facts) -> Result<(), Failure> {
    if !facts.silent.is_empty() {
        return refuse(facts.silent.join("; "));
    }
    for peer in &facts.peers {
        let (name, protect) = (&peer.name, facts.command("protect"));
        return refuse(match peer.service {
            _ if !facts.has_section && peer.has_section => format!(
                "the config of {name} declares a service already: run `{protect}` there first"
            ),
            Service::Starting => {
                format!("the service is starting on {name}: repeat this when it runs")
            }
            Service::Down | Service::Running => format!(
                "{name} would take over during the copy: run `systemctl stop {}` there first, and \
                 `{protect}` there afterwards",
                facts.supervisor.unit
            ),
            Service::Unsupervised if peer.is_primary => format!(
                "{name} is Primary: if this host has the service's data, run `{}` there",
                facts.command("demote")
            ),
            Service::Unsupervised => continue,
        });
    }
    Ok(())
}

/// Whether the record has the state from before an unfinished copy to the volumes.
pub(in crate::protect) fn is_repeated(progress: Progress) -> bool {
    match progress.stage {
        Stage::Copying | Stage::Starting => true,
        Stage::Returning => !progress.was_supervised,
        _ => false,
    }
}

/// Returns the record with which the host with the data begins.
pub(in crate::protect) fn first_progress(facts: &Facts) -> Progress {
    let (old, is_shared) = (facts.progress, is_declared_elsewhere(facts));
    if !is_repeated(old) {
        return Progress {
            stage: Stage::Copying,
            adds_section: !facts.has_section,
            was_supervised: has_been_supervised(facts),
            was_primary: facts.is_primary,
            is_shared,
            can_start: false,
        };
    }
    // Once `auto-failover` has run, the volumes may have writes that the local directories lack.
    let stage = match old.stage {
        Stage::Copying if !facts.supervisor.is_in_use => Stage::Copying,
        _ => Stage::Starting,
    };
    Progress {
        stage,
        is_shared,
        can_start: false,
        ..old
    }
}

pub(super) fn first(facts: &Facts, request: &Request) -> Plan {
    let (me, survey, progress) = (&facts.me, &facts.survey, first_progress(facts));
    let mut steps = begin(facts, progress);
    if facts.supervisor.is_in_use {
        steps
            .line("stop auto-failover and its service", Change::AwaitIdle)
            .then([Change::HangUp, Change::StopSupervisor]);
    }
    steps.line(format!("make {me} Primary"), Change::Promote);
    for mount in &survey.mounts {
        let (name, point) = (&mount.volume, mount.point.display());
        let line = format!("format the volume {name} if it is blank, and mount it on {point}");
        steps.line(line, Change::Prepare(mount.clone()));
    }
    // With a section in the config, the service may have written to the volume.
    let keep = facts.has_section.then_some(Keep::Volume).or(request.keep);
    let line = "copy the directories that the volume lacks; the originals stay";
    steps
        .line(line, Change::WithdrawUnused)
        .then([Change::ChooseDirectories(keep)]);
    // The second pass takes the changes from the time of the first, which may be hours.
    steps.then([Change::CopyLive, Change::CopyLive]);
    if let Some(line) = retire_line(facts) {
        steps
            .line(line, Change::RecordProjects(survey.units.clone()))
            .then([Change::RetireUnits(survey.units.clone())]);
    }
    // The volume of a supervised service has Asterisk's settings already.
    let probe_file = survey
        .probe_file
        .clone()
        .filter(|_| !progress.was_supervised);
    let endpoint = probe_file.as_ref().map_or(String::new(), |file| {
        let name = file.file_name().unwrap_or_default().display();
        format!(", add the probe's endpoint to {name}")
    });
    let line = format!("copy the last changes{endpoint}, and unmount");
    steps
        .line(line, Change::CopyLast { probe_file })
        .then([Change::Publish, Change::Unmount]);
    steps
        .line(configure_line(facts), Change::WriteConfig)
        .then([RELOAD]);
    steps.then([Change::Record(Progress {
        stage: Stage::Starting,
        can_start: true,
        ..progress
    })]);
    add_start(facts, &mut steps);
    let risk = format!("the service restarts on {me}, which ends its calls");
    confirmed(facts, steps, risk, outcome(facts))
}

pub(super) fn add_start(facts: &Facts, steps: &mut Steps) {
    let line = format!("enable {}, and wait for the service", facts.supervisor.unit);
    steps
        .line(line, Change::StartService)
        .then([Change::Finish]);
}

pub(super) fn settle(facts: &Facts) -> Plan {
    let mut steps = Steps::default();
    // A power cut between the first two steps must leave something that starts the service.
    steps.then([
        Change::EnableSupervisor,
        Change::DisableUnits(facts.survey.units.clone()),
        Change::ReloadSupervisor,
        Change::Finish,
    ]);
    Plan::new(steps.0, outcome(facts))
}

pub(super) fn recover_calls(facts: &Facts) -> Result<Plan, Failure> {
    let mut edits = facts.survey.reload.edits.clone();
    edits.extend(
        facts
            .survey
            .reload
            .changes_service
            .then(|| "[service]".to_owned()),
    );
    if !edits.is_empty() {
        return refuse_edit(facts, &format!("changes {}", edits.join("; ")));
    }
    let mut steps = begin(
        facts,
        Progress {
            stage: Stage::Protected,
            ..facts.progress
        },
    );
    steps
        .line(configure_line(facts), Change::WriteSectionOnly)
        .then([RELOAD, Change::ReloadSupervisor, Change::AwaitRecoveryHooks]);
    steps
        .line("restart FreeSWITCH", Change::AwaitIdle)
        .then([Change::RestartFreeswitch]);
    let risk = format!("FreeSWITCH restarts on {}, which ends its calls", facts.me);
    Ok(confirmed(facts, steps, risk, outcome(facts)))
}

/// Whether this host is a standby for the service of this run already.
pub(in crate::protect) fn has_joined(facts: &Facts) -> bool {
    facts.progress.stage == Stage::Protected
        && facts.survey.is_configured
        && facts.supervisor.service != Service::Unsupervised
        && facts.supervisor.is_enabled
}

pub(super) fn join(facts: &Facts, model: &Peer) -> Result<Plan, Failure> {
    let (me, survey, unit) = (&facts.me, &facts.survey, &facts.supervisor.unit);
    let outcome = format!(
        "{me} is a standby for the service.{}",
        next_steps(facts, &[])
    );
    if has_joined(facts) {
        let mut steps = Steps::default();
        steps.then([Change::ReloadSupervisor]);
        return Ok(Plan::new(steps.0, outcome));
    } else if let Some(dir) = survey.uncopied.first() {
        return refuse(format!(
            "{dir:?} still has to be copied from {me}, but {} has the service: run `systemctl stop \
             {unit}` there, which ends its calls, and repeat this. Or remove that directory from \
             [service] here",
            model.name
        ));
    }
    let mut steps = begin_on_standby(facts, Stage::Joining);
    if let Some(line) = retire_line(facts) {
        steps.line(line, Change::RetireUnits(survey.units.clone()));
    }
    steps
        .line(configure_line(facts), Change::StopSupervisor)
        .then([Change::WriteConfig, RELOAD]);
    steps
        .line(format!("enable {unit}"), Change::StartStandby)
        .then([Change::Finish, Change::AwaitNotice(model.name.clone())])
        .then(survey.has_footprint.then_some(Change::AwaitComparison));
    let risk = format!("{me} stops its own units, and stands by for that service");
    Ok(confirmed(facts, steps, risk, outcome))
}

fn confirmed(facts: &Facts, steps: Steps, risk: String, outcome: String) -> Plan {
    Plan {
        summary: facts.survey.summary.clone(),
        risks: vec![risk],
        ..Plan::new(steps.0, outcome)
    }
}

fn retire_line(facts: &Facts) -> Option<String> {
    let units = &facts.survey.units;
    (!units.is_empty()).then(|| format!("disable and stop {}", units.join(", ")))
}

fn configure_line(facts: &Facts) -> String {
    format!(
        "write [service] to {}, and reload repld",
        facts.config_file.display()
    )
}

/// Returns the operator's remaining work. The hosts in `unprotected` still need this command.
fn next_steps(facts: &Facts, unprotected: &[&Peer]) -> String {
    if facts.is_nested {
        return String::new();
    }
    let join = |peer: &&Peer| {
        (
            format!("Now on {}, so that it can take over", peer.name),
            "protect",
        )
    };
    let mut steps = Vec::from_iter(unprotected.iter().map(join));
    steps.push((
        "When all hosts are set up, prove that each can take over. The phones pause at each move"
            .to_owned(),
        "drill",
    ));
    let Some(tasks) = &facts.survey.tasks else {
        return steps
            .iter()
            .map(|(text, verb)| format!("\n\n{text}:\n  {}", facts.command(verb)))
            .collect();
    };
    steps.push((
        "See what is still missing, such as alerts and a backup".to_owned(),
        "check",
    ));
    let own = (!tasks.is_empty()).then(|| format!("Your tasks from above: {}.", tasks.join(", ")));
    let commands = steps
        .iter()
        .map(|(text, verb)| format!("{text}:\n        {}", facts.command(verb)));
    let lines = (1..)
        .zip(own.into_iter().chain(commands))
        .map(|(number, text)| format!("\n  {number}.  {text}"));
    format!("\n\nLeft to do:{}", String::from_iter(lines))
}

pub(super) fn outcome(facts: &Facts) -> String {
    let is_unprotected =
        |peer: &&Peer| peer.service == Service::Unsupervised || !peer.has_same_section;
    let next = next_steps(
        facts,
        &Vec::from_iter(facts.peers.iter().filter(is_unprotected)),
    );
    format!(
        "The service on {} uses the replicated disk.{next}",
        facts.me
    )
}
