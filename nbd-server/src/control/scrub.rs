//! Verifications by the calendar: the core has no date, so this is where it is known when one ended, and when the next is due.
//!
//! What the last one came to is kept in `DATA_DIR/verify.json`, on every data node: who runs one tells the others how it ended. The
//! Primary begins one when it is due. A file that is lost or damaged costs the dates, and nothing else.

mod damage;

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use replicator::io::AdminCommand;
use replicator::meta::volumes::Volumes;
use replicator::types::NODES_MAX;
use replicator::view::View;
use replicator::wire::frame::Verified;
use serde::{Deserialize, Serialize};

use super::Shared;
use crate::admin::{VerifyCounts, VerifyFinding, VerifyResult, VerifyRun, VerifyStatus, timestamp};
use crate::atomic_file;
use crate::config::{Config, NodeRole};

/// How often it is looked at whether something is due.
const TICK: Duration = Duration::from_secs(1);
/// One that was refused is tried again after this.
const RETRY: Duration = Duration::from_secs(60);

/// For so long dates may be ahead of the clock, which is behind until a host that has just started is told the time.
const CLOCK_SETTLES: Duration = Duration::from_secs(86_400);

/// The shortest time without a clean verification that is worth an alert.
const OVERDUE_MIN: Duration = Duration::from_secs(14 * 86_400);

/// What is kept over restarts.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Kept {
    /// When the last one came to its end, or else when this node began to count; in seconds.
    counts_from: u64,
    /// When all copies were last known to be sound and equal.
    clean_at: Option<u64>,
    last: Option<VerifyResult>,
    /// When this node first started, in seconds. Version 0.1 did not record it.
    #[serde(default)]
    began_at: Option<u64>,
    /// The nodes on which a verification left damaged blocks, as far as this node knows.
    #[serde(default)]
    damaged: BTreeSet<String>,
}

/// When verifications ended, and what the last one came to.
#[derive(Debug)]
pub(super) struct Dates {
    file: PathBuf,
    every: Option<Duration>,
    kept: Kept,
    /// Since when one of the dates is ahead of the clock.
    ahead_since: Option<Instant>,
    /// How many ended that the data thread has told of.
    seen: u64,
    /// The same for `Kept::damaged`.
    damage_seen: u64,
    /// The count of lost blocks when a verification last left nothing damaged.
    lost_repaired: u64,
    saver: Arc<Mutex<Saver>>,
}

/// What has still to be written down. There is one thread at a time that does it, so that what is newest is written last.
#[derive(Debug, Default)]
struct Saver {
    next: Option<Kept>,
    runs: bool,
}

impl Saver {
    /// What to write next; `None` if that was all, and the thread ends.
    fn take(saver: &Mutex<Self>) -> Option<Kept> {
        let mut saver = saver.lock().unwrap_or_else(PoisonError::into_inner);
        let next = saver.next.take();
        saver.runs = next.is_some();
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
    /// What was kept of a node; a new one begins to count now.
    pub(super) fn load(config: &Config, me: usize) -> Self {
        let node = &config.nodes[me];
        let file = node.verify_file();
        let every = config.scrub.every.filter(|_| node.role == NodeRole::Data);
        let read = fs::read(&file);
        let kept = match &read {
            Ok(bytes) => serde_json::from_slice(bytes).ok(),
            Err(_) => None,
        };
        if read.is_ok() && kept.is_none() {
            tracing::warn!(
                "cannot read {}: the date of the last verification is lost; the next verification rewrites the file",
                file.display()
            );
        }
        let is_new = kept.is_none();
        let mut kept = kept.unwrap_or_else(|| Kept {
            counts_from: now(),
            ..Kept::default()
        });
        kept.began_at.get_or_insert(kept.counts_from);
        let dates = Self {
            file,
            every,
            kept,
            ahead_since: None,
            seen: 0,
            damage_seen: 0,
            lost_repaired: 0,
            saver: Arc::default(),
        };
        if is_new && node.role == NodeRole::Data {
            dates.save();
        }
        dates
    }

    /// The config has changed.
    pub(super) fn adjust(&mut self, config: &Config, me: usize) {
        let node = &config.nodes[me];
        self.every = config.scrub.every.filter(|_| node.role == NodeRole::Data);
    }

    /// Writes it down. A disk that hangs must not stop the control thread.
    fn save(&self) {
        {
            let mut saver = self.saver.lock().unwrap_or_else(PoisonError::into_inner);
            saver.next = Some(self.kept.clone());
            if std::mem::replace(&mut saver.runs, true) {
                return;
            }
        }
        let (file, saver) = (self.file.clone(), Arc::clone(&self.saver));
        let write = move || {
            while let Some(kept) = Saver::take(&saver) {
                let text = serde_json::to_string_pretty(&kept).map_err(Into::into);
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
        let spawned = std::thread::Builder::new()
            .name("verify-date".into())
            .spawn(write);
        if let Err(error) = spawned {
            tracing::warn!(
                "cannot save the date of the verification: cannot start a thread ({error})"
            );
            let mut saver = self.saver.lock().unwrap_or_else(PoisonError::into_inner);
            saver.runs = false;
        }
    }

    /// What was written down while the clock was ahead would keep the next one away for as long. `at` is the time on a clock that nobody
    /// sets.
    fn heed_the_clock(&mut self, at: Instant) {
        let now = now();
        let clean_at = self.kept.clean_at.map(|at| at.min(now));
        let counts_from = self.kept.counts_from.min(now);
        if (clean_at, counts_from) == (self.kept.clean_at, self.kept.counts_from) {
            self.ahead_since = None;
            return;
        }
        let since = *self.ahead_since.get_or_insert(at);
        if at.saturating_duration_since(since) >= CLOCK_SETTLES {
            (self.kept.clean_at, self.kept.counts_from) = (clean_at, counts_from);
            self.save();
        }
    }

    /// Takes note of one that ended.
    fn note(&mut self, config: &Config, volumes: &Volumes, view: &View) {
        self.heed_the_clock(Instant::now());
        if view.verify.ended == self.seen {
            return;
        }
        self.seen = view.verify.ended;
        let Some((by, verified)) = view.verify.last else {
            return;
        };
        let ended = timestamp(SystemTime::now());
        let name = |n: usize| config.nodes.get(n).map(|node| node.name.clone());
        let missed = (0..NODES_MAX).filter(|n| verified.missed & 1 << n != 0);
        let findings = view.verify.findings.iter().filter_map(|f| {
            Some(VerifyFinding {
                node: name(usize::from(f.node.0))?,
                // A volume's place in the table is not its place in the config file.
                volume: volumes.get(f.volume)?.name.to_string(),
                block: f.block,
                kind: f.kind.to_string(),
            })
        });
        if verified.is_clean() {
            self.kept.clean_at = Some(now());
        }
        if verified.finished {
            self.kept.counts_from = now();
        }
        self.kept.last = Some(VerifyResult {
            ended,
            by: name(usize::from(by.0)).unwrap_or_default(),
            finished: verified.finished,
            clean: verified.is_clean(),
            missed: missed.filter_map(name).collect(),
            counts: counts(&verified),
            findings: findings.collect(),
        });
        self.save();
    }

    /// An operator ends one. If it was due, that was it: the next one comes when the next one is due.
    pub(super) fn skip(&mut self) {
        if self.next().is_some_and(|at| now() >= at) {
            self.kept.counts_from = now();
            self.save();
        }
    }

    /// When all copies were last known to be sound and equal, in seconds.
    pub(super) fn clean_at(&self) -> Option<u64> {
        self.kept.clean_at
    }

    /// When the next clean verification is overdue, in seconds: after two intervals, and after two
    /// weeks at the earliest.
    pub(super) fn overdue_at(&self) -> u64 {
        let grace = self
            .every
            .unwrap_or_default()
            .saturating_mul(2)
            .max(OVERDUE_MIN);
        let since = self.kept.clean_at.or(self.kept.began_at).unwrap_or(0);
        since.saturating_add(grace.as_secs())
    }

    fn next(&self) -> Option<u64> {
        Some(self.kept.counts_from.saturating_add(self.every?.as_secs()))
    }

    /// What operators see.
    pub(super) fn status(
        &mut self,
        config: &Config,
        volumes: &Volumes,
        view: &View,
    ) -> VerifyStatus {
        self.note(config, volumes, view);
        let by = view
            .verify
            .by
            .and_then(|n| config.nodes.get(usize::from(n.0)));
        let running = by.map(|node| VerifyRun {
            by: node.name.clone(),
            counts: view.verify.running.as_ref().map(counts),
            left_bytes: view.verify.running.map(|_| view.verify.left_bytes),
            percent: view.verify.running.map(|v| {
                super::status::percent(view.verify.left_bytes, v.bytes + view.verify.left_bytes)
            }),
        });
        VerifyStatus {
            running,
            last: self.kept.last.clone(),
            last_clean: self.kept.clean_at.map(date),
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
    }
}

/// Begins what is due, and takes note of what ended.
pub(super) async fn run(shared: Rc<Shared>) {
    if shared.node().role != NodeRole::Data {
        return;
    }
    let mut changed = shared.changed.subscribe();
    let mut not_before = Instant::now();
    loop {
        changed.mark_unchanged();
        let snapshot = shared.data.snapshot();
        let view = &snapshot.view;
        let next = {
            let mut status = shared.status.borrow_mut();
            status.look(&snapshot);
            status.dates.note(&shared.config(), &snapshot.volumes, view);
            status.dates.next()
        };
        let is_due = next.is_some_and(|at| now() >= at) && Instant::now() >= not_before;
        if is_due && view.serving && view.verify.by.is_none() && !shared.stopping.get() {
            not_before = Instant::now() + RETRY;
            let command = AdminCommand::Verify {
                repair: true,
                bytes_per_second: shared.config().scrub.bytes_per_second,
            };
            match shared.execute(command).await {
                Ok(()) => tracing::info!("started a scheduled verification"),
                Err(error) => tracing::warn!("cannot start a scheduled verification: {error}"),
            }
        }
        tokio::select! {
            _ = changed.changed() => {}
            () = tokio::time::sleep(TICK) => {}
        }
    }
}

#[cfg(test)]
mod tests;
