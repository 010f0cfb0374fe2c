//! Follows this node's reservation for `replctl restart`.
//!
//! While a reservation holds, no other node can be promoted. It therefore replaces the lease while
//! `repld` is down or not Primary yet. A fence overrides it, and a `repld` that is down cannot
//! report a fence, so the peers are asked too.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use nbd_server::admin::Status;
use nbd_server::admin::client::Client;
use nbd_server::config::{Config, Node};
use nbd_server::internal::admin::{Request, Response};
use nbd_server::restart;

use super::{Moment, say};

/// The pause between two status requests to a peer.
const PEER_PERIOD: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct Reservation {
    /// Until this time no other node can be promoted.
    until: Option<Moment>,
    /// The restart in progress.
    current: Option<Current>,
}

struct Current {
    /// The epoch before the restart.
    epoch: u64,
    /// Set once this node is known to be fenced or replaced. The threads that ask the peers end
    /// when it is dropped.
    overridden: Arc<AtomicBool>,
}

impl Reservation {
    /// Reads the reservation. `status` must have been received before this call, so that a status
    /// from during the restart is never combined with a reading from before it.
    pub(super) fn read(&mut self, config: &Config, node: &Node, status: Option<&Status>) {
        let read_at = Moment::now();
        match restart::current(&node.run_dir).filter(|restart| restart.reserved) {
            Some(restart) => {
                self.current.take_if(|known| known.epoch != restart.epoch);
                self.current
                    .get_or_insert_with(|| Current::begin(config, node, restart.epoch));
                // The voters wait one more lease after a release.
                let read_at_ms = u64::try_from(read_at.0.as_millis()).unwrap_or(0);
                let until_ms = restart.reliable_until_ms(read_at_ms);
                self.until = Some(Moment(Duration::from_millis(until_ms)));
            }
            None if self.until.is_none_or(|until| read_at >= until) => *self = Self::default(),
            None => {}
        }
        if let Some(current) = &self.current
            && (current.overridden.load(Ordering::Relaxed)
                || status.is_some_and(|status| overrides(status, &node.name, current.epoch)))
        {
            current.overridden.store(true, Ordering::Relaxed);
            self.until = None;
        }
    }

    /// Whether a restart is in progress or has just ended, even if its reservation is overridden.
    pub(super) fn is_known(&self) -> bool {
        self.current.is_some()
    }

    /// The time until which no other node can be promoted, as far as a reservation ensures that.
    pub(super) fn until(&self) -> Option<Moment> {
        self.until
    }
}

impl Current {
    fn begin(config: &Config, node: &Node, epoch: u64) -> Self {
        say("repld restarts under a reservation: the service keeps running");
        let overridden = Arc::default();
        for peer in config.nodes.iter().filter(|peer| peer.name != node.name) {
            let (config, node, peer) = (config.clone(), node.clone(), peer.clone());
            let flag = Arc::downgrade(&overridden);
            let ask = move || ask_peer(&config, &node, &peer, epoch, &flag);
            // Without the thread, the service still stops before the reservation ends.
            let _ = std::thread::Builder::new().name("fence".into()).spawn(ask);
        }
        Self { epoch, overridden }
    }
}

/// Polls `peer` until it reports that the reservation is overridden, or the restart has ended.
fn ask_peer(config: &Config, node: &Node, peer: &Node, epoch: u64, flag: &Weak<AtomicBool>) {
    let mut client = None;
    while let Some(flag) = flag.upgrade() {
        client = client.or_else(|| Client::connect_remote(config, node, peer).ok());
        match client
            .as_mut()
            .map(|client| client.request(&Request::Status))
        {
            Some(Ok(Response::Status(status))) if overrides(&status, &node.name, epoch) => {
                return flag.store(true, Ordering::Relaxed);
            }
            Some(Ok(Response::Status(_))) => {}
            _ => client = None,
        }
        drop(flag);
        std::thread::sleep(PEER_PERIOD);
    }
}

/// Whether any node's `status` shows that node `me`, which was Primary in `epoch`, is fenced or has
/// been replaced. A node in an older epoch may report a fence that was lifted since.
fn overrides(status: &Status, me: &str, epoch: u64) -> bool {
    let fenced = match status.peers.iter().find(|peer| peer.name == me) {
        Some(peer) => peer.fenced,
        None => status.fenced.filter(|_| status.node == me),
    };
    let replaced = status.epoch > epoch && status.primary.as_ref().is_some_and(|name| name != me);
    replaced || (fenced == Some(true) && status.epoch >= epoch)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_current_fence_or_a_later_primary_overrides_a_reservation() {
        // The status of pbx-a, which is Primary in epoch 3.
        let mut status = crate::status::example();
        assert!(overrides(&status, "pbx-b", 2));
        assert!(!overrides(&status, "pbx-b", 3));
        assert!(!overrides(&status, "pbx-a", 2), "it has promoted itself");
        status.peers[0].fenced = Some(true);
        assert!(overrides(&status, "pbx-b", 3));
        assert!(!overrides(&status, "pbx-b", 4));
        assert!(!overrides(&status, "pbx-a", 3));
        status.fenced = Some(true);
        assert!(overrides(&status, "pbx-a", 3));
    }
}
