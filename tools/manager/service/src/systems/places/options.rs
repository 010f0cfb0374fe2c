//! Prints a server's options only after its settings have changed. Every audit needs them.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use repl_base::system::mutex::lock;
use repl_base::system::paths::paths_in;

/// The levels of directories that are searched, as in `/etc/mysql/conf.d`.
const DEPTH_MAX: u32 = 2;
/// How long an output is used. The settings can include a file from any other place.
const FULL_LOOK: Duration = Duration::from_secs(300);

/// A file with its inode, and the seconds and nanoseconds of its last change.
type Version = (PathBuf, u64, i64, i64);

struct Known {
    at: Instant,
    versions: Vec<Version>,
    output: String,
}

/// Returns the server's options, one on each line.
pub(super) fn printed_by(command: &'static [&str], reads: &[&str]) -> Result<String, String> {
    static KNOWN: Mutex<BTreeMap<&[&str], Known>> = Mutex::new(BTreeMap::new());
    let versions = Vec::from_iter(
        reads
            .iter()
            .flat_map(|path| versions(path.as_ref(), DEPTH_MAX)),
    );
    if let Some(known) = lock(&KNOWN).get(command)
        && known.versions == versions
        && known.at.elapsed() < FULL_LOOK
    {
        return Ok(known.output.clone());
    }
    let output = super::answer(command)?;
    let known = Known {
        at: Instant::now(),
        versions,
        output: output.clone(),
    };
    lock(&KNOWN).insert(command, known);
    Ok(output)
}

fn versions(path: &Path, depth: u32) -> Vec<Version> {
    let Ok(file) = path.metadata() else {
        return Vec::new();
    };
    let mut found = vec![(path.to_owned(), file.ino(), file.ctime(), file.ctime_nsec())];
    if file.is_dir() && depth > 0 {
        found.extend(paths_in(path).flat_map(|inner| versions(&inner, depth - 1)));
    }
    found
}
