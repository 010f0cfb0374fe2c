//! Sends and receives on the witness's connections, within bounds.

use std::io;
use std::time::Duration;

use repl_cluster::admin::LINE_BYTES_MAX;
use tokio::io::{
    AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader,
};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;

/// The time-out for sending an answer, and for authenticating a connection from nearby.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);

/// The pause after a failed `accept`, which usually means that no file descriptor is free.
pub(super) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

pub(super) type Stream = BufReader<TlsStream<TcpStream>>;

/// Sends bytes within [`TIMEOUT`].
pub(super) async fn send(stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    let send = async {
        stream.write_all(bytes).await?;
        stream.flush().await
    };
    tokio::time::timeout(TIMEOUT, send).await?
}

/// Reads a line of at most [`LINE_BYTES_MAX`].
pub(super) async fn read_line(stream: &mut (impl AsyncBufRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    let mut limited = stream.take(LINE_BYTES_MAX as u64);
    limited.read_until(b'\n', &mut line).await?;
    match line.pop() {
        Some(b'\n') => Ok(line),
        _ => Err(io::Error::other("a line is too long or incomplete")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_needs_its_newline_within_the_limit() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap();
        let most = LINE_BYTES_MAX - 1;
        for (bytes, end, expected) in [
            (most, "\nx", Some(most)),
            (most + 1, "\n", None),
            (1, "", None),
        ] {
            let text = "x".repeat(bytes) + end;
            let line = runtime.block_on(read_line(&mut text.as_bytes()));
            assert_eq!(line.ok().map(|line| line.len()), expected);
        }
    }
}
