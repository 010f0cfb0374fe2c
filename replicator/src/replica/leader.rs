//! Being Primary: the lease, what is committed, and stepping down.

mod demotion;
pub(super) mod state;

use self::state::{HEARTBEATS, Term};
use super::Replica;
use crate::config::AckPolicy;
use crate::journal::batch::{self, Draft, Kind, Place};
use crate::memory::{Buffer, Memory, Purpose};
use crate::meta::config::{ClusterConfig, ConfigAt, majority};
use crate::replica::peers::state::Peer;
use crate::replica::promises::Held;
use crate::replica::role::Role;
use crate::replica::volumes::state::Payload;
use crate::types::*;
use crate::wire::frame::{Disks, Frame};

/// A commit is told to the peers after this long if no batch carries the news before.
const TELL_COMMIT_NS: u64 = 5_000_000;

/// The bound on the drift of clocks against each other, in percent: a Primary counts its lease shorter, a voter longer.
const DRIFT_PERCENT: u64 = 1;

/// The highest value that `count` of these reach.
fn reached_by<T: Ord + Copy>(count: usize, values: impl Iterator<Item = T>) -> Option<T> {
    let mut values: arrayvec::ArrayVec<T, NODES_MAX> = values.collect();
    values.sort_unstable_by(|a, b| b.cmp(a));
    values.get(count - 1).copied()
}

impl<M: Memory> Replica<M> {
    /// Whether this node is Primary: its epoch record is committed.
    pub(super) fn serving(&self) -> bool {
        self.role.term().is_some_and(|l| l.committed)
    }

    /// Whether clients may be attached: this node is Primary, or was when it took a higher epoch, which it has yet to win.
    pub(super) fn may_have_clients(&self) -> bool {
        self.role.term().is_some_and(|l| l.committed || l.continues)
    }

    pub(super) fn demoting(&self) -> bool {
        self.role.term().is_some_and(|l| l.demoting.is_some())
    }

    /// Until when this Primary may answer (protocol L1): while a change of the membership is pending, by all configs.
    pub(super) fn lease_until(&self) -> Time {
        if !self.role.is_primary() {
            return Time(0);
        }
        let mut rules = self.rules();
        if planted!(LeaseOfNewAlone) {
            rules = &rules[rules.len().saturating_sub(1)..];
        }
        let times = rules.iter().map(|c| self.lease_under(&c.config));
        times.min().unwrap_or(Time(0))
    }

    /// The same by the voters of one config.
    fn lease_under(&self, config: &ClusterConfig) -> Time {
        let own = self.disk.superblock().incarnation;
        let counts = |p: &&Peer| {
            let incarnation = p.incarnation();
            incarnation.is_some_and(|i| config.is_voter(i) && !self.is_taken_for_stopped(i))
        };
        let times = self.peers.iter().filter(counts);
        let times = times.filter_map(Peer::supports_until);
        // This node itself is one of the majority, if it votes.
        let times = times.chain(config.is_voter(own).then_some(Time(u64::MAX)));
        reached_by(majority(config.voters()), times).unwrap_or(Time(0))
    }

    pub(super) fn lease_runs(&self) -> bool {
        self.env.now() < self.lease_until()
    }

    /// The longest lease that this node was told of.
    pub(super) fn longest_lease_ns(&self) -> u64 {
        u64::from(self.disk.superblock().lease_ms) * 1_000_000
    }

    pub(super) fn learn_lease(&mut self, lease_ms: u32) {
        if self.disk.superblock().lease_ms < lease_ms {
            let version = self.disk.update_superblock(|sb| sb.lease_ms = lease_ms);
            self.promises.hold(Held::Leases, version);
        }
    }

    /// How long until this node, as a voter, may promise a newer epoch to `asker`, in nanoseconds (protocol L2).
    pub(super) fn lease_wait_ns(&self, asker: NodeId) -> u64 {
        let lease_ns = self.longest_lease_ns();
        let wait = lease_ns * (100 + DRIFT_PERCENT) / 100;
        if planted!(NoLeaseWait) {
            return 0;
        }
        if let Some(leader) = self.role.term() {
            if asker == self.env.me() {
                return 0;
            }
            let until = leader.ran_at.after(wait);
            return until.since(self.env.now());
        }
        let primary = self.seen.primary();
        let is_off = primary.is_some_and(|p| self.is_confirmed(p));
        if lease_ns == 0 || self.seen.term_is_over() || is_off || primary == Some(asker) {
            return 0;
        }
        self.seen.lease_left_ns(self.env.now(), wait)
    }

    /// Makes a batch of this node's own of a draft whose payload is in `buffer` already, and appends it.
    pub(super) fn append_own(&mut self, draft: &Draft, mut buffer: M::Buffer) {
        let leader = self.role.term().expect("only a Primary makes records");
        let tail = self.disk.log().tail();
        let sb = self.disk.superblock();
        let place = Place {
            uuid: sb.uuid,
            history: sb.history,
            epoch: leader.epoch,
            prev: tail.id,
            prev_blocks: tail.blocks,
            prev_checksum: tail.checksum,
            committed: self.disk.committed(),
        };
        let header = draft.write_header(&place, &mut buffer.bytes_mut()[..BLOCK_BYTES]);
        self.disk.append(&header, buffer);
    }

    /// Appends a control record. `false` if there is no memory or no room right now.
    pub(super) fn append_control(&mut self, kind: Kind, brings: Payload) -> bool {
        let blocks = u32::from(!matches!(brings, Payload::None));
        if !self.disk.log().has_room(1 + blocks, 1, 0) {
            return false;
        }
        let Some(mut buffer) = self.env.alloc(Purpose::Core, 1 + blocks) else {
            return false;
        };
        let payload = &mut buffer.bytes_mut()[BLOCK_BYTES..];
        match brings {
            Payload::None => {}
            Payload::Config(config) => batch::write_config(&config, payload),
            Payload::Volumes(volumes) => batch::write_volumes(&volumes, payload),
        }
        let mut draft = Draft::default();
        draft.push(kind, VolumeId(0), 0, blocks, payload);
        self.append_own(&draft, buffer);
        true
    }

    /// Begins a term: the epoch record is appended, the peers are fed, the lease is sought. `false` if that must be
    /// tried again.
    pub(super) fn begin_term(&mut self, epoch: Epoch, config: ClusterConfig) -> bool {
        self.close_batch();
        let tail = self.disk.log().tail().id;
        let continues = self.may_have_clients();
        let was_serving = self.serving();
        let term = Role::Primary(Term::new(epoch, continues, self.env.now()));
        let before = std::mem::replace(&mut self.role, term);
        if !self.append_control(Kind::Epoch, Payload::Config(Box::new(config))) {
            self.role = before;
            self.disk.apply_now();
            return false;
        }
        if !was_serving {
            self.disk.rebuild_overlay();
        }
        self.early_leads(tail);
        // What it brings is older than what this node writes from here on.
        self.resync_abandon();
        self.history_goes_on();
        self.ask_again_for_room();
        self.seen.set_outdated(false);
        self.seen.see_primary(self.env.me(), epoch);
        self.learn_lease(self.env.config().lease_ms);
        for index in 0..self.peers.len() {
            let report = self.peers[index].report();
            let granted = report.is_some_and(|r| r.granted == epoch);
            self.peers[index].new_term();
            let (node, conn) = (self.peers[index].node(), self.peers[index].conn());
            let Some(conn) = conn else { continue };
            if granted {
                self.start_feed(node);
            } else {
                let token = self.env.next_token();
                self.send(conn, Frame::Ask { token });
            }
        }
        self.heartbeat();
        true
    }

    /// The lease gets another length: the others are told at once. What they support already lasts as long as they were told before
    /// (protocol L1).
    pub(super) fn tell_lease(&mut self) {
        if self.role.is_primary() {
            self.learn_lease(self.env.config().lease_ms);
            self.heartbeat();
        }
    }

    /// Until when whoever answers a heartbeat of this moment supports the lease.
    fn lease_from_now(&self) -> Time {
        let lease_ns = self.env.config().lease_ns() * (100 - DRIFT_PERCENT) / 100;
        self.env.now().after(lease_ns)
    }

    fn heartbeat(&mut self) {
        let until = self.lease_from_now();
        let now = self.env.now();
        let Some(leader) = self.role.term_mut() else {
            return;
        };
        leader.heartbeat += 1;
        let number = leader.heartbeat;
        leader.sent[usize::try_from(number).expect("64 bits") % HEARTBEATS] = (number, until);
        leader.heartbeat_at = now.after(self.env.config().heartbeat_ns());
        self.repeat_heartbeat();
    }

    /// Sends the last heartbeat again, with what is committed now. Its time of sending stays the earlier one, which only
    /// makes the lease shorter.
    pub(super) fn repeat_heartbeat(&mut self) {
        for index in 0..self.peers.len() {
            if let Some(conn) = self.peers[index].conn() {
                self.heartbeat_to(conn);
            }
        }
        let (committed, settled) = (self.disk.committed(), self.settled_at());
        if let Some(term) = self.role.term_mut() {
            (term.committed_told, term.settled_told) = (committed, settled);
        }
    }

    /// Where the log has the newest config, if that is settled.
    fn settled_at(&self) -> RecordId {
        self.settled_config().map_or(RecordId::NONE, |c| c.at)
    }

    /// The last heartbeat, to one peer.
    pub(super) fn heartbeat_to(&mut self, conn: ConnId) {
        let Some(leader) = self.role.term() else {
            return;
        };
        let frame = Frame::Heartbeat {
            epoch: leader.epoch,
            number: leader.heartbeat,
            committed: self.disk.committed(),
            tail: self.disk.log().tail().id.seq,
            lease_ms: self.env.config().lease_ms,
            settled: self.settled_at(),
        };
        self.send(conn, frame);
    }

    pub(super) fn got_heartbeat_ack(
        &mut self,
        conn: ConnId,
        epoch: Epoch,
        number: u64,
        (applied, disks): (Seq, Disks),
    ) {
        let Some(leader) = self.role.term().filter(|l| l.epoch == epoch) else {
            return;
        };
        let (known, mut until) = leader.sent[usize::try_from(number).unwrap_or(0) % HEARTBEATS];
        if planted!(LeaseFromReceipt) {
            until = self.lease_from_now();
        }
        if let Some(peer) = self.peer_of(conn) {
            peer.says(applied, disks);
            if known == number && number != 0 {
                peer.supports(until);
            }
        }
    }

    pub(super) fn got_ack(&mut self, conn: ConnId, epoch: Epoch, seq: Seq) {
        if self.role.term().is_none_or(|l| l.epoch != epoch) {
            return;
        }
        let (tail, end) = (self.disk.log().tail(), self.disk.log().end_of(seq));
        if seq > tail.id.seq && !planted!(AckUnchecked) {
            self.breaks_protocol(conn, "it acknowledged a record that was never sent");
            return;
        }
        let now = self.env.now();
        if let Some(peer) = self.peer_of(conn) {
            peer.acknowledges(seq, end, tail, now);
        }
    }

    /// A peer promised a newer epoch: to somebody else, or to this node, which seeks one itself.
    pub(super) fn got_refused(
        &mut self,
        conn: ConnId,
        promised: Epoch,
        promised_to: Option<NodeId>,
    ) {
        let (now, me) = (self.env.now(), self.env.me());
        if self.role.term().is_none_or(|l| promised <= l.epoch) {
            return;
        }
        self.seen.see_epoch(promised);
        if let Some(peer) = self.peer_of(conn) {
            peer.refuses(promised, promised_to == Some(me), now);
        }
    }

    /// How far a voter's or member's journal is known to equal this one: this node's own, or a peer's. A witness has the
    /// record of the latest config that it confirmed, and counts with that alone (protocol M3).
    pub(super) fn acked_by(&self, incarnation: Incarnation) -> Seq {
        if incarnation == self.disk.superblock().incarnation {
            if planted!(CountOwnBeforeDurable) {
                return self.disk.log().tail().id.seq;
            }
            return self.disk.log().durable_id().seq;
        }
        if self.is_taken_for_stopped(incarnation) {
            return Seq(0);
        }
        let mut peers = self.peers.iter();
        let peer = peers.find(|p| p.incarnation() == Some(incarnation));
        peer.map_or(Seq(0), Peer::acked)
    }

    /// The newest record that a majority of a config's members have.
    pub(super) fn reached(&self, config: &ClusterConfig) -> Seq {
        let members = config.nodes.iter().filter(|n| n.member);
        let needed = majority(config.members()) - usize::from(planted!(CommitWithOneLess));
        let acked = reached_by(needed, members.map(|n| self.acked_by(n.incarnation)));
        acked.expect("a config has members")
    }

    /// Works out what is committed (protocol N4, M2, M3) and what follows from it.
    pub(super) fn pump_commit(&mut self) {
        let Some((leader, newest)) = self.role.term().zip(self.disk.log().config()) else {
            return;
        };
        let (serves, at) = (leader.committed, newest.at.seq);
        let pending = at > self.disk.committed();
        let carries_change = !pending || self.change_is_committed(newest);
        // While a change is pending, and until a restart would know that it is not, all rules have to be met.
        let mut rules = self.rules();
        if planted!(NewRuleTooEarly) {
            rules = &rules[rules.len().saturating_sub(1)..];
        }
        let reached = |c: &ConfigAt| self.reached(&c.config);
        let mut reached = rules.iter().map(reached).min().unwrap_or(Seq(0));
        if carries_change {
            reached = reached.max(at);
        } else if serves {
            // Nor does anything pass the change that one which is taken back restores (M5): it is committed by its own rules or
            // with that one.
            let first = self.disk.log().configs().iter().map(|c| c.at.seq);
            let first = first.filter(|seq| *seq > self.disk.committed()).min();
            reached = reached.min(Seq(first.unwrap_or(at).0 - 1));
        } else {
            if planted!(CommitByCounting) {
                self.disk.commit_to(reached);
            }
            return;
        }
        if !serves {
            self.env
                .info(format!("this node is Primary of epoch {}", leader.epoch));
            if let Some(leader) = self.role.term_mut() {
                leader.committed = true;
            }
        }
        if planted!(CommitWaitsForAll) {
            let connected = self.peers.iter().filter(|p| p.is_connected());
            reached = connected.map(|p| p.acked()).fold(reached, Seq::min);
        }
        if reached > self.disk.committed() {
            self.disk.commit_to(reached);
            let position = self.disk.log().tail_with(reached).position;
            // That a change of the membership is committed is news for who may have to go on without this node.
            let wait_ns = if pending { 0 } else { TELL_COMMIT_NS };
            let tell = self.env.now().after(wait_ns);
            if let Some(leader) = self.role.term_mut() {
                leader.committed_position = position;
                let at = leader.tell_commit_at.get_or_insert(tell);
                *at = tell.min(*at);
            }
        }
        let mut answer = self.disk.committed();
        if self.env.config().ack == AckPolicy::All {
            let newest = self.disk.log().config();
            let member = |i| newest.is_some_and(|c| c.config.is_member(i));
            // Who says that its disks take nothing is as good as away.
            let counts = |p: &&Peer| p.keeps_up() && p.incarnation().is_some_and(member);
            let acked = self.peers.iter().filter(counts).map(Peer::acked);
            answer = acked.fold(answer, Seq::min);
        }
        self.pump_committed(answer);
    }

    /// What the passing of time does to a term.
    pub(super) fn pump_leader(&mut self) {
        let (runs, now) = (self.lease_runs(), self.env.now());
        let Some(leader) = self.role.term_mut() else {
            return;
        };
        if runs {
            leader.ran_at = now;
        }
        let turned = leader.was_running != runs;
        if turned {
            (leader.was_running, leader.turned_at) = (runs, now);
        }
        let (is_due, is_served) = (leader.heartbeat_at <= now, leader.committed);
        let tells_commit = leader.tell_commit_at.take_if(|at| *at <= now).is_some();
        if turned && is_served && runs {
            self.env.info("the lease is valid: serving I/O".into());
        } else if turned && is_served {
            self.env.warn(format!(
                "the lease has expired: a majority cannot be reached, I/O waits{}",
                self.not_connected()
            ));
        }
        if is_due {
            self.heartbeat();
        }
        // Of two nodes alone the other one may only take over if it has heard that nothing is pending (protocol F3).
        let is_news = |l: &Term| {
            tells_commit && l.committed_told < self.disk.committed()
                || l.settled_told != self.settled_at()
        };
        if self.role.term().is_some_and(is_news) {
            // Not a new heartbeat: only few of those are remembered, and a slow peer answers late.
            self.repeat_heartbeat();
        }
        self.pump_demoting();
        self.pump_refused();
    }

    pub(super) fn leader_timeout(&self) -> Option<Time> {
        let leader = self.role.term()?;
        let until = self.lease_until();
        let lease = (leader.was_running && until.0 != u64::MAX).then_some(until);
        let demote = leader.demoting.as_ref().map(|d| d.deadline);
        [
            Some(leader.heartbeat_at),
            leader.tell_commit_at,
            lease,
            demote,
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Peers that promised a newer epoch: a majority of them means that this term is over; fewer are won back by a
    /// higher epoch of this node's own (protocol P5).
    fn pump_refused(&mut self) {
        let Some(leader) = self.role.term() else {
            return;
        };
        let refused = self
            .peers
            .iter()
            .filter_map(|p| p.incarnation().zip(p.refused()));
        let refused = refused.filter(|(_, r)| r.promised > leader.epoch);
        // One that is to join, or to return, takes nothing before it is won back, either.
        if !refused.clone().any(|(peer, _)| self.is_to_be_fed(peer)) {
            return;
        }
        // Who has promised this node a higher epoch is on its side.
        let others = refused.clone().filter(|(_, r)| !r.to_us);
        let lost = |c: &ConfigAt| {
            let voters = others.clone().filter(|(peer, _)| c.config.is_voter(*peer));
            voters.count() >= majority(c.config.voters())
        };
        if self.rules().iter().any(lost) {
            self.env
                .warn("a majority accepted a newer epoch from another node".into());
            self.step_down();
            return;
        }
        let grace_ns = 2 * self.env.config().heartbeat_ns();
        let stays = refused
            .clone()
            .any(|(_, r)| self.env.now().since(r.since) >= grace_ns);
        if stays && !self.ballots.is_candidate() && !self.demoting() {
            self.env.info(
                "a peer holds a newer epoch from a failed promotion: moving to a higher \
                     epoch"
                    .into(),
            );
            let deadline = self.env.now().after(10 * self.env.config().lease_ns());
            self.lead(None, deadline);
        }
    }
}
