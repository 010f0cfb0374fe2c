//! The state of the resource that the log's records define: volumes, write leases, epochs and
//! membership.

use super::{Log, TableAt, epoch_of};
use crate::meta::config::{ClusterConfig, ConfigAt};
use crate::meta::volumes::Volumes;
use crate::meta::write_leases::{WriteLeases, WriteLeasesAt};
use crate::types::*;
use crate::wire::frame::EpochHistory;

impl<B: Clone> Log<B> {
    /// Registers the volume table that the last appended record introduces.
    pub fn note_volumes(&mut self, volumes: Volumes) {
        let at = self.tail().id.seq;
        self.tables.push(TableAt { at, volumes });
    }

    /// Returns the volumes at the end of the log. New records must refer to these.
    #[must_use]
    pub fn volumes(&self) -> &Volumes {
        &self
            .tables
            .last()
            .expect("the first table is never removed")
            .volumes
    }

    /// Returns the volumes that apply to the record after `seq`, or `None` if that table is no
    /// longer kept.
    #[must_use]
    pub fn volumes_after(&self, seq: Seq) -> Option<&Volumes> {
        let table = self.tables.iter().rev().find(|t| t.at <= seq)?;
        Some(&table.volumes)
    }

    /// The volumes at the applied floor.
    #[must_use]
    pub fn applied_volumes(&self) -> &Volumes {
        &self.tables[0].volumes
    }

    /// Returns the record that introduced the volumes at the applied floor, or 0 if no record did.
    #[must_use]
    pub fn applied_volumes_at(&self) -> Seq {
        self.tables[0].at
    }

    /// Returns the number of the first unapplied entry that changes the volumes.
    #[must_use]
    pub fn next_volumes_number(&self) -> Option<u64> {
        self.number_of(self.tables.get(1)?.at)
    }

    /// Returns the unapplied volume tables, in log order.
    #[must_use]
    pub fn unapplied_volumes(&self) -> &[TableAt] {
        &self.tables[1..]
    }

    /// Registers the write leases that the last appended record introduces.
    pub(crate) fn note_write_leases(&mut self, leases: WriteLeases) {
        let at = self.tail().id.seq;
        self.leases.push(WriteLeasesAt { at, leases });
    }

    /// Returns the write leases at the end of the log.
    pub(crate) fn write_leases(&self) -> &WriteLeasesAt {
        self.leases
            .last()
            .expect("the first table is never removed")
    }

    /// Returns the write leases as of record `seq`, or `None` if that table is no longer kept.
    pub(crate) fn write_leases_at(&self, seq: Seq) -> Option<&WriteLeases> {
        let table = self.leases.iter().rev().find(|t| t.at <= seq)?;
        Some(&table.leases)
    }

    /// The write leases at the applied floor.
    pub(crate) fn applied_write_leases(&self) -> &WriteLeases {
        &self.leases[0].leases
    }

    /// The epoch history.
    #[must_use]
    pub fn epochs(&self) -> &EpochHistory {
        &self.epochs
    }

    /// The epoch history up to a record.
    #[must_use]
    pub fn epochs_until(&self, seq: Seq) -> EpochHistory {
        self.epochs
            .iter()
            .copied()
            .filter(|e| e.seq <= seq)
            .collect()
    }

    /// Returns whether the log contains the record with exactly this epoch and sequence number. The
    /// entries are checked too, because the epoch history drops old epochs.
    #[must_use]
    pub fn contains(&self, id: RecordId) -> bool {
        let entry = self.number_of(id.seq).and_then(|n| self.entry(n));
        id == RecordId::NONE
            || id == self.start.id
            || entry.is_some_and(|e| e.epoch == id.epoch && id.seq <= e.last)
            || (id.seq <= self.tail().id.seq && epoch_of(&self.epochs, id.seq) == Some(id.epoch))
    }

    /// Returns the configs, starting with the one at the applied floor.
    #[must_use]
    pub fn configs(&self) -> &[ConfigAt] {
        &self.configs
    }

    /// The latest config.
    #[must_use]
    pub fn config(&self) -> Option<&ConfigAt> {
        self.configs.last()
    }

    /// Returns the latest config at or before record `seq`, or a config that arrived without its
    /// record.
    ///
    /// Callers use the limit to avoid reporting a config whose record is not durable yet, and could
    /// vanish in a crash.
    #[must_use]
    pub fn config_at(&self, seq: Seq) -> Option<&ConfigAt> {
        let counts = |c: &&ConfigAt| c.at.seq <= seq || Some(c.at) == self.adopted;
        self.configs.iter().rev().find(counts)
    }

    /// Installs the config of a forced promotion, effective from the log's tail (protocol D2).
    pub fn fork(&mut self, config: ClusterConfig) {
        self.configs.push(ConfigAt {
            at: self.tail().id,
            config,
        });
    }

    /// Replaces all configs with one that arrived without its record. This happens on a fresh node
    /// (protocol D3) and on a witness.
    pub fn adopt_config(&mut self, config: ConfigAt) {
        self.adopted = Some(config.at);
        self.configs.clear();
        self.configs.push(config);
    }
}
