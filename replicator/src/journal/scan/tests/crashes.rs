//! Property tests with random logs and random crashes: acknowledged records always survive.

use std::sync::OnceLock;

use proptest::prelude::*;

use super::*;
use crate::journal::testing::JOURNAL_BYTES;

/// Returns a ring that is full of old batches, with their chain and the last batch.
fn old_ring() -> &'static (Disk, Chain, TestBatch) {
    static RING: OnceLock<(Disk, Chain, TestBatch)> = OnceLock::new();
    RING.get_or_init(|| {
        let mut chain = Chain::new();
        let log = more_than_a_lap(&mut chain, 3500);
        (Disk::with(&log), chain, log[log.len() - 1].clone())
    })
}

/// The outcome of a batch's write that was in flight during the crash.
#[derive(Clone, Debug)]
enum Outcome {
    Complete,
    Lost,
    /// Only the selected sectors reached the disk.
    Torn(Vec<bool>),
}

fn outcome() -> impl Strategy<Value = Outcome> {
    prop_oneof![
        Just(Outcome::Complete),
        Just(Outcome::Lost),
        proptest::collection::vec(any::<bool>(), 8..64).prop_map(Outcome::Torn),
    ]
}

fn write(disk: &mut Disk, made: &TestBatch, outcome: &Outcome) {
    match outcome {
        Outcome::Complete => disk.put(made),
        Outcome::Lost => {}
        Outcome::Torn(sectors) => {
            for (index, sector) in made.bytes.chunks(512).enumerate() {
                if sectors[index % sectors.len()] {
                    let block = disk.block(made.position + index as u64 / 8);
                    block[index % 8 * 512..][..512].copy_from_slice(sector);
                }
            }
        }
    }
}

/// A crash scenario.
///
/// `batches` gives each batch's size, and its outcome if it is in flight. `applied`, `known` and
/// `acked` count the batches that are applied, recorded as acknowledged in the superblock, and
/// acknowledged. `used` selects a ring that is full of old batches.
#[derive(Clone, Debug)]
struct Scenario {
    batches: Vec<(u32, Outcome)>,
    applied: usize,
    known: usize,
    acked: usize,
    used: bool,
}

prop_compose! {
    fn scenario()(
        batches in proptest::collection::vec((1u32..40, outcome()), 1..30),
        marks in any::<[prop::sample::Index; 3]>(),
        used in prop::bool::weighted(0.3),
    ) -> Scenario {
        let mut marks = marks.map(|m| m.index(batches.len() + 1));
        marks.sort_unstable();
        let [applied, known, acked] = marks;
        Scenario { batches, applied, known, acked, used }
    }
}

/// Returns the disk after the crash, the superblock, and the batches.
fn play(scenario: &Scenario) -> (Disk, Superblock, Vec<TestBatch>) {
    let mut superblock = superblock();
    let (mut disk, mut chain) = if scenario.used {
        let (disk, chain, last) = old_ring();
        superblock.applied = last.tail();
        superblock.epochs.push(RecordId {
            epoch: Epoch(1),
            seq: Seq(1),
        });
        (disk.clone(), chain.clone())
    } else {
        (Disk::blank(), Chain::new())
    };
    let mut log = Vec::new();
    for (index, (blocks, outcome)) in scenario.batches.iter().enumerate() {
        // The batch's committed floor does not exceed this node's durable records.
        chain.committed = if index < scenario.acked {
            chain.tail.id.seq
        } else {
            log.get(scenario.acked.wrapping_sub(1))
                .map_or(superblock.applied.id.seq, |m: &TestBatch| m.header.last())
        };
        let made = if index == 0 && !scenario.used {
            chain.epoch(1)
        } else {
            chain.write(*blocks)
        };
        let outcome = if index < scenario.acked {
            &Outcome::Complete
        } else {
            outcome
        };
        write(&mut disk, &made, outcome);
        log.push(made);
    }
    if let Some(applied) = scenario.applied.checked_sub(1) {
        superblock.applied = log[applied].tail();
        superblock.epochs = std::iter::once(RecordId {
            epoch: Epoch(1),
            seq: Seq(1),
        })
        .collect();
    }
    superblock.acked = match scenario.known.checked_sub(1) {
        Some(known) => log[known].header.last_id(),
        None => superblock.applied.id,
    };
    superblock.committed = superblock.applied.id.seq;
    (disk, superblock, log)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn acknowledged_records_survive_any_crash(scenario in scenario()) {
        let (mut disk, superblock, log) = play(&scenario);
        let found = scanned(&superblock, &mut disk);
        prop_assert_eq!(found.damaged_until, RecordId::NONE);
        let (_, decision, taken) = verdict(&found, &log);
        prop_assert!(decision != Decision::Damaged);
        prop_assert!(taken >= scenario.acked);
        // A batch is accepted if and only if it and all earlier batches reached the disk.
        let unapplied = &found.parts.entries[found.parts.applied_entries..];
        prop_assert_eq!(unapplied.len(), taken - scenario.applied);
        for (entry, made) in unapplied.iter().zip(&log[scenario.applied..]) {
            prop_assert_eq!(entry.id(), made.header.last_id());
            prop_assert_eq!(entry.checksum, made.header.checksum);
            prop_assert_eq!(entry.position, made.position);
        }
        for entry in &found.parts.entries {
            let bytes: Vec<u8> = (entry.position..entry.end())
                .flat_map(|position| disk.block(position).to_vec())
                .collect();
            prop_assert_eq!(batch::verify(&bytes).map(|h| h.checksum), Ok(entry.checksum));
        }
    }

    #[test]
    fn corrupt_records_that_the_superblock_acknowledges_are_never_cut(
        scenario in scenario(),
        at in any::<prop::sample::Index>(),
        flip in 1u8..,
    ) {
        let (mut disk, superblock, log) = play(&scenario);
        let at_risk = &log[scenario.applied..scenario.known];
        prop_assume!(!at_risk.is_empty());
        let bytes: usize = at_risk.iter().map(|m| m.bytes.len()).sum();
        let at = at.index(bytes);
        let place = at_risk[0].position + (at / BLOCK_BYTES) as u64;
        disk.block(place)[at % BLOCK_BYTES] ^= flip;
        let found = scanned(&superblock, &mut disk);
        let hit = log.iter().position(|m| m.end() > place).unwrap();
        prop_assert_eq!(verdict(&found, &log), ('B', Decision::Damaged, hit));
        prop_assert!(found.damaged_until >= superblock.acked);
    }

    #[test]
    fn scanning_a_corrupt_ring_never_panics(
        scenario in scenario(),
        scribbles in proptest::collection::vec((any::<prop::sample::Index>(), any::<[u8; 8]>()), 1..40),
        floor in any::<bool>(),
    ) {
        let (mut disk, mut superblock, log) = play(&scenario);
        let from = log[0].position;
        for (at, bytes) in scribbles {
            let at = at.index(100 * BLOCK_BYTES - 8);
            let block = disk.block(from + (at / BLOCK_BYTES) as u64);
            let at = (at % BLOCK_BYTES).min(BLOCK_BYTES - 8);
            block[at..at + 8].copy_from_slice(&bytes);
        }
        if floor {
            superblock.applied.checksum ^= 1;
        }
        prop_assert_eq!(superblock.journal_bytes, JOURNAL_BYTES);
        scanned(&superblock, &mut disk);
    }
}
