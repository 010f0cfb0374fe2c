//! Volumes that grow, shrink, are added and are removed while clients write (V1 to V6). A change
//! happens on all nodes or on none, at one position in the log. After each superblock write and
//! each start, the harness compares the node's volume table with that of the log.

use replicator::io::DiskError;
use replicator::memory::{Memory, Purpose};
use replicator::view::{Health, ReplicationState};

use super::quorum_lost::with_epoch_rejected_by_c;
use super::*;
use crate::model::client::Kind;
use crate::model::content::UNITS_PER_BLOCK;
use crate::model::disk::{Disk, LITTER};
use crate::model::disk_queue::{JOURNAL, META, STORE};

/// The size of volume 0 in blocks, before and after it grows.
const BEFORE: u64 = 600;
const AFTER: u64 = 950;

impl Cluster {
    pub(super) fn await_result(&mut self, id: u64) -> AdminResult {
        let answered = self.run_until(60 * SECOND, |c| c.admin_results.contains_key(&id));
        assert!(answered, "the command has returned");
        self.admin_results[&id].clone()
    }

    /// Resizes volume 0 and waits for the result.
    pub(super) fn resize_and_wait(&mut self, node: usize, blocks: u64) -> AdminResult {
        let id = self.resize(node, 0, blocks, 5 * SECOND);
        self.await_result(id)
    }

    fn until_all_have(&mut self, blocks: u64) {
        let have = |c: &Cluster| (A..=C).all(|n| c.up(n) && c.blocks_at(n, 0) == blocks);
        assert!(self.run_until(20 * SECOND, have));
    }

    /// Asserts that none of the device's previous contents are left in volume 0.
    fn assert_no_litter(&self, node: usize) {
        let store: &Disk = &self.nodes[node].disks.stores[0];
        let foreign = |b| {
            store
                .block(b)
                .is_some_and(|bytes| bytes.iter().all(|&x| x == LITTER))
        };
        assert!(!(0..AFTER).any(foreign), "node {node}");
    }

    /// Waits until the first resync has completed.
    pub(super) fn until_resynced(&mut self) {
        assert!(self.run_until(20 * SECOND, |c| c.resyncs == 1));
    }

    /// Asserts that blocks `from..to` of volume 0 are zeroes in the store of `node`.
    fn assert_zeroes(&self, node: usize, from: u64, to: u64) {
        let store: &Disk = &self.nodes[node].disks.stores[0];
        let zero = |b| {
            store
                .block(b)
                .is_none_or(|bytes| bytes.iter().all(|&x| x == 0))
        };
        assert!((from..to).all(zero), "node {node}");
    }
}

#[test]
fn a_volume_grows_under_load_and_the_new_range_reads_as_zeroes() {
    for seed in 0..4 {
        let mut c = serving(seed, Options::default());
        c.start_clients(3, 4, MS);
        c.run_for(100 * MS);
        assert_eq!(c.resize_and_wait(A, AFTER), Ok(()));
        assert_eq!(
            c.blocks_at(A, 0),
            AFTER,
            "the Primary has the new size at once"
        );
        c.must_write(A, 0, AFTER - 2, 2);
        c.until_all_have(AFTER);
        // The new range must not expose the previous contents of the device.
        for node in A..=C {
            c.assert_no_litter(node);
        }
        c.run_for(100 * MS);
        c.crash(A, POWER);
        c.must_promote(B);
        c.read_all(B);
        c.restart(A);
        c.conclude();
    }
}

#[test]
fn a_volume_grows_on_all_nodes_or_on_none() {
    let mut c = serving(1, Options::default());
    // A node is down, and the error names it.
    c.crash(C, POWER);
    c.run_for(4 * SECOND);
    let refused = c.resize_and_wait(A, AFTER);
    assert!(is_failure(&refused, "cat cannot be reached"), "{refused:?}");
    c.restart(C);
    c.until_caught_up(A);
    // A node has no space.
    c.nodes[B].io.no_room = true;
    let refused = c.resize_and_wait(A, AFTER);
    assert!(
        is_failure(&refused, "bob: operating system error 28"),
        "{refused:?}"
    );
    assert!((A..=C).all(|n| c.blocks_at(n, 0) == BEFORE));
    let tail = c.nodes[A].view.admitted;
    // A node does not reply.
    c.freeze(C, 2 * SECOND);
    let id = c.resize(A, 0, AFTER, SECOND);
    let refused = c.await_result(id);
    assert!(is_failure(&refused, "cat"), "{refused:?}");
    assert_eq!(c.nodes[A].view.admitted, tail, "nothing was recorded");
    // All nodes are ready.
    c.run_for(3 * SECOND);
    assert_eq!(c.resize_and_wait(A, AFTER), Ok(()));
    assert_eq!(
        c.resize_and_wait(A, AFTER),
        Ok(()),
        "a repeated resize succeeds"
    );
    let elsewhere = c.resize_and_wait(B, AFTER + 1);
    assert!(matches!(elsewhere, Err(AdminError::OtherPrimary(_))));
    c.until_all_have(AFTER);
    c.conclude();
}

#[test]
fn after_a_crash_during_a_resize_all_nodes_have_the_same_size() {
    let mut outcomes = [0, 0];
    for tenths in 0..60 {
        let mut c = serving(tenths, Options::default());
        let dies = if tenths % 2 == 0 { A } else { B };
        c.resize(A, 0, AFTER, 5 * SECOND);
        c.run_for(tenths * 100 * US);
        c.crash(dies, POWER);
        if dies == A {
            c.must_promote(B);
        }
        let primary = if dies == A { B } else { A };
        c.run_for(6 * SECOND);
        let blocks = c.blocks_at(primary, 0);
        assert!(blocks == BEFORE || blocks == AFTER);
        outcomes[usize::from(blocks == AFTER)] += 1;
        c.restart(dies);
        c.until_all_have(blocks);
        c.must_write(primary, 0, blocks - 1, 1);
        c.conclude();
    }
    assert!(outcomes.iter().all(|&n| n > 5), "{outcomes:?}");
}

#[test]
fn an_uncommitted_resize_is_cut_or_committed_with_the_log() {
    // The volumes record reaches only A's journal, or also C's without A getting the
    // acknowledgement.
    for (seed, alone) in [(0, true), (1, false), (2, true), (3, false)] {
        let mut c = serving(seed, Options::default());
        c.hold(A, B, APPEND);
        if alone {
            c.hold(A, C, APPEND);
        } else {
            c.hold(C, A, ACK);
        }
        let late = c.resize_and_wait(A, AFTER);
        assert!(
            matches!(&late, Err(AdminError::NoQuorum(why)) if why.text.contains("it may complete")),
            "{late:?}"
        );
        assert_eq!(c.blocks_at(A, 0), BEFORE);
        c.crash(A, POWER);
        c.heal();
        c.must_promote(B);
        let blocks = if alone { BEFORE } else { AFTER };
        assert_eq!(c.blocks_at(B, 0), blocks);
        c.must_write(B, 0, blocks - 5, 5);
        c.restart_and_catch_up(B, A);
        c.until_all_have(blocks);
        assert_eq!(c.resize_and_wait(B, AFTER + 50), Ok(()));
        c.until_all_have(AFTER + 50);
        c.conclude();
    }
}

#[test]
fn a_new_primary_serves_no_smaller_volume_than_clients_have_seen() {
    let mut c = serving(3, Options::default());
    // B and C have the record, but are slow to apply it.
    for node in [B, C] {
        c.nodes[node].io.slow[META] = 300;
    }
    assert_eq!(c.resize_and_wait(A, AFTER), Ok(()));
    c.must_write(A, 0, AFTER - 1, 1);
    assert_eq!(c.blocks_at(B, 0), BEFORE);
    c.crash(A, POWER);
    let promoted = c.promote(B, 20 * SECOND);
    assert_eq!(promoted, Ok(()));
    assert_eq!(
        c.blocks_at(B, 0),
        AFTER,
        "exports open only with the new size"
    );
    let read = c.read(B, 0, AFTER - 1, 1);
    assert_eq!(c.outcome(read, 10 * SECOND), Some(Outcome::Done));
    c.restart(A);
    c.conclude();
}

#[test]
fn truncated_data_is_not_served_as_a_repair_copy_after_regrowth() {
    let mut c = serving(4, Options::default());
    c.must_write(A, 0, BEFORE - 10, 10);
    c.until_caught_up(A);
    c.run_for(SECOND);
    // B is down during both changes. It then receives both records, but applies neither.
    c.crash(B, POWER);
    assert_eq!(c.drop_node(A, B), Ok(()));
    assert_eq!(c.resize_and_wait(A, BEFORE - 10), Ok(()));
    assert_eq!(c.resize_and_wait(A, BEFORE), Ok(()));
    let end = c.nodes[A].view.committed;
    c.restart(B);
    c.run_for(SECOND);
    c.nodes[B].io.slow[META] = 1000;
    let (deadline, peer) = (c.deadline(A, 5 * SECOND), node_id(B));
    c.admin(A, AdminCommand::Return { peer, deadline });
    assert!(c.run_until(10 * SECOND, |c| c.nodes[B].view.durable >= end));
    c.nodes[A].disks.stores[0].make_unreadable(BEFORE - 3);
    let read = c.read(A, 0, BEFORE - 10, 10);
    assert_eq!(c.outcome(read, SECOND), Some(Outcome::Done));
    assert!(c.nodes[B].view.applied.0 + 1 < end.0, "B was asked before");
    c.nodes[B].io.slow[META] = 1;
    c.read_all(A);
    c.conclude();
}

#[test]
fn a_dropped_node_gets_a_resize_from_the_log_and_waits_for_space() {
    let mut c = serving(5, Options::default());
    assert_eq!(c.drop_node(A, C), Ok(()));
    c.crash(C, POWER);
    assert_eq!(c.resize_and_wait(A, AFTER), Ok(()));
    c.must_write(A, 0, AFTER - 1, 1);
    c.restart(C);
    c.nodes[C].io.no_room = true;
    c.run_for(SECOND);
    let (deadline, peer) = (c.deadline(A, 5 * SECOND), node_id(C));
    c.admin(A, AdminCommand::Return { peer, deadline });
    assert!(
        c.run_until(5 * SECOND, |c| c.nodes[C].view.health == Health::Degraded
            && c.nodes[C].view.health_reason.contains("no space"))
    );
    let says =
        |(node, text): &(usize, String)| *node == C && text.contains("no space for volume v0");
    assert!(c.lines.iter().any(says));
    // C retries without an operator.
    c.until_all_have(AFTER);
    c.conclude();
}

#[test]
fn a_peer_serves_a_repair_copy_from_its_log_before_it_applies_the_growth() {
    let mut c = serving(5, Options::default());
    let id = c.resize(A, 0, AFTER, 5 * SECOND);
    assert!(c.run_until(SECOND, |c| has_logged(c, A, "changes the volumes")));
    // A record is applied only after the superblock shows it as committed.
    (c.nodes[B].io.slow[META], c.nodes[C].io.slow[META]) = (3000, 3000);
    assert_eq!(c.await_result(id), Ok(()));
    c.must_write(A, 0, AFTER - 40, 40);
    let there = c.nodes[A].view.admitted;
    assert!(c.run_until(5 * SECOND, |c| c.nodes[A].view.applied == there));
    c.nodes[A].disks.stores[0].flip_bit(AFTER - 1, 5);
    let read = c.read(A, 0, AFTER - 30, 30);
    assert_eq!(c.outcome(read, 5 * SECOND), Some(Outcome::Done));
    assert!([B, C].iter().all(|&n| c.blocks_at(n, 0) == BEFORE));
    (c.nodes[B].io.slow[META], c.nodes[C].io.slow[META]) = (1, 1);
    c.until_all_have(AFTER);
    c.conclude();
}

#[test]
fn a_node_without_space_for_a_committed_resize_is_not_promoted() {
    for was_primary_before in [false, true] {
        let mut c = serving(6, Options::default());
        if was_primary_before {
            for (old, new) in [(A, C), (C, A)] {
                c.must_demote(old);
                c.must_promote(new);
                c.until_caught_up(new);
            }
        }
        assert_eq!(c.drop_node(A, C), Ok(()));
        assert_eq!(c.resize_and_wait(A, AFTER), Ok(()));
        c.nodes[C].io.no_room = true;
        c.run_for(SECOND);
        let (deadline, peer) = (c.deadline(A, 5 * SECOND), node_id(C));
        let returned = c.command(A, AdminCommand::Return { peer, deadline });
        assert_eq!(returned, Ok(()));
        let degraded = |c: &Cluster| c.nodes[C].view.health == Health::Degraded;
        assert!(c.run_until(5 * SECOND, degraded));
        c.crash(A, POWER);
        // Both promotions get the same error. The second must not report success.
        let asked = [3, 1].map(|seconds| {
            let deadline = c.deadline(C, seconds * SECOND);
            let id = c.admin(C, AdminCommand::Promote { deadline });
            c.run_for(1500 * MS);
            id
        });
        for id in asked {
            let refused = c.await_result(id);
            assert!(is_failure(&refused, "no space"), "{refused:?}");
        }
        assert_eq!(c.promote(C, 20 * SECOND), Ok(()), "there is room now");
        assert_eq!(c.blocks_at(C, 0), AFTER);
        c.restart(A);
        c.conclude();
    }
}

/// Returns a cluster in which C has some data, and is dropped and down.
fn c_dropped_and_down(seed: u64) -> Cluster {
    let mut c = serving(seed, Options::default());
    c.must_write(A, 0, 0, 8);
    c.until_caught_up(A);
    c.run_for(SECOND);
    assert_eq!(c.drop_node(A, C), Ok(()));
    c.crash(C, POWER);
    c
}

pub(super) fn fill_the_journal(c: &mut Cluster) {
    for round in 0..40 {
        c.must_write(A, 0, 20 + round % 5 * 50, 150);
    }
    c.run_for(SECOND);
}

fn restart_and_return_c(c: &mut Cluster) {
    c.restart(C);
    c.run_for(SECOND);
    let (deadline, peer) = (c.deadline(A, 30 * SECOND), node_id(C));
    assert_eq!(
        c.command(A, AdminCommand::Return { peer, deadline }),
        Ok(())
    );
}

#[test]
fn a_node_past_the_journal_gets_a_resize_with_the_resync() {
    for seed in 0..3 {
        let mut c = c_dropped_and_down(seed);
        assert_eq!(c.resize_and_wait(A, AFTER), Ok(()));
        c.must_write(A, 0, AFTER - 20, 16);
        fill_the_journal(&mut c);
        restart_and_return_c(&mut c);
        c.until_resynced();
        c.until_all_have(AFTER);
        c.crash(A, POWER);
        c.must_promote(C);
        c.read_all(C);
        c.restart(A);
        c.conclude();
    }
}

#[test]
fn a_resync_waits_for_space_for_grown_volumes_across_reconnects() {
    let mut c = c_dropped_and_down(4);
    assert_eq!(c.resize_and_wait(A, AFTER), Ok(()));
    fill_the_journal(&mut c);
    c.nodes[C].io.no_room = true;
    c.restart(C);
    let (deadline, peer) = (c.deadline(A, 60 * SECOND), node_id(C));
    let id = c.admin(A, AdminCommand::Return { peer, deadline });
    assert!(c.run_until(10 * SECOND, |c| !c.nodes[C].io.no_room));
    for _ in 0..3 {
        c.nodes[C].io.no_room = true;
        c.reset(A, C);
        c.run_for(SECOND);
        assert!(c.up(C));
    }
    c.nodes[C].io.no_room = false;
    assert_eq!(c.await_result(id), Ok(()));
    c.until_all_have(AFTER);
    c.conclude();
}

#[test]
fn a_resync_completes_although_the_volume_is_resized_meanwhile() {
    for tenths in 0..12 {
        let mut c = c_dropped_and_down(tenths);
        fill_the_journal(&mut c);
        c.restart(C);
        let (deadline, peer) = (c.deadline(A, 30 * SECOND), node_id(C));
        let id = c.admin(A, AdminCommand::Return { peer, deadline });
        let pulls = |c: &Cluster| c.peer_view(A, C).replication == ReplicationState::SyncSource;
        assert!(c.run_until(5 * SECOND, pulls));
        c.run_for(tenths * 300 * US);
        let size = if tenths % 2 == 0 { AFTER } else { BEFORE - 300 };
        assert_eq!(c.resize_and_wait(A, size), Ok(()));
        if tenths % 3 == 0 {
            c.crash(C, POWER);
            c.restart(C);
        }
        assert_eq!(c.await_result(id), Ok(()));
        c.until_all_have(size);
        c.conclude();
    }
}

#[test]
fn a_truncated_range_reads_as_zeroes_when_the_volume_grows_again() {
    // C stays connected, or returns and catches up from the journal, or returns by a resync.
    for away in 0..3 {
        let mut c = if away == 0 {
            serving(away, Options::default())
        } else {
            c_dropped_and_down(away)
        };
        c.must_write(A, 0, 390, 40);
        c.must_write(A, 0, BEFORE - 20, 20);
        assert_eq!(c.resize_and_wait(A, 401), Ok(()));
        assert_eq!(c.blocks_at(A, 0), 401);
        let beyond = c.write(A, 0, 401, 1);
        assert_eq!(c.outcome(beyond, SECOND), Some(Outcome::Dropped));
        assert_eq!(c.resize_and_wait(A, AFTER), Ok(()));
        let read = c.request(
            A,
            Kind::Read,
            0,
            401 * UNITS_PER_BLOCK..AFTER.min(401 + 200) * UNITS_PER_BLOCK,
        );
        assert_eq!(c.outcome(read, SECOND), Some(Outcome::Done));
        if away == 2 {
            fill_the_journal(&mut c);
        }
        if away > 0 {
            restart_and_return_c(&mut c);
        }
        if away == 2 {
            c.until_resynced();
        }
        c.until_all_have(AFTER);
        for node in A..=C {
            c.assert_zeroes(node, 401, AFTER);
        }
        c.conclude();
    }
}

#[test]
fn a_volume_can_grow_right_after_it_was_shrunk() {
    for seed in in_shard(0..20) {
        let mut c = serving(seed, Options::default());
        c.start_clients(2, 3, MS);
        c.run_for(50 * MS);
        assert_eq!(c.resize_and_wait(A, 300), Ok(()));
        // The stores have not been truncated yet.
        assert_eq!(c.resize_and_wait(A, 500), Ok(()));
        c.must_write(A, 0, 490, 10);
        c.until_all_have(500);
        c.run_for(SECOND);
        c.read_all(A);
        c.conclude();
    }
}

#[test]
fn a_node_that_has_not_applied_the_previous_change_is_named() {
    let mut c = serving(1, Options::default());
    c.nodes[C].io.hung_until[META] = c.now + 4 * SECOND;
    assert_eq!(c.resize_and_wait(A, 300), Ok(()));
    let id = c.resize(A, 0, AFTER, SECOND);
    let refused = c.await_result(id);
    assert!(
        is_failure(
            &refused,
            "timed out waiting for cat to apply the previous volume change"
        ),
        "{refused:?}"
    );
    c.run_for(4 * SECOND);
    assert_eq!(c.resize_and_wait(A, AFTER), Ok(()));
    c.until_all_have(AFTER);
    c.conclude();
}

#[test]
fn a_resize_is_refused_during_a_hold() {
    let mut c = serving(1, Options::default());
    let deadline = c.deadline(A, 5 * SECOND);
    let held = c.command(A, AdminCommand::SuspendIo { deadline });
    assert_eq!(held, Ok(()));
    let refused = c.resize_and_wait(A, AFTER);
    assert!(advises(&refused, NextStep::ResumeIo), "{refused:?}");
    assert_eq!(c.command(A, AdminCommand::ResumeIo), Ok(()));
    assert_eq!(c.resize_and_wait(A, AFTER), Ok(()));
    c.conclude();
}

#[test]
fn a_resize_is_refused_if_a_store_cannot_be_zeroed() {
    let mut c = serving(1, Options::default());
    c.nodes[C].io.next_fate[STORE] = Some(crate::model::disk::Fate::Fails(DiskError::Os(5)));
    let refused = c.resize_and_wait(A, AFTER);
    assert!(
        is_failure(&refused, "cat: operating system error 5"),
        "{refused:?}"
    );
    assert_eq!(c.resize_and_wait(A, AFTER), Ok(()));
    c.until_all_have(AFTER);
    c.conclude();
}

#[test]
fn a_change_without_memory_for_its_record_times_out_without_spinning() {
    let mut c = serving(1, Options::default());
    c.run_for(SECOND);
    let id = c.resize(A, 0, AFTER, SECOND);
    // Take all the memory in which the core could build the record.
    let replica = c.nodes[A].replica.as_ref().expect("the node is up");
    let memory = replica.memory();
    let free = memory.free_blocks(Purpose::Core);
    let take = |_| memory.alloc_written(Purpose::Core, 1, 0, |_| ());
    let taken: Vec<_> = (0..free).map(take).collect();
    c.run_for(1500 * MS);
    let before = c.tally().turns;
    c.run_for(SECOND);
    let turns = c.tally().turns - before;
    assert!(turns < 1000, "{turns}");
    let refused = c.await_result(id);
    assert!(is_failure(&refused, "timed out"), "{refused:?}");
    drop(taken);
    assert_eq!(c.resize_and_wait(A, AFTER), Ok(()));
    c.conclude();
}

#[test]
fn the_first_promotion_is_refused_if_volumes_differ() {
    let mut c = Cluster::new(1, Options::default());
    c.crash(B, POWER);
    c.options.volumes[0] += 1;
    let config = c.nodes[B].config.clone();
    c.nodes[B].disks = c.format(&config, false);
    c.options.volumes[0] -= 1;
    c.restart(B);
    c.run_for(SECOND);
    let refused = c.promote(A, 2 * SECOND);
    assert!(
        matches!(&refused, Err(AdminError::NoData(why)) if why.text.contains("bob was created with other volumes")),
        "{refused:?}"
    );
}

#[test]
fn a_node_that_was_created_with_the_new_size_or_an_old_one_joins() {
    for (seed, blocks) in [(1, BEFORE), (2, AFTER), (3, AFTER + 100)] {
        let mut c = serving(seed, Options::default());
        assert_eq!(c.resize_and_wait(A, AFTER), Ok(()));
        c.must_write(A, 0, AFTER - 3, 3);
        c.crash(C, POWER);
        c.options.volumes[0] = blocks;
        c.wipe(C);
        c.options.volumes[0] = BEFORE;
        c.restart(C);
        c.run_for(SECOND);
        let (deadline, peer) = (c.deadline(A, 30 * SECOND), node_id(C));
        let joined = c.command(A, AdminCommand::Replace { peer, deadline });
        assert_eq!(joined, Ok(()));
        c.until_all_have(AFTER);
        c.conclude();
    }
}

#[test]
fn only_one_volume_change_runs_at_a_time() {
    let mut c = serving(1, Options::default());
    let first = c.resize(A, 0, AFTER, 5 * SECOND);
    let second = c.add_volume(A, "v2", 100, 5 * SECOND);
    let refused = c.await_result(second);
    assert!(is_failure(&refused, "another volume change"), "{refused:?}");
    assert_eq!(c.await_result(first), Ok(()));
    let second = c.add_volume(A, "v2", 100, 5 * SECOND);
    assert_eq!(c.await_result(second), Ok(()));
    c.until_all_have(AFTER);
    c.conclude();
}

#[test]
fn room_made_for_a_refused_change_is_made_again_after_a_resync() {
    for seed in 0..4 {
        let mut c = serving(seed, Options::default());
        c.must_write(A, 0, 0, 8);
        c.until_caught_up(A);
        c.nodes[B].io.no_room = true;
        let refused = c.resize_and_wait(A, AFTER);
        assert!(is_failure(&refused, "bob"), "{refused:?}");
        // C has made room although the change failed. Without a restart, it then gets a different
        // size through a resync.
        c.run_for(SECOND);
        c.isolate(C);
        assert_eq!(c.drop_node(A, C), Ok(()));
        // The volume grows or shrinks while C is isolated.
        let (meanwhile, then) = if seed.is_multiple_of(2) {
            (AFTER - 200, AFTER)
        } else {
            (BEFORE - 200, BEFORE)
        };
        assert_eq!(c.resize_and_wait(A, meanwhile), Ok(()));
        fill_the_journal(&mut c);
        c.heal();
        c.run_for(SECOND);
        let (deadline, peer) = (c.deadline(A, 30 * SECOND), node_id(C));
        let returned = c.command(A, AdminCommand::Return { peer, deadline });
        assert_eq!(returned, Ok(()));
        c.until_resynced();
        c.until_all_have(meanwhile);
        c.run_for(SECOND);
        assert_eq!(c.resize_and_wait(A, then), Ok(()));
        c.must_write(A, 0, then - 5, 5);
        c.until_all_have(then);
        c.run_for(SECOND);
        c.conclude();
    }
}

#[test]
fn a_node_that_returns_during_a_resize_gets_the_new_size() {
    let mut both = 0;
    for turn in 0..40 {
        let mut c = serving(turn, super::membership::options(3, 0));
        assert_eq!(c.drop_node(A, C), Ok(()));
        c.must_write(A, 0, 3, 2);
        let (deadline, peer) = (c.deadline(A, 10 * SECOND), node_id(C));
        let first_the_return = turn % 2 == 0;
        let mut returned = None;
        if first_the_return {
            returned = Some(c.admin(A, AdminCommand::Return { peer, deadline }));
            c.run_for(turn * MS / 4);
        }
        let resized = c.resize(A, 0, AFTER, 5 * SECOND);
        let returned = returned.unwrap_or_else(|| {
            c.run_for(turn * MS / 4);
            c.admin(A, AdminCommand::Return { peer, deadline })
        });
        assert_eq!(c.await_result(returned), Ok(()), "turn {turn}");
        // The resize may be refused because of the return. Repeat it in that case.
        if c.await_result(resized).is_ok() {
            both += 1;
        } else {
            assert_eq!(c.resize_and_wait(A, AFTER), Ok(()), "turn {turn}");
        }
        c.until_all_have(AFTER);
        c.must_write(A, 0, AFTER - 2, 2);
        c.conclude();
    }
    assert!(both > 0);
}

#[test]
fn a_resync_of_a_grown_volume_waits_for_the_stage_instead_of_going_in_place() {
    // The resync is for a different volume table, so it must use the stage and cannot go in place.
    let mut c = serving(
        9,
        Options {
            without_room: replicator::WithoutRoom::InPlace,
            ..Options::default()
        },
    );
    c.must_write(A, 0, 0, 40);
    c.until_caught_up(A);
    c.crash(C, POWER);
    assert_eq!(c.drop_node(A, C), Ok(()));
    assert_eq!(c.resize_and_wait(A, AFTER), Ok(()));
    super::resync::fill_the_journal(&mut c, A);
    c.nodes[C].io.stage_full = true;
    c.restart(C);
    let (deadline, peer) = (c.deadline(A, 60 * SECOND), node_id(C));
    let id = c.admin(A, AdminCommand::Return { peer, deadline });
    let full = |c: &Cluster| has_logged(c, C, "there is no space to stage the resync");
    assert!(c.run_until(10 * SECOND, full));
    let invalidated = |c: &Cluster| c.nodes[C].view.disk_state == DiskState::Inconsistent;
    assert!(!c.run_until(4 * SECOND, invalidated));
    assert_eq!(c.await_result(id), Ok(()));
    c.until_all_have(AFTER);
    c.must_demote(A);
    c.finish_on(C);
}

#[test]
fn a_rejected_request_for_room_is_repeated_in_the_next_epoch() {
    for seed in 0..5 {
        let mut c = with_epoch_rejected_by_c(seed, Options::default());
        let epoch = c.nodes[A].view.epoch;
        let id = c.add_volume(A, "v2", 100, 5 * SECOND);
        assert_eq!(c.await_result(id), Ok(()));
        assert!(c.nodes[A].view.epoch > epoch, "C did not follow before");
        c.conclude();
    }
}

#[test]
fn a_block_behind_an_uncommitted_shrink_is_not_repaired_with_zeroes() {
    let mut c = serving(5, Options::default());
    c.must_write(A, 0, 480, 40);
    c.until_caught_up(A);
    c.run_for(SECOND);
    let before = c.nodes[B].view.admitted;
    c.nodes[B].disks.stores[0].flip_bit(500, 20_000);
    // B and C have the record but are slow to acknowledge it, so it is not committed.
    for node in [B, C] {
        c.nodes[node].io.slow[JOURNAL] = 1000;
    }
    c.resize(A, 0, 400, 5 * SECOND);
    assert!(c.run_until(SECOND, |c| c.nodes[B].view.admitted > before));
    let repair = AdminCommand::Verify {
        repair: true,
        bytes_per_second: 0,
    };
    // The harness checks every write to B's store during the verification.
    c.admin(B, repair);
    c.run_for(50 * MS);
    assert_eq!(c.nodes[A].view.committed, before, "it is not committed yet");
    for node in [B, C] {
        c.nodes[node].io.slow[JOURNAL] = 1;
    }
    c.until_all_have(400);
    c.conclude();
}

#[test]
fn a_blank_node_does_not_replay_writes_beyond_the_end_of_a_shrunk_volume() {
    let mut c = serving(1, Options::default());
    c.must_write(A, 0, BEFORE - 3, 3);
    assert_eq!(c.resize_and_wait(A, 400), Ok(()));
    c.crash(C, POWER);
    c.options.volumes[0] = 400;
    c.wipe(C);
    c.restart(C);
    c.run_for(SECOND);
    assert_eq!(c.replace_node(A, C), Ok(()));
    c.until_resynced();
    c.conclude();
}

#[test]
fn a_shrink_waits_for_a_write_that_has_no_record_yet() {
    let mut c = at_rest(1, Options::default());
    // The write covers a part of a block behind the new end, and must read that block first.
    let first = 30 * UNITS_PER_BLOCK;
    let write = c.request(A, Kind::Write { owned: false }, 0, first..first + 1);
    let edge_read = c.pause_disk(A, |f| f.reads_from(STORE));
    let tail = c.nodes[A].view.admitted;
    let shrink = c.resize(A, 0, 20, 5 * SECOND);
    c.run_for(500 * MS);
    assert_eq!(c.nodes[A].view.admitted, tail);
    c.resume_disk(edge_read);
    assert_eq!(c.outcome(write, SECOND), Some(Outcome::Done));
    assert_eq!(c.await_result(shrink), Ok(()));
    c.conclude();
}
