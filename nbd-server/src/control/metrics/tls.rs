//! Serves the metrics to the network: over TLS with the node's certificate, to a client with the token.

use std::io::{self, Write};

use repl_cluster::config::TokenHash;
use repl_cluster::host::waiting::WaitingRoom;
use repl_cluster::tls::identity::Identity;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use super::http::{self, Format, REQUEST_TIMEOUT};
use crate::control::runtime;

const NO_CERTIFICATE: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\nConnection: close\r\n\r\n\
    this node has no certificate; run replctl certs on its host\n";

/// Serves a connection until it ends, or until `room` evicts it.
pub(super) fn admit(
    room: &WaitingRoom,
    mut stream: std::net::TcpStream,
    identity: Option<Identity>,
    token: TokenHash,
    page: impl FnOnce(Format) -> Option<String> + 'static,
) {
    let (Some(identity), Ok(peer)) = (identity, stream.peer_addr()) else {
        // The socket is non-blocking. If the write fails, the client only sees the connection close.
        let _ = stream.write(NO_CERTIFICATE);
        return;
    };
    let ticket = room.enter_from(peer.ip());
    let serve = async move {
        let config = identity.metrics_server(Some(stream.local_addr()?.ip()));
        let acceptor = TlsAcceptor::from(config.map_err(io::Error::other)?);
        let handshake = acceptor.accept(TcpStream::from_std(stream)?);
        let socket = timeout(REQUEST_TIMEOUT, handshake).await??;
        http::serve(Box::new(socket), Some(token), page).await;
        io::Result::Ok(())
    };
    runtime::spawn(async move {
        tokio::select! {
            served = serve => {
                if let Err(error) = served {
                    tracing::debug!("a request for metrics from {peer} ended: {error}");
                }
            }
            () = ticket.evicted() => {}
        }
    });
}
