//! One term of this node as Primary: heartbeats, the commit rule, and demotion.

use crate::config::AckPolicy;
use crate::disk::Disk;
use crate::env::Env;
use crate::memory::Memory;
use crate::meta::config::{ConfigAt, majority};
use crate::replica::common::acks::Acks;
use crate::replica::common::append::{Control, append_control};
use crate::replica::common::configs::Configs;
use crate::replica::common::fault::Fault;
use crate::replica::common::lease;
use crate::replica::common::peer::Peer;
use crate::replica::common::peers::Peers;
use crate::replica::common::role::TermView;
use crate::types::*;
use crate::wire::frame::Frame;

/// The number of recent heartbeats whose answers still extend the lease.
const HEARTBEATS: usize = 32;
/// The longest that the peers wait to learn that a client's write is committed. They need that only
/// for their stores. The next batch or heartbeat tells them sooner, unless the lease is very long.
pub(crate) const ANNOUNCE_COMMIT_NS: u64 = 500_000_000;

/// A demotion in progress (D1).
#[derive(Debug)]
struct Demotion {
    operators: Vec<AdminId>,
    /// The demote record, once it is appended.
    record: Option<Seq>,
    /// When to stop waiting for commits. `None` once a demotion without a record has done so.
    deadline: Option<Time>,
}

/// The reason why the current term cannot continue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TermEnd {
    /// The demote record is committed, and the peers have been notified.
    Demoted,
    /// The demotion is complete without a demote record, so the voters wait for the lease (L3).
    LeaseKept,
    /// The demotion timed out, or a majority has promised a newer epoch to another node.
    Lost,
    /// A minority keeps rejecting this epoch. This node must move to a higher one (T5).
    NeedsHigherEpoch,
}

/// The state of a Primary in one epoch.
#[derive(Debug, Default)]
pub(crate) struct Leader {
    term: TermView,
    /// The number of the last heartbeat.
    heartbeat: u64,
    next_heartbeat_at: Time,
    /// A ring of recent heartbeats: each one's number, and until when an answer to it supports the
    /// lease.
    sent: [(u64, Time); HEARTBEATS],
    /// Whether the lease was valid in the last turn, and since when that has been the case.
    had_lease: bool,
    lease_changed_at: Time,
    /// When the lease was last valid, or the start of the term.
    lease_valid_at: Time,
    /// Until when the voters supported the lease in the last turn. Only the timer and the view
    /// use this field. Every decision computes the lease anew.
    supported_until: Time,
    announce_commit_at: Option<Time>,
    /// The committed floor that the peers received last.
    announced_commit: Seq,
    /// The settled config that the peers received last; `NONE` while a change is pending.
    announced_config: RecordId,
    demotion: Option<Demotion>,
}

fn ring_index(heartbeat: u64) -> usize {
    usize::try_from(heartbeat % HEARTBEATS as u64).expect("below HEARTBEATS")
}

impl Leader {
    pub(crate) fn new(epoch: Epoch, is_continuation: bool, now: Time) -> Self {
        Self {
            term: TermView {
                epoch,
                is_continuation,
                began_at: now,
                ..TermView::default()
            },
            next_heartbeat_at: now,
            lease_changed_at: now,
            lease_valid_at: now,
            ..Self::default()
        }
    }

    pub(crate) fn view(&self) -> TermView {
        self.term
    }

    pub(crate) fn lease_valid_at(&self) -> Time {
        self.lease_valid_at
    }

    /// Replaces [`Self::tick`] before the [deadline](Self::deadline) of a term with a valid lease.
    pub(crate) fn note_valid_lease(&mut self, now: Time) {
        self.lease_valid_at = now;
    }

    pub(crate) fn supported_until(&self) -> Time {
        self.supported_until
    }

    pub(crate) fn note_support(&mut self, until: Time) {
        self.supported_until = until;
    }

    /// When the lease last became valid or expired.
    pub(crate) fn lease_changed_at(&self) -> Time {
        self.lease_changed_at
    }

    /// The end of the lease that the newest heartbeat asks for.
    pub(crate) fn asked_until(&self) -> Time {
        self.sent[ring_index(self.heartbeat)].1
    }

    /// Sends a new heartbeat to all peers.
    pub(crate) fn send_heartbeat<M: Memory>(
        &mut self,
        env: &mut Env<M>,
        disk: &Disk<M>,
        peers: &mut Peers,
    ) {
        let (now, config) = (env.now(), env.config());
        self.heartbeat += 1;
        self.sent[ring_index(self.heartbeat)] =
            (self.heartbeat, now.after(lease::support_ns(config)));
        self.next_heartbeat_at = now.after(lease::renewal_ns(config));
        self.repeat_heartbeat(env, disk, peers);
    }

    /// Resends the last heartbeat with the current committed floor. It keeps its earlier send time,
    /// which can only shorten the lease.
    pub(crate) fn repeat_heartbeat<M: Memory>(
        &mut self,
        env: &mut Env<M>,
        disk: &Disk<M>,
        peers: &mut Peers,
    ) {
        let frame = self.heartbeat_frame(env, disk);
        peers.broadcast(env, &frame);
        (self.announced_commit, self.announced_config) =
            (disk.committed(), Configs::of(disk).settled_record());
        self.announce_commit_at = None;
    }

    /// The last heartbeat, with the current committed floor.
    pub(crate) fn heartbeat_frame<M: Memory>(&self, env: &Env<M>, disk: &Disk<M>) -> Frame {
        Frame::Heartbeat {
            epoch: self.term.epoch,
            number: self.heartbeat,
            committed: disk.committed(),
            tail: disk.log().tail().id.seq,
            lease_ms: env.config().lease_ms,
            settled: Configs::of(disk).settled_record(),
        }
    }

    /// Notes that a batch has carried the committed floor to a peer.
    pub(crate) fn on_commit_announced(&mut self, committed: Seq) {
        self.announced_commit = committed;
    }

    /// Extends a peer's support of the lease, counted from the time when heartbeat `number` was
    /// sent (L1).
    pub(crate) fn on_heartbeat_ack<M: Memory>(&self, env: &Env<M>, peer: &mut Peer, number: u64) {
        let (remembered, mut until) = self.sent[ring_index(number)];
        if planted!(LeaseFromReceipt) {
            until = env.now().after(lease::support_ns(env.config()));
        }
        if remembered == number && number != 0 {
            peer.extend_support(until);
        }
    }

    /// Handles a peer's acknowledgement of the log through `seq` (N3).
    pub(crate) fn on_ack<M: Memory>(
        &self,
        now: Time,
        disk: &Disk<M>,
        peers: &mut Peers,
        conn: ConnId,
        epoch: Epoch,
        seq: Seq,
    ) -> Result<(), Fault> {
        if epoch != self.term.epoch {
            return Ok(());
        }
        let tail = disk.log().tail();
        if seq > tail.id.seq && !planted!(AckUnchecked) {
            return Err(Fault::protocol(
                conn,
                "it acknowledged a record that was never sent",
            ));
        }
        if let Some(peer) = peers.on_mut(conn) {
            peer.on_ack(seq, disk.log().end_of(seq), tail, now);
        }
        Ok(())
    }

    /// Advances the committed floor (N4, M2, M3). Returns the last record whose client may be
    /// answered, or `None` until the epoch record is committed.
    pub(crate) fn advance_commit<M: Memory>(
        &mut self,
        env: &mut Env<M>,
        disk: &mut Disk<M>,
        peers: &Peers,
    ) -> Option<Seq> {
        if self.term.is_established && disk.committed() == disk.log().tail().id.seq {
            return Some(answerable(env.config().ack, disk, peers));
        }
        let (configs, acks, committed) =
            (Configs::of(disk), Acks::of(disk, peers), disk.committed());
        let newest = configs.newest()?;
        let is_pending = newest.at.seq > committed;
        let mut in_force = configs.in_force();
        if planted!(NewRuleTooEarly) {
            in_force = &in_force[in_force.len().saturating_sub(1)..];
        }
        let on_majorities = in_force.iter().map(|c| acks.on_majority(&c.config));
        let mut reached = on_majorities.min().unwrap_or(Seq(0));
        if !is_pending || acks.commit_config(newest) {
            reached = reached.max(newest.at.seq);
        } else if self.term.is_established {
            // Commits stop before the first pending config. If a revert follows it (M5), the two
            // commit together.
            let pending = configs
                .all()
                .iter()
                .map(|c| c.at.seq)
                .filter(|seq| *seq > committed);
            reached = reached.min(Seq(pending.min().unwrap_or(newest.at.seq).0 - 1));
        } else {
            if planted!(CommitByCounting) {
                disk.commit_to(reached);
            }
            return None;
        }
        if !std::mem::replace(&mut self.term.is_established, true) {
            env.info(format!("this node is Primary of epoch {}", self.term.epoch));
        }
        if planted!(CommitWaitsForAll) {
            let connected = peers.iter().filter(|p| p.is_connected());
            reached = connected.map(Peer::acked).fold(reached, Seq::min);
        }
        if reached > committed {
            disk.commit_to(reached);
            self.term.committed_position = disk.log().tail_with(reached).position;
            // Other records are announced at once. A peer may need a new membership to take over,
            // and an operator waits for a bookmark or a volume.
            let may_wait = !is_pending && disk.log().are_client_records(committed, reached);
            let at = env.now().after(u64::from(may_wait) * ANNOUNCE_COMMIT_NS);
            self.announce_commit_at = Some(self.announce_commit_at.map_or(at, |old| old.min(at)));
        }
        Some(answerable(env.config().ack, disk, peers))
    }

    /// Runs the timers of the term: the lease, heartbeats and announcements.
    pub(crate) fn tick<M: Memory>(
        &mut self,
        env: &mut Env<M>,
        disk: &Disk<M>,
        peers: &mut Peers,
        has_lease: bool,
    ) {
        let now = env.now();
        if has_lease {
            self.lease_valid_at = now;
        }
        if std::mem::replace(&mut self.had_lease, has_lease) != has_lease {
            self.lease_changed_at = now;
            if self.term.is_established && has_lease {
                env.info("the lease is valid: serving I/O");
            } else if self.term.is_established {
                env.warn(format!(
                    "the lease has expired: a majority cannot be reached, I/O waits{}",
                    peers.disconnected_suffix(env)
                ));
            }
        }
        let is_commit_due = self.announce_commit_at.take_if(|at| *at <= now).is_some();
        if self.next_heartbeat_at <= now {
            self.send_heartbeat(env, disk, peers);
        }
        // With two data nodes, the other one may take over only if it has received the settled
        // config (F3).
        let has_news = is_commit_due && self.announced_commit < disk.committed()
            || self.announced_config != Configs::of(disk).settled_record();
        if has_news {
            // A new heartbeat would push an older one out of the ring before a slow peer has
            // answered it.
            self.repeat_heartbeat(env, disk, peers);
        }
    }

    /// Starts a demotion, or adds an operator to the running one. Returns whether it has just
    /// started.
    pub(crate) fn demote<M: Memory>(&mut self, env: &Env<M>, operator: Option<AdminId>) -> bool {
        let demotion = self.demotion.get_or_insert_with(|| Demotion {
            operators: Vec::new(),
            record: None,
            deadline: Some(env.now().after(env.config().lease_ns())),
        });
        demotion.operators.extend(operator);
        !std::mem::replace(&mut self.term.is_demoting, true)
    }

    /// Advances a demotion: commits the pending records, then a demote record. Without a majority
    /// the term ends after one lease, without that record. With `keeps_lease` it appends none.
    pub(crate) fn poll_demotion<M: Memory>(
        &mut self,
        env: &mut Env<M>,
        disk: &mut Disk<M>,
        peers: &mut Peers,
        keeps_lease: bool,
    ) -> Option<TermEnd> {
        let demotion = self.demotion.as_mut()?;
        let (epoch, committed) = (self.term.epoch, disk.committed());
        let is_late = demotion.deadline.is_none_or(|at| env.now() >= at);
        let is_committed = committed == disk.log().tail().id.seq;
        if keeps_lease && demotion.record.is_none() && (is_committed || is_late) {
            demotion.deadline = None;
            // No later frame would let the peers apply the last writes.
            if self.announced_commit < committed {
                self.repeat_heartbeat(env, disk, peers);
            }
            return Some(TermEnd::LeaseKept);
        }
        if is_late {
            return Some(TermEnd::Lost);
        }
        match demotion.record {
            Some(seq) if seq <= committed => {
                peers.broadcast(env, &Frame::Demoted { epoch, committed });
                return Some(TermEnd::Demoted);
            }
            None if is_committed => {
                demotion.record =
                    append_control(env, disk, epoch, Control::Demote).map(|id| id.seq);
            }
            _ => {}
        }
        None
    }

    /// Decides how to react to peers that have promised a newer epoch (T5).
    pub(crate) fn check_refusals<M: Memory>(
        &self,
        env: &mut Env<M>,
        configs: Configs<'_>,
        peers: &Peers,
    ) -> Option<TermEnd> {
        peers.iter().find_map(Peer::refusal)?;
        let refusals = peers
            .iter()
            .filter_map(|p| p.incarnation().zip(p.refusal()));
        let refusals = refusals.filter(|(_, r)| r.promised > self.term.epoch);
        // A joining node matters too, because it accepts no records until the epoch is raised.
        if !refusals.clone().any(|(peer, _)| configs.is_fed(peer)) {
            return None;
        }
        let opponents = refusals.clone().filter(|(_, r)| !r.is_to_this_node);
        let is_lost = |c: &ConfigAt| {
            let voters = opponents
                .clone()
                .filter(|(peer, _)| c.config.is_voter(*peer));
            voters.count() >= majority(c.config.voters())
        };
        if configs.in_force().iter().any(is_lost) {
            env.warn("a majority accepted a newer epoch from another node");
            return Some(TermEnd::Lost);
        }
        let grace_ns = 2 * env.config().heartbeat_ns();
        let persists = refusals
            .clone()
            .any(|(_, r)| env.now().since(r.since) >= grace_ns);
        (persists && !self.term.is_demoting).then_some(TermEnd::NeedsHigherEpoch)
    }

    /// Ends the term. Returns the operators who wait for its demotion.
    pub(crate) fn into_operators(self) -> Vec<AdminId> {
        self.demotion.map(|d| d.operators).unwrap_or_default()
    }

    #[inline]
    pub(crate) fn deadline(&self, exempt_until: Time) -> Time {
        let lease_expiry = self.supported_until.max(exempt_until);
        let lease = (self.had_lease && lease_expiry.0 != u64::MAX).then_some(lease_expiry);
        let demotion = self.demotion.as_ref().and_then(|d| d.deadline);
        let optional = earliest([self.announce_commit_at, lease, demotion]);
        optional.map_or(self.next_heartbeat_at, |at| at.min(self.next_heartbeat_at))
    }
}

/// The last record whose client may be answered (N5). `ack = "all"` also waits for every member
/// that keeps up, but not for one whose disks hang or are full.
fn answerable<M: Memory>(policy: AckPolicy, disk: &Disk<M>, peers: &Peers) -> Seq {
    if policy == AckPolicy::Majority {
        return disk.committed();
    }
    let is_member = |i| disk.log().config().is_some_and(|c| c.config.is_member(i));
    let awaited = peers
        .iter()
        .filter(|p| p.keeps_up() && p.incarnation().is_some_and(is_member));
    awaited.map(Peer::acked).fold(disk.committed(), Seq::min)
}

#[cfg(test)]
mod tests;
