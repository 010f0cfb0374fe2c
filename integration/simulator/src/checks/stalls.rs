//! Recognizes a resync that is stalled by a bad block on its source.
//!
//! If no working node has a good copy, the resync cannot end. Its target then does not count, and a
//! majority that needs the target can neither promote nor commit. That excuses the cluster, but
//! only with evidence: the last reply to the request was empty, one of the blocks is bad, and no
//! other connected node can supply it.

use replicator::view::ReplicationState;

use super::blocks::BlockRequest;
use super::log::LogChecker;
use crate::model::node::Node;

/// A resync request whose last reply was empty.
struct EmptyReply {
    at: u64,
    source: usize,
    target: usize,
    request: BlockRequest,
}

/// The resync requests whose last replies were empty.
#[derive(Default)]
pub(crate) struct Stalls(Vec<EmptyReply>);

impl Stalls {
    /// Records the reply to a resync request. It supersedes earlier replies for the same blocks.
    pub(crate) fn on_reply(
        &mut self,
        source: usize,
        target: usize,
        request: BlockRequest,
        is_empty: bool,
        at: u64,
    ) {
        self.0.retain(|old| {
            (old.target, old.request.volume) != (target, request.volume)
                || old.request.blocks.end <= request.blocks.start
                || request.blocks.end <= old.request.blocks.start
        });
        if is_empty {
            self.0.push(EmptyReply {
                at,
                source,
                target,
                request,
            });
        }
    }

    /// Returns whether a resync among the `working` nodes has been refused a block since time
    /// `since`, and none of those nodes has a good copy.
    pub(crate) fn is_stalled(
        &self,
        working: &[usize],
        since: u64,
        nodes: &[Node],
        log: &LogChecker,
    ) -> bool {
        self.0.iter().any(|reply| {
            let (source, volume) = (&nodes[reply.source], reply.request.volume);
            let is_lost = |block: u64| {
                let mut others = working.iter().filter(|&&n| n != reply.source);
                source.is_suspect(volume, block..block + 1)
                    && !others.any(|&n| can_supply(&nodes[n], source, volume, block, log))
            };
            reply.at >= since
                && nodes[reply.target].resync.active
                && working.contains(&reply.source)
                && working.contains(&reply.target)
                && reply.request.blocks.clone().any(is_lost)
        })
    }
}

/// Returns whether `peer` has a copy of a block that `source` can use. If an uncommitted record
/// changes the block, peers have only the newer contents.
fn can_supply(peer: &Node, source: &Node, volume: usize, block: u64, log: &LogChecker) -> bool {
    let contents = |through| log.crc_in_log(source.index, volume, block, through);
    !peer.is_witness()
        && source
            .peer(peer.index)
            .is_some_and(|p| p.replication != ReplicationState::Off)
        && !peer.forked
        && !peer.resync.active
        && !peer.damage.severe
        && !peer.damage.wiped
        && !peer.is_suspect(volume, block..block + 1)
        && contents(source.view.committed.0) == contents(log.journaled(source.index))
}

/// Returns whether a resync may be waiting for a bad block on the Primary, while the record that
/// overwrites that block cannot commit without the resync.
pub(crate) fn may_be_deadlocked(primary: &Node, nodes: &[Node]) -> bool {
    nodes.iter().any(|n| !n.is_witness() && n.resync.active)
        && primary.view.admitted > primary.view.committed
        && primary.has_corruption()
}
