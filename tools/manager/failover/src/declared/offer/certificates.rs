//! Reads the certificates on the service's TLS ports. A server may log a handshake, so each result is
//! kept for as long as possible.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use repl_cluster::manager::admin::offer::{Port, Transport};
use repl_cluster::tls::served::{Certificate, Closing};
use repl_service::offer::findings::is_overdue;
use repl_service::offer::{Answers, Item, Look, State};
use repl_service::ports::Sockets;
use socket2::{Domain, Socket, Type};

use super::super::probe::source_for;
use super::board::unix_time;

/// The usual ports of SIP over TLS.
const SIP_PORTS: [u16; 3] = [5061, 5081, 5161];
/// The usual ports of HTTPS and of secure WebSockets.
const WEB_PORTS: [u16; 4] = [443, 7443, 8089, 8443];
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// A reload can bring a certificate that ends sooner than the known one.
const REREAD_SECONDS: u64 = 86_400;
/// The failed handshakes after which a port that is not in the record is left alone.
const ATTEMPTS: u32 = 3;

struct Reading {
    /// The socket, which a restart of the server replaces.
    inode: u64,
    result: Result<Certificate, String>,
    failures: u32,
}

impl Reading {
    fn is_current(&self, now: u64) -> bool {
        match &self.result {
            Ok(own) => now.abs_diff(own.read_at) < REREAD_SECONDS && !is_overdue(own, now),
            Err(_) => self.failures >= ATTEMPTS,
        }
    }
}

#[derive(Default)]
pub(super) struct Certificates(BTreeMap<SocketAddr, Reading>);

impl Certificates {
    pub(super) fn add_to(
        &mut self,
        look: &mut Look,
        sockets: &Sockets,
        settings: &Answers,
        needs_test: impl Fn(&Item) -> bool,
    ) {
        let mut known = std::mem::take(&mut self.0);
        for (port, listener) in sockets
            .open
            .iter()
            .filter(|(port, _)| port.transport == Transport::Tcp)
        {
            let (item, inode) = (Item::Certificate(port.at), listener.inode);
            let is_offered = look.states.get(&Item::Port(*port)) == Some(&State::Works);
            if !(is_offered && has_tls(*port, settings) || needs_test(&item)) {
                continue;
            }
            let reading = match known.remove(&port.at).filter(|old| old.inode == inode) {
                Some(old) if old.is_current(unix_time().as_secs()) && !needs_test(&item) => old,
                old => {
                    let result = read(port.at, settings).map_err(|error| error.to_string());
                    let before = old.map_or(0, |old| old.failures);
                    let failures = if result.is_ok() {
                        0
                    } else {
                        before.saturating_add(1)
                    };
                    Reading {
                        inode,
                        result,
                        failures,
                    }
                }
            };
            let state = reading
                .result
                .as_ref()
                .map_or(State::Fails, |_| State::Works);
            look.states.insert(item.clone(), state);
            look.certificates
                .extend(reading.result.clone().map(|own| (item, own)));
            self.0.insert(port.at, reading);
        }
    }

    /// Returns the certificates that cannot be read, each with the reason.
    pub(super) fn unreadable(&self) -> impl Iterator<Item = (Item, &String)> {
        let lasting = self.0.iter().filter(|(_, own)| own.failures >= ATTEMPTS);
        lasting.filter_map(|(at, own)| Some((Item::Certificate(*at), own.result.as_ref().err()?)))
    }

    /// Whether no failed handshake waits for its next attempt.
    pub(super) fn are_settled(&self) -> bool {
        self.0
            .values()
            .all(|own| !(1..ATTEMPTS).contains(&own.failures))
    }
}

fn has_tls(port: Port, settings: &Answers) -> bool {
    let number = port.at.port();
    settings.tls_ports.contains(&number)
        || settings.seen_tls_ports.contains(&number)
        || (SIP_PORTS.contains(&number) || WEB_PORTS.contains(&number))
            && !settings.names_port(port)
}

fn read(at: SocketAddr, settings: &Answers) -> io::Result<Certificate> {
    let socket = Socket::new(Domain::for_address(at), Type::STREAM, None)?;
    socket.bind(&SocketAddr::new(source_for(at)?, 0).into())?;
    socket.connect_timeout(&at.into(), CONNECT_TIMEOUT)?;
    // PJSIP logs a warning for the alert.
    let is_sip = SIP_PORTS.contains(&at.port()) || settings.tls_ports.contains(&at.port());
    Certificate::read(
        socket.into(),
        if is_sip { Closing::Fin } else { Closing::Alert },
    )
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::TcpListener;

    use tokio_rustls::rustls::ServerConnection;

    use super::*;

    #[test]
    fn a_certificate_is_read_and_read_again_before_a_warning() {
        let site = repl_testing::Site::new("a");
        let config =
            repl_cluster::tls::page::server(&site.config, site.node(), &["pbx"], &[]).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let at = listener.local_addr().unwrap();
        let server = std::thread::spawn(move || {
            let next = || listener.accept().unwrap().0;
            next()
                .write_all(b"SIP/2.0 400 Bad Request\r\n\r\n")
                .unwrap();
            ServerConnection::new(config)
                .unwrap()
                .complete_io(&mut next())
                .unwrap();
        });
        read(at, &Answers::default()).unwrap_err();
        let mut own = read(at, &Answers::default()).unwrap();
        server.join().unwrap();
        assert!(own.is_self_signed && (own.begins_at..own.ends_at).contains(&own.read_at));

        let now = own.read_at;
        (own.begins_at, own.ends_at) = (now, now + 600);
        let reading = Reading {
            inode: 0,
            result: Ok(own),
            failures: 0,
        };
        assert!(reading.is_current(now + 499) && !reading.is_current(now + 500));
    }
}
