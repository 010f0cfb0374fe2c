//! The holder as a process: its protection, its signals, and its replacement in place.

use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd, RawFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::Sender;

use data_path::reactor::flusher::become_io_flusher;
use nix::sys::mman::{MlockAllFlags, mlockall};
use nix::sys::signal::Signal;
use repl_base::system::paths::entries_in;
use repl_base::system::{programs, signals};
use repl_base::text::Priority;

use super::{Event, say, spawn};

/// Makes the holder exit. The device stays.
pub(super) const STOP: Signal = Signal::SIGTERM;
/// Makes the holder replace itself with the installed program.
pub(super) const REPLACE: Signal = Signal::SIGHUP;
/// Makes the holder read the record again.
pub(super) const CHECK: Signal = Signal::SIGUSR1;

/// Leaves the caller's session, directory and files, which could keep a device or a mount busy.
/// Call it before anything is opened.
pub(in crate::attach) fn detach_from_caller() {
    let _ = nix::unistd::setsid();
    let _ = std::env::set_current_dir("/");
    let names = entries_in("/proc/self/fd").map(|entry| entry.file_name());
    let open: Vec<RawFd> = names.filter_map(|n| n.to_str()?.parse().ok()).collect();
    for descriptor in open.into_iter().filter(|descriptor| *descriptor > 2) {
        let _ = nix::unistd::close(descriptor);
    }
}

/// Keeps the process working when memory is short. The kernel may need the device to free memory,
/// so the holder must not wait for that. Call it before starting threads.
pub(super) fn protect() {
    let locked = mlockall(MlockAllFlags::MCL_CURRENT | MlockAllFlags::MCL_FUTURE);
    let exempt = std::fs::write("/proc/self/oom_score_adj", "-1000");
    for (result, what, capability) in [
        (become_io_flusher(), "become an I/O flusher", "SYS_RESOURCE"),
        (locked.map_err(Into::into), "lock its memory", "IPC_LOCK"),
        (exempt, "opt out of the OOM killer", "SYS_RESOURCE"),
    ] {
        if let Err(error) = result {
            say(
                Priority::Warning,
                &format!(
                    "the holder cannot {what} ({error}), so the device may hang when memory is short; \
                 it needs CAP_{capability}"
                ),
            );
        }
    }
}

/// Turns the signals into events.
pub(super) fn forward_signals(events: &Sender<Event>) -> io::Result<()> {
    let _delayed = signals::Delayed::begin()?;
    for signal in [STOP, REPLACE, CHECK] {
        let event = move || match signal {
            STOP => Event::Stop,
            REPLACE => Event::Replace,
            _ => Event::Check,
        };
        let (mut reader, writer) = UnixStream::pair()?;
        signal_hook::low_level::pipe::register(signal as i32, writer)?;
        let events = events.clone();
        spawn("signal", move || {
            while reader.read_exact(&mut [0]).is_ok() && events.send(event()).is_ok() {}
        })?;
    }
    Ok(())
}

/// Ends the process by [`STOP`]. systemd restarts the unit then, unless it is stopping it.
pub(super) fn stop() -> ! {
    let _ = signal_hook::low_level::emulate_default_handler(STOP as i32);
    std::process::exit(1)
}

/// Returns the path of this program, at which an update installs the next version.
pub(in crate::attach) fn program() -> io::Result<PathBuf> {
    let path = std::env::current_exe()?;
    let replaced = path.to_str().and_then(|p| p.strip_suffix(" (deleted)"));
    Ok(replaced.map_or_else(|| path.clone(), PathBuf::from))
}

/// Returns the command that runs the holder of a device.
pub(super) fn command(program: &Path, device: &Path) -> Command {
    let mut command = Command::new(program);
    command.arg("hold").arg(device).stdin(Stdio::null());
    command
}

/// Replaces the process with the installed program, which gets the kernel's connection as its
/// standard input. Returns only on failure.
pub(super) fn replace(
    program: &Path,
    device: &Path,
    connection: Option<BorrowedFd<'_>>,
) -> io::Result<()> {
    // A program that is broken, or too old to have a holder, would leave the device without one.
    let mut trial = command(program, device);
    trial.arg("--help");
    if !programs::finish(&mut trial, programs::ANSWER)?
        .status
        .success()
    {
        return Err(io::Error::other("it cannot hold a device"));
    }
    let mut command = command(program, device);
    if let Some(connection) = connection {
        command.arg("--connected");
        command.stdin(connection.try_clone_to_owned()?);
    }
    Err(command.exec())
}

/// Takes the connection that [`replace`] has passed on.
pub(super) fn inherited_connection() -> io::Result<UnixStream> {
    let connection = io::stdin().as_fd().try_clone_to_owned()?;
    nix::unistd::dup2_stdin(std::fs::File::open("/dev/null")?)?;
    Ok(connection.into())
}
