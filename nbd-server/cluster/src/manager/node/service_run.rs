//! The file that exists while a `[service]` is set up on this host. `auto-failover` writes it before
//! it attaches a volume, and removes it after the stop. `repld` releases no lease meanwhile (L3).

use std::path::{Path, PathBuf};

/// Returns the path of the file.
#[must_use]
pub fn path(run_dir: &Path) -> PathBuf {
    run_dir.join("service-run.json")
}
