//! The layout of the libraries of scripts.

use std::path::{Path, PathBuf};

use crate::files::class::has_extension;

const LIBRARY_DIRS: [&str; 3] = ["dist-packages", "site-packages", "node_modules"];

/// Returns the source of a compiled file. Python needs the source, but opens only its cache.
pub(super) fn source_of(cache: &Path) -> Option<PathBuf> {
    let dir = cache
        .parent()
        .filter(|_| has_extension(cache, &["pyc", "pyo"]))?;
    let name = format!("{}.py", cache.file_name()?.to_str()?.split('.').next()?);
    Some(match dir.ends_with("__pycache__") {
        true => dir.with_file_name(name),
        false => dir.join(name),
    })
}

/// Returns the top of the library to which a file belongs.
pub(super) fn library_of(file: &Path) -> Option<&Path> {
    let has_libraries = |dir: &Path| LIBRARY_DIRS.iter().any(|name| dir.ends_with(name));
    file.ancestors()
        .find(|top| top.parent().is_some_and(has_libraries))
}
