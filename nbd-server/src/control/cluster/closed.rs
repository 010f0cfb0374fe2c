//! Tells a spare address at which the peer does not listen from one that the network has lost.
//!
//! The hosts change their configs one after the other, as in `protect` and its revert. A probe cannot
//! tell the closed port from a firewall's refusal, so the peer's own report decides.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use repl_cluster::admin::Status;
use repl_cluster::admin::paths::PathState;
use repl_cluster::config::Node;

/// The time in which a path is tested again.
const RETEST: Duration = Duration::from_secs(10);

/// The addresses that their nodes' configs lack, or lacked until the given time.
#[derive(Debug, Default)]
pub(super) struct Closed(BTreeMap<SocketAddr, Option<Instant>>);

impl Closed {
    /// Notes the latest evidence, and returns whether it explains a failed test of the address.
    pub(super) fn explains(&mut self, address: SocketAddr, is_lacking: bool, now: Instant) -> bool {
        if is_lacking {
            self.0.insert(address, None);
        } else if let Some(opened) = self.0.get_mut(&address)
            && now >= *opened.get_or_insert(now) + RETEST
        {
            self.0.remove(&address);
        }
        self.0.contains_key(&address)
    }
}

/// Whether a node reports its addresses, and this is none of them.
pub(super) fn lacks(peer: &Status, address: SocketAddr) -> bool {
    let own = peer
        .diagnosis
        .as_ref()
        .map(|diagnosis| &diagnosis.addresses);
    own.is_some_and(|own| !own.is_empty() && !own.contains(&address))
}

/// Returns the spare addresses of `peer` at which the reporting node misses an answer.
pub(super) fn silent(own: &Status, peer: &Node) -> impl Iterator<Item = SocketAddr> {
    let paths = own
        .paths
        .iter()
        .filter(|path| path.state == PathState::NoAnswer && !path.is_needless(own.role));
    let addresses = paths.filter_map(|path| path.address.parse().ok());
    addresses.filter(|address| peer.spare_addresses().contains(address))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_address_is_excused_until_it_has_been_tested_again() {
        let (mut closed, start) = (Closed::default(), Instant::now());
        for (seconds, is_lacking, expected) in [
            (0, false, false),
            (1, true, true),
            (100, false, true),
            (109, false, true),
            (110, false, false),
            (111, false, false),
        ] {
            let now = start + Duration::from_secs(seconds);
            let is_excused = closed.explains(([192, 0, 2, 1], 1).into(), is_lacking, now);
            assert_eq!(is_excused, expected, "after {seconds} s");
        }
    }
}
