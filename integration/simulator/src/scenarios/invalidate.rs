//! Nodes whose stores are inconsistent (C3, C4): a resync in place when the stage has no space, an
//! invalidated node, and a node created from a seed.

use replicator::WithoutRoom;
use replicator::io::{AdminCommand, AdminError, AdminResult, DiskError};
use replicator::types::{BLOCK_BYTES_U64, Seq};
use replicator::view::{Membership, ReplicationState};

use super::*;
use crate::model::disk::{ENOSPC, Fate};
use crate::model::disk_queue::{META, STORE, SUMS};
use crate::rng::Rng;

fn replace(c: &mut Cluster, node: usize, peer: usize) -> AdminResult {
    let (deadline, peer) = (c.deadline(node, 30 * SECOND), node_id(peer));
    c.command(node, AdminCommand::Replace { peer, deadline })
}

/// Returns a cluster in which C has just restarted past its peers' journals. Its stage is full, and
/// the policy allows a resync in place.
pub(super) fn without_room(seed: u64) -> Cluster {
    let options = Options {
        without_room: WithoutRoom::InPlace,
        ..Options::default()
    };
    let mut c = serving(seed, options);
    c.must_write(A, 0, 0, 8);
    c.must_write(A, 0, 100, 40);
    c.until_caught_up(A);
    c.run_for(SECOND);
    c.crash(C, POWER);
    for round in 0..40 {
        c.must_write(A, 0, 20 + round % 5 * 50, 150);
    }
    c.run_for(SECOND);
    c.nodes[C].io.stage_full = true;
    c.restart(C);
    c
}

pub(super) fn is_inconsistent(c: &Cluster, node: usize) -> bool {
    c.nodes[node].view.disk_state == DiskState::Inconsistent
}

#[test]
pub(super) fn a_resync_in_place_is_inconsistent_until_it_completes() {
    for seed in 0..4 {
        let mut c = without_room(seed);
        c.nodes[C].io.slow[STORE] = 50;
        assert!(c.run_until(10 * SECOND, |c| c.nodes[C].resync.in_place
            && is_inconsistent(c, C)));
        assert!(c.run_until(SECOND, |c| c.peer_disk(A, C) == DiskState::Inconsistent));
        assert!(c.nodes[C].view.health_reason.contains("Inconsistent"));
        assert_eq!(c.nodes[C].view.applied, Seq(0));
        let refused = c.promote(C, SECOND);
        assert!(matches!(refused, Err(AdminError::NoData(_))), "{refused:?}");
        let id = c.force(C, SECOND);
        assert!(matches!(
            c.answer(id, SECOND),
            Some(Err(AdminError::NoData(_)))
        ));
        c.nodes[C].forced = false;
        c.nodes[C].io.slow[STORE] = 1;
        c.until_follows(A, C);
        assert!(!c.nodes[C].resync.in_place);
        c.crash(A, POWER);
        c.finish_on(C);
    }
}

#[test]
fn a_blank_node_is_filled_without_a_stage_through_a_crash_at_any_time() {
    for step in in_shard(0..24) {
        let mut c = serving(step, Options::default());
        c.crash(C, POWER);
        c.wipe(C);
        for round in 0..40 {
            c.must_write(A, 0, 20 + round % 5 * 50, 150);
        }
        c.nodes[C].io.stage_full = true;
        c.nodes[C].io.slow[STORE] = 50;
        c.restart(C);
        c.run_for(SECOND);
        let (deadline, peer) = (c.deadline(A, 60 * SECOND), node_id(C));
        c.admin(A, AdminCommand::Replace { peer, deadline });
        assert!(c.run_until(10 * SECOND, |c| c.nodes[C].resync.in_place));
        if step == 0 {
            let refused = format!("{:?}", c.promote(C, SECOND));
            assert!(refused.contains("a resync is writing"), "{refused}");
        }
        c.run_for(step * SECOND / 100);
        c.crash(C, POWER);
        c.nodes[C].io.slow[STORE] = 1;
        c.restart(C);
        c.until_follows(A, C);
        c.until_membership(A, C, Membership::Full);
        c.must_write(A, 0, 0, 8);
        c.until_caught_up(A);
        c.crash(A, POWER);
        c.finish_on(C);
    }
}

#[test]
fn a_resync_in_place_keeps_a_journal_that_was_never_applied() {
    // C crashes after acknowledging the first record, before it learns that the record is
    // committed.
    let options = Options {
        without_room: WithoutRoom::InPlace,
        ..Options::default()
    };
    let mut c = Cluster::new(1, options);
    c.run_for(SECOND);
    c.begin_promote(A, 5 * SECOND);
    assert!(c.run_until(SECOND, |c| c.nodes[C].view.durable == Seq(1)));
    c.crash(C, KILL);
    assert!(c.run_until(SECOND, |c| c.nodes[A].view.serving));
    for round in 0..40 {
        c.must_write(A, 0, 20 + round % 5 * 50, 150);
    }
    c.nodes[C].io.stage_full = true;
    c.restart(C);
    assert!(c.run_until(10 * SECOND, |c| c.nodes[C].resync.in_place));
    c.crash(C, POWER);
    c.restart(C);
    c.until_follows(A, C);
    c.conclude();
}

#[test]
fn a_resync_in_place_survives_a_crash_at_any_time() {
    for tenths in in_shard(0..40) {
        let mut c = without_room(tenths);
        c.nodes[C].io.slow[STORE] = 3;
        assert!(c.run_until(10 * SECOND, |c| c.nodes[C].resync.in_place));
        c.run_for(tenths * 500 * US);
        c.crash(C, tenths % 2 == 0);
        let source = if tenths % 3 == 0 {
            c.must_demote(A);
            c.must_promote(B);
            B
        } else {
            A
        };
        c.must_write(source, 0, 30, 9);
        c.restart_and_catch_up(source, C);
        c.crash(source, POWER);
        c.finish_on(C);
    }
}

#[test]
fn blocks_opened_for_a_lost_record_get_their_checksums_back() {
    for seed in 0..4 {
        let mut c = without_room(seed);
        assert!(c.run_until(10 * SECOND, |c| c.nodes[C].resync.in_place));
        // Before C asks which groups changed, A admits a write to a group that is current on C. No
        // other node gets that record.
        c.crash(B, POWER);
        c.hold(C, A, CHANGED_ASK);
        c.until_intercepted();
        c.write(A, 0, 2, 3);
        c.run_for(5 * MS);
        c.hold(A, C, COMPARED);
        c.heal();
        c.until_intercepted();
        c.run_for(50 * MS);
        // C has now discarded the group's checksums in order to overwrite it. The record is lost
        // with A.
        c.crash(C, KILL);
        c.crash(A, POWER);
        c.heal();
        c.restart(B);
        c.restart(C);
        c.must_promote(B);
        c.until_follows(B, C);
        c.restart_and_catch_up(B, A);
        c.verify_all(B);
        c.must_demote(B);
        c.finish_on(C);
    }
}

#[test]
fn streamed_blocks_are_not_bad_after_a_gap_in_the_stream() {
    let mut halfway = 0;
    for seed in 0..16 {
        // The volume is too large for C to request all of it at once.
        let mut c = serving(
            seed,
            Options {
                without_room: WithoutRoom::InPlace,
                volumes: vec![6000, 64],
                ..Options::default()
            },
        );
        c.must_write(A, 0, 0, 8);
        c.until_caught_up(A);
        c.run_for(SECOND);
        c.crash(C, POWER);
        for round in 0..36 {
            c.must_write(A, 0, 20 + round * 150, 150);
        }
        c.run_for(SECOND);
        c.nodes[C].io.stage_full = true;
        c.nodes[C].io.slow[STORE] = 10;
        c.restart(C);
        assert!(c.run_until(10 * SECOND, |c| c.nodes[C].resync.in_place));
        c.run_for(seed * 5 * MS);
        // C's copy of this group is current, so the write reaches C through the record stream.
        c.must_write(A, 0, 5800, 40);
        let written = |c: &Cluster| c.nodes[C].disks.stores[0].block(5800).is_some();
        assert!(c.run_until(5 * SECOND, written));
        if !c.nodes[C].resync.in_place {
            continue;
        }
        halfway += 1;
        c.isolate(C);
        // Restore the first block to the zeroes that C had before. The stream then restarts past
        // this record.
        let trimmed = c.zero(A, 0, 5800, 1);
        assert_eq!(c.outcome(trimmed, SECOND), Some(Outcome::Done));
        super::resync::fill_the_journal(&mut c, A);
        c.heal();
        c.until_follows(A, C);
        c.verify_all(A);
        assert_eq!(c.nodes[C].view.integrity.bad_blocks, 0, "{seed}");
        c.must_demote(A);
        c.finish_on(C);
    }
    assert!(halfway > 2, "the resync ended too soon");
}

#[test]
fn records_acknowledged_right_after_a_resync_are_not_sent_again() {
    for seed in 0..3 {
        let mut c = without_room(seed);
        c.start_clients(3, 6, MS);
        assert!(c.run_until(10 * SECOND, |c| is_inconsistent(c, C)));
        assert!(c.run_until(SECOND, |c| c.peer_disk(A, C) == DiskState::Inconsistent));
        // C reports its new log, and immediately acknowledges the records that were in flight. A
        // receives both frames together, when those records are in its journal but no longer in
        // memory.
        c.nodes[C].io.slow[META] = 20;
        c.hold(C, A, REPORT);
        let whole = |c: &Cluster| has_logged(c, C, "resync: the stores are up to date");
        assert!(c.run_until(20 * SECOND, whole));
        c.run_for(20 * MS);
        c.stop_clients();
        c.run_for(SECOND);
        c.heal();
        c.until_follows(A, C);
        c.conclude();
    }
}

#[test]
fn an_inconsistent_node_still_votes() {
    let mut c = without_room(3);
    c.nodes[C].io.slow[STORE] = 300;
    assert!(c.run_until(10 * SECOND, |c| c.nodes[C].resync.in_place));
    c.crash(A, POWER);
    c.must_promote(B);
    c.nodes[C].io.slow[STORE] = 1;
    c.must_write(B, 0, 3, 2);
    c.until_follows(B, C);
    c.conclude();
}

#[test]
fn an_invalidated_node_rejoins_automatically_and_receives_only_differences() {
    for seed in 0..4 {
        let mut c = serving(seed, Options::default());
        c.must_write(A, 0, 0, 200);
        c.must_write(A, 1, 3, 20);
        c.until_caught_up(A);
        c.run_for(SECOND);
        let incarnation = c.incarnation(C);
        let before = c.sent(A, C);
        assert_eq!(c.invalidate(C, false), Ok(()));
        assert_ne!(c.incarnation(C), incarnation);
        assert!(is_inconsistent(&c, C));
        c.until_follows(A, C);
        let got = c.sent(A, C) - before;
        assert!(got < 20, "{got} blocks were sent, although few differ");
        assert!(c.invalidate(A, false).is_err(), "it is Primary");
        c.run_for(SECOND);
        c.crash(A, POWER);
        c.finish_on(C);
    }
}

#[test]
fn invalidate_is_refused_while_the_majority_needs_the_node() {
    // B lacks a write that only A and C have, so A must not release C.
    let mut c = serving(2, Options::default());
    c.until_caught_up(A);
    c.isolate(B);
    c.run_for(5 * SECOND);
    c.must_write(A, 0, 0, 8);
    let refused = c.invalidate(C, false);
    assert!(
        matches!(refused, Err(AdminError::NoQuorum(_))),
        "{refused:?}"
    );
    c.must_write(A, 0, 0, 8);
    c.conclude();
}

#[test]
fn invalidate_without_a_primary_needs_force() {
    let mut c = serving(5, Options::default());
    c.must_write(A, 0, 0, 50);
    c.until_caught_up(A);
    c.must_demote(A);
    c.run_for(SECOND);
    let refused = c.invalidate(C, false);
    assert!(matches!(refused, Err(AdminError::NoData(_))), "{refused:?}");
    c.nodes[C].resync.invalidating = true;
    assert_eq!(c.invalidate(C, true), Ok(()));
    c.must_promote(A);
    c.run_for(SECOND);
    assert_eq!(replace(&mut c, A, C), Ok(()));
    c.until_follows(A, C);
    c.conclude();
}

#[test]
fn an_invalidation_survives_a_crash_at_any_time() {
    for tenths in in_shard(0..30) {
        let mut c = serving(tenths, Options::default());
        c.must_write(A, 0, 0, 100);
        c.until_caught_up(A);
        let (deadline, insists) = (c.deadline(C, 10 * SECOND), false);
        c.nodes[C].io.slow[META] = 20;
        c.admin(C, AdminCommand::Invalidate { deadline, insists });
        c.run_for(tenths * 4 * MS);
        c.crash(C, POWER);
        c.must_write(A, 0, 50, 9);
        c.restart(C);
        // C becomes a member again without an operator, as the old incarnation or as the new one.
        c.until_follows(A, C);
        c.conclude();
    }
}

/// Returns a cluster in which C has just restarted with an unapplied record corrupt in its journal.
fn damaged(seed: u64) -> Cluster {
    let mut c = serving(seed, Options::default());
    c.must_write(A, 0, 0, 40);
    c.until_caught_up(A);
    c.run_for(SECOND);
    c.nodes[C].io.hung_until[STORE] = c.now + 9 * SECOND;
    c.must_write(A, 0, 3, 2);
    c.run_for(WRITE_BACK);
    c.crash(C, POWER);
    c.nodes[C].io.hung_until[STORE] = 0;
    let newest = c.nodes[C].disks.journal.written().map(|(b, _)| b).max();
    c.corrupt_journal(C, newest.expect("records") * BLOCK_BYTES_U64);
    c.restart(C);
    c
}

#[test]
fn a_damaged_node_is_invalidated_and_rejoins() {
    for seed in 0..8 {
        // An isolated node cannot check that the others have its data, so the operator must insist.
        let alone = seed % 2 == 0;
        let mut c = damaged(seed);
        if alone {
            c.isolate(C);
            c.run_for(SECOND);
            let refused = c.invalidate(C, false);
            assert!(matches!(refused, Err(AdminError::NoData(_))), "{refused:?}");
        } else {
            c.run_for(seed * 3 * MS);
        }
        let incarnation = c.incarnation(C);
        let invalidated = c.invalidate(C, alone);
        if alone {
            assert_eq!(invalidated, Ok(()));
            assert_ne!(c.incarnation(C), incarnation);
            c.must_write(A, 0, 9, 2);
            c.heal();
            c.run_for(SECOND);
            assert_eq!(replace(&mut c, A, C), Ok(()));
        }
        c.until_follows(A, C);
        assert!(has_logged(&c, C, "damaged or missing"), "seed {seed}");
        c.conclude();
    }
}

#[test]
fn a_node_that_missed_the_reply_to_invalidate_keeps_its_data_and_rejoins() {
    for patience in [100 * MS, 10 * SECOND] {
        let mut c = serving(6, Options::default());
        c.must_write(A, 0, 0, 100);
        c.until_caught_up(A);
        let incarnation = c.incarnation(C);
        // The reply arrives after the deadline, or is lost with the connection.
        c.hold(A, C, RENEWED);
        let deadline = c.deadline(C, patience);
        let insists = false;
        let id = c.admin(C, AdminCommand::Invalidate { deadline, insists });
        c.until_intercepted();
        if patience < SECOND {
            c.run_for(200 * MS);
            c.heal();
        } else {
            c.reset(A, C);
        }
        let missed = c.answer(id, SECOND);
        assert!(
            matches!(&missed, Some(Err(AdminError::Failed(why))) if why.text.contains("still has its data")),
            "{missed:?}"
        );
        c.heal();
        c.until_follows(A, C);
        assert_eq!(c.incarnation(C), incarnation);
        // The second attempt gets its reply.
        assert_eq!(c.invalidate(C, false), Ok(()));
        c.until_follows(A, C);
        assert_ne!(c.incarnation(C), incarnation);
        c.conclude();
    }
}

#[test]
fn a_repeated_invalidate_does_not_restart_the_resync() {
    let mut c = serving(8, Options::default());
    c.must_write(A, 0, 0, 250);
    c.until_caught_up(A);
    c.nodes[C].io.slow[SUMS] = 300;
    assert_eq!(c.invalidate(C, false), Ok(()));
    let incarnation = c.incarnation(C);
    let comes = |c: &Cluster| c.peer_view(C, A).sync.is_some_and(|s| s.total_bytes > 0);
    assert!(c.run_until(10 * SECOND, comes));
    assert_eq!(c.invalidate(C, false), Ok(()));
    assert_eq!(c.incarnation(C), incarnation);
    c.until_follows(A, C);
    c.conclude();
}

#[test]
fn an_invalidated_node_is_admitted_once_the_quorum_returns() {
    let mut c = serving(7, Options::default());
    c.must_write(A, 0, 0, 100);
    c.until_caught_up(A);
    assert_eq!(c.invalidate(C, false), Ok(()));
    // Wait longer than the time-out of any membership change.
    c.isolate(B);
    c.run_for(60 * SECOND);
    c.heal();
    c.until_follows(A, C);
    c.conclude();
}

#[test]
fn a_seeded_node_receives_only_differences() {
    for seed in 0..4 {
        let mut c = serving(seed, Options::default());
        if seed % 2 == 1 {
            // Shrink the volume and grow it back. The seed has the current sizes, but the volume
            // table has a history.
            for blocks in [500, 600] {
                let id = c.resize(A, 0, blocks, 5 * SECOND);
                assert_eq!(c.await_result(id), Ok(()));
            }
        }
        c.must_write(A, 0, 0, 250);
        c.must_write(A, 0, 100, 30);
        let zeroed = c.zero(A, 0, 40, 16);
        assert_eq!(c.outcome(zeroed, SECOND), Some(Outcome::Done));
        c.until_caught_up(A);
        c.run_for(SECOND);
        c.crash(C, POWER);
        c.wipe_and_seed(C, &mut Rng::stream(seed, "seed"));
        c.must_write(A, 0, 10, 20);
        let before = c.sent(A, C);
        c.restart(C);
        c.run_for(SECOND);
        assert!(is_inconsistent(&c, C));
        assert_eq!(replace(&mut c, A, C), Ok(()));
        c.until_follows(A, C);
        let got = c.sent(A, C) - before;
        assert!(got < 100, "{got} blocks come, of 250");
        c.crash(A, POWER);
        c.finish_on(C);
    }
}

#[test]
fn a_current_seed_with_slow_stores_catches_up_with_new_writes() {
    for step in in_shard(0..30) {
        let options = Options {
            // The second volume needs several `ChangedAsk` requests.
            volumes: vec![2400, 30_000],
            ..Options::default()
        };
        let mut c = serving(step, options);
        c.must_write(A, 0, 0, 100);
        for question in 0..4 {
            c.must_write(A, 1, question * 7168, 20);
        }
        c.until_caught_up(A);
        c.run_for(SECOND);
        c.crash(C, POWER);
        c.wipe_and_seed(C, &mut Rng::stream(step, "seed"));
        c.restart(C);
        c.run_for(SECOND);
        let deadline = c.deadline(A, 30 * SECOND);
        let peer = node_id(C);
        c.admin(A, AdminCommand::Replace { peer, deadline });
        assert!(c.run_until(SECOND, |c| c.peer_view(A, C).replication
            == ReplicationState::SyncSource));
        c.run_for(step * MS);
        // Write more than the send window holds.
        c.nodes[C].io.slow[STORE] = 20;
        for at in 0..20 {
            c.must_write(A, 0, at * 100, 100);
        }
        c.until_follows(A, C);
    }
}

#[test]
fn a_node_rolled_back_to_its_seed_resyncs_again() {
    // C is a member, but its restored disks belong to no resource. The first frames from the
    // Primary must give it the resource's identity.
    let mut c = serving(3, Options::default());
    c.must_write(A, 0, 0, 250);
    c.crash(C, POWER);
    c.wipe_and_seed(C, &mut Rng::stream(3, "seed"));
    let snapshot = c.snapshot(C);
    c.restart(C);
    c.run_for(SECOND);
    assert_eq!(replace(&mut c, A, C), Ok(()));
    c.until_follows(A, C);
    c.must_write(A, 0, 10, 20);
    c.crash(C, POWER);
    c.roll_back(C, snapshot);
    c.nodes[C].resync.in_place = true;
    c.restart(C);
    c.until_follows(A, C);
    c.nodes[C].damage.severe = false;
    c.crash(A, POWER);
    c.finish_on(C);
}

#[test]
fn a_node_rolled_back_to_its_seed_does_not_count_until_it_has_resynced() {
    // B lacks a write that C had acknowledged. Either the Primary remembers the acknowledgement and
    // starts C's resync, or it has restarted and forgotten it.
    for remembered in [true, false] {
        let mut c = serving(5, Options::default());
        c.must_write(A, 0, 0, 250);
        c.crash(C, POWER);
        c.wipe_and_seed(C, &mut Rng::stream(5, "seed"));
        let snapshot = c.snapshot(C);
        c.restart(C);
        c.run_for(SECOND);
        assert_eq!(replace(&mut c, A, C), Ok(()));
        c.until_follows(A, C);
        c.crash(B, POWER);
        c.must_write(A, 0, 10, 20);
        c.crash(C, POWER);
        c.roll_back(C, snapshot);
        c.nodes[C].resync.in_place = true;
        c.nodes[C].io.slow[STORE] = 1000;
        if !remembered {
            c.crash(A, KILL);
            c.restart(A);
        }
        c.restart(C);
        let told = |c: &Cluster| c.peer_view(C, A).sync.is_some_and(|s| s.total_bytes > 0);
        let noticed = |c: &Cluster| has_logged(c, C, "this node was rolled back");
        assert!(c.run_until(10 * SECOND, |c| noticed(c) && (told(c) || !remembered)));
        c.run_for(100 * MS);
        c.crash(C, KILL);
        c.crash(A, POWER);
        c.restart(B);
        c.restart(C);
        let refused = c.promote(B, 10 * SECOND);
        assert!(is_no_quorum(&refused), "{refused:?}");
        c.restart(A);
        c.finish_on(A);
    }
}

#[test]
fn the_first_promotion_is_refused_with_a_seeded_node() {
    let mut c = Cluster::new(1, Options::default());
    c.crash(B, KILL);
    c.wipe_and_seed(B, &mut Rng::stream(1, "seed"));
    c.restart(B);
    c.run_for(SECOND);
    for node in [A, B] {
        let refused = c.promote(node, 2 * SECOND);
        assert!(matches!(refused, Err(AdminError::NoData(_))), "{refused:?}");
    }
}

#[test]
fn a_resync_in_place_waits_for_space_in_the_store() {
    let mut c = without_room(7);
    assert!(c.run_until(10 * SECOND, |c| c.nodes[C].resync.in_place));
    c.nodes[C].io.next_fate[STORE] = Some(Fate::Fails(DiskError::Os(ENOSPC)));
    assert!(c.run_until(10 * SECOND, |c| has_logged(c, C, "a store has no space")));
    c.until_follows(A, C);
    assert!(
        c.nodes[C]
            .disks
            .stage
            .written()
            .all(|(_, b)| b.iter().all(|&byte| byte == 0))
    );
    c.conclude();
}

#[test]
fn a_node_invalidated_during_its_return_can_be_replaced() {
    let mut c = serving(14, Options::default());
    c.must_write(A, 0, 3, 2);
    c.until_caught_up(A);
    let (deadline, peer) = (c.deadline(A, 5 * SECOND), node_id(C));
    assert_eq!(c.command(A, AdminCommand::Drop { peer, deadline }), Ok(()));
    c.must_write(A, 0, 9, 2);
    // C is rejoining. While its last acknowledgement is in flight, C is invalidated without asking
    // the Primary.
    c.hold(C, A, ACK);
    let (deadline, peer) = (c.deadline(A, 5 * SECOND), node_id(C));
    let id = c.admin(A, AdminCommand::Return { peer, deadline });
    c.until_intercepted();
    assert_eq!(c.invalidate(C, true), Ok(()));
    // A receives the acknowledgement before it notices that the connection has closed.
    c.run_for(10 * MS);
    c.heal();
    assert!(c.answer(id, 10 * SECOND).is_some());
    assert!(
        has_logged(&c, A, "now counts towards"),
        "the old incarnation was admitted"
    );
    assert_eq!(replace(&mut c, A, C), Ok(()));
    c.until_caught_up(A);
    c.conclude();
}

#[test]
fn invalidation_distrusts_checksums_of_writes_that_a_power_cut_may_have_lost() {
    // The checksum table has the last applied write, but the power cut removes it from the store.
    // Invalidation then discards the log that could have replayed it.
    let mut cut = 0;
    for tenths in 0..40 {
        let mut c = serving(tenths, Options::default());
        c.must_write(A, 0, 0, 60);
        c.until_caught_up(A);
        c.run_for(SECOND);
        c.must_write(A, 0, 10, 20);
        // Make the store's flush slower than that of the checksums.
        (c.nodes[C].io.slow[STORE], c.nodes[C].io.slow[SUMS]) = (20, 1);
        let before = c.nodes[C].view.applied;
        assert!(c.run_until(2 * WRITE_BACK, |c| !c.is_flushed(C)));
        c.run_for(tenths * MS);
        cut += usize::from(c.nodes[C].view.applied == before);
        c.crash(C, POWER);
        (c.nodes[C].io.slow[STORE], c.nodes[C].io.slow[SUMS]) = (1, 1);
        c.restart(C);
        assert!(c.run_until(5 * SECOND, |c| c.nodes[C].view.primary.is_some()));
        assert_eq!(c.invalidate(C, false), Ok(()));
        c.until_follows(A, C);
        assert!((0..60).all(|block| !c.is_bad(C, 0, block)), "{tenths}");
        c.conclude();
    }
    assert!(cut > 0);
}

#[test]
fn a_large_volume_is_resynced_over_several_turns() {
    let options = Options {
        volumes: vec![200_000, 64],
        ..Options::default()
    };
    let mut c = serving(1, options);
    c.must_write(A, 0, 199_000, 200);
    c.until_caught_up(A);
    assert_eq!(c.invalidate(C, false), Ok(()));
    c.until_follows(A, C);
    c.must_write(A, 0, 70_000, 9);
    c.conclude();
}

#[test]
fn a_second_invalidation_makes_a_third_incarnation_that_survives_a_restart() {
    for seed in 0..4 {
        let mut c = at_rest(seed, Options::default());
        let mut incarnations = vec![c.incarnation(C)];
        for round in 1..=2 {
            assert_eq!(c.invalidate(C, false), Ok(()));
            let incarnation = c.incarnation(C);
            assert!(!incarnations.contains(&incarnation), "round {round}");
            incarnations.push(incarnation);
            // The journal's label still names the first incarnation, and the ring holds batches
            // of the earlier ones. Recovery must accept the label and ignore the batches.
            if seed % 2 == 1 {
                c.crash(C, POWER);
                c.restart(C);
            }
            c.must_write(A, 0, 20 * round, 30);
            c.assert_same_data(A, C);
            c.until_membership(A, C, Membership::Full);
            assert_eq!(c.resyncs, round);
            c.must_write(A, 0, 100, 5);
        }
        c.finish_after_restart(A, C);
    }
}
