//! A node starts with a store that it did not write, because the device was renamed or replaced
//! (C6). The node is Inconsistent, and writes nothing to that store until an operator invalidates
//! it. Its log, its vote and its other stores are kept.

use super::invalidate::is_inconsistent;
use super::*;
use crate::model::disk::Disk;
use crate::model::disk_queue::SUMS;

fn blank() -> Disk {
    Disk::with(false, &[])
}

/// Replaces a store of a stopped node with `by`, and returns the previous disk.
fn replace_store(c: &mut Cluster, node: usize, volume: usize, by: Disk) -> Disk {
    assert!(!c.up(node));
    let n = &mut c.nodes[node];
    n.damage.replaced_stores |= 1 << volume;
    std::mem::replace(&mut n.disks.stores[volume], by)
}

/// Returns true if nothing was ever written to the store.
fn is_untouched(c: &Cluster, node: usize, volume: usize) -> bool {
    c.nodes[node].disks.stores[volume]
        .written()
        .next()
        .is_none()
}

/// Returns a cluster in which C has data in both stores and is down.
fn c_down_with_data(seed: u64) -> Cluster {
    let mut c = serving(seed, Options::default());
    c.must_write(A, 0, 0, 200);
    c.must_write(A, 0, 230, 100);
    c.must_write(A, 1, 0, 60);
    c.until_caught_up(A);
    c.run_for(SECOND);
    c.crash(C, POWER);
    c
}

#[test]
fn a_foreign_store_is_not_written_before_invalidation() {
    for seed in 0..4 {
        let mut c = c_down_with_data(seed);
        replace_store(&mut c, C, 0, blank());
        c.restart(C);
        assert!(c.run_until(SECOND, |c| is_inconsistent(c, C)));
        c.start_clients(2, 3, 10 * MS);
        c.run_for(5 * SECOND);
        c.stop_clients();
        assert!(is_inconsistent(&c, C) && is_untouched(&c, C, 0));
        assert_eq!(c.peer_disk(A, C), DiskState::Inconsistent);
        let refused = c.promote(C, SECOND);
        assert!(matches!(refused, Err(AdminError::NoData(_))), "{refused:?}");
        assert_eq!(c.invalidate(C, false), Ok(()));
        c.until_follows(A, C);
        c.must_write(A, 0, 5, 20);
        c.until_caught_up(A);
        c.crash(A, POWER);
        c.finish_on(C);
    }
}

#[test]
fn a_node_catches_up_normally_once_its_own_store_is_back() {
    for volume in 0..2 {
        let mut c = c_down_with_data(3);
        let own = replace_store(&mut c, C, volume, blank());
        c.restart(C);
        assert!(c.run_until(SECOND, |c| is_inconsistent(c, C)));
        c.must_write(A, 0, 5, 20);
        c.run_for(SECOND);
        c.crash(C, KILL);
        replace_store(&mut c, C, volume, own);
        c.nodes[C].damage.replaced_stores = 0;
        let before = c.sent(A, C);
        c.restart_and_catch_up(A, C);
        let got = c.sent(A, C) - before;
        assert!(got < 100, "{got} blocks were sent, although few differ");
        c.crash(A, POWER);
        c.finish_on(C);
    }
}

#[test]
fn an_old_copy_and_a_swapped_store_are_recognized_as_foreign() {
    let mut c = serving(8, Options::default());
    c.must_write(A, 0, 0, 200);
    c.must_write(A, 1, 0, 60);
    c.until_caught_up(A);
    c.run_for(SECOND);
    c.crash(C, POWER);
    let old = c.nodes[C].disks.stores[0].copy();
    c.restart_and_catch_up(A, C);
    c.must_write(A, 0, 0, 100);
    c.until_caught_up(A);
    c.run_for(SECOND);
    c.crash(C, POWER);
    let own = replace_store(&mut c, C, 0, old);
    c.restart(C);
    assert!(
        c.run_until(SECOND, |c| is_inconsistent(c, C)),
        "an old copy"
    );
    c.crash(C, POWER);
    let other = replace_store(&mut c, C, 1, own);
    replace_store(&mut c, C, 0, other);
    c.restart(C);
    assert!(c.run_until(SECOND, |c| is_inconsistent(c, C)), "swapped");
    c.run_for(SECOND);
    assert_eq!(c.invalidate(C, false), Ok(()));
    c.until_follows(A, C);
    c.crash(A, POWER);
    c.finish_on(C);
}

#[test]
fn one_node_refills_two_nodes_with_replaced_stores() {
    // B and C keep their journals and votes. Without them, A could commit nothing, not even a
    // record that removes one of them.
    for seed in 0..4 {
        let mut c = c_down_with_data(seed);
        c.crash(B, POWER);
        for node in [B, C] {
            replace_store(&mut c, node, 0, blank());
            replace_store(&mut c, node, 1, blank());
            c.restart(node);
        }
        assert!(c.run_until(SECOND, |c| is_inconsistent(c, B) && is_inconsistent(c, C)));
        c.run_for(SECOND);
        for node in [B, C] {
            assert_eq!(c.invalidate(node, false), Ok(()));
            c.until_follows(A, node);
        }
        c.must_write(A, 0, 5, 20);
        c.until_caught_up(A);
        c.crash(A, POWER);
        c.finish_on(C);
    }
}

#[test]
fn a_refill_survives_a_crash() {
    for seed in in_shard(0..40) {
        let mut c = c_down_with_data(seed);
        replace_store(&mut c, C, 0, blank());
        c.restart(C);
        assert!(c.run_until(SECOND, |c| is_inconsistent(c, C)));
        c.run_for(SECOND);
        assert_eq!(c.invalidate(C, false), Ok(()));
        c.start_clients(1, 3, 10 * MS);
        c.run_for(seed * MS);
        c.crash(C, seed % 2 == 0);
        c.restart(C);
        c.run_for(SECOND);
        if c.nodes[C].view.strange_stores {
            // The crash came before the invalidation was durable.
            assert_eq!(c.invalidate(C, false), Ok(()));
        }
        c.stop_clients();
        c.until_follows(A, C);
        c.crash(A, POWER);
        c.finish_on(C);
    }
}

#[test]
fn a_refill_without_a_primary_needs_force() {
    let mut c = c_down_with_data(5);
    c.must_demote(A);
    replace_store(&mut c, C, 0, blank());
    c.restart(C);
    c.run_for(SECOND);
    let refused = c.invalidate(C, false);
    assert!(matches!(refused, Err(AdminError::NoData(_))), "{refused:?}");
    assert!(is_untouched(&c, C, 0));
    assert_eq!(c.invalidate(C, true), Ok(()));
    c.must_promote(A);
    c.until_follows(A, C);
    c.conclude();
}

#[test]
fn a_refill_distrusts_old_checksums_that_a_power_cut_has_kept() {
    let mut c = c_down_with_data(1);
    let old_sums = c.snapshot(C).sums;
    replace_store(&mut c, C, 0, blank());
    c.restart(C);
    c.run_for(SECOND);
    // The superblock records the refill, but the checksums of the former store stay on disk.
    c.nodes[C].io.hung_until[SUMS] = c.now + SECOND;
    assert_eq!(c.invalidate(C, false), Ok(()));
    c.run_for(100 * MS);
    c.crash(C, POWER);
    c.nodes[C].disks.sums = old_sums;
    c.restart(C);
    c.assert_same_data(A, C);
    c.conclude();
}

#[test]
fn a_pair_serves_again_without_the_host_whose_store_was_replaced() {
    for seed in 0..6 {
        let options = Options {
            witnesses: 1,
            drop_after_ms: 1000,
            ..of_nodes(2)
        };
        let mut c = serving(seed, options);
        c.must_write(A, 0, 0, 200);
        c.until_caught_up(A);
        c.run_for(SECOND);
        // The last write reaches only the journal of A, from which B has to fetch it.
        c.crash(B, POWER);
        c.write(A, 0, 5, 2);
        c.run_for(100 * MS);
        c.crash(A, POWER);
        replace_store(&mut c, A, 0, blank());
        c.restart(A);
        c.restart(B);
        assert!(c.run_until(SECOND, |c| is_inconsistent(c, A)));
        c.must_promote(B);
        c.must_write(B, 0, 7, 2);
        assert!(is_untouched(&c, A, 0));
        assert_eq!(c.invalidate(A, false), Ok(()));
        c.until_follows(B, A);
        c.conclude();
    }
}
