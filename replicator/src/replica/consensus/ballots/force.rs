//! Forced promotion (D2), for the case that the other nodes are lost. This node continues alone
//! with its own log, in a new history, and never replicates with the old history again.
//!
//! The node first makes sure that no reachable voter supports a Primary. It then forks, waits for
//! the witnesses to withhold their votes (D6), and begins its term.

use super::ballot::{Ballot, Next, Phase};
use super::{Context, Step, check_campaign, inconsistent_error};
use crate::disk::Disk;
use crate::env::Env;
use crate::io::*;
use crate::memory::Memory;
use crate::meta::cautions::Cautions;
use crate::meta::superblock::Fork;
use crate::quorum::NodeReport;
use crate::replica::common::condition::{Action, Condition};
use crate::replica::common::configs::Configs;
use crate::replica::common::node_set::NodeSet;
use crate::replica::common::peer::Peer;
use crate::replica::common::text;
use crate::types::*;
use crate::wire::frame::Report;

/// Checks whether this node may be promoted by force.
pub(crate) fn check_force<M: Memory>(cx: &Context<'_, M>) -> AdminResult {
    check_campaign(cx.conditions)?;
    if cx.disk.log().tail().id == RecordId::NONE {
        let text = "this node is new or was wiped and has no data: force a node that has data";
        return Err(AdminError::NoData(text.into()));
    }
    let text = match cx.conditions.obstacle_to(Action::Force) {
        Some(Condition::Inconsistent) => return Err(inconsistent_error(cx.conditions, cx.disk)),
        _ if cx.disk.merge_lacks_room() => return Err(text::merge_lacks_room()),
        Some(Condition::Merging) => {
            "this node is applying a resync to its stores, which needs no peer: try again when \
             that is done"
        }
        Some(other) => other.reason(),
        None => return Ok(()),
    };
    Err(AdminError::Failed(text.into()))
}

/// The connected witnesses that will withhold their votes when they learn of this node's fork.
pub(crate) fn witnesses_to_tell<M: Memory>(cx: &Context<'_, M>) -> NodeSet {
    let counts_this_node = |report: &Report| {
        let config = report.config.as_ref();
        config.is_some_and(|c| c.config.is_voter(cx.own.incarnation))
    };
    let will_withhold = |peer: &&Peer| {
        cx.env.config().is_witness(peer.node()) && peer.report().is_some_and(counts_this_node)
    };
    let witnesses = cx.peers.iter().filter(will_withhold);
    witnesses.map(Peer::node).collect()
}

impl Ballot {
    /// Decides from the answers whether the history may fork. The first answer is this node's own.
    pub(super) fn evaluate_force<M: Memory>(
        &mut self,
        cx: &Context<'_, M>,
        answers: &[NodeReport],
    ) -> Next {
        let has_voters = Configs::of(cx.disk).reaches_newest_voters(cx.peers);
        if cx.own.serving && !cx.role.is_demoting() && has_voters {
            return Next::End(Ok(()));
        }
        self.leases.observe(cx, self.since, answers);
        let serving = answers[1..]
            .iter()
            .find(|(_, r)| r.serving)
            .map(|(n, _)| *n);
        let other_history = cx.peers.iter().find(|p| p.serves_other_history());
        let alive = serving.or(other_history.map(Peer::node)).map(|node| {
            let (name, me) = (cx.env.name(node), cx.env.name(cx.env.me()));
            AdminError::OtherPrimary(message!([TakeOver(me)], "{name} is Primary and alive"))
        });
        if let Some(error) = alive.or_else(|| self.leases.living_primary(cx)) {
            return Next::End(Err(error));
        }
        // Any peer may be the one that still hears the Primary, even a far one.
        if self.lacks_answers(cx) && !self.is_overdue(cx.env) {
            return Next::Wait;
        }
        let wait_ns = self.leases.wait_for_force_ns(cx, answers);
        if wait_ns > 0 && !planted!(ForceSkipsLease) {
            let text = format!(
                "the lease of the last Primary has not expired ({} ms left): try again",
                wait_ns / 1_000_000
            );
            // Asking again before the end shows sooner whether the lease is being renewed.
            let pause_ns = wait_ns.min(cx.env.config().heartbeat_ns());
            let at = cx.env.now().after(pause_ns);
            return Next::Retry(AdminError::NoQuorum(text.into()), Some(at));
        }
        match check_force(cx) {
            Ok(()) => Next::PromoteThisNode,
            error => Next::End(error),
        }
    }

    /// Waits until the witnesses withhold their votes, and the leases that they have supported are
    /// over. The old history then has no Primary that relies on them.
    pub(super) fn announce_fork<M: Memory>(&mut self, cx: &Context<'_, M>, limit: Time) -> Next {
        let mut until = self.since;
        for witness in self.to_tell.unwrap_or_default().iter() {
            let stance = cx.peers.get(witness).and_then(Peer::stance);
            let withheld = stance.filter(|(stance, _)| stance.withheld_for.is_some());
            until = until.max(withheld.map_or(limit, |(_, lease_until)| lease_until.min(limit)));
        }
        if cx.env.now() >= until {
            return Next::Enter(Phase::Beginning);
        }
        self.phase = Phase::Announcing { until };
        Next::Wait
    }

    /// Forks the history in one superblock write, once every record of the old history is durable.
    pub(super) fn fork<M: Memory>(&mut self, cx: &mut Context<'_, M>) -> Next {
        let tail = cx.disk.log().tail().id;
        if !cx.disk.journal_is_durable() {
            return Next::Wait;
        }
        // The superblock names one parent, so the records that a restart reads may span only two
        // histories.
        let parent = match cx.disk.superblock().fork {
            Some(earlier) if tail.seq <= earlier.at.seq => earlier.parent,
            Some(earlier) if cx.disk.log().applied_id().seq < earlier.at.seq => {
                cx.disk.apply_now();
                return Next::Wait;
            }
            _ => cx.disk.superblock().history,
        };
        log_fork(cx.env, cx.disk, tail);
        let history = HistoryId(cx.env.random_wide());
        self.take_epoch(cx);
        // No node is fenced in the new history.
        let marks = *cx.disk.fences();
        for (node, mark) in marks.iter() {
            cx.disk.learn_fence(node, mark.unfenced());
        }
        let version = cx.disk.update_superblock(|sb| {
            if !planted!(ForkKeepsHistory) {
                sb.fork = Some(Fork { parent, at: tail });
                sb.history = history;
            }
            (sb.damaged_until, sb.cautions) = (RecordId::NONE, Cautions::default());
            sb.uncut_since = self.epoch;
        });
        let config = cx.disk.superblock().alone_after(cx.disk.log().config());
        cx.disk.fork(config);
        (self.after, self.adopted) = (version, tail);
        // A witness that does not confirm must leave time for the rest of the promotion.
        let now = cx.env.now();
        let wait_ns = cx.env.config().silence_ns();
        let until = now.after(wait_ns.min(self.deadline.since(now) / 2));
        self.enter(Phase::Announcing { until }, now);
        Next::Node(Step::Forked(version))
    }
}

fn log_fork<M: Memory>(env: &mut Env<M>, disk: &Disk<M>, tail: RecordId) {
    let damaged = disk.superblock().damaged_until;
    if damaged != RecordId::NONE {
        env.error(format!(
            "forced promotion: this node's journal was damaged, so records after {tail} up to \
             {damaged} are lost"
        ));
    }
    let committed = disk.committed();
    if committed < tail.seq {
        env.warn(format!(
            "forced promotion: records after {committed} up to {tail} may not have been \
             committed, and are kept"
        ));
    }
    env.warn(format!(
        "forced promotion: this node continues alone from record {tail}; later writes on other \
         nodes are not in its data"
    ));
}
