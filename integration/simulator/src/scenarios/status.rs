//! The status that nodes report for themselves and for their peers.

use replicator::view::{DiskState, Health, Membership};

use super::*;
use crate::model::ids::name;

fn reason(c: &Cluster, node: usize) -> &str {
    &c.nodes[node].view.health_reason
}

fn nobody(c: &Cluster, node: usize) -> bool {
    diagnosis_of(c, node).lacks_primary
}

fn steps(c: &Cluster, node: usize) -> Vec<NextStep> {
    diagnosis_of(c, node).steps.to_vec()
}

#[test]
fn a_peer_that_has_not_answered_a_new_primary_is_not_behind_by_the_whole_journal() {
    let mut c = at_rest(0, Options::default());
    c.nodes[C].io.hung_until.fill(c.now + 2 * SECOND);
    c.must_demote(A);
    c.must_promote(B);
    assert!(c.is_connected(B, C));
    assert_eq!(c.peer_view(B, C).behind_bytes, None);
    let has_all = |c: &Cluster| c.peer_view(B, C).behind_bytes == Some(0);
    assert!(c.run_until(10 * SECOND, has_all));
    c.conclude();
}

#[test]
fn no_healthy_peer_is_shown_as_inconsistent_after_the_first_promotion() {
    for nodes in [2, 3, 5] {
        let mut c = serving(nodes as u64, of_nodes(nodes));
        c.run_for(2 * SECOND);
        for (node, peer) in (1..nodes).flat_map(|n| (0..nodes).map(move |p| (n, p))) {
            let expected = match peer {
                _ if peer == node => continue,
                A => DiskState::UpToDate,
                _ => DiskState::Consistent,
            };
            assert_eq!(c.peer_disk(node, peer), expected, "{node} of {peer}");
        }
        // The other nodes show a wiped node as Inconsistent until it has been replaced.
        if nodes == 3 {
            c.crash(C, POWER);
            c.wipe(C);
            c.restart(C);
            assert!(c.run_until(5 * SECOND, |c| c.peer_disk(B, C) == DiskState::Inconsistent));
            c.until_membership(A, C, Membership::Out);
            assert_eq!(c.replace_node(A, C), Ok(()));
            let whole = |c: &Cluster| c.peer_disk(B, C) == DiskState::Consistent;
            assert!(c.run_until(5 * SECOND, whole), "{:?}", c.peer_view(B, C));
        }
        c.conclude();
    }
}

#[test]
fn without_a_primary_all_nodes_are_healthy_and_advise_a_promotion() {
    let mut c = serving(1, Options::default());
    assert!((0..3).all(|n| !nobody(&c, n)));
    // Check after a demotion, after a restart of all nodes, and after the loss of the Primary.
    c.must_demote(A);
    assert!(c.run_until(5 * SECOND, |c| (0..3).all(|n| nobody(c, n))));
    assert!((0..3).all(|n| c.nodes[n].view.health == Health::Ok && reason(&c, n).is_empty()));
    for n in 0..3 {
        c.crash(n, KILL);
        c.restart(n);
    }
    assert!(c.run_until(5 * SECOND, |c| (0..3).all(|n| nobody(c, n))));
    c.must_promote(B);
    assert!(c.run_until(SECOND, |c| (0..3).all(|n| !nobody(c, n))));
    c.crash(B, POWER);
    assert!(c.run_until(5 * SECOND, |c| nobody(c, A) && nobody(c, C)));
    c.restart(B);
    c.finish_on(A);
}

#[test]
fn no_promotion_is_advised_while_a_peer_reaches_the_primary() {
    for seed in 0..8 {
        let mut c = serving(seed, Options::default());
        // With odd seeds, B last saw a cluster without a Primary.
        if seed % 2 == 1 {
            c.must_demote(A);
            c.run_for(SECOND);
        }
        c.cut_both(A, B);
        assert!(c.run_until(10 * SECOND, |c| !c.is_connected(B, A)));
        if seed % 2 == 1 {
            c.must_promote(A);
            c.must_write(A, 0, 3, 2);
            let outdated = |c: &Cluster| c.nodes[B].view.disk_state == DiskState::Outdated;
            assert!(c.run_until(5 * SECOND, outdated));
            assert!(c.run_until(5 * SECOND, |c| !nobody(c, B)));
        }
        for _ in 0..50 {
            c.run_for(100 * MS);
            assert!(!nobody(&c, B), "seed {seed}");
        }
        c.heal();
        c.conclude();
    }
}

#[test]
fn a_wiped_node_advises_replace() {
    let mut c = Cluster::new(3, Options::default());
    c.run_for(SECOND);
    assert_eq!(steps(&c, B), [NextStep::PromoteAny]);
    c.must_promote(A);
    c.until_caught_up(A);
    c.crash(B, POWER);
    c.wipe(B);
    c.restart(B);
    let replace = NextStep::Replace(name("bob"));
    let told = [replace, NextStep::On(Some(name("ann")))];
    assert!(
        c.run_until(5 * SECOND, |c| steps(c, B) == told),
        "{}",
        reason(&c, B)
    );
    assert!(!reason(&c, B).contains("first promotion"));
    let named = c.run_until(SECOND, |c| steps(c, A) == [replace]);
    assert!(named, "{}", reason(&c, A));
    // The wiped node gives the advice even when there is no Primary.
    c.must_demote(A);
    assert!(c.run_until(5 * SECOND, |c| steps(c, B) == [replace, NextStep::On(None)]));
    c.must_promote(A);
    assert_eq!(c.replace_node(A, B), Ok(()));
    assert!(c.run_until(5 * SECOND, |c| reason(c, B).is_empty()
        && reason(c, A).is_empty()));
    c.conclude();
}

#[test]
fn disks_of_a_replaced_incarnation_lead_to_the_advice_to_invalidate() {
    let mut c = serving(5, Options::default());
    c.until_caught_up(A);
    c.crash(C, POWER);
    let former = c.snapshot(C);
    c.wipe(C);
    c.restart(C);
    c.until_membership(A, C, Membership::Out);
    assert_eq!(c.replace_node(A, C), Ok(()));
    c.crash(C, POWER);
    c.roll_back(C, former);
    c.restart(C);
    let told = |c: &Cluster| steps(c, A) == [NextStep::Invalidate(name("cat"))];
    assert!(c.run_until(10 * SECOND, told), "{}", reason(&c, A));
}

#[test]
fn the_health_reason_names_the_missing_nodes() {
    // The reason lists the nodes in the order of the config.
    let options = Options {
        shuffled_numbers: false,
        ..Options::default()
    };
    let mut c = serving(4, options);
    c.crash(C, POWER);
    let told = "redundancy is lost: cat is not connected";
    assert!(
        c.run_until(10 * SECOND, |c| reason(c, A) == told),
        "{}",
        reason(&c, A)
    );
    c.crash(B, POWER);
    let told = |c: &Cluster| {
        reason(c, A).contains("majority") && reason(c, A).contains("not connected: bob, cat")
    };
    assert!(c.run_until(10 * SECOND, told), "{}", reason(&c, A));
    c.restart(B);
    c.restart(C);
    assert!(c.run_until(10 * SECOND, |c| c.nodes[A].view.health == Health::Ok));
    assert_eq!(c.drop_node(A, C), Ok(()));
    c.until_membership(A, C, Membership::Out);
    assert_eq!(steps(&c, A), [NextStep::Return(name("cat"))]);
    c.conclude();
}
