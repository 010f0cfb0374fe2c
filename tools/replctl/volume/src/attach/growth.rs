//! Passes a volume's new size on to its device on this host, and to the file system on it.

use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use repl_base::Failure;
use repl_base::system::programs;
use repl_cluster::admin::client::{as_it_runs, status_of};
use repl_cluster::config::Node;
use repl_cluster::host::mount_table::Mount;

use super::devices::records;
use super::holder::control;
use super::state::State;
use super::{Method, PAUSE, block, nbd_device, run_within};

/// How long a holder may take to grow its device.
const HOLDER_TIMEOUT: Duration = Duration::from_secs(30);

/// A mounted file system that can grow, as the command that grows it.
struct Growable {
    program: &'static str,
    target: String,
}

impl Growable {
    fn on(state: &State) -> Result<Self, String> {
        let device = state.device().display().to_string();
        if state.method() == Method::Fuse {
            return Err(format!("{device} uses nbdfuse, which keeps its size"));
        }
        Self::among(device, block::mounts(state.device()))
    }

    fn among(device: String, mounts: Vec<Mount>) -> Result<Self, String> {
        let Some(mount) = mounts.into_iter().find(|mount| mount.is_writable) else {
            return Err(format!("{device} is not mounted read-write"));
        };
        let (program, target) = match mount.kind.as_str() {
            "ext3" | "ext4" => ("resize2fs", device),
            "xfs" => ("xfs_growfs", mount.point.display().to_string()),
            kind => return Err(format!("{device} has {kind}, not ext4 or XFS")),
        };
        if !programs::is_in_path(program) {
            return Err(programs::missing(program));
        }
        Ok(Self { program, target })
    }
}

/// Returns the working device of a volume on this host.
fn device_of(node: &Node, volume: &str) -> Option<State> {
    working_device(records(&as_it_runs(node).nbd_socket()), volume)
}

fn working_device(
    mut records: impl Iterator<Item = (State, String)>,
    volume: &str,
) -> Option<State> {
    // An empty export name selects the only volume.
    let is_match = |name: &str| name.is_empty() || name == volume;
    let found = records.find(|(state, name)| is_match(name) && state.failure().is_none());
    found.map(|(state, _)| state)
}

fn growable(node: &Node, volume: &str) -> Result<Growable, String> {
    let state = device_of(node, volume);
    Growable::on(&state.ok_or_else(|| format!("{volume} is not attached on this host"))?)
}

/// Fails unless `resize --grow` could grow the volume's file system. Call it before the resize.
pub fn check_growable(node: &Node, volume: &str) -> Result<(), Failure> {
    growable(node, volume).map(drop).map_err(|why| {
        failed!(
            "nothing was resized, because {why}. Correct that, or resize without --grow and grow \
             the file system yourself"
        )
    })
}

/// Gives the volume's device on this host its new size, and with `grow` the file system too.
/// Without `grow`, a device that keeps its size only causes a warning.
pub fn follow_resize(node: &Node, volume: &str, grow: bool) -> Result<(), Failure> {
    let incomplete = |why: String| format!("{volume} is resized, but {why}");
    if let Some(state) = device_of(node, volume)
        && let Err(why) = grow_device(node, volume, &state)
    {
        if grow {
            return Err(Failure::Failed(incomplete(why)));
        }
        eprintln!("replctl: warning: {}", incomplete(why));
    }
    if !grow {
        return Ok(());
    }
    let Growable { program, target } =
        growable(node, volume).map_err(|why| Failure::Failed(incomplete(why)))?;
    run_within(programs::UNLIMITED, program, &[target.as_ref()])
        .map(drop)
        .map_err(|failure| {
            Failure::Failed(incomplete(format!(
                "its file system is not: {failure}. Correct that, and run {program} {target}"
            )))
        })
}

fn grow_device(node: &Node, volume: &str, state: &State) -> Result<(), String> {
    let device: &Path = state.device();
    let keeps = |why: String| {
        let device = device.display();
        format!("{device} keeps its size ({why}): detach it and attach it again")
    };
    let status = status_of(node).map_err(|error| keeps(error.to_string()))?;
    let volume = status.volumes.iter().find(|v| v.name == volume);
    let Some(bytes) = volume.map(|v| v.size).filter(|b| *b > block::bytes(device)) else {
        return Ok(());
    };
    if state.method() == Method::Fuse {
        return Err(keeps("nbdfuse cannot change it".to_owned()));
    }
    if state.is_held() {
        await_holder(state, bytes)?;
    } else {
        let nbd = nbd_device::netlink(device, nbd_device::identifier(device));
        nbd.and_then(|nbd| nbd.set_size_or_fail(bytes))
            .map_err(|error| keeps(format!("netlink: {error}")))?;
    }
    // The next process that opens the device reads its partition table. That must not be a
    // `detach` at a time when the device has no server.
    block::is_usable(device);
    Ok(())
}

/// Waits until the holder has grown the device, and has connected it again. No other process can
/// change the size safely.
fn await_holder(state: &State, bytes: u64) -> Result<(), String> {
    control::start(state).map_err(|failure| failure.to_string())?;
    let (device, deadline) = (state.device(), Instant::now() + HOLDER_TIMEOUT);
    let is_settled = || control::report(state).is_some_and(|r| r.connected && !r.resizing);
    while !(block::bytes(device) >= bytes && is_settled()) {
        let device = device.display();
        if let Some(why) = state.failure() {
            return Err(format!("{device} is disconnected for good: {why}"));
        }
        if Instant::now() >= deadline {
            return Err(format!(
                "{device} is not connected with the new size yet: it grows as soon as a Primary \
                 serves it. See replctl status, then repeat this command"
            ));
        }
        sleep(PAUSE / 5);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    #[test]
    fn the_working_device_is_of_the_volume_and_has_not_failed() {
        let found = |volumes: [&str; 3], volume| {
            let dir = tempfile::tempdir().unwrap();
            let states = ["failed", "second", "third"].map(|name| State::in_dir(&dir, name));
            states[0].record_failure("the lease has ended");
            let records = states.into_iter().zip(volumes.map(str::to_owned));
            working_device(records, volume).map(|state| state.name().to_owned())
        };
        assert_eq!(found(["db", "rec", "db"], "db").unwrap(), "third.record");
        assert_eq!(found(["", "", "db"], "db").unwrap(), "second.record");
        assert_eq!(found(["db", "db2", "rec"], "db"), None);
    }

    #[test]
    fn only_a_writable_mount_of_ext4_or_xfs_can_grow() {
        let grown = |kind: &str, is_writable| {
            let mount = |point: &str, is_writable| {
                let mode = if is_writable { "rw" } else { "ro" };
                let line = format!("21 1 43:0 / {point} {mode} - {kind} /dev/nbd0 rw\n");
                block::mounts_in(&line, "43:0").remove(0)
            };
            let mounts = vec![mount("/ro", false), mount("/srv", is_writable)];
            Growable::among("nbd0".to_owned(), mounts).map(|found| (found.program, found.target))
        };
        assert_eq!(
            grown("ext4", false).unwrap_err(),
            "nbd0 is not mounted read-write"
        );
        assert_eq!(
            grown("ext2", true).unwrap_err(),
            "nbd0 has ext2, not ext4 or XFS"
        );
        for (kind, program, target) in [
            ("ext3", "resize2fs", "nbd0"),
            ("ext4", "resize2fs", "nbd0"),
            ("xfs", "xfs_growfs", "/srv"),
        ] {
            let expected = match programs::is_in_path(program) {
                true => Ok((program, target.to_owned())),
                false => Err(programs::missing(program)),
            };
            assert_eq!(grown(kind, true), expected);
        }
    }

    #[test]
    fn a_device_of_nbdfuse_cannot_grow() {
        let dir = tempfile::tempdir().unwrap();
        let state = State::in_dir(&dir, "device");
        assert!(Growable::on(&state).err().unwrap().contains("uses nbdfuse"));
    }
}
