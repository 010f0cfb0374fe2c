//! Store blocks that stay unreadable after a repair. Every read is served from a peer's copy, and
//! the node reports the failing disk.

use replicator::view::Health;

use super::*;

/// Returns an idle cluster in which `blocks` of A's store are permanently unreadable.
fn with_unreadable_blocks(seed: u64, blocks: std::ops::Range<u64>) -> Cluster {
    let mut c = serving(seed, Options::default());
    c.must_write(A, 0, 0, 128);
    c.must_write(A, 0, 128, 128);
    c.until_caught_up(A);
    c.run_for(SECOND);
    for block in blocks {
        c.nodes[A].disks.stores[0].wear_out(block);
    }
    c
}

fn read_outcome(c: &mut Cluster, block: u64, blocks: u64) -> Option<Outcome> {
    let id = c.read(A, 0, block, blocks);
    c.outcome(id, 20 * SECOND)
}

/// Lets A's disk remap the bad blocks, waits until the node trusts the disk again, and runs the
/// final checks.
fn finish(mut c: Cluster) {
    c.nodes[A].disks.stores[0].replace_worn();
    c.run_for(61 * SECOND);
    c.conclude();
}

#[test]
fn a_block_that_stays_unreadable_is_always_read_from_a_peer() {
    let mut c = with_unreadable_blocks(1, 3..4);
    for _ in 0..20 {
        assert_eq!(read_outcome(&mut c, 3, 1), Some(Outcome::Done));
        assert_eq!(read_outcome(&mut c, 0, 40), Some(Outcome::Done));
    }
    assert!(has_logged(&c, A, "is bad again after a repair"));
    let view = &c.nodes[A].view;
    assert_eq!(view.health, Health::Degraded);
    assert!(view.health_reason.contains("replace its disk"));
    assert_eq!(view.integrity.lost_blocks, 0);
    assert!(view.serving);
    // The node stops rewriting the block after a few attempts.
    assert!(view.integrity.repaired_blocks <= 4, "{:?}", view.integrity);
    finish(c);
}

#[test]
fn a_read_succeeds_with_more_bad_blocks_than_repair_slots() {
    let mut c = with_unreadable_blocks(2, 5..250);
    for _ in 0..4 {
        assert_eq!(read_outcome(&mut c, 0, 256), Some(Outcome::Done));
    }
    assert_eq!(c.nodes[A].view.integrity.lost_blocks, 0);
    finish(c);
}

#[test]
fn a_partial_write_to_an_unreadable_block_keeps_the_rest_of_the_block() {
    let mut c = with_unreadable_blocks(3, 3..6);
    c.start_clients(2, 3, 2 * MS);
    for _ in 0..10 {
        // Both ends of the write lie in unreadable blocks.
        let write = c.request(
            A,
            crate::model::client::Kind::Write { owned: false },
            0,
            3 * 4 + 1..5 * 4 + 3,
        );
        assert_eq!(c.outcome(write, 20 * SECOND), Some(Outcome::Done));
        assert_eq!(read_outcome(&mut c, 0, 40), Some(Outcome::Done));
        c.run_for(SECOND);
    }
    c.stop_clients();
    finish(c);
}

#[test]
fn an_unreadable_block_fails_only_without_a_peer() {
    let mut c = with_unreadable_blocks(4, 3..4);
    for _ in 0..5 {
        assert_eq!(read_outcome(&mut c, 3, 1), Some(Outcome::Done));
    }
    // With C down, B is the only source of a repair copy.
    c.crash(C, POWER);
    c.run_for(SECOND);
    assert_eq!(read_outcome(&mut c, 3, 1), Some(Outcome::Done), "B has it");
    c.restart(C);
    c.until_caught_up(A);
    assert_eq!(read_outcome(&mut c, 3, 1), Some(Outcome::Done));
    let mut alone = serving(5, of_nodes(1));
    alone.must_write(A, 0, 0, 8);
    alone.run_for(WRITE_BACK);
    alone.nodes[A].disks.stores[0].wear_out(3);
    assert_eq!(read_outcome(&mut alone, 3, 1), Some(Outcome::Error));
    assert_eq!(read_outcome(&mut alone, 4, 3), Some(Outcome::Done));
    finish(c);
}

#[test]
fn a_cached_repair_copy_does_not_hide_a_newer_write() {
    // Writes to the block and to its neighbours are applied while repair copies are in flight.
    for seed in in_shard(0..20) {
        let mut c = with_unreadable_blocks(seed, 2..5);
        for round in 0..8 {
            let read = c.read(A, 0, 0, 8);
            let part = c.request(
                A,
                crate::model::client::Kind::Write { owned: true },
                0,
                3 * 4 + 1..3 * 4 + 2,
            );
            c.run_for(round * 300 * US);
            c.must_write(A, 0, 3 + round % 2, 1);
            c.must_write(A, 0, 9, 2);
            for id in [read, part] {
                assert_eq!(c.outcome(id, 20 * SECOND), Some(Outcome::Done));
            }
        }
        finish(c);
    }
}
