//! `replctl drbd revert`: gives adopted disks back to DRBD, with everything written since.

use std::io;

use repl_base::Failure;
use repl_base::nodes::on_disk::Disk;
use repl_base::procedure::{refused, unchanged};
use repl_base::system::programs::ask;
use repl_base::ui::output::print;
use repl_cluster::config::NodeRole;
use repl_cluster::host::durable;
use repl_cluster::host::lock::DataDirLock;
use repl_cluster::node::migration::{Step, retired_meta_path};
use repl_cluster::startup::superblock;
use replicator::journal::scan::scan;
use replicator::meta::superblock::Superblock;

use super::metadata::{self, Checked, Generations, Newest, Place};
use super::migration::Migration;
use super::starters::boot;
use super::{other_hosts, pacemaker, role, service};

pub(super) fn revert(migration: &mut Migration<'_>) -> Result<(), Failure> {
    let has_disks = match migration.step() {
        Step::Reverting | Step::Reverted => true,
        _ => migration.has_node() && !migration.record.is_on_drbd(),
    };
    if !has_disks || migration.record.has_old_copy {
        return Err(unchanged(not_adopted(migration)));
    }
    pacemaker::refuse_managed(migration, "switch-back").map_err(refused)?;
    check_tools(migration).map_err(refused)?;
    if migration.has_node() {
        retire_node(migration).map_err(refused)?;
    } else if migration.step() == Step::Reverting {
        check_metadata(migration).map_err(refused)?;
    }
    let started = give_back(migration)
        .and_then(|()| role::start_as_primary(migration))
        .and_then(|()| boot::restore(migration));
    started.map_err(|failure| {
        failed!("{failure}. The data is intact: fix that, and run this again")
    })?;
    // `switch-back` still has to restore Pacemaker's configuration.
    if !migration.record.under_pacemaker {
        migration.reach(Step::Back)?;
    }
    print(&format!(
        "DRBD is Primary on this host, with all writes. Mount it, and start the service. It \
         stays Primary until you run `drbdadm secondary {}`.\n\nSo far there is one copy. {}",
        migration.name(),
        other_hosts::after_way_back(migration, false)
    ))
    .map(drop)
}

pub(super) fn not_adopted(migration: &Migration<'_>) -> String {
    format!(
        "this host does not have adopted disks of {}; run this on the host that ran the switch",
        migration.name()
    )
}

fn read_superblock(migration: &Migration<'_>) -> Result<Superblock, Failure> {
    let damaged = || failed!("the metadata is damaged: see replctl dump");
    superblock(migration.node).ok_or_else(damaged)
}

pub(super) fn is_data_node(migration: &Migration<'_>, name: &str) -> bool {
    let node = migration.config.node(name);
    node.map_or(true, |(_, node)| node.role == NodeRole::Data)
}

/// Returns the other data nodes that the node's metadata lists as having a copy.
pub(super) fn other_copies(migration: &Migration<'_>) -> Result<Vec<String>, Failure> {
    let superblock = read_superblock(migration)?;
    let nodes = superblock.config.iter().flat_map(|at| &at.config.nodes);
    let names = nodes.filter(|n| n.is_fed()).map(|n| n.name.to_string());
    Ok(names
        .filter(|name| *name != migration.node.name && is_data_node(migration, name))
        .collect())
}

/// Checks that the stores hold usable data, that no other node has newer data, and that the
/// volumes still fit under DRBD. `repld` may be running.
pub(super) fn check_node(migration: &Migration<'_>) -> Result<(), Failure> {
    let (superblock, me) = (read_superblock(migration)?, &migration.node.name);
    // A seed has the mark of a resync from the start, but gets data only once it has an identity.
    if superblock.uuid.0 != 0 && superblock.resync.is_some_and(|r| r.in_place || r.merging) {
        bail!(
            "a resync has overwritten a part of the disks of {me}, so they hold no usable data: \
             bring the Primary back, or restore a backup"
        );
    }
    let others = other_copies(migration)?;
    if !others.is_empty() && migration.record.has_old_copy {
        bail!("this node has received the new writes: see recovery.md to serve from it");
    }
    refuse_joined(&others)?;
    for (_, volume) in superblock.volumes.iter() {
        check_size(migration, &volume.name, volume.bytes)?;
    }
    check_metadata(migration)
}

/// Refuses the way back if any of these other nodes has a copy.
pub(super) fn refuse_joined(others: &[String]) -> Result<(), Failure> {
    let has = match others {
        [] => return Ok(()),
        [_] => "has",
        _ => "have",
    };
    let names = others.join(", ");
    let drops = Vec::from_iter(others.iter().map(|other| format!("`replctl drop {other}`")));
    Err(failed!(
        "{names} {has} joined, and may have newer data: to go back all the same, promote this \
         node, run {}, and stop and disable repld on {names}",
        drops.join(" and ")
    ))
}

pub(super) fn check_size(migration: &Migration<'_>, name: &str, bytes: u64) -> Result<(), Failure> {
    let adopted = migration.record.volume_bytes.get(name);
    if adopted.is_none_or(|adopted| bytes > *adopted) {
        bail!(
            "volume {name} was added or has grown since the adoption, so DRBD has no room for it: \
             copy its files to a new DRBD device instead"
        );
    }
    Ok(())
}

/// Whether the disk has the metadata that an earlier run of the way back wrote.
fn is_given_back(migration: &Migration<'_>, found: Generations) -> bool {
    let uuid = migration.record.returned_uuid;
    uuid.is_some_and(|uuid| found.descends_from(uuid))
}

/// Refuses a disk that DRBD got by other means, and may have overwritten.
pub(super) fn check_metadata(migration: &Migration<'_>) -> Result<(), Failure> {
    for ((_, disk), found) in std::iter::zip(&migration.volumes, metadata::all(migration)?) {
        if found.is_some_and(|found| !found.is_new() && !is_given_back(migration, found)) {
            bail!(
                "DRBD has used {} with metadata that was created by other means, and may have \
                 copied an older disk over it. Mount DRBD's device and check the newest files. To \
                 keep DRBD as it is, delete the directory {}",
                disk.path.display(),
                migration.node.data_dir.display()
            );
        }
    }
    Ok(())
}

/// Checks that DRBD is loaded, and that its metadata fits beside each volume. Returns that metadata.
pub(super) fn check_tools(migration: &Migration<'_>) -> Result<Vec<(Place, Checked)>, Failure> {
    ask("drbdsetup", &["events2", "--now", "all"]).map_err(|failure| {
        failed!("{failure}. Install DRBD's module for the running kernel, and run `modprobe drbd`")
    })?;
    let uuid = migration.record.returned_uuid;
    let uuid = uuid.map_or_else(metadata::new_uuid, Ok)?;
    let check = |(volume, disk): &(String, _)| {
        let place = Place::of(migration, disk)?;
        let checked = newest(migration, volume, uuid).check(&place, &migration.node.data_dir)?;
        Ok((place, checked))
    };
    migration.volumes.iter().map(check).collect()
}

fn newest(migration: &Migration<'_>, volume: &str, uuid: u64) -> Newest {
    let record = &migration.record;
    Newest {
        uuid,
        older_uuid: record.taken_uuids.get(volume).copied(),
        bytes: record.volume_bytes.get(volume).copied().unwrap_or(0),
        geometry: record.geometries.get(volume).copied(),
    }
}

/// Whether the journal has writes that the disks lack. `repld` must not be running.
pub(super) fn has_unapplied_writes(migration: &Migration<'_>) -> Result<bool, Failure> {
    let mut journal = Disk::open(&migration.node.journal_path())?;
    let log = scan(&read_superblock(migration)?, &mut journal).parts;
    Ok(!log.entries.is_empty())
}

/// Takes the disks from the stopped node, so that `repld` cannot start on them again.
pub(super) fn retire_node(migration: &mut Migration<'_>) -> Result<(), Failure> {
    let node = migration.node;
    service::refuse_attached(migration)?;
    let _lock = DataDirLock::take(&node.data_dir, &|text| eprintln!("replctl: {text}"))
        .map_err(|error| failed!("{error}"))?;
    check_node(migration)?;
    if !migration.record.has_old_copy && has_unapplied_writes(migration)? {
        bail!(
            "the journal has writes that the disks lack: start repld, run replctl promote, and \
             stop repld cleanly"
        );
    }
    migration.reach(Step::Reverting)?;
    let renamed = durable::rename(&node.meta_path(), &retired_meta_path(node));
    in_data_dir(migration, renamed)
}

fn in_data_dir(migration: &Migration<'_>, change: io::Result<()>) -> Result<(), Failure> {
    change.map_err(|error| {
        let dir = migration.node.data_dir.display();
        failed!("cannot change the files in {dir}: {error}")
    })
}

/// Removes the node's metadata first, and then its other files. The stores stay.
pub(super) fn remove_node_files(migration: &Migration<'_>) -> Result<(), Failure> {
    let node = migration.node;
    let files = [
        node.meta_path(),
        retired_meta_path(node),
        node.sums_path(),
        node.stage_path(),
        node.undo_path_in_use(),
        node.undo_record_path(),
        node.journal_path(),
    ];
    let mut files = files.into_iter().filter(|path| path.is_file());
    let removed = files.try_for_each(|path| durable::remove(&path));
    // An interrupted run may have removed the metadata without a sync.
    in_data_dir(
        migration,
        removed.and_then(|()| durable::sync_name(&node.meta_path())),
    )
}

/// Gives each disk metadata that marks it as DRBD's newest data.
pub(super) fn give_back(migration: &mut Migration<'_>) -> Result<(), Failure> {
    if migration.step() == Step::Reverting {
        let uuid = migration.record.returned_uuid;
        let uuid = uuid.map_or_else(metadata::new_uuid, Ok)?;
        migration.record.returned_uuid = Some(uuid);
        migration.reach(Step::Reverting)?;
        let is_done = |found: &Option<_>| found.is_some_and(|f| is_given_back(migration, f));
        if !metadata::all(migration)?.iter().all(is_done) {
            migration.stop_drbd()?;
            check_metadata(migration)?;
        }
        for ((place, checked), found) in
            std::iter::zip(check_tools(migration)?, metadata::all(migration)?)
        {
            if !is_done(&found) {
                checked.write(&place)?;
            }
        }
        migration.reach(Step::Reverted)?;
    }
    repl_volume::hiding::end(migration.config);
    remove_node_files(migration)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::migration::tests::{migration, steps_where};
    use repl_testing::Site;

    #[test]
    fn a_disk_is_given_back_only_if_it_descends_from_the_recorded_uuid() {
        let site = Site::new("a");
        let (mut migration, found) = (migration(&site), Generations::parse("10:0:30:0").unwrap());
        for (uuid, expected) in [
            (None, false),
            (Some(0x10), true),
            (Some(0x30), true),
            (Some(0x20), false),
        ] {
            migration.record.returned_uuid = uuid;
            assert_eq!(is_given_back(&migration, found), expected, "{uuid:?}");
        }
    }

    #[test]
    fn each_volume_goes_back_with_its_own_size_and_older_uuid() {
        let site = Site::new("a");
        let mut migration = migration(&site);
        migration.record.taken_uuids = [("db".into(), 2), ("rec".into(), 6)].into();
        migration.record.volume_bytes = [("db".into(), 4096), ("rec".into(), 8192)].into();
        let Newest {
            uuid,
            older_uuid,
            bytes,
            ..
        } = newest(&migration, "rec", 8);
        assert_eq!((uuid, older_uuid, bytes), (8, Some(6), 8192));
    }

    #[test]
    fn a_node_that_the_config_lacks_may_have_data() {
        let site = Site::new("abw");
        let names = ["pbx-b", "pbx-w", "removed"];
        assert_eq!(
            names.map(|name| is_data_node(&migration(&site), name)),
            [true, false, true]
        );
    }

    #[test]
    fn an_old_copy_is_never_reverted_as_the_newest_data() {
        let site = Site::new("a");
        std::fs::write(site.node().meta_path(), "").unwrap();
        let accepted = steps_where(&site, |migration| {
            migration.record.has_old_copy = true;
            !revert(migration)
                .is_err_and(|why| why.to_string().contains("does not have adopted disks"))
        });
        assert_eq!(accepted, []);
    }

    #[test]
    fn each_host_that_has_joined_must_be_dropped() {
        let why = refuse_joined(&["b", "c", "d"].map(String::from))
            .unwrap_err()
            .to_string();
        repl_testing::assert_contains(
            &why,
            &["b, c, d have joined", "drop b`", "drop c`", "drop d`"],
        );
        refuse_joined(&[]).unwrap();
    }

    #[test]
    fn a_seed_that_has_received_nothing_can_go_back() {
        let site = Site::new("a");
        repl_volume::create::create(
            &site.config,
            site.node(),
            false,
            repl_volume::create::Contents::Seed,
        )
        .unwrap();
        let mut migration = migration(&site);
        migration.record.volume_bytes.insert("db".into(), 4 << 20);
        check_node(&migration).unwrap();
    }
}
