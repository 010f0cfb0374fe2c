//! The client's side of the admin protocol, blocking.

use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;

use super::finding::Extras;
use super::{Finding, LineBuffer, LineError, Report, Request, Response, Status, remote, to_line};
use crate::config::{Config, Node};
use crate::lock::{self, User};
use crate::tls::Stream;
use crate::unix;

/// How long an answer may take that needs no work.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a `repld` is waited for that accepts nobody, and has its queue full of others.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a running `repld` gets to create a socket that was deleted.
const SOCKET_TIMEOUT: Duration = Duration::from_secs(3);

/// The pause between attempts to reach such a socket.
const SOCKET_PAUSE: Duration = Duration::from_millis(20);

/// Why `repld` did not answer.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// Nobody is there.
    #[error("{}", absent(path, source))]
    Absent {
        /// The socket.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// `repld` runs, but no socket file leads to it.
    #[error(
        "repld is running, but its socket {} is missing: repld is still starting, or the socket was deleted; check the log, and restart repld if this persists",
        .0.display()
    )]
    SocketGone(PathBuf),
    /// Another node can not be asked, or it is not the one that is meant.
    #[error("{node} cannot be queried at {address}: {why}")]
    Remote {
        /// Its name.
        node: String,
        /// Its replication address.
        address: SocketAddr,
        /// Why not, and what to do.
        why: String,
    },
    /// Another node that tells its status on its own host only.
    #[error(
        "{node} runs an older version, which reports its status only on its own host: upgrade it, or run replctl status there"
    )]
    Older {
        /// Its name.
        node: String,
    },
    /// The connection broke.
    #[error("repld closed the connection: {0}; check its log, or try again")]
    Broken(io::Error),
    /// It closed without an answer.
    #[error("repld closed the connection without an answer; check its log")]
    Closed,
    /// It does not answer.
    #[error("repld did not answer within {} s: it is starting, suspended or hung. The command may still take effect; check the log", .0.as_secs())]
    Late(Duration),
    /// Another node than the one that is meant, or one of another resource, answers on the socket that the config names.
    #[error(
        "the repld at {} is node {found_node} of resource {found_resource}, not {node} of {resource}: {}",
        path.display(), remedy(found_resource == resource, node, found_node)
    )]
    OtherNode {
        /// The socket.
        path: PathBuf,
        /// The node that is meant.
        node: String,
        /// Its resource.
        resource: String,
        /// The node that answers.
        found_node: String,
        /// Its resource.
        found_resource: String,
    },
    /// A line that is too long.
    #[error("cannot read repld's answer: {0}")]
    Line(#[from] LineError),
    /// A line that is no answer.
    #[error("cannot read repld's answer: {0}; use the same version of replctl and repld")]
    Json(#[from] serde_json::Error),
}

fn absent(path: &Path, error: &io::Error) -> String {
    let path = path.display();
    let why = match error.kind() {
        io::ErrorKind::NotFound => "does not exist".to_owned(),
        io::ErrorKind::ConnectionRefused => "refuses connections".to_owned(),
        // It may well run.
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

/// Who has to answer.
#[derive(Debug)]
struct Meant {
    path: PathBuf,
    node: String,
    resource: String,
}

impl Meant {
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
    /// Reads and writes do not care that it is TCP to another node.
    stream: Stream<UnixStream>,
    /// How long an answer may take, where that does not depend on the request.
    timeout: Option<Duration>,
    lines: LineBuffer,
    /// Who has to answer, until it is known who does.
    meant: Option<Meant>,
    /// What was answered to the question who it is, where that was no status.
    refusal: Option<Response>,
    /// The findings that came with the last status.
    extras: Extras,
}

impl Client {
    /// Connects to the `repld` of a node. Nothing that is asked reaches another one: all nodes may have the same `run_dir`, and then
    /// the socket is that of whichever runs on this host.
    ///
    /// # Errors
    /// As [`Client::connect`]. That it is another node is said by the first request.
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
        client.meant = Some(Meant {
            path,
            node: node.name.clone(),
            resource: node.resource.clone(),
        });
        Ok(client)
    }

    /// Connects to an admin socket, whoever answers there. [`Client::connect_to`] is for who means a certain node.
    ///
    /// # Errors
    /// [`ClientError::Absent`] if nobody listens there, [`ClientError::Late`] if too many wait to be accepted.
    /// [`ClientError::SocketGone`] if the socket file was deleted and does not come back.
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
            lines: LineBuffer::default(),
            meant: None,
            refusal: None,
            extras: Extras::default(),
        })
    }

    /// Connects to the `repld` of another node over its replication address, to ask for its status or to watch it; it refuses anything
    /// else. `from` is the node that this runs on, whose `repld` need not run. One that is dead costs two seconds, and so does one that
    /// does not answer a [`Client::call`].
    ///
    /// # Errors
    /// [`ClientError::Remote`] if it is not reached, [`ClientError::Older`] if it is of the first release.
    pub fn connect_remote(config: &Config, from: &Node, to: &Node) -> Result<Self, ClientError> {
        let stream = remote::connect(config, from, to)?;
        Ok(Self {
            stream: stream.map(|socket| UnixStream::from(OwnedFd::from(socket))),
            timeout: Some(remote::TIMEOUT),
            lines: LineBuffer::default(),
            meant: None,
            refusal: None,
            extras: Extras::default(),
        })
    }

    /// Sends a request; read the answers with [`Client::next`].
    ///
    /// # Errors
    /// [`ClientError::Broken`] if it can not be sent, [`ClientError::OtherNode`] if it was not since another node would get it.
    pub fn send(&mut self, request: &Request) -> Result<(), ClientError> {
        // The answers to these two say themselves whose they are. For all others it is asked first, on the same connection, which
        // stays with one process; every version of repld answers that.
        let tells = matches!(request, Request::Status | Request::Watch);
        if self.meant.is_some() && !tells {
            self.write(&Request::Status)?;
            let answer = self.receive(Some(ANSWER_TIMEOUT))?;
            if !matches!(answer, Response::Status(_)) {
                self.refusal = Some(answer);
                return Ok(());
            }
        }
        self.write(request)
    }

    fn write(&mut self, request: &Request) -> Result<(), ClientError> {
        let line = to_line(request).ok_or(LineError::TooLong)?;
        // A daemon that refuses hangs up at once: its words are still there to be read.
        match self.stream.write_all(&line) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            other => other.map_err(ClientError::Broken),
        }
    }

    /// The next answer; `None` waits without end.
    ///
    /// # Errors
    /// Any but [`ClientError::Absent`].
    pub fn next(&mut self, timeout: Option<Duration>) -> Result<Response, ClientError> {
        match self.refusal.take() {
            Some(refusal) => Ok(refusal),
            None => self.receive(timeout),
        }
    }

    fn receive(&mut self, timeout: Option<Duration>) -> Result<Response, ClientError> {
        let response = self.read(timeout)?;
        if let (Some(meant), Response::Status(status)) = (&self.meant, &response) {
            meant.check(status)?;
            self.meant = None;
        }
        Ok(response)
    }

    fn read(&mut self, timeout: Option<Duration>) -> Result<Response, ClientError> {
        let deadline = timeout.map(|timeout| (timeout, Instant::now() + timeout));
        let mut buffer = [0; 4096];
        loop {
            if let Some(line) = self.lines.next_line()? {
                let response = serde_json::from_slice(&line)?;
                if matches!(response, Response::Status(_)) {
                    self.extras = Extras::in_line(&line)?;
                }
                return Ok(response);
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
                    // A timeout is looked at above.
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

    /// The process that answers. It is certain once it has answered.
    ///
    /// # Errors
    /// The system's.
    pub fn process(&self) -> io::Result<i32> {
        let peer = getsockopt(self.stream.socket(), PeerCredentials)?;
        Ok(peer.pid())
    }

    /// Sends a request and reads its answer, waiting as long as the request may take.
    ///
    /// # Errors
    /// Any but [`ClientError::Absent`].
    pub fn call(&mut self, request: &Request) -> Result<Response, ClientError> {
        self.send(request)?;
        self.next(Some(self.timeout.unwrap_or_else(|| patience(request))))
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

/// A node with the `run_dir` in which its `repld` has its sockets, whatever is in the config by now. Where none runs it is that of the
/// config.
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

/// How long the answer to a request may take.
pub(super) fn patience(request: &Request) -> Duration {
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

/// The status of a node.
///
/// # Errors
/// Any, also when something else is answered than a status.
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

/// The status of the node whose admin socket this is.
///
/// # Errors
/// Any, also when something else is answered than a status.
pub fn status(path: &Path) -> Result<Status, ClientError> {
    match Client::connect(path)?.call(&Request::Status)? {
        Response::Status(status) => Ok(*status),
        _ => Err(ClientError::Closed),
    }
}
