//! The listening sockets. They are bound first at startup, so that a wrong address is reported
//! early.

mod trial;

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, PermissionsExt};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::socket::{
    AddressFamily, Backlog, SockFlag, SockType, UnixAddr, bind, listen, socket,
};
use nix::sys::stat::{Mode, fchmod};

pub(crate) use self::trial::try_listeners;
use crate::config::{MetricsListen, Node, NodeRole};
use crate::host::{net, unix};

/// The names of the settings that determine socket paths, for error messages.
pub const RUN_DIR: &str = "run_dir";
pub const METRICS: &str = "listen under [metrics]";

/// The reason why a socket cannot be bound.
#[derive(Debug, thiserror::Error)]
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
        "cannot listen on {}: {source}; set {setting} to a location that this user can write to and that has free space and inodes", path.display()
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
    pub admin: UnixListener,
    /// A witness serves no volumes.
    pub nbd_unix: Option<UnixListener>,
    pub nbd_tcp: Option<TcpListener>,
    pub peers: TcpListener,
    pub metrics: Option<Listener>,
}

/// A listening socket of either kind.
#[derive(Debug)]
pub enum Listener {
    Tcp(TcpListener),
    Unix(UnixListener),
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
        let peers = own_listener(node, node.address)?;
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
pub fn rebind(path: &Path) -> Result<UnixListener, ListenError> {
    make_private(path.parent().unwrap_or(path))?;
    unix_listener(path, RUN_DIR)
}

/// Links `data_dir` to the current `run_dir`, so that `replctl` finds the sockets after the config
/// has changed. A failure is only logged.
pub fn link_run_dir(node: &Node) {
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
pub fn socket_files(node: &Node) -> Vec<PathBuf> {
    let mut files = vec![node.admin_socket(), node.nbd_socket()];
    if let Some(MetricsListen::Unix(path)) = &node.metrics_listen {
        files.push(path.clone());
    }
    files
}

/// A witness serves no volumes.
pub fn nbd_tcp(node: &Node) -> Result<Option<TcpListener>, ListenError> {
    let address = node.nbd_listen.filter(|_| node.role == NodeRole::Data);
    address
        .map(|address| own_listener(node, address))
        .transpose()
}

pub fn metrics(node: &Node) -> Result<Option<Listener>, ListenError> {
    Ok(match &node.metrics_listen {
        None => None,
        Some(MetricsListen::Tcp(address) | MetricsListen::Tls(address, _)) => {
            Some(Listener::Tcp(tcp_listener(*address)?))
        }
        Some(MetricsListen::Unix(path)) => Some(Listener::Unix(open_to_all(path)?)),
    })
}

pub fn tcp_listener(address: SocketAddr) -> Result<TcpListener, ListenError> {
    net::listen(address).map_err(|source| ListenError::Tcp { address, source })
}

impl Node {
    /// Whether this host lacks `address`, and the node starts all the same. That holds for one of its
    /// replication addresses, if another one shows that this is its host.
    #[must_use]
    pub fn starts_without(&self, address: SocketAddr) -> bool {
        self.has_ip(address.ip())
            && net::is_absent(address)
            && !self.addresses().all(net::is_absent)
    }
}

/// Listens at an address of the node, which the host may get only later.
pub fn own_listener(node: &Node, address: SocketAddr) -> Result<TcpListener, ListenError> {
    if !node.starts_without(address) {
        return tcp_listener(address);
    }
    net::listen_ahead(address).map_err(|source| ListenError::Tcp { address, source })
}

/// Binds a Unix socket that only this user can connect to. It never has a wider mode.
pub(super) fn unix_listener(
    path: &Path,
    setting: &'static str,
) -> Result<UnixListener, ListenError> {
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
pub fn open_to_all(path: &Path) -> Result<UnixListener, ListenError> {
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
