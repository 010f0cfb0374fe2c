//! The verbs that give up this host's copy: `join` for this cluster, and `discard` for DRBD.

use nbd_server::internal::migration::Step;
use repl_base::Failure;
use repl_base::procedure::{refused, unchanged};
use repl_base::ui::output::print;
use repl_pacemaker::cibadmin::Cib;
use repl_pacemaker::from_drbd::has_drbd;
use repl_volume::create::Contents;

use super::metadata::Generations;
use super::migration::Migration;
use super::{Confirm, JoinArgs, Loss, adopt, daemon, revert, service};

pub(super) fn join(
    migration: &mut Migration<'_>,
    args: &JoinArgs,
    confirm: Confirm<'_>,
) -> Result<(), Failure> {
    let primary = migration.other_primary().map(|report| report.node.clone());
    if !migration.has_node() {
        adopt::check_node(migration, args.takeover.wipe).map_err(refused)?;
        service::refuse_other_starters(migration).map_err(refused)?;
        check_join(migration, primary.as_deref(), args.discard_writes).map_err(refused)?;
        confirm(Loss::DrbdCopy, migration.name())?;
        take_disks(migration).map_err(|failure| {
            failed!("{failure}. The data on this host is unchanged: fix that, and run this again")
        })?;
    } else if migration.step() != Step::Joined {
        return Err(unchanged(adopt::has_disks(migration)));
    }
    let next = match args.takeover.start {
        true => daemon::start(migration).map(|()| "Run")?,
        false => "Start repld here, then run",
    };
    let primary = primary.as_deref().unwrap_or("the Primary");
    let finish = migration.command("finish");
    print(&format!("{next} on {primary}: {finish}\n")).map(drop)
}

fn check_join(
    migration: &Migration<'_>,
    primary: Option<&str>,
    discards_writes: bool,
) -> Result<(), Failure> {
    let (name, switch) = (migration.name(), migration.command("switch"));
    let Some(primary) = primary else {
        bail!(
            "no other node answers as Primary, so this disk may be the only copy; run `{switch}` \
             on DRBD's Primary first, or see replctl check"
        );
    };
    if migration.state()?.is_some_and(|state| state.serves()) {
        bail!(
            "DRBD has a Primary too, whose writes {primary} lacks. Copy the files that you need \
             from it, then unmount it and run `drbdadm secondary {name}`"
        );
    }
    let cib = Cib::LIVE.query();
    if cib.is_ok_and(|cib| has_drbd(&cib, name)) {
        bail!(
            "Pacemaker still runs DRBD's resource {name}: finish the switch with `{switch}` on \
             {primary}"
        );
    }
    if discards_writes {
        return Ok(());
    }
    for (_, disk) in &migration.volumes {
        let path = disk.path.display();
        let why = match Generations::read(migration, disk, Some(primary))? {
            Some(found) if found.is_ahead_of_peer() => format!(
                "DRBD has served from {path} since the switch, and {primary} lacks those writes"
            ),
            None if migration.step() != Step::Joining => format!(
                "`drbdadm get-gi {name}` fails, so {path} may have writes that {primary} lacks"
            ),
            _ => continue,
        };
        bail!(
            "{why}. To keep this host's data, see \"If a host is lost\" in from-drbd.md. To lose \
             those writes, add --discard-writes"
        );
    }
    Ok(())
}

fn take_disks(migration: &mut Migration<'_>) -> Result<(), Failure> {
    migration.stop_drbd()?;
    adopt::note_disks(migration)?;
    migration.record.has_old_copy = true;
    migration.record.returned_uuid = None;
    migration.reach(Step::Joining)?;
    if daemon::can_disable_drbd_unit(migration) {
        daemon::disable_drbd_unit(migration)?;
    }
    adopt::create_node(migration, Contents::Seed)?;
    migration.reach(Step::Joined)
}

pub(super) fn discard(
    migration: &mut Migration<'_>,
    discards_writes: bool,
    confirm: Confirm<'_>,
) -> Result<(), Failure> {
    check_discard(migration, discards_writes).map_err(refused)?;
    confirm(Loss::OwnCopy, migration.name())?;
    if migration.has_node() {
        daemon::stop(migration)?;
    }
    // From here on no verb may present these disks as the newest data.
    migration.reach(Step::Prepared)?;
    revert::remove_node_files(migration)?;
    migration.stop_drbd()?;
    migration.drbdadm(&["create-md", "--force"])?;
    repl_volume::hiding::end(migration.config);
    migration.drbdadm(&["adjust"])?;
    daemon::restore_drbd_unit(migration)?;
    migration.reach(Step::Prepared)?;
    let (me, name) = (&migration.node.name, migration.name());
    print(&format!(
        "{me} has discarded its copy. DRBD copies the data from its Primary once it connects: run \
         `drbdadm adjust {name}` there, and under Pacemaker also `{}`.\n",
        migration.command("switch-back")
    ))
    .map(drop)
}

fn check_discard(migration: &Migration<'_>, discards_writes: bool) -> Result<(), Failure> {
    let me = &migration.node.name;
    if migration.state()?.is_some_and(|state| state.is_primary()) {
        bail!("DRBD is Primary on {me}: run this on the host whose copy is to be replaced");
    }
    service::refuse_attached(migration)?;
    if let Some(primary) = migration.other_primary() {
        bail!(
            "{} has not gone back to DRBD: run `{}` there first",
            primary.node,
            migration.command("switch-back")
        );
    }
    let state = migration.state()?;
    if state
        .as_ref()
        .is_some_and(|s| s.is_synced(&migration.resource))
    {
        bail!("all copies of DRBD are UpToDate, so there is nothing to replace");
    }
    let has_served = match migration.step() {
        Step::Stopping | Step::Erasing | Step::Joining | Step::Joined => false,
        Step::Prepared | Step::Back => migration.has_node(),
        _ => true,
    };
    let is_ahead = || {
        let mut found = super::metadata::all(migration)?.into_iter().flatten();
        Ok::<_, Failure>(found.any(Generations::is_ahead_of_peer))
    };
    if !discards_writes && (has_served || is_ahead()?) {
        bail!(
            "{me} may have writes that no other host has. Copy the files that you need from it. \
             To lose those writes, add --discard-writes"
        );
    }
    let has_source = || {
        state.is_some_and(|state| state.has_primary_peer())
            || migration.waiting_drbd_host().is_some()
    };
    if !discards_writes && !has_source() {
        bail!(
            "no other host offers its data through DRBD, so this may be the only way back: run \
             `drbdadm adjust {}` on the host that has gone back. To discard this copy anyway, add \
             --discard-writes",
            migration.name()
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::migration::tests::{migration, steps_where};
    use repl_testing::Site;

    #[test]
    fn a_copy_is_never_given_up_without_a_primary() {
        let site = Site::new("a");
        for discards_writes in [false, true] {
            let why = check_join(&migration(&site), None, discards_writes).unwrap_err();
            assert!(why.to_string().contains("may be the only copy"));
        }
    }

    #[test]
    fn a_node_that_exists_can_only_repeat_its_own_join() {
        let site = Site::new("a");
        std::fs::write(site.node().meta_path(), "").unwrap();
        let takeover = crate::Takeover {
            resource: "r0".into(),
            start: false,
            wipe: true,
        };
        let args = JoinArgs {
            takeover,
            discard_writes: true,
        };
        let accepted = steps_where(&site, |migration| {
            join(migration, &args, &|_, _| unreachable!()).is_ok()
        });
        assert_eq!(accepted, [Step::Joined]);
    }
}
