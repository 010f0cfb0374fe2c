//! The directory that holds the stores, on a disk or in memory. Measures the disk's write and flush
//! latency, and counts its flushes.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::fcntl::OFlag;
use nix::sys::stat::{major, minor};
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use serde::Serialize;
use tempfile::TempDir;
use tools::demo::probe_direct_io;

use crate::error::{BenchError, io_error};
use crate::lower_bound::{BATCH_BYTES, Batch, Journal, loopback_pair};

/// The kind of storage.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Medium {
    /// Flushed data survives a power cut.
    Disk,
    /// No data survives a power cut.
    Memory,
}

impl Medium {
    /// Returns the heading for tables and charts.
    #[must_use]
    pub fn title(self) -> &'static str {
        match self {
            Self::Disk => "stores on the disk",
            Self::Memory => "stores in memory",
        }
    }
}

/// A temporary directory for stores, which is deleted on drop.
#[derive(Debug)]
pub struct Storage {
    /// The medium that the directory is on.
    pub medium: Medium,
    dir: TempDir,
    /// The sysfs `stat` file of the underlying disk.
    counters: Option<PathBuf>,
}

/// Latencies of the disk and of loopback, in microseconds. All are medians unless noted.
#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
pub struct FlushCost {
    /// A 4 KiB direct write that is not durable.
    pub write_us: f64,
    /// `fdatasync` after such a write.
    pub flush_us: f64,
    /// A durable 4 KiB write (`O_DSYNC`).
    pub durable_write_us: f64,
    /// A durable 8 KiB write while two other files get the same writes. This models a batch with
    /// one write on three nodes.
    pub three_writes_us: f64,
    /// The 99th percentile of those 8 KiB writes.
    pub three_writes_p99_us: f64,
    /// A 4 KiB round trip over loopback TCP.
    pub round_trip_us: f64,
}

impl Storage {
    /// Creates a directory in `parent`, which must support O_DIRECT and have `bytes` free.
    /// Otherwise the inner error gives the reason.
    ///
    /// # Errors
    /// Fails if the directory cannot be created or inspected.
    pub fn new(parent: &Path, bytes: u64) -> Result<Result<Self, String>, BenchError> {
        let dir = tempfile::Builder::new().prefix("sbs-").tempdir_in(parent);
        let dir = dir.map_err(|source| io_error("make a directory in", parent, source))?;
        let path = dir.path();
        if let Err(error) = probe_direct_io(path) {
            return Ok(Err(format!(
                "{} has no O_DIRECT ({error})",
                parent.display()
            )));
        }
        let os = |source: nix::Error| io_error("look at", path, source.into());
        let facts = statfs(path).map_err(os)?;
        let block_bytes = u64::try_from(facts.block_size()).unwrap_or(0);
        let free = facts.blocks_available().saturating_mul(block_bytes);
        let medium = if facts.filesystem_type() == TMPFS_MAGIC {
            Medium::Memory
        } else {
            Medium::Disk
        };
        let free = match medium {
            Medium::Disk => free,
            Medium::Memory => free.min(available_memory_bytes().unwrap_or(u64::MAX)),
        };
        if free < bytes {
            let (free, bytes) = (free >> 20, bytes >> 20);
            return Ok(Err(format!(
                "{} has {free} MiB free, {bytes} MiB are needed",
                parent.display()
            )));
        }
        let device = std::fs::metadata(path).map_err(|source| io_error("look at", path, source))?;
        let counters = match medium {
            Medium::Disk => counters_of(device.dev()),
            Medium::Memory => None,
        };
        Ok(Ok(Self {
            medium,
            dir,
            counters,
        }))
    }

    /// Returns the directory's path.
    #[must_use]
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the disk's total number of flushes since boot, from all processes. Returns `None` if
    /// the kernel has no such counter.
    #[must_use]
    pub fn device_flushes(&self) -> Option<u64> {
        let text = std::fs::read_to_string(self.counters.as_ref()?).ok()?;
        // Flushes are field 16; see Documentation/block/stat.rst.
        text.split_whitespace().nth(15)?.parse().ok()
    }

    /// Returns the disk's device number, such as "254:0", or `None` if there is no disk.
    #[must_use]
    pub fn device(&self) -> Option<String> {
        let text = std::fs::read_to_string(self.counters.as_ref()?.with_file_name("dev")).ok()?;
        Some(text.trim().to_owned())
    }

    /// Measures the latency of writes and flushes in this directory.
    ///
    /// # Errors
    /// Fails if a write or a flush fails.
    pub fn flush_cost(&self, bound: Duration) -> Result<FlushCost, BenchError> {
        let path = self.dir().join("flush-cost");
        let measured = measure(&path, bound / 2).map_err(|source| io_error("write", &path, source));
        // If this fails, the file is deleted with the directory.
        let _ = std::fs::remove_file(&path);
        measured
    }
}

#[repr(align(4096))]
struct Page([u8; 4096]);

const PROBE_BYTES: u64 = 16 << 20;

fn measure(path: &Path, bound: Duration) -> io::Result<FlushCost> {
    let open = |flags: OFlag| {
        OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .custom_flags((OFlag::O_DIRECT | flags).bits())
            .open(path)
    };
    let file = open(OFlag::empty())?;
    let page = Page([0x5a; 4096]);
    for at in (0..PROBE_BYTES).step_by(4096) {
        file.write_all_at(&page.0, at)?;
    }
    file.sync_all()?;
    // A stride that is coprime to the block count visits every block once, out of order.
    let mut offsets = (0_u64..).map(|n| n * 1031 % (PROBE_BYTES / 4096) * 4096);
    let mut next = || offsets.next().unwrap_or(0);
    let (mut writes, mut flushes) = (Vec::new(), Vec::new());
    let begun = Instant::now();
    while begun.elapsed() < bound || writes.len() < 20 {
        writes.push(timed(|| file.write_all_at(&page.0, next()))?);
        flushes.push(timed(|| file.sync_data())?);
    }
    let durable = open(OFlag::O_DSYNC)?;
    let mut durable_writes = Vec::new();
    let begun = Instant::now();
    while begun.elapsed() < bound || durable_writes.len() < 20 {
        durable_writes.push(timed(|| durable.write_all_at(&page.0, next()))?);
    }
    let mut three = three_at_a_time(path, bound)?;
    three.sort_unstable();
    let p99 = three[three.len() * 99 / 100];
    Ok(FlushCost {
        write_us: median_us(writes),
        flush_us: median_us(flushes),
        durable_write_us: median_us(durable_writes),
        three_writes_us: median_us(three),
        three_writes_p99_us: p99.as_secs_f64() * 1e6,
        round_trip_us: median_us(round_trips()?),
    })
}

/// Returns the latencies of durable sequential writes by three concurrent threads, each to its own
/// file.
fn three_at_a_time(path: &Path, bound: Duration) -> io::Result<Vec<Duration>> {
    let write = |number: usize| -> io::Result<Vec<Duration>> {
        let mut journal = Journal::new(path, number)?;
        let batch = Batch([0x5a; BATCH_BYTES]);
        let (begun, mut times) = (Instant::now(), Vec::new());
        while begun.elapsed() < bound || times.len() < 20 {
            times.push(timed(|| journal.write(&batch))?);
        }
        Ok(times)
    };
    std::thread::scope(|scope| {
        let writers = [0, 1, 2].map(|number| scope.spawn(move || write(number)));
        let times = writers.map(|writer| writer.join().expect("the thread does not panic"));
        let times: io::Result<Vec<_>> = times.into_iter().collect();
        Ok(times?.concat())
    })
}

fn round_trips() -> io::Result<Vec<Duration>> {
    const COUNT: usize = 2000;
    let (mut near, mut far) = loopback_pair()?;
    let mut bytes = [0; 4096];
    std::thread::scope(|scope| {
        let echo = scope.spawn(move || -> io::Result<()> {
            let mut bytes = [0; 4096];
            for _ in 0..COUNT {
                far.read_exact(&mut bytes)?;
                far.write_all(&bytes)?;
            }
            Ok(())
        });
        let mut trip = || {
            near.write_all(&bytes)?;
            near.read_exact(&mut bytes)
        };
        let times: io::Result<Vec<_>> = (0..COUNT).map(|_| timed(&mut trip)).collect();
        echo.join().expect("the thread does not panic")?;
        times
    })
}

fn timed(work: impl FnOnce() -> io::Result<()>) -> io::Result<Duration> {
    let begun = Instant::now();
    work()?;
    Ok(begun.elapsed())
}

fn median_us(mut times: Vec<Duration>) -> f64 {
    times.sort_unstable();
    times[times.len() / 2].as_secs_f64() * 1e6
}

/// Returns the `stat` file of a block device. For a partition it returns the whole disk's, because
/// flushes are counted there.
fn counters_of(device: u64) -> Option<PathBuf> {
    let link = format!("/sys/dev/block/{}:{}", major(device), minor(device));
    let mut dir = std::fs::canonicalize(link).ok()?;
    if dir.join("partition").exists() {
        dir.pop();
    }
    let stat = dir.join("stat");
    stat.exists().then_some(stat)
}

fn available_memory_bytes() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/meminfo").ok()?;
    let line = text
        .lines()
        .find(|line| line.starts_with("MemAvailable:"))?;
    let kib: u64 = line.split_whitespace().nth(1)?.parse().ok()?;
    Some(kib << 10)
}

/// Creates a file and writes zeroes to all of it, so that later writes allocate no blocks.
pub(crate) fn make_zeroed(path: &Path, bytes: u64) -> Result<(), BenchError> {
    const CHUNK: usize = 1 << 20;
    let make = || -> io::Result<()> {
        let file = File::create_new(path)?;
        let zeroes = vec![0; CHUNK];
        for at in (0..bytes).step_by(CHUNK) {
            let length = (bytes - at).min(CHUNK as u64);
            file.write_all_at(&zeroes[..length as usize], at)?;
        }
        file.sync_all()
    };
    make().map_err(|source| io_error("make", path, source))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_without_enough_space_is_rejected() {
        let parent = std::env::temp_dir();
        let answer = Storage::new(&parent, u64::MAX).unwrap();
        let reason = answer.expect_err("no disk is that large");
        assert!(
            reason.contains("are needed") || reason.contains("O_DIRECT"),
            "{reason}"
        );
    }

    #[test]
    fn a_durable_write_is_measured() {
        let dir = tools::demo::scratch_dir(None).unwrap();
        let cost = measure(&dir.path().join("file"), Duration::from_millis(1)).unwrap();
        assert!(cost.write_us > 0.0 && cost.flush_us > 0.0 && cost.durable_write_us > 0.0);
    }
}
