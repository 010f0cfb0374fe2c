//! Checks the reservations for a restart (R1 to R6), from frames, superblocks and replies.
//!
//! Each voter must keep a reservation that it has confirmed, and no other node may become Primary
//! while the holder's host relies on one.

use replicator::io::AdminCommand;
use replicator::meta::config::{ClusterConfig, majority};
use replicator::meta::fences::FenceMark;
use replicator::types::*;
use replicator::wire::frame::{Frame, Report, ReservationNote, ReservationStep};

use super::fences::durable_mark;
use super::log::LogChecker;
use crate::model::clock::MS;
use crate::model::node::Node;

/// A reservation as one voter has received it.
#[derive(Clone, Copy, Debug)]
struct Kept {
    holder: usize,
    /// The epoch and the serial number of the request.
    id: (u64, u64),
    duration_ms: u32,
    /// The earliest virtual time at which the voter may regard the reservation as over.
    until: u64,
    /// The voter's boot, and its durable fence mark for the holder, at the receipt.
    boot: u64,
    mark: FenceMark,
}

#[derive(Clone, Copy, Default)]
struct Voter {
    /// The newest request that the voter has received.
    received: Option<Kept>,
    /// The newest request that the voter has confirmed.
    confirmed: Option<Kept>,
    /// The longest lease in a heartbeat that the voter has received.
    lease_ms: u32,
}

/// A reservation that was reported as granted, and that no operator has overridden since.
struct Grant {
    holder: usize,
    voters: Vec<Incarnation>,
    /// The virtual time until which the holder's host relies on the reservation.
    until: u64,
    /// The holder's durable fence mark at the grant.
    mark: FenceMark,
    is_released: bool,
}

/// The reservations of one history.
pub(crate) struct Reservations {
    voters: Vec<Voter>,
    grant: Option<Grant>,
}

fn note_of(frame: &Frame) -> Option<ReservationNote> {
    match frame {
        Frame::Fence(fence) => fence.reservation,
        _ => None,
    }
}

/// Returns the virtual time that a voter must wait for `ms` milliseconds. Half of the drift bound
/// covers its clock against virtual time.
fn wait_ns(ms: u32) -> u64 {
    u64::from(ms) * MS * 1005 / 1000
}

/// Returns the length of the reservation of `holder` in a node's superblock, if it has one.
fn stored_ms(node: &Node, holder: usize) -> Option<u32> {
    let stored = node.superblock()?.reservation?;
    let is_of_holder = stored.is_of(&node.config.nodes[holder]);
    is_of_holder.then_some(stored.duration_ms)
}

fn voters_of(config: &ClusterConfig) -> Vec<Incarnation> {
    let voters = config.nodes.iter().filter(|n| n.voter);
    let mut voters: Vec<_> = voters.map(|n| n.incarnation).collect();
    voters.sort_unstable_by_key(|incarnation| incarnation.0);
    voters
}

/// Returns whether a node may have lost a reservation with its disks or its identity.
fn may_forget(node: &Node, log: &LogChecker) -> bool {
    log.excuses(node) || node.forced || node.damage.wiped || node.resync.invalidating
}

impl Reservations {
    pub(super) fn new(nodes: usize) -> Self {
        Self {
            voters: vec![Voter::default(); nodes],
            grant: None,
        }
    }

    /// Returns the checker of a forked history, in which no earlier reservation counts.
    pub(super) fn fork(&self) -> Self {
        Self::new(self.voters.len())
    }

    pub(super) fn forget(&mut self, node: usize) {
        self.voters[node].confirmed = None;
    }

    /// Records a confirmed stop, which overrides a reservation (R4) and may replace a vote.
    pub(crate) fn on_command(&mut self, node: usize, command: AdminCommand) {
        if let AdminCommand::ConfirmStopped { peer } = command {
            let confirmed = &mut self.voters[node].confirmed;
            confirmed.take_if(|kept| kept.holder == usize::from(peer.0));
            self.grant = None;
        }
    }

    /// Records a frame from node `from` that is passed to the core of `receiver`.
    pub(crate) fn on_receive(&mut self, receiver: &Node, from: usize, frame: &Frame, now: u64) {
        let voter = &mut self.voters[receiver.index];
        if let Frame::Heartbeat { lease_ms, .. } = frame {
            voter.lease_ms = voter.lease_ms.max(*lease_ms);
        }
        let Some(note) = note_of(frame) else { return };
        let id = (note.epoch.0, note.serial);
        let is_known = |kept: Kept| (kept.holder, kept.id) == (from, id);
        if note.step == ReservationStep::Request && !voter.received.is_some_and(is_known) {
            voter.received = Some(Kept {
                holder: from,
                id,
                duration_ms: note.duration_ms,
                until: now + wait_ns(note.duration_ms),
                boot: receiver.boot,
                mark: durable_mark(receiver, from),
            });
        } else if note.step == ReservationStep::Release {
            let lease_ms = receiver.superblock().map_or(0, |s| s.lease_ms);
            for kept in voter.received.iter_mut().chain(&mut voter.confirmed) {
                // A voter that has restarted no longer has the id.
                if kept.holder == from && (kept.id <= id || kept.boot != receiver.boot) {
                    kept.until = kept.until.min(now + wait_ns(lease_ms));
                }
            }
        }
    }

    /// Checks a frame that `sender` sends to node `to`. Clocks must be within their bound.
    pub(crate) fn on_send(
        &mut self,
        sender: &Node,
        to: usize,
        frame: &Frame,
        now: u64,
        log: &LogChecker,
    ) {
        if log.excuses(sender) || sender.forced {
            return;
        }
        let node = sender.index;
        match frame {
            Frame::Report(report) => {
                self.check_promise(sender, to, report.granted, now, log);
                self.check_wait(sender, report);
            }
            Frame::Promise { epoch, .. } => self.check_promise(sender, node, *epoch, now, log),
            Frame::Fence(fence) => self.check_promise(sender, node, fence.epoch, now, log),
            _ => {}
        }
        let voter = &mut self.voters[node];
        if let Some(note) = note_of(frame).filter(|n| n.step == ReservationStep::Stored)
            && let Some(kept) = voter.received
            && (kept.holder, kept.id) == (to, (note.epoch.0, note.serial))
        {
            let stored = stored_ms(sender, to);
            assert!(
                stored >= Some(kept.duration_ms),
                "R2: node {node} confirms a reservation of {} ms, but its superblock has {stored:?}",
                kept.duration_ms
            );
            let earlier = voter.confirmed.filter(|earlier| earlier.holder == to);
            let until = kept.until.max(earlier.map_or(0, |earlier| earlier.until));
            voter.confirmed = Some(Kept { until, ..kept });
        }
    }

    /// Checks that a voter keeps no reservation of another node when it promises an epoch (R3).
    fn check_promise(&self, voter: &Node, to: usize, epoch: Epoch, now: u64, log: &LogChecker) {
        let Some(kept) = self.voters[voter.index].confirmed else {
            return;
        };
        let Kept { holder, until, .. } = kept;
        assert!(
            epoch.0 <= kept.id.0
                || to == holder
                || now >= until
                || durable_mark(voter, holder) > kept.mark
                || log.has_term_of_other(holder, kept.id.0),
            "R3: node {} promises epoch {epoch} to {to}, {} ns before the reservation of node {holder} is over",
            voter.index,
            until - now
        );
    }

    /// Checks that the reservation of a fenced node delays a promise by one lease at most (R4).
    fn check_wait(&self, sender: &Node, report: &Report) {
        let voter = self.voters[sender.index];
        let Some(Kept { holder, .. }) = voter.confirmed else {
            return;
        };
        let durable_ms = sender.superblock().map_or(0, |s| s.lease_ms);
        let lease_ms = durable_ms.max(voter.lease_ms).max(sender.config.lease_ms);
        assert!(
            !report
                .fences
                .of(sender.numbering.number(holder))
                .is_fenced()
                || stored_ms(sender, holder).is_none()
                || voter.received.is_some_and(|kept| kept.holder != holder)
                || report.lease_wait_ms <= lease_ms + lease_ms / 50,
            "R4: node {} makes a candidate wait {} ms for the reservation of the fenced node {holder}",
            sender.index,
            report.lease_wait_ms
        );
    }

    /// Checks a reservation of `duration_ms` that is reported as granted until `until`, on the
    /// holder's clock (R1).
    pub(crate) fn on_grant(
        &mut self,
        holder: &Node,
        (duration_ms, until): (u32, Time),
        nodes: &[Node],
        log: &LogChecker,
    ) {
        let configs = log.configs_in_force(holder.index, holder.committed);
        let Some(config) = configs.first().filter(|_| !log.is_unrecoverable()) else {
            return;
        };
        let mark = durable_mark(holder, holder.index);
        let keeps = |n: &&Node| {
            stored_ms(n, holder.index) >= Some(duration_ms)
                || may_forget(n, log)
                // The voter's answer was under way while it learned of a fence, or its time ran out.
                || self.voters[n.index].confirmed.is_some_and(|kept| {
                    kept.holder == holder.index && durable_mark(n, holder.index) > kept.mark
                })
        };
        let is_voter = |n: &&Node| config.is_voter(log.incarnation(n.index));
        // A voter may have answered before its disks were wiped.
        let wiped = config.voters() - nodes.iter().filter(is_voter).count();
        let count = nodes.iter().filter(is_voter).filter(keeps).count();
        assert!(
            count + wiped >= majority(config.voters()),
            "R1: node {} reports a reservation as granted, which only {count} voters have",
            holder.index
        );
        self.grant = Some(Grant {
            holder: holder.index,
            voters: voters_of(config),
            until: holder.clock.global(until),
            mark,
            is_released: false,
        });
    }

    /// Records that a node releases its reservation. Its host relies on it for one more lease (R7).
    pub(crate) fn on_release(&mut self, node: &Node, now: u64) {
        let lease_ms = self.voters.iter().map(|v| v.lease_ms).filter(|ms| *ms > 0);
        let lease_ns = u64::from(lease_ms.min().unwrap_or(0).min(node.config.lease_ms)) * MS;
        if let Some(grant) = self.grant.as_mut().filter(|g| g.holder == node.index) {
            (grant.until, grant.is_released) = (grant.until.min(now + lease_ns), true);
        }
    }

    /// Returns the reservation that the holder's host may rely on at `now`.
    fn in_force(&self, nodes: &[Node], now: u64, log: &LogChecker) -> Option<&Grant> {
        self.grant.as_ref().filter(|grant| {
            let is_fenced = |n: &Node| durable_mark(n, grant.holder) > grant.mark;
            now < grant.until && !nodes.iter().any(|n| may_forget(n, log) || is_fenced(n))
        })
    }

    /// Checks that no reservation of another node is in force when a node serves a new epoch.
    pub(crate) fn check_new_primary(
        &self,
        node: usize,
        nodes: &[Node],
        now: u64,
        log: &LogChecker,
    ) {
        if let Some(Grant { holder, until, .. }) = self.in_force(nodes, now, log) {
            assert!(
                node == *holder,
                "R3: node {node} becomes Primary {} ns before the reservation of node {holder} is over",
                until - now
            );
        }
    }

    /// Checks that the holder's newest config has the voters that granted its reservation (R6).
    pub(crate) fn check_voters(&self, node: &Node, nodes: &[Node], now: u64, log: &LogChecker) {
        let grant = self.in_force(nodes, now, log);
        if let Some(grant) = grant.filter(|g| g.holder == node.index && !g.is_released)
            && let Some(config) = log.configs_in_force(node.index, node.committed).last()
        {
            assert!(
                voters_of(config) == grant.voters,
                "R6: node {} changes the voters while its reservation lasts",
                node.index
            );
        }
    }
}
