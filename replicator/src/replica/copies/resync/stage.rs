//! Writes the Primary's stream to the stage, in order: batches of records, and the requested
//! blocks.

use std::ops::Range;

use arrayvec::ArrayVec;

use super::transfer::{Listed, Phase, Transfer};
use super::{Context, Event, RETRY_NS, Resync};
use crate::disk::{Disk, Job};
use crate::io::{DiskOp, Parts, SideFile};
use crate::journal::batch::{self, Descriptor, Header, Kind};
use crate::journal::log::{Tail, note_epoch};
use crate::memory::{Buffer, Memory};
use crate::meta::config::ConfigAt;
use crate::replica::common::append::records_are_valid;
use crate::replica::common::fault::Fault;
use crate::replica::common::local::is_damaged;
use crate::replica::common::role::StreamItem;
use crate::store::block_set::BlockSet;
use crate::store::sums::{BlockSum, GROUP_BLOCKS, PAGE_GROUPS};
use crate::types::*;
use crate::wire::frame::{ASKED_GROUPS_MAX, Changed, Compared};

/// The contents of one write to the stage or a store.
enum Contents<B> {
    Data(B),
    /// This many zero blocks. Only a direct transfer writes zeroes; the stage's table suffices
    /// otherwise.
    Zeroes(u64),
}

/// The result of offering one item of the stream.
enum Staged {
    Done,
    /// Offer the item again later.
    Wait,
    /// The item changes the volumes, so the stage is useless.
    VolumesChanged,
}

/// Splits a range of blocks at the group boundaries.
fn by_group(blocks: Range<u64>) -> impl Iterator<Item = (u64, Range<u64>)> {
    let groups = blocks.start / GROUP_BLOCKS..blocks.end.div_ceil(GROUP_BLOCKS);
    groups.map(move |group| {
        let (start, end) = (group * GROUP_BLOCKS, (group + 1) * GROUP_BLOCKS);
        (group, start.max(blocks.start)..end.min(blocks.end))
    })
}

/// The blocks that a record changes; `None` for a control record.
fn changed_blocks(record: &Descriptor) -> Option<(VolumeId, Range<u64>)> {
    let blocks = record.block..record.block + u64::from(record.blocks);
    matches!(record.kind, Kind::Write | Kind::Zero { .. }).then_some((record.volume, blocks))
}

impl Resync {
    /// Stages the next item from `conn`. Returns `false` if it must be offered again later.
    pub(crate) fn offer<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        conn: ConnId,
        item: &StreamItem<M::Buffer>,
    ) -> bool {
        let Some(transfer) = &mut self.transfer else {
            return true;
        };
        match transfer.phase {
            Phase::Running if transfer.stream == Some(conn) => {}
            Phase::DiskJob | Phase::Merging => return false,
            // The item belongs to an earlier stream, and is dropped.
            _ => return transfer.writes_in_flight == 0,
        }
        // A save needs all writes to end, so the stream pauses between batches when one is due.
        let is_save_due = transfer.is_save_due(cx.env.config().lease_ns(), cx.env.now());
        if is_save_due && transfer.next_record == 0 || transfer.is_complete(cx.disk) {
            return false;
        }
        let result = match item {
            StreamItem::Batch(buffer) => transfer.stage_batch(cx, buffer),
            StreamItem::Changed(changed) => Ok(transfer.stage_list(cx, changed)),
            StreamItem::Compared(blocks, data) => transfer.stage_blocks(cx, blocks, data.as_ref()),
        };
        match result {
            Ok(Staged::Done) => {}
            Ok(Staged::Wait) => return false,
            Ok(Staged::VolumesChanged) => self.restart(cx, "the volumes changed"),
            Err(violation) => cx
                .events
                .push(Event::Fault(Fault::protocol(conn, violation))),
        }
        true
    }

    /// Handles the end of [`Job::ForgetSums`]: the blocks may now be written in place.
    pub(crate) fn on_sums_forgotten<M: Memory>(&mut self, cx: &mut Context<'_, M>, serial: u64) {
        if let Some(transfer) = self.current(serial).filter(|t| t.phase == Phase::DiskJob) {
            transfer.resume_after_job();
            // Writes that ended during the job were not reported, and the Primary may wait for
            // that.
            if transfer.phase == Phase::Running {
                transfer.report_progress(cx);
            }
        }
    }
}

impl Transfer {
    /// The checksums of the stores' blocks, or `UNKNOWN` for blocks that the resync cannot reuse.
    pub(super) fn store_sums<M: Memory>(
        &self,
        disk: &Disk<M>,
        volume: VolumeId,
        blocks: Range<u64>,
    ) -> impl Iterator<Item = BlockSum> {
        let common = disk.volumes().common_bytes(&self.volumes.volumes, volume) / BLOCK_BYTES_U64;
        // With a damaged log, a lost record may have reached the checksum table but not the store.
        let is_untrusted = is_damaged(disk) || self.is_in_place && self.has_other_slots;
        blocks.map(move |block| {
            if !is_untrusted && block < common {
                disk.sums().sum_for_sure(volume, block)
            } else {
                BlockSum::UNKNOWN
            }
        })
    }

    /// Loads the blocks' pages of both checksum tables. Returns whether both are in memory.
    pub(super) fn load_sums<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        volume: VolumeId,
        blocks: Range<u64>,
    ) -> bool {
        let has_staged = cx
            .disk
            .load_staged(cx.env, &mut self.stage, volume, blocks.clone());
        cx.disk.load_sums(cx.env, volume, blocks) && has_staged
    }

    /// Processes a list of the records that last changed each group. Unchanged groups become known
    /// at once.
    fn stage_list<M: Memory>(&mut self, cx: &mut Context<'_, M>, list: &Changed) -> Staged {
        let Some((_, volume, first)) = self.list_request.filter(|(token, ..)| *token == list.token)
        else {
            return Staged::Done;
        };
        let end = self
            .stage
            .groups(volume)
            .min(first + ASKED_GROUPS_MAX as u64);
        if first + (list.groups.len() as u64) < end {
            // The Primary's volume has shrunk, and that record follows in the stream.
            (self.list_request, self.retry_at) = (None, Some(cx.env.now().after(RETRY_NS)));
            return Staged::Done;
        }
        let blocks = first * GROUP_BLOCKS..(end * GROUP_BLOCKS).min(self.stage.blocks(volume));
        let has_pages = match self.is_direct() {
            true => self.load_sums(cx, volume, blocks.clone()),
            false => (cx.disk).load_staged(cx.env, &mut self.stage, volume, blocks.clone()),
        };
        if !has_pages {
            return Staged::Wait;
        }
        let mut former_sums = Vec::new();
        if self.is_direct() {
            former_sums.extend(self.store_sums(cx.disk, volume, blocks.clone()));
        }
        let base = cx.disk.log().applied_id().seq;
        let is_unchanged = |(group, changed): (u64, &Seq)| {
            *changed <= base && self.is_store_at_base(cx.disk, volume, group)
        };
        let unchanged: ArrayVec<_, ASKED_GROUPS_MAX> =
            (first..end).zip(&list.groups).map(is_unchanged).collect();
        let pages = (first..end).step_by(PAGE_GROUPS);
        for (group, page) in pages.zip(unchanged.chunks(PAGE_GROUPS)) {
            if !page.contains(&false) {
                self.stage.pass_page(volume, group, self.at.id.seq);
            }
        }
        let mut has_forgotten = false;
        let groups = by_group(blocks).zip(&list.groups).zip(unchanged);
        for (((group, blocks), &changed), is_unchanged) in groups {
            if self.is_known(volume, group) {
                continue;
            }
            let staged_as_of = self.stage.changed(volume, group);
            if is_unchanged || staged_as_of > Seq(0) && changed <= staged_as_of {
                // The local copy is current at this point of the stream. Later records about the
                // group will be staged.
                if !self.is_recent(volume, group) {
                    self.stage.set_changed(volume, group, self.at.id.seq);
                    self.unsaved_bytes += 1;
                }
                continue;
            }
            if staged_as_of > Seq(0) {
                self.stage.forget(volume, group);
            }
            if self.is_direct() {
                let sums = cx.disk.sums_mut();
                has_forgotten |= sums.forget_sums(volume, blocks.start, blocks.end - blocks.start);
            }
        }
        let passed_end =
            self.pass_pages(cx.disk, volume, end..end + u64::from(list.unchanged_after));
        self.listed_until = self.listed_until.max((volume, passed_end));
        self.list_request = None;
        self.listed = Some(Listed {
            volume,
            groups: first..end,
            former_sums,
        });
        if has_forgotten {
            self.persist_forgotten_sums(cx.disk);
        }
        Staged::Done
    }

    /// Whether the stores have a group as of their last applied record. A direct transfer needs its
    /// checksums in memory.
    fn is_store_at_base<M: Memory>(&self, disk: &Disk<M>, volume: VolumeId, group: u64) -> bool {
        if !self.is_direct() {
            let name = self.volumes.volumes.get(volume).map(|v| v.name);
            return !self.is_in_place
                && name.is_none_or(|name| disk.volumes().may_have(volume, &name));
        }
        // Without a log, only zeroes can be trusted, because the store may be a seed. A group whose
        // checksums were forgotten must be fetched, or they would stay unknown.
        let (sums, has_log) = (disk.sums(), disk.log().applied_id().seq > Seq(0));
        let end = self.stage.blocks(volume).min((group + 1) * GROUP_BLOCKS);
        (group * GROUP_BLOCKS..end).all(|block| {
            sums.sum_for_sure(volume, block) == BlockSum::ZERO
                || has_log && sums.sum(volume, block) != BlockSum::UNKNOWN
        })
    }

    /// Makes whole pages of `unchanged` groups known, up to the first one that needs a list. Returns
    /// the first group that is left.
    fn pass_pages<M: Memory>(
        &mut self,
        disk: &Disk<M>,
        volume: VolumeId,
        unchanged: Range<u64>,
    ) -> u64 {
        let (mut first, groups) = (unchanged.start, self.stage.groups(volume));
        while first < groups {
            let end = groups.min(first + PAGE_GROUPS as u64);
            // A direct transfer judges each block, and only a page of zeroes needs no read for that.
            let is_at_base = match self.is_direct() {
                true => disk.sums().is_page_zero(volume, first),
                false => self.is_store_at_base(disk, volume, first),
            };
            let is_current = end <= unchanged.end && is_at_base;
            if !is_current || !self.stage.pass_page(volume, first, self.at.id.seq) {
                break;
            }
            first = end;
        }
        first
    }

    /// Before blocks are written in place, their checksums must durably be unknown (C3).
    fn persist_forgotten_sums<M: Memory>(&mut self, disk: &mut Disk<M>) {
        self.phase = Phase::DiskJob;
        disk.submit(Job::ForgetSums {
            serial: self.serial,
        });
    }

    fn write<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        writes: Vec<(VolumeId, u64, Contents<M::Buffer>)>,
    ) {
        self.writes_in_flight += u32::try_from(writes.len()).expect("a batch has few writes");
        if self.writes_in_flight == 0 {
            self.writing.clear();
        }
        for (volume, block, contents) in writes {
            let offset = block * BLOCK_BYTES_U64;
            let op = match contents {
                Contents::Data(part) if self.is_direct() => DiskOp::StoreWrite {
                    volume,
                    offset,
                    parts: Parts::from_iter([part]),
                },
                Contents::Data(part) => {
                    // The stage holds the volumes one after another.
                    let before: u64 = (0..volume.0).map(|v| self.stage.blocks(VolumeId(v))).sum();
                    DiskOp::SideWrite {
                        file: SideFile::Stage,
                        offset: before * BLOCK_BYTES_U64 + offset,
                        parts: Parts::from_iter([part]),
                    }
                }
                Contents::Zeroes(blocks) => DiskOp::StoreZero {
                    volume,
                    offset,
                    length: blocks * BLOCK_BYTES_U64,
                    may_deallocate: true,
                },
            };
            cx.disk.write_staged(cx.env, self.serial, op);
        }
    }

    /// Verifies a batch and stages its records. The error names the Primary's protocol violation.
    fn stage_batch<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        buffer: &M::Buffer,
    ) -> Result<Staged, &'static str> {
        // A partly staged batch was verified already.
        let header = if self.next_record == 0 {
            batch::verify(buffer.bytes())
        } else {
            batch::read_header(buffer.bytes())
        };
        let header = header.map_err(|_| crate::io::DropReason::DAMAGED_BATCH)?;
        if header.last() <= self.at.id.seq && self.next_record == 0 {
            return Ok(Staged::Done);
        }
        let superblock = cx.disk.superblock();
        let is_next = (header.prev_id(), header.prev_checksum) == (self.at.id, self.at.checksum)
            && cx
                .role
                .upstream()
                .is_none_or(|upstream| header.epoch <= upstream.epoch)
            && (header.uuid, header.history) == (superblock.uuid, superblock.history)
            && records_are_valid(&header, buffer.bytes(), &self.volumes.volumes);
        if !is_next {
            return Err("it sent resync data out of sequence");
        }
        if batch::volumes_of(buffer.bytes(), &header).is_some() {
            return Ok(Staged::VolumesChanged);
        }
        if !self.prepare_batch(cx, &header, buffer) {
            return Ok(Staged::Wait);
        }
        Ok(self.stage_records(cx, &header, buffer))
    }

    /// Loads the stage's checksum pages for a batch. For a direct transfer, also forgets the
    /// checksums of the blocks that it will overwrite. Returns whether the batch can be staged now.
    fn prepare_batch<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        header: &Header,
        buffer: &M::Buffer,
    ) -> bool {
        let staged = self.next_record;
        let records = || {
            batch::descriptors(buffer.bytes(), header)
                .skip(staged)
                .flatten()
        };
        let changes = || records().filter_map(|record| changed_blocks(&record));
        let mut has_pages = true;
        for (volume, blocks) in changes() {
            has_pages &= cx.disk.load_staged(cx.env, &mut self.stage, volume, blocks);
        }
        if !has_pages || !self.is_direct() || self.unlocked_batch == header.last_id() {
            return has_pages;
        }
        self.unlocked_batch = header.last_id();
        let mut has_forgotten = false;
        for (volume, blocks) in changes() {
            for (_, part) in by_group(blocks).filter(|(group, _)| self.is_known(volume, *group)) {
                has_forgotten |=
                    cx.disk
                        .sums_mut()
                        .forget_sums(volume, part.start, part.end - part.start);
            }
        }
        if has_forgotten {
            self.persist_forgotten_sums(cx.disk);
        }
        !has_forgotten
    }

    /// Stages a batch's records in order, and stops at one that overlaps a write in flight.
    fn stage_records<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        header: &Header,
        buffer: &M::Buffer,
    ) -> Staged {
        let mut writes = Vec::new();
        for record in batch::descriptors(buffer.bytes(), header).skip(self.next_record) {
            let record = record.expect("the batch was verified");
            if let Some((volume, blocks)) = changed_blocks(&record) {
                if !self.may_write(volume, &blocks) {
                    break;
                }
                let seq = Seq(header.first.0 + self.next_record as u64);
                let has_data = record.kind == Kind::Write;
                let payload_index = |block: u64| {
                    record.payload
                        + u32::try_from(block - blocks.start).expect("at most 384 blocks")
                };
                for (group, part) in by_group(blocks.clone()) {
                    if !self.is_known(volume, group) {
                        continue;
                    }
                    let count = part.end - part.start;
                    self.stage.write(volume, part.start, count, seq, |block| {
                        if has_data {
                            BlockSum::of_crc(batch::crc_of(buffer.bytes(), payload_index(block)))
                        } else {
                            BlockSum::ZERO
                        }
                    });
                    self.unsaved_bytes += count * BLOCK_BYTES_U64;
                    self.through = self.through.max(seq);
                    if has_data {
                        let count = u32::try_from(count).expect("at most 16 blocks");
                        let data = buffer.slice(payload_index(part.start), count);
                        writes.push((volume, part.start, Contents::Data(data)));
                    } else if self.is_direct() {
                        writes.push((volume, part.start, Contents::Zeroes(count)));
                    }
                }
                if has_data || self.is_direct() {
                    self.writing.push((volume, blocks));
                }
            }
            self.next_record += 1;
        }
        self.write(cx, writes);
        if self.next_record < usize::from(header.records) {
            return Staged::Wait;
        }
        self.next_record = 0;
        let id = header.last_id();
        self.at = Tail {
            id,
            position: 0,
            blocks: header.blocks(),
            checksum: header.checksum,
        };
        self.through = self.through.max(id.seq);
        note_epoch(&mut self.epochs, header);
        if let Some(config) = batch::config_of(buffer.bytes(), header) {
            self.config = Some(ConfigAt { at: id, config });
        }
        if let Some(leases) = batch::write_leases_of(buffer.bytes(), header) {
            self.write_leases = leases;
        }
        if self.writes_in_flight == 0 {
            self.report_progress(cx);
        }
        Staged::Done
    }

    /// Stages the answer to a request for blocks. The error names the Primary's protocol violation.
    fn stage_blocks<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        answer: &Compared,
        data: Option<&M::Buffer>,
    ) -> Result<Staged, &'static str> {
        let Some(index) = self.requests.iter().position(|r| r.token == answer.token) else {
            return Ok(Staged::Done);
        };
        if answer.sums.is_empty() {
            // The Primary cannot supply the blocks now, for example during a repair.
            self.repeat_request(index);
            self.retry_at = Some(cx.env.now().after(RETRY_NS));
            return Ok(Staged::Done);
        }
        let request = self.requests[index].clone();
        let (volume, blocks, is_direct) = (request.volume, request.blocks, self.is_direct());
        if !self.may_write(volume, &blocks) || !self.load_sums(cx, volume, blocks.clone()) {
            return Ok(Staged::Wait);
        }
        if !is_intact(answer, data, volume, &blocks) {
            return Err(crate::io::DropReason::DAMAGED_BLOCKS);
        }
        let own_sums = if is_direct {
            request.own_sums
        } else {
            self.store_sums(cx.disk, volume, blocks.clone()).collect()
        };
        let (mut kept, mut zeroed) = (BlockSet::default(), BlockSet::default());
        for (at, &sum) in (0..)
            .zip(&answer.sums)
            .filter(|(at, _)| !answer.given.has(*at))
        {
            if sum == own_sums[at as usize] {
                kept.add(at, 1);
            } else if answer.lost.has(at) {
                // No node has the block. Recording its checksum makes the local copy a bad block.
            } else if sum == BlockSum::ZERO {
                zeroed.add(at, 1);
            } else {
                // The local block has changed since the request.
                self.repeat_request(index);
                return Ok(Staged::Done);
            }
        }
        let as_of = answer.through.max(self.at.id.seq);
        self.through = self.through.max(as_of);
        for (group, _) in by_group(blocks.clone()) {
            self.stage.forget(volume, group);
        }
        let (first, count) = (blocks.start, blocks.end - blocks.start);
        let index_of = |block: u64| u32::try_from(block - first).expect("at most 256 blocks");
        // In the stage's table, an unknown checksum in a marked group means that the store has the
        // block.
        let stays_in_store = |block| !is_direct && kept.has(index_of(block));
        self.stage.write(volume, first, count, as_of, |block| {
            if stays_in_store(block) {
                BlockSum::UNKNOWN
            } else {
                answer.sums[index_of(block) as usize]
            }
        });
        for (group, mut part) in by_group(blocks.clone()) {
            if part.any(stays_in_store) {
                self.stage.mark(volume, group);
            }
        }
        self.unsaved_bytes += count * BLOCK_BYTES_U64;
        self.requests.remove(index);
        let (mut writes, mut from) = (Vec::new(), 0);
        for run in answer.given.runs() {
            let part = data
                .expect("the answer is intact")
                .slice(from, run.end - run.start);
            writes.push((volume, first + u64::from(run.start), Contents::Data(part)));
            from += run.end - run.start;
        }
        for run in zeroed.runs().filter(|_| is_direct) {
            let zeroes = Contents::Zeroes(u64::from(run.end - run.start));
            writes.push((volume, first + u64::from(run.start), zeroes));
        }
        self.writing.push((volume, blocks));
        self.write(cx, writes);
        Ok(Staged::Done)
    }
}

/// Whether an answer has a checksum for each requested block, and matching contents for each block
/// that it gives. The contents are packed in `data`.
fn is_intact<B: Buffer>(
    answer: &Compared,
    data: Option<&B>,
    volume: VolumeId,
    blocks: &Range<u64>,
) -> bool {
    let matches = |(n, at): (usize, u32)| {
        let bytes = data.and_then(|d| d.bytes().get(n * BLOCK_BYTES..(n + 1) * BLOCK_BYTES));
        let pair = bytes.zip(answer.sums.get(at as usize));
        pair.is_some_and(|(bytes, sum)| sum.admits(volume, blocks.start + u64::from(at), bytes))
    };
    answer.sums.len() as u64 == blocks.end - blocks.start
        && !answer.sums.contains(&BlockSum::UNKNOWN)
        && answer.given.iter().enumerate().all(matches)
}
