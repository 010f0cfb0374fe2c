//! Reads the header and the tables of an undo file.

use super::geometry::{POINTS_PER_BLOCK, Part, RingId};
use super::header::Header;
use super::point::Point;
use crate::io::disk::{BlockRead, DiskError};
use crate::types::*;

/// The most blocks of a table in one read (1 MiB).
const READ_BLOCKS_MAX: u64 = 256;

/// The header and the points of an undo file.
#[derive(Clone, Debug)]
pub struct Contents {
    pub(crate) header: Header,
    /// The points of each ring, oldest first. A damaged entry is left out.
    pub(crate) points: [Vec<Point>; 2],
}

impl Contents {
    /// Reads a file. Returns `None` if it has no intact header.
    ///
    /// # Errors
    /// If the header or a table cannot be read.
    pub fn load(file: &mut impl BlockRead) -> Result<Option<Self>, DiskError> {
        let Some(header) = Header::load(file)? else {
            return Ok(None);
        };
        let [recent, hourly] = RingId::ALL.map(|ring| read_table(file, &header, ring, 0));
        let points = [recent?, hourly?];
        Ok(Some(Self { header, points }))
    }
}

/// Reads the points of a ring, from the one with the number `from` on.
pub(super) fn read_table(
    file: &mut impl BlockRead,
    header: &Header,
    ring: RingId,
    from: u64,
) -> Result<Vec<Point>, DiskError> {
    let (mut bounds, area) = (header.rings[ring as usize], header.area(ring));
    bounds.first = bounds.first.max(from);
    let end = bounds.next.div_ceil(POINTS_PER_BLOCK);
    let (mut points, mut position) = (Vec::new(), bounds.tail);
    for first in (bounds.first / POINTS_PER_BLOCK..end).step_by(READ_BLOCKS_MAX as usize) {
        let blocks = (end - first).min(READ_BLOCKS_MAX) as u32;
        let mut bytes = vec![0; blocks as usize * BLOCK_BYTES];
        read_parts(file, area.table_parts(first, blocks), &mut bytes)?;
        for (number, entry) in (first * POINTS_PER_BLOCK..).zip(Point::decode_all(&bytes)) {
            if let Some(point) = entry
                && (point.generation, point.ring, point.number) == (header.generation, ring, number)
                && (bounds.first..bounds.next).contains(&number)
                && (position..=bounds.head).contains(&point.position)
            {
                position = point.position;
                points.push(point);
            }
        }
    }
    Ok(points)
}

/// Reads a range that may wrap around the end of its area.
fn read_parts(
    file: &mut impl BlockRead,
    mut parts: impl Iterator<Item = Part>,
    bytes: &mut [u8],
) -> Result<(), DiskError> {
    parts.try_for_each(|part| {
        let rest = &mut bytes[part.first as usize * BLOCK_BYTES..];
        file.read(part.offset, &mut rest[..part.blocks as usize * BLOCK_BYTES])
    })
}
