//! Early start (E1 to E4): a Secondary serves clients while the lost Primary's lease runs out.

use replicator::io::AdminCommand;
use replicator::view::Holds;

use super::*;
use crate::model::client::Kind;

pub(super) fn early() -> Options {
    Options {
        early: true,
        ..Options::default()
    }
}

impl Cluster {
    /// Waits until `node` serves clients early.
    pub(super) fn until_early(&mut self, node: usize) {
        let open = self.run_until(LEASE, |c| c.nodes[node].view.serves_early());
        assert!(open, "{:?}", self.nodes[node].view);
    }

    pub(super) fn is_committed_early(&self, node: usize) -> bool {
        self.nodes[node].view.early.is_some_and(|e| e.committed)
    }
}

#[test]
fn early_writes_survive_the_promotion() {
    for seed in 0..10 {
        for power in [KILL, POWER] {
            let mut c = serving(seed, early());
            c.must_write(A, 0, 3, 5);
            c.until_caught_up(A);
            c.crash(A, power);
            let lost = c.now;
            c.until_early(B);
            // The limit is a quarter of the lease, plus a margin for the heartbeat interval.
            assert!(c.now - lost < LEASE * 3 / 10, "{}", c.now - lost);
            assert_eq!(power == KILL, c.now - lost < LEASE / 10);
            let before = c.now;
            for block in 0..40 {
                c.must_write(B, 0, block * 7 % 60, 1 + block % 20);
                let some = c.request(
                    B,
                    Kind::Write { owned: false },
                    0,
                    block * 9 + 1..block * 9 + 3,
                );
                assert_eq!(c.outcome(some, SECOND), Some(Outcome::Done));
            }
            let zeroed = c.zero(B, 0, 10, 3);
            assert_eq!(c.outcome(zeroed, SECOND), Some(Outcome::Done));
            assert!(c.now - before < LEASE / 20, "nobody is waited for");
            c.read_all(B);
            assert!(!c.nodes[B].view.serving);
            c.must_promote(B);
            assert!(c.is_committed_early(B));
            // Lose the new Primary immediately.
            if seed % 2 == 0 {
                c.crash(B, POWER);
                c.restart(A);
                c.must_promote(C);
                c.read_all(C);
            }
            c.conclude();
        }
    }
}

#[test]
fn a_crash_while_early_writes_commit_leaves_a_prefix_of_them() {
    for tenths in 0..40 {
        let mut c = serving(tenths, early());
        c.must_write(A, 0, 0, 60);
        c.until_caught_up(A);
        c.crash(A, KILL);
        c.until_early(B);
        for n in 0..80 {
            // Mix full-block writes with partial writes, which must read their blocks first.
            let units = n * 5 % 200..n * 5 % 200 + 1 + n % 9;
            let some = c.request(B, Kind::Write { owned: n % 7 == 0 }, 0, units);
            assert_eq!(c.outcome(some, SECOND), Some(Outcome::Done));
        }
        c.begin_promote(B, 5 * SECOND);
        let leads = c.run_until(2 * LEASE, |c| {
            c.primary() == Some(B) || c.nodes[B].view.primary == Some(node_id(B))
        });
        assert!(leads);
        c.run_for(tenths * MS / 10);
        c.crash(B, POWER);
        c.restart(A);
        c.must_promote(C);
        c.read_all(C);
        c.conclude();
    }
}

#[test]
fn early_writes_are_discarded_when_the_primary_returns() {
    for seed in 0..10 {
        let mut c = serving(seed, early());
        c.must_write(A, 0, 3, 5);
        c.until_caught_up(A);
        c.isolate(A);
        c.until_early(B);
        c.must_write(B, 0, 3, 2);
        c.read_all(B);
        c.heal();
        assert!(c.run_until(LEASE, |c| c.nodes[B].view.early.is_none()));
        let late = c.write(B, 0, 4, 1);
        assert_eq!(c.outcome(late, SECOND), Some(Outcome::Dropped));
        // Once its early clients are dropped, B is an ordinary Secondary again.
        c.must_write(A, 0, 4, 1);
        c.until_caught_up(A);
        c.read_all(A);
        c.must_demote(A);
        c.must_promote(B);
        assert!(!c.is_committed_early(B));
        c.read_all(B);
        c.conclude();
    }
}

#[test]
fn early_writes_are_discarded_if_the_promotion_fetches_records() {
    for seed in 0..10 {
        let mut c = serving(seed, early());
        c.must_write(A, 0, 3, 5);
        c.until_caught_up(A);
        // A and C commit the last write, but B never receives it.
        c.hold(A, B, APPEND);
        c.must_write(A, 0, 4, 2);
        c.crash(A, POWER);
        c.until_early(B);
        c.must_write(B, 0, 4, 1);
        c.must_promote(B);
        assert!(!c.is_committed_early(B), "seed {seed}");
        c.read_all(B);
        c.restart(A);
        c.conclude();
    }
}

#[test]
fn early_start_expires_and_is_off_for_fenced_nodes_and_by_default() {
    let mut c = serving(1, early());
    c.isolate(A);
    c.until_early(B);
    c.must_write(B, 0, 3, 2);
    assert!(c.run_until(4 * LEASE, |c| c.nodes[B].view.early.is_none()));
    c.run_for(4 * LEASE);
    assert!(c.nodes[B].view.early.is_none());
    c.heal();
    c.until_caught_up(A);
    // A former Primary may serve early, but a fenced node may not.
    c.must_demote(A);
    c.must_promote(B);
    let (peer, deadline) = (node_id(C), c.deadline(B, 5 * SECOND));
    assert_eq!(c.command(B, AdminCommand::Fence { peer, deadline }), Ok(()));
    c.crash(B, KILL);
    c.run_for(LEASE / 2);
    assert!(c.nodes[A].view.serves_early() && c.nodes[C].view.early.is_none());
    c.restart(B);
    c.conclude();

    let mut c = serving(2, Options::default());
    c.crash(A, KILL);
    c.run_for(LEASE);
    assert!(c.nodes[B].view.early.is_none());
    c.conclude();
}

#[test]
fn a_hole_map_hides_no_early_write_until_it_is_committed() {
    let mut c = serving(1, early());
    c.crash(A, KILL);
    c.until_early(B);
    c.must_write(B, 0, 50, 1);
    c.begin_promote(B, 5 * SECOND);
    let is_data = |c: &Cluster| {
        let parts = c.unapplied(B, 50..51);
        parts.iter().any(|part| part.holds == Holds::Anything)
    };
    assert!(c.run_until(5 * SECOND, |c| !is_data(c) || c.is_committed_early(B)));
    assert!(is_data(&c), "{:?}", c.nodes[B].view);
    c.restart(A);
    c.conclude();
}
