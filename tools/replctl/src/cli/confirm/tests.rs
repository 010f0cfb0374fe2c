use repl_cluster::admin::{Connection, Membership, Role, Status};
use serde_json::json;

/// Returns the status of a node with these peers: name, role and connection state.
fn status(membership: Option<&str>, peers: &[(&str, &str, &str)]) -> Status {
    let peer = |(name, role, connection): &(&str, &str, &str)| {
        json!({"name": name, "role": role, "connection": connection, "replication": "Off", "disk_state": "UpToDate",
               "membership": membership})
    };
    let peers: Vec<_> = peers.iter().map(peer).collect();
    let value = json!({
        "resource": "pbx", "node": "a", "role": "Secondary", "membership": membership, "epoch": 1, "primary": null, "quorum": true,
        "suspended": "no", "health": "ok", "health_reason": "", "seq": {}, "volumes": [], "peers": peers, "version": "0",
        "limits": repl_cluster::admin::Limits::default(),
    });
    serde_json::from_value(value).expect("a status")
}

fn costs_quorum(status: &Status, peer: &str) -> bool {
    let site = repl_testing::Site::new("abc");
    super::costs_quorum(&site.config, &status.clone(), peer)
}

#[test]
fn the_loss_of_quorum_by_a_disconnect_is_predicted() {
    let b = ("b", "Secondary", "Connected");
    let c = ("c", "Secondary", "Connected");
    let gone = ("c", "Unknown", "Connecting");
    let witness = ("w", "Witness", "Connected");
    for membership in [None, Some("member")] {
        let costs = |peers: &[_], peer| costs_quorum(&status(membership, peers), peer);
        assert!(!costs(&[b, c], "b"));
        assert!(costs(&[b, gone], "b"));
        assert!(!costs(&[b, gone], "c"), "it is not reached anyway");
        assert!(costs(&[b], "b"));
        // A quorum also needs a majority of the data nodes.
        assert!(costs(&[b, witness], "b"));
        assert!(!costs(&[b, witness], "w"));
    }
    let mut without = status(Some("member"), &[b, gone]);
    without.quorum = Some(false);
    assert!(
        !costs_quorum(&without, "b"),
        "the node has no quorum to lose"
    );
    let mut dropped = status(Some("member"), &[b, gone]);
    dropped.peers[1].membership = Some(Membership::Dropped);
    assert!(
        costs_quorum(&dropped, "b"),
        "one of two members is no majority"
    );
    assert!(!costs_quorum(&dropped, "c"));
}

#[test]
fn a_primary_can_drop_its_standby_and_then_still_has_that_vote() {
    let peers = [
        ("b", "Secondary", "Connected"),
        ("w", "Witness", "Connected"),
    ];
    let mut primary = status(Some("member"), &peers);
    (primary.role, primary.primary) = (Role::Primary, Some("a".into()));
    assert!(!costs_quorum(&primary, "b"));
    primary.peers[0].membership = Some(Membership::Dropped);
    assert!(!costs_quorum(&primary, "w"));
    primary.peers[1].connection = Connection::Connecting;
    assert!(costs_quorum(&primary, "b"));
}
