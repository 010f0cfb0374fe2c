//! `replctl drbd switch-back`: returns the service to DRBD, from any step before the admission of
//! a second data node.

use repl_base::Failure;
use repl_base::nodes::send::send;
use repl_base::procedure::{refused, unchanged};
use repl_base::ui::output::print;
use repl_cluster::admin::client::status_of;
use repl_cluster::admin::protocol::Request;
use repl_cluster::admin::{Membership, Role};
use repl_cluster::node::migration::{Step, copies, has_second_copy};
use repl_cluster::tls::identity::replctl;
use repl_volume::attach;

use super::migration::{Actions, Migration};
use super::service::{self, Side};
use super::starters::boot;
use super::{
    BackArgs, Confirm, Loss, RunArgs, adopt, daemon, metadata, other_hosts, pacemaker, peers,
    revert, role,
};

pub(super) fn switch_back(
    migration: &mut Migration<'_>,
    args: &BackArgs,
    confirm: Confirm<'_>,
) -> Result<(), Failure> {
    let (step, record) = (migration.step(), &migration.record);
    let is_under_way = matches!(step, Step::Reverting | Step::Reverted | Step::Resyncing);
    let has_old_copy = !is_under_way && (record.is_on_drbd() || record.has_old_copy);
    if migration.has_received_writes() {
        return Err(unchanged(past_return(migration, &migration.node.name)));
    }
    match (has_old_copy, args.without_new_writes) {
        (true, false) if step == Step::Back => {
            adopt::refuse_other_switch(migration).map_err(refused)?;
            return done(migration, "DRBD has the disks again.");
        }
        (true, false) => {
            check_no_member(migration).map_err(refused)?;
            return Err(unchanged(format!(
                "{}. If that host is lost, add --without-new-writes",
                revert::not_adopted(migration)
            )));
        }
        (true, true) => check_lost(migration).map_err(refused)?,
        (false, _) if record.has_old_copy => check_still_lost(migration).map_err(refused)?,
        (false, _) if matches!(step, Step::Stopping | Step::Erasing) => {
            adopt::refuse_other_switch(migration).map_err(refused)?;
        }
        (false, _) => {}
    }
    let is_undo = adopt::is_drbd_intact(migration);
    let actions = plan(migration, &args.run, has_old_copy).map_err(refused)?;
    if args.run.dry_run {
        return actions.show();
    }
    if has_old_copy {
        if migration.other_disk_hosts().count() > 1 {
            eprintln!(
                "replctl: warning: only one host may go back to its old copy, and this host cannot \
                 see one whose DRBD is down. If another has gone back already, continue there"
            );
        }
        confirm(Loss::NewWrites, migration.name())?;
        migration.record.has_old_copy = true;
        migration.record.stayed_primary = None;
    }
    let is_fresh = matches!(step, Step::Switched | Step::Finished) && !has_old_copy;
    migration.reach(match step {
        Step::Prepared | Step::Back => Step::Reverted,
        Step::Adopted | Step::Switched | Step::Finished if !has_old_copy => Step::Leaving,
        step => step,
    })?;
    if let Err(failure) = actions.run(migration) {
        return Err(after_failure(migration, &failure, is_fresh));
    }
    if is_undo {
        migration.reach(Step::Prepared)?;
        return print("The switch is undone, and DRBD is as it was before.\n").map(drop);
    }
    if !migration.record.under_pacemaker {
        migration.reach(Step::Back)?;
    } else if has_old_copy {
        migration.reach(Step::Resyncing)?;
    } else {
        migration.reach(Step::Resyncing)?;
        pacemaker::await_other_hosts(migration)?;
        migration.reach(Step::Back)?;
    }
    let data = match migration.record.has_old_copy {
        true => "with this host's data",
        false => "with all writes",
    };
    let service = &migration.record.service;
    let next = match (service.mounts.is_empty(), service.units.is_empty()) {
        _ if migration.record.under_pacemaker => "",
        (true, _) => " Mount it, and start the service.",
        (false, true) => " Start the service.",
        (false, false) => "",
    };
    let role = match migration.state()?.is_some_and(|state| state.is_primary()) {
        true => "is Primary on this host",
        false => "runs on this host, and a mount promotes it",
    };
    done(migration, &format!("DRBD {role}, {data}.{next}"))
}

fn done(migration: &Migration<'_>, text: &str) -> Result<(), Failure> {
    let state = migration.state()?;
    let is_connected = state
        .as_ref()
        .is_some_and(|state| state.is_connected(&migration.resource));
    let count = copies(state.map_or(1, |state| state.copies()));
    let next = other_hosts::after_way_back(migration, is_connected);
    print(&format!("{text}\n\nSo far {count}. {next}")).map(drop)
}

/// Returns the refusal for a move that has copied the new writes to a second host.
fn past_return(migration: &Migration<'_>, host: &str) -> String {
    format!(
        "`finish` has copied the new writes to a second host, so the old copies are no way back. \
         If a host is lost, run `{} status --all` on {host}, and see recovery.md",
        replctl(migration.config)
    )
}

/// Refuses an old copy while a node with the new writes answers.
fn check_no_member(migration: &Migration<'_>) -> Result<(), Failure> {
    match migration.other_member() {
        None => Ok(()),
        Some(other) if has_second_copy(migration.config, &other) => {
            Err(Failure::Failed(past_return(migration, &other.node)))
        }
        Some(other) => Err(failed!(
            "this host does not have adopted disks. {} is not lost, and has the new writes: run \
             `{}` there",
            other.node,
            migration.command("switch-back")
        )),
    }
}

/// Returns the refusal while DRBD runs on `hosts`. Only a connection would tell their role.
fn drbd_runs_on(migration: &Migration<'_>, hosts: &str) -> String {
    let name = migration.name();
    let follow = match migration.has_node() {
        true => migration.command("discard"),
        false => format!("drbdadm adjust {name}"),
    };
    format!(
        "DRBD runs on {hosts}, and this host cannot see whether it serves there. Only one host may \
         go back: a second one causes a split brain. If any host has run switch-back or has \
         mounted DRBD since the switch, leave DRBD running there, and run `{follow}` here instead. \
         Only if no host has, run `drbdadm down {name}` on {hosts}, and then this again"
    )
}

/// Checks that this host's old copy is the best data that is left.
fn check_lost(migration: &Migration<'_>) -> Result<(), Failure> {
    check_no_member(migration)?;
    if migration.record.is_discarding {
        bail!("this host has discarded its copy: run this on another host");
    }
    if migration.state()?.is_some_and(|s| s.has_primary_peer()) {
        bail!("DRBD is Primary on another host, so there is nothing to go back from");
    }
    if let Some(why) = migration.refusal_of_other_node() {
        bail!("another node runs, and may have the new writes: {why}");
    }
    let hosts = migration.waiting_drbd_hosts().join(", ");
    if !hosts.is_empty() {
        return Err(Failure::Failed(drbd_runs_on(migration, &hosts)));
    }
    Ok(())
}

/// Refuses to continue the way back to an old copy once the host of the switch serves again.
fn check_still_lost(migration: &Migration<'_>) -> Result<(), Failure> {
    let serves_here = migration.state()?.is_some_and(|state| state.is_primary());
    let Some(other) = migration.other_primary().filter(|_| !serves_here) else {
        return Ok(());
    };
    let join = migration.command("join");
    Err(failed!(
        "{} is back, and has the new writes. To give up the way back instead, run \
         `{join} --start --wipe --discard-writes`",
        other.node
    ))
}

/// Refuses a service that could not be stopped or started again. A dry run may come while the
/// operator has yet to stop the service, so it only warns of its processes.
pub(super) fn check_idle(
    migration: &Migration<'_>,
    side: Side,
    args: &RunArgs,
) -> Result<(), Failure> {
    service::check_mounts(migration)?;
    match service::obstacle(migration, side)? {
        Some(why) if args.dry_run && migration.record.service.units.is_empty() => {
            eprintln!("replctl: warning: {why}");
            Ok(())
        }
        Some(why) => Err(Failure::Failed(why.to_string())),
        None => Ok(()),
    }
}

/// Runs all checks, and returns the actions that remain. Changes the record only in memory.
fn plan(
    migration: &mut Migration<'_>,
    args: &RunArgs,
    has_old_copy: bool,
) -> Result<Actions, Failure> {
    let step = migration.step();
    let is_repeated = !matches!(step, Step::Switched | Step::Finished);
    let cib = pacemaker::find(migration, &args.service, is_repeated)?;
    let mut actions = Actions::default();
    if step == Step::Resyncing {
        return Ok(actions);
    }
    if adopt::is_drbd_intact(migration) {
        return Ok(undo_actions(migration));
    }
    let has_node = migration.has_node();
    match step {
        Step::Prepared | Step::Back if has_node => {
            return Err(Failure::Failed(adopt::has_disks(migration)));
        }
        _ if has_node => check_node(migration)?,
        Step::Erasing | Step::Joining => adopt::check_half_erased(migration)?,
        Step::Reverting => revert::check_metadata(migration)?,
        Step::Prepared | Step::Back | Step::Reverted => {}
        _ => adopt::refuse_other_move(migration)?,
    }
    if has_node || matches!(step, Step::Erasing | Step::Joining | Step::Reverting) {
        revert::check_tools(migration)?;
    }
    if has_node && !has_old_copy {
        peers::refuse_other_server(migration)?;
    }
    if let Some(cib) = &cib {
        pacemaker::prepare_way_back(&mut actions, migration, cib)?;
    } else if has_node && !has_old_copy {
        let attached = attach::attached(migration.node).into_iter();
        let devices = &mut migration.record.service.devices;
        devices.extend(attached.map(|attached| (attached.volume, attached.device)));
        service::note(migration, Side::Replicator, &args.service, is_repeated)?;
        check_idle(migration, Side::Replicator, args)?;
        if !attach::attached(migration.node).is_empty() {
            // An unmount would wait for ever on a device whose server is away.
            actions.add("make sure that repld serves", |m| {
                daemon::start(m).and_then(|()| daemon::promote(m))
            });
        }
        service::stop(&mut actions, migration, Side::Replicator);
    } else {
        service::note(migration, Side::Drbd, &args.service, true)?;
    }
    if has_node {
        actions.add("stop repld, and take the disks from it", stop_node);
    }
    if !matches!(step, Step::Prepared | Step::Back) {
        actions.add("give the disks to DRBD as its newest data", |m| {
            if matches!(m.step(), Step::Erasing | Step::Joining) {
                m.stop_drbd()?;
                metadata::erase(m)?;
                m.reach(Step::Reverting)?;
            }
            revert::give_back(m)
        });
    }
    actions.add("start DRBD, and promote it", |m| {
        role::start_as_primary(m).and_then(|()| role::leave_to_mount(m))
    });
    match cib {
        Some(_) => pacemaker::end_way_back(&mut actions),
        None => service::start(&mut actions, migration, Side::Drbd),
    }
    restore_boot_units(&mut actions, migration);
    Ok(actions)
}

fn check_node(migration: &Migration<'_>) -> Result<(), Failure> {
    daemon::check(migration)?;
    // A running node may know of changes that its metadata lacks.
    if let Ok(status) = status_of(migration.node) {
        for volume in &status.volumes {
            revert::check_size(migration, &volume.name, volume.size)?;
        }
        let counts = |m| matches!(m, Some(Membership::Member | Membership::Joining));
        let is_data = |name: &str| revert::is_data_node(migration, name);
        let peers = status
            .peers
            .iter()
            .filter(|_| !migration.record.has_old_copy);
        let joined = peers.filter(|peer| counts(peer.membership) && is_data(&peer.name));
        revert::refuse_joined(&Vec::from_iter(joined.map(|peer| peer.name.clone())))?;
    }
    revert::check_node(migration)
}

/// Stops `repld` with all writes on the disks, and retires the node.
fn stop_node(migration: &mut Migration<'_>) -> Result<(), Failure> {
    if status_of(migration.node).is_ok_and(|status| status.role == Role::Primary) {
        // This is refused while a client is connected, such as a device on another host.
        send(migration.node, &Request::Demote { force: false })?;
    }
    daemon::stop(migration)?;
    if !migration.record.has_old_copy && revert::has_unapplied_writes(migration)? {
        daemon::start(migration)?;
        daemon::promote(migration)?;
        daemon::stop(migration)?;
    }
    revert::retire_node(migration)
}

fn restore_boot_units(actions: &mut Actions, migration: &Migration<'_>) {
    let units = Vec::from_iter(migration.record.boot_units.iter().map(String::as_str));
    if !units.is_empty() {
        actions.add(format!("enable {} again", units.join(", ")), boot::restore);
    }
}

/// Returns the actions that undo a switch which has not erased any metadata.
fn undo_actions(migration: &Migration<'_>) -> Actions {
    let mut actions = Actions::default();
    actions.add("start DRBD", |m| {
        m.reach(Step::Stopping)?;
        revert::remove_node_files(m)?;
        repl_volume::hiding::end(m.config);
        m.drbdadm(&["adjust"])
    });
    if migration.record.under_pacemaker {
        pacemaker::release(&mut actions);
    } else if !matches!(migration.state(), Ok(Some(state)) if state.has_primary_peer()) {
        actions.add("promote DRBD", role::promote_connected);
        service::start(&mut actions, migration, Side::Drbd);
    }
    restore_boot_units(&mut actions, migration);
    actions
}

pub(super) fn undo_switch(migration: &mut Migration<'_>) -> Result<(), Failure> {
    undo_actions(migration).run(migration)?;
    migration.reach(Step::Prepared)
}

/// Starts the service on this node again if this run stopped it, and the node still has the disks.
fn after_failure(migration: &mut Migration<'_>, failure: &Failure, is_fresh: bool) -> Failure {
    let mut text = failure.to_string();
    if is_fresh && migration.has_node() {
        let _ = print("That step failed. Starting the service again:\n");
        let mut actions = Actions::default();
        actions.add("start repld, and promote it", daemon::serve);
        match migration.record.under_pacemaker {
            true => pacemaker::release(&mut actions),
            false => service::start(&mut actions, migration, Side::Replicator),
        }
        match actions
            .run(migration)
            .and_then(|()| migration.reach(Step::Switched))
        {
            Ok(()) => return failed!("{text}. repld serves as before"),
            Err(second) => text += &format!(". Starting the service failed too: {second}"),
        }
    }
    failed!(
        "{text}. The data is intact, but the service may be stopped. Fix that and run `{}` to \
         continue",
        migration.command("switch-back")
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::migration::tests::{migration, texts};
    use repl_testing::Site;

    #[test]
    fn an_old_copy_serves_only_if_the_new_writes_are_given_up() {
        let site = Site::new("a");
        let run = RunArgs {
            resource: "r0".into(),
            service: Vec::new(),
            dry_run: true,
        };
        let args = BackArgs {
            run,
            without_new_writes: false,
        };
        for (step, has_old_copy) in [
            (Step::Prepared, false),
            (Step::Joining, true),
            (Step::Joined, true),
        ] {
            let mut migration = migration(&site);
            (migration.record.step, migration.record.has_old_copy) = (step, has_old_copy);
            let why = switch_back(&mut migration, &args, &|_, _| Ok(())).unwrap_err();
            assert!(
                why.to_string().ends_with("add --without-new-writes"),
                "{step:?}: {why}"
            );
        }
    }

    #[test]
    fn an_admitted_node_has_no_old_copy_to_go_back_to() {
        let site = Site::new("a");
        let mut migration = migration(&site);
        (migration.record.step, migration.record.has_old_copy) = (Step::Finished, true);
        for without_new_writes in [false, true] {
            let run = RunArgs {
                resource: "r0".into(),
                service: Vec::new(),
                dry_run: true,
            };
            let args = BackArgs {
                run,
                without_new_writes,
            };
            let why = switch_back(&mut migration, &args, &|_, _| Ok(())).unwrap_err();
            assert!(why.to_string().ends_with("see recovery.md"), "{why}");
        }
    }

    #[test]
    fn a_second_host_is_told_to_follow_any_host_that_has_gone_back() {
        let site = Site::new("a");
        for follow in ["drbdadm adjust r0", "drbd discard r0"] {
            let why = drbd_runs_on(&migration(&site), "pbx-b");
            let (safe, risky) = why.split_once("Only if no host has").unwrap();
            repl_testing::assert_contains(safe, &["If any host has run switch-back", follow]);
            assert!(!safe.contains("down") && risky.contains("drbdadm down r0"));
            std::fs::write(site.node().meta_path(), "").unwrap();
        }
    }

    #[test]
    fn an_undone_switch_enables_the_unit_of_drbd_only_if_it_was_enabled() {
        let site = Site::new("a");
        let mut migration = migration(&site);
        migration.record.under_pacemaker = true;
        for had_unit in [false, true] {
            migration
                .record
                .boot_units
                .extend(had_unit.then(|| "drbd.service".into()));
            let texts = texts(|actions| *actions = undo_actions(&migration));
            assert!(texts[0] == "start DRBD" && texts[1].contains("maintenance mode off"));
            assert_eq!(
                texts[2..],
                ["enable drbd.service again"][..usize::from(had_unit)]
            );
        }
    }
}
