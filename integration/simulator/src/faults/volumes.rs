//! Commands that grow, shrink, add and remove volumes.

use replicator::io::AdminCommand;

use super::targets::lease;
use crate::model::disks::STORES;
use crate::rng::Rng;
use crate::world::{Cluster, SECOND, US, node_id};

/// The largest size that a volume grows to, in blocks.
const BLOCKS_MAX: u64 = 2600;

/// Sends a random change of the volumes, usually to the Primary.
pub(super) fn change_volumes(c: &mut Cluster, rng: &mut Rng) -> bool {
    let any_node = rng.index(c.nodes.len());
    let primary = c.primary().filter(|_| rng.chance(95));
    let Some(node) = primary.or(Some(any_node)).filter(|n| c.up(*n)) else {
        return false;
    };
    let time = rng.between(1, 8) * lease(c);
    let volume = rng.index(STORES);
    let now = c.blocks_at(node, volume);
    match (now, rng.below(100)) {
        (0, _) => {
            // Sometimes a different volume takes the free slot.
            let name = if (c.now / US).is_multiple_of(2) {
                "v2"
            } else {
                "other"
            };
            c.add_volume(node, name, rng.between(20, 200), time);
        }
        // The first two volumes always have clients, so they are never removed.
        (_, 0..=39) if volume >= 2 => {
            c.remove_volume(node, volume, time);
        }
        (_, 0..=64) => {
            let more = (now + rng.between(1, 300)).min(BLOCKS_MAX);
            c.resize(node, volume, more, time);
        }
        _ => {
            let least = 40.min(now);
            let less = rng.between(least, now);
            c.resize(node, volume, less, time);
        }
    }
    true
}

/// Shrinks and regrows the first volume while a node is down with data behind the temporary end.
///
/// The node usually returns past the journal, so its resync must zero that data. Otherwise it
/// replays both changes from the journal.
pub(super) fn regrow_during_absence(c: &mut Cluster, rng: &mut Rng) -> bool {
    // The range that is cut off lies behind the blocks that fill the journal.
    const FILLED_BLOCKS: u64 = 256;
    const OLD_BLOCKS: u64 = 30;
    let Some(primary) = c.primary() else {
        return false;
    };
    let count = c.options.nodes;
    let size = c.blocks_at(primary, 0);
    // Filling the journal is expensive, so a run does this at most once.
    if c.volumes_at(primary).shrunk {
        return false;
    }
    if count < 3 || !(0..count).all(|n| c.up(n)) || size < FILLED_BLOCKS + OLD_BLOCKS {
        return false;
    }
    let node = (primary + 1 + rng.index(count - 1)) % count;
    c.write(primary, 0, size - OLD_BLOCKS, OLD_BLOCKS);
    // Clients pause their writes, so that write-back puts the old data into the node's store.
    let is_stored = |c: &Cluster| {
        c.nodes[node].disks.stores[0]
            .block(size - 1)
            .is_some_and(|b| !b.is_zero())
    };
    c.clients.reads_until = c.now + SECOND;
    c.run_until(SECOND, is_stored);
    c.clients.reads_until = c.now;
    c.crash(node, rng.chance(50));

    let time = 3 * lease(c);
    let succeeds = |c: &mut Cluster, id| {
        c.run_until(time, |c| c.admin_results.contains_key(&id));
        c.admin_results.get(&id).is_some_and(Result::is_ok)
    };
    // A change of the volumes waits for all members, so the node is dropped first.
    let (peer, deadline) = (node_id(node), c.deadline(primary, time));
    let id = c.admin(primary, AdminCommand::Drop { peer, deadline });
    let sizes = [rng.between(FILLED_BLOCKS, size - OLD_BLOCKS), size];
    let regrown = succeeds(c, id)
        && sizes.into_iter().all(|blocks| {
            let id = c.resize(primary, 0, blocks, time);
            succeeds(c, id)
        });
    if regrown && rng.chance(90) {
        let writes: Vec<u64> = (0..20)
            .map(|_| c.write(primary, 0, 0, FILLED_BLOCKS))
            .collect();
        c.run_until(2 * SECOND, |c| {
            writes.iter().all(|id| c.clients.outcomes.contains_key(id))
        });
    }
    c.restart(node);
    let deadline = c.deadline(primary, time);
    c.admin(primary, AdminCommand::Return { peer, deadline });
    regrown
}
