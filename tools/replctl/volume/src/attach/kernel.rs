//! Attaches a volume as `/dev/nbdN`, with the kernel's NBD client.
//!
//! The [`holder`](super::holder) connects a device that has a write lease. `nbd-client` connects
//! all others, and they never reconnect.

use std::ffi::OsStr;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::thread::sleep;
use std::time::Instant;

use repl_base::Failure;
use repl_base::system::processes;

use super::block::{has_open, opener};
use super::holder::control;
use super::nbd_device::{IDENTIFIER_PREFIX, attaching_pid, attribute, identifier, netlink};
use super::probe::{self, Answer};
use super::state::{Mark, State};
use super::{AttachRequest, Detached, PAUSE, bytes, is_usable, queue, run, user};

/// The kernel's default for `queue/io_timeout`.
const IO_TIMEOUT_MS_DEFAULT: u32 = 30_000;
/// The `queue/io_timeout` of a device with a holder. The kernel sends a request of a lost
/// connection again only when this timer fires, which is up to 1.3 s later than set. On a live
/// connection the timer only logs the request.
const IO_TIMEOUT_MS: u32 = 500;

/// Shortens or restores the time after which the kernel sends lost requests again.
pub(super) fn resend_soon(device: &Path, soon: bool) -> io::Result<()> {
    let ms = if soon {
        IO_TIMEOUT_MS
    } else {
        IO_TIMEOUT_MS_DEFAULT
    };
    fs::write(attribute(device, "queue/io_timeout"), ms.to_string())
}

/// Reverses [`resend_soon`], unless the device's next user has chosen its own time.
pub(super) fn restore_resend_time(device: &Path) {
    let ms = repl_cluster::host::bounded::text(attribute(device, "queue/io_timeout"));
    if ms.is_ok_and(|ms| ms.trim().parse() == Ok(IO_TIMEOUT_MS)) {
        let _ = resend_soon(device, false);
    }
}

/// Explains why the kernel has refused to connect a device.
pub(super) fn refusal(device: &Path, error: &io::Error) -> String {
    match (error.kind(), opener(device)) {
        (ErrorKind::ResourceBusy, Some(opener)) => {
            format!("{opener} has it open: stop that process first")
        }
        (ErrorKind::PermissionDenied, _) => format!("{error}; run replctl attach as root"),
        _ => format!("the kernel refuses it: {error}; see dmesg"),
    }
}

/// Returns whether the path has the form `/dev/nbdN`.
pub(super) fn is_nbd(device: &Path) -> bool {
    let digits = |name: &str| !name.is_empty() && name.bytes().all(|b| b.is_ascii_digit());
    let name = device.file_name().and_then(OsStr::to_str).unwrap_or("");
    device.parent() == Some(Path::new("/dev")) && name.strip_prefix("nbd").is_some_and(digits)
}

/// Returns whether the device is attached to any server.
///
/// Some versions of `nbd-client -c` cannot distinguish an attached device from one that is only
/// open.
pub(super) fn is_attached(device: &Path) -> bool {
    attaching_pid(device).is_some()
}

/// Returns the name of a program that serves the device itself, such as qemu-nbd.
///
/// Such a device does not belong to this node. `nbd-client` exits after attaching and its pid may
/// be reused, so only a process that has the device open counts.
pub(super) fn server(device: &Path) -> Option<String> {
    let pid = attaching_pid(device)?.parse().ok();
    let pid = pid.filter(|pid| has_open(&processes::dir(*pid), device))?;
    processes::name(pid).filter(|name| name != "nbd-client")
}

/// A cause that `nbd-client` gives only as text.
#[derive(PartialEq, Eq)]
enum Refusal {
    /// This version spells the device's name in another way.
    DeviceName,
    /// The kernel has refused the device.
    Setup,
}

impl Refusal {
    fn of(failure: &Failure) -> Option<Self> {
        match failure.to_string() {
            text if text.contains("Invalid nbd device") => Some(Self::DeviceName),
            text if text.contains("Failed to setup device") => Some(Self::Setup),
            _ => None,
        }
    }
}

/// Runs `nbd-client` on a device. Some versions expect `/dev/nbd0`, others `nbd0`.
fn client(args: &[&OsStr], device: &Path) -> Result<String, Failure> {
    let with = |name: &OsStr| run("nbd-client", &[args, &[name]].concat());
    match (with(device.as_os_str()), device.file_name()) {
        (Err(failure), Some(name)) if Refusal::of(&failure) == Some(Refusal::DeviceName) => {
            with(name)
        }
        (other, _) => other,
    }
}

/// Attaches the device, and waits until it is usable.
///
/// `leased` is the export name with the write lease, if there is one.
pub(super) fn attach(
    state: &State,
    request: &AttachRequest<'_>,
    leased: Option<&str>,
    block_bytes: u32,
    deadline: Instant,
) -> Result<(), Failure> {
    let device = request.device;
    let lack = match leased.map(|_| netlink(device, None)) {
        Some(Ok(_)) => {
            state.set(Mark::Held)?;
            queue::configure(state);
            control::start(state)?;
            control::await_device(state, deadline)?;
            return await_usable(device, deadline);
        }
        Some(Err(error)) => Some(error),
        None => None,
    };
    connect_once(request, leased.unwrap_or(request.volume), block_bytes)?;
    await_usable(device, deadline)?;
    if let Some(error) = lack {
        eprintln!(
            "replctl: warning: {} fails when repld restarts, because the kernel has no NBD over \
             netlink here ({error}); in a container, attach in the host's network namespace",
            device.display()
        );
    }
    state.record_pid(&attaching_pid(device).unwrap_or_default())
}

/// Connects the device with `nbd-client`.
fn connect_once(
    request: &AttachRequest<'_>,
    export: &str,
    block_bytes: u32,
) -> Result<(), Failure> {
    let device = request.device;
    let size = block_bytes.to_string();
    // The kernel waits out a loss of quorum only with a single connection and no time-out.
    let mut args = vec![
        "-unix".as_ref(),
        request.socket.as_os_str(),
        "-N".as_ref(),
        export.as_ref(),
        "-b".as_ref(),
        size.as_ref(),
    ];
    if request.read_only {
        args.push("-readonly".as_ref());
    }
    client(&args, device).map_err(|failure| match opener(device) {
        // `nbd-client` does not report the cause.
        Some(opener) if Refusal::of(&failure) == Some(Refusal::Setup) => failed!(
            "{} cannot be attached while {opener} has it open: stop that process first",
            device.display()
        ),
        _ => failure,
    })?;
    Ok(())
}

fn await_usable(device: &Path, deadline: Instant) -> Result<(), Failure> {
    while !(is_attached(device) && is_usable(device)) {
        if Instant::now() >= deadline {
            bail!(
                "{} is attached, but did not become usable in time; see dmesg",
                device.display()
            );
        }
        sleep(PAUSE);
    }
    Ok(())
}

/// Disconnects the device unless something has it open. The kernel decides that in one step, and
/// also counts users that `/proc` does not show. Returns whether the device is disconnected.
pub(super) fn disconnect_if_unused(device: &Path) -> io::Result<bool> {
    let nbd = netlink(device, identifier(device))?;
    let opened = fs::File::open(device)?;
    nbd.set_disconnect_on_close(true)?;
    drop(opened);
    match nbd.set_disconnect_on_close(false) {
        Err(error) if error.kind() == ErrorKind::InvalidInput => Ok(true),
        other => other.map(|()| false),
    }
}

/// Detaches the device, even if the server has stopped.
///
/// The kernel keeps a device until its last user closes it. With `force` that still counts as
/// success, provided that reads fail.
pub(super) fn detach(device: &Path, force: bool) -> Result<Detached, Failure> {
    if !device.exists() || !is_attached(device) {
        return Ok(Detached::Completely);
    }
    if identifier(device).is_some_and(|text| text.starts_with(IDENTIFIER_PREFIX)) {
        let disconnected = netlink(device, None).and_then(|nbd| nbd.disconnect());
        disconnected.map_err(|error| {
            let (why, device) = (refusal(device, &error), device.display());
            failed!("{device} cannot be detached: {why}")
        })?;
    } else {
        client(&["-d".as_ref()], device)?;
    }
    if !is_attached(device) {
        return Ok(Detached::Completely);
    }
    if force && probe::test_disconnected(device, bytes(device)) == Answer::Errors {
        return Ok(Detached::StillInUse);
    }
    let user = user(device)
        .or_else(|| opener(device))
        .map_or(String::new(), |user| format!(", in use by {user}"));
    Err(failed!("{} is still attached{user}", device.display()))
}
