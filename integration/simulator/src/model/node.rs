//! One simulated host: its process, its disks, and the faults that it has suffered.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::rc::Rc;

use replicator::io::*;
use replicator::meta::bookmark::UnixMs;
use replicator::meta::superblock::{COPIES, Superblock, copy_offset};
use replicator::meta::volumes::Volumes;
use replicator::store::sums::{BlockSum, SumTable, Table};
use replicator::types::*;
use replicator::undo::driver::UndoView;
use replicator::view::{DiskState, PeerView, View};
use replicator::wire::frame::Frame;
use replicator::wire::hello::{FEATURE_LEVEL, LEVEL_MIN};
use replicator::{Replica, ReplicaConfig};

use super::clock::{Clock, MS};
use super::disk::{Fate, Reading};
use super::disk_queue::{Completion, DiskQueue, Flight, STORE, SUMS, UNDO};
use super::disks::Disks;
use super::ids::volume_id;
use super::image::blocks_in;
use super::memory::SimMemory;
use super::net::End;
use super::numbering::Numbering;
use super::summary::Summaries;
use super::undo::{UndoCall, UndoConfig, UndoFile};
use super::writers::LeaseCall;
use crate::rng::Rng;

/// An event that waits for a node's next turn. Pairs of numbers are a connection and a side.
#[derive(Debug)]
pub(crate) enum NodeEvent {
    Disk(Ticket, Result<(), DiskError>),
    PeerUp(usize, usize),
    PeerDown(usize, usize),
    Readable(usize, usize),
    Sent(usize, usize),
    Client(u64),
    Admin(AdminId, AdminCommand),
    /// The node stops cleanly, and may first ask to be dropped.
    ShutDown(AdminId),
    HandOverVote,
    /// The operator has changed [`Node::config`].
    Config,
    /// A reload changes `continue_alone`.
    ContinueAlone(bool),
    Lease(LeaseCall),
    /// Command `id` asks for a reservation.
    Reserve {
        id: u64,
        duration_ms: u32,
    },
    ReleaseReservation,
    RestoreVote(AdminId),
    OverruleWitness(AdminId),
    ServiceSetUp(bool),
    DiskStall(replicator::event::Stall),
    Undo(UndoCall),
    Bookmark(AdminId),
    /// A frame arrives a second time at this end of a connection.
    Repeated(End, Box<Frame>),
}

/// The faults that a node's disks have suffered. The checkers excuse the node accordingly.
#[derive(Default)]
pub(crate) struct Damage {
    /// Durable data in the journal or the superblock was lost or corrupted, or the disks were wiped
    /// or rolled back.
    pub(crate) severe: bool,
    /// The node cannot start from its disks.
    pub(crate) fatal: bool,
    /// Checksum pages were corrupted or lost.
    pub(crate) sums: bool,
    /// An invalidation has begun, which first forgets the checksums of unapplied blocks (C4).
    pub(crate) forgot_sums: bool,
    /// A disk operation has failed, so the node may stop serving.
    pub(crate) may_fail: bool,
    /// A flush has failed during a merge. The node may stop serving only if its journal then fills.
    pub(crate) merge_lacked_room: bool,
    /// The node's data was wiped or invalidated.
    pub(crate) wiped: bool,
    /// A bit for each store that was replaced and has not been filled yet.
    pub(crate) replaced_stores: u16,
    /// An operation on the undo file has failed.
    pub(crate) undo_failed: bool,
}

/// The progress of a node's resync, as its frames and its superblock show it.
#[derive(Default)]
pub(crate) struct ResyncProgress {
    /// The node has requested a resync since it started, or has found one on its disks.
    pub(crate) active: bool,
    /// The superblock marks the stores as inconsistent.
    pub(crate) in_place: bool,
    /// The last record of the staged data that is being merged into the stores.
    pub(crate) merging: Option<RecordId>,
    /// A merge has just ended.
    pub(crate) merged: bool,
    /// The node has received a command to invalidate its data.
    pub(crate) invalidating: bool,
    /// The blocks, by volume, that the source reported as lost because no node had a good copy.
    pub(crate) lost: BTreeSet<(usize, u64)>,
}

/// A data node or a witness.
pub(crate) struct Node {
    /// The node's index in the cluster.
    pub(crate) index: usize,
    /// The config, with indices as node numbers. The core receives it through `numbering`.
    pub(crate) config: ReplicaConfig,
    pub(crate) numbering: Numbering,
    /// The feature level that the node announces to its peers.
    pub(crate) level: u16,
    /// The lowest feature level of the installed program, which the next start takes (M9).
    pub(crate) installed_level_min: u16,
    /// The setting `continue_alone`. A start takes it from the cluster's options.
    pub(crate) continues_alone: bool,
    pub(crate) clock: Clock,
    /// The time of day at which `clock` read zero.
    pub(crate) booted_at: UnixMs,
    pub(crate) undo: Option<UndoConfig>,
    /// The next process does not open the undo file.
    pub(crate) starts_without_undo: bool,

    /// The core, while the process runs.
    pub(crate) replica: Option<Box<Replica<SimMemory>>>,
    /// A number that changes with each start and each crash of the process.
    pub(crate) boot: u64,
    pub(crate) inbox: VecDeque<NodeEvent>,
    /// The ids of the requests that wait for capacity.
    pub(crate) deferred: VecDeque<u64>,
    /// The time of the next turn, or `u64::MAX` if none is scheduled.
    pub(crate) wake_at: u64,
    pub(crate) frozen_until: u64,
    /// The time before which the node does not restart.
    pub(crate) away_until: u64,
    /// The number of consecutive turns that had no event and ended with an expired timeout.
    pub(crate) spins: u32,
    /// Whether the node accepts a connection to each other node.
    pub(crate) wanted: Vec<bool>,
    /// The peers' ends of connections that a power cut of this node left half open.
    pub(crate) half_open: Vec<End>,
    /// Whether the driver accepts client requests.
    pub(crate) accepting: bool,

    /// The core's view after the last turn whose outputs have been carried out.
    pub(crate) view: View,
    /// The core's last committed record. Unlike `view`, this is set before the outputs of a turn.
    pub(crate) committed: u64,
    /// Whether I/O is suspended for lack of quorum. This too is set before the outputs of a turn.
    pub(crate) lacks_quorum: bool,
    /// The last epoch that the node served.
    pub(crate) term: u64,
    /// The node has received a command to drain, and does nothing more until it restarts.
    pub(crate) drained: bool,
    /// The node has received a command for a forced promotion.
    pub(crate) forced: bool,
    /// The superblock has recorded that the node's history forked.
    pub(crate) forked: bool,

    pub(crate) disks: Disks,
    pub(crate) io: DiskQueue,
    pub(crate) summaries: Summaries,
    /// An earlier copy of the disks, for a rollback.
    pub(crate) snapshot: Option<Disks>,
    /// An earlier copy of the undo file alone.
    pub(crate) old_undo: Option<UndoFile>,
    pub(crate) damage: Damage,
    pub(crate) resync: ResyncProgress,
    /// The volumes that the node was created with.
    first_volumes: Volumes,
}

impl Node {
    /// Returns a node that is not running yet.
    pub(crate) fn new(
        config: ReplicaConfig,
        numbering: Numbering,
        disks: Disks,
        first_volumes: Volumes,
    ) -> Self {
        Self {
            index: usize::from(config.me.0),
            level: FEATURE_LEVEL,
            installed_level_min: LEVEL_MIN,
            continues_alone: false,
            clock: Clock::default(),
            // The nodes disagree about the time of day by some seconds.
            booted_at: UnixMs(1_800_000_000_000 + 1777 * u64::from(config.me.0)),
            undo: None,
            starts_without_undo: false,
            replica: None,
            boot: 0,
            inbox: VecDeque::new(),
            deferred: VecDeque::new(),
            wake_at: u64::MAX,
            frozen_until: 0,
            away_until: 0,
            spins: 0,
            wanted: vec![true; config.nodes.len()],
            half_open: Vec::new(),
            accepting: false,
            view: View::default(),
            committed: 0,
            lacks_quorum: false,
            term: 0,
            drained: false,
            forced: false,
            forked: false,
            disks,
            io: DiskQueue::new(),
            summaries: Summaries::default(),
            snapshot: None,
            old_undo: None,
            damage: Damage::default(),
            resync: ResyncProgress::default(),
            first_volumes,
            config,
            numbering,
        }
    }

    pub(crate) fn is_up(&self) -> bool {
        self.replica.is_some()
    }

    pub(crate) fn is_witness(&self) -> bool {
        self.config.is_witness(self.config.me)
    }

    /// Returns the node's time of day at virtual time `at`.
    pub(crate) fn time_of_day(&self, at: u64) -> UnixMs {
        UnixMs(self.booted_at.0 + self.clock.local(at).0 / MS)
    }

    pub(crate) fn undo_view(&self) -> UndoView {
        self.replica.as_ref().map_or(UndoView::Off, |r| r.undo())
    }

    /// Returns the config as the core receives it.
    pub(crate) fn core_config(&self) -> ReplicaConfig {
        self.numbering.config_for_core(&self.config)
    }

    /// Resets the state that belongs to one process, before the node starts.
    pub(crate) fn begin_boot(&mut self) {
        assert!(!self.is_up(), "node {} is already running", self.index);
        self.boot += 1;
        self.config.level_min = self.installed_level_min;
        self.wake_at = u64::MAX;
        self.frozen_until = 0;
        self.drained = false;
        self.wanted.fill(true);
        self.damage.may_fail = self.damage.severe;
        self.damage.merge_lacked_room = false;
        self.resync.active = false;
        self.io.cancel_planned_faults();
        // The driver flushes each file as it opens it, so all that recovery reads is durable.
        self.disks.flush_all();
    }

    /// Ends the process and discards its pending events.
    pub(crate) fn end_boot(&mut self) {
        self.replica = None;
        self.inbox.clear();
        self.deferred.clear();
        self.boot += 1;
    }

    /// Starts a disk operation and returns its duration.
    pub(crate) fn start_io(&mut self, id: u64, flight: Flight, mean_ns: u64, rng: &mut Rng) -> u64 {
        let kind = flight.kind();
        let (duration, fault) = self.io.start(id, flight, &mut self.disks, mean_ns, rng);
        if kind == UNDO {
            self.disks.undo.is_damaged |= fault.is_some_and(|f| f.is_silent_loss());
        } else if let Some(fault) = fault {
            self.damage.may_fail |= matches!(fault, Fate::Fails(_));
            // The checksums reveal a lost store write, and the superblock a lost checksum write.
            self.damage.severe |= fault.is_silent_loss() && kind != STORE && kind != SUMS;
        }
        duration
    }

    /// Completes a disk operation, if it is still in flight.
    pub(crate) fn complete_io(&mut self, id: u64, rng: &mut Rng) -> Option<Completion> {
        if self.resync.merging.is_some() {
            self.io.arm_merge_flush_failure(id);
        }
        let done = self.io.complete(id, &mut self.disks, rng)?;
        if done.kind == UNDO {
            self.damage.undo_failed |= done.result.is_err();
        } else if done.result.is_err() {
            // The core must fetch an unreadable store block from a peer, and must repeat a merge
            // whose flush failed. Neither is a reason to stop serving.
            self.damage.may_fail |= done.is_read && done.kind != STORE;
            self.damage.may_fail |= done.is_flush && self.resync.merging.is_none();
            self.damage.merge_lacked_room |= done.is_flush && self.resync.merging.is_some();
        }
        Some(done)
    }

    /// Returns whether `view` shows that the node has stopped on purpose, as one of two nodes does
    /// when its journal fills while its merge lacks space.
    pub(crate) fn has_stopped_in_merge(&self, view: &View) -> bool {
        view.failed
            && self.damage.merge_lacked_room
            && view.health_reason.contains("the journal is full")
    }

    /// Returns whether a completed disk operation waits for the node's next turn.
    pub(crate) fn has_pending_completion(&self) -> bool {
        self.inbox.iter().any(|e| matches!(e, NodeEvent::Disk(..)))
    }

    /// Returns the superblock that a restart would find.
    pub(crate) fn superblock(&self) -> Option<Rc<Superblock>> {
        self.disks.meta.superblock()
    }

    /// Returns whether all copies of the superblock have the same version and none is being
    /// written.
    pub(crate) fn superblock_is_settled(&self) -> bool {
        let version = |copy| {
            let block = self.disks.meta.block(copy_offset(copy) / BLOCK_BYTES_U64)?;
            Some(Superblock::decode(copy, block).ok()??.version)
        };
        self.io.flights.values().all(|f| !f.is_on_meta())
            && version(0).is_some()
            && (1..COPIES).all(|copy| version(copy) == version(0))
    }

    fn with_volumes<T>(&self, read: impl FnOnce(&Volumes) -> T) -> T {
        if let Some(replica) = &self.replica {
            return read(replica.volumes());
        }
        let superblock = self.superblock();
        read(
            superblock
                .as_ref()
                .map_or(&self.first_volumes, |s| &s.volumes),
        )
    }

    /// Returns the volumes that the node's stores have.
    pub(crate) fn volumes(&self) -> Volumes {
        self.with_volumes(Volumes::clone)
    }

    /// Returns the size of a volume in the node's stores, in blocks.
    pub(crate) fn blocks(&self, volume: usize) -> u64 {
        self.with_volumes(|volumes| volumes.blocks(volume_id(volume)))
    }

    /// Returns this node's view of a peer.
    pub(crate) fn peer(&self, peer: usize) -> Option<&PeerView> {
        self.view
            .peers
            .iter()
            .find(|p| usize::from(p.node.0) == peer)
    }

    /// Returns whether this node shows a peer as up to date.
    pub(crate) fn sees_up_to_date(&self, peer: usize) -> bool {
        self.peer(peer)
            .is_some_and(|p| p.disk_state == DiskState::UpToDate)
    }

    /// Returns whether the node may be unable to read one of these blocks from its own disks.
    pub(crate) fn is_suspect(&self, volume: usize, mut blocks: Range<u64>) -> bool {
        self.damage.sums || blocks.any(|b| self.disks.stores[volume].is_corrupt(b))
    }

    /// Returns whether a store has corrupt blocks, or a fault is planned for its next write.
    pub(crate) fn has_corrupt_stores(&self) -> bool {
        let mut stores = self.disks.stores.iter();
        self.io.next_fate[STORE].is_some() || stores.any(|s| s.corrupt_blocks().next().is_some())
    }

    /// Returns whether the stores or the checksums are corrupt.
    pub(crate) fn has_corruption(&self) -> bool {
        self.damage.sums || self.has_corrupt_stores()
    }

    /// Loads a checksum table for these volumes from the disk.
    pub(crate) fn load_sums(&self, table: Table, volumes: &Volumes) -> SumTable {
        SumTable::load(
            table,
            volumes.sizes(),
            &mut Reading(&self.disks.sums),
            Seq(0),
        )
        .0
    }

    /// Marks the blocks that a resync could not deliver as corrupt, when its merge begins. Only
    /// their checksums are correct in the new image.
    pub(crate) fn mark_lost_blocks(&mut self, superblock: &Superblock) {
        let in_place = superblock.resync.is_some_and(|r| r.in_place);
        let table = self.load_sums(Table::Image, &superblock.volumes);
        for (volume, block) in std::mem::take(&mut self.resync.lost) {
            if block >= blocks_in(&table, volume_id(volume)) {
                continue;
            }
            let base: u64 = (0..volume).map(|v| blocks_in(&table, volume_id(v))).sum();
            let (disk, at) = if in_place {
                (&mut self.disks.stores[volume], block)
            } else {
                (&mut self.disks.stage, base + block)
            };
            let sum = table.sum(volume_id(volume), block);
            let mut bytes = [0; BLOCK_BYTES];
            let read = disk.read(at, &mut bytes);
            let needed = !matches!(sum, BlockSum::UNKNOWN | BlockSum::ZERO);
            if needed && (read.is_err() || !sum.admits(volume_id(volume), block, &bytes)) {
                disk.mark_corrupt(at);
            }
        }
    }

    /// Marks the store blocks whose staged copies were corrupt, when a merge ends. The merge has
    /// skipped them, and a peer has the correct contents.
    pub(crate) fn inherit_stage_corruption(&mut self) {
        let volumes = self.volumes();
        let table = self.load_sums(Table::Image, &volumes);
        let disks = &mut self.disks;
        let mut base = 0;
        for (volume, store) in (0..).zip(&mut disks.stores) {
            let blocks = volumes.blocks(VolumeId(volume));
            for block in 0..blocks {
                let sum = table.sum(VolumeId(volume), block);
                let has_data = !matches!(sum, BlockSum::UNKNOWN | BlockSum::ZERO);
                if has_data && disks.stage.is_corrupt(base + block) {
                    store.mark_corrupt(block);
                }
            }
            base += blocks;
        }
    }
}

impl Node {
    /// Whether this is a witness whose disk records a forced promotion (D6).
    pub(crate) fn withholds_vote(&self) -> bool {
        let is_superseded = |s: Rc<Superblock>| s.cautions.superseding_fork().is_some();
        self.is_witness() && self.superblock().is_some_and(is_superseded)
    }
}
