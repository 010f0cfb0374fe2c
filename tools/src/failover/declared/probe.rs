//! Tests once whether the service answers.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::process::Command;
use std::time::{Duration, Instant};

use nbd_server::internal::config::Probe;

use super::health::Check;
use super::step::{self, Cancel};
use crate::failover::Moment;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval at which a request is repeated. It also bounds the delay of a cancellation.
const RESEND: Duration = Duration::from_millis(250);
/// The SIP status of a server that is starting or overloaded.
const UNAVAILABLE: u16 = 503;

/// Runs the probe. A failure has its kind and its description.
pub(super) fn run(probe: &Probe, cancel: Cancel<'_>) -> Result<(), (Check, String)> {
    let silent = |why: String| (Check::Silent, format!("the probe {probe} fails: {why}"));
    match probe {
        Probe::Sip(server) => match options(*server, cancel) {
            Ok(UNAVAILABLE) => Err((Check::Starting, format!("{probe} answers {UNAVAILABLE}"))),
            // A refusal, such as 401 or 404, also shows that the server handles requests.
            Ok(_) => Ok(()),
            Err(error) => Err(silent(error.to_string())),
        },
        Probe::Tcp(server) => repeat(cancel, || TcpStream::connect_timeout(server, RESEND))
            .map(drop)
            .map_err(|error| silent(error.to_string())),
        Probe::Command(line) => {
            let ended = step::run(
                Command::new("/bin/sh").args(["-c", line]),
                COMMAND_TIMEOUT,
                cancel,
            );
            // The line may hold a password, so it stays out of the status.
            let failed = |why| (Check::Silent, format!("the probe's command fails: {why}"));
            ended.result().map(drop).map_err(failed)
        }
    }
}

/// Repeats an attempt that has timed out, for up to [`ANSWER_TIMEOUT`].
fn repeat<T>(cancel: Cancel<'_>, mut attempt: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    use io::ErrorKind::{Interrupted, TimedOut, WouldBlock};
    let began = Instant::now();
    while began.elapsed() < ANSWER_TIMEOUT && !cancel() {
        match attempt() {
            Err(error) if matches!(error.kind(), Interrupted | TimedOut | WouldBlock) => {}
            result => return result,
        }
    }
    Err(io::Error::other("no answer"))
}

/// Sends SIP OPTIONS, and returns the status of the final response.
fn options(server: SocketAddr, cancel: Cancel<'_>) -> io::Result<u16> {
    // The socket stays unconnected, because a server on 0.0.0.0 may answer from another address.
    let socket = UdpSocket::bind((source_for(server)?, 0))?;
    socket.set_read_timeout(Some(RESEND))?;
    let own = socket.local_addr()?;
    let id = format!("{:x}.{:x}", std::process::id(), Moment::now().0.as_nanos());
    let request = format!(
        "OPTIONS sip:{server} SIP/2.0\r\n\
         Via: SIP/2.0/UDP {own};rport;branch=z9hG4bK{id}\r\n\
         Max-Forwards: 70\r\n\
         From: <sip:replicator-probe@{own}>;tag={id}\r\n\
         To: <sip:{server}>\r\n\
         Call-ID: {id}\r\n\
         CSeq: 1 OPTIONS\r\n\
         Content-Length: 0\r\n\r\n"
    );
    let mut response = [0; 4096];
    repeat(cancel, || {
        socket.send_to(request.as_bytes(), server)?;
        let sent = Instant::now();
        loop {
            let length = socket.recv(&mut response)?;
            match final_status(&String::from_utf8_lossy(&response[..length]), &id) {
                Some(status) => return Ok(status),
                None if sent.elapsed() >= RESEND => return Err(io::ErrorKind::TimedOut.into()),
                None => {}
            }
        }
    })
}

/// Returns the address to send from. fail2ban counts each request without a password as an attack,
/// but ignores loopback.
fn source_for(server: SocketAddr) -> io::Result<IpAddr> {
    let route = UdpSocket::bind(if server.is_ipv4() {
        "0.0.0.0:0"
    } else {
        "[::]:0"
    })?;
    route.connect(server)?;
    if server.is_ipv4() && UdpSocket::bind((server.ip(), 0)).is_ok() {
        return Ok(Ipv4Addr::LOCALHOST.into());
    }
    Ok(route.local_addr()?.ip())
}

fn final_status(response: &str, call_id: &str) -> Option<u16> {
    let status = response.strip_prefix("SIP/2.0 ")?.get(..3)?.parse().ok()?;
    (status >= 200 && response.contains(call_id)).then_some(status)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_request_is_repeated_and_only_503_is_no_sign_of_life() {
        for (status, check) in [(200, None), (401, None), (503, Some(Check::Starting))] {
            let server = UdpSocket::bind("127.0.0.1:0").unwrap();
            let probe = Probe::Sip(server.local_addr().unwrap());
            std::thread::spawn(move || {
                let mut request = [0; 1024];
                server.recv(&mut request).unwrap();
                let (length, client) = server.recv_from(&mut request).unwrap();
                let request = String::from_utf8_lossy(&request[..length]);
                let response = format!(
                    "SIP/2.0 {status} X\r\n{}",
                    request.split_once('\n').unwrap().1
                );
                let other = UdpSocket::bind("127.0.0.2:0").unwrap();
                other.send_to(response.as_bytes(), client).unwrap();
            });
            assert_eq!(run(&probe, &|| false).err().map(|(check, _)| check), check);
        }
    }

    #[test]
    fn only_a_final_response_to_this_request_counts() {
        for response in [
            "SIP/2.0 100 Trying\r\ni: 7a",
            "SIP/2.0 200 OK\r\ni: 8",
            "OPTIONS 7a",
            "SIP/2.0 2",
        ] {
            assert_eq!(final_status(response, "7a"), None, "{response}");
        }
    }

    #[test]
    fn a_port_must_accept_and_a_command_must_succeed() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let open = listener.local_addr().unwrap();
        let client = TcpStream::connect(open).unwrap();
        for (probe, passes) in [
            (Probe::Tcp(open), true),
            (Probe::Tcp(client.local_addr().unwrap()), false),
            (Probe::Command("true".into()), true),
            (Probe::Command("true && false".into()), false),
        ] {
            assert_eq!(run(&probe, &|| false).is_ok(), passes, "{probe}");
        }
    }
}
