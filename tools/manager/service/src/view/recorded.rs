//! A real host for the tests of the observers, as `integration/real/audit/members.sh` records it.
//!
//! `pbx.target` has MariaDB, Redis, Asterisk and `agent.service` as its members. A second Redis on
//! port 7000 is no member.

use repl_base::system::descriptors::Target;
use repl_base::system::systemd::{Properties, Property};
use repl_cluster::manager::admin::offer::Transport;

use super::processes::relative_group;
use super::sockets::{self, UnixListeners};
use super::{Host, Process, ServiceUnits};

/// Returns the rest of the heading, and the body, of each section whose heading begins with `start`.
fn sections(start: &str) -> impl Iterator<Item = (&'static str, &'static str)> {
    let all = include_str!("recorded.txt").split("== ");
    all.filter_map(move |section| section.strip_prefix(start)?.split_once('\n'))
}

fn words<const N: usize>(line: &str) -> [&str; N] {
    Vec::from_iter(line.splitn(N, ' ')).try_into().unwrap()
}

/// Returns the host as a config with this one unit sees it.
pub fn host(listed: &str) -> Host {
    let show = |_: &[Property], units: &[String]| {
        let wanted = sections("unit ").filter(|(name, _)| units.iter().any(|unit| unit == name));
        Ok(Vec::from_iter(
            wanted.map(|(_, shown)| Properties::parse(shown)),
        ))
    };
    let mut host = Host {
        units: ServiceUnits::find(&[listed.to_owned()], show).unwrap(),
        ..Host::default()
    };
    for (name, transport) in [("tcp", Transport::Tcp), ("udp", Transport::Udp)] {
        host.sockets.extend(
            sections(name).flat_map(|(_, table)| sockets::parse(transport, table).unwrap()),
        );
    }
    let [_, of_systemd, _] = words(sections("process 1 ").next().unwrap().0);
    for (heading, links) in sections("process ") {
        let [pid, program, group, name] = words(heading);
        let group = relative_group(group, of_systemd);
        let mut process = Process::new(pid.parse().unwrap(), name, program.into(), group);
        for [number, mode, link] in links.lines().map(words) {
            process.add(number.parse().unwrap(), Target::parse(link.into()), || {
                Some(mode.contains('w'))
            });
        }
        host.processes.push(process);
    }
    host
}

pub fn unix_listeners() -> UnixListeners {
    sockets::parse_unix(sections("unix").next().unwrap().1).unwrap()
}
