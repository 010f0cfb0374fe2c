//! The notices that accompany a successful command: its side effects, and the next step.

use replicator::io::AdminCommand;
use replicator::types::NodeId;

use super::Commands;

impl Commands {
    /// Returns the notice for a command that has just succeeded.
    pub(super) fn notice_after(&self, command: AdminCommand) -> Option<String> {
        match command {
            AdminCommand::Drop { peer, .. } => Some(self.drop_notice(peer)),
            AdminCommand::RemoveVolume { volume, .. } => Some(format!(
                "remove {volume} from the config file on every node; store files are kept with the suffix .removed"
            )),
            _ => None,
        }
    }

    /// Describes the redundancy that is left without the dropped node.
    fn drop_notice(&self, dropped: NodeId) -> String {
        let snapshot = self.cx.snapshot();
        let rest = self
            .cx
            .quorum(&snapshot)
            .after_drop(dropped)
            .with_all_present();
        let nodes = snapshot
            .view
            .peers
            .iter()
            .map(|peer| peer.node)
            .chain([self.cx.own_id()]);
        let (name, witnesses) = (self.cx.name_of(dropped), rest.witnesses());
        let tolerance = match rest.may_fail(&Vec::from_iter(nodes)) {
            0 => "I/O stops if one of them fails".to_owned(),
            n => format!("{n} of them may fail"),
        };
        format!(
            "{name} no longer counts: {} data nodes and {witnesses} witnesses are left, and {tolerance}; to undo this, run replctl return {name}",
            rest.votes().all - witnesses,
        )
    }

    /// Returns a warning if disconnecting `peer` would cost this node its quorum.
    pub(super) fn disconnect_notice(&self, peer: NodeId) -> Option<String> {
        let snapshot = self.cx.snapshot();
        let rest = self.cx.quorum(&snapshot).without(|node| node == peer);
        let (kind, count) = if rest.keeps_lease() {
            ("data nodes", rest.copies())
        } else {
            ("nodes", rest.votes())
        };
        let (left, all, needed) = (count.present, count.all, count.needed());
        (snapshot.view.quorum && !rest.suffices_for(self.cx.own_id())).then(|| {
            let name = self.cx.name_of(peer);
            format!(
                "without {name} this node reaches {left} of the {all} {kind} that count: the quorum of {needed} is lost; \
                 run replctl connect {name} to restore it"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use replicator::view::{ConnectionState, Membership, Role};

    use super::*;
    use crate::control::testing::{Bench, peer};

    #[test]
    fn after_a_drop_the_smaller_margin_of_votes_and_of_copies_counts() {
        let bench = Bench::new(2);
        for (copies, witnesses, drop_after_ms, words) in [
            (
                2,
                1,
                3000,
                "2 data nodes and 1 witnesses are left, and 1 of them",
            ),
            (
                2,
                2,
                0,
                "2 data nodes and 2 witnesses are left, and I/O stops",
            ),
            (
                3,
                2,
                3000,
                "3 data nodes and 2 witnesses are left, and 1 of them",
            ),
            (
                5,
                0,
                3000,
                "5 data nodes and 0 witnesses are left, and 2 of them",
            ),
        ] {
            bench.configure(|config| config.policy.drop_after_ms = drop_after_ms);
            // The dropped node is the first peer, and this node has a copy.
            let roles = [
                vec![Role::Secondary; copies],
                vec![Role::Witness; witnesses],
            ]
            .concat();
            bench.publish(|snapshot| {
                (snapshot.view.role, snapshot.view.membership) = (Role::Primary, Membership::Full);
                snapshot.view.primary = Some(NodeId(0));
                snapshot.view.peers = (1..)
                    .zip(roles)
                    .map(|(node, role)| peer(node, role))
                    .collect();
            });
            let notice = Commands::new(&bench.cx).drop_notice(NodeId(1));
            assert!(notice.contains(words), "{notice}");
        }
    }

    #[test]
    fn a_disconnect_warns_only_a_node_that_has_a_quorum_to_lose() {
        let bench = Bench::new(3);
        for (quorum, third, warns) in [
            (true, ConnectionState::Connected, false),
            (true, ConnectionState::Connecting, true),
            (false, ConnectionState::Connecting, false),
        ] {
            let mut peers = [1, 2].map(|node| peer(node, Role::Secondary));
            peers[1].connection = third;
            bench
                .publish(|s| (s.view.quorum, s.view.peers) = (quorum, peers.into_iter().collect()));
            assert_eq!(
                Commands::new(&bench.cx)
                    .disconnect_notice(NodeId(1))
                    .is_some(),
                warns
            );
        }
    }

    #[test]
    fn a_disconnect_counts_the_vote_of_a_dropped_node() {
        let bench = Bench::new(3);
        for (witness, warns) in [
            (ConnectionState::Connected, false),
            (ConnectionState::Connecting, true),
        ] {
            let mut peers = [peer(1, Role::Secondary), peer(2, Role::Witness)];
            (peers[0].membership, peers[1].connection) = (Membership::Dropped, witness);
            bench.publish(|s| {
                (s.view.primary, s.view.membership) = (Some(NodeId(0)), Membership::Full);
                (s.view.quorum, s.view.peers) = (true, peers.into_iter().collect());
            });
            let notice = |node| Commands::new(&bench.cx).disconnect_notice(NodeId(node));
            assert_eq!((notice(1).is_some(), notice(2)), (warns, None));
        }
    }
}
