//! Rates the faults of a service under Pacemaker that its scheduler cannot see.

use super::{Found, Host};
use crate::admin::Problem;
use crate::admin::facts::topics::RISKS;
use crate::admin::verdict::harm::Harm;
use crate::config::Config;

pub(super) fn of_host(_: &Config, host: Host<'_>) -> Found {
    let rate = |finding: &Problem| finding.rated(&host.node.name, Harm::Aside);
    // A host of 0.7.0 lacks the fact, which is not worth a notice during an update.
    match host.facts.has(&RISKS) {
        true => Ok(host.get(&RISKS)?.iter().map(rate).collect()),
        false => Ok(Vec::new()),
    }
}
