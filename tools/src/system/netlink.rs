//! Requests to the kernel over netlink(7), for NBD devices and for addresses.

#![allow(
    clippy::host_endian_bytes,
    reason = "netlink uses the byte order of the host"
)]

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use nix::errno::Errno;
use nix::libc;
use nix::sys::socket::{self, AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType};

pub(crate) const HEADER_BYTES: usize = 16;
const ATTRIBUTE_HEADER_BYTES: usize = 4;
/// More than the longest answer, which is the description of a family.
const ANSWER_BYTES_MAX: usize = 8192;
pub(crate) const NESTED: u16 = libc::NLA_F_NESTED as u16;

pub(crate) fn open(protocol: SockProtocol) -> io::Result<OwnedFd> {
    let flags = SockFlag::SOCK_CLOEXEC;
    Ok(socket::socket(
        AddressFamily::Netlink,
        SockType::Raw,
        flags,
        protocol,
    )?)
}

/// Returns a request that the kernel has to acknowledge.
pub(crate) fn request(kind: u16, flags: i32, body: &[u8]) -> Vec<u8> {
    let length = (HEADER_BYTES + body.len()) as u32;
    let flags = (flags | libc::NLM_F_REQUEST | libc::NLM_F_ACK) as u16;
    // Only one request is open at a time, so it needs no sequence number and no port.
    [
        &length.to_ne_bytes()[..],
        &kind.to_ne_bytes(),
        &flags.to_ne_bytes(),
        &[0; 8],
        body,
    ]
    .concat()
}

/// Sends a request and waits for its acknowledgement. Returns the attributes of a generic
/// netlink answer.
pub(crate) fn exchange(socket: &OwnedFd, request: &[u8]) -> io::Result<Vec<u8>> {
    socket::send(socket.as_raw_fd(), request, MsgFlags::empty())?;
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

/// Requests a list, and returns the body of each entry. Fails if it has more than `count_max`.
pub(crate) fn dump(
    socket: &OwnedFd,
    kind: u16,
    body: &[u8],
    count_max: usize,
) -> io::Result<Vec<Vec<u8>>> {
    let malformed = || io::Error::from(io::ErrorKind::InvalidData);
    socket::send(
        socket.as_raw_fd(),
        &request(kind, libc::NLM_F_DUMP, body),
        MsgFlags::empty(),
    )?;
    let (mut entries, mut buffer) = (Vec::new(), [0; ANSWER_BYTES_MAX]);
    while entries.len() <= count_max {
        let mut datagram = match socket::recv(socket.as_raw_fd(), &mut buffer, MsgFlags::empty()) {
            Err(Errno::EINTR) => continue,
            length => &buffer[..length?],
        };
        while let Some(length) = datagram
            .first_chunk()
            .map(|b| u32::from_ne_bytes(*b) as usize)
        {
            let body = datagram.get(HEADER_BYTES..length).ok_or_else(malformed)?;
            if let Some(libc::NLMSG_DONE | libc::NLMSG_ERROR) = u16_at(datagram, 4).map(i32::from) {
                return match i32::from_ne_bytes(*body.first_chunk().ok_or_else(malformed)?) {
                    0.. => Ok(entries),
                    code => Err(io::Error::from_raw_os_error(code.saturating_neg())),
                };
            }
            entries.push(body.to_vec());
            datagram = datagram.get(padded(length)..).unwrap_or_default();
        }
    }
    Err(io::Error::other(format!(
        "the kernel lists more than {count_max} entries"
    )))
}

/// Appends the attributes in a datagram to `answer`. Returns whether the request is acknowledged.
pub(crate) fn read_answer(mut datagram: &[u8], answer: &mut Vec<u8>) -> io::Result<bool> {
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

pub(crate) fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = ATTRIBUTE_HEADER_BYTES + value.len();
    let mut bytes = [&(length as u16).to_ne_bytes(), &kind.to_ne_bytes(), value].concat();
    bytes.resize(padded(length), 0);
    bytes
}

/// Returns the value of the first attribute of this kind.
pub(crate) fn find(mut attributes: &[u8], kind: u16) -> Option<&[u8]> {
    loop {
        let length = usize::from(u16_at(attributes, 0)?);
        let value = attributes.get(ATTRIBUTE_HEADER_BYTES..length)?;
        if u16_at(attributes, 2)? & !NESTED == kind {
            return Some(value);
        }
        attributes = attributes.get(padded(length)..)?;
    }
}

pub(crate) fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_ne_bytes(*bytes.get(at..)?.first_chunk()?))
}

fn padded(length: usize) -> usize {
    length.next_multiple_of(4)
}
