//! Interruptions of a catch-up, at the most awkward moments.

use replicator::AckPolicy;
use replicator::meta::superblock::Resync;
use replicator::store::sums::{self, Table};
use replicator::types::{BLOCK_BYTES_U64, Seq};

use super::*;
use crate::model::disk_queue::{KINDS, STAGE};

/// Returns a cluster in which C missed some writes and has just restarted.
fn catching_up(seed: u64) -> Cluster {
    let mut c = serving(seed, Options::default());
    c.must_write(A, 0, 0, 12);
    c.until_caught_up(A);
    c.crash(C, POWER);
    for block in 0..40 {
        c.must_write(A, 0, block, 20);
    }
    c.must_write(A, 1, 3, 2);
    c.restart(C);
    c
}

#[test]
fn resync_finish() {
    // The connection breaks up to three times and loses the acknowledgement that would complete the
    // catch-up. C must still catch up, and also after a second outage.
    for lost in 1..4 {
        for seed in 0..5 {
            let mut c = catching_up(seed);
            for _ in 0..lost {
                c.break_before(C, A, ACK);
                c.until_intercepted();
            }
            c.until_follows(A, C);
            c.crash(C, POWER);
            c.must_write(A, 0, 3, 9);
            c.restart_and_catch_up(A, C);
            c.crash(A, POWER);
            c.finish_on(C);
        }
    }
}

#[test]
fn resync_missed_end_no_bits() {
    // C missed nothing, but the acknowledgement that shows this is lost. Only the last common
    // record is sent again.
    for seed in 0..5 {
        let mut c = serving(seed, Options::default());
        c.must_write(A, 0, 0, 200);
        c.must_write(A, 0, 3, 1);
        c.until_caught_up(A);
        let before = c.sent(A, C);
        c.reset(A, C);
        c.break_before(C, A, ACK);
        c.until_intercepted();
        c.until_follows(A, C);
        c.run_for(100 * MS);
        let sent = c.sent(A, C) - before;
        assert!(sent <= 8, "{sent} blocks");
        c.conclude();
    }
}

/// The number of different faults that `interrupt` can inject.
const WAYS: u64 = 6;

fn interrupt(c: &mut Cluster, way: u64, node: usize) {
    let peer = A + C - node;
    match way {
        0 => c.reset(A, C),
        1 => c.disconnect(node, peer),
        2 | 3 => {
            c.cut_both(A, C);
            c.run_for(if way == 2 { 100 * MS } else { 4 * SECOND });
            c.heal_link(A, C);
        }
        _ => c.crash(node, way == 5),
    }
}

fn resume(c: &mut Cluster, way: u64, node: usize) {
    match way {
        1 => c.connect(A, C),
        4 | 5 => c.restart(node),
        _ => {}
    }
}

#[test]
fn resync_interrupt_variants() {
    for way in 0..WAYS {
        for node in [C, A] {
            for busy in [false, true] {
                for offset in [0, 4, 15] {
                    let mut c = catching_up(way * 10 + offset);
                    c.clients.big_percent = 0;
                    c.nodes[C].io.slow[0] = 10;
                    if busy {
                        c.start_clients(2, 3, 10 * MS);
                    }
                    c.run_until(SECOND, |c| c.is_connected(A, C));
                    c.run_for(offset * MS);
                    interrupt(&mut c, way, node);
                    if c.up(A) {
                        resume(&mut c, way, node);
                    } else {
                        // The source crashed, so B takes over.
                        c.must_promote(B);
                        c.until_follows(B, C);
                        resume(&mut c, way, node);
                    }
                    let primary = c.primary().expect("one serves");
                    c.until_follows(primary, C);
                    c.stop_clients();
                    c.conclude();
                }
            }
        }
    }
}

#[test]
fn resync_interrupt_conflict() {
    // Clients overwrite the blocks that are being sent to C, whose stores are slow. The connection
    // breaks at batches and at acknowledgements.
    for seed in 0..10 {
        let mut c = catching_up(seed);
        c.nodes[C].io.slow = [5, 100, 5, 5, 5, 1];
        for round in 0..5 {
            if round % 2 == 0 {
                c.break_before(A, C, APPEND);
            } else {
                c.break_after(C, A, ACK);
            }
            for block in 0..12 {
                c.write(A, 0, 40 - 3 * block, 3);
            }
            c.until_intercepted();
        }
        c.nodes[C].io.slow = [1; KINDS];
        c.until_follows(A, C);
        c.crash(A, POWER);
        c.finish_on(C);
    }
}

#[test]
fn resync_multiple_interrupt() {
    // Two nodes are interrupted twice while they catch up. They then reach each other, but not the
    // source.
    for seed in 0..5 {
        let mut c = serving(seed, of_nodes(5));
        c.must_write(A, 0, 0, 12);
        c.until_caught_up(A);
        c.crash(D, POWER);
        c.crash(E, KILL);
        for block in 0..40 {
            c.must_write(A, 0, block, 20);
        }
        c.restart(D);
        c.restart(E);
        for _ in 0..2 {
            c.break_after(A, D, APPEND);
            c.break_after(A, E, APPEND);
        }
        c.until_intercepted();
        for node in [D, E] {
            for other in [A, B, C] {
                c.reset(node, other);
                c.cut_both(node, other);
            }
        }
        c.run_for(4 * SECOND);
        assert!(c.is_connected(D, E));
        let refused = c.promote(D, SECOND);
        assert!(is_no_quorum(&refused), "{refused:?}");
        c.must_write(A, 0, 5, 5);
        c.heal();
        c.until_follows(A, D);
        c.until_follows(A, E);
        c.conclude();
    }
}

#[test]
fn resync_target_promote() {
    // A lagging node cannot be promoted while the Primary is up. After the Primary dies, the
    // promotion succeeds at any point of the catch-up, and first fetches the missing records.
    for offset in in_shard(0..30) {
        let mut c = catching_up(offset);
        c.nodes[C].io.slow[0] = 20;
        c.run_until(SECOND, |c| c.is_connected(C, A));
        c.run_for(offset * MS);
        let refused = c.promote(C, SECOND);
        assert!(is_other_primary(&refused), "{refused:?}");
        c.crash(A, POWER);
        c.must_promote(C);
        c.read_all(C);
        c.until_follows(C, B);
        c.restart_and_catch_up(C, A);
        c.conclude();
    }
}

#[test]
fn resync_target_promote_interrupt() {
    // The connection breaks while the candidate fetches the missing records, just before or after a
    // request or a reply.
    for (from, kind) in [(C, FETCH), (B, FETCHED)] {
        for after in [false, true] {
            for before in 0..3 {
                let mut c = catching_up(before);
                c.cut_both(A, C);
                c.crash(A, POWER);
                let promoted = c.begin_promote(C, 8 * SECOND);
                for _ in 0..before {
                    c.break_after(B, C, FETCHED);
                    c.until_intercepted();
                }
                if after {
                    c.break_after(from, B + C - from, kind);
                } else {
                    c.break_before(from, B + C - from, kind);
                }
                c.until_intercepted();
                assert_eq!(c.answer(promoted, 8 * SECOND), Some(Ok(())));
                c.read_all(C);
                c.conclude();
            }
        }
    }
}

#[test]
fn resync_target_primary() {
    // A is catching up from B when B is isolated and A is promoted. B then reconnects to its former
    // target.
    for offset in in_shard(0..20) {
        let mut c = serving(offset, Options::default());
        c.must_write(A, 0, 0, 12);
        c.isolate(A);
        c.must_promote(B);
        for block in 0..40 {
            c.must_write(B, 0, block, 20);
        }
        c.heal_link(A, B);
        c.run_until(5 * SECOND, |c| c.nodes[A].view.primary == Some(node_id(B)));
        c.run_for(offset * MS);
        c.isolate(B);
        c.heal_link(A, C);
        c.must_promote(A);
        c.read_all(A);
        c.must_write(A, 0, 7, 2);
        c.heal();
        c.until_caught_up(A);
        c.conclude();
    }
}

#[test]
fn switch_sync_source() {
    // A feeds two nodes, and dies after only the fast one has caught up. The fast node is promoted
    // and feeds the slow one.
    for seed in 0..5 {
        let mut c = serving(seed, of_nodes(5));
        c.must_write(A, 0, 0, 12);
        c.until_caught_up(A);
        c.crash(D, POWER);
        c.crash(E, POWER);
        for block in 0..40 {
            c.must_write(A, 0, block, 20);
        }
        c.restart(D);
        c.restart(E);
        c.run_until(SECOND, |c| c.nodes[E].view.primary == Some(node_id(A)));
        c.nodes[E].io.slow[0] = 300;
        c.until_follows(A, D);
        assert_eq!(c.nodes[E].view.disk_state, DiskState::Outdated);
        c.crash(A, POWER);
        c.must_promote(D);
        c.nodes[E].io.slow[0] = 1;
        c.until_follows(D, E);
        assert!(c.sent(D, E) > 0);
        c.read_all(D);
        c.conclude();
    }
}

#[test]
fn suspend_resume_io() {
    // A loses both peers with a write in flight. Either no peer has the write, or C has it and the
    // acknowledgement is lost. The peers return in either order, B possibly after a crash. The
    // write is acknowledged once and reaches all nodes.
    for policy in [AckPolicy::Majority, AckPolicy::All] {
        for c_has_it in [false, true] {
            for first in [B, C] {
                for down in [None, Some(KILL), Some(POWER)] {
                    let mut c = serving(
                        5,
                        Options {
                            ack: policy,
                            ..Options::default()
                        },
                    );
                    c.must_write(A, 0, 0, 12);
                    c.until_caught_up(A);
                    c.cut_both(A, B);
                    if c_has_it {
                        c.break_before(C, A, ACK);
                    } else {
                        c.break_before(A, C, APPEND);
                    }
                    let write = c.write(A, 0, 3, 2);
                    c.until_intercepted();
                    c.cut_both(A, C);
                    assert_eq!(c.outcome(write, 2 * SECOND), None);
                    if let Some(power) = down {
                        c.crash(B, power);
                        c.run_for(100 * MS);
                    }
                    c.heal_link(A, first);
                    if first == B && down.is_some() {
                        c.restart(B);
                    }
                    assert_eq!(c.outcome(write, 5 * SECOND), Some(Outcome::Done));
                    c.heal();
                    if !c.up(B) {
                        c.restart(B);
                    }
                    c.until_follows(A, B);
                    c.until_follows(A, C);
                    c.read_all(A);
                    c.conclude();
                }
            }
        }
    }
}

/// Returns the resync mark in C's superblock.
fn mark_of(c: &Cluster) -> Option<Resync> {
    c.nodes[C].disks.meta.superblock()?.resync
}

#[test]
fn progress_lost_with_a_stage_table_page_stays_lost_after_a_second_restart() {
    for seed in 0..3 {
        let volumes = vec![12_000, 64];
        let mut c = serving(
            seed,
            Options {
                volumes,
                ..Options::default()
            },
        );
        c.until_caught_up(A);
        c.run_for(SECOND);
        c.crash(C, POWER);
        for round in 0..79 {
            c.must_write(A, 0, 20 + round * 150, 150);
        }
        c.run_for(SECOND);
        c.nodes[C].io.slow[STAGE] = 5000;
        c.restart(C);
        // Each save writes the first page of the stage table, and the later pages that the resync
        // has reached.
        let written = |c: &Cluster| mark_of(c).map_or(0, |m| m.written);
        for save in 0..3 {
            c.must_write(A, 0, 30 + save, 1);
            let before = written(&c);
            let saved = |c: &Cluster| written(c) > before;
            assert!(c.run_until(60 * SECOND, saved), "{seed}: no save {save}");
        }
        assert!(written(&c) > 6, "{seed}: it has come no further");
        c.crash(C, KILL);
        let before = mark_of(&c).map_or(Seq(0), |m| m.staged.seq);
        let sizes = [12_000 * BLOCK_BYTES_U64];
        let mut areas = sums::areas(Table::Staged, sizes.into_iter());
        let (first, _) = areas.next().expect("one volume");
        c.nodes[C].disks.sums.flip_bit(first / BLOCK_BYTES_U64, 700);
        c.restart(C);
        // C has lost its progress for these blocks, so it does not stage these writes.
        for round in 5..20 {
            c.must_write(A, 0, 20 + round * 150, 150);
        }
        let saved = |c: &Cluster| mark_of(c).is_some_and(|m| m.staged.seq > before);
        assert!(c.run_until(60 * SECOND, saved), "{seed}");
        c.crash(C, KILL);
        c.nodes[C].io.slow[STAGE] = 1;
        c.restart(C);
        c.until_follows(A, C);
        c.run_for(SECOND);
        c.crash(A, POWER);
        c.finish_on(C);
    }
}
