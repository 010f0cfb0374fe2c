//! The statistics of one run, or the sum over several.

use std::collections::BTreeMap;

/// Counts of the checks of undo.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct UndoTally {
    /// Points that were read, in part or in full.
    pub(crate) points: u64,
    /// Blocks of points that were compared with the log.
    pub(crate) blocks: u64,
    /// Reads that failed, each with a cause.
    pub(crate) errors: u64,
    /// Files that held no data once all points had expired.
    pub(crate) erased_files: u64,
    /// Leases that were granted to rewinds.
    pub(crate) rewinds: u64,
}

/// Counts of the work that runs have done and checked.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Tally {
    /// Client requests that ended, with or without a reply.
    pub(crate) operations: u64,
    /// Acknowledged writes, all of which are checked.
    pub(crate) writes: u64,
    /// Completed reads, all of which are checked.
    pub(crate) reads: u64,
    /// Injected faults, by name.
    pub(crate) faults: BTreeMap<&'static str, u64>,
    /// Epochs in which a node served.
    pub(crate) promotions: u64,
    /// Turns of all nodes.
    pub(crate) turns: u64,
    /// Virtual time, in nanoseconds.
    pub(crate) time_ns: u64,
    /// Runs that ended early because of a loss that no algorithm could survive.
    pub(crate) unrecoverable: u64,
    /// Runs that ended early because a majority had forked or was wiped.
    pub(crate) stuck: u64,
    /// Completed resyncs.
    pub(crate) resyncs: u64,
    /// In-place resyncs that began.
    pub(crate) in_place: u64,
    /// Runs with at least one completed resync.
    pub(crate) resync_runs: u64,
    /// Completed verifications.
    pub(crate) verified: u64,
    /// Verifications that found nothing wrong.
    pub(crate) clean: u64,
    /// Runs with owners of write leases.
    pub(crate) owner_runs: u64,
    /// Write leases that were granted.
    pub(crate) write_leases: u64,
    /// Connections whose claims were accepted.
    pub(crate) claims_accepted: u64,
    /// Connections whose claims were refused for good.
    pub(crate) claims_refused: u64,
    /// Reservations that were granted.
    pub(crate) reservations: u64,
    /// Runs in which a Primary served under its own lease alone.
    pub(crate) exempt_runs: u64,
    /// Runs with undo.
    pub(crate) undo_runs: u64,
    pub(crate) undo: UndoTally,
    /// A hash of all outputs of the nodes. The same seed always gives the same hash.
    pub(crate) hash: u64,
}

impl std::ops::AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.operations += other.operations;
        self.writes += other.writes;
        self.reads += other.reads;
        for (name, count) in other.faults {
            *self.faults.entry(name).or_default() += count;
        }
        self.promotions += other.promotions;
        self.turns += other.turns;
        self.time_ns += other.time_ns;
        self.unrecoverable += other.unrecoverable;
        self.stuck += other.stuck;
        self.resyncs += other.resyncs;
        self.in_place += other.in_place;
        self.resync_runs += other.resync_runs;
        self.verified += other.verified;
        self.clean += other.clean;
        self.owner_runs += other.owner_runs;
        self.write_leases += other.write_leases;
        self.claims_accepted += other.claims_accepted;
        self.claims_refused += other.claims_refused;
        self.reservations += other.reservations;
        self.exempt_runs += other.exempt_runs;
        self.undo_runs += other.undo_runs;
        self.undo.points += other.undo.points;
        self.undo.blocks += other.undo.blocks;
        self.undo.errors += other.undo.errors;
        self.undo.erased_files += other.undo.erased_files;
        self.undo.rewinds += other.undo.rewinds;
        self.hash ^= other.hash;
    }
}
