//! Chooses and follows a device, for callers that attach a volume without an operator.

use std::path::{Path, PathBuf};

use repl_base::system::programs::{is_in_path, missing};
use repl_cluster::admin::client::as_it_runs;
use repl_cluster::config::Node;

use super::attachment::Attachment;
use super::block::{is_read_only, opener, user};
use super::devices::records;
use super::holder::control;
use super::state::State;
use super::{Method, fuse, programs};

/// The module creates this many devices unless it is configured otherwise.
const KERNEL_DEVICES: u32 = 16;

/// Returns the writable device that the volume has on this host, or else a free one. That is a
/// kernel device if the host has the kernel's NBD client, and otherwise a link for nbdfuse.
pub fn device_for(node: &Node, volume: &str) -> PathBuf {
    let node = as_it_runs(node);
    let socket = node.nbd_socket();
    let present = records(&socket).filter(|(_, name)| name == volume);
    let mut present = present.map(|(state, _)| state.device().to_owned());
    if let Some(device) = present.find(|device| works(device) && !is_read_only(device)) {
        return device;
    }
    let kernel = |index: u32| PathBuf::from(format!("/dev/nbd{index}"));
    let link = |index: u32| node.run_dir.join(format!("{volume}.{index}.dev"));
    let free = if why_fuse().is_none() {
        // Operators and their scripts count up from /dev/nbd0, so begin at the other end.
        let indexes = (0..KERNEL_DEVICES).rev().chain(KERNEL_DEVICES..);
        indexes.map(kernel).find(|device| is_free(device))
    } else {
        (0..).map(link).find(|device| is_free(device))
    };
    free.expect("only a few devices are in use")
}

/// Returns what the kernel's client lacks, if this host uses nbdfuse instead.
pub fn why_fuse() -> Option<String> {
    let first = Path::new("/dev/nbd0");
    let why = match programs::require(Method::Kernel, first) {
        Ok(()) if first.exists() => return None,
        _ if !is_in_path("nbd-client") => missing("nbd-client"),
        _ => "/dev/nbd0 is missing: install the kernel module nbd, and run modprobe nbd".to_owned(),
    };
    // With neither client, `attach` names what the kernel's client lacks.
    programs::require(Method::Fuse, first).ok().map(|()| why)
}

/// Whether a volume of the node is attached for writing through nbdfuse.
pub fn uses_fuse(node: &Node) -> bool {
    let socket = as_it_runs(node).nbd_socket();
    records(&socket).any(|(state, _)| {
        state.method() == Method::Fuse && works(state.device()) && !is_read_only(state.device())
    })
}

/// A program can keep a detached device open, and that device cannot be attached again.
fn is_free(device: &Path) -> bool {
    !State::of(device).is_attached()
        && (!device.exists() || user(device).is_none() && opener(device).is_none())
}

/// Whether the device is attached, and has not failed for good. Does no I/O on it.
pub fn works(device: &Path) -> bool {
    let state = State::of(device);
    state.is_attached() && state.failure().is_none() && !state.is_force_detached()
}

/// Returns the number of the device's write lease, if it has one.
pub fn lease_number(device: &Path) -> Option<u32> {
    Some(Attachment::of(&State::of(device))?.lease.number)
}

/// Whether the device survives the end of its connection.
pub fn reconnects(device: &Path) -> bool {
    State::of(device).is_held()
}

/// Fails all requests of the device, now and later, if it belongs to the `repld` at `socket`.
pub fn fail(socket: &Path, device: &Path, why: &str) {
    for (state, _) in records(socket).filter(|(state, _)| state.device() == device) {
        match state.method() {
            Method::Kernel => control::fail(&state, why),
            _ => fuse::kill_nbdfuse(&state),
        }
    }
}
