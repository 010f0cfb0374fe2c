//! Tests short writes and failed flushes. The operations run on real files, and the test replaces
//! their results before [`Disks`] gets them.

use std::os::unix::fs::FileExt;
use std::time::Instant;

use super::*;

const BLOCK: u32 = BLOCK_BYTES as u32;
const TIMEOUT: Duration = Duration::from_secs(30);
/// The result of a real `fdatasync`. A write never returns it, so it identifies a flush.
const FLUSHED: Result<u32, Errno> = Ok(0);
const NO_SPACE: DiskError = DiskError::Os(Errno::ENOSPC as i32);
/// The contents of the blocks that a short write did not reach.
const STALE: u8 = 0xee;

impl Bench {
    /// Returns six blocks filled with 1 to 6, in two parts of four and two blocks.
    fn numbered_blocks(&mut self) -> Parts<PoolBuffer> {
        let mut buffer = self.buffer(6, 0);
        for (byte, block) in (1..).zip(buffer.bytes_mut().chunks_mut(BLOCK_BYTES)) {
            block.fill(byte);
        }
        parts([buffer.slice(0, 4), buffer.slice(4, 2)])
    }

    /// Returns the first byte of each of the first eight blocks of a file.
    fn first_blocks(&self, name: &str) -> Vec<u8> {
        self.file(name)
            .into_iter()
            .step_by(BLOCK_BYTES)
            .take(8)
            .collect()
    }

    /// Waits for the only operation in flight, and checks that its real result is `real`.
    fn reap_one(&mut self, real: Result<u32, Errno>) -> Tag {
        assert_eq!(self.ring.in_flight(), 1, "steps must not overlap");
        let (start, mut completions) = (Instant::now(), Vec::new());
        while completions.is_empty() {
            assert!(start.elapsed() < TIMEOUT, "the operation does not complete");
            self.ring.enter(Some(TIMEOUT)).unwrap();
            self.ring.reap(&mut completions);
        }
        assert_eq!(completions[0].result, real);
        completions[0].tag
    }

    fn report(&mut self, tag: Tag, result: Result<u32, Errno>) -> Option<Result<(), DiskError>> {
        let Tag::Disk(key) = tag else {
            panic!("only disk operations were started");
        };
        let completion = Completion { tag, result };
        let done = self
            .disks
            .completed(&mut self.ring, Time(0), key, completion);
        done.map(|(_, result)| result)
    }

    /// Expects a step with the result `real`, and reports `reported` in its place.
    fn step(
        &mut self,
        real: Result<u32, Errno>,
        reported: Result<u32, Errno>,
    ) -> Option<Result<(), DiskError>> {
        let tag = self.reap_one(real);
        self.report(tag, reported)
    }

    /// Expects a write of `blocks` blocks that ends before block 7, and cuts it short after
    /// `written` blocks. The other blocks are overwritten, so only a continued write restores them.
    fn cut_short(
        &mut self,
        name: &str,
        blocks: u32,
        written: u32,
    ) -> Option<Result<(), DiskError>> {
        let tag = self.reap_one(Ok(blocks * BLOCK));
        let lost = blocks - written;
        let file = File::options()
            .write(true)
            .open(self.dir.path().join(name))
            .unwrap();
        let stale = vec![STALE; (lost * BLOCK) as usize];
        file.write_all_at(&stale, u64::from((7 - lost) * BLOCK))
            .unwrap();
        file.sync_all().unwrap();
        self.report(tag, Ok(written * BLOCK))
    }
}

#[test]
fn the_flush_of_a_durable_write_waits_for_the_rest_of_a_short_write() {
    let mut bench = Bench::new();
    bench.disks.files.meta.properties.medium = Medium::Other;
    let (offset, parts) = (BLOCK_BYTES_U64, bench.numbered_blocks());
    bench.start(1, DiskOp::MetaWrite { offset, parts });
    assert_eq!(bench.cut_short("meta", 6, 1), None);
    assert_eq!(bench.cut_short("meta", 5, 4), None);
    assert_eq!(bench.cut_short("meta", 1, 1), None, "the flush is missing");
    assert_eq!(bench.first_blocks("meta"), [0, 1, 2, 3, 4, 5, 6, 0]);
    assert_eq!(bench.step(FLUSHED, FLUSHED), Some(Ok(())));
}

#[test]
fn each_short_write_resumes_at_the_first_unwritten_block() {
    for (name, medium) in [
        ("store", Medium::Disk),
        ("journal", Medium::Disk),
        ("journal", Medium::Memory),
    ] {
        let mut bench = Bench::new();
        let journal = &mut bench.disks.files.journal.as_mut().unwrap().properties;
        (journal.medium, journal.can_sleep) = (medium, false);
        let (volume, offset, parts) = (VOLUME, BLOCK_BYTES_U64, bench.numbered_blocks());
        let write = match name {
            "store" => DiskOp::StoreWrite {
                volume,
                offset,
                parts,
            },
            _ => DiskOp::JournalWrite { offset, parts },
        };
        bench.start(1, write);
        // The write stops twice in the first part, at its end, and in the second part.
        for (blocks, written) in [(6, 1), (5, 2), (3, 1), (2, 1)] {
            assert_eq!(bench.cut_short(name, blocks, written), None);
        }
        assert_eq!(bench.cut_short(name, 1, 1), Some(Ok(())));
        assert_eq!(bench.first_blocks(name), [0, 1, 2, 3, 4, 5, 6, 0], "{name}");
    }
}

#[test]
fn a_short_write_that_then_runs_out_of_space_fails_without_a_flush() {
    let mut bench = Bench::new();
    bench.disks.files.meta.properties.medium = Medium::Other;
    let (offset, parts) = (BLOCK_BYTES_U64, bench.numbered_blocks());
    bench.start(1, DiskOp::MetaWrite { offset, parts });
    assert_eq!(bench.cut_short("meta", 6, 2), None);
    assert_eq!(
        bench.step(Ok(4 * BLOCK), Err(Errno::ENOSPC)),
        Some(Err(NO_SPACE))
    );
    assert_eq!(bench.ring.in_flight(), 0);
}

/// Linux reports a write-back error only once. A retried flush could succeed although the data is
/// lost.
#[test]
fn a_flush_that_runs_out_of_space_fails_and_is_not_retried() {
    for errno in [Errno::ENOSPC, Errno::EDQUOT] {
        for name in ["store", "sums", "stage", "meta"] {
            let mut bench = Bench::new();
            let flush = |file| DiskOp::SideFlush { file };
            match name {
                "store" => bench.start(1, DiskOp::StoreFlush { volume: VOLUME }),
                "sums" => bench.start(1, flush(SideFile::Sums)),
                "stage" => bench.start(1, flush(SideFile::Stage)),
                _ => {
                    bench.disks.files.meta.properties.medium = Medium::Other;
                    let (offset, parts) = (0, parts([bench.buffer(1, 1)]));
                    bench.start(1, DiskOp::MetaWrite { offset, parts });
                    assert_eq!(bench.step(Ok(BLOCK), Ok(BLOCK)), None);
                }
            }
            let failed = Some(Err(DiskError::Os(errno as i32)));
            assert_eq!(bench.step(FLUSHED, Err(errno)), failed, "{name}");
            assert_eq!((bench.ring.in_flight(), bench.disks.again_at()), (0, None));

            let trouble = bench.disks.watch().trouble();
            if name == "stage" {
                assert_eq!(trouble.failure, None, "the resync reports this itself");
            } else {
                let failure = trouble.failure.as_deref().unwrap();
                assert!(
                    failure.contains(&format!("{name}: flushing it failed")),
                    "{failure}"
                );
                assert_eq!(trouble.advice, "free space there");
            }
        }
    }
}
