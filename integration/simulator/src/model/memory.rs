//! Memory that keeps the trait's rules to the letter, and says so loudly when the core does not.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;

use replicator::memory::{ALLOC_BLOCKS_MAX, Buffer, Memory, Purpose};
use replicator::types::BLOCK_BYTES;

use super::block::Shared;

/// What new blocks are filled with: nobody may rely on it.
const POISON: u8 = 0xc5;

thread_local! {
    /// New blocks, until somebody writes to them.
    static POISONED: Rc<Vec<u8>> = Rc::new(vec![POISON; ALLOC_BLOCKS_MAX as usize * BLOCK_BYTES]);
}

/// How much of each share is in use.
#[derive(Debug)]
struct Pool {
    total: [u32; 5],
    used: [Cell<u32>; 5],
}

#[derive(Debug)]
struct Arena {
    pool: Rc<Pool>,
    share: usize,
    /// Blocks of the share that it takes.
    blocks: u32,
    /// Others may look at these bytes for longer than the arena lives: disks and streams.
    bytes: Rc<Vec<u8>>,
    /// What disk reads brought while there were several handles, by the block where it begins.
    late: RefCell<Vec<(usize, Shared)>>,
}

impl Drop for Arena {
    fn drop(&mut self) {
        let used = &self.pool.used[self.share];
        used.set(used.get() - self.blocks);
    }
}

/// A handle. What disk reads brought is merged when somebody looks; it may not change after that.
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
    /// A disk read ended: fills this handle's blocks, piece after piece.
    pub(crate) fn fill(&self, read: Vec<Shared>) {
        let mut late = self.arena.late.borrow_mut();
        let mut at = self.first;
        for piece in read {
            let blocks = piece.blocks;
            late.push((at, piece));
            at += blocks;
        }
        assert_eq!(at, self.first + self.blocks);
    }

    /// The bytes as they are now. Writing to the buffer later does not change them.
    pub(crate) fn share(&self) -> Shared {
        if self.arena.late.borrow().is_empty() {
            return self.plain();
        }
        self.merge().clone()
    }

    /// What it holds without what disk reads brought.
    fn plain(&self) -> Shared {
        Shared {
            bytes: Rc::clone(&self.arena.bytes),
            first: self.first,
            blocks: self.blocks,
        }
    }

    fn merge(&self) -> &Shared {
        let late = self.arena.late.borrow();
        let merged = self.merged.get_or_init(|| {
            if let Some(read) = in_one_piece(&late, self.first, self.blocks) {
                return (late.len(), read);
            }
            let mut bytes = self.plain().as_slice().to_vec();
            merge(&late, self.first, &mut bytes);
            (late.len(), Shared::new(bytes))
        });
        assert_eq!(merged.0, late.len(), "looked at before its read had ended");
        &merged.1
    }
}

/// Blocks that begin at `first`, if the newest piece that has any of them has all.
fn in_one_piece(late: &[(usize, Shared)], first: usize, blocks: usize) -> Option<Shared> {
    let end = first + blocks;
    let touches = |(at, read): &&(usize, Shared)| *at < end && first < at + read.blocks;
    let (at, read) = late.iter().rev().find(touches)?;
    (*at <= first && end <= at + read.blocks).then(|| read.slice(first - at, blocks))
}

/// Lays what disk reads brought over blocks that begin at `first`.
fn merge(late: &[(usize, Shared)], first: usize, out: &mut [u8]) {
    let blocks = out.len() / BLOCK_BYTES;
    for (at, read) in late {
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
        if self.arena.late.borrow().is_empty() {
            let from = self.first * BLOCK_BYTES;
            return &self.arena.bytes[from..from + self.blocks * BLOCK_BYTES];
        }
        self.merge().as_slice()
    }

    fn bytes_mut(&mut self) -> &mut [u8] {
        let arena = Rc::get_mut(&mut self.arena).expect("written to while another handle exists");
        let late = arena.late.get_mut();
        if Rc::get_mut(&mut arena.bytes).is_none() || !late.is_empty() {
            // Others look at these bytes, or they are not in one place.
            let (from, length) = (self.first * BLOCK_BYTES, self.blocks * BLOCK_BYTES);
            let mut own = if POISONED.with(|p| Rc::ptr_eq(p, &arena.bytes)) {
                vec![POISON; length]
            } else {
                arena.bytes[from..from + length].to_vec()
            };
            merge(late, self.first, &mut own);
            arena.bytes = Rc::new(own);
            (self.first, self.merged) = (0, OnceCell::new());
            late.clear();
        }
        let bytes = Rc::get_mut(&mut arena.bytes).expect("nobody else has it");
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

/// Shares of bounded size.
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
    /// Shares for clients, core, peers and applies, in blocks, and what so many requests cover in part.
    pub(crate) fn new([clients, core, peers, applies]: [u32; 4], requests_max: u32) -> Self {
        Self(Rc::new(Pool {
            total: [clients, core, peers, applies, 2 * requests_max],
            used: [const { Cell::new(0) }; 5],
        }))
    }

    /// New blocks to which somebody writes at once, from byte `at` on.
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

    /// Memory for bytes that are there already.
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
                late: RefCell::default(),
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
