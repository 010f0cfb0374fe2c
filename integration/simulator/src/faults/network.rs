//! Partitions, resets, slow links, and corrupted or forged frames.

use replicator::io::AdminCommand;

use super::targets::*;
use crate::model::forgery::FORGERIES;
use crate::model::net::BitFlip;
use crate::rng::Rng;
use crate::world::{Cluster, MS, SECOND};

pub(super) fn isolate(c: &mut Cluster, rng: &mut Rng) -> bool {
    let primary = c.primary().filter(|_| rng.chance(30));
    let node = primary.unwrap_or_else(|| node(c, rng));
    c.isolate(node);
    true
}

pub(super) fn cut(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some((a, b)) = pair(c, rng) else {
        return false;
    };
    c.cut(a, b);
    if rng.chance(40) {
        c.cut(b, a);
    }
    true
}

pub(super) fn split(c: &mut Cluster, rng: &mut Rng) -> bool {
    let sides = rng.next();
    for a in 0..c.nodes.len() {
        for b in 0..c.nodes.len() {
            if sides >> a & 1 != sides >> b & 1 {
                c.cut(a, b);
            }
        }
    }
    true
}

pub(super) fn heal(c: &mut Cluster, rng: &mut Rng) -> bool {
    if rng.chance(70) {
        c.heal();
    } else if let Some((a, b)) = pair(c, rng) {
        c.heal_link(a, b);
    }
    false
}

pub(super) fn reset(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some((a, b)) = pair(c, rng) else {
        return false;
    };
    c.reset(a, b);
    true
}

/// Resets all connections of the Primary at once, as a firewall does when it reloads its rules. At
/// times the Primary stays cut off, and a voter restarts and is promoted while the lease still runs.
pub(super) fn reset_all(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some(primary) = c.primary() else {
        return false;
    };
    let count = c.nodes.len();
    for peer in (0..count).filter(|&peer| peer != primary) {
        c.reset(primary, peer);
    }
    if rng.chance(60) {
        return true;
    }
    c.run_for(6 * MS);
    c.isolate(primary);
    for peer in (0..count).filter(|&peer| peer != primary) {
        if c.up(peer) && rng.chance(70) {
            c.crash(peer, false);
            let within = lease(c) / 8;
            restart_later(c, rng, peer, within);
        }
    }
    c.run_for(lease(c) / 8);
    if let Some(next) = running(c, rng) {
        let deadline = c.deadline(next, 3 * lease(c));
        c.admin(next, AdminCommand::Promote { deadline });
    }
    true
}

pub(super) fn slow_link(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some((a, b)) = pair(c, rng) else {
        return false;
    };
    let factor = rng.between(2, 200);
    c.net.slow.insert((a, b), factor);
    true
}

pub(super) fn damage_frame(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some((a, b)) = pair(c, rng) else {
        return false;
    };
    let flip = BitFlip {
        batch: rng.chance(70),
        bit: rng.next(),
    };
    c.net.flips.insert((a, b), flip);
    true
}

/// Forges the next suitable frame on every link. All links are used, because most kinds of frames
/// travel only to or from the Primary.
pub(super) fn forge_frame(c: &mut Cluster, rng: &mut Rng) -> bool {
    let count = c.nodes.len();
    for a in 0..count {
        for b in (0..count).filter(|&b| b != a) {
            c.net.forge.insert((a, b), rng.pick(FORGERIES));
        }
    }
    count > 1
}

/// Ends a run with a phase in which frames arrive with valid checksums and random contents (P9).
///
/// Such a peer can break any promise of replication, so only a panic counts as a failure.
pub(crate) fn garble_frames(c: &mut Cluster, rng: &mut Rng) {
    c.stop_checking();
    c.trace(|| "-- from here on frames are garbled".into());
    for _ in 0..rng.between(3, 10) {
        c.net.garble_permille = rng.between(1, 300);
        for node in 0..c.nodes.len() {
            let stopped = c.nodes[node].drained || c.nodes[node].view.failed;
            if c.up(node) && stopped {
                c.crash(node, false);
            }
            if !c.up(node) && !c.nodes[node].damage.fatal {
                c.restart(node);
            }
        }
        let node = rng.index(c.nodes.len());
        if c.up(node) {
            let deadline = c.deadline(node, 2 * SECOND);
            c.admin(node, AdminCommand::Promote { deadline });
        }
        let time = rng.between(50, 800) * MS;
        c.run_for(time);
    }
}
