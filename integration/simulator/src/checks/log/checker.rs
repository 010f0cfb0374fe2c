//! The state of the [`LogChecker`], and the observations that update it.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use replicator::journal::batch::labels::bookmark_of;
use replicator::journal::batch::{self, Kind};
use replicator::meta::bookmark::Bookmark;
use replicator::meta::config::{ClusterConfig, Standing};
use replicator::meta::volumes::Volumes;
use replicator::meta::write_leases::WriteLeases;
use replicator::types::{BLOCK_BYTES, BLOCK_BYTES_U64, Incarnation, RecordId};

use super::node_log::{Batch, Change, Created, Journaled, NodeLog, changes_of, crc_of_zeroes};
use crate::model::block::Block;
use crate::model::ids::{name, volume_id};
use crate::model::image::Image;
use crate::model::node::Node;

/// The records that a node's superblock proves its log to have had.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Proven {
    /// The epoch and sequence number of a record that the node acknowledged.
    pub(crate) acked: (u64, u64),
    pub(crate) committed: u64,
}

/// Tracks every node's log and the committed log of one history.
pub(crate) struct LogChecker {
    pub(super) logs: Vec<NodeLog>,
    /// The record of the config that each witness holds, as epoch and sequence number.
    pub(super) witnesses: Vec<(u64, u64)>,
    /// The current incarnation of each node.
    incarnations: Vec<Incarnation>,
    /// The logs that nodes had before their disks were replaced or damaged, each with its
    /// incarnation.
    pub(super) retired: Vec<(Incarnation, NodeLog)>,
    /// The config of each batch that carries one, by epoch and first record.
    pub(super) configs: BTreeMap<(u64, u64), Rc<ClusterConfig>>,
    /// The last config that is known to be committed, and its record's number.
    pub(super) config: Option<(u64, Rc<ClusterConfig>)>,
    /// The node that created the records of each epoch.
    pub(super) creators: BTreeMap<u64, usize>,
    /// The last record of each node's log when the node last reported its committed record.
    pub(super) tails_at_commit: Vec<u64>,
    /// Every batch that was ever created, by epoch and first record.
    pub(super) created: BTreeMap<(u64, u64), Created>,
    /// The batches that contain a demote record, by epoch and first record.
    demotes: BTreeSet<(u64, u64)>,
    pub(super) chain: BTreeMap<u64, Batch>,
    pub(super) chain_end: u64,
    /// The committed history of each block, as pairs of record and CRC.
    blocks: BTreeMap<(usize, u64), Vec<(u64, u32)>>,
    /// The volume table of each batch that carries one, by epoch and first record.
    volumes: BTreeMap<(u64, u64), Rc<Volumes>>,
    /// The committed volume tables, each with its record. The first entry is the initial table.
    pub(super) tables: Vec<(u64, Rc<Volumes>)>,
    /// The write leases of each batch that carries them, by first record and epoch.
    pub(super) write_leases: BTreeMap<(u64, u64), WriteLeases>,
    /// The name in each bookmark record, by record and epoch.
    pub(super) bookmarks: BTreeMap<(u64, u64), Bookmark>,
    /// The node that served each epoch.
    served: BTreeMap<u64, usize>,
    /// The batches that a damaged disk has lost without leaving evidence, by epoch and first
    /// record.
    silently_lost: BTreeSet<(u64, u64)>,
    /// Whether more was lost than any algorithm could survive. No promise is checked after that.
    pub(super) unrecoverable: bool,
}

impl LogChecker {
    pub(crate) fn new(nodes: usize, witnesses: usize) -> Self {
        Self {
            retired: Vec::new(),
            incarnations: vec![Incarnation(0); nodes + witnesses],
            configs: BTreeMap::new(),
            config: None,
            creators: BTreeMap::new(),
            tails_at_commit: vec![0; nodes + witnesses],
            logs: (0..nodes).map(|_| NodeLog::default()).collect(),
            witnesses: vec![(0, 0); witnesses],
            created: BTreeMap::new(),
            demotes: BTreeSet::new(),
            chain: BTreeMap::new(),
            chain_end: 0,
            blocks: BTreeMap::new(),
            volumes: BTreeMap::new(),
            tables: vec![(0, Rc::default())],
            write_leases: BTreeMap::new(),
            bookmarks: BTreeMap::new(),
            served: BTreeMap::new(),
            silently_lost: BTreeSet::new(),
            unrecoverable: false,
        }
    }

    /// Returns the checker for a history that `node` forks at record `at` (D2). The fork commits
    /// the node's entire log.
    pub(crate) fn fork(&self, node: usize, at: RecordId) -> Self {
        let mut fork = Self::new(self.logs.len(), self.witnesses.len());
        fork.incarnations.clone_from(&self.incarnations);
        fork.tables[0] = self.tables[0].clone();
        // The original history may use the same ids for other records after the fork.
        let had = self
            .configs
            .iter()
            .filter(|((_, first), _)| *first <= at.seq.0);
        fork.configs = had.map(|(id, config)| (*id, config.clone())).collect();
        let mut single = ClusterConfig {
            version: 1,
            ..ClusterConfig::default()
        };
        let name = name("alone");
        single
            .nodes
            .push(Standing::full(name, self.incarnations[node], true));
        fork.config = Some((at.seq.0, Rc::new(single)));
        let log = &self.logs[node].batches;
        let from = log
            .first_key_value()
            .map_or(at.seq.0 + 1, |(first, _)| *first);
        let before = self.chain.range(..from).map(|(_, batch)| batch);
        for batch in before.chain(log.values().map(|j| &j.batch)) {
            let key = (batch.epoch, batch.first);
            let created = self.created[&key].clone();
            if let Some(volumes) = self.volumes.get(&key) {
                fork.volumes.insert(key, volumes.clone());
            }
            let at = (batch.first, batch.epoch);
            fork.write_leases
                .extend(self.write_leases.get(&at).map(|table| (at, *table)));
            fork.bookmarks
                .extend(self.bookmarks.get(&at).map(|name| (at, *name)));
            fork.record_changes(batch, &created.1);
            fork.created.insert(key, created);
            fork.chain.insert(batch.first, batch.clone());
            fork.chain_end = batch.last;
        }
        assert_eq!(
            fork.chain_end, at.seq.0,
            "D2: node {node} does not fork at the end of its log"
        );
        fork.logs[node] = NodeLog {
            batches: log.clone(),
            pending: self.logs[node].pending.clone(),
            configs: self.logs[node].configs.clone(),
            checked: at.seq.0,
        };
        fork
    }

    /// Records that a node journals a batch, or sends it if `sent` is set. `block` starts with the
    /// batch's header.
    pub(crate) fn on_batch(
        &mut self,
        node: usize,
        block: &[u8],
        header: &batch::Header,
        sent: bool,
    ) {
        if self.unrecoverable {
            return;
        }
        let (first, epoch) = (header.first.0, header.epoch.0);
        let new = !self.created.contains_key(&(epoch, first));
        if block.len() > BLOCK_BYTES {
            self.learn_tables(block, header);
        }
        if new {
            self.check_epoch_start(node, epoch, first);
            self.creators.entry(epoch).or_insert(node);
            let is = |kind| {
                batch::descriptors(block, header)
                    .flatten()
                    .any(|d| d.kind == kind)
            };
            if is(Kind::Demote) {
                self.demotes.insert((epoch, first));
            }
            if is(Kind::Membership) {
                self.check_admission(node, (epoch, first), header.committed.0);
            }
        }
        let (checksum, _) = self.created.entry((epoch, first)).or_insert_with(|| {
            let changes = changes_of(block, header);
            (header.checksum, Rc::new(changes))
        });
        assert_eq!(
            *checksum, header.checksum,
            "N1: record {epoch}.{first} names two batches"
        );
        let batch = Batch {
            first,
            last: header.last().0,
            epoch,
            checksum: header.checksum,
        };
        let log = &mut self.logs[node];
        if log.batches.get(&first).is_some_and(|j| j.batch == batch) {
            return;
        }
        if sent && log.batches.range(first..).next().is_some() {
            return; // The node resends an old batch from before a restart.
        }
        let retired = log.cut(first);
        for old in retired.values().filter(|j| j.durable) {
            assert_ne!(
                self.chain.get(&old.batch.first),
                Some(&old.batch),
                "node {node} overwrites a committed record"
            );
        }
        log.checked = log.checked.min(first - 1);
        self.add_batch(node, batch, false);
    }

    /// Adds a batch to a node's log.
    fn add_batch(&mut self, node: usize, batch: Batch, durable: bool) {
        let log = &mut self.logs[node];
        if let Some(config) = self.configs.get(&(batch.epoch, batch.first)) {
            log.configs.insert(batch.first, config.clone());
        }
        log.insert(batch, durable);
    }

    /// Checks that a node has all committed records when it creates the first batch of its epoch
    /// (P1).
    ///
    /// A missing record is excused only if a disk has lost a copy of it without leaving evidence.
    /// No algorithm can survive that, so the run ends as unrecoverable.
    fn check_epoch_start(&mut self, node: usize, epoch: u64, first: u64) {
        let newest = self.chain.last_key_value().map_or(0, |(_, b)| b.epoch);
        if epoch <= newest || first > self.chain_end {
            return;
        }
        let lost = self
            .chain
            .range(..first)
            .next_back()
            .map_or(0, |(f, _)| f + 1);
        let excused = self
            .chain
            .range(lost.max(first)..)
            .all(|(f, b)| self.silently_lost.contains(&(b.epoch, *f)));
        assert!(
            excused,
            "P1: node {node} begins epoch {epoch} at {first}, and records up to {} are committed",
            self.chain_end
        );
        self.unrecoverable = true;
    }

    /// Stops checking promises, because more was lost than any algorithm could survive.
    pub(crate) fn set_unrecoverable(&mut self) {
        self.unrecoverable = true;
    }

    /// Returns whether more was lost than any algorithm could survive.
    pub(crate) fn is_unrecoverable(&self) -> bool {
        self.unrecoverable
    }

    /// Returns whether a node is exempt from the checks that rely on its durable state.
    pub(crate) fn excuses(&self, node: &Node) -> bool {
        node.damage.severe || self.unrecoverable
    }

    /// Marks the batch that begins with record `first` as durable on a node.
    pub(crate) fn on_durable(&mut self, node: usize, first: u64) {
        let log = &mut self.logs[node];
        if let Some(journaled) = log.batches.get_mut(&first) {
            journaled.durable = true;
            log.pending.remove(&first);
        }
    }

    /// Records the config on a witness's disk, and checks that it never goes back (S1).
    pub(crate) fn on_witness_config(&mut self, node: usize, epoch: u64, seq: u64) {
        let held = &mut self.witnesses[node - self.logs.len()];
        assert!(
            *held <= (epoch, seq) || self.unrecoverable,
            "S1: witness {node} forgets {held:?} for {epoch}.{seq}"
        );
        *held = (epoch, seq);
    }

    /// Remembers the config, the volumes and the write leases that a complete batch carries.
    pub(crate) fn learn_tables(&mut self, bytes: &[u8], header: &batch::Header) {
        if let Some(config) = batch::config_of(bytes, header) {
            let key = (header.epoch.0, header.first.0);
            let config = self.configs.entry(key).or_insert_with(|| Rc::new(config));
            for log in &mut self.logs {
                let there = log.batches.get(&key.1);
                if there.is_some_and(|j| j.batch.epoch == key.0) {
                    log.configs.insert(key.1, config.clone());
                }
            }
        }
        if let Some(volumes) = batch::volumes_of(bytes, header) {
            let key = (header.epoch.0, header.first.0);
            self.volumes.entry(key).or_insert_with(|| Rc::new(volumes));
        }
        if let Some(name) = bookmark_of(bytes) {
            self.bookmarks
                .insert((header.first.0, header.epoch.0), name);
        }
        if let Some(table) = batch::write_leases_of(bytes, header) {
            self.write_leases
                .insert((header.first.0, header.epoch.0), table);
        }
    }

    /// Sets the volumes that all nodes are created with.
    pub(crate) fn set_first_volumes(&mut self, volumes: Volumes) {
        self.tables[0] = (0, Rc::new(volumes));
    }

    /// Begins the committed log after record `seq`, for a resource that starts from an existing
    /// image.
    #[cfg(test)]
    pub(crate) fn start_after(&mut self, seq: u64) {
        assert!(self.chain.is_empty());
        self.chain_end = seq;
    }

    /// Returns the volumes as of a committed record.
    pub(crate) fn volumes_at(&self, seq: u64) -> &Volumes {
        let table = self.tables.iter().rev().find(|(at, _)| *at <= seq);
        &table.expect("the initial table is at record 0").1
    }

    /// Appends a committed batch's changes to the block histories. Blocks that the batch cuts off a
    /// volume become zeroes.
    pub(super) fn record_changes(&mut self, batch: &Batch, changes: &[Change]) {
        let key = (batch.epoch, batch.first);
        let table = self
            .tables
            .last()
            .expect("the initial table is never removed")
            .1
            .clone();
        for &(volume, block, crc) in changes {
            let id = volume_id(volume);
            assert!(
                block < table.blocks(id),
                "record {} is about block {block} of volume {volume}, which has {}",
                batch.first,
                table.blocks(id)
            );
            let history = self.blocks.entry((volume, block)).or_default();
            history.push((batch.last, crc));
        }
        if let Some(volumes) = self.volumes.get(&key) {
            for (&(volume, block), history) in &mut self.blocks {
                let id = volume_id(volume);
                if block >= table.common_bytes(volumes, id) / BLOCK_BYTES_U64 {
                    history.push((batch.last, crc_of_zeroes(id, block)));
                }
            }
            self.tables.push((batch.last, volumes.clone()));
        }
    }

    /// Records that a node has new disks.
    pub(crate) fn set_incarnation(&mut self, node: usize, incarnation: Incarnation) {
        self.incarnations[node] = incarnation;
    }

    /// Returns whether a log of this incarnation was replaced or found damaged.
    pub(crate) fn is_retired(&self, incarnation: Incarnation) -> bool {
        self.retired
            .iter()
            .any(|(retired, _)| *retired == incarnation)
    }

    /// Returns the node that currently has this incarnation, if any.
    pub(crate) fn node_of(&self, incarnation: Incarnation) -> Option<usize> {
        self.incarnations.iter().position(|&l| l == incarnation)
    }

    /// Returns the current incarnation of a node.
    pub(crate) fn incarnation(&self, node: usize) -> Incarnation {
        self.incarnations[node]
    }

    /// Returns whether an incarnation has, or had before it was damaged, a durable log through
    /// record `seq` whose batch at `seq` satisfies `matches`.
    pub(super) fn had(
        &self,
        incarnation: Incarnation,
        matches: impl Fn(&Journaled) -> bool,
        seq: u64,
    ) -> bool {
        let had = |log: &NodeLog| {
            let last = log.batches.range(..=seq).next_back();
            last.is_some_and(|(_, j)| matches(j)) && log.newest_undurable(seq).is_none()
        };
        let mut retired = self.retired.iter();
        self.node_of(incarnation)
            .and_then(|n| self.logs.get(n))
            .is_some_and(had)
            || retired.any(|(i, log)| *i == incarnation && had(log))
    }

    /// Cuts a crashed node's log at its first batch that is not durable.
    pub(crate) fn on_crash(&mut self, node: usize) {
        let Some(log) = self.logs.get_mut(node) else {
            return;
        };
        if let Some(&hole) = log.pending.first() {
            log.cut(hole);
        }
    }

    /// Replaces a node's log with the recovered one, and checks that no durable batch is missing
    /// (P1).
    ///
    /// `proven` is set if the node's disks are damaged. The node may then lack batches, but must
    /// report the damage if its superblock proves that it had them (P6).
    pub(crate) fn on_recovery(
        &mut self,
        node: usize,
        batches: Vec<Batch>,
        committed: u64,
        applied: u64,
        proven: Option<Proven>,
        damaged: bool,
    ) {
        if self.unrecoverable {
            return;
        }
        let known = std::mem::take(&mut self.logs[node]);
        let from = batches
            .first()
            .map_or(applied + 1, |b| b.first.min(applied + 1));
        // The batches are sorted.
        let is_recovered = |old: &Batch| {
            let at = batches.binary_search_by_key(&old.first, |b| b.first);
            at.is_ok_and(|at| batches[at] == *old)
        };
        for (first, old) in known.batches.range(from..) {
            if !old.durable || damaged || is_recovered(&old.batch) {
                continue;
            }
            let Some(proven) = proven else {
                panic!("P1: node {node} lost the durable batch at {first} in a crash");
            };
            let Batch { epoch, last, .. } = old.batch;
            assert!(
                (epoch, last) > proven.acked && last > proven.committed,
                "P6: node {node} does not report the loss of the batch at {first}, although its superblock proves {proven:?}"
            );
            self.silently_lost.insert((old.batch.epoch, *first));
        }
        if proven.is_some() {
            // The lost batches may have counted towards earlier commits.
            let incarnation = self.incarnations[node];
            let checked = 0;
            self.retired
                .push((incarnation, NodeLog { checked, ..known }));
        }
        for batch in batches {
            assert!(
                self.created.contains_key(&(batch.epoch, batch.first)),
                "a batch that no node created was recovered: {batch:?}"
            );
            self.add_batch(node, batch, true);
        }
        self.logs[node].checked = from - 1;
        if !damaged {
            self.on_commit(node, committed);
        }
    }

    /// Checks that a node's log is durable through `seq` when the node acknowledges that record
    /// (S2).
    pub(crate) fn check_ack(&self, node: usize, seq: u64) {
        if self.unrecoverable {
            return;
        }
        let Some(log) = self.logs.get(node) else {
            return; // A witness has no log.
        };
        let newest_undurable = log.newest_undurable(seq);
        let end = log.batches.range(..=seq).next_back();
        let end = end.map(|(_, j)| j.batch.last);
        assert!(
            newest_undurable.is_none() && end.is_none_or(|e| e >= seq),
            "S2: node {node} acknowledges record {seq}, but its journal ends with {end:?} and lacks {newest_undurable:?}"
        );
    }

    /// Returns whether an epoch's demote record is committed.
    pub(crate) fn ended_cleanly(&self, epoch: u64) -> bool {
        let of_epoch = self.demotes.range((epoch, 0)..(epoch + 1, 0));
        of_epoch.into_iter().any(|&(epoch, first)| {
            let committed = self.chain.get(&first);
            committed.is_some_and(|batch| batch.epoch == epoch)
        })
    }

    /// Checks the start of a merge (C2): the staged data ends at a committed record, and the node's
    /// own log has nothing newer. The node's log restarts at that record.
    pub(crate) fn on_merge(&mut self, node: usize, (epoch, seq): (u64, u64), damaged: bool) {
        if self.unrecoverable {
            return;
        }
        let newest = self.chain.range(..=seq).next_back();
        assert!(
            newest.is_some_and(|(_, b)| (b.epoch, b.last) == (epoch, seq)),
            "C2: node {node} merges data staged through {epoch}.{seq}, but the committed batch is {newest:?}"
        );
        let log = std::mem::take(&mut self.logs[node]);
        let tail = log.batches.values().rev().find(|j| j.durable);
        let tail = tail.map_or((0, 0), |j| (j.batch.epoch, j.batch.last));
        assert!(
            damaged || tail <= (epoch, seq),
            "C2: node {node} has a log through {tail:?}, and discards it for {epoch}.{seq}"
        );
        self.logs[node].checked = seq;
        self.retired.push((self.incarnations[node], log));
    }

    /// Retires a node's log, because its disks were replaced or are damaged. The log still counts
    /// for earlier commits.
    pub(crate) fn on_wipe(&mut self, node: usize) {
        if let Some(witness) = node.checked_sub(self.logs.len()) {
            self.witnesses[witness] = (0, 0);
            return;
        }
        let log = std::mem::take(&mut self.logs[node]);
        self.retired.push((self.incarnations[node], log));
        self.tails_at_commit[node] = 0;
    }

    /// Records that a node serves an epoch, and checks that no other node has served it (P4).
    pub(crate) fn on_serve(&mut self, node: usize, epoch: u64) {
        let first = *self.served.entry(epoch).or_insert(node);
        assert!(
            first == node || self.unrecoverable,
            "P4: two Primaries of epoch {epoch}"
        );
    }

    /// Checks that no newer epoch has been served when a node replies to a client (P4).
    pub(crate) fn check_reply(&self, node: usize, epoch: u64) {
        let newest = self.served.last_key_value().map_or(0, |(e, _)| *e);
        assert!(
            epoch >= newest || self.unrecoverable,
            "P4: node {node} answers in epoch {epoch} while {newest} is served"
        );
    }

    /// Returns the newest epoch that was ever served.
    pub(crate) fn newest_epoch(&self) -> u64 {
        self.served.last_key_value().map_or(0, |(e, _)| *e)
    }

    /// Returns whether a node created the records of an epoch.
    pub(crate) fn is_creator(&self, node: usize, epoch: u64) -> bool {
        self.creators.get(&epoch) == Some(&node)
    }

    /// Returns whether any node but `node` has begun a term after `epoch`.
    pub(crate) fn has_term_of_other(&self, node: usize, epoch: u64) -> bool {
        self.creators.range(epoch + 1..).any(|(_, &n)| n != node)
    }

    /// Returns the number of epochs that were served.
    pub(crate) fn epochs_served(&self) -> u64 {
        self.served.len() as u64
    }

    /// Returns the last record that is known to be committed.
    pub(crate) fn committed_end(&self) -> u64 {
        self.chain_end
    }

    /// Returns the last record that a node has passed to its journal. Newer records may exist in
    /// its memory.
    pub(crate) fn journaled(&self, node: usize) -> u64 {
        let log = &self.logs[node];
        let last = log.batches.values().next_back();
        last.map_or(log.checked, |j| j.batch.last.max(log.checked))
    }

    /// Returns the CRC of a block as of record `through` in a node's log.
    pub(crate) fn crc_in_log(&self, node: usize, volume: usize, block: u64, through: u64) -> u32 {
        let log = &self.logs[node];
        let after = log.batches.range(log.checked + 1..).rev();
        let mut unrecoverable = after.filter(|(first, _)| **first <= through);
        let of = |&&(v, b, _): &&Change| (v, b) == (volume, block);
        let id = volume_id(volume);
        let unrecoverable = unrecoverable.find_map(|(first, j)| {
            let key = (j.batch.epoch, *first);
            let (_, changes) = &self.created[&key];
            let written = changes.iter().rev().find(of).map(|&(.., crc)| crc);
            // A block that is cut off its volume becomes zeroes.
            let cut = self
                .volumes
                .get(&key)
                .is_some_and(|v| v.blocks(id) <= block);
            written.or_else(|| cut.then(|| crc_of_zeroes(id, block)))
        });
        let committed = through.min(log.checked);
        unrecoverable
            .or_else(|| {
                let history = self.blocks.get(&(volume, block))?;
                let last = history.iter().rev().find(|(seq, _)| *seq <= committed);
                last.map(|(_, crc)| *crc)
            })
            .unwrap_or_else(|| crc_of_zeroes(id, block))
    }

    /// Returns whether a block had this CRC at any committed record in `from..=through`.
    pub(crate) fn had_crc(
        &self,
        volume: usize,
        block: u64,
        crc: u32,
        from: u64,
        through: u64,
    ) -> bool {
        let id = volume_id(volume);
        let history = self.blocks.get(&(volume, block)).map_or(&[][..], |h| h);
        let begun = history.partition_point(|(seq, _)| *seq <= from);
        let before = history[..begun].last().map(|(_, crc)| *crc);
        let mut since = history[begun..].iter().take_while(|(s, _)| *s <= through);
        before.unwrap_or_else(|| crc_of_zeroes(id, block)) == crc || since.any(|(_, c)| *c == crc)
    }

    /// Checks that a store is the replay of the log through `applied` (P3).
    ///
    /// Blocks are exempt if a record up to `committed` overwrites them, or if the disk has
    /// corrupted them.
    pub(crate) fn check_store(
        &self,
        node: usize,
        volume: usize,
        store: &Image<'_>,
        applied: u64,
        committed: u64,
    ) {
        if self.unrecoverable {
            return;
        }
        let id = volume_id(volume);
        // The written blocks and the histories are both sorted by block.
        let mut written = store.written().peekable();
        let mut foreign = Vec::new();
        for (&(_, block), history) in self.blocks.range((volume, 0)..(volume + 1, 0)) {
            if store.is_past_end(block) {
                continue;
            }
            while let Some((other, _)) = written.next_if(|(b, _)| *b < block) {
                foreign.push(other);
            }
            let found = written.next_if(|(b, _)| *b == block);
            let crc = found.map_or_else(|| crc_of_zeroes(id, block), |(_, b)| b.crc(id, block));
            // If a batch changes a block several times, the last change counts.
            let expected = history
                .iter()
                .rev()
                .find(|(seq, _)| *seq <= applied)
                .map_or_else(|| crc_of_zeroes(id, block), |(_, crc)| *crc);
            let replay = applied.saturating_add(1)..=committed;
            let replayed = || history.iter().any(|(seq, _)| replay.contains(seq));
            assert!(
                crc == expected || replayed() || store.is_corrupt(block),
                "P3: node {node} volume {volume} block {block} is not that of record {applied} but has {crc}: {history:?}"
            );
        }
        foreign.extend(written.map(|(block, _)| block));
        assert!(
            foreign.into_iter().all(|block| {
                store.block(block).is_none_or(Block::is_zero) || store.is_corrupt(block)
            }),
            "P3: node {node} has blocks in volume {volume} that no committed record wrote"
        );
    }
}
