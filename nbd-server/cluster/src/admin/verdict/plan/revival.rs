//! While the phones are down, moves the causes whose commands bring them back to the top.

use crate::admin::Problem;
use crate::admin::verdict::cluster_view::{ClusterView, Service};
use crate::admin::verdict::{Urgency, outage};
use crate::admin::{Advice, Code};
use crate::manager::admin::service::Phase;

/// The faults that keep a node's copy or vote from counting.
const OF_NODE: [Code; 4] = [
    Code::NodeDown,
    Code::Standalone,
    Code::Refused,
    Code::Fenced,
];
/// The faults that keep a host from starting the service.
const OF_SUPERVISOR: [Code; 2] = [Code::NoAutoFailover, Code::Unprotected];
const ORDERS: [Code; 2] = [Code::Maintenance, Code::ServiceStopped];

pub(super) fn put_first(cluster: &ClusterView<'_>, causes: &mut [Problem]) {
    // The hosts that could run the service without any other repair.
    let hosts = match cluster.service() {
        Service::Served(name) if !are_phones_down(cluster, name) => return,
        Service::Served(name) => vec![name],
        Service::Stalled(report) if report.quorum == Some(true) => vec![&*report.node],
        _ => Vec::from_iter(outage::candidates(cluster).map(|report| &*report.node)),
    };
    let ordinary =
        |cause: &&mut Problem| matches!(cause.urgency, Urgency::Absence | Urgency::Fault);
    for cause in causes.iter_mut().filter(ordinary) {
        let Some(Advice {
            host,
            command: Some(_),
            loses: None,
            ..
        }) = cause.advice.first()
        else {
            continue;
        };
        let is = |codes: &[Code]| codes.iter().any(|code| cause.is(*code));
        let is_of_witness = cause
            .node
            .as_ref()
            .is_some_and(|name| cluster.is_witness(name));
        let is_there = hosts.contains(&&**host);
        cause.urgency = if is(&OF_NODE) && hosts.is_empty() || is(&OF_SUPERVISOR) && is_there {
            Urgency::Revives
        } else if is(&ORDERS) {
            Urgency::Order
        } else if (is(&OF_NODE) || is(&OF_SUPERVISOR)) && !is_of_witness {
            Urgency::Heir
        } else if is_there {
            Urgency::Outage
        } else {
            cause.urgency
        };
    }
}

fn are_phones_down(cluster: &ClusterView<'_>, primary: &str) -> bool {
    let service = cluster
        .report(primary)
        .and_then(|report| report.service.as_ref());
    let has_fault = service.is_some_and(|s| s.phase != Some(Phase::Running) || s.gateway_lost);
    cluster.is_service_down(primary) || cluster.config.failover.is_some() && has_fault
}
