//! Drives one NBD session on a blocking socket. Reads that arrive together run together, and all
//! other requests one at a time.

use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::ops::Range;
use std::os::unix::net::UnixStream;

use repl_nbd::{
    EXTENTS_MAX, Echo, ExportTable, Extents, HEAD_BYTES_MAX, Head, Headers, Limits, NbdError,
    NegotiationEvent, Op, Request, Session, TransmissionEvent,
};
use replicator::types::BLOCK_BYTES_U64;

/// Waiting reads start once they have this size. The client then handles their data while the next
/// ones run.
const BATCH_BYTES: usize = 1 << 20;

/// Replies are joined up to this size.
const OUTPUT_BYTES: usize = 64 << 10;

/// The text of every error reply to a valid request.
const SEE_LOG: &str = "see the log of the point's server";

/// The data behind an export. The session has validated every range.
pub(super) trait Disk {
    fn read(&self, offset: u64, buffer: &mut [u8]) -> Result<(), NbdError>;
    /// Fills `buffer` with one range of blocks after the other. Returns `false` if each range needs
    /// its own [`Self::read`].
    fn read_together(&self, blocks: &[Range<u64>], buffer: &mut [u8]) -> bool;
    /// Describes the start of a range with 1 to `count_max` extents.
    fn extents(&self, offset: u64, bytes: u64, count_max: usize) -> Result<Extents, NbdError>;
    fn write(&self, offset: u64, data: &[u8]) -> Result<(), NbdError>;
    fn zero(&self, offset: u64, bytes: u64) -> Result<(), NbdError>;
}

/// Serves a client until it disconnects or breaks the protocol.
pub(super) fn serve(
    stream: &UnixStream,
    exports: &ExportTable,
    disk: &impl Disk,
) -> io::Result<()> {
    let mut input = BufReader::new(stream);
    let Some(mut session) = negotiate(&mut input, exports)? else {
        return Ok(());
    };
    let mut output = Output {
        stream: BufWriter::with_capacity(OUTPUT_BYTES, stream),
        headers: session.terms().headers,
        encoded: [0; HEAD_BYTES_MAX],
    };
    let (mut batch, mut data) = (Batch::default(), Vec::new());
    while !input.fill_buf()?.is_empty() {
        let (taken, event) = session.next_request(input.buffer());
        input.consume(taken);
        match event {
            TransmissionEvent::NeedInput => {}
            TransmissionEvent::Disconnect | TransmissionEvent::Fatal(_) => break,
            TransmissionEvent::Done { echo } => output.reply(echo, Head::Done, &[])?,
            TransmissionEvent::Reject { echo, error, text } => {
                output.reply(echo, Head::Error { error, text }, &[])?
            }
            TransmissionEvent::Request(Request { echo, op }) => {
                if !batch.add(echo, op) {
                    batch.run(disk, &mut output)?;
                    let head = execute(op, disk, &mut input, &mut data)?;
                    output.reply(echo, head, &data)?;
                }
            }
        }
        if input.buffer().is_empty() || batch.bytes >= BATCH_BYTES {
            batch.run(disk, &mut output)?;
        }
    }
    batch.run(disk, &mut output)
}

/// The sending side of a connection.
struct Output<'a> {
    stream: BufWriter<&'a UnixStream>,
    headers: Headers,
    encoded: [u8; HEAD_BYTES_MAX],
}

impl Output<'_> {
    /// Queues a reply. `data` counts only after [`Head::Data`].
    fn reply(&mut self, echo: Echo, head: Head, data: &[u8]) -> io::Result<()> {
        let has_data = matches!(head, Head::Data { .. });
        let head = match head {
            chunk if self.headers.has_chunks() => chunk,
            Head::Error { error, .. } => Head::Simple(Err(error)),
            _ => Head::Simple(Ok(())),
        };
        let bytes = head.encode(self.headers, echo, &mut self.encoded);
        self.stream.write_all(&self.encoded[..bytes])?;
        self.stream.write_all(if has_data { data } else { &[] })
    }
}

/// Reads of whole blocks that have not started.
#[derive(Default)]
struct Batch {
    /// The echo and the length of each read, and its blocks.
    requests: Vec<(Echo, u32)>,
    blocks: Vec<Range<u64>>,
    bytes: usize,
    buffer: Vec<u8>,
}

impl Batch {
    /// Returns `false` if the request is of another kind.
    fn add(&mut self, echo: Echo, op: Op) -> bool {
        let Op::Read { offset, len, .. } = op else {
            return false;
        };
        let end = offset + u64::from(len);
        let is_aligned =
            offset.is_multiple_of(BLOCK_BYTES_U64) && end.is_multiple_of(BLOCK_BYTES_U64);
        if is_aligned {
            self.requests.push((echo, len));
            self.blocks
                .push(offset / BLOCK_BYTES_U64..end / BLOCK_BYTES_U64);
            self.bytes += len as usize;
        }
        is_aligned
    }

    /// Answers the reads, and sends all queued replies.
    fn run(&mut self, disk: &impl Disk, output: &mut Output<'_>) -> io::Result<()> {
        if self.buffer.len() < self.bytes {
            self.buffer = vec![0; self.bytes];
        }
        let mut buffer = &mut self.buffer[..std::mem::take(&mut self.bytes)];
        let is_read = self.blocks.len() > 1 && disk.read_together(&self.blocks, buffer);
        for ((echo, len), blocks) in self.requests.drain(..).zip(self.blocks.drain(..)) {
            let offset = blocks.start * BLOCK_BYTES_U64;
            let (data, rest) = buffer.split_at_mut(len as usize);
            let result = if is_read {
                Ok(())
            } else {
                disk.read(offset, data)
            };
            let head = match result {
                Ok(()) => Head::Data {
                    offset,
                    len,
                    last: true,
                },
                Err(error) => Head::Error {
                    error,
                    text: SEE_LOG,
                },
            };
            output.reply(echo, head, data)?;
            buffer = rest;
        }
        output.stream.flush()
    }
}

/// Returns the session once the client has opened the export.
fn negotiate(
    input: &mut BufReader<&UnixStream>,
    exports: &ExportTable,
) -> io::Result<Option<Session>> {
    let mut session = Session::new(Limits::default());
    loop {
        let (taken, event) = session.negotiate(input.buffer(), exports);
        input.consume(taken);
        input.get_mut().write_all(session.output())?;
        session.advance_output(session.output().len());
        match event {
            NegotiationEvent::Transmission { .. } => return Ok(Some(session)),
            NegotiationEvent::Send => {}
            NegotiationEvent::NeedInput if !input.fill_buf()?.is_empty() => {}
            _ => return Ok(None),
        }
    }
}

/// Carries out a request, and returns its reply as a chunk. A read leaves its result in `data`.
fn execute(
    op: Op,
    disk: &impl Disk,
    input: &mut impl Read,
    data: &mut Vec<u8>,
) -> io::Result<Head> {
    let result = match op {
        Op::Read { offset, len, .. } => {
            data.resize(len as usize, 0);
            let last = true;
            disk.read(offset, data)
                .map(|()| Head::Data { offset, len, last })
        }
        Op::Write { offset, len, .. } => {
            data.resize(len as usize, 0);
            input.read_exact(data)?;
            disk.write(offset, data).map(|()| Head::Done)
        }
        Op::Trim { offset, len, .. } | Op::WriteZeroes { offset, len, .. } => {
            disk.zero(offset, len).map(|()| Head::Done)
        }
        // The scratch file ends with the process, so there is nothing to make durable.
        Op::Flush => Ok(Head::Done),
        Op::BlockStatus { offset, len, one } => {
            let extents = disk.extents(offset, len, if one { 1 } else { EXTENTS_MAX });
            extents.map(|extents| Head::Status(Box::new(extents)))
        }
    };
    Ok(result.unwrap_or_else(|error| Head::Error {
        error,
        text: SEE_LOG,
    }))
}
