//! Builds the [`Status`] from the data thread's snapshot and the facts of the other parts.

mod health;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use data_path::channel::Snapshot;
use repl_cluster::admin::next_steps::advise;
use repl_cluster::admin::{
    Connection, HANGS_AFTER_MS, Health, IntegrityStatus, JournalStatus, Limits, MemoryStatus,
    PeerStatus, Replication, SeqStatus, Status, Suspended, VerifyStatus, VolumeStatus,
};
use repl_cluster::config::{Config, Node, NodeRole, Volume};
use repl_cluster::host::clock::now as boottime;
use repl_cluster::host::ticks::tick;
use repl_cluster::tls::files::Expiry;
use replicator::meta::volumes::VolumeRecord;
use replicator::types::{NODES_MAX, Time, VolumeId};
use replicator::view;

use crate::control::common::limits::{
    ADMIN_CONNECTIONS_MAX, NBD_CONNECTIONS_MAX, NBD_NEGOTIATING_MAX, REMOTE_CONNECTIONS_MAX,
};
use crate::control::common::{Context, LinkState, percent};

/// How often the progress of resyncs is sampled while nothing else changes.
const TICK: Duration = Duration::from_secs(1);

/// What the other parts contribute to a status.
#[derive(Debug)]
pub(super) struct Facts {
    /// The connections, by node number.
    pub(super) links: Vec<LinkState>,
    /// The state or the last failure of the fence-peer handler.
    pub(super) fencing_note: Option<String>,
    pub(super) is_fencing: bool,
    /// The addresses of peers whose silence is not known to be the fault of a network.
    pub(super) closed_addresses: Vec<String>,
    /// The certificate that expires first.
    pub(super) expiry: Option<Expiry>,
    pub(super) verify: VerifyStatus,
    pub(super) nbd_negotiating: u32,
    pub(super) admin_connections: u32,
    pub(super) remote_connections: u32,
}

/// Builds statuses. It keeps each peer's largest lag and resync rate, to report progress.
#[derive(Debug)]
pub(super) struct StatusBuilder {
    cx: Rc<Context>,
    behind_most: RefCell<[u64; NODES_MAX]>,
    rates: RefCell<[RateMeter; NODES_MAX]>,
}

/// Measures the rate of a resync over the last ten to twenty seconds, or since its start.
#[derive(Debug, Clone, Copy, Default)]
struct RateMeter {
    earlier: Option<(Time, u64)>,
    later: Option<(Time, u64)>,
}

impl RateMeter {
    const SPAN_NS: u64 = 10_000_000_000;
    /// A shorter time can lie between two steps of the resync, and would give a rate of zero.
    const SPAN_MIN_NS: u64 = 1_000_000_000;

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
        let nanos = at.since(since);
        if nanos < Self::SPAN_MIN_NS {
            return None;
        }
        let bytes = u128::from(left.saturating_sub(sync.left_bytes));
        u64::try_from(bytes * 1_000_000_000 / u128::from(nanos)).ok()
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
    } else if !snapshot.is_published() {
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
    pub(super) fn new(cx: &Rc<Context>) -> Self {
        Self {
            cx: Rc::clone(cx),
            behind_most: RefCell::default(),
            rates: RefCell::default(),
        }
    }

    /// Samples the progress of resyncs, so that the first status request already has a rate.
    pub(super) async fn run(self: Rc<Self>) {
        let mut changed = self.cx.changes.subscribe();
        while self.cx.node().role == NodeRole::Data {
            let snapshot = self.cx.snapshot();
            for peer in &snapshot.view.peers {
                if let Some(rate) = self.rates.borrow_mut().get_mut(usize::from(peer.node.0)) {
                    rate.sample(snapshot.at, peer.sync);
                }
            }
            tokio::select! {
                _ = changed.changed() => {}
                () = tick(TICK) => {}
            }
        }
    }

    pub(super) fn build(&self, snapshot: &Snapshot, facts: &Facts) -> Status {
        let config = &*self.cx.config();
        let (node, view) = (&config.nodes[self.cx.me], &snapshot.view);
        let has_snapshot = snapshot.is_published();
        let last_progress_ms = has_snapshot.then(|| {
            let now = boottime().0;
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
            Some(_) => (view.health, reason(&self.cx, snapshot)),
        };
        let health_reason = match facts.fencing_note.clone() {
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
                view::Suspended::Quorum if facts.is_fencing => Suspended::Fencing,
                other => other.into(),
            },
            health,
            health_reason,
            notice: notice(&self.cx, facts),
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
                .peers_of(self.cx.me)
                .into_iter()
                .map(|index| self.peer(&facts.links[index], config, view, index, snapshot.at))
                .collect(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            feature_level: Some(view.level),
            memory_locked: has_snapshot.then_some(snapshot.memory_locked),
            last_progress_ms,
            lease_left_ms: has_snapshot.then(|| lease_left_ms(config, view)),
            strange_stores: has_snapshot.then_some(view.strange_stores),
            certificate_ends: facts.expiry.as_ref().map(|expiry| {
                let at = expiry.at.duration_since(UNIX_EPOCH);
                at.unwrap_or_default().as_secs()
            }),
            resync_lacks_room: has_snapshot
                .then(|| view.peers.iter().any(|p| p.sync.is_some_and(|s| s.full))),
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
                nbd_negotiating: Some(facts.nbd_negotiating),
                nbd_negotiating_max: NBD_NEGOTIATING_MAX,
                admin_connections: Some(facts.admin_connections),
                admin_connections_max: ADMIN_CONNECTIONS_MAX,
                remote_connections: Some(facts.remote_connections),
                remote_connections_max: Some(REMOTE_CONNECTIONS_MAX),
                lease_ms: config.policy.lease_ms,
            },
            integrity: IntegrityStatus {
                bad_blocks: known(view.integrity.bad_blocks),
                repaired_blocks: known(view.integrity.repaired_blocks),
                lost_blocks: known(view.integrity.lost_blocks),
                sums_pages_lost: has_snapshot.then_some(view.integrity.sums_pages_lost),
            },
            verify: facts.verify.clone(),
            ..Status::default()
        }
    }

    fn peer(
        &self,
        link: &LinkState,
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
        let connection = match peer.connection {
            Connection::Connecting if link.stands_alone => Connection::StandAlone,
            other => other,
        };
        let reason = match connection {
            Connection::Connected => None,
            Connection::StandAlone => Some(peer.apart.map_or_else(
                || link.standalone_reason.clone(),
                |(why, step)| advise(why, &[step]),
            )),
            Connection::Connecting => link.reason.clone(),
        };
        let most = &mut self.behind_most.borrow_mut()[index];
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
        let sync_bytes_per_second = self.rates.borrow_mut()[index].sample(at, peer.sync);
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
                .is_encrypted
                .filter(|_| connection != Connection::StandAlone),
        }
    }
}

/// Returns the core's health reason. For foreign stores, the daemon's own advice is more precise.
fn reason(cx: &Context, snapshot: &Snapshot) -> String {
    let (view, advice) = (&snapshot.view, cx.data.stores_advice.get());
    match advice.filter(|_| view.strange_stores) {
        Some(advice) => format!("Inconsistent, and nothing is written to its stores: {advice}"),
        None => advise(&view.health_reason, &snapshot.diagnosis.steps),
    }
}

/// Joins the warnings about certificates and peer connections.
fn notice(cx: &Context, facts: &Facts) -> String {
    let config = cx.config();
    let peers = config.peers_of(cx.me).into_iter();
    let of_links = peers.filter_map(|n| facts.links[n].notice.clone());
    let expiry = facts
        .expiry
        .as_ref()
        .and_then(|expiry| expiry.warning(SystemTime::now()));
    let all: Vec<_> = expiry.into_iter().chain(of_links).collect();
    all.join("; ")
}

/// Returns the time left of this node's own lease, or of the lease that it has granted. An
/// unlimited lease is reported as twice the lease time.
fn lease_left_ms(config: &Config, view: &view::View) -> u64 {
    let until = view.lease_until.max(view.heard_lease_until);
    let left = until.since(boottime()) / 1_000_000;
    left.min(u64::from(config.policy.lease_ms) * 2)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::testing::Bench;

    #[test]
    fn a_peer_s_reason_and_a_running_fence_handler_appear_in_the_status() {
        let bench = Bench::new(3);
        bench.publish(|snapshot| snapshot.view.suspended = view::Suspended::Quorum);
        let link = |stands_alone| LinkState {
            stands_alone,
            standalone_reason: "disconnected".into(),
            reason: Some("no route".into()),
            ..LinkState::default()
        };
        let facts = Facts {
            links: [false, false, true].map(link).into(),
            fencing_note: None,
            is_fencing: true,
            closed_addresses: Vec::new(),
            expiry: None,
            verify: crate::fixtures::example().verify,
            nbd_negotiating: 0,
            admin_connections: 0,
            remote_connections: 0,
        };
        let status = StatusBuilder::new(&bench.cx).build(&bench.cx.snapshot(), &facts);
        let reasons = Vec::from_iter(status.peers.iter().map(|p| p.connection_reason.as_deref()));
        assert_eq!(reasons, [Some("no route"), Some("disconnected")]);
        assert_eq!(status.suspended, Suspended::Fencing);
    }

    #[test]
    fn the_rate_of_a_resync_owes_nothing_to_the_one_before() {
        let mut meter = RateMeter::default();
        let mut rate = |second: u64, left: Option<u64>| {
            let sync = left.map(|left_bytes| view::SyncView {
                left_bytes,
                ..Default::default()
            });
            meter.sample(Time(second * 1_000_000_000), sync)
        };
        assert_eq!(
            [rate(1, Some(900)), rate(3, Some(700)), rate(4, None)],
            [None, Some(100), None]
        );
        assert_eq!([rate(5, Some(50)), rate(6, Some(40))], [None, Some(10)]);

        let (mut meter, sync) = (RateMeter::default(), Some(view::SyncView::default()));
        let rates = [0, 1_000_000, 2_000_000_000].map(|at| meter.sample(Time(at), sync));
        assert_eq!(rates, [None, None, Some(0)]);
    }

    #[test]
    fn the_progress_of_a_catch_up_starts_anew_after_the_peer_was_level() {
        let bench = Bench::new(2);
        let (builder, config) = (StatusBuilder::new(&bench.cx), bench.cx.config());
        let progress = |behind_bytes| {
            let mut view = view::View::default();
            let peer = crate::control::testing::peer(1, view::Role::Secondary);
            view.peers.push(view::PeerView {
                behind_bytes,
                ..peer
            });
            builder
                .peer(&LinkState::default(), &config, &view, 1, Time(1))
                .sync_percent
        };
        let behind = [Some(1 << 20), None, Some(1), Some(0), Some(100), Some(50)];
        assert_eq!(
            behind.map(progress),
            [
                Some(0.0),
                None,
                Some(99.9),
                Some(100.0),
                Some(0.0),
                Some(50.0)
            ]
        );
    }

    fn no_facts() -> Facts {
        Facts {
            links: vec![LinkState::default(); 3],
            fencing_note: None,
            is_fencing: false,
            closed_addresses: Vec::new(),
            expiry: None,
            verify: VerifyStatus::default(),
            nbd_negotiating: 0,
            admin_connections: 0,
            remote_connections: 0,
        }
    }

    #[test]
    fn the_time_left_of_a_resync_is_rounded_up_and_it_is_never_complete() {
        let bench = Bench::new(2);
        let (builder, config) = (StatusBuilder::new(&bench.cx), bench.cx.config());
        let shown = |(second, left_bytes): (u64, u64)| {
            let mut view = view::View::default();
            view.peers
                .push(crate::control::testing::peer(1, view::Role::Secondary));
            view.peers[0].sync = Some(view::SyncView {
                left_bytes,
                total_bytes: 100,
                ..Default::default()
            });
            let peer = builder.peer(
                &LinkState::default(),
                &config,
                &view,
                1,
                Time(second * 1_000_000_000),
            );
            (peer.sync_seconds_left, peer.sync_percent.unwrap())
        };
        assert_eq!(
            [(1, 100), (2, 100), (3, 30), (4, 0)].map(shown),
            [(None, 0.0), (None, 0.0), (Some(1), 70.0), (Some(0), 99.0)]
        );
    }

    #[test]
    fn the_later_of_the_own_and_the_granted_lease_is_shown_up_to_twice_its_length() {
        let config = crate::fixtures::Site::new("a").config;
        let left = |(own, granted)| {
            let mut view = view::View::default();
            (view.lease_until, view.heard_lease_until) = (Time(own), Time(granted));
            lease_left_ms(&config, &view)
        };
        assert_eq!(
            [(1, 1), (u64::MAX, 1), (1, u64::MAX)].map(left),
            [0, 2000, 2000]
        );
    }

    #[test]
    fn volumes_are_sorted_by_name_and_keep_the_clients_of_their_slots() {
        let bench = Bench::new(1);
        let record = |name| VolumeRecord {
            name: replicator::meta::config::Name::from(name).unwrap(),
            bytes: 4096,
        };
        bench.publish(|snapshot| {
            snapshot.volumes = std::sync::Arc::new(["rec", "db"].map(record).into_iter().collect());
            snapshot.nbd_clients[0] = 5;
        });
        let shown = || {
            let status = StatusBuilder::new(&bench.cx).build(&bench.cx.snapshot(), &no_facts());
            Vec::from_iter(status.volumes.into_iter().map(|v| (v.name, v.nbd_clients)))
        };
        assert_eq!(
            shown(),
            [("db".to_owned(), Some(0)), ("rec".to_owned(), Some(5))]
        );
        bench.configure(|config| config.nodes[0].role = NodeRole::Witness);
        assert!(shown().is_empty());
    }

    #[test]
    fn each_number_of_the_snapshot_has_its_own_key() {
        let bench = Bench::new(3);
        bench.publish(|snapshot| {
            let view = &mut snapshot.view;
            [
                view.admitted.0,
                view.durable.0,
                view.committed.0,
                view.applied.0,
            ] = [1, 2, 3, 4];
            (
                view.unapplied_ns,
                view.journal_bytes,
                view.journal_used_bytes,
            ) = (5_999_999, 6, 7);
            let found = &mut view.integrity;
            (found.bad_blocks, found.repaired_blocks, found.lost_blocks) = (8, 9, 10);
            view.peers
                .extend([1, 2].map(|n| crate::control::testing::peer(n, view::Role::Secondary)));
            view.peers[1].sync = Some(view::SyncView {
                full: true,
                ..Default::default()
            });
            (snapshot.memory_bytes, snapshot.memory_used_bytes) = (11, 12);
        });
        let status = StatusBuilder::new(&bench.cx).build(&bench.cx.snapshot(), &no_facts());
        let Status {
            seq,
            limits,
            integrity,
            ..
        } = status;
        let numbers = [
            seq.admitted,
            seq.durable,
            seq.committed,
            seq.applied,
            seq.unapplied_ms,
            limits.journal.size,
            limits.journal.used,
            integrity.bad_blocks,
            integrity.repaired_blocks,
            integrity.lost_blocks,
            limits.memory.size,
            limits.memory.used,
        ];
        assert_eq!(Vec::from_iter((1..=12).map(Some)), numbers);
        assert_eq!(status.resync_lacks_room, Some(true));
    }

    #[test]
    fn the_core_s_steps_follow_its_reasons() {
        use replicator::next_step::NextStep::{ResumeIo, SeeAllNodes};
        let bench = Bench::new(3);
        bench.publish(|snapshot| {
            snapshot.view.health_reason = "writes are held".into();
            snapshot.diagnosis.steps.push(ResumeIo);
            snapshot.view.peers.push(view::PeerView {
                connection: Connection::StandAlone,
                apart: Some(("apart", SeeAllNodes)),
                ..crate::control::testing::peer(1, view::Role::Secondary)
            });
        });
        let status = StatusBuilder::new(&bench.cx).build(&bench.cx.snapshot(), &no_facts());
        assert_eq!(
            status.health_reason,
            "writes are held: run replctl resume-io to release them"
        );
        assert_eq!(
            status.peers[0].connection_reason.as_deref(),
            Some("apart; run replctl status --all for the next step")
        );
    }

    #[test]
    fn the_notice_has_the_certificate_and_every_link() {
        let (bench, mut facts) = (Bench::new(3), no_facts());
        facts.expiry = Some(Expiry {
            file: "a.pem".into(),
            at: UNIX_EPOCH,
        });
        (facts.links[1].notice, facts.links[2].notice) = (Some("b".into()), Some("c".into()));
        let text = notice(&bench.cx, &facts);
        assert!(
            text.starts_with("the certificate") && text.ends_with("; b; c"),
            "{text}"
        );
    }
}
