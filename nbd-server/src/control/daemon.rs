//! The only place that sees all parts of the control thread. It builds them, starts their tasks,
//! passes values from one to another, and stops the node. `requests` routes operators' requests,
//! and `report` collects the status.

mod report;
mod requests;

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use data_path::channel::{ControlEnd, DataHandle, Stream, ToControl};
use data_path::reactor::exec::FatalSignals;
use nix::sys::signal::{SigSet, Signal};
use repl_cluster::admin::facts::topics::PACEMAKER_VIEW;
use repl_cluster::admin::protocol::Request;
use repl_cluster::config::Config;
use repl_cluster::host::alarms;
use repl_cluster::node::history::Writer;
use repl_cluster::restart::{Handover, Process};
use repl_cluster::tls::identity::Identity;
use repl_nbd::ExportTableError;
use replicator::io::AdminCommand;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

use super::activity::Activity;
use super::admin::{Admin, Handler, Origin};
use super::backups::Backups;
use super::clients::Clients;
use super::cluster::Cluster;
use super::commands::Commands;
use super::common::{Caller, Context, Probes, Trust, shared_report};
use super::fencing::Fencing;
use super::holds::Holds;
use super::last_term::LastTerm;
use super::metrics::Metrics;
use super::monitor::Monitor;
use super::observers::Observers;
use super::peers::Peers;
use super::points::Points;
use super::restart::Restarts;
use super::scrub::Scrub;
use super::selffence::{Order, SelfFence, Watchdog};
use super::sockets::{Door, Sockets};
use super::space::Space;
use super::status::StatusBuilder;
use super::{checks, events, notify, pacemaker_outages, runtime, store_changes};
use crate::control::manager::outages::Outages;
use crate::control::manager::service::Service;
use repl_cluster::node::listen::Listeners;

/// How long the daemon waits for a clean stop before it exits anyway.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// The reason why the control thread did not start, or ended unexpectedly.
#[derive(Debug, thiserror::Error)]
pub enum ControlError {
    /// The runtime cannot be created.
    #[error(
        "the control thread cannot start: {0}; free some memory, or raise LimitMEMLOCK and LimitNOFILE"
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
/// With a `process`, the node can also stop for a restart in place. The caller must then wait for
/// the data thread, and execute the returned handover.
///
/// # Errors
/// Fails if the control thread cannot start, or if the data thread fails or does not stop in time.
pub fn serve(
    process: Option<Process>,
    config: Arc<Config>,
    me: usize,
    identity: Option<Identity>,
    listeners: Listeners,
    end: ControlEnd,
    ready: impl FnOnce(),
) -> Result<Option<Handover>, ControlError> {
    let (accepted, connections) = mpsc::channel(1);
    let daemon = Rc::new(Daemon::new(
        process.as_ref(),
        (config, me),
        identity,
        end.data,
        accepted,
    )?);
    let runtime = runtime::Runtime::new().map_err(ControlError::Runtime)?;
    runtime.block_on(async move {
        runtime::spawn(async {
            let Err(error) = alarms::drive().await;
            tracing::debug!("the alarms use the timers of the runtime: {error}");
        });
        daemon.resume_restart(process);
        runtime::spawn(Rc::clone(&daemon).route(connections));
        let ended = daemon.run(listeners, end.from_data, ready).await;
        daemon.sockets.remove_files();
        if ended.is_ok()
            && let Some(watchdog) = daemon.self_fence.take_watchdog()
        {
            watchdog.close();
        }
        ended
    })
}

/// The parts. It has no state of its own.
struct Daemon {
    cx: Rc<Context>,
    trust: Rc<Trust>,
    activity: Rc<Activity>,
    admin: Admin,
    backups: Rc<Backups>,
    clients: Rc<Clients>,
    cluster: Rc<Cluster>,
    commands: Commands,
    fencing: Rc<Fencing>,
    holds: Rc<Holds>,
    last_term: Rc<LastTerm>,
    metrics: Metrics,
    monitor: Rc<Monitor>,
    observers: Rc<Observers>,
    outages: Rc<Outages>,
    peers: Rc<Peers>,
    points: Rc<Points>,
    restarts: Rc<Restarts>,
    scrub: Rc<Scrub>,
    self_fence: Rc<SelfFence>,
    service: Service,
    sockets: Rc<Sockets>,
    space: Space,
    status: Rc<StatusBuilder>,
}

impl Daemon {
    fn new(
        process: Option<&Process>,
        (config, me): (Arc<Config>, usize),
        identity: Option<Identity>,
        data: DataHandle,
        accepted: mpsc::Sender<(Door, Stream)>,
    ) -> Result<Self, ControlError> {
        let events = Writer::start(&config.nodes[me]).inspect_err(|error| {
            tracing::warn!("events will not be recorded: cannot start a thread ({error})")
        });
        let cx = Rc::new(Context::new(Arc::clone(&config), me, data, events.ok()));
        let trust = Rc::new(Trust::new(&cx, identity));
        let clients = Rc::new(Clients::new(&cx, &trust)?);
        let open = |watchdog: &repl_cluster::config::Watchdog| {
            Watchdog::open(watchdog).map_err(|source| ControlError::Watchdog {
                path: watchdog.device.clone(),
                source,
            })
        };
        let watchdog = config.watchdog.as_ref().map(open).transpose()?;
        Ok(Self {
            activity: Rc::new(Activity::new(&cx)),
            admin: Admin::new(&cx),
            backups: Rc::new(Backups::load(&cx)),
            clients,
            cluster: Rc::new(Cluster::new(&cx)),
            commands: Commands::new(&cx),
            fencing: Rc::new(Fencing::new(&cx)),
            holds: Rc::new(Holds::load(&cx)),
            last_term: Rc::new(LastTerm::load(&cx)),
            metrics: Metrics::new(),
            monitor: Rc::new(Monitor::new(&cx)),
            observers: Rc::new(Observers::new(&cx)),
            outages: Rc::new(Outages::load(&cx)),
            peers: Rc::new(Peers::new(&cx, &trust)),
            points: Rc::new(Points::new(&cx)),
            restarts: Rc::new(Restarts::new(&cx, process)),
            scrub: Rc::new(Scrub::load(&cx)),
            self_fence: Rc::new(SelfFence::new(&cx, watchdog)),
            service: Service::new(&cx),
            sockets: Rc::new(Sockets::new(&cx, accepted)),
            space: Space::default(),
            status: Rc::new(StatusBuilder::new(&cx)),
            trust,
            cx,
        })
    }

    fn resume_restart(self: &Rc<Self>, process: Option<Process>) {
        let daemon = Rc::clone(self);
        Rc::clone(&self.restarts).resume(process, async move |timeout_ms| {
            let promote = Request::Promote {
                timeout_ms,
                force: false,
            };
            daemon
                .answer(&Caller::Named("repld, after its restart"), promote)
                .await
                .map(drop)
        });
    }

    /// Gives each accepted connection to its part.
    async fn route(self: Rc<Self>, mut connections: mpsc::Receiver<(Door, Stream)>) {
        while let Some((door, stream)) = connections.recv().await {
            let daemon = Rc::clone(&self);
            match door {
                Door::Nbd => self.clients.admit(stream),
                Door::Metrics => {
                    let (listen, identity) = (self.cx.node().metrics_listen, self.trust.identity());
                    self.metrics
                        .admit(stream, listen, identity, move || daemon.scrape());
                }
                Door::Monitor => self
                    .monitor
                    .admit(stream, move || daemon.report_with_facts()),
                Door::Admin => {
                    runtime::spawn(async move { daemon.admin.serve_local(&*daemon, stream).await })
                }
                Door::Peer => runtime::spawn(daemon.accept_peer(stream)),
            }
        }
    }

    async fn accept_peer(self: Rc<Self>, stream: Stream) {
        let Some(reader) = self.peers.accept(stream).await else {
            return;
        };
        let origin = match self.cx.config().node(&reader.from) {
            Ok(_) if self.cx.is_data_node(&reader.from) => Origin::DataNode,
            Ok((_, node)) if !node.runs_repl_witness() => Origin::OwnWitness,
            _ => Origin::Network,
        };
        let caller = Caller::Node(reader.from.to_string());
        if let Err(error) = self
            .admin
            .serve(&*self, &reader.socket, reader.ticket, origin, &caller)
            .await
        {
            tracing::debug!("a status connection from another node ended: {error}");
        }
    }

    fn start_tasks(self: &Rc<Self>) {
        let daemon = Rc::clone(self);
        let report = move || daemon.report();
        let shared = shared_report::share(&self.cx.changes, report.clone());
        let probes = Probes::new(&self.cx, shared.clone());
        // The first lookup of a peer's name must not wait behind the checks on the worker thread.
        self.peers.start();
        checks::start(&self.cx, &probes);
        self.space.watch(&probes);
        self.service.watch();
        runtime::spawn(Rc::clone(&self.trust).run());
        runtime::spawn(Rc::clone(&self.scrub).run());
        runtime::spawn(Rc::clone(&self.scrub).complete_sums());
        runtime::spawn(Rc::clone(&self.backups).follow_host());
        runtime::spawn(Rc::clone(&self.points).follow_rewinds());
        runtime::spawn(Rc::clone(&self.status).run());
        runtime::spawn(Rc::clone(&self.holds).run());
        runtime::spawn(store_changes::run(Rc::clone(&self.cx)));
        runtime::spawn(Rc::clone(&self.last_term).record());
        self.observers.start();
        runtime::spawn(events::run(Rc::clone(&self.cx), shared.clone()));
        let peers = Rc::clone(&self.peers);
        let link = move |peer| peers.state(peer);
        runtime::spawn(Rc::clone(&self.activity).run(shared, link.clone()));
        let (daemon, backups) = (Rc::clone(self), Rc::clone(&self.backups));
        runtime::spawn(Rc::clone(&self.cluster).run(
            move || daemon.report_with_facts(),
            move |peer| backups.take_report(peer.node.clone(), peer.backup.clone()),
        ));
        let (cluster, outages) = (Rc::clone(&self.cluster), Rc::clone(&self.outages));
        runtime::spawn(notify::run(
            Rc::clone(&self.cx),
            report,
            move || cluster.latest(),
            async move || outages.take_unsent().await,
        ));
        let (observers, outages) = (Rc::clone(&self.observers), Rc::clone(&self.outages));
        runtime::spawn(pacemaker_outages::run(
            Rc::clone(&self.cx),
            move || observers.facts(None).get(&PACEMAKER_VIEW).ok(),
            move |outage| outages.note(&[outage]),
        ));
        runtime::spawn(Rc::clone(&self.fencing).run(link));
        let clients = Rc::clone(&self.clients);
        runtime::spawn(Rc::clone(&self.self_fence).run(move |order| match order {
            Order::Refuse(is_refusing) => clients.set_refusing(is_refusing),
            Order::Disconnect => clients.disconnect_all(),
        }));
    }

    /// Runs the parts until a signal, a restart or the end of the data thread, and then stops.
    async fn run(
        self: &Rc<Self>,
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
        self.sockets
            .start(listeners)
            .map_err(ControlError::Listen)?;
        self.start_tasks();
        ready();

        let mut signalled = async || {
            tokio::select! {
                _ = terminate.recv() => "SIGTERM",
                _ = interrupt.recv() => "SIGINT",
            }
        };
        let stop = |signal| {
            tracing::info!("stopping: {signal}");
            self.restarts.end();
        };
        let restarts = loop {
            tokio::select! {
                message = from_data.recv() => {
                    if let Some(ended) = self.handle_message(message) {
                        return ended.map(ControlError::DataThread).map_or(Ok(None), Err);
                    }
                }
                // By default SIGHUP would end the process. systemd counts that as a clean exit and
                // does not restart it.
                _ = hangup.recv() => {
                    runtime::spawn(Rc::clone(self).adjust_by_signal());
                }
                signal = signalled() => {
                    stop(signal);
                    break false;
                }
                () = self.restarts.due() => break true,
            }
        };

        self.cx.begin_stop();
        if !restarts {
            self.fencing.hand_over_vote().await;
        }
        // The data thread reports its end with a message, so the answer is not needed.
        drop(if restarts {
            self.cx.data.command(AdminCommand::Drain)
        } else {
            self.cx.data.command(AdminCommand::ShutDown)
        });
        let stopped = async {
            loop {
                tokio::select! {
                    message = from_data.recv() => {
                        if let Some(ended) = self.handle_message(message) {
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
                let signals = FatalSignals::install();
                if let Ok(signal) =
                    tokio::time::timeout(Duration::from_millis(1), signalled()).await
                {
                    stop(signal);
                }
                if self.restarts.keeps_watchdog()
                    && let Some(watchdog) = self.self_fence.take_watchdog()
                {
                    watchdog.leave_armed();
                }
                Ok(self.restarts.finish(signals))
            }
            Ok(None) => Ok(None),
            Ok(Some(reason)) => Err(ControlError::DataThread(reason)),
            Err(_) => Err(ControlError::StopTimeout),
        }
    }

    /// Handles a message from the data thread. Returns `Some` if that thread has ended, with the
    /// error unless the stop was requested.
    fn handle_message(&self, message: Option<ToControl>) -> Option<Option<String>> {
        match message {
            Some(ToControl::PeerDown { peer, given }) => self.peers.on_down(peer, given),
            Some(ToControl::Reach { peer, wanted }) => self.peers.reach(peer, wanted),
            Some(ToControl::StandAlone { peer, why }) => self.peers.stand_alone(peer, why),
            Some(ToControl::Changed) => {}
            Some(ToControl::Ended { failed }) => return Some(failed),
            None => return Some(Some("it exited without a reason".to_owned())),
        }
        self.cx.changes.announce();
        None
    }
}
