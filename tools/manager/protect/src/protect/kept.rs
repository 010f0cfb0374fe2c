//! Checks the data that a volume already has, before a service starts on it.

use std::os::unix::fs::MetadataExt;

use repl_base::Failure;
use repl_cluster::manager::admin::inventory::{Account, Kind};
use repl_cluster::manager::node::protection::name_of;
use repl_service::hosts::Others;

use super::job::Job;

/// Refuses if the mounted volumes' directories have other owners than the local ones. An image from
/// other hosts has their ids, and only the local directories show whom those stand for.
pub(super) fn check_owners(job: &Job<'_>) -> Result<(), Failure> {
    let (mut accounts, mut differing) = (Vec::<Account>::new(), None);
    for mount in &job.service.mounts {
        for dir in &mount.directories {
            let (Ok(own), Ok(kept)) = (dir.metadata(), mount.source_of(dir).metadata()) else {
                continue;
            };
            for (kind, own, id) in [
                (Kind::User, own.uid(), kept.uid()),
                (Kind::Group, own.gid(), kept.gid()),
            ] {
                if let Some(name) = name_of(kind, own).filter(|_| own != 0 && id != 0)
                    && !accounts
                        .iter()
                        .any(|a| a.kind == kind && (a.name == name || a.id == id))
                {
                    differing = differing.or((own != id).then_some(dir));
                    accounts.push(Account { kind, name, id });
                }
            }
        }
    }
    let Some(dir) = differing else {
        return Ok(());
    };
    let problems = Others::ask(job.config, job.node).advise_ids(&job.service, accounts)?;
    Err(failed!(
        "the volume's copy of {dir:?} has another owner than the local one: {problems}. Run the \
         commands above, then repeat this one. If the volume's owner is right as it is, give the \
         local directory that owner instead"
    ))
}
