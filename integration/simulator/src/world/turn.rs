//! One turn of a node, as the driver's contract prescribes: all events, `end_turn`, all outputs.

use replicator::event::Event;
use replicator::io::*;
use replicator::types::{AdminId, Time};
use replicator::view::{Role, Suspended, View};
use replicator::{AckPolicy, Replica};

use super::cluster::Cluster;
use super::undo::cuts_rewind;
use crate::checks::{leases, limits, progress, routine, votes};
use crate::model::clock::SECOND;
use crate::model::memory::{SimBuffer, SimMemory};
use crate::model::node::NodeEvent;

/// More turns than any run needs.
const TURNS_MAX: u64 = 2_000_000;

/// More consecutive turns than a node needs for the work that is due at one time.
const SPINS_MAX: u32 = 64;

impl Cluster {
    /// Handles a wake-up that was scheduled for time `at`, unless an earlier one has replaced it.
    pub(super) fn wake(&mut self, node: usize, at: u64) {
        let n = &mut self.nodes[node];
        if n.wake_at != at || n.replica.is_none() {
            return;
        }
        n.wake_at = u64::MAX;
        if at < n.frozen_until {
            let until = n.frozen_until;
            self.wake_by(node, until);
            return;
        }
        self.turn(node);
    }

    fn turn(&mut self, node: usize) {
        self.turns += 1;
        assert!(self.turns < TURNS_MAX, "the nodes never become idle");
        let mut replica = self.nodes[node]
            .replica
            .take()
            .expect("the node is running");
        let now = self.local(node, self.now);
        self.tell_time(node, &mut replica, now);
        let had_events = !self.nodes[node].inbox.is_empty();
        for id in std::mem::take(&mut self.nodes[node].deferred) {
            self.submit_request(node, &mut replica, now, id);
        }
        while let Some(event) = self.nodes[node].inbox.pop_front() {
            self.deliver(node, &mut replica, now, event);
        }
        let n = &mut self.nodes[node];
        let hang = n.io.is_hanging(self.now);
        if hang != n.view.disks_hang {
            replica.on_event(now, Event::DisksHang(hang));
        }
        if self.options.has_summaries() {
            n.summaries.advance(&mut replica, self.now);
        }
        replica.end_turn(now);
        limits::check_hold(&replica, now);
        self.learn_known_records(&replica);
        let n = &mut self.nodes[node];
        let mut outputs = std::mem::take(&mut self.outputs);
        while let Some(output) = replica.poll() {
            outputs.push(output);
        }
        let view = routine::check_turn(&mut self.checks.published[node], &replica);
        let view = n.numbering.view_from_core(view);
        let timeout = replica.poll_timeout();
        // A late step of a turn may make work due for an earlier step, so a few spins are normal.
        let spins = timeout.is_some_and(|at| at <= now) && !had_events;
        n.spins = if spins { n.spins + 1 } else { 0 };
        assert!(
            n.spins < SPINS_MAX,
            "node {node} has nothing to do at {now}, but its timeout {timeout:?} is already over"
        );
        n.replica = Some(replica);

        self.before_outputs(node, &view);
        for output in outputs.drain(..) {
            self.carry_out(node, output);
        }
        self.outputs = outputs;
        self.watch_undo(node);
        self.after_outputs(node, view);
        if let Some(timeout) = timeout {
            let at = self.nodes[node].clock.global(timeout).max(self.now + 1);
            self.wake_by(node, at);
        }
    }

    /// Passes one event to a node's core.
    fn deliver(
        &mut self,
        node: usize,
        replica: &mut Replica<SimMemory>,
        now: Time,
        event: NodeEvent,
    ) {
        let admin = |id, command| Event::Admin { id, command };
        match event {
            NodeEvent::Disk(ticket, result) => {
                replica.on_event(now, Event::DiskDone { ticket, result });
            }
            NodeEvent::PeerUp(conn, side) => {
                let c = &self.net.conns[conn];
                let other = c.nodes[1 - side];
                let numbering = &self.nodes[node].numbering;
                let (conn, peer) = (c.ids[side], numbering.number(other));
                let level = self.nodes[other].level;
                let numbers = numbering.translation_from(&self.nodes[other].numbering);
                replica.on_event(
                    now,
                    Event::PeerKnows {
                        peer,
                        level,
                        numbers,
                    },
                );
                replica.on_event(now, Event::PeerUp { conn, peer });
            }
            NodeEvent::PeerDown(conn, side) => {
                self.net.conns[conn].up[side] = false;
                let conn = self.net.conns[conn].ids[side];
                replica.on_event(now, Event::PeerDown { conn });
            }
            NodeEvent::Readable(conn, side) => self.receive(replica, now, (conn, side)),
            NodeEvent::Sent(conn, side) => {
                self.checks.windows.on_batch_left((conn, side));
                let conn = self.net.conns[conn].ids[side];
                replica.on_event(now, Event::BatchSent { conn });
            }
            NodeEvent::Client(id) => self.submit_request(node, replica, now, id),
            NodeEvent::Admin(id, command) if cuts_rewind(replica, command) => {
                let refusal = AdminError::Failed("the volume has an unfinished rewind".into());
                self.admin_reply(node, id.0, Err(refusal));
            }
            NodeEvent::Admin(id, command) => {
                self.trace(|| format!("{node} receives {command:?}"));
                let command = self.nodes[node].numbering.command_for_core(command);
                replica.on_event(now, admin(id, command));
            }
            NodeEvent::ShutDown(id) => {
                self.trace(|| format!("{node} shuts down"));
                replica.on_event(now, admin(id, AdminCommand::ShutDown));
            }
            NodeEvent::HandOverVote => replica.on_event(now, Event::HandOverVote),
            NodeEvent::Config => {
                let config = Box::new(self.nodes[node].core_config());
                let gone = Vec::new();
                replica.on_event(now, Event::Config { config, gone });
            }
            NodeEvent::ContinueAlone(is_wanted) => {
                self.nodes[node].continues_alone = is_wanted;
                replica.on_event(now, Event::ContinueAlone(is_wanted));
            }
            NodeEvent::Lease(call) => self.call_for_lease(node, replica, now, call),
            NodeEvent::Reserve { id, duration_ms } => {
                self.trace(|| format!("{node} reserves {duration_ms} ms as command {id}"));
                let (id, deadline) = (AdminId(id), now.after(2 * SECOND));
                replica.on_event(
                    now,
                    admin(
                        id,
                        AdminCommand::Reserve {
                            duration_ms,
                            deadline,
                        },
                    ),
                );
            }
            NodeEvent::ReleaseReservation => {
                self.trace(|| format!("{node} releases its reservation"));
                self.history
                    .reservations
                    .on_release(&self.nodes[node], self.now);
                replica.on_event(now, Event::ReleaseReservation);
            }
            NodeEvent::RestoreVote(id) => {
                replica.on_event(now, admin(id, AdminCommand::RestoreVote))
            }
            NodeEvent::OverruleWitness(id) => {
                replica.on_event(now, admin(id, AdminCommand::OverruleWitness))
            }
            NodeEvent::ServiceSetUp(is) => replica.on_event(now, Event::ServiceSetUp(is)),
            NodeEvent::DiskStall(stall) => replica.on_event(now, Event::DiskStall(stall)),
            NodeEvent::Undo(call) => self.change_undo(node, replica, now, call),
            NodeEvent::Bookmark(id) => {
                let name = id.0.to_string().parse().expect("a number is a valid name");
                let deadline = now.after(2 * SECOND);
                replica.on_event(now, admin(id, AdminCommand::Bookmark { name, deadline }));
            }
            NodeEvent::Repeated(end, frame) => self.pass_frame(replica, now, end, *frame, None),
        }
    }

    /// Checks the view at the end of a turn, and records the parts that the checks of outputs need.
    fn before_outputs(&mut self, node: usize, view: &View) {
        let epoch = view.epoch.0;
        let n = &mut self.nodes[node];
        n.committed = view.committed.0;
        n.lacks_quorum = view.suspended != Suspended::No && !view.quorum;
        // A peer that becomes a member by a record of this turn is sent that record in this turn.
        n.view.peers.clone_from(&view.peers);
        if !self.history.log.is_unrecoverable() {
            leases::check_lease_is_kept(&self.nodes, node, view);
        }
        if self.options.continues_alone {
            let (n, history) = (&self.nodes[node], &mut self.history);
            history
                .leases
                .follow_exemption(n, view, self.now, &history.log);
        }
        if view.suspended != Suspended::User {
            self.checks.drains.on_release(node);
        }
        // The node serves only after its volume changes, and the config may change meanwhile.
        let changes_config = view.role == Role::Primary && view.changing;
        if view.serving || changes_config {
            let history = &mut self.history;
            history
                .votes
                .on_lead(&self.nodes[node], epoch, &self.nodes, &history.log);
        }
        if view.serving {
            self.nodes[node].term = epoch;
            let is_new = epoch > self.history.log.newest_epoch();
            self.history.log.on_serve(node, epoch);
            if is_new {
                self.check_unfenced(node, "serves a new epoch");
                self.trace(|| format!("{node} serves epoch {epoch}"));
                self.history.oracle.on_new_epoch(epoch, self.now);
                let (nodes, history) = (&self.nodes, &self.history);
                history
                    .reservations
                    .check_new_primary(node, nodes, self.now, &history.log);
                if self.checks_timing() {
                    history.leases.check_new_primary(
                        node,
                        self.now,
                        &self.ended_terms,
                        &history.log,
                    );
                }
            }
        }
        let (n, history) = (&self.nodes[node], &self.history);
        assert!(
            !view.serving || view.level >= n.config.level_min,
            "M9: node {node} serves at feature level {}",
            view.level
        );
        if view.serving && !n.view.serving {
            history
                .write_leases
                .check_new_primary(n, epoch, &self.nodes, &history.log);
        }
        let is_stuck_in_merge = n.has_stopped_in_merge(view);
        assert!(
            !view.failed || n.damage.may_fail || is_stuck_in_merge || self.history.log.excuses(n),
            "node {node} failed without a fault: {}",
            view.health_reason
        );
    }

    pub(super) fn check_unfenced(&self, node: usize, action: &str) {
        if !self.is_unrecoverable() {
            self.checks
                .fences
                .check_unfenced(&self.nodes[node], action, self.now);
        }
    }

    fn carry_out(&mut self, node: usize, output: Output<SimBuffer>) {
        match output {
            Output::Disk { ticket, op } => self.start_disk_op(node, ticket, op),
            Output::Undo { ticket, op } => self.start_undo_op(node, ticket, op),
            Output::Writer(event) => self.on_writer_event(node, event),
            Output::Send { conn, frame, batch } => self.send(node, conn, &frame, batch),
            Output::Drop {
                conn,
                reason,
                stand_alone,
            } => {
                self.nodes[node].damage.forgot_sums |= reason == DropReason::Renewed;
                self.drop_connection(node, conn, &reason, stand_alone);
            }
            Output::Reach { peer, wanted } => {
                let n = &mut self.nodes[node];
                n.wanted[n.numbering.index(peer)] = wanted;
            }
            Output::Reply { req, result } => self.reply(node, req.0, result),
            Output::DropClients => {
                self.trace(|| format!("{node} drops its clients"));
                self.drop_clients(node);
            }
            Output::AdminReply { id, result } => self.admin_reply(node, id.0, result),
            Output::Log(line) => {
                self.trace(|| format!("{node} {:?}: {}", line.level, line.message.text));
                self.lines.push((node, line.message.text));
            }
        }
    }

    /// Stores the view of a turn whose outputs are carried out, and runs the end-of-turn checks.
    fn after_outputs(&mut self, node: usize, view: View) {
        let (checks, history) = (&mut self.checks, &mut self.history);
        history.log.on_commit(node, view.committed.0);
        self.nodes[node].accepting |= view.serving;
        self.nodes[node].view = view;
        let (nodes, n, log) = (&self.nodes, &self.nodes[node], &history.log);
        history.write_leases.on_turn_end(n, self.now, log);
        history.reservations.check_voters(n, nodes, self.now, log);
        checks.verifications.on_turn_end(n, nodes, log);
        checks
            .drains
            .on_turn_end(nodes, !self.options.loose_clocks, log);
        if log.is_unrecoverable() {
            return;
        }
        checks.fences.check_view(n);
        checks.verifications.check_received_result(n);
        limits::check_queues(n);
        votes::check_config_commit_is_durable(n, log);
        let has_lease = history.leases.check_view(n, self.now, log);
        let has_memory = checks.progress.on_turn_end(n);
        if has_lease && n.view.quorum && n.config.ack == AckPolicy::Majority {
            let requests = &self.clients.requests;
            progress::check_commit_is_prompt(n, requests, &history.batches, log);
            checks.progress.check_idle(n, requests, &self.net);
            if has_memory {
                checks
                    .windows
                    .check_open_windows_are_used(n, &self.net, self.options.nodes);
            }
        }
    }
}
