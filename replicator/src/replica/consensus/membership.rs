//! Membership changes on the Primary (M1 to M9).
//!
//! A request names a goal, not a list of steps. Each turn compares the goals with the newest config
//! and makes the one change that comes next. So no state has to survive a change of Primary.

mod planner;
mod requests;

use self::planner::Planner;
use super::confirmation::Confirmation;
use crate::disk::Disk;
use crate::env::Env;
use crate::io::*;
use crate::memory::Memory;
use crate::meta::config::{ClusterConfig, Standing};
use crate::next_step::Message;
use crate::replica::common::condition::Conditions;
use crate::replica::common::configs::Configs;
use crate::replica::common::leave;
use crate::replica::common::peer::Peer;
use crate::replica::common::peers::Peers;
use crate::replica::common::role::RoleView;
use crate::types::*;
use crate::wire::frame::Frame;

/// The most requests that wait at one time.
const REQUESTS_MAX: usize = 16;
/// How long the Primary works on a peer's request to leave.
const LEAVE_NS: u64 = 30_000_000_000;

/// The parts of the node that membership changes use.
pub(crate) struct Context<'a, M: Memory> {
    pub(crate) env: &'a mut Env<M>,
    pub(crate) disk: &'a Disk<M>,
    pub(crate) peers: &'a mut Peers,
    pub(crate) confirmation: &'a Confirmation,
    pub(crate) role: RoleView,
    pub(crate) conditions: Conditions,
    /// Whether a majority of the voters supports the lease. The own lease of O1 does not count.
    pub(crate) has_lease: bool,
    /// Whether this node would need no votes as the only member (O1).
    pub(crate) may_continue_alone: bool,
}

/// The next config, and the reason for the log.
pub(crate) struct Change {
    pub(crate) config: ClusterConfig,
    pub(crate) reason: String,
}

impl Change {
    fn to_level(config: &ClusterConfig, level: u16) -> Self {
        Self {
            config: config.at_level(level),
            reason: format!(
                "the resource has feature level {level}; older versions are now refused"
            ),
        }
    }
}

/// An operator's command about the membership.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Command {
    Drop(NodeId),
    /// Readmit a dropped node that still has its disks.
    Return(NodeId),
    /// Admit a node with new disks in place of its former incarnation.
    Replace(NodeId),
    /// Raise the resource to this version's feature level.
    RaiseLevel,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Goal {
    /// The node does not count.
    Out,
    /// This incarnation of the node counts.
    In(Incarnation),
    /// The resource has this feature level.
    Level(u16),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Requester {
    Operator(AdminId),
    /// A peer that is about to discard its data (C4).
    Peer {
        conn: ConnId,
        token: u64,
    },
}

#[derive(Debug)]
struct Request {
    requester: Requester,
    deadline: Time,
    node: NodeId,
    goal: Goal,
}

/// A node that left to discard its data. It is readmitted automatically: as its next incarnation,
/// or as its former one if it kept its data after all.
#[derive(Debug)]
struct Returning {
    node: NodeId,
    former: Incarnation,
    next: Incarnation,
    /// The connection on which the node still waits for its answer. Seeing the former incarnation
    /// there does not mean that it kept its data.
    waits_on: Option<ConnId>,
}

/// The membership requests that this Primary works on.
#[derive(Debug, Default)]
pub(crate) struct Membership {
    requests: Vec<Request>,
    returning: Vec<Returning>,
    /// The peers that wait for an answer before they stop (M7): each connection and token.
    departures: Vec<(ConnId, u64)>,
    /// When this node last appended a membership record.
    changed_at: Time,
}

impl Membership {
    pub(crate) fn on_command<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        id: AdminId,
        command: Command,
        deadline: Time,
    ) {
        if let Command::Drop(node) = command {
            self.cancel_return(node);
            // The operator who asked to admit the node may have left long ago.
            let text = message!("cancelled by the drop of {}", cx.env.name_or_number(node));
            self.cancel(
                cx,
                |r| r.node == node && matches!(r.goal, Goal::In(_)),
                &text,
            );
        }
        let planner = Planner::new(cx);
        let (node, goal) = match command {
            Command::Drop(node) => (node, planner.goal_of_drop(node)),
            Command::Return(node) => (node, planner.goal_of_return(node)),
            Command::Replace(node) => (node, planner.goal_of_replace(node)),
            Command::RaiseLevel => (cx.env.me(), planner.goal_of_upgrade()),
        };
        self.enqueue(cx, Requester::Operator(id), node, deadline, goal);
    }

    /// Handles a peer's request to leave, so that it can discard its data and return as incarnation
    /// `next`. If `next` is its current incarnation, the peer is about to stop instead (M7).
    pub(crate) fn on_leave_request<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        conn: ConnId,
        token: u64,
        next: Incarnation,
    ) {
        let Some(peer) = cx.peers.on_mut(conn) else {
            return;
        };
        let node = peer.node();
        if peer.incarnation() == Some(next) {
            peer.on_stop_announced();
            self.departures.retain(|(other, _)| *other != conn);
            return self.departures.push((conn, token));
        }
        let Some(former) = peer.incarnation().filter(|_| cx.role.is_established()) else {
            let refused = leave::FAILED;
            return cx
                .peers
                .send(cx.env, conn, Frame::Renewed { token, refused });
        };
        let planner = Planner::new(cx);
        // A node that an operator drops needs an operator to readmit it.
        let is_operator_drop = |r: &Request| {
            r.node == node && r.goal == Goal::Out && matches!(r.requester, Requester::Operator(_))
        };
        let returns = planner.is_listed(node) && !self.requests.iter().any(is_operator_drop)
            || self.returning.iter().any(|r| r.node == node);
        self.cancel_return(node);
        if returns {
            let waits_on = Some(conn);
            self.returning.push(Returning {
                node,
                former,
                next,
                waits_on,
            });
        }
        let (goal, deadline) = (planner.goal_of_drop(node), cx.env.now().after(LEAVE_NS));
        self.enqueue(cx, Requester::Peer { conn, token }, node, deadline, goal);
    }

    pub(crate) fn has_departures(&self) -> bool {
        !self.departures.is_empty()
    }

    /// Answers the stopping peers, unless this node still needs their acknowledgements: for its
    /// promotion, its demotion, or a membership change (M7).
    pub(crate) fn answer_departures<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        is_candidate: bool,
    ) {
        self.departures
            .retain(|(conn, _)| cx.peers.on(*conn).is_some());
        let planner = Planner::new(cx);
        let settled = planner.configs.settled().map(|c| &c.config);
        let is_busy = if cx.role.can_administer(cx.conditions) {
            settled.is_none() || cx.has_lease && planner.drop_missing().is_some()
        } else {
            cx.role.is_leader() || is_candidate
        };
        if is_busy {
            return;
        }
        let settled = Configs::of(cx.disk).settled();
        let settled = settled.filter(|_| cx.role.is_leader());
        for (conn, token) in self.departures.drain(..) {
            let incarnation = cx.peers.on(conn).and_then(Peer::incarnation);
            let refused = match settled.zip(incarnation) {
                Some((c, incarnation)) if !c.config.is_member(incarnation) => leave::GRANTED,
                _ => leave::FAILED,
            };
            cx.peers
                .send(cx.env, conn, Frame::Renewed { token, refused });
        }
    }

    fn enqueue<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        requester: Requester,
        node: NodeId,
        deadline: Time,
        goal: Result<Goal, AdminError>,
    ) {
        let fits = |goal| {
            self.requests.len() < REQUESTS_MAX
                && self
                    .requests
                    .iter()
                    .all(|r| r.node != node || r.goal == goal)
        };
        let error = match goal {
            Ok(goal) if fits(goal) => {
                return self.requests.push(Request {
                    requester,
                    deadline,
                    node,
                    goal,
                });
            }
            Ok(_) => {
                let text = "another membership change is in progress: wait until it ends";
                AdminError::Failed(text.into())
            }
            Err(error) => error,
        };
        self.answer(cx, requester, Err(error));
    }

    fn answer<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        requester: Requester,
        result: AdminResult,
    ) {
        let (conn, token) = match requester {
            Requester::Operator(id) => return cx.env.answer(id, result),
            Requester::Peer { conn, token } => (conn, token),
        };
        let refused = match result {
            Ok(()) => leave::GRANTED,
            Err(AdminError::NoQuorum(_)) => leave::NO_QUORUM,
            Err(_) => leave::FAILED,
        };
        if let (Err(error), Some(node)) = (result, cx.peers.node_on(conn)) {
            // A removal that is already in the log commits despite the refusal, so the node must
            // still be readmitted.
            if !self.is_leaving(node) {
                if Planner::new(cx).is_listed(node) {
                    self.cancel_return(node);
                } else if let Some(returning) = self.returning.iter_mut().find(|r| r.node == node) {
                    returning.waits_on = None;
                }
            }
            let name = cx.env.name(node);
            cx.env
                .warn(format!("refused invalidate on {name}: {error}"));
        }
        cx.peers
            .send(cx.env, conn, Frame::Renewed { token, refused });
    }

    fn cancel<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        matches: impl Fn(&Request) -> bool,
        text: &Message,
    ) {
        let cancelled: Vec<_> = self.requests.extract_if(.., |r| matches(r)).collect();
        for request in cancelled {
            self.answer(cx, request.requester, Err(AdminError::Failed(text.clone())));
        }
    }

    fn cancel_return(&mut self, node: NodeId) {
        self.returning.retain(|r| r.node != node);
    }

    fn is_leaving(&self, node: NodeId) -> bool {
        self.requests
            .iter()
            .any(|r| r.node == node && r.goal == Goal::Out)
    }

    /// Answers the requests that are fulfilled, impossible or past their deadline.
    pub(crate) fn answer_finished<M: Memory>(&mut self, cx: &mut Context<'_, M>) {
        let mut at = 0;
        while let Some(request) = self.requests.get(at) {
            match Planner::new(cx).outcome(request) {
                Some(result) => {
                    let requester = self.requests.remove(at).requester;
                    self.answer(cx, requester, result);
                }
                None => at += 1,
            }
        }
    }

    /// Whether [`Self::next_change`] can have nothing to do.
    pub(crate) fn is_idle<M: Memory>(
        &self,
        env: &Env<M>,
        disk: &Disk<M>,
        peers: &Peers,
        confirmation: &Confirmation,
        until: Time,
    ) -> bool {
        self.requests.is_empty()
            && self.returning.is_empty()
            && confirmation.stopped_incarnation().is_none()
            && disk.superblock().cautions.distrust.is_none()
            && planner::is_complete(env, Configs::of(disk), peers, until)
    }

    /// Returns the one change that comes next. Except for a revert (M5) and the drop of a lost
    /// member (M8), a change starts from a settled config (M1).
    pub(crate) fn next_change<M: Memory>(&mut self, cx: &Context<'_, M>) -> Option<Change> {
        let (planner, confirmation) = (Planner::new(cx), cx.confirmation);
        self.forget_readmitted(&planner);
        // These two changes may rest on a confirmed stop, and so can be made without a lease.
        let change = planner.revert_stuck_change(confirmation, self.changed_at);
        let change = change.or_else(|| planner.drop_confirmed(confirmation));
        if change.is_some() || !cx.has_lease {
            return change;
        }
        let requested = || self.requests.iter();
        planner
            .raise_to_level_min()
            .or_else(|| planner.remove_distrusted())
            .or_else(|| requested().find_map(|request| planner.change_for(request).ok()?))
            .or_else(|| self.readmit_returned(&planner))
            .or_else(|| planner.admit_caught_up())
            .or_else(|| planner.drop_missing())
    }

    /// Notes that the record of a change was appended.
    pub(crate) fn on_appended<M: Memory>(
        &mut self,
        env: &mut Env<M>,
        at: RecordId,
        Change { reason, .. }: &Change,
    ) {
        env.warn(format!("record {at} changes the membership: {reason}"));
        self.changed_at = env.now();
    }

    /// The incarnation as which a node has come back, if it has.
    fn returned_as(&self, peers: &Peers, returning: &Returning) -> Option<Incarnation> {
        let peer = peers.get(returning.node)?;
        let report = peer.report()?;
        let is_new = report.fresh && report.incarnation == returning.next;
        let kept_data = report.incarnation == returning.former && peer.conn() != returning.waits_on;
        ((is_new || kept_data) && !self.is_leaving(returning.node)).then_some(report.incarnation)
    }

    fn readmit_returned<M: Memory>(&self, planner: &Planner<'_, M>) -> Option<Change> {
        // An operator's request about the same node goes first, because it may name another
        // incarnation.
        let is_free = |r: &&Returning| self.requests.iter().all(|request| request.node != r.node);
        self.returning.iter().filter(is_free).find_map(|returning| {
            let incarnation = self.returned_as(planner.peers, returning)?;
            planner
                .change_towards(returning.node, Goal::In(incarnation))
                .ok()?
        })
    }

    fn forget_readmitted<M: Memory>(&mut self, planner: &Planner<'_, M>) {
        let standing = |r| {
            planner
                .configs
                .settled()?
                .config
                .standing(self.returned_as(planner.peers, r)?)
        };
        let readmitted = self
            .returning
            .iter()
            .find(|r| standing(r).is_some_and(Standing::is_fed));
        if let Some(node) = readmitted.map(|r| r.node) {
            self.cancel_return(node);
        }
    }

    pub(crate) fn on_term_ended<M: Memory>(&mut self, cx: &mut Context<'_, M>) {
        let text = message!([AskNextPrimary], "this node stopped being Primary");
        self.cancel(cx, |_| true, &text);
        self.returning.clear();
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.requests.iter().map(|r| r.deadline).min()
    }
}

/// Writes the committed floor to the superblock once it has passed a config. The older configs stay
/// in force until then (M3).
pub(crate) fn persist_committed_configs<M: Memory>(disk: &mut Disk<M>) {
    let is_unrecorded = |seq| {
        seq > disk.durable_state().committed
            && seq <= disk.committed().min(disk.log().durable_id().seq)
    };
    let mut configs = disk.log().configs().iter();
    if configs.any(|c| is_unrecorded(c.at.seq)) && disk.is_superblock_idle() {
        disk.schedule_superblock_write();
    }
}

/// Counts the members that `next` removes as behind. They must acknowledge the current end of the
/// log before they are readmitted (M4).
pub(crate) fn mark_leavers_behind<M: Memory>(
    disk: &Disk<M>,
    peers: &mut Peers,
    next: &ClusterConfig,
) {
    let (current, tail) = (disk.log().config(), disk.log().tail().id.seq);
    let leaves = |i| current.is_some_and(|c| c.config.is_member(i)) && !next.is_member(i);
    for peer in peers
        .iter_mut()
        .filter(|p| p.incarnation().is_some_and(leaves))
    {
        peer.fall_behind(tail);
    }
}
