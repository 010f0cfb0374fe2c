//! Runs other programs, and waits for their effects.

use std::cell::RefCell;
use std::fs::File;
use std::io;
use std::process::{Command, Output, Stdio};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use repl_cluster::config::{Config, Node};
use repl_cluster::host::packages::how_to_install;
use repl_cluster::host::runner::{Runner, file_with};
use repl_cluster::host::shell::quoted;
use repl_cluster::manager::host::units::find_program;

use crate::Failure;

/// The pause between two looks at a state that is expected to change.
pub(crate) const PAUSE: Duration = Duration::from_millis(200);

/// The limit for a question, which changes nothing.
pub const ANSWER: Duration = Duration::from_secs(120);
/// The limit for a change, and for a read of a device that may be waiting for its quorum.
pub const CHANGE: Duration = Duration::from_secs(20 * 60);
/// For work that grows with the data, and for a program that has limits of its own.
pub const UNLIMITED: Duration = Duration::MAX;

/// Runs a command without input, and collects its output. Kills only that process after `limit`.
pub fn finish(command: &mut Command, limit: Duration) -> io::Result<Output> {
    Runner::within(limit).finish(command.stdin(Stdio::null()))
}

/// Like [`finish`], with `input` on the command's stdin.
pub(crate) fn feed(command: &mut Command, input: &[u8], limit: Duration) -> io::Result<Output> {
    Runner::within(limit).finish(command.stdin(file_with(input)?))
}

fn failed(command: &Command, why: &str) -> Failure {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    let line = Vec::from_iter(words.map(|word| quoted(&word.to_string_lossy()))).join(" ");
    failed!("`{line}` failed: {why}")
}

/// Runs a command to its end. Fails only if it cannot be started, or is late.
pub fn ended(command: &mut Command, limit: Duration) -> Result<Output, Failure> {
    run_to_end(command.stdin(Stdio::null()), limit)
}

fn run_to_end(command: &mut Command, limit: Duration) -> Result<Output, Failure> {
    let ended = Runner::within(limit).finish(command);
    ended.map_err(|error| match error.kind() {
        io::ErrorKind::TimedOut => failed(command, &error.to_string()),
        _ => failed!(
            "cannot run {}: {error}; run this as root on a host that has it",
            command.get_program().display()
        ),
    })
}

/// Runs a command and returns its output. A failure has the program's own message.
pub fn output(command: &mut Command, limit: Duration) -> Result<String, Failure> {
    run_to_success(command.stdin(Stdio::null()), limit)
}

fn run_to_success(command: &mut Command, limit: Duration) -> Result<String, Failure> {
    let ended = run_to_end(command, limit)?;
    let why = String::from_utf8_lossy(&ended.stderr);
    match why.trim().trim_end_matches('.') {
        _ if ended.status.success() => Ok(String::from_utf8_lossy(&ended.stdout).into_owned()),
        "" => Err(failed(command, &ended.status.to_string())),
        why => Err(failed(command, why)),
    }
}

/// Returns the output of a program that changes nothing.
pub fn ask(program: &str, args: &[&str]) -> Result<String, Failure> {
    output(Command::new(program).args(args), ANSWER)
}

/// Runs a program whose work does not grow with the data.
pub fn change(program: &str, args: &[&str]) -> Result<(), Failure> {
    make_change(Command::new(program).args(args), CHANGE)
}

thread_local! {
    /// The lock of the command that this thread runs.
    static COMMAND_LOCK: RefCell<Weak<File>> = const { RefCell::new(Weak::new()) };
}

/// Gives `lock` to each program of [`make_change`], until the caller drops it.
pub(crate) fn share_with_changes(lock: &Arc<File>) {
    COMMAND_LOCK.set(Arc::downgrade(lock));
}

/// Returns the stdin with which a child holds the command's lock.
pub(crate) fn lock_as_input() -> io::Result<Stdio> {
    match COMMAND_LOCK.with_borrow(Weak::upgrade) {
        Some(lock) => lock.try_clone().map(Stdio::from),
        None => Ok(Stdio::null()),
    }
}

/// Runs a program that changes this host, and starts no daemon with its own stdin. The program holds
/// the command's lock there, so that the way back of a killed command cannot overtake it.
pub fn make_change(command: &mut Command, limit: Duration) -> Result<(), Failure> {
    let input = lock_as_input().map_err(|error| failed(command, &error.to_string()))?;
    run_to_success(command.stdin(input), limit).map(drop)
}

/// Returns this program as a command for a node.
pub fn replctl(config: &Config, node: &Node) -> Command {
    let mut replctl = Command::new(std::env::current_exe().unwrap_or_else(|_| "replctl".into()));
    replctl.arg("--config").arg(&config.file);
    replctl.args(["--node", &node.name]);
    replctl
}

/// Repeats `look` until its result `is_final`, or `limit` has passed. Returns the last result.
pub fn poll<T>(
    limit: Duration,
    pause: Duration,
    mut look: impl FnMut() -> T,
    is_final: impl Fn(&T) -> bool,
) -> T {
    let began = Instant::now();
    loop {
        let found = look();
        if is_final(&found) || began.elapsed() >= limit {
            return found;
        }
        std::thread::sleep(pause);
    }
}

/// Repeats `attempt` until it succeeds. After `limit`, returns its last failure.
pub fn within<T>(
    limit: Duration,
    attempt: impl FnMut() -> Result<T, Failure>,
) -> Result<T, Failure> {
    poll(limit, PAUSE, attempt, Result::is_ok)
}

/// Waits until `is_done`, or until `limit` has passed.
pub fn wait_until(limit: Duration, is_done: impl FnMut() -> bool) {
    poll(limit, PAUSE, is_done, |is_done| *is_done);
}

pub fn is_in_path(program: &str) -> bool {
    find_program(program).is_some()
}

/// Returns a message that explains how to get a program that is not in `PATH`.
pub fn missing(program: &str) -> String {
    let mut text = format!("{program} is not found");
    text.extend(how_to_install(program).map(|step| format!(": {step}")));
    // cron and plain `su` leave these directories out.
    let mut dirs = ["/usr/sbin", "/sbin"].into_iter();
    if let Some(dir) = dirs.find(|dir| find_program(&format!("{dir}/{program}")).is_some()) {
        text += &format!(", or add {dir} to PATH");
    }
    text
}

/// Refuses unless all of these programs are in `PATH`.
pub fn require(programs: &[&str]) -> Result<(), Failure> {
    let absent = programs.iter().find(|program| !is_in_path(program));
    absent.map_or(Ok(()), |program| Err(Failure::Failed(missing(program))))
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::fd::AsRawFd;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_failed_program_is_reported_with_its_message_or_else_its_status() {
        let why = |line| ask("sh", &["-c", line]).unwrap_err().to_string();
        assert!(why("echo busy. >&2; exit 1").ends_with("` failed: busy"));
        assert!(why("echo noise; exit 3").ends_with("` failed: exit status: 3"));
        assert_eq!(ask("sh", &["-c", "echo 512"]).unwrap(), "512\n");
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

    #[test]
    fn a_program_is_a_file_that_this_user_may_run() {
        let dir = tempfile::tempdir().unwrap();
        let is_found = |name| is_in_path(dir.path().join(name).to_str().unwrap());
        let file = std::fs::File::create(dir.path().join("file")).unwrap();
        for (mode, is_program) in [(0o666, false), (0o700, true)] {
            file.set_permissions(PermissionsExt::from_mode(mode))
                .unwrap();
            assert_eq!(is_found("file"), is_program, "{mode:o}");
        }
        std::fs::create_dir(dir.path().join("dir")).unwrap();
        assert!(!is_found("dir") && !is_found("missing"));
    }

    #[test]
    fn a_missing_program_names_the_package_on_rhel_only_if_that_differs() {
        assert!(missing("nbdfuse").contains("package libnbd-bin (nbdfuse on RHEL)"));
        assert!(missing("rsync").contains("package rsync") && !missing("rsync").contains("RHEL"));
        assert_eq!(missing("no-such-program"), "no-such-program is not found");
    }

    #[test]
    fn a_late_program_is_killed_and_named() {
        let (mut reader, writer) = io::pipe().unwrap();
        let mut sleep = Command::new("sh");
        let path = format!("/proc/{}/fd/{}", std::process::id(), writer.as_raw_fd());
        sleep.args(["-c", "exec sleep 60 > $0", &path]);
        let began = Instant::now();
        let late = output(&mut sleep, Duration::from_secs(1)).unwrap_err();
        assert!(
            late.line().ends_with("` failed: no result in 1 s"),
            "{late}"
        );
        drop(writer);
        // The pipe ends with the program.
        reader.read_to_end(&mut Vec::new()).unwrap();
        assert!(began.elapsed() < Duration::from_secs(60));
    }

    #[test]
    fn more_output_than_a_pipe_holds_is_complete() {
        for limit in [ANSWER, UNLIMITED] {
            let text = output(Command::new("seq").arg("100000"), limit).unwrap();
            assert_eq!(text.lines().count(), 100_000);
        }
    }
}
