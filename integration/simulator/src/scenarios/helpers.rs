//! Constants and helpers that all scenarios share.

use replicator::io::{AdminCommand, AdminError, AdminResult, DiskError};
use replicator::next_step::NextStep;
use replicator::types::Epoch;
use replicator::view::Diagnosis;
use replicator::view::{ConnectionState, DiskState, PeerView};
use replicator::wire::frame::{Frame, VerifyFrame};

use super::verify::{VERIFY, run_verification};
use crate::model::block::Block;
use crate::model::client::Kind;
use crate::model::content::UNITS_PER_BLOCK;
use crate::model::disk::{EIO, Fate, block_at};
use crate::model::disk_queue::{Flight, JOURNAL, STORE};
use crate::model::net::{FrameKind, Snag, Then};
use crate::world::*;

pub(super) const A: usize = 0;
pub(super) const B: usize = 1;
pub(super) const C: usize = 2;
pub(super) const D: usize = 3;
pub(super) const E: usize = 4;

/// The time after which a small write has reached healthy stores.
pub(super) const WRITE_BACK: u64 = 6 * SECOND;

/// Argument of `crash`: the node loses power, and with it all unflushed writes.
pub(super) const POWER: bool = true;
/// Argument of `crash`: the process is killed, and the page cache survives.
pub(super) const KILL: bool = false;

pub(super) const RENEWED: FrameKind = |f| matches!(f, Frame::Renewed { .. });
pub(super) const REPORT: FrameKind = |f| matches!(f, Frame::Report(_));
pub(super) const ASK: FrameKind = |f| matches!(f, Frame::Ask { .. });
pub(super) const ANSWER: FrameKind =
    |f| matches!(f, Frame::Report(r) if r.token > 0 && r.granted == Epoch(0));
pub(super) const PROMISE: FrameKind = |f| matches!(f, Frame::Promise { .. });
pub(super) const GRANT: FrameKind = |f| matches!(f, Frame::Report(r) if r.granted > Epoch(0));
pub(super) const FETCH: FrameKind = |f| matches!(f, Frame::Fetch { .. });
pub(super) const FETCHED: FrameKind = |f| matches!(f, Frame::Fetched { .. });
pub(super) const APPEND: FrameKind = |f| matches!(f, Frame::Append { .. });
pub(super) const ACK: FrameKind = |f| matches!(f, Frame::Ack { .. });
pub(super) const BLOCKS_ASK: FrameKind = |f| matches!(f, Frame::BlocksAsk { .. });
pub(super) const CHECKED: FrameKind = |f| matches!(f, Frame::Verify(VerifyFrame::Checked(_)));
pub(super) const COMPARE: FrameKind = |f| matches!(f, Frame::Compare(_));
pub(super) const COMPARED: FrameKind = |f| matches!(f, Frame::Compared(_));
pub(super) const CHANGED_ASK: FrameKind = |f| matches!(f, Frame::ChangedAsk { .. });
pub(super) const CHANGED: FrameKind = |f| matches!(f, Frame::Changed(_));
pub(super) const RESYNC_ASK: FrameKind = |f| matches!(f, Frame::ResyncAsk { .. });
pub(super) const RESYNC_FROM: FrameKind = |f| matches!(f, Frame::ResyncFrom(_));
pub(super) const STAGED: FrameKind = |f| matches!(f, Frame::Staged { .. });
pub(super) const TOO_FAR: FrameKind = |f| matches!(f, Frame::TooFarBehind { .. });
pub(super) const HEARTBEAT: FrameKind = |f| matches!(f, Frame::Heartbeat { .. });
pub(super) const HEARTBEAT_ACK: FrameKind = |f| matches!(f, Frame::HeartbeatAck { .. });

pub(super) fn of_nodes(nodes: usize) -> Options {
    Options {
        nodes,
        ..Options::default()
    }
}

/// The witness of [`pair`].
pub(super) const W: usize = 2;

/// Two data nodes and a witness, with the default policy of `repld`.
pub(super) fn pair() -> Options {
    Options {
        nodes: 2,
        witnesses: 1,
        drop_after_ms: 3000,
        ..Options::default()
    }
}

/// Returns a cluster in which A is Primary and all peers have caught up.
pub(super) fn serving(seed: u64, options: Options) -> Cluster {
    let mut c = Cluster::new(seed, options);
    c.run_for(SECOND);
    assert_eq!(c.promote(A, 5 * SECOND), Ok(()));
    c.until_caught_up(A);
    c
}

pub(super) fn has_logged(c: &Cluster, node: usize, what: &str) -> bool {
    c.lines.iter().any(|(n, l)| *n == node && l.contains(what))
}

/// Returns true if a command failed, and `step` is its whole remedy.
pub(super) fn advises(result: &AdminResult, step: NextStep) -> bool {
    matches!(result, Err(AdminError::Failed(why)) if why.steps == [step])
}

/// Returns the codes for the health of a running node.
pub(super) fn diagnosis_of(c: &Cluster, node: usize) -> Diagnosis {
    c.nodes[node]
        .replica
        .as_ref()
        .expect("the node runs")
        .diagnosis()
}

pub(super) fn is_no_quorum(result: &AdminResult) -> bool {
    matches!(result, Err(AdminError::NoQuorum(_)))
}

pub(super) fn is_other_primary(result: &AdminResult) -> bool {
    matches!(result, Err(AdminError::OtherPrimary(_)))
}

/// Returns true if a command failed with a message that contains `text`.
pub(super) fn is_failure(result: &AdminResult, text: &str) -> bool {
    matches!(result, Err(AdminError::Failed(why)) if why.text.contains(text))
}

/// Returns a cluster in which blocks 0 to 39 of volume 0 were written twice, and blocks 0 to 4 of
/// volume 1 once. All nodes have applied and flushed every write.
pub(super) fn at_rest(seed: u64, options: Options) -> Cluster {
    let mut c = serving(seed, options);
    c.must_write(A, 0, 0, 40);
    c.run_for(SECOND);
    c.must_write(A, 0, 0, 40);
    c.must_write(A, 1, 0, 5);
    c.until_caught_up(A);
    c.run_for(WRITE_BACK);
    c
}

/// Operator commands. Each runs on `node`, and waits for the result unless its name has `begin`.
impl Cluster {
    pub(super) fn begin_fence(&mut self, node: usize, peer: usize, time: u64) -> u64 {
        let (deadline, peer) = (self.deadline(node, time), node_id(peer));
        self.admin(node, AdminCommand::Fence { peer, deadline })
    }

    pub(super) fn fence(&mut self, node: usize, peer: usize, time: u64) -> AdminResult {
        let (deadline, peer) = (self.deadline(node, time), node_id(peer));
        self.command(node, AdminCommand::Fence { peer, deadline })
    }

    pub(super) fn unfence(&mut self, node: usize, peer: usize) -> AdminResult {
        let (deadline, peer) = (self.deadline(node, 5 * SECOND), node_id(peer));
        self.command(node, AdminCommand::Unfence { peer, deadline })
    }

    pub(super) fn drop_node(&mut self, node: usize, peer: usize) -> AdminResult {
        let (deadline, peer) = (self.deadline(node, 5 * SECOND), node_id(peer));
        self.command(node, AdminCommand::Drop { peer, deadline })
    }

    pub(super) fn return_node(&mut self, node: usize, peer: usize) -> AdminResult {
        let (deadline, peer) = (self.deadline(node, 5 * SECOND), node_id(peer));
        self.command(node, AdminCommand::Return { peer, deadline })
    }

    pub(super) fn replace_node(&mut self, node: usize, peer: usize) -> AdminResult {
        let (deadline, peer) = (self.deadline(node, 5 * SECOND), node_id(peer));
        self.command(node, AdminCommand::Replace { peer, deadline })
    }

    /// `insists` is the command's `--force`.
    pub(super) fn invalidate(&mut self, node: usize, insists: bool) -> AdminResult {
        let deadline = self.deadline(node, 10 * SECOND);
        self.command(node, AdminCommand::Invalidate { deadline, insists })
    }
}

impl Cluster {
    /// Starts a promotion with a time-out of `time`, and returns the command's id.
    pub(super) fn begin_promote(&mut self, node: usize, time: u64) -> u64 {
        let deadline = self.deadline(node, time);
        self.admin(node, AdminCommand::Promote { deadline })
    }

    /// Ends a scenario: promotes `node`, reads all volumes through it and runs the final checks.
    pub(super) fn finish_on(&mut self, node: usize) {
        self.must_promote(node);
        self.read_all(node);
        self.conclude();
    }

    /// Waits up to `time` for the result of the command `id`.
    pub(super) fn answer(&mut self, id: u64, time: u64) -> Option<AdminResult> {
        self.run_until(time, |c| c.admin_results.contains_key(&id));
        self.admin_results.get(&id).cloned()
    }

    /// Runs `disconnect` for `peer` on `node`.
    pub(super) fn disconnect(&mut self, node: usize, peer: usize) {
        let peer = node_id(peer);
        assert_eq!(
            self.command(node, AdminCommand::Disconnect { peer }),
            Ok(())
        );
    }

    /// Runs `connect` on both nodes.
    pub(super) fn connect(&mut self, a: usize, b: usize) {
        for (node, peer) in [(a, node_id(b)), (b, node_id(a))] {
            assert_eq!(self.command(node, AdminCommand::Connect { peer }), Ok(()));
        }
    }

    /// Breaks the connection just before the next frame of this kind is delivered. That frame and
    /// all others in flight are lost.
    pub(super) fn break_before(&mut self, from: usize, to: usize, kind: FrameKind) {
        self.snag(from, to, kind, Then::BreakBefore);
    }

    /// Breaks the connection just after the next frame of this kind is delivered.
    pub(super) fn break_after(&mut self, from: usize, to: usize, kind: FrameKind) {
        self.snag(from, to, kind, Then::BreakAfter);
    }

    /// Delays the next frame of this kind, and all frames behind it, until the link is healed.
    pub(super) fn hold(&mut self, from: usize, to: usize, kind: FrameKind) {
        self.snag(from, to, kind, Then::Hold);
    }

    fn snag(&mut self, from: usize, to: usize, kind: FrameKind, then: Then) {
        self.net.snags.push(Snag {
            from,
            to,
            kind,
            then,
        });
    }

    /// Runs until every pending `break_before`, `break_after` and `hold` has triggered.
    pub(super) fn until_intercepted(&mut self) {
        let snagged = self.run_until(20 * SECOND, |c| c.net.snags.is_empty());
        assert!(snagged, "the expected frame was never sent");
    }

    /// Submits a request that zeroes whole blocks, and returns its id.
    pub(super) fn zero(&mut self, node: usize, volume: usize, block: u64, blocks: u64) -> u64 {
        let units = block * UNITS_PER_BLOCK..(block + blocks) * UNITS_PER_BLOCK;
        let may_deallocate = true;
        self.request(node, Kind::Zero { may_deallocate }, volume, units)
    }

    /// Makes the next write to the journal of `node` fail with EIO.
    pub(super) fn fail_next_journal_write(&mut self, node: usize) {
        self.nodes[node].io.next_fate[JOURNAL] = Some(Fate::Fails(DiskError::Os(EIO)));
    }

    /// Makes the next write to a store of `node` fail with EIO.
    pub(super) fn fail_next_store_write(&mut self, node: usize) {
        self.nodes[node].io.next_fate[STORE] = Some(Fate::Fails(DiskError::Os(EIO)));
    }

    /// Flips a bit in the journal block at byte `offset` of a stopped node.
    pub(super) fn corrupt_journal(&mut self, node: usize, offset: u64) {
        assert!(!self.up(node));
        self.nodes[node].damage.severe = true;
        self.nodes[node]
            .disks
            .journal
            .flip_bit(block_at(offset), 617);
    }

    /// Waits until the peers of `primary` have its whole log.
    pub(super) fn until_caught_up(&mut self, primary: usize) {
        let has_all = |c: &Cluster| {
            let mut peers = c.nodes[primary].view.peers.iter();
            peers.all(|p| p.disk_state != DiskState::UpToDate || p.behind_bytes == Some(0))
        };
        let fed = self.run_until(20 * SECOND, |c| c.fed(primary) && has_all(c));
        assert!(fed, "{:?}", self.nodes[primary].view);
    }

    /// Promotes `node` and asserts success.
    pub(super) fn must_promote(&mut self, node: usize) {
        assert_eq!(self.promote(node, 8 * SECOND), Ok(()));
    }

    pub(super) fn must_demote(&mut self, node: usize) {
        let demoted = self.command(node, AdminCommand::Demote);
        assert_eq!(demoted, Ok(()));
    }

    /// Returns the disk state that `node` shows for `peer`.
    pub(super) fn peer_disk(&self, node: usize, peer: usize) -> DiskState {
        self.peer_view(node, peer).disk_state
    }

    pub(super) fn is_connected(&self, node: usize, peer: usize) -> bool {
        self.peer_view(node, peer).connection == ConnectionState::Connected
    }

    pub(super) fn peer_view(&self, node: usize, peer: usize) -> PeerView {
        let peers = &self.nodes[node].view.peers;
        *peers
            .iter()
            .find(|p| usize::from(p.node.0) == peer)
            .expect("every other node is a peer")
    }

    /// Restarts `node` and waits until it has caught up with `primary`.
    pub(super) fn restart_and_catch_up(&mut self, primary: usize, node: usize) {
        self.restart(node);
        self.until_follows(primary, node);
    }

    /// Waits until `node` follows `primary`, and both show it as UpToDate.
    pub(super) fn until_follows(&mut self, primary: usize, node: usize) {
        let follows = |c: &Cluster| {
            let view = &c.nodes[node].view;
            view.primary == Some(node_id(primary))
                && view.disk_state == DiskState::UpToDate
                && c.peer_disk(primary, node) == DiskState::UpToDate
        };
        let followed = self.run_until(20 * SECOND, follows);
        assert!(followed, "{:?}", self.nodes[node].view);
    }

    /// Returns the number of batch blocks that `from` has sent to `to` so far.
    pub(super) fn sent(&self, from: usize, to: usize) -> u64 {
        *self.net.sent_blocks.get(&(from, to)).unwrap_or(&0)
    }

    /// Returns the last durable and the last committed sequence number of `node`.
    pub(super) fn log_ends(&self, node: usize) -> (u64, u64) {
        let view = &self.nodes[node].view;
        (view.durable.0, view.committed.0)
    }
}

/// Disk operations of a node that stay in flight until `resume_disk`.
pub(super) struct Paused {
    node: usize,
    ids: Vec<u64>,
}

impl Cluster {
    /// Waits until `node` has matching disk operations in flight, and keeps them from completing.
    /// Unlike with a hung disk, all its other operations complete as usual.
    pub(super) fn pause_disk(&mut self, node: usize, matches: impl Fn(&Flight) -> bool) -> Paused {
        let is_in_flight = |c: &Cluster| c.nodes[node].io.flights.values().any(&matches);
        let started = self.run_until(20 * SECOND, is_in_flight);
        assert!(started, "the expected disk operation was never started");
        // Under a new id, an operation misses the completion event that was scheduled for it.
        let mut ids = Vec::new();
        for (mut id, flight) in std::mem::take(&mut self.nodes[node].io.flights) {
            if matches(&flight) {
                id = self.next_id();
                ids.push(id);
            }
            self.nodes[node].io.flights.insert(id, flight);
        }
        Paused { node, ids }
    }

    /// Completes paused operations. The node handles the results in its next turn.
    pub(super) fn resume_disk(&mut self, paused: Paused) {
        let (node, boot) = (paused.node, self.nodes[paused.node].boot);
        for id in paused.ids {
            self.complete_disk_op(node, boot, id);
        }
    }

    /// Waits until `node` has caught up with `primary`, and both have applied the whole log.
    /// Asserts that their stores are equal and match their checksums.
    ///
    /// `conclude` repairs bad blocks before it compares, so it can miss a block that was lost.
    pub(super) fn assert_same_data(&mut self, primary: usize, node: usize) {
        self.until_follows(primary, node);
        let is_applied = |c: &Cluster| {
            [primary, node].map(|n| &c.nodes[n]).iter().all(|n| {
                n.resync.merging.is_none() && n.view.applied == c.nodes[primary].view.admitted
            })
        };
        assert!(self.run_until(20 * SECOND, is_applied));
        let zero = Block::zero();
        for volume in 0..self.options.volumes.len() {
            let blocks = self.blocks_at(primary, volume);
            assert_eq!(self.blocks_at(node, volume), blocks);
            let stores = [primary, node].map(|n| &self.nodes[n].disks.stores[volume]);
            for block in 0..blocks {
                let [expected, found] = stores.map(|store| store.block(block).unwrap_or(&zero));
                assert!(**expected == **found, "block {block} of volume {volume}");
            }
        }
        let verified = run_verification(self, primary, VERIFY);
        assert_eq!((verified.bad, verified.differing), (0, 0), "{verified:?}");
        assert_eq!(verified.missed & 1 << node, 0, "{verified:?}");
        assert_eq!(self.nodes[node].view.integrity.bad_blocks, 0);
    }

    /// Ends a scenario: checks that the data of `node` survives a power cut, then fails over to it.
    pub(super) fn finish_after_restart(&mut self, primary: usize, node: usize) {
        self.crash(node, POWER);
        self.restart(node);
        self.assert_same_data(primary, node);
        self.must_demote(primary);
        self.finish_on(node);
    }
}
