//! Giving this node's data up, and getting it anew (`invalidate`; protocol C4): the node becomes a new incarnation that holds
//! nothing. What its stores have is a seed: its first resync compares.
//!
//! Its copies of records may be what makes them committed. So the Primary is asked first: it takes this life of the node out of the
//! membership, and only when that is committed (the others have everything then) does this node forget. The Primary admits the
//! new life by itself. Where no Primary is heard an operator can insist; then it is as if the disks had been lost, and an
//! operator has to admit the new life. A node that other nodes left behind in another history has nobody to ask.
//!
//! Forgetting is one write of the superblock. Before it the node speaks to nobody, so it asserts nothing as either life. And what the
//! table of sums says of a block may be newer than the store, if a power cut came while it was applied: the log would mend that, and is
//! forgotten. So nothing is taken for known of what the stores lack, durably before.

pub(super) mod state;

use self::state::{Expected, Phase, Renewal};
use super::Replica;
use super::membership::Change;
use super::membership::state::Goal;
use super::peers::state::Peer;
use super::promises::Held;
use super::resync::progress::NOBODY;
use super::role::Following;
use crate::disk::Job;
use crate::io::*;
use crate::memory::Memory;
use crate::meta::config::Standing;
use crate::meta::superblock;
use crate::types::*;
use crate::wire::frame::Frame;

/// Why a Primary does not let a node go, in a frame; else the number of an [`AdminError`].
const LET_GO: u32 = 0;
const COSTS_THE_QUORUM: u32 = 10;

impl<M: Memory> Replica<M> {
    /// An operator gives this node's data up.
    pub(super) fn invalidate(&mut self, id: AdminId, deadline: Time, insists: bool) {
        if self.disk.foreign_stores().any() {
            let result = self.can_refill(insists);
            if result.is_ok() {
                self.refill();
            }
            return self.env.answer(id, result);
        }
        // What it gets meanwhile it would have to get again.
        let comes = self.role.following().is_some() && !insists && !self.is_left_behind();
        let given_up_already = self.fresh()
            && self.inconsistent()
            && self.life.renewal.is_none()
            && (self.holds_nothing() || comes);
        let result = self.can_invalidate(insists);
        if given_up_already || result.is_err() {
            let result = if given_up_already { Ok(()) } else { result };
            return self.env.answer(id, result);
        }
        let (token, next) = (self.env.next_token(), Incarnation(self.env.random_wide()));
        // It may be about to count without having heard of that: only the Primary knows.
        let primary = self.followed();
        let primary = primary.filter(|_| self.counts() || !insists);
        self.life.renewal = Some(Renewal {
            id,
            deadline,
            token,
            next,
            phase: primary.map_or(Phase::Doubting, |p| Phase::Asked(p.conn)),
        });
        match primary {
            Some(Following { conn, .. }) => {
                let incarnation = next;
                self.send(conn, Frame::Renew { token, incarnation });
            }
            None => self.falls_silent(),
        }
    }

    /// Whether stores that this node did not write can become its own.
    fn can_refill(&self, insists: bool) -> AdminResult {
        let text = if self.life.drain().is_some() {
            "this node is stopping"
        } else if self.disk.foreign_stores().missing != 0 {
            "a store of this node is missing (replctl status names it): reconnect its disk or \
             provide an empty one, then restart repld"
        } else if self.holds_nothing() {
            "this node has not joined the resource yet: check that the config names the right \
             stores; replctl create --wipe destroys their data and recreates the node"
        } else if self.followed().is_some() || insists {
            return Ok(());
        } else {
            let text = "no Primary is connected to refill the store: promote a node first, or \
                 discard the store's data anyway with --force";
            return Err(AdminError::NoData(text.into()));
        };
        Err(AdminError::Failed(text.into()))
    }

    /// Whether this node has nothing of the resource, and is not to get it either.
    fn holds_nothing(&self) -> bool {
        self.fresh() && self.disk.superblock().history == HistoryId(0)
    }

    /// Whether there are nodes of another history.
    fn is_left_behind(&self) -> bool {
        self.peers.iter().any(Peer::has_other_history)
    }

    /// Whether this life of the node has a part in the newest config.
    fn counts(&self) -> bool {
        let standing = self.standing(self.disk.superblock().incarnation);
        standing.is_some_and(Standing::counts)
    }

    fn can_invalidate(&self, insists: bool) -> AdminResult {
        let text = if self.is_witness() {
            "a witness has no data to discard"
        } else if self.life.drain().is_some() {
            "this node is stopping"
        } else if self.role.is_primary() {
            &format!("this node is Primary, so its data cannot be discarded: {DEMOTE_ADVICE}")
        } else if self.ballots.is_candidate() {
            "this node is being promoted: wait until that ends"
        } else if self.ballots.is_fencing() {
            "this node is fencing another node: wait until that ends"
        } else if self.life.renewal.is_some() {
            "this node is already discarding its data"
        } else if self.disk.merge_lacks_room() {
            return Err(self.why_merge_waits());
        } else if self.holds_nothing() {
            "this node has no data to discard: to let it join, run replctl replace on the Primary"
        } else if self.followed().is_some() || self.is_left_behind() || insists {
            return Ok(());
        } else {
            let text = "no Primary is connected, so this may be the only copy of the data: \
                 promote a node first, or discard it anyway with --force";
            return Err(AdminError::NoData(text.into()));
        };
        Err(AdminError::Failed(text.into()))
    }

    /// Whether this node speaks to nobody, since what it is is about to change.
    pub(super) fn is_renewing(&self) -> bool {
        let own = self.life.renewal.as_ref();
        own.is_some_and(|r| !matches!(r.phase, Phase::Asked(_)))
    }

    fn falls_silent(&mut self) {
        if let Some(renewal) = &mut self.life.renewal {
            renewal.phase = Phase::Doubting;
        }
        self.disk.submit(Job::Doubt);
        self.give_up_all(DropReason::Renewed);
        self.role.follow_nobody();
        self.promises.forget();
    }

    pub(super) fn end_renewal(&mut self, result: AdminResult) {
        if let Some(renewal) = self.life.renewal.take() {
            self.env.answer(renewal.id, result);
        }
    }

    /// The Primary's answer.
    pub(super) fn got_renewed(&mut self, conn: ConnId, token: u64, refused: u32) {
        let Some(renewal) = &self.life.renewal else {
            if refused == LET_GO {
                // It has given up waiting for that. On another connection it is what it was.
                self.give_up(conn, DropReason::Stays);
            }
            return;
        };
        if renewal.phase != Phase::Asked(conn) || renewal.token != token {
            return;
        }
        match refused {
            LET_GO => self.falls_silent(),
            COSTS_THE_QUORUM => self.end_renewal(Err(AdminError::NoQuorum(
                "this node's copy is needed: without it there would be no up-to-date majority"
                    .into(),
            ))),
            _ => self.end_renewal(Err(AdminError::Failed(
                "the Primary could not remove this node from the membership: see the repld log \
                 there, and try again"
                    .into(),
            ))),
        }
    }

    pub(super) fn renewal_timeout(&self) -> Option<Time> {
        let own = self.life.renewal.as_ref();
        own.filter(|_| !self.is_renewing()).map(|r| r.deadline)
    }

    pub(super) fn pump_renewal(&mut self) {
        let Some(renewal) = &self.life.renewal else {
            return;
        };
        let failed = |text: &str| Err(AdminError::Failed(text.into()));
        let result = match renewal.phase {
            Phase::Asked(conn) if self.peers.iter().all(|p| p.conn() != Some(conn)) => failed(
                "the connection to the Primary was lost: this node still has its data; try again",
            ),
            Phase::Asked(_) if self.env.now() >= renewal.deadline => {
                failed("timed out waiting for the Primary: this node still has its data; try again")
            }
            Phase::Doubting if self.disk.merge_lacks_room() => Err(self.why_merge_waits()),
            Phase::Writing(version) if self.disk.is_version_durable(version) => {
                let text = "this node has discarded its data and is a new incarnation; its \
                     stores are the seed for its resync";
                self.env.warn(text.into());
                Ok(())
            }
            _ => return,
        };
        self.end_renewal(result);
    }

    /// Becomes a new incarnation that holds nothing.
    pub(super) fn forget_everything(&mut self) {
        let own = self.life.renewal.as_ref();
        let Some(next) = own.filter(|r| r.phase == Phase::Doubting).map(|r| r.next) else {
            return;
        };
        self.disk.forget_log();
        self.seen.forget_primary();
        self.members.forget_settled();
        self.forget_repairs();
        // The stores are at no record from here on.
        let sums_written = self.disk.sums_mut().count_written(Seq(0));
        self.disk.sums_mut().forget_changes();
        let mark = superblock::Resync::INCONSISTENT;
        self.resync = Some(self.new_resync(true));
        let version = self.disk.update_superblock(|sb| {
            if sb.labelled == Incarnation(0) {
                sb.labelled = sb.incarnation;
            }
            if !planted!(SameIncarnation) {
                sb.incarnation = next;
            }
            sb.uuid = ResourceUuid(0);
            sb.history = HistoryId(0);
            sb.damaged_until = RecordId::NONE;
            sb.uncut_since = Epoch(0);
            sb.fork = None;
            sb.resync = Some(mark);
            sb.sums_written = sums_written;
            // What the former life promised ended with it; it counts no more.
            sb.promised = Epoch(0);
            sb.promised_to = crate::meta::config::Name::new();
        });
        if let Some(resync) = &self.resync {
            self.disk.clear_stage(NOBODY, &resync.sizes(), version);
        }
        self.promises.hold(Held::Speech, version);
        // The others may be found in another history than the one that was left.
        for peer in &mut self.peers {
            peer.forget_history();
            if peer.want(true) {
                let (peer, wanted) = (peer.node(), true);
                self.env.put(Output::Reach { peer, wanted });
            }
        }
        if let Some(renewal) = &mut self.life.renewal {
            renewal.phase = Phase::Writing(version);
        }
    }

    /// A node wants to give its data up, and to come back as another life.
    pub(super) fn got_renew(&mut self, conn: ConnId, token: u64, next: Incarnation) {
        let Some(peer) = self.peer_of(conn) else {
            return;
        };
        let (node, incarnation) = (peer.node(), peer.incarnation());
        if !self.serving() || incarnation.is_none() || incarnation == Some(next) {
            self.send(conn, Frame::Renewed { token, refused: 1 });
            return;
        }
        // Whom an operator has dropped an operator admits again.
        let returns = self.is_part(node) && !self.is_being_dropped(node);
        let returns = returns || self.members.returning.iter().any(|e| e.node == node);
        self.expect_no_more(node);
        if let Some(before) = incarnation.filter(|_| returns) {
            self.members.returning.push(Expected {
                node,
                next,
                before,
                asks_on: Some(conn),
            });
        }
        self.request_leave(conn, token, node);
    }

    /// The life that was let go is out of the membership, or why it is not.
    pub(super) fn answer_renew(&mut self, conn: ConnId, token: u64, result: &AdminResult) {
        let refused = match result {
            Ok(()) => LET_GO,
            Err(AdminError::NoQuorum(_)) => COSTS_THE_QUORUM,
            Err(_) => 1,
        };
        if let Err(error) = result
            && let Some(node) = self.peer_of(conn).map(|p| p.node())
        {
            // Where the change is on its way it comes all the same.
            if !self.is_leaving(node) && self.is_part(node) {
                self.expect_no_more(node);
            } else if !self.is_leaving(node) {
                let mut expected = self.members.returning.iter_mut();
                if let Some(expected) = expected.find(|e| e.node == node) {
                    expected.asks_on = None;
                }
            }
            let name = self.env.name(node);
            self.env
                .warn(format!("refused invalidate on {name}: {error}"));
        }
        self.send(conn, Frame::Renewed { token, refused });
    }

    pub(super) fn expect_no_more(&mut self, node: NodeId) {
        self.members.returning.retain(|e| e.node != node);
    }

    /// As which life a node that was let go is back.
    fn returned(&self, expected: &Expected) -> Option<Incarnation> {
        let peer = self.peer(expected.node)?;
        let report = peer.report()?;
        let life = report.incarnation;
        let renewed = report.fresh && life == expected.next;
        let stays = life == expected.before && peer.conn() != expected.asks_on;
        ((renewed || stays) && !self.is_leaving(expected.node)).then_some(life)
    }

    /// Nodes that were let go are admitted as what they come back as. An operator may want another life of one: that is over first.
    pub(super) fn admit_the_returned(&self) -> Option<Change> {
        let mut returning = self.members.returning.iter();
        returning.find_map(|expected| {
            if self.is_asked_for(expected.node) {
                return None;
            }
            let life = self.returned(expected)?;
            self.change_to(expected.node, Goal::In(life)).ok()?
        })
    }

    /// Those that were are as any others.
    pub(super) fn forget_the_admitted(&mut self) {
        let settled = self.settled_config().map(|c| &c.config);
        let standing = |e: &Expected| settled?.standing(self.returned(e)?);
        let is_admitted = |e: &&Expected| standing(e).is_some_and(Standing::is_fed);
        let admitted = self.members.returning.iter().find(is_admitted);
        if let Some(node) = admitted.map(|e| e.node) {
            self.expect_no_more(node);
        }
    }
}
