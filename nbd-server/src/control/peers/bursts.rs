//! Sends and answers bursts, which measure a path in both directions on a connection of their own.
//! `docs/internals/format.md` has the exchange.

use std::net::SocketAddr;
use std::sync::LazyLock;

use data_path::reactor::tcp_info::TcpCounters;
use repl_cluster::tls::RecordError;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::timeout_at;

use super::link::{Damage, Ends};
use super::pace::URGENT_PAUSE;
use super::paths::Doubt;
use super::quality::{BURST_BYTES, BURST_TIMEOUT, Burst, Figures};
use super::traffic::Traffic;
use super::*;

/// The size of a message, which is JSON with trailing spaces.
const MESSAGE_BYTES: usize = 256;

/// The bytes of a burst. They look random, so that a tunnel cannot compress them.
static PATTERN: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let next = |x: &u32| Some(x.wrapping_mul(1_664_525).wrapping_add(1_013_904_223));
    let bytes = std::iter::successors(Some(0), next).map(|x| x.to_le_bytes()[3]);
    bytes.take(BURST_BYTES).collect()
});

/// The message before a burst.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Opening {
    /// Whether the receiver should compare the paths too.
    pub(super) doubt: bool,
    pub(super) damage: Vec<Damage>,
}

/// The answering node's figures.
#[derive(Debug, Serialize, Deserialize)]
struct Closing {
    time_ms: u32,
    round_trip_ms: u32,
    lost_packets: u32,
    other_bytes: u64,
}

/// The counters at the start of a measurement.
struct Baseline {
    at: Instant,
    own: TcpCounters,
    /// The index, the connection count and the counters of each peer on the burst's network.
    others: Vec<(usize, (u64, TcpCounters))>,
}

impl Baseline {
    fn take(peers: &Peers, socket: &Socket) -> Self {
        let own_ip = socket.reached_at();
        let links = peers.links.iter().enumerate();
        let beside = links.filter(|(_, link)| link.ends.get().map(|ends| ends.own) == own_ip);
        Self {
            at: Instant::now(),
            own: info(socket).counters,
            others: Vec::from_iter(beside.filter_map(|(at, link)| Some((at, link.counters()?)))),
        }
    }

    fn figures(&self, peers: &Peers, socket: &Socket) -> Figures {
        let (info, span) = (info(socket), self.at.elapsed());
        let other_bytes = self.others.iter().filter_map(|&(peer, before)| {
            let grown = peers.links[peer].grown_since(before)?;
            Some(Traffic { grown, span }.crowding_bytes())
        });
        let grown = info.counters.since(self.own);
        Figures {
            time: grown.in_transit.saturating_sub(grown.window_full),
            lost_packets: info.counters.lost_packets(),
            shortest_round_trip: info.shortest_round_trip,
            usual_round_trip: info.round_trip,
            other_bytes: other_bytes.sum(),
        }
    }
}

fn info(socket: &Socket) -> TcpInfo {
    let info = socket.tcp().and_then(|tcp| TcpInfo::of(tcp).ok());
    info.unwrap_or_default()
}

impl Peers {
    /// Measures the path to one address of the peer.
    pub(super) async fn burst(&self, peer: usize, address: SocketAddr, opening: &Opening) -> Burst {
        let (config, end) = (
            self.cx.config(),
            tokio::time::Instant::now() + BURST_TIMEOUT,
        );
        let (me, node) = (&config.nodes[self.cx.me], &config.nodes[peer]);
        // Small packets give the same number of samples with any MTU.
        let is_small = true;
        let connecting = self.connect(node, Route { address, is_small }, URGENT_PAUSE);
        let Ok(Ok(socket)) = timeout_at(end, connecting).await else {
            return Burst::Missing;
        };
        let whole = Baseline::take(self, &socket);
        let exchange = async {
            let hello = Query::Burst.mark(self.hello(&me.name, &node.name));
            let answer = self.greet(&socket, node, hello).await?;
            Ok::<_, PeerError>(match (answer.refusal, Query::Burst.obstacle(&answer)) {
                (None, _) => Burst::Complete(self.measure(peer, &socket, opening).await?),
                (Some(_), None) => Burst::Unsupported,
                (Some(_), Some(_)) => Burst::Missing,
            })
        };
        match timeout_at(end, exchange).await {
            Ok(result) => result.unwrap_or(Burst::Broken),
            Err(_) => Burst::Late(whole.figures(self, &socket)),
        }
    }

    async fn measure(
        &self,
        peer: usize,
        socket: &Socket,
        opening: &Opening,
    ) -> io::Result<Figures> {
        send(socket, opening).await?;
        let baseline = Baseline::take(self, socket);
        socket.write_all(PATTERN.clone()).await?;
        self.receive_pattern(peer, socket).await?;
        let own = baseline.figures(self, socket);
        socket.write_all(vec![0]).await?;
        let theirs: Closing = receive(socket).await?;
        let ms = |ms: u32| Duration::from_millis(ms.into());
        Ok(Figures {
            time: own.time.max(ms(theirs.time_ms)),
            lost_packets: own.lost_packets.saturating_add(theirs.lost_packets),
            usual_round_trip: own.usual_round_trip.max(ms(theirs.round_trip_ms)),
            other_bytes: own.other_bytes.max(theirs.other_bytes),
            ..own
        })
    }

    /// Answers the burst of a peer whose hello has passed all checks. The caller limits the time.
    pub(super) async fn answer_burst(&self, peer: usize, socket: &Socket) -> io::Result<()> {
        let hello = self.hello(&self.cx.node().name, &self.name_at(peer));
        socket.write_all(hello.encode().to_vec()).await?;
        let mut baseline = Baseline::take(self, socket);
        let opening: Opening = receive(socket).await?;
        if opening.doubt {
            self.links[peer].paths.borrow_mut().doubt(Doubt::Strong);
        }
        self.note_reported_damage(peer, opening.damage);
        self.receive_pattern(peer, socket).await?;
        baseline.own = info(socket).counters;
        socket.write_all(PATTERN.clone()).await?;
        socket.read_exact(1).await?;
        let figures = baseline.figures(self, socket);
        let ms = |time: Duration| u32::try_from(time.as_millis()).unwrap_or(u32::MAX);
        let closing = Closing {
            time_ms: ms(figures.time),
            round_trip_ms: ms(figures.usual_round_trip),
            lost_packets: figures.lost_packets,
            other_bytes: figures.other_bytes,
        };
        send(socket, &closing).await
    }

    async fn receive_pattern(&self, peer: usize, socket: &Socket) -> io::Result<()> {
        let is_damage = |error: &io::Error| {
            let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
            matches!(cause, Some(RecordError::Tampered))
        };
        match socket.read_exact(BURST_BYTES).await {
            Ok(bytes) if bytes == *PATTERN => Ok(()),
            Err(error) if !is_damage(&error) => Err(error),
            _ => {
                if let Some(tcp) = socket.tcp() {
                    self.note_damage(peer, Ends::of(tcp)?);
                }
                Err(io::ErrorKind::InvalidData.into())
            }
        }
    }
}

async fn send(socket: &Socket, message: &impl Serialize) -> io::Result<()> {
    let mut bytes = serde_json::to_vec(message)?;
    bytes.resize(MESSAGE_BYTES, b' ');
    socket.write_all(bytes).await
}

async fn receive<T: DeserializeOwned>(socket: &Socket) -> io::Result<T> {
    Ok(serde_json::from_slice(
        &socket.read_exact(MESSAGE_BYTES).await?,
    )?)
}
