//! Witnesses: voters without data. A witness is a node whose log stays empty and whose config came without its record
//! (protocol S1), told by a Primary. It promises, answers heartbeats and reports as any voter does.

use super::Replica;
use super::peers::state::Feed;
use super::promises::Owed;
use crate::disk::Version;
use crate::io::*;
use crate::memory::Memory;
use crate::meta::config::ConfigAt;
use crate::types::*;
use crate::wire::frame::{Frame, Report, Told, VerifyFrame};

/// Whether a witness may send this frame. A witness votes, fences and gives empty answers. It gets
/// no data and no checksums, and it cannot change a data node's blocks by acting as Primary.
pub(super) fn may_send(frame: &Frame) -> bool {
    match frame {
        Frame::Report(_)
        | Frame::Ask { .. }
        | Frame::Ack { .. }
        | Frame::HeartbeatAck { .. }
        | Frame::Refused { .. }
        | Frame::Ping
        | Frame::Fence(_)
        | Frame::Lead { .. }
        | Frame::Fetched { .. }
        | Frame::Renewed { .. }
        | Frame::Prepared { .. } => true,
        Frame::Blocks(blocks) => blocks.sums.is_empty(),
        Frame::Changed(changed) => changed.groups.is_empty(),
        Frame::Verify(VerifyFrame::Checked(checked)) => checked.blocks == 0,
        // Requests for data or checksums, and the steps of a resync.
        Frame::Fetch { .. }
        | Frame::BlocksAsk { .. }
        | Frame::ChangedAsk { .. }
        | Frame::Compare(_)
        | Frame::Compared(_)
        | Frame::ResyncAsk { .. }
        | Frame::Staged { .. }
        | Frame::Renew { .. }
        | Frame::Verify(VerifyFrame::Ask(_) | VerifyFrame::Mend(_) | VerifyFrame::Verified(_))
        // Frames of a candidate or a Primary.
        | Frame::Promise { .. }
        | Frame::Append { .. }
        | Frame::Heartbeat { .. }
        | Frame::Demoted { .. }
        | Frame::TooFarBehind { .. }
        | Frame::Config(_)
        | Frame::Invite(_)
        | Frame::ResyncFrom(_)
        | Frame::Prepare { .. } => false,
    }
}

impl<M: Memory> Replica<M> {
    /// Whether this node is a witness: it keeps no log and is never Primary.
    pub(super) fn is_witness(&self) -> bool {
        self.env.config().is_witness(self.env.me())
    }

    /// The newest record that this node holds durably; of a witness the one that brought its config.
    pub(super) fn kept(&self) -> RecordId {
        if self.is_witness() {
            let config = self.disk.durable_state().config.as_ref();
            return config.map_or(RecordId::NONE, |c| c.at);
        }
        self.disk.log().durable_id()
    }

    /// The same of a peer, by its report.
    pub(super) fn kept_by(&self, node: NodeId, report: &Report) -> RecordId {
        if self.env.config().is_witness(node) {
            return report.config.as_ref().map_or(RecordId::NONE, |c| c.at);
        }
        report.tail
    }

    /// The latest config that this node holds durably.
    pub(super) fn durable_config(&self) -> Option<ConfigAt> {
        if self.is_witness() {
            return self.disk.durable_state().config.clone();
        }
        self.disk
            .log()
            .config_at(self.disk.log().durable_id().seq)
            .cloned()
    }

    /// A Primary tells a witness its config, once no promotion can miss its record (protocol M4).
    pub(super) fn tell_witness(&mut self, index: usize) {
        let peer = &self.peers[index];
        let (Some(conn), Feed::Witness(told)) = (peer.conn(), peer.feed()) else {
            return;
        };
        let Some(config) = self.disk.log().config() else {
            return;
        };
        let at = config.at.seq;
        let early = planted!(WitnessToldEarly) && self.disk.log().durable_id().seq >= at;
        if told >= at || !(self.may_be_told(config) || early) {
            return;
        }
        let told = self.told(config);
        self.peers[index].feed_is(Feed::Witness(at));
        self.send(conn, Frame::Config(told));
    }

    /// Somebody who speaks as Primary tells this node a config (protocol N2).
    pub(super) fn got_config(&mut self, conn: ConnId, told: Told) {
        let sb = self.disk.superblock();
        let ours = told.uuid == sb.uuid && told.history == sb.history;
        if !ours && !self.fresh() {
            let reason = DropReason::Unrelated("its config belongs to another resource");
            self.give_up(conn, reason);
            return;
        }
        if !self.is_witness() || told.config.config.standing(sb.incarnation).is_none() {
            let reason = DropReason::Protocol("it sent a config for another node");
            self.give_up(conn, reason);
            return;
        }
        let at = told.config.at;
        if !self.hear_primary(conn, at.epoch) {
            return;
        }
        let own = self.disk.log().config();
        if own.is_some_and(|own| own.at == at && own.config != told.config.config) {
            self.fail("two configs have the same id but different contents", None);
            return;
        }
        if own.is_none_or(|own| own.at < at) {
            self.take_config(told.uuid, told.history, told.config);
        }
        let durable = self.kept() >= at && self.disk.durable_state().promised >= at.epoch;
        let version = if durable || planted!(ConfigAckOnReceipt) {
            Version::default()
        } else {
            self.disk.schedule_superblock_write()
        };
        let owed = Owed::Ack(conn, at.epoch, at.seq);
        self.promises.owe(version, owed);
    }

    /// Takes a config without its record, and the identity that goes with it.
    pub(super) fn take_config(
        &mut self,
        uuid: ResourceUuid,
        history: HistoryId,
        config: ConfigAt,
    ) -> Version {
        let epoch = config.at.epoch;
        self.seen.see_epoch(epoch);
        self.disk.adopt_config(config);
        self.disk.update_superblock(|sb| {
            (sb.uuid, sb.history) = (uuid, history);
            sb.promised = sb.promised.max(epoch);
        })
    }
}

#[cfg(test)]
mod tests;
