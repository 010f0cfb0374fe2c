//! One start of the failover command, controlled through its [`subreaper`].

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Lines, Write};
use std::net::Shutdown;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, OnceLock};

use nix::sys::prctl;
use nix::sys::wait::waitpid;
use nix::unistd::{Pid, dup2_stdin};
use repl_base::system::descendants;
use repl_base::system::owner::SUBREAPER_NAME;
use serde::{Deserialize, Serialize};

use super::subreaper;

/// The environment variable with the process id, a space and the state to resume. The id tells the
/// process apart from children that inherit the variable.
pub(super) const STATE: &str = "REPLICATOR_FAILOVER_STATE";

/// The process ids that the owner of a command needs.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Processes {
    #[serde(rename = "supervisor")]
    subreaper: i32,
    /// Children of this process that are not part of the command.
    spared: Vec<i32>,
}

/// The end of a command.
#[derive(Debug, Clone)]
pub(super) struct Exit {
    pub(super) how: String,
    /// `None` if the command was killed.
    pub(super) code: Option<i32>,
}

impl Exit {
    /// Reads the subreaper's line. After an update, that process still has its earlier version.
    fn parse(how: String) -> Self {
        let code = how
            .strip_prefix("exit status: ")
            .and_then(|code| code.parse().ok());
        Self { how, code }
    }
}

/// A command that was started. Dropping this value kills all its processes.
pub(super) struct RunningCommand {
    socket: UnixStream,
    processes: Processes,
    /// The exit status, once all processes have been killed.
    end: Arc<OnceLock<Exit>>,
}

impl RunningCommand {
    /// Starts `program`.
    pub(super) fn start(
        program: &Path,
        environment: &[(&'static str, String)],
    ) -> io::Result<Self> {
        // If the subreaper is killed, its descendants become children of this process.
        prctl::set_child_subreaper(true)?;
        // Children that exist already, as after `repld & exec replctl`, are not the service's.
        let spared = descendants::list(&[]);
        let (socket, theirs) = UnixStream::pair()?;
        let mut report = BufReader::new(socket.try_clone()?).lines();
        // This path still works after an upgrade has replaced the program file.
        let mut child = Command::new("/proc/self/exe")
            .arg0(OsStr::from_bytes(SUBREAPER_NAME.to_bytes()))
            .args(ARGUMENTS)
            .arg(program)
            .envs(environment.iter().map(|(name, value)| (name, value)))
            .env_remove(STATE)
            .stdin(OwnedFd::from(theirs))
            .process_group(0)
            .spawn()?;
        if let Some(Ok(line)) = report.next()
            && line != subreaper::STARTED
        {
            child.wait()?;
            return Err(io::Error::other(line));
        }
        let processes = Processes {
            subreaper: child.id().cast_signed(),
            spared: spared.into_iter().map(Pid::as_raw).collect(),
        };
        Self::watch(socket, report, processes)
    }

    /// Continues with the command that this process started before it replaced its program. The
    /// socket is standard input: see [`Self::pass_socket`].
    pub(super) fn resume(processes: Processes) -> io::Result<Self> {
        let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        dup2_stdin(File::open("/dev/null")?)?;
        let report = BufReader::new(socket.try_clone()?).lines();
        Self::watch(socket, report, processes)
    }

    pub(super) fn processes(&self) -> Processes {
        self.processes.clone()
    }

    /// Gives the socket to the program that replaces this one.
    pub(super) fn pass_socket(&self, successor: &mut Command) -> io::Result<()> {
        successor.stdin(OwnedFd::from(self.socket.try_clone()?));
        Ok(())
    }

    /// Starts the thread that waits for the command's end.
    fn watch(
        socket: UnixStream,
        mut report: Lines<BufReader<UnixStream>>,
        processes: Processes,
    ) -> io::Result<Self> {
        let subreaper = Pid::from_raw(processes.subreaper);
        let spared: Vec<_> = processes
            .spared
            .iter()
            .copied()
            .map(Pid::from_raw)
            .collect();
        let started = Self {
            socket,
            processes,
            end: Arc::default(),
        };
        let (end, keeper) = (Arc::clone(&started.end), std::thread::current());
        let wait = move || {
            let reap = || while waitpid(subreaper, None) == Err(nix::Error::EINTR) {};
            let finish = |status| {
                end.get_or_init(|| Exit::parse(status));
                keeper.unpark();
            };
            if let Some(Ok(status)) = report.next() {
                finish(status);
                reap();
            } else {
                reap();
                descendants::kill(&spared);
                finish("its supervisor was killed".to_owned());
            }
        };
        let thread = std::thread::Builder::new().name("command".into());
        thread.spawn(wait)?;
        Ok(started)
    }

    /// Sends SIGTERM to the command's process group.
    pub(super) fn stop(&self) {
        self.order(subreaper::STOP);
    }

    /// Kills the command and every process that it started.
    pub(super) fn kill(&self) {
        // This only fails if the subreaper has exited.
        let _ = self.socket.shutdown(Shutdown::Write);
    }

    /// Returns how the command ended, once none of its processes can run any more.
    pub(super) fn ended(&self) -> Option<&Exit> {
        self.end.get()
    }

    fn order(&self, order: u8) {
        // This only fails if the subreaper has exited or is killing the command.
        let _ = (&self.socket).write_all(&[order]);
    }
}

impl Drop for RunningCommand {
    fn drop(&mut self) {
        self.kill();
    }
}

/// The subreaper's arguments before the command. In unit tests this program is the test harness,
/// which needs the name of the test that runs the subreaper.
const ARGUMENTS: &[&str] = if cfg!(test) {
    &[
        "--quiet",
        "--exact",
        "command::only_a_process_that_is_asked_to_becomes_a_subreaper",
        "--",
    ]
} else {
    &["supervise-command"]
};

/// Also the entry point of the subreapers that other unit tests start.
#[cfg(test)]
#[test]
fn only_a_process_that_is_asked_to_becomes_a_subreaper() {
    let is_asked = |name| name == OsStr::from_bytes(SUBREAPER_NAME.to_bytes());
    let mut args = std::env::args_os();
    match args
        .next()
        .is_some_and(is_asked)
        .then(|| args.next_back().unwrap())
    {
        Some(program) => std::process::exit(subreaper::run_subreaper(&program).into()),
        None => assert_eq!(
            prctl::get_name().map(|name| *name == *SUBREAPER_NAME),
            Ok(false)
        ),
    }
}
