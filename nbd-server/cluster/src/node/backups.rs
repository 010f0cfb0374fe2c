//! The files with the results of backups, and the lock that a running backup holds.
//!
//! `replctl backup` writes its result to a file, so the result survives a stopped `repld`. A run
//! first records itself as interrupted. That entry counts once the lock is free, which reveals a
//! kill or a power cut.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use crate::admin::backup::{Results, Storage};
use crate::config::Node;
use crate::host::bounded;
use crate::host::durable;

/// A file with [`Results`]. Each has one writer.
#[derive(Debug, Clone, Copy)]
pub enum ResultFile {
    /// The file of `replctl backup`, with its last run on this host.
    Run,
    /// The file of `repld`, with the newest runs on any host.
    Cluster,
}

impl ResultFile {
    /// Both files.
    pub const ALL: [Self; 2] = [Self::Run, Self::Cluster];

    /// Returns the file's path.
    #[must_use]
    pub fn path(self, node: &Node) -> PathBuf {
        node.data_dir.join(match self {
            Self::Run => "backup-run.json",
            Self::Cluster => "backup.json",
        })
    }

    /// Reads the file. A missing or damaged one has no results, and the peers restore them.
    #[must_use]
    pub fn load(self, node: &Node) -> Results {
        serde_json::from_slice(&bounded::read(self.path(node)).unwrap_or_default())
            .unwrap_or_default()
    }

    /// Replaces the file durably.
    ///
    /// # Errors
    /// Returns any I/O error.
    pub fn save(self, node: &Node, results: &Results) -> io::Result<()> {
        save(node, &self.path(node), results)
    }
}

impl Storage {
    pub fn path(node: &Node) -> PathBuf {
        node.data_dir.join("backup-storage.json")
    }

    /// Reads the result that `replctl backup` has saved last.
    #[must_use]
    pub fn load(node: &Node) -> Option<Self> {
        let bytes = bounded::read(Self::path(node)).ok()?;
        serde_json::from_slice(&bytes).ok().map(Self::bounded)
    }

    /// Saves the result for `repld`, which never contacts the storage itself.
    ///
    /// # Errors
    /// Returns any I/O error.
    pub fn save(&self, node: &Node) -> io::Result<()> {
        save(node, &Self::path(node), self)
    }
}

fn save(node: &Node, path: &Path, value: &impl serde::Serialize) -> io::Result<()> {
    // A missing `data_dir` is a fault, which a new directory would hide.
    fs::metadata(&node.data_dir)?;
    durable::write(path, &serde_json::to_vec_pretty(value)?, 0o644, true)
}

/// Returns the file that a running backup locks exclusively. `repld` takes brief shared locks.
#[must_use]
pub fn lock_path(node: &Node) -> PathBuf {
    node.run_dir.join("backup.lock")
}

/// Returns the results of this host's ended runs, and whether a backup is running.
pub fn observe(node: &Node) -> (Results, bool) {
    let lock = File::open(lock_path(node));
    let attempt = lock.as_ref().map(File::try_lock_shared);
    let mut results = ResultFile::Run.load(node);
    let is_running = match attempt {
        Ok(attempt) => matches!(attempt, Err(TryLockError::WouldBlock)),
        // The first run since the boot may have begun during the read.
        Err(_) => lock_path(node).exists(),
    };
    if is_running {
        results.last = None;
    }
    (results, is_running)
}
