//! Matches each `resume-io` with a `suspend-io`, so that no backup job is told that a bad copy is
//! good.
//!
//! The core has one hold. Any `resume-io` ends it, so a crashed job cannot keep writes waiting
//! after the next job or an operator has resumed them. This module counts the jobs whose hold
//! ended before their own `resume-io`. Requests do not identify their job, so every `resume-io`
//! fails while such a job is outstanding. The counts are kept in `DATA_DIR/holds.json`, because a
//! restart of `repld` also ends a hold.
//!
//! A hold with a time limit ends by itself. Its job gets the [`HoldId`], and with that id an answer
//! that does not depend on other jobs.

use std::cell::{Cell, RefCell};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant, SystemTime};

use repl_cluster::admin::hold::HoldId;
use repl_cluster::admin::{AdminError, ExitCode};
use repl_cluster::host::threads::spawn_awaited;
use repl_cluster::host::{atomic_file, bounded};
use replicator::io::AdminCommand;
use replicator::types::Time;
use replicator::view::{PeerView, Role, Suspended};
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, oneshot};

use crate::control::common::Context;
use crate::control::runtime;

/// A job that has not resumed this long after its hold ended has probably crashed, and no longer
/// makes later jobs fail.
const ABANDONED_AFTER_S: u64 = 30 * 60;
/// The most outstanding jobs that are counted.
const JOBS_MAX: usize = 256;
/// How long a command waits for the counts to reach the disk.
const SAVE_TIMEOUT: Duration = Duration::from_secs(4);
/// How long `resume-io` waits for a majority to confirm that this node is still Primary.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);
const QUORUM_PAUSE: Duration = Duration::from_millis(50);

/// The jobs that have run `suspend-io` and not yet `resume-io`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct Jobs {
    /// How many share the current hold.
    holding: usize,
    /// When the holds of the others ended, in Unix seconds, oldest first.
    ended_s: Vec<u64>,
    /// Jobs whose hold ended more than [`ABANDONED_AFTER_S`] before a later job began. A slow
    /// job may be among them, so a `resume-io` without a hold still fails.
    #[serde(default)]
    abandoned: usize,
}

/// The result of a `resume-io` for its job.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Resumed {
    /// No job was outstanding.
    Nothing,
    /// Writes were held the whole time.
    Held,
    /// The hold of this job, or of one that cannot be told from it, ended early.
    Interrupted,
}

impl Jobs {
    fn suspend(&mut self, now_s: u64) {
        let is_recent = |ended_s: &u64| now_s.abs_diff(*ended_s) < ABANDONED_AFTER_S;
        let outstanding = self.outstanding();
        self.ended_s.retain(is_recent);
        self.abandoned = (outstanding - self.ended_s.len()).min(JOBS_MAX);
        self.holding = (self.holding + 1).min(JOBS_MAX);
    }

    /// The jobs whose hold has ended and that have not run `resume-io`.
    fn outstanding(&self) -> usize {
        self.ended_s.len().saturating_add(self.abandoned)
    }

    fn hold_ended(&mut self, now_s: u64) {
        let jobs = std::mem::take(&mut self.holding).min(JOBS_MAX);
        self.ended_s.extend(std::iter::repeat_n(now_s, jobs));
        let excess = self.ended_s.len().saturating_sub(JOBS_MAX);
        self.ended_s.drain(..excess);
    }

    fn resume(&mut self, now_s: u64) -> Resumed {
        let resumed = match (self.holding, self.ended_s.len(), self.abandoned) {
            (0, 0, 0) => Resumed::Nothing,
            (1.., 0, _) => Resumed::Held,
            _ => Resumed::Interrupted,
        };
        self.hold_ended(now_s);
        self.remove_one_ended();
        resumed
    }

    fn remove_one_ended(&mut self) {
        // Removing the newest entry lets the entry of a crashed job grow old.
        if self.ended_s.pop().is_none() {
            self.abandoned = self.abandoned.saturating_sub(1);
        }
    }
}

/// The jobs, and their file.
#[derive(Debug)]
pub(super) struct Holds {
    cx: Rc<Context>,
    jobs: RefCell<Jobs>,
    /// The id of the latest hold.
    id: Cell<HoldId>,
    /// Counts `resume-io` requests, and time limits that have passed.
    resumes: Cell<u64>,
    path: PathBuf,
    /// The contents of the file. The lock keeps the writes in order.
    saved: Mutex<Jobs>,
}

impl Holds {
    /// Reads the jobs that were outstanding when `repld` last ran.
    pub(super) fn load(cx: &Rc<Context>) -> Self {
        let path = cx.node().data_dir.join("holds.json");
        let text = bounded::read(&path).unwrap_or_default();
        let saved: Jobs = serde_json::from_slice(&text).unwrap_or_default();
        let mut jobs = saved.clone();
        jobs.hold_ended(now_s());
        Self {
            cx: Rc::clone(cx),
            jobs: RefCell::new(jobs),
            id: Cell::new(HoldId(fastrand::u64(..))),
            resumes: Cell::new(0),
            path,
            saved: Mutex::new(saved),
        }
    }

    /// Writes the file on another thread, because the disk may hang.
    async fn save(&self) -> Result<(), String> {
        let mut saved = self.saved.lock().await;
        let jobs = self.jobs.borrow().clone();
        if *saved == jobs {
            return Ok(());
        }
        let text = serde_json::to_string(&jobs).map_err(|error| error.to_string())?;
        let path = self.path.clone();
        let write = move || atomic_file::write(&path, &text, 0o600, true);
        let answered = spawn_awaited("holds", write).map_err(|error| error.to_string())?;
        let written = answered.await.map_err(|error| error.to_string())?;
        written.map_err(|error| error.to_string())?;
        *saved = jobs;
        Ok(())
    }

    /// Records when a demotion, a failover or a failed disk ends the hold.
    pub(super) async fn run(self: Rc<Self>) {
        let mut changed = self.cx.changes.subscribe();
        loop {
            self.note_end_of_hold();
            // The next change tries again.
            let _ = self.save().await;
            if changed.changed().await.is_err() {
                return;
            }
        }
    }

    fn note_end_of_hold(&self) {
        let mut jobs = self.jobs.borrow_mut();
        if jobs.holding > 0 && self.cx.snapshot().view.suspended != Suspended::User {
            jobs.hold_ended(now_s());
        }
    }

    /// Saves the jobs within a bounded time. The write goes on after a time-out.
    async fn save_in_time(self: &Rc<Self>) -> Result<(), String> {
        let (holds, (answer, answered)) = (Rc::clone(self), oneshot::channel());
        runtime::spawn(async move {
            // The command may have stopped waiting.
            let _ = answer.send(holds.save().await);
        });
        match tokio::time::timeout(SAVE_TIMEOUT, answered).await {
            Ok(Ok(saved)) => saved,
            _ => Err("the disk does not answer".to_owned()),
        }
    }

    /// Holds writes for one more job. With a `limit`, the hold ends that much later for all jobs.
    /// Returns the hold's id, and the notice for the job.
    pub(super) async fn suspend_io(
        self: &Rc<Self>,
        deadline: Time,
        limit: Option<Duration>,
    ) -> Result<(HoldId, Option<String>), AdminError> {
        self.note_end_of_hold();
        let resumes = self.resumes.get();
        self.cx
            .execute(AdminCommand::SuspendIo { deadline })
            .await?;
        if self.resumes.get() != resumes {
            let text = "a resume-io ended the hold as it began; run suspend-io again";
            return Err(AdminError::new(ExitCode::Failed, text));
        }
        self.jobs.borrow_mut().suspend(now_s());
        let jobs = self.jobs.borrow().clone();
        if jobs.holding == 1 {
            self.id.update(|id| HoldId(id.0.wrapping_add(1)));
        }
        let id = self.id.get();
        if let Some(limit) = limit {
            runtime::spawn(Rc::clone(self).end_after(id, limit));
        }
        let mut warnings = Vec::new();
        if !jobs.ended_s.is_empty() {
            warnings.push(
                "an earlier hold ended early and its job has not run resume-io yet, so the next \
                 resume-io will fail unless it has --hold"
                    .to_owned(),
            );
        } else if jobs.holding > 1 {
            warnings.push(
                "writes are already held: the first resume-io or the earliest --max-hold lets \
                 them continue, and each later resume-io fails"
                    .to_owned(),
            );
        }
        if let Err(error) = self.save_in_time().await {
            warnings.push(format!(
                "cannot write {} ({error}): resume-io will not notice a restart of repld",
                self.path.display()
            ));
        }
        warnings.extend(self.lagging_stores_notice());
        Ok((id, (!warnings.is_empty()).then(|| warnings.join("; "))))
    }

    /// Names the data nodes whose stores lack committed writes, and so are unfit for a backup.
    fn lagging_stores_notice(&self) -> Option<String> {
        let view = self.cx.snapshot().view;
        let is_behind = |peer: &&PeerView| {
            peer.role != Role::Witness && peer.applied.is_none_or(|seq| seq < view.committed)
        };
        let names = view.peers.iter().filter(is_behind);
        let names: Vec<_> = names.map(|peer| self.cx.name_of(peer.node)).collect();
        (!names.is_empty()).then(|| {
            format!(
                "writes are held, but the stores of {} are behind: copy the stores of another node",
                names.join(" and ")
            )
        })
    }

    fn is_holding(&self, id: HoldId) -> bool {
        self.jobs.borrow().holding > 0 && self.id.get() == id
    }

    /// Ends the hold `id` if it still lasts after `limit`.
    async fn end_after(self: Rc<Self>, id: HoldId, limit: Duration) {
        let mut changed = self.cx.changes.subscribe();
        let passed = tokio::time::sleep(limit);
        tokio::pin!(passed);
        while self.is_holding(id) {
            if passed.is_elapsed() {
                let seconds = limit.as_secs();
                tracing::warn!("no resume-io came within {seconds} s: writes continue");
                // The jobs count as interrupted before a store can change.
                self.resumes.update(|count| count + 1);
                self.jobs.borrow_mut().hold_ended(now_s());
                let result = self.cx.execute(AdminCommand::ResumeIo).await;
                let command = format!("resume-io (the limit of {seconds} s has passed)");
                return self.cx.history.record_command("repld", &command, &result);
            }
            tokio::select! {
                () = &mut passed => {}
                _ = changed.changed() => {}
            }
        }
    }

    /// Ends the hold `id`, and fails unless it has lasted until now. Any other hold continues.
    pub(super) async fn end_hold(self: &Rc<Self>, id: HoldId) -> Result<(), AdminError> {
        self.note_end_of_hold();
        let result = if self.is_holding(id) {
            self.resumes.update(|count| count + 1);
            self.jobs.borrow_mut().resume(now_s());
            match self.cx.execute(AdminCommand::ResumeIo).await {
                Ok(()) => self.confirm_primary().await,
                failed => failed,
            }
        } else {
            self.jobs.borrow_mut().remove_one_ended();
            let text = "discard the copy and start again: this hold ended early, at its time \
                        limit, through another resume-io, a restart of repld or a change of the \
                        Primary; replctl events --since 1h shows which. If suspend-io ran on another \
                        host, run this there instead";
            Err(AdminError::new(ExitCode::Failed, text))
        };
        // A stale file can only make a later resume-io fail, never succeed.
        let _ = self.save_in_time().await;
        result
    }

    /// Lets writes continue in any case. Fails unless they were held for the caller's whole job.
    pub(super) async fn resume_io(self: &Rc<Self>) -> Result<Option<String>, AdminError> {
        self.note_end_of_hold();
        self.resumes.set(self.resumes.get() + 1);
        let resumed = self.jobs.borrow_mut().resume(now_s());
        let others = self.jobs.borrow().outstanding();
        let mut result = self.cx.execute(AdminCommand::ResumeIo).await;
        if resumed == Resumed::Held && result.is_ok() {
            result = self.confirm_primary().await;
        }
        // A stale file can only make a later resume-io fail, never succeed.
        let _ = self.save_in_time().await;
        let outstanding = (others > 0).then(|| {
            format!(
                "other jobs that have not run resume-io yet: {others}. Their copies are not valid. For \
                 each job that has crashed, run replctl resume-io once more"
            )
        });
        match resumed {
            Resumed::Nothing => result.map(|()| {
                Some(format!(
                    "no writes were held on {}; if suspend-io ran on another node, discard the copy",
                    self.cx.node().name
                ))
            }),
            Resumed::Held => result.map(|()| outstanding),
            Resumed::Interrupted => {
                let code = result.err().map_or(ExitCode::Failed, |error| error.code);
                let text = "discard the copy and start again: a hold ended early, at its time limit, \
                            through another job's resume-io, a restart of repld or a change of the \
                            Primary. Writes are not held now";
                let more = outstanding.map_or_else(String::new, |more| format!("; {more}"));
                Err(AdminError::new(code, format!("{text}{more}")))
            }
        }
    }

    /// A Primary that is cut off keeps its hold, while a new Primary writes to the other stores.
    async fn confirm_primary(&self) -> Result<(), AdminError> {
        let deadline = Instant::now() + QUORUM_TIMEOUT;
        loop {
            let view = self.cx.snapshot().view;
            if view.serving && view.quorum {
                return Ok(());
            }
            if !view.serving || Instant::now() >= deadline {
                let text = "this node has no quorum or is no longer Primary, so another node may \
                            have taken writes: discard the copy and start again. Writes are not \
                            held now";
                return Err(AdminError::new(ExitCode::Failed, text));
            }
            tokio::time::sleep(QUORUM_PAUSE).await;
        }
    }
}

fn now_s() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    since.map_or(0, |since| since.as_secs())
}

#[cfg(test)]
mod tests {
    use super::Resumed::{Held, Interrupted, Nothing};
    use super::*;
    use crate::control::testing::Bench;

    /// Returns a Primary whose core holds writes, and the id of that hold.
    fn holding() -> (Bench, Rc<Holds>, HoldId) {
        let bench = Bench::new(1);
        bench.publish(|snapshot| {
            (snapshot.view.serving, snapshot.view.quorum) = (true, true);
            snapshot.view.suspended = Suspended::User;
        });
        let holds = Rc::new(Holds::load(&bench.cx));
        let (id, _) = bench.run(holds.suspend_io(Time(0), None)).unwrap();
        (bench, holds, id)
    }

    #[test]
    fn another_job_s_id_does_not_end_the_hold() {
        let (bench, holds, id) = holding();
        let other = holds.end_hold(HoldId(!id.0));
        assert!(bench.run_with(|sent| panic!("{sent:?}"), other).is_err());
        assert_eq!(bench.run(holds.end_hold(id)), Ok(()));
    }

    #[test]
    fn a_job_fails_if_the_core_or_a_restart_has_ended_its_hold() {
        let (bench, holds, id) = holding();
        let restarted = Rc::new(Holds::load(&bench.cx));
        assert!(bench.run(restarted.resume_io()).is_err());
        bench.publish(|snapshot| snapshot.view.suspended = Suspended::No);
        assert!(bench.run(holds.end_hold(id)).is_err());
    }

    #[test]
    fn only_the_first_of_two_overlapping_jobs_has_a_good_copy() {
        let mut jobs = Jobs::default();
        jobs.suspend(0);
        jobs.suspend(1);
        let late = 10 * ABANDONED_AFTER_S;
        let results = [2, late, late].map(|now_s| jobs.resume(now_s));
        assert_eq!(results, [Held, Interrupted, Nothing]);
    }

    #[test]
    fn a_new_hold_does_not_hide_the_end_of_an_earlier_one() {
        let mut jobs = Jobs::default();
        jobs.suspend(0);
        jobs.hold_ended(1);
        jobs.suspend(2);
        let results = [3, 4, 5].map(|now_s| jobs.resume(now_s));
        assert_eq!(results, [Interrupted, Interrupted, Nothing]);
    }

    #[test]
    fn a_slow_job_fails_even_if_other_jobs_have_run_for_hours() {
        let mut jobs = Jobs::default();
        jobs.suspend(0);
        for hour in 0..3 {
            jobs.suspend(hour * 3600 + 600);
            assert_eq!(jobs.resume(hour * 3600 + 660), Held);
        }
        let results = [3 * 3600; 2].map(|now_s| jobs.resume(now_s));
        assert_eq!(results, [Interrupted, Nothing]);
    }

    #[test]
    fn a_crashed_job_does_not_fail_later_jobs_for_ever() {
        let mut jobs = Jobs::default();
        jobs.suspend(0);
        jobs.hold_ended(0);
        let results = [1, 2, 3, 4].map(|third| {
            let now_s = third * ABANDONED_AFTER_S / 3;
            jobs.suspend(now_s);
            jobs.resume(now_s)
        });
        assert_eq!(results, [Interrupted, Interrupted, Held, Held]);
    }

    #[test]
    fn a_hold_on_a_former_primary_gives_no_good_copy() {
        for has_id in [false, true] {
            let (bench, holds, id) = holding();
            bench.publish(|snapshot| snapshot.view.serving = false);
            match has_id {
                true => assert!(bench.run(holds.end_hold(id)).is_err()),
                false => assert!(bench.run(holds.resume_io()).is_err()),
            }
        }
    }

    #[test]
    fn a_finished_hold_fails_no_job_after_a_restart() {
        let (bench, holds, id) = holding();
        bench.run(holds.end_hold(id)).unwrap();
        assert_eq!(*Holds::load(&bench.cx).jobs.borrow(), Jobs::default());
        bench.run(holds.suspend_io(Time(0), None)).unwrap();
        assert_eq!(bench.run(holds.resume_io()), Ok(None));
        assert_eq!(*Holds::load(&bench.cx).jobs.borrow(), Jobs::default());
    }

    #[test]
    fn the_id_and_the_limit_of_a_finished_hold_do_not_end_the_next_one() {
        let (bench, holds, old) = holding();
        bench.run(holds.end_hold(old)).unwrap();
        let (new, _) = bench.run(holds.suspend_io(Time(0), None)).unwrap();
        let silent = |sent| panic!("{sent:?}");
        bench.run_with(silent, Rc::clone(&holds).end_after(old, Duration::ZERO));
        assert!(bench.run_with(silent, holds.end_hold(old)).is_err());
        assert!(holds.is_holding(new));

        bench.run(Rc::clone(&holds).end_after(new, Duration::ZERO));
        assert!(
            bench.run(holds.end_hold(new)).is_err(),
            "its own limit has passed"
        );
    }

    #[test]
    fn stores_that_lack_one_committed_record_are_named_as_unfit_for_a_copy() {
        use replicator::types::Seq;

        use crate::control::testing::peer;

        let bench = Bench::new(2);
        let holds = Holds::load(&bench.cx);
        for (role, applied, is_named) in [
            (Role::Secondary, Some(9), false),
            (Role::Secondary, Some(8), true),
            (Role::Secondary, None, true),
            (Role::Witness, None, false),
        ] {
            let peer = PeerView {
                applied: applied.map(Seq),
                ..peer(1, role)
            };
            bench.publish(|s| {
                (s.view.committed, s.view.peers) = (Seq(9), [peer].into_iter().collect())
            });
            assert_eq!(
                holds.lagging_stores_notice().is_some(),
                is_named,
                "{peer:?}"
            );
        }
    }

    #[test]
    fn beyond_the_limit_the_oldest_jobs_are_forgotten() {
        let mut jobs = Jobs::default();
        (0..=JOBS_MAX).for_each(|_| jobs.suspend(0));
        assert_eq!(jobs.holding, JOBS_MAX);
        jobs.hold_ended(1);
        jobs.suspend(2);
        jobs.hold_ended(3);
        assert_eq!(
            (jobs.outstanding(), jobs.ended_s.last()),
            (JOBS_MAX, Some(&3))
        );
    }

    #[test]
    fn a_job_is_abandoned_after_half_an_hour_even_if_the_clock_went_back() {
        for (now_s, resumed) in [
            (6799, Interrupted),
            (6800, Held),
            (3201, Interrupted),
            (3200, Held),
        ] {
            let mut jobs = Jobs::default();
            jobs.suspend(5000);
            jobs.hold_ended(5000);
            jobs.suspend(now_s);
            assert_eq!(jobs.resume(now_s), resumed, "{now_s}");
        }
    }
}
