//! Records when the declared service last worked on this host.

use std::cell::Cell;
use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::UNIX_EPOCH;

use repl_cluster::config::Node;
use repl_cluster::host::bounded;

use crate::control::common::Context;
use crate::control::runtime;

/// The most by which the recorded time lags behind.
const STEP_SECONDS: u64 = 60;

#[derive(Debug)]
pub(super) struct Served {
    file: PathBuf,
    /// The Unix time, or 0 if there is none.
    at_seconds: Cell<u64>,
}

impl Served {
    pub(super) fn load(node: &Node) -> Self {
        let file = node.data_dir.join("last-served");
        let text = bounded::text(&file).unwrap_or_default();
        let at_seconds = Cell::new(text.trim().parse().unwrap_or(0));
        Self { file, at_seconds }
    }

    pub(super) fn at_seconds(&self) -> Option<u64> {
        Some(self.at_seconds.get()).filter(|at| *at > 0)
    }

    /// Records that the service works now.
    pub(super) fn note(&self, cx: &Rc<Context>) {
        let now = UNIX_EPOCH.elapsed().map_or(0, |time| time.as_secs());
        if self
            .at_seconds()
            .is_none_or(|at| at.abs_diff(now) >= STEP_SECONDS)
        {
            self.at_seconds.set(now);
            let (cx, file) = (Rc::clone(cx), self.file.clone());
            let write = move || overwrite(&file, format!("{now}\n").as_bytes());
            // Other checks report a broken disk, and no decision depends on this file.
            runtime::spawn(async move { drop(cx.worker.run(write).await) });
        }
    }
}

/// Writes in place. The few bytes share a sector, and a new file each minute would cost the disk
/// 100 MB a day.
fn overwrite(file: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut options = OpenOptions::new();
    let options = options.write(true).create(true).truncate(false).mode(0o600);
    let mut file = options.open(file)?;
    file.write_all(bytes)?;
    if file.metadata()?.len() > bytes.len() as u64 {
        file.set_len(bytes.len() as u64)?;
    }
    file.sync_data()
}
