//! Saves the checksum summary, which lets the next start skip reading all checksums.
//!
//! The summary is written at a clean stop, and whenever a start after a crash would become slow. A
//! running node writes it on another thread, because a file system can block for any length of time.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::thread::{self, JoinHandle};

use replicator::recover::Summary;
use replicator::store::sums::{PREVIOUS_SUMMARY_FILE, SUMMARY_FILE};
use replicator::types::Time;

use super::engine::Core;

/// The checksums that a start after a crash may have to read: a quarter of a second at 125 MB/s.
const START_BYTES_MAX: u64 = 32 << 20;

/// The checksum pages scanned in one step, which cover 112 GiB of a volume. Requests wait during a
/// step, so steps are separated by `PAUSE_NANOS`.
const PAGES_AT_ONCE: usize = 1 << 15;
const PAUSE_NANOS: u64 = 50_000_000;

/// The pause after a summary could not be written.
const RETRY_NANOS: u64 = 300_000_000_000;

/// A start without a summary is only slower.
const MIB_MAX: u64 = 1024;

/// Returns the summaries beside the checksum file, the newest first. Each is read on demand.
pub(super) fn saved(sums: &Path) -> impl Iterator<Item = Summary> {
    let written_at = |path: &Path| fs::metadata(path).and_then(|m| m.modified()).ok();
    let paths = [SUMMARY_FILE, PREVIOUS_SUMMARY_FILE].map(|name| sums.with_file_name(name));
    paths.into_iter().filter_map(move |path| {
        Some(Summary {
            bytes: crate::host::bounded::read_within(&path, MIB_MAX).ok()?,
            // The first release updates the checksums but not the summary.
            is_newest: written_at(&path) >= written_at(sums),
        })
    })
}

/// The summary file and the schedule for rewriting it.
#[derive(Debug)]
pub struct SummaryFile {
    path: PathBuf,
    due: Time,
    writing: Option<JoinHandle<io::Result<()>>>,
}

impl SummaryFile {
    /// Keeps the summary at `path`. The file need not exist.
    pub fn new(path: PathBuf, now: Time) -> Self {
        Self {
            path,
            due: now,
            writing: None,
        }
    }

    /// Performs the next step of a summary if one is due. Call this in every turn.
    pub fn renew(&mut self, now: Time, core: &mut Core) {
        if let Some(ended) = self.writing.take_if(|thread| thread.is_finished()) {
            let is_kept = self.ended(ended);
            core.summary_kept(is_kept);
            self.due = now.after(if is_kept { PAUSE_NANOS } else { RETRY_NANOS });
        }
        if now < self.due || self.writing.is_some() {
            return;
        }
        self.due = now.after(PAUSE_NANOS);
        if let Some(summary) = core.summarize(PAGES_AT_ONCE, START_BYTES_MAX) {
            let path = self.path.clone();
            let thread = thread::Builder::new().name("summary".to_owned());
            match thread.spawn(move || write(&path, &summary)) {
                Ok(thread) => self.writing = Some(thread),
                Err(_) => {
                    core.summary_kept(false);
                    self.due = now.after(RETRY_NANOS);
                }
            }
        }
    }

    /// Writes the final summary at a clean stop, and blocks until it is durable.
    pub fn leave(&mut self, core: &Core) {
        // Wait for a running write first, or it could replace the final summary.
        if let Some(thread) = self.writing.take() {
            self.ended(thread);
        }
        if let Some(Err(error)) = core
            .sums_summary()
            .map(|summary| write(&self.path, &summary))
        {
            self.log_failure(&error);
        }
    }

    fn ended(&self, thread: JoinHandle<io::Result<()>>) -> bool {
        let written = thread
            .join()
            .unwrap_or_else(|_| Err(io::Error::other("a panic")));
        written.inspect_err(|error| self.log_failure(error)).is_ok()
    }

    fn log_failure(&self, error: &io::Error) {
        tracing::info!(
            "{}: cannot write the checksum summary: {error}; the next start will be slower",
            self.path.display()
        );
    }
}

/// Replaces the file, and keeps its former contents as the previous summary. The temporary file has
/// a fixed name, so that the next write reuses one that a crash left behind.
fn write(path: &Path, summary: &[u8]) -> io::Result<()> {
    let new = path.with_extension("new");
    let mut file = File::create(&new)?;
    file.write_all(summary)?;
    file.sync_all()?;
    if path.try_exists()? {
        fs::rename(path, path.with_file_name(PREVIOUS_SUMMARY_FILE))?;
    }
    fs::rename(&new, path)?;
    File::open(path.parent().unwrap_or(Path::new("/")))?.sync_all()
}
