//! Witnesses: voters without data. A witness keeps an empty log, and receives each config from the
//! Primary without its record (S1, N2). In all other ways it is an ordinary voter.

use super::identity;
use super::primary_tracker::PrimaryTracker;
use crate::disk::{Disk, Version};
use crate::env::Env;
use crate::io::DropReason;
use crate::memory::Memory;
use crate::replica::common::fault::Fault;
use crate::replica::common::local::{durable_record, is_blank};
use crate::types::*;
use crate::wire::frame::{Frame, ReservationStep, Told, VerifyFrame};

/// Whether a witness may send this frame. A witness votes, fences and gives empty answers. It gets
/// no data and no checksums, and it cannot change a data node's blocks by acting as Primary.
pub(crate) fn may_send(frame: &Frame) -> bool {
    match frame {
        Frame::Report(_)
        | Frame::Ask { .. }
        | Frame::Ack { .. }
        | Frame::HeartbeatAck { .. }
        | Frame::Refused { .. }
        | Frame::Ping
        | Frame::Lead { .. }
        | Frame::Fetched { .. }
        | Frame::Renewed { .. }
        | Frame::Prepared { .. } => true,
        Frame::Fence(fence) => fence
            .reservation
            .is_none_or(|note| note.step == ReservationStep::Stored),
        Frame::Blocks(blocks) => blocks.sums.is_empty(),
        Frame::Changed(changed) => changed.groups.is_empty(),
        Frame::Verify(VerifyFrame::Checked(checked)) => checked.blocks == 0,
        // Requests for data or checksums, and the steps of a resync.
        Frame::Fetch { .. }
        | Frame::BlocksAsk { .. }
        | Frame::ChangedAsk { .. }
        | Frame::Compare(_)
        | Frame::Compared(_)
        | Frame::ResyncAsk { .. }
        | Frame::Staged { .. }
        | Frame::Renew { .. }
        | Frame::Verify(VerifyFrame::Ask(_) | VerifyFrame::Mend(_) | VerifyFrame::Verified(_))
        // Frames of a candidate or a Primary.
        | Frame::Promise { .. }
        | Frame::Append { .. }
        | Frame::Heartbeat { .. }
        | Frame::Demoted { .. }
        | Frame::TooFarBehind { .. }
        | Frame::Config(_)
        | Frame::Invite(_)
        | Frame::ResyncFrom(_)
        | Frame::Prepare { .. } => false,
    }
}

/// Checks that a config from a Primary is addressed to this witness.
pub(crate) fn check_config<M: Memory>(
    env: &Env<M>,
    disk: &Disk<M>,
    conn: ConnId,
    told: &Told,
) -> Result<(), Fault> {
    let superblock = disk.superblock();
    if (told.uuid, told.history) != (superblock.uuid, superblock.history) && !is_blank(disk) {
        let reason = DropReason::Unrelated("its config belongs to another resource");
        return Err(Fault::Disconnect(conn, reason));
    }
    if !env.is_witness()
        || told
            .config
            .config
            .standing(superblock.incarnation)
            .is_none()
    {
        return Err(Fault::protocol(conn, "it sent a config for another node"));
    }
    Ok(())
}

/// Stores a config unless this witness has a newer one. Returns the superblock version that the
/// acknowledgement must wait for.
pub(crate) fn store_config<M: Memory>(
    env: &Env<M>,
    disk: &mut Disk<M>,
    tracker: &mut PrimaryTracker,
    told: Told,
) -> Result<Version, Fault> {
    let (at, own) = (told.config.at, disk.log().config());
    if own.is_some_and(|own| own.at == at && own.config != told.config.config) {
        return Err(Fault::Conflict(
            "two configs have the same id but different contents",
        ));
    }
    if own.is_none_or(|own| own.at < at) {
        identity::adopt_config(disk, tracker, told);
    }
    let is_durable = durable_record(env, disk) >= at && disk.durable_state().promised >= at.epoch;
    if is_durable || planted!(ConfigAckOnReceipt) {
        Ok(Version::default())
    } else {
        Ok(disk.schedule_superblock_write())
    }
}
