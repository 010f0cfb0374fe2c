//! Bad blocks: a store does not give back what was written there, or it gives nothing. A peer's copy takes its place, and whoever reads the
//! block has that. Where no peer has a good copy whoever asked gets an error for that block, and nothing else is harmed.
//!
//! Which of the two is wrong, the store or the table of checksums, is for the peer's copy to say: it is right if it fits a
//! sum that is beyond doubt here, and also if the peer has everything up to the newest change of that neighbourhood that is
//! known here, and nothing newer.

use super::Replica;
use super::patches::{Helpers, Need, PATCHES_MAX, PATIENCE_NS, Patch, Right, State, bit, each};
use super::peers::state::Peer;
use super::reads::BlockBuffer;
use crate::disk;
use crate::memory::{Buffer, Memory};
use crate::store::block_set::BlockSet;
use crate::store::extents::Extent;
use crate::store::sums::{BlockSum, GROUP_BLOCKS};
use crate::types::*;
use crate::wire::frame::{Blocks, Frame, Mend};

/// So many bad blocks are told of one by one.
const TOLD_MAX: u64 = 20;

const _: () =
    assert!(PATCHES_MAX + super::resync::progress::ASKS_MAX < super::serve::queue::ASKS_MAX);

/// What became of the bad blocks that a reader met, by their places in its range.
#[derive(Default, Debug)]
pub(super) struct Patched {
    /// Of these it has a peer's copy now.
    pub(super) copied: BlockSet,
    /// Of these there is no good copy.
    pub(super) lost: BlockSet,
    /// Others are being sought.
    pub(super) waits: bool,
}

impl<M: Memory> Replica<M> {
    /// Fills in peers' copies of blocks that are bad here, and has those sought that are not there yet, as far as the reader needs them.
    pub(super) fn patch(&mut self, blocks: &mut BlockBuffer<M::Buffer>, need: Need) -> Patched {
        let mut patched = Patched::default();
        blocks.forget_bad(self.disk.generation());
        let volume = blocks.volume();
        for patch in self.reads.patches.within(volume, blocks.range()) {
            let place = blocks.place(patch.block);
            if blocks.has(patch.block) {
                continue;
            }
            match &patch.state {
                State::Copied(copy, _) => {
                    blocks.put(patch.block, copy.as_ref().map(Buffer::bytes));
                    patched.copied.add(place, 1);
                }
                State::Lost => patched.lost.add(place, 1),
                _ if self.is_hopeless(need) => patched.lost.add(place, 1),
                _ => patched.waits = true,
            }
        }
        for block in blocks.bad() {
            let (now, patches) = (self.env.now(), &self.reads.patches);
            if patches.concern(volume, block..block + 1) {
                continue;
            }
            let was_lost = patches.was_lost(volume, block, now, need);
            if was_lost || self.is_hopeless(need) {
                if !was_lost {
                    self.reads.patches.is_found();
                    self.is_lost(volume, block);
                }
                patched.lost.add(blocks.place(block), 1);
            } else {
                self.seek(volume, block, None);
                patched.waits = true;
            }
        }
        patched
    }

    /// Has a good copy of a block sought, unless a record that the stores lack is about it. `false` if there is no place now: whoever needs it
    /// asks again.
    pub(super) fn seek(&mut self, volume: VolumeId, block: u64, right: Option<Right>) -> bool {
        if self.reads.patches.concern(volume, block..block + 1) || self.rewritten(volume, block) {
            return true;
        }
        let (token, now) = (self.env.next_token(), self.env.now());
        let begun = self.reads.patches.begin((volume, block), right, token, now);
        let Some(mut patch) = begun else {
            return false;
        };
        let (counts, worn) = (self.reads.patches.counts(), patch.worn);
        if (if worn { counts.worn } else { counts.found }) <= TOLD_MAX {
            let name = self.volume_name(volume);
            let what = if worn {
                "is bad again after a repair, so reads use a peer's copy; replace that disk"
            } else if right.is_some() {
                "differs from the correct copy: fetching it from a peer"
            } else {
                "is bad (unreadable, or wrong checksum): fetching it from a peer; check that disk"
            };
            self.env
                .error(format!("block {block} of volume {name} {what}"));
        }
        self.ask_for(&mut patch);
        self.reads.patches.put(patch);
        true
    }

    /// What is recorded here of a block is not what the right copy is, by the image of a record: that is fetched, unless
    /// something newer is known here.
    pub(super) fn mend_block(&mut self, mend: Mend) {
        let Mend {
            volume,
            block,
            as_of,
            sum,
        } = mend;
        if block < self.disk.sums().blocks(volume)
            && sum != BlockSum::UNKNOWN
            && self.disk.sums().sum(volume, block) != sum
            && self.disk.sums_as_of() >= as_of
            && self.newest_change(volume, block..block + 1) <= as_of
        {
            self.seek(volume, block, Some((sum, as_of)));
        }
    }

    pub(super) fn pump_repairs(&mut self) {
        let now = self.env.now();
        for mut patch in self.reads.patches.take_all() {
            let (volume, block, right) = (patch.volume, patch.block, patch.right);
            let blocks = block..block + 1;
            // What is recorded of them stays in memory as long as they are of concern.
            self.disk.load_sums(&mut self.env, volume, blocks.clone());
            if patch.is_due(now) {
                // What the right copy is was known of an older record.
                let changed = |at| self.newest_change(volume, blocks.clone()) > at;
                if right.is_some_and(|(_, at)| changed(at)) || self.rewritten(volume, block) {
                    continue;
                }
                if !self.ask_for(&mut patch) {
                    if right.is_some() {
                        // What is here need not be bad: it is read as before, and the verification compares it anew.
                        continue;
                    }
                    patch.state = State::Lost;
                    self.is_lost(volume, block);
                }
            }
            self.reads.patches.put(patch);
        }
    }

    /// Nobody has a good copy of a bad block.
    fn is_lost(&mut self, volume: VolumeId, block: u64) {
        self.reads.patches.is_lost(volume, block, self.env.now());
        if self.reads.patches.counts().lost <= TOLD_MAX {
            let name = self.volume_name(volume);
            self.env.error(format!(
                "block {block} of volume {name} is bad and no reachable peer has a good copy: \
                 reading it returns an error"
            ));
        }
    }

    /// The other data nodes that have a copy of a block, or may soon be back with one.
    fn helpers(&self) -> Helpers {
        let (now, mut helpers) = (self.env.now(), Helpers::default());
        let has_no_standing = |life| !self.is_to_be_fed(life);
        for peer in &self.peers {
            let is_near = |at| now.since(at) < PATIENCE_NS;
            let those = match peer.conn() {
                _ if self.env.config().is_witness(peer.node()) => continue,
                // Nobody gives it the log, so it has nothing for others.
                Some(_) if peer.incarnation().is_some_and(has_no_standing) => continue,
                Some(_) if peer.asked() < PATCHES_MAX => &mut helpers.ready,
                Some(_) => &mut helpers.busy,
                None if peer.is_wanted() && peer.gone_at().is_some_and(is_near) => {
                    &mut helpers.away
                }
                None => continue,
            };
            *those |= bit(peer.node());
        }
        helpers
    }

    /// Whether a reader is not to wait for a good copy: a node in resync waits for what is read here, and has none for others before.
    fn is_hopeless(&self, need: Need) -> bool {
        let helpers = self.helpers().all();
        let helps = |p: &Peer| helpers & bit(p.node()) != 0 && !p.is_in_resync();
        need == Need::Checksum && !self.peers.iter().any(helps)
    }

    /// Asks the data nodes for a good copy. `false` if none can be expected any more.
    fn ask_for(&mut self, patch: &mut Patch<M::Buffer>) -> bool {
        let helpers = self.helpers();
        let Some(nodes) = patch.ask(self.env.now(), helpers) else {
            return false;
        };
        let frame = Frame::BlocksAsk {
            token: patch.token,
            volume: patch.volume,
            block: patch.block,
            blocks: 1,
        };
        for node in each(nodes) {
            if let Some(peer) = self.peer_mut(node)
                && let Some(conn) = peer.conn()
            {
                peer.is_asked();
                self.send(conn, frame.clone());
            }
        }
        true
    }

    /// A peer has answered.
    pub(super) fn got_blocks(&mut self, conn: ConnId, blocks: &Blocks, data: Option<&M::Buffer>) {
        let Some(peer) = self.peer_of(conn) else {
            return;
        };
        peer.has_answered();
        let node = peer.node();
        let Some(mut patch) = self.reads.patches.take(blocks.token) else {
            return;
        };
        let (volume, block) = (patch.volume, patch.block);
        if self.rewritten(volume, block) {
            return;
        }
        if let Some(sum) = self.accepts(node, &patch, blocks, data) {
            let copy = data.filter(|_| sum != BlockSum::ZERO).cloned();
            if patch.copied(copy.clone()) {
                let changed = self.disk.sums().changed(volume, block / GROUP_BLOCKS);
                self.disk.submit_repair(disk::Repair {
                    volume,
                    block,
                    copy,
                    sum,
                    changed,
                    done: false,
                });
            }
        } else {
            // Who has the block, and has it bad, says through which record it looked.
            let bad = blocks.sums.is_empty() && blocks.through > Seq(0);
            patch.refused(node, bad);
        }
        self.reads.patches.put(patch);
    }

    /// Whether a peer's copy of a block is what this node should have; its sum, then.
    fn accepts(
        &self,
        node: NodeId,
        patch: &Patch<M::Buffer>,
        blocks: &Blocks,
        data: Option<&M::Buffer>,
    ) -> Option<BlockSum> {
        let (volume, block) = (patch.volume, patch.block);
        let sum = *blocks.sums.first()?;
        let bytes = match data {
            _ if sum == BlockSum::ZERO => &[0; BLOCK_BYTES],
            Some(data) if data.blocks() == 1 => data.bytes(),
            _ => return None,
        };
        let changed = self.newest_change(volume, block..block + 1);
        let fits = || match patch.right {
            Some((right, at)) => changed <= at && right.admits(volume, block, bytes),
            None => {
                // A sum in doubt may be an older one, and fit what a peer that lags behind has.
                let own = self.disk.sums().sum_for_sure(volume, block);
                let same = own != BlockSum::UNKNOWN && own.admits(volume, block, bytes);
                same || self.is_as_new(node, changed, blocks)
            }
        };
        let good = planted!(RepairTrusted) || sum.admits(volume, block, bytes) && fits();
        good.then(|| match sum {
            BlockSum::ZERO => sum,
            _ => BlockSum::of(volume, block, bytes),
        })
    }

    /// Whether what a peer says of its blocks is by the same log as this node's, through the record that changed them last, and nothing
    /// newer.
    fn is_as_new(&self, node: NodeId, changed: Seq, blocks: &Blocks) -> bool {
        let has_all = |peer: &Peer| match self.role.term() {
            Some(_) => peer.is_fed() && !peer.is_staging() && peer.acked() >= changed,
            None => {
                let following = self.role.following();
                following.is_some_and(|f| f.node == node) && self.role.matched() >= changed
            }
        };
        // A resync takes blocks to have changed later than they did. What ends with this node's own log has nothing newer all the same.
        let end = match self.role.term() {
            Some(_) => self.disk.log().tail().id.seq,
            None => self.role.matched(),
        };
        self.peer(node).is_some_and(has_all)
            && blocks.through >= changed
            && (blocks.changed <= changed || blocks.through <= end)
    }

    /// Whether a record that the stores lack is about this block: what they hold does not matter then.
    pub(super) fn rewritten(&self, volume: VolumeId, block: u64) -> bool {
        if self.is_taken_away(volume, block) {
            return true;
        }
        if self.role.is_primary() {
            let newest = self.disk.overlay().first_overlap(volume, block, block + 1);
            return newest.is_some();
        }
        let is_about = |e: Extent| e.volume == volume && (e.start..e.end()).contains(&block);
        self.unapplied_extents().any(is_about)
    }

    /// Bad blocks are of no concern any more: the stores become others.
    pub(super) fn forget_repairs(&mut self) {
        self.reads.patches.clear();
        self.disk.cancel_repairs();
    }

    /// Good copies are in the places of bad blocks, but for those that have changed meanwhile.
    pub(super) fn are_mended(&mut self, mends: &[disk::Repair<M::Buffer>]) {
        for mend in mends {
            let (volume, block, now) = (mend.volume, mend.block, self.env.now());
            let mended = self.reads.patches.placed(volume, block, mend.done, now);
            if mended && self.reads.patches.counts().mended <= TOLD_MAX {
                let name = self.volume_name(volume);
                self.env.warn(format!(
                    "block {block} of volume {name} was repaired from a peer's copy"
                ));
            }
        }
    }
}
