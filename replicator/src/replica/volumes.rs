//! Changes the volume table while the other volumes keep serving: resize, add and remove (V1 to
//! V4).
//!
//! A change has two steps:
//!
//! 1. The Primary asks all members, including itself, to *make room*: to extend the stores and
//!    their side files. If any member fails, nothing changes and the room is released.
//! 2. The Primary appends a record with the whole new table. Later records refer to the new
//!    volumes. Each node adopts the table when its stores reach that record. A node that was away
//!    makes room then, and waits if it cannot.

mod change;

use arrayvec::ArrayVec;

use self::change::Change;
use crate::disk::{Disk, HasRoom};
use crate::env::Env;
use crate::io::DiskError;
use crate::journal::log::TableAt;
use crate::memory::Memory;
use crate::meta::config::Name;
use crate::meta::volumes::Volumes;
use crate::replica::common::condition::{Condition, Conditions};
use crate::replica::common::peers::Peers;
use crate::replica::common::role::RoleView;
use crate::types::*;
use crate::wire::frame::Frame;

/// The parts of the node that volume changes use.
pub(crate) struct Context<'a, M: Memory> {
    pub(crate) env: &'a mut Env<M>,
    pub(crate) disk: &'a mut Disk<M>,
    pub(crate) peers: &'a mut Peers,
    pub(crate) role: RoleView,
    pub(crate) conditions: Conditions,
}

impl<M: Memory> Context<'_, M> {
    /// Forgets the room that was made for any table other than `wanted`. A resync keeps its room.
    fn forget_room_except(&mut self, wanted: &Volumes) {
        if !self.conditions.has(Condition::Resyncing) {
            self.disk.forget_room(wanted);
        }
    }

    /// Forgets all room beyond the current volumes, so that it can be released.
    pub(crate) fn forget_spare_room(&mut self) {
        let current = self.disk.volumes().clone();
        self.forget_room_except(&current);
    }
}

/// The Primary's request to make room, which this node has not answered yet.
#[derive(Debug)]
struct RoomRequest {
    conn: ConnId,
    token: u64,
    volumes: Volumes,
}

/// This node's part in volume changes.
#[derive(Debug, Default)]
pub(crate) struct VolumeChanges {
    /// On the Primary: the change that an operator waits for.
    change: Option<Change>,
    /// On a Secondary.
    request: Option<RoomRequest>,
    /// Why the stores cannot get the volumes that the log or a resync requires. Logged once.
    shortage: Option<DiskError>,
    /// The volumes that this shortage concerns.
    lacking: ArrayVec<Name, VOLUMES_MAX>,
    /// Whether the stores have had every table in the log at some time in this term (V3).
    has_opened_exports: bool,
}

/// Whether changing to `target` shrinks or removes a volume.
pub(crate) fn removes_blocks<M: Memory>(disk: &Disk<M>, target: &Volumes) -> bool {
    !target.covers(disk.volumes())
}

impl VolumeChanges {
    /// Whether this Primary must keep its exports closed. They close for a change that removes
    /// blocks (V4). A new Primary also waits for every table in its log, because its predecessor
    /// may have shown that table to clients (V3).
    pub(crate) fn closes_exports<M: Memory>(&self, disk: &Disk<M>) -> bool {
        let mut unapplied = disk.log().unapplied_volumes().iter();
        self.change
            .as_ref()
            .is_some_and(|c| removes_blocks(disk, c.target()))
            || unapplied.any(|t| !self.has_opened_exports || removes_blocks(disk, &t.volumes))
    }

    /// Whether a node in this `role` has no change, request or spare room to attend to.
    pub(crate) fn is_idle<M: Memory>(&self, disk: &Disk<M>, role: RoleView) -> bool {
        self.change.is_none()
            && self.request.is_none()
            && (self.has_opened_exports || !role.is_established())
            && !disk.has_spare_room()
    }

    /// Handles the Primary's request to make room for `volumes`. A request for the current volumes
    /// releases spare room.
    pub(crate) fn on_room_request<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        conn: ConnId,
        token: u64,
        volumes: Volumes,
    ) {
        if cx.env.is_witness() || !cx.role.follows(conn) {
            return;
        }
        // The operator may have freed space since the last failure.
        cx.disk.retry_room();
        cx.forget_room_except(&volumes);
        self.request = Some(RoomRequest {
            conn,
            token,
            volumes,
        });
    }

    /// Answers the Primary's request once the result is known, and notes when the exports have
    /// opened.
    pub(crate) fn poll<M: Memory>(&mut self, cx: &mut Context<'_, M>) {
        self.request
            .take_if(|request| !cx.role.follows(request.conn));
        if let Some(RoomRequest {
            conn,
            token,
            volumes,
        }) = &self.request
        {
            let result = match make_room_after_log(cx.env, cx.disk, volumes) {
                HasRoom::NotYet => None,
                HasRoom::Yes => Some(Ok(())),
                HasRoom::No(error) => Some(Err(error)),
            };
            if let Some(result) = result {
                cx.peers.send(
                    cx.env,
                    *conn,
                    Frame::Prepared {
                        token: *token,
                        result,
                    },
                );
                self.request = None;
            }
        }
        self.has_opened_exports |=
            cx.role.is_established() && cx.disk.log().unapplied_volumes().is_empty();
    }

    /// Releases the room of a change that was refused or abandoned.
    pub(crate) fn release_unused_room<M: Memory>(&self, cx: &mut Context<'_, M>) {
        // A former Primary may have asked this node for room, and failed before it made the change.
        if cx.disk.keeps_spare_room()
            && cx.role.is_established()
            && !self.is_changing()
            && cx.disk.log().unapplied_volumes().is_empty()
        {
            cx.forget_spare_room();
        }
        if !cx.conditions.has(Condition::Resyncing) {
            cx.disk.release_spare_room(cx.env);
        }
    }

    /// Called when applying has reached a volume record. Returns its table once the stores have
    /// room for it.
    pub(crate) fn prepare_next_table<M: Memory>(
        &mut self,
        env: &mut Env<M>,
        disk: &mut Disk<M>,
    ) -> Option<TableAt> {
        let next = disk.log().unapplied_volumes().first()?.clone();
        match disk.has_room_for(env, &next.volumes) {
            HasRoom::Yes if disk.is_room_idle() => {
                if removes_blocks(disk, &next.volumes) {
                    disk.fit_stores(Vec::new(), false);
                }
                return Some(next);
            }
            HasRoom::Yes | HasRoom::NotYet => {}
            HasRoom::No(error) => self.report_shortage(env, disk, &next.volumes, error),
        }
        None
    }

    /// Whether the stores need volumes for which there is no space.
    pub(crate) fn lacks_room(&self) -> bool {
        self.shortage.is_some()
    }

    /// The volumes for which the stores have no space. `None` without a shortage.
    pub(crate) fn lacking(&self) -> Option<&[Name]> {
        self.shortage.map(|_| self.lacking.as_slice())
    }

    pub(crate) fn clear_shortage(&mut self) {
        self.shortage = None;
    }

    pub(crate) fn report_shortage<M: Memory>(
        &mut self,
        env: &mut Env<M>,
        disk: &Disk<M>,
        needed: &Volumes,
        error: DiskError,
    ) {
        if self.shortage.replace(error) == Some(error) {
            return;
        }
        let grown = needed
            .iter()
            .filter(|(id, v)| disk.volumes().common_bytes(needed, *id) < v.bytes);
        let grown: Vec<_> = grown.collect();
        self.lacking = grown.iter().map(|(_, v)| v.name).collect();
        let grown: Vec<_> = grown
            .iter()
            .map(|(_, v)| format!("{} with {} bytes", v.name, v.bytes))
            .collect();
        env.error(format!(
            "there is no space for volume {}: {error}; this node's stores are not updated until \
             there is; retrying every few seconds",
            grown.join(", ")
        ));
    }
}

/// Makes room for a table that will follow all tables in the log. It waits until those are applied,
/// because until then a reused slot still belongs to its former volume (V1).
fn make_room_after_log<M: Memory>(
    env: &mut Env<M>,
    disk: &mut Disk<M>,
    volumes: &Volumes,
) -> HasRoom {
    if disk.log().unapplied_volumes().is_empty() {
        return disk.has_room_for(env, volumes);
    }
    // Applying also retries at once if making room has failed before.
    disk.apply_now();
    disk.room_failure(env.now())
        .map_or(HasRoom::NotYet, HasRoom::No)
}

#[cfg(test)]
mod tests;
