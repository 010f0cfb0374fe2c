//! Lists the connections between the processes of this host.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;

use netlink_packet_core::{NLM_F_DUMP, NetlinkDeserializable, NetlinkHeader, NetlinkSerializable};
use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_SOCK_DIAG;
use procfs::net::{self, TcpState};
use repl_base::system::netlink;
use zerocopy::{FromBytes, IntoBytes};

/// The numbers of sock_diag(7).
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const UDIAG_SHOW_NAME: u32 = 1;
const UDIAG_SHOW_PEER: u32 = 4;
const UNIX_DIAG_NAME: u16 = 0;
const UNIX_DIAG_PEER: u16 = 2;

#[derive(Debug, PartialEq)]
pub(super) struct Connection {
    pub(super) client_inode: u64,
    pub(super) server_inode: u64,
    /// The server's port or path.
    pub(super) place: String,
}

/// Asks for all Unix sockets. `/proc` does not show their peers.
struct UnixQuery;

impl NetlinkSerializable for UnixQuery {
    fn message_type(&self) -> u16 {
        SOCK_DIAG_BY_FAMILY
    }

    fn buffer_len(&self) -> usize {
        size_of::<[u32; 6]>()
    }

    fn serialize(&self, buffer: &mut [u8]) {
        let (states, shown) = (u32::MAX, UDIAG_SHOW_NAME | UDIAG_SHOW_PEER);
        buffer.copy_from_slice([0, states, 0, shown, 0, 0].as_bytes());
        buffer[0] = nix::libc::AF_UNIX as u8;
    }
}

struct UnixSocket {
    inode: u32,
    name: Option<String>,
    peer_inode: Option<u32>,
}

impl UnixSocket {
    fn parse(message: &[u8]) -> Option<Self> {
        let ([_, inode, ..], mut rest) = <[u32; 4]>::read_from_prefix(message).ok()?;
        let (mut name, mut peer_inode) = (None, None);
        while let Ok(([length, kind], _)) = <[u16; 2]>::read_from_prefix(rest) {
            let value = rest.get(4..usize::from(length))?;
            match kind {
                UNIX_DIAG_NAME => {
                    name = Some(
                        String::from_utf8_lossy(value)
                            .trim_end_matches('\0')
                            .replace('\0', "@"),
                    )
                }
                UNIX_DIAG_PEER => peer_inode = u32::read_from_bytes(value).ok(),
                _ => {}
            }
            rest = rest
                .get(usize::from(length).next_multiple_of(4)..)
                .unwrap_or_default();
        }
        Some(Self {
            inode,
            name,
            peer_inode,
        })
    }
}

impl NetlinkDeserializable for UnixSocket {
    type Error = io::Error;

    fn deserialize(_: &NetlinkHeader, payload: &[u8]) -> io::Result<Self> {
        Self::parse(payload).ok_or(io::ErrorKind::InvalidData.into())
    }
}

pub(super) fn over_unix_sockets() -> io::Result<Vec<Connection>> {
    let all: Vec<UnixSocket> =
        netlink::exchange(Socket::new(NETLINK_SOCK_DIAG)?, UnixQuery, NLM_F_DUMP)?;
    let names: HashMap<_, _> = all
        .iter()
        .filter_map(|socket| Some((socket.inode, socket.name.as_ref()?)))
        .collect();
    let connection = |client: &UnixSocket| {
        let server_inode = client.peer_inode.filter(|_| client.name.is_none())?;
        Some(Connection {
            client_inode: client.inode.into(),
            server_inode: server_inode.into(),
            place: repl_base::text::line(names.get(&server_inode)?),
        })
    };
    Ok(all.iter().filter_map(connection).collect())
}

/// Each socket is its inode, its own address, and that of its peer. A server's has no peer.
fn joined(protocol: &str, sockets: &[(u64, SocketAddr, SocketAddr)]) -> Vec<Connection> {
    let (servers, clients): (Vec<_>, Vec<_>) = sockets
        .iter()
        .copied()
        .partition(|(.., peer)| peer.port() == 0);
    let mut found = Vec::new();
    for (client_inode, _, peer) in clients {
        let ip = peer.ip().to_canonical();
        let is_here = ip.is_loopback()
            || sockets
                .iter()
                .any(|(_, bound, _)| bound.ip().to_canonical() == ip);
        let matching = servers.iter().filter(|(_, bound, _)| {
            is_here
                && bound.port() == peer.port()
                && (bound.ip().is_unspecified() || bound.ip().to_canonical() == ip)
        });
        found.extend(matching.map(|&(server_inode, ..)| Connection {
            client_inode,
            server_inode,
            place: format!("{}/{protocol}", peer.port()),
        }));
    }
    found
}

pub(super) fn over_ip() -> Vec<Connection> {
    let tcp = [net::tcp(), net::tcp6()].into_iter().flatten().flatten();
    let tcp = tcp.filter(|socket| socket.state != TcpState::TimeWait);
    let tcp = Vec::from_iter(
        tcp.map(|socket| (socket.inode, socket.local_address, socket.remote_address)),
    );
    let udp = [net::udp(), net::udp6()].into_iter().flatten().flatten();
    let udp = Vec::from_iter(
        udp.map(|socket| (socket.inode, socket.local_address, socket.remote_address)),
    );
    joined("tcp", &tcp)
        .into_iter()
        .chain(joined("udp", &udp))
        .collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::{UnixListener, UnixStream};

    use super::*;

    #[test]
    fn only_the_client_of_a_server_on_this_host_is_connected() {
        let sockets = [
            (1, "[::]:11211", "[::]:0"),
            (2, "127.0.0.1:40000", "127.0.0.1:11211"),
            (3, "[::ffff:127.0.0.1]:11211", "[::ffff:127.0.0.1]:40000"),
            (4, "192.0.2.11:40001", "192.0.2.99:11211"),
            (5, "192.0.2.11:40002", "192.0.2.11:11211"),
        ];
        let sockets =
            sockets.map(|(inode, own, peer)| (inode, own.parse().unwrap(), peer.parse().unwrap()));
        let found = joined("tcp", &sockets).into_iter();
        assert_eq!(
            Vec::from_iter(found.map(|one| (one.client_inode, one.server_inode))),
            [(2, 1), (5, 1)]
        );
    }

    #[test]
    fn the_kernel_names_both_ends_of_a_unix_connection() {
        let dir = tempfile::tempdir().unwrap();
        let place = dir.path().join("socket").display().to_string();
        let listener = UnixListener::bind(&place).unwrap();
        let ends = [
            UnixStream::connect(&place).unwrap(),
            listener.accept().unwrap().0,
        ];
        let [client_inode, server_inode] = ends
            .each_ref()
            .map(|end| rustix::fs::fstat(end).unwrap().st_ino);
        let mut found = over_unix_sockets().unwrap();
        found.retain(|one| one.place == place);
        assert_eq!(
            found,
            [Connection {
                client_inode,
                server_inode,
                place
            }]
        );
    }
}
