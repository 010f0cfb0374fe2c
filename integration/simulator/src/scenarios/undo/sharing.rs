//! The recent ring shares the data of the hourly ring (U11).

use super::*;
use crate::rng::Rng;

/// Returns a cluster at `level` whose first 200 blocks have data. C has the smallest undo file, with
/// rings of 59 and 177 blocks.
fn filled(seed: u64, level: u16, times: UndoTimes) -> Cluster {
    let options = Options {
        volumes: vec![200, 8],
        ..with_undo(1, times)
    };
    let mut c = Cluster::new(seed, options);
    c.run_old_version(level);
    c.run_for(SECOND);
    c.must_promote(A);
    c.until_caught_up(A);
    write_marked(&mut c, 0, 200);
    c
}

/// Writes blocks and then a bookmark, after which the hourly ring needs every block again.
fn write_marked(c: &mut Cluster, block: u64, blocks: u64) {
    c.must_write(A, 0, block, blocks);
    let mark = c.begin_bookmark(A);
    assert_eq!(c.await_result(mark), Ok(()));
    until_applied(c);
}

fn rings(c: &Cluster) -> [RingView; 2] {
    match c.nodes[C].undo_view() {
        UndoView::Saving(view) => view.rings,
        view => panic!("{view:?}"),
    }
}

/// Runs a write-back, and returns the blocks that it appends to each ring.
fn appended(c: &mut Cluster, block: u64, blocks: u64) -> [u64; 2] {
    let before = rings(c);
    write_back(c, block, blocks);
    [0, 1].map(|at| (rings(c)[at].written_bytes - before[at].written_bytes) / 4096)
}

#[test]
pub(super) fn an_old_block_is_written_once_from_the_sharing_level_on() {
    for (level, expected) in [
        (SHARING_LEVEL - 1, [[11, 11], [11, 0], [11, 5]]),
        (SHARING_LEVEL, [[1, 11], [11, 0], [7, 5]]),
    ] {
        let mut c = filled(1, level, LONG);
        // The hourly ring needs all blocks, then none, then four. Each chunk also has an index.
        assert_eq!([0, 0, 4].map(|block| appended(&mut c, block, 10)), expected);
        readable_points(&mut c);
    }
}

#[test]
fn sharing_shortens_the_reach_of_neither_ring() {
    // The loads range from a few hot blocks to writes all over the volume.
    for spread in [1, 30, 185] {
        let mut both = [SHARING_LEVEL - 1, SHARING_LEVEL].map(|level| filled(1, level, LONG));
        let mut rng = Rng::stream(spread, "load");
        for _ in 0..60 {
            let (block, blocks) = (rng.below(spread), rng.between(1, 13));
            let write = if rng.chance(20) {
                write_marked
            } else {
                write_back
            };
            let [old, new] = both.each_mut().map(|c| {
                write(c, block, blocks);
                rings(c).map(|ring| ring.points)
            });
            assert!(new[0] >= old[0] && new[1] == old[1], "{old:?} {new:?}");
        }
        readable_points(&mut both[1]);
    }
}

#[test]
pub(super) fn shared_data_outlasts_its_hourly_point_and_is_then_erased() {
    let times = UndoTimes {
        keep_ms: 60_000,
        ..LONG
    };
    let mut c = filled(1, SHARING_LEVEL, times);
    c.run_for(20 * SECOND);
    write_back(&mut c, 0, 10);
    let recent = newest(&mut c);
    write_back(&mut c, 10, 10);
    c.crash(C, POWER);
    c.restart(C);
    while c.points(C).iter().any(|p| p.bookmark.is_some()) {
        c.run_for(SECOND);
    }
    c.run_for(SECOND);
    assert_eq!(readable_points(&mut c)[0], recent);
    c.run_for(45 * SECOND);
    assert_eq!(crate::checks::undo::unerased_block(&c.nodes[C]), None);
}

#[test]
pub(super) fn an_upgrade_keeps_the_recent_points_beside_a_full_hourly_ring() {
    let mut c = filled(1, SHARING_LEVEL - 1, LONG);
    (0..20).for_each(|_| write_marked(&mut c, 0, 10));
    write_back(&mut c, 0, 10);
    let recent = newest(&mut c);
    c.install_this_version();
    c.run_for(SECOND);
    c.crash(B, KILL);
    c.restart_and_catch_up(A, B);
    assert_eq!(c.raise_level(A), Ok(()));
    until_applied(&mut c);
    for block in [10, 20, 30, 40] {
        assert_eq!(appended(&mut c, block, 10), [1, 11]);
        c.crash(C, POWER);
        c.restart_and_catch_up(A, C);
    }
    assert!(readable_points(&mut c).contains(&recent));
}

#[test]
fn points_survive_a_power_cut_while_the_hourly_ring_displaces_recent_points() {
    for operations in in_shard(0..36) {
        let mut c = filled(operations, SHARING_LEVEL, LONG);
        for _ in 0..6 {
            write_back(&mut c, 0, 14);
            write_marked(&mut c, 14, 14);
        }
        let oldest = c.points(C).into_iter().find(|p| p.ring == RingId::Recent);
        let before = newest(&mut c);
        c.must_write(A, 0, 0, 42);
        c.begin_bookmark(A);
        until_writing(&mut c, UNDO);
        for _ in 0..operations {
            c.run_until(50 * MS, |c| c.nodes[C].has_pending_completion());
            c.run_until(MS, |c| !c.nodes[C].has_pending_completion());
        }
        c.crash(C, POWER);
        readable_points(&mut c);
        c.restart(C);
        until_applied(&mut c);
        let points = readable_points(&mut c);
        assert!(points.contains(&before) && !points.contains(&oldest.unwrap()));
    }
}

#[test]
fn damaged_shared_data_gives_an_error_and_a_damaged_hourly_index_spares_recent_points() {
    for (from_end, is_readable) in [(0, false), (10, true)] {
        let mut c = filled(1, SHARING_LEVEL, LONG);
        write_back(&mut c, 0, 10);
        let recent = newest(&mut c);
        write_back(&mut c, 10, 10);
        let start = c.nodes[C].undo.unwrap().ring(RingId::Hourly).start;
        let last = start + rings(&c)[1].written_bytes / 4096 - 1;
        let file = &mut c.nodes[C].disks.undo;
        file.disk.flip_bit(last - from_end, 999);
        file.is_damaged = true;
        assert_eq!(c.read_whole_point(C, recent), is_readable);
    }
}
