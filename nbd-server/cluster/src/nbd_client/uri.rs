//! NBD URIs, limited to the forms that our servers need.

use std::fmt;
use std::path::{Path, PathBuf};

use crate::config::uri_escape;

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

fn path_bytes(path: &Path) -> &[u8] {
    path.as_os_str().as_encoded_bytes()
}
