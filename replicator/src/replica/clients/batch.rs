//! Packs admitted writes into batches. The small writes of one turn, or of one hold, are copied
//! into one batch. A large write becomes a batch in the buffer that it arrived in.

use std::ops::Range;

use crate::disk::{Disk, extent_of};
use crate::env::Env;
use crate::io::HEADER_BLOCKS;
use crate::journal::batch::{DESCRIPTORS_MAX, Draft, Kind};
use crate::journal::log::{CONTROL_RESERVE_BLOCKS, UNCOMMITTED_BLOCKS_MAX};
use crate::memory::{Buffer, Memory, Purpose};
use crate::replica::common::append::append_draft;
use crate::replica::common::role::TermView;
use crate::types::*;

/// The most payload blocks that are reserved for a batch of small writes (512 KiB).
const OPEN_BLOCKS_MAX: u32 = 128;

/// The batch that is being filled. Its records have sequence numbers and are in the
/// overlay, but not yet in the log.
#[derive(Debug)]
pub(super) struct OpenBatch<B> {
    /// The buffer, and the epoch in which it was opened.
    open: Option<(B, Epoch)>,
    draft: Draft,
    /// The size for the next buffer, estimated from the last release.
    expected_blocks: u32,
    /// The blocks of the small writes since that release.
    new_blocks: u32,
    /// Whether a batch was appended to the log since that release.
    has_appended: bool,
}

impl<B: Buffer> OpenBatch<B> {
    pub(super) fn new() -> Self {
        Self {
            open: None,
            draft: Draft::default(),
            expected_blocks: 8,
            new_blocks: 0,
            has_appended: false,
        }
    }

    pub(super) fn buffer(&self) -> Option<&B> {
        self.open.as_ref().map(|(buffer, _)| buffer)
    }

    pub(super) fn last_seq<M: Memory<Buffer = B>>(&self, disk: &Disk<M>) -> Seq {
        Seq(disk.log().tail().id.seq.0 + self.draft.records().len() as u64)
    }

    /// Whether the journal, the overlay and the limit on uncommitted data allow this many more
    /// payload blocks and records.
    pub(super) fn has_room<M: Memory<Buffer = B>>(
        &self,
        disk: &Disk<M>,
        term: TermView,
        blocks: u32,
        records: usize,
    ) -> bool {
        let blocks = 2 + self.draft.payload_blocks() + blocks;
        let records = self.draft.records().len() + records;
        let uncommitted = disk.log().tail().position - term.committed_position + u64::from(blocks);
        disk.log().has_room(blocks, records, CONTROL_RESERVE_BLOCKS)
            && uncommitted <= UNCOMMITTED_BLOCKS_MAX
            && disk.overlay().room() >= 2 * (records + 2)
    }

    /// Ensures that the open batch can take this many more payload blocks and records. Returns
    /// `false` if the write must wait.
    pub(super) fn reserve<M: Memory<Buffer = B>>(
        &mut self,
        env: &mut Env<M>,
        disk: &mut Disk<M>,
        term: TermView,
        blocks: u32,
        records: usize,
    ) -> bool {
        if let Some(buffer) = self.buffer() {
            let fits = 1 + self.draft.payload_blocks() + blocks <= buffer.blocks()
                && self.draft.fits(blocks)
                && self.draft.records().len() + records <= DESCRIPTORS_MAX;
            if fits {
                return self.has_room(disk, term, blocks, records);
            }
            self.close(disk);
        }
        if !self.has_room(disk, term, blocks, records) {
            return false;
        }
        let expected = self.expected_blocks.clamp(1, OPEN_BLOCKS_MAX);
        let memory = env.memory_mut();
        let buffer = memory.alloc_to_shrink(Purpose::Core, 1 + expected.max(blocks));
        let buffer = buffer.or_else(|| env.alloc(Purpose::Core, 1 + blocks));
        self.open = buffer.map(|buffer| (buffer, term.epoch));
        self.open.is_some()
    }

    /// Copies whole blocks into reserved space. Returns the number of their record.
    pub(super) fn push_write<M: Memory<Buffer = B>>(
        &mut self,
        disk: &mut Disk<M>,
        volume: VolumeId,
        block: u64,
        bytes: &[u8],
    ) -> Seq {
        let (buffer, _) = self.open.as_mut().expect("space was reserved");
        let at = (1 + self.draft.payload_blocks()) as usize * BLOCK_BYTES;
        buffer.bytes_mut()[at..at + bytes.len()].copy_from_slice(bytes);
        let blocks = u32::try_from(bytes.len() / BLOCK_BYTES).expect("at most 384 blocks");
        self.new_blocks += blocks;
        self.draft.push(Kind::Write, volume, block, blocks, bytes);
        self.publish_last(disk)
    }

    pub(super) fn push_zero<M: Memory<Buffer = B>>(
        &mut self,
        disk: &mut Disk<M>,
        volume: VolumeId,
        blocks: Range<u64>,
        may_deallocate: bool,
    ) -> Seq {
        let count = u32::try_from(blocks.end - blocks.start).expect("at most 2^14 blocks");
        self.draft.push(
            Kind::Zero { may_deallocate },
            volume,
            blocks.start,
            count,
            &[],
        );
        self.publish_last(disk)
    }

    /// Appends a large write as a batch of its own, without a copy.
    pub(super) fn append_large<M: Memory<Buffer = B>>(
        &mut self,
        disk: &mut Disk<M>,
        epoch: Epoch,
        volume: VolumeId,
        block: u64,
        buffer: B,
    ) -> Seq {
        if !planted!(LargeWriteOvertakes) {
            self.close(disk);
        }
        let blocks = buffer.blocks() - HEADER_BLOCKS;
        self.draft.push(
            Kind::Write,
            volume,
            block,
            blocks,
            &buffer.bytes()[BLOCK_BYTES..],
        );
        let seq = self.publish_last(disk);
        self.append(disk, epoch, buffer);
        seq
    }

    /// Enters the draft's last record in the overlay, so that reads find it. Returns its number.
    fn publish_last<M: Memory<Buffer = B>>(&self, disk: &mut Disk<M>) -> Seq {
        let (entry, seq) = (disk.log().next_number(), self.last_seq(disk));
        let extent = self
            .draft
            .records()
            .last()
            .and_then(|record| extent_of(record, entry, seq));
        disk.overlay_insert(extent.expect("client records are about blocks"));
        seq
    }

    pub(super) fn close<M: Memory<Buffer = B>>(&mut self, disk: &mut Disk<M>) {
        if let Some((mut buffer, epoch)) = self.open.take()
            && !self.draft.is_empty()
        {
            buffer.shrink(1 + self.draft.payload_blocks());
            self.append(disk, epoch, buffer);
        }
    }

    fn append<M: Memory<Buffer = B>>(&mut self, disk: &mut Disk<M>, epoch: Epoch, buffer: B) {
        append_draft(disk, epoch, &self.draft, buffer);
        self.draft.clear();
        self.has_appended = true;
    }

    /// Gives the next buffer its full size, because it may collect the writes of many turns.
    pub(super) fn expect_many(&mut self) {
        self.expected_blocks = OPEN_BLOCKS_MAX;
    }

    /// Whether the open batch has every record since the last release. If the log has some, a
    /// journal write starts anyway, and the open batch can share that write.
    pub(super) fn has_all_new_records(&self) -> bool {
        !self.draft.is_empty() && !self.has_appended
    }

    /// Closes the batch, so that the journal and the peers get all records.
    pub(super) fn release<M: Memory<Buffer = B>>(&mut self, disk: &mut Disk<M>) {
        self.close(disk);
        self.has_appended = false;
        if self.new_blocks > 0 {
            self.expected_blocks = std::mem::take(&mut self.new_blocks).next_power_of_two();
        }
    }

    pub(super) fn discard(&mut self) {
        self.open = None;
        self.draft.clear();
    }
}
