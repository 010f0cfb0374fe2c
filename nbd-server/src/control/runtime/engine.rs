//! The two engines of the control thread. Only this file depends on tokio-uring, a current-thread
//! tokio runtime whose sockets use io_uring.

use std::cell::Cell;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;

use data_path::reactor::ring::is_refusal;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::socket::{MsgFlags, recv, send};
use tokio::io::Interest;
use tokio::task::LocalSet;

thread_local! {
    /// Whether the executor that runs on this thread has an io_uring.
    static HAS_URING: Cell<bool> = const { Cell::new(false) };
}

/// Runs the tasks of one thread.
pub(super) enum Executor {
    Uring(tokio_uring::Runtime),
    /// The tasks are dropped before the runtime that has their sockets.
    Plain(LocalSet, tokio::runtime::Runtime),
}

impl Executor {
    pub(super) fn new() -> io::Result<Self> {
        match tokio_uring::Runtime::new(&tokio_uring::builder()) {
            Err(error) if is_refusal(&error) => {
                let runtime = tokio::runtime::Builder::new_current_thread()
                    .enable_all()
                    .build()?;
                Ok(Self::Plain(LocalSet::new(), runtime))
            }
            runtime => runtime.map(Self::Uring),
        }
    }

    pub(super) fn block_on<F: Future>(&self, future: F) -> F::Output {
        HAS_URING.set(matches!(self, Self::Uring(_)));
        match self {
            Self::Uring(runtime) => runtime.block_on(future),
            Self::Plain(tasks, runtime) => tasks.block_on(runtime, future),
        }
    }
}

/// Moves the bytes of a connected socket, which stays in blocking mode. Reads and writes work the same
/// for TCP, so one stream type serves both.
pub(super) enum Transport {
    Uring(tokio_uring::net::UnixStream),
    Plain(tokio::net::UnixStream),
}

impl Transport {
    pub(super) fn new(socket: OwnedFd) -> io::Result<Self> {
        let socket = UnixStream::from(socket);
        if HAS_URING.get() {
            return Ok(Self::Uring(tokio_uring::net::UnixStream::from_std(socket)));
        }
        // tokio registers only a non-blocking socket. The calls below pass MSG_DONTWAIT instead.
        socket.set_nonblocking(true)?;
        let socket = tokio::net::UnixStream::from_std(socket)?;
        fcntl(&socket, FcntlArg::F_SETFL(OFlag::empty()))?;
        Ok(Self::Plain(socket))
    }

    /// Waits for input and returns at most `max` bytes, or none at the end of the stream.
    pub(super) async fn read(&self, max: usize) -> io::Result<Vec<u8>> {
        let (count, mut bytes) = match self {
            Self::Uring(stream) => stream.read(Vec::with_capacity(max)).await,
            Self::Plain(socket) => {
                let mut bytes = vec![0; max];
                let read = || {
                    Ok(recv(
                        socket.as_raw_fd(),
                        &mut bytes,
                        MsgFlags::MSG_DONTWAIT,
                    )?)
                };
                (socket.async_io(Interest::READABLE, read).await, bytes)
            }
        };
        bytes.truncate(count?);
        Ok(bytes)
    }

    pub(super) async fn write_all(&self, bytes: Vec<u8>) -> io::Result<()> {
        match self {
            Self::Uring(stream) => stream.write_all(bytes).await.0,
            Self::Plain(socket) => {
                let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
                let mut rest = &bytes[..];
                while !rest.is_empty() {
                    let write = || Ok(send(socket.as_raw_fd(), rest, flags)?);
                    rest = &rest[socket.async_io(Interest::WRITABLE, write).await?..];
                }
                Ok(())
            }
        }
    }
}
