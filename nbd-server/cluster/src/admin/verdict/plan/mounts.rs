//! Ends the plan with each volume mounted again, on the chosen host.

use crate::admin::Problem;
use std::collections::BTreeSet;

use super::is_managed;
use crate::admin::advice::Action;
use crate::admin::facts::topics::{FSTAB, LAST_MOUNTS};
use crate::admin::remount::LastMounts;
use crate::admin::verdict::Urgency;
use crate::admin::verdict::cluster_view::ClusterView;
use crate::admin::{Advice, Code, Status, repairs};
use crate::host::shell::quoted;

/// Whether the node's host has a mount or a device of a volume, working or not.
pub(super) fn has_mount(report: &Status) -> bool {
    report.file_systems.iter().flatten().next().is_some()
        || report.has(Code::DeadMount)
        || report.has(Code::MountWaits)
}

/// Returns the mounts of the last Primary, if they have been lost with its host or its `repld`.
pub(super) fn lost(cluster: &ClusterView<'_>) -> Option<LastMounts> {
    let epoch = cluster.reports().map(|report| report.epoch).max()?;
    let mut all = cluster.reports().filter_map(|r| r.fact(&LAST_MOUNTS)?);
    let last = all.find(|last| last.epoch == epoch && !last.devices.is_empty())?;
    // A `repld` that still runs would report a mount, so the operator has removed it.
    let is_gone = match cluster.report(&last.host) {
        Some(report) => report.started_ms != last.started_ms,
        None => cluster.is_away(&last.host),
    };
    (is_gone && !is_managed(cluster) && !cluster.reports().any(has_mount)).then_some(last)
}

/// Returns the step that mounts the volumes of fstab on `host`, after a clean unmount. Unlike a
/// promotion by hand, it leaves a role that the next unmount gives up.
pub(super) fn from_fstab(cluster: &ClusterView<'_>, host: &str) -> Option<Advice> {
    let points = cluster.report(host)?.fact(&FSTAB)?;
    let is_free = lost(cluster).is_none() && !cluster.reports().any(has_mount);
    (is_free && !points.is_empty() && !is_managed(cluster)).then(|| {
        let mounts = points
            .iter()
            .map(|point| format!("mount {}", quoted(point)));
        let line = Vec::from_iter(mounts).join(" && ");
        Advice::run(host, "mount the disk here, or on another host", line).doing(Action::Promote)
    })
}

/// Returns the steps that mount volumes on `host`, and bring their users back.
pub(super) fn mount_on(host: &str, commands: impl IntoIterator<Item = String>) -> Vec<Advice> {
    let mount = |command| Advice::run(host, "mount the volume here", command);
    Vec::from_iter(
        commands
            .into_iter()
            .map(mount)
            .chain([repairs::start_users(host)]),
    )
}

/// Keeps the lost mounts in the plan after the promotion, while their host is away.
pub(super) fn follow_promotion(cluster: &ClusterView<'_>, causes: &mut [Problem]) -> Option<()> {
    let primary = cluster.service().serving()?;
    let last = cluster.report(primary)?.fact(&LAST_MOUNTS)??;
    if is_managed(cluster) || !cluster.is_away(&last.host) || cluster.reports().any(has_mount) {
        return None;
    }
    let mut devices = last.devices;
    devices.retain(|device| is_idle(cluster, primary, &device.volume));
    let is_of_host = |cause: &&mut Problem| cause.is(Code::NodeDown) && cause.is_of(&last.host);
    let cause = causes
        .iter_mut()
        .find(is_of_host)
        .filter(|_| !devices.is_empty())?;
    let mut steps = mount_on(primary, devices.into_iter().map(|device| device.elsewhere));
    steps[0].text += ", because no host has it mounted now";
    cause.advice.splice(..0, steps);
    Some(())
}

/// Makes a last resort that promotes a node also mount the volumes. A step that can lose data is
/// the last of its cause, so the mounts are a part of that step.
pub(super) fn follow_last_resort(cluster: &ClusterView<'_>, cause: &mut Problem) {
    let promotes = |step: &&mut Advice| {
        step.loses.is_some() && matches!(step.action, Action::Force | Action::Promote)
    };
    let has_dead = cluster.reports().any(|report| report.has(Code::DeadMount));
    for step in cause.advice.iter_mut().filter(promotes) {
        // A later verdict shows the lost mounts only while their host is away.
        if let Some(last) = lost(cluster) {
            let mounts = last.devices.into_iter().map(|device| device.elsewhere);
            let line = Vec::from_iter(step.command.iter().cloned().chain(mounts)).join(" && ");
            step.command = Advice::run(&step.host, "", line)
                .command
                .or(step.command.take());
            step.text += "; then mount the volume here, and start the programs that use it";
        } else if has_dead && !is_managed(cluster) {
            step.text += "; replctl status --all then shows how to mount the volume again";
        }
    }
}

/// Whether the devices on the host of `user` would reconnect to a Primary on `host`.
pub(super) fn can_follow(cluster: &ClusterView<'_>, user: &Status, host: &str) -> bool {
    let mut nodes = cluster.nodes();
    !user.has(Code::DeadMount) && nodes.any(|node| node.name == host && node.nbd_listen.is_some())
}

/// Whether `host` is known to serve `volume` to nobody.
fn is_idle(cluster: &ClusterView<'_>, host: &str, volume: &str) -> bool {
    let mut volumes = cluster.report(host).into_iter().flat_map(|r| &r.volumes);
    volumes.any(|own| (volume.is_empty() || own.name == volume) && own.nbd_clients == Some(0))
}

/// Replaces the steps that the nodes have worded for their devices. `chosen` is the host that serves
/// after the steps of the earlier causes.
pub(super) fn restore(cluster: &ClusterView<'_>, chosen: Option<&str>, causes: &mut [Problem]) {
    // Each volume is mounted once. A device that the chosen host has had takes precedence.
    let own = causes.iter().filter(|c| c.node.as_deref() == chosen);
    let mut restored =
        BTreeSet::from_iter(own.filter_map(|c| Some(c.remount.as_ref()?.volume.clone())));
    let is_of_device =
        |cause: &&mut Problem| cause.is(Code::DeadMount) || cause.is(Code::MountWaits);
    for cause in causes.iter_mut().filter(is_of_device) {
        let remount = cause.remount.take().filter(|_| !is_managed(cluster));
        let Some((remount, host)) = remount.zip(cause.node.clone()) else {
            if cluster.service().serving().is_none() {
                cause.advice.retain(|step| step.action != Action::Promote);
            }
            continue;
        };
        // The dead mount is the only record that the volume was in use, so it stays until a host
        // can mount the volume.
        let Some(chosen) = chosen else {
            cause.advice.clear();
            continue;
        };
        if chosen != host && !cluster.is_complete() {
            cause.advice = vec![repairs::ask_all(cluster.config, &host)];
            continue;
        }
        let disconnect = remount
            .disconnect
            .map(|line| repairs::disconnect(&host, line));
        cause.advice = Vec::from_iter(disconnect);
        if chosen == host {
            let line = format!("{} && {}", remount.remove, remount.restore);
            cause
                .advice
                .extend([repairs::unmount(&host, line), repairs::start_users(&host)]);
        } else {
            cause.advice.push(repairs::unmount(&host, remount.remove));
            if !(is_idle(cluster, chosen, &remount.volume) && restored.insert(remount.volume)) {
                continue;
            }
            cause.advice.extend(mount_on(chosen, [remount.elsewhere]));
        }
        cause.urgency = Urgency::Revives;
    }
}
