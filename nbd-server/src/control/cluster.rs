//! Judges the whole cluster for `[notify]` and the metrics, as `replctl status --all` does.
//!
//! Some faults show only when the reports of several nodes are compared, or when a new connection
//! is opened. The result never enters this node's report, so the verdicts cannot feed each other.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::admin::client::Client;
use crate::admin::protocol::{Request, Response};
use crate::admin::remote::OLDER_PAUSE;
use crate::admin::{Judgement, Report, Silence, SilenceKind};
use crate::config::Config;
use crate::control::common::Context;
use crate::control::common::news::Sample;

/// The pause between two queries grows by this much while nothing changes.
const TICK: Duration = Duration::from_secs(1);
/// The longest pause between two queries. Each costs one handshake with every node.
const PAUSE_MAX: Duration = Duration::from_secs(15);
/// The pause before a node that has refused a query gets the next one. It may log each refusal.
const REFUSED_PAUSE: Duration = Duration::from_secs(60);

/// The refusals that stand in for a query, by node index, each with its expiry.
type Refusals = BTreeMap<usize, (Instant, Silence)>;

/// The latest verdict.
#[derive(Debug)]
pub(super) struct Cluster {
    cx: Rc<Context>,
    latest: RefCell<Option<Sample>>,
}

impl Cluster {
    pub(super) fn new(cx: &Rc<Context>) -> Self {
        Self {
            cx: Rc::clone(cx),
            latest: RefCell::default(),
        }
    }

    pub(super) fn latest(&self) -> Option<Sample> {
        self.latest.borrow().clone()
    }

    /// Keeps the verdict current while the config has a reader for it.
    pub(super) async fn run(self: Rc<Self>, report: impl Fn() -> Report) {
        let mut changed = self.cx.changes.subscribe();
        let (mut pause, mut refusals) = (Duration::ZERO, Refusals::new());
        while !self.cx.is_stopping() {
            if self.cx.config().notify.is_none() && self.cx.node().metrics_listen.is_none() {
                self.latest.take();
                let _ = changed.changed().await;
                continue;
            }
            let own = report();
            let state = outline(&own);
            let sample = self.query(own, &mut refusals).await;
            let is_same = self
                .latest()
                .is_some_and(|last| agree(&last.verdict, &sample.verdict));
            self.latest.replace(Some(sample));
            pause = if is_same {
                PAUSE_MAX.min(pause + TICK)
            } else {
                TICK
            };
            let due = Instant::now() + pause;
            while Instant::now() < due {
                tokio::time::sleep(TICK).await;
                if outline(&report()) != state {
                    refusals.clear();
                    pause = Duration::ZERO;
                    break;
                }
            }
        }
    }

    async fn query(&self, own: Report, refusals: &mut Refusals) -> Sample {
        let (at, config, me) = (Instant::now(), self.cx.config(), self.cx.me);
        refusals.retain(|_, (until, _)| at < *until);
        let mut replies = vec![None; config.nodes.len()];
        let mut queries = tokio::task::JoinSet::new();
        for peer in config.peers_of(me) {
            replies[peer] = refusals.get(&peer).map(|(_, why)| Err(why.clone()));
            if replies[peer].is_none() {
                let (cx, config) = (Rc::clone(&self.cx), Arc::clone(&config));
                let job = move || (peer, ask(&config, me, peer));
                queries.spawn_local(async move { cx.worker.run(job).await });
            }
        }
        // A node counts as not asked if its query got no thread.
        for (peer, reply) in queries.join_all().await.into_iter().flatten() {
            if let Err(why) = &reply
                && let Some(pause) = pause_after(why.kind)
            {
                refusals.insert(peer, (at + pause, why.clone()));
            }
            replies[peer] = Some(reply);
        }
        let is_alone = replies.iter().flatten().all(Result::is_err);
        replies[me] = Some(Ok(own));
        let replies = replies
            .iter()
            .map(|reply| reply.as_ref().map(Result::as_ref));
        let verdict = Judgement::new(&config, &Vec::from_iter(replies));
        let is_blind = is_alone && verdict.serves.is_none();
        Sample {
            at,
            verdict,
            is_blind,
        }
    }
}

fn pause_after(kind: SilenceKind) -> Option<Duration> {
    match kind {
        SilenceKind::Older => Some(OLDER_PAUSE),
        SilenceKind::Refused => Some(REFUSED_PAUSE),
        _ => None,
    }
}

/// Queries a peer. This blocks.
fn ask(config: &Config, me: usize, peer: usize) -> Result<Report, Silence> {
    let mut client = Client::query_remote(config, &config.nodes[me], &config.nodes[peer])?;
    match client.request(&Request::Status)? {
        Response::Status(report) => Ok(*report),
        Response::Error(error) => Err(error.message.into()),
        _ => Err("the answer is not a status".to_owned().into()),
    }
}

/// The parts of this node's report whose change calls for a new verdict.
fn outline(own: &Report) -> impl PartialEq + use<> {
    let links = Vec::from_iter(own.peers.iter().map(|peer| peer.connection));
    (own.health, own.primary.clone(), own.findings.len(), links)
}

fn agree(one: &Judgement, other: &Judgement) -> bool {
    one.health == other.health
        && one
            .faults()
            .map(|c| &c.code)
            .eq(other.faults().map(|c| &c.code))
}
