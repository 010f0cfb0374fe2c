//! Makes a skip visible, for a test that learns only while it runs that the machine lacks something.

use std::io::Write;

/// The variable with which `integration/test.sh` names the file that collects the skips.
const SKIPS_FILE: &str = "TEST_SKIPS_FILE";

/// Reports that the running test leaves out a check. A runner hides the output of a test that
/// passes, so the reason also goes to a file.
///
/// # Panics
/// If that file cannot be written.
pub fn report_skip(reason: &str) {
    let thread = std::thread::current();
    let line = format!("{} ({reason})\n", thread.name().unwrap_or("a test"));
    // The tools include this file, and may not use `eprint!`.
    let _ = write!(std::io::stderr(), "skipped: {line}");
    if let Some(path) = std::env::var_os(SKIPS_FILE) {
        let file = std::fs::File::options().append(true).open(path);
        let written = file.and_then(|mut file| file.write_all(line.as_bytes()));
        written.expect("the file of the skips is writable");
    }
}

/// Returns whether `tar` can open the packed files of a release, and reports a skip otherwise.
#[must_use]
pub fn has_xz() -> bool {
    let found = std::process::Command::new("xz").arg("--version").output();
    found.inspect_err(|_| report_skip("needs xz")).is_ok()
}
