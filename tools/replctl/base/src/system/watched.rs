//! Runs a program that may copy for hours: shows its progress, and ends it if it stalls.

use std::cell::Cell;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use repl_cluster::host::runner::{Kill, Runner};

use crate::Failure;
use crate::ui::bar;

const TICK: Duration = Duration::from_millis(200);
/// How long the program may take to release its locks after SIGINT.
const GRACE: Duration = Duration::from_secs(10);
/// Less I/O than this is no progress. A program that retries still reads and writes a little.
const PROGRESS_BYTES: u64 = 1 << 20;
/// restic lists ten million files in less.
const OUTPUT_MIB_MAX: u64 = 4096;
/// A message repeats this many of the program's last error lines.
const ERROR_LINES_MAX: usize = 4;

/// Fails once the caller no longer wants the result.
pub type Stop<'a> = &'a dyn Fn() -> Result<(), Failure>;

/// A program that dies with this process.
pub struct Watched {
    name: &'static str,
    pub command: Command,
    /// How long the program may run without progress.
    patience: Duration,
    /// The amount that the program is expected to write. With it, a terminal shows a bar.
    pub total_bytes: Option<u64>,
    /// All error output of the last run.
    pub errors: String,
    /// The exit code of the last run, if the program ended by itself.
    pub code: Option<i32>,
}

impl Watched {
    pub fn new(name: &'static str, patience: Duration) -> Self {
        let mut command = Command::new("setpriv");
        command
            .args(["--pdeathsig", "KILL", name])
            .stdin(Stdio::null());
        Self {
            name,
            command,
            patience,
            total_bytes: None,
            errors: String::new(),
            code: None,
        }
    }

    /// Returns the program's output. A failure has its last error lines.
    pub fn run(&mut self, stop: Stop<'_>) -> Result<String, Failure> {
        Ok(String::from_utf8_lossy(&self.run_for_bytes(stop)?).into_owned())
    }

    /// Like [`Self::run`], for output that is not text.
    pub fn run_for_bytes(&mut self, stop: Stop<'_>) -> Result<Vec<u8>, Failure> {
        let name = self.name;
        self.code = None;
        stop()?;
        let (bar, patience) = (self.total_bytes.map(|b| bar::bytes(b, name)), self.patience);
        let (looked_at, moved) = (Cell::new(Instant::now()), Cell::new((Instant::now(), 0)));
        let is_stalled = Cell::new(false);
        let is_over = |program: &Child| {
            if looked_at.get().elapsed() < TICK {
                return false;
            }
            looked_at.set(Instant::now());
            let (moved_at, moved_bytes) = moved.get();
            let process = procfs::process::Process::new(program.id().cast_signed());
            match process.and_then(|process| process.io()) {
                Ok(io) if io.rchar + io.wchar >= moved_bytes + PROGRESS_BYTES => {
                    moved.set((Instant::now(), io.rchar + io.wchar));
                    bar.iter().for_each(|bar| bar.set_position(io.wchar));
                }
                _ => is_stalled.set(moved_at.elapsed() > patience),
            }
            is_stalled.get() || stop().is_err()
        };
        let runner = Runner {
            cancel: &is_over,
            kill: Kill::AfterInterrupt(GRACE),
            awaits_killed: true,
            refused_above_mib: OUTPUT_MIB_MAX,
            ..Runner::within(Duration::MAX)
        };
        let ran = runner.run(&mut self.command);
        bar.inspect(|bar| bar.finish_and_clear());
        let (_, ended) = ran.map_err(|why| failed!("cannot run {name}: {why}"))?;
        stop()?;
        self.errors = String::from_utf8_lossy(&ended.stderr).into_owned();
        self.code = ended.status.code().filter(|_| !is_stalled.get());
        let how = match ended.status.success() {
            _ if is_stalled.get() => format!("no progress for {} s", patience.as_secs()),
            true => return Ok(ended.stdout),
            false => ended.status.to_string(),
        };
        let cause = cause(&self.errors);
        Err(failed!("{name} failed ({how}){cause}"))
    }
}

/// Returns the last sentences of `errors`. The lines of a Go stack trace have no spaces.
fn cause(errors: &str) -> String {
    let lines = Vec::from_iter(
        errors
            .lines()
            .map(str::trim)
            .filter(|line| line.contains(' ')),
    );
    let last = &lines[lines.len().saturating_sub(ERROR_LINES_MAX)..];
    last.iter()
        .map(|line| format!(": {}", line.trim_end_matches('.')))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_or_stalled_program_is_reported_with_its_words() {
        let run = |line, seconds| {
            let mut shell = Watched::new("sh", Duration::from_secs(seconds));
            shell.command.args(["-c", line]);
            shell
                .run(&|| Ok(()))
                .unwrap_or_else(|failure| failure.line())
        };
        assert_eq!(run("echo a; echo b >&2", 600), "a\n");
        assert_eq!(
            run("echo no key >&2; exit 3", 600),
            "sh failed (exit status: 3): no key"
        );
        assert_eq!(run("exec sleep 600", 0), "sh failed (no progress for 0 s)");
    }
}
