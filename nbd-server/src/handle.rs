//! The channels between the control thread and the data thread.
//!
//! The control thread sends connections and configs as [`ToData`], and commands through a
//! [`CommandSender`]. Both ring the *bell*, an eventfd that the data thread's ring polls. The data
//! thread reports events as [`ToControl`]. It also publishes a [`Snapshot`] after each change, so
//! that status requests are answered even while it hangs. It never waits for the control thread: it
//! only tries the snapshot's lock.

mod calls;
mod commands;

use std::io;
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, OnceLock};

use nix::sys::eventfd::{EfdFlags, EventFd};
use replicator::ReplicaConfig;
use replicator::io::DropReason;

use replicator::meta::volumes::Volumes;
use replicator::types::{AdminId, NODES_MAX, NodeId, Time, VOLUMES_MAX, VolumeId};
use replicator::view::View;
use replicator::wire::numbers::Numbers;
use tokio::sync::{mpsc, oneshot};

pub use self::calls::CallReceiver;
pub(crate) use self::calls::{Call, CallSender, Granted, Grants, Opening};
pub use self::commands::{AnswerReceiver, AnswerSender, CommandReceiver, CommandSender, Queued};
#[allow(deprecated)]
pub use crate::compat::commands::{DataCommand, DataError};
use crate::meters::Meters;
use crate::nbd::Terms;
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

/// A message from the control thread to the data thread.
#[derive(Debug)]
pub enum ToData {
    /// An NBD client has completed its negotiation.
    Client {
        /// The client's socket.
        stream: Stream,
        /// The TLS state, if the connection is encrypted.
        tls: Option<Encryption>,
        /// The export that the client chose.
        volume: VolumeId,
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
    /// A command in the form of version 0.1. The data thread converts it.
    #[deprecated(note = "use `CommandSender`")]
    #[allow(deprecated)]
    Command {
        /// The command.
        command: DataCommand,
        /// The sender of its answer.
        answer: oneshot::Sender<Result<(), DataError>>,
    },
}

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

/// The faults of this node's disks.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Trouble {
    /// The worst failure since the start: the operation, its file or device, and the error.
    pub failure: Option<Arc<str>>,
    /// The remedy for `failure`.
    pub advice: &'static str,
    /// A description of the operation that hangs.
    pub silence: Option<Arc<str>>,
}

/// The state that the data thread publishes.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    /// The core's own view.
    pub view: View,
    /// When the snapshot was published, on CLOCK_BOOTTIME; 0 before the first. An old snapshot
    /// means that the data thread hangs.
    pub at: Time,
    /// The volumes, as the stores have them.
    pub volumes: Arc<Volumes>,
    /// NBD connections in transmission, per volume.
    pub nbd_clients: [u32; VOLUMES_MAX],
    /// Whether the memory of the data path is locked.
    pub memory_locked: bool,
    /// Whether the buffers are registered with the ring.
    pub buffers_registered: bool,
    /// Bytes of memory set aside for the data path.
    pub memory_bytes: u64,
    /// Bytes of that memory in use.
    pub memory_used_bytes: u64,
    /// How full the data thread's queues are.
    pub queues: Queues,
    /// The faults of the disks.
    pub trouble: Trouble,
}

/// The usage of a bounded resource.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Usage {
    /// The amount in use.
    pub used: u32,
    /// The capacity.
    pub limit: u32,
}

/// How full the queues and shares of the data thread are.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Queues {
    /// The shares of the buffer pool, in blocks: client payloads, partly covered blocks, the core's
    /// batches, data being applied, batches from peers, and connection buffers.
    pub memory: [Usage; 6],
    /// Blocks in read replies that have not been sent yet.
    pub read_answers: Usage,
    /// Operations in flight on the ring.
    pub operations: Usage,
    /// Disk operations in flight on the ring.
    pub disk_operations: Usage,
    /// Disk operations that wait for others to end.
    pub disk_waiting: u32,
    /// The age of the oldest pending disk operation, once it counts as hung; otherwise 0.
    pub disk_silent_nanos: u64,
    /// NBD connections, including those that are being closed.
    pub nbd_connections: Usage,
    /// Peer connections, including those that are being closed.
    pub peer_connections: Usage,
    /// Connections that wait for memory or for the core.
    pub starved: u32,
    /// Frames that wait to be sent, by node.
    pub peer_frames: [u32; NODES_MAX],
    /// The bound of each of `peer_frames`.
    pub peer_frames_max: u32,
    /// By node, when the oldest batch that the peer has not acknowledged was admitted; 0 if there
    /// is none.
    pub unacknowledged_since: [Time; NODES_MAX],
}

/// The control thread's handle to the data thread.
#[derive(Clone, Debug)]
pub struct DataHandle {
    /// Messages to the data thread.
    pub sender: std::sync::mpsc::Sender<ToData>,
    /// The eventfd that wakes the data thread.
    pub bell: Arc<EventFd>,
    /// The latest snapshot.
    pub snapshot: Arc<Mutex<Snapshot>>,
    /// The data thread's counters.
    pub meters: Arc<Meters>,
    /// The remedy for foreign stores, which is set at startup if there are any.
    pub stores_advice: Arc<OnceLock<String>>,
}

impl DataHandle {
    /// Sends a message and wakes the data thread. Returns `false` if that thread has ended.
    pub fn send(&self, message: ToData) -> bool {
        self.sender.send(message).is_ok() && self.bell.write(1).is_ok()
    }

    /// Returns a copy of the latest snapshot.
    pub fn snapshot(&self) -> Snapshot {
        self.snapshot
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
            .clone()
    }
}

/// The data thread's handle to the control thread.
#[derive(Debug)]
pub struct ControlHandle {
    /// Messages from the control thread.
    pub receiver: std::sync::mpsc::Receiver<ToData>,
    /// An eventfd that is readable while messages or commands are waiting.
    pub bell: Arc<EventFd>,
    /// The slot for the latest snapshot.
    pub snapshot: Arc<Mutex<Snapshot>>,
    /// The counters that the metrics report.
    pub meters: Arc<Meters>,
    /// Messages to the control thread. Unbounded, but only a handful per connection or command are
    /// ever sent.
    pub sender: mpsc::UnboundedSender<ToControl>,
}

/// Everything that the control thread needs to work with the data thread.
#[derive(Debug)]
#[non_exhaustive]
pub struct ControlEnd {
    /// Sends connections and configs, and reads the snapshot.
    pub data: DataHandle,
    /// Sends commands.
    pub commands: CommandSender,
    /// Sends calls about write leases and reservations.
    pub(crate) calls: CallSender,
    /// Receives the data thread's messages.
    pub from_data: mpsc::UnboundedReceiver<ToControl>,
}

/// Everything that the data thread needs to work with the control thread.
#[derive(Debug)]
#[non_exhaustive]
pub struct DataEnd {
    /// Receives connections and configs, and publishes the snapshot.
    pub control: ControlHandle,
    /// Receives commands.
    pub commands: CommandReceiver,
    /// Receives calls about write leases and reservations.
    pub calls: CallReceiver,
}

/// Creates the channels between a control thread and a data thread.
///
/// # Errors
/// Fails if the eventfd cannot be created.
pub fn connect() -> io::Result<(ControlEnd, DataEnd)> {
    let bell = Arc::new(EventFd::from_flags(
        EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK,
    )?);
    let (to_data, from_control) = std::sync::mpsc::channel();
    let (to_control, from_data) = mpsc::unbounded_channel();
    let (commands, command_queue) = CommandSender::new(Arc::clone(&bell));
    let (calls, call_queue) = CallSender::new(Arc::clone(&bell));
    let data = DataHandle {
        sender: to_data,
        bell,
        snapshot: Arc::default(),
        meters: Arc::default(),
        stores_advice: Arc::default(),
    };
    let data_end = DataEnd {
        control: ControlHandle {
            receiver: from_control,
            bell: Arc::clone(&data.bell),
            snapshot: Arc::clone(&data.snapshot),
            meters: Arc::clone(&data.meters),
            sender: to_control,
        },
        commands: command_queue,
        calls: call_queue,
    };
    Ok((
        ControlEnd {
            data,
            commands,
            calls,
            from_data,
        },
        data_end,
    ))
}

/// The id of a command while the core works on it.
pub type CommandId = AdminId;
