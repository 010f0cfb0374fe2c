//! Hangs up a phone that has refused its recovery.
//!
//! FreeSWITCH takes its INVITE for a new call, and drops the leg without a BYE. The phone has only
//! refused a change, so it would stay in a silent call.

use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use socket2::{Domain, Socket, Type};

use super::repair::Leg;

const ATTEMPTS: u32 = 4;
const RESPONSE_WAIT: Duration = Duration::from_secs(1);
/// The server may have repeated its INVITE with higher numbers, as for a password.
const SEQUENCE_MARGIN: u32 = 10;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Bye {
    from: IpAddr,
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
            to: dialog.destination()?,
            is_tcp: dialog.transport == "tcp",
            lines,
        })
    }

    /// Returns once the phone has responded, or after a few seconds.
    pub(crate) fn send(&self) -> io::Result<()> {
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
        }
        Err(io::ErrorKind::TimedOut.into())
    }
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use super::super::repair::tests::recorded;
    use super::*;

    #[test]
    fn the_request_is_in_the_dialog_and_is_repeated_until_its_response() {
        let mut leg = recorded("proxies").legs.remove(0);
        let phone = UdpSocket::bind("127.0.0.1:0").unwrap();
        phone.set_read_timeout(Some(RESPONSE_WAIT * 30)).unwrap();
        let to = phone.local_addr().unwrap();
        let bye = Bye {
            from: to.ip(),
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
