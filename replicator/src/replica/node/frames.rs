//! Dispatches each frame from a peer to its mechanism.

use super::Replica;
use crate::memory::Memory;
use crate::replica::common::condition::Action;
use crate::replica::common::fault::Fault;
use crate::replica::common::local::{is_blank, is_fenced};
use crate::replica::common::peer::{Peer, Staging};
use crate::replica::common::role::{StreamItem, Upstream};
use crate::replica::consensus::ballots::NOMINATION_MS_MAX;
use crate::replica::consensus::voter::{self, Reply, VoteRequest};
use crate::replica::consensus::{identity, witness};
use crate::replica::copies::block_server::Query;
use crate::types::*;
use crate::wire::frame::{Fence, Frame, Told};

impl<M: Memory> Replica<M> {
    pub(super) fn on_frame(
        &mut self,
        conn: ConnId,
        mut frame: Frame,
        batch: Option<M::Buffer>,
    ) -> Result<(), Fault> {
        let Some(peer) = self.peers.on_any_mut(conn) else {
            return Ok(());
        };
        peer.on_receive(self.env.now());
        let node = peer.node();
        frame.renumber(node, peer.numbers());
        self.confirmation.on_frame(&mut self.env, node);
        if peer.any_report().is_none() && !matches!(frame, Frame::Report(_)) {
            return Err(Fault::protocol(conn, "its first frame was not a report"));
        }
        if let Frame::Fence(fence) = &frame
            && let Some(note) = fence.vote
        {
            self.on_vote_note(node, note);
            return Ok(());
        }
        if !peer.is_connected() {
            if let Frame::Report(report) = frame {
                peer.on_excluded_report(report);
            }
            return Ok(());
        }
        if self.env.config().is_witness(node) && (batch.is_some() || !witness::may_send(&frame)) {
            return Err(Fault::protocol(
                conn,
                "a witness may not ask for data, send data or lead",
            ));
        }
        self.dispatch(conn, node, frame, batch)
    }

    fn dispatch(
        &mut self,
        conn: ConnId,
        node: NodeId,
        frame: Frame,
        batch: Option<M::Buffer>,
    ) -> Result<(), Fault> {
        let leads_in =
            |this: &Self, epoch| this.role().term().is_some_and(|term| term.epoch == epoch);
        match (frame, batch) {
            // Frames that can carry blocks.
            (Frame::Append { epoch, committed }, Some(batch)) => {
                self.on_append(Upstream { conn, node, epoch }, committed, batch)?;
            }
            (Frame::Fetched { token }, batch) => {
                let (ballots, mut cx) = self.lend_ballots();
                if ballots.on_fetched(&mut cx, conn, token, batch)? {
                    // The log continues from the stores, so the stage is not needed.
                    self.abandon_resync();
                }
            }
            (Frame::Blocks(answer), data) => {
                let (read_repair, mut cx) = self.lend_read_repair();
                read_repair.on_answer(&mut cx, conn, &answer, data.as_ref());
            }
            (Frame::Compared(answer), data) => {
                self.queue_for_resync(conn, StreamItem::Compared(answer, data))?
            }
            (Frame::Append { .. }, None) | (_, Some(_)) => {
                return Err(Fault::protocol(conn, "a frame with an unexpected batch"));
            }

            // Reports, votes and fences.
            (Frame::Ping, None) => {}
            (Frame::Report(report), None) => self.on_report(conn, node, report),
            (Frame::Ask { token }, None) => self.answer_with_report(conn, token, Epoch(0)),
            (
                Frame::Promise {
                    token,
                    epoch,
                    incarnation,
                },
                None,
            ) => {
                self.vote(
                    conn,
                    node,
                    VoteRequest {
                        token,
                        epoch,
                        incarnation,
                        is_to_lead: true,
                    },
                );
            }
            (Frame::Fence(fence), None) => self.on_fence(conn, node, &fence),
            (Frame::Lead { for_ms }, None) => self.on_nomination(for_ms),
            (Frame::Fetch { token, after }, None) => self.feeder().on_fetch(conn, token, after),

            // From a Primary.
            (
                Frame::Heartbeat {
                    epoch,
                    number,
                    committed,
                    tail,
                    lease_ms,
                    settled,
                },
                None,
            ) => {
                if self.follow(Upstream { conn, node, epoch }) {
                    self.tracker.on_heartbeat(self.env.now());
                    self.confirmation.on_announcement(settled);
                    if let Some(follower) = self.role.follower_mut() {
                        follower.on_heartbeat(committed, tail);
                    }
                    self.voter
                        .on_heartbeat(&mut self.disk, conn, epoch, number, lease_ms);
                }
            }
            (Frame::Demoted { epoch, committed }, None) => {
                if self.tracker.on_demoted(node, epoch) {
                    self.ballots.retry_now(self.env.now());
                }
                if let Some(follower) = self
                    .role
                    .follower_on(conn)
                    .filter(|f| f.upstream().epoch == epoch)
                {
                    follower.on_commit(committed);
                }
            }
            (Frame::TooFarBehind { .. }, None) => {
                if let Some(peer) = self.peers.on_mut(conn) {
                    peer.set_demands_resync(true);
                }
                self.start_demanded_resync();
            }
            (Frame::Config(told), None) => self.on_config(conn, node, *told)?,
            (Frame::Invite(told), None) => {
                identity::check_invitation(&self.env, &self.disk, conn, &told)?;
                if is_blank(&self.disk) && self.adopt_identity(told.uuid, told.history) {
                    let text = "this node is joining: replicating from the start of the journal";
                    self.env.info(text);
                }
            }

            // To a Primary.
            (Frame::Ack { epoch, seq }, None) => {
                if let Some(leader) = self.role.leader() {
                    leader.on_ack(
                        self.env.now(),
                        &self.disk,
                        &mut self.peers,
                        conn,
                        epoch,
                        seq,
                    )?;
                }
            }
            (
                Frame::HeartbeatAck {
                    epoch,
                    number,
                    applied,
                    disks,
                },
                None,
            ) => {
                if let Some(leader) = self.role.leader().filter(|l| l.view().epoch == epoch)
                    && let Some(peer) = self.peers.on_mut(conn)
                {
                    peer.on_disk_status(applied, disks);
                    leader.on_heartbeat_ack(&self.env, peer, number);
                    self.note_support();
                }
            }
            (
                Frame::Refused {
                    promised,
                    promised_to,
                },
                None,
            ) => {
                if self.role().term().is_some_and(|term| term.epoch < promised)
                    && let Some(peer) = self.peers.on_mut(conn)
                {
                    self.tracker.on_epoch(promised);
                    peer.on_refusal(promised, promised_to == Some(self.env.me()), self.env.now());
                }
            }

            // Resync, read repair and verification.
            (
                Frame::ResyncAsk {
                    token,
                    staged,
                    committed,
                },
                None,
            ) => {
                if self.role.leader().is_some()
                    && self.peers.on(conn).is_some_and(Peer::is_in_resync)
                {
                    self.block_server.on_resync_restarted(conn);
                    self.feeder()
                        .start_resync_stream(conn, token, staged, committed);
                }
            }
            (Frame::ResyncFrom(from), None) => {
                self.with_resync(|resync, cx| resync.on_stream_start(cx, conn, *from));
            }
            (
                Frame::Staged {
                    epoch,
                    seq,
                    left_bytes,
                    total_bytes,
                },
                None,
            ) => {
                if leads_in(self, epoch) {
                    self.feeder().on_staged(
                        conn,
                        Staging {
                            through: seq,
                            left_bytes,
                            total_bytes,
                        },
                    );
                }
            }
            (Frame::Changed(list), None) => {
                self.queue_for_resync(conn, StreamItem::Changed(list))?
            }
            (
                Frame::ChangedAsk {
                    token,
                    volume,
                    group,
                    since,
                },
                None,
            ) => {
                self.block_server.enqueue(
                    &mut self.env,
                    conn,
                    Query::changes(token, volume, group, since),
                )?;
            }
            (Frame::Compare(compare), None) => {
                self.block_server
                    .enqueue(&mut self.env, conn, Query::difference(*compare))?;
            }
            (
                Frame::BlocksAsk {
                    token,
                    volume,
                    block,
                    blocks,
                },
                None,
            ) => {
                let query = Query::contents(token, volume, block, u64::from(blocks));
                self.block_server.enqueue(&mut self.env, conn, query)?;
            }
            (Frame::Verify(frame), None) => {
                let (verifier, mut cx) = self.lend_verifier();
                verifier.on_frame(&mut cx, conn, node, frame);
            }

            // Invalidation and volume changes.
            (Frame::Renew { token, incarnation }, None) => {
                let (membership, mut cx) = self.lend_membership();
                membership.on_leave_request(&mut cx, conn, token, incarnation);
                self.take_vote_of(node);
            }
            (Frame::Renewed { token, refused }, None) if self.departure.has_sent(token) => {
                self.departure.on_answer(&mut self.env, refused);
            }
            (Frame::Renewed { token, refused }, None) => {
                let next = self.invalidation.on_answer(
                    &mut self.env,
                    &mut self.disk,
                    conn,
                    token,
                    refused,
                )?;
                self.continue_invalidation(next);
            }
            (Frame::Prepare { token, volumes }, None) => {
                let (changes, mut cx) = self.lend_volumes();
                changes.on_room_request(&mut cx, conn, token, *volumes);
            }
            (Frame::Prepared { token, result }, None) => {
                self.volume_changes.on_room_answer(conn, token, result)
            }
        }
        Ok(())
    }

    fn on_append(
        &mut self,
        upstream: Upstream,
        committed: Seq,
        batch: M::Buffer,
    ) -> Result<(), Fault> {
        let conn = upstream.conn;
        if self.env.is_witness() {
            return Err(Fault::protocol(
                conn,
                "it sent journal records to a witness",
            ));
        }
        if !self.follow(upstream) {
            return Ok(());
        }
        // A batch withdraws a demand for a resync: the Primary's journal has the missing records
        // after all.
        if let Some(peer) = self.peers.on_mut(conn) {
            peer.set_demands_resync(false);
        }
        if let Some(follower) = self.role.follower_mut() {
            follower.on_commit(committed);
            if !follower.enqueue(StreamItem::Batch(batch)) {
                return Err(Fault::protocol(conn, "it exceeded its send window"));
            }
        }
        Ok(())
    }

    /// Queues an answer to the resync behind the batches that arrived before it.
    fn queue_for_resync(&mut self, conn: ConnId, item: StreamItem<M::Buffer>) -> Result<(), Fault> {
        if self.resync.receives_from(conn)
            && let Some(follower) = self.role.follower_on(conn)
            && !follower.enqueue(item)
        {
            return Err(Fault::protocol(
                conn,
                "it sent blocks that were not requested",
            ));
        }
        Ok(())
    }

    /// Handles the config that a Primary sends to this witness (N2).
    fn on_config(&mut self, conn: ConnId, node: NodeId, told: Told) -> Result<(), Fault> {
        witness::check_config(&self.env, &self.disk, conn, &told)?;
        let at = told.config.at;
        if self.follow(Upstream {
            conn,
            node,
            epoch: at.epoch,
        }) {
            let version =
                witness::store_config(&self.env, &mut self.disk, &mut self.tracker, told)?;
            self.voter
                .reply_after(version, Reply::ConfigAck { conn, at });
        }
        Ok(())
    }

    /// Grants or refuses a promise (T1, L2).
    fn vote(&mut self, conn: ConnId, node: NodeId, request: VoteRequest) {
        let VoteRequest { token, epoch, .. } = request;
        let grants = self.conditions().allow(Action::Vote)
            && self.lease_wait_ns(node) == 0
            && self
                .peers
                .on(conn)
                .is_some_and(|peer| request.is_acceptable(&self.disk, peer));
        if !grants {
            // The request shows that the peer refuses this node's epoch record. The peer itself may
            // say so only in answer to the next heartbeat.
            let role = self.role();
            let is_opening =
                role.term().is_some_and(|t| t.epoch < epoch) && !role.may_have_clients();
            if let Some(peer) = self
                .peers
                .on_mut(conn)
                .filter(|_| is_opening && request.is_to_lead)
            {
                self.tracker.on_epoch(epoch);
                peer.on_refusal(epoch, false, self.env.now());
            }
            return self.answer_with_report(conn, token, Epoch(0));
        }
        if self.role.leader().is_some() {
            let name = self.env.name(node);
            self.env.warn(format!(
                "{name} requests epoch {epoch}, and this node's lease has expired"
            ));
            self.step_down();
        }
        self.role.stop_following();
        let version = voter::promise(&self.env, &mut self.disk, &mut self.tracker, epoch, node);
        self.voter.reply_after(
            version,
            Reply::Report {
                conn,
                token,
                granted: epoch,
            },
        );
    }

    /// Handles a peer's fence marks. The frame may also request a promise, or a report once the
    /// marks are durable.
    fn on_fence(&mut self, conn: ConnId, node: NodeId, fence: &Fence) {
        if let Some(report) = self.peers.on_mut(conn).and_then(Peer::report_mut) {
            for (of, mark) in fence.marks.iter() {
                report.fences.learn(of, mark);
            }
        }
        self.learn_fence_marks(Some(node));
        if let Some(note) = fence.reservation {
            return self.on_reservation_note(conn, node, note);
        }
        let Fence {
            token,
            epoch,
            incarnation,
            ..
        } = *fence;
        if epoch > Epoch(0) {
            self.vote(
                conn,
                node,
                VoteRequest {
                    token,
                    epoch,
                    incarnation,
                    is_to_lead: false,
                },
            );
        } else if token != 0 {
            self.voter.confirm_marks(&mut self.disk, conn, token);
            // A Primary that looks for a successor (D7) or holds writes waits for this node's stores.
            self.disk.apply_log();
        }
    }

    /// Starts a promotion, because a peer's failover found the newest log here.
    fn on_nomination(&mut self, for_ms: u32) {
        let is_new = self.role.leader().is_none() && !self.ballots.is_candidate();
        if is_new
            && self.conditions().allow(Action::Campaign)
            && !is_fenced(&self.disk, self.env.me())
        {
            let text = "a peer asked this node to become Primary, because it has the newest data";
            self.env.info(text);
            let (now, time_ns) = (
                self.env.now(),
                u64::from(for_ms.min(NOMINATION_MS_MAX)) * 1_000_000,
            );
            self.ballots.promote(None, now, now.after(time_ns));
        }
    }
}
