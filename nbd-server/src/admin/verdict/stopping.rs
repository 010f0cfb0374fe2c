//! Decides whether the resource keeps serving if one host stops now.

use super::{Answer, Quorum, list, standing_from_own_status, standing_from_primary};
use crate::admin::{Connection, Report, Role, Status};
use crate::config::Config;

/// The effect of stopping a host. Each text is a sentence for the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Stopping {
    /// The other nodes continue, or nothing is served anyway.
    Safe(String),
    /// The stop interrupts nothing now, but a node is away or its copy is not complete.
    Degrades(String),
    /// I/O stops, because another node is away or behind. That may pass.
    NotYet(String),
    /// I/O stops although no node has a fault, so waiting does not help.
    Never(String),
}

/// Judges a stop of `node`, from the answers of all nodes and the reports that these came with.
#[must_use]
pub fn stopping(
    config: &Config,
    answers: &[Answer<'_>],
    reports: &[&Report],
    node: &str,
) -> Stopping {
    let statuses = || answers.iter().filter_map(|answer| answer.said.ok());
    if statuses().all(|status| status.node != node) {
        return Stopping::Safe(format!(
            "repld of {node} does not answer, so nothing relies on it"
        ));
    }
    let follows = |status: &&Status| {
        super::primary_of(status).is_some_and(|peer| peer.connection == Connection::Connected)
    };
    let primary = statuses().filter(|status| status.role == Role::Primary);
    let (primary, others) = if let Some(status) = primary.max_by_key(|s| (s.epoch, s.quorum)) {
        let others = status
            .peers
            .iter()
            .map(|peer| standing_from_primary(peer, answers));
        (status.node.as_str(), others.collect())
    } else if let Some(name) = statuses().find(follows).and_then(|s| s.primary.as_deref()) {
        let others = answers.iter().filter(|answer| answer.node != name);
        let others = others.map(|other| standing_from_own_status(config, name, *other, answers));
        (name, others.collect())
    } else {
        return without_primary(answers, node);
    };
    let quorum = Quorum::new(config, primary, others, answers, reports);
    let faults = quorum.others.iter().filter_map(|other| {
        let fault = other.fault.or(other.is_fenced.then_some("fenced"))?;
        Some((other.name, fault))
    });
    let faults: Vec<_> = faults.collect();
    let (continues, effect) = if node == primary {
        let effect = format!("no other node can take over from {node}");
        (quorum.can_take_over(), effect)
    } else {
        // A Primary that has no majority with this node loses nothing by its stop.
        let is_needed =
            quorum.can_commit_with(|_| true) && !quorum.can_commit_with(|n| n.name != node);
        (!is_needed, format!("I/O on {primary} stops without {node}"))
    };
    match (continues, list(&faults).as_str()) {
        (true, "") => Stopping::Safe(format!("the other nodes continue without {node}")),
        (true, faults) => Stopping::Degrades(format!(
            "the others do not need {node} now, but {faults}; stop no other host until that has passed"
        )),
        (false, "") => Stopping::Never(format!("{effect}: the cluster has too few nodes")),
        (false, faults) => Stopping::NotYet(format!("{effect}: {faults}")),
    }
}

/// Without a Primary no node catches up, so waiting cannot help.
fn without_primary(answers: &[Answer<'_>], node: &str) -> Stopping {
    let newest = |is_own: bool| {
        let statuses = answers.iter().filter_map(|answer| answer.said.ok());
        let data = statuses.filter(|s| s.role != Role::Witness && (s.node == node) == is_own);
        data.map(|status| status.seq.durable).max()
    };
    if newest(true) > newest(false) {
        Stopping::Degrades(format!(
            "no node is Primary, and no other node shows data as new as that of {node}; the service may not start without {node}"
        ))
    } else {
        Stopping::Safe("no node is Primary, so nothing is served".to_owned())
    }
}
