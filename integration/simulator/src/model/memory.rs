//! An implementation of the core's `Memory` trait that panics when the core breaks one of the
//! trait's rules.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;

use replicator::memory::{ALLOC_BLOCKS_MAX, Buffer, Memory, Purpose};
use replicator::types::BLOCK_BYTES;

use super::block::Shared;

/// The byte that new buffers are filled with, to expose code that relies on zeroes.
const POISON: u8 = 0xc5;

thread_local! {
    /// The shared contents of all new buffers until their first write.
    static POISONED: Rc<Vec<u8>> = Rc::new(vec![POISON; ALLOC_BLOCKS_MAX as usize * BLOCK_BYTES]);
}

/// The size and the usage of each share, in blocks.
#[derive(Debug)]
struct Pool {
    total: [u32; 5],
    used: [Cell<u32>; 5],
}

#[derive(Debug)]
struct Arena {
    pool: Rc<Pool>,
    share: usize,
    /// The number of blocks charged to the share.
    blocks: u32,
    /// The contents. Disks and connections may keep them alive after the arena is dropped.
    bytes: Rc<Vec<u8>>,
    /// The results of disk reads into this arena, each with its first block. They are kept apart
    /// because several handles may exist.
    reads: RefCell<Vec<(usize, Shared)>>,
}

impl Drop for Arena {
    fn drop(&mut self) {
        let used = &self.pool.used[self.share];
        used.set(used.get() - self.blocks);
    }
}

/// A handle to a buffer. The results of disk reads are merged into it on first access, and no read
/// may complete after that.
#[derive(Debug)]
pub(crate) struct SimBuffer {
    arena: Rc<Arena>,
    first: usize,
    blocks: usize,
    merged: OnceCell<(usize, Shared)>,
}

impl Clone for SimBuffer {
    fn clone(&self) -> Self {
        self.slice(0, Buffer::blocks(self))
    }
}

impl SimBuffer {
    /// Fills the buffer with the consecutive pieces that a disk read returned.
    pub(crate) fn fill(&self, read: Vec<Shared>) {
        let mut reads = self.arena.reads.borrow_mut();
        let mut at = self.first;
        for piece in read {
            let blocks = piece.blocks;
            reads.push((at, piece));
            at += blocks;
        }
        assert_eq!(at, self.first + self.blocks);
    }

    /// Returns a snapshot of the bytes. Later writes to the buffer do not change it.
    pub(crate) fn share(&self) -> Shared {
        if self.arena.reads.borrow().is_empty() {
            return self.plain();
        }
        self.merge().clone()
    }

    /// Returns the contents without the results of disk reads.
    fn plain(&self) -> Shared {
        Shared {
            bytes: Rc::clone(&self.arena.bytes),
            first: self.first,
            blocks: self.blocks,
        }
    }

    fn merge(&self) -> &Shared {
        let reads = self.arena.reads.borrow();
        let merged = self.merged.get_or_init(|| {
            if let Some(read) = in_one_piece(&reads, self.first, self.blocks) {
                return (reads.len(), read);
            }
            let mut bytes = self.plain().as_slice().to_vec();
            merge(&reads, self.first, &mut bytes);
            (reads.len(), Shared::new(bytes))
        });
        assert_eq!(
            merged.0,
            reads.len(),
            "a buffer is accessed before its read has completed"
        );
        &merged.1
    }
}

/// Returns the blocks from `first` on without a copy, if the newest piece that overlaps them
/// contains them all.
fn in_one_piece(reads: &[(usize, Shared)], first: usize, blocks: usize) -> Option<Shared> {
    let end = first + blocks;
    let touches = |(at, read): &&(usize, Shared)| *at < end && first < at + read.blocks;
    let (at, read) = reads.iter().rev().find(touches)?;
    (*at <= first && end <= at + read.blocks).then(|| read.slice(first - at, blocks))
}

/// Copies the results of disk reads into `out`, which begins at block `first`.
fn merge(reads: &[(usize, Shared)], first: usize, out: &mut [u8]) {
    let blocks = out.len() / BLOCK_BYTES;
    for (at, read) in reads {
        let begin = (*at).max(first);
        let end = (at + read.blocks).min(first + blocks);
        if begin < end {
            let part = read.slice(begin - at, end - begin);
            out[(begin - first) * BLOCK_BYTES..(end - first) * BLOCK_BYTES]
                .copy_from_slice(part.as_slice());
        }
    }
}

impl Buffer for SimBuffer {
    fn bytes(&self) -> &[u8] {
        if self.arena.reads.borrow().is_empty() {
            let from = self.first * BLOCK_BYTES;
            return &self.arena.bytes[from..from + self.blocks * BLOCK_BYTES];
        }
        self.merge().as_slice()
    }

    fn bytes_mut(&mut self) -> &mut [u8] {
        let arena = Rc::get_mut(&mut self.arena).expect("written to while another handle exists");
        let reads = arena.reads.get_mut();
        if Rc::get_mut(&mut arena.bytes).is_none() || !reads.is_empty() {
            // The bytes are shared or scattered, so this handle needs a private copy.
            let (from, length) = (self.first * BLOCK_BYTES, self.blocks * BLOCK_BYTES);
            let mut own = if POISONED.with(|p| Rc::ptr_eq(p, &arena.bytes)) {
                vec![POISON; length]
            } else {
                arena.bytes[from..from + length].to_vec()
            };
            merge(reads, self.first, &mut own);
            arena.bytes = Rc::new(own);
            (self.first, self.merged) = (0, OnceCell::new());
            reads.clear();
        }
        let bytes = Rc::get_mut(&mut arena.bytes).expect("the bytes are not shared");
        let from = self.first * BLOCK_BYTES;
        &mut bytes[from..from + self.blocks * BLOCK_BYTES]
    }

    fn slice(&self, first: u32, blocks: u32) -> Self {
        let (first, blocks) = (first as usize, blocks as usize);
        assert!(first + blocks <= self.blocks, "the slice is within");
        Self {
            arena: Rc::clone(&self.arena),
            first: self.first + first,
            blocks,
            merged: OnceCell::new(),
        }
    }

    fn shrink(&mut self, blocks: u32) {
        assert!(blocks > 0 && blocks as usize <= self.blocks && self.first == 0);
        let arena = Rc::get_mut(&mut self.arena).expect("shrunk while another handle exists");
        let used = &arena.pool.used[arena.share];
        used.set(used.get() - (arena.blocks - blocks));
        arena.blocks = blocks;
        self.blocks = blocks as usize;
    }

    fn blocks(&self) -> u32 {
        u32::try_from(self.blocks).expect("at most 512 blocks")
    }
}

/// The memory of one node, divided into bounded shares.
#[derive(Debug)]
pub(crate) struct SimMemory(Rc<Pool>);

fn share(purpose: Purpose) -> usize {
    match purpose {
        Purpose::Client => 0,
        Purpose::Core => 1,
        Purpose::Peer => 2,
        Purpose::Apply => 3,
        Purpose::Edge => 4,
    }
}

impl SimMemory {
    /// Creates the shares, sized in blocks. The edge share has two blocks per request, for its
    /// partial first and last blocks.
    pub(crate) fn new([clients, core, peers, applies]: [u32; 4], requests_max: u32) -> Self {
        Self(Rc::new(Pool {
            total: [clients, core, peers, applies, 2 * requests_max],
            used: [const { Cell::new(0) }; 5],
        }))
    }

    /// Allocates a buffer and lets `write` append its contents from byte `at` on.
    pub(crate) fn alloc_written(
        &self,
        purpose: Purpose,
        blocks: u32,
        at: usize,
        write: impl FnOnce(&mut Vec<u8>),
    ) -> Option<SimBuffer> {
        if blocks > self.free_blocks(purpose) {
            return None;
        }
        let length = blocks as usize * BLOCK_BYTES;
        let mut bytes = Vec::with_capacity(length);
        bytes.resize(at, POISON);
        write(&mut bytes);
        assert!(bytes.len() <= length, "it was written past the end");
        bytes.resize(length, POISON);
        self.adopt(purpose, Shared::new(bytes))
    }

    /// Charges existing bytes to a share and returns them as a buffer, if the share has space.
    pub(crate) fn adopt(&self, purpose: Purpose, shared: Shared) -> Option<SimBuffer> {
        let blocks = u32::try_from(shared.blocks).expect("at most 512 blocks");
        assert!((1..=ALLOC_BLOCKS_MAX).contains(&blocks));
        if blocks > self.free_blocks(purpose) {
            return None;
        }
        let share = share(purpose);
        let used = &self.0.used[share];
        used.set(used.get() + blocks);
        Some(SimBuffer {
            arena: Rc::new(Arena {
                pool: Rc::clone(&self.0),
                share,
                blocks,
                bytes: shared.bytes,
                reads: RefCell::default(),
            }),
            first: shared.first,
            blocks: shared.blocks,
            merged: OnceCell::new(),
        })
    }
}

impl Memory for SimMemory {
    type Buffer = SimBuffer;

    fn alloc(&mut self, purpose: Purpose, blocks: u32) -> Option<SimBuffer> {
        assert!((1..=ALLOC_BLOCKS_MAX).contains(&blocks));
        if blocks > self.free_blocks(purpose) {
            return None;
        }
        let blocks = blocks as usize;
        let bytes = POISONED.with(Rc::clone);
        self.adopt(
            purpose,
            Shared {
                bytes,
                first: 0,
                blocks,
            },
        )
    }

    fn free_blocks(&self, purpose: Purpose) -> u32 {
        let share = share(purpose);
        self.0.total[share] - self.0.used[share].get()
    }

    fn total_blocks(&self, purpose: Purpose) -> u32 {
        self.0.total[share(purpose)]
    }
}
