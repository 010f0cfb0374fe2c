//! Predicts what the core can do without some of its nodes.
//!
//! Every verdict, refusal and warning counts votes and copies here. The rules are those of
//! `docs/internals/protocol.md`. The crate needs no part of `repld`, so that the simulator's
//! `scenarios/predictions.rs` can compare the two.
//!
//! The input is the [`Membership`] that a status shows, because nodes of all versions send it. That
//! word hides the former disks of a node that was created again, and whether a dropped node still
//! votes. So [`Quorum::with_shares`] corrects it for a node that reports the core's own count. A
//! pending change counts as complete.

#![forbid(unsafe_code)]

pub mod fence_agents;
pub mod power_fence;

use replicator::meta::config::majority;
use replicator::status::{ConnectionState, Membership, Role};
use replicator::types::NodeId;
use replicator::view::votes::Share;
use replicator::view::{Diagnosis, View};

/// The most that a node can contribute now. Its membership decides whether that counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    /// The node is not reached, or cannot store a vote.
    Absent,
    /// The node can vote, but acknowledges no write.
    Vote,
    /// The node can vote, and its copy acknowledges writes if it has one.
    Full,
}

impl From<ConnectionState> for Presence {
    fn from(connection: ConnectionState) -> Self {
        match connection {
            ConnectionState::Connected => Self::Full,
            ConnectionState::Connecting | ConnectionState::StandAlone => Self::Absent,
        }
    }
}

/// One node's part in the quorum. `N` is the caller's name or number for a node.
#[derive(Debug, Clone, Copy)]
pub struct Seat<N> {
    node: Option<N>,
    votes: bool,
    is_member: bool,
    is_dropped: bool,
    is_witness: bool,
    presence: Presence,
}

impl<N> Seat<N> {
    /// Before the first promotion there is no `membership`, and every node counts. A node that was
    /// dropped automatically keeps its vote (M6).
    pub fn new(
        node: N,
        is_witness: bool,
        membership: Option<Membership>,
        presence: Presence,
    ) -> Self {
        let is_full = membership.is_none_or(|membership| membership == Membership::Member);
        let is_dropped = membership == Some(Membership::Dropped);
        Self {
            node: Some(node),
            votes: is_full || is_dropped,
            is_member: is_full && !is_witness,
            is_dropped,
            is_witness,
            presence,
        }
    }

    /// A node that left the config file without `drop` counts as one that is down.
    #[must_use]
    pub fn unlisted(votes: bool, is_member: bool) -> Self {
        Self {
            node: None,
            votes,
            is_member,
            is_dropped: false,
            is_witness: !is_member,
            presence: Presence::Absent,
        }
    }
}

/// The ways in which a Primary can continue with fewer nodes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Rules {
    /// The policy lets a Primary drop a lost member (M6).
    pub may_drop: bool,
    /// The Primary would need no votes as the only member (O1).
    pub may_continue_alone: bool,
    /// The Primary needs no votes now (O1).
    pub is_exempt: bool,
}

/// A count of the voters, or of the members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Count {
    /// The nodes that contribute now.
    pub present: usize,
    /// The nodes that count.
    pub all: usize,
}

impl Count {
    /// The size of a majority.
    #[must_use]
    pub fn needed(self) -> usize {
        majority(self.all)
    }

    /// Whether the present nodes are a majority.
    #[must_use]
    pub fn is_majority(self) -> bool {
        self.present >= self.needed()
    }
}

/// The nodes that count, and those of them that are present.
#[derive(Debug, Clone)]
pub struct Quorum<N> {
    seats: Vec<Seat<N>>,
    primary: Option<N>,
    rules: Rules,
    /// Whether one of two voters hands over its vote when it stops cleanly (F4).
    hands_over: bool,
}

impl Quorum<NodeId> {
    /// The quorum as the core of node `me` sees it. Each connected peer is fully present.
    #[must_use]
    pub fn of_view(me: NodeId, view: &View, diagnosis: &Diagnosis, may_drop: bool) -> Self {
        let own = (me, view.role, view.membership, Presence::Full);
        let peers = view.peers.iter();
        let peers = peers.map(|p| (p.node, p.role, p.membership, p.connection.into()));
        let listed = peers
            .chain([own])
            .map(|(node, role, membership, presence)| {
                Seat::new(node, role == Role::Witness, membership.into(), presence)
            });
        let unlisted = diagnosis.unlisted.iter();
        let unlisted = unlisted.map(|node| Seat::unlisted(node.voter, node.member));
        let rules = Rules {
            may_drop,
            may_continue_alone: diagnosis.last_host.is_available,
            is_exempt: diagnosis.last_host.is_exempt,
        };
        Self::new(listed.chain(unlisted), view.primary, rules).with_shares(&diagnosis.shares)
    }
}

impl<N: Copy + PartialEq> Quorum<N> {
    /// `seats` has one entry for each node, including the Primary.
    pub fn new(seats: impl IntoIterator<Item = Seat<N>>, primary: Option<N>, rules: Rules) -> Self {
        let mut seats = Vec::from_iter(seats);
        // One of two voters is dropped only together with its vote
        // (F2, F4). This guess is wrong if an operator has added or removed the third voter since.
        if seats.iter().filter(|seat| seat.votes).count() == 2 {
            for seat in &mut seats {
                seat.votes &= !seat.is_dropped;
            }
        }
        Self {
            seats,
            primary,
            rules,
            hands_over: false,
        }
    }

    /// Sets whether one of two voters hands over its vote when it stops cleanly (F4).
    #[must_use]
    pub fn handing_over(self, hands_over: bool) -> Self {
        Self { hands_over, ..self }
    }

    /// Replaces the guesses from the memberships with the core's list of the nodes that count. An
    /// empty list is unknown, and changes nothing.
    #[must_use]
    pub fn with_shares(mut self, shares: &[(N, Share)]) -> Self {
        if shares.is_empty() {
            return self;
        }
        for seat in self.seats.iter_mut().filter(|seat| seat.node.is_some()) {
            let found = shares.iter().find(|(node, _)| Some(*node) == seat.node);
            let share = found.map(|(_, share)| *share).unwrap_or_default();
            (seat.votes, seat.is_member) = (share.is_voter, share.is_member);
            if share.has_other_disks {
                seat.presence = Presence::Absent;
            }
        }
        self
    }

    fn changed(&self, which: impl Fn(N) -> bool, change: impl Fn(&mut Seat<N>)) -> Self {
        let mut next = self.clone();
        let seats = next.seats.iter_mut();
        seats
            .filter(|seat| seat.node.is_some_and(&which))
            .for_each(change);
        next
    }

    /// The quorum after the loss of the selected nodes, which still count.
    #[must_use]
    pub fn without(&self, is_lost: impl Fn(N) -> bool) -> Self {
        self.changed(is_lost, |seat| seat.presence = Presence::Absent)
    }

    /// The quorum once all nodes of the config file are present.
    #[must_use]
    pub fn with_all_present(&self) -> Self {
        self.changed(|_| true, |seat| seat.presence = Presence::Full)
    }

    /// The quorum after an operator's `drop`, which removes the vote too.
    #[must_use]
    pub fn after_drop(&self, node: N) -> Self {
        let remove = |seat: &mut Seat<N>| (seat.votes, seat.is_member) = (false, false);
        self.changed(|other| other == node, remove)
    }

    fn seat(&self, node: N) -> Option<&Seat<N>> {
        self.seats.iter().find(|seat| seat.node == Some(node))
    }

    /// Whether a node's vote counts.
    pub fn is_voter(&self, node: N) -> bool {
        self.seat(node).is_some_and(|seat| seat.votes)
    }

    /// Whether a node's journal counts for commits.
    pub fn is_member(&self, node: N) -> bool {
        self.seat(node).is_some_and(|seat| seat.is_member)
    }

    /// Whether a node is a member that acknowledges writes now.
    pub fn has_copy(&self, node: N) -> bool {
        let seat = self.seat(node);
        seat.is_some_and(|seat| seat.is_member && seat.presence == Presence::Full)
    }

    /// Returns the other node if only `node` and that one vote, and both are members. Only then can
    /// `confirm-stopped` replace a vote (F2, F3).
    pub fn partner_of(&self, node: N) -> Option<N> {
        let mut voters = self.seats.iter().filter(|seat| seat.votes);
        let other = voters.find(|seat| seat.node != Some(node))?;
        let is_pair = self.votes().all == 2 && self.is_member(node) && other.is_member;
        other.node.filter(|_| is_pair)
    }

    /// Counts the voters.
    pub fn votes(&self) -> Count {
        let voters = || self.seats.iter().filter(|seat| seat.votes);
        Count {
            present: voters().filter(|s| s.presence != Presence::Absent).count(),
            all: voters().count(),
        }
    }

    /// Counts the members.
    pub fn copies(&self) -> Count {
        let members = || self.seats.iter().filter(|seat| seat.is_member);
        Count {
            present: members().filter(|s| s.presence == Presence::Full).count(),
            all: members().count(),
        }
    }

    /// The number of voters without data.
    pub fn witnesses(&self) -> usize {
        let is_witness = |seat: &&Seat<N>| seat.votes && seat.is_witness;
        self.seats.iter().filter(is_witness).count()
    }

    /// Whether there are enough votes for the Primary's lease (L1, O1).
    pub fn keeps_lease(&self) -> bool {
        self.rules.is_exempt || self.votes().is_majority()
    }

    /// Whether the selected nodes include a voter, and the lease ends without them.
    pub fn needs_votes_of(&self, which: impl Fn(N) -> bool) -> bool {
        let mut voters = self.seats.iter().filter(|seat| seat.votes);
        voters.any(|seat| seat.node.is_some_and(&which)) && !self.without(which).keeps_lease()
    }

    fn has_both_majorities(&self) -> bool {
        self.votes().is_majority() && self.copies().is_majority()
    }

    /// Whether the present copies are a majority once one lost member is dropped (M6, T6). With two
    /// voters, the drop would need the acknowledgement of that member (F0).
    fn drop_suffices(&self) -> bool {
        let Count { present, all } = self.copies();
        self.rules.may_drop && self.votes().all > 2 && present >= majority(all.saturating_sub(1))
    }

    fn primary_has_copy(&self) -> bool {
        self.primary.is_some_and(|primary| self.has_copy(primary))
    }

    /// Whether the Primary commits writes, at the latest after it has dropped a lost member. A
    /// Primary whose own disk hangs cannot record a drop.
    pub fn can_commit(&self) -> bool {
        self.keeps_lease()
            && (self.copies().is_majority() || self.primary_has_copy() && self.drop_suffices())
    }

    /// Whether the present nodes are a quorum for `node`. Only a Primary can drop a lost member.
    pub fn suffices_for(&self, node: N) -> bool {
        if self.primary == Some(node) {
            self.can_commit()
        } else {
            self.has_both_majorities()
        }
    }

    /// Whether the other nodes can promote one of them when the Primary is lost (T2), and commit.
    pub fn can_fail_over(&self) -> bool {
        let rest = self.without(|node| Some(node) == self.primary);
        let copies = rest.copies();
        rest.votes().is_majority()
            && copies.present + copies.needed() > copies.all
            && (copies.is_majority() || rest.drop_suffices())
    }

    /// Whether I/O continues after the loss of the selected nodes, if need be on a new Primary.
    pub fn survives(&self, is_lost: impl Fn(N) -> bool) -> bool {
        if self.primary.is_none_or(&is_lost) {
            self.without(is_lost).can_fail_over()
        } else {
            self.without(is_lost).can_commit()
        }
    }

    /// Returns how many of `nodes`, in any combination, may fail at once.
    pub fn may_fail(&self, nodes: &[N]) -> usize {
        let is_in = |set: u32, node: N| {
            let index = nodes.iter().position(|other| *other == node);
            index.is_some_and(|index| set >> index & 1 == 1)
        };
        let survives = |count: &usize| {
            let sets = 0..1u32 << nodes.len();
            sets.filter(|set| set.count_ones() as usize == *count)
                .all(|set| self.survives(|node| is_in(set, node)))
        };
        (1..=nodes.len()).take_while(survives).count()
    }

    /// Whether a member that stops cleanly can commit its own drop, after which the Primary needs
    /// no votes (M7, O1, F4). That does not hold for a failure, or for a restart in place.
    pub fn can_release(&self, node: N) -> bool {
        let leaves_last_host = self.rules.may_continue_alone
            && self.copies().all == 2
            && self.has_copy(node)
            && self.has_both_majorities()
            && self.drop_suffices();
        leaves_last_host || self.can_hand_over(node)
    }

    /// Whether a node that stops cleanly gives its vote to the only other voter (F4).
    pub fn can_hand_over(&self, node: N) -> bool {
        self.hands_over
            && self.rules.may_drop
            && self.votes().is_majority()
            && self
                .partner_of(node)
                .is_some_and(|other| self.has_copy(other))
    }

    /// Whether the Primary can commit an operator's `drop` of a voter (M3).
    pub fn can_drop(&self, node: N) -> bool {
        self.votes().is_majority() && self.after_drop(node).has_both_majorities()
    }
}
