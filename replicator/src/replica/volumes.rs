//! Changes of the table of volumes: a volume grows, is made smaller, comes or goes, while the others serve.
//!
//! Two steps. First the Primary asks all data nodes that count, itself too, to *make room* for the new table: stores and the files
//! beside them get as long as they have to be, and read as zeroes where nothing was. All have to say yes, or nothing
//! happens; room that is not needed in the end is given back. Then a record with the whole new table is appended. It is
//! committed like any other, and each node comes to it in its own time and in the one order: records behind it are about the new
//! volumes, and when the stores come to it, they are made to fit, the superblock says so in the same write that moves the applied
//! floor past it, and clients see it. A node that was away makes room then, and waits if it can not.

mod change;
pub(super) mod state;

use self::state::Preparation;
use super::Replica;
use crate::disk::HasRoom;
use crate::io::*;
use crate::memory::Memory;
use crate::meta::volumes::Volumes;
use crate::types::*;
use crate::wire::frame::Frame;

impl<M: Memory> Replica<M> {
    /// The volumes, as they are in this node's stores.
    #[must_use]
    pub fn volumes(&self) -> &Volumes {
        self.disk.volumes()
    }

    /// Bytes of a volume that requests of clients can be about.
    #[must_use]
    pub fn limit(&self, volume: VolumeId) -> u64 {
        let tail = self.disk.log().volumes().bytes(volume);
        self.volumes().bytes(volume).min(tail)
    }

    /// What a volume is called.
    pub(super) fn volume_name(&self, volume: VolumeId) -> crate::meta::config::Name {
        let volume = self.volumes().get(volume);
        volume.map(|v| v.name).unwrap_or_default()
    }

    /// Room that was made for a change that did not come is none.
    pub(super) fn forget_room(&mut self, wanted: &Volumes) {
        if self.resync.is_none() {
            self.disk.forget_room(wanted);
        }
    }

    /// The Primary asks for room, or says that it needs none for more than there is.
    pub(super) fn got_prepare(&mut self, conn: ConnId, token: u64, volumes: Volumes) {
        if self.is_witness() || !self.role.follows(conn) {
            return;
        }
        // What failed before is tried at once: somebody may have done something about it.
        self.disk.retry_room();
        self.forget_room(&volumes);
        self.volume_changes.preparation = Some(Preparation {
            conn,
            token,
            volumes,
        });
    }

    /// Whether a change takes something away.
    fn takes_away(&self, target: &Volumes) -> bool {
        !target.covers(self.volumes())
    }

    /// Whether clients have to wait for a table that this node's stores do not have yet. In the term that makes volumes larger they
    /// need not; a new Primary may have promised it to them under the old one.
    #[must_use]
    pub fn exports_wait(&self) -> bool {
        let Some(leader) = self.role.term() else {
            return false;
        };
        let mut wanted = self.volume_changes.change.iter();
        let mut pending = self.disk.log().unapplied_volumes().iter();
        wanted.any(|c| self.takes_away(&c.target))
            || pending.any(|t| !leader.is_opened() || self.takes_away(&t.volumes))
    }

    /// Gives back the room of a change that was refused or abandoned.
    fn release_spare_room(&mut self) {
        // A former Primary may have asked this node for room, and failed before it said more.
        if self.disk.keeps_spare_room()
            && self.serving()
            && !self.volumes_change()
            && self.disk.log().unapplied_volumes().is_empty()
        {
            let own = self.volumes().clone();
            self.forget_room(&own);
        }
        if self.resync.is_none() {
            self.disk.release_spare_room(&mut self.env);
        }
    }

    pub(super) fn pump_volumes(&mut self) {
        self.release_spare_room();
        let asked = self.volume_changes.preparation.take();
        if let Some(asked) = asked.filter(|a| self.role.follows(a.conn)) {
            let result = match self.has_room_for_next(&asked.volumes) {
                HasRoom::NotYet => None,
                HasRoom::Yes => Some(Ok(())),
                HasRoom::No(error) => Some(Err(error)),
            };
            match (result, asked.token) {
                (None, _) => self.volume_changes.preparation = Some(asked),
                (Some(result), token) => self.send(asked.conn, Frame::Prepared { token, result }),
            }
        }
        if self.serving()
            && self.disk.log().unapplied_volumes().is_empty()
            && let Some(leader) = self.role.term_mut()
        {
            leader.open();
        }
        self.pump_change();
        self.release_spare_room();
    }

    /// The same for a table that is to come behind all that this node's log has: until the stores have come to those, a place that is
    /// given to another volume still belongs to the former one.
    fn has_room_for_next(&mut self, volumes: &Volumes) -> HasRoom {
        if self.disk.log().unapplied_volumes().is_empty() {
            return self.disk.has_room_for(&mut self.env, volumes);
        }
        // With that it is tried again at once what may have failed before.
        self.disk.apply_now();
        let failed = self.disk.room_failure(self.env.now());
        failed.map_or(HasRoom::NotYet, HasRoom::No)
    }

    /// The stores come to a record that changes the volumes: they are made to fit, as soon as there is room.
    pub(super) fn at_volumes(&mut self) {
        let Some(next) = self.disk.log().unapplied_volumes().first().cloned() else {
            return;
        };
        match self.disk.has_room_for(&mut self.env, &next.volumes) {
            HasRoom::Yes if self.disk.is_room_idle() => {
                if self.takes_away(&next.volumes) {
                    self.disk.fit_stores(Vec::new(), false);
                }
                self.take_volumes(&next.volumes, next.at);
                self.disk.apply_volumes();
            }
            HasRoom::Yes | HasRoom::NotYet => {}
            HasRoom::No(error) => self.complain_of_room(&next.volumes, error),
        }
    }

    /// Stores, files and sums are those of another table from now on; record `at` made it so.
    pub(super) fn take_volumes(&mut self, next: &Volumes, at: Seq) {
        if self.takes_away(next) {
            self.forget_repairs();
            self.serve_nothing_more();
        }
        self.disk.take_volumes(next, at);
        self.volume_changes.room_complaint = None;
    }

    /// Whether there are volumes that this node's stores should have and can not.
    pub(super) fn lacks_room(&self) -> bool {
        self.volume_changes.room_complaint.is_some()
    }

    /// Stores were made to fit, or could not be.
    pub(super) fn stores_fit(&mut self, result: Result<(), DiskError>) {
        if let Err(error) = result {
            self.env.warn(format!(
                "cannot release the space of shrunk or removed volumes: {error}"
            ));
        }
    }

    /// Whoever wants something of a node whose merge can not go on.
    pub(super) fn why_merge_waits(&self) -> AdminError {
        AdminError::Failed(
            "this node has no space for the stores of a resync: see the repld log".into(),
        )
    }

    pub(super) fn complain_of_room(&mut self, volumes: &Volumes, error: DiskError) {
        if self.volume_changes.room_complaint == Some(error) {
            return;
        }
        self.volume_changes.room_complaint = Some(error);
        let own = self.volumes();
        let more: Vec<_> = volumes
            .iter()
            .filter(|(id, v)| own.common_bytes(volumes, *id) < v.bytes)
            .map(|(_, v)| format!("{} with {} bytes", v.name, v.bytes))
            .collect();
        self.env.error(format!(
            "there is no space for volume {}: {error}; this node's stores are not updated until \
             there is; retrying every few seconds",
            more.join(", ")
        ));
    }
}
