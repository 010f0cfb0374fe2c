//! Converts a core's view as `repld` and `tools/manager/failover/src/observe.rs` do together.

use std::time::Duration;

use replicator::types::NodeId;
use replicator::view::{
    ConnectionState, DiskState, Health, Membership, PeerView, ReplicationState, Role, Suspended,
};
use supervisor::{NodeView, Peer, Sighting, WriteLease};

use super::Context;
use crate::service::setup::{HOSTS, VOLUME};
use crate::world::{Cluster, MS, node_id};

/// Returns whether the `repld` of node `to` answers a request from host `from`.
pub(crate) fn answers(c: &Cluster, from: usize, to: usize) -> bool {
    c.up(to)
        && c.now >= c.nodes[to].frozen_until
        && c.net.passes(from, to)
        && c.net.passes(to, from)
}

fn name(node: NodeId) -> String {
    HOSTS[usize::from(node.0)].to_owned()
}

/// Returns the status of a running node. Its peers still lack their reports.
pub(super) fn status(c: &Cluster, cx: &Context) -> NodeView {
    let (node, now) = (&c.nodes[cx.me], c.local(cx.me, c.now));
    let (view, replica) = (&node.view, node.replica.as_ref().expect("the node runs"));
    let left_ns = view.lease_until.max(view.heard_lease_until).since(now);
    let is_usable =
        view.quorum && !matches!(view.disk_state, DiskState::Failed | DiskState::Inconsistent);
    let write_lease = replica.write_leases()[0].map(|lease| WriteLease {
        volume: VOLUME.to_owned(),
        number: lease.claim.number.0,
        is_connected: lease.is_connected,
    });
    let hosts = view
        .peers
        .iter()
        .filter(|peer| usize::from(peer.node.0) < cx.setup.hosts);
    NodeView {
        at: cx.moment(c),
        epoch: view.epoch.0,
        is_primary: view.role == Role::Primary,
        primary: view.primary.map(name),
        lease_left: Some(Duration::from_millis(
            left_ns.min(2 * cx.setup.lease_ns()) / MS,
        )),
        lease: Duration::from_nanos(cx.setup.lease_ns()),
        has_quorum: view.quorum,
        contact: Some(Duration::from_millis(
            replica.majority_contact().length_ms(now),
        )),
        is_fenced: view.fenced,
        is_electable: view.epoch.0 > 0
            && is_usable
            && !view.fenced
            && view.membership == Membership::Full,
        is_up_to_date: view.disk_state == DiskState::UpToDate,
        is_ready: is_usable && view.health != Health::Down,
        io_waits: view.suspended != Suspended::No,
        durable_seq: Some(view.durable.0),
        peer_restarts: replica
            .reservation()
            .is_some_and(|kept| kept.holder != Some(node_id(cx.me))),
        write_leases: Vec::from_iter(write_lease),
        peers: hosts.map(peer).collect(),
        ..NodeView::default()
    }
}

fn peer(peer: &PeerView) -> Peer {
    let is_connected = peer.connection == ConnectionState::Connected;
    let is_eligible = is_connected && !peer.fenced && peer.membership == Membership::Full;
    Peer {
        name: name(peer.node),
        is_connected,
        is_eligible,
        is_candidate: is_eligible,
        is_heir: is_eligible
            && peer.disk_state == DiskState::UpToDate
            && peer.replication == ReplicationState::Established,
        durable_seq: peer.durable.map(|seq| seq.0),
        report: None,
    }
}

pub(super) fn sighting(c: &Cluster, me: usize, other: usize) -> Sighting {
    let node = &c.nodes[other];
    Sighting {
        epoch: node.view.epoch.0,
        primary: node.view.primary.map(name),
        is_fenced: node.peer(me).is_some_and(|peer| peer.fenced),
    }
}
