//! Fencing (F1): ensures that a node commits nothing more, whether it is dead, frozen, cut off or
//! busy.
//!
//! A fence consists of two things that a quorum stores durably:
//!
//! - A *mark* (`meta::fences`). A voter that has the mark grants the fenced node no epoch.
//! - A *promise* of an epoch that the fenced node does not own, which ends its current term. If
//!   another node is Primary, the promises to that Primary are enough. Otherwise the fencing node
//!   takes an epoch and never leads in it.
//!
//! Voters promise only after the fenced node's lease has expired (L2). The fenced node steps down
//! when it receives its mark. If it can still commit a demote record, nobody has to wait for the
//! lease.
//!
//! Marks spread between nodes and only rise. A fence is raised above every mark of a quorum, and an
//! unfence is sent only after a quorum has the mark that it ends. So a delayed unfence never ends a
//! later fence.

use super::ballot::{Ballot, Next, Phase};
use super::{Aim, Context, NOMINATION_MS_MAX};
use crate::io::AdminError;
use crate::memory::Memory;
use crate::meta::config::ConfigAt;
use crate::quorum::{NodeReport, newest_config, newest_log, promised_to_others};
use crate::replica::common::local::is_fenced;
use crate::types::*;
use crate::wire::frame::{Frame, Report};

impl Ballot {
    fn wants_fenced(&self) -> bool {
        matches!(self.aim, Aim::Fence | Aim::Failover)
    }

    /// Whether the ballot has chosen the mark that a quorum must store.
    pub(super) fn has_final_mark(&self) -> bool {
        self.mark
            .is_some_and(|mark| mark.is_fenced() == self.wants_fenced())
    }

    pub(super) fn evaluate_fence<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        answers: &[NodeReport],
        is_being_promoted: bool,
    ) -> Result<Next, AdminError> {
        if self.phase == Phase::Promising {
            return self.evaluate_marks(cx, is_being_promoted);
        }
        if let Some(nominee) = self.nominee {
            return Ok(self.await_nominee(cx, nominee, answers));
        }
        cx.check_quorum(answers)?;
        if self.has_final_mark() {
            return self.evaluate_marks(cx, is_being_promoted);
        }
        if self.aim == Aim::Failover {
            self.target = possible_primary(cx, answers);
        }
        let Some(target) = self.target else {
            return self.choose_successor(cx);
        };
        let known = cx.disk.fences().of(target);
        let mark = if self.wants_fenced() {
            known.fenced_anew()
        } else {
            if known.is_fenced() && known > *self.mark.get_or_insert(known) {
                return Ok(overridden());
            }
            // A quorum must first have the mark of the fence that ends.
            let mut holders = answers.to_vec();
            holders.retain(|(_, r)| r.fences.of(target) == known);
            cx.check_quorum(&holders)?;
            known.unfenced()
        };
        self.mark = Some(mark);
        let fenced_itself = cx.voter.raise_mark(cx.env, cx.disk, target, mark);
        assert!(!fenced_itself, "no ballot fences its own node");
        self.evaluate_marks(cx, is_being_promoted)
    }

    /// Checks that a quorum has the mark, or a later one with the same meaning. For a fence, that
    /// quorum must also have promised one epoch that the target does not own.
    fn evaluate_marks<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        is_being_promoted: bool,
    ) -> Result<Next, AdminError> {
        let (Some(target), Some(mark)) = (self.target, self.mark) else {
            return Ok(Next::Wait);
        };
        if is_fenced(cx.disk, target) != self.wants_fenced() {
            return Ok(overridden());
        }
        let mut holders = cx.reports(|_| true);
        holders.retain(|(_, r)| {
            let held = r.fences.of(target);
            held >= mark && held.is_fenced() == mark.is_fenced()
        });
        cx.check_quorum(&holders)?;
        if !self.wants_fenced() {
            return Ok(Next::End(Ok(())));
        }
        if cx
            .check_quorum(&promised_to_others(target, holders.clone()))
            .is_ok()
        {
            if self.aim == Aim::Failover {
                return self.choose_successor(cx);
            }
            let name = cx.env.name(target);
            cx.env
                .info(format!("{name} is fenced: it can no longer commit writes"));
            return Ok(Next::End(Ok(())));
        }
        if self.phase == Phase::Promising {
            let text = "not enough voters accepted a new epoch from this node";
            return Err(AdminError::NoQuorum(text.into()));
        }
        if let Some((primary, _)) = holders
            .iter()
            .find(|(node, r)| r.serving && *node != target)
        {
            // The other voters will promise that Primary's epoch with its next heartbeat.
            let name = cx.env.name(*primary);
            let text = format!("{name} is Primary, and not enough nodes follow it yet");
            return Ok(Next::retry_without_quorum(text));
        }
        if is_being_promoted {
            return Ok(Next::retry_without_quorum("this node is being promoted"));
        }
        if cx.check_quorum(&cx.past_lease(&holders)).is_err() {
            return Ok(self.await_lease(cx, &holders));
        }
        Ok(self.seek_promises(cx))
    }

    /// Promotes the member with the newest log. This node wins a tie.
    fn choose_successor<M: Memory>(&mut self, cx: &mut Context<'_, M>) -> Result<Next, AdminError> {
        let reports = cx.reports(|_| true);
        let best = newest_config(&reports).and_then(|ConfigAt { config, .. }| {
            let is_eligible = |(node, r): &&NodeReport| {
                config.is_member(r.incarnation) && !r.inconsistent && !is_fenced(cx.disk, *node)
            };
            newest_log(config, reports.iter().filter(is_eligible))
        });
        match best {
            Some((node, _)) if *node == cx.env.me() => Ok(Next::PromoteThisNode),
            Some((node, _)) => Ok(self.nominate(cx, *node)),
            None => {
                let text = "no reachable node has the data needed for a promotion";
                Err(AdminError::NoData(text.into()))
            }
        }
    }

    /// Asks a peer to become Primary.
    fn nominate<M: Memory>(&mut self, cx: &mut Context<'_, M>, node: NodeId) -> Next {
        let conn = cx.peers.conn_to(node);
        self.nominee = conn.map(|_| node);
        let Some(conn) = conn else {
            return Next::retry_without_quorum("the node chosen as Primary is no longer reachable");
        };
        let now = cx.env.now();
        let left_ms = self.deadline.since(now) / 1_000_000;
        let for_ms = u32::try_from(left_ms).unwrap_or(NOMINATION_MS_MAX);
        cx.peers.send(cx.env, conn, Frame::Lead { for_ms });
        let name = cx.env.name(node);
        let text = format!("{name} has the newest data, but its promotion has not completed");
        Next::Retry(AdminError::NoQuorum(text.into()), Some(now))
    }

    /// Ends the failover once any node other than the fenced one serves. Until then, repeats the
    /// nomination.
    fn await_nominee<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        nominee: NodeId,
        answers: &[NodeReport],
    ) -> Next {
        if answers
            .iter()
            .any(|(node, r)| r.serving && Some(*node) != self.target)
        {
            return Next::End(Ok(()));
        }
        let has_answered = answers.iter().any(|(node, _)| *node == nominee);
        if has_answered || self.is_overdue(cx.env) {
            return self.nominate(cx, nominee);
        }
        Next::Wait
    }
}

/// The peer that may still be Primary, according to a quorum's answers and this node's last
/// heartbeat.
fn possible_primary<M: Memory>(cx: &Context<'_, M>, answers: &[NodeReport]) -> Option<NodeId> {
    let find = |is: fn(&Report) -> bool| answers.iter().find(|(_, r)| is(r)).map(|(node, _)| *node);
    find(|r| r.serving)
        .or(find(|r| r.primary))
        .or(cx.tracker.primary().filter(|_| !cx.tracker.is_term_over()))
        .filter(|&node| node != cx.env.me())
}

fn overridden() -> Next {
    let text = "a conflicting fence or unfence command overrode this one";
    Next::End(Err(AdminError::Failed(text.into())))
}
