//! Sends the log to peers: new batches from memory, and older ones from the journal (C1).

use crate::disk::{Disk, LoadFor};
use crate::env::Env;
use crate::journal::log::last_common;
use crate::memory::{Buffer, Memory};
use crate::meta::config::{ConfigAt, Standing};
use crate::next_step::Message;
use crate::replica::common::acks::Acks;
use crate::replica::common::configs::Configs;
use crate::replica::common::local::{applied_table, journal_floor};
use crate::replica::common::node_set::NodeSet;
use crate::replica::common::peer::{Feed, Peer, Staging, WINDOW_BLOCKS};
use crate::replica::common::peers::Peers;
use crate::replica::common::unapplied::visible_end;
use crate::types::*;
use crate::wire::frame::{Frame, Report, ResyncFrom, Told};

/// The most batches for one peer that the driver has not sent yet.
const QUEUE_MAX: u32 = 64;
/// The same limit before the peer's first acknowledgement.
const FIRST_QUEUE_MAX: u32 = 16;

/// Whether a peer is entitled to a feed. A newcomer must wait until the config that lists it is
/// settled.
fn is_entitled(configs: Configs<'_>, report: &Report) -> bool {
    configs.is_fed(report.incarnation)
        && (!configs.is_newcomer(report) || configs.settled().is_some())
}

/// Drives the feeds. The state of each feed is in its [`Peer`], because it ends with the
/// connection.
pub(crate) struct Feeder<'a, M: Memory> {
    pub(crate) env: &'a mut Env<M>,
    pub(crate) disk: &'a mut Disk<M>,
    pub(crate) peers: &'a mut Peers,
}

impl<M: Memory> Feeder<'_, M> {
    /// Starts a peer's feed at the point where its log and this node's diverge.
    pub(crate) fn start(&mut self, node: NodeId) {
        let peer = self
            .peers
            .get(node)
            .filter(|_| self.disk.log().config().is_some());
        let Some((conn, report)) = peer.and_then(|p| p.conn().zip(p.report())) else {
            return;
        };
        let (feed, is_inconsistent) = (self.choose_feed(node, report), report.inconsistent);
        let mut position = 0;
        match feed {
            Feed::NeedsResync => {
                self.invite_newcomer(conn);
                let (name, journal_floor) = (self.env.name(node), journal_floor(self.disk));
                self.env.warn(if is_inconsistent {
                    format!("{name} is Inconsistent: starting its resync")
                } else {
                    format!(
                        "{name} needs records that are no longer in the journal (it begins at \
                         {journal_floor}): it is Outdated"
                    )
                });
                self.peers
                    .send(self.env, conn, Frame::TooFarBehind { journal_floor });
            }
            Feed::NotMember => self.env.warn(self.explain_exclusion(node)),
            Feed::Sending(next) => {
                self.invite_newcomer(conn);
                position = self.disk.log().tail_before(next).position;
            }
            Feed::Off | Feed::Loading(_) | Feed::Searching(_) | Feed::Witness(_) => {}
        }
        if let Some(peer) = self.peers.on_mut(conn) {
            peer.restart_feed(feed, position, self.disk.log().tail().id.seq);
        }
    }

    /// The last record of the history before a forced promotion, or 0. No feed starts before it.
    fn forked_at(&self) -> Seq {
        self.disk.superblock().fork.map_or(Seq(0), |f| f.at.seq)
    }

    fn choose_feed(&self, node: NodeId, report: &Report) -> Feed {
        if !is_entitled(Configs::of(self.disk), report) {
            return Feed::NotMember;
        }
        if self.env.config().is_witness(node) {
            return Feed::Witness(Seq(0));
        }
        let log = self.disk.log();
        // A blank node can replay the log only if it was created with the volumes that the log
        // began with (V6).
        let has_first_volumes = || {
            report.volumes == self.disk.volumes().digest()
                && log.applied_volumes_at() == Seq(0)
                && log.unapplied_volumes().is_empty()
        };
        if report.inconsistent && !planted!(InconsistentFed) || report.fresh && !has_first_volumes()
        {
            return Feed::NeedsResync;
        }
        let common = last_common(log.epochs(), log.tail().id, &report.epochs, report.tail);
        let (common, forked_at) = (
            common.map_or(report.committed, |id| id.seq),
            self.forked_at(),
        );
        // The batch with the last common record is sent too, so that the peer can verify the match.
        let next = log.number_of(common.max(Seq(1)));
        let is_after_fork = common > forked_at || forked_at == Seq(0);
        match next.filter(|_| is_after_fork) {
            Some(next) => Feed::Sending(next),
            None if common == log.start().id.seq && common >= forked_at => {
                Feed::Sending(log.first_number())
            }
            None if is_after_fork && log.may_find(common.next()) => Feed::Searching(common.next()),
            None => Feed::NeedsResync,
        }
    }

    /// Searches the journal for the records that peers wait for, and serves those peers once the
    /// result is known.
    pub(crate) fn continue_searches(&mut self) {
        for conn in self.peers.conns() {
            let Some(peer) = self.peers.on_mut(conn) else {
                continue;
            };
            let (node, fetch) = (peer.node(), peer.take_deferred_fetch());
            if let Feed::Searching(seq) = peer.feed() {
                // The peer is not stuck while it waits for this node.
                peer.set_advanced_at(self.env.now());
                if !self.disk.search_journal(self.env, seq) {
                    self.start(node);
                }
            }
            if let Some((token, after)) = fetch {
                self.on_fetch(conn, token, after);
            }
        }
    }

    fn explain_exclusion(&self, node: NodeId) -> Message {
        let name = self.env.name(node);
        let connected = self.peers.get(node).and_then(Peer::incarnation);
        match Configs::of(self.disk).entry(self.env, node) {
            Some(entry) if connected == Some(entry.incarnation) => {
                message!([Return(name)], "{name} was dropped and does not count")
            }
            _ => message!([SeeStatus], "{name} is new or was wiped and does not count"),
        }
    }

    /// Wraps a config for a peer without a log, together with the resource's identity.
    fn with_identity(&self, config: &ConfigAt) -> Box<Told> {
        Box::new(Told {
            uuid: self.disk.superblock().uuid,
            history: self.disk.superblock().history,
            config: config.clone(),
        })
    }

    /// Sends the resource's identity to a blank peer that is joining (D4).
    fn invite_newcomer(&mut self, conn: ConnId) {
        let configs = Configs::of(self.disk);
        let report = self.peers.on(conn).and_then(Peer::report);
        if let Some(config) = configs
            .settled()
            .filter(|_| report.is_some_and(|r| configs.is_newcomer(r)))
        {
            let frame = Frame::Invite(self.with_identity(config));
            self.peers.send(self.env, conn, frame);
        }
    }

    /// Keeps the peers that still send frames from counting as stuck, while this node's own disks
    /// are late (M6). A drop could not commit, and would exclude a node that may recover first.
    pub(crate) fn excuse_late_peers(&mut self) {
        let now = self.env.now();
        for peer in self.peers.iter_mut().filter(|peer| now < peer.quiet_at()) {
            peer.set_advanced_at(now);
        }
    }

    /// Starts and limits feeds after membership changes, and notes which peers have all records.
    pub(crate) fn adapt_to_membership(&mut self) {
        self.excuse_idle_peers();
        let tail = self.disk.log().tail().id.seq;
        let (configs, mut admitted) = (Configs::of(self.disk), NodeSet::default());
        for peer in self.peers.iter_mut().filter(|peer| peer.is_connected()) {
            let is_excluded = peer.incarnation().is_some_and(|i| !configs.is_fed(i));
            match peer.feed() {
                Feed::NotMember if peer.report().is_some_and(|r| is_entitled(configs, r)) => {
                    admitted.insert(peer.node());
                }
                Feed::Witness(_) if is_excluded => peer.set_feed(Feed::NotMember),
                // A dropped peer gets no later records, so it must catch up again before it returns
                // (M4).
                _ if is_excluded && peer.is_fed() => peer.fall_behind(tail),
                _ => {}
            }
        }
        if !admitted.is_empty() {
            admitted.iter().for_each(|node| self.start(node));
        }
    }

    /// Keeps a peer that has every record from counting as stuck.
    pub(crate) fn excuse_idle_peers(&mut self) {
        let tail = self.disk.log().tail().id.seq;
        for peer in self.peers.iter_mut() {
            if peer.acked() >= tail && peer.is_connected() {
                peer.set_advanced_at(self.env.now());
            }
        }
    }

    /// Sends each peer the batches that it lacks, as far as its window allows. `is_answering`
    /// pauses the feed of a peer in resync while blocks are read for it. Returns whether any batch
    /// from memory was sent.
    pub(crate) fn send_all(&mut self, epoch: Epoch, is_answering: impl Fn(ConnId) -> bool) -> bool {
        let log = self.disk.log();
        let has_all = |peer: &Peer| match peer.feed() {
            Feed::Sending(next) => next >= log.next_number(),
            Feed::Witness(sent) => log.config().is_none_or(|config| sent >= config.at.seq),
            Feed::Off
            | Feed::Loading(_)
            | Feed::Searching(_)
            | Feed::NeedsResync
            | Feed::NotMember => true,
        };
        if self.peers.iter().all(has_all) {
            return false;
        }
        let mut has_sent = false;
        for conn in self.peers.conns() {
            self.send_config_to_witness(conn);
            has_sent |= self.send_batches(conn, epoch, &is_answering);
        }
        has_sent
    }

    /// Sends a witness the newest config, once no promotion can miss its record (M4).
    fn send_config_to_witness(&mut self, conn: ConnId) {
        let (Some(Feed::Witness(sent)), Some(config)) = (
            self.peers.on(conn).map(Peer::feed),
            self.disk.log().config(),
        ) else {
            return;
        };
        let at = config.at.seq;
        let is_early = planted!(WitnessToldEarly) && self.disk.log().durable_id().seq >= at;
        // A witness that a config has removed would reject that config as another node's.
        let incarnation = self.peers.on(conn).and_then(Peer::incarnation);
        if incarnation.is_none_or(|i| config.config.standing(i).is_none()) {
            return;
        }
        if sent < at && (Acks::of(self.disk, self.peers).allow_announcing(config) || is_early) {
            let frame = Frame::Config(self.with_identity(config));
            self.set_feed(conn, Feed::Witness(at));
            self.peers.send(self.env, conn, frame);
        }
    }

    fn set_feed(&mut self, conn: ConnId, feed: Feed) {
        if let Some(peer) = self.peers.on_mut(conn) {
            peer.set_feed(feed);
        }
    }

    fn send_batches(
        &mut self,
        conn: ConnId,
        epoch: Epoch,
        is_answering: &impl Fn(ConnId) -> bool,
    ) -> bool {
        let mut has_sent = false;
        while let Some(peer) = self.peers.on(conn)
            && let Feed::Sending(next) = peer.feed()
            && next < self.disk.log().next_number()
        {
            let next = next.max(self.first_unacked(peer));
            let end = visible_end(self.disk, peer).min(self.entitled_end(peer));
            let queue_max = if peer.acked() == Seq(0) {
                FIRST_QUEUE_MAX
            } else {
                QUEUE_MAX
            };
            if next >= end || peer.queued() >= queue_max || peer.is_staging() && is_answering(conn)
            {
                break;
            }
            if next < self.disk.log().first_number() {
                self.start(peer.node());
                continue;
            }
            let entry = self
                .disk
                .log()
                .entry(next)
                .expect("the number is inside the log");
            let unacked = entry.end().saturating_sub(self.window_start(peer));
            if unacked > WINDOW_BLOCKS && !planted!(WindowIgnored) {
                break;
            }
            let Some(buffer) = entry.buffer.clone() else {
                let end = self.disk.log().durable_number().min(end);
                if self
                    .disk
                    .load_until(self.env, next, end, LoadFor::Feed(conn))
                    .is_some()
                {
                    self.set_feed(conn, Feed::Loading(next));
                }
                break;
            };
            self.set_feed(conn, Feed::Sending(next + 1));
            self.send_batch(conn, epoch, buffer);
            has_sent = true;
        }
        has_sent
    }

    fn send_batch(&mut self, conn: ConnId, epoch: Epoch, buffer: M::Buffer) {
        let committed = self.disk.committed();
        self.peers.send_with(
            self.env,
            conn,
            Frame::Append { epoch, committed },
            Some(buffer),
        );
    }

    fn window_start(&self, peer: &Peer) -> u64 {
        let mut start = peer.window_start();
        if planted!(WindowFromJournal) {
            start = start.max(self.disk.log().start().position);
        }
        if planted!(FeedsInStep) {
            let fed = self.peers.iter().filter(|p| p.is_fed());
            start = fed.map(Peer::window_start).fold(start, u64::min);
        }
        start
    }

    /// The number of the first entry that a peer has not acknowledged, or 0 if that is unknown. A
    /// report restarts the feed, and later acknowledgements can overtake the restart. Skipping them
    /// keeps the feed inside its window.
    fn first_unacked(&self, peer: &Peer) -> u64 {
        self.disk
            .log()
            .number_of(peer.acked())
            .map_or(0, |number| number + 1)
    }

    /// The number of the first entry that a peer may not receive because of its membership. A node
    /// that is not a member receives a pending config only once no promotion can miss it (M4). A
    /// dropped node receives nothing after the record that drops it.
    fn entitled_end(&self, peer: &Peer) -> u64 {
        let log = self.disk.log();
        let end = log.next_number();
        let (Some(newest), Some(incarnation)) = (log.config(), peer.incarnation()) else {
            return end;
        };
        let standing = newest.config.standing(incarnation);
        if standing.is_some_and(|s| s.member) {
            return end;
        }
        // Announcing a config also announces the pending ones before it.
        let acks = Acks::of(self.disk, self.peers);
        let is_safe = |c: &ConfigAt| c.at.seq <= self.disk.committed() || acks.allow_announcing(c);
        let last_safe = log.configs().iter().rposition(is_safe);
        match log.configs().get(last_safe.map_or(0, |at| at + 1)) {
            Some(config) if !planted!(DroppedToldEarly) => {
                log.number_of(config.at.seq).unwrap_or(end)
            }
            _ if standing.is_some_and(Standing::is_fed) => end,
            _ => log.number_of(newest.at.seq).map_or(0, |number| number + 1),
        }
    }

    /// Sends one of the batches that were read from the journal for a peer.
    pub(crate) fn on_batch_loaded(
        &mut self,
        conn: ConnId,
        epoch: Epoch,
        number: u64,
        buffer: M::Buffer,
    ) {
        let Some(peer) = self
            .peers
            .on(conn)
            .filter(|p| p.feed() == Feed::Loading(number))
        else {
            return;
        };
        let is_needed = number >= self.first_unacked(peer);
        self.set_feed(conn, Feed::Loading(number + 1));
        if is_needed {
            self.send_batch(conn, epoch, buffer);
        }
    }

    /// Resumes a feed after its journal read has ended.
    pub(crate) fn on_load_finished(&mut self, conn: ConnId) {
        if let Some(Feed::Loading(next)) = self.peers.on(conn).map(Peer::feed) {
            self.set_feed(conn, Feed::Sending(next));
        }
    }

    /// Sends a peer into a resync, because the batch that it needs is unreadable.
    pub(crate) fn on_load_failed(&mut self, conn: ConnId) {
        if let Some(peer) = self.peers.on_mut(conn) {
            peer.require_resync();
            let journal_floor = journal_floor(self.disk);
            self.peers
                .send(self.env, conn, Frame::TooFarBehind { journal_floor });
        }
    }

    /// Starts the record stream of a peer's resync (C2).
    ///
    /// The peer has staged records through `staged`, and those through `committed` are certainly in
    /// this log. The stream continues from there if the journal allows it, and otherwise starts at
    /// the committed floor.
    pub(crate) fn start_resync_stream(
        &mut self,
        conn: ConnId,
        token: u64,
        staged: RecordId,
        committed: Seq,
    ) {
        // The peer restarts at each volume change in its stream, and the stream starts before every
        // unapplied one.
        if !self.disk.log().unapplied_volumes().is_empty() {
            self.disk.apply_now();
        }
        let log = self.disk.log();
        let is_in_log = staged != RecordId::NONE && log.contains(staged);
        let common = if is_in_log {
            staged.seq
        } else {
            committed.min(staged.seq)
        };
        // Answers cover only the records that this Primary has committed.
        let committed_end = self.disk.committed_number(self.disk.committed());
        let common = common.min(log.tail_before(committed_end).id.seq);
        let Some((next, config)) = self.resync_start(common, committed_end) else {
            return;
        };
        let start = log.tail_before(next);
        let from = ResyncFrom {
            token,
            at: start.id,
            blocks: start.blocks,
            checksum: start.checksum,
            common,
            config,
            epochs: log.epochs_until(start.id.seq),
            volumes: applied_table(self.disk),
            write_leases: log
                .write_leases_at(start.id.seq)
                .copied()
                .filter(|leases| !leases.is_empty()),
        };
        if let Some(peer) = self.peers.on_mut(conn) {
            peer.start_staging(next, start);
        }
        self.peers
            .send(self.env, conn, Frame::ResyncFrom(Box::new(from)));
    }

    /// The number of the first entry of a resync's stream, and the config at that point.
    fn resync_start(&self, common: Seq, committed_end: u64) -> Option<(u64, ConfigAt)> {
        let log = self.disk.log();
        // Answers describe the volumes that the stores have, so any change of them must be in the
        // stream.
        let latest = committed_end.min(log.next_volumes_number().unwrap_or(committed_end));
        let earliest = self.forked_at().max(log.applied_volumes_at()).max(Seq(1));
        // A stream can start only where the log still has the config, the epoch and the write
        // leases.
        let with_config = |next: u64| {
            let start = log.tail_before(next).id;
            let epoch = log.epochs_until(start.seq).last().map(|e| e.epoch);
            let config = log
                .config_at(start.seq)
                .filter(|_| epoch == Some(start.epoch))?;
            log.write_leases_at(start.seq)?;
            Some((next, config.clone()))
        };
        let continued = self.entry_after(common).filter(|_| common >= earliest);
        continued
            .and_then(with_config)
            .or_else(|| with_config(latest))
    }

    /// The number of the entry that starts directly after record `seq`.
    fn entry_after(&self, seq: Seq) -> Option<u64> {
        let log = self.disk.log();
        let starts_there = |n: &u64| log.entry(*n).is_some_and(|e| e.first == seq.next());
        log.number_of(seq.next()).filter(starts_there)
    }

    /// Handles a progress report of a peer in resync, which opens its send window.
    pub(crate) fn on_staged(&mut self, conn: ConnId, staging: Staging) {
        let position = self
            .disk
            .log()
            .end_of(staging.through)
            .map_or(0, |end| end.position);
        if let Some(peer) = self.peers.on_mut(conn) {
            peer.on_staged(staging, position);
        }
    }

    /// Handles a candidate's request for the batch after record `after` (T3). Any data node answers
    /// it.
    pub(crate) fn on_fetch(&mut self, conn: ConnId, token: u64, after: Seq) {
        if self.disk.search_journal(self.env, after.next()) {
            if let Some(peer) = self.peers.on_mut(conn) {
                peer.defer_fetch(token, after);
            }
            return;
        }
        let number = self
            .entry_after(after)
            .filter(|n| *n < self.disk.log().durable_number());
        let buffer = number.and_then(|n| self.disk.log().entry(n)?.buffer.clone());
        let load = |n| self.disk.load(self.env, n, LoadFor::Fetch(conn, token));
        if buffer.is_some() || !number.is_some_and(load) {
            self.answer_fetch(conn, token, buffer);
        }
    }

    /// Sends a candidate the batch that it requested, or an empty answer.
    pub(crate) fn answer_fetch(&mut self, conn: ConnId, token: u64, buffer: Option<M::Buffer>) {
        assert!(buffer.as_ref().is_none_or(|b| b.blocks() > 0));
        self.peers
            .send_with(self.env, conn, Frame::Fetched { token }, buffer);
    }
}

#[cfg(test)]
mod tests;
