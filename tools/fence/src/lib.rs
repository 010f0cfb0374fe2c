//! `repl-fence`: prevents a node from committing writes, and lifts that fence again.
//!
//! The decision is made by the local `repld` with a majority of the voters (protocol rule F1). The
//! program succeeds only if `repld` confirms the fence, and otherwise reports the step that could
//! not be verified. Under the name `fence_repl` it implements Pacemaker's FenceAgentAPI.
//!
//! Only this workspace uses this crate. Nothing here is an interface.

#[macro_use]
extern crate repl_base;

mod agent;
mod help;
mod peer;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{CommandFactory, Parser, Subcommand};
use repl_base::Failure;
use repl_base::nodes::in_use::{self, Renamed};
use repl_base::nodes::only_config;
use repl_base::nodes::send::report_in;
use repl_base::system::host::host_name;
use repl_base::system::programs::poll;
use repl_base::ui::help::seconds;
use repl_base::ui::output::{self, print};
use repl_cluster::admin::client::{Client, ClientError};
use repl_cluster::admin::protocol::{Request, Response};
use repl_cluster::admin::{Membership, Role, Status};
use repl_cluster::config::{Config, DEFAULT_FILE, Node};
use repl_cluster::node::args::usage_line;

/// The exit code for a verified result.
const VERIFIED: u8 = 0;
/// The exit code for a result that could not be verified.
const NOT_VERIFIED: u8 = 1;
/// The exit code for an invalid command line or config.
const USAGE: u8 = 2;

/// How long this node's status may take to show the new Primary after a failover.
const NEW_PRIMARY_TIMEOUT: Duration = Duration::from_secs(3);

/// Fence a node of a replicated disk, so that it cannot commit writes or be promoted
///
/// Under the name fence_repl it is a fence agent for Pacemaker, and reads its options from stdin.
#[derive(Debug, Parser)]
#[command(name = "repl-fence", version)]
pub struct Cli {
    /// The config file, identical on every host. If the default is missing, the only config beside it
    #[arg(long, global = true, display_order = 100, value_name = "FILE", default_value = DEFAULT_FILE)]
    config: PathBuf,
    /// The node that carries out the command [default: this host's name]
    #[arg(long, global = true, display_order = 100, value_name = "NAME")]
    node: Option<String>,
    #[command(subcommand)]
    verb: Verb,
}

const EXIT_CODES: &str = "\
Exit codes:
  0  done, and verified
  1  not verified; the message says what
  2  usage or config error
  fence-peer has its own codes: see repl-fence fence-peer --help";

#[derive(Debug, Subcommand)]
enum Verb {
    /// Stop NODE from committing writes
    ///
    /// Works whether NODE is dead, frozen, cut off or busy. When the command returns, a majority
    /// has durably recorded the fence and NODE's lease has expired. A reachable NODE stops serving
    /// at once.
    ///
    /// NODE remains a Secondary and still receives data, but cannot be promoted until it is
    /// unfenced. Other programs on that host keep running.
    Fence {
        /// Name of the node
        #[arg(value_name = "NODE")]
        target: String,
        /// Confirm that NODE is powered off; needed with two data nodes and no witness
        ///
        /// If NODE is still running, the writes of its clients are lost. Use it only after you have
        /// cut the power and verified that.
        #[arg(long)]
        confirmed_off: bool,
        /// Give up after this many seconds
        #[arg(long, value_name = "SECS", default_value_t = 30, value_parser = seconds(1))]
        timeout: u64,
    },
    /// Allow NODE to be promoted again
    Unfence {
        /// Name of the node
        #[arg(value_name = "NODE")]
        target: String,
        /// Give up after this many seconds
        #[arg(long, value_name = "SECS", default_value_t = 30, value_parser = seconds(1))]
        timeout: u64,
    },
    /// Show which nodes are fenced
    ///
    /// Exits 1 if this node reaches no majority, because its information may be out of date.
    Status {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Fence the peer named in DRBD's environment variables
    ///
    /// A fence-peer handler for scripts written for DRBD. The peer is DRBD_NODE_ID_n, with n from
    /// DRBD_PEER_NODE_ID, or else DRBD_PEER. The config file is /etc/replicator/$DRBD_RESOURCE.toml
    /// unless --config is given. repl-fence unfence lifts the fence.
    ///
    /// Exit codes: 1 not verified, 2 usage or config error, 3 the peer is Inconsistent, 4 the peer
    /// is fenced and connected, 5 the peer is fenced but unreachable, 6 the peer is a live Primary.
    FencePeer {
        /// Give up after this many seconds
        #[arg(long, value_name = "SECS", default_value_t = 30, value_parser = seconds(1))]
        timeout: u64,
    },
    /// Fence the Primary and promote the node with the newest data
    ///
    /// Prints the name of the new Primary.
    Failover {
        /// Give up after this many seconds
        #[arg(long, value_name = "SECS", default_value_t = 30, value_parser = seconds(1))]
        timeout: u64,
    },
}

/// Runs `repl-fence` with these arguments, and returns the exit code.
pub fn main(args: impl IntoIterator<Item = OsString>) -> u8 {
    let args: Vec<OsString> = args.into_iter().collect();
    let name = args
        .first()
        .and_then(|arg| Path::new(arg).file_name()?.to_str());
    if name == Some(agent::NAME) {
        return agent::main(&args[1..]);
    }
    let (mut cli, matches) = match repl_base::ui::help::parse::<Cli>(command(), &args) {
        Ok(parsed) => parsed,
        Err(error) if error.use_stderr() => {
            eprintln!("repl-fence: {}", usage_line(&command(), &args, &error));
            return USAGE;
        }
        Err(help) => return repl_base::ui::help::show(&help).map_or(NOT_VERIFIED, |()| VERIFIED),
    };
    let code = if let Verb::FencePeer { timeout } = cli.verb {
        let environment = |key: &str| std::env::var(key).ok();
        peer::run(&cli.config, cli.node, timeout, &environment).map(|answer| answer as u8)
    } else {
        if !only_config::is_named(&matches) {
            cli.config = only_config::or_default(&cli.config, cli.node.as_deref());
        }
        run(cli).map(|()| VERIFIED)
    };
    code.unwrap_or_else(|failure| {
        eprintln!("repl-fence: {}", failure.line());
        exit_code(&failure)
    })
}

/// Returns the full command definition, for completions and man pages.
pub fn command() -> clap::Command {
    help::complete(Cli::command())
}

fn exit_code(failure: &Failure) -> u8 {
    match failure {
        Failure::Usage(_)
        | Failure::Config(_)
        | Failure::NoSuchPeer { .. }
        | Failure::Daemon(ClientError::OtherNode { .. }) => USAGE,
        _ => NOT_VERIFIED,
    }
}

fn run(cli: Cli) -> Result<(), Failure> {
    let name = cli.node.map_or_else(host_name, Ok)?;
    let config = in_use::load(&cli.config, &name, Renamed::Refuse)?;
    let (_, node) = config.local_node(&name)?;
    match cli.verb {
        Verb::Fence {
            target,
            confirmed_off,
            timeout,
        } => {
            if confirmed_off {
                let peer = peer_of(&config, node, &target)?;
                let confirmation = repl_base::nodes::stopped::confirm(&config, node, &peer);
                // A node that was already confirmed off, or dropped, is no longer a member. The
                // confirmation fails then, but the node can still be fenced.
                if let Err(refused) = confirmation
                    && is_member(node, &target)?
                {
                    return Err(refused);
                }
            }
            fence(&config, node, &target, timeout)?;
            print_text(&format!(
                "{target} is fenced: it cannot commit writes or be promoted until you run \
                 repl-fence unfence {target}\n"
            ))
        }
        Verb::Unfence { target, timeout } => {
            unfence(&config, node, &target, timeout)?;
            print_text(&format!(
                "{target} is not fenced: it may be promoted again\n"
            ))
        }
        Verb::Status { json } => show_status(node, json),
        Verb::Failover { timeout } => failover(node, timeout),
        // `main` handles this verb, because it has its own exit codes.
        Verb::FencePeer { .. } => Ok(()),
    }
}

/// Returns whether a peer is a member. An unknown membership counts as a member.
fn is_member(node: &Node, peer: &str) -> Result<bool, Failure> {
    let status = status(node)?;
    let peer = status.peers.iter().find(|p| p.name == peer);
    Ok(peer.is_none_or(|p| matches!(p.membership, None | Some(Membership::Member))))
}

fn print_text(text: &str) -> Result<(), Failure> {
    print(text).map(drop)
}

fn named<'a>(config: &'a Config, node: &Node, name: &str) -> Result<&'a Node, Failure> {
    let found = config.nodes.iter().find(|other| other.name == name);
    found.ok_or_else(|| {
        let known: Vec<_> = config.nodes.iter().map(|n| n.name.as_str()).collect();
        Failure::NoSuchPeer {
            name: name.to_owned(),
            node: node.name.clone(),
            known: known.join(", "),
        }
    })
}

/// Returns the name of `target`, after checking that it is a node of the config other than `node`.
fn peer_of(config: &Config, node: &Node, target: &str) -> Result<String, Failure> {
    let peer = named(config, node, target)?.name.clone();
    if peer == node.name {
        bail!(
            "{peer} cannot fence itself: run repl-fence on another host, or select another node \
             of this host with --node"
        );
    }
    Ok(peer)
}

fn fence(config: &Config, node: &Node, target: &str, timeout: u64) -> Result<(), Failure> {
    let peer = peer_of(config, node, target)?;
    let timeout_ms = timeout * 1000;
    send(node, &Request::Fence { peer, timeout_ms })
}

fn unfence(config: &Config, node: &Node, target: &str, timeout: u64) -> Result<(), Failure> {
    let peer = named(config, node, target)?.name.clone();
    let timeout_ms = timeout * 1000;
    send(node, &Request::Unfence { peer, timeout_ms })
}

fn send(node: &Node, request: &Request) -> Result<(), Failure> {
    match Client::connect_to(node)?.request(request)? {
        Response::Done { .. } => Ok(()),
        other => Err(Failure::of(other)),
    }
}

/// Returns the status of the node's `repld`.
fn status(node: &Node) -> Result<Box<Status>, Failure> {
    let answer = Client::connect_to(node)?.request(&Request::Status)?;
    Ok(Box::new(report_in(answer)?))
}

/// Returns the name and fence state of every node, this node first. `None` means unknown.
fn fenced(status: &Status) -> impl Iterator<Item = (&str, Option<bool>)> {
    let own = std::iter::once((status.node.as_str(), status.fenced));
    own.chain(status.peers.iter().map(|p| (p.name.as_str(), p.fenced)))
}

fn show_status(node: &Node, json: bool) -> Result<(), Failure> {
    let status = status(node)?;
    let sure = status.quorum == Some(true);
    if json {
        let nodes: serde_json::Map<_, _> = fenced(&status)
            .map(|(name, fenced)| (name.to_owned(), fenced.into()))
            .collect();
        let value = serde_json::json!({
            "node": status.node, "primary": status.primary, "epoch": status.epoch,
            "quorum": status.quorum, "fenced": nodes,
        });
        print_text(&(output::to_json(&value, true)? + "\n"))?;
    } else {
        // The spaces give a column the same width in every state.
        let mut table = vec![["NODE", "ROLE      ", "FENCED  ", "CONNECTION"].map(str::to_owned)];
        let own = (
            status.node.as_str(),
            status.role,
            status.fenced,
            "this node",
        );
        let peers = status.peers.iter();
        let peers = peers.map(|p| (p.name.as_str(), p.role, p.fenced, p.connection.as_str()));
        let rows = std::iter::once(own).chain(peers);
        for (name, role, fenced, connection) in rows {
            let role = match (role, status.primary.as_deref()) {
                (Role::Secondary, Some(primary)) if primary == name => Role::Primary,
                (role, _) => role,
            };
            let fenced = match fenced {
                Some(true) => "FENCED",
                Some(false) => "no",
                None => "unknown",
            };
            table.push([name, &role.to_string(), fenced, connection].map(str::to_owned));
        }
        print_text(&(repl_base::ui::table::lines(table).join("\n") + "\n"))?;
    }
    if sure {
        return Ok(());
    }
    Err(failed!(
        "{} has no quorum: this list may be out of date",
        status.node
    ))
}

fn failover(node: &Node, timeout: u64) -> Result<(), Failure> {
    let before = status(node)?;
    let timeout_ms = timeout * 1000;
    if let Err(failure) = send(node, &Request::Failover { timeout_ms }) {
        return Err(match status(node) {
            Ok(after) => with_fenced_node(failure, &before, &after),
            Err(_) => failure,
        });
    }
    // The new Primary already serves, but this node's status shows it only after its next message.
    let is_new = |after: &Status| after.primary.is_some() && after.epoch > before.epoch;
    let is_final = |after: &Result<Box<Status>, _>| after.as_deref().map_or(true, is_new);
    let pause = Duration::from_millis(20);
    let after = poll(NEW_PRIMARY_TIMEOUT, pause, || status(node), is_final)?;
    let newly_fenced = fenced_since(&before, &after);
    let mut phrases: Vec<String> = newly_fenced
        .map(|name| format!("{name} is fenced"))
        .collect();
    phrases.push(match &after.primary {
        Some(primary) => format!("{primary} is Primary of epoch {}", after.epoch),
        None => "another node was promoted, but is no longer reachable from here".to_owned(),
    });
    let done = after.primary.is_some();
    print_text(&(phrases.join("; ") + "\n"))?;
    if done {
        return Ok(());
    }
    Err(failed!(
        "the new Primary is no longer reachable; run replctl status --all"
    ))
}

/// Returns the nodes that are fenced in `after` but not in `before`.
fn fenced_since<'a>(before: &Status, after: &'a Status) -> impl Iterator<Item = &'a str> {
    let newly_fenced = fenced(after).filter(|(name, now)| {
        let was = fenced(before).find(|(n, _)| n == name);
        *now == Some(true) && was.is_none_or(|(_, was)| was != Some(true))
    });
    newly_fenced.map(|(name, _)| name)
}

/// Adds to the error of a failed failover the node that it has already fenced, if any.
fn with_fenced_node(failure: Failure, before: &Status, after: &Status) -> Failure {
    match fenced_since(before, after).next() {
        None => failure,
        Some(name) => failed!(
            "{failure}. {name} is already fenced: fix the cause and run repl-fence failover \
             again, or run repl-fence unfence {name}"
        ),
    }
}

#[cfg(test)]
mod tests;
