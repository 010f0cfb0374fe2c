//! A time in which this node is Primary. When the process has ended that had it, the others need not wait for its lease.

use std::sync::Arc;

use nbd_server::admin::remote;
use nbd_server::config::{Config, Node};

use super::news::Answer;
use super::process::Process;
use super::{Moment, say};

pub(super) struct Term {
    epoch: u64,
    process: Arc<Process>,
    lease_until: Moment,
}

impl Term {
    /// The one that a Primary's answer is about. `None` if it is not known who answered.
    pub(super) fn of(answer: Answer, lease_until: Moment) -> Option<Self> {
        Some(Self {
            epoch: answer.status.epoch,
            process: answer.process?,
            lease_until,
        })
    }

    /// Whether nobody can answer in it any more.
    pub(super) fn has_ended(&self) -> bool {
        self.process.has_ended()
    }

    /// Tells the other nodes so, if that is still of use to them.
    pub(super) fn tell_others(&self, config: &Config, node: &Node, now: Moment) {
        if now >= self.lease_until {
            return;
        }
        say("repld and the service have stopped: telling the peers not to wait for the lease");
        let epoch = self.epoch;
        for other in config.nodes.iter().filter(|other| other.name != node.name) {
            let (config, node, other) = (config.clone(), node.clone(), other.clone());
            let tell = move || {
                if let Err(error) = remote::tell_end(&config, &node, &other, epoch) {
                    say(&format!(
                        "could not tell a peer, which will wait for the lease: {error}"
                    ));
                }
            };
            // Without a thread it waits for the lease, as it would have.
            let _ = std::thread::Builder::new().name("term".into()).spawn(tell);
        }
    }
}
