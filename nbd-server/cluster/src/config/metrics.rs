//! The endpoint of the optional `[metrics]` table.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;

use sha2::{Digest, Sha256};

/// A metrics endpoint. Only one with a token is open to the network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MetricsListen {
    /// Plain HTTP on a loopback address.
    Tcp(SocketAddr),
    /// HTTPS, for clients that send the token.
    Tls(SocketAddr, TokenHash),
    /// Plain HTTP on a Unix socket.
    Unix(PathBuf),
}

/// The SHA-256 of a bearer token. The token is random, so its hash is no secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TokenHash([u8; 32]);

impl TokenHash {
    /// Returns a new token with 256 random bits.
    ///
    /// # Errors
    /// Fails if the system provides no random bytes.
    pub fn new_token() -> Result<String, getrandom::Error> {
        let mut bytes = [0; 32];
        getrandom::fill(&mut bytes)?;
        Ok(hex::encode(bytes))
    }

    /// Hashes a token.
    pub fn of(token: &str) -> Self {
        Self(Sha256::digest(token).into())
    }

    /// Parses 64 hexadecimal digits.
    pub(super) fn parse(text: &str) -> Option<Self> {
        hex::decode(text).ok()?.try_into().ok().map(Self)
    }
}

impl fmt::Display for TokenHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    fn config(listen: &str, token: Option<&str>) -> Result<Config, String> {
        let token = token.map(|hash| format!("token_sha256 = '{hash}'"));
        let text = format!(
            "resource = 'r'\njournal = {{ size = '16MiB' }}\nvolume = [{{ name = 'db', size = '1MiB' }}]\n\
             [[node]]\nname = 'a'\naddress = '127.0.0.1:1'\ndata_dir = '/d'\nrun_dir = '/r'\n\
             [metrics]\nlisten = '{listen}'\n{}",
            token.unwrap_or_default()
        );
        Config::parse("r.toml".as_ref(), &text).map_err(|error| error.to_string())
    }

    #[test]
    fn a_token_turns_tls_on_and_is_needed_for_the_network() {
        // The value is from sha256sum.
        let hash = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        for listen in ["0.0.0.0:9783", "[::]:9783", "127.0.0.1:9783"] {
            let expected = MetricsListen::Tls(listen.parse().unwrap(), TokenHash::of("abc"));
            assert_eq!(
                config(listen, Some(hash)).unwrap().nodes[0].metrics_listen,
                Some(expected)
            );
        }
        for (listen, token, remedy) in [
            ("0.0.0.0:9783", None, "replctl certs metrics"),
            ("10.0.0.1:9783", Some(hash), "0.0.0.0:9783"),
            ("/run/m.sock", Some(hash), "0.0.0.0:9783"),
            ("0.0.0.0:9783", Some(&hash[2..]), "64 hexadecimal digits"),
        ] {
            let error = config(listen, token).unwrap_err();
            assert!(error.contains(remedy), "{error}");
        }
    }
}
