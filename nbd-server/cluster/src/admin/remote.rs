//! Requests to the `repld` of another host, at its replication address: the admin protocol, and the
//! report that this host's `repld` has exited.
//!
//! The client opens with a [`Query`]. The node answers with a normal hello. The connection then
//! carries the admin protocol, limited to `status`, `watch`, the I/O counters, the undo points and
//! the state of the service; a node with `repld` may also read the host's facts, and a data node
//! may move the service.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use replicator::types::Epoch;
use replicator::wire::hello::{HELLO_BYTES, Hello};
use replicator::wire::numbers::NodeList;

use super::client_error::ClientError;
use super::hello::{self, Query, WrongAddress};
use super::lookup::Choice;
use super::roster::Roster;
use super::{Silence, SilenceKind, lookup};
use crate::config::{Config, Node, NodeRole};
use crate::tls::Stream;
use crate::tls::agreement::after_answer;
use crate::tls::explain::{explain_dialling, is_other_secret};
use crate::tls::identity::Identity;

/// The time-out for connecting and for each answer. It allows for one retransmission, which TCP
/// sends after a second.
pub(super) const TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the least time-out for one answer from `to`. Only a witness may be far from the other
/// nodes, so only its silence takes longer to notice with a long lease. No stable interface.
#[must_use]
pub fn least_timeout(config: &Config, from: &Node, to: &Node) -> Duration {
    if [from.role, to.role].contains(&NodeRole::Witness) {
        config.policy.round_trip_max()
    } else {
        Duration::ZERO
    }
}

/// Reports to `to` that the process in which `from` was Primary of `epoch` has exited. Call this
/// only on the host of `from`, after observing the exit.
///
/// # Errors
/// [`ClientError::Remote`] if `to` is unreachable, or does not accept the report from `from`.
pub fn tell_end(config: &Config, from: &Node, to: &Node, epoch: u64) -> Result<(), ClientError> {
    let query = Query::TermEnded(Epoch(epoch));
    // This hello must pass the same checks as a peer's.
    let hello = query.mark(hello::between(config, &from.name, &to.name));
    // No `repld` is left to ask for its choice, and the failover waits for this report.
    let (_, answer) =
        send_hello(config, from, to, &hello, &Choice::default()).map_err(|failed| failed.error)?;
    let obstacle = query.obstacle(&answer);
    obstacle.map_or(Ok(()), |why| Err(failed(to, why.to_string())))
}

fn status_query(config: &Config, from: &Node, to: &Node) -> Hello {
    let mut hello = hello::between(config, &from.name, &to.name);
    hello.nodes = NodeList::default();
    // `greet` checks the answering node's identity. Only `repl-witness` needs the resource's name,
    // to find the cluster.
    if !to.runs_repl_witness() {
        hello.resource.clear();
    }
    Query::Status.mark(hello)
}

fn failed(to: &Node, why: String) -> ClientError {
    ClientError::Remote {
        node: to.name.clone(),
        address: to.address,
        why: match to.host_name {
            Some(_) => format!("{}: {why}", to.endpoint()),
            None => why,
        },
    }
}

/// The reason why an exchange of hellos failed.
#[derive(Debug)]
pub enum GreetError {
    /// The node was not reached, or the connection broke.
    Socket(io::Error),
    /// One of the two nodes refused the connection.
    Refused(String),
}

impl From<io::Error> for GreetError {
    fn from(error: io::Error) -> Self {
        Self::Socket(error)
    }
}

/// Connects to `to`, sends `hello` and returns the answer. Uses TLS if both nodes support it.
///
/// # Errors
/// Fails if the connection or the TLS handshake fails, or if the answer is not a hello.
pub fn greet(
    config: &Config,
    from: &Node,
    to: &Node,
    hello: &Hello,
    timeout: Duration,
) -> Result<(Stream<TcpStream>, Hello), GreetError> {
    exchange_hellos(config, from, to, hello, &Choice::of(from, to), timeout).map_err(|failure| {
        match failure {
            Failure::Socket(error) => GreetError::Socket(error),
            Failure::Refused(why) | Failure::OtherSecret(why) | Failure::NoIdentity(why) => {
                GreetError::Refused(why)
            }
            Failure::WrongAddress(wrong) => GreetError::Refused(wrong.to_string()),
        }
    })
}

/// The reason why [`exchange_hellos`] failed.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Socket(#[from] io::Error),
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    OtherSecret(String),
    #[error("{0}")]
    NoIdentity(String),
    #[error(transparent)]
    WrongAddress(#[from] WrongAddress),
}

impl Failure {
    fn refused(why: impl ToString) -> Self {
        Self::Refused(why.to_string())
    }
}

fn exchange_hellos(
    config: &Config,
    from: &Node,
    to: &Node,
    hello: &Hello,
    choice: &Choice,
    timeout: Duration,
) -> Result<(Stream<TcpStream>, Hello), Failure> {
    let identity =
        Identity::load(config, from).map_err(|why| Failure::NoIdentity(why.to_string()))?;
    let hello = Hello {
        encrypts: identity.is_some(),
        ..*hello
    };
    let greet = |socket, timeout| {
        greet_on(
            socket,
            config,
            (from, to),
            identity.as_ref(),
            &hello,
            timeout,
        )
    };
    if to.spare_addresses().is_empty() {
        return greet(lookup::connect(to, choice, timeout)?, timeout);
    }
    // A path can accept a connection and then lose or damage packets, or lead to another machine.
    // So there is one attempt for each address. The last one allows for a peer that is only busy.
    let (mut attempts_left, mut refusal) = (to.spare_addresses().len(), None);
    loop {
        let socket = lookup::connect(to, choice, timeout)?;
        let address = socket.peer_addr()?;
        let quarters = if attempts_left == 0 { 3 } else { 1 };
        match greet(socket, timeout * quarters / 4) {
            Ok((stream, answer)) => {
                stream.socket().set_read_timeout(Some(timeout))?;
                stream.socket().set_write_timeout(Some(timeout))?;
                return Ok((stream, answer));
            }
            Err(failure @ (Failure::OtherSecret(_) | Failure::NoIdentity(_))) => {
                return Err(failure);
            }
            // A refusal shows that the node runs, which a later silence must not hide.
            Err(failure) if attempts_left == 0 => return Err(refusal.unwrap_or(failure)),
            Err(failure @ Failure::Refused(_)) => refusal = Some(failure),
            Err(Failure::Socket(_) | Failure::WrongAddress(_)) => {}
        }
        lookup::note_stall(address);
        attempts_left -= 1;
    }
}

fn greet_on(
    socket: TcpStream,
    config: &Config,
    (from, to): (&Node, &Node),
    identity: Option<&Identity>,
    hello: &Hello,
    timeout: Duration,
) -> Result<(Stream<TcpStream>, Hello), Failure> {
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(timeout))?;
    socket.set_write_timeout(Some(timeout))?;
    let mut stream = Stream::new(socket);
    let send_hello = |stream: &mut Stream<TcpStream>, line: &[u8]| {
        stream.write_all(&[&hello.encode(), line].concat())?;
        let mut answer = [0; HELLO_BYTES];
        stream.read_exact(&mut answer)?;
        Hello::decode(&answer).map_err(Failure::refused)
    };
    let answer = send_hello(&mut stream, &[])?;
    hello::check_address(config, from, to, &answer)?;
    let accepts_clear = config.tls.insecure && !to.runs_repl_witness();
    let next = after_answer(identity, accepts_clear, &to.name, &answer);
    let Some(handshake) = next.map_err(Failure::Refused)? else {
        return Ok((stream, answer));
    };
    let secured = stream.secure(handshake);
    secured.map_err(|error| match explain_dialling(&error, to) {
        Some(why) if is_other_secret(&error) => Failure::OtherSecret(why),
        Some(why) => Failure::Refused(why),
        None => Failure::Socket(error),
    })?;
    let line = to.runs_repl_witness().then(|| Roster::line(None));
    let answer = send_hello(&mut stream, &line.unwrap_or_default())?;
    Ok((stream, answer))
}

/// A failed query, as an error and as the verdict needs it.
pub(super) struct Unanswered {
    pub(super) error: ClientError,
    pub(super) silence: Silence,
}

impl Unanswered {
    fn new(kind: SilenceKind, error: ClientError) -> Box<Self> {
        let silence = Silence::new(kind, error.to_string());
        Box::new(Self { error, silence })
    }
}

fn send_hello(
    config: &Config,
    from: &Node,
    to: &Node,
    hello: &Hello,
    choice: &Choice,
) -> Result<(Stream<TcpStream>, Hello), Box<Unanswered>> {
    let timeout = TIMEOUT.max(least_timeout(config, from, to));
    let refused = |why| Unanswered::new(SilenceKind::Refused, failed(to, why));
    exchange_hellos(config, from, to, hello, choice, timeout).map_err(|failure| match failure {
        Failure::Socket(error) => {
            let whole = failed(to, unreachable(&error, to, timeout));
            let mut unanswered = Unanswered::new(SilenceKind::of_socket(&error), whole);
            unanswered.silence.cause = failed(to, cause_of(&error, to, timeout)).to_string().into();
            unanswered
        }
        Failure::Refused(why) => refused(why),
        Failure::OtherSecret(why) => {
            let mut unanswered = refused(why);
            unanswered.silence.has_other_secret = true;
            unanswered
        }
        Failure::NoIdentity(why) => {
            let mut unanswered = refused(why);
            unanswered.silence.lacks_identity = true;
            unanswered
        }
        Failure::WrongAddress(wrong) => {
            let mut unanswered = refused(wrong.to_string());
            let cause = failed(to, wrong.cause).to_string();
            unanswered.silence.wrong_address = Some(WrongAddress { cause, ..wrong });
            unanswered
        }
    })
}

/// Returns the [digest](Config::digest) of the config that `to` runs with.
///
/// # Errors
/// Fails unless `to` answers, and accepts `from` with the settings of `config`.
pub fn config_digest(config: &Config, from: &Node, to: &Node) -> Result<[u8; 16], ClientError> {
    let (_, answer) = open_status(config, from, to).map_err(|failed| failed.error)?;
    Ok(answer.digest)
}

/// Why a node cannot open a new connection to another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Obstacle {
    /// Nothing answers at the addresses.
    Silence(String),
    /// Another node answers, or one side rejects the other's credentials.
    Refusal(String),
}

/// Tests whether `from` can connect to `to` with `config`, and with the secret and certificates as
/// they are now.
pub fn try_connection(config: &Config, from: &Node, to: &Node) -> Result<(), Obstacle> {
    let (hello, timeout) = (
        status_query(config, from, to),
        TIMEOUT.max(least_timeout(config, from, to)),
    );
    match exchange_hellos(config, from, to, &hello, &Choice::of(from, to), timeout) {
        Ok((_, answer)) => match answer.refusal {
            None => Ok(()),
            Some(why) if to.runs_repl_witness() => Err(Obstacle::Refusal(why.to_string())),
            Some(_) => Err(Obstacle::Refusal(format!(
                "{} accepts only encrypted connections",
                to.name
            ))),
        },
        // With TLS 1.3, the rejection of a client's certificate arrives after its handshake.
        Err(Failure::Socket(error)) => Err(explain_dialling(&error, to).map_or_else(
            || Obstacle::Silence(format!("{} does not answer at {}", to.name, to.endpoint())),
            Obstacle::Refusal,
        )),
        Err(Failure::WrongAddress(wrong)) => Err(Obstacle::Refusal(wrong.cause)),
        Err(refused) => Err(Obstacle::Refusal(refused.to_string())),
    }
}

/// Opens a status connection to `to`, and checks that the right node answers.
pub(super) fn open_status(
    config: &Config,
    from: &Node,
    to: &Node,
) -> Result<(Stream<TcpStream>, Hello), Box<Unanswered>> {
    let (stream, answer) = send_hello(
        config,
        from,
        to,
        &status_query(config, from, to),
        &Choice::of(from, to),
    )?;
    let refused = |why: String| Err(Unanswered::new(SilenceKind::Refused, failed(to, why)));
    match answer.refusal {
        None => {}
        Some(why) if to.runs_repl_witness() || stream.is_encrypted() => {
            return refused(why.to_string());
        }
        // `repld` gives no reason in clear text.
        Some(_) => {
            return refused(format!(
                "it accepts only encrypted connections, and {} has no secret beside it: run \
                 replctl check",
                config.file.display()
            ));
        }
    }
    Ok((stream, answer))
}

/// Sends an encoded hello on a connection and returns the answer, without TLS.
///
/// # Errors
/// Fails on a socket error or a time-out.
pub fn exchange(
    stream: &mut TcpStream,
    query: &[u8],
    timeout: Duration,
) -> io::Result<[u8; HELLO_BYTES]> {
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    stream.write_all(query)?;
    let mut answer = [0; HELLO_BYTES];
    stream.read_exact(&mut answer)?;
    Ok(answer)
}

/// Explains why a node did not answer at its replication address within `timeout`, and gives the
/// remedy.
#[must_use]
pub fn unreachable(error: &io::Error, node: &Node, timeout: Duration) -> String {
    let (cause, name) = (cause_of(error, node, timeout), &node.name);
    match error.kind() {
        io::ErrorKind::ConnectionRefused if node.runs_repl_witness() => {
            format!("{cause}; on the host of {name}: systemctl start repl-witness")
        }
        io::ErrorKind::ConnectionRefused => {
            format!(
                "{cause}; on {name}: systemctl start repld@{}",
                node.resource
            )
        }
        _ => cause,
    }
}

fn cause_of(error: &io::Error, node: &Node, timeout: Duration) -> String {
    let program = node.program();
    match error.kind() {
        io::ErrorKind::ConnectionRefused => format!(
            "connection refused: {program} is not running there, or a firewall rejects the connection"
        ),
        io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock => format!(
            "no answer within {} s; check the host, the network and the firewall",
            timeout.as_secs()
        ),
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => {
            "the connection was closed before the handshake; another program may use this address"
                .to_owned()
        }
        _ => error.to_string(),
    }
}
