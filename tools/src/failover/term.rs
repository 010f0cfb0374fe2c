//! A term of this node as Primary. Once the `repld` process that held the term has exited, the
//! peers need not wait for its lease to expire.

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
    /// Returns the term that a Primary's status describes, or `None` if the answering process could
    /// not be identified.
    pub(super) fn of(answer: Answer, lease_until: Moment) -> Option<Self> {
        Some(Self {
            epoch: answer.status.epoch,
            process: answer.process?,
            lease_until,
        })
    }

    /// Whether the `repld` process that held this term has exited.
    pub(super) fn has_ended(&self) -> bool {
        self.process.has_ended()
    }

    /// Notifies the peers that the term has ended, unless its lease has already expired.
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
            // If the thread cannot be spawned, the peer just waits for the lease to expire.
            let _ = std::thread::Builder::new().name("term".into()).spawn(tell);
        }
    }
}
