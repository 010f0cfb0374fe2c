//! Who decides together: what makes a quorum, and what it agrees on, by what nodes say of themselves (protocol P2 to P4, P6, F1 to F3).
//! Nothing here has a state.

use std::cmp::Reverse;

use crate::meta::config::{ClusterConfig, ConfigAt, Standing, majority};
use crate::types::*;
use crate::wire::frame::Report;

/// A node, and what it says of itself.
pub(crate) type Said = (NodeId, Report);

/// Whether a node has all that it promised and acknowledged, so that its word counts.
fn is_sound(report: &Report) -> bool {
    !report.fresh && !report.damaged
}

/// The config to go by: the newest that any of them has.
pub(crate) fn newest_config(nodes: &[Said]) -> Option<&ConfigAt> {
    let configs = nodes.iter().filter_map(|(_, r)| r.config.as_ref());
    configs.max_by_key(|c| c.at)
}

/// An epoch above all that were seen.
pub(crate) fn epoch_above(nodes: &[Said], seen: Epoch) -> Epoch {
    let epochs = nodes.iter().flat_map(|(_, r)| {
        let config = r.config.as_ref().map_or(Epoch(0), |c| c.at.epoch);
        [r.promised, r.tail.epoch, config]
    });
    Epoch(epochs.fold(seen, Epoch::max).0 + 1)
}

/// The node with the newest log among those that count by a config; of equals the first.
pub(crate) fn newest_log<'a>(
    config: &ClusterConfig,
    nodes: impl IntoIterator<Item = &'a Said>,
) -> Option<&'a Said> {
    let counts = |r: &Report| config.standing(r.incarnation).is_some_and(Standing::counts);
    let nodes = nodes.into_iter().filter(|(_, r)| is_sound(r) && counts(r));
    nodes.min_by_key(|(_, r)| Reverse(r.tail))
}

/// Whether nodes make a quorum by a config: a majority of the voters, and so many members that the others can commit nothing without
/// them. Else what is lacking. `committed` is the last config that is known to be committed; `confirmed` says that a confirmed stop stands for a vote.
pub(crate) fn quorum(
    config: &ConfigAt,
    committed: Option<&ConfigAt>,
    confirmed: bool,
    nodes: &[Said],
) -> Result<(), String> {
    let ConfigAt { at, config } = config;
    let count = |counts: fn(&ClusterConfig, Incarnation) -> bool| {
        let blank = planted!(BlankGrantCounts);
        let counts = |r: &Report| is_sound(r) && counts(config, r.incarnation) || blank;
        nodes.iter().filter(|(_, r)| counts(r)).count()
    };
    let votes = count(ClusterConfig::is_voter) + usize::from(confirmed);
    let members = count(ClusterConfig::is_member);
    let votes_needed = majority(config.voters());
    let members_needed = config.members() - majority(config.members()) + 1;
    if votes < votes_needed || members < members_needed {
        return Err(format!(
            "{votes} of {} voters and {members} of {} data nodes are available, but \
             {votes_needed} and {members_needed} are needed",
            config.voters(),
            config.members()
        ));
    }
    // Of two data nodes alone either may have gone on by the other's confirmed stop (F3), and know nothing of a change that was
    // pending: both are needed, or the change itself has one of them for stopped. Nothing could be committed without them (M3).
    let is_committed = nodes.iter().any(|(_, r)| r.committed >= at.seq);
    let before = committed.filter(|c| c.at < *at && !is_committed && are_two_alone(&c.config));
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

/// Those that promised the newest epoch that any of them promised, unless the node owns it.
pub(crate) fn promised_to_others(node: NodeId, mut nodes: Vec<Said>) -> Vec<Said> {
    let newest = nodes.iter().map(|(_, r)| r.promised).max();
    let others = |r: &Report| r.promised_to.is_some_and(|to| to != node);
    nodes.retain(|(_, r)| Some(r.promised) == newest && others(r));
    nodes
}

/// Whether two data nodes are all there is.
fn are_two_alone(config: &ClusterConfig) -> bool {
    let counting = || config.nodes.iter().filter(|n| n.counts());
    counting().count() == 2 && counting().all(|n| n.voter && n.member)
}

/// The other one of two data nodes that are all there is.
pub(crate) fn other_of_two(config: &ClusterConfig, own: Incarnation) -> Option<&Standing> {
    let mut counting = config.nodes.iter().filter(|n| n.counts());
    let other = counting.find(|n| n.incarnation != own);
    other.filter(|_| are_two_alone(config) && config.is_member(own))
}

/// A config without a node whose stop is confirmed. It names the vote that this stood for (protocol F0).
pub(crate) fn without_stopped(config: &ClusterConfig, node: &Standing) -> Option<ClusterConfig> {
    config.with(Standing {
        voter: false,
        member: false,
        stopped: true,
        ..*node
    })
}

/// The member that a new Primary's epoch record leaves out, since there would be no majority otherwise (protocol P6). `may_drop` is the
/// policy.
pub(crate) fn left_out<'a>(
    config: &'a ClusterConfig,
    committed: Option<&ConfigAt>,
    may_drop: bool,
    grants: &[Said],
) -> Option<&'a Standing> {
    let granted = |n: &&Standing| {
        let mut sound = grants.iter().filter(|(_, r)| is_sound(r));
        sound.any(|(_, r)| r.incarnation == n.incarnation)
    };
    let members = config.members();
    let alive = config.nodes.iter().filter(|n| n.member).filter(granted);
    let (alive, votes) = (alive.clone().count(), alive.filter(|n| n.voter).count());
    if members == 1 || alive < majority(members - 1) {
        return None;
    }
    // Whose addition is pending goes before others. No witness can be told of it before that node has it (M4), so where a witness's
    // vote is needed there is no waiting for one that is away; and as nobody relied on it yet, that is no matter of the policy.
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
