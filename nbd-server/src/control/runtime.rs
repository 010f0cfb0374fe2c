//! The asynchronous runtime of the control thread. Nothing outside this file knows that it is tokio-uring, a tokio
//! current-thread runtime whose sockets read and write through a ring.
//!
//! Two traps decide how a [`Socket`] looks. A read that is dropped (by a deadline) stays in the kernel and swallows the
//! next bytes; so a socket with an operation in flight is never handed on, and is shut down when it is dropped. And a
//! connection whose accept was dropped is lost; so listening and connecting are tokio's own, which can be dropped.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::io;
use std::net::{IpAddr, Shutdown, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;

use nix::sys::socket::{MsgFlags, send, setsockopt, sockopt};
use rustls::pki_types::{CertificateDer, UnixTime};
use tokio::net::TcpSocket;
use tokio::sync::oneshot;
use tokio_uring::net::UnixStream as UringStream;

use super::packets::packet_bytes;
use crate::handle::Stream;
use crate::tls::identity::Presented;
use crate::tls::records::RECORD_BYTES_MAX;
use crate::tls::{Channel, Encryption, Handshake, RecordError};

/// How long a connection is silent before the other host is asked whether it is there.
const KEEP_IDLE_SECONDS: u32 = 30;
/// How long until it is asked again.
const KEEP_INTERVAL_SECONDS: u32 = 10;
/// How often it is asked in vain before the connection ends.
const KEEP_COUNT: u32 = 3;

/// How long the other host may take to confirm what it was sent, or to make room for it, before the connection ends. As long as an idle
/// one may be silent: where this is set the kernel goes by it there, too, and not by the count.
const UNCONFIRMED_MS: u32 = (KEEP_IDLE_SECONDS + KEEP_COUNT * KEEP_INTERVAL_SECONDS) * 1000;

/// Runs futures on the thread that made it.
pub struct Runtime(tokio_uring::Runtime);

impl Runtime {
    /// A runtime for this thread.
    ///
    /// # Errors
    /// If the kernel gives no ring.
    pub fn new() -> io::Result<Self> {
        tokio_uring::Runtime::new(&tokio_uring::builder()).map(Self)
    }

    /// Runs `future`, and what it spawns, until it is done.
    pub fn block_on<F: Future>(&self, future: F) -> F::Output {
        self.0.block_on(future)
    }
}

/// Runs a task beside the others, until the runtime ends.
pub fn spawn(task: impl Future<Output = ()> + 'static) {
    tokio_uring::spawn(task);
}

/// Runs a function that may block on another thread. Returns `None` if the runtime is ending.
pub(super) async fn unblocked<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    tokio::task::spawn_blocking(work).await.ok()
}

/// A task that ends when this is dropped.
pub struct Task(#[expect(dead_code, reason = "it is only dropped")] oneshot::Sender<()>);

/// Runs a task beside the others for as long as what this returns is kept. It must only wait for what can be dropped.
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

/// Lets the kernel ask now and then whether the other host is still there. An idle client whose host died would count as attached for
/// ever, and keep its volume from being made smaller and this node from being demoted.
fn keep_alive(stream: &std::net::TcpStream) -> io::Result<()> {
    setsockopt(stream, sockopt::KeepAlive, &true)?;
    setsockopt(stream, sockopt::TcpKeepIdle, &KEEP_IDLE_SECONDS)?;
    setsockopt(stream, sockopt::TcpKeepInterval, &KEEP_INTERVAL_SECONDS)?;
    setsockopt(stream, sockopt::TcpKeepCount, &KEEP_COUNT)?;
    // What was sent and not confirmed keeps the kernel from asking.
    setsockopt(stream, sockopt::TcpUserTimeout, &UNCONFIRMED_MS)?;
    Ok(())
}

/// A connected stream socket, encrypted or not.
pub struct Socket {
    uring: UringStream,
    /// The same socket again; `None` once it was handed on.
    stream: Option<Stream>,
    in_flight: Cell<usize>,
    /// Its encryption.
    tls: RefCell<Option<Channel>>,
    /// The certificates of the other side, once the connection is encrypted.
    presented: RefCell<Option<Presented>>,
    /// A write has begun and not completed, so the stream may end within a record.
    writing: Cell<bool>,
}

impl Socket {
    /// Takes a socket over.
    ///
    /// # Errors
    /// If it can not be duplicated, for want of file descriptors.
    pub fn new(stream: Stream) -> io::Result<Self> {
        let twin: OwnedFd = match &stream {
            Stream::Unix(stream) => {
                // The ring waits by itself; a non-blocking socket would answer EAGAIN.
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
            // Reads and writes do not care which family it is.
            uring: UringStream::from_std(UnixStream::from(twin)),
            stream: Some(stream),
            in_flight: Cell::new(0),
            tls: RefCell::default(),
            presented: RefCell::default(),
            writing: Cell::new(false),
        })
    }

    /// Encrypts the connection from here on. The certificate of the other side.
    ///
    /// # Errors
    /// The system's; or a [`rustls::Error`] that says why the two do not come together.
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

    /// Whether it is encrypted.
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

    /// The address at which the other side has reached this host.
    pub fn reached_at(&self) -> Option<IpAddr> {
        match &self.stream {
            Some(Stream::Tcp(stream)) => Some(stream.local_addr().ok()?.ip().to_canonical()),
            _ => None,
        }
    }

    /// Reads what is there, at most `max` bytes, waiting for the first. Empty at the end of the stream.
    ///
    /// # Errors
    /// The system's, or the encryption's.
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
        let (result, mut bytes) = self.counted(self.uring.read(Vec::with_capacity(max))).await;
        bytes.truncate(result?);
        Ok(bytes)
    }

    /// Reads exactly `count` bytes.
    ///
    /// # Errors
    /// The system's; [`io::ErrorKind::UnexpectedEof`] if the stream ends before.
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
    /// The system's, or the encryption's.
    pub async fn write_all(&self, plain: Vec<u8>) -> io::Result<()> {
        let sealed = self.tls.borrow_mut().as_mut().map(|tls| tls.seal(&plain));
        let bytes = sealed.transpose().map_err(io::Error::other)?;
        self.write_bytes(bytes.unwrap_or(plain)).await
    }

    async fn write_bytes(&self, bytes: Vec<u8>) -> io::Result<()> {
        self.writing.set(true);
        self.counted(self.uring.write_all(bytes)).await.0?;
        self.writing.set(false);
        Ok(())
    }

    /// How large a full packet to the other host is, and how much it holds, in bytes; without TCP there are none.
    ///
    /// # Errors
    /// The system's.
    pub fn packet_bytes(&self) -> io::Result<(u32, usize)> {
        match &self.stream {
            Some(Stream::Tcp(stream)) => packet_bytes(stream),
            _ => Ok((0, 0)),
        }
    }

    /// Lets the other side see the end of the stream, and goes on reading.
    pub fn end_writing(&self) {
        // Fails only if there is no connection left.
        let _ = match &self.stream {
            Some(Stream::Unix(stream)) => stream.shutdown(Shutdown::Write),
            Some(Stream::Tcp(stream)) => stream.shutdown(Shutdown::Write),
            None => Ok(()),
        };
    }

    /// The socket itself and its encryption, for the data thread; `None` if an operation is in flight: then it is shut down.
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
        // Ends whatever is in flight; fails only if there is no connection left.
        let _ = match &self.stream {
            Some(Stream::Unix(stream)) => stream.shutdown(Shutdown::Both),
            Some(Stream::Tcp(stream)) => stream.shutdown(Shutdown::Both),
            None => Ok(()),
        };
    }
}

/// Listens on a Unix socket.
pub struct UnixListener(tokio::net::UnixListener);

impl UnixListener {
    /// Takes over a listening socket.
    ///
    /// # Errors
    /// The system's.
    pub fn new(listener: std::os::unix::net::UnixListener) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        tokio::net::UnixListener::from_std(listener).map(Self)
    }

    /// The next connection.
    ///
    /// # Errors
    /// The system's.
    pub async fn accept(&self) -> io::Result<Stream> {
        let (stream, _) = self.0.accept().await?;
        stream.into_std().map(Stream::Unix)
    }
}

/// Listens on a TCP address.
pub struct TcpListener(tokio::net::TcpListener);

impl TcpListener {
    /// Takes over a listening socket.
    ///
    /// # Errors
    /// The system's.
    pub fn new(listener: std::net::TcpListener) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        tokio::net::TcpListener::from_std(listener).map(Self)
    }

    /// The next connection.
    ///
    /// # Errors
    /// The system's.
    pub async fn accept(&self) -> io::Result<Stream> {
        let (stream, _) = self.0.accept().await?;
        stream.into_std().map(Stream::Tcp)
    }
}

/// Connects to a TCP address; with `segment_bytes` packets hold no more than that, in both directions.
///
/// # Errors
/// The system's; [`io::ErrorKind::ConnectionRefused`] also if the socket met itself, as happens on loopback where
/// nobody listens.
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
