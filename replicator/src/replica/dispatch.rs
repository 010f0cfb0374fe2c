//! What happens to a replica, handed to whoever is concerned: one place that knows all frames, operations and commands.

use super::Replica;
use super::ballots::Aim;
use super::reads::Reader;
use super::role::Item;
use super::witness;
use crate::env::For;
use crate::io::*;
use crate::memory::Memory;
use crate::store::sums::Table;
use crate::types::*;
use crate::wire::frame::Frame;

const NO_SUCH_BATCH: &str = "a frame with an unexpected batch";

impl<M: Memory> Replica<M> {
    pub(super) fn frame(&mut self, conn: ConnId, mut frame: Frame, batch: Option<M::Buffer>) {
        let now = self.env.now();
        let Some(peer) = self.peer_on(conn) else {
            return;
        };
        peer.heard(now);
        frame.renumber(peer.numbers());
        let node = peer.node();
        self.void_confirmation(node);
        let Some(peer) = self.peer_of(conn) else {
            return;
        };
        if peer.report().is_none() && !matches!(frame, Frame::Report(_)) {
            self.breaks_protocol(conn, "its first frame was not a report");
            return;
        }
        if self.env.config().is_witness(node) && (batch.is_some() || !witness::may_send(&frame)) {
            self.breaks_protocol(conn, "a witness may not ask for data, send data or lead");
            return;
        }
        match (frame, batch) {
            (Frame::Append { epoch, committed }, Some(batch)) => {
                self.got_append(conn, epoch, committed, batch);
            }
            (Frame::Fetched { token }, batch) => self.got_fetched(conn, token, batch),
            (Frame::Blocks(blocks), data) => self.got_blocks(conn, &blocks, data.as_ref()),
            (Frame::Compared(compared), data) => {
                self.queue_for_stage(conn, Item::Compared(compared, data));
            }
            (frame, None) => self.frame_alone(conn, frame),
            (_, Some(_)) => self.breaks_protocol(conn, NO_SUCH_BATCH),
        }
    }

    /// A frame that no batch follows.
    fn frame_alone(&mut self, conn: ConnId, frame: Frame) {
        match frame {
            Frame::Report(report) => self.got_report(conn, report),
            Frame::Ask { token } => self.send_report(conn, token, Epoch(0)),
            Frame::Promise {
                token,
                epoch,
                incarnation,
            } => self.got_promise(conn, token, epoch, incarnation, true),
            Frame::Fetch { token, after } => self.got_fetch(conn, token, after),
            Frame::Ack { epoch, seq } => self.got_ack(conn, epoch, seq),
            Frame::Heartbeat {
                epoch,
                number,
                committed,
                tail,
                lease_ms,
                settled,
            } => {
                self.got_heartbeat(conn, epoch, number, committed, tail, lease_ms);
                self.note_settled(conn, epoch, settled);
            }
            Frame::HeartbeatAck {
                epoch,
                number,
                applied,
                disks,
            } => self.got_heartbeat_ack(conn, epoch, number, (applied, disks)),
            Frame::Refused {
                promised,
                promised_to,
            } => self.got_refused(conn, promised, promised_to),
            Frame::Demoted { epoch, committed } => self.got_demoted(conn, epoch, committed),
            Frame::TooFarBehind { journal_floor: _ } => self.got_too_far(conn),
            Frame::Ping => {}
            Frame::Config(told) => self.got_config(conn, *told),
            question @ (Frame::BlocksAsk { .. } | Frame::Compare(_) | Frame::ChangedAsk { .. }) => {
                self.got_question(conn, question);
            }
            Frame::Changed(changed) => self.queue_for_stage(conn, Item::Changed(changed)),
            Frame::ResyncAsk {
                token,
                staged,
                committed,
            } => self.got_resync_ask(conn, token, staged, committed),
            Frame::ResyncFrom(from) => self.got_resync_from(conn, *from),
            Frame::Staged {
                epoch,
                seq,
                left_bytes,
                total_bytes,
            } => self.got_staged(conn, epoch, seq, (left_bytes, total_bytes)),
            Frame::Renew { token, incarnation } => self.got_renew(conn, token, incarnation),
            Frame::Renewed { token, refused } => self.got_renewed(conn, token, refused),
            Frame::Prepare { token, volumes } => self.got_prepare(conn, token, *volumes),
            Frame::Prepared { token, result } => self.got_prepared(conn, token, result),
            Frame::Invite(told) => self.got_invite(conn, *told),
            Frame::Fence(fence) => self.got_fence(conn, &fence),
            Frame::Lead { for_ms } => self.got_lead(for_ms),
            Frame::Verify(verify) => self.got_verify(conn, verify),
            Frame::Append { .. }
            | Frame::Fetched { .. }
            | Frame::Blocks(_)
            | Frame::Compared(_) => self.breaks_protocol(conn, NO_SUCH_BATCH),
        }
    }

    pub(super) fn disk_done(&mut self, ticket: Ticket, result: Result<(), DiskError>) {
        let result = match self.env.ended(ticket) {
            For::Journal { group } => self.disk.on_journal_written(group, result),
            For::Metadata => self.disk.on_superblock_written(&mut self.env, result),
            For::Job => self.disk.on_job_op_done(result),
            For::Page { index } => self.disk.on_page_written(index, result),
            For::PageRead { index } => return self.on_page_read(index, result),
            For::Load { slot } => return self.load_done(slot, result),
            For::Stage { serial } => return self.on_stage_written(serial, result),
            For::Room => return self.disk.on_room_op_done(&mut self.env, result),
            For::Read { read, first, end } => {
                return self.reads.ended(&mut self.env, read, first..end, result);
            }
        };
        self.unless_failed(result);
    }

    /// A page of a table of checksums was read back.
    fn on_page_read(&mut self, index: usize, result: Result<(), DiskError>) {
        let staged = self.resync.as_mut().map(|r| r.staged().1);
        match self.disk.on_page_read(staged, index, result) {
            Ok(()) => {}
            Err(Table::Stores) => {
                self.life.loses_sums_page();
                self.env.error(
                    "a checksum page cannot be read: its blocks are not checked until they are \
                     rewritten or verified against a peer"
                        .into(),
                );
            }
            // A restart finds out what of it is left.
            Err(Table::Staged | Table::Image) => self.fail(
                "the index of the staged resync data cannot be read",
                result.err(),
            ),
        }
    }

    /// Blocks of a store were read, and compared with their checksums: whoever asked goes on with them.
    pub(super) fn pump_unchecked(&mut self) {
        while let Some((reader, blocks)) = self.reads.next_checked(&mut self.env, &mut self.disk) {
            match reader {
                Reader::Client { index, generation } => {
                    self.client_has_read(index, generation, blocks);
                }
                Reader::Edge {
                    index,
                    generation,
                    which,
                } => self.clients.edge_was_read(index, generation, which, blocks),
                Reader::Peer { serial } => self.serves.have_read(serial, blocks),
                Reader::Verify { serial } => self.check_was_read(serial, &blocks),
            }
        }
    }

    pub(super) fn admin(&mut self, id: AdminId, command: AdminCommand) {
        let result = match self.life.failed() {
            Some(reason) if command != AdminCommand::Drain => Some(Err(AdminError::Failed(
                format!("this node has failed: {reason}; fix the cause and restart repld"),
            ))),
            _ => self.carry_out(id, command),
        };
        if let Some(result) = result {
            self.env.answer(id, result);
        }
    }

    /// Returns the answer, unless it comes later.
    fn carry_out(&mut self, id: AdminId, command: AdminCommand) -> Option<AdminResult> {
        match command {
            AdminCommand::Promote { deadline } => self.promote(id, deadline),
            AdminCommand::Force { deadline } => self.force(id, deadline),
            AdminCommand::Demote => {
                let result = Err(AdminError::Failed("cancelled by a demotion".into()));
                self.end_ballots(|b| b.aim == Aim::Lead, &result);
                self.demote(Some(id));
            }
            AdminCommand::Connect { peer } => return Some(self.reach(peer, true)),
            AdminCommand::Disconnect { peer } => return Some(self.reach(peer, false)),
            AdminCommand::Drop { peer, deadline } => self.request_drop(id, peer, deadline),
            AdminCommand::Return { peer, deadline } => self.request_return(id, peer, deadline),
            AdminCommand::Replace { peer, deadline } => self.request_replace(id, peer, deadline),
            AdminCommand::Invalidate { deadline, insists } => {
                self.invalidate(id, deadline, insists);
            }
            AdminCommand::Resize {
                volume,
                bytes,
                deadline,
            } => {
                let text = format!("resize {volume} to {bytes} bytes");
                self.change_volumes(id, deadline, text, |v| v.resized(&volume, bytes));
            }
            AdminCommand::AddVolume {
                volume,
                bytes,
                deadline,
            } => {
                let text = format!("add {volume} with {bytes} bytes");
                self.change_volumes(id, deadline, text, |v| v.with(volume, bytes));
            }
            AdminCommand::RemoveVolume { volume, deadline } => {
                let text = format!("remove {volume}");
                self.change_volumes(id, deadline, text, |v| v.without(&volume));
            }
            AdminCommand::ConfirmStopped { peer } => return Some(self.confirm_stopped(peer)),
            AdminCommand::TermEnded { peer, epoch } => {
                self.term_ended(peer, epoch);
                return Some(Ok(()));
            }
            AdminCommand::Fence { peer, deadline } => {
                self.begin_fence(id, Aim::Fence, Some(peer), deadline);
            }
            AdminCommand::Unfence { peer, deadline } => {
                self.begin_fence(id, Aim::Unfence, Some(peer), deadline);
            }
            AdminCommand::Failover { deadline } => {
                self.begin_fence(id, Aim::Failover, None, deadline);
            }
            AdminCommand::SuspendIo { deadline } => return self.suspend_io(id, deadline),
            AdminCommand::ResumeIo => return Some(self.resume_io()),
            AdminCommand::Verify {
                repair,
                bytes_per_second,
            } => return Some(self.verify(repair, bytes_per_second)),
            AdminCommand::StopVerify => return Some(self.stop_verify()),
            AdminCommand::RaiseLevel { deadline } => self.raise_level(id, deadline),
            AdminCommand::Drain => {
                let result = Err(AdminError::Failed("this node is stopping".into()));
                self.end_ballots(|_| true, &result);
                self.demote(None);
                self.life.begin_drain(id);
                self.disk.set_urgent(!planted!(DrainBeforeApplied));
            }
        }
        None
    }
}
