//! NBD URIs, limited to the forms that our servers need.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use data_path::nbd::protocol::STRING_BYTES_MAX;
use thiserror::Error;

use crate::config::uri_escape;

/// The TCP port for a URI that has none.
pub const DEFAULT_PORT: u16 = 10809;

/// An export's address: `nbd+unix:///EXPORT?socket=PATH` or `nbd://HOST[:PORT]/EXPORT`. Reserved
/// bytes are percent-encoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Uri {
    /// The server's address.
    pub endpoint: Endpoint,
    /// The export's name; empty for the server's default.
    pub export: String,
}

/// The address of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Endpoint {
    /// A Unix stream socket.
    Unix(PathBuf),
    /// A TCP port.
    Tcp {
        /// A host name or an IP address. An IPv6 address has no brackets.
        host: String,
        /// Port number.
        port: u16,
    },
}

/// An error in parsing an NBD URI.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum UriError {
    /// The scheme is missing or unknown.
    #[error(
        "not an NBD address: expected nbd+unix:///EXPORT?socket=PATH or nbd://HOST:PORT/EXPORT"
    )]
    Scheme,
    /// The scheme requires TLS, which this client does not support.
    #[error("nbds addresses (TLS) are not supported by this client")]
    Tls,
    /// The host, port or socket path is missing or invalid.
    #[error("the address has no valid server: {0}")]
    Endpoint(&'static str),
    /// A query parameter is not supported.
    #[error("unknown parameter {0:?}: only socket=PATH is supported")]
    Parameter(String),
    /// A `%` is not followed by two hexadecimal digits, or the decoded text is not UTF-8.
    #[error("bad %XX sequence in {0:?}")]
    Escape(String),
    /// The protocol does not allow the export's name.
    #[error("export names have at most {STRING_BYTES_MAX} bytes and no NUL")]
    Export,
}

impl Uri {
    /// Returns the URI of `export` on the Unix socket at `socket`.
    pub fn unix(export: impl Into<String>, socket: impl Into<PathBuf>) -> Self {
        Self {
            endpoint: Endpoint::Unix(socket.into()),
            export: export.into(),
        }
    }

    /// Returns the URI of `export` on a TCP port.
    pub fn tcp(export: impl Into<String>, host: impl Into<String>, port: u16) -> Self {
        Self {
            endpoint: Endpoint::Tcp {
                host: host.into(),
                port,
            },
            export: export.into(),
        }
    }
}

impl FromStr for Uri {
    type Err = UriError;

    fn from_str(text: &str) -> Result<Self, UriError> {
        let (scheme, rest) = text.split_once("://").ok_or(UriError::Scheme)?;
        let (rest, parameters) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, export) = rest.split_once('/').unwrap_or((rest, ""));
        let export = decode(export)?;
        if export.len() > STRING_BYTES_MAX || export.contains('\0') {
            return Err(UriError::Export);
        }
        let mut socket = None;
        for parameter in parameters
            .split('&')
            .filter(|parameter| !parameter.is_empty())
        {
            match parameter.split_once('=') {
                Some(("socket", path)) if !path.is_empty() => {
                    socket = Some(PathBuf::from(decode(path)?));
                }
                _ => return Err(UriError::Parameter(parameter.to_owned())),
            }
        }
        let endpoint = match (scheme, socket) {
            ("nbd+unix", Some(path)) if authority.is_empty() => Endpoint::Unix(path),
            ("nbd+unix", Some(_)) => return Err(UriError::Endpoint("expected three slashes")),
            ("nbd+unix", None) => return Err(UriError::Endpoint("want ?socket=PATH")),
            ("nbd", None) => tcp_endpoint(authority)?,
            ("nbd", Some(_)) => return Err(UriError::Endpoint("socket= is for nbd+unix")),
            ("nbds" | "nbds+unix", _) => return Err(UriError::Tls),
            _ => return Err(UriError::Scheme),
        };
        Ok(Self { endpoint, export })
    }
}

impl fmt::Display for Uri {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let export = uri_escape(self.export.as_bytes());
        match &self.endpoint {
            Endpoint::Unix(path) => {
                write!(
                    f,
                    "nbd+unix:///{export}?socket={}",
                    uri_escape(path_bytes(path))
                )
            }
            Endpoint::Tcp { host, port } if host.contains(':') => {
                write!(f, "nbd://[{host}]:{port}/{export}")
            }
            Endpoint::Tcp { host, port } => write!(f, "nbd://{host}:{port}/{export}"),
        }
    }
}

fn tcp_endpoint(authority: &str) -> Result<Endpoint, UriError> {
    const BAD_PORT: UriError = UriError::Endpoint("bad port number");
    let (host, port) = match authority.strip_prefix('[') {
        Some(bracketed) => {
            let (host, rest) = bracketed
                .split_once(']')
                .ok_or(UriError::Endpoint("missing ]"))?;
            match rest {
                "" => (host, None),
                _ => (host, Some(rest.strip_prefix(':').ok_or(BAD_PORT)?)),
            }
        }
        None => match authority.split_once(':') {
            Some((host, port)) => (host, Some(port)),
            None => (authority, None),
        },
    };
    if host.is_empty() || host.contains(['@', '[', ']']) {
        return Err(UriError::Endpoint("want HOST or HOST:PORT"));
    }
    let port = match port {
        Some(digits) => digits.parse().map_err(|_| BAD_PORT)?,
        None => DEFAULT_PORT,
    };
    Ok(Endpoint::Tcp {
        host: host.to_owned(),
        port,
    })
}

fn decode(text: &str) -> Result<String, UriError> {
    let bad = || UriError::Escape(text.to_owned());
    let mut pieces = text.split('%');
    let mut bytes = pieces.next().unwrap_or_default().as_bytes().to_vec();
    for piece in pieces {
        let (digits, rest) = piece.split_at_checked(2).ok_or_else(bad)?;
        if !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return Err(bad());
        }
        bytes.push(u8::from_str_radix(digits, 16).map_err(|_| bad())?);
        bytes.extend_from_slice(rest.as_bytes());
    }
    String::from_utf8(bytes).map_err(|_| bad())
}

fn path_bytes(path: &Path) -> &[u8] {
    path.as_os_str().as_encoded_bytes()
}
