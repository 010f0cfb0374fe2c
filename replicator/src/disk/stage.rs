//! Writes the data that a resync receives, to the stage or directly to the stores. The stage holds
//! the data until the resync is complete. Writes are queued and limited, because one reply from the
//! source can produce many of them.

use std::collections::VecDeque;

use super::{Area, Disk, Job, Version};
use crate::env::{Background, DataFile, Env, For};
use crate::io::{DiskError, DiskOp, SideFile};
use crate::memory::Memory;
use crate::store::sums::{self, Table};
use crate::types::*;

/// The most writes in flight.
const WRITES_MAX: u32 = 32;

#[derive(Debug)]
pub(super) struct StageWrites<B> {
    /// The number of writes in flight, including those of earlier resyncs.
    in_flight: u32,
    /// The queued writes, each with the serial of its resync.
    waiting: VecDeque<(u64, DiskOp<B>)>,
    /// An upper bound on the length of the stage that was written since it was last emptied.
    bytes: u64,
    /// Whether data was written directly to a store since the last [`Job::Save`].
    pub(super) in_place: bool,
    /// The error of another operation's flush, which may have lost that data.
    pub(super) lost: Option<DiskError>,
}

impl<B> StageWrites<B> {
    pub(super) fn new(bytes: u64) -> Self {
        Self {
            in_flight: 0,
            waiting: VecDeque::new(),
            bytes,
            in_place: false,
            lost: None,
        }
    }

    /// Returns whether no write is queued or in flight.
    pub(super) fn is_idle(&self) -> bool {
        self.in_flight == 0 && self.waiting.is_empty()
    }

    fn start<M: Memory<Buffer = B>>(&mut self, env: &mut Env<M>) {
        let has_room = |env: &Env<M>, op: &DiskOp<B>| {
            let file = DataFile::of(op).expect("a resync writes the stage or a store");
            env.disk_time().has_catch_up_room(Background::Stage, file)
        };
        while self.in_flight < WRITES_MAX
            && let Some((serial, op)) = self.waiting.pop_front_if(|(_, op)| has_room(env, op))
        {
            self.in_flight += 1;
            env.issue(For::Stage { serial }, op);
        }
    }
}

impl<M: Memory> Disk<M> {
    /// Queues a write of resync `serial`, to the stage or directly to a store.
    pub(crate) fn write_staged(&mut self, env: &mut Env<M>, serial: u64, op: DiskOp<M::Buffer>) {
        self.stage.in_place |= !matches!(op, DiskOp::SideWrite { .. });
        self.stage.waiting.push_back((serial, op));
        self.stage.start(env);
    }

    pub(crate) fn on_stage_written(&mut self, env: &mut Env<M>) {
        self.stage.in_flight -= 1;
        self.stage.start(env);
    }

    /// Queues a job that empties the stage and its checksum table, for a resync of volumes with
    /// these `sizes`. The job waits until `after` is durable.
    pub(crate) fn clear_stage(&mut self, serial: u64, sizes: &[u64; VOLUMES_MAX], after: Version) {
        // Drop the queued writes of the abandoned resync.
        self.stage.waiting.clear();
        (self.stage.in_place, self.stage.lost) = (false, None);
        self.pages.forget_reads();
        let pages = sums::areas(Table::Staged, sizes.iter().copied());
        let mut areas: Vec<Area> = pages
            .map(|(at, bytes)| (SideFile::Sums, at, bytes))
            .collect();
        // The previous resync may have staged larger volumes.
        let bytes = sizes.iter().sum::<u64>().max(BLOCK_BYTES_U64);
        let before = std::mem::replace(&mut self.stage.bytes, bytes);
        areas.push((SideFile::Stage, 0, bytes.max(before)));
        self.submit(Job::Clear {
            serial,
            after,
            areas,
        });
    }
}
