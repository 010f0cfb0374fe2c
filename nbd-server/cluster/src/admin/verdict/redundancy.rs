//! Predicts whether the service survives the loss of nodes. The crate `quorum` does the counting.
//! This module adds what only the other nodes' reports show: hung disks, and unfit successors.

use quorum::{Presence, Quorum, Seat};
use replicator::status::ailment::Ailment;

use super::cluster_view::{ClusterView, ailment, is_connected, peer};
use super::fitness::{flaws, grave_findings};
use super::pair;
use crate::admin::quorums::{rules, shares, unlisted_seat};
use crate::admin::{
    Code, Connection, DiskState, Health, Membership, PeerStatus, Replication, Status, UnlistedNode,
};

/// The part of a node other than the Primary in the quorum.
pub(super) struct Standing<'a> {
    pub(super) name: &'a str,
    seat: Seat<&'a str>,
    pub(super) is_connected: bool,
    /// Whether the node is connected, and can store a vote.
    has_vote: bool,
    /// Whether the node is connected, and its copy is up to date and usable.
    has_copy: bool,
    pub(super) is_fenced: bool,
    /// Why the node adds no redundancy, worded to follow "NODE is".
    pub(super) fault: Option<&'static str>,
}

/// What is known about a node's connection to the Primary.
struct Link {
    connection: Connection,
    membership: Option<Membership>,
    replication: Replication,
    disk: DiskState,
    is_fenced: bool,
}

impl Link {
    fn seen_by_primary(peer: &PeerStatus) -> Self {
        Self {
            connection: peer.connection,
            membership: peer.membership,
            replication: peer.replication,
            disk: peer.disk_state,
            is_fenced: peer.fenced == Some(true),
        }
    }

    /// The node's own view, or without it the view of another node.
    fn without_primary(cluster: &ClusterView<'_>, primary: &str, name: &str) -> Self {
        let Some(report) = cluster.report(name) else {
            let view = cluster.views(name).next();
            return Self {
                connection: Connection::Connecting,
                membership: view.and_then(|view| view.membership),
                replication: Replication::Off,
                disk: DiskState::DUnknown,
                is_fenced: false,
            };
        };
        let view = peer(report, primary);
        let disks = report.volumes.iter().map(|volume| volume.disk_state);
        let disk = disks.min_by_key(|state| DiskState::ALL.iter().position(|s| s == state));
        Self {
            connection: view.map_or(Connection::Connecting, |view| view.connection),
            membership: report.membership,
            replication: view.map_or(Replication::Off, |view| view.replication),
            disk: disk.unwrap_or(DiskState::Diskless),
            is_fenced: report.fenced == Some(true),
        }
    }
}

impl<'a> Standing<'a> {
    fn new(cluster: &ClusterView<'_>, name: &'a str, link: &Link) -> Self {
        let (report, is_witness) = (cluster.report(name), cluster.is_witness(name));
        let is_connected = link.connection == Connection::Connected;
        // A node detects a fault of its own disks before the Primary notices the effect.
        let hangs = report.is_some_and(|r| r.has(Code::DiskHangs));
        let fails =
            link.disk == DiskState::Failed || report.is_some_and(|r| r.has(Code::DiskFailed));
        let is_down = report.is_some_and(|report| report.health == Health::Down);
        let has_grave_finding = match report {
            Some(report) => grave_findings(report).next().is_some(),
            // The Primary repeats this finding of its witness.
            None => {
                cluster.reports().any(|r| r.has(Code::WitnessDisk)) && cluster.is_out_of_sight(name)
            }
        };
        let cannot_vote = is_witness && (is_down || has_grave_finding);
        // The connections of a node that hangs stay open for seconds.
        let is_silent = cluster.silence(name).is_some() && !cluster.is_out_of_sight(name);
        let fault = match (link.connection, link.membership, link.replication) {
            (Connection::StandAlone, ..) => Some("disconnected"),
            (Connection::Connecting, ..) if cluster.is_away(name) => Some(cluster.absence(name)),
            (Connection::Connecting, ..) => Some("not connected"),
            _ if is_silent => Some("not answering"),
            _ if hangs => Some("waiting for its disk"),
            _ if fails => Some("unable to use its disks"),
            (_, _, Replication::SyncSource | Replication::SyncTarget) => Some("in a resync"),
            (_, Some(Membership::Joining), _) => Some("still joining"),
            (_, Some(Membership::Out), _) => Some("out of the quorum"),
            _ if cannot_vote => Some("unable to vote"),
            _ if is_witness => None,
            _ if link.disk != DiskState::UpToDate => Some("behind"),
            _ if is_down => Some("unable to serve"),
            _ => None,
        };
        let has_vote = is_connected && !is_silent && !hangs && !fails && !cannot_vote;
        let is_blank = report.and_then(ailment) == Some(Ailment::NotAdmitted);
        let presence = match fault {
            None => Presence::Full,
            Some(_) if has_vote && !is_blank => Presence::Vote,
            Some(_) => Presence::Absent,
        };
        Self {
            name,
            seat: Seat::new(name, is_witness, link.membership, presence),
            is_connected,
            has_vote,
            has_copy: !is_witness && fault.is_none(),
            is_fenced: link.is_fenced,
            fault,
        }
    }

    fn unlisted(node: &'a UnlistedNode) -> Self {
        Self {
            name: &node.name,
            seat: unlisted_seat(node),
            is_connected: false,
            has_vote: false,
            has_copy: false,
            is_fenced: false,
            fault: Some("missing from the config file, but still counted"),
        }
    }
}

/// The nodes that decide together with the Primary, which is always a voter and a member.
pub(super) struct Redundancy<'a> {
    cluster: &'a ClusterView<'a>,
    pub(super) primary: &'a str,
    pub(super) others: Vec<Standing<'a>>,
    pub(super) quorum: Quorum<&'a str>,
    /// The Primary's own disk does not answer, so commits need a majority of the other copies.
    own_disk_hangs: bool,
}

impl<'a> Redundancy<'a> {
    pub(super) fn new(cluster: &'a ClusterView<'a>, primary: &'a str) -> Self {
        let own = cluster.report(primary);
        let mut others: Vec<_> = match own {
            Some(report) => {
                let standing = |peer: &'a PeerStatus| {
                    Standing::new(cluster, &peer.name, &Link::seen_by_primary(peer))
                };
                report.peers.iter().map(standing).collect()
            }
            None => {
                let standing = |name| {
                    Standing::new(
                        cluster,
                        name,
                        &Link::without_primary(cluster, primary, name),
                    )
                };
                let names = cluster.names().filter(|name| *name != primary);
                names.map(standing).collect()
            }
        };
        let follows = |report: &&Status| report.primary.as_deref() == Some(primary);
        let informed = own.or_else(|| cluster.reports().find(follows));
        for node in informed.iter().flat_map(|report| &report.unlisted_nodes) {
            if others.iter().all(|other| other.name != node.name) {
                others.push(Standing::unlisted(node));
            }
        }
        let own_disk_hangs = own.is_some_and(|r| r.has(Code::DiskHangs));
        let presence = if own_disk_hangs {
            Presence::Vote
        } else {
            Presence::Full
        };
        let own_seat = Seat::new(primary, false, Some(Membership::Member), presence);
        let seats = others.iter().map(|node| node.seat).chain([own_seat]);
        // A node that is no member can lack the newest membership.
        let current = informed.filter(|report| report.membership == Some(Membership::Member));
        let shares = current.map(shares).unwrap_or_default();
        Self {
            cluster,
            primary,
            quorum: Quorum::new(seats, Some(primary), rules(cluster.config, own))
                .with_shares(&shares)
                .handing_over(pair::hands_over(cluster)),
            others,
            own_disk_hangs,
        }
    }

    pub(super) fn standing(&self, name: &str) -> Option<&Standing<'a>> {
        self.others.iter().find(|node| node.name == name)
    }

    /// Whether the Primary can commit with only the selected nodes.
    pub(super) fn can_commit_with(&self, which: impl Fn(&str) -> bool) -> bool {
        self.quorum
            .survives(|name| name != self.primary && !which(name))
    }

    /// Whether a disk hangs, without which no write can be committed.
    pub(super) fn do_writes_wait(&self) -> bool {
        self.cluster
            .reports()
            .any(|report| report.has(Code::DiskHangs))
            && !self.can_commit_with(|_| true)
    }

    /// Returns what keeps a node with a good copy from taking over, worded to follow "NODE is".
    pub(super) fn obstacle(&self, node: &Standing<'_>) -> Option<String> {
        if node.is_fenced {
            return Some("fenced".to_owned());
        }
        if !node.has_copy {
            return None;
        }
        if self.cluster.in_maintenance() {
            return Some("in maintenance".to_owned());
        }
        let Some(report) = self.cluster.report(node.name) else {
            // Only the node's own report shows whether it would run the service.
            return self
                .cluster
                .silence(node.name)
                .map(|_| "not reachable from this host".to_owned());
        };
        if let Some((state, _)) = flaws(self.cluster, report, self.cluster.report(self.primary))
            .find(|(_, flaw)| flaw.harm.is_grave())
        {
            return Some(state);
        }
        let is_cut = |name: &str| peer(report, name).is_some_and(|view| !is_connected(view));
        let lost = self.others.iter().filter(|n| n.has_vote && is_cut(n.name));
        let lost: Vec<_> = lost.map(|other| other.name).collect();
        let is_isolated = !lost.is_empty() && !self.quorum.without(is_cut).can_fail_over();
        is_isolated.then(|| format!("cut off from {}", lost.join(" and ")))
    }

    /// Whether another node takes over when the Primary is lost.
    pub(super) fn has_successor(&self) -> bool {
        self.has_successor_among(|_| true)
    }

    /// Whether one of the selected nodes takes over when all others are lost.
    pub(super) fn has_successor_among(&self, which: impl Fn(&str) -> bool) -> bool {
        let rest = self.quorum.without(|name| !which(name));
        let is_ready = |n: &Standing<'a>| rest.has_copy(n.name) && self.obstacle(n).is_none();
        let is_fenced =
            || self.has_ready_partner() && pair::has_power_fence(self.cluster, self.primary);
        (rest.can_fail_over() || is_fenced()) && self.others.iter().any(is_ready)
    }

    /// Whether another node takes over when the Primary's host shuts down.
    pub(super) fn has_successor_after_stop(&self) -> bool {
        match self.quorum.partner_of(self.primary) {
            Some(_) => self.quorum.can_hand_over(self.primary) && self.has_ready_partner(),
            None => self.has_successor(),
        }
    }

    /// Whether the other of two voters would serve if it had the Primary's vote.
    fn has_ready_partner(&self) -> bool {
        let partner = self.quorum.partner_of(self.primary);
        partner
            .and_then(|name| self.standing(name))
            .is_some_and(|node| {
                node.has_copy
                    && self.obstacle(node).is_none()
                    && pair::can_succeed(self.cluster, node.name)
            })
    }

    /// Whether `name` is the other of two voters, and has no connection to the Primary.
    pub(super) fn waits_for_partner(&self, name: &str) -> bool {
        self.quorum.partner_of(self.primary) == Some(name)
            && self.standing(name).is_some_and(|node| !node.is_connected)
    }

    /// Whether I/O stops without this one of the other nodes.
    pub(super) fn needs(&self, name: &str) -> bool {
        let takes_part = self
            .standing(name)
            .is_some_and(|n| n.is_connected && self.quorum.is_voter(n.name));
        takes_part && !self.can_commit_with(|other| other != name)
    }

    /// Returns how many other nodes, in any combination, may fail at once.
    pub(super) fn may_fail(&self) -> usize {
        let connected = self.others.iter().filter(|n| n.is_connected);
        self.quorum
            .may_fail(&Vec::from_iter(connected.map(|n| n.name)))
    }

    /// Like [`Self::may_fail`], but the Primary may be one of the lost nodes.
    pub(super) fn survived_losses(&self) -> usize {
        let connected = Vec::from_iter(self.others.iter().filter(|n| n.is_connected));
        let stays = |lost: u32, name: &str| {
            let index = connected.iter().position(|node| node.name == name);
            index.is_none_or(|index| lost >> index & 1 == 0)
        };
        let fails_over_without = |others: &usize| {
            let sets = 0..1u32 << connected.len();
            sets.filter(|lost| lost.count_ones() as usize == *others)
                .all(|lost| self.has_successor_among(|name| stays(lost, name)))
        };
        (0..self.may_fail()).take_while(fails_over_without).count()
    }

    /// The nodes that add no redundancy, with the reasons.
    pub(super) fn faults(&self) -> Vec<(&'a str, String)> {
        let own = self
            .own_disk_hangs
            .then_some((self.primary, "waiting for its disk"));
        let others = self.others.iter().filter_map(|n| Some((n.name, n.fault?)));
        let faults = own.into_iter().chain(others);
        faults
            .map(|(name, fault)| (name, fault.to_owned()))
            .collect()
    }

    /// [`Self::faults`], and then the nodes that would not take over.
    pub(super) fn weaknesses(&self) -> Vec<(&'a str, String)> {
        let obstacle = |node: &Standing<'a>| Some((node.name, self.obstacle(node)?));
        let mut all = self.faults();
        all.extend(self.others.iter().filter_map(obstacle));
        all
    }
}
