//! Pins the undo file's format to the tables in `format.md`. The simulator tests its use.

use proptest::prelude::*;

use super::catalogue::Catalogue;
use super::chunk::{Entry, Index, Shared};
use super::geometry::{Area, FILE_BYTES_MIN, HEADER_BLOCKS, POINTS_PER_BLOCK, RingId};
use super::header::{Bounds, Generation, Header};
use super::point::Point;
use crate::io::{BlockRead, DiskError};
use crate::meta::bookmark::{Bookmark, UnixMs};
use crate::store::sums::BlockSum;
use crate::types::*;

/// Builds a sealed structure whose only other non-zero bytes are `fields`, as (offset, value).
fn golden(magic: &[u8; 8], length: usize, fields: &[(usize, u8)]) -> Vec<u8> {
    let mut bytes = vec![0; length];
    bytes[..8].copy_from_slice(magic);
    for (at, value) in [(8, 1)].iter().chain(fields) {
        bytes[*at] = *value;
    }
    let checksum = crc32fast::hash(&bytes);
    bytes[12..16].copy_from_slice(&checksum.to_le_bytes());
    bytes
}

fn header(version: u64) -> Header {
    let hourly = Bounds {
        first: 8,
        next: 9,
        tail: 10,
        head: 11,
        erased: 12,
        displaced: UnixMs(13),
        chain: 14,
    };
    Header {
        version,
        generation: Generation(2),
        incarnation: Incarnation(3),
        file_bytes: FILE_BYTES_MIN,
        saved_until: Seq(4),
        written_until: Seq(5),
        written_time: UnixMs(6),
        clock: UnixMs(7),
        shared_from: None,
        rings: [Bounds::default(), hourly],
    }
}

fn point(time: u64) -> Point {
    Point {
        record: RecordId {
            epoch: Epoch(6),
            seq: Seq(7),
        },
        time: UnixMs(time),
        made_at: UnixMs(9),
        bookmark: "a".parse().ok(),
        follows_gap: true,
        follows_backlog: false,
        ring: RingId::Hourly,
        sizes: std::array::from_fn(|slot| if slot == 1 { 4096 } else { 0 }),
        generation: Generation(2),
        number: 9,
        position: 4,
        chain: 5,
        hourly_head: 0,
    }
}

#[test]
#[rustfmt::skip]
fn the_encoding_matches_the_golden_bytes() {
    let mut block = [0; BLOCK_BYTES];
    point(8).encode(&mut block);
    assert_eq!(block[512..1024], golden(b"RPLUNDOP", 512, &[
        (10, 1), (11, 1), (16, 2), (24, 9), (32, 4), (40, 5), (48, 6), (56, 7), (64, 8), (72, 9),
        (137, 16), (256, 1), (257, b'a'),
    ]));
    assert!(Point::decode_all(&block).flatten().eq([point(8)]));
    block.fill(0);
    Point { follows_gap: false, follows_backlog: true, ..point(8) }.encode(&mut block);
    assert_eq!(block[512 + 11], 2);

    assert_eq!(header(1).encode(&mut block), 8192);
    assert_eq!(block[..], golden(b"RPLUNDOH", BLOCK_BYTES, &[
        (16, 1), (24, 2), (32, 3), (50, 16), (56, 4), (64, 5), (72, 6), (80, 7),
        (192, 8), (200, 9), (208, 10), (216, 11), (224, 12), (232, 13), (240, 14),
    ]));

    let entry = Entry { block: 6, volume: VolumeId(7), blocks: 8, sum: BlockSum::UNKNOWN };
    let (generation, entries) = (Generation(2), [entry].into_iter().collect());
    let index = Index { generation, position: 3, applied: Seq(4), previous: 5, shared: None, entries };
    let checksum = index.encode(&mut block);
    assert_eq!(block[..], golden(b"RPLUNDOC", BLOCK_BYTES, &[
        (10, 1), (16, 2), (24, 3), (32, 4), (40, 5), (64, 6), (72, 7), (74, 8), (76, 1),
    ]));
    assert_eq!(Index::decode(&block), Some((index, checksum)));
}

#[test]
#[rustfmt::skip]
fn shared_data_changes_the_format_of_an_index_only() {
    let mut block = [0; BLOCK_BYTES];
    Point { hourly_head: 3, ..point(8) }.encode(&mut block);
    assert_eq!([block[512 + 8], block[512 + 80]], [1, 3]);
    Header { shared_from: Some(3), ..header(1) }.encode(&mut block);
    assert_eq!([block[8], block[10], block[88]], [1, 1, 3]);

    let bytes = |format| golden(b"RPLUNDOC", BLOCK_BYTES, &[
        (8, format), (10, 2), (48, 9), (56, 1), (74, 1), (76, 5), (80, 1), (90, 1), (92, 6),
    ]);
    let (index, _) = Index::decode(&bytes(2)).unwrap();
    assert_eq!((index.shared, index.blocks()), (Some(Shared { position: 9, entries: 1 }), 2));
    index.encode(&mut block);
    assert_eq!(block[..], bytes(2));
    assert_eq!([1, 3].map(|format| Index::decode(&bytes(format))), [None, None]);
}

struct Headers([u8; 4 * BLOCK_BYTES]);

impl BlockRead for Headers {
    fn read(&mut self, _: u64, buffer: &mut [u8]) -> Result<(), DiskError> {
        buffer.copy_from_slice(&self.0);
        Ok(())
    }
}

#[test]
fn the_newest_header_survives_one_damaged_copy() {
    let mut file = Headers([0; 4 * BLOCK_BYTES]);
    header(4).encode(&mut file.0);
    header(3).encode(&mut file.0[2 * BLOCK_BYTES..]);
    for (copy, version) in [Some(4), Some(3), Some(3), None].into_iter().enumerate() {
        file.0[copy * BLOCK_BYTES + 300] ^= 1;
        assert_eq!(Header::load(&mut file), Ok(version.map(header)));
    }
}

#[test]
fn a_time_selects_one_point_for_each_pass_of_the_clock() {
    let points = [10, 20, 30, 15, 25, 40].map(point).into();
    let catalogue = Catalogue {
        points,
        volumes: Default::default(),
    };
    for (time, expected) in [
        (10, &[][..]),
        (11, &[10]),
        (22, &[20, 15]),
        (35, &[25]),
        (99, &[40]),
    ] {
        let chosen = catalogue.last_before(UnixMs(time));
        assert!(chosen.iter().map(|p| &p.time.0).eq(expected), "{time}");
    }
}

#[test]
fn a_bookmark_is_one_line_of_at_most_200_bytes() {
    let is_name = |text: &str| text.parse::<Bookmark>().is_ok();
    assert!(is_name(&"ä".repeat(100)));
    assert!(
        !["", "a\nb", "\x1b[2J", &"a".repeat(201)]
            .into_iter()
            .any(is_name)
    );
}

#[test]
fn the_size_of_the_file_fixes_the_size_of_each_ring() {
    for (mib, blocks) in [
        (1, [59, 177]),
        (3072, [131_072, 647_164]),
        (8192, [261_119, 1_827_837]),
    ] {
        assert_eq!(
            RingId::ALL.map(|ring| Area::of(ring, mib << 20).blocks),
            blocks
        );
    }
}

proptest! {
    #[test]
    fn the_areas_fill_the_file_without_overlap(blocks in 256..1u64 << 20) {
        let areas = RingId::ALL.map(|ring| Area::of(ring, blocks * BLOCK_BYTES_U64));
        let table_blocks = (areas[0].points_max() / POINTS_PER_BLOCK + 2) as u32;
        let tables = areas.iter().flat_map(|area| area.table_parts(0, table_blocks));
        let rings = areas.iter().flat_map(|area| area.parts(0, area.blocks as u32));
        let mut end = HEADER_BLOCKS;
        for part in tables.chain(rings) {
            prop_assert_eq!(part.offset, end * BLOCK_BYTES_U64);
            end += u64::from(part.blocks);
        }
        prop_assert_eq!(end, blocks);
    }
}
