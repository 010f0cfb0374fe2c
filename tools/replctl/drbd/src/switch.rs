//! `replctl drbd switch` and `finish`: move the service from DRBD to this host's node, and then
//! admit the other nodes.

use std::time::Duration;

use repl_base::Failure;
use repl_base::nodes::send::send;
use repl_base::procedure::{refused, unchanged};
use repl_base::system::programs::wait_until;
use repl_base::ui::bar::Watcher;
use repl_base::ui::output::print;
use repl_cluster::admin::client::status_of;
use repl_cluster::admin::protocol::Request;
use repl_cluster::admin::{Connection, Membership, PeerStatus, Role, Status};
use repl_cluster::config::{Node, NodeRole};
use repl_cluster::node::migration::{Step, are_all_admitted, copies, is_admitted, witness_start};
use repl_cluster::tls::identity::replctl;

use super::migration::{Actions, Migration};
use super::service::{self, Side};
use super::starters;
use super::starters::boot::{self, BootUnits};
use super::{State, SwitchArgs, adopt, back, daemon, other_hosts, pacemaker, peers, revert, role};

/// The time-out of the first copy to a node.
const ADMISSION_MS: u64 = 86_400_000;

/// How long `finish` waits for a node that was started just before it.
const CONNECTION_WAIT: Duration = Duration::from_secs(5);

pub(super) fn switch(migration: &mut Migration<'_>, args: &SwitchArgs) -> Result<(), Failure> {
    adopt::refuse_other_move(migration).map_err(refused)?;
    let is_repeated = matches!(
        migration.step(),
        Step::Stopping | Step::Erasing | Step::Adopted | Step::Leaving
    );
    // DRBD may serve again after an interruption. Nothing is lost by checking it anew.
    let is_fresh = !migration.has_node() && (!is_repeated || adopt::serves_again(migration)?);
    let has_second_copy = migration.has_node() && !revert::other_copies(migration)?.is_empty();
    let has_moved_on = has_second_copy && migration.other_primary().is_some();
    if migration.step() == Step::Finished || has_moved_on {
        // The operator has done the last steps by hand.
        if migration.step() == Step::Adopted && !args.run.dry_run {
            migration.reach(Step::Switched)?;
        }
        return print(&format!(
            "The switch is done, so this command no longer starts the service: see failover.md. \
             `{} status` shows what is left to do.\n",
            replctl(migration.config)
        ))
        .map(drop);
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
    if has_second_copy {
        let finish = migration.command("finish");
        let replctl = replctl(migration.config);
        let text = format!("{me} is Primary. `{replctl} status` shows the steps up to: {finish}\n");
        return print(&text).map(drop);
    }
    let service = &migration.record.service;
    let start = match migration.record.under_pacemaker || !service.units.is_empty() {
        true => "",
        false => " Start the service.",
    };
    print(&format!(
        "{me} is Primary with the disks of {name}.{start} New writes have only one copy until \
         another host has joined.\n{}\n`{} status` shows the next steps.\n",
        other_hosts::after_switch(migration),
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
        repl_check::before_taking_disks(migration.config, migration.node)?;
        adopt::warn_of_sparse_stores(migration);
        // A repeated run may have to start DRBD first, so its actions check the state.
        if is_fresh {
            adopt::check_drbd(migration, true)?;
        } else if !adopt::is_drbd_intact(migration) {
            adopt::check_half_erased(migration)?;
        }
        if !is_repeated {
            let units = std::mem::take(&mut migration.record.service.units);
            migration.record.service = Default::default();
            migration.record.service.units = units;
            migration.record.boot_units.clear();
        }
        let units = [&args.run.service, &migration.record.service.units];
        starters::refuse(migration, units[usize::from(units[0].is_empty())])?;
        adopt::check_way_back(migration)?;
    } else {
        peers::refuse_other_server(migration)?;
    }
    let cib = pacemaker::find(migration, &args.run.service, is_repeated)?;
    if cib.is_none() && !has_node {
        pacemaker::refuse_unconverted_user(migration)?;
    }
    let is_taken = |device: &str| cib.as_ref().is_some_and(|cib| cib.has_value(device));
    service::choose_devices(migration, &args.device, &is_taken)?;

    let mut actions = Actions::default();
    let units = BootUnits::to_disable(migration.name())?;
    if !units.is_empty() {
        let text = format!(
            "disable {}, which would start DRBD at boot",
            units.join(", ")
        );
        actions.add(text, move |m| boot::disable(m, &units));
    }
    match &cib {
        Some(cib) => {
            pacemaker::prepare_switch(&mut actions, migration, cib, args.allow_other_users)?
        }
        None if has_node => service::note(migration, Side::Replicator, &args.run.service, true)?,
        None => {
            // Without a Primary, another host may be in the middle of its own switch.
            let has_units =
                !args.run.service.is_empty() || !migration.record.service.units.is_empty();
            if has_units && !is_repeated && !migration.state()?.is_some_and(|s| s.is_primary()) {
                bail!(
                    "DRBD is not Primary on this host, so the service does not run here. Run \
                     `{} status` on the other hosts, and continue a switch that has begun there. \
                     If none has, mount the volume or run `drbdadm primary {}` here first",
                    replctl(migration.config),
                    migration.name()
                );
            }
            service::note(migration, Side::Drbd, &args.run.service, is_repeated)?;
            back::check_idle(migration, Side::Drbd, &args.run)?;
            service::stop(&mut actions, migration, Side::Drbd);
            actions.add("demote DRBD", role::demote);
            starters::stop_promotion(&mut actions, migration.name())?;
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
    let again = migration.command("switch");
    let back = migration.command("switch-back");
    let mut text = failure.to_string();
    if is_fresh && !migration.has_node() && adopt::is_drbd_intact(migration) {
        let _ = print("That step failed. Returning to DRBD:\n");
        match back::undo_switch(migration) {
            Ok(()) => {
                let state = migration.state().ok().flatten();
                return match state.filter(State::has_primary_peer) {
                    Some(_) => failed!(
                        "{text}. Another host has promoted DRBD as soon as this one was demoted, and \
                         has all writes: `drbdadm status {}` names it. On every host, disable the \
                         program that did this, such as drbd-reactor. Then run the switch on DRBD's \
                         Primary",
                        migration.name()
                    ),
                    None => failed!("{text}. DRBD is as it was before"),
                };
            }
            Err(second) => text += &format!(". Returning to DRBD failed too: {second}"),
        }
    }
    failed!(
        "{text}. The data is intact, but the service may be stopped. Fix that and run `{again}` \
         to continue, or run `{back}` to return to DRBD"
    )
}

/// Admits the nodes that are connected. Any admitted host can finish, because the host of the
/// switch may be lost by then.
pub(super) fn finish(migration: &mut Migration<'_>, dry_run: bool) -> Result<(), Failure> {
    let replctl = replctl(migration.config);
    let was_admitted = migration.step() == Step::Finished || migration.has_received_writes();
    if !was_admitted && migration.step() != Step::Switched {
        return Err(unchanged(format!(
            "run this on the host that has completed the switch; `{replctl} status` shows the \
             next step"
        )));
    }
    if !dry_run {
        await_connections(migration.node);
    }
    let status = match status_of(migration.node) {
        Err(_) if was_admitted => None,
        status => Some(status?),
    };
    // Only a Primary can admit a node.
    let primary = status
        .as_ref()
        .filter(|status| status.role == Role::Primary);
    let unseen = match (primary, &status) {
        (Some(_), _) => None,
        (None, Some(status)) if are_all_admitted(status) => None,
        (None, status) => Some(why_unfinished(migration, status.as_ref())),
    };
    if let Some(why) = unseen.as_ref().filter(|_| !was_admitted) {
        return Err(unchanged(why));
    }
    let peers = primary.map_or(&[][..], |status| &status.peers);
    let nodes = migration.config.nodes.iter();
    let nodes = nodes.filter_map(|n| Some((n, peers.iter().find(|peer| peer.name == n.name)?)));
    let (admitted, others): (Vec<_>, Vec<_>) = nodes.partition(|(_, p)| is_admitted(p.membership));
    let (ready, absent): (Vec<_>, Vec<_>) = others
        .into_iter()
        .partition(|(_, peer)| peer.connection == Connection::Connected);
    let is_data = |(node, _): &&(&Node, &PeerStatus)| node.role == NodeRole::Data;
    let missing = how_to_connect(migration, absent.iter().map(|(node, _)| *node));
    // A witness as the only other voter would be needed for every write.
    let has_second_copy = admitted.iter().chain(&ready).any(|node| is_data(&node));
    let current = admitted
        .iter()
        .filter(|(_, peer)| peer.membership == Some(Membership::Member));
    let count = 1 + current.chain(&ready).filter(is_data).count();
    if let Some(missing) = missing.as_ref().filter(|_| !has_second_copy) {
        return Err(unchanged(missing));
    }

    let mut actions = Actions::default();
    for (node, _) in ready.iter().filter(is_data) {
        admit(&mut actions, node);
    }
    if pacemaker::bans_other_hosts(migration).map_err(refused)? {
        actions.add("let Pacemaker use the other hosts", pacemaker::finish);
    } else if migration.record.under_pacemaker && ready.iter().any(|node| is_data(&node)) {
        actions.add(
            "let Pacemaker try those hosts again",
            pacemaker::retry_hosts,
        );
    }
    for (node, _) in ready.iter().filter(|node| !is_data(node)) {
        admit(&mut actions, node);
    }
    if dry_run {
        missing
            .or(unseen)
            .inspect(|why| eprintln!("replctl: warning: {why}"));
        return actions.show();
    }
    actions.run(migration)?;
    if let Some(missing) = missing {
        let copies = match count {
            2 => "there is a second copy".to_owned(),
            _ => copies(count),
        };
        bail!("{copies}, but {missing}. Then run this again");
    }
    if let Some(why) = unseen {
        return Err(Failure::Failed(why));
    }
    migration.reach(Step::Finished)?;
    print(&format!(
        "The move of {} is finished. Remove its resource file on every host.\n",
        migration.name()
    ))
    .map(drop)
}

/// Returns why a node that is not Primary cannot end the move, and the next step.
fn why_unfinished(migration: &Migration<'_>, status: Option<&Status>) -> String {
    let (replctl, finish) = (replctl(migration.config), migration.command("finish"));
    let Some(status) = status else {
        return "repld does not answer, so it is unknown whether all nodes are admitted. Once it \
                runs, run this again"
            .to_owned();
    };
    let next = match &status.primary {
        Some(primary) => format!("run `{finish}` on {primary}"),
        None => format!("follow `{replctl} status --all`, then run `{finish}` on the Primary"),
    };
    format!("not all nodes are admitted, and this node is not Primary: {next}")
}

/// Gives the nodes that are not admitted yet a moment to connect to the Primary.
fn await_connections(node: &Node) {
    let is_awaited = |peer: &PeerStatus| {
        !is_admitted(peer.membership) && peer.connection != Connection::Connected
    };
    // The caller reads the status again, and reports each problem with its advice.
    wait_until(CONNECTION_WAIT, || {
        !status_of(node).is_ok_and(|s| s.role == Role::Primary && s.peers.iter().any(is_awaited))
    });
}

fn admit(actions: &mut Actions, node: &Node) {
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

/// Returns the step for each of the nodes that are not connected, unless there is none.
fn how_to_connect<'a>(
    migration: &Migration<'_>,
    nodes: impl IntoIterator<Item = &'a Node>,
) -> Option<String> {
    let replctl = replctl(migration.config);
    let step = |node: &Node| {
        let what = match node.role {
            NodeRole::Data => format!("run `{} --start`", migration.command("join")),
            _ => witness_start(migration.config, node),
        };
        format!("{} is not connected: on its host, {what}. ", node.name)
    };
    let steps = String::from_iter(nodes.into_iter().map(step));
    (!steps.is_empty())
        .then(|| format!("{steps}If that is done, `{replctl} check` shows the cause"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::migration::tests::{migration, steps_where};
    use repl_testing::Site;

    #[test]
    fn only_a_completed_switch_can_be_finished() {
        let past_the_check = steps_where(&Site::new("a"), |migration| {
            // A finished move would go on to ask Pacemaker.
            migration.step() == Step::Finished
                || !finish(migration, true)
                    .unwrap_err()
                    .to_string()
                    .contains("completed the switch")
        });
        assert_eq!(past_the_check, [Step::Switched, Step::Finished]);
    }

    #[test]
    fn a_data_node_joins_and_a_witness_is_created() {
        let site = Site::new("abcw");
        let advice = how_to_connect(&migration(&site), &site.config.nodes[1..]).unwrap();
        let steps = Vec::from_iter(advice.split(". "));
        for (step, host) in steps.iter().zip(["pbx-b", "pbx-c"]) {
            repl_testing::assert_contains(step, &[host, "drbd join r0 --start"]);
        }
        repl_testing::assert_contains(steps[2], &["pbx-w", " create`, and start repld"]);
        assert_eq!(how_to_connect(&migration(&site), []), None);
    }
}
