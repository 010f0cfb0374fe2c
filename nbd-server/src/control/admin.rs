//! Serves admin connections: one request per line, answered from the snapshot or by the data thread.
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
use super::waiting::Place;
use crate::admin::service::ServiceRequest;
use crate::admin::{
    AdminError, ExitCode, LineBuffer, ReportLine, Request, Response, Status, changes, read_request,
    timestamp, to_line,
};
use crate::handle::Stream;

/// How long a connection may wait with its first request.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long with the next.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long an answer may take to be read.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often watchers hear something when nothing changes.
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

/// Where a request comes from, which decides what it may ask.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// The admin socket of this host.
    Host,
    /// The replication address. Whoever reaches that may look, and change nothing.
    Network,
    /// The replication address, from the host of a data node. It may also move the service.
    DataNode,
}

async fn connection(shared: Rc<Shared>, stream: Stream) {
    let place = shared.admin_waiting.enter();
    let admitted = admit(&stream);
    let socket = match Socket::new(stream) {
        Ok(socket) => socket,
        Err(error) => return tracing::warn!("refused an admin connection: {error}"),
    };
    let done = match admitted {
        Ok(()) => requests(&shared, &socket, place, Origin::Host).await,
        Err(refusal) => say(&socket, &Response::Error(refusal)).await,
    };
    if let Err(error) = done {
        tracing::debug!("an admin connection ended: {error}");
    }
}

/// Whether whoever connected may ask at all.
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
    place: Place,
    origin: Origin,
) -> io::Result<()> {
    let slots = match origin {
        Origin::Host => &shared.admin_slots,
        Origin::Network | Origin::DataNode => &shared.remote_slots,
    };
    let mut lines = LineBuffer::default();
    let mut timeout = FIRST_REQUEST_TIMEOUT;
    // Who has not asked for anything yet has a place that others may take, then one of his own.
    let (mut waiting, mut slot) = (Some(place), None::<Slot>);
    loop {
        let read = tokio::time::timeout(timeout, next_line(socket, &mut lines));
        let read = match &waiting {
            None => read.await,
            Some(place) => tokio::select! {
                read = read => read,
                () = place.lost() => return Ok(()),
            },
        };
        let line = match read {
            Ok(Ok(Some(line))) => line,
            Ok(Ok(None)) | Err(_) => return Ok(()),
            Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData => {
                let error = AdminError::new(ExitCode::Failed, error.to_string());
                return say(socket, &Response::Error(error)).await;
            }
            Ok(Err(error)) => return Err(error),
        };
        timeout = IDLE_TIMEOUT;
        waiting = None;
        slot = slot.or_else(|| slots.take());
        if slot.is_none() {
            let text = "too many admin connections; close some and try again";
            let error = AdminError::new(ExitCode::Failed, text);
            return say(socket, &Response::Error(error)).await;
        }
        let answer = match read_request(&line) {
            Err(error) => Response::Error(error),
            Ok(request) if !origin.may_ask(&request) => Response::Error(shared.only_on_its_host()),
            Ok(Request::Status) => {
                say_status(shared, socket).await?;
                continue;
            }
            Ok(Request::Watch) => return stream(shared, socket, false).await,
            Ok(Request::Events) => return stream(shared, socket, true).await,
            Ok(request) => shared.answer(request).await.unwrap_or_else(Response::Error),
        };
        say(socket, &answer).await?;
        if matches!(answer, Response::Error(_)) {
            return Ok(());
        }
    }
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

async fn say_status(shared: &Shared, socket: &Socket) -> io::Result<()> {
    let status = &shared.report();
    say(socket, &ReportLine { status }).await
}

async fn say(socket: &Socket, response: &impl serde::Serialize) -> io::Result<()> {
    let line = to_line(response).ok_or(io::ErrorKind::InvalidData)?;
    tokio::time::timeout(WRITE_TIMEOUT, socket.write_all(line))
        .await
        .map_err(|_| io::ErrorKind::TimedOut)?
}

/// Statuses or events, until the other end hangs up, or says anything.
async fn stream(shared: &Shared, socket: &Socket, events: bool) -> io::Result<()> {
    let mut changed = shared.changed.subscribe();
    let mut before: Option<Status> = None;
    let hung_up = socket.read(1);
    tokio::pin!(hung_up);
    loop {
        // Whatever changes from here on wakes the wait below.
        changed.mark_unchanged();
        if events {
            let status = shared.status();
            let time = timestamp(SystemTime::now());
            for event in changes(before.as_ref(), &status, &time) {
                say(socket, &Response::Event(event)).await?;
            }
            before = Some(status);
        } else {
            say_status(shared, socket).await?;
        }
        tokio::select! {
            read = &mut hung_up => return read.map(drop),
            _ = changed.changed() => {}
            () = tokio::time::sleep(TICK) => {}
        }
    }
}

impl Origin {
    fn may_ask(self, request: &Request) -> bool {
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
    fn only_on_its_host(&self) -> AdminError {
        let text = format!(
            "only the status is available over the network: run this on the host of {}",
            self.node().name
        );
        AdminError::new(ExitCode::Failed, text)
    }
}
