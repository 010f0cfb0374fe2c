//! The data path: one thread that drives the core with one io_uring. All unsafe code is here.
//!
//! | module | purpose |
//! |---|---|
//! | [`server`] | the event loop |
//! | [`client`], [`replies`] | an NBD connection and its reply queue |
//! | [`peer`] | a connection to a peer |
//! | [`link`], [`stage`], [`sealed`] | a socket and its encryption |
//! | [`disk`], [`mod@file`] | I/O on journal, metadata, stores, checksums and stage |
//! | [`trouble`] | tracking of failed and hung disk operations |
//! | [`backing_files`] | creating and resizing files |
//! | [`summary`] | the checksum summary, which speeds up the next start |
//! | [`holes`] | allocation maps for BLOCK_STATUS |
//! | [`engine`] | the state that all connections share |
//! | [`ring`], [`tag`], [`slab`] | operations in flight |
//! | [`pool`], [`runs`] | buffer memory |
//! | [`publish`], [`admin`] | snapshots for, and commands from, the control thread |
//! | [`acks`], [`queues`] | peer latency and queue depths |
//! | [`flusher`] | protection from memory reclaim deadlocks |
//! | `exec` | descriptors and signals across a restart in place |
//! | [`record`] | the I/O trace for power-cut tests |
//!
//! All setup that can fail happens in [`prepare`], on the thread that then runs the returned
//! server. [`start`] does both on a new thread.

pub mod acks;
pub mod admin;
pub mod backing_files;
pub mod client;
pub mod disk;
pub mod engine;
pub(crate) mod exec;
pub mod file;
pub mod flusher;
pub mod holes;
pub mod link;
pub mod peer;
pub mod pool;
pub mod publish;
pub mod queues;
pub mod record;
pub mod replies;
pub mod ring;
pub mod runs;
pub mod sealed;
pub mod server;
pub mod slab;
pub mod stage;
pub mod summary;
pub mod tag;
pub mod trouble;
mod turn_clock;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};

use replicator::store::sums;
use replicator::types::{BLOCK_BYTES_U64, Time};

use self::backing_files::BackingFiles;
use self::disk::{Disks, Files};
use self::engine::Core;
use self::file::{BlockingReader, DirectFile, OpenError};
use self::holes::Mapper;
use self::pool::{Pool, PoolSizes};
use self::record::Recorder;
use self::ring::{Ring, RingError};
use self::server::{Parts, Server};
#[allow(deprecated)]
pub use crate::compat::commands::spawn;
#[allow(deprecated)]
pub use crate::compat::places;
use crate::handle::{CallReceiver, CommandReceiver, ControlHandle};
use crate::restart::Standby;

/// The maximum number of NBD connections in the transmission phase.
pub const CLIENTS_MAX: usize = 64;

/// The maximum number of peer connections, including those that are being closed.
pub const PEERS_MAX: usize = 16;

/// The maximum number of ring operations in flight: one poll of the wake-up eventfd, the disk
/// operations, a receive and a send for each connection, and a hang-up poll for each client.
pub const OPERATIONS_MAX: u32 = (1 + disk::OPERATIONS_MAX + 3 * CLIENTS_MAX + 2 * PEERS_MAX) as u32;

/// The minimum payload memory of the data path.
pub const MEMORY_BYTES_MIN: u64 = 64 << 20;

/// The maximum number of client requests in the core at one time.
pub const REQUESTS_MAX: u32 = 1024;

/// The size of the pool's connection share. It holds the buffers of all connections, the disks'
/// buffer of zeroes, and the bounce buffers for startup reads.
const CONNECTION_BLOCKS: u32 = CLIENTS_MAX as u32 * (link::BULK_BLOCKS + stage::SEALED_BLOCKS + 1)
    + PEERS_MAX as u32 * (link::BULK_BLOCKS + stage::SEALED_BLOCKS + peer::FRAME_BLOCKS)
    + 5 * 256;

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

/// The resources that [`prepare`] provides for opening the core.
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
    /// io_uring is unavailable or has failed.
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

/// Opens the ring, the files and the pool, and calls `make_core` to recover the core from the
/// disks. Call this on the thread that will run the returned server, because the ring belongs to
/// the thread that creates it.
///
/// # Errors
/// The error's message names the fault and a remedy.
pub fn prepare<C: Core>(
    params: ReactorParams,
    make_core: impl FnOnce(Ground<'_>) -> Result<C, String>,
) -> Result<Server<C>, ReactorError> {
    prepare_with(params, None, make_core)
}

fn prepare_with<C: Core>(
    params: ReactorParams,
    standby: Option<Arc<Standby>>,
    make_core: impl FnOnce(Ground<'_>) -> Result<C, String>,
) -> Result<Server<C>, ReactorError> {
    if let Some(standby) = &standby {
        standby.free_first_pieces();
    }
    let ring = Ring::new(OPERATIONS_MAX)?;
    if ring.defers_work() {
        tracing::info!("io_uring uses SINGLE_ISSUER and DEFER_TASKRUN");
    } else {
        tracing::info!(
            "io_uring runs without SINGLE_ISSUER and DEFER_TASKRUN, which this kernel lacks"
        );
    }
    let journal = params
        .journal
        .as_deref()
        .map(DirectFile::open)
        .transpose()?;
    let meta = DirectFile::open(&params.meta)?;
    let places = params.places;
    let mut stores = Vec::with_capacity(places.stores.len());
    for place in &places.stores {
        let Some(place) = place else {
            stores.push(None);
            continue;
        };
        // A missing store is not fatal: the node starts and reports it in its status.
        let store = match DirectFile::open(&place.path) {
            Err(error) if error.is_absence() => None,
            other => Some(other?),
        };
        stores.push(store.filter(|store| store.bytes() >= place.bytes));
    }
    let open = |path: &Option<PathBuf>, bytes| {
        let open = |path: &PathBuf| open_side(path, bytes);
        path.as_ref().map(open).transpose()
    };
    let sums = open(&places.sums, sums::file_bytes(places.sizes()))?;
    let stage = open(&places.stage, places.sizes().sum())?;
    let memory_bytes = params.memory_bytes.max(MEMORY_BYTES_MIN);
    let no_memory = |error| ReactorError::Memory {
        bytes: data_path_bytes(memory_bytes),
        error,
    };
    let make_room = || standby.iter().for_each(|standby| standby.free_piece());
    let pool = Pool::with_source(&sizes(memory_bytes), &make_room).map_err(no_memory)?;
    let used_up = || no_memory(io::ErrorKind::OutOfMemory.into());
    let core = make_core(Ground {
        meta: BlockingReader::new(&meta, &pool).ok_or_else(used_up)?,
        journal: match &journal {
            Some(journal) => Some(BlockingReader::new(journal, &pool).ok_or_else(used_up)?),
            None => None,
        },
        journal_bytes: journal.as_ref().map_or(0, DirectFile::bytes),
        sums: match &sums {
            Some(sums) => Some(BlockingReader::new(sums, &pool).ok_or_else(used_up)?),
            None => None,
        },
        stores: &stores,
        pool: pool.clone(),
        now: engine::now(),
    })
    .map_err(ReactorError::Core)?;
    let files = Files {
        meta,
        journal,
        stores,
        sums,
        stage,
    };
    let timeout_nanos = u64::from(params.disk_timeout_ms) * 1_000_000;
    let disks = Disks::new(files, &pool, timeout_nanos)
        .ok_or_else(used_up)?
        .recorded(params.recorder.clone())
        .metered(Arc::clone(&params.control.meters));
    let mapper = Mapper::start(&places.paths(), &params.control.bell)?;
    let disks = disks.at(places, params.control.bell.clone());
    Ok(Server::new(Parts {
        core,
        ring,
        disks,
        pool,
        mapper,
        requests_max: params.requests_max,
        disk_timeout_ms: params.disk_timeout_ms,
        summary: params.meta.with_file_name(sums::SUMMARY_FILE),
        control: params.control,
        recorder: params.recorder,
    })?)
}

/// Opens the checksum file or the stage. A file shorter than `needed` is rejected, because its
/// contents cannot be trusted.
fn open_side(path: &Path, needed: u64) -> Result<DirectFile, ReactorError> {
    let file = match DirectFile::open(path) {
        Err(OpenError::Other { path, error }) if error.kind() == io::ErrorKind::NotFound => {
            return Err(ReactorError::NoSideFile { path });
        }
        other => other?,
    };
    if file.bytes() < needed {
        return Err(ReactorError::SideFileTooSmall {
            path: path.to_owned(),
            bytes: file.bytes(),
            needed,
        });
    }
    Ok(file)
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
    (commands, calls): (CommandReceiver, CallReceiver),
    standby: Option<Arc<Standby>>,
    make_core: impl FnOnce(Ground<'_>) -> Result<C, String> + Send + 'static,
) -> Result<JoinHandle<Result<(), RingError>>, ReactorError> {
    let (ready, is_ready) = mpsc::channel();
    let thread = thread::Builder::new().name("data".to_owned());
    let handle = thread.spawn(move || match prepare_with(params, standby, make_core) {
        Ok(server) => {
            // The send cannot fail: the caller is blocked on the receiver.
            let _ = ready.send(Ok(()));
            server.with_commands(commands).with_calls(calls).run()
        }
        Err(error) => {
            let _ = ready.send(Err(error));
            Ok(())
        }
    })?;
    match is_ready.recv() {
        Ok(Ok(())) => Ok(handle),
        Ok(Err(error)) => Err(error),
        Err(_) => Err(ReactorError::Core(
            "the data thread exited during startup".to_owned(),
        )),
    }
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
    let text = std::fs::read_to_string("/proc/meminfo").ok()?;
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix("MemAvailable:"))?;
    let kib: u64 = line.trim().strip_suffix(" kB")?.trim().parse().ok()?;
    Some(kib << 10)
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
