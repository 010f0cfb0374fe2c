//! Holds the latest state of every node, and tracks whether a browser is showing the page.

use std::sync::Arc;
use std::time::Duration;

use repl_cluster::admin::activity::Minute;
use repl_cluster::admin::points::Offer;
use repl_cluster::admin::{Silence, Status};
use repl_cluster::config::{Config, Node};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::facts::Facts;

/// How long the nodes are polled after the last request of a browser.
const VIEW_LASTS: Duration = Duration::from_secs(15);
/// How long the first request waits for the nodes' answers.
const FIRST_ANSWERS: Duration = Duration::from_millis(1500);

/// The latest poll results for one node. A field is `None` until its first result arrives.
#[derive(Debug, Clone, Default)]
pub(super) struct NodeInfo {
    /// The status report from the node's `repld`, or the reason why the request failed.
    pub(super) disk: Option<Result<Arc<Status>, Silence>>,
    /// The report from the node's web server, or the reason why the request failed.
    pub(super) host: Option<Result<Arc<Facts>, String>>,
    /// The node's I/O by minute, each with its age in minutes. A restart can repeat an age.
    pub(super) last_hour: Arc<[(usize, Minute)]>,
    /// The node's I/O in the last seconds. `None` unless it is Primary.
    pub(super) now: Option<Minute>,
    /// The node's undo points. `None` also while its status shows no undo file.
    pub(super) points: Option<Offer>,
}

/// The latest state of every node, in config order.
pub(super) struct Board {
    pub(super) config: Config,
    /// The index of this host's node in the config.
    pub(super) me: usize,
    infos: watch::Sender<Vec<NodeInfo>>,
    viewed: watch::Sender<Viewed>,
}

/// A period in which browsers show the page. Nodes are polled only during such a period.
#[derive(Clone, Copy)]
struct Viewed {
    since: Instant,
    until: Instant,
}

impl Board {
    pub(super) fn new(config: Config, me: usize) -> Self {
        let infos = vec![NodeInfo::default(); config.nodes.len()];
        let (since, until) = (Instant::now(), Instant::now());
        Self {
            config,
            me,
            infos: watch::Sender::new(infos),
            viewed: watch::Sender::new(Viewed { since, until }),
        }
    }

    pub(super) fn node(&self) -> &Node {
        &self.config.nodes[self.me]
    }

    /// Returns the current state of all nodes, and keeps them polled for a while.
    pub(super) async fn view(&self) -> Vec<NodeInfo> {
        let (now, mut viewed) = (Instant::now(), *self.viewed.borrow());
        if viewed.until <= now {
            // The last answers may be days old.
            self.infos
                .send_modify(|infos| infos.fill(NodeInfo::default()));
            viewed.since = now;
        }
        viewed.until = now + VIEW_LASTS;
        self.viewed.send_replace(viewed);
        let is_known = |(node, info): (&Node, &NodeInfo)| {
            info.disk.is_some() && (info.host.is_some() || node.runs_repl_witness())
        };
        let mut infos = self.infos.subscribe();
        let known = infos.wait_for(|infos| self.config.nodes.iter().zip(infos).all(is_known));
        // Slower answers come with a later update.
        let _ = timeout_at(viewed.since + FIRST_ANSWERS, known).await;
        self.infos.borrow().clone()
    }

    /// Waits until a browser shows the page.
    pub(super) async fn is_wanted(&self) {
        let mut viewed = self.viewed.subscribe();
        // The board owns the sender, so the wait cannot fail.
        let _ = viewed
            .wait_for(|viewed| Instant::now() < viewed.until)
            .await;
    }

    /// Returns the stored state of `node`.
    pub(super) fn info(&self, node: usize) -> NodeInfo {
        self.infos.borrow()[node].clone()
    }

    /// Applies `change` to the stored state of `node`.
    pub(super) fn note(&self, node: usize, change: impl FnOnce(&mut NodeInfo)) {
        self.infos.send_modify(|infos| change(&mut infos[node]));
    }
}
