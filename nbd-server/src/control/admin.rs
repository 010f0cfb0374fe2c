//! Serves admin connections: their lines, their limits, and who may ask for what. A [`Handler`]
//! carries out the requests.

mod push;

use std::io;
use std::rc::Rc;
use std::time::{Duration, SystemTime};

use data_path::channel::Stream;
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use nix::unistd::geteuid;
use repl_cluster::admin::facts::Facts;
use repl_cluster::admin::protocol::{Request, Response};
use repl_cluster::admin::repeats::Codec;
use repl_cluster::admin::{AdminError, ExitCode, LineBuffer, Status, changes, timestamp};
use repl_cluster::host::waiting::{Ticket, WaitingRoom};
use repl_cluster::host::{clock, ticks};
use repl_cluster::manager::admin::service::{ServiceRequest, ServiceView};
use tokio::sync::watch;

use crate::control::common::limits::{ADMIN_CONNECTIONS_MAX, REMOTE_CONNECTIONS_MAX, Slot, Slots};
use crate::control::common::{Caller, Context};
use crate::control::runtime::Socket;

/// How long a new connection may take to send its first request.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a connection may be idle between requests.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a client may take to read an answer.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often `watch` repeats the status while nothing changes.
const TICK: Duration = Duration::from_secs(1);

/// The source of a request, which determines the requests that are allowed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// The admin socket of this host.
    Host,
    /// The replication address. Such a client may only read.
    Network,
    /// The replication address, from a witness with `repld`. It may also read the host's facts, whose
    /// checksums would let the owner of a `repl-witness` test guessed passwords.
    OwnWitness,
    /// The replication address, from the host of a data node. It may also move the service.
    DataNode,
}

/// Carries out the requests that a connection may make.
pub(super) trait Handler {
    /// Returns the node's current status.
    fn report(&self) -> Status;
    /// Returns the latest facts of the node's host.
    fn facts(&self) -> Facts;
    /// Returns the state of the service.
    fn service(&self) -> ServiceView;
    /// Carries out a request that has a single answer.
    async fn answer(&self, caller: &Caller, request: Request) -> Result<Response, AdminError>;
    /// Called after the success of a restart request was sent, or could not be sent.
    fn on_restart_answered(&self);
    /// Called when a connection ends on which `replctl auto-failover` has reported.
    fn on_reporter_gone(&self);
}

/// Notices the end of a connection on which `replctl auto-failover` reports.
struct Reporter<'a, H: Handler>(&'a H);

impl<H: Handler> Drop for Reporter<'_, H> {
    fn drop(&mut self) {
        self.0.on_reporter_gone();
    }
}

/// The admin connections of this node.
#[derive(Debug)]
pub(super) struct Admin {
    cx: Rc<Context>,
    /// The connections to the admin socket that have sent no request yet.
    waiting: WaitingRoom,
    local: Slots,
    remote: Slots,
}

impl Admin {
    pub(super) fn new(cx: &Rc<Context>) -> Self {
        Self {
            cx: Rc::clone(cx),
            waiting: WaitingRoom::new(ADMIN_CONNECTIONS_MAX, "admin connections"),
            local: Slots::new(ADMIN_CONNECTIONS_MAX),
            remote: Slots::new(REMOTE_CONNECTIONS_MAX),
        }
    }

    /// Returns the numbers of connections from this host and from others.
    pub(super) fn connections(&self) -> (u32, u32) {
        (self.local.taken(), self.remote.taken())
    }

    /// Serves a connection to the admin socket.
    pub(super) async fn serve_local(&self, handler: &impl Handler, stream: Stream) {
        let ticket = self.waiting.enter();
        let admitted = admit(&stream);
        let caller = Caller::on(&stream);
        let socket = match Socket::new(stream) {
            Ok(socket) => socket,
            Err(error) => return tracing::warn!("refused an admin connection: {error}"),
        };
        let done = match admitted {
            Ok(()) => {
                self.serve(handler, &socket, ticket, Origin::Host, &caller)
                    .await
            }
            Err(refusal) => send_line(&socket, &Response::Error(refusal)).await,
        };
        if let Err(error) = done {
            tracing::debug!("an admin connection ended: {error}");
        }
    }

    /// Answers the requests of a connection, one after the other.
    pub(super) async fn serve(
        &self,
        handler: &impl Handler,
        socket: &Socket,
        ticket: Ticket,
        origin: Origin,
        caller: &Caller,
    ) -> io::Result<()> {
        let slots = match origin {
            Origin::Host => &self.local,
            Origin::Network | Origin::OwnWitness | Origin::DataNode => &self.remote,
        };
        let (mut lines, mut codec) = (LineBuffer::default(), Codec::default());
        let mut timeout = FIRST_REQUEST_TIMEOUT;
        // Until its first request the connection can be evicted. After that it holds a slot of its
        // own.
        let (mut waiting, mut slot) = (Some(ticket), None::<Slot>);
        let mut reporter = None;
        let mut changed = self.cx.changes.subscribe();
        changed.mark_changed();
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
            let request = codec
                .read_request(&line)
                .and_then(|request| self.permit(origin, request));
            let is_restart = matches!(request, Ok(Request::Restart { .. }));
            let answer = match request {
                Err(error) => Response::Error(error),
                Ok(Request::OmitRepeats) => {
                    socket.expect_long_use();
                    continue;
                }
                Ok(Request::Status) => Response::Status(handler.report().into()),
                Ok(Request::Watch) => return self.stream(handler, socket, codec, false).await,
                Ok(Request::AwaitNews { limit_ms }) => {
                    let limit = Duration::from_millis(limit_ms.into());
                    await_news(handler, &mut changed, limit).await
                }
                Ok(Request::Events) => return self.stream(handler, socket, codec, true).await,
                Ok(Request::Follow { period_ms }) => {
                    let period = Duration::from_millis(period_ms);
                    return push::reports(&self.cx, handler, socket, codec, period).await;
                }
                Ok(Request::FollowService) => {
                    return push::service(&self.cx, handler, socket, codec).await;
                }
                Ok(request) => {
                    if let Request::Service {
                        request: ServiceRequest::Report(_),
                    } = request
                    {
                        reporter.get_or_insert_with(|| Reporter(handler));
                    }
                    handler
                        .answer(caller, request)
                        .await
                        .unwrap_or_else(Response::Error)
                }
            };
            let sent = send_with(&mut codec, socket, &answer).await;
            if matches!(answer, Response::Error(_)) {
                return sent;
            }
            if is_restart {
                handler.on_restart_answered();
            }
            sent?;
        }
    }

    fn permit(&self, origin: Origin, request: Request) -> Result<Request, AdminError> {
        if origin.is_allowed(&request) {
            return Ok(request);
        }
        let text = format!(
            "only the status is available over the network: run this on the host of {}",
            self.cx.node().name
        );
        Err(AdminError::new(ExitCode::Failed, text))
    }

    /// Streams statuses or events, until the client disconnects or sends anything.
    async fn stream(
        &self,
        handler: &impl Handler,
        socket: &Socket,
        mut codec: Codec,
        events: bool,
    ) -> io::Result<()> {
        let mut before: Option<Status> = None;
        let send = async || {
            if events {
                let status = handler.report();
                let time = timestamp(SystemTime::now());
                for event in changes(before.as_ref(), &status, &time) {
                    send_line(socket, &Response::Event(event)).await?;
                }
                before = Some(status);
            } else {
                send_with(
                    &mut codec,
                    socket,
                    &Response::Status(handler.report().into()),
                )
                .await?;
            }
            Ok(TICK)
        };
        push::repeat(&self.cx, socket, false, send).await
    }
}

/// Returns the news after the next change, or after `limit`.
async fn await_news(
    handler: &impl Handler,
    changed: &mut watch::Receiver<u64>,
    limit: Duration,
) -> Response {
    let began = clock::now();
    tokio::select! {
        biased;
        _ = changed.changed() => {}
        () = ticks::within(limit) => {}
    }
    Response::News {
        // The clock is read first, so that a pause after it makes the lease look shorter.
        waited_ms: clock::now().since(began) / 1_000_000,
        status: handler.report().into(),
        view: ServiceView {
            report: None,
            ..handler.service()
        },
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

async fn send_line(socket: &Socket, response: &Response) -> io::Result<()> {
    send_with(&mut Codec::default(), socket, response).await
}

async fn send_with(codec: &mut Codec, socket: &Socket, response: &Response) -> io::Result<()> {
    let line = codec
        .write_answer(response)
        .ok_or(io::ErrorKind::InvalidData)?;
    tokio::time::timeout(WRITE_TIMEOUT, socket.write_all(line))
        .await
        .map_err(|_| io::ErrorKind::TimedOut)?
}

impl Origin {
    fn is_allowed(self, request: &Request) -> bool {
        let has_data = matches!(self, Self::Host | Self::DataNode);
        match request {
            Request::Status | Request::Watch | Request::Counters | Request::LastHour => true,
            Request::Points | Request::HasPoint { .. } | Request::ClosestPoint { .. } => true,
            Request::Service { request } => match request {
                ServiceRequest::Show => true,
                ServiceRequest::Report(_) => self == Self::Host,
                ServiceRequest::Prepare(_)
                | ServiceRequest::Begin(_)
                | ServiceRequest::Cancel(_)
                | ServiceRequest::AwaitCount
                | ServiceRequest::Offer(_)
                | ServiceRequest::Order(_) => has_data,
            },
            // A device that has followed the Primary is detached on another host.
            Request::ReleaseLease { .. } => has_data,
            Request::Inventory { .. } | Request::FileSummary { .. } => has_data,
            Request::OfferRecord { .. } | Request::Room { .. } => has_data,
            Request::History { .. } => has_data,
            Request::Facts { .. } | Request::Follow { .. } => self != Self::Network,
            Request::OmitRepeats | Request::FollowService => true,
            _ => self == Self::Host,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_hosts_may_read_and_data_nodes_may_also_release_a_lease() {
        let (export, volume) = (String::new(), String::new());
        let take = Request::TakeLease {
            volume,
            take_over: true,
            timeout_ms: 0,
        };
        for (request, origins) in [
            (Request::Watch, [true, true, true]),
            (
                Request::ReleaseLease {
                    export,
                    timeout_ms: 0,
                },
                [true, true, false],
            ),
            (
                Request::Inventory {
                    query: Default::default(),
                },
                [true, true, false],
            ),
            (
                Request::Room {
                    need: Default::default(),
                },
                [true, true, false],
            ),
            (Request::Facts { anew: false }, [true, true, false]),
            (Request::Follow { period_ms: 0 }, [true, true, false]),
            (
                Request::History {
                    is_rotated: false,
                    offset_bytes: 0,
                },
                [true, true, false],
            ),
            (take, [true, false, false]),
            (Request::Events, [true, false, false]),
            (Request::AwaitNews { limit_ms: 0 }, [true, false, false]),
            (Request::AwaitRestart, [true, false, false]),
        ] {
            let all = [Origin::Host, Origin::DataNode, Origin::Network];
            assert_eq!(
                all.map(|origin| origin.is_allowed(&request)),
                origins,
                "{request:?}"
            );
        }
    }

    #[test]
    fn only_data_nodes_move_the_service_and_only_this_host_reports_on_it() {
        use repl_cluster::manager::admin::service::{Move, ServiceReport};

        let planned = || Move::new("b", 1);
        for (request, origins) in [
            (ServiceRequest::Show, [true, true, true]),
            (ServiceRequest::AwaitCount, [true, true, false]),
            (ServiceRequest::Prepare(planned()), [true, true, false]),
            (ServiceRequest::Begin(planned()), [true, true, false]),
            (ServiceRequest::Cancel(planned()), [true, true, false]),
            (
                ServiceRequest::Order(Default::default()),
                [true, true, false],
            ),
            (
                ServiceRequest::Report(ServiceReport::default()),
                [true, false, false],
            ),
        ] {
            let request = Request::Service { request };
            let all = [Origin::Host, Origin::DataNode, Origin::Network];
            assert_eq!(
                all.map(|origin| origin.is_allowed(&request)),
                origins,
                "{request:?}"
            );
        }
    }
}
