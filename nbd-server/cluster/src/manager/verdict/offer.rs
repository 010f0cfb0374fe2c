//! Rates the findings of `auto-failover` about the service's offer. The active host compares itself
//! with the record, and reports the result. A standby reports the faults of its last run.

use crate::admin::Problem;
use crate::admin::facts::topics::OFFER;
use crate::admin::verdict::harm::Harm;
use crate::admin::verdict::rules::{Found, Host, Pair};
use crate::admin::{Code, Severity};
use crate::config::Config;

pub(crate) fn of_host(_: &Config, host: Host<'_>) -> Found {
    let rate = |finding: &Problem| {
        let harm = match (finding.severity, finding.code) {
            (Severity::Notice, _) => Harm::Unknown,
            (_, Code::ServedCertificate) => Harm::Unattended,
            (_, Code::LastChoice) => Harm::Drift,
            _ => Harm::Aside,
        };
        finding.rated(&host.node.name, harm)
    };
    let findings = host.get(&OFFER).unwrap_or_default();
    Ok(findings.iter().map(rate).collect())
}

/// Names a host whose version neither records nor compares the offer.
pub(crate) fn of_standby(pair: Pair<'_>) -> Found {
    pair.get(&OFFER).map(|_| Vec::new())
}
