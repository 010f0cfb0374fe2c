//! The control thread, which does the work that happens once per connection or command.
//!
//! It owns the listening sockets and answers operators. It runs the handshakes of NBD clients and
//! peers, and then passes their sockets to the data thread through [`crate::handle`]. Status comes
//! from the data thread's snapshot, so it is available even while that thread or a disk hangs.
//!
//! | module | purpose |
//! |---|---|
//! | [`runtime`] | the asynchronous runtime and its sockets |
//! | `listen`, `waiting` | listening sockets and connection limits |
//! | `sockets` | restores deleted socket files |
//! | `trust`, `aliases` | TLS: which connections may stay, and this host's names |
//! | `clients` | NBD negotiation |
//! | `leases` | write leases, and the claims of NBD clients |
//! | `restart` | the restart in place |
//! | `peers`, [`packets`] | peer handshakes and the MTU probe |
//! | `admin` | admin connections, and the translation of requests |
//! | `commands`, `readiness` | sends commands once their peers are connected |
//! | `adjust`, `trial` | reloads the config |
//! | `holds` | matches `resume-io` with `suspend-io` |
//! | `status`, `siblings` | builds the status |
//! | `findings`, `worker` | collects findings and runs the periodic checks |
//! | `health`, `files`, `host`, `stores`, `devices` | the checks |
//! | `metrics`, `notify`, `history` | metrics, alerts and the event history |
//! | `fencing` | the fence-peer handler |
//! | `selffence` | disconnects clients and starves the watchdog without a lease |
//! | `service` | the `[failover]` service and planned moves |
//! | `scrub` | scheduled verifications |
//! | `programs` | runs the programs of the config |

mod adjust;
mod admin;
mod aliases;
mod clients;
mod commands;
mod devices;
mod disks;
mod fencing;
mod files;
mod findings;
mod health;
mod history;
mod holds;
mod host;
mod leases;
mod listen;
mod metrics;
mod notify;
pub mod packets;
mod peers;
mod programs;
mod readiness;
mod restart;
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
mod votes;
pub(crate) mod waiting;
pub(crate) mod worker;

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
use replicator::io::AdminCommand;
use replicator::meta::volumes::VolumeRecord;
use replicator::types::{NODES_MAX, NodeId};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{Notify, mpsc, watch};

use crate::admin::{Report, Status};
use crate::config::{Config, Node, Volume};
use crate::handle::{CallSender, CommandSender, ControlEnd, DataHandle, Snapshot, ToControl};
use crate::history::Writer;
use crate::nbd::{Export, ExportTable, ExportTableError};
use crate::reactor::engine::now as boottime;
use crate::reactor::exec::FatalSignals;
use crate::reactor::{CLIENTS_MAX, file};
use crate::restart::{Handover, Process};
use crate::stores::Devices;
use crate::tls::identity::Identity;

use listen::{NewListeners, Slots};
use peers::Link;
use runtime::Task;
use status::StatusBuilder;
use waiting::WaitingRoom;

/// The lowest limit on open files with which the daemon starts. It covers the disks, the rings and
/// a few connections of each kind.
pub const FILES_MIN: u64 = 256;

/// The most NBD connections in transmission.
pub const NBD_CONNECTIONS_MAX: u32 = CLIENTS_MAX as u32;
/// The most NBD connections that have not chosen an export yet.
pub const NBD_NEGOTIATING_MAX: u32 = 100;
/// The most admin connections.
pub const ADMIN_CONNECTIONS_MAX: u32 = 64;
/// The most status connections at the replication address. They come from the web pages and
/// operators of up to seven other nodes.
pub const REMOTE_CONNECTIONS_MAX: u32 = 32;

/// How long the daemon waits for a clean stop before it exits anyway.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// The reason why the control thread did not start, or ended unexpectedly.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ControlError {
    /// The runtime cannot be created.
    #[error(
        "the control thread cannot start: {0}; io_uring may be disabled, see kernel.io_uring_disabled"
    )]
    Runtime(std::io::Error),
    /// The listening sockets cannot be registered with the runtime.
    #[error("the control thread cannot watch its sockets: {0}")]
    Listen(std::io::Error),
    /// The signal handlers cannot be installed.
    #[error("cannot install signal handlers: {0}")]
    Signals(std::io::Error),
    /// The volumes are not valid NBD exports.
    #[error("cannot export the volumes: {0}")]
    Exports(#[from] ExportTableError),
    /// The watchdog device cannot be opened.
    #[error(
        "[watchdog] device = {path:?} cannot be opened: {source}; load its driver, for example softdog, or remove [watchdog]"
    )]
    Watchdog {
        /// The device.
        path: std::path::PathBuf,
        /// The system's error.
        source: std::io::Error,
    },
    /// The data thread failed.
    #[error("the data thread ended: {0}")]
    DataThread(String),
    /// The data thread did not stop in time.
    #[error(
        "the data thread did not stop within {} s; all acknowledged writes are in the journal",
        STOP_TIMEOUT.as_secs()
    )]
    StopTimeout,
}

/// Runs the control thread on the calling thread until the data thread ends. SIGTERM and SIGINT
/// stop the data thread cleanly. `ready` is called once all sockets are served.
///
/// # Errors
/// Fails if the control thread cannot start, or if the data thread fails or does not stop in time.
pub fn serve(
    config: Arc<Config>,
    me: usize,
    identity: Option<Identity>,
    listeners: Listeners,
    end: ControlEnd,
    ready: impl FnOnce(),
) -> Result<(), ControlError> {
    serve_process(None, config, me, identity, listeners, end, ready).map(drop)
}

/// Like [`serve`]. With a `process`, the node can also stop for a restart in place. The caller must
/// then wait for the data thread, and execute the returned handover.
///
/// # Errors
/// As [`serve`].
pub fn serve_process(
    process: Option<Process>,
    config: Arc<Config>,
    me: usize,
    identity: Option<Identity>,
    listeners: Listeners,
    end: ControlEnd,
    ready: impl FnOnce(),
) -> Result<Option<Handover>, ControlError> {
    let ControlEnd {
        data,
        commands,
        calls,
        from_data,
    } = end;
    let exports = config.volumes.iter().map(|volume| Export {
        name: volume.name.clone(),
        size_bytes: volume.size_bytes,
        trims: true,
        read_only: volume.read_only,
    });
    let mut exports = ExportTable::new(exports.collect(), "repld is starting; try again")?;
    exports.take_claims();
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
            calls,
            leases: leases::Leases::default(),
            restarts: restart::Restarts::new(process.as_ref()),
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
            refuses_clients: Cell::new(false),
            listening: RefCell::default(),
            admitted: trust::Admitted::default(),
            aliases: aliases::Aliases::default(),
            config: RefCell::new(config),
        });
        restart::resume(&shared, process);
        let ended = run_tasks(&shared, listeners, from_data, ready).await;
        for path in listen::socket_files(&shared.node()) {
            // The next start replaces any file that is left.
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
) -> Result<Option<Handover>, ControlError> {
    let mut terminate = signal(SignalKind::terminate()).map_err(ControlError::Signals)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(ControlError::Signals)?;
    let mut hangup = signal(SignalKind::hangup()).map_err(ControlError::Signals)?;
    // A SIGHUP that arrived during startup was blocked, and is delivered now.
    let waited = SigSet::from(Signal::SIGHUP).thread_unblock();
    waited.map_err(|errno| ControlError::Signals(errno.into()))?;
    let listeners = listeners.into_runtime().map_err(ControlError::Listen)?;
    sockets::serve(shared, listeners.admin, listeners.nbd_unix);
    runtime::spawn(trust::prune(Rc::clone(shared)));
    shared.listen(NewListeners {
        peers: Some(listeners.peers),
        nbd_tcp: Some(listeners.nbd_tcp),
        metrics: Some(listeners.metrics),
    });
    for peer in shared.config().peers_of(shared.me) {
        peers::maintain_connection(shared, peer);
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
    disks::watch(shared);
    host::watch(shared);
    ready();

    let mut signalled = async || {
        tokio::select! {
            _ = terminate.recv() => "SIGTERM",
            _ = interrupt.recv() => "SIGINT",
        }
    };
    let stop = |signal| {
        tracing::info!("stopping: {signal}");
        shared.end_restart();
    };
    let restarts = loop {
        tokio::select! {
            message = from_data.recv() => {
                if let Some(ended) = shared.handle_message(message) {
                    return ended.map_or(Ok(None), |reason| Err(ControlError::DataThread(reason)));
                }
            }
            // By default SIGHUP would end the process. systemd counts that as a clean exit and does
            // not restart it.
            _ = hangup.recv() => {
                runtime::spawn(admin::adjust_by_signal(Rc::clone(shared)));
            }
            signal = signalled() => {
                stop(signal);
                break false;
            }
            () = shared.restarts.due.notified() => break true,
        }
    };

    shared.stopping.set(true);
    shared.notify_watchers();
    // The data thread reports its end with a message, so the answer is not needed.
    drop(if restarts {
        shared.commands.drain_for_restart()
    } else {
        shared.commands.send(AdminCommand::Drain)
    });
    let stopped = async {
        loop {
            tokio::select! {
                message = from_data.recv() => {
                    if let Some(ended) = shared.handle_message(message) {
                        return ended;
                    }
                }
                signal = signalled(), if restarts => stop(signal),
            }
        }
    };
    match tokio::time::timeout(STOP_TIMEOUT, stopped).await {
        Ok(None) if restarts => {
            // A signal that was handled before this line still turns the restart into a stop.
            let signals = FatalSignals::new();
            if let Ok(signal) = tokio::time::timeout(Duration::from_millis(1), signalled()).await {
                stop(signal);
            }
            Ok(shared.finish_for_restart(signals))
        }
        Ok(None) => Ok(None),
        Ok(Some(reason)) => Err(ControlError::DataThread(reason)),
        Err(_) => Err(ControlError::StopTimeout),
    }
}

/// The state that the control thread's tasks share.
struct Shared {
    /// The active config. [`Shared::adjust`] replaces it.
    config: RefCell<Arc<Config>>,
    /// This node's index.
    me: usize,
    /// The keys and certificates for TLS; `None` if TCP connections are not encrypted.
    identity: RefCell<Option<Identity>>,
    data: DataHandle,
    commands: CommandSender,
    calls: CallSender,
    leases: leases::Leases,
    restarts: restart::Restarts,
    exports: RefCell<ExportTable>,
    /// The connection state for each node number, including this node's.
    links: [Link; NODES_MAX],
    listening: RefCell<Listening>,
    admitted: trust::Admitted,
    aliases: aliases::Aliases,
    /// The recent reasons for refusing unidentified connections, so that each is logged once.
    refusals: RefCell<VecDeque<String>>,
    status: RefCell<StatusBuilder>,
    findings: findings::Findings,
    worker: worker::Worker,
    /// The last status of the Primary that this node follows.
    primary_status: RefCell<Option<Box<Status>>>,
    service: service::Relay,
    /// Signalled after the config was reloaded.
    adjusted: Notify,
    /// Incremented after each change that status watchers must see.
    changed: watch::Sender<u64>,
    admin_slots: Slots,
    remote_slots: Slots,
    metrics_slots: Slots,
    admin_waiting: WaitingRoom,
    nbd_waiting: WaitingRoom,
    stopping: Cell<bool>,
    fencing: fencing::Fencing,
    /// The watchdog, if one is configured. It is opened at startup.
    watchdog: RefCell<Option<selffence::Watchdog>>,
    /// The writer of the event history; `None` if its thread could not be started.
    history: Option<Writer>,
    holds: holds::Holds,
    /// The last recorded command and its outcome.
    last_command: RefCell<(String, String)>,
    /// Whether clients are refused because the lease expired too long ago.
    refuses_clients: Cell<bool>,
}

/// The accept tasks whose addresses a reload can change.
#[derive(Default)]
struct Listening {
    peers: Option<Task>,
    nbd_tcp: Option<Task>,
    metrics: Option<Task>,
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

    /// Starts accepting on the new listeners, and closes those that they replace.
    fn listen(self: &Rc<Self>, moved: NewListeners) {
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

    /// Records which devices hold the stores, because an operator may have replaced one. Uses its
    /// own thread, because the disk may hang.
    fn record_devices(&self) {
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

    /// Returns whether a volume's store can deallocate a range instead of writing zeroes.
    fn trims(&self, volume: &str) -> bool {
        let config = self.config();
        let volume = config.volumes.iter().find(|v| v.name == volume);
        volume.is_none_or(|v| file::gives_ranges_back(&config.nodes[self.me].store_path(v)))
    }

    fn notify_watchers(&self) {
        self.changed
            .send_modify(|count| *count = count.wrapping_add(1));
    }

    /// Handles a message from the data thread. Returns `Some` if that thread has ended, with the
    /// error unless the stop was requested.
    fn handle_message(&self, message: Option<ToControl>) -> Option<Option<String>> {
        match message {
            Some(ToControl::PeerDown { peer, given }) => {
                let link = self.links.get(usize::from(peer.0));
                // Ignore the message if a newer connection has replaced the one that ended.
                if let Some(link) = link.filter(|link| link.connection_count() == given) {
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
        self.notify_watchers();
        None
    }

    fn status(&self) -> Status {
        self.report().status
    }

    fn report(&self) -> Report {
        self.report_at(&self.data.snapshot())
    }

    /// Builds the report that status, metrics and notifications all use.
    fn report_at(&self, snapshot: &Snapshot) -> Report {
        let mut status = self.status.borrow_mut().build(self, snapshot);
        if let Some(primary) = &*self.primary_status.borrow() {
            siblings::complete(&mut status, primary);
        }
        let grants = self.data.meters.grants();
        Report {
            write_leases: self.lease_statuses(snapshot, &grants),
            restart: self.restart_status(&grants),
            started_ms: Some(self.restarts.started_ms),
            ..self.add_findings(status, snapshot)
        }
    }
}
