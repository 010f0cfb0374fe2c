//! Events that concern the owners of write leases. They do nothing in runs without owners.

use replicator::io::AdminCommand;

use super::targets::{lease, running};
use crate::rng::Rng;
use crate::world::{Cluster, MS, node_id};

/// Lets the plain clients write for a moment, as a restore from a backup does.
pub(super) fn write_without_claim(c: &mut Cluster, rng: &mut Rng) -> bool {
    let until = c.now + rng.between(5, 200) * MS;
    c.clients.plain_writes_until = c.clients.plain_writes_until.max(until);
    c.options.owners
}

/// Moves the Primary to another node, whose clients then meet the leases of the former Primary. At
/// times the former Primary is fenced too, before or after the promotion.
pub(super) fn move_primary(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some(primary) = c.primary().filter(|_| c.options.owners) else {
        return false;
    };
    let Some(next) = running(c, rng).filter(|&n| n != primary && n < c.options.nodes) else {
        return false;
    };
    let (peer, deadline) = (node_id(primary), c.deadline(next, 3 * lease(c)));
    let fence = AdminCommand::Fence { peer, deadline };
    let promote = AdminCommand::Promote { deadline };
    let commands = match rng.below(4) {
        0 => vec![(next, fence), (next, promote)],
        1 => vec![
            (primary, AdminCommand::Demote),
            (next, promote),
            (next, fence),
        ],
        _ => vec![(primary, AdminCommand::Demote), (next, promote)],
    };
    for (node, command) in commands {
        let id = c.admin(node, command);
        c.run_until(2 * lease(c), |c| c.admin_results.contains_key(&id));
    }
    true
}
