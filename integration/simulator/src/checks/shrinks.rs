//! Presents commands that shrink or remove a volume to the oracle as writes of zeroes. Blocks that
//! were cut off must read as zeroes if they come back, regardless of the device's contents.

use std::collections::BTreeMap;
use std::ops::Range;

use super::oracle::Oracle;
use crate::model::content::UNITS_PER_BLOCK;
use crate::model::node::Node;

/// The open commands that cut blocks off a volume, by id: the node and the oracle's stamp.
#[derive(Default)]
pub(crate) struct Shrinks(BTreeMap<u64, (usize, u64)>);

impl Shrinks {
    /// Records that command `id` at `node` cuts `blocks` off a volume, if it takes effect.
    pub(crate) fn on_command(
        &mut self,
        node: usize,
        id: u64,
        volume: usize,
        blocks: Range<u64>,
        now: u64,
        oracle: &mut Oracle,
    ) {
        let units = blocks.start * UNITS_PER_BLOCK..blocks.end * UNITS_PER_BLOCK;
        self.0
            .insert(id, (node, oracle.begin_write(volume, units, true, now)));
    }

    /// Records the reply to a command. A command that failed may still take effect.
    pub(crate) fn on_reply(
        &mut self,
        node: &Node,
        id: u64,
        succeeded: bool,
        now: u64,
        oracle: &mut Oracle,
    ) {
        match self.0.remove(&id) {
            Some((_, stamp)) if succeeded => oracle.acknowledge(stamp, now),
            Some((_, stamp)) => oracle.mark_in_doubt(stamp, node.term),
            None => {}
        }
    }

    /// Marks the open commands of a crashed node as in doubt.
    pub(crate) fn on_crash(&mut self, node: &Node, oracle: &mut Oracle) {
        self.0.retain(|_, &mut (at, stamp)| {
            if at == node.index {
                oracle.mark_in_doubt(stamp, node.term);
            }
            at != node.index
        });
    }
}
