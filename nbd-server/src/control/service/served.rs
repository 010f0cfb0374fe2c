//! Records when the declared service last worked on this host.

use std::cell::Cell;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::UNIX_EPOCH;

use crate::config::Node;
use crate::control::common::Context;
use crate::control::runtime;
use crate::host::durable;

/// The most by which the recorded time lags behind.
const STEP_SECONDS: u64 = 60;
/// The same for the file, which counts after a restart. Each durable write costs the disk about 75 KiB.
const FILE_STEP_SECONDS: u64 = 600;

#[derive(Debug)]
pub(super) struct Served {
    file: PathBuf,
    /// The Unix time, or 0 if there is none.
    at_seconds: Cell<u64>,
    /// The time that this process has last written to the file, or 0.
    saved_seconds: Cell<u64>,
}

impl Served {
    pub(super) fn load(node: &Node) -> Self {
        let file = node.data_dir.join("last-served");
        let text = std::fs::read_to_string(&file).unwrap_or_default();
        let at_seconds = Cell::new(text.trim().parse().unwrap_or(0));
        Self {
            file,
            at_seconds,
            saved_seconds: Cell::new(0),
        }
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
        }
        if self.saved_seconds.get().abs_diff(now) >= FILE_STEP_SECONDS {
            self.saved_seconds.set(now);
            let (cx, file) = (Rc::clone(cx), self.file.clone());
            let write = move || durable::write_under_lock(&file, format!("{now}\n").as_bytes());
            // Other checks report a broken disk, and no decision depends on this file.
            runtime::spawn(async move { drop(cx.worker.run(write).await) });
        }
    }
}
