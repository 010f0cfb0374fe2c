//! Runs the programs that the config names, with a clean environment, no input and a time-out.

use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use repl_cluster::host::child::Waited;
use repl_cluster::host::program;
use repl_cluster::host::runner::{Capture, Kill, Runner};
use repl_cluster::host::threads::spawn_awaited;

/// Builds a command that inherits no environment.
pub(crate) fn command(program: &Path) -> Command {
    let mut command = Command::new(program);
    command
        .env_clear()
        .env("HOME", "/")
        .env("TERM", "linux")
        .env("PATH", program::PATH)
        .stdin(Stdio::null());
    command
}

/// Runs a program on a thread of its own, so that nothing else waits for it. Kills its process
/// group after `timeout`.
pub(crate) async fn run_to_end(
    thread: &str,
    mut command: Command,
    timeout: Duration,
) -> Result<ExitStatus, String> {
    let result = spawn_awaited(thread, move || run(&mut command, timeout));
    let result = result.map_err(|error| format!("cannot start a thread: {error}"))?;
    result.await.map_err(|_| "its thread ended unexpectedly")?
}

fn run(command: &mut Command, timeout: Duration) -> Result<ExitStatus, String> {
    let path = Path::new(command.get_program()).to_owned();
    let runner = Runner {
        kill: Kill::Group,
        // Programs that hang on a disk must not pile up.
        awaits_killed: true,
        capture: Capture::Not,
        ..Runner::within(timeout)
    };
    match runner.run(command) {
        Err(error) => Err(program::start_error(&path, &error)),
        Ok((Waited::Exited, ended)) => match ended.status.code() {
            // env and shells exit with these codes for a missing interpreter or CRLF lines.
            Some(2 | 126 | 127) => program::check(&path).map(|()| ended.status),
            _ => Ok(ended.status),
        },
        Ok(_) => Err(format!(
            "it did not exit within {} s, and was killed",
            timeout.as_secs()
        )),
    }
}
