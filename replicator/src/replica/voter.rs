//! What this node promises to others: epochs (protocol P1, L2), and to grant none to who is fenced (F1). Whatever it says of that is
//! durable first.

use arrayvec::ArrayVec;

use super::Replica;
use super::ballots::Aim;
use super::peers::state::Peer;
use super::promises::Owed;
use crate::disk::Version;
use crate::memory::Memory;
use crate::meta::config::ClusterConfig;
use crate::meta::fences::{FenceMark, FenceMarks};
use crate::types::*;
use crate::wire::frame::{Disks, Fence, Frame, Report};

impl<M: Memory> Replica<M> {
    pub(super) fn promise(&mut self, epoch: Epoch, to: NodeId) -> Version {
        assert!(
            epoch >= self.disk.superblock().promised,
            "a promise is never taken back"
        );
        self.seen.see_epoch(epoch);
        let name = self.env.name(to);
        self.disk
            .update_superblock(|sb| (sb.promised, sb.promised_to) = (epoch, name))
    }

    /// Sends what waited for the superblock.
    pub(super) fn pump_owed(&mut self) {
        // What it heard of others before is of its history from now on, or is not.
        if self.promises.freshness_changes(self.fresh()) {
            self.leave_others_alone();
            self.hear_marks(None);
        }
        while let Some(owed) = self.promises.next_due(|v| self.disk.is_version_durable(v)) {
            let promised = self.disk.durable_state().promised;
            match owed {
                Owed::HeartbeatAck(conn, epoch, number)
                    if promised == epoch || planted!(StaleEpochHeard) =>
                {
                    let is_full = self.disk.merge_lacks_room() || self.takes_nothing_for_long();
                    let frame = Frame::HeartbeatAck {
                        epoch,
                        number,
                        applied: self.applied_in_stores(),
                        disks: match (self.life.disks_hang(), is_full) {
                            (true, _) => Disks::Hang,
                            (false, true) => Disks::Full,
                            (false, false) => Disks::Well,
                        },
                    };
                    self.send(conn, frame);
                }
                Owed::Ack(conn, epoch, seq) if promised == epoch => {
                    self.send(conn, Frame::Ack { epoch, seq });
                }
                Owed::Report(conn, token, granted)
                    if [Epoch(0), promised].contains(&granted) || planted!(GrantBeforeDurable) =>
                {
                    self.send_report(conn, token, granted);
                }
                Owed::Marks => {
                    let marks = self.marks(0, Epoch(0));
                    self.send_all(&marks);
                }
                _ => {}
            }
        }
    }

    pub(super) fn send_report(&mut self, conn: ConnId, token: u64, granted: Epoch) {
        if let Some(node) = self.peer_of(conn).map(|p| p.node()) {
            let report = self.report_to(node, token, granted);
            self.send(conn, Frame::Report(Box::new(report)));
        }
    }

    /// A peer wants an epoch promised, to lead in it or to fence another node (protocol P1, L2).
    pub(super) fn got_promise(
        &mut self,
        conn: ConnId,
        token: u64,
        epoch: Epoch,
        incarnation: Incarnation,
        leads: bool,
    ) {
        let Some(peer) = self.peer_of(conn) else {
            return;
        };
        let node = peer.node();
        let is_same = peer.incarnation() == Some(incarnation);
        let promised = self.disk.superblock().promised;
        let grants = is_same
            && self.may_ask(node, incarnation, leads)
            && (epoch > promised || (epoch == promised && planted!(TwoGrants)))
            && self.lease_wait_ns(node) == 0
            && self.life.drain().is_none()
            && !self.merging();
        if !grants {
            self.send_report(conn, token, Epoch(0));
            return;
        }
        if self.role.is_primary() {
            self.env.warn(format!(
                "{} requests epoch {epoch}, and this node's lease has expired",
                self.env.name(node)
            ));
            self.step_down();
        }
        self.role.follow_nobody();
        let version = self.promise(epoch, node);
        self.promises.owe(version, Owed::Report(conn, token, epoch));
    }

    /// The process in which a node was Primary of this epoch has ended: nobody has to wait for its lease (protocol L2).
    pub(super) fn term_ended(&mut self, node: NodeId, epoch: Epoch) {
        if self.seen.see_over(node, epoch) {
            self.env.info(format!(
                "repld on {}, Primary of epoch {epoch}, has exited: not waiting for its lease",
                self.env.name(node)
            ));
            self.ballots.hurry(self.env.now());
        }
    }

    /// Whether a node may be promised an epoch, by the newest config that this voter and it know: to lead it has to be a member, to
    /// fence it need not have data.
    fn may_ask(&self, node: NodeId, incarnation: Incarnation, leads: bool) -> bool {
        if self.is_fenced(node) && !planted!(FencedIsPromised) {
            return false;
        }
        let report = self.peer(node).and_then(|p| p.report());
        let theirs = report.and_then(|r| r.config.as_ref());
        let Some(own) = self.disk.log().config() else {
            return leads && self.fresh();
        };
        let newest = theirs.filter(|c| c.at > own.at).unwrap_or(own);
        let standing = newest.config.standing(incarnation);
        standing.is_some_and(|s| s.member || !leads && s.counts())
    }

    /// Whether this node grants another one, or itself, no epoch.
    pub(super) fn is_fenced(&self, node: NodeId) -> bool {
        self.disk.fences().of(node).is_fenced()
    }

    /// Takes the marks that peers, or one of them, told where they are newer, and of this node's history: those of a node that went on
    /// alone by force are not for the others, nor theirs for it, and who is fresh must not carry them across. A node with a history
    /// hears whoever shares it and whom its config lists (of itself such a one may have said that it is fresh, long ago); a fresh node
    /// those who list it, and others of its kind.
    pub(super) fn hear_marks(&mut self, from: Option<NodeId>) {
        let (fresh, sb) = (self.fresh(), self.disk.superblock());
        let (me, history) = (sb.incarnation, sb.history);
        let own = self.disk.log().config().map(|c| &c.config);
        let lists = |c: &ClusterConfig, i| c.standing(i).is_some();
        let shared = |r: &Report| match (fresh, r.fresh) {
            (true, true) => true,
            (true, false) => r.config.as_ref().is_some_and(|c| lists(&c.config, me)),
            (false, true) => own.is_some_and(|c| lists(c, r.incarnation)),
            (false, false) => r.history == history,
        };
        let peers = self.peers.iter();
        let told = peers.filter(|p| from.is_none_or(|node| p.node() == node));
        let told = told.filter_map(Peer::report).filter(|r| shared(r));
        let told: ArrayVec<FenceMarks, NODES_MAX> = told.map(|r| r.fences).collect();
        let count = self.env.config().nodes.len();
        for (node, mark) in told.iter().flat_map(|marks| marks.iter().take(count)) {
            self.raise_mark(node, mark);
        }
    }

    pub(super) fn raise_mark(&mut self, node: NodeId, mark: FenceMark) {
        let before = self.is_fenced(node);
        let Some(version) = self.disk.learn_fence(node, mark) else {
            return;
        };
        self.promises.owe(version, Owed::Marks);
        if before == mark.is_fenced() {
            return;
        }
        let name = self.env.name(node);
        if before {
            self.env.info(format!("{name} is no longer fenced"));
        } else if node == self.env.me() {
            self.env
                .warn("this node is fenced: it cannot be Primary until it is unfenced".into());
            let result = Err(self.fenced_error());
            self.end_ballots(|b| b.aim == Aim::Lead, &result);
            if self.role.is_primary() && !self.demoting() {
                self.demote(None);
            }
        } else {
            self.env
                .warn(format!("{name} is fenced: it cannot be promoted"));
        }
    }

    /// This node begins a history of its own, in which nobody is fenced.
    pub(super) fn forget_fences(&mut self) {
        let before = *self.disk.fences();
        for (node, mark) in before.iter() {
            self.disk.learn_fence(node, mark.unfenced());
        }
    }

    /// The marks that this node keeps durably, and perhaps the question for an epoch.
    pub(super) fn marks(&self, token: u64, epoch: Epoch) -> Frame {
        Frame::Fence(Box::new(Fence {
            token,
            epoch,
            incarnation: self.disk.superblock().incarnation,
            marks: self.disk.durable_state().fences,
        }))
    }

    /// A peer tells its marks, and may want an epoch with them, or to hear that they are kept.
    pub(super) fn got_fence(&mut self, conn: ConnId, fence: &Fence) {
        let Some(peer) = self.peer_of(conn) else {
            return;
        };
        let node = peer.node();
        if let Some(report) = peer.report_mut() {
            for (of, mark) in fence.marks.iter() {
                report.fences.learn(of, mark);
            }
        }
        self.hear_marks(Some(node));
        let (token, epoch) = (fence.token, fence.epoch);
        if epoch > Epoch(0) {
            self.got_promise(conn, token, epoch, fence.incarnation, false);
        } else if token != 0 {
            let version = self.promises.marks_version();
            self.promises.owe(version, Owed::Report(conn, token, epoch));
        }
    }
}
