//! The files in `/run/replicator` that belong to an instance of `repld@.service`. Their paths follow
//! from the name of the config file, so a path unit or another account need not read that file.

use std::path::{Path, PathBuf};

use crate::config::DEFAULT_FILE;

/// Returns the path of such a file, or `None` for a config that no unit reads.
pub fn unit_file(config: &Path, name: &str) -> Option<PathBuf> {
    let has_units = config.parent() == Path::new(DEFAULT_FILE).parent();
    let instance = config.file_stem().filter(|_| has_units)?.display();
    Some(format!("/run/replicator/{instance}.{name}").into())
}
