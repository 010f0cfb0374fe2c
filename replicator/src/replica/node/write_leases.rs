//! The driver's calls for write leases. Taking a lease and opening a writer are events of the
//! current turn too. They are methods, because the driver needs their results before its next event.

use super::Replica;
use crate::io::ClientOp;
use crate::memory::Memory;
use crate::replica::clients::write_leases::{Service, Taking};
use crate::replica::common::local::is_blank;
use crate::types::*;
use crate::write_lease::*;

impl<M: Memory> Replica<M> {
    /// Takes the write lease of a volume for this node, on behalf of a local client (W2). The
    /// former owner's connection is closed.
    ///
    /// The claim is valid once the [`AdminReply`](crate::io::Output::AdminReply) for `id` reports
    /// success.
    ///
    /// # Errors
    /// If the lease cannot be taken. No reply follows then.
    pub fn take_write_lease(
        &mut self,
        now: Time,
        id: AdminId,
        volume: VolumeId,
        take_over: bool,
        deadline: Time,
    ) -> Result<Claim, TakeRefusal> {
        let taking = if take_over {
            Taking::Over
        } else {
            Taking::IfFree
        };
        self.take_lease(now, (id, deadline), volume, taking)
    }

    pub(super) fn take_lease(
        &mut self,
        now: Time,
        operator: (AdminId, Time),
        volume: VolumeId,
        taking: Taking,
    ) -> Result<Claim, TakeRefusal> {
        let service = self.begin_grant(now);
        let (clients, mut cx) = self.lend_clients();
        clients.take_lease(&mut cx, service, operator, volume, taking)
    }

    /// Takes the write lease for a plain connection, which is its writer from now on (W11). All
    /// parked plain writes of the volume must be that connection's. `adopted` is its writer from an
    /// earlier call, if any. The reply is as for [`Self::take_write_lease`].
    ///
    /// # Errors
    /// If the volume has another lease, or none can be taken. No reply follows then.
    pub fn adopt_writer(
        &mut self,
        now: Time,
        operator: (AdminId, Time),
        volume: VolumeId,
        adopted: Option<WriterId>,
    ) -> Result<(Claim, WriterId), TakeRefusal> {
        let service = self.begin_grant(now);
        let (clients, mut cx) = self.lend_clients();
        clients.adopt_writer(&mut cx, service, operator, volume, adopted)
    }

    fn begin_grant(&mut self, now: Time) -> Service {
        self.env.advance_time(now);
        self.routine.end();
        // Without a majority the record waits, like a write.
        match self.role().term() {
            Some(term) if self.is_serving() => Service::Primary(term.began_at),
            _ => self.service(),
        }
    }

    pub(super) fn release_lease(&mut self, id: AdminId, claim: Claim, deadline: Time) {
        let service = self.service();
        let (clients, mut cx) = self.lend_clients();
        clients.release_lease(&mut cx, service, (id, deadline), claim);
    }

    /// Checks a claim like [`Self::open_writer`], without any effect.
    ///
    /// # Errors
    /// If the claim would be refused.
    pub fn check_claim(&self, volume: VolumeId, claim: Claim) -> Result<(), ClaimRefusal> {
        self.clients
            .leases()
            .check(&self.disk, self.service(), volume, claim)
    }

    /// Checks a claim that names a [known record](LeaseView::known_record), without any effect. The
    /// driver calls this directly before [`Self::open_writer`].
    ///
    /// # Errors
    /// If the claim would be refused, or the log lacks the record.
    pub fn check_known_record(
        &self,
        volume: VolumeId,
        claim: Claim,
        known: RecordId,
    ) -> Result<(), ClaimRefusal> {
        self.check_claim(volume, claim)?;
        let leases = self.clients.leases();
        leases.check_known_record(&self.disk, volume, known)
    }

    /// Accepts a connection with a claim, and closes the volume's previous one (W3, W4).
    ///
    /// The driver must call this before it tells the client that the negotiation has succeeded.
    /// Otherwise a connection that the client has abandoned, with old writes in it, could supersede
    /// a newer one.
    ///
    /// # Errors
    /// If the claim is refused.
    pub fn open_writer(
        &mut self,
        now: Time,
        volume: VolumeId,
        claim: Claim,
    ) -> Result<WriterId, ClaimRefusal> {
        self.env.advance_time(now);
        self.routine.end();
        self.check_claim(volume, claim)?;
        Ok(self.clients.open_writer(self.env.now(), volume))
    }

    /// Whether the owner of the volume's lease is connected, or may be about to connect. The driver
    /// holds the first write of a plain client back meanwhile (W5).
    #[must_use]
    pub fn expects_owner(&self, now: Time, volume: VolumeId) -> bool {
        let leases = self.clients.leases();
        (self.role().term())
            .is_some_and(|term| leases.expects_owner(&self.disk, (now, term.began_at), volume))
    }

    /// Drops the writes of a volume's plain clients that have no place in the log. The driver calls
    /// this when a plain writer gets a successor (W4).
    pub fn drop_plain_writes(&mut self, volume: VolumeId) {
        self.routine.end();
        self.clients.drop_plain_writes(volume);
    }

    /// Whether `writer` is still open for the request `op`.
    #[must_use]
    pub fn accepts(&self, writer: WriterId, op: &ClientOp<'_, M::Buffer>) -> bool {
        self.clients.accepts(writer, op)
    }

    /// The committed lease of each volume, by slot.
    #[must_use]
    pub fn write_leases(&self) -> [Option<LeaseView>; VOLUMES_MAX] {
        self.clients
            .leases()
            .view(&self.env, &self.disk, self.service())
    }

    fn service(&self) -> Service {
        let role = self.role();
        match role.term() {
            Some(term) if self.has_lease() && self.is_serving() => Service::Primary(term.began_at),
            None if role.live_upstream().is_some() && !is_blank(&self.disk) => Service::Elsewhere,
            _ => Service::None,
        }
    }
}
