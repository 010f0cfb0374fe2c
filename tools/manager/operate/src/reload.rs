//! Asks this host's `repld` for a reload, or for its preview.

use repl_cluster::admin::ExitCode;
use repl_cluster::admin::client::{Client, ClientError};
use repl_cluster::admin::protocol::{Request, Response};
use repl_cluster::config::Node;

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
