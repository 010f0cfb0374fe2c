//! Fencing (protocol F1): making sure that a node commits nothing more, whether it is dead, frozen, cut off, or alive and busy;
//! and letting it go again.
//!
//! A fence is two things that a quorum keeps durably. A *mark* (`meta::fences`) says that the node is fenced: who keeps it
//! grants that node no epoch. And a *promise* of an epoch that the node does not own ends its present term. Where another
//! node is Primary, the promises that made it so will do, and it is not disturbed; else whoever fences takes an epoch itself, and
//! never leads in it. Voters promise when the fenced node's lease is over (L2), so that is over too when the fence is
//! reported. The node itself steps down as soon as it hears of its mark, and if it can commit its demote record, nobody has to wait for the
//! lease.
//!
//! Marks spread from node to node and only ever rise. A fence is therefore raised above everything that a quorum knows, and
//! the end of one is only told once a quorum knows of that one: so a word that is late never ends a later fence.

use super::Replica;
use super::ballots::{Aim, Ballot, Next, Phase};
use super::candidate::LEAD_MS_MAX;
use crate::io::*;
use crate::memory::Memory;
use crate::meta::config::ConfigAt;
use crate::quorum::{Said, newest_config, newest_log, promised_to_others};
use crate::types::*;
use crate::wire::frame::{Frame, Report};

impl<M: Memory> Replica<M> {
    pub(super) fn begin_fence(
        &mut self,
        id: AdminId,
        aim: Aim,
        node: Option<NodeId>,
        deadline: Time,
    ) {
        if let Err(error) = self.may_begin(aim, node) {
            return self.env.answer(id, Err(error));
        }
        let known = node.map(|n| self.disk.fences().of(n));
        let mut ballot = Ballot::new(aim, Some(id), self.env.now(), deadline);
        ballot.node = node;
        ballot.mark = known.filter(|m| aim == Aim::Unfence && m.is_fenced());
        self.ballots.add(ballot);
    }

    pub(super) fn judge_fence(
        &mut self,
        ballot: &mut Ballot,
        answers: &[Said],
    ) -> Result<Next, AdminError> {
        if ballot.phase == Phase::Promising {
            return self.judge_marks(ballot);
        }
        if let Some(chosen) = ballot.chosen {
            return Ok(self.judge_chosen(ballot, chosen, answers));
        }
        self.quorum(answers)?;
        if ballot.is_marked() {
            return self.judge_marks(ballot);
        }
        if ballot.aim == Aim::Failover {
            ballot.node = self.who_leads(answers);
        }
        let Some(node) = ballot.node else {
            return self.choose(ballot);
        };
        let known = self.disk.fences().of(node);
        let mark = if ballot.fences() {
            known.fenced_anew()
        } else {
            if known.is_fenced() && known > *ballot.mark.get_or_insert(known) {
                return Ok(decided_otherwise());
            }
            // First a quorum has to know which fence it is that ends.
            let mut knowing = answers.to_vec();
            knowing.retain(|(_, r)| r.fences.of(node) == known);
            self.quorum(&knowing)?;
            known.unfenced()
        };
        ballot.mark = Some(mark);
        self.raise_mark(node, mark);
        self.judge_marks(ballot)
    }

    /// Who may still be Primary, by what a quorum answered and by what this node knows itself.
    fn who_leads(&self, answers: &[Said]) -> Option<NodeId> {
        let says = |what: fn(&Report) -> bool| answers.iter().find(|(_, r)| what(r)).map(|a| a.0);
        says(|r| r.serving)
            .or(says(|r| r.primary))
            .or(self.seen.primary().filter(|_| !self.seen.term_is_over()))
            .filter(|&n| n != self.env.me())
    }

    /// A quorum has to keep the mark, or a later one that says the same; for a fence it also has to promise one epoch that the node
    /// does not own.
    fn judge_marks(&mut self, ballot: &mut Ballot) -> Result<Next, AdminError> {
        let (Some(node), Some(mark)) = (ballot.node, ballot.mark) else {
            return Ok(Next::Wait);
        };
        if self.disk.fences().of(node).is_fenced() != ballot.fences() {
            return Ok(decided_otherwise());
        }
        let mut keepers = self.reports(|_| true);
        keepers.retain(|(_, r)| {
            let kept = r.fences.of(node);
            kept >= mark && kept.is_fenced() == mark.is_fenced()
        });
        self.quorum(&keepers)?;
        if !ballot.fences() {
            return Ok(Next::End(Ok(())));
        }
        let promised = promised_to_others(node, keepers.clone());
        if self.quorum(&promised).is_ok() {
            if ballot.aim == Aim::Failover {
                return self.choose(ballot);
            }
            let name = self.env.name(node);
            self.env
                .info(format!("{name} is fenced: it can no longer commit writes"));
            return Ok(Next::End(Ok(())));
        }
        if ballot.phase == Phase::Promising {
            let text = "not enough voters accepted a new epoch from this node";
            return Err(AdminError::NoQuorum(text.into()));
        }
        if let Some((primary, _)) = keepers.iter().find(|(n, r)| r.serving && *n != node) {
            // Its followers promise its epoch with the next heartbeat.
            let name = self.env.name(*primary);
            let text = format!("{name} is Primary, and not enough nodes follow it yet");
            return Ok(Next::retry(text));
        }
        if self.role.is_primary() || self.ballots.has_epoch_to_lead() {
            return Ok(Next::retry("this node is being promoted"));
        }
        if self.quorum(&self.without_lease(&keepers)).is_err() {
            return Ok(self.await_lease(ballot, &keepers));
        }
        self.take_epoch(ballot);
        Ok(Next::Go(Phase::Promising))
    }

    /// Promotes the node with the newest log: this one, if no other has more.
    fn choose(&mut self, ballot: &mut Ballot) -> Result<Next, AdminError> {
        let reports = self.reports(|_| true);
        let best = newest_config(&reports).and_then(|ConfigAt { config, .. }| {
            let member = |r: &Report| config.is_member(r.incarnation) && !r.inconsistent;
            let fit = |(n, r): &&Said| member(r) && !self.is_fenced(*n);
            newest_log(config, reports.iter().filter(fit))
        });
        let Some((node, _)) = best else {
            let text = "no reachable node has the data needed for a promotion";
            return Err(AdminError::NoData(text.into()));
        };
        if *node != self.env.me() {
            return Ok(self.ask_to_lead(ballot, *node));
        }
        for id in self.ballots.end(|b| b.is(ballot)) {
            self.promote(id, ballot.deadline);
        }
        Ok(Next::Wait)
    }

    fn ask_to_lead(&mut self, ballot: &mut Ballot, node: NodeId) -> Next {
        let conn = self.peer(node).and_then(|p| p.conn());
        ballot.chosen = conn.map(|_| node);
        let Some(conn) = conn else {
            return Next::retry("the node chosen as Primary is no longer reachable");
        };
        let now = self.env.now();
        let left_ms = ballot.deadline.since(now) / 1_000_000;
        let for_ms = u32::try_from(left_ms).unwrap_or(LEAD_MS_MAX);
        self.send(conn, Frame::Lead { for_ms });
        let name = self.env.name(node);
        let text = format!("{name} has the newest data, but its promotion has not completed");
        Next::Retry(AdminError::NoQuorum(text), Some(now))
    }

    /// A peer was asked to become Primary. Whoever is it in the end, there is one.
    fn judge_chosen(&mut self, ballot: &mut Ballot, chosen: NodeId, answers: &[Said]) -> Next {
        let serves = |(n, r): &Said| r.serving && Some(*n) != ballot.node;
        if answers.iter().any(serves) {
            return Next::End(Ok(()));
        }
        let has_answered = answers.iter().any(|(n, _)| *n == chosen);
        if has_answered || ballot.is_late(self.env.now()) {
            return self.ask_to_lead(ballot, chosen);
        }
        Next::Wait
    }
}

fn decided_otherwise() -> Next {
    let text = "a conflicting fence or unfence command overrode this one";
    Next::End(Err(AdminError::Failed(text.into())))
}
