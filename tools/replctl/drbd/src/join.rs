//! `replctl drbd join`: gives up this host's DRBD copy for this cluster.

use repl_base::Failure;
use repl_base::procedure::{refused, unchanged};
use repl_base::ui::output::print;
use repl_cluster::node::migration::Step;
use repl_pacemaker::cibadmin::Cib;
use repl_pacemaker::from_drbd::has_drbd;
use repl_volume::create::Contents;

use super::metadata::Generations;
use super::migration::Migration;
use super::starters;
use super::starters::boot::{self, BootUnits};
use super::{Confirm, JoinArgs, Loss, adopt, daemon};

pub(super) fn join(
    migration: &mut Migration<'_>,
    args: &JoinArgs,
    confirm: Confirm<'_>,
) -> Result<(), Failure> {
    let primary = migration.other_primary().map(|report| report.node.clone());
    if !migration.has_node() {
        adopt::check_node(migration, args.takeover.wipe).map_err(refused)?;
        starters::refuse(migration, &[]).map_err(refused)?;
        check_join(migration, primary.as_deref(), args.discard_writes).map_err(refused)?;
        adopt::warn_of_sparse_stores(migration);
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
    let when = match migration.other_disk_hosts().count() {
        0 | 1 => "",
        _ => ", once each other host has joined",
    };
    print(&format!("{next} on {primary}{when}: {finish}\n")).map(drop)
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
        let why = match Generations::read(migration, disk)? {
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
    migration.record.is_discarding = false;
    migration.reach(Step::Joining)?;
    boot::disable(migration, &BootUnits::to_disable(migration.name())?)?;
    adopt::create_node(migration, Contents::Seed)?;
    migration.reach(Step::Joined)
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
