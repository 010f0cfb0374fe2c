//! The rules for the software that a host needs to run the service.

use super::{Found, Host, Pair};
use crate::admin::facts::needs::Need;
use crate::admin::facts::topics::EQUIPMENT;
use crate::admin::verdict::harm::Harm;
use crate::config::Config;

pub(super) fn of_host(_: &Config, host: Host<'_>) -> Found {
    unmet(host, host)
}

pub(super) fn of_standby(pair: Pair<'_>) -> Found {
    unmet(pair.active, pair.standby)
}

/// Names the needs of `model` that `host` lacks.
fn unmet(model: Host<'_>, host: Host<'_>) -> Found {
    // A host that does not report them is not worth a notice.
    if !model.facts.has(&EQUIPMENT) || !host.facts.has(&EQUIPMENT) {
        return Ok(Vec::new());
    }
    let (needs, lacks) = (model.get(&EQUIPMENT)?.needs, host.get(&EQUIPMENT)?.lacks);
    let name = &host.node.name;
    let found = |need: &Need| need.problem(name).rated(name, Harm::NoStart);
    Ok(needs.intersection(&lacks).map(found).collect())
}
