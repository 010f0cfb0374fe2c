//! Forced promotion (D2), for the case that the other nodes are lost. This node continues alone
//! with its own log, in a new history, and never replicates with the old history again.

use super::ballot::{Ballot, Next, Phase};
use super::{Context, Step, check_campaign, inconsistent_error};
use crate::disk::Disk;
use crate::env::Env;
use crate::io::*;
use crate::memory::Memory;
use crate::meta::superblock::Fork;
use crate::replica::common::condition::{Action, Condition};
use crate::replica::common::text;
use crate::types::*;

/// Checks whether this node may be promoted by force.
pub(crate) fn check_force<M: Memory>(cx: &Context<'_, M>) -> AdminResult {
    check_campaign(cx.conditions)?;
    if cx.disk.log().tail().id == RecordId::NONE {
        let text = "this node is new or was wiped and has no data: force a node that has data";
        return Err(AdminError::NoData(text.into()));
    }
    let text = match cx.conditions.obstacle_to(Action::Force) {
        Some(Condition::Inconsistent) => return Err(inconsistent_error(cx.conditions)),
        _ if cx.disk.merge_lacks_room() => return Err(text::merge_lacks_room()),
        Some(Condition::Merging) => {
            "this node is applying a resync to its stores, which needs no peer: try again when \
             that is done"
        }
        Some(other) => other.reason(),
        None => {
            let Some(primary) = cx.role.upstream().filter(|_| cx.own.lease_wait_ms > 0) else {
                return Ok(());
            };
            return Err(AdminError::OtherPrimary(format!(
                "{} is Primary and alive: {DEMOTE_ADVICE}",
                cx.env.name(primary.node)
            )));
        }
    };
    Err(AdminError::Failed(text.into()))
}

impl Ballot {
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
            sb.damaged_until = RecordId::NONE;
            sb.uncut_since = self.epoch;
        });
        let config = cx.disk.superblock().alone_after(cx.disk.log().config());
        cx.disk.fork(config);
        (self.after, self.adopted) = (version, tail);
        self.enter(Phase::Beginning, cx.env.now());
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
