//! Fuzzes the superblock and the choice among its copies.

use replicator::journal::log::Tail;
use replicator::journal::scan::ring_blocks;
use replicator::meta::config::ConfigAt;
use replicator::meta::label::{FormatParams, JOURNAL_BYTES_MIN, format_node};
use replicator::meta::reservation::StoredReservation;
use replicator::meta::superblock::{COPIES, Fork, Resync, Superblock, choose};
use replicator::types::*;

/// The offset of the copy number in a superblock.
pub const COPY_AT: usize = 10;
/// The offset of the checksum in a superblock.
pub const CHECKSUM_AT: usize = 12;

/// Returns four copies of `block`, each with its copy number and a valid checksum.
pub fn copies(block: [u8; BLOCK_BYTES]) -> [[u8; BLOCK_BYTES]; COPIES] {
    let mut copies = [block; COPIES];
    for (block, copy) in copies.iter_mut().zip(0..) {
        block[COPY_AT] = copy;
        crate::seal(block, CHECKSUM_AT);
    }
    copies
}

/// Parses the input, padded with zeroes, as a superblock.
pub fn check(input: &[u8]) {
    let mut copies = copies(crate::block(input));
    let Ok(chosen) = choose(&copies) else {
        return;
    };
    assert!(chosen.whole);
    let said = chosen.superblock;

    // Use the superblock as startup and the next write would.
    if said.journal_bytes > 0 {
        assert!(ring_blocks(said.journal_bytes) > u64::from(said.applied.blocks));
    }
    let _ = said.alone_after(said.config.as_ref());
    if said.version == NUMBER_MAX {
        return; // No disk is written that often: there is no next one.
    }
    let next = Superblock {
        version: said.version + 1,
        ..said.clone()
    };
    // A new version takes effect with two copies, and not with one.
    next.encode(1, &mut copies[1]);
    let one = choose(&copies).expect("three copies are as they were");
    assert_eq!((one.superblock, one.whole), (said, false));
    next.encode(3, &mut copies[3]);
    let two = choose(&copies).expect("there are two of each");
    assert_eq!((two.superblock, two.order), (next, [0, 2, 1, 3]));
}

/// Returns the superblock of a new node.
pub fn new_node() -> Superblock {
    let (meta, _) = format_node(&FormatParams {
        resource: crate::name("pbx"),
        node: crate::name("a"),
        incarnation: Incarnation(1),
        journal_bytes: JOURNAL_BYTES_MIN,
        volumes: crate::volumes().slots().copied().collect(),
        seed: false,
    });
    Superblock::decode(0, &meta[..BLOCK_BYTES])
        .expect("it is of this version")
        .expect("it was just made")
}

/// Returns the superblock of a new node, and one with its optional fields set.
pub fn seeds() -> Vec<Vec<u8>> {
    let new = new_node();
    let id = |seq| RecordId {
        epoch: Epoch(1),
        seq: Seq(seq),
    };
    let full = Superblock {
        uuid: ResourceUuid(1),
        history: HistoryId(2),
        promised: Epoch(1),
        promised_to: new.node,
        lease_ms: 1000,
        applied: Tail {
            id: id(5),
            position: 9,
            blocks: 2,
            checksum: 3,
        },
        committed: Seq(5),
        acked: id(6),
        config: Some(ConfigAt {
            at: id(1),
            config: crate::membership(),
        }),
        epochs: std::iter::once(id(1)).collect(),
        fork: Some(Fork {
            parent: HistoryId(1),
            at: id(3),
        }),
        resync: Some(Resync::INCONSISTENT),
        write_leases: crate::write_leases(),
        reservation: Some(StoredReservation::new("a", 30_000)),
        ..new.clone()
    };
    let encoded = |superblock: &Superblock| {
        let mut block = [0; BLOCK_BYTES];
        superblock.encode(0, &mut block);
        crate::without_zeroes(&block).to_vec()
    };
    vec![encoded(&new), encoded(&full)]
}
