//! Opens a TCP connection to a node, which may have a host name with several addresses.

use std::io;
use std::time::Duration;

use crate::config::Node;
use crate::control::Shared;
use crate::control::runtime::{self, Socket};
use crate::net;

/// How long the first lookup of a name is awaited. A later attempt uses a result that comes late.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// How long each of several addresses is tried. It allows for one retransmission.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(2);

impl Shared {
    /// Connects to the node. The caller sets the time limit.
    pub(super) async fn connect(
        &self,
        node: &Node,
        segment_bytes: Option<u32>,
    ) -> io::Result<Socket> {
        if node.host_name.is_none() {
            return Socket::new(runtime::connect(node.address, segment_bytes).await?);
        }
        let named = node.clone();
        let lookup = self
            .worker
            .run(move || net::resolve(&named, LOOKUP_TIMEOUT));
        let (addresses, mut first_error) = (lookup.await??, None);
        let timeout = ADDRESS_TIMEOUT.max(self.config().policy.round_trip_max());
        for &address in &addresses {
            let attempt = runtime::connect(address, segment_bytes);
            let result = match addresses.len() {
                1 => attempt.await,
                _ => tokio::time::timeout(timeout, attempt)
                    .await
                    .unwrap_or_else(|late| Err(late.into())),
            };
            match result {
                Ok(stream) => return Socket::new(stream),
                Err(error) => {
                    net::note_failure(node, address);
                    first_error.get_or_insert(error);
                }
            }
        }
        Err(first_error.expect("a node has an address"))
    }
}
