//! Keeps the processes of a backup from outliving it.
//!
//! `replctl backup` leaves the work to a second process, the *worker*. Both are subreapers. If one
//! is killed, the other ends the command and removes the mounts.

use std::ffi::{OsStr, OsString};
use std::io;
use std::path::Path;
use std::process::{Child, Command, ExitStatus};
use std::sync::atomic::Ordering;
use std::time::Duration;

use nix::sys::prctl;
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getpid, getppid, getsid};
use repl_base::Failure;
use repl_base::system::watched::Stop;
use repl_base::system::{descendants, signals};
use repl_cluster::host::child::{self, Waited};

pub(super) const INTERRUPTED: &str = "the backup was interrupted";

/// How long the command may take to exit after SIGTERM.
const COMMAND_GRACE: Duration = Duration::from_secs(10);
/// How long the worker may take to stop the command and to unmount.
const WORKER_GRACE: Duration = Duration::from_secs(60);

/// Prints to stderr, because stdout belongs to the command. A closed terminal is no error.
pub(super) fn say(text: &str) {
    eprintln!("replctl: {text}");
}

pub(super) fn failed(error: impl Into<io::Error>) -> Failure {
    failed!("cannot manage the backup's processes: {}", error.into())
}

pub(super) fn pid(child: &Child) -> Pid {
    Pid::from_raw(child.id().cast_signed())
}

/// Makes the niceness of this process count against other services, if it leads its session. With
/// autogroups, as on Debian, each session gets an equal share whatever the niceness of its processes.
pub(super) fn share_niceness_with_session() {
    if let Ok(niceness @ 1..) = rustix::process::getpriority_process(None)
        && getsid(None) == Ok(getpid())
    {
        let _ = std::fs::write("/proc/self/autogroup", niceness.to_string());
    }
}

/// Runs this program with `args`, passes on a request to stop, and kills any process that is left.
/// The worker keeps the time `limit` itself, unless it hangs.
pub(super) fn run_worker(args: &[OsString], limit: Duration) -> Result<ExitStatus, Failure> {
    prctl::set_child_subreaper(true).map_err(failed)?;
    let stop = signals::termination_flag().map_err(failed)?;
    // A shell that executes this program in its own process passes on its children, such as the
    // reader of a pipe.
    let inherited = descendants::list(&[]);
    let program = std::env::current_exe().map_err(failed)?;
    // The PATH of cron lacks the directories of blkid and of locally installed programs.
    let own = std::env::var_os("PATH").filter(|path| !path.is_empty());
    let paths = Vec::from_iter(
        own.into_iter()
            .chain([repl_cluster::host::program::PATH.into()]),
    );
    let mut worker = Command::new(program)
        .args(args)
        .env("PATH", paths.join(OsStr::new(":")))
        .spawn()
        .map_err(failed)?;
    let limit = limit.saturating_add(WORKER_GRACE);
    if child::wait(&worker, limit, || stop.load(Ordering::Relaxed)) != Waited::Exited {
        let _ = kill(pid(&worker), Signal::SIGTERM);
    }
    let status = child::finish(&mut worker, WORKER_GRACE, || false).map_err(failed)?;
    if status.code().is_none() {
        descendants::kill(&inherited);
    }
    Ok(status)
}

/// Makes this process the worker, which gets SIGTERM when `parent` dies.
pub(super) fn end_with(parent: i32) -> Result<(), Failure> {
    prctl::set_child_subreaper(true).map_err(failed)?;
    prctl::set_pdeathsig(Signal::SIGTERM).map_err(failed)?;
    signals::survive_broken_pipes().map_err(failed)?;
    if getppid().as_raw() != parent {
        return Err(Failure::Failed(INTERRUPTED.to_owned()));
    }
    Ok(())
}

/// Runs the operator's command until it exits or `stop` fails. Afterwards only the `spared`
/// children of this process are left.
pub(super) fn run_command(
    command: &mut Command,
    stop: Stop<'_>,
    spared: &[Pid],
) -> Result<(), Failure> {
    let program = Path::new(command.get_program()).to_owned();
    // A copy of a volume has all its files, whatever their own modes.
    nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o077));
    let mut child = command.spawn().map_err(|error| {
        Failure::Failed(repl_cluster::host::program::start_error(&program, &error))
    })?;
    let was_interrupted = child::wait(&child, Duration::MAX, || stop().is_err()) == Waited::Done;
    if was_interrupted {
        for pid in descendants::list(spared) {
            let _ = kill(pid, Signal::SIGTERM);
        }
    }
    let status = child::finish(&mut child, COMMAND_GRACE, || false);
    descendants::kill(spared);
    match status.map_err(failed)? {
        // A script may exit 0 from its signal handler.
        _ if was_interrupted => stop(),
        status if status.success() => Ok(()),
        status => Err(failed!("{} failed ({status})", program.display())),
    }
}
