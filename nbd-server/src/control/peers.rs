//! Connects to peers and exchanges hellos with them. The socket then goes to the data thread.
//!
//! Of two nodes, the one whose name sorts first dials, but `repl-witness` is always dialled. A new
//! connection from a peer replaces an existing one, because the peer would not dial if the old one
//! still worked.
//!
//! A [`Query`] is answered, but starts no replication.
//! Nodes use queries to diagnose connections (`queries`). After a status query, the connection
//! carries the admin protocol ([`crate::admin::remote`]).

mod connect;
mod greeting;
mod pace;
mod queries;

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use replicator::io::{AdminCommand, DropReason};
use replicator::types::{Epoch, NodeId};
use replicator::wire::hello::{HELLO_BYTES, Hello, HelloError};
use replicator::wire::numbers::{NodeList, Numbers};
use tokio::sync::Notify;

use self::pace::{BACKOFF_MAX, Pace};
pub(super) use self::queries::compare;
use self::queries::{diagnose_absence, probe_mtu};
use super::Shared;
use super::admin::{self, Origin};
use super::clients::ACCEPT_PAUSE;
use super::packets::{self, SMALL_SEGMENT_BYTES};
use super::runtime::{self, Socket, TcpListener};
use super::trust::Party;
use super::waiting::{Ticket, WaitingRoom};
use crate::admin::hello::{self, Purpose, Query, WrongAddress};
use crate::config::{Config, Node};
use crate::handle::{Stream, ToData};

/// The time-out for connecting and exchanging hellos, apart from the round trips.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// The round trips of that exchange: TCP, hellos, TLS, and hellos again.
const HELLO_ROUND_TRIPS: u32 = 4;
/// How often to probe whether large packets arrive again.
const PACKETS_PAUSE: Duration = Duration::from_secs(10);
/// The most connections that have not identified themselves yet.
const UNIDENTIFIED_MAX: u32 = 32;
/// How many reasons for refused connections are remembered, so that they are not logged again.
const REFUSALS_MAX: usize = 32;

/// The control thread's state of the connection to one peer.
#[derive(Debug)]
pub(super) struct Link {
    /// Whether to dial and accept the peer.
    wanted: Cell<bool>,
    /// Whether the data thread has a connection to the peer.
    up: Cell<bool>,
    /// The number of connections that were handed to the data thread.
    connection_count: Cell<u64>,
    /// Whether the current connection is encrypted.
    encrypted: Cell<bool>,
    /// The latest reason why there is no connection.
    reason: RefCell<Option<String>>,
    /// Set while that reason is a wrong address in this node's config.
    wrong_address: RefCell<Option<String>>,
    /// The reason why the peer is StandAlone, unless an operator disconnected it.
    standalone_for: Cell<Option<DropReason>>,
    /// The error of the peer's last incoming connection, if this node is the one that dials.
    incoming_error: RefCell<Option<String>>,
    /// The size of the packets that did not reach the peer. While it is set, small segments are
    /// used.
    lost_packets: Cell<Option<u32>>,
    /// The config digest from the peer's latest hello.
    digest: Cell<Option<[u8; 16]>>,
    /// The translation of the peer's node numbers; `None` if its hello has no node list.
    numbers: Cell<Option<Numbers>>,
    /// How long this node took to open its last connection to the peer.
    opened_in: Cell<Duration>,
    /// Wakes the task that dials.
    changed: Notify,
}

impl Default for Link {
    fn default() -> Self {
        Self {
            wanted: Cell::new(true),
            up: Cell::new(false),
            connection_count: Cell::new(0),
            encrypted: Cell::new(false),
            reason: RefCell::default(),
            wrong_address: RefCell::default(),
            standalone_for: Cell::new(None),
            incoming_error: RefCell::default(),
            lost_packets: Cell::new(None),
            digest: Cell::new(None),
            numbers: Cell::new(None),
            opened_in: Cell::default(),
            changed: Notify::new(),
        }
    }
}

impl Link {
    pub(super) fn wanted(&self) -> bool {
        self.wanted.get()
    }

    pub(super) fn reason(&self) -> Option<String> {
        self.reason.borrow().clone()
    }

    pub(super) fn wrong_address(&self) -> Option<String> {
        self.wrong_address.borrow().clone()
    }

    /// Returns a warning about the peer `name`: lost large packets, or a different config.
    pub(super) fn notice(&self, name: &str, config: &Config) -> Option<String> {
        let differs = self.differs_from(config).then(|| {
            format!(
                "{name} runs with another config file: use the same file on all nodes, and run replctl adjust on each"
            )
        });
        let bytes = self.lost_packets.get();
        bytes.map(|bytes| too_large(bytes, name)).or(differs)
    }

    /// Returns whether the peer is connected and its config has other nodes, roles or addresses.
    fn differs_from(&self, config: &Config) -> bool {
        self.up.get() && self.digest.get() != Some(config.digest())
    }

    /// Returns whether the peer is connected and too old to translate node numbers.
    pub(super) fn lacks_node_list(&self) -> bool {
        self.up.get() && self.numbers.get().is_none()
    }

    pub(super) fn is_up(&self) -> bool {
        self.up.get()
    }

    /// Returns whether the connection is encrypted, or `None` without a connection.
    pub(super) fn is_encrypted(&self) -> Option<bool> {
        self.up.get().then(|| self.encrypted.get())
    }

    pub(super) fn connection_count(&self) -> u64 {
        self.connection_count.get()
    }

    pub(super) fn down(&self) {
        self.up.set(false);
        self.changed.notify_one();
    }

    /// Waits until the data thread has no connection to the peer.
    async fn ended(&self) {
        while self.up.get() {
            self.changed.notified().await;
        }
    }

    pub(super) fn reach(&self, wanted: bool) {
        self.wanted.set(wanted);
        self.standalone_for.set(None);
        self.changed.notify_one();
    }

    pub(super) fn stand_alone(&self, why: DropReason) {
        self.reach(false);
        self.standalone_for
            .set((why != DropReason::Operator).then_some(why));
    }

    /// Returns the reason why the peer is StandAlone, with the remedy.
    pub(super) fn standalone_reason(&self) -> String {
        match self.standalone_for.get() {
            Some(why) => format!("{why}; after you have fixed that, run replctl connect"),
            None => "disconnected; run replctl connect".to_owned(),
        }
    }
}

/// Returns the warning that packets of this size do not arrive.
fn too_large(bytes: u32, name: &str) -> String {
    format!(
        "packets of {bytes} bytes do not arrive at {name}, so smaller ones are used; run `replctl check` to find the right MTU"
    )
}

#[derive(Debug, thiserror::Error)]
enum PeerError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("it did not answer within {} s", .0.as_secs())]
    Timeout(Duration),
    #[error("the connection was closed before the handshake; another program may use this address")]
    HungUp,
    #[error("{0}")]
    Hello(#[from] HelloError),
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    WrongAddress(#[from] WrongAddress),
    /// The text is the answer to the query, so it must repeat the token.
    #[error("the peer does not ask for replication: {}", .0.refusal.unwrap_or_default())]
    Asked(Box<Hello>),
    #[error("the data thread has ended")]
    NoDataThread,
}

impl PeerError {
    fn refused(error: impl ToString) -> Self {
        Self::Refused(error.to_string())
    }
}

impl Shared {
    /// Builds a hello with this node's config. The config has already validated the names.
    fn hello(&self, from: &str, to: &str) -> Hello {
        hello::between(&self.config(), from, to)
    }

    /// Builds the hello that a peer's must match. The peer must support the resource's feature
    /// level.
    fn expected(&self, from: &str, to: &str) -> Hello {
        Hello {
            level: self.data.snapshot().view.level,
            ..self.hello(from, to)
        }
    }

    /// Sets the reason why a peer is not connected. A new reason is logged and wakes status
    /// watchers.
    fn set_reason(&self, peer: usize, reason: Option<String>) {
        let (link, name) = (&self.links[peer], self.name_at(peer));
        if *link.reason.borrow() == reason {
            return;
        }
        link.wrong_address.take();
        if let Some(reason) = &reason {
            tracing::warn!("no connection to {name}: {reason}");
        }
        link.reason.replace(reason);
        self.notify_watchers();
    }

    /// Sets the reason from a failure to reach the peer at its address. `more` is appended.
    fn set_failure(&self, peer: usize, error: &PeerError, more: &str) {
        let address = self.config().nodes[peer].endpoint();
        self.set_reason(peer, Some(format!("{address}: {error}{more}")));
        if let PeerError::WrongAddress(wrong) = error {
            let cause = format!("{address}: {}", wrong.cause);
            self.links[peer].wrong_address.replace(Some(cause));
        }
    }

    /// Logs the refusal of an unidentified connection, unless the same reason was logged recently.
    /// Several clients may retry in turn, each with its own reason.
    fn log_refusal(&self, reason: String) {
        let mut refusals = self.refusals.borrow_mut();
        if refusals.contains(&reason) {
            return;
        }
        tracing::warn!("a connection to the replication address was refused: {reason}");
        if refusals.len() == REFUSALS_MAX {
            refusals.pop_front();
        }
        refusals.push_back(reason);
    }

    /// Refuses connections if this node has failed. The core would close each at once, and the
    /// peers would keep reconnecting.
    fn refuse_if_failed(&self) -> Result<(), PeerError> {
        if !self.data.snapshot().view.failed {
            return Ok(());
        }
        let me = self.node().name;
        Err(PeerError::Refused(format!(
            "{me} has stopped replicating: run `replctl status` on {me}"
        )))
    }

    fn name_at(&self, peer: usize) -> String {
        self.config().nodes[peer].name.clone()
    }

    /// Returns whether this node dials the peer. Otherwise the peer dials.
    fn dials(&self, peer: usize) -> bool {
        let config = self.config();
        let (me, peer) = (&config.nodes[self.me], &config.nodes[peer]);
        peer.runs_repl_witness() || me.name < peer.name
    }

    /// Updates a connected peer's digest and node numbers from a later hello. The peer's process is
    /// the same, so its existing numbers are unchanged.
    fn update_from_hello(&self, peer: usize, hello: &Hello) {
        let link = &self.links[peer];
        let new = self.config().node_list().translate(&hello.nodes);
        let known = link.numbers.get();
        let Some(numbers) = known
            .zip(new)
            .and_then(|(known, new)| known.and_later(&new))
        else {
            return;
        };
        if !link.up.get() {
            return;
        }
        let differed = link.digest.replace(Some(hello.digest)) != Some(hello.digest);
        link.numbers.set(Some(numbers));
        if known != Some(numbers) {
            self.data.send(ToData::PeerKnows {
                peer: NodeId(u8::try_from(peer).expect("at most 8 nodes")),
                level: hello.level,
                numbers,
            });
        }
        if differed {
            self.notify_watchers();
        }
    }

    /// Passes on the report from a peer's host that the peer's process of `epoch` has exited.
    fn term_ended(&self, peer: usize, epoch: Epoch) {
        let peer = NodeId(u8::try_from(peer).expect("at most 8 nodes"));
        // The sender of the report does not wait for the result.
        drop(self.commands.send(AdminCommand::TermEnded { peer, epoch }));
    }

    /// Hands a peer's connection to the data thread. `hello` is the peer's hello.
    fn hand_over(&self, peer: usize, socket: Socket, hello: &Hello) -> Result<(), PeerError> {
        let id = u8::try_from(peer).map_err(|_| PeerError::NoDataThread)?;
        let config = self.config();
        let translated = config.node_list().translate(&hello.nodes);
        let name = &config.nodes[peer].name;
        if translated.is_none() && !config.is_in_order() {
            let text = format!(
                "{name} runs an older version, which identifies nodes by their order in the config file: restart repld on {}, or upgrade {name}",
                config.nodes[self.me].name
            );
            return Err(PeerError::Refused(text));
        }
        let party = Party::Peer {
            name: name.clone(),
            dialled: self.dials(peer),
        };
        self.admit(&socket, party).map_err(PeerError::Refused)?;
        let (stream, tls) = socket.into_parts().ok_or(PeerError::HungUp)?;
        self.links[peer].encrypted.set(tls.is_some());
        self.links[peer].digest.set(Some(hello.digest));
        self.links[peer].numbers.set(translated);
        self.links[peer].up.set(true);
        self.links[peer]
            .connection_count
            .set(self.links[peer].connection_count.get() + 1);
        let message = ToData::Peer {
            stream,
            tls,
            peer: NodeId(id),
            level: hello.level,
            // A peer without a node list uses the same numbers as this node.
            numbers: translated.unwrap_or_default(),
            leftover: Vec::new(),
        };
        if !self.data.send(message) {
            self.links[peer].up.set(false);
            return Err(PeerError::NoDataThread);
        }
        tracing::info!("connected to {name}");
        self.links[peer].incoming_error.replace(None);
        self.set_reason(peer, None);
        Ok(())
    }
}

/// Starts the task that maintains the connection to a peer.
pub(super) fn maintain_connection(shared: &Rc<Shared>, peer: usize) {
    if shared.dials(peer) {
        runtime::spawn(dial(Rc::clone(shared), peer));
    } else {
        runtime::spawn(diagnose_absence(Rc::clone(shared), peer));
    }
}

/// Dials a peer, and redials whenever the connection ends.
async fn dial(shared: Rc<Shared>, peer: usize) {
    let link = &shared.links[peer];
    let mut pace = Pace::new(peer);
    let lease = || Duration::from_millis(shared.config().policy.lease_ms.into());
    loop {
        while link.up.get() || !link.wanted.get() || shared.stopping.get() {
            link.changed.notified().await;
        }
        match attempt(&shared, peer, pace.longest_pause(Instant::now(), lease())).await {
            Ok(()) => {
                let began = Instant::now();
                // A probe must not delay the next attempt.
                tokio::select! {
                    () = link.ended() => {}
                    () = watch_mtu(&shared, peer) => {}
                }
                pace.on_lost(Instant::now(), began.elapsed());
            }
            Err(error) => {
                let incoming_error = link.incoming_error.borrow().clone();
                let incoming_error = incoming_error.map_or_else(String::new, |incoming_error| {
                    format!("; its incoming connection failed: {incoming_error}")
                });
                shared.set_failure(peer, &error, &incoming_error);
            }
        }
        // Clients wait for a Primary that restarts, and it cannot dial this node.
        if shared.is_restarting(peer) {
            pace.reset();
        }
        tokio::time::sleep(pace.next_pause(Instant::now(), lease())).await;
    }
}

/// Probes the MTU of a new connection, and again while large packets are lost. Never returns.
async fn watch_mtu(shared: &Shared, peer: usize) {
    probe_mtu(shared, peer).await;
    loop {
        tokio::time::sleep(PACKETS_PAUSE).await;
        if shared.links[peer].lost_packets.get().is_some() {
            probe_mtu(shared, peer).await;
        }
    }
}

/// Opens a TCP connection. TCP repeats a lost first packet only after a second or more, so further
/// attempts start every `pause`. The first one stays open, because the peer may be far away.
async fn connect_repeatedly(
    shared: &Shared,
    node: &Node,
    segment_bytes: Option<u32>,
    pause: Duration,
) -> io::Result<Socket> {
    if node.host_name.is_some() {
        // Each further attempt would queue another lookup.
        return shared.connect(node, segment_bytes).await;
    }
    let further = async {
        tokio::time::sleep(pause).await;
        loop {
            let attempt = shared.connect(node, segment_bytes);
            if let Ok(result) = tokio::time::timeout(pause, attempt).await {
                return result;
            }
        }
    };
    tokio::select! {
        biased;
        result = shared.connect(node, segment_bytes) => result,
        result = further => result,
    }
}

/// Connects to a peer, and hands the connection over. `pause` is that of [`connect_repeatedly`].
async fn attempt(shared: &Shared, peer: usize, pause: Duration) -> Result<(), PeerError> {
    shared.refuse_if_failed()?;
    let config = shared.config();
    let (me, node) = (&config.nodes[shared.me], &config.nodes[peer]);
    let link = &shared.links[peer];
    let began = Instant::now();
    let (socket, answer) = deadline(shared, async {
        let segment_bytes = link.lost_packets.get().map(|_| SMALL_SEGMENT_BYTES);
        let socket = connect_repeatedly(shared, node, segment_bytes, pause).await?;
        let hello = shared.hello(&me.name, &node.name);
        let answer = shared.greet(&socket, node, hello).await?;
        answer.check(&shared.expected(&node.name, &me.name))?;
        Ok((socket, answer))
    })
    .await?;
    link.opened_in.set(began.elapsed());
    if !link.wanted.get() {
        return Ok(());
    }
    shared.hand_over(peer, socket, &answer)
}

async fn deadline<T>(
    shared: &Shared,
    work: impl Future<Output = Result<T, PeerError>>,
) -> Result<T, PeerError> {
    let timeout = HELLO_TIMEOUT + HELLO_ROUND_TRIPS * shared.config().policy.round_trip_max();
    tokio::time::timeout(timeout, work)
        .await
        .unwrap_or(Err(PeerError::Timeout(timeout)))
}

async fn read_hello(socket: &Socket) -> Result<[u8; HELLO_BYTES], PeerError> {
    let bytes = match socket.read_exact(HELLO_BYTES).await {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(PeerError::HungUp),
        other => other.map_err(Into::into),
    }?;
    bytes.try_into().map_err(|_| PeerError::HungUp)
}

/// Accepts connections at the replication address.
pub(super) async fn accept(shared: Rc<Shared>, listener: TcpListener) {
    let unidentified = WaitingRoom::new(UNIDENTIFIED_MAX, "connections to the replication address");
    loop {
        let stream = match listener.accept().await {
            Ok(stream) => stream,
            Err(error) => {
                tracing::warn!("cannot accept a peer connection: {error}");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        if shared.stopping.get() {
            continue;
        }
        runtime::spawn(handle_incoming(
            Rc::clone(&shared),
            stream,
            unidentified.enter(),
        ));
    }
}

async fn handle_incoming(shared: Rc<Shared>, stream: Stream, ticket: Ticket) {
    let mut sender = None;
    let greeted = deadline(&shared, async {
        let socket = Socket::new(stream)?;
        let hello = shared.accept_hello(&socket).await;
        let hello =
            hello.and_then(|hello| shared.check_encryption(&socket, &hello).map(|()| hello));
        let answer = match hello {
            // A status query is answered even if this node is StandAlone or the configs differ.
            Ok(hello) if Purpose::of(&hello) == Purpose::Query(Query::Status) => {
                let answer = shared.hello(&shared.node().name, &hello.from);
                socket.write_all(answer.encode().to_vec()).await?;
                return Ok((None, socket, hello));
            }
            Ok(hello) => shared.validate_hello(&hello, &mut sender),
            Err(error) => Err(error),
        };
        match answer {
            Ok((peer, theirs)) => {
                let hello = shared.hello(&shared.node().name, &shared.name_at(peer));
                socket.write_all(hello.encode().to_vec()).await?;
                Ok((Some(peer), socket, theirs))
            }
            Err(error) => {
                let to = sender.map_or_else(String::new, |peer| shared.name_at(peer));
                let mut refusal = shared
                    .hello(&shared.node().name, &to)
                    .refuse(&error.to_string());
                if matches!(error, PeerError::Asked(_)) {
                    refusal.nodes = shared.config().node_list();
                }
                socket.write_all(refusal.encode().to_vec()).await?;
                Err(error)
            }
        }
    });
    let done = tokio::select! {
        done = greeted => done,
        () = ticket.evicted() => return,
    };
    let done = match done {
        Ok((None, socket, hello)) => {
            if let Err(why) = shared.admit(&socket, Party::Watcher) {
                return shared.log_refusal(why);
            }
            // `accept_hello` has checked the name against the certificate, as it does for a peer.
            let origin = if shared.is_data_node(&hello.from) {
                Origin::DataNode
            } else {
                Origin::Network
            };
            let done = admin::requests(&shared, &socket, ticket, origin).await;
            if let Err(error) = done {
                tracing::debug!("a status connection from another node ended: {error}");
            }
            return;
        }
        Ok((Some(peer), socket, hello)) => shared.hand_over(peer, socket, &hello),
        Err(error) => Err(error),
    };
    match (done, sender) {
        (Ok(()), _) => {}
        (Err(PeerError::Asked(hello)), peer) => {
            let (from, why) = (hello.from, hello.refusal.unwrap_or_default());
            if let Some(peer) = peer {
                shared.links[peer].incoming_error.replace(None);
            }
            // These queries are automatic and frequent.
            if let Purpose::Query(Query::Mtu | Query::Config) = Purpose::of(&hello) {
                tracing::debug!("query from {from}: {why}");
            } else {
                tracing::info!("{from} says: {why}");
            }
        }
        // The dial task owns the reason for this peer, and appends this error to it.
        (Err(error), Some(peer)) if !shared.links[peer].up.get() && shared.dials(peer) => {
            shared.links[peer]
                .incoming_error
                .replace(Some(error.to_string()));
        }
        (Err(error), Some(peer)) if !shared.links[peer].up.get() => {
            shared.set_reason(peer, Some(error.to_string()));
        }
        (Err(error), _) => shared.log_refusal(error.to_string()),
    }
}

impl Shared {
    /// Validates an incoming hello, and returns the peer that sent it. Sets `sender` as soon as the
    /// peer is identified, even if the hello is then refused.
    fn validate_hello(
        &self,
        hello: &Hello,
        sender: &mut Option<usize>,
    ) -> Result<(usize, Hello), PeerError> {
        let config = self.config();
        let (from, me) = (hello.from.as_str(), &config.nodes[self.me].name);
        if hello.resource.as_str() == config.resource {
            let mut peers = config.peers_of(self.me).into_iter();
            *sender = peers.find(|peer| config.nodes[*peer].name == from);
        }
        // Check the resource, the receiver and the config first: a mismatch there explains an
        // unknown sender.
        let plain = Hello {
            refusal: None,
            ..*hello
        };
        plain.check(&self.expected(from, me))?;
        let Some(peer) = *sender else {
            let text = format!(
                "the config of {me} has no other node \"{from}\"; use the same file on all nodes"
            );
            return Err(PeerError::Refused(text));
        };
        let purpose = Purpose::of(hello);
        if self.dials(peer) && purpose == Purpose::Replication {
            let text = format!(
                "{me} should connect to {from}, not the reverse; run the same version on all nodes"
            );
            return Err(PeerError::Refused(text));
        }
        if !self.links[peer].wanted.get() {
            let text =
                format!("{me} is disconnected from {from}; run replctl connect {from} on {me}");
            return Err(PeerError::Refused(text));
        }
        self.refuse_if_failed()?;
        if purpose != Purpose::Replication {
            self.update_from_hello(peer, hello);
            if let Purpose::Query(Query::TermEnded(epoch)) = purpose {
                self.term_ended(peer, epoch);
            }
            return Err(PeerError::Asked(Box::new(*hello)));
        }
        Ok((peer, *hello))
    }
}
