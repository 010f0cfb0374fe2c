//! Which nodes may serve while others are down, and when I/O resumes.

use replicator::OnNoQuorum;
use replicator::io::AdminCommand;
use replicator::view::{Health, Role, Suspended};

use super::*;

fn io_error(nodes: usize) -> Options {
    Options {
        on_no_quorum: OnNoQuorum::IoError,
        ..of_nodes(nodes)
    }
}

#[test]
fn a_pause_longer_than_the_lease_fails_no_request() {
    for turn in 0..20 {
        let mut c = serving(turn, io_error(3));
        c.must_write(A, 0, 3, 1);
        // A pauses as in a live migration of its virtual machine. Its peers stay up.
        c.freeze(A, 1500 * MS + turn * 10 * MS);
        let ids = [c.write(A, 0, 4, 1), c.read(A, 0, 3, 1)];
        for id in ids {
            assert_eq!(c.outcome(id, 5 * SECOND), Some(Outcome::Done), "{turn}");
        }
        c.conclude();
    }
}

#[test]
fn quorum() {
    // Peers leave one after the other. Requests succeed while a majority is up, fail without one,
    // and succeed again when it is restored.
    for nodes in [3, 4, 5] {
        let mut c = serving(nodes as u64, io_error(nodes));
        let majority = nodes / 2 + 1;
        for away in 1..nodes {
            c.crash(nodes - away, POWER);
            c.run_for(4 * SECOND);
            let left = nodes - away;
            let write = c.write(A, 0, 3, 1);
            let read = c.read(A, 0, 3, 1);
            let wanted = if left >= majority {
                Outcome::Done
            } else {
                Outcome::Error
            };
            for id in [write, read] {
                assert_eq!(c.outcome(id, SECOND), Some(wanted), "{left} of {nodes}");
            }
            let view = &c.nodes[A].view;
            assert_eq!(view.quorum, left >= majority);
            let health = if left >= majority {
                Health::Degraded
            } else {
                Health::Down
            };
            assert_eq!(view.health, health);
        }
        for node in 1..majority {
            c.restart(node);
        }
        assert!(c.run_until(5 * SECOND, |c| c.nodes[A].view.quorum));
        c.must_write(A, 0, 4, 1);
        c.conclude();
    }
    // Both peers are lost around the time of a write. If the write was acknowledged, it must
    // survive.
    for offset in in_shard(0..40) {
        let mut c = serving(offset, io_error(3));
        c.cut_both(A, B);
        let write = c.write(A, 0, 3, 1);
        c.run_for(offset * 50 * US);
        c.cut_both(A, C);
        let answered = c.outcome(write, 4 * SECOND);
        assert!(answered.is_some(), "nothing waits for ever");
        c.must_promote(B);
        c.read_all(B);
        c.heal();
        c.conclude();
    }
}

#[test]
fn quorum_degraded_join() {
    // A cluster of four needs three nodes. Either of the two missing nodes restores the quorum.
    for joins in [C, D] {
        let mut c = serving(5, io_error(4));
        c.must_write(A, 0, 3, 2);
        c.until_caught_up(A);
        c.crash(C, POWER);
        c.crash(D, KILL);
        c.run_for(2 * SECOND);
        let failed = c.write(A, 0, 3, 1);
        assert_eq!(c.outcome(failed, SECOND), Some(Outcome::Error));
        c.restart_and_catch_up(A, joins);
        assert!(c.run_until(SECOND, |c| c.nodes[A].view.quorum));
        c.must_write(A, 0, 3, 1);
        // Losing B costs the quorum again, until the other missing node returns.
        c.crash(B, POWER);
        c.run_for(2 * SECOND);
        let failed = c.write(A, 0, 3, 1);
        assert_eq!(c.outcome(failed, SECOND), Some(Outcome::Error));
        c.restart_and_catch_up(A, C + D - joins);
        assert!(c.run_until(SECOND, |c| c.nodes[A].view.quorum));
        c.must_write(A, 0, 3, 1);
        c.conclude();
    }
}

#[test]
fn quorum_failover_reconnect() {
    // A is isolated and B takes over. A first reconnects to C, which was Secondary throughout.
    for seed in 0..10 {
        let mut c = serving(seed, io_error(3));
        c.must_write(A, 0, 3, 2);
        c.isolate(A);
        let lost = c.write(A, 0, 5, 3);
        assert_eq!(c.outcome(lost, 3 * SECOND), Some(Outcome::Error));
        c.must_promote(B);
        c.must_write(B, 0, 4, 20);
        c.heal_link(A, C);
        c.run_for(3 * SECOND);
        c.must_write(B, 0, 5, 1);
        c.heal_link(A, B);
        c.until_caught_up(B);
        assert!(has_logged(&c, A, "discarding uncommitted records"));
        c.conclude();
    }
}

#[test]
fn quorum_isolate_primary() {
    // A loses B and notices, then loses C silently. The next write is not acknowledged. B takes
    // over, and A returns without a split brain by discarding that write.
    for seed in 0..10 {
        let mut c = serving(seed, io_error(3));
        c.must_write(A, 0, 3, 2);
        c.cut_both(A, B);
        assert!(c.run_until(5 * SECOND, |c| !c.is_connected(A, B)));
        c.must_write(A, 0, 3, 1);
        c.cut_both(A, C);
        let lost = c.write(A, 0, 3, 1);
        assert_eq!(c.outcome(lost, 3 * SECOND), Some(Outcome::Error));
        c.must_demote(A);
        c.must_promote(B);
        c.must_write(B, 0, 4, 1);
        c.heal();
        c.until_caught_up(B);
        assert!(has_logged(&c, A, "discarding uncommitted records"));
        assert!((0..3).all(|n| !has_logged(&c, n, "rolled back")));
        c.conclude();
    }
    // Even the fastest possible promotion must wait until A's lease has expired.
    for seed in 0..10 {
        let mut c = serving(seed, Options::default());
        c.start_clients(2, 3, MS);
        c.run_for(50 * MS);
        c.isolate(A);
        let isolated = c.now;
        c.must_promote(if seed % 2 == 0 { B } else { C });
        assert!(c.now - isolated >= 800 * MS, "the lease still ran");
        assert_eq!(c.nodes[A].view.suspended, Suspended::Quorum);
        c.stop_clients();
        c.conclude();
    }
}

#[test]
fn quorum_lost_uuid() {
    // B is isolated. A is promoted with C's vote and writes. A frame to C is lost, and then A is
    // isolated too. B and C must continue with every write that A may have acknowledged.
    let frames = [APPEND, HEARTBEAT];
    for (i, kind) in frames.into_iter().enumerate() {
        for skipped in 0..4 {
            let mut c = serving(i as u64, Options::default());
            c.must_write(A, 0, 3, 2);
            c.until_caught_up(A);
            c.must_demote(A);
            c.isolate(B);
            c.start_clients(1, 2, MS / 2);
            c.begin_promote(A, 3 * SECOND);
            c.run_for(skipped * 2 * MS);
            c.break_before(A, C, kind);
            c.until_intercepted();
            c.isolate(A);
            c.run_for(200 * MS);
            c.stop_clients();
            c.heal_link(B, C);
            c.must_promote(B);
            assert!(c.nodes[A].view.epoch < c.nodes[B].view.epoch);
            c.must_write(B, 0, 4, 1);
            c.read_all(B);
            c.heal();
            c.until_caught_up(B);
            c.conclude();
        }
    }
}

#[test]
fn quorum_tiebreaker() {
    // The link between A and B is cut, and C reaches both. A keeps serving, and B never gets C's
    // vote.
    let mut c = serving(6, Options::default());
    c.clients.big_percent = 0;
    c.start_clients(1, 2, 50 * MS);
    c.cut_both(A, B);
    for _ in 0..3 {
        let refused = c.promote(B, 3 * SECOND);
        assert!(refused.is_err());
        assert_eq!(c.primary(), Some(A));
    }
    c.must_write(A, 0, 3, 1);
    let epoch = c.nodes[A].view.epoch;
    // C loses A during B's promotion. B serves only after A's lease has expired, which the harness
    // checks.
    let promoted = c.begin_promote(B, 5 * SECOND);
    c.cut_both(A, C);
    let read = c.read(A, 0, 3, 1);
    assert_eq!(c.outcome(read, SECOND), Some(Outcome::Done));
    assert_eq!(c.answer(promoted, 6 * SECOND), Some(Ok(())));
    let late = c.read(A, 0, 3, 1);
    assert_eq!(c.outcome(late, SECOND), None);
    // C switches back to A. The old Primary still answers nothing until it is promoted again.
    c.heal_link(A, C);
    c.cut_both(B, C);
    assert_eq!(c.outcome(late, 400 * MS), None);
    c.must_promote(A);
    assert!(c.nodes[A].view.epoch > epoch);
    c.read_all(A);
    c.conclude();
}

#[test]
fn quorum_suspend_timeout() {
    // D is down and C's journal hangs, so only two of the required three nodes have the write. It
    // completes when C's journal recovers or D returns.
    for thaws in [false, true] {
        let mut c = serving(8, of_nodes(4));
        c.crash(D, POWER);
        c.run_for(100 * MS);
        c.nodes[C].io.slow[0] = 5_000;
        let write = c.write(A, 0, 3, 2);
        c.run_for(MS);
        c.nodes[C].io.slow[0] = if thaws { 1 } else { 1_000_000 };
        assert_eq!(c.outcome(write, 300 * MS), None);
        if !thaws {
            c.restart(D);
        }
        // The write in flight on C may take ten times the slow mean.
        assert_eq!(c.outcome(write, 20 * SECOND), Some(Outcome::Done));
        c.must_write(A, 0, 3, 1);
        if !thaws {
            // Kill C to abandon its hung write.
            c.crash(C, KILL);
            c.nodes[C].io.slow[0] = 1;
        }
        c.conclude();
    }
}

#[test]
fn quorum_suspended_cancel() {
    // The operator can demote a Primary whose I/O waits for a majority. The clients are dropped at
    // once, and the demotion ends after about one lease.
    let mut c = serving(9, Options::default());
    c.must_write(A, 0, 3, 2);
    c.isolate(A);
    c.run_for(1500 * MS);
    let write = c.write(A, 0, 4, 1);
    let read = c.read(A, 0, 3, 1);
    assert_eq!(c.outcome(write, SECOND), None);
    assert_eq!(c.outcome(read, 0), None);
    let before = c.now;
    let demote = c.admin(A, AdminCommand::Demote);
    assert_eq!(c.outcome(write, 100 * MS), Some(Outcome::Dropped));
    assert_eq!(c.outcome(read, 100 * MS), Some(Outcome::Dropped));
    assert_eq!(c.answer(demote, 5 * SECOND), Some(Ok(())));
    assert!(c.now - before < 1500 * MS);
    assert!(!c.nodes[A].view.serving);
    // No peer received the demote record. They wait for the lease instead, which has already
    // expired.
    c.must_promote(B);
    c.heal();
    c.conclude();
}

#[test]
fn concurrent_demotions_return_only_when_the_node_is_secondary() {
    // The second demotion arrives while the first waits for a majority.
    let mut c = serving(9, Options::default());
    c.isolate(A);
    c.run_for(10 * MS);
    let first = c.admin(A, AdminCommand::Demote);
    c.run_for(10 * MS);
    let second = c.admin(A, AdminCommand::Demote);
    for demote in [first, second] {
        assert_eq!(c.answer(demote, 100 * MS), None);
    }
    assert_eq!(c.nodes[A].view.role, Role::Primary);
    for demote in [first, second] {
        assert_eq!(c.answer(demote, 5 * SECOND), Some(Ok(())));
        assert_eq!(c.nodes[A].view.role, Role::Secondary);
    }
    c.heal();
    c.conclude();
}
