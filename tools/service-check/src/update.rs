//! The steps that this cluster still needs after a newer package was installed.
//!
//! The daemons may still be those of any release, so only their status, `/proc` and files are read.
//! Each module observes in its function `steps`, and decides in functions without I/O.

pub(super) mod copies;
pub(super) mod corosync;
mod hiding;
mod programs;
mod restarts;
pub(super) mod section;

use repl_check::Host;
use repl_cluster::admin::problem::Problem;
use repl_cluster::config::service::ServiceConfig;
use repl_failover::is_set_up;
use repl_service::protocols;

/// Only the active host has the service's files, and reading them needs a working disk.
pub(super) fn is_active(host: &Host<'_>) -> bool {
    let has_quorum = (host.report.as_ref()).is_some_and(|own| own.quorum == Some(true));
    has_quorum && host.disk_answers() && is_set_up(host.node)
}

pub(super) fn of_programs(host: &Host<'_>) -> Option<Vec<Problem>> {
    let facts = programs::observe(
        host.config,
        host.node,
        host.report.as_ref()?,
        host.replies(),
    );
    Some(restarts::steps(&facts))
}

pub(super) fn of_servers(host: &Host<'_>, service: &ServiceConfig) -> Vec<Problem> {
    let active = host.report.as_ref().filter(|_| is_active(host));
    let real_time_since_ms = active.and_then(|own| programs::real_time_since_ms(host.node, own));
    protocols::update_steps(service, active.is_some(), real_time_since_ms)
}

pub(super) fn of_hiding(host: &Host<'_>) -> Option<Problem> {
    // The check of the stores reports a failed survey.
    let survey = host.survey()?.as_ref().ok()?;
    hiding::step(host.config, host.report.as_ref(), survey)
}
