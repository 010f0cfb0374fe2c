//! `replctl drbd`: moves a DRBD resource to this cluster in place, and back.
//!
//! A disk always has one owner. DRBD's metadata is erased before `repld` can start on the disk, and
//! the node's metadata is removed before DRBD gets the disk back.

mod adopt;
pub(crate) mod cib;
mod resource;
mod revert;
mod state;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::process::{Command, Stdio};

use clap::Subcommand;
use nbd_server::config::{Config, Node, NodeRole};
use nbd_server::shell::quoted;

pub(crate) use self::resource::{Disk, Resource};
pub(crate) use self::revert::Adoption;
pub(crate) use self::state::State;
use crate::Failure;

/// The arguments of `replctl drbd`.
#[derive(Debug, clap::Args)]
pub(crate) struct DrbdArgs {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Take over this host's DRBD disks with their data
    ///
    /// Unmount the file system and demote DRBD first. The command is refused unless all DRBD hosts
    /// are connected, Secondary and UpToDate. It stops DRBD on this host, and erases its metadata
    /// here. The disks of the other hosts are not touched.
    ///
    /// New writes have only one copy until another host has joined.
    Adopt(Takeover),
    /// Give up this host's DRBD copy, and join the cluster
    ///
    /// This ends the way back to DRBD. Writes that DRBD has accepted here since the adoption are
    /// lost. Confirm with the DRBD resource's name as one line on stdin.
    ///
    /// The disks are read once, so that only the differences are copied. Afterwards, run replctl
    /// replace on the Primary.
    Join(Takeover),
    /// Give the adopted disks back to DRBD, with all later writes
    ///
    /// Run it on the host that adopted the disks, before another data node has joined. Unmount,
    /// detach and stop repld first. DRBD is then Primary here, and not connected. The command
    /// prints the steps that copy the data to the other hosts.
    Revert {
        /// Name of the DRBD resource
        resource: String,
    },
}

#[derive(Debug, clap::Args)]
struct Takeover {
    /// Name of the DRBD resource
    resource: String,
    /// Also start repld now and at every boot; adopt then promotes the node
    #[arg(long)]
    start: bool,
    /// Overwrite a journal that is left from an earlier attempt, or a journal device that is not blank
    #[arg(long)]
    wipe: bool,
}

/// Runs `replctl drbd`. `confirm` asks whether this host's copy of a DRBD resource may be given up.
pub(crate) fn run(
    config: &Config,
    node: &Node,
    args: &DrbdArgs,
    confirm: &dyn Fn(&str) -> Result<(), Failure>,
) -> Result<(), Failure> {
    if node.role != NodeRole::Data {
        return Err(Failure::Usage(format!(
            "{} is a witness and has no disks: run replctl create for it",
            node.name
        )));
    }
    match &args.verb {
        Verb::Adopt(args) => adopt::adopt(config, node, args),
        Verb::Join(args) => adopt::join(config, node, args, confirm),
        Verb::Revert { resource } => revert::revert(config, node, resource),
    }
}

/// Runs a program and returns its output. A failure has the program's own message.
fn output_of(program: &str, args: &[&str]) -> Result<String, Failure> {
    let line = Vec::from_iter(args.iter().map(|word| quoted(word))).join(" ");
    let ended = Command::new(program)
        .args(args)
        .stdin(Stdio::null())
        .output();
    let ended = ended.map_err(|error| {
        Failure::Failed(format!(
            "cannot run {program}: {error}; run this as root on a DRBD host"
        ))
    })?;
    if !ended.status.success() {
        let why = String::from_utf8_lossy(&ended.stderr);
        return Err(Failure::Failed(format!(
            "`{program} {line}` failed: {}",
            why.trim()
        )));
    }
    Ok(String::from_utf8_lossy(&ended.stdout).into_owned())
}

/// Runs `drbdadm WORDS... RESOURCE`.
fn drbdadm(words: &[&str], resource: &str) -> Result<String, Failure> {
    output_of("drbdadm", &[words, &[resource]].concat())
}

/// Returns the logical sector size of a block device, which its file system may rely on.
pub(crate) fn sector_bytes(disk: &Path) -> u32 {
    let text = output_of("blockdev", &["--getss", &disk.to_string_lossy()]);
    text.ok()
        .and_then(|text| text.trim().parse().ok())
        .unwrap_or(512)
}
