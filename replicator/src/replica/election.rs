//! Ballots: a node asks all others what they have, takes an epoch above every one that was seen, and has it promised by a quorum
//! (protocol P1, P2, F1, L2). That is so whether it is to lead in that epoch, or only to end the term of a node that is fenced. What one
//! and the other come to is in `candidate` and `fence`; what the others answer in `voter`.

use super::Replica;
use super::ballots::{Aim, Ballot, Next, Phase};
use super::peers::state::Peer;
use super::promises::Held;
use crate::io::*;
use crate::memory::Memory;
use crate::quorum::{Said, epoch_above, newest_config, quorum};
use crate::types::*;
use crate::wire::frame::{Frame, Report};

/// The pause between attempts, at least; as much again is drawn at random.
pub(super) const PAUSE_NS: u64 = 40_000_000;

impl<M: Memory> Replica<M> {
    /// Whether this node may begin a ballot. `node` is who is to be fenced, or let go.
    pub(super) fn may_begin(&self, aim: Aim, node: Option<NodeId>) -> AdminResult {
        let is_foreign = |n| self.peer(n).is_some_and(Peer::has_other_history);
        let text = if aim == Aim::Lead && self.is_witness() {
            "this node is a witness and has no data to serve: promote a data node"
        } else if aim == Aim::Failover && self.role.is_primary() {
            &format!("this node is Primary: run the command on another node, or {DEMOTE_ADVICE}")
        } else if self.life.drain().is_some() {
            "this node is stopping"
        } else if self.is_renewing() {
            "this node is discarding its data"
        } else if aim == Aim::Lead {
            return Ok(());
        } else if self.forking() {
            "a forced promotion is in progress on this node: it has no peers to fence"
        } else if self.fresh() {
            "this node is new or was wiped, and cannot fence: run the command on another node"
        } else if aim == Aim::Fence && node == Some(self.env.me()) {
            "a node cannot fence itself: run the command on another node"
        } else if node.is_some_and(|n| is_foreign(n) && !self.is_confirmed(n)) {
            "that node has another history after a forced promotion, so it cannot be fenced from \
             here: switch its host off"
        } else if self.ballots.is_decided(aim, node) {
            "a fence or unfence of that node is already in progress: wait until it ends"
        } else {
            return Ok(());
        };
        Err(AdminError::Failed(text.into()))
    }

    pub(super) fn pump_ballots(&mut self) {
        for number in self.ballots.numbers() {
            while let Some(mut ballot) = self.ballots.get(number) {
                let next = self.step(&mut ballot);
                if !self.go_on(ballot, next) {
                    break;
                }
            }
        }
    }

    /// Whether there is more to do for a ballot at once.
    pub(super) fn go_on(&mut self, mut ballot: Ballot, next: Next) -> bool {
        let now = self.env.now();
        let goes_on = matches!(next, Next::Go(_));
        match next {
            Next::Wait => {}
            Next::Go(phase) => ballot.enter(phase, now),
            Next::Retry(error, at) => {
                let soon = now.after(PAUSE_NS);
                let until = match at {
                    Some(at) => at.max(soon),
                    None => soon.after(self.env.random() % PAUSE_NS),
                };
                ballot.fail(error, until, now);
            }
            Next::End(result) => self.end_ballots(|b| b.is(&ballot), &result),
        }
        self.ballots.put(ballot);
        goes_on
    }

    /// Ends ballots, and answers the operators who wait for them.
    pub(super) fn end_ballots(&mut self, ends: impl Fn(&Ballot) -> bool, result: &AdminResult) {
        for id in self.ballots.end(ends) {
            self.env.answer(id, result.clone());
        }
    }

    fn step(&mut self, ballot: &mut Ballot) -> Next {
        let now = self.env.now();
        if now >= ballot.deadline {
            return Next::End(Err(self.why_late(ballot)));
        }
        if ballot.aim == Aim::Lead && self.demoting() {
            return Next::Wait; // First the old term ends.
        }
        let promised = self.disk.superblock().promised;
        match ballot.phase {
            Phase::Pause { until } if now < until => return Next::Wait,
            Phase::Pause { .. } => {
                ballot.epoch = promised;
                return Next::Go(Phase::Asking);
            }
            Phase::Forking => return self.fork(ballot),
            _ => {}
        }
        let early = planted!(ForkServesEarly) && ballot.after == self.promises.until(Held::Speech);
        if !self.disk.is_version_durable(ballot.after) && !early {
            return Next::Wait;
        }
        if promised != ballot.epoch {
            return Next::retry("another node started a promotion with a newer epoch");
        }
        let next = match ballot.phase {
            Phase::Beginning => self.begin_to_lead(ballot),
            Phase::Leading => self.judge_term(),
            Phase::Fetching { from, until } => self.fetch(ballot, from, until),
            _ => {
                if ballot.token == 0 {
                    self.ask(ballot);
                }
                let answers = self.reports(|r| r.token >= ballot.token);
                if ballot.aim == Aim::Lead {
                    self.judge_candidate(ballot, &answers)
                } else {
                    self.judge_fence(ballot, &answers)
                }
            }
        };
        match next {
            Ok(next) => next,
            Err(_) if self.is_open(ballot) => Next::Wait,
            Err(error) => Next::Retry(error, None),
        }
    }

    /// Whether answers are to come that may change something.
    pub(super) fn is_open(&self, ballot: &Ballot) -> bool {
        let awaits_marks = ballot.phase == Phase::Asking && ballot.is_marked();
        let answers = |p: &Peer| p.report().is_some_and(|r| r.token >= ballot.token);
        let mut peers = self.peers.iter().filter(|p| p.is_connected());
        matches!(ballot.phase, Phase::Asking | Phase::Promising)
            && !ballot.is_late(self.env.now())
            && (awaits_marks || !peers.all(answers))
    }

    fn ask(&mut self, ballot: &mut Ballot) {
        (ballot.token, ballot.since) = (self.env.next_token(), self.env.now());
        let (token, epoch) = (ballot.token, ballot.epoch);
        let incarnation = self.disk.superblock().incarnation;
        let frame = match ballot.phase {
            Phase::Asking => Frame::Ask { token },
            _ if ballot.aim == Aim::Lead => Frame::Promise {
                token,
                epoch,
                incarnation,
            },
            _ => self.marks(token, epoch),
        };
        self.send_all(&frame);
    }

    fn why_late(&mut self, ballot: &Ballot) -> AdminError {
        if ballot.phase != Phase::Leading {
            return ballot.last.clone();
        }
        let error = if !self.serving() || !self.exports_wait() {
            AdminError::NoQuorum("a majority did not acknowledge the new epoch".into())
        } else if self.lacks_room() {
            let text = "this node has no space for the resource's volumes: see the repld log, or \
                 promote another node";
            AdminError::Failed(text.into())
        } else {
            let text = "timed out applying the last volume change to this node's stores: try a \
                 longer --timeout";
            AdminError::Failed(text.into())
        };
        // Clients of a Primary that took a higher epoch wait for its majority, as they would in the old one.
        if self.role.term().is_some_and(|t| !t.continues()) {
            self.step_down();
        }
        error
    }

    /// What this node says of itself, and those say that are connected, as far as that is wanted.
    pub(super) fn reports(&self, wanted: impl Fn(&Report) -> bool) -> Vec<Said> {
        let me = self.env.me();
        let mut reports = vec![(me, self.report_to(me, 0, Epoch(0)))];
        let peers = self.peers.iter();
        let peers = peers.filter_map(|p| Some((p.node(), p.report()?)));
        reports.extend(peers.filter(|p| wanted(p.1)).map(|(n, r)| (n, r.clone())));
        reports
    }

    /// Whether nodes make a quorum, by the newest config that any of them has.
    pub(super) fn quorum(&self, nodes: &[Said]) -> Result<(), AdminError> {
        let Some(config) = newest_config(nodes) else {
            return Err(AdminError::NoQuorum(
                "no reachable node has the membership record".into(),
            ));
        };
        let confirmed = self.has_confirmed_vote(&config.config);
        quorum(config, self.rules().first(), confirmed, nodes).map_err(|text| {
            AdminError::NoQuorum(text + &self.explain_shortfall(&config.config, nodes))
        })
    }

    pub(super) fn names(&self, nodes: impl Iterator<Item = NodeId>) -> String {
        let names: Vec<_> = nodes.map(|n| self.env.name(n)).collect();
        if names.is_empty() {
            "nobody".into()
        } else {
            names.join(", ")
        }
    }

    /// The names of all nodes but these.
    pub(super) fn missing(&self, nodes: &[Said]) -> String {
        let is_there = |node: &NodeId| nodes.iter().any(|(there, _)| there == node);
        self.names(self.env.nodes().filter(|n| !is_there(n)))
    }

    /// Those who may promise a new epoch by now (protocol L2). This node's own promise is one like any other, and the first.
    pub(super) fn without_lease(&self, nodes: &[Said]) -> Vec<Said> {
        let free = |(_, r): &&Said| r.lease_wait_ms == 0;
        if self.lease_wait_ns(self.env.me()) > 0 {
            return Vec::new();
        }
        nodes.iter().filter(free).cloned().collect()
    }

    /// They are too few: the next attempt is due when the lease is over, as was told when the question was asked.
    pub(super) fn await_lease(&self, ballot: &Ballot, nodes: &[Said]) -> Next {
        let waits = || nodes.iter().filter(|(_, r)| r.lease_wait_ms > 0);
        let wait_ms = waits().map(|(_, r)| r.lease_wait_ms).max().unwrap_or(0);
        let text = format!(
            "the lease of the last Primary has not expired on {} ({wait_ms} ms left)",
            self.names(waits().map(|(n, _)| *n))
        );
        // If its term is over only the news of that is under way.
        let wait_ns = if self.seen.term_is_over() {
            0
        } else {
            (u64::from(wait_ms) * 1_000_000).min(2 * self.env.config().lease_ns())
        };
        Next::Retry(
            AdminError::NoQuorum(text),
            Some(ballot.since.after(wait_ns)),
        )
    }

    /// Takes an epoch above every one that was seen, and promises it to itself.
    pub(super) fn take_epoch(&mut self, ballot: &mut Ballot) {
        let epoch = epoch_above(&self.reports(|_| true), self.seen.highest_epoch());
        ballot.epoch = epoch;
        ballot.after = self.promise(epoch, self.env.me());
        self.role.follow_nobody();
    }
}
