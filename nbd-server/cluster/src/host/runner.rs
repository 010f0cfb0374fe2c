//! Runs a program to its end within a time limit, and collects its output.
//!
//! The output goes to files in memory. Unlike a pipe, such a file needs no reader, and a daemon that
//! the program leaves behind cannot delay the result.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitStatus, Output};
use std::time::Duration;

use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::bounded;
use super::child::{self, Waited};

/// How a program is ended if it is late or cancelled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kill {
    /// SIGKILL for the program, and for none of the processes that it has started.
    Process,
    /// SIGKILL for a process group, which the program gets at its start.
    Group,
    /// Like [`Self::Group`], and also for the rest of the group after the program's own exit.
    GroupAlways,
    /// SIGINT for the program, and SIGKILL after this time.
    AfterInterrupt(Duration),
}

/// Where a program's output goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Capture {
    /// To `stdout` and `stderr` of the result.
    Apart,
    /// Both streams to `stdout` of the result.
    Merged,
    /// To the streams that the command has.
    Not,
}

/// The terms on which a program runs. The caller sets the command's input.
#[derive(Clone, Copy)]
pub struct Runner<'a> {
    /// The longest time for which the program runs.
    pub limit: Duration,
    /// Whether the result is no longer needed. Is asked at least every 10 ms.
    pub cancel: &'a dyn Fn(&Child) -> bool,
    /// How the program is ended.
    pub kill: Kill,
    /// Whether the caller waits for a killed program. One that is blocked on a device ends only when
    /// that device is detached.
    pub awaits_killed: bool,
    /// Where the output goes.
    pub capture: Capture,
    /// The most that is kept of each stream.
    pub output_bytes_max: u64,
    /// A program that has more in a stream is ended, and its run fails.
    pub refused_above_mib: u64,
    /// Starts the program.
    pub spawn: fn(&mut Command) -> io::Result<Child>,
}

impl Runner<'_> {
    /// Keeps all output up to the usual limit, and kills only the program itself, without waiting for it.
    #[must_use]
    pub fn within(limit: Duration) -> Self {
        Self {
            limit,
            cancel: &|_| false,
            kill: Kill::Process,
            awaits_killed: false,
            capture: Capture::Apart,
            output_bytes_max: u64::MAX,
            refused_above_mib: bounded::MIB_MAX,
            spawn: Command::spawn,
        }
    }

    /// Returns the result of a program that has ended by itself.
    ///
    /// # Errors
    /// Fails if the program cannot be started, is cancelled, or is late. The last error has the kind
    /// [`io::ErrorKind::TimedOut`].
    pub fn finish(&self, command: &mut Command) -> io::Result<Output> {
        match self.run(command)? {
            (Waited::Exited, output) => Ok(output),
            (Waited::Done, _) => Err(io::Error::other("cancelled")),
            (Waited::TimedOut, _) => {
                let text = format!("no result in {} s", self.limit.as_secs());
                Err(io::Error::new(io::ErrorKind::TimedOut, text))
            }
        }
    }

    /// Like [`Self::finish`], but also returns the output of a program that was killed.
    ///
    /// # Errors
    /// Fails if the program cannot be started, or prints too much.
    pub fn run(&self, command: &mut Command) -> io::Result<(Waited, Output)> {
        let logs = match self.capture {
            Capture::Apart => vec![file_with(b"")?, file_with(b"")?],
            Capture::Merged => vec![file_with(b"")?],
            Capture::Not => Vec::new(),
        };
        if let Some((first, last)) = logs.first().zip(logs.last()) {
            command.stdout(first.try_clone()?).stderr(last.try_clone()?);
        }
        if matches!(self.kill, Kill::Group | Kill::GroupAlways) {
            command.process_group(0);
        }
        let mut program = (self.spawn)(command)?;
        let waited = child::wait(&program, self.limit, || {
            // A program that prints without end must not fill the memory.
            let is_refused = |log| self.trim(log).is_err();
            logs.iter().any(is_refused) || (self.cancel)(&program)
        });
        let (waited, status) = match child::has_ended(&program) {
            true => {
                // The group's id can be reused once the program is reaped.
                if self.kill == Kill::GroupAlways {
                    child::signal_group(&program, Signal::SIGKILL);
                }
                (Waited::Exited, program.wait()?)
            }
            false => (waited, self.end(program)?),
        };
        let contents = |log: Option<&File>| log.map_or(Ok(Vec::new()), |log| self.contents(log));
        let output = Output {
            status,
            stdout: contents(logs.first())?,
            stderr: contents(logs.get(1))?,
        };
        Ok((waited, output))
    }

    fn end(&self, mut program: Child) -> io::Result<ExitStatus> {
        match self.kill {
            Kill::Process => program.kill()?,
            Kill::Group | Kill::GroupAlways => child::signal_group(&program, Signal::SIGKILL),
            Kill::AfterInterrupt(grace) => {
                kill(Pid::from_raw(program.id().cast_signed()), Signal::SIGINT)?;
                if !child::exits_within(&program, grace) {
                    program.kill()?;
                }
            }
        }
        if self.awaits_killed {
            return program.wait();
        }
        std::thread::Builder::new().spawn(move || program.wait())?;
        Ok(ExitStatus::from_raw(Signal::SIGKILL as i32))
    }

    /// Drops the output beyond the limit, and returns the length of the rest.
    fn trim(&self, log: &File) -> io::Result<u64> {
        let bytes = log.metadata()?.len();
        if bytes > self.output_bytes_max {
            log.set_len(self.output_bytes_max)?;
        }
        let (kept, mib) = (bytes.min(self.output_bytes_max), self.refused_above_mib);
        match kept > mib << 20 {
            true => Err(io::Error::other(format!("it prints over {mib} MiB"))),
            false => Ok(kept),
        }
    }

    fn contents(&self, log: &File) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; usize::try_from(self.trim(log)?).map_err(io::Error::other)?];
        log.read_exact_at(&mut bytes, 0)?;
        Ok(bytes)
    }
}

/// Returns a file in memory, for a program's input or output.
///
/// # Errors
/// Fails in a shortage of memory or descriptors.
pub fn file_with(bytes: &[u8]) -> io::Result<File> {
    let file = File::from(memfd_create(c"output", MFdFlags::MFD_CLOEXEC)?);
    file.write_all_at(bytes, 0)?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn a_program_that_prints_without_end_is_refused() {
        let ran = Runner::within(Duration::MAX).finish(&mut Command::new("yes"));
        assert_eq!(ran.unwrap_err().to_string(), "it prints over 64 MiB");
    }

    const LONG: Duration = Duration::from_secs(600);

    fn shell(line: &str) -> Command {
        let mut shell = Command::new("sh");
        shell.args(["-c", line]);
        shell
    }

    #[test]
    fn the_output_is_kept_apart_or_merged_and_up_to_its_limit() {
        for (capture, output_bytes_max, stdout, stderr) in [
            (Capture::Apart, u64::MAX, "out\n", "err\n"),
            (Capture::Merged, u64::MAX, "out\nerr\n", ""),
            (Capture::Apart, 2, "ou", "er"),
        ] {
            let runner = Runner {
                capture,
                output_bytes_max,
                ..Runner::within(LONG)
            };
            let output = runner.finish(&mut shell("echo out; echo err >&2; exit 3"));
            let output = output.unwrap();
            assert_eq!(output.status.code(), Some(3));
            assert_eq!(output.stdout, stdout.as_bytes());
            assert_eq!(output.stderr, stderr.as_bytes());
        }
    }

    #[test]
    fn a_group_is_killed_with_its_program() {
        let ((mut reader, writer), dir) = (io::pipe().unwrap(), tempfile::tempdir().unwrap());
        let runner = Runner {
            cancel: &|_| dir.path().join("started").exists(),
            kill: Kill::Group,
            capture: Capture::Not,
            ..Runner::within(LONG)
        };
        let mut command = shell("sleep 600 & touch started; wait");
        let error = runner.finish(command.stdout(writer).current_dir(&dir));
        assert_eq!(error.unwrap_err().to_string(), "cancelled");
        drop(command);
        // The pipe ends with the last process that has it.
        reader.read_to_end(&mut Vec::new()).unwrap();
    }

    #[test]
    fn an_interrupted_program_has_time_to_clean_up() {
        let dir = tempfile::tempdir().unwrap();
        let runner = Runner {
            cancel: &|_| dir.path().join("started").exists(),
            kill: Kill::AfterInterrupt(LONG),
            awaits_killed: true,
            ..Runner::within(LONG)
        };
        // A shell cannot trap a signal that it has inherited as ignored.
        let mut command = Command::new("env");
        let line = "trap 'echo clean; exit 7' INT; touch started; while :; do sleep 0.1; done";
        command.args(["--default-signal=INT", "sh", "-c", line]);
        let (waited, output) = runner.run(command.current_dir(&dir)).unwrap();
        assert_eq!((waited, output.status.code()), (Waited::Done, Some(7)));
        assert_eq!(output.stdout, b"clean\n");
    }
}
