//! `replctl drbd`: moves a DRBD resource to this cluster in place, and back.
//!
//! A disk always has one owner. DRBD's metadata is erased before `repld` can start on the disk, and
//! the node's metadata is removed before DRBD gets the disk back.
//!
//! [`switch`] and [`back`] run all checks, and then a list of actions that can be repeated. The
//! [`record`] has the step that was reached. [`adopt`] and [`revert`] are the disks' part of them.
//!
//! Only this workspace uses this crate. Nothing here is an interface.

#[macro_use]
extern crate repl_base;

mod adopt;
mod back;
mod daemon;
mod discard;
mod join;
mod metadata;
mod migration;
mod other_hosts;
mod pacemaker;
mod peers;
mod record;
mod revert;
mod role;
mod service;
mod starters;
mod status;
mod switch;
#[cfg(test)]
mod tests;

use std::path::PathBuf;

use clap::Subcommand;
use repl_base::Failure;
use repl_base::system::drbd::{Disk, Resource, State};
use repl_cluster::admin::Problem;
use repl_cluster::config::{Config, Node, NodeRole};

use self::migration::Migration;
use self::record::Record;
use self::starters::boot::BootUnits;
pub use self::status::{refuse_early_witness, warn_of_growth, with_progress};

/// The arguments of `replctl drbd`.
#[derive(Debug, clap::Args)]
pub struct DrbdArgs {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Move the service from DRBD to this host's node
    ///
    /// Run it on DRBD's Primary. It checks everything while the service runs. Then it stops the
    /// service, adopts the disks, starts repld, and starts the service again. Under Pacemaker it
    /// also converts the configuration. The other hosts keep their data, which DRBD 9 marks Outdated.
    ///
    /// If it is interrupted, run it again to continue, or run switch-back to undo it. New writes
    /// have only one copy until another host has joined.
    Switch(SwitchArgs),
    /// Return the service to DRBD, with all writes since the switch
    ///
    /// Run it on the host of the switch, before another data node is admitted. It checks
    /// everything while the service runs. Then it stops the service, gives the disks to DRBD, and
    /// starts the service again. DRBD then copies the whole disks to the other hosts.
    ///
    /// If it is interrupted, run it again to continue.
    SwitchBack(BackArgs),
    /// Give up this host's DRBD copy, and join the cluster
    ///
    /// This ends the way back to DRBD. It is refused if DRBD has served from this host since the
    /// switch. Confirm with the DRBD resource's name as one line on stdin.
    ///
    /// The disks are read once, so that only the differences are copied. Afterwards, run replctl
    /// drbd finish on the Primary.
    Join(JoinArgs),
    /// Admit the hosts that have joined, and then the witness
    ///
    /// Run it on the Primary. It waits until each host has the new writes. Under Pacemaker it then
    /// lets the service run on those hosts.
    Finish {
        /// Name of the DRBD resource
        resource: String,
        /// Run the checks and print the steps, but change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Discard this host's copy, so that DRBD copies from its Primary
    ///
    /// After the way back, run it on a host that has joined, or that has other writes than DRBD's
    /// Primary. It removes the node. Confirm with the DRBD resource's name as one line on stdin.
    ///
    /// If more than two hosts have a disk, it copies only from the Primary, and waits for that copy.
    /// If it is interrupted, run it again to continue.
    Discard {
        /// Name of the DRBD resource
        resource: String,
        /// Lose the writes that only this host has
        #[arg(long)]
        discard_writes: bool,
    },
    /// Only take over this host's DRBD disks: one step of switch
    ///
    /// Unmount the file system and demote DRBD first. The command is refused unless all DRBD hosts
    /// are connected, Secondary and UpToDate. It stops DRBD on this host, and erases its metadata
    /// here. The other hosts keep their data, which DRBD 9 marks Outdated.
    ///
    /// New writes have only one copy until another host has joined.
    Adopt(Takeover),
    /// Only give the adopted disks back to DRBD: one step of switch-back
    ///
    /// Run it on the host that adopted the disks, before another data node has joined. Unmount,
    /// detach and stop repld first. DRBD is then Primary here, with all later writes. The command
    /// prints the steps that copy the data to the other hosts.
    Revert {
        /// Name of the DRBD resource
        resource: String,
    },
}

/// The arguments that `switch` and `switch-back` share.
#[derive(Debug, clap::Args)]
struct RunArgs {
    /// Name of the DRBD resource
    resource: String,
    /// Without Pacemaker: a systemd unit that uses the volumes, to stop and start; repeat for each
    /// [default: those of the last run]
    #[arg(long, value_name = "UNIT")]
    service: Vec<String>,
    /// Run the checks and print the steps, but change nothing
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, clap::Args)]
struct SwitchArgs {
    #[command(flatten)]
    run: RunArgs,
    /// The device for a volume; repeat for each, in their order [default: /dev/nbdN for /dev/drbdN]
    #[arg(long, value_name = "PATH")]
    device: Vec<PathBuf>,
    /// Switch although no resource of Pacemaker names a DRBD device, as with LVM on top of it
    #[arg(long)]
    allow_other_users: bool,
    /// Overwrite a journal that is left from an earlier attempt, or a journal device that is not
    /// blank
    #[arg(long)]
    wipe: bool,
}

#[derive(Debug, clap::Args)]
struct BackArgs {
    #[command(flatten)]
    run: RunArgs,
    /// Lose all writes since the switch, because its host is lost: serve this host's older copy;
    /// confirm with the DRBD resource's name as one line on stdin
    #[arg(long)]
    without_new_writes: bool,
}

#[derive(Debug, clap::Args)]
struct JoinArgs {
    #[command(flatten)]
    takeover: Takeover,
    /// Lose the writes that DRBD has accepted on this host since the switch
    #[arg(long)]
    discard_writes: bool,
}

#[derive(Debug, clap::Args)]
struct Takeover {
    /// Name of the DRBD resource
    resource: String,
    /// Also start repld now and at every boot; adopt then promotes the node
    #[arg(long)]
    start: bool,
    /// Overwrite a journal that is left from an earlier attempt, or a journal device that is not
    /// blank
    #[arg(long)]
    wipe: bool,
}

/// A loss that the operator has to confirm.
#[derive(Debug, Clone, Copy)]
pub enum Loss {
    /// This host's DRBD copy, and with it the way back.
    DrbdCopy,
    /// This host's copy, which DRBD's Primary replaces.
    OwnCopy,
    /// The writes since the switch.
    NewWrites,
}

/// Asks for a confirmation with the name of the DRBD resource.
type Confirm<'a> = &'a dyn Fn(Loss, &str) -> Result<(), Failure>;

/// Runs `replctl drbd`.
pub fn run(
    config: &Config,
    node: &Node,
    args: &DrbdArgs,
    confirm: Confirm<'_>,
) -> Result<(), Failure> {
    if node.role != NodeRole::Data {
        return Err(usage!(
            "{} is a witness and has no disks, so no drbd command is needed here: replctl status \
             names its next step",
            node.name
        ));
    }
    let open = |resource: &str| Migration::open(config, node, resource);
    match &args.verb {
        Verb::Switch(args) => switch::switch(&mut open(&args.run.resource)?, args),
        Verb::SwitchBack(args) => back::switch_back(&mut open(&args.run.resource)?, args, confirm),
        Verb::Join(args) => join::join(&mut open(&args.takeover.resource)?, args, confirm),
        Verb::Finish { resource, dry_run } => switch::finish(&mut open(resource)?, *dry_run),
        Verb::Discard {
            resource,
            discard_writes,
        } => discard::discard(&mut open(resource)?, *discard_writes, confirm),
        Verb::Adopt(args) => adopt::adopt(&mut open(&args.resource)?, args),
        Verb::Revert { resource } => revert::revert(&mut open(resource)?),
    }
}

/// Records that this host is prepared for a move of `resource`, unless a move has begun. Returns
/// whether Pacemaker runs the resource, and the commands that stop DRBD on the other hosts.
pub fn prepare(node: &Node, resource: &str) -> Result<(bool, Vec<String>), Failure> {
    let mut record = Record::load(node, resource)?;
    if record.is_on_drbd() {
        record.under_pacemaker = pacemaker::save_configuration(node, resource)?;
        record.boot_units = BootUnits::read(resource)?.own.into_iter().collect();
        record.save(node, record.step)?;
        // The switch sees only the starters of its own host, and refuses if it cannot look.
        let found =
            Resource::read(resource).and_then(|resource| starters::on_host(&resource, node));
        for obstacle in found
            .unwrap_or_else(|failure| vec![Problem::unchecked("what starts DRBD", failure.line())])
        {
            eprintln!("replctl: warning: to do before the switch: {obstacle}");
        }
    }
    Ok((record.under_pacemaker, other_hosts::stop_commands(&record)))
}
