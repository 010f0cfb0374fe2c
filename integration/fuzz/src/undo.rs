//! Fuzzes the reader of the undo file.
//!
//! The pieces of an input are the header, one point of the recent ring, and the indexes of that
//! ring's chunks.

use replicator::io::DiskError;
use replicator::meta::superblock::{COPIES, copy_offset};
use replicator::recover::BlockRead;
use replicator::types::*;
use replicator::undo::catalogue::Catalogue;
use replicator::undo::files::{NodeFile, NodeFiles};
use replicator::undo::geometry::FILE_BYTES_MIN;
use replicator::undo::image::Image;

use crate::sums::Disk;

const CHECKSUM_AT: usize = 12;
const POINT_BYTES: usize = 512;

/// The offsets of the recent ring's table and of the ring, in the smallest file.
const TABLE_AT: u64 = 4 * BLOCK_BYTES_U64;
const RING_AT: u64 = 20 * BLOCK_BYTES_U64;

/// The offsets of the chain's checksum in an index and in the header.
const PREVIOUS_AT: usize = 40;
const CHAIN_AT: usize = 176;

/// A node whose stores and checksums are blank.
#[derive(Default)]
struct Files {
    meta: Disk,
    undo: Disk,
}

impl NodeFiles for Files {
    fn read(&mut self, file: NodeFile, offset: u64, buffer: &mut [u8]) -> Result<(), DiskError> {
        match file {
            NodeFile::Meta => self.meta.read(offset, buffer),
            NodeFile::Undo => self.undo.read(offset, buffer),
            NodeFile::Sums | NodeFile::Store(_) => Disk::default().read(offset, buffer),
        }
    }
}

fn files(input: &[u8]) -> Option<Files> {
    let (mut files, mut superblock) = (Files::default(), crate::superblock::new_node());
    (superblock.has_undo, superblock.incarnation) = (true, Incarnation(1));
    for copy in 0..COPIES {
        let mut block = [0; BLOCK_BYTES];
        superblock.encode(copy, &mut block);
        files.meta.0.insert(copy_offset(copy), block);
    }
    let mut blocks = crate::pieces(input).map(crate::block);
    let (mut header, mut table, mut chain) = (blocks.next()?, blocks.next()?, [0; 4]);
    for (offset, mut index) in (RING_AT..).step_by(BLOCK_BYTES).zip(blocks) {
        index[PREVIOUS_AT..][..4].copy_from_slice(&chain);
        crate::seal(&mut index, CHECKSUM_AT);
        chain.copy_from_slice(&index[CHECKSUM_AT..][..4]);
        files.undo.0.insert(offset, index);
    }
    header[CHAIN_AT..][..4].copy_from_slice(&chain);
    crate::seal(&mut header, CHECKSUM_AT);
    crate::seal(&mut table[..POINT_BYTES], CHECKSUM_AT);
    files.undo.0.extend([(0, header), (TABLE_AT, table)]);
    Some(files)
}

/// Returns the number of overwritten ranges, if the first blocks of the point are readable.
fn read(input: &[u8]) -> Option<usize> {
    let files = &mut files(input)?;
    let point = Catalogue::load(files).ok()?.points.pop()?;
    if let Some(name) = point.bookmark {
        crate::assert_readable(name.as_str());
    }
    let mut image = Image::open(files, &point, VolumeId(0)).ok()?;
    assert!(
        image
            .overwritten()
            .flat_map(|r| [r.start, r.end])
            .is_sorted()
    );
    let blocks = (image.bytes() / BLOCK_BYTES_U64).min(8) as usize;
    image
        .read(files, 0, &mut vec![0; blocks * BLOCK_BYTES])
        .ok()?;
    Some(image.overwritten().count())
}

/// Reads the point in an input.
pub fn check(input: &[u8]) {
    read(input);
}

/// Returns a structure of format version 1, with these values at these offsets.
fn structure(magic: &[u8], fields: &[(usize, u64)]) -> Vec<u8> {
    let mut block = crate::block(&[magic, &[1]].concat());
    for (at, value) in fields {
        block[*at..][..8].copy_from_slice(&value.to_le_bytes());
    }
    crate::without_zeroes(&block).to_vec()
}

/// Returns a file with one point, after which blocks 2 to 4 were saved as zeroes.
pub fn seeds() -> Vec<Vec<u8>> {
    let header = structure(
        b"RPLUNDOH",
        &[(32, 1), (48, FILE_BYTES_MIN), (136, 1), (152, 1)],
    );
    let point = structure(b"RPLUNDOP", &[(128, 1000 * BLOCK_BYTES_U64)]);
    let index = structure(b"RPLUNDOC", &[(10, 1), (64, 2), (74, 3)]);
    let seed = crate::joined(&[&header, &point, &index]);
    assert_eq!(read(&seed), Some(1), "the format has changed");
    vec![seed]
}
