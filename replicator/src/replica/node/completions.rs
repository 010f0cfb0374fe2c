//! Dispatches each finished disk operation and disk job to its mechanism.

use super::Replica;
use crate::disk::{Ended, Failure, Job, LoadFor, Restart, StageState};
use crate::env::For;
use crate::io::{DiskError, Output};
use crate::journal::log::TableAt;
use crate::memory::Memory;
use crate::replica::volumes::removes_blocks;
use crate::store::sums::Table;
use crate::types::*;

impl<M: Memory> Replica<M> {
    pub(super) fn on_disk_done(&mut self, ticket: Ticket, result: Result<(), DiskError>) {
        if result.is_err() && self.env.repeat_failed_read(ticket) {
            return;
        }
        let purpose = self.env.complete(ticket);
        if !matches!(purpose, For::Journal { .. } | For::Read { .. }) {
            self.routine.end();
        }
        let result = match purpose {
            For::Journal { group } => self.disk.on_journal_written(group, result),
            For::Metadata => self.disk.on_superblock_written(&mut self.env, result),
            For::Job => self.disk.on_job_op_done(result),
            For::Page { index } => self.disk.on_page_written(index, result),
            For::PageRead { index } => self.on_sums_page_read(index, result),
            For::Load { slot } => self.on_journal_read(slot, result),
            For::Search => return self.disk.on_search_read(result),
            For::Room => return self.disk.on_room_op_done(&mut self.env, result),
            For::Undo => return self.disk.on_undo_op_done(&mut self.env, result),
            For::OldBlocks { first, end } => {
                return self.disk.on_old_blocks_read(first..end, result);
            }
            For::Stage { serial } => {
                return self.with_resync(|resync, cx| resync.on_written(cx, serial, result));
            }
            For::Read {
                read, first, end, ..
            } => {
                let (env, disk) = (&mut self.env, &self.disk);
                return (self.reads).on_completion(env, disk, read, first..end, result);
            }
        };
        self.or_fault(result);
    }

    fn on_sums_page_read(
        &mut self,
        index: usize,
        result: Result<(), DiskError>,
    ) -> Result<(), Failure> {
        let staged = self.resync.stage_table().map(|(_, table)| table);
        match self.disk.on_page_read(staged, index, result) {
            Ok(()) => {}
            Err(Table::Stores) => {
                self.lifecycle.sums_pages_lost += 1;
                let text = "a checksum page cannot be read: its blocks are not checked until they \
                            are rewritten or verified against a peer";
                self.env.error(text);
            }
            // A restart will find out how much of the stage is still usable.
            Err(Table::Staged | Table::Image) => {
                let what = "the index of the staged resync data cannot be read";
                return Err(Failure {
                    what,
                    error: result.err(),
                });
            }
        }
        Ok(())
    }

    /// Hands out the batches that were read back from the journal.
    fn on_journal_read(
        &mut self,
        slot: usize,
        result: Result<(), DiskError>,
    ) -> Result<(), Failure> {
        let Some(mut load) = self.disk.on_load_read(slot, result) else {
            return Ok(());
        };
        let (purpose, is_current) = (load.why(), load.is_current(self.disk.log()));
        while is_current && let Some(next) = self.disk.next_loaded_batch(&mut load).transpose() {
            match (next, purpose, self.role().term()) {
                (Err(unreadable), ..) => {
                    return self.on_unreadable_batch(purpose, unreadable.is_applied, load.error());
                }
                (Ok((number, buffer)), LoadFor::Feed(conn), Some(term)) => {
                    self.feeder()
                        .on_batch_loaded(conn, term.epoch, number, buffer);
                }
                (Ok((_, buffer)), LoadFor::Fetch(conn, token), _) => {
                    self.feeder().answer_fetch(conn, token, Some(buffer));
                }
                _ => {}
            }
        }
        match purpose {
            LoadFor::Feed(conn) => self.feeder().on_load_finished(conn),
            LoadFor::Fetch(conn, token) if !is_current => {
                self.feeder().answer_fetch(conn, token, None)
            }
            // Applies and reads look the batch up again.
            _ => {}
        }
        Ok(())
    }

    /// An unreadable batch is fatal, unless it is applied already and only a peer needs it.
    fn on_unreadable_batch(
        &mut self,
        purpose: LoadFor,
        is_applied: bool,
        error: Option<DiskError>,
    ) -> Result<(), Failure> {
        const TEXT: &str = "a journal batch is unreadable or damaged";
        match purpose {
            LoadFor::Feed(conn) if is_applied => {
                self.env.error(format!(
                    "{TEXT}; the stores have its data, but a peer needs the batch"
                ));
                self.feeder().on_load_failed(conn);
            }
            LoadFor::Fetch(conn, token) if is_applied => {
                self.env.error(format!(
                    "{TEXT}; the stores have its data, but a node being promoted needs the batch"
                ));
                self.feeder().answer_fetch(conn, token, None);
            }
            _ => return Err(Failure { what: TEXT, error }),
        }
        Ok(())
    }

    /// Runs the disk's jobs until one has to wait.
    pub(super) fn run_disk_jobs(&mut self) {
        let is_stopping = self.lifecycle.stop_request.is_some();
        if !self.routine.is_on() {
            let are_late = self.are_disks_late();
            self.disk.watch_undo(&mut self.env, are_late);
        }
        self.disk.submit_apply(&mut self.env, is_stopping);
        while self.lifecycle.failure.is_none() && !self.disk.has_no_jobs() {
            let ended = self.disk.run_jobs(&mut self.env, self.resync.stage_table());
            match self.or_fault(ended).flatten() {
                Some(Ended::Job(job, result)) => self.on_job_done(job, result, is_stopping),
                Some(Ended::AtVolumes) => {
                    self.routine.end();
                    if let Some(table) = self
                        .volume_changes
                        .prepare_next_table(&mut self.env, &mut self.disk)
                    {
                        self.adopt_volumes(&table);
                        self.disk.apply_volumes(&mut self.env);
                    }
                }
                None => return,
            }
        }
    }

    fn on_job_done(
        &mut self,
        job: Job<M::Buffer>,
        result: Result<(), DiskError>,
        is_stopping: bool,
    ) {
        self.routine.end();
        match job {
            Job::Apply => {
                self.disk.set_urgent(is_stopping || self.hold.is_draining());
                self.with_resync(|resync, cx| resync.on_applied(cx));
                self.disk.submit_apply(&mut self.env, is_stopping);
            }
            Job::Repair(writes) => self
                .read_repair
                .on_written(&mut self.env, &self.disk, &writes),
            Job::Fit { .. } => {
                if let Err(error) = result {
                    self.env.warn(format!(
                        "cannot release the space of shrunk or removed volumes: {error}"
                    ));
                }
            }
            Job::Clear { serial, .. } => {
                self.with_resync(|resync, cx| resync.on_stage_cleared(cx, serial, result))
            }
            Job::Save { serial, .. } | Job::Preserve(StageState { serial, .. }) => {
                if self.with_resync(|resync, cx| resync.on_saved(cx, serial, result)) {
                    self.advance_resync();
                }
            }
            Job::ForgetSums { serial } => {
                self.with_resync(|resync, cx| resync.on_sums_forgotten(cx, serial))
            }
            Job::Switch { restart, .. } => self.on_image_switched(*restart),
            Job::Merge(_) => {
                self.with_resync(|resync, cx| resync.on_merged(cx));
                self.report_disks();
                // The new image gets its point before the next write-back.
                let are_late = self.are_disks_late();
                self.disk.watch_undo(&mut self.env, are_late);
            }
            Job::UndoUpkeep => {}
            Job::Doubt => self.become_new_incarnation(),
        }
    }

    /// Switches the stores and checksums to another volume table. Work on blocks that it removes is
    /// cancelled first.
    fn adopt_volumes(&mut self, table: &TableAt) {
        if removes_blocks(&self.disk, &table.volumes) {
            self.read_repair.cancel_all(&mut self.disk);
            let (block_server, mut cx) = self.lend_block_server();
            block_server.refuse_all(&mut cx);
        }
        self.disk.take_volumes(&table.volumes, table.at);
        self.volume_changes.clear_shortage();
    }

    /// Restarts the log after a complete resync, which the superblock now names as the image.
    fn on_image_switched(&mut self, restart: Restart) {
        let (switched, floor) = (
            self.resync
                .on_switched(&mut self.env, &mut self.disk, &restart),
            restart.floor,
        );
        if restart.volumes.volumes != *self.disk.volumes() {
            self.adopt_volumes(&restart.volumes);
        }
        self.disk.restart_log(floor, restart);
        self.read_repair.cancel_all(&mut self.disk);
        self.tracker.set_outdated(false);
        if let Some(follower) = switched.source.and_then(|conn| self.role.follower_on(conn)) {
            follower.extend_match(floor.id.seq);
        }
        if switched.was_direct {
            self.broadcast_report();
        }
    }

    /// Completes an invalidation: forgets everything that belonged to the former incarnation.
    fn become_new_incarnation(&mut self) {
        let Some(version) = self.invalidation.discard(&mut self.disk) else {
            return;
        };
        self.lifecycle.isolated_until = version;
        self.tracker.forget_primary();
        self.reservations.forget(&mut self.disk);
        self.confirmation.forget_announcement();
        self.read_repair.cancel_all(&mut self.disk);
        self.with_resync(|resync, cx| resync.start_from_seed(cx, version));
        // The new incarnation may join any history, including that of a peer which was
        // disconnected.
        for peer in self.peers.iter_mut() {
            peer.forget_history();
            if peer.set_enabled(true) {
                self.env.put(Output::Reach {
                    peer: peer.node(),
                    wanted: true,
                });
            }
        }
    }
}
