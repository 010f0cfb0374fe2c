//! Tests of the zeroing of thin storage. A sparse file stands in for the device.

use std::os::unix::fs::FileExt;

use super::*;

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
