//! The work that undo adds to the disk's jobs. A job calls each step until it returns `true`. If
//! the points are withdrawn meanwhile, the step only waits until the withdrawal is durable.

use super::changes::Changes;
use super::clock::MS_NS;
use super::rings::State;
use super::saver::{Context, Saver};
use crate::disk::Disk;
use crate::env::Env;
use crate::journal::batch::Kind;
use crate::journal::batch::labels::{bookmark_of, time_of};
use crate::journal::log::Log;
use crate::memory::{Buffer, Memory};
use crate::meta::bookmark::UnixMs;
use crate::meta::volumes::Volumes;
use crate::store::sums::SumTable;
use crate::types::*;
use crate::undo::chunk::SHARING_LEVEL;

/// The pause between two steps of erasing, in which write-backs can run.
const ERASE_PAUSE_NS: u64 = 100 * MS_NS;

/// Identifies the contents of a resync's stage.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct StageState {
    pub(crate) serial: u64,
    /// The last staged record.
    pub(crate) record: Seq,
    /// The page writes of the stage's table, which must be clean.
    pub(crate) written: u64,
}

fn applied<B: Clone>(log: &Log<B>) -> State<'_> {
    State {
        record: log.applied_id(),
        volumes: log.applied_volumes(),
    }
}

/// Returns the time of the first write in the loaded window that ends before entry `end`.
fn first_write_time<B: Buffer>(log: &Log<B>, end: u64) -> Option<UnixMs> {
    let mut records = log.unapplied_records(end);
    let (number, ..) = records.find(|(.., r)| matches!(r.kind, Kind::Write | Kind::Zero { .. }))?;
    time_of(log.entry(number)?.buffer.as_ref()?.bytes())
}

impl<M: Memory> Disk<M> {
    /// Whether the stores may change although nothing is saved (U5).
    fn are_points_withdrawn(&self) -> bool {
        self.undo.queue.store_reads == 0
            && (self.is_version_durable(self.undo.withdrawn_at) || planted!(StoreBeforeWithdrawal))
    }

    /// Whether the rings may share data (U11). Only the durable, applied config is certain to keep
    /// an older version from starting on these disks.
    fn may_share_blocks(&self) -> bool {
        let level = self.durable_state().config.as_ref().map(|c| c.config.level);
        level >= Some(SHARING_LEVEL) || planted!(SharedBelowLevel)
    }

    /// Saves the blocks that `stage` overwrites, or for `None` those of the planned write-back.
    fn save_old_blocks(&mut self, env: &mut Env<M>, stage: Option<Changes<'_>>) -> bool {
        let may_share = self.may_share_blocks();
        let Some((active, file)) = self.undo.active.as_deref_mut().zip(self.undo.file) else {
            return self.are_points_withdrawn();
        };
        let (rings, stores) = (&mut active.rings, applied(&self.log));
        let saver = active.saver.get_or_insert_with(|| {
            rings.add_due_points(env, stores, self.time_of_day, file.times);
            active.saved_stage = None;
            if may_share {
                rings.begin_sharing();
            }
            Saver::new(may_share)
        });
        // A replay meets blocks that the crash left half written. Their first copies are intact.
        let is_replay = stores.record.seq < rings.header.written_until;
        let cx = &mut Context {
            env,
            queue: &mut self.undo.queue,
            rings,
            pages: &mut self.pages,
            sums: &mut self.sums,
            applied: stores.record.seq,
        };
        let is_done = match stage {
            Some(mut stage) => saver.poll(cx, &mut stage),
            None => saver.poll(cx, &mut Changes::WriteBack(&self.applier.plan)),
        };
        if let Some(Saver { lost_blocks, .. }) = active.saver.take_if(|_| is_done)
            && lost_blocks > 0
            && !is_replay
        {
            self.undo.lost_blocks += lost_blocks;
            env.warn(format!(
                "{lost_blocks} overwritten blocks were damaged: this node's earlier undo points \
                 return an I/O error for them"
            ));
        }
        is_done
    }

    /// Waits for the last operations of the running job.
    fn finish_undo(&mut self, env: &mut Env<M>) -> bool {
        let Some(active) = self.undo.active.as_deref_mut() else {
            return self.are_points_withdrawn();
        };
        let queue = &mut self.undo.queue;
        active.is_finishing = !active.rings.is_committed(env, queue) || queue.in_flight > 0;
        !active.is_finishing
    }

    /// The first step of a write-back: saves the blocks of its plan.
    pub(in crate::disk) fn save_window(&mut self, env: &mut Env<M>) -> bool {
        self.save_old_blocks(env, None)
    }

    /// The second step of a write-back, once its window is loaded: commits the saved blocks, and the
    /// point at the window's end.
    pub(in crate::disk) fn commit_window(&mut self, env: &mut Env<M>) -> bool {
        if let Some(active) = self.undo.active.as_deref_mut().filter(|a| !a.is_finishing)
            && let Some(file) = self.undo.file
        {
            // A change of the volumes has no first step, and may directly follow a resync.
            let stores = applied(&self.log);
            if stores.record.seq > active.rings.header.written_until {
                active
                    .rings
                    .add_due_points(env, stores, self.time_of_day, file.times);
            }
            let last = self.log.entry(self.applier.end - 1);
            let last = last.expect("unapplied entries are in the log");
            let volumes = self.log.volumes_after(last.last);
            let end = State {
                record: last.id(),
                volumes: volumes.expect("the log keeps the unapplied tables"),
            };
            let bytes = last.buffer.as_ref().map(Buffer::bytes);
            let time = bytes.and_then(time_of).unwrap_or(self.time_of_day);
            let bookmark = bytes.and_then(bookmark_of);
            let began = first_write_time(&self.log, self.applier.end).unwrap_or(time);
            active
                .rings
                .announce_write_back(env, end, (began, time), bookmark, file.times);
            active.rings.commit(env, &mut self.undo.queue);
        }
        self.finish_undo(env)
    }

    /// Whether a resync must run [`Job::Preserve`](crate::disk::Job) before it makes its stage the
    /// image. Any other job could add a point, which would lack the saved blocks.
    pub(crate) fn must_preserve(&self, stage: StageState, volumes: &Volumes) -> bool {
        let is_saved = |saved| saved == Some(stage) && self.current.is_none();
        let active = self.undo.active.as_deref();
        active.is_some_and(|a| !is_saved(a.saved_stage)) && volumes.covers(self.volumes())
    }

    /// Saves and commits the blocks that the merge of `stage` will overwrite. `table` lists them.
    pub(in crate::disk) fn preserve(
        &mut self,
        env: &mut Env<M>,
        stage: StageState,
        mut table: Option<&mut SumTable>,
    ) -> bool {
        if !self.undo.active.as_deref().is_some_and(|a| a.is_finishing) {
            let staged = table.as_deref_mut().filter(|_| !planted!(MergeNotSaved));
            if !self.save_old_blocks(env, Some(Changes::Stage(staged))) {
                return false;
            }
            if let Some(active) = self.undo.active.as_deref_mut() {
                if let Some(table) = table {
                    let until = &mut active.rings.header.saved_until;
                    *until = stage.record.max(table.newest()).max(*until);
                    active.saved_stage = Some(stage);
                }
                active.rings.commit(env, &mut self.undo.queue);
            }
        }
        self.finish_undo(env)
    }

    /// Returns when [`Self::keep_up_undo`] has work.
    pub(super) fn undo_upkeep_at(&self) -> Option<Time> {
        let times = self.undo.file?.times;
        let resync = self.superblock().resync.as_ref();
        if resync.is_some_and(|r| r.in_place || r.merging) || self.foreign.any() || self.draining {
            return None;
        }
        let Some(active) = self.undo.active.as_deref() else {
            let is_quiet = self.undo.queue.in_flight == 0 && self.are_points_withdrawn();
            return is_quiet.then_some(Time(0));
        };
        let due = active.rings.upkeep_due(self.log.applied_id().seq, times);
        let due = due.map(|time| active.rings.clock.reaches(time));
        due.into_iter().chain(active.erase_at).min()
    }

    /// Does the work that needs no write-back: starts afresh, drops expired points, adds the points
    /// that are due, and erases the room of dropped ones.
    pub(in crate::disk) fn keep_up_undo(&mut self, env: &mut Env<M>) -> bool {
        if !self.undo.active.as_deref().is_some_and(|a| a.is_finishing) {
            self.begin_upkeep(env);
        }
        let is_done = self.finish_undo(env);
        if is_done && self.undo.is_active() && !self.superblock().has_undo {
            self.jobs_after = self.update_superblock(|sb| sb.has_undo = true);
            env.info("undo has started: old blocks are saved from now on");
        }
        is_done
    }

    fn begin_upkeep(&mut self, env: &mut Env<M>) {
        let (now, is_new) = (env.now(), !self.undo.is_active());
        let is_due = self.undo_upkeep_at().is_some_and(|at| at <= now);
        let Some(file) = self.undo.file.filter(|_| is_due) else {
            return;
        };
        if is_new {
            self.start_undo_afresh(env, file);
        }
        let Some(active) = self.undo.active.as_deref_mut() else {
            return;
        };
        let (rings, queue, stores) = (&mut active.rings, &mut self.undo.queue, applied(&self.log));
        let due = rings.upkeep_due(stores.record.seq, file.times);
        active.erase_at = Some(now.after(ERASE_PAUSE_NS));
        if is_new || due.is_some_and(|time| time <= rings.clock.at(now)) {
            rings.expire(now, file.times);
            if rings.add_due_points(env, stores, self.time_of_day, file.times) {
                active.saved_stage = None;
            }
        } else if !planted!(ExpiredNotErased) && rings.each.iter_mut().any(|r| r.erase(env, queue))
        {
            return;
        } else {
            active.erase_at = None;
        }
        rings.commit(env, queue);
    }
}
