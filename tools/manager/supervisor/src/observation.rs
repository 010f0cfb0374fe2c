//! The inputs of the state machine. Each is a current state, unless it is marked as an event. An
//! event appears in exactly one observation.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Moment, Networks, Reply, Standing};

/// Everything that a driver has observed. It must reflect the actions of the previous step.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Observation {
    /// The current time.
    pub now: Moment,
    /// The latest status of this host's `repld`, of any age. `None` without a connection.
    pub node: Option<NodeView>,
    /// This node's latest epoch as Primary, once the process that held it has exited.
    pub exited_epoch: Option<u64>,
    /// This node's reservation, read after `node` was received.
    pub reservation: Option<Reservation>,
    /// The peers' own answers, while [`crate::Supervisor::needs_sightings`] holds.
    pub sightings: Vec<Sighting>,
    /// Whether a promotion request is open.
    pub is_promoting: bool,
    /// Whether a demotion request is open.
    pub is_demoting: bool,
    /// The newest orders of the operator. `None` until `repld` has sent its copy.
    pub orders: Option<Orders>,
    /// Whether a node may have orders that have not arrived yet.
    pub awaits_orders: bool,
    /// Whether a command waits for the number of calls.
    pub awaits_count: bool,
    /// How much this host's files and settings differ from those of the last active host (A8).
    pub handicap: u8,
    /// The result of the last run on this host (A21).
    pub standing: Standing,
    /// The latest planned move.
    pub planned: Option<Move>,
    /// This host's connection to the phones' gateway.
    pub gateway: Reach,
    /// This host's connections to the service's other networks.
    pub networks: Networks,
    /// How long a move to a host with more networks waits for the calls. `None` sets no limit.
    pub network_move_wait: Option<Duration>,
    /// The service on this host.
    pub service: ObservedService,
    /// Event: the open call of the provider's program has ended.
    pub reply: Option<Reply>,
    /// Whether the supervisor has been told to end.
    pub shuts_down: bool,
}

/// A status of this host's `repld`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeView {
    /// A time just before `repld` built the status.
    pub at: Moment,
    /// The newest epoch that is known to have had a Primary.
    pub epoch: u64,
    /// Whether this node is Primary.
    pub is_primary: bool,
    /// The Primary with which this node is in contact, which may be this node.
    pub primary: Option<String>,
    /// The rest of a Primary's own lease, or of the lease that another node has granted.
    pub lease_left: Option<Duration>,
    /// The configured length of a lease.
    pub lease: Duration,
    /// Whether the node reaches a majority.
    pub has_quorum: bool,
    /// For how long frames from a majority have arrived without a gap. `None` from an older `repld`.
    pub contact: Option<Duration>,
    /// Whether the node is fenced.
    pub is_fenced: bool,
    /// Whether a majority would promote the node, if need be after it has fetched the last records.
    pub is_electable: bool,
    /// Whether the node has the newest data.
    pub is_up_to_date: bool,
    /// Whether the node could take over, judged only by states that outlast the Primary.
    pub is_ready: bool,
    /// Whether I/O is suspended.
    pub io_waits: bool,
    /// The newest durable record.
    pub durable_seq: Option<u64>,
    /// Whether the node has granted a reservation to another one.
    pub peer_restarts: bool,
    /// Whether a rewind has locked a volume of the service.
    pub rewinds: bool,
    /// The write leases that are in force.
    pub write_leases: Vec<WriteLease>,
    /// The other data nodes.
    pub peers: Vec<Peer>,
}

/// A volume's write lease (W1).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteLease {
    /// The volume's name.
    pub volume: String,
    /// The lease's number.
    pub number: u32,
    /// Whether a connection with an accepted claim is open.
    pub is_connected: bool,
}

/// Another data node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Peer {
    /// The node's name.
    pub name: String,
    /// Whether this node is connected to the peer.
    pub is_connected: bool,
    /// Whether the peer is connected, and a majority would accept it as Primary.
    pub is_eligible: bool,
    /// Whether the peer is eligible, and its supervisor reports that it is ready.
    pub is_candidate: bool,
    /// Whether the peer is a candidate that follows this Primary and has all its data.
    pub is_heir: bool,
    /// The newest record that is known to be durable on the peer.
    pub durable_seq: Option<u64>,
    /// A recent report of the peer's supervisor.
    pub report: Option<PeerReport>,
}

/// The parts of a peer's [`crate::Report`] that concern this host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PeerReport {
    /// The time at which the report was requested.
    pub at: Moment,
    /// The state of the service there.
    pub phase: crate::Phase,
    /// Why the service does not work there.
    pub trouble: Option<String>,
    /// How the service last failed there.
    pub failure: Option<String>,
    /// Whether that failure still speaks against the host.
    pub has_failed: bool,
    /// See [`Observation::handicap`].
    pub handicap: u8,
    /// The result of the last run there. `None` from an older version.
    pub standing: Option<Standing>,
    /// Whether the host is a standby to which the provider routes the address.
    pub has_address: bool,
    /// The host's connection to the phones' gateway.
    pub gateway: Reach,
    /// The host's connections to the service's other networks.
    pub networks: Networks,
}

impl PeerReport {
    pub(crate) fn works(&self) -> bool {
        self.phase == crate::Phase::Running && self.trouble.is_none()
    }
}

/// A reservation for a restart in place (R1).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reservation {
    /// The epoch before the restart.
    pub epoch: u64,
    /// The time until which this reading can be relied on (R7).
    pub until: Moment,
}

/// One node's view of the current term.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Sighting {
    /// The newest epoch that is known there to have had a Primary.
    pub epoch: u64,
    /// The Primary with which that node is in contact.
    pub primary: Option<String>,
    /// Whether that node records this one as fenced.
    pub is_fenced: bool,
}

/// One setting of the operator.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Switch {
    /// Changes with each command, even if the position stays the same.
    pub version: u64,
    /// The position.
    pub is_on: bool,
}

/// The operator's orders.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Orders {
    /// Set by `replctl maintenance on`.
    pub maintenance: Switch,
    /// Set by `replctl service stop`.
    pub stopped: Switch,
}

impl Orders {
    /// Whether an order keeps the service from starting or moving by itself.
    pub(crate) fn hold_service(self) -> bool {
        self.maintenance.is_on || self.stopped.is_on
    }
}

/// A planned move.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Move {
    /// The node that takes over.
    pub to: String,
    /// The epoch in which the move was planned.
    pub epoch: u64,
    /// Whether this node must give up the service.
    pub has_begun: bool,
}

/// The result of a host's recent pings to the gateway.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Reach {
    /// Nearly all pings were answered.
    Steady,
    /// The last few pings were not answered.
    Silent,
    /// No ping was answered for several seconds.
    Lost,
    /// There is no gateway, or no conclusion.
    #[default]
    Unknown,
}

impl Reach {
    pub(crate) fn is_cut_off(self) -> bool {
        matches!(self, Self::Silent | Self::Lost)
    }
}

/// The service on this host. A `unit` and a `command` have only the first three fields.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ObservedService {
    /// How far the driver has come.
    pub run: Run,
    /// Event: the service has ended without an order, or its start has failed.
    pub end: Option<End>,
    /// The clean-up that follows each stop.
    pub cleanup: Cleanup,
    /// The epoch of the run's [`crate::Action::Start`]. An older version did not record it.
    pub start_epoch: Option<u64>,
    /// The run's devices.
    pub claims: Vec<Claim>,
    /// The result of [`crate::Exposure::Silent`].
    pub silence: Silence,
    /// Why the phones' addresses are not on this host.
    pub address_fault: Option<String>,
    /// Why the interface of those addresses does not work.
    pub link_fault: Option<String>,
    /// Whether this host lacks a unit of the service, or the phones' network.
    pub has_obstacle: bool,
    /// Whether the config names a way to count the calls.
    pub can_count: bool,
    /// Event: the result of [`crate::Action::CountCalls`].
    pub count: Option<Result<u32, String>>,
    /// Event: a check of a started run has completed.
    pub check: Option<Check>,
}

/// The progress of a driver.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Run {
    /// Nothing of the service is on this host.
    #[default]
    Stopped,
    /// The start is in progress, or has failed and awaits the order to stop.
    Starting,
    /// All steps of the start are done.
    Started,
    /// An earlier supervisor has left an incomplete run, which awaits the order to stop.
    Abandoned,
    /// A stop is in progress. A new driver also stops units that run on the host's own files.
    Stopping,
}

/// An end of the service that no action has caused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct End {
    /// The description for the status.
    pub how: String,
    /// Whether the service's program had begun to run.
    pub had_started: bool,
}

/// The clean-up after a stop.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Cleanup {
    /// A file system may still write its cache, which a demotion would discard.
    Flushes,
    /// Devices and mounts are being removed.
    Removes,
    /// The removal has taken too long.
    Hangs,
    /// The service may start again.
    #[default]
    Done,
}

/// The write lease with which a device was attached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claim {
    /// The volume's name.
    pub volume: String,
    /// The lease's number. `None` if the resource has no write leases.
    pub number: Option<u32>,
    /// Whether the device survives the end of its connection.
    pub reconnects: bool,
}

/// Whether the service is cut off from the network.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Silence {
    /// The service may still reach other hosts.
    #[default]
    Unconfirmed,
    /// The addresses are gone, and the packets are filtered.
    Confirmed,
    /// Silencing has failed, for this reason.
    Failed(String),
}

/// One check of a `[service]`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Check {
    /// The time at which the check began.
    pub at: Moment,
    /// A device or mount that has failed for good.
    pub storage_fault: Option<String>,
    /// Whether a write to a volume has been waiting for seconds.
    pub io_waits: bool,
    /// The units in the order of their start. `None` if systemd does not answer.
    pub units: Option<Vec<Unit>>,
    /// Whether a package manager runs.
    pub upgrades: bool,
    /// The result of the probe, if one is configured.
    pub probe: Option<Probe>,
    /// The unit that last had the probe's port open.
    pub server: Option<String>,
}

/// One unit of a `[service]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unit {
    /// The unit's name.
    pub name: String,
    /// The unit's state.
    pub state: UnitState,
    /// Changes with each start.
    pub invocation: String,
    /// Whether calls need the unit even while the probe passes. Without a probe they need all.
    pub is_essential: bool,
}

/// The state of a [`Unit`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnitState {
    /// The unit runs.
    Active,
    /// The driver is carrying out [`crate::Action::Restart`].
    Restarting,
    /// systemd, a package or an operator is starting or stopping the unit.
    Changing,
    /// The unit has stopped cleanly.
    Stopped,
    /// The unit has crashed, or its start has failed.
    Failed,
}

/// The result of the probe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Probe {
    /// The server handles requests.
    Passes,
    /// The server answers that it is starting or overloaded.
    Busy(String),
    /// The server does not answer.
    Silent(String, Option<Sign>),
}

/// A second sign that a silent server is dead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sign {
    /// No process has the port open, or the probe's command has exited with an error.
    Refuses,
    /// The server's process is stopped or frozen.
    Frozen,
}
