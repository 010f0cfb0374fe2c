//! Commands that grow, shrink, add and remove volumes.

use super::targets::lease;
use crate::model::disks::STORES;
use crate::rng::Rng;
use crate::world::{Cluster, US};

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
