//! Applies the decisions of [`access`] to the connections of plain clients (W4, W5).

use super::*;
use crate::channel::{ClientId, PlainClients};
use crate::reactor::access::{self, Access, Decision, Owner};

impl Server {
    /// Returns the clients of the volume's open connections that have written.
    pub(super) fn plain_writers(&self, volume: VolumeId) -> impl Iterator<Item = ClientId> {
        let all = self.clients.iter().map(|(_, client)| client);
        all.filter(move |client| client.volume() == volume)
            .filter_map(|client| client.access().writer().filter(|_| client.is_open()))
    }

    pub(super) fn decide(&mut self, volume: VolumeId, client: &ClientId) -> Decision {
        let is_owner = |c: &Client| c.volume() == volume && c.writer().is_some() && c.is_open();
        let owner = if self.clients.find(is_owner).is_some() {
            Owner::Connected
        } else if self.engine.core.expects_owner(self.engine.now, volume) {
            Owner::Expected
        } else {
            Owner::Absent
        };
        access::decide(owner, self.plain_writers(volume), client)
    }

    /// Decides on the first write of a connection, and returns how the connection goes on.
    pub(super) fn judge_first_write(&mut self, key: u32) -> Progress {
        let asking = self.clients.get(key).map(|c| (c.volume(), c.access()));
        let Some((volume, Access::Reader(id))) = asking else {
            return Progress::More;
        };
        let access = match self.decide(volume, &id) {
            Decision::Wait => {
                let client = self.clients.get_mut(key);
                return client.map_or(Progress::Over, |c| c.hold_back(&mut self.engine.reads));
            }
            Decision::Bar(writer) => {
                let name = name_of(&self.volumes, volume);
                let writer: &dyn std::fmt::Display = match &writer {
                    Some(writer) => writer,
                    None => &"the device with its write lease",
                };
                tracing::warn!(
                    "refused a write to volume {name}: {writer} is the writer, so {id} is \
                     read-only; stop or detach the writer first"
                );
                Access::Barred(id)
            }
            Decision::Begin => {
                self.end_plain_writer(volume, Some(key));
                self.replace_older_connections(key, &id);
                let name = name_of(&self.volumes, volume);
                tracing::info!("{id} is the writer of volume {name}");
                Access::Writer(id)
            }
            Decision::Join => {
                self.replace_older_connections(key, &id);
                Access::Writer(id)
            }
        };
        if let Some(client) = self.clients.get_mut(key) {
            client.set_access(access);
        }
        self.has_news = true;
        Progress::More
    }

    /// Keeps the late writes of the connections that a client has given up from landing after those
    /// of its new connection `key`.
    fn replace_older_connections(&mut self, key: u32, id: &ClientId) {
        let Some((volume, since)) = self.clients.get(key).map(|c| (c.volume(), c.since())) else {
            return;
        };
        for (other, client) in self.clients.iter_mut() {
            let is_older = other != key && client.volume() == volume && client.since() <= since;
            if !is_older || !client.access().is_of(id) {
                continue;
            }
            if client.is_open() {
                client.probe();
            } else {
                client.end_writing(&mut self.engine.reads);
            }
        }
        self.reap_superseded();
    }

    /// Ends the volume's plain writer, because a new writer begins. `successor` is the connection of
    /// a new plain writer. Such a writer follows only one whose connections are closed.
    pub(super) fn end_plain_writer(&mut self, volume: VolumeId, successor: Option<u32>) {
        let ousted = self.plain_writers(volume).next();
        let mut is_shared = false;
        for (key, client) in self.clients.iter_mut() {
            if client.volume() != volume || client.over().is_some() || Some(key) == successor {
                continue;
            }
            let access = client.access();
            is_shared |= access == Access::Exempt && client.writer().is_none();
            if access.writer().is_some() || ousted.is_some_and(|id| access.is_of(&id)) {
                client.end_writing(&mut self.engine.reads);
            }
        }
        self.reap_superseded();
        if let Some(id) = ousted {
            let name = name_of(&self.volumes, volume);
            tracing::warn!("{id} is disconnected from volume {name}, which has been taken over");
        }
        if !is_shared {
            self.engine.core.drop_plain_writes(volume);
        }
        self.last_barred[usize::from(volume.0)] = None;
    }

    fn reap_superseded(&mut self) {
        while let Some(key) = self.clients.find(|c| c.counted && c.is_superseded()) {
            self.reap_client(key);
        }
    }

    pub(super) fn plain_clients(&self) -> [PlainClients; VOLUMES_MAX] {
        let mut volumes = self.last_barred.map(|last| PlainClients {
            writer: None,
            barred: last.map(|(id, left_at)| (id, Some(left_at))),
        });
        for (_, client) in self.clients.iter().filter(|(_, client)| client.counted) {
            let volume = &mut volumes[usize::from(client.volume().0)];
            match client.access() {
                Access::Writer(id) => volume.writer = Some(id),
                Access::Barred(id) => volume.barred = Some((id, None)),
                Access::Exempt | Access::Reader(_) => {}
            }
        }
        volumes
    }
}
