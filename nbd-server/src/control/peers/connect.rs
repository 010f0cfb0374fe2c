//! Opens a connection to a node, which may have a host name with several addresses.

use std::net::SocketAddr;

use repl_cluster::admin::lookup;
use repl_cluster::admin::paths::is_named;

use super::pace::BACKOFF_MAX;
use super::paths::Route;
use super::*;
use crate::control::packets::SMALL_SEGMENT_BYTES;

/// How long the first lookup of a name is awaited. A later attempt uses a result that comes late.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// The time-out for connecting and exchanging hellos, apart from the round trips.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// The round trips of that exchange: TCP, hellos, TLS, and hellos again.
const HELLO_ROUND_TRIPS: u32 = 4;
/// How long each of several addresses is tried. It allows for one retransmission.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(2);
/// The first time-out for that exchange if there is a spare path, apart from the round trips. A path
/// can fail at any moment, and the full time-out is longer than a lease.
const SHORT_TIMEOUT: Duration = Duration::from_millis(500);

impl Peers {
    /// Connects to the node. The caller sets the time limit. See [`connect_repeatedly`] for `pause`.
    pub(super) async fn connect(
        &self,
        node: &Node,
        route: Route,
        pause: Duration,
    ) -> io::Result<Socket> {
        let segment_bytes = route.is_small.then_some(SMALL_SEGMENT_BYTES);
        if !is_named(route.address) {
            return Socket::new(connect_repeatedly(route.address, segment_bytes, pause).await?);
        }
        let named = node.clone();
        let found = self
            .cx
            .worker
            .run(move || lookup::resolve(&named, LOOKUP_TIMEOUT));
        let (addresses, mut first_error) = (found.await??, None);
        let timeout = ADDRESS_TIMEOUT.max(self.cx.config().policy.round_trip_max());
        for &address in &addresses {
            let attempt = connect_repeatedly(address, segment_bytes, pause);
            let result = match addresses.len() {
                1 => attempt.await,
                _ => tokio::time::timeout(timeout, attempt)
                    .await
                    .unwrap_or_else(|late| Err(late.into())),
            };
            match result {
                Ok(stream) => return Socket::new(stream),
                Err(error) => {
                    lookup::note_failure(node, address);
                    first_error.get_or_insert(error);
                }
            }
        }
        Err(first_error.expect("a node has an address"))
    }
}

/// Opens a TCP connection. TCP repeats a lost first packet only after a second or more, so further
/// attempts start every `pause`. The first one and some later ones stay open for longer, because the
/// peer may be far away.
async fn connect_repeatedly(
    address: SocketAddr,
    segment_bytes: Option<u32>,
    pause: Duration,
) -> io::Result<Stream> {
    let every = async |pause| {
        tokio::time::sleep(pause).await;
        loop {
            let attempt = runtime::connect(address, segment_bytes);
            if let Ok(result) = tokio::time::timeout(pause, attempt).await {
                return result;
            }
        }
    };
    tokio::select! {
        biased;
        result = runtime::connect(address, segment_bytes) => result,
        result = every(pause) => result,
        result = every(BACKOFF_MAX), if pause < BACKOFF_MAX => result,
    }
}

/// Connects to a peer, and hands the connection over. `pause` is that of [`connect_repeatedly`].
pub(super) async fn attempt(
    peers: &Peers,
    peer: usize,
    route: Route,
    pause: Duration,
) -> Result<(), PeerError> {
    peers.refuse_if_failed()?;
    let config = peers.cx.config();
    let (me, node) = (&config.nodes[peers.cx.me], &config.nodes[peer]);
    let link = &peers.links[peer];
    let opening = deadline(peers, async {
        let socket = peers.connect(node, route, pause).await?;
        // The node may have failed while it waited for the connection.
        peers.refuse_if_failed()?;
        let hello = peers.hello(&me.name, &node.name);
        let answer = peers.greet(&socket, node, hello).await?;
        answer.check(&peers.expected(&node.name, &me.name))?;
        Ok((socket, answer))
    });
    // The time-out doubles each time that it runs out, because the peer may only be busy.
    let late_count = link.late_attempts.take();
    let short = SHORT_TIMEOUT + 2 * HELLO_ROUND_TRIPS * link.round_trip.get();
    let (socket, answer) = tokio::select! {
        biased;
        opened = opening => opened?,
        () = tokio::time::sleep(short.saturating_mul(1 << late_count)), if peers.has_spare_paths(peer) => {
            link.late_attempts.set(late_count + 1);
            return Err(io::Error::from(io::ErrorKind::TimedOut).into());
        }
    };
    if !link.wanted.get() {
        return Ok(());
    }
    peers.hand_over(peer, socket, &answer, Some(route))
}

pub(super) async fn deadline<T>(
    peers: &Peers,
    work: impl Future<Output = Result<T, PeerError>>,
) -> Result<T, PeerError> {
    let timeout = HELLO_TIMEOUT + HELLO_ROUND_TRIPS * peers.cx.config().policy.round_trip_max();
    tokio::time::timeout(timeout, work)
        .await
        .unwrap_or(Err(PeerError::Timeout(timeout)))
}
