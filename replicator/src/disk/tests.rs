//! Tests of [`Disk`] without a cluster: jobs, journal and superblock, with power cuts at any point.

pub(crate) mod rig;

use self::rig::{Rig, Rng, fill};
use super::*;
use crate::journal::batch::Kind;
use crate::meta::superblock;
use crate::store::sums::{BlockSum, PAGE_BLOCKS, Table};

const WRITE: Kind = Kind::Write;
const ZERO: Kind = Kind::Zero {
    may_deallocate: true,
};

#[test]
fn committed_records_and_their_checksums_are_applied() {
    let mut rig = Rig::new(1);
    rig.append(&[(WRITE, 3, 2), (ZERO, 4, 1), (WRITE, 9, 1)]);
    rig.append(&[(WRITE, 9, 1)]);
    rig.commit(Seq(3));
    rig.settle();
    assert_eq!(rig.disk.log().applied_id().seq, Seq(3));
    assert_eq!(rig.stored(3), fill(1, 3));
    assert_eq!(rig.stored(4), 0);
    // The newest record is not committed.
    assert_eq!(rig.stored(9), fill(3, 9));
    rig.check();
}

#[test]
fn a_node_recovers_from_a_power_cut_at_any_point() {
    for seed in 0..150 {
        let mut rig = Rig::new(seed);
        let mut rng = Rng::new(seed);
        for _ in 0..60 {
            let (block, count) = (rng.below(40), 1 + rng.below(6));
            match rng.below(10) {
                0..4 => rig.append(&[(WRITE, block, count), (WRITE, rng.below(40), 1)]),
                4 => rig.append(&[(ZERO, block, count)]),
                5 => rig.commit(rig.durable()),
                6 => rig.disk.apply_now(),
                _ => rig.run(1 + rng.below(12)),
            }
            if rng.below(15) == 0 {
                rig.cut_power();
            }
        }
        rig.commit(rig.durable());
        rig.settle();
        rig.check();
    }
}

#[test]
fn a_repair_never_overwrites_newer_data() {
    for seed in 0..40 {
        let mut rig = Rig::new(seed);
        rig.append(&[(WRITE, 5, 1)]);
        rig.commit(Seq(1));
        rig.settle();
        let copy = rig.copy_of(5);
        // A client overwrites the block. The apply and the repair become due together, in either
        // order.
        rig.append(&[(WRITE, 5, 1)]);
        rig.run(seed % 8);
        rig.commit(rig.durable());
        rig.disk.apply_now();
        if seed % 2 == 0 {
            rig.run(seed % 5);
        }
        rig.repair(5, copy);
        rig.commit(rig.durable());
        rig.settle();
        rig.check();
    }
}

#[test]
fn a_repair_restores_the_block_and_its_checksum() {
    let mut rig = Rig::new(3);
    rig.append(&[(WRITE, 5, 1)]);
    rig.commit(Seq(1));
    rig.settle();
    let copy = rig.copy_of(5);
    rig.damage(5);
    rig.repair(5, copy);
    rig.settle();
    rig.check();
    let repairs =
        |e: &Ended<_>| matches!(e, Ended::Job(Job::Repair(m), _) if m[0].block == 5 && m[0].done);
    assert!(rig.ended.iter().any(repairs));
}

#[test]
fn an_abandoned_request_for_room_leaves_no_timer_due() {
    let mut rig = Rig::new(6);
    rig.fail_room_request();
    // Each turn asserts that no timer is already due.
    rig.run(1000);
}

#[test]
fn repeated_overwrites_are_coalesced_into_few_applies() {
    let mut rig = Rig::new(7);
    rig.append(&[(WRITE, 1, 1)]);
    rig.commit(Seq(1));
    rig.settle();
    let applies = |rig: &Rig| {
        rig.ended
            .iter()
            .filter(|e| matches!(e, Ended::Job(Job::Apply, _)))
            .count()
    };
    let before = applies(&rig);
    // Write for two seconds.
    for _ in 0..100 {
        rig.append(&[(WRITE, 1, 1)]);
        rig.run(1);
        rig.commit(rig.durable());
    }
    assert_eq!(applies(&rig), before);
    rig.run(20);
    rig.commit(rig.durable());
    rig.settle();
    assert!(applies(&rig) <= before + 2);
    rig.check();
}

#[test]
fn promises_and_the_journal_do_not_wait_for_a_job() {
    let mut rig = Rig::new(4);
    rig.append(&[(WRITE, 1, 1)]);
    rig.commit(Seq(1));
    // The store hangs from here on.
    rig.hangs = true;
    rig.disk.apply_now();
    rig.run(26);
    assert!(!rig.disk.is_apply_idle());
    rig.append(&[(WRITE, 2, 1)]);
    let version = rig.disk.update_superblock(|sb| sb.promised = Epoch(9));
    rig.run(40);
    assert_eq!(rig.durable(), Seq(2));
    assert!(rig.disk.is_version_durable(version));
    assert_eq!(rig.disk.durable_state().promised, Epoch(9));
    assert_eq!(rig.disk.log().applied_id().seq, Seq(0));
    rig.hangs = false;
    rig.settle();
    rig.check();
}

#[test]
fn a_superblock_write_includes_all_earlier_changes() {
    let mut rig = Rig::new(5);
    let first = rig.disk.update_superblock(|sb| sb.promised = Epoch(5));
    rig.run(1);
    let second = rig.disk.update_superblock(|sb| sb.lease_ms = 7000);
    rig.append(&[(WRITE, 1, 1)]);
    rig.commit(Seq(1));
    rig.settle();
    assert!(first < second && rig.disk.is_version_durable(second));
    rig.cut_power();
    assert_eq!(rig.disk.superblock().promised, Epoch(5));
    assert_eq!(rig.disk.superblock().lease_ms, 7000);
}

#[test]
fn a_recorded_log_cut_survives_a_power_cut() {
    for seed in 0..20 {
        let mut rig = Rig::new(seed);
        rig.append(&[(WRITE, 1, 1)]);
        rig.append(&[(WRITE, 1, 1)]);
        rig.commit(Seq(1));
        rig.settle();
        rig.cut(Seq(1));
        rig.append(&[(WRITE, 1, 1)]);
        rig.run(seed);
        rig.cut_power();
        rig.commit(rig.durable());
        rig.settle();
        rig.check();
    }
}

#[test]
fn saved_resync_progress_survives_a_power_cut() {
    let mut rig = Rig::new(6);
    rig.append(&[(WRITE, 1, 1)]);
    rig.commit(Seq(1));
    rig.settle();
    let mut table = SumTable::new(Table::Staged, rig.disk.volumes().sizes());
    let sum = BlockSum::of(VolumeId(0), 7, &[3; BLOCK_BYTES]);
    table.write(VolumeId(0), 7, 1, Seq(5), |_| sum);
    rig.staged = Some((9, table));
    let mark = superblock::Resync {
        staged: RecordId {
            epoch: Epoch(1),
            seq: Seq(5),
        },
        in_place: false,
        sizes: std::array::from_fn(|v| if v == 0 { 1 << 30 } else { 0 }),
        ..superblock::Resync::INCONSISTENT
    };
    rig.disk.submit(Job::Save {
        serial: 9,
        direct: false,
        mark,
    });
    while !rig
        .ended
        .iter()
        .any(|e| matches!(e, Ended::Job(Job::Save { serial: 9, .. }, Ok(()))))
    {
        rig.run(1);
    }
    rig.cut_power();
    let (_, staged) = rig.staged.as_ref().expect("the staged table is recovered");
    assert_eq!(staged.sum(VolumeId(0), 7), sum);
}

/// Peers rely on this report: they do not wait for a node that has no room.
#[test]
fn a_merge_without_room_logs_once_and_retries() {
    let mut rig = Rig::new(8);
    rig.stage(7, &[3; BLOCK_BYTES]);
    rig.is_full = true;
    rig.disk.submit(Job::Merge(Merge::new(false)));
    while rig.logged.is_empty() {
        rig.run(1);
    }
    // The merge is retried every five seconds.
    for _ in 0..1000 {
        rig.run(1);
        assert!(rig.disk.merge_lacks_room());
    }
    assert_eq!(rig.logged.len(), 1, "{:?}", rig.logged);
    rig.is_full = false;
    rig.run(500);
    assert_eq!(rig.stored(7), 3);
    assert!(!rig.disk.merge_lacks_room());
}

#[test]
fn a_merge_rewrites_the_checksum_pages_of_a_failed_flush() {
    let blocks = || (0..7).map(|page| page * PAGE_BLOCKS + 7);
    let sum = |block| BlockSum::of(VolumeId(0), block, &[3; BLOCK_BYTES]);
    // The merge takes four rounds. Each of their flushes fails in turn.
    for failing_flush in 0..4 {
        let mut rig = Rig::new(11);
        rig.disk.sums_mut().keep_at_most(0);
        rig.disk.pages.round_pages_max = 2;
        blocks().for_each(|block| rig.stage(block, &[3; BLOCK_BYTES]));
        rig.sums_flushes_before_failure = Some(failing_flush);
        rig.disk.submit(Job::Merge(Merge::new(false)));
        while rig.ended.is_empty() {
            rig.run(1);
            let dirty = rig.disk.sums().dirty_pages();
            assert!(dirty <= 3, "{dirty} dirty pages");
        }
        assert_eq!(rig.sums_flushes_before_failure, None);
        rig.cut_power();
        for block in blocks() {
            assert_eq!(rig.disk.sums().sum(VolumeId(0), block), sum(block));
        }
    }
}

#[test]
fn an_apply_writes_more_checksum_pages_than_one_round_holds() {
    let mut rig = Rig::new(12);
    rig.disk.pages.round_pages_max = 2;
    let records: Vec<_> = (0..7).map(|page| (WRITE, page * PAGE_BLOCKS, 1)).collect();
    rig.append(&records);
    rig.commit(Seq(7));
    rig.settle();
    rig.cut_power();
    rig.check();
}

#[test]
fn an_idle_node_repeats_a_summary_until_one_is_stored() {
    let mut rig = Rig::new(13);
    let records: Vec<_> = (0..7).map(|page| (WRITE, page * PAGE_BLOCKS, 1)).collect();
    rig.append(&records);
    rig.commit(Seq(7));
    rig.settle();
    for is_kept in [false, false, true] {
        assert!(rig.disk.summarize(usize::MAX, 0).is_some());
        rig.disk.summary_kept(is_kept);
    }
    rig.settle();
    assert!(rig.disk.summarize(usize::MAX, 0).is_none());
}

/// A disk reports lost writes only once, to the flush that happens to come next.
#[test]
#[should_panic(expected = "a store cannot be written")]
fn an_unrelated_failed_flush_fails_the_running_apply() {
    let mut rig = Rig::new(9);
    rig.append(&[(WRITE, 1, 1)]);
    rig.commit(Seq(1));
    rig.disk.apply_now();
    rig.hangs = true;
    rig.run(40);
    rig.disk.note_failed_flush(DiskError::Os(5));
    rig.hangs = false;
    rig.settle();
}

#[test]
fn an_unrelated_failed_flush_fails_the_next_in_place_save() {
    let mut rig = Rig::new(10);
    rig.write_in_place(7);
    rig.run(20);
    rig.disk.note_failed_flush(DiskError::Os(28));
    // An apply runs before the save. It started after the failed flush, so it must succeed.
    rig.append(&[(WRITE, 1, 1)]);
    rig.commit(Seq(1));
    rig.settle();
    rig.staged = Some((9, SumTable::new(Table::Staged, rig.disk.volumes().sizes())));
    let mut save = || {
        rig.disk.submit(Job::Save {
            serial: 9,
            direct: true,
            mark: superblock::Resync::INCONSISTENT,
        });
        rig.run(60);
        match rig.ended.pop() {
            Some(Ended::Job(Job::Save { .. }, result)) => result,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(save(), Err(DiskError::Os(28)));
    assert_eq!(save(), Ok(()));
}
