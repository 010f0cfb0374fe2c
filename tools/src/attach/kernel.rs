//! The kernel's NBD client: `/dev/nbdN`, by nbd-client.

use std::ffi::OsStr;
use std::fs;
use std::path::Path;
use std::thread::sleep;
use std::time::Instant;

use nbd_server::lossy;

use super::probe::{self, Answer};
use super::state::State;
use super::{Gone, PAUSE, Wanted, bytes, is_usable, run, user};
use crate::Failure;

/// Whether a device is one of the kernel's client, by its name.
pub(super) fn is_nbd(device: &Path) -> bool {
    let digits = |name: &str| !name.is_empty() && name.bytes().all(|b| b.is_ascii_digit());
    let name = device.file_name().and_then(OsStr::to_str).unwrap_or("");
    device.parent() == Some(Path::new("/dev")) && name.strip_prefix("nbd").is_some_and(digits)
}

/// Whether it is attached to something. Not every `nbd-client -c` tells that from a device that somebody has open.
pub(super) fn holds(device: &Path) -> bool {
    by(device).is_some()
}

/// The process that attached it, which may have ended since; `None` if it is not attached.
pub(super) fn by(device: &Path) -> Option<String> {
    let name = device.file_name()?.to_str()?;
    let pid = fs::read_to_string(format!("/sys/block/{name}/pid")).ok()?;
    Some(pid.trim().to_owned())
}

/// The program that serves it itself, as qemu-nbd does, if one does: that is none of this node's. What nbd-client attaches the kernel
/// keeps up, and the process's number may be another one's by now. Who serves it has it open.
pub(super) fn server(device: &Path) -> Option<String> {
    let process = Path::new("/proc").join(by(device)?);
    if !has_open(&process, device) {
        return None;
    }
    let name = lossy::read(process.join("comm")).ok()?;
    Some(name.trim().to_owned()).filter(|name| name != "nbd-client")
}

/// Whether a process has a device open, which may be mounted elsewhere for it.
fn has_open(process: &Path, device: &Path) -> bool {
    let mut files = fs::read_dir(process.join("fd"))
        .into_iter()
        .flatten()
        .flatten();
    files.any(|file| {
        fs::read_link(file.path()).is_ok_and(|path| path.file_name() == device.file_name())
    })
}

/// A process that has a device open.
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

/// Runs nbd-client on a device, which some of its versions call `/dev/nbd0` and some `nbd0`.
fn client(args: &[&OsStr], device: &Path) -> Result<String, Failure> {
    let with = |name: &OsStr| run("nbd-client", &[args, &[name]].concat());
    match (with(device.as_os_str()), device.file_name()) {
        (Err(failure), Some(name)) if failure.to_string().contains("Invalid nbd device") => {
            with(name)
        }
        (other, _) => other,
    }
}

/// Attaches it; it is usable then.
pub(super) fn attach(state: &State, wanted: &Wanted<'_>, deadline: Instant) -> Result<(), Failure> {
    let device = wanted.device;
    let size = wanted.block_size.to_string();
    // One connection and no time-out: only so does the kernel wait for as long as there is no majority.
    let mut args = vec![
        "-unix".as_ref(),
        wanted.socket.as_os_str(),
        "-N".as_ref(),
        wanted.volume.as_ref(),
        "-b".as_ref(),
        size.as_ref(),
    ];
    if wanted.read_only {
        args.push("-readonly".as_ref());
    }
    client(&args, device).map_err(|failure| match opener(device) {
        // That is all that nbd-client says of it.
        Some(opener) if failure.to_string().contains("Failed to setup device") => {
            Failure::Failed(format!(
                "{} cannot be attached while {opener} has it open: stop that process first",
                device.display()
            ))
        }
        _ => failure,
    })?;
    while !(holds(device) && is_usable(device)) {
        if Instant::now() >= deadline {
            return Err(Failure::Failed(format!(
                "{} is attached, but did not become usable in time; see dmesg",
                device.display()
            )));
        }
        sleep(PAUSE);
    }
    state.keep_by(&by(device).unwrap_or_default())
}

/// Takes it away, whether there is a server or not. The kernel keeps a device until the last who uses it is gone; by force it is enough that
/// they get errors from now on.
pub(super) fn detach(device: &Path, by_force: bool) -> Result<Gone, Failure> {
    if !device.exists() || !holds(device) {
        return Ok(Gone::Wholly);
    }
    client(&["-d".as_ref()], device)?;
    if !holds(device) {
        return Ok(Gone::Wholly);
    }
    if by_force && probe::ask(device, bytes(device)) == Answer::Errors {
        return Ok(Gone::ButForUsers);
    }
    let user = user(device).map_or(String::new(), |user| format!(", in use by {user}"));
    Err(Failure::Failed(format!(
        "{} is still attached{user}",
        device.display()
    )))
}
