//! Early start (E1 to E4): while the lease of a lost Primary runs out, local clients may already
//! use the volumes, so that the service is ready when this node is promoted.
//!
//! These clients read this node's log and stores. Their writes are buffered in memory, in order,
//! and answered at once; no disk or peer receives them. If this node becomes Primary with exactly
//! the log that they read, the buffered writes are admitted before anything else. In every other
//! case the clients are disconnected and the writes discarded.

use std::collections::VecDeque;

use super::request::{Origin, Payload, Write};
use super::{Clients, Context};
use crate::disk::Disk;
use crate::env::Env;
use crate::io::HEADER_BLOCKS;
use crate::memory::{Buffer, Memory};
use crate::replica::common::lease::EARLY_SILENCE_DIVISOR;
use crate::types::*;
use crate::view::EarlyView;

/// The request id of a buffered write while it is admitted. Its client was answered when it was
/// buffered.
pub(super) const BUFFERED: ReqId = ReqId(u64::MAX);
/// The most buffered writes. Memory limits data writes, but zeroing takes none.
const BUFFERED_MAX: usize = 1 << 16;
/// An early phase ends this many leases after the last heartbeat.
const LEASES_MAX: u64 = 3;

/// The time in which an early phase may run (E1).
#[derive(Clone, Copy, Debug)]
pub(crate) struct Window {
    /// When the connected Primary counts as silent. `None` if no Primary is connected.
    opens_at: Option<Time>,
    closes_at: Time,
}

impl Window {
    /// `last_frame_at` is the time of the last frame from the Primary, if it is still connected.
    pub(crate) fn new(lease_ns: u64, heartbeat_at: Time, last_frame_at: Option<Time>) -> Self {
        Self {
            opens_at: last_frame_at.map(|at| at.after(lease_ns / EARLY_SILENCE_DIVISOR)),
            closes_at: heartbeat_at.after(LEASES_MAX * lease_ns),
        }
    }

    pub(crate) fn contains(self, now: Time) -> bool {
        self.opens_at.is_none_or(|at| now >= at) && now < self.closes_at
    }

    /// The next time at which the window opens or closes.
    pub(crate) fn next_edge(self, now: Time) -> Option<Time> {
        self.opens_at
            .into_iter()
            .chain([self.closes_at])
            .filter(|at| *at > now)
            .min()
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    Off,
    /// Clients may attach, and none has sent a request.
    Open,
    /// Clients have read the log that ends with this record.
    Pinned(RecordId),
    /// This node is Primary, and the buffered writes are being committed.
    Committing,
    /// The buffered writes are committed. Their clients are ordinary clients until the term ends.
    Committed,
}

#[derive(Debug)]
pub(super) struct EarlyStart<B> {
    is_enabled: bool,
    phase: Phase,
    /// The start of the phase, which also identifies it (E5).
    since: Time,
    /// Writes that were answered and exist only here.
    buffered: VecDeque<Write<B>>,
}

impl<B: Buffer> EarlyStart<B> {
    pub(super) fn new() -> Self {
        Self {
            is_enabled: false,
            phase: Phase::Off,
            since: Time(0),
            buffered: VecDeque::new(),
        }
    }

    /// Whether clients are served although this node is not Primary.
    pub(super) fn is_serving(&self) -> bool {
        matches!(self.phase, Phase::Open | Phase::Pinned(_))
    }

    pub(super) fn is_committing(&self) -> bool {
        self.phase == Phase::Committing
    }

    /// At the first request, remembers the log that the clients will read.
    pub(super) fn pin_log<M: Memory<Buffer = B>>(&mut self, disk: &mut Disk<M>) {
        if self.phase == Phase::Open {
            disk.rebuild_overlay();
            self.phase = Phase::Pinned(disk.log().tail().id);
        }
    }

    /// Whether clients have read a log other than the one that ends with `tail`.
    fn has_shown_other_log(&self, tail: RecordId) -> bool {
        matches!(self.phase, Phase::Pinned(shown) if shown != tail) && !planted!(EarlyLogUnchecked)
    }

    pub(super) fn buffer(&mut self, write: Write<B>) {
        let origin = Origin::Buffered;
        self.buffered.push_back(Write { origin, ..write });
    }

    pub(super) fn reset(&mut self) {
        (self.phase, self.buffered) = (Phase::Off, VecDeque::new());
    }

    /// Applies the buffered writes to `bytes`, which were read at `offset` of `volume`.
    pub(super) fn overlay(&self, volume: VolumeId, offset: u64, bytes: &mut [u8]) {
        let end = offset + bytes.len() as u64;
        let index = |at: u64| usize::try_from(at - offset).expect("inside the buffer");
        for Write { span, payload, .. } in &self.buffered {
            let (from, to) = (
                span.offset.max(offset),
                (span.offset + span.length).min(end),
            );
            if span.volume != volume || from >= to || planted!(EarlyWritesHidden) {
                continue;
            }
            let target = &mut bytes[index(from)..index(to)];
            match payload {
                Payload::Zeroes { .. } => target.fill(0),
                Payload::Data(buffer) => {
                    let skipped = usize::try_from(from - span.offset).expect("1 MiB at most");
                    let start =
                        HEADER_BLOCKS as usize * BLOCK_BYTES + span.start_in_block() + skipped;
                    target.copy_from_slice(&buffer.bytes()[start..start + target.len()]);
                }
            }
        }
    }
}

impl<B: Buffer> Clients<B> {
    pub(crate) fn enable_early_start(&mut self) {
        self.early.is_enabled = true;
    }

    pub(crate) fn is_early_start_enabled(&self) -> bool {
        self.early.is_enabled
    }

    pub(crate) fn is_serving_early(&self) -> bool {
        self.early.is_serving()
    }

    /// Whether a write that an early phase has answered has no place in the log yet.
    pub(super) fn has_unadmitted_early_writes(&self) -> bool {
        self.early.is_committing() && !(self.early.buffered.is_empty() && self.parked.is_empty())
    }

    /// Whether uncommitted early writes keep other clients waiting.
    pub(crate) fn is_committing_early_writes(&self) -> bool {
        self.early.is_committing()
    }

    pub(crate) fn early_view(&self) -> Option<EarlyView> {
        (self.early.phase != Phase::Off).then_some(EarlyView {
            since: self.early.since,
            committed: self.early.phase == Phase::Committed,
        })
    }

    /// The number of further requests that the driver may submit. In an early phase, one slot stays
    /// free for admitting the buffered writes.
    pub(crate) fn capacity(&self) -> u32 {
        match self.early.phase {
            Phase::Off | Phase::Committed => self.requests.free(),
            Phase::Open | Phase::Pinned(_) if self.early.buffered.len() < BUFFERED_MAX => {
                self.requests.free().saturating_sub(1)
            }
            _ => 0,
        }
    }

    /// Starts, cancels or commits an early phase.
    ///
    /// `is_eligible` is true while the Primary is lost and this node could succeed it. A phase
    /// starts only if also `has_reports`: the peers' logs are then known, so two nodes do not start
    /// needlessly.
    pub(crate) fn poll_early<M: Memory<Buffer = B>>(
        &mut self,
        cx: &mut Context<'_, M>,
        is_eligible: bool,
        has_reports: bool,
    ) {
        match self.early.phase {
            Phase::Off if is_eligible && has_reports => {
                (self.early.phase, self.early.since) = (Phase::Open, cx.env.now());
                cx.env.info(
                    "the Primary is not responding: starting to serve local clients early; their \
                     writes are buffered until this node is promoted"
                        .into(),
                );
            }
            Phase::Open | Phase::Pinned(_)
                if !is_eligible || self.early.has_shown_other_log(cx.disk.log().tail().id) =>
            {
                self.cancel_early(cx.env, cx.disk, "a Primary is reachable again");
            }
            Phase::Committing if cx.role.is_established() => self.commit_buffered(cx),
            _ => {}
        }
    }

    /// Disconnects the clients of an early phase, if there is one, and discards their writes.
    pub(crate) fn cancel_early<M: Memory<Buffer = B>>(
        &mut self,
        env: &mut Env<M>,
        disk: &mut Disk<M>,
        reason: &str,
    ) {
        if self.early.is_serving() {
            env.info(format!("early start cancelled: {reason}"));
            self.disconnect_all(env);
            disk.clear_overlay();
        }
    }

    /// Decides the fate of an early phase. `tail` is the last record before the epoch record.
    pub(crate) fn on_term_began<M: Memory<Buffer = B>>(
        &mut self,
        env: &mut Env<M>,
        disk: &mut Disk<M>,
        tail: RecordId,
        is_continuation: bool,
    ) {
        let epoch_record = disk.log().tail().id;
        self.leases.on_term_began(epoch_record, is_continuation);
        if self.early.has_shown_other_log(tail) {
            self.cancel_early(
                env,
                disk,
                "the promotion changed the data that the clients had read",
            );
        } else if self.early.is_serving() {
            self.early.phase = Phase::Committing;
            // Running reads restart, because their partial results lack the buffered writes.
            self.waiting_reads.clear();
            for slot in self.requests.slots() {
                if let Some(read) = self.requests.read_mut(slot) {
                    read.blocks = None;
                    self.requests.abandon_reads(slot);
                    self.waiting_reads.push(slot);
                }
            }
        }
    }

    /// Admits the buffered writes one at a time. None may overtake another, because all were
    /// answered in this order (E3).
    fn commit_buffered<M: Memory<Buffer = B>>(&mut self, cx: &mut Context<'_, M>) {
        while self.requests.free() > 0
            && (self.parked.is_empty()
                || planted!(EarlyWritesOvertake) && self.parked.turns().next().is_none())
            && let Some(write) = self.early.buffered.pop_front()
        {
            self.park(cx, BUFFERED, write);
        }
        if !self.early.is_committing() || self.has_unadmitted_early_writes() {
            return;
        }
        self.leases.activate_provisional(cx.disk);
        if self.append_leases(cx) {
            self.leases.on_early_writes_appended();
        }
        if !self.requests.contains(BUFFERED) && self.leases.is_settled(cx.disk) {
            (self.early.phase, self.early.buffered) = (Phase::Committed, VecDeque::new());
            cx.env
                .info("early writes are committed: their clients are now served normally".into());
        }
    }
}
