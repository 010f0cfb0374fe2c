//! Applies the write leases to the requests: keeps a lease record ahead of the writes that depend
//! on it, and drops the parked writes of closed connections (W4, W5).

use super::request::{Origin, Work, Write};
use super::write_leases::{Leases, Service, Taking};
use super::{Clients, Context};
use crate::io::{AdminError, ClientOp};
use crate::memory::{Buffer, Memory};
use crate::meta::volumes::Volumes;
use crate::replica::common::append::{Control, append_control};
use crate::types::*;
use crate::write_lease::*;

impl<B: Buffer> Clients<B> {
    pub(crate) fn leases(&self) -> &Leases {
        &self.leases
    }

    /// Implements `Replica::take_write_lease`.
    pub(crate) fn take_lease<M: Memory<Buffer = B>>(
        &mut self,
        cx: &mut Context<'_, M>,
        service: Service,
        (operator, deadline): (AdminId, Time),
        volume: VolumeId,
        taking: Taking,
    ) -> Result<Claim, TakeRefusal> {
        let result = self.leases.take(cx.env, cx.disk, service, volume, taking);
        self.drop_writes_of_closed_writers();
        if result.is_ok() && taking == Taking::ForRewind {
            // The write of a plain client would otherwise land in the middle of the rewind (U10).
            self.drop_parked(|write, _| write.span.volume == volume);
        }
        if result.is_ok() {
            self.leases.await_commit(cx.disk, operator, deadline);
        }
        result
    }

    /// Implements `Replica::adopt_writer`.
    pub(crate) fn adopt_writer<M: Memory<Buffer = B>>(
        &mut self,
        cx: &mut Context<'_, M>,
        service: Service,
        (operator, deadline): (AdminId, Time),
        volume: VolumeId,
        adopted: Option<WriterId>,
    ) -> Result<(Claim, WriterId), TakeRefusal> {
        if !matches!(service, Service::Primary(_)) {
            return Err(TakeRefusal::NotServing);
        }
        match (self.leases.claim_of(cx.disk, volume), adopted) {
            (None, None) => {}
            // The caller has missed the answer to its first request.
            (Some(claim), Some(writer)) if self.leases.is_open(writer, Some(volume)) => {
                self.leases.await_commit(cx.disk, operator, deadline);
                return Ok((claim, writer));
            }
            (_, Some(_)) => return Err(TakeRefusal::NoClient),
            (Some(_), None) => return Err(TakeRefusal::Written),
        }
        let claim = self.take_lease(cx, service, (operator, deadline), volume, Taking::IfFree)?;
        let writer = self.leases.open(cx.env.now(), volume);
        // These writes must end with the writer, like its later ones (W4).
        let requests = &mut self.requests;
        self.parked.retain(|slot| {
            let write = requests.parked_write(slot);
            if write.origin == Origin::Plain && write.span.volume == volume {
                write.origin = Origin::Writer(writer);
            }
            true
        });
        Ok((claim, writer))
    }

    /// Closes a writer whose client will not return, and ends its lease (W9).
    pub(crate) fn release_by_writer<M: Memory<Buffer = B>>(
        &mut self,
        cx: &mut Context<'_, M>,
        writer: WriterId,
    ) {
        if cx.role.is_established() && !cx.role.is_demoting() {
            self.leases.release_by_writer(cx.env, cx.disk, writer);
        }
        self.close_writer(cx.env.now(), writer);
    }

    /// Ends the lease of `claim`, and answers `operator` once that is committed.
    pub(crate) fn release_lease<M: Memory<Buffer = B>>(
        &mut self,
        cx: &mut Context<'_, M>,
        service: Service,
        (operator, deadline): (AdminId, Time),
        claim: Claim,
    ) {
        if cx.role.is_established() && !cx.role.is_demoting() {
            self.leases.release(cx.env, cx.disk, claim);
            self.leases.await_commit(cx.disk, operator, deadline);
        } else {
            // Only a Primary compares the volume, so any volume will do.
            let result = match self.leases.check(cx.disk, service, VolumeId(0), claim) {
                Err(refusal) if refusal.is_final() => Ok(()),
                _ => Err(AdminError::Failed(
                    "this node is not Primary, so the write lease stays until the volume is \
                     attached again"
                        .into(),
                )),
            };
            cx.env.answer(operator, result);
        }
        self.drop_writes_of_closed_writers();
    }

    /// Opens a writer whose claim was checked.
    pub(crate) fn open_writer(&mut self, now: Time, volume: VolumeId) -> WriterId {
        let writer = self.leases.open(now, volume);
        self.drop_writes_of_closed_writers();
        writer
    }

    pub(crate) fn close_writer(&mut self, now: Time, writer: WriterId) {
        self.leases.close(now, writer);
        self.drop_writes_of_closed_writers();
    }

    /// Drops the parked writes of a volume's plain clients, whose writer has ended (W4).
    pub(crate) fn drop_plain_writes(&mut self, volume: VolumeId) {
        self.drop_parked(|write, _| write.origin == Origin::Plain && write.span.volume == volume);
    }

    /// Whether `writer` is still open for the request `op`.
    pub(crate) fn accepts(&self, writer: WriterId, op: &ClientOp<'_, B>) -> bool {
        let volume = match *op {
            ClientOp::Read { volume, .. }
            | ClientOp::Write { volume, .. }
            | ClientOp::Zero { volume, .. } => Some(volume),
            ClientOp::Flush => None,
        };
        self.leases.is_open(writer, volume)
    }

    /// Submits a writer's request. Ignores it if the writer is closed.
    pub(crate) fn submit_as<M: Memory<Buffer = B>>(
        &mut self,
        cx: &mut Context<'_, M>,
        writer: WriterId,
        req: ReqId,
        op: ClientOp<'_, B>,
    ) {
        if self.accepts(writer, &op) {
            self.submit(cx, Origin::Writer(writer), req, op);
        }
    }

    pub(crate) fn next_writer_event(&mut self) -> Option<WriterEvent> {
        self.leases.next_event()
    }

    /// Ends void leases, appends the pending table, and answers the operators.
    pub(crate) fn poll_leases<M: Memory<Buffer = B>>(&mut self, cx: &mut Context<'_, M>) {
        if cx.role.is_established() && !cx.role.is_demoting() {
            self.leases.review(cx.env, cx.disk);
            self.drop_writes_of_closed_writers();
            self.append_leases(cx);
        }
        self.leases.answer_waiters(cx.env, cx.disk);
    }

    /// Ends the leases of the volumes that `next` shrinks or removes (W7). Returns whether the
    /// volumes record may follow now.
    pub(crate) fn end_leases_for<M: Memory<Buffer = B>>(
        &mut self,
        cx: &mut Context<'_, M>,
        next: &Volumes,
    ) -> bool {
        let current = cx.disk.log().volumes();
        for (volume, record) in current.iter() {
            if current.common_bytes(next, volume) < record.bytes && !planted!(ShrinkKeepsLease) {
                let reason = "the volume is shrunk or removed";
                self.leases.end(cx.env, cx.disk, volume, reason);
            }
        }
        self.drop_writes_of_closed_writers();
        self.append_leases(cx)
    }

    /// Applies W5 to a write that arrives, or that is about to be admitted. A parked write is
    /// checked both times, because the owner may come or go in between. Only the first check can
    /// close a writer: it leaves no lease of another host.
    pub(super) fn check_origin<M: Memory<Buffer = B>>(
        &mut self,
        cx: &mut Context<'_, M>,
        origin: Origin,
        volume: VolumeId,
    ) {
        if origin == Origin::Plain {
            self.leases.on_plain_write(cx.env, cx.disk, volume);
        }
    }

    /// Appends the pending table, if there is one. Returns whether writes may be admitted.
    pub(super) fn append_leases<M: Memory<Buffer = B>>(&mut self, cx: &mut Context<'_, M>) -> bool {
        let Some(&table) = self.leases.pending() else {
            return true;
        };
        let record = self.append_like_write(cx, Control::WriteLeases(&table));
        record
            .inspect(|seq| self.leases.on_appended(*seq))
            .is_some()
    }

    /// Appends a control record if a write would have room too, so that the journal's reserve stays
    /// free for a change of Primary.
    pub(super) fn append_like_write<M: Memory<Buffer = B>>(
        &mut self,
        cx: &mut Context<'_, M>,
        record: Control<'_>,
    ) -> Option<Seq> {
        let term = cx.role.term().filter(|term| {
            term.is_established && !term.is_demoting && self.batch.has_room(cx.disk, *term, 1, 1)
        })?;
        self.batch.close(cx.disk);
        append_control(cx.env, cx.disk, term.epoch, record).map(|at| at.seq)
    }

    pub(super) fn drop_writes_of_closed_writers(&mut self) {
        if !self.leases.take_has_closed_writer() || planted!(ParkedWriteSurvives) {
            return;
        }
        self.drop_parked(
            |write, leases| matches!(write.origin, Origin::Writer(w) if !leases.is_open(w, None)),
        );
    }

    fn drop_parked(&mut self, is_dropped: impl Fn(&Write<B>, &Leases) -> bool) {
        let (requests, leases) = (&mut self.requests, &mut self.leases);
        self.parked.retain(|slot| {
            let Work::Write(write) = requests.work(slot) else {
                unreachable!("only writes are parked");
            };
            let is_closed = is_dropped(write, leases);
            if is_closed {
                leases.on_request_dropped(requests.remove(slot));
            }
            !is_closed
        });
    }
}

#[cfg(test)]
mod tests;
