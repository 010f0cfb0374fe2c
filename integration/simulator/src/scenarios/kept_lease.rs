//! While a service is set up on the Primary's host, no demotion releases the lease (L3).

use super::*;
use crate::model::disk_queue::STORE;
use crate::model::node::NodeEvent;

fn with_service(seed: u64, options: Options) -> Cluster {
    let mut c = serving(seed, options);
    c.post(A, NodeEvent::ServiceSetUp(true));
    c.must_write(A, 0, 0, 12);
    c
}

fn restart_with_service(c: &mut Cluster) {
    c.crash(A, KILL);
    c.restart(A);
    c.post(A, NodeEvent::ServiceSetUp(true));
}

fn stop(c: &mut Cluster) {
    let stop = c.shut_down(A);
    assert_eq!(c.answer(stop, LEASE / 4), Some(Ok(())));
}

#[test]
fn no_end_of_a_term_lets_another_node_serve_within_the_reported_lease() {
    let ends: [fn(&mut Cluster); 4] = [
        |c| c.must_demote(A),
        |c| assert_eq!(c.fence(B, A, 3 * LEASE), Ok(())),
        stop,
        |c| {
            stop(c);
            restart_with_service(c);
        },
    ];
    for end in ends {
        for options in [of_nodes(3), pair()] {
            let mut c = with_service(1, options);
            let left = c.nodes[A].view.lease_until.since(c.deadline(A, 0));
            let until = c.now + left;
            assert!(left > LEASE / 2);
            end(&mut c);
            assert_eq!(c.promote(B, 3 * LEASE), Ok(()));
            assert!(c.now >= until, "{} ns early", until - c.now);
            c.read_all(B);
        }
    }
}

#[test]
fn the_hand_over_is_immediate_once_the_service_has_stopped() {
    let mut c = with_service(2, pair());
    c.post(A, NodeEvent::ServiceSetUp(false));
    c.must_demote(A);
    assert_eq!(c.promote(B, LEASE / 4), Ok(()));
    c.conclude();
}

#[test]
fn the_same_node_returns_without_waiting_for_a_lease() {
    for options in [of_nodes(1), of_nodes(3), pair()] {
        let mut c = with_service(3, options);
        c.must_demote(A);
        assert_eq!(c.promote(A, LEASE / 4), Ok(()));
        for is_clean in [true, false] {
            c.write(A, 0, 0, 12);
            c.run_for(MS / 4);
            if is_clean {
                stop(&mut c);
            }
            restart_with_service(&mut c);
            assert_eq!(c.promote(A, LEASE / 2), Ok(()));
            c.read_all(A);
        }
        c.conclude();
    }
}

#[test]
fn a_restarted_node_still_waits_for_the_lease_of_its_successor() {
    let mut c = with_service(4, of_nodes(3));
    // C misses the term of B, so it would grant A an epoch at once.
    c.cut_both(B, C);
    c.must_demote(A);
    c.must_promote(B);
    c.cut_both(A, B);
    restart_with_service(&mut c);
    assert!(is_no_quorum(&c.promote(A, LEASE * 9 / 10)));
    c.must_promote(A);
}

#[test]
fn a_node_that_stops_renews_the_lease_until_it_is_drained() {
    let mut c = with_service(5, pair());
    c.nodes[A].io.hung_until[STORE] = c.now + 4 * LEASE;
    c.must_write(A, 0, 0, 12);
    let stop = c.shut_down(A);
    let is_short = |c: &Cluster| c.nodes[A].view.lease_until < c.deadline(A, LEASE / 2);
    assert!(!c.run_until(3 * LEASE, is_short));
    assert_eq!(c.answer(stop, 2 * LEASE), Some(Ok(())));
    assert!(is_no_quorum(&c.promote(B, LEASE / 2)));
}

#[test]
fn contact_with_a_majority_outlasts_the_primary_but_no_outage_or_freeze() {
    let contact = |c: &Cluster| {
        let replica = c.nodes[B].replica.as_ref().expect("it runs");
        replica.majority_contact().length_ms(c.deadline(B, 0)) * MS
    };
    let mut c = serving(6, pair());
    c.net.far.insert(W, 150 * MS);
    c.run_for(3 * SECOND);
    c.isolate(A);
    c.run_for(5 * SECOND);
    assert!(contact(&c) > 7 * SECOND);
    let gaps: [fn(&mut Cluster); 2] = [|c| c.freeze(B, 2 * SECOND), |c| c.isolate(B)];
    for gap in gaps {
        gap(&mut c);
        c.run_for(1900 * MS);
        assert_eq!(contact(&c), 0);
        c.heal();
        c.run_for(3 * SECOND);
        assert!((1..3100 * MS).contains(&contact(&c)));
    }
}
