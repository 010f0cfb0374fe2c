//! The state that the data thread publishes.

use std::sync::Arc;

use replicator::meta::volumes::Volumes;
use replicator::reservation::ReservationView;
use replicator::types::{NODES_MAX, NodeId, Time, VOLUMES_MAX};
use replicator::undo::driver::UndoView;
use replicator::view::contact::MajorityContact;
use replicator::view::{Diagnosis, View};
use replicator::write_lease::LeaseView;

use super::client_id::PlainClients;

/// The state that the data thread publishes.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    /// The core's own view.
    pub view: View,
    /// The codes behind the view's texts.
    pub diagnosis: Diagnosis,
    /// The write leases, by volume slot.
    pub write_leases: [Option<LeaseView>; VOLUMES_MAX],
    /// The plain writers and the clients that are kept from writing, by volume slot.
    pub plain_clients: [PlainClients; VOLUMES_MAX],
    /// The reservation that this node keeps, for itself or for another node.
    pub reservation: Option<ReservationView>,
    /// The latest unbroken contact with a majority of the voters.
    pub contact: MajorityContact,
    /// The state of the undo file.
    pub undo: UndoView,
    /// When the snapshot was published, on CLOCK_BOOTTIME; 0 before the first. An old snapshot
    /// means that the data thread hangs.
    pub at: Time,
    /// The volumes, as the stores have them.
    pub volumes: Arc<Volumes>,
    /// NBD connections in transmission, per volume.
    pub nbd_clients: [u32; VOLUMES_MAX],
    /// The engine of the ring; `None` before the first snapshot.
    pub io_engine: Option<IoEngine>,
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

impl Snapshot {
    /// Whether the data thread has published anything yet.
    pub fn is_published(&self) -> bool {
        self.at.0 != 0
    }

    /// Returns the reservation if the node with this index has it, and may still rely on it.
    pub fn reservation_of(&self, node: usize) -> Option<ReservationView> {
        let is_holder = |holder: NodeId| usize::from(holder.0) == node;
        self.reservation
            .filter(|r| r.holder.is_some_and(is_holder) && !r.is_ending)
    }
}

/// The means by which the data thread makes its system calls.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum IoEngine {
    /// io_uring, the default.
    IoUring,
    /// epoll and threads, where the host lacks or refuses io_uring.
    Plain,
}

impl IoEngine {
    /// Returns the name in the log and the status.
    pub fn name(self) -> &'static str {
        match self {
            Self::IoUring => "io_uring",
            Self::Plain => "plain",
        }
    }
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
