//! The channel between the control thread and the data thread.
//!
//! The control thread sends everything as [`ToData`] through one queue, so the data thread handles
//! it in the order of sending. Each message rings the *bell*, an eventfd that the data thread's
//! ring polls. The data thread reports events as [`ToControl`]. It also publishes one [`Snapshot`]
//! after each change, so that status requests are answered even while it hangs. It never waits for
//! the control thread: it only tries the snapshot's lock.

mod admission;
pub(crate) mod client_id;
mod damage;
mod error;
mod messages;
pub mod meters;
mod snapshot;

use std::io;
use std::sync::mpsc::{Receiver, Sender};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use nix::sys::eventfd::{EfdFlags, EventFd};
use replicator::io::AdminCommand;
use tokio::sync::{mpsc, oneshot};

pub use self::admission::{Admission, Opening};
pub use self::client_id::{ClientId, PlainClients, ProcessId, Program, Source};
pub use self::damage::DamageFlags;
pub use self::error::{AdminError, ExitCode, UnknownExitCode, Wording};
pub use self::messages::{
    AnswerReceiver, AnswerSender, Stream, Taking, ToControl, ToData, UndoParams,
};
use self::meters::Meters;
pub use self::snapshot::{IoEngine, Queues, Snapshot, Trouble, Usage};

/// The control thread's handle to the data thread.
#[derive(Clone, Debug)]
pub struct DataHandle {
    sender: Sender<ToData>,
    /// Readable while messages are waiting.
    pub bell: Arc<EventFd>,
    /// The latest snapshot.
    pub snapshot: Arc<Mutex<Snapshot>>,
    /// The data thread's counters.
    pub meters: Arc<Meters>,
    /// The peers whose data has arrived damaged.
    pub damage: Arc<DamageFlags>,
    /// The remedy for foreign stores, which is set at startup if there are any.
    pub stores_advice: Arc<OnceLock<String>>,
}

impl DataHandle {
    /// Sends a message and wakes the data thread. Returns `false` if that thread has ended.
    pub fn send(&self, message: ToData) -> bool {
        self.sender.send(message).is_ok() && self.bell.write(1).is_ok()
    }

    /// Sends a command.
    pub fn command(&self, command: AdminCommand) -> AnswerReceiver {
        let (answer, receiver) = oneshot::channel();
        // If the data thread has ended, `answer` is dropped, and `receiver` reports that.
        self.send(ToData::Command { command, answer });
        receiver
    }

    /// Returns a copy of the latest snapshot.
    pub fn snapshot(&self) -> Snapshot {
        self.snapshot
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }
}

/// The control thread's end of the channel.
#[derive(Debug)]
pub struct ControlEnd {
    /// Sends messages, and reads the snapshot.
    pub data: DataHandle,
    /// Receives the data thread's messages.
    pub from_data: mpsc::UnboundedReceiver<ToControl>,
}

/// The data thread's end of the channel.
#[derive(Debug)]
pub struct DataEnd {
    /// Receives the control thread's messages.
    pub receiver: Receiver<ToData>,
    /// Readable while messages are waiting.
    pub bell: Arc<EventFd>,
    /// The latest snapshot.
    pub snapshot: Arc<Mutex<Snapshot>>,
    /// The data thread's counters.
    pub meters: Arc<Meters>,
    /// The peers whose data has arrived damaged.
    pub damage: Arc<DamageFlags>,
    /// Unbounded, but only a handful of messages are ever sent for each connection or command.
    pub sender: mpsc::UnboundedSender<ToControl>,
}

/// Creates the channel between a control thread and a data thread.
///
/// # Errors
/// Fails if the eventfd cannot be created.
pub fn connect() -> io::Result<(ControlEnd, DataEnd)> {
    let bell = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?;
    Ok(connect_with(Arc::new(bell), Arc::default()))
}

/// Creates a channel that uses an existing bell and existing meters.
pub fn connect_with(bell: Arc<EventFd>, meters: Arc<Meters>) -> (ControlEnd, DataEnd) {
    let (to_data, receiver) = std::sync::mpsc::channel();
    let (sender, from_data) = mpsc::unbounded_channel();
    let snapshot = Arc::default();
    let damage = Arc::default();
    let data = DataHandle {
        sender: to_data,
        bell: Arc::clone(&bell),
        snapshot: Arc::clone(&snapshot),
        meters: Arc::clone(&meters),
        damage: Arc::clone(&damage),
        stores_advice: Arc::default(),
    };
    (
        ControlEnd { data, from_data },
        DataEnd {
            receiver,
            bell,
            snapshot,
            meters,
            damage,
            sender,
        },
    )
}
