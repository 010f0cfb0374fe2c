//! Gives writes their place in the log. A write that cannot be admitted at once is *parked*.
//!
//! The volumes take turns, one write each, and a write passes those that wait for their share or
//! for the stores. So unanswered writes can change places, but writes to the same block keep their
//! order (N7).

use super::reads::Edges;
use super::request::{Origin, Payload, Span, Work, Write};
use super::shares::Share;
use super::{Clients, Context, reject};
use crate::disk::Cost;
use crate::io::HEADER_BLOCKS;
use crate::journal::log::LARGE_BLOCKS;
use crate::memory::{Buffer, Memory, Purpose};
use crate::replica::common::role::TermView;
use crate::types::*;

impl<M: Memory> Context<'_, M> {
    /// The term, if it allows new records. Ignores a hold.
    pub(super) fn writable_term(&self) -> Option<TermView> {
        self.role
            .term()
            .filter(|t| t.is_established && !t.is_demoting && self.has_lease)
    }
}

impl<B: Buffer> Clients<B> {
    /// Whether `span` shares a block with a write that is set aside. It must not overtake that
    /// write, which would later overwrite the block with stale data. This holds even if that write's
    /// client is gone.
    pub(super) fn overlaps_set_aside(&self, span: Span) -> bool {
        self.parked.set_aside(span.volume).any(|slot| {
            let work = self.requests.work(slot);
            matches!(work, Work::Write(other) if other.span.shares_block_with(span))
        })
    }

    /// Whether the write's stream has room in the uncommitted log, and the stores keep up with it.
    fn is_within_share<M: Memory>(
        &self,
        cx: &Context<'_, M>,
        share: Share,
        cost: Option<Cost>,
    ) -> bool {
        let now = cx.env.now();
        self.shares.allows(share, now)
            && !cost.is_some_and(|cost| cx.disk.is_paused(cost, now))
            && !cx.disk.would_crowd_journal(share.blocks)
    }

    /// Handles a write whose bytes are valid only during the call. Whole blocks go straight into
    /// the open batch if no write is ahead of them.
    pub(super) fn write_borrowed<M: Memory<Buffer = B>>(
        &mut self,
        cx: &mut Context<'_, M>,
        origin: Origin,
        req: ReqId,
        span: Span,
        bytes: &[u8],
    ) {
        assert_eq!(bytes.len() as u64, span.length);
        let (count, share) = (span.block_count(), span.share());
        let is_aligned = span.start_in_block() == 0 && bytes.len().is_multiple_of(BLOCK_BYTES);
        let cost = span.cost(share, cx.disk);
        let has_its_turn =
            !self.parked.is_ahead_of(span.volume) && self.is_within_share(cx, share, cost);
        if is_aligned
            && (has_its_turn || planted!(SmallWriteOvertakes))
            && !self.overlaps_set_aside(span)
            && !cx.is_held
            && let Some(term) = cx.writable_term()
            && self.append_leases(cx)
            && self.batch.reserve(cx.env, cx.disk, term, count, 1)
        {
            let slot = self.requests.insert(req, Work::Answer);
            let seq = self
                .batch
                .push_write(cx.disk, span.volume, span.blocks().start, bytes);
            return self.await_commit(cx, seq, slot, share, cost);
        }
        // A parked write needs its own memory. `Replica::capacity` keeps some free for it.
        let buffer = cx.env.alloc(Purpose::Client, HEADER_BLOCKS + count);
        let Some(mut buffer) =
            buffer.or_else(|| cx.env.alloc(Purpose::Core, HEADER_BLOCKS + count))
        else {
            return reject(cx.env, req);
        };
        let at = BLOCK_BYTES + span.start_in_block();
        buffer.bytes_mut()[at..at + bytes.len()].copy_from_slice(bytes);
        self.park(cx, req, Write::new(origin, span, Payload::Data(buffer)));
    }

    pub(super) fn park<M: Memory<Buffer = B>>(
        &mut self,
        cx: &mut Context<'_, M>,
        req: ReqId,
        write: Write<B>,
    ) {
        // A pause may have ended just now, and the writes that have waited for it go first.
        if write.share().blocks >= LARGE_BLOCKS {
            self.parked.retry_all();
        }
        let volume = write.span.volume;
        let slot = self.requests.insert(req, Work::Write(write));
        self.parked.push(volume, slot);
        self.admit_backlog(cx);
    }

    /// Whether [`Self::admit_parked`] has anything to do.
    pub(crate) fn has_parked(&self) -> bool {
        !self.parked.is_idle()
    }

    /// Retries all parked writes, including those whose old contents may have arrived.
    pub(crate) fn admit_parked<M: Memory<Buffer = B>>(&mut self, cx: &mut Context<'_, M>) {
        self.parked.retry_all();
        self.admit_backlog(cx);
    }

    /// Admits the writes that wait for their turn, as far as the room and the shares allow.
    fn admit_backlog<M: Memory<Buffer = B>>(&mut self, cx: &mut Context<'_, M>) {
        let Some(term) = cx
            .writable_term()
            .filter(|_| !cx.is_held || planted!(HoldForgetsParked))
        else {
            return;
        };
        let mut has_advanced = true;
        while std::mem::take(&mut has_advanced) {
            let turns = self.parked.turns();
            self.parked.set_lacks_room(None);
            for volume in turns {
                let Some(slot) = self.next_within_share(cx, volume) else {
                    continue;
                };
                match self.resolve_edges(cx, slot) {
                    // Later writes to other blocks must not wait for this disk read.
                    Edges::Waiting => self.parked.set_next_aside(volume),
                    Edges::Known if self.admit(cx, term, slot) => self.parked.remove_next(volume),
                    Edges::Known => return self.parked.set_lacks_room(Some(volume)),
                    Edges::Lost => {
                        self.parked.remove_next(volume);
                        self.fail(cx.env, slot);
                    }
                }
                has_advanced = true;
            }
        }
    }

    /// Sets aside the writes whose stream has used up its share, and returns the next write.
    fn next_within_share<M: Memory>(
        &mut self,
        cx: &Context<'_, M>,
        volume: VolumeId,
    ) -> Option<u32> {
        loop {
            let slot = self.parked.next(volume)?;
            let write = self.requests.parked_write(slot);
            let share = write.share();
            let cost = write.span.cost(share, cx.disk);
            if self.is_within_share(cx, share, cost) {
                return Some(slot);
            }
            self.parked.set_next_aside(volume);
        }
    }

    /// Notes an admitted write, whose last record is `last`.
    fn await_commit<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        last: Seq,
        slot: u32,
        share: Share,
        cost: Option<Cost>,
    ) {
        let now = cx.env.now();
        if let Some(cost) = cost {
            cx.disk.pause_after(cost, now);
        }
        self.shares.on_admitted(share, now);
        if share.is_small() {
            self.gathering.on_admitted();
        }
        self.uncommitted.push_back((last, slot, share));
    }

    /// Turns a parked write, whose edges are known, into records. Returns `false` if there is no
    /// room.
    fn admit<M: Memory<Buffer = B>>(
        &mut self,
        cx: &mut Context<'_, M>,
        term: TermView,
        slot: u32,
    ) -> bool {
        let write = self.requests.parked_write(slot);
        let (origin, volume, share) = (write.origin, write.span.volume, write.share());
        let cost = write.span.cost(share, cx.disk);
        self.check_origin(cx, origin, volume);
        if !self.append_leases(cx) {
            return false;
        }
        let (write, batch, disk) = (
            self.requests.parked_write(slot),
            &mut self.batch,
            &mut *cx.disk,
        );
        let (span, count) = (write.span, write.span.block_count());
        let is_large = count >= LARGE_BLOCKS;
        let fits = match write.payload {
            Payload::Data(_) if is_large => batch.has_room(disk, term, count, 1),
            Payload::Data(_) => batch.reserve(cx.env, disk, term, count, 1),
            // Zeroing needs a write record for each edge, and one record for the blocks between
            // them.
            Payload::Zeroes { .. } => batch.reserve(cx.env, disk, term, 2, 3),
        };
        if !fits {
            return false;
        }
        let Work::Write(write) = std::mem::replace(self.requests.work_mut(slot), Work::Answer)
        else {
            unreachable!("only writes are parked");
        };
        let blocks = span.blocks();
        let edges = write.edges.into_iter().flatten().map(|edge| {
            (
                edge.block,
                span.covered(edge.block),
                edge.old.expect("the edges are known"),
            )
        });
        let last = match write.payload {
            Payload::Data(mut buffer) => {
                for (block, covered, old) in edges {
                    let index = usize::try_from(block - blocks.start).expect("at most 257 blocks");
                    let at = (HEADER_BLOCKS as usize + index) * BLOCK_BYTES;
                    let (target, old) = (
                        &mut buffer.bytes_mut()[at..at + BLOCK_BYTES],
                        old.bytes(block),
                    );
                    target[..covered.start].copy_from_slice(&old[..covered.start]);
                    target[covered.end..].copy_from_slice(&old[covered.end..]);
                }
                if is_large {
                    batch.append_large(disk, term.epoch, volume, blocks.start, buffer)
                } else {
                    batch.push_write(disk, volume, blocks.start, &buffer.bytes()[BLOCK_BYTES..])
                }
            }
            Payload::Zeroes { may_deallocate } => {
                let (mut last, mut inner) = (Seq(0), blocks);
                for (block, covered, old) in edges {
                    let mut contents = old.into_buffer();
                    contents.bytes_mut()[covered].fill(0);
                    last = batch.push_write(disk, volume, block, contents.bytes());
                    if block == inner.start {
                        inner.start += 1;
                    } else {
                        inner.end -= 1;
                    }
                }
                if !inner.is_empty() {
                    last = batch.push_zero(disk, volume, inner, may_deallocate);
                }
                last
            }
        };
        self.await_commit(cx, last, slot, share, cost);
        true
    }
}
