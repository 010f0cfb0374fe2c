//! Tests that the progress bar takes the right node's numbers from a status.

use repl_cluster::admin::Status;

use super::progress;

fn status(node: &str, peers: &[(&str, Option<u64>, Option<f64>)]) -> Status {
    let peer = |(name, left, percent): &(&str, Option<u64>, Option<f64>)| {
        serde_json::json!({"name": name, "role": "Secondary", "connection": "Connected", "replication": "SyncSource",
            "disk_state": "UpToDate", "durable_seq": 1, "behind_bytes": 0, "sync_percent": percent, "sync_left_bytes": left,
            "connection_reason": null})
    };
    let peers: Vec<_> = peers.iter().map(peer).collect();
    Status {
        node: node.into(),
        peers: serde_json::from_value(peers.into()).unwrap(),
        ..repl_testing::example_status()
    }
}

#[test]
fn the_source_reports_the_progress_of_the_named_peer() {
    let others = [
        ("pbx-b", Some(7), Some(0.0)),
        ("pbx-c", Some(300), Some(40.0)),
    ];
    assert_eq!(
        progress(&status("pbx-a", &others), "pbx-c"),
        Some((300, 500))
    );
    assert_eq!(progress(&status("pbx-a", &others), "pbx-b"), Some((7, 7)));
}

#[test]
fn the_target_reports_its_progress_from_any_source() {
    let from = [
        ("pbx-a", None, Some(100.0)),
        ("pbx-b", Some(30), Some(70.0)),
    ];
    let (left, total) = progress(&status("pbx-c", &from), "pbx-c").unwrap();
    assert_eq!((left, total.div_ceil(10)), (30, 10));
}

#[test]
fn progress_is_absent_without_a_resync_and_finite_at_100_percent() {
    let idle = [("pbx-c", None, Some(100.0))];
    assert_eq!(progress(&status("pbx-a", &idle), "pbx-c"), None);
    let last = [("pbx-c", Some(1), Some(100.0))];
    let (left, total) = progress(&status("pbx-a", &last), "pbx-c").unwrap();
    assert!(left == 1 && total >= 1);
}

#[test]
fn the_time_limit_of_a_spinner_is_rounded_up() {
    assert_eq!(
        [1000, 1001].map(|ms| super::Waiting::start("", ms).0.prefix()),
        ["1s", "2s"]
    );
}
