//! The frames that nodes exchange.
//!
//! A frame has a [`FrameHeader`] of 32 bytes and a body of at most [`BODY_BYTES_MAX`] bytes. Some
//! kinds are followed by a journal batch of `batch_blocks` blocks, byte for byte as in the journal.
//! The header and the body have a checksum each, and the batch carries its own. All integers are
//! little-endian.
//!
//! A valid checksum does not make a frame trustworthy: the core also validates the contents.

use arrayvec::ArrayVec;

use crate::io::disk::DiskError;
use crate::layout::{Flag, Flagged, Last, List};
use crate::memory::ALLOC_BLOCKS_MAX;
use crate::meta::config::{ConfigAt, ConfigParts};
use crate::meta::fences::FenceMarks;
use crate::meta::volumes::Volumes;
use crate::types::*;
use crate::wire::numbers::Numbers;

pub use codec::{FrameHeader, encode};
pub use compare::{Compare, Compared};
pub use reservation::{ReservationNote, ReservationStep};
pub use resync::{ASKED_BLOCKS_MAX, ASKED_GROUPS_MAX, Blocks, Changed, ResyncFrom};
pub use verify::{
    BAD_NAMED_MAX, CHECKED_BLOCKS_MAX, CheckAsk, Checked, Mend, Verified, VerifyFrame,
};
pub(crate) use vote::{Presence, Session, Stance, VoteNote};

/// The size of a frame's header in bytes.
pub const FRAME_HEADER_BYTES: usize = 32;

/// The most bytes of a body.
pub const BODY_BYTES_MAX: usize = 4096;

/// The most bytes of a frame without its batch.
pub const FRAME_BYTES_MAX: usize = FRAME_HEADER_BYTES + BODY_BYTES_MAX;

/// The most entries in an epoch history. Older epochs are far below the committed floor.
pub const EPOCH_HISTORY_MAX: usize = 64;

/// The first record of each epoch in a log, oldest first.
pub type EpochHistory = ArrayVec<RecordId, EPOCH_HISTORY_MAX>;

/// A node's report of its own state. It is the first frame on a connection, and the reply to
/// [`Frame::Ask`] and [`Frame::Promise`]. Everything that it asserts is durable.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Report {
    /// The token of the request that this report answers, or 0 if it is unsolicited.
    pub token: u64,
    /// The epoch that this report grants to the requester, or `Epoch(0)` if none.
    pub granted: Epoch,
    /// The resource, 0 while fresh.
    pub uuid: ResourceUuid,
    /// The history, 0 while fresh.
    pub history: HistoryId,
    /// The sender's incarnation.
    pub incarnation: Incarnation,
    /// The highest promised epoch.
    pub promised: Epoch,
    /// The node that the epoch was promised to, or `None` if there is none.
    pub promised_to: Option<NodeId>,
    /// The last durable record.
    pub tail: RecordId,
    /// The committed floor.
    pub committed: Seq,
    /// The oldest record in the journal.
    pub journal_floor: Seq,
    /// The last record that the sender has seen the receiver acknowledge as durable.
    pub you_acked: RecordId,
    /// The milliseconds until the lease rule lets the sender promise a newer epoch. 0 if it may
    /// promise now.
    pub lease_wait_ms: u32,
    /// Whether the sender holds no config and no record.
    pub fresh: bool,
    /// Whether the sender is Primary with a valid lease.
    pub serving: bool,
    /// Whether the sender is Primary, with or without a valid lease.
    pub primary: bool,
    /// Whether the sender is trying to become Primary.
    pub candidate: bool,
    /// Whether the sender is damaged. If so, it does not count, and its grants are void, until it
    /// is repaired.
    pub damaged: bool,
    /// Whether the sender's stores are inconsistent. If so, it cannot catch up from the log or
    /// become Primary until a resync has ended (protocol C3).
    pub inconsistent: bool,
    /// The newest epoch whose Primary is known to have committed a demote record.
    pub demoted: Epoch,
    /// The latest config, and the record that introduced it.
    pub config: Option<ConfigAt>,
    /// The epoch history, back to the committed floor at least.
    pub epochs: EpochHistory,
    /// The sender's fence marks.
    pub fences: FenceMarks,
    /// The [`Volumes::digest`] of the volumes that the sender's stores hold.
    pub volumes: u32,
}

layout!(Report: 944 {
    token: 0,
    granted: 8,
    uuid: 16,
    history: 32,
    incarnation: 48,
    promised: 64,
    tail: 72,
    committed: 88,
    journal_floor: 96,
    you_acked: 104,
    demoted: 120,
    lease_wait_ms: 144,
    promised_to: 148,
    fresh: Flag(149, 1),
    serving: Flag(149, 2),
    primary: Flag(149, 4),
    candidate: Flag(149, 8),
    damaged: Flag(149, 16),
    config: Flagged(Flag(149, 32), ConfigParts { at: 128, config: 152 }),
    inconsistent: Flag(149, 64),
    volumes: 872,
    fences: 880,
    epochs: List { length_at: 150, items_at: 944 },
} then epochs if is_valid);

impl Report {
    fn is_valid(&self) -> bool {
        is_ascending(&self.epochs)
    }
}

/// Returns whether both the epochs and the sequence numbers of a history strictly increase.
fn is_ascending(epochs: &EpochHistory) -> bool {
    epochs.is_sorted_by(|a, b| a.epoch < b.epoch && a.seq < b.seq)
}

/// A config that is sent outside the log, to a witness or a joining node. The sender is the Primary
/// of the config record's epoch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Told {
    /// The resource.
    pub uuid: ResourceUuid,
    /// The history.
    pub history: HistoryId,
    /// The config and its record.
    pub config: ConfigAt,
}

layout!(Told: 768 { uuid: 0, history: 16, config: 32 });

/// The fence marks of all nodes, and optionally a request to promise an epoch that the fenced node
/// does not own (protocol F1).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fence {
    /// The token for the report, or 0 if no report is requested.
    pub token: u64,
    /// The epoch to promise to the sender, or 0 if none is requested.
    pub epoch: Epoch,
    /// The sender's incarnation.
    pub incarnation: Incarnation,
    /// The sender's fence marks.
    pub marks: FenceMarks,
    /// A message about a reservation. Sent only to nodes of feature level 2 or higher.
    pub reservation: Option<ReservationNote>,
    /// A message about a vote, in place of one about a reservation.
    pub vote: Option<VoteNote>,
}

layout!(Fence: 96 {
    token: 0,
    epoch: 8,
    incarnation: 16,
    marks: 32,
    reservation: Last(96),
    vote: Last(96),
} then reservation, vote);

/// The state of a node's disks, as reported to the Primary.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Disks {
    /// The disks accept writes.
    #[default]
    Well,
    /// A disk operation is overdue.
    Hang,
    /// The disks respond, but the node accepts no more records until it has merged a resync or made
    /// room for a grown volume. Nodes of the first release report [`Disks::Hang`] instead.
    Full,
}

/// A message between nodes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Frame {
    /// Reports the sender's identity and state.
    Report(Box<Report>),
    /// Requests a [`Frame::Report`], without asking for a promise.
    Ask {
        /// The token that the report will repeat.
        token: u64,
    },
    /// Asks the receiver to promise an epoch to the sender.
    Promise {
        /// The token that the report will repeat.
        token: u64,
        /// The epoch.
        epoch: Epoch,
        /// The candidate's incarnation.
        incarnation: Incarnation,
    },
    /// Requests the batch after a record in the receiver's log. Answered by one [`Frame::Fetched`].
    Fetch {
        /// The token that the reply will repeat.
        token: u64,
        /// The last record that both logs hold.
        after: Seq,
    },
    /// Answers a candidate's [`Frame::Fetch`]. The batch follows, unless the log has no more: the
    /// header's `batch_blocks` is then 0.
    Fetched {
        /// The request's token.
        token: u64,
    },
    /// Carries the next batch of the log, which follows the frame. The sender is the Primary of
    /// `epoch`, or has won its promotion.
    Append {
        /// The sender's epoch.
        epoch: Epoch,
        /// The sender's committed floor.
        committed: Seq,
    },
    /// Acknowledges that the sender's log durably equals the Primary's through `seq`. From a
    /// witness, it acknowledges that the config of record `seq` is durable.
    Ack {
        /// The Primary's epoch.
        epoch: Epoch,
        /// The last acknowledged record.
        seq: Seq,
    },
    /// Shows that the Primary is alive, and renews its lease. Also carries the committed floor when
    /// no batch does.
    Heartbeat {
        /// The Primary's epoch.
        epoch: Epoch,
        /// The number that the reply will repeat.
        number: u64,
        /// The sender's committed floor.
        committed: Seq,
        /// The newest record of the sender's log.
        tail: Seq,
        /// The length of the lease, in milliseconds.
        lease_ms: u32,
        /// The record of the sender's latest config, if it is committed and no change is pending.
        /// Otherwise [`RecordId::NONE`].
        settled: RecordId,
    },
    /// Acknowledges a heartbeat, and supports the lease.
    HeartbeatAck {
        /// The Primary's epoch.
        epoch: Epoch,
        /// The heartbeat's number.
        number: u64,
        /// The last record that is durably applied to the sender's stores. 0 from a witness.
        applied: Seq,
        /// The state of the sender's disks.
        disks: Disks,
    },
    /// Rejects the receiver's epoch, because the sender has promised a newer one.
    Refused {
        /// The epoch promised.
        promised: Epoch,
        /// The node that the epoch was promised to.
        promised_to: Option<NodeId>,
    },
    /// Announces that the sender has committed its demote record, and serves no more requests.
    Demoted {
        /// The epoch that ended.
        epoch: Epoch,
        /// The epoch's last record.
        committed: Seq,
    },
    /// Announces that the sender's journal no longer holds the records that the receiver lacks.
    TooFarBehind {
        /// The oldest record in the sender's journal.
        journal_floor: Seq,
    },
    /// Keeps an idle connection alive.
    Ping,
    /// Asks a witness to store a config. Answered by [`Frame::Ack`].
    Config(Box<Told>),
    /// Requests the contents of a range of blocks. Answered by [`Frame::Blocks`].
    BlocksAsk {
        /// The token that the reply will repeat.
        token: u64,
        /// The volume.
        volume: VolumeId,
        /// The first block.
        block: u64,
        /// The number of blocks.
        blocks: u32,
    },
    /// Answers [`Frame::BlocksAsk`]. The blocks follow, unless all are zeroes.
    Blocks(Box<Blocks>),
    /// Requests the last-changed record of each group from `group` on. Answered by
    /// [`Frame::Changed`], in order with the appends: the reply reflects all records that were sent
    /// before it.
    ChangedAsk {
        /// The token that the reply will repeat.
        token: u64,
        /// The volume.
        volume: VolumeId,
        /// The first group.
        group: u64,
        /// The last record in the sender's stores, for [`Changed::unchanged_after`].
        since: Seq,
    },
    /// Answers [`Frame::ChangedAsk`].
    Changed(Box<Changed>),
    /// Requests a resync, because the sender is too far behind for the receiver's journal. The
    /// receiver resumes after `staged` if it can.
    ResyncAsk {
        /// The token that the reply will repeat.
        token: u64,
        /// The last record staged.
        staged: RecordId,
        /// The last record that is known to be committed, among those staged or in the sender's
        /// stores.
        committed: Seq,
    },
    /// Answers [`Frame::ResyncAsk`] with the start of the record stream. Appends follow.
    ResyncFrom(Box<ResyncFrom>),
    /// Reports that the sender has staged the Primary's log through `seq`. This only opens the send
    /// window, and does not count towards a commit.
    Staged {
        /// The Primary's epoch.
        epoch: Epoch,
        /// The last staged record.
        seq: Seq,
        /// The bytes that still have to be compared or transferred.
        left_bytes: u64,
        /// The value of `left_bytes` when the resync began.
        total_bytes: u64,
    },
    /// Invites the receiver to join, with a committed config that lists it as joining. The log
    /// follows.
    Invite(Box<Told>),
    /// Requests the blocks that differ from the sender's checksums. Answered by
    /// [`Frame::Compared`], in order with the appends.
    Compare(Box<Compare>),
    /// Answers [`Frame::Compare`]. The blocks that differ follow.
    Compared(Box<Compared>),
    /// Asks the Primary to remove the sender's current incarnation, so that the sender can
    /// invalidate its data and rejoin. Answered by [`Frame::Renewed`].
    ///
    /// With the sender's current incarnation, the frame announces a clean stop instead. The sender
    /// is then dropped as a member only, and keeps its vote (protocol M7).
    Renew {
        /// The token that the reply will repeat.
        token: u64,
        /// The incarnation with which the sender will rejoin.
        incarnation: Incarnation,
    },
    /// Reports whether the incarnation was permanently removed from the membership.
    Renewed {
        /// The request's token.
        token: u64,
        /// 0 if it was removed. Otherwise the exit code for the refusal.
        refused: u32,
    },
    /// Asks the receiver to adopt any newer fence marks, and to promise the epoch if one is given.
    /// Answered by [`Frame::Report`].
    Fence(Box<Fence>),
    /// Asks the receiver, which has the best data, to become Primary.
    Lead {
        /// How long to try, in milliseconds.
        for_ms: u32,
    },
    /// A frame of a verification.
    Verify(VerifyFrame),
    /// Asks the receiver to make room for these volumes. Answered by [`Frame::Prepared`].
    Prepare {
        /// The token that the reply will repeat.
        token: u64,
        /// The volumes.
        volumes: Box<Volumes>,
    },
    /// Reports whether the room was made.
    Prepared {
        /// The request's token.
        token: u64,
        /// `Ok` if there is room, or the reason why there is none.
        result: Result<(), DiskError>,
    },
}

impl Frame {
    /// Translates the node numbers in a frame from `sender` to this node's numbering.
    pub(crate) fn renumber(&mut self, sender: NodeId, numbers: &Numbers) {
        let own = |node: &mut Option<NodeId>| *node = node.and_then(|n| numbers.of(n));
        match self {
            Self::Report(report) if planted!(MarksNotRenumbered) => own(&mut report.promised_to),
            Self::Verify(_) if planted!(MissedNotRenumbered) => {}
            Self::Report(report) => {
                own(&mut report.promised_to);
                report.fences = report.fences.renumbered(numbers);
            }
            Self::Refused { promised_to, .. } => own(promised_to),
            Self::Fence(fence) => {
                fence.marks = fence.marks.renumbered(numbers);
                if let Some(VoteNote::Stance { stance, .. }) = &mut fence.vote {
                    // The vote stays withheld even if this node's config lacks the forced node.
                    let known = |node| numbers.of(node).unwrap_or(sender);
                    stance.withheld_for = stance.withheld_for.map(known);
                }
            }
            Self::Verify(VerifyFrame::Verified(verified)) => {
                verified.missed = numbers.of_bits(verified.missed);
                verified.damaged = numbers.of_bits(verified.damaged);
            }
            _ => {}
        }
    }
}

/// Why bytes are not a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FrameError {
    /// The magic number is wrong: the sender is not a peer, or the stream is out of sync.
    #[error("not a frame of this protocol")]
    Magic,
    /// The header's checksum is wrong.
    #[error("the frame's header is damaged")]
    HeaderChecksum,
    /// The body's checksum is wrong.
    #[error("the frame's body is damaged")]
    BodyChecksum,
    /// The frame's kind is unknown.
    #[error("unknown frame type {0}")]
    Kind(u16),
    /// A length exceeds its limit, or does not match the frame's kind.
    #[error("the frame has an invalid length for its type")]
    Length,
    /// A field has an invalid value.
    #[error("the frame has an invalid field")]
    Field,
}

pub mod codec;
mod compare;
mod reservation;
mod resync;
#[cfg(test)]
mod tests;
mod verify;
pub mod vote;
