//! Threads with names, and locks that outlive a panic.

use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use tokio::sync::oneshot;

pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    Builder::new().name(name.into()).spawn(work)
}

/// Starts work that may block, and returns the receiver of its result.
pub fn spawn_awaited<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<oneshot::Receiver<T>> {
    let (sender, result) = oneshot::channel();
    // The caller may have stopped waiting.
    spawn(name, move || drop(sender.send(work()))).map(|_| result)
}

/// Waits up to `limit` for work that may hang on a disk. Late work keeps its thread.
pub fn within<T: Send + 'static>(
    limit: Duration,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let (sender, result) = std::sync::mpsc::channel();
    spawn("limited", move || drop(sender.send(work())))?;
    result.recv_timeout(limit).map_err(|_| {
        let text = format!("no result in {} s", limit.as_secs());
        io::Error::new(io::ErrorKind::TimedOut, text)
    })
}
