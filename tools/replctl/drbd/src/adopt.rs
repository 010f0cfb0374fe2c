//! `replctl drbd adopt`: takes this host's disks from DRBD, as the first data of the cluster.

use std::io;
use std::time::Duration;

use repl_base::Failure;
use repl_base::nodes::room::{Need, Survey};
use repl_base::procedure::refused;
use repl_base::system::drbd::sector_bytes;
use repl_base::system::programs::within;
use repl_base::ui::output::print;
use repl_cluster::admin::{Code, Status};
use repl_cluster::config::size;
use repl_cluster::node::migration::Step;
use repl_cluster::tls::identity::{Identity, replctl};
use repl_volume::create::{self, Contents, CreateError};

use super::migration::Migration;
use super::peers::{self, CONNECT_LIMIT};
use super::service::{self, Side};
use super::{State, Takeover, daemon, metadata, pacemaker, revert};

pub(super) fn adopt(migration: &mut Migration<'_>, args: &Takeover) -> Result<(), Failure> {
    refuse_other_move(migration).map_err(refused)?;
    if !migration.has_node() {
        check(migration, args.wipe).map_err(refused)?;
        pacemaker::refuse_managed(migration, "switch").map_err(refused)?;
        if migration.step() != Step::Erasing {
            let limit = reconnect(migration)?;
            within(limit, || check_drbd(migration, false)).map_err(refused)?;
            check_way_back(migration).map_err(refused)?;
            begin(migration)?;
        }
        take_disks(migration).map_err(|failure| undo(migration, &failure))?;
    }
    let (replctl, me) = (replctl(migration.config), &migration.node.name);
    let name = migration.name().to_owned();
    if migration.step() == Step::Adopted && !migration.record.under_pacemaker {
        migration.reach(Step::Switched)?;
    }
    if !args.start {
        let text = format!("Start repld, then run `{replctl} promote`.");
        return print(&format!("{me} has adopted the disks of {name}. {text}\n")).map(drop);
    }
    daemon::serve(migration)?;
    print(&format!(
        "{me} is Primary with the disks of {name}. New writes have only one copy until another \
         host has joined.\n"
    ))
    .map(drop)
}

/// Refuses a host that is in the middle of something else than an adoption.
pub(super) fn refuse_other_move(migration: &Migration<'_>) -> Result<(), Failure> {
    let (me, has_node) = (&migration.node.name, migration.has_node());
    let why = match migration.step() {
        Step::Reverting | Step::Reverted => format!(
            "the way back is not finished: run `{}`",
            migration.command("switch-back")
        ),
        Step::Prepared | Step::Resyncing | Step::Back if has_node => has_disks(migration),
        Step::Prepared | Step::Resyncing | Step::Back => return Ok(()),
        _ if migration.record.has_old_copy => format!(
            "{me} has given up its DRBD copy to join another host; `{} status` shows the next step",
            replctl(migration.config)
        ),
        Step::Stopping | Step::Erasing => return Ok(()),
        _ if has_node => return Ok(()),
        _ => format!(
            "{me} has adopted the disks, but {} is missing: mount its file system, or see replctl \
             check",
            migration.node.meta_path().display()
        ),
    };
    Err(Failure::Failed(why))
}

pub(super) fn has_disks(migration: &Migration<'_>) -> String {
    format!(
        "{} exists, so {} already has its disks; start repld",
        migration.node.meta_path().display(),
        migration.node.name
    )
}

/// Checks that the node can be created, while DRBD still has the disks.
pub(super) fn check_node(migration: &Migration<'_>, wipe: bool) -> Result<(), Failure> {
    let Migration { config, node, .. } = migration;
    Identity::load(config, node).map_err(|error| failed!("{error}"))?;
    // The files of an interrupted run are ours.
    let is_repeated = matches!(
        migration.step(),
        Step::Stopping | Step::Erasing | Step::Joining
    );
    create::check_take_over(config, node, wipe || is_repeated).map_err(|error| match error {
        CreateError::Exists(path) | CreateError::NotBlank(path) => failed!(
            "{} is in the way: add --wipe to overwrite it. DRBD is as it was before",
            path.display()
        ),
        other => other.into(),
    })
}

/// Names the thin pools that this host's stores can outgrow.
pub(super) fn warn_of_sparse_stores(migration: &Migration<'_>) {
    let Migration { config, node, .. } = *migration;
    Survey::of(config, node, [node], |_| Need::default()).warn();
}

/// Runs the checks of an adoption that do not depend on DRBD's state.
pub(super) fn check(migration: &Migration<'_>, wipe: bool) -> Result<(), Failure> {
    check_node(migration, wipe)?;
    refuse_other_switch(migration)
}

/// Refuses to act on this host's DRBD copy once another host has made the switch.
pub(super) fn refuse_other_switch(migration: &Migration<'_>) -> Result<(), Failure> {
    let is_moving = |other: &Status| other.has(Code::DrbdMove);
    let member = || migration.other_member().filter(is_moving);
    if let Some(other) = migration.other_primary().or_else(member) {
        bail!(
            "{} has already adopted its disks, and has newer data; `{} status` shows the next step",
            other.node,
            replctl(migration.config)
        );
    }
    Ok(())
}

/// Checks that all DRBD hosts have the same data, and that its size is the config's.
pub(super) fn check_drbd(migration: &Migration<'_>, may_be_primary: bool) -> Result<(), Failure> {
    let state = State::of_running(migration.name())?;
    if let Some(why) = state.obstacle(&migration.resource, may_be_primary) {
        return Err(Failure::Failed(why.to_string()));
    }
    for (volume, (_, disk)) in std::iter::zip(&migration.config.volumes, &migration.volumes) {
        let bytes = state.bytes(disk.number)?;
        if bytes != volume.size_bytes {
            return Err(usage!(
                "DRBD's volume {} has another size than volume {}: set size = \"{}\" on every host",
                disk.number,
                volume.name,
                size::format(bytes)
            ));
        }
    }
    Ok(())
}

/// Checks that the disks could go back to DRBD, while it still has them.
pub(super) fn check_way_back(migration: &mut Migration<'_>) -> Result<(), Failure> {
    note_disks(migration)?;
    revert::check_tools(migration).map(drop)
}

/// Starts DRBD again if an interrupted run or a reboot has stopped it. Returns how long the checks
/// of its state may wait.
fn reconnect(migration: &Migration<'_>) -> Result<Duration, Failure> {
    if !matches!(migration.step(), Step::Stopping | Step::Erasing) {
        return Ok(Duration::ZERO);
    }
    if migration.record.is_outdating {
        migration.stop_drbd()?;
    }
    if migration.state()?.is_none_or(|state| !state.has_disks()) {
        migration.drbdadm(&["adjust"])?;
    }
    Ok(CONNECT_LIMIT)
}

/// Records that the adoption has begun, and forgets an earlier move.
pub(super) fn begin(migration: &mut Migration<'_>) -> Result<(), Failure> {
    migration.record.has_old_copy = false;
    migration.record.returned_uuid = None;
    migration.record.stayed_primary = None;
    migration.record.is_outdating = false;
    migration.record.is_discarding = false;
    migration.reach(Step::Stopping)
}

/// Whether no metadata has been erased yet, so that DRBD can simply go on.
pub(super) fn is_drbd_intact(migration: &Migration<'_>) -> bool {
    match migration.step() {
        Step::Stopping => true,
        Step::Erasing => metadata::all(migration).is_ok_and(|all| all.iter().all(Option::is_some)),
        _ => false,
    }
}

/// Whether DRBD has a Primary again, after a switch that had erased nothing.
pub(super) fn serves_again(migration: &Migration<'_>) -> Result<bool, Failure> {
    let is_own_promotion =
        migration.record.is_outdating && service::mounts(migration, Side::Drbd)?.is_empty();
    let serves = |state: State| state.has_primary_peer() || state.is_primary() && !is_own_promotion;
    Ok(migration.state()?.is_some_and(serves) && is_drbd_intact(migration))
}

/// Refuses to go on with half-erased disks if DRBD has served meanwhile.
pub(super) fn check_half_erased(migration: &Migration<'_>) -> Result<(), Failure> {
    let mut left = std::iter::zip(&migration.volumes, metadata::all(migration)?);
    let has_changed = left.any(|((volume, _), found)| {
        found
            .is_some_and(|found| Some(&found.current()) != migration.record.taken_uuids.get(volume))
    });
    if has_changed || migration.state()?.is_some_and(|state| state.serves()) {
        bail!(
            "DRBD has served since the switch was interrupted, so another host has newer data: \
             run `{}` here to let DRBD copy it, then begin again",
            migration.command("discard")
        );
    }
    Ok(())
}

/// Stops DRBD and creates the node. DRBD must not be Primary.
pub(super) fn take_disks(migration: &mut Migration<'_>) -> Result<(), Failure> {
    if is_drbd_intact(migration) {
        let limit = reconnect(migration)?;
        within(limit, || check_drbd(migration, false))?;
        peers::outdate(migration)?;
        migration.stop_drbd()?;
        migration.record.is_outdating = false;
        // DRBD may have marked the disk since its state was read.
        create::refuse_stale(migration.config, migration.node)?;
        note_disks(migration)?;
        migration.reach(Step::Erasing)?;
    } else {
        check_half_erased(migration)?;
        migration.stop_drbd()?;
    }
    create_node(migration, Contents::Image)?;
    migration.reach(Step::Adopted)
}

/// Puts the sizes, geometries and UUIDs that the way back needs into the record. Does not save it.
pub(super) fn note_disks(migration: &mut Migration<'_>) -> Result<(), Failure> {
    let found = std::iter::zip(&migration.config.volumes, metadata::all(migration)?);
    for (volume, generations) in found {
        let (name, record) = (&volume.name, &mut migration.record);
        record.volume_bytes.insert(name.clone(), volume.size_bytes);
        let uuid = generations.map(|found| (name.clone(), found.current()));
        record.taken_uuids.extend(uuid);
    }
    for (volume, disk) in &migration.volumes {
        let bytes = sector_bytes(&disk.path);
        migration.record.sector_bytes.insert(volume.clone(), bytes);
    }
    metadata::note_geometries(migration)
}

/// Creates the node, and erases DRBD's metadata just before the node becomes usable.
pub(super) fn create_node(migration: &Migration<'_>, contents: Contents) -> Result<(), Failure> {
    let erase = || metadata::erase(migration).map_err(|f| io::Error::other(f.line()));
    // `check_node` has refused the files that may not be overwritten.
    let Migration { config, node, .. } = migration;
    Ok(create::take_over(config, node, true, contents, &erase)?)
}

/// Starts DRBD again after a failure, if it can simply go on.
fn undo(migration: &mut Migration<'_>, failure: &Failure) -> Failure {
    if !is_drbd_intact(migration) {
        return failed!(
            "{failure}. The data is unchanged: run this again to continue, or `{}` to return to \
             DRBD",
            migration.command("switch-back")
        );
    }
    repl_volume::hiding::end(migration.config);
    let undone = revert::remove_node_files(migration)
        .and_then(|()| migration.drbdadm(&["adjust"]))
        .and_then(|()| migration.reach(Step::Prepared));
    Failure::Failed(match undone {
        Ok(()) => format!("{failure}. DRBD is as it was before"),
        Err(second) => format!("{failure}. DRBD's disks are unchanged, but {second}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::migration::tests::{migration, steps_where};
    use repl_testing::Site;

    #[test]
    fn an_adoption_goes_on_only_from_its_own_steps() {
        use Step::{
            Adopted, Back, Erasing, Finished, Joined, Joining, Leaving, Prepared, Resyncing,
            Stopping, Switched,
        };
        let site = Site::new("a");
        let accepted = |has_old_copy| {
            steps_where(&site, |migration| {
                migration.record.has_old_copy = has_old_copy;
                refuse_other_move(migration).is_ok()
            })
        };
        assert_eq!(
            accepted(false),
            [Prepared, Stopping, Erasing, Resyncing, Back]
        );
        assert_eq!(accepted(true), [Prepared, Resyncing, Back]);
        std::fs::write(site.node().meta_path(), "").unwrap();
        assert_eq!(
            accepted(false),
            [
                Stopping, Erasing, Adopted, Switched, Joining, Joined, Finished, Leaving
            ]
        );
        assert_eq!(accepted(true), []);
    }

    #[test]
    fn drbd_can_go_on_only_before_its_metadata_is_erased() {
        let intact = steps_where(&Site::new("a"), |migration| is_drbd_intact(migration));
        assert_eq!(intact, [Step::Stopping, Step::Erasing]);
    }

    #[test]
    fn only_the_files_of_an_interrupted_run_are_overwritten_without_wipe() {
        let site = Site::new("a");
        std::fs::write(site.node().journal_path(), "old").unwrap();
        let accepted = steps_where(&site, |migration| check_node(migration, false).is_ok());
        assert_eq!(accepted, [Step::Stopping, Step::Erasing, Step::Joining]);
        check_node(&migration(&site), true).unwrap();
    }

    #[test]
    fn a_new_adoption_forgets_the_earlier_move() {
        let site = Site::new("a");
        let mut migration = migration(&site);
        (
            migration.record.has_old_copy,
            migration.record.returned_uuid,
        ) = (true, Some(8));
        begin(&mut migration).unwrap();
        let saved = crate::Record::load(site.node(), "").unwrap();
        assert_eq!(
            (saved.step, saved.has_old_copy, saved.returned_uuid),
            (Step::Stopping, false, None)
        );
    }
}
