//! Counts the reads of an image. The simulator tests its contents under faults.

use std::collections::BTreeMap;

use super::*;
use crate::meta::superblock::COPIES;
use crate::store::sums::{BlockSum, SumTable, Table};
use crate::undo::chunk::{Entry, Index};
use crate::undo::geometry::{POINTS_PER_BLOCK, RingId};

const VOLUME: VolumeId = VolumeId(0);
const BLOCKS: u64 = 100_000;

/// A node whose store is one hole.
struct Node {
    blocks: BTreeMap<(u8, u64), [u8; BLOCK_BYTES]>,
    header: Header,
    has_holes: bool,
    /// How often the reader has waited for the disk, and how many blocks it has read.
    waits: u64,
    read_blocks: u64,
}

impl Node {
    fn new() -> Self {
        let mut superblock = crate::journal::testing::superblock();
        superblock.has_undo = true;
        let header = Header {
            incarnation: superblock.incarnation,
            file_bytes: 1 << 30,
            saved_until: Seq(1 << 40),
            ..Header::default()
        };
        let mut node = Self {
            blocks: BTreeMap::new(),
            header,
            has_holes: true,
            waits: 0,
            read_blocks: 0,
        };
        for copy in 0..COPIES {
            superblock.encode(copy, node.block(NodeFile::Meta, copy_offset(copy)));
        }
        node
    }

    fn block(&mut self, file: NodeFile, offset: u64) -> &mut [u8] {
        let file = match file {
            NodeFile::Meta => 0,
            NodeFile::Undo => 1,
            NodeFile::Sums => 2,
            NodeFile::Store(_) => 3,
        };
        self.blocks
            .entry((file, offset))
            .or_insert([0; BLOCK_BYTES])
    }

    fn add_point(&mut self) -> Point {
        let bounds = self.header.rings[0];
        let mut point = Point::labelled(RecordId::NONE, Default::default());
        (point.number, point.position, point.chain) = (bounds.next, bounds.head, bounds.chain);
        point.sizes[0] = BLOCKS * BLOCK_BYTES_U64;
        let mut parts = self
            .header
            .area(RingId::Recent)
            .table_parts(point.number / POINTS_PER_BLOCK, 1);
        point.encode(self.block(NodeFile::Undo, parts.next().unwrap().offset));
        self.header.rings[0].next += 1;
        point
    }

    /// Appends a chunk in which `blocks` are filled with `byte`.
    fn save(&mut self, blocks: Range<u64>, byte: u8) {
        let (bounds, area) = (self.header.rings[0], self.header.area(RingId::Recent));
        let mut head = bounds.head + 1;
        let entries = blocks.map(|block| {
            let mut sum = BlockSum::ZERO;
            if byte > 0 {
                self.block(NodeFile::Undo, area.offset(head)).fill(byte);
                (head, sum) = (head + 1, BlockSum::of(VOLUME, block, &[byte; BLOCK_BYTES]));
            }
            Entry {
                volume: VOLUME,
                block,
                blocks: 1,
                sum,
            }
        });
        let index = Index {
            entries: entries.collect(),
            generation: self.header.generation,
            position: bounds.head,
            applied: Seq(1),
            previous: bounds.chain,
            shared: None,
        };
        self.header.rings[0].chain =
            index.encode(self.block(NodeFile::Undo, area.offset(bounds.head)));
        self.header.rings[0].head = head;
    }

    fn open(&mut self, point: &Point) -> Image {
        let header = self.header;
        header.encode(self.block(NodeFile::Undo, 0));
        Image::open(self, point, VOLUME).unwrap()
    }
}

impl NodeFiles for Node {
    fn read(&mut self, file: NodeFile, offset: u64, buffer: &mut [u8]) -> Result<(), DiskError> {
        self.read_all(&mut [FileRead::new(file, offset, buffer)]);
        Ok(())
    }

    fn read_all(&mut self, reads: &mut [FileRead<'_>]) {
        self.waits += u64::from(!reads.is_empty());
        for read in reads {
            let offsets = (read.offset..).step_by(BLOCK_BYTES);
            for (block, offset) in read.buffer.chunks_exact_mut(BLOCK_BYTES).zip(offsets) {
                block.copy_from_slice(self.block(read.file, offset));
                self.read_blocks += 1;
            }
            read.result = Ok(());
        }
    }

    fn next_hole(&mut self, _: NodeFile, offset: u64) -> Option<Range<u64>> {
        self.has_holes.then_some(offset..BLOCKS * BLOCK_BYTES_U64)
    }
}

#[test]
fn indexes_are_read_many_at_a_time_and_the_first_copy_wins() {
    // Many points with chunks of all lengths, and one point before a bulk copy.
    for is_bulk in [false, true] {
        let (mut node, mut expected) = (Node::new(), vec![0; 3000]);
        let point = node.add_point();
        for n in 0..2000 {
            let (first, byte) = (n * 37 % 2990, (n % 255 + 1) as u8);
            let blocks = first..first + if is_bulk && n % 500 > 0 { 4 } else { 1 + n % 3 };
            let old = expected[blocks.start as usize..blocks.end as usize].iter_mut();
            old.filter(|old| **old == 0).for_each(|old| *old = byte);
            node.save(blocks, byte);
            if !is_bulk && n % 20 == 0 {
                node.add_point();
            }
        }
        let mut image = node.open(&point);
        assert!(
            node.waits < 130 && node.read_blocks < 2200,
            "{} {}",
            node.waits,
            node.read_blocks
        );
        let mut found = vec![9; expected.len() * BLOCK_BYTES];
        image.read(&mut node, 0, &mut found).unwrap();
        assert!(found.iter().step_by(BLOCK_BYTES).eq(&expected));
        assert!(
            image
                .overwritten()
                .flatten()
                .eq((0..3000).filter(|b| expected[*b as usize] > 0))
        );
    }
}

#[test]
fn scattered_reads_share_two_waits_for_the_disk() {
    let mut node = Node::new();
    let point = node.add_point();
    node.save(1000..1001, 7);
    let mut image = node.open(&point);
    let ranges = Vec::from_iter((0..32).map(|n| n * 1000..n * 1000 + 1));
    for waits in [3, 2] {
        (node.waits, node.read_blocks) = (0, 0);
        image
            .read_ranges(&mut node, &ranges, &mut vec![0; 32 * BLOCK_BYTES])
            .unwrap();
        assert_eq!(node.waits, waits);
    }
    assert_eq!(node.read_blocks, 32 + 6);
}

#[test]
fn a_hole_is_zeroes_only_if_its_checksum_agrees_and_it_has_no_saved_data() {
    let mut node = Node::new();
    let point = node.add_point();
    node.save(10..12, 7);
    node.save(11..20, 0);
    let mut table = SumTable::new(Table::Stores, [point.sizes[0]].into_iter());
    table.write(VOLUME, 18, 4, Seq(1), |_| BlockSum::LOST);
    table.zero(VOLUME, 64, 16, Seq(node.header.saved_until.0 + 1));
    let mut page = [0; BLOCK_BYTES];
    let offset = table.take_dirty(&mut page).unwrap();
    node.block(NodeFile::Sums, offset).copy_from_slice(&page);
    let mut image = node.open(&point);
    for (has_holes, count_max, ends) in [
        (true, 9, &[10, 12, 20, 22, 64, 80, BLOCKS][..]),
        (true, 1, &[10]),
        (false, 9, &[12, 20, BLOCKS]),
    ] {
        node.has_holes = has_holes;
        let found = image.stretches(&mut node, 0..BLOCKS, count_max).unwrap();
        assert_eq!(Vec::from_iter(found.iter().map(|s| s.end)), ends);
        assert_eq!(found[0].is_zero, has_holes);
    }
    assert!(node.read_blocks < BLOCKS / 300);
}
