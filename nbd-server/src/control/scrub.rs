//! Schedules verifications. The core has no wall clock, so their dates are kept here.
//!
//! Every data node saves the last result in `DATA_DIR/verify.json`; the node that runs a
//! verification sends the result to the others. The Primary starts the next one when it is due. If
//! the file is lost or damaged, only the dates are lost.

mod adopted;
mod damage;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use data_path::channel::Snapshot;
use repl_cluster::admin::{
    LostBlocks, Problem, Status, VerifyCounts, VerifyFinding, VerifyResult, VerifyRun,
    VerifyStatus, timestamp,
};
use repl_cluster::config::{Config, NodeRole};
use repl_cluster::host::threads::{lock, spawn};
use repl_cluster::host::ticks::tick;
use repl_cluster::host::{atomic_file, bounded};
use replicator::io::AdminCommand;
use replicator::meta::volumes::Volumes;
use replicator::types::NODES_MAX;
use replicator::view::View;
use replicator::wire::frame::Verified;
use serde::{Deserialize, Serialize};

use self::adopted::FirstRun;
use crate::control::common::{Context, percent};

/// How often to check whether a verification is due.
const TICK: Duration = Duration::from_secs(1);
/// The pause before a refused verification is tried again.
const RETRY: Duration = Duration::from_secs(60);

/// How long saved dates may lie in the future before they are corrected. After a boot, the clock
/// can be behind until it is synchronized.
const CLOCK_SETTLES: Duration = Duration::from_secs(86_400);

/// The shortest time without a clean verification that is worth an alert.
const OVERDUE_MIN: Duration = Duration::from_secs(14 * 86_400);

/// The contents of `verify.json`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Saved {
    /// The start of the current interval, in Unix seconds: the end of the last complete or skipped
    /// verification, or else the node's first start.
    counts_from: u64,
    /// When the last clean verification ended, in Unix seconds.
    clean_at: Option<u64>,
    last: Option<VerifyResult>,
    /// When this node first started, in seconds. Version 0.1 did not record it.
    #[serde(default)]
    began_at: Option<u64>,
    /// The nodes on which a verification left damaged blocks, as far as this node knows.
    #[serde(default)]
    damaged: BTreeSet<String>,
    /// Whether every block of this node is known to have a checksum. Version 0.7.0 did not record it.
    #[serde(default)]
    has_all_sums: bool,
    /// Whether a verification has found blocks that are bad on every node.
    #[serde(default)]
    has_lost_blocks: bool,
}

/// The verification schedule and the last result.
#[derive(Debug)]
struct Dates {
    file: PathBuf,
    every: Option<Duration>,
    saved: Saved,
    /// Since when a saved date has been in the future.
    ahead_since: Option<Instant>,
    /// The data thread's count of ended verifications at the last update of `saved.last`.
    ended_count: u64,
    /// The same count at the last update of `saved.damaged`.
    damage_ended_count: u64,
    saver: Arc<Mutex<Saver>>,
}

/// The state that waits to be saved. At most one thread writes at a time, so the newest state is
/// written last.
#[derive(Debug, Default)]
struct Saver {
    next: Option<Saved>,
    is_running: bool,
}

impl Saver {
    /// Takes the next state to write. After `None`, the calling thread must exit.
    fn take(saver: &Mutex<Self>) -> Option<Saved> {
        let mut saver = lock(saver);
        let next = saver.next.take();
        saver.is_running = next.is_some();
        next
    }
}

fn now() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.unwrap_or_default().as_secs()
}

fn date(seconds: u64) -> String {
    timestamp(UNIX_EPOCH + Duration::from_secs(seconds))
}

impl Dates {
    /// Loads a node's saved dates. Without any, the first interval starts now.
    fn load(config: &Config, me: usize) -> Self {
        let node = &config.nodes[me];
        let file = node.verify_file();
        let every = config.scrub.every.filter(|_| node.role == NodeRole::Data);
        let read = bounded::read(&file);
        let saved = serde_json::from_slice(read.as_deref().unwrap_or_default()).ok();
        if read.is_ok() && saved.is_none() {
            tracing::warn!(
                "cannot read {}: the date of the last verification is lost; the next verification rewrites the file",
                file.display()
            );
        }
        let is_new = saved.is_none();
        let mut saved = saved.unwrap_or_else(|| Saved {
            counts_from: now(),
            ..Saved::default()
        });
        saved.began_at.get_or_insert(saved.counts_from);
        let dates = Self {
            file,
            every,
            saved,
            ahead_since: None,
            ended_count: 0,
            damage_ended_count: 0,
            saver: Arc::default(),
        };
        if is_new && node.role == NodeRole::Data {
            dates.save();
        }
        dates
    }

    /// Applies the interval of a reloaded config.
    fn adjust(&mut self, config: &Config, me: usize) {
        let node = &config.nodes[me];
        self.every = config.scrub.every.filter(|_| node.role == NodeRole::Data);
    }

    /// Saves the dates from another thread, because the disk may hang.
    fn save(&self) {
        {
            let mut saver = lock(&self.saver);
            saver.next = Some(self.saved.clone());
            if std::mem::replace(&mut saver.is_running, true) {
                return;
            }
        }
        let (file, saver) = (self.file.clone(), Arc::clone(&self.saver));
        let write = move || {
            while let Some(saved) = Saver::take(&saver) {
                let text = serde_json::to_string_pretty(&saved).map_err(Into::into);
                if let Err(error) =
                    text.and_then(|text| atomic_file::write(&file, &text, 0o644, true))
                {
                    tracing::warn!(
                        "{}: cannot save the date of the verification: {error}",
                        file.display()
                    );
                }
            }
        };
        if let Err(error) = spawn("verify-date", write) {
            tracing::warn!(
                "cannot save the date of the verification: cannot start a thread ({error})"
            );
            lock(&self.saver).is_running = false;
        }
    }

    /// Resets dates that stay in the future. They were saved while the clock was ahead, and would
    /// delay the next verification by as much. `at` is the monotonic time.
    fn reset_future_dates(&mut self, at: Instant) {
        let now = now();
        let clean_at = self.saved.clean_at.map(|at| at.min(now));
        let counts_from = self.saved.counts_from.min(now);
        if (clean_at, counts_from) == (self.saved.clean_at, self.saved.counts_from) {
            self.ahead_since = None;
            return;
        }
        let since = *self.ahead_since.get_or_insert(at);
        if at.saturating_duration_since(since) >= CLOCK_SETTLES {
            (self.saved.clean_at, self.saved.counts_from) = (clean_at, counts_from);
            self.save();
        }
    }

    /// Records the result of a verification that has ended since the last call.
    fn record_result(&mut self, config: &Config, volumes: &Volumes, view: &View) {
        self.reset_future_dates(Instant::now());
        if view.verify.ended == self.ended_count {
            return;
        }
        self.ended_count = view.verify.ended;
        let Some((by, verified)) = view.verify.last else {
            return;
        };
        let ended = timestamp(SystemTime::now());
        let name = |n: usize| config.nodes.get(n).map(|node| node.name.clone());
        let missed = (0..NODES_MAX).filter(|n| verified.missed & 1 << n != 0);
        let findings = view.verify.findings.iter().filter_map(|f| {
            Some(VerifyFinding {
                node: name(usize::from(f.node.0))?,
                // A volume's slot in the table can differ from its position in the config file.
                volume: volumes.get(f.volume)?.name.to_string(),
                block: f.block,
                kind: f.kind.to_string(),
            })
        });
        let runs = view.verify.lost.iter().flat_map(|runs| runs.iter());
        let lost = runs.filter_map(|run| {
            Some(LostBlocks {
                volume: volumes.get(run.volume)?.name.to_string(),
                block: run.block,
                blocks: run.blocks,
            })
        });
        if verified.is_clean() {
            self.saved.clean_at = Some(now());
        }
        if verified.finished {
            self.saved.counts_from = now();
        }
        self.saved.last = Some(VerifyResult {
            ended,
            by: name(usize::from(by.0)).unwrap_or_default(),
            finished: verified.finished,
            clean: verified.is_clean(),
            missed: missed.filter_map(name).collect(),
            counts: counts(&verified),
            findings: findings.collect(),
            lost: lost.collect(),
        });
        self.save();
    }

    /// Starts a new interval if a verification is due. Called when an operator stops a
    /// verification.
    fn skip(&mut self) {
        if self.next().is_some_and(|at| now() >= at) {
            self.saved.counts_from = now();
            self.save();
        }
    }

    /// Returns when the last clean verification ended, in Unix seconds.
    fn clean_at(&self) -> Option<u64> {
        self.saved.clean_at
    }

    /// When the next clean verification is overdue, in seconds: after two intervals, and after two
    /// weeks at the earliest.
    fn overdue_at(&self) -> u64 {
        let grace = self
            .every
            .unwrap_or_default()
            .saturating_mul(2)
            .max(OVERDUE_MIN);
        let since = self.saved.clean_at.or(self.saved.began_at).unwrap_or(0);
        since.saturating_add(grace.as_secs())
    }

    fn next(&self) -> Option<u64> {
        Some(self.saved.counts_from.saturating_add(self.every?.as_secs()))
    }

    /// Returns the `verify` part of the status.
    fn status(&mut self, config: &Config, volumes: &Volumes, view: &View) -> VerifyStatus {
        self.record_result(config, volumes, view);
        let by = view
            .verify
            .by
            .and_then(|n| config.nodes.get(usize::from(n.0)));
        let running = by.map(|node| VerifyRun {
            by: node.name.clone(),
            counts: view.verify.running.as_ref().map(counts),
            left_bytes: view.verify.running.map(|_| view.verify.left_bytes),
            percent: view
                .verify
                .running
                .map(|v| percent(view.verify.left_bytes, v.bytes + view.verify.left_bytes)),
        });
        VerifyStatus {
            running,
            last: self.saved.last.clone(),
            last_clean: self.saved.clean_at.map(date),
            next: self.next().map(date),
        }
    }
}

fn counts(verified: &Verified) -> VerifyCounts {
    VerifyCounts {
        repair: verified.repair,
        bytes: verified.bytes,
        wire_bytes: verified.wire_bytes,
        bad_blocks: verified.bad,
        differing_blocks: verified.differing,
        left_blocks: verified.left,
        lost_blocks: verified.lost.into(),
    }
}

/// The verifications of this node.
#[derive(Debug)]
pub(super) struct Scrub {
    cx: Rc<Context>,
    dates: RefCell<Dates>,
    first_run: Cell<FirstRun>,
}

impl Scrub {
    pub(super) fn load(cx: &Rc<Context>) -> Self {
        Self {
            cx: Rc::clone(cx),
            dates: RefCell::new(Dates::load(&cx.config(), cx.me)),
            first_run: Cell::default(),
        }
    }

    /// Starts verifications when they are due, and records their results.
    pub(super) async fn run(self: Rc<Self>) {
        if self.cx.node().role != NodeRole::Data {
            return;
        }
        let mut changed = self.cx.changes.subscribe();
        let mut not_before = Instant::now();
        loop {
            changed.mark_unchanged();
            let snapshot = self.cx.snapshot();
            let view = &snapshot.view;
            let next = {
                let mut dates = self.dates.borrow_mut();
                dates.record_result(&self.cx.config(), &snapshot.volumes, view);
                dates.next()
            };
            let is_due = next.is_some_and(|at| now() >= at) && Instant::now() >= not_before;
            if is_due && view.serving && view.verify.by.is_none() && !self.cx.is_stopping() {
                not_before = Instant::now() + RETRY;
                let command = AdminCommand::Verify {
                    repair: true,
                    bytes_per_second: self.cx.config().scrub.bytes_per_second,
                };
                match self.cx.execute(command).await {
                    Ok(()) => tracing::info!("started a scheduled verification"),
                    Err(error) => tracing::warn!("cannot start a scheduled verification: {error}"),
                }
            }
            tokio::select! {
                _ = changed.changed() => {}
                () = tick(TICK) => {}
            }
        }
    }

    /// Applies the interval of a reloaded config.
    pub(super) fn follow_config(&self) {
        self.dates
            .borrow_mut()
            .adjust(&self.cx.config(), self.cx.me);
    }

    /// Prepares for an operator's stop of a verification. One that is due starts as soon as no
    /// other runs, so the date has to move first.
    pub(super) fn skip_running(&self) {
        if self.cx.snapshot().view.verify.running.is_some() {
            self.dates.borrow_mut().skip();
            self.first_run.set(FirstRun::Over);
        }
    }

    /// Returns the `verify` part of the status.
    pub(super) fn status(&self, snapshot: &Snapshot) -> VerifyStatus {
        self.dates
            .borrow_mut()
            .status(&self.cx.config(), &snapshot.volumes, &snapshot.view)
    }

    /// Returns the findings about damaged and lost blocks.
    pub(super) fn findings(&self, status: &Status, snapshot: &Snapshot) -> Vec<Problem> {
        let mut dates = self.dates.borrow_mut();
        dates.damage(
            status,
            &self.cx.config(),
            &snapshot.view,
            &snapshot.diagnosis,
        )
    }

    /// Returns when the last clean verification ended, and when the next is overdue, in Unix
    /// seconds.
    pub(super) fn clean_and_overdue_at(&self) -> (Option<u64>, u64) {
        let dates = self.dates.borrow();
        (dates.clean_at(), dates.overdue_at())
    }
}

#[cfg(test)]
mod tests;
