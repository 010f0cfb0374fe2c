//! Fencing (F1) of dead, frozen, isolated and busy nodes, and the cases in which a fence must be
//! refused. Data nodes are numbered before witnesses.

use super::*;
use crate::model::disk_queue::{META, STORE};

impl Cluster {
    fn fail_over(&mut self, node: usize) -> AdminResult {
        let deadline = self.deadline(node, 8 * SECOND);
        self.command(node, AdminCommand::Failover { deadline })
    }

    fn shows_fenced(&self, node: usize, peer: usize) -> bool {
        if node == peer {
            return self.nodes[node].view.fenced;
        }
        self.peer_view(node, peer).fenced
    }
}

fn two_and_a_witness() -> Options {
    Options {
        nodes: 2,
        witnesses: 1,
        drop_after_ms: 1500,
        ..Options::default()
    }
}

fn is_fenced(result: &AdminResult) -> bool {
    matches!(result, Err(AdminError::NoQuorum(why)) if why.text.contains("is fenced"))
}

#[test]
fn a_dead_primary_is_fenced_within_its_lease_and_stays_fenced_after_a_restart() {
    for power in [POWER, KILL] {
        let mut c = serving(1, of_nodes(3));
        c.must_write(A, 0, 3, 2);
        c.crash(A, power);
        let begun = c.now;
        assert_eq!(c.fence(B, A, 8 * SECOND), Ok(()));
        assert!(c.now - begun < LEASE + 500 * MS, "{}", c.now - begun);
        c.must_promote(B);
        c.must_write(B, 0, 9, 1);
        // A catches up completely, but cannot be promoted while it is fenced, even when B is lost.
        c.restart_and_catch_up(B, A);
        assert!(c.shows_fenced(A, A) && c.shows_fenced(C, A));
        c.crash(B, power);
        let refused = c.promote(A, 4 * SECOND);
        assert!(is_fenced(&refused), "{refused:?}");
        assert_eq!(c.unfence(C, A), Ok(()));
        c.finish_on(A);
    }
}

#[test]
fn a_frozen_primary_is_fenced_and_answers_nothing_when_it_thaws() {
    let mut c = serving(2, of_nodes(3));
    c.must_write(A, 0, 3, 2);
    let read = c.read(A, 0, 3, 2);
    let write = c.write(A, 0, 5, 1);
    c.freeze(A, 5 * SECOND);
    let begun = c.now;
    assert_eq!(c.fence(C, A, 8 * SECOND), Ok(()));
    assert!(c.now - begun < LEASE + 500 * MS, "{}", c.now - begun);
    c.run_for(6 * SECOND);
    for id in [read, write] {
        assert_ne!(c.outcome(id, SECOND), Some(Outcome::Done));
    }
    assert!(!c.nodes[A].view.serving);
    c.conclude();
}

#[test]
fn a_busy_primary_steps_down_at_once_when_it_is_fenced() {
    let mut c = serving(3, of_nodes(3));
    c.must_write(A, 0, 3, 2);
    for unit in 0..40 {
        c.write(A, 0, unit, 1);
    }
    let begun = c.now;
    assert_eq!(c.fence(B, A, 8 * SECOND), Ok(()));
    // A committed a demote record, so the voters did not have to wait for its lease.
    assert!(c.now - begun < LEASE / 2, "{}", c.now - begun);
    assert!(!c.nodes[A].view.serving);
    c.finish_on(C);
}

#[test]
fn a_primary_that_only_one_node_still_reaches_is_fenced() {
    let mut c = serving(4, of_nodes(3));
    // B still receives A's heartbeats while C fences A.
    c.cut_both(A, C);
    let begun = c.begin_fence(C, A, 8 * SECOND);
    assert_eq!(c.answer(begun, 9 * SECOND), Some(Ok(())));
    assert!(!c.nodes[A].view.serving);
    c.must_promote(C);
    c.conclude();
}

#[test]
fn a_fence_interrupted_between_two_grants_is_completed_by_another_node() {
    // B receives one grant, and loses the connection that carries the next. B then loses power or
    // keeps running. Meanwhile A thaws.
    let mut cut_off = 0;
    for seed in 0..9 {
        let mut c = serving(seed, of_nodes(5));
        c.start_clients(2, 3, 5 * MS);
        c.run_for(200 * MS);
        c.freeze(A, 900 * MS + seed * 100 * MS);
        let (voter, next) = [(C, D), (D, E), (E, C)][seed as usize % 3];
        c.break_after(voter, B, GRANT);
        c.break_before(next, B, GRANT);
        c.begin_fence(B, A, 4 * SECOND);
        c.run_until(3 * SECOND, |c| c.net.snags.is_empty());
        cut_off += usize::from(c.net.snags.is_empty());
        c.net.snags.clear();
        if seed < 6 {
            c.crash(B, POWER);
        }
        assert_eq!(c.fence(E, A, 8 * SECOND), Ok(()));
        c.run_for(SECOND);
        assert!(!c.nodes[A].view.serving);
        c.stop_clients();
        c.conclude();
    }
    assert!(cut_off > 3, "{cut_off} times");
}

#[test]
fn a_fence_without_a_quorum_is_refused() {
    let mut c = serving(5, of_nodes(3));
    c.must_write(A, 0, 3, 2);
    // An isolated node cannot know whether the other two still commit.
    c.isolate(C);
    let refused = c.fence(C, A, 4 * SECOND);
    assert!(is_no_quorum(&refused), "{refused:?}");
    c.must_write(A, 0, 9, 2);
    c.heal();
    c.run_for(2 * SECOND);
    assert!(c.nodes[A].view.serving, "the refused fence had no effect");
    let itself = c.fence(A, A, SECOND);
    assert!(matches!(itself, Err(AdminError::Failed(_))), "{itself:?}");
    c.conclude();
}

#[test]
fn a_blank_node_cannot_fence() {
    let mut c = Cluster::new(6, of_nodes(3));
    c.run_for(SECOND);
    let refused = c.fence(B, A, 2 * SECOND);
    assert!(matches!(refused, Err(AdminError::Failed(_))), "{refused:?}");
    c.must_promote(A);
    c.conclude();
}

#[test]
fn fencing_a_secondary_does_not_disturb_the_primary() {
    let mut c = serving(7, of_nodes(3));
    let epoch = c.nodes[A].view.epoch;
    for node in [A, B] {
        // Fence C while it is down, and again while it is up. The Primary does this in the first
        // round, the other Secondary in the second.
        let begun = c.now;
        c.crash(C, POWER);
        assert_eq!(c.fence(node, C, 4 * SECOND), Ok(()));
        assert!(c.now - begun < LEASE / 2);
        c.must_write(A, 0, 3, 1);
        c.restart_and_catch_up(A, C);
        assert!(c.shows_fenced(C, C));
        assert_eq!(c.fence(node, C, 4 * SECOND), Ok(()));
        assert_eq!(c.unfence(node, C), Ok(()));
        c.must_write(A, 0, 9, 1);
        assert_eq!(c.nodes[A].view.epoch, epoch);
    }
    c.must_demote(A);
    c.must_promote(C);
    c.conclude();
}

#[test]
fn a_two_node_cluster_fences_only_after_a_confirmed_stop() {
    let mut c = serving(8, of_nodes(2));
    c.must_write(A, 0, 3, 2);
    c.run_for(SECOND);
    c.crash(A, POWER);
    let refused = c.fence(B, A, 4 * SECOND);
    assert!(is_no_quorum(&refused), "{refused:?}");
    let peer = node_id(A);
    let confirmed = c.command(B, AdminCommand::ConfirmStopped { peer });
    assert_eq!(confirmed, Ok(()));
    assert_eq!(c.fence(B, A, 4 * SECOND), Ok(()));
    c.must_promote(B);
    c.must_write(B, 0, 9, 1);
    c.restart_and_catch_up(B, A);
    c.conclude();
}

#[test]
fn a_witness_can_run_a_failover() {
    let mut c = serving(9, two_and_a_witness());
    c.must_write(A, 0, 3, 2);
    c.crash(A, POWER);
    let begun = c.now;
    assert_eq!(c.fail_over(2), Ok(()));
    assert!(c.now - begun < LEASE + SECOND, "{}", c.now - begun);
    assert!(c.nodes[B].view.serving);
    assert!(c.shows_fenced(B, A));
    c.read_all(B);
    c.restart_and_catch_up(B, A);
    c.conclude();
}

#[test]
fn a_failover_promotes_the_node_with_the_newest_log() {
    let mut c = serving(10, of_nodes(3));
    c.must_write(A, 0, 3, 2);
    // C misses the next write.
    c.cut_both(A, C);
    c.run_for(100 * MS);
    c.must_write(A, 0, 9, 2);
    c.crash(A, POWER);
    c.run_for(200 * MS);
    assert_eq!(c.fail_over(C), Ok(()));
    assert_eq!(c.primary(), Some(B));
    c.read_all(B);
    c.heal();
    // After a clean demotion, a failover promotes a node without fencing the old Primary.
    c.restart_and_catch_up(B, A);
    assert_eq!(c.unfence(B, A), Ok(()));
    c.until_caught_up(B);
    c.must_demote(B);
    assert_eq!(c.fail_over(A), Ok(()));
    assert!(!c.shows_fenced(A, B));
    let refused = c.fail_over(c.primary().expect("a Primary exists"));
    assert!(matches!(refused, Err(AdminError::Failed(_))), "{refused:?}");
    c.conclude();
}

#[test]
fn a_failover_does_not_promote_an_inconsistent_node() {
    let mut c = super::invalidate::without_room(17);
    c.nodes[C].io.slow[STORE] = 1000;
    assert!(c.run_until(10 * SECOND, |c| c.nodes[C].resync.in_place));
    assert_eq!(c.fence(A, B, 4 * SECOND), Ok(()));
    c.must_demote(A);
    c.crash(A, POWER);
    // No candidate is left: A is down, B is fenced and C is inconsistent.
    let refused = c.fail_over(B);
    assert!(matches!(refused, Err(AdminError::NoData(_))), "{refused:?}");
    assert_eq!(c.primary(), None);
    assert_eq!(c.unfence(B, B), Ok(()));
    assert_eq!(c.fail_over(C), Ok(()));
    assert_eq!(c.primary(), Some(B));
    c.nodes[C].io.slow[STORE] = 1;
    c.restart_and_catch_up(B, A);
    c.until_follows(B, C);
    c.conclude();
}

#[test]
fn a_failover_takes_over_from_a_busy_primary() {
    let mut c = serving(11, of_nodes(3));
    for unit in 0..40 {
        c.write(A, 0, unit, 1);
    }
    assert_eq!(c.fail_over(B), Ok(()));
    let primary = c.primary().expect("a Primary exists");
    assert_ne!(primary, A);
    c.read_all(primary);
    c.conclude();
}

#[test]
fn a_fence_survives_a_power_cut_of_all_nodes() {
    let mut c = serving(12, of_nodes(3));
    c.must_write(A, 0, 3, 2);
    assert_eq!(c.fence(B, A, 4 * SECOND), Ok(()));
    for node in [A, B, C] {
        c.crash(node, POWER);
    }
    for node in [A, B, C] {
        c.restart(node);
    }
    c.run_for(2 * SECOND);
    let refused = c.promote(A, 3 * SECOND);
    assert!(is_fenced(&refused), "{refused:?}");
    c.must_promote(B);
    c.conclude();
}

#[test]
fn an_unfence_reaches_an_offline_node_and_a_failed_one_lifts_no_later_fence() {
    let mut c = serving(13, of_nodes(3));
    c.must_write(A, 0, 3, 2);
    assert_eq!(c.fence(B, A, 4 * SECOND), Ok(()));
    c.must_promote(B);
    c.until_caught_up(B);
    // C is down during the unfence, and learns of it when it reconnects.
    c.crash(C, KILL);
    assert_eq!(c.unfence(B, A), Ok(()));
    c.restart_and_catch_up(B, C);
    assert!(!c.shows_fenced(C, A));
    // An unfence that failed on an isolated node must not lift the next fence.
    assert_eq!(c.fence(B, A, 4 * SECOND), Ok(()));
    c.run_for(SECOND);
    c.isolate(C);
    c.run_for(SECOND);
    let deadline = c.deadline(C, 2 * SECOND);
    let peer = node_id(A);
    let refused = c.command(C, AdminCommand::Unfence { peer, deadline });
    assert!(is_no_quorum(&refused), "{refused:?}");
    assert_eq!(c.fence(B, A, 4 * SECOND), Ok(()));
    c.heal();
    c.run_for(3 * SECOND);
    assert!((0..3).all(|n| c.shows_fenced(n, A)));
    c.conclude();
}

#[test]
fn a_delayed_unfence_does_not_lift_a_newer_fence() {
    let mut c = serving(15, of_nodes(3));
    c.must_write(A, 0, 3, 2);
    assert_eq!(c.fence(B, A, 4 * SECOND), Ok(()));
    c.run_for(SECOND);
    // The unfence waits on the isolated C while B fences A a second time.
    c.isolate(C);
    let (deadline, peer) = (c.deadline(C, 20 * SECOND), node_id(A));
    let late = c.admin(C, AdminCommand::Unfence { peer, deadline });
    c.run_for(SECOND);
    assert_eq!(c.fence(B, A, 4 * SECOND), Ok(()));
    c.heal();
    let answer = c.answer(late, 20 * SECOND);
    assert!(
        matches!(&answer, Some(Err(AdminError::Failed(why))) if why.text.contains("overrode this one")),
        "{answer:?}"
    );
    c.run_for(SECOND);
    assert!((0..3).all(|n| c.shows_fenced(n, A)));
    c.conclude();
}

#[test]
fn a_forced_promotion_clears_the_fence() {
    let mut c = serving(14, of_nodes(3));
    c.must_write(A, 0, 3, 2);
    assert_eq!(c.fence(B, A, 4 * SECOND), Ok(()));
    c.crash(B, POWER);
    c.crash(C, POWER);
    c.run_for(2 * SECOND);
    let forced = c.force(A, 4 * SECOND);
    assert_eq!(c.answer(forced, 5 * SECOND), Some(Ok(())));
    assert!(!c.shows_fenced(A, A));
}

#[test]
fn fencing_and_invalidating_exclude_each_other() {
    let mut c = serving(15, of_nodes(3));
    c.must_write(A, 0, 3, 2);
    c.until_caught_up(A);
    c.must_demote(A);
    c.run_for(SECOND);
    c.isolate(C);
    let fence = c.begin_fence(C, A, 2 * SECOND);
    c.run_for(10 * MS);
    let (deadline, insists) = (c.deadline(C, 8 * SECOND), true);
    let invalidate = AdminCommand::Invalidate { deadline, insists };
    let refused = c.command(C, invalidate);
    assert!(is_failure(&refused, "wait until that ends"), "{refused:?}");
    let missed = c.answer(fence, 3 * SECOND).expect("an answer");
    assert!(is_no_quorum(&missed), "{missed:?}");
    // Delay the superblock write that replaces C's incarnation.
    c.nodes[C].io.hung_until[META] = c.now + 3 * SECOND;
    let begun = c.admin(C, invalidate);
    c.run_for(10 * MS);
    for refused in [c.fence(C, A, SECOND), c.fail_over(C)] {
        assert!(is_failure(&refused, "discarding its data"), "{refused:?}");
    }
    assert_eq!(c.answer(begun, 8 * SECOND), Some(Ok(())));
    c.heal();
    c.conclude();
}

#[test]
fn a_node_cannot_fence_during_its_forced_promotion() {
    let mut c = serving(16, of_nodes(3));
    c.must_write(A, 0, 3, 2);
    c.until_caught_up(A);
    c.isolate(C);
    c.run_for(4 * SECOND);
    c.nodes[C].io.hung_until[META] = c.now + 3 * SECOND;
    let forced = c.force(C, 8 * SECOND);
    c.run_for(10 * MS);
    for refused in [c.fence(C, A, SECOND), c.fail_over(C)] {
        assert!(
            is_failure(&refused, "a forced promotion is in progress"),
            "{refused:?}"
        );
    }
    assert_eq!(c.answer(forced, 8 * SECOND), Some(Ok(())));
    c.heal();
    c.conclude();
}

/// Asserts that the fence of A is in force, or lifted, on all three nodes.
fn assert_a_is_fenced(c: &mut Cluster, fenced: bool) {
    c.run_for(3 * SECOND);
    assert_eq!([A, B, C].map(|n| c.shows_fenced(n, A)), [fenced; 3]);
    c.must_demote(B);
    let promoted = c.promote(A, 3 * SECOND);
    let expected = if fenced {
        is_fenced(&promoted)
    } else {
        promoted.is_ok()
    };
    assert!(expected, "{promoted:?}");
}

/// Returns a cluster in which A is fenced and B is Primary.
fn with_a_fenced(seed: u64) -> Cluster {
    let mut c = serving(seed, of_nodes(3));
    c.must_write(A, 0, 3, 2);
    assert_eq!(c.fence(B, A, 4 * SECOND), Ok(()));
    c.must_promote(B);
    c.run_for(SECOND);
    c
}

fn begin_unfence_of_a(c: &mut Cluster, node: usize) -> u64 {
    let (deadline, peer) = (c.deadline(node, 20 * SECOND), node_id(A));
    c.admin(node, AdminCommand::Unfence { peer, deadline })
}

#[test]
fn an_unfence_that_has_raised_its_mark_loses_to_a_newer_fence() {
    for seed in 0..4 {
        let mut c = with_a_fenced(seed);
        // C lifts the fence locally, and is isolated before any peer receives the new mark.
        let unfence = begin_unfence_of_a(&mut c, C);
        assert!(c.run_until(SECOND, |c| !c.shows_fenced(C, A)));
        c.isolate(C);
        assert_eq!(c.answer(unfence, 100 * MS), None, "no quorum has the mark");
        assert!(c.shows_fenced(B, A));
        assert_eq!(c.fence(B, A, 4 * SECOND), Ok(()));
        c.heal();
        let lost = c.await_result(unfence);
        assert!(is_failure(&lost, "overrode this one"), "{lost:?}");
        assert_a_is_fenced(&mut c, true);
        // A new command lifts the newer fence.
        assert_eq!(c.unfence(C, A), Ok(()));
        c.finish_on(A);
    }
}

#[test]
fn a_delayed_unfence_loses_to_a_fence_that_follows_another_unfence() {
    for seed in 0..4 {
        let mut c = with_a_fenced(seed);
        c.isolate(C);
        let unfence = begin_unfence_of_a(&mut c, C);
        assert_eq!(c.unfence(B, A), Ok(()));
        assert_eq!(c.fence(B, A, 4 * SECOND), Ok(()));
        // With odd seeds the newer fence is lifted too, so the delayed command has its result.
        let is_lifted = seed % 2 == 1;
        if is_lifted {
            assert_eq!(c.unfence(B, A), Ok(()));
        }
        c.heal();
        let result = c.await_result(unfence);
        if is_lifted {
            assert_eq!(result, Ok(()));
        } else {
            assert!(is_failure(&result, "overrode this one"), "{result:?}");
        }
        assert_a_is_fenced(&mut c, !is_lifted);
        c.conclude();
    }
}

#[test]
fn a_node_that_missed_the_second_fence_does_not_spread_the_first_unfence() {
    // The fenced node itself, or a bystander.
    for (seed, offline) in (0..).zip([A, C]) {
        let mut c = with_a_fenced(seed);
        assert_eq!(c.unfence(B, A), Ok(()));
        c.run_for(SECOND);
        c.crash(offline, POWER);
        assert_eq!(c.fence(B, A, 4 * SECOND), Ok(()));
        c.restart(offline);
        assert_a_is_fenced(&mut c, true);
        c.conclude();
    }
}

#[test]
fn an_unfence_on_a_node_that_missed_the_fence_lifts_it() {
    let mut c = with_a_fenced(0);
    assert_eq!(c.unfence(B, A), Ok(()));
    c.run_for(SECOND);
    c.isolate(C);
    assert_eq!(c.fence(B, A, 4 * SECOND), Ok(()));
    // C must not report success from its own outdated mark.
    let unfence = begin_unfence_of_a(&mut c, C);
    assert_eq!(c.answer(unfence, SECOND), None);
    c.heal();
    assert_eq!(c.await_result(unfence), Ok(()));
    assert_a_is_fenced(&mut c, false);
    c.conclude();
}
