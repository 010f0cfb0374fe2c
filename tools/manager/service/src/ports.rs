//! Finds the ports on which the service listens, and tells them from those of a call or a query.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::time::Duration;

use repl_cluster::host::bounded;
use repl_cluster::manager::admin::offer::{Port, Transport};

use crate::offer::Answers;
use crate::processes::service_on_host;
use crate::view::{Host, SYSTEMD_PID, ServiceUnits};

const SIP_PORTS: [u16; 3] = [5060, 5080, 5160];
/// TFTP and IAX, whose servers ignore a knock as those for SIP do.
const OTHER_PHONE_PORTS: [u16; 2] = [69, 4569];
const FIRST_UNPRIVILEGED_PORT: u16 = 1024;
const EPHEMERAL_RANGE_FILE: &str = "/proc/sys/net/ipv4/ip_local_port_range";
/// An unknown UDP port counts once it has been open for this long, at a moment without calls.
const IDLE_AGE: Duration = Duration::from_secs(60);
/// An older port counts at any moment.
const LONGEST_CALL: Duration = Duration::from_secs(12 * 3600);

/// A socket of the service.
#[derive(Clone, Copy)]
pub struct Listener {
    pub inode: u64,
    pub pid: i32,
}

pub struct Sockets {
    /// The service's ports at the virtual addresses.
    pub open: BTreeMap<Port, Listener>,
    /// The UDP ports of all programs.
    pub used_udp_ports: BTreeSet<u16>,
    ephemeral: RangeInclusive<u16>,
}

impl Sockets {
    pub fn read(
        units: &ServiceUnits,
        addresses: &[IpAddr],
        settings: &Answers,
    ) -> io::Result<Self> {
        let range = bounded::text(EPHEMERAL_RANGE_FILE)?;
        let mut ends = range.split_whitespace().flat_map(str::parse::<u16>);
        let (first, last) = ends
            .next()
            .zip(ends.next())
            .ok_or(io::ErrorKind::InvalidData)?;
        Ok(Self::of(
            &service_on_host(units)?,
            addresses,
            settings,
            first..=last,
        ))
    }

    fn of(
        host: &Host,
        addresses: &[IpAddr],
        settings: &Answers,
        ephemeral: RangeInclusive<u16>,
    ) -> Self {
        let own = host
            .processes
            .iter()
            .filter(|process| host.is_of_service(process));
        let systemd = host
            .processes
            .iter()
            .find(|process| process.pid == SYSTEMD_PID);
        let mut open = BTreeMap::new();
        for process in own.chain(systemd) {
            for socket in host.listeners_of(process) {
                let bind = Port {
                    transport: socket.transport,
                    at: socket.local,
                };
                for ip in addresses.iter().filter(|ip| receives(bind, **ip, settings)) {
                    let at = SocketAddr::new(*ip, bind.at.port());
                    open.entry(Port { at, ..bind }).or_insert(Listener {
                        inode: socket.inode,
                        pid: process.pid,
                    });
                }
            }
        }
        let datagrams = host
            .sockets
            .iter()
            .filter(|own| own.transport == Transport::Udp);
        Self {
            open,
            used_udp_ports: datagrams.map(|own| own.local.port()).collect(),
            ephemeral,
        }
    }

    /// Whether the service would open this port again after a start. It has been open for `age`.
    pub fn is_lasting(&self, port: Port, settings: &Answers, age: Duration, is_idle: bool) -> bool {
        let number = port.at.port();
        match port.transport {
            _ if self
                .open
                .get(&port)
                .is_some_and(|own| own.pid == SYSTEMD_PID) =>
            {
                false
            }
            _ if settings.names_port(port) => true,
            Transport::Udp if settings.audio_ports.iter().any(|own| own.contains(&number)) => false,
            _ if number < FIRST_UNPRIVILEGED_PORT || SIP_PORTS.contains(&number) => true,
            _ if self.ephemeral.contains(&number) => false,
            Transport::Tcp => true,
            Transport::Udp => age >= if is_idle { IDLE_AGE } else { LONGEST_CALL },
        }
    }
}

/// Whether a socket that is bound to `bind` gets packets for `ip`.
fn receives(bind: Port, ip: IpAddr, settings: &Answers) -> bool {
    match bind.at.ip().to_canonical() {
        own if !own.is_unspecified() => own == ip,
        IpAddr::V4(_) => ip.is_ipv4(),
        // Such a socket gets IPv4 too by default, but not that of a SIP server.
        IpAddr::V6(_) => ip.is_ipv6() || !settings.names_port(bind),
    }
}

/// Whether a knock does no harm. A server of an unknown UDP protocol might log it.
pub fn bears_knock(port: Port, settings: &Answers) -> bool {
    let mut known = SIP_PORTS.iter().chain(&OTHER_PHONE_PORTS);
    port.transport == Transport::Tcp
        || settings.names_port(port)
        || known.any(|own| *own == port.at.port())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::offer::{tcp, udp};

    #[test]
    fn the_offer_has_the_ports_of_members_but_none_on_loopback_or_of_other_units() {
        let (host, ip) = (
            crate::view::recorded::host("pbx.target"),
            [192, 0, 2, 10].into(),
        );
        let open = Sockets::of(&host, &[ip], &Answers::default(), 0..=0).open;
        let at = |port| SocketAddr::new(ip, port);
        let ports = [udp(at(5060)), tcp(at(6379)), tcp(at(7000))];
        assert_eq!(
            ports.map(|port| open.contains_key(&port)),
            [true, false, false]
        );
    }

    #[test]
    fn the_port_of_a_call_or_a_query_is_no_part_of_the_offer() {
        let at = |port: u16| SocketAddr::from(([192, 0, 2, 10], port));
        let settings = Answers {
            ports: [udp(at(45060))].into(),
            audio_ports: Some(10000..=20000),
            ..Answers::default()
        };
        let sockets = Sockets {
            open: [(
                tcp(at(22)),
                Listener {
                    inode: 1,
                    pid: SYSTEMD_PID,
                },
            )]
            .into(),
            used_udp_ports: BTreeSet::new(),
            ephemeral: 32768..=60999,
        };
        for (port, minutes, is_idle, is_lasting) in [
            (udp(at(5060)), 0, false, true),
            (udp(at(45060)), 0, false, true),
            (tcp(at(10000)), 0, false, true),
            (tcp(at(22)), 999, true, false),
            (tcp(at(45060)), 999, true, false),
            (udp(at(45061)), 999, true, false),
            (udp(at(10000)), 999, true, false),
            (udp(at(4000)), 0, true, false),
            (udp(at(4000)), 300, false, false),
            (udp(at(4000)), 1, true, true),
            (udp(at(4000)), 999, false, true),
        ] {
            let age = Duration::from_secs(60 * minutes);
            assert_eq!(
                sockets.is_lasting(port, &settings, age, is_idle),
                is_lasting,
                "{port} {minutes}"
            );
        }
    }

    #[test]
    fn a_sip_transport_for_ipv6_does_not_hide_the_loss_of_that_for_ipv4() {
        let (bind, ip) = (udp("[::]:5060".parse().unwrap()), [192, 0, 2, 10].into());
        let mut settings = Answers::default();
        assert!(receives(bind, ip, &settings));
        settings.ports.insert(bind);
        assert!(!receives(bind, ip, &settings));
    }
}
