//! Starts, queries, replaces and stops the holder of a device, from another process.
//!
//! The holder locks a file in the device's record, and writes a [`Report`] there. Other processes
//! learn its pid from the lock, and send it signals.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Child;
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use repl_base::Failure;
use repl_base::system::owner::Owner;
use repl_base::system::systemd;
use repl_cluster::host::child::{self, Waited};
use repl_cluster::host::lossy;
use repl_cluster::node::attached::holder::{self, Report, write_lock};
use repl_cluster::node::attached::now_ms;

use super::process;
use crate::attach::attachment::Attachment;
use crate::attach::nbd_device;
use crate::attach::state::{Mark, State};

/// The pause between two looks at the record.
const PAUSE: Duration = Duration::from_millis(10);
/// How long a holder may take to start, or to replace itself.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a holder may take to obey a signal before it is killed, and to exit after that.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// Makes this process the device's holder. Returns `None` if the device has one, or has no record.
pub(super) fn lock(state: &State) -> io::Result<Option<File>> {
    let file = match File::create(state.holder_lock()) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        other => other?,
    };
    match fcntl(&file, FcntlArg::F_SETLK(&write_lock())) {
        Ok(_) => Ok(Some(file)),
        Err(Errno::EAGAIN | Errno::EACCES) => Ok(None),
        Err(errno) => Err(errno.into()),
    }
}

/// Returns the pid of the running holder. It is 0 for one outside this PID namespace.
fn pid(state: &State) -> Option<i32> {
    holder::pid(state.dir())
}

fn signal(state: &State, signal: Signal) {
    if let Some(pid) = pid(state).filter(|pid| *pid > 0) {
        let _ = kill(Pid::from_raw(pid), signal);
    }
}

/// Returns the report of the device's holder, or `None` if no holder runs.
pub(in crate::attach) fn report(state: &State) -> Option<Report> {
    Report::read(state.dir())
}

/// Waits until `look` has a result, but no longer than `timeout`.
fn await_some<T>(timeout: Duration, mut look: impl FnMut() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + timeout;
    loop {
        let is_last = Instant::now() >= deadline;
        let found = look();
        if found.is_some() || is_last {
            return found;
        }
        sleep(PAUSE);
    }
}

/// Starts the device's holder, unless it runs.
pub(in crate::attach) fn start(state: &State) -> Result<(), Failure> {
    if pid(state).is_some() {
        return Ok(());
    }
    let _ = std::fs::remove_file(state.report());
    if start_unit(state) {
        return Ok(());
    }
    let failed = |why: String| {
        let device = state.device().display();
        failed!("cannot start the holder of {device}: {why}")
    };
    let mut child = spawn(state).map_err(|error| failed(error.to_string()))?;
    let waited = child::wait(&child, START_TIMEOUT, || pid(state).is_some());
    // A holder that has exited is reaped. One that runs outlives this process.
    let _ = child.try_wait();
    // A holder that has failed the device has done its job.
    if pid(state).is_some() || state.failure().is_some() {
        return Ok(());
    }
    let log = lossy::read(state.log()).unwrap_or_default();
    Err(failed(match (waited, log.lines().last()) {
        (Waited::Exited | Waited::Done, Some(line)) => line.to_owned(),
        _ => format!("it does not run; see {}", state.log().display()),
    }))
}

/// Starts the holder as a unit, and returns whether that has worked.
fn start_unit(state: &State) -> bool {
    // A failover command's processes must end with the command.
    if !systemd::is_present() || is_supervised() || !systemd_sees_socket(state) {
        return false;
    }
    let name = state.device().file_name().unwrap_or_default().display();
    let unit = format!("replicator-attach@{name}.service");
    systemd::order(&["start"], &[unit]).is_ok() && pid(state).is_some()
}

/// In a container or a chroot, the socket's path may mean something else to a unit.
fn systemd_sees_socket(state: &State) -> bool {
    let directory = |root: &str| {
        let socket = Attachment::of(state)?.socket;
        let path = Path::new(root).join(socket.parent()?.strip_prefix("/").ok()?);
        let found = std::fs::metadata(path).ok()?;
        Some((found.dev(), found.ino()))
    };
    directory("/") == directory("/proc/1/root")
}

fn spawn(state: &State) -> io::Result<Child> {
    let log = File::options()
        .create(true)
        .append(true)
        .open(state.log())?;
    process::command(&process::program()?, state.device())
        .env_remove("NOTIFY_SOCKET")
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn()
}

/// Whether this process belongs to a command of `replctl auto-failover`.
pub(in crate::attach) fn is_supervised() -> bool {
    Owner::of_this_process().is_some()
}

/// Waits until the holder has created the device.
pub(in crate::attach) fn await_device(state: &State, deadline: Instant) -> Result<(), Failure> {
    let outcome = await_some(START_TIMEOUT, || {
        let report = report(state);
        match (report, state.failure()) {
            (_, Some(why)) => Some(Err(why)),
            (None, None) => Some(Err("its holder has exited; see the log".to_owned())),
            (Some(report), None) if report.connected => Some(Ok(())),
            // The holder gets one whole attempt, however short the time-out is.
            (Some(report), None) => (Instant::now() >= deadline && !report.problem.is_empty())
                .then_some(Err(report.problem)),
        }
    });
    let outcome = outcome.unwrap_or_else(|| Err("repld did not answer in time".to_owned()));
    let device = state.device().display();
    outcome.map_err(|why| failed!("{device} cannot be attached: {why}"))
}

/// Has the holder replace itself with the installed program, and waits until it has.
pub(in crate::attach) fn replace(state: &State) -> Result<(), Failure> {
    let Some(before) = report(state) else {
        return start(state);
    };
    let asked_ms = now_ms();
    signal(state, process::REPLACE);
    let outcome = await_some(START_TIMEOUT, || {
        let report = report(state)?;
        match report.not_replaced {
            Some((at_ms, why)) if at_ms >= asked_ms => Some(Err(why)),
            _ => (report.started_ms != before.started_ms).then_some(Ok(())),
        }
    });
    let outcome = outcome.unwrap_or_else(|| Err("it does not answer".to_owned()));
    outcome.map_err(|why| {
        let device = state.device().display();
        failed!(
            "the holder of {device} was not replaced: {why}. Correct that, end the holder, and \
             repeat the replctl attach for {device}"
        )
    })
}

/// Ends the holder for good, and leaves the connection open for an orderly disconnection.
pub(in crate::attach) fn dismiss(state: &State) {
    state.clear(Mark::Held);
    end(state, process::STOP);
}

/// Fails all requests of the device, now and later. Works without a running holder.
pub(in crate::attach) fn fail(state: &State, why: &str) {
    state.record_failure(why);
    // Only the holder can end a connection whose server is frozen.
    end(state, process::CHECK);
    if state.recorded().is_some() && state.is_attached() {
        let _ = nbd_device::netlink(state.device(), None).and_then(|nbd| nbd.disconnect());
    }
}

fn end(state: &State, first: Signal) {
    for next in [first, Signal::SIGKILL] {
        if next == Signal::SIGKILL {
            // A size change would wait for ever for the requests of a killed holder.
            let is_resizing = || report(state).is_some_and(|report| report.resizing);
            if await_some(START_TIMEOUT, || (!is_resizing()).then_some(())).is_none() {
                return;
            }
        }
        signal(state, next);
        if await_some(STOP_TIMEOUT, || pid(state).is_none().then_some(())).is_some() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::attach::tests::holder_with;

    #[test]
    fn a_wait_looks_at_least_once_and_ends_with_its_first_result() {
        assert_eq!(await_some(Duration::ZERO, || Some(1)), Some(1));
        assert_eq!(await_some(Duration::ZERO, || None::<u8>), None);
        let mut looks = [None, Some(2), Some(3)].into_iter();
        assert_eq!(await_some(START_TIMEOUT, || looks.next()?), Some(2));
    }

    #[test]
    fn a_holder_needs_a_record_that_no_other_holder_has() {
        let dir = tempfile::tempdir().unwrap();
        let state = State::in_dir(&dir, "device");
        assert!(lock(&state).unwrap().is_some());
        let _holder = holder_with(&state, true, "");
        assert!(lock(&state).unwrap().is_none());
        std::fs::remove_dir_all(state.dir()).unwrap();
        assert!(lock(&state).unwrap().is_none());
    }

    #[test]
    fn a_device_is_created_once_its_holder_is_connected_and_has_not_failed_it() {
        let dir = tempfile::tempdir().unwrap();
        let state = State::in_dir(&dir, "device");
        let why = |state: &State| await_device(state, Instant::now()).unwrap_err().to_string();
        assert!(why(&state).contains("has exited"));
        let _holder = holder_with(&state, true, "");
        await_device(&state, Instant::now()).unwrap();
        state.record_failure("the lease has ended");
        assert!(why(&state).ends_with("the lease has ended"));
        let waiting = State::in_dir(&dir, "waiting");
        let _holder = holder_with(&waiting, false, "not Primary");
        assert!(why(&waiting).ends_with("not Primary"));
    }

    #[test]
    fn no_holder_follows_a_dismissal_or_a_failure() {
        let dir = tempfile::tempdir().unwrap();
        let state = State::in_dir(&dir, "device");
        state.set(Mark::Held).unwrap();
        dismiss(&state);
        assert!(!state.is_held() && state.failure().is_none());
        fail(&state, "by force");
        assert_eq!(state.failure().as_deref(), Some("by force"));
    }
}
