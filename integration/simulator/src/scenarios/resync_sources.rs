//! Resyncs from different sources (C2). One map of last changes serves several targets at once,
//! each from its own position. It also works after a restart of all nodes, and after the loss of
//! the source.

use replicator::io::DiskError;
use replicator::view::{Health, ReplicationState};

use super::membership::options;
use super::resync::{assert_only_changes_sent, fill_the_journal, past_the_journal};
use super::*;
use crate::model::disk::Fate;
use crate::model::disk_queue::STAGE;

/// The error number of an I/O error, as opposed to a full disk.
const EIO: i32 = 5;

/// Returns five nodes with identical data.
fn five_nodes(seed: u64) -> Cluster {
    let mut c = serving(seed, options(5, 0));
    c.must_write(A, 0, 0, 8);
    c.until_caught_up(A);
    c.run_for(SECOND);
    c
}

#[test]
fn two_targets_each_receive_only_the_changes_that_they_missed() {
    for seed in 0..3 {
        let mut c = five_nodes(seed);
        c.crash(D, POWER);
        // E gets these writes, but D does not.
        c.must_write(A, 0, 400, 100);
        c.must_write(A, 0, 500, 100);
        c.run_for(SECOND);
        c.crash(E, POWER);
        fill_the_journal(&mut c, A);
        let before = [D, E].map(|node| c.sent(A, node));
        c.restart(D);
        c.restart(E);
        c.until_follows(A, D);
        c.until_follows(A, E);
        assert_eq!(c.resyncs, 2);
        let [to_d, to_e] = [D, E].map(|node| c.sent(A, node));
        let (to_d, to_e) = (to_d - before[0], to_e - before[1]);
        assert_only_changes_sent(to_e);
        assert!((470..560).contains(&to_d), "{to_d} blocks");
        c.crash(A, POWER);
        c.crash(B, POWER);
        c.must_promote(D);
        c.must_write(D, 0, 3, 2);
        c.read_all(D);
        c.must_demote(D);
        c.finish_on(E);
    }
}

#[test]
fn a_reverted_change_is_sent_to_a_node_that_has_the_intermediate_data() {
    // C is down while zeroes are overwritten with data, which D receives. D is down while the range
    // is zeroed again. C's blocks never changed, but as D's source it must still send them.
    for (volume, block) in [(0, 400), (1, 32)] {
        let mut c = five_nodes(1);
        c.crash(C, POWER);
        c.must_write(A, volume, block, 16);
        c.run_for(SECOND);
        c.crash(D, POWER);
        let trimmed = c.zero(A, volume, block, 16);
        assert_eq!(c.outcome(trimmed, SECOND), Some(Outcome::Done));
        fill_the_journal(&mut c, A);
        c.restart_and_catch_up(A, C);
        c.crash(A, POWER);
        c.must_promote(C);
        c.restart_and_catch_up(C, D);
        assert_eq!(c.resyncs, 2);
        c.must_demote(C);
        c.finish_on(D);
    }
}

#[test]
fn after_a_restart_of_all_nodes_a_resync_sends_only_changed_blocks() {
    for power in [POWER, KILL] {
        for seed in 0..3 {
            let mut c = past_the_journal(seed, Options::default());
            c.crash(B, power);
            c.crash(A, power);
            for node in [A, B, C] {
                c.restart(node);
            }
            let before = c.sent(A, C);
            c.must_promote(A);
            c.until_follows(A, C);
            assert_eq!(c.resyncs, 1);
            assert_only_changes_sent(c.sent(A, C) - before);
            c.crash(A, POWER);
            c.finish_on(C);
        }
    }
}

#[test]
fn a_second_source_sends_only_the_remaining_blocks() {
    let mut halfway = 0;
    for tenths in 0..50 {
        let mut c = past_the_journal(tenths, Options::default());
        let before = c.sent(A, C);
        c.restart(C);
        let pulls = |c: &Cluster| c.peer_view(A, C).replication == ReplicationState::SyncSource;
        assert!(c.run_until(5 * SECOND, pulls));
        c.run_for(tenths * 100 * US);
        let first = c.sent(A, C) - before;
        c.crash(A, POWER);
        c.must_promote(B);
        c.until_follows(B, C);
        let second = c.sent(B, C);
        halfway += u64::from((50..300).contains(&first));
        assert!(first + second < 345, "{first} and {second} blocks");
        c.conclude();
    }
    assert!(halfway > 0, "the source was never lost in the midst");
}

#[test]
fn a_stage_that_fails_ends_the_resync_and_leaves_the_image() {
    for seed in 0..4 {
        let mut c = past_the_journal(seed, Options::default());
        c.nodes[C].io.slow[STAGE] = 300;
        c.restart(C);
        let stages = |c: &Cluster| c.nodes[C].io.flights.values().any(|f| f.writes_to(STAGE));
        assert!(c.run_until(5 * SECOND, stages));
        // The first write to the stage is a discard.
        assert!(c.run_until(5 * SECOND, |c| !stages(c)));
        c.run_for(seed * 20 * MS);
        c.nodes[C].io.next_fate[STAGE] = Some(Fate::Fails(DiskError::Os(EIO)));
        assert!(
            c.run_until(5 * SECOND, |c| c.nodes[C].view.failed),
            "{seed} {:?}",
            c.nodes[C].view
        );
        assert_eq!(c.nodes[C].view.health, Health::Down);
        c.must_write(A, 0, 3, 1);
        c.check_image(C);
        c.crash(C, KILL);
        c.restart_and_catch_up(A, C);
        c.crash(A, POWER);
        c.finish_on(C);
    }
}

#[test]
fn data_staged_before_a_promotion_never_overwrites_later_writes() {
    for seed in 0..3 {
        let mut c = five_nodes(seed);
        // D's journal will begin at the end of its resync, which is past the end of E's log.
        c.crash(D, POWER);
        fill_the_journal(&mut c, A);
        c.crash(E, POWER);
        c.must_write(A, 0, 400, 1);
        c.restart_and_catch_up(A, D);
        c.run_for(SECOND);
        c.must_demote(A);
        c.must_promote(D);
        c.nodes[E].io.slow[STAGE] = 2000;
        c.restart(E);
        let staged = |c: &Cluster| {
            let superblock = c.nodes[E].disks.meta.superblock();
            superblock.is_some_and(|s| s.resync.is_some())
        };
        assert!(c.run_until(20 * SECOND, staged));
        // E's promotion fetches the missing records from the journals of the other nodes, so its
        // stage becomes obsolete.
        c.crash(D, POWER);
        c.must_promote(E);
        c.must_write(E, 0, 400, 1);
        c.run_for(2 * SECOND);
        c.verify_all(E);
        c.crash(E, POWER);
        c.must_promote(A);
        fill_the_journal(&mut c, A);
        c.restart_and_catch_up(A, E);
        c.run_for(SECOND);
        c.check_image(E);
        c.crash(A, POWER);
        c.crash(B, POWER);
        c.restart(D);
        c.finish_on(E);
    }
}

#[test]
fn a_late_frame_from_a_former_primary_does_not_change_the_source() {
    for seed in 0..4 {
        let mut c = past_the_journal(seed, Options::default());
        c.hold(A, C, TOO_FAR);
        c.restart(C);
        c.until_intercepted();
        c.must_demote(A);
        c.must_promote(B);
        c.nodes[C].io.slow[STAGE] = 100;
        let pulls = |c: &Cluster| c.peer_view(B, C).replication == ReplicationState::SyncSource;
        assert!(c.run_until(5 * SECOND, pulls));
        c.run_for(seed * 10 * MS);
        // The `TooFarBehind` frame from A's term arrives now.
        c.heal();
        c.until_follows(B, C);
        c.crash(B, POWER);
        c.finish_on(C);
    }
}
