//! Checks that requests, queues, disk operations and memory stay within their bounds (P8).

use replicator::disk::RESERVED_BLOCKS;
use replicator::memory::{Memory, Purpose};
use replicator::replica::{INCOMING_MAX, UNAPPLIED_MAX};
use replicator::types::Time;
use replicator::{OnNoQuorum, Replica};

use crate::model::clock::MS;
use crate::model::disk_queue::{JOURNAL, META, STORE};
use crate::model::memory::SimMemory;
use crate::model::net::Net;
use crate::model::node::Node;

// The bounds on one node's disk operations in flight. Each journal write may be in two pieces.
const JOURNAL_WRITES_MAX: usize = 4;
const JOURNAL_READS_MAX: usize = 64;
const META_WRITES_MAX: usize = 2;
/// The writes of an apply or of an in-place resync, plus one that prepares a larger volume.
const STORE_WRITES_MAX: usize = 32 + 1;

/// The longest that a batch may wait for more writers.
const HOLD_NS_MAX: u64 = 20 * MS;

/// The number of blocks that a node keeps for writing checksum pages.
const PAGES_MAX: u32 = 16;

/// The largest number of blocks that a small write needs. A core that reports capacity must have
/// that much memory.
const SMALL_WRITE_BLOCKS: u32 = 17;

/// Checks a node's queues at the end of a turn.
pub(crate) fn check_queues(node: &Node) {
    let Some(replica) = &node.replica else {
        return;
    };
    let (view, node) = (&node.view, node.index);
    let more = replica.capacity().requests;
    assert!(
        view.requests + more <= view.requests_max,
        "P8: node {node} has {} requests of {} and takes {more} more",
        view.requests,
        view.requests_max
    );
    let unapplied = view.admitted.0 - view.applied.0;
    assert!(
        view.incoming as usize <= INCOMING_MAX && unapplied <= UNAPPLIED_MAX as u64,
        "P8: node {node} has {} batches of its Primary, and {unapplied} records to apply",
        view.incoming
    );
    let free = replica.memory().free_blocks(Purpose::Client);
    assert!(
        more == 0 || free >= SMALL_WRITE_BLOCKS,
        "P8: node {node} takes {more} more requests and has memory for {free} blocks"
    );
}

/// Checks that a batch which waits for more writers has a timer that ends the wait soon.
pub(crate) fn check_hold(replica: &Replica<SimMemory>, now: Time) {
    let ends_soon = |at: Time| at.since(now) <= HOLD_NS_MAX;
    assert!(
        replica.gathered_records() == 0 || replica.poll_timeout().is_some_and(ends_soon),
        "P7: records are held until {:?}, at {now:?}",
        replica.poll_timeout()
    );
}

/// Checks the number of disk operations that a node has in flight.
pub(crate) fn check_disk_operations(node: &Node) {
    let (flights, node) = (&node.io.flights, node.index);
    // This few operations cannot exceed even the smallest bound.
    if flights.len() <= META_WRITES_MAX {
        return;
    }
    let mut count = [0; 4];
    for flight in flights.values() {
        count[0] += usize::from(flight.writes_to(JOURNAL));
        count[1] += usize::from(flight.reads_from(JOURNAL));
        count[2] += usize::from(flight.writes_to(META));
        count[3] += usize::from(flight.writes_to(STORE));
    }
    let bounds = [
        ("writes to the journal", JOURNAL_WRITES_MAX),
        ("reads of the journal", JOURNAL_READS_MAX),
        ("writes to the superblock", META_WRITES_MAX),
        ("writes to stores", STORE_WRITES_MAX),
    ];
    for (count, (what, bound)) in count.into_iter().zip(bounds) {
        assert!(
            count <= bound,
            "P8: node {node} has {count} {what} in flight, {bound} is the bound"
        );
    }
}

/// Checks that a node has a reason to fail a request: a failed disk, or no quorum under the
/// `io-error` policy.
pub(crate) fn check_error_has_reason(node: &Node) {
    let no_quorum = node.config.on_no_quorum == OnNoQuorum::IoError && node.lacks_quorum;
    assert!(
        no_quorum || node.damage.may_fail,
        "P8: node {} fails a request, although its disks and its lease are in order",
        node.index
    );
}

/// Describes the memory that an idle node uses beyond its superblock and checksum pages, if any.
pub(crate) fn leaked_memory(node: &Node, net: &Net) -> Option<String> {
    let memory = node.replica.as_ref()?.memory();
    // Uncommitted records stay in memory while there is space, and a slow connection keeps the
    // batches that it has not sent.
    if node.view.admitted != node.view.applied || net.holds_buffers_of(node.index) {
        return None;
    }
    let kept = [
        (Purpose::Client, 0),
        (Purpose::Edge, 0),
        (
            Purpose::Core,
            4 + 2 * PAGES_MAX + node.undo.map_or(0, |_| RESERVED_BLOCKS),
        ),
        (Purpose::Peer, 0),
        (Purpose::Apply, 0),
    ];
    kept.into_iter().find_map(|(purpose, kept)| {
        let used = memory.total_blocks(purpose) - memory.free_blocks(purpose);
        (used > kept).then(|| format!("{used} blocks: {memory:?}"))
    })
}
