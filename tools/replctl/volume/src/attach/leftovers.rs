//! Removes the devices that a failover command has left attached, and their mounts.
//!
//! `attach` marks a device when it runs below the supervisor of a failover command. Only marked
//! devices are removed. The kernel does not record which process made a mount, so a mount counts as
//! the command's if it depends on such a device: see [`tree`].

mod tree;

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use repl_base::Failure;
use repl_base::system::mounts::Mounted;
use repl_base::system::owner::Owner;
use repl_base::system::paths::{entries_in, real};
use repl_cluster::host::lossy;
use repl_cluster::host::mount_table::{self, Mount};

use super::detach::{DetachArgs, detach};
use super::state::{Mark, State};
use super::{Method, PAUSE, fuse, run, user};

/// How long the file systems may take to write their cache. Their devices are failed afterwards.
pub const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a supervisor may take to kill its command after `auto-failover` has died.
const OWNER_TIMEOUT: Duration = Duration::from_secs(5);
/// The time-out of each detach, in seconds.
const DETACH_TIMEOUT_S: u64 = 4;

/// Marks the device if this process belongs to a failover command. A device that is in use already
/// stays unmarked, because its mounts are not the command's.
pub(super) fn mark(state: &State, socket: &Path) -> Result<(), Failure> {
    match Owner::of_this_process() {
        Some(owner) if !state.is_attached() || user(state.device()).is_none() => {
            state.record_command(&format!("{}\n{}", owner.pid(), socket.display()))
        }
        _ => Ok(()),
    }
}

/// Returns the supervisor whose command attached the device to the `repld` at `socket`.
fn owner(state: &State, socket: &Path) -> Option<Owner> {
    // Another program may have attached a device of that name since.
    state.recorded()?;
    let mark = state.command()?;
    let (pid, server) = mark.split_once('\n')?;
    let owner = Owner::with_pid(pid.parse().ok()?);
    (real(Path::new(server)) == real(socket)).then_some(owner)
}

/// Removes what ended commands have left of the `repld` at `socket`, and reports each step to
/// `say`.
pub fn remove(socket: &Path, say: &(dyn Fn(&str) + Sync)) {
    let deadline = Instant::now() + OWNER_TIMEOUT;
    let is_left = |state: &State| {
        let Some(owner) = owner(state, socket) else {
            return false;
        };
        while owner.runs_its_command() && Instant::now() < deadline {
            sleep(PAUSE);
        }
        !owner.runs_its_command()
    };
    remove_all(&Vec::from_iter(State::all().filter(is_left)), say);
}

/// Removes each volume's device and its mounts, unless that device serves something else by now.
pub fn remove_devices<'a>(
    socket: &Path,
    devices: impl Iterator<Item = (&'a str, &'a PathBuf)>,
    say: &(dyn Fn(&str) + Sync),
) {
    let own = devices.filter_map(|(volume, device)| {
        Some(State::of(device)).filter(|state| state.has_volume(volume, socket))
    });
    remove_all(&Vec::from_iter(own), say);
}

/// Removes a point and its mounts from a device that the service needs.
pub(super) fn evict_point(state: &State) {
    if state.has(Mark::Point) && state.recorded().is_some() {
        let device = state.device().display();
        eprintln!("replctl: detaching the point on {device}, because the live volume needs it");
        remove_all(std::slice::from_ref(state), &|_| ());
    }
}

fn remove_all(left: &[State], say: &(dyn Fn(&str) + Sync)) {
    if left.is_empty() {
        return;
    }
    let blocks: Vec<_> = left.iter().flat_map(stack_of).collect();
    let detach_all = || {
        for state in left.iter().filter(|state| state.exists()) {
            let args = DetachArgs {
                device: state.device().to_owned(),
                force: true,
                timeout: DETACH_TIMEOUT_S,
            };
            if let Err(failure) = detach(&args) {
                say(&failure.line());
            }
        }
    };
    std::thread::scope(|scope| {
        let release = scope.spawn(|| {
            unmount(&blocks, say);
            remove_mappings(&blocks, say);
        });
        let deadline = Instant::now() + FLUSH_TIMEOUT;
        while !release.is_finished() && Instant::now() < deadline {
            sleep(PAUSE / 10);
        }
        // Without a quorum an unmount waits for its last writes until the device fails them.
        if !release.is_finished() {
            detach_all();
        }
    });
    detach_all();
    for state in left {
        let device = state.device().display();
        say(&if state.exists() {
            format!(
                "the service has left {device} attached, and it is still in use: stop the programs \
                 that have files on it open, or the next start here can fail"
            )
        } else {
            format!("detached {device}, which the service had used")
        });
    }
}

/// Returns the sysfs directories of the device and of all devices on top of it, lowest first.
pub(super) fn stack_of(state: &State) -> Vec<PathBuf> {
    let device = match state.method() {
        Method::Kernel => Some(state.device().to_owned()),
        _ => fuse::live_loop_device(state),
    };
    let block = |name: &OsStr| Path::new("/sys/class/block").join(name);
    let mut stack = Vec::from_iter(device.as_deref().and_then(Path::file_name).map(block));
    let mut next = 0;
    while let Some(below) = stack.get(next).cloned() {
        let partitions = entries_in(below.clone()).filter(|e| e.path().join("partition").exists());
        let above = partitions.chain(entries_in(below.join("holders")));
        stack.extend(above.map(|entry| block(&entry.file_name())));
        next += 1;
    }
    stack
}

fn attribute(block: &Path, name: &str) -> Option<String> {
    Some(lossy::read(block.join(name)).ok()?.trim().to_owned())
}

/// Returns the log line for a volume's file system whose freeze an unmount had to end.
pub fn thaw_warning(point: &Path) -> String {
    format!(
        "warning: {} was frozen, and is thawed for its unmount: repeat any snapshot or backup that \
         was running",
        point.display()
    )
}

/// Unmounts everything that depends on these devices, from the top down.
fn unmount(blocks: &[PathBuf], say: &dyn Fn(&str)) {
    let numbers: Vec<_> = blocks.iter().filter_map(|b| attribute(b, "dev")).collect();
    let sources = blocks.iter().filter_map(|block| block.file_name());
    let sources: Vec<_> = sources.map(|name| Path::new("/dev").join(name)).collect();
    // The mounts of btrfs have a device number of their own.
    let is_own = |mount: &Mount| {
        let is_source = mount.source.starts_with("/") && sources.contains(&real(&mount.source));
        numbers.contains(&mount.device) || mount.kind == "btrfs" && is_source
    };
    let table = mount_table::read().unwrap_or_default();
    let mounts = tree::dependent(&table, is_own);
    let on = |mount: &Mount, program: &str, options: &[&str]| {
        let mounted = Mounted::find(mount).ok()?;
        let path = mounted.path();
        let options = options.iter().map(OsStr::new);
        let args: Vec<_> = options.chain([path.as_os_str()]).collect();
        Some(run(program, &args))
    };
    // After `mount --rbind /dev`, an unmount below the copy would also unmount below /dev.
    for mount in &mounts {
        if !is_own(mount) && mounts.iter().any(|child| child.parent == mount.id) {
            on(mount, "mount", &["--no-canonicalize", "--make-rslave"]);
        }
    }
    for mount in mounts.iter().rev() {
        // A frozen file system keeps its device after the unmount. The thaw of any other fails.
        if is_own(mount) && matches!(on(mount, "fsfreeze", &["--unfreeze"]), Some(Ok(_))) {
            say(&thaw_warning(&mount.point));
        }
        let point = mount.point.display();
        match on(mount, "umount", &["--no-canonicalize", "-i", "--lazy"]) {
            Some(Ok(_)) => say(&format!("unmounted {point}, which the service had left")),
            Some(Err(failure)) => say(&failure.line()),
            None => {}
        }
    }
}

/// Removes the LUKS and LVM mappings among these devices, from the top down.
fn remove_mappings(blocks: &[PathBuf], say: &dyn Fn(&str)) {
    for name in blocks.iter().rev().filter_map(|b| attribute(b, "dm/name")) {
        let args = ["remove", "--retry", "--", &name].map(OsStr::new);
        match run("dmsetup", &args) {
            Ok(_) => say(&format!("removed {name}, which the service had left")),
            Err(failure) => say(&failure.line()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    #[test]
    fn only_a_recorded_and_marked_device_of_this_repld_has_an_owner() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("nbd.sock");
        for (name, is_recorded, marked_at, has_owner) in [
            ("ours", true, Some(socket.as_path()), true),
            ("foreign", true, Some(dir.path()), false),
            ("unmarked", true, None, false),
            ("unrecorded", false, Some(socket.as_path()), false),
        ] {
            let state = State::in_dir(&dir, name);
            if is_recorded {
                state
                    .record(&crate::attach::tests::request("db", &socket))
                    .unwrap();
            }
            if let Some(server) = marked_at {
                state
                    .record_command(&format!("{}\n{}", std::process::id(), server.display()))
                    .unwrap();
            }
            assert_eq!(owner(&state, &socket).is_some(), has_owner, "{name}");
        }
    }
}
