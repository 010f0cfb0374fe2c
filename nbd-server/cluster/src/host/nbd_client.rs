//! Finds the `nbd-client` process behind a connection, and the device that it then sets up.
//!
//! The kernel does not name a device's server, only the process that has started the device. With
//! netlink that is the client itself, which exits at once. With `-nonetlink` it is a child that has
//! inherited the client's sockets. So a client must be examined before its negotiation ends.
//!
//! All functions read `/proc` or `/sys`, and may block.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use procfs::FromBufReadSI;
use procfs::net::TcpNetEntries;
use serde::{Deserialize, Serialize};

use crate::host::bounded;
use crate::host::lossy;
use crate::host::send_queues::SocketId;

/// The only PID namespace whose pids equal those in `/sys/block`. Its number is fixed.
const FIRST_PID_NAMESPACE: &str = "pid:[4026531836]";

/// The file from which `nbd-client` takes the settings of a device.
const TABLE_FILE: &str = "/etc/nbdtab";

/// One use of a `/dev/nbdN`, from its start until it is disconnected and closed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setup {
    /// The device's name, such as `nbd0`.
    pub name: String,
    pid: i32,
    /// The inode of the attribute `pid`, which the kernel creates anew for each use. It tells two
    /// uses apart even if the pid is reused.
    inode: u64,
}

impl Setup {
    /// Returns the current use of the device with this directory in `/sys`.
    #[must_use]
    pub fn of(block: &Path) -> Option<Self> {
        let file = fs::File::open(block.join("pid")).ok()?;
        Some(Self {
            name: block.file_name()?.to_str()?.to_owned(),
            inode: file.metadata().ok()?.ino(),
            pid: io::read_to_string(file).ok()?.trim().parse().ok()?,
        })
    }

    /// Whether the device is still in this use.
    #[must_use]
    pub fn lasts(&self) -> bool {
        Self::of(&self.block()).as_ref() == Some(self)
    }

    fn block(&self) -> PathBuf {
        Path::new("/sys/block").join(&self.name)
    }

    fn all() -> Vec<Self> {
        let blocks = fs::read_dir("/sys/block").into_iter().flatten().flatten();
        blocks.filter_map(|block| Self::of(&block.path())).collect()
    }
}

/// The other end of a connection, as its socket describes it.
#[derive(Debug, Clone, Copy)]
pub enum Peer {
    Unix {
        pid: i32,
    },
    Tcp {
        client: SocketAddr,
        server: SocketAddr,
        is_encrypted: bool,
    },
}

/// An `nbd-client` on this host that waits for the last reply of its negotiation.
#[derive(Debug, Clone, Default)]
pub struct Client {
    pid: i32,
    sockets: BTreeSet<SocketId>,
    /// The devices that existed before the client could start its own.
    earlier: Vec<Setup>,
    /// The command line, without the program.
    pub(crate) arguments: Vec<String>,
    /// The text of `/proc/PID/cgroup`.
    pub(crate) groups: String,
}

impl Client {
    /// Returns `None` for any other program, and for a client on another host.
    pub fn find(peer: Peer) -> Option<Self> {
        if !Path::new("/sys/module/nbd").exists()
            || fs::read_link("/proc/self/ns/pid")
                .is_ok_and(|ns| ns != Path::new(FIRST_PID_NAMESPACE))
        {
            return None;
        }
        let pid = peer.pid().filter(|pid| is_nbd_client(*pid))?;
        let line = read(pid, "cmdline")?;
        Some(Self {
            pid,
            sockets: sockets_of(pid).ok()?,
            earlier: Setup::all(),
            arguments: line
                .split_terminator('\0')
                .skip(1)
                .map(str::to_owned)
                .collect(),
            groups: read(pid, "cgroup").unwrap_or_default(),
        })
    }

    /// Returns the client's device, once it has started one.
    pub fn device(&self) -> Option<Setup> {
        let sockets = |pid| sockets_of(pid).unwrap_or_default();
        Setup::all()
            .into_iter()
            .find(|setup| self.has_started(setup, sockets))
    }

    /// Whether the client has asked for nothing that a holder would defeat: the device is writable,
    /// and has no time-out.
    pub fn suits_holder(&self, setup: &Setup) -> bool {
        let block = setup.block();
        // The kernel does not show the time-out.
        let table = lossy::read(TABLE_FILE).unwrap_or_default();
        lossy::read(block.join("ro")).is_ok_and(|ro| ro.trim() == "0")
            && !has_timeout(&self.arguments, &table, &setup.name)
    }

    fn has_started(&self, setup: &Setup, sockets_of: impl Fn(i32) -> BTreeSet<SocketId>) -> bool {
        // Two clients can inherit the same socket, but only a child also has the one to this server.
        let is_child =
            || !self.sockets.is_empty() && self.sockets.is_subset(&sockets_of(setup.pid));
        !self.earlier.contains(setup) && (setup.pid == self.pid || is_child())
    }
}

impl Peer {
    fn pid(self) -> Option<i32> {
        let (client, server, is_encrypted) = match self {
            Self::Unix { pid } => return Some(pid),
            Self::Tcp {
                client,
                server,
                is_encrypted,
            } => (client, server, is_encrypted),
        };
        let mut clients = processes();
        clients.retain(|pid| is_nbd_client(*pid));
        let owner = tcp_owner(client, server, &clients)?;
        if !is_encrypted {
            return Some(owner);
        }
        // With TLS, the socket belongs to a proxy that the client has forked, and that has left its
        // parent. Both still have the same command line, and the same random addresses in `auxv`.
        let image = |pid| read(pid, "cmdline").zip(bounded::read(format!("/proc/{pid}/auxv")).ok());
        only_twin(owner, &clients, image)
    }
}

/// Whether the command line sets a request time-out, or the line of the device `name` in `table`.
fn has_timeout(arguments: &[String], table: &str, name: &str) -> bool {
    // `nbd-client` takes one dash or two, each prefix of an option, and `-t5`.
    let is_option = |word: &str| {
        let option = word.trim_start_matches('-');
        let letters = option.split(|c: char| !c.is_ascii_lowercase()).next();
        word.starts_with('-') && letters.is_some_and(|l| !l.is_empty() && "timeout".starts_with(l))
    };
    let is_setting = |word: &str| word.starts_with("timeout=");
    let names_server = arguments.iter().filter(|w| !w.starts_with('-')).count() > 1;
    let is_own = |line: &&str| {
        let device = line.split_whitespace().next();
        !names_server && device.map(|device| device.trim_start_matches("/dev/")) == Some(name)
    };
    let options = table.lines().filter(is_own);
    let options = options.filter_map(|line| line.split('#').next()?.split_whitespace().nth(3));
    options.flat_map(|all| all.split(',')).any(is_setting)
        || arguments
            .iter()
            .any(|word| is_option(word) || is_setting(word))
}

/// Returns the pids of all processes.
pub fn processes() -> Vec<i32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.collect()
}

/// Returns the process among `pids` that has the client's end of a TCP connection.
pub fn tcp_owner(client: SocketAddr, server: SocketAddr, pids: &[i32]) -> Option<i32> {
    let mut tables = ["/proc/net/tcp", "/proc/net/tcp6"].into_iter();
    let socket = tables.find_map(|file| socket_in(&lossy::read(file).ok()?, client, server))?;
    let has_socket = |pid: &i32| sockets_of(*pid).is_ok_and(|all| all.contains(&socket));
    // A client is usually among the newest processes.
    pids.iter().copied().rfind(has_socket)
}

/// Returns the other process with the same `image` as `pid`, if there is exactly one.
fn only_twin<T: PartialEq>(pid: i32, all: &[i32], image: impl Fn(i32) -> Option<T>) -> Option<i32> {
    let own = image(pid)?;
    let mut twins = all
        .iter()
        .copied()
        .filter(|other| *other != pid && image(*other).as_ref() == Some(&own));
    twins.next().filter(|_| twins.next().is_none())
}

fn read(pid: i32, file: &str) -> Option<String> {
    lossy::read(format!("/proc/{pid}/{file}")).ok()
}

fn is_nbd_client(pid: i32) -> bool {
    read(pid, "comm").is_some_and(|name| name.trim_end() == "nbd-client")
}

/// Returns the sockets of a process, without the standard streams, which a daemon replaces.
pub(crate) fn sockets_of(process: impl std::fmt::Display) -> io::Result<BTreeSet<SocketId>> {
    let socket = |target: &Path| {
        let inode = target
            .to_str()?
            .strip_prefix("socket:[")?
            .strip_suffix(']')?;
        inode.parse().ok().map(SocketId)
    };
    let mut sockets = BTreeSet::new();
    for entry in fs::read_dir(format!("/proc/{process}/fd"))? {
        let link = entry?.path();
        if ["0", "1", "2"].iter().any(|number| link.ends_with(number)) {
            continue;
        }
        match fs::read_link(link) {
            Ok(target) => sockets.extend(socket(&target)),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(sockets)
}

/// Returns the socket with these two ends in the text of `/proc/net/tcp` or `tcp6`.
fn socket_in(table: &str, local: SocketAddr, remote: SocketAddr) -> Option<SocketId> {
    let ends = |ends: [SocketAddr; 2]| ends.map(|end| (end.ip().to_canonical(), end.port()));
    let rows = TcpNetEntries::from_buf_read(table.as_bytes(), procfs::current_system_info());
    let mut rows = rows.ok()?.0.into_iter();
    let row =
        rows.find(|row| ends([row.local_address, row.remote_address]) == ends([local, remote]));
    Some(SocketId(row?.inode))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_owns_only_a_new_device_of_its_own_process_or_of_its_child() {
        let setup = |pid, inode| Setup {
            name: "nbd0".into(),
            pid,
            inode,
        };
        let set = |inodes: &[u64]| BTreeSet::from_iter(inodes.iter().copied().map(SocketId));
        for (pid, inode, own, other, is_owned) in [
            (7, 2, &[5, 6][..], &[][..], true),
            (7, 1, &[5, 6], &[5, 6], false),
            (8, 2, &[5, 6], &[5, 6, 9], true),
            (8, 2, &[5, 6], &[5, 9], false),
            (8, 2, &[], &[9], false),
        ] {
            let client = Client {
                pid: 7,
                sockets: set(own),
                earlier: vec![setup(7, 1)],
                ..Client::default()
            };
            let found = client.has_started(&setup(pid, inode), |_| set(other));
            assert_eq!(found, is_owned, "{pid}, {inode}, {own:?}, {other:?}");
        }
    }

    #[test]
    fn a_time_out_is_found_in_each_spelling_and_only_in_the_device_s_own_line() {
        let table =
            "# nbd0 s db timeout=5\nnbd0 s db unix # timeout=5\nnbd1\ts db unix,timeout=5\n";
        let found = |line: &str, name| {
            has_timeout(
                &Vec::from_iter(line.split(' ').map(str::to_owned)),
                table,
                name,
            )
        };
        for option in [
            "-t 5",
            "-t5",
            "-timeout 5",
            "--timeout=5",
            "-time 5",
            "timeout=5",
        ] {
            assert!(found(&format!("-unix s nbd0 {option}"), "nbd0"), "{option}");
        }
        assert!(found("nbd1", "nbd1") && found("-p /dev/nbd1", "nbd1"));
        assert!(!found("nbd0", "nbd0") && !found("-unix s -N t nbd1 -tlshostname h", "nbd1"));
    }

    #[test]
    fn a_proxy_leads_to_its_client_only_without_doubt() {
        let twin = |pid| {
            only_twin(pid, &[1, 2, 10, 11, 20, 30, 31, 32], |n| {
                (n > 9).then_some(n / 10)
            })
        };
        assert_eq!([1, 11, 20, 31].map(twin), [None, Some(10), None, None]);
    }

    #[test]
    #[cfg(target_endian = "little")]
    fn a_tcp_socket_is_found_by_both_ends_in_either_family() {
        for (words, address) in [
            ("0100000A", "10.0.0.1"),
            ("0100000A", "[::ffff:10.0.0.1]"),
            ("0000000000000000FFFF00000100000A", "10.0.0.1"),
            ("00000000000000000000000001000000", "[::1]"),
        ] {
            let table =
                format!("sl local rem\n 3: {words}:0010 {words}:0020 01 0:0 0:0 0 0 0 77 2");
            let end = |port| format!("{address}:{port}").parse().unwrap();
            let found =
                [(16, 32), (32, 16), (16, 33)].map(|(a, b)| socket_in(&table, end(a), end(b)));
            assert_eq!(found, [Some(SocketId(77)), None, None], "{address}");
        }
    }
}
