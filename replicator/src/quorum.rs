//! Pure functions that evaluate the nodes' reports: whether they form a quorum, and which config
//! and log are the newest (T2 to T4, T6, F1 to F3).

use std::cmp::Reverse;

use crate::meta::config::{ClusterConfig, ConfigAt, Standing, majority};
use crate::types::*;
use crate::wire::frame::Report;

/// A node and its report.
pub(crate) type NodeReport = (NodeId, Report);

/// Whether a node still has everything that it promised and acknowledged, so that its vote counts.
fn is_sound(report: &Report) -> bool {
    !report.fresh && !report.damaged
}

/// The newest config in any of the reports.
pub(crate) fn newest_config(nodes: &[NodeReport]) -> Option<&ConfigAt> {
    let configs = nodes.iter().filter_map(|(_, r)| r.config.as_ref());
    configs.max_by_key(|c| c.at)
}

/// An epoch above `seen` and above every epoch in the reports.
pub(crate) fn epoch_above(nodes: &[NodeReport], seen: Epoch) -> Epoch {
    let epochs = nodes.iter().flat_map(|(_, r)| {
        let config = r.config.as_ref().map_or(Epoch(0), |c| c.at.epoch);
        [r.promised, r.tail.epoch, config]
    });
    Epoch(epochs.fold(seen, Epoch::max).0 + 1)
}

/// The node with the newest log among those that count in `config`. The first one wins a tie.
pub(crate) fn newest_log<'a>(
    config: &ClusterConfig,
    nodes: impl IntoIterator<Item = &'a NodeReport>,
) -> Option<&'a NodeReport> {
    let counts = |r: &Report| config.standing(r.incarnation).is_some_and(Standing::counts);
    let nodes = nodes.into_iter().filter(|(_, r)| is_sound(r) && counts(r));
    nodes.min_by_key(|(_, r)| Reverse(r.tail))
}

/// Checks that `nodes` are a quorum under `config`: a majority of the voters, and enough members
/// that the others cannot commit without them. The error describes the shortfall.
///
/// `committed` is the last config that is known to be committed. `confirmed` means that a confirmed
/// stop stands in for one vote.
pub(crate) fn quorum(
    config: &ConfigAt,
    committed: Option<&ConfigAt>,
    confirmed: bool,
    nodes: &[NodeReport],
) -> Result<(), String> {
    let ConfigAt { at, config } = config;
    let count = |counts: fn(&ClusterConfig, Incarnation) -> bool| {
        let blank = planted!(BlankGrantCounts);
        let counts = |r: &Report| is_sound(r) && counts(config, r.incarnation) || blank;
        nodes.iter().filter(|(_, r)| counts(r)).count()
    };
    let votes = count(ClusterConfig::is_voter) + usize::from(confirmed);
    let members = count(ClusterConfig::is_member);
    let votes_needed = match config.members() {
        1 if planted!(ExemptAfterRestart) => 1,
        _ => majority(config.voters()),
    };
    let members_needed = config.members() - majority(config.members()) + 1;
    if votes < votes_needed || members < members_needed {
        return Err(if votes < votes_needed {
            let voters = config.voters();
            format!("{votes} of {voters} voters are available, but {votes_needed} are needed")
        } else {
            format!(
                "too few of the nodes with the current data answer: {members}, instead of \
                 {members_needed}"
            )
        });
    }
    // With two data nodes, either one may have continued alone after a confirmed stop (F3), and may
    // have missed a pending change. So both must answer, unless the change itself lists one as
    // stopped. The change could not have committed otherwise (M3).
    let is_committed = nodes.iter().any(|(_, r)| r.committed >= at.seq);
    let before =
        committed.filter(|c| c.at < *at && !is_committed && has_two_data_nodes_only(&c.config));
    let may_not_know = |n: &&Standing| {
        let answers = |r: &Report| r.incarnation == n.incarnation && !r.damaged;
        let now = config.standing(n.incarnation);
        n.counts() && !nodes.iter().any(|(_, r)| answers(r)) && !now.is_some_and(|s| s.stopped)
    };
    match before.and_then(|c| c.config.nodes.iter().find(may_not_know)) {
        Some(Standing { name, .. }) => Err(format!(
            "a membership change was in progress between two data nodes, and {name} may have \
             missed it: both are needed; start {name} and try again"
        )),
        None => Ok(()),
    }
}

/// Keeps the nodes that promised the newest epoch among them, unless they promised it to `node`.
pub(crate) fn promised_to_others(node: NodeId, mut nodes: Vec<NodeReport>) -> Vec<NodeReport> {
    let newest = nodes.iter().map(|(_, r)| r.promised).max();
    let others = |r: &Report| r.promised_to.is_some_and(|to| to != node);
    nodes.retain(|(_, r)| Some(r.promised) == newest && others(r));
    nodes
}

/// Whether the config consists of exactly two data nodes.
fn has_two_data_nodes_only(config: &ClusterConfig) -> bool {
    let counting = || config.nodes.iter().filter(|n| n.counts());
    counting().count() == 2 && counting().all(|n| n.voter && n.member)
}

/// The other node, if the config consists of exactly two data nodes and `own` is one of them.
pub(crate) fn other_of_two(config: &ClusterConfig, own: Incarnation) -> Option<&Standing> {
    let mut counting = config.nodes.iter().filter(|n| n.counts());
    let other = counting.find(|n| n.incarnation != own);
    other.filter(|_| has_two_data_nodes_only(config) && config.is_member(own))
}

/// Removes a node whose stop is confirmed. Its entry records that the confirmation stood in for its
/// vote (F0).
pub(crate) fn without_stopped(config: &ClusterConfig, node: &Standing) -> Option<ClusterConfig> {
    config.with(Standing {
        voter: false,
        member: false,
        stopped: true,
        ..*node
    })
}

/// Returns `config` with the node `own` back in it, if the other of two nodes has continued alone
/// after its stop (T8).
pub(crate) fn with_returned(config: &ClusterConfig, own: Incarnation) -> Option<ClusterConfig> {
    let node = config.standing(own).filter(|n| n.stopped && !n.counts())?;
    let is_alone = config.voters() == 1 && config.nodes.iter().filter(|n| n.counts()).count() == 1;
    config
        .with(Standing::full(node.name, own, true))
        .filter(|_| is_alone)
}

/// Whether the node `own` may begin a term after `config` (T1, T8).
pub(crate) fn may_lead(config: &ClusterConfig, own: Incarnation) -> bool {
    config.is_member(own) || with_returned(config, own).is_some()
}

/// The member that a new Primary's epoch record drops, because there would be no majority otherwise
/// (T6). `may_drop` is false if the policy forbids automatic drops.
pub(crate) fn member_to_drop<'a>(
    config: &'a ClusterConfig,
    committed: Option<&ConfigAt>,
    may_drop: bool,
    grants: &[NodeReport],
) -> Option<&'a Standing> {
    let sound = || grants.iter().map(|(_, r)| r).filter(|r| is_sound(r));
    // A member with inconsistent stores acknowledges nothing until it is refilled (C3). It counts
    // as missing if the other voters are a majority.
    let others = sound().filter(|r| !r.inconsistent && config.is_voter(r.incarnation));
    let needs_all = others.count() < majority(config.voters());
    let granted = |n: &&Standing| {
        sound().any(|r| r.incarnation == n.incarnation && (needs_all || !r.inconsistent))
    };
    let members = config.members();
    let alive = config.nodes.iter().filter(|n| n.member).filter(granted);
    let (alive, votes) = (alive.clone().count(), alive.filter(|n| n.voter).count());
    if members == 1 || alive < majority(members - 1) {
        return None;
    }
    // A member whose addition is still pending is dropped first. A witness receives that config
    // only after the new member has it (M4), so waiting would block the witness's vote. The policy
    // does not apply, because no commit has relied on that member yet.
    let mut missing = config.nodes.iter().filter(|n| n.member && !granted(n));
    let is_added = |n: &&Standing| committed.is_some_and(|c| !c.config.is_member(n.incarnation));
    let added = missing.clone().find(is_added);
    if added.is_some() && votes < majority(config.voters()) {
        added
    } else if alive < majority(members) && may_drop {
        missing.next()
    } else {
        None
    }
}

#[cfg(test)]
mod tests;
