//! What is known of every node, and whether anybody looks at it.

use std::sync::Arc;
use std::time::Duration;

use nbd_server::admin::Report;
use nbd_server::config::{Config, Node};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::facts::Facts;

/// How long the nodes are polled after the last request of a browser.
const VIEW_LASTS: Duration = Duration::from_secs(15);
/// How long the first request waits for the nodes' answers.
const FIRST_ANSWERS: Duration = Duration::from_millis(1500);

/// What is known of a node; of what was not asked yet, nothing.
#[derive(Debug, Clone, Default)]
pub(super) struct NodeInfo {
    /// What its `repld` says, or why it says nothing.
    pub(super) disk: Option<Result<Arc<Report>, String>>,
    /// What its host says of itself, or why it says nothing.
    pub(super) host: Option<Result<Arc<Facts>, String>>,
}

/// What is known of every node, in the order of the config.
pub(super) struct Board {
    pub(super) config: Config,
    /// The node of this host.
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
        let is_known = |info: &NodeInfo| info.disk.is_some() && info.host.is_some();
        let mut infos = self.infos.subscribe();
        let known = infos.wait_for(|infos| infos.iter().all(is_known));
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

    /// Takes note of something about a node.
    pub(super) fn note(&self, node: usize, change: impl FnOnce(&mut NodeInfo)) {
        self.infos.send_modify(|infos| change(&mut infos[node]));
    }
}
