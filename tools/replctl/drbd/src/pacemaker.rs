//! The checks and actions of a move under Pacemaker.
//!
//! A constraint demotes the clone, which stops the service. The cluster is then in maintenance
//! mode while the disks change their owner. Both survive a reboot, so Pacemaker never starts the
//! wrong agent. The configuration changes by one patch, which is tried on a copy first.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use repl_base::Failure;
use repl_base::system::drbd::sector_bytes;
use repl_base::system::host::host_name;
use repl_base::system::paths::real;
use repl_base::system::programs::{ANSWER, ask, change, within};
use repl_base::system::systemd;
use repl_base::system::tree::cannot;
use repl_base::ui::output::print;
use repl_cluster::config::{DEFAULT_FILE, Node, NodeRole};
use repl_cluster::host::{atomic_file, lossy};
use repl_pacemaker::cib::{self, node_named};
use repl_pacemaker::cibadmin::{CIB_FILE, Cib, temporary, xml_of};
use repl_pacemaker::from_drbd::{self, Managed, Target, Volume};
use repl_pacemaker::host::agent_path;
use repl_pacemaker::xml::Element;

use super::migration::{Actions, Migration};
use super::service::{self, Side, Sources};
use super::{State, daemon};

/// How long Pacemaker may take to stop or start the service.
const SETTLE: &str = "--timeout=900s";
/// How long DRBD may take to start on the other hosts, and to connect.
const CONNECT_LIMIT: Duration = Duration::from_secs(60);

/// Runs `changes` on a copy of the configuration, which Pacemaker's tools validate.
fn rehearse(
    cib: &Element,
    changes: impl FnOnce(Cib<'_>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let copy = temporary(&cib.to_string())?;
    changes(Cib(Some(copy.path()))).map_err(|failure| {
        failed!(
            "Pacemaker would refuse the new configuration, which needs version 2.1 or later: \
             {failure}"
        )
    })
}

fn saved_path(node: &Node) -> PathBuf {
    node.data_dir.join("drbd.xml")
}

/// Keeps the configuration for the way back, if Pacemaker runs DRBD's `resource`. Returns whether
/// it does.
pub(crate) fn save_configuration(node: &Node, resource: &str) -> Result<bool, Failure> {
    let Some(mut cib) = Cib::LIVE
        .query()
        .ok()
        .filter(|cib| from_drbd::has_drbd(cib, resource))
    else {
        return Ok(false);
    };
    if let Ok(Some(managed)) = Managed::find(&cib, resource, &|_| false) {
        managed.remove_bans(&mut cib);
    }
    let path = saved_path(node);
    atomic_file::write(&path, &cib.to_string(), 0o600, true).map_err(cannot("write", &path))?;
    Ok(true)
}

fn managed_in(migration: &Migration<'_>, cib: &Element) -> Result<Option<Managed>, Failure> {
    let is_config = |config: Option<&str>| {
        real(config.unwrap_or(DEFAULT_FILE).as_ref()) == real(&migration.config.file)
    };
    Managed::find(cib, migration.name(), &is_config).map_err(Failure::Failed)
}

fn managed(migration: &Migration<'_>, cib: &Element) -> Result<Managed, Failure> {
    managed_in(migration, cib)?.ok_or_else(|| {
        let name = migration.name();
        failed!("Pacemaker no longer has a resource for {name}")
    })
}

/// Changes the running cluster's configuration.
fn edit(
    migration: &Migration<'_>,
    change: impl FnOnce(&Managed, &mut Element),
) -> Result<(), Failure> {
    let managed = managed(migration, &Cib::LIVE.query()?)?;
    Cib::LIVE.edit(|cib| change(&managed, cib))
}

fn is_in_maintenance(cib: &Element) -> bool {
    cib::property(cib, "maintenance-mode").is_some_and(cib::is_true)
}

/// Returns a resource or node that Pacemaker leaves alone, among this clone and the nodes.
fn unmanaged<'a>(cib: &'a Element, managed: &Managed) -> Option<&'a str> {
    let is_off = |pair: &Element| match pair.get("name") {
        "is-managed" => !cib::is_true(pair.get("value")),
        "maintenance" => cib::is_true(pair.get("value")),
        _ => false,
    };
    let clone = cib
        .section("resources")
        .iter()
        .filter(|e| e.id() == managed.clone);
    let found = clone
        .chain(cib.section("nodes"))
        .find(|e| e.all().any(is_off))?;
    Some([found.get("uname"), found.id()][usize::from(found.tag != "node")])
}

/// Returns the configuration if Pacemaker runs the service, and notes that in the record.
/// `is_repeated` is whether an earlier run may have turned maintenance mode on.
pub(super) fn find(
    migration: &mut Migration<'_>,
    units: &[String],
    is_repeated: bool,
) -> Result<Option<Element>, Failure> {
    let cib = match Cib::LIVE.query() {
        Ok(cib) => cib,
        Err(failure) => {
            let has_it =
                Cib::stored().is_some_and(|cib| !matches!(managed_in(migration, &cib), Ok(None)));
            let is_moving = migration.record.under_pacemaker && !migration.record.is_on_drbd();
            if has_it || is_moving && Path::new(CIB_FILE).exists() {
                bail!(
                    "Pacemaker runs this service, but {failure}. Start Pacemaker on this host. If \
                     it is no longer used, delete {CIB_FILE}"
                );
            }
            migration.record.under_pacemaker = false;
            return Ok(None);
        }
    };
    let managed = managed_in(migration, &cib)?;
    migration.record.under_pacemaker = managed.is_some();
    let Some(managed) = managed else {
        return Ok(None);
    };
    if !units.is_empty() {
        return Err(usage!(
            "Pacemaker stops and starts this service: omit --service"
        ));
    }
    let left_alone = unmanaged(&cib, &managed);
    let left_alone =
        left_alone.or((!is_repeated && is_in_maintenance(&cib)).then_some("the cluster"));
    match left_alone {
        Some(what) => Err(failed!(
            "{what} is unmanaged or in maintenance mode, so Pacemaker would not stop the service: \
             end that first"
        )),
        None => Ok(Some(cib)),
    }
}

/// Refuses a service that Pacemaker runs without DRBD's agent, by DRBD's automatic promotion.
/// Pacemaker would take its stop for a failure, and start it on another host's old copy.
pub(super) fn refuse_unconverted_user(migration: &Migration<'_>) -> Result<(), Failure> {
    let Ok(cib) = Cib::LIVE.query() else {
        return Ok(());
    };
    let sources = Sources::of(migration);
    let mounts = service::mounts(migration, Side::Drbd)?;
    let is_ours = |value: &str| {
        sources.contains(value)
            || mounts
                .iter()
                .any(|m| Path::new(&m.target) == Path::new(value))
    };
    from_drbd::user_of(&cib, &is_ours).map_or(Ok(()), |id| {
        Err(failed!(
            "Pacemaker's resource {id} uses DRBD without a resource of ocf:linbit:drbd, and would \
             start on another host's old copy. Add such a resource as a promotable clone, or stop \
             {id} in Pacemaker and configure the agents by hand afterwards"
        ))
    })
}

/// Whether Pacemaker may still use only the host of the switch.
pub(super) fn bans_other_hosts(migration: &mut Migration<'_>) -> Result<bool, Failure> {
    let Some(cib) = find(migration, &[], true)? else {
        return Ok(false);
    };
    Ok(managed(migration, &cib)?.bans_other_hosts(&cib))
}

/// Refuses a single step while Pacemaker would undo it. `verb` does the whole move.
pub(super) fn refuse_managed(migration: &Migration<'_>, verb: &str) -> Result<(), Failure> {
    let Ok(cib) = Cib::LIVE.query() else {
        return Ok(());
    };
    match managed_in(migration, &cib) {
        Ok(Some(managed)) if !is_in_maintenance(&cib) && unmanaged(&cib, &managed).is_none() => {
            Err(failed!(
                "Pacemaker manages {}, and would start it again: run `{}` instead, or turn \
                 maintenance mode on",
                managed.clone,
                migration.command(verb)
            ))
        }
        _ => Ok(()),
    }
}

/// Returns Pacemaker's name for this host, which need not resemble the host name.
fn own_name(cib: &Element) -> Result<String, Failure> {
    let told = ask("crm_node", &["--name"]).ok();
    let name = told.map_or_else(host_name, |name| Ok(name.trim().to_owned()))?;
    node_named(cib, &name).ok_or_else(|| {
        let text = format!("Pacemaker has no node {name}: see `crm_node --name` and `crm_node -l`");
        Failure::Failed(text)
    })
}

/// Returns the values of the new configuration.
fn target(migration: &Migration<'_>, cib: &Element) -> Result<Target, Failure> {
    let Migration { config, node, .. } = migration;
    let mut parameters = vec![("config", repl_pacemaker::host::config_file(config))];
    parameters.extend(systemd::repld_unit(config).map(|unit| ("unit", unit + ".service")));
    let service = &migration.record.service;
    let volumes = migration.volumes.iter().map(|(volume, disk)| {
        let mut uses = Vec::new();
        for primitive in cib.all().filter(|element| element.tag == "primitive") {
            // `UUID=` and `LABEL=` would find the adopted disk itself.
            let dir = cib::parameter(primitive, "directory").map(Path::new);
            let mut mounts = service
                .mounts
                .iter()
                .filter(|mount| mount.volume == *volume);
            let is_mount = mounts.any(|mount| dir == Some(mount.target.as_ref()))
                && !cib::parameter(primitive, "options").is_some_and(|o| o.contains("bind"));
            let names_it = |pair: &&Element| {
                disk.is_named_by(pair.get("value"), migration.name())
                    || is_mount && pair.get("name") == "device"
            };
            let pairs = cib::pairs(primitive, "instance_attributes").filter(names_it);
            uses.extend(pairs.map(|pair| pair.id().to_owned()));
        }
        Volume {
            parameters: vec![
                ("volume", volume.clone()),
                ("socket", node.nbd_socket().display().to_string()),
                ("block_size", sector_bytes(&disk.path).to_string()),
            ],
            device: service.devices[volume].clone(),
            uses,
        }
    });
    let witnesses = config.nodes.iter().filter(|n| n.role != NodeRole::Data);
    Ok(Target {
        resource: migration.name().to_owned(),
        parameters,
        me: own_name(cib)?,
        witnesses: witnesses.filter_map(|n| node_named(cib, &n.name)).collect(),
        volumes: volumes.collect(),
    })
}

fn require_agent(agent: &str, package: &str) -> Result<(), Failure> {
    let path = agent_path(agent);
    match path.exists() {
        true => Ok(()),
        false => Err(failed!(
            "{} is missing: install {package} on every host",
            path.display()
        )),
    }
}

fn cluster_status() -> Result<Element, Failure> {
    xml_of(
        Command::new("crm_mon").args(["--one-shot", "--output-as=xml"]),
        ANSWER,
    )
}

/// Refuses while Pacemaker serves from another host, whose newer writes this one would replace.
fn refuse_other_server(managed: &Managed, me: &str) -> Result<(), Failure> {
    let status = cluster_status()?;
    let is_promoted = |e: &&Element| {
        e.id() == managed.primitive && ["Promoted", "Master"].contains(&e.get("role"))
    };
    let nodes = status.all().filter(is_promoted).flat_map(|e| &e.children);
    match nodes.map(|node| node.get("name")).find(|name| *name != me) {
        Some(other) => Err(failed!(
            "Pacemaker serves from {other}, which may have other writes than this host: see \"If \
             a host is lost\" in from-drbd.md"
        )),
        None => Ok(()),
    }
}

/// Returns the primitives that run on this host, or with `None` on any.
fn running(on: Option<&str>) -> Result<Vec<String>, Failure> {
    let status = cluster_status()?;
    let is_there = |node: &Element| on.is_none_or(|name| node.get("name") == name);
    let resources = status
        .all()
        .filter(|e| e.tag == "resource" && e.get("failed") != "true");
    let resources = resources.filter(|resource| resource.children.iter().any(is_there));
    Ok(resources.map(|resource| resource.id().to_owned()).collect())
}

fn settle() -> Result<(), Failure> {
    change("crm_resource", &["--wait", SETTLE])
}

/// Stops the service, and turns maintenance mode on.
fn hold(migration: &mut Migration<'_>) -> Result<(), Failure> {
    let cib = Cib::LIVE.query()?;
    if is_in_maintenance(&cib) {
        return Ok(());
    }
    let resources = running(Some(&own_name(&cib)?))?;
    migration.record.service.resources.extend(resources);
    migration.reach(migration.step())?;
    edit(migration, Managed::hold)?;
    settle()?;
    if migration.state()?.is_some_and(|state| state.is_primary()) {
        bail!("Pacemaker has not demoted DRBD: `crm_mon -1r` shows why");
    }
    service::refuse_attached(migration)?;
    change(
        "crm_attribute",
        &["--name", "maintenance-mode", "--update", "true"],
    )
}

const HOLD: &str = "let Pacemaker stop the service, and turn maintenance mode on";

/// Adds the action that ends [`hold`], and waits for the service.
pub(super) fn release(actions: &mut Actions) {
    actions.add(
        "turn maintenance mode off, and let Pacemaker start the service",
        |m| {
            edit(m, Managed::release)?;
            let cib = Cib::LIVE.query()?;
            let managed = managed(m, &cib)?;
            if is_in_maintenance(&cib) {
                // Otherwise Pacemaker would act on the last result of the former agent.
                change(
                    "crm_resource",
                    &["--refresh", "--resource", &managed.primitive],
                )?;
                change("crm_attribute", &["--name", "maintenance-mode", "--delete"])?;
            }
            let exists = |id: &&String| cib.all().any(|e| e.tag == "primitive" && e.id() == *id);
            let mut expected =
                Vec::from_iter(m.record.service.resources.iter().filter(exists).cloned());
            expected.extend(managed.devices(&cib).iter().map(|e| e.id().to_owned()));
            // A promotion score may arrive after Pacemaker has settled once.
            within(CONNECT_LIMIT, || {
                settle()?;
                let running = running(None)?;
                expected.retain(|id| !running.contains(id));
                match expected.is_empty() {
                    true => Ok(()),
                    false => Err(failed!(
                        "Pacemaker has not started {}: `crm_mon -1r` shows why",
                        expected.join(", ")
                    )),
                }
            })?;
            m.record.service.resources.clear();
            Ok(())
        },
    );
}

/// Checks the new configuration, and adds the actions up to the stopped service.
pub(super) fn prepare_switch(
    actions: &mut Actions,
    migration: &mut Migration<'_>,
    cib: &Element,
    allows_other_users: bool,
) -> Result<(), Failure> {
    if !from_drbd::has_drbd(cib, migration.name()) {
        return Ok(());
    }
    require_agent("replicator/volume", "the package replicator")?;
    require_agent("replicator/nbd", "the package replicator")?;
    service::note(migration, Side::Drbd, &[], true)?;
    let (managed, target) = (managed(migration, cib)?, target(migration, cib)?);
    refuse_other_server(&managed, &target.me)?;
    let mut volumes = std::iter::zip(&migration.volumes, &target.volumes);
    let is_fresh = migration.record.is_on_drbd();
    if let Some(((_, disk), volume)) = volumes.find(|(_, volume)| volume.uses.is_empty())
        && is_fresh
        && !allows_other_users
    {
        bail!(
            "no resource of Pacemaker names {}, so its user cannot be converted. Let that user, \
             such as LVM or a virtual machine, accept {} too. Then add --allow-other-users",
            disk.device(),
            volume.device
        );
    }
    rehearse(cib, |copy| {
        copy.upgrade()?;
        copy.edit(|cib| managed.hold(cib))?;
        copy.edit(|cib| managed.convert(cib, &target))
    })?;
    if cib::has_old_schema(cib) {
        let text = format!("upgrade Pacemaker's schema, {}", cib.get("validate-with"));
        actions.add(text, |_| Cib::LIVE.upgrade());
    }
    if !is_in_maintenance(cib) {
        let text = format!(
            "save Pacemaker's configuration as {}",
            saved_path(migration.node).display()
        );
        actions.add(text, |m| save_configuration(m.node, m.name()).map(drop));
    }
    actions.add(HOLD, hold);
    Ok(())
}

/// Adds the actions from the adopted disks to the running service.
pub(super) fn end_switch(actions: &mut Actions, migration: &Migration<'_>, cib: &Element) {
    let has_drbd = from_drbd::has_drbd(cib, migration.name());
    if has_drbd || is_in_maintenance(cib) {
        actions.add("start repld, and promote it", daemon::serve);
    } else {
        actions.add("start repld", |m| daemon::start(m));
    }
    if has_drbd {
        actions.add("replace DRBD in Pacemaker's configuration", |m| {
            let target = target(m, &Cib::LIVE.query()?)?;
            edit(m, |managed, cib| managed.convert(cib, &target))
        });
    }
    release(actions);
}

/// Returns the change that puts DRBD back into the configuration, and keeps it Primary here.
fn way_back(
    migration: &Migration<'_>,
    cib: &Element,
) -> Result<impl FnOnce(&mut Element), Failure> {
    let (path, name) = (saved_path(migration.node), migration.name());
    let (managed, me) = (managed(migration, cib)?, own_name(cib)?);
    let saved = lossy::read(&path)
        .ok()
        .and_then(|xml| Element::parse(&xml).ok());
    let saved = saved.filter(|saved| {
        let found = Managed::find(saved, name, &|_| false);
        found.is_ok_and(|found| found.as_ref() == Some(&managed))
    });
    let is_converted = !from_drbd::has_drbd(cib, name);
    if is_converted && saved.is_none() {
        bail!(
            "{} lacks Pacemaker's configuration from before the switch: copy that file from \
             another host",
            path.display()
        );
    }
    let drbd_device = |volume: &str| {
        let (_, disk) = migration.volumes.iter().find(|(name, _)| name == volume)?;
        Some(disk.device())
    };
    Ok(move |cib: &mut Element| {
        if let Some(saved) = saved.filter(|_| is_converted) {
            managed.restore(cib, &saved, name, &drbd_device);
        }
        managed.promote_only_on(cib, &me);
    })
}

/// Checks the old configuration, and adds the actions up to the stopped service.
pub(super) fn prepare_way_back(
    actions: &mut Actions,
    migration: &Migration<'_>,
    cib: &Element,
) -> Result<(), Failure> {
    require_agent("linbit/drbd", "DRBD's Pacemaker agent")?;
    refuse_other_server(&managed(migration, cib)?, &own_name(cib)?)?;
    let change = way_back(migration, cib)?;
    rehearse(cib, |copy| copy.edit(change))?;
    actions.add(HOLD, hold);
    Ok(())
}

/// Adds the actions from the promoted DRBD to the running service.
pub(super) fn end_way_back(actions: &mut Actions) {
    actions.add("put DRBD back into Pacemaker's configuration", |m| {
        Cib::LIVE.edit(way_back(m, &Cib::LIVE.query()?)?)
    });
    release(actions);
}

/// Lets Pacemaker promote the other hosts, once DRBD has marked their copies as old.
pub(super) fn await_other_hosts(migration: &mut Migration<'_>) -> Result<(), Failure> {
    let _ = print("The service runs on DRBD. Waiting for DRBD on the other hosts.\n");
    let name = migration.name();
    let primitive = managed(migration, &Cib::LIVE.query()?)?.primitive;
    // DRBD's start has failed on a host that had no metadata, and the connection has ended if
    // that host had other writes.
    change("crm_resource", &["--cleanup", "--resource", &primitive])?;
    migration.drbdadm(&["adjust"])?;
    within(CONNECT_LIMIT, || {
        if State::of_running(name)?.reaches_all_disks(&migration.resource) {
            return Ok(());
        }
        Err(failed!(
            "the service runs on DRBD here, but DRBD has not connected to all hosts, so Pacemaker \
             may promote no other. Start Pacemaker on each. On one that has joined, or has served \
             since the switch, run `{}`. Then run this again",
            migration.command("discard")
        ))
    })?;
    edit(migration, Managed::allow_other_hosts)
}

/// Lets Pacemaker use the nodes that have been admitted.
pub(super) fn finish(migration: &mut Migration<'_>) -> Result<(), Failure> {
    edit(migration, Managed::allow_other_hosts)
}

/// Clears the failed starts on hosts that had not joined when the ban was lifted. Pacemaker would
/// never try those hosts again.
pub(super) fn retry_hosts(migration: &mut Migration<'_>) -> Result<(), Failure> {
    let primitive = managed(migration, &Cib::LIVE.query()?)?.primitive;
    change("crm_resource", &["--cleanup", "--resource", &primitive])
}

#[cfg(test)]
mod tests;
