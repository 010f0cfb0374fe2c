//! Helpers that choose the targets and the timing of faults.

use crate::rng::Rng;
use crate::world::{Cluster, Event, MS};

/// Chooses the nodes whose durable data may be damaged: a minority of the data nodes.
pub(crate) fn choose_victims(c: &mut Cluster, rng: &mut Rng) {
    let members = c.options.nodes;
    let most = members - (members / 2 + 1);
    let first = rng.index(members);
    c.victims = (0..most).map(|i| (first + i) % members).collect();
}

/// Returns the length of a lease, in nanoseconds.
pub(super) fn lease(c: &Cluster) -> u64 {
    u64::from(c.options.lease_ms) * MS
}

pub(super) fn node(c: &Cluster, rng: &mut Rng) -> usize {
    rng.index(c.nodes.len())
}

/// Chooses a node, and returns it if it is running.
pub(super) fn running(c: &Cluster, rng: &mut Rng) -> Option<usize> {
    let node = node(c, rng);
    c.up(node).then_some(node)
}

/// Chooses two different nodes.
pub(super) fn pair(c: &Cluster, rng: &mut Rng) -> Option<(usize, usize)> {
    let count = c.nodes.len();
    if count < 2 {
        return None;
    }
    let a = rng.index(count);
    Some((a, (a + 1 + rng.index(count - 1)) % count))
}

/// Chooses a node whose durable data may be damaged, and returns it if it is running.
pub(super) fn victim(c: &Cluster, rng: &mut Rng) -> Option<usize> {
    // The cluster has already lost a forced node, and cannot tolerate a further loss.
    if c.victims.is_empty() || c.nodes.iter().any(|n| n.forced) {
        return None;
    }
    let node = rng.pick(&c.victims);
    c.up(node).then_some(node)
}

pub(super) fn restart_later(c: &mut Cluster, rng: &mut Rng, node: usize, within: u64) {
    let boot = c.nodes[node].boot;
    let wait = rng.below(within);
    c.after(wait, Event::Restart { node, boot });
}
