//! Holds writes while an operator copies the stores (`suspend-io`).
//!
//! The Primary admits no new writes, and waits until the admitted ones are committed, applied and
//! flushed. Reads continue. A hold exists in memory only and ends with the term; `resume-io` then
//! reports that it was lost.

use crate::disk::Disk;
use crate::env::Env;
use crate::io::{AdminError, AdminResult};
use crate::memory::Memory;
use crate::replica::common::condition::Conditions;
use crate::replica::common::node_set::NodeSet;
use crate::replica::common::peer::Peer;
use crate::replica::common::peers::Peers;
use crate::replica::common::role::RoleView;
use crate::types::*;

/// How often the peers are asked how far they have applied.
const POLL_NS: u64 = 20_000_000;
const TASK: &str = "run suspend-io and resume-io";

/// The facts that decide whether the stores are ready to be copied.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Progress {
    pub(crate) has_lease: bool,
    /// Whether every admitted write is committed.
    pub(crate) is_committed: bool,
    /// Whether a bad block is being repaired.
    pub(crate) is_repairing: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Hold {
    #[default]
    Off,
    /// Writes are held, and the operator waits for the stores to catch up.
    Draining {
        operator: AdminId,
        deadline: Time,
        poll_at: Time,
        /// The peers that were asked to bring their stores up to date.
        asked: NodeSet,
    },
    /// Writes are held, and the stores equal the acknowledged image.
    On,
    /// The term ended during the hold, and the operator has not been told yet.
    Lost,
}

impl Hold {
    pub(crate) fn holds_writes(&self) -> bool {
        matches!(self, Self::Draining { .. } | Self::On)
    }

    pub(crate) fn is_draining(&self) -> bool {
        matches!(self, Self::Draining { .. })
    }

    /// Checks whether `suspend-io` must start a hold. Returns `Ok(false)` if the stores are ready
    /// already.
    pub(crate) fn check_start<M: Memory>(
        &self,
        env: &Env<M>,
        role: RoleView,
        conditions: Conditions,
        is_changing_volumes: bool,
    ) -> Result<bool, AdminError> {
        let text = match self {
            Self::On => return Ok(false),
            Self::Draining { .. } => "another suspend-io is in progress; wait until it ends",
            _ if is_changing_volumes => "a volume change is in progress; wait until it ends",
            _ => return role.require_primary(env, conditions, TASK).map(|()| true),
        };
        Err(AdminError::Failed(text.into()))
    }

    pub(crate) fn start<M: Memory>(
        &mut self,
        env: &mut Env<M>,
        disk: &mut Disk<M>,
        operator: AdminId,
        deadline: Time,
    ) {
        env.info("suspend-io: holding writes and bringing the stores up to date");
        *self = Self::Draining {
            operator,
            deadline,
            poll_at: env.now(),
            asked: NodeSet::default(),
        };
        disk.apply_now();
    }

    pub(crate) fn resume<M: Memory>(
        &mut self,
        env: &mut Env<M>,
        role: RoleView,
        conditions: Conditions,
    ) -> AdminResult {
        if self.holds_writes() {
            let text = "resume-io was run before the stores were up to date";
            self.end(env, AdminError::Failed(text.into()));
            env.info("resume-io: writes continue");
            return Ok(());
        }
        if matches!(std::mem::take(self), Self::Lost) {
            let text = "the hold ended early because this node stopped being Primary; discard the \
                        copy of the stores and start again";
            return Err(AdminError::Failed(text.into()));
        }
        role.require_primary(env, conditions, TASK)
    }

    /// Completes or fails a draining hold. Returns whether a heartbeat should ask the peers for
    /// their progress.
    pub(crate) fn poll<M: Memory>(
        &mut self,
        env: &mut Env<M>,
        disk: &Disk<M>,
        peers: &Peers,
        progress: Progress,
    ) -> bool {
        let Self::Draining {
            operator,
            deadline,
            poll_at,
            asked,
        } = *self
        else {
            return false;
        };
        let is_committed = progress.has_lease && progress.is_committed;
        let is_drained =
            is_committed && disk.all_applied() && disk.is_settled() && disk.is_room_idle();
        // Repairs and peers are waited for only until the deadline. A peer that lags is not waited
        // for at all, since its copy is older anyway.
        let mut current_peers = peers.iter().filter(|p| p.keeps_up());
        let is_ideal =
            !progress.is_repairing && current_peers.all(|p| p.applied() >= disk.committed());
        let is_late = env.now() >= deadline;
        if is_drained && (is_late || is_ideal) || is_committed && planted!(HoldBeforeApplied) {
            env.info(format!(
                "the stores are up to date through record {} and will not change until resume-io",
                disk.committed()
            ));
            *self = Self::On;
            env.answer(operator, Ok(()));
        } else if is_late {
            let error = if progress.has_lease {
                let text = "timed out bringing the stores up to date, so writes continue: a disk \
                            is slow; try a longer --timeout";
                AdminError::Failed(text.into())
            } else {
                let text = "a majority of the nodes cannot be reached, so pending writes cannot be \
                            committed; writes are not held";
                AdminError::NoQuorum(text.into())
            };
            env.warn(format!("suspend-io failed: {error}"));
            self.end(env, error);
        } else if env.now() >= poll_at {
            *self = Self::Draining {
                operator,
                deadline,
                poll_at: env.now().after(POLL_NS),
                asked,
            };
            return true;
        }
        false
    }

    /// Returns a peer that has the whole log, and must now be asked to apply it. By itself it would
    /// wait for seconds.
    pub(crate) fn next_to_ask<M: Memory>(
        &mut self,
        disk: &Disk<M>,
        peers: &Peers,
    ) -> Option<ConnId> {
        let Self::Draining { asked, .. } = self else {
            return None;
        };
        let tail = disk.log().tail().id.seq;
        let lags = |p: &&Peer| p.keeps_up() && p.acked() >= tail && p.applied() < tail;
        let peer = peers
            .iter()
            .filter(lags)
            .find(|p| !asked.contains(p.node()))?;
        *asked |= NodeSet::of(peer.node());
        peer.conn()
    }

    pub(crate) fn on_term_ended<M: Memory>(&mut self, env: &mut Env<M>) {
        if self.holds_writes() {
            env.warn("the hold has ended: this node is no longer Primary");
            let text = "this node stopped being Primary: writes are not held";
            self.end(env, AdminError::Failed(text.into()));
            *self = Self::Lost;
        }
    }

    /// Releases the writes. An operator who still waits gets `error`.
    fn end<M: Memory>(&mut self, env: &mut Env<M>, error: AdminError) {
        if let Self::Draining { operator, .. } = std::mem::take(self) {
            env.answer(operator, Err(error));
        }
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        match *self {
            Self::Draining {
                deadline, poll_at, ..
            } => Some(deadline.min(poll_at)),
            _ => None,
        }
    }
}
