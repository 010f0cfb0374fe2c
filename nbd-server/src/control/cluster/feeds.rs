//! Decides which peers this node follows, and runs a thread for each.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::thread::Thread;
use std::time::{Duration, Instant};

use repl_cluster::admin::client::Client;
use repl_cluster::admin::feed::{self, Pace, Reply};
use repl_cluster::admin::{Role, Status};
use repl_cluster::config::{Config, Node, NodeRole};
use repl_cluster::host::threads::{lock, spawn};
use tokio::sync::Notify;

/// The pace for alerts and metrics, which also report a node that accepts no new connection.
const FOR_ALERTS: Pace = Pace {
    push: Some(Duration::from_secs(5)),
    renewal: Duration::from_secs(15),
    pause_max: Duration::from_secs(15),
    refused_pause: Duration::from_secs(60),
};
const QUIET: Pace = Pace {
    renewal: Duration::MAX,
    pause_max: Duration::from_secs(30),
    ..FOR_ALERTS
};

/// A reply, and when it arrived.
type Latest = (Instant, Arc<Reply>);
/// The latest replies, by the index of the node.
pub(super) type Replies = BTreeMap<usize, Latest>;

/// One peer's thread, which ends after this is dropped.
#[derive(Debug)]
struct Feed {
    config: Arc<Config>,
    pace: Pace,
    is_connected: bool,
    latest: Arc<Mutex<Option<Latest>>>,
    thread: Thread,
}

impl Feed {
    fn latest(&self) -> Option<Latest> {
        lock(&self.latest).clone()
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.latest = Arc::default();
        self.thread.unpark();
    }
}

#[derive(Debug, Default)]
pub(super) struct Feeds {
    all: RefCell<BTreeMap<usize, Feed>>,
    arrived: Arc<Notify>,
    /// The peers that this Primary has seen unprotected. Only beside a protected Primary can that change.
    unprotected: RefCell<BTreeSet<usize>>,
}

/// Returns how to follow `peer`, unless no part of this node uses its replies.
fn pace(
    config: &Config,
    me: &Node,
    own: &Status,
    peer: &Node,
    may_be_protected: bool,
) -> Option<Pace> {
    let is_needed = if peer.runs_repl_witness() {
        own.role == Role::Primary
    } else {
        let has_sibling = own
            .peers
            .iter()
            .any(|other| other.name != peer.name && own.reaches(&other.name));
        // A protected host waits for the disk that an unprotected Primary has.
        let may_be_in_the_way = own.role == Role::Primary && may_be_protected;
        let is_compared = config.service.is_some() || me.backup().is_some() || may_be_in_the_way;
        has_sibling && own.primary.as_ref() == Some(&peer.name)
            || is_compared && [me.role, peer.role] == [NodeRole::Data; 2]
            || super::closed::silent(own, peer).next().is_some()
    };
    let pace = match config.notify.is_some() || me.metrics_listen.is_some() {
        true => FOR_ALERTS,
        false => (is_needed && own.reaches(&peer.name)).then_some(QUIET)?,
    };
    // `repl-witness` serves many clusters, and each standing connection costs it memory.
    Some(Pace {
        push: pace.push.filter(|_| !peer.runs_repl_witness()),
        ..pace
    })
}

impl Feeds {
    /// Starts and ends threads. A feed starts again when the replication link changes, because its
    /// own connection may then be dead too.
    pub(super) fn follow(&self, config: &Arc<Config>, me: usize, own: &Status) {
        let (mut before, mut unprotected) = (self.all.take(), self.unprotected.borrow_mut());
        for index in config.peers_of(me) {
            let peer = &config.nodes[index];
            let is_connected = own.reaches(&peer.name);
            let latest = before.get(&index).and_then(Feed::latest);
            let report = latest
                .as_ref()
                .and_then(|(_, reply)| (**reply).as_ref().ok());
            let was_unprotected = unprotected.remove(&index);
            let is_unprotected = report.map_or(was_unprotected, Status::is_unprotected);
            unprotected.extend(
                (is_unprotected && is_connected && own.role == Role::Primary).then_some(index),
            );
            let Some(pace) = pace(config, &config.nodes[me], own, peer, !is_unprotected) else {
                continue;
            };
            let feed = match before.remove(&index) {
                Some(feed)
                    if Arc::ptr_eq(&feed.config, config)
                        && (feed.pace, feed.is_connected) == (pace, is_connected) =>
                {
                    Some(feed)
                }
                old => {
                    let latest = Arc::new(Mutex::new(old.and_then(|feed| feed.latest())));
                    // Without a thread the peer counts as not asked, until the next attempt.
                    let thread = self.spawn(config, (me, index), pace, &latest);
                    thread.map(|thread| Feed {
                        config: Arc::clone(config),
                        pace,
                        is_connected,
                        latest,
                        thread,
                    })
                }
            };
            self.all.borrow_mut().extend(feed.map(|feed| (index, feed)));
        }
    }

    fn spawn(
        &self,
        config: &Arc<Config>,
        (me, peer): (usize, usize),
        pace: Pace,
        latest: &Arc<Mutex<Option<Latest>>>,
    ) -> Option<Thread> {
        let (config, latest, arrived) = (
            Arc::clone(config),
            Arc::downgrade(latest),
            Arc::clone(&self.arrived),
        );
        let work = move || {
            let connect = || match latest.strong_count() {
                0 => Err("the feed has ended".to_owned().into()),
                _ => Client::query_remote(&config, &config.nodes[me], &config.nodes[peer]),
            };
            feed::follow(pace, connect, |mut reply| {
                // A stranger's witness must not pass for a host.
                if reply
                    .as_ref()
                    .is_ok_and(|report| report.node != config.nodes[peer].name)
                {
                    reply = Err("it sends the status of another node".to_owned().into());
                }
                let Some(latest) = latest.upgrade() else {
                    return false;
                };
                *lock(&latest) = Some((Instant::now(), Arc::new(reply)));
                arrived.notify_one();
                true
            });
        };
        Some(spawn("feed", work).ok()?.thread().clone())
    }

    pub(super) fn replies(&self) -> Replies {
        self.all
            .borrow()
            .iter()
            .filter_map(|(index, feed)| Some((*index, feed.latest()?)))
            .collect()
    }

    /// Ends the pauses between queries.
    pub(super) fn hurry(&self) {
        for feed in self.all.borrow().values() {
            feed.thread.unpark();
        }
    }

    /// Waits for a new reply.
    pub(super) async fn changed(&self) {
        self.arrived.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::testing::{Bench, until};
    use crate::fixtures::scene::Scene;

    #[test]
    fn a_peer_is_followed_only_if_its_replies_are_used() {
        for (more, me, lost, expected) in [
            ("", "a", "", "x"),
            ("", "b", "", "a"),
            ("", "b", "x", ""),
            ("[service]\nmount = { db = '/srv/pbx' }", "a", "x", "b"),
            ("[notify]\ncommand = '/n'", "b", "x", "ax"),
        ] {
            let mut scene = Scene::with("abx", more);
            if !lost.is_empty() {
                scene.cut(me, lost);
            }
            let (config, own) = (&scene.config.clone(), scene.report(me));
            let me = config.node(me).unwrap().1;
            let peers = config
                .nodes
                .iter()
                .filter(|peer| *peer != me && pace(config, me, own, peer, false).is_some());
            assert_eq!(String::from_iter(peers.map(|peer| &*peer.name)), expected);
        }
    }

    #[test]
    fn a_primary_follows_a_host_until_it_has_seen_that_it_is_not_protected() {
        let (mut scene, feeds) = (Scene::new("abc"), Feeds::default());
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        for node in &mut scene.config.nodes {
            node.address = silent.local_addr().unwrap();
        }
        let config = Arc::new(scene.config.clone());
        let followed = |scene: &mut Scene| {
            feeds.follow(&config, 0, scene.report("a"));
            Vec::from_iter(feeds.all.borrow().keys().copied())
        };
        assert_eq!(followed(&mut scene), [1, 2]);
        for (index, digest) in [(1, None), (2, Some(7))] {
            let file = serde_json::json!({
                "sections": {}, "service_keys": {}, "not_loaded": [], "step": "idle", "storage_digest": digest
            });
            let mut report = scene.report(&config.nodes[index].name).clone();
            report
                .facts
                .insert(Default::default())
                .insert("config-file", Duration::ZERO, Ok(file));
            let reply = Arc::new(Ok(report));
            *lock(&feeds.all.borrow()[&index].latest) = Some((Instant::now(), reply));
        }
        assert_eq!([followed(&mut scene), followed(&mut scene)], [[2], [2]]);
        scene.report("a").role = Role::Secondary;
        followed(&mut scene);
        scene.report("a").role = Role::Primary;
        assert_eq!(followed(&mut scene), [1, 2]);
    }

    #[test]
    fn a_peer_that_closes_the_connection_is_silent_until_it_is_no_longer_followed() {
        let (mut scene, feeds) = (Scene::new("abc"), Feeds::default());
        let primary = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        scene.config.nodes[0].address = primary.local_addr().unwrap();
        std::thread::spawn(move || primary.incoming().for_each(drop));
        let config = Arc::new(scene.config.clone());
        feeds.follow(&config, 1, scene.report("b"));
        Bench::new(1).run(until(|| {
            feeds
                .replies()
                .get(&0)
                .is_some_and(|(_, reply)| reply.is_err())
        }));
        scene.cut("a", "b");
        feeds.follow(&config, 1, scene.report("b"));
        assert!(feeds.replies().is_empty());
    }
}
