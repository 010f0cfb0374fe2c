//! Attaches a volume as `/dev/nbdN`, with the kernel's NBD client and `nbd-client`.

use std::ffi::OsStr;
use std::fs;
use std::path::Path;
use std::thread::sleep;
use std::time::Instant;

use nbd_server::lossy;

use super::probe::{self, Answer};
use super::state::State;
use super::{AttachRequest, Detached, PAUSE, bytes, is_usable, run, user};
use crate::Failure;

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

/// Returns the pid of the process that attached the device, or `None` if it is not attached. The
/// process may have exited since.
pub(super) fn attaching_pid(device: &Path) -> Option<String> {
    let name = device.file_name()?.to_str()?;
    let pid = fs::read_to_string(format!("/sys/block/{name}/pid")).ok()?;
    Some(pid.trim().to_owned())
}

/// Returns the name of a program that serves the device itself, such as qemu-nbd.
///
/// Such a device does not belong to this node. `nbd-client` exits after attaching and its pid may
/// be reused, so only a process that has the device open counts.
pub(super) fn server(device: &Path) -> Option<String> {
    let process = Path::new("/proc").join(attaching_pid(device)?);
    if !has_open(&process, device) {
        return None;
    }
    let name = lossy::read(process.join("comm")).ok()?;
    Some(name.trim().to_owned()).filter(|name| name != "nbd-client")
}

/// Returns whether a process has the device open. Only file names are compared, because the process
/// may see `/dev` at another path.
fn has_open(process: &Path, device: &Path) -> bool {
    let mut files = fs::read_dir(process.join("fd"))
        .into_iter()
        .flatten()
        .flatten();
    files.any(|file| {
        fs::read_link(file.path()).is_ok_and(|path| path.file_name() == device.file_name())
    })
}

/// Returns the name and pid of a process that has the device open.
fn opener(device: &Path) -> Option<String> {
    let mut processes = fs::read_dir("/proc")
        .ok()?
        .flatten()
        .map(|entry| entry.path());
    let process = processes.find(|process| has_open(process, device))?;
    let name = lossy::read(process.join("comm")).ok()?;
    Some(format!(
        "{} ({})",
        name.trim(),
        process.file_name()?.display()
    ))
}

/// Runs `nbd-client` on a device. Some versions expect `/dev/nbd0`, others `nbd0`.
fn client(args: &[&OsStr], device: &Path) -> Result<String, Failure> {
    let with = |name: &OsStr| run("nbd-client", &[args, &[name]].concat());
    match (with(device.as_os_str()), device.file_name()) {
        (Err(failure), Some(name)) if failure.to_string().contains("Invalid nbd device") => {
            with(name)
        }
        (other, _) => other,
    }
}

/// Attaches the device, and waits until it is usable.
pub(super) fn attach(
    state: &State,
    request: &AttachRequest<'_>,
    deadline: Instant,
) -> Result<(), Failure> {
    let device = request.device;
    let size = request.block_size.to_string();
    // The kernel waits out a loss of quorum only with a single connection and no time-out.
    let mut args = vec![
        "-unix".as_ref(),
        request.socket.as_os_str(),
        "-N".as_ref(),
        request.volume.as_ref(),
        "-b".as_ref(),
        size.as_ref(),
    ];
    if request.read_only {
        args.push("-readonly".as_ref());
    }
    client(&args, device).map_err(|failure| match opener(device) {
        // `nbd-client` does not report the cause.
        Some(opener) if failure.to_string().contains("Failed to setup device") => {
            Failure::Failed(format!(
                "{} cannot be attached while {opener} has it open: stop that process first",
                device.display()
            ))
        }
        _ => failure,
    })?;
    while !(is_attached(device) && is_usable(device)) {
        if Instant::now() >= deadline {
            return Err(Failure::Failed(format!(
                "{} is attached, but did not become usable in time; see dmesg",
                device.display()
            )));
        }
        sleep(PAUSE);
    }
    state.record_pid(&attaching_pid(device).unwrap_or_default())
}

/// Detaches the device, even if the server has stopped.
///
/// The kernel keeps a device until its last user closes it. With `force` that still counts as
/// success, provided that reads fail.
pub(super) fn detach(device: &Path, force: bool) -> Result<Detached, Failure> {
    if !device.exists() || !is_attached(device) {
        return Ok(Detached::Completely);
    }
    client(&["-d".as_ref()], device)?;
    if !is_attached(device) {
        return Ok(Detached::Completely);
    }
    if force && probe::test_reads(device, bytes(device)) == Answer::Errors {
        return Ok(Detached::StillInUse);
    }
    let user = user(device).map_or(String::new(), |user| format!(", in use by {user}"));
    Err(Failure::Failed(format!(
        "{} is still attached{user}",
        device.display()
    )))
}
