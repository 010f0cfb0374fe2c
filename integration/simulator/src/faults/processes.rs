//! Crashes, freezes, restarts and config changes.

use replicator::{AckPolicy, OnNoQuorum, ReplicaConfig};

use super::targets::*;
use crate::rng::Rng;
use crate::world::{Cluster, Event, MS, NodeEvent};

pub(super) fn crash(c: &mut Cluster, rng: &mut Rng, power: bool) -> bool {
    // The Primary is preferred.
    let primary = c.primary().filter(|_| rng.chance(30));
    let Some(node) = primary.or_else(|| running(c, rng)) else {
        return false;
    };
    c.crash(node, power);
    let within = 4 * lease(c);
    restart_later(c, rng, node, within);
    true
}

/// Stops a node cleanly. It usually exits once it has drained its journal, and starts again later.
pub(super) fn shut_down(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some(node) = running(c, rng) else {
        return false;
    };
    let id = c.shut_down(node);
    let time = rng.below(lease(c) / 2);
    if c.run_until(time, |c| c.admin_results.contains_key(&id)) && c.up(node) {
        c.crash(node, false);
        let within = 2 * lease(c);
        restart_later(c, rng, node, within);
    }
    true
}

/// Keeps a node down long enough for the other journals to advance without it.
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

/// Keeps a node down during a burst of writes that is larger than a journal.
pub(super) fn stay_away_during_restore(c: &mut Cluster, rng: &mut Rng) -> bool {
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
    // Each write fits into one batch. In half of the cases all writes go to the same blocks.
    let near = rng.chance(50);
    for _ in 0..rng.between(19, 24) {
        let blocks = rng.between(200, 256);
        let first = if near { 40 } else { rng.below(240) };
        c.write(primary, 0, first, blocks);
    }
    true
}

/// Makes clients only scan their volumes for a while, as a backup does.
///
/// Write-back catches up in that time, so reads reach the stores and their bad blocks instead of
/// being served from the log.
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

/// Changes a policy of a running node, usually of the Primary.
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

/// Restarts a node that has failed, drained or crashed, as a supervisor would.
pub(super) fn restart_stopped(c: &mut Cluster, rng: &mut Rng) -> bool {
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
