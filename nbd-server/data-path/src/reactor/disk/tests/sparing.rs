//! Tests of the zeroing of thin storage. A sparse file stands in for the device.

use std::os::unix::fs::FileExt;

use super::*;
use crate::reactor::counting_allocator::allocations_of;

const UNIT: u64 = 64 << 10;

/// Returns a bench whose store has a block of data at each of these offsets.
fn thin_bench(offsets: &[u64]) -> (Bench, File) {
    let mut bench = Bench::new();
    let store = bench.disks.files.stores[0].as_mut().unwrap();
    store.properties.skips_zeroes = true;
    let path = bench.dir.path().join("store");
    let file = File::options().write(true).open(path).unwrap();
    for offset in offsets {
        file.write_all_at(&[7; BLOCK_BYTES], *offset).unwrap();
    }
    file.sync_all().unwrap();
    (bench, file)
}

fn zero(offset: u64, length: u64, may_deallocate: bool) -> DiskOp<PoolBuffer> {
    DiskOp::StoreZero {
        volume: VOLUME,
        offset,
        length,
        may_deallocate,
    }
}

fn allocated_bytes(file: &File) -> u64 {
    file.sync_all().unwrap();
    file.metadata().unwrap().blocks() * 512
}

#[test]
fn only_the_data_within_the_range_is_overwritten() {
    let last = FILE_BYTES - 4096;
    let inside = [4096, 2 * UNIT, 4 * UNIT, 5 * UNIT, 70 * UNIT, last - 4096];
    let (mut bench, file) = thin_bench(&[&[0, last][..], &inside].concat());
    assert_eq!(bench.do_one(zero(4096, last - 4096, true)), Ok(()));
    let mut expected = vec![0; FILE_BYTES as usize];
    expected[..4096].fill(7);
    expected[last as usize..].fill(7);
    assert!(bench.file("store") == expected);
    assert!(allocated_bytes(&file) <= 7 * UNIT);
}

/// Handles the next completions of the ring, and collects the results of finished operations.
fn step(bench: &mut Bench, completions: &mut Vec<Completion<Tag>>) {
    while completions.is_empty() {
        bench.ring.enter(Some(Duration::from_secs(5))).unwrap();
        bench.ring.reap(completions);
    }
    for completion in completions.drain(..) {
        let Tag::Disk(key) = completion.tag else {
            panic!("only disk operations were begun");
        };
        let ended = (bench.disks).completed(&mut bench.ring, Time(0), key, completion);
        bench.ended.extend(ended);
    }
}

/// Checks P1 and P3. The journal keeps a record until its operation has ended and the store is flushed.
/// After a crash the replay meets a store that has any subset of the writes.
#[test]
fn a_zeroing_ends_only_after_its_last_write_and_its_replay_completes_any_part() {
    const BYTES: u64 = 16 * UNIT;
    let inside = [UNIT, 4 * UNIT, 9 * UNIT, BYTES - 4096];
    let mut expected = vec![0; FILE_BYTES as usize];
    expected[..4096].fill(7);
    expected[BYTES as usize..][..4096].fill(7);
    for lost_writes in 0..1 << inside.len() {
        let left = (0..inside.len()).filter(|bit| lost_writes >> bit & 1 == 1);
        let offsets = Vec::from_iter(left.map(|bit| inside[bit]).chain([0, BYTES]));
        let (mut bench, _) = thin_bench(&offsets);
        bench.start(1, zero(4096, BYTES - 4096, true));
        while bench.ended.is_empty() {
            step(&mut bench, &mut Vec::new());
        }
        assert_eq!(bench.ended[0].1, Ok(()));
        assert!(bench.disks.active.is_empty(), "a write is in flight");
        assert!(bench.file("store") == expected, "{lost_writes:b}");
    }
}

/// Checks P8, also for the operations that wait for a buffer.
#[test]
fn zeroing_allocates_nothing() {
    let offsets = Vec::from_iter((0..FILE_BYTES).step_by(4 * UNIT as usize));
    let (mut bench, _) = thin_bench(&offsets);
    let mut completions = Vec::with_capacity(OPERATIONS_MAX);
    bench.ended.reserve(offsets.len());
    let allocations = allocations_of(|| {
        for offset in &offsets {
            bench.start(*offset, zero(*offset, 4 * UNIT, true));
        }
        while bench.ended.len() < offsets.len() {
            step(&mut bench, &mut completions);
        }
    });
    assert_eq!(allocations, 0);
    assert!(bench.file("store").iter().all(|byte| *byte == 0));
}

#[test]
fn a_client_that_asks_for_space_gets_it() {
    let (mut bench, file) = thin_bench(&[]);
    assert_eq!(bench.do_one(zero(0, FILE_BYTES, false)), Ok(()));
    assert!(allocated_bytes(&file) >= FILE_BYTES);
}

#[test]
fn more_operations_than_buffers_all_end_and_return_their_buffers() {
    let offsets = Vec::from_iter((0..FILE_BYTES).step_by(16 << 10));
    let (mut bench, _) = thin_bench(&offsets);
    let buffers = bench.disks.sparing.buffers.len();
    for offset in &offsets {
        bench.start(*offset, zero(*offset, 8192, true));
    }
    assert_eq!(bench.disks.waiting(), offsets.len() - buffers);
    bench.wait(offsets.len());
    assert!(bench.ended.iter().all(|(_, result)| result.is_ok()));
    assert!(bench.file("store").iter().all(|byte| *byte == 0));
    assert_eq!(bench.disks.sparing.buffers.len(), buffers);
}

#[test]
fn a_piece_that_cannot_be_read_is_overwritten() {
    let (mut bench, _) = thin_bench(&[]);
    let mut active = Active {
        ticket: Ticket(1),
        began: Time(0),
        progressed_at: Time(0),
        file: bench.disks.files.stores[0].clone().unwrap(),
        offset: UNIT,
        length: 12288,
        done: 0,
        retries: 0,
        failing_since: None,
        again_at: None,
        work: Work::FindData(bench.buffer(2, 0)),
        counted: Some(counted()),
    };
    assert!(matches!(
        next_step(&mut active, Err(Errno::EIO)),
        Next::Continue
    ));
    for (written, left) in [(4096, 8192), (4096, 4096)] {
        assert!(matches!(active.work, Work::ClearData { .. }));
        assert_eq!(active.piece(), left);
        next_step(&mut active, Ok(written));
    }
    assert!(matches!(active.work, Work::FindData(_)));
    assert_eq!(active.piece(), 4096);
    next_step(&mut active, Err(Errno::EIO));
    let failed = next_step(&mut active, Err(Errno::EIO));
    assert!(matches!(failed, Next::Ended(Err(_))));
}
