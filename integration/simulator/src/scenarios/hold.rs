//! Holds (`suspend-io`), during which an operator copies the stores. When a node reports a complete
//! hold, the harness compares the committed data with its stores and with those of the peers that
//! it reports as applied. It also checks that no store changes during the hold.

use replicator::AckPolicy;
use replicator::io::AdminCommand;
use replicator::view::{Health, Suspended};

use super::*;
use crate::model::client::Kind;
use crate::model::content::UNITS_PER_BLOCK;
use crate::model::disk_queue::STORE;

impl Cluster {
    fn begin_suspend(&mut self, node: usize, time: u64) -> u64 {
        let deadline = self.deadline(node, time);
        self.admin(node, AdminCommand::SuspendIo { deadline })
    }

    fn suspend(&mut self, node: usize, time: u64) -> AdminResult {
        let deadline = self.deadline(node, time);
        self.command(node, AdminCommand::SuspendIo { deadline })
    }

    fn resume(&mut self, node: usize) -> AdminResult {
        self.command(node, AdminCommand::ResumeIo)
    }

    /// Returns true if `node` has applied every committed record, according to both itself and
    /// `primary`.
    fn has_applied(&self, primary: usize, node: usize) -> bool {
        let committed = self.nodes[primary].view.committed;
        let told = node == primary || self.peer_view(primary, node).applied >= Some(committed);
        told && self.nodes[node].view.applied >= committed
    }

    pub(super) fn is_flushed(&self, node: usize) -> bool {
        let store = &self.nodes[node].disks.stores[0];
        store.unflushed_before(u64::MAX).next().is_none()
    }
}

#[test]
fn consistent_snapshots() {
    // Clients write requests of all sizes to both volumes. In each of several holds, all stores
    // must equal the committed data and stay unchanged.
    for policy in [AckPolicy::Majority, AckPolicy::All] {
        for seed in 0..2 {
            let options = Options {
                ack: policy,
                ..Options::default()
            };
            let mut c = serving(seed, options);
            c.start_clients(4, 4, MS / 2);
            let mut end = c.nodes[A].view.admitted;
            for round in 0..8 {
                c.run_for(20 * MS * (round + 1));
                assert_eq!(c.suspend(A, 5 * SECOND), Ok(()));
                let view = &c.nodes[A].view;
                assert!(view.admitted > end, "there is a load");
                assert_eq!(view.suspended, Suspended::User);
                assert_eq!(view.health, Health::Degraded);
                end = view.admitted;
                assert!((A..=C).all(|n| c.has_applied(A, n)));
                assert!((A..=C).all(|n| c.is_flushed(n)));
                c.run_for(600 * MS);
                assert_eq!(c.nodes[A].view.admitted, end);
                let read = c.read(A, 0, round % 4, 3);
                assert_eq!(c.outcome(read, SECOND), Some(Outcome::Done));
                assert_eq!(c.resume(A), Ok(()));
                assert_eq!(c.nodes[A].view.suspended, Suspended::No);
            }
            c.conclude();
        }
    }
}

#[test]
fn suspend_io_bdev_freeze() {
    // Reads and flushes complete during a hold. Requests that change blocks wait, and complete in
    // order afterwards.
    for seed in 0..10 {
        let mut c = serving(seed, Options::default());
        c.must_write(A, 0, 0, 40);
        assert_eq!(c.suspend(A, 5 * SECOND), Ok(()));
        let partial = Kind::Write {
            owned: seed % 2 == 0,
        };
        let held = [
            c.write(A, 0, 3, 1),
            c.write(A, 0, 0, 32),
            c.request(A, partial, 0, 3 * UNITS_PER_BLOCK + 1..5 * UNITS_PER_BLOCK),
            c.zero(A, 0, 8, 4),
        ];
        let read = c.read(A, 0, 0, 12);
        let flush = c.request(A, Kind::Flush, 0, 0..UNITS_PER_BLOCK);
        assert_eq!(c.outcome(read, SECOND), Some(Outcome::Done));
        assert_eq!(c.outcome(flush, SECOND), Some(Outcome::Done));
        // A repeated `suspend-io` succeeds and changes nothing.
        assert_eq!(c.suspend(A, SECOND), Ok(()));
        assert!(held.iter().all(|id| !c.clients.outcomes.contains_key(id)));
        assert_eq!(c.resume(A), Ok(()));
        for id in held {
            assert_eq!(c.outcome(id, SECOND), Some(Outcome::Done));
        }
        assert_eq!(c.resume(A), Ok(()), "nothing is held any more");
        c.conclude();
    }
}

#[test]
fn resync_snapshot() {
    // The hold does not wait for C, which is far behind. C keeps catching up, and reaches the same
    // image while the hold lasts.
    for seed in 0..5 {
        let mut c = serving(seed, Options::default());
        c.cut_both(A, C);
        assert!(c.run_until(10 * SECOND, |c| !c.is_connected(A, C)));
        for _ in 0..20 {
            c.must_write(A, 0, 5, 100);
        }
        assert_eq!(c.suspend(A, 5 * SECOND), Ok(()));
        assert!(c.has_applied(A, A) && c.has_applied(A, B) && !c.has_applied(A, C));
        c.heal();
        c.until_follows(A, C);
        assert!(c.run_until(2 * SECOND, |c| c.has_applied(A, C)));
        assert_eq!(c.resume(A), Ok(()));
        c.conclude();
    }
}

#[test]
fn a_slow_local_store_fails_a_hold_but_a_slow_peer_does_not() {
    for slow in [A, B] {
        let mut c = serving(7, Options::default());
        c.must_write(A, 0, 0, 60);
        c.nodes[slow].io.hung_until[STORE] = c.now + 4 * SECOND;
        let held = c.begin_suspend(A, SECOND);
        c.run_for(100 * MS);
        let write = c.write(A, 0, 3, 1);
        assert_eq!(c.outcome(write, 500 * MS), None);
        let answer = c.answer(held, 600 * MS).expect("it has a deadline");
        if slow == A {
            assert!(is_failure(&answer, "timed out"), "{answer:?}");
            assert_eq!(c.nodes[A].view.suspended, Suspended::No);
        } else {
            assert_eq!(answer, Ok(()));
            assert!(!c.has_applied(A, B) && c.has_applied(A, C));
            assert_eq!(c.resume(A), Ok(()));
        }
        assert_eq!(c.outcome(write, SECOND), Some(Outcome::Done));
        c.conclude();
    }
}

#[test]
fn a_known_bad_block_is_repaired_and_flushed_before_a_hold_completes() {
    // A copy of the stores must include the repaired block, and a power cut must not undo the
    // repair.
    for tenths in in_shard(0..30) {
        let mut c = serving(tenths, Options::default());
        c.must_write(A, 0, 0, 60);
        c.until_caught_up(A);
        c.run_for(SECOND);
        for block in [3, 9] {
            c.nodes[A].disks.stores[0].flip_bit(block, 4711);
        }
        let read = c.read(A, 0, 0, 12);
        // Give the read time to find the bad blocks before the hold begins.
        c.run_for(MS + tenths * 100 * US);
        let known = c.nodes[A].view.integrity.bad_blocks;
        assert_eq!(c.suspend(A, 5 * SECOND), Ok(()));
        if known == 2 {
            assert!(c.is_flushed(A), "after {tenths} tenths of a ms");
            assert!([3, 9].iter().all(|&b| !c.is_bad(A, 0, b)));
        }
        assert_eq!(c.outcome(read, SECOND), Some(Outcome::Done));
        assert_eq!(c.resume(A), Ok(()));
        c.conclude();
    }
}

#[test]
fn a_hold_ends_with_the_term_and_resume_reports_that() {
    // The term ends by a promotion elsewhere, a demotion or a crash. The next `resume-io` fails, so
    // the operator learns that the copy is unusable. The loss is reported only once.
    for how in 0..3 {
        let mut c = serving(how, Options::default());
        c.must_write(A, 0, 3, 2);
        assert_eq!(c.suspend(A, 5 * SECOND), Ok(()));
        let write = c.write(A, 0, 3, 1);
        c.run_for(100 * MS);
        match how {
            0 => {
                c.isolate(A);
                c.run_for(2 * SECOND);
                c.must_promote(B);
                c.must_write(B, 0, 3, 1);
                // The isolated A has not learned of the new term, so it still holds writes.
                assert_eq!(c.nodes[A].view.suspended, Suspended::User);
                assert!(!c.nodes[A].view.quorum);
                c.heal();
                assert!(c.run_until(5 * SECOND, |c| !c.nodes[A].view.serving));
            }
            1 => {
                c.must_demote(A);
                c.must_promote(A);
                c.must_write(A, 0, 3, 1);
            }
            _ => {
                c.crash(A, KILL);
                c.must_promote(B);
                c.restart_and_catch_up(B, A);
                c.must_write(B, 0, 3, 1);
            }
        }
        assert_eq!(c.outcome(write, 0), Some(Outcome::Dropped));
        assert_eq!(c.nodes[A].view.suspended, Suspended::No);
        let late = c.resume(A);
        match how {
            0 | 1 => assert!(is_failure(&late, "discard"), "{late:?}"),
            _ => assert!(is_other_primary(&late), "{late:?}"),
        }
        let again = c.resume(A);
        assert_eq!(again.is_ok(), how == 1, "{again:?}");
        c.conclude();
    }
}

#[test]
fn only_a_primary_with_a_majority_holds_writes() {
    let mut c = serving(3, Options::default());
    assert!(is_other_primary(&c.suspend(B, SECOND)));
    assert!(is_other_primary(&c.resume(B)));
    // Without a majority, the admitted write cannot commit, so the command waits until its
    // deadline.
    c.isolate(A);
    let write = c.write(A, 0, 3, 1);
    c.run_for(2 * SECOND);
    let held = c.suspend(A, SECOND);
    assert!(is_no_quorum(&held), "{held:?}");
    assert_eq!(c.nodes[A].view.suspended, Suspended::Quorum);
    // The majority returns before the deadline.
    let begun = c.begin_suspend(A, 8 * SECOND);
    assert!(is_failure(&c.suspend(A, SECOND), "in progress"));
    c.heal();
    assert_eq!(c.answer(begun, 6 * SECOND), Some(Ok(())));
    assert_eq!(c.outcome(write, 0), Some(Outcome::Done));
    // The majority is lost during the hold. Reads wait until it returns, and writes stay held.
    let write = c.write(A, 0, 3, 1);
    c.isolate(A);
    c.run_for(2 * SECOND);
    let read = c.read(A, 0, 3, 1);
    assert_eq!(c.outcome(read, SECOND), None);
    assert_eq!(c.nodes[A].view.suspended, Suspended::User);
    assert_eq!(c.nodes[A].view.health, Health::Down);
    c.heal();
    assert_eq!(c.outcome(read, 5 * SECOND), Some(Outcome::Done));
    assert_eq!(c.outcome(write, SECOND), None);
    // `resume-io` cancels a hold that is not complete yet.
    assert_eq!(c.resume(A), Ok(()));
    c.nodes[A].io.hung_until[STORE] = c.now + SECOND;
    c.must_write(A, 0, 3, 1);
    let begun = c.begin_suspend(A, 8 * SECOND);
    c.run_for(50 * MS);
    assert_eq!(c.resume(A), Ok(()));
    let ended = c.answer(begun, 0).expect("the command has returned");
    assert!(is_failure(&ended, "resume-io"), "{ended:?}");
    assert_eq!(c.outcome(write, SECOND), Some(Outcome::Done));
    assert_eq!(c.command(A, AdminCommand::Demote), Ok(()));
    let nobody = c.suspend(A, SECOND);
    assert!(is_failure(&nobody, "not Primary"), "{nobody:?}");
    c.conclude();
}

#[test]
fn a_hold_does_not_wait_for_a_dropped_node() {
    let mut c = serving(13, Options::default());
    c.must_write(A, 0, 3, 2);
    c.until_caught_up(A);
    let (deadline, peer) = (c.deadline(A, 5 * SECOND), node_id(C));
    assert_eq!(c.command(A, AdminCommand::Drop { peer, deadline }), Ok(()));
    // C stays connected, but receives no records.
    c.must_write(A, 0, 9, 2);
    assert!(c.is_connected(A, C));
    let id = c.begin_suspend(A, 5 * SECOND);
    assert_eq!(c.answer(id, SECOND), Some(Ok(())));
    assert!([A, B].into_iter().all(|n| c.has_applied(A, n)));
    assert_eq!(c.resume(A), Ok(()));
    c.conclude();
}

#[test]
fn a_second_hold_starts_afresh_however_the_first_one_ended() {
    #[derive(Clone, Copy, Debug)]
    enum End {
        Resumed,
        TimedOut,
        Demoted,
    }
    for end in [End::Resumed, End::TimedOut, End::Demoted] {
        // The second hold must wait for the Primary's own store, and for that of a peer.
        for slow in [A, B] {
            let mut c = at_rest(1, Options::default());
            if let End::TimedOut = end {
                c.nodes[A].io.hung_until[STORE] = c.now + 500 * MS;
                c.must_write(A, 0, 3, 2);
                assert!(is_failure(&c.suspend(A, 100 * MS), "timed out"));
                c.run_for(SECOND);
            } else {
                assert_eq!(c.suspend(A, SECOND), Ok(()));
            }
            match end {
                End::Resumed => assert_eq!(c.resume(A), Ok(())),
                End::TimedOut => {}
                End::Demoted => {
                    c.must_demote(A);
                    c.must_promote(A);
                    c.until_caught_up(A);
                }
            }
            c.nodes[slow].io.hung_until[STORE] = c.now + SECOND;
            c.must_write(A, 0, 50, 4);
            let second = c.begin_suspend(A, 5 * SECOND);
            let held = c.write(A, 0, 60, 1);
            assert_eq!(c.answer(second, 900 * MS), None, "{end:?}, {slow}");
            assert_eq!(c.answer(second, SECOND), Some(Ok(())), "{end:?}, {slow}");
            assert!((A..=C).all(|n| c.has_applied(A, n) && c.is_flushed(n)));
            // The hold outlasts the deadline of its command.
            assert_eq!(c.outcome(held, 6 * SECOND), None);
            assert_eq!(c.resume(A), Ok(()), "{end:?}");
            assert_eq!(c.outcome(held, SECOND), Some(Outcome::Done));
            assert_eq!(c.resume(A), Ok(()), "{end:?}");
            c.conclude();
        }
    }
}

#[test]
fn a_hold_waits_for_a_write_that_arrives_in_the_same_turn() {
    let mut c = at_rest(1, Options::default());
    let write = c.write(A, 0, 3, 1);
    assert_eq!(c.suspend(A, SECOND), Ok(()));
    assert_eq!(c.outcome(write, 0), Some(Outcome::Done));
    c.run_for(SECOND);
    assert_eq!(c.resume(A), Ok(()));
    c.conclude();
}
