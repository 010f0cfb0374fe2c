//! A blocking client for the admin protocol.

use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;

pub use super::client_error::ClientError;
use super::protocol::{Request, Response};
use super::repeats::Codec;
use super::votes::{DECISION_TIMEOUT, Decision};
use super::{AdminError, LineBuffer, LineError, Problem, Silence, Status, lookup, remote, to_line};
use crate::config::{Config, Node};
use crate::host::lock::{self, User};
use crate::host::unix;
use crate::tls::Stream;

/// The time-out for a request that `repld` answers at once.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// How long to wait for a `repld` whose accept queue is full.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a running `repld` gets to create a socket that was deleted.
const SOCKET_TIMEOUT: Duration = Duration::from_secs(3);

/// The pause between attempts to reach a deleted socket.
const SOCKET_PAUSE: Duration = Duration::from_millis(20);

/// The node that a client expects on its socket.
#[derive(Debug)]
struct ExpectedNode {
    path: PathBuf,
    node: String,
    resource: String,
}

impl ExpectedNode {
    fn check(&self, status: &Status) -> Result<(), ClientError> {
        if status.node == self.node && status.resource == self.resource {
            return Ok(());
        }
        Err(ClientError::OtherNode {
            path: self.path.clone(),
            node: self.node.clone(),
            resource: self.resource.clone(),
            found_node: status.node.clone(),
            found_resource: status.resource.clone(),
        })
    }
}

/// A connection to `repld`.
#[derive(Debug)]
pub struct Client {
    /// For a remote node this wraps a TCP socket. Reads and writes work the same on both.
    stream: Stream<UnixStream>,
    is_remote: bool,
    /// A fixed time-out for answers, which replaces the one that depends on the request.
    timeout: Option<Duration>,
    /// No wait for an answer is shorter than this, because the node may be far away.
    least_timeout: Duration,
    /// The address of this connection, if a new one could take another path.
    one_of_paths: Option<SocketAddr>,
    lines: LineBuffer,
    codec: Codec,
    /// The expected node, until a status has confirmed it.
    expected: Option<ExpectedNode>,
    /// An error that answered the identity check. [`Client::receive`] returns it.
    refusal: Option<Response>,
}

impl Client {
    /// Connects to the `repld` of `node`, and ensures that no command reaches another node.
    ///
    /// All nodes may have the same `run_dir`, so the socket belongs to whichever node runs on this
    /// host.
    ///
    /// # Errors
    /// As [`Client::connect`]. A wrong node is reported by the first request.
    pub fn connect_to(node: &Node) -> Result<Self, ClientError> {
        let mut path = node.admin_socket();
        let attempt = || {
            path = node.admin_socket();
            let client = Self::connect_once(&path);
            if !matches!(client, Err(ClientError::Absent { .. })) {
                return client;
            }
            path = as_it_runs(node).admin_socket();
            Self::connect_once(&path)
        };
        let mut client = await_socket(attempt, |_| is_running(node))?;
        client.expected = Some(ExpectedNode {
            path,
            node: node.name.clone(),
            resource: node.resource.clone(),
        });
        Ok(client)
    }

    /// Connects to an admin socket without checking which node answers. Use [`Client::connect_to`]
    /// to reach a specific node.
    ///
    /// # Errors
    /// - [`ClientError::Absent`] if nothing listens there.
    /// - [`ClientError::Late`] if the accept queue is full.
    /// - [`ClientError::SocketGone`] if the socket file was deleted and does not come back.
    pub fn connect(path: &Path) -> Result<Self, ClientError> {
        await_socket(|| Self::connect_once(path), unix::is_bound)
    }

    fn connect_once(path: &Path) -> Result<Self, ClientError> {
        let stream = unix::connect(path, Some(QUEUE_TIMEOUT));
        let stream = stream.map_err(|source| match source.kind() {
            io::ErrorKind::WouldBlock => ClientError::Late(QUEUE_TIMEOUT),
            _ => ClientError::Absent {
                path: path.to_owned(),
                source,
            },
        })?;
        stream
            .set_write_timeout(Some(ANSWER_TIMEOUT))
            .map_err(ClientError::Broken)?;
        Ok(Self::on(Stream::new(stream)))
    }

    fn on(stream: Stream<UnixStream>) -> Self {
        Self {
            stream,
            is_remote: false,
            timeout: None,
            least_timeout: Duration::ZERO,
            one_of_paths: None,
            lines: LineBuffer::default(),
            codec: Codec::default(),
            expected: None,
            refusal: None,
        }
    }

    /// Connects to the `repld` of another node at its replication address. See [`remote`] for the
    /// requests that it accepts.
    ///
    /// `from` is the node of this host; its `repld` need not run. Connecting and each
    /// [`Client::call`] time out after two seconds, or after half a lease for a witness if that is
    /// longer.
    ///
    /// # Errors
    /// [`ClientError::Remote`] if the node is unreachable or refuses.
    pub fn connect_remote(config: &Config, from: &Node, to: &Node) -> Result<Self, ClientError> {
        Self::remote(config, from, to).map_err(|failed| failed.error)
    }

    /// Like [`Client::connect_remote`], with the kind of a failure.
    pub fn query_remote(config: &Config, from: &Node, to: &Node) -> Result<Self, Silence> {
        Self::remote(config, from, to).map_err(|failed| Silence {
            asked_by: Some(from.name.clone()),
            ..failed.silence
        })
    }

    fn remote(config: &Config, from: &Node, to: &Node) -> Result<Self, Box<remote::Unanswered>> {
        let (stream, _) = remote::open_status(config, from, to)?;
        let address = stream.socket().peer_addr().ok();
        Ok(Self {
            is_remote: true,
            timeout: Some(remote::TIMEOUT),
            least_timeout: remote::least_timeout(config, from, to),
            one_of_paths: address.filter(|_| !to.spare_addresses().is_empty()),
            ..Self::on(stream.map(|socket| UnixStream::from(OwnedFd::from(socket))))
        })
    }

    /// Whether a new connection could take another path than this one.
    #[must_use]
    pub fn has_spare_path(&self) -> bool {
        self.one_of_paths.is_some()
    }

    /// Sends a request, unless the wrong node is connected. [`Client::receive`] reads the answers.
    pub fn submit(&mut self, request: &Request) -> Result<(), ClientError> {
        // The answers to these two requests name their node. Before any other request, check the
        // node with `status`. The same connection is used, so the request reaches the process that
        // was checked.
        let names_node = matches!(request, Request::Status | Request::Watch);
        if self.expected.is_some() && !names_node {
            self.write(&Request::Status)?;
            let answer = self.receive(Some(ANSWER_TIMEOUT))?;
            if !matches!(answer, Response::Status(_)) {
                self.refusal = Some(answer);
                return Ok(());
            }
        }
        self.write(request)
    }

    /// Makes repeated requests and answers cheap, if the node can do so. `report` must have come
    /// on this connection, and no request may be open.
    pub fn omit_repeats(&mut self, report: &Status) -> Result<(), ClientError> {
        let is_supported = report
            .diagnosis
            .as_ref()
            .is_some_and(|codes| codes.can_omit_repeats);
        if is_supported && !self.codec.omits_repeats() {
            self.write(&Request::OmitRepeats)?;
        }
        Ok(())
    }

    fn write(&mut self, request: &Request) -> Result<(), ClientError> {
        let line = self.codec.write_request(request);
        self.write_line(&line.ok_or(LineError::TooLong)?)
    }

    fn write_line(&mut self, line: &[u8]) -> Result<(), ClientError> {
        // A daemon that refuses a connection closes it at once, but its error can still be read.
        match self.stream.write_all(line) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            other => other.map_err(ClientError::Broken),
        }
    }

    /// Returns the next answer. A `timeout` of `None` waits indefinitely. Fails if the connection
    /// ends, the time-out expires, the answer is malformed, or the wrong node answers.
    pub fn receive(&mut self, timeout: Option<Duration>) -> Result<Response, ClientError> {
        if let Some(refusal) = self.refusal.take() {
            return Ok(refusal);
        }
        let line = self.read_line(timeout);
        if let (Err(ClientError::Late(_) | ClientError::Broken(_)), Some(address)) =
            (&line, self.one_of_paths)
        {
            lookup::note_stall(address);
        }
        let mut response = self.codec.read_answer(&line?)?;
        if let Response::Status(report) = &mut response {
            report.findings = report.findings.iter().map(Problem::bounded).collect();
            if let Some(expected) = &self.expected {
                expected.check(report)?;
            }
            self.expected = None;
        }
        Ok(response)
    }

    fn read_line(&mut self, timeout: Option<Duration>) -> Result<Vec<u8>, ClientError> {
        let timeout = timeout.map(|timeout| timeout.max(self.least_timeout));
        let deadline = timeout.map(|timeout| (timeout, Instant::now() + timeout));
        let mut buffer = [0; 4096];
        loop {
            if let Some(line) = self.lines.next_line()? {
                return Ok(line);
            }
            if let Some((timeout, deadline)) = deadline {
                let left = deadline.saturating_duration_since(Instant::now());
                if left.is_zero() {
                    return Err(ClientError::Late(timeout));
                }
                if !self.prepare_read(left).map_err(ClientError::Broken)? {
                    continue;
                }
            } else {
                self.stream
                    .socket()
                    .set_read_timeout(None)
                    .map_err(ClientError::Broken)?;
            }
            match self.stream.read(&mut buffer) {
                Ok(0) => return Err(ClientError::Closed),
                Ok(n) => self.lines.push(&buffer[..n]),
                Err(error) => match error.kind() {
                    // The next iteration checks the deadline.
                    io::ErrorKind::WouldBlock
                    | io::ErrorKind::TimedOut
                    | io::ErrorKind::Interrupted => {}
                    _ => return Err(ClientError::Broken(error)),
                },
            }
        }
    }

    /// Returns whether a read may follow. Both together wait for at most `limit`.
    fn prepare_read(&self, limit: Duration) -> io::Result<bool> {
        let socket = self.stream.socket();
        // TLS may hold bytes that `poll` does not show.
        if self.is_remote {
            return socket.set_read_timeout(Some(limit)).map(|()| true);
        }
        // A blocked read on a Unix socket is also woken when `repld` takes the request.
        let timeout = PollTimeout::try_from(limit.as_micros().div_ceil(1000));
        let input = PollFd::new(socket.as_fd(), PollFlags::POLLIN);
        match poll(&mut [input], timeout.unwrap_or(PollTimeout::MAX)) {
            Err(nix::Error::EINTR) => Ok(false),
            ready => Ok(ready? > 0),
        }
    }

    /// Returns the process id of the `repld`. It is reliable only after the first answer.
    ///
    /// # Errors
    /// Fails if the socket's peer credentials cannot be read.
    pub fn process(&self) -> io::Result<i32> {
        let peer = getsockopt(self.stream.socket(), PeerCredentials)?;
        Ok(peer.pid())
    }

    /// Sends a request and returns its answer. The time-out depends on the request.
    pub fn request(&mut self, request: &Request) -> Result<Response, ClientError> {
        self.submit(request)?;
        self.receive(Some(
            self.timeout.unwrap_or_else(|| answer_timeout(request)),
        ))
    }

    /// Sends a request that only `repl-witness` has, and returns its answer.
    pub(crate) fn call_witness(
        &mut self,
        request: &impl serde::Serialize,
    ) -> Result<Response, ClientError> {
        self.write_line(&to_line(request).ok_or(LineError::TooLong)?)?;
        self.receive(Some(ANSWER_TIMEOUT))
    }

    /// Sends a request that may take the time `work`, and returns its answer.
    pub(crate) fn request_with_work(
        &mut self,
        request: &Request,
        work: Duration,
    ) -> Result<Response, ClientError> {
        self.submit(request)?;
        let work = work.min(Duration::from_secs(1 << 30));
        self.receive(Some(work + self.timeout.unwrap_or(ANSWER_TIMEOUT)))
    }
}

impl Decision {
    /// Sends the decision to the `repld` of this host, and waits until it is durable there.
    ///
    /// # Errors
    /// The outer error if `repld` does not answer, and the inner one if it refuses.
    pub fn send(self, admin: &mut Client) -> Result<Result<(), AdminError>, ClientError> {
        let request = Request::Decide { decision: self };
        match admin.request_with_work(&request, DECISION_TIMEOUT)? {
            Response::Done { .. } => Ok(Ok(())),
            Response::Error(error) => Ok(Err(error)),
            _ => Err(ClientError::Closed),
        }
    }
}

/// Repeats an attempt to connect while the socket file is missing and `repld` runs. A caller that
/// took this gap for a stopped `repld` would leave a Primary behind that nobody demotes.
fn await_socket(
    mut attempt: impl FnMut() -> Result<Client, ClientError>,
    runs: impl Fn(&Path) -> bool,
) -> Result<Client, ClientError> {
    let deadline = Instant::now() + SOCKET_TIMEOUT;
    loop {
        match attempt() {
            Err(ClientError::Absent { path, source })
                if source.kind() == io::ErrorKind::NotFound && runs(&path) =>
            {
                if Instant::now() >= deadline {
                    return Err(ClientError::SocketGone(path));
                }
                std::thread::sleep(SOCKET_PAUSE);
            }
            other => return other,
        }
    }
}

/// Whether the `repld` of a node runs, judged without its socket file.
fn is_running(node: &Node) -> bool {
    let lock = node.data_dir.join("lock");
    match lock::user(&lock) {
        // `replctl create` takes the same lock.
        Some(User::Process(_, name)) if name == "repld" => true,
        Some(User::Ended(_)) => false,
        // The lock file may have been deleted too.
        _ => unix::is_bound(&node.admin_socket()),
    }
}

/// Returns `node` with the `run_dir` that its running `repld` uses, which differs from the config
/// after an edit. Returns it unchanged if no `repld` runs.
#[must_use]
pub fn as_it_runs(node: &Node) -> Node {
    let mut runs = node.clone();
    if !unix::listens(&node.admin_socket())
        && let Ok(run_dir) = std::fs::read_link(node.run_link())
    {
        runs.run_dir = run_dir;
        if unix::listens(&runs.admin_socket()) {
            return runs;
        }
    }
    node.clone()
}

/// Returns how long to wait for the answer to a request.
pub(super) fn answer_timeout(request: &Request) -> Duration {
    let timeout = match request {
        Request::Promote { timeout_ms, .. }
        | Request::PromoteToMount { timeout_ms }
        | Request::Resume { timeout_ms }
        | Request::SuspendIo { timeout_ms }
        | Request::Upgrade { timeout_ms }
        | Request::Invalidate { timeout_ms, .. }
        | Request::Fence { timeout_ms, .. }
        | Request::Unfence { timeout_ms, .. }
        | Request::Failover { timeout_ms }
        | Request::Drop { timeout_ms, .. }
        | Request::Return { timeout_ms, .. }
        | Request::Replace { timeout_ms, .. }
        | Request::Resize { timeout_ms, .. }
        | Request::AddVolume { timeout_ms, .. }
        | Request::Adjust { timeout_ms, .. }
        | Request::TakeLease { timeout_ms, .. }
        | Request::AdoptClient { timeout_ms, .. }
        | Request::ReleaseLease { timeout_ms, .. }
        | Request::RepairBlock { timeout_ms, .. }
        | Request::ZeroLostBlock { timeout_ms, .. }
        | Request::Mark { timeout_ms, .. }
        | Request::BeginRewind { timeout_ms, .. }
        | Request::EndRewind { timeout_ms, .. }
        | Request::LimitedHold { timeout_ms, .. }
        | Request::RemoveVolume { timeout_ms, .. } => {
            ANSWER_TIMEOUT.saturating_add(Duration::from_millis(*timeout_ms))
        }
        Request::AwaitNews { limit_ms } => {
            ANSWER_TIMEOUT + Duration::from_millis((*limit_ms).into())
        }
        Request::Decide { .. } => ANSWER_TIMEOUT + DECISION_TIMEOUT,
        // These first commit and apply what is pending.
        Request::Demote { .. } | Request::Restart { .. } | Request::AwaitRestart => {
            Duration::from_secs(120)
        }
        Request::Status
        | Request::Watch
        | Request::Events
        | Request::History { .. }
        | Request::Facts { .. }
        | Request::Follow { .. }
        | Request::FollowService
        | Request::OmitRepeats
        | Request::Counters
        | Request::LastHour
        | Request::Points
        | Request::HasPoint { .. }
        | Request::ClosestPoint { .. }
        | Request::ConfirmStopped { .. }
        | Request::ConfirmFenced { .. }
        | Request::ResumeIo
        | Request::EndHold { .. }
        | Request::Verify { .. }
        | Request::StopVerify
        | Request::PreviewConfig { .. }
        | Request::Inventory { .. }
        | Request::Room { .. }
        | Request::FileSummary { .. }
        | Request::OfferRecord { .. }
        | Request::SetFindings { .. }
        | Request::Service { .. }
        | Request::Connect { .. }
        | Request::Disconnect { .. } => ANSWER_TIMEOUT,
    };
    timeout.min(Duration::from_secs(1 << 30))
}

/// Returns the status of a node on this host.
///
/// # Errors
/// Fails if the node cannot be reached, or answers with anything but a status.
pub fn status_of(node: &Node) -> Result<Status, ClientError> {
    report_on(Client::connect_to(node)?)
}

fn report_on(mut client: Client) -> Result<Status, ClientError> {
    match client.request(&Request::Status)? {
        Response::Status(report) => Ok(*report),
        _ => Err(ClientError::Closed),
    }
}

/// Replaces the findings of `source` on this host's node. Returns whether `repld` accepted them;
/// version 0.1 does not. `repld` forgets them when it ends, so send lasting ones periodically.
///
/// # Errors
/// Why `repld` did not answer.
pub fn set_findings(
    node: &Node,
    source: &str,
    findings: &[Problem],
    lifetime: Option<Duration>,
) -> Result<bool, ClientError> {
    let request = Request::SetFindings {
        source: source.to_owned(),
        findings: findings.to_vec(),
        lifetime_ms: lifetime.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX)),
    };
    let answer = Client::connect_to(node)?.request(&request)?;
    Ok(matches!(answer, Response::Done { .. }))
}

/// Returns the status of the node that listens on this admin socket.
///
/// # Errors
/// As [`status_of`].
pub fn status(path: &Path) -> Result<Status, ClientError> {
    report_on(Client::connect(path)?)
}
