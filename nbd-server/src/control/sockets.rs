//! Accepts connections on all listening sockets, moves them after a reload, and creates the Unix
//! sockets again after something has deleted them or their directory.
//!
//! Connected clients do not notice a deleted socket file, but nobody can connect any more, and a
//! cluster manager cannot demote the node. If `run_dir` cannot be created again, as in the sandbox
//! of the systemd unit, the sockets move below `data_dir`. `replctl` finds them there through
//! [`Node::run_link`].

use std::cell::RefCell;
use std::collections::btree_map::{BTreeMap, Entry};
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use data_path::channel::Stream;
use data_path::reactor::priority;
use repl_cluster::admin::{faults, path_faults};
use repl_cluster::config::{MetricsListen, Node};
use repl_cluster::host::clock;
use repl_cluster::host::cpu_budget::{self, CpuBudget};
use repl_cluster::node::listen::{self, ListenError, Listener, Listeners};
use repl_cluster::node::monitor;
use tokio::sync::mpsc;

use crate::control::common::Context;
use crate::control::runtime::{self, Task};

/// How often the files are checked after a change. `replctl` waits several periods for a missing
/// socket.
const PERIOD: Duration = Duration::from_millis(500);

/// The pause after a failed accept, which usually means that file descriptors have run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The directory below `data_dir` for sockets that cannot be in `run_dir`.
const SPARE_DIR: &str = "spare-sockets";

/// The device and inode of a socket file. The listener keeps the inode from being reused.
type FileId = (u64, u64);

fn file_id(path: &Path) -> Option<FileId> {
    let file = std::fs::symlink_metadata(path).ok()?;
    file.file_type()
        .is_socket()
        .then(|| (file.dev(), file.ino()))
}

/// A listener, and the file that leads to it.
struct Bound {
    file: Option<FileId>,
    _accepting: Task,
}

/// The sockets in one directory.
struct Directory {
    /// The node, with that directory as its `run_dir`.
    node: Node,
    sockets: Vec<(Door, Option<Bound>)>,
}

impl Directory {
    /// Binds every socket whose file is gone or has been replaced.
    async fn restore(&mut self, sockets: &Sockets) -> Result<(), ListenError> {
        for (door, bound) in &mut self.sockets {
            let path = door.path(&self.node);
            let found = read_file_id(&sockets.cx, &path).await;
            if found.is_some() && found == bound.as_ref().and_then(|bound| bound.file) {
                continue;
            }
            // The old listener stays until there is a new one: `replctl` recognises `repld` by it.
            let rebound = sockets.accept_at(*door, &path, listen::rebind(&path)?);
            *bound = Some(rebound.map_err(unusable(&path, listen::RUN_DIR))?);
            tracing::warn!(
                "a socket file was deleted: created {} again",
                path.display()
            );
        }
        Ok(())
    }

    /// Sockets of the same kinds below `data_dir`, not bound yet.
    fn spare(&self) -> Self {
        let mut node = self.node.clone();
        node.run_dir = node.data_dir.join(SPARE_DIR);
        let sockets = self.sockets.iter().map(|(door, _)| (*door, None)).collect();
        Self { node, sockets }
    }
}

/// Reads a file's identity on another thread, so that a hanging file system does not block status.
/// Also watches the file.
async fn read_file_id(cx: &Context, path: &Path) -> Option<FileId> {
    let (path, watch) = (path.to_owned(), Arc::clone(&cx.host.paths));
    let read = move || {
        watch.add_file(&path);
        file_id(&path)
    };
    cx.worker.run(read).await.ok().flatten()
}

/// The kind of socket on which a connection has arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Door {
    Admin,
    Nbd,
    Peer,
    Metrics,
    Monitor,
}

impl Door {
    /// Returns the path of a socket in `run_dir`.
    fn path(self, node: &Node) -> PathBuf {
        match self {
            Self::Admin => node.admin_socket(),
            Self::Nbd => node.nbd_socket(),
            Self::Peer | Self::Metrics | Self::Monitor => unreachable!("it is not in run_dir"),
        }
    }

    const fn visitor(self) -> &'static str {
        match self {
            Self::Admin => "an admin connection",
            Self::Nbd => "an NBD client",
            Self::Peer => "a peer connection",
            Self::Metrics => "a metrics connection",
            Self::Monitor => "a monitor's connection",
        }
    }
}

/// The listening sockets of this node. Those whose addresses a reload can change have their accept
/// tasks here.
pub(super) struct Sockets {
    cx: Rc<Context>,
    accepted: mpsc::Sender<(Door, Stream)>,
    peers: RefCell<BTreeMap<SocketAddr, Task>>,
    nbd_tcp: RefCell<Option<Task>>,
    metrics: RefCell<Option<Task>>,
    monitor: RefCell<Option<(PathBuf, Task)>>,
}

impl Sockets {
    /// Each accepted connection goes to `accepted`.
    pub(super) fn new(cx: &Rc<Context>, accepted: mpsc::Sender<(Door, Stream)>) -> Self {
        Self {
            cx: Rc::clone(cx),
            accepted,
            peers: RefCell::default(),
            nbd_tcp: RefCell::default(),
            metrics: RefCell::default(),
            monitor: RefCell::default(),
        }
    }

    /// Starts to accept connections, and keeps all socket files in place.
    pub(super) fn start(self: &Rc<Self>, listeners: Listeners) -> io::Result<()> {
        let (node, mut sockets) = (self.cx.node(), Vec::new());
        for (door, listener) in [
            (Door::Admin, Some(listeners.admin)),
            (Door::Nbd, listeners.nbd_unix),
        ] {
            if let Some(listener) = listener {
                sockets.push((
                    door,
                    Some(self.accept_at(door, &door.path(&node), listener)?),
                ));
            }
        }
        let first = self.accept(Door::Peer, Listener::Tcp(listeners.peers))?;
        self.peers.borrow_mut().insert(node.address, first);
        // A spare address must not keep the node from starting. `maintain` reports the errors.
        self.listen_at_spares();
        let nbd = listeners.nbd_tcp.map(Listener::Tcp);
        self.nbd_tcp.replace(self.accept_if(Door::Nbd, nbd)?);
        let metrics = self.accept_if(Door::Metrics, listeners.metrics)?;
        self.metrics.replace(metrics);
        if let Some(path) = monitor::socket(&self.cx.config().file) {
            runtime::spawn(Rc::clone(self).open_monitor(path));
        }
        runtime::spawn(Rc::clone(self).maintain(Directory { node, sockets }));
        Ok(())
    }

    /// A failure does not harm the node, and the monitor's check reports the missing socket.
    async fn open_monitor(self: Rc<Self>, path: PathBuf) {
        let file = path.clone();
        let Some(listener) = runtime::unblocked(move || monitor::bind(&file)).await else {
            return;
        };
        let accept = |listener| self.accept(Door::Monitor, Listener::Unix(listener));
        match listener.map_err(io::Error::other).and_then(accept) {
            Ok(task) => _ = self.monitor.replace(Some((path, task))),
            Err(error) => tracing::warn!("replctl status --nagios cannot reach this node: {error}"),
        }
    }

    /// Listens on the addresses that differ between the two configs, and closes those that they
    /// replace. After a failure the old listeners stay.
    pub(super) fn move_to(&self, before: &Node, now: &Node) -> Result<(), ListenError> {
        let mut moved = Vec::new();
        let mut added = Vec::new();
        for address in now
            .addresses()
            .filter(|a| before.addresses().all(|old| old != *a))
        {
            added.push((
                address,
                self.accept_peers(address, listen::tcp_listener(address)?)?,
            ));
        }
        if before.nbd_listen != now.nbd_listen {
            let address = now.nbd_listen.unwrap_or(now.address);
            let task = self.accept_if(Door::Nbd, listen::nbd_tcp(now)?.map(Listener::Tcp));
            moved.push((&self.nbd_tcp, task.map_err(unusable_at(address))?));
        }
        // Each connection reads the token from the config, so a new one needs no new listener.
        let keeps_address = now
            .metrics_address()
            .is_some_and(|a| before.metrics_address() == Some(a));
        if before.metrics_listen != now.metrics_listen && !keeps_address {
            let task = self.accept_if(Door::Metrics, listen::metrics(now)?);
            moved.push((&self.metrics, task.map_err(unusable_at(now.address))?));
        }
        for (slot, task) in moved {
            slot.replace(task);
        }
        let mut peers = self.peers.borrow_mut();
        peers.retain(|address, _| now.addresses().any(|own| own == *address));
        peers.extend(added);
        let needed = listen::socket_files(now);
        for file in listen::socket_files(before) {
            if !needed.contains(&file) {
                // A leftover socket file is harmless.
                let _ = std::fs::remove_file(file);
            }
        }
        Ok(())
    }

    fn accept_peers(
        &self,
        address: SocketAddr,
        listener: TcpListener,
    ) -> Result<Task, ListenError> {
        let task = self.accept(Door::Peer, Listener::Tcp(listener));
        task.map_err(unusable_at(address))
    }

    fn accept_if(&self, door: Door, listener: Option<Listener>) -> io::Result<Option<Task>> {
        listener.map(|it| self.accept(door, it)).transpose()
    }

    /// Listens at each of the node's addresses that has no listener yet. Returns the failures.
    fn listen_at_spares(&self) -> Vec<ListenError> {
        let (node, mut errors) = (self.cx.node(), Vec::new());
        for address in node.addresses() {
            if let Entry::Vacant(slot) = self.peers.borrow_mut().entry(address) {
                let listener = listen::own_listener(&node, address);
                match listener.and_then(|listener| self.accept_peers(address, listener)) {
                    Ok(task) => _ = slot.insert(task),
                    Err(error) => errors.push(error),
                }
            }
        }
        errors
    }

    /// Removes the socket files, when the daemon ends.
    pub(super) fn remove_files(&self) {
        let monitor = self.monitor.take().map(|(path, _)| path);
        for path in listen::socket_files(&self.cx.node())
            .into_iter()
            .chain(monitor)
        {
            // The next start replaces any file that is left.
            let _ = std::fs::remove_file(path);
        }
    }

    fn accept_at(&self, door: Door, path: &Path, listener: UnixListener) -> io::Result<Bound> {
        Ok(Bound {
            file: file_id(path),
            _accepting: self.accept(door, Listener::Unix(listener))?,
        })
    }

    /// Accepts connections until the returned task is dropped.
    fn accept(&self, door: Door, listener: Listener) -> io::Result<Task> {
        let accepted = self.accepted.clone();
        Ok(match listener {
            Listener::Tcp(listener) => {
                let listener = runtime::TcpListener::new(listener)?;
                runtime::spawn_owned(accept(
                    door,
                    async move || listener.accept().await,
                    accepted,
                ))
            }
            Listener::Unix(listener) => {
                let listener = runtime::UnixListener::new(listener)?;
                runtime::spawn_owned(accept(
                    door,
                    async move || listener.accept().await,
                    accepted,
                ))
            }
        })
    }

    async fn maintain(self: Rc<Self>, mut run_dir: Directory) {
        // Spare sockets stay until `repld` ends, because programs may have remembered their paths.
        let mut spare: Option<Directory> = None;
        let (mut schedule, mut has_fault) = (self.cx.check_schedule(PERIOD), false);
        let (mut turn, mut has_findings) = (self.cx.looks.join(), false);
        loop {
            turn.pause_or_rest(has_findings, schedule.next(has_fault))
                .await;
            let mut errors = Vec::new();
            if let Err(error) = run_dir.restore(&self).await {
                errors.push(error);
                // A deleted `data_dir` must not come back as an empty directory.
                let data_dir = run_dir.node.data_dir.clone();
                if runtime::unblocked(move || data_dir.is_dir()).await == Some(true) {
                    let spare = spare.get_or_insert_with(|| run_dir.spare());
                    let linked = std::fs::read_link(spare.node.run_link());
                    if spare.restore(&self).await.is_ok()
                        && linked.ok().as_ref() != Some(&spare.node.run_dir)
                    {
                        listen::link_run_dir(&spare.node);
                    }
                }
            }
            errors.extend(self.restore_metrics().await.err());
            // `/run` cannot hang, so this check needs no other thread.
            let is_deleted = |(path, _): &mut (PathBuf, Task)| file_id(path).is_none();
            if let Some((path, _)) = self.monitor.borrow_mut().take_if(is_deleted) {
                runtime::spawn(Rc::clone(&self).open_monitor(path));
            }
            has_fault = !errors.is_empty();
            let name = &run_dir.node.name;
            let findings = errors.iter().map(|error| faults::socket_lost(name, error));
            let unbound = self.listen_at_spares().into_iter();
            let unbound = unbound.map(|error| path_faults::not_listening(name, error));
            let findings = Vec::from_iter(findings.chain(unbound));
            has_findings = !findings.is_empty();
            self.cx.findings.set("sockets", findings);
        }
    }

    /// `adjust` can move the metrics socket, so its path is read from the config each time.
    async fn restore_metrics(&self) -> Result<(), ListenError> {
        let listen = self.cx.node().metrics_listen;
        let Some(MetricsListen::Unix(path)) = &listen else {
            return Ok(());
        };
        if read_file_id(&self.cx, path).await.is_none() && self.cx.node().metrics_listen == listen {
            let task = self.accept(Door::Metrics, Listener::Unix(listen::open_to_all(path)?));
            self.metrics
                .replace(Some(task.map_err(unusable(path, listen::METRICS))?));
            tracing::warn!(
                "a socket file was deleted: created {} again",
                path.display()
            );
        }
        Ok(())
    }
}

async fn accept(
    door: Door,
    next: impl AsyncFn() -> io::Result<Stream>,
    accepted: mpsc::Sender<(Door, Stream)>,
) {
    let mut budget = CpuBudget::default();
    loop {
        // A flood of connections must not keep this raised thread ahead of the phone server.
        if door != Door::Admin && priority::is_enabled() && budget.is_spent(clock::now()) {
            tokio::time::sleep(cpu_budget::PERIOD).await;
        }
        match next().await {
            // The receiver ends only with the runtime.
            Ok(stream) => drop(accepted.send((door, stream)).await),
            Err(error) => {
                tracing::warn!("cannot accept {}: {error}", door.visitor());
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

fn unusable_at(address: SocketAddr) -> impl FnOnce(io::Error) -> ListenError {
    move |source| ListenError::Tcp { address, source }
}

fn unusable(path: &Path, setting: &'static str) -> impl FnOnce(io::Error) -> ListenError {
    let path = path.to_owned();
    move |source| ListenError::Unix {
        path,
        setting,
        source,
    }
}

#[cfg(test)]
mod tests;
