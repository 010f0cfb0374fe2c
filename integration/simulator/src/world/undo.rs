//! The driver's part in undo: the file, the time of day, bookmarks, and the refusals during a
//! rewind.

use replicator::Replica;
use replicator::event::Event;
use replicator::io::AdminCommand;
use replicator::memory::Buffer;
use replicator::types::*;
use replicator::undo::driver::*;

use super::cluster::Cluster;
use crate::checks::undo::check_format;
use crate::model::clock::{MS, SECOND};
use crate::model::disk::block_at;
use crate::model::disk_queue::{Flight, UNDO};
use crate::model::disks::STORES;
use crate::model::ids::volume_id;
use crate::model::memory::{SimBuffer, SimMemory};
use crate::model::node::NodeEvent;
use crate::model::undo::{UndoCall, UndoFile};
use crate::model::writers::Taking;

/// Returns whether a command would shrink or remove a volume that has an unfinished rewind (U10).
pub(super) fn cuts_rewind(replica: &Replica<SimMemory>, command: AdminCommand) -> bool {
    let (name, bytes) = match command {
        AdminCommand::Resize { volume, bytes, .. } => (volume, bytes),
        AdminCommand::RemoveVolume { volume, .. } => (volume, 0),
        _ => return false,
    };
    let volume = replica.volumes().find(&name);
    volume.is_some_and(|(id, volume)| bytes < volume.bytes && replica.is_rewinding(id))
}

impl Cluster {
    /// Passes the time of day to a core. Clusters without undo stand for versions that have none.
    pub(super) fn tell_time(&self, node: usize, replica: &mut Replica<SimMemory>, now: Time) {
        if self.options.has_undo() {
            replica.on_event(
                now,
                Event::TimeOfDay(self.nodes[node].time_of_day(self.now)),
            );
        }
    }

    /// Reports the undo file to a core that has not taken a turn yet.
    pub(super) fn open_undo(&mut self, node: usize, replica: &mut Replica<SimMemory>, now: Time) {
        self.tell_time(node, replica, now);
        let n = &mut self.nodes[node];
        if std::mem::take(&mut n.starts_without_undo) {
            self.checks.points[node].on_file_lost();
        } else if let Some(config) = n.undo {
            replica.on_event(now, Event::Undo(n.disks.undo.open(config)));
        }
    }

    pub(super) fn change_undo(
        &mut self,
        node: usize,
        replica: &mut Replica<SimMemory>,
        now: Time,
        call: UndoCall,
    ) {
        self.trace(|| format!("{node} changes its undo file: {call:?}"));
        let n = &mut self.nodes[node];
        self.checks.points[node].on_file_lost();
        // The operations on the old file must end before another one is opened.
        let is_quiet = n.io.oldest_start(UNDO).is_none();
        let change = match n.undo.filter(|_| is_quiet && call != UndoCall::Close) {
            Some(config) => {
                if call == UndoCall::Replace {
                    n.disks.undo = UndoFile::default();
                    self.checks.readers.remove(&node);
                }
                n.disks.undo.open(config)
            }
            None => UndoChange::Closed,
        };
        replica.on_event(now, Event::Undo(change));
    }

    /// Tells the checks of the points whether a node's undo file works, after its turn.
    pub(super) fn watch_undo(&mut self, node: usize) {
        let (n, points) = (&self.nodes[node], &mut self.checks.points[node]);
        let Some(config) = n.undo else { return };
        let is_late = |began| {
            n.clock.local(self.now).since(n.clock.local(began)) >= config.times.hang_ms * MS
        };
        match n.undo_view() {
            UndoView::Saving(_) => points.on_saving(),
            _ if n.io.oldest_start(UNDO).is_some_and(is_late) => points.on_file_lost(),
            _ => {}
        }
    }

    pub(super) fn start_undo_op(&mut self, node: usize, ticket: Ticket, op: UndoOp<SimBuffer>) {
        let config = self.nodes[node].undo.expect("the node has an undo file");
        let blocks = blocks_of(&op);
        assert!(
            blocks.end <= block_at(config.bytes),
            "node {node}: the undo file ends before {blocks:?}"
        );
        if let UndoOp::Write { buffer, .. } = &op {
            check_format(&self.nodes[node].disks, buffer.bytes());
            self.checks.points[node].on_write(config, blocks);
        }
        let flight = Flight::on_undo(ticket, op, &self.nodes[node].disks, self.now);
        let id = self.next_id();
        self.launch(node, id, flight);
    }

    /// Steps a node's time of day.
    pub(crate) fn step_clock(&mut self, node: usize, step_ms: i64) {
        self.trace(|| format!("{node} steps its clock by {step_ms} ms"));
        self.points(node);
        let n = &mut self.nodes[node];
        let before = n.time_of_day(self.now);
        n.booted_at.0 = n.booted_at.0.saturating_add_signed(step_ms);
        if let Some(config) = n.undo {
            self.checks.points[node].on_clock_step(config.times, before, n.time_of_day(self.now));
        }
    }

    /// Starts to set a bookmark, and returns the id of the command. The id is also the name.
    pub(crate) fn begin_bookmark(&mut self, node: usize) -> u64 {
        let id = self.next_id();
        self.post(node, NodeEvent::Bookmark(AdminId(id)));
        id
    }

    pub(crate) fn is_rewinding(&self, node: usize, volume: usize) -> bool {
        let replica = self.nodes[node].replica.as_ref();
        replica.is_some_and(|r| r.is_rewinding(volume_id(volume)))
    }

    /// Abandons all unfinished rewinds, as far as a Primary can commit that within 20 seconds.
    pub(crate) fn abandon_rewinds(&mut self, primary: usize) {
        let limit = self.now + 20 * SECOND;
        while let Some(volume) = (0..STORES).find(|v| self.is_rewinding(primary, *v))
            && self.now < limit
        {
            let id = self.begin_take_as(primary, volume, Taking::ForRewind);
            self.run_for(100 * MS);
            if let Some(&Ok(claim)) = self.writers.takes.get(&id) {
                let id = self.begin_release(primary, claim);
                self.run_until(5 * SECOND, |c| c.admin_results.contains_key(&id));
            }
        }
    }
}

fn blocks_of(op: &UndoOp<SimBuffer>) -> std::ops::Range<u64> {
    match op {
        UndoOp::Write { offset, buffer } => {
            block_at(*offset)..block_at(*offset) + u64::from(buffer.blocks())
        }
        UndoOp::Erase { offset, length } => block_at(*offset)..block_at(offset + length),
        UndoOp::Flush => 0..0,
    }
}
