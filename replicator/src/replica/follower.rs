//! Being Secondary: taking a Primary's log, acknowledging what is durable.

use super::Replica;
use super::promises::{Held, Owed};
use super::role::{Follower, Following, Item};
use crate::io::*;
use crate::journal::batch::{self, Header, Kind};
use crate::memory::{Buffer, Memory};
use crate::meta::volumes::Volumes;
use crate::types::*;
use crate::wire::frame::{Frame, Report};

impl<M: Memory> Replica<M> {
    /// Holds no config and no record.
    pub(super) fn fresh(&self) -> bool {
        self.disk.log().config().is_none() && self.disk.log().tail().id == RecordId::NONE
    }

    /// Through which record the stores are an image; 0 if they are none.
    pub(super) fn applied_in_stores(&self) -> Seq {
        if self.inconsistent() || self.merging() {
            Seq(0)
        } else {
            self.disk.log().applied_id().seq
        }
    }

    /// Whether its log is full, and its stores take nothing of it before they are the image that a resync has brought, or have room for a
    /// volume that grew: nobody is to wait for that.
    pub(super) fn takes_nothing_for_long(&self) -> bool {
        let (blocks, records) = (batch::BATCH_BLOCKS_MAX, batch::DESCRIPTORS_MAX);
        let full = !self.disk.log().has_room(blocks, records, 0);
        full && (self.merging() || self.lacks_room())
    }

    pub(super) fn damaged(&self) -> bool {
        self.disk.superblock().damaged_until != RecordId::NONE
    }

    /// The Primary that is followed, unless its term is over.
    pub(super) fn followed(&self) -> Option<Following> {
        let following = self.role.following();
        following.filter(|_| !self.seen.term_is_over())
    }

    /// Somebody speaks as the Primary of `epoch`: whether that is to be heard.
    pub(super) fn hear_primary(&mut self, conn: ConnId, epoch: Epoch) -> bool {
        let Some(peer) = self.peer_of(conn) else {
            return false;
        };
        let node = peer.node();
        let promised = self.disk.superblock().promised;
        if epoch < promised && !planted!(StaleEpochHeard) {
            let promised = self.disk.durable_state().promised;
            if promised > epoch {
                let promised_to = self.env.node_named(&self.disk.superblock().promised_to);
                let frame = Frame::Refused {
                    promised,
                    promised_to,
                };
                self.send(conn, frame);
            }
            return false;
        }
        if self.role.term().is_some_and(|l| l.epoch() < epoch) {
            let name = self.name_of(node);
            self.env
                .warn(format!("{name} is a newer Primary, of epoch {epoch}"));
            self.step_down();
        }
        self.ballots.see_primary();
        if epoch > promised {
            self.promise(epoch, node);
        }
        if epoch > self.seen.primary_epoch() {
            self.resync_of_former_term(conn);
        }
        if self.role.follow(Following { conn, node, epoch }) {
            self.history_goes_on();
            self.seen.set_outdated(false);
            let own = self.volumes().clone();
            self.forget_room(&own);
            self.heed_too_far();
        }
        self.seen.see_primary(node, epoch);
        true
    }

    pub(super) fn got_heartbeat(
        &mut self,
        conn: ConnId,
        epoch: Epoch,
        number: u64,
        committed: Seq,
        tail: Seq,
        lease_ms: u32,
    ) {
        if !self.hear_primary(conn, epoch) {
            return;
        }
        self.seen.hear_heartbeat(self.env.now());
        if let Some(follower) = self.role.follower_mut() {
            follower.hear(committed, tail);
        }
        self.learn_lease(lease_ms);
        let version = if self.disk.durable_state().promised < epoch {
            self.disk.schedule_superblock_write()
        } else {
            self.promises.until(Held::Leases)
        };
        let owed = Owed::HeartbeatAck(conn, epoch, number);
        self.promises.owe(version, owed);
    }

    /// A batch from somebody who speaks as Primary.
    pub(super) fn got_append(
        &mut self,
        conn: ConnId,
        epoch: Epoch,
        committed: Seq,
        buffer: M::Buffer,
    ) {
        if self.is_witness() {
            self.breaks_protocol(conn, "it sent journal records to a witness");
            return;
        }
        if !self.hear_primary(conn, epoch) {
            return;
        }
        if let Some(peer) = self.peer_of(conn) {
            // It has found that its journal has what this node lacks.
            peer.tell_too_far(false);
        }
        let Some(follower) = self.role.follower_mut() else {
            return;
        };
        follower.hear_committed(committed);
        if !follower.take(Item::Append(buffer)) {
            self.breaks_protocol(conn, "it exceeded its send window");
        }
    }

    /// Takes what came from the Primary, in order, as far as possible.
    pub(super) fn pump_incoming(&mut self) {
        while self.takes_incoming() {
            let conn = self.role.following().map(|f| f.conn);
            let next = self.role.follower_mut().and_then(Follower::next_incoming);
            let (Some(conn), Some(item)) = (conn, next) else {
                return;
            };
            if !self.take_item(conn, &item) {
                // Unless the connection was given up, and what it sent with it.
                if let Some(follower) = self.role.follower_mut() {
                    follower.put_back(item);
                }
                return;
            }
        }
    }

    /// `false` if it has to wait.
    fn take_item(&mut self, conn: ConnId, item: &Item<M::Buffer>) -> bool {
        if let Item::Append(buffer) = item
            && self.needs_no_resync(conn, buffer)
        {
            self.is_fed_from_the_log();
        }
        if self.stages(conn) {
            return self.stage_next(conn, item);
        }
        if self.inconsistent() && !self.merging() {
            // Nothing goes to a log whose stores are no image.
            self.tell_anew(conn);
            return true;
        }
        let Item::Append(buffer) = item else {
            return true;
        };
        let verified = if planted!(PeerBatchTrusted) {
            batch::read_header(buffer.bytes())
        } else {
            batch::verify(buffer.bytes())
        };
        let Ok(header) = verified else {
            self.breaks_protocol(conn, "it sent a damaged batch");
            return true;
        };
        self.take_batch(conn, &header, buffer.clone())
    }

    /// The Primary's idea of this node is old: what it sent by that is not looked at, and it hears what is so.
    fn tell_anew(&mut self, conn: ConnId) {
        self.role.forget_incoming(conn);
        self.send_report(conn, 0, Epoch(0));
    }

    fn takes_incoming(&self) -> bool {
        let known = self.disk.durable_state().promised;
        // While the log is about to begin anew, nothing is added to the old one.
        self.role.following().is_some_and(|f| known >= f.epoch)
            && self.life.drain().is_none()
            && self.life.failed().is_none()
            && self
                .disk
                .is_version_durable(self.promises.until(Held::Appends))
            && !self.disk.has_switch_job()
    }

    /// The Primary's journal has what this node lacks, whatever it said before.
    fn is_fed_from_the_log(&mut self) {
        self.resync_abandon();
        self.seen.set_outdated(false);
    }

    /// `false` if the batch must wait.
    fn take_batch(&mut self, conn: ConnId, header: &Header, buffer: M::Buffer) -> bool {
        let volumes = self.disk.log().volumes_after(header.prev_id().seq);
        if volumes.is_some_and(|v| !self.records_make_sense(header, buffer.bytes(), v)) {
            self.breaks_protocol(conn, "it sent records that fit no volume");
            return true;
        }
        let following = self.role.following();
        let later = following.is_some_and(|f| header.epoch > f.epoch);
        if later && !planted!(LaterEpochTaken) {
            self.breaks_protocol(conn, "it sent a record of an epoch after its own");
            return true;
        }
        let sb = self.disk.superblock();
        if (header.uuid, header.history) != (sb.uuid, sb.history) {
            // A fresh node takes the identity of the first config that lists its own incarnation (protocol D3), also in place of one that it
            // drew itself for a first promotion that came to nothing. The batch waits until that is durable.
            let config = batch::config_of(buffer.bytes(), header);
            if self.fresh() && config.is_some_and(|c| c.is_voter(sb.incarnation)) {
                self.take_identity(header.uuid, header.history);
                return false;
            }
            let reason = DropReason::Unrelated("its log belongs to another resource");
            self.give_up(conn, reason);
            return true;
        }
        let tail = self.disk.log().tail();
        let same = planted!(SameNumberSameRecord) || self.disk.log().contains(header.last_id());
        if header.last() <= tail.id.seq && same {
            self.is_fed_from_the_log();
            self.role.matches(header.last());
            return true;
        }
        if header.prev_id() != tail.id {
            return self.cut_for(conn, header);
        }
        if header.prev_checksum != tail.checksum {
            self.fail("two batches have the same id but different contents", None);
            return true;
        }
        let records = usize::from(header.records);
        if !self.disk.log().has_room(header.blocks(), records, 0) {
            if self.disk.merge_lacks_room() && self.is_one_of_two() {
                // The other one can go on only once this one is gone.
                let reason = "a store has no space for the resync data, and the journal is full";
                self.fail(reason, None);
                return true;
            }
            self.disk.apply_now();
            return false;
        }
        self.is_fed_from_the_log();
        self.disk.append(header, buffer);
        self.role.matches(header.last());
        true
    }

    pub(super) fn records_make_sense(
        &self,
        header: &Header,
        bytes: &[u8],
        volumes: &Volumes,
    ) -> bool {
        if planted!(RecordsUnchecked) {
            return true;
        }
        let mut records = batch::descriptors(bytes, header).flatten();
        records.all(|record| match record.kind {
            Kind::Write | Kind::Zero { .. } => {
                record.block + u64::from(record.blocks) <= volumes.blocks(record.volume)
            }
            Kind::Epoch | Kind::Membership => batch::config_of(bytes, header).is_some(),
            Kind::Volumes => batch::volumes_of(bytes, header).is_some(),
            Kind::Demote => true,
        })
    }

    /// The log does not end where the batch begins. If it holds the batch's predecessor, what follows that goes.
    fn cut_for(&mut self, conn: ConnId, header: &Header) -> bool {
        let prev = header.prev_id();
        let place = self.disk.log().tail_with(prev.seq);
        if place.id != prev || place.checksum != header.prev_checksum {
            self.tell_anew(conn);
            return true;
        }
        !self.cut(prev.seq)
    }

    /// Cuts the log after `seq` and makes that durable. `true` once it is begun: what follows waits; `false` if the cut
    /// would be a bug.
    pub(super) fn cut(&mut self, seq: Seq) -> bool {
        if seq < self.disk.committed() {
            self.fail("it asked to discard committed records", None);
            return false;
        }
        if !self.disk.is_journal_idle() {
            return true;
        }
        let before = self.disk.log().tail().id;
        let version = self.disk.cut_after(seq);
        self.promises.hold(Held::Appends, version);
        self.env.info(format!(
            "discarding uncommitted records after {}, through {before}",
            self.disk.log().tail().id
        ));
        true
    }

    /// What a Secondary learns from its own log and says to its Primary.
    pub(super) fn pump_follower(&mut self) {
        let Some(following) = self.role.following() else {
            return;
        };
        self.heed_too_far();
        let (matched, log) = (self.role.matched(), self.disk.log());
        let mut limit = matched;
        if planted!(UnverifiedFloor) {
            limit = log.tail().id.seq;
        }
        let mut durable = log.durable_id().seq.min(matched);
        if planted!(AckOnReceipt) {
            durable = matched;
        }
        self.disk
            .commit_to(self.role.primary_committed().min(limit));
        let epoch = following.epoch;
        let is_heard = self.disk.durable_state().promised == epoch || planted!(StaleEpochHeard);
        if is_heard
            && let Some(follower) = self.role.follower_mut()
            && follower.acknowledges(durable)
        {
            let frame = Frame::Ack {
                epoch,
                seq: durable,
            };
            self.send(following.conn, frame);
        }
        if self.damaged() && self.kept() >= self.disk.superblock().damaged_until {
            self.env
                .info("this node's journal has caught up and is no longer damaged".into());
            // All that was ever committed is in the log again, and nothing else was applied.
            let tail = self.disk.log().tail().id.seq;
            let maybe_applied_until = self.disk.maybe_applied_until().min(tail);
            self.disk.set_maybe_applied_until(maybe_applied_until);
            self.disk
                .update_superblock(|sb| sb.damaged_until = RecordId::NONE);
        }
    }

    pub(super) fn got_demoted(&mut self, conn: ConnId, epoch: Epoch, committed: Seq) {
        let Some(node) = self.peer_of(conn).map(|p| p.node()) else {
            return;
        };
        if self.seen.see_demoted(node, epoch) {
            self.ballots.hurry(self.env.now());
        }
        if self.role.following() == Some(Following { conn, node, epoch })
            && let Some(follower) = self.role.follower_mut()
        {
            follower.hear_committed(committed);
        }
    }

    /// A peer says that this node is past its journal. Of another one than the Primary that is followed it is kept in mind: it may be
    /// the next Primary, who is heard in a moment, or a former one, who gives nothing any more.
    pub(super) fn got_too_far(&mut self, conn: ConnId) {
        if let Some(peer) = self.peer_of(conn) {
            peer.tell_too_far(true);
        }
        self.heed_too_far();
    }

    /// What the Primary that is followed said of that. Who does not belong to its resource yet joins that first: it is told once.
    pub(super) fn heed_too_far(&mut self) {
        let Some(conn) = self.role.following().map(|f| f.conn) else {
            return;
        };
        let told = self.peer_of(conn).is_some_and(|p| p.told_too_far());
        if !told || !self.belongs_with(conn) {
            return;
        }
        if !self.seen.is_outdated() {
            let text = "this node is too far behind the Primary's journal: it is Outdated and \
                 needs a resync";
            self.env.warn(text.into());
        }
        self.seen.set_outdated(true);
        // What its stores are at does not move any more: what is staged is compared with that.
        let committed = self.disk.committed();
        if let Some(follower) = self.role.follower_mut() {
            follower.matches_until(committed);
        }
        // With a store that this node did not write it is kept in mind until an operator has said what to do.
        if self.disk.foreign_stores().any() {
            return;
        }
        if let Some(peer) = self.peer_of(conn) {
            peer.tell_too_far(false);
        }
        self.resync_wanted(conn);
    }

    /// Whether this node is of a peer's resource. Who holds nothing may have drawn an identity for a first promotion that came to
    /// nothing: another one counts.
    fn belongs_with(&mut self, conn: ConnId) -> bool {
        let sb = self.disk.superblock();
        let own = (sb.uuid, sb.history);
        let is_same = |r: &Report| !r.fresh && (r.uuid, r.history) == own;
        let fresh = self.fresh();
        let report = self.peer_of(conn).and_then(|p| p.report());
        !fresh || report.is_some_and(is_same)
    }

    /// A fresh node that meets one that is not takes its config if that lists this incarnation (protocol D3).
    pub(super) fn adopt_first_config(&mut self, node: NodeId) {
        let Some(report) = self.peer(node).and_then(|p| p.report()) else {
            return;
        };
        let Some(config) = report.config.clone() else {
            return;
        };
        let at = config.at;
        let (uuid, history, tail) = (report.uuid, report.history, report.tail);
        // A voter without the log that knew a config which may yet be lost would stand in the way of every promotion (protocol
        // M4). The first one may not be lost anyway: without it there is no resource.
        let safe = at.seq == Seq(1) || at.seq <= report.committed;
        let listed = config.config.is_voter(self.disk.superblock().incarnation);
        if !safe || !listed {
            return;
        }
        let version = self.take_config(uuid, history, config);
        self.promises.hold(Held::Appends, version);
        if self.inconsistent() {
            // No resource begins with a seed, and who is made of one has a vote when it is whole. It was, and is not any more.
            self.was_rolled_back(at.max(tail));
        } else {
            self.env
                .info("this node has joined the new resource".into());
        }
        self.heed_too_far();
    }

    /// A node that holds nothing is of this resource from now on. Whether that is new.
    pub(super) fn take_identity(&mut self, uuid: ResourceUuid, history: HistoryId) -> bool {
        let sb = self.disk.superblock();
        if (sb.uuid, sb.history) == (uuid, history) {
            return false;
        }
        let version = self
            .disk
            .update_superblock(|sb| (sb.uuid, sb.history) = (uuid, history));
        self.promises.hold(Held::Appends, version);
        self.leave_others_alone();
        true
    }
}
