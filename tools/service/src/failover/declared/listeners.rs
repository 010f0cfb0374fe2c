//! Finds the servers that answer at the virtual address, or that the service is connected to, but that do
//! not move with the service.

mod connections;

use std::collections::{BTreeMap, BTreeSet, HashMap};

use nbd_server::internal::config::Declared;
use procfs::net::{self, TcpState};
use procfs::process::FDTarget;
use repl_base::system::processes::with_stats;

use super::network::groups;
use super::processes::Port;
use crate::files::class::is_below;
use connections::Connection;

/// The starts of the names of servers that each host has for itself.
const OF_HOST: [&str; 20] = [
    "systemd",
    "sshd",
    "repld",
    "replctl",
    "repl-witness",
    "dhclient",
    "dhcpcd",
    "NetworkManager",
    "chronyd",
    "ntpd",
    "avahi",
    "rpc",
    "snmpd",
    "zabbix",
    "nrpe",
    "node_exporter",
    "prometheus",
    "docker",
    "conmon",
    "corosync",
];
/// The same for the servers that every program uses for logs, names and accounts.
const FOR_ALL: [&str; 12] = [
    "dbus",
    "rsyslogd",
    "syslog",
    "nscd",
    "nslcd",
    "sssd",
    "winbindd",
    "dnsmasq",
    "unbound",
    "named",
    "containerd",
    "podman",
];
/// This program holds the port of a server in a container.
const CONTAINER_PROXY: &str = "docker-proxy";
/// From here on, a UDP port is usually that of a client.
const CLIENT_PORTS_START: u16 = 32768;

/// A process with sockets.
struct Holder {
    name: String,
    inodes: BTreeSet<u64>,
    moves: bool,
}

impl Holder {
    fn is_among(&self, starts: &[&str]) -> bool {
        starts.iter().any(|start| self.name.starts_with(start))
    }
}

/// Leaves out systemd, which holds the sockets of other units, and the programs of `local`.
fn holders(service: &Declared) -> Vec<Holder> {
    let own_groups = groups::of(&service.units).unwrap_or_default();
    let probed = service.probe.as_ref().and_then(Port::of);
    let mut found = Vec::new();
    for (process, stat) in with_stats().filter(|(_, stat)| stat.pid != 1) {
        let files = process.fd().into_iter().flatten().flatten();
        let inodes = BTreeSet::from_iter(files.filter_map(|file| match file.target {
            FDTarget::Socket(inode) => Some(inode),
            _ => None,
        }));
        // The audit deals with a server that has the probe's port outside its unit.
        let moves = groups::of_process(&stat.pid.to_string())
            .is_some_and(|group| is_below(&group, &own_groups))
            || inodes
                .iter()
                .any(|inode| probed.as_ref().is_some_and(|port| port.has(*inode)));
        if moves
            || !process
                .exe()
                .is_ok_and(|program| service.local.contains(&program))
        {
            let name = repl_base::text::line(stat.comm);
            found.push(Holder {
                name,
                inodes,
                moves,
            });
        }
    }
    found
}

/// The ports or paths of each program.
type Servers<'a> = BTreeMap<&'a str, BTreeSet<String>>;

fn listed(places: BTreeSet<String>) -> String {
    Vec::from_iter(places.into_iter().take(4)).join(", ")
}

/// Returns one sentence for each such program.
pub fn notices(service: &Declared) -> Vec<String> {
    let (holders, mut connections, mut texts) =
        (holders(service), connections::over_ip(), Vec::new());
    match connections::over_unix_sockets() {
        Ok(more) => connections.extend(more),
        Err(error) => texts.push(format!(
            "the service's connections over Unix sockets are unknown: {error}"
        )),
    }
    texts.extend(answering(service, &holders).into_iter().map(|(name, ports)| {
        format!("{name} answers at the virtual address ({}), but does not move with the service. If the phones need it, add its unit and its directory to [service]", listed(ports))
    }));
    texts.extend(connected(&holders, &connections).into_iter().map(|(name, places)| {
        format!("the service is connected to {name} ({}), which does not move with it. Add its unit and its directory to [service], or run it on every host", listed(places))
    }));
    texts
}

fn connected<'a>(holders: &'a [Holder], connections: &[Connection]) -> Servers<'a> {
    let moves = |inode| {
        holders
            .iter()
            .any(|holder| holder.moves && holder.inodes.contains(&inode))
    };
    let mut servers = Servers::new();
    for connection in connections
        .iter()
        .filter(|one| moves(one.client_inode) && !moves(one.server_inode))
    {
        for holder in holders {
            if holder.inodes.contains(&connection.server_inode)
                && (holder.name == CONTAINER_PROXY
                    || !holder.is_among(&OF_HOST) && !holder.is_among(&FOR_ALL))
            {
                servers
                    .entry(&holder.name)
                    .or_default()
                    .insert(connection.place.clone());
            }
        }
    }
    servers
}

fn answering<'a>(service: &Declared, holders: &'a [Holder]) -> Servers<'a> {
    let tcp = [net::tcp(), net::tcp6()]
        .into_iter()
        .flatten()
        .flatten()
        .filter(|socket| socket.state == TcpState::Listen);
    let udp = [net::udp(), net::udp6()].into_iter().flatten().flatten();
    let udp = udp.filter(|socket| {
        socket.remote_address.port() == 0 && socket.local_address.port() < CLIENT_PORTS_START
    });
    let mut sockets: HashMap<_, _> = tcp
        .map(|socket| (socket.inode, ("tcp", socket.local_address)))
        .collect();
    sockets.extend(udp.map(|socket| (socket.inode, ("udp", socket.local_address))));
    sockets.retain(|_, (_, local)| {
        service
            .addresses
            .iter()
            .any(|address| local.ip().is_unspecified() || local.ip().to_canonical() == address.ip)
    });
    let mut servers = Servers::new();
    for holder in holders
        .iter()
        .filter(|holder| !holder.moves && !holder.is_among(&OF_HOST))
    {
        for (protocol, local) in holder.inodes.iter().filter_map(|inode| sockets.get(inode)) {
            servers
                .entry(&holder.name)
                .or_default()
                .insert(format!("{}/{protocol}", local.port()));
        }
    }
    servers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_server_that_the_service_uses_and_that_stays_behind_is_named() {
        let names = [
            "pbx",
            "database",
            "memcached",
            "rsyslogd",
            "systemd-journal",
            "monitor",
            "unused",
        ];
        let holders = Vec::from_iter(names.into_iter().zip(0..).map(|(name, inode)| Holder {
            name: name.to_owned(),
            inodes: [inode].into(),
            moves: inode < 2,
        }));
        let connections =
            [(0, 1), (0, 2), (0, 3), (0, 4), (5, 0), (5, 6)].map(|(client_inode, server_inode)| {
                Connection {
                    client_inode,
                    server_inode,
                    place: String::new(),
                }
            });
        assert_eq!(
            Vec::from_iter(connected(&holders, &connections).into_keys()),
            ["memcached"]
        );
    }
}
