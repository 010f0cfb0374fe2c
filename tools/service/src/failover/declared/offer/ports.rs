//! Finds the ports on which the service listens, and tells them from those of a call or a query.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::time::Duration;

use nbd_server::internal::admin::offer::{Port, Transport};
use procfs::net::{self, TcpState};
use procfs::process::{FDTarget, Process};
use repl_base::system::shortage::or_gone;

use super::super::network::groups;
use super::super::processes::members;
use crate::offer::{Answers, tcp, udp};

const SIP_PORTS: [u16; 3] = [5060, 5080, 5160];
/// TFTP and IAX, whose servers ignore a knock as those for SIP do.
const OTHER_PHONE_PORTS: [u16; 2] = [69, 4569];
const FIRST_UNPRIVILEGED_PORT: u16 = 1024;
const EPHEMERAL_RANGE_FILE: &str = "/proc/sys/net/ipv4/ip_local_port_range";
/// An unknown UDP port counts once it has been open for this long, at a moment without calls.
const IDLE_AGE: Duration = Duration::from_secs(60);
/// An older port counts at any moment.
const LONGEST_CALL: Duration = Duration::from_secs(12 * 3600);
/// systemd holds the port of a socket unit until the first client comes.
const SYSTEMD_PID: i32 = 1;

/// A socket of the service.
#[derive(Clone, Copy)]
pub(super) struct Listener {
    pub(super) inode: u64,
    pub(super) pid: i32,
}

pub(super) struct Sockets {
    /// The service's ports at the virtual addresses.
    pub(super) open: BTreeMap<Port, Listener>,
    /// The UDP ports of all programs.
    pub(super) used_udp_ports: BTreeSet<u16>,
    ephemeral: RangeInclusive<u16>,
}

impl Sockets {
    pub(super) fn read(
        units: &[String],
        addresses: &[IpAddr],
        settings: &Answers,
    ) -> io::Result<Self> {
        let streams = [
            net::tcp().map_err(io::Error::other)?,
            or_gone(net::tcp6())?.unwrap_or_default(),
        ]
        .concat();
        let datagrams = [
            net::udp().map_err(io::Error::other)?,
            or_gone(net::udp6())?.unwrap_or_default(),
        ]
        .concat();
        let listening = streams.iter().filter(|own| own.state == TcpState::Listen);
        let mut binds =
            BTreeMap::from_iter(listening.map(|own| (own.inode, tcp(own.local_address))));
        let unconnected = datagrams
            .iter()
            .filter(|own| own.remote_address.port() == 0);
        binds.extend(unconnected.map(|own| (own.inode, udp(own.local_address))));
        let (groups, mut open) = (
            groups::of(units).map_err(io::Error::other)?,
            BTreeMap::new(),
        );
        for pid in groups
            .iter()
            .flat_map(|group| members(group))
            .chain([SYSTEMD_PID])
        {
            for file in or_gone(Process::new(pid).and_then(|own| own.fd()))?
                .into_iter()
                .flatten()
            {
                if let Some(FDTarget::Socket(inode)) = or_gone(file)?.map(|file| file.target)
                    && let Some(bind) = binds.remove(&inode)
                {
                    for ip in addresses.iter().filter(|ip| receives(bind, **ip, settings)) {
                        let at = SocketAddr::new(*ip, bind.at.port());
                        open.entry(Port { at, ..bind })
                            .or_insert(Listener { inode, pid });
                    }
                }
            }
        }
        let range = std::fs::read_to_string(EPHEMERAL_RANGE_FILE)?;
        let mut ends = range.split_whitespace().flat_map(str::parse::<u16>);
        let (first, last) = ends
            .next()
            .zip(ends.next())
            .ok_or(io::ErrorKind::InvalidData)?;
        Ok(Self {
            open,
            used_udp_ports: datagrams
                .iter()
                .map(|own| own.local_address.port())
                .collect(),
            ephemeral: first..=last,
        })
    }

    /// Whether the service would open this port again after a start. It has been open for `age`.
    pub(super) fn is_lasting(
        &self,
        port: Port,
        settings: &Answers,
        age: Duration,
        is_idle: bool,
    ) -> bool {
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
pub(super) fn bears_knock(port: Port, settings: &Answers) -> bool {
    let mut known = SIP_PORTS.iter().chain(&OTHER_PHONE_PORTS);
    port.transport == Transport::Tcp
        || settings.names_port(port)
        || known.any(|own| *own == port.at.port())
}

#[cfg(test)]
mod tests {
    use super::*;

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
