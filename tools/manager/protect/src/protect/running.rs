//! Applies the audit of the running system to the plan and to its steps.

use std::time::Duration;

use repl_base::Failure;
use repl_base::nodes::idle::{self, IdleWait};
use repl_base::procedure::check_interrupt;
use repl_base::ui::status::warning;
use repl_cluster::admin::{Code, Problem};
use repl_cluster::manager::admin::service::CallCount;
use repl_failover::count_calls;
use repl_service::audit::{self, Stance, Subject};
use repl_service::containers;

use super::args::ProtectArgs;
use super::job::{Job, say};
use super::units;

/// How long the search for processes outside the units may take, and then their stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
const COUNT_PAUSE: Duration = Duration::from_millis(400);

fn subject(job: &Job<'_>) -> Subject {
    Subject::new(&job.service, Stance::Unprotected)
}

/// Refuses if this host lacks a container, would run the service on other files, or could hang.
pub(super) fn check(job: &Job<'_>) -> Result<(), Failure> {
    if !repl_failover::is_set_up(job.node) {
        repl_check::refuse_hanging_snapshots(job.node)?;
    }
    let findings = Subject::new(&job.service, Stance::Standby)
        .audit_paths()
        .map_err(Failure::Failed)?;
    let problems = findings
        .into_iter()
        .chain(containers::obstacles(&job.service.units));
    match Vec::from_iter(problems.map(|problem| problem.to_string())) {
        problems if problems.is_empty() => Ok(()),
        problems => Err(failed!(
            "on {}, {}",
            job.node.name,
            problems.join("; also, ")
        )),
    }
}

/// Describes the data that the service writes outside the directories of the plan.
pub(super) fn warnings(job: &Job<'_>) -> Vec<Problem> {
    findings(&subject(job))
}

/// Prints what the audit finds on a host that is protected.
pub(super) fn report(job: &Job<'_>, args: &ProtectArgs) {
    let subject = Subject::current(&job.service, &job.node.run_dir)
        .transpose()
        .filter(|_| !args.undo);
    let found = subject.map(|subject| subject.map_or_else(unaudited, |known| findings(&known)));
    for finding in found.into_iter().flatten() {
        say(&format!("\n{}", warning(&finding).trim_end()));
    }
}

fn findings(subject: &Subject) -> Vec<Problem> {
    subject.audit().unwrap_or_else(unaudited)
}

fn unaudited(why: String) -> Vec<Problem> {
    vec![Problem::warning(Code::NotReplicated, why)]
}

/// Waits for a moment without calls. The operator has accepted their end, so the limit only ends the
/// wait. So does a count that fails, as it does for a service that is stopped.
pub(super) fn await_idle(job: &Job<'_>) -> Result<(), Failure> {
    let mut wait = IdleWait::before_certain_stop(Duration::from_secs(idle::LIMIT_SECS));
    let counter = job.service.calls.as_ref().filter(|_| job.awaits_idle);
    while let Some(count) = counter.map(count_calls).filter(Result::is_ok) {
        check_interrupt()?;
        match wait.is_over(&CallCount::now(count)) {
            Ok(false) => std::thread::sleep(COUNT_PAUSE),
            Ok(true) => break,
            Err(why) => {
                say(&format!("      {why}; stopping it now"));
                break;
            }
        }
    }
    check_interrupt()
}

/// Disables and stops the units, and then the processes of the service that run outside them.
pub(super) fn retire(job: &mut Job<'_>, names: &[String]) -> Result<(), Failure> {
    // Disabling can take seconds, which must not lie between the last count and the stop.
    units::disable(names)?;
    await_idle(job)?;
    units::retire(names)?;
    let strays = subject(job).strays(STOP_TIMEOUT).map_err(Failure::Failed)?;
    if !strays.is_empty() {
        // The way back can start those processes only through their units.
        for unit in &mut job.record.units {
            unit.is_active |= job.service.units.contains(&unit.name);
        }
        job.save()?;
    }
    for stray in &strays {
        say(&format!(
            "      stopping {}, which runs outside its unit",
            stray.label
        ));
    }
    audit::evict(&strays, STOP_TIMEOUT, &|| false);
    Ok(())
}

/// Refuses if a process or a container can still write to one of the directories.
pub(super) fn refuse_writers(job: &Job<'_>) -> Result<(), Failure> {
    match subject(job).writer().map_err(Failure::Failed)? {
        Some(writer) => Err(failed!(
            "{writer} after the units have stopped: stop it, or add its unit to the service"
        )),
        None => Ok(()),
    }
}
