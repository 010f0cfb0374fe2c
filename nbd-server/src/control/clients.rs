//! Accepts NBD clients and negotiates with them. Once a client has chosen an export, its socket
//! goes to the data thread.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use replicator::meta::volumes::Volumes;
use replicator::types::VolumeId;

use super::leases::OpenedWriter;
use super::runtime::{self, Socket, TcpListener, UnixListener};
use super::trust::Party;
use super::waiting::Ticket;
use super::{NBD_CONNECTIONS_MAX, Shared};
use crate::early_start::{EarlyStart, may_serve};
use crate::handle::{Call, Stream, ToData};
use crate::nbd::{Export, ExportIndex, Limits, NegotiationEvent, Session, Terms};
use crate::tls::{Handshake, explain_io};

/// How long a client may take to choose an export.
const NEGOTIATION_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after a failed accept, which usually means that file descriptors have run out.
pub(super) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

const READ_BYTES: usize = 4096;

pub(super) async fn accept_unix(shared: Rc<Shared>, listener: UnixListener) {
    loop {
        let accepted = listener.accept().await;
        admit_client(&shared, accepted).await;
    }
}

pub(super) async fn accept_tcp(shared: Rc<Shared>, listener: TcpListener) {
    loop {
        let accepted = listener.accept().await;
        admit_client(&shared, accepted).await;
    }
}

async fn admit_client(shared: &Rc<Shared>, accepted: io::Result<Stream>) {
    let stream = match accepted {
        Ok(stream) => stream,
        Err(error) => {
            tracing::warn!("cannot accept an NBD client: {error}");
            tokio::time::sleep(ACCEPT_PAUSE).await;
            return;
        }
    };
    let transmitting: u32 = shared.data.snapshot().nbd_clients.iter().sum();
    if transmitting >= NBD_CONNECTIONS_MAX {
        tracing::warn!("refused an NBD client: too many connections");
        return;
    }
    let ticket = shared.nbd_waiting.enter();
    runtime::spawn(negotiate(Rc::clone(shared), stream, ticket));
}

async fn negotiate(shared: Rc<Shared>, stream: Stream, ticket: Ticket) {
    let start = shared.early_start_of(&stream);
    let socket = match Socket::new(stream) {
        Ok(socket) => socket,
        Err(error) => return tracing::warn!("refused an NBD client: {error}"),
    };
    let chosen = tokio::select! {
        chosen = tokio::time::timeout(NEGOTIATION_TIMEOUT, choose_export(&shared, &socket, start)) => chosen,
        () = ticket.evicted() => return,
    };
    match chosen {
        Ok(Ok(Some((ExportIndex(index), terms, leftover, writer)))) => {
            let Ok(volume) = u16::try_from(index) else {
                return;
            };
            if let Err(why) = shared.admit(&socket, Party::Client) {
                return tracing::warn!("refused an NBD client: {why}");
            }
            // A socket with an operation in flight cannot be handed over.
            let Some((stream, tls)) = socket.into_parts() else {
                return;
            };
            if let Some(writer) = writer {
                return shared.calls.send(Call::Attach {
                    opening: writer.opening,
                    stream,
                    tls: tls.map(Box::new),
                    terms,
                    leftover,
                });
            }
            let volume = VolumeId(volume);
            EarlyStart::hand_over(start, &stream);
            if !shared.data.send(ToData::Client {
                stream,
                tls,
                volume,
                terms,
                leftover,
            }) {
                tracing::warn!("refused an NBD client: the data thread has ended");
            }
        }
        Ok(Ok(None)) => {}
        Ok(Err(error)) => tracing::debug!("an NBD client disconnected during negotiation: {error}"),
        Err(_) => tracing::info!("an NBD client did not choose an export in time"),
    }
}

/// The chosen export, the other negotiated options, the bytes that were read past the negotiation,
/// and the writer if the client has claimed the write lease.
type Choice = (ExportIndex, Terms, Vec<u8>, Option<OpenedWriter>);

/// Runs the negotiation. Returns `None` if it ends without an export.
async fn choose_export(
    shared: &Shared,
    socket: &Socket,
    start: Option<EarlyStart>,
) -> io::Result<Option<Choice>> {
    // A Unix socket is reachable only from this host, so it needs no TLS.
    let is_local = socket.reached_at().is_none();
    let identity = shared.identity().filter(|_| !is_local);
    let begin = match &identity {
        None => Session::new,
        Some(_) if shared.accepts_clear() => Session::offering_tls,
        Some(_) => Session::requiring_tls,
    };
    let mut session = begin(Limits::default());
    let mut input = Vec::new();
    loop {
        // Trust comes first, because judging a claim closes the lease's earlier connection.
        let verdict = match (shared.trusts(socket, &Party::Client), session.claim_query()) {
            (Err(why), _) => Err(format!("this client is refused: {why}")),
            (Ok(()), None) => shared.serving(start).map(|()| None),
            (Ok(()), Some(query)) => {
                let verdict = shared.judge_claim(query, is_local).await;
                verdict.map_err(|refusal| refusal.to_message())
            }
        };
        let event = {
            let mut exports = shared.exports.borrow_mut();
            exports.set_serving(verdict.as_ref().map(drop).map_err(String::clone));
            if shared.stopping.get() {
                exports.stop();
            }
            if let Some(volumes) = shared.volumes() {
                let exports_of = volumes.slots().map(|v| Export {
                    name: v.name.to_string(),
                    size_bytes: v.bytes,
                    trims: shared.trims(&v.name),
                    read_only: shared.config().is_read_only(&v.name),
                });
                exports.set_exports(exports_of);
            }
            let (taken, event) = session.negotiate(&input, &exports);
            input.drain(..taken);
            event
        };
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
                return Ok(Some((
                    export,
                    session.terms(),
                    input,
                    verdict.ok().flatten(),
                )));
            }
            NegotiationEvent::Close(reason) => {
                tracing::debug!("an NBD client's negotiation ended: {reason}");
                return Ok(None);
            }
            NegotiationEvent::StartTls => {
                let Some(identity) = &identity else {
                    return Ok(None);
                };
                let names = shared.aliases.of(socket.reached_at()).await;
                let config = identity
                    .nbd_server_named(socket.reached_at(), names)
                    .map_err(io::Error::other)?;
                let handshake = Handshake::server(config).map_err(io::Error::other)?;
                if let Err(error) = socket.secure(handshake).await {
                    let why = explain_io(&error, "the client").unwrap_or_else(|| error.to_string());
                    tracing::info!("refused an NBD client: {why}");
                    return Ok(None);
                }
                if let Err(why) = shared.trusts(socket, &Party::Client) {
                    tracing::warn!("an NBD client gets no export: {why}");
                }
            }
        }
    }
}

impl Shared {
    /// Returns the volumes, or `None` before the data thread's first snapshot.
    pub(super) fn volumes(&self) -> Option<Arc<Volumes>> {
        let snapshot = self.data.snapshot();
        (snapshot.at.0 != 0).then_some(snapshot.volumes)
    }

    /// The early start of the failover command that a connection belongs to, if there is one.
    pub(super) fn early_start_of(&self, stream: &Stream) -> Option<EarlyStart> {
        let config = self.config();
        config.failover.as_ref().filter(|failover| failover.early)?;
        EarlyStart::of(stream, &config.nodes[self.me].run_dir)
    }

    /// Whether a client may open exports, or the reason why not.
    pub(super) fn serving(&self, start: Option<EarlyStart>) -> Result<(), String> {
        let view = self.data.snapshot().view;
        if start.is_some_and(|start| !start.is_current(&view)) {
            let text = "this early start of the failover command was abandoned, and its writes were discarded; exit, and replctl auto-failover starts the command again";
            return Err(text.into());
        }
        if view.serving && self.refuses_clients.get() {
            return Err(format!(
                "{} has no quorum for {}, and refuses clients until it reaches a majority of the nodes",
                self.node().name,
                self.config().resource
            ));
        }
        if may_serve(&view, start) && !self.stopping.get() {
            return Ok(());
        }
        let config = self.config();
        let (me, resource) = (&config.nodes[self.me].name, &config.resource);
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
            None => format!(
                "{me} is not Primary of {resource}, and knows of no Primary; run replctl promote"
            ),
        })
    }
}
