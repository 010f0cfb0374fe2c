//! The Primary's side of a volume change: asks all members for room, and then has the record
//! appended.

use super::{Context, VolumeChanges, removes_blocks};
use crate::disk::HasRoom;
use crate::env::Env;
use crate::io::*;
use crate::memory::Memory;
use crate::meta::volumes::{Volumes, VolumesError};
use crate::replica::common::configs::Configs;
use crate::types::*;
use crate::wire::frame::Frame;

/// A request for room that was sent to a member.
#[derive(Debug)]
struct Asked {
    conn: ConnId,
    token: u64,
    answer: Option<Result<(), DiskError>>,
}

#[derive(Debug)]
pub(super) struct Change {
    operator: AdminId,
    deadline: Time,
    target: Volumes,
    /// The description for the log.
    text: String,
    /// The members that were asked in this epoch.
    asked: Vec<Asked>,
    /// The volume record, once it is appended.
    record: Option<Seq>,
}

impl VolumeChanges {
    /// Whether an operator waits for a change.
    pub(crate) fn is_changing(&self) -> bool {
        self.change.is_some()
    }

    /// Starts a change; `edit` computes the new table. Returns the answer, unless it comes later.
    pub(crate) fn start<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        operator: AdminId,
        deadline: Time,
        text: String,
        is_held: bool,
        edit: impl FnOnce(&Volumes) -> Result<Volumes, VolumesError>,
    ) -> Option<AdminResult> {
        let target = match self.plan(cx, is_held, edit) {
            Ok(target) if target != *cx.disk.volumes() => target,
            result => return Some(result.map(drop)),
        };
        cx.disk.retry_room();
        cx.forget_room_except(&target);
        self.change = Some(Change {
            operator,
            deadline,
            target,
            text,
            asked: Vec::new(),
            record: None,
        });
        None
    }

    fn plan<M: Memory>(
        &self,
        cx: &Context<'_, M>,
        is_held: bool,
        edit: impl FnOnce(&Volumes) -> Result<Volumes, VolumesError>,
    ) -> Result<Volumes, AdminError> {
        cx.role
            .require_primary(cx.env, cx.conditions, "change volumes")?;
        let text = if is_held {
            message!([ResumeIo], "writes are held by suspend-io")
        } else if self.is_changing() || !cx.disk.log().unapplied_volumes().is_empty() {
            "another volume change is in progress: wait until it ends".into()
        } else {
            let target =
                edit(cx.disk.volumes()).map_err(|e| AdminError::Failed(message!("{e}")))?;
            if target != *cx.disk.volumes() {
                other_members(cx)?;
            }
            return Ok(target);
        };
        Err(AdminError::Failed(text))
    }

    /// Advances the change. Returns the new table once its record may be appended; the node then
    /// calls [`Self::on_appended`].
    pub(crate) fn poll_change<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        has_lease: bool,
        has_requests: bool,
    ) -> Option<Volumes> {
        let change = self.change.as_mut()?;
        if let Some(record) = change.record {
            if cx.disk.durable_state().committed >= record
                && cx.disk.log().applied_id().seq >= record
            {
                cx.env
                    .info(format!("{}: done with record {record}", change.text));
                self.finish(cx, Ok(()));
            } else {
                cx.disk.apply_now();
            }
            return None;
        }
        match change.collect_room(cx) {
            Ok(all_have_room) => {
                let is_quiet = !has_requests || !removes_blocks(cx.disk, &change.target);
                let is_settled = has_lease && Configs::of(cx.disk).settled().is_some();
                (all_have_room && is_quiet && is_settled).then(|| change.target.clone())
            }
            Err(error) => {
                self.finish(cx, Err(error));
                None
            }
        }
    }

    pub(crate) fn on_appended<M: Memory>(&mut self, env: &mut Env<M>, record: RecordId) {
        let change = self.change.as_mut().expect("a change asked for the record");
        change.record = Some(record.seq);
        env.warn(format!(
            "record {record} changes the volumes: {}",
            change.text
        ));
    }

    /// Fails the change if its deadline has passed.
    pub(crate) fn expire_change<M: Memory>(&mut self, cx: &mut Context<'_, M>) {
        if let Some(change) = self.change.as_ref().filter(|c| cx.env.now() >= c.deadline) {
            let error = change.timeout_error(cx);
            self.finish(cx, Err(error));
        }
    }

    pub(crate) fn on_room_answer(
        &mut self,
        conn: ConnId,
        token: u64,
        result: Result<(), DiskError>,
    ) {
        let mut asked = self.change.iter_mut().flat_map(|c| &mut c.asked);
        if let Some(asked) = asked.find(|a| (a.conn, a.token) == (conn, token)) {
            asked.answer = Some(result);
        }
    }

    /// Answers the operator. If no record was appended, the members may release their room.
    fn finish<M: Memory>(&mut self, cx: &mut Context<'_, M>, result: AdminResult) {
        let change = self.change.take().expect("a change is in progress");
        if change.record.is_none() {
            for asked in change.asked {
                let (token, volumes) = (cx.env.next_token(), Box::new(cx.disk.volumes().clone()));
                cx.peers
                    .send(cx.env, asked.conn, Frame::Prepare { token, volumes });
            }
            cx.forget_spare_room();
        }
        if let Err(error) = &result {
            cx.env.warn(format!("{}: {error}", change.text));
        }
        cx.env.answer(change.operator, result);
    }

    /// Asks all members again in a new epoch. A follower forgets its room when the epoch changes,
    /// and a node that did not follow the old epoch ignored the request.
    pub(crate) fn on_term_began(&mut self) {
        self.has_opened_exports = false;
        if let Some(change) = &mut self.change {
            change.asked.clear();
        }
    }

    pub(crate) fn on_term_ended<M: Memory>(&mut self, cx: &mut Context<'_, M>) {
        let text = match &self.change {
            None => return,
            Some(Change {
                record: Some(_), ..
            }) => {
                message!([AskNextPrimary], "this node stopped being Primary")
            }
            Some(_) => "this node stopped being Primary: nothing is changed".into(),
        };
        self.finish(cx, Err(AdminError::Failed(text)));
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.change.as_ref().map(|c| c.deadline)
    }
}

impl Change {
    pub(super) fn target(&self) -> &Volumes {
        &self.target
    }

    fn asked_on(&self, conn: ConnId) -> Option<&Asked> {
        self.asked.iter().find(|a| a.conn == conn)
    }

    /// Makes room here and asks the members. Returns whether all have room, and fails if one has
    /// none.
    fn collect_room<M: Memory>(&mut self, cx: &mut Context<'_, M>) -> Result<bool, AdminError> {
        let own = cx.disk.has_room_for(cx.env, &self.target);
        let mut all_have_room = own == HasRoom::Yes;
        let mut failure = match own {
            HasRoom::No(error) => Some((cx.env.me(), error)),
            HasRoom::Yes | HasRoom::NotYet => None,
        };
        for (node, conn) in other_members(cx)? {
            let asked = self.asked_on(conn);
            match asked.and_then(|a| a.answer) {
                Some(Ok(())) => {}
                Some(Err(error)) => failure = Some((node, error)),
                None => all_have_room &= planted!(RoomAsItIs),
            }
            // A member must apply the previous change first: until then a reused slot belongs to
            // its former volume.
            let previous = cx.disk.log().applied_volumes_at();
            if asked.is_none() && cx.peers.get(node).is_some_and(|p| p.applied() >= previous) {
                let token = cx.env.next_token();
                self.asked.push(Asked {
                    conn,
                    token,
                    answer: None,
                });
                let volumes = Box::new(self.target.clone());
                cx.peers
                    .send(cx.env, conn, Frame::Prepare { token, volumes });
            }
        }
        match failure {
            Some((node, error)) => Err(AdminError::Failed(message!(
                "{}: {error}; nothing is changed on any node",
                cx.env.name(node)
            ))),
            None => Ok(all_have_room),
        }
    }

    fn timeout_error<M: Memory>(&self, cx: &Context<'_, M>) -> AdminError {
        if self.record.is_some() {
            let text = "the change is in the journal but not yet committed and applied: it may \
                        complete when a majority is reachable";
            return AdminError::NoQuorum(message!([FollowProgress], "{text}"));
        }
        let members = other_members(cx).unwrap_or_default();
        let names = |matches: fn(Option<&Asked>) -> bool| {
            let mut nodes = members
                .iter()
                .filter(|m| matches(self.asked_on(m.1)))
                .peekable();
            nodes
                .peek()
                .is_some()
                .then(|| cx.env.names(nodes.map(|m| m.0)))
        };
        let text = if let Some(names) = names(|asked| asked.is_none()) {
            format!(
                "timed out waiting for {names} to apply the previous volume change (see the \
                 status there)"
            )
        } else if let Some(names) = names(|asked| asked.is_some_and(|a| a.answer.is_none())) {
            format!("timed out waiting for {names} to allocate space")
        } else {
            "the change timed out".into()
        };
        AdminError::Failed(message!(
            "{text}; nothing is changed on any node. Zeroing a device can be slow: try a longer \
             --timeout"
        ))
    }
}

/// The other members and their connections. Fails if any is not connected, because a change needs
/// all of them.
fn other_members<M: Memory>(cx: &Context<'_, M>) -> Result<Vec<(NodeId, ConnId)>, AdminError> {
    let configs = Configs::of(cx.disk);
    let nodes = configs.newest().into_iter().flat_map(|c| &c.config.nodes);
    let (mut connected, mut missing) = (Vec::new(), Vec::new());
    for member in nodes.filter(|n| n.member && n.incarnation != configs.own()) {
        let peer = cx.peers.with_incarnation(member.incarnation);
        match peer.and_then(|p| Some((p.node(), p.conn()?))) {
            Some(peer) => connected.push(peer),
            None => missing.push(member.name.as_str()),
        }
    }
    if missing.is_empty() {
        return Ok(connected);
    }
    Err(AdminError::Failed(message!(
        "{} cannot be reached, and a volume change needs all members, so nothing is changed; \
         start it, or drop it",
        missing.join(", ")
    )))
}
