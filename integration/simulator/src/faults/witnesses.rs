//! Faults and commands that decide whether a witness's vote counts (D6, X1 to X3).

use super::operators::force;
use super::targets::*;
use crate::rng::Rng;
use crate::world::Cluster;

fn witness(c: &Cluster, rng: &mut Rng) -> Option<usize> {
    (c.options.witnesses > 0).then(|| c.options.nodes + rng.index(c.options.witnesses))
}

/// Lets one data node reach a second copy of a witness.
pub(super) fn copy_witness(c: &mut Cluster, rng: &mut Rng) -> bool {
    // The run must keep a majority of intact voters.
    let is_intact = c.nodes.iter().all(|n| !n.damage.severe && !n.forced);
    let Some(witness) = witness(c, rng).filter(|_| is_intact) else {
        return false;
    };
    c.copy_witness(witness, rng.index(c.options.nodes));
    true
}

/// Switches the Primary off, forces a promotion within reach of the witnesses, and starts the old
/// Primary again.
pub(super) fn force_survivor(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some(primary) = c.primary().filter(|_| c.options.witnesses > 0) else {
        return false;
    };
    c.crash(primary, true);
    let within = 6 * lease(c);
    restart_later(c, rng, primary, within);
    force(c, rng);
    true
}

pub(super) fn restore_vote(c: &mut Cluster, rng: &mut Rng) -> bool {
    if let Some(witness) = witness(c, rng).filter(|w| c.up(*w)) {
        c.restore_vote(witness);
    }
    false
}

/// Tries to overrule a witness. Unless disks were rolled back, the data nodes have every record
/// that a witness knows of, so the command must lose nothing.
pub(super) fn overrule_witness(c: &mut Cluster, rng: &mut Rng) -> bool {
    let is_intact = c.nodes.iter().all(|n| !n.damage.severe);
    if let Some(node) = running(c, rng).filter(|_| is_intact) {
        c.overrule_witness(node);
    }
    false
}
