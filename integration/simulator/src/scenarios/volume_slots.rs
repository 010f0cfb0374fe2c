//! Slots of the volume table that are reused for another volume. A store is never mistaken for that
//! of another volume. A node that was offline keeps the former volume for as long as its image
//! includes it.

use replicator::io::AdminCommand;
use replicator::types::BLOCK_BYTES;
use replicator::view::ReplicationState;

use super::volumes::fill_the_journal;
use super::*;
use crate::model::disk::LITTER;
use crate::model::disk_queue::{JOURNAL, META};

impl Cluster {
    /// Adds a volume of 100 blocks and writes to it.
    pub(super) fn add_third_volume(&mut self) {
        let id = self.add_volume(A, "v2", 100, 5 * SECOND);
        assert_eq!(self.await_result(id), Ok(()));
        self.must_write(A, 2, 90, 10);
    }

    /// Starts adding a volume with a new name, which takes the third slot.
    fn begin_add_other(&mut self) -> u64 {
        self.add_volume(A, "other", 200, 10 * SECOND)
    }

    fn finish_with_other(mut self, id: u64) {
        assert_eq!(self.await_result(id), Ok(()));
        self.must_write(A, 2, 150, 10);
        self.run_for(2 * SECOND);
        assert!((A..=C).all(|n| self.blocks_at(n, 2) == 200));
        self.conclude();
    }
}

#[test]
fn a_volume_is_added_and_removed_and_its_slot_is_reused() {
    for seed in 0..3 {
        let mut c = serving(seed, Options::default());
        c.start_clients(2, 3, MS);
        c.add_third_volume();
        c.run_for(100 * MS);
        let id = c.remove_volume(A, 2, 5 * SECOND);
        assert_eq!(c.await_result(id), Ok(()));
        let gone = c.read(A, 2, 90, 1);
        assert_eq!(c.outcome(gone, SECOND), Some(Outcome::Dropped));
        c.crash(B, false);
        c.run_for(SECOND);
        c.restart(B);
        c.run_for(4 * SECOND);
        c.until_caught_up(A);
        let id = c.add_volume(A, "v2", 200, 5 * SECOND);
        assert_eq!(c.await_result(id), Ok(()));
        let read = c.read(A, 2, 80, 30);
        assert_eq!(c.outcome(read, SECOND), Some(Outcome::Done), "zeroes");
        c.must_write(A, 2, 150, 10);
        c.conclude();
    }
}

#[test]
fn a_slot_is_reused_only_after_the_old_store_is_put_aside() {
    for seed in in_shard(0..20) {
        let mut c = serving(seed, Options::default());
        c.start_clients(2, 3, MS);
        c.add_third_volume();
        // C applies the changes later than the others.
        c.nodes[C].io.hung_until[META] = c.now + 400 * MS;
        let id = c.remove_volume(A, 2, 5 * SECOND);
        assert_eq!(c.await_result(id), Ok(()));
        let id = c.begin_add_other();
        c.finish_with_other(id);
    }
}

#[test]
fn a_slot_is_not_reused_before_a_lagging_member_has_the_removal() {
    for seed in 0..10 {
        let mut c = serving(seed, Options::default());
        c.add_third_volume();
        c.run_for(SECOND);
        // C lags by more than the send window, so the removal has not been sent to it.
        c.nodes[C].io.hung_until[JOURNAL] = c.now + 1500 * MS;
        for _ in 0..6 {
            c.must_write(A, 0, 50, 250);
        }
        let id = c.remove_volume(A, 2, 5 * SECOND);
        assert_eq!(c.await_result(id), Ok(()));
        let id = c.begin_add_other();
        c.run_for(300 * MS);
        assert!(
            !c.admin_results.contains_key(&id),
            "C must apply the removal first"
        );
        c.finish_with_other(id);
    }
}

/// Returns a cluster in which C has begun a resync. While C was down, the volumes in slots 1 and 2
/// were replaced.
fn in_resync_of_reused_slots(seed: u64) -> Cluster {
    let mut c = serving(seed, Options::default());
    c.add_third_volume();
    // Write each checksum page more than once.
    for _ in 0..3 {
        c.must_write(A, 1, 0, 5);
        c.must_write(A, 2, 90, 10);
        c.until_caught_up(A);
        c.run_for(SECOND);
    }
    assert_eq!(c.drop_node(A, C), Ok(()));
    c.crash(C, POWER);
    for volume in [1, 2] {
        let id = c.remove_volume(A, volume, 5 * SECOND);
        assert_eq!(c.await_result(id), Ok(()));
    }
    // "v2" comes back in the slot of "v1". Its old slot goes to "v1" or to a new volume.
    for name in [
        "v2",
        if seed.is_multiple_of(2) {
            "v1"
        } else {
            "other"
        },
    ] {
        let id = c.add_volume(A, name, 200, 10 * SECOND);
        assert_eq!(c.await_result(id), Ok(()));
    }
    c.must_write(A, 1, 3, 5);
    c.must_write(A, 2, 150, 10);
    fill_the_journal(&mut c);
    c.restart(C);
    c.run_for(SECOND);
    let (deadline, peer) = (c.deadline(A, 30 * SECOND), node_id(C));
    c.admin(A, AdminCommand::Return { peer, deadline });
    let pulls = |c: &Cluster| c.peer_view(A, C).replication == ReplicationState::SyncSource;
    assert!(c.run_until(5 * SECOND, pulls));
    c
}

#[test]
fn a_resync_reassigns_slots_only_when_it_is_complete() {
    for seed in 0..6 {
        let mut c = in_resync_of_reused_slots(seed);
        assert_eq!(c.blocks_at(C, 2), 100);
        c.until_resynced();
        let moved = |c: &Cluster| (A..=C).all(|n| [1, 2].map(|v| c.blocks_at(n, v)) == [200; 2]);
        assert!(c.run_until(20 * SECOND, moved));
        c.run_for(SECOND);
        // After a restart, the checksums of the former volumes must not be used for the new ones.
        c.crash(C, POWER);
        c.restart(C);
        c.until_follows(A, C);
        c.crash(A, POWER);
        c.must_promote(C);
        c.read_all(C);
        assert!(!has_logged(&c, C, "is bad"), "nothing was harmed");
        c.restart(A);
        c.conclude();
    }
}

#[test]
fn a_resync_that_reassigns_slots_survives_a_crash_at_any_time() {
    for tenths in in_shard(0..40) {
        let mut c = in_resync_of_reused_slots(tenths);
        c.run_for(tenths * 150 * US);
        c.crash(C, tenths % 3 == 0);
        c.restart(C);
        c.until_resynced();
        c.run_for(SECOND);
        c.read_all(A);
        c.crash(A, POWER);
        c.must_promote(C);
        c.read_all(C);
        c.restart(A);
        c.conclude();
    }
}

#[test]
fn a_node_forced_during_the_resync_keeps_the_removed_volumes() {
    let mut olds = 0;
    for tenths in 0..30 {
        let mut c = in_resync_of_reused_slots(tenths);
        c.run_for(tenths * 200 * US);
        c.crash(A, POWER);
        c.crash(B, POWER);
        if tenths % 2 == 0 {
            c.crash(C, POWER);
            c.restart(C);
        }
        c.run_for(5 * SECOND);
        let id = c.force(C, 30 * SECOND);
        assert_eq!(c.answer(id, 40 * SECOND), Some(Ok(())), "after {tenths}");
        olds += u32::from(c.blocks_at(C, 2) == 100);
        c.read_all(C);
        c.must_write(C, 2, 80, 15);
        c.read_all(C);
        c.conclude();
    }
    assert!(olds > 10, "{olds}");
}

#[test]
fn a_resync_waits_until_the_stores_of_new_volumes_can_be_created() {
    for tenths in in_shard(0..20) {
        let mut c = in_resync_of_reused_slots(tenths);
        c.nodes[C].io.no_room = tenths % 2 == 0;
        assert!(c.run_until(20 * SECOND, |c| c.nodes[C].resync.merging.is_some()));
        c.nodes[C].io.no_room = tenths % 3 > 0;
        c.until_resynced();
        c.run_for(SECOND);
        c.crash(A, POWER);
        c.must_promote(C);
        c.read_all(C);
        c.restart(A);
        c.conclude();
    }
}

#[test]
fn room_made_for_a_refused_change_is_zeroed_again() {
    for seed in 0..6 {
        let mut c = serving(seed, Options::default());
        c.nodes[B].io.no_room = true;
        let id = c.add_volume(A, "v2", 100, 5 * SECOND);
        let refused = c.await_result(id);
        assert!(is_failure(&refused, "bob"), "{refused:?}");
        c.run_for(SECOND);
        // The operator was told that nothing changed, and uses the devices for other data.
        for node in [A, C] {
            c.nodes[node].disks.stores[2].preload(5, vec![LITTER; BLOCK_BYTES]);
        }
        c.nodes[B].io.no_room = false;
        match seed % 3 {
            0 => {}
            1 => {
                c.must_demote(A);
                c.must_promote(C);
            }
            _ => {
                // C is not a member during the change, so it is not asked to make room.
                c.isolate(C);
                assert_eq!(c.drop_node(A, C), Ok(()));
                c.heal();
            }
        }
        let primary = if seed % 3 == 1 { C } else { A };
        let id = c.add_volume(primary, "v2", 100, 5 * SECOND);
        assert_eq!(c.await_result(id), Ok(()));
        if seed % 3 == 2 {
            let (deadline, peer) = (c.deadline(A, 30 * SECOND), node_id(C));
            let returned = c.command(A, AdminCommand::Return { peer, deadline });
            assert_eq!(returned, Ok(()));
        }
        let all = |c: &Cluster| (A..=C).all(|n| c.blocks_at(n, 2) == 100);
        assert!(c.run_until(10 * SECOND, all));
        for node in A..=C {
            let found = c.nodes[node].disks.stores[2].block(5);
            let foreign = found.is_some_and(|b| b.contains(&LITTER));
            assert!(!foreign, "{seed}: node {node}");
        }
        c.conclude();
    }
}
