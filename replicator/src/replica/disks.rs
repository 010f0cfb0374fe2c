//! What follows for the replica from what its disks have done.

use super::Replica;
use crate::disk::{Ended, Failure, Job, LoadFor};
use crate::io::DiskError;
use crate::memory::Memory;

impl<M: Memory> Replica<M> {
    /// Goes on, or steps aside.
    pub(super) fn unless_failed<T: Default>(&mut self, result: Result<T, Failure>) -> T {
        result.unwrap_or_else(|failure| {
            self.fail(failure.what, failure.error);
            T::default()
        })
    }

    /// Batches have been read back from the journal.
    pub(super) fn load_done(&mut self, slot: usize, result: Result<(), DiskError>) {
        let Some(mut load) = self.disk.on_load_read(slot, result) else {
            return;
        };
        let why = load.why();
        let is_current = load.is_current(self.disk.log());
        loop {
            let next = if is_current {
                self.disk.next_loaded_batch(&mut load)
            } else {
                Ok(None)
            };
            match next {
                Ok(None) => break,
                Ok(Some((number, buffer))) => match why {
                    LoadFor::Feed(conn) => self.feed_loaded(conn, number, buffer),
                    LoadFor::Fetch(conn, token) => self.fetch_loaded(conn, token, Some(buffer)),
                    LoadFor::Apply | LoadFor::Read => {}
                },
                Err(unreadable) => {
                    self.load_failed(why, unreadable.is_applied, load.error());
                    return;
                }
            }
        }
        match why {
            LoadFor::Feed(conn) => self.feed_goes_on(conn),
            LoadFor::Fetch(conn, token) if !is_current => self.fetch_loaded(conn, token, None),
            // Whoever waits looks again, and may find it gone.
            _ => {}
        }
    }

    /// A batch is not on the disk as it was written. If it is applied, only a peer that lacks it misses it. If not, then this
    /// node can not do its work any more.
    fn load_failed(&mut self, why: LoadFor, applied: bool, error: Option<DiskError>) {
        const TEXT: &str = "a journal batch is unreadable or damaged";
        match why {
            LoadFor::Feed(conn) if applied => {
                self.env.error(format!(
                    "{TEXT}; the stores have its data, but a peer needs the batch"
                ));
                self.feed_ends(conn);
            }
            LoadFor::Fetch(conn, token) if applied => {
                self.env.error(format!(
                    "{TEXT}; the stores have its data, but a node being promoted \
                         needs the batch"
                ));
                self.fetch_loaded(conn, token, None);
            }
            _ => self.fail(TEXT, error),
        }
    }

    /// Goes on with what is done to the stores, and with what follows from that.
    pub(super) fn pump_jobs(&mut self) {
        let draining = self.life.drain().is_some();
        self.disk.submit_apply(&mut self.env, draining);
        while self.life.failed().is_none() {
            let staged = self.resync.as_mut().map(|r| r.staged());
            let result = self.disk.run_jobs(&mut self.env, staged);
            let Some(ended) = self.unless_failed(result) else {
                return;
            };
            let Ended::Job(job, result) = ended else {
                self.at_volumes();
                continue;
            };
            match job {
                Job::Apply => {
                    let urgent = draining || self.is_draining_for_hold();
                    self.disk.set_urgent(urgent);
                    self.stores_moved();
                    self.disk.submit_apply(&mut self.env, draining);
                }
                Job::Repair(mends) => self.are_mended(&mends),
                Job::Fit { .. } => self.stores_fit(result),
                Job::Clear { serial, .. } => self.stage_is_clear(serial, result),
                Job::Save { serial, .. } => self.stage_is_saved(serial, result),
                Job::ForgetSums { serial } => self.blocks_are_open(serial),
                Job::Switch { restart, .. } => self.image_is_switched(*restart),
                Job::Merge(_) => self.resync_is_merged(),
                Job::Doubt => self.forget_everything(),
            }
        }
    }
}
