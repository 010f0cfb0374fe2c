//! Write leases (W1 to W11): who may take one, whose claim is served, and when a lease ends.
//!
//! Every change first goes into a pending copy of the table. No write is admitted while there is
//! one, so its record precedes all writes that depend on the change. `writers` connects this state
//! with the requests.

use std::collections::VecDeque;

use crate::disk::Disk;
use crate::env::Env;
use crate::io::{AdminError, AdminResult};
use crate::journal::log::epoch_of;
use crate::memory::Memory;
use crate::meta::fences::FenceMarks;
use crate::meta::write_leases::{LeaseState, WriteLease, WriteLeases};
use crate::replica::common::local::volume_name;
use crate::types::*;
use crate::write_lease::*;

/// A disconnected owner keeps other hosts out for this many leases of the Primary (W2).
const ABSENCE_LEASES: u64 = 3;

/// How long a disconnected owner delays the first write of a plain client (W5). A device that still
/// works needs less than a second to reconnect.
const OWNER_WAIT_NS: u64 = 3_000_000_000;

/// How far this node can serve a claim.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Service {
    /// The node knows of no working Primary.
    None,
    /// The node's history has a Primary, but this node does not serve.
    Elsewhere,
    /// The node is Primary with open exports and a valid lease, in a term that began at this time.
    Primary(Time),
}

/// The terms on which a lease is requested.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Taking {
    /// Only if no other host uses the volume.
    IfFree,
    /// Even from another host.
    Over,
    /// Even from another host or an unfinished rewind, and to keep all other clients out (U10).
    ForRewind,
}

/// The state of one volume that is not in the log.
#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    /// The owner's connection. A volume has at most one (W4).
    writer: Option<WriterId>,
    /// Whether the current term has accepted a claim.
    was_served: bool,
    /// When the owner last took the lease or lost its connection.
    seen_at: Time,
}

/// An operator who waits for a change to be committed.
#[derive(Debug)]
struct Waiter {
    operator: AdminId,
    deadline: Time,
    /// `None` until the change has a record.
    record: Option<Seq>,
}

#[derive(Debug)]
pub(crate) struct Leases {
    usage: [Usage; VOLUMES_MAX],
    /// The table for the next record.
    pending: Option<WriteLeases>,
    waiters: Vec<Waiter>,
    events: VecDeque<WriterEvent>,
    last_writer: u64,
    /// Whether a writer was closed whose parked writes may not be dropped yet.
    has_closed_writer: bool,
    /// The fence marks at the last search for void leases. `None` if a search is due anyway.
    checked_marks: Option<FenceMarks>,
    /// Whether this Primary has committed the end of the void leases that it inherited.
    has_opened: bool,
    /// The epoch record of this node's latest term.
    epoch_record: RecordId,
}

fn owner_of<M: Memory>(env: &Env<M>, lease: WriteLease) -> Option<NodeId> {
    env.nodes().find(|node| lease.is_owned_by(&env.name(*node)))
}

fn committed_table<M: Memory>(disk: &Disk<M>) -> &WriteLeases {
    let log = disk.log();
    // The last table at or before the applied floor is committed too.
    let floor = disk.committed().max(log.applied_id().seq);
    log.write_leases_at(floor)
        .expect("the log keeps the table at the applied floor")
}

impl Leases {
    pub(super) fn new(requests_max: usize) -> Self {
        Self {
            usage: [Usage::default(); VOLUMES_MAX],
            pending: None,
            waiters: Vec::new(),
            events: VecDeque::with_capacity(requests_max + VOLUMES_MAX),
            last_writer: 0,
            has_closed_writer: false,
            checked_marks: None,
            has_opened: false,
            epoch_record: RecordId::NONE,
        }
    }

    fn usage(&self, volume: VolumeId) -> Usage {
        let usage = self.usage.get(usize::from(volume.0));
        usage.copied().unwrap_or_default()
    }

    /// The table with all changes, committed or not.
    fn newest<'a, M: Memory>(&'a self, disk: &'a Disk<M>) -> &'a WriteLeases {
        self.pending
            .as_ref()
            .unwrap_or(&disk.log().write_leases().leases)
    }

    fn edit<M: Memory>(&mut self, disk: &Disk<M>) -> &mut WriteLeases {
        self.pending
            .get_or_insert_with(|| disk.log().write_leases().leases)
    }

    /// The table that must be appended before the next write.
    pub(super) fn pending(&self) -> Option<&WriteLeases> {
        self.pending.as_ref()
    }

    pub(super) fn on_appended(&mut self, record: Seq) {
        self.pending = None;
        for waiter in &mut self.waiters {
            waiter.record.get_or_insert(record);
        }
    }

    /// Whether every change is committed.
    pub(super) fn is_settled<M: Memory>(&self, disk: &Disk<M>) -> bool {
        self.pending.is_none() && disk.log().write_leases().at <= disk.committed()
    }

    /// Whether a Primary may open its exports, as far as write leases are concerned (W6).
    pub(crate) fn has_opened(&self) -> bool {
        self.has_opened
    }

    /// Whether a rewind holds the volume, at the committed floor or after the newest change.
    pub(crate) fn is_rewinding<M: Memory>(&self, disk: &Disk<M>, volume: VolumeId) -> bool {
        let tables = [committed_table(disk), self.newest(disk)];
        tables.iter().any(|table| table.get(volume).is_rewinding())
    }

    /// Grants this node the lease of a volume (W2). The caller then calls [`Self::await_commit`].
    pub(super) fn take<M: Memory>(
        &mut self,
        env: &mut Env<M>,
        disk: &Disk<M>,
        service: Service,
        volume: VolumeId,
        taking: Taking,
    ) -> Result<Claim, TakeRefusal> {
        let (me, now) = (env.me(), env.now());
        let Service::Primary(serves_since) = service else {
            return Err(TakeRefusal::NotServing);
        };
        if taking != Taking::ForRewind && self.is_rewinding(disk, volume) {
            return Err(TakeRefusal::Rewinding);
        }
        if super::accessible_bytes(disk, volume) == 0 {
            return Err(TakeRefusal::NoVolume);
        }
        self.end_void(env, disk);
        let (mut table, usage) = (*self.newest(disk), self.usage(volume));
        let former = table.get(volume);
        let (owner, is_connected) = (owner_of(env, former), usage.writer.is_some());
        // The owner may have been connected to the last Primary until this term began.
        let absent_since = usage.seen_at.max(serves_since);
        let free_at = absent_since.after(ABSENCE_LEASES * env.config().lease_ns());
        let is_in_use = is_connected || now < free_at && !planted!(HeldLeaseTaken);
        if former.is_live() && owner != Some(me) && is_in_use && taking == Taking::IfFree {
            return Err(TakeRefusal::Owned {
                owner,
                is_connected,
                free_at,
            });
        }
        let (history, name) = (disk.superblock().history, env.name(me));
        let claim = table
            .grant(volume, history, (&name, disk.fences().of(me)), env.random())
            .ok_or(TakeRefusal::Exhausted)?;
        if taking == Taking::ForRewind {
            table.set_state(volume, LeaseState::Rewinding);
        }
        self.end(env, disk, volume, "the volume is attached anew");
        self.pending = Some(table);
        self.usage[usize::from(volume.0)].seen_at = now;
        env.info(format!(
            "this node takes write lease {} of volume {}",
            claim.number,
            volume_name(disk, volume)
        ));
        Ok(claim)
    }

    /// Ends the lease of `claim`, if it still lasts. The caller then calls [`Self::await_commit`].
    pub(super) fn release<M: Memory>(&mut self, env: &mut Env<M>, disk: &Disk<M>, claim: Claim) {
        if claim.history == disk.superblock().history
            && let Some(volume) = self.newest(disk).volume_of(claim)
        {
            self.end(env, disk, volume, "its owner released it");
        }
    }

    /// Ends the lease that `writer` serves, unless a rewind has it (W9).
    pub(super) fn release_by_writer<M: Memory>(
        &mut self,
        env: &mut Env<M>,
        disk: &Disk<M>,
        writer: WriterId,
    ) {
        let mut slots = (0..).map(VolumeId).zip(self.usage);
        if let Some((volume, _)) = slots.find(|(_, usage)| usage.writer == Some(writer))
            && !self.is_rewinding(disk, volume)
        {
            self.end(env, disk, volume, "its device was disconnected");
        }
    }

    /// The claim of the volume's lease, committed or not.
    pub(super) fn claim_of<M: Memory>(&self, disk: &Disk<M>, volume: VolumeId) -> Option<Claim> {
        let lease = self.newest(disk).get(volume);
        lease
            .is_live()
            .then(|| lease.claim(disk.superblock().history))
    }

    /// Answers `operator` once all changes so far are committed.
    pub(super) fn await_commit<M: Memory>(
        &mut self,
        disk: &Disk<M>,
        operator: AdminId,
        deadline: Time,
    ) {
        let is_appended = self.pending.is_none();
        self.waiters.push(Waiter {
            operator,
            deadline,
            record: is_appended.then(|| disk.log().write_leases().at),
        });
    }

    /// Ends a volume's lease, if it has one, and closes the owner's connection.
    pub(super) fn end<M: Memory>(
        &mut self,
        env: &mut Env<M>,
        disk: &Disk<M>,
        volume: VolumeId,
        reason: &str,
    ) {
        let lease = self.newest(disk).get(volume);
        if !lease.is_live() {
            return;
        }
        self.edit(disk).set_state(volume, LeaseState::Ended);
        self.evict(env.now(), volume);
        env.info(format!(
            "write lease {} of volume {} ends: {reason}",
            lease.number,
            volume_name(disk, volume)
        ));
    }

    /// Ends the void leases (W6).
    fn end_void<M: Memory>(&mut self, env: &mut Env<M>, disk: &Disk<M>) {
        let (table, history) = (*self.newest(disk), disk.superblock().history);
        for (volume, lease) in table.iter() {
            let is_fenced = |owner| lease.is_fenced_by(disk.fences().of(owner));
            let reason = if lease.is_rewinding() && !planted!(FenceEndsRewind) {
                // The volume is half rewound, whatever has become of the owner.
                continue;
            } else if !table.is_of(history) && !planted!(OtherHistoryServed) {
                "a node was promoted by force"
            } else if owner_of(env, lease).is_some_and(is_fenced) && !planted!(FenceKeepsLease) {
                "its owner was fenced"
            } else if lease.state == LeaseState::Provisional {
                "its early start was not completed"
            } else {
                continue;
            };
            self.end(env, disk, volume, reason);
        }
        self.checked_marks = Some(*disk.fences());
    }

    /// Whether the owner of the volume's lease is connected, or may be about to connect (W5).
    pub(crate) fn expects_owner<M: Memory>(
        &self,
        disk: &Disk<M>,
        (now, term_began_at): (Time, Time),
        volume: VolumeId,
    ) -> bool {
        let usage = self.usage(volume);
        let absent_since = usage.seen_at.max(term_began_at);
        self.newest(disk).get(volume).is_live()
            && (usage.writer.is_some() || now < absent_since.after(OWNER_WAIT_NS))
    }

    /// Ends the lease of an owner that may be disconnected, because a client without a claim writes
    /// (W5).
    pub(super) fn on_plain_write<M: Memory>(
        &mut self,
        env: &mut Env<M>,
        disk: &Disk<M>,
        volume: VolumeId,
    ) {
        let lease = self.newest(disk).get(volume);
        if !lease.is_live() || lease.is_rewinding() || planted!(PlainWriteKeepsLease) {
            return;
        }
        let reason = if self.usage(volume).writer.is_none() {
            "another client writes while its owner is disconnected"
        } else if !lease.is_owned_by(&env.name(env.me())) {
            // That host may have given its connection up long before this node finds out.
            "another client writes, and its owner is on another host"
        } else {
            return;
        };
        self.end(env, disk, volume, reason);
    }

    /// Decides whether a connection with `claim` may use a volume (W3).
    pub(crate) fn check<M: Memory>(
        &self,
        disk: &Disk<M>,
        service: Service,
        volume: VolumeId,
        claim: Claim,
    ) -> Result<(), ClaimRefusal> {
        if claim.history != disk.superblock().history && !planted!(OtherHistoryServed) {
            // A node without a Primary may be the one that a forced promotion left behind.
            return Err(match service {
                Service::Primary(_) | Service::Elsewhere => ClaimRefusal::OtherHistory,
                Service::None => ClaimRefusal::NotServing,
            });
        }
        let committed = committed_table(disk);
        let lasts = self.newest(disk).get(volume).backs(claim);
        let is_primary = matches!(service, Service::Primary(_));
        // A Secondary's stores may lag behind a change of the slots, so all slots are searched.
        let is_over = claim.number <= committed.highest() && committed.volume_of(claim).is_none();
        if is_over && is_primary && planted!(LowerLeaseServed) {
            return Ok(());
        }
        if is_over {
            return Err(ClaimRefusal::Ended);
        }
        if !is_primary {
            return Err(ClaimRefusal::NotServing);
        }
        let lease = committed.get(volume);
        let is_granted = lease.backs(claim) && lease.state != LeaseState::Provisional;
        match (is_granted || lasts && planted!(LeaseBeforeCommit), lasts) {
            (true, true) => Ok(()),
            // A Primary with a valid lease knows every committed record. An uncommitted grant may
            // survive a failover without the record that ends it.
            (false, false) if self.is_settled(disk) => Err(ClaimRefusal::Ended),
            _ => Err(ClaimRefusal::Undecided),
        }
    }

    /// Decides whether the log has the record that the owner of an accepted claim knows to be
    /// committed (W3).
    pub(crate) fn check_known_record<M: Memory>(
        &self,
        disk: &Disk<M>,
        volume: VolumeId,
        known: RecordId,
    ) -> Result<(), ClaimRefusal> {
        // A restored cluster uses the lost sequence numbers again, from its epoch record on.
        let is_in_range = if self.usage(volume).was_served {
            known.seq <= disk.committed()
        } else {
            known.seq < self.epoch_record.seq
        };
        let has_epoch = match epoch_of(disk.log().epochs(), known.seq) {
            Some(epoch) => epoch == known.epoch,
            None => known.epoch <= disk.log().start().id.epoch,
        };
        (is_in_range && has_epoch)
            .then_some(())
            .ok_or(ClaimRefusal::RolledBack)
    }

    /// Makes a connection, whose claim was checked, the volume's only writer (W4).
    pub(super) fn open(&mut self, now: Time, volume: VolumeId) -> WriterId {
        self.evict(now, volume);
        self.last_writer += 1;
        let writer = WriterId(self.last_writer);
        let usage = &mut self.usage[usize::from(volume.0)];
        (usage.writer, usage.was_served) = (Some(writer), true);
        writer
    }

    /// Notes that a writer's connection has ended.
    pub(super) fn close(&mut self, now: Time, writer: WriterId) {
        if let Some(usage) = self.usage.iter_mut().find(|u| u.writer == Some(writer)) {
            (usage.writer, usage.seen_at) = (None, now);
            self.has_closed_writer = true;
        }
    }

    /// Closes the connection of a volume's writer, if it has one.
    fn evict(&mut self, now: Time, volume: VolumeId) {
        if let Some(writer) = self.usage(volume).writer {
            self.close(now, writer);
            if !planted!(OldWriterStays) {
                self.events.push_back(WriterEvent::Close(writer));
            }
        }
    }

    /// Whether `writer` may use `volume`, or for `None` any volume.
    pub(super) fn is_open(&self, writer: WriterId, volume: Option<VolumeId>) -> bool {
        let is_open = match volume {
            Some(volume) => self.usage(volume).writer == Some(writer),
            None => self.usage.iter().any(|u| u.writer == Some(writer)),
        };
        is_open || planted!(OldWriterStays)
    }

    /// Returns whether a writer was closed since the last call.
    pub(super) fn take_has_closed_writer(&mut self) -> bool {
        std::mem::take(&mut self.has_closed_writer)
    }

    pub(super) fn on_request_dropped(&mut self, req: ReqId) {
        self.events.push_back(WriterEvent::Dropped(req));
    }

    pub(super) fn next_event(&mut self) -> Option<WriterEvent> {
        self.events.pop_front()
    }

    pub(super) fn on_term_began(&mut self, epoch_record: RecordId, is_continuation: bool) {
        self.epoch_record = epoch_record;
        for usage in &mut self.usage {
            usage.was_served &= is_continuation;
        }
        self.has_opened &= is_continuation;
        self.checked_marks = None;
    }

    /// Ends the void leases in a turn of a Primary, if anything has changed that can make one void.
    pub(super) fn review<M: Memory>(&mut self, env: &mut Env<M>, disk: &Disk<M>) {
        if self.checked_marks.as_ref() != Some(disk.fences()) {
            self.end_void(env, disk);
        }
        self.has_opened = self.has_opened || self.is_settled(disk);
    }

    /// Whether a new table or a closed writer waits to be handled. A plain write can cause both (W5).
    pub(crate) fn has_change(&self) -> bool {
        self.has_closed_writer || self.pending.is_some()
    }

    /// Whether no lease is being changed, and none can have become void.
    pub(crate) fn is_idle<M: Memory>(&self, disk: &Disk<M>) -> bool {
        self.has_opened
            && !self.has_change()
            && self.waiters.is_empty()
            && self.checked_marks.as_ref() == Some(disk.fences())
    }

    /// Answers the operators whose change is committed or late.
    pub(super) fn answer_waiters<M: Memory>(&mut self, env: &mut Env<M>, disk: &Disk<M>) {
        self.waiters.retain(|waiter| {
            let is_committed = |record| record <= disk.committed() || planted!(LeaseBeforeCommit);
            let result: AdminResult = if waiter.record.is_some_and(is_committed) {
                Ok(())
            } else if env.now() >= waiter.deadline {
                let text = "timed out waiting for a majority to commit the write lease";
                Err(AdminError::NoQuorum(message!([CheckPeers], "{text}")))
            } else {
                return true;
            };
            env.answer(waiter.operator, result);
            false
        });
    }

    /// Forgets all writers, and all changes without a record. No write depends on those.
    pub(super) fn on_clients_dropped<M: Memory>(&mut self, env: &mut Env<M>) {
        for usage in &mut self.usage {
            if usage.writer.take().is_some() {
                usage.seen_at = env.now();
            }
        }
        (self.pending, self.checked_marks) = (None, None);
        self.events.clear();
        for Waiter { operator, .. } in self.waiters.drain(..) {
            let text = "this node stopped serving before the write lease was committed: try again \
                        on the Primary";
            env.answer(operator, Err(AdminError::Failed(text.into())));
        }
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.waiters.iter().map(|w| w.deadline).min()
    }

    pub(crate) fn view<M: Memory>(
        &self,
        env: &Env<M>,
        disk: &Disk<M>,
        service: Service,
    ) -> [Option<LeaseView>; VOLUMES_MAX] {
        let (committed, history) = (committed_table(disk), disk.superblock().history);
        let reports_records =
            matches!(service, Service::Primary(_)) && self.epoch_record.seq <= disk.committed();
        let mut views = [None; VOLUMES_MAX];
        for ((volume, usage), view) in (0..).map(VolumeId).zip(&self.usage).zip(&mut views) {
            let lease = committed.get(volume);
            let lasts = lease.is_live() && committed.is_of(history) || lease.is_rewinding();
            *view = lasts.then(|| LeaseView {
                is_rewinding: lease.is_rewinding(),
                claim: lease.claim(history),
                owner: owner_of(env, lease),
                is_connected: usage.writer.is_some(),
                served_in: (reports_records && usage.was_served).then_some(self.epoch_record),
            });
        }
        views
    }
}
