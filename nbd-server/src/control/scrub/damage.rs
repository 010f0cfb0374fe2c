//! Damaged blocks stay a finding, also across restarts, until a verification finds them repaired.

use repl_cluster::admin::{DiskState, Problem, Status, faults};
use repl_cluster::config::Config;
use replicator::view::{Diagnosis, View};

use super::Dates;

impl Dates {
    /// Updates which nodes have damaged blocks, and returns the findings.
    pub(super) fn damage(
        &mut self,
        status: &Status,
        config: &Config,
        view: &View,
        diagnosis: &Diagnosis,
    ) -> Vec<Problem> {
        let before = (self.saved.damaged.clone(), self.saved.has_lost_blocks);
        let ended = diagnosis.verifications_ended;
        if ended != self.damage_ended_count
            && let Some((_, verified)) = view.verify.last
        {
            self.damage_ended_count = ended;
            let names = |nodes: u8| {
                let listed = config.nodes.iter().enumerate();
                let listed = listed.filter(move |(index, _)| nodes >> index & 1 == 1);
                listed.map(|(_, node)| node.name.clone())
            };
            if verified.finished {
                let was_missed = |name: &String| names(verified.missed).any(|n| n == *name);
                self.saved.damaged.retain(was_missed);
            }
            let is_compared = names(verified.missed).all(|name| name != status.node);
            // Without all nodes, a verification cannot tell whether a bad block is lost.
            if verified.finished && is_compared && (verified.left == 0 || verified.missed == 0) {
                self.saved.has_lost_blocks = false;
            }
            self.saved.has_lost_blocks |= verified.lost > 0;
            // Without all nodes, the known lost blocks look like damage of those that answered.
            let may_be_lost = self.saved.has_lost_blocks && verified.missed != 0;
            if !verified.is_clean() && !may_be_lost {
                self.saved.damaged.extend(names(diagnosis.damaged_nodes));
            }
        }
        self.saved
            .damaged
            .retain(|name| keeps_its_data(status, name));
        if (&self.saved.damaged, self.saved.has_lost_blocks) != (&before.0, before.1) {
            self.save();
        }

        let mut findings = Vec::new();
        if !self.saved.damaged.is_empty() {
            let names: Vec<_> = self.saved.damaged.iter().map(String::as_str).collect();
            findings.push(faults::damaged_blocks(config, &status.node, &names));
        }
        if self.saved.has_lost_blocks {
            let host = status.primary.as_ref().unwrap_or(&status.node);
            findings.push(faults::lost_everywhere(config, host));
        } else if view.integrity.lost_blocks > 0 {
            findings.push(faults::lost_blocks(config, &status.node));
        }
        findings
    }
}

/// Returns `false` for a node that has left the resource, or whose stores are being refilled.
fn keeps_its_data(status: &Status, name: &str) -> bool {
    let saved = |state| state != DiskState::Inconsistent;
    if name == status.node {
        return status.volumes.iter().all(|volume| saved(volume.disk_state));
    }
    let mut peers = status.peers.iter();
    peers.any(|peer| peer.name == name && saved(peer.disk_state))
}
