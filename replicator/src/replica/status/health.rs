//! The one verdict over everything, in words that name what is missing and say what to do.

use std::fmt::{Display, Write as _};

use super::Replica;
use crate::memory::Memory;
use crate::replica::peers::state::Peer;
use crate::types::*;
use crate::view::*;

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

/// The items with something between them; empty if there are none.
fn joined(items: impl Iterator<Item: Display>, separator: &str) -> Sentence {
    let mut all = Sentence::default();
    for item in items {
        let separator = if all.is_empty() { "" } else { separator };
        // It ends with an error where the text is cut.
        if write!(all, "{separator}{item}").is_err() {
            break;
        }
    }
    all
}

impl<M: Memory> Replica<M> {
    /// How this node is, and why it is not better.
    pub(super) fn verdict(&self, view: &View) -> Verdict {
        let verdict = self.health(view);
        if verdict.0 == Health::Down {
            return verdict;
        }
        let apart = self.names_of(Peer::has_other_history);
        if !apart.is_empty() {
            return degraded(format_args!(
                "another history after a forced promotion: {apart}; replctl invalidate discards \
                 the data of one side; see recovery.md, Rejoin after a forced promotion"
            ));
        }
        if self.lacks_room() {
            return degraded("there is no space for the resource's volumes: see the repld log");
        }
        if verdict.0 == Health::Ok && self.reads.patches.found_worn(self.env.now()) {
            return degraded(
                "repaired blocks of a store go bad again, so reads use the peers' copies; \
                 replace its disk",
            );
        }
        verdict
    }

    fn health(&self, view: &View) -> Verdict {
        if let Some(reason) = self.life.failed() {
            return down(reason);
        }
        if self.disk.foreign_stores().any() {
            return down(
                "Inconsistent: a store is not the one that this node wrote, and nothing is written to it",
            );
        }
        if self.inconsistent() {
            return if self.resync_view().is_some_and(|r| r.full) {
                down("Inconsistent: a store has no space for the resync data; free some")
            } else if self.disk.superblock().uuid == ResourceUuid(0) {
                down(format_args!(
                    "Inconsistent: its data is only a seed; {}",
                    self.ask_in(view)
                ))
            } else {
                down(
                    "Inconsistent: a resync is writing directly to the stores, which are \
                     unusable until it is complete",
                )
            };
        }
        if self.life.disks_hang() && !view.serving {
            return down("the disks of this node do not respond");
        }
        if self.fresh() {
            return self.health_of_fresh(view);
        }
        if self.damaged() {
            return down(if self.is_witness() {
                "this witness was rolled back: it cannot vote until a Primary updates it"
            } else {
                "the journal is damaged: this node must catch up from a Primary"
            });
        }
        let takes_epoch = self.may_have_clients() && !self.serving();
        if view.serving || takes_epoch {
            return self.health_of_primary(view);
        }
        if let Some(needed) = self.who_is_needed().filter(|_| view.quorum) {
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
            DiskState::UpToDate | DiskState::Diskless | DiskState::Consistent => {
                down(format_args!("{NO_MAJORITY}{}", self.not_connected()))
            }
            _ if self.was_replaced() => down(
                "this node does not count: it has the disks from before it was replaced; `replctl invalidate` discards them and lets it join",
            ),
            _ if view.membership == Membership::Out => down(format_args!(
                "this node does not count: it was dropped; run `replctl return {}` on the Primary",
                self.env.name(self.env.me())
            )),
            _ if self.resync_view().is_some_and(|r| r.full) => {
                degraded("there is no space to stage a resync: free some in data_dir")
            }
            _ if self.seen.is_outdated() => {
                degraded("too far behind the Primary's journal: a resync copies the changed blocks")
            }
            _ if view.primary.is_none() => {
                degraded("behind the newest data: it catches up once a node is Primary")
            }
            _ => degraded("behind the newest data: catching up"),
        }
    }

    /// Whether the resource knows this node's name with other disks.
    fn was_replaced(&self) -> bool {
        let name = self.env.name(self.env.me());
        let entry = self
            .newest_known_config()
            .and_then(|c| c.config.entry(&name));
        entry.is_some_and(|entry| entry.incarnation != self.disk.superblock().incarnation)
    }

    /// Names the nodes that a promotion has to wait for because of their data, and what to do.
    pub(in crate::replica) fn who_is_needed(&self) -> Option<Sentence> {
        let names = joined(self.needed_members().iter().map(|n| n.name), " or ");
        (!names.is_empty()).then(|| {
            sentence!("the newest data may be only on {names}; start repld there, or repair the network to it")
        })
    }

    /// Of a node that holds nothing of the resource yet.
    fn health_of_fresh(&self, view: &View) -> Verdict {
        let own = self.disk.superblock().incarnation;
        let mut reports = self.peers.iter().filter_map(|p| p.report());
        let is_older = reports.any(|r| {
            let config = r.config.as_ref().map(|c| &c.config);
            !r.fresh && config.is_some_and(|c| c.standing(own).is_none())
        });
        if is_older {
            return down(format_args!(
                "this node was recreated and has not joined the resource: {}",
                self.ask_in(view)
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
                self.not_connected()
            ))
        }
    }

    fn health_of_primary(&self, view: &View) -> Verdict {
        if !view.quorum && self.is_one_of_two() {
            return down(format_args!(
                "the other node cannot be reached{}: I/O waits until it is back; if you are \
                 certain that it is off, run `replctl confirm-stopped`",
                self.not_connected()
            ));
        }
        if !view.quorum {
            return down(format_args!(
                "{NO_MAJORITY}: I/O waits{}",
                self.not_connected()
            ));
        }
        if view.suspended == Suspended::User {
            return degraded(
                "writes are held by suspend-io: run replctl resume-io to release them",
            );
        }
        let peers = || view.peers.iter();
        let outside = joined(peers().filter_map(|p| self.why_outside(p)), "; ");
        if !outside.is_empty() {
            return degraded(outside);
        }
        let unknown = self.who_is_in_no_file();
        if !unknown.is_empty() {
            return degraded(format_args!(
                "{unknown} still counts, but is not in the config file: add it again, and run \
                 `replctl drop` before removing it"
            ));
        }
        let lacking = joined(peers().filter_map(|p| self.what_lacks(p)), "; ");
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

    /// Nodes that the operators took out of the config file and that are waited for all the same.
    fn who_is_in_no_file(&self) -> Sentence {
        let config = self.disk.log().config().map(|c| &c.config);
        let counting = || {
            let nodes = config.iter().flat_map(|c| &c.nodes);
            nodes.filter(|n| n.counts())
        };
        // With a new node in the file for each, those are to take their places.
        let are_left = counting().count() > self.env.nodes().count();
        let unknown = counting().filter(|n| are_left && self.env.node_named(&n.name).is_none());
        joined(unknown.map(|n| n.name), ", ")
    }

    /// Why a peer does not count, if it does not.
    fn why_outside(&self, peer: &PeerView) -> Option<Sentence> {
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
            Membership::Out => Some(sentence!("{name} does not count: {}", self.way_back(peer))),
        }
    }

    /// How a peer that does not count comes to count again.
    fn way_back(&self, peer: &PeerView) -> Sentence {
        let name = self.env.name(peer.node);
        let report = self.peer(peer.node).and_then(|p| p.report());
        let there = report.map(|r| r.incarnation);
        let config = self.disk.log().config().map(|c| &c.config);
        let listed = config.and_then(|c| c.entry(&name)).map(|s| s.incarnation);
        match there {
            Some(there) if listed != Some(there) && report.is_some_and(|r| !r.fresh) => sentence!(
                "it has the disks from before it was replaced; `replctl invalidate` on {name} \
                 discards their data and lets it join"
            ),
            Some(there) if listed != Some(there) => {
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

    /// Why the data is not safe with a peer too, if it is not.
    fn what_lacks(&self, peer: &PeerView) -> Option<Sentence> {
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

    /// The peers that there is no connection to, to be put behind a sentence.
    pub(in crate::replica) fn not_connected(&self) -> Sentence {
        let away = self.names_of(|p| !p.is_connected());
        if away.is_empty() {
            away
        } else {
            sentence!(" (not connected: {away})")
        }
    }

    fn names_of(&self, is_meant: impl Fn(&Peer) -> bool) -> Sentence {
        let peers = self.peers.iter().filter(|p| is_meant(p));
        joined(peers.map(|p| self.env.name(p.node())), ", ")
    }

    /// What lets this node join.
    fn ask_in(&self, view: &View) -> Sentence {
        let own = self.env.name(self.env.me());
        let primary = view.primary.map(|node| self.env.name(node));
        let primary = primary.as_ref().map_or("the Primary", |name| name.as_str());
        sentence!("run `replctl replace {own}` on {primary}")
    }

    /// What is to be known although this node is well.
    pub(super) fn notice(&self, view: &View) -> Sentence {
        // Who was left by a node that went on alone would be a second Primary.
        let is_left = self.peers.iter().any(Peer::has_other_history);
        let can_promote = view.quorum && !self.fresh() && self.needed_members().is_empty();
        if can_promote && !is_left && self.nobody_is_primary() {
            Sentence::new(
                "nobody serves: no node is Primary; run replctl promote on the node that is to \
                 serve",
            )
        } else {
            Sentence::default()
        }
    }

    /// Whether nobody is Primary, as far as this node and those within its reach know: no lease of one can run.
    fn nobody_is_primary(&self) -> bool {
        let mut reports = self.peers.iter().filter_map(|p| p.report());
        !self.role.is_primary()
            && !self.ballots.is_candidate()
            && self.followed().is_none()
            && self.lease_wait_ns(self.env.me()) == 0
            && !reports.any(|r| r.primary || r.candidate || r.lease_wait_ms > 0)
    }
}

const NO_MAJORITY: &str = "a majority of the nodes cannot be reached";
