//! The requests, commands and outputs of a [`Replica`](crate::Replica). With its
//! [events](crate::event), they are the interface between the core and its driver.

pub(crate) mod disk;

pub use self::disk::{BlockRead, DiskError, VolumeTrouble};

use arrayvec::ArrayVec;

use crate::meta::bookmark::Bookmark;
use crate::meta::config::Name;
use crate::meta::volumes::Volumes;
use crate::next_step::Message;
use crate::types::*;
use crate::undo::driver::UndoOp;
use crate::wire::frame::Frame;
use crate::write_lease::{Claim, WriterEvent};

/// The most buffers in one vectored disk write.
pub const PARTS_MAX: usize = 16;

/// The largest payload of one client write, in bytes. The driver splits a larger request into
/// pieces, and each piece gets its own reply.
pub const WRITE_BYTES_MAX: u32 = 1 << 20;

/// The largest client read, in bytes.
pub const READ_BYTES_MAX: u32 = 1 << 20;

/// The largest client trim or write-zeroes request, in bytes.
pub const ZERO_BYTES_MAX: u64 = 64 << 20;

/// The number of blocks that an owned request buffer leaves free before its payload, for the batch
/// header.
pub const HEADER_BLOCKS: u32 = 1;

/// The buffers of one vectored disk operation, in disk order. Each is a multiple of 4 KiB long.
pub type Parts<B> = ArrayVec<B, PARTS_MAX>;

/// The payload of a client write.
#[derive(Debug)]
pub enum WriteData<'a, B> {
    /// Bytes that are valid only during the call, so the core copies them. Used for small writes.
    Borrowed(&'a [u8]),
    /// A [`Purpose::Client`](crate::memory::Purpose) buffer that is journaled and sent without a
    /// copy.
    ///
    /// The first block is free. The payload starts at byte `4096 + offset % 4096`, where `offset`
    /// is the request's offset, and the buffer ends with the payload's last block. The driver fills
    /// in only the payload, and keeps no handle to the buffer.
    Owned(B),
}

/// A client request. Offsets and lengths are in bytes. The driver has checked that the range is not
/// empty and lies within the volume.
#[derive(Debug)]
pub enum ClientOp<'a, B> {
    /// Reads at most [`READ_BYTES_MAX`].
    Read {
        /// The volume to read.
        volume: VolumeId,
        /// The offset of the first byte.
        offset: u64,
        /// The length in bytes.
        length: u32,
    },
    /// Writes at most [`WRITE_BYTES_MAX`]. Every write is durable when it is answered, so FUA
    /// changes nothing.
    Write {
        /// The volume to write.
        volume: VolumeId,
        /// The offset of the first byte.
        offset: u64,
        /// The length in bytes.
        length: u32,
        /// The payload.
        data: WriteData<'a, B>,
    },
    /// Makes at most [`ZERO_BYTES_MAX`] read as zeroes.
    Zero {
        /// The volume to zero.
        volume: VolumeId,
        /// The offset of the first byte.
        offset: u64,
        /// The length in bytes.
        length: u64,
        /// Whether the stores may deallocate the range (TRIM, and WRITE_ZEROES without NO_HOLE).
        may_deallocate: bool,
    },
    /// A flush. Every completed write is already durable, so the reply waits only for a valid
    /// lease.
    Flush,
}

/// An operator's command to a replica. Status is not a command: see [`View`](crate::view::View).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AdminCommand {
    /// Promotes this node to Primary, and keeps trying until `deadline`.
    Promote {
        /// When to give up.
        deadline: Time,
    },
    /// Like [`Self::Promote`], but only if no term has begun after this node's own (protocol W10).
    Resume {
        /// The epoch of that term.
        after: Epoch,
        /// When to give up.
        deadline: Time,
    },
    /// Forces the promotion of this node alone, with its local data, in a forked history (protocol
    /// D2). The driver has obtained the operator's confirmation.
    Force {
        /// When to give up.
        deadline: Time,
    },
    /// Demotes this node. The driver has checked that no client is attached, or that the demotion
    /// is forced.
    Demote,
    /// [`Self::Demote`], which the driver passes on although clients are attached.
    ForcedDemote,
    /// Resumes replication with a peer.
    Connect {
        /// The peer to connect.
        peer: NodeId,
    },
    /// Stops replication with a peer, until `Connect` or a restart.
    Disconnect {
        /// The peer to disconnect.
        peer: NodeId,
    },
    /// Removes a node from the members and voters, until `Return`. Completes when the change is
    /// committed and durable on this node.
    Drop {
        /// The node to drop.
        peer: NodeId,
        /// When to stop waiting.
        deadline: Time,
    },
    /// Readmits a dropped node, with its old disks, as member and voter. Completes when the node
    /// counts again. After the deadline, the readmission continues in the background.
    Return {
        /// The node to readmit.
        peer: NodeId,
        /// When to stop waiting.
        deadline: Time,
    },
    /// Admits a new or wiped node in place of any earlier incarnation with its name (protocol D4).
    /// Completes when the node counts. After the deadline, the admission continues in the
    /// background. The driver has obtained the operator's confirmation.
    Replace {
        /// The node to admit.
        peer: NodeId,
        /// When to stop waiting.
        deadline: Time,
    },
    /// Invalidates this node's data. The node rejoins as a new incarnation and gets a full resync,
    /// with its stores as the seed. Completes when the data is invalidated. The driver has obtained
    /// the operator's confirmation.
    Invalidate {
        /// When to stop waiting for the Primary's consent.
        deadline: Time,
        /// Whether to proceed even if no Primary is connected.
        insists: bool,
    },
    /// Records the operator's guarantee that a node is switched off (protocol F0). Any contact with
    /// that node voids the confirmation.
    ConfirmStopped {
        /// The stopped node.
        peer: NodeId,
    },
    /// Reports that the process in which `peer` was Primary of `epoch` has exited, so it serves no
    /// more requests (protocol L2). The driver has definite proof from the peer's host. The report
    /// may be late.
    TermEnded {
        /// The former Primary.
        peer: NodeId,
        /// The epoch, or an earlier one of the same process.
        epoch: Epoch,
    },
    /// Fences a node: it commits nothing more, and cannot be promoted until it is unfenced
    /// (protocol F1). Completes when that is guaranteed, even without the node's cooperation.
    Fence {
        /// The node to fence.
        peer: NodeId,
        /// When to give up.
        deadline: Time,
    },
    /// Allows a fenced node to be promoted again. Completes when enough voters have agreed.
    Unfence {
        /// The node to unfence, which may be this node.
        peer: NodeId,
        /// When to give up.
        deadline: Time,
    },
    /// Fences the current Primary, and promotes the node with the best data. Completes when the new
    /// Primary serves.
    Failover {
        /// When to give up.
        deadline: Time,
    },
    /// Resizes a volume, on all data nodes or on none. Completes when the change is committed and
    /// available to this node's clients. Before shrinking, the driver has checked that no client is
    /// attached and has obtained the operator's confirmation.
    Resize {
        /// The volume's name.
        volume: Name,
        /// The new size in bytes.
        bytes: u64,
        /// When to stop waiting.
        deadline: Time,
    },
    /// Adds a volume, on all data nodes or on none.
    AddVolume {
        /// The new volume's name.
        volume: Name,
        /// The size in bytes.
        bytes: u64,
        /// When to stop waiting.
        deadline: Time,
    },
    /// Removes a volume, on all data nodes or on none. The driver has checked that no client is
    /// attached and has obtained the operator's confirmation.
    RemoveVolume {
        /// The volume's name.
        volume: Name,
        /// When to stop waiting.
        deadline: Time,
    },
    /// Holds new writes, then commits and applies the admitted ones, on this node and on the peers
    /// that keep up. Completes when this node's stores equal the images. They stay unchanged until
    /// [`AdminCommand::ResumeIo`]. Reads continue.
    SuspendIo {
        /// When to stop waiting. If only peers are late, the command succeeds without them. If this
        /// node is late, writes resume.
        deadline: Time,
    },
    /// Reads all blocks on all data nodes and compares their checksums. Completes when the
    /// verification has started. The result appears in the [`View`](crate::view::View).
    Verify {
        /// Whether to repair the blocks that are found to be wrong.
        repair: bool,
        /// The rate limit. 0 uses all the bandwidth that clients leave free.
        bytes_per_second: u64,
    },
    /// Raises the resource's feature level to that of this version. Older
    /// versions are rejected from then on. Completes when the change is committed.
    RaiseLevel {
        /// When to stop waiting.
        deadline: Time,
    },
    /// Stops the verification that this node runs.
    StopVerify,
    /// Admits writes again. Fails if the hold has already ended by itself, because the stores may
    /// have changed since.
    ResumeIo,
    /// Prepares for a stop: drops the clients, demotes a Primary, applies the committed records and
    /// makes the floors durable. Completes when a stop would lose nothing and the stores equal the
    /// images. Fails if the stores have no space for the rest of a resync.
    Drain,
    /// Like [`Self::Drain`], for a node that may stay away. If the Primary needs this node for every
    /// commit, the node first asks to be dropped, so that no write waits for it (M7).
    ShutDown,
    /// Ends a write lease. Succeeds once the end is committed, also if the lease was over already.
    ReleaseLease {
        /// The claim of the lease.
        claim: Claim,
        /// When to stop waiting.
        deadline: Time,
    },
    /// Asks the voters to promote no other node than this Primary (R1). Succeeds once a majority has
    /// the reservation durably. After a failure it is released, unless an earlier one still lasts.
    Reserve {
        /// The length of the reservation.
        duration_ms: u32,
        /// When to give up.
        deadline: Time,
    },
    /// Lets this witness vote in its history again, although a node was promoted by force (D6).
    RestoreVote,
    /// Continues with the data nodes' logs, although a witness remembers newer records (X3).
    OverruleWitness,
    /// Repairs a block that another process has found bad. Succeeds once that process can try again.
    RepairBlock {
        /// The block's volume.
        volume: VolumeId,
        /// The block's number.
        block: u64,
    },
    /// Overwrites a block with zeroes, if no reachable node can read it (C5). Succeeds once that is
    /// committed, or once the block turns out not to be lost.
    ZeroLostBlock {
        /// The block's volume.
        volume: VolumeId,
        /// The block's number.
        block: u64,
        /// When to stop waiting.
        deadline: Time,
    },
    /// Appends a bookmark record (U9). Succeeds once the record is committed.
    Bookmark {
        /// The name for the point.
        name: Bookmark,
        /// When to stop waiting.
        deadline: Time,
    },
}

/// The result of an operator's command.
pub type AdminResult = Result<(), AdminError>;

/// Why an operator's command was refused. The numbers are the tools' exit codes.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AdminError {
    /// 1: the command failed for the given reason.
    #[error("{}", .0.text)]
    Failed(Message),
    /// 10: a majority of the voters is unreachable, or did not promise.
    #[error("{}", .0.text)]
    NoQuorum(Message),
    /// 11: another node is Primary.
    #[error("{}", .0.text)]
    OtherPrimary(Message),
    /// 17: no access to up-to-date data.
    #[error("{}", .0.text)]
    NoData(Message),
}

/// A disk operation for the driver to perform. Offsets are in bytes from the start of the file or
/// device, and are multiples of 4 KiB.
#[derive(Debug)]
pub enum DiskOp<B> {
    /// Writes to the journal. The write must be durable (`RWF_DSYNC`, or write and flush) before it
    /// is reported as complete.
    JournalWrite {
        /// The offset of the first part. The other parts follow without gaps.
        offset: u64,
        /// The data to write.
        parts: Parts<B>,
    },
    /// Fills `buffer` from the journal. The driver drops its handle before it reports completion.
    JournalRead {
        /// The offset to read from.
        offset: u64,
        /// The destination. The core keeps handles to it, but reads it only after completion.
        buffer: B,
    },
    /// Writes to the metadata file. The write must be durable before it is reported as complete.
    MetaWrite {
        /// The offset to write at.
        offset: u64,
        /// The data to write.
        parts: Parts<B>,
    },
    /// Fills `buffer` from a store.
    StoreRead {
        /// The volume whose store is read.
        volume: VolumeId,
        /// The offset to read from.
        offset: u64,
        /// The destination.
        buffer: B,
    },
    /// Writes to a store. The write need not be durable until [`DiskOp::StoreFlush`].
    StoreWrite {
        /// The volume whose store is written.
        volume: VolumeId,
        /// The offset of the first part. The other parts follow without gaps.
        offset: u64,
        /// The data to write.
        parts: Parts<B>,
    },
    /// Zeroes a range of a store. The change need not be durable until [`DiskOp::StoreFlush`].
    StoreZero {
        /// The volume whose store is zeroed.
        volume: VolumeId,
        /// The start of the range.
        offset: u64,
        /// The length in bytes.
        length: u64,
        /// Whether the range may be deallocated.
        may_deallocate: bool,
    },
    /// Makes all completed writes to a store durable.
    StoreFlush {
        /// The volume whose store is flushed.
        volume: VolumeId,
    },
    /// Fills `buffer` from a side file.
    SideRead {
        /// The file to read.
        file: SideFile,
        /// The offset to read from.
        offset: u64,
        /// The destination.
        buffer: B,
    },
    /// Writes to a side file. The write need not be durable until [`DiskOp::SideFlush`].
    SideWrite {
        /// The file to write.
        file: SideFile,
        /// The offset of the first part. The other parts follow without gaps.
        offset: u64,
        /// The data to write.
        parts: Parts<B>,
    },
    /// Makes all completed writes to a side file durable.
    SideFlush {
        /// The file to flush.
        file: SideFile,
    },
    /// Durably extends the stores and side files to the length that `volumes` needs. Never shortens
    /// them. The new space need not read as zeroes. If a volume cannot take its slot yet
    /// ([`Volumes::may_have`]), the existing store stays, and [`DiskOp::Fit`] creates the new one
    /// later.
    ///
    /// If `volumes` equals `own`, the change was abandoned: the driver may release the space that
    /// earlier operations of this kind allocated beyond `own`.
    MakeRoom {
        /// The volumes that the stores hold now.
        own: Box<Volumes>,
        /// The volumes to make room for.
        volumes: Box<Volumes>,
    },
    /// Makes the stores and side files match `volumes`: releases excess space, sets aside the
    /// stores of removed volumes, and creates missing stores. New space need not read as zeroes.
    Fit {
        /// The volumes to match.
        volumes: Box<Volumes>,
    },
    /// Deallocates a range of a side file. The range then reads as zeroes.
    SideDiscard {
        /// The file that contains the range.
        file: SideFile,
        /// The start of the range.
        offset: u64,
        /// The length in bytes.
        length: u64,
    },
}

impl<B> DiskOp<B> {
    /// Returns whether the operation may change a store's size or contents, or replace a store.
    pub(crate) fn changes_stores(&self) -> bool {
        match self {
            Self::StoreWrite { .. }
            | Self::StoreZero { .. }
            | Self::MakeRoom { .. }
            | Self::Fit { .. } => true,
            Self::JournalWrite { .. }
            | Self::JournalRead { .. }
            | Self::MetaWrite { .. }
            | Self::StoreRead { .. }
            | Self::StoreFlush { .. }
            | Self::SideRead { .. }
            | Self::SideWrite { .. }
            | Self::SideFlush { .. }
            | Self::SideDiscard { .. } => false,
        }
    }
}

/// A file that is kept beside the stores and shared by all volumes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SideFile {
    /// The checksums of the stores' blocks, [`sums::file_bytes`](crate::store::sums::file_bytes)
    /// long.
    Sums,
    /// The data that an unfinished resync has received. The file is sparse, and holds all volumes
    /// end to end in slot order.
    Stage,
}

/// A successful reply to a client.
#[derive(Debug)]
pub enum Answer<B> {
    /// The request completed and returns no data.
    Done,
    /// The result of a read: `length` bytes of `buffer`, starting at `start`.
    Data {
        /// The buffer that holds the data.
        buffer: B,
        /// The offset of the data in the buffer.
        start: usize,
        /// The length of the data in bytes.
        length: usize,
    },
}

/// Why a client gets an error.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ClientError {
    /// A device failed, or the quorum is lost and the policy is to fail I/O then.
    #[error("input/output error")]
    Io,
}

/// Why the core closes a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DropReason {
    /// The peer sent nothing for too long.
    #[error("the peer timed out")]
    Silent,
    /// The peer sent a frame that violates the protocol.
    #[error("protocol error by the peer: {0}")]
    Protocol(&'static str),
    /// A newer connection to the same peer replaced it.
    #[error("a newer connection to this peer replaced it")]
    Replaced,
    /// An operator disconnected the peer.
    #[error("disconnected by an operator")]
    Operator,
    /// A forced promotion of this node forked the history.
    #[error("this node was promoted with --force")]
    Forked,
    /// This node is invalidating its data.
    #[error("this node is discarding its data")]
    Renewed,
    /// The peer agreed to this node's invalidation, but this node had already stopped waiting for
    /// that.
    #[error("invalidate was cancelled, and this node keeps its data")]
    Stays,
    /// The peer belongs to another resource or history.
    #[error("the peer's data is unrelated: {0}")]
    Unrelated(&'static str),
    /// The peer runs an older version than the resource needs.
    #[error("it runs an older version than the resource needs: upgrade it")]
    TooOld,
    /// This node failed.
    #[error("this node has failed")]
    Failed,
}

impl DropReason {
    pub(crate) const DAMAGED_BATCH: &'static str = "it sent a damaged batch";
    pub(crate) const DAMAGED_BLOCKS: &'static str = "it sent damaged blocks";

    /// Whether the peer's data has failed its checksum.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        matches!(
            self,
            Self::Protocol(Self::DAMAGED_BATCH | Self::DAMAGED_BLOCKS)
        )
    }
}

/// An action for the driver. The driver must handle outputs in order.
#[derive(Debug)]
pub enum Output<B> {
    /// Starts a disk operation. Operations may run and complete in any order.
    Disk {
        /// The id to report in [`Event::DiskDone`](crate::event::Event::DiskDone).
        ticket: Ticket,
        /// The operation to perform.
        op: DiskOp<B>,
    },
    /// Starts an operation on the undo file, which completes like a disk operation.
    Undo {
        /// The id to report in [`Event::DiskDone`](crate::event::Event::DiskDone).
        ticket: Ticket,
        /// The operation to perform.
        op: UndoOp<B>,
    },
    /// An order about a connection with a claim. A closed writer's reads and admitted writes still
    /// get replies, which the driver discards.
    Writer(WriterEvent),
    /// Sends a frame, followed by its batch if it has one. A connection's frames are sent in output
    /// order.
    Send {
        /// The connection to send on.
        conn: ConnId,
        /// The frame to send.
        frame: Frame,
        /// The bytes that follow the frame.
        batch: Option<B>,
    },
    /// Closes a connection to a peer. The driver must still report [`Event::PeerDown`](crate::event::Event::PeerDown).
    Drop {
        /// The connection to close.
        conn: ConnId,
        /// The reason, for the log.
        reason: DropReason,
        /// Whether to stay disconnected (StandAlone) until an operator reconnects the peer.
        stand_alone: bool,
    },
    /// Starts or stops dialling a peer and accepting its connections.
    Reach {
        /// The affected peer.
        peer: NodeId,
        /// `true` to start, `false` to stop.
        wanted: bool,
    },
    /// Replies to a client.
    Reply {
        /// The request that is answered.
        req: ReqId,
        /// The outcome of the request.
        result: Result<Answer<B>, ClientError>,
    },
    /// Closes every client connection, writers too. Pending requests get no reply. Nor do requests that the
    /// driver submits between the triggering event and its handling of this output.
    DropClients,
    /// Replies to an operator.
    AdminReply {
        /// The command that is answered.
        id: AdminId,
        /// The outcome of the command.
        result: AdminResult,
    },
    /// Writes a line to the operator's log.
    Log(LogLine),
}

/// The severity of a log line.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogLevel {
    /// Normal operation.
    Info,
    /// An unusual event that costs redundancy or time.
    Warn,
    /// Something is broken.
    Error,
}

/// A line for the operator's log. The core never logs per request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogLine {
    /// The severity.
    pub level: LogLevel,
    /// The content.
    pub message: Message,
}
