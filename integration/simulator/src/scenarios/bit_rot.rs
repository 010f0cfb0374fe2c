//! Store blocks that are corrupted at rest (P6). Checksums detect them, a peer's copy repairs them,
//! and no client ever reads the bad bytes.

use replicator::io::AdminCommand;
use replicator::view::Health;

use super::*;
use crate::model::disk::Fate;
use crate::model::disk_queue::{JOURNAL, STORE, SUMS};

/// Ways to corrupt block 3 of volume 0 in a cluster made by `at_rest`: a flipped bit, two
/// misdirected writes, a lost write and a read error.
const CORRUPTIONS: &[fn(&mut Cluster, usize)] = &[
    |c, n| c.nodes[n].disks.stores[0].flip_bit(3, 20_000),
    |c, n| c.nodes[n].disks.stores[0].misdirect(30, 3),
    |c, n| c.nodes[n].disks.stores[0].misdirect(500, 3),
    |c, n| c.nodes[n].disks.stores[0].revert(3),
    |c, n| c.nodes[n].disks.stores[0].make_unreadable(3),
];

fn read_outcome(c: &mut Cluster, node: usize, block: u64, blocks: u64) -> Option<Outcome> {
    let id = c.read(node, 0, block, blocks);
    c.outcome(id, 20 * SECOND)
}

fn is_bad(c: &Cluster, node: usize, block: u64) -> bool {
    c.nodes[node].disks.stores[0].is_corrupt(block)
}

#[test]
fn a_read_repairs_a_bad_block_on_the_primary() {
    for (seed, harm) in (0..).zip(CORRUPTIONS) {
        // Read the bad block alone, and as part of a larger request.
        for (block, blocks) in [(3, 1), (0, 40)] {
            let mut c = at_rest(seed, Options::default());
            harm(&mut c, A);
            assert!(is_bad(&c, A, 3));
            assert_eq!(read_outcome(&mut c, A, block, blocks), Some(Outcome::Done));
            assert!(has_logged(&c, A, "was repaired"), "harm {seed}");
            assert!(!is_bad(&c, A, 3), "harm {seed}");
            c.conclude();
        }
    }
}

#[test]
fn a_block_that_is_bad_everywhere_causes_no_request_loop() {
    // A peer finds its own copy bad when it serves the request. If it then requested a repair
    // itself, the nodes would keep asking each other.
    for (seed, harm) in (0..).zip(CORRUPTIONS) {
        let mut c = at_rest(seed, Options::default());
        for node in [A, B, C] {
            harm(&mut c, node);
        }
        assert_eq!(read_outcome(&mut c, A, 3, 1), Some(Outcome::Error));
        c.run_for(5 * SECOND);
        for node in [A, B, C] {
            let lost = c.nodes[node].view.integrity.lost_blocks;
            assert!(lost <= 4, "harm {seed}: node {node} asked {lost} times");
        }
        c.conclude();
    }
}

#[test]
fn a_block_that_is_overwritten_during_its_repair_stays_readable() {
    for seed in 0..10 {
        let options = Options {
            witnesses: 1,
            drop_after_ms: 300,
            disk_ns: 50_000,
            ..of_nodes(2)
        };
        let mut c = at_rest(seed, options);
        // The repair waits for the only other copy, which has just left.
        c.crash(B, false);
        c.must_write(A, 0, 100, 1);
        c.nodes[A].disks.stores[0].flip_bit(3, 20_000);
        c.read(A, 0, 3, 1);
        c.run_for((5 + seed) * MS);
        c.must_write(A, 0, 3, 1);
        let deadline = c.deadline(A, SECOND);
        assert_eq!(c.command(A, AdminCommand::SuspendIo { deadline }), Ok(()));
        assert_eq!(read_outcome(&mut c, A, 3, 1), Some(Outcome::Done), "{seed}");
    }
}

#[test]
fn a_repair_does_not_wait_for_a_wiped_node() {
    let mut c = at_rest(1, of_nodes(4));
    c.crash(D, POWER);
    c.wipe(D);
    c.restart(D);
    c.run_for(SECOND);
    for node in [A, B, C] {
        c.nodes[node].disks.stores[0].flip_bit(3, 20_000);
    }
    let before = c.now;
    assert_eq!(read_outcome(&mut c, A, 3, 1), Some(Outcome::Error));
    assert!(c.now - before < SECOND, "D could not have a good copy");
    c.conclude();
}

#[test]
fn a_frozen_peer_does_not_delay_a_repair() {
    for hung in [B, C] {
        let mut c = at_rest(1, Options::default());
        // In one of the two rounds, the frozen peer gets the first request.
        c.freeze(hung, 600 * MS);
        c.nodes[A].disks.stores[0].flip_bit(3, 20_000);
        let id = c.read(A, 0, 3, 1);
        assert_eq!(c.outcome(id, 400 * MS), Some(Outcome::Done), "{hung} hangs");
        c.conclude();
    }
}

#[test]
fn repair_requests_to_a_silent_peer_are_bounded() {
    for hung in [B, C] {
        let mut c = at_rest(1, Options::default());
        for block in 0..40 {
            c.nodes[A].disks.stores[0].flip_bit(block, 20_000);
        }
        // When the peer thaws, it receives all unanswered requests at once. They must stay within
        // the limit that it enforces for a correct peer.
        c.freeze(hung, 900 * MS);
        for block in [0, 12, 24] {
            let id = c.read(A, 0, block, 12);
            assert_eq!(c.outcome(id, 400 * MS), Some(Outcome::Done), "{hung} hangs");
        }
        c.run_for(2 * SECOND);
        c.read_all(A);
        c.conclude();
    }
}

#[test]
fn a_bad_block_is_repaired_while_its_group_is_written() {
    // The bad block is found before any peer has acknowledged the newest write to its group. The
    // peers were also blank when they connected.
    for tenths in in_shard(0..20) {
        let mut c = at_rest(tenths, Options::default());
        c.nodes[A].disks.stores[0].flip_bit(3, 20_000);
        let read = c.read(A, 0, 3, 1);
        let part = c.write(A, 0, 7, 1);
        c.run_for(tenths * 20 * US);
        c.must_write(A, 0, 9, 2);
        for id in [read, part] {
            assert_eq!(c.outcome(id, 20 * SECOND), Some(Outcome::Done));
        }
        c.conclude();
    }
}

#[test]
fn a_queued_repair_does_not_undo_a_newer_write() {
    for seed in 0..3 {
        let mut c = at_rest(seed, Options::default());
        for node in [B, C] {
            c.nodes[node].io.slow[STORE] = 100;
        }
        let reads = [3, 30].map(|block| {
            c.nodes[A].disks.stores[0].flip_bit(block, 20_000);
            c.read(A, 0, block, 1)
        });
        // Hang the store during the first repair write. An apply job queues behind that write, and
        // the second repair queues behind the apply job.
        let is_repairing = |c: &Cluster| c.nodes[A].io.flights.values().any(|f| f.writes_to(STORE));
        assert!(c.run_until(SECOND, is_repairing));
        c.nodes[A].io.hung_until[STORE] = c.now + 1500 * MS;
        for node in [B, C] {
            c.nodes[node].io.hung_until[STORE] = c.now + 400 * MS;
        }
        c.must_write(A, 0, 100, 1);
        c.run_for(500 * MS);
        c.must_write(A, 0, 30, 1);
        // The fence forces a superblock write, which records the write to block 30 as committed.
        // The queued apply job therefore includes that write.
        let (deadline, peer) = (c.deadline(B, 5 * SECOND), node_id(C));
        let fenced = c.command(B, AdminCommand::Fence { peer, deadline });
        assert_eq!(fenced, Ok(()));
        for id in reads {
            assert_eq!(c.outcome(id, 20 * SECOND), Some(Outcome::Done));
        }
        c.run_for(SECOND);
        c.read_all(A);
        c.conclude();
    }
}

#[test]
fn a_partial_write_to_a_bad_block_keeps_the_rest_of_the_block() {
    for (seed, harm) in (0..).zip(CORRUPTIONS) {
        let mut c = at_rest(seed, Options::default());
        harm(&mut c, A);
        let owned = false;
        let id = c.request(
            A,
            crate::model::client::Kind::Write { owned },
            0,
            3 * 4 + 1..3 * 4 + 2,
        );
        assert_eq!(c.outcome(id, 20 * SECOND), Some(Outcome::Done));
        assert_eq!(read_outcome(&mut c, A, 3, 1), Some(Outcome::Done));
        c.conclude();
    }
}

#[test]
fn overwriting_a_whole_bad_block_needs_no_peer() {
    for (seed, harm) in (0..).zip(CORRUPTIONS) {
        let mut c = at_rest(seed, of_nodes(1));
        harm(&mut c, A);
        c.must_write(A, 0, 3, 1);
        c.run_for(WRITE_BACK);
        assert!(!is_bad(&c, A, 3));
        assert_eq!(read_outcome(&mut c, A, 0, 40), Some(Outcome::Done));
        c.conclude();
    }
}

#[test]
fn without_a_repair_copy_only_the_bad_block_fails() {
    for (seed, harm) in (0..).zip(CORRUPTIONS) {
        let mut c = at_rest(seed, of_nodes(1));
        harm(&mut c, A);
        for _ in 0..2 {
            assert_eq!(read_outcome(&mut c, A, 3, 1), Some(Outcome::Error));
        }
        assert_eq!(read_outcome(&mut c, A, 0, 40), Some(Outcome::Error));
        assert_eq!(read_outcome(&mut c, A, 4, 30), Some(Outcome::Done));
        c.must_write(A, 0, 7, 1);
        assert_ne!(c.nodes[A].view.health, Health::Down);
        assert!(c.nodes[A].view.serving);
        c.conclude();
    }
}

#[test]
fn a_bad_copy_on_a_peer_is_not_used_for_a_repair() {
    // One peer's copy is bad too. Whichever peer is asked first, the good copy must be used.
    for (seed, harm) in (0..).zip(CORRUPTIONS) {
        for other in [B, C] {
            let mut c = at_rest(seed, Options::default());
            harm(&mut c, A);
            c.nodes[other].disks.stores[0].flip_bit(3, 999);
            assert_eq!(read_outcome(&mut c, A, 0, 40), Some(Outcome::Done));
            assert!(!is_bad(&c, A, 3));
            c.conclude();
        }
    }
}

#[test]
fn three_bad_copies_are_an_error() {
    let mut c = at_rest(1, Options::default());
    for node in [A, B, C] {
        c.nodes[node].disks.stores[0].flip_bit(3, 20_000);
    }
    assert_eq!(read_outcome(&mut c, A, 3, 1), Some(Outcome::Error));
    assert_eq!(read_outcome(&mut c, A, 4, 30), Some(Outcome::Done));
    assert!(has_logged(&c, A, "no reachable peer has a good copy"));
    // Overwriting the whole block makes it readable again.
    c.must_write(A, 0, 3, 1);
    c.conclude();
}

#[test]
fn a_lost_block_fails_only_requests_that_need_its_old_contents() {
    // During a hold, a partial write to the bad block is queued alone, or behind a full write. It
    // needs the old contents only when it is alone.
    let partial = crate::model::client::Kind::Write { owned: false };
    for (seed, before) in [(0, true), (1, false)] {
        let mut c = at_rest(seed, of_nodes(1));
        c.nodes[A].disks.stores[0].flip_bit(3, 20_000);
        let deadline = c.deadline(A, 5 * SECOND);
        assert_eq!(c.command(A, AdminCommand::SuspendIo { deadline }), Ok(()));
        let whole = (!before).then(|| c.write(A, 0, 3, 1));
        let part = c.request(A, partial, 0, 3 * 4 + 1..3 * 4 + 2);
        assert_eq!(read_outcome(&mut c, A, 3, 1), Some(Outcome::Error));
        assert_eq!(c.outcome(part, SECOND), None, "it is held");
        assert_eq!(c.command(A, AdminCommand::ResumeIo), Ok(()));
        let expected = if before {
            Outcome::Error
        } else {
            Outcome::Done
        };
        assert_eq!(c.outcome(part, 20 * SECOND), Some(expected));
        assert!(whole.is_none_or(|id| c.outcome(id, SECOND) == Some(Outcome::Done)));
        c.must_write(A, 0, 3, 1);
        assert_eq!(read_outcome(&mut c, A, 0, 40), Some(Outcome::Done));
        c.conclude();
    }
}

#[test]
fn a_repair_survives_the_loss_of_the_requested_peer() {
    for gone in [B, C] {
        let mut c = at_rest(2, Options::default());
        c.nodes[A].disks.stores[0].flip_bit(3, 20_000);
        for peer in [B, C] {
            c.hold(A, peer, BLOCKS_ASK);
        }
        let id = c.read(A, 0, 3, 1);
        c.run_until(SECOND, |c| c.net.snags.len() < 2);
        c.run_for(100 * MS);
        c.net.snags.clear();
        c.heal();
        c.crash(gone, POWER);
        assert_eq!(c.outcome(id, 20 * SECOND), Some(Outcome::Done));
        c.conclude();
    }
}

#[test]
fn a_crash_during_a_repair_never_exposes_wrong_data() {
    for tenths in in_shard(0..40) {
        let mut c = at_rest(tenths, Options::default());
        c.nodes[A].disks.stores[0].flip_bit(3, 20_000);
        let id = c.read(A, 0, 3, 1);
        c.run_for(tenths * 100 * US);
        c.crash(A, POWER);
        assert!(matches!(
            c.clients.outcomes.get(&id),
            Some(Outcome::Dropped | Outcome::Done)
        ));
        c.restart(A);
        c.must_promote(A);
        assert_eq!(read_outcome(&mut c, A, 0, 40), Some(Outcome::Done));
        // `conclude` compares the read with the written data. `is_bad` cannot be used here: a torn
        // write may replace exactly the corrupt sectors, and the block is then good but still
        // flagged.
        c.conclude();
    }
}

#[test]
fn a_lost_or_misdirected_store_write_is_detected() {
    for fate in [Fate::Lost, Fate::Stray(1), Fate::Stray(9), Fate::Stray(200)] {
        let mut c = at_rest(3, Options::default());
        c.nodes[A].io.next_fate[STORE] = Some(fate);
        c.must_write(A, 0, 3, 4);
        c.run_for(WRITE_BACK);
        assert!(c.nodes[A].io.next_fate[STORE].is_none() && is_bad(&c, A, 3));
        for restarts in [false, true] {
            if restarts {
                c.crash(A, POWER);
                c.restart(A);
                c.must_promote(A);
            }
            c.read_all(A);
            assert!(!is_bad(&c, A, 3) && has_logged(&c, A, "was repaired"));
        }
        c.conclude();
    }
}

#[test]
fn a_bad_block_on_a_secondary_is_repaired_after_its_promotion() {
    for (seed, harm) in (0..).zip(CORRUPTIONS) {
        let mut c = at_rest(seed, Options::default());
        harm(&mut c, B);
        c.crash(A, POWER);
        c.must_promote(B);
        c.read_all(B);
        assert!(!is_bad(&c, B, 3));
        c.restart_and_catch_up(B, A);
        c.conclude();
    }
}

#[test]
fn corrupt_checksums_lose_no_data_while_peers_are_up() {
    for slot in 0..2 {
        let mut c = at_rest(4, Options::default());
        let pages: Vec<u64> = c.nodes[A].disks.sums.written().map(|(b, _)| b).collect();
        // Corrupt one of the two slots of each checksum page, then restart the node.
        for page in pages.into_iter().filter(|p| p / 2 % 2 == slot) {
            c.nodes[A].disks.sums.flip_bit(page, 9999);
        }
        c.nodes[A].damage.sums = true;
        c.crash(A, POWER);
        c.restart(A);
        c.must_promote(A);
        c.calm = true;
        c.read_all(A);
        c.must_write(A, 0, 3, 2);
        c.conclude();
    }
}

#[test]
fn a_repair_is_the_only_store_write_during_a_hold() {
    // A bad block is repaired during a hold. The repair is the only write that the store may get.
    let mut c = at_rest(5, Options::default());
    let deadline = c.deadline(A, 5 * SECOND);
    assert_eq!(c.command(A, AdminCommand::SuspendIo { deadline }), Ok(()));
    c.nodes[A].disks.stores[0].flip_bit(3, 20_000);
    assert_eq!(read_outcome(&mut c, A, 0, 40), Some(Outcome::Done));
    assert!(!is_bad(&c, A, 3));
    assert_eq!(c.command(A, AdminCommand::ResumeIo), Ok(()));
    c.conclude();
}

#[test]
fn a_damaged_node_resyncs_blocks_of_which_only_the_checksums_were_durable() {
    let mut lost = 0;
    for seed in 0..8 {
        let mut c = at_rest(seed, Options::default());
        // The power fails after the checksums of the applied records are durable, but before their
        // blocks are.
        c.nodes[C].io.slow[STORE] = 300;
        let applied = |c: &Cluster| {
            let superblock = c.nodes[C].disks.meta.superblock();
            superblock.expect("it is there").applied.position
        };
        let before = applied(&c);
        for block in 0..8 {
            c.must_write(A, 0, block, 1);
        }
        let flushes = |c: &Cluster| c.nodes[C].io.flights.values().any(|f| f.flushes(STORE));
        assert!(c.run_until(2 * WRITE_BACK, flushes));
        c.run_for(5 * MS);
        assert_eq!(applied(&c), before);
        c.crash(C, POWER);
        // Corrupt the second of those records in the journal, so that replay cannot restore it.
        c.corrupt_journal(C, (1 + before + 2) * 4096);
        super::resync::fill_the_journal(&mut c, A);
        c.restart(C);
        c.run_for(SECOND);
        assert!(has_logged(&c, C, "does not count"));
        c.until_follows(A, C);
        c.run_for(2 * SECOND);
        for block in 0..8 {
            let at = |n: usize| c.nodes[n].disks.stores[0].block(block);
            let same = at(A).zip(at(C)).is_some_and(|(a, c)| **a == **c);
            lost += usize::from(!same);
        }
        c.conclude();
    }
    assert_eq!(lost, 0);
}

#[test]
fn lost_checksums_stay_in_doubt_across_restarts() {
    for seed in 0..4 {
        let mut c = at_rest(seed, Options::default());
        c.nodes[A].io.next_fate[SUMS] = Some(Fate::Lost);
        c.nodes[A].damage.sums = true;
        c.must_write(A, 1, 0, 5);
        c.run_for(WRITE_BACK);
        assert!(c.nodes[A].io.next_fate[SUMS].is_none());
        for _ in 0..2 {
            c.crash(A, POWER);
            c.restart(A);
            c.must_promote(A);
            // This write changes a different checksum page.
            c.must_write(A, 0, 20, 1);
            c.run_for(SECOND);
        }
        let read = c.read(A, 1, 0, 5);
        assert_eq!(c.outcome(read, 20 * SECOND), Some(Outcome::Done));
        c.conclude();
    }
}

/// Returns a cluster of A, B and a witness. B has just restarted after a power cut, and block 3 is
/// bad on A. `meanwhile` runs while B is down, and `slow` is the kind of B's slow disk.
fn b_restarted(seed: u64, meanwhile: fn(&mut Cluster), slow: usize) -> Cluster {
    let options = Options {
        nodes: 2,
        witnesses: 1,
        drop_after_ms: 1500,
        ..Options::default()
    };
    let mut c = at_rest(seed, options);
    c.crash(B, POWER);
    meanwhile(&mut c);
    c.run_for(SECOND);
    c.nodes[A].disks.stores[0].flip_bit(3, 20_000);
    c.nodes[B].io.slow[slow] = 20;
    c.restart(B);
    c
}

#[test]
fn a_repair_waits_for_a_peer_that_is_reconnecting() {
    for turn in 0..20 {
        let writes = |c: &mut Cluster| c.must_write(A, 0, 4, 1);
        let mut c = b_restarted(turn, writes, JOURNAL);
        // The stale connection from before the crash breaks on first use, and a new one is opened.
        c.run_for(turn * MS);
        assert_eq!(
            read_outcome(&mut c, A, 3, 1),
            Some(Outcome::Done),
            "turn {turn}"
        );
        c.conclude();
    }
}

#[test]
fn a_repair_retries_a_peer_that_is_in_resync() {
    // With `slow`, B's reply that it cannot serve the block yet arrives late.
    for (turn, slow) in (1..10).flat_map(|turn| [(turn, false), (turn, true)]) {
        let mut c = b_restarted(turn, |c| super::resync::fill_the_journal(c, A), STORE);
        let is_resyncing = |c: &Cluster| c.peer_view(A, B).sync.is_some();
        assert!(c.run_until(20 * SECOND, is_resyncing));
        c.run_for(turn * 10 * MS);
        if slow {
            // The link's rare twentyfold delay must stay below the connection's time-out.
            c.net.slow.insert((B, A), 250);
        }
        let read = read_outcome(&mut c, A, 3, 1);
        assert_eq!(read, Some(Outcome::Done), "turn {turn}, slow {slow}");
        c.conclude();
    }
}

#[test]
fn a_repair_retries_a_merging_peer_while_it_waits_for_a_slow_one() {
    let mut late = 0;
    for turn in 0..12 {
        let options = Options {
            lease_ms: 10_000,
            ..Options::default()
        };
        let mut c = at_rest(turn, options);
        c.crash(B, POWER);
        super::resync::fill_the_journal(&mut c, A);
        c.restart(B);
        // B cannot serve blocks until it has merged the resync into its stores.
        c.nodes[B].io.slow[STORE] = 1500;
        let is_merging =
            |c: &Cluster| c.nodes[B].resync.merging.is_some() && c.peer_view(A, B).sync.is_none();
        assert!(c.run_until(60 * SECOND, is_merging));
        let begun = c.now;
        for node in [A, C] {
            c.nodes[node].disks.stores[0].flip_bit(3, 20_000);
        }
        c.freeze(C, 5 * SECOND);
        let read = c.read(A, 0, 3, 1);
        assert!(c.run_until(60 * SECOND, |c| c.nodes[B].resync.merging.is_none()));
        c.nodes[B].io.slow[STORE] = 1;
        // B became ready after the time-out for a silent peer, but before the frozen C replied that
        // it has no good copy.
        if (2200 * MS..4500 * MS).contains(&(c.now - begun)) {
            let outcome = c.outcome(read, 20 * SECOND);
            assert_eq!(outcome, Some(Outcome::Done), "turn {turn}");
            late += 1;
        }
        c.conclude();
    }
    assert!(late > 2, "{late}");
}

#[test]
fn two_nodes_with_the_same_bad_block_both_repair_it() {
    for seed in 0..4 {
        let mut c = at_rest(seed, Options::default());
        // Reconnect C, so that B gets a report in which C has data.
        c.crash(C, POWER);
        c.restart(C);
        c.until_caught_up(A);
        c.run_for(SECOND);
        for node in [A, B] {
            c.nodes[node].disks.stores[0].flip_bit(3, 20_000);
        }
        // A asks B. B finds its own copy bad and asks A, before A has received C's copy.
        c.net.slow.insert((A, C), 5);
        assert_eq!(read_outcome(&mut c, A, 3, 1), Some(Outcome::Done));
        let repaired = |c: &Cluster| !is_bad(c, A, 3) && !is_bad(c, B, 3);
        assert!(c.run_until(5 * SECOND, repaired), "seed {seed}");
        c.conclude();
    }
}

#[test]
fn a_read_that_waits_for_a_repair_slot_does_not_spin() {
    let writes = |c: &mut Cluster| c.must_write(A, 0, 4, 1);
    let mut c = b_restarted(1, writes, JOURNAL);
    c.crash(B, POWER);
    for block in 0..40 {
        c.nodes[A].disks.stores[0].flip_bit(block, 20_000);
    }
    let before = c.tally().turns;
    let reads: Vec<_> = (0..40).map(|block| c.read(A, 0, block, 1)).collect();
    for id in reads {
        assert!(c.outcome(id, 20 * SECOND).is_some());
    }
    // A waits two seconds for B. Allow less than one turn per 100 us in that time.
    assert!(c.tally().turns - before < 20_000);
    c.restart(B);
    c.conclude();
}

#[test]
fn a_repair_accepts_a_copy_that_a_resync_dated_too_late() {
    // A resync requests 256 blocks at once and dates them all to the newest change among them. A
    // checksum page covers 896 blocks, so one request can span two pages.
    for seed in 0..4 {
        let options = Options {
            volumes: vec![2000, 64],
            ..Options::default()
        };
        let mut c = at_rest(seed, options);
        c.crash(C, POWER);
        c.must_write(A, 0, 900, 1);
        c.run_for(SECOND);
        c.nodes[A].io.next_fate[SUMS] = Some(Fate::Lost);
        c.nodes[A].damage.sums = true;
        c.must_write(A, 0, 900, 1);
        c.run_for(SECOND);
        super::resync::fill_the_journal(&mut c, A);
        c.restart(C);
        assert!(c.run_until(20 * SECOND, |c| c.peer_view(A, C).sync.is_some()));
        while c.peer_view(A, C).sync.is_some() {
            c.must_write(A, 0, 800, 1);
            c.run_for(5 * MS);
        }
        c.crash(A, POWER);
        c.crash(B, POWER);
        c.restart(A);
        c.must_promote(A);
        c.run_for(20 * MS);
        assert_eq!(
            read_outcome(&mut c, A, 900, 1),
            Some(Outcome::Done),
            "seed {seed}"
        );
        c.restart(B);
        c.conclude();
    }
}

#[test]
fn a_resync_completes_although_its_source_has_many_lost_blocks() {
    let fills = |c: &mut Cluster| super::resync::fill_the_journal(c, A);
    let mut c = b_restarted(1, fills, STORE);
    for block in 130..170 {
        c.nodes[A].disks.stores[0].flip_bit(block, 20_000);
    }
    let whole = |c: &Cluster| c.peer_disk(A, B) == DiskState::UpToDate;
    // The search for a repair copy takes two seconds for every 12 blocks.
    assert!(c.run_until(30 * SECOND, whole));
    c.conclude();
}

#[test]
fn a_resync_completes_although_its_source_has_lost_checksums() {
    for seed in 0..4 {
        let options = Options {
            nodes: 2,
            witnesses: 1,
            drop_after_ms: 1500,
            ..Options::default()
        };
        let mut c = at_rest(seed, options);
        c.crash(B, POWER);
        // The store gets the new blocks, but the write of their checksums is lost.
        c.nodes[A].io.next_fate[SUMS] = Some(Fate::Lost);
        c.nodes[A].damage.sums = true;
        c.must_write(A, 1, 0, 5);
        c.run_for(WRITE_BACK);
        assert!(c.nodes[A].io.next_fate[SUMS].is_none());
        c.crash(A, POWER);
        c.restart(A);
        c.must_promote(A);
        super::resync::fill_the_journal(&mut c, A);
        c.restart(B);
        let whole = |c: &Cluster| c.peer_disk(A, B) == DiskState::UpToDate;
        assert!(c.run_until(30 * SECOND, whole), "seed {seed}");
        // B still has the old contents, and must not return them to a client.
        c.must_demote(A);
        c.must_promote(B);
        for (block, expected) in [(0, Outcome::Error), (8, Outcome::Done)] {
            let read = c.read(B, 1, block, 5);
            assert_eq!(c.outcome(read, 20 * SECOND), Some(expected), "seed {seed}");
        }
        c.must_write(B, 1, 0, 5);
        c.read_all(B);
        c.conclude();
    }
}

#[test]
fn many_repairs_do_not_starve_the_apply_job() {
    const RUNS: u64 = 10;
    let mut repaired = 0;
    for seed in 0..RUNS {
        let mut c = at_rest(seed, Options::default());
        for block in 0..40 {
            c.nodes[A].disks.stores[0].make_unreadable(block);
        }
        c.nodes[A].io.slow[STORE] = 50;
        let reads: Vec<u64> = (0..30).map(|block| c.read(A, 0, block, 1)).collect();
        c.must_write(A, 0, 100, 40);
        let written = c.nodes[A].view.committed;
        assert!(c.run_until(20 * SECOND, |c| c.nodes[A].view.applied >= written));
        repaired += c.nodes[A].view.integrity.repaired_blocks;
        for id in reads {
            assert_eq!(c.outcome(id, 20 * SECOND), Some(Outcome::Done));
        }
        c.conclude();
    }
    // The apply job waits for the repairs that have already started, but not for all 30.
    assert!(
        repaired < 25 * RUNS,
        "it waited for {repaired} repairs in {RUNS} runs"
    );
}
