//! The causes for maintenance and for a stopped service. Every data node reports these orders, but
//! each is one cause of the whole cluster.

use crate::admin::Problem;
use crate::admin::verdict::Urgency;
use crate::admin::verdict::cluster_view::ClusterView;
use crate::admin::{Code, Status, faults};

pub(crate) fn find(cluster: &ClusterView<'_>, primary: Option<&str>) -> Vec<Problem> {
    let is_ready = |r: &Status| r.phase().is_some() && !r.has(Code::Rewinding);
    let can_start = primary.is_some_and(|name| cluster.report(name).is_none_or(is_ready));
    let cause = |code, finding: fn(_, _) -> crate::admin::Problem| {
        let hosts = cluster.reports().filter(|report| report.has(code));
        let host = hosts.min_by_key(|report| Some(report.node.as_str()) != primary)?;
        let finding = finding(cluster.config, host.node.as_str());
        let urgency = match (code, primary) {
            (Code::Maintenance, None) => Urgency::First,
            _ => Urgency::Fault,
        };
        // `service start` waits for the service, so the repair of the Primary comes first.
        let advice = (code == Code::Maintenance || can_start).then_some(finding.advice);
        let cause = Problem::cause(code, None, urgency, finding.text);
        Some(cause.with(advice.unwrap_or_default()))
    };
    let maintenance = cause(Code::Maintenance, faults::maintenance);
    let stopped = cause(Code::ServiceStopped, faults::service_stopped);
    // `service start` works in maintenance, but the end of maintenance starts no stopped service.
    stopped.into_iter().chain(maintenance).collect()
}
