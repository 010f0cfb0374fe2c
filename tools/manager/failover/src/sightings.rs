//! Asks the peers directly which node is Primary, and whether this node is fenced. This host's
//! `repld` cannot tell that while it is down. The lease depends on the answers, so they do not come
//! from a view of the cluster. A witness would push them later than these requests get them.

use std::sync::{Arc, Mutex, Weak};
use std::thread::Thread;
use std::time::Duration;

use data_path::reactor::priority;
use repl_base::system::mutex::lock;
use repl_base::system::step;
use repl_cluster::admin::client::Client;
use repl_cluster::admin::protocol::{Request, Response};
use repl_cluster::config::{Config, Node};
use supervisor::Sighting;

/// The pause between two status requests to a peer.
const PERIOD: Duration = Duration::from_millis(100);

type Latest = Mutex<Option<Sighting>>;

/// The latest answer of each peer. A peer's thread ends when its entry is dropped.
#[derive(Default)]
pub(super) struct Sightings(Vec<Arc<Latest>>);

impl Sightings {
    pub(super) fn follow(&mut self, are_needed: bool, config: &Config, node: &Node) {
        if !are_needed {
            self.0.clear();
        } else if self.0.is_empty() {
            for peer in config.nodes.iter().filter(|peer| peer.name != node.name) {
                let (config, node, peer) = (config.clone(), node.clone(), peer.clone());
                let latest = Arc::default();
                let shared = Arc::downgrade(&latest);
                self.0.push(latest);
                let reader = std::thread::current();
                // Without the thread, the peer counts as one that does not answer.
                let _ = step::spawn("sighting", move || {
                    poll(&config, &node, &peer, &shared, &reader)
                });
            }
        }
    }

    pub(super) fn latest(&self) -> Vec<Sighting> {
        let read = |latest: &Arc<Latest>| lock(latest).clone();
        self.0.iter().filter_map(read).collect()
    }
}

fn poll(config: &Config, node: &Node, peer: &Node, latest: &Weak<Latest>, reader: &Thread) {
    priority::raise_thread();
    let mut client = None;
    while let Some(latest) = latest.upgrade() {
        client = client.or_else(|| Client::connect_remote(config, node, peer).ok());
        if let Some(Ok(Response::Status(status))) =
            client.as_mut().map(|c| c.request(&Request::Status))
        {
            let me = status.peers.iter().find(|peer| peer.name == node.name);
            *lock(&latest) = Some(Sighting {
                epoch: status.epoch,
                primary: status.primary.clone(),
                is_fenced: me.is_some_and(|me| me.fenced == Some(true)),
            });
            reader.unpark();
        } else {
            client = None;
        }
        std::thread::sleep(PERIOD);
    }
}
