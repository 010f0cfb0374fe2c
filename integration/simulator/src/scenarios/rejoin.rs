//! Nodes that crash or are invalidated just as they become members again (M4, M5, T6, C4).

use replicator::view::Membership;

use super::membership::{DROP_AFTER_MS, options};
use super::*;
use crate::model::disk_queue::META;

/// Returns a cluster whose last record makes the dropped node `back` a member again. That record
/// may be uncommitted.
fn returning(seed: u64, options: Options, back: usize) -> Cluster {
    let mut c = serving(seed, options);
    assert_eq!(c.drop_node(A, back), Ok(()));
    c.until_membership(A, back, Membership::Out);
    c.must_write(A, 0, 3, 2);
    let (deadline, peer) = (c.deadline(A, 5 * SECOND), node_id(back));
    c.admin(A, AdminCommand::Return { peer, deadline });
    assert!(c.run_until(5 * SECOND, |c| has_logged(c, A, "now counts towards")));
    c
}

#[test]
fn an_interrupted_return_is_reverted() {
    // B returns, and dies while the record that makes it a member is pending.
    let mut reverted = 0;
    for tenths in 0..60 {
        let mut c = serving(tenths, options(2, 1));
        c.crash(B, POWER);
        c.must_write(A, 0, 3, 2);
        c.until_membership(A, B, Membership::Dropped);
        c.restart(B);
        let changes = |c: &Cluster| c.nodes[A].view.changing;
        assert!(c.run_until(20 * SECOND, changes));
        c.run_for(tenths * MS / 20);
        c.crash(B, POWER);
        let write = c.write(A, 0, 9, 1);
        assert_eq!(
            c.outcome(write, 15 * SECOND),
            Some(Outcome::Done),
            "{tenths}"
        );
        reverted += usize::from(has_logged(&c, A, "is reverted"));
        c.restart_and_catch_up(A, B);
        c.until_membership(A, B, Membership::Full);
        c.conclude();
    }
    assert!(reverted > 0);
}

#[test]
fn a_return_that_only_witnesses_could_commit_is_reverted() {
    // C dies while the record that makes it a member is pending. A and B are a majority of the
    // members, but need a witness for a majority of the voters. A witness may not receive that
    // config before C has it (M4).
    let mut reverted = 0;
    for (witnesses, policy) in [(1, DROP_AFTER_MS), (2, 0), (3, DROP_AFTER_MS)] {
        for tenths in 0..20 {
            let options = Options {
                drop_after_ms: policy,
                ..options(3, witnesses)
            };
            let mut c = returning(tenths, options, C);
            c.run_for(tenths * MS / 20);
            c.crash(C, POWER);
            c.must_write(A, 0, 9, 1);
            reverted += usize::from(has_logged(&c, A, "is reverted"));
            c.restart_and_catch_up(A, C);
            c.until_membership(A, C, Membership::Full);
            c.conclude();
        }
    }
    assert!(reverted > 0);
}

#[test]
fn invalidating_a_node_during_its_return_blocks_no_write() {
    // C is invalidated, resynced, and invalidated again while its return is pending.
    let mut pending = 0;
    for tenths in 0..40 {
        let mut c = serving(tenths, options(3, 3));
        c.must_write(A, 0, 3, 2);
        assert_eq!(c.invalidate(C, false), Ok(()));
        assert!(c.run_until(5 * SECOND, |c| has_logged(c, A, "now counts towards")));
        c.run_for(tenths * MS / 20);
        pending += usize::from(c.nodes[A].view.changing);
        assert_eq!(c.invalidate(C, false), Ok(()), "{tenths}");
        c.must_write(A, 0, 9, 1);
        assert!(!has_logged(&c, A, "is reverted"), "{tenths}");
        c.until_membership(A, C, Membership::Full);
        c.conclude();
    }
    assert!(pending > 0);
}

#[test]
fn a_dropped_node_does_not_rejoin_automatically_after_invalidation() {
    let mut c = serving(7, options(3, 1));
    assert_eq!(c.drop_node(A, C), Ok(()));
    c.until_membership(A, C, Membership::Out);
    assert_eq!(c.invalidate(C, false), Ok(()));
    c.run_for(5 * SECOND);
    assert!(c.nodes[A].view.health_reason.contains("does not count"));
    assert_eq!(c.replace_node(A, C), Ok(()));
    c.until_membership(A, C, Membership::Full);
    c.conclude();
}

#[test]
fn an_invalidated_node_rejoins_despite_a_return_of_its_old_incarnation() {
    let mut c = serving(8, options(3, 1));
    c.must_write(A, 0, 3, 2);
    // C disconnects during the slow superblock write. To the Primary it looks like a dropped node
    // that is offline.
    c.nodes[C].io.slow[META] = 200;
    let (deadline, insists) = (c.deadline(C, 10 * SECOND), false);
    let invalidated = c.admin(C, AdminCommand::Invalidate { deadline, insists });
    let is_away = |c: &Cluster| c.peer_view(A, C).connection != ConnectionState::Connected;
    assert!(c.run_until(5 * SECOND, is_away));
    assert_eq!(c.membership(A, C), Membership::Out);
    let (deadline, peer) = (c.deadline(A, 2 * SECOND), node_id(C));
    let returned = c.admin(A, AdminCommand::Return { peer, deadline });
    assert_eq!(c.answer(invalidated, 2 * SECOND), Some(Ok(())));
    c.nodes[C].io.slow[META] = 1;
    let refused = c.answer(returned, 5 * SECOND);
    assert!(matches!(refused, Some(Err(_))), "{refused:?}");
    c.until_membership(A, C, Membership::Full);
    c.conclude();
}

#[test]
fn an_interrupted_return_blocks_no_promotion() {
    // A node is lost, together with others, just after the record that makes it a member. The
    // remaining nodes need a witness's vote, and the witness may not receive that record before the
    // lost node has it (M4).
    let mut left_out = 0;
    // With three data nodes, the remaining two are a majority of the members, so the drop policy
    // does not matter.
    for (nodes, back, lost, policy) in [
        (3, 2, &[2, 4][..], DROP_AFTER_MS),
        (3, 2, &[2, 4], 0),
        (4, 3, &[0, 3], DROP_AFTER_MS),
    ] {
        for tenths in 0..20 {
            let options = Options {
                drop_after_ms: policy,
                ..options(nodes, 2)
            };
            let mut c = returning(tenths, options, back);
            c.crash(back, POWER);
            c.run_for(tenths * MS / 5);
            c.crash(A, KILL);
            for &node in lost.iter().filter(|&&n| n != A && n != back) {
                c.crash(node, POWER);
            }
            if !lost.contains(&A) {
                c.restart(A);
            }
            c.must_promote(B);
            c.must_write(B, 0, 9, 2);
            left_out += usize::from(c.membership(B, back) == Membership::Dropped);
            for &node in lost {
                c.restart(node);
            }
            c.until_membership(B, A, Membership::Full);
            c.until_membership(B, back, Membership::Full);
            c.read_all(B);
            c.conclude();
        }
    }
    assert!(left_out > 0);
}

#[test]
fn a_promotion_waits_for_a_connected_node_whose_return_is_pending() {
    // C's grant is slower than the others, which would be enough together with a witness's vote.
    let mut pending = 0;
    for tenths in 0..20 {
        let mut c = returning(tenths, options(3, 2), C);
        c.run_for(tenths * MS / 5);
        c.crash(A, KILL);
        c.crash(4, POWER);
        c.restart(A);
        c.run_for(SECOND);
        pending += usize::from(c.nodes[B].view.durable > c.nodes[B].view.committed);
        c.nodes[C].io.slow[META] = 30;
        c.must_promote(B);
        assert_ne!(c.membership(B, C), Membership::Dropped, "{tenths}");
        c.nodes[C].io.slow[META] = 1;
        c.until_membership(B, C, Membership::Full);
        c.restart(4);
        c.until_caught_up(B);
        c.conclude();
    }
    assert!(pending > 0);
}

#[test]
fn a_drop_cancels_the_automatic_return_of_an_invalidated_node() {
    let mut c = serving(9, options(3, 1));
    c.must_write(A, 0, 3, 2);
    // C stays disconnected during the slow superblock write.
    c.nodes[C].io.slow[META] = 200;
    let (deadline, insists) = (c.deadline(C, 10 * SECOND), false);
    let invalidated = c.admin(C, AdminCommand::Invalidate { deadline, insists });
    assert!(c.run_until(5 * SECOND, |c| !c.is_connected(A, C)));
    assert_eq!(c.drop_node(A, C), Ok(()));
    assert_eq!(c.answer(invalidated, 2 * SECOND), Some(Ok(())));
    c.nodes[C].io.slow[META] = 1;
    c.run_for(5 * SECOND);
    assert!(c.is_connected(A, C));
    assert_eq!(c.membership(A, C), Membership::Out);
    assert_eq!(c.replace_node(A, C), Ok(()));
    c.conclude();
}
