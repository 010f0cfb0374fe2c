//! Finds out whether this host's repository is outside the host, and the same as its peers'.

use std::path::{Path, PathBuf};

use repl_base::Failure;
use repl_base::nodes::queries::{ask_each, other_hosts, remote_report};
use repl_base::system::watched::Stop;
use repl_cluster::admin::backup::{BackupStatus, Storage};
use repl_cluster::admin::client::status_of;
use repl_cluster::admin::{Connection, Role, Status};
use repl_cluster::config::{Config, Node};
use repl_cluster::host::mount_table;
use repl_volume::attach;

use super::restic::Repository;

/// Opens the repository, and returns its id and its place.
pub fn inspect(
    config: &Config,
    node: &Node,
    repository: &Repository,
    stop: Stop<'_>,
) -> Result<Storage, Failure> {
    repository.refuse_relative_paths()?;
    let id = Some(repository.open(stop)?);
    let table = mount_table::read()
        .map_err(|error| Failure::Failed(format!("cannot read the table of mounts: {error}")))?;
    // Unlike `stat`, the table has one device for all subvolumes of a Btrfs.
    let device =
        |path: &Path| Some(mount_table::holding(&table, &path.canonicalize().ok()?)?.device);
    let mut own = vec![PathBuf::from("/"), node.data_dir.clone()];
    own.extend(config.volumes.iter().map(|volume| node.store_path(volume)));
    let mut devices = Vec::from_iter(own.iter().filter_map(|path| device(path)));
    // Resolving the path of a volume's mount could hang.
    let points = attach::attached(node)
        .into_iter()
        .flat_map(|found| found.mounted);
    devices.extend(
        points.filter_map(|point| Some(mount_table::holding(&table, point.as_ref())?.device)),
    );
    let used = repository.directory().and_then(device);
    Ok(Storage {
        id,
        failure: None,
        on_own_disk: used.is_some_and(|used| devices.contains(&used)),
    })
}

/// Returns the statuses of the connected data nodes that answer.
pub fn peer_statuses<'a>(
    config: &Config,
    node: &Node,
    report: &'a Status,
) -> Vec<(&'a str, BackupStatus)> {
    let query = |name: &'a str| {
        let report = remote_report(config, node, config.node(name).ok()?.1)?;
        Some((name, report.backup?))
    };
    let peers = report.peers.iter();
    let peers = peers.filter(|p| p.connection == Connection::Connected && p.role != Role::Witness);
    let statuses = ask_each(peers, |peer| query(&peer.name));
    statuses.into_iter().flatten().collect()
}

/// Compares this host's repository with the peers'. Returns the outcome, or the fault and its remedy.
pub fn compare(config: &Config, node: &Node, own: &Storage) -> Result<String, String> {
    let report = status_of(node).ok();
    let statuses = Vec::from_iter(report.iter().flat_map(|r| peer_statuses(config, node, r)));
    let peers = statuses.iter().filter_map(|(name, status)| {
        Some((
            *name,
            status.storage.as_ref().filter(|found| found.id.is_some())?,
        ))
    });
    if let Some(fault) = own.fault(&node.name, peers.clone()) {
        return Err(format!(
            "{fault}: mount the shared storage or correct restic.env, and run replctl backup --enable"
        ));
    }
    let outcome = |host: &Node| match peers.clone().any(|(name, _)| name == host.name) {
        true => format!("; {} has the same", host.name),
        false => format!("; not compared with {}", host.name),
    };
    let outcomes = String::from_iter(other_hosts(config, node).map(outcome));
    Ok(format!("the repository opens{outcomes}"))
}
