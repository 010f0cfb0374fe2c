//! Concurrent reads of a node's files, for the process that reads a point. The data thread does not
//! use them.

#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;

use io_uring::{IoUring, opcode, types};
use replicator::io::DiskError;
use replicator::types::BLOCK_BYTES;
use replicator::undo::files::{FileRead, NodeFile, NodeFiles};

/// The most reads in flight, and their total size.
const READS_MAX: u32 = 128;
const BYTES_MAX: usize = 4 << 20;

/// A node's files, which can also be read by descriptor.
pub trait OpenFiles: NodeFiles {
    /// Opens a file for reads that bypass the page cache.
    fn handle(&mut self, file: NodeFile) -> io::Result<File>;
}

/// [`OpenFiles`] with an io_uring. If the kernel refuses one, the reads take turns.
pub struct ConcurrentFiles<F> {
    files: F,
    queue: Option<Queue>,
}

/// A ring with the memory for its reads. It has none in flight between two calls.
struct Queue {
    ring: IoUring,
    buffer: Vec<u8>,
}

impl<F: OpenFiles> From<F> for ConcurrentFiles<F> {
    fn from(files: F) -> Self {
        let queue = IoUring::new(READS_MAX).ok().map(|ring| Queue {
            ring,
            buffer: vec![0; BYTES_MAX + BLOCK_BYTES],
        });
        Self { files, queue }
    }
}

impl<F: OpenFiles> NodeFiles for ConcurrentFiles<F> {
    fn read(&mut self, file: NodeFile, offset: u64, buffer: &mut [u8]) -> Result<(), DiskError> {
        self.files.read(file, offset, buffer)
    }

    fn read_all(&mut self, mut reads: &mut [FileRead<'_>]) {
        while !reads.is_empty() {
            let mut bytes = 0;
            let fitting = reads.iter().take(READS_MAX as usize).take_while(|read| {
                bytes += read.buffer.len();
                bytes <= BYTES_MAX
            });
            let count = fitting.count().max(1);
            let (batch, rest) = reads.split_at_mut(count);
            if count > 1 {
                self.queue = self
                    .queue
                    .take()
                    .and_then(|queue| queue.run(&mut self.files, batch));
            }
            // A plain read also finds the exact error of a failed or short one.
            for read in batch.iter_mut().filter(|read| read.result.is_err()) {
                read.result = self.files.read(read.file, read.offset, read.buffer);
            }
            reads = rest;
        }
    }

    fn next_hole(&mut self, file: NodeFile, offset: u64) -> Option<Range<u64>> {
        self.files.next_hole(file, offset)
    }
}

impl Queue {
    /// Sets the result of each read that succeeds. Returns the queue unless its ring has failed.
    fn run(mut self, files: &mut impl OpenFiles, reads: &mut [FileRead<'_>]) -> Option<Self> {
        let (base, mut open) = (self.buffer.as_mut_ptr(), Vec::<(NodeFile, File)>::new());
        let (mut end, mut starts, mut entries) =
            (base.align_offset(BLOCK_BYTES), Vec::new(), Vec::new());
        for (number, read) in (0..).zip(&*reads) {
            if open.iter().all(|(name, _)| *name != read.file) {
                open.extend(files.handle(read.file).map(|file| (read.file, file)));
            }
            starts.push(end);
            if let Some((_, file)) = open.iter().find(|(name, _)| *name == read.file) {
                let (fd, bytes) = (types::Fd(file.as_raw_fd()), read.buffer.len());
                let entry = opcode::Read::new(fd, base.wrapping_add(end), bytes as u32);
                entries.push(entry.offset(read.offset).build().user_data(number));
                end += bytes;
            }
        }
        assert!(end <= self.buffer.len());
        // SAFETY: The entries name disjoint parts of `buffer`. It is not used or freed before all
        // of them have completed, and is leaked if that is in doubt. `open` outlives the submission.
        unsafe { self.ring.submission().push_multiple(&entries) }.ok()?;
        while self.ring.completion().len() < entries.len() {
            let waited = self.ring.submit_and_wait(entries.len());
            if waited.is_err_and(|error| error.kind() != io::ErrorKind::Interrupted) {
                std::mem::forget(self.buffer);
                return None;
            }
        }
        for done in self.ring.completion() {
            let number = done.user_data() as usize;
            let (bytes, read) = (reads[number].buffer.len(), &mut reads[number]);
            if usize::try_from(done.result()) == Ok(bytes) {
                read.buffer
                    .copy_from_slice(&self.buffer[starts[number]..][..bytes]);
                read.result = Ok(());
            }
        }
        Some(self)
    }
}
