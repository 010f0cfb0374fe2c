//! Fuzzes the parser for NBD URIs.

use repl_cluster::nbd_client::Uri;

/// Parses the input as a URI, and checks that it survives a round trip.
pub fn check(input: &[u8]) {
    let Ok(text) = std::str::from_utf8(input) else {
        return;
    };
    match text.parse::<Uri>() {
        Ok(uri) => assert_eq!(uri.to_string().parse(), Ok(uri)),
        Err(error) => crate::assert_readable(&error.to_string()),
    }
}

/// Returns a URI of each kind.
pub fn seeds() -> Vec<Vec<u8>> {
    let uris = [
        Uri::unix("db", "/run/replicator/pbx 1/nbd.sock"),
        Uri::tcp("db", "::1", 10809),
        Uri::tcp("", "localhost", 1),
    ];
    uris.map(|uri| uri.to_string().into_bytes()).to_vec()
}
