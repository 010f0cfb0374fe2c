//! The steps that an update leaves to the admin. `replctl check` prints them.

use repl_cluster::admin::Problem;
use repl_cluster::admin::{Code, Connection, Status};
use replicator::wire::hello::LEVEL_MIN;

/// A step that has no remedy yet.
pub fn new(reason: impl Into<String>) -> Problem {
    Problem::warning(Code::UpdateStep, reason)
}

/// A step that one shell line on this host completes.
pub fn run(reason: impl Into<String>, command: impl Into<String>) -> Problem {
    new(reason).run("complete the update", command)
}

/// Returns the connected peers of a running node that the installed `repld` would refuse.
pub fn refused_peers(status: &Status) -> impl Iterator<Item = &str> {
    let refused = status.peers.iter().filter(|peer| {
        peer.connection == Connection::Connected
            && peer.feature_level.is_some_and(|level| level < LEVEL_MIN)
    });
    refused.map(|peer| peer.name.as_str())
}

/// The step for one of those peers. It has to come before the restart of any other node.
pub fn update_first(peer: &str) -> Problem {
    new(format!(
        "{peer} runs a version before 0.5.0, and the installed repld would refuse it"
    ))
    .fix(format!(
        "update {peer} to 0.7.0 first, before you restart any other node"
    ))
}

#[cfg(test)]
mod tests {
    use repl_cluster::admin::Role;

    use super::*;

    #[test]
    fn only_a_connected_peer_below_level_8_is_refused_whatever_its_role() {
        for (role, connection, level, is_refused) in [
            (Role::Secondary, Connection::Connected, Some(7), true),
            (Role::Witness, Connection::Connected, Some(3), true),
            (Role::Witness, Connection::Connected, Some(8), false),
            (Role::Secondary, Connection::Connected, None, false),
            (Role::Unknown, Connection::Connecting, Some(0), false),
        ] {
            let mut status = repl_testing::example_status();
            let peer = &mut status.peers[0];
            (peer.role, peer.connection, peer.feature_level) = (role, connection, level);
            let expected = Vec::from_iter(is_refused.then_some("pbx-b"));
            assert_eq!(
                Vec::from_iter(refused_peers(&status)),
                expected,
                "{role}, {level:?}"
            );
        }
    }
}
