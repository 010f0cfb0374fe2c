//! Checks that a frame asserts only durable state (S2), and that voters keep their promises (N2,
//! P4). The checks use frames and disks only, never a node's own view.

use std::collections::{BTreeMap, BTreeSet};

use replicator::meta::cautions::{Distrust, DistrustReason};
use replicator::meta::config::majority;
use replicator::meta::fences::FenceMarks;
use replicator::types::*;
use replicator::wire::frame::vote::VoteNote;
use replicator::wire::frame::{Frame, Report};

use super::fences::durable_mark;
use super::log::LogChecker;
use crate::model::node::Node;

#[derive(Clone, Copy, Default)]
struct Voter {
    /// The newest epoch promised to any node, including the voter itself.
    promised: u64,
    /// The newest epoch promised to another node.
    granted: u64,
}

/// The promises that each voter has made.
pub(crate) struct Votes {
    voters: Vec<Voter>,
    /// The candidate that received each promise, by voter and epoch.
    candidates: BTreeMap<(usize, u64), usize>,
    /// The incarnations that promised each epoch.
    grants: BTreeMap<u64, BTreeSet<Incarnation>>,
    /// The newest epoch that any node has led.
    led: u64,
}

impl Votes {
    pub(super) fn new(nodes: usize) -> Self {
        Self {
            voters: vec![Voter::default(); nodes],
            candidates: BTreeMap::new(),
            grants: BTreeMap::new(),
            led: 0,
        }
    }

    /// Returns the votes of a history that `node` forks. Its promises to other nodes lapse.
    pub(super) fn fork(&self, node: usize) -> Self {
        let mut fork = Self::new(self.voters.len());
        fork.voters[node].promised = self.voters[node].promised;
        fork
    }

    pub(super) fn forget(&mut self, node: usize) {
        self.voters[node] = Voter::default();
        self.candidates.retain(|(voter, _), _| *voter != node);
    }

    /// Checks a frame that `sender` sends to node `to`.
    pub(crate) fn on_send(&mut self, sender: &Node, to: usize, frame: &Frame, log: &LogChecker) {
        let node = sender.index;
        if log.excuses(sender) {
            // The promise of a node with a damaged journal still counts.
            if let Frame::Report(report) = frame {
                let grants = self.grants.entry(report.granted.0).or_default();
                grants.insert(log.incarnation(node));
            }
            return;
        }
        let Voter { promised, granted } = self.voters[node];
        match frame {
            Frame::Report(report) => self.on_report(sender, to, report, log),
            Frame::Promise { epoch, .. } => self.on_candidacy(sender, epoch.0, log),
            Frame::Fence(fence) => {
                check_fence_marks(sender, &fence.marks);
                if fence.epoch.0 > 0 {
                    self.on_candidacy(sender, fence.epoch.0, log);
                }
            }
            Frame::Ack { epoch, seq } => {
                assert!(
                    epoch.0 >= promised,
                    "N2: node {node} acknowledges {epoch}.{seq} and has promised epoch {promised}"
                );
                log.check_ack(node, seq.0);
            }
            Frame::HeartbeatAck { epoch, .. } => {
                assert!(
                    epoch.0 >= promised,
                    "N2: node {node} supports epoch {epoch} and has promised epoch {promised}"
                );
                assert!(
                    durable_promise(sender) >= epoch.0,
                    "S2: node {node} supports epoch {epoch} before its promise is durable"
                );
            }
            Frame::Append { epoch, .. } | Frame::Heartbeat { epoch, .. } => assert!(
                epoch.0 >= granted,
                "P4: node {node} acts as Primary of epoch {epoch} and has promised {granted} to another node"
            ),
            _ => {}
        }
    }

    fn on_candidacy(&mut self, candidate: &Node, epoch: u64, log: &LogChecker) {
        let node = candidate.index;
        assert!(
            durable_promise(candidate) >= epoch,
            "S2: node {node} requests epoch {epoch} before its own promise is durable"
        );
        self.on_promise(node, node, epoch, log);
    }

    fn on_report(&mut self, sender: &Node, to: usize, report: &Report, log: &LogChecker) {
        let (node, epoch) = (sender.index, report.granted.0);
        check_fence_marks(sender, &report.fences);
        log.check_report(sender, report);
        log.check_ack(node, report.tail.seq.0);
        let superblock = sender.superblock();
        let history = superblock.as_ref().map_or(HistoryId(0), |s| s.history);
        assert!(
            history == report.history || history == HistoryId(0) || !sender.forced,
            "S2, D2: node {node} reports history {}, but its superblock has {history}",
            report.history
        );
        let resync = superblock.as_ref().and_then(|s| s.resync);
        assert!(
            epoch == 0 || resync.is_none_or(|r| !r.merging),
            "C2: node {node} promises epoch {epoch} during a merge"
        );
        let durable = superblock.map_or(0, |s| s.promised.0);
        assert!(
            durable >= epoch && durable >= report.promised.0,
            "S2: node {node} reports promise {} and grants {epoch}, but its superblock has {durable}",
            report.promised
        );
        if epoch > 0 {
            self.on_promise(node, to, epoch, log);
            self.voters[node].granted = epoch;
        }
    }

    fn on_promise(&mut self, node: usize, to: usize, epoch: u64, log: &LogChecker) {
        let first = *self.candidates.entry((node, epoch)).or_insert(to);
        assert_eq!(
            first, to,
            "P4: node {node} promises epoch {epoch} to two candidates"
        );
        let newest = &mut self.voters[node].promised;
        assert!(
            epoch >= *newest,
            "P4: node {node} promises epoch {epoch} after epoch {newest}"
        );
        *newest = epoch;
        self.grants
            .entry(epoch)
            .or_default()
            .insert(log.incarnation(node));
    }

    /// Checks that a majority has promised an epoch, the first time that a node leads it. Voters
    /// with severe damage count as having promised.
    pub(crate) fn on_lead(&mut self, leader: &Node, epoch: u64, nodes: &[Node], log: &LogChecker) {
        if epoch <= self.led {
            return;
        }
        self.led = epoch;
        let configs = log.configs_in_force(leader.index, leader.committed);
        let Some(config) = configs.first() else {
            return;
        };
        let by = self.grants.get(&epoch);
        let count = by.map_or(0, |by| by.iter().filter(|&&i| config.is_voter(i)).count());
        let count = count + usize::from(config.voters() == 1);
        let is_excused = |n: &&Node| n.damage.severe && config.is_voter(log.incarnation(n.index));
        let excused = nodes.iter().filter(is_excused).count();
        assert!(
            count + excused >= majority(config.voters()) || log.is_unrecoverable(),
            "P4: node {} serves epoch {epoch}, which only {by:?} promised",
            leader.index
        );
    }
}

fn durable_promise(node: &Node) -> u64 {
    node.superblock().map_or(0, |s| s.promised.0)
}

/// Checks that the fence marks in a frame are durable on the sender.
fn check_fence_marks(sender: &Node, sent: &FenceMarks) {
    for (peer, mark) in sent.iter().take(sender.config.nodes.len()) {
        let durable = durable_mark(sender, sender.numbering.index(peer));
        assert!(
            durable >= mark,
            "S2: node {} sends {mark:?} for {peer:?}, but its superblock has {durable:?}",
            sender.index
        );
    }
}

/// Checks that a Primary relies on a config of its term only once a restart would find that config
/// committed (M3).
pub(crate) fn check_config_commit_is_durable(node: &Node, log: &LogChecker) {
    let view = &node.view;
    if !view.serving || view.changing || node.damage.severe {
        return;
    }
    let Some(at) = log.newest_config_of(node.index, view.epoch.0) else {
        return;
    };
    let durable = node.superblock().map_or(0, |s| s.committed.0);
    assert!(
        durable >= at,
        "M3: node {} relies on the config of record {at}, but a restart would find only {durable} committed",
        node.index
    );
}

/// Checks that an inconsistent node neither requests an epoch nor sends records (C3).
pub(crate) fn check_inconsistent_node_does_not_lead(
    sender: &Node,
    frame: &Frame,
    log: &LogChecker,
) {
    let leads = matches!(frame, Frame::Promise { .. } | Frame::Append { .. });
    assert!(
        !leads || !sender.resync.in_place || log.excuses(sender),
        "C3: node {} is Inconsistent and sends {frame:?}",
        sender.index
    );
}

/// Checks that a witness withholds its vote once its disk records a forced promotion, and that it
/// confirms this no earlier (D6).
pub(crate) fn check_withheld_vote(sender: &Node, frame: &Frame, log: &LogChecker) {
    if !sender.is_witness() || log.excuses(sender) {
        return;
    }
    let (votes, confirms) = match frame {
        Frame::Report(report) => (report.granted > Epoch(0), false),
        Frame::HeartbeatAck { .. } | Frame::Ack { .. } => (true, false),
        Frame::Fence(fence) => match fence.vote {
            Some(VoteNote::Stance { stance, .. }) => (false, stance.withheld_for.is_some()),
            _ => return,
        },
        _ => return,
    };
    let node = sender.index;
    assert!(
        !votes || !sender.withholds_vote(),
        "D6: witness {node} knows of a forced promotion, and sends {frame:?}"
    );
    assert!(
        !confirms
            || sender
                .superblock()
                .is_some_and(|s| s.cautions.fork.is_some()),
        "S2, D6: witness {node} confirms a forced promotion before that is durable"
    );
}

/// Checks that no witness is taken for a copy unless one was copied or lost its disk (X1).
pub(crate) fn check_distrust_has_cause(frame: &Frame, nodes: &[Node]) {
    if let Frame::Fence(fence) = frame
        && let Some(VoteNote::Distrust(Distrust { reason, .. })) = fence.vote
    {
        let is_suspect = |node: &Node| node.is_witness() && node.damage.severe;
        assert!(
            reason != DistrustReason::Copied || nodes.iter().any(is_suspect),
            "X1: a witness that runs once is taken for two"
        );
    }
}
