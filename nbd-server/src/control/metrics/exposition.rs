//! Encodes the status, the snapshot and the counters in the Prometheus text formats.
//!
//! `docs/reference/metrics.md` documents every metric, and a test compares the two.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use data_path::channel::meters::{DiskFile, DiskKind, Meters, RequestKind, Work};
use data_path::channel::{Snapshot, Usage};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, prometheus_text, text};
use prometheus_client::registry::Registry;
use repl_cluster::admin::{
    Connection, DiskState, Health, Judgement, PeerStatus, Problem, Replication, Role, Status,
    Suspended, VolumeStatus,
};
use repl_cluster::host::clock::now;
use replicator::io::SideFile;
use replicator::replica::{INCOMING_MAX, UNAPPLIED_MAX};
use replicator::types::{BLOCK_BYTES_U64, Time};

use super::CONNECTIONS_MAX;
use super::http::Format;
use super::page::{Label, Page, one_of, tally, words_of};
use crate::control::common::deadlines::time_until;
use crate::control::common::limits::{
    ADMIN_CONNECTIONS_MAX, NBD_NEGOTIATING_MAX, REMOTE_CONNECTIONS_MAX,
};
use crate::control::common::news::Totals;

/// The inputs of one metrics page.
#[derive(Debug)]
pub(crate) struct Scrape {
    /// The node numbers of the peers, in the order of `status.peers`.
    pub(crate) peers: Vec<usize>,
    pub(crate) status: Status,
    /// The causes that `replctl status` shows for this report.
    pub(crate) causes: Vec<Problem>,
    /// The latest verdict on the cluster.
    pub(crate) verdict: Option<Judgement>,
    pub(crate) outages: Totals,
    /// When the last clean verification ended, in Unix seconds.
    pub(crate) verify_clean_at: Option<u64>,
    /// When the next clean verification is overdue, in Unix seconds.
    pub(crate) verify_overdue_at: u64,
    pub(crate) snapshot: Snapshot,
    pub(crate) meters: Arc<Meters>,
    pub(crate) nbd_negotiating: u32,
    pub(crate) admin_connections: u32,
    pub(crate) remote_connections: u32,
    pub(crate) metrics_connections: u32,
}

/// Returns the metrics page in the given format.
pub(super) fn encode(scrape: Scrape, format: Format) -> Result<String, fmt::Error> {
    let labels = [
        ("resource", scrape.status.resource.clone()),
        ("node", scrape.status.node.clone()),
    ];
    let labels = labels.map(|(key, value)| (key.into(), value.into()));
    let mut registry = Registry::with_prefix_and_labels("repld", labels.into_iter());
    registry.register_collector(Box::new(scrape));
    let mut page = String::new();
    match format {
        Format::Prometheus => prometheus_text::encode(&mut page, &registry)?,
        Format::OpenMetrics => text::encode(&mut page, &registry)?,
    }
    Ok(page)
}

impl Collector for Scrape {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut page = Page(encoder);
        self.states(&mut page)?;
        super::cluster::encode(&mut page, self)?;
        let mounted = self.status.file_systems.as_deref();
        super::file_systems::encode(&mut page, mounted.unwrap_or_default())?;
        super::backups::encode(&mut page, self.status.backup.as_ref())?;
        super::undo::encode(&mut page, &self.status.undo.clone().unwrap_or_default())?;
        self.records(&mut page)?;
        self.bounds(&mut page)?;
        self.data_thread(&mut page)?;
        self.requests(&mut page)?;
        self.disks(&mut page)?;
        self.integrity(&mut page)?;
        self.verify(&mut page)?;
        self.peers(&mut page)
    }
}

impl Scrape {
    fn states(&self, page: &mut Page<'_>) -> fmt::Result {
        let (status, view) = (&self.status, &self.snapshot.view);
        let version = [([("version", status.version.as_str())], true)];
        page.gauges("build_info", "The version of repld", version)?;
        let help = "The overall health of this node";
        page.gauges("health", help, one_of!(Health, status.health, "health"))?;
        let help = "Findings on this node, by code and severity";
        let findings = status.findings.iter();
        let findings = findings.map(|finding| [finding.code_name(), finding.severity.as_str()]);
        page.gauges("findings", help, tally(["code", "severity"], findings))?;
        let help = "Causes of this node's health, by code";
        let causes = self.causes.iter().map(|cause| [cause.code_name()]);
        page.gauges("causes", help, tally(["code"], causes))?;
        let help = "The role of this node";
        page.gauges("role", help, one_of!(Role, status.role, "role"))?;
        let help = "Whether this node serves I/O";
        page.gauge("serving", help, Some(view.serving))?;
        let help = "Whether this node reaches a majority of the voters";
        page.gauge("quorum", help, status.quorum)?;
        let help = "Whether a node is fenced, as seen from this node";
        let own = std::iter::once((status.node.as_str(), status.fenced));
        let all = own.chain(status.peers.iter().map(|p| (p.name.as_str(), p.fenced)));
        let fenced = all.filter_map(|(name, is)| Some(([("fenced_node", name)], is?)));
        page.gauges("fenced", help, fenced)?;
        let help = "When the configured certificates expire, as Unix time; 0 if there are none";
        let ends = status.certificate_ends.or(Some(0));
        page.gauge("certificate_ends_timestamp_seconds", help, ends)?;
        let help = "The reason why I/O is suspended";
        let reasons = one_of!(Suspended, status.suspended, "reason");
        page.gauges("suspended", help, reasons)?;
        let help = "The disk state of a volume on this node";
        let states = words_of!(DiskState, status.volumes, "volume", disk_state, "state");
        page.gauges("volume_disk_state", help, states)?;
        let volumes = status.volumes.iter();
        let sizes = volumes.map(|v| ([("volume", v.name.as_str())], v.size));
        page.gauges("volume_size_bytes", "The size of a volume", sizes)?;
        let lease = Duration::from_millis(status.limits.lease_ms.into());
        page.gauge("lease_seconds", "The configured lease time", Some(lease))?;
        let help = "Time until the lease expires; only on a Primary with peers";
        let has_end = view.lease_until != Time(0) && view.lease_until != Time(u64::MAX);
        let left = has_end.then(|| time_until(view.lease_until));
        page.gauge("lease_remaining_seconds", help, left)
    }

    fn records(&self, page: &mut Page<'_>) -> fmt::Result {
        let (seq, journal) = (&self.status.seq, &self.status.limits.journal);
        let help = "The epoch of the latest Primary known to this node";
        page.gauge("epoch", help, Some(self.status.epoch))?;
        let help = "The last record that this node accepted";
        page.gauge("admitted_seq", help, seq.admitted)?;
        let help = "The record up to which this node's journal is durable";
        page.gauge("durable_seq", help, seq.durable)?;
        let help = "The last record known to be committed";
        page.gauge("committed_seq", help, seq.committed)?;
        let help = "The record up to which the stores are written";
        page.gauge("applied_seq", help, seq.applied)?;
        let help = "The capacity of the journal";
        page.gauge("journal_size_bytes", help, journal.size)?;
        let help = "Journal space used by records that are not yet durable in the stores";
        page.gauge("journal_used_bytes", help, journal.used)
    }

    fn bounds(&self, page: &mut Page<'_>) -> fmt::Result {
        let (view, queues) = (&self.snapshot.view, &self.snapshot.queues);
        let usage = |used: u64, limit: usize| (used, Some(limit as u64));
        let control = |used: u32, limit: u32| (used.into(), Some(limit.into()));
        let of = |queue: Usage| control(queue.used, queue.limit);
        let unapplied = view.admitted.0.saturating_sub(view.applied.0);
        let all: [(_, (u64, Option<u64>)); _] = [
            ("requests", control(view.requests, view.requests_max)),
            ("unapplied_records", usage(unapplied, UNAPPLIED_MAX)),
            (
                "incoming_batches",
                usage(view.incoming.into(), INCOMING_MAX),
            ),
            ("ring_operations", of(queues.operations)),
            ("disk_operations", of(queues.disk_operations)),
            ("disk_waiting", (queues.disk_waiting.into(), None)),
            ("starved_connections", (queues.starved.into(), None)),
            ("nbd_connections", of(queues.nbd_connections)),
            ("peer_connections", of(queues.peer_connections)),
            (
                "nbd_negotiating",
                control(self.nbd_negotiating, NBD_NEGOTIATING_MAX),
            ),
            (
                "admin_connections",
                control(self.admin_connections, ADMIN_CONNECTIONS_MAX),
            ),
            (
                "remote_connections",
                control(self.remote_connections, REMOTE_CONNECTIONS_MAX),
            ),
            (
                "metrics_connections",
                control(self.metrics_connections, CONNECTIONS_MAX),
            ),
        ];
        let lengths = all.map(|(name, (used, _))| ([("queue", name)], used));
        page.gauges("queue_length", "The number of entries in a queue", lengths)?;
        let limits = all.iter();
        let limits = limits.filter_map(|(name, (_, limit))| Some(([("queue", *name)], (*limit)?)));
        page.gauges("queue_limit", "The capacity of a queue", limits)?;

        let [client, edge, core, apply, peer, connection] = queues.memory;
        let shares = [
            ("client", client),
            ("edge", edge),
            ("core", core),
            ("apply", apply),
            ("peer", peer),
            ("connection", connection),
            ("read_answers", queues.read_answers),
        ];
        let bytes = |blocks: u32| u64::from(blocks) * BLOCK_BYTES_U64;
        let used = shares.map(|(name, share)| ([("share", name)], bytes(share.used)));
        page.gauges("memory_used_bytes", "Buffer memory in use, by share", used)?;
        let help = "Buffer memory reserved, by share";
        let sizes = shares.map(|(name, share)| ([("share", name)], bytes(share.limit)));
        page.gauges("memory_size_bytes", help, sizes)?;
        let help = "Whether the buffer memory is locked against swapping";
        page.gauge("memory_locked", help, self.status.memory_locked)?;
        let volumes = self.status.volumes.iter();
        let clients = volumes.filter_map(|v| Some(([("volume", &*v.name)], v.nbd_clients?)));
        page.gauges("nbd_clients", "NBD clients connected to a volume", clients)
    }

    fn data_thread(&self, page: &mut Page<'_>) -> fmt::Result {
        let help = "Time since the data thread last reported its state; normally at most 0.2 s";
        let stalled = self.status.last_progress_ms.map(Duration::from_millis);
        page.gauge("data_thread_stalled_seconds", help, stalled)?;
        let help = "Iterations of the data thread's event loop";
        page.counter("data_thread_turns", help, Some(self.meters.turns.get()))?;
        let help = "Time that the data thread spent idle";
        let idle = Duration::from_nanos(self.meters.idle_nanos.get());
        page.counter("data_thread_idle_seconds", help, Some(idle))
    }

    fn requests(&self, page: &mut Page<'_>) -> fmt::Result {
        let mut all = Vec::new();
        for volume in &self.status.volumes {
            for kind in RequestKind::ALL {
                let labels = [("volume", &*volume.name), ("operation", kind.as_str())];
                all.push((labels, self.meters.requests(volume.id, *kind)));
            }
        }
        let help = "Time from accepting a client request to its reply";
        let durations = all.iter().map(|(labels, work)| (*labels, &work.duration));
        page.durations("request_duration_seconds", help, durations)?;
        let bytes = all.iter().map(|(labels, work)| (*labels, work.bytes.get()));
        page.counters("request_bytes", "Bytes in completed client requests", bytes)?;
        let failed = all
            .iter()
            .map(|(labels, work)| (*labels, work.failed.get()));
        page.counters("request_failures", "Client requests that failed", failed)
    }

    /// Returns the meters of each kind of disk operation, with their labels: file, volume (for a
    /// store) and operation.
    fn disk_work(&self) -> Vec<([Label<'_>; 3], &Work)> {
        let mut all = Vec::new();
        let mut add = |file, name, volume, kinds: &[DiskKind]| {
            for kind in kinds {
                let labels = [
                    ("file", name),
                    ("volume", volume),
                    ("operation", kind.as_str()),
                ];
                all.push((labels, self.meters.disk(file, *kind)));
            }
        };
        add(
            DiskFile::Journal,
            "journal",
            "",
            &[DiskKind::Read, DiskKind::Write],
        );
        add(DiskFile::Meta, "metadata", "", &[DiskKind::Write]);
        for VolumeStatus { id, name, .. } in &self.status.volumes {
            add(DiskFile::Store(*id), "store", name, DiskKind::ALL);
        }
        add(DiskFile::Side(SideFile::Sums), "sums", "", DiskKind::ALL);
        add(DiskFile::Side(SideFile::Stage), "stage", "", DiskKind::ALL);
        all
    }

    fn disks(&self, page: &mut Page<'_>) -> fmt::Result {
        let all = self.disk_work();
        let help = "Disk latency; for journal and metadata writes, until they are durable";
        let durations = all.iter().map(|(labels, work)| (*labels, &work.duration));
        page.durations("disk_duration_seconds", help, durations)?;
        let bytes = all.iter().map(|(labels, work)| (*labels, work.bytes.get()));
        page.counters("disk_bytes", "Bytes in completed disk operations", bytes)?;
        let help = "Age of the oldest pending disk operation; 0 below two seconds";
        let silent = Duration::from_nanos(self.snapshot.queues.disk_silent_nanos);
        page.gauge("disk_silent_seconds", help, Some(silent))?;
        let failed = all
            .iter()
            .map(|(labels, work)| (*labels, work.failed.get()));
        page.counters("disk_failures", "Disk operations that failed", failed)
    }

    fn integrity(&self, page: &mut Page<'_>) -> fmt::Result {
        let found = &self.status.integrity;
        let help = "Store blocks that failed their checksum or could not be read";
        page.counter("bad_blocks", help, found.bad_blocks)?;
        let help = "Bad blocks that were repaired from a good copy";
        page.counter("repaired_blocks", help, found.repaired_blocks)?;
        let help = "Bad blocks for which no good copy was found";
        page.counter("lost_blocks", help, found.lost_blocks)?;
        let help = "Pages of the checksum table that could not be read";
        page.gauge("sums_pages_lost", help, found.sums_pages_lost)
    }

    fn verify(&self, page: &mut Page<'_>) -> fmt::Result {
        let verify = &self.status.verify;
        let (running, last) = (verify.running.as_ref(), verify.last.as_ref());
        let help = "Whether this node is running a verification";
        let is_here = running.is_some_and(|r| r.counts.is_some());
        page.gauge("verify_running", help, Some(is_here))?;
        let help = "Bytes that the running verification has yet to compare";
        let left = running.and_then(|r| r.left_bytes).unwrap_or(0);
        page.gauge("verify_left_bytes", help, Some(left))?;
        let help =
            "Whether the last verification was clean: all copies intact and identical, or repaired";
        let is_clean = last.is_some_and(|last| last.clean);
        page.gauge("verify_last_clean", help, Some(is_clean))?;
        let help = "Damaged blocks that the last verification did not repair";
        let blocks = last.map_or(0, |last| last.counts.left_blocks);
        page.gauge("verify_last_left_blocks", help, Some(blocks))?;
        let help =
            "The deadline for the next clean verification, as Unix time; absent on a witness";
        let overdue = (self.status.role != Role::Witness).then_some(self.verify_overdue_at);
        page.gauge("verify_overdue_timestamp_seconds", help, overdue)?;
        let help = "When the last clean verification ended, as Unix time; 0 if never";
        let clean_at = self.verify_clean_at.or(Some(0));
        page.gauge("verify_clean_timestamp_seconds", help, clean_at)
    }

    fn peers(&self, page: &mut Page<'_>) -> fmt::Result {
        let (peers, queues) = (&self.status.peers, &self.snapshot.queues);
        let known = |get: fn(&PeerStatus) -> Option<u64>| {
            (peers.iter()).filter_map(move |p| Some(([("peer", &*p.name)], get(p)?)))
        };
        let help = "The state of the connection to a peer";
        let states = words_of!(Connection, peers, "peer", connection, "state");
        page.gauges("peer_connection", help, states)?;
        let help = "Whether the connection to a peer is encrypted";
        let encrypted = known(|p| p.encrypted.map(u64::from));
        page.gauges("peer_encrypted", help, encrypted)?;
        let help = "The replication state of a peer";
        let states = words_of!(Replication, peers, "peer", replication, "state");
        page.gauges("peer_replication", help, states)?;
        let states = words_of!(DiskState, peers, "peer", disk_state, "state");
        page.gauges("peer_disk_state", "The disk state of a peer", states)?;
        let roles = words_of!(Role, peers, "peer", role, "role");
        page.gauges("peer_role", "The role of a peer", roles)?;
        let help = "The last record known to be durable on a peer";
        page.gauges("peer_durable_seq", help, known(|p| p.durable_seq))?;
        let help = "Journal data that a peer does not have yet";
        page.gauges("peer_behind_bytes", help, known(|p| p.behind_bytes))?;

        let labels = peers.iter().map(|p| [("peer", p.name.as_str())]);
        let nodes = || labels.clone().zip(self.peers.iter().copied());
        let help = "Age of the oldest batch of writes that a connected peer has not acknowledged";
        let age = |node: usize| match queues.unacknowledged_since[node] {
            Time(0) => Duration::ZERO,
            since => Duration::from_nanos(now().since(since)),
        };
        let ages = nodes().map(|(labels, node)| (labels, age(node)));
        page.gauges("peer_unacknowledged_seconds", help, ages)?;
        let help = "Frames in the send queue for a peer";
        let frames = nodes().map(|(labels, node)| (labels, queues.peer_frames[node]));
        page.gauges("peer_frames_waiting", help, frames)?;
        let help = "The capacity of the send queue; the connection is closed when it overflows";
        let limits = nodes().map(|(labels, _)| (labels, queues.peer_frames_max));
        page.gauges("peer_frames_waiting_limit", help, limits)?;
        let meters = || nodes().map(|(labels, node)| (labels, self.meters.peer(node)));
        let help = "Time from accepting a batch of writes until a peer reports it durable";
        let durations = meters().map(|(labels, peer)| (labels, &peer.acknowledgement));
        page.durations("peer_acknowledgement_duration_seconds", help, durations)?;
        let sent = meters().map(|(labels, peer)| (labels, peer.sent_bytes.get()));
        page.counters("peer_sent_bytes", "Bytes sent to a peer", sent)?;
        let help = "Bytes received from a peer";
        let received = meters().map(|(labels, peer)| (labels, peer.received_bytes.get()));
        page.counters("peer_received_bytes", help, received)?;
        let help = "Connections established with a peer";
        let made = meters().map(|(labels, peer)| (labels, peer.connections.get()));
        page.counters("peer_connections_made", help, made)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_number_is_in_its_own_metric() {
        let bench = crate::control::testing::Bench::new(2);
        let (mut status, mut snapshot) = (bench.subject().status, bench.cx.snapshot());
        let seq = &mut status.seq;
        [seq.admitted, seq.durable, seq.committed, seq.applied] = [11, 12, 13, 14].map(Some);
        [status.limits.journal.size, status.limits.journal.used] = [15, 16].map(Some);
        let found = &mut status.integrity;
        [found.bad_blocks, found.repaired_blocks, found.lost_blocks] = [17, 18, 19].map(Some);
        (snapshot.view.admitted.0, snapshot.view.applied.0) = (30, 10);
        snapshot.view.lease_until = Time(u64::MAX);
        (
            snapshot.queues.memory[3].used,
            snapshot.queues.memory[3].limit,
        ) = (1, 2);
        status.service.get_or_insert_default().calls = Some(28);
        let scrape = Scrape {
            peers: vec![1],
            status,
            causes: Vec::new(),
            verdict: None,
            outages: [0, 0, 27].map(|count| crate::control::common::news::Total {
                count,
                length_ms: count * 2000,
            }),
            verify_clean_at: Some(21),
            verify_overdue_at: 22,
            snapshot,
            meters: Arc::clone(&bench.cx.data.meters),
            nbd_negotiating: 23,
            admin_connections: 24,
            remote_connections: 25,
            metrics_connections: 26,
        };
        let page = encode(scrape, Format::Prometheus).unwrap();
        let value = |name: &str, label: &str| {
            let start = format!("repld_{name}{{");
            let line = page
                .lines()
                .find(|line| line.starts_with(&start) && line.contains(label))?;
            line.rsplit(' ').next()?.parse::<f64>().ok()
        };
        for (name, label, expected) in [
            ("admitted_seq", "", 11),
            ("durable_seq", "", 12),
            ("committed_seq", "", 13),
            ("applied_seq", "", 14),
            ("journal_size_bytes", "", 15),
            ("journal_used_bytes", "", 16),
            ("bad_blocks_total", "", 17),
            ("repaired_blocks_total", "", 18),
            ("lost_blocks_total", "", 19),
            ("queue_length", "unapplied_records", 20),
            ("verify_clean_timestamp_seconds", "", 21),
            ("verify_overdue_timestamp_seconds", "", 22),
            ("queue_length", "nbd_negotiating", 23),
            ("queue_length", "admin_connections", 24),
            ("queue_length", "remote_connections", 25),
            ("queue_length", "metrics_connections", 26),
            ("service_calls", "", 28),
            ("service_outages_total", "moved", 27),
            ("service_outage_seconds_total", "moved", 54),
            ("memory_used_bytes", "apply", 4096),
            ("memory_size_bytes", "apply", 8192),
            ("peer_durable_seq", "", 9123),
            ("peer_unacknowledged_seconds", "", 0),
        ] {
            assert_eq!(
                value(name, label),
                Some(f64::from(expected)),
                "{name} {label}"
            );
        }
        assert_eq!(value("lease_remaining_seconds", ""), None, "it has no end");
    }
}
