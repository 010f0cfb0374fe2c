//! Connections to peers: opening and closing them, and exchanging reports.

use super::Replica;
use crate::config::ReplicaConfig;
use crate::io::*;
use crate::memory::Memory;
use crate::replica::common::condition::{Action, Condition};
use crate::replica::common::lease;
use crate::replica::common::local::{durable_config, is_blank, reported_record};
use crate::replica::common::peer::{Exclusion, Feed, Peer};
use crate::replica::consensus::ballots::fenced_error;
use crate::replica::consensus::voter::{self, Reply};
use crate::replica::consensus::{distrust, forks, identity};
use crate::types::*;
use crate::wire::frame::{Frame, Report, Told};

impl<M: Memory> Replica<M> {
    pub(super) fn on_connected(&mut self, conn: ConnId, node: NodeId) {
        self.confirmation.cancel(&mut self.env, node);
        let refusal = match (
            self.conditions().obstacle_to(Action::Connect),
            self.peers.get(node),
        ) {
            (Some(Condition::Invalidating), _) => Some(DropReason::Renewed),
            (Some(Condition::Forking), _) => Some(DropReason::Forked),
            (Some(_), _) => Some(DropReason::Failed),
            (None, None) => Some(DropReason::Protocol(
                "that node is not part of the resource",
            )),
            (None, Some(peer)) => (!peer.is_enabled()).then_some(DropReason::Operator),
        };
        if let Some(reason) = refusal {
            let stand_alone = reason == DropReason::Operator;
            return self.env.put(Output::Drop {
                conn,
                reason,
                stand_alone,
            });
        }
        if let Some(old) = self.peers.get(node).and_then(Peer::any_conn) {
            self.disconnect(old, DropReason::Replaced);
        }
        if let Some(peer) = self.peers.get_mut(node) {
            peer.on_connected(conn, self.env.now());
            self.reservations.on_connected(&self.env, conn, peer);
        }
        self.send_report(conn);
        if self.env.is_witness() {
            self.lifecycle.session = self.lend_distrust().begin_session();
        }
        if let Some(leader) = self.role.leader() {
            let frame = leader.heartbeat_frame(&self.env, &self.disk);
            self.peers.send(&mut self.env, conn, frame);
        }
    }

    pub(super) fn on_disconnected(&mut self, conn: ConnId) {
        self.routine.end();
        if let Some(peer) = self.peers.on_any_mut(conn) {
            peer.on_disconnected(self.env.now());
            let node = peer.node();
            self.forget_connection(conn, node);
        }
    }

    /// Ends all work that depends on a connection.
    fn forget_connection(&mut self, conn: ConnId, node: NodeId) {
        if self.role().follows(conn) {
            self.role.stop_following();
        }
        self.block_server.on_disconnected(conn);
        self.verifier.on_disconnected(conn, node);
        self.resync.on_disconnected(conn);
        self.read_repair.on_disconnected(node);
    }

    /// Closes a connection. Frames that still arrive on it are ignored.
    pub(super) fn disconnect(&mut self, conn: ConnId, reason: DropReason) {
        self.env.put(Output::Drop {
            conn,
            reason,
            stand_alone: false,
        });
        self.on_disconnected(conn);
    }

    /// Closes all connections, and drops the replies that wait for them.
    pub(super) fn disconnect_all(&mut self, reason: DropReason) {
        for conn in self.peers.any_conns() {
            self.disconnect(conn, reason);
        }
        self.voter.discard_replies();
    }

    /// Handles `connect` and `disconnect`.
    pub(super) fn set_peer_enabled(&mut self, node: NodeId, wanted: bool) -> AdminResult {
        let Some(peer) = self.peers.get_mut(node) else {
            return Err(AdminError::Failed("that node is not a peer".into()));
        };
        if peer.set_enabled(wanted) || !wanted {
            self.env.put(Output::Reach { peer: node, wanted });
        }
        if let Some(conn) = peer.any_conn().filter(|_| !wanted) {
            self.env.put(Output::Drop {
                conn,
                reason: DropReason::Operator,
                stand_alone: true,
            });
            self.on_disconnected(conn);
        }
        Ok(())
    }

    /// Applies a changed config file.
    ///
    /// # Panics
    /// If a node's number has changed, or a setting that is fixed while the node runs.
    pub(super) fn reconfigure(&mut self, config: ReplicaConfig, gone: Vec<NodeId>) {
        let before = self.env.config();
        assert!(
            config.nodes.starts_with(&before.nodes),
            "nodes keep their numbers"
        );
        assert!(config.nodes.len() <= NODES_MAX);
        assert!(
            config.me == before.me && !gone.contains(&config.me),
            "a node keeps its identity"
        );
        assert!(config.requests_max == before.requests_max);
        let has_new_lease = config.lease_ms != before.lease_ms;
        for &node in &gone {
            if let Some(conn) = self.peers.get(node).and_then(Peer::any_conn) {
                // Without `stand_alone`: that order could reach the driver after the operator has
                // restored the node.
                self.disconnect(conn, DropReason::Operator);
            }
            self.confirmation.cancel(&mut self.env, node);
            self.peers.remove(node);
        }
        self.env.set_config(config, gone);
        self.peers.add_configured(&self.env);
        if has_new_lease {
            self.announce_lease();
        }
    }

    /// Sends a report that answers no request.
    pub(super) fn send_report(&mut self, conn: ConnId) {
        self.answer_with_report(conn, 0, Epoch(0));
    }

    pub(super) fn answer_with_report(&mut self, conn: ConnId, token: u64, granted: Epoch) {
        if let Some(node) = self.peers.node_on(conn) {
            let report = Box::new(self.report_for(node, token, granted));
            self.peers.send(&mut self.env, conn, Frame::Report(report));
        }
    }

    pub(super) fn broadcast_report(&mut self) {
        for conn in self.peers.conns() {
            self.send_report(conn);
        }
    }

    /// Sends the voter's replies whose contents have become durable.
    pub(super) fn send_voter_replies(&mut self) {
        // Whether a peer shares this node's history depends on whether this node is blank.
        let is_blank = is_blank(&self.disk);
        if std::mem::replace(&mut self.lifecycle.was_blank, is_blank) != is_blank {
            self.review_exclusions();
            self.learn_fence_marks(None);
        }
        while let Some(reply) = self.voter.poll_reply(&self.disk) {
            match reply {
                Reply::Report {
                    conn,
                    token,
                    granted,
                } => self.answer_with_report(conn, token, granted),
                Reply::HeartbeatAck {
                    conn,
                    epoch,
                    number,
                } => self.send_heartbeat_ack(conn, epoch, number),
                Reply::ConfigAck {
                    conn,
                    at: RecordId { epoch, seq },
                } => {
                    self.peers
                        .send(&mut self.env, conn, Frame::Ack { epoch, seq });
                }
                Reply::FenceMarks => {
                    let frame = voter::fence_frame(&self.disk, 0, Epoch(0));
                    self.peers.broadcast(&mut self.env, &frame);
                }
            }
        }
    }

    fn send_heartbeat_ack(&mut self, conn: ConnId, epoch: Epoch, number: u64) {
        let frame = Frame::HeartbeatAck {
            epoch,
            number,
            applied: self.applied_in_stores(),
            disks: self.disks_state(),
        };
        self.peers.send(&mut self.env, conn, frame);
    }

    /// Tells the Primary of the disks' state before its next heartbeat asks, because an admission
    /// may wait for that (M4). No heartbeat has the number 0, so this supports no lease.
    pub(super) fn report_disks(&mut self) {
        let promised = [
            self.disk.durable_state().promised,
            self.disk.superblock().promised,
        ];
        if let Some(upstream) = self.role().live_upstream()
            && promised == [upstream.epoch; 2]
        {
            self.send_heartbeat_ack(upstream.conn, upstream.epoch, 0);
        }
    }

    /// Adopts the fence marks of one peer or of all. A node that finds itself fenced stops leading.
    pub(super) fn learn_fence_marks(&mut self, from: Option<NodeId>) {
        if self
            .voter
            .learn_marks(&mut self.env, &mut self.disk, &self.peers, from)
        {
            let error = fenced_error(&self.env);
            self.ballots.cancel_promotion(&mut self.env, error);
            self.demote(None);
        }
    }

    pub(super) fn on_report(&mut self, conn: ConnId, node: NodeId, report: Box<Report>) {
        let Some(peer) = self.peers.get(node) else {
            return;
        };
        let is_first = peer.report().is_none();
        if let Some(why) = self.reason_to_exclude(peer, &report) {
            let peer = self.peers.get_mut(node).expect("the peer exists");
            peer.on_excluded_report(report);
            return self.exclude_peer(conn, node, why);
        }
        // The forced node has given up its history.
        let forced = forks::forced_node(&self.env, &self.disk, &self.disk.superblock().cautions);
        if forced == Some(node) {
            forks::forget(&self.env, &mut self.disk);
        }
        let was_blank = is_blank(&self.disk);
        // Queued batches may still bring the records that seem to be missing.
        let has_backlog = self.role.follower().is_some_and(|f| f.queued() > 0);
        if identity::shows_rollback(&self.env, &self.disk, &report) && !has_backlog {
            identity::on_rollback_shown(&mut self.env, &mut self.disk, node, report.you_acked);
        }
        let record = reported_record(&self.env, node, &report);
        identity::bound_total_loss(&self.env, &mut self.disk, record);

        let Report {
            token,
            fresh,
            demoted,
            incarnation,
            tail,
            ..
        } = *report;
        let first_config =
            (was_blank && !fresh).then(|| identity::first_config(&self.disk, &report));
        let is_rolled_back = self
            .peers
            .on_mut(conn)
            .is_some_and(|p| p.on_report(report, record));
        self.ballots.on_answer(conn, token);
        if let Some(relief) = &mut self.relief {
            relief.on_answer(conn, token);
        }
        self.learn_fence_marks(Some(node));
        if is_rolled_back {
            // This node's first report could not mention the peer's old acknowledgements, because
            // its incarnation was unknown.
            self.send_report(conn);
        }
        if let Some(told) = first_config.flatten() {
            self.join_new_resource(told, tail);
        }
        let lists_peer = durable_config(&self.env, &self.disk)
            .is_some_and(|c| c.config.standing(incarnation).is_some());
        if !was_blank && fresh && lists_peer {
            // Both nodes may have been blank when they connected, so the peer still lacks the first
            // config.
            self.send_report(conn);
        }
        self.tracker.on_demoted(node, demoted);
        if is_first {
            self.lend_distrust().on_data_node_met(node);
            if let Some(peer) = self.peers.get_mut(node) {
                self.exemption.on_met(&mut self.env, &self.disk, peer);
            }
        }
        let has_no_feed = self.peers.get(node).is_some_and(|p| p.feed() == Feed::Off);
        if self.role.leader().is_some() && (has_no_feed || token == 0) {
            self.feeder().start(node);
        }
    }

    /// Adopts a peer's config as a blank node (D3). `peer_tail` is the end of that peer's log.
    fn join_new_resource(&mut self, told: Told, peer_tail: RecordId) {
        let at = told.config.at;
        let version = identity::adopt_config(&mut self.disk, &mut self.tracker, told);
        self.gate.close_until(version);
        if self.resync.is_in_place() {
            // A seed gets a vote only after its resync. So a seed that is already listed as voter
            // has lost data that it once had.
            identity::record_rollback(&mut self.env, &mut self.disk, at.max(peer_tail));
        } else {
            self.env.info("this node has joined the new resource");
        }
        self.start_demanded_resync();
    }

    /// Gives a blank node a resource and history. Returns whether they are new.
    pub(super) fn adopt_identity(&mut self, uuid: ResourceUuid, history: HistoryId) -> bool {
        let Some(version) = identity::adopt(&mut self.disk, uuid, history) else {
            return false;
        };
        self.gate.close_until(version);
        self.review_exclusions();
        true
    }

    /// The reason why the peer that has sent `report` must not count, if there is one.
    fn reason_to_exclude(&self, peer: &Peer, report: &Report) -> Option<Exclusion> {
        let is_witness = self.env.config().is_witness(peer.node());
        let is_withheld = peer.stance().is_some_and(|(s, _)| s.withheld_for.is_some());
        let distrust = distrust::reason_against(&self.disk, report).filter(|_| is_witness);
        identity::divergence(&self.disk, report)
            .or(distrust.map(Exclusion::Distrusted))
            .or((is_witness && is_withheld).then_some(Exclusion::Withheld))
    }

    /// Checks all stored reports again, after this node's identity or its knowledge of a vote has
    /// changed.
    pub(super) fn review_exclusions(&mut self) {
        for conn in self.peers.any_conns() {
            let found = self.peers.iter().find(|p| p.any_conn() == Some(conn));
            let Some((peer, report)) = found.and_then(|p| Some((p, p.any_report()?))) else {
                continue;
            };
            let before = peer.exclusion().filter(|_| !peer.is_connected());
            let node = peer.node();
            match (before, self.reason_to_exclude(peer, report)) {
                // A node that changes its history begins a new connection.
                (Some(Exclusion::Resource | Exclusion::History), _) | (None, None) => {}
                (_, Some(why)) if before == Some(why) => {}
                (_, Some(why)) => self.exclude_peer(conn, node, why),
                (Some(_), None) => {
                    if let Some(report) = self.peers.get_mut(node).and_then(Peer::readmit) {
                        self.on_report(conn, node, report);
                    }
                }
            }
        }
    }

    /// Stops counting a peer and replicating with it. The connection stays open: if the first node
    /// to notice a fork closed it, the other one might never find out (D2).
    fn exclude_peer(&mut self, conn: ConnId, node: NodeId, why: Exclusion) {
        // This node's earlier reports may date from when it was blank.
        self.send_report(conn);
        let Some(peer) = self.peers.get_mut(node) else {
            return;
        };
        let (is_new, name) = (peer.exclude(why), self.env.name(node));
        if is_new {
            let (why, step) = why.reason();
            self.env
                .warn(message!([step], "not replicating with {name}: {why}"));
        }
        self.exemption.on_excluded(&mut self.env, &self.disk, peer);
        // A data node ignores a fork while its own history has a Primary.
        let wait_ns = lease::voter_wait_ns(&self.disk);
        let has_lease = self.tracker.lease_left_ns(self.env.now(), wait_ns) > 0;
        let has_primary =
            self.role.leader().is_some() || self.role.upstream().is_some() && has_lease;
        if why == Exclusion::History
            && (self.env.is_witness() || is_new && !has_primary)
            && let Some(report) = peer.any_report()
            && let Some(entry) = forks::entry_of_forced(&self.disk, report)
            && forks::record(&mut self.disk, entry, report.history)
            && self.env.is_witness()
        {
            self.env.error(format!(
                "{name} was promoted with --force: this witness withholds its vote from the old \
                 history"
            ));
            self.role.stop_following();
            self.voter.discard_replies();
            self.ballots
                .cancel_all(&mut self.env, Condition::Withholding.reason());
        }
        self.forget_connection(conn, node);
    }
}
