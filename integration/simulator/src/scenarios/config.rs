//! Config reloads on running nodes.

use replicator::view::Suspended;

use super::*;

#[test]
fn a_longer_lease_applies_only_after_the_peers_have_received_it() {
    let mut c = serving(
        1,
        Options {
            lease_ms: 200,
            ..Options::default()
        },
    );
    c.nodes[A].config.lease_ms = 5000;
    c.isolate(A);
    c.post(A, NodeEvent::Config);
    c.must_promote(B);
    assert!(!c.nodes[A].view.quorum, "{:?}", c.nodes[A].view);
    c.heal();
    c.conclude();
}

#[test]
fn a_longer_lease_is_requested_at_once() {
    let mut c = serving(2, Options::default());
    c.nodes[A].config.lease_ms = 5000;
    c.post(A, NodeEvent::Config);
    assert!(c.run_until(20 * MS, |c| {
        let lease = c.nodes[A].view.lease_until.since(c.local(A, c.now));
        lease > 4 * SECOND
    }));
    c.must_write(A, 0, 3, 2);
    c.conclude();
}

#[test]
fn io_continues_while_nodes_have_different_lease_lengths() {
    let cases: [(u64, u32, u32, &[usize]); 5] = [
        (1, 1000, 30_000, &[A]),
        (2, 20_000, 1000, &[B, C]),
        (3, 10_000, 200, &[B, C]),
        (4, 200, 60_000, &[B]),
        (5, 60_000, 200, &[A]),
    ];
    for (seed, from_ms, to_ms, first) in cases {
        let options = Options {
            lease_ms: from_ms,
            ..Options::default()
        };
        let mut c = serving(seed, options);
        for &node in first {
            c.nodes[node].config.lease_ms = to_ms;
            c.post(node, NodeEvent::Config);
        }
        let stops = |c: &Cluster| c.nodes[A].view.suspended != Suspended::No;
        let has_stopped = c.run_until(30 * SECOND, stops);
        assert!(!has_stopped, "{from_ms} to {to_ms} ms on {first:?}");
        c.must_write(A, 0, 3, 2);
        c.conclude();
    }
}

#[test]
fn io_continues_while_the_lease_length_changes() {
    for (seed, lease_ms) in [(3, 200), (4, 5000)] {
        let options = Options {
            lease_ms: 2000,
            ..Options::default()
        };
        let mut c = serving(seed, options);
        // Wait until the next heartbeat under the old lease length is almost due.
        let beats = c.nodes[A].view.lease_until;
        assert!(c.run_until(SECOND, |c| c.nodes[A].view.lease_until > beats));
        c.run_for(390 * MS);
        c.nodes[A].config.lease_ms = lease_ms;
        c.post(A, NodeEvent::Config);
        let stops = |c: &Cluster| c.nodes[A].view.suspended != Suspended::No;
        assert!(!c.run_until(3 * SECOND, stops), "{lease_ms} ms");
        c.must_write(A, 0, 3, 2);
        c.conclude();
    }
}
