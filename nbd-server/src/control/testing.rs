//! A bench for the unit tests of one part. It has no listening socket and no other part, and the
//! test plays the data thread.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use data_path::channel::{self, DataEnd, Snapshot, ToData};
use repl_cluster::admin::{AdminError, Code, EventKind};
use repl_cluster::config::Config;
use repl_cluster::host::clock::now as boottime;
use repl_cluster::node::history::{self, Writer};
use repl_cluster::tls::identity::Identity;
use repl_cluster::tls::secret::Secret;
use replicator::io::AdminCommand;
use replicator::types::NodeId;
use replicator::view::{ConnectionState, Membership, PeerView, Role};

use super::common::{Context, Subject, resource_event};
use super::runtime::Runtime;
use crate::fixtures::Site;

pub(super) const WAIT: Duration = Duration::from_secs(30);

/// The surroundings of node `a`, which has the volume `db`.
pub(super) struct Bench {
    pub(super) cx: Rc<Context>,
    pub(super) data: DataEnd,
    pub(super) site: Site,
}

/// Returns a connected full member.
pub(super) fn peer(node: u8, role: Role) -> PeerView {
    PeerView {
        node: NodeId(node),
        role,
        connection: ConnectionState::Connected,
        membership: Membership::Full,
        ..PeerView::default()
    }
}

/// Lets the spawned tasks run until they wait.
pub(super) async fn settle() {
    for _ in 0..4 {
        tokio::task::yield_now().await;
    }
}

/// Waits for a condition. [`Bench::run`] sets the time limit.
pub(super) async fn until(is: impl Fn() -> bool) {
    while !is() {
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

impl Bench {
    /// Sets up a resource with up to three nodes. The data thread has published its first snapshot.
    pub(super) fn new(nodes: usize) -> Self {
        let site = Site::new(&"abc"[..nodes]);
        let (end, data) = channel::connect().unwrap();
        let events = Writer::start(site.node()).ok();
        let cx = Rc::new(Context::new(
            site.config.clone().into(),
            0,
            end.data,
            events,
        ));
        let bench = Self { cx, data, site };
        bench.publish(|snapshot| snapshot.volumes = Arc::new(bench.site.volumes()));
        bench
    }

    /// Changes the active config, as a reload does.
    pub(super) fn configure(&self, change: impl FnOnce(&mut Config)) {
        let mut config = Config::clone(&self.cx.config());
        change(&mut config);
        self.cx.set_config(config.into());
        self.cx.changes.announce();
    }

    /// Returns the input of a periodic check, with the status of a healthy Primary.
    pub(super) fn subject(&self) -> Subject {
        let (config, node) = (self.cx.config(), self.cx.node());
        let mut status = crate::fixtures::example();
        (status.node, status.primary) = ("a".into(), Some("a".into()));
        status.peers[0].name = "b".into();
        Subject {
            config,
            node,
            status,
        }
    }

    /// Returns the codes of the current findings.
    pub(super) fn codes(&self) -> Vec<Code> {
        let findings = self.cx.findings.current(Instant::now());
        findings.iter().map(|finding| finding.code).collect()
    }

    /// Returns the keys of each change that the history has got so far.
    pub(super) async fn recorded(&self) -> Vec<String> {
        // The writer keeps the order, so all earlier events are saved once this one is.
        self.cx.history.keep(resource_event("end", BTreeMap::new()));
        let read = || history::read_since(self.site.node(), UNIX_EPOCH).unwrap();
        until(|| read().iter().any(|event| event.name == "end")).await;
        let changes = read()
            .into_iter()
            .filter(|e| e.kind == EventKind::Change && e.name != "end");
        changes
            .map(|event| Vec::from_iter(event.changes.into_keys()).join(" "))
            .collect()
    }

    /// Returns the identity that this node has with a new secret.
    pub(super) fn identity(&self) -> Identity {
        let (config, secret) = (self.cx.config(), Secret::generate().unwrap());
        std::fs::write(self.site.path("pbx.secret"), secret.text()).unwrap();
        Identity::load(&config, &config.nodes[0]).unwrap().unwrap()
    }

    pub(super) fn publish(&self, change: impl FnOnce(&mut Snapshot)) {
        let mut snapshot = self.data.snapshot.lock().unwrap();
        snapshot.at = boottime();
        change(&mut snapshot);
        self.cx.changes.announce();
    }

    /// Runs `work`, while every command succeeds.
    pub(super) fn run<T>(&self, work: impl Future<Output = T>) -> T {
        self.run_with(|_| Ok(()), work)
    }

    /// Runs `work`, while `core` answers the commands. Other messages are discarded whenever `work`
    /// waits.
    pub(super) fn run_with<T>(
        &self,
        mut core: impl FnMut(AdminCommand) -> Result<(), AdminError>,
        work: impl Future<Output = T>,
    ) -> T {
        let answer_commands = async {
            loop {
                for message in self.data.receiver.try_iter() {
                    if let ToData::Command { command, answer } = message {
                        let _ = answer.send(core(command));
                    }
                }
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        Runtime::new().unwrap().block_on(async {
            tokio::select! {
                biased;
                result = work => result,
                _ = tokio::time::timeout(WAIT, answer_commands) => panic!("the work does not end"),
            }
        })
    }
}
