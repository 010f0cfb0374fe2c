//! The buffer pool of the data path.
//!
//! The pool is one mapping that is created, faulted in and, if the limit allows, locked at startup.
//! It hands out runs of 4 KiB blocks as reference-counted [`PoolBuffer`]s, without using the system
//! allocator.
//!
//! The mapping is divided into shares, each with its own [`Runs`]. Reference counts and pending
//! kernel writes are tracked in a separate table with one entry for each block. A [`PoolBuffer`] is
//! not `Send`, so only the data thread uses the pool.

#![allow(unsafe_code)]

use std::cell::{Cell, RefCell};
use std::fmt;
use std::io;
use std::marker::PhantomData;
use std::num::NonZeroUsize;
use std::ptr::NonNull;
use std::rc::Rc;

use nix::libc::c_void;
use nix::sys::mman::{MapFlags, MmapAdvise, ProtFlags, madvise, mlock, mmap_anonymous, munmap};
use replicator::memory::{Buffer, Memory, Purpose};
use replicator::types::BLOCK_BYTES;

use super::runs::{CHUNK_BLOCKS, End, Runs};
use crate::channel::Usage;

const SHARES: usize = 6;
/// The index of the reactor's own share, which holds the buffers of connections.
const CONNECTIONS: usize = 5;

/// The amount of memory that [`Pool::with_source`] faults in at a time.
pub const PIECE_BYTES: usize = 4 << 20;

/// Debug builds fill freed blocks with this byte.
const POISON: u8 = 0xdb;

/// The size of each share in blocks. [`Pool::new`] rounds each up to a multiple of 2 MiB.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PoolSizes {
    /// The share for [`Purpose::Client`].
    pub client_blocks: u32,
    /// The share for [`Purpose::Edge`].
    pub edge_blocks: u32,
    /// The share for [`Purpose::Core`].
    pub core_blocks: u32,
    /// The share for [`Purpose::Apply`].
    pub apply_blocks: u32,
    /// The share for [`Purpose::Peer`].
    pub peer_blocks: u32,
    /// The share for the buffers of connections.
    pub connection_blocks: u32,
}

/// The buffer pool of the data path. Clones are handles to the same pool.
#[derive(Clone)]
pub struct Pool {
    shared: Rc<Shared>,
}

struct Shared {
    base: NonNull<u8>,
    map_bytes: NonZeroUsize,
    locked: bool,
    shares: [Share; SHARES],
    /// One entry for each block of the mapping.
    infos: Box<[BlockInfo]>,
}

struct Share {
    /// The number of the share's first block in the mapping.
    first: u32,
    runs: RefCell<Runs>,
}

/// The bookkeeping for one block.
#[derive(Default)]
struct BlockInfo {
    /// The reference count of the allocation that starts at this block.
    handles: Cell<u32>,
    /// The length of the allocation that starts at this block.
    blocks: Cell<u32>,
    /// The number of pending kernel writes into the allocation that starts at this block.
    fills: Cell<u32>,
    /// The number of pending kernel writes into this block.
    filling: Cell<u32>,
}

impl Pool {
    /// Maps the memory, faults it in, and tries to lock it.
    ///
    /// # Errors
    /// Fails if the memory cannot be mapped.
    pub fn new(sizes: &PoolSizes) -> io::Result<Self> {
        Self::with_source(sizes, &|| ())
    }

    /// Like [`Pool::new`], and calls `make_room` before it faults in each [`PIECE_BYTES`].
    pub(crate) fn with_source(sizes: &PoolSizes, make_room: &dyn Fn()) -> io::Result<Self> {
        let counts = [
            sizes.client_blocks,
            sizes.edge_blocks,
            sizes.core_blocks,
            sizes.apply_blocks,
            sizes.peer_blocks,
            sizes.connection_blocks,
        ]
        .map(|blocks| blocks.next_multiple_of(CHUNK_BLOCKS).max(CHUNK_BLOCKS));
        let mut total = 0_u32;
        let shares = counts.map(|blocks| {
            let first = total;
            total = total.saturating_add(blocks);
            Share {
                first,
                runs: RefCell::new(Runs::new(blocks)),
            }
        });
        let map_bytes = NonZeroUsize::new(total as usize * BLOCK_BYTES)
            .expect("every share has a chunk at least");
        let protection = ProtFlags::PROT_READ | ProtFlags::PROT_WRITE;
        // SAFETY: a new anonymous mapping at an address that the kernel chooses cannot overlap
        // existing memory.
        let map = unsafe { mmap_anonymous(None, map_bytes, protection, MapFlags::MAP_PRIVATE) }?;
        // Best effort: huge pages make it faster for the kernel to pin the pages of a disk
        // operation.
        //
        // SAFETY: the range is the new mapping, and the advice does not change its contents.
        let _ = unsafe { madvise(map, map_bytes.get(), MmapAdvise::MADV_HUGEPAGE) };
        // Child processes do not need the pool. Without this advice a fork would make every page
        // copy-on-write, and a page could be copied while a disk is reading into it.
        //
        // SAFETY: the range is the new mapping, and the advice does not change its contents.
        let _ = unsafe { madvise(map, map_bytes.get(), MmapAdvise::MADV_DONTFORK) };
        let base = map.cast::<u8>();
        for start in (0..map_bytes.get()).step_by(PIECE_BYTES) {
            make_room();
            let bytes = PIECE_BYTES.min(map_bytes.get() - start);
            // SAFETY: the offset is within the mapping.
            let piece = unsafe { base.add(start) };
            // One call is much faster than a fault for each page, and clients wait for this during
            // a restart. The advice exists since Linux 5.14.
            //
            // SAFETY: the range is part of the mapping, and the advice does not change its
            // contents.
            if unsafe { madvise(piece.cast(), bytes, MmapAdvise::MADV_POPULATE_WRITE) }.is_ok() {
                continue;
            }
            for offset in (0..bytes).step_by(BLOCK_BYTES) {
                // SAFETY: the offset is within the piece.
                let at = unsafe { piece.add(offset) };
                // SAFETY: the mapping is readable and writable, and no other code has its address
                // yet. The write is volatile so that the page is faulted in, although it is zero.
                unsafe { at.write_volatile(0) };
            }
        }
        // SAFETY: the range is the mapping.
        let locked = unsafe { mlock(map, map_bytes.get()) }.is_ok();
        let infos = (0..total).map(|_| BlockInfo::default()).collect();
        Ok(Self {
            shared: Rc::new(Shared {
                base,
                map_bytes,
                locked,
                shares,
                infos,
            }),
        })
    }

    /// Returns whether the memory is locked against swapping.
    pub fn locked(&self) -> bool {
        self.shared.locked
    }

    /// Returns the size of the pool.
    pub fn total_bytes(&self) -> u64 {
        self.shared.map_bytes.get() as u64
    }

    /// Returns the amount of memory that is currently allocated.
    pub fn used_bytes(&self) -> u64 {
        let free: u64 = self.shared.shares.iter().map(Share::free_bytes).sum();
        self.total_bytes() - free
    }

    /// Returns the usage of each share in blocks, in the order of the fields of [`PoolSizes`].
    pub fn shares(&self) -> [Usage; SHARES] {
        std::array::from_fn(|share| {
            let runs = self.shared.shares[share].runs.borrow();
            let limit = runs.total_blocks();
            Usage {
                used: limit - runs.free_blocks(),
                limit,
            }
        })
    }

    /// Allocates `blocks` blocks from the connection share. Returns `None` if they do not fit.
    pub fn alloc_connection(&self, blocks: u32) -> Option<PoolBuffer> {
        self.alloc_from(CONNECTIONS, End::for_size(blocks), blocks)
    }

    fn alloc_from(&self, share: usize, end: End, blocks: u32) -> Option<PoolBuffer> {
        let share = &self.shared.shares[share];
        let first = share.first + share.runs.borrow_mut().alloc_at(end, blocks)?;
        let info = &self.shared.infos[first as usize];
        info.handles.set(1);
        info.blocks.set(blocks);
        Some(PoolBuffer {
            shared: Rc::clone(&self.shared),
            head: first,
            first,
            blocks,
            not_send: PhantomData,
        })
    }

    #[inline]
    fn share(&self, purpose: Purpose) -> &Share {
        &self.shared.shares[share_of(purpose)]
    }
}

#[inline]
fn share_of(purpose: Purpose) -> usize {
    match purpose {
        Purpose::Client => 0,
        Purpose::Edge => 1,
        Purpose::Core => 2,
        Purpose::Apply => 3,
        Purpose::Peer => 4,
    }
}

impl Memory for Pool {
    type Buffer = PoolBuffer;

    fn alloc(&mut self, purpose: Purpose, blocks: u32) -> Option<PoolBuffer> {
        self.alloc_from(share_of(purpose), End::for_size(blocks), blocks)
    }

    /// At the top, the freed rest would lie between two used parts, and be too small for the next
    /// such buffer. At the bottom it joins the free space.
    fn alloc_to_shrink(&mut self, purpose: Purpose, blocks: u32) -> Option<PoolBuffer> {
        self.alloc_from(share_of(purpose), End::Bottom, blocks)
    }

    #[inline]
    fn free_blocks(&self, purpose: Purpose) -> u32 {
        self.share(purpose).runs.borrow().free_blocks()
    }

    #[inline]
    fn total_blocks(&self, purpose: Purpose) -> u32 {
        self.share(purpose).runs.borrow().total_blocks()
    }
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pool")
            .field("total_bytes", &self.total_bytes())
            .field("used_bytes", &self.used_bytes())
            .field("locked", &self.locked())
            .finish()
    }
}

impl Share {
    fn free_bytes(&self) -> u64 {
        u64::from(self.runs.borrow().free_blocks()) * BLOCK_BYTES as u64
    }
}

impl Shared {
    fn pointer(&self, block: u32) -> NonNull<u8> {
        // SAFETY: block numbers come from the shares, which allocate only blocks of the mapping.
        unsafe { self.base.add(block as usize * BLOCK_BYTES) }
    }

    fn share_with(&self, block: u32) -> &Share {
        self.shares
            .iter()
            .rev()
            .find(|share| share.first <= block)
            .expect("the first share begins at block 0")
    }

    fn free(&self, first: u32, blocks: u32) {
        if cfg!(debug_assertions) {
            let at = self.pointer(first);
            // SAFETY: the blocks are in the mapping, and the last handle to them is being dropped.
            unsafe { at.write_bytes(POISON, blocks as usize * BLOCK_BYTES) };
        }
        let share = self.share_with(first);
        share.runs.borrow_mut().free(first - share.first, blocks);
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        let map = self.base.cast::<c_void>();
        // SAFETY: the last handle is gone, and every operation in the kernel holds a handle; see
        // `Ring`.
        if let Err(error) = unsafe { munmap(map, self.map_bytes.get()) } {
            tracing::error!(%error, "the memory of the data path could not be unmapped");
        }
    }
}

/// A reference-counted handle to consecutive blocks of a [`Pool`]. An allocation is freed when the
/// last handle to any part of it is dropped.
pub struct PoolBuffer {
    shared: Rc<Shared>,
    /// The first block of the allocation.
    head: u32,
    /// The first block of this handle.
    first: u32,
    blocks: u32,
    not_send: PhantomData<*const u8>,
}

impl PoolBuffer {
    fn info(&self) -> &BlockInfo {
        &self.shared.infos[self.head as usize]
    }

    fn length(&self) -> usize {
        self.blocks as usize * BLOCK_BYTES
    }

    fn is_being_filled(&self) -> bool {
        let blocks = self.first as usize..(self.first + self.blocks) as usize;
        self.info().fills.get() > 0
            && self.shared.infos[blocks]
                .iter()
                .any(|info| info.filling.get() > 0)
    }

    /// Returns a pointer from which the kernel may read `length` bytes at offset `start`. It is
    /// valid as long as a handle to the buffer exists.
    ///
    /// # Panics
    /// Panics if the range is not within this buffer.
    pub(super) fn read_pointer(&self, start: usize, length: usize) -> *const u8 {
        self.bytes()[start..start + length].as_ptr()
    }

    /// Marks `length` bytes at offset `start` as the target of a kernel write. Any access to those
    /// blocks panics until the [`Filling`] is dropped.
    ///
    /// # Panics
    /// Panics if the range is not within this buffer.
    pub(super) fn fill(self, start: usize, length: usize) -> Filling {
        assert!(
            start <= self.length() && length <= self.length() - start,
            "only the buffer's own bytes are filled"
        );
        let info = self.info();
        info.fills.set(info.fills.get() + 1);
        let filling = Filling {
            first: self.first + (start / BLOCK_BYTES) as u32,
            end: self.first + (start + length).div_ceil(BLOCK_BYTES) as u32,
            start,
            buffer: self,
        };
        filling.count(1);
        filling
    }
}

impl Buffer for PoolBuffer {
    fn bytes(&self) -> &[u8] {
        assert!(
            !self.is_being_filled(),
            "a buffer must not be accessed while the kernel fills it"
        );
        let at = self.shared.pointer(self.first);
        // SAFETY: this handle keeps the blocks allocated. They are initialized, because the kernel
        // zeroed the mapping. Nothing writes to them: `bytes_mut` requires the only handle, and the
        // assertion above excludes a kernel write.
        unsafe { std::slice::from_raw_parts(at.as_ptr(), self.length()) }
    }

    fn bytes_mut(&mut self) -> &mut [u8] {
        assert_eq!(
            self.info().handles.get(),
            1,
            "a shared buffer is not written to"
        );
        let at = self.shared.pointer(self.first);
        // SAFETY: as in `bytes`; this is the only handle to the allocation, and it is borrowed
        // mutably.
        unsafe { std::slice::from_raw_parts_mut(at.as_ptr(), self.length()) }
    }

    fn slice(&self, first: u32, blocks: u32) -> Self {
        assert!(
            blocks > 0 && first <= self.blocks && blocks <= self.blocks - first,
            "a slice lies within its buffer"
        );
        let mut part = self.clone();
        part.first += first;
        part.blocks = blocks;
        part
    }

    fn shrink(&mut self, blocks: u32) {
        let info = self.info();
        assert_eq!(info.handles.get(), 1, "a shared buffer does not shrink");
        assert!(
            self.first == self.head && self.blocks == info.blocks.get(),
            "only the handle to a whole allocation shrinks"
        );
        assert!(
            (1..=self.blocks).contains(&blocks),
            "a buffer shrinks to a part of it"
        );
        if blocks < self.blocks {
            info.blocks.set(blocks);
            self.shared.free(self.first + blocks, self.blocks - blocks);
            self.blocks = blocks;
        }
    }

    fn blocks(&self) -> u32 {
        self.blocks
    }
}

impl Clone for PoolBuffer {
    fn clone(&self) -> Self {
        let handles = &self.info().handles;
        handles.set(
            handles
                .get()
                .checked_add(1)
                .expect("the reference count fits into a u32"),
        );
        Self {
            shared: Rc::clone(&self.shared),
            ..*self
        }
    }
}

impl Drop for PoolBuffer {
    fn drop(&mut self) {
        let info = self.info();
        let left = info.handles.get() - 1;
        info.handles.set(left);
        if left == 0 {
            self.shared.free(self.head, info.blocks.get());
        }
    }
}

impl fmt::Debug for PoolBuffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PoolBuffer({}+{})", self.first, self.blocks)
    }
}

/// A guard for blocks that the kernel is writing to.
#[derive(Debug)]
pub(super) struct Filling {
    buffer: PoolBuffer,
    first: u32,
    end: u32,
    start: usize,
}

impl Filling {
    /// Returns the address that the kernel may write to.
    pub(super) fn pointer(&self) -> *mut u8 {
        let at = self.buffer.shared.pointer(self.buffer.first);
        // SAFETY: `fill` has checked that the range lies within the buffer.
        unsafe { at.add(self.start) }.as_ptr()
    }

    fn count(&self, by: i32) {
        for info in &self.buffer.shared.infos[self.first as usize..self.end as usize] {
            let now = info.filling.get().checked_add_signed(by);
            info.filling
                .set(now.expect("fills are begun and ended once"));
        }
    }
}

impl Drop for Filling {
    fn drop(&mut self) {
        self.count(-1);
        let info = self.buffer.info();
        info.fills.set(info.fills.get() - 1);
    }
}

#[cfg(test)]
impl PoolSizes {
    /// The smallest possible pool.
    pub(super) const ONES: Self = Self {
        client_blocks: 1,
        edge_blocks: 1,
        core_blocks: 1,
        apply_blocks: 1,
        peer_blocks: 1,
        connection_blocks: 1,
    };
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use proptest::prelude::*;

    use super::*;

    fn small_pool() -> Pool {
        Pool::new(&PoolSizes::ONES).unwrap()
    }

    fn panics<T>(f: impl FnOnce() -> T) -> bool {
        catch_unwind(AssertUnwindSafe(f)).is_err()
    }

    #[test]
    fn an_allocation_is_freed_with_its_last_handle() {
        let mut pool = small_pool();
        let buffer = pool.alloc(Purpose::Client, 4).unwrap();
        let part = buffer.slice(2, 1);
        assert_eq!(pool.free_blocks(Purpose::Client), CHUNK_BLOCKS - 4);
        drop(buffer);
        assert_eq!(pool.free_blocks(Purpose::Client), CHUNK_BLOCKS - 4);
        drop(part);
        assert_eq!(pool.free_blocks(Purpose::Client), CHUNK_BLOCKS);
        assert_eq!(pool.used_bytes(), 0);
    }

    #[test]
    fn a_forked_process_does_not_inherit_the_pool() {
        let pool = small_pool();
        let start = format!("{:x}-", pool.shared.base.as_ptr() as usize);
        let maps = std::fs::read_to_string("/proc/self/smaps").unwrap();
        let mut lines = maps.lines().skip_while(|line| !line.starts_with(&start));
        let flags = lines.find(|line| line.starts_with("VmFlags:")).unwrap();
        assert!(flags.split(' ').any(|flag| flag == "dc"), "{flags}");
    }

    #[test]
    fn a_shared_buffer_is_neither_written_nor_shrunk() {
        let mut pool = small_pool();
        let mut buffer = pool.alloc(Purpose::Core, 2).unwrap();
        let mut other = buffer.slice(1, 1);
        assert!(panics(|| buffer.bytes_mut()[0] = 1));
        assert!(panics(|| other.bytes_mut()[0] = 1));
        assert!(panics(|| buffer.shrink(1)));
        assert!(panics(|| buffer.slice(1, 2)));
        drop(other);
        buffer.bytes_mut()[0] = 1;
        assert!(panics(|| buffer.shrink(0)));
        buffer.shrink(1);
        assert_eq!(buffer.bytes().len(), BLOCK_BYTES);
        assert_eq!(pool.free_blocks(Purpose::Core), CHUNK_BLOCKS - 1);
    }

    #[test]
    fn reading_blocks_that_the_kernel_is_filling_panics() {
        let mut pool = small_pool();
        let buffer = pool.alloc(Purpose::Core, 4).unwrap();
        let filling = buffer.slice(1, 2).fill(BLOCK_BYTES, BLOCK_BYTES);
        assert!(panics(|| buffer.bytes()[0]));
        assert_eq!(buffer.slice(0, 2).bytes().len(), 2 * BLOCK_BYTES);
        drop(filling);
        assert_eq!(buffer.bytes().len(), 4 * BLOCK_BYTES);
    }

    #[test]
    fn shrunk_buffers_leave_the_rest_of_their_share_in_one_piece() {
        let mut pool = small_pool();
        let shrunk = |_| {
            let mut buffer = pool.alloc_to_shrink(Purpose::Core, 129).unwrap();
            buffer.shrink(8);
            buffer
        };
        let _held = Vec::from_iter((0..CHUNK_BLOCKS / 16).map(shrunk));
        assert!(pool.alloc(Purpose::Core, CHUNK_BLOCKS / 2).is_some());
    }

    #[test]
    fn one_share_can_not_use_up_another() {
        let mut pool = small_pool();
        let mut held = Vec::new();
        while let Some(buffer) = pool.alloc(Purpose::Client, 8) {
            held.push(buffer);
        }
        assert_eq!(pool.free_blocks(Purpose::Client), 0);
        assert!(pool.alloc(Purpose::Peer, CHUNK_BLOCKS).is_some());
        assert!(pool.alloc(Purpose::Core, CHUNK_BLOCKS).is_some());
        assert!(pool.alloc_connection(CHUNK_BLOCKS).is_some());
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn a_buffer_keeps_its_contents_until_it_is_dropped(
            steps in proptest::collection::vec((1..=40_u32, any::<usize>(), 0..4_u8), 1..200)
        ) {
            let mut pool = small_pool();
            let mut live: Vec<(PoolBuffer, u8)> = Vec::new();
            for (index, (blocks, which, action)) in steps.into_iter().enumerate() {
                let mark = (index % 251) as u8;
                if action < 2 {
                    if let Some(mut buffer) = pool.alloc(Purpose::Peer, blocks) {
                        buffer.bytes_mut().fill(mark);
                        live.push((buffer, mark));
                    }
                } else if !live.is_empty() {
                    let index = which % live.len();
                    if action == 2 {
                        let (buffer, mark) = live.swap_remove(index);
                        prop_assert!(buffer.bytes().iter().all(|byte| *byte == mark));
                    } else {
                        let keep = 1 + blocks % live[index].0.blocks();
                        live[index].0.shrink(keep);
                    }
                }
            }
            for (buffer, mark) in &live {
                prop_assert!(buffer.bytes().iter().all(|byte| byte == mark));
            }
            drop(live);
            prop_assert!(pool.alloc(Purpose::Peer, CHUNK_BLOCKS).is_some());
        }
    }
}
