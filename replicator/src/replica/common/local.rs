//! Facts that follow from this node's own disks.

use crate::disk::Disk;
use crate::env::Env;
use crate::journal::log::TableAt;
use crate::memory::Memory;
use crate::meta::config::{ConfigAt, Name};
use crate::types::*;
use crate::wire::frame::Report;

/// Whether the node has no config and no record. Frames and the protocol page call this "fresh".
pub(crate) fn is_blank<M: Memory>(disk: &Disk<M>) -> bool {
    disk.log().config().is_none() && disk.log().tail().id == RecordId::NONE
}

/// Whether the log lacks records that this node acknowledged (S3).
pub(crate) fn is_damaged<M: Memory>(disk: &Disk<M>) -> bool {
    disk.superblock().damaged_until != RecordId::NONE
}

/// Whether this node has a fence mark for `node`, and so grants it no epoch (F1).
pub(crate) fn is_fenced<M: Memory>(disk: &Disk<M>, node: NodeId) -> bool {
    disk.fences().of(node).is_fenced()
}

/// The newest record that this node holds durably. For a witness, this is the record of its config.
pub(crate) fn durable_record<M: Memory>(env: &Env<M>, disk: &Disk<M>) -> RecordId {
    if env.is_witness() {
        disk.durable_state()
            .config
            .as_ref()
            .map_or(RecordId::NONE, |c| c.at)
    } else {
        disk.log().durable_id()
    }
}

/// The counterpart of [`durable_record`] for a peer, taken from its report.
pub(crate) fn reported_record<M: Memory>(env: &Env<M>, node: NodeId, report: &Report) -> RecordId {
    if env.config().is_witness(node) {
        report.config.as_ref().map_or(RecordId::NONE, |c| c.at)
    } else {
        report.tail
    }
}

/// The newest config that this node holds durably.
pub(crate) fn durable_config<'a, M: Memory>(
    env: &Env<M>,
    disk: &'a Disk<M>,
) -> Option<&'a ConfigAt> {
    if env.is_witness() {
        disk.durable_state().config.as_ref()
    } else {
        disk.log().config_at(disk.log().durable_id().seq)
    }
}

/// The oldest record that the journal may still have.
pub(crate) fn journal_floor<M: Memory>(disk: &Disk<M>) -> Seq {
    disk.log().floor()
}

/// The volume table that the stores have, with the record that introduced it.
pub(crate) fn applied_table<M: Memory>(disk: &Disk<M>) -> TableAt {
    TableAt {
        at: disk.log().applied_volumes_at(),
        volumes: disk.volumes().clone(),
    }
}

/// The name of a volume, for messages.
pub(crate) fn volume_name<M: Memory>(disk: &Disk<M>, volume: VolumeId) -> Name {
    disk.volumes()
        .get(volume)
        .map(|v| v.name)
        .unwrap_or_default()
}
