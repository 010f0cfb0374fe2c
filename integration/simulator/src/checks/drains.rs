//! Checks that the stores of a drained node are flushed raw images, and that they do not change
//! while an operator holds writes (P10).

use std::collections::{BTreeMap, BTreeSet};

use replicator::io::AdminCommand;

use super::log::LogChecker;
use crate::model::image::Image;
use crate::model::node::Node;

/// The commands to drain or to hold writes, and their replies.
#[derive(Default)]
pub(crate) struct Drains {
    /// The ids of the open drain commands.
    drains: BTreeSet<u64>,
    /// The ids of the open commands to hold writes.
    holds: BTreeSet<u64>,
    /// The nodes that have reported the success of either command in this turn.
    drained: Vec<usize>,
    /// The boot of each node that has reported a hold and has not released it.
    holding: BTreeMap<usize, u64>,
}

impl Drains {
    pub(crate) fn on_command(&mut self, id: u64, command: AdminCommand) {
        match command {
            AdminCommand::Drain => _ = self.drains.insert(id),
            AdminCommand::SuspendIo { .. } => _ = self.holds.insert(id),
            _ => {}
        }
    }

    pub(crate) fn on_reply(&mut self, node: &Node, id: u64, succeeded: bool) {
        let is_hold = self.holds.remove(&id);
        if (self.drains.remove(&id) || is_hold) && succeeded {
            self.drained.push(node.index);
        }
        if is_hold && succeeded {
            self.holding.insert(node.index, node.boot);
        }
    }

    /// Records that a node does not hold writes.
    pub(crate) fn on_release(&mut self, node: usize) {
        self.holding.remove(&node);
    }

    /// Checks that a node does not write to a store during a hold. It may still repair a bad block,
    /// or prepare the space past the end of a volume.
    pub(crate) fn check_store_write(&self, node: &Node, volume: usize, block: u64) {
        assert!(
            self.holding.get(&node.index) != Some(&node.boot)
                || node.is_suspect(volume, block..block + 1)
                || block >= node.blocks(volume),
            "P10: node {} holds writes and changes a store",
            node.index
        );
    }

    /// Checks the stores of the nodes that reported a drain or a hold in this turn.
    ///
    /// For a hold with `check_peers` set, also checks each peer that has applied all records.
    pub(crate) fn on_turn_end(&mut self, nodes: &[Node], check_peers: bool, log: &LogChecker) {
        for node in std::mem::take(&mut self.drained) {
            check_stores_are_images(&nodes[node], log);
            if !check_peers || !self.holding.contains_key(&node) {
                continue;
            }
            let view = &nodes[node].view;
            for peer in &view.peers {
                let other = &nodes[usize::from(peer.node.0)];
                let has_all = peer.applied.is_some_and(|a| a >= view.committed)
                    && other.view.applied >= view.committed;
                if has_all && other.is_up() && !other.is_witness() {
                    check_stores_are_images(other, log);
                }
            }
        }
    }
}

fn check_stores_are_images(node: &Node, log: &LogChecker) {
    if node.resync.in_place || log.excuses(node) {
        return;
    }
    for (volume, store) in node.disks.stores.iter().enumerate() {
        // A repair may be unflushed. If it is lost, the next read finds the bad block again.
        let mut unflushed = store.unflushed_before(node.blocks(volume));
        assert!(
            unflushed.all(|block| store.was_corrupted(block)),
            "P10: node {} reports that it is drained, but a power cut would lose part of volume {volume}",
            node.index
        );
        let image = Image::of(&node.disks, volume, None, &node.volumes());
        let end = node.view.committed.0;
        log.check_store(node.index, volume, &image, end, end);
    }
}
