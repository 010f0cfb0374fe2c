//! Probes for the means that a machine can lack or forbid, as a container does. Each probe that fails
//! reports a skip.

use std::process::{Command, Stdio};

use nix::sys::ptrace;
use nix::unistd::Pid;

use crate::report_skip;

/// A command prefix that refuses io_uring to a program. The script explains its options.
pub const SANDBOX: [&str; 2] = [
    "/usr/bin/python3",
    concat!(env!("CARGO_MANIFEST_DIR"), "/real/sandbox.py"),
];

/// Returns whether [`SANDBOX`] works.
#[must_use]
pub fn has_sandbox() -> bool {
    let trial = Command::new(SANDBOX[0]).args([SANDBOX[1], "true"]).output();
    or_skip(
        trial.is_ok_and(|trial| trial.status.success()),
        "needs python3 and seccomp",
    )
}

/// Returns whether this process may trace its children.
///
/// # Panics
/// If `cat` cannot be run.
#[must_use]
pub fn has_ptrace() -> bool {
    let mut child = Command::new("cat")
        .stdin(Stdio::piped())
        .spawn()
        .expect("cat starts");
    let seized = ptrace::seize(
        Pid::from_raw(child.id().cast_signed()),
        ptrace::Options::empty(),
    );
    child.kill().and_then(|()| child.wait()).expect("cat ends");
    or_skip(seized.is_ok(), "needs ptrace")
}

fn or_skip(works: bool, reason: &str) -> bool {
    if !works {
        report_skip(reason);
    }
    works
}
