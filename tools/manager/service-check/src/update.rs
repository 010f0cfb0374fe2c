//! The steps that this cluster still needs after a newer package was installed.
//!
//! The daemons may still be those of the last release, so only their status, `/proc` and files are
//! read. Each module decides in functions without I/O.

pub(super) mod corosync;
mod hiding;
mod programs;
mod restarts;
pub(super) mod target;

use repl_check::Host;
use repl_cluster::admin::Problem;

pub(super) fn of_programs(host: &Host<'_>) -> Option<Vec<Problem>> {
    let facts = programs::observe(
        host.config,
        host.node,
        host.report.as_ref()?,
        host.replies(),
    );
    Some(restarts::steps(&facts))
}

pub(super) fn of_hiding(host: &Host<'_>) -> Option<Problem> {
    // The check of the stores reports a failed survey.
    let survey = host.survey()?.as_ref().ok()?;
    hiding::step(host.config, host.report.as_ref(), survey)
}
