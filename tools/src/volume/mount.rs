//! Attaches and mounts a volume for a verb, and undoes that. The supervisor runs the same commands
//! as steps that it can cancel.

use std::ffi::OsStr;
use std::path::Path;
use std::process::Command;

use nbd_server::config::{Config, Node};
use nbd_server::internal::host::mount_table;

use crate::Failure;
use crate::system::programs::{CHANGE, UNLIMITED, output, replctl};

/// Runs `replctl attach ARGS...`, which has its own time-out.
pub(crate) fn attach(
    config: &Config,
    node: &Node,
    args: &[impl AsRef<OsStr>],
) -> Result<(), Failure> {
    output(replctl(config, node).arg("attach").args(args), UNLIMITED).map(drop)
}

pub(crate) fn detach(config: &Config, node: &Node, device: &str) -> Result<(), Failure> {
    output(replctl(config, node).args(["detach", device]), UNLIMITED).map(drop)
}

/// Returns the command `mount OPTIONS... PATHS...`.
pub(crate) fn command(options: &[&str], paths: &[&Path]) -> Command {
    let mut mount = Command::new("mount");
    mount.args(options).args(paths);
    mount
}

pub(crate) fn mount(options: &[&str], paths: &[&Path]) -> Result<(), Failure> {
    output(&mut command(options, paths), CHANGE).map(drop)
}

pub(crate) fn unmount(options: &[&str], point: impl AsRef<OsStr>) -> Result<(), Failure> {
    output(Command::new("umount").args(options).arg(point), CHANGE).map(drop)
}

/// Returns the mounts of this process, or none if the table cannot be read.
pub(crate) fn table() -> Vec<mount_table::Mount> {
    mount_table::parse(&mount_table::read().unwrap_or_default())
}
