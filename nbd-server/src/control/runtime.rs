//! The control thread's asynchronous runtime, and its sockets. `engine` runs them on tokio-uring, or on
//! plain tokio where the host refuses io_uring.
//!
//! tokio-uring has two cancellation hazards:
//!
//! - A read that is dropped, for example by a time-out, stays in the kernel and consumes the next
//!   bytes. So a [`Socket`] with an operation in flight is never handed over, and it is shut down
//!   when dropped.
//! - A dropped accept loses its connection. So listening and connecting use tokio's own sockets,
//!   which are safe to cancel.

mod direct;
mod engine;

use std::cell::{Cell, OnceCell, RefCell};
use std::future::Future;
use std::io;
use std::net::{IpAddr, Shutdown, SocketAddr};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::pin::Pin;

use data_path::channel::Stream;
use nix::sys::socket::{MsgFlags, send, setsockopt, sockopt};
use repl_cluster::tls::identity::Presented;
use repl_cluster::tls::records::RECORD_BYTES_MAX;
use repl_cluster::tls::{Channel, Encryption, Handshake, RecordError};
use rustls::pki_types::{CertificateDer, UnixTime};
use tokio::net::TcpSocket;
use tokio::sync::oneshot;

use self::direct::Direct;
use self::engine::{Executor, Transport};
use repl_cluster::host::net::packet_bytes;

/// The idle time before the first TCP keepalive probe.
const KEEP_IDLE_SECONDS: u32 = 30;
/// The interval between keepalive probes.
const KEEP_INTERVAL_SECONDS: u32 = 10;
/// The number of unanswered keepalive probes that ends a connection.
const KEEP_COUNT: u32 = 3;

/// TCP_USER_TIMEOUT: how long data may stay unacknowledged or unsent before the connection ends. It
/// equals the total keepalive time, because the kernel then uses it in place of the probe count.
const UNCONFIRMED_MS: u32 = (KEEP_IDLE_SECONDS + KEEP_COUNT * KEEP_INTERVAL_SECONDS) * 1000;

/// A runtime that runs futures on the thread that created it.
pub struct Runtime(Executor);

impl Runtime {
    /// Creates a runtime for this thread.
    ///
    /// # Errors
    /// Fails if the kernel lacks the memory or the descriptors for it.
    pub fn new() -> io::Result<Self> {
        Executor::new().map(Self)
    }

    /// Runs `future` and the tasks that it spawns, until `future` completes.
    pub fn block_on<F: Future>(&self, future: F) -> F::Output {
        self.0.block_on(future)
    }
}

/// Spawns a task that runs until it completes or the runtime ends.
pub fn spawn(task: impl Future<Output = ()> + 'static) {
    spawn_boxed(Box::pin(task));
}

/// Tasks are boxed, so that tokio's large code for a task is compiled only once.
fn spawn_boxed(task: Pin<Box<dyn Future<Output = ()>>>) {
    tokio::task::spawn_local(task);
}

/// Runs a function that may block on another thread. Returns `None` if the runtime is ending.
pub(super) async fn unblocked<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    tokio::task::spawn_blocking(work).await.ok()
}

/// A handle that cancels its task when it is dropped.
pub struct Task(#[expect(dead_code, reason = "it is only dropped")] oneshot::Sender<()>);

/// Spawns a task that is cancelled when the returned handle is dropped. The task must await only
/// futures that are safe to cancel.
pub fn spawn_owned(task: impl Future<Output = ()> + 'static) -> Task {
    let (owner, ended) = oneshot::channel();
    spawn(async move {
        tokio::select! {
            () = task => {}
            _ = ended => {}
        }
    });
    Task(owner)
}

/// Enables TCP keepalive. Without it, an idle client whose host has died would stay attached for
/// ever, and prevent demotion and shrinking.
fn keep_alive(stream: &std::net::TcpStream) -> io::Result<()> {
    setsockopt(stream, sockopt::KeepAlive, &true)?;
    setsockopt(stream, sockopt::TcpKeepIdle, &KEEP_IDLE_SECONDS)?;
    setsockopt(stream, sockopt::TcpKeepInterval, &KEEP_INTERVAL_SECONDS)?;
    setsockopt(stream, sockopt::TcpKeepCount, &KEEP_COUNT)?;
    // The kernel sends no keepalive probes while data is unacknowledged.
    setsockopt(stream, sockopt::TcpUserTimeout, &UNCONFIRMED_MS)?;
    Ok(())
}

/// A connected stream socket, encrypted or not.
pub struct Socket {
    /// Replaces `transport`, except for a write that has to wait.
    direct: OnceCell<Direct>,
    transport: Transport,
    /// A second descriptor of the same socket; `None` once it was handed over.
    stream: Option<Stream>,
    in_flight: Cell<usize>,
    /// The TLS state, once the connection is encrypted.
    tls: RefCell<Option<Channel>>,
    /// The certificates of the other side, once the connection is encrypted.
    presented: RefCell<Option<Presented>>,
    /// A write has begun and not completed, so the stream may end within a record.
    writing: Cell<bool>,
}

impl Socket {
    /// Returns the underlying socket, for queries about the other side.
    pub(super) fn stream(&self) -> Option<&Stream> {
        self.stream.as_ref()
    }

    /// Wraps a connected socket.
    ///
    /// # Errors
    /// Fails if the socket cannot be configured, or if file descriptors have run out.
    pub fn new(stream: Stream) -> io::Result<Self> {
        let twin: OwnedFd = match &stream {
            Stream::Unix(stream) => {
                // io_uring does the waiting. On a non-blocking socket it would return EAGAIN.
                stream.set_nonblocking(false)?;
                stream.try_clone()?.into()
            }
            Stream::Tcp(stream) => {
                stream.set_nonblocking(false)?;
                stream.set_nodelay(true)?;
                keep_alive(stream)?;
                stream.try_clone()?.into()
            }
        };
        Ok(Self {
            direct: OnceCell::new(),
            transport: Transport::new(twin)?,
            stream: Some(stream),
            in_flight: Cell::new(0),
            tls: RefCell::default(),
            presented: RefCell::default(),
            writing: Cell::new(false),
        })
    }

    /// Makes the exchange of many short messages cheaper. No read may be in flight.
    pub(super) fn expect_long_use(&self) {
        let socket = self.stream.as_ref().map(|stream| match stream {
            Stream::Unix(stream) => stream.as_fd(),
            Stream::Tcp(stream) => stream.as_fd(),
        });
        if matches!(self.transport, Transport::Uring(_))
            && let Some(Ok(direct)) = socket.map(Direct::new)
        {
            self.direct.get_or_init(|| direct);
        }
    }

    /// Runs the TLS handshake, and returns the other side's certificate. All later I/O is
    /// encrypted.
    ///
    /// # Errors
    /// Returns a socket error, or the [`rustls::Error`] of a failed handshake.
    pub async fn secure(
        &self,
        mut handshake: Handshake,
    ) -> io::Result<Option<CertificateDer<'static>>> {
        let mut arrived = Vec::new();
        loop {
            let mut out = Vec::new();
            let done = handshake.advance(&arrived, &mut out);
            if !out.is_empty() {
                self.write_bytes(out).await?;
            }
            if done.map_err(io::Error::other)? {
                let certificate = handshake.certificate();
                let (chain, at) = (handshake.chain(), UnixTime::now());
                self.presented.replace(Some(Presented { chain, at }));
                let channel = handshake.finish().map_err(io::Error::other)?;
                self.tls.replace(Some(channel));
                return Ok(certificate);
            }
            arrived = self.read_bytes(RECORD_BYTES_MAX).await?;
            if arrived.is_empty() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    /// Returns whether the connection is encrypted.
    pub fn is_encrypted(&self) -> bool {
        self.tls.borrow().is_some()
    }

    /// The certificates of the other side; `None` for a connection in clear text.
    pub(super) fn presented(&self) -> Option<Presented> {
        self.presented.borrow().clone()
    }

    /// The TCP socket; `None` for a Unix socket.
    pub(super) fn tcp(&self) -> Option<&std::net::TcpStream> {
        match &self.stream {
            Some(Stream::Tcp(stream)) => Some(stream),
            _ => None,
        }
    }

    /// Returns the local IP address of a TCP connection, or `None` for a Unix socket.
    pub fn reached_at(&self) -> Option<IpAddr> {
        Some(self.tcp()?.local_addr().ok()?.ip().to_canonical())
    }

    /// Waits for input and returns at most `max` bytes. The result is empty at the end of the
    /// stream.
    ///
    /// # Errors
    /// Returns a socket or TLS error.
    pub async fn read(&self, max: usize) -> io::Result<Vec<u8>> {
        if self.tls.borrow().is_none() {
            return self.read_bytes(max).await;
        }
        let mut ended = false;
        loop {
            let opened = self.tls.borrow_mut().as_mut().map(|tls| tls.take(max));
            match opened {
                Some(bytes) if bytes.is_empty() && !ended => {}
                other => return Ok(other.unwrap_or_default()),
            }
            let bytes = self.read_bytes(RECORD_BYTES_MAX).await?;
            ended = bytes.is_empty();
            match self
                .tls
                .borrow_mut()
                .as_mut()
                .map(|tls| tls.arrived(&bytes))
            {
                Some(Err(RecordError::Closed)) => ended = true,
                Some(Err(error)) => return Err(io::Error::other(error)),
                _ => {}
            }
        }
    }

    async fn read_bytes(&self, max: usize) -> io::Result<Vec<u8>> {
        match self.direct.get() {
            Some(direct) => direct.read(max).await,
            None => self.counted(self.transport.read(max)).await,
        }
    }

    /// Reads exactly `count` bytes.
    ///
    /// # Errors
    /// As [`Socket::read`], or [`io::ErrorKind::UnexpectedEof`] if the stream ends first.
    pub async fn read_exact(&self, count: usize) -> io::Result<Vec<u8>> {
        let mut all = Vec::with_capacity(count);
        while all.len() < count {
            let bytes = self.read(count - all.len()).await?;
            if bytes.is_empty() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            all.extend_from_slice(&bytes);
        }
        Ok(all)
    }

    /// Writes all of `plain`.
    ///
    /// # Errors
    /// Returns a socket or TLS error.
    pub async fn write_all(&self, plain: Vec<u8>) -> io::Result<()> {
        let sealed = self.tls.borrow_mut().as_mut().map(|tls| tls.seal(&plain));
        let bytes = sealed.transpose().map_err(io::Error::other)?;
        self.write_bytes(bytes.unwrap_or(plain)).await
    }

    async fn write_bytes(&self, mut bytes: Vec<u8>) -> io::Result<()> {
        self.writing.set(true);
        if let Some(direct) = self.direct.get() {
            bytes.drain(..direct.write(&bytes)?);
        }
        if !bytes.is_empty() {
            self.counted(self.transport.write_all(bytes)).await?;
        }
        self.writing.set(false);
        Ok(())
    }

    /// Returns the size of a full packet and of its payload, or zeroes for a Unix socket.
    ///
    /// # Errors
    /// Fails if the socket options cannot be read.
    pub fn packet_bytes(&self) -> io::Result<(u32, usize)> {
        self.tcp().map_or(Ok((0, 0)), packet_bytes)
    }

    fn shut_down(&self, how: Shutdown) {
        // Fails only if there is no connection left.
        let _ = match &self.stream {
            Some(Stream::Unix(stream)) => stream.shutdown(how),
            Some(Stream::Tcp(stream)) => stream.shutdown(how),
            None => Ok(()),
        };
    }

    /// Returns the socket and its TLS state, for the data thread. If an operation is in flight,
    /// shuts the socket down and returns `None`.
    #[must_use]
    pub fn into_parts(mut self) -> Option<(Stream, Option<Encryption>)> {
        if self.in_flight.get() > 0 {
            return None;
        }
        let stream = self.stream.take()?;
        let tls = self.tls.take().map(|channel| match &stream {
            Stream::Tcp(socket) => Encryption::hand_over(channel, socket),
            Stream::Unix(_) => Encryption::Records(Box::new(channel)),
        });
        Some((stream, tls))
    }

    async fn counted<T>(&self, operation: impl Future<Output = T>) -> T {
        self.in_flight.set(self.in_flight.get() + 1);
        let output = operation.await;
        // Not reached if the future is dropped while it waits.
        self.in_flight.set(self.in_flight.get() - 1);
        output
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        if let (Some(Stream::Tcp(stream)), Some(tls)) = (&self.stream, self.tls.get_mut())
            && !self.writing.get()
        {
            // The close does not wait for a peer that reads nothing.
            let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
            let _ = send(stream.as_raw_fd(), &tls.close(), flags);
        }
        // Ends whatever is in flight.
        self.shut_down(Shutdown::Both);
    }
}

/// Listens on a Unix socket.
pub struct UnixListener(tokio::net::UnixListener);

impl UnixListener {
    /// Registers a listening socket with the runtime.
    ///
    /// # Errors
    /// Fails if the socket cannot be made non-blocking or registered.
    pub fn new(listener: std::os::unix::net::UnixListener) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        tokio::net::UnixListener::from_std(listener).map(Self)
    }

    /// Waits for the next connection.
    ///
    /// # Errors
    /// Returns the error of `accept`.
    pub async fn accept(&self) -> io::Result<Stream> {
        let (stream, _) = self.0.accept().await?;
        stream.into_std().map(Stream::Unix)
    }
}

/// Listens on a TCP address.
pub struct TcpListener(tokio::net::TcpListener);

impl TcpListener {
    /// Registers a listening socket with the runtime.
    ///
    /// # Errors
    /// Fails if the socket cannot be made non-blocking or registered.
    pub fn new(listener: std::net::TcpListener) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        tokio::net::TcpListener::from_std(listener).map(Self)
    }

    /// Waits for the next connection.
    ///
    /// # Errors
    /// Returns the error of `accept`.
    pub async fn accept(&self) -> io::Result<Stream> {
        let (stream, _) = self.0.accept().await?;
        stream.into_std().map(Stream::Tcp)
    }
}

/// Connects to a TCP address. `segment_bytes` limits the segment size in both directions.
///
/// # Errors
/// Returns the socket's error. A socket that connects to itself, which can happen on loopback when
/// nothing listens, fails with [`io::ErrorKind::ConnectionRefused`].
pub async fn connect(address: SocketAddr, segment_bytes: Option<u32>) -> io::Result<Stream> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    if let Some(bytes) = segment_bytes {
        setsockopt(&socket, sockopt::TcpMaxSeg, &bytes)?;
    }
    let stream = socket.connect(address).await?.into_std()?;
    if stream.local_addr()? == stream.peer_addr()? {
        return Err(io::ErrorKind::ConnectionRefused.into());
    }
    Ok(Stream::Tcp(stream))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lasting_connection_carries_more_than_its_buffer_and_shows_its_end() {
        use std::io::{Read, Write};
        let (own, mut other) = std::os::unix::net::UnixStream::pair().unwrap();
        let sent = Vec::from_iter((0..251).cycle().take(1 << 20));
        let mut echoed = vec![0; sent.len()];
        std::thread::spawn(move || {
            other
                .read_exact(&mut echoed)
                .and_then(|()| other.write_all(&echoed))
        });
        crate::control::testing::Bench::new(1).run(async {
            let socket = Socket::new(Stream::Unix(own)).unwrap();
            socket.expect_long_use();
            socket.write_all(sent.clone()).await.unwrap();
            assert!(socket.read_exact(sent.len()).await.unwrap() == sent);
            assert!(socket.read(1).await.unwrap().is_empty());
        });
    }
}
