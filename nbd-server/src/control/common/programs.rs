//! Runs the programs that the config names, with a clean environment, no input and a time-out.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use nix::sys::signal::Signal;
use tokio::sync::oneshot;

use crate::host::{child, program};

/// Builds a command that inherits no environment and runs in its own process group.
pub(crate) fn command(program: &Path) -> Command {
    let mut command = Command::new(program);
    command
        .env_clear()
        .env("HOME", "/")
        .env("TERM", "linux")
        .env("PATH", program::PATH)
        .stdin(Stdio::null())
        .process_group(0);
    command
}

/// Runs a program on a thread of its own, so that nothing else waits for it.
pub(crate) async fn run_to_end(
    thread: &str,
    mut command: Command,
    timeout: Duration,
) -> Result<ExitStatus, String> {
    let (sender, receiver) = oneshot::channel();
    let work = move || {
        let path = Path::new(command.get_program()).to_owned();
        let ended = command
            .spawn()
            .map_err(|error| program::start_error(&path, &error))
            .and_then(|child| wait(child, timeout))
            .and_then(|status| match status.code() {
                // env and shells exit with these codes for a missing interpreter or CRLF lines.
                Some(2 | 126 | 127) => program::check(&path).map(|()| status),
                _ => Ok(status),
            });
        // The caller may have stopped waiting.
        let _ = sender.send(ended);
    };
    let thread = std::thread::Builder::new().name(thread.into());
    thread
        .spawn(work)
        .map_err(|error| format!("cannot start a thread: {error}"))?;
    receiver
        .await
        .unwrap_or_else(|_| Err("its thread ended unexpectedly".to_owned()))
}

fn wait(mut child: Child, timeout: Duration) -> Result<ExitStatus, String> {
    if child::exits_within(&child, timeout) {
        return child
            .wait()
            .map_err(|error| format!("cannot wait for it: {error}"));
    }
    child::signal_group(&child, Signal::SIGKILL);
    let _ = child.wait();
    Err(format!(
        "it did not exit within {} s, and was killed",
        timeout.as_secs()
    ))
}
