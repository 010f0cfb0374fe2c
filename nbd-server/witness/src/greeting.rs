//! Accepts connections, finds their cluster, and authenticates the node that dialled.
//!
//! The steps are those between two `repld`: hellos in clear text, TLS, and hellos again. The second
//! hello of the dialling node is followed by one line with its roster.

use std::cell::Cell;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use repl_cluster::admin::hello::{Purpose, Query};
use repl_cluster::admin::next_steps::hello_error;
use repl_cluster::admin::roster::{Greeting, ProcessTag, Roster};
use repl_cluster::host::waiting::{Ticket, WaitingRoom};
use repl_cluster::tls::identity::Identity;
use replicator::wire::hello::{FEATURE_LEVEL, HELLO_BYTES, Hello, HelloError, LEVEL_MIN};
use replicator::wire::numbers::NodeList;
use rustls::server::Acceptor;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::spawn_local;
use tokio_rustls::LazyConfigAcceptor;

use super::cluster::Cluster;
use super::registry::Registry;
use super::stream::{ACCEPT_PAUSE, Stream, TIMEOUT, read_line, send};
use super::{link, queries, seat};

/// The most connections that are not authenticated yet.
pub(super) const UNIDENTIFIED_MAX: u32 = 512;
/// The shortest time between two log lines about strangers, who are many on a public address.
const LOG_PAUSE: Duration = Duration::from_secs(10);
/// The TLS alert `access_denied`, which `repld` also sends for an authority that it does not trust.
const ACCESS_DENIED: [u8; 7] = [21, 3, 3, 0, 2, 2, 49];
/// The size of a connection's read buffer. TLS has already buffered the whole record.
const READ_BYTES: usize = 512;

/// A connection from a node that has proved its name.
struct Caller {
    cluster: Rc<Cluster>,
    stream: Stream,
    hello: Hello,
    roster: Option<Roster>,
    process: Option<ProcessTag>,
    hang_ups: watch::Receiver<()>,
}

pub(super) async fn accept(registry: Rc<Registry>, listener: TcpListener) {
    let unidentified = WaitingRoom::new(UNIDENTIFIED_MAX, "connections");
    let logged_at = Rc::new(Cell::new(None::<Instant>));
    loop {
        let (accepted, logged_at) = (listener.accept().await, Rc::clone(&logged_at));
        let log = move |text: String| {
            if logged_at.get().is_none_or(|at| at.elapsed() >= LOG_PAUSE) {
                logged_at.set(Some(Instant::now()));
                tracing::warn!("{text}");
            }
        };
        match accepted {
            Ok((socket, from)) => {
                let ticket = unidentified.enter_from(from.ip());
                spawn_local(connection(
                    Rc::clone(&registry),
                    (socket, from),
                    ticket,
                    log,
                ));
                // An evicted connection closes only when its task runs. Without this pause, a
                // burst is accepted faster than that, and exceeds the limit.
                tokio::task::yield_now().await;
            }
            Err(error) => {
                log(format!("cannot accept a connection: {error}"));
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn connection(
    registry: Rc<Registry>,
    (socket, from): (TcpStream, SocketAddr),
    ticket: Ticket,
    log: impl Fn(String),
) {
    // The handshake takes up to three round trips, each of at most a third of its cluster's lease.
    let timeout = TIMEOUT + registry.longest_lease();
    // Boxed, so that a connection does not keep the memory of its handshake.
    let identified = Box::pin(tokio::time::timeout(timeout, identify(&registry, socket)));
    let identified = tokio::select! {
        identified = identified => identified.unwrap_or_else(|late| Err(late.into())),
        () = ticket.evicted() => return,
    };
    drop(ticket);
    let mut caller = match identified {
        Ok(Some(caller)) => caller,
        Ok(None) => return,
        Err(error) => return log(format!("refused a connection from {from}: {error}")),
    };
    let mut hang_ups = caller.hang_ups.clone();
    tokio::select! {
        biased;
        _ = hang_ups.changed() => {}
        ended = caller.serve(&registry) => if let Err(error) = ended {
            log(format!("{}: refused {}: {error}", caller.cluster.id, caller.hello.from));
        },
    }
}

/// Runs the handshake. Returns `None` after answering a query in clear text.
async fn identify(registry: &Registry, mut socket: TcpStream) -> io::Result<Option<Box<Caller>>> {
    socket.set_nodelay(true)?;
    // The answer in clear text is the same for every cluster, so it reveals none of them.
    let first = read_hello(&mut socket).await?;
    let answer = answer_to(&first, NodeList::default());
    let refusal = match first {
        Hello {
            level: ..LEVEL_MIN, ..
        } => "this version cannot use repl-witness: upgrade it",
        Hello { encrypts: true, .. } => "",
        _ => "repl-witness accepts only encrypted connections: run `replctl certs` on this host",
    };
    if !refusal.is_empty() {
        let answer = Hello {
            encrypts: false,
            ..answer.refuse(refusal)
        };
        send(&mut socket, &answer.encode()).await?;
        // A probe of the MTU is padded, and closing with unread bytes could discard the answer.
        socket.shutdown().await?;
        tokio::io::copy(&mut socket, &mut tokio::io::sink()).await?;
        return Ok(None);
    }
    send(&mut socket, &answer.encode()).await?;

    let mut start = LazyConfigAcceptor::new(Acceptor::default(), socket).await?;
    let client_hello = start.client_hello();
    let announced = client_hello.certificate_authorities().unwrap_or_default();
    let Some((cluster, server)) = registry.find(&first, announced) else {
        send(&mut start.io, &ACCESS_DENIED).await?;
        return Err(io::Error::other("its cluster is not enrolled here"));
    };
    let hang_ups = cluster.hang_ups();
    let mut stream = BufReader::with_capacity(READ_BYTES, start.into_stream(server).await?);
    let hello = read_hello(&mut stream).await?;
    let greeting: Option<Greeting> = serde_json::from_slice(&read_line(&mut stream).await?)?;
    let chain = stream.get_ref().get_ref().1.peer_certificates();
    let is_node = |own| Identity::is_node(own, &hello.from);
    if !chain.and_then(<[_]>::first).is_some_and(is_node) {
        return Err(io::Error::other(
            "its certificate is not that of the node that it names",
        ));
    }
    if (hello.resource, hello.to) != (first.resource, first.to) {
        return Err(io::Error::other("its two hellos differ"));
    }
    Ok(Some(Box::new(Caller {
        cluster,
        stream,
        hello,
        process: greeting.as_ref().and_then(|greeting| greeting.process),
        roster: greeting.map(|greeting| greeting.roster),
        hang_ups,
    })))
}

impl Caller {
    /// Answers the hello, and serves the connection. Fails only with the reason for a refusal.
    async fn serve(&mut self, registry: &Rc<Registry>) -> Result<(), String> {
        let served = self.dispatch(registry).await;
        if let Err(why) = &served {
            let refusal = answer_to(&self.hello, NodeList::default()).refuse(why);
            // The node may be gone already.
            let _ = send(&mut self.stream, &refusal.encode()).await;
        }
        served
    }

    async fn dispatch(&mut self, registry: &Rc<Registry>) -> Result<(), String> {
        let (cluster, hello, from) = (&self.cluster, &self.hello, self.hello.from.as_str());
        // A probe may come from a tool beside the connected `repld`. But a Primary whose
        // connection still answers has not ended.
        let is_primary = |peer| cluster.view().is_some_and(|v| v.primary == Some(peer));
        let purpose = Purpose::of(hello);
        let needs_seat = |peer: &_| match purpose {
            Purpose::Replication => true,
            Purpose::Query(Query::TermEnded(_)) => is_primary(*peer),
            Purpose::Query(_) | Purpose::Unknown => false,
        };
        if let Some(peer) = cluster.peer(from).filter(needs_seat) {
            seat::check_free(cluster, peer, self.process).await?;
        }
        let known = cluster.enrolment.borrow().roster.clone();
        let is_data_node = known.data_nodes.contains(from);
        let sent = self.roster.take().filter(|_| is_data_node);
        let roster = sent.map(|sent| sent.keeping(&known, &cluster.members()));
        if let Some(roster) = roster.filter(|roster| *roster != known) {
            registry.set_roster(Rc::clone(cluster), roster).await?;
        }
        let mut answer = answer_to(hello, cluster.node_list());
        if purpose == Purpose::Query(Query::Status) {
            if send(&mut self.stream, &answer.encode()).await.is_ok() {
                queries::serve(registry, cluster, &mut self.stream, is_data_node).await;
            }
            return Ok(());
        }
        let peer = cluster.peer(from).ok_or_else(|| {
            format!("the witness has no node {from}: run replctl adjust on another data node")
        })?;
        let view = cluster.view().ok_or("the witness restarts this cluster")?;
        if let Some(failure) = cluster.failure() {
            return Err(failure.to_owned());
        }
        if hello.level < view.level {
            return Err(HelloError::TooOld(from.to_owned()).to_string());
        }
        if purpose != Purpose::Replication {
            cluster.update_numbers(peer, hello);
            if let Purpose::Query(Query::TermEnded(epoch)) = purpose {
                cluster.term_ended(peer, epoch);
            }
            // The normal answer to a query repeats its token.
            answer.refusal = hello.refusal;
            let _ = send(&mut self.stream, &answer.encode()).await;
            return Ok(());
        }
        let numbers = answer.nodes.translate(&hello.nodes);
        let numbers = numbers.ok_or_else(|| hello_error(&HelloError::Digest))?;
        if send(&mut self.stream, &answer.encode()).await.is_ok() {
            cluster.seated.borrow_mut()[usize::from(peer.0)] = self.process;
            link::serve(cluster, &mut self.stream, peer, hello, numbers).await;
        }
        Ok(())
    }
}

/// Returns the witness's hello. It repeats the digest, because it has no config file to differ.
fn answer_to(hello: &Hello, nodes: NodeList) -> Hello {
    Hello {
        level: FEATURE_LEVEL,
        encrypts: true,
        from: hello.to,
        to: hello.from,
        nodes,
        refusal: None,
        ..*hello
    }
}

async fn read_hello(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Hello> {
    let mut bytes = [0; HELLO_BYTES];
    stream.read_exact(&mut bytes).await?;
    Hello::decode(&bytes).map_err(io::Error::other)
}
