//! Runs a command to completion with a timeout, and collects its output.

use std::io;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use repl_cluster::host::runner::Runner;

/// The result of a command that has exited.
#[derive(Clone, Debug)]
pub struct Finished {
    /// The exit code, or -1 if a signal ended the command, as it does on a timeout.
    pub code: i32,
    /// The command's standard output.
    pub stdout: String,
    /// The command's standard error.
    pub stderr: String,
    /// The command's run time.
    pub took: Duration,
}

impl Finished {
    /// Returns the error message on one line: standard error, or standard output if that is empty.
    #[must_use]
    pub fn message(&self) -> String {
        let text = if self.stderr.trim().is_empty() {
            &self.stdout
        } else {
            &self.stderr
        };
        let line = text.trim().replace('\n', "; ");
        if self.code < 0 {
            format!("killed after {:?}; {line}", self.took)
        } else {
            line
        }
    }
}

/// Runs a command to completion. Kills it after `bound`, or when `interrupted` is set.
pub fn finish(
    command: &mut Command,
    bound: Duration,
    interrupted: &AtomicBool,
) -> io::Result<Finished> {
    let start = Instant::now();
    let runner = Runner {
        cancel: &|_| interrupted.load(Ordering::Relaxed),
        awaits_killed: true,
        ..Runner::within(bound)
    };
    let (_, ended) = runner.run(command.stdin(Stdio::null()))?;
    Ok(Finished {
        code: ended.status.code().unwrap_or(-1),
        stdout: String::from_utf8_lossy(&ended.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&ended.stderr).into_owned(),
        took: start.elapsed(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sh(script: &str, bound: Duration) -> Finished {
        let never = AtomicBool::new(false);
        finish(Command::new("sh").args(["-c", script]), bound, &never).expect("sh runs")
    }

    #[test]
    fn code_and_output_are_collected() {
        let finished = sh("echo out; echo err >&2; exit 10", Duration::from_secs(20));
        assert_eq!((finished.code, finished.stdout.as_str()), (10, "out\n"));
        assert_eq!(finished.message(), "err");
    }

    #[test]
    fn more_than_a_pipe_holds_is_no_deadlock() {
        let finished = sh(
            "head -c 300000 /dev/zero | tr '\\0' x",
            Duration::from_secs(20),
        );
        assert_eq!((finished.code, finished.stdout.len()), (0, 300_000));
    }

    #[test]
    fn the_bound_ends_it() {
        let finished = sh("exec sleep 60", Duration::from_millis(50));
        assert_eq!(finished.code, -1);
        assert!(finished.message().starts_with("killed after"));
    }
}
