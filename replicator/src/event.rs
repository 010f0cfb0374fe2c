//! The events of a turn: everything that a driver tells a [`Replica`](crate::Replica).

use crate::io::{ClientOp, Input};
use crate::meta::bookmark::{Bookmark, UnixMs};
use crate::types::*;
use crate::undo::driver::UndoChange;
use crate::write_lease::{Claim, WriterId};

/// An event for [`Replica::on_event`](crate::Replica::on_event). An event with an `id` is answered
/// by one [`AdminReply`](crate::io::Output::AdminReply).
#[derive(Debug)]
pub enum Event<'a, B> {
    /// News from a plain client, a peer, a disk or an operator.
    Io(Input<'a, B>),
    /// Whether a program promotes the nodes, so that refusals must advise `replctl move` in place of
    /// a demotion.
    Supervised(bool),
    /// Whether a service on this host may reach other hosts for as long as the lease lasts. No
    /// demotion then releases the lease (L3). The driver passes `true` before that service attaches,
    /// and again after each start.
    ServiceSetUp(bool),
    /// The effect of unanswered disk operations has changed.
    DiskStall(Stall),
    /// The setting that lets the only member continue without votes (O1). It is off at the start.
    ContinueAlone(bool),
    /// A request of a writer, under the same conditions as [`Input::Client`]. It is ignored unless
    /// [`Replica::accepts`](crate::Replica::accepts) it.
    WriterRequest {
        /// The connection that has sent the request.
        writer: WriterId,
        /// The id that the reply will carry.
        req: ReqId,
        /// The requested operation.
        op: ClientOp<'a, B>,
    },
    /// A writer's connection has ended. Its writes that have no place in the log are dropped.
    WriterEnded(WriterId),
    /// Like [`Self::WriterEnded`], but the client has said that it will not return (W9).
    WriterLeft(WriterId),
    /// Ends a write lease. Succeeds once the end is committed, also if the lease was over already.
    ReleaseLease {
        /// The id that the reply will carry.
        id: AdminId,
        /// The claim of the lease.
        claim: Claim,
        /// When to stop waiting.
        deadline: Time,
    },
    /// Asks the voters to promote no other node than this Primary (R1). Succeeds once a majority has
    /// the reservation durably. After a failure it is released, unless an earlier one still lasts.
    Reserve {
        /// The id that the reply will carry.
        id: AdminId,
        /// The length of the reservation.
        duration_ms: u32,
        /// When to give up.
        deadline: Time,
    },
    /// Releases this node's reservation, which an earlier process may have made (R5). Works in any
    /// role. The host must first stop relying on the reservation for more than one lease.
    ReleaseReservation,
    /// Lets this witness vote in its history again, although a node was promoted by force (D6).
    RestoreVote(AdminId),
    /// Continues with the data nodes' logs, although a witness remembers newer records (X3).
    OverruleWitness(AdminId),
    /// Like [`AdminCommand::Drain`](crate::io::AdminCommand::Drain), for a node that may stay away.
    /// If the Primary needs this node for every commit, the node first asks to be dropped, so that
    /// no write waits for it (M7).
    ShutDown(AdminId),
    /// Lets the following [`Self::ShutDown`] hand the vote to the other of two data nodes (F4).
    HandOverVote,
    /// The time of day, which labels batches and points. It is the first event of each turn.
    TimeOfDay(UnixMs),
    /// The undo file was opened, changed or closed.
    Undo(UndoChange),
    /// Another process has found a block of a store bad. Succeeds once that process can try again.
    BadBlock {
        /// The id that the reply will carry.
        id: AdminId,
        /// The block's volume.
        volume: VolumeId,
        /// The block's number.
        block: u64,
    },
    /// Overwrites a block with zeroes, if no reachable node can read it (C5). Succeeds once that is
    /// committed, or once the block turns out not to be lost.
    ZeroLostBlock {
        /// The id that the reply will carry.
        id: AdminId,
        /// The block's volume.
        volume: VolumeId,
        /// The block's number.
        block: u64,
        /// When to stop waiting.
        deadline: Time,
    },
    /// Appends a bookmark record (U9). Succeeds once the record is committed.
    Bookmark {
        /// The id that the reply will carry.
        id: AdminId,
        /// The name for the point.
        name: Bookmark,
        /// When to stop waiting.
        deadline: Time,
    },
}

/// The effect of the operations that this node's disks have not answered.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Stall {
    /// The disks answer.
    #[default]
    None,
    /// An operation is much later than usual.
    Slow,
    /// Clients have waited for the disks for the whole disk timeout (D7).
    BlocksClients,
}

impl<'a, B> From<Input<'a, B>> for Event<'a, B> {
    fn from(input: Input<'a, B>) -> Self {
        Self::Io(input)
    }
}
