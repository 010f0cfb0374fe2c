//! Invalid frames with valid checksums, as a buggy peer might send them. The core must reject them
//! (P9).
//!
//! Plausible lies are not tried, because no node can detect those from a peer that has a valid key.

use std::rc::Rc;

use replicator::journal::batch::{self, Draft, Kind, Place};
use replicator::store::sums::BlockSum;
use replicator::types::*;
use replicator::wire::frame::{CheckAsk, Frame, VerifyFrame};

use super::block::Shared;

/// A way to make a frame invalid.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Forgery {
    /// The batch writes to blocks that no volume has.
    Blocks,
    /// The frame acknowledges records that were never sent.
    Unsent,
    /// The batch has a later epoch than its frame.
    Later,
    /// The frame lists groups that the volume does not have.
    Groups,
    /// The frame requests a page that no volume has.
    Page,
    /// The batch carries an impossible volume table.
    Table,
    /// A resync reply pairs each block with the checksum of another block.
    Others,
    /// A resync reply has an unknown checksum for a block.
    Unknown,
    /// A fence requests an epoch for an incarnation that is not the sender's.
    Stranger,
}

/// Every kind of forgery.
pub(crate) const FORGERIES: &[Forgery] = &[
    Forgery::Blocks,
    Forgery::Unsent,
    Forgery::Later,
    Forgery::Groups,
    Forgery::Page,
    Forgery::Table,
    Forgery::Others,
    Forgery::Unknown,
    Forgery::Stranger,
];

/// Returns a replacement for a batch, with a volume table that has too many slots.
fn invalid_volume_table(batch: &Shared) -> Option<Shared> {
    let from = batch.first * BLOCK_BYTES;
    let header = batch::read_header(&batch.bytes[from..]).ok()?;
    let mut bytes = vec![0; 2 * BLOCK_BYTES];
    bytes[BLOCK_BYTES] = 17;
    let mut draft = Draft::default();
    draft.push(Kind::Volumes, VolumeId(0), 0, 1, &bytes[BLOCK_BYTES..]);
    draft.write_header(&position_of(&header), &mut bytes[..BLOCK_BYTES]);
    Some(Shared {
        bytes: Rc::new(bytes),
        first: 0,
        blocks: 2,
    })
}

/// Returns the position of a batch in the log.
fn position_of(header: &batch::Header) -> Place {
    Place {
        uuid: header.uuid,
        history: header.history,
        epoch: header.epoch,
        prev: header.prev_id(),
        prev_blocks: header.prev_blocks,
        prev_checksum: header.prev_checksum,
        committed: Seq(header.committed.0.min(header.first.0)),
    }
}

impl Forgery {
    /// Returns the forged frame and batch, or `None` if this forgery does not apply to the frame.
    pub(crate) fn apply(
        self,
        frame: &Frame,
        batch: Option<&Shared>,
    ) -> Option<(Frame, Option<Shared>)> {
        let forged = match (self, frame) {
            (Self::Blocks | Self::Later, Frame::Append { .. }) => {
                return Some((frame.clone(), Some(self.rebuild(batch?)?)));
            }
            (Self::Table, Frame::Append { .. }) => {
                return Some((frame.clone(), Some(invalid_volume_table(batch?)?)));
            }
            (Self::Unsent, &Frame::Ack { epoch, seq }) => Frame::Ack {
                epoch,
                seq: Seq(seq.0 + 1_000_000),
            },
            (Self::Groups, Frame::Changed(changed)) => {
                let mut changed = changed.clone();
                while changed.groups.try_push(Seq(1)).is_ok() {}
                Frame::Changed(changed)
            }
            (Self::Stranger, Frame::Fence(fence)) if fence.epoch > Epoch(0) => {
                let mut fence = fence.clone();
                fence.incarnation.0 ^= 1;
                Frame::Fence(fence)
            }
            (Self::Page, Frame::Verify(VerifyFrame::Ask(ask))) => {
                let page = ask.page + 1_000_000;
                Frame::Verify(VerifyFrame::Ask(CheckAsk { page, ..*ask }))
            }
            (Self::Others, Frame::Compared(blocks)) if batch.is_some() => {
                let mut blocks = blocks.clone();
                let given: Vec<usize> = blocks.given.iter().map(|n| n as usize).collect();
                let last = blocks.sums[*given.last()?];
                for n in given.windows(2).rev() {
                    blocks.sums[n[1]] = blocks.sums[n[0]];
                }
                blocks.sums[given[0]] = last;
                if given.iter().all(|&n| blocks.sums[n] == last) {
                    return None; // The frame would be unchanged.
                }
                return Some((Frame::Compared(blocks), batch.cloned()));
            }
            (Self::Unknown, Frame::Compared(blocks)) => {
                let mut blocks = blocks.clone();
                *blocks.sums.first_mut()? = BlockSum::UNKNOWN;
                return Some((Frame::Compared(blocks), batch.cloned()));
            }
            _ => return None,
        };
        Some((forged, None))
    }

    /// Rebuilds a batch with this forgery applied, and with valid checksums.
    fn rebuild(self, batch: &Shared) -> Option<Shared> {
        let from = batch.first * BLOCK_BYTES;
        let mut bytes = batch.bytes[from..from + batch.blocks * BLOCK_BYTES].to_vec();
        let header = batch::read_header(&bytes).ok()?;
        let mut draft = Draft::default();
        let mut moves = matches!(self, Self::Blocks);
        for record in batch::descriptors(&bytes, &header).flatten() {
            let first = record.payload as usize * BLOCK_BYTES;
            let payload = &bytes[first..first + record.payload_blocks() as usize * BLOCK_BYTES];
            let mut block = record.block;
            if record.kind == Kind::Write && std::mem::take(&mut moves) {
                block += 1 << 40;
            }
            draft.push(record.kind, record.volume, block, record.blocks, payload);
        }
        if moves {
            return None; // The batch has no write to move.
        }
        let later = u64::from(matches!(self, Self::Later)) << 40;
        let place = Place {
            uuid: header.uuid,
            history: header.history,
            epoch: Epoch(header.epoch.0 + later),
            prev: header.prev_id(),
            prev_blocks: header.prev_blocks,
            prev_checksum: header.prev_checksum,
            committed: header.committed,
        };
        draft.write_header(&place, &mut bytes[..BLOCK_BYTES]);
        Some(Shared {
            bytes: Rc::new(bytes),
            first: 0,
            blocks: batch.blocks,
        })
    }
}
