//! Dials the peers whose connections this node has to open. Only this node chooses the path of such
//! a connection, so two nodes never replace each other's choice.

use super::connect::attempt;
use super::pace::{Pace, URGENT_PAUSE};
use super::paths::{Doubt, Route};
use super::revive::Reviver;
use super::*;

/// Dials a peer, and redials whenever the connection ends.
pub(super) async fn dial(peers: Rc<Peers>, peer: usize) {
    let link = &peers.links[peer];
    let mut pace = Pace::new();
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
        let result = async { attempt(&peers, peer, peers.find_route(peer).await?, pause).await };
        let result = result.await;
        let is_absent = result.as_ref().is_err_and(PeerError::is_absence);
        match result {
            Ok(()) => {
                let began = Instant::now();
                maintain(&peers, peer).await;
                pace.on_lost(Instant::now(), began.elapsed());
            }
            Err(error) => {
                // A path that damages each handshake still answers probes.
                if !is_absent && peers.has_spare_paths(peer) {
                    link.paths.borrow_mut().doubt(Doubt::Weak);
                }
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

/// Replaces the connection whenever it is stuck or has a better route. Returns when it has ended.
async fn maintain(peers: &Peers, peer: usize) {
    let (link, name) = (&peers.links[peer], peers.name_at(peer));
    let mut reviver = Reviver::default();
    loop {
        // The attempt is outside the race: the peer ends the old connection when it takes the new one.
        let route = tokio::select! {
            biased;
            () = link.ended() => return,
            route = reviver.next_route(peers, peer) => route,
            route = better_route(peers, peer) => route,
        };
        if let Err(error) = attempt(peers, peer, route, URGENT_PAUSE).await {
            tracing::info!("cannot replace the connection to {name}: {error}");
        }
    }
}

/// Waits until a test has found a better route than that of the connection.
async fn better_route(peers: &Peers, peer: usize) -> Route {
    let link = &peers.links[peer];
    loop {
        link.tested.notified().await;
        let better = |current| link.paths.borrow().better_than(current, Instant::now());
        if let Some(route) = link.route.get().and_then(better) {
            return route;
        }
    }
}
