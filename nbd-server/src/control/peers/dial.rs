//! Dials the peers whose connections this node has to open.

use super::connect::attempt;
use super::pace::{Pace, URGENT_PAUSE};
use super::queries::probe_mtu;
use super::revive::revive;
use super::*;

/// How often to probe whether large packets arrive again.
const PACKETS_PAUSE: Duration = Duration::from_secs(10);

/// Dials a peer, and redials whenever the connection ends.
pub(super) async fn dial(peers: Rc<Peers>, peer: usize) {
    let link = &peers.links[peer];
    let mut pace = Pace::new(peer);
    let lease = || Duration::from_millis(peers.cx.config().policy.lease_ms.into());
    // Without a majority or a Primary, the service may be waiting for this connection.
    let hasten = |pause: Duration| {
        let view = peers.cx.snapshot().view;
        if view.quorum && view.primary.is_some() {
            pause
        } else {
            pause.min(URGENT_PAUSE)
        }
    };
    loop {
        while link.up.get() || !link.wanted.get() || peers.cx.is_stopping() {
            link.changed.notified().await;
        }
        let pause = hasten(pace.longest_pause(Instant::now(), lease()));
        let result = attempt(&peers, peer, pause).await;
        let is_absent = result.as_ref().is_err_and(PeerError::is_absence);
        match result {
            Ok(()) => {
                let began = Instant::now();
                // A probe must not delay the next attempt.
                tokio::select! {
                    () = link.ended() => {}
                    () = watch_mtu(&peers, peer) => {}
                    () = revive(&peers, peer) => {}
                }
                pace.on_lost(Instant::now(), began.elapsed());
            }
            Err(error) => {
                let incoming_error = link.incoming_error.borrow().clone();
                let incoming_error = incoming_error.map_or_else(String::new, |incoming_error| {
                    format!("; its incoming connection failed: {incoming_error}")
                });
                peers.set_failure(peer, &error, &incoming_error);
            }
        }
        // Clients wait for a Primary that restarts, and it cannot dial this node.
        if peers.cx.snapshot().reservation_of(peer).is_some() {
            pace.reset();
        }
        let pause = pace.next_pause(Instant::now(), lease());
        tokio::time::sleep(if is_absent { hasten(pause) } else { pause }).await;
    }
}

/// Probes the MTU of a new connection, and again while large packets are lost. Never returns.
async fn watch_mtu(peers: &Peers, peer: usize) {
    probe_mtu(peers, peer).await;
    loop {
        tokio::time::sleep(PACKETS_PAUSE).await;
        if peers.links[peer].lost_packets.get().is_some() {
            probe_mtu(peers, peer).await;
        }
    }
}
