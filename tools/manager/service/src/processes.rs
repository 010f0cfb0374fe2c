//! Finds processes by their control groups or their role: those of the service, the server behind
//! the probe's port, and a package manager. Nothing here reads from a volume.

use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use repl_base::system::processes::{account, stat, with_stats};
use repl_base::system::{step, systemd};
use repl_cluster::host::bounded;
use repl_cluster::manager::admin::offer::Transport;
use repl_cluster::manager::config::service::Probe;

use super::containers;
use crate::groups;
use crate::view::processes::{all_pids, pids_in, read_each, unit_in};
use crate::view::{Host, Process, SYSTEMD_PID, ServiceUnits, Socket, sockets};

/// The programs that run the scripts of packages, with names as the kernel shortens them.
const PACKAGE_MANAGERS: [&str; 7] = [
    "dpkg",
    "dpkg-reconfigur",
    "rpm",
    "dnf",
    "dnf-automatic",
    "yum",
    "zypper",
];
/// apt and unattended-upgrades hold this lock between their calls of dpkg.
const APT_LOCK: &str = "/var/lib/dpkg/lock-frontend";
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the groups that these units and their containers have now.
pub fn groups_of(units: &[String]) -> Result<Vec<PathBuf>, String> {
    let mut groups = groups::all()?;
    groups.retain(|group| {
        let name = group.file_name().unwrap_or_default().to_string_lossy();
        units.iter().any(|unit| unit == unit_in(&name))
    });
    groups.extend(containers::unit::read_groups(units)?);
    Ok(groups)
}

/// Sends SIGKILL to all processes of the units.
pub fn kill(units: &[String]) -> Result<(), String> {
    let killed = groups_of(units).and_then(groups::kill_each);
    killed.or_else(|_| ask_systemd_to_kill(units))
}

/// A host with only cgroup v1 has no other way. One request is open at a time.
fn ask_systemd_to_kill(units: &[String]) -> Result<(), String> {
    static REQUEST: Mutex<()> = Mutex::new(());
    let mut command = systemd::command(&["kill", "--signal=SIGKILL", "--"], units);
    let ask = move || {
        if let Ok(_open) = REQUEST.try_lock() {
            step::run(&mut command, ANSWER_TIMEOUT, &|| false);
        }
    };
    step::spawn("kill", ask).map(drop)
}

/// Reads the host with all its processes.
pub fn whole_host(units: &ServiceUnits) -> io::Result<Host> {
    host_with(units, all_pids()?, sockets::all()?)
}

/// Reads the host with only the service's processes, and then systemd. TCP connections are left out.
pub fn service_on_host(units: &ServiceUnits) -> io::Result<Host> {
    let mut pids = pids_in(&groups_of(units.all()).map_err(io::Error::other)?)?;
    pids.push(SYSTEMD_PID);
    let [tcp, udp] = [Transport::Tcp, Transport::Udp].map(sockets::bound);
    host_with(units, pids, [tcp?, udp?].concat())
}

fn host_with(units: &ServiceUnits, pids: Vec<i32>, sockets: Vec<Socket>) -> io::Result<Host> {
    let containers = containers::unit::read_groups(units.all()).map_err(io::Error::other)?;
    Ok(Host {
        units: units.clone(),
        container_pids: pids_in(&containers)?.into_iter().collect(),
        processes: read_each(pids)?,
        sockets,
    })
}

fn destination(probe: &Probe) -> Option<(Transport, SocketAddr)> {
    match probe {
        Probe::Sip(server) => Some((Transport::Udp, *server)),
        Probe::Tcp(server) => Some((Transport::Tcp, *server)),
        Probe::Command(_) => None,
    }
}

/// The inodes of the sockets that receive the probe's requests.
#[derive(PartialEq, Eq)]
pub struct Port(Vec<u64>);

/// The processes of one unit that have the port open.
pub struct Holder {
    /// Whether none of them can run.
    pub is_frozen: bool,
}

impl Port {
    /// Returns `None` if the probe has no port, or the kernel's tables cannot be read.
    pub fn of(probe: &Probe) -> Option<Self> {
        Self::read(Some(probe), sockets::bound).ok()?
    }

    /// Like [`Self::of`], for an observer that must not take unreadable tables for a closed port.
    pub(crate) fn read(
        probe: Option<&Probe>,
        bound: impl FnOnce(Transport) -> io::Result<Vec<Socket>>,
    ) -> io::Result<Option<Self>> {
        match probe.zip(probe.and_then(destination)) {
            Some((probe, (transport, _))) => Ok(Self::among(probe, &bound(transport)?)),
            None => Ok(None),
        }
    }

    pub(crate) fn among(probe: &Probe, sockets: &[Socket]) -> Option<Self> {
        let (transport, server) = destination(probe)?;
        let receiving = sockets.iter().filter(|socket| {
            (socket.transport, socket.local.port()) == (transport, server.port())
                && socket.is_at(server.ip())
                && (transport == Transport::Udp || socket.listens())
        });
        Some(Self(receiving.map(|socket| socket.inode).collect()))
    }

    pub(crate) fn is_held_by(&self, process: &Process) -> bool {
        self.0.iter().any(|inode| process.sockets.contains(inode))
    }

    pub fn is_open(&self) -> bool {
        !self.0.is_empty()
    }

    /// Looks for the port in a unit's control group, and in its containers. A unit without processes
    /// has an empty `group`.
    pub fn holder_in(&self, unit: &String, group: &str) -> Option<Holder> {
        let own = groups::root()
            .ok()?
            .join(group.strip_prefix('/').filter(|_| self.is_open())?);
        let unit = std::slice::from_ref(unit);
        let of_containers = containers::are_among(unit).then(|| containers::unit::groups(unit));
        of_containers.unwrap_or(vec![own]).iter().find_map(|group| {
            let holder = self.holder_among(pids_in(&[group]).ok()?)?;
            Some(Holder {
                is_frozen: holder.is_frozen || is_group_frozen(group),
            })
        })
    }

    fn holder_among(&self, pids: Vec<i32>) -> Option<Holder> {
        let all = read_each(pids).ok()?;
        let holders = all.iter().filter(|process| self.is_held_by(process));
        let states = Vec::from_iter(holders.filter_map(|process| Some(stat(process.pid)?.state)));
        let is_frozen = states.iter().all(|state| matches!(state, 'T' | 't'));
        (!states.is_empty()).then_some(Holder { is_frozen })
    }
}

/// Whether a process is stopped, or its control group is frozen.
pub fn is_frozen(pid: i32, group: &Path) -> bool {
    stat(pid).is_some_and(|stat| matches!(stat.state, 'T' | 't')) || is_group_frozen(group)
}

fn is_group_frozen(group: &Path) -> bool {
    bounded::text(group.join("cgroup.events")).is_ok_and(|events| events.contains("frozen 1"))
}

/// An upgrade excuses a stopped unit, so a process of another account must not pass for one.
pub fn has_package_manager() -> bool {
    is_locked(APT_LOCK)
        || with_stats().any(|(_, stat)| {
            PACKAGE_MANAGERS.contains(&stat.comm.as_str()) && account(stat.pid) == Some(0)
        })
}

fn is_locked(path: &str) -> bool {
    let mut lock = libc::flock {
        l_type: libc::F_WRLCK as _,
        l_whence: 0,
        l_start: 0,
        l_len: 0,
        l_pid: 0,
    };
    let is_known =
        File::open(path).is_ok_and(|file| fcntl(&file, FcntlArg::F_GETLK(&mut lock)).is_ok());
    is_known && i32::from(lock.l_type) != libc::F_UNLCK
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;
    use std::os::fd::OwnedFd;
    use std::process::Command;

    use nix::sys::signal::{Signal, kill};
    use nix::sys::wait::{WaitPidFlag, waitpid};
    use nix::unistd::Pid;

    use super::*;

    #[test]
    fn a_port_leads_to_its_process_and_shows_whether_that_is_stopped() {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let mut address = socket.local_addr().unwrap();
        let mut server = Command::new("sleep")
            .arg("600")
            .stdin(OwnedFd::from(socket))
            .spawn()
            .unwrap();
        let pid = server.id().cast_signed();
        let port = Port::of(&Probe::Sip(address)).unwrap();
        let is_frozen = |pid| port.holder_among(vec![pid]).map(|holder| holder.is_frozen);
        let running = is_frozen(pid);
        kill(Pid::from_raw(pid), Signal::SIGSTOP).unwrap();
        waitpid(Pid::from_raw(pid), Some(WaitPidFlag::WUNTRACED)).unwrap();
        let found = [
            running,
            is_frozen(pid),
            is_frozen(std::process::id().cast_signed()),
        ];
        address.set_ip([127, 0, 0, 9].into());
        let is_open_elsewhere = Port::of(&Probe::Sip(address)).unwrap().is_open();
        server.kill().unwrap();
        server.wait().unwrap();
        assert_eq!(
            (found, is_open_elsewhere),
            ([Some(false), Some(true), None], false)
        );
    }

    #[test]
    fn unreadable_tables_are_an_error_only_for_a_probe_with_a_port() {
        let unreadable = |_| Err(io::Error::other("unreadable"));
        let probe = Probe::Sip(([127, 0, 0, 1], 5060).into());
        assert!(Port::read(Some(&probe), unreadable).is_err());
        assert!(matches!(Port::read(None, unreadable), Ok(None)));
    }
}
