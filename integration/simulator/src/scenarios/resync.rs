//! Resync of nodes that are past the Primary's journal (C2). The target pulls the changed blocks
//! into its stage, and merges them into its stores once the stage is complete. At each superblock
//! write, the harness compares the node's image with the committed data.

use replicator::WithoutRoom;
use replicator::io::{AdminCommand, DiskError};
use replicator::store::sums::PAGE_BLOCKS;
use replicator::types::{BLOCK_BYTES_U64, RecordId, Seq};
use replicator::view::{Health, ReplicationState};

use super::*;
use crate::model::disk::{ENOSPC, Fate};
use crate::model::disk_queue::{Flight, KINDS, META, STAGE, STORE, SUMS};
use crate::model::forgery::Forgery;
use crate::model::net::FrameKind;

/// Returns a cluster in which C is down and has missed more than the journals of A and B hold.
/// Blocks 0 to 7 of volume 0 are still current on C.
pub(super) fn past_the_journal(seed: u64, options: Options) -> Cluster {
    let mut c = serving(seed, options);
    c.must_write(A, 0, 0, 8);
    c.must_write(A, 0, 100, 40);
    c.must_write(A, 1, 0, 5);
    c.until_caught_up(A);
    c.run_for(WRITE_BACK);
    c.crash(C, POWER);
    fill_the_journal(&mut c, A);
    c
}

/// Writes more than a journal holds, to blocks 20 to 369 of volume 0. Also writes to volume 1 and
/// trims blocks 100 to 119.
pub(super) fn fill_the_journal(c: &mut Cluster, primary: usize) {
    for round in 0..40 {
        c.must_write(primary, 0, 20 + round % 5 * 50, 150);
    }
    c.must_write(primary, 1, 3, 2);
    let trimmed = c.zero(primary, 0, 100, 20);
    assert_eq!(c.outcome(trimmed, SECOND), Some(Outcome::Done));
    c.run_for(SECOND);
}

fn replication_state(c: &Cluster, node: usize, peer: usize) -> ReplicationState {
    c.peer_view(node, peer).replication
}

/// Returns a cluster in which C has just begun a resync from A.
pub(super) fn in_resync(seed: u64) -> Cluster {
    let mut c = past_the_journal(seed, Options::default());
    c.restart(C);
    let pulls = |c: &Cluster| replication_state(c, A, C) == ReplicationState::SyncSource;
    assert!(c.run_until(5 * SECOND, pulls));
    c
}

/// Returns true while C writes the superblock that makes the stage part of its image.
fn is_switching_image(c: &Cluster) -> bool {
    let mut written = c.nodes[C]
        .io
        .flights
        .values()
        .filter_map(Flight::superblock);
    written.any(|s| s.resync.is_some_and(|resync| resync.merging))
}

fn is_merging(c: &Cluster) -> bool {
    c.nodes[C].resync.merging.is_some()
}

/// Returns a cluster in which C's resync began `tenths` tenths of a millisecond ago.
pub(super) fn resync_after_tenths(seed: u64, tenths: u64) -> Cluster {
    let mut c = in_resync(seed);
    c.run_for(tenths * 100 * US);
    c
}

/// Asserts that a resync sent roughly the blocks that `fill_the_journal` changed. Replaying the log
/// would send over 5,000 blocks, and a full copy 664.
pub(super) fn assert_only_changes_sent(blocks: u64) {
    assert!((270..345).contains(&blocks), "{blocks} blocks");
}

#[test]
fn a_resync_sends_only_changed_blocks() {
    for seed in 0..3 {
        let mut c = past_the_journal(seed, Options::default());
        let before = c.sent(A, C);
        c.restart_and_catch_up(A, C);
        assert_eq!(c.resyncs, 1);
        assert_only_changes_sent(c.sent(A, C) - before);
        c.crash(A, POWER);
        c.finish_on(C);
    }
}

#[test]
fn both_sides_report_a_resync_and_the_target_keeps_its_image() {
    let mut c = past_the_journal(1, Options::default());
    c.nodes[C].io.slow[STAGE] = 1000;
    c.restart(C);
    let pulls = |c: &Cluster| replication_state(c, A, C) == ReplicationState::SyncSource;
    assert!(c.run_until(5 * SECOND, pulls));
    let told = |c: &Cluster| c.peer_view(A, C).sync.is_some_and(|s| s.total_bytes > 0);
    assert!(c.run_until(SECOND, told));
    assert_eq!(replication_state(&c, C, A), ReplicationState::SyncTarget);
    assert_eq!(c.nodes[C].view.disk_state, DiskState::Outdated);
    assert_eq!(c.peer_disk(A, C), DiskState::Outdated);
    let sync = c.peer_view(A, C).sync.expect("it is in resync");
    assert!(sync.left_bytes > 0 && sync.left_bytes <= sync.total_bytes);
    assert_eq!(c.nodes[A].view.health, Health::Degraded);
    assert!(!is_merging(&c));
    c.check_image(C);
    // C does not count for commits, so no write completes without B.
    c.crash(B, POWER);
    let waits = c.write(A, 0, 3, 1);
    assert_eq!(c.outcome(waits, 300 * MS), None);
    // C counts again once its resync is complete.
    c.nodes[C].io.slow[STAGE] = 1;
    assert_eq!(c.outcome(waits, 10 * SECOND), Some(Outcome::Done));
    c.conclude();
}

#[test]
fn writes_during_a_resync_reach_the_target() {
    for seed in 0..6 {
        let mut c = past_the_journal(seed, Options::default());
        c.clients.big_percent = seed * 5;
        c.nodes[C].io.slow[STAGE] = 1 + seed * 5;
        c.start_clients(3, 4, 2 * MS);
        c.restart(C);
        let before = c.oracle().acknowledged;
        c.until_follows(A, C);
        assert!(c.resyncs >= 1 && c.oracle().acknowledged > before + 20);
        c.stop_clients();
        c.run_for(SECOND);
        c.crash(A, POWER);
        c.finish_on(C);
    }
}

#[test]
fn a_resync_completes_with_a_slow_stage_under_constant_load() {
    for seed in 0..2 {
        let mut c = past_the_journal(seed, Options::default());
        c.clients.big_percent = 0;
        c.nodes[C].io.slow[STAGE] = 20;
        c.start_clients(3, 6, MS);
        c.restart(C);
        let done = |c: &Cluster| c.resyncs > 0;
        assert!(c.run_until(20 * SECOND, done));
        c.stop_clients();
        c.until_follows(A, C);
        c.conclude();
    }
}

#[test]
fn a_resync_resumes_after_a_hung_stage_at_any_journal_position() {
    // Each record has 100 blocks. The send window holds 10 records and the journal 40.
    for records in 47..54 {
        let mut c = in_resync(records);
        c.nodes[C].io.hung_until[STAGE] = c.now + 3 * SECOND;
        for _ in 0..records {
            c.must_write(A, 0, 20, 100);
        }
        c.until_follows(A, C);
    }
}

#[test]
fn two_nodes_with_one_past_the_journal_are_a_majority() {
    // B is lost for good. A's epoch record needs C, which is past A's journal. C must first finish
    // a resync up to the committed floor.
    for seed in 0..5 {
        let mut c = past_the_journal(seed, Options::default());
        c.crash(A, POWER);
        c.crash(B, POWER);
        c.restart(A);
        c.restart(C);
        c.run_for(SECOND);
        c.must_promote(A);
        c.must_write(A, 0, 3, 2);
        c.read_all(A);
        c.until_follows(A, C);
        c.conclude();
    }
}

#[test]
fn a_resync_survives_a_crash_of_the_target_at_any_time() {
    for tenths in in_shard(0..60) {
        for power in [POWER, KILL] {
            let mut c = resync_after_tenths(tenths, tenths * 8);
            if !c.up(C) {
                continue;
            }
            c.crash(C, power);
            c.must_write(A, 0, 30, 9);
            c.restart_and_catch_up(A, C);
            c.crash(B, POWER);
            c.must_write(A, 0, 3, 1);
            c.conclude();
        }
    }
}

#[test]
fn a_merge_resumes_after_a_crash_without_any_peer() {
    for tenths in in_shard(0..20) {
        let mut c = past_the_journal(tenths, Options::default());
        c.nodes[C].io.slow[STORE] = 10;
        c.restart(C);
        assert!(c.run_until(10 * SECOND, is_merging));
        for round in 0..3 {
            c.run_for((tenths + round) * 400 * US);
            if !is_merging(&c) {
                break;
            }
            c.crash(C, POWER);
            c.isolate(C);
            c.restart(C);
            c.nodes[C].io.slow[STORE] = 10;
            // C must grant nothing until the merge ends. The harness checks each of its reports.
            c.begin_promote(B, 200 * MS);
        }
        assert!(
            c.run_until(20 * SECOND, |c| !is_merging(c)),
            "the merge needs no peer"
        );
        c.heal();
        c.run_for(SECOND);
        c.conclude();
    }
}

#[test]
fn the_source_is_lost_while_the_target_switches_its_image() {
    for seed in 0..12 {
        let mut c = past_the_journal(seed, Options::default());
        c.nodes[C].io.slow[META] = 300;
        c.nodes[C].io.slow[STORE] = 1000;
        c.restart(C);
        assert!(c.run_until(20 * SECOND, is_switching_image));
        c.run_for(seed * 2 * MS);
        c.crash(A, POWER);
        // The promotion waits until the merge has ended.
        assert_eq!(c.promote(C, 20 * SECOND), Ok(()));
        assert!(!is_merging(&c));
        c.read_all(C);
        c.must_write(C, 0, 3, 2);
        c.conclude();
    }
}

#[test]
fn an_operator_promotes_the_target_while_it_switches_its_image() {
    // The source stays up, but is demoted.
    for seed in 0..12 {
        let mut c = past_the_journal(seed, Options::default());
        c.nodes[C].io.slow[META] = 300;
        c.nodes[C].io.slow[STORE] = 1000;
        c.restart(C);
        assert!(c.run_until(20 * SECOND, is_switching_image));
        c.must_demote(A);
        c.run_for(seed * 2 * MS);
        // The promotion waits until the merge has ended, which takes 5 to 12 s.
        assert_eq!(c.promote(C, 20 * SECOND), Ok(()));
        assert!(!is_merging(&c));
        c.read_all(C);
        c.conclude();
    }
}

#[test]
fn a_resync_continues_from_the_next_primary() {
    for tenths in in_shard(0..40) {
        let mut c = resync_after_tenths(tenths, tenths * 10);
        c.crash(A, POWER);
        c.must_promote(B);
        c.must_write(B, 0, 25, 3);
        c.until_follows(B, C);
        c.must_demote(B);
        c.finish_on(C);
    }
}

#[test]
fn saved_progress_is_not_sent_again() {
    // The stage is slow, so C saves some progress before its power fails. With `other`, the resync
    // continues from B.
    for other in [false, true] {
        let mut c = past_the_journal(3, Options::default());
        c.nodes[C].io.slow[STAGE] = 2000;
        c.nodes[C].io.slow[SUMS] = 1;
        c.restart(C);
        let saved = |c: &Cluster| {
            let superblock = c.nodes[C].disks.meta.superblock();
            superblock.is_some_and(|s| s.resync.is_some())
        };
        assert!(c.run_until(20 * SECOND, saved));
        assert!(!is_merging(&c));
        let source = if other { B } else { A };
        c.crash(C, POWER);
        if other {
            c.must_demote(A);
            c.must_promote(B);
        }
        let before = c.sent(A, C) + c.sent(B, C);
        c.nodes[C].io.slow[STAGE] = 1;
        c.restart_and_catch_up(source, C);
        let got = c.sent(A, C) + c.sent(B, C) - before;
        assert!(got < 290, "{got} blocks come again");
        c.conclude();
    }
}

#[test]
fn the_connection_breaks_at_each_kind_of_frame() {
    let kinds: &[(usize, usize, FrameKind)] = &[
        (A, C, TOO_FAR),
        (C, A, RESYNC_ASK),
        (A, C, RESYNC_FROM),
        (C, A, CHANGED_ASK),
        (A, C, CHANGED),
        (C, A, COMPARE),
        (A, C, COMPARED),
        (C, A, STAGED),
    ];
    for (seed, &(from, to, kind)) in (0..).zip(kinds) {
        for after in [false, true] {
            let mut c = past_the_journal(seed, Options::default());
            if after {
                c.break_after(from, to, kind);
            } else {
                c.break_before(from, to, kind);
            }
            c.nodes[C].io.slow[STAGE] = 20;
            c.start_clients(1, 2, 5 * MS);
            c.restart(C);
            c.until_intercepted();
            c.stop_clients();
            c.until_follows(A, C);
            c.conclude();
        }
    }
}

#[test]
fn an_impossible_reply_is_rejected_and_the_resync_continues() {
    for forgery in [Forgery::Groups, Forgery::Others, Forgery::Unknown] {
        let mut c = past_the_journal(3, Options::default());
        c.net.forge.insert((A, C), forgery);
        c.restart(C);
        assert!(c.run_until(5 * SECOND, |c| c.net.forge.is_empty()));
        c.until_follows(A, C);
        c.crash(A, POWER);
        c.finish_on(C);
    }
}

#[test]
fn a_target_that_falls_past_the_journal_again_completes_its_resync() {
    for tenths in [5, 20, 40, 80] {
        let mut c = resync_after_tenths(tenths, tenths);
        c.isolate(C);
        fill_the_journal(&mut c, A);
        c.heal();
        c.until_follows(A, C);
        c.crash(A, POWER);
        c.finish_on(C);
    }
}

#[test]
fn a_target_forced_during_a_resync_serves_its_old_image() {
    for tenths in in_shard(0..30) {
        let mut c = resync_after_tenths(tenths, tenths * 15);
        let before = c.log_ends(C);
        let was = is_merging(&c);
        c.crash(A, POWER);
        c.crash(B, POWER);
        c.run_for(5 * SECOND);
        let id = c.force(C, 30 * SECOND);
        assert_eq!(c.answer(id, 40 * SECOND), Some(Ok(())), "after {tenths}");
        // C continues from its old image, or from the new one if the merge had begun. The checks of
        // its forked history compare the contents.
        assert!(was || is_merging(&c) || c.log_ends(C).0 >= before.0);
        c.must_write(C, 0, 3, 2);
        // The data that was staged for the old history is discarded.
        let empty = |c: &Cluster| {
            let mut blocks = c.nodes[C].disks.stage.written();
            blocks.all(|(_, b)| b.iter().all(|&byte| byte == 0))
        };
        assert!(c.run_until(5 * SECOND, empty), "after {tenths}");
        c.read_all(C);
        c.conclude();
    }
}

#[test]
fn a_full_stage_is_reported_and_the_resync_waits() {
    let mut c = past_the_journal(4, Options::default());
    c.restart(C);
    // The first write to the stage is a discard. Let the next write fail.
    let begun = c.run_until(5 * SECOND, |c| {
        c.nodes[C].io.flights.values().any(|f| f.writes_to(STAGE))
    });
    assert!(begun);
    let discarded = |c: &Cluster| !c.nodes[C].io.flights.values().any(|f| f.writes_to(STAGE));
    assert!(c.run_until(5 * SECOND, discarded));
    c.nodes[C].io.next_fate[STAGE] = Some(Fate::Fails(DiskError::Os(ENOSPC)));
    let full = |c: &Cluster| has_logged(c, C, "there is no space to stage");
    assert!(c.run_until(5 * SECOND, full));
    assert_eq!(c.nodes[C].view.disk_state, DiskState::Outdated);
    assert_eq!(c.nodes[C].view.health, Health::Degraded);
    c.must_write(A, 0, 3, 1);
    c.check_image(C);
    // Only one write failed, so the retry finds space.
    c.until_follows(A, C);
    c.conclude();
}

#[test]
fn a_merge_waits_for_space_in_the_stores() {
    for restarted in [false, true] {
        let mut c = past_the_journal(5, Options::default());
        c.nodes[C].io.slow[STORE] = 10;
        c.restart(C);
        assert!(c.run_until(10 * SECOND, is_merging));
        c.nodes[C].io.next_fate[STORE] = Some(Fate::Fails(DiskError::Os(ENOSPC)));
        let full = |c: &Cluster| has_logged(c, C, "a store has no space for the resync data (");
        assert!(c.run_until(5 * SECOND, full));
        assert!(c.up(C));
        if restarted {
            c.crash(C, POWER);
            c.restart(C);
        }
        c.until_follows(A, C);
        c.crash(A, POWER);
        c.finish_on(C);
    }
}

#[test]
fn a_drain_fails_while_a_merge_lacks_space() {
    let mut c = past_the_journal(5, Options::default());
    c.nodes[C].io.slow[STORE] = 10;
    c.restart(C);
    assert!(c.run_until(10 * SECOND, is_merging));
    c.nodes[C].io.next_fate[STORE] = Some(Fate::Fails(DiskError::Os(ENOSPC)));
    let full = |c: &Cluster| has_logged(c, C, "a store has no space for the resync data (");
    assert!(c.run_until(5 * SECOND, full));
    assert!(c.command(C, AdminCommand::Drain).is_err());
    assert!(has_logged(&c, C, "do not copy the stores"));
    c.crash(C, POWER);
    c.restart_and_catch_up(A, C);
    c.conclude();
}

#[test]
fn a_resync_completes_after_a_flush_without_space() {
    for seed in 0..6 {
        let mut c = past_the_journal(seed, Options::default());
        c.restart(C);
        let (kind, text) = if seed % 2 == 0 {
            (STAGE, "there is no space for the resync data")
        } else {
            assert!(c.run_until(10 * SECOND, is_merging));
            (STORE, "a store has no space for the resync data (")
        };
        c.nodes[C].io.next_flush[kind] = Some(DiskError::Os(ENOSPC));
        let full = |c: &Cluster| has_logged(c, C, text);
        assert!(c.run_until(5 * SECOND, full), "seed {seed}");
        c.until_follows(A, C);
        c.crash(A, POWER);
        c.finish_on(C);
    }
}

#[test]
fn writes_do_not_wait_for_a_merge_without_space() {
    let options = Options {
        ack: replicator::AckPolicy::All,
        ..Options::default()
    };
    let mut c = past_the_journal(7, options);
    c.nodes[C].io.slow[STORE] = 10;
    c.restart(C);
    assert!(c.run_until(10 * SECOND, is_merging));
    let begun = c.now;
    for round in 0..80 {
        c.nodes[C].io.next_fate[STORE] = Some(Fate::Fails(DiskError::Os(ENOSPC)));
        c.must_write(A, 0, 20 + round % 5 * 50, 150);
    }
    assert!(is_merging(&c));
    assert!(c.now - begun < 5 * SECOND, "{}", c.now - begun);
    c.nodes[C].io.next_fate[STORE] = None;
    c.until_follows(A, C);
    c.conclude();
}

#[test]
fn a_resync_waits_for_space_to_clear_the_stage() {
    let mut c = past_the_journal(6, Options::default());
    c.restart(C);
    c.nodes[C].io.next_fate[STAGE] = Some(Fate::Fails(DiskError::Os(ENOSPC)));
    let full = |c: &Cluster| has_logged(c, C, "there is no space to clear the stage");
    assert!(c.run_until(5 * SECOND, full));
    c.until_follows(A, C);
    c.conclude();
}

#[test]
fn a_bad_block_on_the_source_is_repaired_before_it_is_sent() {
    for seed in 0..4 {
        let mut c = past_the_journal(seed, Options::default());
        match seed {
            0 => c.nodes[A].disks.stores[0].flip_bit(150, 333),
            1 => c.nodes[A].disks.stores[0].make_unreadable(150),
            2 => c.nodes[A].disks.stores[0].revert(150),
            _ => c.nodes[A].disks.stores[0].misdirect(140, 150),
        }
        c.restart_and_catch_up(A, C);
        assert!(has_logged(&c, A, "was repaired"));
        c.conclude();
    }
}

#[test]
fn blocks_corrupted_in_the_stage_are_repaired_on_read() {
    for seed in 0..3 {
        let mut c = past_the_journal(seed, Options::default());
        c.nodes[C].io.slow[META] = 20;
        c.restart(C);
        // Wait until everything is staged and nothing is merged yet.
        assert!(c.run_until(20 * SECOND, is_switching_image));
        for block in 0..600 {
            if c.nodes[C].disks.stage.block(block).is_some() && block % 7 == 0 {
                match seed {
                    0 => c.nodes[C].disks.stage.flip_bit(block, 5),
                    1 => c.nodes[C].disks.stage.make_unreadable(block),
                    _ => c.nodes[C].disks.stage.revert(block),
                }
            }
        }
        c.nodes[C].io.slow[META] = 1;
        c.until_follows(A, C);
        c.must_demote(A);
        c.must_promote(C);
        c.calm = true;
        c.read_all(C);
        c.calm = false;
        assert!(has_logged(&c, C, "was repaired from a peer's copy"));
        c.conclude();
    }
}

#[test]
fn staged_records_above_the_next_primarys_committed_floor_are_sent_again() {
    for (seed, in_place) in [(0, false), (1, true), (2, false), (3, true)] {
        let mut c = super::invalidate::without_room(seed);
        c.nodes[C].io.stage_full = in_place;
        // C requests the first blocks that it lacks. It has already found the blocks before them to
        // be current.
        c.hold(C, A, COMPARE);
        c.until_intercepted();
        c.must_write(A, 0, 3, 2);
        // The write is committed and C stages it. B has the record, but never learns that it is
        // committed.
        c.cut(A, B);
        c.run_for(100 * MS);
        assert!(c.nodes[B].view.committed < c.nodes[A].view.committed);
        c.crash(A, POWER);
        c.heal();
        c.must_promote(B);
        c.until_follows(B, C);
        c.must_demote(B);
        c.finish_on(C);
    }
}

#[test]
fn falling_past_the_journal_during_a_merge_starts_a_second_resync() {
    for cut_off in [false, true] {
        let mut c = past_the_journal(5, Options::default());
        c.nodes[C].io.slow[STORE] = 10;
        c.restart(C);
        assert!(c.run_until(20 * SECOND, is_merging));
        c.nodes[C].io.hung_until[STORE] = c.now + 12 * SECOND;
        // C's journal fills up, because the hung store lets it apply nothing.
        for _ in 0..3 {
            fill_the_journal(&mut c, A);
        }
        assert!(c.is_too_far(A, C), "{:?}", c.peer_view(A, C));
        c.run_for(100 * MS);
        assert!(is_merging(&c), "the store hangs");
        if cut_off {
            // A must send `TooFarBehind` again on the next connection.
            c.reset(A, C);
        }
        c.until_follows(A, C);
        assert_eq!(c.resyncs, 2);
        c.crash(A, POWER);
        c.finish_on(C);
    }
}

#[test]
fn a_new_primary_with_a_lower_committed_floor_takes_over_the_stream() {
    // A dies under continuous writes while C stages. C stages only committed records, so none of
    // them is undone.
    for seed in in_shard(0..20) {
        let mut c = past_the_journal(seed, Options::default());
        c.nodes[C].io.slow[STAGE] = 10;
        c.start_clients(3, 6, MS);
        c.restart(C);
        c.run_for(SECOND / 2 + seed * 20 * MS);
        c.crash(A, POWER);
        c.must_promote(B);
        c.run_for(seed * 10 * MS);
        if c.up(C) && seed % 2 == 0 {
            c.crash(C, POWER);
            c.restart(C);
        }
        c.until_follows(B, C);
        c.stop_clients();
        c.must_demote(B);
        c.finish_on(C);
    }
}

#[test]
fn a_target_that_is_stopped_drains_to_its_old_image() {
    let mut c = in_resync(6);
    assert_eq!(c.command(C, AdminCommand::Drain), Ok(()));
    assert_eq!(c.nodes[C].view.applied, c.nodes[C].view.committed);
    assert!(c.nodes[C].view.applied > Seq(0));
    c.crash(C, KILL);
    c.restart_and_catch_up(A, C);
    c.conclude();
}

#[test]
fn a_merging_node_is_not_reported_as_applied_or_drained() {
    let mut c = past_the_journal(7, Options::default());
    c.nodes[C].io.slow[STORE] = 100;
    c.restart(C);
    assert!(c.run_until(10 * SECOND, is_merging));
    // C has all the data, but part of it is still in the stage. The hold has time for A's own
    // stores, but not for the merge.
    let deadline = c.deadline(A, 30 * MS);
    let held = c.admin(A, AdminCommand::SuspendIo { deadline });
    let drain = c.admin(C, AdminCommand::Drain);
    assert_eq!(c.answer(held, SECOND), Some(Ok(())));
    assert!(is_merging(&c), "the store is slow");
    assert!(c.peer_view(A, C).applied < Some(c.nodes[A].view.committed));
    assert_eq!(c.command(A, AdminCommand::ResumeIo), Ok(()));
    let over = |c: &Cluster| !is_merging(c) || c.admin_results.contains_key(&drain);
    assert!(c.run_until(20 * SECOND, over));
    assert!(!is_merging(&c), "the drain waits for the merge");
    assert_eq!(c.answer(drain, SECOND), Some(Ok(())));
    c.crash(C, POWER);
    c.restart_and_catch_up(A, C);
    c.conclude();
}

#[test]
fn a_stale_report_does_not_leave_a_node_waiting_for_a_resync() {
    // C's reports to B are delayed from the time when C was Inconsistent. They all arrive once B is
    // Primary.
    let mut vain = 0;
    for tenths in 0..10 {
        let mut c = past_the_journal(
            tenths,
            Options {
                without_room: WithoutRoom::InPlace,
                ..of_nodes(5)
            },
        );
        c.nodes[C].io.stage_full = true;
        c.nodes[C].io.slow[STORE] = 20;
        c.restart(C);
        assert!(c.run_until(10 * SECOND, |c| c.nodes[C].resync.in_place));
        c.hold(C, B, REPORT);
        assert!(c.promote(B, 300 * MS).is_err(), "A serves");
        c.nodes[C].io.slow[STORE] = 1;
        c.until_follows(A, C);
        assert!(c.promote(B, 300 * MS).is_err(), "A serves");
        c.crash(A, POWER);
        c.must_promote(B);
        c.run_for(tenths * MS);
        c.heal();
        c.until_follows(B, C);
        vain += usize::from(has_logged(&c, B, "is Inconsistent"));
        c.restart(A);
        c.conclude();
    }
    assert!(vain > 0);
}

#[test]
fn writes_do_not_wait_for_a_merging_node_with_a_full_journal() {
    let options = Options {
        ack: replicator::AckPolicy::All,
        ..Options::default()
    };
    let mut c = past_the_journal(8, options);
    c.nodes[C].io.slow[STORE] = 2000;
    c.restart(C);
    assert!(c.run_until(20 * SECOND, is_merging));
    fill_the_journal(&mut c, A);
    assert!(is_merging(&c), "the store is slow, and does not hang");
    assert!(!c.nodes[C].view.disks_hang);
    assert_eq!(c.peer_disk(A, C), DiskState::Outdated);
    c.nodes[C].io.slow[STORE] = 1;
    c.until_follows(A, C);
    c.conclude();
}

#[test]
fn a_restarted_resync_in_place_clears_the_stage_after_the_superblock() {
    for (seed, blocks) in [(0, 40), (0, 100)] {
        // Progress is saved every two leases.
        let options = Options {
            without_room: WithoutRoom::InPlace,
            lease_ms: 100,
            ..Options::default()
        };
        let mut c = past_the_journal(seed, options);
        c.nodes[C].io.stage_full = true;
        c.nodes[C].io.slow[STORE] = 300;
        c.restart(C);
        let is_noted = |c: &Cluster| {
            let superblock = c.nodes[C].disks.meta.superblock();
            let mark = superblock.and_then(|s| s.resync);
            mark.is_some_and(|m| m.in_place && m.staged != RecordId::NONE)
        };
        // Continuous writes keep the resync from finishing.
        let until = |c: &mut Cluster, size: u64, is: &dyn Fn(&Cluster) -> bool| {
            for round in 0..5000 {
                if is(c) {
                    return;
                }
                c.write(A, 0, round % 3 * 100, size);
                c.run_for(2 * MS);
            }
            panic!("seed {seed}: {:?}", c.nodes[C].view);
        };
        until(&mut c, 100, &is_noted);
        // A volume change restarts the resync, while superblock writes are slow.
        c.nodes[C].io.slow[META] = 200;
        let deadline = c.deadline(A, 10 * SECOND);
        let (volume, bytes) = (name("more"), 64 * BLOCK_BYTES_U64);
        c.admin(
            A,
            AdminCommand::AddVolume {
                volume,
                bytes,
                deadline,
            },
        );
        until(&mut c, blocks, &|c| {
            c.nodes[C].resync.in_place && !is_noted(c)
        });
        // Jobs left over from the first resync must not affect the second.
        for round in 0..4500 {
            c.write(A, 0, round % 3 * 100, blocks);
            c.run_for(2 * MS);
        }
        c.nodes[C].io.slow = [1; KINDS];
        c.until_follows(A, C);
        c.conclude();
    }
}

/// Many ranges that were already zero are trimmed, so the resync keeps C's blocks. That is recorded
/// on many checksum pages, of which only two fit in memory.
#[test]
fn a_merge_passes_once_over_kept_blocks_on_many_pages() {
    const PAGES: u64 = 24;
    let options = Options {
        volumes: vec![PAGES * PAGE_BLOCKS, 64],
        sums_pages: 2,
        ..Options::default()
    };
    let mut c = past_the_journal(2, options);
    for block in (PAGE_BLOCKS..PAGES * PAGE_BLOCKS).step_by(PAGE_BLOCKS as usize) {
        for offset in [100, 300] {
            let trimmed = c.zero(A, 0, block + offset, 50);
            assert_eq!(c.outcome(trimmed, SECOND), Some(Outcome::Done));
        }
    }
    c.must_write(A, 0, PAGES * PAGE_BLOCKS - 5, 3);
    c.run_for(6 * SECOND);
    c.restart_and_catch_up(A, C);
    assert_eq!(c.resyncs, 1);
    c.crash(A, POWER);
    c.finish_on(C);
}

#[test]
fn a_second_resync_inherits_nothing_from_the_first() {
    let modes = [[false, false], [false, true], [true, false], [true, true]];
    for (seed, in_place) in (0..).zip(modes) {
        let mut c = super::invalidate::without_room(seed);
        c.nodes[C].io.stage_full = in_place[0];
        c.assert_same_data(A, C);
        // These blocks came with the first resync. Its leftovers must not overwrite them.
        c.must_write(A, 0, 30, 100);
        c.assert_same_data(A, C);
        // C keeps running, so any state of the first resync is still in memory.
        c.disconnect(A, C);
        for _ in 0..40 {
            c.must_write(A, 0, 400, 144);
        }
        // Keep the last batch small, because it may be sent again after the resync.
        c.must_write(A, 0, 400, 1);
        c.run_for(SECOND);
        c.nodes[C].io.stage_full = in_place[1];
        let before = c.sent(A, C);
        c.connect(A, C);
        c.assert_same_data(A, C);
        // The first attempt of a resync in place goes to the stage, and is lost.
        let attempts = 1 + u64::from(in_place[1]);
        let (sent, changed) = (c.sent(A, C) - before, 144 * attempts);
        assert!((changed..=changed + 2).contains(&sent), "{sent} blocks");
        let expected = in_place.map(u64::from).iter().sum();
        assert_eq!((c.resyncs, c.resyncs_in_place), (2, expected));
        c.finish_after_restart(A, C);
    }
}
