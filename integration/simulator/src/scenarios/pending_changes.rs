//! A member is lost while a membership change is pending (M8).

use replicator::view::Membership;

use super::membership::options;
use super::*;

/// Returns two data nodes and `witnesses`. B has lost power before it stored A's record of an
/// upgrade.
fn with_interrupted_upgrade(seed: u64, witnesses: usize) -> Cluster {
    let mut c = Cluster::new(seed, options(2, witnesses));
    c.run_old_version(0);
    c.run_for(SECOND);
    c.must_promote(A);
    c.until_caught_up(A);
    c.install_this_version();
    c.run_for(SECOND);
    c.until_membership(A, B, Membership::Full);
    c.must_write(A, 0, 3, 2);
    let deadline = c.deadline(A, 60 * SECOND);
    lose_b_during(&mut c, AdminCommand::RaiseLevel { deadline });
    c
}

fn lose_b_during(c: &mut Cluster, command: AdminCommand) {
    c.nodes[B].io.hung_until[JOURNAL] = c.now + 60 * SECOND;
    c.admin(A, command);
    assert!(c.run_until(SECOND, |c| c.nodes[A].view.changing));
    c.crash(B, POWER);
    c.nodes[B].io.hung_until[JOURNAL] = 0;
}

/// Checks that A writes without B, that B's old copy cannot take over, and that B then returns.
fn continues_without_b(mut c: Cluster) {
    let write = c.write(A, 0, 9, 2);
    assert_eq!(c.outcome(write, 10 * SECOND), Some(Outcome::Done));
    assert_eq!(c.membership(A, B), Membership::Dropped);
    c.crash(A, POWER);
    c.restart(B);
    assert!(c.promote(B, 5 * SECOND).is_err());
    c.restart(A);
    c.must_promote(A);
    c.until_membership(A, B, Membership::Full);
    c.must_demote(A);
    c.finish_on(B);
}

#[test]
fn a_standby_that_is_lost_during_an_upgrade_is_dropped() {
    for seed in 0..4 {
        continues_without_b(with_interrupted_upgrade(seed, 1));
    }
}

#[test]
fn a_confirmed_stop_drops_the_other_of_two_nodes_during_an_upgrade() {
    for seed in 0..4 {
        let mut c = with_interrupted_upgrade(seed, 0);
        let write = c.write(A, 0, 6, 2);
        assert_eq!(c.outcome(write, 10 * SECOND), None);
        let confirmed = c.command(A, AdminCommand::ConfirmStopped { peer: node_id(B) });
        assert_eq!(confirmed, Ok(()));
        continues_without_b(c);
    }
}

#[test]
fn one_of_two_members_that_is_lost_while_a_third_returns_is_dropped() {
    for seed in 0..4 {
        let mut c = serving(seed, options(3, 2));
        c.must_write(A, 0, 3, 2);
        assert_eq!(c.drop_node(A, C), Ok(()));
        let (peer, deadline) = (node_id(C), c.deadline(A, 60 * SECOND));
        lose_b_during(&mut c, AdminCommand::Return { peer, deadline });
        continues_without_b(c);
    }
}
