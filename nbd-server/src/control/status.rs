//! From the data thread's snapshot to what operators read.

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

/// A data thread that did not move for so long hangs.
pub(crate) const HANGS_AFTER_MS: u64 = 5_000;

/// Makes statuses; remembers how far behind each peer was when it fell behind.
#[derive(Debug)]
pub(super) struct StatusBuilder {
    behind_most: [u64; NODES_MAX],
    paces: [Pace; NODES_MAX],
    pub(super) dates: Dates,
}

/// How fast a resync goes: over the last ten to twenty seconds, or since it began.
#[derive(Debug, Clone, Copy, Default)]
struct Pace {
    earlier: Option<(Time, u64)>,
    later: Option<(Time, u64)>,
}

impl Pace {
    const SPAN_NS: u64 = 10_000_000_000;

    /// Bytes per second, as of what is left at a time.
    fn of(&mut self, at: Time, sync: Option<view::SyncView>) -> Option<u64> {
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

/// The volumes with their ids: as they are, or as the config file has them while that is not known yet.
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
            paces: [Pace::default(); NODES_MAX],
        }
    }

    /// Looks how far resyncs are, so that their speed is known when somebody asks.
    pub(super) fn look(&mut self, snapshot: &Snapshot) {
        for peer in &snapshot.view.peers {
            if let Some(pace) = self.paces.get_mut(usize::from(peer.node.0)) {
                pace.of(snapshot.at, peer.sync);
            }
        }
    }

    pub(super) fn build(&mut self, shared: &Shared, snapshot: &Snapshot) -> Status {
        let config = &*shared.config();
        let (node, view) = (&config.nodes[shared.me], &snapshot.view);
        let seen = snapshot.at.0 != 0;
        let last_progress_ms = seen.then(|| {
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
        let known = |value: u64| seen.then_some(value);

        let primary = view
            .primary
            .and_then(|node| config.nodes.get(usize::from(node.0)));
        Status {
            resource: config.resource.clone(),
            node: node.name.clone(),
            role: view.role,
            membership: view.membership.into(),
            fenced: seen.then_some(view.fenced),
            epoch: view.epoch.0,
            primary: primary.map(|node| node.name.clone()),
            quorum: seen.then_some(view.quorum),
            suspended: match view.suspended {
                view::Suspended::Quorum if shared.fencing.runs() => Suspended::Fencing,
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
                    nbd_clients: snapshot.nbd_clients.get(id).copied().filter(|_| seen),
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
            memory_locked: seen.then_some(snapshot.memory_locked),
            last_progress_ms,
            lease_left_ms: seen.then(|| lease_left_ms(config, view)),
            strange_stores: seen.then_some(view.strange_stores),
            certificate_ends: shared.identity().and_then(|identity| {
                let at = identity.expires()?.at.duration_since(UNIX_EPOCH);
                Some(at.unwrap_or_default().as_secs())
            }),
            resync_lacks_room: seen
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
                    registered: seen.then_some(snapshot.buffers_registered),
                },
                requests: seen.then_some(view.requests),
                requests_max: seen.then_some(view.requests_max),
                nbd_connections: seen.then_some(snapshot.queues.nbd_connections.used),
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
                sums_pages_lost: seen.then_some(view.integrity.sums_pages_lost),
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
            Connection::StandAlone => {
                Some(peer.apart.map_or_else(|| link.why_alone(), str::to_owned))
            }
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
            // What is on its way to a peer that keeps up is no lag.
            None if peer.replication == Replication::Established => Some(100.0),
            None => peer.behind_bytes.map(|behind| percent(behind, *most)),
        };
        let sync_bytes_per_second = self.paces[index].of(at, peer.sync);
        let sync_seconds_left = match (sync_bytes_per_second, peer.sync) {
            (Some(pace), Some(sync)) if pace > 0 => Some(sync.left_bytes.div_ceil(pace)),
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
            // Nothing is exchanged with who is left alone, although there is a connection.
            encrypted: link
                .is_encrypted()
                .filter(|_| connection != Connection::StandAlone),
        }
    }
}

/// The core's reason; of stores that are not this node's the driver knows more.
fn reason(shared: &Shared, view: &view::View) -> String {
    let advice = shared.data.stores_advice.get();
    match advice.filter(|_| view.strange_stores) {
        Some(advice) => format!("Inconsistent, and nothing is written to its stores: {advice}"),
        None => view.health_reason.to_string(),
    }
}

/// What is to be known of the resource, and of the network.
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

/// For how long there is a lease: this node's, or one that it has heard of. At most as long as one is.
fn lease_left_ms(config: &Config, view: &view::View) -> u64 {
    let until = view.lease_until.max(view.heard_lease_until);
    let left = until.since(super::boottime()) / 1_000_000;
    left.min(u64::from(config.policy.lease_ms) * 2)
}

/// How much of `most` is there when `behind` is missing, with one decimal; 100 only when nothing is.
pub(super) fn percent(behind: u64, most: u64) -> f64 {
    if behind == 0 {
        return 100.0;
    }
    let tenths = u128::from(most.saturating_sub(behind)) * 1000 / u128::from(most.max(1));
    f64::from(u16::try_from(tenths.min(999)).unwrap_or(999)) / 10.0
}
