//! This node's view of the cluster: the latest reply of each peer, and the verdict on all nodes.
//!
//! The verdict never enters this node's report, so the verdicts cannot feed each other. The lease
//! does not depend on anything here.

mod closed;
mod feeds;
mod hardware;
mod repeated;
mod siblings;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use repl_cluster::admin::facts::topics::MOUNTS;
use repl_cluster::admin::remount::LastMounts;
use repl_cluster::admin::{Judgement, Role, Silence, SilenceKind, Status, path_faults};
use repl_cluster::host::alarms::alarm;

use crate::control::common::Context;
use crate::control::common::news::Sample;
use feeds::Feeds;
use hardware::Hardware;

/// The longest pause between two verdicts. Not every change of this node's report is announced.
const FULL_LOOK: Duration = Duration::from_secs(10);
/// The shortest pause, which lets a burst of changes pass.
const REST: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct Cluster {
    cx: Rc<Context>,
    feeds: Feeds,
    closed: RefCell<closed::Closed>,
    hardware: Rc<Hardware>,
    /// The latest verdict, and since when it has had its present faults.
    latest: RefCell<Option<(Sample, Instant)>>,
    handicap: Cell<u8>,
    last_mounts: RefCell<Option<LastMounts>>,
}

impl Cluster {
    pub(super) fn new(cx: &Rc<Context>) -> Self {
        Self {
            cx: Rc::clone(cx),
            feeds: Feeds::default(),
            closed: RefCell::default(),
            hardware: Hardware::load(&cx.node()),
            latest: RefCell::default(),
            handicap: Cell::default(),
            last_mounts: RefCell::default(),
        }
    }

    /// Returns the verdict, once all nodes have been asked.
    pub(super) fn latest(&self) -> Option<Sample> {
        Some(self.latest.borrow().as_ref()?.0.clone())
    }

    /// Returns how much this host differed from the last active one, which may be dead by now.
    pub(super) fn handicap(&self) -> u8 {
        self.handicap.get()
    }

    /// Returns the devices of the latest Primary among the peers, which may be dead by now.
    pub(super) fn last_mounts(&self) -> Option<LastMounts> {
        self.last_mounts.borrow().clone()
    }

    fn note_mounts(&self, peers: &[&Status]) {
        let primaries = peers.iter().filter(|peer| peer.role == Role::Primary);
        if let Some(primary) = primaries.max_by_key(|peer| peer.epoch)
            && let Some(devices) = primary.fact(&MOUNTS)
        {
            self.last_mounts.replace(Some(LastMounts {
                host: primary.node.clone(),
                epoch: primary.epoch,
                started_ms: primary.started_ms,
                devices,
            }));
        }
    }

    /// Adds the Primary's entries for the other Secondaries to this node's status.
    pub(super) fn complete(&self, own: &mut Status) {
        for (_, reply) in self.feeds.replies().values() {
            if let Ok(report) = &**reply {
                siblings::complete(own, report);
            }
        }
    }

    /// Returns the spare addresses at which a peer does not listen, or is yet to be asked about.
    pub(super) fn closed_addresses(&self) -> Vec<String> {
        let (config, replies, mut all) = (self.cx.config(), self.feeds.replies(), Vec::new());
        for index in config.peers_of(self.cx.me) {
            let (peer, reply) = (&config.nodes[index], replies.get(&index));
            let report = reply.and_then(|(_, reply)| (**reply).as_ref().ok());
            for &address in peer.spare_addresses() {
                let is_lacking = report.is_some_and(|report| closed::lacks(report, address));
                if self
                    .closed
                    .borrow_mut()
                    .explains(address, is_lacking, Instant::now())
                    || reply.is_none() && !peer.runs_repl_witness()
                {
                    all.push(address.to_string());
                }
            }
        }
        all
    }

    fn report_closed(&self, own: &Status, peers: &[&Status]) {
        let (config, mut findings) = (self.cx.config(), Vec::new());
        for report in peers {
            let node = config.node(&report.node).into_iter();
            let silent = node.flat_map(|(_, node)| closed::silent(own, node));
            for address in silent.filter(|address| closed::lacks(report, *address)) {
                findings.push(path_faults::not_configured(
                    &report.node,
                    &address.to_string(),
                ));
            }
        }
        self.cx.findings.set("closed addresses", findings);
    }

    /// Keeps the view current. `report` returns this node's report with its facts, and `on_peer`
    /// gets those of the peers.
    pub(super) async fn run(
        self: Rc<Self>,
        report: impl Fn() -> Status,
        on_peer: impl Fn(&Status),
    ) {
        let (mut changed, mut outlines) = (self.cx.changes.subscribe(), Vec::new());
        while !self.cx.is_stopping() {
            changed.mark_unchanged();
            let (config, own) = (self.cx.config(), report());
            self.feeds.follow(&config, self.cx.me, &own);
            let replies = self.feeds.replies();
            let peers = Vec::from_iter(
                replies
                    .values()
                    .filter_map(|(_, reply)| (**reply).as_ref().ok()),
            );
            peers.iter().copied().for_each(&on_peer);
            self.hardware.note(&self.cx, &peers);
            self.note_mounts(&peers);
            let new = Vec::from_iter(peers.iter().copied().chain([&own]).map(outline));
            if new != outlines {
                self.feeds.hurry();
            }
            outlines = new;
            self.cx
                .findings
                .set("cluster", repeated::findings(&config, &own, &peers));
            self.report_closed(&own, &peers);
            self.judge(&own, &replies);
            let judged_at = Instant::now();
            tokio::select! {
                _ = changed.changed() => {}
                () = self.feeds.changed() => {}
                () = alarm(judged_at + FULL_LOOK) => {}
            }
            if judged_at.elapsed() < REST {
                alarm(judged_at + REST).await;
            }
        }
    }

    fn judge(&self, own: &Status, replies: &feeds::Replies) {
        let (config, now) = (self.cx.config(), Instant::now());
        let reply = |index| match index == self.cx.me {
            true => Some(Ok(own)),
            false => replies.get(&index).map(|(_, reply)| (**reply).as_ref()),
        };
        let verdict = Judgement::new(&config, &Vec::from_iter((0..config.nodes.len()).map(reply)));
        if let Some(handicap) = verdict.handicap_of(&own.node)
            && self.handicap.replace(handicap) != handicap
        {
            self.cx.changes.announce();
        }
        let last = self
            .latest
            .take()
            .filter(|(last, _)| agree(&last.verdict, &verdict));
        if replies.len() == config.peers_of(self.cx.me).len() {
            if last.is_none() {
                self.cx.changes.announce();
            }
            let since = last.map_or(now, |(_, since)| since);
            // A refusal stands until the next attempt, which can be minutes away.
            let stands = |why: &Silence| why.kind == SilenceKind::Refused;
            let renewed = replies
                .values()
                .filter(|(_, reply)| !(**reply).as_ref().is_err_and(stands));
            let oldest = renewed.map(|(at, _)| *at).min().unwrap_or(now);
            let is_blind =
                verdict.serves.is_none() && replies.values().all(|(_, reply)| reply.is_err());
            self.latest.replace(Some((
                Sample {
                    at: oldest.max(since),
                    verdict,
                    is_blind,
                },
                since,
            )));
        }
    }
}

/// The parts of a report whose change may have changed the other nodes too.
fn outline(report: &Status) -> impl PartialEq + use<> {
    let links = Vec::from_iter(report.peers.iter().map(|peer| peer.connection));
    (
        report.health,
        report.primary.clone(),
        report.findings.len(),
        links,
    )
}

fn agree(one: &Judgement, other: &Judgement) -> bool {
    one.health == other.health
        && one
            .faults()
            .map(|c| &c.code)
            .eq(other.faults().map(|c| &c.code))
}
