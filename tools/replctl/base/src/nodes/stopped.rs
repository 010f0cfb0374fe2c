//! Passes on an operator's confirmation that a peer is off.

use std::time::Duration;

use repl_cluster::admin::client::status_of;
use repl_cluster::admin::protocol::Request;
use repl_cluster::config::{Config, Node};

use super::queries::{is_connected, remote_report};
use super::send::send;
use crate::Failure;
use crate::system::programs::wait_until;

/// How long a connection may outlast the power of its peer.
const CONNECTION_WAIT: Duration = Duration::from_secs(90);

/// `repld` refuses while it has a connection to the peer, and a power cut closes none. So this waits
/// for the time-out of the connection, unless the peer answers.
pub fn confirm(config: &Config, node: &Node, peer: &str) -> Result<(), Failure> {
    let answers = || {
        config
            .node(peer)
            .is_ok_and(|(_, to)| remote_report(config, node, to).is_some())
    };
    wait_until(CONNECTION_WAIT, || {
        !status_of(node).is_ok_and(|status| is_connected(&status, peer)) || answers()
    });
    send(node, &Request::ConfirmStopped { peer: peer.into() })
}
