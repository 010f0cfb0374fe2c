//! What programs on one host say to the `repld` of another one, over its replication address: the admin protocol, only to look; and that the
//! `repld` of their own host has ended.
//!
//! It begins with a hello that refuses, as every question between nodes does, so that nobody takes it for a peer's connection. A node
//! that knows this question answers with a hello that does not refuse, and from there on the connection is one of an operator who may
//! ask for `status` and `watch`; a data node may also move the service. The first release refuses and hangs up.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use replicator::meta::config::Name;
use replicator::wire::hello::{FEATURE_LEVEL, HELLO_BYTES, Hello, HelloError, WIRE_VERSION};
use replicator::wire::numbers::NodeList;

use super::client::ClientError;
use crate::config::{Config, Node};
use crate::tls::agreement::after_answer;
use crate::tls::identity::Identity;
use crate::tls::{Stream, explain_io};

/// How long another node may take to be reached, and to answer: a packet that was lost is sent again after a second.
pub(super) const TIMEOUT: Duration = Duration::from_secs(2);

/// For how long a node is left alone that is too old to answer: it may log each question.
pub const OLDER_PAUSE: Duration = Duration::from_secs(300);

/// What the hello says that asks for this. Always the same words: the first release logs what it refuses when that is not what it
/// refused last.
const ASKS_STATUS: &str = "it is only asked for its status";

/// What the hello says, before the epoch, that brings word of a term that has ended. It fits, as any peer's does.
const TELLS_END: &str = "its process has ended that was Primary of epoch ";

/// Tells `to` that the process has ended in which `from`, on this host, was Primary of an epoch. That is for whoever has seen it end.
///
/// # Errors
/// [`ClientError::Remote`] if it is not reached, or does not take this from `from`.
pub fn tell_end(config: &Config, from: &Node, to: &Node, epoch: u64) -> Result<(), ClientError> {
    let words = format!("{TELLS_END}{epoch}");
    let hello = Hello {
        resource: Name::from(&config.resource).unwrap_or_default(),
        ..question(config, from, to)
    };
    let hello = Hello {
        nodes: config.node_list(),
        ..hello.refuse(&words)
    };
    let (_, answer) = say(config, from, to, &hello)?;
    // Whoever takes it repeats it.
    match answer.refusal {
        Some(why) if !why.contains(&words) => Err(failed(to, why.to_string())),
        _ => Ok(()),
    }
}

/// The epoch that has ended, if that is what a refusal says.
pub(crate) fn ended_epoch(refusal: &str) -> Option<u64> {
    refusal.strip_prefix(TELLS_END)?.parse().ok()
}

/// Whether a node is asked for its status.
pub(crate) fn is_question(hello: &Hello) -> bool {
    hello.refusal.is_some_and(|text| text == *ASKS_STATUS)
}

fn question(config: &Config, from: &Node, to: &Node) -> Hello {
    let name = |text: &str| Name::from(text).unwrap_or_default();
    let hello = Hello {
        version: WIRE_VERSION,
        level: FEATURE_LEVEL,
        encrypts: false,
        digest: config.digest(),
        // Where the resource is its own, the first release takes the refusal for what its peer `from` has against it, says so in its
        // status, and logs it each time. Whose node answers is looked at here.
        resource: Name::default(),
        from: name(&from.name),
        to: name(&to.name),
        nodes: NodeList::default(),
        refusal: None,
    };
    hello.refuse(ASKS_STATUS)
}

fn failed(to: &Node, why: String) -> ClientError {
    ClientError::Remote {
        node: to.name.clone(),
        address: to.address,
        why,
    }
}

/// Why a node could not be asked.
#[derive(Debug)]
pub enum GreetError {
    /// It was not reached.
    Socket(io::Error),
    /// It, or this node, does not want to.
    Refused(String),
}

impl From<io::Error> for GreetError {
    fn from(error: io::Error) -> Self {
        Self::Socket(error)
    }
}

/// Connects to a node with a hello, encrypted if both can, and reads the one that answers it.
///
/// # Errors
/// Why there is no answer.
pub fn greet(
    config: &Config,
    from: &Node,
    to: &Node,
    hello: &Hello,
    timeout: Duration,
) -> Result<(Stream<TcpStream>, Hello), GreetError> {
    let refused = |why: &dyn ToString| GreetError::Refused(why.to_string());
    let identity = Identity::load(config, from).map_err(|error| refused(&error))?;
    let hello = Hello {
        encrypts: identity.is_some(),
        ..*hello
    };
    let socket = TcpStream::connect_timeout(&to.address, timeout)?;
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(timeout))?;
    socket.set_write_timeout(Some(timeout))?;
    let mut stream = Stream::new(socket);
    let say = |stream: &mut Stream<TcpStream>| {
        stream.write_all(&hello.encode())?;
        let mut answer = [0; HELLO_BYTES];
        stream.read_exact(&mut answer)?;
        Hello::decode(&answer).map_err(|error| refused(&error))
    };
    let answer = say(&mut stream)?;
    let next = after_answer(identity.as_ref(), config.tls.insecure, &to.name, &answer);
    let Some(handshake) = next.map_err(GreetError::Refused)? else {
        return Ok((stream, answer));
    };
    let secured = stream.secure(handshake);
    secured.map_err(|error| match explain_io(&error, &to.name) {
        Some(why) => GreetError::Refused(why),
        None => GreetError::Socket(error),
    })?;
    let answer = say(&mut stream)?;
    Ok((stream, answer))
}

fn say(
    config: &Config,
    from: &Node,
    to: &Node,
    hello: &Hello,
) -> Result<(Stream<TcpStream>, Hello), ClientError> {
    greet(config, from, to, hello, TIMEOUT).map_err(|error| match error {
        GreetError::Socket(error) => failed(to, unreachable(&error, to, TIMEOUT)),
        GreetError::Refused(why) => failed(to, why),
    })
}

/// Reaches `to`, and makes sure that it is the one that answers.
pub(super) fn connect(
    config: &Config,
    from: &Node,
    to: &Node,
) -> Result<Stream<TcpStream>, ClientError> {
    let (stream, answer) = say(config, from, to, &question(config, from, to))?;
    let other = |error: HelloError| Err(failed(to, error.to_string()));
    if answer.resource.as_str() != config.resource {
        return other(HelloError::Resource {
            theirs: answer.resource.to_string(),
            ours: config.resource.clone(),
        });
    }
    if answer.from.as_str() != to.name {
        return other(HelloError::From {
            theirs: answer.from.to_string(),
            ours: to.name.clone(),
        });
    }
    if answer.refusal.is_some() {
        return Err(ClientError::Older {
            node: to.name.clone(),
        });
    }
    Ok(stream)
}

/// Says a hello on a connection, and reads the one that answers it.
///
/// # Errors
/// The system's.
pub fn exchange(
    stream: &mut TcpStream,
    question: &[u8],
    timeout: Duration,
) -> io::Result<[u8; HELLO_BYTES]> {
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    stream.write_all(question)?;
    let mut answer = [0; HELLO_BYTES];
    stream.read_exact(&mut answer)?;
    Ok(answer)
}

/// Why a node did not answer at its replication address within `timeout`, and what to do.
#[must_use]
pub fn unreachable(error: &io::Error, node: &Node, timeout: Duration) -> String {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => format!(
            "connection refused: repld is not running there, or a firewall rejects the connection; on {}: systemctl start repld@{}",
            node.name, node.resource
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
