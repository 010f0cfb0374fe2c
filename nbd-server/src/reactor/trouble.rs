//! What is wrong with the disks: which file or device failed at what, and which does not answer. For the log, for
//! status, and for the decision to leave a service to a node whose disks work.

use std::path::Path;
use std::sync::Arc;

use nix::errno::Errno;
use replicator::io::DiskError;
use replicator::types::Time;

use crate::handle::Trouble;

/// How often the disks are looked at, in nanoseconds; and when the oldest operation begins to be slow.
pub const WATCH_NANOS: u64 = 200_000_000;

/// An operation that takes longer is worth a line in the log, in nanoseconds; a shorter time-out of the disks is.
const SLOW_NANOS_MAX: u64 = 2_000_000_000;

/// A thread that did not look for so long did not run, in nanoseconds.
const STOOD_STILL_NANOS: u64 = 3 * WATCH_NANOS;

/// The same failure is logged again after this long, in nanoseconds.
const REPEAT_NANOS: u64 = 10_000_000_000;

/// What an operation does, for a sentence.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Doing {
    /// Reads.
    Reading,
    /// Writes.
    Writing,
    /// Makes a range read as zeroes.
    Zeroing,
    /// Makes what was written durable.
    Flushing,
}

impl Doing {
    fn as_str(self) -> &'static str {
        match self {
            Self::Reading => "reading",
            Self::Writing => "writing",
            Self::Zeroing => "zeroing",
            Self::Flushing => "flushing",
        }
    }
}

/// An operation, as a person wants to read of it.
#[derive(Clone, Copy, Debug)]
pub struct Operation<'a> {
    /// The file or device.
    pub path: &'a Path,
    /// What is done to it.
    pub doing: Doing,
    /// From which byte on.
    pub offset: u64,
    /// How many bytes.
    pub length: u64,
    /// When it began.
    pub began: Time,
}

impl Operation<'_> {
    fn sentence(&self) -> String {
        let (path, doing) = (self.path.display(), self.doing.as_str());
        if self.doing == Doing::Flushing {
            format!("{path}: {doing} it")
        } else {
            format!(
                "{path}: {doing} {} bytes at byte {}",
                self.length, self.offset
            )
        }
    }
}

/// The most failures that are remembered. What fails alike is one.
const FAILURES_MAX: usize = 64;

#[derive(Debug)]
struct Failure {
    path: Arc<Path>,
    doing: Doing,
    error: DiskError,
    /// When it happened last.
    at: Time,
    logged_at: Time,
    text: Arc<str>,
}

impl Failure {
    /// How bad it is: a node steps aside for a failed write, and reads a peer's copy where it can not read its own. What has no
    /// room may get some.
    fn badness(&self) -> (bool, bool) {
        (self.doing != Doing::Reading, !is_no_room(self.error))
    }
}

/// Keeps the books about the disks' failures and silences.
#[derive(Debug)]
pub struct Watch {
    trouble: Trouble,
    /// An operation that takes longer is silent.
    slow_nanos: u64,
    /// In the order in which they first happened.
    failures: Vec<Failure>,
    /// When it was last told of an error that passes.
    passing_told: Option<Time>,
    /// Nothing before this counts: the thread itself did not run.
    counts_from: Time,
    looked_at: Time,
    /// When the oldest operation in flight becomes slow.
    slow_at: Option<Time>,
    /// When the operation began whose silence was logged.
    silent_since: Option<Time>,
    silent_for_nanos: u64,
}

/// Whether somebody can do something about it while the node runs.
pub fn is_no_room(error: DiskError) -> bool {
    [Errno::ENOSPC, Errno::EDQUOT]
        .map(|errno| DiskError::Os(errno as i32))
        .contains(&error)
}

fn advice(error: DiskError) -> &'static str {
    if is_no_room(error) {
        "free space there"
    } else {
        "repair or replace that device"
    }
}

/// Writes a failure to the log; the sentence without the advice.
fn log(operation: &Operation<'_>, error: DiskError) -> String {
    let reason = match error {
        DiskError::Os(code) => std::io::Error::from_raw_os_error(code).to_string(),
        DiskError::Short | DiskError::Volume(_) => error.to_string(),
    };
    let text = format!("{} failed: {reason}", operation.sentence());
    // A resync waits for room.
    let unless = if is_no_room(error) {
        " if the node has stopped serving or replicating"
    } else {
        ""
    };
    tracing::error!("{text}; {}, then restart repld{unless}", advice(error));
    text
}

impl Watch {
    /// Nothing is wrong yet. What takes `timeout_nanos` is told by then.
    pub fn new(timeout_nanos: u64) -> Self {
        Self {
            trouble: Trouble::default(),
            slow_nanos: timeout_nanos.min(SLOW_NANOS_MAX),
            failures: Vec::new(),
            passing_told: None,
            counts_from: Time::default(),
            looked_at: Time::default(),
            slow_at: None,
            silent_since: None,
            silent_for_nanos: 0,
        }
    }

    /// What is wrong now.
    pub fn trouble(&self) -> &Trouble {
        &self.trouble
    }

    /// An operation failed.
    pub fn failed(&mut self, now: Time, operation: &Operation<'_>, error: DiskError) {
        let known = self.failures.iter_mut().find(|known| {
            (known.doing, known.error) == (operation.doing, error) && *known.path == *operation.path
        });
        if let Some(known) = known {
            known.at = now;
            if now.since(known.logged_at) >= REPEAT_NANOS {
                known.logged_at = now;
                log(operation, error);
            }
            return;
        }
        let text = log(operation, error);
        if self.failures.len() >= FAILURES_MAX {
            let least = self.failures.iter().enumerate();
            let least = least.rev().min_by_key(|(_, known)| known.badness());
            let least = least.map_or(0, |(index, _)| index);
            self.failures.remove(least);
        }
        self.failures.push(Failure {
            path: operation.path.into(),
            doing: operation.doing,
            error,
            at: now,
            logged_at: now,
            text: text.into(),
        });
        self.tell_the_worst();
    }

    /// An operation met an error that passes, and is begun anew for a while.
    pub fn passing(&mut self, now: Time, operation: &Operation<'_>, errno: Errno) {
        let told = self.passing_told;
        if told.is_none_or(|at| now.since(at) >= REPEAT_NANOS) {
            self.passing_told = Some(now);
            tracing::warn!(
                "{}: {}; trying again",
                operation.sentence(),
                std::io::Error::from(errno)
            );
        }
    }

    /// An operation ended well. Where there was no room for another one there is some.
    pub fn succeeded(&mut self, operation: &Operation<'_>) {
        if self.failures.is_empty() || !matches!(operation.doing, Doing::Writing | Doing::Zeroing) {
            return;
        }
        let before = self.failures.len();
        self.failures.retain(|failure| {
            let later = operation.began > failure.at;
            !(later && is_no_room(failure.error) && *failure.path == *operation.path)
        });
        if self.failures.len() < before {
            self.tell_the_worst();
        }
    }

    /// Of failures that are as bad the first one is told: others may follow from it.
    fn tell_the_worst(&mut self) {
        let worst = self.failures.iter().rev().max_by_key(|f| f.badness());
        self.trouble.failure = worst.map(|failure| Arc::clone(&failure.text));
        self.trouble.advice = worst.map_or("", |failure| advice(failure.error));
    }

    /// From now on what takes `timeout_nanos` is told by then.
    pub fn set_timeout(&mut self, timeout_nanos: u64) {
        self.slow_nanos = timeout_nanos.min(SLOW_NANOS_MAX);
    }

    /// Whether it is time to look at the disks again.
    pub fn is_due(&self, now: Time) -> bool {
        now.since(self.looked_at) >= WATCH_NANOS || self.slow_at.is_some_and(|at| now >= at)
    }

    /// When an operation becomes slow unless it ends; `None` if nothing is to be feared before the next look.
    pub fn slow_at(&self) -> Option<Time> {
        self.slow_at
    }

    /// Looks at the oldest operation in flight.
    pub fn look(&mut self, now: Time, oldest: Option<Operation<'_>>) {
        // A machine or process that stood still saw no answers, also if there were some.
        if now.since(self.looked_at) > STOOD_STILL_NANOS {
            self.counts_from = now;
        }
        self.looked_at = now;
        let slow_at = oldest.map(|operation| operation.began.max(self.counts_from));
        let slow_at = slow_at.map(|began| began.after(self.slow_nanos));
        self.slow_at = slow_at.filter(|at| *at > now);
        let slow = oldest.filter(|operation| self.age(now, operation.began) >= self.slow_nanos);
        self.silent_for_nanos = slow.map_or(0, |operation| self.age(now, operation.began));
        match slow {
            Some(operation) if self.silent_since != Some(operation.began) => {
                // Not how long: a status that changes all the time is an event all the time.
                let text = format!("{} is not answered", operation.sentence());
                if self.silent_since.is_none() {
                    tracing::warn!(
                        "{text} after {} ms; check that device",
                        self.silent_for_nanos / 1_000_000
                    );
                }
                self.silent_since = Some(operation.began);
                self.trouble.silence = Some(text.into());
            }
            Some(_) => {}
            None => {
                if self.silent_since.take().is_some() {
                    tracing::info!("the disks are responding again");
                    self.trouble.silence = None;
                }
            }
        }
    }

    /// How long something has lasted, as far as this thread was there to see it.
    pub fn age(&self, now: Time, began: Time) -> u64 {
        now.since(began.max(self.counts_from))
    }

    /// How long the oldest operation has not been answered; 0 while that is no worry.
    pub fn silent_for_nanos(&self) -> u64 {
        self.silent_for_nanos
    }
}

#[cfg(test)]
mod tests;
