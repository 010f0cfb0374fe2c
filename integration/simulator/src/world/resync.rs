//! Follows resyncs (C2) and invalidations (C4) through a node's superblock.

use super::cluster::Cluster;

impl Cluster {
    /// Records the start or the end of a merge, if the superblock shows one.
    pub(super) fn observe_merge(&mut self, node: usize) {
        let n = &mut self.nodes[node];
        if n.is_witness() || self.history.log.is_unrecoverable() {
            return;
        }
        let Some(superblock) = n.superblock() else {
            return;
        };
        let in_place = superblock.resync.is_some_and(|r| r.in_place);
        let was_in_place = std::mem::replace(&mut n.resync.in_place, in_place);
        self.resyncs_in_place += u64::from(in_place && !was_in_place);
        if was_in_place && !in_place {
            n.damage.replaced_stores = 0;
        }
        n.resync.active |= superblock.resync.is_some();
        let merging = superblock.resync.filter(|r| r.merging).map(|r| r.staged);
        if std::mem::replace(&mut n.resync.merging, merging) == merging {
            return;
        }
        if let Some(staged) = merging {
            n.mark_lost_blocks(&superblock);
            // Disks that were rolled back may show an old merge again.
            let severe = n.damage.severe;
            self.trace(|| format!("-- {node} merges the data staged through {staged}"));
            self.history
                .log
                .on_merge(node, (staged.epoch.0, staged.seq.0), severe);
        } else {
            if !was_in_place {
                n.inherit_stage_corruption();
            }
            n.resync.merged = true;
            self.resyncs += 1;
            self.trace(|| format!("-- {node} has merged its staged data"));
        }
    }

    /// Checks that the image that a node would find after a restart is a prefix of the log (P3).
    pub(crate) fn check_image(&mut self, node: usize) {
        let n = &mut self.nodes[node];
        if let Some(superblock) = self.checks.images.check(n, &self.history.log)
            && std::mem::take(&mut n.resync.merged)
            && superblock.resync.is_none()
        {
            n.resync.active = false;
        }
    }

    /// Records that a node has invalidated its data, if the superblock shows a new incarnation.
    pub(super) fn observe_invalidation(&mut self, node: usize) {
        let (n, log) = (&mut self.nodes[node], &mut self.history.log);
        if !n.resync.invalidating || log.is_unrecoverable() || n.forked {
            return;
        }
        let Some(incarnation) = n.superblock().map(|s| s.incarnation) else {
            return;
        };
        // Disks that were rolled back may show an earlier incarnation.
        let rolled_back = n.damage.severe && log.is_retired(incarnation);
        if incarnation == log.incarnation(node) || rolled_back {
            return;
        }
        log.on_wipe(node);
        log.set_incarnation(node, incarnation);
        self.history.on_disks_replaced(node);
        // An operator has to admit the node again if the Primary that approved this is gone.
        n.damage.wiped = true;
        n.resync.invalidating = false;
        n.resync.active = true;
        n.resync.in_place = true;
        n.resync.merging = None;
        self.resyncs_in_place += 1;
        self.trace(|| format!("-- {node} invalidates its data"));
    }
}
