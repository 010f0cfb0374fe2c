//! Builds the [`Status`] from the data thread's snapshot and the control thread's state.

use std::time::{SystemTime, UNIX_EPOCH};

use replicator::meta::volumes::VolumeRecord;
use replicator::types::{NODES_MAX, VolumeId};

use crate::config::{Config, Node, Volume};
use replicator::types::Time;
use replicator::view;

use super::scrub::Dates;
use super::{
    ADMIN_CONNECTIONS_MAX, NBD_CONNECTIONS_MAX, NBD_NEGOTIATING_MAX, REMOTE_CONNECTIONS_MAX, Shared,
};
use crate::admin::{
    Connection, EarlyStatus, Health, IntegrityStatus, JournalStatus, Limits, MemoryStatus,
    PeerStatus, Replication, SeqStatus, Status, Suspended, VolumeStatus,
};
use crate::config::NodeRole;
use crate::handle::Snapshot;

/// A data thread that has published no snapshot for this long counts as hung.
pub(crate) const HANGS_AFTER_MS: u64 = 5_000;

/// Builds statuses. It keeps each peer's largest lag and resync rate, to report progress.
#[derive(Debug)]
pub(super) struct StatusBuilder {
    behind_most: [u64; NODES_MAX],
    rates: [RateMeter; NODES_MAX],
    pub(super) dates: Dates,
}

/// Measures the rate of a resync over the last ten to twenty seconds, or since its start.
#[derive(Debug, Clone, Copy, Default)]
struct RateMeter {
    earlier: Option<(Time, u64)>,
    later: Option<(Time, u64)>,
}

impl RateMeter {
    const SPAN_NS: u64 = 10_000_000_000;

    /// Adds a sample of the remaining bytes, and returns the rate in bytes per second.
    fn sample(&mut self, at: Time, sync: Option<view::SyncView>) -> Option<u64> {
        let Some(sync) = sync else {
            *self = Self::default();
            return None;
        };
        let now = (at, sync.left_bytes);
        let later = *self.later.get_or_insert(now);
        if at.since(later.0) >= Self::SPAN_NS {
            self.earlier = Some(later);
            self.later = Some(now);
        }
        let (since, left) = self.earlier.unwrap_or(later);
        let nanos = u128::from(at.since(since)).max(1);
        let bytes = u128::from(left.saturating_sub(sync.left_bytes));
        if at == since {
            return None;
        }
        u64::try_from(bytes * 1_000_000_000 / nanos).ok()
    }
}

/// Returns the volumes with their slots. Before the first snapshot they come from the config file.
fn volumes(
    config: &Config,
    node: &Node,
    snapshot: &Snapshot,
) -> impl Iterator<Item = (usize, Volume)> {
    let known: Vec<_> = if node.role == NodeRole::Witness {
        Vec::new()
    } else if snapshot.at.0 == 0 {
        config.volumes.iter().cloned().enumerate().collect()
    } else {
        let volume = |(id, v): (VolumeId, &VolumeRecord)| {
            (usize::from(id.0), Volume::named(&v.name, v.bytes))
        };
        let mut all: Vec<_> = snapshot.volumes.iter().map(volume).collect();
        all.sort_by(|a, b| a.1.name.cmp(&b.1.name));
        all
    };
    known.into_iter()
}

impl StatusBuilder {
    pub(super) fn new(config: &Config, me: usize) -> Self {
        Self {
            dates: Dates::load(config, me),
            behind_most: [0; NODES_MAX],
            rates: [RateMeter::default(); NODES_MAX],
        }
    }

    /// Samples the progress of resyncs, so that the first status request already has a rate.
    pub(super) fn sample_resyncs(&mut self, snapshot: &Snapshot) {
        for peer in &snapshot.view.peers {
            if let Some(rate) = self.rates.get_mut(usize::from(peer.node.0)) {
                rate.sample(snapshot.at, peer.sync);
            }
        }
    }

    pub(super) fn build(&mut self, shared: &Shared, snapshot: &Snapshot) -> Status {
        let config = &*shared.config();
        let (node, view) = (&config.nodes[shared.me], &snapshot.view);
        let has_snapshot = snapshot.at.0 != 0;
        let last_progress_ms = has_snapshot.then(|| {
            let now = super::boottime().0;
            now.saturating_sub(snapshot.at.0) / 1_000_000
        });
        let (health, health_reason) = match last_progress_ms {
            None => (Health::Down, "repld is starting".to_owned()),
            Some(ms) if ms >= HANGS_AFTER_MS => (
                Health::Down,
                format!(
                    "the data thread has made no progress for {} s; check the disks",
                    ms / 1000
                ),
            ),
            Some(_) => (view.health, reason(shared, view)),
        };
        let health_reason = match shared.fencing.note(config) {
            Some(note) if !health_reason.is_empty() => format!("{health_reason}; {note}"),
            Some(note) if health != Health::Ok => note,
            _ => health_reason,
        };
        let known = |value: u64| has_snapshot.then_some(value);

        let primary = view
            .primary
            .and_then(|node| config.nodes.get(usize::from(node.0)));
        Status {
            resource: config.resource.clone(),
            node: node.name.clone(),
            role: view.role,
            membership: view.membership.into(),
            fenced: has_snapshot.then_some(view.fenced),
            epoch: view.epoch.0,
            primary: primary.map(|node| node.name.clone()),
            quorum: has_snapshot.then_some(view.quorum),
            suspended: match view.suspended {
                view::Suspended::Quorum if shared.fencing.is_running() => Suspended::Fencing,
                other => other.into(),
            },
            health,
            health_reason,
            notice: notice(shared, view),
            seq: SeqStatus {
                admitted: known(view.admitted.0),
                durable: known(view.durable.0),
                committed: known(view.committed.0),
                applied: known(view.applied.0),
                unapplied_ms: known(view.unapplied_ns / 1_000_000),
            },
            volumes: volumes(config, node, snapshot)
                .map(|(id, volume)| VolumeStatus {
                    id,
                    disk_state: view.disk_state,
                    nbd_clients: snapshot
                        .nbd_clients
                        .get(id)
                        .copied()
                        .filter(|_| has_snapshot),
                    read_only: Some(config.is_read_only(&volume.name)),
                    uri: config.nbd_uri(node, &volume),
                    name: volume.name,
                    size: volume.size_bytes,
                })
                .collect(),
            peers: config
                .peers_of(shared.me)
                .into_iter()
                .map(|index| self.peer(shared, config, view, index, snapshot.at))
                .collect(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            feature_level: Some(view.level),
            memory_locked: has_snapshot.then_some(snapshot.memory_locked),
            last_progress_ms,
            lease_left_ms: has_snapshot.then(|| lease_left_ms(config, view)),
            strange_stores: has_snapshot.then_some(view.strange_stores),
            certificate_ends: shared.identity().and_then(|identity| {
                let at = identity.expires()?.at.duration_since(UNIX_EPOCH);
                Some(at.unwrap_or_default().as_secs())
            }),
            resync_lacks_room: has_snapshot
                .then(|| view.peers.iter().any(|p| p.sync.is_some_and(|s| s.full))),
            early: view.early.map(|early| EarlyStatus {
                since_ms: early.since.0 / 1_000_000,
                committed: early.committed,
            }),
            limits: Limits {
                journal: JournalStatus {
                    size: known(view.journal_bytes),
                    used: known(view.journal_used_bytes),
                },
                memory: MemoryStatus {
                    size: known(snapshot.memory_bytes),
                    used: known(snapshot.memory_used_bytes),
                    registered: has_snapshot.then_some(snapshot.buffers_registered),
                },
                requests: has_snapshot.then_some(view.requests),
                requests_max: has_snapshot.then_some(view.requests_max),
                nbd_connections: has_snapshot.then_some(snapshot.queues.nbd_connections.used),
                nbd_connections_max: NBD_CONNECTIONS_MAX,
                nbd_negotiating: Some(shared.nbd_waiting.taken()),
                nbd_negotiating_max: NBD_NEGOTIATING_MAX,
                admin_connections: Some(shared.admin_slots.taken()),
                admin_connections_max: ADMIN_CONNECTIONS_MAX,
                remote_connections: Some(shared.remote_slots.taken()),
                remote_connections_max: Some(REMOTE_CONNECTIONS_MAX),
                lease_ms: config.policy.lease_ms,
            },
            integrity: IntegrityStatus {
                bad_blocks: known(view.integrity.bad_blocks),
                repaired_blocks: known(view.integrity.repaired_blocks),
                lost_blocks: known(view.integrity.lost_blocks),
                sums_pages_lost: has_snapshot.then_some(view.integrity.sums_pages_lost),
            },
            verify: self.dates.status(config, &snapshot.volumes, view),
        }
    }

    fn peer(
        &mut self,
        shared: &Shared,
        config: &Config,
        view: &view::View,
        index: usize,
        at: Time,
    ) -> PeerStatus {
        let peer = view
            .peers
            .iter()
            .find(|peer| usize::from(peer.node.0) == index);
        let (known, peer) = (peer, peer.copied().unwrap_or_default());
        let link = &shared.links[index];
        let connection = match peer.connection {
            Connection::Connecting if !link.wanted() => Connection::StandAlone,
            other => other,
        };
        let reason = match connection {
            Connection::Connected => None,
            Connection::StandAlone => Some(
                peer.apart
                    .map_or_else(|| link.standalone_reason(), str::to_owned),
            ),
            Connection::Connecting => link.reason(),
        };
        let most = &mut self.behind_most[index];
        *most = match peer.behind_bytes {
            Some(0) => 0,
            Some(behind) => behind.max(*most),
            None => *most,
        };
        let sync_percent = match peer.sync {
            Some(sync) => Some(percent(sync.left_bytes.max(1), sync.total_bytes)),
            // Records in flight to a peer that keeps up do not count as lag.
            None if peer.replication == Replication::Established => Some(100.0),
            None => peer.behind_bytes.map(|behind| percent(behind, *most)),
        };
        let sync_bytes_per_second = self.rates[index].sample(at, peer.sync);
        let sync_seconds_left = match (sync_bytes_per_second, peer.sync) {
            (Some(rate), Some(sync)) if rate > 0 => Some(sync.left_bytes.div_ceil(rate)),
            _ => None,
        };
        PeerStatus {
            name: config.nodes[index].name.clone(),
            role: peer.role,
            connection,
            replication: peer.replication,
            disk_state: peer.disk_state,
            membership: peer.membership.into(),
            fenced: known.map(|peer| peer.fenced),
            feature_level: known.map(|peer| peer.level),
            durable_seq: peer.durable.map(|seq| seq.0),
            applied_seq: peer.applied.map(|seq| seq.0),
            behind_bytes: peer.behind_bytes,
            sync_percent,
            sync_left_bytes: peer.sync.map(|sync| sync.left_bytes),
            sync_bytes_per_second,
            sync_seconds_left,
            connection_reason: reason,
            // A StandAlone peer may still have an open socket, but nothing is replicated on it.
            encrypted: link
                .is_encrypted()
                .filter(|_| connection != Connection::StandAlone),
        }
    }
}

/// Returns the core's health reason. For foreign stores, the daemon's own advice is more precise.
fn reason(shared: &Shared, view: &view::View) -> String {
    let advice = shared.data.stores_advice.get();
    match advice.filter(|_| view.strange_stores) {
        Some(advice) => format!("Inconsistent, and nothing is written to its stores: {advice}"),
        None => view.health_reason.to_string(),
    }
}

/// Joins the core's notice with the warnings about certificates and peer connections.
fn notice(shared: &Shared, view: &view::View) -> String {
    let config = shared.config();
    let peers = config.peers_of(shared.me).into_iter();
    let of_links = peers.filter_map(|n| shared.links[n].notice(&config.nodes[n].name, &config));
    let all = Some(view.notice.to_string()).filter(|notice| !notice.is_empty());
    let expiry = shared.identity().and_then(|identity| identity.expires());
    let expiry = expiry.and_then(|expiry| expiry.warning(SystemTime::now()));
    let all: Vec<_> = all.into_iter().chain(expiry).chain(of_links).collect();
    all.join("; ")
}

/// Returns the time left of this node's own lease, or of the lease that it has granted. An
/// unlimited lease is reported as twice the lease time.
fn lease_left_ms(config: &Config, view: &view::View) -> u64 {
    let until = view.lease_until.max(view.heard_lease_until);
    let left = until.since(super::boottime()) / 1_000_000;
    left.min(u64::from(config.policy.lease_ms) * 2)
}

/// Returns the progress in percent, with one decimal, when `behind` of `most` bytes are left. It is
/// 100 only if nothing is left.
pub(super) fn percent(behind: u64, most: u64) -> f64 {
    if behind == 0 {
        return 100.0;
    }
    let tenths = u128::from(most.saturating_sub(behind)) * 1000 / u128::from(most.max(1));
    f64::from(u16::try_from(tenths.min(999)).unwrap_or(999)) / 10.0
}
