//! Makes the stage durable, and finally turns it into the image: one superblock write, then the
//! merge.

use super::transfer::{Phase, Transfer};
use super::{Context, Event, NO_TRANSFER, Resync};
use crate::config::WithoutRoom;
use crate::disk::{Disk, Failure, Job, Merge, Restart, StageState, Version, is_no_room};
use crate::env::Env;
use crate::io::{DiskError, SideFile};
use crate::journal::log::Tail;
use crate::memory::Memory;
use crate::meta::superblock;
use crate::meta::volumes::Volumes;
use crate::store::sums::{self, GROUP_BLOCKS};
use crate::types::*;

/// The facts that the node needs once the stage has become the image.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Switched {
    /// The connection whose log this node's new log matches.
    pub(crate) source: Option<ConnId>,
    /// Whether the stores already have the data, so that the peers should be told now.
    pub(crate) was_direct: bool,
}

/// The slots of `next` whose stores cannot be created while the `current` volumes exist, with their
/// sizes (V5).
fn moved_slots<'a>(
    current: &'a Volumes,
    next: &'a Volumes,
) -> impl Iterator<Item = (VolumeId, u64)> {
    let moved = next
        .iter()
        .filter(|(id, v)| !current.may_have(*id, &v.name));
    moved.map(|(id, v)| (id, v.bytes))
}

impl Resync {
    /// Handles the completion of one write. A full disk makes the resync wait; any other error is
    /// fatal.
    pub(crate) fn on_written<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        serial: u64,
        result: Result<(), DiskError>,
    ) {
        cx.disk.on_stage_written(cx.env);
        let Some(transfer) = self.current(serial) else {
            return;
        };
        if let Err(error) = result {
            if !is_no_room(error) {
                let failure = Failure {
                    what: "resync data cannot be staged",
                    error: Some(error),
                };
                return cx.events.push(Event::Fault(failure.into()));
            }
            // The completion does not say which write failed, so all ranges in flight are
            // forgotten.
            for (volume, blocks) in &transfer.writing {
                for group in blocks.start / GROUP_BLOCKS..blocks.end.div_ceil(GROUP_BLOCKS) {
                    transfer.stage.forget(*volume, group);
                }
            }
        }
        transfer.writes_in_flight -= 1;
        if transfer.writes_in_flight == 0 {
            transfer.writing.clear();
        }
        match (result, transfer.phase) {
            (Ok(()), Phase::Running) if transfer.writes_in_flight == 0 => {
                transfer.report_progress(cx)
            }
            (Ok(()), _) | (Err(_), Phase::NoSpace { .. }) => {}
            (Err(_), _) => transfer.on_disk_full(cx.env, cx.disk),
        }
    }

    /// Handles the end of [`Job::Save`] or [`Job::Preserve`]. Returns whether the resync should be
    /// polled at once.
    pub(crate) fn on_saved<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        serial: u64,
        result: Result<(), DiskError>,
    ) -> bool {
        let Some(transfer) = self.current(serial) else {
            return false;
        };
        if result.is_ok() {
            transfer.saved_at = cx.env.now();
            transfer.resume_after_job();
            return true;
        }
        // After a failed flush, any of the staged writes may be missing.
        let bytes = transfer.sizes().iter().sum::<u64>();
        self.restart(cx, "part of the staged data is missing");
        if let Some(transfer) = &mut self.transfer {
            transfer.wait_for_space(cx.env.now());
        }
        cx.env.error(format!(
            "there is no space for the resync data: free up to {bytes} bytes; retrying every few \
             seconds"
        ));
        false
    }

    /// Handles the end of [`Job::Switch`], and queues the merge. The node must then adopt the
    /// volumes and restart the log.
    pub(crate) fn on_switched<M: Memory>(
        &self,
        env: &mut Env<M>,
        disk: &mut Disk<M>,
        restart: &Restart,
    ) -> Switched {
        let transfer = self
            .transfer
            .as_ref()
            .expect("a transfer started the switch");
        let was_direct = transfer.is_direct();
        disk.submit_next(Job::Merge(Merge::new(was_direct)));
        let volumes = &restart.volumes.volumes;
        if volumes != disk.volumes() {
            // The checksum pages of a reused slot describe its former volume, and must be cleared.
            let areas = moved_slots(disk.volumes(), volumes)
                .flat_map(|(id, bytes)| sums::new_areas(id, 0, bytes));
            let areas = areas
                .map(|(at, bytes)| (SideFile::Sums, at, bytes))
                .collect();
            disk.fit_stores(areas, true);
        }
        let id = restart.floor.id;
        env.info(if was_direct {
            format!("resync: the stores are up to date through record {id}")
        } else {
            format!("resync: staged through record {id}; applying it to the stores")
        });
        Switched {
            source: transfer.source,
            was_direct,
        }
    }

    /// Handles the end of [`Job::Merge`], which completes the resync.
    pub(crate) fn on_merged<M: Memory>(&mut self, cx: &mut Context<'_, M>) {
        let Some(transfer) = self.transfer.take() else {
            return;
        };
        cx.env.info("the resync is complete");
        cx.disk
            .clear_stage(NO_TRANSFER, &transfer.sizes(), Version::default());
        if let Some(conn) = transfer.next_source {
            self.start(cx, conn);
        }
    }
}

impl Transfer {
    pub(super) fn save<M: Memory>(&mut self, disk: &mut Disk<M>) {
        (self.unsaved_bytes, self.phase) = (0, Phase::DiskJob);
        disk.submit(Job::Save {
            serial: self.serial,
            direct: self.is_direct(),
            mark: self.mark(false),
        });
    }

    /// Starts the superblock write that makes the stage the image. Everything staged must be
    /// durable and committed.
    pub(super) fn switch_image<M: Memory>(&mut self, cx: &mut Context<'_, M>) {
        if !cx.disk.journal_is_durable() || cx.is_candidate || !self.make_room(cx) {
            return;
        }
        let stage = StageState {
            serial: self.serial,
            record: self.at.id.seq,
            written: self.stage.written(),
        };
        if cx.disk.must_preserve(stage, &self.volumes.volumes) {
            self.phase = Phase::DiskJob;
            return cx.disk.submit(Job::Preserve(stage));
        }
        let (current, next) = (cx.disk.volumes(), &self.volumes.volumes);
        let kept: Vec<_> = (0..next.places())
            .map(|id| current.common_bytes(next, VolumeId(id)))
            .collect();
        let restart = Box::new(Restart {
            floor: Tail {
                position: cx.disk.log().tail().position,
                ..self.at
            },
            config: self.config.clone().expect("the stream began with a config"),
            epochs: self.epochs.clone(),
            volumes: self.volumes.clone(),
            write_leases: if planted!(LeasesNotResynced) {
                *cx.disk.log().applied_write_leases()
            } else {
                self.write_leases
            },
            sums_written: cx.disk.sums().written_within(&kept, self.at.id.seq),
        });
        let moved = moved_slots(current, next).fold(0, |bits, (id, _)| bits | 1 << id.0);
        let mark = superblock::Resync {
            moved,
            ..self.mark(true)
        };
        self.phase = Phase::Merging;
        // No other job may run before the merge, because the stores will not match the log until
        // then.
        cx.disk.submit_next(Job::Switch { restart, mark });
    }

    fn on_disk_full<M: Memory>(&mut self, env: &mut Env<M>, disk: &Disk<M>) {
        // With other slots, an in-place resync would have to stage everything anyway.
        let can_go_in_place = env.config().without_room == WithoutRoom::InPlace
            && !self.is_in_place
            && self.volumes.volumes.has_same_places(disk.volumes());
        if can_go_in_place {
            (self.phase, self.stage_was_full) = (
                Phase::NoSpace {
                    retry_at: env.now(),
                },
                true,
            );
            return;
        }
        self.wait_for_space(env.now());
        if self.is_direct() {
            let text = "a store has no space for the resync data: free some; retrying every few \
                        seconds";
            return env.error(text);
        }
        let until = if self.is_in_place {
            "is Inconsistent (its volumes differ from the Primary's, so the resync cannot write \
             directly to its stores)"
        } else {
            "keeps its older data"
        };
        let left = self.left_bytes();
        env.error(format!(
            "there is no space to stage the resync: free up to {left} bytes in data_dir; until \
             then this node {until}; retrying every few seconds"
        ));
    }
}
