use std::collections::HashMap;

use super::*;
use crate::io::DiskError;
use crate::journal::batch::Kind;
use crate::journal::scan::Scanned;
use crate::journal::testing::superblock;
use crate::store::sums::{Found, PAGE_GROUPS, Regions, SumTable, SummaryAt, Table};

const VOLUME: VolumeId = VolumeId(0);
const GROUPS: u64 = 200;

/// A store in memory.
struct Store(Vec<u8>);

impl BlockRead for Store {
    fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<(), DiskError> {
        let from = usize::try_from(offset).unwrap();
        buffer.copy_from_slice(&self.0[from..from + buffer.len()]);
        Ok(())
    }
}

impl Store {
    fn blank() -> Self {
        Self(vec![
            0;
            usize::try_from(GROUPS * GROUP_BLOCKS).unwrap()
                * BLOCK_BYTES
        ])
    }

    fn fill(&mut self, block: u64, with: u8) {
        let from = usize::try_from(block).unwrap() * BLOCK_BYTES;
        self.0[from..from + BLOCK_BYTES].fill(with);
    }
}

/// Returns a node and its store, after one block of every second group was written in ascending
/// order.
fn written() -> (Recovered, Store) {
    let bytes = GROUPS * GROUP_BLOCKS * BLOCK_BYTES_U64;
    let mut sums = SumTable::new(Table::Stores, std::iter::once(bytes));
    let mut store = Store::blank();
    for group in (0..GROUPS).step_by(2) {
        let block = group * GROUP_BLOCKS + 3;
        store.fill(block, 7);
        let sum = BlockSum::of(VOLUME, block, &[7; BLOCK_BYTES]);
        sums.write(VOLUME, block, 1, Seq(group + 1), |_| sum);
    }
    let mut superblock = superblock();
    superblock.applied.id = RecordId {
        epoch: Epoch(1),
        seq: Seq(GROUPS),
    };
    let recovered = Recovered {
        scanned: Scanned::no_log(&superblock),
        sums,
        sums_found: Found::default(),
        sums_forgotten: false,
        has_summary: false,
        staged: None,
        staged_forgotten: false,
        strange: Strange::default(),
        superblock,
        copies: [0, 1, 2, 3],
        copies_whole: true,
    };
    (recovered, store)
}

fn likeness(recovered: &Recovered, mut store: Store) -> Likeness {
    Expected::new(recovered).compare(VOLUME, &mut store)
}

#[test]
fn a_store_is_recognised_by_its_contents() {
    let (recovered, store) = written();
    assert_eq!(likeness(&recovered, store), Likeness::Same);
    assert_eq!(likeness(&recovered, Store::blank()), Likeness::Other);
    let (_, mut old) = written();
    for group in (GROUPS - 30..GROUPS).step_by(2) {
        old.fill(group * GROUP_BLOCKS + 3, 6);
    }
    assert_eq!(likeness(&recovered, old), Likeness::Other, "an old copy");
    let (_, mut formatted) = written();
    for block in 0..4 * GROUP_BLOCKS {
        formatted.fill(block, 9);
    }
    assert_eq!(likeness(&recovered, formatted), Likeness::Other);
}

#[test]
fn a_few_bad_blocks_do_not_make_a_store_foreign() {
    let (recovered, mut store) = written();
    for group in [0, 60] {
        store.fill(group * GROUP_BLOCKS + 3, 1);
    }
    assert_eq!(likeness(&recovered, store), Likeness::Same);
}

#[test]
fn blocks_with_pending_changes_are_not_evidence() {
    let (mut recovered, _) = written();
    recovered.scanned.parts.descriptors = vec![Descriptor {
        kind: Kind::Write,
        volume: VOLUME,
        block: 0,
        blocks: u32::try_from(GROUPS * GROUP_BLOCKS).unwrap(),
        payload: 0,
    }];
    assert_eq!(likeness(&recovered, Store::blank()), Likeness::Unknown);
    let (mut recovered, _) = written();
    recovered.superblock.applied.id.seq = Seq(0);
    assert_eq!(likeness(&recovered, Store::blank()), Likeness::Unknown);
    let (mut recovered, _) = written();
    recovered.sums.forget_volumes(1);
    assert_eq!(likeness(&recovered, Store::blank()), Likeness::Unknown);
}

#[test]
fn data_in_a_never_written_volume_makes_the_store_foreign() {
    let (mut recovered, store) = written();
    let bytes = GROUPS * GROUP_BLOCKS * BLOCK_BYTES_U64;
    recovered.sums = SumTable::new(Table::Stores, std::iter::once(bytes));
    assert_eq!(likeness(&recovered, Store::blank()), Likeness::Unknown);
    assert_eq!(likeness(&recovered, store), Likeness::Other);
    let mut labelled = Store::blank();
    labelled.fill(1, 1);
    labelled.fill(3, 1);
    assert_eq!(likeness(&recovered, labelled), Likeness::Other);
    let mut rotten = Store::blank();
    rotten.fill(1, 1);
    assert_eq!(
        likeness(&recovered, rotten),
        Likeness::Unknown,
        "a bad block"
    );
}

#[test]
fn a_blank_store_is_foreign_also_if_the_volume_has_little_data() {
    let (mut recovered, _) = written();
    let bytes = GROUPS * GROUP_BLOCKS * BLOCK_BYTES_U64;
    recovered.sums = SumTable::new(Table::Stores, std::iter::once(bytes));
    for block in 0..18 {
        let sum = BlockSum::of(VOLUME, block, &[7; BLOCK_BYTES]);
        recovered.sums.write(VOLUME, block, 1, Seq(1), |_| sum);
    }
    assert_eq!(likeness(&recovered, Store::blank()), Likeness::Other);
    let mut rotten = Store::blank();
    for block in 3..17 {
        rotten.fill(block, 7);
    }
    assert_eq!(
        likeness(&recovered, rotten),
        Likeness::Unknown,
        "bad blocks"
    );
}

/// A large store in which one block of each group was written, in ascending order. `latest` is the
/// fill byte of the last 200 groups.
struct Large {
    latest: u8,
}

const LARGE_GROUPS: u64 = 300 * PAGE_GROUPS as u64;

impl Large {
    fn byte(&self, group: u64) -> u8 {
        if group + 200 < LARGE_GROUPS {
            7
        } else {
            self.latest
        }
    }
}

impl BlockRead for Large {
    fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<(), DiskError> {
        let first = offset / BLOCK_BYTES_U64;
        for (block, bytes) in (first..).zip(buffer.chunks_exact_mut(BLOCK_BYTES)) {
            let is_written = block % GROUP_BLOCKS == 3;
            bytes.fill(if is_written {
                self.byte(block / GROUP_BLOCKS)
            } else {
                0
            });
        }
        Ok(())
    }
}

/// A sparse checksum file, keyed by block offset.
#[derive(Default)]
struct Sums(HashMap<u64, Vec<u8>>);

impl BlockRead for Sums {
    fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<(), DiskError> {
        for (at, bytes) in (offset..)
            .step_by(BLOCK_BYTES)
            .zip(buffer.chunks_exact_mut(BLOCK_BYTES))
        {
            match self.0.get(&at) {
                Some(block) => bytes.copy_from_slice(block),
                None => bytes.fill(0),
            }
        }
        Ok(())
    }
}

/// A start keeps very few pages in memory, and they must be those that recognition samples.
#[test]
fn a_start_loads_the_checksums_that_recognition_needs() {
    let sizes = || std::iter::once(LARGE_GROUPS * GROUP_BLOCKS * BLOCK_BYTES_U64);
    let (mut table, mut file) = (SumTable::new(Table::Stores, sizes()), Sums::default());
    let store = Large { latest: 8 };
    for group in 0..LARGE_GROUPS {
        let block = group * GROUP_BLOCKS + 3;
        let sum = BlockSum::of(VOLUME, block, &[store.byte(group); BLOCK_BYTES]);
        table.write(VOLUME, block, 1, Seq(group + 1), |_| sum);
    }
    let mut block = vec![0; BLOCK_BYTES];
    while let Some(offset) = table.take_dirty(&mut block) {
        file.0.insert(offset, block.clone());
    }
    let (mut recovered, _) = written();
    recovered.superblock.applied.id.seq = Seq(LARGE_GROUPS);
    // These tables describe the small volume of `written`.
    recovered.scanned.parts.tables.clear();
    let summary = table.summary(1).expect("all is written");
    let at = SummaryAt {
        superblock: 1,
        written: Regions::NONE,
    };
    let newest = Seq(LARGE_GROUPS);
    let summed = SumTable::from_summary(&summary, &at, sizes(), &mut file, 0, newest);
    let (read, _) = SumTable::load_at_most(0, Table::Stores, sizes(), &mut file, Seq(LARGE_GROUPS));
    for sums in [summed.expect("the summary is valid").0, read] {
        recovered.sums = sums;
        let likeness = |store: &mut Large| Expected::new(&recovered).compare(VOLUME, store);
        assert_eq!(likeness(&mut Large { latest: 8 }), Likeness::Same);
        assert_eq!(
            likeness(&mut Large { latest: 7 }),
            Likeness::Other,
            "an old copy"
        );
    }
}
