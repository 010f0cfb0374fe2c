//! The node's overall health, with its reason and the remedy.

use std::fmt::Display;

use arrayvec::ArrayVec;

use super::Status;
use crate::memory::Memory;
use crate::meta::config::Name;
use crate::next_step::NextStep::{self, *};
use crate::replica::common::condition::Condition;
use crate::replica::common::peer::{Exclusion, Peer};
use crate::replica::common::text::joined;
use crate::status::ailment::Ailment;
use crate::types::*;
use crate::view::*;

/// The facts from the mechanisms that affect only the health.
pub(crate) struct HealthFacts<'a> {
    /// Why the node has failed, if it has.
    pub(crate) failure: Option<&'static str>,
    /// Whether that failure is a conflict with the Primary's log, and no fault of a disk.
    pub(crate) has_conflict: bool,
    /// The resource's volumes for which the stores lack space, if they lack any.
    pub(crate) lacking_volumes: Option<&'a [Name]>,
    pub(crate) has_worn_blocks: bool,
    /// Whether this node is being promoted, or some Primary's lease may still be valid.
    pub(crate) expects_primary: bool,
    /// Advice, if every promotion has to wait for members that are missing.
    pub(crate) missing_data: Option<Sentence>,
}

pub(crate) struct Verdict {
    pub(crate) health: Health,
    pub(crate) ailment: Option<Ailment>,
    pub(crate) reason: Sentence,
    pub(crate) steps: ArrayVec<NextStep, NODES_MAX>,
}

impl Verdict {
    fn new(health: Health, ailment: Option<Ailment>, reason: impl Display) -> Self {
        Self {
            health,
            ailment,
            reason: Sentence::new(reason),
            steps: ArrayVec::new(),
        }
    }

    /// Adds steps, at most one for each node. Several peers may share a step.
    fn then(mut self, steps: impl IntoIterator<Item = NextStep>) -> Self {
        for step in steps {
            if !self.steps.contains(&step) {
                self.steps.push(step);
            }
        }
        self
    }
}

fn ok() -> Verdict {
    Verdict::new(Health::Ok, None, "")
}

fn degraded(ailment: Ailment, reason: impl Display) -> Verdict {
    Verdict::new(Health::Degraded, Some(ailment), reason)
}

fn down(ailment: Ailment, reason: impl Display) -> Verdict {
    Verdict::new(Health::Down, Some(ailment), reason)
}

macro_rules! sentence {
    ($($text:tt)*) => { Sentence::new(format_args!($($text)*)) };
}

impl<M: Memory> Status<'_, M> {
    /// The health of this node, with the most important problem as its reason.
    pub(crate) fn verdict(&self, view: &View, facts: &HealthFacts<'_>) -> Verdict {
        let verdict = self.health(view, facts);
        let is_stopped = facts.failure.is_some() || self.is(Condition::ForeignStores);
        // No resync makes progress without the volumes, so their lack comes before its effects.
        if let Some(volumes) = facts.lacking_volumes.filter(|_| !is_stopped)
            && (verdict.health != Health::Down || !view.serving)
        {
            let reason = sentence!(
                "there is no space for volume {}: the config file lacks it, or its disk is too \
                 small; see the repld log",
                joined(volumes.iter(), ", ")
            );
            let is_down = verdict.health == Health::Down;
            return if is_down { down } else { degraded }(Ailment::LacksVolumes, reason);
        }
        if verdict.health == Health::Down {
            return verdict;
        }
        if let Some(verdict) = self.other_history() {
            return verdict;
        }
        if verdict.health == Health::Ok && facts.has_worn_blocks {
            return degraded(
                Ailment::WornBlocks,
                "repaired blocks of a store go bad again, so reads use the peers' copies; \
                 replace its disk",
            );
        }
        verdict
    }

    fn health(&self, view: &View, facts: &HealthFacts<'_>) -> Verdict {
        if let Some(reason) = facts.failure.filter(|_| facts.has_conflict) {
            let reason = format_args!(
                "{reason}, so a voter was restored from an old copy; the disks are sound, and may \
                 have writes that the Primary lacks: keep them"
            );
            return down(Ailment::Conflict, reason).then([Explain("conflict")]);
        }
        if let Some(reason) = facts.failure {
            return down(Ailment::Failed, reason);
        }
        if self.is(Condition::Withholding) {
            return down(Ailment::VoteIgnored, Condition::Withholding.reason());
        }
        if self.is(Condition::ForeignStores) {
            return down(
                Ailment::ForeignStores,
                "Inconsistent: a store is not the one that this node wrote, and nothing is \
                 written to it",
            );
        }
        if self.is(Condition::Inconsistent) {
            return if self.resync.is_some_and(|r| r.full) {
                down(
                    Ailment::NoRoom,
                    "Inconsistent: a store has no space for the resync data; free some",
                )
            } else if self.disk.superblock().uuid == ResourceUuid(0) {
                self.not_admitted(view, "Inconsistent: its data is only a seed")
            } else {
                down(
                    Ailment::Behind,
                    "Inconsistent: a resync is writing directly to the stores, which are \
                     unusable until it is complete",
                )
            };
        }
        if self.disks_hang && !view.serving {
            return down(Ailment::DisksHang, "the disks of this node do not respond");
        }
        if self.is(Condition::Blank) {
            return self.health_of_blank(view);
        }
        if self.is(Condition::Damaged) {
            return down(
                Ailment::RolledBack,
                if self.is(Condition::Witness) {
                    "this witness was rolled back: it cannot vote until a Primary updates it"
                } else if self.disk.superblock().cautions.is_rollback_unconfirmed {
                    "a witness remembers writes that this node lacks: it must catch up from a \
                     Primary"
                } else {
                    "the journal is damaged: this node must catch up from a Primary"
                },
            );
        }
        let is_changing_epoch = self.role.may_have_clients() && !self.role.is_established();
        if view.serving || is_changing_epoch {
            return self.health_of_primary(view);
        }
        if let Some(needed) = facts.missing_data.as_ref().filter(|_| view.quorum) {
            return down(
                Ailment::DataMissing,
                format_args!("no node can be promoted: {needed}"),
            );
        }
        let me = self.env.name(self.env.me());
        if view.fenced && view.quorum && view.disk_state == DiskState::UpToDate {
            return degraded(Ailment::Fenced, "this node is fenced").then([Unfence(me)]);
        }
        match view.disk_state {
            DiskState::UpToDate | DiskState::Diskless if view.quorum => ok(),
            DiskState::UpToDate | DiskState::Diskless | DiskState::Consistent => down(
                Ailment::NoMajority,
                format_args!("{NO_MAJORITY}{}", self.peers.disconnected_suffix(self.env)),
            ),
            _ if self.was_replaced() => down(
                Ailment::FormerDisks,
                "this node does not count: it has the disks from before it was replaced",
            )
            .then([Invalidate(me)]),
            _ if view.membership == Membership::Out => {
                down(Ailment::Dropped, "this node does not count: it was dropped")
                    .then([Return(me), On(None)])
            }
            _ if self.resync.is_some_and(|r| r.full) => degraded(
                Ailment::NoRoom,
                "there is no space to stage a resync: free some in data_dir",
            ),
            _ if self.is(Condition::Outdated) => degraded(
                Ailment::Behind,
                "too far behind the Primary's journal: a resync copies the changed blocks",
            ),
            _ if view.primary.is_none() && self.peers.iter().any(|p| !p.is_connected()) => {
                degraded(
                    Ailment::Behind,
                    format_args!(
                        "behind the newest data, and reaches no Primary{}: it catches up once it \
                     reaches one",
                        self.peers.disconnected_suffix(self.env)
                    ),
                )
            }
            _ if view.primary.is_none() => degraded(
                Ailment::Behind,
                "behind the newest data: it catches up once a node is Primary",
            ),
            _ => degraded(Ailment::Behind, "behind the newest data: catching up"),
        }
    }

    /// Names the peers of another history, and the way to join them again.
    fn other_history(&self) -> Option<Verdict> {
        let apart = self.peers.names(self.env, Peer::has_other_history);
        let has_data = |p: &Peer| p.has_other_history() && !self.is_witness(p);
        let remedy = if self.is(Condition::Witness) {
            AskDataNode
        } else if self.peers.iter().any(has_data) {
            DiscardOneHistory
        } else {
            ResetWitness
        };
        let reason = format_args!("another history after a forced promotion: {apart}");
        (!apart.is_empty()).then(|| degraded(Ailment::OtherHistory, reason).then([remedy]))
    }

    fn is_witness(&self, peer: &Peer) -> bool {
        self.env.config().is_witness(peer.node())
    }

    /// Why a peer takes no part in this node's resource. Only a Primary judges the membership.
    pub(crate) fn why_outside(&self, peer: &Peer) -> Option<Ailment> {
        match peer.exclusion() {
            Some(Exclusion::Resource) => return Some(Ailment::OtherResource),
            Some(Exclusion::History) => return Some(Ailment::OtherHistory),
            Some(Exclusion::Withheld | Exclusion::Distrusted(_)) => {
                return Some(Ailment::VoteIgnored);
            }
            None => {}
        }
        let is_out = self.configs().membership_of(self.env, peer) == Membership::Out;
        (is_out && self.role.may_have_clients()).then(|| self.why_out(peer.node()))
    }

    /// Why the membership does not count a peer.
    fn why_out(&self, node: NodeId) -> Ailment {
        let config = self.disk.log().config().map(|c| &c.config);
        let listed = config.and_then(|c| c.entry(&self.env.name(node)));
        match (self.peers.report_of(node), listed) {
            (Some(report), Some(l)) if l.incarnation == report.incarnation => Ailment::Dropped,
            (Some(report), _) if report.fresh => Ailment::NotAdmitted,
            (Some(_), _) => Ailment::FormerDisks,
            (None, Some(_)) => Ailment::Dropped,
            (None, None) if self.disk.superblock().fork.is_some() => Ailment::LeftOut,
            (None, None) => Ailment::NotAdmitted,
        }
    }

    /// Whether the membership lists another incarnation under this node's name.
    fn was_replaced(&self) -> bool {
        let name = self.env.name(self.env.me());
        let entry = self.effective_config().and_then(|c| c.config.entry(&name));
        entry.is_some_and(|entry| entry.incarnation != self.disk.superblock().incarnation)
    }

    /// The health of a node that has no config and no record yet.
    fn health_of_blank(&self, view: &View) -> Verdict {
        if self.resync.is_some() {
            let reason = "this node is joining: a resync copies the volumes from the Primary";
            return down(Ailment::Behind, reason);
        }
        let own = self.disk.superblock().incarnation;
        let mut reports = self.peers.reports();
        let is_older = reports.any(|r| {
            let config = r.config.as_ref().map(|c| &c.config);
            !r.fresh && config.is_some_and(|c| c.standing(own).is_none())
        });
        if is_older {
            return self.not_admitted(
                view,
                "this node was recreated and has not joined the resource",
            );
        }
        if self.peers.iter().all(|p| p.is_connected()) {
            let reason = "freshly created: waiting for the first promotion";
            degraded(Ailment::NeverPromoted, reason).then([PromoteAny])
        } else {
            down(
                Ailment::NeverPromoted,
                format_args!(
                    "freshly created: the first promotion needs all nodes{}",
                    self.peers.disconnected_suffix(self.env)
                ),
            )
        }
    }

    fn health_of_primary(&self, view: &View) -> Verdict {
        let peers = || view.peers.iter();
        if !view.quorum && self.configs().is_one_of_two() {
            let missing = self.peers.disconnected_suffix(self.env);
            let reason = format_args!(
                "the other node cannot be reached{missing}: I/O waits until it is back"
            );
            return down(Ailment::NoMajority, reason).then([ConfirmOtherStopped]);
        }
        if !view.quorum {
            return down(
                Ailment::NoMajority,
                format_args!(
                    "{NO_MAJORITY}: I/O waits{}",
                    self.peers.disconnected_suffix(self.env)
                ),
            );
        }
        if view.suspended == Suspended::User {
            return degraded(Ailment::Held, "writes are held by suspend-io").then([ResumeIo]);
        }
        let outside = joined(peers().filter_map(|p| self.exclusion_reason(p)), "; ");
        if !outside.is_empty() {
            let out = peers().filter(|p| p.membership == Membership::Out);
            return degraded(Ailment::Peers, outside).then(out.map(|p| self.way_back(p).1));
        }
        let unknown = self.unconfigured_names();
        if !unknown.is_empty() {
            let reason = format_args!("{unknown} still counts, but is not in the config file");
            return degraded(Ailment::Peers, reason).then([DropUnlisted]);
        }
        let lacking = joined(peers().filter_map(|p| self.redundancy_problem(p)), "; ");
        if !lacking.is_empty() {
            return degraded(
                Ailment::Peers,
                format_args!("redundancy is lost: {lacking}"),
            );
        }
        let fenced = || peers().filter(|p| p.fenced).map(|p| self.env.name(p.node));
        let reason = joined(fenced().map(|name| sentence!("{name} is fenced")), "; ");
        if reason.is_empty() {
            ok()
        } else {
            degraded(Ailment::Peers, reason).then(fenced().map(Unfence))
        }
    }

    /// The nodes that still count although they were removed from the config file.
    fn unconfigured_names(&self) -> Sentence {
        let config = self.disk.log().config().map(|c| &c.config);
        let counting = || {
            let nodes = config.iter().flat_map(|c| &c.nodes);
            nodes.filter(|n| n.counts())
        };
        // If the file has a new node for each removed one, a replacement is in progress.
        let has_surplus = counting().count() > self.env.nodes().count();
        let unknown = counting().filter(|n| has_surplus && self.env.node_named(&n.name).is_none());
        joined(unknown.map(|n| n.name), ", ")
    }

    /// Explains why a peer does not count, if that is the case.
    fn exclusion_reason(&self, peer: &PeerView) -> Option<Sentence> {
        let name = self.env.name(peer.node);
        match peer.membership {
            Membership::Full | Membership::Unknown => None,
            Membership::Dropped => Some(sentence!(
                "{name} was dropped and does not count: it returns automatically when it has \
                 caught up"
            )),
            Membership::Joining => Some(sentence!(
                "{name} does not count yet: it joins when it has caught up"
            )),
            Membership::Out => Some(sentence!(
                "{name} does not count: {}",
                self.way_back(peer).0
            )),
        }
    }

    /// Whether no other node counts.
    fn is_alone(&self) -> bool {
        let config = self.disk.log().config();
        config.is_some_and(|at| at.config.nodes.iter().filter(|n| n.counts()).count() == 1)
    }

    /// Why a peer is out of the membership, and the step that readmits it.
    fn way_back(&self, peer: &PeerView) -> (&'static str, NextStep) {
        let (name, is_witness) = (self.env.name(peer.node), peer.role == Role::Witness);
        let is_connected = self.peers.report_of(peer.node).is_some();
        match self.why_out(peer.node) {
            Ailment::FormerDisks if is_witness => ("it was removed or replaced", Replace(name)),
            Ailment::FormerDisks => (
                "it has the disks from before it was replaced",
                Invalidate(name),
            ),
            // As the only other voter, a witness would be needed for every write.
            Ailment::NotAdmitted if is_connected && is_witness && self.is_alone() => {
                ("first admit any other data node", Replace(name))
            }
            Ailment::NotAdmitted if is_connected => ("it was recreated", Replace(name)),
            Ailment::NotAdmitted => (
                "it is new, or a forced promotion left it out; start it (one old host at a time)",
                SeeAllNodes,
            ),
            // After a forced promotion the order of the steps matters: two old nodes that start
            // together form a majority.
            Ailment::LeftOut => ("it has not joined since the forced promotion", Rejoin),
            _ if is_connected => ("it was dropped", Return(name)),
            _ => ("it was dropped", ReturnOrReplace(name)),
        }
    }

    /// Explains why a peer has no current copy of the data, if that is the case.
    fn redundancy_problem(&self, peer: &PeerView) -> Option<Sentence> {
        let what = match peer.disk_state {
            DiskState::UpToDate => return None,
            DiskState::Diskless if peer.replication == ReplicationState::Established => {
                return None;
            }
            _ if peer.connection != ConnectionState::Connected => "is not connected",
            DiskState::Failed => "has disks that do not respond",
            _ if peer.sync.is_some() => "is resyncing",
            _ => "is behind",
        };
        Some(sentence!("{} {what}", self.env.name(peer.node)))
    }

    /// The verdict on a node that the Primary has to admit.
    fn not_admitted(&self, view: &View, reason: &str) -> Verdict {
        let own = self.env.name(self.env.me());
        let primary = view.primary.map(|node| self.env.name(node));
        down(Ailment::NotAdmitted, reason).then([Replace(own), On(primary)])
    }

    /// Whether an operator has to promote a node.
    pub(crate) fn lacks_primary(&self, view: &View, facts: &HealthFacts<'_>) -> bool {
        // After a forced promotion elsewhere, promoting this node would create a second Primary.
        let has_fork = self.peers.include_other_history();
        let is_sound = !self.is(Condition::Blank) && !self.is(Condition::Damaged);
        let can_promote = view.quorum && is_sound && facts.missing_data.is_none();
        can_promote && !has_fork && !facts.expects_primary && self.no_node_is_primary()
    }

    /// Whether no reachable node is Primary, is being promoted, or still waits for a lease.
    fn no_node_is_primary(&self) -> bool {
        let mut reports = self.peers.reports();
        !self.role.has_primary()
            && !reports.any(|r| r.primary || r.candidate || r.lease_wait_ms > 0)
    }
}

const NO_MAJORITY: &str = "a majority of the nodes cannot be reached";
