//! The released channel between a control thread and a data thread.
//!
//! `repld` no longer uses these types. A thread that is started with them gets the current channel,
//! and a relay that converts between the two. The relay delays messages and snapshots by about a
//! millisecond. It passes on an answer or an event only after the snapshot that belongs to it.

#![allow(deprecated)]

pub(super) mod relay;

use std::io;
use std::sync::{Arc, Mutex, OnceLock};

use nix::sys::eventfd::{EfdFlags, EventFd};
use replicator::ReplicaConfig;
use replicator::meta::volumes::Volumes;
use replicator::types::{AdminId, NodeId, Time, VOLUMES_MAX, VolumeId};
use replicator::view::View;
use replicator::wire::numbers::Numbers;
use tokio::sync::{mpsc, oneshot};

pub use self::relay::CallReceiver;
use self::relay::CallSender;
pub use super::commands::{DataCommand, DataError};
pub use super::queue::{CommandReceiver, CommandSender, Queued};
use crate::channel::meters::Meters;
pub use crate::channel::{AnswerReceiver, AnswerSender, Queues, Stream, ToControl, Trouble, Usage};
use crate::nbd::Terms;
use crate::tls::Encryption;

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
    Command {
        /// The command.
        command: DataCommand,
        /// The sender of its answer.
        answer: oneshot::Sender<Result<(), DataError>>,
    },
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
    pub(super) calls: CallSender,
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
    let (calls, call_queue) = CallSender::new();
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
