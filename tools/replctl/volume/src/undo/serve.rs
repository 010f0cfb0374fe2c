//! Serves one volume of a point over NBD. It only reads the node's files: a client's changes go to
//! a scratch file.

mod connection;
mod scratch;

use std::io;
use std::ops::Range;
use std::os::unix::net::UnixListener;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::SystemTime;

use repl_base::Failure;
use repl_cluster::config::{Config, Node};
use repl_nbd::protocol::{STATE_HOLE, STATE_ZERO};
use repl_nbd::{Export, ExportTable, Extent, Extents, NbdError};
use replicator::types::{BLOCK_BYTES, BLOCK_BYTES_U64, VolumeId};
use replicator::undo::catalogue::Catalogue;
use replicator::undo::point::Point;

use super::local;
use super::reader::{PointReader, ReadError};
use connection::Disk;
use scratch::{Change, Scratch};

/// Only this many errors are logged, because the log may be in memory.
const LOGGED_MAX: u64 = 100;

/// Returns the slot of a volume that existed at the point.
pub(crate) fn volume_at(
    catalogue: &Catalogue,
    point: &Point,
    name: &str,
) -> Result<VolumeId, Failure> {
    let id = catalogue.volumes.find(name).map(|(id, _)| id);
    id.filter(|id| point.sizes[usize::from(id.0)] > 0)
        .ok_or_else(|| failed!("volume {name} did not exist yet at that point; choose a later one"))
}

/// The NBD server of one volume at one point. All clones and connections see the same data.
#[derive(Clone)]
pub struct Server {
    exports: ExportTable,
    volume: Arc<Mutex<Volume>>,
}

struct Volume {
    reader: PointReader,
    /// `None` for a read-only export.
    scratch: Option<Scratch>,
    errors: u64,
    first_error: Option<String>,
}

impl Server {
    /// Reads the index of the changes since `point`, and creates the scratch file.
    pub fn open(
        config: &Config,
        node: &Node,
        point: &Point,
        volume: &str,
        read_only: bool,
    ) -> Result<Self, Failure> {
        let (files, catalogue) = local::open_marks(config, node)?;
        let id = volume_at(&catalogue, point, volume)?;
        let reader = PointReader::open(node, files, point, (id, volume))
            .map_err(|error| failed!("{error}; choose a later point, or use another node"))?;
        let scratch = (!read_only).then(|| Scratch::create(node, &catalogue.volumes));
        let export = Export {
            name: volume.to_owned(),
            size_bytes: reader.image().bytes(),
            trims: !read_only,
            read_only,
        };
        let mut exports = ExportTable::new(vec![export], "").map_err(|error| failed!("{error}"))?;
        exports.set_serving(Ok(()));
        let volume = Arc::new(Mutex::new(Volume {
            reader,
            scratch: scratch.transpose()?,
            errors: 0,
            first_error: None,
        }));
        Ok(Self { exports, volume })
    }

    /// Serves each connection on a thread of its own. Returns only if the listener fails.
    pub fn serve(&self, listener: &UnixListener) -> io::Error {
        loop {
            let stream = match listener.accept() {
                Ok((stream, _)) => stream,
                Err(error) => return error,
            };
            let server = self.clone();
            // A connection that fails, or gets no thread, is closed. Its client reports that.
            let serve = move || connection::serve(&stream, &server.exports, &server);
            let _ = std::thread::Builder::new().spawn(serve);
        }
    }

    /// Describes the first request that has failed.
    pub fn first_error(&self) -> Option<String> {
        self.lock().first_error.clone()
    }

    /// Returns, in order, the bytes that clients have written or zeroed.
    pub fn changed_bytes(&self) -> Vec<Range<u64>> {
        let volume = self.lock();
        volume.scratch.iter().flat_map(Scratch::ranges).collect()
    }

    fn lock(&self) -> MutexGuard<'_, Volume> {
        self.volume.lock().expect("no request has panicked")
    }
}

impl Disk for Server {
    fn read(&self, offset: u64, buffer: &mut [u8]) -> Result<(), NbdError> {
        let volume = &mut *self.lock();
        let mut original = |offset, part: &mut [u8]| {
            read_bytes(&mut volume.reader, offset, part).map_err(io::Error::other)
        };
        let result = match &volume.scratch {
            Some(scratch) => scratch.read(offset, buffer, original),
            None => original(offset, buffer),
        };
        result.map_err(|error| volume.log("read", offset, &error))
    }

    fn read_together(&self, blocks: &[Range<u64>], buffer: &mut [u8]) -> bool {
        let volume = &mut *self.lock();
        let is_unchanged = |blocks: &Range<u64>| {
            let (end, change) = volume.change_at(blocks.start * BLOCK_BYTES_U64);
            change.is_none() && end >= blocks.end * BLOCK_BYTES_U64
        };
        blocks.iter().all(is_unchanged) && volume.reader.try_ranges(blocks, buffer).is_ok()
    }

    fn extents(&self, mut offset: u64, bytes: u64, count_max: usize) -> Result<Extents, NbdError> {
        let volume = &mut *self.lock();
        let (end, change) = volume.change_at(offset);
        let end = end.min(offset + bytes);
        let extent = |len, is_zero| Extent {
            len,
            status: if is_zero { STATE_HOLE | STATE_ZERO } else { 0 },
        };
        if let Some(change) = change {
            return Ok(Extents::from_iter([extent(
                end - offset,
                change == Change::Zeroed,
            )]));
        }
        let blocks = offset / BLOCK_BYTES_U64..end.div_ceil(BLOCK_BYTES_U64);
        let stretches = volume.reader.stretches(blocks, count_max);
        let stretches =
            stretches.map_err(|error| volume.log("map", offset, &io::Error::other(error)))?;
        Ok(Extents::from_iter(stretches.iter().map(|stretch| {
            let start = std::mem::replace(&mut offset, end.min(stretch.end * BLOCK_BYTES_U64));
            extent(offset - start, stretch.is_zero)
        })))
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), NbdError> {
        let mut volume = self.lock();
        let scratch = volume.scratch.as_mut().ok_or(NbdError::Perm)?;
        let result = scratch.write(offset, data);
        result.map_err(|error| volume.log("write", offset, &error))
    }

    fn zero(&self, offset: u64, bytes: u64) -> Result<(), NbdError> {
        let mut volume = self.lock();
        let scratch = volume.scratch.as_mut().ok_or(NbdError::Perm)?;
        scratch.zero(offset..offset + bytes);
        Ok(())
    }
}

impl Volume {
    /// Returns the clients' change at `offset`, if any, and where that state ends.
    fn change_at(&self, offset: u64) -> (u64, Option<Change>) {
        self.scratch
            .as_ref()
            .map_or((u64::MAX, None), |scratch| scratch.run_at(offset))
    }

    /// Logs a failed request, and returns the client's error.
    fn log(&mut self, request: &str, offset: u64, error: &io::Error) -> NbdError {
        use io::Write;
        let text = format!("a {request} at byte {offset} failed: {error}");
        self.errors += 1;
        if self.errors <= LOGGED_MAX {
            let now = humantime::format_rfc3339_seconds(SystemTime::now());
            // A full log must not end the server.
            let _ = writeln!(io::stderr(), "{now} {text}");
        }
        self.first_error.get_or_insert(text);
        NbdError::Io
    }
}

/// Reads a range of any alignment from the point.
fn read_bytes(reader: &mut PointReader, offset: u64, buffer: &mut [u8]) -> Result<(), ReadError> {
    let first = offset / BLOCK_BYTES_U64;
    let skip = (offset % BLOCK_BYTES_U64) as usize;
    if skip == 0 && buffer.len().is_multiple_of(BLOCK_BYTES) {
        return reader.read(first, buffer);
    }
    let mut blocks = vec![0; (skip + buffer.len()).next_multiple_of(BLOCK_BYTES)];
    reader.read(first, &mut blocks)?;
    buffer.copy_from_slice(&blocks[skip..skip + buffer.len()]);
    Ok(())
}
