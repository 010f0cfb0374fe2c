//! The bytes that clients write.
//!
//! Each block is divided into units, and each write has a unique number, its stamp. The bytes of a
//! unit encode the stamp of the write that produced them, so any read can be traced to a write.

use std::ops::Range;

use replicator::types::{BLOCK_BYTES, BLOCK_BYTES_U64};

/// The offsets of the units within a block. They are unaligned on purpose.
const CUTS: [u64; 4] = [0, 1000, 1009, 3333];
pub(crate) const UNITS_PER_BLOCK: u64 = CUTS.len() as u64;

/// Returns the byte offset of a unit in its volume.
pub(crate) fn unit_offset(unit: u64) -> u64 {
    let cut = usize::try_from(unit % UNITS_PER_BLOCK).expect("below 4");
    unit / UNITS_PER_BLOCK * BLOCK_BYTES_U64 + CUTS[cut]
}

fn filler(stamp: u64, unit: u64) -> u8 {
    let mixed = (stamp ^ unit.wrapping_mul(0x9e37_79b9)).wrapping_mul(0xff51_afd7_ed55_8ccd);
    (mixed >> 56) as u8 | 1
}

/// Appends the bytes that write `stamp` puts into these units.
pub(crate) fn content(stamp: u64, units: Range<u64>, out: &mut Vec<u8>) {
    let (begin, before) = (unit_offset(units.start), out.len());
    let at = |unit| before + usize::try_from(unit_offset(unit) - begin).expect("1 MiB");
    out.reserve(at(units.end) - before);
    for unit in units {
        out.extend_from_slice(&stamp.to_le_bytes());
        out.resize(at(unit + 1), filler(stamp, unit));
    }
}

/// Returns the stamp in a unit's bytes, or 0 for zeroes. Fails if no write produces these bytes.
pub(crate) fn stamp_of(bytes: &[u8], unit: u64) -> Result<u64, String> {
    let (head, rest) = bytes.split_at(8);
    let stamp = u64::from_le_bytes(head.try_into().expect("8 bytes"));
    let fill = if stamp == 0 { 0 } else { filler(stamp, unit) };
    // Comparing the bytes with themselves, shifted by one, is faster than a loop.
    let filled = |(first, others): (&u8, &[u8])| *first == fill && *others == rest[..others.len()];
    if rest.split_first().is_none_or(filled) {
        Ok(stamp)
    } else {
        Err(format!(
            "unit {unit} holds torn or foreign bytes, stamp {stamp}"
        ))
    }
}

/// Returns the stamps of all units of a block.
pub(crate) fn stamps_of_block(bytes: &[u8], block: u64) -> Result<[u64; CUTS.len()], String> {
    let mut stamps = [0; CUTS.len()];
    for (stamp, unit) in stamps.iter_mut().zip(block * UNITS_PER_BLOCK..) {
        let base = block * BLOCK_BYTES_U64;
        let at = usize::try_from(unit_offset(unit) - base).expect("in a block");
        let end = usize::try_from(unit_offset(unit + 1) - base).expect("in a block");
        *stamp = stamp_of(&bytes[at..end.min(BLOCK_BYTES)], unit)?;
    }
    Ok(stamps)
}
