//! Tests of the rules for peers, without sockets.

use super::*;
use crate::control::testing::Bench;

fn peers(bench: &Bench) -> Peers {
    Peers::new(&bench.cx, &Rc::new(Trust::new(&bench.cx, None)))
}

#[test]
fn a_late_report_does_not_end_a_newer_connection() {
    let peers = peers(&Bench::new(2));
    peers.links[1].up.set(true);
    peers.links[1].connection_count.set(2);
    for (given, is_up) in [(1, true), (2, false)] {
        peers.on_down(NodeId(1), given);
        assert_eq!(peers.state(1).is_up, is_up);
    }
}

#[test]
fn only_a_wanted_peer_of_this_resource_can_end_a_term() {
    let bench = Bench::new(2);
    let (peers, epoch) = (peers(&bench), Epoch(3));
    let sent_after = |hello| {
        let query = Query::TermEnded(epoch).mark(hello);
        assert!(peers.validate_hello(&query, &mut None).is_err());
        match bench.data.receiver.try_recv() {
            Ok(ToData::Command { command, .. }) => Some(command),
            _ => None,
        }
    };
    let (hello, peer) = (peers.hello("b", "a"), NodeId(1));
    let ended = AdminCommand::TermEnded { peer, epoch };
    assert_eq!(sent_after(hello), Some(ended));
    assert_eq!(sent_after(peers.hello("x", "a")), None);
    let resource = "other".try_into().unwrap();
    assert_eq!(sent_after(Hello { resource, ..hello }), None);
    peers.reach(peer, false);
    assert_eq!(sent_after(hello), None);
}

#[test]
fn a_wrong_address_has_its_code_until_the_reason_changes() {
    let peers = peers(&Bench::new(2));
    let (config, answer) = (peers.cx.config(), peers.hello("c", "a"));
    let wrong = hello::check_address(&config, &config.nodes[0], &config.nodes[1], &answer);
    peers.set_failure(1, &wrong.unwrap_err().into(), "");
    let LinkState {
        reason,
        wrong_address,
        ..
    } = peers.state(1);
    assert!(reason.unwrap().starts_with(&wrong_address.unwrap()));
    peers.set_failure(1, &PeerError::HungUp, "");
    assert_eq!(peers.state(1).wrong_address, None);
}

#[test]
fn the_facts_of_a_connection_end_with_it() {
    let peers = peers(&Bench::new(2));
    let link = &peers.links[1];
    link.up.set(true);
    link.digest.set(Some([0; 16]));
    let facts = || {
        let state = peers.state(1);
        (state.is_encrypted, state.notice.is_some())
    };
    assert_eq!(facts(), (Some(false), true));
    peers.on_down(NodeId(1), 0);
    assert_eq!(facts(), (None, false));
}

#[test]
fn a_later_disconnect_does_not_show_the_reason_of_an_earlier_one() {
    let peers = peers(&Bench::new(2));
    let by_operator = peers.state(1).standalone_reason;
    peers.links[1]
        .standalone_for
        .set(Some(DropReason::Operator));
    assert_ne!(peers.state(1).standalone_reason, by_operator);
    peers.reach(NodeId(1), true);
    peers.reach(NodeId(1), false);
    assert_eq!(peers.state(1).standalone_reason, by_operator);
}

#[test]
fn a_reload_ends_contact_with_a_removed_node_and_keeps_an_operator_s_disconnect() {
    let bench = Bench::new(3);
    let peers = Rc::new(peers(&bench));
    peers.reach(NodeId(1), false);
    for gone in [true, false] {
        let before = bench.cx.config();
        bench.configure(|config| config.nodes[2].gone = gone);
        peers.follow_config(&before);
        assert_eq!(
            [1, 2].map(|peer| peers.state(peer).stands_alone),
            [true, gone]
        );
    }
}

#[test]
fn only_the_dialling_side_with_a_secret_replaces_a_connection_in_clear_text() {
    let bench = Bench::new(2);
    let without_secret = peers(&bench);
    without_secret.links[1].up.set(true);
    assert!(!without_secret.could_encrypt(1));
    let peers = Peers::new(
        &bench.cx,
        &Rc::new(Trust::new(&bench.cx, Some(bench.identity()))),
    );
    for (name, is_up, is_encrypted, expected) in [
        ("a", true, false, true),
        ("a", false, false, false),
        ("a", true, true, false),
        ("c", true, false, false),
    ] {
        bench.configure(|config| config.nodes[0].name = name.into());
        peers.links[1].up.set(is_up);
        peers.links[1].encrypted.set(is_encrypted);
        assert_eq!(peers.could_encrypt(1), expected);
    }
    bench.configure(|config| config.nodes[1].daemon = repl_cluster::config::Daemon::ReplWitness);
    assert!(peers.dials(1), "whatever its name");
}

#[test]
fn a_peer_that_this_node_dials_cannot_start_replication() {
    let peers = peers(&Bench::new(2));
    let error = peers
        .validate_hello(&peers.hello("b", "a"), &mut None)
        .unwrap_err();
    assert!(error.to_string().contains("not the reverse"), "{error}");
}

#[test]
fn the_most_recent_reasons_for_refusals_are_remembered_once_each() {
    let peers = peers(&Bench::new(2));
    (0..=REFUSALS_MAX)
        .chain([5])
        .for_each(|n| peers.log_refusal(n.to_string()));
    assert_eq!(
        peers.refusals.take(),
        Vec::from_iter((1..=REFUSALS_MAX).map(|n| n.to_string()))
    );
}
