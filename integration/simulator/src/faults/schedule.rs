//! Decides when each fault of a run is injected.

use std::collections::BTreeMap;

use super::table::FAULTS;
use crate::rng::Rng;
use crate::world::Cluster;

/// Runs the cluster until time `end` and injects faults. Returns the count of each kind.
///
/// `interval` scales the mean time between faults. Faults of a later variation than `variations`
/// are left out.
pub(crate) fn inject(
    c: &mut Cluster,
    seed: u64,
    variations: usize,
    interval: u64,
    end: u64,
) -> BTreeMap<&'static str, u64> {
    let mut plan = Vec::new();
    for fault in FAULTS.iter().filter(|f| f.variation <= variations) {
        let mut rng = Rng::stream(seed, fault.name);
        if rng.chance(fault.percent) {
            plan.push((c.now + rng.below(2 * fault.mean * interval), fault, rng));
        }
    }
    let mut counts = BTreeMap::new();
    while let Some((at, fault, rng)) = plan.iter_mut().min_by_key(|(at, ..)| *at)
        && *at < end
        && !c.is_unrecoverable()
    {
        c.run_for(at.saturating_sub(c.now));
        if (fault.act)(c, rng) {
            *counts.entry(fault.name).or_default() += 1;
            c.trace(|| format!("-- {}", fault.name));
        }
        *at += 1 + rng.below(2 * fault.mean * interval);
    }
    counts
}
