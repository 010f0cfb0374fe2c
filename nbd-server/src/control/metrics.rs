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
mod undo;

use std::io::{self, Write};

use data_path::channel::Stream;
use tokio::net::{TcpStream, UnixStream};

use crate::control::common::limits::{Slot, Slots};
use crate::control::runtime;

pub(super) use exposition::Scrape;
use http::{Duplex, TOO_MANY};

/// The most connections at a time.
pub(super) const CONNECTIONS_MAX: u32 = 8;

/// The connections to the metrics address.
#[derive(Debug)]
pub(super) struct Metrics {
    slots: Slots,
}

impl Metrics {
    pub(super) fn new() -> Self {
        Self {
            slots: Slots::new(CONNECTIONS_MAX),
        }
    }

    pub(super) fn connections(&self) -> u32 {
        self.slots.taken()
    }

    /// Serves a connection. `scrape` is called if it asks for the page.
    pub(super) fn admit(&self, stream: Stream, scrape: impl FnOnce() -> Scrape + 'static) {
        match self.slots.take() {
            Some(slot) => runtime::spawn(connection(stream, scrape, slot)),
            None => refuse_connection(stream),
        }
    }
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

async fn connection(stream: Stream, scrape: impl FnOnce() -> Scrape, _slot: Slot) {
    match register(stream) {
        Ok(socket) => http::serve(socket, |format| exposition::encode(scrape(), format).ok()).await,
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
