//! The end of a turn: does all the work that the turn's events have made possible.
//!
//! Most turns concern one request. They skip most mechanisms, as `routine` explains. In the others, a
//! mechanism gets its context only if a cheap test such as `is_idle` shows work.
//! `cargo instructions` measures the cost of a turn.

use super::Replica;
use crate::config::OnNoQuorum;
use crate::io::DropReason;
use crate::memory::Memory;
use crate::meta::config::ConfigAt;
use crate::replica::clients::hold::Progress;
use crate::replica::common::append::Control;
use crate::replica::common::configs::Configs;
use crate::replica::common::store_reads::Reader;
use crate::replica::consensus::{membership, voter};
use crate::types::{Epoch, Time};

impl<M: Memory> Replica<M> {
    /// Ends a turn. Each step uses the results of the steps before it, so one pass is enough.
    pub fn end_turn(&mut self, now: Time) {
        self.env.advance_time(now);
        self.expire_routine();
        self.advance_departure();
        if self.lifecycle.failure.is_some() {
            return self.answer_stop_request();
        }
        // Inputs come first: every later decision depends on the live connections and the log.
        self.absorb_inputs();
        self.review_routine();
        // Commits free journal space, and the role and lease decide whether writes are admitted.
        if self.routine.is_on() {
            self.commit_in_routine();
        } else {
            self.decide();
        }
        // The batch is closed before it is sent, so that the journal and the peers work in
        // parallel.
        self.replicate_writes();
        // Background work is queued behind the new batch, so that it never delays a write.
        if !self.routine.is_on() {
            self.maintain_copies();
        }
        // Reads come after all repairs of this turn, whose results are dropped afterwards.
        self.answer_clients();
        // The superblock is written last, so that one write covers all changes of the turn.
        self.write_back();
        self.renew_routine();
    }

    /// Processes finished reads, timeouts, and the records from the Primary.
    fn absorb_inputs(&mut self) {
        self.deliver_store_reads();
        self.contact.poll(&self.env, &self.disk, &self.peers);
        if !self.routine.is_on() {
            self.watch_peers();
        }
        self.process_stream();
        if !self.routine.is_on() {
            self.send_voter_replies();
        }
        self.acknowledge_stream();
    }

    fn watch_peers(&mut self) {
        while let Some(conn) = self.peers.poll_keepalive(&mut self.env) {
            self.disconnect(conn, DropReason::Silent);
        }
        self.recognize_own_lease();
        if self.should_probe() {
            self.tracker.probe(&mut self.env, &mut self.peers);
        }
        self.invalidation
            .poll(&mut self.env, &self.disk, &self.peers);
    }

    /// The part of [`Self::decide`] that has work in a routine turn.
    fn commit_in_routine(&mut self) {
        if let Some(leader) = self.role.leader_mut() {
            leader.note_valid_lease(self.env.now());
            self.advance_commit();
            self.feeder().excuse_idle_peers();
        }
    }

    /// Decides who leads and which records are committed, and makes the changes that a commit
    /// allows.
    fn decide(&mut self) {
        self.advance_reservation();
        if !self.ballots.is_idle() {
            for id in self.ballots.ids() {
                while self.advance_ballot(id) {}
            }
        }
        self.advance_commit();
        self.advance_write_leases();
        self.advance_bookmarks();
        self.change_membership();
        self.change_volumes();
        self.advance_relief();
        self.maintain_term();
        self.advance_exemption();
        self.answer_departures();
        self.advance_hold();
        self.advance_votes();
    }

    /// Admits waiting writes, and sends the turn's batch to the journal and the peers.
    fn replicate_writes(&mut self) {
        // A parked write may be waiting for the repair of a block that it covers in part.
        if self.read_repair.has_work() {
            let (read_repair, mut cx) = self.lend_read_repair();
            read_repair.poll(&mut cx);
        }
        if self.clients.has_parked() {
            let (clients, mut cx) = self.lend_clients();
            clients.admit_parked(&mut cx);
        }
        self.advance_zeroing();
        self.clients.end_batch(&mut self.disk, self.env.now());
        self.disk.write_journal(&mut self.env);
        if !self.routine.is_on() {
            self.feeder().continue_searches();
        }
        self.feed_peers();
    }

    fn maintain_copies(&mut self) {
        if !self.block_server.is_idle() {
            let (block_server, mut cx) = self.lend_block_server();
            block_server.poll(&mut cx);
        }
        if !self.verifier.is_idle(&self.disk) {
            let (verifier, mut cx) = self.lend_verifier();
            verifier.poll(&mut cx);
        }
        self.advance_resync();
    }

    fn answer_clients(&mut self) {
        if self.clients.has_waiting_answers() {
            let (clients, mut cx) = self.lend_clients();
            clients.retry_reads(&mut cx);
            clients.release_answers(&mut cx);
        }
        if self.should_fail_requests() {
            self.clients.fail_all(&mut self.env);
        }
        if self.read_repair.has_work() {
            self.read_repair.answer_reports(&mut self.env);
            self.read_repair.retire_finished();
        }
    }

    /// Brings the stores and the superblock up to date, and frees memory.
    fn write_back(&mut self) {
        self.run_disk_jobs();
        self.disk
            .evict(&self.env, self.resync.stage_table().map(|(_, table)| table));
        if self.lifecycle.stop_request.is_some() {
            self.answer_stop_request();
        }
        self.disk.write_superblock(&mut self.env);
    }

    fn deliver_store_reads(&mut self) {
        while let Some((reader, blocks)) = self.reads.poll(&mut self.env, &mut self.disk) {
            match reader {
                Reader::Client(key) => {
                    let (clients, mut cx) = self.lend_clients();
                    clients.on_read(&mut cx, key, blocks);
                }
                Reader::Edge(key, which) => self.clients.on_edge_read(key, which, blocks),
                Reader::LostBlock(operator) => self.zeroer.on_read(operator, blocks),
                Reader::BlockServer { serial } => self.block_server.on_read(serial, blocks),
                Reader::Verification { serial } => {
                    let has_clients = self.clients.in_progress() > 0;
                    let (verifier, mut cx) = self.lend_verifier();
                    verifier.on_read(&mut cx, serial, &blocks, has_clients);
                }
            }
        }
    }

    fn advance_commit(&mut self) {
        if let Some(leader) = self.role.leader_mut()
            && let Some(seq) = leader.advance_commit(&mut self.env, &mut self.disk, &self.peers)
            && self.clients.has_writes_through(seq)
        {
            let (clients, mut cx) = self.lend_clients();
            clients.finish_writes(&mut cx, seq);
        }
    }

    fn advance_write_leases(&mut self) {
        if self.role.leader().is_some() && !self.clients.leases().is_idle(&self.disk) {
            let (clients, mut cx) = self.lend_clients();
            clients.poll_leases(&mut cx);
        }
    }

    fn change_membership(&mut self) {
        membership::persist_committed_configs(&mut self.disk);
        self.confirmation.expire_if_used(Configs::of(&self.disk));
        // Requests time out in any role, also while a term is starting or ending.
        if self.membership.deadline().is_some() {
            let (membership, mut cx) = self.lend_membership();
            membership.answer_finished(&mut cx);
        }
        let level = Configs::of(&self.disk).level();
        let too_old = |this: &Self| {
            this.peers
                .iter()
                .filter(|p| p.level() < level)
                .find_map(|p| p.conn())
        };
        while let Some(conn) = too_old(self) {
            self.disconnect(conn, DropReason::TooOld);
        }
        if !self.role().can_administer(self.conditions()) {
            return;
        }
        self.feeder().adapt_to_membership();
        if self.are_disks_late() {
            self.feeder().excuse_late_peers();
        }
        if self.is_membership_idle(self.env.now()) {
            return;
        }
        let (membership, cx) = self.lend_membership();
        let Some(change) = membership.next_change(&cx) else {
            return;
        };
        let is_allowed = |c: &ConfigAt| self.reservations.allows_change(&c.config, &change.config);
        let (now, supported_until) = (self.env.now(), self.voters_lease_expiry());
        if !self.disk.log().config().is_none_or(is_allowed)
            || !self.exemption.request_change(now, supported_until)
        {
            return;
        }
        self.clients.close_batch(&mut self.disk);
        membership::mark_leavers_behind(&self.disk, &mut self.peers, &change.config);
        if let Some(at) = self.append_control(Control::Membership(&change.config)) {
            self.membership.on_appended(&mut self.env, at, &change);
        }
    }

    /// Whether the membership needs no change `until` then, even if no peer makes progress.
    pub(super) fn is_membership_idle(&self, until: Time) -> bool {
        let (env, disk, peers) = (&self.env, &self.disk, &self.peers);
        (self.membership).is_idle(env, disk, peers, &self.confirmation, until)
    }

    fn change_volumes(&mut self) {
        if self.volume_changes.is_idle(&self.disk, self.role()) {
            return;
        }
        let has_lease = self.volume_changes.is_changing() && self.has_lease();
        let has_requests = self.clients.in_progress() > 0;
        let (volumes, mut cx) = self.lend_volumes();
        volumes.release_unused_room(&mut cx);
        volumes.poll(&mut cx);
        if let Some(table) = volumes.poll_change(&mut cx, has_lease, has_requests) {
            self.disk.apply_now();
            let (clients, mut cx) = self.lend_clients();
            if clients.end_leases_for(&mut cx, &table)
                && let Some(at) = self.append_control(Control::Volumes(&table))
            {
                self.volume_changes.on_appended(&mut self.env, at);
            }
        }
        let (volumes, mut cx) = self.lend_volumes();
        volumes.expire_change(&mut cx);
        volumes.release_unused_room(&mut cx);
    }

    fn advance_hold(&mut self) {
        if !self.hold.is_draining() {
            return;
        }
        let progress = Progress {
            has_lease: self.has_lease(),
            is_committed: self.role().is_established()
                && self.disk.committed() == self.clients.last_admitted(&self.disk),
            is_repairing: !self.read_repair.is_idle(),
        };
        while progress.is_committed
            && let Some(conn) = self.hold.next_to_ask(&self.disk, &self.peers)
        {
            let frame = voter::fence_frame(&self.disk, self.env.next_token(), Epoch(0));
            self.peers.send(&mut self.env, conn, frame);
        }
        if self
            .hold
            .poll(&mut self.env, &self.disk, &self.peers, progress)
            && let Some(leader) = self.role.leader_mut()
        {
            leader.repeat_heartbeat(&mut self.env, &self.disk, &mut self.peers);
        }
    }

    pub(super) fn advance_resync(&mut self) {
        while self.resync.is_active() && self.with_resync(|resync, cx| resync.poll(cx)) {}
    }

    /// Whether `on_no_quorum = "io-error"` applies. It waits one heartbeat interval, because
    /// answers may still be in flight at the start of a term or after this node was frozen.
    fn should_fail_requests(&self) -> bool {
        let config = self.env.config();
        config.on_no_quorum == OnNoQuorum::IoError
            && self.role().may_have_clients()
            && !self.has_lease()
            && self.role.leader().is_some_and(|l| {
                self.env.now().since(l.lease_changed_at()) >= config.heartbeat_ns()
            })
    }
}
