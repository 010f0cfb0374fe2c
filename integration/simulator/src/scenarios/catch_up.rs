//! Nodes that were offline catch up from the Primary's journal.

use replicator::io::AdminCommand;

use super::*;
use crate::model::disk_queue::{JOURNAL, KINDS};

#[test]
fn resync() {
    // Two nodes leave with a write in between, and return in the same order. Each receives only the
    // records that it lacks, and the other nodes receive nothing.
    let mut c = serving(1, of_nodes(5));
    c.must_write(A, 0, 0, 8);
    c.until_caught_up(A);
    c.crash(E, KILL);
    c.must_write(A, 0, 3, 100);
    c.crash(D, KILL);
    c.must_write(A, 0, 50, 20);
    for (node, lacks) in [(E, 120), (D, 20)] {
        let before: Vec<u64> = (0..5).map(|n| c.sent(A, n)).collect();
        c.restart_and_catch_up(A, node);
        let got: Vec<u64> = (0..5).map(|n| c.sent(A, n) - before[n]).collect();
        // The upper bound allows for batch headers, and for resending the node's last batch.
        assert!((lacks + 1..lacks + 130).contains(&got[node]), "{got:?}");
        assert_eq!(got[B] + got[C], 0, "{got:?}");
    }
    c.conclude();
}

#[test]
fn uuid_detach_resync() {
    // C's journal fails while the Primary writes. C returns with the same disk, and lacks the
    // writes since the failure.
    let mut c = serving(2, Options::default());
    c.must_write(A, 0, 0, 200);
    // Keep the last batch small, because it is sent again when C returns.
    c.must_write(A, 0, 0, 1);
    let has_all = |c: &Cluster| c.nodes[C].view.durable == c.nodes[A].view.admitted;
    assert!(c.run_until(SECOND, has_all));
    c.fail_next_journal_write(C);
    c.must_write(A, 0, 3, 1);
    let failed = |c: &Cluster| c.nodes[C].view.failed;
    assert!(c.run_until(SECOND, failed));
    c.must_write(A, 0, 3, 30);
    c.crash(C, KILL);
    let before = c.sent(A, C);
    c.restart_and_catch_up(A, C);
    assert!((30..100).contains(&(c.sent(A, C) - before)));
    c.conclude();
}

#[test]
fn uuid_disconnect_resync() {
    // While the Primary writes, C is disconnected by the operator at either end, or by a network
    // failure.
    for how in 0..3 {
        let mut c = serving(3, Options::default());
        c.must_write(A, 0, 0, 200);
        c.must_write(A, 0, 3, 1);
        c.until_caught_up(A);
        match how {
            0 => c.disconnect(A, C),
            1 => c.disconnect(C, A),
            _ => {
                c.reset(A, C);
                c.cut_both(A, C);
            }
        }
        assert!(c.run_until(5 * SECOND, |c| !c.is_connected(A, C)));
        let before = c.sent(A, C);
        c.must_write(A, 0, 3, 30);
        assert_eq!(c.sent(A, C), before);
        match how {
            0 | 1 => c.connect(A, C),
            _ => c.heal_link(A, C),
        }
        c.until_follows(A, C);
        assert!((30..100).contains(&(c.sent(A, C) - before)));
        c.conclude();
    }
}

#[test]
fn resync_after_primary_crash() {
    // The Primary crashes with writes in flight. Another node is promoted and gets no writes, and
    // then the old Primary returns.
    for seed in in_shard(0..30) {
        let mut c = serving(seed, Options::default());
        c.must_write(A, 0, 0, 8);
        for block in 0..20 {
            c.write(A, 0, block, 3);
        }
        c.run_for(seed * 100 * US);
        c.crash(A, seed % 3 > 0);
        let next = if seed % 2 == 0 { B } else { C };
        c.must_promote(next);
        c.restart_and_catch_up(next, A);
        c.until_caught_up(next);
        assert!((0..3).all(|n| c.nodes[n].view.disk_state == DiskState::UpToDate));
        c.conclude();
    }
}

#[test]
fn resync_discard() {
    // A range that was trimmed while C was offline reads as zeroes on C. The zeroes are not sent
    // over the network.
    let mut c = serving(4, Options::default());
    c.must_write(A, 0, 0, 200);
    c.must_write(A, 0, 200, 200);
    c.until_caught_up(A);
    c.crash(C, POWER);
    let zeroed = c.zero(A, 0, 10, 380);
    assert_eq!(c.outcome(zeroed, SECOND), Some(Outcome::Done));
    c.must_write(A, 0, 20, 1);
    let before = c.sent(A, C);
    c.restart_and_catch_up(A, C);
    assert!(
        c.sent(A, C) - before < 250,
        "one old batch and two small ones"
    );
    c.must_demote(A);
    c.finish_on(C);
}

#[test]
fn resync_double_target() {
    // Two nodes catch up at different speeds while clients write.
    for seed in 0..5 {
        let mut c = serving(seed, of_nodes(5));
        c.clients.big_percent = 2;
        c.crash(D, POWER);
        c.start_clients(2, 3, 5 * MS);
        c.run_for(300 * MS);
        c.crash(E, KILL);
        c.run_for(300 * MS);
        c.nodes[E].io.slow = [30; KINDS];
        c.restart(D);
        c.restart(E);
        c.until_follows(A, D);
        c.until_follows(A, E);
        c.stop_clients();
        c.conclude();
    }
}

#[test]
fn resync_finish2() {
    // One of two lagging nodes catches up first. This must not change the state of the other node.
    let mut c = serving(6, of_nodes(5));
    c.crash(D, KILL);
    c.crash(E, KILL);
    for block in 0..40 {
        c.must_write(A, 0, block, 50);
    }
    c.restart(D);
    c.restart(E);
    c.run_until(SECOND, |c| c.nodes[E].view.primary == Some(node_id(A)));
    c.nodes[E].io.slow[0] = 300;
    c.until_follows(A, D);
    assert!(c.is_connected(A, E) && c.peer_disk(A, E) == DiskState::Outdated);
    assert!(!c.is_too_far(A, E));
    assert_eq!(c.nodes[E].view.disk_state, DiskState::Outdated);
    assert_eq!(c.nodes[D].view.disk_state, DiskState::UpToDate);
    c.nodes[E].io.slow[0] = 1;
    c.until_follows(A, E);
    assert_eq!(c.nodes[D].view.disk_state, DiskState::UpToDate);
    c.conclude();
}

#[test]
fn busy_resync() {
    // The returning node catches up although clients write continuously.
    for seed in 0..5 {
        let mut c = serving(seed, Options::default());
        c.clients.big_percent = 0;
        c.crash(C, POWER);
        c.start_clients(2, 8, MS);
        c.run_for(500 * MS);
        c.restart(C);
        let before = c.oracle().acknowledged;
        c.until_follows(A, C);
        assert!(c.oracle().acknowledged > before, "clients were not held up");
        c.stop_clients();
        c.conclude();
    }
}

#[test]
fn busy_resync_start() {
    // Writes are in flight at the moment when C reconnects.
    for tenths in in_shard(0..40) {
        let mut c = serving(tenths, Options::default());
        c.reset(A, C);
        c.cut_both(A, C);
        assert!(c.run_until(5 * SECOND, |c| !c.is_connected(A, C)));
        c.must_write(A, 0, 0, 30);
        c.heal_link(A, C);
        c.run_until(SECOND, |c| c.is_connected(C, A));
        c.run_for(tenths * 50 * US);
        let writes: Vec<u64> = (0..30).map(|i| c.write(A, 0, i, 2)).collect();
        c.until_follows(A, C);
        for id in writes {
            assert_eq!(c.outcome(id, SECOND), Some(Outcome::Done));
        }
        c.crash(A, POWER);
        c.finish_on(C);
    }
}

#[test]
fn brief_resync_oos() {
    // C is disconnected very briefly, with writes before, during and after the gap. A report, the
    // first batch or its acknowledgement is delayed.
    for (i, (from, kind)) in [(C, REPORT), (A, REPORT), (A, APPEND), (C, ACK)]
        .into_iter()
        .enumerate()
    {
        for offset in 0..10 {
            let mut c = serving(i as u64 * 10 + offset, Options::default());
            c.must_write(A, 0, 0, 8);
            c.until_caught_up(A);
            c.write(A, 0, 3, 2);
            c.run_for(offset * 60 * US);
            c.reset(A, C);
            c.write(A, 0, 4, 2);
            c.hold(from, A + C - from, kind);
            c.until_intercepted();
            for block in 0..8 {
                c.write(A, 0, block, 1);
                c.run_for(offset * 20 * US);
            }
            c.heal();
            c.write(A, 0, 5, 2);
            c.until_follows(A, C);
            // Fail over to C, to check its copy.
            c.crash(A, POWER);
            c.finish_on(C);
        }
    }
}

#[test]
fn write_during_resync() {
    // C's journal or store is slow while it catches up. Client writes stay fast, and C still
    // catches up.
    for which in [0, 1] {
        let mut c = serving(9, Options::default());
        c.must_write(A, 0, 0, 8);
        c.until_caught_up(A);
        c.crash(C, POWER);
        for block in 0..30 {
            c.must_write(A, 0, block, 60);
        }
        c.nodes[C].io.slow[which] = 300;
        c.restart(C);
        for block in 0..40 {
            let write = c.write(A, 0, block, 2);
            assert_eq!(c.outcome(write, 30 * MS), Some(Outcome::Done));
        }
        c.nodes[C].io.slow[which] = 1;
        c.until_follows(A, C);
        c.conclude();
    }
}

#[test]
fn resync_to_older() {
    // C is stopped cleanly, then B. C returns first although its log is older. B then catches up
    // with the other two.
    let mut c = serving(10, Options::default());
    c.must_write(A, 0, 3, 2);
    for node in [C, B] {
        assert_eq!(c.command(node, AdminCommand::Drain), Ok(()));
        c.crash(node, KILL);
        let write = c.write(A, 0, 3 + node as u64, 7);
        let done = c.outcome(write, SECOND) == Some(Outcome::Done);
        assert_eq!(done, node == C, "A cannot commit alone");
    }
    c.run_for(SECOND);
    let waits = c.write(A, 0, 8, 1);
    assert_eq!(c.outcome(waits, SECOND), None);
    c.restart_and_catch_up(A, C);
    assert_eq!(c.outcome(waits, SECOND), Some(Outcome::Done));
    c.restart_and_catch_up(A, B);
    c.until_caught_up(A);
    c.crash(A, POWER);
    c.finish_on(B);
}

/// Returns a cluster in which C lacks 60 batches that A and B have applied. A and B were restarted
/// since, and `laps` gives the number of times that their journals had wrapped before.
fn lagging_behind_restarted_nodes(seed: u64, laps: u64) -> Cluster {
    let mut c = serving(seed, Options::default());
    (0..laps).for_each(|_| resync::fill_the_journal(&mut c, A));
    c.until_caught_up(A);
    c.crash(C, KILL);
    for batch in 0..60 {
        c.must_write(A, 0, batch, 1 + batch % 7 * 10);
    }
    c.run_for(WRITE_BACK);
    for node in [A, B] {
        assert_eq!(c.nodes[node].view.applied, c.nodes[A].view.admitted);
    }
    for node in [A, B] {
        c.crash(node, seed.is_multiple_of(2));
        c.restart(node);
    }
    c
}

#[test]
fn a_peer_catches_up_from_batches_that_were_applied_before_a_restart() {
    for (seed, laps) in [(0, 0), (1, 1), (2, 2)] {
        let mut c = lagging_behind_restarted_nodes(seed, laps);
        c.must_promote(A);
        c.must_write(A, 0, 0, 3);
        c.restart_and_catch_up(A, C);
        assert_eq!(c.resyncs, 0);
        c.conclude();
    }
}

#[test]
fn a_candidate_fetches_batches_that_were_applied_before_a_restart() {
    for (seed, laps) in [(0, 0), (1, 1)] {
        let mut c = lagging_behind_restarted_nodes(seed, laps);
        c.crash(A, KILL);
        c.restart(C);
        c.must_promote(C);
        c.read_all(C);
        assert_eq!(c.resyncs, 0);
        c.conclude();
    }
}

#[test]
fn a_peer_past_the_journal_of_a_restarted_primary_costs_no_search() {
    let mut c = resync::past_the_journal(1, Options::default());
    c.run_for(WRITE_BACK);
    c.crash(A, KILL);
    c.restart(A);
    c.must_promote(A);
    c.run_for(WRITE_BACK);
    c.restart(C);
    let is_told = |c: &Cluster| {
        assert!(
            !c.nodes[A]
                .io
                .flights
                .values()
                .any(|f| f.reads_from(JOURNAL))
        );
        c.is_too_far(A, C)
    };
    assert!(c.run_until(5 * SECOND, is_told));
    c.conclude();
}
