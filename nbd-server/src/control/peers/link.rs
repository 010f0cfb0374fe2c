//! The state of the connection to one peer.

use std::cell::{Cell, RefCell};
use std::io;
use std::net::{IpAddr, TcpStream};
use std::time::{Duration, Instant};

use data_path::reactor::tcp_info::{TcpCounters, TcpInfo};
use repl_cluster::config::Node;
use repl_cluster::host::send_queues::SocketId;
use replicator::io::DropReason;
use replicator::wire::numbers::Numbers;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::paths::{Paths, Route};
use crate::control::common::LinkState;

/// A failed checksum, as its finder reports it to the sender of the data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Damage {
    /// The finder's address in the connection.
    pub(super) at: IpAddr,
    /// A random number, by which a repeated report is recognized.
    pub(super) id: u32,
}

/// The IP addresses of a connection.
#[derive(Debug, Clone, Copy)]
pub(super) struct Ends {
    pub(super) own: IpAddr,
    pub(super) peer: IpAddr,
}

impl Ends {
    pub(super) fn of(stream: &TcpStream) -> io::Result<Self> {
        Ok(Self {
            own: stream.local_addr()?.ip().to_canonical(),
            peer: stream.peer_addr()?.ip().to_canonical(),
        })
    }
}

/// The control thread's state of the connection to one peer.
#[derive(Debug)]
pub(super) struct Link {
    /// Whether to dial and accept the peer.
    pub(super) wanted: Cell<bool>,
    /// Whether the data thread has a connection to the peer.
    pub(super) up: Cell<bool>,
    /// The number of connections that were handed to the data thread.
    pub(super) connection_count: Cell<u64>,
    /// The socket of the latest connection.
    pub(super) socket: Cell<Option<SocketId>>,
    /// A second descriptor of the current connection, unless that was accepted on loopback.
    pub(super) watched: RefCell<Option<TcpStream>>,
    /// Whether the current connection is encrypted.
    pub(super) encrypted: Cell<bool>,
    /// The latest reason why there is no connection.
    pub(super) reason: RefCell<Option<String>>,
    /// Set while that reason is a wrong address in this node's config.
    pub(super) wrong_address: RefCell<Option<String>>,
    /// The reason why the peer is StandAlone, unless an operator disconnected it.
    pub(super) standalone_for: Cell<Option<DropReason>>,
    /// The error of the peer's last incoming connection, if this node is the one that dials.
    pub(super) incoming_error: RefCell<Option<String>>,
    /// The results of the tests of the peer's addresses.
    pub(super) paths: RefCell<Paths>,
    /// The route of the latest connection, if this node has dialled it.
    pub(super) route: Cell<Option<Route>>,
    /// The addresses of the latest connection.
    pub(super) ends: Cell<Option<Ends>>,
    /// The latest failed checksums of the peer's data, with their times.
    pub(super) found_damage: RefCell<Vec<(Damage, Instant)>>,
    /// The failed checksums in the peer's latest report.
    pub(super) reported_damage: RefCell<Vec<Damage>>,
    /// Wakes the task that sends bursts.
    pub(super) damaged: Notify,
    /// When the latest incoming connection arrived.
    pub(super) accepted_at: Cell<Option<Instant>>,
    /// The config digest from the peer's latest hello.
    pub(super) digest: Cell<Option<[u8; 16]>>,
    /// The translation of the peer's node numbers; `None` if its hello has no node list.
    pub(super) numbers: Cell<Option<Numbers>>,
    /// The round-trip time of the latest probe.
    pub(super) round_trip: Cell<Duration>,
    /// How many attempts in a row have outlasted their short time-out.
    pub(super) late_attempts: Cell<u32>,
    /// Wakes the task that tests the paths.
    pub(super) test_wanted: Notify,
    /// Signalled after each test.
    pub(super) tested: Notify,
    /// Wakes the task that dials.
    pub(super) changed: Notify,
}

impl Default for Link {
    fn default() -> Self {
        Self {
            wanted: Cell::new(true),
            up: Cell::new(false),
            connection_count: Cell::new(0),
            socket: Cell::new(None),
            watched: RefCell::default(),
            encrypted: Cell::new(false),
            reason: RefCell::default(),
            wrong_address: RefCell::default(),
            standalone_for: Cell::new(None),
            incoming_error: RefCell::default(),
            paths: RefCell::default(),
            route: Cell::new(None),
            ends: Cell::new(None),
            found_damage: RefCell::default(),
            reported_damage: RefCell::default(),
            damaged: Notify::new(),
            accepted_at: Cell::new(None),
            digest: Cell::new(None),
            numbers: Cell::new(None),
            round_trip: Cell::default(),
            late_attempts: Cell::new(0),
            test_wanted: Notify::new(),
            tested: Notify::new(),
            changed: Notify::new(),
        }
    }
}

impl Link {
    /// Returns the state for other parts. `name` is the peer's, and `digest` that of this node's config.
    pub(super) fn state(&self, name: &str, digest: [u8; 16]) -> LinkState {
        LinkState {
            is_up: self.up.get(),
            connection_count: self.connection_count.get(),
            socket: self.socket.get(),
            is_encrypted: self.is_encrypted(),
            digest: self.digest.get(),
            stands_alone: !self.wanted.get(),
            standalone_reason: self.standalone_reason(),
            reason: self.reason.borrow().clone(),
            wrong_address: self.wrong_address.borrow().clone(),
            notice: self.notice(name, digest),
            paths: Vec::new(),
        }
    }

    /// Returns a warning about the peer `name`: lost large packets, or a different config.
    fn notice(&self, name: &str, digest: [u8; 16]) -> Option<String> {
        let differs = self.differs_from(digest).then(|| {
            format!(
                "{name} runs with another config file: run replctl adjust --all on the host with the right one"
            )
        });
        let bytes = self
            .route
            .get()
            .and_then(|route| self.paths.borrow().lost_packets(route.address));
        bytes.map(|bytes| too_large(bytes, name)).or(differs)
    }

    /// Returns whether the peer is connected and its config has other nodes, roles or addresses.
    pub(super) fn differs_from(&self, digest: [u8; 16]) -> bool {
        self.up.get() && self.digest.get() != Some(digest)
    }

    /// Returns whether the connection is encrypted, or `None` without a connection.
    pub(super) fn is_encrypted(&self) -> Option<bool> {
        self.up.get().then(|| self.encrypted.get())
    }

    /// Keeps a connection to the first address in that role when the address changes. A replacement
    /// would interrupt a volume change of the same `adjust`.
    pub(super) fn follow_first_address(&self, before: &Node, now: &Node) {
        let is_gone = now.addresses().all(|address| address != before.address);
        if let Some(route) = self
            .route
            .get()
            .filter(|r| is_gone && r.address == before.address)
        {
            let address = now.address;
            self.route.set(Some(Route { address, ..route }));
        }
    }

    pub(super) fn tcp_info(&self) -> Option<TcpInfo> {
        TcpInfo::of(self.watched.borrow().as_ref()?).ok()
    }

    /// Returns the number and the counters of the current connection.
    pub(super) fn counters(&self) -> Option<(u64, TcpCounters)> {
        Some((self.connection_count.get(), self.tcp_info()?.counters))
    }

    /// Returns the growth since a result of [`Self::counters`], unless that connection has ended.
    pub(super) fn grown_since(&self, (number, before): (u64, TcpCounters)) -> Option<TcpCounters> {
        let (current, counters) = self.counters()?;
        (current == number).then(|| counters.since(before))
    }

    pub(super) fn down(&self) {
        self.up.set(false);
        self.watched.take();
        self.changed.notify_one();
    }

    /// Waits until the data thread has no connection to the peer.
    pub(super) async fn ended(&self) {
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
    fn standalone_reason(&self) -> String {
        match self.standalone_for.get() {
            Some(why) => format!("{why}; after you have fixed that, run replctl connect"),
            None => "disconnected; run replctl connect".to_owned(),
        }
    }
}

/// Returns the warning that packets of this size do not arrive.
pub(super) fn too_large(bytes: u32, name: &str) -> String {
    format!(
        "packets of {bytes} bytes do not arrive at {name}, so smaller ones are used; run `replctl check` to find the right MTU"
    )
}
