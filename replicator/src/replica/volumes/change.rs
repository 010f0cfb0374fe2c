//! A change of the volumes that an operator wants, on the Primary: all data nodes that count are asked for room, and when all have it
//! the record with the new table is appended.

use super::state::{Asked, Change, Payload};
use crate::disk::HasRoom;
use crate::io::*;
use crate::journal::batch::Kind;
use crate::memory::Memory;
use crate::meta::volumes::{Volumes, VolumesError};
use crate::replica::Replica;
use crate::types::*;
use crate::wire::frame::Frame;

impl<M: Memory> Replica<M> {
    /// An operator wants the volumes changed.
    pub(in crate::replica) fn change_volumes(
        &mut self,
        id: AdminId,
        deadline: Time,
        text: String,
        change: impl FnOnce(&Volumes) -> Result<Volumes, VolumesError>,
    ) {
        let target = match self.volumes_to_be(change) {
            Ok(target) if target != *self.volumes() => target,
            result => return self.env.answer(id, result.map(drop)),
        };
        self.disk.retry_room();
        self.forget_room(&target);
        self.volume_changes.change = Some(Change {
            id,
            deadline,
            target,
            text,
            asked: Vec::new(),
            record: None,
        });
    }

    /// What the volumes are after a change, or why that can not be made here and now.
    fn volumes_to_be(
        &self,
        change: impl FnOnce(&Volumes) -> Result<Volumes, VolumesError>,
    ) -> Result<Volumes, AdminError> {
        if let Some(error) = self.not_primary("change volumes") {
            return Err(error);
        }
        let text = if self.clients.holds_writes() {
            "writes are held by suspend-io: run replctl resume-io first"
        } else if self.volumes_change() || !self.disk.log().unapplied_volumes().is_empty() {
            "another volume change is in progress: wait until it ends"
        } else {
            let target = change(self.volumes()).map_err(|e| AdminError::Failed(e.to_string()))?;
            if target != *self.volumes() {
                self.other_members()?;
            }
            return Ok(target);
        };
        Err(AdminError::Failed(text.into()))
    }

    /// The other data nodes that count, with their connections. All are needed, or nothing is changed.
    fn other_members(&self) -> Result<Vec<(NodeId, ConnId)>, AdminError> {
        let own = self.disk.superblock().incarnation;
        let config = self.disk.log().config().map(|c| &c.config);
        let nodes = config.into_iter().flat_map(|c| &c.nodes);
        let (mut there, mut missing) = (Vec::new(), Vec::new());
        for member in nodes.filter(|n| n.member && n.incarnation != own) {
            let peer = self.peer_as(member.incarnation);
            match peer.and_then(|p| Some((p.node(), p.conn()?))) {
                Some(peer) => there.push(peer),
                None => missing.push(member.name.as_str()),
            }
        }
        if missing.is_empty() {
            return Ok(there);
        }
        Err(AdminError::Failed(format!(
            "{} cannot be reached, and a volume change needs all members, so nothing is changed; \
             start it, or drop it",
            missing.join(", ")
        )))
    }

    /// Whether an operator waits for a change.
    pub(in crate::replica) fn volumes_change(&self) -> bool {
        self.volume_changes.change.is_some()
    }

    pub(super) fn pump_change(&mut self) {
        let Some(mut change) = self.volume_changes.change.take() else {
            return;
        };
        let result = match self.go_on_with_change(&mut change) {
            Ok(false) if self.env.now() >= change.deadline => Err(self.why_change_waits(&change)),
            Ok(false) => {
                self.volume_changes.change = Some(change);
                return;
            }
            result => result.map(drop),
        };
        self.end_change(change, result);
    }

    /// Whether a change is done.
    fn go_on_with_change(&mut self, change: &mut Change) -> Result<bool, AdminError> {
        if let Some(record) = change.record {
            let known = self.disk.durable_state().committed >= record;
            let done = known && self.disk.log().applied_id().seq >= record;
            if done {
                self.env
                    .info(format!("{}: done with record {record}", change.text));
            } else {
                self.disk.apply_now();
            }
            return Ok(done);
        }
        let room = self.disk.has_room_for(&mut self.env, &change.target);
        let mut all_have_room = room == HasRoom::Yes;
        let mut failed = match room {
            HasRoom::No(error) => Some((self.env.me(), error)),
            HasRoom::Yes | HasRoom::NotYet => None,
        };
        for (node, conn) in self.other_members()? {
            let asked = change.asked.iter().find(|a| a.conn == conn);
            match asked.and_then(|a| a.answer) {
                Some(Ok(())) => {}
                Some(Err(error)) => failed = Some((node, error)),
                None => all_have_room &= planted!(RoomAsItIs),
            }
            // A place that is given to another volume may be the former one's until the stores have come to the change before.
            let before = self.disk.log().applied_volumes_at();
            if asked.is_none() && self.peer(node).is_some_and(|p| p.applied() >= before) {
                let (token, answer) = (self.env.next_token(), None);
                change.asked.push(Asked {
                    conn,
                    token,
                    answer,
                });
                let volumes = Box::new(change.target.clone());
                self.send(conn, Frame::Prepare { token, volumes });
            }
        }
        if let Some((node, error)) = failed {
            return Err(AdminError::Failed(format!(
                "{}: {error}; nothing is changed on any node",
                self.env.name(node)
            )));
        }
        let idle = self.clients.in_work() == 0 || !self.takes_away(&change.target);
        let settled = self.lease_runs() && self.settled_config().is_some();
        if all_have_room && idle && settled {
            self.append_volumes(change);
        }
        Ok(false)
    }

    /// A node has room, or has none.
    pub(in crate::replica) fn got_prepared(
        &mut self,
        conn: ConnId,
        token: u64,
        result: Result<(), DiskError>,
    ) {
        let change = self.volume_changes.change.as_mut();
        let mut asked = change.into_iter().flat_map(|c| &mut c.asked);
        if let Some(asked) = asked.find(|a| (a.conn, a.token) == (conn, token)) {
            asked.answer = Some(result);
        }
    }

    fn why_change_waits(&self, change: &Change) -> AdminError {
        if change.record.is_some() {
            let text = "the change is in the journal but not yet committed and applied: it may \
                 complete when a majority is reachable; check the sizes with replctl status";
            return AdminError::NoQuorum(text.into());
        }
        let members = self.other_members().unwrap_or_default();
        let names = |are: fn(Option<&Asked>) -> bool| {
            let asked = |conn: ConnId| change.asked.iter().find(|a| a.conn == conn);
            let mut those = members.iter().filter(|m| are(asked(m.1))).peekable();
            let any = those.peek().is_some();
            any.then(|| self.names(those.map(|m| m.0)))
        };
        let text = if let Some(names) = names(|asked| asked.is_none()) {
            format!(
                "timed out waiting for {names} to apply the previous volume change (see replctl \
                 status there)"
            )
        } else if let Some(names) = names(|asked| asked.is_some_and(|a| a.answer.is_none())) {
            format!("timed out waiting for {names} to allocate space")
        } else {
            "the change timed out".into()
        };
        AdminError::Failed(format!(
            "{text}; nothing is changed on any node. Zeroing a device can be slow: try a longer \
             --timeout"
        ))
    }

    /// If the log takes a record now.
    fn append_volumes(&mut self, change: &mut Change) {
        self.close_batch();
        self.disk.apply_now();
        let volumes = Payload::Volumes(Box::new(change.target.clone()));
        if self.append_control(Kind::Volumes, volumes) {
            let record = self.disk.log().tail().id;
            change.record = Some(record.seq);
            let text = format!("record {record} changes the volumes: {}", change.text);
            self.env.warn(text);
        }
    }

    /// If it does not come, whoever was asked for room needs none.
    fn end_change(&mut self, change: Change, result: AdminResult) {
        if change.record.is_none() {
            let own = self.volumes().clone();
            for asked in change.asked {
                let (token, volumes) = (self.env.next_token(), Box::new(own.clone()));
                self.send(asked.conn, Frame::Prepare { token, volumes });
            }
            self.forget_room(&own);
        }
        if let Err(error) = &result {
            self.env.warn(format!("{}: {error}", change.text));
        }
        self.env.answer(change.id, result);
    }

    /// This node takes a higher epoch. Whoever follows it in that forgets the room of before, and who did not follow it has not
    /// heard that it was asked for any.
    pub(in crate::replica) fn ask_again_for_room(&mut self) {
        if let Some(change) = &mut self.volume_changes.change {
            change.asked.clear();
        }
    }

    /// The term is over, and with it what was asked of it.
    pub(in crate::replica) fn change_lost(&mut self) {
        let Some(change) = self.volume_changes.change.take() else {
            return;
        };
        let text = if change.record.is_some() {
            "this node stopped being Primary: run replctl status on the next Primary to see \
             whether the change was made"
        } else {
            "this node stopped being Primary: nothing is changed"
        };
        self.end_change(change, Err(AdminError::Failed(text.into())));
    }

    pub(in crate::replica) fn change_timeout(&self) -> Option<Time> {
        self.volume_changes.change.as_ref().map(|c| c.deadline)
    }
}
