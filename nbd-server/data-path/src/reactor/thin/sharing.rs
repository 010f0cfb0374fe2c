//! Reads from a pool's metadata how many chunks a thin volume may share with snapshots.
//!
//! A write to a shared chunk takes a new one. The device mapper's status does not show sharing, and
//! most snapshots are not even active. The layouts are those of the kernel's `dm-thin-metadata.c` and
//! `dm-btree-internal.h`.

use std::fs::OpenOptions;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use nix::libc;
use zerocopy::FromBytes;
use zerocopy::little_endian::{U32, U64};

const BLOCK_BYTES: usize = 4096;
const MAGIC: u64 = 27_022_010;
const VERSIONS: [u32; 2] = [1, 2];
const LEAF_FLAG: u32 = 2;
/// Enough for 50,000 volumes. The limit also ends a walk through damaged metadata.
const NODES_MAX: usize = 1024;
/// A pool in use commits once a second, so a second attempt rarely fails too.
const ATTEMPTS: usize = 3;

type Block = Vec<u8>;

/// The start of `struct thin_disk_superblock`.
#[derive(FromBytes)]
#[repr(C)]
struct Superblock {
    _header: [u8; 32],
    magic: U64,
    version: U32,
    _time_and_ids: [u8; 28],
    allocated_chunks: U64,
    _other_roots: [u8; 248],
    details_root: U64,
}

/// `struct node_header`, which precedes the keys and then the values.
#[derive(FromBytes)]
#[repr(C)]
struct NodeHeader {
    _checksum: U32,
    flags: U32,
    number: U64,
    entries: U32,
    entries_max: U32,
    value_bytes: U32,
    _padding: U32,
}

/// `struct disk_device_details`.
#[derive(FromBytes)]
#[repr(C)]
struct Details {
    mapped_chunks: U64,
    _creation: [u8; 12],
    /// Zero if the volume is neither a snapshot nor the origin of one.
    snapshot_time: U32,
}

/// Returns the most chunks that the volume with the number `id` shares. Returns `None` if the
/// metadata on `device` cannot be read.
pub(super) fn shared_chunks_max(device: &Path, id: u64) -> Option<u64> {
    // The page cache would keep an old copy of the metadata.
    let mut options = OpenOptions::new();
    let file = options.read(true).custom_flags(libc::O_DIRECT).open(device);
    let file = file.ok()?;
    let read = |number: u64| {
        let mut memory = vec![0; 2 * BLOCK_BYTES];
        let aligned = memory.as_ptr().align_offset(BLOCK_BYTES);
        let block = &mut memory[aligned..][..BLOCK_BYTES];
        let offset = number.checked_mul(BLOCK_BYTES as u64)?;
        file.read_exact_at(block, offset).ok()?;
        Some(block.to_vec())
    };
    (0..ATTEMPTS).find_map(|_| of_last_commit(read, id))
}

/// Each chunk that the volumes have beyond the allocated ones is a further use of a shared chunk.
fn of_last_commit(read: impl Fn(u64) -> Option<Block>, id: u64) -> Option<u64> {
    let first = read(0)?;
    let (superblock, _) = Superblock::read_from_prefix(&first).ok()?;
    if superblock.magic != MAGIC || !VERSIONS.contains(&superblock.version.get()) {
        return None;
    }
    let (mut numbers, mut mapped_chunks, mut own) =
        (vec![superblock.details_root.get()], 0_u64, None);
    for _ in 0..NODES_MAX {
        let Some(number) = numbers.pop() else { break };
        let block = read(number)?;
        let (header, body) = NodeHeader::read_from_prefix(&block).ok()?;
        let is_leaf = header.flags.get() & LEAF_FLAG != 0;
        let value_bytes = if is_leaf { size_of::<Details>() } else { 8 };
        if header.number != number || header.value_bytes.get() as usize != value_bytes {
            return None;
        }
        let (keys, values) = body.split_at_checked(header.entries_max.get() as usize * 8)?;
        for entry in 0..header.entries.get() as usize {
            let (key, _) = U64::read_from_prefix(keys.get(entry * 8..)?).ok()?;
            let value = values.get(entry * value_bytes..)?;
            if !is_leaf {
                numbers.push(U64::read_from_prefix(value).ok()?.0.get());
                continue;
            }
            let (details, _) = Details::read_from_prefix(value).ok()?;
            mapped_chunks = mapped_chunks.checked_add(details.mapped_chunks.get())?;
            if key == id {
                own = Some(details);
            }
        }
    }
    // The kernel reuses the blocks of a commit only after it has written the next superblock.
    let own = own.filter(|_| numbers.is_empty() && read(0).is_some_and(|last| last == first))?;
    let further_uses = mapped_chunks.saturating_sub(superblock.allocated_chunks.get());
    Some(match own.snapshot_time.get() {
        0 => 0,
        _ => further_uses.min(own.mapped_chunks.get()),
    })
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    fn block(fields: &[(usize, u64)]) -> Block {
        let mut block = vec![0; BLOCK_BYTES];
        for (at, value) in fields {
            block[*at..][..8].copy_from_slice(&value.to_le_bytes());
        }
        block
    }

    /// A pool of three volumes with 100 chunks each. Volume 2 is a snapshot of volume 1.
    fn pool(allocated_chunks: u64, number: u64) -> Option<Block> {
        let node = |flags: u64, entries: u64, value_bytes, rest: &[(usize, u64)]| {
            let header = [
                (0, flags << 32),
                (8, number),
                (16, entries | 2 << 32),
                (24, value_bytes),
            ];
            block(&[&header, rest].concat())
        };
        let (snapped, root) = (1 << 32, (328, 5));
        Some(match number {
            0 => block(&[(32, MAGIC), (40, 2), (72, allocated_chunks), root]),
            5 => node(1, 2, 8, &[(32, 1), (40, 3), (48, 6), (56, 7)]),
            6 => {
                let values = [(48, 100), (64, snapped), (72, 100), (88, snapped)];
                node(2, 2, 24, &[&[(32, 1), (40, 2)], &values[..]].concat())
            }
            7 => node(2, 1, 24, &[(32, 3), (48, 100)]),
            _ => return None,
        })
    }

    #[test]
    fn a_volume_shares_at_most_the_chunks_that_its_pool_has_saved() {
        let shared = |allocated, id| of_last_commit(|number| pool(allocated, number), id);
        assert_eq!(
            [200, 270, 300].map(|a| shared(a, 1)),
            [100, 30, 0].map(Some)
        );
        assert_eq!(
            [2, 3, 4].map(|id| shared(200, id)),
            [Some(100), Some(0), None]
        );
    }

    #[test]
    fn metadata_that_is_damaged_or_changes_meanwhile_gives_no_answer() {
        let reads = Cell::new(0);
        let changing = |number| pool(200 + reads.replace(reads.get() + 1), number);
        assert_eq!(of_last_commit(changing, 1), None);
        // Another magic, another version, a misplaced node, too many entries, and a circle.
        for (place, at, byte) in [(0, 32, 0), (0, 40, 3), (7, 8, 9), (6, 16, 3), (5, 48, 5)] {
            let damaged = |number| {
                let mut block = pool(200, number)?;
                if number == place {
                    block[at] = byte;
                }
                Some(block)
            };
            assert_eq!(of_last_commit(damaged, 1), None, "{place}, {at}");
        }
    }
}
