//! Serves `/metrics` over HTTP, and refuses every other request.
//!
//! The page is built from the snapshot and the counters, so it is available while the data thread
//! hangs. Each connection gets one response. The number of connections, their duration and the size
//! of a request are bounded.

mod backups;
mod cluster;
mod exposition;
mod file_systems;
mod http;
mod page;
mod tls;
mod undo;

use std::io::{self, Write};

use data_path::channel::Stream;
use repl_cluster::config::MetricsListen;
use repl_cluster::host::waiting::WaitingRoom;
use repl_cluster::tls::identity::Identity;
use tokio::net::{TcpStream, UnixStream};

use crate::control::common::limits::{Slot, Slots};
use crate::control::runtime;

pub(super) use exposition::Scrape;
use http::{Duplex, Format, TOO_MANY};

/// The most connections at a time.
pub(super) const CONNECTIONS_MAX: u32 = 8;

/// The connections to the metrics address.
#[derive(Debug)]
pub(super) struct Metrics {
    slots: Slots,
    /// The connections with TLS. Anyone can open one, so a new one evicts an older one.
    remote: WaitingRoom,
}

impl Metrics {
    pub(super) fn new() -> Self {
        Self {
            slots: Slots::new(CONNECTIONS_MAX),
            remote: WaitingRoom::new(CONNECTIONS_MAX, "metrics connections"),
        }
    }

    pub(super) fn connections(&self) -> u32 {
        self.slots.taken() + self.remote.taken()
    }

    /// Serves a connection as `listen` demands. `scrape` is called if it asks for the page.
    pub(super) fn admit(
        &self,
        stream: Stream,
        listen: Option<MetricsListen>,
        identity: Option<Identity>,
        scrape: impl FnOnce() -> Scrape + 'static,
    ) {
        let page = |format| exposition::encode(scrape(), format).ok();
        match (listen, stream) {
            (Some(MetricsListen::Tls(_, token)), Stream::Tcp(stream)) => {
                tls::admit(&self.remote, stream, identity, token, page);
            }
            // The listener of an earlier config has accepted this connection.
            (_, Stream::Tcp(stream)) if !is_local(&stream) => {}
            (_, stream) => match self.slots.take() {
                Some(slot) => runtime::spawn(connection(stream, page, slot)),
                None => refuse_connection(stream),
            },
        }
    }
}

fn is_local(stream: &std::net::TcpStream) -> bool {
    stream
        .local_addr()
        .is_ok_and(|own| own.ip().to_canonical().is_loopback())
}

/// Answers "too many connections" if that is possible without waiting.
fn refuse_connection(stream: Stream) {
    // The accepted socket is non-blocking. If the write fails, the client only sees the connection
    // close.
    let _ = match stream {
        Stream::Unix(mut stream) => stream.write(TOO_MANY),
        Stream::Tcp(mut stream) => stream.write(TOO_MANY),
    };
}

async fn connection(stream: Stream, page: impl FnOnce(Format) -> Option<String>, _slot: Slot) {
    match register(stream) {
        Ok(socket) => http::serve(socket, None, page).await,
        Err(error) => tracing::debug!("a request for metrics ended: {error}"),
    }
}

/// hyper needs one of tokio's own sockets. Both engines drive those, as they do the listeners.
fn register(stream: Stream) -> io::Result<Box<dyn Duplex>> {
    Ok(match stream {
        Stream::Unix(stream) => Box::new(UnixStream::from_std(stream)?),
        Stream::Tcp(stream) => Box::new(TcpStream::from_std(stream)?),
    })
}
