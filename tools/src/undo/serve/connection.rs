//! Drives one NBD session on a blocking socket, one request at a time.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;

use nbd_server::nbd::{
    ExportTable, Extent, Extents, HEAD_BYTES_MAX, Head, Limits, NbdError, NegotiationEvent, Op,
    Request, Session, TransmissionEvent,
};

/// The data behind an export. The session has validated every range.
pub(super) trait Disk {
    fn read(&self, offset: u64, buffer: &mut [u8]) -> Result<(), NbdError>;
    fn write(&self, offset: u64, data: &[u8]) -> Result<(), NbdError>;
    fn zero(&self, offset: u64, bytes: u64) -> Result<(), NbdError>;
}

/// Serves a client until it disconnects or breaks the protocol.
pub(super) fn serve(
    mut stream: &UnixStream,
    exports: &ExportTable,
    disk: &impl Disk,
) -> io::Result<()> {
    let mut input = BufReader::new(stream);
    let Some(mut session) = negotiate(&mut input, exports)? else {
        return Ok(());
    };
    let headers = session.terms().headers;
    let (mut data, mut encoded) = (Vec::new(), [0; HEAD_BYTES_MAX]);
    while !input.fill_buf()?.is_empty() {
        let (taken, event) = session.next_request(input.buffer());
        input.consume(taken);
        let (echo, head) = match event {
            TransmissionEvent::NeedInput => continue,
            TransmissionEvent::Disconnect | TransmissionEvent::Fatal(_) => break,
            TransmissionEvent::Done { echo } => (echo, Head::Done),
            TransmissionEvent::Reject { echo, error, text } => (echo, Head::Error { error, text }),
            TransmissionEvent::Request(Request { echo, op }) => {
                (echo, execute(op, disk, &mut input, &mut data)?)
            }
        };
        let has_data = matches!(head, Head::Data { .. });
        let head = match head {
            chunk if headers.has_chunks() => chunk,
            Head::Error { error, .. } => Head::Simple(Err(error)),
            _ => Head::Simple(Ok(())),
        };
        let bytes = head.encode(headers, echo, &mut encoded);
        stream.write_all(&encoded[..bytes])?;
        if has_data {
            stream.write_all(&data)?;
        }
    }
    Ok(())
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
        // Everything counts as data, so that a copy reads and checks every block.
        Op::BlockStatus { len, .. } => {
            let extents = Extents::from_iter([Extent { len, status: 0 }]);
            Ok(Head::Status(Box::new(extents)))
        }
    };
    let text = "see the log of the point's server";
    Ok(result.unwrap_or_else(|error| Head::Error { error, text }))
}
