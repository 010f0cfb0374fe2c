//! Chooses the config of a command that has no `--config`.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use clap::ArgMatches;
use clap::parser::ValueSource;
use repl_cluster::config::configs_beside;
use repl_cluster::node::running;

use crate::system::host::host_name;

/// Whether the command line has `--config`.
pub fn is_named(matches: &ArgMatches) -> bool {
    matches.value_source("config") == Some(ValueSource::CommandLine)
}

/// Returns the host's only config if the file `default` is missing, and otherwise `default`.
pub fn or_default(default: &Path, node: Option<&str>) -> PathBuf {
    let is_missing = default
        .symlink_metadata()
        .is_err_and(|error| error.kind() == ErrorKind::NotFound);
    // A resource whose file was deleted under its daemon is still the one that is meant.
    let is_running = || {
        let name = node.map(str::to_owned).or_else(|| host_name().ok());
        name.is_some_and(|name| running::find(default, &name).is_some())
    };
    match is_missing.then(|| configs_beside(default)).as_deref() {
        Some([only]) if !is_running() => only.clone(),
        _ => default.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_config_replaces_a_missing_default_only_if_it_is_the_only_one() {
        for (names, chosen) in [
            ("example.toml", "pbx.toml"),
            (
                "example.toml office.toml office.secret office.toml.previous .tmp.toml",
                "office.toml",
            ),
            ("fax.toml office.toml", "pbx.toml"),
            ("office.toml pbx.toml", "pbx.toml"),
        ] {
            let dir = tempfile::tempdir().unwrap();
            for name in names.split(' ') {
                std::fs::write(dir.path().join(name), "").unwrap();
            }
            let found = or_default(&dir.path().join("pbx.toml"), Some("a"));
            assert_eq!(found, dir.path().join(chosen), "{names}");
        }
    }
}
