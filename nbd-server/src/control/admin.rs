//! Serves admin connections: one request per line, answered from the snapshot or by the data
//! thread.
//!
//! This file has the connection and its access rules. `dispatch` carries out a request, `resolve`
//! translates it into the core's command, and `notices` has the texts that follow a success.

mod dispatch;
mod notices;
mod resolve;

use std::io;
use std::rc::Rc;
use std::time::{Duration, SystemTime};

use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use nix::unistd::geteuid;

pub(super) use self::dispatch::adjust_by_signal;
use super::Shared;
use super::clients::ACCEPT_PAUSE;
use super::listen::Slot;
use super::runtime::{self, Socket, UnixListener};
use super::service::Reporter;
use super::waiting::Ticket;
use crate::admin::extension::{Extension, Reply};
use crate::admin::service::ServiceRequest;
use crate::admin::{
    AdminError, ExitCode, LineBuffer, ReportLine, Request, Response, Status, changes, read_request,
    timestamp, to_line,
};
use crate::handle::Stream;

/// How long a new connection may take to send its first request.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a connection may be idle between requests.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a client may take to read an answer.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often `watch` repeats the status while nothing changes.
const TICK: Duration = Duration::from_secs(1);

pub(super) async fn accept(shared: Rc<Shared>, listener: UnixListener) {
    loop {
        let stream = match listener.accept().await {
            Ok(stream) => stream,
            Err(error) => {
                tracing::warn!("cannot accept an admin connection: {error}");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        runtime::spawn(connection(Rc::clone(&shared), stream));
    }
}

/// The source of a request, which determines the requests that are allowed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// The admin socket of this host.
    Host,
    /// The replication address. Such a client may only read.
    Network,
    /// The replication address, from the host of a data node. It may also move the service.
    DataNode,
}

async fn connection(shared: Rc<Shared>, stream: Stream) {
    let ticket = shared.admin_waiting.enter();
    let admitted = admit(&stream);
    let socket = match Socket::new(stream) {
        Ok(socket) => socket,
        Err(error) => return tracing::warn!("refused an admin connection: {error}"),
    };
    let done = match admitted {
        Ok(()) => requests(&shared, &socket, ticket, Origin::Host).await,
        Err(refusal) => send_line(&socket, &Response::Error(refusal)).await,
    };
    if let Err(error) = done {
        tracing::debug!("an admin connection ended: {error}");
    }
}

/// Admits only root and the daemon's own user, on the Unix socket.
fn admit(stream: &Stream) -> Result<(), AdminError> {
    let Stream::Unix(stream) = stream else {
        return Err(AdminError::new(
            ExitCode::Failed,
            "admin commands are accepted only on the Unix socket",
        ));
    };
    let uid = getsockopt(stream, PeerCredentials).map(|credentials| credentials.uid());
    if !uid.is_ok_and(|uid| uid == 0 || uid == geteuid().as_raw()) {
        let text = "permission denied: run this as root, or as the user that runs repld";
        return Err(AdminError::new(ExitCode::Failed, text));
    }
    Ok(())
}

/// Answers the requests of a connection, one after the other.
pub(super) async fn requests(
    shared: &Rc<Shared>,
    socket: &Socket,
    ticket: Ticket,
    origin: Origin,
) -> io::Result<()> {
    let slots = match origin {
        Origin::Host => &shared.admin_slots,
        Origin::Network | Origin::DataNode => &shared.remote_slots,
    };
    let mut lines = LineBuffer::default();
    let mut timeout = FIRST_REQUEST_TIMEOUT;
    // Until its first request the connection can be evicted. After that it holds a slot of its own.
    let (mut waiting, mut slot) = (Some(ticket), None::<Slot>);
    let mut reporter = None;
    loop {
        let read = tokio::time::timeout(timeout, next_line(socket, &mut lines));
        let read = match &waiting {
            None => read.await,
            Some(ticket) => tokio::select! {
                read = read => read,
                () = ticket.evicted() => return Ok(()),
            },
        };
        let line = match read {
            Ok(Ok(Some(line))) => line,
            Ok(Ok(None)) | Err(_) => return Ok(()),
            Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData => {
                let error = AdminError::new(ExitCode::Failed, error.to_string());
                return send_line(socket, &Response::Error(error)).await;
            }
            Ok(Err(error)) => return Err(error),
        };
        timeout = IDLE_TIMEOUT;
        waiting = None;
        slot = slot.or_else(|| slots.take());
        if slot.is_none() {
            let text = "too many admin connections; close some and try again";
            let error = AdminError::new(ExitCode::Failed, text);
            return send_line(socket, &Response::Error(error)).await;
        }
        if let Some(request) = Extension::read(&line) {
            if extension(shared, socket, origin, request).await? {
                continue;
            }
            return Ok(());
        }
        let answer = match read_request(&line) {
            Err(error) => Response::Error(error),
            Ok(request) if !origin.is_allowed(&request) => Response::Error(shared.remote_refusal()),
            Ok(Request::Status) => {
                send_status(shared, socket).await?;
                continue;
            }
            Ok(Request::Watch) => return stream(shared, socket, false).await,
            Ok(Request::Events) => return stream(shared, socket, true).await,
            Ok(request) => {
                if matches!(
                    &request,
                    Request::Service {
                        request: ServiceRequest::Report(_)
                    }
                ) {
                    reporter.get_or_insert_with(|| Reporter(shared));
                }
                shared.answer(request).await.unwrap_or_else(Response::Error)
            }
        };
        send_line(socket, &answer).await?;
        if matches!(answer, Response::Error(_)) {
            return Ok(());
        }
    }
}

/// Answers a request of feature level 2. Returns whether it succeeded.
async fn extension(
    shared: &Rc<Shared>,
    socket: &Socket,
    origin: Origin,
    request: Result<Extension, AdminError>,
) -> io::Result<bool> {
    let is_restart = matches!(request, Ok(Extension::Restart { .. }));
    let result = match (request, origin) {
        (Err(error), _) => Err(error),
        // A device that has followed the Primary is detached on another host.
        (Ok(request), Origin::Host)
        | (Ok(request @ Extension::ReleaseLease { .. }), Origin::DataNode) => {
            let start = socket.stream().and_then(|s| shared.early_start_of(s));
            shared.answer_extension(request, start).await
        }
        _ => Err(shared.remote_refusal()),
    };
    let is_done = result.is_ok();
    let sent = send_line(socket, &result.unwrap_or_else(Reply::Error)).await;
    if is_restart && is_done {
        shared.restarts.begin_if_prepared();
    }
    sent.map(|()| is_done)
}

async fn next_line(socket: &Socket, lines: &mut LineBuffer) -> io::Result<Option<Vec<u8>>> {
    loop {
        let line = lines.next_line();
        if let Some(line) =
            line.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?
        {
            return Ok(Some(line));
        }
        let bytes = socket.read(4096).await?;
        if bytes.is_empty() {
            return Ok(None);
        }
        lines.push(&bytes);
    }
}

async fn send_status(shared: &Shared, socket: &Socket) -> io::Result<()> {
    let status = &shared.report();
    send_line(socket, &ReportLine { status }).await
}

async fn send_line(socket: &Socket, response: &impl serde::Serialize) -> io::Result<()> {
    let line = to_line(response).ok_or(io::ErrorKind::InvalidData)?;
    tokio::time::timeout(WRITE_TIMEOUT, socket.write_all(line))
        .await
        .map_err(|_| io::ErrorKind::TimedOut)?
}

/// Streams statuses or events, until the client disconnects or sends anything.
async fn stream(shared: &Shared, socket: &Socket, events: bool) -> io::Result<()> {
    let mut changed = shared.changed.subscribe();
    let mut before: Option<Status> = None;
    let hung_up = socket.read(1);
    tokio::pin!(hung_up);
    loop {
        // Any change after this line wakes the wait below.
        changed.mark_unchanged();
        if events {
            let status = shared.status();
            let time = timestamp(SystemTime::now());
            for event in changes(before.as_ref(), &status, &time) {
                send_line(socket, &Response::Event(event)).await?;
            }
            before = Some(status);
        } else {
            send_status(shared, socket).await?;
        }
        tokio::select! {
            read = &mut hung_up => return read.map(drop),
            _ = changed.changed() => {}
            () = tokio::time::sleep(TICK) => {}
        }
    }
}

impl Origin {
    fn is_allowed(self, request: &Request) -> bool {
        match request {
            Request::Status | Request::Watch => true,
            Request::Service { request } => match request {
                ServiceRequest::Show => true,
                ServiceRequest::Report(_) => self == Self::Host,
                ServiceRequest::Prepare(_)
                | ServiceRequest::Begin(_)
                | ServiceRequest::Cancel(_) => self != Self::Network,
            },
            _ => self == Self::Host,
        }
    }
}

impl Shared {
    fn remote_refusal(&self) -> AdminError {
        let text = format!(
            "only the status is available over the network: run this on the host of {}",
            self.node().name
        );
        AdminError::new(ExitCode::Failed, text)
    }
}
