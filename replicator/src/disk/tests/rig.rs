//! A test rig: in-memory disks, and a driver that can simulate a power cut.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use crate::config::{AckPolicy, OnNoQuorum, ReplicaConfig, WithoutRoom};
use crate::disk::*;
use crate::env::{Env, For};
use crate::io::{DiskError, DiskOp, Output, Parts, SideFile};
use crate::journal::batch::{Draft, Kind, Place};
use crate::journal::testing::{HISTORY, UUID, superblock};
use crate::memory::{Buffer, Memory, Purpose};
use crate::meta::config::Name;
use crate::meta::label;
use crate::meta::superblock::{COPIES, copy_offset};
use crate::recover::{BlockRead, recover};
use crate::store::sums::{BlockSum, GROUP_BLOCKS, Table};

const VOLUME: VolumeId = VolumeId(0);

/// Returns the non-zero byte with which record `seq` fills `block`.
pub(crate) fn fill(seq: u64, block: u64) -> u8 {
    u8::try_from((seq * 37 + block * 11) % 251 + 1).unwrap()
}

/// A small deterministic random number generator (SplitMix64).
pub(crate) struct Rng(u64);

impl Rng {
    pub(crate) fn new(seed: u64) -> Self {
        Self(seed ^ 0x5eed)
    }

    pub(crate) fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        crate::checksum::mix(self.0) % end
    }
}

/// Memory that several handles share, and the number of disk reads into it.
#[derive(Debug)]
struct Arena {
    bytes: Vec<u8>,
    reads: u64,
}

/// A handle's private copy of its bytes. After a disk read, a newer copy is linked to it.
#[derive(Debug)]
struct Snapshot {
    bytes: Vec<u8>,
    reads: u64,
    newer: OnceCell<Box<Snapshot>>,
}

/// A buffer that a disk read can fill while several handles to it exist, without unsafe code.
#[derive(Debug)]
pub(crate) struct Bytes {
    arena: Rc<RefCell<Arena>>,
    first: usize,
    blocks: usize,
    snapshot: OnceCell<Box<Snapshot>>,
}

impl Bytes {
    pub(crate) fn new(bytes: Vec<u8>) -> Self {
        Self {
            first: 0,
            blocks: bytes.len() / BLOCK_BYTES,
            arena: Rc::new(RefCell::new(Arena { bytes, reads: 0 })),
            snapshot: OnceCell::new(),
        }
    }

    fn range(&self) -> std::ops::Range<usize> {
        self.first * BLOCK_BYTES..(self.first + self.blocks) * BLOCK_BYTES
    }

    /// Fills the buffer as a disk read does, so that all handles see the bytes.
    fn put(&self, bytes: &[u8]) {
        let mut arena = self.arena.borrow_mut();
        arena.bytes[self.range()].copy_from_slice(bytes);
        arena.reads += 1;
    }
}

impl Clone for Bytes {
    fn clone(&self) -> Self {
        self.slice(0, self.blocks as u32)
    }
}

impl Buffer for Bytes {
    fn bytes(&self) -> &[u8] {
        let (arena, mut cell) = (self.arena.borrow(), &self.snapshot);
        loop {
            let snapshot = cell.get_or_init(|| {
                Box::new(Snapshot {
                    bytes: arena.bytes[self.range()].to_vec(),
                    reads: arena.reads,
                    newer: OnceCell::new(),
                })
            });
            if snapshot.reads == arena.reads {
                return &snapshot.bytes[..self.blocks * BLOCK_BYTES];
            }
            cell = &snapshot.newer;
        }
    }

    fn bytes_mut(&mut self) -> &mut [u8] {
        let (bytes, reads) = (self.bytes().to_vec(), self.arena.borrow().reads);
        let newer = OnceCell::new();
        self.snapshot = OnceCell::from(Box::new(Snapshot {
            bytes,
            reads,
            newer,
        }));
        &mut self.snapshot.get_mut().unwrap().bytes
    }

    fn slice(&self, first: u32, blocks: u32) -> Self {
        if self.snapshot.get().is_some() {
            let current = self.bytes();
            self.arena.borrow_mut().bytes[self.range()].copy_from_slice(current);
        }
        Self {
            arena: Rc::clone(&self.arena),
            first: self.first + first as usize,
            blocks: blocks as usize,
            snapshot: OnceCell::new(),
        }
    }

    fn shrink(&mut self, blocks: u32) {
        self.blocks = blocks as usize;
    }
}

#[derive(Debug)]
pub(crate) struct Heap;

impl Memory for Heap {
    type Buffer = Bytes;

    fn alloc(&mut self, _: Purpose, blocks: u32) -> Option<Bytes> {
        Some(Bytes::new(vec![0xc5; blocks as usize * BLOCK_BYTES]))
    }

    fn free_blocks(&self, _: Purpose) -> u32 {
        1 << 20
    }

    fn total_blocks(&self, _: Purpose) -> u32 {
        1 << 20
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum File {
    Meta,
    Journal,
    Store,
    Side(bool),
}

fn side(file: SideFile) -> File {
    File::Side(file == SideFile::Stage)
}

/// The blocks of all files: the durable ones, and the numbered writes that a power cut may lose.
#[derive(Default)]
struct Files {
    durable: BTreeMap<(File, u64), Vec<u8>>,
    cached: Vec<(u64, File, u64, Vec<u8>)>,
    writes: u64,
}

impl Files {
    fn read(&self, file: File, block: u64) -> Vec<u8> {
        let cached = self.cached.iter().rev();
        let newest = cached.filter(|w| (w.1, w.2) == (file, block)).map(|w| &w.3);
        let durable = self.durable.get(&(file, block));
        newest
            .chain(durable)
            .next()
            .cloned()
            .unwrap_or_else(|| vec![0; BLOCK_BYTES])
    }

    fn write(&mut self, file: File, offset: u64, bytes: &[u8]) {
        for (block, bytes) in (offset / BLOCK_BYTES_U64..).zip(bytes.chunks(BLOCK_BYTES)) {
            self.writes += 1;
            self.cached.push((self.writes, file, block, bytes.to_vec()));
        }
    }

    /// Makes the writes to `file` durable, up to write number `until`.
    fn flush(&mut self, file: File, until: u64) {
        self.keep(|w| w.1 == file && w.0 <= until);
    }

    fn keep(&mut self, mut durable: impl FnMut(&(u64, File, u64, Vec<u8>)) -> bool) {
        for write in std::mem::take(&mut self.cached) {
            if durable(&write) {
                self.durable.insert((write.1, write.2), write.3);
            } else {
                self.cached.push(write);
            }
        }
    }
}

struct Reader<'a>(&'a Files, File);

impl BlockRead for Reader<'_> {
    fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<(), DiskError> {
        for (block, bytes) in (offset / BLOCK_BYTES_U64..).zip(buffer.chunks_mut(BLOCK_BYTES)) {
            bytes.copy_from_slice(&self.0.read(self.1, block));
        }
        Ok(())
    }
}

fn joined(parts: &Parts<Bytes>) -> Vec<u8> {
    parts.iter().flat_map(|p| p.bytes().to_vec()).collect()
}

/// A repair copy of a block, with its checksum and last-changed record.
pub(crate) struct Copy {
    bytes: Vec<u8>,
    sum: BlockSum,
    changed: Seq,
}

pub(crate) struct Rig {
    pub(crate) disk: Disk<Heap>,
    pub(crate) env: Env<Heap>,
    files: Files,
    /// The pending operations, each with the number of the newest write at its start.
    in_flight: Vec<(u64, Ticket, DiskOp<Bytes>)>,
    rng: Rng,
    /// The blocks that each record writes, with their fill bytes.
    records: BTreeMap<Seq, Vec<(u64, u8)>>,
    /// Whether operations that change the store never complete.
    pub(crate) hangs: bool,
    /// Whether store writes fail for lack of space.
    pub(crate) is_full: bool,
    /// The number of checksum flushes that succeed before one fails and discards the writes.
    pub(crate) sums_flushes_before_failure: Option<u32>,
    pub(crate) logged: Vec<String>,
    /// The outputs that are neither disk operations nor log lines.
    pub(crate) outputs: Vec<Output<Bytes>>,
    /// Completions that belong to a mechanism of the replica.
    pub(crate) completions: Vec<(For, Result<(), DiskError>)>,
    /// Whether the owner of the stage completes its writes. Otherwise the rig does.
    pub(crate) has_resync: bool,
    pub(crate) ended: Vec<Ended<Bytes>>,
    /// The serial and the checksum table of the current resync.
    pub(crate) staged: Option<(u64, SumTable)>,
}

fn config() -> ReplicaConfig {
    ReplicaConfig {
        resource: superblock().resource,
        nodes: ["a", "b", "c"].map(|n| Name::from(n).unwrap()).to_vec(),
        witnesses: Vec::new(),
        me: NodeId(0),
        lease_ms: 1000,
        on_no_quorum: OnNoQuorum::SuspendIo,
        ack: AckPolicy::Majority,
        requests_max: 16,
        drop_after_ms: 0,
        without_room: WithoutRoom::Wait,
        level_min: 0,
    }
}

fn open(files: &Files) -> (Disk<Heap>, Env<Heap>, Option<SumTable>) {
    let mut env = Env::new(config(), Heap, Time(1 << 40), [7; 32]);
    let mut found = recover(
        &mut Reader(files, File::Meta),
        &mut Reader(files, File::Journal),
        &mut Reader(files, File::Side(false)),
        &config(),
    )
    .expect("recovery succeeds");
    assert_eq!(
        found.scanned.damaged_until,
        RecordId::NONE,
        "nothing is lost"
    );
    assert!(!found.sums_forgotten && !found.has_summary);
    let staged = found.staged.take();
    (Disk::open(&mut env, found), env, staged)
}

impl Rig {
    pub(crate) fn new(seed: u64) -> Self {
        let mut files = Files::default();
        let mut block = vec![0; BLOCK_BYTES];
        for copy in 0..COPIES {
            superblock().encode(copy, &mut block);
            files.write(File::Meta, copy_offset(copy), &block);
        }
        label::encode(Incarnation(1), superblock().journal_bytes, &mut block);
        files.write(File::Journal, 0, &block);
        files.keep(|_| true);
        let (disk, env, _) = open(&files);
        Self {
            disk,
            env,
            files,
            in_flight: Vec::new(),
            rng: Rng::new(seed),
            records: BTreeMap::new(),
            hangs: false,
            is_full: false,
            sums_flushes_before_failure: None,
            logged: Vec::new(),
            outputs: Vec::new(),
            completions: Vec::new(),
            has_resync: false,
            ended: Vec::new(),
            staged: None,
        }
    }

    /// Appends one batch of records, each given as (kind, first block, number of blocks).
    pub(crate) fn append(&mut self, records: &[(Kind, u64, u64)]) {
        let tail = self.disk.log().tail();
        let mut draft = Draft::default();
        let mut payload = Vec::new();
        for (seq, &(kind, block, blocks)) in (tail.id.seq.0 + 1..).zip(records) {
            let from = payload.len();
            let value = |b| if kind == Kind::Write { fill(seq, b) } else { 0 };
            let wrote = (block..block + blocks).map(|b| (b, value(b)));
            self.records.insert(Seq(seq), wrote.collect());
            if kind == Kind::Write {
                for b in block..block + blocks {
                    payload.resize(payload.len() + BLOCK_BYTES, value(b));
                }
            }
            let blocks = u32::try_from(blocks).unwrap();
            draft.push(kind, VOLUME, block, blocks, &payload[from..]);
        }
        let place = Place {
            uuid: UUID,
            history: HISTORY,
            epoch: Epoch(1),
            prev: tail.id,
            prev_blocks: tail.blocks,
            prev_checksum: tail.checksum,
            committed: self.disk.committed(),
        };
        let mut bytes = vec![0; BLOCK_BYTES];
        let header = draft.write_header(&place, &mut bytes);
        bytes.extend(payload);
        self.disk.append(&header, Bytes::new(bytes));
    }

    pub(crate) fn durable(&self) -> Seq {
        self.disk.log().durable_id().seq
    }

    pub(crate) fn commit(&mut self, seq: Seq) {
        self.disk.commit_to(seq);
    }

    /// Cuts the log after record `seq`, and waits until the superblock records the cut.
    pub(crate) fn cut(&mut self, seq: Seq) {
        self.settle();
        let version = self.disk.cut_after(seq);
        self.records.retain(|s, _| *s <= seq);
        while !self.disk.is_version_durable(version) {
            self.run(1);
        }
    }

    /// Writes a block directly to the store, as an in-place resync does.
    pub(crate) fn write_in_place(&mut self, block: u64) {
        let op = DiskOp::StoreWrite {
            volume: VolumeId(0),
            offset: block * BLOCK_BYTES_U64,
            parts: Parts::from_iter([Bytes::new(vec![3; BLOCK_BYTES])]),
        };
        self.disk.write_staged(&mut self.env, 9, op);
    }

    /// Requests room for a larger volume, and fails the request for lack of space.
    pub(crate) fn fail_room_request(&mut self) {
        let mut larger = self.disk.volumes().clone();
        let (id, volume) = larger.iter().next().map(|(id, v)| (id, *v)).unwrap();
        larger = larger.resized(&volume.name, volume.bytes * 2).unwrap();
        assert!(larger.get(id).is_some());
        let asked = self.disk.has_room_for(&mut self.env, &larger);
        assert_eq!(asked, HasRoom::NotYet);
        let Some(Output::Disk { ticket, .. }) = self.env.take() else {
            panic!("no disk operation was issued");
        };
        assert!(matches!(self.env.complete(ticket), For::Room));
        let full = DiskError::Os(28);
        self.disk.on_room_op_done(&mut self.env, Err(full));
        let asked = self.disk.has_room_for(&mut self.env, &larger);
        assert_eq!(asked, HasRoom::No(full));
    }

    /// Runs `turns` turns. Each completes a few random operations.
    pub(crate) fn run(&mut self, turns: u64) {
        for _ in 0..turns {
            let now = self.env.now().after(20_000_000);
            self.env.advance_time(now);
            for _ in 0..self.rng.below(4) {
                let stuck = |op: &DiskOp<Bytes>| self.hangs && op.changes_stores();
                let free = self.in_flight.iter().enumerate();
                let free: Vec<_> = free.filter(|(_, f)| !stuck(&f.2)).map(|f| f.0).collect();
                if !free.is_empty() {
                    let at = free[self.rng.below(free.len() as u64) as usize];
                    let (started, ticket, op) = self.in_flight.remove(at);
                    let fails = self.is_full && matches!(op, DiskOp::StoreWrite { .. });
                    if fails || self.fails_sums_flush(&op) {
                        self.complete(ticket, Err(DiskError::Os(28)));
                    } else {
                        self.execute(started, &op);
                        self.complete(ticket, Ok(()));
                    }
                }
            }
            self.disk.write_journal(&mut self.env);
            self.disk.submit_apply(&mut self.env, false);
            loop {
                let staged = self.staged.as_mut().map(|(serial, table)| (*serial, table));
                let Some(ended) = self.disk.run_jobs(&mut self.env, staged).unwrap() else {
                    break;
                };
                if matches!(ended, Ended::Job(Job::Apply, _)) {
                    self.disk.submit_apply(&mut self.env, false);
                }
                self.ended.push(ended);
            }
            self.disk.evict(&self.env, None);
            self.disk.write_superblock(&mut self.env);
            while let Some(output) = self.env.take() {
                match output {
                    Output::Disk { ticket, op } => {
                        self.in_flight.push((self.files.writes, ticket, op));
                    }
                    Output::Log(line) => self.logged.push(line.message.text),
                    other => self.outputs.push(other),
                }
            }
            let due = self.disk.timeout(now);
            assert!(
                due.is_none_or(|at| at > now),
                "the timer {due:?} is already due at {now:?}, so the driver would spin"
            );
        }
    }

    /// Returns whether `op` is the checksum flush that must fail. If so, discards its writes.
    fn fails_sums_flush(&mut self, op: &DiskOp<Bytes>) -> bool {
        let (DiskOp::SideFlush { file }, Some(left)) = (op, self.sums_flushes_before_failure)
        else {
            return false;
        };
        assert_eq!(*file, SideFile::Sums);
        self.sums_flushes_before_failure = left.checked_sub(1);
        if left == 0 {
            self.files.cached.retain(|write| write.1 != side(*file));
        }
        left == 0
    }

    fn complete(&mut self, ticket: Ticket, result: Result<(), DiskError>) {
        match self.env.complete(ticket) {
            For::Journal { group } => self.disk.on_journal_written(group, Ok(())).unwrap(),
            For::Metadata => self
                .disk
                .on_superblock_written(&mut self.env, Ok(()))
                .unwrap(),
            For::Load { slot } => {
                if let Some(mut load) = self.disk.on_load_read(slot, Ok(())) {
                    while self.disk.next_loaded_batch(&mut load).unwrap().is_some() {}
                }
            }
            For::Page { index } => self.disk.on_page_written(index, Ok(())).unwrap(),
            For::PageRead { index } if !self.has_resync => {
                self.disk.on_page_read(None, index, result).unwrap();
            }
            For::Job => self.disk.on_job_op_done(result).unwrap(),
            For::Stage { .. } if !self.has_resync => self.disk.on_stage_written(&mut self.env),
            other => self.completions.push((other, result)),
        }
    }

    fn execute(&mut self, started: u64, op: &DiskOp<Bytes>) {
        let files = &mut self.files;
        match op {
            DiskOp::JournalWrite { offset, parts } => {
                files.write(File::Journal, *offset, &joined(parts));
                files.flush(File::Journal, u64::MAX);
            }
            DiskOp::MetaWrite { offset, parts } => {
                files.write(File::Meta, *offset, &joined(parts));
                files.flush(File::Meta, u64::MAX);
            }
            DiskOp::JournalRead { offset, buffer } => {
                let first = offset / BLOCK_BYTES_U64;
                let blocks = first..first + u64::from(buffer.blocks());
                let bytes: Vec<u8> = blocks.flat_map(|b| files.read(File::Journal, b)).collect();
                buffer.put(&bytes);
            }
            DiskOp::StoreRead { offset, buffer, .. } => {
                let first = offset / BLOCK_BYTES_U64;
                let blocks = first..first + u64::from(buffer.blocks());
                let bytes: Vec<u8> = blocks.flat_map(|b| files.read(File::Store, b)).collect();
                buffer.put(&bytes);
            }
            DiskOp::SideRead {
                file,
                offset,
                buffer,
            } => {
                let first = offset / BLOCK_BYTES_U64;
                let blocks = first..first + u64::from(buffer.blocks());
                let bytes: Vec<u8> = blocks.flat_map(|b| files.read(side(*file), b)).collect();
                buffer.put(&bytes);
            }
            DiskOp::StoreWrite { offset, parts, .. } => {
                files.write(File::Store, *offset, &joined(parts));
            }
            DiskOp::StoreZero { offset, length, .. } => {
                files.write(File::Store, *offset, &vec![0; *length as usize]);
            }
            DiskOp::SideWrite {
                file,
                offset,
                parts,
            } => files.write(side(*file), *offset, &joined(parts)),
            DiskOp::StoreFlush { .. } => files.flush(File::Store, started),
            DiskOp::SideFlush { file } => files.flush(side(*file), started),
            DiskOp::SideDiscard {
                file,
                offset,
                length,
            } => {
                let blocks = offset / BLOCK_BYTES_U64..(offset + length) / BLOCK_BYTES_U64;
                let inside = |f: File, b: u64| f == side(*file) && blocks.contains(&b);
                files.durable.retain(|(f, b), _| !inside(*f, *b));
                files.cached.retain(|w| !inside(w.1, w.2));
            }
            other => panic!("unexpected {other:?}"),
        }
    }

    /// Cuts the power and restarts the node. A random part of the non-durable writes survives.
    pub(crate) fn cut_power(&mut self) {
        let durable = self.durable();
        for (started, _, op) in std::mem::take(&mut self.in_flight) {
            let reads = matches!(op, DiskOp::JournalRead { .. });
            let flushes = matches!(op, DiskOp::StoreFlush { .. } | DiskOp::SideFlush { .. });
            match &op {
                // Write without a flush, so that only some blocks survive.
                DiskOp::JournalWrite { offset, parts } => {
                    self.files.write(File::Journal, *offset, &joined(parts));
                }
                DiskOp::MetaWrite { offset, parts } => {
                    self.files.write(File::Meta, *offset, &joined(parts));
                }
                _ if !reads && !flushes => self.execute(started, &op),
                _ => {}
            }
        }
        let rng = &mut self.rng;
        self.files.keep(|_| rng.below(2) == 0);
        self.files.cached.clear();
        let staged;
        (self.disk, self.env, staged) = open(&self.files);
        self.staged = staged.map(|table| (0, table));
        let tail = self.disk.log().tail().id.seq;
        assert!(tail >= durable, "durable records survive");
        self.records.retain(|seq, _| *seq <= tail);
    }

    /// Runs until all committed records are applied and no operation is in flight.
    pub(crate) fn settle(&mut self) {
        for _ in 0..20_000 {
            self.run(1);
            let is_idle = self.disk.is_settled() && self.disk.all_applied();
            if is_idle && self.in_flight.is_empty() && self.disk.journal_is_durable() {
                return;
            }
        }
        panic!(
            "the disk does not settle: {:?}",
            self.disk.log().applied_id()
        );
    }

    /// Returns the fill byte of a block in the store.
    pub(crate) fn stored(&self, block: u64) -> u8 {
        let bytes = self.files.read(File::Store, block);
        assert!(
            bytes.iter().all(|b| *b == bytes[0]),
            "block {block} is torn"
        );
        bytes[0]
    }

    /// Asserts that the store equals the replay of all applied records, and matches its checksums.
    pub(crate) fn check(&self) {
        let applied = self.disk.log().applied_id().seq;
        let mut expected = BTreeMap::new();
        for (_, writes) in self.records.range(..=applied) {
            expected.extend(writes.iter().copied());
        }
        for (&block, &value) in &expected {
            assert_eq!(self.stored(block), value, "block {block} at {applied}");
            let sum = self.disk.sums().sum(VOLUME, block);
            let bytes = vec![value; BLOCK_BYTES];
            assert_ne!(sum, BlockSum::UNKNOWN, "block {block}");
            assert!(sum.admits(VOLUME, block, &bytes), "sum of {block}");
        }
    }

    /// Stages one block, as a resync does.
    pub(crate) fn stage(&mut self, block: u64, bytes: &[u8]) {
        let empty = || (9, SumTable::new(Table::Staged, self.disk.volumes().sizes()));
        let (_, table) = self.staged.get_or_insert_with(empty);
        let sum = BlockSum::of(VOLUME, block, bytes);
        table.write(VOLUME, block, 1, Seq(5), |_| sum);
        let offset = block * BLOCK_BYTES_U64;
        self.files.write(File::Side(true), offset, bytes);
    }

    pub(crate) fn copy_of(&self, block: u64) -> Copy {
        Copy {
            bytes: self.files.read(File::Store, block),
            sum: self.disk.sums().sum(VOLUME, block),
            changed: self.disk.sums().changed(VOLUME, block / GROUP_BLOCKS),
        }
    }

    pub(crate) fn damage(&mut self, block: u64) {
        let offset = block * BLOCK_BYTES_U64;
        self.files.write(File::Store, offset, &[0xee; BLOCK_BYTES]);
        self.files.keep(|_| true);
    }

    pub(crate) fn repair(&mut self, block: u64, copy: Copy) {
        self.disk.submit_repair(Repair {
            volume: VOLUME,
            block,
            copy: Some(Bytes::new(copy.bytes)),
            sum: copy.sum,
            changed: copy.changed,
            rewrites_page: false,
            done: false,
        });
    }
}
