//! Nodes with outdated or rolled-back data must not act as if they had the newest.

use replicator::view::Health;

use super::*;
use crate::model::disks::Disks;

#[test]
fn outdate_early() {
    // A's frames stop reaching B, and B does not notice. A keeps committing with C. B's promotion
    // must then wait for C and fetch the missing records.
    for seed in 0..10 {
        let mut c = serving(seed, Options::default());
        c.must_write(A, 0, 3, 2);
        c.until_caught_up(A);
        c.cut(A, B);
        c.must_write(A, 0, 3, 40);
        c.must_write(A, 1, 3, 2);
        assert!(c.is_connected(B, A), "it has not noticed");
        c.crash(A, POWER);
        c.cut_both(B, C);
        let refused = c.promote(B, 3 * SECOND);
        assert!(is_no_quorum(&refused), "{refused:?}");
        c.heal_link(B, C);
        c.must_promote(B);
        c.read_all(B);
        c.heal();
        c.restart_and_catch_up(B, A);
        c.conclude();
    }
}

#[test]
fn outdate_not_all() {
    // The Primary loses C and commits with B. Then both A and B are lost. C cannot be promoted
    // alone. Once B is back, C is promoted and has B's records.
    for nodes_up in [[C, B], [B, C]] {
        let mut c = serving(21, Options::default());
        c.must_write(A, 0, 3, 2);
        c.until_caught_up(A);
        c.cut_both(A, C);
        assert!(c.run_until(5 * SECOND, |c| !c.is_connected(A, C)));
        assert_eq!(c.peer_disk(A, C), DiskState::DUnknown);
        assert_eq!(c.nodes[A].view.health, Health::Degraded);
        c.must_write(A, 0, 3, 9);
        c.crash(A, POWER);
        c.crash(B, POWER);
        let refused = c.promote(C, 3 * SECOND);
        assert!(is_no_quorum(&refused), "{refused:?}");
        assert!(c.run_until(5 * SECOND, |c| !c.is_connected(C, B)));
        assert_eq!(c.nodes[C].view.disk_state, DiskState::Consistent);
        c.crash(C, POWER);
        for node in nodes_up {
            c.restart(node);
            c.run_for(SECOND);
        }
        assert_eq!(c.nodes[C].view.disk_state, DiskState::Outdated);
        c.finish_on(C);
    }
}

#[test]
fn outdate() {
    // C cannot reach the Primary, which commits with B. C learns from B that it is behind, and
    // reports Outdated and bad health.
    let mut c = serving(22, Options::default());
    c.must_write(A, 0, 3, 2);
    c.until_caught_up(A);
    c.cut_both(A, C);
    assert!(c.run_until(5 * SECOND, |c| !c.is_connected(C, A)));
    for round in 0..3 {
        c.must_write(A, 0, 3, 9);
        c.run_for(SECOND);
        let view = &c.nodes[C].view;
        assert_eq!(view.disk_state, DiskState::Outdated, "round {round}");
        assert_ne!(view.health, Health::Ok);
    }
    assert!(c.promote(C, SECOND).is_err());
    // C fetches A's last records from B during its promotion.
    c.must_demote(A);
    c.finish_on(C);
}

#[test]
fn lost_primary_after_no_writes() {
    // A is promoted and writes nothing. It loses C first, then all peers. No node may get stuck.
    for demotes in [false, true] {
        for promoted in [B, C] {
            let mut c = serving(23, of_nodes(4));
            c.must_write(A, 0, 3, 2);
            c.must_demote(A);
            c.must_promote(A);
            c.cut_both(A, C);
            assert!(c.run_until(5 * SECOND, |c| !c.is_connected(C, A)));
            if demotes {
                c.must_demote(A);
            }
            c.crash(A, POWER);
            c.must_promote(promoted);
            let well = |c: &Cluster| {
                [B, C, D]
                    .iter()
                    .all(|&n| c.nodes[n].view.disk_state == DiskState::UpToDate)
            };
            assert!(c.run_until(SECOND, well));
            c.heal();
            c.restart_and_catch_up(promoted, A);
            c.conclude();
        }
    }
}

#[test]
fn revert_older_data() {
    // A's disks are restored from a snapshot. If nothing was written since, nothing is lost.
    // Otherwise A must not count until it has caught up.
    for written in [false, true] {
        let mut c = serving(24, Options::default());
        c.must_write(A, 0, 3, 2);
        c.must_demote(A);
        c.must_promote(B);
        c.until_caught_up(B);
        c.run_for(SECOND);
        c.crash(A, KILL);
        let snapshot = c.snapshot(A);
        c.restart_and_catch_up(B, A);
        if written {
            c.must_write(B, 0, 3, 3);
            let end = Some(c.nodes[B].view.durable);
            assert!(c.run_until(SECOND, |c| c.peer_view(B, A).durable == end));
        }
        c.crash(A, KILL);
        c.roll_back(A, snapshot);
        c.restart_and_catch_up(B, A);
        assert_eq!(has_logged(&c, A, "this node was rolled back"), written);
        assert_eq!(has_logged(&c, A, "is no longer damaged"), written);
        c.nodes[A].damage.severe = false;
        c.conclude();
    }
}

#[test]
fn a_rollback_is_detected_even_after_the_node_promised_a_newer_epoch() {
    for restarted in [false, true] {
        rolled_back_under_a_newer_primary(restarted);
    }
}

/// Returns a cluster in which the Primary A and C have a write that B lacks, and a snapshot of C's
/// disks from before that write.
fn with_write_missing_on_b(seed: u64) -> (Cluster, Disks) {
    let mut c = serving(seed, Options::default());
    c.run_for(SECOND);
    c.crash(C, KILL);
    let snapshot = c.snapshot(C);
    c.restart_and_catch_up(A, C);
    c.crash(B, POWER);
    c.must_write(A, 0, 3, 2);
    (c, snapshot)
}

fn rolled_back_under_a_newer_primary(restarted: bool) {
    let (mut c, snapshot) = with_write_missing_on_b(7);
    c.must_demote(A);
    c.crash(C, POWER);
    c.roll_back(C, snapshot);
    // A starts a new term, but its records reach no peer yet.
    c.hold(A, B, APPEND);
    c.restart(B);
    c.begin_promote(A, 20 * SECOND);
    c.until_intercepted();
    c.hold(C, A, REPORT);
    c.hold(A, C, APPEND);
    c.restart(C);
    let epoch = c.nodes[A].view.epoch;
    let heard = |c: &Cluster| {
        let superblock = c.nodes[C].disks.meta.superblock();
        superblock.is_some_and(|s| s.promised >= epoch)
    };
    assert!(c.run_until(5 * SECOND, heard));
    // Restart C after it has promised the new epoch.
    if restarted {
        c.crash(C, KILL);
        c.restart(C);
    }
    c.heal_link(C, A);
    assert!(c.run_until(5 * SECOND, |c| has_logged(
        c,
        C,
        "this node was rolled back"
    )));
    c.crash(A, POWER);
    let refused = c.promote(B, 10 * SECOND);
    assert!(is_no_quorum(&refused), "{refused:?}");
    c.heal();
    c.restart(A);
    c.finish_on(A);
}

#[test]
fn day0_uuid_diskful_primary() {
    day0(2);
}

#[test]
fn day0_uuid_three_node() {
    day0(3);
}

/// A node returns with blank disks soon after the first promotion. It looks as all nodes did at
/// creation, but must not count as the original member.
fn day0(nodes: usize) {
    for written in [false, true] {
        let mut c = serving(nodes as u64, of_nodes(nodes));
        if written {
            c.must_write(A, 0, 3, 2);
        }
        let new = nodes - 1;
        c.crash(new, KILL);
        c.wipe(new);
        c.restart(new);
        let met =
            |c: &Cluster| c.is_connected(A, new) && c.peer_disk(A, new) == DiskState::Inconsistent;
        assert!(c.run_until(5 * SECOND, met));
        c.run_for(2 * SECOND);
        assert_eq!(c.nodes[new].view.disk_state, DiskState::Inconsistent);
        assert_eq!(c.nodes[A].view.quorum, nodes == 3);
        // Without A, the wiped node's vote cannot promote itself or the third node.
        c.crash(A, KILL);
        for node in 1..nodes {
            let refused = c.promote(node, 3 * SECOND);
            assert!(refused.is_err());
        }
        c.restart(A);
        if nodes == 3 {
            c.must_promote(B);
            c.read_all(B);
        }
        assert_eq!(c.oracle().check(), Ok(()));
    }
}

#[test]
fn a_promotion_is_refused_if_a_reachable_peer_has_more_committed_records() {
    let (mut c, snapshot) = with_write_missing_on_b(8);
    c.run_for(WRITE_BACK);
    // The restart makes A forget C's acknowledgement.
    c.crash(C, KILL);
    c.crash(A, KILL);
    c.roll_back(C, snapshot);
    // A is reachable, but its grant never arrives.
    c.hold(A, C, GRANT);
    for node in [A, B, C] {
        c.restart(node);
    }
    let refused = c.promote(C, 2 * SECOND);
    assert!(
        matches!(&refused, Err(AdminError::NoData(why)) if why.text.contains("only ann has the committed records")),
        "{refused:?}"
    );
    c.heal();
    c.must_promote(A);
    c.until_follows(A, C);
    c.nodes[C].damage.severe = false;
    c.conclude();
}
