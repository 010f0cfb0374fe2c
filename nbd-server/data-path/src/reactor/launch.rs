//! Starts the data thread. All setup that can fail happens here, before the event loop runs.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};

use replicator::event::Event;
use replicator::recover::{RecoverError, Recovered, recover_with};
use replicator::store::sums;
use replicator::types::Time;
use replicator::{Replica, ReplicaConfig};

use super::backing_files::BackingFiles;
use super::disk::{Disks, Files};
use super::engine::{self, Core};
use super::event_loop::{Parts, Server};
use super::file::{BlockingReader, DirectFile, OpenError};
use super::holes::Mapper;
use super::pool::{Pool, PoolBuffer};
use super::record::Recorder;
use super::ring::{Ring, RingError};
use super::{
    Ground, MEMORY_BYTES_MIN, OPERATIONS_MAX, ReactorError, data_path_bytes, sizes, summary,
};
use crate::channel::{DataEnd, UndoParams, Wording};

/// Another process that holds the memory for the data path, and frees it as this one takes it.
pub trait MemorySource: Send + Sync {
    /// Frees the memory for everything but the buffer pool, without waiting.
    fn free_first_pieces(&self);
    /// Frees one more piece of the buffer pool, and waits for that.
    fn free_piece(&self);
}

/// The parameters of the data path.
#[derive(Debug)]
pub struct Params {
    /// The journal's file or device; a witness has none.
    pub journal: Option<PathBuf>,
    /// The metadata file.
    pub meta: PathBuf,
    /// The stores, the checksum file and the stage.
    pub places: BackingFiles,
    /// The undo file, if the node has one.
    pub undo: Option<UndoParams>,
    /// The place of an undo file that an earlier config may have left behind.
    pub obsolete_undo: Option<PathBuf>,
    /// The memory for payloads. Connection buffers are allocated in addition.
    pub memory_bytes: u64,
    /// The maximum number of client requests in the core at one time.
    pub requests_max: u32,
    /// How long clients may wait for hung local disks before this node demotes itself, provided
    /// that another node could serve them.
    pub disk_timeout_ms: u32,
    /// The channel to the control thread.
    pub control: DataEnd,
    /// The recorder for the I/O trace.
    pub recorder: Recorder,
    /// The words for the core's refusals and log lines.
    pub word: Wording,
}

/// Opens the ring, the files and the pool, and calls `make_core` to recover the core from the
/// disks. Call this on the thread that will run the returned server, because the ring belongs to
/// the thread that creates it.
fn prepare(
    params: Params,
    standby: Option<Arc<dyn MemorySource>>,
    make_core: OpenReplica,
) -> Result<Server, ReactorError> {
    if let Some(standby) = &standby {
        standby.free_first_pieces();
    }
    let ring = Ring::new(OPERATIONS_MAX)?;
    tracing::info!("{}", ring.describe_engine());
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
    let mut server = Server::new(Parts {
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
        word: params.word,
    })?;
    server.open_undo(params.undo, params.obsolete_undo, params.meta);
    Ok(server)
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

/// Starts the data thread and waits until it is ready. After a restart in place, the thread takes
/// its memory from `standby`.
///
/// # Errors
/// The error's message names the fault and a remedy.
pub fn start(
    params: Params,
    standby: Option<Arc<dyn MemorySource>>,
    make_core: OpenReplica,
) -> Result<JoinHandle<Result<(), RingError>>, ReactorError> {
    let (ready, is_ready) = mpsc::channel();
    let thread = thread::Builder::new().name("data".to_owned());
    let handle = thread.spawn(move || match prepare(params, standby, make_core) {
        Ok(server) => {
            // The send cannot fail: the caller is blocked on the receiver.
            let _ = ready.send(Ok(()));
            server.run()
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

/// Recovers the core from the disks.
pub type OpenReplica = Box<dyn FnOnce(Ground<'_>) -> Result<Core, String> + Send>;

/// Scans a data node's journal and checksums. This function is not generic, so the core is compiled
/// in this crate, which is fully optimized. The crate of `repld` is not.
///
/// # Errors
/// See [`recover_with`].
#[inline(never)]
pub fn recover_data_node(
    sums_path: &Path,
    meta: &mut BlockingReader<'_>,
    journal: &mut BlockingReader<'_>,
    sums: &mut BlockingReader<'_>,
    config: &ReplicaConfig,
) -> Result<Recovered, RecoverError> {
    recover_with(summary::saved(sums_path), meta, journal, sums, config)
}

/// Opens the core, and gives it its first `events`. Like [`recover_data_node`], this function keeps generic
/// code in this crate.
#[inline(never)]
pub fn open_replica(
    config: ReplicaConfig,
    recovered: Recovered,
    pool: Pool,
    now: Time,
    seed: [u8; 32],
    events: Vec<Event<'_, PoolBuffer>>,
) -> Core {
    let mut replica = Replica::open(config, recovered, pool, now, seed);
    for event in events {
        replica.on_event(now, event);
    }
    replica
}
