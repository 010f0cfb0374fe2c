//! The one door between the control thread and the data thread.
//!
//! The control thread sends [`ToData`] messages and rings the data thread's bell (an eventfd that its ring polls).
//! The data thread answers operators through their [`oneshot`] senders, reports what the control thread has to act
//! upon as [`ToControl`], and publishes a [`Snapshot`] whenever something changes, so that status is answered also when the data
//! thread hangs. The data thread never waits for the control thread: it only ever tries the lock.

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
    /// Whether who is at the other end is on this host, for certain.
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

/// What the control thread tells the data thread.
#[derive(Debug)]
pub enum ToData {
    /// A client has negotiated.
    Client {
        /// Its socket.
        stream: Stream,
        /// Its encryption.
        tls: Option<Encryption>,
        /// The export it chose.
        volume: VolumeId,
        /// What else was agreed on.
        terms: Terms,
        /// Bytes that were read past the negotiation.
        leftover: Vec<u8>,
    },
    /// A peer has said hello, and the hellos fit.
    Peer {
        /// Its socket.
        stream: Stream,
        /// Its encryption.
        tls: Option<Encryption>,
        /// Who it is.
        peer: NodeId,
        /// Its feature level.
        level: u16,
        /// How its numbers of nodes translate into this node's.
        numbers: Numbers,
        /// Bytes that were read past the hello.
        leftover: Vec<u8>,
    },
    /// What a connected peer's numbers are by now: its config has changed, or this node's.
    PeerKnows {
        /// Which.
        peer: NodeId,
        /// Its feature level.
        level: u16,
        /// How its numbers of nodes translate into this node's.
        numbers: Numbers,
    },
    /// The config has changed.
    Config {
        /// The core's part of it.
        replica: Box<ReplicaConfig>,
        /// The nodes that it has no more.
        gone: Vec<NodeId>,
        /// How long clients wait for this node's disks while another node could serve them, in milliseconds.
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

/// What the data thread tells the control thread.
#[derive(Debug)]
pub enum ToControl {
    /// The connection to this peer ended; dial again or await it, if it is wanted.
    PeerDown {
        /// Which.
        peer: NodeId,
        /// How many of it the data thread has been given: with more there is a newer one on its way.
        given: u64,
    },
    /// Whether this peer is to be dialled and accepted (`connect`), or not (`disconnect`).
    Reach {
        /// Which.
        peer: NodeId,
        /// Whether to.
        wanted: bool,
    },
    /// The connection to this peer was ended for something that does not pass by itself: it is not dialled nor accepted until an
    /// operator connects again.
    StandAlone {
        /// Which.
        peer: NodeId,
        /// What it was.
        why: DropReason,
    },
    /// State changed in a way that status watchers and `events` want to see: read the snapshot.
    Changed,
    /// The data thread has ended. `failed` says why if it was not asked to.
    Ended {
        /// Why.
        failed: Option<String>,
    },
}

/// What is wrong with the disks of this node.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Trouble {
    /// What failed, of which file or device, and why; the worst since the start.
    pub failure: Option<Arc<str>>,
    /// What to do about that.
    pub advice: &'static str,
    /// Which operation is not answered.
    pub silence: Option<Arc<str>>,
}

/// What the data thread publishes of itself.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    /// The core's own view.
    pub view: View,
    /// When it was published, on CLOCK_BOOTTIME: older than a moment means that the data thread hangs.
    pub at: Time,
    /// The volumes, as the stores have them.
    pub volumes: Arc<Volumes>,
    /// NBD connections in transmission, per volume.
    pub nbd_clients: [u32; VOLUMES_MAX],
    /// Whether the memory of the data path is locked.
    pub memory_locked: bool,
    /// Whether its buffers are registered with the ring.
    pub buffers_registered: bool,
    /// Bytes of memory set aside for the data path.
    pub memory_bytes: u64,
    /// Bytes of it in use.
    pub memory_used_bytes: u64,
    /// How full the data thread's queues are.
    pub queues: Queues,
    /// What is wrong with the disks.
    pub trouble: Trouble,
}

/// How much of something bounded is used.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Usage {
    /// How much is used.
    pub used: u32,
    /// How much there is.
    pub limit: u32,
}

/// How full the queues and shares of the data thread are.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Queues {
    /// The shares of the memory, in blocks: what clients send and read, blocks that they cover in part, batches of the core, what is being applied, batches of peers,
    /// connections' own buffers.
    pub memory: [Usage; 6],
    /// Blocks of answers to reads that were not sent yet.
    pub read_answers: Usage,
    /// Operations that the ring has.
    pub operations: Usage,
    /// Disk operations that the ring has.
    pub disk_operations: Usage,
    /// Disk operations that wait for others to end.
    pub disk_waiting: u32,
    /// How long the oldest disk operation has not been answered, in nanoseconds, once that is noteworthy.
    pub disk_silent_nanos: u64,
    /// NBD connections, those on their way out included.
    pub nbd_connections: Usage,
    /// Connections to peers, those on their way out included.
    pub peer_connections: Usage,
    /// Connections that wait for memory or for the core.
    pub starved: u32,
    /// Frames that wait to be sent, by node.
    pub peer_frames: [u32; NODES_MAX],
    /// The bound of each of `peer_frames`.
    pub peer_frames_max: u32,
    /// Since when a peer has not acknowledged something, by node; the beginning of time if it has acknowledged everything.
    pub unacknowledged_since: [Time; NODES_MAX],
}

/// The control thread's end.
#[derive(Clone, Debug)]
pub struct DataHandle {
    /// Messages to the data thread.
    pub sender: std::sync::mpsc::Sender<ToData>,
    /// Rings the data thread's bell.
    pub bell: Arc<EventFd>,
    /// What it published last.
    pub snapshot: Arc<Mutex<Snapshot>>,
    /// What it counts.
    pub meters: Arc<Meters>,
    /// What to do about stores that are not those that this node wrote, once that is known.
    pub stores_advice: Arc<OnceLock<String>>,
}

impl DataHandle {
    /// Sends a message and rings the bell. `false` if the data thread has ended.
    pub fn send(&self, message: ToData) -> bool {
        self.sender.send(message).is_ok() && self.bell.write(1).is_ok()
    }

    /// What the data thread published last.
    pub fn snapshot(&self) -> Snapshot {
        self.snapshot
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
            .clone()
    }
}

/// The data thread's end.
#[derive(Debug)]
pub struct ControlHandle {
    /// Messages from the control thread.
    pub receiver: std::sync::mpsc::Receiver<ToData>,
    /// Readable when there are messages.
    pub bell: Arc<EventFd>,
    /// Where to publish.
    pub snapshot: Arc<Mutex<Snapshot>>,
    /// Where to count.
    pub meters: Arc<Meters>,
    /// Messages to the control thread. Unbounded, but only a handful per connection or command are ever sent.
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
    };
    Ok((
        ControlEnd {
            data,
            commands,
            from_data,
        },
        data_end,
    ))
}

/// Names for commands on their way through the core.
pub type CommandId = AdminId;
