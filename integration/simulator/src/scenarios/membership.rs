//! Membership changes (M1 to M6, T6, D4, F2, F3). Data nodes are numbered before witnesses.

use replicator::view::{Membership, ReplicationState, Suspended};

use super::*;
use crate::model::disk_queue::STORE;
use crate::model::ids::name;

pub(super) const DROP_AFTER_MS: u32 = 1500;

pub(super) fn options(nodes: usize, witnesses: usize) -> Options {
    Options {
        nodes,
        witnesses,
        drop_after_ms: DROP_AFTER_MS,
        ..Options::default()
    }
}

impl Cluster {
    fn confirm_stopped(&mut self, node: usize, peer: usize) -> AdminResult {
        let peer = node_id(peer);
        self.command(node, AdminCommand::ConfirmStopped { peer })
    }

    pub(super) fn membership(&self, node: usize, peer: usize) -> Membership {
        self.peer_view(node, peer).membership
    }

    pub(super) fn until_membership(&mut self, node: usize, peer: usize, how: Membership) {
        let stands = |c: &Cluster| c.membership(node, peer) == how && !c.nodes[node].view.changing;
        let stood = self.run_until(20 * SECOND, stands);
        assert!(stood, "{:?}", self.nodes[node].view);
    }

    /// Cuts the power of `node`, and restarts it with blank disks.
    pub(super) fn restart_wiped(&mut self, node: usize) {
        self.crash(node, POWER);
        self.wipe(node);
        self.restart(node);
        self.run_for(SECOND);
    }
}

#[test]
fn two_data_nodes_and_a_witness_survive_the_loss_of_the_primary() {
    for power in [POWER, KILL] {
        let mut c = serving(1, options(2, 1));
        c.must_write(A, 0, 3, 2);
        c.crash(A, power);
        c.must_promote(B);
        assert_eq!(c.membership(B, A), Membership::Dropped);
        c.must_write(B, 0, 9, 2);
        c.read_all(B);
        // The old Primary becomes a member again without an operator.
        c.restart_and_catch_up(B, A);
        c.until_membership(B, A, Membership::Full);
        c.must_write(B, 0, 12, 2);
        // As a member, A can now take over from B.
        c.crash(B, power);
        c.must_promote(A);
        c.read_all(A);
        c.must_write(A, 0, 15, 1);
        c.restart_and_catch_up(A, B);
        c.conclude();
    }
}

#[test]
fn two_data_nodes_and_a_witness_survive_the_loss_of_the_secondary() {
    let mut c = serving(2, options(2, 1));
    c.must_write(A, 0, 3, 2);
    c.crash(B, POWER);
    let write = c.write(A, 0, 9, 1);
    assert_eq!(c.outcome(write, SECOND), None, "it is not dropped at once");
    assert_eq!(c.outcome(write, 3 * SECOND), Some(Outcome::Done));
    assert_eq!(c.membership(A, B), Membership::Dropped);
    assert!(c.nodes[A].view.health_reason.contains("dropped"));
    // Only A has the last write, so B must not be promoted without A.
    c.crash(A, POWER);
    c.restart(B);
    let refused = c.promote(B, 3 * SECOND);
    assert!(refused.is_err(), "{refused:?}");
    c.restart(A);
    c.must_promote(A);
    c.until_membership(A, B, Membership::Full);
    c.read_all(A);
    c.conclude();
}

#[test]
fn two_data_nodes_and_a_witness_survive_the_loss_of_the_witness() {
    let mut c = serving(3, options(2, 1));
    c.crash(2, POWER);
    c.run_for(5 * SECOND);
    c.must_write(A, 0, 3, 2);
    assert_eq!(c.membership(A, B), Membership::Full);
    c.crash(B, POWER);
    let write = c.write(A, 0, 9, 1);
    assert_eq!(
        c.outcome(write, 8 * SECOND),
        None,
        "one of three is too few"
    );
    assert_eq!(c.nodes[A].view.suspended, Suspended::Quorum);
    c.restart(2);
    assert_eq!(c.outcome(write, 5 * SECOND), Some(Outcome::Done));
    c.restart_and_catch_up(A, B);
    c.conclude();
}

#[test]
fn a_member_that_hangs_is_dropped_and_returns() {
    let mut c = serving(4, options(2, 1));
    c.must_write(A, 0, 3, 2);
    c.nodes[B].io.hung_until[JOURNAL] = c.now + 6 * SECOND;
    c.must_write(A, 0, 9, 1);
    assert_eq!(c.membership(A, B), Membership::Dropped);
    assert!(c.is_connected(A, B));
    c.until_membership(A, B, Membership::Full);
    assert!(c.now > 6 * SECOND);
    c.conclude();
}

#[test]
fn four_data_nodes_and_a_witness_survive_the_loss_of_two() {
    let mut c = serving(5, options(4, 1));
    c.must_write(A, 0, 3, 2);
    c.crash(C, POWER);
    c.must_write(A, 0, 5, 1);
    c.run_for(4 * SECOND);
    assert_eq!(
        c.membership(A, C),
        Membership::Full,
        "three are enough without"
    );
    c.crash(D, POWER);
    c.must_write(A, 0, 9, 1);
    c.crash(A, KILL);
    c.restart(C);
    c.restart(D);
    // Any node that can be promoted must have all acknowledged writes.
    let promoted = [B, C, D]
        .into_iter()
        .find(|&n| c.promote(n, 4 * SECOND) == Ok(()));
    c.read_all(promoted.expect("somebody can be"));
    c.conclude();
}

#[test]
fn no_node_is_dropped_when_the_policy_is_off() {
    let mut c = serving(
        6,
        Options {
            drop_after_ms: 0,
            ..options(2, 1)
        },
    );
    c.crash(B, POWER);
    let write = c.write(A, 0, 9, 1);
    assert_eq!(c.outcome(write, 8 * SECOND), None);
    c.crash(A, POWER);
    c.restart(B);
    assert!(is_no_quorum(&c.promote(B, 5 * SECOND)));
    c.restart(A);
    c.must_promote(A);
    c.conclude();
}

#[test]
fn an_operator_drops_a_node_and_returns_it() {
    let mut c = serving(7, options(3, 0));
    c.must_write(A, 0, 3, 2);
    assert!(is_other_primary(&c.drop_node(B, C)));
    assert!(is_failure(&c.drop_node(A, A), "is Primary"));
    assert_eq!(c.drop_node(A, C), Ok(()));
    assert_eq!(c.drop_node(A, C), Ok(()), "a repeated drop succeeds");
    assert_eq!(c.membership(A, C), Membership::Out);
    assert_eq!(c.peer_view(A, C).replication, ReplicationState::Off);
    c.must_write(A, 0, 9, 2);
    // C does not return automatically, not even under the next Primary, and cannot be promoted.
    c.run_for(5 * SECOND);
    c.must_demote(A);
    c.must_promote(B);
    assert_eq!(c.membership(B, C), Membership::Out);
    assert!(c.promote(C, SECOND).is_err());
    // Nodes can be dropped until only the Primary is left.
    assert_eq!(c.drop_node(B, A), Ok(()));
    c.must_write(B, 0, 11, 1);
    assert_eq!(c.return_node(B, A), Ok(()));
    assert_eq!(c.return_node(B, C), Ok(()));
    assert_eq!(c.membership(B, C), Membership::Full);
    c.crash(A, POWER);
    c.must_write(B, 0, 12, 2);
    c.restart_and_catch_up(B, A);
    c.conclude();
}

#[test]
fn a_drop_that_would_lose_the_quorum_is_refused() {
    let mut c = serving(8, options(3, 0));
    c.crash(C, POWER);
    c.run_for(4 * SECOND);
    assert!(is_no_quorum(&c.drop_node(A, B)));
    // Dropping the node that is down keeps the quorum.
    assert_eq!(c.drop_node(A, C), Ok(()));
    c.restart(C);
    c.run_for(2 * SECOND);
    assert_eq!(c.membership(A, C), Membership::Out);
    assert!(advises(
        &c.replace_node(A, C),
        NextStep::Return(name("cat"))
    ));
    assert_eq!(c.return_node(A, C), Ok(()));
    c.conclude();
}

#[test]
fn a_wiped_node_is_replaced_and_counts() {
    let mut c = serving(9, options(3, 0));
    c.must_write(A, 0, 3, 200);
    c.restart_wiped(C);
    assert_eq!(c.membership(A, C), Membership::Out);
    assert!(advises(
        &c.return_node(A, C),
        NextStep::Replace(name("cat"))
    ));
    assert_eq!(c.replace_node(A, C), Ok(()));
    assert_eq!(c.membership(A, C), Membership::Full);
    // With B down, every majority needs C's vote and journal.
    c.crash(B, POWER);
    c.must_write(A, 0, 9, 2);
    c.crash(A, POWER);
    c.restart(B);
    c.must_promote(C);
    c.read_all(C);
    c.restart_and_catch_up(C, A);
    c.conclude();
}

#[test]
fn a_node_replaced_under_a_new_name_loses_its_vote() {
    for (nodes, witnesses) in [(3, 0), (2, 1)] {
        let last = nodes - 1;
        let mut c = serving(9, options(nodes, witnesses));
        c.must_write(A, 0, 3, 200);
        let all = 0..nodes + witnesses;
        // The machine is lost. Its replacement has a new name, which all config files list.
        for node in all.clone() {
            c.crash(node, POWER);
            c.nodes[node].config.nodes[last] = "zoe".parse().expect("a name");
        }
        c.wipe(last);
        all.for_each(|node| c.restart(node));
        c.must_promote(A);
        assert_eq!(c.replace_node(A, last), Ok(()));
        c.until_membership(A, last, Membership::Full);
        let text = "is no longer in the config file, and does not count";
        assert!(has_logged(&c, A, text));
        // Lose another node. The remaining two must be a majority.
        c.crash(if nodes == 3 { B } else { 2 }, POWER);
        c.must_write(A, 0, 9, 2);
        c.crash(A, POWER);
        c.restart(if nodes == 3 { B } else { 2 });
        c.must_promote(last);
        c.restart_and_catch_up(last, A);
        c.conclude();
    }
}

#[test]
fn a_replacement_survives_a_crash_of_any_node() {
    for tenths in in_shard(0..40) {
        let mut c = serving(tenths, options(3, 0));
        c.must_write(A, 0, 3, 50);
        c.restart_wiped(C);
        let (deadline, peer) = (c.deadline(A, 5 * SECOND), node_id(C));
        c.admin(A, AdminCommand::Replace { peer, deadline });
        c.run_for(tenths * MS / 4);
        let broken = [A, B, C][usize::try_from(tenths % 3).unwrap_or(0)];
        c.crash(broken, POWER);
        c.run_for(SECOND);
        c.restart(broken);
        c.run_for(2 * SECOND);
        if c.primary().is_none() {
            c.must_promote(if tenths % 2 == 0 { A } else { B });
        }
        let primary = c.primary().expect("a Primary exists");
        c.must_write(primary, 0, 9, 2);
        // Repeat the command, because the crash may have aborted the first one.
        assert_eq!(c.replace_node(primary, C), Ok(()), "after {tenths}");
        assert_eq!(c.membership(primary, C), Membership::Full);
        c.conclude();
    }
}

#[test]
fn a_wiped_witness_is_replaced() {
    let mut c = serving(10, options(2, 1));
    c.must_write(A, 0, 3, 2);
    c.restart_wiped(2);
    assert_eq!(c.membership(A, 2), Membership::Out);
    assert_eq!(c.replace_node(A, 2), Ok(()));
    c.until_caught_up(A);
    c.run_for(SECOND);
    c.crash(A, POWER);
    c.must_promote(B);
    c.read_all(B);
    c.restart_and_catch_up(B, A);
    c.conclude();
}

#[test]
fn a_joining_node_does_not_count() {
    let mut c = serving(11, options(3, 0));
    c.must_write(A, 0, 3, 2);
    c.restart_wiped(C);
    // C receives records, but its acknowledgements never reach A.
    c.cut(C, A);
    let (deadline, peer) = (c.deadline(A, 2 * SECOND), node_id(C));
    let id = c.admin(A, AdminCommand::Replace { peer, deadline });
    let answer = c.answer(id, 5 * SECOND).expect("an answer");
    assert!(answer.is_err(), "{answer:?}");
    c.heal();
    c.run_for(5 * SECOND);
    c.until_membership(A, C, Membership::Full);
    c.conclude();
}

#[test]
fn a_drop_overtaken_by_another_loss_is_reverted() {
    // B dies before the drop of C is committed. The remaining nodes are not a majority of both
    // configs.
    let mut reverted = 0;
    for delay in 0..12 {
        let mut c = serving(delay, options(3, 1));
        c.must_write(A, 0, 3, 2);
        c.run_for(SECOND);
        let (deadline, peer) = (c.deadline(A, 5 * SECOND), node_id(C));
        c.admin(A, AdminCommand::Drop { peer, deadline });
        c.run_for(delay * 100 * US);
        c.crash(B, POWER);
        let write = c.write(A, 0, 9, 1);
        let done = c.outcome(write, 15 * SECOND) == Some(Outcome::Done);
        let dropped = c.membership(A, C) == Membership::Out && !c.nodes[A].view.changing;
        assert!(done || dropped, "delay {delay}: {:?}", c.nodes[A].view);
        reverted += usize::from(has_logged(&c, A, "is reverted"));
        c.restart(B);
        c.until_caught_up(A);
        c.conclude();
    }
    assert!(reverted > 0);
}

#[test]
fn nothing_commits_past_a_change_that_is_being_reverted() {
    // A is isolated while it drops C. After the partition, its lease resumes before any peer has
    // caught up.
    let mut reverted = 0;
    for delay in 0..24 {
        let mut c = serving(delay, options(3, 2));
        c.must_write(A, 0, 3, 2);
        c.run_for(SECOND);
        let (deadline, peer) = (c.deadline(A, 5 * SECOND), node_id(C));
        c.admin(A, AdminCommand::Drop { peer, deadline });
        c.run_for(delay * 50 * US);
        c.isolate(A);
        c.write(A, 0, 9, 40);
        c.write(A, 0, 70, 80);
        c.run_for(6 * SECOND);
        c.nodes[B].io.slow[JOURNAL] = 10;
        c.heal();
        if delay % 2 == 0 {
            c.isolate(D);
        }
        c.run_for(6 * SECOND);
        reverted += usize::from(has_logged(&c, A, "is reverted"));
        c.heal();
        c.nodes[B].io.slow[JOURNAL] = 1;
        c.must_write(A, 0, 11, 1);
        c.conclude();
    }
    assert!(reverted > 0);
}

#[test]
fn a_change_is_committed_by_the_next_primary() {
    for tenths in in_shard(0..40) {
        let mut c = serving(tenths, options(3, 1));
        c.must_write(A, 0, 3, 2);
        let (deadline, peer) = (c.deadline(A, 5 * SECOND), node_id(C));
        c.admin(A, AdminCommand::Drop { peer, deadline });
        c.run_for(tenths * MS / 10);
        c.crash(A, POWER);
        c.must_promote(B);
        c.read_all(B);
        c.must_write(B, 0, 9, 2);
        c.restart(A);
        c.until_membership(B, A, Membership::Full);
        if c.membership(B, C) == Membership::Out {
            assert_eq!(c.return_node(B, C), Ok(()));
        }
        c.conclude();
    }
}

#[test]
fn a_promotion_that_drops_a_member_survives_a_crash_at_any_time() {
    for tenths in in_shard(0..60) {
        let mut c = serving(tenths, options(2, 1));
        c.must_write(A, 0, 3, 2);
        c.crash(A, POWER);
        c.begin_promote(B, 5 * SECOND);
        c.run_for(900 * MS + tenths * 4 * MS);
        c.crash(B, POWER);
        c.restart(A);
        // A can be promoted, unless B's epoch record has already dropped it.
        if c.promote(A, 4 * SECOND).is_err() {
            c.restart(B);
            c.must_promote(B);
        } else {
            c.restart(B);
        }
        let primary = c.primary().expect("a Primary exists");
        c.read_all(primary);
        c.until_membership(primary, 1 - primary, Membership::Full);
        c.conclude();
    }
}

#[test]
fn a_two_node_cluster_stalls_until_the_stop_of_the_peer_is_confirmed() {
    let mut c = serving(12, options(2, 0));
    c.must_write(A, 0, 3, 2);
    assert!(is_failure(&c.confirm_stopped(A, B), "connected"));
    c.crash(B, POWER);
    let write = c.write(A, 0, 9, 1);
    assert_eq!(c.outcome(write, 8 * SECOND), None);
    assert_eq!(c.confirm_stopped(A, B), Ok(()));
    assert_eq!(c.outcome(write, SECOND), Some(Outcome::Done));
    // The drop survives a restart, because it was durable before any write relied on it.
    c.crash(A, POWER);
    c.restart(A);
    c.must_promote(A);
    c.must_write(A, 0, 12, 2);
    // B has restarted, so it cannot rule out that A continued alone (F3).
    c.crash(A, POWER);
    c.restart(B);
    assert!(is_no_quorum(&c.promote(B, 3 * SECOND)));
    assert_eq!(c.confirm_stopped(B, A), Ok(()));
    assert!(
        is_no_quorum(&c.promote(B, 3 * SECOND)),
        "A may have gone on alone"
    );
    c.restart(A);
    c.must_promote(A);
    // B becomes a member again without an operator.
    c.until_membership(A, B, Membership::Full);
    c.read_all(A);
    c.conclude();
}

#[test]
fn in_a_two_node_cluster_a_confirmed_stop_reverts_an_interrupted_return() {
    let mut stuck = 0;
    for tenths in 0..60 {
        let mut c = serving(tenths, options(2, 0));
        c.crash(B, KILL);
        c.run_for(3 * SECOND);
        assert_eq!(c.confirm_stopped(A, B), Ok(()));
        c.must_write(A, 0, 3, 2);
        c.restart(B);
        let changes = |c: &Cluster| c.nodes[A].view.changing;
        assert!(c.run_until(20 * SECOND, changes));
        c.run_for(tenths * MS / 20);
        c.crash(B, KILL);
        let write = c.write(A, 0, 9, 1);
        if c.outcome(write, 6 * SECOND).is_none() {
            stuck += 1;
            assert_eq!(c.confirm_stopped(A, B), Ok(()));
            assert_eq!(c.outcome(write, 5 * SECOND), Some(Outcome::Done));
        }
        // B's log does not allow a promotion, because only A knows whether the return was reverted.
        c.crash(A, KILL);
        c.restart(B);
        assert!(is_no_quorum(&c.promote(B, 2 * SECOND)));
        assert_eq!(c.confirm_stopped(B, A), Ok(()));
        assert!(is_no_quorum(&c.promote(B, 2 * SECOND)));
        c.restart(A);
        c.must_promote(A);
        c.until_membership(A, B, Membership::Full);
        c.read_all(A);
        c.conclude();
    }
    assert!(stuck > 0);
}

#[test]
fn in_a_two_node_cluster_a_confirmed_stop_allows_the_promotion() {
    let mut c = serving(13, options(2, 0));
    c.must_write(A, 0, 3, 2);
    c.run_for(SECOND);
    c.crash(A, POWER);
    assert!(is_no_quorum(&c.promote(B, 4 * SECOND)));
    assert_eq!(c.confirm_stopped(B, A), Ok(()));
    // After a confirmed stop, the promotion does not wait for the lease.
    assert_eq!(c.promote(B, 300 * MS), Ok(()));
    c.read_all(B);
    c.must_write(B, 0, 9, 2);
    c.restart(A);
    c.until_membership(B, A, Membership::Full);
    c.must_write(B, 0, 12, 2);
    c.conclude();
}

#[test]
fn in_a_two_node_cluster_a_node_can_take_over_right_after_its_return() {
    for seed in 0..20 {
        let mut c = serving(seed, options(2, 0));
        c.crash(B, KILL);
        c.run_for(3 * SECOND);
        assert_eq!(c.confirm_stopped(A, B), Ok(()));
        c.must_write(A, 0, 3, 2);
        c.restart(B);
        c.until_membership(A, B, Membership::Full);
        assert!(c.run_until(SECOND, |c| !c.nodes[A].view.changing));
        c.run_for(20 * MS);
        c.crash(A, KILL);
        c.run_for(SECOND);
        assert_eq!(c.confirm_stopped(B, A), Ok(()));
        assert_eq!(c.promote(B, SECOND), Ok(()), "seed {seed}");
        c.read_all(B);
        c.conclude();
    }
}

#[test]
fn a_confirmed_stop_is_cancelled_when_the_node_reconnects() {
    let mut c = serving(14, options(2, 0));
    c.must_write(A, 0, 3, 2);
    c.must_demote(A);
    c.crash(A, KILL);
    c.run_for(SECOND);
    assert_eq!(c.confirm_stopped(B, A), Ok(()));
    c.restart(A);
    c.run_for(2 * SECOND);
    assert!(has_logged(&c, B, "is off is cancelled"));
    c.crash(A, POWER);
    assert!(is_no_quorum(&c.promote(B, 4 * SECOND)));
    c.restart(A);
    c.must_promote(B);
    c.conclude();
}

#[test]
fn in_a_two_node_cluster_no_promotion_relies_on_a_pending_drop() {
    // A drops B, and loses power before B receives the record. B is promoted after the operator
    // confirms that A is stopped.
    let mut refused = 0;
    for tenths in 0..40 {
        let mut c = serving(tenths, options(2, 0));
        c.must_write(A, 0, 3, 2);
        c.run_for(SECOND);
        let (deadline, peer) = (c.deadline(A, 5 * SECOND), node_id(B));
        c.admin(A, AdminCommand::Drop { peer, deadline });
        c.run_for(tenths * MS / 20);
        c.isolate(A);
        c.run_for(20 * MS);
        c.crash(A, POWER);
        c.run_for(3 * SECOND);
        assert_eq!(c.confirm_stopped(B, A), Ok(()));
        let promoted = c.promote(B, 5 * SECOND) == Ok(());
        if promoted {
            c.must_write(B, 0, 9, 2);
        }
        c.crash(B, POWER);
        c.heal();
        c.restart(A);
        let alone = c.promote(A, 2 * SECOND);
        assert!(!promoted || is_no_quorum(&alone), "{tenths}: {alone:?}");
        refused += usize::from(promoted && has_logged(&c, A, "is dropped"));
        c.restart(B);
        c.conclude();
    }
    assert!(refused > 0);
}

#[test]
fn in_a_two_node_cluster_a_wiped_node_is_replaced_after_a_confirmed_stop() {
    let mut c = serving(15, options(2, 0));
    c.must_write(A, 0, 3, 20);
    c.crash(B, KILL);
    c.run_for(2 * SECOND);
    assert_eq!(c.confirm_stopped(A, B), Ok(()));
    c.must_write(A, 0, 9, 2);
    c.wipe(B);
    c.restart(B);
    c.run_for(2 * SECOND);
    assert_eq!(c.replace_node(A, B), Ok(()));
    c.must_write(A, 0, 12, 2);
    c.must_demote(A);
    c.finish_on(B);
}

#[test]
fn a_blank_node_past_the_journal_resyncs_once_it_has_a_config() {
    let mut c = Cluster::new(7, options(3, 0));
    c.run_for(SECOND);
    // C grants the first epoch, and crashes before it receives the config.
    c.hold(A, C, APPEND);
    c.must_promote(A);
    c.crash(C, POWER);
    c.net.snags.clear();
    c.heal();
    super::resync::fill_the_journal(&mut c, A);
    // The newest config is not committed, so C does not adopt it from A. C adopts the first config
    // from B instead.
    let (deadline, peer) = (c.deadline(A, SECOND), node_id(B));
    let drop = c.admin(A, AdminCommand::Drop { peer, deadline });
    c.crash(B, KILL);
    c.restart(C);
    c.run_for(2 * SECOND);
    assert!(c.answer(drop, 0).is_some_and(|a| a.is_err()) && c.nodes[A].view.changing);
    c.restart(B);
    c.until_caught_up(A);
    assert!(has_logged(&c, C, "joined the new resource"));
    c.must_write(A, 0, 3, 2);
    c.conclude();
}

#[test]
fn a_returning_node_counts_only_after_it_has_caught_up() {
    let mut c = serving(12, options(2, 0));
    c.must_write(A, 0, 3, 2);
    c.until_caught_up(A);
    assert_eq!(c.drop_node(A, B), Ok(()));
    c.must_write(A, 0, 9, 40);
    let end = c.nodes[A].view.committed;
    // B has stayed connected, but its journal hangs for a while.
    c.nodes[B].io.hung_until[JOURNAL] = c.now + 2 * SECOND;
    let (deadline, peer) = (c.deadline(A, 5 * SECOND), node_id(B));
    let id = c.admin(A, AdminCommand::Return { peer, deadline });
    c.run_for(100 * MS);
    assert_eq!(c.membership(A, B), Membership::Joining);
    let write = c.write(A, 0, 50, 2);
    assert_eq!(c.outcome(write, SECOND), Some(Outcome::Done));
    assert_eq!(c.answer(id, 5 * SECOND), Some(Ok(())));
    assert!(c.nodes[B].view.durable >= end);
    c.conclude();
}

#[test]
fn a_joining_node_need_not_have_the_record_that_admitted_another() {
    let mut c = serving(15, options(3, 0));
    c.must_write(A, 0, 3, 2);
    c.until_caught_up(A);
    assert_eq!(c.drop_node(A, C), Ok(()));
    assert_eq!(c.drop_node(A, B), Ok(()));
    c.must_write(A, 0, 9, 2);
    // C has every record from before its return began, but its acknowledgement is delayed.
    c.hold(C, A, ACK);
    let (deadline, peer) = (c.deadline(A, 5 * SECOND), node_id(C));
    let id = c.admin(A, AdminCommand::Return { peer, deadline });
    c.until_intercepted();
    let before = c.nodes[A].view.committed;
    // Meanwhile C's journal hangs, and B becomes a member.
    c.nodes[C].io.hung_until[JOURNAL] = c.now + SECOND;
    c.must_write(A, 0, 12, 2);
    assert_eq!(c.return_node(A, B), Ok(()));
    assert_eq!(c.membership(A, C), Membership::Joining);
    c.heal();
    c.until_membership(A, C, Membership::Full);
    assert!(c.nodes[C].view.durable <= before, "it hangs still");
    assert_eq!(c.answer(id, SECOND), Some(Ok(())));
    c.must_write(A, 0, 15, 2);
    c.conclude();
}

#[test]
fn in_a_two_node_cluster_a_confirmed_stop_drops_a_peer_whose_disk_hung() {
    let mut c = serving(
        23,
        Options {
            nodes: 2,
            drop_after_ms: 1500,
            ..Options::default()
        },
    );
    c.must_write(A, 0, 3, 2);
    c.until_caught_up(A);
    c.nodes[B].io.hung_until[JOURNAL] = c.now + 60 * SECOND;
    let write = c.write(A, 0, 3, 1);
    c.run_for(4 * SECOND);
    c.crash(B, KILL);
    c.run_for(SECOND);
    let confirmed = c.command(A, AdminCommand::ConfirmStopped { peer: node_id(B) });
    assert_eq!(confirmed, Ok(()));
    assert_eq!(c.outcome(write, 5 * SECOND), Some(Outcome::Done));
    c.nodes[B].io.hung_until[JOURNAL] = 0;
    c.restart_and_catch_up(A, B);
    c.conclude();
}

#[test]
fn a_drop_cancels_a_waiting_return() {
    let mut c = serving(24, options(3, 0));
    c.must_write(A, 0, 3, 2);
    assert_eq!(c.drop_node(A, C), Ok(()));
    c.crash(C, KILL);
    let (deadline, peer) = (c.deadline(A, 600 * SECOND), node_id(C));
    let waits = c.admin(A, AdminCommand::Return { peer, deadline });
    c.run_for(SECOND);
    assert_eq!(c.drop_node(A, C), Ok(()));
    let ended = c.answer(waits, SECOND).expect("an answer");
    assert!(is_failure(&ended, "cancelled by the drop"), "{ended:?}");
    c.restart(C);
    c.run_for(2 * SECOND);
    assert_eq!(c.membership(A, C), Membership::Out);
    assert_eq!(c.return_node(A, C), Ok(()));
    c.conclude();
}

#[test]
fn the_second_of_two_members_is_admitted_as_soon_as_its_merge_ends() {
    for seed in 0..6 {
        let mut c = serving(seed, options(2, 0));
        c.crash(B, KILL);
        c.run_for(2 * SECOND);
        assert_eq!(c.confirm_stopped(A, B), Ok(()));
        super::resync::fill_the_journal(&mut c, A);
        c.nodes[B].io.slow[STORE] = 100;
        c.restart(B);
        let (deadline, peer) = (c.deadline(A, 60 * SECOND), node_id(B));
        c.admin(A, AdminCommand::Return { peer, deadline });
        assert!(c.run_until(20 * SECOND, |c| c.nodes[B].resync.merging.is_some()));
        assert!(c.run_until(20 * SECOND, |c| c.nodes[B].resync.merging.is_none()));
        let is_member = |c: &Cluster| c.membership(A, B) == Membership::Full;
        assert!(c.run_until(30 * MS, is_member), "seed {seed}");
        c.conclude();
    }
}

#[test]
fn in_a_two_node_cluster_a_merging_node_is_not_yet_a_member() {
    for seed in 0..3 {
        let mut c = serving(seed, options(2, 0));
        super::resync::fill_the_journal(&mut c, A);
        c.crash(B, KILL);
        c.run_for(2 * SECOND);
        assert_eq!(c.confirm_stopped(A, B), Ok(()));
        super::resync::fill_the_journal(&mut c, A);
        c.nodes[B].io.slow[STORE] = 2000;
        c.restart(B);
        let (deadline, peer) = (c.deadline(A, 60 * SECOND), node_id(B));
        let id = c.admin(A, AdminCommand::Return { peer, deadline });
        assert!(c.run_until(20 * SECOND, |c| c.nodes[B].resync.merging.is_some()));
        // Write more than B's journal holds while B merges.
        super::resync::fill_the_journal(&mut c, A);
        assert!(c.nodes[B].resync.merging.is_some(), "the store is slow");
        assert_ne!(c.membership(A, B), Membership::Full);
        c.nodes[B].io.slow[STORE] = 1;
        assert_eq!(c.answer(id, 60 * SECOND), Some(Ok(())));
        c.until_membership(A, B, Membership::Full);
        c.must_write(A, 0, 12, 2);
        c.must_demote(A);
        c.finish_on(B);
    }
}
