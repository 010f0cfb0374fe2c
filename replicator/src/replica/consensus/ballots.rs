//! Ballots: rounds in which this node asks a quorum for a decision (T1, T2, F1, L2).
//!
//! Every ballot begins the same way. The node asks all peers for their reports, takes an epoch
//! above every known one, and has a quorum promise it. `promotion` then leads in that epoch, and
//! `fence` uses it only to end another node's term. `force` only makes sure that no Primary is
//! alive, and then skips the quorum.

mod ballot;
mod fence;
mod force;
mod lease_watch;
mod promotion;
mod shortfall;

use self::ballot::{Ballot, Next, Phase};
pub(crate) use self::force::{check_force, witnesses_to_tell};
pub(crate) use self::promotion::{NOMINATION_MS_MAX, can_return, fenced_error, inconsistent_error};
pub(crate) use self::shortfall::missing_data_advice;
use super::confirmation::Confirmation;
use super::primary_tracker::PrimaryTracker;
use super::voter::Voter;
use crate::disk::{Disk, Version};
use crate::env::Env;
use crate::io::*;
use crate::memory::Memory;
use crate::meta::config::ClusterConfig;
use crate::replica::common::append::AppendGate;
use crate::replica::common::condition::{Action, Condition, Conditions};
use crate::replica::common::fault::Fault;
use crate::replica::common::node_set::NodeSet;
use crate::replica::common::peer::Peer;
use crate::replica::common::peers::Peers;
use crate::replica::common::role::RoleView;
use crate::types::*;
use crate::wire::frame::Report;

/// The parts of the node that a ballot uses.
pub(crate) struct Context<'a, M: Memory> {
    pub(crate) env: &'a mut Env<M>,
    pub(crate) disk: &'a mut Disk<M>,
    pub(crate) peers: &'a mut Peers,
    pub(crate) voter: &'a mut Voter,
    pub(crate) tracker: &'a mut PrimaryTracker,
    pub(crate) gate: &'a mut AppendGate,
    pub(crate) confirmation: &'a Confirmation,
    pub(crate) role: RoleView,
    pub(crate) conditions: Conditions,
    /// This node's own report. Its vote counts like a peer's.
    pub(crate) own: Report,
    pub(crate) exports: Exports,
    /// The other node whose reservation this node must wait for (R3).
    pub(crate) reserved_by: Option<NodeId>,
}

/// Whether a new Primary can open its exports. A promotion is answered only then.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Exports {
    Ready,
    /// The stores have not applied the last volume change yet (V3).
    AwaitVolumes {
        lacks_room: bool,
    },
    /// The end of void write leases (W6) is not committed yet, or the level is not raised yet (M9).
    AwaitRecords,
}

/// The purpose of a ballot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Aim {
    /// Make this node Primary.
    Promote,
    /// Check that no voter supports a Primary, so that this node may be promoted by force.
    Force,
    /// Stop a node from committing anything.
    Fence,
    /// Allow a fenced node to be promoted again.
    Unfence,
    /// Fence the current Primary, if there is one, and promote the node with the newest log.
    Failover,
}

impl Aim {
    fn is_about_fence(self) -> bool {
        matches!(self, Self::Fence | Self::Unfence | Self::Failover)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct BallotId(u64);

/// The work that the node must do after a step of a ballot.
#[derive(Debug)]
pub(crate) enum Step {
    /// The ballot waits or has ended.
    Idle,
    /// Advance the ballot again.
    Again,
    /// This node has taken an epoch: stop following the Primary, then advance again.
    StopFollowing,
    /// A peer has a newer log: step down, then advance again.
    Resign,
    /// Step down, then end the ballot with this error.
    Abort(AdminError),
    /// No Primary is alive: leave the history, for these operators.
    Force {
        operators: Vec<AdminId>,
        deadline: Time,
    },
    /// The history has forked. Talk to no peer until this superblock version is durable.
    Forked(Version),
    /// Begin a term, and call [`Ballots::on_term_began`] if that succeeds.
    BeginTerm(Epoch, Box<ClusterConfig>),
    /// A failover has chosen this node: start a promotion for these operators.
    Promote {
        operators: Vec<AdminId>,
        deadline: Time,
    },
    Fault(Fault),
}

/// The ballots in progress. At most one of them is a promotion.
#[derive(Debug, Default)]
pub(crate) struct Ballots {
    all: Vec<(BallotId, Ballot)>,
    started: u64,
}

impl Ballots {
    fn iter(&self) -> impl Iterator<Item = &Ballot> {
        self.all.iter().map(|(_, ballot)| ballot)
    }

    fn add(&mut self, ballot: Ballot) {
        self.started += 1;
        self.all.push((BallotId(self.started), ballot));
    }

    fn promotion(&self) -> Option<&Ballot> {
        self.iter().find(|b| b.aim == Aim::Promote)
    }

    fn promotion_mut(&mut self) -> Option<&mut Ballot> {
        self.all
            .iter_mut()
            .map(|(_, b)| b)
            .find(|b| b.aim == Aim::Promote)
    }

    /// Whether this node is trying to become Primary.
    pub(crate) fn is_candidate(&self) -> bool {
        self.iter().any(|b| !b.aim.is_about_fence())
    }

    /// Whether a promotion has begun its term and is not answered yet.
    pub(crate) fn is_opening_term(&self) -> bool {
        self.promotion().is_some_and(|b| b.phase == Phase::Opening)
    }

    /// Whether a forced promotion waits to fork the history.
    pub(crate) fn is_forking(&self) -> bool {
        self.promotion().is_some_and(|b| b.phase == Phase::Forking)
    }

    /// Whether a fence, unfence or failover is in progress.
    pub(crate) fn is_fencing(&self) -> bool {
        self.iter().any(|b| b.aim.is_about_fence())
    }

    /// Adds an operator to the running promotion. Returns `false` if there is none.
    pub(crate) fn join_promotion(&mut self, operator: Option<AdminId>, deadline: Time) -> bool {
        let Some(ballot) = self.promotion_mut() else {
            return false;
        };
        ballot.operators.extend(operator.map(|id| (id, deadline)));
        ballot.deadline = ballot.deadline.max(deadline);
        ballot.last_term = None;
        true
    }

    /// Lets the running promotion go on only while `epoch` is that of the last term (W10).
    pub(crate) fn limit_promotion(&mut self, epoch: Epoch) {
        if let Some(ballot) = self.promotion_mut() {
            ballot.last_term = Some(epoch);
        }
    }

    /// Starts a promotion, or joins the running one. There is no operator if a peer nominated this
    /// node, or if a Primary moves to a higher epoch (T5).
    pub(crate) fn promote(&mut self, operator: Option<AdminId>, now: Time, deadline: Time) {
        if !self.join_promotion(operator, deadline) {
            self.add(Ballot::new(Aim::Promote, operator, now, deadline));
        }
    }

    /// Starts a forced promotion, or joins the running one.
    pub(crate) fn force(&mut self, operator: AdminId, now: Time, deadline: Time) {
        let mut ballots = self.all.iter_mut().map(|(_, ballot)| ballot);
        match ballots.find(|b| b.aim == Aim::Force || b.to_tell.is_some()) {
            Some(ballot) => {
                ballot.operators.push((operator, deadline));
                ballot.deadline = ballot.deadline.max(deadline);
            }
            None => self.add(Ballot::new(Aim::Force, Some(operator), now, deadline)),
        }
    }

    /// Forks the history, tells `witnesses`, and promotes this node. The caller has ended all other
    /// ballots and closed all connections.
    pub(crate) fn fork(
        &mut self,
        operators: Vec<AdminId>,
        witnesses: NodeSet,
        now: Time,
        deadline: Time,
    ) {
        let mut ballot = Ballot::new(Aim::Promote, None, now, deadline);
        ballot.operators = operators.into_iter().map(|id| (id, deadline)).collect();
        ballot.to_tell = Some(witnesses);
        ballot.last_error = AdminError::Failed("this node's disks did not respond".into());
        ballot.enter(Phase::Forking, now);
        self.add(ballot);
    }

    /// Starts a fence or unfence of `target`, or a failover, which has no target yet.
    pub(crate) fn fence<M: Memory>(
        &mut self,
        cx: &Context<'_, M>,
        operator: AdminId,
        aim: Aim,
        target: Option<NodeId>,
        deadline: Time,
    ) -> AdminResult {
        let is_unreachable_fork = |node| {
            cx.peers.get(node).is_some_and(Peer::has_other_history) && !cx.confirmation.covers(node)
        };
        let conflicts = |b: &Ballot| {
            b.aim.is_about_fence() && (b.target == target || b.aim == aim && target.is_none())
        };
        let text = if aim == Aim::Failover && cx.role.is_leader() {
            let text = message!([StepDown, OrUseAnotherNode], "this node is Primary");
            return Err(AdminError::Failed(text));
        } else if let Some(obstacle) = cx.conditions.obstacle_to(Action::Fence) {
            match obstacle {
                Condition::Forking => {
                    "a forced promotion is in progress on this node: it has no peers to fence"
                }
                Condition::Blank => {
                    "this node is new or was wiped, and cannot fence: run the command on another \
                     node"
                }
                other => other.reason(),
            }
        } else if aim == Aim::Fence && target == Some(cx.env.me()) {
            "a node cannot fence itself: run the command on another node"
        } else if target.is_some_and(is_unreachable_fork) {
            "that node has another history after a forced promotion, so it cannot be fenced from \
             here: switch its host off"
        } else if self.iter().any(conflicts) {
            "a fence or unfence of that node is already in progress: wait until it ends"
        } else {
            let mut ballot = Ballot::new(aim, Some(operator), cx.env.now(), deadline);
            let known = target.map(|node| cx.disk.fences().of(node));
            ballot.target = target;
            ballot.mark = known.filter(|mark| aim == Aim::Unfence && mark.is_fenced());
            self.add(ballot);
            return Ok(());
        };
        Err(AdminError::Failed(text.into()))
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.all.is_empty()
    }

    pub(crate) fn ids(&self) -> Vec<BallotId> {
        self.all.iter().map(|(id, _)| *id).collect()
    }

    /// Takes one step of a ballot. The node must build a new context for each step, because a step
    /// can change the role and this node's report.
    pub(crate) fn advance<M: Memory>(&mut self, cx: &mut Context<'_, M>, id: BallotId) -> Step {
        let has_taken_epoch = |b: &Ballot| !matches!(b.phase, Phase::Paused { .. } | Phase::Asking);
        let is_being_promoted =
            cx.role.is_leader() || self.promotion().is_some_and(has_taken_epoch);
        let Some(at) = self.all.iter().position(|(other, _)| *other == id) else {
            return Step::Idle;
        };
        let ballot = &mut self.all[at].1;
        match ballot.step(cx, is_being_promoted) {
            Next::Wait => {}
            Next::Enter(phase) => {
                ballot.enter(phase, cx.env.now());
                return Step::Again;
            }
            Next::Retry(error, not_before) => ballot.retry(cx.env, error, not_before),
            Next::End(result) => self.end(cx.env, id, &result),
            Next::PromoteThisNode => {
                let (_, ballot) = self.all.remove(at);
                let operators = ballot.operators.iter().map(|(id, _)| *id).collect();
                let deadline = ballot.deadline;
                return match ballot.aim {
                    Aim::Force => Step::Force {
                        operators,
                        deadline,
                    },
                    _ => Step::Promote {
                        operators,
                        deadline,
                    },
                };
            }
            Next::Node(step) => return step,
        }
        Step::Idle
    }

    /// Notes that the promotion has appended its epoch record.
    pub(crate) fn on_term_began(&mut self, now: Time) {
        if let Some(ballot) = self.promotion_mut() {
            ballot.last_term = ballot.last_term.and(Some(ballot.epoch));
            ballot.enter(Phase::Opening, now);
        }
    }

    /// Notes that the peer on `conn` has answered the request `token`.
    pub(crate) fn on_answer(&mut self, conn: ConnId, token: u64) {
        for (_, ballot) in &mut self.all {
            ballot.on_answer(conn, token);
        }
    }

    /// Handles a batch that the promotion has requested; `None` means that the peer no longer has
    /// it. Returns whether the log has grown.
    pub(crate) fn on_fetched<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        conn: ConnId,
        token: u64,
        batch: Option<M::Buffer>,
    ) -> Result<bool, Fault> {
        match self.promotion_mut() {
            Some(ballot) => ballot.on_fetched(cx.env, cx.disk, conn, token, batch),
            None => Ok(false),
        }
    }

    /// Ends one ballot and answers its operators.
    pub(crate) fn end<M: Memory>(&mut self, env: &mut Env<M>, id: BallotId, result: &AdminResult) {
        self.end_matching(env, |other, _| other == id, result);
    }

    pub(crate) fn cancel_promotion<M: Memory>(&mut self, env: &mut Env<M>, error: AdminError) {
        self.end_matching(env, |_, aim| !aim.is_about_fence(), &Err(error));
    }

    pub(crate) fn cancel_all<M: Memory>(&mut self, env: &mut Env<M>, reason: &str) {
        self.end_matching(env, |_, _| true, &Err(AdminError::Failed(reason.into())));
    }

    fn end_matching<M: Memory>(
        &mut self,
        env: &mut Env<M>,
        matches: impl Fn(BallotId, Aim) -> bool,
        result: &AdminResult,
    ) {
        let ended = self
            .all
            .extract_if(.., |(id, ballot)| matches(*id, ballot.aim));
        for (operator, _) in ended.flat_map(|(_, ballot)| ballot.operators) {
            env.answer(operator, result.clone());
        }
    }

    /// Drops a promotion that no operator waits for, because another node is Primary.
    pub(crate) fn on_other_primary(&mut self) {
        self.all
            .retain(|(_, b)| b.aim != Aim::Promote || !b.operators.is_empty());
    }

    /// Ends all pauses, because the last Primary's lease no longer has to be waited for.
    pub(crate) fn retry_now(&mut self, now: Time) {
        for (_, ballot) in &mut self.all {
            if let Phase::Paused { until } = &mut ballot.phase {
                *until = now;
            }
        }
    }

    pub(crate) fn deadline<M: Memory>(&self, env: &Env<M>, is_demoting: bool) -> Option<Time> {
        self.iter().map(|b| b.next_step_at(env, is_demoting)).min()
    }
}

/// Checks whether this node's condition allows it to start a promotion.
pub(crate) fn check_campaign(conditions: Conditions) -> AdminResult {
    let text = match conditions.obstacle_to(Action::Campaign) {
        None => return Ok(()),
        Some(Condition::Witness) => {
            "this node is a witness and has no data to serve: promote a data node"
        }
        Some(other) => other.reason(),
    };
    Err(AdminError::Failed(text.into()))
}
