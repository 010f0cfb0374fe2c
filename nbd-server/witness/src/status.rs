//! Builds the status of one cluster's witness, in the form that `repld` has.

use repl_cluster::admin::next_steps::advise;
use repl_cluster::admin::{Connection, Diagnosis, Limits, PeerStatus, SeqStatus, Status, faults};
use repl_cluster::host::clock::now as boottime;
use replicator::view::{self, PeerView};

use super::cluster::{Cluster, READERS_MAX};
use super::registry::Registry;
use super::seat;

/// Returns the status with the codes for the verdict, or `None` if the cluster is closed.
pub(super) fn report(registry: &Registry, cluster: &Cluster) -> Option<Status> {
    let codes = cluster.diagnosis()?;
    let mut diagnosis = Diagnosis::new(&codes, |node| cluster.name_of(node));
    diagnosis.witness_cluster = Some(cluster.id.clone());
    let mut status = status(cluster, &codes)?;
    (status.diagnosis, status.votes) = (Some(diagnosis), cluster.votes());
    let disk = registry.disk_fault();
    let disk = disk.map(|fault| faults::witness_disk(&status.node, &fault));
    let copy = seat::finding(cluster);
    Some(Status::merge(
        status,
        Vec::from_iter(disk.into_iter().chain(copy)),
    ))
}

/// Returns `None` if the cluster is closed.
fn status(cluster: &Cluster, codes: &view::Diagnosis) -> Option<Status> {
    let (view, enrolment) = (cluster.view()?, cluster.enrolment.borrow());
    let peers = view
        .peers
        .iter()
        .filter_map(|peer| peer_status(cluster, peer));
    let mut peers: Vec<_> = peers.collect();
    peers.sort_by(|a, b| a.name.cmp(&b.name));
    Some(Status {
        resource: enrolment.resource.clone(),
        node: enrolment.node.clone(),
        role: view.role,
        membership: view.membership.into(),
        fenced: Some(view.fenced),
        epoch: view.epoch.0,
        primary: view.primary.and_then(|node| cluster.name_of(node)),
        quorum: Some(view.quorum),
        suspended: view.suspended.into(),
        health: view.health,
        health_reason: advise(&view.health_reason, &codes.steps),
        notice: String::new(),
        seq: SeqStatus {
            admitted: Some(view.admitted.0),
            durable: Some(view.durable.0),
            committed: Some(view.committed.0),
            applied: Some(view.applied.0),
            unapplied_ms: Some(0),
        },
        volumes: Vec::new(),
        peers,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        feature_level: Some(view.level),
        memory_locked: None,
        last_progress_ms: Some(0),
        lease_left_ms: Some(view.heard_lease_until.since(boottime()) / 1_000_000),
        strange_stores: None,
        resync_lacks_room: None,
        certificate_ends: None,
        limits: Limits {
            remote_connections: Some(cluster.readers.get()),
            remote_connections_max: Some(READERS_MAX),
            lease_ms: enrolment.roster.lease_ms,
            ..Limits::default()
        },
        integrity: Default::default(),
        verify: Default::default(),
        ..Status::default()
    })
}

fn peer_status(cluster: &Cluster, peer: &PeerView) -> Option<PeerStatus> {
    Some(PeerStatus {
        name: cluster.name_of(peer.node)?,
        role: peer.role,
        connection: peer.connection,
        replication: peer.replication,
        disk_state: peer.disk_state,
        membership: peer.membership.into(),
        fenced: Some(peer.fenced),
        feature_level: Some(peer.level),
        durable_seq: peer.durable.map(|seq| seq.0),
        applied_seq: None,
        behind_bytes: None,
        sync_percent: None,
        sync_left_bytes: None,
        sync_bytes_per_second: None,
        sync_seconds_left: None,
        connection_reason: peer.apart.map(|(why, step)| advise(why, &[step])),
        encrypted: (peer.connection == Connection::Connected).then_some(true),
    })
}
