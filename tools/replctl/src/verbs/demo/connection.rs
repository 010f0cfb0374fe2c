//! Opens NBD connections that another thread can close.

use std::io;
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::Path;

use repl_cluster::nbd_client::{Client, ClientError, Options};

/// A handle that closes a connection from another thread. A thread that is blocked on the
/// connection gets an error.
#[derive(Debug)]
pub struct Hangup(UnixStream);

impl Hangup {
    /// Closes the connection. Does nothing if it is already closed.
    pub fn hang_up(&self) {
        let _ = self.0.shutdown(Shutdown::Both);
    }
}

/// Connects to an export on a Unix socket.
pub fn open(socket: &Path, export: &str) -> Result<(Client, Hangup), ClientError> {
    let stream = UnixStream::connect(socket).map_err(ClientError::Connect)?;
    let other = stream.try_clone().map_err(ClientError::Connect)?;
    let client = Client::negotiate(stream.into(), export, &Options::default())?;
    Ok((client, Hangup(other)))
}

/// Returns the client error for a lost connection, with `why` as its cause.
pub(super) fn lost(why: &'static str) -> ClientError {
    ClientError::Lost(Some(io::Error::other(why)))
}
