//! Replaces a connection that stays stuck after the network has returned.
//!
//! TCP doubles its pause after each lost retransmission, so an outage of 3 s can silence a
//! connection for 6 s. A connection is replaced only if it is still stuck after the peer has
//! answered on a new one. So a slow link, a busy peer and a frozen process keep their connection.

use tokio::time::{sleep, timeout};

use super::connect::attempt;
use super::pace::URGENT_PAUSE;
use super::queries::probe_on;
use super::*;
use crate::host::ticks::tick;
use crate::reactor::tcp_info::TcpInfo;

/// How often a working connection is examined. The kernel has no event for a retransmission.
const IDLE_TICK: Duration = Duration::from_millis(500);
/// How often a connection with late or lost packets is examined.
const TICK: Duration = Duration::from_millis(200);
/// The longest silence of a working connection on a local network. Peers ping every 500 ms.
const SILENCE_MAX: Duration = Duration::from_millis(750);
/// The time that the old connection gets after the peer's answer, apart from a round trip.
const GRACE: Duration = Duration::from_millis(100);
/// The time for the peer's answer, apart from the round trips.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// The range of the pause after a replacement. It doubles while replacements do not help.
const REST_MIN: Duration = Duration::from_secs(1);
const REST_MAX: Duration = Duration::from_secs(60);

/// Whether either direction carries no data. One timeout is only a lost packet, and the peer cannot
/// send while this node does not read.
fn is_stuck(info: &TcpInfo) -> bool {
    let is_silent = info.silence > SILENCE_MAX + 2 * info.round_trip;
    info.timeouts > 1 || is_silent && !info.has_unread_data
}

/// Watches the connection to a peer that this node dials. Never returns.
pub(super) async fn revive(peers: &Peers, peer: usize) {
    let info = || TcpInfo::of(peers.links[peer].dialled.borrow().as_ref()?).ok();
    let stuck = || info().filter(is_stuck);
    let until = async |is_stuck: bool| {
        while stuck().is_some() != is_stuck {
            let is_late = info().is_some_and(|info| info.timeouts > 0 || info.silence > IDLE_TICK);
            tick(if is_late { TICK } else { IDLE_TICK }).await;
        }
    };
    let mut rest = REST_MIN;
    loop {
        until(true).await;
        let round_trip = stuck().unwrap_or_default().round_trip;
        tokio::select! {
            () = until(false) => continue,
            () = await_answer(peers, peer, round_trip) => {}
        }
        sleep(GRACE + round_trip).await;
        if stuck().is_none() {
            continue;
        }
        let name = peers.name_at(peer);
        tracing::info!("{name} is reachable, but the connection is stuck: replacing it");
        if let Err(error) = attempt(peers, peer, URGENT_PAUSE).await {
            tracing::info!("cannot replace the connection to {name}: {error}");
        }
        sleep(rest).await;
        rest = stuck().map_or(REST_MIN, |_| REST_MAX.min(2 * rest));
    }
}

/// Waits until the peer answers a query on a new connection.
async fn await_answer(peers: &Peers, peer: usize, round_trip: Duration) {
    let limit = ANSWER_TIMEOUT + 2 * round_trip;
    loop {
        let config = peers.cx.config();
        if let Ok(socket) = peers.connect(&config.nodes[peer], None, URGENT_PAUSE).await
            && let Ok(Ok(())) = timeout(limit, probe_on(peers, peer, &socket, HELLO_BYTES)).await
        {
            return;
        }
        sleep(URGENT_PAUSE).await;
    }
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
            })
        };
        assert!(judge(2, 0, 1, false) && !judge(1, 700, 1, false));
        assert!(judge(0, 1200, 1, false));
        assert!(!judge(0, 1200, 300, false) && !judge(0, 1200, 1, true));
    }
}
