//! Faults that begin and end the exemption of the only member (O1 to O3).

use super::targets::*;
use crate::rng::Rng;
use crate::world::{Cluster, NodeEvent};

/// Returns the Primary and the other host, in a run with `continue_alone`.
fn hosts(c: &Cluster) -> Option<(usize, usize)> {
    let primary = c.primary().filter(|_| c.options.continues_alone)?;
    Some((primary, (primary + 1) % c.options.nodes))
}

/// Cuts the witnesses off, and stops the standby cleanly. It returns within a few leases after the
/// support of the voters has ended.
pub(crate) fn leave_primary_alone(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some((_, standby)) = hosts(c).filter(|(_, standby)| c.up(*standby)) else {
        return false;
    };
    for witness in c.options.nodes..c.nodes.len() {
        c.isolate(witness);
    }
    let (id, lease) = (c.shut_down(standby), lease(c));
    c.run_until(lease / 2, |c| c.admin_results.contains_key(&id));
    if c.up(standby) {
        c.crash(standby, rng.chance(50));
        c.run_for(lease);
        if !c.up(standby) {
            restart_later(c, rng, standby, 3 * lease);
        }
    }
    true
}

/// Cuts the Primary off during a membership change, and promotes the other host.
pub(super) fn contest_change(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some((primary, standby)) = hosts(c) else {
        return false;
    };
    if !c.run_until(lease(c) / 2, |c| c.nodes[primary].view.changing) {
        return false;
    }
    c.run_for(rng.below(4 * (c.options.disk_ns + c.options.net_ns)));
    c.heal();
    c.isolate(primary);
    if c.up(standby) {
        let deadline = c.deadline(standby, 3 * lease(c));
        c.admin(standby, replicator::io::AdminCommand::Promote { deadline });
    }
    true
}

pub(super) fn change_setting(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some(node) = running(c, rng).filter(|_| c.options.continues_alone) else {
        return false;
    };
    c.post(node, NodeEvent::ContinueAlone(rng.chance(70)));
    true
}
