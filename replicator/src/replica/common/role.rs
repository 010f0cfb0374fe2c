//! A copy of the facts about this node's role, for mechanisms that must not change the role.

use super::condition::{Action, Conditions};
use crate::env::Env;
use crate::io::{AdminError, AdminResult};
use crate::memory::Memory;
use crate::types::*;
use crate::wire::frame::{Changed, Compared};

/// The Primary whose log a Secondary receives.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Upstream {
    pub(crate) conn: ConnId,
    pub(crate) node: NodeId,
    pub(crate) epoch: Epoch,
}

/// A message from the Primary that must be processed in the order of arrival.
#[derive(Debug)]
pub(crate) enum StreamItem<B> {
    Batch(B),
    /// For a resync: the last record that changed each group of blocks.
    Changed(Box<Changed>),
    /// For a resync: checksums, and the contents of the blocks that differ.
    Compared(Box<Compared>, Option<B>),
}

/// This node's role at the start of a call.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RoleView {
    /// A Secondary without a Primary.
    Idle,
    Follower(FollowerView),
    Leader(TermView),
}

/// A Secondary's progress in the Primary's log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FollowerView {
    pub(crate) upstream: Upstream,
    /// The last record that is verified to equal the Primary's.
    pub(crate) matched: Seq,
    /// The committed floor that the Primary last reported.
    pub(crate) primary_committed: Seq,
    /// The end of the Primary's log, as it last reported.
    pub(crate) primary_tail: Seq,
    /// Whether this node has all records that the Primary had at their first contact.
    pub(crate) is_caught_up: bool,
    /// Whether the Primary has demoted itself or exited.
    pub(crate) is_term_over: bool,
}

/// This node's term as Primary.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TermView {
    pub(crate) epoch: Epoch,
    pub(crate) began_at: Time,
    /// Whether the epoch record is committed. Clients are served only then (N4).
    pub(crate) is_established: bool,
    /// Whether the node was already Primary when it took this epoch. Its clients then stay attached
    /// and wait for the epoch record (T5).
    pub(crate) is_continuation: bool,
    pub(crate) is_demoting: bool,
    /// The journal position up to which the log is committed.
    pub(crate) committed_position: u64,
}

impl RoleView {
    pub(crate) fn term(self) -> Option<TermView> {
        match self {
            Self::Leader(term) => Some(term),
            Self::Idle | Self::Follower(_) => None,
        }
    }

    pub(crate) fn follower(self) -> Option<FollowerView> {
        match self {
            Self::Follower(follower) => Some(follower),
            Self::Idle | Self::Leader(_) => None,
        }
    }

    /// Whether this node has begun a term, even if the epoch record is not committed yet.
    pub(crate) fn is_leader(self) -> bool {
        self.term().is_some()
    }

    /// Whether this node has begun a term and committed its epoch record.
    pub(crate) fn is_established(self) -> bool {
        self.term().is_some_and(|t| t.is_established)
    }

    pub(crate) fn is_demoting(self) -> bool {
        self.term().is_some_and(|t| t.is_demoting)
    }

    /// Whether clients may be attached to this node as Primary.
    pub(crate) fn may_have_clients(self) -> bool {
        self.term()
            .is_some_and(|t| t.is_established || t.is_continuation)
    }

    pub(crate) fn upstream(self) -> Option<Upstream> {
        self.follower().map(|f| f.upstream)
    }

    /// The Primary that this node follows, unless its term is over.
    pub(crate) fn live_upstream(self) -> Option<Upstream> {
        self.follower()
            .filter(|f| !f.is_term_over)
            .map(|f| f.upstream)
    }

    /// Whether this node is Primary or follows a Primary whose term is not over.
    pub(crate) fn has_primary(self) -> bool {
        self.is_leader() || self.live_upstream().is_some()
    }

    pub(crate) fn follows(self, conn: ConnId) -> bool {
        self.upstream().is_some_and(|u| u.conn == conn)
    }

    /// Whether this node is a Primary that accepts changes of the membership or the volumes, and
    /// holds.
    #[inline]
    pub(crate) fn can_administer(self, conditions: Conditions) -> bool {
        self.is_established() && !self.is_demoting() && conditions.allow(Action::Administer)
    }

    /// Refuses an operator's `task` unless [`Self::can_administer`] holds. The error says where to
    /// run the task.
    pub(crate) fn require_primary<M: Memory>(
        self,
        env: &Env<M>,
        conditions: Conditions,
        task: &str,
    ) -> AdminResult {
        if self.can_administer(conditions) {
            return Ok(());
        }
        Err(match self.live_upstream() {
            Some(upstream) => AdminError::OtherPrimary(message!(
                "{} is Primary: {task} there",
                env.name_or_number(upstream.node)
            )),
            None => AdminError::Failed(message!("this node is not Primary: {task} on the Primary")),
        })
    }
}
