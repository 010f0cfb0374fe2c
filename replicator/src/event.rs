//! The events of a turn: everything that a driver tells a [`Replica`](crate::Replica).

use crate::config::ReplicaConfig;
use crate::io::{AdminCommand, ClientOp, DiskError};
use crate::meta::bookmark::UnixMs;
use crate::types::*;
use crate::undo::driver::UndoChange;
use crate::wire::frame::Frame;
use crate::wire::numbers::Numbers;
use crate::write_lease::WriterId;

/// An event for [`Replica::on_event`](crate::Replica::on_event).
#[derive(Debug)]
pub enum Event<'a, B> {
    /// A client request. Allowed only while [`Replica::capacity`](crate::Replica::capacity) reports
    /// room for it.
    Client {
        /// The connection, if it has a claim. The request is then ignored unless
        /// [`Replica::accepts`](crate::Replica::accepts) it.
        writer: Option<WriterId>,
        /// The id that the reply will carry.
        req: ReqId,
        /// The requested operation.
        op: ClientOp<'a, B>,
    },
    /// A connection to a peer is established: both sides have exchanged and checked their hellos.
    PeerUp {
        /// The new connection.
        conn: ConnId,
        /// The node at the other end.
        peer: NodeId,
    },
    /// The contents of a peer's hello. Passed before the peer's [`Event::PeerUp`].
    PeerKnows {
        /// The peer that sent the hello.
        peer: NodeId,
        /// The peer's [`FEATURE_LEVEL`](crate::wire::hello::FEATURE_LEVEL).
        level: u16,
        /// The translation from the peer's node numbers to this node's.
        numbers: Numbers,
    },
    /// The operator changed the config.
    ///
    /// Node numbers are stable for the lifetime of the process: removed nodes stay in the list, and
    /// new nodes are appended. `me` and `requests_max` do not change.
    Config {
        /// The new config.
        config: Box<ReplicaConfig>,
        /// The nodes that were removed from the config.
        gone: Vec<NodeId>,
    },
    /// A connection was closed. Also reported when the core requested it with [`Output::Drop`](crate::io::Output::Drop).
    PeerDown {
        /// The closed connection.
        conn: ConnId,
    },
    /// A frame arrived. The driver has decoded it and verified its checksum.
    Frame {
        /// The connection that delivered the frame.
        conn: ConnId,
        /// The decoded frame.
        frame: Frame,
        /// The batch that follows the frame, if any, in a [`Purpose::Peer`](crate::memory::Purpose)
        /// buffer. The driver has not verified it.
        batch: Option<B>,
    },
    /// A batch from [`Output::Send`](crate::io::Output::Send) has been sent. Batches are reported in the order of sending.
    BatchSent {
        /// The connection that carried the batch.
        conn: ConnId,
    },
    /// A disk operation completed. After a read, the buffer holds the data. A partial transfer is
    /// an error.
    DiskDone {
        /// The ticket from [`Output::Disk`](crate::io::Output::Disk).
        ticket: Ticket,
        /// The outcome of the operation.
        result: Result<(), DiskError>,
    },
    /// `true`: a disk operation is overdue. `false`: all overdue operations have completed.
    DisksHang(bool),
    /// An operator's command, which gets one [`AdminReply`](crate::io::Output::AdminReply).
    Admin {
        /// The id that the reply will carry.
        id: AdminId,
        /// The command to run.
        command: AdminCommand,
    },
    /// Whether a service on this host may reach other hosts for as long as the lease lasts. No
    /// demotion then releases the lease (L3). The driver passes `true` before that service attaches,
    /// and again after each start.
    ServiceSetUp(bool),
    /// The effect of unanswered disk operations has changed.
    DiskStall(Stall),
    /// The setting that lets the only member continue without votes (O1). It is off at the start.
    ContinueAlone(bool),
    /// A writer's connection has ended. Its writes that have no place in the log are dropped.
    WriterEnded(WriterId),
    /// Like [`Self::WriterEnded`], but the client has said that it will not return (W9).
    WriterLeft(WriterId),
    /// Releases this node's reservation, which an earlier process may have made (R5). Works in any
    /// role. The host must first stop relying on the reservation for more than one lease.
    ReleaseReservation,
    /// Lets the following [`AdminCommand::ShutDown`] hand the vote to the other of two data nodes (F4).
    HandOverVote,
    /// The time of day, which labels batches and points. It is the first event of each turn.
    TimeOfDay(UnixMs),
    /// The undo file was opened, changed or closed.
    Undo(UndoChange),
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
