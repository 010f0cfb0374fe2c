//! Asks sock_diag(7) for the TCP sockets that listen. A read of `/proc/net/tcp` walks the kernel's
//! whole hash table of connections, which takes milliseconds even if it is empty.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use netlink_packet_core::{NetlinkDeserializable, NetlinkHeader};
use repl_cluster::manager::admin::offer::Transport;
use zerocopy::network_endian::U16;
use zerocopy::{FromBytes, FromZeros, Immutable, IntoBytes};

use super::{Socket, diagnose};

const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const IPPROTO_TCP: u8 = 6;
const TCP_LISTEN: u32 = 10;

/// The kernel's `struct inet_diag_req_v2`.
#[derive(FromBytes, IntoBytes, Immutable)]
#[repr(C)]
struct Query {
    family: u8,
    protocol: u8,
    _extensions: [u8; 2],
    states: u32,
    _socket: [u8; 48],
}

/// The kernel's `struct inet_diag_msg`.
#[derive(FromBytes)]
#[repr(C)]
struct Row {
    family: u8,
    _state: [u8; 3],
    port: U16,
    _peer_port: U16,
    address: [u8; 16],
    _peer_to_owner: [u8; 44],
    inode: u32,
}

impl NetlinkDeserializable for Row {
    type Error = io::Error;

    fn deserialize(_: &NetlinkHeader, payload: &[u8]) -> io::Result<Self> {
        let (row, _) = Self::read_from_prefix(payload).map_err(|_| io::ErrorKind::InvalidData)?;
        Ok(row)
    }
}

impl Row {
    fn socket(&self) -> Socket {
        let (own, any): (IpAddr, IpAddr) = match (self.family, self.address) {
            (AF_INET, [a, b, c, d, ..]) => ([a, b, c, d].into(), Ipv4Addr::UNSPECIFIED.into()),
            (_, bytes) => (bytes.into(), Ipv6Addr::UNSPECIFIED.into()),
        };
        Socket {
            inode: self.inode.into(),
            transport: Transport::Tcp,
            local: (own, self.port.get()).into(),
            peer: (any, 0).into(),
        }
    }
}

pub(super) fn ask() -> io::Result<Vec<Socket>> {
    let mut all = Vec::new();
    for family in [AF_INET, AF_INET6] {
        let query = Query {
            family,
            protocol: IPPROTO_TCP,
            states: 1 << TCP_LISTEN,
            ..Query::new_zeroed()
        };
        let rows = diagnose(query.as_bytes())?;
        all.extend(rows.iter().map(Row::socket).filter(|own| own.inode != 0));
    }
    Ok(all)
}
