//! The interface through which readers get replacements for bad blocks.
//!
//! A block is *bad* if the store cannot return it, or returns contents that do not match its
//! checksum. The read repair mechanism implements [`Repairs`]; its users depend only on this file.

use std::ops::Range;

use super::peers::Peers;
use super::role::RoleView;
use super::store_reads::BlockBuffer;
use crate::disk::Disk;
use crate::env::Env;
use crate::memory::Memory;
use crate::store::block_set::BlockSet;
use crate::types::*;
use crate::wire::frame::Mend;

/// The reader that met a bad block. It decides how hard a copy is searched for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Demand {
    /// A client. Every read starts a new search.
    Client,
    /// A peer that repairs its own copy of the block. A recent failed search is not repeated, or
    /// two nodes with the same bad block would ask each other forever.
    PeerRepair,
    /// A peer in resync, which can continue with the checksum alone. It does not wait unless a node
    /// that is not in resync may have a copy.
    Resync,
}

/// The outcome of [`Repairs::fill`]. Blocks are identified by their index in the buffer.
#[derive(Default, Debug)]
pub(crate) struct Filled {
    /// Blocks that now hold a peer's copy.
    pub(crate) copied: BlockSet,
    /// Blocks of which no reachable node has a good copy.
    pub(crate) lost: BlockSet,
    /// Whether a search is still running, so that the reader must call again.
    pub(crate) is_pending: bool,
}

/// The state of the repair of one block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RepairState {
    InProgress,
    /// A good copy was written to the store.
    Repaired,
    /// No good copy was found, or the disk does not keep the block.
    Failed,
}

/// The parts of the node that a repair uses to ask peers for a copy.
pub(crate) struct RepairIo<'a, M: Memory> {
    pub(crate) env: &'a mut Env<M>,
    pub(crate) disk: &'a Disk<M>,
    pub(crate) peers: &'a mut Peers,
    pub(crate) role: RoleView,
}

/// Builds a [`RepairIo`] from the fields of the same names in a mechanism's context. A method could
/// not do this, because the caller borrows the context's `repairs` at the same time.
macro_rules! repair_io {
    ($cx:expr) => {
        &mut $crate::replica::common::repairs::RepairIo {
            env: $cx.env,
            disk: $cx.disk,
            peers: $cx.peers,
            role: $cx.role,
        }
    };
}
pub(crate) use repair_io;

/// Fetches good copies of bad blocks from peers. A finished repair stays visible until the end of
/// the turn.
pub(crate) trait Repairs<M: Memory> {
    /// Puts the copies that have arrived into `blocks`, and starts repairs of its other bad blocks.
    fn fill(
        &mut self,
        io: &mut RepairIo<'_, M>,
        blocks: &mut BlockBuffer<M::Buffer>,
        demand: Demand,
    ) -> Filled;

    /// Starts the repair of a bad block, if it needs one. Returns `false` if too many repairs are
    /// running; the caller must then try again later.
    fn start(&mut self, io: &mut RepairIo<'_, M>, volume: VolumeId, block: u64) -> bool;

    /// Replaces a block that a verification found to differ from the correct copy (C5). Does
    /// nothing if a newer record has changed the block since.
    fn replace(&mut self, io: &mut RepairIo<'_, M>, order: Mend);

    /// The state of a block's repair, if there is one.
    fn state(&self, volume: VolumeId, block: u64) -> Option<RepairState>;

    /// Whether any block in the range has a repair, in any state.
    fn overlaps(&self, volume: VolumeId, blocks: Range<u64>) -> bool;

    /// Resets the count of lost blocks, because a verification has found this node intact.
    fn forget_losses(&mut self);
}
