//! Lists the connections between the processes of this host.

use std::collections::HashMap;
use std::io;

use netlink_packet_core::{NetlinkDeserializable, NetlinkHeader};
use zerocopy::{FromBytes, IntoBytes};

use super::sockets::{Socket, diagnose};

/// The numbers of sock_diag(7).
const UDIAG_SHOW_NAME: u32 = 1;
const UDIAG_SHOW_PEER: u32 = 4;
const UNIX_DIAG_NAME: u16 = 0;
const UNIX_DIAG_PEER: u16 = 2;

#[derive(Debug, PartialEq)]
pub struct Connection {
    pub client_inode: u64,
    pub server_inode: u64,
    /// The server's port or path.
    pub place: String,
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

/// Asks for all Unix sockets. `/proc` does not show their peers.
pub fn over_unix_sockets() -> io::Result<Vec<Connection>> {
    let (states, shown) = (u32::MAX, UDIAG_SHOW_NAME | UDIAG_SHOW_PEER);
    let mut query = [0, states, 0, shown, 0, 0];
    query.as_mut_bytes()[0] = nix::libc::AF_UNIX as u8;
    let all: Vec<UnixSocket> = diagnose(query.as_bytes())?;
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

pub fn over_ip(sockets: &[Socket]) -> Vec<Connection> {
    let (servers, clients): (Vec<_>, Vec<_>) = sockets.iter().copied().partition(Socket::listens);
    let mut found = Vec::new();
    for client in clients {
        let ip = client.peer.ip().to_canonical();
        let is_here = ip.is_loopback()
            || sockets
                .iter()
                .any(|own| own.local.ip().to_canonical() == ip);
        let matching = servers.iter().filter(|server| {
            is_here
                && server.transport == client.transport
                && server.local.port() == client.peer.port()
                && server.is_at(ip)
        });
        found.extend(matching.map(|server| Connection {
            client_inode: client.inode,
            server_inode: server.inode,
            place: server.port_name(),
        }));
    }
    found
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::{UnixListener, UnixStream};

    use repl_cluster::manager::admin::offer::Transport;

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
        let sockets = sockets.map(|(inode, own, peer)| Socket {
            inode,
            transport: Transport::Tcp,
            local: own.parse().unwrap(),
            peer: peer.parse().unwrap(),
        });
        let found = over_ip(&sockets).into_iter();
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
