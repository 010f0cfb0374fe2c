//! Which TCP connections may stay open.
//!
//! TLS checks a certificate once, and a connection lasts for months. So every admitted connection
//! is listed here with its certificates, and is judged again when the config is reloaded.
//!
//! The list holds a duplicate of each socket. A shutdown of the duplicate ends the connection for
//! whichever thread serves it, even if the data thread is blocked.

use std::cell::RefCell;
use std::net::{Shutdown, TcpStream};
use std::os::fd::AsFd;
use std::rc::Rc;
use std::time::Duration;

use repl_cluster::config::{Config, NodeRole};
use repl_cluster::host::hang_up::is_hung_up;
use repl_cluster::host::ticks::tick;
use repl_cluster::tls::identity::{Identity, Presented};

use super::context::Context;
use crate::control::runtime::Socket;

/// How often the duplicates of closed connections are released.
const PRUNE_PERIOD: Duration = Duration::from_secs(1);

/// The other side of a connection.
#[derive(Debug, Clone)]
pub(crate) enum Party {
    /// An NBD client.
    Client,
    /// A node, and whether this node dialled it.
    Peer { name: String, dialled: bool },
    /// A program on another node that reads this node's status.
    Watcher,
}

/// Why a connection is not trusted.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Distrust {
    #[error("it is not encrypted, and this node now requires TLS")]
    Clear,
    #[error("its certificate is not signed by a current secret or authority")]
    Withdrawn,
    #[error(
        "its certificate belongs to the witness {0}, and a witness gets no data; \
         use a client certificate (`replctl certs client NAME`)"
    )]
    Witness(String),
}

#[derive(Debug)]
struct Connection {
    socket: TcpStream,
    party: Party,
    presented: Option<Presented>,
}

/// Decides whether a connection is trusted. The same rule applies to new and to existing
/// connections.
fn judge(
    config: &Config,
    identity: Option<&Identity>,
    party: &Party,
    presented: Option<&Presented>,
) -> Result<(), Distrust> {
    let (identity, presented) = match (identity, presented) {
        (None, _) => return Ok(()),
        (_, None) if config.tls.insecure => return Ok(()),
        (_, None) => return Err(Distrust::Clear),
        (Some(identity), Some(presented)) => (identity, presented),
    };
    let dialled = match party {
        Party::Peer { name, dialled } if *dialled => Some(name.as_str()),
        _ => None,
    };
    let verified = identity.verify(presented, dialled);
    verified.map_err(|_| Distrust::Withdrawn)?;
    if let (Party::Client, Some(own)) = (party, presented.chain.first()) {
        let mut witnesses = config.nodes.iter().filter(|n| n.role == NodeRole::Witness);
        if let Some(witness) = witnesses.find(|node| Identity::is_node(own, &node.name)) {
            return Err(Distrust::Witness(witness.name.clone()));
        }
    }
    Ok(())
}

impl Connection {
    /// Why a node with this config and identity closes the connection, as a line for operators.
    fn closure(&self, config: &Config, identity: Option<&Identity>) -> Option<String> {
        let why = judge(config, identity, &self.party, self.presented.as_ref()).err()?;
        let address = self.socket.peer_addr().ok()?;
        Some(match &self.party {
            Party::Client => format!("the NBD client at {address} is disconnected: {why}"),
            Party::Watcher => format!("the status reader at {address} is disconnected: {why}"),
            Party::Peer { name, .. } => format!("{name} has to reconnect: {why}"),
        })
    }
}

/// This node's identity, and the connections that were admitted with it.
#[derive(Debug)]
pub(crate) struct Trust {
    cx: Rc<Context>,
    /// The keys and certificates for TLS; `None` if TCP connections are not encrypted.
    identity: RefCell<Option<Identity>>,
    /// The admitted TCP connections. The limits on clients, peers and watchers bound their number.
    admitted: RefCell<Vec<Connection>>,
}

impl Trust {
    pub(crate) fn new(cx: &Rc<Context>, identity: Option<Identity>) -> Self {
        Self {
            cx: Rc::clone(cx),
            identity: RefCell::new(identity),
            admitted: RefCell::default(),
        }
    }

    pub(crate) fn identity(&self) -> Option<Identity> {
        self.identity.borrow().clone()
    }

    /// Whether connections over TCP need not be encrypted.
    pub(crate) fn accepts_clear(&self) -> bool {
        self.identity.borrow().is_none() || self.cx.config().tls.insecure
    }

    /// Releases the duplicates of closed connections, so that the kernel can free their sockets.
    pub(crate) async fn run(self: Rc<Self>) {
        loop {
            tick(PRUNE_PERIOD).await;
            self.prune();
        }
    }

    fn prune(&self) {
        let mut connections = self.admitted.borrow_mut();
        connections.retain(|connection| !is_hung_up(connection.socket.as_fd()));
    }

    /// Whether the other side of a socket is trusted now. File modes protect the Unix sockets.
    pub(crate) fn trusts(&self, socket: &Socket, party: &Party) -> Result<(), Distrust> {
        if socket.tcp().is_none() {
            return Ok(());
        }
        let (identity, presented) = (self.identity(), socket.presented());
        judge(
            &self.cx.config(),
            identity.as_ref(),
            party,
            presented.as_ref(),
        )
    }

    /// Lists a connection that is about to be served, or returns why it is refused. The check is
    /// repeated here because the config may have been reloaded during the handshake.
    pub(crate) fn admit(&self, socket: &Socket, party: Party) -> Result<(), String> {
        let refused = |why: &dyn ToString| format!("connection refused: {}", why.to_string());
        self.trusts(socket, &party).map_err(|why| refused(&why))?;
        let Some(tcp) = socket.tcp() else {
            return Ok(());
        };
        self.prune();
        self.admitted.borrow_mut().push(Connection {
            socket: tcp.try_clone().map_err(|error| refused(&error))?,
            party,
            presented: socket.presented(),
        });
        Ok(())
    }

    /// The connections that a reload with this config and identity closes, one line for each.
    pub(crate) fn untrusted(&self, config: &Config, identity: Option<&Identity>) -> Vec<String> {
        self.prune();
        let connections = self.admitted.borrow();
        let closures = connections.iter().map(|c| c.closure(config, identity));
        closures.flatten().collect()
    }

    /// Whether such a reload closes the connection to the node `peer`.
    pub(crate) fn would_close(
        &self,
        peer: &str,
        config: &Config,
        identity: Option<&Identity>,
    ) -> bool {
        self.admitted.borrow().iter().any(|connection| {
            matches!(&connection.party, Party::Peer { name, .. } if name == peer)
                && connection.closure(config, identity).is_some()
        })
    }

    /// Takes the identity of a reloaded config, and closes every connection that this node would
    /// not admit now.
    pub(crate) fn reload(&self, identity: Option<Identity>) {
        self.identity.replace(identity);
        let (config, identity) = (self.cx.config(), self.identity());
        self.admitted.borrow_mut().retain(|connection| {
            let Some(line) = connection.closure(&config, identity.as_ref()) else {
                return true;
            };
            tracing::warn!("{line}");
            // The shutdown fails only if the connection has already ended.
            let _ = connection.socket.shutdown(Shutdown::Both);
            false
        });
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::TcpListener;

    use super::*;
    use crate::control::testing::{Bench, WAIT};
    use data_path::channel::Stream;

    #[test]
    fn a_reload_that_requires_tls_closes_a_connection_in_clear_text() {
        let bench = Bench::new(2);
        let (trust, identity) = (Trust::new(&bench.cx, None), bench.identity());
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        client.set_read_timeout(Some(WAIT)).unwrap();
        bench.run(async {
            let socket = Socket::new(Stream::Tcp(listener.accept().unwrap().0)).unwrap();
            trust.admit(&socket, Party::Client).unwrap();
            let config = bench.cx.config();
            assert!(trust.untrusted(&config, None).is_empty());
            assert_eq!(trust.untrusted(&config, Some(&identity)).len(), 1);
            trust.reload(Some(identity));
            assert_eq!(client.read(&mut [0]).unwrap(), 0);
            assert_eq!(trust.trusts(&socket, &Party::Client), Err(Distrust::Clear));
        });
    }
}
