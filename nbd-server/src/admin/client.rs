//! A blocking client for the admin protocol.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;

use super::extension::{Extension, Reply};
use super::finding::Extras;
use super::{
    Finding, LineBuffer, LineError, Report, Request, Response, Silence, Status, remote, to_line,
};
use crate::config::{Config, Node};
use crate::lock::{self, User};
use crate::tls::Stream;
use crate::unix;
use crate::witness::WitnessRequest;

/// The time-out for a request that `repld` answers at once.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// How long to wait for a `repld` whose accept queue is full.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a running `repld` gets to create a socket that was deleted.
const SOCKET_TIMEOUT: Duration = Duration::from_secs(3);

/// The pause between attempts to reach a deleted socket.
const SOCKET_PAUSE: Duration = Duration::from_millis(20);

/// Why `repld` did not answer.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// Nothing listens on the socket, or it cannot be opened.
    #[error("{}", absent(path, source))]
    Absent {
        /// The path of the socket.
        path: PathBuf,
        /// The error from `connect`.
        source: io::Error,
    },
    /// `repld` runs, but no socket file leads to it.
    #[error(
        "repld is running, but its socket {} is missing: repld is still starting, or the socket was deleted; check the log, and restart repld if this persists",
        .0.display()
    )]
    SocketGone(PathBuf),
    /// A remote node cannot be reached, or a different node answers at its address.
    #[error("{node} cannot be queried at {}{why}", known_address(*address))]
    Remote {
        /// The name of the node.
        node: String,
        /// The node's replication address.
        address: SocketAddr,
        /// The cause and the remedy.
        why: String,
    },
    /// The remote node runs a version that does not report its status over the network.
    #[error(
        "{node} runs an older version, which reports its status only on its own host: upgrade it, or run replctl status there"
    )]
    Older {
        /// The name of the node.
        node: String,
    },
    /// The connection broke.
    #[error("repld closed the connection: {0}; check its log, or try again")]
    Broken(io::Error),
    /// `repld` closed the connection without an answer.
    #[error("repld closed the connection without an answer; check its log")]
    Closed,
    /// `repld` did not answer within this time.
    #[error("repld did not answer within {} s: it is starting, suspended or hung. The command may still take effect; check the log", .0.as_secs())]
    Late(Duration),
    /// The socket from the config belongs to a different node or resource.
    #[error(
        "the repld at {} is node {found_node} of resource {found_resource}, not {node} of {resource}: {}",
        path.display(), remedy(found_resource == resource, node, found_node)
    )]
    OtherNode {
        /// The path of the socket.
        path: PathBuf,
        /// The expected node.
        node: String,
        /// The expected resource.
        resource: String,
        /// The node that answered.
        found_node: String,
        /// The resource that answered.
        found_resource: String,
    },
    /// The answer exceeds the line limit.
    #[error("cannot read repld's answer: {0}")]
    Line(#[from] LineError),
    /// The answer is not a valid [`Response`].
    #[error("cannot read repld's answer: {0}; use the same version of replctl and repld")]
    Json(#[from] serde_json::Error),
}

/// For a node with a host name, the cause begins with that name.
fn known_address(address: SocketAddr) -> String {
    match address.ip().is_unspecified() {
        true => String::new(),
        false => format!("{address}: "),
    }
}

fn absent(path: &Path, error: &io::Error) -> String {
    let path = path.display();
    let why = match error.kind() {
        io::ErrorKind::NotFound => "does not exist".to_owned(),
        io::ErrorKind::ConnectionRefused => "refuses connections".to_owned(),
        // `repld` may be running, so do not claim otherwise.
        io::ErrorKind::PermissionDenied => {
            return format!("cannot query repld: permission denied on {path}; run this as root");
        }
        _ => format!("cannot be opened ({error})"),
    };
    format!("repld is not running: {path} {why}; start repld for this node")
}

fn remedy(same_resource: bool, node: &str, found: &str) -> String {
    if same_resource {
        format!("run this on the host of {node}, or pass --node {found} if you mean that node")
    } else {
        "pass its config file with --config, or give each resource its own run_dir".to_owned()
    }
}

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
    /// A fixed time-out for answers, which replaces the one that depends on the request.
    timeout: Option<Duration>,
    /// No wait for an answer is shorter than this, because the node may be far away.
    least_timeout: Duration,
    lines: LineBuffer,
    /// The expected node, until a status has confirmed it.
    expected: Option<ExpectedNode>,
    /// An error that answered the identity check. [`Client::next`] returns it.
    refusal: Option<Response>,
    /// The findings that came with the last status.
    extras: Extras,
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
        Ok(Self {
            stream: Stream::new(stream),
            timeout: None,
            least_timeout: Duration::ZERO,
            lines: LineBuffer::default(),
            expected: None,
            refusal: None,
            extras: Extras::default(),
        })
    }

    /// Connects to the `repld` of another node at its replication address. See [`remote`] for the
    /// requests that it accepts.
    ///
    /// `from` is the node of this host; its `repld` need not run. Connecting and each
    /// [`Client::call`] time out after two seconds, or after half a lease for a witness if that is
    /// longer.
    ///
    /// # Errors
    /// [`ClientError::Remote`] if the node is unreachable, or [`ClientError::Older`] if its version
    /// has no remote status.
    pub fn connect_remote(config: &Config, from: &Node, to: &Node) -> Result<Self, ClientError> {
        let stream = remote::connect(config, from, to).map_err(|failed| failed.error)?;
        Ok(Self::remote(
            stream,
            remote::least_timeout(config, from, to),
        ))
    }

    /// Like [`Client::connect_remote`], with the kind of a failure.
    #[doc(hidden)]
    pub fn query_remote(config: &Config, from: &Node, to: &Node) -> Result<Self, Silence> {
        let stream = remote::connect(config, from, to).map_err(|failed| failed.silence)?;
        Ok(Self::remote(
            stream,
            remote::least_timeout(config, from, to),
        ))
    }

    fn remote(stream: Stream<TcpStream>, least_timeout: Duration) -> Self {
        Self {
            stream: stream.map(|socket| UnixStream::from(OwnedFd::from(socket))),
            timeout: Some(remote::TIMEOUT),
            least_timeout,
            lines: LineBuffer::default(),
            expected: None,
            refusal: None,
            extras: Extras::default(),
        }
    }

    /// Sends a request. Read the answers with [`Client::next`].
    ///
    /// # Errors
    /// [`ClientError::Broken`] if sending fails. [`ClientError::OtherNode`] if the wrong node is
    /// connected; the request is not sent then.
    pub fn send(&mut self, request: &Request) -> Result<(), ClientError> {
        // The answers to these two requests name their node. Before any other request, check the
        // node with `status`, which every version supports. The same connection is used, so the
        // request reaches the process that was checked.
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

    fn write(&mut self, request: &impl serde::Serialize) -> Result<(), ClientError> {
        let line = to_line(request).ok_or(LineError::TooLong)?;
        // A daemon that refuses a connection closes it at once, but its error can still be read.
        match self.stream.write_all(&line) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            other => other.map_err(ClientError::Broken),
        }
    }

    /// Returns the next answer. A `timeout` of `None` waits indefinitely.
    ///
    /// # Errors
    /// Fails if the connection ends, the time-out expires, the answer is malformed, or the wrong
    /// node answers.
    pub fn next(&mut self, timeout: Option<Duration>) -> Result<Response, ClientError> {
        match self.refusal.take() {
            Some(refusal) => Ok(refusal),
            None => self.receive(timeout),
        }
    }

    fn receive(&mut self, timeout: Option<Duration>) -> Result<Response, ClientError> {
        let response = self.read(timeout)?;
        if let (Some(expected), Response::Status(status)) = (&self.expected, &response) {
            expected.check(status)?;
            self.expected = None;
        }
        Ok(response)
    }

    fn read(&mut self, timeout: Option<Duration>) -> Result<Response, ClientError> {
        let line = self.read_line(timeout)?;
        let response = serde_json::from_slice(&line)?;
        if matches!(response, Response::Status(_)) {
            self.extras = Extras::in_line(&line)?;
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
                self.stream
                    .socket()
                    .set_read_timeout(Some(left))
                    .map_err(ClientError::Broken)?;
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

    /// Adds the findings to the status that this connection received last.
    #[must_use]
    pub fn report(&self, status: Status) -> Report {
        self.extras.clone().with(status)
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
    ///
    /// # Errors
    /// As [`Client::send`] and [`Client::next`].
    pub fn call(&mut self, request: &Request) -> Result<Response, ClientError> {
        self.send(request)?;
        self.next(Some(
            self.timeout.unwrap_or_else(|| answer_timeout(request)),
        ))
    }

    /// Sends a request that only `repl-witness` has, and returns its answer.
    pub(crate) fn call_witness(
        &mut self,
        request: &WitnessRequest,
    ) -> Result<Response, ClientError> {
        self.write(request)?;
        self.next(Some(ANSWER_TIMEOUT))
    }

    /// Sends a request that may take the time `work`, and returns its answer. Returns `None` if
    /// this `repld` is too old for the request.
    pub(crate) fn call_extension(
        &mut self,
        request: &Extension,
        work: Duration,
    ) -> Result<Option<Reply>, ClientError> {
        if let Response::Error(error) = self.call(&Request::Status)? {
            return Ok(Some(Reply::Error(error)));
        }
        if self.extras.started_ms.is_none() {
            return Ok(None);
        }
        self.write(request)?;
        let work = work.min(Duration::from_secs(1 << 30));
        let line = self.read_line(Some(work + self.timeout.unwrap_or(ANSWER_TIMEOUT)))?;
        Ok(Some(serde_json::from_slice(&line)?))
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
        | Request::RemoveVolume { timeout_ms, .. } => {
            ANSWER_TIMEOUT.saturating_add(Duration::from_millis(*timeout_ms))
        }
        // A demote first commits and applies what is pending.
        Request::Demote { .. } => Duration::from_secs(120),
        Request::Status
        | Request::Watch
        | Request::Events
        | Request::ConfirmStopped { .. }
        | Request::ResumeIo
        | Request::Verify { .. }
        | Request::StopVerify
        | Request::PreviewConfig { .. }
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
    match Client::connect_to(node)?.call(&Request::Status)? {
        Response::Status(status) => Ok(*status),
        _ => Err(ClientError::Closed),
    }
}

/// The status of a node, with its findings.
///
/// # Errors
/// As [`status_of`].
pub fn report_of(node: &Node) -> Result<Report, ClientError> {
    let mut client = Client::connect_to(node)?;
    match client.call(&Request::Status)? {
        Response::Status(status) => Ok(client.report(*status)),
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
    findings: &[Finding],
    lifetime: Option<Duration>,
) -> Result<bool, ClientError> {
    let request = Request::SetFindings {
        source: source.to_owned(),
        findings: findings.to_vec(),
        lifetime_ms: lifetime.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX)),
    };
    let answer = Client::connect_to(node)?.call(&request)?;
    Ok(matches!(answer, Response::Done { .. }))
}

/// Returns the status of the node that listens on this admin socket.
///
/// # Errors
/// As [`status_of`].
pub fn status(path: &Path) -> Result<Status, ClientError> {
    match Client::connect(path)?.call(&Request::Status)? {
        Response::Status(status) => Ok(*status),
        _ => Err(ClientError::Closed),
    }
}
