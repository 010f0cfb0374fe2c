//! Brings this node up to date when the Primary's journal no longer has the records that it lacks
//! (C2, C3).
//!
//! This node pulls. It asks which groups of blocks changed after its last applied record, and then
//! asks for those blocks. It sends its own checksums along, so that equal blocks are not
//! transferred. The Primary streams new records meanwhile, and its answers have their place in that
//! stream.
//!
//! Blocks and records go to the *stage*, a file with its own checksum table, so the stores remain a
//! consistent point in time. A group is *known* once it has been asked about and, if it changed,
//! has arrived. Records about known groups are staged. Other records are skipped, because their
//! effect arrives with the group.
//!
//! The stage is saved regularly. So a resync continues after a restart, on a new connection, and
//! from another Primary.
//!
//! When all groups are known and committed, one superblock write makes the stage the image and
//! restarts the log after it. The stage is then *merged* into the stores. A merge needs no peer,
//! and can be repeated after a crash.
//!
//! Without space for a stage, or on stores that are blank or only a seed, the resync writes *in
//! place*. The node is inconsistent until it ends.

mod finish;
mod pull;
mod stage;
mod transfer;

pub(crate) use self::transfer::REQUESTS_MAX;
use self::transfer::{Phase, Transfer};
use crate::config::WithoutRoom;
use crate::disk::{Disk, HasRoom, Job, Merge, Version};
use crate::env::Env;
use crate::io::DiskError;
use crate::journal::batch::{self, Header};
use crate::memory::{Buffer, Memory};
use crate::meta::superblock;
use crate::meta::volumes::Volumes;
use crate::replica::common::condition::{Action, Condition, Conditions};
use crate::replica::common::fault::Fault;
use crate::replica::common::local::applied_table;
use crate::replica::common::role::RoleView;
use crate::store::sums::SumTable;
use crate::types::*;
use crate::view::SyncView;
use crate::wire::frame::Frame;

/// A request that the Primary could not answer is repeated after this long.
const RETRY_NS: u64 = 200_000_000;
/// A resync without disk space tries again after this long.
const NO_SPACE_RETRY_NS: u64 = 5_000_000_000;
/// The serial of no transfer. Used to clear a stage that nothing waits for.
const NO_TRANSFER: u64 = u64::MAX;

/// The parts of the node that a resync uses.
pub(crate) struct Context<'a, M: Memory> {
    pub(crate) env: &'a mut Env<M>,
    pub(crate) disk: &'a mut Disk<M>,
    pub(crate) role: RoleView,
    /// The conditions at the start of the call. Use only those that a resync does not change.
    pub(crate) conditions: Conditions,
    /// A candidate's log and stores must not be replaced under it.
    pub(crate) is_candidate: bool,
    /// The node carries these out after the call, in order.
    pub(crate) events: Vec<Event>,
}

/// An effect of a resync on the rest of the node.
#[derive(Debug)]
pub(crate) enum Event {
    Send(ConnId, Frame),
    /// The queued items from this connection belong to an earlier stream, and must be discarded.
    DiscardQueued(ConnId),
    /// This node has become inconsistent: send all peers a new report.
    Report,
    /// There is no space for these volumes.
    NoRoom(Box<Volumes>, DiskError),
    /// The resync was given up, so its volumes need no space any more.
    Abandoned,
    Fault(Fault),
}

/// This node's resync, if there is one.
#[derive(Debug, Default)]
pub(crate) struct Resync {
    transfer: Option<Transfer>,
}

impl Resync {
    /// Restores the resync that the superblock records. `staged` is the recovered table of the
    /// stage.
    pub(crate) fn recover<M: Memory>(disk: &Disk<M>, staged: Option<SumTable>) -> Self {
        let (base, volumes) = (disk.log().applied_id().seq, applied_table(disk));
        let transfer = if disk.foreign_stores().any() {
            // The superblock is left alone, because this node's own stores may come back (C6).
            Some(Transfer::empty(
                0,
                true,
                disk.sums().keeps_at_most(),
                base,
                volumes,
            ))
        } else {
            let found = disk.superblock().resync.zip(staged);
            found.map(|(mark, stage)| Transfer::new(0, &mark, stage, base, volumes))
        };
        Self { transfer }
    }

    /// Restarts an interrupted merge, and clears the stage if its table could not be recovered.
    pub(crate) fn resume<M: Memory>(&self, disk: &mut Disk<M>, is_table_lost: bool) {
        if let Some(transfer) = self.transfer.as_ref().filter(|_| self.is_merging()) {
            disk.submit(Job::Merge(Merge::new(transfer.is_direct())));
        }
        if is_table_lost {
            let mut sizes = [0; VOLUMES_MAX];
            for (size, bytes) in sizes.iter_mut().zip(disk.volumes().sizes()) {
                *size = bytes;
            }
            let after = disk.schedule_superblock_write();
            disk.clear_stage(NO_TRANSFER, &sizes, after);
        }
    }

    pub(crate) fn is_active(&self) -> bool {
        self.transfer.is_some()
    }

    /// True from the superblock write that makes the stage the image until the stores have it.
    pub(crate) fn is_merging(&self) -> bool {
        self.transfer
            .as_ref()
            .is_some_and(|t| t.phase == Phase::Merging)
    }

    /// Whether the stores are inconsistent until this resync ends (C3).
    pub(crate) fn is_in_place(&self) -> bool {
        self.transfer.as_ref().is_some_and(|t| t.is_in_place)
    }

    /// The serial and the checksum table of the stage, for the disk layer.
    pub(crate) fn stage_table(&mut self) -> Option<(u64, &mut SumTable)> {
        self.transfer.as_mut().map(|t| (t.serial, &mut t.stage))
    }

    pub(crate) fn view<M: Memory>(&self, disk: &Disk<M>) -> Option<SyncView> {
        let transfer = self
            .transfer
            .as_ref()
            .filter(|_| !disk.foreign_stores().any())?;
        Some(SyncView {
            left_bytes: transfer.left_bytes(),
            total_bytes: transfer.total_bytes,
            full: matches!(transfer.phase, Phase::NoSpace { .. }) || disk.merge_lacks_room(),
            in_place: transfer.is_in_place,
        })
    }

    /// The transfer with this serial. Completions for an earlier transfer find none.
    fn current(&mut self, serial: u64) -> Option<&mut Transfer> {
        self.transfer.as_mut().filter(|t| t.serial == serial)
    }

    /// Starts or continues a resync from the Primary on `conn`, which has asked for it.
    pub(crate) fn start<M: Memory>(&mut self, cx: &mut Context<'_, M>, conn: ConnId) {
        // A node without a resource must be invited first.
        if !cx.conditions.allow(Action::Resync) || cx.disk.superblock().uuid == ResourceUuid(0) {
            return;
        }
        if let Some(transfer) = self.transfer.as_mut().filter(|t| t.phase == Phase::Merging) {
            transfer.next_source = Some(conn);
            return;
        }
        let transfer = self.transfer.get_or_insert_with(|| new_transfer(cx, false));
        let (own, serial) = (applied_table(cx.disk), cx.env.next_token());
        if transfer.is_empty() && !transfer.has_sizes_of(&own.volumes) {
            // The last source's volumes may not have fitted, and this source may not have them.
            transfer.reset(own, serial);
        }
        (transfer.source, transfer.stream) = (Some(conn), None);
        if matches!(transfer.phase, Phase::Requested | Phase::Running) {
            transfer.phase = Phase::Preparing;
        }
        cx.events.push(Event::DiscardQueued(conn));
    }

    /// Treats the stores as a seed, after an invalidation. The stage is cleared once `version` is
    /// durable.
    pub(crate) fn start_from_seed<M: Memory>(&mut self, cx: &mut Context<'_, M>, version: Version) {
        let transfer = self.transfer.insert(new_transfer(cx, true));
        cx.disk.clear_stage(NO_TRANSFER, &transfer.sizes(), version);
    }

    /// Adopts foreign stores, whose contents will all come from the Primary. The log and the vote
    /// stay valid (C6).
    pub(crate) fn refill_foreign_stores<M: Memory>(&mut self, cx: &mut Context<'_, M>) {
        let foreign = cx.disk.accept_foreign_stores(cx.env);
        cx.disk.sums_mut().forget_volumes(foreign.other);
        cx.disk.doubt_unapplied();
        // No record of this log may be applied to inconsistent stores.
        cx.disk.reset_committed_to_applied();
        cx.disk.update_superblock(|sb| sb.replaced |= foreign.other);
        cx.env.warn(
            "overwriting the replaced stores with a full resync: this node is Inconsistent until \
             it is complete",
        );
        self.switch_to_in_place(cx);
    }

    /// Marks the stores as inconsistent, and discards the stage.
    fn switch_to_in_place<M: Memory>(&mut self, cx: &mut Context<'_, M>) {
        let version = cx
            .disk
            .update_superblock(|sb| sb.resync = Some(superblock::Resync::INCONSISTENT));
        let source = self.transfer.as_ref().and_then(|t| t.source);
        let transfer = Transfer {
            source,
            must_report: true,
            ..new_transfer(cx, true)
        };
        self.transfer.insert(transfer).clear_stage(cx.disk, version);
    }

    /// Discards the stage, unless the node cannot do without this resync any more.
    pub(crate) fn abandon<M: Memory>(&mut self, cx: &mut Context<'_, M>) {
        if let Some(transfer) = self.transfer.take_if(|t| t.is_optional()) {
            let after = cx.disk.update_superblock(|sb| sb.resync = None);
            cx.disk.clear_stage(NO_TRANSFER, &transfer.sizes(), after);
            cx.events.push(Event::Abandoned);
        }
    }

    /// Starts over from the same source, and trusts nothing that was staged.
    fn restart<M: Memory>(&mut self, cx: &mut Context<'_, M>, reason: &str) {
        cx.env.info(format!(
            "{reason}: restarting the resync, and keeping the data copied so far"
        ));
        let source = self.transfer.as_ref().and_then(|t| t.source);
        let (volumes, serial) = (applied_table(cx.disk), cx.env.next_token());
        if let Some(transfer) = self.transfer.as_mut().filter(|t| t.is_in_place) {
            transfer.reset(volumes, serial);
            cx.disk
                .update_superblock(|sb| sb.resync = Some(superblock::Resync::INCONSISTENT));
        } else {
            self.abandon(cx);
        }
        if let Some(conn) = source {
            self.start(cx, conn);
        }
    }

    /// Restarts the resync if records were applied to the stores. A stage is valid only on top of
    /// the stores that it was compared with.
    pub(crate) fn on_applied<M: Memory>(&mut self, cx: &mut Context<'_, M>) {
        let applied = cx.disk.log().applied_id().seq;
        match self
            .transfer
            .as_mut()
            .filter(|t| t.is_optional() && t.base != applied)
        {
            Some(transfer) if transfer.is_empty() => transfer.base = applied,
            Some(_) => self.restart(cx, "the stores have changed"),
            None => {}
        }
    }

    /// Pauses the resync until a Primary asks for it again.
    pub(crate) fn on_disconnected(&mut self, conn: ConnId) {
        let Some(transfer) = &mut self.transfer else {
            return;
        };
        if transfer.source == Some(conn) {
            (transfer.source, transfer.stream) = (None, None);
            if matches!(
                transfer.phase,
                Phase::Requested | Phase::Running | Phase::NoSpace { .. }
            ) {
                transfer.phase = Phase::Preparing;
            }
        }
        transfer.next_source.take_if(|next| *next == conn);
    }

    /// Ends the stream of a former term on `conn`. The new term's batches are for the log, unless
    /// it asks for a resync too.
    pub(crate) fn on_new_term(&mut self, conn: ConnId) {
        if self
            .transfer
            .as_ref()
            .is_some_and(|t| t.stream == Some(conn))
        {
            self.on_disconnected(conn);
        }
    }

    /// Whether the items that arrive on `conn` belong to the resync.
    pub(crate) fn receives_from(&self, conn: ConnId) -> bool {
        self.transfer
            .as_ref()
            .is_some_and(|t| t.source == Some(conn) && t.phase != Phase::Merging)
    }

    /// Whether `batch` shows that the Primary feeds this node from its journal after all. It asked
    /// for the resync because of a stale report, and will now ignore the resync's requests.
    pub(crate) fn is_made_unnecessary_by<M: Memory>(
        &self,
        disk: &Disk<M>,
        conn: ConnId,
        batch: &M::Buffer,
    ) -> bool {
        let has_not_begun = |t: &Transfer| {
            let has_no_stream = matches!(
                t.phase,
                Phase::Preparing | Phase::Requested | Phase::NoSpace { .. }
            );
            has_no_stream && !t.is_in_place && t.source == Some(conn)
        };
        let fits_log = |h: Header| {
            let tail = disk.log().tail();
            (h.prev_id(), h.prev_checksum) == (tail.id, tail.checksum)
                || h.last() <= tail.id.seq && disk.log().contains(h.last_id())
        };
        self.transfer.as_ref().is_some_and(has_not_begun)
            && batch::read_header(batch.bytes()).is_ok_and(fits_log)
    }

    /// Takes the next step. Returns whether to call again once the events are carried out.
    pub(crate) fn poll<M: Memory>(&mut self, cx: &mut Context<'_, M>) -> bool {
        let Some(transfer) = self.transfer.as_mut().filter(|t| t.source.is_some()) else {
            return false;
        };
        match transfer.phase {
            Phase::DiskJob | Phase::Requested | Phase::Merging => {}
            Phase::NoSpace { retry_at } => {
                if cx.env.now() >= retry_at && !cx.conditions.has(Condition::Invalidating) {
                    (transfer.phase, transfer.stream) = (Phase::Preparing, None);
                    self.prepare(cx);
                }
            }
            Phase::Preparing => self.prepare(cx),
            Phase::Running => return transfer.run(cx),
        }
        false
    }

    pub(crate) fn deadline(&self, now: Time, is_invalidating: bool) -> Option<Time> {
        let transfer = self.transfer.as_ref().filter(|t| t.source.is_some())?;
        match transfer.phase {
            // Once the retry time has passed, the transfer waits for an event instead.
            Phase::Running => transfer.retry_at.filter(|at| *at > now),
            Phase::NoSpace { retry_at } => (!is_invalidating).then_some(retry_at),
            _ => None,
        }
    }

    /// Applies the committed records, makes room and clears the stage, and then requests the
    /// stream.
    fn prepare<M: Memory>(&mut self, cx: &mut Context<'_, M>) {
        let Some(transfer) = self.transfer.as_mut().filter(|t| t.writes_in_flight == 0) else {
            return;
        };
        if !cx.disk.all_applied() {
            return cx.disk.apply_now();
        }
        assert!(
            transfer.is_empty()
                || transfer.is_in_place
                || transfer.base == cx.disk.log().applied_id().seq,
            "the stage matches the stores"
        );
        let lacks_room =
            transfer.stage_was_full && cx.env.config().without_room == WithoutRoom::InPlace;
        // A node without a record has no image that a stage could protect.
        let is_blank = transfer.is_empty() && cx.disk.log().tail().id == RecordId::NONE;
        if (lacks_room || is_blank) && !cx.is_candidate && !transfer.is_in_place {
            // The superblock write records the end of the log, so the whole log must be durable
            // first.
            if cx.disk.journal_is_durable() {
                match is_blank {
                    true => cx
                        .env
                        .info("this node is blank: the resync fills its stores directly"),
                    false => cx.env.error(
                        "there is no space to stage the resync: writing directly to the stores. \
                         This node is Inconsistent and cannot be promoted until the resync is \
                         complete",
                    ),
                }
                self.switch_to_in_place(cx);
            }
        } else if !transfer.is_empty() {
            transfer.request_stream(cx);
        } else if transfer.make_room(cx) {
            let text = if transfer.is_in_place {
                "this node is Inconsistent until the resync, which writes directly to its stores, \
                 is complete"
            } else {
                "this node is too far behind the Primary's journal: staging a resync; the stores \
                 stay unchanged until it is complete"
            };
            cx.env.warn(text);
            // The superblock must first stop referring to an earlier stage, or a restart would look
            // for it.
            let version = cx.disk.schedule_superblock_write();
            transfer.clear_stage(cx.disk, version);
        }
    }

    /// Handles the end of [`Job::Clear`]. Even clearing can fail on a full file system.
    pub(crate) fn on_stage_cleared<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        serial: u64,
        result: Result<(), DiskError>,
    ) {
        let Some(transfer) = self.current(serial) else {
            return;
        };
        if result.is_err() {
            transfer.wait_for_space(cx.env.now());
            let text = "there is no space to clear the stage: free some in data_dir; retrying \
                        every few seconds";
            return cx.env.error(text);
        }
        if std::mem::take(&mut transfer.must_report) {
            cx.events.push(Event::Report);
        }
        transfer.request_stream(cx);
    }
}

/// An empty transfer for the volumes that the stores have.
fn new_transfer<M: Memory>(cx: &mut Context<'_, M>, is_in_place: bool) -> Transfer {
    let (pages_max, base) = (
        cx.disk.sums().keeps_at_most(),
        cx.disk.log().applied_id().seq,
    );
    Transfer::empty(
        cx.env.next_token(),
        is_in_place,
        pages_max,
        base,
        applied_table(cx.disk),
    )
}

impl Transfer {
    fn clear_stage<M: Memory>(&mut self, disk: &mut Disk<M>, after: Version) {
        self.phase = Phase::DiskJob;
        disk.clear_stage(self.serial, &self.sizes(), after);
    }

    fn wait_for_space(&mut self, now: Time) {
        self.phase = Phase::NoSpace {
            retry_at: now.after(NO_SPACE_RETRY_NS),
        };
    }

    /// Extends the stage and the stores for the source's volumes. Returns whether that is done.
    fn make_room<M: Memory>(&self, cx: &mut Context<'_, M>) -> bool {
        let volumes = &self.volumes.volumes;
        match cx.disk.has_room_for(cx.env, volumes) {
            HasRoom::Yes => return cx.disk.is_room_idle(),
            HasRoom::NotYet => {}
            HasRoom::No(error) => cx
                .events
                .push(Event::NoRoom(Box::new(volumes.clone()), error)),
        }
        false
    }

    /// Whether everything is staged, so that only the commit of the last staged record is missing.
    /// Nothing newer is staged then.
    fn is_complete<M: Memory>(&self, disk: &Disk<M>) -> bool {
        self.has_all_groups()
            && self.at.id.seq >= self.through
            && self.at.id >= disk.log().tail().id
    }

    /// Saves, finishes or requests more. Returns whether another request may follow at once.
    fn run<M: Memory>(&mut self, cx: &mut Context<'_, M>) -> bool {
        let Some(conn) = self.source.filter(|_| self.next_record == 0) else {
            return false;
        };
        let (now, at) = (cx.env.now(), self.at.id.seq);
        let committed = cx.role.follower().map_or(Seq(0), |f| f.primary_committed);
        self.committed = self.committed.max(committed.min(at));
        let is_complete = self.is_complete(cx.disk);
        // Only the current Primary's stream may become the image.
        let is_done = is_complete && committed >= at && cx.role.follows(conn);
        if is_done || self.is_save_due(cx.env.config().lease_ns(), now) {
            if self.writes_in_flight == 0 && is_done && self.stage.is_clean() {
                self.switch_image(cx);
            } else if self.writes_in_flight == 0 {
                self.save(cx.disk);
            }
        } else if !is_complete && self.retry_at.is_none_or(|at| now >= at) {
            self.retry_at = None;
            return self.request_next(cx, conn);
        }
        false
    }
}

#[cfg(test)]
mod tests;
