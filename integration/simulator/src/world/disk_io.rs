//! Starts and completes the disk operations of the cores.

use replicator::io::{DiskOp, Parts};
use replicator::journal::batch;
use replicator::memory::Buffer;
use replicator::types::{BLOCK_BYTES_U64, Ticket};

use super::cluster::Cluster;
use crate::checks::{limits, stores};
use crate::model::disk::block_at;
use crate::model::disk_queue::{Flight, META, SUMS, UNDO};
use crate::model::events::Event;
use crate::model::memory::SimBuffer;
use crate::model::node::NodeEvent;

impl Cluster {
    pub(super) fn start_disk_op(&mut self, node: usize, ticket: Ticket, op: DiskOp<SimBuffer>) {
        stores::check_disk_op(&self.nodes[node], &op);
        let id = self.next_id();
        let batches = match &op {
            DiskOp::JournalWrite { offset, parts } => {
                self.observe_journal_write(node, id, *offset, parts)
            }
            _ => Vec::new(),
        };
        let (n, rng) = (&mut self.nodes[node], &mut self.rng.disks);
        let mut flight = Flight::new(ticket, op, &mut n.disks, self.now, rng);
        flight.batches = batches;
        if let Some((volume, block, data)) = flight.store_write() {
            self.checks.drains.check_store_write(n, volume, block);
            stores::check_store_write(n, volume, block, data, &self.history.log);
        }
        if flight.flushes(SUMS) {
            stores::check_stage_precedes_table(n, &self.history.log);
        }
        self.launch(node, id, flight);
    }

    /// Starts an operation, and schedules its completion.
    pub(super) fn launch(&mut self, node: usize, id: u64, flight: Flight) {
        let (n, rng) = (&mut self.nodes[node], &mut self.rng.disks);
        self.hash.number(self.now);
        self.hash.number(flight.fingerprint());
        let duration = n.start_io(id, flight, self.options.disk_ns, rng);
        limits::check_disk_operations(n);
        let boot = n.boot;
        self.after(
            duration,
            Event::Disk {
                node,
                boot,
                flight: id,
            },
        );
    }

    /// Reports the batches of journal write `id` to the checkers, and returns their first records.
    ///
    /// A batch that wraps around the end of the ring takes two writes, and its second part is
    /// issued first.
    fn observe_journal_write(
        &mut self,
        node: usize,
        id: u64,
        offset: u64,
        parts: &Parts<SimBuffer>,
    ) -> Vec<u64> {
        let wrapped = self.wrapped_writes.remove(&node);
        let may_be_corrupt = self.may_have_corrupt_batches();
        let history = &mut self.history;
        let mut batches = Vec::new();
        let mut at = block_at(offset);
        for part in parts {
            let Ok(header) = batch::read_header(part.bytes()) else {
                assert_eq!(offset, BLOCK_BYTES_U64, "journal writes begin with headers");
                self.wrapped_writes
                    .insert(node, (id, part.bytes().to_vec()));
                return batches;
            };
            history.log.on_batch(node, part.bytes(), &header, false);
            batches.push(header.first.0);
            history
                .rings
                .on_write(&self.nodes[node], at, &header, &history.log);
            let mut index = |bytes: &[u8]| {
                history
                    .batches
                    .on_batch(node, bytes, Some(&header), "its journal", may_be_corrupt);
            };
            if header.blocks() == part.blocks() {
                index(part.bytes());
                history.check_write_leases(&self.nodes[node], (part.bytes(), &header), &self.nodes);
            } else if let Some((_, rest)) = &wrapped {
                let bytes = [part.bytes(), rest.as_slice()].concat();
                index(&bytes);
                history.log.learn_tables(&bytes, &header);
                history.check_write_leases(&self.nodes[node], (&bytes, &header), &self.nodes);
            }
            at += u64::from(part.blocks());
        }
        // A wrapped batch becomes durable with the later of its two writes.
        if let Some((wrapped, _)) = wrapped
            && let Some(flight) = self.nodes[node].io.flights.get_mut(&wrapped)
            && let Some(last) = batches.last()
        {
            flight.batches.push(*last);
        }
        batches
    }

    /// Returns whether any fault so far could have changed a batch on a disk or in transit.
    pub(super) fn may_have_corrupt_batches(&self) -> bool {
        self.net.tampered || self.nodes.iter().any(|n| n.damage.severe)
    }

    pub(crate) fn complete_disk_op(&mut self, node: usize, boot: u64, flight: u64) {
        let n = &mut self.nodes[node];
        if n.boot != boot || !n.is_up() {
            return;
        }
        if let Some(until) = n.io.hangs_until(flight, self.now) {
            self.events.push(until, Event::Disk { node, boot, flight });
            return;
        }
        let Some(done) = n.complete_io(flight, &mut self.rng.disks) else {
            return;
        };
        for first in done.durable {
            self.history.log.on_durable(node, first);
        }
        self.observe_witness(node);
        self.post(node, NodeEvent::Disk(done.ticket, done.result));
        if done.kind == UNDO && done.result.is_err() {
            self.checks.points[node].on_file_lost();
            // A failed flush takes back a header that the reader may have seen.
            self.checks.readers.remove(&node);
        }
        if done.kind != META {
            return;
        }
        self.observe_invalidation(node);
        if self.nodes[node].resync.active {
            self.observe_merge(node);
            self.check_image(node);
        }
        if let Some(superblock) = self.nodes[node].superblock() {
            let log = &self.history.log;
            log.check_superblock(&self.nodes[node], &superblock);
        }
        self.check_stored_write_leases(node);
        self.observe_points(node);
        if self.nodes[node].forced && self.superblock_is_settled(node) {
            self.observe_fork(node);
        }
    }

    /// Reports the config on a witness's disk to the log checker. That config counts even before
    /// the witness receives the completion of the write.
    pub(super) fn observe_witness(&mut self, node: usize) {
        if node >= self.options.nodes
            && let Some(at) = self.witness_config(node)
        {
            self.history
                .log
                .on_witness_config(node, at.epoch.0, at.seq.0);
        }
    }
}
