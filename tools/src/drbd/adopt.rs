//! `replctl drbd adopt` and `join`: both take this host's disks from DRBD, and keep their contents.

use std::cell::Cell;
use std::io;

use nbd_server::admin::client::Client;
use nbd_server::admin::{Request, Response, Role};
use nbd_server::config::{Config, Node, NodeRole, size};
use nbd_server::tls::identity::{Identity, replctl};

use super::revert::Adoption;
use super::{Resource, State, Takeover, drbdadm};
use crate::Failure;
use crate::cli::send;
use crate::create::{self, Contents, CreateError};
use crate::init::start;
use crate::output::print;

/// The time-out of the first promotion, and of raising the feature level.
const TIMEOUT_MS: u64 = 30_000;

pub(super) fn adopt(config: &Config, node: &Node, args: &Takeover) -> Result<(), Failure> {
    let name = args.resource.as_str();
    let resource = Resource::read(name)?;
    let pairs = resource.pair(config, node)?;
    if Adoption::load(node, name).is_some() {
        // An earlier run was interrupted, or has failed.
        if node.meta_path().exists() {
            return serve(config, node, name, unit(config, args)?);
        }
        if State::read(name)?.is_none() {
            return Err(Failure::Failed(format!(
                "an earlier `drbd revert` or `drbd adopt` did not finish. After revert, run revert \
                 again. After adopt: {}",
                without_metadata(name)
            )));
        }
    }
    let unit = check_node(config, node, args)?;
    let state = State::of_running(name)?;
    if let Some(why) = state.obstacle(&resource) {
        return Err(Failure::Failed(format!("nothing was changed: {why}")));
    }
    for (volume, disk) in pairs {
        let bytes = state.bytes(disk.number)?;
        if bytes != volume.size_bytes {
            return Err(Failure::Usage(format!(
                "DRBD's volume {} has another size than volume {}: set size = \"{}\" on every host",
                disk.number,
                volume.name,
                size::format(bytes)
            )));
        }
    }
    let record = || Adoption::new(config, name).save(node);
    take_disks(config, node, args, Contents::Image, Some(&state), &record)?;
    serve(config, node, name, unit)
}

/// Starts the node that has adopted the disks of the resource `name`, and promotes it.
fn serve(config: &Config, node: &Node, name: &str, unit: Option<String>) -> Result<(), Failure> {
    let (replctl, me) = (replctl(config), &node.name);
    let Some(unit) = unit else {
        let text = format!("Start repld, then run `{replctl} promote` and `{replctl} upgrade`.");
        return print(&format!("{me} has adopted the disks of {name}. {text}\n")).map(drop);
    };
    start::enable(node, &unit)?;
    let (timeout_ms, force) = (TIMEOUT_MS, false);
    send(node, &Request::Promote { timeout_ms, force })?;
    // An adopted resource starts at level 0, at which a device cannot reconnect.
    send(node, &Request::Upgrade { timeout_ms })?;
    print(&format!(
        "{me} is Primary with the disks of {name}. New writes have only one copy until another \
         host has joined.\n"
    ))
    .map(drop)
}

pub(super) fn join(
    config: &Config,
    node: &Node,
    args: &Takeover,
    confirm: &dyn Fn(&str) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let name = args.resource.as_str();
    Resource::read(name)?.pair(config, node)?;
    let unit = check_node(config, node, args)?;
    let primary = find_primary(config, node).ok_or_else(|| {
        Failure::Failed(format!(
            "nothing was changed: no other node answers as Primary, so this disk may be the only \
             copy; run `replctl drbd adopt {name}` on one host first, or see replctl check"
        ))
    })?;
    let state = State::read(name)?;
    if state
        .as_ref()
        .is_some_and(|s| s.is_primary() || s.has_primary_peer())
    {
        return Err(Failure::Failed(format!(
            "nothing was changed: DRBD has a Primary too, whose writes {primary} lacks. Copy the \
             files that you need from it, then unmount it and run `drbdadm secondary {name}`"
        )));
    }
    confirm(name)?;
    take_disks(config, node, args, Contents::Seed, state.as_ref(), &|| {
        Ok(())
    })?;
    let (replctl, me) = (replctl(config), &node.name);
    let next = match unit {
        Some(unit) => start::enable(node, &unit).map(|()| "Run")?,
        None => "Start repld here, then run",
    };
    print(&format!(
        "{next} on {primary}: echo {me} | {replctl} replace {me}\n"
    ))
    .map(drop)
}

/// Runs the checks that need no disk, while DRBD is still up. Returns the unit to start, if any.
fn check_node(config: &Config, node: &Node, args: &Takeover) -> Result<Option<String>, Failure> {
    if node.meta_path().exists() {
        return Err(Failure::Failed(format!(
            "nothing was changed: {} exists, so {} already has its disks; start repld",
            node.meta_path().display(),
            node.name
        )));
    }
    create::refuse_unmounted(config, node)?;
    Identity::load(config, node).map_err(|error| Failure::Failed(error.to_string()))?;
    unit(config, args)
}

fn unit(config: &Config, args: &Takeover) -> Result<Option<String>, Failure> {
    let no_unit = || Failure::Usage("--start needs the config in /etc/replicator".to_owned());
    let unit = args.start.then(|| start::unit(config).ok_or_else(no_unit));
    unit.transpose()
}

fn find_primary<'a>(config: &'a Config, me: &Node) -> Option<&'a str> {
    let is_primary = |node: &&Node| {
        let client = Client::connect_remote(config, me, node);
        let answer = client.and_then(|mut client| client.call(&Request::Status));
        matches!(answer, Ok(Response::Status(status)) if status.role == Role::Primary)
    };
    let others = config
        .nodes
        .iter()
        .filter(|n| n.name != me.name && n.role == NodeRole::Data);
    others
        .into_iter()
        .find(is_primary)
        .map(|node| node.name.as_str())
}

/// Stops DRBD, creates the node, and erases DRBD's metadata just before the node becomes usable.
/// If an earlier step fails, a resource that was `running` is brought up again.
fn take_disks(
    config: &Config,
    node: &Node,
    args: &Takeover,
    contents: Contents,
    running: Option<&State>,
    record: &dyn Fn() -> io::Result<()>,
) -> Result<(), Failure> {
    let name = args.resource.as_str();
    if running.is_some() {
        drbdadm(&["down"], name)?;
    }
    let is_erasing = Cell::new(false);
    let erase = || {
        record()?;
        is_erasing.set(true);
        // Marking the disk Inconsistent would let DRBD overwrite it from the other host.
        drbdadm(&["--", "--force", "wipe-md"], name).map_err(|f| io::Error::other(f.line()))?;
        create::refuse_drbd_metadata(config, node)
    };
    let take = || {
        if contents == Contents::Image {
            // DRBD may have marked the disk since its state was read.
            create::refuse_stale(config, node)?;
        }
        create::take_over(config, node, args.wipe, contents, &erase)
    };
    let why = match take() {
        Ok(()) => return Ok(()),
        Err(CreateError::BesideStores { path, .. } | CreateError::NotBlank(path)) => {
            format!(
                "{} is in the way: add --wipe to overwrite it",
                path.display()
            )
        }
        Err(error) => error.to_string(),
    };
    let outcome = if is_erasing.get() {
        without_metadata(name)
    } else {
        match running.map(|_| drbdadm(&["up"], name)) {
            Some(Err(failure)) => format!("DRBD's disks are unchanged, but {failure}"),
            _ => "DRBD is as it was before".to_owned(),
        }
    };
    Err(Failure::Failed(format!("{why}. {outcome}")))
}

fn without_metadata(name: &str) -> String {
    format!(
        "The data is unchanged, but DRBD's metadata here may be gone. To return to DRBD, run \
         `drbdadm create-md {name}` and `drbdadm up {name}`: it then copies from another host"
    )
}
