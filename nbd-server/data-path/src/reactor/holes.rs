//! Builds allocation maps: which parts of a volume hold data, and which read as zeroes.
//!
//! A map has two sources. First the data thread gets the blocks with unapplied changes from the
//! core. Then `lseek(2)` with SEEK_DATA and SEEK_HOLE on the store fills the gaps. This order
//! ensures that each extent was true at some time between request and reply (see
//! [`Replica::unapplied`](replicator::Replica::unapplied)). Devices and file systems without holes
//! are reported as all data.
//!
//! `lseek` can block, so each volume has its own mapper thread, and a hung store does not delay the
//! others. A connection has at most one pending request. The queues are sized for that, so the data
//! thread neither blocks nor allocates.

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

use arrayvec::ArrayVec;
use nix::errno::Errno;
use nix::sys::eventfd::EventFd;
use nix::unistd::{Whence, lseek};
use repl_nbd::protocol::{STATE_HOLE, STATE_ZERO};
use repl_nbd::{Extent, Extents};
use replicator::types::{BLOCK_BYTES_U64, VOLUMES_MAX, VolumeId};
use replicator::view::{Contents, Unapplied};

use super::CLIENTS_MAX;

/// The maximum number of unapplied parts in one map. If there are more, the map ends early.
pub const COVER_MAX: usize = 64;

/// The unapplied parts of a range, in ascending order.
pub type Cover = ArrayVec<Unapplied, COVER_MAX>;

/// A request for an allocation map.
#[derive(Debug)]
pub struct Question {
    /// The slab key of the client's connection.
    pub client: u32,
    /// The volume to map.
    pub volume: VolumeId,
    /// The start of the range in bytes.
    pub offset: u64,
    /// The length of the range in bytes; never 0.
    pub len: u64,
    /// Whether the client requested only the first extent.
    pub one: bool,
    /// The parts of the range that the core has not applied to the store yet.
    pub cover: Cover,
}

/// The result of a [`Question`].
#[derive(Debug)]
pub struct Mapped {
    /// The slab key of the client's connection.
    pub client: u32,
    /// The map, with at least one extent.
    pub extents: Box<Extents>,
}

/// The stack size of a mapper thread: enough for the largest map and a few calls.
const STACK_BYTES: usize = 256 << 10;

/// The stores, indexed by volume id. They are opened separately, because `lseek` moves the position
/// of an open file.
type Stores = Mutex<Vec<Option<Arc<File>>>>;

/// The data thread's handle to the mapper threads.
#[derive(Debug)]
pub struct Mapper {
    /// The request queues, indexed by volume id.
    questions: [SyncSender<Question>; VOLUMES_MAX],
    answers: Receiver<Mapped>,
    stores: Arc<Stores>,
}

/// Opens the stores. A store that cannot be opened is reported as all data.
fn open_stores(stores: &[Option<PathBuf>]) -> Vec<Option<Arc<File>>> {
    let open = |path: &Option<PathBuf>| {
        let file = path.as_ref().and_then(|p| File::open(p).ok());
        file.map(Arc::new)
    };
    stores.iter().map(open).collect()
}

impl Mapper {
    /// Starts the threads, which exit when the mapper is dropped. They signal `bell` for each
    /// result.
    ///
    /// # Errors
    /// Fails if a thread cannot be started.
    pub fn start(stores: &[Option<PathBuf>], bell: &Arc<EventFd>) -> io::Result<Self> {
        let stores = Arc::new(Mutex::new(open_stores(stores)));
        let (results, answers) = sync_channel(CLIENTS_MAX);
        let mut senders = ArrayVec::new();
        while !senders.is_full() {
            let (questions, requests) = sync_channel(CLIENTS_MAX);
            let (stores, results, bell) = (Arc::clone(&stores), results.clone(), Arc::clone(bell));
            thread::Builder::new()
                .name("holes".to_owned())
                .stack_size(STACK_BYTES)
                .spawn(move || serve_requests(&requests, &stores, &results, &bell))?;
            senders.push(questions);
        }
        Ok(Self {
            questions: senders
                .into_inner()
                .expect("there is one sender for each volume"),
            answers,
            stores,
        })
    }

    /// Reopens the stores after the volumes have changed.
    pub fn stores_are(&self, paths: &[Option<PathBuf>]) {
        *self.stores.lock().unwrap_or_else(PoisonError::into_inner) = open_stores(paths);
    }

    /// Queues a request. Its connection must have no other request pending.
    ///
    /// # Panics
    /// Panics if there are more requests than connections, or if the volume id is out of range.
    pub fn ask(&self, question: Question) {
        let requests = self.questions[usize::from(question.volume.0)].try_send(question);
        requests.expect(
            "the mapper threads are running, and their queues have room for every connection",
        );
    }

    /// Returns the next finished map, without blocking.
    pub fn answered(&self) -> Option<Mapped> {
        self.answers.try_recv().ok()
    }
}

/// Serves the requests for one volume until the mapper is dropped.
fn serve_requests(
    requests: &Receiver<Question>,
    stores: &Stores,
    results: &SyncSender<Mapped>,
    bell: &EventFd,
) {
    for question in requests {
        // Release the lock before the I/O, so that a hung disk does not block other volumes.
        let store = {
            let stores = stores.lock().unwrap_or_else(PoisonError::into_inner);
            let volume = usize::from(question.volume.0);
            stores.get(volume).cloned().flatten()
        };
        let client = question.client;
        let extents = Box::new(map(&question, store.as_deref()));
        if results.send(Mapped { client, extents }).is_err() || bell.write(1).is_err() {
            return;
        }
    }
}

/// A file that can report its holes.
trait Sparse {
    /// Returns the offset of the first data byte at or after `from`, if there is one.
    fn data_from(&self, from: u64) -> Result<Option<u64>, Errno>;
    /// Returns the offset of the first hole at or after `from`. The end of the file counts as a
    /// hole.
    fn hole_from(&self, from: u64) -> Result<u64, Errno>;
}

impl Sparse for File {
    fn data_from(&self, from: u64) -> Result<Option<u64>, Errno> {
        match seek(self, from, Whence::SeekData) {
            Err(Errno::ENXIO) => Ok(None),
            found => found.map(Some),
        }
    }

    fn hole_from(&self, from: u64) -> Result<u64, Errno> {
        seek(self, from, Whence::SeekHole)
    }
}

fn seek(file: &File, from: u64, whence: Whence) -> Result<u64, Errno> {
    let from = i64::try_from(from).map_err(|_| Errno::EINVAL)?;
    let at = lseek(file, from, whence)?;
    u64::try_from(at).map_err(|_| Errno::EINVAL)
}

/// Builds the map for a request. Unknown ranges are reported as data, which is always safe.
fn map(question: &Question, store: Option<&impl Sparse>) -> Extents {
    let mut extents = Extents::new();
    let mut end = question.offset + question.len;
    if question.cover.is_full()
        && let Some(last) = question.cover.last()
    {
        // Later blocks may have unapplied changes that did not fit into the list.
        end = end.min((last.start + last.blocks) * BLOCK_BYTES_U64);
    }
    let mut at = question.offset;
    let mut cover = question.cover.iter().peekable();
    while at < end {
        let (to, status) = match cover.peek() {
            Some(part) if part.start * BLOCK_BYTES_U64 <= at => {
                let to = (part.start + part.blocks) * BLOCK_BYTES_U64;
                let status = match part.contents {
                    Contents::Anything => 0,
                    Contents::Zeroes { may_deallocate } => {
                        STATE_ZERO | if may_deallocate { STATE_HOLE } else { 0 }
                    }
                };
                cover.next();
                (to, status)
            }
            next => {
                let limit = next.map_or(end, |part| part.start * BLOCK_BYTES_U64);
                store_extent(store, at, limit.min(end))
            }
        };
        let to = to.min(end);
        let len = to - at;
        let complete = question.one || extents.is_full();
        match extents.last_mut() {
            Some(last) if last.status == status => last.len += len,
            Some(_) if complete => break,
            _ => extents.push(Extent { len, status }),
        }
        at = to;
    }
    extents
}

/// Returns the end (at most `limit`) and the status of the store's extent that starts at `at`.
fn store_extent(store: Option<&impl Sparse>, at: u64, limit: u64) -> (u64, u32) {
    const HOLE: u32 = STATE_HOLE | STATE_ZERO;
    let Some(store) = store else {
        return (limit, 0);
    };
    match store.data_from(at) {
        Ok(None) => (limit, HOLE),
        Ok(Some(data)) if data > at => (data.min(limit), HOLE),
        Ok(Some(_)) => match store.hole_from(at) {
            Ok(hole) if hole > at => (hole.min(limit), 0),
            // A hole was punched between the two calls, or the second call failed.
            Ok(_) | Err(_) => (limit, 0),
        },
        Err(_) => (limit, 0),
    }
}

#[cfg(test)]
mod tests;
