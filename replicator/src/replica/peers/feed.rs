//! Feeding peers the log: live from memory, from the journal what they lack (protocol C1), and a candidate what it asks for.

use super::state::{Feed, Peer, WINDOW_BLOCKS};
use crate::disk::LoadFor;
use crate::journal::log::{TableAt, last_common};
use crate::memory::{Buffer, Memory};
use crate::meta::config::ConfigAt;
use crate::replica::Replica;
use crate::types::*;
use crate::wire::frame::{Frame, ResyncFrom};

/// Batches handed to the driver for one peer and not yet sent, at most.
const QUEUE_MAX: u32 = 64;

impl<M: Memory> Replica<M> {
    /// Finds where a peer's log and this one part, and feeds it from there (protocol C1).
    pub(in crate::replica) fn start_feed(&mut self, node: NodeId) {
        let log = self.disk.log();
        let tail = log.tail().id;
        let Some(peer) = self.peer(node).filter(|_| log.config().is_some()) else {
            return;
        };
        let (Some(conn), Some(report)) = (peer.conn(), peer.report()) else {
            return;
        };
        let is_inconsistent = report.inconsistent;
        let fed = self.is_to_be_fed(report.incarnation) && !self.joins_too_early(report);
        let feed = if !fed {
            Feed::NotMember
        } else if self.env.config().is_witness(node) {
            Feed::Witness(Seq(0))
        } else if is_inconsistent && !planted!(InconsistentFed) {
            Feed::TooFar
        } else {
            let common = last_common(log.epochs(), tail, &report.epochs, report.tail);
            let common = common.map_or(report.committed, |id| id.seq);
            // What is older than this history is not handed out in its name.
            let forked = self.disk.superblock().fork.map_or(Seq(0), |f| f.at.seq);
            // Who holds nothing yet may have been created with other volumes than the log began with.
            let suits = !report.fresh
                || (report.volumes == self.volumes().digest()
                    && log.applied_volumes_at() == Seq(0)
                    && log.unapplied_volumes().is_empty());
            // The batch with the last common record is sent too: it shows the peer that its log equals ours.
            let next = log.number_of(Seq(common.0.max(1)));
            match next.filter(|_| common > forked || forked == Seq(0)) {
                _ if !suits => Feed::TooFar,
                Some(next) => Feed::On(next),
                None if common == log.start().id.seq && common >= forked => {
                    Feed::On(log.first_number())
                }
                None => Feed::TooFar,
            }
        };
        match feed {
            Feed::TooFar => {
                self.invite(node);
                let name = self.env.name(node);
                let journal_floor = self.disk.log().start().id.seq.next();
                let text = if is_inconsistent {
                    format!("{name} is Inconsistent: starting its resync")
                } else {
                    format!(
                        "{name} needs records that are no longer in the journal (it begins at {journal_floor}): it is Outdated"
                    )
                };
                self.env.warn(text);
                self.send(conn, Frame::TooFarBehind { journal_floor });
            }
            Feed::NotMember => self.env.warn(self.why_not_fed(node)),
            Feed::On(_) => self.invite(node),
            _ => {}
        }
        let from = match feed {
            Feed::On(next) => self.disk.log().tail_before(next).position,
            _ => 0,
        };
        if let Some(link) = self.link_of(conn) {
            if link.acked == Seq(0) {
                link.acked_position = from;
            }
            (link.feed, link.staging) = (feed, false);
            (link.caught_up, link.catch_up_to) = (false, tail.seq);
        }
    }

    /// Sends what a peer lacks, as far as its window and queue allow.
    pub(in crate::replica) fn pump_feeds(&mut self) {
        let Some(leader) = self.role.term() else {
            return;
        };
        let epoch = leader.epoch();
        for index in 0..self.peers.len() {
            self.tell_witness(index);
            self.feed_peer(index, epoch);
        }
    }

    fn feed_peer(&mut self, index: usize, epoch: Epoch) {
        loop {
            let peer = &self.peers[index];
            let (link, Some(conn)) = (&peer.link, peer.conn()) else {
                return;
            };
            let Feed::On(next) = link.feed else { return };
            let next = next.max(self.number_after_acked(peer));
            let limit = self.feed_limit(peer).min(self.feed_end(peer));
            // Until the first acknowledgement a few batches are all that goes unanswered.
            let queue_max = if link.acked == Seq(0) { 16 } else { QUEUE_MAX };
            let waits = link.staging && self.serves.reads_for(conn);
            if next >= limit || link.queued >= queue_max || waits {
                return;
            }
            if next < self.disk.log().first_number() {
                let node = peer.node();
                self.start_feed(node);
                continue;
            }
            let mut acked_to = link.acked_position;
            if planted!(WindowFromJournal) {
                acked_to = acked_to.max(self.disk.log().start().position);
            }
            if planted!(FeedsInStep) {
                let fed = self.peers.iter().filter(|p| p.is_fed());
                acked_to = fed.map(|p| p.link.acked_position).fold(acked_to, u64::min);
            }
            let entry = self
                .disk
                .log()
                .entry(next)
                .expect("it is between the first and the next number");
            let unacked = entry.end().saturating_sub(acked_to);
            if unacked > WINDOW_BLOCKS && !planted!(WindowIgnored) {
                return;
            }
            let committed = self.disk.committed();
            if let Some(buffer) = entry.buffer.clone() {
                self.peers[index].feed_is(Feed::On(next + 1));
                self.send_with(conn, Frame::Append { epoch, committed }, Some(buffer));
                if let Some(term) = self.role.term_mut() {
                    term.told(committed);
                }
                continue;
            }
            let end = self.disk.log().durable_number().min(limit);
            let why = LoadFor::Feed(conn);
            let loads = self.disk.load_until(&mut self.env, next, end, why);
            if loads.is_some() {
                self.peers[index].feed_is(Feed::Loading(next));
            }
            return;
        }
    }

    /// The number of the first entry that a peer has not acknowledged in this epoch, on this connection; 0 if that is not
    /// known. A report makes its feed begin anew from what that says, and acknowledgements that follow the report say more: what
    /// it has is not sent again, nor outside of the window.
    fn number_after_acked(&self, peer: &Peer) -> u64 {
        let number = self.disk.log().number_of(peer.acked());
        number.map_or(0, |n| n + 1)
    }

    /// The number of the entry at which what a peer may be sent ends. A resync is about what is committed: nothing that is
    /// staged is ever taken back, and a peer that is needed for a majority can end it first.
    pub(in crate::replica) fn feed_limit(&self, peer: &Peer) -> u64 {
        if peer.is_staging() && !planted!(ResyncUncommitted) {
            self.disk.committed_number(self.disk.committed())
        } else {
            self.disk.log().next_number()
        }
    }

    /// One of the batches that were read for a peer; the rest of them follows.
    pub(in crate::replica) fn feed_loaded(&mut self, conn: ConnId, number: u64, buffer: M::Buffer) {
        let Some(leader) = self.role.term() else {
            return;
        };
        let (epoch, committed) = (leader.epoch(), self.disk.committed());
        let peer = self.peer_of(conn);
        let Some(peer) = peer.filter(|p| p.feed() == Feed::Loading(number)) else {
            return;
        };
        peer.feed_is(Feed::Loading(number + 1));
        let peer = self.peers.iter().find(|p| p.conn() == Some(conn));
        if peer.is_none_or(|p| number >= self.number_after_acked(p)) {
            self.send_with(conn, Frame::Append { epoch, committed }, Some(buffer));
        }
    }

    /// What was read for a peer has been sent, or was gone.
    pub(in crate::replica) fn feed_goes_on(&mut self, conn: ConnId) {
        if let Some(peer) = self.peer_of(conn)
            && let Feed::Loading(next) = peer.feed()
        {
            peer.feed_is(Feed::On(next));
        }
    }

    /// What a peer needs next can not be had from this node's journal: for that peer it is as if it were past it.
    pub(in crate::replica) fn feed_ends(&mut self, conn: ConnId) {
        let journal_floor = self.disk.log().start().id.seq.next();
        if let Some(link) = self.link_of(conn) {
            (link.feed, link.caught_up) = (Feed::TooFar, false);
            self.send(conn, Frame::TooFarBehind { journal_floor });
        }
    }

    /// A peer that is past the journal wants to be given what it lacks otherwise: it has staged something through a record,
    /// of which at least what is at or below `committed` is in this log. The stream begins there if that is known to be committed and
    /// the journal still has what follows, else at the end of what is committed.
    pub(in crate::replica) fn got_resync_ask(
        &mut self,
        conn: ConnId,
        token: u64,
        staged: RecordId,
        committed: Seq,
    ) {
        let is_in_resync = self.peer_of(conn).is_some_and(|p| p.is_in_resync());
        if !self.role.is_primary() || !is_in_resync {
            return;
        }
        self.serves.forget_resync(conn);
        // The peer begins anew with each change of the volumes that its stream holds, and the stream begins before that until then.
        if !self.disk.log().unapplied_volumes().is_empty() {
            self.disk.apply_now();
        }
        let has = staged != RecordId::NONE && self.disk.log().contains(staged);
        let common = if has {
            staged.seq
        } else {
            committed.min(staged.seq)
        };
        // What this Primary does not know to be committed its answers do not hold.
        let end = self.disk.committed_number(self.disk.committed());
        let common = common.min(self.disk.log().tail_before(end).id.seq);
        let Some((next, config)) = self.stream_from(common) else {
            return;
        };
        let place = self.disk.log().tail_before(next);
        let epochs = self.disk.log().epochs_until(place.id.seq);
        let volumes = TableAt {
            at: self.disk.log().applied_volumes_at(),
            volumes: self.volumes().clone(),
        };
        let from = ResyncFrom {
            token,
            at: place.id,
            blocks: place.blocks,
            checksum: place.checksum,
            common,
            config,
            epochs,
            volumes,
        };
        if let Some(link) = self.link_of(conn) {
            (link.staging, link.staged) = (true, place.id.seq);
            (link.acked, link.acked_position) = (Seq(0), place.position);
            (link.caught_up, link.feed) = (false, Feed::On(next));
        }
        self.send(conn, Frame::ResyncFrom(Box::new(from)));
    }

    /// The number of the entry with which a stream of records for a resync begins, and the config there.
    fn stream_from(&self, common: Seq) -> Option<(u64, ConfigAt)> {
        let log = self.disk.log();
        // Answers are about the volumes that the stores have: what changes them comes in the stream.
        let end = self.disk.committed_number(self.disk.committed());
        let end = end.min(log.next_volumes_number().unwrap_or(end));
        let forked = self.disk.superblock().fork.map_or(Seq(0), |f| f.at.seq);
        let earliest = forked.max(log.applied_volumes_at()).max(Seq(1));
        let begins = self.number_after(common).filter(|_| common >= earliest);
        let with_config = |next: u64| {
            let place = log.tail_before(next).id;
            let epoch = log.epochs_until(place.seq).last().map(|e| e.epoch);
            let config = log.config_at(place.seq).cloned();
            Some((next, config.filter(|_| epoch == Some(place.epoch))?))
        };
        // A config that is not known for so early a place: then there is no stream from there.
        begins.and_then(with_config).or_else(|| with_config(end))
    }

    /// The number of the entry that begins behind a record.
    fn number_after(&self, seq: Seq) -> Option<u64> {
        let log = self.disk.log();
        let begins = |n: &u64| log.entry(*n).is_some_and(|e| e.first == seq.next());
        log.number_of(seq.next()).filter(begins)
    }

    pub(in crate::replica) fn got_staged(
        &mut self,
        conn: ConnId,
        epoch: Epoch,
        seq: Seq,
        sync: (u64, u64),
    ) {
        if self.role.term().is_none_or(|l| l.epoch() != epoch) {
            return;
        }
        let end = self.disk.log().end_of(seq).map_or(0, |e| e.position);
        if let Some(link) = self.link_of(conn).filter(|l| l.staging) {
            (link.sync, link.staged) = (sync, link.staged.max(seq));
            link.acked_position = link.acked_position.max(end);
        }
    }

    pub(in crate::replica) fn batch_sent(&mut self, conn: ConnId) {
        if let Some(link) = self.link_of(conn) {
            link.queued = link.queued.saturating_sub(1);
        }
    }

    /// Another node, a candidate, wants what follows a record.
    pub(in crate::replica) fn got_fetch(&mut self, conn: ConnId, token: u64, after: Seq) {
        let number = self.number_after(after);
        let number = number.filter(|n| *n < self.disk.log().durable_number());
        let entry = number.and_then(|n| self.disk.log().entry(n));
        let buffer = entry.and_then(|e| e.buffer.clone());
        let why = LoadFor::Fetch(conn, token);
        let loads = |n| self.disk.load(&mut self.env, n, why);
        if buffer.is_some() || !number.is_some_and(loads) {
            self.fetch_loaded(conn, token, buffer);
        }
    }

    pub(in crate::replica) fn fetch_loaded(
        &mut self,
        conn: ConnId,
        token: u64,
        buffer: Option<M::Buffer>,
    ) {
        assert!(buffer.as_ref().is_none_or(|b| b.blocks() > 0));
        self.send_with(conn, Frame::Fetched { token }, buffer);
    }
}
