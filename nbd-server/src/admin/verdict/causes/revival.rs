//! While the phones are down, moves the causes whose commands bring them back to the top.

use crate::admin::service::Phase;
use crate::admin::verdict::survey::Survey;
use crate::admin::verdict::{Cause, Urgency, outage};
use crate::admin::{Advice, Code};

/// `primary` is the node that serves the disk.
pub(super) fn put_first(survey: &Survey<'_>, primary: Option<&str>, causes: &mut [Cause]) {
    let is_stopped = |name| {
        let service = survey.report(name).and_then(|report| report.service);
        survey.config.failover.is_some() && service.is_some_and(|s| s.phase != Some(Phase::Running))
    };
    if primary.is_some_and(|name| !survey.is_service_down(name) && !is_stopped(name)) {
        return;
    }
    // The hosts that could run the service without any other repair.
    let hosts = match primary {
        Some(name) => vec![name],
        None => Vec::from_iter(outage::candidates(survey).map(|report| &*report.node)),
    };
    for cause in causes {
        let Some(Advice {
            host,
            command: Some(_),
            loses: None,
            ..
        }) = cause.advice.first()
        else {
            continue;
        };
        let is_there = hosts.contains(&&**host);
        let urgency = match Code::named(&cause.code) {
            Some(Code::NodeDown | Code::Standalone | Code::Refused | Code::Fenced)
                if hosts.is_empty() =>
            {
                Urgency::Revives
            }
            Some(Code::NoAutoFailover | Code::Unprotected) if is_there => Urgency::Revives,
            Some(Code::Maintenance | Code::ServiceStopped) => Urgency::Order,
            Some(Code::ServiceFailed | Code::AddressNotRouted | Code::DeadMount) if is_there => {
                Urgency::Outage
            }
            _ => continue,
        };
        if matches!(cause.urgency, Urgency::Absence | Urgency::Fault) {
            cause.urgency = urgency;
        }
    }
}
