//! The messages between the two threads.

use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

use repl_nbd::Terms;
use replicator::ReplicaConfig;
use replicator::io::{AdminCommand, DropReason};
use replicator::types::{NodeId, RecordId, Time, VolumeId};
use replicator::wire::numbers::Numbers;
use replicator::write_lease::{Claim, ClaimRefusal, TakeRefusal};
use tokio::sync::oneshot;

use super::admission::{Admission, Opening};
use super::client_id::ClientId;
use super::error::{AdminError, Wording};
use crate::tls::Encryption;

/// A connected stream socket, with no operation in flight on it.
#[derive(Debug)]
pub enum Stream {
    /// A Unix socket.
    Unix(UnixStream),
    /// A TCP socket, TCP_NODELAY set.
    Tcp(TcpStream),
}

impl Stream {
    /// Returns whether the other end is certain to be on this host.
    pub fn is_of_host(&self) -> bool {
        matches!(self, Self::Unix(_))
    }
}

impl From<Stream> for OwnedFd {
    fn from(stream: Stream) -> Self {
        match stream {
            Stream::Unix(s) => s.into(),
            Stream::Tcp(s) => s.into(),
        }
    }
}

/// The terms on which a write lease is requested.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Taking {
    /// Only if no other host or client uses the volume.
    IfFree,
    /// Even from a host that still uses the volume, or from a plain writer.
    Over,
    /// For a rewind, which disconnects all other clients of the volume.
    ForRewind,
    /// For the plain connection whose socket has this inode (W11).
    Adopting(u64),
}

/// A message from the control thread to the data thread.
#[derive(Debug)]
pub enum ToData {
    /// An NBD client has completed its negotiation.
    Client {
        /// The client's socket.
        stream: Stream,
        /// The TLS state, if the connection is encrypted.
        tls: Option<Encryption>,
        /// Why the client is served.
        admission: Admission,
        /// The other negotiated options.
        terms: Terms,
        /// Bytes that were read past the negotiation.
        leftover: Vec<u8>,
    },
    /// A peer has completed the exchange of hellos.
    Peer {
        /// The peer's socket.
        stream: Stream,
        /// The TLS state, if the connection is encrypted.
        tls: Option<Encryption>,
        /// The peer's node number.
        peer: NodeId,
        /// The peer's feature level.
        level: u16,
        /// The translation of the peer's node numbers into this node's.
        numbers: Numbers,
        /// Bytes that were read past the hello.
        leftover: Vec<u8>,
    },
    /// The translation of a connected peer's node numbers has changed, because one of the two nodes
    /// reloaded its config.
    PeerKnows {
        /// The peer's node number.
        peer: NodeId,
        /// The peer's feature level.
        level: u16,
        /// The translation of the peer's node numbers into this node's.
        numbers: Numbers,
    },
    /// The config has changed.
    Config {
        /// The core's part of the new config.
        replica: Box<ReplicaConfig>,
        /// The nodes that were removed from the config.
        gone: Vec<NodeId>,
        /// How long clients may wait for hung local disks while another node could serve them.
        disk_timeout_ms: u32,
    },
    /// Disconnects all NBD clients without answering their pending requests.
    DropClients,
    /// A command for the core. The data thread refuses it as [in use](super::ExitCode::InUse) if it
    /// would take data away from an attached client. [`AdminCommand::Drain`] and
    /// [`AdminCommand::ShutDown`] disconnect all clients, and end the data thread.
    Command {
        /// The command.
        command: AdminCommand,
        /// Answered after a snapshot that shows the command's effect.
        answer: AnswerSender,
    },
    /// Checks the claim of a client that is still negotiating.
    CheckClaim {
        /// The volume that the client names.
        volume: VolumeId,
        /// The claim.
        claim: Claim,
        /// The committed record that the claim names.
        known: Option<RecordId>,
        /// If set, an accepted claim becomes the volume's only writer.
        opening: Option<Opening>,
        /// Answered at once.
        answer: oneshot::Sender<Result<(), ClaimRefusal>>,
    },
    /// Asks whether a volume is read-only for a plain client that is still negotiating (W5).
    IsBarred {
        /// The volume that the client names.
        volume: VolumeId,
        /// The client.
        client: ClientId,
        /// Answered at once.
        answer: oneshot::Sender<bool>,
    },
    /// Closes an opened writer, unless its connection has arrived.
    AbandonWriter(Opening),
    /// Takes a write lease.
    TakeLease {
        /// The volume.
        volume: VolumeId,
        /// The terms.
        taking: Taking,
        /// When to stop waiting for the commit.
        deadline: Time,
        /// Answered at once.
        decision: oneshot::Sender<Result<Claim, TakeRefusal>>,
        /// Answered only after a grant.
        committed: AnswerSender,
    },
    /// Releases this node's reservation, if it has one.
    EndReservation,
    /// Replaces the words for the core's refusals and log lines.
    Wording(Wording),
    /// The path of the file that exists while a service is set up on this host.
    ServiceRunFile(PathBuf),
    /// A reload has changed `continue_alone`.
    ContinueAlone(bool),
    /// The following stop hands this node's vote to the other of two data nodes.
    HandOverVote,
    /// The undo file of a reloaded config. A file that was given up is created again.
    Undo(Option<UndoParams>),
}

/// The undo file that the data thread has to keep.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UndoParams {
    /// The file's path.
    pub path: PathBuf,
    /// The file's size, a multiple of 4 KiB.
    pub bytes: u64,
    /// The age at which a point is erased.
    pub keep_ms: u64,
}

/// The data thread's side of the answer to a command.
pub type AnswerSender = oneshot::Sender<Result<(), AdminError>>;

/// The caller's side of the answer to a command. It fails if the data thread has ended. Dropping
/// it does not cancel the command.
pub type AnswerReceiver = oneshot::Receiver<Result<(), AdminError>>;

/// A message from the data thread to the control thread.
#[derive(Debug)]
pub enum ToControl {
    /// The connection to a peer has ended. The control thread reconnects unless the peer is
    /// StandAlone.
    PeerDown {
        /// The peer's node number.
        peer: NodeId,
        /// How many connections to this peer the data thread has received. If the control thread
        /// has sent more, a newer connection is still in the channel.
        given: u64,
    },
    /// Enables (`connect`) or disables (`disconnect`) connections to a peer.
    Reach {
        /// The peer's node number.
        peer: NodeId,
        /// Whether to dial and accept the peer.
        wanted: bool,
    },
    /// The connection to a peer was closed for a permanent reason. The peer is neither dialled nor
    /// accepted until an operator runs `connect`.
    StandAlone {
        /// The peer's node number.
        peer: NodeId,
        /// The reason.
        why: DropReason,
    },
    /// The snapshot has a change that `watch` and `events` must report.
    Changed,
    /// The data thread has ended.
    Ended {
        /// The error, or `None` after a requested stop.
        failed: Option<String>,
    },
}
