//! Finds the table of write leases that is in force at a record.

use replicator::meta::write_leases::WriteLeases;

use super::checker::LogChecker;
use crate::model::ids::volume_id;

impl LogChecker {
    /// Returns whether the committed log has the batch of `epoch` that begins with record `first`.
    pub(crate) fn is_committed(&self, epoch: u64, first: u64) -> bool {
        self.chain.get(&first).is_some_and(|b| b.epoch == epoch)
    }

    /// Returns the write leases as of a committed record.
    pub(crate) fn write_leases_at(&self, seq: u64) -> WriteLeases {
        self.newest_write_leases(seq, |epoch, first| self.is_committed(epoch, first))
    }

    /// Returns the write leases as of record `seq` in a node's log, committed or not.
    pub(crate) fn write_leases_in_log(&self, node: usize, seq: u64) -> WriteLeases {
        let log = &self.logs[node];
        self.newest_write_leases(seq, |epoch, first| {
            match log.batches.range(..=first).next_back() {
                Some((_, j)) => (j.batch.epoch, j.batch.first) == (epoch, first),
                // The record has left the node's journal, or a resync has brought its table.
                None => first <= log.checked && self.is_committed(epoch, first),
            }
        })
    }

    fn newest_write_leases(&self, seq: u64, counts: impl Fn(u64, u64) -> bool) -> WriteLeases {
        let mut tables = self.write_leases.range(..=(seq, u64::MAX)).rev();
        let newest = tables.find(|((first, epoch), _)| counts(*epoch, *first));
        newest.map(|(_, table)| *table).unwrap_or_default()
    }

    /// Returns whether a committed record in `after + 1..=through` shrinks or removes a volume.
    pub(crate) fn is_cut_between(&self, volume: usize, after: u64, through: u64) -> bool {
        let id = volume_id(volume);
        self.tables.windows(2).any(|pair| {
            let ((_, old), (at, new)) = (&pair[0], &pair[1]);
            let bytes = old.get(id).map_or(0, |v| v.bytes);
            (after + 1..=through).contains(at) && old.common_bytes(new, id) < bytes
        })
    }
}
