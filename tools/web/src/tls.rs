//! TLS for a web server that listens on a network.
//!
//! Web servers do not verify each other's certificates. Instead, each seal covers a channel
//! binding: a secret that only the two ends of that TLS connection share.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::http::{StatusCode, Version, header};
use axum::response::{IntoResponse, Response};
use repl_cluster::config::{Config, Node};
use repl_cluster::tls::identity::IdentityError;
use repl_cluster::tls::page;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// The TLS exporter label from which the channel binding is derived.
const LABEL: &[u8] = b"EXPORTER-replicator-page";
/// The first byte of a TLS handshake. No HTTP request starts with this byte.
const HANDSHAKE: u8 = 0x16;

/// A connection, encrypted or not.
pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// A secret that only the two ends of a TLS connection share (RFC 9266). Empty for an unencrypted
/// connection.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ChannelBinding(pub(super) Vec<u8>);

/// Accepts TLS and plain connections for a web server that listens on a network.
#[derive(Clone)]
pub(super) struct Acceptor {
    config: Arc<ServerConfig>,
    accepts_clear: bool,
}

impl Acceptor {
    /// Creates the acceptor for `node`. Returns `None` if the node's web server does not use TLS,
    /// as when it listens on loopback only.
    pub(super) fn of(config: &Config, node: &Node) -> Result<Option<Self>, IdentityError> {
        if !node.web_is_encrypted() {
            return Ok(None);
        }
        let mut addresses = Vec::from_iter(node.addresses().map(|own| own.ip()));
        addresses.extend(repl_base::system::host::addresses().into_iter().flatten());
        let host = repl_base::system::host::host_name().unwrap_or_default();
        let names = [node.name.as_str(), &host, "localhost"];
        Ok(Some(Self {
            config: page::server(config, node, &names, &addresses)?,
            accepts_clear: config.tls.insecure,
        }))
    }

    /// Accepts a connection, and returns its stream, its channel binding and the router to serve it
    /// with. Plain HTTP is redirected to HTTPS, unless it comes from loopback (as from a local
    /// proxy) or the config sets `insecure`.
    pub(super) async fn accept(
        &self,
        stream: TcpStream,
        from: IpAddr,
        router: Router,
    ) -> io::Result<(Box<dyn Stream>, ChannelBinding, Router)> {
        let mut first = [0];
        stream.peek(&mut first).await?;
        if first[0] != HANDSHAKE {
            let is_fine = self.accepts_clear || from.is_loopback();
            let router = if is_fine {
                router
            } else {
                Router::new().fallback(redirect)
            };
            return Ok((Box::new(stream), ChannelBinding::default(), router));
        }
        let acceptor = TlsAcceptor::from(Arc::clone(&self.config));
        let stream = acceptor.accept(stream).await?;
        let known = stream
            .get_ref()
            .1
            .export_keying_material(vec![0; 32], LABEL, None);
        let channel = ChannelBinding(known.map_err(io::Error::other)?);
        Ok((Box::new(stream), channel, router))
    }
}

/// Whether a request has passed through a proxy. nginx adds no header by default, but unlike any
/// browser it sends HTTP/1.0.
fn is_proxied(request: &Request) -> bool {
    let marks = [
        "forwarded",
        "via",
        "x-forwarded-for",
        "x-forwarded-proto",
        "x-real-ip",
    ];
    request.version() == Version::HTTP_10
        || marks
            .iter()
            .any(|mark| request.headers().contains_key(*mark))
}

async fn redirect(request: Request) -> Response {
    // The browser would follow a redirect through the same proxy, for ever.
    if is_proxied(&request) {
        let text = "This page needs HTTPS. In a proxy on another host, use https:// instead of \
                    http:// in the address of the page (nginx: proxy_pass).\n";
        return (StatusCode::BAD_REQUEST, text).into_response();
    }
    let host = request.headers().get(header::HOST);
    let host = host.and_then(|host| host.to_str().ok()).unwrap_or_default();
    let path = request.uri().path();
    let location = format!("https://{host}{path}");
    // Browsers cache a permanent redirect, and would follow it after the config has changed.
    (
        StatusCode::TEMPORARY_REDIRECT,
        [(header::LOCATION, location)],
    )
        .into_response()
}

/// Performs the TLS handshake with another host's web server, and returns the stream and its
/// channel binding.
pub(super) async fn connect(
    stream: TcpStream,
    to: IpAddr,
) -> io::Result<(Box<dyn Stream>, ChannelBinding)> {
    let config = page::client().map_err(io::Error::other)?;
    let name = ServerName::IpAddress(to.into());
    let stream = TlsConnector::from(config).connect(name, stream).await?;
    let known = stream
        .get_ref()
        .1
        .export_keying_material(vec![0; 32], LABEL, None);
    let channel = ChannelBinding(known.map_err(io::Error::other)?);
    Ok((Box::new(stream), channel))
}
