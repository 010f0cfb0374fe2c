//! One of two data nodes hands over its vote when it stops cleanly (F4).

use replicator::view::Membership;

use super::*;

fn two() -> Options {
    Options {
        nodes: 2,
        drop_after_ms: 3000,
        hands_over_vote: true,
        ..Options::default()
    }
}

fn stop(c: &mut Cluster, node: usize) {
    let id = c.shut_down(node);
    assert_eq!(c.answer(id, 2 * SECOND), Some(Ok(())));
    c.crash(node, KILL);
}

#[test]
fn the_primary_keeps_its_lease_and_its_writes_while_the_standby_reboots() {
    for seed in 0..10 {
        let mut c = serving(seed, two());
        let id = c.shut_down(B);
        let has_lost_lease = |c: &Cluster| !c.nodes[A].view.quorum;
        assert!(!c.run_until(200 * MS, has_lost_lease));
        assert_eq!(c.admin_results.get(&id), Some(&Ok(())));
        c.crash(B, POWER);
        assert!(!c.run_until(3 * LEASE, has_lost_lease));
        c.must_write(A, 0, 3, 2);
        c.restart(B);
        c.until_membership(A, B, Membership::Full);
        c.run_for(SECOND);
        // B has its vote again, so A cannot continue without it.
        c.crash(B, POWER);
        let write = c.write(A, 0, 9, 1);
        assert_eq!(c.outcome(write, 5 * SECOND), None);
        c.conclude();
    }
}

#[test]
fn the_standby_is_promoted_wherever_the_stop_of_the_primary_falls() {
    // The promotion begins this long before the stop, or after it.
    for lead_us in (0..60).map(|step| Some(step * 250)).chain([None]) {
        let mut c = serving(1, two());
        c.must_write(A, 0, 3, 2);
        c.must_demote(A);
        let promotion = lead_us.map(|lead_us| {
            let id = c.begin_promote(B, 5 * SECOND);
            c.run_for(lead_us * US);
            id
        });
        stop(&mut c, A);
        let promotion = promotion.unwrap_or_else(|| {
            c.run_for(10 * SECOND);
            assert!(c.nodes[B].view.quorum);
            c.begin_promote(B, SECOND)
        });
        assert_eq!(c.answer(promotion, 2 * SECOND), Some(Ok(())), "{lead_us:?}");
        c.read_all(B);
        c.must_write(B, 0, 9, 2);
        c.restart(A);
        c.until_membership(B, A, Membership::Full);
        c.conclude();
    }
}

#[test]
fn a_primary_that_stops_without_a_demotion_hands_over_too() {
    let mut c = serving(2, two());
    c.must_write(A, 0, 3, 2);
    stop(&mut c, A);
    assert_eq!(c.promote(B, 300 * MS), Ok(()));
    c.read_all(B);
    c.conclude();
}

#[test]
fn a_handed_vote_shortens_no_lease_on_which_a_service_relies() {
    let mut c = serving(3, two());
    c.post(A, NodeEvent::ServiceSetUp(true));
    c.run_for(SECOND);
    stop(&mut c, A);
    assert!(is_no_quorum(&c.promote(B, LEASE / 4)));
    assert_eq!(c.promote(B, 2 * LEASE), Ok(()));
}

#[test]
fn the_former_primary_takes_over_again_with_the_vote_of_its_standby() {
    for is_clean in [true, false] {
        let mut c = serving(4, two());
        c.must_write(A, 0, 3, 2);
        c.must_demote(A);
        if is_clean {
            stop(&mut c, B);
        } else {
            c.crash(B, POWER);
            assert!(is_no_quorum(&c.promote(A, 4 * SECOND)));
            let confirm = AdminCommand::ConfirmStopped { peer: node_id(B) };
            assert_eq!(c.command(A, confirm), Ok(()));
        }
        assert_eq!(c.promote(A, SECOND), Ok(()));
        c.read_all(A);
        c.conclude();
    }
}

#[test]
fn a_handed_vote_ends_with_a_new_connection_or_a_restart() {
    for restarted in [A, B] {
        let mut c = serving(5, two());
        stop(&mut c, A);
        if restarted == B {
            c.crash(B, KILL);
        }
        c.restart(restarted);
        c.run_for(2 * SECOND);
        if restarted == A {
            assert!(c.is_connected(B, A));
            c.isolate(A);
        }
        assert!(is_no_quorum(&c.promote(B, 5 * SECOND)));
        c.conclude();
    }
}

#[test]
fn the_node_that_has_left_is_not_promoted_with_its_old_data() {
    let mut c = serving(6, two());
    stop(&mut c, B);
    c.must_write(A, 0, 3, 2);
    c.crash(A, POWER);
    c.restart(B);
    c.run_for(SECOND);
    // Whether it is accepted depends on whether B has received the record of its drop.
    let _ = c.command(B, AdminCommand::ConfirmStopped { peer: node_id(A) });
    assert!(c.promote(B, 5 * SECOND).is_err());
    c.crash(B, POWER);
    c.restart(A);
    c.must_promote(A);
    c.read_all(A);
    c.conclude();
}

#[test]
fn two_nodes_that_stop_together_start_together() {
    for after_us in (0..20).map(|step| step * 250) {
        let mut c = serving(7, two());
        c.must_write(A, 0, 3, 2);
        let first = c.shut_down(B);
        c.run_for(after_us * US);
        for id in [c.shut_down(A), first] {
            assert_eq!(c.answer(id, 5 * SECOND), Some(Ok(())), "{after_us}");
        }
        for node in [A, B] {
            c.crash(node, POWER);
        }
        for node in [A, B] {
            c.restart(node);
        }
        c.must_promote(A);
        c.until_membership(A, B, Membership::Full);
        c.read_all(A);
    }
}

#[test]
fn either_policy_against_drops_keeps_the_vote_with_its_node() {
    for node in [A, B] {
        let mut c = serving(8, two());
        c.nodes[node].config.drop_after_ms = 0;
        c.post(node, NodeEvent::Config);
        stop(&mut c, B);
        c.run_for(SECOND);
        assert_eq!(c.peer_view(A, B).membership, Membership::Full);
    }
}

/// Returns a pair that has stopped, B first, and has started again.
fn restarted_after_a_hand_over(seed: u64, meanwhile: fn(&mut Cluster)) -> Cluster {
    let mut c = serving(seed, two());
    stop(&mut c, B);
    meanwhile(&mut c);
    stop(&mut c, A);
    for node in [A, B] {
        c.restart(node);
    }
    c.run_for(2 * SECOND);
    c
}

fn can_return(c: &Cluster, node: usize) -> bool {
    let replica = c.nodes[node].replica.as_ref().expect("the node runs");
    replica.diagnosis().can_return
}

#[test]
fn either_node_is_promoted_after_both_have_stopped_and_started_again() {
    for (seed, node) in (0..20).zip([A, B].into_iter().cycle()) {
        let mut c = restarted_after_a_hand_over(seed, |c| c.must_write(A, 0, 3, 2));
        assert!(can_return(&c, B) && !can_return(&c, A));
        c.must_promote(node);
        c.read_all(node);
        c.must_write(node, 0, 9, 2);
        c.until_membership(node, 1 - node, Membership::Full);
        assert!(!can_return(&c, B));
        c.conclude();
    }
}

#[test]
fn a_return_by_promotion_loses_nothing_wherever_it_is_cut_short() {
    for (after_us, lost) in (0..120)
        .map(|step| step * 250)
        .zip([A, B].into_iter().cycle())
    {
        let mut c = restarted_after_a_hand_over(1, |c| c.must_write(A, 0, 3, 2));
        c.begin_promote(B, 2 * SECOND);
        c.run_for(after_us * US);
        c.crash(lost, POWER);
        let (survivor, peer) = (1 - lost, node_id(lost));
        c.run_for(SECOND);
        // The survivor may go on alone or not, but never without the write.
        let _ = c.command(survivor, AdminCommand::ConfirmStopped { peer });
        if c.promote(survivor, 3 * SECOND).is_ok() {
            c.read_all(survivor);
            c.must_write(survivor, 0, 9, 2);
        }
        c.conclude();
    }
}

#[test]
fn a_node_that_lacks_more_than_the_journal_holds_does_not_return_by_promotion() {
    let mut c = restarted_after_a_hand_over(2, |c| super::resync::fill_the_journal(c, A));
    assert!(matches!(
        c.promote(B, 5 * SECOND),
        Err(AdminError::NoData(_))
    ));
    c.must_promote(A);
    c.conclude();
}

/// The planted bugs of the hand-over, each with the scenario that finds it.
#[cfg(feature = "planted")]
pub(super) const BUGS: [(replicator::Bug, fn()); 2] = [
    (
        replicator::Bug::HandedVoteKept,
        a_handed_vote_ends_with_a_new_connection_or_a_restart,
    ),
    (
        replicator::Bug::HandedVoteEndsLease,
        a_handed_vote_shortens_no_lease_on_which_a_service_relies,
    ),
];

#[cfg(feature = "planted")]
#[test]
fn the_scenarios_find_a_broken_hand_over() {
    for (bug, scenario) in BUGS {
        replicator::plant(Some(bug));
        let is_found = std::panic::catch_unwind(scenario).is_err();
        replicator::plant(None);
        assert!(is_found, "{bug:?}");
    }
}
