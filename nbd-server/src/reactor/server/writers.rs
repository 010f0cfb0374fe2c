//! Connects the core's write leases and reservations to the control thread and to the sockets.
//!
//! A connection with a claim becomes its volume's *writer* before the reply to its GO is sent. Its
//! client cannot have sent a request by then. So no connection can carry old writes and yet
//! supersede a newer one, however late its socket arrives here.

use replicator::types::RecordId;
use replicator::write_lease::{
    Claim, ClaimRefusal, TakeRefusal, WRITE_LEASE_LEVEL, WriterEvent, WriterId,
};

use super::*;
use crate::admin::votes::Decision;
use crate::early_start::{EarlyStart, may_serve};
use crate::handle::{AnswerSender, Call, CallReceiver, Granted, Grants, Opening};

/// The writers that have no connection on this thread, and the published state of the leases.
#[derive(Debug)]
pub(super) struct Writers {
    pub(super) calls: CallReceiver,
    /// By volume slot, the writer whose connection is still negotiating.
    opened: [Option<(Opening, WriterId)>; VOLUMES_MAX],
    /// The writers whose connections have ended. The core accepts that news only within a turn.
    ended: Vec<WriterId>,
    published: Grants,
}

impl Writers {
    pub(super) fn new() -> Self {
        Self {
            calls: CallReceiver::default(),
            opened: [None; VOLUMES_MAX],
            ended: Vec::with_capacity(CLIENTS_MAX + VOLUMES_MAX),
            published: Grants::default(),
        }
    }

    /// Notes that a writer's connection has ended.
    pub(super) fn end(&mut self, writer: Option<WriterId>) {
        self.ended.extend(writer);
    }

    /// Ends all writers that are still negotiating.
    pub(super) fn end_opened(&mut self) {
        let opened = self.opened.iter_mut().filter_map(Option::take);
        self.ended.extend(opened.map(|(_, writer)| writer));
    }

    /// Whether the core has yet to learn of a writer's end.
    pub(super) fn has_ended(&self) -> bool {
        !self.ended.is_empty()
    }

    fn take_opened(&mut self, opening: Opening) -> Option<(VolumeId, WriterId)> {
        let mut slots = (0..).map(VolumeId).zip(&mut self.opened);
        slots.find_map(|(volume, slot)| Some((volume, slot.take_if(|o| o.0 == opening)?.1)))
    }
}

impl<C: Core> Server<C> {
    /// Handles all calls that the control thread has sent.
    pub(super) fn take_calls(&mut self) {
        while let Some(call) = self.writers.calls.next() {
            self.close_ended_writers();
            self.run_call(call);
        }
    }

    /// Runs a call. A caller may have stopped waiting, so failures to answer are ignored.
    fn run_call(&mut self, call: Call) {
        let now = self.engine.now;
        match call {
            Call::Check {
                volume,
                claim,
                known,
                opening,
                answer,
            } => drop(answer.send(self.check_claim(volume, (claim, known), opening))),
            Call::Attach {
                opening,
                stream,
                tls,
                terms,
                leftover,
            } => {
                let Some((volume, writer)) = self.writers.take_opened(opening) else {
                    return tracing::info!("refused an NBD client: its claim was superseded");
                };
                let link = Link::new(stream, tls.map(|tls| *tls), &leftover, &self.pool);
                if !self.add_client(link, (volume, terms), true, Some(writer)) {
                    self.writers.end(Some(writer));
                }
            }
            Call::Abandon(opening) => {
                let opened = self.writers.take_opened(opening);
                self.writers.end(opened.map(|(_, writer)| writer));
            }
            Call::Take {
                volume,
                take_over,
                start,
                deadline,
                decision,
                committed,
            } => {
                let granted = self.take_lease((volume, take_over), start, deadline, committed);
                let _ = decision.send(granted);
            }
            Call::Release {
                claim,
                deadline,
                answer,
            } => {
                if let Some(replica) = self.engine.core.replica() {
                    replica.release_write_lease(now, self.commands.open(answer), claim, deadline);
                }
            }
            Call::Reserve {
                duration_ms,
                deadline,
                answer,
            } => {
                if let Some(replica) = self.engine.core.replica() {
                    replica.reserve(now, self.commands.open(answer), duration_ms, deadline);
                }
            }
            Call::Decide { decision, answer } => {
                if let Some(replica) = self.engine.core.replica() {
                    let id = self.commands.open(answer);
                    match decision {
                        Decision::RestoreVote => replica.restore_vote(now, id),
                        Decision::OverruleWitness => replica.overrule_witness(now, id),
                    }
                }
            }
            Call::EndReservation => {
                if let Some(replica) = self.engine.core.replica() {
                    replica.release_reservation(now);
                }
            }
        }
    }

    fn check_claim(
        &mut self,
        volume: VolumeId,
        (claim, known): (Claim, Option<RecordId>),
        opening: Option<Opening>,
    ) -> Result<(), ClaimRefusal> {
        let replica = self.engine.core.replica().filter(|_| self.stop.is_none());
        let replica = replica.ok_or(ClaimRefusal::NotServing)?;
        if let Some(known) = known {
            replica.check_known_record(volume, claim, known)?;
        }
        let Some(opening) = opening else {
            return replica.check_claim(volume, claim);
        };
        let writer = replica.open_writer(self.engine.now, volume, claim)?;
        self.writers.opened[usize::from(volume.0)] = Some((opening, writer));
        Ok(())
    }

    fn take_lease(
        &mut self,
        (volume, take_over): (VolumeId, bool),
        start: Option<EarlyStart>,
        deadline: Time,
        committed: AnswerSender,
    ) -> Result<Granted, TakeRefusal> {
        let view = self.engine.core.view();
        let replica = self.engine.core.replica();
        let replica = replica.filter(|_| view.level >= WRITE_LEASE_LEVEL);
        let replica = replica.ok_or(TakeRefusal::Level)?;
        // E5, E6: the control thread's snapshot may be out of date.
        if self.stop.is_some() || !may_serve(&view, start) {
            return Err(TakeRefusal::NotServing);
        }
        let id = self.commands.open(committed);
        let claim = replica
            .take_write_lease(self.engine.now, id, volume, take_over, deadline)
            .inspect_err(|_| self.commands.cancel(id))?;
        let early = view.early.filter(|early| !early.committed);
        Ok(Granted {
            claim,
            early_since: early.map(|early| early.since),
        })
    }

    /// Tells the core about the writers whose connections have ended.
    pub(super) fn close_ended_writers(&mut self) {
        while let Some(writer) = self.writers.ended.pop() {
            if let Some(replica) = self.engine.core.replica() {
                replica.close_writer(self.engine.now, writer);
            }
        }
    }

    /// Closes the connections that the core has superseded, and frees their dropped requests.
    pub(super) fn handle_writer_events(&mut self) {
        while let Some(event) = self.engine.core.replica().and_then(|r| r.poll_writers()) {
            match event {
                WriterEvent::Close(writer) => {
                    for slot in &mut self.writers.opened {
                        slot.take_if(|(_, opened)| *opened == writer);
                    }
                    if let Some(key) = self.clients.find(|c| c.writer() == Some(writer)) {
                        self.supersede(key);
                    }
                }
                WriterEvent::Dropped(req) => {
                    if let Some(work) = self.engine.answered(req) {
                        self.engine.reads.give_back(work.asked.blocks);
                        self.supersede(work.asked.client);
                    }
                }
                _ => {}
            }
        }
    }

    fn supersede(&mut self, key: u32) {
        if let Some(client) = self.clients.get_mut(key) {
            client.supersede(&mut self.engine.reads);
            self.reap_client(key);
        }
    }

    /// Publishes the leases and the reservation if they have changed.
    pub(super) fn publish_grants(&mut self) {
        let Some(replica) = self.engine.core.replica() else {
            return;
        };
        let grants = Grants {
            leases: replica.write_leases(),
            reservation: replica.reservation(),
        };
        if grants != self.writers.published && self.engine.meters.publish_grants(&grants) {
            self.writers.published = grants;
            self.notify_control(ToControl::Changed);
        }
    }
}
