//! Rates what `auto-failover` has found in the service's files outside the volumes. A footprint is
//! too large for a fact, so each standby compares itself, and reports the result.

use crate::admin::Problem;
use crate::admin::facts::topics::FOOTPRINT;
use crate::admin::verdict::harm::Harm;
use crate::admin::verdict::rules::{Found, Host, Pair};
use crate::admin::{Code, Severity};
use crate::config::Config;

fn rated(host: Host<'_>, findings: &[Problem]) -> Vec<Problem> {
    let rate = |finding: &Problem| {
        let harm = match (finding.severity, finding.code) {
            (Severity::Notice, _) => Harm::Unknown,
            (_, Code::UnusedEdit | Code::OldCopy) => Harm::Unattended,
            _ => Harm::Drift,
        };
        finding.rated(&host.node.name, harm)
    };
    findings.iter().map(rate).collect()
}

pub(crate) fn of_host(_: &Config, host: Host<'_>) -> Found {
    // `of_standby` names a host without this fact, if there is a service.
    Ok(rated(
        host,
        &host.get(&FOOTPRINT).unwrap_or_default().findings,
    ))
}

pub(crate) fn of_standby(pair: Pair<'_>) -> Found {
    let (_, mut report) = pair.get(&FOOTPRINT)?;
    if report.model.as_ref() != Some(&pair.active.node.name) {
        report.differences.clear();
    }
    Ok(rated(pair.standby, &report.differences))
}
