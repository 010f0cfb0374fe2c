use super::*;
use crate::journal::testing::{HISTORY, UUID};
use crate::meta::config::Name;
use crate::meta::fences::FenceMarks;
use crate::wire::frame::EpochHistory;

fn id(epoch: u64, seq: u64) -> RecordId {
    RecordId {
        epoch: Epoch(epoch),
        seq: Seq(seq),
    }
}

/// A config of data nodes and witnesses, whose incarnations count from 1.
fn config(at: RecordId, members: usize, witnesses: usize) -> ConfigAt {
    let names = ["a", "b", "c", "d", "e"].iter().zip(1..);
    let standing = |(name, n): (&&str, u8)| {
        let name = Name::from(name).unwrap();
        Standing::full(name, Incarnation(n.into()), usize::from(n) <= members)
    };
    let nodes = names.take(members + witnesses).map(standing).collect();
    ConfigAt {
        at,
        config: ClusterConfig {
            version: 1,
            level: 0,
            nodes,
        },
    }
}

/// The report of node `n`, with incarnation `n` and a log that ends at `tail`.
fn report_of(n: u8, tail: RecordId, config: &ConfigAt) -> NodeReport {
    let report = Report {
        token: 0,
        granted: Epoch(0),
        uuid: UUID,
        history: HISTORY,
        incarnation: Incarnation(n.into()),
        promised: tail.epoch,
        promised_to: Some(NodeId(1)),
        tail,
        committed: Seq(0),
        journal_floor: Seq(1),
        you_acked: RecordId::NONE,
        lease_wait_ms: 0,
        fresh: false,
        serving: false,
        primary: false,
        candidate: false,
        damaged: false,
        inconsistent: false,
        demoted: Epoch(0),
        config: Some(config.clone()),
        epochs: EpochHistory::new(),
        fences: FenceMarks::default(),
        volumes: 0,
    };
    (NodeId(n), report)
}

fn all(nodes: &[u8], config: &ConfigAt) -> Vec<NodeReport> {
    nodes
        .iter()
        .map(|&n| report_of(n, id(1, 5), config))
        .collect()
}

#[test]
fn a_quorum_has_a_majority_of_the_voters_and_meets_every_majority_of_the_members() {
    let rows: &[(usize, usize, &[u8], bool)] = &[
        (1, 0, &[1], true),
        (2, 0, &[1], false),
        (2, 0, &[1, 2], true),
        (2, 1, &[1, 3], true),
        (3, 0, &[2, 3], true),
        (3, 0, &[2], false),
        (4, 0, &[1, 2], false),
        (4, 0, &[1, 2, 3], true),
        // Three of five votes, but the two missing data nodes could commit without the present one.
        (3, 2, &[1, 4, 5], false),
        (3, 2, &[1, 2, 4], true),
    ];
    for &(members, witnesses, there, is_one) in rows {
        let config = config(id(1, 1), members, witnesses);
        let result = quorum(&config, None, false, &all(there, &config));
        assert_eq!(result.is_ok(), is_one, "{members} {witnesses} {there:?}");
    }
}

#[test]
fn a_damaged_node_or_another_incarnation_does_not_count() {
    let config = config(id(1, 1), 3, 0);
    let spoils: [fn(&mut Report); 3] = [
        |r| r.fresh = true,
        |r| r.damaged = true,
        |r| r.incarnation = Incarnation(9),
    ];
    for spoil in spoils {
        let mut nodes = all(&[1, 2], &config);
        spoil(&mut nodes[1].1);
        let lack = quorum(&config, None, false, &nodes).unwrap_err();
        assert!(lack.starts_with("1 of 3 voters"), "{lack}");
    }
}

#[test]
fn a_confirmed_stop_is_a_vote_and_no_copy_of_the_log() {
    let two = config(id(1, 1), 2, 0);
    assert_eq!(quorum(&two, None, true, &all(&[1], &two)), Ok(()));
    let four = config(id(1, 1), 4, 0);
    assert!(quorum(&four, None, true, &all(&[1], &four)).is_err());
}

#[test]
fn a_pending_change_of_two_nodes_alone_needs_both_or_a_confirmed_stop_in_it() {
    let before = config(id(1, 1), 2, 0);
    let mut change = config(id(1, 4), 2, 0);
    change.config.nodes[1].member = false;
    change.config.nodes[1].voter = false;
    let judge =
        |change: &ConfigAt, there: &[NodeReport]| quorum(change, Some(&before), false, there);
    let lack = judge(&change, &all(&[1], &change)).unwrap_err();
    assert!(lack.contains("start b"), "{lack}");
    assert_eq!(judge(&change, &all(&[1, 2], &change)), Ok(()));
    let mut committed = all(&[1], &change);
    committed[0].1.committed = Seq(4);
    assert_eq!(judge(&change, &committed), Ok(()));
    change.config.nodes[1].stopped = true;
    assert_eq!(judge(&change, &all(&[1], &change)), Ok(()));
}

#[test]
fn the_newest_config_and_log_count_by_epoch_first_and_the_next_epoch_is_above_all() {
    let (older, newer) = (config(id(1, 9), 3, 0), config(id(2, 3), 3, 0));
    let nodes = [
        report_of(1, id(1, 20), &older),
        report_of(2, id(2, 4), &newer),
        report_of(3, id(2, 4), &older),
    ];
    assert_eq!(newest_config(&nodes), Some(&newer));
    let newest = newest_log(&newer.config, &nodes).map(|n| n.0);
    assert_eq!(newest, Some(NodeId(2)), "of equals the first");
    assert_eq!(epoch_above(&nodes, Epoch(0)), Epoch(3));
    assert_eq!(epoch_above(&nodes, Epoch(7)), Epoch(8));
    assert_eq!(newest_log(&newer.config, &nodes[..0]), None);
}

#[test]
fn only_the_newest_promise_counts_and_none_to_the_node_itself() {
    let config = config(id(1, 1), 3, 0);
    let nodes = vec![
        report_of(1, id(2, 4), &config),
        report_of(2, id(1, 4), &config),
    ];
    let promised = promised_to_others(NodeId(0), nodes.clone());
    assert_eq!(promised, nodes[..1]);
    assert!(promised_to_others(NodeId(1), nodes).is_empty());
}

#[test]
fn one_member_is_left_out_where_the_others_have_a_majority_only_without_it() {
    let two = config(id(1, 1), 2, 1);
    let out = |may_drop, there: &[u8]| {
        let grants = all(there, &two);
        member_to_drop(&two.config, Some(&two), may_drop, &grants).map(|n| n.incarnation)
    };
    assert_eq!(out(true, &[1, 3]), Some(Incarnation(2)));
    assert_eq!(out(false, &[1, 3]), None);
    assert_eq!(out(true, &[1, 2]), None);
    // If a witness's vote is needed, a pending member is dropped regardless of the policy.
    let before = config(id(1, 1), 1, 1);
    let grants = all(&[1, 3], &two);
    let added = member_to_drop(&two.config, Some(&before), false, &grants);
    assert_eq!(added.map(|n| n.incarnation), Some(Incarnation(2)));
}
