//! A config with real directories and a status, for the unit tests of this crate and of the daemons.

#![allow(dead_code, reason = "each crate uses a part")]

#[path = "fixtures/scene.rs"]
pub(crate) mod scene;

use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use repl_cluster::admin::*;
use repl_cluster::config::{Config, Node};
use replicator::meta::volumes::Volumes;
use tempfile::TempDir;

/// The resource `pbx`, with the volume `db` of 64 MiB. Nothing listens at its addresses.
pub(crate) struct Site {
    pub(crate) config: Config,
    /// The text of the config. The file does not exist.
    pub(crate) text: String,
    dir: TempDir,
}

impl Site {
    /// Sets up one node for each letter of `names`. The node `w` is a witness.
    pub(crate) fn new(names: &str) -> Self {
        let dir = TempDir::new().unwrap();
        let mut text = "resource = \"pbx\"\njournal = { size = \"16MiB\" }\n\
                        volume = [{ name = \"db\", size = \"64MiB\" }]\n"
            .to_owned();
        for (name, port) in names.chars().zip(7001..) {
            let dir = dir.path().join(name.to_string());
            std::fs::create_dir(&dir).unwrap();
            let role = if name == 'w' {
                "role = \"witness\"\n"
            } else {
                ""
            };
            text += &format!(
                "[[node]]\nname = \"{name}\"\naddress = \"127.0.0.1:{port}\"\n\
                 data_dir = {dir:?}\nrun_dir = {dir:?}\n{role}"
            );
        }
        let config = Config::parse(&dir.path().join("pbx.toml"), &text).unwrap();
        Self { config, text, dir }
    }

    /// Returns the first node.
    pub(crate) fn node(&self) -> &Node {
        &self.config.nodes[0]
    }

    /// Returns a path beside the config file.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Returns the config in which `from` is replaced.
    pub(crate) fn edited(&self, from: &str, to: &str) -> Config {
        assert!(self.text.contains(from), "{from}");
        Config::parse(&self.config.file, &self.text.replace(from, to)).unwrap()
    }

    /// Returns the config with further tables.
    pub(crate) fn with(&self, tables: &str) -> Config {
        Config::parse(&self.config.file, &format!("{}{tables}", self.text)).unwrap()
    }

    /// Returns the volumes as the metadata has them.
    pub(crate) fn volumes(&self) -> Volumes {
        repl_cluster::startup::configured_volumes(&self.config)
    }
}

/// The status of a healthy Primary.
pub(crate) fn example() -> Status {
    Status {
        resource: "pbx".into(),
        node: "pbx-a".into(),
        role: Role::Primary,
        membership: Some(Membership::Member),
        fenced: Some(false),
        epoch: 3,
        primary: Some("pbx-a".into()),
        quorum: Some(true),
        suspended: Suspended::No,
        health: Health::Ok,
        health_reason: String::new(),
        notice: String::new(),
        seq: SeqStatus {
            admitted: Some(9123),
            durable: Some(9123),
            committed: Some(9123),
            applied: Some(8800),
            unapplied_ms: Some(1200),
        },
        volumes: vec![VolumeStatus {
            id: 0,
            name: "db".into(),
            size: 8_589_934_592,
            disk_state: DiskState::UpToDate,
            nbd_clients: Some(1),
            read_only: Some(false),
            uri: "nbd+unix:///db?socket=/run/replicator/pbx/nbd.sock".into(),
        }],
        peers: vec![PeerStatus {
            name: "pbx-b".into(),
            role: Role::Secondary,
            connection: Connection::Connected,
            replication: Replication::Established,
            disk_state: DiskState::UpToDate,
            membership: Some(Membership::Member),
            fenced: Some(false),
            feature_level: Some(1),
            durable_seq: Some(9123),
            applied_seq: Some(8800),
            behind_bytes: Some(0),
            sync_percent: Some(100.0),
            sync_left_bytes: None,
            sync_bytes_per_second: None,
            sync_seconds_left: None,
            connection_reason: None,
            encrypted: None,
        }],
        version: "0.1.0".into(),
        feature_level: Some(0),
        memory_locked: None,
        last_progress_ms: Some(2),
        lease_left_ms: Some(800),
        strange_stores: Some(false),
        resync_lacks_room: Some(false),
        certificate_ends: None,
        limits: Limits::default(),
        integrity: IntegrityStatus::default(),
        verify: VerifyStatus::default(),
        ..Status::default()
    }
}

/// Returns a listener whose backlog is full.
pub(crate) fn full(path: &Path) -> UnixListener {
    let listener = UnixListener::bind(path).unwrap();
    nix::sys::socket::listen(&listener, nix::sys::socket::Backlog::new(0).unwrap()).unwrap();
    // A closed connection stays in the backlog.
    drop(UnixStream::connect(path).unwrap());
    listener
}
