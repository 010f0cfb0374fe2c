//! Combines the statuses of all nodes into one verdict: which node serves, and how many others may
//! fail.
//!
//! The Primary's view of the other nodes is preferred. If the Primary cannot be queried, each
//! node's own status is used.

mod reasons;
mod stopping;

use replicator::meta::config::majority;
use serde::{Deserialize, Serialize};

use super::{
    Code, Connection, DiskState, Health, Membership, PeerStatus, Replication, Report, Role, Status,
    Suspended, UnlistedNode,
};
use crate::config::{Config, NodeRole};
use reasons::Cause;
pub use stopping::{Stopping, stopping};

/// The result of querying one node.
#[derive(Debug, Clone, Copy)]
pub struct Answer<'a> {
    /// The node's name.
    pub node: &'a str,
    /// The node's status, or the reason why the query failed.
    pub said: Result<&'a Status, &'a str>,
}

/// The state of the whole resource.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    /// `down` if no node serves, `degraded` if one serves despite a fault, otherwise `ok`.
    pub health: Health,
    /// The node that serves; null if none does.
    pub serves: Option<String>,
    /// How many of the other nodes, in any combination, may fail without stopping I/O; null if no
    /// node serves.
    pub may_fail: Option<usize>,
    /// The verdict as a sentence, with the remedy.
    pub text: String,
}

/// The facts about a node that determine its part in the quorum.
struct Standing<'a> {
    name: &'a str,
    votes: bool,
    is_dropped: bool,
    /// Whether the node's journal counts for commits.
    is_member: bool,
    is_connected: bool,
    /// Whether the node is connected and up to date.
    is_up_to_date: bool,
    is_fenced: bool,
    /// The node's fault, worded to follow "NODE is".
    fault: Option<&'static str>,
}

/// The verdict over what the nodes of a config answered. Prefer [`verdict_of_reports`]: a status
/// does not list the nodes that left the config file, so `may_fail` can be too high here.
#[must_use]
pub fn verdict(config: &Config, answers: &[Answer<'_>]) -> Verdict {
    verdict_of_reports(config, answers, &[])
}

/// The verdict over the nodes' answers and the reports that these came with.
#[must_use]
pub fn verdict_of_reports(config: &Config, answers: &[Answer<'_>], reports: &[&Report]) -> Verdict {
    let (mut verdict, cause) = base_verdict(config, answers, reports);
    verdict.text += &reasons::additions(config, &cause, answers, reports);
    verdict
}

/// Whether a node reports that a disk of its own does not answer.
fn disk_hangs(node: &str, answers: &[Answer<'_>], reports: &[&Report]) -> bool {
    // Version 0.1 has no findings, and mentions a hung disk only in its reason.
    let in_words = |s: &Status| s.node == node && s.health_reason.contains("is not answered");
    reports
        .iter()
        .any(|r| r.node == node && r.has(Code::DiskHangs))
        || answers.iter().any(|a| a.said.is_ok_and(in_words))
}

fn base_verdict(config: &Config, answers: &[Answer<'_>], reports: &[&Report]) -> (Verdict, Cause) {
    let statuses = || answers.iter().filter_map(|answer| answer.said.ok());
    let mut primaries: Vec<_> = statuses().filter(|s| s.role == Role::Primary).collect();
    // Prefer the newest epoch: a Primary that was cut off may not have noticed its successor yet.
    primaries.sort_by_key(|s| std::cmp::Reverse((s.epoch, s.quorum)));
    if let [first, others @ ..] = primaries.as_slice()
        && let Some(other) = others.iter().find(|other| have_forked(first, other))
    {
        let text = format!(
            "{} and {} both serve, with different data since a forced promotion; one side must discard its writes: see replctl explain standalone",
            first.node, other.node
        );
        let verdict = Verdict {
            health: Health::Degraded,
            serves: Some(first.node.clone()),
            may_fail: Some(0),
            text,
        };
        return (verdict, Cause::SplitBrain);
    }
    if let Some(primary) = primaries.first() {
        if primary.health == Health::Down
            || !matches!(primary.suspended, Suspended::No | Suspended::User)
        {
            let (node, reason) = (primary.node.clone(), &primary.health_reason);
            let verdict = not_served(&format!("{node} is Primary, but cannot serve: {reason}"));
            let has_quorum = primary.quorum == Some(true);
            return (verdict, Cause::Primary { node, has_quorum });
        }
        let peers = primary.peers.iter();
        let others = peers
            .map(|peer| standing_from_primary(peer, answers))
            .collect();
        return served(config, &primary.node, others, answers, reports);
    }
    let follows =
        |s: &&Status| primary_of(s).is_some_and(|p| p.connection == Connection::Connected);
    if let Some(primary) = statuses().find(follows).and_then(|s| s.primary.as_deref()) {
        let others = answers.iter().filter(|answer| answer.node != primary);
        let others = others.map(|other| standing_from_own_status(config, primary, *other, answers));
        let (mut verdict, cause) = served(config, primary, others.collect(), answers, reports);
        let why = answers.iter().find(|answer| answer.node == primary);
        let why = why.and_then(|answer| answer.said.err()).unwrap_or("");
        verdict.health = Health::Degraded;
        verdict.text = format!(
            "{}; {primary} cannot be reached from this host: {why}",
            verdict.text
        );
        return (verdict, cause);
    }
    let (why, cause) = why_no_primary(config, answers);
    (not_served(&why), cause)
}

fn not_served(why: &str) -> Verdict {
    Verdict {
        health: Health::Down,
        serves: None,
        may_fail: None,
        text: format!("nobody serves: {why}"),
    }
}

fn why_no_primary(config: &Config, answers: &[Answer<'_>]) -> (String, Cause) {
    let statuses = || answers.iter().filter_map(|answer| answer.said.ok());
    let silent = answers.iter().filter(|answer| answer.said.is_err());
    let silent: Vec<_> = silent.map(|answer| answer.node).collect();
    if statuses().next().is_none() {
        let text = "no node answers; start repld on each host";
        return (text.to_owned(), Cause::NoQuorum);
    }
    let is_new = statuses().all(|s| s.epoch == 0);
    let is_fit = |s: &Status| {
        let is_current = |volume: &super::VolumeStatus| volume.disk_state == DiskState::UpToDate;
        let has_data = !s.volumes.is_empty() && s.volumes.iter().all(is_current);
        s.quorum == Some(true)
            && s.fenced != Some(true)
            && (has_data || is_new && silent.is_empty())
    };
    if statuses().any(|s| is_fit(s) && s.health != Health::Down) {
        let text = if config.failover.is_some() && !is_new {
            "no node is Primary; auto-failover promotes one where it runs"
        } else {
            "no node is Primary; run replctl promote on the node that should serve"
        };
        let cause = if is_new {
            Cause::NeverPromoted
        } else {
            Cause::NoPrimary
        };
        return (text.to_owned(), cause);
    }
    if !is_new && statuses().any(|s| s.quorum == Some(true)) {
        let text = "no node is Primary, and no reachable node can be promoted";
        return (text.to_owned(), Cause::NoPrimary);
    }
    let away = match silent.as_slice() {
        [] => "; all nodes are running, so check the network between them".to_owned(),
        silent => format!(": {} down; start repld there", are(silent)),
    };
    if is_new {
        let text = format!("the first promotion needs all nodes{away}");
        return (text, Cause::NeverPromoted);
    }
    (format!("no node has quorum{away}"), Cause::NoQuorum)
}

/// Returns whether two Primaries both serve, on forked histories.
fn have_forked(one: &Status, other: &Status) -> bool {
    let serves = |s: &Status| s.quorum == Some(true) && s.health != Health::Down;
    let is_standalone = |s: &Status, to: &Status| {
        let mut peers = s.peers.iter();
        peers.any(|p| p.name == to.node && p.connection == Connection::StandAlone)
    };
    serves(one) && serves(other) && (is_standalone(one, other) || is_standalone(other, one))
}

/// Returns a Secondary's entry for its Primary.
fn primary_of(status: &Status) -> Option<&PeerStatus> {
    let primary = status.primary.as_ref()?;
    status.peers.iter().find(|peer| peer.name == *primary)
}

fn standing_from_primary<'a>(peer: &'a PeerStatus, answers: &[Answer<'_>]) -> Standing<'a> {
    let mut answers = answers.iter();
    let answers_here = answers.any(|answer| answer.node == peer.name && answer.said.is_ok());
    let is_witness = peer.role == Role::Witness;
    let is_connected = peer.connection == Connection::Connected;
    let is_up_to_date = is_witness || peer.disk_state == DiskState::UpToDate;
    let fault = if !is_connected {
        Some(match (peer.connection, answers_here) {
            (Connection::StandAlone, _) => "disconnected",
            (_, true) => "not connected",
            (_, false) => "down",
        })
    } else {
        fault_of(
            peer.membership,
            peer.replication,
            peer.disk_state,
            is_witness,
        )
    };
    Standing {
        name: &peer.name,
        votes: votes(peer.membership),
        is_dropped: peer.membership == Some(Membership::Dropped),
        is_member: !is_witness && is_member(peer.membership),
        is_connected,
        is_up_to_date: is_connected && is_up_to_date,
        is_fenced: peer.fenced == Some(true),
        fault,
    }
}

/// Returns a node's standing from its own status, for when the Primary cannot be queried.
fn standing_from_own_status<'a>(
    config: &Config,
    primary: &str,
    answer: Answer<'a>,
    answers: &[Answer<'_>],
) -> Standing<'a> {
    let mut nodes = config.nodes.iter();
    let is_witness = nodes.any(|n| n.name == answer.node && n.role == NodeRole::Witness);
    let Ok(status) = answer.said else {
        // The node does not answer, so take its membership from another node's status.
        let peers = answers.iter().filter_map(|a| a.said.ok());
        let mut peers = peers.flat_map(|status| &status.peers);
        let peer = peers.find(|peer| peer.name == answer.node);
        let membership = peer.and_then(|peer| peer.membership);
        return Standing {
            name: answer.node,
            votes: votes(membership),
            is_dropped: membership == Some(Membership::Dropped),
            is_member: !is_witness && is_member(membership),
            is_connected: false,
            is_up_to_date: false,
            is_fenced: false,
            fault: Some("down"),
        };
    };
    let primary_of = primary_of(status).filter(|peer| peer.name == primary);
    let is_connected = primary_of.is_some_and(|peer| peer.connection == Connection::Connected);
    let replication = primary_of.map_or(Replication::Off, |peer| peer.replication);
    let disk = status.volumes.iter().map(|volume| volume.disk_state);
    let disk = disk.min_by_key(|state| DiskState::ALL.iter().position(|s| s == state));
    let disk = disk.unwrap_or(DiskState::Diskless);
    Standing {
        name: answer.node,
        votes: votes(status.membership),
        is_dropped: status.membership == Some(Membership::Dropped),
        is_member: !is_witness && is_member(status.membership),
        is_connected,
        is_up_to_date: is_connected && (is_witness || disk == DiskState::UpToDate),
        is_fenced: status.fenced == Some(true),
        fault: if is_connected {
            fault_of(status.membership, replication, disk, is_witness)
        } else {
            Some("not connected")
        },
    }
}

/// A node that left the config file without `drop` counts as one that is down.
fn unlisted(node: &UnlistedNode) -> Standing<'_> {
    Standing {
        name: &node.name,
        votes: node.votes,
        is_dropped: false,
        is_member: node.holds_data,
        is_connected: false,
        is_up_to_date: false,
        is_fenced: false,
        fault: Some("missing from the config file, but still counted"),
    }
}

/// Before the first promotion the membership is unknown, and every node counts.
fn is_member(membership: Option<Membership>) -> bool {
    membership.is_none_or(|membership| membership == Membership::Member)
}

/// A node that was dropped automatically keeps its vote.
fn votes(membership: Option<Membership>) -> bool {
    is_member(membership) || membership == Some(Membership::Dropped)
}

/// Returns the fault of a connected node, if it has one.
fn fault_of(
    membership: Option<Membership>,
    replication: Replication,
    disk: DiskState,
    is_witness: bool,
) -> Option<&'static str> {
    match (membership, replication, disk) {
        (_, _, DiskState::Failed) => Some("unable to use its disks"),
        (_, Replication::SyncSource | Replication::SyncTarget, _) => Some("in a resync"),
        (Some(Membership::Joining), ..) => Some("still joining"),
        (Some(Membership::Out), ..) => Some("out of the quorum"),
        (_, _, DiskState::UpToDate) => None,
        _ if is_witness => None,
        _ => Some("behind"),
    }
}

/// The nodes that decide together with the Primary, which is always a voter and a member.
struct Quorum<'a> {
    others: Vec<Standing<'a>>,
    /// Whether a lost member is dropped automatically if that lets the others commit.
    drops: bool,
    /// The Primary's own disk does not answer, so commits need a majority of the other copies.
    own_disk_hangs: bool,
}

impl<'a> Quorum<'a> {
    fn new(
        config: &Config,
        primary: &str,
        mut others: Vec<Standing<'a>>,
        answers: &[Answer<'_>],
        reports: &[&'a Report],
    ) -> Self {
        // A node detects its own hung disk before the Primary notices the effect.
        for node in others
            .iter_mut()
            .filter(|n| disk_hangs(n.name, answers, reports))
        {
            node.is_up_to_date = false;
            node.fault = Some("waiting for its disk");
        }
        let of_primary = reports.iter().find(|report| report.node == primary);
        let of_follower = || {
            reports
                .iter()
                .find(|r| r.primary.as_deref() == Some(primary))
        };
        for node in of_primary
            .or_else(of_follower)
            .iter()
            .flat_map(|report| &report.unlisted_nodes)
        {
            if others.iter().all(|other| other.name != node.name) {
                others.push(unlisted(node));
            }
        }
        let mut quorum = Self {
            others,
            drops: config.policy.drop_after_ms > 0,
            own_disk_hangs: disk_hangs(primary, answers, reports),
        };
        // With only two voters, a node is dropped only after `confirm-stopped`, which also removes its
        // vote.
        let mut voters = quorum.others.iter_mut().filter(|n| n.votes);
        if let (Some(only), None) = (voters.next(), voters.next()) {
            only.votes = !only.is_dropped;
        }
        quorum
    }

    fn voters(&self) -> usize {
        1 + self.others.iter().filter(|n| n.votes).count()
    }

    fn members(&self) -> usize {
        1 + self.others.iter().filter(|n| n.is_member).count()
    }

    /// Returns the numbers of votes and of up-to-date copies among the selected connected nodes.
    fn count(&self, which: impl Fn(&Standing<'_>) -> bool) -> (usize, usize) {
        let others = || self.others.iter().filter(|n| n.is_connected && which(n));
        let votes = others().filter(|n| n.votes).count();
        (
            votes,
            others().filter(|n| n.is_member && n.is_up_to_date).count(),
        )
    }

    /// Returns whether the Primary can commit with only the selected nodes.
    fn can_commit_with(&self, which: impl Fn(&Standing<'_>) -> bool) -> bool {
        let (votes, copies) = self.count(which);
        let (votes, members) = (votes + 1, self.members());
        if self.own_disk_hangs {
            return votes >= majority(self.voters()) && copies >= majority(members);
        }
        let copies = copies + 1;
        votes >= majority(self.voters())
            && (copies >= majority(members) || self.drops && copies >= majority(members - 1))
    }

    /// Whether another node can be promoted when the Primary is lost.
    fn can_take_over(&self) -> bool {
        let (votes, copies) = self.count(|_| true);
        let members = self.members();
        let mut candidates = self
            .others
            .iter()
            .filter(|n| n.is_member && n.is_up_to_date);
        votes >= majority(self.voters())
            && copies > members - majority(members)
            && candidates.any(|n| !n.is_fenced)
    }

    /// Returns how many other nodes, in any combination, may fail at once.
    fn may_fail(&self) -> usize {
        let connected: Vec<_> = self.others.iter().filter(|n| n.is_connected).collect();
        let lost = |set: u32, node: &Standing<'_>| {
            let index = connected.iter().position(|other| other.name == node.name);
            index.is_some_and(|index| set >> index & 1 == 1)
        };
        let can_commit_with = |count: usize| {
            let mut sets =
                (0..1u32 << connected.len()).filter(|set| set.count_ones() as usize == count);
            sets.all(|set| self.can_commit_with(|node| !lost(set, node)))
        };
        (1..=connected.len())
            .take_while(|count| can_commit_with(*count))
            .count()
    }
}

/// Returns the verdict for a resource whose Primary serves.
fn served<'a>(
    config: &Config,
    primary: &str,
    others: Vec<Standing<'a>>,
    answers: &[Answer<'_>],
    reports: &[&'a Report],
) -> (Verdict, Cause) {
    let quorum = Quorum::new(config, primary, others, answers, reports);
    let may_fail = quorum.may_fail();
    let faulty = quorum
        .others
        .iter()
        .filter_map(|n| Some((n.name, n.fault?)));
    let own = quorum
        .own_disk_hangs
        .then_some((primary, "waiting for its disk"));
    let faulty: Vec<_> = own.into_iter().chain(faulty).collect();
    let fenced = quorum.others.iter().filter(|n| n.is_fenced);
    let fenced = fenced.map(|n| (n.name, "fenced"));
    let faults: Vec<_> = faulty.iter().copied().chain(fenced).collect();
    let connected: Vec<_> = quorum.others.iter().filter(|n| n.is_connected).collect();
    let needed = connected
        .iter()
        .filter(|node| !quorum.can_commit_with(|n| n.name != node.name));
    let needed: Vec<_> = needed.map(|node| node.name).collect();
    let because = match faults.as_slice() {
        [] => String::new(),
        faults => format!(": {}", list(faults)),
    };
    let text = if quorum.own_disk_hangs && !quorum.can_commit_with(|_| true) {
        format!("writes wait, because the other copies are not a majority{because}")
    } else if quorum.others.is_empty() {
        "it is the only node".to_owned()
    } else if !needed.is_empty() && faulty.is_empty() {
        format!(
            "if {} fails, I/O stops: there is no majority without it{because}",
            needed.join(" or ")
        )
    } else if !needed.is_empty() && needed.len() == connected.len() {
        format!("if another node fails now, I/O stops{because}")
    } else if !needed.is_empty() {
        format!("if {} fails now, I/O stops{because}", needed.join(" or "))
    } else if !quorum.can_take_over() {
        format!("no other node can take over now{because}")
    } else {
        let despite = match faults.as_slice() {
            [] => String::new(),
            faults => format!(", although {}", list(faults)),
        };
        match may_fail {
            1 => format!("any one of the others may fail{despite}"),
            count => format!("any {count} of the others may fail{despite}"),
        }
    };
    let mut statuses = answers.iter().filter_map(|answer| answer.said.ok());
    let held = statuses
        .clone()
        .any(|s| s.node == primary && s.suspended == Suspended::User);
    let gaps = network_gaps(primary, &quorum.others, answers);
    let text = [text].into_iter().chain(gaps.iter().cloned());
    let text = text.collect::<Vec<_>>().join("; ");
    let is_healthy =
        faulty.is_empty() && gaps.is_empty() && statuses.all(|s| s.health == Health::Ok);
    let serves = if held {
        format!("{primary} serves, with writes held until replctl resume-io")
    } else {
        format!("{primary} serves")
    };
    let verdict = Verdict {
        health: if is_healthy {
            Health::Ok
        } else {
            Health::Degraded
        },
        serves: Some(primary.to_owned()),
        may_fail: Some(may_fail),
        text: format!("{serves}; {text}"),
    };
    let named = faults.iter().map(|(name, _)| (*name).to_owned());
    (verdict, Cause::Nodes(named.collect()))
}

/// Nodes and their faults: `a and b are down, c is behind`.
fn list(faults: &[(&str, &str)]) -> String {
    let sentence = |same: &[(&str, &str)]| {
        let names: Vec<_> = same.iter().map(|(name, _)| *name).collect();
        format!("{} {}", are(&names), same[0].1)
    };
    Vec::from_iter(faults.chunk_by(|a, b| a.1 == b.1).map(sentence)).join(", ")
}

/// Network faults that the Primary cannot see, because its own connections are up.
fn network_gaps(primary: &str, others: &[Standing<'_>], answers: &[Answer<'_>]) -> Vec<String> {
    let healthy = others.iter().filter(|node| node.fault.is_none());
    let healthy: Vec<_> = healthy
        .filter_map(|node| answers.iter().find(|answer| answer.node == node.name))
        .collect();
    let misses = |answer: &Answer<'_>, other: &str| {
        let mut peers = answer.said.iter().flat_map(|status| &status.peers);
        peers.any(|peer| peer.name == other && peer.connection != Connection::Connected)
    };
    let mut gaps = Vec::new();
    for (index, answer) in healthy.iter().enumerate() {
        let name = answer.node;
        if answer
            .said
            .is_err_and(|why| !why.contains("runs an older version"))
        {
            gaps.push(format!(
                "{name} is connected to {primary}, but does not answer new connections from here: run replctl check"
            ));
        }
        for other in &healthy[index + 1..] {
            if misses(answer, other.node) && misses(other, name) {
                gaps.push(format!(
                    "{name} and {} are not connected to each other, which can prevent a failover: run replctl check on {name}",
                    other.node
                ));
            }
        }
    }
    gaps
}

/// Joins names into the subject of a sentence: `a is`, `a and b are`.
fn are(names: &[&str]) -> String {
    match names {
        [one] => format!("{one} is"),
        [all @ .., last] => format!("{} and {last} are", all.join(", ")),
        [] => String::new(),
    }
}

#[cfg(test)]
mod tests;
