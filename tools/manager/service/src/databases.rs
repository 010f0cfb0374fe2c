//! Asks each recognised database for a sign of life, on its Unix socket or else its TCP port.
//!
//! Only a question without an answer, or a frozen process, is a fault. A database that cannot be
//! asked has none. A fault changes the verdict, and restarts nothing.
//!
//! The question does not show a locked table, and a database in a container is skipped. Only a
//! stopped or frozen process shows if a socket unit starts the database, or if MariaDB or MySQL has
//! no Unix socket or refuses `root` without a password.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::thread::sleep;
use std::time::Duration;

use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use repl_base::system::socket;
use repl_base::system::step::{self, Cancel};
use repl_base::system::systemd::bus::Stamp;
use repl_cluster::manager::admin::offer::Transport;
use servers::{Probe, Question};
use supervisor::UnitState;

use crate::protocols::{Next, ask_database};
use crate::view::Host;
use crate::view::processes::pids_in;
use crate::view::sockets::{self, UnixListeners};
use crate::view::units::Watch;
use crate::{groups, processes, units, warn};

/// One wait for an answer, and the pause between two looks at the process.
const WAIT: Duration = Duration::from_secs(5);
/// The waits in a row that make a fault. A time limit would also count a pause of the host.
const MISSES_MIN: u32 = 3;
/// The looks at a database without a socket, between two searches for one.
const LOOKS_PER_SEARCH: u32 = 6;

pub struct Databases {
    units: Watch,
    /// When systemd last told the states of the databases among the members, and their names.
    members: Option<(Stamp, Vec<String>)>,
    /// Each unit's invocation and its misses. The asking thread ends when its entry is dropped.
    asked: BTreeMap<String, (String, Arc<AtomicU32>)>,
}

fn probe_of(unit: &str) -> Option<&'static Probe> {
    servers::candidates(unit).next()?.probe.as_ref()
}

pub fn is_database(unit: &str) -> bool {
    probe_of(unit).is_some()
}

impl Databases {
    pub fn among(listed: &[String]) -> Self {
        Self {
            units: Watch::start(listed, |why| warn(&why), |_| ()),
            members: None,
            asked: BTreeMap::new(),
        }
    }

    /// Keeps a thread for each database that runs. `states` has the listed units, and is empty if
    /// systemd does not answer.
    pub fn follow(&mut self, states: &[units::Unit], cancel: Cancel<'_>) {
        let all = self.units.current();
        self.asked.retain(|name, _| all.has(name));
        self.follow_each(all.listed(), states);
        let mut members = all.members().to_vec();
        members.retain(|name| {
            is_database(name)
                && !all
                    .listed()
                    .iter()
                    .any(|own| servers::are_aliases(own, name))
        });
        self.members
            .take_if(|(stamp, known)| *known != members || !stamp.is_current(units::FULL_LOOK));
        if self.members.is_none()
            && !members.is_empty()
            && !states.is_empty()
            && let (stamp, Some(states)) = (Stamp::now(), units::query(&members, cancel))
        {
            self.follow_each(&members, &states);
            self.members = Some((stamp, members));
        }
    }

    fn follow_each(&mut self, names: &[String], states: &[units::Unit]) {
        for (name, unit) in names.iter().zip(states) {
            let runs = unit.state == UnitState::Active;
            self.asked.retain(|own, (invocation, _)| {
                own != name || runs && *invocation == unit.invocation
            });
            if runs
                && !self.asked.contains_key(name)
                && let Some(probe) = probe_of(name)
                && let Some(group) = unit.group.strip_prefix('/')
                && let Ok(root) = groups::root()
            {
                let misses = Arc::default();
                let asker = Asker {
                    probe,
                    group: root.join(group),
                    misses: Arc::downgrade(&misses),
                };
                if step::spawn("database", move || asker.run()).is_ok() {
                    self.asked
                        .insert(name.clone(), (unit.invocation.clone(), misses));
                }
            }
        }
    }

    /// Returns the units whose databases do not answer.
    pub fn silent(&self) -> impl Iterator<Item = &String> {
        let all = self.asked.iter();
        all.filter(|(_, (_, misses))| misses.load(Relaxed) >= MISSES_MIN)
            .map(|(unit, _)| unit)
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Endpoint {
    Unix(PathBuf),
    Tcp(SocketAddr),
}

/// Returns the process to ask, and its socket. `host` has the processes of the database's unit.
fn endpoint(probe: &Probe, host: &Host, paths: &UnixListeners) -> Option<(i32, Endpoint)> {
    let unix = host.processes.iter().find_map(|process| {
        let mut own = process.sockets.iter().filter_map(|inode| paths.get(inode));
        let path = own.find(|path| {
            probe.is_answered_at(&path.file_name().unwrap_or_default().to_string_lossy())
        })?;
        Some((process.pid, Endpoint::Unix(path.clone())))
    });
    // A server that expects a login logs each connection without one, and may block its address.
    if unix.is_some() || probe.question == Question::MysqlPing {
        return unix;
    }
    let ports = host.processes.iter().flat_map(|process| {
        let own = host
            .listeners_of(process)
            .filter(|socket| socket.transport == Transport::Tcp);
        own.map(|socket| (process.pid, reachable(socket.local)))
    });
    // Further ports, as for TLS or a cluster, are usually above the main one.
    let (pid, at) =
        ports.min_by_key(|(_, at)| (at.port(), !at.ip().is_loopback(), at.is_ipv6()))?;
    Some((pid, Endpoint::Tcp(at)))
}

fn reachable(bound: SocketAddr) -> SocketAddr {
    match bound {
        _ if !bound.ip().is_unspecified() => bound,
        SocketAddr::V4(_) => (Ipv4Addr::LOCALHOST, bound.port()).into(),
        SocketAddr::V6(_) => (Ipv6Addr::LOCALHOST, bound.port()).into(),
    }
}

struct Asker {
    probe: &'static Probe,
    group: PathBuf,
    misses: Weak<AtomicU32>,
}

impl Asker {
    fn run(&self) {
        while self.is_wanted() {
            match self.search() {
                Ok(Some((pid, endpoint))) => self.follow(pid, &endpoint),
                _ => (0..LOOKS_PER_SEARCH).for_each(|_| self.look_at_processes()),
            }
        }
    }

    fn search(&self) -> io::Result<Option<(i32, Endpoint)>> {
        let host = Host::read(pids_in(&[&self.group])?)?;
        Ok(endpoint(self.probe, &host, &sockets::unix_listeners()?))
    }

    fn look_at_processes(&self) {
        if let Ok(pids) = pids_in(&[&self.group]) {
            self.note(
                pids.is_empty()
                    || pids
                        .iter()
                        .any(|pid| !processes::is_frozen(*pid, &self.group)),
            );
        }
        sleep(WAIT);
    }

    /// Asks one process, for as long as it exists.
    fn follow(&self, pid: i32, endpoint: &Endpoint) {
        let mut next = Next::Later;
        while self.is_wanted() && repl_base::system::processes::stat(pid).is_some() {
            let asked = (next == Next::Later).then(|| match endpoint {
                Endpoint::Unix(path) => self.converse(pid, path),
                Endpoint::Tcp(at) => self.hang_up(at),
            });
            if let Some(Ok(answer)) = asked {
                next = answer;
                self.note(true);
                sleep(self.probe.period);
            } else {
                self.note(!processes::is_frozen(pid, &self.group));
                sleep(WAIT);
            }
        }
        self.note(true);
    }

    /// Fails only if there is no connection.
    fn converse(&self, pid: i32, path: &Path) -> io::Result<Next> {
        let stream = socket::connect(path, WAIT)?;
        // The database's account can replace the path. A server logs each connection that is
        // dropped, so a wrong listener gets only one.
        if !getsockopt(&stream, PeerCredentials).is_ok_and(|peer| peer.pid() == pid) {
            return Ok(Next::Never);
        }
        let next = ask_database(self.probe.question, &mut Line(stream, self), || {
            sleep(self.probe.period);
            self.is_wanted()
        });
        Ok(next.unwrap_or(Next::Later))
    }

    /// Ends a new connection, and waits until the server ends it too, which its kernel does not do
    /// for it. A question could meet another protocol on a port, or begin a TLS handshake.
    fn hang_up(&self, at: &SocketAddr) -> io::Result<Next> {
        let stream = TcpStream::connect_timeout(at, WAIT)?;
        stream.set_read_timeout(Some(WAIT))?;
        stream.shutdown(Shutdown::Write)?;
        // Any byte, the end and a reset are all signs of life.
        let _ = Line(stream, self).read_exact(&mut [0]);
        Ok(Next::Later)
    }

    fn is_wanted(&self) -> bool {
        self.misses.strong_count() > 0
    }

    fn note(&self, is_alive: bool) {
        if let Some(misses) = self.misses.upgrade() {
            let count = if is_alive {
                0
            } else {
                misses.load(Relaxed).saturating_add(1)
            };
            misses.store(count, Relaxed);
        }
    }
}

/// A connection that counts its waits, and keeps waiting. New ones would fill the server's queue.
struct Line<'a, S>(S, &'a Asker);

impl<S: Read> Read for Line<'_, S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.0.read(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock && self.1.is_wanted() => {
                    self.1.note(false)
                }
                result => return result.inspect(|_| self.1.note(true)),
            }
        }
    }
}

impl<S: Write> Write for Line<'_, S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use repl_base::system::programs::wait_until;

    use super::*;
    use crate::view::recorded;

    #[test]
    fn a_database_is_asked_over_tcp_only_without_a_unix_socket_and_a_login() {
        let found = |server, unit: &str, paths| {
            let mut host = recorded::host("pbx.target");
            host.processes.retain(|process| process.unit == unit);
            endpoint(probe_of(server).unwrap(), &host, paths).map(|(_, endpoint)| endpoint)
        };
        let (paths, none) = (recorded::unix_listeners(), UnixListeners::new());
        let (redis, mariadb) = ("redis-server.service", "mariadb.service");
        let tcp = |port| Some(Endpoint::Tcp((Ipv4Addr::LOCALHOST, port).into()));
        assert_eq!(found(redis, redis, &paths), tcp(6379));
        assert_eq!(found(redis, "cache.service", &paths), tcp(7000));
        assert_eq!(
            found(mariadb, mariadb, &paths),
            Some(Endpoint::Unix("/run/mysqld/mysqld.sock".into()))
        );
        assert_eq!(found(mariadb, mariadb, &none), None);
    }

    #[test]
    fn a_connection_that_only_the_kernel_accepts_is_a_miss() {
        let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let (at, misses) = (server.local_addr().unwrap(), Arc::default());
        let asker = Asker {
            probe: probe_of("redis.service").unwrap(),
            group: PathBuf::new(),
            misses: Arc::downgrade(&misses),
        };
        let asking = std::thread::spawn(move || asker.hang_up(&at));
        wait_until(12 * WAIT, || misses.load(Relaxed) > 0);
        assert_ne!(misses.load(Relaxed), 0);
        drop(server.accept());
        asking.join().unwrap().unwrap();
        assert_eq!(misses.load(Relaxed), 0);
    }
}
