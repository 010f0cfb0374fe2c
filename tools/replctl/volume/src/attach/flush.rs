//! Writes the cache of the file systems on a device, before the device loses its server.
//!
//! `umount` flushes only the last mount of a file system, and a container may have another one in
//! its own namespace. So the flush goes through the block device, and needs no mount.

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use repl_base::system::paths::entries_in;
use repl_cluster::host::child::{self, Waited};

use super::block::{is_read_only, user};
use super::devices::records;
use super::leftovers::stack_of;
use super::state::{Mark, State};
use super::{server, works};

/// The interval at which a flush checks whether it is still wanted.
const PERIOD: Duration = Duration::from_millis(200);

/// Flushes all devices of the `repld` at `socket`, as long as that node can commit.
pub fn all(socket: &Path, limit: Duration) {
    let deadline = Instant::now() + limit;
    records(socket).for_each(|(state, _)| while_served(&state, deadline));
}

/// Flushes a device, as long as the `repld` of this host can commit.
pub(super) fn while_served(state: &State, deadline: Instant) {
    if let Some((_, socket)) = state
        .volume_and_socket()
        .filter(|_| !state.has(Mark::Point))
    {
        let cancel = || Instant::now() >= deadline || !server::commits(&socket);
        device(state.device(), &cancel);
    }
}

/// Flushes a device that is still in use, until `cancel` holds.
pub fn device(device: &Path, cancel: &dyn Fn() -> bool) {
    if !works(device) || is_read_only(device) || cancel() || !is_used(device, cancel) || cancel() {
        return;
    }
    let stack = stack_of(&State::of(device));
    let names = stack.iter().rev().filter_map(|block| block.file_name());
    let nodes = Vec::from_iter(
        names
            .map(|name| Path::new("/dev").join(name))
            .filter(|node| node.exists()),
    );
    let mut sync = Command::new("sync");
    // btrfs ignores the flush of its device, so it needs a sync of all file systems.
    if !nodes.iter().any(|node| is_btrfs(node)) {
        sync.args(&nodes);
    }
    let is_flushed = run(
        Command::new("blockdev").arg("--flushbufs").args(&nodes),
        cancel,
    );
    if !(run(&mut sync, cancel) && is_flushed) {
        let device = device.display();
        eprintln!(
            "replctl: warning: {device} could not be flushed, so writes that were not synced may be lost"
        );
    }
}

/// Whether the device has a user. The answer needs an `open`, and the first one after a size change
/// reads the partition table. Without a server that waits until the device fails.
fn is_used(device: &Path, cancel: &dyn Fn() -> bool) -> bool {
    let ((sender, answer), device) = (channel(), device.to_owned());
    let ask = move || sender.send(user(&device).is_some());
    drop(std::thread::Builder::new().spawn(ask));
    loop {
        match answer.recv_timeout(PERIOD) {
            Err(RecvTimeoutError::Timeout) if !cancel() => {}
            // A needless flush does no harm.
            result => return result.unwrap_or(true),
        }
    }
}

fn is_btrfs(node: &Path) -> bool {
    let name = node.file_name().unwrap_or_default();
    entries_in("/sys/fs/btrfs").any(|system| system.path().join("devices").join(name).exists())
}

/// Returns whether the command succeeds before `cancel` holds.
fn run(command: &mut Command, cancel: &dyn Fn() -> bool) -> bool {
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    let Ok(mut program) = command.spawn() else {
        return false;
    };
    while child::wait(&program, PERIOD, || false) != Waited::Exited {
        if cancel() {
            // A process that waits for a device ends only when that device fails.
            let _ = std::thread::Builder::new().spawn(move || program.wait());
            return false;
        }
    }
    program.wait().is_ok_and(|status| status.success())
}
