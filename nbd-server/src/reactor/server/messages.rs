//! Handles messages from the control thread: connections that have finished their handshake, and
//! commands.

use super::*;
use crate::early_start::{EarlyStart, may_serve};
use crate::handle::{AnswerSender, Queued};
use replicator::wire::numbers::Numbers;
use replicator::write_lease::WriterId;

impl<C: Core> Server<C> {
    /// Handles all messages and commands that the control thread has sent.
    pub(super) fn take_messages(&mut self) {
        loop {
            // Taking the command first ensures that every message sent before it is handled first.
            let command = self.command_queue.try_recv();
            let is_connected = self.handle_messages();
            self.take_calls();
            match command {
                Ok((entry, answer)) => self.run_command(entry, answer),
                Err(_) if !is_connected && self.stop.is_none() => {
                    let (answer, _) = tokio::sync::oneshot::channel();
                    return self.run_command(Queued::Command(AdminCommand::Drain), answer);
                }
                Err(_) => return,
            }
        }
    }

    /// Handles all waiting messages. Returns `false` if the control thread has ended.
    fn handle_messages(&mut self) -> bool {
        use std::sync::mpsc::TryRecvError;
        loop {
            match self.control.receiver.try_recv() {
                Ok(ToData::Client {
                    stream,
                    tls,
                    volume,
                    terms,
                    leftover,
                }) => {
                    let view = self.engine.core.view();
                    let serving = may_serve(&view, EarlyStart::take_over(&stream));
                    let link = Link::new(stream, tls, &leftover, &self.pool);
                    self.add_client(link, (volume, terms), serving, None);
                }
                Ok(ToData::Peer {
                    stream,
                    tls,
                    peer,
                    level,
                    numbers,
                    leftover,
                }) => {
                    let link = Link::new(stream, tls, &leftover, &self.pool);
                    self.add_peer(link, peer, level, numbers);
                }
                Ok(ToData::PeerKnows {
                    peer,
                    level,
                    numbers,
                }) => self.engine.input(Input::PeerKnows {
                    peer,
                    level,
                    numbers,
                }),
                Ok(ToData::Config {
                    replica: config,
                    gone,
                    disk_timeout_ms,
                }) => {
                    self.disk_timeout_nanos = u64::from(disk_timeout_ms) * 1_000_000;
                    self.disks.set_timeout(self.disk_timeout_nanos);
                    self.engine.input(Input::Config { config, gone });
                }
                #[allow(deprecated)]
                Ok(ToData::Command { command, answer }) => {
                    let (entry, answer) =
                        crate::compat::commands::convert(command, answer, self.engine.now);
                    self.run_command(entry, answer);
                }
                Err(TryRecvError::Empty) => return true,
                Err(TryRecvError::Disconnected) => return false,
            }
        }
    }

    /// Starts to serve a connection. Returns `false` if it is refused.
    pub(super) fn add_client(
        &mut self,
        link: std::io::Result<Link>,
        (volume, terms): (VolumeId, Terms),
        serving: bool,
        writer: Option<WriterId>,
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
        let client = Client::new(link, volume, session, replies).with_writer(writer);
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
        self.engine.input(Input::PeerKnows {
            peer: node,
            level,
            numbers,
        });
        self.engine.input(Input::PeerUp { conn, peer: node });
        self.wake_peer(key);
    }

    /// Whether a volume would lose something that a client is attached to.
    fn in_use(&self, volume: &str, bytes: u64) -> bool {
        let known = self.engine.core.volumes().find(volume);
        known.is_some_and(|(id, v)| bytes < v.bytes && self.nbd_clients[usize::from(id.0)] > 0)
    }

    fn run_command(&mut self, entry: Queued, answer: AnswerSender) {
        if let Err(refusal) = self.check_command(entry) {
            return self.commands.answer(answer, Err(refusal));
        }
        let command = match entry {
            Queued::Command(command) => command,
            Queued::ForcedDemote => AdminCommand::Demote,
            Queued::DrainForRestart => AdminCommand::Drain,
            Queued::DropClients => {
                self.drop_clients();
                return self.commands.answer(answer, Ok(()));
            }
        };
        let id = self.commands.open(answer);
        if command == AdminCommand::Drain {
            self.drop_clients();
            let deadline = self.engine.now.after(STOP_NANOS_MAX);
            let done = false;
            self.stop.get_or_insert(Stop { id, deadline, done });
        }
        match self.engine.core.replica() {
            Some(replica) if entry == Queued::Command(AdminCommand::Drain) => {
                replica.shut_down(self.engine.now, id);
            }
            _ => self.engine.input(Input::Admin { id, command }),
        }
    }

    /// Refuses a command for the reasons that the core cannot see: attached clients, a hung disk,
    /// or a stop in progress.
    fn check_command(&self, entry: Queued) -> Result<(), AdminError> {
        if self.stop.is_some() && entry != Queued::Command(AdminCommand::Drain) {
            return Err(AdminError::new(ExitCode::Failed, "this node is stopping"));
        }
        let Queued::Command(command) = entry else {
            return Ok(());
        };
        let in_use = |text: &str| Err(AdminError::new(ExitCode::InUse, text));
        match command {
            AdminCommand::Promote { .. } if !self.engine.core.view().serving => {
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
