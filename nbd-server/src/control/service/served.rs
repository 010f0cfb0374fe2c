//! Records when the declared service last worked on this host.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::UNIX_EPOCH;

use crate::config::Node;
use crate::host::durable;

/// The most by which the recorded time lags behind.
const STEP_SECONDS: u64 = 60;

#[derive(Debug)]
pub(super) struct Served {
    file: PathBuf,
    /// The Unix time, or 0 if there is none.
    at_seconds: AtomicU64,
}

impl Served {
    pub(super) fn load(node: &Node) -> Self {
        let file = node.data_dir.join("last-served");
        let text = std::fs::read_to_string(&file).unwrap_or_default();
        let at_seconds = AtomicU64::new(text.trim().parse().unwrap_or(0));
        Self { file, at_seconds }
    }

    pub(super) fn at_seconds(&self) -> Option<u64> {
        Some(self.at_seconds.load(Ordering::Relaxed)).filter(|at| *at > 0)
    }

    /// Records that the service works now. This can block.
    pub(super) fn note(&self) {
        let now = UNIX_EPOCH.elapsed().map_or(0, |time| time.as_secs());
        if self
            .at_seconds()
            .is_none_or(|at| at.abs_diff(now) >= STEP_SECONDS)
        {
            self.at_seconds.store(now, Ordering::Relaxed);
            // Other checks report a broken disk, and no decision depends on this file.
            let _ = durable::write_under_lock(&self.file, format!("{now}\n").as_bytes());
        }
    }
}
