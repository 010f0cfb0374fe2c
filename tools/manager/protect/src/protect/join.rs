//! The checks and waits of each further host, which takes the section of a protected one.

use std::path::PathBuf;

use repl_base::Failure;
use repl_base::nodes::queries::{ask_all, has_missed_revert};
use repl_base::system::programs::{wait_until, within};
use repl_base::system::tree::TreeStats;
use repl_cluster::admin::{Code, warnings};
use repl_cluster::manager::admin::inventory::awaits_protect;
use repl_service::hosts::{Host, Others};
use repl_service::local::Local;
use repl_service::systems::bound_directories;

use super::args::ProtectArgs;
use super::facts::{Facts, Survey};
use super::job::{DAEMON_WAIT, Job, NOTICE_WAIT};
use super::reload::{self, Edit};
use super::{brief, carried, checks, network, plan, policy, running, section, spare_path};

/// Returns the directories of this host's config that the new section lacks.
fn dropped_directories(job: &Job<'_>) -> Vec<PathBuf> {
    let own = job.config.service.iter().flat_map(bound_directories);
    own.filter(|dir| !job.directories().contains(dir))
        .cloned()
        .collect()
}

/// Takes the section and the settings of `model`, runs all checks, and fills in the survey.
pub(super) fn survey(
    job: &mut Job<'_>,
    others: &Others<'_>,
    model: &Host<'_>,
    facts: &mut Facts,
    args: &ProtectArgs,
) -> Result<(), Failure> {
    let (me, other) = (&job.node.name, model.node.clone());
    if has_missed_revert(job.config, job.node, &other.name) {
        bail!(
            "{} has missed the revert, and the volumes have no current data: run `{}` there first",
            other.name,
            job.command("protect --revert")
        );
    }
    job.use_section(model.section.clone())?;
    section::check_agrees(&args.options, &job.service, &other.name)?;
    if args.options.recover_calls && !job.service.recovers_calls {
        return Err(usage!(
            "run `{}` on {} first, which has the service",
            job.command("protect --recover-calls"),
            other.name
        ));
    }
    let no_sqlite = super::freeswitch::check_host(job)?;
    checks::programs(job, &[])?;
    checks::directories(job)?;
    super::provider::check_access(&job.service)?;
    running::check(job)?;
    network::check(&job.service)?;
    let stats = TreeStats::of(job.directories())?;
    others.compare(&job.service, &stats, Some(&other))?;
    let local = Local::of(others, &job.service, &stats, Some(&other.name));
    facts.survey.is_configured = job.config.service.as_ref() == Some(&job.service);
    if plan::has_joined(facts) {
        facts.survey.warnings = local.warnings;
        return Ok(());
    }
    let mut dropped = dropped_directories(job);
    let mut found = warnings(Code::NotReplicated, dropped.iter().map(|dir| {
format!(
            "{dir:?} leaves this config, and stays replicated only if the volume lists it. To keep \
             it, add it to [service] on the Primary first."
        )
    }));
    dropped.retain(|dir| job.record.uncopied.directories.contains(dir));
    found.extend(warnings(Code::NoProgram, no_sqlite));
    found.extend(warnings(
        Code::RiskyHost,
        super::dependents::warning(&job.service.units)?,
    ));
    found.extend(checks::observe(job, false));
    found.extend(super::local_dirs::warnings(job)?);
    found.extend(warnings(Code::NotCarried, carried::losses(job)));
    policy::choose(job, Some(model))?;
    let no_undo = super::undo_file::choose(job, args.undo_size, Some(model))?;
    found.extend(warnings(Code::NoUndo, no_undo));
    let of_spares = spare_path::choose(job, others, Some(model), args.no_spare_path)?;
    found.extend(warnings(Code::NoSparePath, of_spares));
    let summary = format!(
        "{} has protected this service. The files of {me} stay, but are not used.\n\n{}{}",
        other.name,
        job.additions(),
        carried::text(job)
    );
    let has_footprint = model.runs_service()
        && model
            .report
            .as_ref()
            .is_some_and(|report| report.files.stamp.is_some());
    let mut survey = Survey {
        summary,
        warnings: [found, local.warnings].concat(),
        is_configured: facts.survey.is_configured,
        units: job.note_units()?,
        has_footprint,
        uncopied: dropped,
        ..reload::survey(job, Edit::SectionAndSettings)?
    };
    if args.is_brief() {
        brief::standby(job, &survey, &other.name).replace_summary(facts, &mut survey);
    }
    facts.survey = survey;
    Ok(())
}

pub(super) fn await_supervisor(job: &Job<'_>) -> Result<(), Failure> {
    let unit = &job.failover_unit;
    let absent = format!("auto-failover does not run; see `journalctl -u {unit}`");
    within(DAEMON_WAIT, || {
        job.report()
            .map(drop)
            .ok_or(Failure::Failed(absent.clone()))
    })
}

/// Waits until the `status` of `host` no longer asks for this command.
pub(super) fn await_notice(job: &Job<'_>, host: &str) {
    wait_until(NOTICE_WAIT, || {
        let replies = ask_all(job.config, job.node);
        let mut reports = replies.iter().flatten();
        reports
            .find(|report| report.node == host)
            .is_some_and(|report| !awaits_protect(report, &job.node.name))
    });
}
