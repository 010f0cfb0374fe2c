//! Restarts under a reservation, and the events that a reservation must withstand.

use replicator::io::AdminCommand;

use super::targets::{lease, running};
use crate::rng::Rng;
use crate::world::{Cluster, MS, node_id};

fn duration_ms(c: &Cluster, rng: &mut Rng) -> u32 {
    u32::try_from(rng.between(2, 6) * lease(c) / MS).expect("a few seconds")
}

/// Restarts the Primary under a reservation.
pub(super) fn restart_primary(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some(primary) = c.primary() else {
        return false;
    };
    // An earlier restart was called off.
    if rng.chance(30) && !c.restarts.steps.contains_key(&primary) {
        let id = c.begin_reserve(primary, duration_ms(c, rng));
        c.run_until(lease(c), |c| c.admin_results.contains_key(&id));
        c.release_reservation(primary);
        c.run_for(rng.below(20 * MS));
    }
    if !c.up(primary) || !c.begin_restart(primary, duration_ms(c, rng)) {
        return false;
    }
    for _ in 0..rng.below(4) {
        c.run_for(rng.below(lease(c) / 4));
        contest_restart(c, rng);
    }
    true
}

/// Tries to replace the Primary, or to end its reservation, while it restarts.
pub(super) fn contest_restart(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some(&holder) = c.restarts.steps.keys().next() else {
        return false;
    };
    let Some(node) = running(c, rng).filter(|&n| n != holder) else {
        return false;
    };
    let others: Vec<usize> = (0..c.nodes.len()).filter(|&n| n != holder).collect();
    let (peer, time) = (node_id(holder), 4 * lease(c));
    match rng.below(8) {
        0 | 1 => {
            for voter in others {
                if c.up(voter) && rng.chance(80) {
                    c.crash(voter, rng.chance(50));
                    c.restart(voter);
                }
            }
        }
        2 | 3 => {
            for voter in others {
                c.repeat_release(holder, voter);
            }
        }
        4 => {
            let ended = c.ended_terms.iter().rfind(|(n, _)| *n == holder);
            if let Some(&(_, epoch)) = ended {
                for voter in others {
                    c.admin(voter, AdminCommand::TermEnded { peer, epoch });
                }
            }
        }
        5 => {
            let deadline = c.deadline(node, time);
            c.admin(node, AdminCommand::Fence { peer, deadline });
            return true;
        }
        _ => {}
    }
    let deadline = c.deadline(node, time);
    c.admin(node, AdminCommand::Promote { deadline });
    true
}

/// Takes a reservation that is never released, and asks to drop a voter meanwhile.
pub(super) fn drop_while_reserved(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some((primary, peer)) = c.primary().zip(running(c, rng)).filter(|(p, n)| p != n) else {
        return false;
    };
    let id = c.begin_reserve(primary, duration_ms(c, rng));
    c.run_until(rng.below(lease(c)), |c| c.admin_results.contains_key(&id));
    let (peer, deadline) = (node_id(peer), c.deadline(primary, lease(c)));
    c.admin(primary, AdminCommand::Drop { peer, deadline });
    true
}

/// Delivers the release of one reservation again after the next one is granted. The Primary then
/// steps down, and another node asks for an epoch.
pub(super) fn release_late(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some((primary, next)) = c.primary().zip(running(c, rng)).filter(|(p, n)| p != n) else {
        return false;
    };
    for _ in 0..2 {
        c.release_reservation(primary);
        let id = c.begin_reserve(primary, duration_ms(c, rng));
        c.run_until(lease(c), |c| c.admin_results.contains_key(&id));
        c.run_for(10 * MS);
    }
    for voter in 0..c.nodes.len() {
        c.repeat_release(primary, voter);
    }
    c.admin(primary, AdminCommand::Demote);
    let deadline = c.deadline(next, 2 * lease(c));
    c.admin(next, AdminCommand::Promote { deadline });
    true
}
