//! The control thread: what happens once per connection and not once per request.
//!
//! It owns the listening sockets, answers operators, leads NBD clients and peers through their handshakes and then
//! gives the socket to the data thread, through [`crate::handle`]. It answers from the snapshot that the data thread
//! publishes, so it answers also when that thread or a disk hangs.
//!
//! | module | what it knows |
//! |---|---|
//! | [`runtime`] | the only one that knows which asynchronous runtime this is |
//! | `listen` | sockets that listen: stale ones replaced, modes, limits |
//! | `sockets` | socket files that were deleted while `repld` runs |
//! | `trust` | which TCP connections may stay open |
//! | `aliases` | the DNS names of this host, for its certificate |
//! | `devices` | mounted devices that have lost their connection |
//! | `admin` | operators |
//! | `adjust` | a config file that was changed |
//! | `trial` | whether the sockets of a changed config can be bound |
//! | `readiness` | commands that wait for peers to connect |
//! | `clients` | NBD clients, until they have chosen an export |
//! | `peers` | other nodes, until the hellos are exchanged |
//! | [`packets`] | whether large packets arrive there |
//! | `metrics` | collectors of metrics |
//! | `fencing` | the configured fence-peer handler |
//! | `findings` | faults that lower the health, and the probes that look for them |
//! | `health` | findings that follow from the snapshot and the clock |
//! | `files` | findings about deleted files and full file systems |
//! | `siblings` | the other Secondaries, as the Primary sees them |
//! | `notify` | who is told when this node's health changes |
//! | `programs` | how such programs are run |
//! | `history` | events that are kept |
//! | `holds` | which `resume-io` belongs to which `suspend-io` |
//! | `stores` | loop devices on the stores, and renamed volumes |
//! | `selffence` | clients and a watchdog, when a Primary's lease is over |
//! | `service` | the state of the `[failover]` service, and planned moves |
//! | `scrub` | dates of verifications, and when one is due |
//! | `status` | from a snapshot to what operators read |

mod adjust;
mod admin;
mod aliases;
mod clients;
mod commands;
mod devices;
mod fencing;
mod files;
mod findings;
mod health;
mod history;
mod holds;
mod host;
mod listen;
mod metrics;
mod notify;
pub mod packets;
mod peers;
mod programs;
mod readiness;
pub mod runtime;
mod scrub;
mod selffence;
mod service;
mod siblings;
mod sockets;
mod status;
mod stores;
#[cfg(test)]
mod tests;
mod trial;
mod trust;
mod waiting;
mod worker;

#[allow(deprecated)]
pub use crate::compat::commands::run;
pub use listen::{ListenError, Listeners};
pub(crate) use status::HANGS_AFTER_MS;
pub(crate) use trial::try_listeners;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::{SigSet, Signal};
use nix::time::{ClockId, clock_gettime};
use replicator::io::AdminCommand;
use replicator::meta::volumes::VolumeRecord;
use replicator::types::{NODES_MAX, NodeId, Time};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{Notify, mpsc, watch};

use crate::admin::{Report, Status};
use crate::config::{Config, Node, Volume};
use crate::handle::{CommandSender, ControlEnd, DataHandle, Snapshot, ToControl};
use crate::history::Writer;
use crate::nbd::{Export, ExportTable, ExportTableError};
use crate::reactor::{CLIENTS_MAX, file};
use crate::stores::Devices;
use crate::tls::identity::Identity;

use listen::{Moved, Slots};
use peers::Link;
use runtime::Task;
use status::StatusBuilder;
use waiting::WaitingRoom;

/// Open files without which a daemon does not start: disks, rings, and a few connections of each kind.
pub const FILES_MIN: u64 = 256;

/// The most NBD connections in transmission.
pub const NBD_CONNECTIONS_MAX: u32 = CLIENTS_MAX as u32;
/// The most NBD connections that have not chosen an export yet.
pub const NBD_NEGOTIATING_MAX: u32 = 100;
/// The most connections of operators.
pub const ADMIN_CONNECTIONS_MAX: u32 = 64;
/// The most connections over the replication address that look at this node's status: of the seven other nodes' pages and operators.
pub const REMOTE_CONNECTIONS_MAX: u32 = 32;

/// How long a clean stop may take before the daemon ends without it.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// Why the control thread did not start, or ended otherwise than asked.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ControlError {
    /// No runtime.
    #[error(
        "the control thread cannot start: {0}; io_uring may be disabled, see kernel.io_uring_disabled"
    )]
    Runtime(std::io::Error),
    /// No listening sockets.
    #[error("the control thread cannot watch its sockets: {0}")]
    Listen(std::io::Error),
    /// No signal handlers.
    #[error("cannot install signal handlers: {0}")]
    Signals(std::io::Error),
    /// Volumes that NBD can not show.
    #[error("cannot export the volumes: {0}")]
    Exports(#[from] ExportTableError),
    /// No watchdog.
    #[error(
        "[watchdog] device = {path:?} cannot be opened: {source}; load its driver, for example softdog, or remove [watchdog]"
    )]
    Watchdog {
        /// The device.
        path: std::path::PathBuf,
        /// Why not.
        source: std::io::Error,
    },
    /// The data thread gave up.
    #[error("the data thread ended: {0}")]
    DataThread(String),
    /// The data thread did not stop in time.
    #[error(
        "the data thread did not stop within {} s; all acknowledged writes are in the journal",
        STOP_TIMEOUT.as_secs()
    )]
    StopTimeout,
}

/// Runs the control thread on the calling thread, until a SIGTERM or SIGINT stopped the data thread cleanly or that
/// ended by itself. `ready` is called once everything is served.
///
/// # Errors
/// Why it could not start, or what the data thread died of.
pub fn serve(
    config: Arc<Config>,
    me: usize,
    identity: Option<Identity>,
    listeners: Listeners,
    end: ControlEnd,
    ready: impl FnOnce(),
) -> Result<(), ControlError> {
    let ControlEnd {
        data,
        commands,
        from_data,
    } = end;
    let exports = config.volumes.iter().map(|volume| Export {
        name: volume.name.clone(),
        size_bytes: volume.size_bytes,
        trims: true,
        read_only: volume.read_only,
    });
    let exports = ExportTable::new(exports.collect(), "repld is starting; try again")?;
    let open = |watchdog: &crate::config::Watchdog| {
        selffence::Watchdog::open(watchdog).map_err(|source| ControlError::Watchdog {
            path: watchdog.device.clone(),
            source,
        })
    };
    let watchdog = config.watchdog.as_ref().map(open).transpose()?;
    let history = Writer::start(&config.nodes[me]).inspect_err(|error| {
        tracing::warn!("events will not be recorded: cannot start a thread ({error})")
    });
    let runtime = runtime::Runtime::new().map_err(ControlError::Runtime)?;
    runtime.block_on(async move {
        let shared = Rc::new(Shared {
            me,
            identity: RefCell::new(identity),
            data,
            commands,
            exports: RefCell::new(exports),
            links: Default::default(),
            refusals: RefCell::default(),
            status: RefCell::new(StatusBuilder::new(&config, me)),
            findings: findings::Findings::default(),
            worker: worker::Worker::default(),
            primary_status: RefCell::default(),
            service: service::Relay::default(),
            adjusted: Notify::new(),
            changed: watch::Sender::new(0),
            admin_slots: Slots::new(ADMIN_CONNECTIONS_MAX),
            remote_slots: Slots::new(REMOTE_CONNECTIONS_MAX),
            metrics_slots: Slots::new(metrics::CONNECTIONS_MAX),
            admin_waiting: WaitingRoom::new(ADMIN_CONNECTIONS_MAX, "admin connections"),
            nbd_waiting: WaitingRoom::new(NBD_NEGOTIATING_MAX, "NBD clients"),
            stopping: Cell::new(false),
            fencing: fencing::Fencing::default(),
            watchdog: RefCell::new(watchdog),
            history: history.ok(),
            holds: holds::Holds::load(&config.nodes[me]),
            last_command: RefCell::default(),
            turns_away: Cell::new(false),
            listening: RefCell::default(),
            admitted: trust::Admitted::default(),
            aliases: aliases::Aliases::default(),
            config: RefCell::new(config),
        });
        let ended = run_tasks(&shared, listeners, from_data, ready).await;
        for path in listen::socket_files(&shared.node()) {
            // What stays behind is replaced by the next start.
            let _ = std::fs::remove_file(path);
        }
        if ended.is_ok()
            && let Some(watchdog) = shared.watchdog.take()
        {
            watchdog.close();
        }
        ended
    })
}

async fn run_tasks(
    shared: &Rc<Shared>,
    listeners: Listeners,
    mut from_data: mpsc::UnboundedReceiver<ToControl>,
    ready: impl FnOnce(),
) -> Result<(), ControlError> {
    let mut terminate = signal(SignalKind::terminate()).map_err(ControlError::Signals)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(ControlError::Signals)?;
    let mut hangup = signal(SignalKind::hangup()).map_err(ControlError::Signals)?;
    // One that came during the start has waited until here.
    let waited = SigSet::from(Signal::SIGHUP).thread_unblock();
    waited.map_err(|errno| ControlError::Signals(errno.into()))?;
    let listeners = listeners.into_runtime().map_err(ControlError::Listen)?;
    sockets::serve(shared, listeners.admin, listeners.nbd_unix);
    runtime::spawn(trust::prune(Rc::clone(shared)));
    shared.listen(Moved {
        peers: Some(listeners.peers),
        nbd_tcp: Some(listeners.nbd_tcp),
        metrics: Some(listeners.metrics),
    });
    for peer in shared.config().peers_of(shared.me) {
        peers::seek(shared, peer);
    }
    findings::probe(shared, "devices", devices::PERIOD, devices::watcher());
    runtime::spawn(peers::compare(Rc::clone(shared)));
    runtime::spawn(scrub::run(Rc::clone(shared)));
    service::watch(shared);
    runtime::spawn(fencing::run(Rc::clone(shared)));
    runtime::spawn(selffence::run(Rc::clone(shared)));
    runtime::spawn(history::run(Rc::clone(shared)));
    runtime::spawn(holds::run(Rc::clone(shared)));
    stores::watch(shared);
    runtime::spawn(notify::run(Rc::clone(shared)));
    runtime::spawn(siblings::run(Rc::clone(shared)));
    files::watch(shared);
    host::watch(shared);
    ready();

    loop {
        let asked = tokio::select! {
            message = from_data.recv() => {
                if let Some(ended) = shared.take(message) {
                    return ended.map_or(Ok(()), |reason| Err(ControlError::DataThread(reason)));
                }
                continue;
            }
            // It would end this process, and systemd takes that for a clean end and starts nothing.
            _ = hangup.recv() => {
                runtime::spawn(admin::adjust_by_signal(Rc::clone(shared)));
                continue;
            }
            _ = terminate.recv() => "SIGTERM",
            _ = interrupt.recv() => "SIGINT",
        };
        tracing::info!("stopping: {asked}");
        break;
    }

    shared.stopping.set(true);
    shared.bump();
    // The data thread reports its end with a message, so the answer is not needed.
    drop(shared.commands.send(AdminCommand::Drain));
    let stopped = async {
        loop {
            if let Some(ended) = shared.take(from_data.recv().await) {
                return ended;
            }
        }
    };
    match tokio::time::timeout(STOP_TIMEOUT, stopped).await {
        Ok(None) => Ok(()),
        Ok(Some(reason)) => Err(ControlError::DataThread(reason)),
        Err(_) => Err(ControlError::StopTimeout),
    }
}

/// What the tasks of the control thread share.
struct Shared {
    /// What the node runs with, which [`Shared::adjust`] replaces.
    config: RefCell<Arc<Config>>,
    /// This node's index.
    me: usize,
    /// What connections over TCP are encrypted with; `None` if they are not.
    identity: RefCell<Option<Identity>>,
    data: DataHandle,
    commands: CommandSender,
    exports: RefCell<ExportTable>,
    /// One per node, this one included.
    links: [Link; NODES_MAX],
    listening: RefCell<Listening>,
    admitted: trust::Admitted,
    aliases: aliases::Aliases,
    /// What was wrong with the last connections that no peer could be made out of.
    refusals: RefCell<VecDeque<String>>,
    status: RefCell<StatusBuilder>,
    findings: findings::Findings,
    worker: worker::Worker,
    /// The last status of the Primary that this node follows.
    primary_status: RefCell<Option<Box<Status>>>,
    service: service::Relay,
    /// The config has changed.
    adjusted: Notify,
    /// Counts up with everything that status watchers want to see.
    changed: watch::Sender<u64>,
    admin_slots: Slots,
    remote_slots: Slots,
    metrics_slots: Slots,
    admin_waiting: WaitingRoom,
    nbd_waiting: WaitingRoom,
    stopping: Cell<bool>,
    fencing: fencing::Fencing,
    /// Open from the start on, if there is to be one.
    watchdog: RefCell<Option<selffence::Watchdog>>,
    /// Where events are kept.
    history: Option<Writer>,
    holds: holds::Holds,
    /// What an operator or a program had this node do last, and what came of it.
    last_command: RefCell<(String, String)>,
    /// Clients are turned away, since the lease has been over for too long.
    turns_away: Cell<bool>,
}

/// What takes connections at addresses that can be changed.
#[derive(Default)]
struct Listening {
    peers: Option<Task>,
    nbd_tcp: Option<Task>,
    metrics: Option<Task>,
}

/// The time that a host and its guests agree on, also over their pauses.
fn boottime() -> Time {
    let now = clock_gettime(ClockId::CLOCK_BOOTTIME);
    Time(now.map_or(0, |now| {
        let seconds = u64::try_from(now.tv_sec()).unwrap_or(0);
        seconds * 1_000_000_000 + u64::try_from(now.tv_nsec()).unwrap_or(0)
    }))
}

impl Shared {
    fn config(&self) -> Arc<Config> {
        Arc::clone(&self.config.borrow())
    }

    fn node(&self) -> Node {
        self.config.borrow().nodes[self.me].clone()
    }

    fn name_of(&self, node: NodeId) -> String {
        self.config().nodes[usize::from(node.0)].name.clone()
    }

    fn identity(&self) -> Option<Identity> {
        self.identity.borrow().clone()
    }

    /// Whether connections over TCP need not be encrypted.
    fn accepts_clear(&self) -> bool {
        self.identity.borrow().is_none() || self.config.borrow().tls.insecure
    }

    /// Takes connections at these addresses from here on, and no more at those that they replace.
    fn listen(self: &Rc<Self>, moved: Moved) {
        let mut listening = self.listening.borrow_mut();
        let shared = || Rc::clone(self);
        if let Some(peers) = moved.peers {
            listening.peers = Some(runtime::spawn_owned(peers::accept(shared(), peers)));
        }
        if let Some(nbd) = moved.nbd_tcp {
            listening.nbd_tcp =
                nbd.map(|nbd| runtime::spawn_owned(clients::accept_tcp(shared(), nbd)));
        }
        if let Some(metrics) = moved.metrics {
            listening.metrics = metrics.map(|m| runtime::spawn_owned(metrics::accept(shared(), m)));
        }
    }

    /// Keeps which devices the stores are on: an operator may have given this node another one. A disk that hangs must not stop this
    /// thread.
    fn remember_devices(&self) {
        let (node, volumes) = (self.node(), self.data.snapshot().volumes);
        let save = move || {
            let store = |v: &VolumeRecord| {
                let path = node.store_path(&Volume::named(&v.name, v.bytes));
                (v.name.to_string(), path)
            };
            let devices = Devices::of(volumes.iter().map(|(_, v)| store(v)));
            if let Err(error) = devices.save(&node) {
                tracing::warn!("cannot record the names of this node's disks: {error}");
            }
        };
        let spawned = std::thread::Builder::new()
            .name("devices".into())
            .spawn(save);
        if let Err(error) = spawned {
            tracing::warn!(
                "cannot record the names of this node's disks: cannot start a thread ({error})"
            );
        }
    }

    /// Whether a volume's store gives ranges back without writing zeroes there.
    fn trims(&self, volume: &str) -> bool {
        let config = self.config();
        let volume = config.volumes.iter().find(|v| v.name == volume);
        volume.is_none_or(|v| file::gives_ranges_back(&config.nodes[self.me].store_path(v)))
    }

    fn bump(&self) {
        self.changed
            .send_modify(|count| *count = count.wrapping_add(1));
    }

    /// Handles a message of the data thread; `Some` if it ended, with the reason if it was not asked to.
    fn take(&self, message: Option<ToControl>) -> Option<Option<String>> {
        match message {
            Some(ToControl::PeerDown { peer, given }) => {
                let link = self.links.get(usize::from(peer.0));
                // One may have taken its place meanwhile.
                if let Some(link) = link.filter(|link| link.ups() == given) {
                    link.down();
                }
            }
            Some(ToControl::Reach { peer, wanted }) => {
                if let Some(link) = self.links.get(usize::from(peer.0)) {
                    link.reach(wanted);
                }
            }
            Some(ToControl::StandAlone { peer, why }) => {
                if let Some(link) = self.links.get(usize::from(peer.0)) {
                    link.stand_alone(why);
                }
            }
            Some(ToControl::Changed) => {}
            Some(ToControl::Ended { failed }) => return Some(failed),
            None => return Some(Some("it exited without a reason".to_owned())),
        }
        self.bump();
        None
    }

    fn status(&self) -> Status {
        self.report().status
    }

    fn report(&self) -> Report {
        self.report_at(&self.data.snapshot())
    }

    /// The one judgement that status, metrics and notifications share.
    fn report_at(&self, snapshot: &Snapshot) -> Report {
        let mut status = self.status.borrow_mut().build(self, snapshot);
        if let Some(primary) = &*self.primary_status.borrow() {
            siblings::complete(&mut status, primary);
        }
        self.add_findings(status, snapshot)
    }
}
