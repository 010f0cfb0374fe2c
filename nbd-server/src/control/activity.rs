//! Reads the data thread's meters for `replctl top`, keeps the last hour, and reports slow writes.

mod episode;
mod hour;
mod slowness;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use data_path::channel::meters::{DiskFile, DiskKind, Histogram, RequestKind, Work};
use repl_cluster::admin::activity::{Acknowledgements, Counters, Minute, Requests, Tally};
use repl_cluster::admin::file_system::FileSystem;
use repl_cluster::admin::{Role, Status};
use repl_cluster::config::NodeRole;
use repl_cluster::host::ticks::tick;
use repl_cluster::host::{clock, send_queues};
use replicator::types::Time;

use crate::control::common::{Context, LinkState};
use hour::Hour;
use slowness::{LINK_DELAY, Slowness};

/// How often the meters are read.
const TICK: Duration = Duration::from_secs(1);

/// The history of this node's I/O.
#[derive(Debug)]
pub(super) struct Activity {
    cx: Rc<Context>,
    hour: RefCell<Hour>,
}

fn timed(durations: &Histogram) -> Tally {
    Tally {
        count: durations.buckets().iter().sum(),
        bytes: 0,
        nanos: durations.sum_nanos(),
    }
}

fn tally(work: &Work) -> Tally {
    Tally {
        bytes: work.bytes.get(),
        ..timed(&work.duration)
    }
}

impl Activity {
    pub(super) fn new(cx: &Rc<Context>) -> Self {
        Self {
            cx: Rc::clone(cx),
            hour: RefCell::default(),
        }
    }

    /// Returns the minutes of the last hour, the current one first.
    pub(super) fn last_hour(&self) -> Vec<Minute> {
        self.hour.borrow().minutes()
    }

    pub(super) fn counters(&self) -> Counters {
        let (config, snapshot, meters) =
            (self.cx.config(), self.cx.snapshot(), &self.cx.data.meters);
        let volumes = snapshot.volumes.iter().map(|(id, volume)| {
            let work = |kind| meters.requests(usize::from(id.0), kind);
            let requests = Requests {
                reads: tally(work(RequestKind::Read)),
                writes: tally(work(RequestKind::Write))
                    .plus(timed(&work(RequestKind::Zero).duration)),
            };
            (volume.name.to_string(), requests)
        });
        let peers = config.peers_of(self.cx.me).into_iter().map(|peer| {
            let since = snapshot.queues.unacknowledged_since[peer];
            let acknowledgements = Acknowledgements {
                done: timed(&meters.peer(peer).acknowledgement),
                // The batch may have been acknowledged since the snapshot.
                pending_nanos: if since == Time(0) {
                    0
                } else {
                    snapshot.at.since(since)
                },
            };
            (config.nodes[peer].name.clone(), acknowledgements)
        });
        Counters {
            time_ms: clock::now_ms(),
            volumes: volumes.collect(),
            journal: tally(meters.disk(DiskFile::Journal, DiskKind::Write)),
            disk_silent_nanos: snapshot.queues.disk_silent_nanos,
            slowed_nanos: meters.slowed_nanos.get(),
            peers: peers.collect(),
        }
    }

    /// Samples the meters until the daemon stops. `link` returns the state of a peer's connection.
    pub(super) async fn run(
        self: Rc<Self>,
        report: impl Fn() -> Rc<Status>,
        link: impl Fn(usize) -> LinkState,
    ) {
        self.cx.await_first_snapshot().await;
        let (mut before, mut slowness) = (self.counters(), Slowness::default());
        let mut pause = tick(TICK);
        while self.cx.node().role == NodeRole::Data && !self.cx.is_stopping() {
            pause.await;
            pause = tick(TICK);
            let (now, report) = (self.counters(), report());
            let interval = now.since(&before);
            before = now;
            let used = report
                .file_systems
                .iter()
                .flatten()
                .map(FileSystem::percent);
            let is_primary = report.role == Role::Primary;
            self.hour
                .borrow_mut()
                .add(&interval, is_primary, used.max());
            let suspects = slowness.suspects(&interval, &report);
            let congested = self.congested(suspects, &link).await;
            let findings = slowness.judge(&self.cx.config(), &interval, &report, &congested);
            self.cx.findings.set("slowness", findings);
        }
    }

    /// Returns those of `peers` whose bytes stay in the network for [`LINK_DELAY`]. A peer's kernel
    /// acknowledges segments sooner, however slow its disk or its `repld` is.
    async fn congested(
        &self,
        mut peers: Vec<String>,
        link: impl Fn(usize) -> LinkState,
    ) -> Vec<String> {
        if peers.is_empty() {
            return peers;
        }
        let config = self.cx.config();
        let sent_bytes = |peer| self.cx.data.meters.peer(peer).sent_bytes.get();
        let in_transit = async || {
            self.cx
                .worker
                .run(send_queues::in_transit)
                .await
                .unwrap_or_default()
        };
        let first = in_transit().await;
        let sent_before = Vec::from_iter((0..config.nodes.len()).map(sent_bytes));
        tokio::time::sleep(LINK_DELAY).await;
        let second = in_transit().await;
        let has_old_bytes = |name: &str| {
            let (peer, _) = config.node(name).ok()?;
            let socket = link(peer)
                .socket
                .filter(|socket| first.contains_key(socket))?;
            Some(*second.get(&socket)? > sent_bytes(peer).wrapping_sub(sent_before[peer]))
        };
        peers.retain(|name| has_old_bytes(name) == Some(true));
        peers
    }
}
