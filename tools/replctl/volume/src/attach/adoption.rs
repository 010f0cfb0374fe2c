//! Gives a device of the stock `nbd-client` a write lease, a record and a holder (protocol W11).
//!
//! `repld` starts `replicator-adopt@.service`, which runs this, when such a device appears on its
//! socket. When the device ends, its holder removes the record, and it is a plain device again.

use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use repl_base::Failure;
use repl_cluster::admin::ExitCode;
use repl_cluster::admin::client::{Client, ClientError, as_it_runs};
use repl_cluster::admin::lease::{self as leases, Lease, LeaseError};
use repl_cluster::config::{Config, Node};
use repl_cluster::host::bounded;
use repl_cluster::node::attached::{Candidate, candidates};

use super::attachment::Attachment;
use super::holder::control;
use super::lock::Lock;
use super::sectors::Sectors;
use super::state::{Mark, State};
use super::{AttachRequest, BLOCK_BYTES_DEFAULT, PAUSE, kernel, lease, name, nbd_device, server};

/// The pause between two attempts grows to this, because another writer may stay for days.
const PAUSE_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    /// The device has a holder, or will never get one.
    Settled,
    /// The volume has another writer or lease, or the Primary has no majority.
    Later,
}

/// Returns when no device of the node waits for its adoption.
pub fn adopt_devices(config: &Config, node: &Node) -> Result<(), Failure> {
    let node = as_it_runs(node);
    let (mut settled, mut pause) = (Vec::new(), PAUSE);
    while !lease::is_managed(config, &node) {
        let mut open = candidates(&node);
        open.retain(|candidate| !settled.contains(candidate));
        if open.is_empty() {
            break;
        }
        let mut waits = false;
        for candidate in open {
            match adopt(config, &node.nbd_socket(), &candidate)? {
                Outcome::Settled => settled.push(candidate),
                Outcome::Later => waits = true,
            }
        }
        if waits {
            sleep(pause);
            pause = PAUSE_MAX.min(pause + PAUSE);
        }
    }
    Ok(())
}

/// Each step can be repeated, so the next run completes an interrupted one.
fn adopt(config: &Config, socket: &Path, candidate: &Candidate) -> Result<Outcome, Failure> {
    let device = Path::new("/dev").join(&candidate.setup.name);
    let state = State::of(&device);
    let Some(lock) = Lock::take(&device, Instant::now()) else {
        return Ok(Outcome::Later);
    };
    let adopted = Attachment::of(&state).and_then(|attachment| attachment.adopted);
    let is_known = adopted.as_ref() == Some(&candidate.setup);
    if !is_known && control::report(&state).is_some() {
        // The holder of the device's last use is about to end.
        return Ok(Outcome::Later);
    }
    let is_of_attach = state.recorded().is_some() && !state.has(Mark::Adopted);
    if is_of_attach || state.recorded().is_some() && state.failure().is_some() {
        return Ok(Outcome::Settled);
    }
    if !is_known {
        // The kernel refuses this for a device of `nbd-client -L`, and for a disconnected one.
        if !candidate.setup.lasts() || set_waiting(&device, false).is_err() {
            return Ok(Outcome::Settled);
        }
        let lease = match take_lease(socket, candidate) {
            Ok(lease) => lease,
            Err(outcome) => return Ok(outcome),
        };
        record(&state, socket, candidate, lease)?;
    }
    name::of(config, &candidate.volume).inspect(|name| name::give(name, &device));
    state.set(Mark::Held)?;
    control::start(&state)?;
    drop(lock);
    // Newer kernels first wait for all requests, so the holder has to run by now.
    if candidate.setup.lasts() {
        let _ = kernel::resend_soon(&device, true);
    }
    Ok(Outcome::Settled)
}

fn set_waiting(device: &Path, waits: bool) -> std::io::Result<()> {
    nbd_device::netlink(device, None)?.set_waiting(waits)
}

fn take_lease(socket: &Path, candidate: &Candidate) -> Result<Lease, Outcome> {
    let (volume, inode) = (&candidate.volume, candidate.socket_inode);
    // The connection has ended with the `repld` that had it.
    let mut admin = Client::connect(&server::admin_socket(socket)).map_err(|_| Outcome::Settled)?;
    leases::adopt(&mut admin, volume, inode, lease::COMMIT_TIMEOUT).map_err(|error| {
        let is_final = match &error {
            LeaseError::Refused(refusal) => {
                let is_waiting = refusal.code == ExitCode::InUse || server::is_primary(socket);
                refusal.code == ExitCode::Usage || !is_waiting
            }
            LeaseError::Client(ClientError::Closed) | LeaseError::Unsupported => true,
            _ => false,
        };
        if !is_final {
            return Outcome::Later;
        }
        let name = &candidate.setup.name;
        eprintln!(
            "replctl: warning: /dev/{name} gets no holder, and fails when repld restarts: {error}"
        );
        Outcome::Settled
    })
}

fn record(
    state: &State,
    socket: &Path,
    candidate: &Candidate,
    lease: Lease,
) -> Result<(), Failure> {
    let device = state.device();
    let block_bytes = bounded::text(nbd_device::attribute(device, "queue/logical_block_size"));
    let block_bytes = block_bytes.ok().and_then(|text| text.trim().parse().ok());
    let block_bytes = block_bytes.unwrap_or(BLOCK_BYTES_DEFAULT);
    state.remove();
    state.set(Mark::Adopted)?;
    state.record_pid(&nbd_device::attaching_pid(device).unwrap_or_default())?;
    state.record(&AttachRequest {
        volume: &candidate.volume,
        socket,
        device,
        sectors: Sectors::Given(block_bytes),
        read_only: false,
    })?;
    state.record_time()?;
    let attachment = Attachment {
        lease,
        socket: PathBuf::from(socket),
        block_size: block_bytes,
        // A script that promotes another host and connects `nbd-client` there must get the volume.
        follows: None,
        adopted: Some(candidate.setup.clone()),
    };
    lease::record(state, &attachment)
}

/// Removes the record of an adopted device that has ended. A running `detach` does that itself.
pub(super) fn forget(state: &State) {
    let Some(_lock) = Lock::take(state.device(), Instant::now()) else {
        return;
    };
    kernel::restore_resend_time(state.device());
    name::remove(state.device());
    lease::release(state);
    state.remove();
}
