//! Serves one volume of a point over NBD. It only reads the node's files: a client's changes go to
//! a scratch file.

mod connection;
mod scratch;

use std::io;
use std::os::unix::net::UnixListener;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::SystemTime;

use nbd_server::config::{Config, Node};
use nbd_server::internal::points::Files;
use nbd_server::nbd::{Export, ExportTable, NbdError};
use replicator::internal::undo::{Catalogue, Image, Point, PointError};
use replicator::types::{BLOCK_BYTES, BLOCK_BYTES_U64, VolumeId};

use super::local;
use crate::Failure;
use connection::Disk;
use scratch::Scratch;

/// Only this many errors are logged, because the log may be in memory.
const LOGGED_MAX: u64 = 100;

/// Returns the slot of a volume that existed at the point.
pub(super) fn volume_at(
    catalogue: &Catalogue,
    point: &Point,
    name: &str,
) -> Result<VolumeId, Failure> {
    let id = catalogue.volumes.find(name).map(|(id, _)| id);
    id.filter(|id| point.sizes[usize::from(id.0)] > 0)
        .ok_or_else(|| {
            Failure::Failed(format!(
                "volume {name} did not exist yet at that point; choose a later one"
            ))
        })
}

/// The NBD server of one volume at one point. All clones and connections see the same data.
#[derive(Clone)]
pub(crate) struct Server {
    exports: ExportTable,
    volume: Arc<Mutex<Volume>>,
}

struct Volume {
    files: Files,
    image: Image,
    /// `None` for a read-only export.
    scratch: Option<Scratch>,
    errors: u64,
    first_error: Option<String>,
}

impl Server {
    /// Reads the index of the changes since `point`, and creates the scratch file.
    pub(crate) fn open(
        config: &Config,
        node: &Node,
        point: &Point,
        volume: &str,
        read_only: bool,
    ) -> Result<Self, Failure> {
        let (mut files, catalogue) = local::open(config, node)?;
        let id = volume_at(&catalogue, point, volume)?;
        let image = Image::open(&mut files, point, id).map_err(|error| {
            Failure::Failed(format!(
                "{error}; choose a later point, or use another node"
            ))
        })?;
        let scratch = (!read_only).then(|| Scratch::create(config, node, &catalogue.volumes));
        let export = Export {
            name: volume.to_owned(),
            size_bytes: image.bytes(),
            trims: !read_only,
            read_only,
        };
        let mut exports = ExportTable::new(vec![export], "")
            .map_err(|error| Failure::Failed(error.to_string()))?;
        exports.set_serving(Ok(()));
        let volume = Arc::new(Mutex::new(Volume {
            files,
            image,
            scratch: scratch.transpose()?,
            errors: 0,
            first_error: None,
        }));
        Ok(Self { exports, volume })
    }

    /// Serves each connection on a thread of its own. Returns only if the listener fails.
    pub(crate) fn serve(&self, listener: &UnixListener) -> io::Error {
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
    pub(crate) fn first_error(&self) -> Option<String> {
        self.lock().first_error.clone()
    }

    fn lock(&self) -> MutexGuard<'_, Volume> {
        self.volume.lock().expect("no request has panicked")
    }
}

impl Disk for Server {
    fn read(&self, offset: u64, buffer: &mut [u8]) -> Result<(), NbdError> {
        let volume = &mut *self.lock();
        let mut original = |offset, part: &mut [u8]| {
            read_bytes(&mut volume.image, &mut volume.files, offset, part).map_err(io::Error::other)
        };
        let result = match &volume.scratch {
            Some(scratch) => scratch.read(offset, buffer, original),
            None => original(offset, buffer),
        };
        result.map_err(|error| volume.log("read", offset, &error))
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
fn read_bytes(
    image: &mut Image,
    files: &mut Files,
    offset: u64,
    buffer: &mut [u8],
) -> Result<(), PointError> {
    let (first, skip) = (
        offset / BLOCK_BYTES_U64,
        (offset % BLOCK_BYTES_U64) as usize,
    );
    if skip == 0 && buffer.len().is_multiple_of(BLOCK_BYTES) {
        return image.read(files, first, buffer);
    }
    let mut blocks = vec![0; (skip + buffer.len()).next_multiple_of(BLOCK_BYTES)];
    image.read(files, first, &mut blocks)?;
    buffer.copy_from_slice(&blocks[skip..skip + buffer.len()]);
    Ok(())
}
