//! Drives the core of one cluster. Every input is one turn, run by the task that has the input.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use repl_cluster::admin::roster::ProcessTag;
use repl_cluster::admin::votes::{DECISION_TIMEOUT, Votes};
use repl_cluster::admin::{AdminError, next_steps::word};
use repl_cluster::host::clock::now as boottime;
use repl_cluster::witness::enrolment::Enrolment;
use repl_cluster::witness::trust::Trust;
use replicator::event::Event;
use replicator::io::{AdminCommand, AdminResult, DiskError, DiskOp, LogLevel, Output};
use replicator::memory::Buffer;
use replicator::status::ailment::Ailment;
use replicator::types::{AdminId, ConnId, Epoch, NODES_MAX, NodeId, Ticket};
use replicator::view::{Membership, View};
use replicator::wire::frame::Frame;
use replicator::wire::hello::Hello;
use replicator::wire::numbers::{NodeList, Numbers};
use replicator::{Replica, ReplicaConfig};
use tokio::sync::{Notify, Semaphore, mpsc, oneshot, watch};
use tokio::task::{spawn_blocking, spawn_local};

use super::heap::{Blocks, Heap};
use super::state::StateFile;
use repl_cluster::witness::roster::{number_of, numbered};

/// The most status connections of one cluster.
pub(super) const READERS_MAX: u32 = 32;

/// The most frames that wait for one node. A node that falls further behind is disconnected.
const QUEUE_MAX: usize = 256;
/// The id of the only command whose answer matters.
const RESTORE_VOTE: AdminId = AdminId(1);

#[derive(Debug)]
pub(super) struct Cluster {
    /// The name in commands and in the log, and of the cluster's files.
    pub(super) id: String,
    pub(super) enrolment: RefCell<Enrolment>,
    pub(super) trust: RefCell<Trust>,
    /// The address from which each node of the roster connected last.
    pub(super) sources: RefCell<BTreeMap<String, IpAddr>>,
    /// The number of open status connections.
    pub(super) readers: Cell<u32>,
    /// A permit for each change that the cluster's nodes may have in the queue of all clusters.
    pub(super) changes: Arc<Semaphore>,
    /// The node of which a copy was refused last, and when.
    pub(super) refused_copy: Cell<Option<(NodeId, Instant)>>,
    /// The process behind each node's latest connection.
    pub(super) seated: RefCell<[Option<ProcessTag>; NODES_MAX]>,
    /// The operator who waits for [`RESTORE_VOTE`]. The local socket serves one command at a time.
    operator: RefCell<Option<oneshot::Sender<AdminResult>>>,
    config: RefCell<ReplicaConfig>,
    /// `None` once the cluster is closed.
    replica: RefCell<Option<Box<Replica<Heap>>>>,
    state: StateFile,
    links: RefCell<Vec<Link>>,
    last_conn: Cell<u64>,
    writes_in_flight: watch::Sender<u32>,
    /// Each change ends all connections of the cluster.
    hang_ups: watch::Sender<()>,
    turn_ended: Notify,
}

/// A node's connection. Dropping it closes the connection.
#[derive(Debug)]
struct Link {
    conn: ConnId,
    peer: NodeId,
    numbers: Numbers,
    frames: mpsc::Sender<Frame>,
    /// Changes with each report that arrives.
    reports: watch::Sender<()>,
}

impl Cluster {
    /// Recovers the cluster's state from the file `path`, and starts its timers.
    pub(super) async fn open(
        id: String,
        enrolment: Enrolment,
        path: PathBuf,
    ) -> Result<Rc<Self>, String> {
        let trust = enrolment.check()?;
        let config = enrolment
            .roster
            .first_config(&enrolment.resource, &enrolment.node);
        let own = config.clone();
        let recovered = spawn_blocking(move || StateFile::recover(&path, &own)).await;
        let (state, recovered) = recovered.map_err(|error| error.to_string())??;
        let mut seed = [0; 32];
        getrandom::fill(&mut seed).map_err(|error| format!("no random numbers: {error}"))?;
        let replica = Replica::open(config.clone(), recovered, Heap, boottime(), seed);
        let cluster = Rc::new(Self {
            id,
            enrolment: enrolment.into(),
            trust: trust.into(),
            sources: RefCell::default(),
            readers: Cell::new(0),
            changes: Arc::new(Semaphore::new(NODES_MAX)),
            refused_copy: Cell::new(None),
            seated: RefCell::default(),
            operator: RefCell::default(),
            config: config.into(),
            replica: Some(Box::new(replica)).into(),
            state,
            links: RefCell::default(),
            last_conn: Cell::new(0),
            writes_in_flight: watch::Sender::new(0),
            hang_ups: watch::Sender::new(()),
            turn_ended: Notify::new(),
        });
        spawn_local(Rc::clone(&cluster).run_timers());
        Ok(cluster)
    }

    /// Stops the core and ends its connections. Returns when the state file no longer changes.
    pub(super) async fn close(&self) {
        self.replica.take();
        self.hang_up();
        self.turn_ended.notify_one();
        let mut writes = self.writes_in_flight.subscribe();
        // The sender is a field of `self`, so the wait cannot fail.
        let _ = writes.wait_for(|count| *count == 0).await;
    }

    pub(super) fn hang_up(&self) {
        self.hang_ups.send_replace(());
    }

    /// Returns a receiver that changes when the connections that exist now must end.
    pub(super) fn hang_ups(&self) -> watch::Receiver<()> {
        self.hang_ups.subscribe()
    }

    pub(super) fn view(&self) -> Option<View> {
        self.replica.borrow().as_ref().map(|replica| replica.view())
    }

    pub(super) fn diagnosis(&self) -> Option<replicator::view::Diagnosis> {
        self.replica
            .borrow()
            .as_ref()
            .map(|replica| replica.diagnosis())
    }

    /// Returns why the core has stopped, with the remedy.
    pub(super) fn failure(&self) -> Option<&'static str> {
        match self.diagnosis()?.ailment? {
            Ailment::Conflict => Some(
                "the witness has stopped, because a node sent a membership that contradicts its \
                 own; its disk is sound: run replctl status --all for the remedy",
            ),
            Ailment::Failed => {
                Some("the witness cannot write its state: fix its disk, and restart repl-witness")
            }
            _ => None,
        }
    }

    pub(super) fn name_of(&self, node: NodeId) -> Option<String> {
        let config = self.config.borrow();
        config
            .nodes
            .get(usize::from(node.0))
            .map(ToString::to_string)
    }

    /// Returns the other nodes that the core counts as members, or expects back.
    pub(super) fn members(&self) -> Vec<String> {
        let peers = self.view().into_iter().flat_map(|view| view.peers);
        peers
            .filter(|peer| !matches!(peer.membership, Membership::Unknown | Membership::Out))
            .filter_map(|peer| self.name_of(peer.node))
            .collect()
    }

    /// Returns the number of another node of the roster.
    pub(super) fn peer(&self, name: &str) -> Option<NodeId> {
        let enrolment = self.enrolment.borrow();
        let is_peer = enrolment.roster.lists(name) && name != enrolment.node;
        number_of(&self.config.borrow(), name).filter(|_| is_peer)
    }

    pub(super) fn node_list(&self) -> NodeList {
        let (config, enrolment) = (self.config.borrow(), self.enrolment.borrow());
        NodeList::new(numbered(&config).map(|(number, name)| {
            let listed = Some(name).filter(|name| enrolment.roster.lists(name));
            (listed.unwrap_or_default(), config.is_witness(number))
        }))
    }

    /// Passes the enrolment's roster to the core. Returns `false` if that needs a new core.
    pub(super) fn apply_roster(self: &Rc<Self>) -> bool {
        let roster = self.enrolment.borrow().roster.clone();
        let Some(config) = roster.next_config(&self.config.borrow()) else {
            return false;
        };
        let gone = numbered(&config).filter(|(_, name)| !roster.lists(name));
        let gone = gone.map(|(number, _)| number).collect();
        self.sources
            .borrow_mut()
            .retain(|name, _| roster.lists(name));
        self.config.replace(config.clone());
        let config = Box::new(config);
        self.turn([Event::Config { config, gone }]);
        true
    }

    /// Announces a node's connection. Returns its id, and the frames to send on it.
    pub(super) fn connect(
        self: &Rc<Self>,
        peer: NodeId,
        level: u16,
        numbers: Numbers,
    ) -> (ConnId, mpsc::Receiver<Frame>) {
        self.last_conn.set(self.last_conn.get() + 1);
        let conn = ConnId(self.last_conn.get());
        let (frames, receiver) = mpsc::channel(QUEUE_MAX);
        self.links.borrow_mut().push(Link {
            conn,
            peer,
            numbers,
            frames,
            reports: watch::Sender::new(()),
        });
        let knows = Event::PeerKnows {
            peer,
            level,
            numbers,
        };
        self.turn([knows, Event::PeerUp { conn, peer }]);
        (conn, receiver)
    }

    /// Adds the node numbers of a later hello to those of the node's connection.
    pub(super) fn update_numbers(self: &Rc<Self>, peer: NodeId, hello: &Hello) {
        let later = self.node_list().translate(&hello.nodes);
        let mut links = self.links.borrow_mut();
        let link = links.iter_mut().find(|link| link.peer == peer);
        let Some((link, later)) = link.zip(later) else {
            return;
        };
        link.numbers = link.numbers.and_later(&later).unwrap_or(link.numbers);
        let (level, numbers) = (hello.level, link.numbers);
        drop(links);
        self.turn([Event::PeerKnows {
            peer,
            level,
            numbers,
        }]);
    }

    pub(super) fn receive(self: &Rc<Self>, conn: ConnId, frame: Frame) {
        if let Frame::Report(_) = frame
            && let Some(link) = self.links.borrow().iter().find(|link| link.conn == conn)
        {
            link.reports.send_replace(());
        }
        let batch = None;
        self.turn([Event::Frame { conn, frame, batch }]);
    }

    /// Asks a connected node for a report. The receiver changes when one arrives, and fails when
    /// the connection ends.
    pub(super) fn request_report(&self, peer: NodeId) -> Option<watch::Receiver<()>> {
        let links = self.links.borrow();
        let link = links.iter().find(|link| link.peer == peer)?;
        link.frames.try_send(Frame::Ask { token: 0 }).ok()?;
        Some(link.reports.subscribe())
    }

    /// Returns the reasons why this witness's vote does not count.
    pub(super) fn votes(&self) -> Votes {
        let core = self.replica.borrow().as_ref().map(|r| r.diagnosis().votes);
        Votes::new(&core.unwrap_or_default(), |node| self.name_of(node))
    }

    /// Lets the witness vote in the old history again, and waits until that is durable.
    pub(super) async fn restore_vote(self: &Rc<Self>) -> Result<(), String> {
        let (operator, answer) = oneshot::channel();
        self.operator.replace(Some(operator));
        let (id, command) = (RESTORE_VOTE, AdminCommand::RestoreVote);
        self.turn([Event::Admin { id, command }]);
        match tokio::time::timeout(DECISION_TIMEOUT, answer).await {
            Ok(Ok(result)) => result.map_err(|error| AdminError::refusal(&error, word).message),
            _ => Err("the witness could not store that in time: check its disk".to_owned()),
        }
    }

    pub(super) fn disconnected(self: &Rc<Self>, conn: ConnId) {
        self.links.borrow_mut().retain(|link| link.conn != conn);
        self.turn([Event::PeerDown { conn }]);
    }

    /// Passes on the report that the process in which `peer` was Primary of `epoch` has exited.
    pub(super) fn term_ended(self: &Rc<Self>, peer: NodeId, epoch: Epoch) {
        let (id, command) = (AdminId(0), AdminCommand::TermEnded { peer, epoch });
        self.turn([Event::Admin { id, command }]);
    }

    async fn run_timers(self: Rc<Self>) {
        self.turn([]);
        loop {
            let due = self.replica.borrow().as_ref().map(|r| r.poll_timeout());
            match due {
                None => return,
                Some(None) => self.turn_ended.notified().await,
                Some(Some(due)) => tokio::select! {
                    () = self.turn_ended.notified() => {}
                    () = tokio::time::sleep(Duration::from_nanos(due.since(boottime()))) => {
                        self.turn([]);
                    }
                },
            }
        }
    }

    fn turn<const N: usize>(self: &Rc<Self>, events: [Event<'_, Blocks>; N]) {
        let mut replica = self.replica.borrow_mut();
        let Some(replica) = replica.as_mut() else {
            return;
        };
        let now = boottime();
        for event in events {
            replica.on_event(now, event);
        }
        replica.end_turn(now);
        while let Some(output) = replica.poll() {
            self.perform(output);
        }
        self.turn_ended.notify_one();
    }

    fn perform(self: &Rc<Self>, output: Output<Blocks>) {
        let id = &self.id;
        match output {
            Output::Disk { ticket, op } => self.write(ticket, &op),
            Output::Send { conn, frame, .. } => {
                let mut links = self.links.borrow_mut();
                if let Some(at) = links.iter().position(|link| link.conn == conn)
                    && links[at].frames.try_send(frame).is_err()
                {
                    links.remove(at);
                }
            }
            Output::Drop { conn, reason, .. } => {
                tracing::info!("{id}: closing a connection: {reason}");
                self.links.borrow_mut().retain(|link| link.conn != conn);
            }
            Output::Log(line) => match line.level {
                LogLevel::Info => tracing::info!("{id}: {}", word(&line.message)),
                LogLevel::Warn => tracing::warn!("{id}: {}", word(&line.message)),
                LogLevel::Error => tracing::error!("{id}: {}", word(&line.message)),
            },
            Output::AdminReply {
                id: RESTORE_VOTE,
                result,
            } => {
                if let Some(operator) = self.operator.take() {
                    // The operator may have stopped waiting.
                    let _ = operator.send(result);
                }
            }
            // This witness has no clients, dials nobody, and waits for no other command.
            Output::Reach { .. }
            | Output::Reply { .. }
            | Output::DropClients
            | Output::Undo { .. }
            | Output::Writer(_)
            | Output::AdminReply { .. } => {}
        }
    }

    /// Writes on another thread, so that a slow disk delays no heartbeat.
    fn write(self: &Rc<Self>, ticket: Ticket, op: &DiskOp<Blocks>) {
        let write = match op {
            DiskOp::MetaWrite { offset, parts } => {
                let parts: Vec<&[u8]> = parts.iter().map(Buffer::bytes).collect();
                Some((*offset, parts.concat()))
            }
            _ => None,
        };
        let (cluster, state) = (Rc::clone(self), self.state.clone());
        self.writes_in_flight.send_modify(|count| *count += 1);
        spawn_local(async move {
            // A witness has no other file than the state.
            let no_file = DiskError::Os(nix::libc::ENOENT);
            let write = move || write.map_or(Err(no_file), |(at, bytes)| state.write(at, &bytes));
            let result = spawn_blocking(write).await.unwrap_or(Err(DiskError::Short));
            cluster.turn([Event::DiskDone { ticket, result }]);
            cluster.writes_in_flight.send_modify(|count| *count -= 1);
        });
    }
}
