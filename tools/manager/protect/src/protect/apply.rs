//! Carries out one step on this host.

use std::path::Path;

use repl_base::Failure;
use repl_base::nodes::send::send;
use repl_base::system::systemd::may_be_active;
use repl_cluster::admin::protocol::Request;

use super::facts::Milestone;
use super::job::Job;
use super::step::Change;
use super::{
    carried, first, freeswitch, join, left_behind, plan, probe_endpoint, reload, running, transfer,
    undo, units, volume,
};

pub(super) fn apply(job: &mut Job<'_>, change: &Change) -> Result<(), Failure> {
    match change {
        Change::Begin {
            progress, digest, ..
        } => {
            job.record.milestone = Milestone::None;
            job.record.restored_units.clear();
            job.record.config_digest = Some(digest.clone());
            job.record.save_progress(job.node, *progress)?;
        }
        Change::Record(progress) => job.record.save_progress(job.node, *progress)?,
        Change::Finish => job.finish()?,
        Change::Forget => undo::forget(job)?,

        Change::AwaitIdle => running::await_idle(job)?,
        Change::StopSupervisor => job.failover(&["stop"])?,
        Change::DisableSupervisor => job.switch_failover(&["disable", "--now"])?,
        Change::EnableSupervisor => job.switch_failover(&["enable"])?,
        Change::ReloadSupervisor => job.reload_failover()?,
        Change::ResumeSupervisor { enables, releases } => resume(job, *enables, *releases)?,
        Change::StartService => start_service(job)?,
        Change::StartStandby => enable_now(job).and_then(|()| join::await_supervisor(job))?,
        Change::AwaitNotice(host) => join::await_notice(job, host),
        Change::AwaitComparison => carried::await_comparison(job),

        Change::RecordProjects(names) => units::record_projects(names)?,
        Change::DisableUnits(names) => units::disable(names)?,
        Change::RetireUnits(names) => running::retire(job, names)?,
        Change::StopUnits => {
            units::retire(&job.note_units()?)?;
            job.record.restored_units.clear();
            job.record.milestone = Milestone::Stopped;
            job.save()?;
        }
        Change::RestoreUnits { removes_section } => {
            let removed = removes_section.then(|| job.write_section(""));
            undo::restore_units(job, removed.unwrap_or(Ok(())))?;
        }
        Change::StartLocally => undo::start_locally(job)?,

        Change::Promote => job.promote()?,
        // A client of another volume keeps the node Primary.
        Change::Demote => drop(send(job.node, &Request::Demote { force: false })),
        Change::Prepare(mount) => {
            volume::mount(job, mount, true)?;
            if job.record.uncopied.volumes.remove(&mount.volume) {
                job.save()?;
            }
        }
        Change::MountAll => undo::mount_all(job)?,
        Change::Unmount => volume::release_all(job)?,

        Change::WithdrawUnused => transfer::withdraw_unused(job)?,
        Change::WithdrawAll => {
            transfer::withdraw_all(&job.pending)?;
            job.pending.iter().try_for_each(carried::withdraw)?;
        }
        Change::ChooseDirectories(keep) => transfer::choose(job, *keep)?,
        Change::CopyLive => transfer::pass(job, true)?,
        Change::CopyLast { probe_file } => copy_last(job, probe_file.as_deref())?,
        Change::Publish => transfer::publish(job)?,
        Change::NameLeftBehind => {
            let mut detached = job.pending.clone();
            detached.retain(|mount| !super::by_hand::has(job, mount));
            let text = left_behind::find(&detached).map_or_else(
                |why| Some(format!("{why}.")),
                |paths| plan::left_behind_text(&paths),
            );
            super::warn(text.as_slice());
        }
        Change::CopyBack => undo::copy_back(job)?,

        Change::WriteConfig => job.write_section(&job.record.section)?,
        Change::WriteSectionOnly => {
            job.write_config(&job.record.section, |rest| Ok(rest.to_owned()))?
        }
        Change::RemoveSection => job.write_section("")?,
        Change::RemoveDropIns => job.remove_drop_ins()?,
        Change::ReloadRepld { is_required } => reload::run(job, *is_required)?,

        Change::HangUp => freeswitch::hang_up(job),
        Change::AwaitRecoveryHooks => freeswitch::await_hooks(job)?,
        Change::RestartFreeswitch => freeswitch::restart(job)?,
    }
    Ok(())
}

fn enable_now(job: &Job<'_>) -> Result<(), Failure> {
    job.switch_failover(&["enable", "--now"])
}

fn resume(job: &Job<'_>, enables: bool, releases: bool) -> Result<(), Failure> {
    // The mounts may belong to an `auto-failover` that a boot has started, or that is stopping.
    let are_own = job.report().is_none() && !may_be_active(&job.failover_unit);
    let released = (releases && are_own).then(|| volume::release_all(job));
    match enables {
        true => enable_now(job)?,
        false => job.failover(&["start"])?,
    }
    released.unwrap_or(Ok(()))
}

fn start_service(job: &mut Job<'_>) -> Result<(), Failure> {
    enable_now(job)
        .and_then(|()| first::await_service(job))
        .inspect_err(|_| {
            job.record.can_start = false;
            // Without this record, the way back tries the start once more.
            let _ = job.save();
        })
}

fn copy_last(job: &mut Job<'_>, probe_file: Option<&Path>) -> Result<(), Failure> {
    running::refuse_writers(job)?;
    transfer::pass(job, false)?;
    if let Some(file) = probe_file {
        probe_endpoint::add(job, file);
    }
    freeswitch::edit_draft(job)?;
    // A cron job may have started a unit meanwhile.
    running::refuse_writers(job)
}
