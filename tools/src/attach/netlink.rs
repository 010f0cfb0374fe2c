//! The generic netlink interface of the kernel's NBD client (`linux/nbd-netlink.h`).

#![allow(
    clippy::host_endian_bytes,
    reason = "netlink uses the byte order of the host"
)]

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd, RawFd};

use nix::errno::Errno;
use nix::libc;
use nix::sys::socket::{self, AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType};

const HEADER_BYTES: usize = 16;
const GENERIC_HEADER_BYTES: usize = 4;
const ATTRIBUTE_HEADER_BYTES: usize = 4;
/// More than the longest answer, which is the description of the family.
const ANSWER_BYTES_MAX: usize = 8192;
const NESTED: u16 = libc::NLA_F_NESTED as u16;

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
        let socket = socket::socket(
            AddressFamily::Netlink,
            SockType::Raw,
            SockFlag::SOCK_CLOEXEC,
            SockProtocol::NetlinkGeneric,
        )?;
        let answer = call(
            &socket,
            libc::GENL_ID_CTRL as u16,
            libc::CTRL_CMD_GETFAMILY as u8,
            &attribute(libc::CTRL_ATTR_FAMILY_NAME as u16, b"nbd\0"),
        )?;
        let family = find(&answer, libc::CTRL_ATTR_FAMILY_ID as u16).and_then(|id| u16_at(id, 0));
        Ok(Self {
            socket,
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
        self.send(CONNECT, &attributes.concat())
    }

    /// Offers a new connection. Returns false if the kernel still uses the old one.
    pub(super) fn reconnect(&self, connection: BorrowedFd<'_>) -> io::Result<bool> {
        // The kernel reports success at the first socket that it has no use for. So it reaches the
        // invalid descriptor only after it has taken the real one.
        match self.send(RECONFIGURE, &sockets(&[connection.as_raw_fd(), -1])) {
            Ok(()) => Ok(false),
            Err(error) if error.raw_os_error() == Some(libc::EBADF) => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Sets whether requests wait for a new connection, or fail when the connection ends. Fails
    /// with [`io::ErrorKind::InvalidInput`] if the device was disconnected.
    pub(super) fn set_waiting(&self, waits: bool) -> io::Result<()> {
        let seconds = if waits { WAIT_SECONDS } else { 0 };
        self.send(RECONFIGURE, &number(DEAD_CONN_TIMEOUT, seconds))
    }

    /// Sets the size. Newer kernels first wait for all requests, and accept no other netlink command
    /// meanwhile. So the connection must be one that cannot end.
    pub(super) fn set_size(&self, bytes: u64) -> io::Result<()> {
        self.send(RECONFIGURE, &number(SIZE_BYTES, bytes))
    }

    /// Sets the size of a device that never reconnects. If its connection ends meanwhile, a request
    /// time-out fails the device, which ends the kernel's wait.
    pub(super) fn set_size_or_fail(&self, bytes: u64) -> io::Result<()> {
        /// The kernel's own default, which the requests in flight already have.
        const SECONDS: u64 = 30;
        self.send(RECONFIGURE, &number(TIMEOUT, SECONDS))?;
        // The kernel applies the size first, and the time-out only after a success.
        let no_timeout = number(TIMEOUT, 0);
        let both = [number(SIZE_BYTES, bytes), no_timeout.clone()].concat();
        self.send(RECONFIGURE, &both).inspect_err(|_| {
            let _ = self.send(RECONFIGURE, &no_timeout);
        })
    }

    /// Sets whether the kernel disconnects the device when its last user closes it. Fails with
    /// [`io::ErrorKind::InvalidInput`] if the device was disconnected.
    pub(super) fn set_disconnect_on_close(&self, is_on: bool) -> io::Result<()> {
        let flags = if is_on { DISCONNECT_ON_CLOSE } else { 0 };
        self.send(RECONFIGURE, &number(CLIENT_FLAGS, flags))
    }

    /// Disconnects the device, which fails all its requests. Blocks while the connection is open
    /// and its send buffer is full.
    pub(super) fn disconnect(&self) -> io::Result<()> {
        self.send(DISCONNECT, &[])
    }

    fn send(&self, command: u8, attributes: &[u8]) -> io::Result<()> {
        let mut all = attribute(INDEX, &self.index.to_ne_bytes());
        if let Some(identifier) = &self.identifier {
            let text = [identifier.as_bytes(), b"\0"].concat();
            all.extend(attribute(BACKEND_IDENTIFIER, &text));
        }
        all.extend(attributes);
        call(&self.socket, self.family, command, &all).map(drop)
    }
}

/// Sends a request and waits for its acknowledgement. Returns the attributes of the answer.
fn call(socket: &OwnedFd, family: u16, command: u8, attributes: &[u8]) -> io::Result<Vec<u8>> {
    let request = message(family, command, attributes);
    socket::send(socket.as_raw_fd(), &request, MsgFlags::empty())?;
    let mut answer = Vec::new();
    let mut buffer = [0; ANSWER_BYTES_MAX];
    loop {
        let length = match socket::recv(socket.as_raw_fd(), &mut buffer, MsgFlags::empty()) {
            Err(Errno::EINTR) => continue,
            other => other?,
        };
        if read_answer(&buffer[..length], &mut answer)? {
            return Ok(answer);
        }
    }
}

/// Appends the attributes in a datagram to `answer`. Returns whether the request is acknowledged.
fn read_answer(mut datagram: &[u8], answer: &mut Vec<u8>) -> io::Result<bool> {
    let malformed = || io::Error::from(io::ErrorKind::InvalidData);
    while !datagram.is_empty() {
        let length = u32::from_ne_bytes(*datagram.first_chunk().ok_or_else(malformed)?) as usize;
        let body = datagram.get(HEADER_BYTES..length).ok_or_else(malformed)?;
        let (first, attributes) = body.split_first_chunk().ok_or_else(malformed)?;
        if u16_at(datagram, 4) == Some(libc::NLMSG_ERROR as u16) {
            return match i32::from_ne_bytes(*first) {
                0 => Ok(true),
                code => Err(io::Error::from_raw_os_error(code.saturating_neg())),
            };
        }
        answer.extend(attributes);
        datagram = datagram.get(padded(length)..).unwrap_or_default();
    }
    Ok(false)
}

fn message(family: u16, command: u8, attributes: &[u8]) -> Vec<u8> {
    const VERSION: u8 = 1;
    let length = (HEADER_BYTES + GENERIC_HEADER_BYTES + attributes.len()) as u32;
    let flags = (libc::NLM_F_REQUEST | libc::NLM_F_ACK) as u16;
    // Only one request is open at a time, so it needs no sequence number and no port.
    let parts: [&[u8]; 6] = [
        &length.to_ne_bytes(),
        &family.to_ne_bytes(),
        &flags.to_ne_bytes(),
        &[0; 8],
        &[command, VERSION, 0, 0],
        attributes,
    ];
    parts.concat()
}

fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = ATTRIBUTE_HEADER_BYTES + value.len();
    let mut bytes = [&(length as u16).to_ne_bytes(), &kind.to_ne_bytes(), value].concat();
    bytes.resize(padded(length), 0);
    bytes
}

fn number(kind: u16, value: u64) -> Vec<u8> {
    attribute(kind, &value.to_ne_bytes())
}

fn sockets(descriptors: &[RawFd]) -> Vec<u8> {
    let item = |fd: &RawFd| attribute(SOCK_ITEM | NESTED, &attribute(SOCK_FD, &fd.to_ne_bytes()));
    let items: Vec<u8> = descriptors.iter().flat_map(item).collect();
    attribute(SOCKETS | NESTED, &items)
}

/// Returns the value of the first attribute of this kind.
fn find(mut attributes: &[u8], kind: u16) -> Option<&[u8]> {
    loop {
        let length = usize::from(u16_at(attributes, 0)?);
        let value = attributes.get(ATTRIBUTE_HEADER_BYTES..length)?;
        if u16_at(attributes, 2)? & !NESTED == kind {
            return Some(value);
        }
        attributes = attributes.get(padded(length)..)?;
    }
}

fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_ne_bytes(*bytes.get(at..)?.first_chunk()?))
}

fn padded(length: usize) -> usize {
    length.next_multiple_of(4)
}

#[cfg(test)]
mod tests;
