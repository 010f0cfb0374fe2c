//! A Primary that has lost its majority reconnects to the other nodes.

use replicator::AckPolicy;
use replicator::OnNoQuorum;
use replicator::view::{Role, Suspended};

use super::*;

/// Returns a cluster in which A is still Primary after a partition. C rejects A's epoch, because it
/// promised a higher one in its own failed promotion.
pub(super) fn with_epoch_rejected_by_c(seed: u64, options: Options) -> Cluster {
    let mut c = c_down_with_a_higher_promise(seed, options);
    c.restart(C);
    let has_reported = |c: &Cluster| c.peer_view(A, C).durable.is_some();
    assert!(c.run_until(5 * SECOND, has_reported));
    c
}

fn c_down_with_a_higher_promise(seed: u64, options: Options) -> Cluster {
    let mut c = serving(seed, options);
    c.isolate(A);
    c.run_for(1500 * MS);
    // Reset the connection, so that C's requests to A are lost instead of delayed.
    c.reset(A, C);
    c.break_before(C, B, PROMISE);
    c.begin_promote(C, 5 * SECOND);
    c.until_intercepted();
    c.crash(C, KILL);
    c.heal();
    assert!(c.run_until(5 * SECOND, |c| !c.is_connected(A, C)));
    c
}

#[test]
fn a_primary_raises_its_epoch_for_a_dropped_node_that_returns() {
    let mut c = c_down_with_a_higher_promise(1, Options::default());
    c.must_write(A, 0, 3, 1);
    assert_eq!(c.drop_node(A, C), Ok(()));
    c.restart(C);
    c.run_for(SECOND);
    let epoch = c.nodes[A].view.epoch;
    assert_eq!(c.return_node(A, C), Ok(()));
    assert!(c.nodes[A].view.epoch > epoch);
    c.conclude();
}

#[test]
fn a_primary_that_loses_quorum_while_raising_its_epoch_keeps_its_clients() {
    for (seed, on_no_quorum) in [(0, OnNoQuorum::SuspendIo), (1, OnNoQuorum::IoError)] {
        let options = Options {
            on_no_quorum,
            ..Options::default()
        };
        let mut c = with_epoch_rejected_by_c(seed, options);
        let epoch = c.nodes[A].view.epoch;
        let takes_one = |c: &Cluster| {
            let view = &c.nodes[A].view;
            view.epoch > epoch && !view.serving
        };
        assert!(c.run_until(5 * SECOND, takes_one));
        c.isolate(A);
        let write = c.write(A, 0, 3, 1);
        let fails = on_no_quorum == OnNoQuorum::IoError;
        let outcome = c.outcome(write, 30 * SECOND);
        assert_eq!(outcome, fails.then_some(Outcome::Error));
        let view = &c.nodes[A].view;
        assert_eq!(
            (view.role, view.suspended),
            (Role::Primary, Suspended::Quorum)
        );
        c.heal();
        if !fails {
            assert_eq!(c.outcome(write, 10 * SECOND), Some(Outcome::Done));
        }
        assert!(c.run_until(10 * SECOND, |c| c.nodes[A].view.serving));
        c.must_write(A, 0, 4, 1);
        c.conclude();
    }
}

#[test]
fn quorum_suspend_failover_busy() {
    // Requests are in flight when A loses the quorum, and wait. B is promoted and writes. When A
    // reconnects, it steps down and drops those requests without a reply.
    for seed in 0..10 {
        for reaches in [B, C] {
            let mut c = serving(seed, Options::default());
            c.must_write(A, 0, 0, 12);
            let writes: Vec<u64> = (0..10).map(|i| c.write(A, 0, i, 2)).collect();
            c.run_for(seed * 50 * US);
            c.isolate(A);
            let reads: Vec<u64> = (0..10).map(|i| c.read(A, 0, i, 2)).collect();
            c.run_for(1200 * MS);
            let under_way: Vec<u64> = [writes, reads].concat();
            let open: Vec<u64> = under_way
                .into_iter()
                .filter(|id| !c.clients.outcomes.contains_key(id))
                .collect();
            assert!(!open.is_empty());
            c.must_promote(B);
            c.must_write(B, 0, 3, 2);
            c.run_for(100 * MS);
            assert!(open.iter().all(|id| !c.clients.outcomes.contains_key(id)));
            c.heal_link(A, reaches);
            c.run_for(4 * SECOND);
            c.heal();
            let dropped = |c: &Cluster| {
                open.iter()
                    .all(|id| c.clients.outcomes.get(id) == Some(&Outcome::Dropped))
            };
            assert!(c.run_until(10 * SECOND, dropped));
            assert!(!c.nodes[A].view.serving);
            c.conclude();
        }
    }
}

#[test]
fn uncommitted_writes_in_a_large_journal_fit_into_smaller_ones() {
    // The isolated Primary admits as many writes as it can. After its restart, the smaller journals
    // of its peers must hold all of them, because none commits before the new epoch record.
    for seed in 0..4 {
        let options = Options {
            larger_journals: 1 << A,
            requests_max: 64,
            ..Options::default()
        };
        let mut c = serving(seed, options);
        c.isolate(A);
        for block in 0..64 {
            c.write(A, 0, block % 3 * 200, 200);
        }
        c.run_for(200 * MS);
        c.crash(A, false);
        c.heal();
        c.restart(A);
        c.must_promote(A);
        c.must_write(A, 0, 0, 12);
        c.conclude();
    }
}

#[test]
fn quorum_multi_volume() {
    // The store of one volume fails on the Primary. Both volumes fail over together.
    for volume in [0, 1] {
        let mut c = serving(volume as u64, Options::default());
        c.must_write(A, 0, 3, 2);
        c.must_write(A, 1, 3, 2);
        c.run_for(SECOND);
        c.fail_next_store_write(A);
        c.must_write(A, volume, 5, 1);
        let failed = |c: &Cluster| c.nodes[A].view.failed;
        assert!(c.run_until(10 * SECOND, failed), "it is applied in the end");
        for v in [0, 1] {
            let refused = c.write(A, v, 6, 1);
            assert_eq!(c.outcome(refused, SECOND), Some(Outcome::Dropped));
        }
        c.must_promote(B);
        c.must_write(B, 0, 7, 1);
        c.must_write(B, 1, 7, 1);
        c.read_all(B);
        c.conclude();
    }
}

#[test]
fn quorate_data_divergence() {
    // In each round a different node is down, so the majority needs the node that has just
    // returned.
    for policy in [AckPolicy::Majority, AckPolicy::All] {
        let mut c = serving(
            13,
            Options {
                ack: policy,
                ..Options::default()
            },
        );
        let mut primary = A;
        for round in 0..9 {
            let away = round % 3;
            if primary == away {
                c.must_demote(primary);
                primary = (away + 1) % 3;
                c.must_promote(primary);
            }
            c.crash(away, round % 2 == 0);
            c.must_write(primary, 0, 3, 1 + round as u64);
            c.must_write(primary, 1, round as u64, 2);
            c.read_all(primary);
            c.restart(away);
        }
        c.conclude();
    }
}

#[test]
fn split_brain() {
    // A two-node cluster is partitioned. Neither side can commit or be promoted.
    for seed in 0..10 {
        let mut c = serving(seed, of_nodes(2));
        c.must_write(A, 0, 3, 2);
        c.cut_both(A, B);
        let write = c.write(A, 0, 3, 1);
        let refused = c.promote(B, 4 * SECOND);
        assert!(is_no_quorum(&refused), "{refused:?}");
        assert_eq!(c.outcome(write, 0), None);
        c.heal();
        assert_eq!(c.outcome(write, 10 * SECOND), Some(Outcome::Done));
        c.conclude();
    }
    // A three-node cluster is partitioned, and both sides get writes. Only the majority's writes
    // succeed, and all nodes end up with those.
    for seed in 0..10 {
        let mut c = serving(
            seed,
            Options {
                on_no_quorum: OnNoQuorum::IoError,
                ..Options::default()
            },
        );
        c.isolate(A);
        let alone: Vec<u64> = (0..20).map(|i| c.write(A, 0, i, 1)).collect();
        c.must_promote(B);
        for i in 0..20 {
            c.must_write(B, 0, i, 1);
        }
        for id in alone {
            assert_eq!(c.outcome(id, SECOND), Some(Outcome::Error));
        }
        c.heal();
        c.until_caught_up(B);
        // A reports that it discarded its writes, and all nodes show B as Primary.
        assert!(has_logged(&c, A, "discarding uncommitted records"));
        let known = |c: &Cluster| {
            (0..3).all(|n| {
                let view = &c.nodes[n].view;
                view.primary == Some(node_id(B)) && view.disk_state == DiskState::UpToDate
            })
        };
        assert!(c.run_until(SECOND, known));
        c.conclude();
    }
}
