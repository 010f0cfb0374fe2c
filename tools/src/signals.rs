//! Termination signals, for commands that have to clean up before they exit.

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use signal_hook::consts::{SIGHUP, SIGINT, SIGPIPE, SIGTERM};
use signal_hook::flag::register;

/// Returns a flag that SIGTERM, SIGINT and SIGHUP set.
///
/// An ignored SIGHUP stays ignored, so a command started with `nohup` outlives its terminal.
pub(crate) fn termination_flag() -> io::Result<Arc<AtomicBool>> {
    let flag = Arc::new(AtomicBool::new(false));
    for signal in [SIGTERM, SIGINT] {
        register(signal, Arc::clone(&flag))?;
    }
    let status = std::fs::read_to_string("/proc/self/status")?;
    if !ignores(&status, SIGHUP) {
        register(SIGHUP, Arc::clone(&flag))?;
    }
    Ok(flag)
}

/// Makes a write to a closed pipe or socket return an error, and not end the process.
pub(crate) fn survive_broken_pipes() -> io::Result<()> {
    register(SIGPIPE, Arc::default()).map(drop)
}

/// Returns whether a process ignores `signal`, given the text of its `/proc/PID/status`.
fn ignores(status: &str, signal: i32) -> bool {
    let mask = status
        .lines()
        .find_map(|line| line.strip_prefix("SigIgn:"))
        .and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask >> (signal - 1) & 1 == 1)
}
