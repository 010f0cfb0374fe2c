//! `cargo demo`: builds `repld` and `replctl` as the tests do, and executes `replctl demo`.
//!
//! This program has no dependencies, so that it can say at once what is happening.

#![allow(
    clippy::disallowed_macros,
    reason = "it prints no text of other accounts"
)]

mod cargo;

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

/// The tests set this variable to a directory with programs that are built already.
const PROGRAMS_DIR: &str = "REPLICATOR_PROGRAMS";

fn main() -> ExitCode {
    let dir = std::env::var_os(PROGRAMS_DIR).map_or_else(build, |dir| Ok(dir.into()));
    let error = dir.map(|dir| run(&dir.join("replctl")));
    eprintln!("demo: {}", error.unwrap_or_else(|error| error));
    ExitCode::FAILURE
}

/// Builds the programs, and returns their directory.
fn build() -> Result<PathBuf, String> {
    let own = std::env::current_exe().map_err(|error| format!("cannot find itself: {error}"))?;
    // This program is in the directory of a profile, which may be another one than `ci`.
    let target = own.ancestors().nth(2).ok_or("run it with cargo demo")?;
    let dir = target.join("ci");
    if !dir.join("replctl").exists() {
        eprintln!(
            "demo: building repld and replctl, which takes some minutes. The tests reuse this build.\n\
             demo: this build is hardly optimized. For real use, run cargo build --release."
        );
    }
    let status = cargo::command()
        .args(["build", "--locked", "--profile", "ci"])
        .args(["-p", "nbd-server", "-p", "tools"])
        // The tests need this feature, and would build everything again without it.
        .args(["--features", "nbd-server/record"])
        .args(["--bin", "repld", "--bin", "replctl", "--target-dir"])
        .arg(target)
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .status()
        .map_err(|error| format!("cannot run cargo: {error}"))?;
    if !status.success() {
        return Err("the build failed; cargo's messages are above".into());
    }
    Ok(dir)
}

/// Returns only if `replctl` cannot be executed.
fn run(replctl: &Path) -> String {
    let arguments = std::env::args_os().skip(1);
    let error = Command::new(replctl).arg("demo").args(arguments).exec();
    format!("cannot run {}: {error}", replctl.display())
}
