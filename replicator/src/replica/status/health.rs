//! The node's overall health, with a reason that names the problem and the next step.

use std::fmt::Display;

use super::Status;
use crate::memory::Memory;
use crate::meta::config::Name;
use crate::replica::common::condition::Condition;
use crate::replica::common::peer::{Exclusion, Peer};
use crate::replica::common::text::{WITNESS_RESET, joined};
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

type Verdict = (Health, Option<Ailment>, Sentence);

fn ok() -> Verdict {
    (Health::Ok, None, Sentence::default())
}

fn degraded(ailment: Ailment, reason: impl Display) -> Verdict {
    (Health::Degraded, Some(ailment), Sentence::new(reason))
}

fn down(ailment: Ailment, reason: impl Display) -> Verdict {
    (Health::Down, Some(ailment), Sentence::new(reason))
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
            && (verdict.0 != Health::Down || !view.serving)
        {
            let reason = sentence!(
                "there is no space for volume {}: the config file lacks it, or its disk is too \
                 small; see the repld log",
                joined(volumes.iter(), ", ")
            );
            let is_down = verdict.0 == Health::Down;
            return if is_down { down } else { degraded }(Ailment::LacksVolumes, reason);
        }
        if verdict.0 == Health::Down {
            return verdict;
        }
        if let Some(reason) = self.other_history_reason() {
            return degraded(Ailment::OtherHistory, reason);
        }
        if verdict.0 == Health::Ok && facts.has_worn_blocks {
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
            return down(
                Ailment::Conflict,
                format_args!(
                    "{reason}, so a voter was restored from an old copy; the disks are sound, and may \
                 have writes that the Primary lacks: keep them, and see replctl explain conflict"
                ),
            );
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
                down(
                    Ailment::NotAdmitted,
                    format_args!(
                        "Inconsistent: its data is only a seed; {}",
                        self.join_advice(view)
                    ),
                )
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
        if view.fenced && view.quorum && view.disk_state == DiskState::UpToDate {
            return degraded(
                Ailment::Fenced,
                format_args!(
                    "this node is fenced: it cannot be promoted until you run repl-fence unfence {}",
                    self.env.name(self.env.me())
                ),
            );
        }
        match view.disk_state {
            DiskState::UpToDate | DiskState::Diskless if view.quorum => ok(),
            DiskState::UpToDate | DiskState::Diskless | DiskState::Consistent => down(
                Ailment::NoMajority,
                format_args!("{NO_MAJORITY}{}", self.peers.disconnected_suffix(self.env)),
            ),
            _ if self.was_replaced() => down(
                Ailment::FormerDisks,
                "this node does not count: it has the disks from before it was replaced; \
                 `replctl invalidate` discards them and lets it join",
            ),
            _ if view.membership == Membership::Out => down(
                Ailment::Dropped,
                format_args!(
                    "this node does not count: it was dropped; run `replctl return {}` on the Primary",
                    self.env.name(self.env.me())
                ),
            ),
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
    fn other_history_reason(&self) -> Option<Sentence> {
        let apart = self.peers.names(self.env, Peer::has_other_history);
        let has_data = |p: &Peer| p.has_other_history() && !self.is_witness(p);
        let remedy = if self.is(Condition::Witness) {
            "run replctl status --all on a data node for the next step"
        } else if self.peers.iter().any(has_data) {
            "replctl invalidate discards the data of one side; see recovery.md, Rejoin after a \
             forced promotion"
        } else {
            WITNESS_RESET
        };
        (!apart.is_empty())
            .then(|| sentence!("another history after a forced promotion: {apart}; {remedy}"))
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
            return down(
                Ailment::NotAdmitted,
                format_args!(
                    "this node was recreated and has not joined the resource: {}",
                    self.join_advice(view)
                ),
            );
        }
        if self.peers.iter().all(|p| p.is_connected()) {
            degraded(
                Ailment::NeverPromoted,
                "freshly created: waiting for the first promotion; run replctl promote on the \
                 node that is to serve",
            )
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
        if !view.quorum && self.configs().is_one_of_two() {
            return down(
                Ailment::NoMajority,
                format_args!(
                    "the other node cannot be reached{}: I/O waits until it is back; if you are \
                 certain that it is off, run `replctl confirm-stopped`",
                    self.peers.disconnected_suffix(self.env)
                ),
            );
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
            return degraded(
                Ailment::Held,
                "writes are held by suspend-io: run replctl resume-io to release them",
            );
        }
        let peers = || view.peers.iter();
        let outside = joined(peers().filter_map(|p| self.exclusion_reason(p)), "; ");
        if !outside.is_empty() {
            return degraded(Ailment::Peers, outside);
        }
        let unknown = self.unconfigured_names();
        if !unknown.is_empty() {
            return degraded(
                Ailment::Peers,
                format_args!(
                    "{unknown} still counts, but is not in the config file: add it again, and run \
                 `replctl drop` before removing it"
                ),
            );
        }
        let lacking = joined(peers().filter_map(|p| self.redundancy_problem(p)), "; ");
        if !lacking.is_empty() {
            return degraded(
                Ailment::Peers,
                format_args!("redundancy is lost: {lacking}"),
            );
        }
        let fenced = peers().filter(|p| p.fenced).map(|p| {
            let name = self.env.name(p.node);
            sentence!(
                "{name} is fenced: it cannot be promoted until you run repl-fence unfence \
                 {name}"
            )
        });
        let fenced = joined(fenced, "; ");
        if fenced.is_empty() {
            ok()
        } else {
            degraded(Ailment::Peers, fenced)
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
                self.rejoin_advice(peer)
            )),
        }
    }

    /// Whether no other node counts.
    fn is_alone(&self) -> bool {
        let config = self.disk.log().config();
        config.is_some_and(|at| at.config.nodes.iter().filter(|n| n.counts()).count() == 1)
    }

    /// The steps that readmit a peer which is out of the membership.
    fn rejoin_advice(&self, peer: &PeerView) -> Sentence {
        let name = self.env.name(peer.node);
        let is_connected = self.peers.report_of(peer.node).is_some();
        match self.why_out(peer.node) {
            Ailment::FormerDisks if peer.role == Role::Witness => {
                sentence!("it was removed or replaced; run `replctl replace {name}`")
            }
            Ailment::FormerDisks => sentence!(
                "it has the disks from before it was replaced; `replctl invalidate` on {name} \
                 discards their data and lets it join"
            ),
            // As the only other voter, a witness would be needed for every write.
            Ailment::NotAdmitted
                if is_connected && peer.role == Role::Witness && self.is_alone() =>
            {
                sentence!("first admit any other data node, then run `replctl replace {name}`")
            }
            Ailment::NotAdmitted if is_connected => {
                sentence!("it was recreated; run `replctl replace {name}`")
            }
            Ailment::NotAdmitted => sentence!(
                "it is new, or a forced promotion left it out; start it (one old host at a time) \
                 and run `replctl status --all`"
            ),
            // After a forced promotion the order of the steps matters: two old nodes that start
            // together form a majority.
            Ailment::LeftOut => sentence!(
                "it has not joined since the forced promotion; see recovery.md, Rejoin after a \
                 forced promotion"
            ),
            _ if is_connected => sentence!("it was dropped; run `replctl return {name}`"),
            _ => sentence!(
                "it was dropped; run `replctl return {name}`, or `replctl replace {name}` if it \
                 has new disks"
            ),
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

    /// The command that admits this node.
    fn join_advice(&self, view: &View) -> Sentence {
        let own = self.env.name(self.env.me());
        let primary = view.primary.map(|node| self.env.name(node));
        let primary = primary.as_ref().map_or("the Primary", |name| name.as_str());
        sentence!("run `replctl replace {own}` on {primary}")
    }

    /// A hint for the operator that does not lower the health.
    pub(crate) fn notice(&self, view: &View, facts: &HealthFacts<'_>) -> Sentence {
        // After a forced promotion elsewhere, promoting this node would create a second Primary.
        let has_fork = self.peers.include_other_history();
        let is_sound = !self.is(Condition::Blank) && !self.is(Condition::Damaged);
        let can_promote = view.quorum && is_sound && facts.missing_data.is_none();
        if can_promote && !has_fork && !facts.expects_primary && self.no_node_is_primary() {
            Sentence::new(
                "nobody serves: no node is Primary; run replctl promote on the node that is to \
                 serve",
            )
        } else {
            Sentence::default()
        }
    }

    /// Whether no reachable node is Primary, is being promoted, or still waits for a lease.
    fn no_node_is_primary(&self) -> bool {
        let mut reports = self.peers.reports();
        !self.role.has_primary()
            && !reports.any(|r| r.primary || r.candidate || r.lease_wait_ms > 0)
    }
}

const NO_MAJORITY: &str = "a majority of the nodes cannot be reached";
