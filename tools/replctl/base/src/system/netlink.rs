//! Sends the messages of the netlink crates to the kernel, and waits for the answers. The crates'
//! own connection needs an asynchronous runtime, which the guard and the holder do not have.

use std::io;
use std::os::fd::{AsFd, AsRawFd};

use netlink_packet_core::{
    NLM_F_ACK, NLM_F_REQUEST, NLMSG_ALIGNTO, NetlinkBuffer, NetlinkDeserializable, NetlinkHeader,
    NetlinkMessage, NetlinkPayload, NetlinkSerializable,
};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_ROUTE;
use nix::errno::Errno;
use nix::sys::socket::{MsgFlags, recv, send};

/// The kernel fills no larger datagram for a reader with this buffer.
const DATAGRAM_BYTES_MAX: usize = 8192;
/// The most entries of a list that are read. The caller must stay free to remove the addresses.
const ANSWERS_MAX: usize = 4096;

/// Sends a request about addresses, routes or rules.
pub fn route(request: RouteNetlinkMessage, flags: u16) -> io::Result<Vec<RouteNetlinkMessage>> {
    exchange(Socket::new(NETLINK_ROUTE)?, request, flags)
}

/// Sends a request, and returns the answers before its acknowledgement.
pub fn exchange<A: NetlinkDeserializable>(
    socket: impl AsFd,
    request: impl NetlinkSerializable,
    flags: u16,
) -> io::Result<Vec<A>> {
    // Only one request is open at a time, so it needs no sequence number.
    let mut message = NetlinkMessage::new(
        NetlinkHeader::default(),
        NetlinkPayload::InnerMessage(request),
    );
    message.header.flags = flags | NLM_F_REQUEST | NLM_F_ACK;
    message.finalize();
    let mut bytes = vec![0; message.buffer_len()];
    message.serialize(&mut bytes);
    send(socket.as_fd().as_raw_fd(), &bytes, MsgFlags::empty())?;
    let mut answers = Vec::new();
    while answers.len() <= ANSWERS_MAX {
        for payload in receive(&socket)? {
            let code = match payload {
                NetlinkPayload::InnerMessage(answer) => {
                    answers.push(answer);
                    continue;
                }
                NetlinkPayload::Error(error) => error.raw_code(),
                NetlinkPayload::Done(done) => done.code,
                _ => continue,
            };
            return match code {
                0.. => Ok(answers),
                _ => Err(io::Error::from_raw_os_error(code.saturating_neg())),
            };
        }
    }
    Err(io::Error::other(format!(
        "the kernel lists more than {ANSWERS_MAX} entries"
    )))
}

/// Returns the messages of the next datagram.
pub fn receive<A: NetlinkDeserializable>(socket: impl AsFd) -> io::Result<Vec<NetlinkPayload<A>>> {
    let malformed = |error| io::Error::new(io::ErrorKind::InvalidData, error);
    let mut buffer = [0; DATAGRAM_BYTES_MAX];
    let mut rest = loop {
        match recv(socket.as_fd().as_raw_fd(), &mut buffer, MsgFlags::empty()) {
            Err(Errno::EINTR) => {}
            length => break &buffer[..length?],
        }
    };
    let mut payloads = Vec::new();
    while !rest.is_empty() {
        let length = NetlinkBuffer::new_checked(rest)
            .map_err(malformed)?
            .length() as usize;
        payloads.push(
            NetlinkMessage::deserialize(rest)
                .map_err(malformed)?
                .payload,
        );
        rest = rest
            .get(length.next_multiple_of(NLMSG_ALIGNTO.into())..)
            .unwrap_or_default();
    }
    Ok(payloads)
}
