//! What is done to the stores, to the stage and to checksums: one job after the other, first come first served. Journal writes and
//! promises never wait for one.
//!
//! Each takes the same steps: its own operations, a flush of what they wrote, the pages of checksums, a flush of those, and in the end the
//! superblock. So whatever a crash leaves was told in the right order.

use super::apply::unapplied_extents;
use super::job::{Area, Ended, Job, Repair, Restart};
use super::merge::Step as MergeStep;
use super::metadata::Version;
use super::{Disk, Failure, failure};
use crate::env::{Env, For};
use crate::io::{DiskError, DiskOp, Parts, SideFile};
use crate::memory::Memory;
use crate::store::sums::{GROUP_BLOCKS, SumTable};
use crate::types::*;

/// What could not be done for want of room is tried again after this long.
pub(super) const NO_ROOM_NS: u64 = 5_000_000_000;

/// Pages of checksums that a merge changes before they are written.
const MERGED_PAGES_MAX: usize = 2048;

/// Whether somebody can do something about it.
pub(crate) fn is_no_room(error: DiskError) -> bool {
    const ENOSPC: i32 = 28;
    const EDQUOT: i32 = 122;
    matches!(error, DiskError::Os(ENOSPC | EDQUOT))
}

/// The next thing to do for a job, when nothing of it is in flight.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Step {
    /// The superblock has to be durable first.
    Begin(Version),
    /// Its own operations.
    Work,
    Flush,
    Pages,
    Record,
    /// It is over once the superblock is durable.
    End(Version),
}

/// The job that is being done.
#[derive(Debug)]
pub(super) struct Current<B> {
    job: Job<B>,
    step: Step,
    /// Operations in flight.
    in_flight: u32,
    error: Option<DiskError>,
    /// What it has written may be lost: a flush has failed since, which was for something else.
    lost: Option<DiskError>,
    retry_at: Option<Time>,
    /// There is no room for it: that was said.
    logged_error: Option<DiskError>,
}

impl<B> Current<B> {
    /// How the log goes on, if the superblock is to say that what a resync has brought is the image.
    pub(super) fn restart(&self) -> Option<&Restart> {
        match &self.job {
            Job::Switch { restart, .. } => Some(restart),
            _ => None,
        }
    }
}

/// The table of what a resync has staged, and which resync that is.
pub(crate) type Staged<'a> = Option<(u64, &'a mut SumTable)>;

/// What follows a step.
pub(super) enum Next {
    /// The next one.
    Continue,
    /// Something has to happen first.
    Wait,
    Done(Result<(), DiskError>),
    /// The stores are at a record that changes the volumes.
    AtVolumes,
    /// There is nothing to do, or nobody wants it any more.
    Skip,
}

impl<M: Memory> Disk<M> {
    /// Has something done when the jobs before it are.
    pub(crate) fn submit(&mut self, job: Job<M::Buffer>) {
        self.queue.push_back(job);
    }

    /// Has something done before all jobs that wait.
    pub(crate) fn submit_next(&mut self, job: Job<M::Buffer>) {
        self.queue.push_front(job);
    }

    /// Has a bad block mended: together with others that wait for that, since flushes take longer than writes.
    pub(crate) fn submit_repair(&mut self, repair: Repair<M::Buffer>) {
        if let Some(Job::Repair(repairs)) = self.queue.back_mut() {
            repairs.push(repair);
        } else {
            self.submit(Job::Repair(vec![repair]));
        }
    }

    /// Copies that are to take the places of bad blocks are of no use any more.
    pub(crate) fn cancel_repairs(&mut self) {
        self.queue.retain(|job| !matches!(job, Job::Repair(_)));
    }

    /// Gives back what the stores have beyond their volumes, and makes those that are not there; with areas that belonged to others. If
    /// they are `needed`, before all jobs that wait, and again until that is done.
    pub(crate) fn fit_stores(&mut self, areas: Vec<Area>, needed: bool) {
        let job = Job::Fit { areas, needed };
        if needed {
            self.submit_next(job);
        } else {
            self.submit(job);
        }
    }

    /// Has applied what is committed and due.
    pub(crate) fn submit_apply(&mut self, env: &mut Env<M>, draining: bool) {
        self.draining = draining;
        if self.has_apply_job() {
            return;
        }
        // Pages of checksums that were lost are written anew, also where there is nothing to apply.
        let is_due = self.is_apply_due(env);
        let may_begin = self.is_version_durable(self.jobs_after);
        if is_due || self.has_no_jobs() && !self.sums.is_clean() && may_begin {
            self.submit(Job::Apply);
        }
    }

    /// Whether such a job is under way, or waits.
    fn has_job(&self, predicate: impl Fn(&Job<M::Buffer>) -> bool) -> bool {
        let current = self.current.iter().map(|current| &current.job);
        current.chain(&self.queue).any(predicate)
    }

    fn has_apply_job(&self) -> bool {
        self.has_job(|job| matches!(job, Job::Apply))
    }

    /// Whether stores are being made to fit, or wait for that.
    pub(super) fn has_fit_job(&self) -> bool {
        self.has_job(|job| matches!(job, Job::Fit { .. }))
    }

    /// Whether the areas of an ended resync are being cleared, or wait for that.
    pub(super) fn has_clear_job(&self) -> bool {
        self.has_job(|job| matches!(job, Job::Clear { .. }))
    }

    /// Whether the log is about to begin anew.
    pub(crate) fn has_switch_job(&self) -> bool {
        self.has_job(|job| matches!(job, Job::Switch { .. }))
    }

    /// Whether nothing is being done, or waits to be.
    pub(super) fn has_no_jobs(&self) -> bool {
        self.current.is_none() && self.queue.is_empty()
    }

    fn running_apply(&self) -> Option<&Current<M::Buffer>> {
        let current = self.current.as_ref();
        current.filter(|current| matches!(current.job, Job::Apply))
    }

    /// Whether no record is being applied.
    pub(crate) fn is_apply_idle(&self) -> bool {
        self.running_apply().is_none()
    }

    /// The record as of which the checksums are.
    pub(crate) fn sums_as_of(&self) -> Seq {
        match self.running_apply() {
            Some(current) if current.step > Step::Work => {
                self.log.tail_before(self.applier.end).id.seq
            }
            _ => self.log.applied_id().seq,
        }
    }

    /// Whether the jobs can not go on before somebody makes room for what a resync has brought, or stores for it.
    pub(crate) fn merge_lacks_room(&self) -> bool {
        let is_merge = |job: &Job<_>| matches!(job, Job::Merge(_) | Job::Fit { needed: true, .. });
        let current = self.current.as_ref();
        current.is_some_and(|current| current.logged_error.is_some() && is_merge(&current.job))
    }

    /// Whether the stores rest, and a restart would know of the last apply and repeat nothing.
    pub(crate) fn is_settled(&self) -> bool {
        self.has_no_jobs()
            && self.is_superblock_idle()
            && self.log.floor_position() == self.log.applied_floor().position
    }

    /// When to go on although nothing happens.
    pub(crate) fn timeout(&self, now: Time) -> Option<Time> {
        let retry = self.current.as_ref().and_then(|current| current.retry_at);
        // An apply that waits to begin waits for other things than time.
        let apply = self.applier.due_at().filter(|_| !self.has_apply_job());
        let all = [retry, apply, self.room.timeout(now)];
        all.into_iter().flatten().min()
    }

    /// An operation of the present job has ended.
    pub(crate) fn on_job_op_done(&mut self, result: Result<(), DiskError>) -> Result<(), Failure> {
        let current = self.current.as_mut().expect("its job is under way");
        current.in_flight -= 1;
        if matches!(current.job, Job::Apply | Job::Repair(_)) {
            // The others may hang.
            return result.map_err(failure(STORE));
        }
        current.error = current.error.or(result.err());
        Ok(())
    }

    /// Goes on with the jobs until one has ended, or has to wait.
    pub(crate) fn run_jobs(
        &mut self,
        env: &mut Env<M>,
        mut staged: Staged<'_>,
    ) -> Result<Option<Ended<M::Buffer>>, Failure> {
        while let Some(mut current) = self.current.take().or_else(|| self.next_job()) {
            match self.step(env, &mut staged, &mut current)? {
                Next::Continue => self.current = Some(current),
                Next::Wait => {
                    self.current = Some(current);
                    break;
                }
                Next::Done(result) => return Ok(Some(Ended::Job(current.job, result))),
                Next::AtVolumes => return Ok(Some(Ended::AtVolumes)),
                Next::Skip => {}
            }
        }
        Ok(None)
    }

    fn next_job(&mut self) -> Option<Current<M::Buffer>> {
        if !self.is_version_durable(self.jobs_after) {
            return None;
        }
        let job = self.queue.pop_front()?;
        let step = match &job {
            Job::Clear { after, .. } => Step::Begin(*after),
            // A restart would still look for what goes.
            Job::Fit { .. } => Step::Begin(self.schedule_superblock_write()),
            Job::Switch { .. } => Step::Record,
            _ => Step::Work,
        };
        Some(Current {
            job,
            step,
            in_flight: 0,
            error: None,
            lost: None,
            retry_at: None,
            logged_error: None,
        })
    }

    fn step(
        &mut self,
        env: &mut Env<M>,
        staged: &mut Staged<'_>,
        current: &mut Current<M::Buffer>,
    ) -> Result<Next, Failure> {
        if current.in_flight == 0
            && let Some(error) = current.error.take()
        {
            return handle_job_error(env, current, error);
        }
        // An apply has many writes in flight, and looks with each that ends whether there is more to do.
        let is_apply = matches!(current.job, Job::Apply);
        let is_paused = current.retry_at.is_some_and(|at| env.now() < at);
        if (current.in_flight > 0 || is_paused) && !(is_apply && current.step == Step::Work) {
            return Ok(Next::Wait);
        }
        current.retry_at = None;
        match current.step {
            Step::Begin(version) | Step::End(version) if !self.is_version_durable(version) => {
                return Ok(Next::Wait);
            }
            Step::Begin(_) => current.step = Step::Work,
            Step::Work => return Ok(self.work(env, staged, current)),
            Step::Flush => {
                // What an apply wrote is replayed after a crash: stores and checksums are flushed together.
                if !is_apply {
                    current.in_flight = self.flush(env, &current.job);
                }
                current.step = Step::Pages;
            }
            Step::Pages => {
                let all_written = match (&current.job, staged) {
                    (Job::Clear { .. } | Job::Fit { .. }, _) => true,
                    (Job::Save { serial, .. }, Some((s, table))) if s == serial => {
                        self.pages.write(env, table)
                    }
                    // The resync is another one by now. Whoever writes pages next may write the same ones.
                    (Job::Save { .. }, _) if self.pages.is_idle() => return Ok(Next::Skip),
                    (Job::Save { .. }, _) => false,
                    (Job::Repair(repairs), _) => {
                        for repair in repairs.iter().filter(|m| m.done) {
                            self.sums.set(repair.volume, repair.block, repair.sum);
                        }
                        self.write_sums(env)
                    }
                    _ => self.write_sums(env),
                };
                // One that writes to no store is about the checksums alone: it would end, and be due again, without end.
                let early = is_apply && self.applier.touched != 0 && planted!(SumsAfterFloor);
                if !all_written && !early {
                    return Ok(Next::Wait);
                }
                if is_apply {
                    current.in_flight = self.flush(env, &current.job);
                }
                if self.pages.take_needs_flush() && !early {
                    let file = SideFile::Sums;
                    env.issue(For::Job, DiskOp::SideFlush { file });
                    current.in_flight += 1;
                }
                current.step = Step::Record;
            }
            Step::Record => {
                let mut lost = current.lost.take();
                if matches!(current.job, Job::Save { direct: true, .. }) {
                    lost = lost.or(self.stage.lost.take());
                }
                if lost.is_some() {
                    current.error = lost;
                    return Ok(Next::Continue);
                }
                current.step = Step::End(self.record_job(staged, &current.job));
            }
            Step::End(_) => return Ok(Next::Done(Ok(()))),
        }
        Ok(Next::Continue)
    }

    /// The job's own operations: those that can be started now.
    fn work(
        &mut self,
        env: &mut Env<M>,
        staged: &mut Staged<'_>,
        current: &mut Current<M::Buffer>,
    ) -> Next {
        // What is on its way to the stage must not land on what comes there next.
        let waits_for_stage = matches!(
            current.job,
            Job::Clear { .. } | Job::Save { .. } | Job::Doubt
        );
        if waits_for_stage && !(self.stage.is_idle() && self.pages.is_idle()) {
            return Next::Wait;
        }
        match &mut current.job {
            Job::Apply => {
                if !self.applier.active
                    && let Some(next) = self.begin_apply(env)
                {
                    return next;
                }
                let all_started =
                    self.write_window(env, &mut current.in_flight, &mut current.retry_at);
                if !all_started || current.in_flight > 0 {
                    return Next::Wait;
                }
                self.record_window_sums();
            }
            Job::Repair(repairs) => {
                if !self.load_repair_sums(env, repairs) {
                    return Next::Wait;
                }
                current.in_flight = self.write_repairs(env, repairs);
                if current.in_flight == 0 {
                    return Next::Done(Ok(()));
                }
            }
            Job::Fit { areas, .. } | Job::Clear { areas, .. } if !areas.is_empty() => {
                // They come one after the other: a large table has many.
                if let Some((file, offset, length)) = areas.pop() {
                    let op = DiskOp::SideDiscard {
                        file,
                        offset,
                        length,
                    };
                    env.issue(For::Job, op);
                    current.in_flight = 1;
                }
                return Next::Continue;
            }
            Job::Fit { .. } => {
                let volumes = Box::new(self.volumes().clone());
                env.issue(For::Job, DiskOp::Fit { volumes });
                current.in_flight = 1;
            }
            Job::Merge(merge) => {
                let Some((_, staged)) = staged else {
                    return Next::Skip;
                };
                // Memory is short for those of a large volume. They may be ahead of the stores: until the merge is over nobody believes them.
                if self.sums.dirty_pages() > MERGED_PAGES_MAX && !self.write_sums(env) {
                    return Next::Wait;
                }
                let step = merge.step(env, staged, &mut self.sums, &mut self.pages);
                if merge.is_past_failure() {
                    current.logged_error = None;
                }
                match step {
                    MergeStep::Started(started) => {
                        current.in_flight = started;
                        return Next::Continue;
                    }
                    MergeStep::Later(at) => {
                        current.retry_at = Some(at);
                        return Next::Wait;
                    }
                    MergeStep::Wait => return Next::Wait,
                    MergeStep::Done => {}
                }
            }
            Job::Doubt => {
                if !self.journal_is_durable() {
                    return Next::Wait;
                }
                self.doubt_unapplied();
            }
            Job::Clear { .. } | Job::Save { .. } | Job::ForgetSums { .. } | Job::Switch { .. } => {}
        }
        current.step = Step::Flush;
        Next::Continue
    }

    /// Whether it is in memory what is recorded of bad blocks.
    fn load_repair_sums(&mut self, env: &mut Env<M>, repairs: &[Repair<M::Buffer>]) -> bool {
        repairs.iter().fold(true, |has_all, repair| {
            self.load_sums(env, repair.volume, repair.block..repair.block + 1) & has_all
        })
    }

    /// Writes copies to the places of bad blocks, but for those that have changed since. Returns how many operations that takes.
    fn write_repairs(&self, env: &mut Env<M>, repairs: &mut [Repair<M::Buffer>]) -> u32 {
        let mut started = 0;
        for repair in repairs {
            let (volume, offset) = (repair.volume, repair.block * BLOCK_BYTES_U64);
            if self.sums.changed(volume, repair.block / GROUP_BLOCKS) != repair.changed {
                continue;
            }
            let op = match &repair.copy {
                Some(copy) => DiskOp::StoreWrite {
                    volume,
                    offset,
                    parts: Parts::from_iter([copy.clone()]),
                },
                None => DiskOp::StoreZero {
                    volume,
                    offset,
                    length: BLOCK_BYTES_U64,
                    may_deallocate: true,
                },
            };
            env.issue(For::Job, op);
            repair.done = true;
            started += 1;
        }
        started
    }

    /// A flush that is no job's own has failed. A disk says once that it has lost something, and the next flush succeeds: so this one counts for
    /// the present job, and for a resync that writes straight to the stores.
    pub(super) fn note_failed_flush(&mut self, error: DiskError) {
        if let Some(current) = &mut self.current
            && current.step <= Step::Record
            && !matches!(
                current.job,
                Job::Fit { .. } | Job::Clear { .. } | Job::Switch { .. }
            )
        {
            current.lost = Some(error);
        }
        if self.stage.in_place {
            self.stage.lost = Some(error);
        }
    }

    /// Flushes what the job wrote; returns how many operations that takes.
    fn flush(&self, env: &mut Env<M>, job: &Job<M::Buffer>) -> u32 {
        let touched = match job {
            Job::Apply if planted!(FloorBeforeFlush) => 0,
            Job::Apply if planted!(DrainWithoutFlush) && self.draining => 0,
            Job::Apply => self.applier.touched,
            Job::Repair(repairs) => {
                let done = repairs.iter().filter(|m| m.done);
                done.fold(0, |bits, m| bits | 1 << m.volume.0)
            }
            Job::Save { direct: true, .. } | Job::Merge(_) => {
                let all = self.volumes().iter();
                all.fold(0, |bits, (id, _)| bits | 1 << id.0)
            }
            Job::Save { .. } => {
                let file = SideFile::Stage;
                env.issue(For::Job, DiskOp::SideFlush { file });
                return 1;
            }
            _ => 0,
        };
        for volume in (0..VOLUMES_MAX as u16).filter(|id| touched & 1 << id != 0) {
            let volume = VolumeId(volume);
            env.issue(For::Job, DiskOp::StoreFlush { volume });
        }
        touched.count_ones()
    }

    /// What the job did is told to the superblock. Returns the version that has to be durable before the job is over.
    fn record_job(&mut self, staged: &Staged<'_>, job: &Job<M::Buffer>) -> Version {
        if matches!(job, Job::Apply | Job::Repair(_) | Job::Merge(_)) {
            self.generation += 1;
        }
        match job {
            Job::Apply => self.end_apply(),
            Job::Save { mark, .. } => {
                self.stage.in_place = false;
                let mut mark = *mark;
                if mark.staged != RecordId::NONE {
                    mark.written = staged.as_ref().map_or(0, |(_, table)| table.written());
                }
                return self.update_superblock(|sb| sb.resync = Some(mark));
            }
            Job::Switch { mark, .. } => {
                return self.update_superblock(|sb| sb.resync = Some(*mark));
            }
            Job::Merge(_) => {
                let applied = self.log.applied_id().seq;
                let sums_written = self.sums.count_written(applied);
                return self.update_superblock(|sb| {
                    sb.sums_written = sums_written;
                    sb.resync = None;
                    sb.replaced = 0;
                });
            }
            _ => {}
        }
        Version::default()
    }

    /// Nothing is known any more of blocks that the log has something newer of than the stores, or had before it was damaged.
    pub(crate) fn doubt_unapplied(&mut self) {
        let is_damaged = self.superblock().damaged_until != RecordId::NONE;
        let (log, sums) = (&self.log, &mut self.sums);
        if is_damaged {
            sums.doubt_after(log.applied_id().seq);
        }
        for extent in unapplied_extents(log, log.next_number()) {
            let end = extent.end().min(sums.blocks(extent.volume));
            if extent.start < end {
                sums.forget_sums(extent.volume, extent.start, end - extent.start);
            }
        }
    }
}

const STORE: &str = "a store cannot be written";

/// An operation of the job has failed.
fn handle_job_error<M: Memory>(
    env: &mut Env<M>,
    current: &mut Current<M::Buffer>,
    error: DiskError,
) -> Result<Next, Failure> {
    const STAGE: &str = "resync data cannot be staged";
    const SUMS: &str = "the checksums cannot be written";
    let why = match &mut current.job {
        Job::Merge(merge) => {
            if merge.handle_error() {
                return Ok(Next::Continue);
            }
            if !is_no_room(error) {
                return Err(failure(STORE)(error));
            }
            // What was staged is the image, and whatever is laid over the stores may be so again. What a flush had no room for is not known.
            if current.step > Step::Work {
                merge.start_over();
            }
            format!(
                "a store has no space for the resync data ({error}): free some; retrying every \
                 few seconds, and until then this node cannot be promoted"
            )
        }
        Job::Fit { needed: true, .. } => format!(
            "cannot create the stores for the volumes of a resync: {error}; the data stays \
             staged; retrying every few seconds"
        ),
        Job::Fit { .. } => return Ok(Next::Done(Err(error))),
        Job::Clear { .. } | Job::Save { .. } if is_no_room(error) => {
            return Ok(Next::Done(Err(error)));
        }
        Job::Clear { .. } | Job::Save { .. } => return Err(failure(STAGE)(error)),
        Job::ForgetSums { .. } | Job::Doubt => return Err(failure(SUMS)(error)),
        _ => return Err(failure(STORE)(error)),
    };
    current.retry_at = Some(env.now().after(NO_ROOM_NS));
    current.step = Step::Work;
    if current.logged_error.replace(error) != Some(error) {
        env.error(why);
    }
    Ok(Next::Wait)
}
