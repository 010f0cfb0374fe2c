//! The second line of `--version`: the commit and the feature level.
//!
//! Only the programs contain the commit, so a new commit rebuilds no library.

use std::io::Write;
use std::sync::OnceLock;

use replicator::wire::hello::FEATURE_LEVEL;

static COMMIT: OnceLock<&str> = OnceLock::new();

/// Records the commit that this program was built from, if that is known.
pub fn set_commit(commit: Option<&'static str>) {
    if let Some(commit) = commit.filter(|commit| !commit.is_empty()) {
        COMMIT.get_or_init(|| commit);
    }
}

/// Adds the second line if clap has `shown` the version. It goes to stderr, because scripts take
/// the second or the last word of stdout.
pub fn complete_version(shown: &clap::Error) {
    if shown.kind() == clap::error::ErrorKind::DisplayVersion {
        let commit = COMMIT.get().unwrap_or(&"unknown");
        // The reader may have left after the first line.
        let _ = writeln!(
            std::io::stderr(),
            "commit {commit}, feature level {FEATURE_LEVEL}"
        );
    }
}

/// Prints the help or the version. A closed pipe is no failure.
pub fn print_help(help: &clap::Error) {
    let _ = help.print();
    complete_version(help);
}
