//! The direction in which records flow when logs differ.

use super::*;

#[test]
fn peer_acks() {
    // In a healthy cluster, the Secondaries have the Primary's log and its committed floor.
    for seed in in_shard(0..20) {
        let mut c = serving(seed, Options::default());
        for block in 0..10 {
            c.must_write(A, 0, block, 3);
        }
        let settled = |c: &Cluster| {
            let end = c.log_ends(A);
            end.0 == end.1 && c.log_ends(B) == end && c.log_ends(C) == end
        };
        assert!(c.run_until(300 * MS, settled));
        // The Primary dies during a write. Its successor sends only the records that may differ.
        c.write(A, 0, 3, 20);
        c.run_for(seed * 60 * US);
        c.crash(A, POWER);
        c.must_promote(B);
        c.until_follows(B, C);
        assert!(c.sent(B, C) < 30, "{} blocks", c.sent(B, C));
        c.conclude();
    }
}

#[test]
fn resync_reconciliation() {
    // The Secondaries' logs have different lengths when the Primary dies. Either can be promoted.
    for ahead in [B, C] {
        for next in [B, C] {
            for seed in 0..10 {
                let behind = B + C - ahead;
                let mut c = serving(seed, Options::default());
                c.must_write(A, 0, 0, 8);
                c.until_caught_up(A);
                c.cut(A, behind);
                for block in 0..5 {
                    c.must_write(A, 0, block, 2);
                }
                // One more write reaches `ahead`, but its acknowledgement never reaches A.
                c.break_after(A, ahead, APPEND);
                let doubt = c.write(A, 0, 3, 1);
                c.until_intercepted();
                c.crash(A, POWER);
                c.run_for(seed * MS);
                assert_eq!(c.outcome(doubt, 0), Some(Outcome::Dropped));
                assert!(c.log_ends(ahead).0 > c.log_ends(behind).0 + 3);
                c.must_promote(next);
                c.read_all(next);
                c.until_follows(next, B + C - next);
                c.read_all(next);
                c.heal();
                c.restart_and_catch_up(next, A);
                c.conclude();
            }
        }
    }
}

#[test]
fn resync_based_on_disk_states() {
    // All logs are equal. However the nodes stop and whichever is promoted, no record is cut and no
    // data is sent again.
    for stop in 0..4 {
        for next in [A, B, C] {
            let mut c = serving(3, Options::default());
            c.must_write(A, 0, 0, 200);
            c.until_caught_up(A);
            c.must_demote(A);
            c.run_for(SECOND);
            for node in [A, B, C] {
                match stop {
                    0 => c.reset(node, (node + 1) % 3),
                    1 => c.crash(node, KILL),
                    2 => c.crash(node, POWER),
                    _ if node == next => c.crash(node, POWER),
                    _ => {}
                }
            }
            c.run_for(100 * MS);
            for node in [A, B, C] {
                if !c.up(node) {
                    c.restart(node);
                }
            }
            let before: Vec<u64> = [A, B, C].iter().map(|&n| c.sent(next, n)).collect();
            c.must_promote(next);
            c.until_caught_up(next);
            for node in [A, B, C] {
                assert!(!has_logged(&c, node, "discarding uncommitted records"));
                // Only the last common record, which proves that the logs match, and the epoch
                // record are sent.
                assert!(c.sent(next, node) - before[node] < 10);
            }
            c.conclude();
        }
    }
}

/// Promotes A, B and C in turn, and gives each an uncommitted write while it is isolated. Returns
/// the fully partitioned cluster, with C still Primary, and the ids of the three writes.
fn generations(seed: u64) -> (Cluster, [u64; 3]) {
    let mut c = serving(seed, Options::default());
    c.must_write(A, 0, 0, 12);
    c.until_caught_up(A);
    let mut tails = [0; 3];
    for (node, next) in [(A, B), (B, C), (C, A)] {
        c.isolate(node);
        tails[node] = c.write(node, 0, 2 + node as u64, 3);
        assert_eq!(c.outcome(tails[node], 1500 * MS), None);
        if node == C {
            break;
        }
        c.must_demote(node);
        c.heal_link(next, (next + 1) % 3);
        c.must_promote(next);
        c.must_write(next, 0, 6, 2 + node as u64);
    }
    // C was promoted with A's vote. A has therefore cut its own write, and has C's log except for
    // the last write.
    for (a, b) in [(A, B), (A, C), (B, C)] {
        c.cut_both(a, b);
    }
    c.run_for(SECOND);
    (c, tails)
}

#[test]
fn resync_downstream_upstream() {
    // The two older nodes meet first. C then returns, and discards its unacknowledged last write.
    for seed in 0..5 {
        for next in [A, B] {
            let (mut c, tails) = generations(seed);
            c.heal_link(A, B);
            c.must_promote(next);
            c.until_follows(next, A + B - next);
            c.must_write(next, 0, 4, 2);
            c.heal();
            c.until_caught_up(next);
            for node in [A, B, C] {
                assert!(
                    has_logged(&c, node, "discarding uncommitted records"),
                    "{node}"
                );
            }
            assert!(
                tails
                    .iter()
                    .all(|id| c.clients.outcomes.get(id) != Some(&Outcome::Done))
            );
            c.conclude();
        }
    }
}

#[test]
fn resync_upstream_downstream() {
    // C reaches B first, so it continues its term and its last write completes. A returns
    // afterwards.
    for seed in 0..5 {
        let (mut c, tails) = generations(seed);
        c.heal_link(B, C);
        assert_eq!(c.outcome(tails[C], 5 * SECOND), Some(Outcome::Done));
        c.until_follows(C, B);
        assert!(has_logged(&c, B, "discarding uncommitted records"));
        c.heal();
        c.until_caught_up(C);
        assert_eq!(c.outcome(tails[B], 0), Some(Outcome::Dropped));
        c.conclude();
    }
}

#[test]
fn resync_source_becomes_target() {
    // A's promotion is interrupted while it feeds B: at the start, in the middle or at the end. B
    // then meets C, which knows nothing of that term. C is promoted, and A must adopt C's log.
    for kind in [APPEND, HEARTBEAT, ACK] {
        for after in [false, true] {
            for seed in 0..4 {
                let (mut c, _) = generations(seed);
                c.heal_link(A, B);
                let way = if kind as usize == ACK as usize {
                    (B, A)
                } else {
                    (A, B)
                };
                c.begin_promote(A, 5 * SECOND);
                if after {
                    c.break_after(way.0, way.1, kind);
                } else {
                    c.break_before(way.0, way.1, kind);
                }
                c.until_intercepted();
                c.cut_both(A, B);
                c.heal_link(B, C);
                c.must_promote(C);
                c.must_write(C, 0, 4, 2);
                c.read_all(C);
                c.heal();
                c.until_caught_up(C);
                c.conclude();
            }
        }
    }
}

#[test]
fn resync_chain_close() {
    // A and C are connected only through B, which forwards nothing. C waits for the direct link,
    // and then receives the missing records once.
    for seed in 0..5 {
        let mut c = serving(seed, Options::default());
        c.must_write(A, 0, 0, 200);
        c.until_caught_up(A);
        c.reset(A, C);
        c.cut_both(A, C);
        assert!(c.run_until(5 * SECOND, |c| !c.is_connected(A, C)));
        let before = c.sent(A, C);
        c.must_write(A, 0, 3, 30);
        c.run_for(SECOND);
        assert!(c.log_ends(C).0 < c.log_ends(A).0);
        assert_eq!(c.sent(B, C), 0);
        c.heal_link(A, C);
        c.until_follows(A, C);
        assert!((30..300).contains(&(c.sent(A, C) - before)));
        assert_eq!(c.sent(B, C), 0);
        c.conclude();
    }
}
