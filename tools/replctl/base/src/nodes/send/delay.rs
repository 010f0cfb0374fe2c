//! Shows on a terminal why a slow command is still waiting.

use std::io::IsTerminal;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::Duration;

use repl_cluster::admin::client::Client;
use repl_cluster::admin::{Connection, Status};
use repl_cluster::config::Node;

use crate::nodes::queries::report_within;

/// How long a command runs before its delay is explained, and how often that is updated.
const PERIOD: Duration = Duration::from_secs(2);

/// Explains the delay on stderr until the returned value is dropped. Scripts get no such lines;
/// they read the reason from the error at the time-out.
pub fn explain(node: &Node) -> Option<Sender<()>> {
    if !std::io::stderr().is_terminal() {
        return None;
    }
    let (guard, ended) = mpsc::channel();
    let node = node.clone();
    std::thread::spawn(move || {
        let mut shown = None;
        while ended.recv_timeout(PERIOD) == Err(RecvTimeoutError::Timeout) {
            let client = Client::connect_to(&node).ok();
            let cause = match client.and_then(|mut client| report_within(&mut client, PERIOD)) {
                Some(report) => cause(&report),
                None => Some("repld does not answer".to_owned()),
            };
            if let Some(text) = cause.as_ref().filter(|_| cause != shown) {
                // The escape sequence clears the spinner's line.
                let text = crate::text::line(text);
                crate::text::styled_to_stderr(&format!(
                    "\r\x1b[2Kreplctl: still waiting: {text}\n"
                ));
            }
            shown = cause;
        }
    });
    Some(guard)
}

fn cause(status: &Status) -> Option<String> {
    let peers = status.peers.iter();
    let absent = peers.filter(|peer| peer.connection != Connection::Connected);
    let absent: Vec<_> = absent.map(|peer| peer.name.as_str()).collect();
    if absent.is_empty() {
        return Some(status.health_reason.clone()).filter(|reason| !reason.is_empty());
    }
    Some(format!("no connection to {}", absent.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn absent_peers_explain_a_delay_before_the_health_does() {
        let mut status = repl_testing::example_status();
        status.peers[0].connection = Connection::StandAlone;
        assert_eq!(cause(&status).unwrap(), "no connection to pbx-b, pbx-c");
        status
            .peers
            .iter_mut()
            .for_each(|peer| peer.connection = Connection::Connected);
        assert_eq!(cause(&status).unwrap(), status.health_reason);
        status.health_reason.clear();
        assert_eq!(cause(&status), None);
    }
}
