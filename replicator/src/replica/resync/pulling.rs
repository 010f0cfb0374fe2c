//! Asking the Primary what changed, and for what did.

use super::*;
use crate::store::sums::PAGE_GROUPS;

/// Groups that are looked at in one turn.
const SCANNED_MAX: usize = 1024 * PAGE_GROUPS;

/// Groups that are asked for at once.
const GROUPS_MAX: u64 = ASKED_BLOCKS_MAX as u64 / GROUP_BLOCKS;

impl<M: Memory> Replica<M> {
    pub(super) fn resync_ask(&mut self) {
        let token = self.env.next_token();
        let resync = self.resync.as_mut().expect("it is pumped");
        let Some(conn) = resync.source else {
            resync.phase = Phase::Settle;
            return;
        };
        resync.token = token;
        resync.phase = Phase::Ask;
        resync.answered = None;
        resync.asked_about = None;
        resync.asks.clear();
        resync.record = 0;
        resync.opened = RecordId::NONE;
        let frame = Frame::ResyncAsk {
            token,
            staged: resync.at.id,
            committed: resync.committed,
        };
        self.send(conn, frame);
    }

    pub(in crate::replica) fn got_resync_from(&mut self, conn: ConnId, from: ResyncFrom) {
        let (now, serial) = (self.env.now(), self.env.next_token());
        let Some(resync) = self.resync.as_mut() else {
            return;
        };
        if resync.source != Some(conn) || resync.phase != Phase::Ask || resync.token != from.token {
            return;
        }
        // What came before it and was not looked at yet is of an earlier stream.
        self.role.forget_incoming(conn);
        let volumes = &from.volumes.volumes;
        let others = resync.in_place && !volumes.has_same_places(self.disk.volumes());
        if !resync.is_of(volumes) || others != resync.other_volumes {
            if resync.at.id == RecordId::NONE {
                // It begins with these, once there is room for them.
                resync.begin_anew(from.volumes, serial);
                resync.other_volumes = others;
            } else {
                // What is staged is of volumes of before. It goes first: these may need its room.
                self.resync_again("the Primary has other volumes");
            }
            return;
        }
        let common = from.common.min(resync.at.id.seq);
        if common < resync.at.id.seq || common < resync.through {
            resync.stage.forget_after(common);
            resync.through = resync.through.min(common);
        }
        // Without a gap what is known stays known.
        resync.since = if from.at.seq == common {
            resync.since.min(common)
        } else {
            from.at.seq
        };
        resync.at = Tail {
            id: from.at,
            position: 0,
            blocks: from.blocks,
            checksum: from.checksum,
        };
        resync.through = resync.through.max(from.at.seq);
        resync.stream = Some(conn);
        resync.config = Some(from.config);
        resync.volumes = from.volumes;
        resync.epochs = from.epochs;
        resync.scan = (VolumeId(0), 0);
        resync.phase = Phase::Run;
        resync.saved_at = now;
        resync.total_bytes = resync.total_bytes.max(resync.left_bytes());
        self.env.info(format!(
            "resync: receiving records after {}; staged earlier through {common}",
            from.at
        ));
        self.say_staged();
    }

    /// Asks for what changed, and what else did.
    pub(super) fn resync_pull(&mut self, conn: ConnId) {
        while let Some((volume, group)) = self.next_lacking() {
            let resync = self.resync.as_mut().expect("it is pumped");
            let is_about = |a: &&Answered| a.volume == volume && a.groups.contains(&group);
            let Some(answered) = resync.answered.as_ref().filter(is_about) else {
                if resync.asked_about.is_none() {
                    let token = self.env.next_token();
                    resync.asked_about = Some((token, volume, group));
                    let frame = Frame::ChangedAsk {
                        token,
                        volume,
                        group,
                    };
                    self.send(conn, frame);
                }
                return;
            };
            let end = answered.groups.end.min(group + GROUPS_MAX);
            let is_full = resync.asks.is_full();
            if is_full || !self.resync_has_sums(volume, group * GROUP_BLOCKS..end * GROUP_BLOCKS) {
                return;
            }
            // This one has to come, and those after it that have to as well.
            let resync = self.resync.as_ref().expect("it is pumped");
            let end = (group..end)
                .find(|g| !resync.lacks(volume, *g))
                .unwrap_or(end);
            let end = (end * GROUP_BLOCKS).min(resync.stage.blocks(volume));
            let blocks = group * GROUP_BLOCKS..end;
            let answered = resync.answered.as_ref().expect("it was just there");
            let first = answered.groups.start * GROUP_BLOCKS;
            let had = answered.had.iter().zip(first..);
            let had = had.filter(|(_, b)| blocks.contains(b)).map(|(sum, _)| *sum);
            let has: Sums = if answered.had.is_empty() {
                self.own_sums(volume, blocks.clone()).collect()
            } else {
                had.collect()
            };
            let token = self.env.next_token();
            let compare = Compare {
                token,
                volume,
                block: blocks.start,
                sums: has.clone(),
            };
            let resync = self.resync.as_mut().expect("it is pumped");
            resync.asks.push(Ask {
                token,
                volume,
                blocks,
                has,
            });
            self.send(conn, Frame::Compare(Box::new(compare)));
        }
    }

    /// The next group that is neither known nor on its way. `None` if there is none, or if that has to wait.
    fn next_lacking(&mut self) -> Option<(VolumeId, u64)> {
        let resync = self.resync.as_mut().expect("it is pumped");
        let mut looked_at = 0;
        while resync.scan.0.0 < resync.stage.volumes() {
            let (volume, group) = resync.scan;
            if group >= resync.stage.groups(volume) {
                resync.scan = (VolumeId(volume.0 + 1), 0);
                continue;
            }
            // Page by page.
            if looked_at == 0 || group.is_multiple_of(PAGE_GROUPS as u64) {
                let (env, stage) = (&mut self.env, &mut resync.stage);
                let blocks = group * GROUP_BLOCKS..(group + PAGE_GROUPS as u64) * GROUP_BLOCKS;
                if !self.disk.load_staged(env, stage, volume, blocks) {
                    return None;
                }
                if looked_at >= SCANNED_MAX {
                    resync.retry_at = Some(self.env.now().after(1));
                    return None;
                }
            }
            if resync.lacks(volume, group) {
                return Some(resync.scan);
            }
            looked_at += 1;
            resync.scan = (volume, group + 1);
        }
        None
    }
}
