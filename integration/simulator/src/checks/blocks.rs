//! Checks that corrupt blocks never reach a peer, and that they are repaired if a good copy exists
//! (P6). The simulated disks record which blocks they have corrupted.

use std::collections::BTreeMap;
use std::ops::Range;

use replicator::journal::batch::block_crc;
use replicator::memory::Buffer;
use replicator::store::block_set::BlockSet;
use replicator::store::sums::{BlockSum, Table};
use replicator::types::*;
use replicator::wire::frame::Frame;

use super::log::LogChecker;
use crate::model::client::Request;
use crate::model::ids::volume_id;
use crate::model::memory::SimBuffer;
use crate::model::net::End;
use crate::model::node::Node;

/// The blocks that a node has requested from a peer.
#[derive(Clone, Debug)]
pub(crate) struct BlockRequest {
    pub(crate) volume: usize,
    pub(crate) blocks: Range<u64>,
}

/// The reply to a block request, for a read repair or for a resync.
pub(crate) struct BlockReply<'a> {
    token: u64,
    /// The record at which the blocks have these contents.
    through: Seq,
    /// The checksum of each requested block. Empty if the sender delivers nothing.
    pub(crate) sums: &'a [BlockSum],
    /// For a resync, the blocks whose data follows, and the blocks that are lost.
    pub(crate) resync: Option<(BlockSet, BlockSet)>,
}

impl<'a> BlockReply<'a> {
    /// Returns the reply that a frame carries, if any.
    pub(crate) fn of(frame: &'a Frame) -> Option<Self> {
        let (token, through, sums, resync) = match frame {
            Frame::Blocks(b) => (b.token, b.through, b.sums.as_slice(), None),
            Frame::Compared(b) => (
                b.token,
                b.through,
                b.sums.as_slice(),
                Some((b.given, b.lost)),
            ),
            _ => return None,
        };
        Some(Self {
            token,
            through,
            sums,
            resync,
        })
    }
}

/// The open block requests, by the requesting end and the token.
#[derive(Default)]
pub(crate) struct BlockTransfers(BTreeMap<(End, u64), BlockRequest>);

impl BlockTransfers {
    /// Records `frame` if it requests blocks.
    pub(crate) fn on_send(&mut self, end: End, frame: &Frame) {
        let (token, volume, first, count) = match frame {
            &Frame::BlocksAsk {
                token,
                volume,
                block,
                blocks,
            } => (token, volume, block, u64::from(blocks)),
            Frame::Compare(c) => (c.token, c.volume, c.block, c.sums.len() as u64),
            _ => return,
        };
        let request = BlockRequest {
            volume: usize::from(volume.0),
            blocks: first..first.saturating_add(count),
        };
        self.0.insert((end, token), request);
    }

    /// Checks that a reply matches the sender's log, and returns the request that it answers.
    pub(crate) fn on_reply(
        &mut self,
        sender: &Node,
        (conn, side): End,
        reply: &BlockReply<'_>,
        data: Option<&SimBuffer>,
        log: &LogChecker,
    ) -> Option<BlockRequest> {
        let request = self.0.remove(&((conn, 1 - side), reply.token));
        let (node, through) = (sender.index, reply.through.0);
        if log.excuses(sender) || reply.sums.is_empty() || through > log.journaled(node) {
            return request;
        }
        let BlockRequest { volume, blocks } = request.clone().expect("the blocks were requested");
        assert_eq!(
            reply.sums.len(),
            blocks.clone().count(),
            "a reply covers all blocks or none"
        );
        let (id, zeroes) = (volume_id(volume), [0; BLOCK_BYTES]);
        let mut delivered = 0;
        for ((at, block), &sum) in (0u32..).zip(blocks).zip(reply.sums) {
            let expected = log.crc_in_log(node, volume, block, through);
            if sum == BlockSum::LOST && reply.resync.is_some_and(|(_, lost)| lost.has(at)) {
                continue;
            }
            if reply.resync.is_some_and(|(given, _)| !given.has(at)) {
                // Without data, the checksum alone states what the target's block must be.
                let is_zero = sum == BlockSum::ZERO && expected == block_crc(id, block, &zeroes);
                assert!(
                    is_zero || sum == BlockSum::of_crc(expected),
                    "P6: node {node} sends a checksum for block {block} of volume {volume} that is not that of record {through}"
                );
                continue;
            }
            let bytes = data.map_or(zeroes.as_slice(), |d| {
                &d.bytes()[delivered * BLOCK_BYTES..][..BLOCK_BYTES]
            });
            delivered += 1;
            assert_eq!(
                block_crc(id, block, bytes),
                expected,
                "P6: node {node} sends contents for block {block} of volume {volume} that are not those of record {through}"
            );
            assert!(
                sum.admits(id, block, bytes),
                "P6: node {node} sends block {block} of volume {volume} with the wrong checksum"
            );
        }
        request
    }
}

/// Returns whether a block is corrupt and therefore differs from the log or cannot be verified.
pub(crate) fn is_bad(node: &Node, volume: usize, block: u64, log: &LogChecker) -> bool {
    let store = &node.disks.stores[volume];
    if block >= node.blocks(volume) || !store.is_corrupt(block) {
        return false;
    }
    let mut bytes = [0; BLOCK_BYTES];
    // If a resync reported the block as lost, the store may be correct by chance, but the node
    // cannot verify that.
    store.read(block, &mut bytes).is_err()
        || block_crc(volume_id(volume), block, &bytes)
            != log.crc_in_log(node.index, volume, block, node.view.applied.0)
        || stored_sum(node, volume, block) == BlockSum::LOST
}

fn stored_sum(node: &Node, volume: usize, block: u64) -> BlockSum {
    node.load_sums(Table::Stores, &node.volumes())
        .sum(volume_id(volume), block)
}

/// Returns whether a node has the correct block and can verify it. A disk that corrupted checksum
/// pages may hold an older checksum, which rejects the block.
fn has_good_copy(node: &Node, volume: usize, block: u64, log: &LogChecker) -> bool {
    let mut bytes = [0; BLOCK_BYTES];
    let is_readable = node.disks.stores[volume].read(block, &mut bytes).is_ok();
    let is_rejected = || {
        node.disks.sums.corruptions() > 0
            && !stored_sum(node, volume, block).admits(volume_id(volume), block, &bytes)
    };
    is_readable && !is_bad(node, volume, block, log) && !is_rejected()
}

/// Returns the data nodes that `node` shows as up to date.
fn up_to_date_peers<'a>(node: &'a Node, nodes: &'a [Node]) -> impl Iterator<Item = &'a Node> {
    nodes
        .iter()
        .filter(|n| !n.is_witness() && node.sees_up_to_date(n.index))
}

/// Returns whether a bad block excuses the failure of a request. If the cluster is `healthy`, it
/// does so only if no peer has a good copy.
pub(crate) fn excuses_error(request: &Request, nodes: &[Node], healthy: bool) -> bool {
    let (node, volume) = (&nodes[request.node], request.volume);
    let has_copy = |block: u64| {
        up_to_date_peers(node, nodes)
            .any(|n| !n.forked && !n.damage.severe && !n.is_suspect(volume, block..block + 1))
    };
    node.is_suspect(volume, request.blocks()) && !(healthy && request.blocks().all(has_copy))
}

/// Checks that no repairable block is still bad on a Primary whose volumes were read completely.
pub(crate) fn check_all_repaired(primary: &Node, nodes: &[Node], log: &LogChecker) {
    if primary.damage.severe {
        return;
    }
    for (volume, store) in primary.disks.stores.iter().enumerate() {
        let left = store.corrupt_blocks().find(|&block| {
            is_bad(primary, volume, block, log)
                && !store.is_worn(block)
                && up_to_date_peers(primary, nodes).any(|n| has_good_copy(n, volume, block, log))
        });
        assert!(
            left.is_none(),
            "P6: all of node {} was read, but block {left:?} of volume {volume} is still bad",
            primary.index
        );
    }
}
