//! Runs other programs, and waits for their effects.

use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use nbd_server::shell::quoted;

use crate::Failure;

/// The pause between two looks at a state that is expected to change.
const PAUSE: Duration = Duration::from_millis(200);

/// Runs a command to its end. Fails only if it cannot be started.
pub(crate) fn ended(command: &mut Command) -> Result<Output, Failure> {
    command.stdin(Stdio::null()).output().map_err(|error| {
        let program = command.get_program().display();
        Failure::Failed(format!(
            "cannot run {program}: {error}; run this as root on a host that has it"
        ))
    })
}

/// Runs a command and returns its output. A failure has the program's own message.
pub(crate) fn output(command: &mut Command) -> Result<String, Failure> {
    let ended = ended(command)?;
    if !ended.status.success() {
        let words = [command.get_program()]
            .into_iter()
            .chain(command.get_args());
        let line = Vec::from_iter(words.map(|word| quoted(&word.to_string_lossy()))).join(" ");
        let why = String::from_utf8_lossy(&ended.stderr);
        let why = match why.trim().trim_end_matches('.') {
            "" => ended.status.to_string(),
            why => why.to_owned(),
        };
        return Err(Failure::Failed(format!("`{line}` failed: {why}")));
    }
    Ok(String::from_utf8_lossy(&ended.stdout).into_owned())
}

pub(crate) fn output_of(program: &str, args: &[&str]) -> Result<String, Failure> {
    output(Command::new(program).args(args))
}

/// Whether `systemctl QUESTION UNIT` succeeds, as for `is-enabled`. False without systemd.
pub(crate) fn unit_is(question: &str, unit: &str) -> bool {
    output_of("systemctl", &[question, "--quiet", unit]).is_ok()
}

/// Repeats `attempt` until it succeeds. After `limit`, returns its last failure.
pub(crate) fn within<T>(
    limit: Duration,
    mut attempt: impl FnMut() -> Result<T, Failure>,
) -> Result<T, Failure> {
    let began = Instant::now();
    loop {
        match attempt() {
            Err(_) if began.elapsed() < limit => std::thread::sleep(PAUSE),
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    #[test]
    fn a_failed_program_is_reported_with_its_message_or_else_its_status() {
        let why = |line| output_of("sh", &["-c", line]).unwrap_err().to_string();
        assert!(why("echo busy. >&2; exit 1").ends_with("` failed: busy"));
        assert!(why("echo noise; exit 3").ends_with("` failed: exit status: 3"));
        assert_eq!(output_of("sh", &["-c", "echo 512"]).unwrap(), "512\n");
    }

    #[test]
    fn an_attempt_is_repeated_only_within_its_limit() {
        for (seconds, expected) in [(0, None), (600, Some(7))] {
            let mut results = [Err(Failure::UnexpectedAnswer), Ok(7)].into_iter();
            assert_eq!(
                within(Duration::from_secs(seconds), || results.next().unwrap()).ok(),
                expected
            );
        }
    }
}
