//! Immutable, shared bytes. A block of a batch is the same memory in every journal, connection and
//! store, so the simulator rarely copies data.

use std::ops::Deref;
use std::rc::Rc;

use replicator::journal::batch::block_crc;
use replicator::memory::ALLOC_BLOCKS_MAX;
use replicator::types::{BLOCK_BYTES, VolumeId};

use crate::rng::Rng;

const SECTOR: usize = 512;

/// The contents of one block, within shared memory.
#[derive(Clone, Debug)]
pub(crate) struct Block {
    bytes: Rc<Vec<u8>>,
    at: usize,
    /// Whether the disk has corrupted the block, so that it differs from the bytes written there.
    corrupt: bool,
    /// The cached CRC, with the volume and block that it was computed for. The bytes are immutable
    /// while this handle exists.
    crc: std::cell::Cell<Option<(VolumeId, u64, u32)>>,
}

impl Block {
    /// Returns the CRC that these contents have at this position.
    pub(crate) fn crc(&self, volume: VolumeId, block: u64) -> u32 {
        if let Some((v, b, crc)) = self.crc.get()
            && (v, b) == (volume, block)
        {
            return crc;
        }
        let crc = block_crc(volume, block, self);
        self.crc.set(Some((volume, block, crc)));
        crc
    }

    pub(crate) fn zero() -> Self {
        thread_local! {
            static ZEROES: Rc<Vec<u8>> = Rc::new(vec![0; ALLOC_BLOCKS_MAX as usize * BLOCK_BYTES]);
        }
        let bytes = ZEROES.with(Rc::clone);
        Self {
            bytes,
            at: 0,
            corrupt: false,
            crc: std::cell::Cell::default(),
        }
    }

    pub(super) fn owned(bytes: Vec<u8>) -> Self {
        assert_eq!(bytes.len(), BLOCK_BYTES);
        Self {
            bytes: Rc::new(bytes),
            at: 0,
            corrupt: false,
            crc: std::cell::Cell::default(),
        }
    }

    /// Returns whether both handles point to the same memory, and so have equal contents.
    pub(super) fn is(&self, other: &Self) -> bool {
        Rc::ptr_eq(&self.bytes, &other.bytes) && self.at == other.at
    }

    /// Returns whether `next` follows this block in the same memory. The zero block precedes
    /// itself, because its memory is as large as any read.
    pub(super) fn precedes(&self, next: &Self) -> bool {
        let follows = next.at == self.at + BLOCK_BYTES;
        Rc::ptr_eq(&self.bytes, &next.bytes)
            && (follows || next.at == self.at && self.is(&Self::zero()))
    }

    /// Returns `blocks` blocks of the underlying memory, starting with this one.
    pub(super) fn share(&self, blocks: usize) -> Shared {
        Shared {
            bytes: Rc::clone(&self.bytes),
            first: self.at / BLOCK_BYTES,
            blocks,
        }
    }

    /// Returns the same bytes, marked as corrupt.
    pub(super) fn corrupt(self) -> Self {
        Self {
            corrupt: true,
            ..self
        }
    }
    /// Returns whether the disk has corrupted these bytes.
    pub(super) fn is_corrupt(&self) -> bool {
        self.corrupt
    }

    pub(crate) fn is_zero(&self) -> bool {
        self.iter().all(|&byte| byte == 0)
    }

    /// Returns handles to `blocks` consecutive blocks of `bytes`, starting at block `first`.
    pub(crate) fn all_of(
        bytes: &Rc<Vec<u8>>,
        first: usize,
        blocks: usize,
    ) -> impl Iterator<Item = Self> {
        (first..first + blocks).map(|block| Self {
            bytes: Rc::clone(bytes),
            at: block * BLOCK_BYTES,
            corrupt: false,
            crc: std::cell::Cell::default(),
        })
    }
}

impl Deref for Block {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[self.at..self.at + BLOCK_BYTES]
    }
}

/// Returns a torn block: each sector comes from `old` or from `new`, at random.
pub(super) fn mix(old: &Block, new: &Block, rng: &mut Rng) -> Block {
    let mut bytes = old.to_vec();
    let which = rng.next();
    for (i, sector) in bytes.chunks_exact_mut(SECTOR).enumerate() {
        if which >> i & 1 == 1 {
            sector.copy_from_slice(&new[i * SECTOR..(i + 1) * SECTOR]);
        }
    }
    let mixed = Block::owned(bytes);
    if old.corrupt || new.corrupt {
        mixed.corrupt()
    } else {
        mixed
    }
}

/// A snapshot of a buffer's bytes, for disks and connections. It counts against no memory share.
#[derive(Clone, Debug)]
pub(crate) struct Shared {
    pub(crate) bytes: Rc<Vec<u8>>,
    /// The offset into `bytes`, in blocks.
    pub(crate) first: usize,
    pub(crate) blocks: usize,
}

impl Shared {
    pub(super) fn new(bytes: Vec<u8>) -> Self {
        Self {
            blocks: bytes.len() / BLOCK_BYTES,
            bytes: Rc::new(bytes),
            first: 0,
        }
    }

    /// Concatenates pieces. A single piece is not copied.
    pub(crate) fn joined(pieces: &[Self]) -> Self {
        if let [piece] = pieces {
            return piece.clone();
        }
        let pieces: Vec<&[u8]> = pieces.iter().map(Self::as_slice).collect();
        Self::new(pieces.concat())
    }

    pub(super) fn as_slice(&self) -> &[u8] {
        let from = self.first * BLOCK_BYTES;
        &self.bytes[from..from + self.blocks * BLOCK_BYTES]
    }

    pub(super) fn slice(&self, first: usize, blocks: usize) -> Self {
        assert!(first + blocks <= self.blocks, "the part is within");
        Self {
            bytes: Rc::clone(&self.bytes),
            first: self.first + first,
            blocks,
        }
    }

    pub(crate) fn blocks(&self) -> impl Iterator<Item = Block> {
        Block::all_of(&self.bytes, self.first, self.blocks)
    }

    /// Flips a bit in a private copy, so that other handles are not affected.
    pub(crate) fn flip(&mut self, bit: u64) {
        let mut bytes = self.as_slice().to_vec();
        flip(&mut bytes, bit);
        *self = Self::new(bytes);
    }
}

/// Flips a bit. The index is taken modulo the number of bits.
pub(crate) fn flip(bytes: &mut [u8], bit: u64) {
    let bit = usize::try_from(bit % (bytes.len() as u64 * 8)).expect("a few MiB");
    bytes[bit / 8] ^= 1 << (bit % 8);
}
