//! Lists and controls all devices of one `repld` on this host, for other verbs.

use std::path::{Path, PathBuf};

use repl_base::Failure;
use repl_cluster::admin::client::as_it_runs;
use repl_cluster::config::Node;
use repl_cluster::host::mount_table::Mount;
use serde::{Deserialize, Serialize};

use super::attachment::Attachment;
use super::block::{is_read_only, mounted_at, mounts, user};
use super::holder::{self, control};
use super::state::State;
use super::{Method, server};

/// The reason why a device cannot reconnect, with the remedy.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Obstacle {
    #[error("has no holder: repeat its replctl attach")]
    NoHolder,
    #[error("uses nbdfuse, which cannot reconnect: attach the volume as /dev/nbdN")]
    Fuse,
    #[error("is read-only, and cannot reconnect: detach it")]
    ReadOnly,
    #[error("cannot reconnect, because the kernel has no NBD over netlink here: detach it")]
    NoNetlink,
    #[error("has no write lease: run replctl upgrade, then detach it and attach it again")]
    NoLease,
}

/// Returns the attached devices of the `repld` at `socket`, each with its volume.
pub(super) fn records(socket: &Path) -> impl Iterator<Item = (State, String)> {
    State::all().filter_map(move |state| {
        let volume = state.volume_at(socket)?;
        state.is_attached().then_some((state, volume))
    })
}

/// A volume that is attached on this host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attached {
    /// The name of the volume.
    pub volume: String,
    /// The path of the device.
    pub device: String,
    /// The mount points of the file system on the device.
    pub mounted: Vec<String>,
}

/// Returns the volumes of a node that are attached on this host.
pub fn attached(node: &Node) -> Vec<Attached> {
    let describe = |(state, volume): (State, String)| Attached {
        volume,
        device: state.device().display().to_string(),
        mounted: mounted_at(state.device()),
    };
    let socket = as_it_runs(node).nbd_socket();
    records(&socket).map(describe).collect()
}

/// Like [`attached`], with the used devices of `nbd-client`.
pub fn with_plain(node: &Node) -> Vec<Attached> {
    let mut all = attached(node);
    for used in repl_cluster::node::attached::used_devices(&as_it_runs(node)) {
        if !State::of(used.path()).exists() {
            all.push(Attached {
                volume: used.volume().to_owned(),
                device: used.path().display().to_string(),
                mounted: mounted_at(used.path()),
            });
        }
    }
    all
}

/// Returns this host's mounts of one volume of a node.
pub(crate) fn mounts_of(node: &Node, volume: &str) -> Vec<Mount> {
    let socket = as_it_runs(node).nbd_socket();
    let own = records(&socket).filter(|(state, _)| state.has_volume(volume, &socket));
    own.flat_map(|(state, _)| mounts(state.device())).collect()
}

/// Returns a device of a node that has a user, also one that has lost its server, and that user.
pub fn in_use(node: &Node) -> Option<(PathBuf, String)> {
    let socket = as_it_runs(node).nbd_socket();
    let mut own = State::all().filter(|state| state.volume_at(&socket).is_some());
    own.find_map(|state| Some((state.device().to_owned(), user(state.device())?)))
}

/// An attached device, and whether it survives a restart of its `repld`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Device {
    /// The path of the device.
    pub device: PathBuf,
    /// The name of the volume.
    pub volume: String,
    /// Why the device cannot reconnect, and the remedy. `None` if it can.
    pub obstacle: Option<String>,
}

/// Returns the devices of the `repld` at this NBD socket, without those that have failed for good.
pub fn devices(socket: &Path) -> Vec<Device> {
    working_devices(records(socket))
}

/// Returns the devices that cannot reconnect only because they were attached below feature level 2.
pub fn without_lease(socket: &Path) -> Vec<PathBuf> {
    let states = records(socket).map(|(state, _)| state);
    let found = states
        .filter(|state| state.failure().is_none() && obstacle(state) == Some(Obstacle::NoLease));
    found.map(|state| state.device().to_owned()).collect()
}

fn working_devices(records: impl Iterator<Item = (State, String)>) -> Vec<Device> {
    let working = records.filter(|(state, _)| state.failure().is_none());
    let describe = |(state, volume): (State, String)| Device {
        device: state.device().to_owned(),
        obstacle: obstacle(&state).map(|why| format!("{} {why}", state.device().display())),
        volume,
    };
    working.map(describe).collect()
}

fn obstacle(state: &State) -> Option<Obstacle> {
    Some(match control::report(state) {
        Some(_) => return None,
        None if state.is_held() => Obstacle::NoHolder,
        None if state.method() == Method::Fuse => Obstacle::Fuse,
        None if is_read_only(state.device()) => Obstacle::ReadOnly,
        None if Attachment::of(state).is_some() => Obstacle::NoNetlink,
        None => Obstacle::NoLease,
    })
}

/// Returns why a new holder would not reach the Primary, for each device of the `repld` at this NBD
/// socket that uses another host. Such a connection ends with its holder.
pub fn holder_obstacles(socket: &Path) -> Vec<String> {
    let obstacle = |(state, _): (State, String)| {
        let report = control::report(&state).filter(|r| r.connected && r.remote)?;
        let name = report.server.or_else(|| server::primary(socket))?;
        let why = holder::try_remote(&Attachment::of(&state)?, &name).err()?;
        let device = state.device().display();
        Some(format!("{device} could not reconnect to {name} ({why})"))
    };
    records(socket).filter_map(obstacle).collect()
}

/// Has the holder of each device of the `repld` at this NBD socket replace itself with the
/// installed program, and starts the missing ones. Returns their devices.
pub fn replace_holders(socket: &Path) -> Result<Vec<PathBuf>, Failure> {
    let held = records(socket).filter(|(state, _)| state.is_held());
    let replace = |(state, _): (State, _)| control::replace(&state).map(|()| state.device().into());
    // One failure does not keep the other holders on the old program.
    let results: Vec<_> = held.map(replace).collect();
    results.into_iter().collect()
}

/// Fails the devices whose I/O waits for the `repld` at this NBD socket, so that their users can
/// end. Works without running holders.
pub fn fail_waiting(socket: &Path) {
    for (state, volume) in records(socket).filter(|(state, _)| state.is_held()) {
        let is_waiting = match control::report(&state) {
            Some(report) if !report.connected => true,
            Some(report) if report.remote => false,
            // A holder may not have noticed the end of its connection yet.
            _ => server::has_no_clients(socket, &volume),
        };
        if is_waiting {
            control::fail(&state, "its repld has stopped serving, and was given up");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::attach::state::Mark;
    use crate::attach::tests::holder_with;

    #[test]
    fn a_failed_device_is_no_obstacle_to_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let states = ["failed", "working"].map(|name| State::in_dir(&dir, name));
        states[0].record_failure("the lease has ended");
        let found = working_devices(states.into_iter().map(|state| (state, "db".to_owned())));
        assert_eq!(
            Vec::from_iter(found.into_iter().map(|found| found.device)),
            [dir.path().join("working")]
        );
    }

    #[test]
    fn a_device_survives_a_restart_only_with_a_holder() {
        let dir = tempfile::tempdir().unwrap();
        let state = State::in_dir(&dir, "device");
        assert!(obstacle(&state).unwrap().to_string().contains("nbdfuse"));
        state.set(Mark::Held).unwrap();
        assert!(
            obstacle(&state)
                .unwrap()
                .to_string()
                .contains("has no holder")
        );
        let _holder = holder_with(&state, true, "");
        assert_eq!(obstacle(&state), None);
    }
}
