//! Runs one program of a start or stop. Any of them can hang on a device without a quorum.

use std::io;
use std::process::{Command, Stdio};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use data_path::reactor::priority;
use repl_cluster::host::runner::{Capture, Kill, Runner, file_with};

/// The most of a program's output that is read. An engine prints 10 KiB for each container.
const OUTPUT_BYTES_MAX: u64 = 8 << 20;
/// The most of that output that goes into a message.
const MESSAGE_CHARS_MAX: usize = 300;
const CANCEL_PERIOD: Duration = Duration::from_millis(20);

/// Tells a step that its result is no longer needed.
pub type Cancel<'a> = &'a dyn Fn() -> bool;

/// The result of a program.
pub struct Ended {
    /// The exit code. `None` if the program did not start, or was killed.
    pub code: Option<i32>,
    /// Its standard output and standard error, or why it has no exit code.
    pub output: String,
}

impl Ended {
    /// Returns the output after a success, and otherwise the cause in one line.
    pub fn result(self) -> Result<String, String> {
        if self.code == Some(0) {
            return Ok(self.output);
        }
        let line = crate::text::line(Vec::from_iter(self.output.split_whitespace()).join(" "));
        Err(match (line.trim_start_matches("replctl: "), self.code) {
            ("", Some(code)) => format!("exit code {code}"),
            ("", None) => "it was killed".to_owned(),
            (line, _) => line.chars().take(MESSAGE_CHARS_MAX).collect(),
        })
    }
}

/// Starts a thread for work that the caller must not wait for.
pub fn spawn<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<JoinHandle<T>, String> {
    let thread = std::thread::Builder::new().name(name.to_owned());
    thread
        .spawn(work)
        .map_err(|error| format!("cannot start a thread: {error}"))
}

/// Runs system calls that can hang, on a thread. Abandons it after `limit`, or once `cancel` holds.
pub fn call<T: Send + 'static>(
    limit: Duration,
    cancel: Cancel<'_>,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let ((sender, result), began) = (channel(), Instant::now());
    spawn("call", move || drop(sender.send(work()))).map_err(io::Error::other)?;
    loop {
        match result.recv_timeout(CANCEL_PERIOD) {
            Ok(result) => return result,
            Err(_) if began.elapsed() >= limit => return Err(io::ErrorKind::TimedOut.into()),
            Err(RecvTimeoutError::Timeout) if !cancel() => {}
            Err(_) => return Err(io::Error::other("cancelled")),
        }
    }
}

/// Runs the command. Kills its process group after `limit`, or once `cancel` holds.
pub fn run(command: &mut Command, limit: Duration, cancel: Cancel<'_>) -> Ended {
    attempt(command, limit, cancel).unwrap_or_else(|error| Ended {
        code: None,
        output: format!("{}: {error}", command.get_program().display()),
    })
}

/// Like [`run`], but fails if the program has not run to its end.
pub fn attempt(command: &mut Command, limit: Duration, cancel: Cancel<'_>) -> io::Result<Ended> {
    complete(
        command.stdin(Stdio::null()),
        limit,
        cancel,
        OUTPUT_BYTES_MAX,
    )
}

/// Like [`attempt`], for a program that reads `input`, and whose output can be large.
pub fn feed(
    command: &mut Command,
    input: &[u8],
    limit: Duration,
    output_bytes_max: u64,
) -> io::Result<Ended> {
    let command = command.stdin(file_with(input)?);
    complete(command, limit, &|| false, output_bytes_max)
}

/// Returns the terms of a step, for a program whose two streams stay apart.
pub(super) fn runner(limit: Duration) -> Runner<'static> {
    Runner {
        kill: Kill::Group,
        output_bytes_max: OUTPUT_BYTES_MAX,
        spawn: priority::spawn,
        ..Runner::within(limit)
    }
}

fn complete(
    command: &mut Command,
    limit: Duration,
    cancel: Cancel<'_>,
    output_bytes_max: u64,
) -> io::Result<Ended> {
    if cancel() {
        return Err(io::Error::other("cancelled"));
    }
    let runner = Runner {
        cancel: &|_| cancel(),
        capture: Capture::Merged,
        output_bytes_max,
        ..runner(limit)
    };
    let ended = runner.finish(command)?;
    Ok(Ended {
        code: ended.status.code(),
        output: String::from_utf8_lossy(&ended.stdout).into_owned(),
    })
}

/// Returns the error of a `replctl` that another program has run, such as ssh. That program's own
/// failures can have the same exit codes, and give `None`.
pub fn replctl_error(output: &str) -> Option<&str> {
    Some(output.split_once("replctl: ")?.1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::system::programs::UNLIMITED;

    #[test]
    fn a_failure_is_one_line_and_a_hung_program_is_given_up() {
        let shell =
            |line, limit| run(Command::new("sh").args(["-c", line]), limit, &|| false).result();
        assert_eq!(shell("echo a", UNLIMITED).unwrap(), "a\n");
        assert_eq!(
            shell("echo a; echo b >&2; exit 1", UNLIMITED).unwrap_err(),
            "a b"
        );
        assert_eq!(shell("exit 3", UNLIMITED).unwrap_err(), "exit code 3");
        assert_eq!(
            shell("sleep 600", Duration::ZERO).unwrap_err(),
            "sh: no result in 0 s"
        );
    }
}
