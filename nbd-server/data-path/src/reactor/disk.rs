//! Executes the core's disk operations on the ring and reports their results.
//!
//! Files are opened with O_DIRECT; [`backing_files`](super::backing_files) changes their size. A
//! short read or write is continued until it is complete. Operations beyond [`OPERATIONS_MAX`] wait
//! in a FIFO queue, which durable writes bypass.

mod active;
mod closer;
mod sparing;
mod undo;

use std::collections::VecDeque;
use std::io;
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::sync::Arc;

use nix::libc;
use nix::sys::eventfd::EventFd;
use replicator::io::{DiskError, DiskOp, PARTS_MAX, Parts, SideFile};
use replicator::memory::Buffer;
use replicator::types::{BLOCK_BYTES_U64, Ticket, Time, VolumeId};

use self::active::{Active, Counted, Next, Work, next_step, segments_after};
use self::closer::Closer;
use self::sparing::Sparing;
use super::backing_files::{BackingFiles, Moved, Movers, Wanted};
use super::file::{DirectFile, OpenedFile};
use super::pool::{Pool, PoolBuffer};
use super::record::{Event, Recorder};
use super::ring::{Completion, Ring, Segment, Segments, WriteAt};
use super::slab::Slab;
use super::tag::Tag;
use super::trouble::Watch;
use crate::channel::Usage;
use crate::channel::meters::{DiskFile, DiskKind, Meters};

/// The maximum number of disk operations in flight.
pub const OPERATIONS_MAX: usize = 256;

/// The slots reserved for durable writes; the core never has that many in flight. The journal and
/// the metadata can be on their own device, and must not wait for a slow or hung store.
const DURABLE_SLOTS: usize = 8;

/// The delay before an operation is retried after the kernel ran out of memory or queue space.
const PAUSE_NANOS: u64 = 10_000_000;

/// The size of the buffer of zeroes, for file systems that cannot zero a range themselves.
const ZERO_BLOCKS: u32 = 256;

const _: () = assert!(PARTS_MAX <= super::ring::SEGMENTS_MAX);

/// The ticket and the result of a finished disk operation.
pub type DiskDone = (Ticket, Result<(), DiskError>);

/// The open files and devices of a node.
#[derive(Debug)]
pub struct Files {
    /// The metadata file.
    pub meta: DirectFile,
    /// The journal. A witness has no journal, stores, checksum file or stage.
    pub journal: Option<DirectFile>,
    /// The stores, indexed by volume id.
    pub stores: Vec<Option<DirectFile>>,
    /// The checksum file.
    pub sums: Option<DirectFile>,
    /// The stage, which holds the data of a resync until it is complete.
    pub stage: Option<DirectFile>,
}

impl Files {
    fn side(&self, file: SideFile) -> Option<&DirectFile> {
        match file {
            SideFile::Sums => self.sums.as_ref(),
            SideFile::Stage => self.stage.as_ref(),
        }
    }

    /// Duplicates the descriptors of all files that can be resized.
    fn duplicates(&self) -> io::Result<Vec<OpenedFile>> {
        let stores = self.stores.iter().flatten();
        let files = stores.chain(&self.sums).chain(&self.stage);
        files.map(DirectFile::duplicate).collect()
    }
}

/// The files of a node, and the operations that are queued or in flight on them.
#[derive(Debug)]
pub struct Disks {
    files: Files,
    undo: Option<DirectFile>,
    active: Slab<Active>,
    waiting: VecDeque<Active>,
    /// The results of operations that finished without a ring completion.
    ended: VecDeque<DiskDone>,
    zeroes: PoolBuffer,
    sparing: Sparing,
    recorder: Recorder,
    meters: Arc<Meters>,
    watch: Watch,
    /// How long transient errors are retried before the operation fails.
    timeout_nanos: u64,
    /// Whether a lack of space counts as a transient error.
    waits_for_room: bool,
    /// The time of the earliest pending retry.
    again_at: Option<Time>,
    /// The paths of the files, which a resize needs.
    places: Option<BackingFiles>,
    movers: Movers,
    closer: Closer,
}

impl Disks {
    /// Takes ownership of the open files. An operation counts as hung after `timeout_nanos`.
    /// Returns `None` if `pool` has no room for the buffers that zeroing needs.
    pub fn new(files: Files, pool: &Pool, timeout_nanos: u64) -> Option<Self> {
        let mut zeroes = pool.alloc_connection(ZERO_BLOCKS)?;
        zeroes.bytes_mut().fill(0);
        Some(Self {
            files,
            undo: None,
            active: Slab::new(OPERATIONS_MAX),
            waiting: VecDeque::with_capacity(4 * OPERATIONS_MAX),
            ended: VecDeque::with_capacity(OPERATIONS_MAX),
            zeroes,
            sparing: Sparing::new(pool)?,
            recorder: Recorder::default(),
            meters: Arc::default(),
            watch: Watch::new(timeout_nanos),
            waits_for_room: false,
            timeout_nanos,
            again_at: None,
            places: None,
            movers: Movers::new(None),
            closer: Closer::default(),
        })
    }

    /// Enables resizing of the files at `places`. `bell` is signalled when a resize finishes.
    #[must_use]
    pub fn at(mut self, places: BackingFiles, bell: Arc<EventFd>) -> Self {
        self.places = Some(places);
        self.movers = Movers::new(Some(bell));
        self
    }

    /// Sets the meters that count the disk operations.
    #[must_use]
    pub fn metered(mut self, meters: Arc<Meters>) -> Self {
        self.meters = meters;
        self
    }

    /// Returns the number of operations in flight, and the limit.
    pub fn usage(&self) -> Usage {
        Usage {
            used: u32::try_from(self.active.taken_places()).unwrap_or(u32::MAX),
            limit: OPERATIONS_MAX as u32,
        }
    }

    /// Returns the number of operations that wait for a free slot.
    pub fn waiting(&self) -> usize {
        self.waiting.len() + self.sparing.waiting.len()
    }

    /// Records all later writes and flushes with `recorder`, starting with the list of files.
    #[must_use]
    pub fn recorded(mut self, recorder: Recorder) -> Self {
        let number = |file: &DirectFile| file.fd.as_raw_fd();
        let files = &self.files;
        let stores: Vec<_> = files.stores.iter().flatten().map(number).collect();
        recorder.note(|| Event::Files {
            meta: number(&files.meta),
            journal: files.journal.as_ref().map_or(-1, number),
            sums: files.sums.as_ref().map_or(-1, number),
            stage: files.stage.as_ref().map_or(-1, number),
            stores: &stores,
        });
        self.recorder = recorder;
        self
    }

    /// Starts an operation, or queues it if no slot is free.
    pub fn start(
        &mut self,
        ring: &mut Ring<Tag>,
        now: Time,
        ticket: Ticket,
        op: DiskOp<PoolBuffer>,
    ) {
        let op = match op {
            DiskOp::MakeRoom { own, volumes } => {
                return self.start_resize(ticket, Wanted::Room { own, volumes });
            }
            DiskOp::Fit { volumes } => return self.start_resize(ticket, Wanted::Fit { volumes }),
            other => other,
        };
        let counted = match &op {
            DiskOp::JournalWrite { .. } => (DiskFile::Journal, DiskKind::Write),
            DiskOp::JournalRead { .. } => (DiskFile::Journal, DiskKind::Read),
            DiskOp::MetaWrite { .. } => (DiskFile::Meta, DiskKind::Write),
            DiskOp::StoreRead { volume, .. } => (store_of(*volume), DiskKind::Read),
            DiskOp::StoreWrite { volume, .. } => (store_of(*volume), DiskKind::Write),
            DiskOp::StoreZero { volume, .. } => (store_of(*volume), DiskKind::Zero),
            DiskOp::StoreFlush { volume } => (store_of(*volume), DiskKind::Flush),
            DiskOp::SideRead { file, .. } => (DiskFile::Side(*file), DiskKind::Read),
            DiskOp::SideWrite { file, .. } => (DiskFile::Side(*file), DiskKind::Write),
            DiskOp::SideFlush { file } => (DiskFile::Side(*file), DiskKind::Flush),
            DiskOp::SideDiscard { file, .. } => (DiskFile::Side(*file), DiskKind::Zero),
            DiskOp::MakeRoom { .. } | DiskOp::Fit { .. } => {
                unreachable!("resizes were handled above")
            }
        };
        let files = &self.files;
        let store = |volume: VolumeId| files.stores.get(usize::from(volume.0))?.as_ref();
        let bytes = |buffer: &PoolBuffer| u64::from(buffer.blocks()) * BLOCK_BYTES_U64;
        let read = |buffer: PoolBuffer| (bytes(&buffer), Work::Read(buffer));
        let write = |parts: Parts<PoolBuffer>, durable| {
            let length = parts.iter().map(bytes).sum();
            (length, Work::Write { parts, durable })
        };
        let (file, offset, (length, work)) = match op {
            DiskOp::JournalWrite { offset, parts } => {
                (files.journal.as_ref(), offset, write(parts, true))
            }
            DiskOp::JournalRead { offset, buffer } => {
                (files.journal.as_ref(), offset, read(buffer))
            }
            DiskOp::MetaWrite { offset, parts } => (Some(&files.meta), offset, write(parts, true)),
            DiskOp::StoreRead {
                volume,
                offset,
                buffer,
            } => (store(volume), offset, read(buffer)),
            DiskOp::StoreWrite {
                volume,
                offset,
                parts,
            } => (store(volume), offset, write(parts, false)),
            DiskOp::StoreZero {
                volume,
                offset,
                length,
                may_deallocate,
            } => {
                let work = match store(volume).filter(|_| may_deallocate) {
                    Some(store) if store.properties.skips_zeroes => Work::AwaitBuffer,
                    Some(store) if store.can_deallocate() => Work::Deallocate,
                    _ => Work::ZeroRange,
                };
                (store(volume), offset, (length, work))
            }
            DiskOp::StoreFlush { volume } => (store(volume), 0, (0, Work::Flush)),
            DiskOp::SideRead {
                file,
                offset,
                buffer,
            } => (files.side(file), offset, read(buffer)),
            DiskOp::SideWrite {
                file,
                offset,
                parts,
            } => (files.side(file), offset, write(parts, false)),
            DiskOp::SideFlush { file } => (files.side(file), 0, (0, Work::Flush)),
            DiskOp::SideDiscard {
                file,
                offset,
                length,
            } => {
                let work = match file {
                    SideFile::Stage => Work::Deallocate,
                    // Keep the space allocated: it was reserved so that checksum writes cannot
                    // fail.
                    SideFile::Sums => Work::ZeroRange,
                };
                (files.side(file), offset, (length, work))
            }
            DiskOp::MakeRoom { .. } | DiskOp::Fit { .. } => {
                unreachable!("resizes were handled above")
            }
        };
        let (range, (file, kind)) = ((file.cloned(), offset, length), counted);
        self.enqueue(ring, now, ticket, range, work, Some(Counted { file, kind }));
    }

    fn enqueue(
        &mut self,
        ring: &mut Ring<Tag>,
        now: Time,
        ticket: Ticket,
        (file, offset, length): (Option<DirectFile>, u64, u64),
        work: Work,
        counted: Option<Counted>,
    ) {
        let Some(file) = file.filter(|file| file.contains(offset, length)) else {
            self.ended.push_back((ticket, Err(DiskError::Short)));
            return;
        };
        let active = Active {
            ticket,
            began: now,
            progressed_at: now,
            file,
            offset,
            length,
            done: 0,
            retries: 0,
            failing_since: None,
            again_at: None,
            work,
            counted,
        };
        if matches!(active.work, Work::AwaitBuffer) {
            self.sparing.waiting.push_back(active);
            self.start_sparing(ring, now);
        } else if active.is_durable() && !self.active.is_full() {
            self.begin(ring, active);
        } else {
            self.waiting.push_back(active);
            self.start_next(ring);
        }
    }

    /// Starts the oldest queued operation if an unreserved slot is free.
    fn start_next(&mut self, ring: &mut Ring<Tag>) {
        if self.active.free_places() > DURABLE_SLOTS
            && let Some(next) = self.waiting.pop_front()
        {
            self.begin(ring, next);
        }
    }

    fn begin(&mut self, ring: &mut Ring<Tag>, active: Active) {
        let key = self
            .active
            .insert(active)
            .expect("the caller has checked for a free slot");
        self.submit(ring, key);
    }

    fn submit(&mut self, ring: &mut Ring<Tag>, key: u32) {
        let Some(active) = self.active.get(key) else {
            return;
        };
        let tag = Tag::Disk(key);
        let (file, target) = (active.file.fd.as_raw_fd(), active.file.target());
        let offset = active.offset + active.done;
        let left = active.length - active.done;
        let recorder = &self.recorder;
        let mut write = |durable: bool, segments: &Segments| {
            recorder.note(|| Event::Write {
                key,
                file,
                offset,
                durable,
                segments,
            });
            ring.write(tag, target, WriteAt { offset, durable }, segments);
        };
        let zero = |mode, length| Event::Zero {
            key,
            file,
            mode,
            offset,
            length,
        };
        match &active.work {
            Work::Read(buffer) => {
                let into = (buffer.clone(), active.done as usize, left as usize);
                ring.read(tag, target, offset, into);
            }
            Work::AwaitBuffer => unreachable!("`start_sparing` replaces this work"),
            Work::FindData(buffer) => {
                let into = (buffer.clone(), 0, active.piece() as usize);
                ring.read(tag, target, offset, into);
            }
            Work::Write { parts, durable } => {
                // Where RWF_DSYNC is unreliable, a separate flush follows the write instead.
                let durable = *durable && active.file.syncs_writes();
                write(durable, &segments_after(parts, active.done as usize));
            }
            Work::Deallocate => {
                let mode = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
                let length = active.piece();
                recorder.note(|| zero(mode, length));
                ring.fallocate(tag, target, mode, (offset, length));
            }
            Work::ZeroRange => {
                let mode = libc::FALLOC_FL_ZERO_RANGE | libc::FALLOC_FL_KEEP_SIZE;
                let length = active.piece();
                recorder.note(|| zero(mode, length));
                ring.fallocate(tag, target, mode, (offset, length));
            }
            Work::WriteZeroes | Work::ClearData { .. } => {
                let (mut segments, mut left) = (Segments::new(), active.piece());
                while left > 0 && segments.len() < PARTS_MAX {
                    let length = left.min(self.zeroes.bytes().len() as u64);
                    segments.push(Segment {
                        buffer: self.zeroes.clone(),
                        start: 0,
                        length: length as usize,
                    });
                    left -= length;
                }
                write(false, &segments);
            }
            Work::Flush => {
                recorder.note(|| Event::Flush { key, file });
                ring.data_sync(tag, target);
            }
        }
    }

    /// Handles a ring completion. Returns the result if the operation has finished, and `None` if
    /// it is continued or retried.
    pub fn completed(
        &mut self,
        ring: &mut Ring<Tag>,
        now: Time,
        key: u32,
        completion: Completion<Tag>,
    ) -> Option<DiskDone> {
        let active = self.active.get_mut(key)?;
        if !matches!(active.work, Work::Read(_) | Work::FindData(_)) {
            let result = completion.result;
            self.recorder.note(|| Event::Ended { key, result });
        }
        let done = active.done;
        let next = match completion.result {
            Err(errno) if self.waits_for_room && active.may_wait_for_room(errno) => {
                Next::RetryLater(errno)
            }
            result => next_step(active, result),
        };
        let result = match next {
            Next::Continue => {
                if active.done > done {
                    active.progressed_at = now;
                }
                self.submit(ring, key);
                return None;
            }
            Next::RetryLater(errno) => {
                let since = *active.failing_since.get_or_insert(now);
                if now.since(since) < self.timeout_nanos {
                    let at = now.after(PAUSE_NANOS);
                    active.again_at = Some(at);
                    self.again_at = Some(self.again_at.map_or(at, |other| other.min(at)));
                    self.watch.passing(now, &active.operation(), errno);
                    return None;
                }
                Err(DiskError::Os(errno as i32))
            }
            Next::Ended(result) => result,
        };
        match result {
            Ok(()) => self.watch.succeeded(&active.operation()),
            Err(error) if active.is_handled_by_core(error) => {}
            Err(error) => self.watch.failed(now, &active.operation(), error),
        }
        // Drop the buffer handles first: the core expects to be their only owner on completion.
        let Active {
            ticket,
            length,
            counted,
            began,
            work,
            ..
        } = self.active.remove(key)?;
        if let Work::FindData(buffer) | Work::ClearData { buffer, .. } = work {
            self.sparing.buffers.push(buffer);
            self.start_sparing(ring, now);
        }
        if let Some(Counted { file, kind }) = counted {
            let work = self.meters.disk(file, kind);
            work.duration.observe(now.since(began));
            match result {
                Ok(()) => work.bytes.add(length),
                Err(_) => work.failed.add(1),
            }
        }
        self.start_next(ring);
        Some((ticket, result))
    }

    /// Returns the time at which [`Disks::begin_again`] must be called next.
    pub fn again_at(&self) -> Option<Time> {
        self.again_at
    }

    /// Resubmits the operations whose retry delay after a transient error has expired.
    pub fn begin_again(&mut self, ring: &mut Ring<Tag>, now: Time) {
        if self.again_at.is_none_or(|at| at > now) {
            return;
        }
        let is_due = |active: &Active| active.again_at.is_some_and(|at| at <= now);
        while let Some(key) = self.active.find(is_due) {
            if let Some(active) = self.active.get_mut(key) {
                active.again_at = None;
            }
            self.submit(ring, key);
        }
        let others = self.active.iter().filter_map(|(_, active)| active.again_at);
        self.again_at = others.min();
    }

    /// Checks for hung operations. Call this in every turn; it limits its own frequency.
    pub fn look(&mut self, now: Time) {
        self.closer.poll();
        if self.watch.is_due(now) {
            let oldest = self.active.iter().map(|(_, active)| active);
            let oldest = oldest.filter(|active| active.counted.is_some());
            let oldest = oldest.min_by_key(|active| active.progressed_at);
            self.watch.look(now, oldest.map(Active::operation));
        }
    }

    /// Starts a change of the backing files on a helper thread.
    fn start_resize(&mut self, ticket: Ticket, wanted: Wanted) {
        let error = match (&self.places, self.files.duplicates()) {
            (Some(places), Ok(open)) => {
                return self.movers.begin(ticket, wanted, places.clone(), open);
            }
            (Some(_), Err(error)) => error.raw_os_error().map_or(DiskError::Short, DiskError::Os),
            (None, _) => DiskError::Short,
        };
        self.ended.push_back((ticket, Err(error)));
    }

    /// Switches to the files of a finished resize, and queues its result for [`Disks::pop_ended`].
    ///
    /// Returns `None` if no resize has finished, `Some(None)` if one has failed, and otherwise the
    /// new store paths.
    pub fn moved(&mut self) -> Option<Option<Vec<Option<PathBuf>>>> {
        let Moved {
            ticket,
            places,
            result,
        } = self.movers.ended()?;
        let stores = result.is_ok().then(|| places.paths());
        self.places = Some(places);
        let result = result.map(|opened| {
            let sides = [self.files.sums.take(), self.files.stage.take()];
            self.closer
                .close(self.files.stores.drain(..).chain(sides).flatten());
            let file = |file: Option<OpenedFile>| file.map(DirectFile::from);
            self.files.stores = opened.stores.into_iter().map(file).collect();
            (self.files.sums, self.files.stage) = (file(opened.sums), file(opened.stage));
        });
        self.ended.push_back((ticket, result));
        Some(stores)
    }

    /// Returns the tracker of failed and hung operations.
    pub fn watch(&self) -> &Watch {
        &self.watch
    }

    /// Sets whether a store that lacks space is retried until the timeout.
    pub(super) fn set_waits_for_room(&mut self, waits: bool) {
        self.waits_for_room = waits;
    }

    /// Changes the time after which an operation counts as hung, including those in flight.
    pub fn set_timeout(&mut self, timeout_nanos: u64) {
        self.timeout_nanos = timeout_nanos;
        self.watch.set_timeout(timeout_nanos);
    }

    /// Returns the next result that did not come from the ring: a finished resize, or an operation
    /// on a missing file or beyond the end of a file.
    pub fn pop_ended(&mut self) -> Option<DiskDone> {
        self.ended.pop_front()
    }

    /// Returns whether [`Disks::pop_ended`] has a result.
    pub fn has_ended(&self) -> bool {
        !self.ended.is_empty()
    }
}

fn store_of(volume: VolumeId) -> DiskFile {
    DiskFile::Store(usize::from(volume.0))
}

#[cfg(test)]
mod tests;
