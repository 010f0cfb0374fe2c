//! The released ways to start a data thread, and the parts of it that name the released channel.

#![allow(deprecated)]

use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;

use super::handle::{CallReceiver, CommandReceiver, ControlHandle, relay};
use crate::channel;
use crate::reactor::backing_files::BackingFiles;
use crate::reactor::engine::Core;
use crate::reactor::record::Recorder;
use crate::reactor::ring::RingError;
use crate::reactor::{Ground, ReactorError, launch};
use crate::restart::Standby;

/// The parameters of the data path.
#[derive(Debug)]
pub struct ReactorParams {
    /// The journal's file or device; a witness has none.
    pub journal: Option<PathBuf>,
    /// The metadata file.
    pub meta: PathBuf,
    /// The stores, the checksum file and the stage.
    pub places: BackingFiles,
    /// The memory for payloads. Connection buffers are allocated in addition.
    pub memory_bytes: u64,
    /// The maximum number of client requests in the core at one time.
    pub requests_max: u32,
    /// How long clients may wait for hung local disks before this node demotes itself, provided
    /// that another node could serve them.
    pub disk_timeout_ms: u32,
    /// The channels to the control thread.
    pub control: ControlHandle,
    /// The recorder for the I/O trace.
    pub recorder: Recorder,
}

impl ReactorParams {
    /// Returns the current parameters, and the two ends that a relay has to connect.
    fn current(self) -> (launch::Params, ControlHandle, channel::ControlEnd) {
        let (end, control) = channel_beside(&self.control);
        let params = launch::Params {
            journal: self.journal,
            meta: self.meta,
            places: self.places,
            undo: None,
            obsolete_undo: None,
            memory_bytes: self.memory_bytes,
            requests_max: self.requests_max,
            disk_timeout_ms: self.disk_timeout_ms,
            recorder: self.recorder,
            control,
        };
        (params, self.control, end)
    }
}

fn channel_beside(control: &ControlHandle) -> (channel::ControlEnd, channel::DataEnd) {
    channel::connect_with(Arc::clone(&control.bell), Arc::clone(&control.meters))
}

/// Opens the ring, the files and the pool, and calls `make_core` to recover the core from the
/// disks. Call this on the thread that will run the returned server, because the ring belongs to
/// the thread that creates it.
///
/// # Errors
/// The error's message names the fault and a remedy.
pub fn prepare<C: Core>(
    params: ReactorParams,
    make_core: impl FnOnce(Ground<'_>) -> Result<C, String>,
) -> Result<server::Server<C>, ReactorError> {
    let (params, control, end) = params.current();
    let inner = launch::prepare(params, None, make_core)?;
    Ok(server::Server::around(inner, control, end))
}

/// Starts the data thread and waits until it is ready.
///
/// # Errors
/// See [`prepare`].
pub fn start<C: Core + 'static>(
    params: ReactorParams,
    commands: CommandReceiver,
    make_core: impl FnOnce(Ground<'_>) -> Result<C, String> + Send + 'static,
) -> Result<JoinHandle<Result<(), RingError>>, ReactorError> {
    start_with(params, (commands, CallReceiver::default()), None, make_core)
}

/// Like [`start`], for a data thread that also takes calls about write leases. After a restart in
/// place, it takes its memory from `standby`.
///
/// # Errors
/// See [`prepare`].
pub fn start_with<C: Core + 'static>(
    params: ReactorParams,
    queues: (CommandReceiver, CallReceiver),
    standby: Option<Arc<Standby>>,
    make_core: impl FnOnce(Ground<'_>) -> Result<C, String> + Send + 'static,
) -> Result<JoinHandle<Result<(), RingError>>, ReactorError> {
    let (params, control, end) = params.current();
    relay::to_data_thread(control, queues, end)?;
    launch::start(params, standby.map(|standby| standby as _), make_core)
}

/// Starts a data thread that has no command queue, and takes commands as `ToData::Command`.
///
/// # Errors
/// As [`start`].
#[deprecated(note = "use `reactor::start`")]
pub fn spawn<C: Core + 'static>(
    params: ReactorParams,
    make_core: impl FnOnce(Ground<'_>) -> Result<C, String> + Send + 'static,
) -> Result<JoinHandle<Result<(), RingError>>, ReactorError> {
    start(params, std::sync::mpsc::channel().1, make_core)
}

/// The former name of [`crate::reactor::backing_files`].
#[deprecated(note = "renamed to `backing_files`")]
pub mod places {
    pub use crate::host::inspect::device_is_blank;
    use crate::reactor::backing_files::BackingFiles;
    pub use crate::reactor::backing_files::{Finder, Moved, Movers, Opened, Store, Wanted};

    /// The former name of [`BackingFiles`].
    #[deprecated(note = "renamed to `backing_files::BackingFiles`")]
    pub type Places = BackingFiles;
}

/// The event loop of the data thread.
pub mod server {
    use super::*;
    use crate::reactor::disk::Disks;
    use crate::reactor::event_loop;
    use crate::reactor::holes::Mapper;
    use crate::reactor::pool::Pool;
    use crate::reactor::ring::Ring;
    use crate::reactor::tag::Tag;

    /// The components from which a [`Server`] is built.
    #[derive(Debug)]
    pub struct Parts<C> {
        /// The replication state machine.
        pub core: C,
        /// A ring with no operations in flight.
        pub ring: Ring<Tag>,
        /// The node's open files.
        pub disks: Disks,
        /// The buffer pool.
        pub pool: Pool,
        /// The handle to the threads that build allocation maps.
        pub mapper: Mapper,
        /// The maximum number of client requests in the core at one time.
        pub requests_max: u32,
        /// How long clients may wait for hung local disks before this node demotes itself, provided
        /// that another node could serve them.
        pub disk_timeout_ms: u32,
        /// The path of the checksum summary.
        pub summary: PathBuf,
        /// The channels to the control thread.
        pub control: ControlHandle,
        /// The recorder for the I/O trace.
        pub recorder: Recorder,
    }

    /// The data thread's state.
    #[derive(Debug)]
    pub struct Server<C> {
        inner: event_loop::Server<C>,
        control: ControlHandle,
        queues: (CommandReceiver, CallReceiver),
        end: channel::ControlEnd,
    }

    impl<C: Core> Server<C> {
        /// Creates a server; [`Server::run`] starts it.
        ///
        /// # Errors
        /// Fails if the descriptor of the wake-up eventfd cannot be duplicated.
        pub fn new(parts: Parts<C>) -> std::io::Result<Self> {
            let (end, control) = channel_beside(&parts.control);
            let inner = event_loop::Server::new(event_loop::Parts {
                core: parts.core,
                ring: parts.ring,
                disks: parts.disks,
                pool: parts.pool,
                mapper: parts.mapper,
                requests_max: parts.requests_max,
                disk_timeout_ms: parts.disk_timeout_ms,
                summary: parts.summary,
                recorder: parts.recorder,
                control,
            })?;
            Ok(Self::around(inner, parts.control, end))
        }

        pub(super) fn around(
            inner: event_loop::Server<C>,
            control: ControlHandle,
            end: channel::ControlEnd,
        ) -> Self {
            let queues = (std::sync::mpsc::channel().1, CallReceiver::default());
            Self {
                inner,
                control,
                queues,
                end,
            }
        }

        /// Sets the queue from which the server takes commands. A new server has none.
        #[must_use]
        pub fn with_commands(mut self, queue: CommandReceiver) -> Self {
            self.queues.0 = queue;
            self
        }

        /// Sets the queue of calls about write leases and reservations. A new server has none.
        #[must_use]
        pub fn with_calls(mut self, queue: CallReceiver) -> Self {
            self.queues.1 = queue;
            self
        }

        /// Runs the event loop until a stop command has completed.
        ///
        /// # Errors
        /// Fails if the ring breaks.
        ///
        /// # Panics
        /// Panics if no thread can be started.
        pub fn run(self) -> Result<(), RingError> {
            relay::to_data_thread(self.control, self.queues, self.end).expect("a thread");
            self.inner.run()
        }
    }
}

/// Publishes the data thread's snapshot, and notifies the control thread of significant changes.
pub mod publish {
    use std::sync::Mutex;

    use replicator::meta::volumes::Volumes;
    use replicator::types::{Time, VOLUMES_MAX};
    use replicator::view::{Diagnosis, View};
    use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

    use super::*;
    use crate::channel::{Queues, ToControl, Trouble};
    use crate::reactor::pool::Pool;
    use crate::reactor::publisher;
    pub use crate::reactor::publisher::HEARTBEAT_NANOS;

    /// Keeps the snapshot up to date.
    #[derive(Debug)]
    pub struct Publisher {
        inner: publisher::Publisher,
        slot: Arc<Mutex<channel::Snapshot>>,
        events: UnboundedReceiver<ToControl>,
    }

    impl Publisher {
        /// Creates a publisher that reports the memory usage of `pool`.
        pub fn new(pool: Pool) -> Self {
            let (slot, (sender, events)) = (Arc::default(), unbounded_channel());
            let inner = publisher::Publisher::new(pool, Arc::clone(&slot), sender);
            Self {
                inner,
                slot,
                events,
            }
        }

        /// Returns the time at which the next snapshot is due, even if nothing happens.
        pub fn due(&self) -> Time {
            self.inner.due()
        }

        /// Registers the end of a turn, and returns whether [`Publisher::publish`] should be called
        /// now. Set `has_answers` if a command's answer is ready.
        pub fn turn_ended(&mut self, now: Time, has_answers: bool) -> bool {
            self.inner.turn_ended(now, has_answers)
        }

        /// Replaces the snapshot.
        pub fn publish(
            &mut self,
            now: Time,
            view: View,
            (nbd_clients, volumes): ([u32; VOLUMES_MAX], &Arc<Volumes>),
            queues: impl FnOnce() -> Queues,
            trouble: &Trouble,
            (control, _about_to_wait): (&ControlHandle, bool),
        ) {
            let state = publisher::State {
                contact: Default::default(),
                view,
                diagnosis: Diagnosis::default(),
                write_leases: Default::default(),
                plain_clients: Default::default(),
                reservation: None,
                undo: Default::default(),
                nbd_clients,
                volumes,
                trouble,
            };
            self.inner.publish(now, state, queues);
            *relay::locked(&control.snapshot) = relay::released(relay::locked(&self.slot).clone());
            if let Ok(event) = self.events.try_recv() {
                // The control thread may have exited.
                let _ = control.sender.send(event);
            }
        }
    }
}
