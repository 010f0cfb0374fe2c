//! The carried files in the plan of `protect`, and on its way back.

use std::path::PathBuf;

use repl_base::Failure;
use repl_base::system::programs::wait_until;
use repl_base::system::tree::{self, cannot};
use repl_cluster::admin::{Code, Severity};
use repl_cluster::manager::config::service::VolumeMount;
use repl_service::backups::description::Setting;
use repl_service::files::carry::proposal::{self, RISK};
use repl_service::files::carry::{self, Pass, RunId};
use repl_service::files::class::{Site, is_below};
use repl_service::files::edits::hidden;
use repl_service::files::footprint::{Footprint, build, neighbours};
use repl_service::files::lists::{self, List};
use repl_service::files::store::{self, Store};
use repl_service::{containers, listeners};

use super::args::Options;
use super::job::{Job, NOTICE_WAIT, say};

fn site<'a>(Job { node, service, .. }: &'a Job<'_>) -> Site<'a> {
    Site { node, service }
}

/// Adds the known kinds and the paths of `--carry` to a new section.
pub(super) fn choose(job: &mut Job<'_>, options: &Options) -> Result<(), Failure> {
    let site = site(job);
    let known = proposal::propose(
        site,
        &build::at_present(site),
        containers::project_files(&job.service),
    );
    let mut paths = Vec::from_iter(known.into_keys());
    lists::refuse_missing(&options.carry, |path| paths.contains(path))?;
    paths.extend(lists::to_carry(&options.carry)?);
    if paths.is_empty() {
        return Ok(());
    }
    let service = containers::with_projects(&lists::moved(&job.service, &paths, List::Carry)?);
    job.use_section(lists::rewritten(
        &job.record.section,
        &job.service,
        &service,
    )?)?;
    lists::refuse_unreadable(&paths)
}

/// Returns the paragraphs for the plan of a host.
pub(super) fn text(job: &Job<'_>) -> String {
    let carried = (!job.service.carry.is_empty()).then(|| {
        format!(
            "\nThe paths under carry follow the service: they replace a host's own files before it starts \
             there, and only the active host has their jobs. {RISK}\n"
        )
    });
    let others = listeners::problems(&job.service)
        .into_iter()
        .map(|text| format!("\nNotice: {text}.\n"));
    carried.into_iter().chain(others).collect()
}

/// Warns of the losses of a new standby's other servers.
pub(super) fn losses(job: &Job<'_>) -> Vec<String> {
    neighbours::notices(site(job))
}

/// Drops the `settings` that come with the volume, and warns of the paths that only the backup's
/// `old` config carries.
pub(super) fn fit_restore(
    job: &Job<'_>,
    old: &toml::Table,
    settings: &mut Vec<Setting>,
) -> Option<String> {
    let paths = old
        .get("service")
        .and_then(|service| service.get("carry")?.as_array());
    let paths = paths.into_iter().flatten().filter_map(toml::Value::as_str);
    let (carried, mut left): (Vec<_>, Vec<_>) =
        paths.partition(|path| job.service.carry.contains(&path.into()));
    settings.retain(|setting| !is_below(&setting.path, &carried));
    left.retain(|path| {
        settings
            .iter()
            .all(|setting| setting.path.as_os_str() != *path)
    });
    (!left.is_empty()).then(|| {
        format!(
            "the backup has {left:?}, which are installed only if carry under [service] lists them."
        )
    })
}

/// Waits until this new standby has compared itself with the active host, and prints the differences.
pub(super) fn await_comparison(job: &Job<'_>) {
    let compared = || {
        job.report()
            .map(|report| report.files)
            .filter(|files| files.model.is_some())
    };
    wait_until(NOTICE_WAIT, || compared().is_some());
    for finding in compared().iter().flat_map(|files| &files.differences) {
        if finding.severity != Severity::Notice {
            say(&format!("      warning: {finding}"));
        }
    }
}

/// Warns of the edits that nothing will report after a revert.
pub(super) fn unused_edits(job: &Job<'_>) -> Option<String> {
    let mut findings = job.report()?.files.findings.into_iter();
    let found = findings.find(|finding| finding.is(Code::UnusedEdit))?;
    Some(format!(
        "{}, and nothing reports that afterwards. See `{}` first.",
        found.text,
        job.command("files edits")
    ))
}

/// Gives this host the volume's carried files and its jobs, permanently. A failure stops nothing.
pub(super) fn bring_back(job: &Job<'_>) {
    let install = |carry: &[PathBuf]| {
        let mut pass = Pass::begin(job.node, carry, None)?;
        if !carry.is_empty() && !job.pending.is_empty() {
            pass.serve(
                &Store::on_volume(&job.pending)?,
                &RunId("revert".to_owned()),
            )?;
        }
        pass.end()
    };
    if carry::is_in_use(job.node, &job.service.carry) {
        let faults = install(&job.service.carry)
            .map(|faults| Vec::from_iter(faults.into_iter().map(|fault| fault.text)));
        // A pass without paths still puts the jobs back.
        let warnings = faults.inspect_err(|_| drop(install(&[])));
        super::warn(
            &warnings
                .unwrap_or_else(|error| vec![format!("the carried files may be old: {error}")]),
        );
    }
}

/// Moves the carried files of a volume among its drafts, so that no later service gets them.
pub(super) fn withdraw(mount: &VolumeMount) -> Result<(), Failure> {
    let dir = store::unlock(&mount.point);
    match tree::exists(&dir)? {
        true => super::transfer::withdraw(mount, dir.file_name().unwrap_or_default().as_ref()),
        false => Ok(()),
    }
}

/// Removes what this host has recorded about the service's files and its offer.
pub(super) fn forget(job: &Job<'_>) -> Result<(), Failure> {
    tree::remove(&Footprint::path(job.node))?;
    tree::remove(&repl_cluster::manager::admin::offer::record_path(job.node))?;
    tree::remove(&repl_cluster::manager::admin::offer::failure_path(job.node))?;
    tree::remove(&hidden::dir(&job.node.data_dir))?;
    carry::forget(job.node).map_err(cannot("clean", &job.node.data_dir))
}
