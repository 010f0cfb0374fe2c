//! The write leases of an early start (W8).

use replicator::view::Role;

use super::early_start::early;
use super::write_leases::*;
use super::*;
use crate::model::writers::State;

#[test]
fn an_early_lease_reconnects_only_once_its_writes_are_committed() {
    let (mut c, old, _) = attached(1, early());
    c.crash(A, KILL);
    c.until_early(B);
    assert_eq!(c.present(B, old), NOT_SERVING);
    assert!(c.take(B, IF_FREE).is_err());
    let (claim, connection) = c.attach(B, TAKE_OVER);
    assert_eq!(c.present(B, claim), UNDECIDED);
    c.must_promote(B);
    assert!(c.is_committed_early(B));
    assert_eq!(c.writers.state(connection), State::Open);
    assert_eq!(c.present(B, old), ENDED);
    c.crash(B, POWER);
    c.restart(A);
    c.must_promote(C);
    c.reconnect_and_write(C, claim);
    c.finish_on(C);
}

#[test]
fn a_cancelled_early_start_fails_for_good_and_leaves_the_owner_alone() {
    let (mut c, old, _) = attached(2, early());
    c.isolate(A);
    c.until_early(B);
    let (claim, connection) = c.attach(B, TAKE_OVER);
    c.heal();
    assert!(c.run_until(LEASE, |c| c.nodes[B].view.early.is_none()));
    assert_eq!(c.writers.state(connection), State::Closed);
    assert_eq!(c.present(B, claim), ENDED);
    c.run_for(LEASE);
    assert_eq!(c.present(A, claim), ENDED);
    c.reconnect_and_write(A, old);
    c.must_demote(A);
    c.must_promote(B);
    assert_eq!(c.present(B, claim), ENDED);
    c.finish_on(B);
}

/// The checkers fail the run if the claim is accepted while one of its writes is missing, or if the
/// old claim is accepted while one is there.
#[test]
fn a_crash_while_early_writes_commit_leaves_all_of_them_or_no_lease() {
    let mut answers = Vec::new();
    for step in 0..12 {
        let (mut c, old, _) = attached(step, early());
        c.crash(A, KILL);
        c.until_early(B);
        let (claim, connection) = c.attach(B, TAKE_OVER);
        // These writes need several batches.
        for block in 0..300 {
            let id = c.write_on(connection, block, 0);
            assert_eq!(c.outcome(id, SECOND), Some(Outcome::Done));
        }
        if step > 0 {
            c.begin_promote(B, 5 * SECOND);
            assert!(c.run_until(2 * LEASE, |c| c.nodes[B].view.role == Role::Primary));
            c.run_until(step.pow(3) * 50 * US, |c| c.is_committed_early(B));
        }
        c.crash(B, POWER);
        c.restart(A);
        c.must_promote(C);
        answers.push([old, claim].map(|claim| c.present(C, claim)));
        c.finish_on(C);
    }
    let possible = [[State::Open, ENDED], [ENDED, ENDED], [ENDED, State::Open]];
    assert!(answers.iter().all(|a| possible.contains(a)), "{answers:?}");
    assert!(possible.iter().all(|p| answers.contains(p)), "{answers:?}");
}
