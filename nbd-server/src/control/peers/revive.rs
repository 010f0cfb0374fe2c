//! Finds a route for a connection that is stuck: its path has failed, or the network has returned
//! and TCP has not noticed.
//!
//! TCP doubles its pause after each lost retransmission, so an outage of 3 s can silence a
//! connection for 6 s. A connection is replaced only if it is still stuck after the peer has
//! answered on a new one. So a slow link, a busy peer and a frozen process keep their connection.

use std::net::SocketAddr;

use repl_cluster::host::alarms::alarm;
use repl_cluster::host::ticks;
use tokio::time::{sleep, timeout};

use super::pace::URGENT_PAUSE;
use super::path_probes::GRACE;
use super::paths::Route;
use super::*;

/// How often a working connection is examined. The kernel has no event for a retransmission.
const IDLE_TICK: Duration = Duration::from_millis(500);
/// How often a connection with late or lost packets is examined.
const TICK: Duration = Duration::from_millis(100);
/// The longest silence of a working connection on a local network. Peers ping every 500 ms.
const SILENCE_MAX: Duration = Duration::from_millis(750);
/// The kernel measures the silence in steps of at least this length.
const SILENCE_STEP: Duration = Duration::from_millis(1);
/// The range of the pause between two replacements on one path. It doubles while they do not help.
const REST_MIN: Duration = Duration::from_secs(1);
const REST_MAX: Duration = Duration::from_secs(60);
/// A replacement has not helped if the connection is stuck again within this time after the pause.
const RELAPSE: Duration = Duration::from_secs(2);

/// Whether either direction carries no data. One timeout is only a lost packet, and the peer cannot
/// send while this node does not read.
fn is_stuck(info: &TcpInfo) -> bool {
    let is_silent = info.silence > SILENCE_MAX + 2 * info.round_trip;
    info.timeouts > 1 || is_silent && !info.has_unread_data
}

/// Watches the connection to a peer that this node dials.
#[derive(Debug, Default)]
pub(super) struct Reviver {
    /// The end and the length of the pause after the latest replacement on the same path.
    rest: Option<(Instant, Duration)>,
}

impl Reviver {
    /// Waits until the connection is stuck although the peer answers, and returns the route for its
    /// replacement.
    pub(super) async fn next_route(&mut self, peers: &Peers, peer: usize) -> Route {
        let link = &peers.links[peer];
        let info = || link.tcp_info();
        let stuck = || info().filter(is_stuck);
        let until = async |wanted: bool| loop {
            let info = info().unwrap_or_default();
            if is_stuck(&info) == wanted {
                break;
            }
            let is_late = info.timeouts > 0 || info.silence > IDLE_TICK;
            let mut next = ticks::next(if is_late { TICK } else { IDLE_TICK });
            // With a spare path, an early look shortens the pause of the writes.
            if let Some(left) = SILENCE_MAX.checked_sub(info.silence)
                && peers.has_spare_paths(peer)
            {
                next = next.min(Instant::now() + left + 2 * info.round_trip + SILENCE_STEP);
            }
            alarm(next).await;
        };
        loop {
            until(true).await;
            let (now, info) = (Instant::now(), stuck().unwrap_or_default());
            let rest = self.rest.filter(|(until, _)| now < *until + RELAPSE);
            let current = link.route.get().map(|route| route.address);
            // A path that answers probes, but keeps losing the connection's packets, comes last.
            let is_lossy = rest.is_some() && info.timeouts > 0;
            let mut order = link.paths.borrow().order(now);
            order.sort_by_key(|address| (Some(*address) == current) == is_lossy);
            let chosen = tokio::select! {
                () = until(false) => continue,
                chosen = choose(peers, peer, &order) => chosen,
            };
            let Ok(route) = chosen else {
                sleep(URGENT_PAUSE).await;
                continue;
            };
            let left = current.filter(|current| *current != route.address);
            if left.is_none() {
                // The old connection may recover by itself.
                sleep(GRACE + info.round_trip).await;
            }
            if stuck().is_none() {
                continue;
            }
            let (name, now) = (peers.name_at(peer), Instant::now());
            match (left, rest) {
                (Some(left), _) => {
                    tracing::warn!("the path to {name} at {left} is stuck: taking another one");
                    link.paths.borrow_mut().note_left(left, now);
                    self.rest = None;
                }
                (None, Some((until, _))) if now < until => {
                    sleep(IDLE_TICK.min(until - now)).await;
                    continue;
                }
                (None, _) => {
                    tracing::info!(
                        "{name} is reachable, but the connection is stuck: replacing it"
                    );
                    let length = rest.map_or(REST_MIN, |(_, length)| REST_MAX.min(2 * length));
                    self.rest = Some((now + length, length));
                }
            }
            return route;
        }
    }
}

/// Returns the first path of `order` that answers. A path that is known to be bad is taken only if
/// the current one stays silent, so that two lossy paths do not take turns.
async fn choose(peers: &Peers, peer: usize, order: &[SocketAddr]) -> Result<Route, PeerError> {
    let (link, chosen) = (&peers.links[peer], peers.choose(peer, order).await?);
    let is_bad = link.paths.borrow().sign(chosen.address).is_some();
    let left = link.route.get().filter(|r| r.address != chosen.address);
    let Some(current) = left.filter(|_| is_bad) else {
        return Ok(chosen);
    };
    let again = timeout(packets::TIMEOUT, peers.choose(peer, &[current.address])).await;
    Ok(again.ok().and_then(Result::ok).unwrap_or(chosen))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_packet_a_far_peer_and_a_busy_reader_are_not_stuck() {
        let judge = |timeouts, silence_ms, round_trip_ms, has_unread_data| {
            is_stuck(&TcpInfo {
                timeouts,
                silence: Duration::from_millis(silence_ms),
                has_unread_data,
                round_trip: Duration::from_millis(round_trip_ms),
                ..TcpInfo::default()
            })
        };
        assert!(judge(2, 0, 1, false) && !judge(1, 700, 1, false));
        assert!(judge(0, 1200, 1, false));
        assert!(!judge(0, 1200, 300, false) && !judge(0, 1200, 1, true));
    }
}
