//! Verification (C5). It finds all bad blocks without false alarms, repairs them, and survives
//! faults while it runs.

use replicator::view::FindingKind;
use replicator::wire::frame::Verified;

use super::*;
use crate::model::disk_queue::{META, STORE};

pub(super) const VERIFY: AdminCommand = AdminCommand::Verify {
    repair: false,
    bytes_per_second: 0,
};
pub(super) const REPAIR: AdminCommand = AdminCommand::Verify {
    repair: true,
    bytes_per_second: 0,
};
const SLOWLY: AdminCommand = AdminCommand::Verify {
    repair: true,
    bytes_per_second: 2 << 20,
};

/// Waits until the verification on `node` ends, and returns its result.
fn await_verification(c: &mut Cluster, node: usize) -> Verified {
    let over = |c: &Cluster| {
        let verify = &c.nodes[node].view.verify;
        verify.running.is_none() && verify.by.is_none()
    };
    assert!(
        c.run_until(100 * SECOND, over),
        "{:?}",
        c.nodes[node].view.verify
    );
    let (by, verified) = c.nodes[node].view.verify.last.expect("it has ended");
    assert_eq!(by, node_id(node));
    // Let the result reach the peers.
    c.run_for(20 * MS);
    verified
}

pub(super) fn run_verification(c: &mut Cluster, node: usize, command: AdminCommand) -> Verified {
    assert_eq!(c.command(node, command), Ok(()));
    await_verification(c, node)
}

#[test]
fn bad_blocks_on_any_node_are_reported_and_repaired() {
    for (seed, bad) in (0..).zip([A, B, C]) {
        for by in [A, B] {
            let mut c = at_rest(seed, Options::default());
            c.nodes[bad].disks.stores[0].flip_bit(3, 20_000);
            c.nodes[bad].disks.stores[0].make_unreadable(17);
            let first = run_verification(&mut c, by, VERIFY);
            assert_eq!((first.bad, first.left, first.missed), (2, 2, 0));
            assert!(first.finished && !first.is_clean());
            let found = [(bad, 3, FindingKind::Bad), (bad, 17, FindingKind::Bad)];
            assert_eq!(c.found(by), found);
            assert!(
                c.nodes[bad].disks.stores[0].is_corrupt(3),
                "verify without repair changed the store"
            );
            let second = run_verification(&mut c, by, REPAIR);
            assert_eq!((second.bad, second.left), (2, 0));
            assert!(second.is_clean());
            assert!(!c.nodes[bad].disks.stores[0].is_corrupt(3));
            assert!(!c.nodes[bad].disks.stores[0].is_corrupt(17));
            let third = run_verification(&mut c, by, VERIFY);
            assert_eq!((third.bad, third.differing), (0, 0));
            assert!(third.is_clean());
            // The peers show the result too.
            c.run_for(SECOND);
            let told = c.nodes[C].view.verify.last;
            assert_eq!(told, Some((node_id(by), third)));
            c.conclude();
        }
    }
}

#[test]
fn a_verification_does_not_spin_while_all_repair_slots_are_busy() {
    // Client reads occupy all 12 repair slots, and no peer replies for a while.
    let mut c = at_rest(60, Options::default());
    c.nodes[A].disks.stores[0].flip_bit(3, 20_000);
    let others: Vec<u64> = (0..12).map(|n| 300 + 2 * n).collect();
    c.must_write(A, 0, 300, 24);
    c.run_for(SECOND);
    for peer in [B, C] {
        c.nodes[peer].io.hung_until[STORE] = c.now + 4 * SECOND;
    }
    for &block in &others {
        c.nodes[A].disks.stores[0].flip_bit(block, 20_000);
        c.read(A, 0, block, 1);
    }
    c.run_for(10 * MS);
    assert_eq!(c.command(A, REPAIR), Ok(()));
    c.run_for(100 * MS);
    let reads = |c: &Cluster| c.nodes[A].io.flights.values().any(|f| f.reads_from(STORE));
    assert!(!c.run_until(2 * SECOND, reads), "nothing has changed");
    assert!(await_verification(&mut c, A).is_clean());
    c.conclude();
}

#[test]
fn lost_blocks_do_not_prevent_other_repairs() {
    // Blocks with no good copy come before a repairable block. There is one of them, or more than a
    // node repairs at once.
    for (seed, lost) in (50..).zip([1, 13, 30]) {
        let mut c = at_rest(seed, Options::default());
        for node in [A, B, C] {
            for block in 0..lost {
                c.nodes[node].disks.stores[0].flip_bit(block, 20_000);
            }
        }
        c.nodes[B].disks.stores[0].flip_bit(lost, 20_000);
        c.nodes[B].disks.stores[0].make_unreadable(lost + 2);
        let repaired = run_verification(&mut c, A, REPAIR);
        assert!(repaired.finished && repaired.missed == 0);
        assert_eq!((repaired.bad, repaired.left), (3 * lost + 2, 3 * lost));
        assert!(!c.nodes[B].disks.stores[0].is_corrupt(lost));
        assert!(!c.nodes[B].disks.stores[0].is_corrupt(lost + 2));
    }
}

/// Returns a cluster in which the stores and checksums of `node` were both restored to a state
/// before the last writes. The old blocks therefore match their checksums.
fn with_an_old_copy(seed: u64, node: usize, options: Options) -> Cluster {
    let mut c = at_rest(seed, options);
    let old = c.nodes[node].disks.copy();
    c.must_write(A, 0, 2, 1);
    c.must_write(A, 0, 30, 2);
    c.until_caught_up(A);
    c.run_for(WRITE_BACK);
    c.crash(node, KILL);
    c.nodes[node].disks.stores = old.stores;
    c.nodes[node].disks.sums = old.sums;
    for block in [2, 30, 31] {
        c.nodes[node].disks.stores[0].mark_corrupt(block);
    }
    (c.nodes[node].damage.severe, c.nodes[node].damage.sums) = (true, true);
    c.run_for(3 * SECOND);
    c.restart(node);
    c
}

#[test]
fn the_majority_decides_between_differing_copies() {
    for (seed, old) in (10..).zip([A, B, C]) {
        let mut c = with_an_old_copy(seed, old, Options::default());
        c.run_for(SECOND);
        c.must_promote(A);
        c.until_caught_up(A);
        c.run_for(SECOND);
        let first = run_verification(&mut c, A, VERIFY);
        assert_eq!((first.bad, first.differing, first.left), (0, 3, 3));
        let differs = |block| (old, block, FindingKind::Differs);
        assert_eq!(c.found(A), [differs(2), differs(30), differs(31)]);
        let second = run_verification(&mut c, A, REPAIR);
        assert_eq!((second.differing, second.left), (3, 0));
        assert!(second.is_clean());
        assert!(run_verification(&mut c, B, VERIFY).is_clean());
        // The repair survives a power cut.
        c.run_for(2 * SECOND);
        c.crash(old, POWER);
        c.run_for(3 * SECOND);
        c.restart(old);
        c.run_for(SECOND);
        c.must_promote(A);
        c.until_caught_up(A);
        let last = run_verification(&mut c, A, VERIFY);
        assert!(last.is_clean(), "{last:?} {:?}", c.found(A));
        c.read_all(A);
    }
}

#[test]
fn the_primary_decides_between_two_differing_copies() {
    // The result must not depend on which node verifies, or on which reply arrives first.
    for (seed, by, slow) in [(20, A, 1), (21, B, 1), (22, A, 100), (23, B, 100)] {
        let mut c = with_an_old_copy(seed, B, of_nodes(2));
        c.until_caught_up(A);
        c.run_for(SECOND);
        for link in [(A, B), (B, A)] {
            c.net.slow.insert(link, slow);
        }
        let first = run_verification(&mut c, by, REPAIR);
        assert_eq!((first.differing, first.left), (3, 0));
        c.net.slow.clear();
        c.run_for(SECOND);
        assert!(run_verification(&mut c, A, VERIFY).is_clean());
        c.read_all(A);
    }
}

#[test]
fn a_verification_restores_lost_checksum_pages() {
    let mut c = at_rest(30, Options::default());
    let pages: Vec<u64> = c.nodes[B].disks.sums.written().map(|(b, _)| b).collect();
    for page in pages {
        c.nodes[B].disks.sums.flip_bit(page, 9999);
    }
    c.nodes[B].damage.sums = true;
    c.crash(B, POWER);
    c.restart(B);
    c.until_caught_up(A);
    c.run_for(SECOND);
    assert!(c.nodes[B].view.integrity.sums_pages_lost > 0);
    let first = run_verification(&mut c, A, VERIFY);
    // The small volume's page was written only once. Without it, the table shows that volume as
    // never written, so its five blocks count as bad.
    assert_eq!((first.bad, first.differing, first.left), (5, 600, 605));
    assert!(
        c.found(A)
            .iter()
            .all(|&(n, _, kind)| (n, kind) == (B, FindingKind::Unknown))
    );
    assert!(run_verification(&mut c, A, REPAIR).is_clean());
    let third = run_verification(&mut c, A, VERIFY);
    assert_eq!((third.differing, third.is_clean()), (0, true));
    c.conclude();
}

#[test]
fn reads_succeed_when_a_write_outdates_the_repairs_of_a_verification() {
    for seed in 320..330 {
        let mut c = at_rest(seed, Options::default());
        c.nodes[A].disks.sums.flip_bit(0, 9999);
        c.nodes[A].disks.sums.flip_bit(64, 9999);
        c.nodes[A].damage.sums = true;
        c.crash(A, POWER);
        c.restart(A);
        c.must_promote(A);
        c.until_caught_up(A);
        c.run_for(SECOND);
        assert!(c.nodes[A].view.integrity.sums_pages_lost > 0);
        let before = c.nodes[A].view.integrity.bad_blocks;
        assert_eq!(c.command(B, REPAIR), Ok(()));
        let asks = |c: &Cluster| c.nodes[A].view.integrity.bad_blocks > before;
        assert!(c.run_until(10 * SECOND, asks), "seed {seed}");
        // A write to the same group makes all repair copies outdated. A's own blocks are correct.
        c.write(A, 0, 2, 1);
        let near = [0, 1].into_iter().chain(4..12);
        let reads: Vec<u64> = near.map(|block| c.read(A, 0, block, 1)).collect();
        for id in reads {
            let outcome = c.outcome(id, 20 * SECOND);
            assert_eq!(outcome, Some(Outcome::Done), "seed {seed}");
        }
        assert!(await_verification(&mut c, B).is_clean());
        assert_eq!(c.nodes[A].view.integrity.lost_blocks, 0);
        c.conclude();
    }
}

#[test]
fn doubtful_checksums_count_only_where_the_store_confirms_them() {
    // Corrupt one of the two slots of B's checksum page: the older or the newer one.
    for (slot, newest) in [(0, false), (64, true)] {
        let mut c = at_rest(35, Options::default());
        c.must_write(A, 0, 2, 1);
        c.must_write(A, 0, 30, 2);
        c.until_caught_up(A);
        c.run_for(WRITE_BACK);
        c.nodes[B].disks.sums.flip_bit(slot, 9999);
        c.nodes[B].damage.sums = true;
        c.crash(B, POWER);
        c.restart(B);
        c.until_caught_up(A);
        // With two copies and no Primary, only B's store can show whether B's checksums are
        // current.
        c.crash(A, POWER);
        let first = run_verification(&mut c, C, VERIFY);
        let found = c.found(C);
        if newest {
            assert_eq!((first.bad, first.differing), (3, 0), "{found:?}");
            let bad = [2, 30, 31].map(|block| (B, block, FindingKind::Bad));
            assert_eq!(found, bad);
        } else {
            assert_eq!((first.bad, first.differing), (0, 0), "{found:?}");
        }
        // Even as Primary, B does not win with checksums that its own store contradicts.
        c.must_promote(B);
        let second = run_verification(&mut c, B, REPAIR);
        assert_eq!((second.left, second.missed), (0, 1 << A), "{second:?}");
        assert!(c.found(B).iter().all(|&(n, ..)| n == B));
        c.restart_and_catch_up(B, A);
        assert!(run_verification(&mut c, A, VERIFY).is_clean());
        c.conclude();
    }
}

#[test]
fn a_verification_under_load_has_no_false_alarms() {
    for seed in 40..46 {
        let mut c = at_rest(seed, Options::default());
        c.start_clients(3, 6, 2 * MS);
        c.run_for(SECOND);
        for by in [A, B, C] {
            let quiet = run_verification(&mut c, by, VERIFY);
            assert_eq!((quiet.bad, quiet.differing), (0, 0), "seed {seed}");
            assert!(quiet.is_clean(), "seed {seed}: {quiet:?}");
        }
        c.nodes[B].disks.stores[0].misdirect(1, 590);
        let found = run_verification(&mut c, C, REPAIR);
        // A client may have just overwritten the bad block.
        assert!(found.bad <= 1 && found.is_clean(), "seed {seed}: {found:?}");
        c.stop_clients();
        c.conclude();
    }
}

#[test]
fn only_one_verification_runs_at_a_time_and_it_can_be_stopped() {
    let mut c = at_rest(50, Options::default());
    assert_eq!(c.command(A, SLOWLY), Ok(()));
    c.run_for(50 * MS);
    for node in [A, B] {
        assert!(matches!(
            c.command(node, VERIFY),
            Err(AdminError::Failed(_))
        ));
    }
    assert_eq!(c.nodes[B].view.verify.by, Some(node_id(A)));
    assert!(matches!(
        c.command(B, AdminCommand::StopVerify),
        Err(AdminError::Failed(_))
    ));
    assert_eq!(c.command(A, AdminCommand::StopVerify), Ok(()));
    let stopped = await_verification(&mut c, A);
    assert!(!stopped.finished && !stopped.is_clean());
    assert_eq!(c.command(A, AdminCommand::StopVerify), Ok(()));
    c.run_for(SECOND);
    assert!(run_verification(&mut c, B, VERIFY).is_clean());
    c.conclude();
}

#[test]
fn an_offline_peer_is_compared_when_it_returns() {
    let mut c = at_rest(60, Options::default());
    c.nodes[C].disks.stores[0].flip_bit(5, 1);
    c.crash(C, KILL);
    c.run_for(SECOND);
    assert_eq!(c.command(A, REPAIR), Ok(()));
    c.run_for(3 * SECOND);
    assert!(
        c.nodes[A].view.verify.running.is_some(),
        "it waits a little"
    );
    c.restart(C);
    let whole = await_verification(&mut c, A);
    assert_eq!((whole.bad, whole.left, whole.missed), (1, 0, 0));
    // A peer that does not return is reported as missed.
    c.crash(C, KILL);
    c.run_for(SECOND);
    let part = run_verification(&mut c, A, REPAIR);
    assert!(part.finished && !part.is_clean());
    assert_eq!(part.missed, 1 << C);
    c.restart(C);
    c.conclude();
}

#[test]
fn a_verification_survives_a_failover_but_not_a_restart_of_its_node() {
    let mut c = at_rest(70, Options::default());
    assert_eq!(c.command(B, SLOWLY), Ok(()));
    c.run_for(300 * MS);
    c.crash(A, POWER);
    c.run_for(SECOND);
    c.must_promote(C);
    c.restart(A);
    assert!(await_verification(&mut c, B).is_clean());
    // A verification does not survive a restart of its node, and another node can then start one.
    assert_eq!(c.command(B, SLOWLY), Ok(()));
    c.run_for(300 * MS);
    c.crash(B, KILL);
    c.restart(B);
    c.until_caught_up(C);
    c.run_for(6 * SECOND);
    assert_eq!(c.nodes[B].view.verify.ended, 0);
    assert!(run_verification(&mut c, C, VERIFY).is_clean());
    c.conclude();
}

#[test]
fn a_witness_and_a_blank_node_refuse_to_verify() {
    let options = Options {
        nodes: 2,
        witnesses: 1,
        ..Options::default()
    };
    let mut c = serving(80, options);
    assert!(
        matches!(c.command(2, VERIFY), Err(AdminError::Failed(t)) if t.text.contains("witness"))
    );
    assert!(run_verification(&mut c, A, VERIFY).is_clean());
    let mut fresh = Cluster::new(81, Options::default());
    fresh.run_for(SECOND);
    assert!(matches!(
        fresh.command(A, VERIFY),
        Err(AdminError::Failed(_))
    ));
}

#[test]
fn a_peer_whose_store_hangs_is_named_as_missed_and_keeps_its_connection() {
    // A abandons each request after a time-out, but C keeps them all queued, over several
    // verifications.
    let mut c = at_rest(31, Options::default());
    let until = c.now + 150 * SECOND;
    c.nodes[C].io.hung_until[STORE] = until;
    assert_eq!(c.command(A, VERIFY), Ok(()));
    let mut runs_ended = 0;
    while c.now + 2 * SECOND < until {
        assert!(c.is_connected(A, C), "at {}", c.now);
        c.run_for(SECOND);
        if c.nodes[A].view.verify.running.is_none() {
            assert_eq!(await_verification(&mut c, A).missed, 1 << C);
            runs_ended += 1;
            assert_eq!(c.command(A, VERIFY), Ok(()));
        }
    }
    assert!(runs_ended > 0, "{:?}", c.nodes[A].view.verify);
    c.run_for(3 * SECOND);
    await_verification(&mut c, A);
    let verified = run_verification(&mut c, A, VERIFY);
    assert_eq!(
        (verified.bad, verified.missed, verified.finished),
        (0, 0, true)
    );
    c.conclude();
}

#[test]
fn a_permanently_bad_block_is_found_while_it_is_overwritten() {
    // The write may be in B's log but not yet in its store. The block's old contents do not matter
    // then, but the store must keep the new contents.
    for moment in in_shard(0..40) {
        for worn in [true, false] {
            let mut c = at_rest(90, Options::default());
            let store = &mut c.nodes[B].disks.stores[0];
            if worn {
                store.wear_out(3);
            } else {
                store.make_unreadable(3);
            }
            let write = c.write(A, 0, 3, 1);
            c.run_for(moment * 250 * US);
            let first = run_verification(&mut c, A, VERIFY);
            assert_eq!(c.outcome(write, SECOND), Some(Outcome::Done));
            let found = c.found(A);
            if worn {
                assert_eq!((first.bad, first.left, first.missed), (1, 1, 0));
            }
            let bad = [(B, 3, FindingKind::Bad)];
            assert!(found == bad || !worn && found.is_empty(), "{found:?}");
            let second = run_verification(&mut c, A, REPAIR);
            assert_eq!(second.is_clean(), !worn, "{second:?}");
            c.nodes[B].disks.stores[0].replace_worn();
            c.conclude();
        }
    }
}

#[test]
fn a_store_ahead_of_its_applied_floor_is_not_compared_as_of_an_older_record() {
    // C has applied records that B never received, but its superblock does not record that yet. B
    // compares as of its own last record.
    let mut ahead = 0;
    for tenths in 0..20 {
        let mut c = at_rest(tenths, of_nodes(4));
        c.must_write(A, 0, 0, 40);
        assert!(c.run_until(300 * MS, |c| c.log_ends(B) == c.log_ends(A)));
        let common = c.nodes[B].view.durable;
        c.isolate(B);
        c.must_write(A, 0, 60, 40);
        // The membership change makes C write the committed floor to its superblock.
        let (deadline, peer) = (c.deadline(A, 5 * SECOND), node_id(D));
        let dropped = c.command(A, AdminCommand::Drop { peer, deadline });
        assert_eq!(dropped, Ok(()));
        c.run_for(10 * MS + tenths * MS);
        let floor = c.nodes[C].view.applied;
        c.nodes[C].io.slow[META] = 3000;
        let applies = |c: &Cluster| c.nodes[C].view.applied > floor;
        assert!(c.run_until(2 * SECOND, applies));
        for node in [A, C, D] {
            c.crash(node, POWER);
        }
        c.nodes[C].io.slow[META] = 1;
        let alone = |c: &Cluster| [A, C, D].iter().all(|&n| !c.is_connected(B, n));
        assert!(c.run_until(8 * SECOND, alone));
        c.heal();
        c.restart(C);
        // B's request must arrive before C applies anything again.
        assert!(c.run_until(150 * MS, |c| c.is_connected(B, C)));
        ahead += usize::from(floor < common && c.nodes[C].view.applied == floor);
        let part = run_verification(&mut c, B, VERIFY);
        assert!(part.finished, "{part:?}");
        assert_eq!(part.differing, 0);
        c.restart(A);
        c.restart(D);
        c.conclude();
    }
    assert!(ahead > 0);
}

/// Returns a cluster in which only B is up. B's log ends with a write to block 3 that may or may
/// not be committed.
fn with_uncommitted_record(seed: u64) -> Cluster {
    let mut c = at_rest(seed, Options::default());
    c.crash(C, KILL);
    c.run_for(SECOND);
    c.hold(B, A, ACK);
    let write = c.write(A, 0, 3, 1);
    c.run_for(100 * MS);
    assert_eq!(c.outcome(write, MS), None);
    c.crash(A, KILL);
    c.net.snags.clear();
    c.heal();
    c
}

/// Promotes B and restarts A, then asserts that a verification is clean. C must be up.
fn assert_clean_with_all_nodes(mut c: Cluster) {
    c.must_promote(B);
    c.restart_and_catch_up(B, A);
    c.until_caught_up(B);
    assert!(run_verification(&mut c, B, VERIFY).is_clean());
    c.conclude();
}

#[test]
fn a_bad_block_under_an_uncommitted_write_is_not_reported_as_clean() {
    let mut c = with_uncommitted_record(91);
    c.nodes[B].disks.stores[0].make_unreadable(3);
    let alone = run_verification(&mut c, B, VERIFY);
    assert_eq!((alone.bad, alone.missed), (0, 1 << A | 1 << B | 1 << C));
    c.restart(C);
    assert_clean_with_all_nodes(c);
}

#[test]
fn an_uncommitted_record_does_not_stall_a_verification() {
    for others in [false, true] {
        let mut c = with_uncommitted_record(92);
        if others {
            c.restart(C);
        }
        let part = run_verification(&mut c, B, VERIFY);
        assert!(part.finished && part.missed & 1 << B != 0, "{part:?}");
        if !others {
            c.restart(C);
        }
        assert_clean_with_all_nodes(c);
    }
}

#[test]
fn a_verification_after_a_stopped_one_starts_afresh() {
    for (seed, by) in (0..).zip([A, B]) {
        let mut c = at_rest(seed, Options::default());
        c.nodes[C].disks.stores[0].flip_bit(3, 20_000);
        // The first run repairs volume 0, and is stopped while its rate limit delays volume 1.
        assert_eq!(c.command(A, SLOWLY), Ok(()));
        c.run_for(500 * MS);
        assert_eq!(c.command(A, AdminCommand::StopVerify), Ok(()));
        let first = await_verification(&mut c, A);
        assert_eq!((first.bad, first.left, first.finished), (1, 0, false));

        // The second run reads volume 0 again, without the repair flag and the rate limit.
        c.nodes[C].disks.stores[0].flip_bit(17, 20_000);
        let began = c.now;
        let second = run_verification(&mut c, by, VERIFY);
        assert!(c.now - began < 500 * MS);
        assert_eq!((second.bad, second.left, second.missed), (1, 1, 0));
        assert!(second.finished && !second.repair);
        assert_eq!(c.found(by), [(C, 17, FindingKind::Bad)]);
        assert!(c.nodes[C].disks.stores[0].is_corrupt(17));
        c.conclude();
    }
}

#[test]
fn a_late_reply_to_a_stopped_verification_does_not_count_for_the_next() {
    for seed in 0..3 {
        let mut c = at_rest(seed, Options::default());
        // C's reply about volume 0 is clean, and is delayed.
        c.hold(C, A, CHECKED);
        assert_eq!(c.command(A, VERIFY), Ok(()));
        c.until_intercepted();
        assert_eq!(c.command(A, AdminCommand::StopVerify), Ok(()));
        c.nodes[C].disks.stores[0].flip_bit(3, 20_000);
        assert_eq!(c.command(A, VERIFY), Ok(()));
        c.run_for(50 * MS);
        c.heal();
        let second = await_verification(&mut c, A);
        assert_eq!((second.bad, second.missed, second.finished), (1, 0, true));
        assert_eq!(c.found(A), [(C, 3, FindingKind::Bad)]);
        c.conclude();
    }
}
