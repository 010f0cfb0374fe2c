//! Tests of the checksum table, including its recovery when a crash or corruption damages a slot.

use proptest::prelude::*;

use super::page::AREA_BYTES;
use super::*;
use crate::io::disk::BlockRead;
use crate::io::disk::DiskError;

const V: VolumeId = VolumeId(1);

fn sizes() -> impl Iterator<Item = u64> {
    // The volumes have less than a group, slightly more than a page, and exactly two pages.
    [3, PAGE_BLOCKS + 5, 2 * PAGE_BLOCKS]
        .into_iter()
        .map(|b| b * BLOCK_BYTES_U64)
}

struct File(Vec<u8>);

impl File {
    fn new() -> Self {
        Self(vec![0; index(file_bytes(sizes()))])
    }

    fn save(&mut self, table: &mut SumTable) -> Vec<u64> {
        let mut offsets = Vec::new();
        let mut block = [0; BLOCK_BYTES];
        while let Some(offset) = table.take_dirty(&mut block) {
            self.0[index(offset)..index(offset) + BLOCK_BYTES].copy_from_slice(&block);
            offsets.push(offset);
        }
        assert!(table.is_clean());
        offsets
    }

    fn load(&mut self, table: Table) -> (SumTable, Found) {
        SumTable::load(table, sizes(), self, Seq(99))
    }
}

impl BlockRead for File {
    fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<(), DiskError> {
        let from = index(offset);
        let bytes = self
            .0
            .get(from..from + buffer.len())
            .ok_or(DiskError::Short)?;
        buffer.copy_from_slice(bytes);
        Ok(())
    }
}

fn sum(n: u64) -> BlockSum {
    BlockSum::of_crc(u32::try_from(n * 0x0101 + 7).expect("small"))
}

#[test]
fn a_blank_table_is_zero_for_stores_and_unknown_for_the_stage() {
    let mut file = File::new();
    let (stores, found) = file.load(Table::Stores);
    assert_eq!(found, Found::default());
    assert_eq!(stores.sum(V, PAGE_BLOCKS + 4), BlockSum::ZERO);
    assert_eq!(stores.changed(V, 0), Seq(0));
    let (staged, _) = file.load(Table::Staged);
    assert_eq!(staged.sum(V, 0), BlockSum::UNKNOWN);
}

#[test]
fn pages_round_trip_through_both_slots() {
    let mut file = File::new();
    let mut table = SumTable::new(Table::Stores, sizes());
    let last = table.blocks(V) - 1;
    for round in 1..5u64 {
        table.write(V, last - 3, 4, Seq(round), |b| sum(b + round));
        table.write(VolumeId(0), 0, 3, Seq(10 + round), |b| sum(b + round));
        assert_eq!(file.save(&mut table).len(), 2, "one page of each volume");
        let (back, found) = file.load(Table::Stores);
        assert_eq!((found.whole, found.doubtful, found.lost), (2, 0, 0));
        for block in last - 3..=last {
            assert_eq!(back.sum(V, block), sum(block + round));
        }
        assert_eq!(back.changed(V, last / GROUP_BLOCKS), Seq(round));
        assert_eq!(back.changed(VolumeId(0), 0), Seq(10 + round));
        assert_eq!(back.sum(V, last - 4), BlockSum::ZERO);
    }
}

/// Recovery sums the page versions, and increments them when it rewrites the pages.
#[test]
fn huge_page_versions_do_not_overflow() {
    let mut file = File::new();
    let mut table = SumTable::new(Table::Stores, sizes());
    table.versions.fill(NUMBER_MAX - 1);
    table.doubt(Seq(1));
    file.save(&mut table);
    let (mut back, found) = file.load(Table::Stores);
    assert_eq!(found.whole, back.pages());
    assert!(back.written() + u64::from(back.pages()) < NUMBER_MAX);
    assert!(back.count_written(Seq(0)) < NUMBER_MAX);
    back.doubt(Seq(2));
    file.save(&mut back);
}

#[test]
fn a_torn_write_leaves_the_previous_version() {
    let mut file = File::new();
    let mut table = SumTable::new(Table::Stores, sizes());
    for round in 1..6u64 {
        let before = file.0.clone();
        table.write(V, 0, 2, Seq(round), |b| sum(b + round));
        let offset = index(file.save(&mut table)[0]);
        let mut torn = File(file.0.clone());
        torn.0[offset + 512..offset + BLOCK_BYTES]
            .copy_from_slice(&before[offset + 512..offset + BLOCK_BYTES]);
        let (back, found) = torn.load(Table::Stores);
        assert_eq!(found.lost, 0);
        let expected = if round == 1 {
            BlockSum::ZERO
        } else {
            sum(round - 1)
        };
        // If only the first sector changed, the torn write still yields the intact new version.
        let got = back.sum(V, 0);
        assert!(
            got == expected || got == sum(round),
            "{got:?} in round {round}"
        );
        assert_eq!(got == expected, back.changed(V, 0) == Seq(round - 1));
    }
}

#[test]
fn a_corrupt_page_never_yields_a_wrong_checksum() {
    let mut file = File::new();
    let mut table = SumTable::new(Table::Stores, sizes());
    table.write(V, 0, PAGE_BLOCKS, Seq(1), sum);
    file.save(&mut table);
    table.write(V, 0, PAGE_BLOCKS, Seq(2), |b| sum(b + 1));
    let offset = index(file.save(&mut table)[0]);
    for at in 0..BLOCK_BYTES {
        file.0[offset + at] ^= 0x40;
        let (back, found) = file.load(Table::Stores);
        assert_eq!((found.doubtful, found.lost), (1, 0), "byte {at}");
        assert_eq!(back.sum(V, 3), sum(3), "byte {at}: the version before");
        file.0[offset + at] ^= 0x40;
    }
    let slot_0 = offset;
    let slot_1 = offset + AREA_BYTES as usize;
    file.0[slot_0 + 100] ^= 1;
    file.0[slot_1 + 100] ^= 1;
    let (mut back, found) = file.load(Table::Stores);
    assert_eq!(found.lost, 1);
    assert_eq!(back.sum(V, 3), BlockSum::UNKNOWN);
    assert_eq!(
        back.changed(V, 0),
        Seq(99),
        "a lost page counts as changed at the applied floor"
    );
    back.write(V, 3, 1, Seq(100), sum);
    file.save(&mut back);
    let (again, _) = file.load(Table::Stores);
    assert_eq!(again.sum(V, 3), sum(3));
    assert_eq!(again.sum(V, 4), BlockSum::UNKNOWN);
}

#[test]
fn a_misdirected_page_is_rejected() {
    let mut file = File::new();
    let mut table = SumTable::new(Table::Stores, sizes());
    table.write(VolumeId(2), 0, 2 * PAGE_BLOCKS, Seq(1), sum);
    let offsets = file.save(&mut table);
    let (first, second) = (index(offsets[0]), index(offsets[1]));
    let page = file.0[first..first + BLOCK_BYTES].to_vec();
    file.0[second..second + BLOCK_BYTES].copy_from_slice(&page);
    let (back, found) = file.load(Table::Stores);
    assert_eq!((found.whole, found.doubtful), (1, 1));
    assert_eq!(
        back.sum(VolumeId(2), PAGE_BLOCKS),
        BlockSum::ZERO,
        "the page counts as never written"
    );
}

#[test]
fn a_checksum_matches_only_its_own_block() {
    let mut bytes = vec![0; BLOCK_BYTES];
    assert!(BlockSum::ZERO.admits(V, 5, &bytes));
    let zero = BlockSum::of(V, 5, &bytes);
    assert!(zero.admits(V, 5, &bytes));
    bytes[4095] = 1;
    assert!(!BlockSum::ZERO.admits(V, 5, &bytes));
    assert!(!zero.admits(V, 5, &bytes));
    let one = BlockSum::of(V, 5, &bytes);
    assert!(
        one.admits(V, 5, &bytes)
            && !one.admits(V, 6, &bytes)
            && !one.admits(VolumeId(0), 5, &bytes)
    );
    assert!(BlockSum::UNKNOWN.admits(V, 5, &bytes));
}

#[test]
fn a_page_with_a_corrupt_slot_counts_as_changed_at_the_applied_floor() {
    for versions in 1..4u64 {
        let mut file = File::new();
        let mut table = SumTable::new(Table::Stores, sizes());
        let mut offsets = Vec::new();
        for round in 1..=versions {
            table.write(V, 0, 4, Seq(round), |b| sum(b + round));
            offsets = file.save(&mut table);
        }
        file.0[index(offsets[0]) + 77] ^= 1;
        let (back, found) = file.load(Table::Stores);
        assert_eq!((found.doubtful, found.lost), (1, 0));
        for group in 0..PAGE_GROUPS as u64 {
            assert_eq!(back.changed(V, group), Seq(99), "{versions} versions");
        }
        assert_eq!(back.changed(VolumeId(0), 0), Seq(0));
    }
}

#[test]
fn a_group_stays_in_doubt_until_it_is_fully_rewritten() {
    let mut file = File::new();
    let mut table = SumTable::new(Table::Stores, sizes());
    let mut offsets = Vec::new();
    for round in 1..=2 {
        table.write(V, 0, 40, Seq(round), |b| sum(b + round));
        offsets = file.save(&mut table);
    }
    assert_eq!(table.sum_for_sure(V, 3), sum(5));
    file.0[index(offsets[0]) + 77] ^= 1;
    let (mut back, _) = file.load(Table::Stores);
    assert_eq!(back.sum(V, 3), sum(4));
    assert_eq!(back.sum_for_sure(V, 3), BlockSum::UNKNOWN);
    // The doubt persists after the damaged slot is rewritten.
    for round in 0..4 {
        back.write(V, 16 + round, 1, Seq(100 + round), sum);
        file.save(&mut back);
    }
    let (mut again, found) = file.load(Table::Stores);
    assert_eq!((found.whole, found.doubtful), (1, 0));
    assert_eq!(again.changed(V, 1), Seq(103));
    assert!(again.is_marked(V, 0) && again.is_marked(V, 1) && !again.is_marked(VolumeId(0), 0));
    again.write(V, 16, 16, Seq(104), sum);
    assert!(again.is_marked(V, 0) && !again.is_marked(V, 1));
    assert_eq!(again.sum_for_sure(V, 17), sum(17));
}

#[test]
fn first_data_finds_the_next_non_zero_run() {
    let mut table = SumTable::new(Table::Stores, sizes());
    table.write(V, 5, 3, Seq(1), sum);
    table.write(V, 6, 1, Seq(2), |_| BlockSum::ZERO);
    assert_eq!(table.first_data(V, 0..20), Some((5, 1)));
    assert_eq!(table.first_data(V, 6..20), Some((7, 1)));
    assert_eq!(table.first_data(V, 8..20), None);
    assert_eq!(table.first_data(V, 8..8), None);
}

/// The golden bytes. Changing them changes the format: raise its version, and update
/// `docs/internals/format.md`.
#[test]
fn the_encoding_matches_the_golden_bytes() {
    let mut file = File::new();
    let mut table = SumTable::new(Table::Staged, sizes());
    // The volume's last page, which covers less than a group.
    table.write(V, PAGE_BLOCKS, 2, Seq(0x0102_0304_0506), |b| {
        BlockSum::of_crc(0xa0b0_c0d0 + u32::try_from(b - PAGE_BLOCKS).expect("small"))
    });
    let offsets = file.save(&mut table);
    // The page follows the previous volume's stripe, both slots of the stores' table, slot 0 of
    // this table, and one page.
    let (stripe, slot) = (4 * 64 * BLOCK_BYTES_U64, 64 * BLOCK_BYTES_U64);
    assert_eq!(offsets, [stripe + 3 * slot + BLOCK_BYTES_U64]);
    let block = &file.0[index(offsets[0])..][..BLOCK_BYTES];
    let hex: Vec<String> = block[..144]
        .chunks(16)
        .map(|line| line.iter().map(|b| format!("{b:02x}")).collect())
        .collect();
    assert_eq!(hex, GOLDEN);
    assert!(block[144..].iter().all(|&b| b == 0));
}

const GOLDEN: [&str; 9] = [
    "5250504c53554d530200010048532a95",
    "01000000000000000100000000000000",
    "01000000000000000000000000000000",
    "00000000000000000000000000000000",
    "0605040302010000d0c0b0a0d1c0b0a0",
    "01000000010000000100000000000000",
    "00000000000000000000000000000000",
    "00000000000000000000000000000000",
    "00000000000000000000000000000000",
];

/// A sparse file that grows as it is written.
#[derive(Default)]
struct SparseFile(std::collections::BTreeMap<u64, Vec<u8>>);

impl SparseFile {
    fn save(&mut self, table: &mut SumTable) {
        let mut block = [0; BLOCK_BYTES];
        while let Some(offset) = table.take_dirty(&mut block) {
            self.0.insert(offset, block.to_vec());
        }
    }
}

impl BlockRead for SparseFile {
    fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<(), DiskError> {
        for (at, block) in (offset..)
            .step_by(BLOCK_BYTES)
            .zip(buffer.chunks_exact_mut(BLOCK_BYTES))
        {
            match self.0.get(&at) {
                Some(bytes) => block.copy_from_slice(bytes),
                None => block.fill(0),
            }
        }
        Ok(())
    }
}

#[test]
fn pages_keep_their_offsets_when_volumes_grow_or_are_added() {
    let bytes = |blocks: &[u64]| {
        blocks
            .iter()
            .map(|b| b * BLOCK_BYTES_U64)
            .collect::<Vec<_>>()
    };
    // Each volume's second stripe comes after the first stripes of all volumes.
    let stripe = STRIPE_PAGES * PAGE_BLOCKS;
    let (small, large) = (
        bytes(&[10, stripe - 3]),
        bytes(&[stripe + 1, 2 * stripe, 7]),
    );
    let mut file = SparseFile::default();
    let mut table = SumTable::new(Table::Stores, small.iter().copied());
    table.write(VolumeId(0), 9, 1, Seq(1), sum);
    table.write(V, stripe - 4, 1, Seq(2), sum);
    file.save(&mut table);
    table.resize(large.iter().copied(), &[small[0], small[1]], Seq(0));
    table.write(VolumeId(0), stripe, 1, Seq(3), sum);
    table.write(VolumeId(2), 6, 1, Seq(4), sum);
    let check = |table: &SumTable| {
        assert_eq!(table.sum(VolumeId(0), 9), sum(9));
        assert_eq!(table.sum(VolumeId(0), 10), BlockSum::ZERO);
        assert_eq!(table.sum(VolumeId(0), stripe), sum(stripe));
        assert_eq!(table.sum(V, stripe - 4), sum(stripe - 4));
        assert_eq!(table.sum(V, 2 * stripe - 1), BlockSum::ZERO);
        assert_eq!(table.changed(V, (stripe - 4) / GROUP_BLOCKS), Seq(2));
        assert_eq!(table.changed(V, stripe / GROUP_BLOCKS), Seq(0));
        assert_eq!(table.sum(VolumeId(2), 6), sum(6));
    };
    check(&table);
    file.save(&mut table);
    let (loaded, found) = SumTable::load(Table::Stores, large.iter().copied(), &mut file, Seq(9));
    assert_eq!((found.lost, found.doubtful, found.whole), (0, 0, 4));
    check(&loaded);
    let used: Vec<_> = used(large.iter().copied()).collect();
    let within = |offset: &u64| {
        used.iter()
            .any(|(from, bytes)| (*from..from + bytes).contains(offset))
    };
    assert!(file.0.keys().all(within));
    assert!(
        file.0
            .keys()
            .all(|o| *o < file_bytes(large.iter().copied()))
    );
}

#[test]
fn blocks_regained_after_a_shrink_are_zero_and_count_as_changed() {
    let sizes = |blocks: u64| [blocks * BLOCK_BYTES_U64];
    let mut table = SumTable::new(Table::Stores, sizes(3 * PAGE_BLOCKS).into_iter());
    for page in 0..3 {
        table.write(VolumeId(0), page * PAGE_BLOCKS, PAGE_BLOCKS, Seq(1), sum);
    }
    let mut file = SparseFile::default();
    file.save(&mut table);
    let kept = PAGE_BLOCKS + 5;
    for group in [0, kept / GROUP_BLOCKS, kept / GROUP_BLOCKS + 1] {
        table.mark(VolumeId(0), group);
    }
    file.save(&mut table);
    let written = table.written();
    assert_eq!(table.written_within(&sizes(kept), Seq(9)), written - 1);
    table.resize(sizes(kept).into_iter(), &sizes(kept), Seq(7));
    assert_eq!(table.blocks(VolumeId(0)), kept);
    // The old pages are discarded before the volume grows again. See `new_areas`.
    let gone: Vec<_> = new_areas(
        VolumeId(0),
        kept * BLOCK_BYTES_U64,
        3 * PAGE_BLOCKS * BLOCK_BYTES_U64,
    )
    .flat_map(|(from, bytes)| (from..from + bytes).step_by(BLOCK_BYTES))
    .collect();
    assert_eq!(gone.len(), 2);
    file.save(&mut table);
    file.0.retain(|at, _| !gone.contains(at));
    table.resize(sizes(3 * PAGE_BLOCKS).into_iter(), &sizes(kept), Seq(9));
    file.save(&mut table);
    let (loaded, _) = SumTable::load(
        Table::Stores,
        sizes(3 * PAGE_BLOCKS).into_iter(),
        &mut file,
        Seq(9),
    );
    for table in [table, loaded] {
        assert_eq!(table.sum(VolumeId(0), kept - 1), sum(kept - 1));
        assert_eq!(table.sum(VolumeId(0), kept), BlockSum::ZERO);
        assert_eq!(table.sum(VolumeId(0), 3 * PAGE_BLOCKS - 1), BlockSum::ZERO);
        let group = kept / GROUP_BLOCKS;
        assert_eq!(table.changed(VolumeId(0), group - 1), Seq(1));
        assert_eq!(table.changed(VolumeId(0), group), Seq(9));
        assert_eq!(table.changed(VolumeId(0), group + 1), Seq(9));
        let marked = [0, 1, group, group + 1].map(|g| table.is_marked(VolumeId(0), g));
        assert_eq!(
            marked,
            [true, false, true, false],
            "doubt survives a resize"
        );
    }
}

#[test]
fn a_merging_table_needs_only_the_newest_slot_of_a_page() {
    let mut file = File::new();
    let mut table = SumTable::new(Table::Staged, sizes());
    let mut save = |round: u64, file: &mut File| {
        table.write(V, 0, 2, Seq(round), |b| sum(b + round));
        (index(file.save(&mut table)[0]), table.written())
    };
    let (spare, _) = save(1, &mut file);
    let (newest, written) = save(2, &mut file);
    file.0[spare + 100] ^= 1;
    let (_, found) = file.load(Table::Staged);
    assert_eq!(found.lost, 1, "the damaged slot may be the newest");
    let (image, found) = file.load(Table::Image);
    assert_eq!((found.doubtful, found.lost), (1, 0));
    assert_eq!((image.sum(V, 0), image.written()), (sum(2), written));
    assert_eq!(image.changed(V, 0), Seq(2));
    // If the newest slot is the damaged one, the count of page writes reveals it.
    file.0[spare + 100] ^= 1;
    file.0[newest + 100] ^= 1;
    let (image, _) = file.load(Table::Image);
    assert!(image.written() < written);
}

/// Returns the number of pages that take heap memory.
fn cached_pages(table: &SumTable) -> usize {
    let each = |page: &&Contents| matches!(page, Contents::PerBlock(_));
    table.pages.iter().filter(each).count()
}

#[test]
fn uniform_pages_take_no_heap_memory() {
    const TIB: u64 = 1 << 40;
    let whole = TIB / BLOCK_BYTES_U64;
    let volume = VolumeId(0);
    let mut table = SumTable::new(Table::Stores, [TIB].into_iter());
    table.zero(volume, 0, whole, Seq(2));
    assert!(table.is_clean(), "empty space does not change");
    table.doubt(Seq(2));
    table.zero(volume, 0, whole, Seq(3));
    assert_eq!(
        (cached_pages(&table), table.changed(volume, 5)),
        (0, Seq(3))
    );
    table.write(volume, PAGE_BLOCKS - 1, 2, Seq(4), sum);
    assert_eq!(cached_pages(&table), 2);
    assert_eq!(
        table.first_data(volume, 0..whole),
        Some((PAGE_BLOCKS - 1, 2))
    );
    table.zero(volume, PAGE_BLOCKS - 1, 2, Seq(5));
    assert_eq!(table.changed(volume, PAGE_GROUPS as u64), Seq(5));
    assert_eq!(table.changed(volume, PAGE_GROUPS as u64 + 1), Seq(3));
    table.zero(volume, 0, whole, Seq(6));
    assert_eq!((cached_pages(&table), table.newest()), (0, Seq(6)));
    // Nor does it take memory to set every group to the same record, or to grow a volume.
    let mut staged = SumTable::new(Table::Staged, [TIB].into_iter());
    for group in 0..3 * PAGE_GROUPS as u64 {
        staged.set_changed(volume, group, Seq(7));
    }
    assert_eq!(cached_pages(&staged), 0);
    table.resize([2 * TIB].into_iter(), &[TIB], Seq(0));
    assert!(cached_pages(&table) <= 1);
}

#[test]
fn holes_of_the_file_are_not_read() {
    struct Sparse(File, u64, usize, usize);
    impl BlockRead for Sparse {
        fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<(), DiskError> {
            self.2 += 1;
            self.0.read(offset, buffer)
        }
        fn next_data(&mut self, offset: u64) -> Option<u64> {
            self.3 += 1;
            (offset <= self.1).then_some(self.1)
        }
    }
    let mut file = File::new();
    let mut table = SumTable::new(Table::Stores, sizes());
    table.write(VolumeId(2), 0, 1, Seq(1), sum);
    let place = file.save(&mut table)[0];
    let mut sparse = Sparse(file, place, 0, 0);
    let (back, found) = SumTable::load(Table::Stores, sizes(), &mut sparse, Seq(9));
    assert_eq!((back.sum(VolumeId(2), 0), found.whole), (sum(0), 1));
    assert_eq!(sparse.2, 2, "both slots of one stripe");
    assert!(sparse.3 <= 3, "asked once for each hole");
}

/// Loads the evicted pages of `blocks`, as a driver does.
fn read_back(file: &File, table: &mut SumTable, volume: VolumeId, blocks: std::ops::Range<u64>) {
    let mut missing = Vec::new();
    while !table.has(volume, blocks.clone(), |page| missing.push(page)) {
        for page in missing.drain(..) {
            let from = index(page.offset);
            assert!(table.page_loaded(page, Some(&file.0[from..from + BLOCK_BYTES])));
        }
    }
}

/// Applies the same change to two tables, one of which evicts its pages.
fn change(tables: [&mut SumTable; 2], what: u64, n: u64) {
    let volume = VolumeId(u16::try_from(n % 3).expect("small"));
    let blocks = tables[0].blocks(volume);
    let (block, seq) = (n / 3 % blocks, Seq(n % 50 + 1));
    let (group, count) = (block / GROUP_BLOCKS, (n / 7 % 40 + 1).min(blocks - block));
    for table in tables {
        match what {
            0..=3 => table.write(volume, block, count, seq, |b| sum(b + n % 100)),
            4 => table.fill(volume, block..block + count, seq, BlockSum::ZERO),
            5 => table.set(volume, block, BlockSum::UNKNOWN),
            6 => table.set_changed(volume, group, seq),
            7 => table.raise_changed(volume, group, seq),
            8 => table.mark(volume, group),
            9 => table.forget(volume, group),
            10 => table.doubt(seq),
            11 => {
                table.doubt_after(seq);
            }
            12 => table.forget_changes(),
            13 => table.forget_after(seq),
            _ => {
                let bytes = [3, PAGE_BLOCKS + 5 + n % 90, PAGE_BLOCKS * 2 - n % 100];
                let bytes = bytes.map(|b| b * BLOCK_BYTES_U64);
                let kept: Vec<_> = (0..3)
                    .map(|v| {
                        (table.blocks(VolumeId(v)) * BLOCK_BYTES_U64).min(bytes[usize::from(v)])
                    })
                    .collect();
                table.resize(bytes.into_iter(), &kept, seq);
            }
        }
    }
}

/// The groups beyond the volume's end must not affect the last-changed record.
#[test]
fn zeroing_a_page_ignores_groups_beyond_the_volume() {
    let volume = VolumeId(0);
    let mut table = SumTable::new(Table::Stores, sizes());
    table.doubt(Seq(45));
    table.set_changed(volume, 0, Seq(25));
    table.zero(volume, 0, table.blocks(volume), Seq(42));
    assert_eq!(table.changed(volume, 0), Seq(42));
}

proptest! {
    /// An evicted page that is loaded again equals a page that stayed in memory, whatever changed
    /// meanwhile.
    #[test]
    fn eviction_does_not_change_a_table(
        zeroes in any::<bool>(),
        steps in proptest::collection::vec((0..17u64, any::<u32>()), 1..60)
    ) {
        let (mut file, mut resident) = (File::new(), SumTable::new(Table::Stores, sizes()));
        let mut evicting = resident.clone();
        evicting.keep_at_most(0);
        // Zeroing an entire page does not load it, so a later forget may cover more groups than
        // necessary. That only costs resync traffic, so zeroing and forgetting are tested
        // separately.
        let is_done = |what: u64| if zeroes { ![9, 13].contains(&what) } else { what != 4 };
        for (what, n) in steps.into_iter().filter(|(what, _)| is_done(*what)) {
            if what < 15 {
                change([&mut resident, &mut evicting], what, u64::from(n));
                continue;
            }
            // Write all pages, so that they can be evicted.
            let mut block = [0; BLOCK_BYTES];
            let mut missing = Vec::new();
            while !evicting.is_clean() {
                while let Some(page) = evicting.take_dirty_or(&mut block, |page| {
                    missing.push(page);
                    true
                }) {
                    let from = index(page.offset);
                    file.0[from..from + BLOCK_BYTES].copy_from_slice(&block);
                }
                for page in missing.drain(..) {
                    let from = index(page.offset);
                    prop_assert!(evicting.page_loaded(page, Some(&file.0[from..from + BLOCK_BYTES])));
                }
            }
            evicting.evict_unused(|_| false);
            evicting.evict_unused(|_| false);
            prop_assert_eq!(cached_pages(&evicting), 0);
        }
        for volume in (0..3).map(VolumeId) {
            let blocks = 0..resident.blocks(volume);
            for block in blocks.clone() {
                // An evicted page reports no wrong checksum, and no last-changed record that is too
                // low.
                let known = evicting.sum_for_sure(volume, block);
                prop_assert!(known == BlockSum::UNKNOWN || known == resident.sum_for_sure(volume, block));
                let group = block / GROUP_BLOCKS;
                prop_assert!(evicting.changed(volume, group) >= resident.changed(volume, group));
            }
            read_back(&file, &mut evicting, volume, blocks.clone());
            for block in blocks {
                let group = block / GROUP_BLOCKS;
                prop_assert_eq!(evicting.sum(volume, block), resident.sum(volume, block));
                let (changed, exactly) = (evicting.changed(volume, group), resident.changed(volume, group));
                // Zeroing an entire page does not load it, so it uses an upper bound of the
                // last-changed records.
                prop_assert!(changed == exactly || zeroes && changed > exactly);
                prop_assert_eq!(evicting.is_marked(volume, group), resident.is_marked(volume, group));
            }
        }
    }
}

/// A start reads only the pages for store recognition, and the regions written since the summary.
#[test]
fn a_summary_and_the_written_regions_rebuild_the_table() {
    let mut file = File::new();
    let mut table = SumTable::new(Table::Stores, sizes());
    table.write(V, 7, 20, Seq(3), sum);
    assert_eq!(table.summary(12), None, "the table has dirty pages");
    file.save(&mut table);
    table.write(V, 9, 1, Seq(4), |_| sum(1));
    table.zero(VolumeId(2), 0, 2 * PAGE_BLOCKS, Seq(5));
    file.save(&mut table);
    let summary = table.summary(12).expect("all is on the disk");
    let read = |file: &mut File, summary: &[u8], superblock, written| {
        let at = SummaryAt {
            superblock,
            written,
        };
        let found = SumTable::from_summary(summary, &at, sizes(), file, 0, Seq(9));
        found.map(|(table, _)| table)
    };
    let is_the_same = |back: &SumTable, table: &SumTable| {
        assert_eq!(back.written(), table.written());
        assert_eq!(back.newest(), table.newest());
        for volume in (0..3).map(VolumeId) {
            for block in 0..table.blocks(volume) {
                assert_eq!(back.sum(volume, block), table.sum(volume, block));
            }
        }
    };
    let none = Regions::NONE;
    let mut back =
        read(&mut file, &summary, 12, none).expect("the summary matches the superblock version");
    is_the_same(&back, &table);
    assert!(read(&mut file, &summary, 13, none).is_none());
    assert!(read(&mut file, &summary[..summary.len() - 1], 12, none).is_none());
    let mut rotten = summary.clone();
    rotten[40] ^= 1;
    assert!(read(&mut file, &rotten, 12, none).is_none());

    assert_eq!(back.take_new_regions(), None);
    for table in [&mut back, &mut table] {
        table.write(V, PAGE_BLOCKS - 1, 2, Seq(6), sum);
        table.zero(VolumeId(2), 0, 5, Seq(7));
    }
    let written = back.take_new_regions().expect("the table has dirty pages");
    assert_eq!(back.take_new_regions(), None);
    file.save(&mut table);
    let back =
        read(&mut file, &summary, 12, written).expect("the summary matches the superblock version");
    is_the_same(&back, &table);

    // Build a summary page by page, while pages keep changing.
    table.begin_summary(20, &[], 0);
    let mut round = 8;
    let summary = loop {
        if let Some(summary) = table.summarize(1) {
            break summary;
        }
        table.write(V, round * 7 % PAGE_BLOCKS, 1, Seq(round), sum);
        file.save(&mut table);
        round += 1;
    };
    let at = table.summary_kept(true).expect("the volumes are unchanged");
    let back = read(&mut file, &summary, at.superblock, at.written);
    is_the_same(
        &back.expect("the summary matches the superblock version"),
        &table,
    );
    table.begin_summary(21, &[], u64::MAX);
    assert!(!table.is_summarizing(), "a start is quick enough");
    table.begin_summary(21, &[], 0);
    assert!(table.is_summarizing(), "something was written since");
}

/// A failed page read is retried once. After that, the previous version is used and marked as in
/// doubt.
#[test]
fn an_unreadable_page_falls_back_to_the_previous_version() {
    let mut file = File::new();
    let mut table = SumTable::new(Table::Stores, sizes());
    for round in 1..3 {
        table.write(V, 0, 20, Seq(round), |b| sum(b + round));
        file.save(&mut table);
    }
    table.keep_at_most(0);
    let evict_all = |table: &mut SumTable| (0..2).for_each(|_| table.evict_unused(|_| false));
    let missing = |table: &mut SumTable| {
        let mut missing = None;
        table.has(V, 0..1, |page| missing = Some(page));
        missing.expect("the page is evicted")
    };
    evict_all(&mut table);
    let newest = missing(&mut table);
    assert!(table.page_loaded(newest, None));
    assert_eq!(missing(&mut table), newest, "the read is retried");
    read_back(&file, &mut table, V, 0..1);
    assert_eq!(table.sum(V, 0), sum(2));
    evict_all(&mut table);
    assert!(table.page_loaded(newest, None) && table.page_loaded(newest, None));
    let older = missing(&mut table);
    assert_ne!(older, newest);
    read_back(&file, &mut table, V, 0..1);
    assert_eq!((table.sum(V, 0), table.changed(V, 1)), (sum(1), Seq(2)));
    assert!(table.is_marked(V, 0));
    // The next write replaces the unreadable slot.
    assert_eq!(file.save(&mut table), [newest.offset]);
    evict_all(&mut table);
    for times in 1..4 {
        let page = missing(&mut table);
        assert_eq!(table.page_loaded(page, None), times < 3);
    }
    assert_eq!(table.sum(V, 0), BlockSum::UNKNOWN);
}

/// The disk lost the newest version of one page, and an interrupted apply wrote another page once
/// more.
#[test]
fn a_page_that_is_ahead_does_not_hide_a_lost_write() {
    let mut file = File::new();
    let mut table = SumTable::new(Table::Stores, sizes());
    let mut write = |file: &mut File, seq, pages: &[u64]| {
        for page in pages {
            table.write(V, page * PAGE_BLOCKS, 1, Seq(seq), |b| sum(b + seq));
        }
        (index(file.save(&mut table)[0]), table.written())
    };
    write(&mut file, 1, &[0, 1]);
    let before = file.0.clone();
    let (first, recorded) = write(&mut file, 2, &[0, 1]);
    let lost = first..first + BLOCK_BYTES;
    file.0[lost.clone()].copy_from_slice(&before[lost]);
    write(&mut file, 3, &[1]);
    let (mut found, _) = file.load(Table::Stores);
    assert_eq!(found.written(), recorded);
    assert_eq!(found.count_written(Seq(2)), recorded - 1);
}
