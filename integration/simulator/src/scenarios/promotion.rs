//! Promotions, demotions and the races between them.

use replicator::io::AdminCommand;
use replicator::types::Epoch;
use replicator::view::{DiskState, Health, Role, Suspended};

use super::*;
use crate::model::disk_queue::META;

#[test]
fn switch_primaries() {
    for nodes in [2, 3, 5] {
        let mut c = serving(nodes as u64, of_nodes(nodes));
        for round in 1..=3 * nodes {
            let (old, new) = ((round - 1) % nodes, round % nodes);
            c.must_write(old, 0, round as u64, 3);
            c.must_demote(old);
            let demoted = c.now;
            c.must_promote(new);
            assert!(c.now - demoted < SECOND / 4, "a handover waits for nothing");
            c.read_all(new);
            let seen = |c: &Cluster| {
                (0..nodes).all(|n| {
                    let role = if n == new {
                        Role::Primary
                    } else {
                        Role::Secondary
                    };
                    c.nodes[n].view.role == role && c.nodes[n].view.primary == Some(node_id(new))
                })
            };
            assert!(c.run_until(SECOND, seen));
        }
        c.conclude();
    }
}

#[test]
fn concurrent_promote_demote() {
    for tenths in in_shard(0..40) {
        let mut c = serving(tenths, Options::default());
        c.start_clients(1, 3, MS);
        c.run_for(20 * MS);
        // B's promotion starts shortly before or after A's demotion.
        let (demote, promote);
        if tenths % 2 == 0 {
            demote = c.admin(A, AdminCommand::Demote);
            c.run_for(tenths * MS / 10);
            promote = c.begin_promote(B, 5 * SECOND);
        } else {
            promote = c.begin_promote(B, 5 * SECOND);
            c.run_for(tenths * MS / 10);
            demote = c.admin(A, AdminCommand::Demote);
        }
        assert_eq!(c.answer(demote, 5 * SECOND), Some(Ok(())));
        let promoted = c.answer(promote, 8 * SECOND).expect("an answer");
        c.run_for(20 * MS);
        c.stop_clients();
        if promoted.is_err() {
            assert!(is_other_primary(&promoted), "{promoted:?}");
            c.must_promote(B);
        }
        assert_eq!(c.primary(), Some(B));
        assert!(!c.nodes[A].view.serving);
        c.conclude();
    }
}

#[test]
fn double_promote_diskless() {
    // A is demoted and promoted twice while C is isolated. Unlike in DRBD's test, all nodes have
    // disks.
    for writes in [false, true] {
        let mut c = serving(2, Options::default());
        c.must_write(A, 0, 3, 2);
        c.until_caught_up(A);
        c.isolate(C);
        for _ in 0..2 {
            c.must_demote(A);
            c.must_promote(A);
            if writes {
                c.must_write(A, 0, 3, 1);
            }
        }
        c.must_demote(A);
        c.heal();
        c.must_promote(C);
        c.read_all(C);
        c.until_caught_up(C);
        c.conclude();
    }
}

#[test]
fn may_promote() {
    // For every combination of cut links, a node can be promoted exactly if its health is ok.
    let links = [(A, B), (A, C), (B, C)];
    let mut seen = [0, 0];
    for set in 0..8 {
        for node in [A, B, C] {
            let mut c = serving(set, Options::default());
            c.must_write(A, 0, 3, 2);
            c.must_demote(A);
            for (i, &(a, b)) in links.iter().enumerate() {
                if set >> i & 1 == 1 {
                    c.cut_both(a, b);
                }
            }
            c.run_for(4 * SECOND); // Long enough to detect a silent peer.
            let health = c.nodes[node].view.health;
            let well = health == Health::Ok;
            assert!(well || health == Health::Down);
            assert_eq!(c.nodes[node].view.disk_state == DiskState::UpToDate, well);
            let promoted = c.promote(node, SECOND);
            assert_eq!(promoted.is_ok(), well, "{node}, cut {set:b}: {promoted:?}");
            seen[usize::from(well)] += 1;
            c.conclude();
        }
    }
    // Two of the eight combinations isolate each node.
    assert_eq!(seen, [6, 18]);
}

#[test]
fn promote_while_connecting() {
    for tenths in in_shard(0..50) {
        let mut c = serving(tenths, Options::default());
        c.must_write(A, 0, 3, 2);
        c.must_demote(A);
        c.crash(C, KILL);
        c.reset(A, B);
        c.run_for(MS);
        c.restart(C);
        c.run_for(tenths * 2 * MS);
        let promoted = c.begin_promote(C, 8 * SECOND);
        assert_eq!(c.answer(promoted, 8 * SECOND), Some(Ok(())));
        c.read_all(C);
        c.conclude();
    }
}

#[test]
fn two_primaries_reject() {
    let mut c = serving(4, Options::default());
    c.must_write(A, 0, 3, 2);
    for node in [B, C] {
        let before = c.now;
        let refused = c.promote(node, 5 * SECOND);
        assert!(is_other_primary(&refused), "{refused:?}");
        assert!(c.now - before < SECOND / 2, "it is refused at once");
    }
    // A is isolated and B takes over. Whichever node A reaches first, A serves no client and does
    // not disturb B.
    for first in [B, C] {
        let mut c = serving(4, Options::default());
        c.isolate(A);
        c.must_promote(B);
        c.must_write(B, 0, 3, 2);
        let epoch = c.nodes[B].view.epoch;
        c.heal_link(A, first);
        c.run_for(5 * SECOND);
        // A steps down only when it hears from B itself or from a majority.
        let view = &c.nodes[A].view;
        assert!(!view.serving || (first == C && view.suspended == Suspended::Quorum));
        assert!(c.promote(A, 2 * SECOND).is_err());
        c.must_write(B, 0, 4, 1);
        c.heal();
        c.until_caught_up(B);
        assert!(is_other_primary(&c.promote(A, 2 * SECOND)));
        assert_eq!(c.nodes[B].view.epoch, epoch);
        assert!(c.nodes[B].view.serving);
        c.conclude();
    }
}

#[test]
fn stress_connect_and_2pc() {
    for seed in in_shard(0..20) {
        let mut c = serving(seed, Options::default());
        c.must_demote(A);
        for _ in 0..10 {
            let promotions: Vec<u64> = [A, B, C]
                .iter()
                .map(|&n| c.begin_promote(n, 4 * SECOND))
                .collect();
            for _ in 0..3 {
                let (a, b) = [(A, B), (A, C), (B, C)][c.rng.turns.index(3)];
                c.reset(a, b);
                let wait = c.rng.turns.below(60 * MS);
                c.run_for(wait);
            }
            let results: Vec<AdminResult> = promotions
                .iter()
                .map(|&id| c.answer(id, 10 * SECOND).expect("an answer"))
                .collect();
            assert!(
                results.iter().any(Result::is_ok) || results.iter().any(is_other_primary),
                "nobody won: {results:?}"
            );
            let there = c.run_until(5 * SECOND, |c| c.primary().is_some());
            assert!(there, "nobody is Primary: {results:?}");
            let primary = c.primary().expect("it was just there");
            c.must_write(primary, 0, 3, 1);
            c.must_demote(primary);
        }
        c.conclude();
    }
}

#[test]
fn twopc_abort_connect() {
    // The connection between A and B breaks at each step of B's promotion. C is isolated, so B
    // needs A's vote. The aborted attempt must not block the next one, by B or by A.
    let steps = [
        (B, ASK),
        (A, ANSWER),
        (B, PROMISE),
        (A, GRANT),
        (B, APPEND),
        (A, ACK),
        (B, HEARTBEAT),
        (A, HEARTBEAT_ACK),
    ];
    for (step, (from, kind)) in steps.into_iter().enumerate() {
        for after in [false, true] {
            for next in [A, B] {
                let mut c = serving(step as u64, Options::default());
                c.must_write(A, 0, 3, 2);
                c.must_demote(A);
                c.isolate(C);
                let to = A + B - from;
                if after {
                    c.break_after(from, to, kind);
                } else {
                    c.break_before(from, to, kind);
                }
                let first = c.begin_promote(B, 3 * SECOND);
                c.until_intercepted();
                if next == A {
                    c.must_demote(B);
                }
                c.must_promote(next);
                c.must_write(next, 0, 4, 1);
                if next == B {
                    assert_eq!(c.answer(first, SECOND), Some(Ok(())));
                }
                c.conclude();
            }
        }
    }
}

#[test]
fn twopc_conflict_one_initiator() {
    // Two nodes request promises at the same time. One wins, and the other reports that another
    // node is Primary.
    let mut won = [0, 0];
    for tenths in 0..50 {
        let mut c = serving(tenths, Options::default());
        c.must_demote(A);
        let b = c.begin_promote(B, 5 * SECOND);
        c.run_for(tenths * MS / 10);
        let second = c.begin_promote(C, 5 * SECOND);
        let (b, second) = (c.answer(b, 6 * SECOND), c.answer(second, 6 * SECOND));
        let (b, second) = (b.expect("an answer"), second.expect("an answer"));
        let (winner, loser) = if b.is_ok() { (B, &second) } else { (C, &b) };
        assert!(b.is_ok() != second.is_ok(), "{b:?} {second:?}");
        assert!(is_other_primary(loser), "{loser:?}");
        assert_eq!(c.primary(), Some(winner));
        won[winner - B] += 1;
        c.must_write(winner, 0, 3, 1);
        c.conclude();
    }
    assert!(won[0] > 0 && won[1] > 0, "no race: {won:?}");
}

#[test]
fn twopc_timeout() {
    // The grants for B never arrive, although the connections stay open. B's promotion fails by its
    // deadline, and the promises to B do not block C's promotion.
    for seed in 0..10 {
        let mut c = serving(seed, Options::default());
        c.must_demote(A);
        c.hold(A, B, GRANT);
        c.hold(C, B, GRANT);
        let before = c.now;
        let first = c.begin_promote(B, SECOND);
        c.until_intercepted();
        let refused = c.answer(first, 3 * SECOND).expect("an answer");
        assert!(is_no_quorum(&refused), "{refused:?}");
        assert!(c.now - before < 3 * SECOND / 2);
        let before = c.now;
        c.must_promote(C);
        assert!(c.now - before < SECOND);
        c.must_write(C, 0, 3, 1);
        // The delayed grants arrive and change nothing.
        c.heal();
        c.run_for(SECOND);
        assert_eq!(c.primary(), Some(C));
        assert!(!c.nodes[B].view.serving);
        c.must_write(C, 0, 4, 1);
        c.conclude();
    }
}

#[test]
fn an_old_demote_record_does_not_end_a_later_lease_after_a_restart() {
    for seed in 0..4 {
        // The lease must outlast a restart.
        let options = Options {
            lease_ms: 4000,
            ..Options::default()
        };
        let mut c = serving(seed, options);
        c.must_write(A, 0, 3, 2);
        c.until_caught_up(A);
        c.must_demote(A);
        c.run_for(SECOND);
        // C answers B's heartbeats, but its journal never gets a record of B's term.
        c.nodes[C].io.hung_until[JOURNAL] = c.now + 60 * SECOND;
        c.must_promote(B);
        c.cut_both(A, B);
        c.run_for(12 * SECOND);
        c.crash(C, KILL);
        c.nodes[C].io.hung_until[JOURNAL] = c.now;
        c.restart(C);
        // C must wait for B's lease to expire, despite the old demote record in its log.
        let id = c.begin_promote(A, 8 * SECOND);
        c.answer(id, 20 * SECOND);
        c.heal();
        c.conclude();
    }
}

#[test]
fn the_first_promotion_tolerates_a_bad_sector_in_an_empty_journal() {
    for primary in [A, B] {
        let mut c = Cluster::new(7, Options::default());
        c.crash(A, POWER);
        c.nodes[A].damage.severe = true;
        c.nodes[A].disks.journal.make_unreadable(1);
        c.restart(A);
        c.must_promote(primary);
        c.must_write(primary, 0, 3, 2);
        c.run_for(SECOND);
        assert_eq!(c.nodes[A].view.health_reason, "");
        c.verify_all(A);
        c.conclude();
    }
}

#[test]
fn a_promotion_waits_for_a_slow_promise_write() {
    for seed in 0..6 {
        let mut c = serving(seed, Options::default());
        c.must_write(A, 0, 3, 2);
        c.until_caught_up(A);
        c.crash(A, POWER);
        // Each superblock write takes a quarter of a second on average, and a promise needs
        // several.
        c.nodes[C].io.slow[META] = 800;
        assert_eq!(c.promote(B, 30 * SECOND), Ok(()), "seed {seed}");
        c.nodes[C].io.slow[META] = 1;
        c.must_write(B, 0, 4, 1);
        c.restart(A);
        c.conclude();
    }
}

#[test]
fn a_primary_that_wins_a_peer_back_keeps_its_clients() {
    const W: usize = 2;
    for seed in 0..8 {
        let options = Options {
            nodes: 2,
            witnesses: 1,
            ..Options::default()
        };
        let mut c = serving(seed, options);
        c.must_write(A, 0, 3, 2);
        c.until_caught_up(A);
        // B promises itself an epoch while A is unreachable, and dies before any voter learns of
        // it.
        c.isolate(A);
        c.break_before(B, W, PROMISE);
        c.begin_promote(B, 10 * SECOND);
        c.until_intercepted();
        c.crash(B, POWER);
        c.heal();
        assert!(c.run_until(5 * SECOND, |c| c.nodes[A].view.quorum));
        // B rejects A's older epoch, and is slow to promise a higher one.
        c.nodes[B].io.slow[META] = 400 + seed * 200;
        let epoch = c.nodes[A].view.epoch;
        c.restart(B);
        assert!(c.run_until(30 * SECOND, |c| c.nodes[A].view.epoch > epoch));
        c.nodes[B].io.slow[META] = 1;
        c.must_write(A, 0, 5, 1);
        assert!(!has_logged(&c, A, "a majority accepted"), "seed {seed}");
        c.conclude();
    }
}

/// Tells B and C that the process in which A was Primary of `epoch` has exited.
fn report_exit_of_a(c: &mut Cluster, epoch: Epoch) {
    let peer = node_id(A);
    for node in [B, C] {
        let told = c.command(node, AdminCommand::TermEnded { peer, epoch });
        assert_eq!(told, Ok(()));
    }
}

/// With slow disks, one candidate can begin its term just as the other takes a higher epoch.
#[test]
fn two_candidates_do_not_make_each_other_wait_for_a_lease() {
    for seed in 0..40 {
        let lease_ms = 60_000;
        let mut c = serving(
            seed,
            Options {
                lease_ms,
                ..Options::default()
            },
        );
        let epoch = c.nodes[A].view.epoch;
        c.crash(A, KILL);
        report_exit_of_a(&mut c, epoch);
        c.nodes[B].io.device.latency_ns = (5 + seed % 5 * 10) * MS;
        c.nodes[C].io.device.latency_ns = (5 + seed / 5 * 10) * MS;
        for node in [B, C] {
            c.begin_promote(node, 200 * SECOND);
        }
        let is_served = |c: &Cluster| [B, C].iter().any(|n| c.nodes[*n].view.serving);
        assert!(c.run_until(10 * SECOND, is_served), "seed {seed}");
    }
}

#[test]
fn the_lease_of_an_exited_process_is_not_waited_for() {
    for seed in 0..4 {
        let mut c = serving(seed, Options::default());
        c.must_write(A, 0, 3, 2);
        c.until_caught_up(A);
        let epoch = c.nodes[A].view.epoch;
        c.crash(A, KILL);
        report_exit_of_a(&mut c, epoch);
        assert_eq!(c.promote(B, LEASE / 2), Ok(()), "seed {seed}");
        c.must_write(B, 0, 4, 1);
        c.restart_and_catch_up(B, A);
        c.conclude();
    }
}

#[test]
fn a_reported_exit_does_not_end_the_lease_of_the_next_process() {
    for seed in 0..4 {
        let mut c = serving(seed, Options::default());
        let epoch = c.nodes[A].view.epoch;
        c.crash(A, KILL);
        c.restart(A);
        c.must_promote(A);
        c.must_write(A, 0, 3, 2);
        c.until_caught_up(A);
        c.isolate(A);
        report_exit_of_a(&mut c, epoch);
        assert!(c.promote(B, LEASE / 2).is_err(), "seed {seed}");
        c.must_promote(B);
        c.heal();
        c.conclude();
    }
}

#[test]
fn secondaries_exchange_their_tails_before_the_lease_expires() {
    let mut c = serving(3, Options::default());
    for block in 0..40 {
        c.must_write(A, 0, block, 1);
    }
    c.until_caught_up(A);
    // The connections stay open, so B and C get no sign that A is gone.
    c.isolate(A);
    c.run_for(LEASE * 9 / 10);
    for (node, peer) in [(B, C), (C, B)] {
        let known = c.peer_view(node, peer).durable;
        assert_eq!(known.map(|seq| seq.0), Some(c.log_ends(peer).0));
    }
    c.must_promote(B);
    c.heal();
    c.conclude();
}

#[test]
fn a_primary_that_gives_up_its_term_waits_out_its_own_lease() {
    let mut c = serving(1, Options::default());
    c.must_demote(A);
    // C loses its connections, so it receives no heartbeat from B and has no lease to wait for.
    c.isolate(C);
    c.run_for(5 * SECOND);
    // A answers B's heartbeats, but does not acknowledge the epoch record.
    c.nodes[A].io.hung_until[JOURNAL] = c.now + 3 * SECOND;
    let promoted = c.promote(B, 1800 * MS);
    assert!(is_no_quorum(&promoted), "{promoted:?}");
    let gave_up = c.now;
    c.cut_both(A, B);
    c.heal_link(B, C);
    assert!(c.run_until(LEASE / 2, |c| c.is_connected(C, B)));
    c.must_promote(C);
    assert!(c.now - gave_up >= LEASE / 2, "{}", c.now - gave_up);
    c.heal();
    c.conclude();
}

#[test]
fn a_crashed_primary_resumes_only_if_no_other_term_has_begun() {
    for has_witness in [false, true] {
        for has_other_term in [false, true] {
            let options = if has_witness { pair() } else { of_nodes(3) };
            let mut c = serving(7, options);
            c.must_write(0, 0, 1, 3);
            let after = c.nodes[0].view.epoch;
            c.crash(0, false);
            if has_other_term {
                c.must_promote(1);
                c.must_demote(1);
            }
            c.restart(0);
            let deadline = c.deadline(0, 8 * SECOND);
            let result = c.command(0, AdminCommand::Resume { after, deadline });
            let is_refused = matches!(result, Err(replicator::io::AdminError::OtherPrimary(_)));
            assert_eq!(result.is_ok(), !has_other_term, "{result:?}");
            assert_eq!(is_refused, has_other_term, "{result:?}");
            c.conclude();
        }
    }
}
