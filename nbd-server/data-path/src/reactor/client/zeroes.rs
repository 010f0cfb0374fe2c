//! Serves trim and write-zeroes requests of any length. They are submitted a few pieces at a time,
//! while the connection continues with other requests.

use repl_nbd::Op;
use replicator::io::{ClientOp, ZERO_BYTES_MAX};

use super::Client;
use super::pieces::piece_bytes;
use crate::reactor::engine::{Engine, Progress};

/// The maximum number of zeroing pieces of one connection in the core. This is a small fraction of
/// the core's request limit.
const PIECES_MAX: u32 = 16;

/// Zeroing up to this much costs no more than a write, and never waits for the stores.
const SMALL_BYTES_MAX: u64 = 1 << 20;

/// The part of a trim or write-zeroes that has not been submitted yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Zeroes {
    offset: u64,
    left: u64,
    may_deallocate: bool,
}

impl Zeroes {
    /// Returns the full range of a trim or write-zeroes, and `None` for other operations.
    pub(super) fn of(op: Op) -> Option<Self> {
        let (offset, left, may_deallocate) = match op {
            Op::Trim { offset, len, .. } => (offset, len, true),
            Op::WriteZeroes {
                offset,
                len,
                no_hole,
                ..
            } => (offset, len, !no_hole),
            _ => return None,
        };
        Some(Self {
            offset,
            left,
            may_deallocate,
        })
    }
}

impl Client {
    /// Returns whether a zeroing piece is pending and the connection is below its limit of pieces.
    pub fn can_zero(&self) -> bool {
        !self.zeroing.is_empty() && self.zero_pieces < PIECES_MAX
    }

    /// Returns whether the next zeroing piece should be submitted now.
    ///
    /// Zeroing is cheap for the log but expensive for the stores. So while the stores lag, large
    /// ranges wait as long as other clients write.
    pub(super) fn should_zero_now(&self, engine: &Engine) -> bool {
        self.can_zero() && self.next_zeroing(engine).is_some()
    }

    /// Returns the place in the round-robin queue of the first job that need not wait.
    fn next_zeroing(&self, engine: &Engine) -> Option<usize> {
        let must_wait = engine.core.should_zeroing_wait();
        self.zeroing.iter().position(|job| {
            let zeroes = self.jobs.get(*job).and_then(|job| job.zeroes);
            !must_wait || zeroes.is_none_or(|zeroes| zeroes.left <= SMALL_BYTES_MAX)
        })
    }

    /// Submits the next piece of the job whose turn it is.
    pub(super) fn submit_zeroes(&mut self, engine: &mut Engine, key: u32) -> Result<(), Progress> {
        let Some(place) = self.next_zeroing(engine) else {
            return Ok(());
        };
        let job = self.zeroing[place];
        let zeroes = self.jobs.get_mut(job).and_then(|job| {
            // After one piece has failed, skip the rest of the job.
            job.complete = job.failed;
            job.zeroes.filter(|_| !job.failed)
        });
        let Some(zeroes) = zeroes else {
            self.zeroing.remove(place);
            self.finish(job);
            return Ok(());
        };
        let Zeroes {
            offset,
            left,
            may_deallocate,
        } = zeroes;
        let length = piece_bytes(offset, left, ZERO_BYTES_MAX);
        let op = ClientOp::Zero {
            volume: self.volume,
            offset,
            length,
            may_deallocate,
        };
        self.submit(engine, key, job, (0, 0, 0), op)?;
        self.zero_pieces += 1;
        self.zeroing.remove(place);
        if let Some(job) = self.jobs.get_mut(job) {
            job.zeroes = Some(Zeroes {
                offset: offset + length,
                left: left - length,
                may_deallocate,
            });
            job.complete = length == left;
        }
        if length < left {
            self.zeroing.push_back(job);
        }
        Ok(())
    }
}
