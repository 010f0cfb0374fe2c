//! Damage to a node's superblock, journal or checksums, and how the node recovers from it.

use replicator::io::AdminCommand;
use replicator::meta::label::LABEL_BLOCKS;
use replicator::meta::superblock::copy_offset;
use replicator::types::BLOCK_BYTES_U64;

use super::*;
use crate::model::disk::Fate;
use crate::model::disk_queue::{JOURNAL, STORE};

#[test]
fn a_corrupt_superblock_copy_is_repaired_at_the_next_start() {
    let mut c = serving(1, Options::default());
    c.must_write(A, 0, 3, 2);
    c.run_for(SECOND);
    for copy in [0, 3, 1, 2] {
        c.crash(B, true);
        let block = copy_offset(copy) / BLOCK_BYTES_U64;
        c.nodes[B].disks.meta.flip_bit(block, 4711);
        c.restart(B);
        c.run_for(SECOND);
        assert!(c.superblock_is_settled(B), "copy {copy} is still damaged");
    }
    c.conclude();
}

#[test]
fn unreadable_old_records_affect_only_the_peer_that_needs_them() {
    for rotten in [false, true] {
        let mut c = serving(1, Options::default());
        c.must_write(A, 0, 3, 2);
        c.run_for(SECOND);
        c.crash(C, false);
        for block in 0..40 {
            c.must_write(A, 0, block, 1);
        }
        c.run_for(5 * SECOND);
        let all = c.nodes[A].view.committed;
        assert_eq!(c.nodes[A].view.applied, all, "all is applied");
        // Damage some of the client writes. They lie behind the label and the records of the first
        // promotion.
        for block in 20..24 {
            if rotten {
                c.nodes[A].disks.journal.flip_bit(block, 4711);
            } else {
                c.nodes[A].disks.journal.make_unreadable(block);
            }
        }
        c.nodes[A].damage.severe = true;
        c.restart(C);
        assert!(c.run_until(10 * SECOND, |c| c.is_too_far(A, C)));
        c.must_write(A, 0, 9, 1);
        assert!(has_logged(&c, A, "a journal batch is unreadable"));
        // B's journal still has the records that C needs.
        assert!(c.promote(B, SECOND).is_err());
        assert_eq!(c.command(A, AdminCommand::Demote), Ok(()));
        assert_eq!(c.promote(B, 5 * SECOND), Ok(()));
        assert!(c.run_until(10 * SECOND, |c| c.fed(B) && !c.is_too_far(B, C)));
        c.conclude();
    }
}

/// Waits until `node` has detected the loss of acknowledged records and has recovered. Returns
/// false on time-out.
fn detects_loss_and_recovers(c: &mut Cluster, node: usize) -> bool {
    c.run_until(20 * SECOND, |c| {
        let found = ["does not count", "this node was rolled back"];
        found.iter().any(|what| has_logged(c, node, what))
            && has_logged(c, node, "is no longer damaged")
    })
}

#[test]
fn a_journal_that_loses_durable_writes_is_detected() {
    for seed in in_shard(0..20) {
        let mut c = serving(seed, Options::default());
        c.nodes[C].damage.severe = true;
        c.nodes[C].disks.journal.lies = true;
        for block in 0..10 {
            c.must_write(A, 0, block, 1);
        }
        c.until_caught_up(A);
        // Only C loses power. Its journal keeps at most some of the writes.
        c.crash(C, true);
        let kept = c.nodes[C].disks.journal.written().count();
        c.nodes[C].disks.journal.stop_lying();
        c.restart(C);
        let lost = !has_logged(&c, C, "up to record 1.11");
        assert!(
            !lost || detects_loss_and_recovers(&mut c, C),
            "seed {seed}: of {kept} blocks"
        );
        c.until_caught_up(A);
        c.conclude();
    }
}

#[test]
fn a_lost_or_misdirected_journal_write_is_detected() {
    for fate in [Fate::Lost, Fate::Stray(1), Fate::Stray(9), Fate::Stray(200)] {
        let mut c = serving(3, Options::default());
        c.nodes[C].io.slow[STORE] = 20_000;
        for block in 0..5 {
            c.must_write(A, 0, block, 1);
        }
        c.until_caught_up(A);
        c.nodes[C].io.next_fate[JOURNAL] = Some(fate);
        for block in 5..60 {
            c.must_write(A, 0, block, 1);
        }
        c.until_caught_up(A);
        c.nodes[C].io.slow[STORE] = 1;
        c.crash(C, false);
        c.restart(C);
        assert!(detects_loss_and_recovers(&mut c, C), "{fate:?}");
        c.until_caught_up(A);
        c.conclude();
    }
}

#[test]
fn a_stale_copy_that_matches_a_stale_checksum_is_rejected() {
    for seed in 0..4 {
        let mut c = serving(seed, Options::default());
        c.must_write(A, 0, 3, 2);
        c.run_for(5 * SECOND);
        let sums = c.nodes[A].disks.sums.copy();
        // C misses the next writes, which exceed the send window.
        c.isolate(C);
        for _ in 0..14 {
            c.must_write(A, 0, 100, 200);
        }
        c.must_write(A, 0, 3, 2);
        c.run_for(5 * SECOND);
        // The demotion writes a superblock, which records how new the checksums must be.
        c.must_demote(A);
        c.run_for(SECOND);
        c.crash(A, KILL);
        c.nodes[A].disks.sums = sums;
        (c.nodes[A].damage.severe, c.nodes[A].damage.sums) = (true, true);
        c.restart(A);
        let noticed = |c: &Cluster| has_logged(c, A, "checksum file is older than the metadata");
        assert!(c.run_until(5 * SECOND, noticed));
        c.crash(B, KILL);
        c.heal();
        // C's verification makes A read its blocks. A then requests repair copies from C, which is
        // still catching up.
        let verify = AdminCommand::Verify {
            repair: true,
            bytes_per_second: 0,
        };
        c.nodes[C].io.slow[JOURNAL] = 60;
        c.run_for(SECOND);
        assert_eq!(c.command(C, verify), Ok(()));
        c.must_promote(A);
        c.read_all(A);
        c.nodes[C].io.slow[JOURNAL] = 1;
        c.restart(B);
        c.conclude();
    }
}

#[test]
fn a_resync_skips_records_that_its_source_cannot_read() {
    for seed in 0..4 {
        let mut c = super::resync::resync_after_tenths(seed, 4 + seed * 4);
        assert!(c.nodes[C].resync.merging.is_none());
        c.isolate(C);
        for block in 0..10 {
            c.must_write(A, 0, block, 1);
        }
        c.run_for(5 * SECOND);
        assert_eq!(c.nodes[A].view.applied, c.nodes[A].view.committed);
        let label = LABEL_BLOCKS;
        let written = c.nodes[A].disks.journal.written();
        let written: Vec<u64> = written.map(|(b, _)| b).filter(|&b| b >= label).collect();
        for block in written {
            c.nodes[A].disks.journal.make_unreadable(block);
        }
        c.nodes[A].damage.severe = true;
        c.heal();
        c.until_follows(A, C);
        assert!(
            has_logged(&c, A, "a journal batch is unreadable"),
            "seed {seed}"
        );
        c.conclude();
    }
}
