//! Records the devices that plain `nbd-client` has connected to this node.
//!
//! `repld` writes one file per device name into its `run_dir`, where the next `repld` and `replctl`
//! find it. A record is valid for one [`Setup`] in one boot, so it never needs to be removed.

use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::{Deserialize, Serialize};

use super::read_trimmed;
use crate::config::Node;
use crate::host::atomic_file;
use crate::host::bounded;
use crate::host::nbd_client::{Client, Setup};
use crate::host::send_queues::SocketId;
use crate::host::shell::quoted;

/// A device of `nbd-client`. Another version may read it after an update.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    boot: String,
    pub(super) setup: Setup,
    pub(super) volume: String,
    /// The end of the connection in `repld`.
    pub(super) socket: SocketId,
    pub(super) start: Start,
    /// Whether a holder may adopt the device.
    #[serde(default)]
    suits_holder: bool,
}

/// A device of `nbd-client` that a holder may adopt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    /// The device.
    pub setup: Setup,
    /// The name of its volume.
    pub volume: String,
    /// The end of its connection in `repld`.
    pub socket_inode: u64,
}

/// Returns the node's devices that suit a holder, whether or not they have one.
#[must_use]
pub fn candidates(node: &Node) -> Vec<Candidate> {
    let records = current("/".as_ref(), node).into_iter();
    let candidate = |(record, _): (Record, _)| {
        record.suits_holder.then_some(Candidate {
            setup: record.setup,
            volume: record.volume,
            socket_inode: record.socket.0,
        })
    };
    records.filter_map(candidate).collect()
}

/// The way to connect a device again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Start {
    /// An instance of `nbd@.service`.
    Unit(String),
    /// The client's own line, which has its options and its version's spelling of the device.
    Command(String),
    /// `replctl attach`, because the client's line might reach another device or server.
    Attach,
}

impl Start {
    fn of(arguments: &[String], groups: &str, name: &str, socket: &Path) -> Self {
        let unit = format!("nbd@{name}");
        if groups
            .lines()
            .any(|line| line.ends_with(&format!("/{unit}.service")))
        {
            return Self::Unit(unit);
        }
        let names_device = arguments
            .iter()
            .any(|word| word.trim_start_matches("/dev/") == name);
        let names_socket = arguments.iter().any(|word| Path::new(word) == socket);
        let uses_nbdtab = arguments.len() == 1;
        if !(names_device && (names_socket || uses_nbdtab)) {
            return Self::Attach;
        }
        let words = Vec::from_iter(arguments.iter().map(|word| quoted(word)));
        Self::Command(format!("nbd-client {}", words.join(" ")))
    }
}

/// Records that `client` has set up a device of `volume`, on the connection of `socket`.
pub fn write(
    root: &Path,
    node: &Node,
    client: &Client,
    setup: Setup,
    volume: String,
    (socket, suits_holder): (SocketId, bool),
) -> io::Result<()> {
    let file = directory(root, node).join(&setup.name);
    let record = Record {
        boot: boot(root).ok_or_else(|| io::Error::other("the boot id is unreadable"))?,
        start: Start::of(
            &client.arguments,
            &client.groups,
            &setup.name,
            &node.nbd_socket(),
        ),
        setup,
        volume,
        socket,
        suits_holder,
    };
    atomic_file::write(&file, &serde_json::to_string(&record)?, 0o644, true)
}

/// Returns the records whose devices are still set up, each with its directory in `/sys`.
pub(super) fn current(root: &Path, node: &Node) -> Vec<(Record, PathBuf)> {
    let read = |file: fs::DirEntry| {
        let block = root.join("sys/block").join(file.file_name());
        let setup = Setup::of(&block)?;
        let record: Record = serde_json::from_slice(&bounded::read(file.path()).ok()?).ok()?;
        (record.setup == setup && record.boot == boot(root)?).then_some((record, block))
    };
    let files = fs::read_dir(directory(root, node)).into_iter().flatten();
    files.flatten().filter_map(read).collect()
}

fn directory(root: &Path, node: &Node) -> PathBuf {
    let run_dir = node.run_dir.strip_prefix("/").unwrap_or(&node.run_dir);
    root.join(run_dir).join("nbd-client")
}

fn boot(root: &Path) -> Option<String> {
    read_trimmed(&root.join("proc/sys/kernel/random/boot_id"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_repeated_only_if_it_reaches_the_same_device_and_socket() {
        let start = |line: &str, unit: &str| {
            let arguments = Vec::from_iter(line.split(' ').map(str::to_owned));
            Start::of(
                &arguments,
                &format!("0::/a.slice/{unit}.service\n"),
                "nbd1",
                "/r/s".as_ref(),
            )
        };
        assert_eq!(start("nbd1", "nbd@nbd1"), Start::Unit("nbd@nbd1".into()));
        for line in ["nbd1", "-u /r/s nbd1", "-L -unix /r/s -N db /dev/nbd1"] {
            assert_eq!(
                start(line, "ssh"),
                Start::Command(format!("nbd-client {line}"))
            );
        }
        for line in ["-u /r/s", "-u s /dev/nbd1", "host", "host /dev/nbd1"] {
            assert_eq!(start(line, "ssh"), Start::Attach, "{line}");
        }
    }
}
