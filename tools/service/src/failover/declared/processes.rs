//! Finds the processes that explain a failed check: the server behind the probe's port, and a
//! package manager. Nothing here reads from a volume.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nbd_server::internal::config::Probe;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use procfs::net::{self, TcpState};
use procfs::process::{FDTarget, Process, Stat};
use procfs::{Current, Uptime};
use repl_base::system::paths::entries_in;
use repl_base::system::processes::{account, with_stats};
use repl_base::system::shortage;

use super::containers;
use super::network::groups;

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

/// The inodes of the sockets that receive the probe's requests.
#[derive(PartialEq, Eq)]
pub(super) struct Port(Vec<u64>);

/// The processes of one unit that have the port open.
pub(super) struct Holder {
    /// Whether none of them can run.
    pub(super) is_frozen: bool,
}

impl Port {
    /// Returns `None` if the probe has no port, or the kernel's tables cannot be read.
    pub(super) fn of(probe: &Probe) -> Option<Self> {
        let (server, sockets): (_, Vec<(SocketAddr, u64)>) = match probe {
            Probe::Sip(server) => {
                let all = [
                    net::udp().ok()?,
                    shortage::or_gone(net::udp6()).ok()?.unwrap_or_default(),
                ]
                .concat();
                let sockets = all.iter().map(|s| (s.local_address, s.inode));
                (server, sockets.collect())
            }
            Probe::Tcp(server) => {
                let all = [
                    net::tcp().ok()?,
                    shortage::or_gone(net::tcp6()).ok()?.unwrap_or_default(),
                ]
                .concat();
                let listening = all.iter().filter(|socket| socket.state == TcpState::Listen);
                let sockets = listening.map(|s| (s.local_address, s.inode));
                (server, sockets.collect())
            }
            Probe::Command(_) => return None,
        };
        let receives = |(local, inode): (SocketAddr, u64)| {
            let has_ip = local.ip().is_unspecified() || local.ip().to_canonical() == server.ip();
            (has_ip && local.port() == server.port()).then_some(inode)
        };
        Some(Self(sockets.into_iter().filter_map(receives).collect()))
    }

    pub(super) fn has(&self, inode: u64) -> bool {
        self.0.contains(&inode)
    }

    pub(super) fn is_open(&self) -> bool {
        !self.0.is_empty()
    }

    /// Looks for the port in a unit's control group, and in its containers. A unit without processes
    /// has an empty `group`.
    pub(super) fn holder_in(&self, unit: &String, group: &str) -> Option<Holder> {
        let own = groups::root()
            .ok()?
            .join(group.strip_prefix('/').filter(|_| self.is_open())?);
        let unit = std::slice::from_ref(unit);
        let of_containers = containers::are_among(unit).then(|| containers::unit::groups(unit));
        of_containers.unwrap_or(vec![own]).iter().find_map(|group| {
            let holder = self.holder_among(members(group))?;
            Some(Holder {
                is_frozen: holder.is_frozen || is_group_frozen(group),
            })
        })
    }

    fn holder_among(&self, pids: Vec<i32>) -> Option<Holder> {
        let has_port = |process: &Process| {
            let mut files = process.fd().into_iter().flatten().flatten();
            files.any(|file| matches!(file.target, FDTarget::Socket(inode) if self.has(inode)))
        };
        let holders = pids.into_iter().flat_map(Process::new).filter(has_port);
        let states = Vec::from_iter(
            holders
                .flat_map(|process| process.stat())
                .map(|stat| stat.state),
        );
        let is_frozen = states.iter().all(|state| matches!(state, 'T' | 't'));
        (!states.is_empty()).then_some(Holder { is_frozen })
    }
}

/// Returns the paths of the Unix sockets on which a control group listens, each with its process.
pub(super) fn unix_listeners(group: &Path) -> Vec<(i32, PathBuf)> {
    let mut sockets = net::unix().unwrap_or_default();
    sockets.retain(|socket| socket.state == net::UnixState::UNCONNECTED);
    let path_of = |target| {
        let socket = sockets
            .iter()
            .find(|socket| matches!(target, FDTarget::Socket(inode) if inode == socket.inode))?;
        socket.path.clone().filter(|path| path.is_absolute())
    };
    let mut found = Vec::new();
    for process in members(group).into_iter().flat_map(Process::new) {
        let files = process.fd().into_iter().flatten().flatten();
        found.extend(files.filter_map(|file| Some((process.pid, path_of(file.target)?))));
    }
    found
}

/// Whether a process is stopped, or its control group is frozen.
pub(super) fn is_frozen(pid: i32, group: &Path) -> bool {
    let stat = repl_base::system::processes::stat(pid);
    stat.is_some_and(|stat| matches!(stat.state, 'T' | 't')) || is_group_frozen(group)
}

fn is_group_frozen(group: &Path) -> bool {
    fs::read_to_string(group.join("cgroup.events")).is_ok_and(|events| events.contains("frozen 1"))
}

/// Returns the processes of a control group, and of the groups below it.
pub(super) fn members(group: &Path) -> Vec<i32> {
    let own = fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
    let below = entries_in(group).filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    own.lines()
        .flat_map(str::parse)
        .chain(below.flat_map(|entry| members(&entry.path())))
        .collect()
}

/// Returns the time since the boot.
pub(super) fn uptime() -> Duration {
    Uptime::current()
        .map(|now| now.uptime_duration())
        .unwrap_or_default()
}

/// Returns the [`uptime`] at which a process has started.
pub(super) fn started_at(stat: &Stat) -> Duration {
    Duration::from_millis(stat.starttime * 1000 / procfs::ticks_per_second())
}

/// An upgrade excuses a stopped unit, so a process of another account must not pass for one.
pub(super) fn has_package_manager() -> bool {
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
}
