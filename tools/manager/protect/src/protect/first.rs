//! The checks of the host that has the data, and the wait for its service.

use std::time::{Duration, Instant};

use repl_base::Failure;
use repl_base::procedure::check_interrupt;
use repl_base::system::tree::TreeStats;
use repl_cluster::admin::client::status_of;
use repl_cluster::admin::{Code, warnings};
use repl_cluster::config::size;
use repl_cluster::manager::admin::service::Phase;
use repl_service::hosts::Others;
use repl_service::local::Local;
use repl_service::systems;

use super::args::ProtectArgs;
use super::facts::{Facts, Survey};
use super::gateways::{self, Routers};
use super::installed::Installed;
use super::job::{DAEMON_WAIT, Job, say};
use super::reload::{self, Edit};
use super::{
    brief, carried, checks, freeswitch, network, plan, policy, probe_endpoint, running, section,
    transfer,
};

/// The pause between two looks at a service that is starting.
const PAUSE: Duration = Duration::from_millis(200);
const NO_QUORUM: &str = "it waits for a quorum, and replctl status --all names the remedy";

/// Refuses options that contradict the job's section, and adds the key of `--recover-calls`.
pub(super) fn check_options(job: &mut Job<'_>, args: &ProtectArgs) -> Result<(), Failure> {
    section::check_agrees(&args.options, &job.service, &job.node.name)?;
    match args.options.recover_calls {
        true => freeswitch::add_key(job),
        false => Ok(()),
    }
}

/// Chooses the section and the settings, and runs all checks.
pub(super) fn survey(
    job: &mut Job<'_>,
    others: &Others<'_>,
    facts: &Facts,
    args: &ProtectArgs,
) -> Result<Survey, Failure> {
    let me = &job.node.name;
    let mut left_behind = String::new();
    if job.own_section()?.is_some() {
        check_options(job, args)?;
    } else {
        let installed = Installed::find(&args.options.unit)?;
        left_behind = installed.text();
        job.use_section(section::compose(
            job.config,
            &args.options,
            installed,
            &super::by_hand::points(job),
        )?)?;
        if let Some(dir) = job.directories().iter().find(|dir| !dir.is_dir()) {
            return Err(usage!("--directory {dir:?} is not a directory"));
        }
        gateways::choose(job, &args.options.gateway, Routers::Add)?;
        carried::choose(job, &args.options)?;
        if args.options.recover_calls {
            freeswitch::add_key(job)?;
        }
    }
    checks::programs(job, &["rsync", "blkid", "mkfs.ext4"])?;
    checks::directories(job)?;
    super::provider::check_access(&job.service)?;
    running::check(job)?;
    // `adjust --all` runs this for a protected service, and has no such option.
    if !args.allow_unencrypted && !repl_failover::is_set_up(job.node) {
        super::local_dirs::refuse_plain_copy(job)?;
    }
    let stats = TreeStats::of(job.directories())?;
    let held = network::check(&job.service)?;
    network::check_free(&job.service)?;
    others.compare(&job.service, &stats, None)?;
    policy::choose(job, None)?;
    let no_undo = super::undo_file::choose(job, args.undo_size, None)?;
    let of_spares = super::spare_path::choose(job, others, None, args.no_spare_path)?;
    job.record.was_supervised = plan::first_progress(facts).was_supervised;
    if job.record.was_supervised {
        transfer::note_uncopied(job)?;
    } else if !plan::is_repeated(facts.progress) {
        checks::volumes(job)?;
        network::check_routes(&held)?;
        job.record.by_hand = super::by_hand::before_protect(job);
        (job.record.units, job.record.addresses) = (Vec::new(), held);
    }
    let names = systems::of_units(&job.service.units)
        .map_err(Failure::Failed)?
        .into_iter()
        .map(|profile| format!("{}, ", profile.name));
    let local = Local::of(others, &job.service, &stats, None);
    let (settings, of_settings) = freeswitch::preview(job)?;
    let found = format!(
        "Found on {me}: {}{} in {} files.",
        String::from_iter(names),
        size::text(stats.bytes),
        stats.files
    );
    let mut survey = Survey {
        summary: format!(
            "{found}\n\n{}{}{}{}{settings}",
            job.additions(),
            carried::text(job),
            local.text() + &left_behind,
            gateways::text(&job.service) + network::source_text(&job.service)
        ),
        warnings: [
            checks::warnings(job, &stats),
            // The short screen has these among its tasks.
            warnings(
                Code::BadAddress,
                checks::own_addresses(job).filter(|_| !args.is_brief()),
            ),
            super::local_dirs::warnings(job)?,
            running::warnings(job),
            warnings(
                Code::RiskyHost,
                super::dependents::warning(&job.service.units)?,
            ),
            network::warnings(&job.service),
            local.warnings,
            warnings(Code::NoUndo, no_undo),
            warnings(Code::NoSparePath, of_spares),
            warnings(Code::RiskySetting, of_settings),
        ]
        .concat(),
        mounts: job.service.mounts.clone(),
        units: job.note_units()?,
        probe_file: probe_endpoint::wanted_in(job),
        ..reload::survey(job, Edit::SectionAndSettings)?
    };
    if args.is_brief() {
        brief::first(job, &survey, &found, &left_behind, &settings)
            .replace_summary(facts, &mut survey);
    }
    Ok(survey)
}

/// Waits until the service runs or has failed. `auto-failover` limits the time of a start.
pub(super) fn await_service(job: &Job<'_>) -> Result<(), Failure> {
    let failed = |why: &str| {
        let unit = &job.failover_unit;
        failed!("the service did not start: {why}; see `journalctl -u {unit}`")
    };
    let (mut shown, mut last_active) = (None, Instant::now());
    loop {
        let has_no_quorum = || status_of(job.node).is_ok_and(|status| status.quorum == Some(false));
        let (obstacle, news) = match job.report() {
            None => (Some("auto-failover does not run"), None),
            Some(report) => match (report.phase, report.failure) {
                (Phase::Running, _) => return Ok(()),
                (_, Some(why)) => return Err(failed(&why)),
                (Phase::Stopped, None) if has_no_quorum() => {
                    (Some(NO_QUORUM), Some(NO_QUORUM.to_owned()))
                }
                (Phase::Stopped, None) => (Some("auto-failover keeps it stopped"), None),
                _ => (None, report.trouble),
            },
        };
        match obstacle {
            None => last_active = Instant::now(),
            Some(why) if last_active.elapsed() > DAEMON_WAIT => return Err(failed(why)),
            Some(_) => {}
        }
        check_interrupt()?;
        if let Some(news) = news.filter(|text| shown.as_ref() != Some(text)) {
            say(&format!("      {}", shown.insert(news)));
        }
        std::thread::sleep(PAUSE);
    }
}
