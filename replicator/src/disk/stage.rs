//! The stage: what a resync brings until it is whole. Writes to it, or straight to the stores, are at once only so many: one answer can be
//! many pieces.

use std::collections::VecDeque;

use super::{Area, Disk, Job, Version};
use crate::env::{Env, For};
use crate::io::{DiskError, DiskOp, SideFile};
use crate::memory::Memory;
use crate::store::sums::{self, Table};
use crate::types::*;

/// Writes that are under way, at most.
const WRITES_MAX: u32 = 32;

#[derive(Debug)]
pub(super) struct StageWrites<B> {
    /// Those of earlier resyncs too.
    in_flight: u32,
    /// Each with the serial of its resync.
    waiting: VecDeque<(u64, DiskOp<B>)>,
    /// No further into the stage anything was written since it was emptied last.
    bytes: u64,
    /// Something was written straight to a store, and not saved yet.
    pub(super) in_place: bool,
    /// It may be lost: a flush has failed since, which was for something else.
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

    /// Whether nothing is under way.
    pub(super) fn is_idle(&self) -> bool {
        self.in_flight == 0 && self.waiting.is_empty()
    }

    fn start<M: Memory<Buffer = B>>(&mut self, env: &mut Env<M>) {
        while self.in_flight < WRITES_MAX
            && let Some((serial, op)) = self.waiting.pop_front()
        {
            self.in_flight += 1;
            env.issue(For::Stage { serial }, op);
        }
    }
}

impl<M: Memory> Disk<M> {
    /// Writes something there, or straight to a store.
    pub(crate) fn write_staged(&mut self, env: &mut Env<M>, serial: u64, op: DiskOp<M::Buffer>) {
        self.stage.in_place |= !matches!(op, DiskOp::SideWrite { .. });
        self.stage.waiting.push_back((serial, op));
        self.stage.start(env);
    }

    pub(crate) fn on_stage_written(&mut self, env: &mut Env<M>) {
        self.stage.in_flight -= 1;
        self.stage.start(env);
    }

    /// Empties it for a resync, and the checksums of volumes of these sizes, once `after` is durable.
    pub(crate) fn clear_stage(&mut self, serial: u64, sizes: &[u64; VOLUMES_MAX], after: Version) {
        // What was given up is not written any more.
        self.stage.waiting.clear();
        (self.stage.in_place, self.stage.lost) = (false, None);
        self.pages.forget_reads();
        let pages = sums::areas(Table::Staged, sizes.iter().copied());
        let mut areas: Vec<Area> = pages
            .map(|(at, bytes)| (SideFile::Sums, at, bytes))
            .collect();
        // What was staged before may have been of larger volumes.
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
