//! Runs a configured command with a timeout and an output limit, and kills its leftover processes.

use std::process::{Command, Stdio};
use std::time::Duration;

use repl_cluster::host::child::Waited;
use repl_cluster::host::runner::{Kill, Runner};

/// The maximum output that is kept, enough for about 100,000 phones.
pub(super) const OUTPUT_BYTES_MAX: u64 = 16 << 20;

/// The exit code and output of a command.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Said {
    pub(super) code: i32,
    pub(super) stdout: String,
    pub(super) stderr: String,
    /// Whether `stdout` holds the complete output, so that its rows can be counted.
    pub(super) is_complete: bool,
}

impl Said {
    /// Returns an error message: the last non-empty line of stderr, or failing that of stdout, or
    /// failing that the exit code.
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

/// Truncates `text` to `most` characters, and appends `...` if it was longer.
pub(super) fn shortened(text: &str, most: usize) -> String {
    match text.char_indices().nth(most) {
        None => text.to_owned(),
        Some((end, _)) => format!("{}...", &text[..end]),
    }
}

/// Builds a command that runs `line` in `/bin/sh`.
pub(super) fn shell(line: &str) -> Command {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", line]);
    command
}

/// Runs a command and waits up to `timeout` for it to exit. Then kills any processes that remain in
/// its process group.
///
/// # Errors
///
/// The command could not be started, timed out, or was killed by a signal.
pub(super) fn run(mut command: Command, timeout: Duration) -> Result<Said, String> {
    let program = command.get_program().to_string_lossy().into_owned();
    let runner = Runner {
        kill: Kill::GroupAlways,
        awaits_killed: true,
        // One more byte shows that the output was cut.
        output_bytes_max: OUTPUT_BYTES_MAX + 1,
        ..Runner::within(timeout)
    };
    let ran = runner.run(command.stdin(Stdio::null()));
    let (waited, output) = ran.map_err(|error| format!("cannot run {program}: {error}"))?;
    if waited != Waited::Exited {
        return Err(format!("timed out after {} s", timeout.as_secs()));
    }
    Ok(Said {
        code: output
            .status
            .code()
            .ok_or_else(|| output.status.to_string())?,
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        is_complete: output.stdout.len() as u64 <= OUTPUT_BYTES_MAX,
    })
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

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
        // A background process of the command is killed, and `run` does not wait for it.
        let left = run(shell("sleep 600 & echo $!"), second).unwrap();
        let pid = left.stdout.trim();
        assert!(!pid.is_empty());
        let is_gone = || {
            let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"));
            stat.map_or(true, |stat| stat.contains(") Z "))
        };
        while !is_gone() {
            assert!(began.elapsed() < second);
            std::thread::sleep(Duration::from_millis(10));
        }
        let much = run(shell("head -c 20000000 /dev/zero"), second).unwrap();
        assert_eq!((much.code, much.is_complete), (0, false));
        assert_eq!(much.stdout.len() as u64, OUTPUT_BYTES_MAX + 1);
        assert!(began.elapsed() < second);
    }

    #[test]
    fn text_is_shortened_by_characters_and_only_if_it_is_too_long() {
        assert_eq!(shortened("äöü", 3), "äöü");
        assert_eq!(shortened("äöü", 2), "äö...");
    }

    #[test]
    fn a_complaint_is_the_last_line_of_stderr_then_of_stdout_then_the_code() {
        for (stdout, stderr, complaint) in [
            ("a\n", "b\nc\n \n", "c"),
            ("a\nb\n", "\n", "b"),
            ("", "", "exit code 4"),
        ] {
            let said = Said {
                code: 4,
                stdout: stdout.into(),
                stderr: stderr.into(),
                is_complete: true,
            };
            assert_eq!(said.complaint(), complaint);
        }
    }
}
