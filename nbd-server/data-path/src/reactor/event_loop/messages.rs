//! Handles messages from the control thread: connections that have finished their handshake, and
//! commands.

use std::sync::mpsc::TryRecvError;

use repl_nbd::exports::REWINDING;
use replicator::wire::numbers::Numbers;
use replicator::write_lease::WriterId;

use super::*;
use crate::channel::{Admission, AnswerSender};
use crate::reactor::access::Decision;

impl Server {
    /// Handles all messages that the control thread has sent. Stops the node if that thread has
    /// ended.
    pub(super) fn take_messages(&mut self) {
        loop {
            match self.control.receiver.try_recv() {
                Ok(message) => {
                    self.close_ended_writers();
                    self.look_for_service();
                    self.handle_message(message);
                }
                Err(TryRecvError::Disconnected) if self.stop.is_none() => {
                    let (answer, _) = tokio::sync::oneshot::channel();
                    return self.run_command(AdminCommand::ShutDown, answer);
                }
                Err(_) => return,
            }
        }
    }

    /// Tells the core whether a service is set up on this host (L3). The file changes before the
    /// service's first connection and before its demotion, so a look at each message is never late.
    fn look_for_service(&mut self) {
        if let Some(file) = &self.service_run_file {
            let is_set_up = file.try_exists().unwrap_or(true);
            self.engine.deliver(CoreEvent::ServiceSetUp(is_set_up));
            // A failure of this node would end that service.
            self.disks.set_waits_for_room(is_set_up);
        }
    }

    /// A sender may have stopped waiting, so failures to answer are ignored.
    fn handle_message(&mut self, message: ToData) {
        match message {
            ToData::Client {
                stream,
                tls,
                admission,
                terms,
                leftover,
            } => {
                let link = Link::new(stream, tls, &leftover, &self.pool);
                match admission {
                    Admission::Plain { volume, .. } if self.is_rewinding(volume) => {
                        tracing::info!("refused an NBD client: {REWINDING}");
                    }
                    Admission::Plain { volume, client } => {
                        let serving = self.engine.core.view().serving;
                        let access = match client {
                            None => Access::Exempt,
                            Some(client) if terms.read_only => Access::Barred(client),
                            Some(client) => Access::Reader(client),
                        };
                        self.add_client(link, (volume, terms), serving, (None, access));
                    }
                    Admission::Writer(opening) => self.add_writer(link, opening, terms),
                }
            }
            ToData::Peer {
                stream,
                tls,
                peer,
                level,
                numbers,
                leftover,
            } => {
                let link = Link::new(stream, tls, &leftover, &self.pool);
                self.add_peer(link, peer, level, numbers);
            }
            ToData::PeerKnows {
                peer,
                level,
                numbers,
            } => self.engine.deliver(CoreEvent::PeerKnows {
                peer,
                level,
                numbers,
            }),
            ToData::Config {
                replica: config,
                gone,
                disk_timeout_ms,
            } => {
                self.disk_timeout_nanos = u64::from(disk_timeout_ms) * 1_000_000;
                self.disks.set_timeout(self.disk_timeout_nanos);
                self.engine.deliver(CoreEvent::Config { config, gone });
            }
            ToData::DropClients => self.drop_clients(),
            ToData::Command { command, answer } => self.run_command(command, answer),
            ToData::CheckClaim {
                volume,
                claim,
                known,
                opening,
                answer,
            } => {
                let _ = answer.send(self.check_claim(volume, (claim, known), opening));
            }
            ToData::IsBarred {
                volume,
                client,
                answer,
            } => {
                let _ = answer.send(matches!(self.decide(volume, &client), Decision::Bar(_)));
            }
            ToData::AbandonWriter(opening) => self.writers.abandon(opening),
            ToData::TakeLease {
                volume,
                taking,
                deadline,
                decision,
                committed,
            } => {
                let granted = self.take_lease(volume, taking, deadline, committed);
                let _ = decision.send(granted);
            }
            ToData::Wording(word) => self.word = word,
            ToData::ServiceRunFile(path) => self.service_run_file = Some(path),
            ToData::ContinueAlone(is_wanted) => {
                self.engine.deliver(CoreEvent::ContinueAlone(is_wanted));
            }
            ToData::HandOverVote => {
                self.engine.deliver(CoreEvent::HandOverVote);
            }
            ToData::Undo(file) => self.adjust_undo(file),
            ToData::EndReservation => {
                self.engine.deliver(CoreEvent::ReleaseReservation);
            }
        }
    }

    /// Starts to serve a connection. Returns `false` if it is refused.
    pub(super) fn add_client(
        &mut self,
        link: std::io::Result<Link>,
        (volume, terms): (VolumeId, Terms),
        serving: bool,
        (writer, access): (Option<WriterId>, Access),
    ) -> bool {
        let serving = serving && self.stop.is_none();
        let known = self.engine.core.volumes().get(volume);
        let (Some(&VolumeRecord { bytes, .. }), true) = (known, serving) else {
            tracing::info!("refused an NBD client: this node is not serving");
            return false;
        };
        let link = match link {
            Ok(link) if !self.clients.is_full() => link,
            Ok(_) => {
                tracing::warn!(
                    "refused an NBD client: the limit of {CLIENTS_MAX} clients is \
                     reached"
                );
                return false;
            }
            Err(error) => {
                tracing::warn!("refused an NBD client: {error}");
                return false;
            }
        };
        let Some(replies) = Replies::new(&self.pool, terms.headers) else {
            tracing::warn!("refused an NBD client: no memory for its connection");
            return false;
        };
        let export = ExportIndex(usize::from(volume.0));
        let session = Session::transmitting_on(export, bytes, terms, Limits::default());
        let client =
            Client::new(link, volume, session, replies).admitted(self.engine.now, writer, access);
        if let Some(key) = self.clients.insert(client) {
            let name = super::name_of(&self.volumes, volume);
            tracing::info!("an NBD client of volume {name} is attached");
            self.nbd_clients[usize::from(volume.0)] += 1;
            if let Some(client) = self.clients.get_mut(key) {
                client.watch(&mut self.engine, key);
            }
            self.wake_client(key);
        }
        true
    }

    fn add_peer(
        &mut self,
        link: std::io::Result<Link>,
        node: NodeId,
        level: u16,
        numbers: Numbers,
    ) {
        self.peers_given[usize::from(node.0)] += 1;
        let conn = ConnId(self.next_conn);
        let peer = match link {
            Ok(link) if !self.peers.is_full() => Peer::new(link, conn, node, &self.pool),
            Ok(_) => None,
            Err(error) => {
                let name = self.engine.core.name_of(node);
                tracing::warn!("the connection to {name} cannot be used: {error}");
                None
            }
        };
        let Some(key) = peer.and_then(|peer| self.peers.insert(peer)) else {
            let name = self.engine.core.name_of(node);
            tracing::warn!("refused a connection to {name}: too many connections");
            self.report_peer_down(node);
            return;
        };
        self.next_conn += 1;
        self.engine
            .meters
            .peer(usize::from(node.0))
            .connections
            .add(1);
        self.engine.deliver(CoreEvent::PeerKnows {
            peer: node,
            level,
            numbers,
        });
        self.engine.deliver(CoreEvent::PeerUp { conn, peer: node });
        self.wake_peer(key);
    }

    /// Whether a volume would lose something that a client is attached to.
    fn in_use(&self, volume: &str, bytes: u64) -> bool {
        let known = self.engine.core.volumes().find(volume);
        known.is_some_and(|(id, v)| bytes < v.bytes && self.nbd_clients[usize::from(id.0)] > 0)
    }

    fn run_command(&mut self, command: AdminCommand, answer: AnswerSender) {
        if let Err(refusal) = self.check_command(command) {
            return self.commands.answer(answer, Err(refusal));
        }
        let (id, now) = (self.commands.open(answer), self.engine.now);
        if let AdminCommand::Drain | AdminCommand::ShutDown = command {
            self.drop_clients();
            let (deadline, done) = (now.after(STOP_NANOS_MAX), false);
            self.stop.get_or_insert(Stop { id, deadline, done });
        }
        self.engine.deliver(CoreEvent::Admin { id, command });
    }

    /// Refuses a command for the reasons that the core cannot see: attached clients, a hung disk,
    /// or a stop in progress.
    fn check_command(&mut self, command: AdminCommand) -> Result<(), AdminError> {
        if self.stop.is_some() && command != AdminCommand::ShutDown {
            return Err(AdminError::new(ExitCode::Failed, "this node is stopping"));
        }
        let in_use = |text: &str| Err(AdminError::new(ExitCode::InUse, text));
        if let AdminCommand::Resize { volume, .. } | AdminCommand::RemoveVolume { volume, .. } =
            command
            && let Some((id, _)) = self.volumes.find(&volume)
            && self.is_rewinding(id)
        {
            return in_use(REWINDING);
        }
        match command {
            AdminCommand::Promote { .. } | AdminCommand::Resume { .. }
                if !self.engine.core.view().serving =>
            {
                let Some(silence) = &self.disks.watch().trouble().silence else {
                    return Ok(());
                };
                let text = format!("{silence}; promote another node, or check that device");
                Err(AdminError::new(ExitCode::NotUpToDate, text))
            }
            AdminCommand::Demote if self.nbd_clients.iter().any(|count| *count > 0) => {
                in_use("in use: an NBD client is attached; detach it, or use --force")
            }
            AdminCommand::Resize { volume, bytes, .. } if self.in_use(&volume, bytes) => in_use(
                "in use: an NBD client is attached to this volume; detach it before shrinking the \
                 volume",
            ),
            AdminCommand::RemoveVolume { volume, .. } if self.in_use(&volume, 0) => in_use(
                "in use: an NBD client is attached to this volume; detach it before removing the \
                 volume",
            ),
            _ => Ok(()),
        }
    }
}
