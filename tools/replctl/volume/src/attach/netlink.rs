//! The generic netlink interface of the kernel's NBD client (`linux/nbd-netlink.h`).

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};

use netlink_packet_core::{DecodeError, DefaultNla, Emitable, NLA_F_NESTED, ParseableParametrized};
use netlink_packet_generic::ctrl::nlas::GenlCtrlAttrs;
use netlink_packet_generic::ctrl::{GenlCtrl, GenlCtrlCmd};
use netlink_packet_generic::{GenlFamily, GenlHeader, GenlMessage};
use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_GENERIC;
use nix::libc;
use repl_base::system::netlink;
use zerocopy::IntoBytes;

const CONNECT: u8 = 1;
const DISCONNECT: u8 = 2;
const RECONFIGURE: u8 = 3;

const INDEX: u16 = 1;
const SIZE_BYTES: u16 = 2;
const BLOCK_SIZE_BYTES: u16 = 3;
const TIMEOUT: u16 = 4;
const SERVER_FLAGS: u16 = 5;
const CLIENT_FLAGS: u16 = 6;
const SOCKETS: u16 = 7;
const DEAD_CONN_TIMEOUT: u16 = 8;
const BACKEND_IDENTIFIER: u16 = 10;
const SOCK_ITEM: u16 = 1;
const SOCK_FD: u16 = 1;

const DISCONNECT_ON_CLOSE: u64 = 1 << 1;

/// How long requests wait for a new connection. The kernel has no value for "without limit".
const WAIT_SECONDS: u64 = u32::MAX as u64;

/// One device of the kernel's NBD client.
#[derive(Debug)]
pub(super) struct Nbd {
    socket: OwnedFd,
    family: u16,
    index: u32,
    /// The kernel refuses to reconfigure a device that was connected with another identifier.
    identifier: Option<String>,
}

/// The properties of a new device.
#[derive(Debug, Clone, Copy)]
pub(super) struct Geometry {
    pub(super) size_bytes: u64,
    pub(super) block_bytes: u32,
    /// The transmission flags of the export.
    pub(super) flags: u16,
}

impl Nbd {
    /// Opens the interface for `/dev/nbdINDEX`. Fails with [`io::ErrorKind::NotFound`] if the
    /// kernel has none in this network namespace.
    pub(super) fn open(index: u32, identifier: Option<String>) -> io::Result<Self> {
        let socket = Socket::new(NETLINK_GENERIC)?;
        let question = GenlMessage::from_payload(GenlCtrl {
            cmd: GenlCtrlCmd::GetFamily,
            nlas: vec![GenlCtrlAttrs::FamilyName(Request::family_name().to_owned())],
        });
        let answers: Vec<GenlMessage<GenlCtrl>> = netlink::exchange(&socket, question, 0)?;
        let mut attributes = answers.iter().flat_map(|answer| &answer.payload.nlas);
        let family = attributes.find_map(|attribute| match attribute {
            GenlCtrlAttrs::FamilyId(id) => Some(*id),
            _ => None,
        });
        Ok(Self {
            socket: socket.as_fd().try_clone_to_owned()?,
            family: family.ok_or(io::ErrorKind::InvalidData)?,
            index,
            identifier,
        })
    }

    /// Creates the device on a negotiated connection. Its requests wait if that connection ends.
    pub(super) fn connect(&self, connection: BorrowedFd<'_>, geometry: Geometry) -> io::Result<()> {
        // With several connections or a request time-out, the kernel ends a connection on which a
        // request waits for a majority.
        let attributes = [
            number(SIZE_BYTES, geometry.size_bytes),
            number(BLOCK_SIZE_BYTES, geometry.block_bytes.into()),
            number(SERVER_FLAGS, geometry.flags.into()),
            number(DEAD_CONN_TIMEOUT, WAIT_SECONDS),
            sockets(&[connection.as_raw_fd()]),
        ];
        self.send(CONNECT, &attributes)
    }

    /// Offers a new connection. Returns false if the kernel still uses the old one.
    pub(super) fn reconnect(&self, connection: BorrowedFd<'_>) -> io::Result<bool> {
        // The kernel reports success at the first socket that it has no use for. So it reaches the
        // invalid descriptor only after it has taken the real one.
        match self.send(RECONFIGURE, &[sockets(&[connection.as_raw_fd(), -1])]) {
            Ok(()) => Ok(false),
            Err(error) if error.raw_os_error() == Some(libc::EBADF) => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Sets whether requests wait for a new connection, or fail when the connection ends. Fails
    /// with [`io::ErrorKind::InvalidInput`] if the device was disconnected.
    pub(super) fn set_waiting(&self, waits: bool) -> io::Result<()> {
        let seconds = if waits { WAIT_SECONDS } else { 0 };
        self.send(RECONFIGURE, &[number(DEAD_CONN_TIMEOUT, seconds)])
    }

    /// Sets the size. Newer kernels first wait for all requests, and accept no other netlink command
    /// meanwhile. So the connection must be one that cannot end.
    pub(super) fn set_size(&self, bytes: u64) -> io::Result<()> {
        self.send(RECONFIGURE, &[number(SIZE_BYTES, bytes)])
    }

    /// Sets the size of a device that never reconnects. If its connection ends meanwhile, a request
    /// time-out fails the device, which ends the kernel's wait.
    pub(super) fn set_size_or_fail(&self, bytes: u64) -> io::Result<()> {
        /// The kernel's own default, which the requests in flight already have.
        const SECONDS: u64 = 30;
        self.send(RECONFIGURE, &[number(TIMEOUT, SECONDS)])?;
        // The kernel applies the size first, and the time-out only after a success.
        let no_timeout = number(TIMEOUT, 0);
        let both = [number(SIZE_BYTES, bytes), no_timeout.clone()];
        self.send(RECONFIGURE, &both).inspect_err(|_| {
            let _ = self.send(RECONFIGURE, &[no_timeout]);
        })
    }

    /// Sets whether the kernel disconnects the device when its last user closes it. Fails with
    /// [`io::ErrorKind::InvalidInput`] if the device was disconnected.
    pub(super) fn set_disconnect_on_close(&self, is_on: bool) -> io::Result<()> {
        let flags = if is_on { DISCONNECT_ON_CLOSE } else { 0 };
        self.send(RECONFIGURE, &[number(CLIENT_FLAGS, flags)])
    }

    /// Disconnects the device, which fails all its requests. Blocks while the connection is open
    /// and its send buffer is full.
    pub(super) fn disconnect(&self) -> io::Result<()> {
        self.send(DISCONNECT, &[])
    }

    fn send(&self, command: u8, settings: &[DefaultNla]) -> io::Result<()> {
        let mut attributes = vec![DefaultNla::new(INDEX, self.index.as_bytes().into())];
        if let Some(identifier) = &self.identifier {
            attributes.push(DefaultNla::new(
                BACKEND_IDENTIFIER,
                format!("{identifier}\0").into(),
            ));
        }
        attributes.extend_from_slice(settings);
        let mut message = GenlMessage::from_payload(Request {
            command,
            attributes,
        });
        message.set_resolved_family_id(self.family);
        netlink::exchange::<GenlMessage<Answer>>(&self.socket, message, 0).map(drop)
    }
}

#[derive(Debug)]
struct Request {
    command: u8,
    attributes: Vec<DefaultNla>,
}

impl GenlFamily for Request {
    fn family_name() -> &'static str {
        "nbd"
    }

    fn command(&self) -> u8 {
        self.command
    }

    fn version(&self) -> u8 {
        1
    }
}

impl Emitable for Request {
    fn buffer_len(&self) -> usize {
        self.attributes.as_slice().buffer_len()
    }

    fn emit(&self, buffer: &mut [u8]) {
        self.attributes.as_slice().emit(buffer);
    }
}

/// The answer to [`CONNECT`], which only repeats the index.
#[derive(Debug)]
struct Answer;

impl ParseableParametrized<[u8], GenlHeader> for Answer {
    fn parse_with_param(_: &[u8], _: GenlHeader) -> Result<Self, DecodeError> {
        Ok(Self)
    }
}

fn number(kind: u16, value: u64) -> DefaultNla {
    DefaultNla::new(kind, value.as_bytes().into())
}

fn nested(kind: u16, attributes: &[DefaultNla]) -> DefaultNla {
    let mut value = vec![0; attributes.buffer_len()];
    attributes.emit(&mut value);
    DefaultNla::new(kind | NLA_F_NESTED, value)
}

fn sockets(descriptors: &[RawFd]) -> DefaultNla {
    let item = |fd: &RawFd| nested(SOCK_ITEM, &[DefaultNla::new(SOCK_FD, fd.as_bytes().into())]);
    nested(SOCKETS, &Vec::from_iter(descriptors.iter().map(item)))
}

#[cfg(test)]
mod tests;
