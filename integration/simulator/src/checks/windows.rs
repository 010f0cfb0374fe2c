//! Checks each peer's send window: it is never exceeded (P8), and a peer with an open window does
//! not wait for a slower peer (P7).

use std::collections::BTreeMap;

use replicator::Replica;
use replicator::journal::batch::Header;
use replicator::view::{Membership, PeerView, ReplicationState};
use replicator::wire::frame::Frame;

use super::log::LogChecker;
use crate::model::disk_queue::JOURNAL;
use crate::model::net::{End, Net};
use crate::model::node::Node;

/// The size of a peer's send window, in journal blocks.
const WINDOW_BLOCKS: u64 = 1024;

/// The size of the largest batch, in blocks.
const BATCH_BLOCKS: u64 = 385;

/// The bound on unacknowledged blocks: the window, plus the result of one journal read.
const UNACKNOWLEDGED_BLOCKS_MAX: u64 = WINDOW_BLOCKS + BATCH_BLOCKS + 256;

/// The bound on batches queued on a connection: live batches, plus the result of one journal read.
const QUEUE_MAX: usize = 64 + 128;

/// The records sent from one end of a connection in one epoch.
#[derive(Default)]
struct Window {
    epoch: u64,
    /// The last record sent.
    last: u64,
    /// The size of each unacknowledged batch in blocks, by its last record.
    blocks: BTreeMap<u64, u64>,
    /// Whether the peer has acknowledged anything.
    has_ack: bool,
    /// The last acknowledged record, and the turn in which the acknowledgement arrived.
    acked: (u64, u64),
    /// The last record acknowledged before that turn.
    acked_before: u64,
}

/// The send windows of all connections.
#[derive(Default)]
pub(crate) struct Windows {
    windows: BTreeMap<End, Window>,
    /// The number of batches that the core has sent and that are not yet reported as having left.
    queued: BTreeMap<End, usize>,
}

impl Windows {
    /// Checks a batch that `node` appends to a peer's log during turn number `turn`.
    pub(crate) fn on_append(
        &mut self,
        node: usize,
        end: End,
        epoch: u64,
        header: &Header,
        turn: u64,
        log: &LogChecker,
    ) {
        let last = header.last().0;
        let window = self.windows.entry(end).or_default();
        if window.epoch != epoch {
            *window = Window {
                epoch,
                ..Window::default()
            };
        }
        if header.first.0 > window.last + 1 {
            // The stream skips ahead, because the peer has reported that it has the records before.
            window.blocks.clear();
        }
        // Within one turn, a journal read may complete before the acknowledgement is handled.
        let (acked, acked_in) = window.acked;
        let acked = if acked_in < turn {
            acked
        } else {
            window.acked_before
        };
        assert!(
            last > acked || log.is_unrecoverable(),
            "P8: node {node} sends record {last}, but its peer has acknowledged {acked}"
        );
        window.blocks.insert(last, u64::from(header.blocks()));
        window.last = window.last.max(last);
        let in_flight: u64 = window.blocks.values().sum();
        assert!(
            in_flight <= UNACKNOWLEDGED_BLOCKS_MAX || log.is_unrecoverable(),
            "P8: node {node} sends {in_flight} blocks that its peer has not acknowledged"
        );
        let queued = self.queued.entry(end).or_default();
        *queued += 1;
        assert!(
            *queued <= QUEUE_MAX,
            "P8: node {node} has {queued} batches in a connection's queue"
        );
    }

    /// Restarts the window of a resync target, whose stream begins after record `last`.
    pub(crate) fn on_resync_start(&mut self, end: End, last: u64) {
        let window = self.windows.entry(end).or_default();
        window.blocks.clear();
        window.last = last;
        (window.acked, window.acked_before) = ((0, 0), 0);
    }

    pub(crate) fn on_batch_left(&mut self, end: End) {
        if let Some(queued) = self.queued.get_mut(&end) {
            *queued = queued.saturating_sub(1);
        }
    }

    /// Advances a window if `frame` acknowledges records as journaled or staged.
    pub(crate) fn on_receive(&mut self, end: End, frame: &Frame, turn: u64) {
        let (epoch, seq) = match *frame {
            Frame::Ack { epoch, seq } => (Some(epoch.0), seq.0),
            Frame::Staged { seq, .. } => (None, seq.0),
            _ => return,
        };
        let Some(window) = self.windows.get_mut(&end) else {
            return;
        };
        if epoch == Some(window.epoch) {
            if window.acked.1 < turn {
                window.acked_before = window.acked.0;
            }
            window.acked = (window.acked.0.max(seq), turn);
        }
        window.has_ack = true;
        window.blocks = window.blocks.split_off(&(seq + 1));
    }

    /// Checks that a Primary with enough memory has sent all its records to each member whose
    /// window is open. Nodes from index `data_nodes` on are witnesses.
    pub(crate) fn check_open_windows_are_used(&self, primary: &Node, net: &Net, data_nodes: usize) {
        let view = &primary.view;
        let is_reading = primary.io.flights.values().any(|f| f.reads_from(JOURNAL));
        if is_reading || primary.has_pending_completion() || view.changing {
            return;
        }
        let held = primary
            .replica
            .as_deref()
            .map_or(0, Replica::gathered_records);
        // The stream to a resync target pauses while blocks are read for it. The window of a peer
        // that the ring has passed is counted more narrowly.
        let is_streaming = |p: &PeerView| {
            !matches!(
                p.replication,
                ReplicationState::Off | ReplicationState::SyncSource
            ) && p.membership == Membership::Full
                && p.durable.is_some_and(|d| d >= view.journal_floor)
        };
        for end @ (conn, side) in net.of(primary.index) {
            let (_, peer) = net.link(conn, side);
            let Some(window) = self.windows.get(&end).filter(|_| peer < data_nodes) else {
                continue;
            };
            let is_open = window.has_ack
                && window.blocks.values().sum::<u64>() + BATCH_BLOCKS <= WINDOW_BLOCKS
                && self.queued.get(&end).is_none_or(|&queued| queued == 0)
                && net.conns[conn].closed == [false; 2]
                && primary.peer(peer).is_some_and(is_streaming);
            assert!(
                !is_open || window.last + held >= view.admitted.0,
                "P7: node {} has records up to {}, but has sent node {peer} only {}",
                primary.index,
                view.admitted,
                window.last
            );
        }
    }
}
