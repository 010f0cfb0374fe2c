//! Hangs up a phone that has refused its recovery.
//!
//! FreeSWITCH takes its INVITE for a new call, and drops the leg without a BYE. The phone has only
//! refused a change, so it would stay in a silent call.

use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use socket2::{Domain, Protocol, Socket, Type};
use zerocopy::network_endian::U16;

use super::repair::Leg;

const ATTEMPTS: u32 = 4;
const RESPONSE_WAIT: Duration = Duration::from_secs(1);
/// The server may have repeated its INVITE with higher numbers, as for a password.
const SEQUENCE_MARGIN: u32 = 10;
/// The service's account can change a row, so root sends from no port that only root may use.
const SERVER_PORT_MIN: u16 = 1024;
const UDP_HEADER_BYTES: usize = 8;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bye {
    from: IpAddr,
    /// The port to which the phone sends. A NAT router admits UDP only from there.
    #[serde(default)]
    server_port: Option<u16>,
    to: SocketAddr,
    is_tcp: bool,
    /// The request line and the headers, without the Via.
    lines: Vec<String>,
}

impl Bye {
    pub(super) fn of(leg: &Leg) -> Option<Self> {
        let dialog = leg.dialog.as_ref()?;
        let mut lines = vec![
            format!("BYE {} SIP/2.0", dialog.target),
            format!("From: {}", dialog.local),
            format!("To: {}", dialog.remote),
            format!("Call-ID: {}", dialog.call_id),
            format!(
                "CSeq: {} BYE",
                dialog.sequence.checked_add(SEQUENCE_MARGIN)?
            ),
        ];
        lines.extend(dialog.route.iter().map(|hop| format!("Route: {hop}")));
        if lines.iter().any(|line| line.contains(char::is_control)) {
            return None;
        }
        Some(Self {
            from: leg.row.get("local_media_ip")?.parse().ok()?,
            server_port: leg
                .row
                .get("sofia_profile_url")
                .and_then(|url| url.split(';').next()?.rsplit(':').next()?.parse().ok())
                .filter(|port| *port >= SERVER_PORT_MIN),
            to: dialog.destination()?,
            is_tcp: dialog.transport == "tcp",
            lines,
        })
    }

    /// Returns once the phone has responded, or after a few seconds.
    pub fn send(&self) -> io::Result<()> {
        let (kind, transport, attempts) = match self.is_tcp {
            true => (Type::STREAM, "TCP", 1),
            false => (Type::DGRAM, "UDP", ATTEMPTS),
        };
        let mut socket = Socket::new(Domain::for_address(self.to), kind, None)?;
        socket.bind(&SocketAddr::new(self.from, 0).into())?;
        socket.connect_timeout(&self.to.into(), RESPONSE_WAIT * ATTEMPTS)?;
        socket.set_read_timeout(Some(RESPONSE_WAIT))?;
        socket.set_write_timeout(Some(RESPONSE_WAIT))?;
        let own = socket
            .local_addr()?
            .as_socket()
            .ok_or(io::ErrorKind::InvalidData)?;
        let branch = getrandom::u64()?;
        let request = format!(
            "{}\r\nVia: SIP/2.0/{transport} {own};rport;branch=z9hG4bK{branch:x}\r\n\
             Max-Forwards: 70\r\nContent-Length: 0\r\n\r\n",
            self.lines.join("\r\n")
        );
        for _ in 0..attempts {
            socket.write_all(request.as_bytes())?;
            if socket.read_exact(&mut [0]).is_ok() {
                return Ok(());
            }
            if let Some(port) = self.server_port.filter(|_| !self.is_tcp) {
                // Without the right to do this, the other attempts can still arrive.
                let _ = self.repeat_from(port, request.as_bytes());
            }
        }
        Err(io::ErrorKind::TimedOut.into())
    }

    /// Sends the request from the server's port, which needs a raw socket while the server has it.
    /// The response goes to the server, which ignores it.
    fn repeat_from(&self, port: u16, request: &[u8]) -> io::Result<()> {
        let packet = datagram(SocketAddr::new(self.from, port), self.to, request)
            .ok_or(io::ErrorKind::InvalidInput)?;
        let socket = Socket::new(
            Domain::for_address(self.to),
            Type::RAW.nonblocking(),
            Some(Protocol::UDP),
        )?;
        socket.bind(&SocketAddr::new(self.from, 0).into())?;
        socket
            .send_to(&packet, &SocketAddr::new(self.to.ip(), 0).into())
            .map(drop)
    }
}

/// Puts a UDP header before `data`. The checksum has the same terms in IPv4 and IPv6.
fn datagram(from: SocketAddr, to: SocketAddr, data: &[u8]) -> Option<Vec<u8>> {
    let length = u16::try_from(UDP_HEADER_BYTES + data.len()).ok()?;
    let octets = |at: SocketAddr| match at.ip() {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let bytes = [&octets(from)[..], &octets(to), data].concat();
    let words = bytes
        .chunks(2)
        .map(|pair| U16::from_bytes([pair[0], *pair.get(1).unwrap_or(&0)]).get());
    let fields = [
        nix::libc::IPPROTO_UDP as u16,
        length,
        from.port(),
        to.port(),
        length,
    ];
    let sum: u32 = words.chain(fields).map(u32::from).sum();
    let checksum = !((sum % 0xffff) as u16);
    let header = [from.port(), to.port(), length, checksum].map(|field| U16::new(field).to_bytes());
    Some([header.as_flattened(), data].concat())
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use super::super::repair::tests::recorded;
    use super::*;

    #[test]
    fn a_phone_that_admits_only_the_port_of_the_server_gets_the_request() {
        if Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::UDP)).is_err() {
            return repl_testing::report_skip("no raw sockets");
        }
        let stored = Bye::of(&recorded("held").legs[0]).unwrap();
        assert_eq!(stored.server_port, Some(5060));
        // A host may lack IPv6.
        for server in ["127.0.0.1:0", "[::1]:0"]
            .into_iter()
            .flat_map(UdpSocket::bind)
        {
            let at = server.local_addr().unwrap();
            let phone = UdpSocket::bind((at.ip(), 0)).unwrap();
            phone.connect(at).unwrap();
            phone.set_read_timeout(Some(RESPONSE_WAIT * 30)).unwrap();
            let bye = Bye {
                from: at.ip(),
                server_port: Some(at.port()),
                to: phone.local_addr().unwrap(),
                ..stored.clone()
            };
            bye.send().unwrap_err();
            let mut start = [0; 4];
            phone.recv(&mut start).unwrap();
            assert_eq!(&start, b"BYE ");
        }
    }

    #[test]
    fn the_request_is_in_the_dialog_and_is_repeated_until_its_response() {
        let mut leg = recorded("proxies").legs.remove(0);
        let phone = UdpSocket::bind("127.0.0.1:0").unwrap();
        phone.set_read_timeout(Some(RESPONSE_WAIT * 30)).unwrap();
        let to = phone.local_addr().unwrap();
        let bye = Bye {
            from: to.ip(),
            server_port: None,
            to,
            ..Bye::of(&leg).unwrap()
        };
        let (sender, mut bytes) = (std::thread::spawn(move || bye.send()), [0; 2000]);
        phone.recv(&mut bytes).unwrap();
        let (length, source) = phone.recv_from(&mut bytes).unwrap();
        phone.send_to(b"SIP/2.0 200 OK", source).unwrap();
        sender.join().unwrap().unwrap();
        let (request, dialog) = (
            String::from_utf8_lossy(&bytes[..length]),
            leg.dialog.as_mut().unwrap(),
        );
        assert!(request.contains(&format!("\nTo: {}\r", dialog.remote)));
        assert!(request.contains(&format!("BYE\r\nRoute: {}\r", dialog.route[0])));
        dialog.call_id += "\r\nOther: header";
        assert_eq!(Bye::of(&leg), None);
    }
}
