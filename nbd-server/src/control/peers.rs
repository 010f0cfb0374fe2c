//! Connections between nodes, until the hellos are exchanged; then they are the data thread's.
//!
//! Of two nodes the one whose name comes first dials, the other accepts. A connection that comes
//! in while an older one of the same peer stands takes its place: the peer knows better that the old one is dead.
//!
//! A node that a peer should dial, and does not, asks it why: with a hello that refuses, which is answered and is no connection. Whoever
//! asks for the status in that way is an operator's from there on ([`crate::admin::remote`]).

mod greeting;
mod questions;

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use replicator::io::{AdminCommand, DropReason};
use replicator::meta::config::Name;
use replicator::types::{Epoch, NodeId};
use replicator::wire::hello::{FEATURE_LEVEL, HELLO_BYTES, Hello, HelloError, WIRE_VERSION};
use replicator::wire::numbers::{NodeList, Numbers};
use tokio::sync::Notify;

pub(super) use self::questions::compare;
use self::questions::{look_at_packets, wonder};
use super::Shared;
use super::admin::{self, Origin};
use super::clients::ACCEPT_PAUSE;
use super::packets::{self, SMALL_SEGMENT_BYTES};
use super::runtime::{self, Socket, TcpListener};
use super::trust::Party;
use super::waiting::{Place, WaitingRoom};
use crate::admin::remote;
use crate::config::Config;
use crate::handle::{Stream, ToData};

/// How long hellos may take, and how long connecting.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// The first pause between two attempts.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
/// The longest pause.
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// How often it is tried whether large packets arrive again.
const PACKETS_PAUSE: Duration = Duration::from_secs(10);
/// What a hello says that asks only.
const ASKS_CONFIG: &str = "it is only asked which config it has";
const ASKS_LARGE: &str = "it is only tried whether large packets arrive";
/// The most connections that have not said who they are.
const STRANGERS_MAX: u32 = 32;
/// So many reasons why a connection was refused are remembered, and not logged again.
const REFUSALS_MAX: usize = 32;

/// What is known of the connection to a node.
#[derive(Debug)]
pub(super) struct Link {
    /// Whether it is to be dialled and accepted.
    wanted: Cell<bool>,
    /// Whether the data thread has a connection to it.
    up: Cell<bool>,
    /// How often there was one.
    ups: Cell<u64>,
    /// Whether it is encrypted.
    encrypted: Cell<bool>,
    /// Why there is none, as last said.
    reason: RefCell<Option<String>>,
    /// Why there is to be none, if it was not an operator who wanted that.
    alone_for: Cell<Option<DropReason>>,
    /// Why the peer can not reach this node, by what it said when it tried another way.
    heard: RefCell<Option<String>>,
    /// So large packets, in bytes, did not arrive there: small ones are used.
    lost_packets: Cell<Option<u32>>,
    /// The digest of its config, as it said last.
    digest: Cell<Option<[u8; 16]>>,
    /// What its numbers of nodes are here; `None` if it does not say which node has which.
    numbers: Cell<Option<Numbers>>,
    /// Wakes the task that dials.
    moved: Notify,
}

impl Default for Link {
    fn default() -> Self {
        Self {
            wanted: Cell::new(true),
            up: Cell::new(false),
            ups: Cell::new(0),
            encrypted: Cell::new(false),
            reason: RefCell::default(),
            alone_for: Cell::new(None),
            heard: RefCell::default(),
            lost_packets: Cell::new(None),
            digest: Cell::new(None),
            numbers: Cell::new(None),
            moved: Notify::new(),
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

    /// What is wrong with the network although there is a connection to `name`, and what to do.
    pub(super) fn notice(&self, name: &str, config: &Config) -> Option<String> {
        let differs = self.differs_from(config).then(|| {
            format!(
                "{name} runs with another config file: use the same file on all nodes, and run replctl adjust on each"
            )
        });
        let bytes = self.lost_packets.get();
        bytes.map(|bytes| too_large(bytes, name)).or(differs)
    }

    /// Whether there is a connection to it, and its config has other nodes, roles or addresses.
    fn differs_from(&self, config: &Config) -> bool {
        self.up.get() && self.digest.get() != Some(config.digest())
    }

    /// Whether it is connected, and takes it that its numbers of nodes are this node's too.
    pub(super) fn has_no_numbers(&self) -> bool {
        self.up.get() && self.numbers.get().is_none()
    }

    pub(super) fn is_up(&self) -> bool {
        self.up.get()
    }

    /// Whether the connection is encrypted; `None` if there is none.
    pub(super) fn is_encrypted(&self) -> Option<bool> {
        self.up.get().then(|| self.encrypted.get())
    }

    pub(super) fn ups(&self) -> u64 {
        self.ups.get()
    }

    pub(super) fn down(&self) {
        self.up.set(false);
        self.moved.notify_one();
    }

    pub(super) fn reach(&self, wanted: bool) {
        self.wanted.set(wanted);
        self.alone_for.set(None);
        self.moved.notify_one();
    }

    pub(super) fn stand_alone(&self, why: DropReason) {
        self.reach(false);
        self.alone_for
            .set((why != DropReason::Operator).then_some(why));
    }

    /// Why it is not wanted, and what to do.
    pub(super) fn why_alone(&self) -> String {
        match self.alone_for.get() {
            Some(why) => format!("{why}; after you have fixed that, run replctl connect"),
            None => "disconnected; run replctl connect".to_owned(),
        }
    }
}

/// That packets of so many bytes do not arrive, and what to do.
fn too_large(bytes: u32, name: &str) -> String {
    format!(
        "packets of {bytes} bytes do not arrive at {name}, so smaller ones are used; run `replctl check` to find the right MTU"
    )
}

#[derive(Debug, thiserror::Error)]
enum PeerError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("it did not answer within {} s", HELLO_TIMEOUT.as_secs())]
    Timeout,
    #[error("the connection was closed before the handshake; another program may use this address")]
    HungUp,
    #[error("{0}")]
    Hello(#[from] HelloError),
    #[error("{0}")]
    Refused(String),
    #[error("the peer does not ask for replication: {why}")]
    Asked { from: String, why: String },
    #[error("the data thread has ended")]
    NoDataThread,
}

impl PeerError {
    fn refused(error: impl ToString) -> Self {
        Self::Refused(error.to_string())
    }
}

impl Shared {
    /// What this node says to `peer`; the names were checked with the config.
    fn hello(&self, from: &str, to: &str) -> Hello {
        let name = |text: &str| Name::from(text).unwrap_or_default();
        let config = self.config();
        Hello {
            version: WIRE_VERSION,
            level: FEATURE_LEVEL,
            encrypts: false,
            digest: config.digest(),
            resource: name(&config.resource),
            from: name(from),
            to: name(to),
            nodes: config.node_list(),
            refusal: None,
        }
    }

    /// What `peer` has to say to `to`: it has to know what the resource uses.
    fn expected(&self, from: &str, to: &str) -> Hello {
        Hello {
            level: self.data.snapshot().view.level,
            ..self.hello(from, to)
        }
    }

    /// Notes why there is no connection to a peer. It is logged and told to watchers when it changes.
    fn note(&self, peer: usize, reason: Option<String>) {
        let (link, name) = (&self.links[peer], self.name_at(peer));
        if *link.reason.borrow() == reason {
            return;
        }
        if let Some(reason) = &reason {
            tracing::warn!("no connection to {name}: {reason}");
        }
        link.reason.replace(reason);
        self.bump();
    }

    /// The same about a connection that is no peer's. Several may call in turn, each with a reason of its own.
    fn note_stranger(&self, reason: String) {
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

    /// Refuses connections on a node that has stepped aside: it would end each at once, and its peers would come again and again.
    fn refuse_if_failed(&self) -> Result<(), PeerError> {
        if !self.data.snapshot().view.failed {
            return Ok(());
        }
        let me = self.node().name;
        Err(PeerError::Refused(format!(
            "{me} has stopped replicating because a disk failed: run `replctl status` on {me}"
        )))
    }

    fn name_at(&self, peer: usize) -> String {
        self.config().nodes[peer].name.clone()
    }

    /// Whether this node dials a peer, or awaits it.
    fn dials(&self, peer: usize) -> bool {
        let config = self.config();
        config.nodes[self.me].name < config.nodes[peer].name
    }

    /// A connected peer has said again what its config has. Its process is the same, so its numbers have not moved.
    fn hear_again(&self, peer: usize, hello: &Hello) {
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
            self.bump();
        }
    }

    /// The host of a peer says that the process has ended in which that was Primary.
    fn term_ended(&self, peer: usize, epoch: u64) {
        let peer = NodeId(u8::try_from(peer).expect("at most 8 nodes"));
        let epoch = Epoch(epoch);
        // The sender of the report does not wait for the result.
        drop(self.commands.send(AdminCommand::TermEnded { peer, epoch }));
    }

    /// Gives the connection on which a peer said this hello to the data thread.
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
        self.links[peer].ups.set(self.links[peer].ups.get() + 1);
        let message = ToData::Peer {
            stream,
            tls,
            peer: NodeId(id),
            level: hello.level,
            // Who says nothing of its nodes has the same.
            numbers: translated.unwrap_or_default(),
            leftover: Vec::new(),
        };
        if !self.data.send(message) {
            self.links[peer].up.set(false);
            return Err(PeerError::NoDataThread);
        }
        tracing::info!("connected to {name}");
        self.links[peer].heard.replace(None);
        self.note(peer, None);
        Ok(())
    }
}

/// Sees to it from now on that there is a connection to a peer.
pub(super) fn seek(shared: &Rc<Shared>, peer: usize) {
    if shared.dials(peer) {
        runtime::spawn(dial(Rc::clone(shared), peer));
    } else {
        runtime::spawn(wonder(Rc::clone(shared), peer));
    }
}

/// Keeps a connection to a peer whose name comes later.
async fn dial(shared: Rc<Shared>, peer: usize) {
    let link = &shared.links[peer];
    let mut backoff = Backoff::new(peer);
    loop {
        while link.up.get() || !link.wanted.get() || shared.stopping.get() {
            link.moved.notified().await;
        }
        let began = Instant::now();
        match attempt(&shared, peer).await {
            Ok(()) => {
                look_at_packets(&shared, peer).await;
                while link.up.get() {
                    tokio::select! {
                        () = link.moved.notified() => {}
                        () = tokio::time::sleep(PACKETS_PAUSE), if link.lost_packets.get().is_some() => {
                            look_at_packets(&shared, peer).await;
                        }
                    }
                }
                // One that holds is not held against the next; one that breaks at once is.
                if began.elapsed() > 2 * BACKOFF_MAX {
                    backoff.reset();
                }
            }
            Err(error) => {
                let address = shared.config().nodes[peer].address;
                let heard = link.heard.borrow().clone();
                let heard = heard.map_or_else(String::new, |heard| {
                    format!("; its incoming connection failed: {heard}")
                });
                shared.note(peer, Some(format!("{address}: {error}{heard}")));
            }
        }
        tokio::time::sleep(backoff.next()).await;
    }
}

async fn attempt(shared: &Shared, peer: usize) -> Result<(), PeerError> {
    shared.refuse_if_failed()?;
    let config = shared.config();
    let (me, node) = (&config.nodes[shared.me], &config.nodes[peer]);
    let link = &shared.links[peer];
    let (socket, answer) = deadline(async {
        let segment_bytes = link.lost_packets.get().map(|_| SMALL_SEGMENT_BYTES);
        let socket = Socket::new(runtime::connect(node.address, segment_bytes).await?)?;
        let hello = shared.hello(&me.name, &node.name);
        let answer = shared.greet(&socket, &node.name, hello).await?;
        answer.check(&shared.expected(&node.name, &me.name))?;
        Ok((socket, answer))
    })
    .await?;
    if !link.wanted.get() {
        return Ok(());
    }
    shared.hand_over(peer, socket, &answer)
}

async fn deadline<T>(work: impl Future<Output = Result<T, PeerError>>) -> Result<T, PeerError> {
    tokio::time::timeout(HELLO_TIMEOUT, work)
        .await
        .unwrap_or(Err(PeerError::Timeout))
}

async fn read_hello(socket: &Socket) -> Result<[u8; HELLO_BYTES], PeerError> {
    let bytes = match socket.read_exact(HELLO_BYTES).await {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(PeerError::HungUp),
        other => other.map_err(Into::into),
    }?;
    bytes.try_into().map_err(|_| PeerError::HungUp)
}

/// Takes the connections of peers whose names come earlier.
pub(super) async fn accept(shared: Rc<Shared>, listener: TcpListener) {
    let strangers = WaitingRoom::new(STRANGERS_MAX, "connections to the replication address");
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
        runtime::spawn(welcome(Rc::clone(&shared), stream, strangers.enter()));
    }
}

async fn welcome(shared: Rc<Shared>, stream: Stream, place: Place) {
    let mut heard = None;
    let greeted = deadline(async {
        let socket = Socket::new(stream)?;
        let hello = shared.listen_to(&socket).await;
        let hello = hello.and_then(|hello| shared.believes(&socket, &hello).map(|()| hello));
        let answer = match hello {
            // Also while this node wants no connections, and whatever else is in its config.
            Ok(hello) if remote::is_question(&hello) => {
                let answer = shared.hello(&shared.node().name, &hello.from);
                socket.write_all(answer.encode().to_vec()).await?;
                return Ok((None, socket, hello));
            }
            Ok(hello) => shared.judge(&hello, &mut heard),
            Err(error) => Err(error),
        };
        match answer {
            Ok((peer, theirs)) => {
                let hello = shared.hello(&shared.node().name, &shared.name_at(peer));
                socket.write_all(hello.encode().to_vec()).await?;
                Ok((Some(peer), socket, theirs))
            }
            Err(error) => {
                let to = heard.map_or_else(String::new, |peer| shared.name_at(peer));
                let mut refusal = shared
                    .hello(&shared.node().name, &to)
                    .refuse(&error.to_string());
                if matches!(error, PeerError::Asked { .. }) {
                    refusal.nodes = shared.config().node_list();
                }
                socket.write_all(refusal.encode().to_vec()).await?;
                Err(error)
            }
        }
    });
    let done = tokio::select! {
        done = greeted => done,
        () = place.lost() => return,
    };
    let done = match done {
        Ok((None, socket, hello)) => {
            if let Err(why) = shared.admit(&socket, Party::Watcher) {
                return shared.note_stranger(why);
            }
            // `listen_to` has checked the name against the certificate, as it does for a peer.
            let origin = if shared.is_data_node(&hello.from) {
                Origin::DataNode
            } else {
                Origin::Network
            };
            let done = admin::requests(&shared, &socket, place, origin).await;
            if let Err(error) = done {
                tracing::debug!("a status connection from another node ended: {error}");
            }
            return;
        }
        Ok((Some(peer), socket, hello)) => shared.hand_over(peer, socket, &hello),
        Err(error) => Err(error),
    };
    match (done, heard) {
        (Ok(()), _) => {}
        (Err(PeerError::Asked { from, why }), peer) => {
            if let Some(peer) = peer {
                shared.links[peer].heard.replace(None);
            }
            // Those come by themselves, again and again.
            if [ASKS_LARGE, ASKS_CONFIG].contains(&why.as_str()) {
                tracing::debug!("query from {from}: {why}");
            } else {
                tracing::info!("{from} says: {why}");
            }
        }
        // Whoever is dialled from here has a reason of its own, and this explains it.
        (Err(error), Some(peer)) if !shared.links[peer].up.get() && shared.dials(peer) => {
            shared.links[peer].heard.replace(Some(error.to_string()));
        }
        (Err(error), Some(peer)) if !shared.links[peer].up.get() => {
            shared.note(peer, Some(error.to_string()));
        }
        (Err(error), _) => shared.note_stranger(error.to_string()),
    }
}

impl Shared {
    /// Whose hello this is, if it fits. `heard` is set as soon as it is known who speaks.
    fn judge(&self, hello: &Hello, heard: &mut Option<usize>) -> Result<(usize, Hello), PeerError> {
        let config = self.config();
        let (from, me) = (hello.from.as_str(), &config.nodes[self.me].name);
        if hello.resource.as_str() == config.resource {
            let mut peers = config.peers_of(self.me).into_iter();
            *heard = peers.find(|peer| config.nodes[*peer].name == from);
        }
        // Resource, receiver and config come before the sender: they explain it.
        let plain = Hello {
            refusal: None,
            ..*hello
        };
        plain.check(&self.expected(from, me))?;
        let Some(peer) = *heard else {
            let text = format!(
                "the config of {me} has no other node \"{from}\"; use the same file on all nodes"
            );
            return Err(PeerError::Refused(text));
        };
        if self.dials(peer) && hello.refusal.is_none() {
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
        if let Some(why) = hello.refusal {
            self.hear_again(peer, hello);
            if let Some(epoch) = remote::ended_epoch(&why) {
                self.term_ended(peer, epoch);
            }
            let (from, why) = (from.to_owned(), why.to_string());
            return Err(PeerError::Asked { from, why });
        }
        Ok((peer, *hello))
    }
}

/// Pauses that double up to a second and never are quite the same on two nodes.
struct Backoff {
    next: Duration,
    random: u64,
}

impl Backoff {
    fn new(salt: usize) -> Self {
        // Without randomness the pauses are merely alike.
        let random = getrandom::u64().unwrap_or(salt as u64) | 1;
        Self {
            next: BACKOFF_MIN,
            random,
        }
    }

    fn reset(&mut self) {
        self.next = BACKOFF_MIN;
    }

    fn next(&mut self) -> Duration {
        let pause = self.next;
        self.next = BACKOFF_MAX.min(2 * pause);
        // xorshift64
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        let percent = 75 + u32::try_from(self.random % 51).unwrap_or(0);
        pause * percent / 100
    }
}
