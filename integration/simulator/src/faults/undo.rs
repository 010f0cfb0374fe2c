//! Faults of the undo file and the time of day, and the users of points. They do nothing in runs
//! without undo.

use replicator::io::{AdminCommand, DiskError};
use replicator::types::BLOCK_BYTES;
use replicator::undo::driver::UndoView;
use replicator::undo::geometry::RingId;
use replicator::wire::hello::FEATURE_LEVEL;

use super::targets::*;
use crate::model::disk::{EIO, ENOSPC, Fate};
use crate::model::disk_queue::{META, STORE, SUMS, UNDO};
use crate::model::undo::{HEADER_BLOCKS, UndoCall, UndoConfig};
use crate::rng::Rng;
use crate::world::{Cluster, MS, NodeEvent};

const DAY_MS: i64 = 86_400_000;

/// Chooses a data node, and returns it if it is running and has undo in its config.
fn target(c: &Cluster, rng: &mut Rng) -> Option<(usize, UndoConfig)> {
    let node = rng.index(c.options.nodes);
    Some((node, c.nodes[node].undo.filter(|_| c.up(node))?))
}

/// Sets a bookmark, usually on the Primary. That also starts a write-back on every node.
pub(super) fn set_bookmark(c: &mut Cluster, rng: &mut Rng) -> bool {
    let primary = c.primary().filter(|_| rng.chance(90));
    let node = primary
        .or_else(|| running(c, rng))
        .filter(|_| c.options.has_undo());
    node.map(|node| c.begin_bookmark(node)).is_some()
}

/// Installs this version over an older one. Later, raises the level by a command or by a restart of
/// the Primary (M9).
pub(super) fn upgrade(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some(primary) = c
        .primary()
        .filter(|p| c.nodes[*p].view.level < FEATURE_LEVEL)
    else {
        return false;
    };
    if c.nodes[primary].level < FEATURE_LEVEL {
        c.install_this_version();
        return false;
    }
    let restarts = rng.chance(60);
    if restarts {
        c.crash(primary, false);
        c.restart(primary);
    }
    let deadline = c.deadline(primary, 2000 * MS);
    let command = if restarts {
        AdminCommand::Promote { deadline }
    } else {
        AdminCommand::RaiseLevel { deadline }
    };
    c.admin(primary, command);
    true
}

pub(super) fn read_points(c: &mut Cluster, rng: &mut Rng) -> bool {
    c.sample_points(rng.index(c.options.nodes));
    false
}

/// Reads a point slowly, so that write-backs run between the reads from the node's files.
pub(super) fn race_reader(c: &mut Cluster, rng: &mut Rng) -> bool {
    let node = rng.index(c.options.nodes);
    let points = c.points(node);
    let Some(&newest) = points.last() else {
        return false;
    };
    let point = if rng.chance(70) {
        newest
    } else {
        rng.pick(&points)
    };
    let limit = c.now + 200 * MS;
    c.race_point(node, point, |c, _| {
        if c.now < limit && rng.chance(15) {
            set_bookmark(c, rng);
            c.run_for(rng.below(60 * c.options.disk_ns));
        }
    });
    true
}

/// Crashes a node while a write-back has operations in flight on a random one of its files.
pub(super) fn crash_in_write_back(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some((node, _)) = target(c, rng) else {
        return false;
    };
    set_bookmark(c, rng);
    let writes = |c: &Cluster, kind| c.nodes[node].io.flights.values().any(|f| f.writes_to(kind));
    for kind in [UNDO, rng.pick(&[UNDO, UNDO, STORE, SUMS])] {
        if !c.run_until(100 * MS, |c| writes(c, kind)) {
            return false;
        }
    }
    c.run_for(rng.below(4 * c.options.disk_ns));
    if !c.up(node) {
        return false;
    }
    c.crash(node, rng.chance(70));
    c.nodes[node].starts_without_undo = rng.chance(10);
    let within = lease(c);
    restart_later(c, rng, node, within);
    true
}

/// Steps a node's time of day: by an ordinary correction, or by days.
pub(super) fn step_clock(c: &mut Cluster, rng: &mut Rng) -> bool {
    let node = rng.index(c.options.nodes);
    let Some(config) = c.nodes[node].undo else {
        return false;
    };
    let small = rng.below(config.times.hour_ms / 13).cast_signed();
    c.step_clock(node, rng.pick(&[small, -small, 30 * DAY_MS, -30 * DAY_MS]));
    true
}

pub(super) fn damage_undo(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some((node, config)) = target(c, rng) else {
        return false;
    };
    let n = &mut c.nodes[node];
    let (file, ring) = (&mut n.disks.undo, rng.pick(&RingId::ALL));
    let area = match rng.below(8) {
        0 | 1 => {
            let stray = Fate::Stray(rng.between(1, 40));
            n.io.next_fate[UNDO] = Some(rng.pick(&[Fate::Lost, stray]));
            return true;
        }
        2 => 0..HEADER_BLOCKS,
        3 => config.table(ring),
        _ => config.ring(ring),
    };
    let used: Vec<u64> = area.filter(|b| file.disk.block(*b).is_some()).collect();
    if used.is_empty() {
        return false;
    }
    file.is_damaged = true;
    for _ in 0..rng.between(1, 6) {
        let block = rng.pick(&used);
        match rng.below(6) {
            0 | 1 => file.disk.flip_bit(block, rng.index(BLOCK_BYTES * 8)),
            2 | 3 => file.disk.revert(block),
            4 => file.disk.misdirect(rng.pick(&used), block),
            _ => file.disk.make_unreadable(block),
        }
    }
    c.sample_points(node);
    true
}

/// Copies a node's undo file. The next injection on that node restores the copy during a stop.
pub(super) fn restore_old_undo(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some((node, _)) = target(c, rng) else {
        return false;
    };
    let n = &mut c.nodes[node];
    let Some(mut old) = n.old_undo.take() else {
        n.old_undo = Some(n.disks.undo.copy());
        return false;
    };
    c.crash(node, rng.chance(50));
    old.is_damaged = true;
    c.nodes[node].disks.undo = old;
    c.sample_points(node);
    c.restart(node);
    true
}

pub(super) fn fail_undo(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some((node, _)) = target(c, rng) else {
        return false;
    };
    let (io, error) = (
        &mut c.nodes[node].io,
        DiskError::Os(rng.pick(&[EIO, ENOSPC])),
    );
    if rng.chance(50) {
        io.next_fate[UNDO] = Some(Fate::Fails(error));
    } else {
        io.next_flush[UNDO] = Some(error);
    }
    // A slow superblock prolongs the withdrawal.
    io.slow[META] = rng.pick(&[1, 40]);
    true
}

pub(super) fn delay_undo(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some((node, config)) = target(c, rng) else {
        return false;
    };
    let io = &mut c.nodes[node].io;
    if rng.chance(50) {
        io.slow[UNDO] = rng.between(2, 60);
    } else {
        io.hung_until[UNDO] = c.now + rng.below(4 * config.times.hang_ms * MS);
    }
    true
}

pub(super) fn start_without_undo(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some((node, _)) = target(c, rng) else {
        return false;
    };
    c.crash(node, rng.chance(50));
    c.nodes[node].starts_without_undo = true;
    c.restart(node);
    true
}

pub(super) fn change_undo(c: &mut Cluster, rng: &mut Rng) -> bool {
    let Some((node, _)) = target(c, rng) else {
        return false;
    };
    let call = rng.pick(&[UndoCall::Close, UndoCall::Reopen, UndoCall::Replace]);
    c.post(node, NodeEvent::Undo(call));
    true
}

/// Opens a file that is closed or has failed, as `replctl adjust` does.
pub(super) fn resume_undo(c: &mut Cluster, rng: &mut Rng) -> bool {
    if let Some((node, _)) = target(c, rng)
        && matches!(
            c.nodes[node].undo_view(),
            UndoView::Off | UndoView::Failed(_)
        )
    {
        c.post(
            node,
            NodeEvent::Undo(rng.pick(&[UndoCall::Reopen, UndoCall::Replace])),
        );
    }
    false
}
