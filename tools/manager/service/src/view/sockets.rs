//! Reads the kernel's tables of sockets. An error means "unknown".

mod listeners;

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use netlink_packet_core::{NLM_F_DUMP, NetlinkDeserializable, NetlinkSerializable};
use procfs::net::{TcpNetEntries, UnixNetEntries, UnixState};
use procfs::{FromBufRead, FromBufReadSI};
use repl_base::system::shortage::or_absent;
use repl_base::system::{netlink, processes};
use repl_cluster::manager::admin::offer::Transport;

#[derive(Debug, Clone, Copy)]
pub struct Socket {
    pub inode: u64,
    pub transport: Transport,
    pub local: SocketAddr,
    pub(crate) peer: SocketAddr,
}

impl Socket {
    pub(crate) fn listens(&self) -> bool {
        self.peer.port() == 0
    }

    /// Whether the socket is bound to `ip`, or to all addresses.
    pub(crate) fn is_at(&self, ip: IpAddr) -> bool {
        self.local.ip().is_unspecified() || self.local.ip().to_canonical() == ip
    }

    /// Returns a text such as `5060/udp`.
    pub(crate) fn port_name(&self) -> String {
        format!("{}/{}", self.local.port(), name_of(self.transport))
    }
}

fn name_of(transport: Transport) -> &'static str {
    match transport {
        Transport::Tcp => "tcp",
        Transport::Udp => "udp",
    }
}

pub(crate) fn all() -> io::Result<Vec<Socket>> {
    Ok([of(Transport::Tcp)?, of(Transport::Udp)?].concat())
}

/// Returns all UDP sockets, or the TCP sockets that listen.
pub(crate) fn bound(transport: Transport) -> io::Result<Vec<Socket>> {
    match transport {
        // A kernel may lack the module `tcp_diag`.
        Transport::Tcp => listeners::ask()
            .or_else(|_| Ok(of(transport)?.into_iter().filter(Socket::listens).collect())),
        Transport::Udp => of(transport),
    }
}

fn of(transport: Transport) -> io::Result<Vec<Socket>> {
    let read = |version| processes::read("self", &format!("net/{}{version}", name_of(transport)));
    // A host without IPv6 lacks the second table.
    let (first, second) = (read("")?, or_absent(read("6"))?.unwrap_or_default());
    Ok([parse(transport, &first)?, parse(transport, &second)?].concat())
}

/// The tables of TCP and UDP begin with the same columns.
pub(super) fn parse(transport: Transport, table: &str) -> io::Result<Vec<Socket>> {
    let rows = TcpNetEntries::from_buf_read(table.as_bytes(), procfs::current_system_info());
    let all = rows
        .map_err(io::Error::other)?
        .0
        .into_iter()
        .map(|row| Socket {
            inode: row.inode,
            transport,
            local: row.local_address,
            peer: row.remote_address,
        });
    // No process has a socket without an inode, such as one in `TIME_WAIT`.
    Ok(all.filter(|socket| socket.inode != 0).collect())
}

/// A request of sock_diag(7), as the kernel's structure for its family.
struct Request<'a>(&'a [u8]);

impl NetlinkSerializable for Request<'_> {
    fn message_type(&self) -> u16 {
        const SOCK_DIAG_BY_FAMILY: u16 = 20;
        SOCK_DIAG_BY_FAMILY
    }

    fn buffer_len(&self) -> usize {
        self.0.len()
    }

    fn serialize(&self, buffer: &mut [u8]) {
        buffer.copy_from_slice(self.0);
    }
}

/// Returns the sockets that match a request of sock_diag(7).
pub(super) fn diagnose<Row: NetlinkDeserializable>(request: &[u8]) -> io::Result<Vec<Row>> {
    let socket = netlink_sys::Socket::new(netlink_sys::protocols::NETLINK_SOCK_DIAG)?;
    netlink::exchange(socket, Request(request), NLM_F_DUMP)
}

/// The paths of the Unix sockets that have no peer, by inode.
pub type UnixListeners = BTreeMap<u64, PathBuf>;

pub fn unix_listeners() -> io::Result<UnixListeners> {
    parse_unix(&processes::read("self", "net/unix")?)
}

pub(super) fn parse_unix(table: &str) -> io::Result<UnixListeners> {
    let rows = UnixNetEntries::from_buf_read(table.as_bytes())
        .map_err(io::Error::other)?
        .0;
    let open = rows
        .into_iter()
        .filter(|row| row.state == UnixState::UNCONNECTED);
    Ok(open
        .filter_map(|row| Some((row.inode, row.path.filter(|path| path.is_absolute())?)))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_listeners_are_those_of_the_table_in_proc() {
        // A host may lack IPv6.
        for listener in ["127.0.0.1:0", "[::1]:0"]
            .into_iter()
            .flat_map(std::net::TcpListener::bind)
        {
            let address = listener.local_addr().unwrap();
            let _connection = (std::net::TcpStream::connect(address), listener.accept());
            let mut table = of(Transport::Tcp).unwrap();
            table.retain(Socket::listens);
            let [expected, found] = [table, bound(Transport::Tcp).unwrap()].map(|all| {
                BTreeMap::from_iter(
                    all.iter()
                        .filter(|own| own.local == address)
                        .map(|own| (own.inode, own.peer)),
                )
            });
            assert_eq!((found.len(), found), (1, expected));
        }
    }
}
