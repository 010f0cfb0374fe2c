//! Crashes, freezes, restarts and config changes.

use replicator::{AckPolicy, OnNoQuorum, ReplicaConfig};

use super::targets::*;
use crate::rng::Rng;
use crate::world::{Cluster, Event, MS, NodeEvent};

pub(super) fn crash(c: &mut Cluster, rng: &mut Rng, power: bool) -> bool {
    // The Primary more often than its share.
    let primary = c.primary().filter(|_| rng.chance(30));
    let Some(node) = primary.or_else(|| running(c, rng)) else {
        return false;
    };
    c.crash(node, power);
    let within = 4 * lease(c);
    restart_later(c, rng, node, within);
    true
}

/// A node is away for long, so that the others' journals go on without it.
pub(super) fn stay_away(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some(node) = running(c, rng) else {
        return false;
    };
    let power = rng.chance(50);
    c.crash(node, power);
    let time = rng.between(3, 30) * lease(c) / 4;
    c.nodes[node].away_until = c.now + time;
    let boot = c.nodes[node].boot;
    c.after(time, Event::Restart { node, boot });
    true
}

/// A node is away while somebody writes more than a journal holds, at once.
pub(super) fn away_for_a_backup(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some(primary) = c.primary() else {
        return false;
    };
    let up = (0..c.options.nodes).filter(|&n| c.up(n)).count();
    let node = rng.index(c.options.nodes);
    if node == primary || !c.up(node) || up <= c.options.nodes.div_ceil(2) {
        return false;
    }
    let power = rng.chance(50);
    c.crash(node, power);
    let time = rng.between(2, 12) * lease(c) / 4;
    c.nodes[node].away_until = c.now + time;
    c.nodes[node].io.stage_full = rng.chance(40);
    let boot = c.nodes[node].boot;
    c.after(time, Event::Restart { node, boot });
    // More than the ring, in pieces that one batch holds; mostly over and over the same.
    let near = rng.chance(50);
    for _ in 0..rng.between(19, 24) {
        let blocks = rng.between(200, 256);
        let first = if near { 40 } else { rng.below(240) };
        c.write(primary, 0, first, blocks);
    }
    true
}

/// For a while clients only read, from end to end, as for a backup. What was written comes to the stores meanwhile, which is late while
/// more is written; so what is bad there is read, and not covered by the log.
pub(super) fn read_all(c: &mut Cluster, rng: &mut Rng) -> bool {
    c.clients.reads_until = c.now + rng.between(300, 800) * MS;
    false
}

pub(super) fn blackout(c: &mut Cluster, rng: &mut Rng) -> bool {
    for node in 0..c.nodes.len() {
        if c.up(node) {
            c.crash(node, true);
            let within = 2 * lease(c);
            restart_later(c, rng, node, within);
        }
    }
    true
}

pub(super) fn freeze(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some(node) = running(c, rng) else {
        return false;
    };
    let time = rng.below(3 * lease(c));
    c.freeze(node, time);
    true
}

pub(super) fn reconfigure(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some(node) = running(c, rng) else {
        return false;
    };
    let power = rng.chance(50);
    c.crash(node, power);
    match rng.below(4) {
        which @ 0..=2 => change_policy(&mut c.nodes[node].config, rng, which),
        _ => {
            let max = u32::try_from(rng.between(4, 48)).expect("small");
            c.nodes[node].config.requests_max = max;
        }
    }
    let within = lease(c);
    restart_later(c, rng, node, within);
    true
}

fn change_policy(config: &mut ReplicaConfig, rng: &mut Rng, which: u64) {
    match which {
        0 => config.lease_ms = u32::try_from(rng.between(200, 1000)).expect("small"),
        1 => config.ack = rng.pick(&[AckPolicy::Majority, AckPolicy::All]),
        _ => config.on_no_quorum = rng.pick(&[OnNoQuorum::SuspendIo, OnNoQuorum::IoError]),
    }
}

/// An operator changes the config of a node that runs, most often the Primary's lease.
pub(super) fn adjust(c: &mut Cluster, rng: &mut Rng) -> bool {
    let primary = c.primary().filter(|_| rng.chance(60));
    let Some(node) = primary.or_else(|| running(c, rng)) else {
        return false;
    };
    let which = rng.below(6) % 3;
    change_policy(&mut c.nodes[node].config, rng, which);
    c.post(node, NodeEvent::Config);
    true
}

/// Somebody looks after the nodes: what has failed or was stopped is started again.
pub(super) fn revive(c: &mut Cluster, rng: &mut Rng) -> bool {
    let node = node(c, rng);
    if c.up(node) {
        let failed = c.nodes[node].view.failed;
        if failed || c.nodes[node].drained {
            c.crash(node, false);
        }
    }
    let n = &c.nodes[node];
    if !c.up(node) && !n.damage.fatal && n.away_until <= c.now {
        c.restart(node);
    }
    false
}
