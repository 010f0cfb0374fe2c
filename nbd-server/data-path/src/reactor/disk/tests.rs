use std::time::Duration;

use nix::errno::Errno;
use replicator::memory::{Memory, Purpose};
use replicator::types::BLOCK_BYTES;
use tempfile::TempDir;

use super::active::{HOLE_PIECE_BYTES, ZERO_PIECE_BYTES};
use super::*;
use crate::reactor::file::BlockingReader;
use crate::reactor::pool::PoolSizes;
use crate::reactor::ring::Medium;
use replicator::recover::BlockRead;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

mod faults;
mod sparing;

const FILE_BYTES: u64 = 8 << 20;
const VOLUME: VolumeId = VolumeId(0);

fn counted() -> Counted {
    Counted {
        file: DiskFile::Store(0),
        kind: DiskKind::Write,
    }
}

struct Bench {
    pool: Pool,
    ring: Ring<Tag>,
    disks: Disks,
    dir: TempDir,
    ended: Vec<DiskDone>,
}

impl Bench {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let sizes = PoolSizes {
            client_blocks: 1,
            edge_blocks: 1,
            core_blocks: 2048,
            apply_blocks: 1,
            peer_blocks: 1,
            connection_blocks: 1024,
        };
        let pool = Pool::new(&sizes).unwrap();
        let open = |name: &str| {
            let path = dir.path().join(name);
            let file = File::create(&path).unwrap();
            file.set_len(FILE_BYTES).unwrap();
            let mut file = DirectFile::open(&path).unwrap();
            // The tests expect RWF_DSYNC, also if their directory is on overlayfs.
            file.properties.medium = Medium::Disk;
            file
        };
        let files = Files {
            meta: open("meta"),
            journal: Some(open("journal")),
            stores: vec![Some(open("store"))],
            sums: Some(open("sums")),
            stage: Some(open("stage")),
        };
        let disks = Disks::new(files, &pool, 5_000_000_000).unwrap();
        Self {
            ring: Ring::new(OPERATIONS_MAX as u32).unwrap(),
            disks,
            pool,
            dir,
            ended: Vec::new(),
        }
    }

    fn buffer(&mut self, blocks: u32, byte: u8) -> PoolBuffer {
        let mut buffer = self.pool.alloc(Purpose::Core, blocks).unwrap();
        buffer.bytes_mut().fill(byte);
        buffer
    }

    fn start(&mut self, ticket: u64, op: DiskOp<PoolBuffer>) {
        self.disks
            .start(&mut self.ring, Time(0), Ticket(ticket), op);
    }

    /// Waits until `count` operations have finished.
    fn wait(&mut self, count: usize) {
        let mut completions = Vec::new();
        while self.ended.len() < count {
            while let Some(ended) = self.disks.pop_ended() {
                self.ended.push(ended);
            }
            if self.ended.len() >= count {
                break;
            }
            self.ring.enter(Some(Duration::from_secs(5))).unwrap();
            self.ring.reap(&mut completions);
            for completion in completions.drain(..) {
                let Tag::Disk(key) = completion.tag else {
                    panic!("only disk operations were begun");
                };
                let ended = self
                    .disks
                    .completed(&mut self.ring, Time(0), key, completion);
                self.ended.extend(ended);
            }
        }
    }

    fn do_one(&mut self, op: DiskOp<PoolBuffer>) -> Result<(), DiskError> {
        self.start(1, op);
        self.wait(1);
        self.ended.pop().unwrap().1
    }

    fn file(&self, name: &str) -> Vec<u8> {
        std::fs::read(self.dir.path().join(name)).unwrap()
    }
}

fn parts<const N: usize>(buffers: [PoolBuffer; N]) -> Parts<PoolBuffer> {
    buffers.into_iter().collect()
}

#[test]
fn parts_are_written_consecutively_and_read_back() {
    let mut bench = Bench::new();
    let parts = parts([
        bench.buffer(1, 1),
        bench.buffer(3, 2),
        bench.buffer(2, 3).slice(1, 1),
    ]);
    let offset = 8192;
    let write = DiskOp::JournalWrite { offset, parts };
    assert_eq!(bench.do_one(write), Ok(()));
    let journal = bench.file("journal");
    let blocks: Vec<u8> = (1..8).map(|block| journal[block * BLOCK_BYTES]).collect();
    assert_eq!(blocks, [0, 1, 2, 2, 2, 3, 0]);
    let buffer = bench.buffer(5, 9);
    let read = DiskOp::JournalRead {
        offset,
        buffer: buffer.clone(),
    };
    assert_eq!(bench.do_one(read), Ok(()));
    assert_eq!(
        buffer.bytes(),
        &journal[8192..8192 + 5 * BLOCK_BYTES],
        "the read returns the written data"
    );
    let mut buffer = buffer;
    buffer.bytes_mut().fill(0);
}

#[test]
fn every_zeroing_method_clears_exactly_its_range() {
    let mut bench = Bench::new();
    for method in 0..3 {
        let parts = parts([bench.buffer(512, 7), bench.buffer(512, 7)]);
        let volume = VOLUME;
        let offset = 0;
        let write = DiskOp::StoreWrite {
            volume,
            offset,
            parts,
        };
        assert_eq!(bench.do_one(write), Ok(()));
        let (offset, length) = (4096, (4 << 20) - 8192);
        if method < 2 {
            let zero = DiskOp::StoreZero {
                volume,
                offset,
                length,
                may_deallocate: method == 0,
            };
            assert_eq!(bench.do_one(zero), Ok(()));
        } else {
            // The last fallback, for file systems without `fallocate`.
            let active = Active {
                ticket: Ticket(1),
                began: Time(0),
                progressed_at: Time(0),
                file: bench.disks.files.stores[0]
                    .clone()
                    .expect("the store is open"),
                offset,
                length,
                done: 0,
                retries: 0,
                failing_since: None,
                again_at: None,
                work: Work::WriteZeroes,
                counted: Some(counted()),
            };
            bench.disks.begin(&mut bench.ring, active);
            bench.wait(1);
            assert_eq!(bench.ended.pop(), Some((Ticket(1), Ok(()))));
        }
        assert_eq!(bench.do_one(DiskOp::StoreFlush { volume }), Ok(()));
        let store = bench.file("store");
        assert_eq!(store.len() as u64, FILE_BYTES);
        let (from, to) = (offset as usize, (offset + length) as usize);
        assert!(store[..from].iter().all(|byte| *byte == 7));
        assert!(store[from..to].iter().all(|byte| *byte == 0));
        assert!(store[to..4 << 20].iter().all(|byte| *byte == 7));
    }
}

#[test]
fn slow_zeroing_is_not_reported_as_a_hung_disk() {
    let mut bench = Bench::new();
    let zero = DiskOp::StoreZero {
        volume: VOLUME,
        offset: 4096,
        length: FILE_BYTES - 4096,
        may_deallocate: false,
    };
    bench.start(1, zero);
    let (mut now, mut completions, mut pieces) = (Time(0), Vec::new(), 0);
    let mut ended = None;
    while ended.is_none() {
        bench.ring.enter(Some(Duration::from_secs(5))).unwrap();
        bench.ring.reap(&mut completions);
        for completion in completions.drain(..) {
            let Tag::Disk(key) = completion.tag else {
                panic!("only disk operations were begun");
            };
            // Each piece takes one second, and the disk timeout is five seconds.
            for _ in 0..5 {
                now = now.after(200_000_000);
                bench.disks.look(now);
            }
            pieces += 1;
            ended = bench.disks.completed(&mut bench.ring, now, key, completion);
            assert_eq!(bench.disks.watch().trouble().silence, None);
        }
    }
    assert_eq!(ended, Some((Ticket(1), Ok(()))));
    assert_eq!(pieces, FILE_BYTES / ZERO_PIECE_BYTES);
}

#[test]
fn a_hole_in_a_device_is_punched_in_aligned_pieces() {
    let bench = Bench::new();
    let mut file = bench.disks.files.stores[0]
        .clone()
        .expect("the store is open");
    let mut active = Active {
        ticket: Ticket(1),
        began: Time(0),
        progressed_at: Time(0),
        file: file.clone(),
        offset: 4096,
        length: 64 << 20,
        done: 0,
        retries: 0,
        failing_since: None,
        again_at: None,
        work: Work::Deallocate,
        counted: Some(counted()),
    };
    assert_eq!(active.piece(), active.length, "a file needs only one call");
    file.properties.device = true;
    active.file = file;
    let mut ends = Vec::new();
    while matches!(next_step(&mut active, Ok(0)), Next::Continue) {
        ends.push(active.offset + active.done);
    }
    assert_eq!(active.done, active.length);
    assert!(ends.into_iter().eq((1..=8).map(|n| n * HOLE_PIECE_BYTES)));
}

#[test]
fn a_device_that_cannot_deallocate_is_zeroed_instead() {
    let mut bench = Bench::new();
    let write = DiskOp::StoreWrite {
        volume: VOLUME,
        offset: 0,
        parts: parts([bench.buffer(512, 7)]),
    };
    assert_eq!(bench.do_one(write), Ok(()));
    let allocated = |bench: &Bench| bench.dir.path().join("store").metadata().unwrap().blocks();
    let before = allocated(&bench);
    if let Some(store) = &mut bench.disks.files.stores[0] {
        store.properties.can_deallocate = false;
    }
    let zero = DiskOp::StoreZero {
        volume: VOLUME,
        offset: 0,
        length: 2 << 20,
        may_deallocate: true,
    };
    assert_eq!(bench.do_one(zero), Ok(()));
    assert!(bench.file("store").iter().all(|byte| *byte == 0));
    assert!(allocated(&bench) >= before, "nothing was given back");
}

#[test]
fn checksums_and_stage_support_write_flush_read_and_discard() {
    let mut bench = Bench::new();
    for (file, name, byte) in [(SideFile::Sums, "sums", 5), (SideFile::Stage, "stage", 6)] {
        let parts = parts([bench.buffer(2, byte), bench.buffer(2, byte)]);
        let offset = 8192;
        let write = DiskOp::SideWrite {
            file,
            offset,
            parts,
        };
        assert_eq!(bench.do_one(write), Ok(()));
        assert_eq!(bench.do_one(DiskOp::SideFlush { file }), Ok(()));
        let buffer = bench.buffer(4, 9);
        let read = DiskOp::SideRead {
            file,
            offset,
            buffer: buffer.clone(),
        };
        assert_eq!(bench.do_one(read), Ok(()));
        assert!(buffer.bytes().iter().all(|b| *b == byte));
        let discard = DiskOp::SideDiscard {
            file,
            offset: 12288,
            length: 8192,
        };
        assert_eq!(bench.do_one(discard), Ok(()));
        let bytes = bench.file(name);
        assert_eq!(bytes.len() as u64, FILE_BYTES);
        let allocated = bench.dir.path().join(name).metadata().unwrap().blocks() * 512;
        match file {
            SideFile::Sums => assert!(allocated >= 4 * 4096, "the checksum file keeps its space"),
            SideFile::Stage => assert!(allocated < 4 * 4096, "the stage frees its space"),
        }
        let blocks: Vec<u8> = (1..7).map(|block| bytes[block * BLOCK_BYTES]).collect();
        assert_eq!(blocks, [0, byte, 0, 0, byte, 0]);
        let past = DiskOp::SideDiscard {
            file,
            offset: FILE_BYTES - 4096,
            length: 8192,
        };
        assert_eq!(bench.do_one(past), Err(DiskError::Short));
        for kind in DiskKind::ALL {
            let work = bench.disks.meters.disk(DiskFile::Side(file), *kind);
            assert_eq!(work.duration.buckets().iter().sum::<u64>(), 1, "{kind:?}");
        }
    }
}

#[test]
fn an_unsupported_zeroing_method_falls_back_to_the_next() {
    let bench = Bench::new();
    let mut active = Active {
        ticket: Ticket(1),
        began: Time(0),
        progressed_at: Time(0),
        file: bench.disks.files.stores[0]
            .clone()
            .expect("the store is open"),
        offset: 0,
        length: 4096,
        done: 0,
        retries: 0,
        failing_since: None,
        again_at: None,
        work: Work::Deallocate,
        counted: Some(counted()),
    };
    assert!(matches!(
        next_step(&mut active, Err(Errno::EOPNOTSUPP)),
        Next::Continue
    ));
    assert!(matches!(active.work, Work::ZeroRange));
    assert!(matches!(
        next_step(&mut active, Err(Errno::EOPNOTSUPP)),
        Next::Continue
    ));
    assert!(matches!(active.work, Work::WriteZeroes));
    assert!(matches!(
        next_step(&mut active, Err(Errno::EIO)),
        Next::Ended(Err(DiskError::Os(5)))
    ));
}

#[test]
fn a_transient_error_is_retried_until_the_disk_timeout() {
    let mut bench = Bench::new();
    for errno in [Errno::ENOMEM, Errno::EBUSY, Errno::EAGAIN] {
        let write = DiskOp::StoreWrite {
            volume: VOLUME,
            offset: 0,
            parts: parts([bench.buffer(1, 4)]),
        };
        bench.start(1, write);
        let (mut now, mut completions) = (Time(0), Vec::new());
        let mut refused = 0;
        let ended = loop {
            bench.ring.enter(Some(Duration::from_secs(5))).unwrap();
            bench.ring.reap(&mut completions);
            let Some(mut completion) = completions.pop() else {
                continue;
            };
            let Tag::Disk(key) = completion.tag else {
                panic!("only a disk operation was begun");
            };
            completion.result = Err(errno);
            refused += 1;
            let ended = bench.disks.completed(&mut bench.ring, now, key, completion);
            if let Some(ended) = ended {
                break ended;
            }
            if let Some(at) = bench.disks.again_at() {
                assert!(at > now, "not at once");
                bench.disks.begin_again(&mut bench.ring, now);
                assert_eq!(bench.ring.in_flight(), 0, "not yet");
                // After 200 retries, jump past the disk timeout.
                now = at.after(if refused < 200 { 0 } else { 5_000_000_000 });
                bench.disks.begin_again(&mut bench.ring, now);
            }
        };
        assert_eq!(ended, (Ticket(1), Err(DiskError::Os(errno as i32))));
        assert!(refused > 200, "{errno}: {refused}");
        assert_eq!(bench.disks.again_at(), None);
    }
    let flush = DiskOp::StoreFlush { volume: VOLUME };
    assert_eq!(bench.do_one(flush), Ok(()), "later operations succeed");
}

#[test]
fn a_flush_follows_a_durable_write_if_dsync_is_unreliable() {
    let mut bench = Bench::new();
    bench.disks.files.meta.properties.medium = Medium::Other;
    for (file, steps) in [("journal", 1), ("meta", 2)] {
        let (offset, parts) = (0, parts([bench.buffer(2, 3)]));
        let write = match file {
            "journal" => DiskOp::JournalWrite { offset, parts },
            _ => DiskOp::MetaWrite { offset, parts },
        };
        bench.start(1, write);
        let (mut completions, mut results) = (Vec::new(), Vec::new());
        let ended = loop {
            bench.ring.enter(Some(Duration::from_secs(5))).unwrap();
            bench.ring.reap(&mut completions);
            let Some(completion) = completions.pop() else {
                continue;
            };
            let Tag::Disk(key) = completion.tag else {
                panic!("only a disk operation was begun");
            };
            results.push(completion.result);
            let ended = bench
                .disks
                .completed(&mut bench.ring, Time(0), key, completion);
            if let Some(ended) = ended {
                break ended;
            }
        };
        assert_eq!(ended, (Ticket(1), Ok(())));
        assert_eq!(results, [Ok(8192), Ok(0)][..steps], "{file}");
        assert_eq!(bench.file(file)[..8192], [3; 8192]);
    }
    // A failed flush fails the write.
    let (offset, parts) = (0, parts([bench.buffer(1, 4)]));
    bench.start(2, DiskOp::MetaWrite { offset, parts });
    let key = bench.disks.active.find(|_| true).unwrap();
    let active = bench.disks.active.get_mut(key).unwrap();
    assert!(matches!(next_step(active, Ok(4096)), Next::Continue));
    let failed = next_step(active, Err(Errno::EIO));
    assert!(matches!(failed, Next::Ended(Err(DiskError::Os(5)))));
}

#[test]
fn a_short_write_is_continued_and_a_write_of_zero_bytes_fails() {
    let mut bench = Bench::new();
    let mut active = Active {
        ticket: Ticket(1),
        began: Time(0),
        progressed_at: Time(0),
        file: bench.disks.files.stores[0]
            .clone()
            .expect("the store is open"),
        offset: 0,
        length: 12288,
        done: 0,
        retries: 0,
        failing_since: None,
        again_at: None,
        work: Work::Write {
            parts: parts([bench.buffer(1, 1), bench.buffer(2, 2)]),
            durable: false,
        },
        counted: Some(counted()),
    };
    assert!(matches!(next_step(&mut active, Ok(4608)), Next::Continue));
    if let Work::Write { parts, .. } = &active.work {
        let left = segments_after(parts, active.done as usize);
        assert_eq!(left.len(), 1);
        assert_eq!((left[0].start, left[0].length), (512, 7680));
    }
    assert!(matches!(
        next_step(&mut active, Err(Errno::EINTR)),
        Next::Continue
    ));
    assert!(matches!(
        next_step(&mut active, Ok(0)),
        Next::Ended(Err(DiskError::Short))
    ));
    assert!(matches!(
        next_step(&mut active, Ok(7680)),
        Next::Ended(Ok(()))
    ));
}

#[test]
fn nothing_is_read_or_written_past_the_end() {
    let mut bench = Bench::new();
    let parts = parts([bench.buffer(2, 1)]);
    let offset = FILE_BYTES - 4096;
    let write = DiskOp::MetaWrite { offset, parts };
    assert_eq!(bench.do_one(write), Err(DiskError::Short));
    assert_eq!(bench.file("meta").len() as u64, FILE_BYTES);
    let read = DiskOp::StoreRead {
        volume: VolumeId(3),
        offset: 0,
        buffer: bench.buffer(1, 0),
    };
    assert_eq!(bench.do_one(read), Err(DiskError::Short));
}

#[test]
fn operations_beyond_the_limit_are_queued_and_all_complete() {
    let mut bench = Bench::new();
    let count = 3 * OPERATIONS_MAX;
    for n in 0..count {
        let parts = parts([bench.buffer(1, (n % 251) as u8)]);
        let offset = (n * BLOCK_BYTES) as u64;
        let volume = VOLUME;
        let write = DiskOp::StoreWrite {
            volume,
            offset,
            parts,
        };
        bench.start(n as u64, write);
    }
    bench.wait(count);
    assert!(bench.ended.iter().all(|(_, result)| result.is_ok()));
    let mut tickets: Vec<u64> = bench.ended.iter().map(|(ticket, _)| ticket.0).collect();
    tickets.sort_unstable();
    assert!(tickets.into_iter().eq(0..count as u64));
    let store = bench.file("store");
    assert!((0..count).all(|n| store[n * BLOCK_BYTES] == (n % 251) as u8));
}

#[test]
fn journal_and_metadata_do_not_wait_for_a_store_that_hangs() {
    let mut bench = Bench::new();
    // These completions are not reaped yet, so the store appears to hang.
    for ticket in 0..2 * OPERATIONS_MAX as u64 {
        let (volume, offset, buffer) = (VOLUME, 0, bench.buffer(1, 0));
        let read = DiskOp::StoreRead {
            volume,
            offset,
            buffer,
        };
        bench.start(ticket, read);
    }
    let waiting = bench.disks.waiting();
    assert!(waiting >= OPERATIONS_MAX);
    let journal = DiskOp::JournalWrite {
        offset: 0,
        parts: parts([bench.buffer(1, 1)]),
    };
    let meta = DiskOp::MetaWrite {
        offset: 0,
        parts: parts([bench.buffer(1, 2)]),
    };
    bench.start(1000, journal);
    bench.start(1001, meta);
    assert_eq!(bench.disks.waiting(), waiting, "neither write was queued");
    bench.wait(2 * OPERATIONS_MAX + 2);
    assert!(bench.ended.iter().all(|(_, result)| result.is_ok()));
    assert_eq!(bench.file("journal")[0], 1);
    assert_eq!(bench.file("meta")[0], 2);
}

#[test]
fn the_blocking_reader_fills_large_buffers_and_fails_past_the_end() {
    let mut bench = Bench::new();
    let parts = parts([bench.buffer(512, 5), bench.buffer(512, 6)]);
    let offset = 0;
    let write = DiskOp::MetaWrite { offset, parts };
    assert_eq!(bench.do_one(write), Ok(()));
    let file = bench.disks.files.meta.clone();
    let mut reader = BlockingReader::new(&file, &bench.pool).unwrap();
    let mut bytes = vec![0; 3 << 20];
    assert_eq!(reader.read(4096, &mut bytes), Ok(()));
    let split = (2 << 20) - 4096;
    assert!(bytes[..split].iter().all(|byte| *byte == 5));
    assert!(bytes[split..].iter().all(|byte| *byte == 6));
    assert_eq!(
        reader.read(FILE_BYTES - 4096, &mut bytes[..8192]),
        Err(DiskError::Short)
    );
}

#[test]
fn only_a_full_stage_is_left_to_the_core_to_report() {
    let bench = Bench::new();
    let active = |file| Active {
        ticket: Ticket(1),
        began: Time(0),
        progressed_at: Time(0),
        file: bench.disks.files.stage.clone().unwrap(),
        offset: 0,
        length: 4096,
        done: 0,
        retries: 0,
        failing_since: None,
        again_at: None,
        work: Work::Flush,
        counted: Some(Counted {
            file,
            kind: DiskKind::Flush,
        }),
    };
    let no_room = DiskError::Os(Errno::ENOSPC as i32);
    let stage = active(DiskFile::Side(SideFile::Stage));
    assert!(stage.is_handled_by_core(no_room));
    assert!(!stage.is_handled_by_core(DiskError::Os(Errno::EIO as i32)));
    for file in [DiskFile::Side(SideFile::Sums), DiskFile::Store(0)] {
        assert!(!active(file).is_handled_by_core(no_room));
    }
}

#[test]
fn the_error_for_a_missing_file_names_its_path() {
    let error = DirectFile::open(Path::new("/nowhere/journal")).unwrap_err();
    assert!(error.to_string().starts_with("/nowhere/journal: "));
}
