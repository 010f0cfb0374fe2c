//! Answers queries about this node's undo points. A worker thread reads them from the files.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use replicator::internal::undo::{Catalogue, PointError, RingId, UndoView};
use tokio::sync::Mutex;

use crate::admin::points::{Listing, Offer, READ_TIMEOUT, Ring, Wanted, entries};
use crate::control::common::Context;
use crate::host::worker::Worker;
use crate::node::points::Files;

#[derive(Debug)]
pub(super) struct Points {
    cx: Rc<Context>,
    reader: Reader,
    /// The last listing. Reading another one costs up to 32 MiB of I/O.
    cached: RefCell<Option<Listing>>,
}

impl Points {
    pub(super) fn new(cx: &Rc<Context>) -> Self {
        Self {
            cx: Rc::clone(cx),
            reader: Reader::default(),
            cached: RefCell::default(),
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
                // Each of those has a point in the hourly ring.
                let is_complete = listing.hourly.range == rings[RingId::Hourly as usize].range;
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

    /// Applies `look` to the catalogue. Returns `None` if the files have no valid one.
    async fn examine<T: Send + 'static>(
        &self,
        look: impl FnOnce(&Catalogue) -> T + Send + 'static,
    ) -> Result<Option<T>, String> {
        let (config, node) = (self.cx.config(), self.cx.node());
        let read = move || {
            let mut files = Files::open(&config, &node).map_err(|error| error.to_string())?;
            match Catalogue::load(&mut files) {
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
struct Reader(Arc<Mutex<()>>);

impl Reader {
    async fn run<T: Send + 'static>(
        &self,
        worker: &Worker,
        timeout: Duration,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, String> {
        let result = async {
            let turn = Arc::clone(&self.0).lock_owned().await;
            let job = move || {
                // The job keeps the turn after its caller has given up.
                let _turn = turn;
                read()
            };
            worker.run(job).await.map_err(|error| error.to_string())
        };
        let seconds = timeout.as_secs();
        let late = |_| format!("the undo file was not read within {seconds} s; check its disk");
        tokio::time::timeout(timeout, result).await.map_err(late)?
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
                    .run(&worker, brief, move || released.recv())
                    .await
                    .is_err()
            );
            assert!(reader.run(&worker, brief, || 1).await.is_err());
            release.send(()).unwrap();
            assert_eq!(reader.run(&worker, long, || 2).await, Ok(2));
        });
    }
}
