//! Commands that operators and cluster managers send, often at the wrong moment.

use replicator::io::AdminCommand;

use super::targets::*;
use crate::model::disk::Fate;
use crate::rng::Rng;
use crate::world::{Cluster, MS, node_id};

pub(super) fn command(c: &mut Cluster, rng: &mut Rng, command: AdminCommand) -> bool {
    let Some(node) = running(c, rng) else {
        return false;
    };
    c.nodes[node].drained |= command == AdminCommand::Drain;
    c.admin(node, command);
    true
}

pub(super) fn suspend(c: &mut Cluster, rng: &mut Rng) -> bool {
    let time = rng.between(1, 20) * lease(c) / 10;
    let any_node = running(c, rng);
    let Some(node) = c.primary().filter(|_| rng.chance(90)).or(any_node) else {
        return false;
    };
    let deadline = c.deadline(node, time);
    c.admin(node, AdminCommand::SuspendIo { deadline });
    true
}

pub(super) fn resume(c: &mut Cluster, _rng: &mut Rng) -> bool {
    if let Some(node) = c.primary() {
        c.admin(node, AdminCommand::ResumeIo);
    }
    false
}

pub(super) fn promote(c: &mut Cluster, rng: &mut Rng) -> bool {
    // Most operators promote only when there is no Primary.
    if c.primary().is_some() && rng.chance(75) {
        return false;
    }
    let time = rng.between(1, 6) * lease(c);
    let Some(node) = running(c, rng) else {
        return false;
    };
    let deadline = c.deadline(node, time);
    c.admin(node, AdminCommand::Promote { deadline });
    true
}

pub(super) fn promote_everywhere(c: &mut Cluster, rng: &mut Rng) -> bool {
    for node in 0..c.nodes.len() {
        if c.up(node) && rng.chance(80) {
            let time = rng.between(1, 6) * lease(c);
            let deadline = c.deadline(node, time);
            c.admin(node, AdminCommand::Promote { deadline });
        }
    }
    true
}

/// Crashes or isolates the Primary, and usually promotes another node. That node may lack the
/// Primary's last records.
pub(super) fn lose_primary(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some(primary) = c.primary().filter(|_| c.options.loses_primary) else {
        return false;
    };
    let count = c.options.nodes;
    let next = (primary + 1 + rng.index(count.max(2) - 1)) % count;
    if rng.chance(60) {
        c.cut(primary, next);
        let time = rng.below(lease(c) / 8);
        c.run_for(time);
    }
    if !c.up(primary) || next == primary {
        return true;
    }
    if rng.chance(60) {
        let power = rng.chance(50);
        c.crash(primary, power);
        let within = 4 * lease(c);
        restart_later(c, rng, primary, within);
    } else {
        c.isolate(primary);
    }
    let time = rng.between(3, 12) * lease(c) / 10;
    c.run_for(time);
    if c.up(next) && rng.chance(80) {
        let deadline = c.deadline(next, 2 * lease(c));
        c.admin(next, AdminCommand::Promote { deadline });
    }
    true
}

/// Forces a promotion, usually although the other nodes are still running.
pub(super) fn force(c: &mut Cluster, rng: &mut Rng) -> bool {
    let members = c.options.nodes;
    let node = rng.index(members);
    // A planned loss of a write counts as damage.
    let will_lose_write = |n: usize| {
        c.nodes[n]
            .io
            .next_fate
            .iter()
            .flatten()
            .any(Fate::is_silent_loss)
    };
    let lost = |n: &usize| {
        *n == node || c.nodes[*n].damage.severe || c.nodes[*n].forced || will_lose_write(*n)
    };
    let tolerable = (members - 1) / 2;
    // One lost node is always allowed, even if that leaves a small cluster without a majority.
    let too_many = (0..members).filter(lost).count() > tolerable.max(1);
    if !c.up(node) || c.nodes[node].damage.severe || will_lose_write(node) || too_many {
        return false;
    }
    let time = rng.between(1, 6) * lease(c);
    c.force(node, time);
    true
}

pub(super) fn disconnect(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some((node, peer)) = pair(c, rng).filter(|(n, _)| c.up(*n)) else {
        return false;
    };
    let peer = node_id(peer);
    c.admin(node, AdminCommand::Disconnect { peer });
    true
}

pub(super) fn connect(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some((node, peer)) = pair(c, rng).filter(|(n, _)| c.up(*n)) else {
        return false;
    };
    let peer = node_id(peer);
    c.admin(node, AdminCommand::Connect { peer });
    false
}

/// Chooses a node for a membership command, usually the Primary, and one of its peers.
fn membership_pair(c: &Cluster, rng: &mut Rng) -> Option<(usize, usize)> {
    let primary = c.primary().filter(|_| rng.chance(90));
    let node = primary.or_else(|| running(c, rng))?;
    let count = c.nodes.len();
    (count > 1).then(|| (node, (node + 1 + rng.index(count - 1)) % count))
}

pub(super) fn drop_node(c: &mut Cluster, rng: &mut Rng) -> bool {
    let time = rng.between(1, 6) * lease(c);
    let Some((node, peer)) = membership_pair(c, rng) else {
        return false;
    };
    let (deadline, peer) = (c.deadline(node, time), node_id(peer));
    c.admin(node, AdminCommand::Drop { peer, deadline });
    true
}

pub(super) fn return_node(c: &mut Cluster, rng: &mut Rng) -> bool {
    let time = rng.between(1, 6) * lease(c);
    let Some((node, peer)) = membership_pair(c, rng) else {
        return false;
    };
    let (deadline, peer) = (c.deadline(node, time), node_id(peer));
    c.admin(node, AdminCommand::Return { peer, deadline });
    false
}

/// Admits a wiped node, or sometimes a node that does not need it.
pub(super) fn replace_node(c: &mut Cluster, rng: &mut Rng) -> bool {
    let time = rng.between(1, 6) * lease(c);
    let Some((node, peer)) = membership_pair(c, rng) else {
        return false;
    };
    let wiped = (0..c.nodes.len()).find(|&n| c.nodes[n].damage.wiped && n != node);
    let peer = node_id(wiped.filter(|_| rng.chance(80)).unwrap_or(peer));
    // The checkers of a forked history support only one node.
    if c.is_forked(node) {
        return false;
    }
    let deadline = c.deadline(node, time);
    c.admin(node, AdminCommand::Replace { peer, deadline });
    true
}

/// Invalidates a node's data.
pub(super) fn invalidate(c: &mut Cluster, rng: &mut Rng) -> bool {
    let node = rng.index(c.options.nodes);
    let n = &c.nodes[node];
    if !c.up(node) || n.damage.severe || n.forced || c.is_forked(node) {
        return false;
    }
    let deadline = c.deadline(node, rng.between(1, 6) * lease(c));
    let insists = false;
    c.admin(node, AdminCommand::Invalidate { deadline, insists });
    true
}

/// Stops a node and confirms that to another node, which may then be promoted.
pub(super) fn confirm_stopped(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some((node, peer)) = pair(c, rng).filter(|(n, _)| c.up(*n)) else {
        return false;
    };
    if c.up(peer) {
        c.crash(peer, false);
        let within = 8 * lease(c);
        restart_later(c, rng, peer, within);
        c.run_for(5 * MS);
    }
    if !c.up(node) || c.up(peer) {
        return true;
    }
    let peer = node_id(peer);
    c.admin(node, AdminCommand::ConfirmStopped { peer });
    if rng.chance(50) {
        let deadline = c.deadline(node, 3 * lease(c));
        c.admin(node, AdminCommand::Promote { deadline });
    }
    true
}

/// Reports to the other nodes that the process of a former Primary has ended.
///
/// The report may be stale. If the former Primary leads again and is isolated, a node that receives
/// the old report must still wait for the new lease.
pub(super) fn report_ended_term(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some(last) = c.ended_terms.len().checked_sub(1) else {
        return false;
    };
    let which = if rng.chance(70) {
        last
    } else {
        rng.index(last + 1)
    };
    let again = c.primary().filter(|_| rng.chance(50));
    let again = again.and_then(|p| c.ended_terms.iter().position(|(n, _)| *n == p));
    let (ended, epoch) = c.ended_terms[again.unwrap_or(which)];
    let peer = node_id(ended);
    if again.is_some() {
        c.isolate(ended);
    }
    for node in (0..c.nodes.len()).filter(|&n| n != ended) {
        if c.up(node) && rng.chance(80) {
            c.admin(node, AdminCommand::TermEnded { peer, epoch });
            if again.is_some() {
                let deadline = c.deadline(node, 2 * lease(c));
                c.admin(node, AdminCommand::Promote { deadline });
            }
        }
    }
    true
}

/// Fences a node, usually the Primary, and often disturbs that node first.
pub(super) fn fence(c: &mut Cluster, rng: &mut Rng) -> bool {
    let time = rng.between(1, 6) * lease(c);
    let Some((node, peer)) = pair(c, rng).filter(|(n, _)| c.up(*n)) else {
        return false;
    };
    let primary = c.primary().filter(|&p| p != node && rng.chance(70));
    let peer = primary.unwrap_or(peer);
    match rng.below(6) {
        0 => c.isolate(peer),
        1 => c.cut_both(node, peer),
        2 => c.freeze(peer, time / 2),
        3 if c.up(peer) => {
            c.crash(peer, false);
            restart_later(c, rng, peer, time);
        }
        _ => {}
    }
    let (deadline, peer) = (c.deadline(node, time), node_id(peer));
    c.admin(node, AdminCommand::Fence { peer, deadline });
    true
}

/// Unfences a fenced node, or sometimes a random one.
pub(super) fn unfence(c: &mut Cluster, rng: &mut Rng) -> bool {
    let time = rng.between(1, 6) * lease(c);
    let Some(node) = running(c, rng) else {
        return false;
    };
    let view = &c.nodes[node].view;
    let known = view.peers.iter().find(|p| p.fenced).map(|p| p.node);
    let known = known.or_else(|| view.fenced.then(|| node_id(node)));
    let random = rng.chance(10).then(|| node_id(rng.index(c.nodes.len())));
    let Some(peer) = known.or(random) else {
        return false;
    };
    let deadline = c.deadline(node, time);
    c.admin(node, AdminCommand::Unfence { peer, deadline });
    false
}

pub(super) fn failover(c: &mut Cluster, rng: &mut Rng) -> bool {
    let time = rng.between(1, 6) * lease(c);
    let Some(node) = running(c, rng) else {
        return false;
    };
    let deadline = c.deadline(node, time);
    c.admin(node, AdminCommand::Failover { deadline });
    true
}

/// Starts or stops a verification.
pub(super) fn verify(c: &mut Cluster, rng: &mut Rng) -> bool {
    let node = rng.index(c.options.nodes);
    let (repair, stop) = (rng.chance(70), rng.chance(10));
    let bytes_per_second = rng.pick(&[0, 0, 20 << 20]);
    if !c.up(node) {
        return false;
    }
    let command = if stop {
        AdminCommand::StopVerify
    } else {
        AdminCommand::Verify {
            repair,
            bytes_per_second,
        }
    };
    c.admin(node, command);
    true
}
