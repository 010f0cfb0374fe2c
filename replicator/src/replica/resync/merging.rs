//! What a resync brought is made durable, and in the end becomes the image: one mark in the superblock, then the stage is laid over the stores.

use super::*;

impl<M: Memory> Replica<M> {
    /// Makes durable what is staged.
    pub(super) fn resync_save(&mut self) {
        let resync = self.resync.as_mut().expect("it is pumped");
        resync.unsaved_bytes = 0;
        resync.phase = Phase::Job;
        self.disk.submit(Job::Save {
            serial: resync.serial,
            direct: resync.is_direct(),
            mark: resync.mark(false),
        });
    }

    /// That is done, or there is no room for it.
    pub(in crate::replica) fn stage_is_saved(
        &mut self,
        serial: u64,
        result: Result<(), DiskError>,
    ) {
        let now = self.env.now();
        let Some(resync) = self.resync.as_mut().filter(|r| r.serial == serial) else {
            return;
        };
        if result.is_ok() {
            resync.saved_at = now;
            resync.phase = resync.goes_on();
            self.pump_resync();
            return;
        }
        // Which of it has arrived is not known.
        let bytes = resync.sizes().iter().sum::<u64>();
        self.resync_again("part of the staged data is missing");
        if let Some(resync) = self.resync.as_mut() {
            resync.phase = Phase::Full(now.after(FULL_NS));
        }
        self.env.error(format!(
            "there is no space for the resync data: free up to {bytes} bytes; retrying every few \
             seconds"
        ));
    }

    /// All is staged, durable and committed: it becomes the image.
    pub(super) fn resync_mark(&mut self) {
        let may_begin = self.disk.journal_is_durable() && !self.ballots.is_candidate();
        if !may_begin || !self.resync_has_room() {
            return;
        }
        let position = self.disk.log().tail().position;
        let resync = self.resync.as_ref().expect("it is pumped");
        let (own, next) = (self.volumes(), &resync.volumes.volumes);
        let kept = (0..next.places()).map(|id| own.common_bytes(next, VolumeId(id)));
        let (kept, sums) = (kept.collect::<Vec<_>>(), self.disk.sums());
        let sums_written = sums.written_within(&kept, resync.at.id.seq);
        let moved = self.moved_by(next).into_iter();
        let moved = moved.fold(0, |bits, (id, _)| bits | 1 << id.0);
        let restart = Restart {
            floor: Tail {
                position,
                ..resync.at
            },
            config: resync.config.clone().expect("it came with the stream"),
            epochs: resync.epochs.clone(),
            volumes: resync.volumes.clone(),
            sums_written,
        };
        let mark = superblock::Resync {
            moved,
            ..resync.mark(true)
        };
        if let Some(resync) = self.resync.as_mut() {
            resync.phase = Phase::Merge;
        }
        // Nothing may come between: the stores are not those of the log until it is laid over them.
        let restart = Box::new(restart);
        self.disk.submit_next(Job::Switch { restart, mark });
    }

    /// The superblock says that what is staged is the image: so does the log now.
    pub(in crate::replica) fn image_is_switched(&mut self, restart: Restart) {
        let resync = self.resync.as_ref().expect("it switches");
        let (source, in_place) = (resync.source, resync.is_direct());
        let at = restart.floor;
        self.disk.submit_next(Job::Merge(Merge::new(in_place)));
        let volumes = restart.volumes.volumes.clone();
        if volumes != *self.volumes() {
            // Pages of the places that others get are emptied: whatever they say is of the former ones.
            let moved = self.moved_by(&volumes).into_iter();
            let areas = moved.flat_map(|(id, bytes)| sums::new_areas(id, 0, bytes));
            let areas = areas.map(|(at, bytes)| (SideFile::Sums, at, bytes));
            self.disk.fit_stores(areas.collect(), true);
            self.take_volumes(&volumes, restart.volumes.at);
        }
        self.disk.restart_log(at, restart);
        self.forget_repairs();
        self.seen.set_outdated(false);
        if self.role.following().map(|f| f.conn) == source {
            self.role.matches(at.id.seq);
        }
        let text = if in_place {
            self.report_to_all();
            format!("resync: the stores are up to date through record {}", at.id)
        } else {
            format!(
                "resync: staged through record {}; applying it to the stores",
                at.id
            )
        };
        self.env.info(text);
    }

    /// The places whose stores can not be made while this node's volumes are what they are, and how large they get.
    fn moved_by(&self, volumes: &Volumes) -> ArrayVec<(VolumeId, u64), VOLUMES_MAX> {
        let own = self.volumes();
        let moved = volumes.iter().filter(|(id, v)| !own.may_have(*id, &v.name));
        moved.map(|(id, v)| (id, v.bytes)).collect()
    }

    /// The stores have everything.
    pub(in crate::replica) fn resync_is_merged(&mut self) {
        let Some(resync) = self.resync.take() else {
            return;
        };
        self.env.info("the resync is complete".into());
        self.disk
            .clear_stage(NOBODY, &resync.sizes(), Version::default());
        if let Some(conn) = resync.again {
            self.resync_wanted(conn);
        }
    }

    /// Something that was brought is written. Without room for it the resync waits; everything else ends this node.
    pub(in crate::replica) fn on_stage_written(
        &mut self,
        serial: u64,
        result: Result<(), DiskError>,
    ) {
        self.disk.on_stage_written(&mut self.env);
        let Some(resync) = self.resync.as_mut().filter(|r| r.serial == serial) else {
            return;
        };
        if let Err(error) = result {
            if !is_no_room(error) {
                self.fail("resync data cannot be staged", Some(error));
                return;
            }
            // What was not written is not known.
            for (volume, blocks) in &resync.writing {
                for group in blocks.start / GROUP_BLOCKS..blocks.end.div_ceil(GROUP_BLOCKS) {
                    resync.stage.forget(*volume, group);
                }
            }
        }
        resync.left -= 1;
        if resync.left == 0 {
            resync.writing.clear();
        }
        let (phase, is_idle) = (resync.phase, resync.left == 0);
        if result.is_ok() && is_idle && phase == Phase::Run {
            self.say_staged();
        } else if result.is_err() && !matches!(phase, Phase::Full(_)) {
            self.resync_lacks_room();
        }
    }

    fn resync_lacks_room(&mut self) {
        let now = self.env.now();
        let in_place = self.env.config().without_room == WithoutRoom::InPlace;
        let Some(resync) = self.resync.as_mut() else {
            return;
        };
        // Other volumes would have to be staged all the same, and then all of them.
        let has_same_places = resync.volumes.volumes.has_same_places(self.disk.volumes());
        if in_place && has_same_places && !resync.in_place {
            resync.phase = Phase::Full(now);
            resync.no_room = true;
            return;
        }
        resync.phase = Phase::Full(now.after(FULL_NS));
        if resync.is_direct() {
            let text = "a store has no space for the resync data: free some; retrying every few \
                 seconds";
            self.env.error(text.into());
            return;
        }
        let until = if resync.in_place {
            "is Inconsistent (its volumes differ from the Primary's, so the resync cannot write \
             directly to its stores)"
        } else {
            "keeps its older data"
        };
        let left = resync.left_bytes();
        self.env.error(format!(
            "there is no space to stage the resync: free up to {left} bytes in data_dir; until \
             then this node {until}; retrying every few seconds"
        ));
    }
}
