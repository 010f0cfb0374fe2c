//! Checks the results of verifications against the blocks that the disks have corrupted (P6).

use std::collections::{BTreeMap, BTreeSet};

use replicator::io::AdminCommand;
use replicator::types::Seq;
use replicator::view::{FindingKind, Membership};
use replicator::wire::frame::{Frame, VerifyFrame};

use super::blocks::is_bad;
use super::log::LogChecker;
use crate::model::disk::Disk;
use crate::model::disk_queue::{STORE, SUMS};
use crate::model::ids::node_id;
use crate::model::node::Node;

/// A verification in progress, and the state of the cluster when it began.
struct Running {
    boot: u64,
    /// The number of corruptions in all stores.
    corruptions: u64,
    /// The applied record of each node.
    applied: Vec<Seq>,
    /// The number of verifications that had ended.
    ended: u64,
    /// The number of its findings that have been checked.
    checked: usize,
}

/// The verifications that operators have started.
#[derive(Default)]
pub(crate) struct Verifications {
    /// The ids of the open verify commands.
    requested: BTreeSet<u64>,
    running: BTreeMap<usize, Running>,
    /// The results sent to peers: the verifier, and a bit for the index of each node that it
    /// missed.
    sent: BTreeSet<(usize, u8)>,
    /// The number of verifications that ran to their end.
    pub(crate) finished: u64,
    /// The number of verifications that found nothing wrong.
    pub(crate) clean: u64,
}

impl Verifications {
    pub(crate) fn on_command(&mut self, id: u64, command: AdminCommand) {
        if matches!(command, AdminCommand::Verify { .. }) {
            self.requested.insert(id);
        }
    }

    pub(crate) fn on_reply(&mut self, node: &Node, id: u64, succeeded: bool, nodes: &[Node]) {
        if !self.requested.remove(&id) || !succeeded {
            return;
        }
        let running = Running {
            boot: node.boot,
            corruptions: corruptions(nodes),
            applied: nodes.iter().map(|n| n.view.applied).collect(),
            ended: node.view.verify.ended,
            checked: 0,
        };
        self.running.insert(node.index, running);
    }

    /// Records `frame` if it carries the result of a verification.
    pub(crate) fn on_send(&mut self, sender: &Node, frame: &Frame) {
        if let Frame::Verify(VerifyFrame::Verified(verified)) = frame {
            self.sent
                .insert((sender.index, sender.numbering.index_bits(verified.missed)));
        }
    }

    /// Checks that a result received from a peer names the nodes that the peer has missed.
    pub(crate) fn check_received_result(&self, node: &Node) {
        if let Some((by, verified)) = node.view.verify.last
            && by != node_id(node.index)
        {
            assert!(
                self.sent.contains(&(usize::from(by.0), verified.missed)),
                "P6: node {} shows {verified:?}, but {by:?} has missed other nodes",
                node.index
            );
        }
    }

    /// Checks the new findings of a node's verification, and its result once it has ended.
    pub(crate) fn on_turn_end(&mut self, verifier: &Node, nodes: &[Node], log: &LogChecker) {
        let (node, view) = (verifier.index, &verifier.view.verify);
        let Some(mut running) = self.running.remove(&node) else {
            return;
        };
        if verifier.boot != running.boot || log.is_unrecoverable() {
            return;
        }
        for finding in view.findings.iter().skip(running.checked) {
            let owner = &nodes[usize::from(finding.node.0)];
            let store = &owner.disks.stores[usize::from(finding.volume.0)];
            let is_real = match finding.kind {
                FindingKind::Bad => store.was_corrupted(finding.block),
                FindingKind::Differs => false,
                FindingKind::Unknown => owner.io.next_fate[SUMS].is_some(),
            };
            // Any block may differ on a node that has lost more than single blocks.
            let excused =
                owner.damage.severe || owner.damage.sums || nodes.iter().any(|n| n.forced);
            assert!(
                is_real || excused,
                "P6: the verification of node {node} reports {finding:?}, which is a false alarm"
            );
        }
        running.checked = view.findings.len();
        match view.last.filter(|_| view.ended > running.ended) {
            Some((by, verified)) if by == node_id(node) => {
                self.finished += u64::from(verified.finished);
                if verified.is_clean() {
                    self.clean += 1;
                    check_clean(verifier, &running, nodes, log);
                }
            }
            // Another node's verification has ended in the meantime.
            Some(_) if view.running.is_some() => {
                running.ended = view.ended;
                self.running.insert(node, running);
            }
            Some(_) => {}
            None => _ = self.running.insert(node, running),
        }
    }
}

fn corruptions(nodes: &[Node]) -> u64 {
    nodes
        .iter()
        .flat_map(|n| &n.disks.stores)
        .map(Disk::corruptions)
        .sum()
}

/// Returns the data nodes that a verification covers: all but those that an operator has dropped.
fn covered<'a>(verifier: &'a Node, nodes: &'a [Node]) -> impl Iterator<Item = &'a Node> {
    let is_out = |n: &Node| {
        verifier
            .peer(n.index)
            .is_some_and(|p| p.membership == Membership::Out)
    };
    nodes.iter().filter(move |n| !n.is_witness() && !is_out(n))
}

/// Returns the bad blocks of a node, each with its volume.
fn bad_blocks<'a>(node: &'a Node, log: &'a LogChecker) -> impl Iterator<Item = (usize, u64)> {
    let stores = node.disks.stores.iter().enumerate();
    let corrupt =
        stores.flat_map(|(volume, store)| store.corrupt_blocks().map(move |b| (volume, b)));
    corrupt.filter(|&(volume, block)| is_bad(node, volume, block, log))
}

/// Checks that a clean verification has missed no block that was bad when it began.
fn check_clean(verifier: &Node, running: &Running, nodes: &[Node], log: &LogChecker) {
    let is_disturbed =
        |n: &Node| n.io.next_fate[STORE].is_some() || n.damage.severe || n.forced || n.damage.wiped;
    if corruptions(nodes) != running.corruptions || nodes.iter().any(is_disturbed) {
        return;
    }
    for n in covered(verifier, nodes) {
        if n.view.applied.0 < log.committed_end().max(n.view.admitted.0) {
            continue; // A bad block may be about to be overwritten.
        }
        if n.view.applied != running.applied[n.index] {
            continue; // Blocks with unapplied records were not read, and may be corrupt by now.
        }
        let bad = bad_blocks(n, log).next();
        assert!(
            bad.is_none(),
            "P6: node {} reports all copies as good, but (volume, block) {bad:?} of node {} is bad",
            verifier.index,
            n.index
        );
    }
}

/// Checks the result of a repairing verification in a healthy cluster. Only blocks without any good
/// copy may remain bad, and the result must count exactly those.
pub(crate) fn check_full_repair(verifier: &Node, nodes: &[Node], log: &LogChecker) {
    let is_healthy = |n: &Node| {
        let is_worn = |s: &Disk| s.corrupt_blocks().any(|b| s.is_worn(b));
        (n.index == verifier.index || verifier.sees_up_to_date(n.index))
            && !n.damage.severe
            && !n.forced
            && !n.damage.sums
            && !n.disks.stores.iter().any(is_worn)
    };
    let data_nodes = nodes.iter().filter(|n| !n.is_witness()).count();
    if data_nodes == 1 || log.is_unrecoverable() || !covered(verifier, nodes).all(is_healthy) {
        return;
    }
    let bad: BTreeSet<_> = covered(verifier, nodes)
        .flat_map(|n| bad_blocks(n, log).map(|block| (n.index, block)))
        .collect();
    let has_good_copy = |block| covered(verifier, nodes).any(|n| !bad.contains(&(n.index, block)));
    let view = &verifier.view.verify;
    let is_counted = view
        .last
        .is_some_and(|(_, v)| v.finished && v.missed == 0 && v.left == bad.len() as u64);
    assert!(
        is_counted && !bad.iter().any(|&(_, block)| has_good_copy(block)),
        "P6: a repair of everything left {bad:?}: {view:?}"
    );
}
