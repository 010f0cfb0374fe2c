//! Payload memory: reference-counted handles to aligned blocks that the driver lends to the core.
//!
//! The core never allocates payload memory itself. It takes blocks from a [`Memory`], and passes
//! handles to the driver inside disk operations, frames and replies. A block returns to the driver
//! when its last handle is dropped. One buffer can therefore be received into, journaled, sent to
//! two peers and applied, without a copy and without manual tracking of its users.

use crate::types::BLOCK_BYTES;

/// The use of an allocation. Each purpose has its own share of the memory, so that one cannot
/// starve another. For example, requests that wait for the journal must not take the memory that
/// the journal needs to make progress.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// The payloads of client writes, and the results of client reads.
    Client,
    /// The old contents of blocks that a request covers only in part, one block per allocation. Two
    /// blocks per admitted request are always enough. With fewer, requests that hold all other
    /// memory could deadlock waiting for these.
    Edge,
    /// Batches of small writes, control records, journal reads for catch-up and for clients' reads.
    Core,
    /// The buffers of the running disk job, and nothing else. Each job frees all of its blocks, so
    /// the next one gets the full share. Requests that wait for journal space therefore never
    /// wait for memory.
    Apply,
    /// Batches received from a peer.
    Peer,
}

/// A source of blocks. `alloc` must be cheap and must not call the system allocator.
pub trait Memory {
    /// The handle type.
    type Buffer: Buffer;

    /// Allocates `blocks` contiguous blocks (1 to [`ALLOC_BLOCKS_MAX`]) with undefined contents.
    /// Returns `None` if the share of `purpose` is currently exhausted.
    fn alloc(&mut self, purpose: Purpose, blocks: u32) -> Option<Self::Buffer>;

    /// Like [`Memory::alloc`], for a buffer of which only the first blocks may be kept for long. The
    /// rest should be usable for the next such buffer.
    fn alloc_to_shrink(&mut self, purpose: Purpose, blocks: u32) -> Option<Self::Buffer> {
        self.alloc(purpose, blocks)
    }

    /// Returns the number of free blocks in the share of `purpose`.
    fn free_blocks(&self, purpose: Purpose) -> u32;

    /// Returns the size of the share of `purpose`, in blocks.
    fn total_blocks(&self, purpose: Purpose) -> u32;
}

/// The largest allocation that a [`Memory`] must be able to serve, in blocks (2 MiB).
pub const ALLOC_BLOCKS_MAX: u32 = 512;

/// A reference-counted handle to contiguous blocks. Cloning the handle does not copy the data.
pub trait Buffer: Clone {
    /// Returns the bytes. Their length is a multiple of [`BLOCK_BYTES`].
    fn bytes(&self) -> &[u8];

    /// Returns the bytes for writing.
    ///
    /// # Panics
    /// If another handle to any of these blocks exists.
    fn bytes_mut(&mut self) -> &mut [u8];

    /// Returns a handle to `blocks` blocks of the same memory, starting at block `first`.
    ///
    /// # Panics
    /// If the range is not within this buffer.
    #[must_use]
    fn slice(&self, first: u32, blocks: u32) -> Self;

    /// Frees all but the first `blocks` blocks. Only the handle that `alloc` returned can shrink,
    /// and only before it is cloned.
    ///
    /// # Panics
    /// If another handle exists, or if `blocks` is 0 or exceeds the buffer's length.
    fn shrink(&mut self, blocks: u32);

    /// Returns the number of blocks that this handle covers.
    fn blocks(&self) -> u32 {
        u32::try_from(self.bytes().len() / BLOCK_BYTES).expect("a buffer has at most 2^32 blocks")
    }
}
