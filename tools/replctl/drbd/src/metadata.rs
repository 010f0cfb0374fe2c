//! Reads and erases DRBD's metadata, with DRBD's own tools. It may be internal or external.

mod geometry;
mod newest;
mod place;

use repl_base::Failure;
use repl_base::system::drbd::drbdadm;
use repl_cluster::admin::client::status_of;
use repl_cluster::config::Node;

pub(super) use self::geometry::Geometry;
pub(super) use self::newest::{Checked, Newest, create_blank, new_uuid};
pub(super) use self::place::Place;
use super::migration::Migration;
use super::{Disk, Resource};

/// The current UUID that `drbdadm create-md` writes.
const JUST_CREATED: u64 = 4;
/// The message of `dump-md` for a disk without metadata.
const NO_METADATA: &str = "No valid meta data found";

/// The generation UUIDs of a disk: current, bitmap, and two of the history. The lowest bit, which
/// is only the role, is cleared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Generations([u64; 4]);

impl Generations {
    /// Returns `None` if the disk has no metadata, and fails if that is unknown.
    pub(super) fn read(migration: &Migration<'_>, disk: &Disk) -> Result<Option<Self>, Failure> {
        Self::on_host(&migration.resource, migration.node, disk)
    }

    /// Like [`Self::read`], outside a command of the move.
    pub(super) fn on_host(
        resource: &Resource,
        me: &Node,
        disk: &Disk,
    ) -> Result<Option<Self>, Failure> {
        let (name, hosts) = (&resource.name, &resource.hosts);
        let object = format!("{name}/{}", disk.number);
        // DRBD 9 has a bitmap UUID for each peer. That of a diskless peer has another meaning.
        let peers = super::peers::with_disks(resource, me).map(|host| host.name.as_deref());
        let objects = match peers
            .collect::<Option<Vec<_>>>()
            .filter(|_| hosts.len() > 2)
        {
            Some(peers) if !peers.is_empty() => Vec::from_iter(
                peers
                    .iter()
                    .map(|peer| format!("{name}:{peer}/{}", disk.number)),
            ),
            _ => vec![object.clone()],
        };
        let answer = objects
            .iter()
            .map(|one| drbdadm(&["get-gi"], one))
            .collect();
        let dump = || drbdadm(&["dump-md"], &object);
        Self::of_answer(answer, dump).map_err(|why| {
            failed!(
                "DRBD's metadata for {} cannot be read ({why}): try again once `drbdadm get-gi \
                 {object}` works",
                disk.path.display()
            )
        })
    }

    fn of_answer(
        answer: Result<String, Failure>,
        dump: impl FnOnce() -> Result<String, Failure>,
    ) -> Result<Option<Self>, String> {
        match answer.map_err(|failure| failure.line()) {
            Ok(text) => Self::parse(&text)
                .map(Some)
                .ok_or_else(|| format!("unknown output {text:?}")),
            // Without metadata `get-gi` fails silently. Only `dump-md` names that cause.
            Err(why) => match dump() {
                Err(cause) if cause.line().contains(NO_METADATA) => Ok(None),
                _ => Err(why),
            },
        }
    }

    /// Reads one line for each peer. Keeps a line whose peer lacks writes, if there is one.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let uuid = |word| u64::from_str_radix(word, 16).ok().map(|uuid| uuid & !1);
        let of_line = |line| {
            let uuids: Option<Vec<_>> = str::split(line, ':').take(4).map(uuid).collect();
            uuids?.try_into().ok().map(Self)
        };
        let all: Vec<_> = text
            .split_whitespace()
            .map(of_line)
            .collect::<Option<_>>()?;
        all.iter()
            .find(|one| one.is_ahead_of_peer())
            .or(all.first())
            .copied()
    }

    pub(super) fn current(self) -> u64 {
        self.0[0]
    }

    /// Whether DRBD has never given this disk any data.
    pub(super) fn is_new(self) -> bool {
        self.current() == JUST_CREATED
    }

    /// Whether DRBD has served from this disk since a peer last had the same data. DRBD keeps
    /// the last common UUID as the bitmap UUID until the peer has caught up.
    pub(super) fn is_ahead_of_peer(self) -> bool {
        self.0[1] != 0
    }

    pub(super) fn descends_from(self, uuid: u64) -> bool {
        self.0.contains(&uuid)
    }
}

/// Returns the generations of each volume of this host.
pub(super) fn all(migration: &Migration<'_>) -> Result<Vec<Option<Generations>>, Failure> {
    let read = |disk| match Generations::read(migration, disk) {
        // DRBD's tools cannot open a disk that `repld` holds. Its metadata was erased before.
        Err(_) if status_of(migration.node).is_ok() => Ok(None),
        found => found,
    };
    migration
        .volumes
        .iter()
        .map(|(_, disk)| read(disk))
        .collect()
}

/// Puts the geometry of each disk that has metadata into the record. Does not save it.
pub(super) fn note_geometries(migration: &mut Migration<'_>) -> Result<(), Failure> {
    for (volume, disk) in &migration.volumes {
        if let Some(dump) = Place::of(migration, disk)?.dump()? {
            let geometry = Geometry::parse(&dump)?;
            migration.record.geometries.insert(volume.clone(), geometry);
        }
    }
    Ok(())
}

/// Erases the metadata of all volumes. Marking a disk Inconsistent instead would let DRBD
/// overwrite it from another host.
pub(super) fn erase(migration: &Migration<'_>) -> Result<(), Failure> {
    migration.drbdadm(&["--", "--force", "wipe-md"])?;
    if all(migration)?.iter().any(Option::is_some) {
        bail!("DRBD's metadata is still valid after `drbdadm wipe-md`");
    }
    repl_volume::create::refuse_drbd_metadata(migration.config, migration.node)
        .map_err(|error| failed!("{error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_of_drbdadm_is_not_a_disk_without_metadata() {
        let failed = |text: &str| Err(Failure::Failed(text.into()));
        let with_dump = |dump| Generations::of_answer(failed("exit status: 1"), || dump);
        assert_eq!(with_dump(failed("No valid meta data found")), Ok(None));
        assert!(with_dump(failed("signal: 9")).is_err());
        assert!(with_dump(Ok("version".into())).is_err());
    }

    #[test]
    fn a_disk_descends_from_each_of_its_four_uuids() {
        let found = Generations::parse("11:21:31:41:50:1").unwrap();
        let uuids = [0x10, 0x20, 0x30, 0x40, 0x50];
        assert_eq!(
            uuids.map(|uuid| found.descends_from(uuid)),
            [true, true, true, true, false]
        );
        assert_eq!(found.current(), 0x10);
        assert_eq!(Generations::parse("10:20:30"), None);
    }

    #[test]
    fn the_role_and_the_history_make_a_disk_neither_used_nor_ahead() {
        let gi = |text| Generations::parse(text).unwrap();
        assert!(gi("4:0:0:0").is_new() && gi("5:0:0:0\n").is_new());
        assert!(!gi("6:4:4:4").is_new() && !gi("0:0:0:0").is_new());
        assert!(!gi("10:1:30:40").is_ahead_of_peer() && gi("10:2:0:0").is_ahead_of_peer());
    }

    #[test]
    fn a_disk_is_ahead_if_any_peer_lacks_its_writes() {
        // DRBD 9.3 on a host that has served with one peer, while the other was away.
        let with = "C6AC82BDD6DEE5DE:0000000000000000:BA80547564CF5F5A:0000000000000000:1:1:0:0\n";
        let without =
            "C6AC82BDD6DEE5DE:BA80547564CF5F5A:BA80547564CF5F5A:0000000000000000:1:1:0:0\n";
        let is_ahead = |lines: &[&str]| {
            Generations::parse(&lines.concat())
                .unwrap()
                .is_ahead_of_peer()
        };
        assert!(is_ahead(&[with, without]) && is_ahead(&[with, with, without, with]));
        assert!(!is_ahead(&[with, with]));
    }
}
