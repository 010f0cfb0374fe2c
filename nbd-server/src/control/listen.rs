//! The listening sockets. They are bound first at startup, so that a wrong address is reported
//! early.

use std::cell::Cell;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, PermissionsExt};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use nix::sys::socket::{
    AddressFamily, Backlog, SockFlag, SockType, UnixAddr, bind, listen, socket,
};
use nix::sys::stat::{Mode, fchmod};

use super::runtime;
use crate::config::{MetricsListen, Node, NodeRole};
use crate::unix;

/// The names of the settings that determine socket paths, for error messages.
const RUN_DIR: &str = "run_dir";
const METRICS: &str = "listen under [metrics]";

/// The reason why a socket cannot be bound.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ListenError {
    /// The socket's directory cannot be created.
    #[error("cannot create the directory {}: {source}; create it for this user, or correct the config", path.display())]
    Directory {
        /// The directory.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// Another process listens on this path.
    #[error("another program listens on {}; stop it, or give this node its own path in the config", .0.display())]
    Taken(PathBuf),
    /// The path exists and is not a socket.
    #[error("{} exists and is not a socket; remove it, or correct the config", .0.display())]
    NoSocket(PathBuf),
    /// Any other failure of a Unix socket.
    #[error(
        "cannot listen on {}: {source}; set {setting} to a location that this user can write to and that has free space", path.display()
    )]
    Unix {
        /// The path of the socket.
        path: PathBuf,
        /// The setting that determines the path.
        setting: &'static str,
        /// The system's error.
        source: io::Error,
    },
    /// Any failure of a TCP socket.
    #[error("cannot listen on {address}: {}", tcp_text(source))]
    Tcp {
        /// The address.
        address: SocketAddr,
        /// The system's error.
        source: io::Error,
    },
}

fn tcp_text(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::AddrInUse => {
            "the address is in use; stop the program that uses it, or use another port".to_owned()
        }
        io::ErrorKind::AddrNotAvailable => {
            "this host does not have the address; correct the config, or pass the right --node"
                .to_owned()
        }
        _ => error.to_string(),
    }
}

/// All listening sockets of a node.
#[derive(Debug)]
pub struct Listeners {
    admin: UnixListener,
    /// A witness serves no volumes.
    nbd_unix: Option<UnixListener>,
    nbd_tcp: Option<TcpListener>,
    peers: TcpListener,
    metrics: Option<MetricsListener>,
}

#[derive(Debug)]
enum MetricsListener {
    Tcp(TcpListener),
    Unix(UnixListener),
}

/// [`Listeners`], registered with the runtime.
pub(super) struct WatchedListeners {
    pub(super) admin: runtime::UnixListener,
    pub(super) nbd_unix: Option<runtime::UnixListener>,
    pub(super) nbd_tcp: Option<runtime::TcpListener>,
    pub(super) peers: runtime::TcpListener,
    pub(super) metrics: Option<WatchedMetrics>,
}

/// The metrics listener, registered with the runtime.
pub(super) enum WatchedMetrics {
    Tcp(runtime::TcpListener),
    Unix(runtime::UnixListener),
}

impl Listeners {
    /// Binds the sockets for operators, NBD clients, peers and metrics. Creates missing directories
    /// and replaces stale socket files.
    ///
    /// # Errors
    /// Returns the first socket that cannot be bound, with the cause.
    pub fn bind(node: &Node) -> Result<Self, ListenError> {
        make_private(&node.run_dir)?;
        // Bind TCP first, so that a second daemon fails before it touches the socket files.
        let peers = tcp_listener(node.address)?;
        let nbd_tcp = nbd_tcp(node)?;
        let metrics = metrics(node)?;
        let admin = unix_listener(&node.admin_socket(), RUN_DIR)?;
        link_run_dir(node);
        let data = node.role == NodeRole::Data;
        let nbd_unix = data.then(|| unix_listener(&node.nbd_socket(), RUN_DIR));
        Ok(Self {
            admin,
            nbd_unix: nbd_unix.transpose()?,
            nbd_tcp,
            peers,
            metrics,
        })
    }

    pub(super) fn into_runtime(self) -> io::Result<WatchedListeners> {
        Ok(WatchedListeners {
            admin: runtime::UnixListener::new(self.admin)?,
            nbd_unix: self.nbd_unix.map(runtime::UnixListener::new).transpose()?,
            nbd_tcp: self.nbd_tcp.map(runtime::TcpListener::new).transpose()?,
            peers: runtime::TcpListener::new(self.peers)?,
            metrics: self.metrics.map(MetricsListener::watched).transpose()?,
        })
    }
}

impl MetricsListener {
    fn watched(self) -> io::Result<WatchedMetrics> {
        Ok(match self {
            Self::Tcp(listener) => WatchedMetrics::Tcp(runtime::TcpListener::new(listener)?),
            Self::Unix(listener) => WatchedMetrics::Unix(runtime::UnixListener::new(listener)?),
        })
    }
}

fn make_private(dir: &Path) -> Result<(), ListenError> {
    let mut builder = std::fs::DirBuilder::new();
    let made = builder.recursive(true).mode(0o700).create(dir);
    made.map_err(|source| ListenError::Directory {
        path: dir.to_owned(),
        source,
    })
}

/// Listens on the admin socket or the NBD socket again, with the modes of a start.
pub(super) fn rebind(path: &Path) -> Result<runtime::UnixListener, ListenError> {
    make_private(path.parent().unwrap_or(path))?;
    watched(path, RUN_DIR, unix_listener(path, RUN_DIR)?)
}

/// Listens on the metrics socket again, with the modes of a start.
pub(super) fn rebind_metrics(path: &Path) -> Result<WatchedMetrics, ListenError> {
    watched(path, METRICS, open_to_all(path)?).map(WatchedMetrics::Unix)
}

fn watched(
    path: &Path,
    setting: &'static str,
    listener: UnixListener,
) -> Result<runtime::UnixListener, ListenError> {
    runtime::UnixListener::new(listener).map_err(|source| ListenError::Unix {
        path: path.to_owned(),
        setting,
        source,
    })
}

/// Links `data_dir` to the current `run_dir`, so that `replctl` finds the sockets after the config
/// has changed. A failure is only logged.
pub(super) fn link_run_dir(node: &Node) {
    let link = node.run_link();
    // Remove the link of the previous start.
    let _ = std::fs::remove_file(&link);
    if let Err(error) = std::os::unix::fs::symlink(&node.run_dir, &link) {
        tracing::warn!(
            "cannot create {}, which replctl needs to find this node after run_dir changes: {error}",
            link.display()
        );
    }
}

/// Returns the paths of a node's Unix sockets.
pub(super) fn socket_files(node: &Node) -> Vec<PathBuf> {
    let mut files = vec![node.admin_socket(), node.nbd_socket()];
    if let Some(MetricsListen::Unix(path)) = &node.metrics_listen {
        files.push(path.clone());
    }
    files
}

/// The listeners that replace the current ones after an address has changed. `None` keeps the
/// current listener, and `Some(None)` closes it.
#[derive(Default)]
pub(super) struct NewListeners {
    pub(super) peers: Option<runtime::TcpListener>,
    pub(super) nbd_tcp: Option<Option<runtime::TcpListener>>,
    pub(super) metrics: Option<Option<WatchedMetrics>>,
}

impl NewListeners {
    /// Binds the addresses that differ between the two configs. The old listeners stay open.
    ///
    /// # Errors
    /// Returns the first socket that cannot be bound, with the cause.
    pub(super) fn bind(active: &Node, new: &Node) -> Result<Self, ListenError> {
        let mut moved = Self::default();
        let watched = |address| move |source| ListenError::Tcp { address, source };
        if active.address != new.address {
            let listener = tcp_listener(new.address)?;
            let listener = runtime::TcpListener::new(listener).map_err(watched(new.address))?;
            moved.peers = Some(listener);
        }
        if active.nbd_listen != new.nbd_listen {
            let listener = nbd_tcp(new)?.map(runtime::TcpListener::new).transpose();
            let address = new.nbd_listen.unwrap_or(new.address);
            moved.nbd_tcp = Some(listener.map_err(watched(address))?);
        }
        if active.metrics_listen != new.metrics_listen {
            let listener = metrics(new)?.map(MetricsListener::watched).transpose();
            moved.metrics = Some(listener.map_err(watched(new.address))?);
        }
        Ok(moved)
    }
}

/// A witness serves no volumes.
fn nbd_tcp(node: &Node) -> Result<Option<TcpListener>, ListenError> {
    let address = node.nbd_listen.filter(|_| node.role == NodeRole::Data);
    address.map(tcp_listener).transpose()
}

fn metrics(node: &Node) -> Result<Option<MetricsListener>, ListenError> {
    Ok(match &node.metrics_listen {
        None => None,
        Some(MetricsListen::Tcp(address)) => Some(MetricsListener::Tcp(tcp_listener(*address)?)),
        Some(MetricsListen::Unix(path)) => Some(MetricsListener::Unix(open_to_all(path)?)),
    })
}

pub(super) fn tcp_listener(address: SocketAddr) -> Result<TcpListener, ListenError> {
    crate::net::listen(address).map_err(|source| ListenError::Tcp { address, source })
}

/// Binds a Unix socket that only this user can connect to. It never has a wider mode.
fn unix_listener(path: &Path, setting: &'static str) -> Result<UnixListener, ListenError> {
    remove_stale(path, setting)?;
    let make = || -> nix::Result<UnixListener> {
        let fd = socket(
            AddressFamily::Unix,
            SockType::Stream,
            SockFlag::SOCK_CLOEXEC,
            None,
        )?;
        // The file gets the mode that its socket has when it is bound.
        fchmod(&fd, Mode::S_IRUSR | Mode::S_IWUSR)?;
        bind(std::os::fd::AsRawFd::as_raw_fd(&fd), &UnixAddr::new(path)?)?;
        listen(&fd, Backlog::new(128)?)?;
        Ok(UnixListener::from(fd))
    };
    make().map_err(|errno| ListenError::Unix {
        path: path.to_owned(),
        setting,
        source: errno.into(),
    })
}

/// Binds a Unix socket for all users who can reach its directory. A metrics collector rarely runs
/// as root.
pub(super) fn open_to_all(path: &Path) -> Result<UnixListener, ListenError> {
    let parent = path.parent().unwrap_or(path);
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o755)
        .create(parent)
        .map_err(|source| ListenError::Directory {
            path: parent.to_owned(),
            source,
        })?;
    let listener = unix_listener(path, METRICS)?;
    // Set the mode after binding, because `bind` applies the umask.
    let permissions = std::fs::Permissions::from_mode(0o666);
    std::fs::set_permissions(path, permissions).map_err(|source| ListenError::Unix {
        path: path.to_owned(),
        setting: METRICS,
        source,
    })?;
    Ok(listener)
}

fn remove_stale(path: &Path, setting: &'static str) -> Result<(), ListenError> {
    let failed = |source| ListenError::Unix {
        path: path.to_owned(),
        setting,
        source,
    };
    match std::fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(failed(error)),
        Ok(metadata) if !metadata.file_type().is_socket() => {
            return Err(ListenError::NoSocket(path.to_owned()));
        }
        Ok(_) => {}
    }
    match unix::connect(path, Some(Duration::ZERO)) {
        Ok(_) => Err(ListenError::Taken(path.to_owned())),
        Err(error) => match error.kind() {
            io::ErrorKind::WouldBlock => Err(ListenError::Taken(path.to_owned())),
            io::ErrorKind::ConnectionRefused => std::fs::remove_file(path).map_err(failed),
            io::ErrorKind::NotFound => Ok(()),
            _ => Err(failed(error)),
        },
    }
}

/// A counter that limits the number of connections.
#[derive(Debug)]
pub(super) struct Slots {
    taken: Rc<Cell<u32>>,
    max: u32,
}

/// One counted connection. Dropping it frees the slot.
#[derive(Debug)]
pub(super) struct Slot(Rc<Cell<u32>>);

impl Slots {
    pub(super) fn new(max: u32) -> Self {
        Self {
            taken: Rc::default(),
            max,
        }
    }

    pub(super) fn taken(&self) -> u32 {
        self.taken.get()
    }

    pub(super) fn take(&self) -> Option<Slot> {
        if self.taken.get() == self.max {
            return None;
        }
        self.taken.set(self.taken.get() + 1);
        Some(Slot(Rc::clone(&self.taken)))
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.0.set(self.0.get() - 1);
    }
}
