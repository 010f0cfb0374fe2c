//! Opens an export for a client that continues the transmission phase itself, such as the kernel.
//!
//! The export name may claim a write lease (see [`crate::admin::lease`]). The error then says
//! whether a later attempt can succeed. Opening a claim closes its earlier connection, so use the
//! volume's plain name to test whether a node serves.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use repl_nbd::protocol::{OPTION_MAGIC, OPTION_REPLY_MAGIC, OptionCode, ReplyCode};
use repl_nbd::wire::{Greeting, OptionHeader, OptionReplyHeader};
use zerocopy::byteorder::big_endian::U32;
use zerocopy::{FromZeros, IntoBytes};

use super::{ClientError, ExportDetails, Handshake, HandshakeEvent};
use crate::config::Node;
use crate::host::unix;
use crate::tls::identity::Identity;
use crate::tls::{self, explain_io};

/// The beginnings of the server's messages for the final refusals. NBD has no error codes for them.
const ENDED: &str = "lease ended: ";
const OTHER_HISTORY: &str = "other history: ";
const SELF_FENCED: &str = "self-fenced: ";

/// A connection at the start of the transmission phase, with simple replies.
#[derive(Debug)]
pub struct Opened<S> {
    /// The connection. It is blocking, and has no time-outs.
    pub stream: S,
    /// The export's size, flags and block sizes.
    pub details: ExportDetails,
}

/// The reason why an export was not opened.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// The node was not reached, or does not serve the claim at present. Try again.
    #[error("{0}")]
    NotNow(String),
    /// The lease is over. Another client may have written the volume since.
    #[error("{0}")]
    Ended(String),
    /// The node belongs to another resource, or to another history of this one.
    #[error("{0}")]
    OtherHistory(String),
    /// This host's node has lost the majority, and its config says that its clients must fail.
    #[error("{0}")]
    SelfFenced(String),
}

impl OpenError {
    /// Whether this node will never serve the claim again.
    #[must_use]
    pub fn is_final(&self) -> bool {
        !matches!(self, Self::NotNow(_))
    }

    /// Returns the message with which the server sends this refusal.
    pub fn to_message(&self) -> String {
        let prefix = match self {
            Self::NotNow(_) => "",
            Self::Ended(_) => ENDED,
            Self::OtherHistory(_) => OTHER_HISTORY,
            Self::SelfFenced(_) => SELF_FENCED,
        };
        format!("{prefix}{self}")
    }

    fn from_message(message: String) -> Self {
        let after = |prefix| message.strip_prefix(prefix).map(str::to_owned);
        (after(ENDED).map(Self::Ended))
            .or_else(|| after(OTHER_HISTORY).map(Self::OtherHistory))
            .or_else(|| after(SELF_FENCED).map(Self::SelfFenced))
            .unwrap_or(Self::NotNow(message))
    }
}

impl From<ClientError> for OpenError {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Policy { text } => Self::from_message(text),
            ClientError::Refused { text, .. } => Self::NotNow(text),
            other => Self::NotNow(other.to_string()),
        }
    }
}

impl From<io::Error> for OpenError {
    fn from(error: io::Error) -> Self {
        Self::NotNow(match error.kind() {
            io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => {
                "repld did not answer in time".to_owned()
            }
            io::ErrorKind::UnexpectedEof => "repld closed the connection".to_owned(),
            _ => explain_io(&error, "the server")
                .unwrap_or_else(|| format!("cannot reach repld: {error}")),
        })
    }
}

/// Opens `export` on a Unix socket. `timeout` limits each socket operation, and must not be zero.
///
/// # Errors
/// See [`OpenError`].
pub fn open_local(
    socket: &Path,
    export: &str,
    timeout: Duration,
) -> Result<Opened<UnixStream>, OpenError> {
    let mut stream = unix::connect(socket, Some(timeout))?;
    let limit = |stream: &UnixStream, timeout| {
        stream.set_read_timeout(timeout)?;
        stream.set_write_timeout(timeout)
    };
    limit(&stream, Some(timeout))?;
    let (handshake, go) = greet(&mut stream, export)?;
    let details = choose(&mut stream, handshake, &go)?;
    limit(&stream, None)?;
    Ok(Opened { stream, details })
}

/// Opens `export` at the `nbd_listen` address of `to`. With an `identity`, the connection uses TLS,
/// and the server must prove that it is that node. `timeout` limits each socket operation, and must
/// not be zero.
///
/// # Errors
/// See [`OpenError`].
pub fn open_remote(
    to: &Node,
    identity: Option<&Identity>,
    export: &str,
    timeout: Duration,
) -> Result<Opened<tls::Stream<TcpStream>>, OpenError> {
    let socket = TcpStream::connect_timeout(&address_of(to)?, timeout)?;
    let limit = |socket: &TcpStream, timeout| {
        socket.set_read_timeout(timeout)?;
        socket.set_write_timeout(timeout)
    };
    socket.set_nodelay(true)?;
    limit(&socket, Some(timeout))?;
    let mut stream = tls::Stream::new(socket);
    let (handshake, go) = greet(&mut stream, export)?;
    if let Some(identity) = identity {
        start_tls(&mut stream, identity, to)?;
    }
    let details = choose(&mut stream, handshake, &go)?;
    limit(stream.socket(), None)?;
    Ok(Opened { stream, details })
}

fn address_of(node: &Node) -> Result<SocketAddr, OpenError> {
    let Some(mut address) = node.nbd_listen else {
        return Err(OpenError::NotNow(format!(
            "{} serves no other hosts: set nbd_listen for it in the config",
            node.name
        )));
    };
    if address.ip().is_unspecified() {
        address.set_ip(node.address.ip());
    }
    Ok(address)
}

/// Answers the server's greeting. Returns the GO option unsent, because STARTTLS may precede it.
fn greet(
    stream: &mut (impl Read + Write),
    export: &str,
) -> Result<(Handshake, Vec<u8>), OpenError> {
    let mut greeting = Greeting::new_zeroed();
    stream.read_exact(greeting.as_mut_bytes())?;
    let (mut handshake, mut flags) = (Handshake::new(export)?, Vec::new());
    handshake.handle(greeting.as_bytes(), &mut flags)?;
    let go = flags.split_off(size_of::<U32>());
    stream.write_all(&flags)?;
    Ok((handshake, go))
}

fn start_tls(
    stream: &mut tls::Stream<TcpStream>,
    identity: &Identity,
    to: &Node,
) -> Result<(), OpenError> {
    let option = OptionHeader {
        magic: OPTION_MAGIC.into(),
        option: OptionCode::StartTls.to_wire().into(),
        len: 0.into(),
    };
    stream.write_all(option.as_bytes())?;
    // The refusal's text is not authenticated, so it must not decide whether the error is final.
    let mut reply = OptionReplyHeader::new_zeroed();
    stream.read_exact(reply.as_mut_bytes())?;
    if reply.magic != OPTION_REPLY_MAGIC
        || reply.reply != ReplyCode::Ack.to_wire()
        || reply.len != 0
    {
        return Err(OpenError::NotNow(format!(
            "{} did not start TLS: it is stopping, or its config has no TLS",
            to.name
        )));
    }
    let config = identity.client().map_err(io::Error::other)?;
    let handshake = tls::Handshake::client(config, Identity::name_of(&to.name));
    Ok(stream.secure(handshake.map_err(io::Error::other)?)?)
}

/// Sends GO, and reads the replies.
fn choose(
    stream: &mut (impl Read + Write),
    mut handshake: Handshake,
    go: &[u8],
) -> Result<ExportDetails, OpenError> {
    stream.write_all(go)?;
    let mut buffer = [0; 1024];
    loop {
        let length = match stream.read(&mut buffer) {
            Ok(0) => Err(io::ErrorKind::UnexpectedEof.into()),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            other => other,
        }?;
        match handshake.handle(&buffer[..length], &mut Vec::new())? {
            (_, HandshakeEvent::NeedInput) => {}
            (taken, HandshakeEvent::Open(details)) if taken == length => return Ok(details),
            _ => return Err(ClientError::Protocol("unexpected data").into()),
        }
    }
}
