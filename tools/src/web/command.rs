//! Runs a command of the config within bounds: of time, of what it says, and of what it leaves behind.

use std::io::Read;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use crate::group::{has_ended, signal};

/// The most output that is kept, enough for about 100,000 phones.
pub(super) const OUTPUT_BYTES_MAX: u64 = 16 << 20;
/// How often it is looked whether it has ended.
const LOOK: Duration = Duration::from_millis(5);

/// What a command said, and its exit code.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Said {
    pub(super) code: i32,
    pub(super) stdout: String,
    pub(super) stderr: String,
    /// `stdout` holds all the output, so it can be counted.
    pub(super) is_complete: bool,
}

impl Said {
    /// The end of what it complained of, or its exit code.
    pub(super) fn complaint(&self) -> String {
        let last = |text: &'_ str| {
            let mut lines = text.lines().map(str::trim);
            lines.rfind(|line| !line.is_empty()).map(str::to_owned)
        };
        let last = last(&self.stderr).or_else(|| last(&self.stdout));
        last.map_or_else(
            || format!("exit code {}", self.code),
            |line| shortened(&line, 300),
        )
    }
}

/// A text of so many characters at most.
pub(super) fn shortened(text: &str, most: usize) -> String {
    match text.char_indices().nth(most) {
        None => text.to_owned(),
        Some((end, _)) => format!("{}...", &text[..end]),
    }
}

/// A line for the shell.
pub(super) fn shell(line: &str) -> Command {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", line]);
    command
}

/// Runs a command, and waits for it for so long. What it leaves running is killed.
///
/// # Errors
/// Why there is nothing to be had from it.
pub(super) fn run(mut command: Command, timeout: Duration) -> Result<Said, String> {
    let program = command.get_program().to_string_lossy().into_owned();
    command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let spawned = command.process_group(0).spawn();
    let mut child = spawned.map_err(|error| format!("cannot run {program}: {error}"))?;
    let (stdout, stderr) = (read(child.stdout.take()), read(child.stderr.take()));
    let deadline = Instant::now() + timeout;
    while !has_ended(&child) && Instant::now() < deadline {
        std::thread::sleep(LOOK);
    }
    let in_time = has_ended(&child);
    // Before its number can become another's.
    signal(&child, Signal::SIGKILL);
    let status = child.wait().map_err(|error| error.to_string())?;
    if !in_time {
        return Err(format!("timed out after {} s", timeout.as_secs()));
    }
    // Whoever left the group may still hold the pipes.
    let text = |pipe: Receiver<(Vec<u8>, bool)>| {
        let (bytes, is_complete) = pipe
            .recv_timeout(Duration::from_secs(1))
            .unwrap_or_default();
        (String::from_utf8_lossy(&bytes).into_owned(), is_complete)
    };
    let code = status.code().ok_or_else(|| status.to_string())?;
    let ((stdout, is_complete), (stderr, _)) = (text(stdout), text(stderr));
    Ok(Said {
        code,
        stdout,
        stderr,
        is_complete,
    })
}

/// Reads a pipe to its end. Sends the start of the output, and whether that is all of it.
fn read(pipe: Option<impl Read + Send + 'static>) -> Receiver<(Vec<u8>, bool)> {
    let (sender, receiver) = channel();
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        let is_complete = pipe.is_some_and(|mut pipe| {
            let kept = pipe.by_ref().take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes);
            // Closing the pipe early would kill the command and change its exit code.
            let dropped = std::io::copy(&mut pipe, &mut std::io::sink());
            kept.is_ok() && matches!(dropped, Ok(0))
        });
        let _ = sender.send((bytes, is_complete));
    });
    receiver
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_has_bounds() {
        let second = Duration::from_secs(30);
        let said = run(shell("echo out; echo why >&2; exit 3"), second).unwrap();
        assert_eq!(
            (said.code, said.stdout.as_str(), said.complaint().as_str()),
            (3, "out\n", "why")
        );
        let began = Instant::now();
        let late = run(shell("sleep 600"), Duration::from_millis(50));
        assert_eq!(late, Err("timed out after 0 s".to_owned()));
        // What it leaves running neither lives on nor is waited for.
        let left = run(shell("sleep 600 & echo $!"), second).unwrap();
        let pid = left.stdout.trim();
        assert!(!pid.is_empty());
        let is_gone = || {
            let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"));
            stat.map_or(true, |stat| stat.contains(") Z "))
        };
        while !is_gone() {
            assert!(began.elapsed() < second);
            std::thread::sleep(LOOK);
        }
        let much = run(shell("head -c 20000000 /dev/zero"), second).unwrap();
        assert_eq!((much.code, much.is_complete), (0, false));
        assert!(much.stdout.len() as u64 <= OUTPUT_BYTES_MAX);
        assert!(began.elapsed() < second);
    }
}
