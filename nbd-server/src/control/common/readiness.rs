//! Decides how long a command waits until the peers that it needs are connected.
//!
//! The core refuses such a command at once. A script that starts a node and sends the next command
//! straight away would then fail, although the command works a second later.

use std::time::Duration;

use quorum::Quorum;
use replicator::io::AdminCommand;
use replicator::meta::volumes::Volumes;
use replicator::types::NodeId;
use replicator::view::{
    ConnectionState, DiskState, Membership, PeerView, ReplicationState, Role, View,
};

/// How often the snapshot is read.
pub(crate) const POLL: Duration = Duration::from_millis(20);
/// The longest wait for a state that either changes with a peer's next message or does not change
/// at all.
pub(crate) const BRIEF: Duration = Duration::from_secs(3);
/// The least time that a delayed command gets for its own work, if its time-out was that long.
pub(crate) const WORK_MIN: Duration = Duration::from_secs(1);

/// How long a command is worth delaying.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Delay {
    None,
    Brief,
    UntilTimeout,
}

pub(super) fn delay(
    command: AdminCommand,
    view: &View,
    quorum: &Quorum<NodeId>,
    volumes: &Volumes,
) -> Delay {
    let for_peers = |needed: &dyn Fn(&PeerView) -> bool| {
        let delays = || view.peers.iter().filter(|p| needed(p)).map(peer_delay);
        let mut longest_first = [Delay::UntilTimeout, Delay::Brief].into_iter();
        let longest = longest_first.find(|delay| delays().any(|other| other == *delay));
        longest.unwrap_or(Delay::None)
    };
    let for_members = || for_peers(&|p| quorum.is_member(p.node));
    let size_of = |name: &str| volumes.find(name).map(|(_, volume)| volume.bytes);
    match command {
        AdminCommand::Invalidate { insists: false, .. }
            if view.role == Role::Secondary && view.primary.is_none() =>
        {
            match for_peers(&|_| true) {
                Delay::UntilTimeout if view.peers.iter().all(|p| p.apart.is_none()) => {
                    Delay::UntilTimeout
                }
                _ => Delay::Brief,
            }
        }
        // Only the Primary accepts the remaining commands.
        _ if !view.serving => Delay::None,
        AdminCommand::Replace { peer, .. } => for_peers(&|p| p.node == peer),
        AdminCommand::RaiseLevel { .. } => for_peers(&|p| p.membership != Membership::Out),
        AdminCommand::Drop { peer, .. } if !quorum.can_drop(peer) => {
            for_peers(&|p| p.node != peer && quorum.is_voter(p.node))
        }
        AdminCommand::Resize { volume, bytes, .. }
        | AdminCommand::AddVolume { volume, bytes, .. }
            if size_of(&volume) != Some(bytes) =>
        {
            for_members()
        }
        AdminCommand::RemoveVolume { .. } => for_members(),
        _ => Delay::None,
    }
}

/// How long it may take until a peer is connected and has reported its state.
fn peer_delay(peer: &PeerView) -> Delay {
    let has_reported = match peer.role {
        // The view does not show whether a witness that is not being fed has reported.
        Role::Witness => peer.replication == ReplicationState::Established,
        _ => peer.disk_state != DiskState::DUnknown,
    };
    match peer.connection {
        ConnectionState::Connecting => Delay::UntilTimeout,
        ConnectionState::Connected if !has_reported => Delay::Brief,
        // A peer from another history reconnects shortly after it was invalidated.
        ConnectionState::StandAlone if peer.apart.is_some() => Delay::Brief,
        ConnectionState::Connected | ConnectionState::StandAlone => Delay::None,
    }
}

#[cfg(test)]
mod tests {
    use replicator::next_step::NextStep;

    use super::*;
    use replicator::types::Time;
    use replicator::view::Diagnosis;

    use crate::control::testing::peer;
    use crate::fixtures::Site;

    fn delay(command: AdminCommand, view: &View, volumes: &Volumes) -> Delay {
        let quorum = Quorum::of_view(NodeId(0), view, &Diagnosis::default(), true);
        super::delay(command, view, &quorum, volumes)
    }

    /// Returns the delay on a Primary that is connected to node 1, and not to node 2.
    fn delay_with(command: AdminCommand, absent: (Role, Membership)) -> Delay {
        let mut view = View {
            serving: true,
            ..View::default()
        };
        view.peers
            .extend([peer(1, Role::Secondary), peer(2, absent.0)]);
        view.peers[0].disk_state = DiskState::UpToDate;
        (view.peers[1].connection, view.peers[1].membership) =
            (ConnectionState::Connecting, absent.1);
        delay(command, &view, &Site::new("a").volumes())
    }

    const APART: (&str, NextStep) = ("another history", NextStep::DiscardOneHistory);

    #[test]
    fn a_command_waits_only_for_the_peers_that_it_needs() {
        let (deadline, volume) = (Time(0), "db".try_into().unwrap());
        let resize = |bytes| AdminCommand::Resize {
            volume,
            bytes,
            deadline,
        };
        let replace = |node| AdminCommand::Replace {
            peer: NodeId(node),
            deadline,
        };
        let drop = |node| AdminCommand::Drop {
            peer: NodeId(node),
            deadline,
        };
        let upgrade = AdminCommand::RaiseLevel { deadline };
        let (member, witness) = (
            (Role::Unknown, Membership::Full),
            (Role::Witness, Membership::Full),
        );
        let (dropped, out) = (
            (Role::Unknown, Membership::Dropped),
            (Role::Unknown, Membership::Out),
        );
        for (command, absent, waits) in [
            (resize(64 << 20), member, false),
            (resize((64 << 20) + 4096), member, true),
            (resize(1 << 30), witness, false),
            (resize(1 << 30), dropped, false),
            (replace(1), member, false),
            (replace(2), out, true),
            (drop(1), member, true),
            (drop(1), dropped, true),
            (drop(1), out, false),
            (drop(2), member, false),
            (upgrade, dropped, true),
            (upgrade, out, false),
        ] {
            let expected = if waits {
                Delay::UntilTimeout
            } else {
                Delay::None
            };
            assert_eq!(
                delay_with(command, absent),
                expected,
                "{command:?}, {absent:?}"
            );
        }
    }

    #[test]
    fn a_peer_is_awaited_briefly_until_it_has_reported_or_while_it_is_apart() {
        type Change = fn(&mut PeerView);
        let cases: [(Role, Change, Delay); 6] = [
            (Role::Secondary, |_| (), Delay::Brief),
            (
                Role::Secondary,
                |p| p.disk_state = DiskState::Outdated,
                Delay::None,
            ),
            (
                Role::Witness,
                |p| p.disk_state = DiskState::Diskless,
                Delay::Brief,
            ),
            (
                Role::Witness,
                |p| p.replication = ReplicationState::Established,
                Delay::None,
            ),
            (
                Role::Secondary,
                |p| p.connection = ConnectionState::StandAlone,
                Delay::None,
            ),
            (
                Role::Secondary,
                |p| (p.connection, p.apart) = (ConnectionState::StandAlone, Some(APART)),
                Delay::Brief,
            ),
        ];
        for (role, change, expected) in cases {
            let mut peer = peer(1, role);
            change(&mut peer);
            assert_eq!(peer_delay(&peer), expected, "{peer:?}");
        }
    }

    #[test]
    fn the_longest_delay_counts_and_only_an_invalidation_waits_on_a_secondary() {
        let (deadline, volumes) = (Time(0), Site::new("a").volumes());
        let remove = AdminCommand::RemoveVolume {
            volume: "db".try_into().unwrap(),
            deadline,
        };
        let invalidate = |insists| AdminCommand::Invalidate { deadline, insists };
        let delays = |view: &View| {
            [remove, invalidate(false), invalidate(true)].map(|c| delay(c, view, &volumes))
        };
        let mut view = View {
            serving: true,
            role: Role::Primary,
            ..View::default()
        };
        view.peers
            .extend([1, 2].map(|node| peer(node, Role::Secondary)));
        view.peers[1].connection = ConnectionState::Connecting;
        assert_eq!(
            delays(&view),
            [Delay::UntilTimeout, Delay::None, Delay::None]
        );
        (view.serving, view.role) = (false, Role::Secondary);
        assert_eq!(
            delays(&view),
            [Delay::None, Delay::UntilTimeout, Delay::None]
        );
        view.peers[0].apart = Some(APART);
        assert_eq!(delays(&view), [Delay::None, Delay::Brief, Delay::None]);
        view.primary = Some(NodeId(1));
        assert_eq!(delays(&view), [Delay::None; 3]);
    }
}
