//! Changes the end of the log: appends the Primary's own batches, and truncates uncommitted ones.

use super::fault::Fault;
use crate::disk::{Disk, Version};
use crate::env::Env;
use crate::journal::batch::{self, Draft, Header, Kind, Place};
use crate::layout::Field as _;
use crate::memory::{Buffer, Memory, Purpose};
use crate::meta::bookmark::Bookmark;
use crate::meta::config::ClusterConfig;
use crate::meta::volumes::Volumes;
use crate::meta::write_leases::WriteLeases;
use crate::types::*;

/// A record that is not about blocks.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Control<'a> {
    Epoch(&'a ClusterConfig),
    Membership(&'a ClusterConfig),
    Volumes(&'a Volumes),
    WriteLeases(&'a WriteLeases),
    Bookmark(&'a Bookmark),
    Demote,
}

/// Appends a batch of the Primary of `epoch`. `buffer` has a free header block, followed by the
/// payload of `draft`.
pub(crate) fn append_draft<M: Memory>(
    disk: &mut Disk<M>,
    epoch: Epoch,
    draft: &Draft,
    mut buffer: M::Buffer,
) {
    let (tail, superblock) = (disk.log().tail(), disk.superblock());
    let place = Place {
        uuid: superblock.uuid,
        history: superblock.history,
        epoch,
        prev: tail.id,
        prev_blocks: tail.blocks,
        prev_checksum: tail.checksum,
        committed: disk.committed(),
    };
    let block = &mut buffer.bytes_mut()[..BLOCK_BYTES];
    let header = draft.write_header_at(&place, disk.time_of_day(), block);
    disk.append(&header, buffer);
}

/// Appends a control record of the Primary of `epoch`, and returns its id. Returns `None` if memory
/// or journal space is short at the moment.
pub(crate) fn append_control<M: Memory>(
    env: &mut Env<M>,
    disk: &mut Disk<M>,
    epoch: Epoch,
    record: Control<'_>,
) -> Option<RecordId> {
    let (kind, blocks) = match record {
        Control::Epoch(_) => (Kind::Epoch, 1),
        Control::Membership(_) => (Kind::Membership, 1),
        Control::Volumes(_) | Control::WriteLeases(_) | Control::Bookmark(_) => (Kind::Volumes, 1),
        Control::Demote => (Kind::Demote, 0),
    };
    if !disk.log().has_room(1 + blocks, 1, 0) {
        return None;
    }
    let mut buffer = env.alloc(Purpose::Core, 1 + blocks)?;
    let payload = &mut buffer.bytes_mut()[BLOCK_BYTES..];
    let mut block = 0;
    match record {
        Control::Epoch(config) | Control::Membership(config) => {
            batch::write_config(config, payload)
        }
        Control::Volumes(volumes) => batch::write_volumes(volumes, payload),
        Control::WriteLeases(leases) => {
            block = batch::WRITE_LEASES_BLOCK;
            batch::write_write_leases(leases, payload);
        }
        Control::Bookmark(name) => {
            block = batch::BOOKMARK_BLOCK;
            payload.fill(0);
            Some(*name).write(payload);
        }
        Control::Demote => {}
    }
    let mut draft = Draft::default();
    draft.push(kind, VolumeId(0), block, blocks, payload);
    append_draft(disk, epoch, &draft, buffer);
    Some(disk.log().tail().id)
}

/// Whether every record of a peer's batch lies inside `volumes` and has a readable payload.
pub(crate) fn records_are_valid(header: &Header, bytes: &[u8], volumes: &Volumes) -> bool {
    if planted!(RecordsUnchecked) {
        return true;
    }
    let mut records = batch::descriptors(bytes, header).flatten();
    records.all(|record| match record.kind {
        Kind::Write | Kind::Zero { .. } => {
            record.block + u64::from(record.blocks) <= volumes.blocks(record.volume)
        }
        Kind::Epoch | Kind::Membership => batch::config_of(bytes, header).is_some(),
        Kind::Volumes if record.is_write_leases() => {
            batch::write_leases_of(bytes, header).is_some()
        }
        Kind::Volumes if record.is_bookmark() => batch::labels::bookmark_of(bytes).is_some(),
        Kind::Volumes => batch::volumes_of(bytes, header).is_some(),
        Kind::Demote => true,
    })
}

/// Keeps peers' batches out of the log until a truncation or a new identity is durable. Otherwise a
/// restart would read the new batches against the old superblock.
#[derive(Debug, Default)]
pub(crate) struct AppendGate {
    opens_at: Version,
}

impl AppendGate {
    pub(crate) fn is_open<M: Memory>(&self, disk: &Disk<M>) -> bool {
        disk.is_version_durable(self.opens_at)
    }

    pub(crate) fn close_until(&mut self, version: Version) {
        self.opens_at = version;
    }

    /// Discards the records after `seq`, and closes the gate until that is durable. Does nothing
    /// while journal writes are in flight, so the caller must check again later.
    pub(crate) fn truncate<M: Memory>(
        &mut self,
        env: &mut Env<M>,
        disk: &mut Disk<M>,
        seq: Seq,
    ) -> Result<(), Fault> {
        if seq < disk.committed() {
            return Err(Fault::Conflict(
                "the Primary asked to discard committed records",
            ));
        }
        if disk.is_journal_idle() {
            let before = disk.log().tail().id;
            self.opens_at = disk.cut_after(seq);
            env.info(format!(
                "discarding uncommitted records after {}, through {before}",
                disk.log().tail().id
            ));
        }
        Ok(())
    }
}
