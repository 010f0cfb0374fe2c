//! One ballot: its phases and retries, and the steps that promotions and fences share.
//!
//! A ballot has two waits for answers (T7). After the short one it decides with the answers that it
//! has, if they are enough, so a hung peer costs little. If they are not enough, it keeps waiting
//! for the missing ones, because a new attempt would discard them on their way.

use arrayvec::ArrayVec;

use super::lease_watch::LeaseWatch;
use super::{Aim, Context, Exports, Step, shortfall};
use crate::disk::Version;
use crate::env::Env;
use crate::io::{AdminError, AdminResult};
use crate::memory::Memory;
use crate::meta::fences::FenceMark;
use crate::next_step::Message;
use crate::quorum::{self, NodeReport, epoch_above, newest_config};
use crate::replica::common::condition::Condition;
use crate::replica::common::configs::Configs;
use crate::replica::common::lease::round_trip_ns_max;
use crate::replica::common::node_set::NodeSet;
use crate::replica::common::peer::Peer;
use crate::replica::consensus::voter;
use crate::types::*;
use crate::wire::frame::{Frame, Report};

/// How long a ballot waits for answers that it can do without.
const ANSWER_NS: u64 = 400_000_000;
/// How long a voter's disk may take to store a promise that the ballot needs.
const SLOW_DISK_NS: u64 = 30_000_000_000;
/// How long a peer's disk may take to read a batch for a fetch.
const FETCH_NS: u64 = 5_000_000_000;
/// The shortest pause between attempts. A random time of up to the same length is added.
const PAUSE_NS: u64 = 40_000_000;
/// The longest pause of a candidate that gives way to another one.
const GIVE_WAY_NS_MAX: u64 = 16 * ANSWER_NS;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    /// Waiting for the next attempt.
    Paused { until: Time },
    /// Collecting reports, without asking for promises.
    Asking,
    /// Collecting promises of the new epoch.
    Promising,
    /// Fetching the missing records from the peer with the newest log.
    Fetching { from: ConnId, until: RecordId },
    /// A forced promotion waits for the journal to be durable before it forks the history.
    Forking,
    /// A forced promotion waits for the witnesses to withhold their votes, at most until this time.
    Announcing { until: Time },
    /// Appending the epoch record.
    Beginning,
    /// Waiting for the epoch record to commit and the exports to open.
    Opening,
}

/// The result of one step.
pub(super) enum Next {
    Wait,
    Enter(Phase),
    /// The attempt has failed. Try again soon, or not before the given time.
    Retry(AdminError, Option<Time>),
    End(AdminResult),
    /// A failover, or the check before a forced promotion, turns into a promotion of this node.
    PromoteThisNode,
    /// The node has to act.
    Node(Step),
}

impl Next {
    pub(super) fn retry_without_quorum(text: impl Into<Message>) -> Self {
        Self::Retry(AdminError::NoQuorum(text.into()), None)
    }
}

#[derive(Debug)]
pub(super) struct Ballot {
    pub(super) aim: Aim,
    /// The operators who wait, each with the deadline of their command.
    pub(super) operators: Vec<(AdminId, Time)>,
    pub(super) deadline: Time,
    /// Why the last attempt failed. Operators get this error at the deadline.
    pub(super) last_error: AdminError,
    pub(super) phase: Phase,
    /// When the phase began, or when its request was sent.
    pub(super) since: Time,
    /// The token of the phase's request; 0 until it is sent.
    pub(super) token: u64,
    /// The newest epoch that this node has promised. Promising another one voids the attempt.
    pub(super) epoch: Epoch,
    /// The superblock version that must be durable before the next step.
    pub(super) after: Version,
    /// The connections on which the phase's request was sent, and is not answered yet.
    awaited: ArrayVec<ConnId, NODES_MAX>,
    /// How long to wait for a needed promise while a new attempt might win another voter instead.
    /// Doubles after each timeout.
    promise_wait_ns: u64,
    /// How long to pause for another candidate. Doubles each time, because its disks may be slow.
    give_way_ns: u64,
    /// For a promotion: the record of the adopted config (T2).
    pub(super) adopted: RecordId,
    /// For a promotion that only resumes this node's service: the epoch of its last term (W10).
    pub(super) last_term: Option<Epoch>,
    /// The node to fence or unfence. A failover has none until it finds a Primary.
    pub(super) target: Option<NodeId>,
    /// The fence mark that a quorum must store. An unfence first holds the mark of the fence that
    /// it ends, so that it cannot end a later one.
    pub(super) mark: Option<FenceMark>,
    /// For a failover: the peer that was asked to become Primary.
    pub(super) nominee: Option<NodeId>,
    pub(super) leases: LeaseWatch,
    /// For a forced promotion: the witnesses that have yet to confirm the fork.
    pub(super) to_tell: Option<NodeSet>,
}

impl Ballot {
    pub(super) fn new(aim: Aim, operator: Option<AdminId>, now: Time, deadline: Time) -> Self {
        Self {
            aim,
            operators: operator.map(|id| (id, deadline)).into_iter().collect(),
            deadline,
            last_error: AdminError::NoQuorum("no peer has answered yet".into()),
            phase: Phase::Paused { until: now },
            since: now,
            token: 0,
            epoch: Epoch(0),
            after: Version::default(),
            awaited: ArrayVec::new(),
            promise_wait_ns: ANSWER_NS,
            give_way_ns: ANSWER_NS,
            adopted: RecordId::NONE,
            last_term: None,
            target: None,
            mark: None,
            nominee: None,
            leases: LeaseWatch::new(now),
            to_tell: None,
        }
    }

    pub(super) fn enter(&mut self, phase: Phase, now: Time) {
        (self.phase, self.since, self.token) = (phase, now, 0);
        self.awaited.clear();
    }

    pub(super) fn on_answer(&mut self, conn: ConnId, token: u64) {
        // Any later report answers a question, but it may overtake a grant that waits for the disk.
        if token == self.token || token > self.token && self.phase == Phase::Asking {
            self.awaited.retain(|other| *other != conn);
        }
    }

    /// Whether the short wait is over, in which answers that are not needed may still arrive.
    fn is_late(&self, now: Time) -> bool {
        now.since(self.since) >= ANSWER_NS
    }

    /// The end of the wait for the answers that the phase needs.
    fn overdue_at<M: Memory>(&self, env: &Env<M>) -> Time {
        let work_ns = match self.phase {
            Phase::Promising => SLOW_DISK_NS,
            Phase::Fetching { .. } => FETCH_NS,
            _ => ANSWER_NS,
        };
        self.since.after(work_ns + round_trip_ns_max(env.config()))
    }

    pub(super) fn is_overdue<M: Memory>(&self, env: &Env<M>) -> bool {
        env.now() >= self.overdue_at(env)
    }

    /// Ends a failed attempt, and schedules the next one.
    pub(super) fn retry<M: Memory>(
        &mut self,
        env: &mut Env<M>,
        error: AdminError,
        not_before: Option<Time>,
    ) {
        let now = env.now();
        let soon = now.after(PAUSE_NS);
        let until = match not_before {
            Some(at) => at.max(soon),
            None => soon.after(env.random() % PAUSE_NS),
        };
        if self.phase == Phase::Promising && self.is_late(now) {
            self.promise_wait_ns = (2 * self.promise_wait_ns).min(SLOW_DISK_NS);
        }
        self.last_error = error;
        self.enter(Phase::Paused { until }, now);
    }

    pub(super) fn next_step_at<M: Memory>(&self, env: &Env<M>, is_demoting: bool) -> Time {
        let waits = [ANSWER_NS, self.promise_wait_ns].map(|ns| self.since.after(ns));
        let ends = waits.into_iter().chain([self.overdue_at(env)]);
        let next = match self.phase {
            _ if is_demoting && self.aim == Aim::Promote => self.deadline,
            Phase::Paused { until } => until,
            Phase::Announcing { until } if env.now() < until => until,
            // A ballot that is overdue and still in its phase waits for a disk, not for a time.
            _ => (ends.filter(|at| *at > env.now()).min()).unwrap_or(self.deadline),
        };
        let deadlines = self.operators.iter().map(|(_, deadline)| *deadline);
        deadlines.fold(next.min(self.deadline), Time::min)
    }

    /// `is_being_promoted` is true if this node is Primary or has taken an epoch to become one.
    pub(super) fn step<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        is_being_promoted: bool,
    ) -> Next {
        let now = cx.env.now();
        if now >= self.deadline {
            return self.expire(cx);
        }
        // The ballot continues for the operators who allow it more time.
        while let Some(at) = self.operators.iter().position(|(_, end)| now >= *end) {
            let (operator, _) = self.operators.remove(at);
            cx.env.answer(operator, Err(self.timeout_error(cx)));
        }
        if self.aim == Aim::Promote && cx.role.is_demoting() {
            return Next::Wait;
        }
        let promised = cx.disk.superblock().promised;
        match self.phase {
            Phase::Paused { until } if now < until => return Next::Wait,
            Phase::Paused { .. } => {
                self.epoch = promised;
                return Next::Enter(Phase::Asking);
            }
            Phase::Forking => return self.fork(cx),
            _ => {}
        }
        let skips_wait = planted!(ForkServesEarly) && cx.conditions.has(Condition::Forking);
        if !cx.disk.is_version_durable(self.after) && !skips_wait {
            return Next::Wait;
        }
        if promised != self.epoch {
            let text = "another node started a promotion with a newer epoch";
            let rival = cx.env.node_named(&cx.disk.superblock().promised_to);
            let pause = self.give_way(cx, |node| Some(node) == rival);
            return Next::Retry(AdminError::NoQuorum(text.into()), pause);
        }
        let next = match self.phase {
            Phase::Announcing { until } => Ok(self.announce_fork(cx, until)),
            Phase::Beginning => self.begin_term(cx),
            Phase::Opening => Self::await_exports(cx),
            Phase::Fetching { from, until } => self.fetch(cx, from, until),
            _ => {
                if self.token == 0 {
                    self.send_request(cx);
                }
                let answers = cx.reports(|r| r.token >= self.token);
                match self.aim {
                    Aim::Promote => self.evaluate_promotion(cx, &answers),
                    Aim::Force => Ok(self.evaluate_force(cx, &answers)),
                    _ => self.evaluate_fence(cx, &answers, is_being_promoted),
                }
            }
        };
        match next {
            Ok(next) => next,
            Err(_) if self.expects_answers(cx) => Next::Wait,
            Err(error) if self.needs_late_answers(cx) => {
                self.last_error = error;
                Next::Wait
            }
            Err(error) => {
                // Of two candidates that have refused each other, the first by name goes on.
                let (is_promising, own) =
                    (self.phase == Phase::Promising, cx.env.name(cx.env.me()));
                let pause = self.give_way(cx, |node| is_promising && cx.env.name(node) < own);
                Next::Retry(error, pause)
            }
        }
    }

    /// Returns the end of a long pause if a peer that `goes_first` is a candidate too (T7). With
    /// slow disks, the short random pause would let the two outbid each other again and again.
    fn give_way<M: Memory>(
        &mut self,
        cx: &Context<'_, M>,
        goes_first: impl Fn(NodeId) -> bool,
    ) -> Option<Time> {
        let is_rival = |p: &Peer| goes_first(p.node()) && p.report().is_some_and(|r| r.candidate);
        if self.aim != Aim::Promote || cx.role.is_leader() || !cx.peers.iter().any(is_rival) {
            return None;
        }
        let until = cx.env.now().after(self.give_way_ns);
        self.give_way_ns = (2 * self.give_way_ns).min(GIVE_WAY_NS_MAX);
        Some(until)
    }

    /// Whether a connected peer has not answered the phase's request yet.
    pub(super) fn lacks_answers<M: Memory>(&self, cx: &Context<'_, M>) -> bool {
        self.awaited.iter().any(|conn| cx.peers.on(*conn).is_some())
    }

    /// Whether more answers may arrive within the short wait, and change the phase's result.
    pub(super) fn expects_answers<M: Memory>(&self, cx: &Context<'_, M>) -> bool {
        let awaits_marks = self.phase == Phase::Asking && self.has_final_mark();
        !self.is_late(cx.env.now()) && (awaits_marks || self.lacks_answers(cx))
    }

    /// Whether an attempt that has too few answers should keep waiting for the missing ones.
    fn needs_late_answers<M: Memory>(&self, cx: &Context<'_, M>) -> bool {
        let is_promising = self.phase == Phase::Promising;
        let has_agreed = |r: &Report| match self.aim {
            _ if !is_promising => r.token >= self.token,
            // A promotion needs the grant itself, which a closed connection may have lost.
            Aim::Promote => r.granted == self.epoch,
            _ => r.promised == self.epoch && r.promised_to == Some(cx.env.me()),
        };
        // Only a new attempt reaches a peer that has refused, or has connected since the request.
        let has_alternative = cx.peers.iter().any(|peer| {
            let is_awaited = peer.conn().is_some_and(|c| self.awaited.contains(&c));
            !is_awaited && peer.report().is_some_and(|r| !has_agreed(r))
        });
        let is_patient = is_promising && cx.env.now().since(self.since) < self.promise_wait_ns;
        self.lacks_answers(cx) && !self.is_overdue(cx.env) && (is_patient || !has_alternative)
    }

    fn send_request<M: Memory>(&mut self, cx: &mut Context<'_, M>) {
        (self.token, self.since) = (cx.env.next_token(), cx.env.now());
        let (token, epoch, incarnation) = (self.token, self.epoch, cx.own.incarnation);
        let frame = match self.phase {
            Phase::Asking => Frame::Ask { token },
            _ if self.aim == Aim::Promote => Frame::Promise {
                token,
                epoch,
                incarnation,
            },
            _ => voter::fence_frame(cx.disk, token, epoch),
        };
        self.awaited = cx.peers.conns();
        cx.peers.broadcast(cx.env, &frame);
    }

    fn timeout_error<M: Memory>(&self, cx: &Context<'_, M>) -> AdminError {
        match cx.exports {
            _ if self.phase != Phase::Opening => {
                let alive = self.leases.living_primary(cx);
                alive.unwrap_or_else(|| self.last_error.clone())
            }
            Exports::AwaitVolumes { lacks_room } if cx.role.is_established() => {
                let text = if lacks_room {
                    "this node has no space for the resource's volumes: see the repld log, or \
                     promote another node"
                } else {
                    "timed out applying the last volume change to this node's stores: try a \
                     longer --timeout"
                };
                AdminError::Failed(text.into())
            }
            _ => AdminError::NoQuorum("a majority did not acknowledge the new epoch".into()),
        }
    }

    fn expire<M: Memory>(&self, cx: &Context<'_, M>) -> Next {
        let error = self.timeout_error(cx);
        // A Primary that moved to a higher epoch keeps its clients. They wait for a majority, as
        // they would have in the old epoch.
        if self.phase != Phase::Opening || cx.role.term().is_some_and(|term| term.is_continuation) {
            Next::End(Err(error))
        } else {
            Next::Node(Step::Abort(error))
        }
    }

    /// Schedules the next attempt for the end of the lease that `answers` report.
    pub(super) fn await_lease<M: Memory>(
        &self,
        cx: &Context<'_, M>,
        answers: &[NodeReport],
    ) -> Next {
        let waiting = || answers.iter().filter(|(_, r)| r.lease_wait_ms > 0);
        let wait_ms = waiting().map(|(_, r)| r.lease_wait_ms).max().unwrap_or(0);
        let text = match cx.reserved_by.map(|node| cx.env.name(node)) {
            Some(name) => format!(
                "{name} is restarting repld, and its service may still run ({wait_ms} ms of its \
                 reservation are left): wait, or fence it"
            ),
            None => format!(
                "the lease of the last Primary has not expired on {} ({wait_ms} ms left)",
                cx.env.names(waiting().map(|(node, _)| *node))
            ),
        };
        // If the term is over, the peers are about to receive that news too.
        let wait_ns = if cx.tracker.is_term_over() {
            0
        } else {
            (u64::from(wait_ms) * 1_000_000).min(2 * cx.env.config().lease_ns())
        };
        let at = self.since.after(wait_ns);
        Next::Retry(AdminError::NoQuorum(text.into()), Some(at))
    }

    /// Promises an epoch above every known one to this node.
    pub(super) fn take_epoch<M: Memory>(&mut self, cx: &mut Context<'_, M>) {
        self.epoch = epoch_above(&cx.reports(|_| true), cx.tracker.highest_epoch());
        self.after = voter::promise(cx.env, cx.disk, cx.tracker, self.epoch, cx.env.me());
    }

    /// Takes an epoch and goes on to collect promises for it.
    pub(super) fn seek_promises<M: Memory>(&mut self, cx: &mut Context<'_, M>) -> Next {
        self.take_epoch(cx);
        self.enter(Phase::Promising, cx.env.now());
        Next::Node(Step::StopFollowing)
    }
}

impl<M: Memory> Context<'_, M> {
    /// This node's own report, followed by the peers' reports that match `filter`.
    pub(super) fn reports(&self, filter: impl Fn(&Report) -> bool) -> Vec<NodeReport> {
        let peers = self
            .peers
            .iter()
            .filter_map(|p| Some((p.node(), p.report()?)));
        let peers = peers.filter(|(_, report)| filter(report));
        let all = [(self.env.me(), &self.own)].into_iter().chain(peers);
        all.map(|(node, report)| (node, report.clone())).collect()
    }

    /// Checks that `nodes` are a quorum under the newest config among them.
    pub(super) fn check_quorum(&self, nodes: &[NodeReport]) -> AdminResult {
        let Some(config) = newest_config(nodes) else {
            let text = "no reachable node has the membership record";
            return Err(AdminError::NoQuorum(text.into()));
        };
        let has_confirmed_vote = self.confirmation.replaces_vote(self.disk, &config.config);
        let committed = Configs::of(self.disk).in_force().first();
        quorum::quorum(config, committed, has_confirmed_vote, nodes).map_err(|text| {
            AdminError::NoQuorum(shortfall::explain(self, &config.config, nodes, text))
        })
    }

    /// The nodes that may promise a new epoch now (L2). There are none while this node must wait,
    /// because its own promise comes first.
    pub(super) fn past_lease(&self, nodes: &[NodeReport]) -> Vec<NodeReport> {
        let is_free = |(_, r): &&NodeReport| r.lease_wait_ms == 0 && self.own.lease_wait_ms == 0;
        nodes.iter().filter(is_free).cloned().collect()
    }

    /// The names of the configured nodes that are not in `nodes`.
    pub(super) fn missing_names(&self, nodes: &[NodeReport]) -> String {
        let is_missing = |node: &NodeId| nodes.iter().all(|(other, _)| other != node);
        self.env.names(self.env.nodes().filter(is_missing))
    }
}
