//! The node's overall health, with a reason that names the problem and the next step.

use std::fmt::Display;

use super::Status;
use crate::memory::Memory;
use crate::replica::common::condition::Condition;
use crate::replica::common::peer::Peer;
use crate::replica::common::text::joined;
use crate::types::*;
use crate::view::*;

/// The facts from the mechanisms that affect only the health.
pub(crate) struct HealthFacts {
    /// Why the node has failed, if it has.
    pub(crate) failure: Option<&'static str>,
    /// Whether the stores lack space for the resource's volumes.
    pub(crate) lacks_room: bool,
    pub(crate) has_worn_blocks: bool,
    /// Whether this node is being promoted, or some Primary's lease may still be valid.
    pub(crate) expects_primary: bool,
    /// Advice, if every promotion has to wait for members that are missing.
    pub(crate) missing_data: Option<Sentence>,
}

type Verdict = (Health, Sentence);

fn ok() -> Verdict {
    (Health::Ok, Sentence::default())
}

fn degraded(reason: impl Display) -> Verdict {
    (Health::Degraded, Sentence::new(reason))
}

fn down(reason: impl Display) -> Verdict {
    (Health::Down, Sentence::new(reason))
}

macro_rules! sentence {
    ($($text:tt)*) => { Sentence::new(format_args!($($text)*)) };
}

impl<M: Memory> Status<'_, M> {
    /// The health of this node, with the most important problem as its reason.
    pub(crate) fn verdict(&self, view: &View, facts: &HealthFacts) -> Verdict {
        let verdict = self.health(view, facts);
        if verdict.0 == Health::Down {
            return verdict;
        }
        let apart = self.peers.names(self.env, Peer::has_other_history);
        if !apart.is_empty() {
            return degraded(format_args!(
                "another history after a forced promotion: {apart}; replctl invalidate discards \
                 the data of one side; see recovery.md, Rejoin after a forced promotion"
            ));
        }
        if facts.lacks_room {
            return degraded("there is no space for the resource's volumes: see the repld log");
        }
        if verdict.0 == Health::Ok && facts.has_worn_blocks {
            return degraded(
                "repaired blocks of a store go bad again, so reads use the peers' copies; \
                 replace its disk",
            );
        }
        verdict
    }

    fn health(&self, view: &View, facts: &HealthFacts) -> Verdict {
        if let Some(reason) = facts.failure {
            return down(reason);
        }
        if self.is(Condition::Withholding) {
            return down(Condition::Withholding.reason());
        }
        if self.is(Condition::ForeignStores) {
            return down(
                "Inconsistent: a store is not the one that this node wrote, and nothing is \
                 written to it",
            );
        }
        if self.is(Condition::Inconsistent) {
            return if self.resync.is_some_and(|r| r.full) {
                down("Inconsistent: a store has no space for the resync data; free some")
            } else if self.disk.superblock().uuid == ResourceUuid(0) {
                down(format_args!(
                    "Inconsistent: its data is only a seed; {}",
                    self.join_advice(view)
                ))
            } else {
                down(
                    "Inconsistent: a resync is writing directly to the stores, which are \
                     unusable until it is complete",
                )
            };
        }
        if self.disks_hang && !view.serving {
            return down("the disks of this node do not respond");
        }
        if self.is(Condition::Blank) {
            return self.health_of_blank(view);
        }
        if self.is(Condition::Damaged) {
            return down(if self.is(Condition::Witness) {
                "this witness was rolled back: it cannot vote until a Primary updates it"
            } else {
                "the journal is damaged: this node must catch up from a Primary"
            });
        }
        let is_changing_epoch = self.role.may_have_clients() && !self.role.is_established();
        if view.serving || is_changing_epoch {
            return self.health_of_primary(view);
        }
        if let Some(needed) = facts.missing_data.as_ref().filter(|_| view.quorum) {
            return down(format_args!("no node can be promoted: {needed}"));
        }
        if view.fenced && view.quorum && view.disk_state == DiskState::UpToDate {
            return degraded(format_args!(
                "this node is fenced: it cannot be promoted until you run repl-fence unfence {}",
                self.env.name(self.env.me())
            ));
        }
        match view.disk_state {
            DiskState::UpToDate | DiskState::Diskless if view.quorum => ok(),
            DiskState::UpToDate | DiskState::Diskless | DiskState::Consistent => down(
                format_args!("{NO_MAJORITY}{}", self.peers.disconnected_suffix(self.env)),
            ),
            _ if self.was_replaced() => down(
                "this node does not count: it has the disks from before it was replaced; \
                 `replctl invalidate` discards them and lets it join",
            ),
            _ if view.membership == Membership::Out => down(format_args!(
                "this node does not count: it was dropped; run `replctl return {}` on the Primary",
                self.env.name(self.env.me())
            )),
            _ if self.resync.is_some_and(|r| r.full) => {
                degraded("there is no space to stage a resync: free some in data_dir")
            }
            _ if self.is(Condition::Outdated) => {
                degraded("too far behind the Primary's journal: a resync copies the changed blocks")
            }
            _ if view.primary.is_none() => {
                degraded("behind the newest data: it catches up once a node is Primary")
            }
            _ => degraded("behind the newest data: catching up"),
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
        let own = self.disk.superblock().incarnation;
        let mut reports = self.peers.reports();
        let is_older = reports.any(|r| {
            let config = r.config.as_ref().map(|c| &c.config);
            !r.fresh && config.is_some_and(|c| c.standing(own).is_none())
        });
        if is_older {
            return down(format_args!(
                "this node was recreated and has not joined the resource: {}",
                self.join_advice(view)
            ));
        }
        if self.peers.iter().all(|p| p.is_connected()) {
            degraded(
                "freshly created: waiting for the first promotion; run replctl promote on the \
                 node that is to serve",
            )
        } else {
            down(format_args!(
                "freshly created: the first promotion needs all nodes{}",
                self.peers.disconnected_suffix(self.env)
            ))
        }
    }

    fn health_of_primary(&self, view: &View) -> Verdict {
        if !view.quorum && self.configs().is_one_of_two() {
            return down(format_args!(
                "the other node cannot be reached{}: I/O waits until it is back; if you are \
                 certain that it is off, run `replctl confirm-stopped`",
                self.peers.disconnected_suffix(self.env)
            ));
        }
        if !view.quorum {
            return down(format_args!(
                "{NO_MAJORITY}: I/O waits{}",
                self.peers.disconnected_suffix(self.env)
            ));
        }
        if view.suspended == Suspended::User {
            return degraded(
                "writes are held by suspend-io: run replctl resume-io to release them",
            );
        }
        let peers = || view.peers.iter();
        let outside = joined(peers().filter_map(|p| self.exclusion_reason(p)), "; ");
        if !outside.is_empty() {
            return degraded(outside);
        }
        let unknown = self.unconfigured_names();
        if !unknown.is_empty() {
            return degraded(format_args!(
                "{unknown} still counts, but is not in the config file: add it again, and run \
                 `replctl drop` before removing it"
            ));
        }
        let lacking = joined(peers().filter_map(|p| self.redundancy_problem(p)), "; ");
        if !lacking.is_empty() {
            return degraded(format_args!("redundancy is lost: {lacking}"));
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
            degraded(fenced)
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

    /// The steps that readmit a peer which is out of the membership.
    fn rejoin_advice(&self, peer: &PeerView) -> Sentence {
        let name = self.env.name(peer.node);
        let report = self.peers.report_of(peer.node);
        let connected = report.map(|r| r.incarnation);
        let config = self.disk.log().config().map(|c| &c.config);
        let listed = config.and_then(|c| c.entry(&name)).map(|s| s.incarnation);
        match connected {
            Some(connected) if listed != Some(connected) && report.is_some_and(|r| !r.fresh) => {
                sentence!(
                    "it has the disks from before it was replaced; `replctl invalidate` on {name} \
                 discards their data and lets it join"
                )
            }
            Some(connected) if listed != Some(connected) => {
                sentence!("it was recreated; run `replctl replace {name}`")
            }
            Some(_) => sentence!("it was dropped; run `replctl return {name}`"),
            // `return` refuses a node that the membership does not list. After a forced promotion
            // the order of the steps matters: two old nodes that start together form a majority.
            None if listed.is_none() && self.disk.superblock().fork.is_some() => sentence!(
                "it has not joined since the forced promotion; see recovery.md, Rejoin after a \
                 forced promotion"
            ),
            None if listed.is_none() => sentence!(
                "it is new, or a forced promotion left it out; start it (one old host at a time) \
                 and run `replctl status` there"
            ),
            None => sentence!(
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
    pub(crate) fn notice(&self, view: &View, facts: &HealthFacts) -> Sentence {
        // After a forced promotion elsewhere, promoting this node would create a second Primary.
        let has_fork = self.peers.include_other_history();
        let can_promote = view.quorum && !self.is(Condition::Blank) && facts.missing_data.is_none();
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
