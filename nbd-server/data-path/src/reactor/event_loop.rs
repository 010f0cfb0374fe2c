//! The event loop of the data thread: completions become core inputs, and core outputs become ring
//! operations.
//!
//! A turn reaps all completions, reads the clock, passes the inputs to the core, ends the core's
//! turn, and performs its outputs. The ring then submits the new operations and waits for
//! the next turn.

mod hung_disks;
mod light_turns;
mod messages;
mod plain_writers;
mod snapshot;
mod undo;
mod writers;

use std::collections::VecDeque;
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use repl_nbd::{ExportIndex, Limits, Session, Terms};
use replicator::event::{Event as CoreEvent, Stall};
use replicator::io::{AdminCommand, DiskOp, LogLevel, LogLine, Output};
use replicator::meta::superblock::VolumeRecord;
use replicator::meta::volumes::Volumes;
use replicator::types::*;
use replicator::undo::driver::UndoOp;

use self::undo::Undo;
use self::writers::Writers;
use super::access::Access;
use super::acks::Acknowledgements;
use super::admin::PendingCommands;
use super::client::{Client, CloseReason};
use super::disk::{self, Disks};
use super::engine::{self, Asked, Core, Engine, Progress, ReadBudget};
use super::holes::{Mapped, Mapper};
use super::link::Link;
use super::peer::{Peer, PeerError};
use super::pool::{Pool, PoolBuffer};
use super::precedence::Precedence;
use super::publisher::Publisher;
use super::record::{Event, Recorder};
use super::replies::Replies;
use super::ring::{Completion, Ring, RingError};
use super::slab::Slab;
use super::summary::SummaryFile;
use super::tag::Tag;
use super::{CLIENTS_MAX, PEERS_MAX};
use crate::channel::{AdminError, ClientId, DataEnd, ExitCode, ToControl, ToData, Wording};

/// How long a stop waits for the core to apply the committed records. Giving up loses nothing,
/// because the records stay in the journal.
const STOP_NANOS_MAX: u64 = 20_000_000_000;

/// The components from which a [`Server`] is built.
#[derive(Debug)]
pub struct Parts {
    /// The replication state machine.
    pub core: Core,
    /// A ring with no operations in flight.
    pub ring: Ring<Tag>,
    /// The node's open files.
    pub disks: Disks,
    /// The buffer pool.
    pub pool: Pool,
    /// The handle to the threads that build allocation maps.
    pub mapper: Mapper,
    /// The maximum number of client requests in the core at one time.
    pub requests_max: u32,
    /// How long clients may wait for hung local disks before this node demotes itself, provided
    /// that another node could serve them.
    pub disk_timeout_ms: u32,
    /// The path of the checksum summary.
    pub summary: PathBuf,
    /// The channels to the control thread.
    pub control: DataEnd,
    /// The recorder for the I/O trace.
    pub recorder: Recorder,
    pub word: Wording,
}

/// The data thread's state.
#[derive(Debug)]
pub struct Server {
    engine: Engine,
    disks: Disks,
    pool: Pool,
    /// The volumes as last passed to the client connections.
    volumes: Arc<Volumes>,
    clients: Slab<Client>,
    nbd_clients: [u32; VOLUMES_MAX],
    peers: Slab<Peer>,
    /// The number of connections to each node that the control thread has handed over so far.
    peers_given: [u64; NODES_MAX],
    next_conn: u64,
    /// The connections that can make progress.
    runnable: VecDeque<Runner>,
    /// The connections that wait for memory or for capacity in the core, oldest first.
    parked: VecDeque<Runner>,
    parked_with: engine::Supply,
    dirty_clients: Vec<u32>,
    dirty_peers: Vec<u32>,
    /// The disk operations of this turn. They are started after the sends.
    disk_ops: Vec<(Ticket, DiskOp<PoolBuffer>)>,
    undo_ops: Vec<(Ticket, UndoOp<PoolBuffer>)>,
    control: DataEnd,
    bell: Rc<OwnedFd>,
    commands: PendingCommands,
    word: Wording,
    writers: Writers,
    /// By volume slot, the last read-only client of the latest writer, and when it disconnected.
    last_barred: [Option<(ClientId, Time)>; VOLUMES_MAX],
    undo: Undo,
    publisher: Publisher,
    acks: Acknowledgements,
    /// Whether this turn may have changed more than counters outside the core.
    has_news: bool,
    /// When the current wait began.
    idle_since: Option<Time>,
    /// When the next turn is due even without a completion.
    due_at: Time,
    completions: Vec<Completion<Tag>>,
    stop: Option<Stop>,
    summary: SummaryFile,
    disk_timeout_nanos: u64,
    /// Whether a disk operation has been pending for longer than `disk_timeout_nanos`.
    disks_hang: bool,
    /// The stall that the core was last told of.
    stall: Stall,
    /// The file that exists while a service is set up on this host.
    service_run_file: Option<PathBuf>,
    /// Whether large zeroing requests had to wait at the last look.
    zeroing_waits: bool,
}

#[derive(Clone, Copy, Debug)]
enum Runner {
    Client(u32),
    Peer(u32),
}

#[derive(Clone, Copy, Debug)]
struct Stop {
    id: AdminId,
    deadline: Time,
    done: bool,
}

impl Server {
    /// Creates a server; [`Server::run`] starts it.
    ///
    /// # Errors
    /// Fails if the descriptor of the wake-up eventfd cannot be duplicated.
    pub fn new(parts: Parts) -> std::io::Result<Self> {
        use replicator::memory::{Memory, Purpose};
        let Parts {
            core,
            ring,
            disks,
            pool,
            mapper,
            requests_max,
            disk_timeout_ms,
            summary,
            control,
            recorder,
            word,
        } = parts;
        let volumes = Arc::new(core.volumes().clone());
        let bell = Rc::new(control.bell.as_fd().try_clone_to_owned()?);
        let connections = CLIENTS_MAX + PEERS_MAX;
        let io_engine = ring.engine();
        let engine = Engine {
            core,
            ring,
            asked: Slab::new(requests_max.max(1) as usize),
            reads: ReadBudget::new(pool.total_blocks(Purpose::Client) / 2),
            mapper,
            admitted_at: engine::now(),
            now: engine::now(),
            recorder,
            meters: Arc::clone(&control.meters),
        };
        Ok(Self {
            engine,
            disks,
            publisher: Publisher::new(
                pool.clone(),
                Arc::clone(&control.snapshot),
                control.sender.clone(),
            )
            .with_engine(io_engine),
            pool,
            volumes,
            clients: Slab::new(CLIENTS_MAX),
            nbd_clients: [0; VOLUMES_MAX],
            peers: Slab::new(PEERS_MAX),
            peers_given: [0; NODES_MAX],
            next_conn: 1,
            runnable: VecDeque::with_capacity(connections),
            parked: VecDeque::with_capacity(connections),
            parked_with: engine::Supply::default(),
            dirty_clients: Vec::with_capacity(CLIENTS_MAX),
            dirty_peers: Vec::with_capacity(PEERS_MAX),
            disk_ops: Vec::with_capacity(disk::OPERATIONS_MAX),
            undo_ops: Vec::with_capacity(disk::OPERATIONS_MAX),
            control,
            bell,
            commands: PendingCommands::default(),
            word,
            writers: Writers::new(),
            last_barred: [None; VOLUMES_MAX],
            undo: Undo::default(),
            acks: Acknowledgements::default(),
            has_news: true,
            idle_since: None,
            due_at: Time(0),
            completions: Vec::with_capacity(super::OPERATIONS_MAX as usize),
            stop: None,
            summary: SummaryFile::new(summary, engine::now()),
            disk_timeout_nanos: u64::from(disk_timeout_ms) * 1_000_000,
            disks_hang: false,
            stall: Stall::None,
            service_run_file: None,
            zeroing_waits: false,
        })
    }

    /// Runs the event loop until a stop command has completed.
    ///
    /// # Errors
    /// Fails if the ring breaks.
    pub fn run(mut self) -> Result<(), RingError> {
        let result = self.work();
        let answer = match &result {
            Ok(()) => Ok(()),
            Err(error) => Err(AdminError::new(ExitCode::Failed, error.to_string())),
        };
        self.commands.end(&answer);
        let failed = result.as_ref().err().map(ToString::to_string);
        // The control thread may have exited already.
        let _ = self.control.sender.send(ToControl::Ended { failed });
        result
    }

    fn work(&mut self) -> Result<(), RingError> {
        self.engine.ring.poll_readable(Tag::Bell, &self.bell);
        self.turn();
        let mut precedence = Precedence::claim();
        loop {
            let wait = self.wait();
            if let Some(precedence) = &mut precedence
                && precedence.must_lower(self.publisher.view(), self.engine.now)
            {
                // The heartbeats must leave before the thread can lose the processor.
                self.engine.ring.enter(Some(Duration::ZERO))?;
                precedence.lower();
            } else {
                self.engine.ring.enter(Some(wait))?;
            }
            self.turn();
            let now = self.engine.now;
            if let Some(stop) = self.stop
                && (stop.done || now >= stop.deadline)
            {
                if !stop.done {
                    tracing::warn!(
                        "stopping with records not yet applied to the stores; they \
                         remain in the journal"
                    );
                }
                self.summary.leave(&self.engine.core);
                return Ok(());
            }
        }
    }

    /// Returns how long the ring may wait before the next turn is due.
    fn wait(&mut self) -> Duration {
        if self.has_work() {
            self.due_at = self.engine.now;
            return Duration::ZERO;
        }
        let mut until = self.publisher.due();
        if let Some(time) = self.engine.core.poll_timeout() {
            until = until.min(time);
        }
        if let Some(time) = self.disks.watch().slow_at() {
            until = until.min(time);
        }
        if let Some(time) = self.disks.again_at() {
            until = until.min(time);
        }
        if let Some(stop) = &self.stop {
            until = until.min(stop.deadline);
        }
        self.due_at = until;
        if self.engine.asked.is_empty() && self.disks.usage().used == 0 {
            self.engine.ring.report_sends_at_once();
        }
        let now = *self.idle_since.insert(engine::now());
        Duration::from_nanos(until.since(now))
    }

    fn has_work(&mut self) -> bool {
        !self.runnable.is_empty()
            || self.disks.has_ended()
            || self.writers.has_ended()
            || self.peers.find(is_unreported).is_some()
            || (!self.parked.is_empty() && self.engine.supply().has_grown_since(&self.parked_with))
    }

    fn turn(&mut self) {
        let mut completions = std::mem::take(&mut self.completions);
        self.engine.ring.reap(&mut completions);
        let last_turn_at = self.engine.now;
        self.read_clocks();
        self.count_turn(last_turn_at);
        let is_light = self.only_moves_bytes(&completions);
        for completion in completions.drain(..) {
            self.dispatch(completion);
        }
        self.completions = completions;
        while let Some((ticket, result)) = self.disks.pop_ended() {
            self.engine.deliver(CoreEvent::DiskDone { ticket, result });
        }
        self.close_ended_writers();
        self.run_connections();
        if is_light && !self.has_news_for_core() {
            return;
        }
        self.resume_zeroing();
        self.close_ended_writers();
        self.sweep_peers();
        self.watch_disks();
        let now = self.engine.now;
        self.summary.renew(now, &mut self.engine.core);
        self.engine.core.end_turn(now);
        while let Some(output) = self.engine.core.poll() {
            self.perform(output);
        }
        self.sync_volume_sizes();
        self.resume_zeroing();
        self.flush_connections();
        let is_write = |(_, op): &(_, _)| matches!(op, DiskOp::JournalWrite { .. });
        let begins_request = self.engine.admitted_at == now || self.disk_ops.iter().any(is_write);
        self.start_disks();
        self.publish(begins_request);
        if !self.publisher.is_stale() {
            self.commands.deliver();
        }
    }

    fn count_turn(&mut self, last_turn_at: Time) {
        let (now, meters) = (self.engine.now, &self.engine.meters);
        meters.turns.add(1);
        if let Some(since) = self.idle_since.take() {
            meters.idle_nanos.add(now.since(since));
        }
        let slowed_until = self.engine.core.slowed_until().min(now);
        meters.slowed_nanos.add(slowed_until.since(last_turn_at));
    }

    fn dispatch(&mut self, completion: Completion<Tag>) {
        let result = completion.result;
        match completion.tag {
            Tag::Bell => {
                // Reset the eventfd first, so that a later message signals it again.
                let _ = self.control.bell.read();
                self.has_news = true;
                self.take_messages();
                self.poll_undo_change();
                while let Some(stores) = self.disks.moved() {
                    if let Some(stores) = stores {
                        self.engine.mapper.stores_are(&stores);
                    }
                }
                while let Some(Mapped { client, extents }) = self.engine.mapper.answered() {
                    if let Some(client) = self.clients.get_mut(client) {
                        client.mapped(extents);
                    }
                    self.wake_client(client);
                }
                self.engine.ring.poll_readable(Tag::Bell, &self.bell);
            }
            Tag::Disk(key) => {
                let (ring, now) = (&mut self.engine.ring, self.engine.now);
                if let Some((ticket, result)) = self.disks.completed(ring, now, key, completion) {
                    self.engine.deliver(CoreEvent::DiskDone { ticket, result });
                }
            }
            Tag::ClientReceive(key) => {
                if let Some(client) = self.clients.get_mut(key) {
                    client.received(&mut self.engine.reads, result);
                }
                self.wake_client(key);
            }
            Tag::ClientSend(key) => {
                if let Some(client) = self.clients.get_mut(key) {
                    client.sent(&mut self.engine, key, result);
                    client.flush(&mut self.engine, key);
                }
                self.wake_client(key);
            }
            Tag::ClientEnd(key) => {
                if let Some(client) = self.clients.get_mut(key) {
                    client.watch_ended(result);
                    client.watch_on(&mut self.engine, key);
                }
                self.wake_client(key);
            }
            Tag::PeerReceive(key) => {
                if let Some(peer) = self.peers.get_mut(key) {
                    let meters = self.engine.meters.peer(usize::from(peer.node().0));
                    meters.received_bytes.add(u64::from(result.unwrap_or(0)));
                    peer.received(result);
                }
                self.wake_peer(key);
            }
            Tag::PeerSend(key) => {
                if let Some(peer) = self.peers.get_mut(key) {
                    let meters = self.engine.meters.peer(usize::from(peer.node().0));
                    meters.sent_bytes.add(u64::from(result.unwrap_or(0)));
                    let conn = peer.conn();
                    for _ in 0..peer.sent(&mut self.engine.ring, key, result) {
                        self.engine.deliver(CoreEvent::BatchSent { conn });
                    }
                }
            }
        }
    }

    fn wake_client(&mut self, key: u32) {
        self.reap_client(key);
        if let Some(client) = self.clients.get_mut(key)
            && client.over().is_none()
            && !std::mem::replace(&mut client.queued, true)
        {
            self.runnable.push_back(Runner::Client(key));
        }
    }

    /// Wakes the connections whose zeroing has waited for the stores, once it may continue.
    fn resume_zeroing(&mut self) {
        let waits = self.engine.core.should_zeroing_wait();
        if std::mem::replace(&mut self.zeroing_waits, waits) && !waits {
            let is_waiting = |c: &Client| c.can_zero() && !c.queued && c.over().is_none();
            while let Some(key) = self.clients.find(is_waiting) {
                self.wake_client(key);
            }
        }
    }

    fn wake_peer(&mut self, key: u32) {
        if let Some(peer) = self.peers.get_mut(key)
            && peer.over().is_none()
            && !std::mem::replace(&mut peer.queued, true)
        {
            self.runnable.push_back(Runner::Peer(key));
        }
    }

    /// Lets the connections submit requests and frames. Parked connections go first, oldest first.
    fn run_connections(&mut self) {
        while let Some(runner) = self.parked.pop_back() {
            self.runnable.push_front(runner);
        }
        while let Some(runner) = self.runnable.pop_front() {
            let progress = match runner {
                Runner::Client(key) => {
                    let Some(client) = self.clients.get_mut(key) else {
                        continue;
                    };
                    let progress = match client.advance(&mut self.engine, key) {
                        Progress::AsksToWrite => self.judge_first_write(key),
                        progress => progress,
                    };
                    if let Some(client) = self.clients.get_mut(key) {
                        client.queued = matches!(progress, Progress::Starved | Progress::More);
                    }
                    self.reap_client(key);
                    progress
                }
                Runner::Peer(key) => {
                    let Some(peer) = self.peers.get_mut(key) else {
                        continue;
                    };
                    let engine = &mut self.engine;
                    let progress = loop {
                        match peer.next_event(&mut engine.ring, engine.core.memory_mut(), key) {
                            Ok(event) => engine.deliver(event),
                            Err(progress) => break progress,
                        }
                    };
                    peer.queued = matches!(progress, Progress::Starved | Progress::More);
                    progress
                }
            };
            match progress {
                Progress::More => self.runnable.push_back(runner),
                Progress::Starved => self.parked.push_back(runner),
                Progress::Waits | Progress::AsksToWrite | Progress::Over => {}
            }
        }
        if !self.parked.is_empty() {
            self.parked_with = self.engine.supply();
        }
    }

    /// Cleans up after a closed client: removes it from the attached count at once, and frees it
    /// when it has no more operations in flight.
    fn reap_client(&mut self, key: u32) {
        let Some(client) = self.clients.get_mut(key) else {
            return;
        };
        let Some(reason) = client.over() else { return };
        if client.counted {
            let volume = name_of(&self.volumes, client.volume());
            let reason: &dyn std::fmt::Display = if client.is_superseded() {
                &"its write lease has ended, or a newer connection has replaced it"
            } else {
                reason
            };
            tracing::info!("an NBD client of volume {volume} disconnected: {reason}");
            if client.over() == Some(&CloseReason::Disconnected) {
                self.writers.leave(client.writer());
            } else {
                self.writers.end(client.writer());
            }
            if let Access::Barred(id) = client.access() {
                self.last_barred[usize::from(client.volume().0)] = Some((id, self.engine.now));
            }
            (client.counted, self.has_news) = (false, true);
            self.nbd_clients[usize::from(client.volume().0)] -= 1;
        }
        if !client.is_busy() {
            self.clients.remove(key);
        }
    }

    /// Reports closed peer connections to the core, and frees those with no operations in flight.
    fn sweep_peers(&mut self) {
        while let Some(key) = self.peers.find(is_unreported) {
            let Some(peer) = self.peers.get_mut(key) else {
                return;
            };
            peer.reported = true;
            let (conn, node) = (peer.conn(), peer.node());
            if let Some(reason) = peer.over() {
                let name = self.engine.core.name_of(node);
                tracing::info!("the connection to {name} ended: {reason}");
                if reason.is_damage() {
                    self.control.damage.set(node);
                }
            }
            self.engine.deliver(CoreEvent::PeerDown { conn });
            let is_replacement = |peer: &Peer| peer.node() == node && peer.over().is_none();
            if self.peers.find(is_replacement).is_none() {
                self.report_peer_down(node);
            }
        }
        while let Some(key) = self.peers.find(|peer| peer.reported && !peer.is_busy()) {
            self.peers.remove(key);
        }
    }

    fn report_peer_down(&self, peer: NodeId) {
        let given = self.peers_given[usize::from(peer.0)];
        self.notify_control(ToControl::PeerDown { peer, given });
    }

    fn notify_control(&self, message: ToControl) {
        // The control thread may have exited. `take_messages` detects that and stops the node.
        let _ = self.control.sender.send(message);
    }

    fn perform(&mut self, output: Output<PoolBuffer>) {
        match output {
            Output::Disk { ticket, op } => self.disk_ops.push((ticket, op)),
            Output::Undo { ticket, op } => self.undo_ops.push((ticket, op)),
            Output::Writer(event) => self.on_writer_event(event),
            Output::Send { conn, frame, batch } => {
                self.engine.recorder.note(|| Event::Said(&frame));
                let key = self.peers.find(|peer| peer.conn() == conn);
                if let Some((key, peer)) = key.and_then(|k| Some((k, self.peers.get_mut(k)?))) {
                    peer.push(frame, batch);
                    if !std::mem::replace(&mut peer.dirty, true) {
                        self.dirty_peers.push(key);
                    }
                }
            }
            Output::Drop {
                conn,
                reason,
                stand_alone,
            } => {
                let key = self.peers.find(|peer| peer.conn() == conn);
                if let Some(peer) = key.and_then(|key| self.peers.get_mut(key)) {
                    peer.close(PeerError::Dropped(reason));
                    let peer = peer.node();
                    if stand_alone {
                        self.notify_control(ToControl::StandAlone { peer, why: reason });
                    }
                }
            }
            Output::Reach { peer, wanted } => {
                self.notify_control(ToControl::Reach { peer, wanted })
            }
            Output::Reply { req, result } => {
                self.engine.note_answer(req, &result);
                if let Some(work) = self.engine.answered(req) {
                    if let Some(client) = self.clients.get(work.asked.client) {
                        self.engine.count(client.volume(), &work, result.is_ok());
                    }
                    self.reply(work.asked, result);
                }
            }
            Output::DropClients => {
                self.drop_clients();
                self.engine.forget_all();
            }
            Output::AdminReply { id, result } => {
                if let Some(stop) = self.stop.as_mut().filter(|stop| stop.id == id) {
                    stop.done = true;
                }
                let result = result.map_err(|error| AdminError::refusal(&error, self.word));
                self.commands.answered(id, result);
            }
            Output::Log(LogLine { level, message }) => match level {
                LogLevel::Info => tracing::info!("{}", (self.word)(&message)),
                LogLevel::Warn => tracing::warn!("{}", (self.word)(&message)),
                LogLevel::Error => tracing::error!("{}", (self.word)(&message)),
            },
        }
    }

    fn reply(
        &mut self,
        asked: Asked,
        result: Result<replicator::io::Answer<PoolBuffer>, replicator::io::ClientError>,
    ) {
        let reads = &mut self.engine.reads;
        let Some(client) = self.clients.get_mut(asked.client) else {
            reads.give_back(asked.blocks);
            return;
        };
        client.answered(reads, asked, result);
        let can_zero = client.can_zero();
        if !std::mem::replace(&mut client.dirty, true) {
            self.dirty_clients.push(asked.client);
        }
        if can_zero {
            self.wake_client(asked.client);
        }
    }

    fn drop_clients(&mut self) {
        self.writers.end_opened();
        for (_, client) in self.clients.iter_mut() {
            client.close(&mut self.engine.reads, CloseReason::Dropped);
        }
        while let Some(key) = self
            .clients
            .find(|client| client.counted || !client.is_busy())
        {
            self.reap_client(key);
        }
    }

    fn flush_connections(&mut self) {
        while let Some(key) = self.dirty_clients.pop() {
            if let Some(client) = self.clients.get_mut(key) {
                client.flush(&mut self.engine, key);
                self.reap_client(key);
            }
        }
        while let Some(key) = self.dirty_peers.pop() {
            if let Some(peer) = self.peers.get_mut(key) {
                peer.flush(&mut self.engine.ring, key);
            }
        }
    }

    /// Starts the disk operations of this turn. Call it after `flush_connections`: the kernel
    /// processes submissions in order, and a peer needs longer to make a batch durable than the
    /// local journal.
    fn start_disks(&mut self) {
        let now = self.engine.now;
        for (ticket, op) in self.disk_ops.drain(..) {
            self.disks.start(&mut self.engine.ring, now, ticket, op);
        }
        for (ticket, op) in self.undo_ops.drain(..) {
            self.disks
                .start_undo(&mut self.engine.ring, now, ticket, op);
        }
    }

    /// Passes changed volume sizes to the attached clients, so that they can use new space at once.
    fn sync_volume_sizes(&mut self) {
        let volumes = self.engine.core.volumes();
        if *volumes == *self.volumes {
            return;
        }
        self.volumes = Arc::new(volumes.clone());
        let keys: Vec<u32> = self.clients.iter().map(|(key, _)| key).collect();
        for key in keys {
            if let Some(client) = self.clients.get_mut(key) {
                client.resize(self.volumes.bytes(client.volume()));
            }
        }
    }
}

/// Returns a volume's name for log messages.
fn name_of(volumes: &Volumes, volume: VolumeId) -> String {
    let known = volumes.get(volume);
    known.map_or_else(|| volume.to_string(), |v| v.name.to_string())
}

fn is_unreported(peer: &Peer) -> bool {
    peer.over().is_some() && !peer.reported
}
