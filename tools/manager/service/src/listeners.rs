//! Finds the servers that answer at the virtual address, or that the service is connected to, but that do
//! not move with the service.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use repl_cluster::admin::Code;
use repl_cluster::admin::Problem;
use repl_cluster::manager::admin::offer::Transport;
use repl_cluster::manager::config::service::ServiceConfig;

use super::processes::{Port, whole_host};
use crate::view::connections::{self, Connection};
use crate::view::{self, Host, Process, SYSTEMD_PID};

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

fn is_among(process: &Process, starts: &[&str]) -> bool {
    starts.iter().any(|start| process.name.starts_with(start))
}

/// The ports or paths of each program.
type Servers<'a> = BTreeMap<&'a str, BTreeSet<String>>;

fn listed(places: BTreeSet<String>) -> String {
    Vec::from_iter(places.into_iter().take(4)).join(", ")
}

/// Returns one problem for each such program.
pub fn problems(service: &ServiceConfig) -> Vec<Problem> {
    let unknown = |what: &str, why: &dyn Display| {
        Problem::warning(Code::OtherServer, format!("{what} are unknown: {why}"))
    };
    let read = |units| whole_host(&units).map_err(|error| error.to_string());
    let host = match view::units::find(&service.units).and_then(read) {
        Ok(host) => host,
        Err(why) => {
            return vec![unknown(
                "the servers that do not move with the service",
                &why,
            )];
        }
    };
    let over_unix = connections::over_unix_sockets();
    let failure = over_unix.as_ref().err();
    let failure = failure.map(|why| unknown("the service's connections over Unix sockets", why));
    let found = judge(service, &host, over_unix.unwrap_or_default());
    failure.into_iter().chain(found).collect()
}

fn judge(service: &ServiceConfig, host: &Host, mut connections: Vec<Connection>) -> Vec<Problem> {
    connections.extend(connections::over_ip(&host.sockets));
    // The audit deals with a server that has the probe's port outside its unit.
    let probed = service
        .probe
        .as_ref()
        .and_then(|probe| Port::among(probe, &host.sockets));
    let all = host
        .processes
        .iter()
        .filter(|process| process.pid != SYSTEMD_PID);
    let (moving, mut staying): (Vec<_>, Vec<_>) = all.partition(|process| {
        host.is_of_service(process) || probed.iter().any(|port| port.is_held_by(process))
    });
    staying.retain(|process| !service.local.contains(&process.program));
    let mut found = Vec::new();
    for (name, ports) in answering(service, host, &staying) {
        let seen = format!(
            "{name} answers at the virtual address ({}), but does not move with the service",
            listed(ports)
        );
        let remedy = "if the phones need it, add its unit and its directory to [service]";
        found.push(Problem::warning(Code::OtherServer, seen).fix(remedy));
    }
    for (name, places) in connected(&moving, &staying, &connections) {
        let seen = format!(
            "the service is connected to {name} ({}), which does not move with it",
            listed(places)
        );
        let remedy = "add its unit and its directory to [service], or run it on every host";
        found.push(Problem::warning(Code::OtherServer, seen).fix(remedy));
    }
    found
}

fn connected<'a>(
    moving: &[&Process],
    staying: &[&'a Process],
    connections: &[Connection],
) -> Servers<'a> {
    let moves = |inode| {
        moving
            .iter()
            .any(|process| process.sockets.contains(&inode))
    };
    let mut servers = Servers::new();
    for connection in connections
        .iter()
        .filter(|one| moves(one.client_inode) && !moves(one.server_inode))
    {
        for holder in staying {
            if holder.sockets.contains(&connection.server_inode)
                && (holder.name == CONTAINER_PROXY
                    || !is_among(holder, &OF_HOST) && !is_among(holder, &FOR_ALL))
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

fn answering<'a>(service: &ServiceConfig, host: &Host, staying: &[&'a Process]) -> Servers<'a> {
    let mut servers = Servers::new();
    for holder in staying.iter().filter(|holder| !is_among(holder, &OF_HOST)) {
        for socket in host.listeners_of(holder) {
            if (socket.transport == Transport::Tcp || socket.local.port() < CLIENT_PORTS_START)
                && service
                    .addresses
                    .iter()
                    .any(|address| socket.is_at(address.ip))
            {
                servers
                    .entry(&holder.name)
                    .or_default()
                    .insert(socket.port_name());
            }
        }
    }
    servers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_member_of_a_target_moves_with_the_service() {
        let service = ServiceConfig {
            addresses: vec!["192.0.2.10/24".parse().unwrap()],
            ..ServiceConfig::default()
        };
        let names = |listed| {
            let text = String::from_iter(
                judge(&service, &view::recorded::host(listed), Vec::new())
                    .iter()
                    .map(Problem::to_string),
            );
            ["5060/udp", "7000/tcp", "6379/tcp"].map(|port| text.contains(port))
        };
        assert_eq!(names("pbx.target"), [false, true, false]);
        assert_eq!(names("agent.service"), [true, true, false]);
    }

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
        let holders = Vec::from_iter(names.into_iter().zip(0..).map(|(name, inode)| Process {
            name: name.to_owned(),
            sockets: [inode].into(),
            ..Process::default()
        }));
        let holders = Vec::from_iter(&holders);
        let connections =
            [(0, 1), (0, 2), (0, 3), (0, 4), (5, 0), (5, 6)].map(|(client_inode, server_inode)| {
                Connection {
                    client_inode,
                    server_inode,
                    place: String::new(),
                }
            });
        assert_eq!(
            Vec::from_iter(connected(&holders[..2], &holders[2..], &connections).into_keys()),
            ["memcached"]
        );
    }
}
