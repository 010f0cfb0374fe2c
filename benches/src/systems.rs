//! The systems under comparison: `repld` with three nodes or one, and other NBD servers.
//!
//! Each system's durability is declared here as a [`Promise`]. The flushes that the disk actually
//! performs are measured separately.

use std::fmt::Write as _;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use repl_cluster::nbd_client::Uri;
use repl_cluster::tls::secret::Secret;
use tools::cluster::{Cluster, Port, Programs, Spec};

use crate::error::{BenchError, io_error};
use crate::fault::{Fault, InjectedFault};
use crate::jobs::{BASELINE, HEALTHY, Job, Pattern};
use crate::process::{Endpoint, Server, is_installed, wait_for};
use crate::storage::{Medium, Storage, make_zeroed};

/// The time that a cluster may take to become ready or idle.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The size of each node's journal.
pub const JOURNAL_BYTES: u64 = 256 << 20;

/// The moment at which data is on stable media, on all copies that the system waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Promise {
    /// When the write is acknowledged.
    Write,
    /// When a later flush is acknowledged.
    Flush,
}

/// The server program and its setup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Ours(Ours),
    NbdkitFile,
    QemuNbd,
    NbdServer,
    QemuQuorum { encrypted: bool },
}

/// The setup of a `repld` cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Ours {
    nodes: usize,
    encrypted: bool,
    /// The fault that is injected into the last node during each job.
    fault: Option<Fault>,
    /// The part that is kept in memory while the rest is on the disk.
    in_memory: Option<Part>,
}

/// A part of a node's data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Part {
    /// The journal, with the metadata and the checksums.
    Journal,
    Store,
}

const THREE: Ours = Ours {
    nodes: 3,
    encrypted: false,
    fault: None,
    in_memory: None,
};

/// A system under comparison.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct System {
    kind: Kind,
    /// The system's name in JSON and on the command line.
    pub name: &'static str,
    /// The system's title in tables and charts.
    pub title: &'static str,
    /// The number of copies of the data.
    pub copies: u32,
    /// The system's durability promise.
    pub promise: Promise,
    /// The required program and its Debian package.
    needs: Option<(&'static str, &'static str)>,
}

/// All systems, in the order of the table.
pub const SYSTEMS: &[System] = &[
    System {
        kind: Kind::Ours(THREE),
        name: HEALTHY,
        title: "repld, three nodes",
        copies: 3,
        promise: Promise::Write,
        needs: None,
    },
    System {
        kind: Kind::Ours(Ours {
            encrypted: true,
            ..THREE
        }),
        name: "repld-3-tls",
        title: "repld, three nodes, encrypted",
        copies: 3,
        promise: Promise::Write,
        needs: None,
    },
    System {
        kind: Kind::Ours(Ours {
            fault: Some(Fault::Hangs),
            ..THREE
        }),
        name: "repld-3-hung",
        title: "repld, three nodes, one of them hangs",
        copies: 3,
        promise: Promise::Write,
        needs: None,
    },
    System {
        kind: Kind::Ours(Ours {
            fault: Some(Fault::Slow),
            ..THREE
        }),
        name: "repld-3-slow",
        title: "repld, three nodes, one of them slow",
        copies: 3,
        promise: Promise::Write,
        needs: None,
    },
    System {
        kind: Kind::Ours(Ours {
            fault: Some(Fault::Throttled),
            ..THREE
        }),
        name: "repld-3-throttled",
        title: "repld, three nodes, one slow disk",
        copies: 3,
        promise: Promise::Write,
        needs: None,
    },
    System {
        kind: Kind::Ours(Ours {
            in_memory: Some(Part::Journal),
            ..THREE
        }),
        name: "repld-3-memory-journal",
        title: "repld, journals in memory",
        copies: 3,
        promise: Promise::Write,
        needs: None,
    },
    System {
        kind: Kind::Ours(Ours {
            in_memory: Some(Part::Store),
            ..THREE
        }),
        name: "repld-3-memory-store",
        title: "repld, stores in memory",
        copies: 3,
        promise: Promise::Write,
        needs: None,
    },
    System {
        kind: Kind::QemuQuorum { encrypted: false },
        name: BASELINE,
        title: "qemu-nbd quorum, three files",
        copies: 3,
        promise: Promise::Flush,
        needs: Some(("qemu-nbd", "qemu-utils")),
    },
    System {
        kind: Kind::QemuQuorum { encrypted: true },
        name: "qemu-quorum-tls",
        title: "qemu-nbd quorum, encrypted",
        copies: 3,
        promise: Promise::Flush,
        needs: Some(("qemu-nbd", "qemu-utils")),
    },
    System {
        kind: Kind::Ours(Ours { nodes: 1, ..THREE }),
        name: "repld-1",
        title: "repld, one node",
        copies: 1,
        promise: Promise::Write,
        needs: None,
    },
    System {
        kind: Kind::QemuNbd,
        name: "qemu-nbd",
        title: "qemu-nbd, one file",
        copies: 1,
        promise: Promise::Flush,
        needs: Some(("qemu-nbd", "qemu-utils")),
    },
    System {
        kind: Kind::NbdkitFile,
        name: "nbdkit",
        title: "nbdkit file (page cache)",
        copies: 1,
        promise: Promise::Flush,
        needs: Some(("nbdkit", "nbdkit")),
    },
    System {
        kind: Kind::NbdServer,
        name: "nbd-server",
        title: "nbd-server (page cache)",
        copies: 1,
        promise: Promise::Flush,
        needs: Some(("nbd-server", "nbd-server")),
    },
];

/// The settings with which all systems are started.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The paths of the workspace's programs.
    pub programs: Programs,
    /// The size of the volume.
    pub volume_bytes: u64,
    /// A directory in memory, for the systems that keep a part of their data there.
    pub memory_dir: Option<PathBuf>,
    /// Set by Ctrl-C.
    pub interrupted: Arc<AtomicBool>,
}

/// A started system.
#[derive(Debug)]
pub struct Running {
    /// The system's description.
    pub system: &'static System,
    /// The URI of the system's export.
    pub uri: Uri,
    processes: Processes,
    interrupted: Arc<AtomicBool>,
    /// The directory in memory, which is deleted with this value.
    _memory: Option<Storage>,
}

#[derive(Debug)]
enum Processes {
    Nodes(Box<Cluster>),
    Servers {
        servers: Vec<Server>,
        stores: Vec<PathBuf>,
    },
}

impl System {
    /// Returns the reason why the system cannot run on this machine, if there is one.
    #[must_use]
    pub fn missing(&self) -> Option<String> {
        let (program, package) = self.needs.filter(|(program, _)| !is_installed(program))?;
        Some(format!("no {program} (Debian has it in {package})"))
    }

    /// Whether the system is a `repld` cluster.
    #[must_use]
    pub fn is_ours(&self) -> bool {
        self.ours().is_some()
    }

    fn ours(&self) -> Option<Ours> {
        match self.kind {
            Kind::Ours(ours) => Some(ours),
            _ => None,
        }
    }

    /// Returns the fault that is injected into one node during each job.
    #[must_use]
    pub fn fault(&self) -> Option<Fault> {
        self.ours()?.fault
    }

    /// Whether the system keeps a part of its data in memory, so that a power cut loses
    /// acknowledged writes.
    #[must_use]
    pub fn is_partly_in_memory(&self) -> bool {
        self.ours().is_some_and(|ours| ours.in_memory.is_some())
    }

    /// Whether the system runs `job` on `medium`.
    ///
    /// Only [`HEALTHY`] and [`BASELINE`] run long jobs. They and plain qemu-nbd run the database.
    /// These jobs, and systems that vary the disk setup, run on a disk only.
    #[must_use]
    pub fn can_run(&self, job: &Job, medium: Medium) -> bool {
        let replicates = self.name == HEALTHY || self.name == BASELINE;
        let is_long = job.seconds.is_some();
        let about_disks = self.is_partly_in_memory() || self.fault() == Some(Fault::Throttled);
        if job.pattern == Pattern::Database {
            medium == Medium::Disk && (replicates || self.kind == Kind::QemuNbd)
        } else if is_long || about_disks {
            medium == Medium::Disk && (replicates || !is_long)
        } else {
            true
        }
    }

    /// Returns the space that the system's stores and journals need.
    #[must_use]
    pub fn bytes(&self, volume_bytes: u64) -> u64 {
        let journal = if self.is_ours() { JOURNAL_BYTES } else { 0 };
        u64::from(self.copies) * (volume_bytes + journal)
    }

    /// Starts the system in a new directory below `parent`.
    ///
    /// # Errors
    /// Fails if the system does not start.
    pub fn start(&'static self, parent: &Path, setup: &Setup) -> Result<Running, BenchError> {
        let dir = parent.join(self.name);
        std::fs::create_dir(&dir).map_err(|source| io_error("make", &dir, source))?;
        let memory = match &setup.memory_dir {
            _ if !self.is_partly_in_memory() => None,
            None => return Err(BenchError::Unusable("nothing may be in memory".to_owned())),
            Some(parent) => {
                let storage = Storage::new(parent, self.bytes(setup.volume_bytes))?;
                Some(storage.map_err(BenchError::Unusable)?)
            }
        };
        let (uri, processes) = match self.kind {
            Kind::Ours(ours) => {
                let memory = memory.as_ref().map_or(dir.as_path(), Storage::dir);
                start_nodes((&dir, memory), ours, setup)?
            }
            Kind::NbdkitFile => start_nbdkit(&dir, setup)?,
            Kind::QemuNbd => start_qemu_nbd(&dir, setup)?,
            Kind::NbdServer => start_nbd_server(&dir, setup)?,
            Kind::QemuQuorum { encrypted } => start_quorum(&dir, encrypted, setup)?,
        };
        let interrupted = Arc::clone(&setup.interrupted);
        Ok(Running {
            system: self,
            uri,
            processes,
            interrupted,
            _memory: memory,
        })
    }
}

impl Running {
    /// Returns the name and pid of each of the system's processes.
    #[must_use]
    pub fn processes(&self) -> Vec<(String, u32)> {
        match &self.processes {
            Processes::Nodes(cluster) => (0..cluster.len())
                .filter_map(|node| Some((cluster.name(node).to_owned(), cluster.pid(node)?)))
                .collect(),
            Processes::Servers { servers, .. } => servers
                .iter()
                .map(|server| (server.label.clone(), server.pid()))
                .collect(),
        }
    }

    /// Injects the system's fault, if it has one, into the last node until the result is dropped.
    /// `device` is the disk, such as "254:0".
    ///
    /// # Errors
    /// Fails if this machine cannot inject the fault.
    pub fn inject_fault(&self, device: Option<&str>) -> Result<Option<InjectedFault>, BenchError> {
        let last = self.processes().pop();
        let fault = self.system.fault().zip(last);
        fault
            .map(|(fault, (_, pid))| InjectedFault::new(fault, pid, device))
            .transpose()
    }

    /// Waits until the system has finished its deferred work, so that it does not disturb the next
    /// job. `repld` applies its journals, and the other servers' page cache is flushed.
    ///
    /// # Errors
    /// Fails on a timeout or a failed flush.
    pub fn settle(&mut self) -> Result<(), BenchError> {
        match &mut self.processes {
            Processes::Nodes(cluster) => {
                let committed = cluster.status(0)?.seq.committed;
                for node in 0..cluster.len() {
                    let what = format!("{} has applied everything", cluster.name(node));
                    cluster.wait_status(node, &what, TIMEOUT, |status| {
                        status.seq.applied >= committed
                    })?;
                }
                Ok(())
            }
            Processes::Servers { servers, stores } => {
                for server in servers {
                    server.wait_for_children(&self.interrupted)?;
                }
                for path in stores {
                    let flush = || File::options().write(true).open(&*path)?.sync_data();
                    flush().map_err(|source| io_error("flush", path, source))?;
                }
                Ok(())
            }
        }
    }

    /// Returns the output of the system's processes, for a failure report.
    #[must_use]
    pub fn logs(&self) -> String {
        match &self.processes {
            Processes::Nodes(cluster) => cluster.logs(),
            Processes::Servers { servers, .. } => {
                let mut text = String::new();
                for server in servers {
                    let _ = writeln!(text, "--- {}\n{}", server.label, server.output());
                }
                text
            }
        }
    }
}

fn start_nodes(
    (dir, memory): (&Path, &Path),
    ours: Ours,
    setup: &Setup,
) -> Result<(Uri, Processes), BenchError> {
    let names = ["pbx-a", "pbx-b", "pbx-c"];
    // Everything except the stores goes into the cluster's directory.
    let (dir, stores) = match ours.in_memory {
        Some(Part::Journal) => (memory, dir),
        Some(Part::Store) | None => (dir, memory),
    };
    let spec = Spec {
        nodes: names[..ours.nodes]
            .iter()
            .map(ToString::to_string)
            .collect(),
        volumes: Vec::new(),
        journal_bytes: JOURNAL_BYTES,
        more: format!(
            "\n[[volume]]\nname = \"data\"\nsize = {}\nstore = \"{}/%n.img\"\n",
            setup.volume_bytes,
            stores.display()
        ),
        ..Spec::default()
    };
    let interrupted = Arc::clone(&setup.interrupted);
    let mut cluster = Cluster::new(dir, setup.programs.clone(), spec, interrupted)?;
    if ours.encrypted {
        let secret = Secret::generate().map_err(|error| BenchError::Os {
            what: "no random bytes",
            source: error.into(),
        })?;
        let path = cluster.config().with_extension("secret");
        std::fs::write(&path, secret.text()).map_err(|source| io_error("write", &path, source))?;
    }
    cluster.create_and_start()?;
    cluster.promote(0, TIMEOUT)?;
    let uri = Uri::unix("data", cluster.nbd_socket(0));
    Ok((uri, Processes::Nodes(Box::new(cluster))))
}

/// Creates a fully allocated store for a third-party server.
fn store(dir: &Path, name: &str, setup: &Setup) -> Result<PathBuf, BenchError> {
    let path = dir.join(name);
    make_zeroed(&path, setup.volume_bytes)?;
    Ok(path)
}

fn start_nbdkit(dir: &Path, setup: &Setup) -> Result<(Uri, Processes), BenchError> {
    let store = store(dir, "store", setup)?;
    let socket = dir.join("nbd.sock");
    let mut command = Command::new("nbdkit");
    command
        .args(["--foreground", "--exit-with-parent", "--unix"])
        .arg(&socket)
        .arg("file")
        .arg(&store);
    let endpoint = Endpoint::Unix(socket.clone());
    let log = dir.join("log");
    let server = Server::start("nbdkit", &mut command, &log, &endpoint, &setup.interrupted)?;
    Ok(served("", socket, vec![server], vec![store]))
}

/// Returns a qemu-nbd command that accepts several connections and outlives them.
fn qemu_nbd() -> Command {
    let mut command = Command::new("qemu-nbd");
    command.args(["--persistent", "--shared=16"]);
    command
}

fn start_qemu_nbd(dir: &Path, setup: &Setup) -> Result<(Uri, Processes), BenchError> {
    let store = store(dir, "store", setup)?;
    let socket = dir.join("nbd.sock");
    let mut command = qemu_nbd();
    command
        .arg("--socket")
        .arg(&socket)
        .args(["--format=raw", "--cache=none", "--aio=io_uring"])
        .arg(&store);
    let endpoint = Endpoint::Unix(socket.clone());
    let log = dir.join("log");
    let server = Server::start(
        "qemu-nbd",
        &mut command,
        &log,
        &endpoint,
        &setup.interrupted,
    )?;
    Ok(served("", socket, vec![server], vec![store]))
}

fn start_nbd_server(dir: &Path, setup: &Setup) -> Result<(Uri, Processes), BenchError> {
    let store = store(dir, "store", setup)?;
    let socket = dir.join("nbd.sock");
    // nbd-server always listens on a TCP port too.
    let port = Port::reserve()?;
    let config = dir.join("config");
    let text = format!(
        "[generic]\nunixsock = {}\nlistenaddr = 127.0.0.1\nport = {}\n[data]\nexportname = {}\nflush = true\nfua = true\n",
        socket.display(),
        port.number(),
        store.display()
    );
    std::fs::write(&config, text).map_err(|source| io_error("write", &config, source))?;
    let (log, pid_file) = (dir.join("log"), dir.join("pid"));
    let mut command = Command::new("nbd-server");
    command
        .arg("-C")
        .arg(&config)
        .arg("-p")
        .arg(&pid_file)
        .env("PATH", path_with_sbin());
    let endpoint = Endpoint::Unix(socket.clone());
    let files = (log.as_path(), pid_file.as_path());
    let server = Server::start_daemon(
        "nbd-server",
        &mut command,
        files,
        &endpoint,
        &setup.interrupted,
    )?;
    Ok(served("data", socket, vec![server], vec![store]))
}

/// Starts a qemu-nbd that mirrors a local file to two other qemu-nbd servers over TCP, with a
/// quorum of two.
fn start_quorum(
    dir: &Path,
    encrypted: bool,
    setup: &Setup,
) -> Result<(Uri, Processes), BenchError> {
    let socket = dir.join("nbd.sock");
    // Both ends encrypt with a pre-shared key.
    let object = |endpoint: &str| {
        let object = format!(
            "tls-creds-psk,id=tls,endpoint={endpoint},dir={}",
            dir.display()
        );
        if encrypted {
            vec!["--object".to_owned(), object]
        } else {
            Vec::new()
        }
    };
    if encrypted {
        let path = dir.join("keys.psk");
        let key = format!("qemu:{}\n", "5e".repeat(32));
        std::fs::write(&path, key).map_err(|source| io_error("write", &path, source))?;
    }
    let own = store(dir, "store-0", setup)?;
    let (mut servers, mut stores) = (Vec::new(), vec![own.clone()]);
    let mut children = format!(
        "driver=quorum,vote-threshold=2,children.0.driver=raw,children.0.file.driver=file,children.0.file.filename={},\
         children.0.file.cache.direct=on,children.0.file.aio=io_uring",
        own.display()
    );
    for mirror in 1..=2 {
        let store = store(dir, &format!("store-{mirror}"), setup)?;
        let port = Port::reserve()?;
        let mut command = qemu_nbd();
        command
            .args(["--bind=127.0.0.1", "--port", &port.number().to_string()])
            .args(object("server"))
            .args(encrypted.then_some("--tls-creds=tls"))
            .args(["--format=raw", "--cache=none", "--aio=io_uring"])
            .arg(&store);
        servers.push(Server::start(
            &format!("mirror-{mirror}"),
            &mut command,
            &dir.join(format!("log-{mirror}")),
            &Endpoint::Tcp(port.number()),
            &setup.interrupted,
        )?);
        stores.push(store);
        let _ = write!(
            children,
            ",children.{mirror}.driver=raw,children.{mirror}.file.driver=nbd,children.{mirror}.file.server.type=inet,\
             children.{mirror}.file.server.host=127.0.0.1,children.{mirror}.file.server.port={}",
            port.number()
        );
        if encrypted {
            let _ = write!(children, ",children.{mirror}.file.tls-creds=tls");
        }
    }
    let mut command = qemu_nbd();
    command
        .arg("--socket")
        .arg(&socket)
        .args(object("client"))
        .args(["--image-opts", &children]);
    let endpoint = Endpoint::Unix(socket.clone());
    let front = Server::start(
        "quorum",
        &mut command,
        &dir.join("log-0"),
        &endpoint,
        &setup.interrupted,
    )?;
    servers.insert(0, front);
    Ok(served("", socket, servers, stores))
}

fn served(
    export: &str,
    socket: PathBuf,
    servers: Vec<Server>,
    stores: Vec<PathBuf>,
) -> (Uri, Processes) {
    (
        Uri::unix(export, socket),
        Processes::Servers { servers, stores },
    )
}

fn path_with_sbin() -> String {
    let path = std::env::var("PATH").unwrap_or_default();
    format!("{path}:/usr/sbin:/sbin")
}

/// Waits until the system's export completes an NBD negotiation.
///
/// # Errors
/// Fails on a timeout.
pub fn await_export(running: &Running) -> Result<(), BenchError> {
    use repl_cluster::nbd_client::{Client, Options};
    let mut last = String::new();
    wait_for(&running.interrupted, || {
        match Client::connect_with(&running.uri, &Options::default()) {
            Ok(_client) => Ok(true),
            Err(error) => {
                last = error.to_string();
                Ok(false)
            }
        }
    })
    .map_err(|error| match error {
        BenchError::NotReady(..) => BenchError::NotReady(running.system.name, last),
        other => other,
    })
}
