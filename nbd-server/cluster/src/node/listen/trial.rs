//! Binds the sockets of a changed config for a moment, with the code that the start uses.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use super::{ListenError, Listeners, open_to_all, socket_files};
use crate::config::{MetricsListen, Node, NodeRole};
use crate::host::mounts::real;
use crate::host::net;

/// Tries each socket that `new` has and `old`, the running node, does not. Returns the setting that
/// fails. Leaves nothing behind.
///
/// `unit_allows` says that the systemd unit permits the new paths. The running process still has
/// the sandbox of its own start, so a read-only file system proves nothing then.
pub(crate) fn try_listeners(
    old: &Node,
    new: &Node,
    unit_allows: bool,
) -> Result<(), (&'static str, ListenError)> {
    let held: Vec<_> = addresses(old).collect();
    for (key, address) in addresses(new).filter(|entry| !held.contains(entry)) {
        // The daemon frees its own ports at a restart, so only the IP address is tested.
        let mut tried = address;
        if held.iter().any(|(_, own)| own.port() == address.port()) {
            tried.set_port(0);
        }
        net::listen(tried).map_err(|source| (key, ListenError::Tcp { address, source }))?;
    }
    let judge = |key, result| match result {
        Err(ListenError::Directory { source, .. } | ListenError::Unix { source, .. })
            if unit_allows && source.kind() == ErrorKind::ReadOnlyFilesystem =>
        {
            Ok(())
        }
        other => other.map_err(|error| (key, error)),
    };
    if real(&old.run_dir) != real(&new.run_dir) {
        judge("run_dir", in_directory(&new.run_dir, || try_run_dir(new)))?;
    }
    if let Some(MetricsListen::Unix(path)) = &new.metrics_listen
        && old.metrics_listen != new.metrics_listen
    {
        let bind = || open_to_all(path).map(|_| drop(std::fs::remove_file(path)));
        let dir = path.parent().unwrap_or(path);
        judge("[metrics] listen", in_directory(dir, bind))?;
    }
    Ok(())
}

fn addresses(node: &Node) -> impl Iterator<Item = (&'static str, SocketAddr)> {
    let metrics = node
        .metrics_address()
        .map(|address| ("[metrics] listen", address));
    let nbd = node.nbd_listen.filter(|_| node.role == NodeRole::Data);
    let nbd = nbd.map(|address| ("nbd_listen", address));
    let spares = node.spare_addresses().iter();
    [Some(("address", node.address)), nbd, metrics]
        .into_iter()
        .flatten()
        .chain(spares.map(|address| ("spare_addresses", *address)))
}

fn try_run_dir(node: &Node) -> Result<(), ListenError> {
    let mut trial = node.clone();
    trial.address.set_port(0);
    (trial.nbd_listen, trial.metrics_listen) = (None, None);
    // Binding writes a link into data_dir, and the real one has to keep naming the old run_dir.
    trial.data_dir.clone_from(&node.run_dir);
    let mut files = socket_files(&trial);
    files.push(trial.run_link());
    files.retain(|file| !file.exists());
    let bound = Listeners::bind(&trial).map(drop);
    for file in files {
        // After a failure some of the files do not exist.
        let _ = std::fs::remove_file(file);
    }
    bound
}

/// Runs `attempt`, then removes the directories down to `dir` that it created.
fn in_directory<T>(dir: &Path, attempt: impl FnOnce() -> T) -> T {
    let missing = dir.ancestors().take_while(|dir| !dir.exists());
    let missing: Vec<PathBuf> = missing.map(Path::to_owned).collect();
    let result = attempt();
    for dir in missing {
        // A directory that was not created, or is not empty, stays as it is.
        let _ = std::fs::remove_dir(dir);
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::Site;

    #[test]
    fn each_new_address_is_tried_unless_the_node_holds_its_port_or_does_not_use_it() {
        let site = Site::new("a");
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let (old, taken) = (site.node(), listener.local_addr().unwrap());
        let mut changed = [old.clone(), old.clone(), old.clone()];
        changed[0].address = taken;
        changed[1].nbd_listen = Some(taken);
        changed[2].metrics_listen = Some(MetricsListen::Tcp(taken));
        let failing = |old: &Node, new: &Node| try_listeners(old, new, false).err().map(|e| e.0);
        for (new, key) in changed
            .iter()
            .zip(["address", "nbd_listen", "[metrics] listen"])
        {
            assert_eq!((failing(old, new), failing(new, new)), (Some(key), None));
        }
        assert_eq!(failing(&changed[1], &changed[2]), None);
        changed[1].role = NodeRole::Witness;
        assert_eq!(failing(old, &changed[1]), None);
    }

    #[test]
    fn only_a_new_metrics_socket_is_tried_and_it_leaves_nothing_behind() {
        let site = Site::new("a");
        let mut new = site.node().clone();
        new.metrics_listen = Some(MetricsListen::Unix(site.path("m/n/sock")));
        try_listeners(site.node(), &new, true).unwrap();
        assert!(!site.path("m").exists());
        std::fs::write(site.path("m"), "").unwrap();
        assert!(try_listeners(site.node(), &new, true).is_err());
        try_listeners(&new, &new, true).unwrap();
    }
}
