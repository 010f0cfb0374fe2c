//! `replctl backup --repair`: the steps before and after the backup that heals a repository.
//!
//! restic never sends data again that its index lists. So the damaged data leaves the index first.
//! The backup then stores all of it that is still on the volumes, which also heals older backups.

use repl_base::Failure;
use repl_base::system::watched::Stop;
use repl_cluster::admin::backup::Run;
use repl_service::backups::damage::Share;
use repl_service::backups::restic::Repository;
use repl_service::backups::snapshot::{Origin, Snapshot};

use super::processes::say;
use super::room;

#[derive(Debug, Clone, Copy)]
pub(super) struct Repair {
    /// Whether the operator gives up the backups that stay damaged.
    pub(super) may_delete: bool,
}

/// Reads all data, and takes the damaged files out of use.
pub(super) fn remove_damaged_files(
    repository: &Repository,
    record: &mut Run,
    stop: Stop<'_>,
) -> Result<(), Failure> {
    say("rebuilding the index, and reading all data");
    repository.unlock(stop);
    room::with_reserve(repository, || {
        repository.rebuild_index(stop)?;
        let Some(damage) = repository.check(Share::All, stop)? else {
            return Ok(());
        };
        record.damaged = true;
        for id in repository.remove_unreadable(stop)? {
            say(&format!(
                "warning: backup {id:.8} is lost, because its own file is damaged"
            ));
        }
        repository.remove_packs(&damage.changed_packs(), stop)
    })
}

/// Deletes this cluster's backups that the `new` one has not healed, also from the list `all`.
pub(super) fn remove_incomplete(
    repository: &Repository,
    origin: &Origin,
    (all, new): (&mut Vec<Snapshot>, &Snapshot),
    repair: Repair,
    stop: Stop<'_>,
) -> Result<(), Failure> {
    if repository.check(Share::Nothing, stop)?.is_none() || !repository.is_complete(new, stop)? {
        return Ok(());
    }
    let mut incomplete = Vec::new();
    for snapshot in all.iter().filter(|s| s.id != new.id) {
        if !repository.is_complete(snapshot, stop)? {
            incomplete.push(snapshot);
        }
    }
    let (own, others): (Vec<_>, Vec<_>) = incomplete.into_iter().partition(|s| origin.owns(s));
    let ids = |some: &[&Snapshot]| Vec::from_iter(some.iter().map(|s| &*s.short_id)).join(" ");
    // A backup that stays must keep the sound files that share a data file with the damage.
    if !others.is_empty() || !own.is_empty() && !repair.may_delete {
        repository.put_packs_back(stop)?;
    }
    if !others.is_empty() {
        bail!(
            "backups of another or an unknown cluster stay damaged. Run replctl backup --repair \
             in that cluster. If they stay damaged, delete them with restic forget. Then repeat \
             this command. They are: {}",
            ids(&others)
        );
    }
    if !own.is_empty() {
        if !repair.may_delete {
            bail!(
                "older backups stay damaged. replctl restore --to DIR --at ID saves their other \
                 files. replctl backup --repair --yes then completes the repair, and deletes them: {}",
                ids(&own)
            );
        }
        // Old backups are given up only for a new one that is sound.
        let damage = repository.check(Share::All, stop)?;
        if damage.is_some_and(|found| !found.changed_packs().is_empty()) {
            return Ok(());
        }
        repository.forget(&own, stop)?;
        say(&format!("deleted the damaged backups {}", ids(&own)));
    }
    *all = repository.snapshots(stop)?;
    Ok(())
}
