//! Checks that a Primary with a quorum makes progress without delay (P7).

use std::collections::{BTreeMap, BTreeSet};

use replicator::io::{HEADER_BLOCKS, READ_BYTES_MAX};
use replicator::memory::{Memory, Purpose};
use replicator::replica::CLIENT_BLOCKS_MIN;
use replicator::types::*;
use replicator::view::{ReplicationState, Suspended};

use super::batches::Batches;
use super::log::LogChecker;
use crate::model::client::{Kind, Request};
use crate::model::net::Net;
use crate::model::node::Node;

/// The number of blocks in the largest read, if its first and last blocks are partial.
const READ_BLOCKS_MAX: u32 = READ_BYTES_MAX / BLOCK_BYTES as u32 + 1;

/// The number of free blocks per share that counts as ample memory.
const AMPLE_BLOCKS: u32 = 350;

/// The number of turns for which an idle node may stay short of memory. It frees some in each turn.
const SHORT_TURNS_MAX: u32 = 64;

/// The state of each node at the end of its previous turn.
#[derive(Default)]
pub(crate) struct Progress {
    had_ample_memory: BTreeSet<usize>,
    /// A request that was waiting although the node was idle.
    waiting: BTreeMap<usize, u64>,
    /// The number of turns for which the node was idle and short of memory.
    short_turns: BTreeMap<usize, u32>,
}

impl Progress {
    /// Records a node's free memory at the end of a turn. Returns whether it was ample after both
    /// this turn and the previous one, because memory that a turn frees helps only the next turn.
    pub(crate) fn on_turn_end(&mut self, node: &Node) -> bool {
        if has_ample_memory(node) {
            !self.had_ample_memory.insert(node.index)
        } else {
            self.had_ample_memory.remove(&node.index);
            false
        }
    }

    /// Checks that an idle Primary keeps no request waiting (P7) and frees its memory (P8).
    ///
    /// A Primary is idle if all records are committed and no disk is busy. Writes may still wait
    /// for an operator's hold or a slowdown, and any request may wait for a read repair.
    pub(crate) fn check_idle(
        &mut self,
        primary: &Node,
        requests: &BTreeMap<u64, Request>,
        net: &Net,
    ) {
        let (node, view) = (primary.index, &primary.view);
        // A read repair waits for the superblock. Nothing else that clients depend on does.
        let handled = view.integrity.repaired_blocks + view.integrity.lost_blocks;
        let is_repairing = view.integrity.bad_blocks > handled;
        let busy = view.admitted != view.committed
            || view.durable != view.committed
            || primary
                .io
                .flights
                .values()
                .any(|f| is_repairing || !f.is_on_meta())
            || primary.has_pending_completion();
        let Some(replica) = primary.replica.as_ref().filter(|_| !busy) else {
            self.short_turns.remove(&node);
            self.waiting.remove(&node);
            return;
        };
        let memory = replica.memory();
        let has_journal_space = view.journal_bytes - view.journal_used_bytes >= 4 << 20;
        let ample = has_ample_memory(primary);
        let holds = view.suspended == Suspended::User;
        let read_fits = memory.free_blocks(Purpose::Client) >= READ_BLOCKS_MAX + CLIENT_BLOCKS_MIN;
        if ample && read_fits && has_journal_space {
            let may_wait = |r: &Request| {
                r.is_write() && (holds || may_be_slowed(primary, r, requests))
                    || may_wait_for_repair(primary, r, requests)
            };
            let waiting = requests
                .iter()
                .find(|(_, r)| r.node == node && r.submitted && !may_wait(r));
            // A request may wait for one turn, because it may need memory that this turn has freed.
            let before = self.waiting.remove(&node);
            if let Some((&id, request)) = waiting {
                assert!(
                    before != Some(id),
                    "P7: node {node} is idle and keeps {request:?} waiting"
                );
                self.waiting.insert(node, id);
            }
        }
        // A request keeps its buffer while it waits for a repair.
        let is_held_by_repairs = || {
            let own = requests.values().filter(|r| r.node == node && r.submitted);
            let waiting = own.filter(|r| may_wait_for_repair(primary, r, requests));
            let blocks = waiting.map(|r| r.blocks().count() as u32 + HEADER_BLOCKS);
            has_ample_memory_with(primary, blocks.sum())
        };
        if ample || holds || net.holds_buffers_of(node) || is_held_by_repairs() {
            self.short_turns.remove(&node);
            return;
        }
        let turns = self.short_turns.entry(node).or_default();
        *turns += 1;
        assert!(
            *turns < SHORT_TURNS_MAX,
            "P7: node {node} is idle and keeps its memory: {memory:?}"
        );
    }
}

fn has_ample_memory(node: &Node) -> bool {
    has_ample_memory_with(node, 0)
}

/// Returns whether a node's memory would be ample with `client_blocks` more for its clients.
fn has_ample_memory_with(node: &Node, client_blocks: u32) -> bool {
    node.replica.as_ref().is_some_and(|replica| {
        let memory = replica.memory();
        let is_ample = |purpose, more: u32| {
            memory.free_blocks(purpose) + more >= AMPLE_BLOCKS.min(memory.total_blocks(purpose) / 2)
        };
        is_ample(Purpose::Client, client_blocks) && is_ample(Purpose::Core, 0)
    })
}

/// Returns whether a request may be waiting for a read repair. That is so if it covers a bad block,
/// or if it is a write that must not overtake an overlapping earlier write that is waiting.
fn may_wait_for_repair(node: &Node, request: &Request, requests: &BTreeMap<u64, Request>) -> bool {
    let mut pending = vec![request];
    let mut visited = BTreeSet::new();
    while let Some(request) = pending.pop() {
        let blocks = request.blocks();
        if node.is_suspect(request.volume, blocks.clone()) {
            return true;
        }
        for (&id, other) in requests {
            let overlaps = other.blocks().start < blocks.end && blocks.start < other.blocks().end;
            let same_store = other.node == request.node && other.volume == request.volume;
            let earlier = other.asked <= request.asked && other.submitted;
            let both_write = other.is_write() && request.is_write();
            if same_store && overlaps && earlier && both_write && visited.insert(id) {
                pending.push(other);
            }
        }
    }
    false
}

/// Checks that a Primary commits a record and replies to its write in the same turn in which it
/// learns that a majority has the record.
pub(crate) fn check_commit_is_prompt(
    primary: &Node,
    requests: &BTreeMap<u64, Request>,
    batches: &Batches,
    log: &LogChecker,
) {
    let (node, view) = (primary.index, &primary.view);
    if view.changing {
        return;
    }
    let configs = log.configs_in_force(node, view.committed.0);
    let Some(config) = configs.last() else { return };
    let counting = view.peers.iter().filter(|p| {
        !matches!(
            p.replication,
            ReplicationState::Off | ReplicationState::SyncSource
        ) && config.is_member(log.incarnation(usize::from(p.node.0)))
    });
    let mut durable: Vec<Seq> = counting
        .filter_map(|p| p.durable)
        .chain([view.durable])
        .collect();
    durable.sort_unstable_by(|a, b| b.cmp(a));
    let floor = durable.get(config.members() / 2).copied();
    let floor = floor.unwrap_or(Seq(0));
    assert!(
        view.committed >= floor,
        "P7: a majority has record {floor}, node {node} has committed {} only",
        view.committed
    );
    for request in requests.values().filter(|r| r.node == node && r.submitted) {
        if let (Kind::Write { .. }, Some(at)) = (request.kind, batches.position(request.stamp)) {
            assert!(
                at.seq > view.committed.0 || at.epoch != view.epoch.0,
                "P7: record {}.{} is committed, but node {node} has not replied to it",
                at.epoch,
                at.seq
            );
        }
    }
}

/// Whether the stores' backlog fills about half of the journal's bytes or records. With a smaller one,
/// only a large write may wait, or one that is behind it.
fn may_be_slowed(primary: &Node, write: &Request, requests: &BTreeMap<u64, Request>) -> bool {
    let is_large = |other: &Request| {
        (other.node, other.volume) == (write.node, write.volume)
            && other.is_write()
            && other.blocks().count() >= 16
    };
    let view = &primary.view;
    let records = view.committed.0.saturating_sub(view.applied.0);
    let taken_bytes = view.journal_used_bytes.max(records * BLOCK_BYTES_U64);
    records > 0
        && (taken_bytes >= view.journal_bytes / 16 * 7
            || view.journal_used_bytes >= 512 << 10 && requests.values().any(is_large))
}
