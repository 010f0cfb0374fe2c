//! Getting what is past a Primary's journal (protocol C2), as the one who lacks it.
//!
//! This node pulls. It asks which groups changed after what its stores hold, and for their blocks; the Primary answers in its
//! place among the records that it sends meanwhile. Both go to a file beside the stores, the *stage*, with a table of sums of
//! its own: the stores stay the consistent point in time that they are. With the question for blocks go the sums of what the
//! stores have, and what is the same there is not given: of such a block nothing is staged. A group is *known* once it was asked about and, if it
//! changed, has come; from then on records about it are staged, those about others are not: they come with their group.
//!
//! Every now and then what is staged is made durable, with the record that it goes through. So a resync goes on where it was
//! after a restart, on another connection, and with another Primary: what of it that one's log does not have is thrown away.
//!
//! When all groups are known, and all of that is committed, one write of the superblock makes what is staged the image: the log
//! begins anew after that record. Then it is laid over the stores, which can be begun again any number of times and needs nobody.

mod merging;
pub(super) mod progress;
mod pulling;
mod staging;

use std::ops::Range;

use arrayvec::ArrayVec;

use progress::{Answered, Ask, NOBODY, Phase, Resync};

use super::role::Item;
use super::serve::queue::Sums;
use super::{Replica, WithoutRoom};
use crate::disk::{HasRoom, Job, Merge, Restart, Version, is_no_room};
use crate::io::*;
use crate::journal::batch::{self, Descriptor, Header, Kind};
use crate::journal::log::{TableAt, Tail};
use crate::memory::{Buffer, Memory};
use crate::meta::config::ConfigAt;
use crate::meta::superblock;
use crate::meta::volumes::Volumes;
use crate::store::sums::{self, BlockSum, GROUP_BLOCKS};
use crate::types::*;
use crate::view::SyncView;
use crate::wire::frame::{
    ASKED_BLOCKS_MAX, ASKED_GROUPS_MAX, Changed, Compare, Compared, Frame, ResyncFrom,
};

/// A question that a peer could not answer is asked again after this long.
const RETRY_NS: u64 = 200_000_000;

/// Without room it is tried again after this long.
const FULL_NS: u64 = 5_000_000_000;

/// What a write of something that was brought is to do.
enum Brought<B> {
    Data(B),
    Zeroes(u64),
}

impl<M: Memory> Replica<M> {
    /// One that has nothing yet, of the volumes that the stores have.
    pub(super) fn new_resync(&mut self, in_place: bool) -> Resync {
        let (serial, pages_max) = (self.env.next_token(), self.disk.sums().keeps_at_most());
        let base = self.disk.log().applied_id().seq;
        Resync::empty(serial, in_place, pages_max, base, self.own_volumes())
    }

    /// What was being laid over the stores before the start goes on; what was staged and is not known any more goes.
    pub(super) fn take_up_resync(&mut self, forgotten: bool) {
        if let Some(resync) = self.resync.as_ref().filter(|_| self.merging()) {
            let merge = Merge::new(resync.is_direct());
            self.disk.submit(Job::Merge(merge));
        }
        if forgotten {
            let mut sizes = [0; VOLUMES_MAX];
            for (size, bytes) in sizes.iter_mut().zip(self.volumes().sizes()) {
                *size = bytes;
            }
            let after = self.disk.schedule_superblock_write();
            self.disk.clear_stage(NOBODY, &sizes, after);
        }
    }

    /// Whether the image is changing: from the write of the superblock that says so until the stores have it. Until then this
    /// node grants nothing and is no candidate: its log is about to begin anew, or its stores are not what the log says.
    pub(super) fn merging(&self) -> bool {
        self.resync
            .as_ref()
            .is_some_and(|r| r.phase == Phase::Merge)
    }

    /// Whether the stores are no image: a resync goes straight to them, or began with a seed (protocol C3). This node's log is
    /// whole, so it promises like any other; it is no candidate, and takes no record but by its resync.
    pub(super) fn inconsistent(&self) -> bool {
        self.resync.as_ref().is_some_and(|r| r.in_place)
    }

    /// How far it is.
    pub(super) fn resync_view(&self) -> Option<SyncView> {
        let resync = self
            .resync
            .as_ref()
            .filter(|_| !self.disk.foreign_stores().any())?;
        Some(SyncView {
            left_bytes: resync.left_bytes(),
            total_bytes: resync.total_bytes,
            full: matches!(resync.phase, Phase::Full(_)) || self.disk.merge_lacks_room(),
            in_place: resync.in_place,
        })
    }

    /// What a resync has staged is given up, unless it is the image already.
    pub(super) fn resync_abandon(&mut self) {
        if self.merging() || self.inconsistent() {
            return;
        }
        let Some(resync) = self.resync.take() else {
            return;
        };
        // It may have been about volumes that nobody brings any more.
        self.volume_changes.forget_complaint();
        let after = self.disk.update_superblock(|sb| sb.resync = None);
        self.disk.clear_stage(NOBODY, &resync.sizes(), after);
    }

    /// The stores have moved on. What is staged is to be laid over what they were: the write of the superblock that tells of that
    /// gives it up.
    pub(super) fn stores_moved(&mut self) {
        let applied = self.disk.log().applied_id().seq;
        if self.merging() || self.inconsistent() {
            return;
        }
        let Some(resync) = self.resync.as_mut().filter(|r| r.base != applied) else {
            return;
        };
        if resync.at.id == RecordId::NONE {
            resync.base = applied;
            return;
        }
        self.resync_again("the stores have changed");
    }

    fn own_volumes(&self) -> TableAt {
        TableAt {
            at: self.disk.log().applied_volumes_at(),
            volumes: self.volumes().clone(),
        }
    }

    /// The Primary says that this node is past its journal.
    pub(super) fn resync_wanted(&mut self, conn: ConnId) {
        // Who belongs to no resource yet has nothing to fetch: it is invited first.
        let nobody = self.disk.superblock().uuid == ResourceUuid(0);
        if self.is_witness()
            || nobody
            || self.life.failed().is_some()
            || self.disk.foreign_stores().any()
        {
            return;
        }
        if self.merging() {
            if let Some(resync) = self.resync.as_mut() {
                resync.again = Some(conn);
            }
            return;
        }
        if self.resync.is_none() {
            self.resync = Some(self.new_resync(false));
        }
        let (own, serial) = (self.own_volumes(), self.env.next_token());
        let resync = self.resync.as_mut().expect("it was just made");
        if resync.at.id == RecordId::NONE && !resync.is_of(&own.volumes) {
            // There may have been no room for others yet, and this source may have none of those.
            resync.begin_anew(own, serial);
        }
        resync.source = Some(conn);
        resync.stream = None;
        if matches!(resync.phase, Phase::Ask | Phase::Run) {
            resync.phase = Phase::Settle;
        }
        self.role.forget_incoming(conn);
    }

    /// A connection is gone: the resync rests until the Primary, or another one, asks for it again.
    pub(super) fn resync_loses(&mut self, conn: ConnId) {
        let Some(resync) = self.resync.as_mut() else {
            return;
        };
        if resync.source == Some(conn) {
            resync.source = None;
            resync.stream = None;
            if matches!(resync.phase, Phase::Ask | Phase::Run | Phase::Full(_)) {
                resync.phase = Phase::Settle;
            }
        }
        if resync.again == Some(conn) {
            resync.again = None;
        }
    }

    /// A new term begins, maybe on a connection on which an earlier one of the same node gave a resync: what it sends is for the log,
    /// unless it says otherwise. If it has said so already, no stream has begun yet.
    pub(super) fn resync_of_former_term(&mut self, conn: ConnId) {
        if self.resync.as_ref().is_some_and(|r| r.stream == Some(conn)) {
            self.resync_loses(conn);
        }
    }

    /// Whether what arrives on this connection is to be staged.
    pub(super) fn stages(&self, conn: ConnId) -> bool {
        let takes = |r: &Resync| r.source == Some(conn) && r.phase != Phase::Merge;
        self.resync.as_ref().is_some_and(takes)
    }

    /// The Primary took this node for one that is past its journal by an old report, and has come to know better: it sends what
    /// is in this node's log or follows it, and heeds no question about a resync.
    pub(super) fn needs_no_resync(&self, conn: ConnId, batch: &M::Buffer) -> bool {
        let begins = |r: &Resync| {
            let unanswered = matches!(r.phase, Phase::Settle | Phase::Ask | Phase::Full(_));
            unanswered && !r.in_place && r.source == Some(conn)
        };
        let tail = self.disk.log().tail();
        let follows = |h: &Header| {
            let next = h.prev_id() == tail.id && h.prev_checksum == tail.checksum;
            next || h.last() <= tail.id.seq && self.disk.log().contains(h.last_id())
        };
        self.resync.as_ref().is_some_and(begins)
            && batch::read_header(batch.bytes()).is_ok_and(|h| follows(&h))
    }

    pub(super) fn pump_resync(&mut self) {
        let (now, renewing) = (self.env.now(), self.is_renewing());
        let Some(resync) = self.resync.as_mut().filter(|r| r.source.is_some()) else {
            return;
        };
        match resync.phase {
            Phase::Job | Phase::Ask | Phase::Merge => {}
            Phase::Full(until) if renewing || now < until => {}
            Phase::Full(_) => {
                resync.phase = Phase::Settle;
                resync.stream = None;
                self.resync_settle();
            }
            Phase::Settle => self.resync_settle(),
            Phase::Run => self.resync_run(),
        }
    }

    pub(super) fn resync_timeout(&self) -> Option<Time> {
        let resync = self.resync.as_ref().filter(|r| r.source.is_some())?;
        match resync.phase {
            // Once that has passed, what is waited for is an event.
            Phase::Run => resync.retry_at.filter(|at| *at > self.env.now()),
            Phase::Full(until) => Some(until).filter(|_| !self.is_renewing()),
            _ => None,
        }
    }

    fn resync_settle(&mut self) {
        let resync = self.resync.as_ref().expect("it is pumped");
        if resync.left > 0 {
            return;
        }
        if !self.disk.all_applied() {
            self.disk.apply_now();
            return;
        }
        let nothing = resync.at.id == RecordId::NONE;
        let applied = self.disk.log().applied_id().seq;
        assert!(
            nothing || resync.in_place || resync.base == applied,
            "what is staged is for the stores as they are"
        );
        let in_place = self.env.config().without_room == WithoutRoom::InPlace;
        if resync.no_room && in_place && !resync.in_place && !self.ballots.is_candidate() {
            // The mark that it makes names the end of the log, and has to name all of it.
            if self.disk.journal_is_durable() {
                self.env.error(
                    "there is no space to stage the resync: writing directly to the stores. This \
                     node is Inconsistent and cannot be promoted until the resync is complete"
                        .into(),
                );
                self.resync_in_place();
            }
            return;
        }
        if !nothing {
            self.resync_ask();
            return;
        }
        if !self.resync_has_room() {
            return;
        }
        let text = if self.inconsistent() {
            "this node is Inconsistent until the resync, which writes directly to its stores, is \
             complete"
        } else {
            "this node is too far behind the Primary's journal: staging a resync; the stores \
             stay unchanged until it is complete"
        };
        self.env.warn(text.into());
        // What the superblock says of one that began anew in place is over first: a restart would look for that.
        let version = self.disk.update_superblock(|_| {});
        self.resync_clear(version);
    }

    /// The stage is emptied for it, once this version of the superblock is durable.
    fn resync_clear(&mut self, after: Version) {
        if let Some(resync) = self.resync.as_mut() {
            resync.phase = Phase::Job;
            self.disk.clear_stage(resync.serial, &resync.sizes(), after);
        }
    }

    /// The stage is empty, or there is no room to empty it: a file system that is full may need some for that.
    pub(super) fn stage_is_clear(&mut self, serial: u64, result: Result<(), DiskError>) {
        let until = self.env.now().after(FULL_NS);
        let Some(resync) = self.resync.as_mut().filter(|r| r.serial == serial) else {
            return;
        };
        if result.is_err() {
            resync.phase = Phase::Full(until);
            self.env.error(
                "there is no space to clear the stage: free some in data_dir; retrying every few \
                 seconds"
                    .into(),
            );
            return;
        }
        if std::mem::take(&mut resync.spoils) {
            self.report_to_all();
        }
        self.resync_ask();
    }

    /// An operator says that the stores which this node did not write are to be its stores: all of their contents come from the
    /// Primary. Its log, and so its vote and what it has acknowledged, stay what they are.
    pub(super) fn refill(&mut self) {
        let strange = self.disk.accept_foreign_stores(&mut self.env);
        self.disk.sums_mut().forget_volumes(strange.other);
        self.disk.doubt_unapplied();
        // Nothing more of this log goes to stores that are no image.
        self.disk.reset_committed_to_applied();
        self.disk
            .update_superblock(|sb| sb.replaced |= strange.other);
        self.env.warn(
            "overwriting the replaced stores with a full resync: this node is Inconsistent until \
             it is complete"
                .into(),
        );
        self.resync_in_place();
        self.heed_too_far();
    }

    /// The stores are no image from here on, and get what they lack in place. What is staged is waste.
    fn resync_in_place(&mut self) {
        let version = self
            .disk
            .update_superblock(|sb| sb.resync = Some(superblock::Resync::INCONSISTENT));
        self.resync = Some(Resync {
            source: self.resync.as_ref().and_then(|r| r.source),
            spoils: true,
            ..self.new_resync(true)
        });
        self.resync_clear(version);
    }

    /// Nothing of what was brought is relied upon: it begins anew, with what is there.
    fn resync_again(&mut self, why: &str) {
        self.env.info(format!(
            "{why}: restarting the resync, and keeping the data copied so far"
        ));
        let source = self.resync.as_ref().and_then(|r| r.source);
        let (volumes, serial) = (self.own_volumes(), self.env.next_token());
        if let Some(resync) = self.resync.as_mut().filter(|r| r.in_place) {
            resync.begin_anew(volumes, serial);
            let mark = superblock::Resync::INCONSISTENT;
            self.disk.update_superblock(|sb| sb.resync = Some(mark));
        } else {
            self.resync_abandon();
        }
        if let Some(conn) = source {
            self.resync_wanted(conn);
        }
    }

    /// Says to everybody what this node is now.
    fn report_to_all(&mut self) {
        for index in 0..self.peers.len() {
            let (node, conn) = (self.peers[index].node(), self.peers[index].conn());
            if let Some(conn) = conn {
                let report = self.report_to(node, 0, Epoch(0));
                self.send(conn, Frame::Report(Box::new(report)));
            }
        }
    }

    /// Whether there is room for the volumes that are staged: for the stage, and for the stores that they are to go to.
    fn resync_has_room(&mut self) -> bool {
        let Some(resync) = self.resync.as_ref() else {
            return false;
        };
        let volumes = resync.volumes.volumes.clone();
        match self.disk.has_room_for(&mut self.env, &volumes) {
            HasRoom::Yes => self.disk.is_room_idle(),
            HasRoom::NotYet => false,
            HasRoom::No(error) => {
                self.complain_of_room(&volumes, error);
                false
            }
        }
    }

    /// Whether all is there, and only its commit is awaited: nothing newer is staged then.
    fn resync_holds(&self) -> bool {
        self.resync.as_ref().is_some_and(|r| {
            r.is_whole() && r.at.id.seq >= r.through && r.at.id >= self.disk.log().tail().id
        })
    }

    fn resync_run(&mut self) {
        let (now, lease_ns) = (self.env.now(), self.env.config().lease_ns());
        let (committed, holds) = (self.role.primary_committed(), self.resync_holds());
        let resync = self.resync.as_mut().expect("it is pumped");
        let Some(conn) = resync.source.filter(|_| resync.record == 0) else {
            return;
        };
        let at = resync.at.id.seq;
        resync.committed = resync.committed.max(committed.min(at));
        // Nothing becomes the image of what another one than the Primary gave.
        let is_done = holds && committed >= at && self.role.follows(conn);
        if is_done || resync.save_is_due(lease_ns, now) {
            // What is being written has to end first.
            if resync.left == 0 && is_done && resync.stage.is_clean() {
                self.resync_mark();
            } else if resync.left == 0 {
                self.resync_save();
            }
        } else if !holds && resync.retry_at.is_none_or(|at| now >= at) {
            resync.retry_at = None;
            self.resync_pull(conn);
        }
    }
}
