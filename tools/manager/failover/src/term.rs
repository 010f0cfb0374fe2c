//! A term of this node as Primary. Once the `repld` process that held the term has exited, the
//! peers need not wait for its lease to expire.

use std::sync::Arc;

use repl_cluster::admin::remote;
use repl_cluster::config::{Config, Node};
use repl_service::pidfd::Process;
use repl_service::warn;

use super::observe::Answer;

pub(super) struct Term {
    epoch: u64,
    process: Arc<Process>,
}

impl Term {
    /// Returns the term that a Primary's status describes, or `None` if the answering process could
    /// not be identified.
    pub(super) fn of(answer: &Answer) -> Option<Self> {
        Some(Self {
            epoch: answer.status.epoch,
            process: answer.process.clone()?,
        })
    }

    /// Returns the epoch if the `repld` process that held it has exited.
    pub(super) fn exited_epoch(&self) -> Option<u64> {
        self.process.has_ended().then_some(self.epoch)
    }
}

/// Notifies the peers that the process that held `epoch` has exited.
pub(super) fn report_exit(config: &Config, node: &Node, epoch: u64) {
    for other in config.nodes.iter().filter(|other| other.name != node.name) {
        let (config, node, other) = (config.clone(), node.clone(), other.clone());
        let tell = move || {
            if let Err(error) = remote::tell_end(&config, &node, &other, epoch) {
                warn(&format!(
                    "could not tell a peer, which will wait for the lease: {error}"
                ));
            }
        };
        // If the thread cannot be spawned, the peer just waits for the lease to expire.
        let _ = std::thread::Builder::new().name("term".into()).spawn(tell);
    }
}
