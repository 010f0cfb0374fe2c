//! Probes all paths to a peer at once.
//!
//! A probe is a query without effect on a connection of its own. Each path gets one that fills a
//! packet, and a small one if the answer is late. The wait for a path begins when another probe is
//! answered. So a busy peer, which delays all answers, makes no path look bad.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::Poll;

use replicator::wire::numbers::NodeList;
use tokio::time::{sleep, timeout};

use super::greeting::read_hello;
use super::pace::URGENT_PAUSE;
use super::paths::{Outcome, Route};
use super::*;

/// How long after the large probe the small one starts.
const SMALL_DELAY: Duration = Duration::from_millis(50);
/// The time for one answer, apart from the round trips.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// How much later than the first answer the others may be, if a connection is waiting for them.
pub(super) const GRACE: Duration = Duration::from_millis(100);

/// The results of the probes of one path.
#[derive(Debug)]
struct Answers {
    address: SocketAddr,
    has_large: bool,
    has_small: bool,
    packet_bytes: u32,
    error: Option<PeerError>,
}

impl Answers {
    fn outcome(&self) -> Outcome {
        match (self, &self.error) {
            (
                Self {
                    has_large: true, ..
                },
                _,
            ) => Outcome::Works,
            (_, Some(error)) => Outcome::Fails(Some(error.to_string())),
            (
                &Self {
                    has_small: true,
                    packet_bytes,
                    ..
                },
                None,
            ) => Outcome::LosesLarge { packet_bytes },
            (_, None) => Outcome::Fails(None),
        }
    }
}

/// The answers on all paths, in the order in which the caller prefers them.
#[derive(Debug)]
pub(super) struct ProbeRound {
    paths: Vec<Answers>,
    limit: Duration,
}

impl ProbeRound {
    pub(super) fn outcomes(&self) -> Vec<(SocketAddr, Outcome)> {
        let paths = self.paths.iter();
        paths.map(|path| (path.address, path.outcome())).collect()
    }

    /// Returns the first path that carries large packets, or else the first that answers. Without
    /// an answer, returns the error of the path to `reported`.
    fn best(mut self, reported: SocketAddr) -> Result<Route, PeerError> {
        let answered = self.paths.iter().filter(|p| p.has_large || p.has_small);
        if let Some(path) = answered.min_by_key(|path| !path.has_large) {
            let (address, is_small) = (path.address, !path.has_large);
            return Ok(Route { address, is_small });
        }
        let path = self.paths.iter_mut().find(|path| path.address == reported);
        let error = path.and_then(|path| path.error.take());
        Err(error.unwrap_or(PeerError::Timeout(self.limit)))
    }
}

/// When a round may end before all paths have a result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Haste {
    /// When the first path has answered, or [`GRACE`] after another one.
    Choice,
    /// After the time in which TCP repeats a packet that was lost by chance.
    Test,
}

impl Peers {
    /// Returns the first of `addresses` at which the peer answers now.
    pub(super) async fn choose(
        &self,
        peer: usize,
        addresses: &[SocketAddr],
    ) -> Result<Route, PeerError> {
        let round = self.probe_paths(peer, addresses, Haste::Choice).await;
        round.best(self.cx.config().nodes[peer].address)
    }

    /// Returns the route for a new connection. A peer with one address is not probed first.
    pub(super) async fn find_route(&self, peer: usize) -> Result<Route, PeerError> {
        let order = self.links[peer].paths.borrow().order(Instant::now());
        let [address] = order[..] else {
            return self.choose(peer, &order).await;
        };
        let is_small = self.links[peer]
            .paths
            .borrow()
            .lost_packets(address)
            .is_some();
        Ok(Route { address, is_small })
    }

    pub(super) async fn probe_paths(
        &self,
        peer: usize,
        addresses: &[SocketAddr],
        haste: Haste,
    ) -> ProbeRound {
        let blank = |&address| Answers {
            address,
            has_large: false,
            has_small: false,
            packet_bytes: 0,
            error: None,
        };
        let paths = Vec::from_iter(addresses.iter().map(blank).map(RefCell::new));
        let mut probes: Vec<Pin<Box<dyn Future<Output = ()>>>> = Vec::new();
        for path in &paths {
            probes.push(Box::pin(self.probe_until_answered(peer, path, true)));
            probes.push(Box::pin(async {
                sleep(SMALL_DELAY).await;
                if !path.borrow().has_large {
                    self.probe_until_answered(peer, path, false).await;
                }
            }));
        }
        let each = || paths.iter().map(RefCell::borrow);
        let is_complete = || {
            each().all(|path| path.has_large || path.error.is_some())
                || haste == Haste::Choice && each().take(1).any(|path| path.has_large)
        };
        let has_answer = || each().any(|path| path.has_large || path.has_small);
        let mut run_until = async |is_done: &dyn Fn() -> bool, limit| {
            let running = poll_fn(|task| {
                probes.retain_mut(|probe| probe.as_mut().poll(task).is_pending());
                if is_done() {
                    Poll::Ready(())
                } else {
                    Poll::Pending
                }
            });
            timeout(limit, running).await.is_ok()
        };
        let limit = ANSWER_TIMEOUT + 2 * self.cx.config().policy.round_trip_max();
        if run_until(&|| is_complete() || has_answer(), limit).await {
            let grace = match haste {
                Haste::Choice => GRACE,
                Haste::Test => packets::TIMEOUT,
            };
            run_until(&is_complete, grace + 2 * self.links[peer].round_trip.get()).await;
        }
        drop(probes);
        let paths = paths.into_iter().map(RefCell::into_inner).collect();
        ProbeRound { paths, limit }
    }

    async fn probe_until_answered(&self, peer: usize, path: &RefCell<Answers>, is_large: bool) {
        loop {
            match self.probe(peer, path, is_large).await {
                Ok(()) => break,
                Err(PeerError::Timeout(_)) => {}
                Err(error) => path.borrow_mut().error = Some(error),
            }
            sleep(URGENT_PAUSE).await;
        }
        let mut path = path.borrow_mut();
        path.error = None;
        path.has_large |= is_large;
        path.has_small |= !is_large;
    }

    async fn probe(
        &self,
        peer: usize,
        path: &RefCell<Answers>,
        is_large: bool,
    ) -> Result<(), PeerError> {
        let config = self.cx.config();
        let (me, node) = (&config.nodes[self.cx.me], &config.nodes[peer]);
        let (address, is_small) = (path.borrow().address, false);
        let began = Instant::now();
        let socket = self
            .connect(node, Route { address, is_small }, URGENT_PAUSE)
            .await?;
        let connected_in = began.elapsed();
        let hello = Query::Mtu.mark(Hello {
            nodes: NodeList::default(),
            ..self.hello(&me.name, &node.name)
        });
        let mut hello = hello.encode().to_vec();
        // Loopback loses no packets, and its MTU is not that of a real network.
        if is_large && !address.ip().is_loopback() {
            let (packet_bytes, payload_bytes) = socket.packet_bytes()?;
            path.borrow_mut().packet_bytes = packet_bytes;
            hello.resize(payload_bytes.max(HELLO_BYTES), 0);
        }
        let exchange = async {
            socket.write_all(hello).await?;
            Ok::<_, PeerError>(Hello::decode(&read_hello(&socket).await?)?)
        };
        let limit = ANSWER_TIMEOUT + 2 * connected_in.min(config.policy.round_trip_max());
        let answer = timeout(limit, exchange).await;
        let answer = answer.map_err(|_| PeerError::Timeout(limit))??;
        hello::check_address(&config, me, node, &answer)?;
        let info = socket.tcp().and_then(|tcp| TcpInfo::of(tcp).ok());
        let (link, info) = (&self.links[peer], info.unwrap_or_default());
        link.round_trip.set(info.round_trip);
        link.paths
            .borrow_mut()
            .note_round_trip(address, info.shortest_round_trip);
        Ok(())
    }
}

/// Encodes the answer to a probe. If the probe filled a packet, the answer does too, so that one
/// probe tests both directions.
pub(super) async fn answer_bytes(socket: &Socket, answer: &Hello) -> io::Result<Vec<u8>> {
    let mut bytes = answer.encode().to_vec();
    let info = socket.tcp().map(TcpInfo::of).transpose()?;
    if info.is_some_and(|info| info.has_unread_data) {
        let (_, payload_bytes) = socket.packet_bytes()?;
        // A close with unread bytes would reset the connection, and TCP would not repeat the answer.
        if !socket
            .read(packets::HELD_BYTES_MAX as usize)
            .await?
            .is_empty()
        {
            bytes.resize(payload_bytes.max(HELLO_BYTES), 0);
        }
    }
    Ok(bytes)
}
