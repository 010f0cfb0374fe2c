//! The steps that this cluster still needs after a newer package was installed.
//!
//! The daemons may still be those of any release, so only their status, `/proc` and files are read.
//! Each module observes in its function `steps`, and decides in functions without I/O.

mod copies;
mod corosync;
pub(super) mod hiding;
mod programs;
mod restarts;
mod section;

use nbd_server::admin::Report;
use nbd_server::config::{Config, Node};
use repl_base::nodes::queries::Reply;
use repl_base::ui::explain::Code;

use super::{Item, is_data_node, warning};
use crate::failover::is_set_up;
use crate::protocols;
use crate::update_step::Step;

/// Returns the steps in the order in which to take them.
pub(super) fn steps(
    config: &Config,
    node: &Node,
    report: Option<&Report>,
    replies: &[Reply],
) -> Vec<Step> {
    let mut steps = copies::steps(config, node);
    if let Some(report) = report {
        let facts = programs::observe(config, node, report, replies);
        steps.extend(restarts::steps(&facts));
    }
    steps.extend(corosync::step(config, node));
    if let Some(service) = config.service.as_ref().filter(|_| is_data_node(node)) {
        // Only the active host has the service's files, and reading them needs a working disk.
        let active = report
            .filter(|own| own.quorum == Some(true) && !own.has(Code::DiskHangs) && is_set_up(node));
        let real_time_since_ms = active.and_then(|own| programs::real_time_since_ms(node, own));
        steps.extend(protocols::update_steps(
            service,
            active.is_some(),
            real_time_since_ms,
        ));
        if active.is_some() {
            steps.extend(section::steps(config, node, service));
        }
    }
    steps
}

pub(super) fn item(step: &Step) -> Item {
    (
        warning("update", Code::UpdateStep, &step.text),
        step.command.clone(),
    )
}
