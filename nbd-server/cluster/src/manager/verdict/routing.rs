//! Advises a move if a provider's address cannot come to the service.
//!
//! While the provider does not answer, no host can tell who has the address. So `auto-failover` stays
//! where it is, and the operator decides.

use crate::admin::Problem;
use crate::admin::verdict::Urgency;
use crate::admin::verdict::cluster_view::ClusterView;
use crate::admin::verdict::harm::Harm;
use crate::admin::{Advice, Code, Status};
use crate::manager::verdict::moving;

pub(crate) fn advise_move(cluster: &ClusterView<'_>, causes: &mut [Problem]) {
    let primary = cluster.service().serving();
    // With an address that is only unconfirmed, the service may have calls.
    let is_stuck = |report: &&Status| {
        let mut findings = report.findings.iter();
        report.service.as_ref().is_some_and(|own| own.down)
            && findings.any(|finding| Harm::of(finding) == Harm::NoRoute)
    };
    let stuck = primary
        .and_then(|name| cluster.report(name))
        .filter(is_stuck);
    let unrouted = causes
        .iter_mut()
        .find(|cause| cause.is(Code::AddressNotRouted) && cause.node.as_deref() == primary);
    let Some((stuck, cause)) = stuck.zip(unrouted) else {
        return;
    };
    let targets = Vec::from_iter(cluster.reports().filter(|other| {
        other.node != stuck.node
            && !cluster.is_witness(&other.node)
            && moving::judge(cluster, primary, &other.node).is_ok()
    }));
    let step = |to: &str, text: String| {
        Advice::replctl(cluster.config, &stuck.node, text, &format!("move {to}"))
    };
    let on = |to: &str| {
        step(
            to,
            format!("move the service to {to}, which can take the address"),
        )
    };
    let back = |to: &str| {
        step(
            to,
            format!("if {to} had the address last, move the service back to it"),
        )
    };
    let steps = match targets.iter().find(|to| !to.has(Code::NoProviderAccess)) {
        Some(able) => vec![on(&able.node)],
        None => Vec::from_iter(targets.iter().map(|target| back(&target.node))),
    };
    if !steps.is_empty() {
        (cause.advice, cause.urgency) = (steps, Urgency::Revives);
    }
}
