//! Attaches and mounts a volume for a verb, and undoes that. The supervisor runs the same commands
//! as steps that it can cancel.

use std::ffi::OsStr;
use std::io;
use std::path::Path;
use std::process::Command;

use repl_base::Failure;
use repl_base::system::anchor::Anchor;
use repl_base::system::mounts::Mounted;
use repl_base::system::programs::{CHANGE, UNLIMITED, make_change, output, replctl};
use repl_base::system::tree::cannot;
use repl_cluster::config::{Config, Node};

/// Runs `replctl attach ARGS...`, which has its own time-out.
pub fn attach(config: &Config, node: &Node, args: &[impl AsRef<OsStr>]) -> Result<(), Failure> {
    make_change(replctl(config, node).arg("attach").args(args), UNLIMITED)
}

pub fn detach(config: &Config, node: &Node, device: &str) -> Result<(), Failure> {
    make_change(replctl(config, node).args(["detach", device]), UNLIMITED)
}

/// Returns the command `mount OPTIONS... PATHS...`.
pub fn command(options: &[&str], paths: &[&Path]) -> Command {
    let mut mount = Command::new("mount");
    mount.args(options).args(paths);
    mount
}

pub fn mount(options: &[&str], paths: &[&Path]) -> Result<(), Failure> {
    output(&mut command(options, paths), CHANGE).map(drop)
}

/// Returns the command that mounts a device, or the path of another anchor, on a directory.
pub fn command_on(options: &[&str], source: &Path, point: &Anchor) -> Command {
    command(
        &[options, &["--no-canonicalize"]].concat(),
        &[source, &point.path()],
    )
}

/// Mounts a device, or binds a directory, on a directory that other accounts may be able to reach.
pub fn mount_on(options: &[&str], source: &Path, point: &Path) -> Result<(), Failure> {
    let source = Anchor::open(source).map_err(cannot("open", source))?;
    let point = Anchor::create(point, 0o755).map_err(cannot("mount on", point))?;
    // The mount table shows this name, by which the device's mounts are found.
    let name = match source.facts().is_dir() {
        true => source.path(),
        false => source.real().to_owned(),
    };
    make_change(&mut command_on(options, &name, &point), CHANGE)
}

/// Unmounts the topmost mount on `point`, which is a path from the mount table.
pub fn unmount(point: impl AsRef<Path>) -> Result<(), Failure> {
    let point = point.as_ref();
    let unmount = |top: Mounted| top.unmount(CHANGE, &|| false).map_err(io::Error::other);
    Mounted::at(point)
        .and_then(unmount)
        .map_err(cannot("unmount", point))
}
