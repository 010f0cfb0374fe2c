//! Forced promotion (D2). The node serves its own data in a forked history, and no record of that
//! history reaches the other nodes.

use replicator::types::BLOCK_BYTES_U64;
use replicator::view::{ConnectionState, Health};

use super::resync::fill_the_journal;
use super::*;
use crate::model::disk_queue::{STAGE, STORE};

/// Forces the promotion of `node` and waits for the result.
pub(super) fn force_and_wait(c: &mut Cluster, node: usize) -> AdminResult {
    let id = c.force(node, 8 * SECOND);
    c.answer(id, 20 * SECOND).expect("an answer")
}

/// Returns a cluster in which A was promoted by force after B and C lost power.
pub(super) fn forced_alone(seed: u64) -> Cluster {
    let mut c = serving(seed, of_nodes(3));
    c.must_write(A, 0, 3, 2);
    c.crash(B, POWER);
    c.crash(C, POWER);
    c.run_for(4 * SECOND);
    assert!(is_no_quorum(&c.promote(A, SECOND)));
    assert_eq!(force_and_wait(&mut c, A), Ok(()));
    c
}

pub(super) fn until_stand_alone(c: &mut Cluster, node: usize, peer: usize) {
    let apart = |c: &Cluster| c.peer_view(node, peer).connection == ConnectionState::StandAlone;
    assert!(c.run_until(5 * SECOND, apart), "{node} {peer}");
}

#[test]
fn a_forced_node_and_the_old_majority_serve_separately() {
    for seed in in_shard(0..60) {
        let mut c = forced_alone(seed);
        assert!(has_logged(&c, A, "continues alone"));
        c.must_write(A, 0, 4, 2);
        let alone = c.log_ends(A);
        // B and C return. They are a majority of the old history, and receive nothing from the new
        // one.
        c.restart(B);
        c.restart(C);
        c.must_promote(B);
        c.must_write(B, 0, 5, 2);
        for (node, peer) in [(A, B), (A, C), (B, A), (C, A)] {
            until_stand_alone(&mut c, node, peer);
            c.run_for(300 * MS);
            let view = &c.nodes[node].view;
            assert_eq!(view.health, Health::Degraded, "{seed}");
            assert!(view.health_reason.contains("another history"), "{seed}");
        }
        c.must_write(A, 0, 6, 2);
        assert!(c.log_ends(A) > alone);
        // After `connect`, the nodes detect the fork again and stay apart.
        c.connect(A, B);
        c.run_for(3 * SECOND);
        assert!(!c.is_connected(A, B) && !c.is_connected(B, A));
        c.conclude();
    }
}

#[test]
fn nodes_of_the_old_history_are_not_advised_to_promote() {
    let mut c = forced_alone(5);
    c.restart(B);
    c.restart(C);
    for node in [B, C] {
        until_stand_alone(&mut c, node, A);
    }
    for _ in 0..40 {
        c.run_for(100 * MS);
        assert!([B, C].iter().all(|n| !diagnosis_of(&c, *n).lacks_primary));
    }
    c.conclude();
}

#[test]
fn a_node_of_the_old_history_can_join_only_after_invalidation() {
    let mut c = forced_alone(3);
    c.restart(B);
    for (node, peer) in [(A, B), (B, A)] {
        until_stand_alone(&mut c, node, peer);
    }
    let (deadline, peer) = (c.deadline(A, SECOND), node_id(B));
    let refused = c.command(A, AdminCommand::Replace { peer, deadline });
    c.run_for(2 * SECOND);
    assert!(
        matches!(&refused, Err(AdminError::Failed(why)) if why.text.contains("another history")),
        "{refused:?}"
    );
    assert!(!c.is_connected(A, B), "it has its data still");
    c.nodes[B].resync.invalidating = true;
    let (deadline, insists) = (c.deadline(B, SECOND), true);
    let invalidated = c.command(B, AdminCommand::Invalidate { deadline, insists });
    assert_eq!(invalidated, Ok(()));
    assert!(c.run_until(5 * SECOND, |c| c.is_connected(A, B)));
}

/// Returns five nodes with two histories. A was promoted by force while all others were down, and
/// B, C and D then continued the old history with B as Primary. E is wiped and still down. `before`
/// runs ahead of the fork.
pub(super) fn two_histories(seed: u64, before: impl FnOnce(&mut Cluster)) -> Cluster {
    let mut c = serving(seed, of_nodes(5));
    c.must_write(A, 0, 3, 2);
    before(&mut c);
    for node in [B, C, D, E] {
        c.crash(node, POWER);
    }
    c.run_for(4 * SECOND);
    assert_eq!(force_and_wait(&mut c, A), Ok(()));
    for node in [B, C, D] {
        c.restart(node);
    }
    c.must_promote(B);
    c.wipe(E);
    c
}

/// Starts E so that it meets `first` before it meets `others`.
fn start_e_meeting_first(c: &mut Cluster, first: usize, others: &[usize]) {
    for &other in others {
        c.cut_both(other, E);
    }
    c.restart(E);
    assert!(c.run_until(10 * SECOND, |c| c.is_connected(E, first)));
    c.run_for(SECOND);
    c.heal();
    for &other in others {
        assert!(c.run_until(10 * SECOND, |c| c.is_connected(E, other)));
    }
    c.run_for(2 * SECOND);
}

#[test]
fn a_blank_node_does_not_carry_a_fence_into_the_forked_history() {
    let mut c = two_histories(4, |_| ());
    // B can fence A in the old history, once `disconnect` has cleared B's record of A's fork.
    c.disconnect(B, A);
    assert_eq!(c.fence(B, A, 5 * SECOND), Ok(()));
    start_e_meeting_first(&mut c, B, &[A]);
    c.must_write(A, 0, 6, 2);
    c.conclude();
}

#[test]
fn a_blank_node_does_not_carry_an_unfence_out_of_the_forked_history() {
    // A's forced promotion clears D's fence mark in the new history only. B and C keep the mark,
    // even after E has met A and then joins them.
    let mut c = two_histories(5, |c| assert_eq!(c.fence(A, D, 5 * SECOND), Ok(())));
    start_e_meeting_first(&mut c, A, &[B, C, D]);
    let (deadline, peer) = (c.deadline(B, 5 * SECOND), node_id(E));
    let replace = AdminCommand::Replace { peer, deadline };
    assert_eq!(c.command(B, replace), Ok(()));
    c.until_follows(B, E);
    c.run_for(2 * SECOND);
    assert!(c.peer_view(B, D).fenced && c.peer_view(C, D).fenced);
    assert!(c.nodes[D].view.fenced && c.peer_view(E, D).fenced);
    c.conclude();
}

/// Returns the cluster of `two_histories` with E in a slow resync from B. E has no log yet.
fn e_joining_slowly(seed: u64) -> Cluster {
    let mut c = two_histories(seed, |_| ());
    fill_the_journal(&mut c, B);
    c.cut_both(A, E);
    c.restart(E);
    assert!(c.run_until(10 * SECOND, |c| c.is_connected(E, B)));
    c.run_for(SECOND);
    slow_down(&mut c, 300);
    let (deadline, peer) = (c.deadline(B, 30 * SECOND), node_id(E));
    c.admin(B, AdminCommand::Replace { peer, deadline });
    assert!(c.run_until(10 * SECOND, |c| has_logged(c, E, "needs a resync")));
    c
}

fn slow_down(c: &mut Cluster, times: u64) {
    c.nodes[E].io.slow[STORE] = times;
    c.nodes[E].io.slow[STAGE] = times;
}

#[test]
fn a_node_that_joins_one_history_does_not_follow_the_other() {
    for tenths in 0..10 {
        let mut c = e_joining_slowly(tenths);
        c.run_for(tenths * 20 * MS);
        c.heal();
        c.run_for(3 * SECOND);
        assert!(!c.is_connected(A, E), "{tenths}");
        slow_down(&mut c, 1);
        c.until_follows(B, E);
        c.must_write(A, 0, 6, 2);
        c.conclude();
    }
}

#[test]
fn a_node_that_was_joining_a_lost_history_can_be_invalidated() {
    let mut c = e_joining_slowly(7);
    for node in [B, C, D] {
        c.crash(node, POWER);
    }
    slow_down(&mut c, 1);
    c.heal();
    until_stand_alone(&mut c, A, E);
    c.nodes[E].resync.invalidating = true;
    let (deadline, insists) = (c.deadline(E, SECOND), true);
    let invalidated = c.command(E, AdminCommand::Invalidate { deadline, insists });
    assert_eq!(invalidated, Ok(()));
    assert!(c.run_until(5 * SECOND, |c| c.is_connected(A, E)));
}

#[test]
fn a_forced_promotion_survives_restarts() {
    let mut c = serving(2, of_nodes(3));
    c.must_write(A, 0, 3, 2);
    c.isolate(B);
    c.run_for(4 * SECOND);
    assert_eq!(force_and_wait(&mut c, B), Ok(()));
    c.must_write(B, 0, 4, 2);
    c.heal();
    c.must_demote(B);
    c.run_for(2 * SECOND);
    assert!(is_other_primary(&c.promote(B, SECOND)));
    c.must_demote(A);
    for power in [POWER, KILL] {
        c.crash(B, power);
        c.restart(B);
        c.run_for(2 * SECOND);
        assert!(!c.is_connected(A, B));
        // B is the only voter of its history, so an ordinary promotion succeeds.
        c.must_promote(B);
        c.must_write(B, 0, 5, 2);
    }
    c.conclude();
}

#[test]
fn uncommitted_records_join_the_new_history_and_are_reported() {
    let mut c = serving(3, of_nodes(3));
    c.must_write(A, 0, 3, 2);
    c.isolate(A);
    let id = c.write(A, 0, 7, 2);
    c.run_for(4 * SECOND);
    assert_eq!(c.clients.outcomes.get(&id), None);
    let (durable, committed) = c.log_ends(A);
    assert!(durable > committed);
    assert_eq!(force_and_wait(&mut c, A), Ok(()));
    assert_eq!(c.clients.outcomes.get(&id), Some(&Outcome::Dropped));
    assert!(has_logged(&c, A, "may not have been committed"));
    assert!(c.log_ends(A).1 > durable);
    c.must_promote(B);
    c.must_write(B, 0, 8, 2);
    c.heal();
    c.conclude();
}

#[test]
fn a_crash_during_a_forced_promotion_leaves_exactly_one_history() {
    let (mut alone, mut runs) = (0, 0);
    for seed in in_shard(0..60) {
        runs += 1;
        let mut c = serving(seed, of_nodes(3));
        c.start_clients(1, 3, 2 * MS);
        c.run_for(100 * MS);
        let node = usize::try_from(seed % 3).expect("small");
        c.isolate(node);
        // With a short wait, the node's own term or the lease that it supports is still running.
        c.run_for(seed % 7 * 700 * MS);
        c.force(node, 4 * SECOND);
        c.run_until(3 * SECOND, |c| has_logged(c, node, "continues alone"));
        c.run_for(seed * 40 * US);
        c.crash(node, POWER);
        c.restart(node);
        alone += u64::from(c.is_forked(node));
        c.heal();
        c.run_for(SECOND);
        c.conclude();
    }
    assert!(
        (runs / 10..runs * 9 / 10).contains(&alone),
        "{alone} of {runs}"
    );
}

#[test]
fn a_node_with_a_damaged_journal_can_be_forced() {
    let mut c = serving(5, of_nodes(3));
    // Hang the store, so that the superblock lists acknowledged records that are not applied.
    c.nodes[A].io.hung_until[STORE] = c.now + 9 * SECOND;
    c.must_write(A, 0, 3, 2);
    c.run_for(SECOND);
    c.crash(A, POWER);
    c.nodes[A].io.hung_until[STORE] = 0;
    c.crash(C, POWER);
    let newest = c.nodes[A].disks.journal.written().map(|(b, _)| b).max();
    c.corrupt_journal(A, newest.expect("records") * BLOCK_BYTES_U64);
    c.restart(A);
    c.isolate(A);
    c.run_for(SECOND);
    let id = c.begin_promote(A, SECOND);
    assert!(c.answer(id, 5 * SECOND).expect("an answer").is_err());
    assert!(has_logged(&c, A, "damaged or missing"));
    assert_eq!(force_and_wait(&mut c, A), Ok(()));
    assert!(has_logged(&c, A, "are lost"));
    assert_eq!(c.nodes[A].view.health, Health::Degraded);
    c.must_write(A, 0, 4, 2);
}

#[test]
fn force_is_refused_beside_a_primary_and_on_nodes_without_data() {
    // The node is connected to a Primary.
    let mut c = serving(6, of_nodes(3));
    assert!(is_other_primary(&force_and_wait(&mut c, B)));
    assert_eq!(force_and_wait(&mut c, A), Ok(()));
    assert!(!c.is_forked(A) && !c.is_forked(B));
    c.must_write(A, 0, 3, 2);
    c.conclude();
    // The node is blank.
    let mut c = Cluster::new(6, of_nodes(3));
    c.run_for(SECOND);
    assert!(matches!(
        force_and_wait(&mut c, A),
        Err(AdminError::NoData(_))
    ));
    // The node is a witness.
    let mut c = serving(
        6,
        Options {
            witnesses: 1,
            ..of_nodes(2)
        },
    );
    assert!(matches!(
        force_and_wait(&mut c, C),
        Err(AdminError::Failed(_))
    ));
    c.conclude();
}

#[test]
fn a_forced_node_can_be_forced_again() {
    let mut c = serving(7, of_nodes(3));
    c.must_write(A, 0, 3, 2);
    c.isolate(C);
    c.run_for(4 * SECOND);
    for block in 4..8 {
        c.crash(C, POWER);
        c.restart(C);
        assert_eq!(force_and_wait(&mut c, C), Ok(()));
        c.must_write(C, 0, block, 2);
    }
    c.heal();
    c.conclude();
}

#[test]
fn two_forced_nodes_stay_apart() {
    let mut c = serving(8, of_nodes(3));
    c.must_write(A, 0, 3, 2);
    c.isolate(A);
    c.isolate(B);
    c.run_for(4 * SECOND);
    let ids = [A, B].map(|n| c.force(n, 8 * SECOND));
    for id in ids {
        assert_eq!(c.answer(id, 10 * SECOND), Some(Ok(())));
    }
    c.must_write(A, 0, 4, 2);
    c.must_write(B, 0, 5, 2);
    c.heal();
    c.run_for(4 * SECOND);
    assert!(!c.is_connected(A, B) && !c.is_connected(B, A) && !c.is_connected(C, A));
    c.conclude();
}

#[test]
fn nodes_of_the_old_history_are_outdated_and_cannot_fence_the_forced_node() {
    let mut c = forced_alone(5);
    c.must_write(A, 0, 4, 2);
    c.restart(B);
    c.restart(C);
    for node in [B, C, B] {
        until_stand_alone(&mut c, node, A);
        c.run_for(300 * MS);
        // Outdated keeps a cluster manager from starting the service a second time.
        assert_eq!(c.nodes[node].view.disk_state, DiskState::Outdated);
        let (deadline, peer) = (c.deadline(node, 5 * SECOND), node_id(A));
        let fence = c.command(node, AdminCommand::Fence { peer, deadline });
        assert!(
            matches!(&fence, Err(AdminError::Failed(why)) if why.text.contains("another history")),
            "{fence:?}"
        );
        // The state is not durable, so the node must detect the fork again after each restart.
        c.crash(node, KILL);
        c.restart(node);
    }
    c.run_for(2 * SECOND);
    assert_eq!(c.nodes[A].view.disk_state, DiskState::UpToDate);
    // The forced node itself stays UpToDate, even after a restart.
    c.crash(A, POWER);
    c.restart(A);
    c.run_for(2 * SECOND);
    assert_eq!(c.nodes[A].view.disk_state, DiskState::UpToDate);
    c.must_promote(A);
    // An operator can still promote a node of the old history. After that, its nodes no longer
    // report Outdated.
    c.must_promote(B);
    c.must_write(B, 0, 9, 2);
    c.run_for(SECOND);
    c.crash(B, POWER);
    let cut_off = |c: &Cluster| c.nodes[C].view.disk_state == DiskState::Consistent;
    assert!(c.run_until(10 * SECOND, cut_off));
    c.restart(B);
    let fit = |c: &Cluster| c.nodes[C].view.disk_state == DiskState::UpToDate;
    assert!(c.run_until(2 * SECOND, fit));
    c.conclude();
}

#[test]
fn a_second_forced_promotion_first_applies_the_records_of_the_original_history() {
    let superblock = |c: &Cluster| c.nodes[C].disks.meta.superblock().expect("it is intact");
    for seed in 0..3 {
        let mut c = at_rest(seed, Options::default());
        let original = superblock(&c).history;
        c.nodes[C].io.hung_until[STORE] = c.now + 2600 * MS;
        c.must_write(A, 0, 50, 4);
        c.until_caught_up(A);
        c.crash(A, KILL);
        c.crash(B, KILL);
        c.run_for(10 * MS);
        assert_eq!(force_and_wait(&mut c, C), Ok(()));
        let first = superblock(&c).history;
        c.must_write(C, 0, 52, 4);
        c.must_demote(C);

        // Recovery reads batches of two histories at most, and a third would follow now.
        let second = c.force(C, 8 * SECOND);
        assert_eq!(c.answer(second, 500 * MS), None);
        assert_eq!(superblock(&c).history, first);
        assert_eq!(c.answer(second, 5 * SECOND), Some(Ok(())));
        let forked = superblock(&c);
        assert!(![original, first].contains(&forked.history));
        assert_eq!(forked.fork.map(|fork| fork.parent), Some(first));

        c.must_write(C, 0, 54, 4);
        c.crash(C, POWER);
        c.restart(C);
        c.must_promote(C);
        assert!(!has_logged(&c, C, "damaged"));
        c.read_all(C);
        c.conclude();
    }
}

#[test]
fn a_node_that_changes_history_keeps_no_block_of_the_old_one() {
    let mut c = forced_alone(4);
    c.restart(B);
    c.restart(C);
    c.must_promote(B);
    // The forced history never writes these blocks, and C has valid checksums for them.
    c.must_write(B, 0, 320, 16);
    c.run_for(WRITE_BACK);
    let has_old_data = |c: &Cluster| {
        let block = c.nodes[C].disks.stores[0].block(320);
        block.is_some_and(|block| !block.is_zero())
    };
    assert!(has_old_data(&c));
    c.crash(B, POWER);
    // The checkers cannot follow a node from one history into another.
    c.stop_checking();
    c.run_for(4 * SECOND);
    assert_eq!(c.invalidate(C, true), Ok(()));
    assert!(c.run_until(5 * SECOND, |c| c.is_connected(A, C)));
    c.run_for(SECOND);
    assert_eq!(c.replace_node(A, C), Ok(()));
    c.until_follows(A, C);
    assert!(!has_old_data(&c));
}
