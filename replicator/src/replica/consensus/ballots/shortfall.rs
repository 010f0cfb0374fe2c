//! Explains a missing quorum: which nodes did not answer, and which answered but do not count.

use super::Context;
use crate::memory::Memory;
use crate::meta::config::{ClusterConfig, Standing, majority};
use crate::next_step::{Message, NextStep};
use crate::quorum::{NodeReport, newest_log, other_of_two};
use crate::replica::common::configs::Configs;
use crate::replica::common::peers::Peers;
use crate::replica::common::role::RoleView;
use crate::replica::common::text::joined;
use crate::view::Sentence;
use crate::wire::frame::Report;

/// Extends `text` with the reasons why `answers` are no quorum under `config`, and the way out.
pub(super) fn explain<M: Memory>(
    cx: &Context<'_, M>,
    config: &ClusterConfig,
    answers: &[NodeReport],
    mut text: String,
) -> Message {
    let env = &*cx.env;
    let some_are_missing = answers.len() < env.nodes().count();
    if some_are_missing {
        text += &format!("; missing: {}", cx.missing_names(answers));
    }
    let counts = |r: &Report| config.standing(r.incarnation).is_some_and(Standing::counts);
    let is_new = |r: &Report| r.fresh || config.standing(r.incarnation).is_none();
    let is_damaged = |r: &Report| !is_new(r) && r.damaged;
    let is_dropped = |r: &Report| !is_new(r) && !r.damaged && !counts(r);
    let causes = [
        (
            &is_new as &dyn Fn(&Report) -> bool,
            "created anew, without data or vote",
        ),
        (&is_damaged, "not counted because of a damaged journal"),
        (&is_dropped, "dropped or not admitted yet"),
    ];
    for (applies, cause) in causes {
        let nodes = answers
            .iter()
            .filter(|(_, r)| applies(r))
            .map(|(node, _)| *node);
        if nodes.clone().next().is_some() {
            text += &format!("; {cause}: {}", env.names(nodes));
        }
    }
    // Only a Primary can restore such a node, so waiting for it never brings a quorum.
    let is_lost = |entry: &Standing| {
        let mut same_name = answers
            .iter()
            .filter(|(node, _)| env.name(*node) == entry.name);
        same_name.any(|(_, r)| r.incarnation != entry.incarnation || r.fresh || r.damaged)
    };
    let left = || config.nodes.iter().filter(|entry| !is_lost(entry));
    let members_needed = config.members() + 1 - majority(config.members());
    let is_possible = left().filter(|n| n.voter).count() >= majority(config.voters())
        && left().filter(|n| n.member).count() >= members_needed;
    let mut steps = Vec::from_iter(confirmation_step(cx, config));
    let data_nodes = answers
        .iter()
        .filter(|(node, _)| !env.config().is_witness(*node));
    if let Some((best, _)) = newest_log(config, data_nodes).filter(|_| !is_possible) {
        steps.push(NextStep::Force(env.name(*best)));
    } else if some_are_missing || !is_possible {
        steps.push(NextStep::ExplainLostHosts);
    }
    Message { text, steps }
}

/// The way on without the other of two data nodes. Other clusters have none.
fn confirmation_step<M: Memory>(cx: &Context<'_, M>, config: &ClusterConfig) -> Option<NextStep> {
    let name = other_of_two(config, cx.own.incarnation)?.name;
    let stopped = cx.confirmation.stopped_partner(config, cx.own.incarnation);
    Some(stopped.map_or(NextStep::ConfirmStopped(name), |_| {
        NextStep::StartOrForce(name)
    }))
}

/// Names the missing members if a majority of votes is reachable, but no node can be promoted
/// without one of them. Witnesses can form a majority of votes with nodes that lack acknowledged
/// writes.
pub(crate) fn missing_data_advice(
    configs: Configs<'_>,
    peers: &Peers,
    role: RoleView,
) -> Option<Sentence> {
    if role.has_primary() || !configs.reaches_voters(peers, &configs.newest()?.config) {
        return None;
    }
    let config = &configs.newest_among(peers)?.config;
    let is_available = |node: &Standing| {
        node.incarnation == configs.own()
            || peers
                .reports()
                .any(|r| r.incarnation == node.incarnation && (r.primary || !r.damaged))
    };
    let missing = config.nodes.iter().filter(|n| n.member && !is_available(n));
    // Every commit is on a majority of the members, so only a missing majority can hide one.
    if missing.clone().count() < majority(config.members()) || peers.reports().any(|r| r.serving) {
        return None;
    }
    let names = joined(missing.map(|n| n.name), " or ");
    Some(Sentence::new(format_args!(
        "the newest data may be only on {names}; start repld there, or repair the network to it"
    )))
}
