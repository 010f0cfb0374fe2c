//! Tests whether packets from another host pass this host's firewall.
//!
//! A standby sends one *knock* to each port: a TCP SYN whose answer it ignores, or SIP's keep-alive
//! over UDP. So the server gets no connection and no request, and has nothing to log. The active host
//! sees the knocks on raw sockets, which get a copy of each packet behind the firewall and hold no port.

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::thread::park_timeout;
use std::time::{Duration, Instant};

use nix::libc::{
    self, BPF_B, BPF_H, BPF_IMM, BPF_IND, BPF_JEQ, BPF_JMP, BPF_LD, BPF_LDX, BPF_MSH, BPF_RET,
};
use repl_cluster::manager::admin::offer::{Knocks, Port, Transport};
use socket2::{Domain, Protocol, SockFilter, Socket, Type};

use super::board::Link;

/// The most ports of one round, whose list travels in the reports.
pub(super) const PORTS_MAX: usize = 96;
/// Linux gives no port from here on to a client.
const FIRST_SOURCE_PORT: u16 = 61000;
const KEEP_ALIVE: &[u8] = b"\r\n\r\n";
/// How long the standbys may take to confirm a round.
const ROUND_TIMEOUT: Duration = Duration::from_secs(8);
/// How long after that confirmation a knock can still arrive.
const TRAVEL_TIME: Duration = Duration::from_millis(500);
const POLL: Duration = Duration::from_millis(50);
/// The longest IPv4 header, and the two ports.
const HEADER_BYTES: usize = 64;

fn instruction(code: u32, skip_if_false: u8, value: u32) -> SockFilter {
    SockFilter::new(code as u16, 0, skip_if_false, value)
}

/// Sends a round, and returns it with the ports to which a packet has left.
pub(super) fn send(mut round: Knocks) -> Knocks {
    round.ports.truncate(PORTS_MAX);
    round
        .ports
        .retain(|port| knock(round.source_port, *port).is_ok());
    round
}

fn knock(source_port: u16, Port { at, transport }: Port) -> io::Result<()> {
    let any: IpAddr = match at {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let kind = match transport {
        Transport::Udp => Type::DGRAM,
        Transport::Tcp => Type::STREAM,
    };
    let socket = Socket::new(Domain::for_address(at), kind.nonblocking(), None)?;
    // The socket drops the server's answer, so the handshake never completes.
    socket.attach_filter(&[instruction(BPF_RET, 0, 0)])?;
    socket.set_reuse_address(true)?;
    socket.bind(&SocketAddr::new(any, source_port).into())?;
    match socket.connect(&at.into()) {
        Err(error) if error.raw_os_error() == Some(libc::EINPROGRESS) => Ok(()),
        connected => connected.and_then(|()| socket.send(KEEP_ALIVE)).map(drop),
    }
}

/// Receives the knocks for one address and protocol.
struct Receiver {
    socket: Socket,
    ip: IpAddr,
    transport: Transport,
    source_port: u16,
}

impl Receiver {
    fn open(ip: IpAddr, transport: Transport, source_port: u16) -> io::Result<Self> {
        let protocol = match transport {
            Transport::Udp => Protocol::UDP,
            Transport::Tcp => Protocol::TCP,
        };
        let at = SocketAddr::new(ip, 0);
        let socket = Socket::new(
            Domain::for_address(at),
            Type::RAW.nonblocking(),
            Some(protocol),
        )?;
        // Only an IPv4 packet comes with its IP header.
        let header_length = if ip.is_ipv4() {
            BPF_B | BPF_MSH
        } else {
            BPF_IMM
        };
        socket.attach_filter(&[
            instruction(BPF_LDX | header_length, 0, 0),
            instruction(BPF_LD | BPF_H | BPF_IND, 0, 0),
            instruction(BPF_JMP | BPF_JEQ, 1, source_port.into()),
            instruction(BPF_RET, 0, u32::MAX),
            instruction(BPF_RET, 0, 0),
        ])?;
        socket.bind(&at.into())?;
        Ok(Self {
            socket,
            ip,
            transport,
            source_port,
        })
    }

    /// Returns the destinations of the knocks that have arrived since the last call.
    fn arrivals(&self) -> impl Iterator<Item = Port> {
        let packets = std::iter::from_fn(|| {
            let mut packet = [0; HEADER_BYTES];
            (&self.socket).read(&mut packet).ok().map(|_| packet)
        });
        packets.take(8 * PORTS_MAX).filter_map(|packet| {
            let start = if self.ip.is_ipv4() {
                usize::from(packet[0] & 0xf) * 4
            } else {
                0
            };
            let port = |at: usize| u16::from(packet[at]) << 8 | u16::from(packet[at + 1]);
            // Other packets can arrive before the filter is attached.
            (port(start) == self.source_port).then(|| Port {
                at: SocketAddr::new(self.ip, port(start + 2)),
                transport: self.transport,
            })
        })
    }
}

/// The result of a round. A port in neither set was not tested.
#[derive(Default)]
pub(super) struct Round {
    pub(super) arrived: BTreeSet<Port>,
    pub(super) sent: BTreeSet<Port>,
    /// Whether each standby has reported its knocks.
    pub(super) is_confirmed: bool,
}

/// Has the standbys knock on `ports`, and waits for the result.
pub(super) fn request(link: &Link, ports: Vec<Port>) -> io::Result<Round> {
    // With a former round's port, a firewall could take the knock for a known connection.
    let source_port = FIRST_SOURCE_PORT + getrandom::u32()? as u16 % (u16::MAX - FIRST_SOURCE_PORT);
    let kinds = BTreeSet::from_iter(ports.iter().map(|port| (port.at.ip(), port.transport)));
    let open = |(ip, transport)| Receiver::open(ip, transport, source_port);
    let receivers = kinds
        .into_iter()
        .map(open)
        .collect::<io::Result<Vec<_>>>()?;
    let wanted = Knocks {
        source_port,
        ports: ports.clone(),
    };
    link.post(|report, _| report.wanted_knocks = Some(wanted));
    let (mut round, mut deadline) = (Round::default(), Instant::now() + ROUND_TIMEOUT);
    loop {
        // The clock is read first, so a stall cannot hide a knock that has arrived.
        let (is_over, seen) = (Instant::now() >= deadline, link.situation());
        round
            .arrived
            .extend(receivers.iter().flat_map(Receiver::arrivals));
        if is_over || !seen.own.serves || ports.iter().all(|port| round.arrived.contains(port)) {
            link.post(|report, _| report.wanted_knocks = None);
            return Ok(round);
        }
        round.is_confirmed = true;
        for peer in seen.peers.into_values().filter_map(|peer| peer.offer) {
            match peer
                .sent_knocks
                .filter(|sent| sent.source_port == source_port)
            {
                Some(sent) => round.sent.extend(sent.ports),
                None => round.is_confirmed = false,
            }
        }
        if round.is_confirmed {
            deadline = deadline.min(Instant::now() + TRAVEL_TIME);
        }
        park_timeout(POLL);
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, UdpSocket};

    use repl_base::system::programs::wait_until;

    use super::*;
    use repl_service::offer::{tcp, udp};

    #[test]
    fn a_knock_is_seen_beside_the_server_which_gets_no_connection() {
        let probe = tcp(([127, 0, 0, 1], 1).into());
        let denied = |error: std::io::Error| error.kind() == std::io::ErrorKind::PermissionDenied;
        if Receiver::open([127, 0, 0, 1].into(), probe.transport, 61001).is_err_and(denied) {
            return repl_testing::report_skip("needs raw sockets");
        }
        for listener in ["127.0.0.1:0", "[::1]:0"]
            .into_iter()
            .flat_map(TcpListener::bind)
        {
            let at = listener.local_addr().unwrap();
            let datagrams = UdpSocket::bind((at.ip(), 0)).unwrap();
            for port in [tcp(at), udp(datagrams.local_addr().unwrap())] {
                let [own, other] =
                    [61001, 61002].map(|n| Receiver::open(at.ip(), port.transport, n).unwrap());
                knock(61001, port).unwrap();
                let mut has_arrived = false;
                wait_until(Duration::from_secs(10), || {
                    has_arrived = own.arrivals().any(|found| found == port);
                    has_arrived
                });
                assert!(has_arrived && other.arrivals().next().is_none(), "{port}");
            }
            listener.set_nonblocking(true).unwrap();
            listener.accept().unwrap_err();
        }
    }
}
