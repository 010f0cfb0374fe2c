//! Notices that the host's shutdown waits for the device.
//!
//! systemd stops the holder after the device's users, and a user whose I/O waits cannot be killed.
//! Each of them would sit out two of systemd's time-outs.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Sender;
use std::thread::sleep;
use std::time::{Duration, Instant};

use repl_base::system::systemd;
use repl_cluster::host::bounded;

use super::{Event, spawn};
use crate::attach::nbd_device::attribute;

/// How long I/O must have waited. A failover or a restart that is under way can end in this time,
/// and the file system is then unmounted cleanly.
pub(in crate::attach) const PATIENCE: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_secs(1);

/// Sends [`Event::BlocksShutdown`] once that is so. `is_connected` is the holder's current state.
pub(super) fn watch(
    device: PathBuf,
    is_connected: Arc<AtomicBool>,
    events: Sender<Event>,
) -> io::Result<()> {
    if !systemd::is_present() {
        return Ok(());
    }
    let mut stall = Stall::new(Instant::now());
    spawn("shutdown", move || {
        loop {
            sleep(PAUSE);
            let stat = bounded::text(attribute(&device, "stat")).unwrap_or_default();
            let waited = stall.length(is_connected.load(Ordering::Relaxed), &stat, Instant::now());
            if waited >= PATIENCE && systemd::is_shutting_down() {
                let _ = events.send(Event::BlocksShutdown);
            }
        }
    })
}

/// Measures how long a device has had no connection, or has completed none of its requests.
pub(in crate::attach) struct Stall {
    since: Instant,
    completed: u64,
}

impl Stall {
    pub(in crate::attach) fn new(now: Instant) -> Self {
        Self {
            since: now,
            completed: 0,
        }
    }

    /// `stat` is the text of that file in sysfs.
    pub(in crate::attach) fn length(
        &mut self,
        is_connected: bool,
        stat: &str,
        now: Instant,
    ) -> Duration {
        const IN_FLIGHT: usize = 8;
        const COMPLETED: [usize; 3] = [0, 4, 11];
        let field = |at| stat.split_whitespace().nth(at)?.parse::<u64>().ok();
        let completed = COMPLETED.into_iter().filter_map(field).sum();
        if is_connected && (completed != self.completed || field(IN_FLIGHT).unwrap_or(0) == 0) {
            self.since = now;
        }
        self.completed = completed;
        now - self.since
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_stalls_without_a_connection_or_without_progress() {
        let stat =
            |writes, in_flight| format!("7 0 0 0 {writes} 0 0 0 {in_flight} 0 0 0 0 0 0 0 0");
        let start = Instant::now();
        let mut stall = Stall::new(start);
        for (second, is_connected, stat, stalled) in [
            (10, true, stat(1, 0), 0),
            (20, true, stat(1, 0), 0),
            (30, true, stat(2, 5), 0),
            (40, true, stat(2, 5), 10),
            (50, false, stat(2, 0), 20),
            (60, true, stat(3, 5), 0),
        ] {
            let length = stall.length(is_connected, &stat, start + Duration::from_secs(second));
            assert_eq!(length.as_secs(), stalled, "after {second} s");
        }
    }

    #[test]
    fn only_completed_reads_writes_and_discards_are_progress() {
        let start = Instant::now();
        for changed in 0..17 {
            let mut fields = ["1"; 17];
            let mut stall = Stall::new(start);
            stall.length(true, &fields.join(" "), start);
            fields[changed] = "2";
            let length = stall.length(true, &fields.join(" "), start + PAUSE);
            assert_eq!(
                length.is_zero(),
                [0, 4, 11].contains(&changed),
                "field {changed}"
            );
        }
    }
}
