//! Creates the Unix sockets again after something has deleted them or their directory.
//!
//! Connected clients do not notice a deleted socket file, but nobody can connect any more, and a
//! cluster manager cannot demote the node. If `run_dir` cannot be created again, as in the sandbox
//! of the systemd unit, the sockets move below `data_dir`. `replctl` finds them there through
//! [`Node::run_link`].

use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use super::listen::{self, ListenError, NewListeners};
use super::runtime::{self, Task, UnixListener};
use super::{Shared, admin, clients};
use crate::admin::faults;
use crate::config::{MetricsListen, Node};

/// How often the files are checked. `replctl` waits several periods for a missing socket.
const PERIOD: Duration = Duration::from_millis(500);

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

#[derive(Debug, Clone, Copy)]
enum Kind {
    Admin,
    Nbd,
}

/// A listener, and the file that leads to it.
struct Bound {
    file: Option<FileId>,
    _accepting: Task,
}

impl Kind {
    fn path(self, node: &Node) -> std::path::PathBuf {
        match self {
            Self::Admin => node.admin_socket(),
            Self::Nbd => node.nbd_socket(),
        }
    }

    fn accept(self, shared: &Rc<Shared>, node: &Node, listener: UnixListener) -> Bound {
        let shared = Rc::clone(shared);
        Bound {
            file: file_id(&self.path(node)),
            _accepting: match self {
                Self::Admin => runtime::spawn_owned(admin::accept(shared, listener)),
                Self::Nbd => runtime::spawn_owned(clients::accept_unix(shared, listener)),
            },
        }
    }
}

/// The sockets in one directory.
struct Directory {
    /// The node, with that directory as its `run_dir`.
    node: Node,
    sockets: Vec<(Kind, Option<Bound>)>,
}

impl Directory {
    /// Binds every socket whose file is gone or has been replaced.
    async fn restore(&mut self, shared: &Rc<Shared>) -> Result<(), ListenError> {
        for (kind, bound) in &mut self.sockets {
            let path = kind.path(&self.node);
            let found = read_file_id(&path).await;
            if found.is_some() && found == bound.as_ref().and_then(|bound| bound.file) {
                continue;
            }
            // The old listener stays until there is a new one: `replctl` recognises `repld` by it.
            *bound = Some(kind.accept(shared, &self.node, listen::rebind(&path)?));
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
        let sockets = self.sockets.iter().map(|(kind, _)| (*kind, None)).collect();
        Self { node, sockets }
    }
}

/// Reads a file's identity on another thread, so that a hanging file system does not block status.
async fn read_file_id(path: &Path) -> Option<FileId> {
    let path = path.to_owned();
    runtime::unblocked(move || file_id(&path)).await.flatten()
}

/// Accepts connections on the admin socket and the NBD socket, and keeps all socket files in place.
pub(super) fn serve(shared: &Rc<Shared>, admin: UnixListener, nbd: Option<UnixListener>) {
    let node = shared.node();
    let listeners = [(Kind::Admin, Some(admin)), (Kind::Nbd, nbd)].into_iter();
    let sockets = listeners
        .filter_map(|(kind, listener)| Some((kind, Some(kind.accept(shared, &node, listener?)))))
        .collect();
    runtime::spawn(maintain(Rc::clone(shared), Directory { node, sockets }));
}

async fn maintain(shared: Rc<Shared>, mut run_dir: Directory) {
    // Spare sockets stay until `repld` ends, because programs may have remembered their paths.
    let mut spare: Option<Directory> = None;
    loop {
        tokio::time::sleep(PERIOD).await;
        let mut errors = Vec::new();
        if let Err(error) = run_dir.restore(&shared).await {
            errors.push(error);
            // A deleted `data_dir` must not come back as an empty directory.
            let data_dir = run_dir.node.data_dir.clone();
            if runtime::unblocked(move || data_dir.is_dir()).await == Some(true) {
                let spare = spare.get_or_insert_with(|| run_dir.spare());
                let linked = std::fs::read_link(spare.node.run_link());
                if spare.restore(&shared).await.is_ok()
                    && linked.ok().as_ref() != Some(&spare.node.run_dir)
                {
                    listen::link_run_dir(&spare.node);
                }
            }
        }
        errors.extend(restore_metrics(&shared).await.err());
        let Node { resource, name, .. } = &run_dir.node;
        let findings = errors
            .iter()
            .map(|error| faults::socket_lost(resource, name, error));
        shared.set_findings("sockets", findings.collect());
    }
}

/// `adjust` can move the metrics socket, so its path is read from the config each time.
async fn restore_metrics(shared: &Rc<Shared>) -> Result<(), ListenError> {
    let listen = shared.node().metrics_listen;
    let Some(MetricsListen::Unix(path)) = &listen else {
        return Ok(());
    };
    if read_file_id(path).await.is_none() && shared.node().metrics_listen == listen {
        shared.listen(NewListeners {
            metrics: Some(Some(listen::rebind_metrics(path)?)),
            ..NewListeners::default()
        });
        tracing::warn!(
            "a socket file was deleted: created {} again",
            path.display()
        );
    }
    Ok(())
}
