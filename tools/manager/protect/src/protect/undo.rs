//! The checks and the longer steps of `--revert`.

use std::path::Path;

use repl_base::Failure;
use repl_cluster::admin::Role;
use repl_cluster::admin::client::status_of;
use repl_cluster::admin::{Code, warnings};
use repl_cluster::manager::admin::inventory::Step;
use repl_cluster::manager::config::service::VolumeMount;
use repl_failover::watchers;
use repl_service::manifest;

use super::facts::{Milestone, Survey};
use super::job::{Job, say};
use super::plan::Route;
use super::record::Record;
use super::reload::{self, Edit};
use super::{
    by_hand, carried, checks, freeswitch, left_behind, local_dirs, network, probe_endpoint,
    running, transfer, undo_file, units, volume,
};

/// Runs all checks.
pub(super) fn survey(job: &mut Job<'_>, route: Route) -> Result<Survey, Failure> {
    let mut survey = reload::survey(job, Edit::Removal)?;
    survey
        .warnings
        .extend(warnings(Code::NoUndo, undo_file::loss(job)));
    survey
        .warnings
        .extend(warnings(Code::UnusedEdit, carried::unused_edits(job)));
    survey.has_only_mounts = job.directories().is_empty();
    match route {
        // Only `repld` knows that this host is not the Primary.
        Route::Leave => drop(status_of(job.node)?),
        Route::Return => {
            job.record.by_hand = by_hand::before_revert(job);
            check_return(job, &mut survey)?;
            choose_units(job)?;
        }
        Route::FinishReturn => choose_units(job)?,
        _ => {}
    }
    Ok(survey)
}

/// Checks that this host can take the data.
fn check_return(job: &Job<'_>, survey: &mut Survey) -> Result<(), Failure> {
    checks::programs(job, &["rsync", "blkid"])?;
    checks::directories(job)?;
    let (me, mounts, found) = (&job.node.name, &job.service.mounts, &mut survey.warnings);
    found.extend(local_dirs::check_return(job)?);
    found.extend(warnings(
        Code::Unprotected,
        job.service.addresses.iter().map(|address| {
            format!(
                "nothing manages {address} afterwards. If the phones use it, add it to the network \
             settings of {me}, and then restart each server that binds it."
            )
        }),
    ));
    found.extend(warnings(Code::NoBackup, job.node.backup().map(|_| {
        "replctl backup no longer covers the service afterwards. Back it up in another way, and \
         remove [backup] on each host."
.to_owned()
})));
    survey.immutable.extend(local_dirs::immutable(job)?);
    // The mount of an interrupted run may have lost its server.
    let is_mounted = |mount: &VolumeMount| {
        volume::attached(job, mount).is_some_and(|found| {
            found
                .mounted
                .iter()
                .any(|point| Path::new(point) == mount.point)
        })
    };
    if repl_failover::is_set_up(job.node) && mounts.iter().all(is_mounted) {
        let complete = |mount| manifest::complete(mount, mounts).map_err(Failure::Failed);
        let mounts: Vec<_> = mounts.iter().map(complete).collect::<Result<_, _>>()?;
        let detached = mounts.iter().filter(|mount| !by_hand::has(job, mount));
        survey.left_behind = left_behind::find(&Vec::from_iter(detached.cloned())).ok();
        for mount in &mounts {
            let sources = mount.directories.iter().map(|dir| mount.source_of(dir));
            survey.immutable.extend(checks::immutable(sources));
        }
    }
    Ok(())
}

/// Notes the units that get their state back.
fn choose_units(job: &mut Job<'_>) -> Result<(), Failure> {
    let names = job.note_units()?;
    // A unit that has left `[service]` stays as it is, such as the database from before an upgrade.
    // `names` can lack a socket or a timer, because systemd forgets those once they are disabled.
    job.record
        .units
        .retain(|unit| names.contains(&unit.name) || !unit.name.ends_with(".service"));
    Ok(())
}

/// Copies the data of the mounted volumes to the local directories, and records that.
pub(super) fn copy_back(job: &mut Job<'_>) -> Result<(), Failure> {
    running::refuse_writers(job)?;
    transfer::bring_back(job)?;
    // The service may have come from another host. If the volumes have none of its directories,
    // another host has taken the data back, and these files are old.
    let has_data = job.directories().is_empty() || transfer::has_any(&job.pending)?;
    if has_data {
        carried::bring_back(job);
        probe_endpoint::remove(job);
        freeswitch::take_back(job);
    }
    // After a complete copy, this host may have withdrawn the directories itself.
    if job.record.was_supervised && job.record.step != Step::Returned {
        for unit in &mut job.record.units {
            if !has_data || job.service.units.contains(&unit.name) {
                unit.is_active = has_data;
                unit.is_enabled = has_data && !unit.was_started_by_hand;
            }
        }
        if !has_data {
            job.record.addresses.clear();
            say("      the volumes have no data of the service, so the units stay disabled");
        }
    }
    job.reach(Step::Returned)
}

/// Restores the units that are left, even if the step `before` has failed, and records the result.
pub(super) fn restore_units(job: &mut Job<'_>, before: Result<(), Failure>) -> Result<(), Failure> {
    // The units must not start on an empty mount point.
    by_hand::mount_all(job)?;
    let record = &mut job.record;
    let result = units::restore(&record.units, &mut record.restored_units).and(before);
    if result.is_ok() {
        record.milestone = Milestone::Back;
    }
    // A full disk must not keep the volumes from being released.
    let _ = job.save();
    result
}

pub(super) fn start_locally(job: &mut Job<'_>) -> Result<(), Failure> {
    super::warn(&watchers::prepare(&job.service, &|| false));
    let addresses = network::restore(&job.record.addresses);
    let restored = restore_units(job, addresses);
    super::warn(
        watchers::refresh(&job.service)
            .err()
            .map(|why| why.to_string())
            .as_slice(),
    );
    restored
}

/// Mounts the volumes that have a file system, and makes them the pending ones.
pub(super) fn mount_all(job: &mut Job<'_>) -> Result<(), Failure> {
    job.pending.clear();
    for mount in job.service.mounts.clone() {
        if volume::mount(job, &mount, false)? {
            job.pending
                .push(manifest::complete(&mount, &job.service.mounts).map_err(Failure::Failed)?);
        }
    }
    Ok(())
}

pub(super) fn forget(job: &mut Job<'_>) -> Result<(), Failure> {
    carried::forget(job)?;
    // The disk stays in use after a standby has left.
    let is_local = matches!(job.record.step, Step::Copying | Step::Returned);
    let own = status_of(job.node).ok();
    let left = own.as_ref().filter(|_| job.record.step == Step::Leaving);
    let left_in_epoch = left.map(|own| own.epoch);
    let unused =
        own.filter(|own| is_local && own.peers.iter().all(|peer| peer.role != Role::Primary));
    job.record = Record {
        left_in_epoch,
        reverted_at: unused.and_then(|own| Some((own.epoch, own.seq.durable?))),
        formatting: job.record.formatting.take(),
        ..Record::default()
    };
    job.save()
}
