//! Finds the directories of a PostgreSQL cluster.

use std::io::{self, ErrorKind};
use std::path::PathBuf;

use repl_base::system::systemd::{self, Property};

/// Returns the data directory, and the links to the log and to the tablespaces. `answer` returns the
/// output of a command.
pub(crate) fn directories(
    unit: &str,
    answer: impl Fn(&[&str]) -> Result<String, String>,
) -> Result<Vec<PathBuf>, String> {
    let instance = unit.trim_end_matches(".service").split_once('@');
    let mut found = match instance.and_then(|(_, instance)| instance.split_once('-')) {
        Some((release, name)) => {
            let shown = answer(&[
                "pg_conftool",
                "--short",
                release,
                name,
                "show",
                "data_directory",
            ])?;
            Vec::from_iter(shown.lines().map(PathBuf::from))
        }
        None if !systemd::is_present() => Vec::new(),
        None => {
            let shown = systemd::value(Property::Environment, unit).map_err(|why| why.line())?;
            let values = shown
                .split_whitespace()
                .filter_map(|word| word.strip_prefix("PGDATA="));
            values.map(PathBuf::from).collect()
        }
    };
    found.retain(|data| data.is_absolute());
    for data in found.clone() {
        found.push(data.join("pg_wal"));
        let dir = data.join("pg_tblspc");
        let links =
            || -> io::Result<Vec<_>> { dir.read_dir()?.map(|link| Ok(link?.path())).collect() };
        match links() {
            Ok(links) => found.extend(links),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(format!("cannot read {dir:?}: {error}")),
        }
    }
    Ok(found)
}
