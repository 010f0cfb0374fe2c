//! Volumes that change, and room for those that are to come: stores and the files beside them get as long as they have to be, and read as
//! zeroes where nothing was. Nothing is written there before the volumes have come, so it stays so, and the jobs need not wait for it.

use super::Disk;
use super::jobs::NO_ROOM_NS;
use crate::env::{Env, For};
use crate::io::{DiskError, DiskOp, SideFile, VolumeTrouble};
use crate::memory::Memory;
use crate::meta::volumes::Volumes;
use crate::store::sums;
use crate::types::*;

/// A store is made to read as zeroes in pieces of this size.
const PIECE_BYTES: u64 = 64 << 20;

/// Whether there is room.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum HasRoom {
    Yes,
    NotYet,
    No(DiskError),
}

/// What is done for it, one after the other.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// Stores and files get their length.
    Files,
    /// Stores and files give back the room of a change that did not happen.
    Release,
    /// A range of a store is to read as zeroes.
    Store(VolumeId, u64, u64),
    /// A range of the checksums is to be blank.
    Sums(u64, u64),
    FlushStore(VolumeId),
    FlushSums,
}

#[derive(Debug, Default)]
pub(super) struct Room {
    /// What there is room for, besides what the stores have.
    ready: Volumes,
    /// What it is being made for, or was last; nothing if that does not come.
    target: Volumes,
    /// What is left of that, the next one last; `None` if nothing is under way.
    steps: Option<Vec<Step>>,
    /// What is in flight is a flush.
    is_flushing: bool,
    /// Not to be tried again before, and why.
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
    /// When to try again. Once that is over whoever wants room has asked for it again, or nobody does.
    pub(super) fn timeout(&self, now: Time) -> Option<Time> {
        self.failed.map(|(_, at)| at).filter(|at| *at > now)
    }

    /// What is to be done for the target where the stores have these volumes.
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
    /// The volumes that the stores have.
    pub(crate) fn volumes(&self) -> &Volumes {
        self.log.applied_volumes()
    }

    /// Sees to it that there is room for a table, and says whether there is.
    pub(crate) fn has_room_for(&mut self, env: &mut Env<M>, volumes: &Volumes) -> HasRoom {
        let own = self.log.applied_volumes();
        // What takes something away needs none.
        if own.covers(volumes) {
            return HasRoom::Yes;
        }
        if self.foreign.any() {
            return HasRoom::No(VolumeTrouble::NotBlank.into());
        }
        // What a change before this one took away goes first: it would take the new room with it.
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

    /// Something of it has ended: the next follows.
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

    /// Whether none is being made.
    pub(crate) fn is_room_idle(&self) -> bool {
        self.room.steps.is_none()
    }

    /// Why none could be made, not long ago.
    pub(crate) fn room_failure(&self, now: Time) -> Option<DiskError> {
        let failed = self.room.failed.filter(|(_, at)| now < *at);
        failed.map(|(error, _)| error)
    }

    /// Somebody may have done something about that.
    pub(crate) fn retry_room(&mut self) {
        self.room.failed = None;
    }

    /// Room that was made for a change that did not come is none: whoever was told that nothing is changed may have taken its files
    /// away, or named others. It is made again for the next one, but what is being made for the `wanted` one goes on.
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

    /// The checksums are those of other volumes from here on; record `at` made it so.
    pub(crate) fn take_volumes(&mut self, next: &Volumes, at: Seq) {
        let own = self.log.applied_volumes();
        let kept: Vec<u64> = (0..next.places())
            .map(|id| own.common_bytes(next, VolumeId(id)))
            .collect();
        // Where there was something once, somebody may still have that.
        let since = if next.shrunk { at } else { Seq(0) };
        if self.superblock().summary.is_some() {
            self.pages_after = self.update_superblock(|sb| sb.summary = None);
        }
        self.sums.resize(next.sizes(), &kept, since);
        // Pages have other places now.
        self.sums.count_written(at);
        self.pages.forget_reads();
        self.room.ready = next.clone();
        self.room.spare = Spare::None;
    }
}
