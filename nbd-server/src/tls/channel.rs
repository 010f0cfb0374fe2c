//! A handshake, and the encrypted connection that it ends in, without I/O: for whoever reads and writes sockets.

use std::io;
use std::sync::Arc;

use rustls::client::UnbufferedClientConnection;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, EncodeError, UnbufferedStatus};
use rustls::{ClientConfig, Error, ServerConfig};

use super::records::{
    HEADER_BYTES, OVERHEAD_BYTES, PAYLOAD_BYTES_MAX, RECORD_BYTES_MAX, RecordError, Records,
};

/// The most that a handshake has to say at a time.
const HANDSHAKE_BYTES_MAX: usize = 128 << 10;

/// A handshake that is under way.
pub struct Handshake {
    side: Side,
    arrived: Vec<u8>,
    /// What came right behind the handshake.
    opened: Vec<u8>,
    /// Why it has failed, which the other side is still to be told.
    failed: Option<Error>,
}

enum Side {
    Client(Box<UnbufferedClientConnection>),
    Server(Box<UnbufferedServerConnection>),
}

/// What comes next.
enum Next {
    Again,
    Arrival,
    Done,
}

impl Handshake {
    /// As who has dialled.
    ///
    /// # Errors
    /// The config does not do.
    pub fn client(config: Arc<ClientConfig>, name: ServerName<'static>) -> Result<Self, Error> {
        let connection = UnbufferedClientConnection::new(config, name)?;
        Ok(Self::new(Side::Client(Box::new(connection))))
    }

    /// As who was dialled.
    ///
    /// # Errors
    /// The config does not do.
    pub fn server(config: Arc<ServerConfig>) -> Result<Self, Error> {
        let connection = UnbufferedServerConnection::new(config)?;
        Ok(Self::new(Side::Server(Box::new(connection))))
    }

    fn new(side: Side) -> Self {
        Self {
            side,
            arrived: Vec::new(),
            opened: Vec::new(),
            failed: None,
        }
    }

    /// Takes what has arrived, nothing at first. What is to be sent is added to `out`, also when it fails. Whether it is done.
    ///
    /// # Errors
    /// Why the two do not come together.
    pub fn advance(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> Result<bool, Error> {
        self.arrived.extend_from_slice(bytes);
        if self.arrived.len() > HANDSHAKE_BYTES_MAX {
            return Err(Error::General("the handshake is too long".to_owned()));
        }
        loop {
            let (arrived, opened) = (&mut self.arrived, &mut self.opened);
            let (discard, next) = match &mut self.side {
                Side::Client(side) => step(side.process_tls_records(arrived), out, opened),
                Side::Server(side) => step(side.process_tls_records(arrived), out, opened),
            };
            self.arrived.drain(..discard);
            match (next, self.failed.take()) {
                (Ok(Next::Again), failed) => self.failed = failed,
                (_, Some(failed)) => return Err(failed),
                (Ok(next), None) => return Ok(matches!(next, Next::Done)),
                // The alert that says so comes first.
                (Err(error), None) => self.failed = Some(error),
            }
        }
    }

    /// The certificate of the other side, if it has shown one.
    pub fn certificate(&self) -> Option<CertificateDer<'static>> {
        self.chain().into_iter().next()
    }

    /// The certificate of the other side, followed by its intermediate certificates.
    pub(crate) fn chain(&self) -> Vec<CertificateDer<'static>> {
        let certificates = match &self.side {
            Side::Client(side) => side.peer_certificates(),
            Side::Server(side) => side.peer_certificates(),
        };
        certificates.unwrap_or_default().to_vec()
    }

    /// The connection, once it is done.
    ///
    /// # Errors
    /// It is not.
    pub fn finish(self) -> Result<Channel, Error> {
        let records = match self.side {
            Side::Client(side) => Records::client(side.dangerous_into_kernel_connection()?),
            Side::Server(side) => Records::server(side.dangerous_into_kernel_connection()?),
        };
        let records = records.ok_or(Error::HandshakeNotComplete)?;
        Ok(Channel {
            records,
            sealed: self.arrived,
            opened: self.opened,
            closed: false,
        })
    }
}

/// Does what a state of the handshake asks for; how many bytes are done with, and what comes next.
fn step<Data>(
    status: UnbufferedStatus<'_, '_, Data>,
    out: &mut Vec<u8>,
    opened: &mut Vec<u8>,
) -> (usize, Result<Next, Error>) {
    let next = status.state.and_then(|state| match state {
        ConnectionState::EncodeTlsData(mut data) => {
            let start = out.len();
            let needed = match data.encode(&mut []) {
                Err(EncodeError::InsufficientSize(size)) => size.required_size,
                _ => 0,
            };
            out.resize(start + needed, 0);
            let encoded = data.encode(&mut out[start..]);
            encoded.map_err(|error| Error::General(error.to_string()))?;
            Ok(Next::Again)
        }
        // It is in `out`, and goes on its way.
        ConnectionState::TransmitTlsData(data) => {
            data.done();
            Ok(Next::Again)
        }
        ConnectionState::ReadTraffic(mut data) => {
            while let Some(record) = data.next_record() {
                opened.extend_from_slice(record?.payload);
            }
            Ok(Next::Again)
        }
        ConnectionState::BlockedHandshake => Ok(Next::Arrival),
        ConnectionState::WriteTraffic(_) => Ok(Next::Done),
        _ => Err(Error::General("the peer closed the connection".to_owned())),
    });
    (status.discard, next)
}

/// An encrypted connection.
#[derive(Debug)]
pub struct Channel {
    records: Records,
    /// What has arrived of the next record.
    sealed: Vec<u8>,
    /// What was opened, and nobody has read yet.
    opened: Vec<u8>,
    /// The other side has sent close_notify.
    closed: bool,
}

impl Channel {
    /// Takes what has arrived.
    ///
    /// # Errors
    /// The connection is over. What came before can still be read.
    pub fn arrived(&mut self, bytes: &[u8]) -> Result<(), RecordError> {
        if self.closed {
            return Err(RecordError::Closed);
        }
        self.sealed.extend_from_slice(bytes);
        let mut from = 0;
        let end = loop {
            match self.records.open(&mut self.sealed[from..], 0) {
                Ok(None) => break Ok(()),
                Err(error) => break Err(error),
                Ok(Some(record)) => {
                    let payload = from..from + record.payload_bytes;
                    self.opened.extend_from_slice(&self.sealed[payload]);
                    from += record.record_bytes;
                }
            }
        };
        self.closed = end == Err(RecordError::Closed);
        // A record can be opened only once, and nothing after close_notify counts.
        let done = if self.closed { self.sealed.len() } else { from };
        self.sealed.drain(..done);
        end
    }

    /// The next bytes that were opened, at most `max`.
    pub fn take(&mut self, max: usize) -> Vec<u8> {
        let rest = self.opened.split_off(max.min(self.opened.len()));
        std::mem::replace(&mut self.opened, rest)
    }

    /// What is to be sent in place of `bytes`.
    ///
    /// # Errors
    /// No more can be sent.
    pub fn seal(&mut self, bytes: &[u8]) -> Result<Vec<u8>, RecordError> {
        let mut out = Vec::new();
        for piece in bytes.chunks(PAYLOAD_BYTES_MAX) {
            let start = out.len();
            out.resize(start + 2 * OVERHEAD_BYTES + HEADER_BYTES + piece.len(), 0);
            let renewed = start + self.records.renew(&mut out[start..])?;
            out[renewed + HEADER_BYTES..][..piece.len()].copy_from_slice(piece);
            let sealed = self.records.seal(&mut out[renewed..], piece.len());
            out.truncate(renewed + sealed);
        }
        Ok(out)
    }

    /// As [`Records::renew_after`].
    #[cfg(test)]
    pub(crate) fn renew_after(&mut self, records: u64) {
        self.records.renew_after(records);
    }

    /// As [`Records::ask_for_key`].
    #[cfg(test)]
    pub(crate) fn ask_for_key(&mut self) -> Vec<u8> {
        self.records.ask_for_key()
    }

    /// As [`Records::close`].
    pub(crate) fn close(&mut self) -> Vec<u8> {
        self.records.close()
    }

    /// One that goes on from there.
    pub(super) fn from_parts(records: Records, opened: Vec<u8>, sealed: Vec<u8>) -> Self {
        Self {
            records,
            sealed,
            opened,
            closed: false,
        }
    }

    /// The records, what was opened, and what has arrived of the next one.
    pub fn into_parts(self) -> (Records, Vec<u8>, Vec<u8>) {
        (self.records, self.opened, self.sealed)
    }
}

/// A socket whose bytes may be encrypted, for who waits for each of them.
#[derive(Debug)]
pub struct Stream<S> {
    socket: S,
    channel: Option<Channel>,
}

impl<S: io::Read + io::Write> Stream<S> {
    /// One that is not encrypted.
    pub fn new(socket: S) -> Self {
        Self {
            socket,
            channel: None,
        }
    }

    /// The socket.
    pub fn socket(&self) -> &S {
        &self.socket
    }

    /// The same, with the socket as something else.
    pub fn map<T>(self, to: impl FnOnce(S) -> T) -> Stream<T> {
        Stream {
            socket: to(self.socket),
            channel: self.channel,
        }
    }

    /// Encrypts it from here on.
    ///
    /// # Errors
    /// The socket's; or why the two do not come together, as the source.
    pub fn secure(&mut self, mut handshake: Handshake) -> io::Result<()> {
        let mut arrived = vec![0; RECORD_BYTES_MAX];
        let mut length = 0;
        loop {
            let mut out = Vec::new();
            let done = handshake.advance(&arrived[..length], &mut out);
            self.socket.write_all(&out)?;
            if done.map_err(io::Error::other)? {
                self.channel = Some(handshake.finish().map_err(io::Error::other)?);
                return Ok(());
            }
            length = self.socket.read(&mut arrived)?;
            if length == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}

impl<S: io::Read + io::Write> io::Read for Stream<S> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let Some(channel) = &mut self.channel else {
            return self.socket.read(into);
        };
        loop {
            let bytes = channel.take(into.len());
            if !bytes.is_empty() || into.is_empty() || channel.closed {
                into[..bytes.len()].copy_from_slice(&bytes);
                return Ok(bytes.len());
            }
            let mut arrived = vec![0; RECORD_BYTES_MAX];
            let length = self.socket.read(&mut arrived)?;
            match channel.arrived(&arrived[..length]) {
                Err(RecordError::Closed) if channel.opened.is_empty() => return Ok(0),
                Err(error) if error != RecordError::Closed => return Err(io::Error::other(error)),
                _ if length == 0 => return Ok(0),
                _ => {}
            }
        }
    }
}

impl<S: io::Read + io::Write> io::Write for Stream<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.channel {
            None => self.socket.write(bytes),
            Some(channel) => {
                let sealed = channel.seal(bytes).map_err(io::Error::other)?;
                self.socket.write_all(&sealed)?;
                Ok(bytes.len())
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.socket.flush()
    }
}

#[cfg(test)]
pub(crate) mod tests;
