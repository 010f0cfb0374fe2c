//! The TLS handshake without I/O, which results in a [`Channel`]. [`Stream`] runs both on a
//! blocking socket.

use std::io;
use std::sync::Arc;

pub use data_path::tls::Channel;
use rustls::client::UnbufferedClientConnection;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, EncodeError, UnbufferedStatus};
use rustls::{ClientConfig, Error, ServerConfig};

use super::records::{RECORD_BYTES_MAX, RecordError, Records};

/// The maximum amount of unprocessed input during a handshake.
const HANDSHAKE_BYTES_MAX: usize = 128 << 10;

/// A TLS handshake in progress.
pub struct Handshake {
    side: Side,
    arrived: Vec<u8>,
    /// Application data that was decrypted right after the handshake's last message.
    opened: Vec<u8>,
    /// The error to return once the alert for the peer has been written.
    failed: Option<Error>,
}

enum Side {
    Client(Box<UnbufferedClientConnection>),
    Server(Box<UnbufferedServerConnection>),
}

/// The next step of the handshake loop.
enum Next {
    Again,
    Arrival,
    Done,
}

impl Handshake {
    /// Starts a handshake as the client.
    ///
    /// # Errors
    /// Fails if rustls rejects the config.
    pub fn client(config: Arc<ClientConfig>, name: ServerName<'static>) -> Result<Self, Error> {
        let connection = UnbufferedClientConnection::new(config, name)?;
        Ok(Self::new(Side::Client(Box::new(connection))))
    }

    /// Starts a handshake as the server.
    ///
    /// # Errors
    /// Fails if rustls rejects the config.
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

    /// Consumes received bytes, and returns whether the handshake is complete. The first call may
    /// have no input. The bytes to send are appended to `out`, even on failure.
    ///
    /// # Errors
    /// Returns the reason why the handshake failed.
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
                // Run one more step, so that the alert is written to `out` before the error is
                // returned.
                (Err(error), None) => self.failed = Some(error),
            }
        }
    }

    /// Returns the peer's certificate, if it has presented one.
    pub fn certificate(&self) -> Option<CertificateDer<'static>> {
        self.chain().into_iter().next()
    }

    /// Returns the peer's certificate, followed by its intermediate certificates.
    pub fn chain(&self) -> Vec<CertificateDer<'static>> {
        let certificates = match &self.side {
            Side::Client(side) => side.peer_certificates(),
            Side::Server(side) => side.peer_certificates(),
        };
        certificates.unwrap_or_default().to_vec()
    }

    /// Converts the completed handshake into an encrypted channel.
    ///
    /// # Errors
    /// Fails if the handshake is not complete.
    pub fn finish(self) -> Result<Channel, Error> {
        let records = match self.side {
            Side::Client(side) => Records::client(side.dangerous_into_kernel_connection()?),
            Side::Server(side) => Records::server(side.dangerous_into_kernel_connection()?),
        };
        let records = records.ok_or(Error::HandshakeNotComplete)?;
        Ok(Channel::from_parts(records, self.opened, self.arrived))
    }
}

/// Handles one rustls state. Returns the number of input bytes to discard, and the next step.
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
        // The data is already in `out`, which the caller sends.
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

/// A blocking socket with optional encryption.
#[derive(Debug)]
pub struct Stream<S> {
    socket: S,
    channel: Option<Channel>,
}

impl<S: io::Read + io::Write> Stream<S> {
    /// Wraps a socket, initially without encryption.
    pub fn new(socket: S) -> Self {
        Self {
            socket,
            channel: None,
        }
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.channel.is_some()
    }

    /// Returns the underlying socket.
    pub fn socket(&self) -> &S {
        &self.socket
    }

    /// Returns the socket and, if it is encrypted, the channel. The channel may hold decrypted bytes
    /// that have not been read yet.
    pub fn into_parts(self) -> (S, Option<Channel>) {
        (self.socket, self.channel)
    }

    /// Converts the socket to another type, and keeps the encryption state.
    pub fn map<T>(self, to: impl FnOnce(S) -> T) -> Stream<T> {
        Stream {
            socket: to(self.socket),
            channel: self.channel,
        }
    }

    /// Runs `handshake` on the socket, and encrypts all later traffic.
    ///
    /// # Errors
    /// Returns the socket's error, or an error that wraps the rustls error of a failed handshake.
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
            if !bytes.is_empty() || into.is_empty() || channel.is_closed() {
                into[..bytes.len()].copy_from_slice(&bytes);
                return Ok(bytes.len());
            }
            let mut arrived = vec![0; RECORD_BYTES_MAX];
            let length = self.socket.read(&mut arrived)?;
            match channel.arrived(&arrived[..length]) {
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
mod tests;
