//! The files by which `repld` starts a unit for work that its sandbox forbids.

use std::path::{Path, PathBuf};

use repl_cluster::config::DEFAULT_FILE;

/// Returns the file for which a path unit waits, or `None` for a config that no unit reads.
pub(crate) fn flag_file(config: &Path, name: &str) -> Option<PathBuf> {
    let has_units = config.parent() == Path::new(DEFAULT_FILE).parent();
    let instance = config.file_stem().filter(|_| has_units)?.display();
    Some(format!("/run/replicator/{instance}.{name}").into())
}
