//! Binds TCP sockets, and compares and splits addresses.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::{AsRawFd, OwnedFd};

use nix::errno::Errno;
use nix::sys::socket::{
    self, AddressFamily, Backlog, SockFlag, SockType, SockaddrStorage, getsockopt, setsockopt,
    sockopt,
};

/// A TCP segment size that every network carries: IPv6 requires an MTU of 1280 bytes, headers
/// included.
pub const SMALL_SEGMENT_BYTES: u32 = 1220;

/// The IPv6 and TCP headers, with the timestamp option that Linux adds.
const HEADER_BYTES: u32 = 40 + 20 + 12;

/// The largest segment on a real network. Only loopback has larger ones.
pub const HELD_BYTES_MAX: u32 = 16 << 10;

/// Returns the size of a full packet of this connection, headers included, and the size of its
/// payload.
///
/// # Errors
/// Fails if the socket options cannot be read.
pub fn packet_bytes(stream: &TcpStream) -> io::Result<(u32, usize)> {
    let held = getsockopt(stream, sockopt::TcpMaxSeg)?;
    let packet = if stream.peer_addr()?.is_ipv4() {
        u32::try_from(getsockopt(stream, sockopt::IpMtu)?).unwrap_or(0)
    } else {
        held + HEADER_BYTES
    };
    Ok((packet, held.min(HELD_BYTES_MAX) as usize))
}

/// Binds a TCP socket. `[::]` includes IPv4 whatever `net.ipv6.bindv6only` says, and also works on
/// a host without IPv6.
///
/// # Errors
/// Returns the socket's error.
pub fn bind(address: SocketAddr) -> io::Result<OwnedFd> {
    bind_with(address, false)
}

fn bind_with(address: SocketAddr, may_be_absent: bool) -> io::Result<OwnedFd> {
    let is_everywhere = address.is_ipv6() && address.ip().is_unspecified();
    let family = match address {
        SocketAddr::V4(_) => AddressFamily::Inet,
        SocketAddr::V6(_) => AddressFamily::Inet6,
    };
    let fd = match socket::socket(family, SockType::Stream, SockFlag::SOCK_CLOEXEC, None) {
        Err(Errno::EAFNOSUPPORT) if is_everywhere => {
            return bind((Ipv4Addr::UNSPECIFIED, address.port()).into());
        }
        other => other?,
    };
    if address.is_ipv6() {
        setsockopt(&fd, sockopt::Ipv6V6Only, &false)?;
    }
    setsockopt(&fd, sockopt::ReuseAddr, &true)?;
    if may_be_absent {
        setsockopt(&fd, sockopt::IpFreebind, &true)?;
    }
    socket::bind(fd.as_raw_fd(), &SockaddrStorage::from(address))?;
    Ok(fd)
}

/// Listens on a socket from [`bind`].
///
/// # Errors
/// Returns the socket's error.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    start_listening(bind(address)?)
}

/// Like [`listen`], for an address that the host may get only later. A network manager sets no
/// address on an interface whose cable is out.
pub(crate) fn listen_ahead(address: SocketAddr) -> io::Result<TcpListener> {
    start_listening(bind_with(address, true)?)
}

fn start_listening(fd: OwnedFd) -> io::Result<TcpListener> {
    socket::listen(&fd, Backlog::MAXCONN)?;
    Ok(fd.into())
}

/// Whether this host lacks the IP address of `address`.
pub fn is_absent(mut address: SocketAddr) -> bool {
    address.set_port(0);
    UdpSocket::bind(address).is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable)
}

/// Splits `NAME:PORT`. Returns `None` unless `NAME` is a host name and no mistyped IP address.
#[must_use]
pub fn split_name(text: &str) -> Option<(String, u16)> {
    let (name, port) = text.rsplit_once(':')?;
    let labels: Vec<_> = name.strip_suffix('.').unwrap_or(name).split('.').collect();
    let is_label = |label: &&str| {
        (1..=63).contains(&label.len())
            && !label.starts_with('-')
            && label
                .bytes()
                .all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b))
    };
    let is_name = name.len() <= 254
        && labels.iter().all(is_label)
        && !labels.last()?.bytes().all(|b| b.is_ascii_digit());
    let port = port.parse().ok().filter(|port| *port > 0)?;
    is_name.then(|| (name.to_ascii_lowercase(), port))
}

/// Whether one host cannot bind both addresses. A wildcard overlaps every address of its family,
/// and `[::]` also overlaps IPv4 addresses.
pub(crate) fn collide(a: SocketAddr, b: SocketAddr) -> bool {
    let all = |a: SocketAddr, b: SocketAddr| {
        a.ip().is_unspecified() && (a.is_ipv6() || b.ip().to_canonical().is_ipv4())
    };
    let same = a.ip().to_canonical() == b.ip().to_canonical();
    a.port() == b.port() && (same || all(a, b) || all(b, a))
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use super::*;

    #[test]
    fn a_mistyped_address_is_no_name() {
        assert_eq!(split_name("W.example.:1"), Some(("w.example.".into(), 1)));
        for text in [
            "10.0.0.300:1",
            "10.0.1:1",
            "fd00::1:1",
            "w",
            "w:0",
            "a..b:1",
            "-w:1",
            "a b:1",
            "http://w:1",
        ] {
            assert_eq!(split_name(text), None, "{text}");
        }
    }

    #[test]
    fn the_wildcard_of_ipv6_includes_ipv4() {
        let listener = listen("[::]:0".parse().unwrap()).unwrap();
        let port = listener.local_addr().unwrap().port();
        TcpStream::connect((Ipv4Addr::LOCALHOST, port)).unwrap();
    }

    #[test]
    fn addresses_collide_on_one_port_if_one_of_them_includes_the_other() {
        for (a, b, expected) in [
            ("10.0.0.1:1", "[::ffff:10.0.0.1]:1", true),
            ("10.0.0.1:1", "10.0.0.2:1", false),
            ("0.0.0.0:1", "10.0.0.1:1", true),
            ("0.0.0.0:1", "[::ffff:10.0.0.1]:1", true),
            ("0.0.0.0:1", "10.0.0.1:2", false),
            ("0.0.0.0:1", "[::1]:1", false),
            ("[::]:1", "10.0.0.1:1", true),
            ("[::]:1", "[::1]:1", true),
        ] {
            let (a, b) = (a.parse().unwrap(), b.parse().unwrap());
            assert_eq!(
                (collide(a, b), collide(b, a)),
                (expected, expected),
                "{a} {b}"
            );
        }
    }

    #[test]
    fn a_name_has_labels_of_63_bytes_and_only_its_last_one_needs_a_letter() {
        let is_name = |name: &str| split_name(&format!("{name}:1")).is_some();
        assert_eq!(
            [63, 64].map(|bytes| is_name(&"a".repeat(bytes))),
            [true, false]
        );
        assert_eq!(
            ["aa", "aaa"].map(|last| is_name(&("a.".repeat(126) + last))),
            [true, false]
        );
        assert_eq!(
            ["1.a_b-1", "a.1", "a.-b"].map(is_name),
            [true, false, false]
        );
    }
}
