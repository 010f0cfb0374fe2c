//! Peers: who is connected, and what they said of themselves.

mod feed;
pub(super) mod state;

use self::state::{Apart, Feed, Link, Peer};
use super::Replica;
use super::clients::SILENT_SHARE;
use crate::config::ReplicaConfig;
use crate::io::*;
use crate::memory::Memory;
use crate::meta::config::ConfigAt;
use crate::types::*;
use crate::wire::frame::{Frame, Report};

/// A connected peer hears from this node at least this often. Until it has the same config its lease may be as short as any, which is
/// 200 ms, and it gives up a connection that is silent for three of them.
const PING_NS_MAX: u64 = 500_000_000;

impl<M: Memory> Replica<M> {
    pub(super) fn peer(&self, node: NodeId) -> Option<&Peer> {
        self.peers.iter().find(|p| p.node() == node)
    }

    pub(super) fn peer_mut(&mut self, node: NodeId) -> Option<&mut Peer> {
        self.peers.iter_mut().find(|p| p.node() == node)
    }

    pub(super) fn peer_of(&mut self, conn: ConnId) -> Option<&mut Peer> {
        self.peers.iter_mut().find(|p| p.conn() == Some(conn))
    }

    /// Whose connection this is, also if the peer is left alone.
    pub(super) fn peer_on(&mut self, conn: ConnId) -> Option<&mut Peer> {
        self.peers.iter_mut().find(|p| p.any_conn() == Some(conn))
    }

    fn link_of(&mut self, conn: ConnId) -> Option<&mut Link> {
        self.peer_of(conn).map(|p| &mut p.link)
    }

    pub(super) fn send(&mut self, conn: ConnId, frame: Frame) {
        self.send_with(conn, frame, None);
    }

    pub(super) fn send_with(&mut self, conn: ConnId, frame: Frame, batch: Option<M::Buffer>) {
        let now = self.env.now();
        let Some(peer) = self.peer_of(conn) else {
            return;
        };
        peer.is_told(now);
        peer.link.queued += u32::from(batch.is_some());
        let node = peer.node();
        debug_assert!(
            batch.is_none() || !self.env.config().is_witness(node),
            "a witness gets no data"
        );
        self.env.put(Output::Send { conn, frame, batch });
    }

    pub(super) fn send_all(&mut self, frame: &Frame) {
        for index in 0..self.peers.len() {
            if let Some(conn) = self.peers[index].conn() {
                self.send(conn, frame.clone());
            }
        }
    }

    pub(super) fn peer_up(&mut self, conn: ConnId, node: NodeId) {
        let now = self.env.now();
        self.void_confirmation(node);
        let refused = match self.peer(node) {
            _ if self.life.failed().is_some() => Some(DropReason::Failed),
            _ if self.is_renewing() => Some(DropReason::Renewed),
            _ if self.forking() => Some(DropReason::Forked),
            None => Some(DropReason::Protocol(
                "that node is not part of the resource",
            )),
            Some(peer) if !peer.is_wanted() => Some(DropReason::Operator),
            Some(_) => None,
        };
        if let Some(reason) = refused {
            self.drop_conn(conn, reason, reason == DropReason::Operator);
            return;
        }
        if let Some(old) = self.peer(node).and_then(Peer::any_conn) {
            self.give_up(old, DropReason::Replaced);
        }
        if let Some(peer) = self.peer_mut(node) {
            peer.connected(conn, now);
        }
        self.send_report(conn, 0, Epoch(0));
        self.heartbeat_to(conn);
    }

    /// A connection ended, or is as good as ended.
    pub(super) fn peer_gone(&mut self, conn: ConnId) {
        let now = self.env.now();
        let Some(peer) = self.peer_on(conn) else {
            return;
        };
        let node = peer.node();
        peer.disconnected(now);
        self.forget_link(conn, node);
    }

    /// Nothing that was said on a connection counts any more.
    fn forget_link(&mut self, conn: ConnId, node: NodeId) {
        if self.role.follows(conn) {
            self.role.follow_nobody();
        }
        self.serves.forget(conn);
        self.verify.forget(conn, node);
        self.resync_loses(conn);
        self.reads.patches.lose(node);
    }

    pub(super) fn drop_conn(&mut self, conn: ConnId, reason: DropReason, stand_alone: bool) {
        self.env.put(Output::Drop {
            conn,
            reason,
            stand_alone,
        });
    }

    /// Gives up a connection: nothing that still arrives on it counts.
    pub(super) fn give_up(&mut self, conn: ConnId, reason: DropReason) {
        self.drop_conn(conn, reason, false);
        self.peer_gone(conn);
    }

    /// The same since the peer said what it may not.
    pub(super) fn breaks_protocol(&mut self, conn: ConnId, what: &'static str) {
        self.give_up(conn, DropReason::Protocol(what));
    }

    /// Gives up all connections.
    pub(super) fn give_up_all(&mut self, reason: DropReason) {
        for index in 0..self.peers.len() {
            if let Some(conn) = self.peers[index].any_conn() {
                self.give_up(conn, reason);
            }
        }
    }

    /// An operator wants a connection to a peer, or none.
    pub(super) fn reach(&mut self, node: NodeId, wanted: bool) -> AdminResult {
        let Some(peer) = self.peer_mut(node) else {
            return Err(AdminError::Failed("that node is not a peer".into()));
        };
        let is_new = peer.want(wanted);
        let ends = peer.any_conn().filter(|_| !wanted);
        if !wanted {
            peer.apart = None;
        }
        if is_new || !wanted {
            self.env.put(Output::Reach { peer: node, wanted });
        }
        if let Some(conn) = ends {
            self.drop_conn(conn, DropReason::Operator, true);
            self.peer_gone(conn);
        }
        Ok(())
    }

    /// Somebody is Primary in this history: it goes on, whoever left it.
    pub(super) fn history_goes_on(&mut self) {
        for peer in &mut self.peers {
            peer.went_on_alone = false;
        }
    }

    /// What this node can durably say of itself.
    pub(super) fn report_to(&self, node: NodeId, token: u64, granted: Epoch) -> Report {
        let sb = self.disk.superblock();
        let tail = self.disk.log().durable_id();
        let promised = self.disk.durable_state().promised;
        let promised_to = self.env.node_named(&sb.promised_to);
        let promised_to = promised_to.filter(|_| promised == sb.promised);
        let wait_ns = self.lease_wait_ns(node);
        Report {
            token,
            granted,
            uuid: sb.uuid,
            history: sb.history,
            incarnation: sb.incarnation,
            promised,
            promised_to,
            tail,
            committed: self.disk.committed().min(tail.seq),
            journal_floor: self.disk.log().start().id.seq.next(),
            you_acked: self.peer(node).map_or(RecordId::NONE, Peer::known),
            lease_wait_ms: u32::try_from(wait_ns.div_ceil(1_000_000)).unwrap_or(u32::MAX),
            fresh: self.fresh(),
            serving: self.serving() && self.lease_runs(),
            primary: self.role.is_primary(),
            candidate: self.ballots.is_candidate(),
            damaged: self.damaged() || self.merging(),
            inconsistent: self.inconsistent() && !self.merging(),
            demoted: self.seen.demoted(),
            config: self.durable_config(),
            epochs: self.disk.log().epochs_until(tail.seq),
            fences: self.disk.durable_state().fences,
            volumes: self.volumes().digest(),
        }
    }

    /// Why what a peer has and what is here can not be one log, if they can not.
    fn apart_from(&self, report: &Report) -> Option<Apart> {
        let sb = self.disk.superblock();
        if report.uuid != sb.uuid {
            let both_have_data = !self.fresh() && !report.fresh;
            return both_have_data.then_some(Apart::Resource);
        }
        // Also who holds nothing yet has a history, once it is to join.
        let differs = report.history != sb.history && sb.uuid != ResourceUuid(0);
        differs.then_some(Apart::History(report.incarnation))
    }

    /// Leaves a peer alone whose data and this node's can not be one log. The connection stays: if whoever hears of that first closed it,
    /// the other one might never hear, nor would who is restarted.
    fn leave_alone(&mut self, conn: ConnId, why: Apart) {
        let Some(node) = self.peer_of(conn).map(|p| p.node()) else {
            return;
        };
        // What this node said before on this connection may be from when it held nothing.
        self.send_report(conn, 0, Epoch(0));
        // A term in this history that is younger than the other one is not called into question by that.
        let went_on_alone = !self.role.is_primary() && self.role.following().is_none();
        let peer = self.peer_mut(node);
        if peer.is_some_and(|p| p.leave_alone(why, went_on_alone)) {
            let name = self.env.name(node);
            self.env
                .warn(format!("not replicating with {name}: {}", why.reason()));
        }
        self.forget_link(conn, node);
    }

    /// This node holds something, or is to, which it did not when its peers said what they have.
    pub(super) fn leave_others_alone(&mut self) {
        for index in 0..self.peers.len() {
            let peer = &self.peers[index];
            let why = peer.report().and_then(|r| self.apart_from(r));
            if let Some((conn, why)) = peer.conn().zip(why) {
                self.leave_alone(conn, why);
            }
        }
    }

    pub(super) fn got_report(&mut self, conn: ConnId, report: Box<Report>) {
        if let Some(why) = self.apart_from(&report) {
            self.leave_alone(conn, why);
            return;
        }
        let Some(peer) = self.peer_of(conn) else {
            return;
        };
        peer.apart = None;
        let node = peer.node();
        let me_fresh = self.fresh();
        let sb = self.disk.superblock();
        let rolled_back = !me_fresh
            && report.you_acked > self.kept()
            && report.you_acked.epoch >= sb.uncut_since
            && report.you_acked > sb.damaged_until;
        if rolled_back && self.role.waiting() == 0 {
            self.was_rolled_back(report.you_acked);
        }
        let tail = self.kept_by(node, &report);
        let forgotten = !self.is_witness() && self.damaged() && self.kept() == RecordId::NONE;
        if forgotten && tail > self.disk.superblock().damaged_until {
            // Nobody may be left who knows how much this node has acknowledged: it was no more than somebody has.
            self.disk.update_superblock(|sb| sb.damaged_until = tail);
        }
        let Some(peer) = self.peer_of(conn) else {
            return;
        };
        // The first report went out before this node could know which life of the peer is there.
        let is_first = peer.report().is_none();
        let reports_less = peer.has_tail(report.incarnation, tail) && is_first;
        let (token, fresh, demoted) = (report.token, report.fresh, report.demoted);
        let incarnation = report.incarnation;
        peer.link.report = Some(report);
        self.hear_marks(Some(node));
        if reports_less {
            self.send_report(conn, 0, Epoch(0));
        }
        if me_fresh && !fresh {
            self.adopt_first_config(node);
        }
        let lists = |c: ConfigAt| c.config.standing(incarnation).is_some();
        if !me_fresh && fresh && self.durable_config().is_some_and(lists) {
            // It was fresh when this connection began, and so was this node: the first config came since.
            self.send_report(conn, 0, Epoch(0));
        }
        // A former Primary that has reconnected says so.
        self.seen.see_demoted(node, demoted);
        let waits = self.peer(node).is_some_and(|p| p.feed() == Feed::Off);
        if self.role.is_primary() && (waits || token == 0) {
            self.start_feed(node);
        }
    }

    /// This node does not hold all that it has acknowledged, which was no more than this record.
    pub(super) fn was_rolled_back(&mut self, acked: RecordId) {
        let kept = self.kept();
        self.env.error(format!(
            "this node was rolled back: it has no records after {kept}, but acknowledged more; \
             it does not count until it has caught up to {acked}"
        ));
        // What was rolled back may have been applied before.
        let maybe_applied_until = self.disk.maybe_applied_until().max(acked.seq);
        self.disk.set_maybe_applied_until(maybe_applied_until);
        self.disk.update_superblock(|sb| sb.damaged_until = acked);
    }

    /// The operator has changed the config while the node runs.
    ///
    /// # Panics
    /// If a node has another number than before, or what a running node can not change has changed.
    pub(super) fn config_is(&mut self, config: ReplicaConfig, gone: Vec<NodeId>) {
        let before = self.env.config();
        let keeps_numbers = config.nodes.starts_with(&before.nodes);
        assert!(keeps_numbers, "nodes keep their numbers");
        assert!(config.nodes.len() <= NODES_MAX);
        let stays_itself = config.me == before.me && !gone.contains(&config.me);
        assert!(stays_itself, "a node can not become another one");
        assert!(config.requests_max == before.requests_max);
        let has_other_lease = config.lease_ms != before.lease_ms;
        for &node in &gone {
            self.forget_peer(node);
        }
        self.env.config_is(config, gone);
        let is_new = |n: &NodeId| *n != self.env.me() && self.peer(*n).is_none();
        let new: Vec<_> = self.env.nodes().filter(is_new).collect();
        self.peers.extend(new.into_iter().map(Peer::new));
        self.peers.sort_by_key(|p| p.node());
        if has_other_lease {
            self.tell_lease();
        }
    }

    /// A node is part of the config no more.
    fn forget_peer(&mut self, node: NodeId) {
        if let Some(conn) = self.peer(node).and_then(|p| p.any_conn()) {
            // The driver knows that it is gone. To be told to stay apart could come when the operator has put it back.
            self.give_up(conn, DropReason::Operator);
        }
        self.void_confirmation(node);
        self.peers.retain(|p| p.node() != node);
    }

    /// Connections that are silent for too long are given up; others hear that this node lives.
    pub(super) fn pump_silence(&mut self) {
        let (now, config) = (self.env.now(), self.env.config());
        let (ask_ns, silence_ns) = (config.lease_ns() / 2, config.silence_ns());
        let ping_ns = ask_ns.min(PING_NS_MAX);
        for index in 0..self.peers.len() {
            let peer = &self.peers[index];
            let Some(connection) = &peer.connection else {
                continue;
            };
            let conn = connection.conn;
            if now.since(connection.heard_at) >= silence_ns {
                let name = self.env.name(peer.node());
                let text = format!("{name} timed out: connection closed");
                self.env.warn(text);
                self.give_up(conn, DropReason::Silent);
            } else if now.since(connection.sent_at) >= ping_ns {
                self.peers[index].is_told(now);
                let (frame, batch) = (Frame::Ping, None);
                self.env.put(Output::Send { conn, frame, batch });
            }
        }
        if self.lost_sight() && now.since(self.seen.asked_at()) >= ask_ns {
            let token = self.env.next_token();
            self.seen.ask(now, token);
            self.send_all(&Frame::Ask { token });
        }
    }

    /// Whether this node sees no Primary: one that it does not reach may go on with the others. Only they can tell whether this
    /// node's data is still the newest.
    fn lost_sight(&self) -> bool {
        !self.role.is_primary()
            && (self.followed().is_none() || self.env.now() >= self.late_at())
            && !self.ballots.is_candidate()
            && self.life.drain().is_none()
            && !self.fresh()
            && self.peers.iter().any(|p| p.is_connected())
    }

    /// When several heartbeats of the newest Primary are missing. Should it be lost, the others know by the end of its lease how each
    /// other's log ends, and so who is to be promoted.
    fn late_at(&self) -> Time {
        let is_early = self.clients.allows_early();
        let share = if is_early { SILENT_SHARE } else { 2 };
        let heard_at = self.seen.heard_at();
        heard_at.after(self.longest_lease_ns() / share)
    }

    pub(super) fn silence_timeout(&self) -> Option<Time> {
        let config = self.env.config();
        let (ask_ns, silence_ns) = (config.lease_ns() / 2, config.silence_ns());
        let ping_ns = ask_ns.min(PING_NS_MAX);
        let look = if self.lost_sight() {
            Some(self.seen.asked_at().after(ask_ns))
        } else {
            Some(self.late_at()).filter(|at| *at > self.env.now())
        };
        self.peers
            .iter()
            .filter_map(|p| p.connection.as_ref())
            .map(|p| p.heard_at.after(silence_ns).min(p.sent_at.after(ping_ns)))
            .chain(look)
            .min()
    }
}
