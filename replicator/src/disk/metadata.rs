//! Writes the superblock, and tracks which version is durable.
//!
//! Only one write runs at a time: first two copies, then the other two. A caller that changes a
//! field gets the version that will contain the change, and waits for that version. Each write
//! takes the newest fields when it starts, so no field ever reverts to an older value.

use super::undo::SHRUNK;
use super::{Disk, Failure, failure};
use crate::env::{Env, For};
use crate::io::{DiskError, DiskOp, Parts};
use crate::memory::{Buffer, Memory, Purpose};
use crate::meta::cautions::Cautions;
use crate::meta::config::ConfigAt;
use crate::meta::fences::{FenceMark, FenceMarks};
use crate::meta::superblock::{COPIES, Superblock, copy_offset};
use crate::types::*;

/// The number of copies that are written concurrently.
const COPIES_AT_ONCE: usize = COPIES / 2;

/// A superblock version that a caller can wait for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct Version(u64);

/// The superblock fields that are durable, and would survive a restart.
#[derive(Clone, Debug)]
pub(crate) struct DurableState {
    /// The highest promised epoch.
    pub(crate) promised: Epoch,
    /// The committed floor.
    pub(crate) committed: Seq,
    /// The config at the applied floor.
    pub(crate) config: Option<ConfigAt>,
    /// The fence marks.
    pub(crate) fences: FenceMarks,
    /// The reasons to doubt a vote or this history.
    pub(crate) cautions: Cautions,
    /// Whether the points of the undo file are offered.
    pub(crate) has_undo: bool,
}

#[derive(Debug)]
struct Writing {
    /// The number of copies that are not written yet.
    pending: usize,
    /// The durable state once this write completes.
    durable_state: DurableState,
    /// The ring position at which recovery begins once this write completes.
    floor_position: u64,
    /// The last record before a forced promotion's fork. This write commits it.
    forked_at: Seq,
}

/// The desired superblock, the durable state, and the write in progress.
#[derive(Debug)]
pub(super) struct Metadata<B> {
    wanted: Superblock,
    fences: FenceMarks,
    durable_state: DurableState,
    durable_version: Version,
    dirty: bool,
    writing: Option<Writing>,
    blocks: Vec<B>,
    /// The order in which the copies are written.
    order: [usize; COPIES],
}

impl<B: Buffer> Metadata<B> {
    pub(super) fn new<M: Memory<Buffer = B>>(
        superblock: Superblock,
        order: [usize; COPIES],
        committed: Seq,
        env: &mut Env<M>,
    ) -> Self {
        let mut block = || {
            env.alloc(Purpose::Core, 1)
                .expect("memory is free at startup")
        };
        let blocks = (0..COPIES).map(|_| block()).collect();
        let fences = FenceMarks::from_store(&superblock.fences, &env.config().nodes);
        Self {
            durable_state: DurableState {
                promised: superblock.promised,
                committed,
                config: superblock.config.clone(),
                fences,
                cautions: superblock.cautions,
                has_undo: superblock.has_undo,
            },
            fences,
            durable_version: Version(superblock.version),
            wanted: superblock,
            dirty: false,
            writing: None,
            blocks,
            order,
        }
    }

    /// The superblock with all pending changes.
    pub(super) fn wanted(&self) -> &Superblock {
        &self.wanted
    }

    /// Resets the durable committed floor, because the log was discarded.
    pub(super) fn forget_committed(&mut self) {
        self.durable_state.committed = Seq(0);
    }

    /// The newest version that is durable.
    pub(super) fn durable_version(&self) -> u64 {
        self.durable_version.0
    }

    fn write_copies<M: Memory<Buffer = B>>(&self, env: &mut Env<M>, first: usize) {
        for copy in self.order.into_iter().skip(first).take(COPIES_AT_ONCE) {
            let parts = Parts::from_iter([self.blocks[copy].clone()]);
            let offset = copy_offset(copy);
            env.issue(For::Metadata, DiskOp::MetaWrite { offset, parts });
        }
    }
}

impl<M: Memory> Disk<M> {
    /// Returns the superblock with all pending changes, which may not be durable yet.
    pub(crate) fn superblock(&self) -> &Superblock {
        &self.metadata.wanted
    }

    /// Changes fields of the superblock and schedules a write. Returns the version that will
    /// contain the change.
    pub(crate) fn update_superblock(&mut self, change: impl FnOnce(&mut Superblock)) -> Version {
        change(&mut self.metadata.wanted);
        self.schedule_superblock_write()
    }

    /// Schedules a superblock write, which records the progress of the log and the stores at the
    /// time that it starts. Returns its version.
    pub(crate) fn schedule_superblock_write(&mut self) -> Version {
        let metadata = &mut self.metadata;
        metadata.dirty = true;
        let writes = u64::from(metadata.writing.is_some());
        Version(metadata.durable_version.0 + writes + 1)
    }

    /// Returns the state that would survive a restart.
    pub(crate) fn durable_state(&self) -> &DurableState {
        &self.metadata.durable_state
    }

    /// Whether a version is durable.
    pub(crate) fn is_version_durable(&self, version: Version) -> bool {
        self.metadata.durable_version >= version
    }

    /// Returns whether no superblock write is running or scheduled.
    pub(crate) fn is_superblock_idle(&self) -> bool {
        !self.metadata.dirty && self.metadata.writing.is_none()
    }

    /// Returns the newest fence marks, which may not be durable yet.
    pub(crate) fn fences(&self) -> &FenceMarks {
        &self.metadata.fences
    }

    /// Adopts `mark` for `node` if it is newer. If so, returns the superblock version that will
    /// contain it.
    pub(crate) fn learn_fence(&mut self, node: NodeId, mark: FenceMark) -> Option<Version> {
        let is_newer = self.metadata.fences.learn(node, mark);
        is_newer.then(|| self.schedule_superblock_write())
    }

    /// Starts a superblock write if one is scheduled and none is running.
    pub(crate) fn write_superblock(&mut self, env: &mut Env<M>) {
        if self.metadata.dirty && self.metadata.writing.is_none() {
            self.begin_superblock_write(env);
        }
    }

    #[cold]
    fn begin_superblock_write(&mut self, env: &mut Env<M>) {
        // The write that lets a resync bypass the undo file also withdraws the points (U6).
        let restart = self.current.as_ref().and_then(|job| job.restart());
        if restart.is_some_and(|r| !r.volumes.volumes.covers(self.volumes())) {
            self.withdraw_points(env, SHRUNK);
        } else if self.superblock().resync.is_some_and(|r| r.in_place)
            && !planted!(InPlaceKeepsPoints)
        {
            self.withdraw_points(env, "a resync writes directly to its stores");
        }
        let (log, metadata) = (&self.log, &mut self.metadata);
        let mut floor = log.applied_floor();
        let wanted = &mut metadata.wanted;
        wanted.fences = metadata.fences.to_store(&env.config().nodes);
        wanted.version = metadata.durable_version.0 + 1;
        // Record no more than this node's journal holds. A Primary's journal may lag its peers',
        // and recovery treats a record that is in the superblock but not in the journal as damage.
        wanted.acked = log.durable_id();
        let forked_at = wanted.fork.map_or(Seq(0), |f| f.at.seq);
        wanted.committed = self.committed.max(forked_at).min(wanted.acked.seq);
        wanted.config = log.config_at(floor.id.seq).cloned();
        wanted.epochs = log.epochs_until(floor.id.seq);
        if !planted!(TableForgotten) {
            wanted.volumes = log.applied_volumes().clone();
            wanted.volumes_at = log.applied_volumes_at();
        }
        if !planted!(LeasesForgotten) {
            wanted.write_leases = *log.applied_write_leases();
        }
        if let Some(restart) = self.current.as_ref().and_then(|job| job.restart()) {
            // A resync is complete. This one write switches the image, the log's start and the
            // log's tail.
            floor = restart.floor;
            wanted.acked = floor.id;
            wanted.committed = floor.id.seq;
            wanted.config = Some(restart.config.clone());
            wanted.epochs = restart.epochs.clone();
            wanted.volumes = restart.volumes.volumes.clone();
            wanted.volumes_at = restart.volumes.at;
            wanted.write_leases = restart.write_leases;
            wanted.sums_written = restart.sums_written;
        }
        wanted.applied = floor;
        for (copy, block) in metadata.blocks.iter_mut().enumerate() {
            wanted.encode(copy, block.bytes_mut());
        }
        metadata.writing = Some(Writing {
            pending: COPIES,
            durable_state: DurableState {
                promised: wanted.promised,
                committed: wanted.committed,
                config: wanted.config.clone(),
                fences: metadata.fences,
                cautions: wanted.cautions,
                has_undo: wanted.has_undo,
            },
            floor_position: floor.position,
            forked_at,
        });
        metadata.dirty = false;
        metadata.write_copies(env, 0);
    }

    /// Handles the completed write of one superblock copy.
    pub(crate) fn on_superblock_written(
        &mut self,
        env: &mut Env<M>,
        result: Result<(), DiskError>,
    ) -> Result<(), Failure> {
        result.map_err(failure("the metadata file cannot be written"))?;
        let metadata = &mut self.metadata;
        let writing = metadata
            .writing
            .as_mut()
            .expect("a superblock write is in progress");
        writing.pending -= 1;
        if writing.pending == COPIES - COPIES_AT_ONCE {
            metadata.write_copies(env, COPIES_AT_ONCE);
        }
        if let Some(writing) = metadata.writing.take_if(|w| w.pending == 0) {
            metadata.durable_version.0 += 1;
            metadata.durable_state = DurableState {
                committed: metadata
                    .durable_state
                    .committed
                    .max(writing.durable_state.committed),
                ..writing.durable_state
            };
            self.log.set_floor_position(writing.floor_position);
            self.commit_to(writing.forked_at);
        }
        Ok(())
    }
}
