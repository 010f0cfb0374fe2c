//! The disk operations that one node has in flight, and the faults that are planned for them.

use std::collections::BTreeMap;
use std::ops::Range;

use replicator::io::*;
use replicator::memory::Buffer;
use replicator::meta::volumes::Volumes;
use replicator::types::*;
use replicator::undo::driver::UndoOp;

use super::block::{Block, Shared};
use super::clock::SECOND;
use super::device::Device;
use super::disk::{Disk, ENOSPC, Fate, block_at};
use super::disks::Disks;
use super::memory::SimBuffer;
use crate::rng::Rng;

/// The driver reports its disks as hanging once an operation has taken this long.
const HANG_NS: u64 = 2 * SECOND;

// The kinds of disks. They index the fault tables of a `DiskQueue`.
pub(crate) const JOURNAL: usize = 0;
pub(crate) const STORE: usize = 1;
pub(crate) const META: usize = 2;
pub(crate) const SUMS: usize = 3;
pub(crate) const STAGE: usize = 4;
/// The last kind. The undo file has faults of its own.
pub(crate) const UNDO: usize = 5;
pub(crate) const KINDS: usize = 6;

/// The disk that an operation goes to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Target {
    Meta,
    Journal,
    Store(usize),
    Sums,
    Stage,
    Undo,
}

impl Target {
    fn kind(self) -> usize {
        match self {
            Self::Journal => JOURNAL,
            Self::Store(_) => STORE,
            Self::Meta => META,
            Self::Sums => SUMS,
            Self::Stage => STAGE,
            Self::Undo => UNDO,
        }
    }

    fn store(volume: VolumeId) -> Self {
        Self::Store(usize::from(volume.0))
    }

    fn disk(self, disks: &mut Disks) -> &mut Disk {
        match self {
            Self::Meta => &mut disks.meta,
            Self::Journal => &mut disks.journal,
            Self::Store(volume) => &mut disks.stores[volume],
            Self::Sums => &mut disks.sums,
            Self::Stage => &mut disks.stage,
            Self::Undo => &mut disks.undo.disk,
        }
    }
}

impl From<SideFile> for Target {
    fn from(file: SideFile) -> Self {
        match file {
            SideFile::Sums => Self::Sums,
            SideFile::Stage => Self::Stage,
        }
    }
}

/// The request into which the kernel has merged a read.
#[derive(Clone, PartialEq, Eq)]
struct Merged {
    /// The ticket of its newest read.
    newest: Ticket,
    blocks: Range<u64>,
}

enum Operation {
    Write {
        block: u64,
        data: Vec<Block>,
        /// The core's buffers, which stay allocated until the write completes.
        buffers: Vec<SimBuffer>,
        fate: Fate,
    },
    Read {
        block: u64,
        buffer: SimBuffer,
        /// The result, if the disk was read when the operation started.
        early: Option<Result<Vec<Shared>, DiskError>>,
        merged: Merged,
    },
    Flush {
        /// The flush covers the writes that had completed at this value of the disk's clock.
        mark: u64,
    },
    /// Extends the files from the node's `own` volumes to `volumes`.
    MakeRoom {
        own: Box<Volumes>,
        volumes: Box<Volumes>,
    },
    /// Truncates the files to these volumes.
    Fit(Box<Volumes>),
}

impl Operation {
    fn write(offset: u64, parts: Parts<SimBuffer>) -> Self {
        let mut data = Vec::new();
        for part in &parts {
            data.extend(part.share().blocks());
        }
        Self::Write {
            block: block_at(offset),
            data,
            buffers: parts.into_iter().collect(),
            fate: Fate::Done,
        }
    }

    fn zero(offset: u64, length: u64) -> Self {
        let count = usize::try_from(block_at(length)).expect("at most 64 MiB");
        Self::Write {
            block: block_at(offset),
            data: vec![Block::zero(); count],
            buffers: Vec::new(),
            fate: Fate::Done,
        }
    }
}

/// Reads blocks. The core looks at each batch of a journal separately, and a batch is contiguous
/// already, so only reads from other disks are joined into one piece.
fn read(
    disks: &mut Disks,
    target: Target,
    block: u64,
    buffer: &SimBuffer,
) -> Result<Vec<Shared>, DiskError> {
    let pieces = target
        .disk(disks)
        .read_shared(block, u64::from(buffer.blocks()))?;
    Ok(match target {
        Target::Journal => pieces,
        _ => vec![Shared::joined(&pieces)],
    })
}

/// A disk operation in flight.
pub(crate) struct Flight {
    ticket: Ticket,
    target: Target,
    operation: Operation,
    began: u64,
    /// The batches that this write makes durable, by their first records.
    pub(crate) batches: Vec<u64>,
}

impl Flight {
    /// Prepares an operation that the core has requested at time `now`.
    pub(crate) fn new(
        ticket: Ticket,
        op: DiskOp<SimBuffer>,
        disks: &mut Disks,
        now: u64,
        rng: &mut Rng,
    ) -> Self {
        let mut start_read = |disks: &mut Disks, target, offset, buffer: SimBuffer| {
            let block = block_at(offset);
            let early = rng.chance(50).then(|| read(disks, target, block, &buffer));
            (
                target,
                Operation::Read {
                    merged: Merged {
                        newest: ticket,
                        blocks: block..block + u64::from(buffer.blocks()),
                    },
                    block,
                    buffer,
                    early,
                },
            )
        };
        let start_flush = |disks: &mut Disks, target: Target| {
            let mark = target.disk(disks).flush_mark();
            (target, Operation::Flush { mark })
        };
        let (target, operation) = match op {
            DiskOp::JournalWrite { offset, parts } => {
                (Target::Journal, Operation::write(offset, parts))
            }
            DiskOp::JournalRead { offset, buffer } => {
                start_read(disks, Target::Journal, offset, buffer)
            }
            DiskOp::MetaWrite { offset, parts } => (Target::Meta, Operation::write(offset, parts)),
            DiskOp::StoreWrite {
                volume,
                offset,
                parts,
            } => (Target::store(volume), Operation::write(offset, parts)),
            DiskOp::StoreZero {
                volume,
                offset,
                length,
                ..
            } => (Target::store(volume), Operation::zero(offset, length)),
            DiskOp::StoreRead {
                volume,
                offset,
                buffer,
            } => start_read(disks, Target::store(volume), offset, buffer),
            DiskOp::StoreFlush { volume } => start_flush(disks, Target::store(volume)),
            DiskOp::MakeRoom { own, volumes } => {
                (Target::Store(0), Operation::MakeRoom { own, volumes })
            }
            DiskOp::Fit { volumes } => (Target::Store(0), Operation::Fit(volumes)),
            DiskOp::SideRead {
                file,
                offset,
                buffer,
            } => start_read(disks, file.into(), offset, buffer),
            DiskOp::SideWrite {
                file,
                offset,
                parts,
            } => (file.into(), Operation::write(offset, parts)),
            DiskOp::SideFlush { file } => start_flush(disks, file.into()),
            DiskOp::SideDiscard {
                file,
                offset,
                length,
            } => (file.into(), Operation::zero(offset, length)),
        };
        Self {
            ticket,
            target,
            operation,
            began: now,
            batches: Vec::new(),
        }
    }

    /// Prepares an operation on the undo file.
    pub(crate) fn on_undo(ticket: Ticket, op: UndoOp<SimBuffer>, disks: &Disks, now: u64) -> Self {
        let operation = match op {
            UndoOp::Write { offset, buffer } => {
                Operation::write(offset, Parts::from_iter([buffer]))
            }
            UndoOp::Erase { offset, length } => Operation::zero(offset, length),
            UndoOp::Flush => Operation::Flush {
                mark: disks.undo.disk.flush_mark(),
            },
        };
        Self {
            ticket,
            target: Target::Undo,
            operation,
            began: now,
            batches: Vec::new(),
        }
    }

    /// Returns the kind of disk that the operation goes to.
    pub(crate) fn kind(&self) -> usize {
        self.target.kind()
    }

    pub(crate) fn writes_to(&self, kind: usize) -> bool {
        self.kind() == kind && matches!(self.operation, Operation::Write { .. })
    }

    pub(crate) fn flushes(&self, kind: usize) -> bool {
        self.kind() == kind && matches!(self.operation, Operation::Flush { .. })
    }

    pub(crate) fn reads_from(&self, kind: usize) -> bool {
        self.kind() == kind && matches!(self.operation, Operation::Read { .. })
    }

    pub(crate) fn is_on_meta(&self) -> bool {
        self.target == Target::Meta
    }

    /// Returns the volume, the first block and the data, if this is a write to a store.
    pub(crate) fn store_write(&self) -> Option<(usize, u64, &[Block])> {
        match (self.target, &self.operation) {
            (Target::Store(volume), Operation::Write { block, data, .. }) => {
                Some((volume, *block, data))
            }
            _ => None,
        }
    }

    /// Returns the superblock that this operation writes, if any.
    #[cfg(test)]
    pub(crate) fn superblock(&self) -> Option<replicator::meta::superblock::Superblock> {
        use replicator::meta::superblock::{COPIES, Superblock, copy_offset};
        let Operation::Write { block, data, .. } = &self.operation else {
            return None;
        };
        let copy = (0..COPIES).find(|&c| copy_offset(c) == block * BLOCK_BYTES_U64);
        let copy = copy.filter(|_| self.is_on_meta())?;
        Superblock::decode(copy, data.first()?).ok().flatten()
    }

    /// Returns a number that identifies the operation in the hash of a run.
    pub(crate) fn fingerprint(&self) -> u64 {
        match &self.operation {
            Operation::Write { block, data, .. } => block << 20 | (data.len() as u64) << 2,
            Operation::Read { block, .. } => block << 20 | 1,
            Operation::Flush { mark } => mark << 20 | 2,
            Operation::MakeRoom { volumes, .. } | Operation::Fit(volumes) => {
                u64::from(volumes.digest()) << 20 | 3
            }
        }
    }
}

/// A disk operation that has ended.
pub(crate) struct Completion {
    pub(crate) ticket: Ticket,
    /// The kind of disk.
    pub(crate) kind: usize,
    pub(crate) result: Result<(), DiskError>,
    pub(crate) is_read: bool,
    pub(crate) is_flush: bool,
    /// The batches that are now completely durable, by their first records.
    pub(crate) durable: Vec<u64>,
}

/// The operations in flight on one node's disks. The arrays are indexed by the kind of disk.
pub(crate) struct DiskQueue {
    pub(crate) flights: BTreeMap<u64, Flight>,
    /// The factor by which each kind of disk is slower than normal.
    pub(crate) slow: [u64; KINDS],
    /// The device of all files.
    pub(crate) device: Device,
    /// If set, the stores are on this device instead.
    pub(crate) store_device: Option<Device>,
    /// The fault that the next write suffers.
    pub(crate) next_fate: [Option<Fate>; KINDS],
    /// The error with which the next flush fails.
    pub(crate) next_flush: [Option<DiskError>; KINDS],
    /// The time before which no operation completes.
    pub(crate) hung_until: [u64; KINDS],
    /// Whether the next write of data to the stage fails for lack of space.
    pub(crate) stage_full: bool,
    /// Whether the next attempt to extend or create a store fails for lack of space.
    pub(crate) no_room: bool,
    /// The kind of disk whose next flush during a merge fails for lack of space. This fault waits
    /// for a merge across restarts and recoveries, because merges are rare and short.
    pub(crate) merge_flush_failure: Option<usize>,
}

impl DiskQueue {
    pub(crate) fn new() -> Self {
        Self {
            flights: BTreeMap::new(),
            slow: [1; KINDS],
            device: Device::default(),
            store_device: None,
            next_fate: [None; KINDS],
            next_flush: [None; KINDS],
            hung_until: [0; KINDS],
            stage_full: false,
            no_room: false,
            merge_flush_failure: None,
        }
    }

    /// Cancels the faults that are planned for the next writes and flushes.
    pub(crate) fn cancel_planned_faults(&mut self) {
        self.next_fate = [None; KINDS];
        self.next_flush = [None; KINDS];
    }

    /// Makes all disks fast and reliable again.
    pub(crate) fn recover(&mut self) {
        self.cancel_planned_faults();
        self.slow = [1; KINDS];
        self.hung_until = [0; KINDS];
    }

    /// Returns whether an operation is so late that the driver reports hanging disks.
    pub(crate) fn is_hanging(&self, now: u64) -> bool {
        let mut flights = self.flights.values();
        flights.any(|f| now.saturating_sub(f.began) >= HANG_NS && f.kind() != UNDO)
    }

    /// Returns when the oldest operation in flight on a kind of disk began.
    pub(crate) fn oldest_start(&self, kind: usize) -> Option<u64> {
        self.flights
            .values()
            .find(|f| f.kind() == kind)
            .map(|f| f.began)
    }

    /// Starts an operation. Returns its duration, and the fault from `next_fate` that it suffers.
    pub(crate) fn start(
        &mut self,
        id: u64,
        mut flight: Flight,
        disks: &mut Disks,
        mean_ns: u64,
        rng: &mut Rng,
    ) -> (u64, Option<Fate>) {
        let visible_early = rng.chance(50);
        let kind = flight.kind();
        let mut planned = None;
        if let Operation::Write {
            block, data, fate, ..
        } = &mut flight.operation
        {
            flight.target.disk(disks).begin(*block, data, visible_early);
            // A discard needs no space.
            if kind == STAGE && self.stage_full && !data.iter().all(Block::is_zero) {
                self.stage_full = false;
                *fate = Fate::Fails(DiskError::Os(ENOSPC));
            }
            planned = self.next_fate[kind].take();
            *fate = planned.unwrap_or(*fate);
        }
        let device_ns = self.start_on_device(&flight);
        self.merge_with_adjacent_reads(&mut flight);
        self.flights.insert(id, flight);
        let mean = mean_ns * self.slow[kind];
        let duration = if rng.chance(2) {
            mean * 10
        } else {
            rng.between(mean / 4, mean * 2)
        };
        (device_ns + duration, planned)
    }

    /// Merges a new read with the adjacent reads in flight, as the kernel may do. One unreadable
    /// block then fails all of them.
    fn merge_with_adjacent_reads(&mut self, flight: &mut Flight) {
        let Operation::Read { merged: all, .. } = &mut flight.operation else {
            return;
        };
        let (own, mut joined) = (all.blocks.clone(), Vec::new());
        for other in self.flights.values().filter(|f| f.target == flight.target) {
            if let Operation::Read {
                block,
                buffer,
                merged,
                ..
            } = &other.operation
                && (*block == own.end || block + u64::from(buffer.blocks()) == own.start)
            {
                let (a, b) = (&all.blocks, &merged.blocks);
                all.blocks = a.start.min(b.start)..a.end.max(b.end);
                joined.push(merged.clone());
            }
        }
        for other in self.flights.values_mut() {
            if let Operation::Read { merged, .. } = &mut other.operation
                && joined.contains(merged)
            {
                *merged = all.clone();
            }
        }
    }

    /// Returns the time that the operation's device adds to it.
    fn start_on_device(&mut self, flight: &Flight) -> u64 {
        let blocks = match &flight.operation {
            Operation::Write { buffers, .. } => buffers.iter().map(Buffer::blocks).sum(),
            Operation::Read { buffer, .. } => buffer.blocks(),
            _ => 0,
        };
        let own = self
            .store_device
            .as_mut()
            .filter(|_| flight.kind() == STORE);
        let is_durable = flight.writes_to(JOURNAL)
            || flight.writes_to(META)
            || matches!(flight.operation, Operation::Flush { .. });
        own.unwrap_or(&mut self.device)
            .start(blocks, is_durable, flight.began)
    }

    /// Returns the time at which an operation can complete, if its disk hangs at `now`.
    pub(crate) fn hangs_until(&self, id: u64, now: u64) -> Option<u64> {
        let until = self.hung_until[self.flights.get(&id)?.kind()];
        (until > now).then_some(until)
    }

    /// Makes operation `id`, which completes during a merge, fail if it is the flush that
    /// `merge_flush_failure` waits for.
    pub(super) fn arm_merge_flush_failure(&mut self, id: u64) {
        let is_due = |kind: &mut usize| self.flights.get(&id).is_some_and(|f| f.flushes(*kind));
        if let Some(kind) = self.merge_flush_failure.take_if(is_due) {
            self.next_flush[kind] = Some(DiskError::Os(ENOSPC));
        }
    }

    /// Completes an operation, if it is still in flight.
    pub(crate) fn complete(
        &mut self,
        id: u64,
        disks: &mut Disks,
        rng: &mut Rng,
    ) -> Option<Completion> {
        let flight = self.flights.remove(&id)?;
        let (target, kind) = (flight.target, flight.kind());
        let (is_read, is_flush) = (flight.reads_from(kind), flight.flushes(kind));
        let result = match flight.operation {
            Operation::Write {
                block, data, fate, ..
            } => target.disk(disks).end(block, &data, fate, rng),
            Operation::Read {
                block,
                buffer,
                early,
                merged: Merged { blocks: merged, .. },
            } => {
                let (disk, end) = (target.disk(disks), block + u64::from(buffer.blocks()));
                let before = disk.readable(merged.start, block - merged.start);
                let others = before.and(disk.readable(end, merged.end - end));
                others
                    .and_then(|()| early.unwrap_or_else(|| read(disks, target, block, &buffer)))
                    .map(|pieces| buffer.fill(pieces))
            }
            Operation::Flush { mark } => self.flush(target, mark, disks, rng),
            // Equal tables give back the space of a change that did not happen.
            Operation::MakeRoom { own, volumes } if own == volumes => self.fit(&own, disks, rng),
            Operation::MakeRoom { own, volumes } => self.make_room(&own, &volumes, disks, rng),
            Operation::Fit(volumes) => self.fit(&volumes, disks, rng),
        };
        // A batch that wraps around the end of the ring is durable only if both writes succeed.
        let mut durable = flight.batches;
        if result.is_ok() {
            durable.retain(|first| !self.flights.values().any(|f| f.batches.contains(first)));
        } else {
            for other in self.flights.values_mut() {
                other.batches.retain(|first| !durable.contains(first));
            }
            durable.clear();
        }
        Some(Completion {
            ticket: flight.ticket,
            kind,
            result,
            is_read,
            is_flush,
            durable,
        })
    }

    fn flush(
        &mut self,
        target: Target,
        mark: u64,
        disks: &mut Disks,
        rng: &mut Rng,
    ) -> Result<(), DiskError> {
        let disk = target.disk(disks);
        if let Some(error) = self.next_flush[target.kind()].take() {
            disk.fail_flush(rng);
            return Err(error);
        }
        disk.complete_flush(mark);
        Ok(())
    }

    /// Extends the stores. The new space holds junk, as it may on a real device.
    fn make_room(
        &mut self,
        own: &Volumes,
        volumes: &Volumes,
        disks: &mut Disks,
        rng: &mut Rng,
    ) -> Result<(), DiskError> {
        if std::mem::take(&mut self.no_room) {
            return Err(DiskError::Os(ENOSPC));
        }
        disks.extend_files(own, volumes);
        for (id, _) in volumes.iter().filter(|(id, v)| own.may_have(*id, &v.name)) {
            let from = own.common_bytes(volumes, id) / BLOCK_BYTES_U64;
            scatter_junk(Target::store(id).disk(disks), from, volumes.blocks(id), rng);
        }
        Ok(())
    }

    /// Truncates the stores to these volumes, and creates the stores that are missing.
    fn fit(
        &mut self,
        volumes: &Volumes,
        disks: &mut Disks,
        rng: &mut Rng,
    ) -> Result<(), DiskError> {
        for id in disks.fit_files(volumes) {
            if std::mem::take(&mut self.no_room) {
                disks.discard_file(id);
                return Err(DiskError::Os(ENOSPC));
            }
            scatter_junk(Target::store(id).disk(disks), 0, volumes.blocks(id), rng);
        }
        Ok(())
    }

    /// Aborts all operations, as a crash does. Each write may be torn.
    pub(crate) fn abort_all(&mut self, disks: &mut Disks, rng: &mut Rng) {
        for flight in std::mem::take(&mut self.flights).into_values() {
            if let Operation::Write { block, data, .. } = flight.operation {
                flight.target.disk(disks).tear(block, &data, rng);
            }
        }
    }
}

/// Puts junk into a few unwritten blocks in `from..to`.
fn scatter_junk(store: &mut Disk, from: u64, to: u64, rng: &mut Rng) {
    for _ in 0..4 {
        if from < to {
            store.fill_with_junk(rng.between(from, to - 1));
        }
    }
}
