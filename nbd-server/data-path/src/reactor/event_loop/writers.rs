//! Connects the core's write leases to the control thread and to the sockets.
//!
//! A connection with a claim becomes its volume's *writer* before the reply to its GO is sent. Its
//! client cannot have sent a request by then. So no connection can carry old writes and yet
//! supersede a newer one, however late its socket arrives here.

use replicator::types::RecordId;
use replicator::write_lease::{Claim, ClaimRefusal, TakeRefusal, WriterEvent, WriterId};

use super::*;
use crate::channel::{AnswerSender, Opening, Taking};
use crate::reactor::access::Decision;

/// The writers that have no connection on this thread.
#[derive(Debug)]
pub(super) struct Writers {
    /// By volume slot, the writer whose connection is still negotiating.
    opened: [Option<(Opening, WriterId)>; VOLUMES_MAX],
    /// The writers whose connections have ended. The core accepts that news only within a turn.
    ended: Vec<(WriterId, Ending)>,
}

/// How a writer's connection has ended.
#[derive(Clone, Copy, Debug)]
enum Ending {
    Lost,
    /// The client has sent NBD_CMD_DISC.
    Left,
}

impl Writers {
    pub(super) fn new() -> Self {
        Self {
            opened: [None; VOLUMES_MAX],
            ended: Vec::with_capacity(CLIENTS_MAX + VOLUMES_MAX),
        }
    }

    /// Notes that a writer's connection has ended.
    pub(super) fn end(&mut self, writer: Option<WriterId>) {
        self.ended.extend(writer.zip(Some(Ending::Lost)));
    }

    /// Notes that a writer's client has disconnected for good.
    pub(super) fn leave(&mut self, writer: Option<WriterId>) {
        self.ended.extend(writer.zip(Some(Ending::Left)));
    }

    /// Ends an opened writer, unless its connection has arrived.
    pub(super) fn abandon(&mut self, opening: Opening) {
        let opened = self.take_opened(opening);
        self.end(opened.map(|(_, writer)| writer));
    }

    /// Ends all writers that are still negotiating.
    pub(super) fn end_opened(&mut self) {
        let opened = self.opened.iter_mut().filter_map(Option::take);
        self.ended
            .extend(opened.map(|(_, writer)| (writer, Ending::Lost)));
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

impl Server {
    /// Serves the connection of an opened writer.
    pub(super) fn add_writer(
        &mut self,
        link: std::io::Result<Link>,
        opening: Opening,
        terms: Terms,
    ) {
        let Some((volume, writer)) = self.writers.take_opened(opening) else {
            return tracing::info!("refused an NBD client: its claim was superseded");
        };
        if !self.add_client(link, (volume, terms), true, (Some(writer), Access::Exempt)) {
            self.writers.end(Some(writer));
        }
    }

    pub(super) fn check_claim(
        &mut self,
        volume: VolumeId,
        (claim, known): (Claim, Option<RecordId>),
        opening: Option<Opening>,
    ) -> Result<(), ClaimRefusal> {
        if self.stop.is_some() {
            return Err(ClaimRefusal::NotServing);
        }
        let replica = &mut self.engine.core;
        if let Some(known) = known {
            replica.check_known_record(volume, claim, known)?;
        }
        let Some(opening) = opening else {
            return replica.check_claim(volume, claim);
        };
        let writer = replica.open_writer(self.engine.now, volume, claim)?;
        self.writers.opened[usize::from(volume.0)] = Some((opening, writer));
        // The first write of a plain writer ends the lease only once its payload has arrived.
        let has_plain_writer = |c: &Client| c.volume() == volume && c.access().writer().is_some();
        if self.clients.find(has_plain_writer).is_some() {
            self.end_plain_writer(volume, None);
        }
        Ok(())
    }

    pub(super) fn take_lease(
        &mut self,
        volume: VolumeId,
        taking: Taking,
        deadline: Time,
        committed: AnswerSender,
    ) -> Result<Claim, TakeRefusal> {
        let view = self.engine.core.view();
        let is_written = self.plain_writers(volume).next().is_some();
        // The control thread's snapshot may be out of date.
        if self.stop.is_some() || !view.serving {
            return Err(TakeRefusal::NotServing);
        }
        if let Taking::Adopting(socket_inode) = taking {
            return self.adopt(volume, socket_inode, deadline, committed);
        }
        let (take_over, for_rewind) = (taking != Taking::IfFree, taking == Taking::ForRewind);
        if is_written && !take_over {
            return Err(TakeRefusal::Written);
        }
        let (id, replica) = (self.commands.open(committed), &mut self.engine.core);
        let claim = match for_rewind {
            true => replica.take_rewind_lease(self.engine.now, id, volume, deadline),
            false => replica.take_write_lease(self.engine.now, id, volume, take_over, deadline),
        };
        let claim = claim.inspect_err(|_| self.commands.cancel(id))?;
        self.end_plain_writer(volume, None);
        // A plain client may have connected since the rewind found the volume detached.
        let is_attached = |c: &Client| for_rewind && c.volume() == volume && c.over().is_none();
        while let Some(key) = self.clients.find(is_attached) {
            self.supersede(key);
        }
        Ok(claim)
    }

    /// Applies W11 to the connection with this socket.
    fn adopt(
        &mut self,
        volume: VolumeId,
        socket_inode: u64,
        deadline: Time,
        committed: AnswerSender,
    ) -> Result<Claim, TakeRefusal> {
        let is_meant = |c: &Client| {
            c.volume() == volume && c.is_open() && c.socket_inode() == Some(socket_inode)
        };
        let key = self.clients.find(is_meant).ok_or(TakeRefusal::NoClient)?;
        let found = self.clients.get(key).map(|c| (c.access(), c.writer()));
        let (access, adopted) = found.ok_or(TakeRefusal::NoClient)?;
        let connections_of = |id: &ClientId| {
            let open = self.clients.iter().filter(|(_, c)| c.is_open());
            open.filter(|(_, c)| c.access().is_of(id)).count()
        };
        match access {
            Access::Reader(id) | Access::Writer(id) if connections_of(&id) > 1 => {
                return Err(TakeRefusal::NoClient);
            }
            Access::Exempt if adopted.is_some() => {}
            Access::Writer(_) => {}
            Access::Reader(id) if self.decide(volume, &id) == Decision::Begin => {
                self.end_plain_writer(volume, Some(key));
            }
            Access::Reader(_) => return Err(TakeRefusal::Written),
            Access::Exempt | Access::Barred(_) => return Err(TakeRefusal::NoClient),
        }
        let replica = &mut self.engine.core;
        let id = self.commands.open(committed);
        let granted = replica.adopt_writer(self.engine.now, (id, deadline), volume, adopted);
        let (claim, writer) = granted.inspect_err(|_| self.commands.cancel(id))?;
        if let Some(client) = self.clients.get_mut(key) {
            client.adopt(writer);
        }
        self.has_news = true;
        Ok(claim)
    }

    /// Tells the core about the writers whose connections have ended.
    pub(super) fn close_ended_writers(&mut self) {
        while let Some((writer, ending)) = self.writers.ended.pop() {
            self.engine.deliver(match ending {
                Ending::Lost => CoreEvent::WriterEnded(writer),
                Ending::Left => CoreEvent::WriterLeft(writer),
            });
        }
    }

    /// Closes a connection that the core has superseded, or frees its dropped request.
    pub(super) fn on_writer_event(&mut self, event: WriterEvent) {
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
        }
    }

    fn supersede(&mut self, key: u32) {
        if let Some(client) = self.clients.get_mut(key) {
            client.supersede(&mut self.engine.reads);
            self.reap_client(key);
        }
    }
}
