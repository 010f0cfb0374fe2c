//! Lists the configs that a host has.

use std::path::{Path, PathBuf};

/// The package installs this file, and nothing reads it.
const EXAMPLE: &str = "example.toml";

/// Returns the configs in the directory of `file`, in order.
#[must_use]
pub fn configs_beside(file: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(file.with_file_name("")).into_iter();
    let names = entries.flatten().flatten().map(|entry| entry.file_name());
    // Editors and Ansible begin the names of their temporary files with a dot.
    let is_config =
        |name: &str| name.ends_with(".toml") && !name.starts_with('.') && name != EXAMPLE;
    let configs = names.filter(|name| name.to_str().is_some_and(is_config));
    let mut files = Vec::from_iter(configs.map(|name| file.with_file_name(name)));
    files.sort();
    files
}
