//! Makes room for new and growing volumes.
//!
//! The stores and side files are extended as needed, and the new ranges are zeroed. Nothing else
//! writes to those ranges before the volume change is applied, so they stay zero, and jobs can run
//! at the same time.

use super::Disk;
use super::jobs::NO_ROOM_NS;
use crate::env::{Env, For};
use crate::io::{DiskError, DiskOp, SideFile, VolumeTrouble};
use crate::memory::Memory;
use crate::meta::volumes::Volumes;
use crate::store::sums;
use crate::types::*;

/// The most bytes that one operation zeroes.
const PIECE_BYTES: u64 = 64 << 20;

/// The result of [`Disk::has_room_for`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum HasRoom {
    Yes,
    NotYet,
    No(DiskError),
}

/// One step of making or releasing room. Steps run one at a time.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// Extend the stores and side files.
    Files,
    /// Release the room of a change that did not happen.
    Release,
    /// Zero a range of a store: the volume, the offset and the length.
    Store(VolumeId, u64, u64),
    /// Discard a range of the checksum file: the offset and the length.
    Sums(u64, u64),
    FlushStore(VolumeId),
    FlushSums,
}

#[derive(Debug, Default)]
pub(super) struct Room {
    /// The volumes for which room is ready, in addition to the current ones.
    ready: Volumes,
    /// The volumes for which room is being made, or was last made. Empty if that change was
    /// abandoned.
    target: Volumes,
    /// The remaining steps, in reverse order. `None` if no work is in progress.
    steps: Option<Vec<Step>>,
    /// Whether the operation in flight is a flush.
    is_flushing: bool,
    /// The last error, and the earliest time for a retry.
    failed: Option<(DiskError, Time)>,
    /// Room that was made, in full or in part, for volumes that the stores do not have yet.
    spare: Spare,
}

/// Whether the files are larger than the stores' volumes need.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Spare {
    #[default]
    None,
    /// A change may still use the room.
    Wanted,
    /// The change was refused or abandoned, so the room is to be given back.
    Unwanted,
}

impl Room {
    /// Returns the time for a retry, if it is still in the future. A caller that still needs the
    /// room asks again at that time, so no timer is needed afterwards.
    pub(super) fn timeout(&self, now: Time) -> Option<Time> {
        self.failed.map(|(_, at)| at).filter(|at| *at > now)
    }

    /// Returns the steps, in reverse order, that make room for the target if the stores hold the
    /// volumes `own`.
    fn steps(&self, own: &Volumes) -> Vec<Step> {
        let mut steps = vec![Step::Files];
        let made = || {
            let made = self.target.iter();
            made.filter(|(id, v)| own.may_have(*id, &v.name))
        };
        for (id, volume) in made() {
            let kept = own.common_bytes(&self.target, id);
            let mut from = kept;
            while from < volume.bytes && !planted!(RoomAsItIs) {
                let bytes = PIECE_BYTES.min(volume.bytes - from);
                steps.push(Step::Store(id, from, bytes));
                from += bytes;
            }
            let pages = sums::new_areas(id, kept, volume.bytes);
            steps.extend(pages.map(|(offset, bytes)| Step::Sums(offset, bytes)));
        }
        steps.extend(made().map(|(id, _)| Step::FlushStore(id)));
        steps.push(Step::FlushSums);
        steps.reverse();
        steps
    }
}

impl<M: Memory> Disk<M> {
    /// Returns the volumes that the stores hold.
    pub(crate) fn volumes(&self) -> &Volumes {
        self.log.applied_volumes()
    }

    /// Returns whether there is room for `volumes`, and starts making room if necessary.
    pub(crate) fn has_room_for(&mut self, env: &mut Env<M>, volumes: &Volumes) -> HasRoom {
        let own = self.log.applied_volumes();
        // Shrinking or removing a volume needs no room.
        if own.covers(volumes) {
            return HasRoom::Yes;
        }
        if self.foreign.any() {
            return HasRoom::No(VolumeTrouble::NotBlank.into());
        }
        // Let an earlier change release its space first, or it would release the new room too.
        if self.has_fit_job() || self.has_switch_job() {
            return HasRoom::NotYet;
        }
        if self.room.ready.covers(volumes) {
            return HasRoom::Yes;
        }
        if !self.is_room_idle() {
            return HasRoom::NotYet;
        }
        if let Some(error) = self.room_failure(env.now())
            && self.room.target == *volumes
        {
            return HasRoom::No(error);
        }
        let room = &mut self.room;
        room.failed = None;
        room.target = volumes.clone();
        room.spare = Spare::Wanted;
        room.steps = Some(room.steps(own));
        self.on_room_op_done(env, Ok(()));
        HasRoom::NotYet
    }

    /// Handles the completion of a step, and starts the next one.
    pub(crate) fn on_room_op_done(&mut self, env: &mut Env<M>, result: Result<(), DiskError>) {
        let flushed = std::mem::take(&mut self.room.is_flushing);
        if flushed && let Err(error) = result {
            self.note_failed_flush(error);
        }
        let room = &mut self.room;
        if let Err(error) = result {
            room.steps = None;
            if room.target != Volumes::default() {
                room.failed = Some((error, env.now().after(NO_ROOM_NS)));
            }
            return;
        }
        let Some(step) = room.steps.as_mut().and_then(Vec::pop) else {
            room.steps = None;
            room.ready = room.target.clone();
            return;
        };
        room.is_flushing = matches!(step, Step::FlushStore(_) | Step::FlushSums);
        let op = match step {
            Step::Files => DiskOp::MakeRoom {
                own: Box::new(self.log.applied_volumes().clone()),
                volumes: Box::new(room.target.clone()),
            },
            Step::Release => {
                let own = Box::new(self.log.applied_volumes().clone());
                let volumes = own.clone();
                DiskOp::MakeRoom { own, volumes }
            }
            Step::Store(volume, offset, length) => DiskOp::StoreZero {
                volume,
                offset,
                length,
                may_deallocate: true,
            },
            Step::Sums(offset, length) => DiskOp::SideDiscard {
                file: SideFile::Sums,
                offset,
                length,
            },
            Step::FlushStore(volume) => DiskOp::StoreFlush { volume },
            Step::FlushSums => DiskOp::SideFlush {
                file: SideFile::Sums,
            },
        };
        env.issue(For::Room, op);
    }

    /// Returns whether no room is being made or released.
    pub(crate) fn is_room_idle(&self) -> bool {
        self.room.steps.is_none()
    }

    /// Returns the error of the last attempt to make room, until a retry is due.
    pub(crate) fn room_failure(&self, now: Time) -> Option<DiskError> {
        let failed = self.room.failed.filter(|(_, at)| now < *at);
        failed.map(|(error, _)| error)
    }

    /// Clears the last error so that the next request retries at once, because the operator may
    /// have fixed the cause.
    pub(crate) fn retry_room(&mut self) {
        self.room.failed = None;
    }

    /// Stops relying on room that was made for a change that did not happen. After a refusal, the
    /// operator may have removed or replaced the files, so the next change must make its room
    /// again. Work in progress for the `wanted` volumes continues.
    pub(crate) fn forget_room(&mut self, wanted: &Volumes) {
        if self.room.spare == Spare::Wanted && self.room.target != *wanted {
            self.room.spare = Spare::Unwanted;
        }
        if self.log.unapplied_volumes().is_empty() && !self.has_fit_job() {
            self.room.ready = Volumes::default();
            if !self.is_room_idle() && self.room.target != *wanted {
                self.room.target = Volumes::default();
                // Zeroing the rest could take long, and fill a file system that has no holes.
                self.room.steps = Some(Vec::new());
            }
        }
    }

    /// Whether room is kept for a change that may still happen.
    pub(crate) fn keeps_spare_room(&self) -> bool {
        self.room.spare == Spare::Wanted
    }

    /// Whether the files are larger than the stores' volumes need.
    pub(crate) fn has_spare_room(&self) -> bool {
        self.room.spare != Spare::None
    }

    /// Gives back the room of a change that did not happen. Waits while a record or a resync may
    /// need more than the stores' volumes, or while other work changes the files' lengths.
    pub(crate) fn release_spare_room(&mut self, env: &mut Env<M>) {
        let may_begin = self.room.spare == Spare::Unwanted
            && self.is_room_idle()
            && self.log.unapplied_volumes().is_empty()
            && self.superblock().resync.is_none()
            && !self.has_fit_job()
            && !self.has_clear_job()
            && !self.has_switch_job();
        if may_begin {
            self.room = Room {
                steps: Some(vec![Step::Release]),
                ..Room::default()
            };
            self.on_room_op_done(env, Ok(()));
        }
    }

    /// Resizes the checksum table for the volumes `next`, which record `at` introduced.
    pub(crate) fn take_volumes(&mut self, next: &Volumes, at: Seq) {
        let own = self.log.applied_volumes();
        let kept: Vec<u64> = (0..next.places())
            .map(|id| own.common_bytes(next, VolumeId(id)))
            .collect();
        // If a volume was ever shrunk, a peer may still hold old data in the new range. Count the
        // range as changed, so that a resync zeroes it.
        let since = if next.shrunk && !planted!(RegrowthUnchanged) {
            at
        } else {
            Seq(0)
        };
        if self.superblock().summary.is_some() {
            self.pages_after = self.update_superblock(|sb| sb.summary = None);
        }
        self.sums.resize(next.sizes(), &kept, since);
        // The pages were renumbered, which invalidates the list of pages that are ahead, and the
        // reads in flight.
        self.sums.count_written(at);
        self.pages.forget_reads();
        self.room.ready = next.clone();
        self.room.spare = Spare::None;
    }
}
