//! The owner of the leader's or the follower's state. A node has at most one of them.

use crate::memory::Buffer;
use crate::replica::common::role::Upstream;
use crate::replica::replication::follower::Follower;
use crate::replica::replication::leader::Leader;
use crate::types::ConnId;

#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a node has one role")]
pub(super) enum Role<B> {
    /// A Secondary without a Primary.
    Idle,
    Follower(Follower<B>),
    Leader(Leader),
}

impl<B: Buffer> Role<B> {
    pub(super) fn leader(&self) -> Option<&Leader> {
        match self {
            Self::Leader(leader) => Some(leader),
            _ => None,
        }
    }

    pub(super) fn leader_mut(&mut self) -> Option<&mut Leader> {
        match self {
            Self::Leader(leader) => Some(leader),
            _ => None,
        }
    }

    /// Ends the term, if this node is Primary.
    pub(super) fn take_leader(&mut self) -> Option<Leader> {
        self.leader()?;
        match std::mem::replace(self, Self::Idle) {
            Self::Leader(leader) => Some(leader),
            _ => None,
        }
    }

    pub(super) fn follower(&self) -> Option<&Follower<B>> {
        match self {
            Self::Follower(follower) => Some(follower),
            _ => None,
        }
    }

    pub(super) fn follower_mut(&mut self) -> Option<&mut Follower<B>> {
        match self {
            Self::Follower(follower) => Some(follower),
            _ => None,
        }
    }

    /// The follower, if its Primary is on `conn`.
    pub(super) fn follower_on(&mut self, conn: ConnId) -> Option<&mut Follower<B>> {
        self.follower_mut().filter(|f| f.upstream().conn == conn)
    }

    pub(super) fn upstream(&self) -> Option<Upstream> {
        self.follower().map(Follower::upstream)
    }

    /// Leaves a leader's state untouched.
    pub(super) fn stop_following(&mut self) {
        if self.follower().is_some() {
            *self = Self::Idle;
        }
    }
}
