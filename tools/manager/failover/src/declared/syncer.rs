//! Has the volumes' file systems write their cache. Phone servers do not sync voicemails and
//! recordings, and the kernel would keep them in memory for 30 s.
//!
//! A sync for a single line of a log writes 28 KiB to each journal, and more to the stores. So logs
//! alone are synced less often.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::libc;
use nix::sys::fanotify::{EventFFlags, Fanotify, InitFlags, MarkFlags, MaskFlags};
use repl_base::system::anchor::Anchor;
use repl_base::system::mutex::lock;
use repl_base::system::{step, tree};
use repl_cluster::host::{bounded, ticks};
use repl_service::record::Point;

const PERIOD: Duration = Duration::from_secs(1);
/// While only logs change, one period in this many has a sync. A longer pause would gain little,
/// because ext4 commits by itself after 5 s.
const LOG_PERIODS: u32 = 4;
/// A sync that takes this long shows that the service waits for its disk too.
const SLOW: Duration = Duration::from_secs(2);
/// The files directly in a service's directory below this one are logs. Phone servers keep their
/// call records in subdirectories.
const LOGS: &str = "/var/log";

/// Syncs periodically, until this value is dropped.
pub(super) struct Syncer {
    failure: Arc<OnceLock<String>>,
    /// The end of the last period of each volume.
    synced_at: Arc<Mutex<Vec<Instant>>>,
}

impl Syncer {
    /// Takes the recorded points. In a run of an older version, a configured path may have a link
    /// that this version does not follow.
    pub(super) fn start(points: &[Point]) -> Result<Self, String> {
        let volumes = volumes(points);
        let failure = Arc::new(OnceLock::new());
        let synced_at = Arc::new(Mutex::new(vec![Instant::now(); volumes.len()]));
        // A sync waits for the quorum, and for a large copy. So each volume has a thread.
        for (index, volume) in volumes.into_iter().enumerate() {
            let synced_at = Arc::clone(&synced_at);
            let wanted = Arc::downgrade(&failure);
            let sync = move || {
                let mut schedule = Schedule::new(&volume);
                let root = volume.root;
                while wanted.strong_count() > 0 {
                    let is_due = schedule.is_sync_due();
                    if is_due
                        && let Err(error) = tree::sync_file_system(&root)
                        && error.raw_os_error() == Some(libc::EIO)
                        && let Some(failure) = wanted.upgrade()
                    {
                        failure.get_or_init(|| {
                            format!("{} has I/O errors; see dmesg", root.display())
                        });
                    }
                    lock(&synced_at)[index] = Instant::now();
                    // A slow sync must not be followed by the next one at once.
                    let pause = ticks::until_next(PERIOD);
                    std::thread::sleep(if is_due && pause < PERIOD * 9 / 10 {
                        PERIOD
                    } else {
                        pause
                    });
                }
            };
            step::spawn("sync", sync)?;
        }
        Ok(Self { failure, synced_at })
    }

    /// Whether a sync has been waiting for seconds.
    pub(super) fn waits(&self) -> bool {
        let times = lock(&self.synced_at);
        times.iter().any(|at| at.elapsed() > PERIOD + SLOW)
    }

    /// Describes the first I/O error.
    pub(super) fn failure(&self) -> Option<String> {
        self.failure.get().cloned()
    }
}

#[derive(Debug, PartialEq)]
struct Volume {
    root: PathBuf,
    device: PathBuf,
    logs: Vec<PathBuf>,
}

/// In `points`, a volume's directories follow its mount point.
fn volumes(points: &[Point]) -> Vec<Volume> {
    let volume = |points: &[Point]| {
        let directories = points[1..].iter().map(|point| point.path.clone());
        let logs = directories.filter(|path| path.parent() == Some(LOGS.as_ref()));
        Volume {
            root: points[0].path.clone(),
            device: points[0].device.clone(),
            logs: logs.collect(),
        }
    };
    let volumes = points.chunk_by(|a, b| a.device == b.device);
    volumes.map(volume).collect()
}

/// Decides which periods of one file system have a sync.
struct Schedule {
    /// Gets an event for each change, except for a write to a log. Without it, each period has a sync.
    changes: Option<Fanotify>,
    /// The file that counts the device's unanswered reads and writes.
    in_flight: PathBuf,
    skips_left: u32,
}

impl Schedule {
    fn new(Volume { root, device, logs }: &Volume) -> Self {
        let name = device.file_name().unwrap_or_default();
        Self {
            changes: (!logs.is_empty()).then(|| watch(root, logs).ok()).flatten(),
            in_flight: Path::new("/sys/class/block").join(name).join("inflight"),
            skips_left: 0,
        }
    }

    /// Begins a period. A change during the sync that follows counts for the next period.
    fn is_sync_due(&mut self) -> bool {
        // A request that hangs has no event yet, and only a sync shows the stall.
        let is_idle = |counts: String| counts.split_whitespace().eq(["0", "0"]);
        let is_due = self.changes.as_ref().is_none_or(take_events)
            || self.skips_left == 0
            || !bounded::text(&self.in_flight).is_ok_and(is_idle);
        self.skips_left = if is_due { LOG_PERIODS } else { self.skips_left } - 1;
        is_due
    }
}

/// Watches the whole file system, because a unit may have mounts of its own.
fn watch(root: &Path, logs: &[PathBuf]) -> io::Result<Fanotify> {
    // With file handles in place of descriptors, an event does not keep a mount busy.
    let flags = InitFlags::from_bits_retain(libc::FAN_REPORT_FID)
        | InitFlags::FAN_CLOEXEC
        | InitFlags::FAN_NONBLOCK;
    let group = Fanotify::init(flags, EventFFlags::O_RDONLY)?;
    let mark = |how: MarkFlags, events: MaskFlags, dir: &Path| -> io::Result<()> {
        let dir = Anchor::open(dir)?.reader()?;
        Ok(group.mark(MarkFlags::FAN_MARK_ADD | how, events, dir, None::<&Path>)?)
    };
    for dir in logs {
        let writes = MaskFlags::FAN_MODIFY | MaskFlags::FAN_EVENT_ON_CHILD;
        mark(MarkFlags::FAN_MARK_IGNORE_SURV, writes, dir)?;
    }
    let changes = MaskFlags::FAN_MODIFY
        | MaskFlags::FAN_ATTRIB
        | MaskFlags::FAN_CREATE
        | MaskFlags::FAN_DELETE
        | MaskFlags::FAN_MOVE
        | MaskFlags::FAN_ONDIR;
    mark(MarkFlags::FAN_MARK_FILESYSTEM, changes, root)?;
    Ok(group)
}

/// Discards the queued events. Returns `false` only if it is certain that there were none.
fn take_events(group: &Fanotify) -> bool {
    /// Enough for the kernel's whole queue. A busy service must not keep the sync from starting.
    const READS_MAX: usize = 64;
    let mut events = [0; 16 << 10];
    let mut is_empty = || nix::unistd::read(group, &mut events) == Err(Errno::EAGAIN);
    (0..READS_MAX).position(|_| is_empty()) != Some(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_volume_is_synced_once_at_its_recorded_point() {
        let points = [
            ("/a", "nbd0"),
            ("/etc/x", "nbd0"),
            ("/var/log/x", "nbd0"),
            ("/var/log/y/records", "nbd0"),
            ("/var/log/z", "nbd1"),
        ];
        let points = points.map(|(path, device)| Point {
            path: path.into(),
            device: device.into(),
        });
        let expected = [
            ("/a", "nbd0", &["/var/log/x"][..]),
            ("/var/log/z", "nbd1", &[]),
        ];
        let expected = expected.map(|(root, device, logs)| Volume {
            root: root.into(),
            device: device.into(),
            logs: logs.iter().map(PathBuf::from).collect(),
        });
        assert_eq!(volumes(&points), expected);
    }

    #[test]
    fn each_period_has_a_sync_if_the_changes_cannot_be_watched() {
        let mut schedule = Schedule::new(&Volume {
            root: "/missing".into(),
            device: "/dev/missing".into(),
            logs: vec!["/missing/logs".into()],
        });
        assert!((0..2 * LOG_PERIODS).all(|_| schedule.is_sync_due()));
    }
}
