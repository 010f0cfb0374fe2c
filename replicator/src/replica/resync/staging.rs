//! What arrives for a resync, put into the stage in its order: batches of records, and blocks that were asked for.

use super::*;
use crate::journal::log::note_epoch;
use crate::store::block_set::BlockSet;

/// A range of blocks, group by group.
fn by_group(blocks: Range<u64>) -> impl Iterator<Item = (u64, Range<u64>)> {
    let groups = blocks.start / GROUP_BLOCKS..blocks.end.div_ceil(GROUP_BLOCKS);
    groups.map(move |group| {
        let (start, end) = (group * GROUP_BLOCKS, (group + 1) * GROUP_BLOCKS);
        (group, start.max(blocks.start)..end.min(blocks.end))
    })
}

/// A record that changes blocks, and which ones.
fn changed_blocks(record: &Descriptor) -> Option<(VolumeId, Range<u64>)> {
    let blocks = record.block..record.block + u64::from(record.blocks);
    matches!(record.kind, Kind::Write | Kind::Zero { .. }).then_some((record.volume, blocks))
}

impl<M: Memory> Replica<M> {
    /// What the stores have of some blocks, as far as they are to be those blocks later.
    pub(super) fn own_sums(
        &self,
        volume: VolumeId,
        blocks: Range<u64>,
    ) -> impl Iterator<Item = BlockSum> {
        let resync = self.resync.as_ref().expect("it is under way");
        let common = self.volumes().common_bytes(&resync.volumes.volumes, volume);
        // What was applied and can not be applied again may be in the sums and not in the stores.
        let are_others = self.damaged() || resync.in_place && resync.other_volumes;
        blocks.map(move |block| {
            if are_others || block >= common / BLOCK_BYTES_U64 {
                BlockSum::UNKNOWN
            } else {
                self.disk.sums().sum_for_sure(volume, block)
            }
        })
    }

    /// Takes what comes next, in order. `false` if it must wait.
    pub(in crate::replica) fn stage_next(&mut self, conn: ConnId, item: &Item<M::Buffer>) -> bool {
        let Some(resync) = self.resync.as_mut() else {
            return true;
        };
        match resync.phase {
            Phase::Run if resync.stream == Some(conn) => {}
            Phase::Job | Phase::Merge => return false,
            // It was asked for by an earlier question.
            _ => return resync.left == 0,
        }
        // So that it can be saved, all that is being written has to end now and then.
        let due = resync.save_is_due(self.env.config().lease_ns(), self.env.now());
        let pauses = due && resync.record == 0;
        if pauses || self.resync_holds() {
            return false;
        }
        match item {
            Item::Append(buffer) => self.stage_batch(conn, buffer),
            Item::Changed(changed) => self.stage_changed(changed),
            Item::Compared(blocks, data) => self.stage_blocks(conn, blocks, data.as_ref()),
        }
    }

    /// Whether the checksums are in memory of what is staged of some blocks, and of what the stores have.
    pub(super) fn resync_has_sums(&mut self, volume: VolumeId, blocks: Range<u64>) -> bool {
        let resync = self.resync.as_mut().expect("it is under way");
        let (env, stage) = (&mut self.env, &mut resync.stage);
        self.disk.load_staged(env, stage, volume, blocks.clone())
            & self.disk.load_sums(env, volume, blocks)
    }

    /// Which records changed the groups last that were asked about.
    fn stage_changed(&mut self, changed: &Changed) -> bool {
        let resync = self.resync.as_mut().expect("it is staged");
        let asked = resync.asked_about.filter(|a| a.0 == changed.token);
        let Some((_, volume, first)) = asked else {
            return true;
        };
        let end = resync
            .stage
            .groups(volume)
            .min(first + ASKED_GROUPS_MAX as u64);
        if first + (changed.groups.len() as u64) < end {
            // Its volumes have changed meanwhile: the record that says so is on its way.
            resync.asked_about = None;
            resync.retry_at = Some(self.env.now().after(RETRY_NS));
            return true;
        }
        let blocks = first * GROUP_BLOCKS..(end * GROUP_BLOCKS).min(resync.stage.blocks(volume));
        if !self.resync_has_sums(volume, blocks.clone()) {
            return false;
        }
        let mut had = Vec::new();
        if self.resync.as_ref().is_some_and(Resync::is_direct) {
            had = self.own_sums(volume, blocks.clone()).collect();
        }
        let base = self.disk.log().applied_id().seq;
        let resync = self.resync.as_mut().expect("it was just there");
        let name = resync.volumes.volumes.get(volume).map(|v| v.name);
        let elsewhere = name.is_some_and(|name| !self.disk.volumes().may_have(volume, &name));
        let mut opened = false;
        for ((group, blocks), &changed) in by_group(blocks).zip(&changed.groups) {
            if resync.is_known(volume, group) {
                continue;
            }
            let sums = self.disk.sums_mut();
            let is_as_made = if resync.is_direct() {
                // Without a log the stores hold what they were made with: zeroes, unless they were made of a seed. A group that was
                // opened before has to come, or nothing would be known of it ever again.
                let is_recorded = |block| sums.sum(volume, block) != BlockSum::UNKNOWN;
                let is_zero = |block| sums.sum_for_sure(volume, block) == BlockSum::ZERO;
                let mut blocks = blocks.clone();
                blocks.all(|block| is_zero(block) || base > Seq(0) && is_recorded(block))
            } else {
                // Of a volume that has another place here, or none, the stores have nothing.
                !resync.in_place && !elsewhere
            };
            let as_of = resync.stage.changed(volume, group);
            if (is_as_made && changed <= base) || (as_of > Seq(0) && changed <= as_of) {
                // What is here, or staged, is what it was then, and still is: at this place in the stream that is true. What comes after
                // it is staged if it is about this group.
                if !resync.is_recent(volume, group) {
                    resync.stage.set_changed(volume, group, resync.at.id.seq);
                    resync.unsaved_bytes += 1;
                }
                continue;
            }
            if as_of > Seq(0) {
                resync.stage.forget(volume, group);
            }
            if resync.is_direct() {
                // It will be written in place.
                opened |= sums.forget_sums(volume, blocks.start, blocks.end - blocks.start);
            }
        }
        resync.told = resync.told.max((volume, end));
        resync.asked_about = None;
        resync.answered = Some(Answered {
            volume,
            groups: first..end,
            had,
        });
        if opened {
            self.open_blocks();
        }
        true
    }

    /// Blocks are about to be written in place: that nothing is known of what the stores hold there has to be durable first.
    fn open_blocks(&mut self) {
        let resync = self.resync.as_mut().expect("it is staged");
        resync.phase = Phase::Job;
        let serial = resync.serial;
        self.disk.submit(Job::ForgetSums { serial });
    }

    /// That is durable: blocks may be written in place.
    pub(in crate::replica) fn blocks_are_open(&mut self, serial: u64) {
        let waits = |r: &&mut Resync| r.serial == serial && r.phase == Phase::Job;
        let Some(resync) = self.resync.as_mut().filter(waits) else {
            return;
        };
        resync.phase = resync.goes_on();
        // What ended meanwhile was not told, and the Primary may wait for that.
        if resync.phase == Phase::Run {
            self.say_staged();
        }
    }

    /// Writes what was brought to the stage, or in place.
    fn resync_write(&mut self, brought: Vec<(VolumeId, u64, Brought<M::Buffer>)>) {
        let resync = self.resync.as_mut().expect("it is staged");
        resync.left += u32::try_from(brought.len()).expect("few");
        if resync.left == 0 {
            resync.writing.clear();
        }
        for (volume, block, what) in brought {
            // In the stage one volume follows the other.
            let before = (0..volume.0).map(|v| resync.stage.blocks(VolumeId(v)));
            let in_place = resync.is_direct();
            let base = if in_place { 0 } else { before.sum() };
            let offset = (base + block) * BLOCK_BYTES_U64;
            let op = match what {
                Brought::Data(part) if in_place => DiskOp::StoreWrite {
                    volume,
                    offset,
                    parts: Parts::from_iter([part]),
                },
                Brought::Data(part) => DiskOp::SideWrite {
                    file: SideFile::Stage,
                    offset,
                    parts: Parts::from_iter([part]),
                },
                Brought::Zeroes(blocks) => DiskOp::StoreZero {
                    volume,
                    offset,
                    length: blocks * BLOCK_BYTES_U64,
                    may_deallocate: true,
                },
            };
            self.disk.write_staged(&mut self.env, resync.serial, op);
        }
    }

    fn stage_batch(&mut self, conn: ConnId, buffer: &M::Buffer) -> bool {
        let resync = self.resync.as_ref().expect("it is staged");
        // Once a part of it is staged, it was verified.
        let verified = if resync.record == 0 {
            batch::verify(buffer.bytes())
        } else {
            batch::read_header(buffer.bytes())
        };
        let Ok(header) = verified else {
            let reason = DropReason::Protocol("it sent a damaged batch");
            self.give_up(conn, reason);
            return true;
        };
        if header.last() <= resync.at.id.seq && resync.record == 0 {
            return true;
        }
        let wanted = self.disk.superblock();
        let follows =
            header.prev_id() == resync.at.id && header.prev_checksum == resync.at.checksum;
        let following = self.role.following();
        let later = following.is_some_and(|f| header.epoch > f.epoch);
        let ours = wanted.uuid == header.uuid && wanted.history == header.history;
        let volumes = &resync.volumes.volumes;
        let sense = self.records_make_sense(&header, buffer.bytes(), volumes);
        if !follows || later || !ours || !sense {
            let reason = DropReason::Protocol("it sent resync data out of sequence");
            self.give_up(conn, reason);
            return true;
        }
        if batch::volumes_of(buffer.bytes(), &header).is_some() {
            // What is staged is of other volumes.
            self.resync_again("the volumes changed");
            return true;
        }
        self.stage_records(&header, buffer)
    }

    /// Whether a batch can be staged: it is in memory what is staged of the blocks that it changes. Where the group of such a block is known
    /// already, and it is written in place, nothing is known of it any more, durably; of the others in that group the stores have what is
    /// recorded.
    fn may_stage(&mut self, header: &Header, buffer: &M::Buffer) -> bool {
        let resync = self.resync.as_mut().expect("it is staged");
        let (bytes, staged) = (buffer.bytes(), resync.record);
        let records = || batch::descriptors(bytes, header).skip(staged).flatten();
        let changes = || records().filter_map(|record| changed_blocks(&record));
        let mut has_all = true;
        for (volume, blocks) in changes() {
            let (env, stage) = (&mut self.env, &mut resync.stage);
            has_all &= self.disk.load_staged(env, stage, volume, blocks);
        }
        if !has_all || !resync.is_direct() || resync.opened == header.last_id() {
            return has_all;
        }
        resync.opened = header.last_id();
        let mut opened = false;
        for (volume, blocks) in changes() {
            for (_, part) in by_group(blocks).filter(|(g, _)| resync.is_known(volume, *g)) {
                let sums = self.disk.sums_mut();
                opened |= sums.forget_sums(volume, part.start, part.end - part.start);
            }
        }
        if opened {
            self.open_blocks();
        }
        !opened
    }

    /// Stages the records of a batch, in order; those that overlap wait for each other. `false` until all are there.
    fn stage_records(&mut self, header: &Header, buffer: &M::Buffer) -> bool {
        if !self.may_stage(header, buffer) {
            return false;
        }
        let resync = self.resync.as_mut().expect("it is staged");
        let mut brought = Vec::new();
        let records = batch::descriptors(buffer.bytes(), header).skip(resync.record);
        for record in records {
            let record = record.expect("it was verified");
            if let Some((volume, blocks)) = changed_blocks(&record) {
                if !resync.may_write(volume, &blocks) {
                    break;
                }
                let seq = Seq(header.first.0 + resync.record as u64);
                let is_write = record.kind == Kind::Write;
                // Where the contents of a block are in the batch.
                let place = |block: u64| {
                    let n = u32::try_from(block - blocks.start).expect("384 blocks");
                    record.payload + n
                };
                for (group, part) in by_group(blocks.clone()) {
                    if !resync.is_known(volume, group) {
                        continue;
                    }
                    let count = part.end - part.start;
                    let sum = |block| {
                        if is_write {
                            BlockSum::of_crc(batch::crc_of(buffer.bytes(), place(block)))
                        } else {
                            BlockSum::ZERO
                        }
                    };
                    resync.stage.write(volume, part.start, count, seq, sum);
                    resync.unsaved_bytes += count * BLOCK_BYTES_U64;
                    resync.through = resync.through.max(seq);
                    if is_write {
                        let count = u32::try_from(count).expect("16 blocks");
                        let data = buffer.slice(place(part.start), count);
                        brought.push((volume, part.start, Brought::Data(data)));
                    } else if resync.is_direct() {
                        brought.push((volume, part.start, Brought::Zeroes(count)));
                    }
                }
                if is_write || resync.is_direct() {
                    resync.writing.push((volume, blocks));
                }
            }
            resync.record += 1;
        }
        self.resync_write(brought);
        let resync = self.resync.as_mut().expect("it is staged");
        if resync.record < usize::from(header.records) {
            return false;
        }
        resync.record = 0;
        resync.at = Tail {
            id: header.last_id(),
            position: 0,
            blocks: header.blocks(),
            checksum: header.checksum,
        };
        resync.through = resync.through.max(header.last());
        note_epoch(&mut resync.epochs, header);
        if let Some(config) = batch::config_of(buffer.bytes(), header) {
            let at = header.last_id();
            resync.config = Some(ConfigAt { at, config });
        }
        if resync.left == 0 {
            self.say_staged();
        }
        true
    }

    /// Tells the Primary how far this node is: there is room for more.
    pub(super) fn say_staged(&mut self) {
        let Some(following) = self.role.following() else {
            return;
        };
        let resync = self.resync.as_ref().expect("it is staged");
        let frame = Frame::Staged {
            epoch: following.epoch,
            seq: resync.at.id.seq,
            left_bytes: resync.left_bytes(),
            total_bytes: resync.total_bytes,
        };
        self.send(following.conn, frame);
    }

    /// Blocks that were asked for. `false` if they have to wait for what is being written.
    fn stage_blocks(&mut self, conn: ConnId, blocks: &Compared, data: Option<&M::Buffer>) -> bool {
        let resync = self.resync.as_mut().expect("it is staged");
        let Some(index) = resync.asks.iter().position(|a| a.token == blocks.token) else {
            return true;
        };
        if blocks.sums.is_empty() {
            // The Primary can not give them now: it may be mending them.
            resync.asks_again(index);
            resync.retry_at = Some(self.env.now().after(RETRY_NS));
            return true;
        }
        let ask = resync.asks[index].clone();
        let (volume, first, in_place) = (ask.volume, ask.blocks.start, resync.is_direct());
        if !resync.may_write(volume, &ask.blocks)
            || !self.resync_has_sums(volume, ask.blocks.clone())
        {
            return false;
        }
        let has = if in_place {
            ask.has
        } else {
            self.own_sums(volume, ask.blocks.clone()).collect()
        };
        let resync = self.resync.as_mut().expect("it is staged");
        // The contents of what is given come one after the other.
        let is_given = |(n, at): (usize, u32)| {
            let bytes = data.and_then(|d| d.bytes().get(n * BLOCK_BYTES..(n + 1) * BLOCK_BYTES));
            let sum = blocks.sums.get(at as usize);
            let block = first + u64::from(at);
            bytes.is_some_and(|bytes| sum.is_some_and(|s| s.admits(volume, block, bytes)))
        };
        let is_sound = blocks.sums.len() as u64 == ask.blocks.end - first
            && !blocks.sums.contains(&BlockSum::UNKNOWN)
            && blocks.given.iter().enumerate().all(is_given);
        if !is_sound {
            let reason = DropReason::Protocol("it sent damaged blocks");
            self.give_up(conn, reason);
            return true;
        }
        let (mut kept, mut zeroed) = (BlockSet::default(), BlockSet::default());
        for (at, &sum) in (0..).zip(&blocks.sums) {
            if blocks.given.has(at) {
                continue;
            }
            if sum == has[at as usize] {
                kept.add(at, 1);
            } else if blocks.lost.has(at) {
                // What should be there is known, and nobody has it: whatever is there instead is a bad block.
            } else if sum == BlockSum::ZERO {
                zeroed.add(at, 1);
            } else {
                // What is here was another when it was asked.
                resync.asks_again(index);
                return true;
            }
        }
        let as_of = blocks.through.max(resync.at.id.seq);
        resync.through = resync.through.max(as_of);
        for (group, _) in by_group(ask.blocks.clone()) {
            resync.stage.forget(volume, group);
        }
        let count = ask.blocks.end - first;
        let place = |block: u64| u32::try_from(block - first).expect("256 blocks");
        resync.stage.write(volume, first, count, as_of, |block| {
            if kept.has(place(block)) && !in_place {
                BlockSum::UNKNOWN
            } else {
                blocks.sums[place(block) as usize]
            }
        });
        for (group, mut part) in by_group(ask.blocks.clone()) {
            if !in_place && part.any(|block| kept.has(place(block))) {
                resync.stage.mark(volume, group);
            }
        }
        resync.unsaved_bytes += count * BLOCK_BYTES_U64;
        resync.asks.remove(index);
        let (mut brought, mut from) = (Vec::new(), 0);
        for run in blocks.given.runs() {
            let count = run.end - run.start;
            let part = data.expect("it was compared").slice(from, count);
            brought.push((volume, first + u64::from(run.start), Brought::Data(part)));
            from += count;
        }
        // In place, zeroes have to be written too.
        for run in zeroed.runs().filter(|_| in_place) {
            let zeroes = Brought::Zeroes(u64::from(run.end - run.start));
            brought.push((volume, first + u64::from(run.start), zeroes));
        }
        resync.writing.push((volume, ask.blocks));
        self.resync_write(brought);
        true
    }

    /// Answers have their place among the records.
    pub(in crate::replica) fn queue_for_stage(&mut self, conn: ConnId, item: Item<M::Buffer>) {
        if !self.role.follows(conn) || !self.stages(conn) {
            return;
        }
        if let Some(follower) = self.role.follower_mut()
            && !follower.take(item)
        {
            let reason = DropReason::Protocol("it sent blocks that were not requested");
            self.give_up(conn, reason);
        }
    }
}
