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
use std::time::Duration;

use data_path::channel::Stream;

use crate::control::common::limits::{Slot, Slots};
use crate::control::runtime::{self, Socket};

pub(super) use exposition::Scrape;
use http::{Refusal, Reply, Request};

/// The most connections at a time.
pub(super) const CONNECTIONS_MAX: u32 = 8;
/// How long a client may take to send its request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a client may take to read the response.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to discard further input after the response.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// The size of one read.
const READ_BYTES: usize = 2048;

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
    let bytes = Reply::refusal(Refusal::TooMany).into_bytes();
    // The accepted socket is non-blocking. If the write fails, the client only sees the connection
    // close.
    let _ = match stream {
        Stream::Unix(mut stream) => stream.write(&bytes),
        Stream::Tcp(mut stream) => stream.write(&bytes),
    };
}

async fn connection(stream: Stream, scrape: impl FnOnce() -> Scrape, _slot: Slot) {
    let done = async {
        let socket = Socket::new(stream)?;
        let reply = match tokio::time::timeout(REQUEST_TIMEOUT, request(&socket)).await {
            Ok(Ok(Some(parsed))) => page(parsed, scrape),
            Ok(Ok(None)) => return Ok(()),
            Ok(Err(error)) => return Err(error),
            // The timed-out read is still in flight, but it does not block the write.
            Err(_) => Reply::refusal(Refusal::TooSlow),
        };
        tokio::time::timeout(WRITE_TIMEOUT, socket.write_all(reply.into_bytes()))
            .await
            .map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
        socket.end_writing();
        // Closing a socket with unread input resets the connection, which can discard the response.
        let rest = async { while socket.read(READ_BYTES).await.is_ok_and(|b| !b.is_empty()) {} };
        let _ = tokio::time::timeout(LINGER_TIMEOUT, rest).await;
        Ok(())
    };
    if let Err(error) = done.await {
        tracing::debug!("a request for metrics ended: {error}");
    }
}

/// Reads a request. Returns `None` if the client disconnects first.
async fn request(socket: &Socket) -> io::Result<Option<Request>> {
    let mut received = Vec::new();
    loop {
        let bytes = socket.read(READ_BYTES).await?;
        if bytes.is_empty() {
            return Ok(None);
        }
        received.extend_from_slice(&bytes);
        if let Some(parsed) = http::parse(&received) {
            return Ok(Some(parsed));
        }
    }
}

fn page(parsed: Request, scrape: impl FnOnce() -> Scrape) -> Reply {
    match parsed {
        Request::Page { format, head } => match exposition::encode(scrape(), format) {
            Ok(text) => Reply::page(format, text, head),
            Err(std::fmt::Error) => Reply::refusal(Refusal::Broken),
        },
        Request::Refused(refusal) => Reply::refusal(refusal),
    }
}
