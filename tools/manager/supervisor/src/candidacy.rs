//! Decides when this node requests a promotion or a demotion (A7, A8).

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::time::Streak;
use crate::{Action, Moment, NodeView, Observation, Phase};

/// The minimum interval between two requests of one kind.
const RETRY: Duration = Duration::from_millis(500);
/// The time-out of a promotion, apart from its round trips. A promotion that times out starts over,
/// so this must cover several syncs of a slow witness.
const PROMOTE_TIMEOUT: Duration = Duration::from_secs(60);
/// The leases that are added to that time-out for the round trips to a far witness.
const PROMOTE_LEASES: u32 = 3;
/// How long a node gives the other nodes priority after its service has failed.
pub(crate) const REST: Duration = Duration::from_secs(30);
/// The leases after which such a node requests promotion anyway.
const REST_LEASES: u32 = 5;
/// The leases that a Primary gets to reconnect after an outage that also cut this node off.
const RECONNECT_LEASES: u32 = 2;
/// The returns in quick succession after which a `repld` that keeps exiting loses its priority.
const RETURNS_MAX: u32 = 5;
/// A return within this time of the previous one follows it quickly.
const RETURN_WINDOW: Duration = Duration::from_secs(30);

impl NodeView {
    /// Whether a promotion would not have to wait for a lease or for a majority.
    pub(crate) fn is_vacant(&self) -> bool {
        !self.is_primary && self.has_quorum && self.lease_left == Some(Duration::ZERO)
    }
}

/// The serialized names are part of [`crate::Memory`].
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Candidacy {
    /// The last known Primary.
    former: Option<String>,
    /// Until this time the service is not started, and other nodes have priority.
    not_before: Moment,
    /// The time of the last heartbeat of another node.
    #[serde(skip)]
    heard_at: Moment,
    #[serde(skip)]
    eligibility: Streak,
    #[serde(skip)]
    promote_at: Moment,
    #[serde(skip)]
    demote_at: Moment,
    /// Since when no request has been open.
    #[serde(skip)]
    settled_at: Option<Moment>,
    #[serde(skip)]
    last_return: Option<Return>,
}

/// A promotion after an exit of `repld`.
#[derive(Clone, Copy)]
struct Return {
    exited_epoch: u64,
    at: Moment,
    /// The returns that came quickly before this one.
    earlier: u32,
}

impl Candidacy {
    pub(crate) fn follow(&mut self, seen: &Observation) {
        let is_open = seen.is_promoting || seen.is_demoting;
        self.settled_at = (!is_open).then(|| self.settled_at.unwrap_or(seen.now));
        let Some(node) = seen.node.as_ref().filter(|node| node.primary.is_some()) else {
            return;
        };
        self.former.clone_from(&node.primary);
        if let Some(left) = node.lease_left.filter(|left| !left.is_zero()) {
            self.heard_at = node.at.after(left).before(node.lease);
        }
    }

    pub(crate) fn timers(&self) -> [Option<Moment>; 4] {
        [
            Some(self.not_before),
            Some(self.promote_at),
            Some(self.demote_at),
            self.eligibility.timer(),
        ]
    }

    pub(crate) fn former(&self) -> Option<&str> {
        self.former.as_deref()
    }

    pub(crate) fn has_open_request(&self) -> bool {
        self.settled_at.is_none()
    }

    /// Whether a status that was requested at this time reflects all requests.
    pub(crate) fn is_settled_at(&self, at: Moment) -> bool {
        self.settled_at.is_some_and(|settled| at >= settled)
    }

    pub(crate) fn rest_until(&mut self, end: Moment) {
        self.not_before = end;
    }

    pub(crate) fn rests(&self, now: Moment) -> bool {
        now < self.not_before
    }

    /// Whether the Primary may only seem dead, because this node was cut off too (A8).
    pub(crate) fn was_cut_off(&self, node: &NodeView) -> bool {
        let Some(contact) = node.contact else {
            return false;
        };
        let is_recent =
            node.at.before(contact) > self.heard_at && contact < RECONNECT_LEASES * node.lease;
        let may_have_calls = node.peers.iter().any(|peer| {
            self.former().is_none_or(|former| former == peer.name)
                && peer
                    .report
                    .as_ref()
                    .is_none_or(|report| report.phase != Phase::Stopped)
        });
        (contact.is_zero() || is_recent) && may_have_calls && !planted!(NoWaitAfterOutage)
    }

    /// Records this node's place in the order of promotion, if it has one. Returns whether the node
    /// has waited one lease for each node before it.
    pub(crate) fn is_due(&mut self, place: Option<u32>, lease: Duration, now: Moment) -> bool {
        let leases = place.unwrap_or(0) + if self.rests(now) { REST_LEASES } else { 0 };
        self.eligibility.lasts(place.is_some(), leases * lease, now)
    }

    /// Whether the node may be promoted out of turn, after the exit of its `repld` (A7).
    pub(crate) fn may_return(&mut self, exited_epoch: u64, now: Moment) -> bool {
        let earlier = match self.last_return {
            Some(last) if last.exited_epoch == exited_epoch => return last.earlier < RETURNS_MAX,
            Some(last) if now.since(last.at) < RETURN_WINDOW => last.earlier + 1,
            _ => 0,
        };
        self.last_return = Some(Return {
            exited_epoch,
            at: now,
            earlier,
        });
        earlier < RETURNS_MAX
    }

    /// Returns the request for a promotion, unless the previous request is open or too recent.
    pub(crate) fn promote(&mut self, node: &NodeView, now: Moment) -> Option<Action> {
        if self.has_open_request() || now < self.promote_at {
            return None;
        }
        (self.promote_at, self.not_before, self.settled_at) = (now.after(RETRY), now, None);
        Some(Action::Promote(
            PROMOTE_TIMEOUT + PROMOTE_LEASES * node.lease,
        ))
    }

    /// Returns the request for a demotion, unless the previous one is open or too recent.
    pub(crate) fn demote(&mut self, seen: &Observation) -> Option<Action> {
        if seen.is_demoting || seen.now < self.demote_at {
            return None;
        }
        (self.demote_at, self.settled_at) = (seen.now.after(RETRY), None);
        Some(Action::Demote)
    }
}
