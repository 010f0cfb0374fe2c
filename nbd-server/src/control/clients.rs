//! Negotiates with NBD clients. Once a client has chosen an export, its socket
//! goes to the data thread.

mod aliases;
mod devices;
mod leases;
mod plain;
mod program;
mod rewinds;

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::time::Duration;

use data_path::channel::{Admission, ClientId, Stream, ToData};
use data_path::reactor::file;
use repl_cluster::host::waiting::{Ticket, WaitingRoom};
use repl_cluster::tls::{Handshake, explain_io};
use repl_nbd::{
    Export, ExportIndex, ExportTable, ExportTableError, Limits, NegotiationEvent, Session, Terms,
};
use replicator::types::{VOLUMES_MAX, VolumeId};

use self::aliases::Aliases;
use self::leases::{Leases, OpenedWriter};
use self::plain::{Plain, Streak};
use crate::control::common::limits::{NBD_CONNECTIONS_MAX, NBD_NEGOTIATING_MAX};
use crate::control::common::{Context, Party, Trust};
use crate::control::runtime::{self, Socket};

/// How long a client may take to choose an export.
const NEGOTIATION_TIMEOUT: Duration = Duration::from_secs(10);

const READ_BYTES: usize = 4096;

/// The result of a negotiation.
struct Choice {
    export: ExportIndex,
    /// The other negotiated options.
    terms: Terms,
    /// The bytes that were read past the negotiation.
    leftover: Vec<u8>,
    /// The writer, if the client has claimed the write lease.
    writer: Option<OpenedWriter>,
    /// The plain client, if its volume has only one writer.
    client: Option<ClientId>,
}

/// The NBD clients of this node, until the data thread has them.
pub(super) struct Clients {
    cx: Rc<Context>,
    trust: Rc<Trust>,
    exports: RefCell<ExportTable>,
    waiting: WaitingRoom,
    aliases: Aliases,
    leases: Leases,
    /// By volume slot.
    streaks: RefCell<[Streak; VOLUMES_MAX]>,
    /// Whether clients are refused because the lease expired too long ago.
    is_refusing: Cell<bool>,
}

impl Clients {
    pub(super) fn new(cx: &Rc<Context>, trust: &Rc<Trust>) -> Result<Self, ExportTableError> {
        let config = cx.config();
        let exports = config.volumes.iter().map(|volume| Export {
            name: volume.name.clone(),
            size_bytes: volume.size_bytes,
            trims: true,
            read_only: volume.read_only,
        });
        let mut exports = ExportTable::new(exports.collect(), "repld is starting; try again")?;
        exports.take_claims();
        Ok(Self {
            cx: Rc::clone(cx),
            trust: Rc::clone(trust),
            exports: RefCell::new(exports),
            waiting: WaitingRoom::new(NBD_NEGOTIATING_MAX, "NBD clients"),
            aliases: Aliases::default(),
            leases: Leases::default(),
            streaks: RefCell::default(),
            is_refusing: Cell::new(false),
        })
    }

    /// Returns the number of clients that have not chosen an export yet.
    pub(super) fn negotiating(&self) -> u32 {
        self.waiting.taken()
    }

    /// Starts or ends the refusal of clients, for self-fencing.
    pub(super) fn set_refusing(&self, is_refusing: bool) {
        self.is_refusing.set(is_refusing);
    }

    /// Disconnects all clients, for self-fencing.
    pub(super) fn disconnect_all(&self) {
        self.self_fence_claims();
        self.cx.data.send(ToData::DropClients);
    }

    /// Starts the negotiation with a new client.
    pub(super) fn admit(self: &Rc<Self>, stream: Stream) {
        runtime::spawn(Rc::clone(self).negotiate(stream, self.waiting.enter()));
    }

    /// Returns the refusal of a further client, if the data thread has no room for it.
    fn check_room(&self) -> Result<(), String> {
        if self.cx.snapshot().nbd_clients.iter().sum::<u32>() < NBD_CONNECTIONS_MAX {
            return Ok(());
        }
        Err(format!(
            "repld has reached its limit of {NBD_CONNECTIONS_MAX} connections: close one, and connect again"
        ))
    }

    async fn negotiate(self: Rc<Self>, stream: Stream, ticket: Ticket) {
        let socket = match Socket::new(stream) {
            Ok(socket) => socket,
            Err(error) => return tracing::warn!("refused an NBD client: {error}"),
        };
        let choice = self.choose_export(&socket);
        let chosen = tokio::select! {
            chosen = tokio::time::timeout(NEGOTIATION_TIMEOUT, choice) => chosen,
            () = ticket.evicted() => return,
        };
        match chosen {
            Ok(Ok(Some(Choice {
                export: ExportIndex(index),
                terms,
                leftover,
                writer,
                client,
            }))) => {
                let Ok(volume) = u16::try_from(index) else {
                    return;
                };
                if let Err(why) = self.trust.admit(&socket, Party::Client) {
                    return tracing::warn!("refused an NBD client: {why}");
                }
                // A socket with an operation in flight cannot be handed over.
                let Some((stream, tls)) = socket.into_parts() else {
                    return;
                };
                let admission = match &writer {
                    Some(writer) => Admission::Writer(writer.opening),
                    None => Admission::Plain {
                        volume: VolumeId(volume),
                        client,
                    },
                };
                if !self.cx.data.send(ToData::Client {
                    stream,
                    tls,
                    admission,
                    terms,
                    leftover,
                }) {
                    tracing::warn!("refused an NBD client: the data thread has ended");
                }
            }
            Ok(Ok(None)) => {}
            Ok(Err(error)) => {
                tracing::debug!("an NBD client disconnected during negotiation: {error}")
            }
            Err(_) => tracing::info!("an NBD client did not choose an export in time"),
        }
    }

    /// Runs the negotiation. Returns `None` if it ends without an export.
    async fn choose_export(&self, socket: &Socket) -> io::Result<Option<Choice>> {
        // A Unix socket is reachable only from this host, so it needs no TLS.
        let is_local = socket.reached_at().is_none();
        let identity = self.trust.identity().filter(|_| !is_local);
        let begin = match &identity {
            None => Session::new,
            Some(_) if self.trust.accepts_clear() => Session::offering_tls,
            Some(_) => Session::requiring_tls,
        };
        let mut session = begin(Limits::default());
        let mut input = Vec::new();
        let mut plain: Option<Plain> = None;
        loop {
            // Trust comes first, because judging a claim closes the lease's earlier connection.
            let verdict = match (
                self.trust.trusts(socket, &Party::Client),
                session.export_query(),
            ) {
                (Err(why), _) => Err(format!("this client is refused: {why}")),
                (Ok(()), Some(_)) if let Err(why) = self.check_room() => {
                    tracing::warn!("refused an NBD client: {why}");
                    Err(why)
                }
                (Ok(()), None) => self.serving().map(|()| None),
                (Ok(()), Some(query)) if !query.has_claim() => {
                    let serving = self.serving();
                    if serving.is_ok() {
                        plain = self.judge_plain(socket, query, plain).await?;
                    }
                    serving.map(|()| None)
                }
                (Ok(()), Some(query)) => {
                    plain = None;
                    let verdict = self.judge_claim(query, is_local).await;
                    verdict.map_err(|refusal| refusal.to_message())
                }
            };
            let event = {
                let mut exports = self.exports.borrow_mut();
                exports.set_serving(verdict.as_ref().map(drop).map_err(String::clone));
                exports.set_rewinding(self.rewinding_volumes());
                if self.cx.is_stopping() {
                    exports.stop();
                }
                if let Some(volumes) = self.cx.volumes() {
                    let barred = plain.filter(|p| p.is_barred).map(|p| p.volume);
                    let exports_of = (0..).zip(volumes.slots()).map(|(slot, v)| Export {
                        name: v.name.to_string(),
                        size_bytes: v.bytes,
                        trims: self.trims(&v.name),
                        read_only: self.cx.config().is_read_only(&v.name)
                            || barred == Some(VolumeId(slot)),
                    });
                    exports.set_exports(exports_of);
                }
                let (taken, event) = session.negotiate(&input, &exports);
                input.drain(..taken);
                event
            };
            if let (NegotiationEvent::Transmission { export }, Ok(None)) = (&event, &verdict) {
                devices::follow(&self.cx, socket, *export).await;
            }
            if !session.output().is_empty() {
                let output = session.output().to_vec();
                let length = output.len();
                socket.write_all(output).await?;
                session.advance_output(length);
            }
            match event {
                NegotiationEvent::Send => {}
                NegotiationEvent::NeedInput => {
                    let bytes = socket.read(READ_BYTES).await?;
                    if bytes.is_empty() {
                        return Ok(None);
                    }
                    input.extend_from_slice(&bytes);
                }
                NegotiationEvent::Transmission { export } => {
                    return Ok(Some(Choice {
                        export,
                        terms: session.terms(),
                        leftover: input,
                        writer: verdict.ok().flatten(),
                        client: plain.map(|plain| plain.client),
                    }));
                }
                NegotiationEvent::Close(reason) => {
                    tracing::debug!("an NBD client's negotiation ended: {reason}");
                    return Ok(None);
                }
                NegotiationEvent::StartTls => {
                    let Some(identity) = &identity else {
                        return Ok(None);
                    };
                    let names = self.aliases.of(socket.reached_at()).await;
                    let config = identity
                        .nbd_server_named(socket.reached_at(), names)
                        .map_err(io::Error::other)?;
                    let handshake = Handshake::server(config).map_err(io::Error::other)?;
                    if let Err(error) = socket.secure(handshake).await {
                        let why =
                            explain_io(&error, "the client").unwrap_or_else(|| error.to_string());
                        tracing::info!("refused an NBD client: {why}");
                        return Ok(None);
                    }
                    if let Err(why) = self.trust.trusts(socket, &Party::Client) {
                        tracing::warn!("an NBD client gets no export: {why}");
                    }
                }
            }
        }
    }

    /// Returns whether a volume's store can deallocate a range instead of writing zeroes.
    fn trims(&self, volume: &str) -> bool {
        let config = self.cx.config();
        let volume = config.volumes.iter().find(|v| v.name == volume);
        volume.is_none_or(|v| file::gives_ranges_back(&config.nodes[self.cx.me].store_path(v)))
    }

    /// Whether a client may open exports, or the reason why not.
    fn serving(&self) -> Result<(), String> {
        let view = self.cx.snapshot().view;
        if view.serving && self.is_refusing.get() {
            return Err(format!(
                "{} has no quorum for {}, and refuses clients until it reaches a majority of the nodes",
                self.cx.node().name,
                self.cx.config().resource
            ));
        }
        if view.serving && !self.cx.is_stopping() {
            return Ok(());
        }
        let config = self.cx.config();
        let (me, resource) = (&config.nodes[self.cx.me].name, &config.resource);
        let primary = view
            .primary
            .and_then(|primary| config.nodes.get(usize::from(primary.0)));
        Err(match primary {
            Some(primary) if primary.name == *me => {
                format!("{me} is Primary of {resource} but does not serve yet; try again")
            }
            Some(primary) => {
                format!(
                    "{} is Primary of {resource}, not {me}; connect there",
                    primary.name
                )
            }
            // `nbd-client` shows only the first 100 bytes or so.
            None => format!(
                "{me} is not Primary of {resource}: run replctl promote, unless a cluster manager \
                 promotes a node"
            ),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::testing::Bench;

    #[test]
    fn a_primary_serves_unless_it_fences_itself_or_stops() {
        let bench = Bench::new(2);
        let clients = Clients::new(&bench.cx, &Rc::new(Trust::new(&bench.cx, None))).unwrap();
        assert!(clients.serving().is_err());
        bench.publish(|snapshot| snapshot.view.serving = true);
        for is_refusing in [true, false] {
            clients.set_refusing(is_refusing);
            assert_eq!(clients.serving().is_err(), is_refusing);
        }
        bench.cx.begin_stop();
        assert!(clients.serving().is_err());
    }
}
