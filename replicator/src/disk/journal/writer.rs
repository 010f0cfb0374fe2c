//! The journal writer. Whenever one of its few slots is free, it writes the waiting batches that
//! are consecutive in the ring as one durable *group*. There is no timer: a single batch is written
//! at once, and a slow disk leads to larger groups.

use arrayvec::ArrayVec;

use crate::env::{Env, For};
use crate::io::{DiskOp, PARTS_MAX, Parts};
use crate::journal::log::{INFLIGHT_BATCHES_MAX, INFLIGHT_BLOCKS_MAX, Log};
use crate::memory::{Buffer, Memory};

/// The most groups in flight.
const GROUPS_MAX: usize = 2;

/// The most blocks in one group.
const GROUP_BLOCKS_MAX: u64 = INFLIGHT_BLOCKS_MAX / GROUPS_MAX as u64;

/// Each batch takes at least one part, so the groups cannot exceed the in-flight limit of batches.
const _: () = assert!(GROUPS_MAX * PARTS_MAX <= INFLIGHT_BATCHES_MAX);

#[derive(Debug)]
struct Group {
    /// The number of the entry after the group's last. It also identifies the group.
    end: u64,
    pending: u8,
}

/// Journal writes in flight, oldest first.
#[derive(Debug, Default)]
pub(in crate::disk) struct Writer {
    groups: ArrayVec<Group, GROUPS_MAX>,
    /// The number of the first entry whose write has not been issued.
    issued: u64,
}

impl Writer {
    /// Creates a writer for a log whose entries before `number` are already written.
    pub(in crate::disk) fn from_entry(number: u64) -> Self {
        Self {
            issued: number,
            ..Self::default()
        }
    }

    /// Returns whether no write is in flight.
    pub(in crate::disk) fn is_idle(&self) -> bool {
        self.groups.is_empty()
    }

    /// Rewinds the writer after the entries from `number` on were cut.
    pub(in crate::disk) fn cut(&mut self, number: u64) {
        assert!(self.is_idle(), "a cut waits for the writes in flight");
        self.issued = self.issued.min(number);
    }

    /// Starts journal writes while there are slots and batches.
    pub(in crate::disk) fn write<M: Memory>(&mut self, env: &mut Env<M>, log: &Log<M::Buffer>) {
        while !self.groups.is_full() && self.issued < log.next_number() {
            self.write_group(env, log);
        }
    }

    #[inline(never)]
    fn write_group<M: Memory>(&mut self, env: &mut Env<M>, log: &Log<M::Buffer>) {
        let (mut parts, mut pending) = (Parts::new(), 1);
        let (mut offset, mut blocks) = (None, 0);
        while let Some(entry) = log.entry(self.issued) {
            if parts.len() == PARTS_MAX
                || (blocks > 0 && blocks + u64::from(entry.blocks) > GROUP_BLOCKS_MAX)
            {
                break;
            }
            let buffer = entry.buffer.as_ref();
            let buffer = buffer.expect("entries that are not durable are in memory");
            let mut pieces = log.ring_parts(entry.position, entry.blocks);
            let (at, first, count) = pieces.next().expect("an entry has a block");
            if offset.is_some_and(|offset| at < offset) {
                break; // The ring's end lies between this batch and the last.
            }
            offset.get_or_insert(at);
            blocks += u64::from(entry.blocks);
            self.issued += 1;
            parts.push(buffer.slice(first, count));
            // The rest of the batch goes to the start of the ring.
            if let Some((offset, first, count)) = pieces.next() {
                let parts = Parts::from_iter([buffer.slice(first, count)]);
                let group = self.issued;
                env.issue(
                    For::Journal { group },
                    DiskOp::JournalWrite { offset, parts },
                );
                pending += 1;
                break;
            }
        }
        let offset = offset.expect("there was an entry to write");
        let end = self.issued;
        env.issue(
            For::Journal { group: end },
            DiskOp::JournalWrite { offset, parts },
        );
        self.groups.push(Group { end, pending });
    }

    /// Handles a completed write of `group`. If the durable prefix of the log grew, returns the
    /// number of the first entry after it.
    pub(in crate::disk) fn written(&mut self, group: u64) -> Option<u64> {
        let groups = &mut self.groups;
        let group = groups.iter_mut().find(|g| g.end == group);
        let group = group.expect("the group is in flight");
        group.pending -= 1;
        let mut end = None;
        while groups.first().is_some_and(|first| first.pending == 0) {
            end = Some(groups.remove(0).end);
        }
        end
    }
}
