//! The commands' requests about the service's [offer](repl_service::offer).

use std::time::Duration;

use repl_base::Failure;
use repl_base::system::programs::{poll, wait_until, within};
use repl_base::ui::output::say;
use repl_cluster::admin::{Code, Problem, Severity};
use repl_cluster::manager::admin::offer::{OfferReport, Task, Work};
use repl_cluster::manager::admin::service::{Phase, ServiceReport, ServiceRequest};

use super::nodes::{NodeAnswer, Nodes};
use super::{checks, first_answers};

/// How long `auto-failover` may take for a task, during which it can be in the middle of a look.
const TASK_TIMEOUT: Duration = Duration::from_secs(40);
/// How long the standbys may take to fetch the record.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(10);
/// The shortest limit for a comparison.
const COMPARISON_TIME: Duration = Duration::from_secs(120);
/// A longer wait for a comparison is announced.
const QUIET_TIME: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(300);

pub(super) fn report_of(nodes: &Nodes<'_>, host: &str) -> Option<ServiceReport> {
    nodes.request(host, ServiceRequest::Show).ok()?.report
}

fn offer_of(node: &NodeAnswer) -> Option<&OfferReport> {
    node.report()?.offer.as_ref()
}

fn losses(offer: &OfferReport) -> impl Iterator<Item = &Problem> {
    offer
        .findings
        .iter()
        .filter(|found| found.is(Code::NotOffered) && found.severity != Severity::Notice)
}

/// Returns the findings of a host that `service accept` ends.
fn acceptable(node: &NodeAnswer) -> Vec<&Problem> {
    let all = offer_of(node).into_iter().flat_map(|own| &own.findings);
    let former = all.filter(|found| found.is(Code::LastChoice));
    offer_of(node)
        .into_iter()
        .flat_map(losses)
        .chain(former)
        .collect()
}

/// Whether the present run on `host` is known to lack a port of the phones.
pub(super) fn lacks_phone_port(nodes: &Nodes<'_>, host: &str) -> bool {
    report_of(nodes, host)
        .and_then(|report| report.offer)
        .is_some_and(|own| own.lacks_phone_port)
}

pub(super) fn has_losses(nodes: &Nodes<'_>, host: &str) -> bool {
    let offer = report_of(nodes, host).and_then(|report| report.offer);
    offer.is_some_and(|own| losses(&own).next().is_some())
}

/// Has `host` carry out a task, unless it runs without `[service]`.
pub(super) fn order(nodes: &Nodes<'_>, host: &str, work: Work) -> Result<(), Failure> {
    let id = getrandom::u64().map_err(|error| Failure::Failed(error.to_string()))?;
    within(TASK_TIMEOUT, || {
        match report_of(nodes, host).map(|report| report.offer) {
            Some(offer) if offer.as_ref().is_none_or(|own| own.done_task == Some(id)) => {
                return Ok(());
            }
            Some(_) => nodes.send(host, ServiceRequest::Offer(Task { id, work }))?,
            None => {}
        }
        Err(Failure::Failed(format!(
            "auto-failover on {host} does not answer; run replctl status --all"
        )))
    })?;
    await_copies(nodes);
    Ok(())
}

/// Waits until the hosts have the same record. One that cannot fetch it reports that itself.
fn await_copies(nodes: &Nodes<'_>) {
    wait_until(SPREAD_TIMEOUT, || {
        let answers = nodes.look(None);
        let versions = || {
            answers
                .answering()
                .filter_map(offer_of)
                .map(|own| own.version)
        };
        versions().min() == versions().max()
    });
}

/// The result of a host's comparison.
#[derive(Default)]
pub(super) struct Compared {
    /// Each loss, with its repair.
    losses: Vec<String>,
    /// A sentence for each part that was not compared.
    gaps: Vec<String>,
}

impl Compared {
    /// Returns the gaps, or prints the losses and fails with `why`.
    pub(super) fn require_all(self, why: &str) -> Result<Vec<String>, Failure> {
        for loss in &self.losses {
            say(&format!("Lost: {loss}"));
        }
        match self.losses.is_empty() {
            true => Ok(self.gaps),
            false => Err(Failure::Failed(why.to_owned())),
        }
    }
}

/// Waits for the comparison on `host`, and prints the items that work there. The loss of a port of
/// the phones ends the wait.
pub(super) fn await_comparison(nodes: &Nodes<'_>, host: &str, limit: Duration) -> Compared {
    let is_final = |report: &Option<ServiceReport>| {
        report.as_ref().is_some_and(|report| {
            report.phase != Phase::Running
                || report
                    .offer
                    .as_ref()
                    .is_none_or(|own| own.outcome.is_some() || own.lacks_phone_port)
        })
    };
    let mut report = poll(QUIET_TIME, POLL, || report_of(nodes, host), is_final);
    if !is_final(&report) {
        eprintln!("replctl: waiting for the ports and trunks on {host}");
        report = poll(
            limit.max(COMPARISON_TIME),
            POLL,
            || report_of(nodes, host),
            is_final,
        );
    }
    let offer = report.and_then(|report| report.offer).unwrap_or_default();
    if let Some(outcome) = offer.outcome.as_ref().filter(|own| !own.working.is_empty()) {
        say(&format!("{host}: offers {}", outcome.working));
    } else if offer.lacks_phone_port {
        say(&format!(
            "{host}: lacks a port of the phones, so the other tests are cut short"
        ));
    }
    await_copies(nodes);
    let unfinished = || {
        vec![format!(
            "{host} has not finished the test of its ports and trunks"
        )]
    };
    Compared {
        losses: losses(&offer).map(ToString::to_string).collect(),
        gaps: offer.outcome.map_or_else(unfinished, |own| own.gaps),
    }
}

/// `replctl service accept`. Returns a description of the effect.
///
/// The advice about a small loss on the active host must not accept a standby's too. So the standbys
/// count only if that host has none.
pub(super) fn accept(nodes: &Nodes<'_>) -> Result<String, Failure> {
    checks::names(nodes.config, nodes.here, &nodes.here.name)?;
    let answers = first_answers(nodes);
    let active = answers
        .primary()
        .filter(|node| node.report().is_some_and(ServiceReport::works));
    let host = active.map(NodeAnswer::name).ok_or_else(|| {
        Failure::Failed(
            "nothing was accepted, because the service does not work: run replctl status --all"
                .into(),
        )
    })?;
    let mut lacking = Vec::from_iter(
        answers
            .answering()
            .filter(|node| !acceptable(node).is_empty()),
    );
    if lacking.is_empty() {
        return Ok(format!(
            "{host} reports no loss, so there is nothing to accept"
        ));
    } else if lacking.iter().any(|node| node.name() == host) {
        lacking.retain(|node| node.name() == host);
    } else {
        order(nodes, host, Work::AcceptStandbys)?;
    }
    let mut effects = Vec::new();
    for node in lacking {
        order(nodes, node.name(), Work::Accept)?;
        for finding in acceptable(node) {
            say(&format!("Accepted: {}", finding.text));
        }
        effects.push(format!("{} no longer reports these losses", node.name()));
    }
    Ok(effects.join("; "))
}
