//! Runs the jobs that change the stores, the stage and the checksums, one at a time and in queue
//! order. Journal writes and promises never wait for a job.
//!
//! A job takes these steps, so that a crash finds their effects in a known order:
//!
//! 1. Perform the job's own operations.
//! 2. Flush the files that they wrote.
//! 3. Write the dirty checksum pages.
//! 4. Flush the checksum file.
//! 5. Update the superblock.
//!
//! An apply takes step 2 together with step 4, because a restart replays it. A job that writes only
//! the undo file has none of the steps after the first.

use super::apply::unapplied_extents;
use super::job::{Area, Ended, Job, Next, Repair, Restart};
use super::merge::Step as MergeStep;
use super::metadata::Version;
use super::{Disk, Failure, failure};
use crate::env::{Env, For};
use crate::io::{DiskError, DiskOp, Parts, SideFile};
use crate::memory::Memory;
use crate::store::sums::{GROUP_BLOCKS, SumTable};
use crate::types::*;

/// The delay before an operation that failed for lack of space is retried.
pub(super) const NO_ROOM_NS: u64 = 5_000_000_000;

/// Returns whether `error` means lack of space, which an operator can fix.
pub(crate) fn is_no_room(error: DiskError) -> bool {
    const ENOSPC: i32 = 28;
    const EDQUOT: i32 = 122;
    matches!(error, DiskError::Os(ENOSPC | EDQUOT))
}

/// A job's next step. It starts when none of the job's operations is in flight.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Step {
    /// Wait until this superblock version is durable, then start.
    Begin(Version),
    /// Perform the job's own operations.
    Work,
    Flush,
    Pages,
    Record,
    /// Wait until this superblock version is durable, then finish.
    End(Version),
}

/// The running job and its progress.
#[derive(Debug)]
pub(super) struct Current<B> {
    job: Job<B>,
    step: Step,
    /// The number of the job's operations in flight.
    in_flight: u32,
    error: Option<DiskError>,
    /// The error of another operation's flush, which may have lost this job's writes.
    lost: Option<DiskError>,
    retry_at: Option<Time>,
    /// The error that last forced a retry. It has been logged, and is not logged again.
    logged_error: Option<DiskError>,
}

impl<B> Current<B> {
    /// Returns the log's new start if this job is a [`Job::Switch`].
    pub(super) fn restart(&self) -> Option<&Restart> {
        match &self.job {
            Job::Switch { restart, .. } => Some(restart),
            _ => None,
        }
    }
}

/// The serial of the current resync, and the checksum table of its staged data.
pub(crate) type Staged<'a> = Option<(u64, &'a mut SumTable)>;

impl<M: Memory> Disk<M> {
    /// Adds a job to the back of the queue.
    pub(crate) fn submit(&mut self, job: Job<M::Buffer>) {
        self.queue.push_back(job);
    }

    /// Adds a job to the front of the queue.
    pub(crate) fn submit_next(&mut self, job: Job<M::Buffer>) {
        self.queue.push_front(job);
    }

    /// Queues the repair of a bad block. Consecutive repairs share one job, because a flush costs
    /// more than a write.
    pub(crate) fn submit_repair(&mut self, repair: Repair<M::Buffer>) {
        if let Some(Job::Repair(repairs)) = self.queue.back_mut() {
            repairs.push(repair);
        } else {
            self.submit(Job::Repair(vec![repair]));
        }
    }

    /// Drops all repairs that have not started.
    pub(crate) fn cancel_repairs(&mut self) {
        self.queue.retain(|job| !matches!(job, Job::Repair(_)));
    }

    /// Queues a [`Job::Fit`], which releases excess space, creates missing stores and discards
    /// `areas`. If `needed` is set, the job goes to the front of the queue, and is retried until it
    /// succeeds.
    pub(crate) fn fit_stores(&mut self, areas: Vec<Area>, needed: bool) {
        let job = Job::Fit { areas, needed };
        if needed {
            self.submit_next(job);
        } else {
            self.submit(job);
        }
    }

    /// Queues an apply if one is due and none is pending.
    pub(crate) fn submit_apply(&mut self, env: &mut Env<M>, draining: bool) {
        self.draining = draining;
        if self.has_apply_job() {
            return;
        }
        // Lost checksum pages are rewritten even if there is no record to apply.
        let is_due = self.is_apply_due(env);
        let may_begin = self.is_version_durable(self.jobs_after);
        if is_due || self.has_no_jobs() && !self.sums.is_clean() && may_begin {
            self.submit(Job::Apply);
        }
    }

    /// Queues a [`Job::UndoUpkeep`], unless one is pending.
    pub(super) fn submit_undo_upkeep(&mut self) {
        if !self.has_upkeep_job() {
            self.submit(Job::UndoUpkeep);
        }
    }

    pub(super) fn has_upkeep_job(&self) -> bool {
        self.has_job(|job| matches!(job, Job::UndoUpkeep))
    }

    /// Returns whether a running or queued job matches `predicate`.
    fn has_job(&self, predicate: impl Fn(&Job<M::Buffer>) -> bool) -> bool {
        self.current
            .as_ref()
            .is_some_and(|current| predicate(&current.job))
            || !self.queue.is_empty() && self.queue.iter().any(predicate)
    }

    fn has_apply_job(&self) -> bool {
        self.has_job(|job| matches!(job, Job::Apply))
    }

    /// Returns whether a [`Job::Fit`] is running or queued.
    pub(super) fn has_fit_job(&self) -> bool {
        self.has_job(|job| matches!(job, Job::Fit { .. }))
    }

    /// Returns whether a [`Job::Clear`] is running or queued.
    pub(super) fn has_clear_job(&self) -> bool {
        self.has_job(|job| matches!(job, Job::Clear { .. }))
    }

    /// Returns whether a [`Job::Switch`] is running or queued, so that the log is about to restart.
    pub(crate) fn has_switch_job(&self) -> bool {
        self.has_job(|job| matches!(job, Job::Switch { .. }))
    }

    /// Returns whether no job is running or queued.
    pub(crate) fn has_no_jobs(&self) -> bool {
        self.current.is_none() && self.queue.is_empty()
    }

    fn running_apply(&self) -> Option<&Current<M::Buffer>> {
        let current = self.current.as_ref();
        current.filter(|current| matches!(current.job, Job::Apply))
    }

    /// Returns whether no apply is running.
    pub(crate) fn is_apply_idle(&self) -> bool {
        self.running_apply().is_none()
    }

    /// Returns the last record that the checksum table reflects.
    pub(crate) fn sums_as_of(&self) -> Seq {
        match self.running_apply() {
            Some(current) if current.step > Step::Work => {
                self.log.tail_before(self.applier.end).id.seq
            }
            _ => self.log.applied_id().seq,
        }
    }

    /// Returns whether a resync's merge is blocked because the stores lack space or cannot be
    /// created.
    pub(crate) fn merge_lacks_room(&self) -> bool {
        let is_merge = |job: &Job<_>| matches!(job, Job::Merge(_) | Job::Fit { needed: true, .. });
        let current = self.current.as_ref();
        current.is_some_and(|current| current.logged_error.is_some() && is_merge(&current.job))
    }

    /// Returns whether no job is pending and the applied floor is durable, so that a restart would
    /// repeat no apply.
    pub(crate) fn is_settled(&self) -> bool {
        self.has_no_jobs()
            && self.is_superblock_idle()
            && self.log.floor_position() == self.log.applied_floor().position
    }

    /// Returns the next time at which the disk has work to do without any further event.
    pub(crate) fn timeout(&self, now: Time) -> Option<Time> {
        earliest([self.work_timeout(now), self.undo_timeout(now)])
    }

    /// The part of [`Self::timeout`] that requests can bring forward.
    pub(crate) fn work_timeout(&self, now: Time) -> Option<Time> {
        let retry = self.current.as_ref().and_then(|current| current.retry_at);
        // A queued apply waits for other jobs, not for a timer.
        let apply = self.applier.due_at().filter(|_| !self.has_apply_job());
        let (room, pause) = (self.room.timeout(now), self.slowdown.timeout(now));
        let undo = self.current.as_ref().and_then(|_| self.undo_timeout(now));
        earliest([retry, apply, room, pause, undo])
    }

    /// Handles the completion of one of the running job's operations.
    pub(crate) fn on_job_op_done(&mut self, result: Result<(), DiskError>) -> Result<(), Failure> {
        let current = self
            .current
            .as_mut()
            .expect("the operation's job is running");
        current.in_flight -= 1;
        if matches!(current.job, Job::Apply | Job::Repair(_)) {
            // Fail at once, because the job's other operations may never complete.
            return result.map_err(failure(STORE));
        }
        if result.is_err() {
            self.pages.note_failed_flush();
        }
        current.error = current.error.or(result.err());
        Ok(())
    }

    /// Runs jobs until one ends or has to wait. Returns the outcome of the job that ended.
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
            // Write the superblock first, or a restart would look for the stores that this job
            // removes.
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
        if current.in_flight == 0 {
            self.pages.end_round(&mut self.sums);
            if let Some(error) = current.error.take() {
                return handle_job_error(env, current, error);
            }
        }
        // An apply keeps many writes in flight, and may issue more after each completion.
        let is_apply = matches!(current.job, Job::Apply);
        let is_paused = current.retry_at.is_some_and(|at| env.now() < at);
        if (current.in_flight > 0 || is_paused) && !(is_apply && current.step == Step::Work) {
            return Ok(Next::Wait);
        }
        current.retry_at = None;
        let flushes_late = is_apply
            || planted!(OneFlushForStageAndTable) && matches!(current.job, Job::Save { .. });
        match current.step {
            Step::Begin(version) | Step::End(version) if !self.is_version_durable(version) => {
                return Ok(Next::Wait);
            }
            Step::Begin(_) => current.step = Step::Work,
            Step::Work => return Ok(self.work(env, staged, current)),
            Step::Flush => {
                // An apply is replayed after a crash, so its stores can be flushed later, together
                // with the checksums.
                if !flushes_late {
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
                    // The resync was replaced. Wait for its page writes before dropping the job,
                    // because the next job may write the same pages.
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
                // The planted bug spares an apply that writes only checksums, which would otherwise
                // end and become due again forever.
                let early = is_apply && self.applier.touched != 0 && planted!(SumsAfterFloor);
                if !all_written && !early {
                    if self.pages.is_round_full() && self.pages.is_idle() {
                        current.in_flight = self.pages.flush(env);
                    }
                    return Ok(Next::Wait);
                }
                if flushes_late {
                    current.in_flight = self.flush(env, &current.job);
                }
                if !early {
                    current.in_flight += self.pages.flush(env);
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
                current.step = match &current.job {
                    Job::Merge(merge) if !merge.is_done() => Step::Work,
                    job => Step::End(self.record_job(staged, job)),
                };
            }
            Step::End(_) => return Ok(Next::Done(Ok(()))),
        }
        Ok(Next::Continue)
    }

    /// Issues those of the job's own operations that can start now.
    fn work(
        &mut self,
        env: &mut Env<M>,
        staged: &mut Staged<'_>,
        current: &mut Current<M::Buffer>,
    ) -> Next {
        // Stage writes that are still in flight must not land on top of the stage's next contents.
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
                for repair in repairs.iter().filter(|r| r.done && r.rewrites_page) {
                    self.sums.touch(repair.volume, repair.block);
                }
                if current.in_flight == 0 {
                    return Next::Done(Ok(()));
                }
            }
            Job::Fit { areas, .. } | Job::Clear { areas, .. } if !areas.is_empty() => {
                // Discard one area at a time, because a large table has many.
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
                // The dirty pages of a large volume would not fit in memory. The pages may be
                // written ahead of the stores, because nothing relies on them until the merge is
                // complete.
                if self.sums.dirty_pages() >= self.pages.round_pages_max
                    && merge.is_between_pieces()
                {
                    current.step = Step::Pages;
                    return Next::Continue;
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
            Job::Preserve(stage) => {
                let staged = staged
                    .as_mut()
                    .filter(|(serial, _)| *serial == stage.serial);
                let table = staged.map(|(_, table)| &mut **table);
                return Next::done_if(self.preserve(env, *stage, table));
            }
            Job::UndoUpkeep => return Next::done_if(self.keep_up_undo(env)),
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

    /// Starts loading the checksums of the blocks to repair. Returns whether all are in memory.
    fn load_repair_sums(&mut self, env: &mut Env<M>, repairs: &[Repair<M::Buffer>]) -> bool {
        repairs.iter().fold(true, |has_all, repair| {
            self.load_sums(env, repair.volume, repair.block..repair.block + 1) & has_all
        })
    }

    /// Writes the repair copies to the stores, skipping blocks whose group has changed since.
    /// Returns the number of operations issued.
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

    /// Handles the failure of a flush that no job issued.
    ///
    /// A disk reports lost writes only once, and the next flush succeeds. The error must therefore
    /// also count against the running job, and against a resync that writes directly to the stores.
    pub(super) fn note_failed_flush(&mut self, error: DiskError) {
        self.pages.note_failed_flush();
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

    /// Flushes the files that the job wrote. Returns the number of operations issued.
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
            Job::Save { .. } => return flush_side(env, SideFile::Stage),
            // A resync writes only the pages that it needs. A crash must not bring back the others.
            Job::Clear { .. } => return flush_side(env, SideFile::Sums),
            _ => 0,
        };
        for volume in (0..VOLUMES_MAX as u16).filter(|id| touched & 1 << id != 0) {
            let volume = VolumeId(volume);
            env.issue(For::Job, DiskOp::StoreFlush { volume });
        }
        touched.count_ones()
    }

    /// Records the job's result in the superblock. Returns the version that must be durable before
    /// the job ends.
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

    /// Forgets the checksums of blocks that unapplied records change. If the log is damaged, also
    /// marks every group that changed after the applied floor as in doubt.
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

/// Flushes a side file as an operation of the running job. Returns the number of operations issued.
fn flush_side<M: Memory>(env: &mut Env<M>, file: SideFile) -> u32 {
    env.issue(For::Job, DiskOp::SideFlush { file });
    1
}

const STORE: &str = "a store cannot be written";

/// Handles the failure of one of the job's operations: retries the job, ends it with the error, or
/// fails the node.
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
            // Merging is idempotent, so it can start over. It has to, because a failed flush does
            // not reveal which writes were lost.
            if current.step > Step::Work && !planted!(MergeNotRestarted) {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::tests::rig::Rig;
    use crate::store::sums::BlockSum;

    #[test]
    fn a_repair_job_flushes_every_store_that_it_wrote() {
        let mut rig = Rig::new(1);
        let repairs = [(0, true), (1, false), (2, true)].map(|(volume, done)| Repair {
            volume: VolumeId(volume),
            block: 5,
            copy: None,
            sum: BlockSum::of(VolumeId(volume), 5, &[0; BLOCK_BYTES]),
            changed: Seq(0),
            rewrites_page: false,
            done,
        });
        let flushes = rig.disk.flush(&mut rig.env, &Job::Repair(repairs.into()));
        assert_eq!(flushes, 2);
    }
}
