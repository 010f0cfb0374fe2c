//! Asks this host's `repld` for a reload, or for its preview.

use nbd_server::admin::ExitCode;
use nbd_server::admin::client::{Client, ClientError};
use nbd_server::config::Node;
use nbd_server::internal::admin::{Request, Response};

/// Sends the request that `with` builds. `may_lose` names the peers that the new config need not
/// reach.
///
/// Version 0.7.0 refuses a request with such peers, and tests no peer. So they are sent only after a
/// refusal for a peer.
pub fn request(
    node: &Node,
    may_lose: &[String],
    with: impl Fn(Vec<String>) -> Request,
) -> Result<Response, ClientError> {
    let ask = |may_lose| Client::connect_to(node)?.request(&with(may_lose));
    match ask(Vec::new())? {
        Response::Error(error) if error.code == ExitCode::NoQuorum && !may_lose.is_empty() => {
            ask(may_lose.to_vec())
        }
        answer => Ok(answer),
    }
}
