//! The operations in flight for undo, and the detection of a hung file.

use std::collections::VecDeque;

use super::clock::MS_NS;
use crate::env::{Env, For, Target, Work};
use crate::memory::{Buffer, Memory};
use crate::types::*;
use crate::undo::driver::UndoOp;
use crate::undo::geometry::Part;

/// The time limit is counted in this many steps, so that a pause of the process costs only one.
const HANG_STEPS: u64 = 10;

#[derive(Debug)]
pub(super) struct Queue<B> {
    /// The operations that the driver has not taken yet.
    out: VecDeque<(Ticket, UndoOp<B>)>,
    /// The operations in flight on the undo file, or on one that was given up.
    pub(super) in_flight: u32,
    /// The reads of old blocks in flight.
    pub(super) store_reads: u32,
    /// The steps without a completion, and the start of the current one.
    silent_steps: u64,
    step_began: Time,
    /// When to continue work that has found no memory, or has had its share of a turn.
    resume_at: Time,
}

impl<B: Buffer> Queue<B> {
    pub(super) fn new() -> Self {
        Self {
            out: VecDeque::with_capacity(16),
            in_flight: 0,
            store_reads: 0,
            silent_steps: 0,
            step_began: Time(0),
            resume_at: Time(0),
        }
    }

    pub(super) fn issue<M: Memory<Buffer = B>>(&mut self, env: &mut Env<M>, op: UndoOp<B>) {
        if self.in_flight == 0 {
            self.note_progress(env.now());
        }
        self.in_flight += 1;
        let ticket = env.ticket(For::Undo, Target::Other, Work::of_undo(&op));
        self.out.push_back((ticket, op));
    }

    /// Writes `buffer` to the places in `parts`.
    pub(super) fn write<M: Memory<Buffer = B>>(
        &mut self,
        env: &mut Env<M>,
        parts: impl Iterator<Item = Part>,
        buffer: &B,
    ) {
        for part in parts {
            let (offset, buffer) = (part.offset, buffer.slice(part.first, part.blocks));
            self.issue(env, UndoOp::Write { offset, buffer });
        }
    }

    pub(super) fn take(&mut self) -> Option<(Ticket, UndoOp<B>)> {
        self.out.pop_front()
    }

    pub(super) fn note_progress(&mut self, now: Time) {
        (self.silent_steps, self.step_began) = (0, now);
    }

    /// Returns whether no operation has completed for `hang_ms`.
    pub(super) fn is_hung(&mut self, now: Time, hang_ms: u64) -> bool {
        if self.step_ends(hang_ms).is_some_and(|at| at <= now) {
            (self.silent_steps, self.step_began) = (self.silent_steps + 1, now);
        }
        self.silent_steps >= HANG_STEPS
    }

    fn step_ends(&self, hang_ms: u64) -> Option<Time> {
        (self.in_flight > 0).then(|| self.step_began.after(hang_ms * MS_NS / HANG_STEPS))
    }

    /// Asks for another turn in a millisecond.
    pub(super) fn resume_soon(&mut self, now: Time) {
        self.resume_at = now.after(MS_NS);
    }

    pub(super) fn timers(&self, hang_ms: u64) -> [Option<Time>; 2] {
        [self.step_ends(hang_ms), Some(self.resume_at)]
    }
}
