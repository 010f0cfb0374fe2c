//! Tests whether a device answers reads.
//!
//! The reads bypass the cache. Each runs in its own process, the [`reader`], because a process that
//! is blocked on a device cannot be killed, and `replctl` must not hang with it.

pub(super) mod reader;

use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Duration;

use repl_base::system::programs::finish;
use repl_cluster::host::child;

use super::lock::Byte;
pub(super) use reader::BYTES;
use reader::DEVICE_FAILED;

/// How long a device may take to answer.
const TIMEOUT: Duration = Duration::from_secs(1);

/// How long the readers may take to start on a busy host.
const START_TIME: Duration = Duration::from_secs(4);

/// The number of offsets that one probe reads.
const OFFSETS: u64 = 3;

/// The result of a probe.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Answer {
    /// At least one read returned data.
    Data,
    /// The device failed at least one read, and none returned data.
    Errors,
    /// No read finished in time. The device's I/O may be suspended, or the readers could not run.
    Unknown,
}

/// Probes a device of `bytes` bytes, or the backing file of a loop device.
pub(super) fn test_reads(path: &Path, bytes: u64) -> Answer {
    answer_of(start_reads(path, bytes), TIMEOUT)
}

/// Whether a device that has no connection fails its reads. Otherwise they wait.
pub(super) fn fails_at_once(path: &Path, bytes: u64) -> bool {
    answer_of(start_reads(path, bytes), TIMEOUT / 4) == Answer::Errors
}

/// Probes a device that was just disconnected. It answers at once, so only the readers can be slow.
pub(super) fn test_disconnected(path: &Path, bytes: u64) -> Answer {
    let reads = start_reads(path, bytes);
    child::wait_for_all(&reads, START_TIME, || reads.iter().any(child::has_ended));
    answer_of(reads, TIMEOUT)
}

/// Starts no read while one of an earlier probe hangs.
fn start_reads(path: &Path, bytes: u64) -> Vec<Child> {
    // Each reader inherits this lock, so blocked processes do not pile up while a read hangs.
    let Some(Byte(held)) = Byte::try_take(&format!("replctl-probe:{}", path.display())) else {
        return Vec::new();
    };
    let blocks = bytes / BYTES as u64;
    (0..OFFSETS)
        .filter_map(|index| {
            let input = held.as_ref().and_then(|lock| lock.try_clone().ok());
            let input = input.map_or_else(Stdio::null, Stdio::from);
            let mut read = reader::command(path, blocks * index / OFFSETS);
            read.stdin(input).stdout(Stdio::null()).spawn().ok()
        })
        .collect()
}

/// Waits for the first read that succeeds, and kills the others.
fn answer_of(reads: Vec<Child>, limit: Duration) -> Answer {
    child::wait_for_all(&reads, limit, || reads.iter().any(child::has_succeeded));
    let mut answer = Answer::Unknown;
    for mut read in reads {
        match read.try_wait() {
            Ok(Some(status)) if status.success() => answer = Answer::Data,
            // After a connection breaks, reads in flight can hang forever, while new reads fail.
            Ok(Some(status))
                if answer == Answer::Unknown && status.code() == Some(DEVICE_FAILED.into()) =>
            {
                answer = Answer::Errors
            }
            Ok(Some(_)) => {}
            // A process that is blocked on the device exits only when its read finishes.
            _ => drop(read.kill()),
        }
    }
    answer
}

/// Reads chunk `number` of a device. Returns `None` if the read fails or times out.
pub(super) fn read_chunk(path: &Path, number: u64) -> Option<Vec<u8>> {
    let read = finish(&mut reader::command(path, number), TIMEOUT).ok()?;
    read.status.success().then_some(read.stdout)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn one_good_read_counts_and_a_hung_one_does_not_hide_an_error() {
        let answer = |lines: &[&str], limit_ms| {
            let start = |line: &&str| Command::new("sh").args(["-c", line]).spawn().unwrap();
            answer_of(
                lines.iter().map(start).collect(),
                Duration::from_millis(limit_ms),
            )
        };
        let (hangs, patient) = ("exec sleep 600", 600_000);
        assert_eq!(answer(&[hangs, "exit 0", "exit 74"], patient), Answer::Data);
        assert_eq!(answer(&["exit 74", "sleep 0.05"], patient), Answer::Data);
        assert_eq!(answer(&["exit 74", "exit 74"], patient), Answer::Errors);
        let broken = ["exit 1", "exit 101", "exit 127", "kill -KILL $$"];
        assert_eq!(answer(&broken, patient), Answer::Unknown);
        assert_eq!(answer(&[hangs], 1), Answer::Unknown);

        let reads = [hangs, "exit 74"].map(|line| Command::new("sh").args(["-c", line]).spawn());
        let reads = Vec::from(reads.map(Result::unwrap));
        assert!(child::exits_within(
            &reads[1],
            Duration::from_millis(patient)
        ));
        assert_eq!(answer_of(reads, Duration::ZERO), Answer::Errors);
    }
}
