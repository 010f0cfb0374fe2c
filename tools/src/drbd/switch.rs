//! `replctl drbd switch` and `finish`: move the service from DRBD to this host's node, and then
//! admit the other nodes.

use nbd_server::admin::client::status_of;
use nbd_server::admin::{Connection, Membership, Request, Role};
use nbd_server::config::{Node, NodeRole};
use nbd_server::migration::Step;
use nbd_server::tls::identity::replctl;

use super::migration::{Actions, Migration, refused, unchanged};
use super::service::{self, Side};
use super::{SwitchArgs, adopt, back, daemon, pacemaker, revert};
use crate::bar::Watcher;
use crate::cli::send;
use crate::output::print;
use crate::{Failure, check};

/// The time-out of the first copy to a node.
const ADMISSION_MS: u64 = 86_400_000;

pub(super) fn switch(migration: &mut Migration<'_>, args: &SwitchArgs) -> Result<(), Failure> {
    adopt::refuse_other_move(migration).map_err(refused)?;
    let is_repeated = matches!(
        migration.step(),
        Step::Stopping | Step::Erasing | Step::Adopted | Step::Leaving
    );
    // DRBD may serve again after an interruption. Nothing is lost by checking it anew.
    let is_fresh = !migration.has_node() && (!is_repeated || adopt::serves_again(migration)?);
    let has_second_copy = migration.has_node() && revert::other_copy(migration)?.is_some();
    if migration.step() == Step::Finished || has_second_copy {
        let replctl = replctl(migration.config);
        let text = format!("The switch is done. `{replctl} status` shows what is left to do.\n");
        return print(&text).map(drop);
    }
    let actions = plan(migration, args, is_repeated, is_fresh).map_err(refused)?;
    if args.run.dry_run {
        return actions.show();
    }
    match migration.step() {
        _ if is_fresh => adopt::begin(migration)?,
        Step::Leaving => migration.reach(Step::Adopted)?,
        step => migration.reach(step)?,
    }
    if let Err(failure) = actions.run(migration) {
        return Err(after_failure(migration, &failure, is_fresh));
    }
    migration.reach(Step::Switched)?;
    let (me, name) = (&migration.node.name, migration.name());
    let service = &migration.record.service;
    let start = match migration.record.under_pacemaker || !service.units.is_empty() {
        true => "",
        false => " Start the service.",
    };
    print(&format!(
        "{me} is Primary with the disks of {name}.{start} New writes have only one copy until \
         another host has joined.\n\n\
         Now on every other host, so that its old copy is not served:\n  drbdadm down {name}\n\n\
         `{} status` shows the next steps.\n",
        replctl(migration.config)
    ))
    .map(drop)
}

/// Runs all checks, and returns the actions that remain. Changes the record only in memory.
fn plan(
    migration: &mut Migration<'_>,
    args: &SwitchArgs,
    is_repeated: bool,
    is_fresh: bool,
) -> Result<Actions, Failure> {
    let has_node = migration.has_node();
    daemon::check(migration)?;
    if !has_node {
        adopt::check(migration, args.wipe)?;
        check::before_taking_disks(migration.config, migration.node)?;
        // A repeated run may have to start DRBD first, so its actions check the state.
        if is_fresh {
            adopt::check_drbd(migration, true)?;
        } else if !adopt::is_drbd_intact(migration) {
            adopt::check_half_erased(migration)?;
        }
        if !is_repeated {
            migration.record.service = Default::default();
        }
        service::refuse_other_starters(migration)?;
        revert::check_tools(migration)?;
    }
    let cib = pacemaker::find(migration, &args.run.service, is_repeated)?;
    let is_taken = |device: &str| cib.as_ref().is_some_and(|cib| cib.has_value(device));
    service::choose_devices(migration, &args.device, &is_taken)?;

    let mut actions = Actions::default();
    if daemon::can_disable_drbd_unit(migration) {
        let text = "disable drbd.service, which would make the boot wait for the other hosts";
        actions.add(text, daemon::disable_drbd_unit);
    }
    match &cib {
        Some(cib) => {
            pacemaker::prepare_switch(&mut actions, migration, cib, args.allow_other_users)?
        }
        None if has_node => service::note(migration, Side::Replicator, &args.run.service, true)?,
        None => {
            service::note(migration, Side::Drbd, &args.run.service, is_repeated)?;
            back::check_idle(migration, Side::Drbd, &args.run)?;
            service::stop(&mut actions, migration, Side::Drbd);
            actions.add("demote DRBD", |m| match m.state()? {
                Some(state) if state.is_primary() => m.drbdadm(&["secondary"]),
                _ => Ok(()),
            });
        }
    }
    if !has_node {
        let text = "stop DRBD on this host, erase its metadata here, and adopt the disks";
        actions.add(text, adopt::take_disks);
    }
    match &cib {
        Some(cib) => pacemaker::end_switch(&mut actions, migration, cib),
        None => {
            actions.add("start repld, and promote it", daemon::serve);
            service::start(&mut actions, migration, Side::Replicator);
        }
    }
    Ok(actions)
}

/// Returns the service to DRBD if this run stopped it, and DRBD can simply go on.
fn after_failure(migration: &mut Migration<'_>, failure: &Failure, is_fresh: bool) -> Failure {
    let (again, back) = (
        migration.command("switch"),
        migration.command("switch-back"),
    );
    let mut text = failure.to_string();
    if is_fresh && !migration.has_node() && adopt::is_drbd_intact(migration) {
        let _ = print("That step failed. Returning to DRBD:\n");
        match back::undo_switch(migration) {
            Ok(()) => return Failure::Failed(format!("{text}. DRBD is as it was before")),
            Err(second) => text += &format!(". Returning to DRBD failed too: {second}"),
        }
    }
    Failure::Failed(format!(
        "{text}. The data is intact, but the service may be stopped. Fix that and run `{again}` to \
         continue, or run `{back}` to return to DRBD"
    ))
}

pub(super) fn finish(migration: &mut Migration<'_>, dry_run: bool) -> Result<(), Failure> {
    let (name, config) = (migration.name().to_owned(), migration.config);
    match migration.step() {
        Step::Finished => return print(&format!("The move of {name} is finished.\n")).map(drop),
        Step::Switched => {}
        _ => {
            return Err(unchanged(format!(
                "run this on the host that has completed the switch; `{} status` shows the next \
                 step",
                replctl(config)
            )));
        }
    }
    let status = status_of(migration.node)?;
    if status.role != Role::Primary {
        let text = format!(
            "this node is not Primary: run `{} promote`",
            replctl(config)
        );
        return Err(unchanged(text));
    }
    let mut others = Vec::from_iter(config.nodes.iter().filter_map(|node| {
        let peer = status.peers.iter().find(|peer| peer.name == node.name)?;
        (peer.membership != Some(Membership::Member)).then_some((node, peer))
    }));
    // A witness as the only other voter would be needed for every write.
    others.sort_by_key(|(node, _)| node.role != NodeRole::Data);
    let mut actions = Actions::default();
    for (node, peer) in others {
        if peer.connection != Connection::Connected {
            return Err(unchanged(how_to_connect(migration, node)));
        }
        let peer = node.name.clone();
        let text = match node.role {
            NodeRole::Data => format!("copy the new writes to {peer}, and admit it"),
            _ => format!("admit {peer}"),
        };
        actions.add(text, move |m| {
            let _bar = Watcher::start(m.node, &peer);
            let (peer, timeout_ms) = (peer.clone(), ADMISSION_MS);
            send(m.node, &Request::Replace { peer, timeout_ms })
        });
    }
    if pacemaker::find(migration, &[], true)
        .map_err(refused)?
        .is_some()
    {
        actions.add("let Pacemaker use the other hosts", pacemaker::finish);
    }
    if dry_run {
        return actions.show();
    }
    actions.run(migration)?;
    migration.reach(Step::Finished)?;
    print(&format!(
        "The move of {name} is finished. Remove its resource file on every host.\n"
    ))
    .map(drop)
}

fn how_to_connect(migration: &Migration<'_>, node: &Node) -> String {
    let (name, replctl) = (migration.name(), replctl(migration.config));
    let what = match node.role {
        NodeRole::Data => format!("run `echo {name} | {} --start`", migration.command("join")),
        _ if node.runs_repl_witness() => "start repl-witness, and enrol this cluster".to_owned(),
        _ => format!("run `{replctl} create`, and start repld"),
    };
    format!(
        "{} is not connected: on its host, {what}. If that is done, `{replctl} check` shows the \
         cause",
        node.name
    )
}
