//! Compares the crate `quorum`, on which all verdicts and refusals rely, with the core.
//!
//! Each test builds a membership with A as Primary. The prediction gets only the view of A. Then
//! every set of nodes fails, every peer stops, and every voter is dropped, each in a new cluster.

use ::quorum::Quorum;
use replicator::types::NodeId;
use replicator::view::Membership;

use super::*;

const DROP_AFTER_MS: u32 = 1500;
/// The time in which the lost nodes' support of the lease ends, and a lost member is dropped.
const SETTLE: u64 = 4 * LEASE;

fn options(nodes: usize, witnesses: usize) -> Options {
    Options {
        nodes,
        witnesses,
        drop_after_ms: DROP_AFTER_MS,
        volumes: vec![64],
        ..Options::default()
    }
}

fn prediction(c: &Cluster, node: usize) -> Quorum<NodeId> {
    let n = &c.nodes[node];
    let mut diagnosis = n.replica.as_ref().expect("the node runs").diagnosis();
    for (number, _) in &mut diagnosis.shares {
        *number = node_id(n.numbering.index(*number));
    }
    Quorum::of_view(
        node_id(node),
        &n.view,
        &diagnosis,
        c.options.drop_after_ms > 0,
    )
    .handing_over(c.options.hands_over_vote)
}

fn running(c: &Cluster) -> Vec<usize> {
    Vec::from_iter((0..c.nodes.len()).filter(|node| c.up(*node)))
}

fn commits(c: &mut Cluster, primary: usize) -> bool {
    let write = c.write(primary, 0, 0, 1);
    c.outcome(write, SETTLE) == Some(Outcome::Done)
}

/// Whether any data node can be promoted, and then commits.
fn fails_over(c: &mut Cluster) -> bool {
    // Without a Primary, a node stays behind even with a sound disk.
    for node in running(c) {
        if c.nodes[node].io.hung_until[JOURNAL] > c.now {
            c.crash(node, KILL);
            c.nodes[node].io.hung_until[JOURNAL] = 0;
            c.restart(node);
        }
    }
    c.run_for(SETTLE);
    for node in running(c) {
        let has_votes = prediction(c, node).keeps_lease();
        assert_eq!(
            has_votes, c.nodes[node].view.quorum,
            "{:?}",
            c.nodes[node].view
        );
    }
    (0..c.options.nodes)
        .any(|node| c.up(node) && c.promote(node, SETTLE).is_ok() && commits(c, node))
}

/// Checks all predictions for the membership that `prepare` makes.
fn compare(options: &Options, prepare: impl Fn(&mut Cluster)) {
    let cluster = || {
        let mut c = serving(1, options.clone());
        prepare(&mut c);
        c.must_write(A, 0, 0, 1);
        c.run_for(LEASE);
        c
    };
    let first = cluster();
    let (quorum, nodes) = (prediction(&first, A), running(&first));
    let mut smallest_fatal_loss = nodes.len();
    for set in 0..1_u32 << nodes.len() {
        let lost = (0..nodes.len()).filter(|index| set >> index & 1 == 1);
        let (mut c, lost) = (cluster(), Vec::from_iter(lost.map(|index| nodes[index])));
        let is_lost = |node: NodeId| lost.contains(&usize::from(node.0));
        lost.iter().for_each(|node| c.crash(*node, KILL));
        let survives = if c.up(A) {
            c.run_for(SETTLE);
            let has_lease = c.nodes[A].view.quorum;
            assert_eq!(
                quorum.needs_votes_of(is_lost),
                !has_lease,
                "lease without {lost:?}: {quorum:?}"
            );
            commits(&mut c, A)
        } else {
            fails_over(&mut c)
        };
        assert_eq!(
            quorum.survives(is_lost),
            survives,
            "loss of {lost:?}: {quorum:?}"
        );
        if !survives {
            smallest_fatal_loss = smallest_fatal_loss.min(lost.len());
        }
    }
    let ids = Vec::from_iter(nodes.iter().copied().map(node_id));
    assert_eq!(quorum.may_fail(&ids), smallest_fatal_loss - 1, "{quorum:?}");
    for peer in B..first.nodes.len() {
        let id = node_id(peer);
        if first.up(peer) {
            let mut c = cluster();
            stop(&mut c, peer);
            let continues = quorum.survives(|node| node == id) || quorum.can_release(id);
            assert_eq!(continues, commits(&mut c, A), "stop of {peer}: {quorum:?}");
        }
        if first.up(peer) && !quorum.survives(|node| node == id) {
            let mut c = cluster();
            kill(&mut c, peer);
            let is_accepted = c
                .command(A, AdminCommand::ConfirmStopped { peer: id })
                .is_ok();
            assert_eq!(
                quorum.partner_of(node_id(A)) == Some(id),
                is_accepted && commits(&mut c, A),
                "confirmed stop of {peer}: {quorum:?}"
            );
        }
        if quorum.is_voter(id) {
            let result = cluster().drop_node(A, peer);
            // An accepted drop can still wait for a hung journal.
            let is_refused =
                matches!(&result, Err(AdminError::NoQuorum(why)) if why.text.contains("would be"));
            assert_eq!(
                quorum.can_drop(id),
                !is_refused,
                "drop of {peer}, {result:?}: {quorum:?}"
            );
        }
    }
}

fn stop(c: &mut Cluster, node: usize) {
    let id = c.shut_down(node);
    c.answer(id, SETTLE);
    kill(c, node);
}

fn kill(c: &mut Cluster, node: usize) {
    c.crash(node, KILL);
    c.run_for(SETTLE);
}

/// Keeps a connected node from catching up, so that it is not admitted.
fn keep_behind(c: &mut Cluster, node: usize) {
    c.nodes[node].io.hung_until[JOURNAL] = c.now + 3600 * SECOND;
}

fn bring_back_behind(c: &mut Cluster, node: usize) {
    c.must_write(A, 0, 0, 8);
    c.restart(node);
    keep_behind(c, node);
    assert!(c.run_until(SETTLE, |c| c.is_connected(A, node)));
}

fn assert_membership(c: &mut Cluster, node: usize, membership: Membership) {
    c.run_for(LEASE);
    assert_eq!(c.peer_view(A, node).membership, membership);
}

#[test]
fn full_memberships() {
    for (nodes, witnesses) in [
        (1, 0),
        (1, 2),
        (2, 0),
        (2, 1),
        (2, 2),
        (3, 0),
        (3, 2),
        (4, 0),
        (4, 1),
        (5, 0),
    ] {
        compare(&options(nodes, witnesses), |_| ());
    }
}

#[test]
fn a_policy_without_automatic_drops() {
    for nodes in [2, 4] {
        let options = Options {
            drop_after_ms: 0,
            ..options(nodes, 1)
        };
        compare(&options, |_| ());
    }
}

#[test]
fn a_voter_that_is_down() {
    for (nodes, witnesses) in [(2, 1), (3, 0), (4, 1)] {
        compare(&options(nodes, witnesses), |c| kill(c, C));
    }
}

#[test]
fn a_node_that_was_dropped_automatically_keeps_its_vote() {
    for (witnesses, is_back) in [(1, false), (1, true), (2, false), (2, true)] {
        compare(&options(2, witnesses), |c| {
            kill(c, B);
            if is_back {
                bring_back_behind(c, B);
            }
            assert_membership(c, B, Membership::Dropped);
        });
    }
}

#[test]
fn a_dropped_node_votes_for_a_successor() {
    compare(&options(4, 1), |c| {
        kill(c, D);
        kill(c, C);
        c.restart_and_catch_up(A, C);
        bring_back_behind(c, D);
        assert_membership(c, D, Membership::Dropped);
    });
}

#[test]
fn a_node_whose_stop_was_confirmed_has_no_vote() {
    for is_back in [false, true] {
        compare(&options(2, 0), |c| {
            kill(c, B);
            let confirm = AdminCommand::ConfirmStopped { peer: node_id(B) };
            assert_eq!(c.command(A, confirm), Ok(()));
            if is_back {
                bring_back_behind(c, B);
            }
            assert_membership(c, B, Membership::Dropped);
        });
    }
}

#[test]
fn one_of_two_nodes_that_hands_over_its_vote() {
    for (nodes, witnesses, drop_after_ms) in [(2, 0, DROP_AFTER_MS), (2, 0, 0), (2, 1, 0)] {
        let options = Options {
            hands_over_vote: true,
            drop_after_ms,
            ..options(nodes, witnesses)
        };
        compare(&options, |_| ());
    }
}

#[test]
fn a_voter_that_is_added_after_a_confirmed_stop() {
    compare(&options(2, 1), |c| {
        assert_eq!(c.drop_node(A, W), Ok(()));
        kill(c, B);
        let confirm = AdminCommand::ConfirmStopped { peer: node_id(B) };
        assert_eq!(c.command(A, confirm), Ok(()));
        c.must_write(A, 0, 0, 1);
        assert_eq!(c.return_node(A, W), Ok(()));
        bring_back_behind(c, B);
        assert_membership(c, B, Membership::Dropped);
    });
}

#[test]
fn a_node_that_was_created_again_counts_as_lost() {
    for (nodes, witnesses, wiped) in [(2, 1, W), (3, 0, C), (4, 0, D)] {
        compare(&options(nodes, witnesses), |c| {
            c.restart_wiped(wiped);
            assert_membership(c, wiped, Membership::Out);
        });
    }
}

#[test]
fn a_node_that_is_out() {
    for (nodes, witnesses, out) in [(2, 1, B), (2, 1, W), (3, 0, C), (3, 1, C), (4, 0, D)] {
        compare(&options(nodes, witnesses), |c| {
            assert_eq!(c.drop_node(A, out), Ok(()));
            assert_membership(c, out, Membership::Out);
        });
    }
}

#[test]
fn a_node_that_is_joining() {
    for (nodes, witnesses) in [(2, 0), (2, 1), (3, 0), (3, 1)] {
        compare(&options(nodes, witnesses), |c| {
            assert_eq!(c.drop_node(A, B), Ok(()));
            c.must_write(A, 0, 0, 8);
            keep_behind(c, B);
            let (peer, deadline) = (node_id(B), c.deadline(A, LEASE / 2));
            c.admin(A, AdminCommand::Return { peer, deadline });
            assert_membership(c, B, Membership::Joining);
        });
    }
}

#[test]
fn the_last_host() {
    let alone = |nodes, witnesses| Options {
        continues_alone: true,
        ..options(nodes, witnesses)
    };
    compare(&alone(2, 0), |_| ());
    compare(&alone(3, 0), |c| kill(c, C));
    compare(&alone(2, 1), |_| ());
    compare(&alone(2, 1), |c| kill(c, W));
    compare(&alone(2, 1), |c| kill(c, B));
    compare(&alone(2, 1), |c| {
        kill(c, W);
        stop(c, B);
        bring_back_behind(c, B);
        assert_membership(c, B, Membership::Dropped);
    });
}
