//! Answers queries about this node's undo points. A worker thread reads them from the files.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use data_path::channel::Snapshot;
use repl_cluster::admin::points::{Closest, Listing, Offer, READ_TIMEOUT, Ring, Wanted, entries};
use repl_cluster::host::worker::Worker;
use repl_cluster::node::points::Files;
use repl_cluster::node::rewind::Names;
use repl_cluster::node::rewind::trail::{self, Progress};
use replicator::meta::bookmark::UnixMs;
use replicator::undo::catalogue::{Catalogue, PointError, Tables};
use replicator::undo::driver::UndoView;
use replicator::undo::geometry::RingId;
use replicator::write_lease::LeaseNumber;
use tokio::sync::Mutex;
use tokio::task::AbortHandle;

use crate::control::common::Context;

/// The shortest pause between two looks at an unfinished rewind.
const REWIND_PAUSE: Duration = Duration::from_millis(250);
/// The pause is at least this many times as long as the look, so that it does not slow the rewind.
const REWIND_PAUSE_FACTOR: u32 = 10;
/// How long the tables stay in memory after a read. The web page asks more often than this.
const TABLES_KEPT: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct Points {
    cx: Rc<Context>,
    reader: Reader,
    /// The last listing. Reading another one can cost 32 MiB of I/O.
    cached: RefCell<Option<Listing>>,
    /// For each lease of an unfinished rewind, whether this node has the data to finish it.
    rewinds: RefCell<BTreeMap<LeaseNumber, bool>>,
}

impl Points {
    pub(super) fn new(cx: &Rc<Context>) -> Self {
        Self {
            cx: Rc::clone(cx),
            reader: Reader::default(),
            cached: RefCell::default(),
            rewinds: RefCell::default(),
        }
    }

    /// Returns the summary of the points.
    pub(super) async fn offer(&self) -> Offer {
        self.cx.await_first_snapshot().await;
        let rings = match self.cx.snapshot().undo {
            UndoView::Off => return Offer::Off,
            UndoView::Starting => return Offer::Starting,
            UndoView::Failed(fault) => {
                return Offer::Failed {
                    reason: fault.to_string(),
                };
            }
            UndoView::Saving(view) => view.rings.map(Ring::from),
        };
        let cached = self.cached.borrow().clone();
        if let Some(listing) = cached.filter(|old| [old.recent, old.hourly] == rings) {
            return Offer::Saving(listing);
        }
        match self.examine(Listing::of).await {
            Ok(Some(mut listing)) => {
                // The files follow the snapshot with a delay, so a new mark or gap may be missing.
                let newest = |rings: [Ring; 2]| {
                    rings
                        .iter()
                        .filter_map(|ring| Some(ring.range?.to_ms))
                        .max()
                };
                let is_complete = listing.hourly.range == rings[RingId::Hourly as usize].range
                    && newest([listing.recent, listing.hourly]) == newest(rings);
                [listing.recent, listing.hourly] = rings;
                self.cached.replace(is_complete.then(|| listing.clone()));
                Offer::Saving(listing)
            }
            Ok(None) => Offer::Starting,
            Err(reason) => Offer::Unknown { reason },
        }
    }

    /// Returns whether this node can offer a point now.
    pub(super) async fn has(&self, wanted: Wanted) -> bool {
        let search = move |catalogue: &Catalogue| wanted.is_among(&entries(catalogue));
        matches!(self.cx.snapshot().undo, UndoView::Saving(_))
            && self.examine(search).await == Ok(Some(true))
    }

    /// Returns this node's last point before a time, if it has exactly one.
    pub(super) async fn closest(&self, before_ms: u64) -> Option<Closest> {
        let UndoView::Saving(_) = self.cx.snapshot().undo else {
            return None;
        };
        let search = move |catalogue: &Catalogue| match catalogue.last_before(UnixMs(before_ms))[..]
        {
            [point] => Some(Closest {
                seq: point.record.seq.0,
                time_ms: point.time.0,
            }),
            _ => None,
        };
        self.examine(search).await.ok()??
    }

    /// Returns whether this node could finish the rewind that holds `lease`, if that is known.
    pub(super) fn can_finish(&self, lease: LeaseNumber) -> Option<bool> {
        self.rewinds.borrow().get(&lease).copied()
    }

    /// Keeps the answers of [`Self::can_finish`] up to date.
    pub(super) async fn follow_rewinds(self: Rc<Self>) {
        let (mut earlier, mut pause) = (self.cx.snapshot(), REWIND_PAUSE);
        let mut changed = self.cx.changes.subscribe();
        while !self.cx.is_stopping() {
            let mut leases = self.cx.snapshot().write_leases.into_iter().flatten();
            if !leases.any(|lease| lease.is_rewinding) {
                self.rewinds.take();
                let _ = changed.changed().await;
                earlier = self.cx.snapshot();
                continue;
            }
            tokio::time::sleep(pause).await;
            let (view, began) = (self.cx.snapshot().view, Instant::now());
            // The rewind's mark may be among the records that have no points yet.
            if view.applied >= earlier.view.durable.min(view.durable) {
                let answers = self.judge_rewinds(&earlier).await;
                self.rewinds.replace(answers.unwrap_or_default());
                earlier = self.cx.snapshot();
            }
            pause = REWIND_PAUSE.max(began.elapsed() * REWIND_PAUSE_FACTOR);
        }
    }

    /// Returns `None` if there is no rewind, or if the disk does not answer.
    async fn judge_rewinds(&self, snapshot: &Snapshot) -> Option<BTreeMap<LeaseNumber, bool>> {
        let locks = Vec::from_iter(snapshot.volumes.iter().filter_map(|(volume, _)| {
            let lease = snapshot.write_leases[usize::from(volume.0)]?;
            lease.is_rewinding.then_some((volume, lease))
        }));
        if locks.is_empty() {
            return None;
        }
        // The file of a host is out of date once another host has taken one of its leases.
        let mut owners = locks.iter().map(|(_, lease)| lease.owner);
        let is_owner = owners.all(|owner| owner.is_some_and(|id| usize::from(id.0) == self.cx.me));
        let (config, node) = (self.cx.config(), self.cx.node());
        let judge = move |tables: &mut Tables| {
            let names = Names::beside(&config.undo_path(&node));
            let has_file = is_owner && (names.ready.exists() || names.written.exists());
            let load = || tables.catalogue(&mut Files::open(&node).ok()?).ok();
            let catalogue = (!has_file).then(load).flatten();
            let points = catalogue.map(|found| found.points).unwrap_or_default();
            BTreeMap::from_iter(locks.iter().map(|(volume, lease)| {
                let progress = trail::progress(&points, *volume, lease.claim.number);
                let has_point = progress.target(&points, *volume).is_some();
                (
                    lease.claim.number,
                    has_file || has_point || progress == Progress::Over,
                )
            }))
        };
        self.reader
            .run(&self.cx.worker, READ_TIMEOUT, judge)
            .await
            .ok()
    }

    /// Applies `look` to the catalogue. Returns `None` if the files have no valid one.
    async fn examine<T: Send + 'static>(
        &self,
        look: impl FnOnce(&Catalogue) -> T + Send + 'static,
    ) -> Result<Option<T>, String> {
        let node = self.cx.node();
        let read = move |tables: &mut Tables| {
            let mut files = Files::open(&node).map_err(|error| error.to_string())?;
            match tables.catalogue(&mut files) {
                Ok(catalogue) => Ok(Some(look(&catalogue))),
                Err(PointError::Withdrawn) => Ok(None),
                Err(error) => Err(error.to_string()),
            }
        };
        self.reader.run(&self.cx.worker, READ_TIMEOUT, read).await?
    }
}

/// Runs one read at a time, so that a hung disk holds one thread however many queries arrive.
#[derive(Debug, Default)]
struct Reader {
    tables: Arc<Mutex<Tables>>,
    /// The task that frees the tables, which can take megabytes.
    expiry: RefCell<Option<AbortHandle>>,
}

impl Reader {
    async fn run<T: Send + 'static>(
        &self,
        worker: &Worker,
        timeout: Duration,
        read: impl FnOnce(&mut Tables) -> T + Send + 'static,
    ) -> Result<T, String> {
        let result = async {
            let mut tables = Arc::clone(&self.tables).lock_owned().await;
            self.postpone_expiry();
            // The job keeps the lock after its caller has given up.
            let job = move || read(&mut tables);
            worker.run(job).await.map_err(|error| error.to_string())
        };
        let seconds = timeout.as_secs();
        let late = |_| format!("the undo file was not read within {seconds} s; check its disk");
        tokio::time::timeout(timeout, result).await.map_err(late)?
    }

    fn postpone_expiry(&self) {
        let tables = Arc::clone(&self.tables);
        let task = tokio::spawn(async move {
            tokio::time::sleep(TABLES_KEPT).await;
            *tables.lock().await = Tables::default();
        });
        if let Some(earlier) = self.expiry.replace(Some(task.abort_handle())) {
            earlier.abort();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    #[test]
    fn queries_fail_without_another_read_until_a_hung_read_ends() {
        let (reader, worker) = (Reader::default(), Worker::default());
        let (brief, long) = (Duration::from_millis(200), Duration::from_secs(60));
        let (release, released) = channel();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build();
        runtime.unwrap().block_on(async {
            assert!(
                reader
                    .run(&worker, brief, move |_| released.recv())
                    .await
                    .is_err()
            );
            assert!(reader.run(&worker, brief, |_| 1).await.is_err());
            release.send(()).unwrap();
            assert_eq!(reader.run(&worker, long, |_| 2).await, Ok(2));
        });
    }
}
