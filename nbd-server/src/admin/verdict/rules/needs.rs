//! The rules for the software that a host needs to run the service.

use super::{Difference, Found, Host, Pair};
use crate::admin::Finding;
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
    // Up to version 0.6.0 no host reports them, which is not worth a notice during each update.
    if !model.facts.has(&EQUIPMENT) || !host.facts.has(&EQUIPMENT) {
        return Ok(Vec::new());
    }
    let (needs, lacks) = (model.get(&EQUIPMENT)?.needs, host.get(&EQUIPMENT)?.lacks);
    let name = &host.node.name;
    let found = needs.intersection(&lacks).map(|need| Difference {
        host: name.clone(),
        finding: Finding::from(&need.problem(name)),
        harm: Harm::NoStart,
        keys: &[],
    });
    Ok(found.collect())
}
