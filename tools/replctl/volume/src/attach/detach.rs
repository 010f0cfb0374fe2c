//! `replctl detach`: removes a device, its holder, its write lease and its record.

use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::Args;
use repl_base::Failure;
use repl_base::system::processes;
use repl_base::ui::help::seconds;

use super::attachment::Attachment;
use super::block::{bytes, mounted_at, opener, user};
use super::holder::control;
use super::lease;
use super::lock::Lock;
use super::point::home::Home;
use super::probe::{self, Answer};
use super::state::{Mark, State};
use super::{Detached, Method, PAUSE, absolute, flush, fuse, kernel, queue, server};

/// Takes a device that was attached away
#[derive(Debug, Args)]
pub struct DetachArgs {
    /// The device to detach
    pub(super) device: PathBuf,
    /// Detach even while mounted; data that is not yet written is lost
    #[arg(long)]
    pub(super) force: bool,
    /// Give up after this many seconds
    #[arg(long, value_name = "SECS", default_value_t = 10, value_parser = seconds(0))]
    pub(super) timeout: u64,
}

/// Runs `replctl detach`. Succeeds if nothing is attached.
pub fn detach(args: &DetachArgs) -> Result<(), Failure> {
    let device = absolute(&args.device)?;
    let state = State::of(&device);
    let method = state.method();
    let timeout = Duration::from_secs(args.timeout);
    let deadline = Instant::now() + timeout;
    if method == Method::Kernel
        && state.recorded().is_none()
        && let Some(server) = kernel::server(&device)
    {
        let text = format!(
            "{} is served by {server} and was not attached by replctl, so it stays attached",
            device.display()
        );
        if !args.force {
            return Err(Failure::Failed(text));
        }
        eprintln!("replctl: {text}");
        return Ok(());
    }
    if args.force && defer_to_restart(&state) {
        eprintln!(
            "replctl: {} stays attached, because repld is restarting; it is detached if repld does \
             not return in time",
            device.display()
        );
        return Ok(());
    }
    // A slow `attach` must not block the detach, so continue without the lock after a while.
    let _lock = Lock::take(&device, Instant::now() + timeout / 2);
    if !state.exists() && !method.is_attached(&state) {
        let attached: Vec<_> = State::all().filter(State::is_attached).collect();
        eprintln!("replctl: {}", not_attached(&device, &attached));
        return Ok(());
    }
    // After an unmount, the caller relies on a flush that another mount namespace has prevented.
    if args.force && mounted_at(&device).is_empty() {
        flush::while_served(&state, deadline);
    }
    loop {
        let used = (!args.force).then(|| obstacle(&state, method)).flatten();
        let tried = match used {
            Some(user) => Err(failed!(
                "{} is in use by {user}: stop or unmount that first",
                device.display()
            )),
            None => remove_device(&state, method, args.force),
        };
        let Err(failure) = tried else {
            warn_of_active_unit(&device);
            return Ok(());
        };
        if Instant::now() + PAUSE >= deadline {
            return Err(failure);
        }
        sleep(PAUSE);
    }
}

/// `nbd@.service` does not notice the end of its device, so its next start would do nothing.
fn warn_of_active_unit(device: &Path) {
    let unit = format!("nbd@{}", device.file_name().unwrap_or_default().display());
    // systemd has this link while a unit is active. Reading it cannot delay a failover.
    let link = format!("/run/systemd/units/invocation:{unit}.service");
    if Path::new(&link).is_symlink() {
        eprintln!("replctl: {unit} still counts as active: run systemctl stop {unit}");
    }
}

/// Leaves a forced detach to the holder if it comes from an `ExecStopPost=` line of `repld`'s unit
/// during `replctl restart`. The next `repld` continues that restart. Returns whether it did.
fn defer_to_restart(state: &State) -> bool {
    let is_from_unit = std::env::var_os("SERVICE_RESULT").is_some()
        && processes::read("self", "cgroup").is_ok_and(|groups| is_repld_unit(&groups));
    is_from_unit
        && state.is_held()
        && control::report(state).is_some()
        && Attachment::of(state).is_some_and(|attachment| server::is_restarting(&attachment.socket))
        && state.set(Mark::FailAfterRestart).is_ok()
}

/// Whether the text of `/proc/PID/cgroup` names a unit of `repld`.
pub(super) fn is_repld_unit(groups: &str) -> bool {
    let mut units = groups.lines().filter_map(|line| line.rsplit('/').next());
    units.any(|unit| unit.starts_with("repld") && unit.ends_with(".service"))
}

/// Returns the warning for a `detach` with nothing to do, which may be due to a typing mistake.
fn not_attached(device: &Path, attached: &[State]) -> String {
    let names = attached.iter().map(|s| s.device().display().to_string());
    let others = match names.collect::<Vec<_>>().join(", ") {
        names if names.is_empty() => names,
        names => format!("; attached on this host: {names}"),
    };
    let device = device.display();
    format!("warning: {device} is not attached, so nothing was detached{others}")
}

/// Removes a fully or partly attached device and its record. With `force`, also if it is in use.
pub(super) fn remove_device(state: &State, method: Method, force: bool) -> Result<(), Failure> {
    if state.has(Mark::Held) {
        if force {
            control::fail(state, "it was detached by force");
        }
        let _ = kernel::resend_soon(state.device(), false);
    }
    control::dismiss(state);
    let point = state.has(Mark::Point).then(|| Home::of(state.device()));
    // A hung server would block the disconnection.
    if let Some(server) = point.as_ref().filter(|_| force) {
        server.remove();
    }
    let detached = match method {
        Method::Kernel => kernel::detach(state.device(), force)?,
        _ => fuse::detach(state, force)?,
    };
    if let Some(server) = point {
        if let Some(error) = server.first_error() {
            let device = state.device().display();
            eprintln!("replctl: warning: the point on {device} had I/O errors, first at {error}");
        }
        server.remove();
    }
    super::name::remove(state.device());
    lease::release(state);
    if detached == Detached::StillInUse {
        return state.record_forced_detach();
    }
    queue::restore(state);
    state.remove();
    Ok(())
}

/// Describes a user that a detach would cut off. If there is none, a kernel device may be
/// disconnected already, so that no new user can come in between.
fn obstacle(state: &State, method: Method) -> Option<String> {
    let device = state.device();
    // The number of a loop device may have been reused.
    if state.loop_device().exists() && fuse::live_loop_device(state).is_none() {
        return None;
    }
    if let Some(user) = user(device) {
        return Some(user);
    }
    if !method.is_attached(state) {
        return None;
    }
    let unseen = || {
        let is_open = method == Method::Kernel && stays_connected(state);
        is_open.then(|| "a loop device, or a process that is not visible here".to_owned())
    };
    // Requests on a connection that has ended for good hang until the device is disconnected.
    let is_dead = || {
        !state.is_held()
            && probe::test_reads(&state.uncached_path(), bytes(device)) == Answer::Errors
    };
    opener(device).or_else(unseen).filter(|_| !is_dead())
}

/// Disconnects a kernel device, unless it is open. Returns whether it is. A kernel without NBD over
/// netlink cannot tell.
fn stays_connected(state: &State) -> bool {
    if state.is_held() {
        let _ = state.set(Mark::Detaching);
    }
    let is_open = kernel::disconnect_if_unused(state.device()).is_ok_and(|is_done| !is_done);
    if is_open {
        state.clear(Mark::Detaching);
    }
    is_open
}

#[cfg(test)]
mod tests {
    use super::*;
    #[test]
    fn a_detach_with_nothing_to_do_lists_the_attached_devices() {
        let text = |attached: &[State]| not_attached(Path::new("/c"), attached);
        assert!(text(&[]).ends_with("/c is not attached, so nothing was detached"));
        let attached = ["/a", "/b"].map(|name| State::of(Path::new(name)));
        assert!(text(&attached).ends_with("detached; attached on this host: /a, /b"));
    }
}
