//! Fuzzes the pages of the checksum table.

use std::collections::BTreeMap;

use replicator::io::DiskError;
use replicator::recover::BlockRead;
use replicator::store::sums::{
    BlockSum, GROUP_BLOCKS, STRIPE_BYTES, STRIPE_PAGES, SumTable, Table,
};
use replicator::types::*;

const CHECKSUM_AT: usize = 12;

/// The sizes of the volumes. Some end inside a group, one slot is empty, and one volume has two
/// pages.
const SIZES: [u64; 6] = {
    let (small, large) = (20 * BLOCK_BYTES_U64, 900 * BLOCK_BYTES_U64);
    [small, large, 0, small, small, small]
};

/// A sparse disk. Blocks that are not in the map read as zeroes.
#[derive(Default)]
pub struct Disk(pub BTreeMap<u64, [u8; BLOCK_BYTES]>);

impl BlockRead for Disk {
    fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<(), DiskError> {
        buffer.fill(0);
        let end = offset + buffer.len() as u64;
        for (at, block) in self.0.range(offset..end) {
            let from = usize::try_from(at - offset).expect("it is in the buffer");
            buffer[from..from + BLOCK_BYTES].copy_from_slice(block);
        }
        Ok(())
    }
}

fn load(table: Table, disk: &mut Disk) -> (SumTable, u32) {
    let (loaded, found) = SumTable::load(table, SIZES.into_iter(), disk, Seq(9));
    (loaded, found.whole)
}

/// Writes all dirty pages of a table to `disk`.
fn write(table: &mut SumTable, disk: &mut Disk) {
    let mut block = [0; BLOCK_BYTES];
    while let Some(offset) = table.take_dirty(&mut block) {
        disk.0.insert(offset, block);
    }
}

/// Loads a table from the input's pieces. Each piece is a page, preceded by one byte for its
/// location: slot (1 bit), table (1 bit), page (1 bit) and volume.
pub fn check(input: &[u8]) {
    let mut disk = Disk::default();
    for piece in crate::pieces(input) {
        let Some((place, page)) = piece.split_first() else {
            continue;
        };
        let (area, number) = (u64::from(place & 3), u64::from(place >> 2 & 1));
        let volume = u64::from(place >> 3);
        let offset = volume * STRIPE_BYTES + (area * STRIPE_PAGES + number) * BLOCK_BYTES_U64;
        let mut block = crate::block(page);
        crate::seal(&mut block, CHECKSUM_AT);
        disk.0.insert(offset, block);
    }
    for table in [Table::Stores, Table::Staged, Table::Image] {
        let (mut loaded, _) = load(table, &mut disk);
        loaded.outnumber(loaded.written());
        loaded.doubt(Seq(9));
        // A table that loads must survive a round trip through the encoder.
        let mut again = Disk::default();
        write(&mut loaded, &mut again);
        let (read, whole) = load(table, &mut again);
        assert_eq!((whole, read.written()), (loaded.pages(), loaded.written()));
        for volume in (0..loaded.volumes()).map(VolumeId) {
            for group in 0..loaded.groups(volume) {
                let of = |table: &SumTable| {
                    let marked = table.is_marked(volume, group);
                    (table.changed(volume, group), marked)
                };
                assert_eq!(of(&read), of(&loaded));
            }
            for block in 0..loaded.blocks(volume) {
                assert_eq!(read.sum(volume, block), loaded.sum(volume, block));
            }
        }
    }
}

/// Returns a page with one version, and a page with two.
pub fn seeds() -> Vec<Vec<u8>> {
    let mut table = SumTable::new(Table::Stores, SIZES.into_iter());
    let mut disk = Disk::default();
    let mut seeds = Vec::new();
    for seq in 1..3 {
        table.write(VolumeId(0), 3, GROUP_BLOCKS, Seq(seq), |block| {
            BlockSum::of_crc(u32::try_from(block).expect("a small volume"))
        });
        write(&mut table, &mut disk);
        let pages = disk.0.iter().map(|(offset, page)| {
            let area =
                u8::try_from(offset / (STRIPE_PAGES * BLOCK_BYTES_U64)).expect("the first page");
            [&[area][..], crate::without_zeroes(page)].concat()
        });
        let pages: Vec<_> = pages.collect();
        let pages: Vec<_> = pages.iter().map(Vec::as_slice).collect();
        seeds.push(crate::joined(&pages));
    }
    seeds
}
