//! The summary of the checksums, which spares the next start to read them all: left at a stop, and renewed now and then for a start after a
//! crash. A thread of its own writes it, since a file system may take as long as it likes.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::thread::{self, JoinHandle};

use replicator::types::Time;

use super::engine::Core;

/// The first one while the node runs: its start may have read all checksums.
const FIRST_NANOS: u64 = 300_000_000_000;

/// The others.
const RENEWED_NANOS: u64 = 3_600_000_000_000;

/// Each is made bit by bit, since requests wait meanwhile: so many pages of checksums (112 GiB of a volume), and a pause.
const PAGES_AT_ONCE: usize = 1 << 15;
const PAUSE_NANOS: u64 = 1_000_000_000;

/// The file of the summary.
#[derive(Debug)]
pub struct SummaryFile {
    path: PathBuf,
    due: Time,
    writing: Option<JoinHandle<io::Result<()>>>,
}

impl SummaryFile {
    /// It is there, or not.
    pub fn new(path: PathBuf, now: Time) -> Self {
        Self {
            path,
            due: now.after(FIRST_NANOS),
            writing: None,
        }
    }

    /// Does what is due.
    pub fn renew(&mut self, now: Time, core: &mut impl Core) {
        if let Some(ended) = self.writing.take_if(|thread| thread.is_finished()) {
            core.summary_kept(self.ended(ended));
        }
        if now < self.due || self.writing.is_some() {
            return;
        }
        self.due = now.after(PAUSE_NANOS);
        if let Some(summary) = core.summarize(PAGES_AT_ONCE) {
            self.due = now.after(RENEWED_NANOS);
            let path = self.path.clone();
            let thread = thread::Builder::new().name("summary".to_owned());
            match thread.spawn(move || write(&path, &summary)) {
                Ok(thread) => self.writing = Some(thread),
                Err(_) => core.summary_kept(false),
            }
        }
    }

    /// Leaves the last one.
    pub fn leave(&mut self, core: &impl Core) {
        // It would take the place of the last one.
        if let Some(thread) = self.writing.take() {
            self.ended(thread);
        }
        if let Some(Err(error)) = core.summary().map(|summary| write(&self.path, &summary)) {
            self.tell(&error);
        }
    }

    fn ended(&self, thread: JoinHandle<io::Result<()>>) -> bool {
        let written = thread
            .join()
            .unwrap_or_else(|_| Err(io::Error::other("a panic")));
        written.inspect_err(|error| self.tell(error)).is_ok()
    }

    fn tell(&self, error: &io::Error) {
        tracing::info!(
            "{}: cannot write the checksum summary: {error}; the next start will be slower",
            self.path.display()
        );
    }
}

/// All of it, or what was there before. What a crash leaves half done is written over the next time.
fn write(path: &Path, summary: &[u8]) -> io::Result<()> {
    let new = path.with_extension("new");
    let mut file = File::create(&new)?;
    file.write_all(summary)?;
    file.sync_all()?;
    fs::rename(&new, path)?;
    File::open(path.parent().unwrap_or(Path::new("/")))?.sync_all()
}
