//! Keeps the data thread from waiting for the update of a file's modification time.
//!
//! ext4 updates that time while a write is submitted, even if io_uring asks it not to block. The
//! update waits for a running commit of ext4's journal. On a disk that stalls, the data thread would
//! then send no heartbeats, and lose its lease. So a kernel worker submits such a write.
//!
//! The time changes only with the kernel's tick. Once a write has begun and ended within the current
//! tick, the next ones need no update, and save the worker's wake-up.

use std::os::fd::RawFd;

use arrayvec::ArrayVec;
use nix::sys::time::TimeSpec;
use nix::time::{ClockId, clock_gettime};

/// The most files that are tracked in one tick. All writes to further files use a worker.
const FILES_MAX: usize = 8;

/// A reading of the clock from which files get their times.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Tick(TimeSpec);

impl Tick {
    pub(super) fn now() -> Self {
        let time = clock_gettime(ClockId::CLOCK_REALTIME_COARSE);
        Self(time.expect("CLOCK_REALTIME_COARSE exists since Linux 2.6.32"))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Timestamp {
    /// The operation with this key updates the time.
    Pending(u32),
    Current,
}

/// The files that were written in the latest tick.
#[derive(Debug, Default)]
pub(super) struct Timestamps {
    tick: Option<Tick>,
    files: ArrayVec<(RawFd, Timestamp), FILES_MAX>,
}

impl Timestamps {
    /// Notes the start of the write `key`. Returns whether it may update the file's time.
    pub(super) fn begin_write(&mut self, file: RawFd, key: u32, tick: Tick) -> bool {
        if self.tick.replace(tick) != Some(tick) {
            self.files.clear();
        }
        if let Some((_, timestamp)) = self.files.iter().find(|(known, _)| *known == file) {
            return *timestamp != Timestamp::Current;
        }
        let _ = self.files.try_push((file, Timestamp::Pending(key)));
        true
    }

    /// Notes that the operation `key` has succeeded.
    pub(super) fn on_success(&mut self, key: u32) {
        for (_, timestamp) in &mut self.files {
            if *timestamp == Timestamp::Pending(key) {
                *timestamp = Timestamp::Current;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_write_within_the_same_tick_makes_the_time_of_its_file_current() {
        let [first, second, third] = [1, 2, 3].map(|seconds| Tick(TimeSpec::new(seconds, 0)));
        let (mut timestamps, journal, store) = (Timestamps::default(), 3, 4);
        assert!(timestamps.begin_write(journal, 1, first));
        assert!(timestamps.begin_write(journal, 2, first));
        timestamps.on_success(1);
        assert!(!timestamps.begin_write(journal, 3, first));
        assert!(timestamps.begin_write(store, 4, first));
        assert!(timestamps.begin_write(journal, 5, second));
        assert!(timestamps.begin_write(journal, 6, third));
        timestamps.on_success(5);
        assert!(timestamps.begin_write(journal, 7, third));
    }
}
