//! The data path: one thread that drives the core with one ring. All unsafe code is here.
//!
//! | module | purpose |
//! |---|---|
//! | `launch`, `event_loop` | the start of the thread, and its loop |
//! | [`client`], [`replies`] | an NBD connection and its reply queue |
//! | `access` | which plain client may write |
//! | [`peer`] | a connection to a peer |
//! | [`link`], [`stage`], [`sealed`] | a socket and its encryption |
//! | [`disk`], [`mod@file`] | I/O on journal, metadata, stores, checksums and stage |
//! | [`trouble`] | tracking of failed and hung disk operations |
//! | [`backing_files`], `undo_file` | creating and resizing files |
//! | [`summary`] | the checksum summary, which speeds up the next start |
//! | [`holes`] | allocation maps for BLOCK_STATUS |
//! | [`engine`] | the state that all connections share |
//! | [`ring`], [`tag`], [`slab`] | operations in flight, on io_uring or the plain engine |
//! | [`pool`], [`runs`] | buffer memory |
//! | `publisher`, [`admin`] | snapshots for, and commands from, the control thread |
//! | [`acks`], [`queues`] | peer latency and queue depths |
//! | [`flusher`] | protection from memory reclaim deadlocks |
//! | `exec` | descriptors and signals across a restart in place |
//! | `bpf`, `priority` | packet filters, priority and locked memory: system calls without a safe wrapper |
//! | `point_reads` | concurrent reads for the process that serves an undo point |
//! | `space_map` | the use of a mounted file system's space, for `replctl verify` |
//! | `thin` | thin storage below the files, and the free space of its pools |
//! | `tcp_info` | the kernel's state of a TCP connection |
//! | [`record`] | the I/O trace for power-cut tests |
//! | [`counting_allocator`] | the count of allocations for tests |

mod access;
pub mod acks;
pub mod admin;
pub mod backing_files;
mod bounds;
pub mod bpf;
pub mod client;
pub mod counting_allocator;
pub mod disk;
pub mod engine;
pub mod event_loop;
pub mod exec;
pub mod file;
pub mod flusher;
pub mod holes;
pub mod launch;
pub mod link;
pub mod peer;
pub mod point_reads;
pub mod pool;
mod precedence;
pub mod priority;
pub mod publisher;
pub mod queues;
pub mod record;
pub mod replies;
pub mod ring;
pub mod runs;
pub mod sealed;
pub mod slab;
pub mod space_map;
pub mod stage;
mod submission;
pub mod summary;
pub mod tag;
pub mod tcp_info;
pub mod thin;
pub mod trouble;
mod undo_file;

use std::io;
use std::path::PathBuf;

use crate::host::lossy;

use replicator::types::{BLOCK_BYTES_U64, Time};

use self::file::{BlockingReader, DirectFile, OpenError};
use self::pool::{Pool, PoolSizes};
use self::ring::RingError;

/// The maximum number of client requests in the core at one time.
pub const REQUESTS_MAX: u32 = 1024;

/// The maximum number of NBD connections in the transmission phase.
pub const CLIENTS_MAX: usize = 64;

/// The maximum number of peer connections, including those that are being closed.
pub const PEERS_MAX: usize = 16;

/// The maximum number of ring operations in flight: one poll of the wake-up eventfd, the disk
/// operations, a receive and a send for each connection, and a hang-up poll for each client.
pub const OPERATIONS_MAX: u32 = (1 + disk::OPERATIONS_MAX + 3 * CLIENTS_MAX + 2 * PEERS_MAX) as u32;

/// The minimum payload memory of the data path.
pub const MEMORY_BYTES_MIN: u64 = 64 << 20;

/// The size of the pool's connection share. It holds the buffers of all connections, the disks'
/// buffer of zeroes, and the bounce buffers for startup reads. The disks reuse the room of those.
const CONNECTION_BLOCKS: u32 = CLIENTS_MAX as u32 * (link::BULK_BLOCKS + stage::SEALED_BLOCKS + 1)
    + PEERS_MAX as u32 * (link::BULK_BLOCKS + stage::SEALED_BLOCKS + peer::FRAME_BLOCKS)
    + 5 * 256;

/// The resources for opening the core.
#[derive(Debug)]
pub struct Ground<'a> {
    /// A reader for the metadata file.
    pub meta: BlockingReader<'a>,
    /// A reader for the journal. A witness has none.
    pub journal: Option<BlockingReader<'a>>,
    /// The journal's size in bytes.
    pub journal_bytes: u64,
    /// A reader for the checksum file. A witness has none.
    pub sums: Option<BlockingReader<'a>>,
    /// The stores, indexed by volume id. A store that is missing or too small is `None`.
    pub stores: &'a [Option<DirectFile>],
    /// The buffer pool.
    pub pool: Pool,
    /// The current time.
    pub now: Time,
}

/// The reason why the data path cannot start or continue.
#[derive(Debug, thiserror::Error)]
pub enum ReactorError {
    /// The ring cannot be created, or has failed.
    #[error(transparent)]
    Ring(#[from] RingError),
    /// The buffer pool cannot be allocated.
    #[error(
        "cannot allocate {} MiB of memory for the data path: {error}; lower [policy] memory, or \
         raise the memory limit (ulimit -v, MemoryMax)",
        bytes >> 20
    )]
    Memory {
        /// The requested size.
        bytes: u64,
        /// The underlying error.
        #[source]
        error: io::Error,
    },
    /// A file or device cannot be used.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The checksum file or the stage is missing.
    #[error(
        "{path} is missing: it was removed, or this node was created by a version without \
         checksums. If the other nodes have the data (replctl status --all), replctl create \
         --wipe --seed discards this node's journal and keeps its stores"
    )]
    NoSideFile {
        /// The path of the file.
        path: PathBuf,
    },
    /// The checksum file or the stage is too short.
    #[error(
        "{path} is truncated: it has {bytes} bytes, and the volumes need {needed}. If the other \
         nodes have the data (replctl status --all), replctl create --wipe --seed discards this \
         node's journal and keeps its stores"
    )]
    SideFileTooSmall {
        /// The path of the file.
        path: PathBuf,
        /// The actual size.
        bytes: u64,
        /// The required size in bytes.
        needed: u64,
    },
    /// The core cannot be opened from the data on the disks.
    #[error("{0}")]
    Core(String),
    /// A system call failed unexpectedly.
    #[error(transparent)]
    Other(#[from] io::Error),
}

/// Returns the total size of the buffer pool for a configured `memory_bytes`.
pub fn data_path_bytes(memory_bytes: u64) -> u64 {
    let sizes = sizes(memory_bytes.max(MEMORY_BYTES_MIN));
    let parts = [
        sizes.client_blocks,
        sizes.edge_blocks,
        sizes.core_blocks,
        sizes.apply_blocks,
        sizes.peer_blocks,
        sizes.connection_blocks,
    ];
    parts.into_iter().map(u64::from).sum::<u64>() * BLOCK_BYTES_U64
}

/// Returns the kernel's estimate of the available memory (`MemAvailable`).
pub fn available_bytes() -> Option<u64> {
    lossy::parse::<procfs::Meminfo>("/proc/meminfo")?.mem_available
}

/// Divides `memory_bytes` into the pool's shares: 5/16 for clients, 5/16 for batches from peers,
/// 4/16 for the core and 2/16 for applying records to the stores.
pub fn sizes(memory_bytes: u64) -> PoolSizes {
    let blocks = memory_bytes / BLOCK_BYTES_U64;
    let part = |parts: u64| u32::try_from(blocks * parts / 16).unwrap_or(u32::MAX / 16);
    PoolSizes {
        client_blocks: part(5),
        edge_blocks: 2 * REQUESTS_MAX,
        core_blocks: part(4),
        apply_blocks: part(2),
        peer_blocks: part(5),
        connection_blocks: CONNECTION_BLOCKS,
    }
}
