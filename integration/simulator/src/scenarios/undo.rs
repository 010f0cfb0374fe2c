//! The undo file (U1 to U9, U11). One node has it, usually C. Every read of a point is compared with the
//! log.

mod released;
mod sharing;

use replicator::io::DiskError;
use replicator::undo::chunk::SHARING_LEVEL;
use replicator::undo::driver::*;
use replicator::undo::geometry::RingId;
use replicator::undo::point::Point;

use super::resync::{fill_the_journal, past_the_journal};
use super::*;
use crate::model::disk::{EIO, Fate};
use crate::model::disk_queue::{META, STORE, SUMS, UNDO};
use crate::model::undo::{UndoCall, UndoConfig};

const DAY_MS: u64 = 86_400_000;

/// No point expires, and no hour ends.
const LONG: UndoTimes = UndoTimes {
    keep_ms: DAY_MS,
    hour_ms: DAY_MS,
    hang_ms: 3000,
};
const SHORT: UndoTimes = UndoTimes {
    keep_ms: 2000,
    hour_ms: 3000,
    ..LONG
};

fn with_undo(mib: u64, times: UndoTimes) -> Options {
    let undo = vec![
        None,
        None,
        Some(UndoConfig {
            bytes: mib << 20,
            times,
        }),
    ];
    Options {
        undo,
        ..Options::default()
    }
}

fn until_applied(c: &mut Cluster) {
    let is_applied = |c: &Cluster| {
        c.nodes[C]
            .superblock()
            .is_some_and(|s| s.applied.id.seq == c.nodes[A].view.admitted && s.resync.is_none())
    };
    assert!(c.run_until(20 * SECOND, is_applied));
    c.run_for(20 * MS);
}

fn write_back(c: &mut Cluster, block: u64, blocks: u64) {
    c.must_write(A, 0, block, blocks);
    until_applied(c);
}

fn until_writing(c: &mut Cluster, kind: usize) {
    let writes = |c: &Cluster| c.nodes[C].io.flights.values().any(|f| f.writes_to(kind));
    assert!(c.run_until(2 * WRITE_BACK, writes));
}

/// Returns the points of C, all of which must be readable.
fn readable_points(c: &mut Cluster) -> Vec<Point> {
    let points = c.points(C);
    assert!(points.iter().all(|point| c.read_whole_point(C, *point)));
    points
}

fn newest(c: &mut Cluster) -> Point {
    c.points(C).pop().expect("the node has a point")
}

#[test]
fn points_survive_a_crash_at_every_operation_of_a_write_back() {
    for operations in 0.. {
        let mut has_ended = false;
        for (seed, power) in [(0, KILL), (1, POWER), (2, POWER)] {
            let options = Options {
                volumes: vec![48, 8],
                ..with_undo(1, LONG)
            };
            let mut c = serving(3 * operations + seed, options);
            // The recent ring is then full, so the write-back also drops a point.
            (0..5).for_each(|_| write_back(&mut c, 0, 12));
            let before = newest(&mut c);
            c.zero(A, 0, 9, 3);
            c.must_write(A, 0, 0, 8);
            let mark = c.begin_bookmark(A);
            for _ in 0..operations {
                c.run_until(50 * MS, |c| c.nodes[C].has_pending_completion());
                c.run_until(MS, |c| !c.nodes[C].has_pending_completion());
            }
            has_ended = newest(&mut c).bookmark.is_some();
            c.crash(C, power);
            readable_points(&mut c);
            c.restart(C);
            write_back(&mut c, 4, 6);
            let points = readable_points(&mut c);
            assert!(points.contains(&before));
            assert!(
                points
                    .iter()
                    .any(|p| p.bookmark == mark.to_string().parse().ok())
            );
        }
        if has_ended {
            return assert!(operations > 10);
        }
    }
}

#[test]
fn small_writes_share_points_that_are_at_most_ten_seconds_apart() {
    for pause_ms in [300, 1000, 4000, 4900] {
        let mut c = at_rest(1, with_undo(16, LONG));
        write_back(&mut c, 0, 1);
        let (first, writes) = (newest(&mut c).record.seq, 30_000 / pause_ms);
        for _ in 0..writes {
            c.must_write(A, 0, 0, 1);
            c.run_for(pause_ms * MS);
        }
        c.run_for(WRITE_BACK);
        let mut points = c.points(C);
        points.retain(|point| point.record.seq > first);
        points.dedup_by_key(|point| point.record.seq);
        assert!((3..writes).contains(&(points.len() as u64)), "{points:?}");
        assert!(points.iter().all(|p| !p.follows_gap && !p.follows_backlog));
        assert!(
            points
                .windows(2)
                .all(|p| p[1].time.0 - p[0].time.0 <= 10_000),
            "{points:?}"
        );
        assert_eq!(newest(&mut c).record.seq, c.nodes[A].view.admitted);
    }
}

#[test]
fn a_small_backlog_of_many_windows_waits_only_once() {
    let mut c = at_rest(1, with_undo(1, LONG));
    write_back(&mut c, 0, 200);
    // Each trim is small in the journal, but has enough old blocks to end a window.
    for block in [0, 50, 100, 150] {
        let trim = c.zero(A, 0, block, 50);
        assert_eq!(c.outcome(trim, SECOND), Some(Outcome::Done));
    }
    c.run_for(WRITE_BACK);
    let trimmed = c.nodes[A].view.admitted;
    assert_eq!(c.nodes[C].view.applied, trimmed);
    // The next small write is delayed again.
    c.must_write(A, 0, 0, 1);
    c.run_for(2 * SECOND);
    assert_eq!(c.nodes[C].view.applied, trimmed);
    c.conclude();
}

#[test]
fn replayed_bookmarks_wait_only_once() {
    let mut c = at_rest(1, with_undo(4, LONG));
    c.must_write(A, 0, 0, 40);
    c.pause_disk(C, |f| f.flushes(STORE));
    // Each bookmark ends a window.
    for block in 0..4 {
        let mark = c.begin_bookmark(A);
        assert_eq!(c.await_result(mark), Ok(()));
        c.must_write(A, 0, block, 1);
    }
    c.run_for(SECOND);
    c.crash(C, KILL);
    c.restart(C);
    c.run_for(WRITE_BACK);
    assert_eq!(c.nodes[C].view.applied, c.nodes[A].view.admitted);
    c.conclude();
}

#[test]
fn a_file_that_starts_during_a_replay_has_no_point_before_its_end() {
    let mut c = at_rest(1, with_undo(4, LONG));
    c.post(C, NodeEvent::Undo(UndoCall::Close));
    c.must_write(A, 0, 0, 8);
    until_writing(&mut c, SUMS);
    let committed = c.nodes[A].view.committed;
    // C also gets a record that it does not know to be committed.
    c.nodes[C].io.hung_until[SUMS] = c.now + 100 * MS;
    c.cut(C, A);
    c.cut(B, A);
    c.write(A, 0, 0, 1);
    c.run_for(50 * MS);
    c.crash(C, KILL);
    c.restart(C);
    c.run_for(WRITE_BACK);
    let points = readable_points(&mut c);
    assert_eq!(
        points.iter().map(|p| p.record.seq).collect::<Vec<_>>(),
        [committed]
    );
}

#[test]
fn a_group_that_is_ahead_after_a_crash_is_still_saved() {
    let mut c = at_rest(1, with_undo(4, LONG));
    c.must_write(A, 0, 0, 1);
    c.pause_disk(C, |f| f.flushes(SUMS));
    // The replay is longer than the interrupted write-back, and changes more blocks of its group.
    (1..4).for_each(|block| c.must_write(A, 0, block, 1));
    c.run_for(SECOND);
    c.crash(C, KILL);
    c.restart(C);
    until_applied(&mut c);
    readable_points(&mut c);
}

#[test]
fn a_staged_resync_leaves_a_gap_and_the_older_points() {
    let mut c = past_the_journal(1, with_undo(16, LONG));
    let older = readable_points(&mut c);
    c.restart(C);
    c.until_resynced();
    write_back(&mut c, 100, 8);
    let points = readable_points(&mut c);
    assert!(!older.is_empty() && points.starts_with(&older) && points[older.len()].follows_gap);
    c.conclude();
}

#[test]
fn a_catch_up_from_the_journal_leaves_a_gap_but_idle_time_does_not() {
    let mut c = at_rest(1, with_undo(4, LONG));
    c.run_for(30 * SECOND);
    write_back(&mut c, 0, 1);
    assert!(!newest(&mut c).ends_gap());
    c.crash(C, KILL);
    for _ in 0..30 {
        c.must_write(A, 0, 0, 1);
        c.run_for(SECOND);
    }
    c.restart(C);
    until_applied(&mut c);
    let points = readable_points(&mut c);
    assert!(points.iter().any(|p| p.follows_backlog && !p.follows_gap));
}

#[test]
fn a_volume_that_grows_during_a_merge_does_not_hide_the_gap() {
    let mut c = past_the_journal(1, with_undo(16, LONG));
    c.restart(C);
    let merge = c.pause_disk(C, |f| f.writes_to(STORE));
    let id = c.resize(A, 0, 700, 5 * SECOND);
    assert_eq!(c.answer(id, 6 * SECOND), Some(Ok(())));
    c.run_for(SECOND);
    c.resume_disk(merge);
    until_applied(&mut c);
    assert!(readable_points(&mut c).iter().any(|p| p.follows_gap));
}

#[test]
fn a_resync_in_place_and_a_shrink_start_undo_afresh() {
    let without_room = replicator::WithoutRoom::InPlace;
    let mut c = at_rest(
        1,
        Options {
            without_room,
            ..with_undo(16, LONG)
        },
    );
    let old = newest(&mut c);
    c.crash(C, POWER);
    fill_the_journal(&mut c, A);
    c.nodes[C].io.stage_full = true;
    c.restart(C);
    until_writing(&mut c, STORE);
    c.run_for(5 * MS);
    assert_eq!((c.resyncs_in_place, readable_points(&mut c).len()), (1, 0));
    until_applied(&mut c);
    let resynced = readable_points(&mut c)[0];
    assert!(resynced.record > old.record);

    let id = c.resize(A, 0, 100, 5 * SECOND);
    assert_eq!(c.answer(id, 5 * SECOND), Some(Ok(())));
    until_applied(&mut c);
    assert!(readable_points(&mut c)[0].record > resynced.record);
}

#[test]
fn a_full_ring_drops_its_oldest_points_and_the_other_ring_keeps_its_own() {
    let mut c = at_rest(1, with_undo(1, LONG));
    c.begin_bookmark(A);
    c.run_for(100 * MS);
    write_back(&mut c, 0, 10);
    let early = newest(&mut c);
    (0..10).for_each(|_| write_back(&mut c, 0, 10));
    let points = readable_points(&mut c);
    assert!(!points.contains(&early) && points.iter().any(|p| p.bookmark.is_some()));
    assert!(points.iter().filter(|p| p.ring == RingId::Recent).count() >= 5);

    // More is overwritten than the whole file holds.
    write_back(&mut c, 100, 250);
    c.begin_bookmark(A);
    c.run_for(100 * MS);
    write_back(&mut c, 100, 250);
    assert_eq!(readable_points(&mut c).len(), 1);
    assert!(matches!(c.nodes[C].undo_view(), UndoView::Saving(view) if view.lacks_room));
    c.conclude();
}

#[test]
fn a_slow_file_delays_write_back_and_a_hung_one_is_given_up() {
    let mut c = at_rest(1, with_undo(4, LONG));
    let old = newest(&mut c);
    c.nodes[C].io.hung_until[UNDO] = c.now + 2 * SECOND;
    write_back(&mut c, 0, 8);
    assert!(readable_points(&mut c).contains(&old));

    c.nodes[C].io.hung_until[UNDO] = c.now + 30 * SECOND;
    write_back(&mut c, 0, 8);
    assert_eq!(c.nodes[C].undo_view(), UndoView::Failed(UndoFault::Hung));
    assert_eq!(c.points(C), []);
    c.run_for(30 * SECOND);
    c.post(C, NodeEvent::Undo(UndoCall::Reopen));
    write_back(&mut c, 0, 8);
    assert_eq!(readable_points(&mut c).len(), 2);
    c.conclude();
}

#[test]
fn the_stores_wait_until_the_points_of_a_failed_file_are_withdrawn() {
    let mut c = at_rest(1, with_undo(4, LONG));
    c.nodes[C].io.next_fate[UNDO] = Some(Fate::Fails(DiskError::Os(EIO)));
    c.must_write(A, 0, 0, 8);
    until_writing(&mut c, UNDO);
    c.nodes[C].io.hung_until[META] = c.now + SECOND;
    c.run_for(900 * MS);
    assert!(!readable_points(&mut c).is_empty());
    until_applied(&mut c);
    assert_eq!(c.points(C), []);
}

#[test]
fn a_reader_is_exact_if_a_write_back_precedes_any_of_its_reads() {
    let mut c = at_rest(1, with_undo(4, LONG));
    for delayed in 0..24 {
        let (point, mut reads) = (newest(&mut c), 0..);
        c.race_point(C, point, |c, _| {
            if reads.next() == Some(delayed) {
                write_back(c, 0, 8);
            }
        });
    }
    assert_eq!(c.tally().undo.errors, 0);
}

#[test]
fn a_damaged_index_or_saved_block_gives_an_error() {
    for from_end in [8, 0] {
        let mut c = at_rest(1, with_undo(4, LONG));
        let point = newest(&mut c);
        write_back(&mut c, 0, 8);
        let ring = c.nodes[C].undo.unwrap().ring(point.ring);
        let file = &mut c.nodes[C].disks.undo;
        let last = ring.rev().find(|b| file.disk.block(*b).is_some()).unwrap();
        file.disk.flip_bit(last - from_end, 999);
        file.is_damaged = true;
        assert!(!c.read_whole_point(C, point));
    }
}

#[test]
fn a_point_has_the_time_of_the_primary() {
    let mut c = at_rest(1, with_undo(4, LONG));
    c.step_clock(A, -DAY_MS.cast_signed());
    let time = c.nodes[A].time_of_day(c.now);
    write_back(&mut c, 0, 8);
    assert!(newest(&mut c).time.0.abs_diff(time.0) <= 1);
}

#[test]
fn no_point_expires_until_a_clock_returns_from_its_jump() {
    let mut c = at_rest(1, with_undo(4, SHORT));
    write_back(&mut c, 0, 8);
    let oldest = c.points(C)[0];
    c.step_clock(C, DAY_MS.cast_signed());
    c.run_for(5 * SECOND);
    c.crash(C, POWER);
    c.restart(C);
    c.run_for(5 * SECOND);
    assert_eq!(readable_points(&mut c)[0], oldest);
    c.step_clock(C, -DAY_MS.cast_signed());
    // The node's clock has stood still from its last header until the restart.
    c.run_for(25 * SHORT.hour_ms * MS);
    c.check_idle_undo(C);
    assert_eq!(c.tally().undo.erased_files, 1);
}

#[test]
fn the_chunks_of_an_interrupted_save_are_erased() {
    let mut c = at_rest(1, with_undo(4, SHORT));
    c.must_write(A, 0, 0, 40);
    c.pause_disk(C, |f| f.flushes(SUMS));
    c.crash(C, KILL);
    c.restart(C);
    let reads = c.pause_disk(C, |f| f.reads_from(STORE));
    c.resume_disk(reads);
    c.pause_disk(C, |f| f.flushes(UNDO));
    c.crash(C, KILL);
    // All points expire meanwhile, so the second replay saves nothing.
    c.run_for(3 * SECOND);
    c.restart(C);
    c.check_idle_undo(C);
    assert_eq!(c.tally().undo.erased_files, 1);
}

/// A Secondary without peers has no heartbeats, so only its own timers wake it.
#[test]
fn upkeep_that_becomes_due_during_another_upkeep_runs() {
    let mut options = with_undo(4, SHORT);
    (options.nodes, options.undo) = (1, vec![options.undo[C]]);
    let mut c = at_rest(1, options);
    c.must_write(A, 0, 0, 8);
    c.must_demote(A);
    c.run_for(SECOND);
    let flush = c.pause_disk(A, |f| f.flushes(UNDO));
    c.run_for(2 * SECOND);
    c.resume_disk(flush);
    c.check_idle_undo(A);
    assert_eq!(c.tally().undo.erased_files, 1);
}

/// These scenarios pass by themselves, as the tests above show.
#[cfg(feature = "planted")]
#[test]
fn scenarios_find_the_planted_bugs_that_are_rare_in_random_runs() {
    use replicator::{Bug, plant};
    let crashes: fn() = points_survive_a_crash_at_every_operation_of_a_write_back;
    let mut missed = vec![
        (Bug::StoreBeforeUndoFlush, crashes),
        (Bug::HeaderBeforeChunks, crashes),
        (Bug::RingReusedTooEarly, crashes),
        (
            Bug::SharedRoomFreed,
            sharing::shared_data_outlasts_its_hourly_point_and_is_then_erased,
        ),
        (
            Bug::SharedBelowLevel,
            sharing::an_old_block_is_written_once_from_the_sharing_level_on,
        ),
        (
            Bug::UnsharedPointDisplaced,
            sharing::an_upgrade_keeps_the_recent_points_beside_a_full_hourly_ring,
        ),
        (
            Bug::MergeNotSaved,
            a_staged_resync_leaves_a_gap_and_the_older_points,
        ),
        (
            Bug::LastChangedSkipsSave,
            a_group_that_is_ahead_after_a_crash_is_still_saved,
        ),
        (
            Bug::UnfinishedPointKept,
            a_group_that_is_ahead_after_a_crash_is_still_saved,
        ),
        (
            Bug::PointDuringReplay,
            a_file_that_starts_during_a_replay_has_no_point_before_its_end,
        ),
        (
            Bug::HeaderBeforeStore,
            a_reader_is_exact_if_a_write_back_precedes_any_of_its_reads,
        ),
        (
            Bug::SavedBlockUnchecked,
            a_damaged_index_or_saved_block_gives_an_error,
        ),
        (
            Bug::BrokenRingRead,
            a_damaged_index_or_saved_block_gives_an_error,
        ),
        (
            Bug::StoreBeforeWithdrawal,
            the_stores_wait_until_the_points_of_a_failed_file_are_withdrawn,
        ),
        (
            Bug::InPlaceKeepsPoints,
            a_resync_in_place_and_a_shrink_start_undo_afresh,
        ),
        (
            Bug::ShrinkKeepsPoints,
            a_resync_in_place_and_a_shrink_start_undo_afresh,
        ),
        (
            Bug::UnlistedChunksKept,
            the_chunks_of_an_interrupted_save_are_erased,
        ),
        (
            Bug::ClockJumpErases,
            no_point_expires_until_a_clock_returns_from_its_jump,
        ),
        (
            Bug::FenceEndsRewind,
            super::rewinds::a_rewind_outlasts_a_failover_a_fence_and_a_forced_promotion,
        ),
    ];
    for bug in Bug::ALL
        .iter()
        .filter(|bug| crate::planted::needs_scenario(**bug))
    {
        let others = super::last_host::BUGS
            .iter()
            .chain(&super::handed_vote::BUGS);
        let mut all = missed.iter().chain(others);
        assert!(all.any(|(listed, _)| listed == bug), "{bug:?}");
    }
    missed.retain(|&(bug, scenario)| {
        plant(Some(bug));
        std::panic::catch_unwind(scenario).is_ok()
    });
    plant(None);
    assert!(missed.is_empty(), "{missed:?}");
}
