//! Discards this node's data (`invalidate`, C4). The node becomes a new, blank incarnation, and its
//! stores are the seed for its next resync.
//!
//! This node's copy of a record may be part of the majority that committed it. So the Primary first
//! removes this incarnation from the membership, and the data is discarded only once that is
//! committed. The Primary then admits the new incarnation automatically.
//!
//! Without a Primary, an operator can insist. That equals the loss of the disks, and an operator
//! must admit the new incarnation. A node in a history that the others have left has no Primary to
//! ask.
//!
//! The discard is one superblock write, and the node is disconnected before and during it. After a
//! power cut, a checksum may be newer than its block, and only the log could repair that. So the
//! checksums of unapplied blocks are durably marked unknown first.

use crate::disk::{Disk, Job, Version};
use crate::env::Env;
use crate::io::*;
use crate::memory::Memory;
use crate::meta::config::{Name, Standing};
use crate::meta::superblock;
use crate::replica::common::condition::{Action, Condition, Conditions};
use crate::replica::common::configs::Configs;
use crate::replica::common::fault::Fault;
use crate::replica::common::local::is_blank;
use crate::replica::common::peers::Peers;
use crate::replica::common::role::RoleView;
use crate::replica::common::{leave, text};
use crate::types::*;
use crate::wire::frame::Frame;

/// The parts of the node that starting an invalidation uses.
pub(crate) struct Context<'a, M: Memory> {
    pub(crate) env: &'a mut Env<M>,
    pub(crate) disk: &'a mut Disk<M>,
    pub(crate) peers: &'a mut Peers,
    pub(crate) role: RoleView,
    pub(crate) conditions: Conditions,
    pub(crate) is_candidate: bool,
    pub(crate) is_fencing: bool,
}

/// The work that the node must do next.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Next {
    Nothing,
    /// Answer the operator.
    Answer(AdminResult),
    /// Only foreign stores are discarded: start a resync that overwrites them, and answer the
    /// operator (C6).
    RefillStores,
    /// Close all connections. When [`Job::Doubt`] has ended, call [`Invalidation::discard`].
    Disconnect,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// Waiting for the Primary to remove this incarnation.
    Asked(ConnId),
    /// Waiting for the checksums of unapplied blocks to be marked unknown.
    Doubting,
    /// Waiting for the superblock of the new incarnation.
    Writing(Version),
}

#[derive(Debug)]
struct Attempt {
    operator: AdminId,
    deadline: Time,
    token: u64,
    next: Incarnation,
    phase: Phase,
}

/// The running `invalidate` command, if there is one.
#[derive(Debug, Default)]
pub(crate) struct Invalidation(Option<Attempt>);

/// Whether the node has no data and has not been invited either.
fn has_not_joined<M: Memory>(disk: &Disk<M>) -> bool {
    is_blank(disk) && disk.superblock().history == HistoryId(0)
}

impl Invalidation {
    /// Whether the node has passed the point of no return, and must talk to no peer.
    pub(crate) fn is_discarding(&self) -> bool {
        self.0
            .as_ref()
            .is_some_and(|a| !matches!(a.phase, Phase::Asked(_)))
    }

    pub(crate) fn start<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        operator: AdminId,
        deadline: Time,
        insists: bool,
    ) -> Next {
        if cx.conditions.has(Condition::ForeignStores) {
            return match check_refill(cx, insists) {
                Ok(()) => Next::RefillStores,
                error => Next::Answer(error),
            };
        }
        // Repeating the command must not throw away a resync that is making progress.
        let is_resyncing =
            cx.role.upstream().is_some() && !insists && !cx.peers.include_other_history();
        let is_seed =
            cx.conditions.has(Condition::Blank) && cx.conditions.has(Condition::Inconsistent);
        if is_seed && self.0.is_none() && (has_not_joined(cx.disk) || is_resyncing) {
            return Next::Answer(Ok(()));
        }
        if let error @ Err(_) = self.check(cx, insists) {
            return Next::Answer(error);
        }
        let (token, next) = (cx.env.next_token(), Incarnation(cx.env.random_wide()));
        // The Primary is asked even if this node does not count, because it may be about to.
        let configs = Configs::of(cx.disk);
        let counts = configs
            .standing(configs.own())
            .is_some_and(Standing::counts);
        let primary = cx.role.live_upstream().filter(|_| counts || !insists);
        let phase = primary.map_or(Phase::Doubting, |p| Phase::Asked(p.conn));
        self.0 = Some(Attempt {
            operator,
            deadline,
            token,
            next,
            phase,
        });
        let Some(primary) = primary else {
            cx.disk.submit(Job::Doubt);
            return Next::Disconnect;
        };
        cx.peers.send(
            cx.env,
            primary.conn,
            Frame::Renew {
                token,
                incarnation: next,
            },
        );
        Next::Nothing
    }

    fn check<M: Memory>(&self, cx: &Context<'_, M>, insists: bool) -> AdminResult {
        let text = match cx.conditions.obstacle_to(Action::Invalidate) {
            Some(Condition::Witness) => "a witness has no data to discard",
            Some(other) => other.reason(),
            None if cx.role.is_leader() => {
                let text = "this node is Primary, so its data cannot be discarded";
                return Err(AdminError::Failed(message!([StepDown], "{text}")));
            }
            None if cx.is_candidate => "this node is being promoted: wait until that ends",
            None if cx.is_fencing => "this node is fencing another node: wait until that ends",
            None if self.0.is_some() => "this node is already discarding its data",
            None if cx.disk.merge_lacks_room() => return Err(text::merge_lacks_room()),
            None if has_not_joined(cx.disk) => {
                let me = cx.env.name(cx.env.me());
                let text = message!([Replace(me), On(None)], "this node has no data to discard");
                return Err(AdminError::Failed(text));
            }
            None if cx.role.has_primary() || cx.peers.include_other_history() || insists => {
                return Ok(());
            }
            None => {
                let text = "no Primary is connected, so this may be the only copy of the data: \
                            promote a node first, or discard it anyway with --force";
                return Err(AdminError::NoData(text.into()));
            }
        };
        Err(AdminError::Failed(text.into()))
    }

    /// Handles the Primary's answer to the request to leave.
    pub(crate) fn on_answer<M: Memory>(
        &mut self,
        env: &mut Env<M>,
        disk: &mut Disk<M>,
        conn: ConnId,
        token: u64,
        code: u32,
    ) -> Result<Next, Fault> {
        let Some(attempt) = &mut self.0 else {
            // The command has timed out. A new connection shows the Primary that this node kept its
            // data.
            return match code {
                leave::GRANTED => Err(Fault::Disconnect(conn, DropReason::Stays)),
                _ => Ok(Next::Nothing),
            };
        };
        if attempt.phase != Phase::Asked(conn) || attempt.token != token {
            return Ok(Next::Nothing);
        }
        let error = match code {
            leave::GRANTED => {
                attempt.phase = Phase::Doubting;
                disk.submit(Job::Doubt);
                return Ok(Next::Disconnect);
            }
            leave::NO_QUORUM => AdminError::NoQuorum(
                "this node's copy is needed: without it there would be no up-to-date majority"
                    .into(),
            ),
            _ => AdminError::Failed(
                "the Primary could not remove this node from the membership: see the repld log \
                 there, and try again"
                    .into(),
            ),
        };
        self.finish(env, Err(error));
        Ok(Next::Nothing)
    }

    /// Forgets the log and becomes the new incarnation. Returns the superblock version that
    /// completes this, or `None` if the command has ended meanwhile.
    pub(crate) fn discard<M: Memory>(&mut self, disk: &mut Disk<M>) -> Option<Version> {
        let attempt = self.0.as_mut().filter(|a| a.phase == Phase::Doubting)?;
        disk.forget_log();
        let sums_written = disk.sums_mut().count_written(Seq(0));
        disk.sums_mut().forget_changes();
        let version = disk.update_superblock(|sb| {
            if sb.labelled == Incarnation(0) {
                sb.labelled = sb.incarnation;
            }
            if !planted!(SameIncarnation) {
                sb.incarnation = attempt.next;
            }
            (sb.uuid, sb.history, sb.fork) = (ResourceUuid(0), HistoryId(0), None);
            (sb.damaged_until, sb.uncut_since) = (RecordId::NONE, Epoch(0));
            sb.cautions = Default::default();
            sb.resync = Some(superblock::Resync::INCONSISTENT);
            sb.sums_written = sums_written;
            // The former incarnation no longer counts, so its promises end with it.
            (sb.promised, sb.promised_to) = (Epoch(0), Name::new());
        });
        attempt.phase = Phase::Writing(version);
        Some(version)
    }

    /// Answers the operator once the command has succeeded or cannot continue.
    pub(crate) fn poll<M: Memory>(&mut self, env: &mut Env<M>, disk: &Disk<M>, peers: &Peers) {
        let Some(attempt) = &self.0 else {
            return;
        };
        let failed = |text: &str| Err(AdminError::Failed(text.into()));
        let result = match attempt.phase {
            Phase::Asked(conn) if peers.on(conn).is_none() => failed(
                "the connection to the Primary was lost: this node still has its data; try again",
            ),
            Phase::Asked(_) if env.now() >= attempt.deadline => {
                failed("timed out waiting for the Primary: this node still has its data; try again")
            }
            Phase::Doubting if disk.merge_lacks_room() => Err(text::merge_lacks_room()),
            Phase::Writing(version) if disk.is_version_durable(version) => {
                let text = "this node has discarded its data and is a new incarnation; its stores \
                            are the seed for its resync";
                env.warn(text);
                Ok(())
            }
            _ => return,
        };
        self.finish(env, result);
    }

    pub(crate) fn finish<M: Memory>(&mut self, env: &mut Env<M>, result: AdminResult) {
        if let Some(attempt) = self.0.take() {
            env.answer(attempt.operator, result);
        }
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.0
            .as_ref()
            .filter(|_| !self.is_discarding())
            .map(|a| a.deadline)
    }
}

/// Checks whether foreign stores may be overwritten with the Primary's data.
fn check_refill<M: Memory>(cx: &Context<'_, M>, insists: bool) -> AdminResult {
    let text = if let Some(obstacle) = cx.conditions.obstacle_to(Action::Invalidate) {
        obstacle.reason().into()
    } else if cx.disk.foreign_stores().missing != 0 {
        let text = "a store of this node is missing: reconnect its disk or provide an empty one";
        message!([SeeStatus], "{text}, then restart repld")
    } else if has_not_joined(cx.disk) {
        let text = "check that the config names the right stores";
        message!([Wipe], "this node has not joined the resource yet: {text}")
    } else if cx.role.live_upstream().is_some() || insists {
        return Ok(());
    } else {
        let text = "no Primary is connected to refill the store: promote a node first, or discard \
                    the store's data anyway with --force";
        return Err(AdminError::NoData(text.into()));
    };
    Err(AdminError::Failed(text))
}

#[cfg(test)]
mod tests;
