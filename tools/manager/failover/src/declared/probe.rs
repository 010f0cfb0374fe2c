//! Tests once whether the service answers.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::process::Command;
use std::time::{Duration, Instant};

use repl_base::system::shortage;
use repl_base::system::step::{self, Cancel};
use repl_cluster::manager::config::service::Probe;
use repl_service::Clock;
use supervisor::{Moment, Probe as Answer, Sign};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval at which a request is repeated. It also bounds the delay of a cancellation.
const RESEND: Duration = Duration::from_millis(250);
/// The SIP status of a server that is starting or overloaded.
const UNAVAILABLE: u16 = 503;

/// Runs the probe. Fails if this host could not ask, which says nothing about the server.
pub(super) fn run(probe: &Probe, cancel: Cancel<'_>) -> Result<Answer, String> {
    let unasked = |error| Err(format!("cannot run the probe: {error}"));
    let silent = |error: io::Error| {
        if shortage::explains(&error) {
            return unasked(error);
        }
        let sign = (error.kind() == io::ErrorKind::ConnectionRefused).then_some(Sign::Refuses);
        Ok(Answer::Silent(
            format!("the probe {probe} fails: {error}"),
            sign,
        ))
    };
    match probe {
        Probe::Sip(server) => match options(*server, cancel) {
            Ok(UNAVAILABLE) => Ok(Answer::Busy(format!("{probe} answers {UNAVAILABLE}"))),
            // A refusal, such as 401 or 404, also shows that the server handles requests.
            Ok(_) => Ok(Answer::Passes),
            Err(error) => silent(error),
        },
        Probe::Tcp(server) => repeat(cancel, || TcpStream::connect_timeout(server, RESEND))
            .map_or_else(silent, |_| Ok(Answer::Passes)),
        Probe::Command(line) => {
            let ended = step::attempt(
                Command::new("/bin/sh").args(["-c", line]),
                COMMAND_TIMEOUT,
                cancel,
            );
            let (sign, result) = match ended {
                Ok(ended) => (ended.code.map(|_| Sign::Refuses), ended.result()),
                // A time-out has no error number.
                Err(error) if error.raw_os_error().is_some() => return unasked(error),
                Err(error) => (None, Err(format!("/bin/sh: {error}"))),
            };
            // The line may hold a password, so it stays out of the status.
            let failed = |why| Answer::Silent(format!("the probe's command fails: {why}"), sign);
            Ok(result.map_or_else(failed, |_| Answer::Passes))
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

/// Sends SIP OPTIONS, and returns the status of the first response.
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
            match status_of(&String::from_utf8_lossy(&response[..length]), &id) {
                Some(status) => return Ok(status),
                None if sent.elapsed() >= RESEND => return Err(io::ErrorKind::TimedOut.into()),
                None => {}
            }
        }
    })
}

/// Returns the address to send from. fail2ban counts each request without a password as an attack,
/// but ignores loopback.
pub(super) fn source_for(server: SocketAddr) -> io::Result<IpAddr> {
    let (any, loopback) = match server {
        SocketAddr::V4(_) => ("0.0.0.0:0", Ipv4Addr::LOCALHOST.into()),
        SocketAddr::V6(_) => ("[::]:0", Ipv6Addr::LOCALHOST.into()),
    };

    if [server.ip(), loopback]
        .iter()
        .all(|ip| UdpSocket::bind((*ip, 0)).is_ok())
    {
        return Ok(loopback);
    }
    let route = UdpSocket::bind(any)?;
    route.connect(server)?;
    Ok(route.local_addr()?.ip())
}

fn status_of(response: &str, call_id: &str) -> Option<u16> {
    let status = response.strip_prefix("SIP/2.0 ")?.get(..3)?.parse().ok()?;
    response.contains(call_id).then_some(status)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_request_is_repeated_and_every_answer_is_a_sign_of_life() {
        for status in [100, 200, 401, 503] {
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
            let answer = (status, run(&probe, &|| false).unwrap());
            assert!(
                matches!(answer, (..503, Answer::Passes) | (503, Answer::Busy(_))),
                "{answer:?}"
            );
        }
    }

    #[test]
    fn only_a_response_to_this_request_counts() {
        for response in ["SIP/2.0 200 OK\r\ni: 8", "OPTIONS 7a", "SIP/2.0 2"] {
            assert_eq!(status_of(response, "7a"), None, "{response}");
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
            let answer = (passes, run(&probe, &|| false).unwrap());
            assert!(
                matches!(
                    answer,
                    (true, Answer::Passes) | (false, Answer::Silent(_, Some(Sign::Refuses)))
                ),
                "{probe}"
            );
        }
    }

    #[test]
    fn a_probe_that_cannot_be_sent_is_no_silence_of_the_server() {
        repl_testing::alone(|| {
            let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
            let tcp = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            for probe in [
                Probe::Sip(udp.local_addr().unwrap()),
                Probe::Tcp(tcp.local_addr().unwrap()),
                Probe::Command("true".into()),
            ] {
                repl_testing::without_descriptors(|| run(&probe, &|| false)).unwrap_err();
            }
        });
    }
}
