//! Zeroes a range of thin storage by reading it, and overwriting only the parts that hold data.
//!
//! Each such operation needs one of a few buffers, so the others wait in a queue of their own.

use super::*;

/// The number and the size of the buffers. They use the pool's room for the reads during startup.
const BUFFERS: usize = 4;
const BUFFER_BLOCKS: u32 = 64;

/// The idle buffers, and the operations that wait for one.
#[derive(Debug)]
pub(super) struct Sparing {
    pub(super) buffers: Vec<PoolBuffer>,
    pub(super) waiting: VecDeque<Active>,
}

impl Sparing {
    pub(super) fn new(pool: &Pool) -> Option<Self> {
        let buffers = (0..BUFFERS).map(|_| pool.alloc_connection(BUFFER_BLOCKS));
        Some(Self {
            buffers: buffers.collect::<Option<_>>()?,
            waiting: VecDeque::with_capacity(4 * OPERATIONS_MAX),
        })
    }
}

impl Disks {
    /// Gives the idle buffers to the oldest operations that wait for one.
    pub(super) fn start_sparing(&mut self, ring: &mut Ring<Tag>, now: Time) {
        while !self.sparing.buffers.is_empty()
            && let Some(mut active) = self.sparing.waiting.pop_front()
            && let Some(buffer) = self.sparing.buffers.pop()
        {
            // The wait for a buffer is not the disk's fault.
            (active.work, active.progressed_at) = (Work::FindData(buffer), now);
            self.waiting.push_back(active);
            self.start_next(ring);
        }
    }
}
