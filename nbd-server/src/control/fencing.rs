//! Runs the fence-peer handler of a two-node cluster: a program that switches the other node off.
//! It has the environment and the exit codes of DRBD's handlers. I/O waits meanwhile, because one
//! node is no majority.
//!
//! The handler runs once for each loss of the peer:
//!
//! - when a Primary's lease has expired and the peer is not connected;
//! - when a node that is being promoted cannot connect to the peer.
//!
//! Only the exit code for "switched off" has an effect, the same as `replctl confirm-stopped`. Any
//! other result appears in the status and changes nothing. The result is ignored if the peer was
//! connected in the meantime, however briefly.

use std::cell::{Cell, RefCell};
use std::os::unix::process::ExitStatusExt;
use std::process::Command;
use std::rc::Rc;
use std::time::{Duration, Instant};

use data_path::channel::ToData;
use repl_cluster::config::{Config, FencePeer};
use repl_cluster::node::pacemaker;
use replicator::io::AdminCommand;
use replicator::meta::volumes::Volumes;
use replicator::types::{NodeId, VolumeId};
use replicator::view::{ConnectionState, DiskState, Membership, Role, Suspended, View};

use crate::control::common::{Context, LinkState, programs};

/// How often to check whether a peer without a connection is lost.
const TICK: Duration = Duration::from_millis(200);
/// How long a stop waits for Pacemaker's files, whose disk may hang.
const LOOK_TIMEOUT: Duration = Duration::from_secs(3);
/// A node that is being promoted waits this many lease times for the peer before it runs the
/// handler.
const GRACE_LEASES: u32 = 2;

/// The state of the fence-peer handler.
#[derive(Debug)]
pub(super) struct Fencing {
    cx: Rc<Context>,
    /// The node for which the handler is running.
    running: Cell<Option<usize>>,
    /// The handler's last failure, until the peer reconnects or the handler runs again.
    last_failure: RefCell<Option<String>>,
    /// The number of promotions in progress.
    promotions: Cell<u32>,
    /// The number of promotions that have begun. Each may run the handler once.
    begun: Cell<u64>,
}

/// A guard that marks a promotion as in progress.
pub(super) struct Promotion<'a>(&'a Fencing);

impl Drop for Promotion<'_> {
    fn drop(&mut self) {
        self.0.promotions.set(self.0.promotions.get() - 1);
    }
}

impl Fencing {
    pub(super) fn new(cx: &Rc<Context>) -> Self {
        Self {
            cx: Rc::clone(cx),
            running: Cell::default(),
            last_failure: RefCell::default(),
            promotions: Cell::default(),
            begun: Cell::default(),
        }
    }

    /// Marks a promotion as in progress until the guard is dropped.
    pub(super) fn promotion(&self) -> Promotion<'_> {
        self.promotions.set(self.promotions.get() + 1);
        self.begun.set(self.begun.get() + 1);
        Promotion(self)
    }

    /// Returns whether the handler is running.
    pub(super) fn is_running(&self) -> bool {
        self.running.get().is_some()
    }

    /// Returns the handler's state or last failure, as an addition to a status or an error.
    pub(super) fn note(&self) -> Option<String> {
        if let Some(peer) = self.running.get() {
            let name = &self.cx.config().nodes[peer].name;
            return Some(format!("the fence-peer handler is running for {name}"));
        }
        self.last_failure.borrow().clone()
    }

    /// Lets the coming stop hand this node's vote to its partner, which would otherwise have this
    /// host fenced (F4).
    pub(super) async fn hand_over_vote(&self) {
        let (config, node) = (self.cx.config(), self.cx.node());
        let quorum = self.cx.quorum(&self.cx.snapshot());
        if quorum.partner_of(self.cx.own_id()).is_none() {
            return;
        }
        let look = self.cx.worker.run(move || pacemaker::manages(&node));
        let is_managed = tokio::time::timeout(LOOK_TIMEOUT, look);
        if config.fence_peer.is_some() || matches!(is_managed.await, Ok(Ok(true))) {
            self.cx.data.send(ToData::HandOverVote);
        }
    }

    /// Runs the handler whenever the peer is lost. `link` returns the state of a connection.
    pub(super) async fn run(self: Rc<Self>, link: impl Fn(usize) -> LinkState) {
        let mut changed = self.cx.changes.subscribe();
        // The peer's connection count at the handler's last run. It limits the runs to one for each
        // loss.
        let mut called = None;
        let mut called_for = self.begun.get();
        let mut promoting_since = None;
        loop {
            changed.mark_unchanged();
            let config = self.cx.config();
            // The config permits a handler only with exactly one peer.
            let peers = config.peers_of(self.cx.me);
            let (Some(fence_peer), &[peer]) = (&config.fence_peer, peers.as_slice()) else {
                let _ = changed.changed().await;
                continue;
            };
            let view = self.cx.snapshot().view;
            let LinkState {
                is_up,
                connection_count,
                ..
            } = link(peer);
            let other = view.peers.first();
            let connection = other.map(|peer| peer.connection);
            // A peer that does not count towards the majority need not be fenced.
            let counts = other.is_some_and(|peer| peer.membership == Membership::Full);
            if connection == Some(ConnectionState::Connected) {
                called = None;
                if self.last_failure.take().is_some() {
                    self.cx.changes.announce();
                }
            }
            if self.promotions.get() == 0 || is_up {
                promoting_since = None;
            } else {
                promoting_since = promoting_since.or_else(|| Some(Instant::now()));
            }
            let grace = GRACE_LEASES * Duration::from_millis(config.policy.lease_ms.into());
            let lost = counts && connection == Some(ConnectionState::Connecting) && !is_up;
            let as_primary = has_lost_lease(&view) && called != Some(connection_count);
            let as_secondary = view.role == Role::Secondary
                && matches!(view.disk_state, DiskState::Consistent | DiskState::UpToDate)
                && promoting_since.is_some_and(|since: Instant| since.elapsed() >= grace)
                && called_for != self.begun.get();
            if lost && (as_primary || as_secondary) && !self.cx.is_stopping() {
                called = Some(connection_count);
                called_for = self.begun.get();
                self.call(fence_peer, peer, &view, || link(peer).connection_count)
                    .await;
            }
            tokio::select! {
                _ = changed.changed() => {}
                () = tokio::time::sleep(TICK), if connection != Some(ConnectionState::Connected) => {}
            }
        }
    }

    /// Runs the handler, and confirms the peer's stop if the handler switched it off.
    async fn call(
        &self,
        fence_peer: &FencePeer,
        peer: usize,
        view: &View,
        connections: impl Fn() -> u64,
    ) {
        let config = self.cx.config();
        let name = &config.nodes[peer].name;
        let handler = fence_peer.handler.display();
        let connection_count = connections();
        tracing::warn!("lost the connection to {name}: running {handler} to fence it; I/O waits");
        self.last_failure.replace(None);
        self.running.set(Some(peer));
        self.cx.changes.announce();
        let volumes = self.cx.snapshot().volumes;
        let command = command(&config, self.cx.me, peer, fence_peer, view, &volumes);
        let result = programs::run_to_end("fence-peer", command, fence_peer.timeout).await;
        self.running.set(None);
        let last_failure = match result.map(|status| (status.code(), status)) {
            Err(why) => Some(format!("the fence-peer handler failed: {why}")),
            Ok((Some(code), _)) if connections() != connection_count => {
                tracing::warn!(
                    "{handler} exited with {code} for {name}; the result is ignored, because {name} has reconnected"
                );
                None
            }
            Ok((Some(SWITCHED_OFF), _)) => {
                let node = NodeId(u8::try_from(peer).unwrap_or(u8::MAX));
                let command = AdminCommand::ConfirmStopped { peer: node };
                tracing::warn!("{handler} reports that {name} was switched off (7)");
                let done = self.cx.execute(command).await;
                done.err().map(|error| {
                format!(
                    "the fence-peer handler switched {name} off, but this node cannot continue alone: {error}"
                )
            })
            }
            Ok((Some(code), _)) => Some(format!(
                "the fence-peer handler exited with {code} ({}), which does not confirm that {name} is off",
                meaning(code)
            )),
            Ok((None, status)) => Some(format!(
                "the fence-peer handler was killed by signal {}",
                status.signal().unwrap_or(0)
            )),
        };
        if let Some(last_failure) = &last_failure {
            tracing::warn!(
                "{last_failure}; once you are sure that {name} is off, run replctl confirm-stopped {name}"
            );
        }
        self.last_failure.replace(last_failure);
        self.cx.changes.announce();
    }
}

/// Describes an exit code of DRBD's fence-peer handlers.
fn meaning(code: i32) -> &'static str {
    match code {
        3 => "the peer's data is inconsistent",
        4 => "the peer is outdated",
        5 => "the peer is unreachable",
        6 => "the peer is Primary",
        7 => "the peer was switched off",
        _ => "not a known exit code",
    }
}

/// The only exit code that guarantees that the peer no longer runs.
const SWITCHED_OFF: i32 = 7;

fn has_lost_lease(view: &View) -> bool {
    view.role == Role::Primary && view.suspended == Suspended::Quorum
}

/// Builds the handler's command, with DRBD's environment variables.
fn command(
    config: &Config,
    me: usize,
    peer: usize,
    fence_peer: &FencePeer,
    view: &View,
    volumes: &Volumes,
) -> Command {
    let mut command = programs::command(&fence_peer.handler);
    let (own, other) = (&config.nodes[me], &config.nodes[peer]);
    let family = |address: std::net::SocketAddr| if address.is_ipv4() { "ipv4" } else { "ipv6" };
    let minors: Vec<_> = volumes.iter().map(|(id, _)| id.0.to_string()).collect();
    let minors = minors.join(" ");
    let up_to_date = u64::from(matches!(
        view.disk_state,
        DiskState::UpToDate | DiskState::Consistent
    )) << me;
    command
        .env("DRBD_CONF", &config.file)
        .env("DRBD_RESOURCE", &config.resource)
        .env("DRBD_MY_NODE_ID", me.to_string())
        .env("DRBD_MY_ADDRESS", own.address.ip().to_string())
        .env("DRBD_MY_AF", family(own.address))
        .env("DRBD_PEER", &other.name)
        .env("DRBD_PEERS", &other.name)
        .env("DRBD_PEER_NODE_ID", peer.to_string())
        .env("DRBD_PEER_ADDRESS", other.address.ip().to_string())
        .env("DRBD_PEER_AF", family(other.address))
        .env("DRBD_CSTATE", ConnectionState::Connecting.as_str())
        .env("DRBD_VOLUME", &minors)
        .env("DRBD_MINOR", &minors)
        .env("UP_TO_DATE_NODES", format!("0x{up_to_date:08X}"));
    for (id, node) in config.nodes.iter().enumerate() {
        command.env(format!("DRBD_NODE_ID_{id}"), &node.name);
    }
    for (VolumeId(id), volume) in volumes.iter() {
        let volume = config
            .volumes
            .iter()
            .find(|v| v.name == volume.name.as_str());
        if let Some(volume) = volume {
            command.env(format!("DRBD_BACKING_DEV_{id}"), own.store_path(volume));
        }
        command.env(format!("DRBD_MINOR_{id}"), id.to_string());
    }
    command
}

#[cfg(test)]
mod tests;
