//! Sends and receives frames, and opens, closes and cuts connections.

use replicator::Replica;
use replicator::event::Event as CoreEvent;
use replicator::io::DropReason;
use replicator::journal::batch::{self, Header};
use replicator::memory::{Buffer, Purpose};
use replicator::types::*;
use replicator::view::Membership;
use replicator::wire::frame::vote::VoteNote;
use replicator::wire::frame::{Frame, ReservationStep};

use super::cluster::Cluster;
use crate::checks::blocks::BlockReply;
use crate::checks::votes;
use crate::model::clock::{MS, US};
use crate::model::disk_queue::SUMS;
use crate::model::events::Event;
use crate::model::garble::garbled;
use crate::model::memory::{SimBuffer, SimMemory};
use crate::model::net::{Arrival, End, Net, encoded};
use crate::model::node::NodeEvent;

impl Cluster {
    pub(super) fn send(
        &mut self,
        node: usize,
        conn: ConnId,
        frame: &Frame,
        batch: Option<SimBuffer>,
    ) {
        let end @ (conn, side) = Net::find(conn);
        let header = batch
            .as_ref()
            .and_then(|b| batch::read_header(b.bytes()).ok());
        self.observe_frame(end, frame);
        if let Some(reply) = BlockReply::of(frame) {
            self.observe_block_reply(end, &reply, batch.as_ref());
        } else if let Some(batch) = &batch {
            self.observe_batch(end, frame, batch.bytes(), header.as_ref());
        }
        let blocks = batch.as_ref().map_or(0, Buffer::blocks);
        self.trace(|| {
            let to = self.net.conns[conn].nodes[1 - side];
            let of = header.map_or(String::new(), |h| {
                format!(" of {} to {}", h.first.0, h.last().0)
            });
            format!("{node} to {to} on {conn}: {frame:?} and {blocks} blocks{of}")
        });
        let bytes = encoded(frame, blocks);
        self.hash.number(self.now);
        self.hash.bytes(&bytes);
        let (mean_ns, rng) = (self.options.net_ns, &mut self.rng.net);
        let Some(transit) = self
            .net
            .transmit(end, (frame, bytes), batch, self.now, mean_ns, rng)
        else {
            return;
        };
        if let Some(wait) = transit.sent_after {
            self.after(wait, Event::Sent(conn, side));
        }
        self.events
            .push(transit.due, Event::Readable(conn, 1 - side));
    }

    /// Reports a frame that is being sent to the checkers.
    fn observe_frame(&mut self, end: End, frame: &Frame) {
        let (node, to) = self.net.link(end.0, end.1);
        if let Frame::ResyncAsk { .. } = frame {
            let n = &mut self.nodes[node];
            // The end of an earlier resync may still be unchecked, and must not count for this one.
            (n.resync.active, n.resync.merged) = (true, false);
            n.io.next_fate[SUMS] = None;
        }
        let (sender, history) = (&self.nodes[node], &mut self.history);
        let (log, leases) = (&history.log, &mut history.leases);
        history.votes.on_send(sender, to, frame, log);
        leases.on_send(sender, end, to, frame, self.now, log);
        if !self.options.loose_clocks {
            history
                .reservations
                .on_send(sender, to, frame, self.now, log);
        }
        votes::check_withheld_vote(sender, frame, log);
        if !self.net.tampered && self.net.garble_permille == 0 {
            votes::check_distrust_has_cause(frame, &self.nodes);
        }
        votes::check_inconsistent_node_does_not_lead(sender, frame, log);
        self.checks.transfers.on_send(end, frame);
        self.checks.verifications.on_send(sender, frame);
        match frame {
            Frame::Report(report)
                if report.granted > Epoch(0)
                    && !log.excuses(sender)
                    && !self.options.loose_clocks =>
            {
                let (nodes, ended) = (&self.nodes, &self.ended_terms);
                leases.check_promise((node, to), report.granted, self.now, nodes, ended, log);
            }
            Frame::ResyncFrom(from) => self.checks.windows.on_resync_start(end, from.at.seq.0),
            Frame::Config(told) => {
                let at = told.config.at;
                log.check_config_disclosure(node, (at.epoch.0, at.seq.0), sender.committed);
            }
            _ => {}
        }
    }

    fn observe_block_reply(&mut self, end: End, reply: &BlockReply<'_>, data: Option<&SimBuffer>) {
        let (node, to) = self.net.link(end.0, end.1);
        let (sender, log) = (&self.nodes[node], &self.history.log);
        let request = self
            .checks
            .transfers
            .on_reply(sender, end, reply, data, log);
        if let Some((request, (_, lost))) = request.zip(reply.resync) {
            let lost = lost
                .iter()
                .map(|n| (request.volume, request.blocks.start + u64::from(n)));
            self.nodes[to].resync.lost.extend(lost);
            self.checks
                .stalls
                .on_reply(node, to, request, reply.sums.is_empty(), self.now);
        }
    }

    /// Reports a journal batch that is being sent to the checkers.
    fn observe_batch(&mut self, end: End, frame: &Frame, bytes: &[u8], header: Option<&Header>) {
        let (node, _) = self.net.link(end.0, end.1);
        let may_be_corrupt = self.may_have_corrupt_batches();
        let history = &mut self.history;
        history
            .batches
            .on_batch(node, bytes, header, "a peer", may_be_corrupt);
        let (Frame::Append { epoch, .. }, Some(header)) = (frame, header) else {
            return;
        };
        self.checks
            .windows
            .on_append(node, end, epoch.0, header, self.turns, &history.log);
        history.write_leases.on_append(node, epoch.0, self.now);
        if header.epoch == *epoch {
            history.log.on_batch(node, bytes, header, true);
            history.check_write_leases(&self.nodes[node], (bytes, header), &self.nodes);
        }
        let Some(config) = batch::config_of(bytes, header) else {
            return;
        };
        let (c, other, log) = (&self.net.conns[end.0], 1 - end.1, &history.log);
        let (sender, receiver) = (&self.nodes[node], &self.nodes[c.nodes[other]]);
        // A connection may outlive the process at its other end. That end may also be closing
        // because its node has a new incarnation. In both cases the batch reaches no core.
        let arrives = c.boots[other] == receiver.boot && !c.closing[other] && !c.closed[other];
        let incarnation = log.incarnation(receiver.index);
        // The view covers a config that is not in the journal yet, but is sent to its members.
        let is_member = config.is_member(incarnation)
            || log.is_listed_by(node, incarnation)
            || sender
                .peer(receiver.index)
                .is_some_and(|p| p.membership == Membership::Full);
        if arrives && !is_member && !receiver.forced {
            log.check_config_disclosure(node, (header.epoch.0, header.first.0), sender.committed);
        }
    }

    /// Passes the frames that have arrived to a core, as long as it has memory for their batches.
    pub(super) fn receive(&mut self, replica: &mut Replica<SimMemory>, now: Time, end: End) {
        let (conn, side) = end;
        loop {
            let (mut frame, shared, break_after) = match self.net.poll(end, self.now) {
                Arrival::Nothing => return,
                Arrival::NotBefore(due) => {
                    return self.events.push(due, Event::Readable(conn, side));
                }
                Arrival::Invalid => return self.close(conn, side),
                Arrival::Break => return self.break_now(conn, side),
                Arrival::Frame {
                    frame,
                    batch,
                    break_after,
                } => (frame, batch, break_after),
            };
            let batch = match shared.map(|bytes| replica.memory().adopt(Purpose::Peer, bytes)) {
                Some(None) => return self.after(MS, Event::Readable(conn, side)),
                batch => batch.flatten(),
            };
            if self.net.garble_permille > self.rng.garbage.below(1000) {
                let blocks = batch.as_ref().map_or(0, Buffer::blocks);
                match garbled(frame, blocks, &mut self.rng.garbage) {
                    Some(garbage) => frame = garbage,
                    None => return self.break_now(conn, side),
                }
            }
            if self.net.consume(end) {
                self.after(US, Event::Sent(conn, 1 - side));
            }
            self.pass_frame(replica, now, end, frame, batch);
            if let Some(snag) = break_after {
                self.net.snags.remove(snag);
                return self.break_now(conn, side);
            }
        }
    }

    /// Reports a frame that has arrived to the checkers, and passes it to the core.
    pub(super) fn pass_frame(
        &mut self,
        replica: &mut Replica<SimMemory>,
        now: Time,
        end: End,
        mut frame: Frame,
        batch: Option<SimBuffer>,
    ) {
        let (node, from) = self.net.link(end.0, end.1);
        if let Frame::Fence(fence) = &mut frame
            && let Some(VoteNote::Present(presence)) = &mut fence.vote
            && self.net.copies.contains(&(from, node))
        {
            presence.session.0 = !presence.session.0;
        }
        let (receiver, history) = (&self.nodes[node], &mut self.history);
        history.leases.on_receive(receiver, end, &frame, self.now);
        history
            .reservations
            .on_receive(receiver, from, &frame, self.now);
        self.checks.windows.on_receive(end, &frame, self.turns);
        if let Frame::Fence(fence) = &frame
            && fence
                .reservation
                .is_some_and(|n| n.step == ReservationStep::Release)
        {
            self.restarts
                .releases
                .insert((from, node), (end, frame.clone()));
        }
        let conn = self.net.conns[end.0].ids[end.1];
        replica.on_event(now, CoreEvent::Frame { conn, frame, batch });
    }

    /// Queues an event for the node at one end of a connection, if that end is still up.
    pub(super) fn post_to_end(&mut self, (conn, side): End, event: NodeEvent) {
        let c = &self.net.conns[conn];
        let node = c.nodes[side];
        if c.boots[side] == self.nodes[node].boot && c.up[side] {
            self.post(node, event);
        }
    }

    /// Closes a connection at the request of a core, and checks that an intact peer is not blamed.
    pub(super) fn drop_connection(
        &mut self,
        node: usize,
        conn: ConnId,
        reason: &DropReason,
        stand_alone: bool,
    ) {
        self.trace(|| format!("{node} drops {conn:?}: {reason}"));
        let (conn, side) = Net::find(conn);
        let c = &self.net.conns[conn];
        assert!(
            !matches!(reason, DropReason::Protocol(_) | DropReason::Unrelated(_))
                || c.tampered
                || c.nodes.iter().any(|&n| self.nodes[n].forced)
                || self.is_unrecoverable(),
            "node {node} rejects a correct peer: {reason}"
        );
        if stand_alone {
            self.nodes[node].wanted[c.nodes[1 - side]] = false;
        }
        self.close(conn, side);
    }

    /// Closes a connection from one end.
    fn close(&mut self, conn: usize, side: usize) {
        self.net.conns[conn].closing[side] = true;
        let wait = self.rng.net.below(MS);
        self.after(wait, Event::Closed(conn, side));
        self.hang_up(conn, 1 - side);
    }

    /// Breaks a connection and loses its frames in transit. Both ends notice soon, if they can.
    fn break_now(&mut self, conn: usize, side: usize) {
        self.net.sever(conn);
        self.close(conn, side);
    }

    /// Lets one end notice, after a delay, that the other end is gone.
    pub(super) fn hang_up(&mut self, conn: usize, side: usize) {
        let wait = self.rng.net.below(5 * MS);
        self.after(wait, Event::Closed(conn, side));
    }

    pub(super) fn connection_closed(&mut self, conn: usize, side: usize) {
        let c = &mut self.net.conns[conn];
        if c.closed[side] {
            return;
        }
        let (node, other) = (c.nodes[side], c.nodes[1 - side]);
        // An end cannot notice the peer's close while the link from the peer is cut.
        if !c.closing[side] && !self.net.passes(other, node) {
            self.after(20 * MS, Event::Closed(conn, side));
            return;
        }
        self.net.close(conn, side);
        self.net.release_buffers((conn, side));
        let c = &self.net.conns[conn];
        if c.boots[side] == self.nodes[node].boot {
            self.post(node, NodeEvent::PeerDown(conn, side));
        }
    }

    pub(super) fn connection_up(&mut self, conn: usize, side: usize) {
        let c = &mut self.net.conns[conn];
        let node = c.nodes[side];
        if c.closed[side] || c.boots[side] != self.nodes[node].boot {
            return;
        }
        c.up[side] = true;
        self.post(node, NodeEvent::PeerUp(conn, side));
        self.after(0, Event::Readable(conn, side));
    }

    pub(super) fn dial(&mut self, a: usize, b: usize) {
        let wait = self.rng.net.between(20 * MS, 80 * MS);
        self.after(wait, Event::Dial(a, b));
        let up =
            |n: usize| self.nodes[n].replica.is_some() && self.nodes[n].frozen_until <= self.now;
        let wanted = self.nodes[a].wanted[b] && self.nodes[b].wanted[a];
        let passes = self.net.passes(a, b) && self.net.passes(b, a);
        if !up(a) || !up(b) || !wanted || !passes || self.net.connected(a, b) {
            return;
        }
        let boots = [self.nodes[a].boot, self.nodes[b].boot];
        let conn = self.net.open([a, b], boots);
        for side in 0..2 {
            let wait = self.rng.net.below(4 * self.options.net_ns);
            self.after(wait, Event::PeerUp(conn, side));
        }
    }

    /// Cuts the link from one node to another.
    pub(crate) fn cut(&mut self, from: usize, to: usize) {
        self.net.cut.insert((from, to));
    }

    /// Cuts both links between two nodes, without closing their connection.
    pub(crate) fn cut_both(&mut self, a: usize, b: usize) {
        self.cut(a, b);
        self.cut(b, a);
    }

    /// Cuts all links to and from a node.
    pub(crate) fn isolate(&mut self, node: usize) {
        for other in (0..self.nodes.len()).filter(|&o| o != node) {
            self.cut_both(node, other);
        }
    }

    /// Heals all links. The frames that were held up arrive late.
    pub(crate) fn heal(&mut self) {
        self.net.cut.clear();
        for conn in 0..self.net.conns.len() {
            for side in 0..2 {
                if !self.net.conns[conn].closed[side] {
                    let wait = self.rng.net.below(MS);
                    self.after(wait, Event::Readable(conn, side));
                }
            }
        }
    }

    /// Heals both links between two nodes.
    pub(crate) fn heal_link(&mut self, a: usize, b: usize) {
        self.net.cut.remove(&(a, b));
        self.net.cut.remove(&(b, a));
        let mut ends = self.net.of(a);
        ends.extend(self.net.of(b));
        ends.retain(|(conn, _)| self.net.conns[*conn].nodes == [a.min(b), a.max(b)]);
        for (conn, side) in ends {
            let wait = self.rng.net.below(MS);
            self.after(wait, Event::Readable(conn, side));
        }
    }

    /// Connects `host` to a second copy of `witness`. The witness's vote is then as good as lost.
    pub(crate) fn copy_witness(&mut self, witness: usize, host: usize) {
        self.trace(|| format!("{host} reaches a copy of {witness}"));
        self.nodes[witness].damage.severe = true;
        self.net.copies.insert((witness, host));
        self.reset(witness, host);
    }

    /// Resets the connection between two nodes.
    pub(crate) fn reset(&mut self, a: usize, b: usize) {
        for (conn, _) in self.net.of(a) {
            if self.net.conns[conn].nodes.contains(&b) {
                let side = self.rng.net.index(2);
                self.close(conn, side);
            }
        }
    }
}
