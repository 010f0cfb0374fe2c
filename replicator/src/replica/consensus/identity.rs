//! Which resource and history this node belongs to, and whether it still has everything that it
//! acknowledged (S3, D2 to D4).

use super::primary_tracker::PrimaryTracker;
use crate::disk::{Disk, Version};
use crate::env::Env;
use crate::journal::log::last_common;
use crate::memory::Memory;
use crate::meta::config::{ConfigAt, Standing};
use crate::replica::common::fault::Fault;
use crate::replica::common::local::{durable_record, is_blank, is_damaged};
use crate::replica::common::peer::Exclusion;
use crate::types::*;
use crate::wire::frame::{Report, Told};

/// Returns the reason why the reporting peer's log and this node's cannot be joined, if there is
/// one.
pub(crate) fn divergence<M: Memory>(disk: &Disk<M>, report: &Report) -> Option<Exclusion> {
    let superblock = disk.superblock();
    if report.uuid != superblock.uuid {
        let both_have_data = !is_blank(disk) && !report.fresh;
        return both_have_data.then_some(Exclusion::Resource);
    }
    // A blank node has a history too, once it has been invited.
    let differs = report.history != superblock.history && superblock.uuid != ResourceUuid(0);
    differs.then_some(Exclusion::History)
}

/// Whether this node has joined the reporting peer's resource. The uuid of a blank node proves
/// nothing by itself: it may be left from a failed first promotion.
pub(crate) fn has_joined<M: Memory>(disk: &Disk<M>, report: Option<&Report>) -> bool {
    let own = (disk.superblock().uuid, disk.superblock().history);
    !is_blank(disk) || report.is_some_and(|r| !r.fresh && (r.uuid, r.history) == own)
}

/// Whether this node and the reporting peer have committed different records with one number (C1).
/// A report of any age proves that, because no node ever takes a committed record back.
pub(crate) fn has_conflict<M: Memory>(disk: &Disk<M>, report: &Report) -> bool {
    let log = disk.log();
    let common = last_common(log.epochs(), log.tail().id, &report.epochs, report.tail);
    let committed = disk.committed().min(report.committed).min(report.tail.seq);
    divergence(disk, report).is_none() && common.is_some_and(|id| id.seq < committed)
}

/// Gives a blank node a resource and history. Returns the superblock version to wait for, or `None`
/// if the node has them already.
pub(crate) fn adopt<M: Memory>(
    disk: &mut Disk<M>,
    uuid: ResourceUuid,
    history: HistoryId,
) -> Option<Version> {
    let is_new = (disk.superblock().uuid, disk.superblock().history) != (uuid, history);
    is_new.then(|| disk.update_superblock(|sb| (sb.uuid, sb.history) = (uuid, history)))
}

/// Adopts a config without its record, together with its resource and history.
pub(crate) fn adopt_config<M: Memory>(
    disk: &mut Disk<M>,
    tracker: &mut PrimaryTracker,
    told: Told,
) -> Version {
    let epoch = told.config.at.epoch;
    tracker.on_epoch(epoch);
    disk.adopt_config(told.config);
    disk.update_superblock(|sb| {
        (sb.uuid, sb.history) = (told.uuid, told.history);
        sb.promised = sb.promised.max(epoch);
    })
}

/// Returns the config in `report` if a blank node may adopt it (D3).
///
/// The config must list this incarnation, and must be safe from being lost. A voter that holds a
/// lost config would block every promotion (M4). The first config of a resource is safe, because
/// there is no resource without it.
pub(crate) fn first_config<M: Memory>(disk: &Disk<M>, report: &Report) -> Option<Told> {
    let is_safe = |c: &&ConfigAt| c.at.seq == Seq(1) || c.at.seq <= report.committed;
    let config = report.config.as_ref().filter(is_safe)?;
    config
        .config
        .is_voter(disk.superblock().incarnation)
        .then(|| Told {
            uuid: report.uuid,
            history: report.history,
            config: config.clone(),
        })
}

/// Checks that an invitation is addressed to this incarnation (D4).
pub(crate) fn check_invitation<M: Memory>(
    env: &Env<M>,
    disk: &Disk<M>,
    conn: ConnId,
    told: &Told,
) -> Result<(), Fault> {
    let superblock = disk.superblock();
    let is_invited = |s: &Standing| s.joining && s.name == superblock.node;
    let standing = told.config.config.standing(superblock.incarnation);
    if env.is_witness() || !standing.is_some_and(is_invited) {
        return Err(Fault::protocol(
            conn,
            "it sent an invitation for another node",
        ));
    }
    Ok(())
}

/// Whether the peer remembers an acknowledgement of a record that this node no longer has. A record
/// that a newer Primary may have truncated does not count.
pub(crate) fn shows_rollback<M: Memory>(env: &Env<M>, disk: &Disk<M>, report: &Report) -> bool {
    let superblock = disk.superblock();
    !is_blank(disk)
        && report.you_acked > durable_record(env, disk)
        && report.you_acked.epoch >= superblock.uncut_since
}

/// Records the rollback that a report shows. A witness's report alone is unconfirmed, because
/// copies of the data nodes may have used that witness (X3).
pub(crate) fn on_rollback_shown<M: Memory>(
    env: &mut Env<M>,
    disk: &mut Disk<M>,
    from: NodeId,
    acked: RecordId,
) {
    let was_unconfirmed = disk.superblock().cautions.is_rollback_unconfirmed;
    let is_unconfirmed = env.config().is_witness(from) && (was_unconfirmed || !is_damaged(disk));
    if acked > disk.superblock().damaged_until {
        record_rollback(env, disk, acked);
        if is_unconfirmed {
            env.error(message!(
                [Explain("witness-ahead")],
                "only the witness {} reports this rollback: copies of the hosts, as in a test \
                 restore, may have used it",
                env.name(from)
            ));
        }
    }
    if is_unconfirmed != was_unconfirmed {
        disk.update_superblock(|sb| sb.cautions.is_rollback_unconfirmed = is_unconfirmed);
    }
}

/// Marks the log as damaged until it reaches `acked` again.
pub(crate) fn record_rollback<M: Memory>(env: &mut Env<M>, disk: &mut Disk<M>, acked: RecordId) {
    let kept = durable_record(env, disk);
    env.error(format!(
        "this node was rolled back: it has no records after {kept}, but acknowledged more; it \
         does not count until it has caught up to {acked}"
    ));
    // The lost records may have reached the stores.
    disk.set_maybe_applied_until(disk.maybe_applied_until().max(acked.seq));
    disk.update_superblock(|sb| sb.damaged_until = acked);
}

/// For a node that lost its whole log, extends the damage to a peer's newest record. No node may be
/// left that remembers this node's last acknowledgement, but it cannot exceed the longest log.
pub(crate) fn bound_total_loss<M: Memory>(env: &Env<M>, disk: &mut Disk<M>, peer_record: RecordId) {
    let lost_all =
        !env.is_witness() && is_damaged(disk) && disk.log().durable_id() == RecordId::NONE;
    if lost_all && peer_record > disk.superblock().damaged_until {
        disk.update_superblock(|sb| sb.damaged_until = peer_record);
    }
}

/// Clears the damage once the log has caught up.
pub(crate) fn clear_repaired_damage<M: Memory>(env: &mut Env<M>, disk: &mut Disk<M>) {
    if is_damaged(disk) && durable_record(env, disk) >= disk.superblock().damaged_until {
        env.info("this node's journal has caught up and is no longer damaged");
        // The log has every committed record again, and only committed records were ever applied.
        disk.set_maybe_applied_until(disk.maybe_applied_until().min(disk.log().tail().id.seq));
        disk.update_superblock(|sb| {
            sb.damaged_until = RecordId::NONE;
            sb.cautions.is_rollback_unconfirmed = false;
        });
    }
}
