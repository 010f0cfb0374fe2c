//! The subreaper: a process between `replctl auto-failover` and one start of the failover command.
//!
//! The process sets `PR_SET_CHILD_SUBREAPER`, so daemons that leave the command's process group or session stay
//! its descendants. It kills all of them when the command exits, and when `auto-failover` closes
//! the socket on its standard input or dies.
//!
//! The subreaper is `replctl supervise-command`. [`super::command`] is the other end of the socket.

use std::ffi::OsStr;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl;
use nix::sys::signal::Signal;
use nix::sys::wait::{Id, WaitPidFlag, waitid, waitpid};
use nix::unistd::Pid;
use repl_base::system::owner::SUBREAPER_NAME;
use repl_base::system::{descendants, signals};
use repl_cluster::host::child;
use repl_volume::attach::flush;

/// The subreaper's process name once it has killed the command, and only waits for its processes.
const REAPER_NAME: &std::ffi::CStr = c"repl-reaper";
/// The control byte that makes the subreaper send SIGTERM to the command's process group.
pub(super) const STOP: u8 = b's';
/// The first line of the report if the command runs; any other line is an error. The second line
/// is the command's exit status, and follows when all its processes have been killed.
pub(super) const STARTED: &str = "started";

/// The longest wait between two checks for exited children, in case SIGCHLD is blocked.
const CHECK_MS: u16 = 1000;
/// The limit of a flush. `auto-failover` ends it earlier, when the time to stop is over.
const FLUSH_LIMIT: Duration = Duration::from_secs(3600);

/// Runs the subreaper of `program`, and returns its exit code.
pub fn run_subreaper(program: &OsStr) -> u8 {
    let Ok(socket) = io::stdin().as_fd().try_clone_to_owned() else {
        return 1;
    };
    let mut socket = UnixStream::from(socket);
    // A report can only fail when auto-failover is gone, and `watch` notices that.
    match Subreaper::start(program) {
        Ok(mut subreaper) => {
            let _ = writeln!(socket, "{STARTED}");
            subreaper.watch(&mut socket);
            let _ = writeln!(socket, "{}", subreaper.kill_all());
            while waitpid(None, None).is_ok() {}
            0
        }
        Err(error) => {
            let _ = writeln!(socket, "{error}");
            1
        }
    }
}

struct Subreaper {
    command: Child,
    /// Becomes readable at each SIGCHLD.
    exits: UnixStream,
}

impl Subreaper {
    fn start(program: &OsStr) -> io::Result<Self> {
        prctl::set_name(SUBREAPER_NAME)?;
        prctl::set_child_subreaper(true)?;
        // Only auto-failover decides when the service ends, so these signals have no effect here.
        signals::termination_flag()?;
        let (exits, writer) = UnixStream::pair()?;
        exits.set_nonblocking(true)?;
        signal_hook::low_level::pipe::register(signal_hook::consts::SIGCHLD, writer)?;
        let mut command = Command::new(program);
        command.stdin(Stdio::null());
        Ok(Self {
            command: command.process_group(0).spawn()?,
            exits,
        })
    }

    /// Handles control bytes until the command exits or the socket is closed.
    fn watch(&mut self, socket: &mut UnixStream) {
        let mut is_stopping = false;
        while !self.reap_until_command() {
            let mut polled =
                [socket.as_fd(), self.exits.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN));
            // After an interruption nothing is marked as ready, and the loop repeats.
            let _ = poll(&mut polled, PollTimeout::from(CHECK_MS));
            let has_orders = polled[0].any() == Some(true);
            let mut bytes = [0; 64];
            let _ = self.exits.read(&mut bytes);
            if !has_orders {
                continue;
            }
            let Ok(count @ 1..) = socket.read(&mut bytes) else {
                return;
            };
            if bytes[count - 1] != STOP {
                return;
            }
            is_stopping = true;
            child::signal_group(&self.command, Signal::SIGTERM);
        }
        if is_stopping {
            flush_volumes(socket);
        }
    }

    /// Reaps daemons that have exited, and returns whether the command has. The command is not
    /// reaped yet, so that the number of its process group can not be reused.
    fn reap_until_command(&self) -> bool {
        let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
        while !child::has_ended(&self.command) {
            match waitid(Id::All, flags).map(|status| status.pid()) {
                Ok(Some(pid)) if pid == self.pid() => return true,
                Ok(Some(pid)) => drop(waitpid(pid, Some(WaitPidFlag::WNOHANG))),
                _ => return false,
            }
        }
        true
    }

    fn pid(&self) -> Pid {
        Pid::from_raw(self.command.id().cast_signed())
    }

    /// Kills every process of the command, and returns how the command itself ended.
    fn kill_all(&mut self) -> String {
        child::signal_group(&self.command, Signal::SIGKILL);
        let status = self.command.try_wait().ok().flatten();
        descendants::kill(&[]);
        // The call fails only for an invalid pointer.
        let _ = prctl::set_name(REAPER_NAME);
        status.map_or_else(|| "killed".to_owned(), |status| status.to_string())
    }
}

/// Flushes the volumes while the command's nbdfuse still runs, or until `orders` is closed.
fn flush_volumes(orders: &UnixStream) {
    let (Some(server), Ok((done, running))) = (
        std::env::var_os("REPLICATOR_NBD_SOCKET"),
        UnixStream::pair(),
    ) else {
        return;
    };
    // A thread that cannot start drops its end of the pair too.
    let _ = std::thread::Builder::new().spawn(move || {
        flush::all(Path::new(&server), FLUSH_LIMIT);
        drop(running);
    });
    let mut polled = [orders.as_fd(), done.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN));
    while poll(&mut polled, PollTimeout::NONE) == Err(nix::Error::EINTR) {}
}
