//! The findings about the service's networks beside that of the phones.

use crate::admin::catalogue::load::sparing;
use crate::admin::{Advice, Code, Problem, Severity};
use crate::config::Config;
use crate::manager::admin::placement::{Attachment, Reach};
use crate::manager::admin::service::ServiceReport;

/// The most networks that get a finding each. `lost_networks` in the status has them all.
const FINDINGS_MAX: usize = 3;

/// Returns a finding for each network that this host does not reach. The verdict compares the
/// hosts, because a network that all have lost makes none of them a worse choice.
pub fn findings(config: &Config, node: &str, report: &ServiceReport) -> Vec<Problem> {
    // An IPv6 network often shares its cable with the phones, whose finding says enough.
    let known = Vec::from_iter(report.problems().iter().map(Problem::remedy));
    let is_new = |own: &Attachment| {
        own.link_fault
            .as_ref()
            .is_none_or(|why| !known.contains(why))
    };
    let networks = report.networks.iter();
    let lost = networks.filter(|(_, own)| own.is_lost() && is_new(own));
    let mut findings = Vec::from_iter(
        lost.take(FINDINGS_MAX)
            .map(|(name, own)| no_network(config, node, name, own)),
    );
    if let Some((first, to)) = findings.first_mut().zip(report.awaited_move.as_deref()) {
        first.advice.push(move_now(config, node, to, report));
    }
    findings
}

/// Whether this host may not ping one of its gateways.
pub fn is_untested(report: &ServiceReport) -> bool {
    let mut networks = report.networks.values();
    networks.any(|own| own.gateway == Reach::Forbidden)
}

fn no_network(config: &Config, node: &str, name: &str, own: &Attachment) -> Problem {
    let remedy = own.link_fault.clone().unwrap_or_else(|| {
        let mut networks = config.service.iter().flat_map(|s| s.other_networks());
        let gateway = networks.find(|n| n.name == name).and_then(|n| n.gateway);
        let gateway = gateway.map_or_else(|| "there".to_owned(), |ip| ip.to_string());
        format!("the gateway {gateway} does not answer ping: check it, and the link to it")
    });
    let text = format!("{node} does not reach the network {name}");
    sparing(Code::NoNetwork, Severity::Degraded, &text)
        .on(node)
        .fix(remedy)
}

fn move_now(config: &Config, node: &str, to: &str, report: &ServiceReport) -> Advice {
    let wait = match report.calls {
        Some(_) => format!("the service moves to {to} at a moment without calls"),
        None => format!("{to} reaches it, but the service stays because its calls are not counted"),
    };
    let text = format!("{wait}; to end the calls and move it now");
    Advice::replctl(config, node, text, &format!("move {to}"))
}
