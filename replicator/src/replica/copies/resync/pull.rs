//! The requests of a resync: for the record stream, for lists of changes, and for blocks.

use super::transfer::{BlockRequest, Listed, Phase, Sums, Transfer};
use super::{Context, Event, Resync};
use crate::journal::log::Tail;
use crate::memory::Memory;
use crate::store::sums::{GROUP_BLOCKS, PAGE_GROUPS};
use crate::types::*;
use crate::wire::frame::{ASKED_BLOCKS_MAX, Compare, Frame, ResyncFrom};

/// The most groups or known pages that one scan examines, so that a turn stays short.
const SCANNED_MAX: usize = 1024 * PAGE_GROUPS;
/// The most groups in one request for blocks.
const GROUPS_MAX: u64 = ASKED_BLOCKS_MAX as u64 / GROUP_BLOCKS;

impl Resync {
    /// Handles the Primary's answer that starts the stream.
    pub(crate) fn on_stream_start<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        conn: ConnId,
        from: ResyncFrom,
    ) {
        let serial = cx.env.next_token();
        let is_asker = |t: &&mut Transfer| {
            t.source == Some(conn) && t.phase == Phase::Requested && t.token == from.token
        };
        let Some(transfer) = self.transfer.as_mut().filter(is_asker) else {
            return;
        };
        cx.events.push(Event::DiscardQueued(conn));
        let volumes = &from.volumes.volumes;
        let has_other_slots = transfer.is_in_place && !volumes.has_same_places(cx.disk.volumes());
        if transfer.has_sizes_of(volumes) && has_other_slots == transfer.has_other_slots {
            transfer.follow_stream(cx, conn, from);
        } else if transfer.is_empty() {
            transfer.reset(from.volumes, serial);
            transfer.has_other_slots = has_other_slots;
        } else {
            // The old stage is cleared first, because the new volumes may need its space.
            self.restart(cx, "the Primary has other volumes");
        }
    }
}

impl Transfer {
    pub(super) fn request_stream<M: Memory>(&mut self, cx: &mut Context<'_, M>) {
        let token = cx.env.next_token();
        let Some(conn) = self.source else {
            self.phase = Phase::Preparing;
            return;
        };
        (self.token, self.phase) = (token, Phase::Requested);
        (self.listed, self.list_request) = (None, None);
        self.requests.clear();
        (self.next_record, self.unlocked_batch) = (0, RecordId::NONE);
        let (staged, committed) = (self.at.id, self.committed);
        cx.events.push(Event::Send(
            conn,
            Frame::ResyncAsk {
                token,
                staged,
                committed,
            },
        ));
    }

    fn follow_stream<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        conn: ConnId,
        from: ResyncFrom,
    ) {
        let common = from.common.min(self.at.id.seq);
        if common < self.at.id.seq || common < self.through {
            self.stage.forget_after(common);
            self.through = self.through.min(common);
        }
        // Known groups stay known only if the new stream continues the old one without a gap.
        self.since = if from.at.seq == common {
            self.since.min(common)
        } else {
            from.at.seq
        };
        self.at = Tail {
            id: from.at,
            position: 0,
            blocks: from.blocks,
            checksum: from.checksum,
        };
        self.through = self.through.max(from.at.seq);
        (self.config, self.volumes, self.epochs) = (Some(from.config), from.volumes, from.epochs);
        self.write_leases = from.write_leases.unwrap_or_default();
        (self.stream, self.phase) = (Some(conn), Phase::Running);
        (self.scan, self.saved_at) = ((VolumeId(0), 0), cx.env.now());
        self.total_bytes = self.total_bytes.max(self.left_bytes());
        cx.env.info(format!(
            "resync: receiving records after {}; staged earlier through {common}",
            from.at
        ));
        self.report_progress(cx);
    }

    /// Requests the next missing groups, or the list of changes that covers them. Returns whether
    /// another request may follow.
    pub(super) fn request_next<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        conn: ConnId,
    ) -> bool {
        let Some((volume, group)) = self.next_missing(cx) else {
            return false;
        };
        let covers = |l: &&Listed| l.volume == volume && l.groups.contains(&group);
        let Some(listed_end) = self.listed.as_ref().filter(covers).map(|l| l.groups.end) else {
            if self.list_request.is_none() {
                // Lists cover whole pages, because an unchanged page needs no write.
                let group = group - group % PAGE_GROUPS as u64;
                let (token, since) = (cx.env.next_token(), cx.disk.log().applied_id().seq);
                self.list_request = Some((token, volume, group));
                cx.events.push(Event::Send(
                    conn,
                    Frame::ChangedAsk {
                        token,
                        volume,
                        group,
                        since,
                    },
                ));
            }
            return false;
        };
        let end = listed_end.min(group + GROUPS_MAX);
        if self.requests.is_full()
            || !self.load_sums(cx, volume, group * GROUP_BLOCKS..end * GROUP_BLOCKS)
        {
            return false;
        }
        // One request covers a run of consecutive missing groups.
        let end = (group..end)
            .find(|g| !self.lacks(volume, *g))
            .unwrap_or(end);
        let blocks = group * GROUP_BLOCKS..(end * GROUP_BLOCKS).min(self.stage.blocks(volume));
        let own_sums: Sums = match self.listed.as_ref().filter(|l| !l.former_sums.is_empty()) {
            Some(listed) => {
                let former = listed
                    .former_sums
                    .iter()
                    .zip(listed.groups.start * GROUP_BLOCKS..);
                former
                    .filter(|(_, block)| blocks.contains(block))
                    .map(|(sum, _)| *sum)
                    .collect()
            }
            None => self.store_sums(cx.disk, volume, blocks.clone()).collect(),
        };
        let token = cx.env.next_token();
        let compare = Compare {
            token,
            volume,
            block: blocks.start,
            sums: own_sums.clone(),
        };
        self.requests.push(BlockRequest {
            token,
            volume,
            blocks,
            own_sums,
        });
        cx.events
            .push(Event::Send(conn, Frame::Compare(Box::new(compare))));
        true
    }

    /// The next group that is neither known nor requested. `None` if there is none, or if the scan
    /// has to wait.
    fn next_missing<M: Memory>(&mut self, cx: &mut Context<'_, M>) -> Option<(VolumeId, u64)> {
        let mut scanned = 0;
        while self.scan.0.0 < self.stage.volumes() {
            let (volume, group) = self.scan;
            if group >= self.stage.groups(volume) {
                self.scan = (VolumeId(volume.0 + 1), 0);
                continue;
            }
            if scanned == 0 || group.is_multiple_of(PAGE_GROUPS as u64) {
                let page = group * GROUP_BLOCKS..(group + PAGE_GROUPS as u64) * GROUP_BLOCKS;
                if !cx.disk.load_staged(cx.env, &mut self.stage, volume, page) {
                    return None;
                }
                if scanned >= SCANNED_MAX {
                    self.retry_at = Some(cx.env.now().after(1));
                    return None;
                }
            }
            scanned += 1;
            if group.is_multiple_of(PAGE_GROUPS as u64) && self.is_page_known(volume, group) {
                self.scan = (volume, group + PAGE_GROUPS as u64);
                continue;
            }
            if self.lacks(volume, group) {
                return Some(self.scan);
            }
            self.scan = (volume, group + 1);
        }
        None
    }

    /// Tells the Primary how much is staged, which opens its send window.
    pub(super) fn report_progress<M: Memory>(&self, cx: &mut Context<'_, M>) {
        if let Some(upstream) = cx.role.upstream() {
            let frame = Frame::Staged {
                epoch: upstream.epoch,
                seq: self.at.id.seq,
                left_bytes: self.left_bytes(),
                total_bytes: self.total_bytes,
            };
            cx.events.push(Event::Send(upstream.conn, frame));
        }
    }
}
