//! Pings the gateways of `[service]`, each on a separate thread.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, UdpSocket};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, setsockopt, socket, sockopt,
};
use repl_base::system::{shortage, step};
use repl_cluster::host::ticks;
use repl_cluster::manager::admin::placement::{Attachments, Reach};
use repl_cluster::manager::config::service::ServiceConfig;
use zerocopy::network_endian::{U16, U32};

use super::wake::Latest;

/// The time from one ping to the next, and the time for its answer.
const PERIOD: Duration = Duration::from_millis(500);
/// The number of pings that are judged. The gateway is lost if none of them was answered.
const WINDOW: u32 = 10;
/// The answers in the window that show a steady connection. A gateway that dies or returns for all
/// hosts is therefore never steady for one while it is lost for another.
const STEADY_ANSWERS: u32 = 8;
/// The unanswered pings in a row after which other hosts go first in a promotion.
const SILENT_PINGS: u32 = 3;
/// The length of an ICMP echo header.
const HEADER_BYTES: usize = 8;

/// The outcomes of the latest pings. Counting pings instead of time keeps a pause of this process
/// from looking like a lost network.
#[derive(Default)]
struct History {
    /// One bit for each ping, set if it was answered. The lowest bit is the latest.
    answers: u32,
    pings: u32,
}

impl History {
    /// Records a ping for which this host got no socket.
    fn record_unsent(&mut self, error: &std::io::Error) -> Reach {
        match error.kind() {
            ErrorKind::PermissionDenied => Reach::Forbidden,
            _ if shortage::explains(error) => Reach::Unknown,
            _ => self.record(false),
        }
    }

    fn record(&mut self, is_answered: bool) -> Reach {
        self.answers = (self.answers << 1 | u32::from(is_answered)) & ((1 << WINDOW) - 1);
        self.pings = WINDOW.min(self.pings + 1);
        if self.answers == 0 && self.pings == WINDOW {
            Reach::Lost
        } else if self.answers.trailing_zeros() >= SILENT_PINGS {
            Reach::Silent
        } else if self.answers.count_ones() >= STEADY_ANSWERS {
            Reach::Steady
        } else {
            Reach::Unknown
        }
    }
}

/// The gateways of all networks of the service.
#[derive(Default)]
pub(super) struct Gateways {
    phones: Gateway,
    /// Each with the name of its network.
    others: Vec<(String, Gateway)>,
}

impl Gateways {
    pub(super) fn watch(service: &ServiceConfig) -> Result<Self, String> {
        let mut gateways = Self::default();
        let watch =
            |gateway: &Gateway, ip| gateway.watch(ip, interface(service, ip).map(str::to_owned));
        if let Some(ip) = service.gateway {
            watch(&gateways.phones, ip)?;
        }
        for network in service.other_networks() {
            if let Some(ip) = network.gateway {
                let gateway = Gateway::default();
                watch(&gateway, ip)?;
                gateways.others.push((network.name, gateway));
            }
        }
        Ok(gateways)
    }

    pub(super) fn of_phones(&self) -> Reach {
        self.phones.reach()
    }

    /// Completes the states of the other networks' `links`.
    pub(super) fn added_to(&self, mut links: Attachments) -> Attachments {
        for (name, gateway) in &self.others {
            links.entry(name.clone()).or_default().gateway = gateway.reach();
        }
        links
    }
}

/// Returns the interface for the pings. `interface` does not apply to a network without an address.
fn interface(service: &ServiceConfig, gateway: IpAddr) -> Option<&str> {
    let is_near = service.addresses.iter().any(|own| own.contains(gateway));
    let applies = is_near || !service.other_gateways.contains(&gateway);
    service.interface.as_deref().filter(|_| applies)
}

/// The latest result. The thread ends when this is dropped.
#[derive(Default)]
struct Gateway(Arc<Latest<Reach>>);

impl Gateway {
    /// Starts to ping `address`, through `interface` if one is given.
    fn watch(&self, address: IpAddr, interface: Option<String>) -> Result<(), String> {
        let shared = Arc::downgrade(&self.0);
        let work = move || {
            let (mut history, mut pinger) = (History::default(), Pinger::new(address, interface));
            while let Some(shared) = shared.upgrade() {
                let next_at = ticks::next(PERIOD);
                let deadline = Instant::now() + PERIOD;
                let result = pinger.ping(deadline);
                shared.set(match &result {
                    Ok(is_answered) => history.record(*is_answered),
                    Err(error) => history.record_unsent(error),
                });
                // The count of the lost pings stands for a time, so each takes a whole period.
                let next_at = if matches!(result, Ok(true)) {
                    next_at
                } else {
                    deadline
                };
                std::thread::sleep(next_at.saturating_duration_since(Instant::now()));
            }
        };
        step::spawn("gateway", work).map(drop)
    }

    fn reach(&self) -> Reach {
        self.0.get()
    }
}

/// Sends the pings to one gateway.
struct Pinger {
    address: IpAddr,
    interface: Option<String>,
    number: u16,
    was_answered: bool,
    /// The socket is kept while the gateway answers. It is not connected, so each ping follows the
    /// present routes and addresses.
    kept: Option<UdpSocket>,
}

impl Pinger {
    fn new(address: IpAddr, interface: Option<String>) -> Self {
        Self {
            address,
            interface,
            number: 0,
            was_answered: false,
            kept: None,
        }
    }

    /// Returns whether the gateway has answered. Fails if this host gets no socket.
    fn ping(&mut self, deadline: Instant) -> io::Result<bool> {
        // A duplicate of an earlier reply must not count for this ping.
        let is_empty = |socket: &UdpSocket| {
            recv(socket.as_raw_fd(), &mut [0], MsgFlags::MSG_DONTWAIT) == Err(nix::Error::EAGAIN)
        };
        let socket = self
            .kept
            .take()
            .filter(is_empty)
            .map_or_else(|| open(self.address), Ok)?;
        self.number = self.number.wrapping_add(1);
        // Only a connected socket reports a refusal before the deadline.
        let connects = !self.was_answered;
        let exchange = || {
            if let Some(name) = &self.interface {
                setsockopt(&socket, sockopt::BindToDevice, &name.into())?;
            }
            if connects {
                socket.connect((self.address, 0))?;
            }
            Echo::new(self.address, self.number).exchange(&socket, deadline)
        };
        self.was_answered = exchange().is_ok();
        self.kept = (self.was_answered && !connects).then_some(socket);
        Ok(self.was_answered)
    }
}

/// Whether `address` answers one of a few pings. `None` if this host may not ping.
pub fn answers(service: &ServiceConfig, address: IpAddr) -> Option<bool> {
    let mut pinger = Pinger::new(address, interface(service, address).map(str::to_owned));
    for _ in 0..SILENT_PINGS {
        if pinger.ping(Instant::now() + PERIOD).ok()? {
            return Some(true);
        }
    }
    Some(false)
}

/// Opens a ping socket, or a raw one if `net.ipv4.ping_group_range` forbids that. Both take the
/// same system calls as a UDP socket.
fn open(address: IpAddr) -> io::Result<UdpSocket> {
    let (family, protocol) = match address {
        IpAddr::V4(_) => (AddressFamily::Inet, SockProtocol::Icmp),
        IpAddr::V6(_) => (AddressFamily::Inet6, SockProtocol::IcmpV6),
    };
    let open = |kind| socket(family, kind, SockFlag::SOCK_CLOEXEC, protocol);
    let socket = UdpSocket::from(open(SockType::Datagram).or_else(|_| open(SockType::Raw))?);
    socket.set_write_timeout(Some(PERIOD))?;
    Ok(socket)
}

/// One echo request (RFC 792, RFC 4443).
struct Echo {
    to: IpAddr,
    packet: Vec<u8>,
}

impl Echo {
    fn new(to: IpAddr, number: u16) -> Self {
        let kind = if to.is_ipv4() { 8 } else { 128 };
        let pid = U32::new(std::process::id()).to_bytes();
        let gateway = match to {
            IpAddr::V4(ip) => ip.to_ipv6_mapped(),
            IpAddr::V6(ip) => ip,
        };
        // A ping socket replaces the identifier, so the data identifies this process and the gateway.
        let mut packet = [
            &[kind, 0, 0, 0],
            &pid[2..],
            &U16::new(number).to_bytes(),
            b"repl",
            &pid,
            &gateway.octets(),
        ]
        .concat();
        // The kernel computes the checksum of ICMPv6.
        if to.is_ipv4() {
            let sum = checksum(&packet);
            packet[2..4].copy_from_slice(&U16::new(sum).to_bytes());
        }
        Self { to, packet }
    }

    /// Sends the request, and waits for its reply.
    fn exchange(&self, socket: &UdpSocket, deadline: Instant) -> io::Result<()> {
        socket.send_to(&self.packet, (self.to, 0))?;
        let mut buffer = [0; 128];
        loop {
            // At the deadline the time-out is zero, which is an error.
            socket.set_read_timeout(Some(deadline.saturating_duration_since(Instant::now())))?;
            match socket.recv(&mut buffer) {
                Ok(bytes) if self.is_answered_by(&buffer[..bytes]) => return Ok(()),
                Err(error) if error.kind() != ErrorKind::Interrupted => return Err(error),
                _ => {}
            }
        }
    }

    /// A raw IPv4 socket also delivers the IP header, so the reply is taken from the end.
    fn is_answered_by(&self, received: &[u8]) -> bool {
        let kind = if self.to.is_ipv4() { 0 } else { 129 };
        let start = received.len().checked_sub(self.packet.len());
        start.map(|start| &received[start..]).is_some_and(|reply| {
            reply[0] == kind && reply[HEADER_BYTES..] == self.packet[HEADER_BYTES..]
        })
    }
}

/// Returns the Internet checksum (RFC 1071) of an even number of bytes.
fn checksum(bytes: &[u8]) -> u16 {
    !bytes.as_chunks().0.iter().fold(0_u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(U16::from_bytes(*word).get());
        sum + u16::from(carry)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the result after each ping. `+` is an answer.
    fn results(pings: &str) -> Vec<Reach> {
        let mut history = History::default();
        pings
            .chars()
            .map(|ping| history.record(ping == '+'))
            .collect()
    }

    #[test]
    fn only_ten_unanswered_pings_in_a_row_lose_the_gateway() {
        for (pings, reach) in [
            ("+++++++", Reach::Unknown),
            ("++++++++-+-", Reach::Steady),
            ("++++++++---", Reach::Silent),
            ("---------", Reach::Silent),
            ("---------+---------", Reach::Silent),
            ("+----------", Reach::Lost),
            ("----------+", Reach::Unknown),
        ] {
            assert_eq!(results(pings).pop(), Some(reach), "{pings}");
        }
    }

    #[test]
    fn hosts_that_see_one_outage_three_seconds_apart_are_never_lost_and_steady() {
        for length in 1..30 {
            let pings = ["+".repeat(20), "-".repeat(length), "+".repeat(20)].concat();
            for near in results(&pings).windows(7) {
                assert!(!(near.contains(&Reach::Lost) && near.contains(&Reach::Steady)));
            }
        }
    }

    #[test]
    fn only_a_reply_with_the_data_of_the_request_is_an_answer() {
        assert_eq!(checksum(&[0, 1, 0xf2, 3, 0xf4, 0xf5, 0xf6, 0xf7]), !0xddf2);
        for (address, kind) in [("192.0.2.1", 0), ("2001:db8::1", 129)] {
            let echo = Echo::new(address.parse().unwrap(), 7);
            // An ICMP error ends with the request.
            let mut packet = [&[0x45; 20], &echo.packet[..]].concat();
            assert!(!echo.is_answered_by(&packet));
            packet[20] = kind;
            assert!(echo.is_answered_by(&packet) && echo.is_answered_by(&packet[20..]));
            assert!(!echo.is_answered_by(&packet[21..]));
            packet[35] ^= 1;
            assert!(!echo.is_answered_by(&packet));
        }
    }

    #[test]
    fn a_lack_of_descriptors_is_no_lost_gateway() {
        use nix::errno::Errno::{EAFNOSUPPORT, ENFILE};
        for (error, reach) in [(ENFILE, Reach::Unknown), (EAFNOSUPPORT, Reach::Lost)] {
            let mut history = History::default();
            let mut all = Vec::from_iter((0..WINDOW).map(|_| history.record_unsent(&error.into())));
            assert_eq!(all.pop(), Some(reach));
        }
    }

    #[test]
    fn the_reply_of_another_gateway_is_no_answer() {
        let [own, mut other] = [1, 2].map(|host| Echo::new([192, 0, 2, host].into(), 7));
        other.packet[0] = 0;
        assert!(other.is_answered_by(&other.packet) && !own.is_answered_by(&other.packet));
    }

    #[test]
    fn a_kept_socket_with_an_old_packet_is_replaced() {
        // A UDP socket stands in for a ping socket, which needs a privilege. It cannot send to port 0.
        let (address, socket) = (
            [127, 0, 0, 1].into(),
            UdpSocket::bind("127.0.0.1:0").unwrap(),
        );
        let mut pinger = Pinger::new(address, None);
        socket
            .send_to(b"old", socket.local_addr().unwrap())
            .unwrap();
        socket.peek(&mut [0]).unwrap();
        (pinger.kept, pinger.was_answered) = (Some(socket), true);
        let result = pinger.ping(Instant::now() + 60 * PERIOD);
        assert!(!matches!(result, Ok(false)), "the old socket was used");
    }
}
