//! Disks that fail or hang.

use replicator::types::Seq;
use replicator::view::Health;

use super::*;
use crate::model::disk_queue::{JOURNAL, META, STORE};

fn has_failed(c: &Cluster, node: usize) -> bool {
    c.nodes[node].view.failed
}

fn fail_next_write(c: &mut Cluster, node: usize, journal: bool) {
    if journal {
        c.fail_next_journal_write(node);
    } else {
        c.fail_next_store_write(node);
    }
}

#[test]
fn io_errors() {
    // On a Secondary: clients notice nothing. The node fails, reports its health as down, and
    // catches up after a restart.
    for journal in [true, false] {
        for seed in 0..5 {
            let mut c = serving(seed, Options::default());
            c.must_write(A, 0, 0, 200);
            c.must_write(A, 0, 3, 1);
            c.until_caught_up(A);
            c.run_for(SECOND);
            fail_next_write(&mut c, C, journal);
            c.must_write(A, 0, 3, 2);
            assert!(c.run_until(10 * SECOND, |c| has_failed(c, C)));
            assert_eq!(c.nodes[C].view.health, Health::Down);
            assert!(c.run_until(SECOND, |c| !c.is_connected(A, C)));
            assert_eq!(c.nodes[A].view.health, Health::Degraded);
            let before = c.sent(A, C);
            c.must_write(A, 0, 4, 20);
            c.must_write(A, 1, 4, 2);
            let refused = c.promote(C, SECOND);
            assert!(matches!(refused, Err(AdminError::Failed(_))));
            c.crash(C, KILL);
            c.restart_and_catch_up(A, C);
            assert!(
                c.sent(A, C) - before < 100,
                "only the missed writes are sent"
            );
            c.conclude();
        }
    }
    // On the Primary: the node stops serving, and the next Primary has every acknowledged write.
    for journal in [true, false] {
        for seed in 0..5 {
            let mut c = serving(seed, Options::default());
            c.must_write(A, 0, 0, 12);
            c.start_clients(2, 3, 2 * MS);
            c.run_for(100 * MS);
            fail_next_write(&mut c, A, journal);
            assert!(c.run_until(10 * SECOND, |c| has_failed(c, A)));
            c.stop_clients();
            let late = c.read(A, 0, 0, 1);
            assert_eq!(c.outcome(late, SECOND), Some(Outcome::Dropped));
            c.must_promote(B);
            c.read_all(B);
            c.crash(A, KILL);
            c.restart_and_catch_up(B, A);
            c.conclude();
        }
    }
}

#[test]
fn a_hung_disk_is_reported_by_its_node_and_by_the_primary() {
    for which in [JOURNAL, STORE] {
        let mut c = serving(3, Options::default());
        c.must_write(A, 0, 0, 12);
        c.until_caught_up(A);
        c.nodes[C].io.hung_until[which] = c.now + 8 * SECOND;
        c.must_write(A, 0, 0, 40);
        let seen = |c: &Cluster| {
            c.nodes[C].view.disk_state == DiskState::Failed
                && c.nodes[C].view.health == Health::Down
                && c.peer_disk(A, C) == DiskState::Failed
                && c.nodes[A].view.health == Health::Degraded
        };
        assert!(c.run_until(6 * SECOND, seen), "{:?}", c.nodes[A].view);
        // A hung disk does not fail the node, and the node recovers when the disk responds again.
        assert!(!has_failed(&c, C) && c.is_connected(A, C));
        c.must_write(A, 0, 4, 12);
        assert!(c.run_until(12 * SECOND, |c| c.peer_disk(A, C) == DiskState::UpToDate));
        assert!(!c.nodes[C].view.disks_hang);
        c.conclude();
    }
}

/// C has applied no record yet, like a node whose stores a resync is filling. The Primary must
/// still show its disk as failed.
#[test]
fn a_store_that_hangs_in_its_first_apply_is_reported_as_failed() {
    let mut c = Cluster::new(3, Options::default());
    c.run_for(SECOND);
    assert_eq!(c.promote(A, 5 * SECOND), Ok(()));
    // Delay the superblock that records the committed floor, so that the first apply job includes
    // writes and not only the config.
    c.nodes[C].io.hung_until[META] = c.now + SECOND;
    c.nodes[C].io.hung_until[STORE] = c.now + 30 * SECOND;
    for _ in 0..100 {
        c.must_write(A, 0, 0, 12);
        c.run_for(20 * MS);
    }
    assert_eq!(c.nodes[C].view.applied, Seq(0));
    let seen = |c: &Cluster| c.peer_disk(A, C) == DiskState::Failed;
    assert!(c.run_until(10 * SECOND, seen), "{:?}", c.nodes[A].view);
    assert!(c.run_until(40 * SECOND, |c| c.peer_disk(A, C) == DiskState::UpToDate));
    c.conclude();
}

#[test]
fn with_ack_all_a_hung_disk_stalls_writes_only_until_it_is_reported() {
    let options = Options {
        ack: replicator::replica::AckPolicy::All,
        ..Options::default()
    };
    let mut c = serving(3, options);
    c.must_write(A, 0, 0, 12);
    c.until_caught_up(A);
    c.nodes[C].io.hung_until[JOURNAL] = c.now + 20 * SECOND;
    let first = c.write(A, 0, 0, 12);
    assert_eq!(
        c.outcome(first, SECOND),
        None,
        "all members must have the write"
    );
    assert_eq!(c.outcome(first, 4 * SECOND), Some(Outcome::Done));
    for block in 0..20 {
        let write = c.write(A, 0, block, 3);
        assert_eq!(c.outcome(write, 30 * MS), Some(Outcome::Done));
    }
    c.run_for(20 * SECOND);
    c.until_caught_up(A);
    c.conclude();
}

#[test]
fn disk_timeout() {
    // A Secondary's journal or store, or the Primary's own journal, hangs for seconds. The other
    // two nodes commit the writes, and the hung disk catches up later.
    for (node, which) in [(C, JOURNAL), (C, STORE), (A, JOURNAL)] {
        let mut c = serving(4, Options::default());
        c.must_write(A, 0, 0, 12);
        c.until_caught_up(A);
        c.nodes[node].io.hung_until[which] = c.now + 5 * SECOND;
        for block in 0..30 {
            let write = c.write(A, 0, block, 3);
            assert_eq!(c.outcome(write, 30 * MS), Some(Outcome::Done));
        }
        c.run_for(6 * SECOND);
        c.until_caught_up(A);
        c.read_all(A);
        c.conclude();
    }
    // The Primary's store hangs. Reads wait for it, but writes do not.
    let mut c = serving(4, Options::default());
    c.must_write(A, 0, 0, 12);
    c.run_for(WRITE_BACK); // Once applied, the blocks are read from the store.
    c.nodes[A].io.hung_until[STORE] = c.now + 5 * SECOND;
    let read = c.read(A, 0, 3, 2);
    for block in 20..40 {
        let write = c.write(A, 0, block, 3);
        assert_eq!(c.outcome(write, 30 * MS), Some(Outcome::Done));
    }
    assert_eq!(c.outcome(read, 0), None);
    assert_eq!(c.outcome(read, 6 * SECOND), Some(Outcome::Done));
    c.conclude();
    // A journal hangs while its node catches up. Writes do not wait for it.
    let mut c = serving(5, Options::default());
    c.crash(C, POWER);
    c.must_write(A, 0, 0, 100);
    c.nodes[C].io.hung_until[JOURNAL] = c.now + 5 * SECOND;
    c.restart(C);
    c.run_for(SECOND);
    for block in 0..30 {
        let write = c.write(A, 0, block, 3);
        assert_eq!(c.outcome(write, 30 * MS), Some(Outcome::Done));
    }
    assert_ne!(c.peer_disk(A, C), DiskState::UpToDate);
    c.until_follows(A, C);
    c.conclude();
}

#[test]
fn no_overlapping_write_overtakes_a_waiting_partial_write() {
    // If a later write overtook the partial write, the partial write would undo it after it was
    // acknowledged. That could even happen after the first client has disconnected.
    let partial = crate::model::client::Kind::Write { owned: false };
    for first in [12..14, 10..14, 14..23] {
        let mut c = serving(4, Options::default());
        c.must_write(A, 0, 0, 12);
        c.run_for(WRITE_BACK); // Once applied, the blocks are read from the store.
        c.nodes[A].io.hung_until[STORE] = c.now + SECOND;
        let first = c.request(A, partial, 0, first);
        c.run_for(5 * MS);
        let later = c.write(A, 0, 3, 1);
        let zeroes = c.zero(A, 0, 2, 4);
        let large = c.write(A, 0, 0, 40);
        let elsewhere = c.write(A, 0, 100, 3);
        assert_eq!(c.outcome(elsewhere, 30 * MS), Some(Outcome::Done));
        for overtaken in [later, zeroes, large] {
            assert_eq!(c.outcome(overtaken, 100 * MS), None);
        }
        for id in [first, later, zeroes, large] {
            assert_eq!(c.outcome(id, 3 * SECOND), Some(Outcome::Done));
        }
        c.read_all(A);
        c.conclude();
    }
}

#[test]
fn a_read_across_many_batches_completes_with_little_memory_and_a_slow_store() {
    let options = Options {
        shares: [700, 800, 1100, 400],
        ..Options::default()
    };
    let mut c = serving(1, options);
    for round in 0..3 {
        c.must_write(A, 0, 100 + round * 150, 150);
    }
    c.run_for(SECOND);
    c.nodes[A].io.slow[STORE] = 3000;
    c.must_write(A, 0, 50, 1);
    let applies = |c: &Cluster| c.nodes[A].io.flights.values().any(|f| f.writes_to(STORE));
    assert!(c.run_until(2 * WRITE_BACK, applies));
    for block in 0..20 {
        c.must_write(A, 0, block, 1);
    }
    // These reads wait for the store, and hold nearly all the memory for requests.
    for round in 0..3 {
        c.read(A, 0, 100 + round * 150, 150);
    }
    c.run_for(5 * MS);
    let read = c.read(A, 0, 0, 20);
    assert_eq!(c.outcome(read, 100 * MS), Some(Outcome::Done));
    c.conclude();
}

#[test]
fn a_partial_write_keeps_its_order_while_memory_is_exhausted() {
    let mut c = serving(4, Options::default());
    c.must_write(A, 0, 0, 12);
    c.run_for(5 * SECOND); // Once applied, the blocks are read from the store.
    // Block all commits, so that the Primary runs out of memory for new writes.
    c.cut(B, A);
    c.cut(C, A);
    c.nodes[A].io.hung_until[STORE] = c.now + 100 * MS;
    let partial = crate::model::client::Kind::Write { owned: false };
    let first = c.request(A, partial, 0, 13..14);
    c.run_for(MS);
    let mut ids = vec![first];
    ids.extend((0..20).map(|round| c.write(A, 0, 100 + round % 3 * 150, 150)));
    ids.push(c.write(A, 0, 3, 1));
    c.run_for(200 * MS);
    c.heal_link(B, A);
    c.heal_link(C, A);
    for id in ids {
        assert_eq!(c.outcome(id, 20 * SECOND), Some(Outcome::Done));
    }
    c.run_for(5 * SECOND);
    let block = c.nodes[A].disks.stores[0].block(3).expect("it was written");
    let stamps = crate::model::content::stamps_of_block(block, 3).expect("whole units");
    assert_eq!(stamps, [stamps[0]; 4], "an older write overwrote the block");
    c.conclude();
}

#[test]
fn a_partial_write_is_not_starved_under_load() {
    // A partial write must not read the rest of its block again after every apply job.
    let mut took = 0;
    for seed in 0..16 {
        // With a second volume, the partial writes would also wait for their volume's share.
        let options = Options {
            volumes: vec![600],
            ..Options::default()
        };
        let mut c = serving(seed, options);
        (0..4).for_each(|n| c.must_write(A, 0, 150 * n, 150));
        c.run_for(5 * SECOND);
        c.nodes[A].io.slow[STORE] = 30;
        c.clients.big_percent = 60;
        c.start_clients(3, 8, MS);
        c.run_for(2 * SECOND);
        let (partial, began) = (crate::model::client::Kind::Write { owned: false }, c.now);
        let at = |n: u64| 60 * n + 13..60 * n + 14;
        let ids: Vec<_> = (0..8).map(|n| c.request(A, partial, 0, at(n))).collect();
        for id in ids {
            assert_eq!(c.outcome(id, 20 * SECOND), Some(Outcome::Done));
        }
        took += c.now - began;
        c.stop_clients();
        c.conclude();
    }
    // One seed takes 15 to 200 ms, depending on the apply job that it meets.
    assert!(took < 16 * 125 * MS, "{} ms", took / MS);
}
