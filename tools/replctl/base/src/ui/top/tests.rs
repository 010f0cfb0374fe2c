use repl_cluster::admin::{Connection, Membership, Role};
use repl_cluster::config::Ack;

use super::*;

fn took(ms: u64) -> Tally {
    Tally {
        count: 2,
        bytes: 8192,
        nanos: 2 * ms * 1_000_000,
    }
}

/// Returns what the Primary pbx-a waits for. `disks_ms` has the journals of pbx-a to pbx-c, or 0 for
/// a silent node. `acks_ms` has the acknowledgements of pbx-b and pbx-c.
fn waits(disks_ms: [u64; 3], acks_ms: [u64; 2], change: fn(&mut Config, &mut Status)) -> String {
    waits_if_slowed([0; 3], disks_ms, acks_ms, change)
}

/// `slowed_ms` has the time for which each node has slowed writes, out of 2 s.
fn waits_if_slowed(
    slowed_ms: [u64; 3],
    disks_ms: [u64; 3],
    acks_ms: [u64; 2],
    change: fn(&mut Config, &mut Status),
) -> String {
    let mut config = repl_testing::Site::new("abc").config.clone();
    let mut reports = ["pbx-a", "pbx-b", "pbx-c"].map(|name| {
        let mut status = repl_testing::example_status();
        (status.node, status.role) = (name.into(), Role::Secondary);
        for peer in &mut status.peers {
            (peer.connection, peer.membership) = (Connection::Connected, Some(Membership::Member));
        }
        status
    });
    reports[0].role = Role::Primary;
    change(&mut config, &mut reports[0]);
    let nodes = reports.iter().zip(disks_ms).zip(slowed_ms);
    let measured = nodes.map(|((report, ms), slowed_ms)| {
        let mut interval = Counters {
            time_ms: 2000,
            journal: took(ms),
            slowed_nanos: slowed_ms * 1_000_000,
            ..Counters::default()
        };
        for (name, ms) in ["pbx-b", "pbx-c"].into_iter().zip(acks_ms) {
            interval.peers.entry(name.into()).or_default().done = took(ms);
        }
        (ms > 0)
            .then_some((report, interval))
            .ok_or_else(String::new)
    });
    let wait = Top::new(&config, &Vec::from_iter(measured))
        .waits_for
        .unwrap();
    format!("{:?} {}", wait.part, wait.node)
}

#[test]
fn writes_wait_for_the_last_copy_of_the_majority() {
    for (disks_ms, acks_ms, expected) in [
        ([1, 1, 1], [90, 500], "Link pbx-b"),
        ([1, 80, 1], [90, 500], "Disk pbx-b"),
        ([1, 900, 1], [5000, 9000], "Disk pbx-b"),
        ([1, 0, 1], [90, 500], "Peer pbx-b"),
        ([50, 1, 1], [2, 500], "Disk pbx-a"),
        ([900, 1, 1], [2, 500], "Link pbx-c"),
    ] {
        assert_eq!(waits(disks_ms, acks_ms, |_, _| ()), expected);
    }
}

#[test]
fn the_policy_and_the_state_decide_which_copies_are_needed() {
    let with = |change| waits([1, 1, 1], [9, 500], change);
    assert_eq!(with(|c, _| c.policy.ack = Ack::All), "Link pbx-c");
    assert_eq!(
        with(|c, r| (c.nodes[1].role, r.peers[0].role) = (NodeRole::Witness, Role::Witness)),
        "Link pbx-c"
    );
    assert_eq!(
        with(|_, r| r.peers[0].connection = Connection::Connecting),
        "Link pbx-c"
    );
    assert_eq!(with(|_, r| r.suspended = Suspended::User), "Hold pbx-a");
    assert_eq!(with(|_, r| r.suspended = Suspended::Quorum), "Quorum pbx-a");
    assert_eq!(
        with(|_, r| r.limits.journal.used = r.limits.journal.size),
        "Stores pbx-a"
    );
}

#[test]
fn slowed_writes_wait_for_the_stores_of_a_node_that_they_need() {
    for (slowed_ms, expected) in [
        ([1500, 0, 0], "Stores pbx-a"),
        ([0, 1500, 0], "Stores pbx-b"),
        ([0, 0, 1500], "Link pbx-b"),
        ([100, 100, 0], "Link pbx-b"),
    ] {
        let found = waits_if_slowed(slowed_ms, [1, 1, 1], [90, 500], |_, _| ());
        assert_eq!(found, expected);
    }
}

#[test]
fn writes_wait_for_a_majority_before_the_lease_has_ended() {
    let found = waits([1, 1, 1], [0, 0], |_, report| {
        report.seq.admitted = report.seq.committed.map(|seq| seq + 1);
        for peer in &mut report.peers {
            peer.connection = Connection::Connecting;
        }
    });
    assert_eq!(found, "Quorum pbx-a");
}

#[test]
fn a_rate_covers_only_its_interval() {
    let at = |time_ms, writes| {
        let mut counters = Counters {
            time_ms,
            ..Counters::default()
        };
        counters.volumes.entry("db".into()).or_default().writes = writes;
        counters
    };
    let interval = at(9000, took(70).plus(took(3))).since(&at(5000, took(70)));
    let rate = Rate::new(interval.requests().writes, &interval);
    assert_eq!(
        (
            rate.requests_per_second,
            rate.bytes_per_second,
            rate.latency_ms
        ),
        (0.5, 2048, Some(3.0))
    );
}

#[test]
fn only_a_long_pending_batch_overrides_the_mean() {
    use repl_cluster::admin::activity::Acknowledgements;
    for (pending_ms, expected_ms) in [(150, 60.0), (900, 900.0)] {
        let peer = Acknowledgements {
            done: took(60),
            pending_nanos: pending_ms * 1_000_000,
        };
        assert_eq!(millis(peer.latency()), expected_ms);
    }
}
