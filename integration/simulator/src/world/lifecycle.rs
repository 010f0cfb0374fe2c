//! Creates, starts and crashes nodes, and replaces their disks.

use replicator::journal::scan::scan_applied;
use replicator::meta::label::{FormatParams, format_node, format_witness};
use replicator::recover::{Recovered, Summary, recover_with, recover_witness};
use replicator::store::sums::{BlockSum, SumTable, Table};
use replicator::types::*;
use replicator::view::Role;
use replicator::wire::hello::{FEATURE_LEVEL, LEVEL_MIN};
use replicator::{Replica, ReplicaConfig};

use super::cluster::Cluster;
use crate::checks::{recovery, stores};
use crate::model::clock::{Clock, MS};
use crate::model::disk::Reading;
use crate::model::disks::{Disks, STORES};
use crate::model::events::Event;
use crate::model::memory::SimMemory;
use crate::model::node::NodeEvent;
use crate::model::summary::Summaries;
use crate::rng::Rng;

/// The largest drift of loose clocks, in parts per million.
const LOOSE_DRIFT_PPM: u64 = 300_000;

impl Cluster {
    /// Returns freshly formatted disks with a new incarnation. With `seed`, their stores are marked
    /// as copied from elsewhere.
    pub(crate) fn format(&mut self, config: &ReplicaConfig, seed: bool) -> Disks {
        let node = config.nodes[usize::from(config.me.0)];
        let incarnation = Incarnation(u128::from(self.rng.identity.next()) << 64 | 1);
        self.history
            .log
            .set_incarnation(usize::from(config.me.0), incarnation);
        if config.is_witness(config.me) {
            let meta = format_witness(config.resource, node, incarnation);
            return Disks::new(&meta, &[], 0);
        }
        let (meta, label) = format_node(&self.format_params(config, incarnation, seed));
        Disks::new(&meta, &label, STORES)
    }

    pub(crate) fn format_params(
        &self,
        config: &ReplicaConfig,
        incarnation: Incarnation,
        seed: bool,
    ) -> FormatParams {
        FormatParams {
            resource: config.resource,
            node: config.nodes[usize::from(config.me.0)],
            incarnation,
            journal_bytes: self.options.journal_bytes
                * (1 + (self.options.larger_journals >> config.me.0 & 1)),
            volumes: self
                .options
                .first_volumes()
                .iter()
                .map(|(_, v)| *v)
                .collect(),
            seed,
        }
    }

    /// Records that a node holds an existing image, which stands for all records through `seq`.
    #[cfg(test)]
    pub(crate) fn begin_with_image(&mut self, node: usize, incarnation: Incarnation, seq: Seq) {
        self.history.log.set_incarnation(node, incarnation);
        self.history.log.start_after(seq.0);
    }

    /// Gives a node a new clock, as a reboot does.
    pub(super) fn reset_clock(&mut self, node: usize) {
        let drift = if self.options.loose_clocks {
            LOOSE_DRIFT_PPM
        } else {
            self.options.drift_ppm
        };
        let n = &mut self.nodes[node];
        let time = n.time_of_day(self.now);
        n.clock = Clock::random(self.now, drift, &mut self.rng.clocks);
        n.booted_at.0 = time.0 - n.clock.local(self.now).0 / MS;
    }

    /// Starts a node from its disks.
    pub(crate) fn restart(&mut self, node: usize) {
        self.within(node, |c| c.observe_fork(node));
        self.within(node, |c| c.start(node));
    }

    /// Makes all nodes act like a version with feature level `level`, before the first promotion.
    pub(crate) fn run_old_version(&mut self, level: u16) {
        for node in 0..self.nodes.len() {
            let n = &mut self.nodes[node];
            (n.level, n.installed_level_min, n.config.level_min) = (level, level, level);
            self.post(node, NodeEvent::Config);
        }
    }

    /// Installs this version on all nodes. Each then acts like 0.7.0 until its next start: it
    /// supports the newest level, but does not raise the resource.
    pub(crate) fn install_this_version(&mut self) {
        for node in 0..self.nodes.len() {
            let n = &mut self.nodes[node];
            (n.level, n.installed_level_min) = (FEATURE_LEVEL, LEVEL_MIN);
            // A node announces its level when it connects.
            (0..node).for_each(|other| self.reset(other, node));
        }
    }

    fn start(&mut self, node: usize) {
        self.observe_invalidation(node);
        self.nodes[node].begin_boot();
        self.wrapped_writes.remove(&node);
        let Some(mut recovered) = self.recover(node) else {
            self.nodes[node].damage.fatal = true;
            return;
        };
        // The checks cover the applied batches too, which the node looks for only on demand.
        let unapplied = recovered.scanned.parts.clone();
        let journal = &mut Reading(&self.nodes[node].disks.journal);
        scan_applied(&recovered.superblock, journal, &mut recovered.scanned.parts);
        self.check_recovered(node, &recovered);
        recovered.scanned.parts = unapplied;
        self.checks.points[node].on_start(recovered.scanned.committed);
        // A crash may have completed a write whose completion was never reported.
        self.observe_witness(node);
        self.nodes[node]
            .disks
            .extend_stage(&recovered.superblock.volumes);
        let memory = SimMemory::new(self.options.shares, self.options.requests_max);
        let mut seed = [0; 32];
        for chunk in seed.chunks_exact_mut(8) {
            chunk.copy_from_slice(&self.rng.identity.next().to_le_bytes());
        }
        let now = self.local(node, self.now);
        let config = self.nodes[node].core_config();
        self.trace(|| {
            let s = &recovered.scanned;
            let tail = s.parts.entries.last().map(|e| e.id());
            format!(
                "{node} starts: tail {tail:?} committed {} {:?}",
                s.committed, s.seen
            )
        });
        let mut replica = Replica::open(config, recovered, memory, now, seed);
        let is_wanted = self.options.continues_alone;
        self.nodes[node].continues_alone = is_wanted;
        replica.on_event(now, replicator::event::Event::ContinueAlone(is_wanted));
        self.open_undo(node, &mut replica, now);
        self.nodes[node].view = self.nodes[node].numbering.view_from_core(replica.view());
        self.nodes[node].replica = Some(Box::new(replica));
        self.wake_by(node, self.now);
        for (conn, side) in std::mem::take(&mut self.nodes[node].half_open) {
            let wait = self.rng.net.below(50 * MS);
            self.after(wait, Event::Closed(conn, side));
        }
    }

    /// Runs recovery on a node's disks. Returns `None` if they are too damaged to start from.
    fn recover(&self, node: usize) -> Option<Recovered> {
        let (n, log) = (&self.nodes[node], &self.history.log);
        let (config, meta) = (n.core_config(), &mut Reading(&n.disks.meta));
        // A summary may be from a much earlier stop.
        let summaries = n.summaries.saved.iter().map(|bytes| Summary {
            bytes: bytes.clone(),
            is_newest: true,
        });
        let result = if n.is_witness() {
            recover_witness(meta, &config)
        } else {
            let (journal, sums) = (&mut Reading(&n.disks.journal), &mut Reading(&n.disks.sums));
            recover_with(summaries, meta, journal, sums, &config)
        };
        let mut recovered = match result {
            Ok(recovered) => recovered,
            Err(error) => {
                assert!(log.excuses(n), "node {node} cannot start: {error}");
                self.trace(|| format!("{node} cannot start: {error}"));
                return None;
            }
        };
        if !n.summaries.saved.is_empty() && !n.is_witness() {
            recovery::check_summary(n, &recovered);
        }
        recovered.strange = recovery::find_foreign_stores(n, &recovered, log);
        recovered.sums.keep_at_most(self.options.sums_pages);
        if let Some(staged) = &mut recovered.staged {
            staged.keep_at_most(self.options.sums_pages);
        }
        Some(recovered)
    }

    fn check_recovered(&mut self, node: usize, recovered: &Recovered) {
        self.history
            .rings
            .on_recovery(node, &recovered.scanned.parts);
        recovery::check_reported_damage(&self.nodes[node], recovered, &self.history.log);
        self.observe_merge(node);
        let (n, log) = (&self.nodes[node], &mut self.history.log);
        stores::check_volume_table(n, &recovered.superblock, log);
        recovery::check_log_and_image(n, recovered, log);
        log.check_superblock(n, &recovered.superblock);
        self.check_stored_write_leases(node);
    }

    /// Stops a node abruptly: cuts its power if `power` is set, and kills its process otherwise.
    pub(crate) fn crash(&mut self, node: usize, power: bool) {
        assert!(self.up(node));
        self.trace(|| format!("{node} crashes (power: {power})"));
        let n = &mut self.nodes[node];
        if self.options.has_summaries() {
            n.summaries.stop(n.replica.as_deref(), self.now);
        }
        n.io.abort_all(&mut n.disks, &mut self.rng.disks);
        self.checks.fences.on_crash(node);
        if n.view.role == Role::Primary {
            self.ended_terms.push((node, n.view.epoch));
        }
        if power {
            for disk in n.disks.all_mut() {
                disk.power_cut(&mut self.rng.disks);
            }
            self.reset_clock(node);
            self.checks.readers.remove(&node);
        }
        self.within(node, |c| {
            c.checks
                .shrinks
                .on_crash(&c.nodes[node], &mut c.history.oracle);
            c.history.log.on_crash(node);
            c.drop_clients(node);
        });
        self.nodes[node].end_boot();
        self.sample_points(node);
        for (conn, side) in self.net.of(node) {
            self.net.close(conn, side);
            self.net.conns[conn].up[side] = false;
            if power {
                self.nodes[node].half_open.push((conn, 1 - side));
            } else {
                self.hang_up(conn, 1 - side);
            }
        }
    }

    /// Pauses a node's process for `time` nanoseconds.
    pub(crate) fn freeze(&mut self, node: usize, time: u64) {
        self.trace(|| format!("{node} freezes for {time}"));
        self.nodes[node].frozen_until = self.now + time;
    }

    /// Gives a stopped node new, empty disks.
    pub(crate) fn wipe(&mut self, node: usize) {
        assert!(!self.up(node));
        let config = self.nodes[node].config.clone();
        self.history.log.on_wipe(node);
        let disks = self.format(&config, false);
        self.replace_disks(node, disks);
        let n = &mut self.nodes[node];
        n.summaries = Summaries::default();
        n.damage.fatal = false;
        n.damage.wiped = true;
        n.damage.sums = false;
        n.resync.lost.clear();
    }

    fn replace_disks(&mut self, node: usize, disks: Disks) {
        self.nodes[node].disks = disks;
        self.nodes[node].damage.severe = true;
        self.checks.images.on_disks_replaced(node);
        self.checks.readers.remove(&node);
        self.history.on_disks_replaced(node);
    }

    /// Wipes a node and seeds its stores with an imperfect copy of its own or another node's.
    pub(crate) fn wipe_and_seed(&mut self, node: usize, rng: &mut Rng) {
        let from = if rng.chance(50) {
            node
        } else {
            rng.index(self.options.nodes)
        };
        let stores = self.nodes[from].disks.copy().stores;
        self.wipe(node);
        let config = self.nodes[node].config.clone();
        let mut disks = self.format(&config, true);
        let volumes = self.options.first_volumes();
        let sizes: Vec<u64> = volumes.iter().map(|(_, v)| v.bytes).collect();
        let mut table = SumTable::new(Table::Stores, sizes.iter().copied());
        for ((volume, store), bytes) in (0..).zip(&stores).zip(sizes) {
            let size = bytes / BLOCK_BYTES_U64;
            for (block, bytes) in store.written().filter(|(b, _)| *b < size) {
                let mut bytes = bytes.to_vec();
                if rng.chance(3) {
                    bytes[0] ^= 1;
                }
                let sum = BlockSum::of(VolumeId(volume), block, &bytes);
                table.set(VolumeId(volume), block, sum);
                disks.stores[usize::from(volume)].preload(block, bytes);
            }
        }
        let mut page = vec![0; BLOCK_BYTES];
        while let Some(offset) = table.take_dirty(&mut page) {
            disks.sums.preload(offset / BLOCK_BYTES_U64, page.clone());
        }
        self.nodes[node].disks = disks;
        self.nodes[node].resync.in_place = true;
    }

    /// Returns a copy of a stopped node's disks.
    pub(crate) fn snapshot(&self, node: usize) -> Disks {
        assert!(!self.up(node));
        self.nodes[node].disks.copy()
    }

    /// Rolls a stopped node's disks back to a snapshot, which an operator must never do.
    pub(crate) fn roll_back(&mut self, node: usize, snapshot: Disks) {
        assert!(!self.up(node));
        self.replace_disks(node, snapshot);
        let (n, log) = (&self.nodes[node], &mut self.history.log);
        // The snapshot may predate the node's current incarnation.
        let incarnation = n.superblock().map(|s| s.incarnation);
        if let Some(incarnation) = incarnation.filter(|&i| i != log.incarnation(node)) {
            log.on_wipe(node);
            log.set_incarnation(node, incarnation);
        }
        if n.is_witness() {
            log.on_wipe(node);
        }
    }
}
