//! The writes that have no place in the log yet, in one queue for each volume.

use std::collections::VecDeque;

use crate::types::*;

/// The parked writes of one volume, as request slots in order of arrival.
#[derive(Debug)]
struct Queue {
    slots: VecDeque<u32>,
    /// The number of writes at the front that are *set aside*: they wait for their stream's share,
    /// for the old contents of a block, or for an earlier write to the same block. Later writes to
    /// other blocks may pass them. The rest of the queue is its *backlog*.
    set_aside: usize,
}

#[derive(Debug)]
pub(super) struct Parked {
    queues: [Queue; VOLUMES_MAX],
    /// The number of writes in all queues.
    count: usize,
    /// The volume whose next write found no room in the log. It goes first when there is room, or
    /// the small writes of other volumes could keep a large one out for ever.
    lacks_room: Option<VolumeId>,
}

impl Parked {
    pub(super) fn new(requests_max: usize) -> Self {
        Self {
            queues: std::array::from_fn(|_| Queue {
                slots: VecDeque::with_capacity(requests_max),
                set_aside: 0,
            }),
            count: 0,
            lacks_room: None,
        }
    }

    fn queue(&self, volume: VolumeId) -> &Queue {
        &self.queues[usize::from(volume.0)]
    }

    fn queue_mut(&mut self, volume: VolumeId) -> &mut Queue {
        &mut self.queues[usize::from(volume.0)]
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Whether no write is parked, and no volume keeps its place at the front.
    pub(super) fn is_idle(&self) -> bool {
        self.is_empty() && self.lacks_room.is_none()
    }

    pub(super) fn push(&mut self, volume: VolumeId, slot: u32) {
        self.queue_mut(volume).slots.push_back(slot);
        self.count += 1;
    }

    /// Whether a new write to `volume` would have to wait behind another write.
    pub(super) fn is_ahead_of(&self, volume: VolumeId) -> bool {
        self.lacks_room.is_some() || self.next(volume).is_some()
    }

    /// The volumes that have a backlog, in the order in which they take turns.
    pub(super) fn turns(&self) -> impl Iterator<Item = VolumeId> + use<> {
        let all = || (0..VOLUMES_MAX as u16).map(VolumeId);
        let waiting = all().filter(|volume| self.next(*volume).is_some());
        let bits = waiting.fold(0u32, |bits, volume| bits | 1 << volume.0);
        let first = self.lacks_room.unwrap_or(VolumeId(0));
        let rotated = all().skip(first.0.into()).chain(all().take(first.0.into()));
        rotated.filter(move |volume| bits & 1 << volume.0 != 0)
    }

    pub(super) fn set_lacks_room(&mut self, volume: Option<VolumeId>) {
        self.lacks_room = volume;
    }

    /// The first write of a volume's backlog.
    pub(super) fn next(&self, volume: VolumeId) -> Option<u32> {
        let queue = self.queue(volume);
        queue.slots.get(queue.set_aside).copied()
    }

    /// Removes the write that [`Self::next`] returns.
    pub(super) fn remove_next(&mut self, volume: VolumeId) {
        let queue = self.queue_mut(volume);
        queue.slots.remove(queue.set_aside);
        self.count -= 1;
    }

    /// Lets later writes pass the one that [`Self::next`] returns.
    pub(super) fn set_next_aside(&mut self, volume: VolumeId) {
        self.queue_mut(volume).set_aside += 1;
    }

    pub(super) fn set_aside(&self, volume: VolumeId) -> impl Iterator<Item = u32> {
        let queue = self.queue(volume);
        queue.slots.iter().take(queue.set_aside).copied()
    }

    /// Returns all writes to their backlogs, so that they are examined again.
    pub(super) fn retry_all(&mut self) {
        for queue in &mut self.queues {
            queue.set_aside = 0;
        }
    }

    pub(super) fn retain(&mut self, mut keep: impl FnMut(u32) -> bool) {
        for queue in &mut self.queues {
            queue.slots.retain(|slot| keep(*slot));
        }
        self.count = self.queues.iter().map(|queue| queue.slots.len()).sum();
        self.retry_all();
    }

    pub(super) fn clear(&mut self) {
        self.retain(|_| false);
        self.lacks_room = None;
    }
}
