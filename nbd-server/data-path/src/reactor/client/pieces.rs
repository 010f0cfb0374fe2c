//! Submits reads and writes to the core, split into pieces where necessary.

use repl_nbd::Echo;
use replicator::io::{ClientOp, HEADER_BLOCKS, READ_BYTES_MAX, WRITE_BYTES_MAX, WriteData};
use replicator::memory::{Buffer, Memory, Purpose};
use replicator::replica::CLIENT_BLOCKS_MIN;
use replicator::types::{BLOCK_BYTES, BLOCK_BYTES_U64};

use super::{Client, CloseReason, Intake, Job, READ_AHEAD};
use crate::reactor::engine::{Asked, Engine, Progress, ReadBudget};
use crate::reactor::pool::{Pool, PoolBuffer};
use crate::reactor::replies::{Data, Place};
use crate::reactor::tag::Tag;

/// The smallest piece size under memory pressure. If even this does not fit, the request waits.
const PIECE_BYTES_MIN: u64 = 64 << 10;

/// A write piece may take at most one part in this many of the free client memory.
const PIECES_FREE: u32 = 32;

/// A write whose payload is received into its final buffer.
#[derive(Debug)]
pub(super) struct LargeWrite {
    pub(super) job: u32,
    pub(super) offset: u64,
    pub(super) left: u32,
    pub(super) piece: Option<Piece>,
}

/// The piece of a large write that is being received.
#[derive(Debug)]
pub(super) struct Piece {
    pub(super) buffer: PoolBuffer,
    /// The offset of the payload in the buffer.
    pub(super) start: usize,
    pub(super) length: usize,
    pub(super) filled: usize,
    /// Whether a receive directly into the buffer is in flight.
    pub(super) direct: bool,
}

/// A read that is split into pieces.
#[derive(Debug)]
pub(super) struct LargeRead {
    pub(super) job: u32,
    pub(super) offset: u64,
    pub(super) left: u32,
    /// The volume offset of the next piece to be queued for sending.
    pub(super) sent_to: u64,
    pub(super) asked: u32,
    pub(super) queued: u32,
    pub(super) ready: [Option<Data>; READ_AHEAD],
    pub(super) failed: bool,
}

impl Client {
    pub(super) fn submit_read(
        &mut self,
        engine: &mut Engine,
        key: u32,
        job: u32,
        length: u32,
    ) -> Result<(), Progress> {
        let Some(&Job { echo, whole, .. }) = self.jobs.get(job) else {
            return Ok(());
        };
        let offset = echo.offset;
        if !whole && self.next_read_bytes(engine, offset, length) < length {
            self.intake = Intake::LargeRead(LargeRead::new(job, offset, length));
            return Ok(());
        }
        let op = ClientOp::Read {
            volume: self.volume,
            offset,
            length,
        };
        let blocks = blocks_touched(offset, u64::from(length));
        self.submit(engine, key, job, (0, blocks, length), op)?;
        self.complete(job);
        Ok(())
    }

    pub(super) fn submit_small_write(
        &mut self,
        engine: &mut Engine,
        client: u32,
        job: u32,
        (offset, length): (u64, u32),
    ) -> Result<(), Progress> {
        if self.link.is_receiving() {
            return Err(Progress::Waits);
        }
        let Some(payload) = self.link.received().get(..length as usize) else {
            self.link
                .receive(&mut engine.ring, Tag::ClientReceive(client));
            return Err(Progress::Waits);
        };
        if !can_copy_write(engine.core.memory_mut(), offset, length) {
            return Err(Progress::Starved);
        }
        let asked = Asked {
            client,
            job,
            piece: 0,
            blocks: 0,
            bytes: 0,
            since: engine.now,
        };
        let req = engine.admit(asked).ok_or(Progress::Starved)?;
        let op = ClientOp::Write {
            volume: self.volume,
            offset,
            length,
            data: WriteData::Borrowed(payload),
        };
        self.is_superseded |= !engine.submit(self.writer, req, op);
        if let Some(job) = self.jobs.get_mut(job) {
            job.waiting += 1;
        }
        self.link.consume(length as usize);
        self.complete(job);
        Ok(())
    }

    pub(super) fn submit_large_write(
        &mut self,
        engine: &mut Engine,
        key: u32,
    ) -> Result<(), Progress> {
        let Intake::LargeWrite(write) = &mut self.intake else {
            return Ok(());
        };
        if write.left == 0 {
            let job = write.job;
            self.complete(job);
            return Ok(());
        }
        let (offset, job) = (write.offset, write.job);
        if write.piece.is_none() {
            let memory = engine.core.memory_mut();
            let piece = Piece::alloc(memory, offset, u64::from(write.left));
            write.piece = Some(piece.ok_or(Progress::Starved)?);
        }
        if self.link.is_receiving() {
            return Err(Progress::Waits);
        }
        if let Some(piece) = &mut write.piece
            && piece.filled < piece.length
        {
            let (from, to) = (piece.start + piece.filled, piece.start + piece.length);
            piece.filled += self.link.take_into(&mut piece.buffer.bytes_mut()[from..to]);
            let left = piece.length - piece.filled;
            if left > 0 {
                let (ring, tag) = (&mut engine.ring, Tag::ClientReceive(key));
                if self.link.can_receive_directly() {
                    piece.direct = true;
                    let into = (piece.buffer.clone(), to - left, left);
                    self.link.receive_directly(ring, tag, into);
                } else {
                    self.link.receive(ring, tag);
                }
                return Err(Progress::Waits);
            }
        }
        let asked = Asked {
            client: key,
            job,
            piece: 0,
            blocks: 0,
            bytes: 0,
            since: engine.now,
        };
        let req = engine.admit(asked).ok_or(Progress::Starved)?;
        let Some(piece) = write.piece.take() else {
            return Ok(());
        };
        let length = u32::try_from(piece.length).expect("a piece is small");
        write.offset += u64::from(length);
        write.left -= length;
        if let Some(job) = self.jobs.get_mut(job) {
            job.waiting += 1;
        }
        let op = ClientOp::Write {
            volume: self.volume,
            offset,
            length,
            data: WriteData::Owned(piece.buffer),
        };
        self.is_superseded |= !engine.submit(self.writer, req, op);
        Ok(())
    }

    pub(super) fn submit_large_read(
        &mut self,
        engine: &mut Engine,
        key: u32,
    ) -> Result<(), Progress> {
        let Intake::LargeRead(read) = &self.intake else {
            return Ok(());
        };
        // Simple replies cannot interleave. Let earlier reads finish first: they would otherwise
        // queue behind this one and hold memory that this one needs.
        let others = read.asked == 0 && self.reading > 0 && !self.replies.has_chunks();
        let ahead = (read.asked - read.queued) as usize;
        if others || read.left == 0 || ahead == READ_AHEAD || self.replies.is_full() {
            return Err(Progress::Waits);
        }
        let (job, offset, piece) = (read.job, read.offset, read.asked);
        let length = self.next_read_bytes(engine, offset, read.left);
        let op = ClientOp::Read {
            volume: self.volume,
            offset,
            length,
        };
        let expected = (piece, blocks_touched(offset, length.into()), length);
        self.submit(engine, key, job, expected, op)?;
        if let Intake::LargeRead(read) = &mut self.intake {
            read.asked += 1;
            read.offset += u64::from(length);
            read.left -= length;
        }
        Ok(())
    }

    /// Returns the length of the next read piece, at most `left`.
    ///
    /// Pieces are as large as the core allows. They shrink if other connections hold so much read
    /// budget that a large piece might never fit. A connection that holds budget itself keeps the
    /// large size and waits for its own replies to be sent.
    fn next_read_bytes(&self, engine: &mut Engine, offset: u64, left: u32) -> u32 {
        let mut most = u64::from(READ_BYTES_MAX);
        loop {
            let length = piece_bytes(offset, left.into(), most);
            let blocks = blocks_touched(offset, length);
            most /= 2;
            if self.held > 0 || most < PIECE_BYTES_MIN || engine.has_room_to_read(0, blocks) {
                return length as u32;
            }
        }
    }

    pub(super) fn continue_large_read(&mut self, reads: &mut ReadBudget, echo: Echo, waiting: u32) {
        let Intake::LargeRead(read) = &mut self.intake else {
            return;
        };
        let job = read.job;
        if read.failed {
            let blocks = read.discard();
            read.left = 0;
            let begun = read.queued > 0;
            self.give_back(reads, blocks);
            if begun && !self.replies.has_chunks() {
                self.close(reads, CloseReason::ReadBroke);
            } else if waiting == 0 {
                self.complete(job);
            }
            return;
        }
        let mut unsent_blocks = 0;
        while let Some(data) = read.ready[read.queued as usize % READ_AHEAD].take() {
            let first = read.queued == 0;
            read.queued += 1;
            let place = Place {
                offset: read.sent_to,
                first,
                last: read.left == 0 && read.queued == read.asked,
                whole: false,
            };
            read.sent_to += data.length as u64;
            unsent_blocks += self.replies.read(echo, place, data);
        }
        let over = read.left == 0 && read.queued == read.asked;
        self.give_back(reads, unsent_blocks);
        if over {
            self.jobs.remove(job);
            self.intake = Intake::Requests;
        }
    }
}

impl Piece {
    /// Allocates the next piece of a write with `left` bytes remaining at `offset`. Halves the
    /// piece size until it fits, and returns `None` if the smallest size does not.
    ///
    /// A client may announce a payload and never send it. A piece therefore takes only a small
    /// fraction of the free memory, which leaves some for other clients. It also leaves the minimum
    /// that the core needs to admit a request; otherwise the received pieces could never be
    /// submitted and freed.
    fn alloc(memory: &mut Pool, offset: u64, left: u64) -> Option<Self> {
        let mut most = u64::from(WRITE_BYTES_MAX);
        loop {
            let length = piece_bytes(offset, left, most);
            let blocks = HEADER_BLOCKS + blocks_touched(offset, length);
            let free = memory.free_blocks(Purpose::Client);
            let is_fair = blocks <= free / PIECES_FREE || most / 2 < PIECE_BYTES_MIN;
            let fits = is_fair && free >= blocks + CLIENT_BLOCKS_MIN;
            if fits && let Some(buffer) = memory.alloc(Purpose::Client, blocks) {
                let start = HEADER_BLOCKS as usize * BLOCK_BYTES;
                return Some(Self {
                    buffer,
                    start: start + (offset % BLOCK_BYTES_U64) as usize,
                    length: length as usize,
                    filled: 0,
                    direct: false,
                });
            }
            most /= 2;
            if most < PIECE_BYTES_MIN {
                return None;
            }
        }
    }
}

impl LargeRead {
    /// Creates a split read with no pieces requested yet.
    pub(super) fn new(job: u32, offset: u64, length: u32) -> Self {
        Self {
            job,
            offset,
            left: length,
            sent_to: offset,
            asked: 0,
            queued: 0,
            ready: [const { None }; READ_AHEAD],
            failed: false,
        }
    }

    /// Drops the completed pieces that are not queued yet. Returns their blocks of read budget.
    pub(super) fn discard(&mut self) -> u32 {
        let ready = self.ready.iter_mut().filter_map(Option::take);
        ready.map(|data| data.blocks).sum()
    }
}

/// Returns whether the core could allocate a copy of a small write that it cannot journal at once.
/// The free block count is not enough: the memory may be too fragmented, and the core would then
/// have to fail the write.
fn can_copy_write(memory: &mut Pool, offset: u64, length: u32) -> bool {
    let blocks = HEADER_BLOCKS + blocks_touched(offset, u64::from(length));
    let mut found = |purpose| memory.alloc(purpose, blocks).is_some();
    found(Purpose::Client) || found(Purpose::Core)
}

/// Returns the length of the next piece: `left` if that is at most `most`, otherwise the distance
/// from `offset` to the next multiple of `most`.
pub(super) fn piece_bytes(offset: u64, left: u64, most: u64) -> u64 {
    if left <= most {
        left
    } else {
        most - offset % most
    }
}

fn blocks_touched(offset: u64, length: u64) -> u32 {
    let blocks = (offset % BLOCK_BYTES_U64 + length).div_ceil(BLOCK_BYTES_U64);
    u32::try_from(blocks).expect("a piece has few blocks")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reactor::pool::PoolSizes;

    fn pool() -> Pool {
        Pool::new(&PoolSizes::ONES).unwrap()
    }

    #[test]
    fn a_write_is_cut_smaller_when_no_large_gap_is_free() {
        let mut pool = pool();
        let free = pool.free_blocks(Purpose::Client);
        let first = Piece::alloc(&mut pool, 4095, 4 << 20).unwrap();
        assert!(free < 1024 && first.length == (64 << 10) - 4095);
        while Piece::alloc(&mut pool, 0, 1 << 20).is_some_and(|piece| {
            std::mem::forget(piece);
            true
        }) {}
        assert!(Piece::alloc(&mut pool, 0, 1 << 20).is_none());
        assert!(Piece::alloc(&mut pool, 0, 20_000).is_some());
        // The core's minimum must stay free, or no piece could ever be submitted.
        while Piece::alloc(&mut pool, 0, 4096).is_some_and(|piece| {
            std::mem::forget(piece);
            true
        }) {}
        assert!(pool.free_blocks(Purpose::Client) >= CLIENT_BLOCKS_MIN);
    }

    #[test]
    fn a_small_write_waits_while_memory_is_too_fragmented() {
        let mut pool = pool();
        let purposes = [Purpose::Client, Purpose::Core];
        let mut lent: Vec<_> = purposes
            .into_iter()
            .flat_map(|purpose| std::iter::from_fn(|| pool.alloc(purpose, 1)).collect::<Vec<_>>())
            .collect();
        // Free every other block: the total is sufficient, but no two free blocks are adjacent.
        let mut odd = false;
        lent.retain(|_| {
            odd = !odd;
            odd
        });
        assert!(pool.free_blocks(Purpose::Client) >= CLIENT_BLOCKS_MIN);
        assert!(!can_copy_write(&mut pool, 0, 4096));
        drop(lent.pop());
        assert!(can_copy_write(&mut pool, 0, 4096), "in the core's share");
        assert!(!can_copy_write(&mut pool, 1, 16384));
        drop(lent);
        assert!(can_copy_write(&mut pool, 1, 16384));
    }

    #[test]
    fn pieces_end_at_multiples_of_the_maximum_size() {
        const MIB: u64 = 1 << 20;
        assert_eq!(piece_bytes(5, MIB, MIB), MIB);
        assert_eq!(piece_bytes(5, MIB + 1, MIB), MIB - 5);
        assert_eq!(piece_bytes(3 * MIB, 2 * MIB, MIB), MIB);
        let (mut offset, mut left) = (MIB + 4095, 32 * MIB);
        while left > 0 {
            let bytes = piece_bytes(offset, left, MIB);
            assert!((1..=MIB).contains(&bytes));
            offset += bytes;
            left -= bytes;
            assert!(left == 0 || offset % MIB == 0 || left <= MIB);
        }
    }

    #[test]
    fn a_piece_of_any_alignment_fits_the_largest_buffer() {
        let blocks = HEADER_BLOCKS + blocks_touched(4095, u64::from(WRITE_BYTES_MAX));
        assert!(blocks <= replicator::memory::ALLOC_BLOCKS_MAX);
        assert_eq!(blocks_touched(4095, 2), 2);
        assert_eq!(blocks_touched(8192, 4096), 1);
    }
}
