//! The state of the other Secondaries, as the Primary sees it.
//!
//! Secondaries exchange no data, so one cannot tell whether another is up to date. The result is only
//! displayed.

use repl_cluster::admin::{Connection, PeerStatus, Replication, Role, Status};

/// Fills in the state of the other nodes that both this node and its Primary are connected to.
pub(super) fn complete(own: &mut Status, primary: &Status) {
    let is_current = primary.role == Role::Primary && primary.epoch == own.epoch;
    if !is_current || own.primary.as_ref() != Some(&primary.node) {
        return;
    }
    let is_connected = |peer: &PeerStatus| peer.connection == Connection::Connected;
    for peer in own.peers.iter_mut().filter(|peer| is_connected(peer)) {
        let mut seen = primary.peers.iter();
        let Some(seen) = seen.find(|seen| seen.name == peer.name && is_connected(seen)) else {
            continue;
        };
        peer.replication = match seen.replication {
            // The resync does not come from this node.
            Replication::SyncSource => Replication::Behind,
            other => other,
        };
        peer.disk_state = seen.disk_state;
        peer.behind_bytes = seen.behind_bytes;
        peer.sync_percent = seen.sync_percent;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::example;
    use repl_cluster::admin::DiskState;

    type Change = fn(&mut Status, &mut Status);

    /// Returns how the Secondary `pbx-c` shows `pbx-b`, which the Primary is resyncing. `change` gets
    /// the statuses of `pbx-c` and of the Primary.
    fn shown(change: Change) -> (Replication, DiskState, Option<u64>) {
        let (mut own, mut primary) = (example(), example());
        (own.node, own.role) = ("pbx-c".into(), Role::Secondary);
        own.peers[0].replication = Replication::Off;
        let seen = &mut primary.peers[0];
        (seen.replication, seen.disk_state) = (Replication::SyncSource, DiskState::Outdated);
        seen.behind_bytes = Some(4096);
        change(&mut own, &mut primary);
        complete(&mut own, &primary);
        let peer = &own.peers[0];
        (peer.replication, peer.disk_state, peer.behind_bytes)
    }

    #[test]
    fn only_the_primary_of_this_node_s_term_speaks_for_a_connected_sibling() {
        assert_eq!(
            shown(|_, _| ()),
            (Replication::Behind, DiskState::Outdated, Some(4096))
        );
        let changes: [Change; 8] = [
            |_, primary| primary.role = Role::Secondary,
            |_, primary| primary.epoch -= 1,
            |_, primary| primary.epoch += 1,
            |_, primary| primary.node = "pbx-d".into(),
            |_, primary| primary.peers[0].name = "pbx-d".into(),
            |_, primary| primary.peers[0].connection = Connection::Connecting,
            |own, _| own.primary = None,
            |own, _| own.peers[0].connection = Connection::StandAlone,
        ];
        for (number, change) in changes.into_iter().enumerate() {
            assert_eq!(
                shown(change),
                (Replication::Off, DiskState::UpToDate, Some(0)),
                "{number}"
            );
        }
    }
}
