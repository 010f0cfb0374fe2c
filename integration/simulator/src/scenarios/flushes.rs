//! Flushes that fail for lack of space, and the order of the flushes in a resync.
//!
//! A failed flush discards some of the unflushed writes, and the next flush succeeds without them.
//! Retrying only the flush therefore loses data.

use replicator::WithoutRoom;
use replicator::io::DiskError;
use replicator::meta::superblock::Resync;

use super::invalidate::without_room;
use super::resync::past_the_journal;
use super::*;
use crate::model::disk::ENOSPC;
use crate::model::disk_queue::{STAGE, STORE, SUMS};

/// Makes the next flush of this kind of disk fail with ENOSPC, and waits until it has failed.
fn fail_next_flush(c: &mut Cluster, node: usize, kind: usize) {
    c.nodes[node].io.next_flush[kind] = Some(DiskError::Os(ENOSPC));
    assert!(c.run_until(20 * SECOND, |c| c.nodes[node].io.next_flush[kind].is_none()));
}

fn until_flushing(c: &mut Cluster, kind: usize) {
    let flushes = |c: &Cluster| c.nodes[C].io.flights.values().any(|f| f.flushes(kind));
    assert!(c.run_until(20 * SECOND, flushes));
}

fn resync_mark(c: &Cluster) -> Option<Resync> {
    c.nodes[C].disks.meta.superblock()?.resync
}

/// Returns a cluster in which C has just restarted past the journal, and the kind of disk to which
/// its resync writes.
fn resyncing(seed: u64, in_place: bool) -> (Cluster, usize) {
    let mut c = without_room(seed);
    c.nodes[C].io.stage_full = in_place;
    if in_place {
        assert!(c.run_until(10 * SECOND, |c| c.nodes[C].resync.in_place));
    }
    (c, if in_place { STORE } else { STAGE })
}

#[test]
fn a_merge_starts_over_after_each_failed_flush() {
    let failures: [&[usize]; 4] = [&[STORE], &[SUMS], &[STORE, STORE], &[SUMS, STORE]];
    for (seed, kinds) in (0..16).zip(failures.into_iter().cycle()) {
        let mut c = past_the_journal(seed, Options::default());
        c.restart(C);
        assert!(c.run_until(10 * SECOND, |c| c.nodes[C].resync.merging.is_some()));
        let sent = c.sent(A, C);
        for &kind in kinds {
            fail_next_flush(&mut c, C, kind);
            c.run_for(SECOND);
            assert!(resync_mark(&c).is_some_and(|mark| mark.merging), "{seed}");
            assert!(has_logged(
                &c,
                C,
                "a store has no space for the resync data ("
            ));
            assert!(!c.nodes[C].view.failed);
        }
        c.assert_same_data(A, C);
        assert_eq!((c.sent(A, C), c.resyncs), (sent, 1), "the stage has it all");
        c.finish_after_restart(A, C);
    }
}

#[test]
fn a_merge_starts_over_after_a_failed_flush_and_a_crash() {
    for seed in 0..6 {
        let mut c = past_the_journal(seed, Options::default());
        c.restart(C);
        assert!(c.run_until(10 * SECOND, |c| c.nodes[C].resync.merging.is_some()));
        fail_next_flush(&mut c, C, if seed < 4 { STORE } else { SUMS });
        c.run_for(SECOND);
        c.crash(C, if seed % 2 == 0 { POWER } else { KILL });
        c.isolate(C);
        c.restart(C);
        assert!(c.run_until(SECOND, |c| resync_mark(c).is_none()), "{seed}");
        c.heal();
        c.assert_same_data(A, C);
        c.conclude();
    }
}

#[test]
fn one_of_two_stops_if_its_journal_fills_during_a_merge_and_a_restart_resumes_the_writes() {
    let mut c = past_the_journal(1, Options::default());
    c.restart(C);
    assert!(c.run_until(10 * SECOND, |c| c.nodes[C].resync.merging.is_some()));
    fail_next_flush(&mut c, C, STORE);
    assert_eq!(c.drop_node(A, B), Ok(()));
    let waiting = (0..40).find_map(|_| {
        let write = c.write(A, 0, 20, 150);
        c.outcome(write, SECOND).is_none().then_some(write)
    });
    assert!(c.nodes[C].has_stopped_in_merge(&c.nodes[C].view));
    c.crash(C, KILL);
    c.restart(C);
    assert_eq!(c.outcome(waiting.unwrap(), 5 * SECOND), Some(Outcome::Done));
    c.assert_same_data(A, C);
    c.conclude();
}

#[test]
fn a_resync_records_no_progress_that_a_failed_flush_may_have_lost() {
    for seed in 0..12 {
        let (in_place, of_table) = (seed % 2 == 1, seed % 4 >= 2);
        let (mut c, data) = resyncing(seed, in_place);
        until_flushing(&mut c, data);
        let mark = resync_mark(&c);
        fail_next_flush(&mut c, C, if of_table { SUMS } else { data });
        let is_retried = |c: &Cluster| has_logged(c, C, "there is no space for the resync data");
        assert!(c.run_until(SECOND, is_retried), "{seed}");
        c.run_for(SECOND);
        assert_eq!(resync_mark(&c), mark, "{seed}");
        assert!(!c.nodes[C].view.failed);
        c.assert_same_data(A, C);
        assert_eq!((c.resyncs, c.resyncs_in_place), (1, in_place.into()));
        c.finish_after_restart(A, C);
    }
}

#[test]
fn a_failed_flush_of_applied_records_fails_the_node_and_a_restart_replays_them() {
    for (seed, kind) in (0..).zip([STORE, SUMS, STORE, SUMS]) {
        let mut c = at_rest(seed, Options::default());
        let applied = c.nodes[C].view.applied;
        c.must_write(A, 0, 10, 60);
        fail_next_flush(&mut c, C, kind);
        assert!(c.run_until(SECOND, |c| c.nodes[C].view.failed));
        c.run_for(SECOND);
        assert_eq!(c.nodes[C].view.applied, applied);
        c.crash(C, KILL);
        c.restart(C);
        c.assert_same_data(A, C);
        c.finish_after_restart(A, C);
    }
}

#[test]
fn a_failed_flush_of_new_room_refuses_the_resize() {
    for (seed, kind) in (0..).zip([STORE, SUMS, STORE, SUMS]) {
        let mut c = at_rest(seed, Options::default());
        let admitted = c.nodes[A].view.admitted;
        c.nodes[C].io.next_flush[kind] = Some(DiskError::Os(ENOSPC));
        let refused = c.resize_and_wait(A, 2000);
        let reason = "cat: operating system error 28";
        assert!(is_failure(&refused, reason), "{refused:?}");
        assert_eq!(c.nodes[A].view.admitted, admitted);
        // The second attempt must zero the room again.
        assert_eq!(c.resize_and_wait(A, 2000), Ok(()));
        c.assert_same_data(A, C);
        c.finish_after_restart(A, C);
    }
}

/// Returns a cluster in which C runs a resync that is long enough for several saves, and the kind
/// of disk to which the resync writes.
fn in_long_resync(seed: u64, in_place: bool) -> (Cluster, usize) {
    // Progress is saved every two leases.
    let options = Options {
        volumes: vec![6000, 64],
        lease_ms: 100,
        without_room: WithoutRoom::InPlace,
        ..Options::default()
    };
    let mut c = at_rest(seed, options);
    c.crash(C, POWER);
    for round in 0..36 {
        c.must_write(A, 0, 20 + round * 150, 150);
    }
    c.run_for(SECOND);
    let data = if in_place { STORE } else { STAGE };
    c.nodes[C].io.stage_full = in_place;
    // The source reads one request at a time, so its slow store paces the resync.
    c.nodes[A].io.slow[STORE] = 150;
    c.restart(C);
    assert!(c.run_until(10 * SECOND, |c| c.nodes[C].resync.in_place == in_place));
    (c, data)
}

/// The steps of a save at which the power fails.
#[derive(Clone, Copy, PartialEq, Debug)]
enum CutAt {
    DataFlush,
    TableWrite,
    TableFlush,
}

/// Steps through the next save of C's resync and cuts the power at `cut`. Asserts that the data is
/// durable before the table is written, and the table before the superblock.
fn cut_power_during_save(c: &mut Cluster, data: usize, cut: CutAt) {
    let data_flush = c.pause_disk(C, |f| f.flushes(data));
    let mark = resync_mark(c);
    let touches_table = |c: &Cluster| {
        let mut flights = c.nodes[C].io.flights.values();
        flights.any(|f| f.writes_to(SUMS) || f.flushes(SUMS))
    };
    let is_early = c.run_until(20 * MS, touches_table);
    assert!(!is_early, "the table is written before the data is durable");
    if cut != CutAt::DataFlush {
        c.resume_disk(data_flush);
        if cut == CutAt::TableWrite {
            c.pause_disk(C, |f| f.writes_to(SUMS));
        } else {
            c.pause_disk(C, |f| f.flushes(SUMS));
        }
        let disks = &c.nodes[C].disks;
        let written = match data {
            STAGE => &disks.stage,
            _ => &disks.stores[0],
        };
        assert_eq!(written.unflushed_before(u64::MAX).next(), None);
        c.run_for(20 * MS);
    }
    c.crash(C, POWER);
    assert_eq!(resync_mark(c), mark, "the superblock is ahead of the table");
}

#[test]
fn a_save_flushes_the_data_then_the_table_and_survives_a_power_cut_in_between() {
    let cuts = [CutAt::DataFlush, CutAt::TableWrite, CutAt::TableFlush];
    for (seed, cut) in (0..12).zip(cuts.into_iter().cycle()) {
        let (in_place, is_second_save) = (seed % 2 == 1, seed >= 6);
        let (mut c, data) = in_long_resync(seed, in_place);
        if is_second_save {
            let is_saved = |c: &Cluster| resync_mark(c).is_some_and(|mark| mark.written > 0);
            assert!(c.run_until(20 * SECOND, is_saved));
            // Overwrite blocks that the first save covers.
            c.must_write(A, 0, 20, 40);
        }
        cut_power_during_save(&mut c, data, cut);
        assert!(resync_mark(&c).is_none_or(|mark| !mark.merging), "{seed}");
        c.nodes[A].io.slow[STORE] = 1;
        c.restart(C);
        c.assert_same_data(A, C);
    }
}
