//! Rates the findings of `auto-failover` about the service's offer. The active host compares itself
//! with the record, and reports the result. A standby reports the faults of its last run.

use crate::admin::facts::topics::OFFER;
use crate::admin::verdict::Cause;
use crate::admin::verdict::harm::Harm;
use crate::admin::verdict::rules::{Found, Host, Pair};
use crate::admin::{Code, Finding, Severity};
use crate::config::Config;

pub(crate) fn of_host(_: &Config, host: Host<'_>) -> Found {
    let rate = |finding: &Finding| {
        let harm = match (finding.severity, finding.code()) {
            (Severity::Notice, _) => Harm::Unknown,
            (_, Some(Code::ServedCertificate)) => Harm::Unattended,
            (_, Some(Code::LastChoice)) => Harm::Drift,
            _ => Harm::Aside,
        };
        Cause::rated(&host.node.name, &finding.bounded(), harm)
    };
    let findings = host.get(&OFFER).unwrap_or_default();
    Ok(findings.iter().map(rate).collect())
}

/// Names a host whose version neither records nor compares the offer.
pub(crate) fn of_standby(pair: Pair<'_>) -> Found {
    pair.get(&OFFER).map(|_| Vec::new())
}
